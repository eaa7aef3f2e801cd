//! [`Impressions`]: a short open list of the newest impressions, and immutable chunks of the older ones.

mod chunk;
mod fatigue;

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::ops::Range;
use std::sync::Arc;

use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};

use self::chunk::{Chunk, Row};
use self::fatigue::DecayedSums;
use crate::collections::SortDyn;
use crate::keys::OfferKey;
use crate::primitives::counting::Window;
use crate::profile::state::Exposure;
use crate::time::Timestamp;

/// The open list is sealed when it has this many impressions.
const OPEN_MAX: usize = 32;

/// The most impressions in one chunk. A window that starts within a chunk decodes all of it.
const CHUNK_MAX: usize = 128;

/// The size of [`Sealed`] in its `Arc`. Replicas must agree on weights, and the size of a mutex depends on the platform.
const SEALED_BYTES: usize = 128;

const EARLIEST: Timestamp = Timestamp(i64::MIN);

/// Impressions, oldest first. Those with one time keep the order of their insertion. A clone shares the chunks.
#[derive(Clone, Debug, Default, Encode)]
pub struct Impressions {
    sealed: Option<Arc<Sealed>>,
    /// The newest impressions. The list has no spare capacity, because most profiles are idle most of the time.
    open: Box<[Exposure]>,
}

/// The older impressions. There is at least one.
#[derive(Clone, Debug, Default)]
struct Sealed {
    /// The kinds that the rows refer to. `None` is a free place.
    kinds: Vec<Option<Kind>>,
    chunks: Vec<Chunk>,
    /// The times of the oldest and the newest row, which every command reads.
    first_at: Timestamp,
    last_at: Timestamp,
    /// The number of rows in all chunks.
    length: usize,
    /// The weight of all chunks, in bytes.
    chunk_bytes: usize,
    sums: DecayedSums,
}

/// The impressions that differ only in their times.
#[derive(Clone, Copy, Debug, PartialEq, Encode, Decode)]
pub struct Kind {
    /// The latest of the impressions.
    pub last: Exposure,
    /// Their number.
    pub count: NonZeroU32,
}

impl Kind {
    fn of(last: Exposure) -> Self {
        Kind { last, count: NonZeroU32::MIN }
    }

    fn add(&mut self, at: Timestamp) {
        self.count = self.count.saturating_add(1);
        self.last = self.last.moved_to(self.last.at().max(at));
    }
}

impl Impressions {
    /// Returns the number of impressions. O(1).
    pub fn len(&self) -> usize {
        self.open.len() + self.sealed.as_ref().map_or(0, |sealed| sealed.length)
    }

    /// Returns true if there are no impressions.
    pub fn is_empty(&self) -> bool {
        self.open.is_empty() && self.sealed.is_none()
    }

    /// Returns the size of the impressions in memory, in bytes. O(1).
    pub fn weight(&self) -> usize {
        size_of_val(&*self.open) + self.sealed.as_ref().map_or(0, |sealed| sealed.weight())
    }

    /// Returns the bytes by which a plain list with `item_bytes` for each impression exceeds the weight. O(1).
    pub(crate) fn saved_bytes(&self, item_bytes: usize) -> usize {
        (self.len() * item_bytes).saturating_sub(self.weight())
    }

    /// Returns about how many bytes of the weight the encoding does not need. The chunks are packed already. O(1).
    pub(crate) fn saved_by_packing(&self) -> usize {
        let of_kinds = self.sealed.as_ref().map_or(0, |sealed| size_of_val(&*sealed.kinds));
        (size_of_val(&*self.open) + of_kinds) / 2
    }

    fn chunks(&self) -> &[Chunk] {
        self.sealed.as_ref().map_or(&[], |sealed| &sealed.chunks)
    }

    /// Returns the time of the oldest impression. O(1).
    pub fn first_at(&self) -> Option<Timestamp> {
        self.sealed.as_ref().map(|sealed| sealed.first_at).or_else(|| self.open.first().map(Exposure::at))
    }

    /// Returns the time of the newest impression. O(1).
    pub fn last_at(&self) -> Option<Timestamp> {
        self.open.last().map(Exposure::at).or_else(|| self.sealed.as_ref().map(|sealed| sealed.last_at))
    }

    /// Returns all impressions, oldest first.
    pub fn iter(&self) -> impl Iterator<Item = Exposure> {
        self.since(EARLIEST)
    }

    /// Returns the impressions from the time `start` on, oldest first. It decodes no chunk that ends earlier.
    pub fn since(&self, start: Timestamp) -> impl Iterator<Item = Exposure> {
        let sealed = self.sealed.iter().flat_map(move |sealed| sealed.since(start));
        sealed.chain(self.open.iter().copied().filter(move |seen| seen.at() >= start))
    }

    /// Returns the impressions that have the time `at`.
    pub(crate) fn at(&self, at: Timestamp) -> impl Iterator<Item = Exposure> {
        self.since(at).take_while(move |seen| seen.at() == at)
    }

    /// Returns the impressions of one offer, oldest first. It decodes the chunks only if they have the offer.
    pub fn of_offer(&self, offer: OfferKey) -> impl Iterator<Item = Exposure> {
        let sealed = self.sealed.iter().filter(move |sealed| sealed.kinds().any(|kind| kind.last.offer == offer));
        let all = sealed.flat_map(|sealed| sealed.since(EARLIEST)).chain(self.open.iter().copied());
        all.filter(move |seen| seen.offer == offer)
    }

    /// Returns all impressions, grouped without decoding a chunk. Impressions that are alike may be in several groups.
    pub fn kinds(&self) -> impl Iterator<Item = Kind> {
        let sealed = self.sealed.iter().flat_map(|sealed| sealed.kinds());
        sealed.chain(self.open.iter().copied().map(Kind::of))
    }

    /// Returns an upper bound on the length of [`Impressions::kinds`]. O(1).
    pub(crate) fn kinds_max(&self) -> usize {
        self.open.len() + self.sealed.as_ref().map_or(0, |sealed| sealed.kinds.len())
    }

    /// Returns true if some impressions are sealed, so that counting them needs decoding.
    pub(crate) fn has_chunks(&self) -> bool {
        self.sealed.is_some()
    }

    /// Returns an upper bound on the number of impressions from the time `start` on. It decodes no chunk.
    pub(crate) fn len_since_max(&self, start: Timestamp) -> usize {
        let recent = self.sealed.as_ref().filter(|sealed| sealed.last_at >= start);
        let chunks = recent.iter().flat_map(|sealed| &sealed.chunks).rev().take_while(|chunk| chunk.last_at() >= start);
        self.open.len() + chunks.map(Chunk::len).sum::<usize>()
    }

    /// Counts the impressions in `window` for which `is_counted` returns true. That function must ignore their times.
    /// O(kinds) for a lifetime, and O(impressions in the window) otherwise.
    pub fn count(&self, window: Window, now: Timestamp, is_counted: impl Fn(&Exposure) -> bool) -> u64 {
        match window.start(now) {
            None => self.kinds().filter(|kind| is_counted(&kind.last)).map(|kind| u64::from(kind.count.get())).sum(),
            Some(start) => {
                let recent = self.open.iter().rev().take_while(|seen| seen.at() >= start);
                let of_open = recent.filter(|seen| is_counted(seen) && window.contains(seen.at(), now));
                let of_sealed = self.sealed.as_ref().map_or(0, |sealed| {
                    let is_meant = |row: &Row| sealed.kinds[row.kind].is_some_and(|kind| is_counted(&kind.last));
                    sealed.rows_since(start).filter(|row| window.contains(row.at, now)).filter(is_meant).count()
                });
                (of_open.count() + of_sealed) as u64
            }
        }
    }

    /// Adds an impression after all that are not newer. It rewrites at most one chunk.
    pub fn insert(&mut self, seen: Exposure) {
        if let Some(sealed) = self.sealed.as_mut().filter(|sealed| seen.at() < sealed.last_at) {
            return Arc::make_mut(sealed).insert(&[seen]);
        }

        let (earlier, later) = self.open.split_at(self.open.partition_point(|known| known.at() <= seen.at()));
        self.open = [earlier, &[seen], later].concat().into();
        if self.open.len() >= OPEN_MAX {
            let full = std::mem::take(&mut self.open);
            Arc::make_mut(self.sealed.get_or_insert_default()).insert(&full);
        }
    }

    /// Returns true if both lists have their sealed impressions in the same memory, or have none. O(1).
    pub(crate) fn shares_sealed(&self, other: &Impressions) -> bool {
        self.sealed.as_ref().map(Arc::as_ptr) == other.sealed.as_ref().map(Arc::as_ptr)
    }

    /// Saves memory by sharing what `other` has sealed too, unless a clone shares this list. O(impressions).
    pub(crate) fn share_chunks(&mut self, other: &Impressions) {
        let Some(sealed) = self.sealed.as_mut().and_then(Arc::get_mut) else { return };
        if other.sealed.as_ref().is_some_and(|other| other.kinds == sealed.kinds && other.chunks == sealed.chunks) {
            return self.sealed.clone_from(&other.sealed);
        }

        for chunk in &mut sealed.chunks {
            if let Ok(place) = other.chunks().binary_search_by_key(&chunk.first_at(), Chunk::first_at) {
                chunk.share_bytes(&other.chunks()[place]);
            }
        }
    }

    /// Removes the first impression with the time `at` for which `is_meant` returns true, and returns it.
    pub fn remove(&mut self, at: Timestamp, is_meant: impl Fn(&Exposure) -> bool) -> Option<Exposure> {
        let mut removed = None;
        self.remove_between(at, at, |seen| {
            let goes = removed.is_none() && is_meant(seen);
            removed = removed.or(goes.then_some(*seen));
            goes
        });
        removed
    }

    /// Calls `goes` once for each impression up to the time `through`, oldest first, and removes those that it selects.
    pub(crate) fn remove_through(&mut self, through: Timestamp, goes: impl FnMut(&Exposure) -> bool) {
        self.remove_between(EARLIEST, through, goes);
    }

    fn remove_between(&mut self, from: Timestamp, through: Timestamp, mut goes: impl FnMut(&Exposure) -> bool) {
        if let Some(sealed) = self.sealed.as_mut().filter(|sealed| from <= sealed.last_at) {
            Arc::make_mut(sealed).remove_between(from, through, &mut goes);
        }
        self.sealed.take_if(|sealed| sealed.chunks.is_empty());

        let stays = |seen: &Exposure| !(from..=through).contains(&seen.at()) || !goes(seen);
        self.open = self.open.iter().copied().filter(stays).collect();
    }
}

impl Sealed {
    fn new(kinds: Vec<Option<Kind>>, chunks: Vec<Chunk>) -> Self {
        let mut sealed = Sealed { kinds, chunks, ..Sealed::default() };
        sealed.measure();
        sealed
    }

    fn measure(&mut self) {
        self.first_at = self.chunks.first().map_or(EARLIEST, Chunk::first_at);
        self.last_at = self.chunks.last().map_or(EARLIEST, Chunk::last_at);
        self.length = self.chunks.iter().map(Chunk::len).sum();
        self.chunk_bytes = self.chunks.iter().map(Chunk::weight).sum();
    }

    /// Replaces some chunks with `rows`, in chunks of this `length`.
    fn replace_chunks(&mut self, places: Range<usize>, rows: &[Row], length: usize) {
        self.chunks.splice(places, rows.chunks(length).filter_map(Chunk::of));
        self.chunks.shrink_to_fit();
        self.measure();
    }

    fn kinds(&self) -> impl Iterator<Item = Kind> {
        self.kinds.iter().flatten().copied()
    }

    fn weight(&self) -> usize {
        SEALED_BYTES + size_of_val(&*self.kinds) + self.chunk_bytes
    }

    fn exposure(&self, row: Row) -> Option<Exposure> {
        Some(self.kinds.get(row.kind)?.as_ref()?.last.moved_to(row.at))
    }

    fn rows_since(&self, start: Timestamp) -> impl Iterator<Item = Row> {
        let first = self.chunks.partition_point(|chunk| chunk.last_at() < start);
        self.chunks[first..].iter().flat_map(Chunk::rows).filter(move |row| row.at >= start)
    }

    fn since(&self, start: Timestamp) -> impl Iterator<Item = Exposure> {
        self.rows_since(start).filter_map(|row| self.exposure(row))
    }

    /// Counts an impression in its kind, and returns its row. O(kinds).
    fn add_to_kind(&mut self, seen: Exposure) -> Row {
        let at = seen.at();
        for (place, kind) in self.kinds.iter_mut().enumerate() {
            if let Some(kind) = kind.as_mut().filter(|kind| kind.last.is_like(&seen)) {
                kind.add(at);
                return Row { at, kind: place };
            }
        }

        let place = self.kinds.iter().position(Option::is_none).unwrap_or(self.kinds.len());
        self.kinds.resize(self.kinds.len().max(place + 1), None);
        self.kinds[place] = Some(Kind::of(seen));
        Row { at, kind: place }
    }

    /// Inserts impressions that belong to one place in the order.
    fn insert(&mut self, added: &[Exposure]) {
        let Some(at) = added.first().map(Exposure::at) else { return };
        let later = self.chunks.partition_point(|chunk| chunk.first_at() <= at);
        let index = later.saturating_sub(1);
        let changed = index..self.chunks.len().min(index + 1);

        let mut rows = Vec::from_iter(self.chunks[changed.clone()].iter().flat_map(Chunk::rows));
        let place = rows.partition_point(|row| row.at <= at);
        let is_at_end = place == rows.len();
        rows.splice(place..place, added.iter().map(|seen| self.add_to_kind(*seen)));

        // Even halves leave room for further old impressions. A history that only grows fills its chunks.
        let length = if is_at_end || rows.len() <= CHUNK_MAX { CHUNK_MAX } else { rows.len().div_ceil(2) };
        self.replace_chunks(changed, &rows, length);
        self.kinds.shrink_to_fit();
        self.sums = DecayedSums::default();
    }

    fn remove_between(&mut self, from: Timestamp, through: Timestamp, goes: &mut dyn FnMut(&Exposure) -> bool) {
        let anchor = self.last_at;
        let first = self.chunks.partition_point(|chunk| chunk.last_at() < from);
        let end = self.chunks.partition_point(|chunk| chunk.first_at() <= through).max(first);

        let mut rows = Vec::from_iter(self.chunks[first..end].iter().flat_map(Chunk::rows));
        let is_removed =
            |row: &mut Row| (from..=through).contains(&row.at) && self.exposure(*row).is_some_and(|seen| goes(&seen));
        let removed = Vec::from_iter(rows.extract_if(.., is_removed));
        let Some(newest) = removed.last() else { return };

        self.replace_chunks(first..end, &rows, CHUNK_MAX);
        self.sums.forget_reaching(anchor.since_ms(newest.at));
        self.subtract_from_kinds(&removed);
    }

    /// Takes rows that have left their chunks out of their kinds.
    fn subtract_from_kinds(&mut self, removed: &[Row]) {
        for row in removed {
            let place = &mut self.kinds[row.kind];
            *place = place.and_then(|kind| Some(Kind { count: (kind.count.get() - 1).try_into().ok()?, ..kind }));
        }

        let was_last = |row: &Row| self.kinds[row.kind].is_some_and(|kind| kind.last.at() == row.at);
        if removed.iter().any(was_last) {
            for row in self.chunks.iter().flat_map(Chunk::rows) {
                self.kinds[row.kind].iter_mut().for_each(|kind| kind.last = kind.last.moved_to(row.at));
            }
        }

        let used = self.kinds.iter().rposition(Option::is_some).map_or(0, |last| last + 1);
        self.kinds.truncate(used);
    }

    /// Returns true if the chunks are in order, and have exactly the impressions that the kinds count. O(impressions).
    fn is_sound(&self) -> bool {
        let mut found: Vec<Option<Kind>> = vec![None; self.kinds.len()];
        for row in self.chunks.iter().flat_map(Chunk::rows) {
            let Some(seen) = self.exposure(row).filter(|seen| seen.at() == row.at) else { return false };
            match &mut found[row.kind] {
                Some(kind) => kind.add(row.at),
                free @ None => *free = Some(Kind::of(seen)),
            }
        }

        let is_in_order = self.chunks.is_sorted_by(|one, next| one.last_at() <= next.first_at());
        !self.chunks.is_empty() && is_in_order && found == self.kinds
    }
}

/// The impressions may come in any order. O(impressions · log).
impl FromIterator<Exposure> for Impressions {
    fn from_iter<I: IntoIterator<Item = Exposure>>(impressions: I) -> Self {
        let mut all = Vec::from_iter(impressions);
        all.sort_dyn_by_key(Exposure::at);
        let (older, open) = all.split_at(all.len() - all.len() % OPEN_MAX);

        let mut places = BTreeMap::new();
        let mut kinds: Vec<Kind> = Vec::new();
        let mut rows = Vec::with_capacity(older.len());
        for seen in older {
            let place = *places.entry(seen.moved_to(Timestamp(0))).or_insert(kinds.len());
            match kinds.get_mut(place) {
                Some(kind) => kind.add(seen.at()),
                None => kinds.push(Kind::of(*seen)),
            }
            rows.push(Row { at: seen.at(), kind: place });
        }

        let chunks = Vec::from_iter(rows.chunks(CHUNK_MAX).filter_map(Chunk::of));
        let sealed = Sealed::new(kinds.into_iter().map(Some).collect(), chunks);
        Impressions { sealed: (!older.is_empty()).then(|| Arc::new(sealed)), open: open.into() }
    }
}

/// Two lists are equal if they have the same impressions, wherever their chunks end.
impl PartialEq for Impressions {
    fn eq(&self, other: &Self) -> bool {
        if self.shares_sealed(other) {
            return self.open == other.open;
        }
        self.iter().eq(other.iter())
    }
}

impl Encode for Sealed {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        self.kinds.encode(encoder)?;
        self.chunks.encode(encoder)
    }
}

impl<C> Decode<C> for Sealed {
    fn decode<D: Decoder<Context = C>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let (kinds, chunks) = Decode::decode(decoder)?;
        Ok(Sealed::new(kinds, chunks))
    }
}

impl<C> Decode<C> for Impressions {
    fn decode<D: Decoder<Context = C>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let sealed = Option::<Arc<Sealed>>::decode(decoder)?;
        let open = Box::<[Exposure]>::decode(decoder)?;

        let times = sealed.iter().map(|sealed| sealed.last_at).chain(open.iter().map(Exposure::at));
        if !times.is_sorted() || sealed.as_ref().is_some_and(|sealed| !sealed.is_sound()) {
            return Err(DecodeError::Other("the impressions of a profile contradict each other"));
        }
        Ok(Impressions { sealed, open })
    }
}
bincode::impl_borrow_decode!(Impressions);
