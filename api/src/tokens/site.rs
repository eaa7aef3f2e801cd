//! The tokens that a site's pages carry. They are encrypted, because they travel in URLs and name a customer.
//!
//! Layout before base64url: key id (4 bytes, big endian), nonce (12), ciphertext, tag (16). The cipher is AES-256-GCM-SIV (RFC 8452).
//! Tenant, site and kind of token are the associated data, so a token opens nowhere else.

use aws_lc_rs::aead::{Aad, NONCE_LEN, Nonce};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bincode::{Decode, Encode};
use proffer_cluster::ports::entropy::Entropy;
use proffer_engine::codec;
use proffer_engine::keys::{CustomerId, Revision, TenantId};
use proffer_engine::profile::command::DecisionId;
use proffer_engine::profile::command::trust::Trust;
use proffer_engine::profile::tallies::receptions::FeatureBins;
use proffer_engine::time::Timestamp;

use crate::ids::random_bits;
use crate::limits::SITE_TOKEN_BYTES_MAX;
use crate::tokens::recommendation::{TokenKeys, TokenProposition};

const HEADER_BYTES: usize = size_of::<u32>() + NONCE_LEN;
/// Block size to which a token's content is padded, so that the token hides the exact length of a customer id.
const BLOCK_BYTES: usize = 32;

/// A value that can be encrypted into a token for a site's pages.
pub trait Sealed: Encode + Decode<()> {
    /// The text that tokens of this kind begin with.
    const PREFIX: &'static str;
}

/// Proof from the site's server that the page belongs to a customer.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct CustomerToken {
    /// The customer whom the token identifies.
    pub customer: CustomerId,
    /// The time at which the token was issued. After a later erasure, the token writes no data about the customer.
    pub issued_at: Timestamp,
    /// Expiry time of the token.
    pub expires_at: Timestamp,
    /// True if the page may also read, change and erase the profile.
    pub has_profile_access: bool,
    /// The id of the API key that requested the token. Revoking that key invalidates the token.
    pub issuer: Option<String>,
    /// The site's `tokenVersion` when the token was issued.
    pub version: u32,
}

impl Sealed for CustomerToken {
    const PREFIX: &'static str = "pfc_";
}

/// The token with which a page reports impressions and clicks. It holds everything needed to record them.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct EventToken {
    /// The decision that proposed the offers; `None` if no shard decided. Outcomes of such a token are not recorded.
    pub decision: Option<TokenDecision>,
    /// The offers, each with its rank in the decision.
    pub offers: Vec<(u16, TokenProposition)>,
    /// The URL that a click redirects to.
    pub target: Option<String>,
}

impl Sealed for EventToken {
    const PREFIX: &'static str = "pfe_";
}

/// The decision of an [`EventToken`].
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct TokenDecision {
    /// The customer that the decision was made for.
    pub customer: CustomerId,
    /// The proof of identity that the caller showed.
    pub trust: Trust,
    /// True if the decision is excluded from learning, because its address exceeded the daily quota of visitors.
    pub is_excess: bool,
    /// True if the caller claimed a known customer's id without proof.
    pub is_claimed: bool,
    /// The decision's id in its shard.
    pub id: DecisionId,
    /// Cluster time of the decision.
    pub at: Timestamp,
    /// Expiry time of the token. Later outcomes do not count.
    pub expires_at: Timestamp,
    /// The catalog revision that the decision used.
    pub revision: Revision,
    /// True if the customer is in an experiment's holdout group.
    pub is_control: bool,
    /// The bins of the customer's features at decision time, for training online learners.
    pub feature_bins: Vec<FeatureBins>,
}

/// Encrypts and decrypts the tokens of one site.
#[derive(Clone, Copy)]
pub struct SiteCipher<'a> {
    /// The cluster's token encryption keys.
    pub keys: &'a TokenKeys,
    /// The site's tenant.
    pub tenant: &'a TenantId,
    /// The site's id. Unlike a `siteKey`, an id is never reused for another site.
    pub site_id: &'a str,
}

impl SiteCipher<'_> {
    /// Encrypts a token. Two tokens of the same content cannot be linked.
    pub fn seal<T: Sealed>(self, content: &T, entropy: &dyn Entropy) -> String {
        let key = &self.keys.current;
        let random = random_bits(entropy).to_le_bytes();
        let nonce: [u8; NONCE_LEN] = std::array::from_fn(|index| random[index]);
        let mut text = codec::encode(content);
        let padding = BLOCK_BYTES - text.len() % BLOCK_BYTES;
        text.resize(text.len() + padding, padding as u8);
        let tag =
            key.cipher.seal_in_place_separate_tag(Nonce::assume_unique_for_key(nonce), self.aad::<T>(), &mut text);
        let tag = tag.expect("a token is far shorter than the cipher's limit");
        let mut token = T::PREFIX.to_owned();
        URL_SAFE_NO_PAD.encode_string([&key.id.to_be_bytes(), &nonce[..], &text, tag.as_ref()].concat(), &mut token);
        token
    }

    /// Decrypts a token of this site, without checking its expiry. Returns `None` for any other text.
    pub fn open<T: Sealed>(self, token: &str) -> Option<T> {
        let encoded = token.strip_prefix(T::PREFIX).filter(|_| token.len() <= SITE_TOKEN_BYTES_MAX)?;
        let mut bytes = URL_SAFE_NO_PAD.decode(encoded).ok()?;
        let (header, sealed) = bytes.split_at_mut_checked(HEADER_BYTES)?;
        let (key_id, nonce) = header.split_first_chunk()?;
        let mut keys = std::iter::once(&self.keys.current).chain(&self.keys.previous);
        let key = keys.find(|key| key.id == u32::from_be_bytes(*key_id))?;
        let nonce = Nonce::try_assume_unique_for_key(nonce).ok()?;
        let padded = key.cipher.open_in_place(nonce, self.aad::<T>(), sealed).ok()?;
        codec::decode("token", &padded[..padded.len().checked_sub(usize::from(*padded.last()?))?]).ok()
    }

    fn aad<T: Sealed>(self) -> Aad<String> {
        Aad::from([T::PREFIX, &self.tenant.0, "\0", self.site_id].concat())
    }
}

#[cfg(test)]
mod tests {
    use proffer_cluster::ports::testing::SeededEntropy;

    use super::*;
    use crate::tokens::recommendation::TokenKey;

    fn token_of(customer: &str) -> CustomerToken {
        CustomerToken {
            customer: CustomerId::new(customer),
            issued_at: Timestamp(1),
            expires_at: Timestamp(9),
            has_profile_access: false,
            issuer: None,
            version: 0,
        }
    }

    #[test]
    fn a_token_opens_only_unchanged_and_at_its_own_site() {
        let old = TokenKeys::new(TokenKey::new(1, &[1; 32]), Vec::new());
        let tenant = TenantId::new("t");
        let cipher = SiteCipher { keys: &old, tenant: &tenant, site_id: "s" };
        let token = cipher.seal(&token_of("ann"), &SeededEntropy::new(1));
        let rotated = TokenKeys::new(TokenKey::new(2, &[2; 32]), vec![old.current.clone()]);
        assert_eq!(SiteCipher { keys: &rotated, ..cipher }.open(&token), Some(token_of("ann")));
        let foreign = TokenKeys::new(TokenKey::new(1, &[2; 32]), Vec::new());
        let other = TenantId::new("u");
        for elsewhere in [
            SiteCipher { keys: &foreign, ..cipher },
            SiteCipher { tenant: &other, ..cipher },
            SiteCipher { site_id: "r", ..cipher },
        ] {
            assert_eq!(elsewhere.open::<CustomerToken>(&token), None);
        }
        assert_eq!(cipher.open::<EventToken>(&token.replace("pfc_", "pfe_")), None);
        for place in 0..token.len() {
            let letter = if &token[place..=place] == "A" { "B" } else { "A" };
            assert_eq!(cipher.open::<CustomerToken>(&[&token[..place], letter, &token[place + 1..]].concat()), None);
            assert_eq!(cipher.open::<CustomerToken>(&token[..place]), None);
        }
    }

    #[test]
    fn a_token_shows_neither_the_id_nor_its_exact_length() {
        let keys = TokenKeys::new(TokenKey::new(1, &[1; 32]), Vec::new());
        let tenant = TenantId::new("t");
        let cipher = SiteCipher { keys: &keys, tenant: &tenant, site_id: "s" };
        let entropy = SeededEntropy::new(1);
        let [short, long, again] =
            ["ann", "annabel@shop.example", "ann"].map(|id| cipher.seal(&token_of(id), &entropy));
        assert!(short.len() == long.len() && short != again);
        assert!(!URL_SAFE_NO_PAD.decode(&long[4..]).unwrap().windows(7).any(|part| part == b"annabel"));
    }
}
