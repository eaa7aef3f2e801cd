//! Records: structs that are read from a [`Value`], written to one and described by a single declaration.
//!
//! `record!` declares each field once, with its type, wire name and default. The reader that it generates collects
//! *all* faults with their JSON pointers, including unknown fields. `choice!` does the same for enums of words, and
//! `bounded!` for whole numbers in a range.

use std::collections::BTreeMap;

use crate::fields::fault::Faults;
use crate::fields::shape::{Declaration, Shape};
use crate::value::{Members, Value};

/// A type that can be read from and written to a [`Value`].
pub trait Field: Sized {
    /// Parses `value` and adds each error to `faults`. Returns `None` if the value cannot be read.
    fn read(value: &Value, faults: &mut Faults) -> Option<Self>;

    /// Converts `self` to a [`Value`] that [`Field::read`] accepts.
    fn write(&self) -> Value;

    /// Describes the JSON values that [`Field::read`] accepts.
    fn shape() -> Shape;
}

/// A [`Field`] that is an object with named fields.
pub trait Record: Field {
    /// Wire names of all fields, in declaration order.
    const MEMBERS: &'static [&'static str];

    /// Returns the record's name, documentation and fields.
    fn declaration() -> Declaration;

    /// Returns one field of what [`Field::write`] returns; `None` if no field has this wire name.
    fn write_member(&self, name: &str) -> Option<Value>;
}

/// Reads the `value` of field `name`. If it is absent or null, returns `default`, or adds a fault if there is no default.
pub fn read_member<T: Field>(
    value: Option<&Value>,
    name: &str,
    default: Option<fn() -> T>,
    faults: &mut Faults,
) -> Option<T> {
    match (value, default) {
        (None | Some(Value::Null), Some(default)) => Some(default()),
        (None | Some(Value::Null), None) => {
            faults.add_at(name, "is required");
            None
        }
        (Some(value), _) => faults.within(name, |faults| T::read(value, faults)),
    }
}

/// Returns the value of each name in `known`, and adds a fault for each other field.
pub fn known_members<'a, const N: usize>(
    members: &'a Members,
    known: &[&str; N],
    faults: &mut Faults,
) -> [Option<&'a Value>; N] {
    let mut values = [None; N];
    find_members(members, known, &mut values, faults);
    values
}

/// The part of [`known_members`] that is compiled only once, whatever the number of fields.
fn find_members<'a>(members: &'a Members, known: &[&str], values: &mut [Option<&'a Value>], faults: &mut Faults) {
    for (name, value) in members {
        match known.iter().position(|known| *known == &**name) {
            Some(place) => values[place] = Some(value),
            None => faults.add_at_with(name, || unknown_field(known)),
        }
    }
}

/// Returns the message for a field that is not in `known`. It lists the valid fields if there are few.
fn unknown_field(known: &[&str]) -> String {
    const LISTED_MAX: usize = 8;
    match known.len() {
        0 => "unknown field; this object must be empty".to_owned(),
        1..=LISTED_MAX => format!("unknown field; valid fields: {}", known.join(", ")),
        _ => "unknown field; /api/v1/docs lists the valid fields".to_owned(),
    }
}

/// Adds a fault for a value of the wrong JSON type, and returns `None`.
pub fn wrong_kind<T>(expected: &str, value: &Value, faults: &mut Faults) -> Option<T> {
    faults.add(format!("must be {expected}, not {}", value.kind()));
    None
}

/// Declares a record, one field per row: `pub name: Type => "wireName" [= default] [; limit]...,`.
///
/// A field without a default is required. `Value as Config` keeps a field as written and describes it by
/// `Config::payload()`. Doc comments become descriptions in the OpenAPI document, so write them for API users.
#[macro_export]
macro_rules! record {
    ($(#[$doc:meta])* pub struct $name:ident {
        $($(#[$field_doc:meta])* pub $field:ident : $ty:ty $(as $payload:ty)? => $wire:literal $(= $default:expr)? $(; $limit:expr)*,)*
    }) => {
        $(#[$doc])*
        #[derive(Clone, Debug, PartialEq, bincode::Encode)]
        pub struct $name {
            $($(#[$field_doc])* pub $field: $ty,)*
        }

        // The derive would repeat this body for `BorrowDecode`, although a record borrows nothing.
        impl<C> bincode::Decode<C> for $name {
            fn decode<D: bincode::de::Decoder<Context = C>>(
                decoder: &mut D,
            ) -> std::result::Result<Self, bincode::error::DecodeError> {
                Ok($name { $($field: bincode::Decode::decode(decoder)?,)* })
            }
        }
        bincode::impl_borrow_decode!($name);

        impl $crate::fields::record::Record for $name {
            const MEMBERS: &'static [&'static str] = &[$($wire),*];

            fn declaration() -> $crate::fields::shape::Declaration {
                $crate::fields::shape::Declaration {
                    path: concat!(module_path!(), "::", stringify!($name)),
                    docs: concat!($(stringify!($doc), "\n"),*),
                    members: || vec![$($crate::fields::shape::Member {
                        name: $wire,
                        docs: concat!($(stringify!($field_doc), "\n"),*),
                        shape: <$ty as $crate::fields::record::Field>::shape(),
                        default: $crate::record!(@written $ty $(, $default)?),
                        payload: $crate::record!(@payload $($payload)?),
                        limits: vec![$($limit),*],
                    }),*],
                }
            }

            // Inline, so that no code is generated for the many records that never use it.
            #[inline]
            fn write_member(&self, name: &str) -> Option<$crate::value::Value> {
                match name {
                    $($wire => Some($crate::fields::record::Field::write(&self.$field)),)*
                    _ => None,
                }
            }
        }

        impl $crate::fields::record::Field for $name {
            fn read(value: &$crate::value::Value, faults: &mut $crate::fields::fault::Faults) -> Option<Self> {
                let Some(members) = value.as_map() else {
                    $crate::fields::record::wrong_kind::<()>("an object", value, faults);
                    return None;
                };
                let [$($field),*] = $crate::fields::record::known_members(members, &[$($wire),*], faults);
                let before = faults.count();
                $(let $field: Option<$ty> = $crate::fields::record::read_member(
                    $field, $wire, $crate::record!(@default $ty $(, $default)?), faults);)*
                // One pattern, because a `?` for each field would compile a drop of all fields before it.
                match (faults.count() > before, $($field,)*) {
                    (false, $(Some($field),)*) => Some($name { $($field,)* }),
                    _ => None,
                }
            }

            fn write(&self) -> $crate::value::Value {
                $crate::value::Value::map(vec![
                    $(($wire, $crate::fields::record::Field::write(&self.$field)),)*
                ])
            }

            fn shape() -> $crate::fields::shape::Shape {
                $crate::fields::shape::Shape::Object(<Self as $crate::fields::record::Record>::declaration())
            }
        }
    };
    (@default $ty:ty) => { None };
    (@default $ty:ty, $default:expr) => { Some((|| $default) as fn() -> $ty) };
    (@written $ty:ty) => { None };
    (@written $ty:ty, $default:expr) => {{
        let default: $ty = $default;
        Some($crate::fields::record::Field::write(&default))
    }};
    (@payload) => { None };
    (@payload $payload:ty) => { Some(<$payload>::payload()) };
}
pub(crate) use record;

/// Implements `Default` for records by reading `{}`, which gives every field its default.
macro_rules! default_is_empty {
    ($($ty:ty),+) => {$(
        impl Default for $ty {
            fn default() -> Self {
                let empty = $crate::value::Value::map::<&str>([]);
                let mut faults = $crate::fields::fault::Faults::new();
                $crate::fields::record::Field::read(&empty, &mut faults).expect("every member has a default")
            }
        }
    )+};
}
pub(crate) use default_is_empty;

/// Declares an enum whose values are words on the wire.
#[macro_export]
macro_rules! choice {
    ($(#[$doc:meta])* pub enum $name:ident { $($(#[$variant_doc:meta])* $variant:ident => $wire:literal,)+ }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, bincode::Encode, bincode::Decode)]
        pub enum $name { $($(#[$variant_doc])* $variant,)+ }

        impl $name {
            /// All variants, in declaration order.
            pub const ALL: &'static [$name] = &[$($name::$variant),+];

            /// Returns the word used in JSON.
            pub fn as_str(self) -> &'static str {
                match self { $($name::$variant => $wire,)+ }
            }

            /// Returns the variant for `word`, or `None` if the word is unknown.
            pub fn parse(word: &str) -> Option<Self> {
                match word { $($wire => Some($name::$variant),)+ _ => None }
            }
        }

        impl $crate::fields::record::Field for $name {
            fn read(value: &$crate::value::Value, faults: &mut $crate::fields::fault::Faults) -> Option<Self> {
                let choice = value.as_text().and_then($name::parse);
                if choice.is_none() {
                    faults.add_invalid_choice(&[$($wire),+]);
                }
                choice
            }

            fn write(&self) -> $crate::value::Value {
                $crate::value::Value::text(self.as_str())
            }

            fn shape() -> $crate::fields::shape::Shape {
                $crate::fields::shape::Shape::Words([$($wire),+].to_vec())
            }
        }
    };
}
pub(crate) use choice;

/// Declares a whole number with inclusive bounds: `pub struct Name(u32): 1..=MOST;`.
#[macro_export]
macro_rules! bounded {
    ($(#[$doc:meta])* pub struct $name:ident($ty:ty): $least:literal..=$most:expr;) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, bincode::Encode, bincode::Decode)]
        pub struct $name(pub $ty);

        impl $crate::fields::record::Field for $name {
            fn read(value: &$crate::value::Value, faults: &mut $crate::fields::fault::Faults) -> Option<Self> {
                let range = f64::from($least)..=f64::from($most);
                let number = value.as_number().filter(|number| number.fract() == 0.0 && range.contains(number));
                if number.is_none() {
                    faults.add(format!("must be a whole number from {} to {}", range.start(), range.end()));
                }
                number.map(|number| $name(number as $ty))
            }

            fn write(&self) -> $crate::value::Value {
                $crate::value::Value::Number(f64::from(self.0))
            }

            fn shape() -> $crate::fields::shape::Shape {
                $crate::fields::shape::Shape::whole(f64::from($least), f64::from($most))
            }
        }
    };
}
pub(crate) use bounded;

impl Field for Value {
    fn read(value: &Value, _: &mut Faults) -> Option<Self> {
        Some(value.clone())
    }

    fn write(&self) -> Value {
        self.clone()
    }

    fn shape() -> Shape {
        Shape::Any
    }
}

impl Field for bool {
    fn read(value: &Value, faults: &mut Faults) -> Option<Self> {
        if let Value::Bool(flag) = value { Some(*flag) } else { wrong_kind("a boolean", value, faults) }
    }

    fn write(&self) -> Value {
        Value::Bool(*self)
    }

    fn shape() -> Shape {
        Shape::Boolean
    }
}

impl Field for f64 {
    fn read(value: &Value, faults: &mut Faults) -> Option<Self> {
        value.as_number().filter(|number| number.is_finite()).or_else(|| wrong_kind("a finite number", value, faults))
    }

    fn write(&self) -> Value {
        Value::Number(*self)
    }

    fn shape() -> Shape {
        Shape::number(f64::MIN, f64::MAX)
    }
}

/// Largest integer that every JSON reader keeps exact (2^53 − 1).
pub const MAX_SAFE_INTEGER: f64 = 9_007_199_254_740_991.0;

macro_rules! integer {
    ($($ty:ty),+) => {$(
        impl Field for $ty {
            fn read(value: &Value, faults: &mut Faults) -> Option<Self> {
                let min = <$ty>::MIN as f64;
                let max = (<$ty>::MAX as f64).min(MAX_SAFE_INTEGER);
                match value.as_number() {
                    Some(number) if number.fract() == 0.0 && number >= min && number <= max => Some(number as $ty),
                    Some(_) => { faults.add(format!("must be a whole number from {min} to {max}")); None }
                    None => wrong_kind("a whole number", value, faults),
                }
            }

            fn write(&self) -> Value {
                Value::Number(*self as f64)
            }

            fn shape() -> Shape {
                Shape::whole(<$ty>::MIN as f64, (<$ty>::MAX as f64).min(MAX_SAFE_INTEGER))
            }
        }
    )+};
}
integer!(u8, u16, u32, u64);

impl Field for String {
    fn read(value: &Value, faults: &mut Faults) -> Option<Self> {
        value.as_text().map(str::to_owned).or_else(|| wrong_kind("a string", value, faults))
    }

    fn write(&self) -> Value {
        Value::text(self)
    }

    fn shape() -> Shape {
        Shape::TEXT
    }
}

impl<T: Field> Field for Option<T> {
    fn read(value: &Value, faults: &mut Faults) -> Option<Self> {
        if value.is_null() { Some(None) } else { T::read(value, faults).map(Some) }
    }

    fn write(&self) -> Value {
        self.as_ref().map_or(Value::Null, Field::write)
    }

    fn shape() -> Shape {
        Shape::Nullable(Box::new(T::shape()))
    }
}

impl<T: Field> Field for Box<T> {
    fn read(value: &Value, faults: &mut Faults) -> Option<Self> {
        T::read(value, faults).map(Box::new)
    }

    fn write(&self) -> Value {
        (**self).write()
    }

    fn shape() -> Shape {
        T::shape()
    }
}

impl<T: Field> Field for Vec<T> {
    fn read(value: &Value, faults: &mut Faults) -> Option<Self> {
        let Value::List(items) = value else { return wrong_kind("a list", value, faults) };
        let before = faults.count();
        let mut read = Vec::with_capacity(items.len());
        faults.each(items.iter(), |item, faults| read.extend(T::read(item, faults)));
        (faults.count() == before).then_some(read)
    }

    fn write(&self) -> Value {
        Value::list(self.iter().map(Field::write))
    }

    fn shape() -> Shape {
        Shape::List(Box::new(T::shape()))
    }
}

impl<T: Field> Field for BTreeMap<String, T> {
    fn read(value: &Value, faults: &mut Faults) -> Option<Self> {
        let Value::Map(members) = value else { return wrong_kind("an object", value, faults) };
        let before = faults.count();
        let mut read = BTreeMap::new();
        for (name, item) in members.iter() {
            if let Some(item) = faults.within(name, |faults| T::read(item, faults)) {
                read.insert(name.to_string(), item);
            }
        }
        (faults.count() == before).then_some(read)
    }

    fn write(&self) -> Value {
        Value::map(self.iter().map(|(name, item)| (name, item.write())))
    }

    fn shape() -> Shape {
        Shape::Map(Box::new(T::shape()))
    }
}
