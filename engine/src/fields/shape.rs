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
}

impl Member {
    /// One that must be there.
    pub const fn required(name: &'static str, shape: Shape) -> Member {
        Member { name, docs: "", shape, default: None }
    }
}
