//! [`Value`]: the one dynamic value that authored objects, attributes, rows and expressions share.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use bincode::de::Decoder;
use bincode::error::{AllowedEnumVariants, DecodeError};
use bincode::{Decode, Encode};

use crate::codec::{Nesting, decode_text};

/// A JSON value. Numbers are finite `f64`: code that builds a value from external input rejects NaN and infinities.
/// Cloning is O(1), because text, lists and maps are shared.
#[derive(Clone, Debug, Default, PartialEq, Encode)]
pub enum Value {
    /// A missing or unknown value. Arithmetic and comparisons with null give null.
    #[default]
    Null,
    /// `true` or `false`.
    Bool(bool),
    /// A finite number.
    Number(f64),
    /// Unicode text.
    Text(Arc<str>),
    /// An ordered list.
    List(Arc<[Value]>),
    /// An object with string keys, sorted by their bytes.
    Map(Arc<BTreeMap<Arc<str>, Value>>),
}

/// A borrowed [`Value`] that is not a list or an object.
#[derive(Clone, Debug, PartialEq)]
pub enum Scalar<'a> {
    /// See [`Value::Null`].
    Null,
    /// See [`Value::Bool`].
    Bool(bool),
    /// See [`Value::Number`].
    Number(f64),
    /// See [`Value::Text`].
    Text(Cow<'a, str>),
}

/// The fields of a [`Value::Map`].
pub type Members = BTreeMap<Arc<str>, Value>;

impl Value {
    /// Creates a text value.
    pub fn text(text: impl AsRef<str>) -> Self {
        Value::Text(Arc::from(text.as_ref()))
    }

    /// Creates a list value.
    pub fn list(items: impl IntoIterator<Item = Value>) -> Self {
        Value::List(items.into_iter().collect())
    }

    /// Creates an object value from pairs of name and value.
    pub fn map<K: AsRef<str>>(members: impl IntoIterator<Item = (K, Value)>) -> Self {
        // Collecting into a map would compile a sort for each caller's iterator (docs/adr/0040).
        let members: Vec<_> = members.into_iter().map(|(name, value)| (Arc::from(name.as_ref()), value)).collect();
        Value::Map(Arc::new(Members::from_iter(members)))
    }

    /// Returns true if the value is [`Value::Null`].
    pub fn is_null(&self) -> bool {
        matches!(self, Value::Null)
    }

    /// Returns true if the value is null or the empty text, which conditions treat as missing.
    pub fn is_missing(&self) -> bool {
        self.is_null() || self.as_text().is_some_and(str::is_empty)
    }

    /// Returns the number, or `None` for any other kind of value.
    pub fn as_number(&self) -> Option<f64> {
        if let Value::Number(number) = self { Some(*number) } else { None }
    }

    /// Returns the text, or `None` for any other kind of value.
    pub fn as_text(&self) -> Option<&str> {
        if let Value::Text(text) = self { Some(text) } else { None }
    }

    /// Returns an object's fields, or `None` for any other kind of value.
    pub fn as_map(&self) -> Option<&Members> {
        if let Value::Map(members) = self { Some(members) } else { None }
    }

    /// Returns a list's items, or `None` for any other kind of value.
    pub fn as_list(&self) -> Option<&[Value]> {
        if let Value::List(items) = self { Some(items) } else { None }
    }

    /// Applies a JSON Merge Patch (RFC 7396): objects are merged, null removes a field, anything else replaces.
    #[must_use]
    pub fn merge_patch(&self, patch: &Value) -> Value {
        let Some(changes) = patch.as_map() else { return patch.clone() };
        let mut members = self.as_map().cloned().unwrap_or_default();
        for (name, change) in changes {
            let before = members.remove(name).unwrap_or_default();
            if !change.is_null() {
                members.insert(Arc::clone(name), before.merge_patch(change));
            }
        }
        Value::Map(Arc::new(members))
    }

    /// Returns the JSON Merge Patch that turns `self` into `target`. It has a null for each field that `target` lacks.
    #[must_use]
    pub fn patch_to(&self, target: &Value) -> Value {
        let (Some(own), Some(members)) = (self.as_map(), target.as_map()) else { return target.clone() };
        let reset =
            own.iter().map(|(name, old)| (name, members.get(name).map_or(Value::Null, |new| old.patch_to(new))));
        Value::map(members.iter().map(|(name, new)| (name, new.clone())).chain(reset))
    }

    /// Returns the name of the value's kind, for use in messages.
    pub fn kind(&self) -> &'static str {
        match self {
            Value::Null => "null",
            Value::Bool(_) => "boolean",
            Value::Number(_) => "number",
            Value::Text(_) => "string",
            Value::List(_) => "list",
            Value::Map(_) => "object",
        }
    }
}

/// Decodes like the derived implementation, but limits nesting so that a peer cannot overflow the stack.
impl<Context> Decode<Context> for Value {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        Ok(match u32::decode(decoder)? {
            0 => Value::Null,
            1 => Value::Bool(Decode::decode(decoder)?),
            2 => Value::Number(Decode::decode(decoder)?),
            3 => Value::Text(decode_text(decoder)?),
            4 => {
                let _level = Nesting::enter()?;
                Value::List(Decode::decode(decoder)?)
            }
            5 => {
                let _level = Nesting::enter()?;
                Value::Map(Decode::decode(decoder)?)
            }
            found => {
                let allowed = &AllowedEnumVariants::Range { min: 0, max: 5 };
                return Err(DecodeError::UnexpectedVariant { type_name: "Value", allowed, found });
            }
        })
    }
}

bincode::impl_borrow_decode!(Value);

impl From<bool> for Value {
    fn from(value: bool) -> Self {
        Value::Bool(value)
    }
}

impl From<f64> for Value {
    fn from(value: f64) -> Self {
        Value::Number(value)
    }
}

impl From<&str> for Value {
    fn from(value: &str) -> Self {
        Value::text(value)
    }
}
