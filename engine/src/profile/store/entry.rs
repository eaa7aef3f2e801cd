//! A profile in a shard's table, either packed into bytes or open (docs/adr/0080).
//!
//! Invariant: no result and no stored byte depends on the form, so replicas may differ in it.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::sync::Arc;

use bincode::{Decode, Encode};

use crate::codec;
use crate::keys::TenantId;
use crate::limits::{OPEN_FREQUENT_PER_SLOT, OPEN_NEWCOMERS_MAX, OPEN_NEWCOMERS_PER_SLOT, PACKED_PROFILE_BYTES_MAX};
use crate::profile::slots::SlotKey;
use crate::profile::state::Profile;
use crate::profile::state::suppression::{hashed_id, parse_hashed_id};

/// The bytes that packing reserves at first. Most packed profiles are smaller.
const BUFFER_BYTES: usize = 512;

/// The bytes of an id's place in a table, with the table's spare room and the counters of an `Arc`.
const PLACE_BYTES: usize = 48;

/// A profile with its id.
#[derive(Clone, Debug, Encode, Decode)]
pub(crate) struct Entry {
    /// The number of the tenant in the shard.
    pub(crate) tenant: u32,
    /// The customer's id, or a [`hashed_id`] if the profile is a suppression.
    pub(crate) customer: Box<str>,
    pub(crate) profile: Profile,
}

/// An entry as its table holds it. A clone is O(1).
#[derive(Clone, Debug)]
pub(crate) enum StoredEntry {
    /// The binary encoding of the entry.
    Packed(Arc<[u8]>),
    Open(Arc<OpenEntry>),
}

#[derive(Clone, Debug)]
pub(crate) struct OpenEntry {
    entry: Entry,
    /// The keyed hash of the id, while the entry is in its shard's [`OpenQueues`], which will pack it again.
    queued_as: Option<u64>,
}

/// The reason why a profile was opened.
#[derive(Clone, Copy, Debug)]
pub(super) enum Visit {
    /// The customer has at most one decision in its outcome window.
    New,
    /// The customer has several such decisions.
    Frequent,
}

/// The keyed hashes of the small profiles that were opened last, oldest first.
///
/// As in the cache policy 2Q (Johnson and Shasha, 1994), new customers have a short queue of their own. So a mailing to all
/// customers and its outcomes keep few of them open, and displace no frequent customer.
#[derive(Clone, Debug, Default)]
pub(super) struct OpenQueues {
    newcomers: VecDeque<u64>,
    frequent: VecDeque<u64>,
}

impl OpenQueues {
    /// Adds a hash, in a shard that holds this many `slots`. Returns the hash that has to leave, if the queue is full.
    pub(super) fn push(&mut self, digest: u64, visit: Visit, slots: u16) -> Option<u64> {
        let (queue, places) = match visit {
            Visit::New => (&mut self.newcomers, OPEN_NEWCOMERS_MAX.min(OPEN_NEWCOMERS_PER_SLOT * usize::from(slots))),
            Visit::Frequent => (&mut self.frequent, OPEN_FREQUENT_PER_SLOT * usize::from(slots)),
        };

        let is_full = queue.len() >= places;
        let oldest = if is_full { queue.pop_front() } else { None };
        queue.push_back(digest);
        oldest
    }

    /// Removes the hash of a newcomer that was packed. O(newcomers).
    pub(super) fn forget(&mut self, digest: u64) {
        if let Some(place) = self.newcomers.iter().position(|queued| *queued == digest) {
            self.newcomers.remove(place);
        }
    }
}

impl Entry {
    /// Returns the keyed hash of the customer's id.
    pub(crate) fn digest(&self, key: &SlotKey, tenant: &TenantId) -> u64 {
        let stored = parse_hashed_id(&self.customer).filter(|_| self.profile.is_suppression());
        stored.unwrap_or_else(|| key.digest(tenant, &self.customer))
    }
}

impl Profile {
    /// Returns true if the customer has several decisions in their outcome windows, so that further calls are likely. O(1).
    fn is_frequent(&self) -> bool {
        let propositions = self.offer_facts().propositions();
        propositions.first().zip(propositions.last()).is_some_and(|(first, last)| first.decision != last.decision)
    }

    /// Returns true if packing the profile is worth its time. A suppression stays open, because its id is a hash.
    fn is_packable(&self) -> bool {
        !self.is_suppression() && self.weight() <= PACKED_PROFILE_BYTES_MAX
    }

    /// Returns about how many bytes a shard needs for this profile and its id, while the customer is idle.
    ///
    /// Quotas count this size. It follows from the weight, because measuring the encoding would slow down every decision.
    pub(super) fn resident_bytes(&self, customer: &str) -> usize {
        let weight = self.weight();
        let saved = if weight <= PACKED_PROFILE_BYTES_MAX { self.saved_by_packing() } else { 0 };
        PLACE_BYTES + customer.len() + self.visit_bytes(customer) + weight - saved
    }

    /// Returns the part of [`Profile::resident_bytes`] that a visitor takes in its shard's index of last visits.
    pub(super) fn visit_bytes(&self, customer: &str) -> usize {
        if self.idle_since().is_some() { PLACE_BYTES + customer.len() } else { 0 }
    }
}

impl StoredEntry {
    /// Returns a new entry. `digest` is the keyed hash of the id `customer`.
    pub(super) fn new(tenant: u32, digest: u64, customer: &str, profile: Profile) -> Self {
        if profile.is_packable() {
            return StoredEntry::pack(tenant, customer, &profile);
        }

        let customer = if profile.is_suppression() { hashed_id(digest).into() } else { customer.into() };
        StoredEntry::Open(Arc::new(OpenEntry { entry: Entry { tenant, customer, profile }, queued_as: None }))
    }

    fn pack(tenant: u32, customer: &str, profile: &Profile) -> Self {
        let mut bytes = Vec::with_capacity(BUFFER_BYTES);
        codec::encode_onto(&(tenant, customer, profile), &mut bytes);

        let packed = StoredEntry::Packed(bytes.into());
        debug_assert!(*packed.profile() == *profile, "packing has changed a profile");
        packed
    }

    /// Returns the tenant's number and the customer's id in a packed entry, and the bytes of its profile.
    fn split(mut bytes: &[u8]) -> ((u32, &[u8]), &[u8]) {
        let id = codec::decode_next(&mut bytes).expect("an entry that was packed here has an id");
        (id, bytes)
    }

    /// Returns the tenant's number and the bytes of [`Entry::customer`], without unpacking the profile.
    pub(super) fn id(&self) -> (u32, &[u8]) {
        match self {
            StoredEntry::Packed(bytes) => StoredEntry::split(bytes).0,
            StoredEntry::Open(open) => (open.entry.tenant, open.entry.customer.as_bytes()),
        }
    }

    /// Returns a key that sorts like [`StoredEntry::id`]. Its number has the first bytes of the id, which decide most comparisons.
    pub(super) fn sort_key(&self) -> (u32, u64, &[u8]) {
        let (tenant, customer) = self.id();
        let start = std::array::from_fn(|index| customer.get(index).copied().unwrap_or(0));
        (tenant, u64::from_be_bytes(start), customer)
    }

    pub(super) fn tenant(&self) -> u32 {
        self.id().0
    }

    /// Returns [`Entry::customer`].
    pub(super) fn customer(&self) -> &str {
        str::from_utf8(self.id().1).expect("an id that was packed here is a text")
    }

    pub(super) fn is_suppression(&self) -> bool {
        matches!(self, StoredEntry::Open(open) if open.entry.profile.is_suppression())
    }

    /// Returns the keyed hash of the customer's id.
    pub(super) fn digest(&self, key: &SlotKey, tenant: &TenantId) -> u64 {
        match self {
            StoredEntry::Packed(_) => key.digest(tenant, self.customer()),
            StoredEntry::Open(open) => open.entry.digest(key, tenant),
        }
    }

    /// Returns true if this is the entry of the tenant's `customer`, whose keyed hash is `digest`.
    pub(super) fn is(&self, tenant: u32, digest: u64, customer: &str) -> bool {
        if self.is_suppression() {
            return self.tenant() == tenant && parse_hashed_id(self.customer()) == Some(digest);
        }
        self.id() == (tenant, customer.as_bytes())
    }

    /// Returns the profile. O(1) if the entry is open, and O(size) if it is packed.
    pub(super) fn profile(&self) -> Cow<'_, Profile> {
        match self {
            StoredEntry::Open(open) => Cow::Borrowed(&open.entry.profile),
            StoredEntry::Packed(bytes) => {
                let decoded = codec::decode("a profile", StoredEntry::split(bytes).1);
                let mut profile: Profile = decoded.expect("a profile that was packed here can be unpacked");
                profile.note_due();
                Cow::Owned(profile)
            }
        }
    }

    /// Returns the entry. O(1) if it is open, and O(size) if it is packed.
    pub(super) fn entry(&self) -> Cow<'_, Entry> {
        match self {
            StoredEntry::Open(open) => Cow::Borrowed(&open.entry),
            StoredEntry::Packed(_) => {
                let profile = self.profile().into_owned();
                Cow::Owned(Entry { tenant: self.tenant(), customer: self.customer().into(), profile })
            }
        }
    }

    /// Appends the binary encoding of the entry.
    pub(super) fn encode_onto(&self, bytes: &mut Vec<u8>) {
        match self {
            StoredEntry::Packed(packed) => bytes.extend_from_slice(packed),
            StoredEntry::Open(open) => codec::encode_onto(&open.entry, bytes),
        }
    }

    /// Stores a new version of the profile. Only a frequent customer's stays open. Packing any other one now is
    /// cheaper than later, when it has left the processor's cache.
    pub(super) fn replace(&mut self, digest: u64, customer: &str, profile: Profile) {
        let tenant = self.tenant();

        match self {
            StoredEntry::Open(open)
                if open.entry.profile.is_suppression() == profile.is_suppression()
                    && (open.queued_as.is_some() && profile.is_frequent() || !profile.is_packable()) =>
            {
                if let Some(unshared) = Arc::get_mut(open) {
                    unshared.entry.profile = profile;
                } else {
                    let entry = Entry { tenant, customer: open.entry.customer.clone(), profile };
                    *open = Arc::new(OpenEntry { entry, queued_as: open.queued_as });
                }
            }
            StoredEntry::Open(_) | StoredEntry::Packed(_) => {
                *self = StoredEntry::new(tenant, digest, customer, profile)
            }
        }
    }

    pub(super) fn is_packed(&self) -> bool {
        matches!(self, StoredEntry::Packed(_))
    }

    /// Reads one byte of the id's allocation, to bring it into the processor's cache.
    pub(super) fn first_byte(&self) -> Option<u8> {
        match self {
            StoredEntry::Packed(bytes) => bytes.first().copied(),
            StoredEntry::Open(open) => open.entry.customer.bytes().next(),
        }
    }

    /// Returns the profile if the entry is open.
    pub(super) fn as_open(&self) -> Option<&Profile> {
        if let StoredEntry::Open(open) = self { Some(&open.entry.profile) } else { None }
    }

    /// Opens the entry. The caller must add its keyed hash `digest` to the queue for the returned kind of visit.
    pub(super) fn open(&mut self, digest: u64) -> Visit {
        let entry = self.entry().into_owned();
        let visit = if entry.profile.is_frequent() { Visit::Frequent } else { Visit::New };
        *self = StoredEntry::Open(Arc::new(OpenEntry { entry, queued_as: Some(digest) }));
        visit
    }

    /// Returns true if the entry is open, and in a queue under the keyed hash `digest`.
    pub(super) fn is_queued_as(&self, digest: u64) -> bool {
        matches!(self, StoredEntry::Open(open) if open.queued_as == Some(digest))
    }

    /// Packs an entry that has left the queue, unless it has become too large.
    pub(super) fn close(&mut self) {
        let StoredEntry::Open(open) = self else { return };
        let Entry { tenant, customer, profile } = &open.entry;
        if profile.is_packable() {
            *self = StoredEntry::pack(*tenant, customer, profile);
        } else {
            Arc::make_mut(open).queued_as = None;
        }
    }
}
