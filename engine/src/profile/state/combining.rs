//! Combines the contents of two profiles, as if everything had happened to one profile: both are the same person.
//!
//! Counts that limits depend on are added up and never dropped; if they do not fit, the merge fails. Where the profiles
//! conflict, the target wins.

use std::collections::{BTreeMap, BTreeSet};

use crate::collections::SortDyn;
use crate::keys::{CategoryKey, OfferKey};
use crate::limits::{
    CODE_HOLDS_PER_PROFILE, CODES_PER_PROFILE, INTERACTIONS_PER_PROFILE, KEYED_BYTES_PER_PROFILE,
    MANDATORY_PER_PROFILE, ROLLING_TIMES, ROLLING_TIMES_PER_PROFILE,
};
use crate::profile::apply::Refusal;
use crate::profile::state::keyed::Keyed;
use crate::profile::state::{CapUse, Exposure, InteractionHistory, Profile, Used};
use crate::profile::tallies::strata::Contribution;
use crate::time::Timestamp;

impl Profile {
    /// Merges `other` into this profile. Expired data must already be removed from `other`. The idempotency keys of
    /// `other` are XORed with `scope`. The caller adds the opt-outs, orders and receipts, checks the size
    /// limits, and books the returned changes of the uplift counters. O(size of both · log).
    ///
    /// # Errors
    /// The counts or the codes do not fit. The caller must then discard `self`.
    pub(crate) fn take_in(&mut self, other: Profile, scope: u128) -> Result<Vec<Contribution>, Refusal> {
        self.attributes = self.attributes.or(&other.attributes);
        let segments: BTreeSet<_> = self.segments.iter().chain(&other.segments).copied().collect();
        self.segments = segments.into_iter().collect();
        for (schema, row) in other.rows {
            if let Err(place) = self.rows.binary_search_by_key(&schema, |(known, _)| *known) {
                self.rows.insert(place, (schema, row));
            }
        }
        if !other.exposures.is_empty() {
            let mut exposures = in_order(self.exposures.iter().chain(other.exposures.iter()), Exposure::at);
            agree_on_categories(&mut exposures);
            self.exposures = exposures.into_iter().collect();
        }

        let Some(interactions) = other.interactions else { return Ok(Vec::new()) };
        self.interactions.get_or_insert_default().take_in(*interactions, scope)
    }
}

/// Moves all impressions of each offer into the category of the offer's last impression.
fn agree_on_categories(exposures: &mut [Exposure]) {
    let mut last = BTreeMap::<OfferKey, (Timestamp, CategoryKey)>::new();
    for seen in exposures.iter() {
        if let Some(category) = seen.category() {
            last.insert(seen.offer, (seen.at(), category));
        }
    }
    for seen in exposures {
        if let Some((_, category)) = last.get(&seen.offer).filter(|(at, _)| seen.at() <= *at) {
            *seen = seen.in_category(Some(*category));
        }
    }
}

impl InteractionHistory {
    fn take_in(&mut self, mut other: InteractionHistory, scope: u128) -> Result<Vec<Contribution>, Refusal> {
        if !other.older.iter().all(|&(counted, count)| self.fold(&[counted], count, other.older_until)) {
            return Err(Refusal::ProfileTooLarge);
        }
        let values = self.impression_values.iter().chain(&other.impression_values).copied();
        self.impression_values = in_order(values, |(seen, _)| seen.at()).into();
        self.outcomes = in_order(self.outcomes.iter().chain(&other.outcomes).copied(), |outcome| outcome.at).into();
        for used in other.cap_uses.iter().cloned() {
            match self.cap_uses.of_mut(used.cap) {
                [known, ..] => known.add(used),
                [] => self.cap_uses.insert(used),
            }
        }
        other.reservations.iter().for_each(|unit| self.reservations.insert(*unit));
        self.policy_holds.append(&mut other.policy_holds);
        self.pages = in_order(self.pages.drain(..).chain(other.pages), |given| given.until);
        self.mandatory = match (self.mandatory.take(), other.mandatory) {
            (Some((day, mut offers)), Some((also, more))) if day.overlaps(&also) => {
                let more: Vec<_> = more.into_iter().filter(|offer| !offers.contains(offer)).collect();
                offers.extend(more);
                offers.truncate(MANDATORY_PER_PROFILE as usize);
                Some((day, offers))
            }
            (known, more) => known.into_iter().chain(more).max_by_key(|(day, _)| day.from),
        };
        other.answered.iter().for_each(|(offer, at)| self.note_positive(*offer, *at));
        let mut withheld = BTreeSet::new();
        self.ghosts = in_order(self.ghosts.drain(..).chain(other.ghosts), |(_, at)| *at);
        self.ghosts.retain(|(ghost, _)| withheld.insert(ghost.offer));
        self.offers.take_in(&other.offers);
        other.lapsed.extend(self.lapsed.iter().copied());
        self.lapsed = other.lapsed;
        // An id that comes for the second time has some that came with it before.
        let known: BTreeSet<u128> = self.keyed.iter().map(|keyed| keyed.key).collect();
        for keyed in other.keyed.iter() {
            let key = if keyed.is_scoped { keyed.key } else { keyed.key ^ scope };
            if !known.contains(&key) {
                self.keyed.push(Keyed { key, is_scoped: true, ..keyed.clone() });
            }
        }
        self.codes.append(&mut other.codes);
        if self.codes.len() > CODES_PER_PROFILE {
            return Err(Refusal::TooManyCodes);
        }
        self.code_holds.append(&mut other.code_holds);
        self.add_erased_orders(other.merges.erased_orders());
        self.expired_orders.take_in(&other.expired_orders);
        self.metrics.take_in(other.metrics);
        let uplift = self.experiments.take_in(other.experiments);
        self.events.take_in(&other.events);
        self.call_keys.0.take_in(&other.call_keys.0);
        for period in other.expired_keys.iter().flat_map(|expired| expired.iter()) {
            self.expired_keys.get_or_insert_default().add(period);
        }
        Ok(uplift)
    }

    /// Returns true if the cap counters, reservations, holds, experiments and stored answers are within their limits,
    /// also with `more` reservations.
    pub(crate) fn is_within_limits(&self, more: usize) -> bool {
        let held = self.reservations.len() + more;
        self.cap_uses.len() + held <= INTERACTIONS_PER_PROFILE
            && self.rolling_times() + held <= ROLLING_TIMES_PER_PROFILE
            && self.policy_holds.len() <= INTERACTIONS_PER_PROFILE
            && self.code_holds.len() <= CODE_HOLDS_PER_PROFILE
            && self.experiments.is_within_limits()
            && self.keyed.len() <= INTERACTIONS_PER_PROFILE
            && self.keyed.bytes() <= KEYED_BYTES_PER_PROFILE
    }
}

impl CapUse {
    /// Adds another profile's uses of the same cap.
    fn add(&mut self, other: CapUse) {
        match (&mut self.used, other.used) {
            (Used::Lifetime(count), Used::Lifetime(more)) => *count = count.saturating_add(more),
            (Used::Calendar(span, count), Used::Calendar(also, more)) if span.overlaps(&also) => {
                *count = count.saturating_add(more);
                *span = span.with(&also);
            }
            (Used::Calendar(span, count), Used::Calendar(also, more)) if also.from >= span.until => {
                (*span, *count) = (also, more);
            }
            (Used::Rolling(times), Used::Rolling(more)) => {
                *times = in_order(times.drain(..).chain(more), |at| *at);
                let too_many = times.len().saturating_sub(ROLLING_TIMES as usize);
                times.drain(..too_many);
            }
            // A cap keeps its kind of window for life, and of two periods the later one counts.
            (Used::Lifetime(_) | Used::Calendar(..) | Used::Rolling(_), _) => {}
        }
    }
}

/// Sorts items oldest first. Items with the same time keep their order.
fn in_order<T>(items: impl Iterator<Item = T>, at: impl Fn(&T) -> Timestamp) -> Vec<T> {
    let mut items: Vec<T> = items.collect();
    items.sort_dyn_by_key(at);
    items
}
