//! The text of API keys (docs/adr/0027): `pfr_<id>_<secret><checksum>`. The cluster stores only a MAC of the secret.

use siphasher::sip128::{Hasher128, SipHasher13};
use std::hash::Hasher;

use axum::http::{HeaderMap, HeaderName, HeaderValue, header};
use hmac::{Hmac, KeyInit, Mac};
use proffer_cluster::ports::entropy::Entropy;
use proffer_engine::keys::{CustomerId, TenantId};
use proffer_engine::time::Timestamp;
use sha2::Sha256;

use crate::auth::jwt;
use crate::ids::{DIGITS, entity_id};

/// The header in which callers present an API key.
const HEADER: HeaderName = HeaderName::from_static("x-api-key");
/// The prefix of every API key. Secret scanners use it to find leaked keys.
const PREFIX: &str = "pfr_";
/// Number of base-32 digits in a secret. Each holds five random bits.
const SECRET_DIGITS: usize = 32;
/// Number of base-32 digits in the 32-bit checksum.
const CHECKSUM_DIGITS: usize = 7;
/// Domain separator for deriving the pepper from the cluster's secret.
const PEPPER_CONTEXT: &[u8] = b"proffer api keys v1";
const DIGEST_CONTEXT: &[u8] = b"proffer idempotency keys v1";

/// The full text of an API key, including its secret.
#[derive(Clone, PartialEq, Eq)]
pub struct KeyText {
    id: String,
    text: String,
}

impl KeyText {
    /// Generates a key with a random id and secret.
    pub fn draw(now: Timestamp, entropy: &dyn Entropy) -> Self {
        Self::draw_for(&entity_id("", now, entropy), entropy)
    }

    /// Generates a new secret for the key with this id.
    pub fn draw_for(id: &str, entropy: &dyn Entropy) -> Self {
        let mut secret = [0; SECRET_DIGITS];
        entropy.fill(&mut secret);
        let secret: String = secret.iter().map(|byte| char::from(DIGITS[usize::from(byte & 31)])).collect();
        let body = format!("{PREFIX}{id}_{secret}");
        KeyText { id: id.to_owned(), text: format!("{body}{}", checksum(&body)) }
    }

    /// Parses a key. Returns `None` if the text is malformed or its checksum is wrong.
    pub fn read(text: &str) -> Option<Self> {
        let (body, given) = text.split_at_checked(text.len().checked_sub(CHECKSUM_DIGITS)?)?;
        let (id, secret) = body.strip_prefix(PREFIX)?.rsplit_once('_')?;
        let is_whole = !id.is_empty() && secret.len() == SECRET_DIGITS && given == checksum(body);
        is_whole.then(|| KeyText { id: id.to_owned(), text: text.to_owned() })
    }

    /// Returns the key's id, which is not secret.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Returns the whole key, including its secret.
    pub fn as_str(&self) -> &str {
        &self.text
    }
}

impl std::fmt::Debug for KeyText {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("KeyText").field("id", &self.id).finish_non_exhaustive()
    }
}

fn checksum(body: &str) -> String {
    let sum = u64::from(crc32c::crc32c(body.as_bytes()));
    (0..CHECKSUM_DIGITS).rev().map(|place| char::from(DIGITS[(sum >> (place * 5)) as usize & 31])).collect()
}

/// Returns true if `given` has the prefix of an API key, but is truncated or altered.
pub fn is_damaged(given: &[u8]) -> bool {
    given.starts_with(PREFIX.as_bytes()) && str::from_utf8(given).ok().and_then(KeyText::read).is_none()
}

/// Moves an API key from `Authorization: Bearer` to `X-API-Key`, for clients that can only send bearer tokens.
pub fn take_bearer(headers: &mut HeaderMap) {
    if headers.contains_key(HEADER) || headers.get_all(header::AUTHORIZATION).iter().count() != 1 {
        return;
    }
    let shown = jwt::shown(headers);
    let key = shown.filter(|key| key.starts_with(PREFIX)).map(HeaderValue::from_str);
    if let Some(Ok(key)) = key {
        headers.insert(HEADER, key);
        headers.remove(header::AUTHORIZATION);
    }
}

/// The secret key with which API keys are hashed for storage. All nodes of a cluster share it.
#[derive(Clone)]
pub struct Pepper {
    mac: Hmac<Sha256>,
    hasher: SipHasher13,
}

impl Pepper {
    /// Derives the pepper from the cluster's secret.
    pub fn of_cluster(secret: &[u8; 16]) -> Self {
        let derive = |context| keyed(secret).chain_update(context).finalize().into_bytes();
        let key = derive(DIGEST_CONTEXT);
        Pepper {
            mac: keyed(&derive(PEPPER_CONTEXT)),
            hasher: SipHasher13::new_with_key(&std::array::from_fn(|index| key[index])),
        }
    }

    /// Returns the SipHash-1-3 of an idempotency key of one customer.
    pub(crate) fn digest(&self, tenant: &TenantId, customer: &CustomerId, key: u128) -> u128 {
        let mut hasher = self.hasher;
        [&key.to_le_bytes(), tenant.0.as_bytes(), &[0], customer.0.as_bytes()]
            .iter()
            .for_each(|part| hasher.write(part));
        hasher.finish128().as_u128()
    }

    /// Returns the MAC of an API key's secret. The cluster stores only this MAC.
    pub fn mac(&self, secret: &[u8]) -> [u8; 32] {
        self.mac.clone().chain_update(secret).finalize().into_bytes().into()
    }
}

fn keyed(key: &[u8]) -> Hmac<Sha256> {
    Hmac::new_from_slice(key).expect("HMAC takes keys of any length")
}

#[cfg(test)]
mod tests {
    use proffer_cluster::ports::testing::SeededEntropy;

    use super::*;

    const KEY: &str = "pfr_01ksr49200r5e052fc5m592szc_ynjve2krb92eg61hsn1hrmvh02ngzbd33tz91vk";

    #[test]
    fn a_key_and_its_mac_are_what_they_always_were() {
        let key = KeyText::draw(Timestamp(1_780_000_000_000), &SeededEntropy::new(1));
        assert_eq!(key.as_str(), KEY);
        assert_eq!(KeyText::read(KEY), Some(key));
        let mac = |cluster| Pepper::of_cluster(&[cluster; 16]).mac(KEY.as_bytes())[..4].to_vec();
        assert_eq!(mac(1), [97, 110, 165, 138]);
        assert_ne!(mac(2), mac(1));
    }

    #[test]
    fn a_key_that_lost_or_changed_a_character_is_told_from_one_that_is_unknown() {
        let key = KeyText::draw(Timestamp(5), &SeededEntropy::new(7));
        assert!(!is_damaged(key.as_str().as_bytes()) && !is_damaged(b"proffer-dev-key") && !is_damaged(b""));
        for at in PREFIX.len()..key.as_str().len() {
            let mut other = key.as_str().as_bytes().to_vec();
            assert!(is_damaged(&other[..at]), "the first {at}");
            other[at] = if other[at] == b'x' { b'y' } else { b'x' };
            assert!(is_damaged(&other), "another character at {at}");
        }
        assert!(is_damaged("pfr_größe".as_bytes()) && is_damaged(b"pfr_\xff"));
    }

    #[test]
    fn a_key_may_come_as_a_bearer_token_and_no_other_token_is_taken_for_one() {
        let shown = |headers: &[(&'static str, &str)]| {
            let headers = headers.iter().map(|(name, value)| (HeaderName::from_static(name), value.parse().unwrap()));
            let mut headers: HeaderMap = headers.collect();
            take_bearer(&mut headers);
            let text = |name| headers.get(name).map(|value| value.to_str().unwrap().to_owned());
            (text("x-api-key"), text("authorization"))
        };
        let bearer = format!("Bearer {KEY}");
        let other = "Bearer eyJhbGciOiJFUzI1NiJ9";
        assert_eq!(shown(&[("authorization", &bearer)]), (Some(KEY.to_owned()), None));
        assert_eq!(shown(&[("authorization", other)]), (None, Some(other.to_owned())));
        let both = shown(&[("authorization", &bearer), ("x-api-key", "a")]);
        assert_eq!(both, (Some("a".to_owned()), Some(bearer)), "who sends both has a reason");
    }

    #[test]
    fn another_secret_of_a_key_has_its_id() {
        let entropy = SeededEntropy::new(7);
        for id in ["dev", "key_with_lines"] {
            let one = KeyText::draw_for(id, &entropy);
            let other = KeyText::draw_for(id, &entropy);
            assert_ne!(one, other);
            assert_eq!(KeyText::read(other.as_str()).unwrap().id(), id);
            assert!(!format!("{one:?}").contains(one.as_str()), "logs do not tell it");
        }
    }
}
