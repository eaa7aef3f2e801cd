//! Adds imported impressions, outcomes and events to a profile, each at its own time (docs/adr/0071).

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::profile::apply::draft::Draft;
use crate::profile::apply::{Outcome, Refusal};
use crate::profile::command::past::{PastEntry, PastRecord, PastRecords};
use crate::profile::ledger::event_log::EventFact;
use crate::profile::ledger::facts::Source;
use crate::profile::state::metrics::{Feed, MetricUpdates, Trigger};
use crate::profile::state::{InteractionHistory, Profile};
use crate::profile::store::access::{ProfileId, StateReader};
use crate::time::Timestamp;

impl<L: StateReader> Draft<'_, L> {
    /// Counts the records wherever they are not counted yet. A command that adds nothing creates no profile.
    pub(crate) fn import_past(&mut self, past: &PastRecords) -> Result<Outcome, Refusal> {
        let id = ProfileId { tenant: past.tenant.clone(), customer: past.customer.clone() };
        let mut profile = self.open_active(&id)?;
        let now = self.now();
        let mut records = 0;
        let mut has_lost_extreme = false;
        for record in &past.records {
            let at = record.counts_at(now);
            if let Some(order) = record.order.as_deref() {
                let recorded = self.import_order(&id, &mut profile, (record, order), at)?;
                records += u32::from(recorded.is_new);
                has_lost_extreme |= recorded.has_lost_extreme;
                continue;
            }

            let has_entry = profile.add_entry(record, at, now)?;
            if let PastEntry::Impression(seen) = record.entry
                && has_entry
            {
                self.confirm_mentions(&id, &mut profile, seen.offer, at);
            }

            let history = profile.interactions.get_or_insert_default();
            let updates = MetricUpdates { feeds: history.new_feeds(record, at, now), deleted: Vec::new() };
            if has_entry || !updates.feeds.is_empty() {
                profile.update_metrics(&updates, Trigger::Itself, at);
                records += 1;
            }
        }

        if has_lost_extreme {
            profile.interactions.get_or_insert_default().restore_extremes(now);
        }

        if records > 0 {
            profile.trim_history(now, past.history_ms);
            self.store_profile(id, profile);
        }
        Ok(Outcome::Imported { records })
    }
}

impl Profile {
    /// Adds a record to the history and to the caps. Returns false for a known record, or an event that nothing counts.
    fn add_entry(&mut self, record: &PastRecord, at: Timestamp, now: Timestamp) -> Result<bool, Refusal> {
        let history = self.interactions.get_or_insert_default();
        if let PastEntry::Event(body) = &record.entry {
            let Some(event) = EventFact::new(Source::Import, at, body, &record.feeds, now) else { return Ok(false) };
            let is_new = history.note_past(record.digest);
            if is_new {
                history.events.push(&event);
            }
            return Ok(is_new);
        }

        if record.entry == PastEntry::None || !history.note_past(record.digest) {
            return Ok(false);
        }
        for &(cap, window) in record.caps.iter().filter(|(_, window)| window.contains(at, now)) {
            if !history.can_count(cap, window) {
                return Err(Refusal::ProfileFull);
            }
            history.count_use(cap, window, at);
        }
        match record.entry {
            PastEntry::None | PastEntry::Event(_) => {}
            PastEntry::Impression(exposure) => {
                let place = self.exposures.partition_point(|seen| seen.at() <= at);
                self.expose(exposure.moved_to(at).imported());
                self.exposures[place..].rotate_right(1);
                self.replace_implied(exposure.offer, now);
            }
            PastEntry::Outcome(mut outcome, is_positive) => {
                outcome.at = at;
                history.outcomes.insert(history.outcomes.partition_point(|known| known.at <= at), outcome);
                if is_positive {
                    history.note_positive(outcome.offer, at);
                }
            }
        }
        Ok(true)
    }
}

impl InteractionHistory {
    /// Returns the updates of the metrics that have not counted a record yet, such as new ones, and remembers that they do now.
    fn new_feeds(&mut self, record: &PastRecord, at: Timestamp, now: Timestamp) -> Vec<Feed> {
        let mut feeds = Vec::new();
        for feed in record.feeds.iter().filter(|feed| feed.window.contains(at, now)) {
            let metric = [feed.metric.0, feed.generation].map(u32::to_le_bytes);
            if self.note_past(xxh3_64_with_seed(metric.as_flattened(), record.digest)) {
                feeds.push(feed.clone());
            }
        }
        feeds
    }

    /// Remembers the hash of an imported record. Returns false if the hash was known.
    pub(super) fn note_past(&mut self, hash: u64) -> bool {
        let Err(place) = self.past_records.binary_search(&hash) else { return false };
        self.past_records.insert(place, hash);
        true
    }
}
