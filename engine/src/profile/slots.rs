//! Hash slots, the unit in which customers are divided among shards (docs/adr/0061).

use std::hash::Hasher;

use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};
use siphasher::sip::SipHasher13;

use crate::keys::TenantId;

/// The number of hash slots in a cluster.
pub const SLOTS: u16 = 1 << Slot::BITS;

/// One of the [`SLOTS`] equal parts of the range of customers' hashes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct Slot(pub u16);

impl Slot {
    /// The number of a digest's leading bits that select its slot.
    pub(crate) const BITS: u32 = 12;

    /// Returns the slot of a digest.
    pub fn of(digest: u64) -> Self {
        Slot((digest >> (u64::BITS - Slot::BITS)) as u16)
    }

    /// Returns the digest in this slot that ends with the trailing bits of `hash`.
    pub(crate) fn digest(self, hash: u64) -> u64 {
        u64::from(self.0) << (u64::BITS - Slot::BITS) | hash & u64::MAX >> Slot::BITS
    }
}

/// The cluster's secret key for hashing customer ids. Without it, a caller cannot choose ids that all fall on one
/// shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct SlotKey(pub [u8; 16]);

impl SlotKey {
    /// Returns the SipHash-1-3 of tenant, NUL and customer. It also identifies the customer in the list of erasures.
    pub fn digest(&self, tenant: &TenantId, customer: &str) -> u64 {
        let mut hasher = SipHasher13::new_with_key(&self.0);
        hasher.write(tenant.0.as_bytes());
        hasher.write(&[0]);
        hasher.write(customer.as_bytes());
        hasher.finish()
    }

    /// Returns a customer's slot.
    pub fn slot(&self, tenant: &TenantId, customer: &str) -> Slot {
        Slot::of(self.digest(tenant, customer))
    }

    /// Returns a fingerprint of the key that does not reveal it. A restored cluster has the same fingerprint.
    pub fn fingerprint(&self) -> u64 {
        self.digest(&TenantId::new(""), "")
    }
}

const WORDS: usize = SLOTS as usize / 64;

/// A set of slots. It is encoded as the slots at which its ranges begin and end.
#[derive(Clone, PartialEq, Eq)]
pub struct Slots(Box<[u64; WORDS]>);

impl Slots {
    /// Returns the empty set.
    pub fn none() -> Self {
        Slots(Box::new([0; WORDS]))
    }

    /// Returns the set of all slots.
    pub fn all() -> Self {
        Slots(Box::new([u64::MAX; WORDS]))
    }

    /// Returns true if the set has the slot.
    pub fn contains(&self, slot: Slot) -> bool {
        self.0.get(usize::from(slot.0 / 64)).is_some_and(|word| word >> (slot.0 % 64) & 1 == 1)
    }

    /// Returns the number of slots in the set.
    pub fn len(&self) -> u16 {
        self.0.iter().map(|word| word.count_ones() as u16).sum()
    }

    /// Returns true if the set has no slot.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the slots in ascending order.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = Slot> + '_ {
        let words = (0..WORDS as u16).filter(|word| self.0[usize::from(*word)] != 0);
        words.flat_map(|word| word * 64..(word + 1) * 64).map(Slot).filter(|slot| self.contains(*slot))
    }

    /// Returns the slots that are in either set.
    #[must_use]
    pub fn union(&self, other: &Slots) -> Self {
        self.combine(other, |own, other| own | other)
    }

    /// Returns the slots that are in both sets.
    #[must_use]
    pub fn intersection(&self, other: &Slots) -> Self {
        self.combine(other, |own, other| own & other)
    }

    /// Returns the slots of this set that are not in `other`.
    #[must_use]
    pub fn without(&self, other: &Slots) -> Self {
        self.combine(other, |own, other| own & !other)
    }

    /// Returns true if this set has every slot of `other`.
    pub fn covers(&self, other: &Slots) -> bool {
        other.without(self).is_empty()
    }

    fn combine(&self, other: &Slots, with: impl Fn(u64, u64) -> u64) -> Self {
        Slots(Box::new(std::array::from_fn(|word| with(self.0[word], other.0[word]))))
    }
}

impl FromIterator<Slot> for Slots {
    fn from_iter<I: IntoIterator<Item = Slot>>(slots: I) -> Self {
        let mut set = Slots::none();
        for Slot(slot) in slots.into_iter().filter(|slot| slot.0 < SLOTS) {
            set.0[usize::from(slot / 64)] |= 1 << (slot % 64);
        }
        set
    }
}

impl Encode for Slots {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        let carried = |word: usize| word.checked_sub(1).map_or(0, |before| self.0[before] >> 63);
        let bounds = Slots(Box::new(std::array::from_fn(|word| self.0[word] ^ (self.0[word] << 1 | carried(word)))));
        bounds.iter().collect::<Vec<_>>().encode(encoder)
    }
}

impl<C> Decode<C> for Slots {
    fn decode<D: Decoder<Context = C>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let bounds = Vec::<Slot>::decode(decoder)?;
        if !bounds.is_sorted_by(|left, right| left < right) || bounds.last().is_some_and(|last| last.0 >= SLOTS) {
            return Err(DecodeError::Other("the ranges of slots are out of order"));
        }
        let mut set = Slots::none();
        for Slot(bound) in bounds {
            // Each bound flips all slots from itself on.
            let word = usize::from(bound / 64);
            set.0[word] ^= u64::MAX << (bound % 64);
            set.0[word + 1..].iter_mut().for_each(|later| *later = !*later);
        }
        Ok(set)
    }
}
bincode::impl_borrow_decode!(Slots);

impl std::fmt::Debug for Slots {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} slots from {:?}", self.len(), self.iter().next().map(|slot| slot.0))
    }
}

/// The slots whose customers one shard serves.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Share {
    /// The key that maps customers to slots.
    pub key: SlotKey,
    /// The slots that the shard holds.
    pub slots: Slots,
    /// The epoch of the last handover that changed `slots`; 0 if there was none.
    pub epoch: u64,
}

impl Share {
    /// Returns the number of slots that determines the shard's part of each quota. A shard that is getting its first slots
    /// counts as the smallest of 256 shards, because the customers of a few slots vary too much in number.
    pub fn quota_slots(&self) -> u16 {
        self.slots.len().max(SLOTS / 256)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::{decode, encode};

    /// Computed with another implementation. A change would lose every profile.
    #[test]
    fn digests_never_change() {
        let key = SlotKey(std::array::from_fn(|index| index as u8));
        let golden = [("default", "customer-1", 107), ("default", "customer-2", 177), ("acme", "customer-1", 96)];
        for (tenant, customer, last_byte) in golden {
            assert_eq!(key.digest(&TenantId::new(tenant), customer) % 256, last_byte);
        }
    }

    #[test]
    fn a_set_is_encoded_by_its_ranges() {
        let some: Slots = [0, 1, 63, 64, 700, 4_095].map(Slot).into_iter().collect();
        for (set, bytes) in [(Slots::none(), 1), (Slots::all(), 2), (some, 14)] {
            assert_eq!(encode(&set).len(), bytes);
            assert_eq!(decode::<Slots>("slots", &encode(&set)).unwrap(), set);
        }
        for bounds in [[5_u16, 5], [9, 5], [0, SLOTS]] {
            assert!(decode::<Slots>("slots", &encode(&bounds.to_vec())).is_err());
        }
    }

    #[test]
    fn tenant_and_customer_do_not_run_together() {
        let slot = |tenant: &str, customer: &str| SlotKey([7; 16]).slot(&TenantId::new(tenant), customer);
        assert!((0..100).filter(|n| slot(&format!("a{n}"), "b") != slot("a", &format!("{n}b"))).count() > 90);
    }
}
