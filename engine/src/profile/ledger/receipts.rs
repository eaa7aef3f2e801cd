//! The receipts of imported records. A receipt recognizes a repeated line, and says how to undo what the line has added.

use std::ops::Range;
use std::sync::{Arc, OnceLock};

use bincode::{Decode, Encode};
use xxhash_rust::xxh3::xxh3_64;

use crate::codec;
use crate::collections::SortDyn;
use crate::keys::{CapKey, Micros, OfferKey};
use crate::profile::command::past::Total;
use crate::profile::ledger::expired_keys::KeyedPeriod;
use crate::profile::ledger::facts::Fact;
use crate::profile::ledger::readings::{Export, Readings};
use crate::profile::ledger::record_keys::{Identity, KeyedLine, MetricVersion, OrderRole, RecordKey};
use crate::profile::packed::derived::Derived;
use crate::profile::packed::impressions::Impressions;
use crate::profile::state::metrics::Feed;
use crate::profile::state::{Exposure, OutcomeRecord};
use crate::time::{HOUR_MS, Timestamp};

/// The size of a plain impression's receipt once it has left its batch, as after a merge, in bytes.
const INDEXED_BYTES: usize = 56;

/// The size of the encoding of a table without receipts, in bytes.
const EMPTY_TABLE_BYTES: usize = 18;

/// The size of a [`Table`] in its `Arc`. Replicas must agree on weights, and the size of a lock depends on the platform.
const TABLE_BYTES: usize = 240;

/// The content hash and the effects of one imported record, kept to recognize and to undo it.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub(crate) struct Receipt {
    /// A hash of the fields that a correction can change; `None` for a line that has no identity besides those fields.
    pub(crate) content: Option<u32>,
    /// The metrics that count the record and cannot take it back.
    pub(crate) settled: Vec<MetricVersion>,
    /// `None` once the import is older than the tenant's history, or the profile has had no room for them.
    pub(crate) effects: Option<Effects>,
    /// Present once a line that has an id, and counts somewhere, has lost its `effects`.
    pub(crate) old_line: Option<OldLine>,
}

/// The fields by which a profile recognizes the copies of a line that it can no longer withdraw. See [`KeyedLine`].
#[derive(Clone, Copy, Debug, PartialEq, Encode, Decode)]
pub(crate) struct OldLine {
    pub(crate) identity: Identity,
    pub(crate) role: OrderRole,
    pub(crate) is_distinct: bool,
    pub(crate) export: Option<Export>,
    /// The time of an exported call, whose key can be used again after a day. `None` for the `id` of a line.
    pub(crate) call_at: Option<Timestamp>,
}

/// The changes that an imported record has made to its profile.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub(crate) struct Effects {
    pub(crate) imported_at: Timestamp,
    /// The time at which the record counts.
    pub(crate) at: Timestamp,
    pub(crate) export: Option<Export>,
    /// A hash of the customer id of a line that has no identity and no export. A merge keeps equal lines apart by it.
    pub(crate) scope: Option<u32>,
    /// Present if the line has an id.
    pub(crate) key: Option<KeyedLine>,
    pub(crate) stored: Stored,
    /// The profile caps that count the record.
    pub(crate) caps: Vec<CapKey>,
    /// The metrics that count the record, unless the facts of an order have them.
    pub(crate) feeds: Vec<Feed>,
}

/// The place where a profile stores an imported record.
#[derive(Clone, Copy, Debug, PartialEq, Encode, Decode)]
pub(crate) enum Stored {
    Nowhere,
    /// An impression, without its time, and its value.
    Impression(Exposure, Option<Micros>),
    /// An outcome, without its time.
    Outcome(OutcomeRecord),
    /// The event with this fingerprint.
    Event(u32),
    /// A fact of the order with this hash.
    Order(u64),
    /// The numbers of a summary.
    Total(Total),
}

/// An imported impression that nobody has reported: an outcome without a proposition has implied it at the exporter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub(crate) struct Guess {
    pub(crate) offer: OfferKey,
    pub(crate) at: Timestamp,
    /// The end of the outcome's window. Until then, another impression of the offer takes the place of this one.
    pub(crate) until: Timestamp,
    /// The digest of its receipt.
    pub(crate) digest: u64,
}

/// The receipts of a profile, by the digests of their records. A clone is O(1).
#[derive(Clone, Debug, Default, PartialEq, Encode, Decode)]
pub struct Receipts(Option<Arc<Table>>);

#[derive(Clone, Debug, Default, PartialEq, Encode, Decode)]
struct Table {
    /// The digest of each receipt and its range in `bytes`, sorted. After a merge, the digest of an exported record can occur twice.
    index: Vec<(u64, Range<u32>)>,
    bytes: Vec<u8>,
    /// The key and the digest of each receipt that has a key, sorted.
    keys: Vec<(RecordKey, u64)>,
    /// The receipts that are not in `bytes`, because they follow from their impressions.
    batches: Vec<Batch>,
    /// No receipt with effects was imported before this time.
    start: Option<Timestamp>,
    readings: Readings,
    /// The digests under which merged ids keep the records that equal one of this profile, sorted. They outlast a removal.
    twins: Vec<u64>,
    guesses: Vec<Guess>,
    /// True once a record was removed, which an earlier export may have.
    has_removed: bool,
    sizes: Derived<OnceLock<Sizes>>,
}

/// The sizes of a table, in bytes. Every command asks for them, and few change the table.
#[derive(Clone, Copy, Debug, Default)]
struct Sizes {
    weight: usize,
    saved_by_batches: usize,
    saved_by_packing: usize,
}

/// The receipts of the plain impressions that were imported for one id in one hour.
///
/// A plain impression is a line with nothing but a time and a place, which no cap or metric counts.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
struct Batch {
    /// The time of the last of the imports.
    imported_at: Timestamp,
    scope: u32,
    /// Marked as imported, like those of the profile, so that the two lists can share their memory.
    impressions: Impressions,
}

/// Returns the digest of a line that has nothing but the time and the place of this impression.
pub(crate) fn plain_digest(seen: Exposure) -> u64 {
    xxh3_64(&codec::encode(&seen.without_import_mark().in_category(None)))
}

impl Batch {
    fn receipt(&self, seen: Exposure) -> Receipt {
        let effects = Effects {
            imported_at: self.imported_at,
            at: seen.at(),
            export: None,
            scope: Some(self.scope),
            key: None,
            stored: Stored::Impression(seen.without_import_mark().moved_to(Timestamp(0)), None),
            caps: Vec::new(),
            feeds: Vec::new(),
        };
        Receipt { content: None, settled: Vec::new(), effects: Some(effects), old_line: None }
    }

    /// Returns an empty batch and an impression from which `digest` and `receipt` follow exactly; `None` if there is none.
    fn for_receipt(digest: u64, receipt: &Receipt) -> Option<(Batch, Exposure)> {
        let &Effects { imported_at, at, scope, stored, .. } = receipt.effects.as_ref()?;
        let Stored::Impression(seen, _) = stored else { return None };
        let seen = seen.moved_to(at);

        let batch = Batch { imported_at, scope: scope?, impressions: Impressions::default() };
        (batch.receipt(seen) == *receipt && plain_digest(seen) == digest).then_some((batch, seen))
    }

    fn receipts(&self) -> impl Iterator<Item = (u64, Receipt)> {
        self.impressions.iter().map(|seen| (plain_digest(seen), self.receipt(seen)))
    }

    fn key(&self) -> (i64, u32) {
        (self.imported_at.0 / HOUR_MS, self.scope)
    }

    fn find(&self, digest: u64, at: Timestamp) -> Option<Receipt> {
        self.impressions.at(at).find(|seen| plain_digest(*seen) == digest).map(|seen| self.receipt(seen))
    }
}

impl Receipt {
    /// Returns the time under which [`Receipts::get`] finds this receipt.
    pub(crate) fn at(&self) -> Timestamp {
        self.effects.as_ref().map_or(Timestamp(0), |effects| effects.at)
    }

    pub(crate) fn key(&self) -> Option<KeyedLine> {
        self.effects.as_ref()?.key
    }

    /// Returns the key under which the table lists this receipt.
    fn listed_key(&self) -> Option<RecordKey> {
        self.key().map(|line| line.identity.key).or(self.old_line.map(|old| old.identity.key))
    }

    /// Returns the export whose summaries have named this id; `None` for the receipt of a line.
    pub(crate) fn summary_of_id(&self) -> Option<Export> {
        self.old_line?.export.filter(|export| export.kind == Export::SUMMARIES)
    }

    /// Returns true if another copy of the record counts in place of this line.
    pub(crate) fn is_outranked(&self) -> bool {
        self.key().is_some_and(|line| line.is_outranked)
    }

    /// Returns true if the metric of `feed` has counted the record.
    pub(crate) fn has_fed(&self, feed: &Feed) -> bool {
        let mut open = self.effects.iter().flat_map(|effects| &effects.feeds);
        self.settled.contains(&feed.version()) || open.any(|known| known.version() == feed.version())
    }
}

impl Effects {
    /// Returns false for an outranked line that fills no metric.
    pub(crate) fn counts(&self) -> bool {
        self.key.is_none_or(|line| !line.is_outranked) || !self.feeds.is_empty()
    }

    /// Returns the hash of the order without an id that stores a line with a key and no `orderId`.
    pub(crate) fn own_order(&self) -> Option<u64> {
        let Stored::Order(hash) = self.stored else { return None };
        self.key.filter(|line| !line.role.has_order()).map(|_| hash)
    }

    /// Returns what the receipt keeps in place of these effects; `None` unless the line has a key and counts somewhere.
    pub(crate) fn old_line(&self) -> Option<OldLine> {
        let KeyedLine { identity, role, is_distinct, .. } = self.key.filter(|_| self.counts())?;
        let call_at = identity.is_of_call.then_some(self.at);
        Some(OldLine { identity, role, is_distinct, export: self.export, call_at })
    }

    /// Returns the period of the line; `None` unless it has a key and counts somewhere.
    pub(crate) fn keyed_period(&self) -> Option<KeyedPeriod> {
        let line = self.key.filter(|_| self.counts())?;
        Some(KeyedPeriod::of_line(self.export, line, self.at))
    }
}

impl Table {
    fn is_empty(&self) -> bool {
        self.index.is_empty() && self.batches.is_empty() && self.readings.is_empty() && !self.has_removed
    }

    /// O(readings + batches).
    fn measure(&self) -> Sizes {
        let indexes = size_of_val(&*self.index) + size_of_val(&*self.keys);
        let lists = indexes + size_of_val(&*self.twins) + size_of_val(&*self.guesses) + self.bytes.len();
        let mut sizes = Sizes {
            weight: TABLE_BYTES + lists + self.readings.weight(),
            saved_by_batches: 0,
            saved_by_packing: TABLE_BYTES - EMPTY_TABLE_BYTES,
        };

        for Batch { impressions, .. } in &self.batches {
            sizes.weight += size_of::<Batch>() + impressions.weight();
            sizes.saved_by_batches += impressions.saved_bytes(INDEXED_BYTES);
            sizes.saved_by_packing += size_of::<Batch>() / 2 + impressions.saved_by_packing();
        }
        sizes
    }

    fn place_of(&self, digest: u64) -> Option<usize> {
        let place = self.index.partition_point(|(known, _)| *known < digest);
        (self.index.get(place)?.0 == digest).then_some(place)
    }

    fn read(&self, range: &Range<u32>) -> Option<Receipt> {
        codec::decode_next(&mut self.bytes.get(range.start as usize..range.end as usize)?)
    }
}

impl Receipts {
    fn table_mut(&mut self) -> &mut Table {
        let table = Arc::make_mut(self.0.get_or_insert_default());
        table.sizes.0.take();
        table
    }

    fn batches(&self) -> &[Batch] {
        self.0.as_ref().map_or(&[], |table| &table.batches)
    }

    /// Returns the first receipt with this digest. `at` is the time of its record. O(log receipts + batches).
    pub(crate) fn get(&self, digest: u64, at: Timestamp) -> Option<Receipt> {
        self.all_of(digest).next().or_else(|| self.batches().iter().find_map(|batch| batch.find(digest, at)))
    }

    /// Returns the export that has brought an imported fact of an order; `None` if a file has, or if its receipt is old.
    pub(crate) fn export_of(&self, line: &Fact) -> Option<Export> {
        self.get(line.message.variant, line.at)?.effects?.export
    }

    /// Returns the receipts with this digest that are in no batch.
    fn all_of(&self, digest: u64) -> impl Iterator<Item = Receipt> {
        self.0.iter().flat_map(move |table| {
            let rest = table.index.iter().skip(table.place_of(digest).unwrap_or(table.index.len()));
            rest.take_while(move |(known, _)| *known == digest).filter_map(|(_, range)| table.read(range))
        })
    }

    /// Returns all receipts, in the order of their digests. O(receipts · log).
    pub(crate) fn sorted(&self) -> Vec<(u64, Receipt)> {
        let mut all = Vec::from_iter(self.indexed().chain(self.batches().iter().flat_map(Batch::receipts)));
        all.sort_dyn_by_key(|(digest, _)| *digest);
        all
    }

    /// Returns the receipts that are in no batch, in the order of their digests.
    pub(crate) fn indexed(&self) -> impl Iterator<Item = (u64, Receipt)> {
        self.0
            .iter()
            .flat_map(|table| table.index.iter().filter_map(|(digest, range)| Some((*digest, table.read(range)?))))
    }

    /// Returns true if `other` has the record of one of these lines, and can no longer undo it. O(receipts of `other` · log).
    pub(crate) fn share_old_line(&self, other: &Receipts) -> bool {
        let mut old = other.indexed().filter(|(_, receipt)| receipt.effects.is_none() && receipt.content.is_some());
        !self.is_empty() && old.any(|(digest, _)| self.all_of(digest).next().is_some())
    }

    /// Returns the distinct keys of the lines, sorted.
    pub(crate) fn keys(&self) -> Vec<RecordKey> {
        let mut keys = Vec::from_iter(self.0.iter().flat_map(|table| &table.keys).map(|(key, _)| *key));
        keys.dedup();
        keys
    }

    /// Returns the digests and the receipts of the lines with this key. O(log receipts) if there are none.
    pub(crate) fn with_key(&self, key: RecordKey) -> impl Iterator<Item = (u64, Receipt)> {
        let keys = self.0.as_ref().map_or(&[][..], |table| &table.keys);
        let rest = &keys[keys.partition_point(|(known, _)| *known < key)..];
        let digests = rest.chunk_by(PartialEq::eq).map(|equal| equal[0]).take_while(move |(known, _)| *known == key);
        digests.flat_map(|(_, digest)| self.all_of(digest).map(move |receipt| (digest, receipt)))
    }

    /// Returns the digest and the identifying fields of each line with this key that can no longer be withdrawn.
    pub(crate) fn old_lines(&self, key: RecordKey) -> impl Iterator<Item = (u64, OldLine)> {
        self.with_key(key).filter_map(|(digest, receipt)| Some((digest, receipt.old_line?)))
    }

    /// Returns the time and the key of each line that has one. O(receipts).
    pub(crate) fn keyed_lines(&self) -> impl Iterator<Item = (Timestamp, KeyedLine)> {
        self.indexed().filter_map(|(_, receipt)| Some((receipt.at(), receipt.key()?)))
    }

    /// Returns the occurrences that metrics can still take back, each with its time.
    pub(crate) fn occurrences(&self) -> impl Iterator<Item = (Feed, Timestamp)> {
        let effects = self.indexed().filter_map(|(_, receipt)| receipt.effects);
        effects.flat_map(|Effects { feeds, at, .. }| feeds.into_iter().map(move |feed| (feed, at)))
    }

    /// Adds a receipt, before any others with this digest.
    pub(crate) fn insert(&mut self, digest: u64, receipt: &Receipt) {
        let table = self.table_mut();
        table.start = receipt.effects.iter().map(|effects| effects.imported_at).chain(table.start).min();

        if let Some((new, seen)) = Batch::for_receipt(digest, receipt).filter(|_| table.place_of(digest).is_none()) {
            let place = table.batches.partition_point(|batch| batch.key() < new.key());
            if table.batches.get(place).is_none_or(|batch| batch.key() != new.key()) {
                table.batches.insert(place, new.clone());
            }

            let batch = &mut table.batches[place];
            batch.imported_at = batch.imported_at.max(new.imported_at);
            return batch.impressions.insert(seen.imported());
        }

        if let Some(entry) = receipt.listed_key().map(|key| (key, digest)) {
            table.keys.insert(table.keys.partition_point(|known| *known < entry), entry);
        }

        let offset = table.bytes.len() as u32;
        table.bytes.extend_from_slice(&codec::encode(receipt));

        let place = table.index.partition_point(|(known, _)| *known < digest);
        table.index.insert(place, (digest, offset..table.bytes.len() as u32));
    }

    /// Adds the receipt of a merged id whose digest is taken. `scope` is the hash of that id.
    pub(crate) fn insert_twin(&mut self, digest: u64, scope: u32, receipt: &Receipt) {
        let twin = digest ^ u64::from(scope);
        let twins = &mut self.table_mut().twins;
        twins.insert(twins.partition_point(|known| *known < twin), twin);
        self.insert(twin, receipt);
    }

    /// Returns the digest of a line of the id with the hash `scope`, if a merge has given that line another one.
    pub(crate) fn twin_of(&self, digest: u64, scope: u32) -> Option<u64> {
        Some(digest ^ u64::from(scope))
            .filter(|twin| self.0.as_ref().is_some_and(|table| table.twins.binary_search(twin).is_ok()))
    }

    pub(crate) fn note_removal(&mut self) {
        self.table_mut().has_removed = true;
    }

    /// Adds all that `other` knows beside its receipts.
    pub(crate) fn take_notes_of(&mut self, other: &Receipts) {
        let Some(other) = &other.0 else { return };
        let table = self.table_mut();
        table.readings.take_in(&other.readings);
        table.has_removed |= other.has_removed;
        table.twins.extend(&other.twins);
        table.twins.sort_unstable();
        table.guesses.extend(&other.guesses);
    }

    /// Returns the imported impressions that are only guesses.
    pub(crate) fn guesses(&self) -> &[Guess] {
        self.0.as_ref().map_or(&[], |table| &table.guesses)
    }

    pub(crate) fn add_guess(&mut self, guess: Guess) {
        self.table_mut().guesses.push(guess);
    }

    /// Forgets that the impression with this digest is a guess, because it is removed.
    pub(crate) fn remove_guess(&mut self, digest: u64) {
        if let Some(place) = self.guesses().iter().position(|guess| guess.digest == digest) {
            self.table_mut().guesses.remove(place);
        }
    }

    /// Removes the first receipt with this digest, and returns it. `at` is the time of its record. O(receipts).
    pub(crate) fn take(&mut self, digest: u64, at: Timestamp) -> Option<Receipt> {
        self.take_indexed(digest).or_else(|| self.take_plain(digest, at))
    }

    fn take_plain(&mut self, digest: u64, at: Timestamp) -> Option<Receipt> {
        let place = self.batches().iter().position(|batch| batch.find(digest, at).is_some())?;
        let batches = &mut self.table_mut().batches;
        let seen = batches[place].impressions.remove(at, |seen| plain_digest(*seen) == digest)?;

        let receipt = batches[place].receipt(seen);
        batches.retain(|batch| !batch.impressions.is_empty());
        Some(receipt)
    }

    /// Removes the first receipt with this digest that is in no batch, and returns it. O(receipts).
    pub(crate) fn take_indexed(&mut self, digest: u64) -> Option<Receipt> {
        let receipt = self.all_of(digest).next()?;
        let table = self.table_mut();
        let (_, gone) = table.index.remove(table.place_of(digest)?);
        table.bytes.drain(gone.start as usize..gone.end as usize);
        if let Some(place) = receipt.listed_key().and_then(|key| table.keys.binary_search(&(key, digest)).ok()) {
            table.keys.remove(place);
        }

        let length = gone.end - gone.start;
        for (_, range) in table.index.iter_mut().filter(|(_, range)| range.start >= gone.end) {
            *range = range.start - length..range.end - length;
        }
        Some(receipt)
    }

    /// Lets `keep` change each receipt, and removes those for which it returns false. O(receipts).
    pub(crate) fn retain(&mut self, mut keep: impl FnMut(u64, &mut Receipt) -> bool) {
        let old = std::mem::take(self);
        self.take_notes_of(&old);

        let mut change = |(digest, mut receipt)| keep(digest, &mut receipt).then_some((digest, receipt));
        let mut kept = Vec::from_iter(old.indexed().filter_map(&mut change));
        for batch in old.batches() {
            let changed = Vec::from_iter(batch.receipts().filter_map(&mut change));
            if changed.iter().cloned().eq(batch.receipts()) {
                let table = self.table_mut();
                table.start = table.start.into_iter().chain([batch.imported_at]).min();
                table.batches.push(batch.clone());
            } else {
                kept.extend(changed);
            }
        }

        // In this order, each insertion appends to the index.
        kept.sort_dyn_by_key(|(digest, _)| *digest);
        kept.iter().for_each(|(digest, receipt)| self.insert(*digest, receipt));
    }

    /// Returns a time before which no record was imported that can still be undone. O(1).
    pub(crate) fn start(&self) -> Option<Timestamp> {
        self.0.as_ref()?.start
    }

    /// Returns the exports of which a line was imported.
    pub(crate) fn readings(&self) -> &Readings {
        static NONE: Readings = Readings::EMPTY;
        self.0.as_ref().map_or(&NONE, |table| &table.readings)
    }

    pub(crate) fn readings_mut(&mut self) -> &mut Readings {
        &mut self.table_mut().readings
    }

    /// Passes the receipt with this digest from an earlier reading to `export`, which has the record too.
    pub(crate) fn renew(&mut self, digest: u64, export: Export, now: Timestamp) {
        // After a merge at the exporter, an earlier reading has the record under another id.
        let owners = self.all_of(digest).filter_map(|receipt| receipt.effects?.export);
        let Some(owner) = owners.min_by_key(|owner| owner.source != export.source) else { return };

        let is_earlier =
            |effects: &Effects| effects.export.is_some_and(|own| own.source == owner.source && own.at < export.at);
        if !self.all_of(digest).any(|receipt| receipt.effects.as_ref().is_some_and(is_earlier)) {
            return;
        }

        let receipts = Vec::from_iter(std::iter::from_fn(|| self.take_indexed(digest)));
        for mut receipt in receipts.into_iter().rev() {
            if let Some(effects) = receipt.effects.as_mut().filter(|effects| is_earlier(effects)) {
                effects.export = Some(export);
                effects.imported_at = now;
            }
            self.insert(digest, &receipt);
        }
    }

    /// Returns true if no record was imported.
    pub(crate) fn is_empty(&self) -> bool {
        self.0.as_ref().is_none_or(|table| table.is_empty())
    }

    /// Frees unused memory, unless a clone shares the receipts. A customer's first import gives its batch the same chunks
    /// as the profile's `impressions`, so the two share them.
    pub(crate) fn shrink_to_fit(&mut self, impressions: &Impressions) {
        self.0.take_if(|table| table.is_empty());
        if let Some(table) = self.0.as_mut().and_then(Arc::get_mut) {
            table.index.shrink_to_fit();
            table.bytes.shrink_to_fit();
            table.keys.shrink_to_fit();
            table.batches.shrink_to_fit();
            table.batches.iter_mut().for_each(|batch| batch.impressions.share_chunks(impressions));
        }
    }

    /// O(1), apart from the first call after a change.
    fn sizes(&self) -> Sizes {
        self.0.as_ref().map_or_else(Sizes::default, |table| *table.sizes.0.get_or_init(|| table.measure()))
    }

    /// Returns the bytes that the receipts would take beyond [`Receipts::weight`] if none were in a batch.
    pub(crate) fn saved_bytes(&self) -> usize {
        self.sizes().saved_by_batches
    }

    /// Returns about how many bytes of [`Receipts::weight`] the encoding does not need.
    pub(crate) fn saved_by_packing(&self) -> usize {
        self.sizes().saved_by_packing
    }

    /// Returns the size of the receipts in memory, in bytes.
    pub(crate) fn weight(&self) -> usize {
        self.sizes().weight
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keys::{ChannelKey, CreativeKey, OfferKey, PlacementKey};
    use crate::profile::records::Dimensions;

    #[test]
    fn the_receipts_of_a_first_import_share_all_that_the_profile_has_sealed() {
        let batch = Batch { imported_at: Timestamp(0), scope: 1, impressions: Impressions::default() };
        let mut receipts = Receipts::default();
        let mut impressions = Impressions::default();

        for hour in 0..300 {
            let place = Dimensions {
                offer: OfferKey(hour % 7),
                category: None,
                creative: CreativeKey::NONE,
                channel: ChannelKey::NONE,
                placement: PlacementKey::NONE,
            };
            let seen = place.at(Timestamp(i64::from(hour) * HOUR_MS));
            receipts.insert(plain_digest(seen), &batch.receipt(seen));
            impressions.insert(seen.imported());
            assert_eq!(receipts.get(plain_digest(seen), seen.at()), Some(batch.receipt(seen)));
        }

        assert!(!receipts.batches()[0].impressions.shares_sealed(&impressions));
        receipts.shrink_to_fit(&impressions);
        assert!(receipts.batches()[0].impressions.shares_sealed(&impressions));
    }
}
