//! The `recommendationId`: a signed record of a decision, which the client keeps. It holds everything that an outcome
//! needs, so a decision that reserves nothing need not be stored.
//!
//! Layout before base64url: format (1 byte), key id (4, big endian), [`Token`] by `engine::codec`, MAC (16).
//! Browsers see ids. So the tenant is only part of the MAC, and the hash of the customer is keyed.

use siphasher::sip128::{Hasher128, SipHasher13};
use std::hash::Hasher;
use std::sync::Arc;

use aws_lc_rs::aead::{AES_256_GCM_SIV, LessSafeKey, UnboundKey};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bincode::{Decode, Encode};
use hmac::{Hmac, KeyInit, Mac};
use proffer_engine::codec;
use proffer_engine::keys::{ChannelKey, CreativeKey, CustomerId, FlowKey, OfferKey, PlacementKey, Revision, TenantId};
use proffer_engine::model::settings::currency::Currency;
use proffer_engine::profile::command::DecisionId;
use proffer_engine::profile::command::decision::{Ghost, Proposition, PropositionKind};
use proffer_engine::profile::tallies::receptions::FeatureBins;
use proffer_engine::time::Timestamp;
use sha2::Sha256;

use crate::limits::RECOMMENDATION_ID_BYTES_MAX;

/// The version of the layout. Clients keep ids across upgrades, so each id carries its own version.
const FORMAT: u8 = 2;
const MAC_BYTES: usize = 16;

/// The content of a recommendation id.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct Token {
    /// The tenant that owns the catalog.
    pub tenant: TenantId,
    /// [`customer_hash`] of the decision's customer.
    pub customer: u128,
    /// The decision's id in its shard.
    pub decision: DecisionId,
    /// Cluster time of the decision.
    pub at: Timestamp,
    /// Expiry time of the id. Later outcomes are refused.
    pub expires_at: Timestamp,
    /// The catalog revision that the decision used.
    pub revision: Revision,
    /// The flow that decided and its version; `None` for the base flow.
    pub flow: Option<(FlowKey, u32)>,
    /// The customer's arm in the flow's experiment.
    pub arm: TokenArm,
    /// The propositions, in the order of their ranks.
    pub propositions: Vec<TokenProposition>,
    /// The offers that were withheld because the customer is in a holdout group.
    pub ghosts: Vec<Ghost>,
    /// The bins of the customer's features at decision time, for training online learners and calibrating models.
    pub feature_bins: Vec<FeatureBins>,
    /// The currency that the request named. An outcome's value is in it, unless the outcome names another.
    pub currency: Option<Currency>,
}

/// A customer's arm in a flow's experiment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum TokenArm {
    /// The flow runs no experiment.
    None,
    /// The customer got the offers that the decision chose.
    Treated,
    /// The customer is in the holdout.
    Control,
}

impl TokenArm {
    /// Returns the arm of a customer who is held out, treated, or in no experiment (`None`).
    pub(crate) fn new(is_control: Option<bool>) -> Self {
        match is_control {
            None => TokenArm::None,
            Some(true) => TokenArm::Control,
            Some(false) => TokenArm::Treated,
        }
    }
}

/// A proposed offer, as a token records it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct TokenProposition {
    /// The proposed offer.
    pub offer: OfferKey,
    /// The offer's creative; `CreativeKey::NONE` if the offer has none.
    pub creative: CreativeKey,
    /// The proposition's channel; `ChannelKey::NONE` if it has none.
    pub channel: ChannelKey,
    /// The proposition's placement; `PlacementKey::NONE` if it has none.
    pub placement: PlacementKey,
    /// The kind of the proposition, such as regular, mandatory or fallback.
    pub kind: PropositionKind,
}

impl From<&Proposition> for TokenProposition {
    fn from(&Proposition { offer, creative, channel, placement, kind, .. }: &Proposition) -> Self {
        TokenProposition { offer, creative, channel, placement, kind }
    }
}

/// The reason why a recommendation id is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    /// The id was altered, or issued by another cluster or for another customer.
    #[error("is not a recommendationId of this customer; send the id unchanged, with the customerId of its decision")]
    Foreign,
    /// The recommendation id has expired.
    #[error("has expired; report outcomes within the outcome window")]
    Expired,
}

/// A secret key that signs recommendation ids.
#[derive(Clone)]
pub struct TokenKey {
    pub(super) id: u32,
    mac: Hmac<Sha256>,
    hasher: SipHasher13,
    /// Encrypts the tokens of sites.
    pub(super) cipher: Arc<LessSafeKey>,
}

impl TokenKey {
    /// Creates a key from its secret. `id` distinguishes it from other keys during a rotation.
    pub fn new(id: u32, secret: &[u8; 32]) -> Self {
        let mac = Hmac::<Sha256>::new_from_slice(secret).expect("HMAC takes keys of any length");
        let key = mac.clone().chain_update(b"customer pseudonyms").finalize().into_bytes();
        let hasher = SipHasher13::new_with_key(&std::array::from_fn(|index| key[index]));
        let key = mac.clone().chain_update(b"tokens of sites").finalize().into_bytes();
        let cipher = LessSafeKey::new(UnboundKey::new(&AES_256_GCM_SIV, &key).expect("the key has 256 bits"));
        TokenKey { id, mac, hasher, cipher: Arc::new(cipher) }
    }

    /// Returns the customer's pseudonym in a recommendation id. It differs for each decision, so ids cannot be linked.
    fn pseudonym(&self, customer: u128, decision: DecisionId) -> u128 {
        let mut hasher = self.hasher;
        hasher.write(&customer.to_le_bytes());
        hasher.write(&decision.0.to_le_bytes());
        hasher.finish128().as_u128()
    }

    fn mac_of(&self, tenant: &str, bytes: &[u8]) -> Hmac<Sha256> {
        self.mac.clone().chain_update(tenant).chain_update([0]).chain_update(bytes)
    }

    fn sign(&self, tenant: &str, bytes: &[u8]) -> [u8; MAC_BYTES] {
        let whole = self.mac_of(tenant, bytes).finalize().into_bytes();
        std::array::from_fn(|index| whole[index])
    }
}

/// The signing keys: the current key signs, and all keys verify. After a rotation, the old key stays for
/// `outcomeWindowDays`.
#[derive(Clone)]
pub struct TokenKeys {
    pub(super) current: TokenKey,
    pub(super) previous: Vec<TokenKey>,
}

impl TokenKeys {
    /// Creates a key set in which `current` signs, and both `current` and `previous` verify.
    pub fn new(current: TokenKey, previous: Vec<TokenKey>) -> Self {
        TokenKeys { current, previous }
    }

    /// Encodes and signs `token` as a recommendation id of at most [`RECOMMENDATION_ID_BYTES_MAX`] bytes.
    pub fn seal(&self, token: Token) -> String {
        let mut bytes = Vec::with_capacity(256);
        bytes.push(FORMAT);
        bytes.extend(self.current.id.to_be_bytes());
        let customer = self.current.pseudonym(token.customer, token.decision);
        codec::encode_onto(&Token { tenant: TenantId(Default::default()), customer, ..token }, &mut bytes);
        bytes.extend(self.current.sign(&token.tenant.0, &bytes));
        URL_SAFE_NO_PAD.encode(bytes)
    }

    /// Signs `bytes`: prepends the key id and appends the MAC.
    pub fn seal_bytes(&self, bytes: &[u8]) -> Vec<u8> {
        let mut sealed = self.current.id.to_be_bytes().to_vec();
        sealed.extend(bytes);
        sealed.extend(self.current.sign("", &sealed));
        sealed
    }

    /// Verifies the output of [`TokenKeys::seal_bytes`], and returns its payload; `None` if it is not authentic.
    pub fn open_bytes<'a>(&self, sealed: &'a [u8]) -> Option<&'a [u8]> {
        self.authenticate("", sealed, 0).map(|(_, payload)| payload)
    }

    /// Checks the MAC of `sealed`, whose key id starts at byte `offset`. Returns the signing key and the payload.
    fn authenticate<'a>(&self, tenant: &str, sealed: &'a [u8], offset: usize) -> Option<(&TokenKey, &'a [u8])> {
        let (signed, signature) = sealed.split_last_chunk::<MAC_BYTES>()?;
        let (key_id, payload) = signed.get(offset..)?.split_first_chunk()?;
        let keys = std::iter::once(&self.current).chain(&self.previous);
        let mut keys = keys.filter(|key| key.id == u32::from_be_bytes(*key_id));
        Some((keys.find(|key| key.mac_of(tenant, signed).verify_truncated_left(signature).is_ok())?, payload))
    }

    /// Decodes a recommendation id, if this cluster issued it for this customer and it has not expired at `now`.
    ///
    /// # Errors
    /// The id has expired, or was not issued for this customer. The error gives no further detail.
    pub fn open(&self, id: &str, tenant: &TenantId, customer: &CustomerId, now: Timestamp) -> Result<Token, Refused> {
        let (key, token) = self.verified(id, tenant).ok_or(Refused::Foreign)?;
        let customer = customer_hash(customer);
        if token.customer != key.pseudonym(customer, token.decision) {
            return Err(Refused::Foreign);
        }
        if now >= token.expires_at {
            Err(Refused::Expired)
        } else {
            Ok(Token { tenant: tenant.clone(), customer, ..token })
        }
    }

    /// Returns true if this cluster issued `id` to any customer of the tenant.
    pub fn is_ours(&self, id: &str, tenant: &TenantId) -> bool {
        self.verified(id, tenant).is_some()
    }

    fn verified(&self, id: &str, tenant: &TenantId) -> Option<(&TokenKey, Token)> {
        if id.len() > RECOMMENDATION_ID_BYTES_MAX {
            return None;
        }
        let bytes = URL_SAFE_NO_PAD.decode(id).ok().filter(|bytes| bytes.first() == Some(&FORMAT))?;
        let (key, payload) = self.authenticate(&tenant.0, &bytes, size_of_val(&FORMAT))?;
        Some((key, codec::decode("recommendationId", payload).ok()?))
    }
}

/// Returns the hash of a customer's id that a [`Token`] holds.
pub fn customer_hash(customer: &CustomerId) -> u128 {
    xxhash_rust::xxh3::xxh3_128(customer.0.as_bytes())
}

#[cfg(test)]
mod tests {
    use proffer_engine::keys::ModelKey;
    use proffer_engine::limits::LEARNERS_PER_FLOW;
    use proffer_engine::profile::tallies::receptions::{Groups, Level};
    use proptest::prelude::*;

    use super::*;
    use crate::limits::PROPOSITIONS_MAX;

    fn keys() -> TokenKeys {
        TokenKeys::new(TokenKey::new(2, &[2; 32]), vec![TokenKey::new(1, &[1; 32])])
    }

    fn token(propositions: usize) -> Token {
        let proposition = TokenProposition {
            offer: OfferKey(u32::MAX),
            creative: CreativeKey::NONE,
            channel: ChannelKey::NONE,
            placement: PlacementKey::NONE,
            kind: PropositionKind::Fallback,
        };
        Token {
            tenant: TenantId::new("default"),
            customer: customer_hash(&CustomerId::new("cust_42")),
            decision: DecisionId(u64::MAX),
            at: Timestamp(1_780_000_000_000),
            expires_at: Timestamp(1_790_000_000_000),
            revision: Revision(u64::MAX),
            flow: Some((FlowKey(u32::MAX), u32::MAX)),
            arm: TokenArm::Treated,
            propositions: vec![proposition; propositions],
            ghosts: Vec::new(),
            feature_bins: Vec::new(),
            currency: Currency::parse("EUR"),
        }
    }

    fn open(keys: &TokenKeys, id: &str) -> Result<Token, Refused> {
        keys.open(id, &TenantId::new("default"), &CustomerId::new("cust_42"), Timestamp(1_785_000_000_000))
    }

    #[test]
    fn an_id_opens_to_what_was_sealed() {
        assert_eq!(open(&keys(), &keys().seal(token(5))), Ok(token(5)));
    }

    #[test]
    fn an_id_of_the_previous_key_still_opens() {
        let old = TokenKeys::new(TokenKey::new(1, &[1; 32]), Vec::new()).seal(token(1));
        assert_eq!(open(&keys(), &old), Ok(token(1)));
        let gone = TokenKeys::new(TokenKey::new(0, &[0; 32]), Vec::new()).seal(token(1));
        assert_eq!(open(&keys(), &gone), Err(Refused::Foreign));
    }

    #[test]
    fn an_id_serves_its_tenant_and_customer_only_until_it_expires() {
        let id = keys().seal(token(1));
        let tenant = TenantId::new("default");
        let customer = CustomerId::new("cust_42");
        let early = Timestamp(1_785_000_000_000);
        assert_eq!(keys().open(&id, &TenantId::new("other"), &customer, early), Err(Refused::Foreign));
        assert_eq!(keys().open(&id, &tenant, &CustomerId::new("cust_43"), early), Err(Refused::Foreign));
        assert_eq!(keys().open(&id, &tenant, &customer, Timestamp(1_790_000_000_000)), Err(Refused::Expired));
    }

    #[test]
    fn the_largest_answer_fits_into_eight_kibibytes() {
        let mut largest = token(PROPOSITIONS_MAX as usize);
        largest.tenant = TenantId::new("t".repeat(64));
        let groups = Groups::of([0; 8]);
        let learner = FeatureBins { model: ModelKey(u32::MAX), offer: None, groups };
        let groups = Groups::of_level(Level { version: u16::MAX, step: i8::MAX });
        let calibrated = FeatureBins { offer: Some(OfferKey(u32::MAX)), groups, ..learner };
        largest.feature_bins = [vec![learner; LEARNERS_PER_FLOW], vec![calibrated; PROPOSITIONS_MAX as usize]].concat();
        assert!(keys().seal(largest).len() <= RECOMMENDATION_ID_BYTES_MAX);
    }

    #[test]
    fn the_bytes_of_an_id_are_golden() {
        let small = Token { propositions: Vec::new(), flow: None, ..token(0) };
        let golden = "AgAAAAIA_qCpDf8ng6AoB_jR-z9TtpD9___________9ABCJ4DwDAAD9ANigiEEDAAD9__________8AAQAAAAFFVVJiVyeEQnL0McWmcIkIQzRB";
        assert_eq!(keys().seal(small), golden);
    }

    proptest! {
        #[test]
        fn one_flipped_bit_is_refused(at in any::<prop::sample::Index>(), bit in 0..8u8) {
            let mut bytes = URL_SAFE_NO_PAD.decode(keys().seal(token(2))).unwrap();
            let at = at.index(bytes.len());
            bytes[at] ^= 1 << bit;
            prop_assert_eq!(open(&keys(), &URL_SAFE_NO_PAD.encode(bytes)), Err(Refused::Foreign));
        }

        #[test]
        fn arbitrary_text_is_refused_without_a_panic(text in ".{0,200}") {
            prop_assert_eq!(open(&keys(), &text), Err(Refused::Foreign));
        }
    }
}
