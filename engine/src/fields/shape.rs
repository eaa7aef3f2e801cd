//! The shapes of values on the wire, derived from the declarations that read them. They are used to describe the interface to its callers.

use crate::value::Value;

/// The values that a type reads, as far as that can be said of a value by itself.
#[derive(Clone, Debug)]
pub enum Shape {
    /// Any JSON value.
    Any,
    /// `true` or `false`.
    Boolean,
    /// A number within these bounds.
    Number {
        /// Smallest.
        least: f64,
        /// Largest.
        most: f64,
        /// True if it has no fraction.
        is_whole: bool,
    },
    /// Text.
    Text {
        /// Shortest, in characters.
        least: usize,
        /// Longest.
        most: usize,
        /// A regular expression that it matches.
        pattern: Option<&'static str>,
    },
    /// One of these words.
    Words(Vec<&'static str>),
    /// A list of such values.
    List(Box<Shape>),
    /// An object with names of any kind, and such values.
    Map(Box<Shape>),
    /// Such a value or null.
    Nullable(Box<Shape>),
    /// Any of these.
    Either(Vec<Shape>),
    /// An object whose members are declared.
    Object(Declaration),
}

impl Shape {
    /// Any text.
    pub const TEXT: Shape = Shape::Text { least: 0, most: usize::MAX, pattern: None };

    /// Text that matches.
    pub const fn matching(pattern: &'static str) -> Shape {
        Shape::Text { least: 0, most: usize::MAX, pattern: Some(pattern) }
    }

    /// A number with a fraction or without.
    pub const fn number(least: f64, most: f64) -> Shape {
        Shape::Number { least, most, is_whole: false }
    }

    /// A whole number.
    pub const fn whole(least: f64, most: f64) -> Shape {
        Shape::Number { least, most, is_whole: true }
    }
}

/// An object whose members are declared.
#[derive(Clone, Copy, Debug)]
pub struct Declaration {
    /// Module and name of the type.
    pub path: &'static str,
    /// Its doc attributes, as they stand in the source.
    pub docs: &'static str,
    /// Its members. A function, for objects may hold such objects again.
    pub members: fn() -> Vec<Member>,
}

/// A declared member.
#[derive(Clone, Debug)]
pub struct Member {
    /// Name on the wire.
    pub name: &'static str,
    /// Its doc attributes, as they stand in the source.
    pub docs: &'static str,
    /// The shape of the member's value.
    pub shape: Shape,
    /// The value used if the member is absent; `None`: the member is required.
    pub default: Option<Value>,
    /// The structure that a later check requires, if the member is first read as a plain value.
    pub payload: Option<Payload>,
}

impl Member {
    /// One that must be there.
    pub const fn required(name: &'static str, shape: Shape) -> Member {
        Member { name, docs: "", shape, default: None, payload: None }
    }
}

/// The structure of a member that its record keeps as a plain value, and that the catalog reads later.
#[derive(Clone, Debug)]
pub enum Payload {
    /// A config whose fields depend on a type word in the same record.
    Tagged {
        /// Name of the member that holds the type word.
        tag: &'static str,
        /// The config of each type.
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
}
