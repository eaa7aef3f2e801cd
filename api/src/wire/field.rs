//! Request fields with size limits. Each checks its own limits when read, so one pass finds every fault.

use std::sync::Arc;

use bincode::{Decode, Encode};
use percent_encoding::percent_decode_str;
use proffer_engine::bounded;
use proffer_engine::fields::fault::Faults;
use proffer_engine::fields::record::Field;
use proffer_engine::fields::shape::Shape;
use proffer_engine::limits::{LIST_ITEMS_MAX, REQUEST_TEXT_BYTES_MAX};
use proffer_engine::value::{Members, Value};

use crate::limits::{ATTRIBUTES_MAX, CUSTOMER_ID_BYTES_MAX, EXCLUDES_MAX, NAME_BYTES_MAX, PROPOSITIONS_LIMIT_MAX};

fn read_text(value: &Value, max_bytes: usize, faults: &mut Faults) -> Option<Arc<str>> {
    let Value::Text(text) = value else {
        faults.add(format!("must be a string, not {}", value.kind()));
        return None;
    };
    if text.is_empty() || text.len() > max_bytes {
        faults.add(format!("must be 1 to {max_bytes} bytes long"));
        return None;
    }
    Some(Arc::clone(text))
}

/// A name, key or id of 1 to 256 bytes.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Name(pub Arc<str>);

impl Field for Name {
    fn read(value: &Value, faults: &mut Faults) -> Option<Self> {
        read_text(value, NAME_BYTES_MAX, faults).map(Name)
    }

    fn write(&self) -> Value {
        Value::Text(Arc::clone(&self.0))
    }

    fn shape() -> Shape {
        Shape::Text { least: 1, most: NAME_BYTES_MAX, pattern: None }
    }
}

/// The texts that programs, databases and spreadsheets write for a missing id. `0` is not listed, because many tables
/// start counting at 0.
const PLACEHOLDER_IDS: [&str; 21] = [
    "",
    "undefined",
    "null",
    "(null)",
    "nil",
    "<nil>",
    "none",
    "nan",
    "<na>",
    "n/a",
    "#n/a",
    "\\n",
    "true",
    "false",
    "anonymous",
    "anonymoususer",
    "guest",
    "unknown",
    "00000000-0000-0000-0000-000000000000",
    "{00000000-0000-0000-0000-000000000000}",
    "00000000000000000000000000000000",
];

/// The error message for a customer id that is a placeholder, such as `undefined`.
pub const PLACEHOLDER_ID: &str =
    "is a placeholder for a missing id, which many people would share; send the customer's real id";

/// Returns true if `id` is a placeholder for a missing value, such as `null`, or an unfilled template like `{{id}}`.
///
/// The check ignores case, percent-encoding, and surrounding spaces and quotes.
pub fn is_placeholder(id: &str) -> bool {
    let decoded = percent_decode_str(id).decode_utf8_lossy();
    let id = decoded.trim_matches(|c: char| c.is_whitespace() || "\"'`“”‘’\u{200b}\u{feff}".contains(c));
    PLACEHOLDER_IDS.iter().any(|known| known.eq_ignore_ascii_case(id))
        || id.ends_with(']') && id.get(..8).is_some_and(|start| start.eq_ignore_ascii_case("[object "))
        || id.ends_with('}') && (id.starts_with("{{") || id.starts_with("${"))
}

/// A customer id of 1 to 256 bytes that is not a [placeholder](is_placeholder).
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Customer(pub Arc<str>);

impl Field for Customer {
    fn read(value: &Value, faults: &mut Faults) -> Option<Self> {
        let id = read_text(value, CUSTOMER_ID_BYTES_MAX, faults)?;
        if is_placeholder(&id) {
            faults.add(PLACEHOLDER_ID);
            return None;
        }
        Some(Customer(id))
    }

    fn write(&self) -> Value {
        Value::Text(Arc::clone(&self.0))
    }

    fn shape() -> Shape {
        Shape::Text { least: 1, most: CUSTOMER_ID_BYTES_MAX, pattern: None }
    }
}

bounded! {
    /// The maximum number of propositions to return, 1 to 50.
    pub struct Limit(u32): 1..=PROPOSITIONS_LIMIT_MAX;
}

/// A list of up to 1,000 names.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Names(pub Vec<Arc<str>>);

impl Field for Names {
    fn read(value: &Value, faults: &mut Faults) -> Option<Self> {
        let Value::List(items) = value else {
            faults.add(format!("must be a list of strings, not {}", value.kind()));
            return None;
        };
        if items.len() > EXCLUDES_MAX {
            faults.add(format!("must have at most {EXCLUDES_MAX} items"));
            return None;
        }
        let before = faults.count();
        let mut names = Vec::with_capacity(items.len());
        for (index, item) in items.iter().enumerate() {
            if let Value::Text(name) = item
                && fits(name)
            {
                names.push(Arc::clone(name));
            } else {
                names.extend(faults.within(&index.to_string(), |faults| read_text(item, NAME_BYTES_MAX, faults)));
            }
        }
        (faults.count() == before).then_some(Names(names))
    }

    fn write(&self) -> Value {
        Value::list(self.0.iter().map(|name| Value::Text(Arc::clone(name))))
    }

    fn shape() -> Shape {
        Shape::List(Box::new(Name::shape()))
    }
}

/// Returns true if `name` has a valid length.
pub(crate) fn fits(name: &str) -> bool {
    !name.is_empty() && name.len() <= NAME_BYTES_MAX
}

/// The fields of a JSON object, sorted by name. At most 1,000 are allowed.
#[derive(Clone, Debug, Default, PartialEq, Encode, Decode)]
pub struct NamedValues(pub Arc<Members>);

impl Field for NamedValues {
    fn read(value: &Value, faults: &mut Faults) -> Option<Self> {
        let Value::Map(members) = value else {
            faults.add(format!("must be an object, not {}", value.kind()));
            return None;
        };
        if members.len() > ATTRIBUTES_MAX {
            faults.add(format!("must have at most {ATTRIBUTES_MAX} fields"));
            return None;
        }
        let before = faults.count();
        for name in members.keys().filter(|name| !fits(name)) {
            faults.add_at(name, format!("the name must be 1 to {NAME_BYTES_MAX} bytes long"));
        }
        if faults.count() > before {
            return None;
        }
        Some(NamedValues(Arc::clone(members)))
    }

    fn write(&self) -> Value {
        Value::Map(Arc::clone(&self.0))
    }

    fn shape() -> Shape {
        Shape::Map(Box::new(Shape::Any))
    }
}

/// Request values that rules read for every offer. Their lists and strings have tighter limits than [`NamedValues`].
#[derive(Clone, Debug, Default, PartialEq, Encode, Decode)]
pub struct Facts(pub Vec<(Arc<str>, Value)>);

/// Returns true if rules may read `value`: its lists and texts are within their limits.
pub fn is_short(value: &Value) -> bool {
    match value {
        Value::Null | Value::Bool(_) | Value::Number(_) => true,
        Value::Text(text) => text.len() <= REQUEST_TEXT_BYTES_MAX,
        Value::List(items) => items.len() <= LIST_ITEMS_MAX && items.iter().all(is_short),
        Value::Map(members) => members.len() <= LIST_ITEMS_MAX && members.values().all(is_short),
    }
}

impl Field for Facts {
    fn read(value: &Value, faults: &mut Faults) -> Option<Self> {
        let NamedValues(named) = NamedValues::read(value, faults)?;
        let before = faults.count();
        for (name, _) in named.iter().filter(|(_, value)| !is_short(value)) {
            faults.add_at(
                name,
                format!(
                    "is too long; a list may have at most {LIST_ITEMS_MAX} items, and a string at most \
                     {REQUEST_TEXT_BYTES_MAX} bytes"
                ),
            );
        }
        (faults.count() == before)
            .then(|| Facts(named.iter().map(|(name, value)| (Arc::clone(name), value.clone())).collect()))
    }

    fn write(&self) -> Value {
        Value::map(self.0.iter().cloned())
    }

    fn shape() -> Shape {
        NamedValues::shape()
    }
}
