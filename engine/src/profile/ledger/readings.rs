//! The exports of other tenants that a profile has imported, and which of their lines have arrived.
//!
//! A file may be filtered, so a missing line proves nothing until all lines of its kind, or of its customer, have arrived.

use std::ops::Range;

use bincode::{Decode, Encode};

use crate::keys::CustomerId;
use crate::profile::ledger::expired_orders::ExpiredOrders;
use crate::profile::state::merges::Arrival;
use crate::time::Timestamp;

/// The records of one kind in one reading of a profile by an export of another tenant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Export {
    /// A hash of that tenant.
    pub exporter: u16,
    /// A hash of that tenant and of the customer's id there.
    pub source: u32,
    /// A hash of the outcome or event type, of the offer, and of whether the records are refunds.
    pub kind: u32,
    /// The time of the reading.
    pub at: Timestamp,
}

/// The place of a line among the lines of its reading.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ExportPosition {
    /// The number of the line, from 0.
    pub line: u32,
    /// The numbers of the lines of its kind.
    pub kind: Range<u32>,
    /// The number of lines in the reading.
    pub total: u32,
    /// Records before this time may have left the exporter's history through age. The reading's summaries count them.
    pub since: Timestamp,
    /// The ids that the exporter has merged into the customer. The reading has their records too.
    pub merged: Option<MergedIds>,
}

/// A short description of the ids that were merged into a customer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct MergedIds {
    /// The time of the last merge.
    pub at: Timestamp,
    /// A Bloom filter with three bits for each id.
    pub filter: u64,
}

impl MergedIds {
    /// Describes the sources of these merges; `None` if there are none.
    pub fn of<'a>(merges: impl Iterator<Item = &'a Arrival>) -> Option<Self> {
        let single = merges.map(|arrival| MergedIds { at: arrival.at, filter: Self::bits_of(&arrival.from) });
        single.reduce(|one, other| MergedIds { at: one.at.max(other.at), filter: one.filter | other.filter })
    }

    fn may_have(self, id: &CustomerId) -> bool {
        Self::bits_of(id) & !self.filter == 0
    }

    fn bits_of(id: &CustomerId) -> u64 {
        let [first, second, third, _] = id.fingerprint().to_le_bytes().map(|byte| 1_u64 << (byte % 64));
        first | second | third
    }
}

/// The readings of which a profile has imported a line.
#[derive(Clone, Debug, Default, PartialEq, Encode, Decode)]
pub(crate) struct Readings(Vec<Reading>);

/// One customer's lines in one export.
#[derive(Clone, Debug, Default, PartialEq, Encode, Decode)]
pub(crate) struct Reading {
    exporter: u16,
    source: u32,
    at: Timestamp,
    /// See [`ExportPosition::since`].
    pub(crate) since: Timestamp,
    /// See [`ExportPosition::merged`].
    merged: Option<MergedIds>,
    /// The importer's `historySeconds` at the last line, in milliseconds.
    pub(crate) history_ms: i64,
    /// The orders that its summaries count.
    pub(crate) summarized: ExpiredOrders,
    /// The lines that have arrived, sorted. No two ranges touch.
    lines: Vec<Range<u32>>,
    /// The kinds whose lines have all arrived. Empty once the reading is complete.
    kinds: Vec<u32>,
    is_complete: bool,
    /// The time of the latest record whose receipt was dropped for lack of room.
    forgotten_until: Option<Timestamp>,
    /// True if a receipt has lost its effects through age.
    has_expired: bool,
}

/// The effect of a line on its reading.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Progress {
    /// The line had arrived before.
    #[default]
    None,
    /// The line is new.
    Line,
    /// The line has completed its kind, so records of an earlier reading may be replaced now.
    Replacement,
}

impl Export {
    /// The kind of all summaries.
    pub const SUMMARIES: u32 = 0;

    pub(crate) fn is_same_reading(self, other: Export) -> bool {
        self.source == other.source && self.at == other.at
    }

    /// Returns true if `later` is a later reading of the same profile.
    pub(crate) fn precedes(self, later: Export) -> bool {
        self.source == later.source && self.at < later.at
    }

    /// Returns true if `later` is a later reading by the same tenant. A merge there can move these records to any id.
    pub(crate) fn is_of_tenant_before(self, later: Export) -> bool {
        self.exporter == later.exporter && self.at < later.at
    }
}

impl Reading {
    pub(crate) fn export(&self) -> Export {
        Export { exporter: self.exporter, source: self.source, kind: Export::SUMMARIES, at: self.at }
    }

    /// If the exporter may have merged one of these ids into the customer, returns an export from just after its merges.
    pub(crate) fn after_merge_of(&self, ids: &[&CustomerId]) -> Option<Export> {
        let merged = self.merged.filter(|merged| ids.iter().any(|id| merged.may_have(id)))?;
        Some(Export { at: merged.at.plus_ms(1).min(self.at), ..self.export() })
    }

    /// Returns true if `export` is of the same customer of the same tenant.
    pub(crate) fn is_of_source(&self, export: Export) -> bool {
        self.source == export.source
    }

    /// Returns true if `export` is of the same customer, or may be of an id that was merged into that customer since.
    pub(crate) fn may_include(&self, export: Export) -> bool {
        let precedes_merge = self.merged.is_some_and(|merged| export.at <= merged.at);
        self.is_of_source(export) || precedes_merge && export.is_of_tenant_before(self.export())
    }

    /// Returns true if some of the records can no longer be removed.
    pub(crate) fn is_final(&self) -> bool {
        self.has_expired || self.forgotten_until.is_some()
    }

    pub(crate) fn is_of(&self, export: Export) -> bool {
        self.source == export.source && self.at == export.at
    }

    fn has(&self, lines: &Range<u32>) -> bool {
        let place = self.lines.partition_point(|known| known.end <= lines.start);
        self.lines.get(place).is_some_and(|known| known.start <= lines.start && lines.end <= known.end)
    }

    fn add(&mut self, lines: Range<u32>) {
        let first = self.lines.partition_point(|known| known.end < lines.start);
        let last = self.lines.partition_point(|known| known.start <= lines.end);

        let touched = self.lines.drain(first..last);
        let joined = touched.fold(lines, |joined, known| joined.start.min(known.start)..joined.end.max(known.end));
        self.lines.insert(first, joined);
    }
}

impl ExportPosition {
    fn own_line(&self) -> Range<u32> {
        self.line..self.line.saturating_add(1)
    }
}

impl Readings {
    pub(crate) const EMPTY: Readings = Readings(Vec::new());

    /// Returns true if a later reading is known to have all that remains of this export's records of the time `at`.
    pub(crate) fn replace(&self, export: Export, at: Timestamp) -> bool {
        self.replacing(export, at).next().is_some()
    }

    /// Returns true if the summaries of a later reading count this export's records of the time `at`.
    pub(crate) fn summarize(&self, export: Export, at: Timestamp) -> bool {
        self.replacing(export, at).any(|later| at < later.since)
    }

    fn replacing(&self, export: Export, at: Timestamp) -> impl Iterator<Item = &Reading> {
        let later = self.0.iter().filter(move |known| known.source == export.source && export.at < known.at);
        later.filter(move |later| {
            let covering = if at < later.since { Export::SUMMARIES } else { export.kind };
            later.is_complete || later.kinds.contains(&covering)
        })
    }

    /// Notes that a line has arrived at a tenant that keeps its history for `history_ms`.
    pub(crate) fn note(&mut self, export: Export, position: &ExportPosition, history_ms: i64) -> Progress {
        let is_earlier = |known: &Reading| known.source == export.source && known.at < export.at;
        let has_earlier = self.0.iter().any(is_earlier);

        let reading = self.open(export, position.since);
        if reading.has(&position.own_line()) {
            return Progress::None;
        }

        reading.merged = position.merged;
        reading.history_ms = history_ms;
        reading.add(position.own_line());
        if !reading.has(&position.kind) {
            return Progress::Line;
        }

        reading.kinds.push(export.kind);
        if reading.has(&(0..position.total)) {
            reading.is_complete = true;
            reading.kinds = Vec::new();
            self.0.retain(|known| !is_earlier(known) || known.is_final());
        }
        if has_earlier { Progress::Replacement } else { Progress::Line }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Reading> {
        self.0.iter()
    }

    /// Returns one export of each reading.
    pub(crate) fn exports(&self) -> impl Iterator<Item = Export> {
        self.0.iter().map(Reading::export)
    }

    /// Returns true if this line of this reading has arrived before.
    pub(crate) fn have_line(&self, export: Export, position: &ExportPosition) -> bool {
        self.0.iter().any(|known| known.is_of(export) && known.has(&position.own_line()))
    }

    /// Notes that the reading's records up to the time `until` may have no receipt.
    pub(crate) fn forget(&mut self, export: Export, until: Option<Timestamp>) {
        for reading in self.0.iter_mut().filter(|known| known.is_of(export)) {
            reading.forgotten_until = reading.forgotten_until.max(until);
        }
    }

    /// Notes that a summary of the reading counts these orders.
    pub(crate) fn note_summarized(&mut self, export: Export, orders: &ExpiredOrders) {
        for reading in self.0.iter_mut().filter(|known| known.is_of(export)) {
            reading.summarized.take_in(orders);
        }
    }

    /// Notes that a record of the reading can no longer be removed, because its import is too old.
    pub(crate) fn expire(&mut self, export: Export) {
        for reading in self.0.iter_mut().filter(|known| known.is_of(export)) {
            reading.has_expired = true;
        }
    }

    /// Returns true if a reading of the same tenant before `later` has records whose import is too old to be undone.
    pub(crate) fn have_expired_before(&self, later: Export) -> bool {
        self.0.iter().any(|known| known.has_expired && known.export().is_of_tenant_before(later))
    }

    /// Returns true if a reading of the same tenant before `later` has records without receipts.
    pub(crate) fn have_forgotten_before(&self, later: Export) -> bool {
        self.0.iter().any(|known| known.forgotten_until.is_some() && known.export().is_of_tenant_before(later))
    }

    /// Returns true if the profile may have the record of a line from the time `at`, although it has no receipt for it.
    pub(crate) fn may_have_forgotten(&self, export: Export, position: Option<&ExportPosition>, at: Timestamp) -> bool {
        let mut forgetful =
            self.0.iter().filter(|known| known.source == export.source && Some(at) <= known.forgotten_until);
        forgetful.any(|known| !known.is_of(export) || position.is_none_or(|position| known.has(&position.own_line())))
    }

    /// Returns true if a reading of this `exporter` says that one of the `ids` was merged into its profile.
    pub(crate) fn have_merged(&self, exporter: u16, ids: &[&CustomerId]) -> bool {
        self.0.iter().any(|known| known.exporter == exporter && known.after_merge_of(ids).is_some())
    }

    /// Returns an export whose receipts were dropped for lack of room; `None` unless all such exports are of one profile.
    pub(crate) fn forgotten_export(&self) -> Option<Export> {
        let mut exports = self.0.iter().filter(|known| known.forgotten_until.is_some()).map(Reading::export);
        let first = exports.next()?;
        exports.all(|export| export.source == first.source).then_some(first)
    }

    /// Returns true if the receipts of some reading were dropped for lack of room.
    pub(crate) fn have_forgotten(&self) -> bool {
        self.0.iter().any(|known| known.forgotten_until.is_some())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn open(&mut self, export: Export, since: Timestamp) -> &mut Reading {
        let place = self.0.iter().position(|known| known.is_of(export)).unwrap_or(self.0.len());
        if place == self.0.len() {
            self.0.reserve_exact(1);
            let Export { exporter, source, at, .. } = export;
            self.0.push(Reading { exporter, source, at, since, ..Reading::default() });
        }
        &mut self.0[place]
    }

    /// Adds the readings of a merged profile.
    pub(crate) fn take_in(&mut self, other: &Readings) {
        for more in &other.0 {
            let reading = self.open(more.export(), more.since);
            more.lines.iter().for_each(|lines| reading.add(lines.clone()));
            reading.kinds.extend(&more.kinds);
            reading.merged = more.merged;
            reading.summarized.take_in(&more.summarized);
            reading.history_ms = more.history_ms;
            reading.is_complete |= more.is_complete;
            reading.has_expired |= more.has_expired;
            reading.forgotten_until = reading.forgotten_until.max(more.forgotten_until);
        }
    }

    /// Returns the size of the readings in memory, in bytes.
    pub(crate) fn weight(&self) -> usize {
        let lists = |reading: &Reading| {
            size_of_val(&*reading.lines) + size_of_val(&*reading.kinds) + reading.summarized.weight()
        };
        size_of_val(&*self.0) + self.0.iter().map(lists).sum::<usize>()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_reading_replaces_a_kind_exactly_if_all_of_its_lines_have_arrived(
            lines in prop::collection::vec(0..6_u32, 0..20),
        ) {
            let mut readings = Readings::default();
            for &line in &lines {
                let kind = line / 3;
                let position = ExportPosition { line, kind: 3 * kind..3 * kind + 3, total: 6, since: Timestamp(5), merged: None };
                readings.note(Export { exporter: 1, source: 1, kind, at: Timestamp(9) }, &position, 4);
            }

            // The reading has no line of the last kind.
            for (kind, mut needed) in [(0, 0..3), (1, 3..6), (2, 0..6)] {
                let earlier = Export { exporter: 1, source: 1, kind, at: Timestamp(8) };
                prop_assert_eq!(readings.replace(earlier, Timestamp(5)), needed.all(|line| lines.contains(&line)));

                // The first kind is that of the summaries.
                prop_assert_eq!(readings.replace(earlier, Timestamp(4)), (0..3).all(|line| lines.contains(&line)));
            }
        }
    }
}
