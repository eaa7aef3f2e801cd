//! Offers that were given under a `pageKey`. Two slots of one page that ask separately get different ones.

use bincode::{Decode, Encode};
use xxhash_rust::xxh3::xxh3_64;

use crate::keys::OfferKey;
use crate::profile::command::DecisionId;
use crate::profile::state::Profile;
use crate::time::Timestamp;

/// XXH3-64 of a `pageKey`. It is unique within one profile only.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct PageKey(pub u64);

impl PageKey {
    /// Hashes the caller's key.
    pub fn of(key: &str) -> Self {
        PageKey(xxh3_64(key.as_bytes()))
    }
}

/// A record that an offer was proposed for a `pageKey`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct PageOffer {
    /// The hash of the page's key.
    pub page: PageKey,
    /// The key of the offer.
    pub offer: OfferKey,
    /// The decision that proposed the offer. Once the caller releases that decision, the offer may be proposed for the
    /// page again.
    pub decision: DecisionId,
    /// The offer's rank in the decision, from 1.
    pub rank: u16,
    /// The time when this entry expires.
    pub until: Timestamp,
}

impl Profile {
    /// Returns the offers that were proposed for `page` by decisions other than `own`.
    pub fn offers_beside(&self, own: DecisionId, page: PageKey) -> Vec<OfferKey> {
        let all = self.interactions.iter().flat_map(|interactions| &interactions.pages);
        all.filter(|given| given.page == page && given.decision != own).map(|given| given.offer).collect()
    }

    /// Returns the offers that were proposed for `page` and have not expired at `now`.
    pub fn offers_on(&self, page: PageKey, now: Timestamp) -> impl Iterator<Item = OfferKey> {
        let all = self.interactions.iter().flat_map(|interactions| &interactions.pages);
        all.filter(move |given| given.page == page && now < given.until).map(|given| given.offer)
    }
}
