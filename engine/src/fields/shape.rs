//! Descriptions of the JSON values that fields accept. The OpenAPI document and CSV imports are built on them.

use crate::value::Value;

/// The JSON values that a type accepts, ignoring checks that depend on other values.
#[derive(Clone, Debug)]
pub enum Shape {
    /// Any JSON value.
    Any,
    /// `true` or `false`.
    Boolean,
    /// A number within these bounds.
    Number {
        /// The smallest allowed number.
        least: f64,
        /// The largest allowed number.
        most: f64,
        /// True if only whole numbers are allowed.
        is_whole: bool,
    },
    /// A string.
    Text {
        /// The minimum length in characters.
        least: usize,
        /// The maximum length in characters.
        most: usize,
        /// A regular expression that the string must match.
        pattern: Option<&'static str>,
    },
    /// One of these words.
    Words(Vec<&'static str>),
    /// A list whose items have this shape.
    List(Box<Shape>),
    /// An object with arbitrary field names, whose values have this shape.
    Map(Box<Shape>),
    /// A value of this shape, or null.
    Nullable(Box<Shape>),
    /// A value of any one of these shapes.
    Either(Vec<Shape>),
    /// An object whose fields are declared.
    Object(Declaration),
}

impl Shape {
    /// Any text.
    pub const TEXT: Shape = Shape::Text { least: 0, most: usize::MAX, pattern: None };

    /// Returns the shape of strings that match the regular expression `pattern`.
    pub const fn matching(pattern: &'static str) -> Shape {
        Shape::Text { least: 0, most: usize::MAX, pattern: Some(pattern) }
    }

    /// Returns the shape of numbers from `least` to `most`.
    pub const fn number(least: f64, most: f64) -> Shape {
        Shape::Number { least, most, is_whole: false }
    }

    /// Returns the shape of whole numbers from `least` to `most`.
    pub const fn whole(least: f64, most: f64) -> Shape {
        Shape::Number { least, most, is_whole: true }
    }
}

/// The name, documentation and fields of a record type.
#[derive(Clone, Copy, Debug)]
pub struct Declaration {
    /// Module and name of the type.
    pub path: &'static str,
    /// The type's doc attributes, as source text.
    pub docs: &'static str,
    /// Returns the fields. This is a function because records can be recursive.
    pub members: fn() -> Vec<Member>,
}

/// A field of a record type.
#[derive(Clone, Debug)]
pub struct Member {
    /// The field's name in JSON.
    pub name: &'static str,
    /// The field's doc attributes, as source text.
    pub docs: &'static str,
    /// The shape of the field's value.
    pub shape: Shape,
    /// The value used if the field is absent; `None`: the field is required.
    pub default: Option<Value>,
    /// For a field that is kept as raw JSON, the structure that the catalog validates it against.
    pub payload: Option<Payload>,
    /// Further limits on the field's value.
    pub limits: Vec<Limit>,
}

/// A limit that a field's type does not express. It only describes: the catalog's validation enforces it.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Limit {
    /// The number, or each number of the list, is from the first bound to the second.
    Range(f64, f64),
    /// The number is greater than 0 and at most this.
    Positive(f64),
    /// The length of the list is from the first bound to the second.
    Items(usize, usize),
    /// The text is a key: 1 to 64 letters, digits, `-` or `_`.
    Key,
    /// The field may be omitted, but null does not select its default.
    NotNull,
    /// At least one of the record's fields with this limit must be given.
    Alternative,
}

impl Member {
    /// Returns an undocumented field without a default.
    pub const fn required(name: &'static str, shape: Shape) -> Member {
        Member { name, docs: "", shape, default: None, payload: None, limits: Vec::new() }
    }
}

/// The expected structure of a field that is kept as raw JSON and validated later by the catalog.
#[derive(Clone, Debug)]
pub enum Payload {
    /// A config whose fields depend on a type word in the same record.
    Tagged {
        /// Name of the field that holds the type word.
        tag: &'static str,
        /// The possible types, each with the shape of its config.
        variants: Vec<Variant>,
    },
    /// Any object, stored as written. It must have this shape to be published.
    Draft(Shape),
}

/// One type of a tagged config.
#[derive(Clone, Debug)]
pub struct Variant {
    /// The type word, such as `frequency_cap`.
    pub word: &'static str,
    /// The type's doc attributes, as source text.
    pub docs: &'static str,
    /// The shapes that the config may have. Most types have one.
    pub forms: Vec<Shape>,
    /// A limit that this type puts on another field of the record, with that field's name.
    pub narrows: Option<(&'static str, Limit)>,
}
