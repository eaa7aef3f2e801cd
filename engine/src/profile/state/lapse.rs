//! Expiry in a profile: reservations lapse, answered keys and old history are dropped, vectors shrink.

use std::collections::BTreeSet;

use smallvec::SmallVec;

use crate::keys::CapKey;
use crate::limits::{OLDER_PER_PROFILE, RETENTION_MS};
use crate::profile::apply::draft::Draft;
use crate::profile::command::{Counted, DecisionId, TakeAccount};
use crate::profile::ledger::contribution::contribution;
use crate::profile::ledger::expired_orders::{ExpiredOrders, OrderMark};
use crate::profile::ledger::facts::OrderFacts;
use crate::profile::ledger::facts::{Unit, UnitState};
use crate::profile::ledger::offer_facts::{OutcomeFact, PropositionId};
use crate::profile::packed::fact_list::Marks;
use crate::profile::packed::impressions::Impressions;
use crate::profile::state::merges::unlink;
use crate::profile::state::metrics::Feed;
use crate::profile::state::{Exposure, InteractionHistory, Lapsed, Profile, Reservation, Used};
use crate::profile::store::access::StateReader;
use crate::time::Timestamp;

impl Profile {
    /// Removes the data that has expired by the draft's time. Units of expired reservations return to their accounts.
    pub(crate) fn lapse<L: StateReader>(&mut self, draft: &mut Draft<'_, L>) {
        let now = draft.now();
        if self.visitor.is_some() {
            self.unpack_opt_outs();
        }
        // An id's own opt-outs outlast its link.
        if self.check_active(now).is_ok() {
            unlink(self, now);
        }
        self.trim_history(now, RETENTION_MS);
        let Some(interactions) = self.interactions.as_mut() else { return };
        interactions.give_back(draft, |held| held.expires_at <= now);
        interactions.policy_holds.retain(|hold| now < hold.expires_at);
        interactions.code_holds.retain(|hold| now < hold.expires_at);
        interactions.keyed.lapse(now);
        interactions.pages.retain(|given| now < given.until);
        interactions.lapse_orders(now);
        if let Some(expired) = interactions.offers.lapse(now) {
            interactions.settle(expired.iter().flat_map(OutcomeFact::occurrences));
            interactions.prune_lapsed();
        }
        interactions.cap_uses.retain(|use_of| match &use_of.used {
            Used::Lifetime(_) => true,
            Used::Calendar(span, _) => now < span.until,
            Used::Rolling(times) => times.last().is_some_and(|last| now.since_ms(*last) < RETENTION_MS),
        });

        interactions.metrics.lapse(now);
        interactions.experiments.lapse(now);
        interactions.merges.lapse(now);
        interactions.ghosts.retain(|(_, at)| now.since_ms(*at) < RETENTION_MS);
        if interactions.mandatory.as_ref().is_some_and(|(day, _)| day.until <= now) {
            interactions.mandatory = None;
        }
        self.prune_buckets(now);
    }

    /// Removes the expired reservations and policy holds from a copy of a profile that is shown to a caller. The stored
    /// profile may keep them until its next command.
    pub fn hide_expired_reservations(&mut self, now: Timestamp) {
        let Some(interactions) = self.interactions.as_mut() else { return };
        let expired = interactions.reservations.take(|held| held.expires_at <= now);
        interactions.note_lapsed(&expired);
        interactions.policy_holds.retain(|hold| now < hold.expires_at);
    }

    /// Returns the next time when a tick must visit the profile: to return units, or to drop keys, experiments, merge
    /// records or an expired visitor. The value was computed by the last [`Profile::tidy`]. O(1).
    pub(crate) fn due(&self) -> Option<Timestamp> {
        self.interactions.as_ref().and_then(|interactions| interactions.due.0).into_iter().chain(self.expiry()).min()
    }

    /// Adds an impression. It takes the category of the offer's later impressions, and passes its own to the earlier ones.
    pub(crate) fn expose(&mut self, seen: Exposure) {
        let is_own = |known: &Exposure| known.offer == seen.offer;
        let is_elsewhere = |known: &Exposure| is_own(known) && known.category() != seen.category();
        let is_newest = self.exposures.last_at().is_none_or(|last| last <= seen.at());
        let has_nothing_to_pass = is_newest && seen.category().is_none();
        if has_nothing_to_pass || !self.exposures.kinds().any(|kind| is_elsewhere(&kind.last)) {
            return self.exposures.insert(seen);
        }

        let later = self.exposures.since(seen.at().plus_ms(1)).filter(is_own).filter_map(|known| known.category());
        let category = later.last().or(seen.category());
        let must_move = |known: &Exposure| is_own(known) && known.at() <= seen.at() && known.category() != category;
        if category.is_some() && self.exposures.of_offer(seen.offer).any(|known| must_move(&known)) {
            let moved = |known: Exposure| if must_move(&known) { known.in_category(category) } else { known };
            self.exposures = self.exposures.iter().map(moved).collect();
        }
        self.exposures.insert(seen.in_category(category));
    }

    /// Removes one imported impression, also from the totals of old ones.
    pub(crate) fn retract_imported(&mut self, gone: Exposure) {
        // A later impression may have moved it to another category.
        let sought = gone.imported().in_category(None);
        if self.exposures.remove(gone.at(), |seen| seen.in_category(None) == sought).is_none() {
            self.interactions.get_or_insert_default().unfold(&totals_of(&gone), 1);
        }
    }

    /// Frees unused memory, including an empty interaction history, and computes the profile's next due time.
    pub(crate) fn tidy(&mut self) {
        self.rows.shrink_to_fit();
        self.tidy_suppression();
        if let Some(interactions) = self.interactions.as_mut() {
            if **interactions == InteractionHistory::default() {
                self.interactions = None;
            } else {
                interactions.shrink(&self.exposures);
            }
        }
        self.note_due();
        self.pack_opt_outs();
    }

    /// Computes the profile's next due time, which is not stored.
    pub(crate) fn note_due(&mut self) {
        if let Some(interactions) = self.interactions.as_mut() {
            interactions.due.0 = interactions.find_due();
        }
    }

    /// Returns true if the profile holds no data and no opt-outs.
    pub(crate) fn is_empty(&self) -> bool {
        !self.has_data() && self.opt_outs().is_empty()
    }

    /// Returns true if the profile holds any data other than a visitor's packed opt-outs. That a customer was written is data too.
    pub(crate) fn has_data(&self) -> bool {
        self.interactions.is_some()
            || self.visitor.is_none() && self.was_written()
            || !(self.attributes.is_empty()
                && self.segments.is_empty()
                && self.rows.is_empty()
                && self.exposures.is_empty())
    }

    /// Returns the time of the oldest impression, outcome, event, import or key that `trim_history` can drop.
    pub fn history_start(&self) -> Option<Timestamp> {
        let can_fold = self.interactions.as_ref().is_none_or(|history| history.can_fold());
        let impression = self.exposures.first_at().filter(|_| can_fold);
        let outcome = self.outcomes().first().map(|outcome| outcome.at);
        let event = self.interactions.as_ref().and_then(|history| history.events.start());
        let import = self.interactions.as_ref().and_then(|history| history.receipts.start());
        let key = self.interactions.as_ref().and_then(|history| history.call_keys.0.start());
        [impression, outcome, event, import, key].into_iter().flatten().min()
    }

    /// Drops outcomes and events that are at least `age_ms` old, and replaces impressions of that age with totals.
    /// An impression stays if its totals have no room.
    pub(crate) fn trim_history(&mut self, now: Timestamp, age_ms: i64) {
        if let Some(interactions) = &mut self.interactions {
            let is_old = |at: Timestamp| now.since_ms(at) >= age_ms;
            if interactions.outcomes.first().is_some_and(|outcome| is_old(outcome.at)) {
                interactions.outcomes.retain(|outcome| !is_old(outcome.at));
            }
            if interactions.impression_values.first().is_some_and(|(seen, _)| is_old(seen.at())) {
                interactions.impression_values.retain(|(seen, _)| !is_old(seen.at()));
            }
            interactions.events.trim(now, age_ms);
            interactions.trim_call_keys(now, age_ms);
            interactions.trim_receipts(now, age_ms);
        }
        if self.exposures.first_at().is_none_or(|first| now.since_ms(first) < age_ms) {
            return;
        }
        let interactions = self.interactions.get_or_insert_default();
        let through = Timestamp(now.0.saturating_sub(age_ms));
        self.exposures.remove_through(through, |seen| interactions.fold(&totals_of(seen), 1, seen.at()));
        self.prune_answered();
    }

    /// Drops the last positive outcomes of offers that have no impression left, because they no longer affect fatigue.
    pub(crate) fn prune_answered(&mut self) {
        let Some(interactions) = self.interactions.as_mut() else { return };
        let shown: BTreeSet<_> = self.exposures.kinds().map(|kind| kind.last.offer).collect();
        interactions.answered.retain(|(offer, _)| shown.contains(offer));
    }
}

impl InteractionHistory {
    /// Drops the expired orders. A line that is stored as an order without an id loses its key at the same time.
    fn lapse_orders(&mut self, now: Timestamp) {
        let expired = self.orders.take_expired(now);
        self.settle_orders(&expired, now);

        let lines = BTreeSet::from_iter(expired.iter().filter(|order| order.id.is_empty()).map(|order| order.hash));
        if !lines.is_empty() {
            self.expire_receipts(now, |effects| effects.own_order().is_some_and(|hash| lines.contains(&hash)));
        }
    }

    /// Notes that the facts of these orders are gone. What they have counted stays counted, and no refund can lower it any more.
    pub(crate) fn settle_orders(&mut self, expired: &[OrderFacts], now: Timestamp) {
        let mut counted = Vec::new();
        for order in expired {
            let metrics = contribution(order).metrics;
            let is_in_metric = metrics.iter().any(|(feed, at)| feed.window.still_counts(*at, now));
            let is_in_cap = order.units.iter().any(|unit| unit.counts_in_profile(now));
            counted.extend(OrderMark::of(order).filter(|_| is_in_metric || is_in_cap));
            self.settle(metrics);
        }
        self.expired_orders.take_in(&ExpiredOrders::new(counted, None));
    }

    /// Notes that these occurrences can no longer change, because their facts are gone.
    fn settle(&mut self, occurrences: impl IntoIterator<Item = (Feed, Timestamp)>) {
        occurrences.into_iter().for_each(|(feed, _)| self.metrics.settle(&feed));
    }

    fn find_due(&self) -> Option<Timestamp> {
        // Other reservations and policy holds limit only this profile, and stop counting at their expiry without a tick.
        let global = self.reservations.iter().filter(|held| matches!(held.account, TakeAccount::Global { .. }));
        let held = global.map(|held| held.expires_at);
        let keyed = self.keyed.iter().map(|keyed| keyed.until);
        let marks = self.pages.iter().map(|given| given.until).chain(self.orders.due());
        held.chain(self.code_holds.iter().map(|hold| hold.expires_at))
            .chain(marks)
            .chain(keyed)
            .chain(self.offers.due())
            .chain(self.experiments.due())
            .chain(self.merges.due())
            .min()
    }

    /// Returns true if the totals of old impressions have room for any impression.
    fn can_fold(&self) -> bool {
        self.older.len() + TOTALS_PER_IMPRESSION <= OLDER_PER_PROFILE
    }

    /// Adds `count` impressions from the time `at` to these totals, which are all dated at the latest impression's time.
    /// Returns false, and changes nothing, if a new total has no room.
    pub(crate) fn fold(&mut self, totals: &[Counted], count: u32, at: Timestamp) -> bool {
        let place =
            |older: &[(Counted, u32)], counted: &Counted| older.binary_search_by_key(counted, |(what, _)| *what);
        let missing = totals.iter().filter(|counted| place(&self.older, counted).is_err()).count();
        if self.older.len() + missing > OLDER_PER_PROFILE {
            return false;
        }

        self.older_until = self.older_until.max(at);
        for counted in totals {
            match place(&self.older, counted) {
                Ok(index) => self.older[index].1 = self.older[index].1.saturating_add(count),
                Err(index) => self.older.insert(index, (*counted, count)),
            }
        }
        true
    }

    /// Undoes [`InteractionHistory::fold`].
    pub(crate) fn unfold(&mut self, totals: &[Counted], count: u32) {
        self.older.retain_mut(|(counted, known)| {
            if totals.contains(counted) {
                *known = known.saturating_sub(count);
            }
            *known > 0
        });
    }

    /// Drops the lapsed reservations of decisions that the profile no longer has.
    pub(crate) fn prune_lapsed(&mut self) {
        if !self.lapsed.is_empty() {
            let known: BTreeSet<DecisionId> = self.offers.propositions().iter().map(|known| known.decision).collect();
            self.lapsed.extract(|lapsed| !known.contains(&lapsed.decision));
        }
    }

    /// Cancels the matching reservations and frees their units. Returns the number canceled. A later outcome that
    /// needed one of the reservations is marked as late.
    pub(crate) fn give_back<L: StateReader>(
        &mut self,
        draft: &mut Draft<'_, L>,
        goes: impl Fn(&Reservation) -> bool,
    ) -> usize {
        let released = self.reservations.take(goes);
        released.iter().for_each(|held| draft.give_back(held.account));
        self.note_lapsed(&released);
        released.len()
    }

    /// Records that reservations ended unused, if their decisions can still get outcomes.
    pub(crate) fn note_lapsed(&mut self, ended: &[Reservation]) {
        let answerable = ended.iter().filter(|held| self.offers.has_decision(held.decision));
        self.lapsed.extend(answerable.map(|held| Lapsed { decision: held.decision, rank: held.rank, cap: held.cap }));
    }

    /// Returns the caps whose reservations for a proposition have ended unused.
    pub(crate) fn lapsed_caps(&self, (decision, rank): PropositionId) -> impl Iterator<Item = CapKey> {
        let candidates = self.lapsed.candidates(Marks::of_decision(decision)).map(|(_, lapsed)| lapsed);
        candidates.filter(move |lapsed| (lapsed.decision, lapsed.rank) == (decision, rank)).map(|lapsed| lapsed.cap)
    }

    /// Releases the reservations, policy holds and page entries of a decision's unshown propositions. Empty `ranks`
    /// means all ranks. Returns the number of reservations released.
    pub(crate) fn release<L: StateReader>(
        &mut self,
        draft: &mut Draft<'_, L>,
        decision: DecisionId,
        ranks: &[u16],
    ) -> usize {
        let joined = self.offers.outcomes().iter().filter_map(OutcomeFact::proposition);
        let shown: BTreeSet<u16> = joined.filter(|(of, _)| *of == decision).map(|(_, rank)| rank).collect();
        let goes = |of: DecisionId, rank: u16| {
            of == decision && (ranks.is_empty() || ranks.contains(&rank)) && !shown.contains(&rank)
        };
        self.offers.release(decision, |rank| goes(decision, rank));
        self.policy_holds.retain(|hold| !goes(hold.decision, hold.rank));
        self.pages.retain(|given| !goes(given.decision, given.rank));
        self.give_back(draft, |held| goes(held.decision, held.rank))
    }

    fn shrink(&mut self, impressions: &Impressions) {
        self.older.shrink_to_fit();
        self.impression_values.shrink_to_fit();
        self.outcomes.shrink_to_fit();
        self.cap_uses.shrink_to_fit();
        self.reservations.shrink_to_fit();
        self.policy_holds.shrink_to_fit();
        self.opt_outs.shrink_to_fit();
        self.answered.shrink_to_fit();
        self.ghosts.shrink_to_fit();
        self.keyed.shrink_to_fit();
        self.pages.shrink_to_fit();
        self.codes.shrink_to_fit();
        self.code_holds.shrink_to_fit();
        self.receipts.shrink_to_fit(impressions);
        self.write_times.shrink_to_fit();
        self.metrics.shrink_to_fit();
        self.experiments.shrink_to_fit();
    }
}

impl Unit {
    /// Returns true if a profile cap counts this unit at the time `now`.
    fn counts_in_profile(&self, now: Timestamp) -> bool {
        let TakeAccount::Profile { window, .. } = self.account else { return false };
        self.state == UnitState::Taken && window.still_counts(self.at, now)
    }
}

const TOTALS_PER_IMPRESSION: usize = 6;

/// Returns the totals of old impressions that count `seen`.
fn totals_of(seen: &Exposure) -> SmallVec<Counted, TOTALS_PER_IMPRESSION> {
    let always = [
        Counted::All,
        Counted::Offer(seen.offer),
        Counted::Creative(seen.creative),
        Counted::Channel(seen.channel),
        Counted::Placement(seen.placement()),
    ];
    always.into_iter().chain(seen.category().map(Counted::Category)).collect()
}
