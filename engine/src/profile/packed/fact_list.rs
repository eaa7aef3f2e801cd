//! [`FactList`]: the facts of a profile's outcome window, in immutable chunks and a short open tail.
//!
//! A command copies the tail and the chunks that it changes. A search reads only the chunks whose [`Summary`] may match.

use std::cmp::Reverse;
use std::ops::Index;
use std::sync::Arc;

use bincode::de::{BorrowDecode, BorrowDecoder, Decoder};
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};

use super::shared_list::SharedList;
use crate::collections::SortDyn;
use crate::keys::OfferKey;
use crate::profile::command::DecisionId;
use crate::time::Timestamp;

/// The number of facts in a new chunk.
const CHUNK_LENGTH: usize = 16;

/// The most facts in the open tail. After a chunk is sealed, the newest facts are still open, because outcomes change them.
const OPEN_MAX: usize = 24;

/// An item of a [`FactList`].
pub trait Fact: Clone + 'static {
    /// Returns the summary of a list that has only this fact.
    fn summary(&self) -> Summary;
}

/// The Bloom filter, earliest expiry and total size of a list of facts.
#[derive(Clone, Copy, Debug)]
pub struct Summary {
    pub(crate) marks: Marks,
    /// The earliest time at which one of the facts expires; [`Timestamp::FOREVER`] if none does.
    pub(crate) due: Timestamp,
    /// The size of the facts in memory, in bytes.
    pub(crate) bytes: usize,
}

/// A Bloom filter of offers and decisions, with one bit for each.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Marks {
    offers: u64,
    decisions: u64,
}

impl Marks {
    pub(crate) fn of_offer(offer: OfferKey) -> Self {
        Marks { offers: 1 << (offer.0 % u64::BITS), decisions: 0 }
    }

    pub(crate) fn of_decision(decision: DecisionId) -> Self {
        Marks { offers: 0, decisions: 1 << (decision.0 % u64::from(u64::BITS)) }
    }

    /// Returns the marks of a proposition.
    pub(crate) fn of(offer: OfferKey, decision: DecisionId) -> Self {
        Marks::of_offer(offer).union(Marks::of_decision(decision))
    }

    fn union(self, other: Marks) -> Self {
        Marks { offers: self.offers | other.offers, decisions: self.decisions | other.decisions }
    }

    fn includes(self, other: Marks) -> bool {
        other.offers & !self.offers == 0 && other.decisions & !self.decisions == 0
    }
}

impl Summary {
    const EMPTY: Summary = Summary { marks: Marks { offers: 0, decisions: 0 }, due: Timestamp::FOREVER, bytes: 0 };

    fn of<T: Fact>(facts: &[T]) -> Self {
        facts.iter().map(T::summary).fold(Summary::EMPTY, Summary::plus)
    }

    fn plus(self, other: Summary) -> Self {
        Summary { marks: self.marks.union(other.marks), due: self.due.min(other.due), bytes: self.bytes + other.bytes }
    }
}

/// A list whose clone is O(1). It has the encoding of a `Vec`, and no result depends on where its chunks end.
#[derive(Clone, Debug)]
pub struct FactList<T>(Option<Arc<Parts<T>>>);

/// The facts of a list that is not empty.
#[derive(Clone, Debug)]
struct Parts<T> {
    /// None of them is empty.
    chunks: SharedList<Chunk<T>>,
    /// The number of facts in the chunks.
    sealed_length: usize,
    sealed_summary: Summary,
    open: Vec<T>,
    /// The summary of all facts.
    summary: Summary,
}

#[derive(Clone, Debug)]
struct Chunk<T> {
    /// The index of the chunk's first fact in the list.
    start: usize,
    facts: Arc<[T]>,
    summary: Summary,
}

impl<T: Fact> Chunk<T> {
    fn new(facts: &[T]) -> Self {
        Chunk { start: 0, facts: facts.into(), summary: Summary::of(facts) }
    }
}

impl<T: Fact> Parts<T> {
    fn new(open: Vec<T>) -> Self {
        let empty = Summary::EMPTY;
        Parts { chunks: SharedList::default(), sealed_length: 0, sealed_summary: empty, open, summary: empty }
    }

    /// Returns the place of the chunk that has the fact at `index`, which must be sealed.
    fn chunk_of(&self, index: usize) -> usize {
        self.chunks.partition_point(|chunk| chunk.start <= index) - 1
    }

    /// Drops the empty chunks, and measures the others. O(chunks).
    fn measure_chunks(&mut self) {
        self.chunks.retain(|chunk| !chunk.facts.is_empty());
        self.sealed_length = 0;
        self.sealed_summary = Summary::EMPTY;
        for chunk in self.chunks.iter_mut() {
            chunk.start = self.sealed_length;
            self.sealed_length += chunk.facts.len();
            self.sealed_summary = self.sealed_summary.plus(chunk.summary);
        }
        self.chunks.shrink_to_fit();
    }

    /// Seals the older facts of a long tail, and computes the summary. Call it after each change.
    fn settle(&mut self) {
        if self.open.len() > OPEN_MAX {
            let sealed = (self.open.len() - OPEN_MAX).next_multiple_of(CHUNK_LENGTH);
            self.chunks.extend(self.open[..sealed].chunks(CHUNK_LENGTH).map(Chunk::new));
            self.open.drain(..sealed);
            self.measure_chunks();
        }

        self.open.shrink_to_fit();
        self.summary = self.sealed_summary.plus(Summary::of(&self.open));
    }
}

impl<T> FactList<T> {
    pub(crate) const EMPTY: Self = FactList(None);
}

impl<T: Fact> FactList<T> {
    fn chunks(&self) -> &[Chunk<T>] {
        self.0.as_ref().map_or(&[], |parts| &parts.chunks)
    }

    /// Returns the open facts, and the index of the first of them.
    fn open(&self) -> (usize, &[T]) {
        self.0.as_ref().map_or((0, &[]), |parts| (parts.sealed_length, &parts.open))
    }

    /// Returns the number of facts. O(1).
    pub fn len(&self) -> usize {
        let (start, open) = self.open();
        start + open.len()
    }

    /// Returns true if there are no facts.
    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Returns the summary of all facts. O(1).
    pub(crate) fn summary(&self) -> Summary {
        self.0.as_ref().map_or(Summary::EMPTY, |parts| parts.summary)
    }

    /// Returns the facts in their order.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &T> + Clone {
        self.chunks().iter().flat_map(|chunk| &*chunk.facts).chain(self.open().1)
    }

    /// Returns all facts that have these `marks` and some others, each with its index.
    pub(crate) fn candidates(&self, marks: Marks) -> impl DoubleEndedIterator<Item = (usize, &T)> {
        let may_be_sealed = self.0.as_ref().is_some_and(|parts| parts.sealed_summary.marks.includes(marks));
        let chunks = if may_be_sealed { self.chunks() } else { &[] };
        let sealed = chunks.iter().filter(move |chunk| chunk.summary.marks.includes(marks));

        let parts = sealed.map(|chunk| (chunk.start, &*chunk.facts)).chain([self.open()]);
        parts.flat_map(|(start, facts)| (start..start + facts.len()).zip(facts))
    }

    /// Returns the fact at `index`. O(log chunks).
    pub fn get(&self, index: usize) -> Option<&T> {
        let parts = self.0.as_ref()?;
        if index >= parts.sealed_length {
            return parts.open.get(index - parts.sealed_length);
        }

        let chunk = &parts.chunks[parts.chunk_of(index)];
        chunk.facts.get(index - chunk.start)
    }

    /// Returns the index of the first fact for which `is_sought` returns true. O(facts).
    pub(crate) fn position(&self, is_sought: impl Fn(&T) -> bool) -> Option<usize> {
        self.iter().position(is_sought)
    }

    /// Returns the first fact.
    pub fn first(&self) -> Option<&T> {
        self.iter().next()
    }

    /// Returns the last fact.
    pub fn last(&self) -> Option<&T> {
        self.get(self.len().checked_sub(1)?)
    }

    /// Returns the number of leading facts for which `is_before` returns true. It must return false for all later ones.
    pub(crate) fn partition_point(&self, is_before: impl Fn(&T) -> bool) -> usize {
        let (start, open) = self.open();
        if open.first().is_some_and(&is_before) {
            return start + open.partition_point(is_before);
        }

        let begun = self.chunks().partition_point(|chunk| is_before(&chunk.facts[0]));
        self.chunks()[..begun].last().map_or(0, |chunk| chunk.start + chunk.facts.partition_point(is_before))
    }

    /// Changes the parts. The open tail first gets room for `more` facts, so that it is copied only once.
    fn change_parts(&mut self, more: usize, change: impl FnOnce(&mut Parts<T>)) {
        let parts = self.0.get_or_insert_with(|| Arc::new(Parts::new(Vec::new())));
        if Arc::strong_count(parts) > 1 {
            let mut open = Vec::with_capacity(parts.open.len() + more);
            open.extend_from_slice(&parts.open);
            *parts = Arc::new(Parts { chunks: parts.chunks.clone(), open, ..**parts });
        }

        let parts = Arc::make_mut(parts);
        parts.open.reserve_exact(more);
        change(parts);
        parts.settle();
        self.0.take_if(|parts| parts.sealed_length + parts.open.len() == 0);
    }

    /// Calls `change` with the chunk or the tail that has the fact at `index`, and with that fact's place in it.
    fn change_around(&mut self, index: usize, more: usize, change: impl FnOnce(&mut Vec<T>, usize)) {
        self.change_parts(more, |parts| {
            if index >= parts.sealed_length {
                return change(&mut parts.open, index - parts.sealed_length);
            }

            let place = parts.chunk_of(index);
            let mut facts = parts.chunks[place].facts.to_vec();
            change(&mut facts, index - parts.chunks[place].start);
            parts.chunks.splice(place..=place, facts.chunks(OPEN_MAX).map(Chunk::new));
            parts.measure_chunks();
        });
    }

    /// Appends facts.
    pub(crate) fn extend(&mut self, facts: impl Iterator<Item = T>) {
        let (least, most) = facts.size_hint();
        if most != Some(0) {
            self.change_parts(most.unwrap_or(least), |parts| parts.open.extend(facts));
        }
    }

    /// Appends a fact.
    pub(crate) fn push(&mut self, fact: T) {
        self.insert(self.len(), fact);
    }

    /// Inserts a fact before the one at `index`, or at the end if `index` is the length.
    pub(crate) fn insert(&mut self, index: usize, fact: T) {
        self.change_around(index, 1, |facts, place| facts.insert(place, fact));
    }

    /// Changes the fact at `index`.
    pub(crate) fn update(&mut self, index: usize, change: impl FnOnce(&mut T)) {
        self.change_around(index, 0, |facts, place| change(&mut facts[place]));
    }

    /// Replaces the fact at each index, or removes it for `None`. The indexes must be distinct, and refer to the list as it is now.
    pub(crate) fn replace(&mut self, mut changes: Vec<(usize, Option<T>)>) {
        changes.sort_dyn_by_key(|(index, _)| Reverse(*index));
        let is_large = changes.len() > CHUNK_LENGTH;
        let change = |facts: &mut Vec<T>, place: usize, fact: Option<T>| match fact {
            Some(fact) => facts[place] = fact,
            None => _ = facts.remove(place),
        };

        if is_large {
            return self.rewrite(|facts| changes.into_iter().for_each(|(index, fact)| change(facts, index, fact)));
        }
        for (index, fact) in changes {
            self.change_around(index, 0, |facts, place| change(facts, place, fact));
        }
    }

    /// Removes and returns the facts for which `goes` returns true. The chunks without such a fact stay shared.
    pub(crate) fn extract(&mut self, goes: impl Fn(&T) -> bool) -> Vec<T> {
        let gone = Vec::from_iter(self.iter().filter(|fact| goes(fact)).cloned());
        if gone.is_empty() {
            return gone;
        }

        self.change_parts(0, |parts| {
            for chunk in parts.chunks.iter_mut().filter(|chunk| chunk.facts.iter().any(&goes)) {
                *chunk = Chunk::new(&Vec::from_iter(chunk.facts.iter().filter(|fact| !goes(fact)).cloned()));
            }
            parts.open.retain(|fact| !goes(fact));
            parts.measure_chunks();
        });
        gone
    }

    /// Changes the facts as a plain list. O(facts), and no chunk stays shared.
    pub(crate) fn rewrite(&mut self, change: impl FnOnce(&mut Vec<T>)) {
        let mut facts = Vec::from_iter(self.iter().cloned());
        change(&mut facts);
        *self = FactList::from(facts);
    }
}

impl<T> Default for FactList<T> {
    fn default() -> Self {
        FactList::EMPTY
    }
}

impl<T: Fact> From<Vec<T>> for FactList<T> {
    fn from(facts: Vec<T>) -> Self {
        if facts.is_empty() {
            return FactList::EMPTY;
        }

        let mut parts = Parts::new(facts);
        parts.settle();
        FactList(Some(Arc::new(parts)))
    }
}

impl<T: Fact> Index<usize> for FactList<T> {
    type Output = T;

    fn index(&self, index: usize) -> &T {
        self.get(index).expect("the index of a fact is within its list")
    }
}

impl<T: Fact + PartialEq> PartialEq for FactList<T> {
    #[inline]
    fn eq(&self, other: &Self) -> bool {
        self.len() == other.len() && (self.is_empty() || self.iter().eq(other.iter()))
    }
}

impl<T: Fact + Encode> Encode for FactList<T> {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        self.len().encode(encoder)?;
        self.iter().try_for_each(|fact| fact.encode(encoder))
    }
}

impl<C, T: Fact + Decode<C>> Decode<C> for FactList<T> {
    fn decode<D: Decoder<Context = C>>(decoder: &mut D) -> Result<Self, DecodeError> {
        Vec::decode(decoder).map(FactList::from)
    }
}

impl<'de, C, T: Fact + Decode<C>> BorrowDecode<'de, C> for FactList<T> {
    fn borrow_decode<D: BorrowDecoder<'de, Context = C>>(decoder: &mut D) -> Result<Self, DecodeError> {
        FactList::decode(decoder)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::codec::encode;

    /// A number stands for a fact of its own offer, which expires at that time and has that size.
    impl Fact for u32 {
        fn summary(&self) -> Summary {
            Summary { marks: Marks::of_offer(OfferKey(*self)), due: Timestamp((*self).into()), bytes: *self as usize }
        }
    }

    /// Makes one of five edits in both lists.
    fn edit(list: &mut FactList<u32>, plain: &mut Vec<u32>, (kind, number, place): (u8, u32, usize)) {
        let index = place % (plain.len() + 1);
        match kind {
            0 => {
                list.extend(number..number + place as u32 % 60);
                plain.extend(number..number + place as u32 % 60);
            }
            1 => {
                let goes = |fact: &u32| fact.abs_diff(number) < place as u32 % 40;
                assert_eq!(list.extract(goes), Vec::from_iter(plain.extract_if(.., |fact| goes(fact))));
            }
            2 if index < plain.len() => {
                list.update(index, |fact| *fact = number);
                plain[index] = number;
            }
            3 => {
                let change = |index: usize| (!index.is_multiple_of(3)).then_some(number);
                let changed = index..plain.len().min(index + place % 24);
                list.replace(changed.clone().map(|index| (index, change(index))).collect());
                plain.splice(changed.clone(), changed.filter_map(change));
            }
            _ => (0..place % 12).for_each(|_| {
                list.insert(index, number);
                plain.insert(index, number);
            }),
        }
    }

    proptest! {
        #[test]
        fn a_fact_list_answers_as_a_plain_list(edits in prop::collection::vec((0..5_u8, 0..200_u32, 0..999_usize), 1..30)) {
            let mut list = FactList::default();
            let mut plain = Vec::new();
            for (kind, number, place) in edits {
                let earlier = (number % 2 == 0).then(|| (list.clone(), encode(&plain)));
                edit(&mut list, &mut plain, (kind, number, place));
                prop_assert!(earlier.is_none_or(|(copy, bytes)| encode(&copy) == bytes), "an edit has changed a copy");

                prop_assert_eq!(encode(&list), encode(&plain));
                prop_assert_eq!((list.is_empty(), list.last()), (plain.is_empty(), plain.last()));
                prop_assert!((0..=plain.len()).all(|index| list.get(index) == plain.get(index)));
                prop_assert_eq!(list.summary().bytes, plain.iter().sum::<u32>() as usize);
                prop_assert_eq!(list.summary().due, plain.iter().min().map_or(Timestamp::FOREVER, |at| Timestamp((*at).into())));

                let is_sought = |(_, fact): &(usize, &u32)| **fact == number;
                let found = list.candidates(Marks::of_offer(OfferKey(number))).filter(is_sought);
                prop_assert!(found.eq(plain.iter().enumerate().filter(is_sought)));

                let mut sorted = list.clone();
                sorted.rewrite(|facts| facts.sort_unstable());
                prop_assert_eq!(sorted.partition_point(|fact| *fact < number), plain.iter().filter(|fact| **fact < number).count());
            }
        }
    }

    #[test]
    fn a_copy_shares_the_chunks_that_it_has_not_changed() {
        let original = FactList::from(Vec::from_iter(0..1_000));
        let mut copy = original.clone();
        copy.extend(0..100);
        copy.update(500, |fact| *fact = 7);
        copy.extract(|fact| *fact == 200);

        let pairs = original.chunks().iter().zip(copy.chunks());
        assert_eq!(pairs.filter(|(before, after)| !Arc::ptr_eq(&before.facts, &after.facts)).count(), 2);
    }
}
