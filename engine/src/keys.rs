//! Keys: small numbers that entities get at creation and that are never reused.
//! Stored state, log entries and escrow refer to entities by key, never by a position in a snapshot.

use std::fmt;

use bincode::{Decode, Encode};

macro_rules! key {
    ($($(#[$doc:meta])* $name:ident($inner:ty);)+) => {$(
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
        pub struct $name(pub $inner);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    )+};
}

key! {
    /// The numeric key of an offer.
    OfferKey(u32);
    /// The numeric key of a creative.
    CreativeKey(u32);
    /// The numeric key of a category.
    CategoryKey(u32);
    /// The numeric key of a sub-category.
    SubCategoryKey(u32);
    /// The numeric key of a channel. It has 16 bits, because every impression stores one. A tenant can create 65,535 in total.
    ChannelKey(u16);
    /// The numeric key of a placement.
    PlacementKey(u32);
    /// The numeric key of a collection.
    CollectionKey(u32);
    /// The numeric key of an activity (decision scope).
    ActivityKey(u32);
    /// The numeric key of a qualification rule.
    RuleKey(u32);
    /// The numeric key of a contact policy.
    PolicyKey(u32);
    /// The numeric key of a schema, which defines the columns of imported rows.
    SchemaKey(u32);
    /// The numeric key of a decision flow.
    FlowKey(u32);
    /// The numeric key of a guardrail.
    GuardrailKey(u32);
    /// The numeric key of a behavioral metric.
    MetricKey(u32);
    /// The numeric key of a scoring model.
    ModelKey(u32);
    /// The numeric key of a site. Not to be confused with `siteKey`, the text by which web pages name the site.
    SiteRowKey(u32);
    /// The numeric key of a code pool.
    PoolKey(u32);
    /// The key of one cap of one offer (its `capId`). Editing the limit keeps the key.
    /// Changing `per`, `window`, `countOn`, `scope` or the placement gives the cap a new key.
    CapKey(u32);
    /// The numeric key of an outcome type. Keys 0–9 are the built-in types, and custom types follow.
    OutcomeKey(u16);
    /// A name interned in one shard's symbol table (attribute, column or segment name).
    Symbol(u32);
    /// The number of a shard in the cluster.
    ShardId(u16);
    /// Index of a fact in a compiled snapshot. Never stored.
    Slot(u16);
    /// A catalog revision: the index of the meta group's log entry that created it.
    Revision(u64);
}

impl OfferKey {
    /// The key that means "no offer", in the record of an ignored order, or in an imported impression of a deleted offer.
    /// No real offer has this key.
    pub const NONE: OfferKey = OfferKey(u32::MAX);
}

impl ChannelKey {
    /// The key that means "no channel". No real channel has this key.
    pub const NONE: ChannelKey = ChannelKey(u16::MAX);
}

impl CreativeKey {
    /// The key that means "no creative". No real creative has this key.
    pub const NONE: CreativeKey = CreativeKey(u32::MAX);
}

impl PlacementKey {
    /// The key that means "no placement". No real placement has this key.
    pub const NONE: PlacementKey = PlacementKey(u32::MAX);
}

/// A tenant's name: 1–64 characters of `[a-z0-9-_]`. All stored data belongs to exactly one tenant.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct TenantId(pub std::sync::Arc<str>);

impl TenantId {
    /// Creates a tenant id. The caller must have validated the name.
    pub fn new(name: impl AsRef<str>) -> Self {
        TenantId(std::sync::Arc::from(name.as_ref()))
    }
}

impl fmt::Display for TenantId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A customer's id, as sent by the caller: an opaque text of 1–256 bytes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct CustomerId(pub std::sync::Arc<str>);

impl CustomerId {
    /// Returns a short hash that tells this id from the other ids of one person.
    pub fn fingerprint(&self) -> u32 {
        xxhash_rust::xxh3::xxh3_64(self.0.as_bytes()) as u32
    }

    /// Creates a customer id. The caller must have validated the length.
    pub fn new(id: impl AsRef<str>) -> Self {
        CustomerId(std::sync::Arc::from(id.as_ref()))
    }
}

/// Money as fixed-point micro-units (1.50 = 1,500,000), never a float.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct Micros(pub i64);

impl Micros {
    /// Returns `self · part / whole`, rounded toward 0. Returns 0 if `whole` is 0, or if the result is too large.
    pub(crate) fn share(self, part: Micros, whole: Micros) -> Micros {
        let exact = (i128::from(self.0) * i128::from(part.0)).checked_div(whole.0.into());
        Micros(exact.and_then(|exact| exact.try_into().ok()).unwrap_or(0))
    }
}

/// The scope that an opt-out blocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub enum OptOut {
    /// One offer.
    Offer(OfferKey),
    /// All offers of a category.
    Category(CategoryKey),
    /// All offers on one channel.
    Channel(ChannelKey),
    /// All offers on all channels.
    All,
}
