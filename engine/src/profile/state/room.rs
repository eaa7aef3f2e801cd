//! Keeps a profile within its size limits, without refusing the calls of a busy customer.
//!
//! Counts that limits depend on are never dropped. Impressions beyond [`EXPOSURES_PER_PROFILE`] are merged into a later
//! impression of the same kind, or into totals if there are too many kinds. Merged impressions count at a later time
//! than they happened. So a policy may count one slightly longer than its window (by a 64th of its age, unless the
//! history is very crowded), but never counts too few. Caps have their own counters, and a cap without room for a
//! counter has no unit. Orders and codes are never dropped. All other history is dropped oldest first.

use std::collections::BTreeMap;

use crate::keys::{CapKey, OfferKey, OptOut};
use crate::limits::{EXPOSURES_PER_PROFILE, INTERACTIONS_PER_PROFILE, OLDER_PER_PROFILE, ROLLING_TIMES_PER_PROFILE};
use crate::primitives::counting::Window;
use crate::profile::command::Counted;
use crate::profile::state::{Exposure, InteractionHistory, OutcomeRecord, Profile, Used};
use crate::time::Timestamp;

/// Divisors for compacting a full history: impressions merge if they are within their age divided by the divisor. Each
/// divisor is tried only if the previous one did not free enough room.
const GRAINS: [i64; 4] = [64, 16, 4, 1];

/// Returns the length that a full list is trimmed to: three quarters of its limit, so that trims are rare.
pub(crate) const fn kept(limit: usize) -> usize {
    limit / 4 * 3
}

/// Drops the oldest items of a list that is sorted by time, if it is over its limit.
fn drop_oldest<T>(list: &mut Vec<T>, limit: usize) {
    if list.len() > limit {
        list.drain(..list.len() - kept(limit));
    }
}

impl Profile {
    /// Trims or compacts each list of the profile that exceeds its limit. O(1) if no list does.
    pub(crate) fn make_room(&mut self, now: Timestamp) {
        if self.exposures.len() > EXPOSURES_PER_PROFILE {
            self.compact_impressions(now);
        }
        self.prune_write_times();
        let Some(interactions) = self.interactions.as_mut() else { return };
        if interactions.older.len() > OLDER_PER_PROFILE {
            interactions.round_older();
        }
        if interactions.outcomes.len() > INTERACTIONS_PER_PROFILE {
            interactions.compact_outcomes();
        }
        if interactions.offers.make_room() {
            interactions.prune_lapsed();
        }
        drop_oldest(&mut interactions.lapsed, INTERACTIONS_PER_PROFILE);
        if interactions.opt_outs.len() > INTERACTIONS_PER_PROFILE {
            // Who wants none of so many things wants nothing.
            interactions.opt_outs = vec![OptOut::All];
        }
        drop_oldest(&mut interactions.ghosts, INTERACTIONS_PER_PROFILE);
        drop_oldest(&mut interactions.pages, INTERACTIONS_PER_PROFILE);
        if interactions.answered.len() > INTERACTIONS_PER_PROFILE {
            self.prune_answered();
        }
    }

    /// Removes one live impression, also from an entry that it was merged into.
    pub(crate) fn retract_exposure(&mut self, gone: Exposure) {
        let is_alike = |seen: &Exposure| {
            (seen.offer, seen.creative, seen.channel, seen.placement())
                == (gone.offer, gone.creative, gone.channel, gone.placement())
                && seen.at() >= gone.at()
        };
        let Some(place) = self.exposures.iter().position(is_alike) else { return };

        let crowds = &mut self.interactions.get_or_insert_default().crowds;
        match crowds.iter().position(|(last, _)| *last == self.exposures[place]) {
            Some(crowd) if crowds[crowd].1 > 1 => crowds[crowd].1 -= 1,
            Some(crowd) => _ = crowds.remove(crowd),
            None => self.exposures = [&self.exposures[..place], &self.exposures[place + 1..]].concat().into(),
        }
    }

    /// Merges impressions of the same offer, creative, channel and placement until the history fits.
    fn compact_impressions(&mut self, now: Timestamp) {
        let interactions = self.interactions.get_or_insert_default();
        let mut crowds: Vec<(Exposure, u32)> = self.exposures.iter().map(|seen| (*seen, 1)).collect();
        crowds.append(&mut interactions.crowds);
        let thing = |of: &Exposure| (of.offer, of.creative, of.channel, of.placement(), of.category());
        crowds.sort_by_key(|(last, _)| (thing(last), last.at()));
        let room = kept(EXPOSURES_PER_PROFILE);
        for grain in GRAINS.into_iter().map(Some).chain([None]) {
            crowds.dedup_by(|(later, more), (last, times)| {
                let is_merged = thing(last) == thing(later) && are_together(last.at(), later.at(), grain, now);
                if is_merged {
                    (*last, *times) = (*later, times.saturating_add(*more));
                }
                is_merged
            });
            if crowds.len() <= room {
                break;
            }
        }
        crowds.sort_by_key(|(last, _)| last.at());
        let too_many = crowds.len().saturating_sub(room);
        for (last, times) in crowds.drain(..too_many) {
            interactions.fold(&last, times);
        }
        self.exposures = crowds.iter().map(|(last, _)| *last).collect();
        interactions.crowds =
            crowds.into_iter().filter(|(_, times)| *times > 1).map(|(last, times)| (last, times - 1)).collect();
    }
}

/// Returns true if two similar impressions may be merged at the later time. They must lie in one interval of a fixed
/// time grid, so repeated merging never moves an impression by more than the last interval.
fn are_together(earlier: Timestamp, later: Timestamp, grain: Option<i64>, now: Timestamp) -> bool {
    let Some(grain) = grain else { return true };
    let longest = now.since_ms(later).max(0) / grain;
    let bits = i64::BITS - 1 - longest.max(1).leading_zeros();
    earlier == later || (longest > 0 && earlier.0 >> bits == later.0 >> bits)
}

impl InteractionHistory {
    /// Replaces the smallest totals of old impressions with one shared upper bound.
    fn round_older(&mut self) {
        let mut counts: Vec<u32> = self.older.iter().map(|(_, count)| *count).collect();
        counts.sort_unstable_by(|left, right| right.cmp(left));
        let most = counts[kept(OLDER_PER_PROFILE)];
        self.older.retain(|(counted, count)| *count > most || *counted == Counted::All);
        self.older_rest = self.older_rest.max(most);
    }

    /// Folds the older half of the outcomes, or else all of them, and then drops the oldest records.
    fn compact_outcomes(&mut self) {
        self.fold_outcomes(self.outcomes.len() - INTERACTIONS_PER_PROFILE / 2);
        if self.outcomes.len() > kept(INTERACTIONS_PER_PROFILE) {
            self.fold_outcomes(self.outcomes.len());
        }
        drop_oldest(&mut self.outcomes, kept(INTERACTIONS_PER_PROFILE));
    }

    /// Merges the `count` oldest outcomes into one record for each kind.
    fn fold_outcomes(&mut self, count: usize) {
        let mut seen: BTreeMap<_, OutcomeRecord> = BTreeMap::new();
        for outcome in self.outcomes.drain(..count) {
            seen.entry(outcome.kind()).and_modify(|earlier| *earlier = outcome.after(earlier)).or_insert(outcome);
        }
        self.outcomes.extend(seen.into_values());
        self.outcomes.sort_by_key(|outcome| outcome.at);
    }

    /// Removes one outcome, also from a record that it was folded into.
    pub(crate) fn retract_outcome(&mut self, outcome: &OutcomeRecord) {
        if let Some(place) = self.outcomes.iter().position(|known| known == outcome) {
            self.outcomes.remove(place);
            return;
        }

        let mut folded = self.outcomes.iter_mut().filter(|known| known.times > 1 && known.at >= outcome.at);
        let Some(record) = folded.find(|known| known.kind() == outcome.kind()) else { return };
        record.times -= 1;
        record.refunded = record.refunded.saturating_sub(outcome.refunded);
        if let Some((sum, own)) = record.value.as_mut().zip(outcome.value) {
            sum.value.0 = sum.value.0.saturating_sub(own.value.0);
            sum.original.0 = sum.original.0.saturating_sub(own.original.0);
        }
    }

    /// Appends an outcome. A repeat is merged with the earlier repeats of its kind.
    pub(crate) fn note_outcome(&mut self, outcome: OutcomeRecord) {
        let same = |known: &OutcomeRecord| known.kind() == outcome.kind();
        let earlier = self.outcomes.iter().position(same).filter(|_| outcome.repeat);
        let outcome = earlier.map_or(outcome, |index| outcome.after(&self.outcomes.remove(index)));
        self.outcomes.push(outcome);
    }

    /// Records the time of a positive outcome, unless the offer has a later one.
    pub(crate) fn note_positive(&mut self, offer: OfferKey, at: Timestamp) {
        match self.answered.binary_search_by_key(&offer, |(known, _)| *known) {
            Ok(index) => self.answered[index].1 = at.max(self.answered[index].1),
            Err(index) => self.answered.insert(index, (offer, at)),
        }
    }

    /// Returns true if the profile has room to count another use of `cap`, leaving room for each reservation to become
    /// a use.
    pub(crate) fn can_count(&self, cap: CapKey, window: Window) -> bool {
        let held = self.reservations.len();
        let known = !self.cap_uses.of(cap).is_empty();
        (known || self.cap_uses.len() + held < INTERACTIONS_PER_PROFILE)
            && match window {
                Window::Rolling { .. } => self.rolling_times() + held < ROLLING_TIMES_PER_PROFILE,
                Window::Lifetime | Window::Calendar(_) => true,
            }
    }

    /// Returns the number of timestamps that all rolling caps store.
    pub(crate) fn rolling_times(&self) -> usize {
        let times = self.cap_uses.iter().map(|use_of| match &use_of.used {
            Used::Rolling(times) => times.len(),
            Used::Lifetime(_) | Used::Calendar(..) => 0,
        });
        times.sum()
    }

    /// Returns true if the profile has room for another reservation.
    pub(crate) fn can_hold(&self) -> bool {
        self.reservations.len() < INTERACTIONS_PER_PROFILE
    }

    /// Returns true if the profile has room for another policy hold.
    pub(crate) fn can_hold_for_policy(&self) -> bool {
        self.policy_holds.len() < INTERACTIONS_PER_PROFILE
    }
}

impl OutcomeRecord {
    /// Returns the fields that must be equal for two outcomes to be merged into one record.
    fn kind(&self) -> impl Ord + use<> {
        let currency = self.value.and_then(|amount| amount.currency);
        (self.offer, self.category, self.outcome, self.over_cap, self.repeat, self.has_order, self.withheld, currency)
    }

    /// Returns this record merged with an earlier record of the same kind.
    fn after(mut self, earlier: &OutcomeRecord) -> Self {
        self.times = self.times.saturating_add(earlier.times);
        self.refunded = self.refunded.saturating_add(earlier.refunded);
        self.value = match (self.value, earlier.value) {
            (Some(value), Some(before)) => Some(value.plus(before)),
            (value, before) => value.or(before),
        };
        self
    }
}
