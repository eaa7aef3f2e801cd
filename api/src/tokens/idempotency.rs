//! Idempotency keys: from header or body to the two hashes that a shard remembers.

use axum::http::HeaderMap;
use proffer_cluster::requests::CallKey;
use proffer_engine::value::Value;
use serde::{Serialize, Serializer};
use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

use crate::limits::IDEMPOTENCY_KEY_BYTES_MAX;
use crate::problem::Problem;
use crate::wire::field::Name;
use crate::wire::value::Json;

/// The body field that may carry the idempotency key. It is left out of the body's hash.
pub const MEMBER: &str = "idempotencyKey";

/// The room that the body of a usual outcome needs, in bytes.
const USUAL_BODY_BYTES: usize = 512;

/// Returns the key in the `Idempotency-Key` header, if there is one.
///
/// # Errors
/// The key is empty, too long or not text.
pub fn header(headers: &HeaderMap) -> Result<Option<&str>, Problem> {
    let Some(given) = headers.get("idempotency-key") else { return Ok(None) };
    match given.to_str() {
        Ok(key) if (1..=IDEMPOTENCY_KEY_BYTES_MAX).contains(&key.len()) => Ok(Some(key)),
        Ok(_) | Err(_) => Err(Problem::invalid(
            "/headers/Idempotency-Key",
            format!("must be 1 to {IDEMPOTENCY_KEY_BYTES_MAX} printable ASCII characters"),
        )),
    }
}

/// Returns the idempotency key of a call that requires one, from the header or the body.
///
/// # Errors
/// The key is missing or invalid, or the header and the body differ.
pub fn required<'a>(headers: &'a HeaderMap, member: Option<&'a Name>) -> Result<&'a str, Problem> {
    let pointer = "/idempotencyKey";
    match (header(headers)?, member) {
        (None, None) => {
            Err(Problem::invalid(pointer, "is required, either in the body or as the header Idempotency-Key"))
        }
        (Some(header), Some(member)) if *header != *member.0 => Err(Problem::invalid(
            pointer,
            "differs from the header Idempotency-Key; send the same key in both, or only one of them",
        )),
        (Some(key), _) => Ok(key),
        (None, Some(key)) => Ok(&key.0),
    }
}

/// Returns two hashes: of `route` and the idempotency key, so that routes share no keys, and of `body` with its fields
/// sorted by name.
pub fn call_key(route: &str, key: &str, body: &Value) -> CallKey {
    let mut bytes = Vec::with_capacity(USUAL_BODY_BYTES);
    bytes.extend_from_slice(route.as_bytes());
    bytes.push(0);
    bytes.extend_from_slice(key.as_bytes());
    let key = xxh3_128(&bytes);

    bytes.clear();
    let mut writer = serde_json::Serializer::new(&mut bytes);
    let written = match body.as_map() {
        Some(members) => {
            let rest = members.iter().filter(|(name, _)| &***name != MEMBER);
            writer.collect_map(rest.map(|(name, value)| (name, Json(value))))
        }
        None => Json(body).serialize(&mut writer),
    };
    written.expect("values can be written");
    CallKey { key, body: xxh3_64(&bytes) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::value;

    fn key_of(body: &str) -> CallKey {
        call_key("respond", "k", &value::read(body.as_bytes()).unwrap())
    }

    #[test]
    fn order_and_space_do_not_make_another_body() {
        assert_eq!(key_of(r#"{"a": 1, "b": 2.0}"#), key_of(r#"{"b":2,"a":1}"#));
        assert_ne!(key_of(r#"{"a": 1}"#), key_of(r#"{"a": 2}"#));
    }

    #[test]
    fn a_key_in_the_body_is_the_same_as_one_in_the_header() {
        assert_eq!(key_of(r#"{"a": 1, "idempotencyKey": "k"}"#), key_of(r#"{"a": 1}"#));
    }

    #[test]
    fn routes_do_not_share_keys() {
        assert_ne!(call_key("respond", "k", &Value::Null).key, call_key("recommend", "k", &Value::Null).key);
    }
}
