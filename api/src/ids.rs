//! Generates the ids of entities, and of requests that have none.

use axum::http::{HeaderMap, HeaderName, HeaderValue};
use proffer_cluster::ports::entropy::Entropy;
use proffer_engine::time::Timestamp;

use crate::limits::REQUEST_ID_BYTES_MAX;

/// Digits of Crockford's base 32.
pub const DIGITS: &[u8; 32] = b"0123456789abcdefghjkmnpqrstvwxyz";

/// Returns a new id: `prefix`, then 48 bits of time and 80 random bits in Crockford's base 32. Ids sort by time.
pub fn entity_id(prefix: &str, now: Timestamp, entropy: &dyn Entropy) -> String {
    let mut chance = [0; 16];
    entropy.fill(&mut chance[6..]);
    let bits = (now.0.max(0) as u128) << 80 | u128::from_be_bytes(chance);
    let digits = (0..26).rev().map(|place| char::from(DIGITS[(bits >> (place * 5)) as usize & 31]));
    prefix.chars().chain(digits).collect()
}

/// Returns the client's request id if it has 1–128 visible ASCII characters, or else a new random id.
pub fn request_id(headers: &HeaderMap, entropy: &dyn Entropy) -> HeaderValue {
    if let Some(given) = headers.get(REQUEST_ID).filter(|id| is_sane(id.as_bytes())) {
        return given.clone();
    }
    let bits = random_bits(entropy);
    let digits: [u8; 20] = std::array::from_fn(|place| DIGITS[(bits >> (place * 5)) as usize & 31]);
    HeaderValue::from_bytes(&digits).expect("digits are visible")
}

/// Returns 128 random bits. Unlike [`Entropy::fill`], it costs no system call.
pub(crate) fn random_bits(entropy: &dyn Entropy) -> u128 {
    u128::from(entropy.u64()) << 64 | u128::from(entropy.u64())
}

fn is_sane(id: &[u8]) -> bool {
    (1..=REQUEST_ID_BYTES_MAX).contains(&id.len()) && id.iter().all(u8::is_ascii_graphic)
}

/// The header whose id identifies a request in the logs and to its client.
pub const REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");

#[cfg(test)]
mod tests {
    use proffer_cluster::ports::testing::SeededEntropy;

    use super::*;

    #[test]
    fn entity_ids_differ_and_sort_by_time() {
        let entropy = SeededEntropy::new(1);
        let early = entity_id("offer_", Timestamp(1_780_000_000_000), &entropy);
        let late = entity_id("offer_", Timestamp(1_780_000_000_001), &entropy);
        assert!(early < late && early.len() == 32, "{early} {late}");
        assert_ne!(late, entity_id("offer_", Timestamp(1_780_000_000_001), &entropy));
    }

    #[test]
    fn only_sane_request_ids_are_taken() {
        let entropy = SeededEntropy::new(1);
        let id_for = |given: &HeaderValue| request_id(&HeaderMap::from_iter([(REQUEST_ID, given.clone())]), &entropy);
        let kept = HeaderValue::from_static("abc-1");
        assert_eq!(id_for(&kept), kept);
        let long = HeaderValue::from_str(&"x".repeat(REQUEST_ID_BYTES_MAX + 1)).unwrap();
        assert_ne!(id_for(&long), long);
    }

    #[test]
    fn request_ids_show_no_count_of_calls() {
        let entropy = SeededEntropy::new(1);
        let [one, next] = [(); 2].map(|()| request_id(&HeaderMap::new(), &entropy));
        assert!(
            one.as_bytes().iter().zip(next.as_bytes()).filter(|(one, next)| one == next).count() < 5,
            "{one:?} {next:?}"
        );
    }
}
