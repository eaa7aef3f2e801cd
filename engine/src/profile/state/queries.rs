//! The questions that a decision asks of a profile: impressions, fatigue and the use of caps.

use std::collections::{BTreeMap, VecDeque};

use crate::keys::{CapKey, Micros, OfferKey, OptOut, SchemaKey};
use crate::primitives::counting::Window;
use crate::profile::command::{Counted, TakeAccount};
use crate::profile::ledger::facts::OrderFacts;
use crate::profile::ledger::offer_facts::OfferFacts;
use crate::profile::packed::impressions::Impressions;
use crate::profile::packed::values::Values;
use crate::profile::state::metrics::Metrics;
use crate::profile::state::{CapUse, Exposure, InteractionHistory, OutcomeRecord, Profile, Used};
use crate::profile::tallies::experiments::Experiments;
use crate::time::Timestamp;

impl InteractionHistory {
    /// Returns the value that each of the profile's `exposures` was reported with. O(exposures · log values).
    pub fn values_of(&self, exposures: &Impressions) -> Vec<Option<Micros>> {
        let mut values = BTreeMap::<_, VecDeque<Micros>>::new();
        for (seen, value) in &self.impression_values {
            values.entry(seen.identity()).or_default().push_back(*value);
        }

        exposures.iter().map(|seen| values.get_mut(&seen.identity())?.pop_front()).collect()
    }

    /// Returns the number of impressions of `counted` that are no longer stored individually.
    pub(crate) fn older(&self, counted: Counted) -> u32 {
        self.older.iter().find(|(what, _)| *what == counted).map_or(0, |(_, count)| *count)
    }
}

impl Profile {
    /// Returns a copy of the profile without impressions or reservations, so that no cap, policy or fatigue applies.
    #[must_use]
    pub fn without_contacts(&self) -> Profile {
        let interactions = self.interactions.as_deref().map(|all| InteractionHistory {
            outcomes: all.outcomes.clone(),
            opt_outs: all.opt_outs.clone(),
            mandatory: all.mandatory.clone(),
            bucketing_ids: all.bucketing_ids.clone(),
            metrics: all.metrics.clone(),
            ..InteractionHistory::default()
        });
        Profile { exposures: Impressions::default(), interactions: interactions.map(Box::new), ..self.clone() }
    }

    /// Returns the number of matching impressions in `window` at `now`, plus the unexpired holds of strict policies.
    /// O(impressions in the window).
    pub fn impressions(&self, counted: Counted, window: Window, now: Timestamp) -> u64 {
        self.exposures.count(window, now, |seen| self.counts(counted, seen)) + self.unlisted(counted, window, now)
    }

    /// Returns the part of [`Profile::impressions`] that [`Profile::exposures`] does not list: old impressions, and holds.
    pub(crate) fn unlisted(&self, counted: Counted, window: Window, now: Timestamp) -> u64 {
        let Some(interactions) = &self.interactions else { return 0 };
        let older =
            if window.contains(interactions.older_until, now) { u64::from(interactions.older(counted)) } else { 0 };
        let held =
            interactions.waiting_policy_holds().filter(|hold| hold.counted == counted && now < hold.expires_at).count();
        older + held as u64
    }

    /// Returns true if the impression `seen` belongs to the set `counted`.
    pub fn counts(&self, counted: Counted, seen: &Exposure) -> bool {
        match counted {
            Counted::All => true,
            Counted::Offer(offer) => seen.offer == offer,
            Counted::Creative(creative) => seen.creative == creative,
            Counted::Channel(channel) => seen.channel == channel,
            Counted::Placement(placement) => seen.placement() == placement,
            Counted::Category(category) => seen.category() == Some(category),
        }
    }

    /// Returns the time of the last impression of `offer`.
    pub fn last_shown(&self, offer: OfferKey) -> Option<Timestamp> {
        self.exposures.kinds().filter(|kind| kind.last.offer == offer).map(|kind| kind.last.at()).max()
    }

    /// Returns the fatigue of `offer`: the sum of `2^(-age / half_life)` over its impressions since its last positive
    /// outcome.
    pub fn fatigue(&self, offer: OfferKey, half_life_ms: f64, now: Timestamp) -> f64 {
        let after = |offer| self.answered_at(offer).unwrap_or(Timestamp(i64::MIN));
        self.exposures.fatigue(offer, half_life_ms, after, now)
    }

    /// Returns true if [`Profile::exposures`] lists every impression: none has left by age, and no policy has a hold.
    pub fn is_history_whole(&self) -> bool {
        self.interactions
            .as_ref()
            .is_none_or(|interactions| interactions.policy_holds.is_empty() && interactions.older.is_empty())
    }

    fn answered_at(&self, offer: OfferKey) -> Option<Timestamp> {
        let answered = &self.interactions.as_ref()?.answered;
        let index = answered.binary_search_by_key(&offer, |(offer, _)| *offer).ok()?;
        Some(answered[index].1)
    }

    /// Returns the confirmed uses of a profile cap in `window` at `now`, plus its unexpired reservations. A reservation
    /// counts in every period in which it is open. O(log caps + entries of this cap).
    pub fn cap_used(&self, cap: CapKey, window: Window, now: Timestamp) -> u64 {
        let Some(interactions) = &self.interactions else { return 0 };
        let reserved = interactions
            .reservations
            .of(cap)
            .iter()
            .filter(|held| now < held.expires_at && matches!(held.account, TakeAccount::Profile { .. }));
        // A customer's own hold never blocks the customer.
        let reserved = reserved.filter(|held| !held.is_hold());
        self.cap_confirmed(cap, window, now) + reserved.count() as u64
    }

    /// Returns the confirmed uses of a profile cap in `window` at `now`, without reservations.
    #[inline]
    pub(crate) fn cap_confirmed(&self, cap: CapKey, window: Window, now: Timestamp) -> u64 {
        let Some(interactions) = &self.interactions else { return 0 };
        interactions.cap_uses.of(cap).first().map_or(0, |use_of| match (&use_of.used, window) {
            (Used::Lifetime(count), Window::Lifetime) => *count,
            (Used::Calendar(span, count), Window::Calendar(asked)) if span.overlaps(&asked) && now < span.until => {
                *count
            }
            (Used::Rolling(times), Window::Rolling { ms }) => {
                times.iter().filter(|at| now.since_ms(**at) < ms).count() as u64
            }
            (Used::Lifetime(_) | Used::Calendar(..) | Used::Rolling(_), _) => 0,
        })
    }

    /// Returns the caps that the profile has used or reserved, possibly with duplicates. No other profile cap can block
    /// an offer. A cap comes at least once with an upper bound on its [`Profile::cap_used`] in any window.
    pub fn caps_touched(&self) -> impl Iterator<Item = (CapKey, u64)> + '_ {
        self.interactions.iter().flat_map(|interactions| {
            let reserved = interactions.reservations.len() as u64;
            let used = interactions.cap_uses.iter().map(move |CapUse { cap, used }| match used {
                Used::Lifetime(count) | Used::Calendar(_, count) => (*cap, count.saturating_add(reserved)),
                Used::Rolling(times) => (*cap, times.len() as u64 + reserved),
            });

            let held = interactions.reservations.chunk_by(|one, next| one.cap == next.cap);
            used.chain(held.map(|of_one| (of_one[0].cap, of_one.len() as u64)))
        })
    }

    /// Returns the mandatory offers already proposed on the calendar day of `now`.
    pub fn mandatory_today(&self, now: Timestamp) -> &[OfferKey] {
        match self.interactions.as_ref().and_then(|interactions| interactions.mandatory.as_ref()) {
            Some((day, offers)) if day.contains(now) => offers,
            _ => &[],
        }
    }

    /// Returns the propositions and outcomes that are still in their outcome window.
    pub fn offer_facts(&self) -> &OfferFacts {
        static NONE: OfferFacts = OfferFacts::EMPTY;
        self.interactions.as_ref().map_or(&NONE, |interactions| &interactions.offers)
    }

    /// Returns the facts of the order with this hash.
    pub fn order(&self, hash: u64) -> Option<OrderFacts> {
        self.interactions.as_ref()?.orders.get(hash)
    }

    /// Returns the counts of the behavioral metrics.
    pub fn metrics(&self) -> Option<&Metrics> {
        self.interactions.as_ref().map(|interactions| &interactions.metrics)
    }

    /// Returns the customer's enrollments and outcomes in experiments.
    pub fn experiments(&self) -> Option<&Experiments> {
        self.interactions.as_ref().map(|interactions| &interactions.experiments)
    }

    /// Returns the customer's opt-outs.
    pub fn opt_outs(&self) -> &[OptOut] {
        match &self.visitor {
            Some(visitor) if !visitor.opt_outs.is_empty() => &visitor.opt_outs,
            _ => self.interactions.as_ref().map_or(&[], |interactions| &interactions.opt_outs),
        }
    }

    /// Returns the outcomes other than impressions, oldest first.
    pub fn outcomes(&self) -> &[OutcomeRecord] {
        self.interactions.as_ref().map_or(&[], |interactions| &interactions.outcomes)
    }

    /// Returns the customer's row of `schema`.
    pub fn row(&self, schema: SchemaKey) -> Option<&Values> {
        self.rows.iter().find(|(key, _)| *key == schema).map(|(_, row)| row)
    }
}
