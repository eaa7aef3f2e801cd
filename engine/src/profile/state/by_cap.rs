//! A list sorted by cap, so that the items of one cap are found by binary search.

use std::ops::{Deref, Range};

use bincode::de::{BorrowDecode, BorrowDecoder, Decoder};
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};

use crate::keys::CapKey;

/// An item that belongs to one cap.
pub trait OfCap: Sized {
    /// Returns the cap that the item belongs to.
    fn cap(&self) -> CapKey;

    /// Encodes a list of such items.
    ///
    /// # Errors
    /// The encoder fails.
    fn encode_list<E: Encoder>(list: &[Self], encoder: &mut E) -> Result<(), EncodeError>;

    /// Decodes a list that [`OfCap::encode_list`] has written.
    ///
    /// # Errors
    /// The bytes are damaged.
    fn decode_list<D: Decoder>(decoder: &mut D) -> Result<Vec<Self>, DecodeError>;
}

/// A list sorted by cap. Items of the same cap keep their insertion order.
#[derive(Clone, Debug, PartialEq)]
pub struct ByCap<T>(Vec<T>);

impl<T: OfCap> ByCap<T> {
    /// Returns the items of `cap`. O(log n).
    pub fn of(&self, cap: CapKey) -> &[T] {
        &self.0[self.places(cap)]
    }

    /// Returns the items of `cap` for modification. The caller must not change their cap.
    pub(crate) fn of_mut(&mut self, cap: CapKey) -> &mut [T] {
        let places = self.places(cap);
        &mut self.0[places]
    }

    fn places(&self, cap: CapKey) -> Range<usize> {
        let first = self.0.partition_point(|one| one.cap() < cap);
        first..first + self.0[first..].partition_point(|one| one.cap() == cap)
    }

    /// Inserts an item after the other items of its cap. O(n).
    pub fn insert(&mut self, one: T) {
        let place = self.places(one.cap()).end;
        self.0.insert(place, one);
    }

    /// Returns all items for modification. The caller must not change their cap.
    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.0.iter_mut()
    }

    pub(crate) fn retain(&mut self, stays: impl FnMut(&T) -> bool) {
        self.0.retain(stays);
    }

    /// Removes and returns the items that match the predicate.
    pub(crate) fn take(&mut self, mut goes: impl FnMut(&T) -> bool) -> Vec<T> {
        self.0.extract_if(.., |one| goes(one)).collect()
    }

    pub(crate) fn reserve_exact(&mut self, more: usize) {
        self.0.reserve_exact(more);
    }

    pub(crate) fn shrink_to_fit(&mut self) {
        self.0.shrink_to_fit();
    }
}

impl<T> Default for ByCap<T> {
    fn default() -> Self {
        ByCap(Vec::new())
    }
}

impl<T> Deref for ByCap<T> {
    type Target = [T];

    fn deref(&self) -> &[T] {
        &self.0
    }
}

impl<T: OfCap> FromIterator<T> for ByCap<T> {
    fn from_iter<I: IntoIterator<Item = T>>(all: I) -> Self {
        let mut all: Vec<T> = all.into_iter().collect();
        all.sort_by_key(T::cap);
        ByCap(all)
    }
}

impl<T: OfCap> Encode for ByCap<T> {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        T::encode_list(&self.0, encoder)
    }
}

// Decoding sorts the list, so that damaged bytes cannot break the binary searches.
impl<C, T: OfCap> Decode<C> for ByCap<T> {
    fn decode<D: Decoder<Context = C>>(decoder: &mut D) -> Result<Self, DecodeError> {
        T::decode_list(decoder).map(Self::from_iter)
    }
}

impl<'de, C, T: OfCap> BorrowDecode<'de, C> for ByCap<T> {
    fn borrow_decode<D: BorrowDecoder<'de, Context = C>>(decoder: &mut D) -> Result<Self, DecodeError> {
        Self::decode(decoder)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::codec;
    use crate::profile::state::{CapUse, Used};

    fn uses(all: &[(u32, u64)]) -> Vec<CapUse> {
        all.iter().map(|(cap, count)| CapUse { cap: CapKey(*cap), used: Used::Lifetime(*count) }).collect()
    }

    proptest! {
        #[test]
        fn what_is_of_a_cap_is_found_in_the_order_in_which_it_came(
            all in prop::collection::vec((0..9_u32, 0..99_u64), 0..40),
        ) {
            let mut inserted = ByCap::default();
            uses(&all).into_iter().for_each(|one| inserted.insert(one));
            let read: ByCap<CapUse> = codec::decode("a list that was never sorted", &codec::encode(&uses(&all))).unwrap();
            prop_assert_eq!(&read, &inserted);
            for cap in 0..9 {
                let of_it: Vec<_> = uses(&all).into_iter().filter(|one| one.cap == CapKey(cap)).collect();
                prop_assert_eq!(inserted.of(CapKey(cap)), of_it);
            }
        }
    }
}
