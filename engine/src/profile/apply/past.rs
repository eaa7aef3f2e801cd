//! Adds an imported impression, outcome or event to a profile, at its own time (docs/adr/0071).

use crate::limits::PAST_RECORDS_PER_PROFILE;
use crate::profile::apply::Refusal;
use crate::profile::apply::draft::Draft;
use crate::profile::command::past::{PastEntry, PastRecord};
use crate::profile::store::access::{ProfileId, StateReader};

impl<L: StateReader> Draft<'_, L> {
    pub(crate) fn import_past(&mut self, record: &PastRecord) -> Result<(), Refusal> {
        let id = ProfileId { tenant: record.tenant.clone(), customer: record.customer.clone() };
        let (now, at) = (self.now(), record.at.min(self.now()));
        let mut profile = self.open_active(&id)?;
        let history = profile.interactions.get_or_insert_default();
        if let Err(place) = history.past_records.binary_search(&record.digest) {
            if history.past_records.len() >= PAST_RECORDS_PER_PROFILE {
                return Err(Refusal::HistoryFull);
            }
            history.past_records.reserve_exact(1);
            history.past_records.insert(place, record.digest);
            for &(cap, window) in record.caps.iter().filter(|(_, window)| window.contains(at, now)) {
                if !history.can_count(cap, window) {
                    return Err(Refusal::HistoryFull);
                }
                history.count_use(cap, window, at);
            }
            for feed in record.feeds.iter().filter(|feed| feed.window.contains(at, now)) {
                history.metrics.feed(feed, at);
            }
            match record.entry {
                PastEntry::None => {}
                PastEntry::Impression(exposure) => {
                    let place = profile.exposures.partition_point(|seen| seen.at() <= at);
                    profile.expose(exposure.moved_to(at));
                    profile.exposures[place..].rotate_right(1);
                }
                PastEntry::Outcome(mut outcome, is_positive) => {
                    outcome.at = at;
                    history.outcomes.insert(history.outcomes.partition_point(|known| known.at <= at), outcome);
                    if is_positive {
                        history.note_positive(outcome.offer, at);
                    }
                }
            }
            profile.trim_history(now, record.history_ms);
        }
        self.store_profile(id, profile);
        Ok(())
    }
}
