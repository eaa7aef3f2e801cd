//! The name of a node.

use std::sync::LazyLock;

use axum::http::HeaderValue;
use bincode::{Decode, Encode};
use proffer_engine::fields::fault::Faults;
use proffer_engine::fields::record::Field;
use proffer_engine::fields::shape::Shape;
use proffer_engine::value::Value;

use crate::limits::NODE_NAMES_KEPT;
use crate::wire::value::looks_like;

/// The name of a node in the API, such as `n3`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct NodeName(pub u64);

impl NodeName {
    /// Parses a node name such as `n3`.
    pub fn parse(text: &str) -> Option<NodeName> {
        let number = text.strip_prefix('n')?;
        let is_plain = !number.starts_with('0') && number.bytes().all(|digit| digit.is_ascii_digit());
        if is_plain { number.parse().ok().map(NodeName) } else { None }
    }

    /// Returns the node's name as a header value. Does not allocate for ids below [`NODE_NAMES_KEPT`].
    pub(crate) fn header_value(self) -> HeaderValue {
        static NAMES: LazyLock<Vec<String>> =
            LazyLock::new(|| (0..NODE_NAMES_KEPT).map(|node| NodeName(node).to_string()).collect());
        match usize::try_from(self.0).ok().and_then(|node| NAMES.get(node)) {
            Some(name) => HeaderValue::from_static(name),
            None => self.to_string().try_into().expect("it is a letter and digits"),
        }
    }
}

impl std::fmt::Display for NodeName {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "n{}", self.0)
    }
}

looks_like! {
    NodeName => {"type": "string", "pattern": "^n[1-9][0-9]*$"},
}

impl serde::Serialize for NodeName {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> serde::Deserialize<'de> for NodeName {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        NodeName::parse(&String::deserialize(deserializer)?).ok_or_else(|| serde::de::Error::custom(NO_NODE))
    }
}

impl Field for NodeName {
    fn read(value: &Value, faults: &mut Faults) -> Option<Self> {
        let name = value.as_text().and_then(NodeName::parse);
        if name.is_none() {
            faults.add(NO_NODE);
        }
        name
    }

    fn write(&self) -> Value {
        Value::text(self.to_string())
    }

    fn shape() -> Shape {
        Shape::matching(r"^n[1-9]\d*$")
    }
}

/// The error message for an invalid node name.
pub(crate) const NO_NODE: &str = "must be a node id, such as n3";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_header_has_the_name_of_any_node() {
        for node in [1, NODE_NAMES_KEPT - 1, NODE_NAMES_KEPT, u64::MAX] {
            assert_eq!(NodeName(node).header_value(), format!("n{node}"));
        }
    }
}
