//! Moves an outcome's counts when its link moves, because it has the channel, placement and creative of its proposition.

use std::sync::Arc;

use crate::catalog::outcomes::IMPRESSION;
use crate::keys::{CapKey, Micros, OutcomeKey};
use crate::profile::apply::Responded;
use crate::profile::apply::draft::Draft;
use crate::profile::command::planning::Occurrence;
use crate::profile::command::{CapTake, TakeAccount};
use crate::profile::ledger::facts::{Basis, OrderFacts, Unit, UnitState};
use crate::profile::ledger::offer_facts::{Booked, OutcomeFact, PropositionId};
use crate::profile::records::{Dimensions, LoggedOutcome, Origin, OutcomeKind};
use crate::profile::state::metrics::Feed;
use crate::profile::state::{Exposure, InteractionHistory, Profile};
use crate::profile::store::access::{ProfileId, StateReader};
use crate::time::Timestamp;

/// The caps and the metrics that count an occurrence in only one of two places.
struct Difference {
    lost_caps: Vec<CapKey>,
    gained_caps: Vec<CapTake>,
    /// The offer's caps that have `returnOnRefund: false`.
    kept_caps: Vec<CapKey>,
    lost_feeds: Vec<Feed>,
    gained_feeds: Vec<Feed>,
}

/// An outcome or an implied impression that changes its place.
#[derive(Clone, Copy)]
pub(in crate::profile::apply) struct Move {
    pub(in crate::profile::apply) from: Occurrence,
    pub(in crate::profile::apply) to: Dimensions,
    pub(in crate::profile::apply) origin: Origin,
    pub(in crate::profile::apply) revenue: Micros,
    pub(in crate::profile::apply) is_implied: bool,
}

fn has_series(feeds: &[Feed], feed: &Feed) -> bool {
    feeds.iter().any(|known| known.series() == feed.series())
}

fn spend_of(accounts: impl Iterator<Item = TakeAccount>) -> Micros {
    Micros(accounts.fold(0, |sum: i64, account| sum.saturating_add(account.spend().0)))
}

impl Difference {
    /// Changes the metrics that have counted an occurrence. Returns those that it has lost, and those that it has gained.
    fn apply_to(&self, feeds: &mut Vec<Feed>) -> [Vec<Feed>; 2] {
        let lost = Vec::from_iter(feeds.extract_if(.., |feed| has_series(&self.lost_feeds, feed)));
        let gained = Vec::from_iter(self.gained_feeds.iter().filter(|feed| !has_series(feeds, feed)).cloned());
        feeds.extend(gained.iter().cloned());
        [lost, gained]
    }
}

impl<L: StateReader> Draft<'_, L> {
    fn difference(&mut self, from: Occurrence, to: Dimensions) -> Difference {
        let old = self.current_plan(from, &[], &[]);
        let new = self.current_plan(Occurrence { shown: to, ..from }, &[], &[]);
        let lacks = |caps: &[CapTake], unit: &CapTake| caps.iter().all(|known| known.cap != unit.cap);

        Difference {
            lost_caps: old.caps.iter().filter(|unit| lacks(&new.caps, unit)).map(|unit| unit.cap).collect(),
            gained_caps: new.caps.iter().filter(|unit| lacks(&old.caps, unit)).copied().collect(),
            lost_feeds: old.feeds.iter().filter(|feed| !has_series(&new.feeds, feed)).cloned().collect(),
            gained_feeds: new.feeds.iter().filter(|feed| !has_series(&old.feeds, feed)).cloned().collect(),
            kept_caps: new.kept_caps,
        }
    }

    /// Gives an outcome the place of the proposition `link`, and moves what it has counted. An order's claim follows later.
    pub(super) fn move_outcome(
        &mut self,
        id: &ProfileId,
        profile: &mut Profile,
        outcome: &mut OutcomeFact,
        link: Option<PropositionId>,
    ) {
        let at = outcome.shown.at();
        let shown = Dimensions::from(outcome.shown);
        let to;
        (to, outcome.inherited) = shown.linked(outcome.inherited, profile.offer_facts().place_of(shown.offer, link));
        if to == shown {
            return;
        }
        outcome.shown = to.at(at);

        if let Some(implied) = outcome.implied.as_mut().map(Arc::make_mut)
            && let Some(booked) = &mut implied.booked
        {
            let from = Occurrence::new(shown, IMPRESSION, None);
            let moved = Move { from, to, origin: implied.origin, revenue: Micros(0), is_implied: true };
            self.move_counts(id, profile, moved, (&mut implied.feeds, booked.at), Some((booked, link)));
        }

        let revenue = outcome.implied.as_ref().map_or(Micros(0), |implied| implied.revenue);
        if let Some(mut own) = outcome.own_count() {
            let from = Occurrence::new(shown, outcome.outcome, own.value);
            let moved = Move { from, to, origin: own.origin, revenue, is_implied: false };

            // A view that has confirmed an implied impression counts at the time of that impression.
            let counted_at = own.booked.as_ref().filter(|_| from.outcome == IMPRESSION).map_or(at, |booked| booked.at);
            let booked = own.booked.as_mut().map(|booked| (booked, link));
            self.move_counts(id, profile, moved, (&mut own.feeds, counted_at), booked);
            profile.move_record(from.outcome, at, (shown, to));
            outcome.set_own_count(&own);
        }
    }

    /// Moves an occurrence at time `at` in metrics. If it is booked, also moves it in reports, caps and the history.
    fn move_counts(
        &mut self,
        id: &ProfileId,
        profile: &mut Profile,
        moved: Move,
        (feeds, at): (&mut Vec<Feed>, Timestamp),
        booked: Option<(&mut Booked, Option<PropositionId>)>,
    ) {
        let now = self.now();
        let difference = self.difference(moved.from, moved.to);
        let [lost, gained] = difference.apply_to(feeds);

        let is_in_profile = booked.as_ref().is_none_or(|(booked, _)| booked.is_in_profile);
        if is_in_profile {
            let metrics = &mut profile.interactions.get_or_insert_default().metrics;
            for feed in lost.iter().filter(|feed| feed.window.contains(at, now)) {
                self.has_stale_extremes |= metrics.retract(feed, at);
            }
            gained
                .iter()
                .filter(|feed| feed.window.contains(at, now))
                .for_each(|feed| metrics.feed_unsettled(feed, at));
        }

        let Some((booked, link)) = booked else { return };
        if is_in_profile && moved.from.outcome == IMPRESSION {
            profile.move_exposure(moved.from.shown.at(at), moved.to);
        }
        self.move_booking(id, profile, moved, (booked, link));
    }

    /// Moves a booked occurrence to another row of the reports, and to the caps of its new placement.
    pub(in crate::profile::apply) fn move_booking(
        &mut self,
        id: &ProfileId,
        profile: &mut Profile,
        moved: Move,
        (booked, link): (&mut Booked, Option<PropositionId>),
    ) {
        if moved.from.shown == moved.to {
            return;
        }

        if booked.uncounted.is_none() {
            let withdrawal = OutcomeKind::withdrawal_of(moved.from.outcome);
            let is_counted = withdrawal != OutcomeKind::Correction;
            let kind = if is_counted { OutcomeKind::Reported(moved.from.outcome) } else { OutcomeKind::Correction };
            let spend = spend_of(booked.units.iter().map(|(_, account)| *account));
            self.log_both_rows(id, moved, (withdrawal, kind), spend);
        }

        let Difference { lost_caps, mut gained_caps, .. } = self.difference(moved.from, moved.to);
        let history = profile.interactions.get_or_insert_default();
        for (cap, account) in booked.units.extract_if(.., |(cap, _)| lost_caps.contains(cap)) {
            self.return_unit(history, cap, account, booked.at);
        }

        gained_caps.retain(|unit| booked.is_in_profile || matches!(unit.account, TakeAccount::Global { .. }));
        self.free_reservations(history, link, &gained_caps);
        for gained in &gained_caps {
            let mut unit = Unit::idle(moved.to.offer, gained, booked.at, moved.origin.source);
            let is_taken = self.take_idle_unit(history, &mut unit).is_some();
            self.note_demand(unit.offer, unit.account, is_taken);
            booked.is_over_cap |= !is_taken;
            booked.units.extend(is_taken.then_some((unit.cap, unit.account)));
        }
    }

    /// Frees the units that a proposition has reserved of these caps, because an outcome that it has gained takes its own.
    fn free_reservations(&mut self, history: &mut InteractionHistory, link: Option<PropositionId>, caps: &[CapTake]) {
        let is_gained = |cap| caps.iter().any(|unit| unit.cap == cap);
        for held in history.reservations.take(|held| Some((held.decision, held.rank)) == link && is_gained(held.cap)) {
            self.give_back(held.account);
        }
    }

    /// Logs a record for the old row and one for the new row. They name no proposition, because labels have their own records.
    fn log_both_rows(&mut self, id: &ProfileId, moved: Move, (old, new): (OutcomeKind, OutcomeKind), spend: Micros) {
        if old == OutcomeKind::Correction && spend.0 == 0 && moved.revenue.0 == 0 {
            return;
        }

        let records = [(old, moved.from.shown, -1), (new, moved.to, 1)].map(|(kind, shown, sign)| LoggedOutcome {
            day: self.day,
            is_implied: moved.is_implied,
            revenue: Micros(moved.revenue.0.saturating_mul(sign)),
            spend: Micros(spend.0.saturating_mul(sign)),
            ..LoggedOutcome::new(moved.origin, kind, shown, None)
        });
        self.log_outcomes(id, records.into(), Responded::default());
    }

    /// Gives the claim of the order's fact at `index` the place of the proposition `link`, with the metrics and the cap
    /// units of that place. The caller books the order.
    pub(super) fn move_claim(
        &mut self,
        id: &ProfileId,
        profile: &mut Profile,
        (order, index): (&mut OrderFacts, usize),
        link: Option<PropositionId>,
    ) {
        let report = &mut order.facts[index];
        let Some(claim) = &mut report.claim else { return };
        let from = Occurrence {
            follows_order: matches!(claim.basis, Basis::Redemption(_)),
            ..Occurrence::new(claim.shown, claim.outcome, report.message.amount.map(|amount| amount.value))
        };

        let offer = claim.shown.offer;
        claim.proposition = link;
        (claim.shown, claim.inherited) =
            claim.shown.linked(claim.inherited, profile.offer_facts().place_of(offer, link));
        if claim.shown == from.shown {
            return;
        }

        let difference = self.difference(from, claim.shown);
        difference.apply_to(&mut report.feeds);

        // A repeat has no units of its own.
        if claim.is_repeat() {
            return;
        }

        let history = profile.interactions.get_or_insert_default();
        let lost = order.units.extract_if(.., |unit| difference.lost_caps.contains(&unit.cap));
        for unit in lost.filter(|unit| unit.state == UnitState::Taken) {
            self.return_unit(history, unit.cap, unit.account, unit.at);
        }

        let taken = order.units.iter().filter(|unit| unit.offer == offer && unit.state == UnitState::Taken);
        let spend = spend_of(taken.map(|unit| unit.account));
        let moved = Move { from, to: claim.shown, origin: claim.origin, revenue: Micros(0), is_implied: false };
        self.log_both_rows(id, moved, (OutcomeKind::Correction, OutcomeKind::Correction), spend);

        self.free_reservations(history, link, &difference.gained_caps);
        for gained in &difference.gained_caps {
            if order.units.iter().all(|unit| unit.cap != gained.cap) {
                let is_kept = difference.kept_caps.contains(&gained.cap);
                order.units.push(Unit { is_kept, ..Unit::idle(offer, gained, report.at, claim.origin.source) });
            }
        }
    }
}

impl Profile {
    /// Changes the place of one live impression.
    fn move_exposure(&mut self, from: Exposure, to: Dimensions) {
        let is_meant = |seen: &Exposure| seen.identity() == from.identity() && !seen.is_imported();
        let moved = |seen: Exposure| to.at(seen.at()).in_category(seen.category());
        if let Some(seen) = self.exposures.remove(from.at(), is_meant) {
            self.exposures.insert(moved(seen));
        }

        let mut values = self.interactions.iter_mut().flat_map(|history| history.impression_values.iter_mut());
        if let Some((seen, _)) = values.find(|(seen, _)| is_meant(seen)) {
            *seen = moved(*seen);
        }
    }

    /// Changes the place of an outcome's entry in the history.
    fn move_record(&mut self, outcome: OutcomeKey, at: Timestamp, (from, to): (Dimensions, Dimensions)) {
        let records = self.interactions.iter_mut().flat_map(|history| history.outcomes.iter_mut());
        let mut alike = records.filter(|known| (known.at, known.offer, known.outcome) == (at, from.offer, outcome));
        let place = (from.channel, from.placement);

        if let Some(record) =
            alike.find(|known| (known.channel, known.placement) == place && !known.has_order && !known.repeat)
        {
            record.channel = to.channel;
            record.placement = to.placement;
        }
    }
}
