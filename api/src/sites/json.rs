//! Lenient reading of JSON. The SDKs send many members that Proffer has no use for, and a refusal would break the page.

use std::sync::Arc;

use proffer_engine::value::Value;

use crate::wire::field::is_short;

static NULL: Value = Value::Null;

/// Accessors that take a value of the wrong type for a missing one.
pub(super) trait Lenient {
    /// Returns the member `name`, or null.
    fn at(&self, name: &str) -> &Value;

    /// Returns the items of a list, or none.
    fn items(&self) -> &[Value];

    /// Returns a text that is not empty, or a whole number as text.
    fn as_id(&self) -> Option<Arc<str>>;

    /// Returns a whole number, also one that is written as text.
    fn as_whole(&self) -> Option<u32>;
}

impl Lenient for Value {
    fn at(&self, name: &str) -> &Value {
        self.as_map().and_then(|members| members.get(name)).unwrap_or(&NULL)
    }

    fn items(&self) -> &[Value] {
        self.as_list().unwrap_or_default()
    }

    fn as_id(&self) -> Option<Arc<str>> {
        match self {
            Value::Text(text) if !text.is_empty() => Some(Arc::clone(text)),
            // Larger numbers have lost digits, so two people could share one.
            Value::Number(number) if number.fract() == 0.0 && number.abs() < 2f64.powi(53) => {
                Some(number.to_string().into())
            }
            Value::Null | Value::Bool(_) | Value::Number(_) | Value::Text(_) | Value::List(_) | Value::Map(_) => None,
        }
    }

    fn as_whole(&self) -> Option<u32> {
        self.as_id()?.parse().ok()
    }
}

/// Returns `context.*` of a decision. Lists and texts that are too long for rules are left out.
pub(super) fn context<'a>(members: impl IntoIterator<Item = (&'a str, &'a Value)>) -> Vec<(Arc<str>, Value)> {
    members.into_iter().filter_map(|(name, value)| Some((Arc::from(name), shortened(value)?))).collect()
}

fn shortened(value: &Value) -> Option<Value> {
    if is_short(value) {
        return (!value.is_null()).then(|| value.clone());
    }
    let kept = Value::map(value.as_map()?.iter().filter_map(|(name, member)| Some((name, shortened(member)?))));
    is_short(&kept).then_some(kept)
}

/// Returns the members of an object, or none.
pub(super) fn members(value: &Value) -> impl Iterator<Item = (&str, &Value)> {
    value.as_map().into_iter().flatten().map(|(name, value)| (&**name, value))
}
