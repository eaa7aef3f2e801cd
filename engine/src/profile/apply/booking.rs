//! Keeps counters equal to what the facts contribute: each change of an order books *after − before* (docs/adr/0079).

use std::collections::{BTreeMap, BTreeSet};

use crate::catalog::outcomes::{CONVERSION, REDEMPTION};
use crate::collections::SortDyn;
use crate::keys::{CapKey, Micros, OfferKey};
use crate::profile::apply::draft::Draft;
use crate::profile::command::TakeAccount;
use crate::profile::command::trust::Trust;
use crate::profile::ledger::contribution::{Contribution, Line, contribution};
use crate::profile::ledger::facts::{Claim, OrderFacts, Unit, UnitState};
use crate::profile::ledger::offer_facts::OutcomeFact;
use crate::profile::records::{LoggedOutcome, Origin, OutcomeKind};
use crate::profile::state::InteractionHistory;
use crate::profile::store::access::StateReader;
use crate::time::{Day, Timestamp};

/// A change of one order's facts.
pub(super) struct Change {
    /// The versions of the order that are counted now. A merge has up to two.
    pub(super) before: Vec<OrderFacts>,
    pub(super) after: OrderFacts,
    /// The new claims whose units are taken already, each with the money that they have cost.
    pub(super) spend: Vec<(Claim, Micros)>,
}

impl<L: StateReader> Draft<'_, L> {
    /// Stores the changes, each of another order, and updates every counter. Returns the records that update the
    /// reports, for the caller to log. O(orders + changed facts).
    pub(super) fn book(&mut self, history: &mut InteractionHistory, mut changes: Vec<Change>) -> Vec<LoggedOutcome> {
        let now = self.now();
        let mut records = Vec::new();
        let mut freed = Vec::new();
        for Change { before, after: order, spend } in &mut changes {
            let before: Vec<Contribution> = before.iter().map(contribution).collect();
            let after = contribution(order);
            self.has_stale_extremes |= history.update_counters(&before, &after, now);

            let mut own = report_changes(&before, &after, self.day);
            for &(claim, spend) in spend.iter() {
                let is_own = |record: &&mut LoggedOutcome| {
                    (record.dimensions.offer, record.kind) == (claim.shown.offer, OutcomeKind::Reported(claim.outcome))
                };
                match own.iter_mut().find(is_own) {
                    Some(record) => record.spend.0 = record.spend.0.saturating_add(spend.0),
                    None => add_spend(
                        &mut own,
                        order.live_claims(),
                        (claim.shown.offer, claim.origin.source),
                        spend,
                        self.day,
                    ),
                }
            }

            let (taken, surplus) = self.settle_units(history, order, &after);
            for (unit, cost) in taken {
                add_spend(&mut own, order.live_claims(), (unit.offer, unit.source), cost, self.day);
            }
            records.push(own);
            freed.push(surplus);
        }
        history.orders.put(changes.iter().map(|change| &change.after));

        history.pass_on(&mut freed);
        for ((change, own), units) in changes.iter().zip(&mut records).zip(freed) {
            for unit in units {
                let returned = self.return_unit(history, unit.cap, unit.account, unit.at);
                let claims = [&change.after].into_iter().chain(&change.before).flat_map(OrderFacts::live_claims);
                add_spend(own, claims, (unit.offer, unit.source), Micros(-returned.0), self.day);
            }
            own.iter_mut().for_each(|record| record.order = Some(change.after.id.as_str().into()));
        }

        records.concat()
    }

    /// Leaves the order with the units that it needs. Returns the units that were taken with their cost, and those that it gives up.
    fn settle_units(
        &mut self,
        history: &mut InteractionHistory,
        order: &mut OrderFacts,
        needs: &Contribution,
    ) -> (Vec<(Unit, Micros)>, Vec<Unit>) {
        let mut taken = Vec::new();
        let mut surplus = Vec::new();
        let mut seen = BTreeMap::<CapKey, usize>::new();

        // Of several redemptions, the refunded one gives up its unit, which can lie in another period.
        let standing = if order.is_redemption() { order.standing_redemptions() } else { Vec::new() };
        let times = Vec::from_iter(standing.iter().map(|report| report.at));
        let is_standing = |unit: &Unit| matches!(unit.account, TakeAccount::Profile { .. }) && times.contains(&unit.at);
        order.units.sort_dyn_by_key(|unit| (!is_standing(unit), unit.state, unit.at));

        let is_spare = |unit: &Unit| unit.is_unclaimed(order) || order.has_line_for(unit);
        let mut unclaimed: Vec<Unit> = order.units.iter().copied().filter(is_spare).collect();
        order.units.retain(|unit| !unclaimed.contains(unit));
        unclaimed.extend(order.remove_repeated_units());
        surplus.extend(unclaimed.into_iter().filter(|unit| unit.state == UnitState::Taken));

        order.units.retain_mut(|unit| {
            let number = *seen.entry(unit.cap).and_modify(|count| *count += 1).or_insert(1);
            let needed = match unit.account {
                TakeAccount::Profile { .. } | TakeAccount::Global { .. } if unit.is_kept => needs.kept_units,
                TakeAccount::Profile { .. } => needs.profile_units,
                TakeAccount::Global { .. } => needs.global_units,
            };

            if number > needed {
                surplus.extend((unit.state == UnitState::Taken).then_some(*unit));
                unit.state = UnitState::Idle;
            } else if unit.state == UnitState::Idle {
                let cost = self.take_idle_unit(history, unit);
                unit.state = if cost.is_some() { UnitState::Taken } else { UnitState::Refused };
                taken.extend(cost.map(|cost| (*unit, cost)));
                self.note_demand(unit.offer, unit.account, cost.is_some());
            }
            number <= needs.kept_units
        });
        (taken, surplus)
    }

    /// Counts an order that was imported, or that stands again. A strict global cap counts it only if escrow has a unit.
    /// Returns the money that a running budget has paid; `None` if the cap does not count the order.
    pub(super) fn take_idle_unit(&mut self, history: &mut InteractionHistory, unit: &mut Unit) -> Option<Micros> {
        let now = self.now();
        match unit.account {
            TakeAccount::Profile { window, .. } => {
                let can_count = window.still_counts(unit.at, now) && history.can_count(unit.cap, window);
                if can_count {
                    history.count_use(unit.cap, window, unit.at);
                }
                can_count.then_some(Micros(0))
            }
            TakeAccount::Global { account, amount } => {
                let held = self.account(self.account_counting(account, unit.at))?;
                unit.at = held.spend_again(amount, unit.at, now)?;
                Some(if held.is_running(unit.at, now) { unit.account.spend() } else { Micros(0) })
            }
        }
    }

    /// Returns a unit to its cap. Returns the money that a budget got back.
    pub(super) fn return_unit(
        &mut self,
        history: &mut InteractionHistory,
        cap: CapKey,
        account: TakeAccount,
        at: Timestamp,
    ) -> Micros {
        match account {
            TakeAccount::Profile { window, .. } => {
                if !history.has_forgotten_use(cap, window, at) {
                    history.uncount_use(cap, at);
                }
                Micros(0)
            }
            TakeAccount::Global { account, amount } => {
                let amount = self.refund_units(account, amount, at);
                TakeAccount::Global { account, amount }.spend()
            }
        }
    }
}

impl InteractionHistory {
    /// Returns the spent units of global caps that a refund or a withdrawal can return, each with the time at which it counts.
    pub fn returnable_units(&self) -> impl Iterator<Item = (TakeAccount, Timestamp)> {
        let taken = self.orders.iter().flat_map(|order| order.units).filter(|unit| unit.state == UnitState::Taken);
        let of_outcomes = self.offers.outcomes().iter().flat_map(OutcomeFact::spent_units);
        let all = taken.map(|unit| (unit.account, unit.at)).chain(of_outcomes);
        all.filter(|(unit, _)| matches!(unit, TakeAccount::Global { .. }))
    }

    /// Detaches all reservations, loans, orders and outcomes from the units of global caps. Confirming a reservation then
    /// uses no unit, and a release, a refund or a withdrawal returns none.
    pub(crate) fn forfeit_units(&mut self) {
        self.merges.forfeit_loans();
        self.reservations.iter_mut().for_each(|held| held.account.forfeit());
        self.offers.outcomes.rewrite(|outcomes| outcomes.iter_mut().for_each(OutcomeFact::forfeit_units));

        let mut orders: Vec<_> = self.orders.iter().filter(|order| order.accounts().next().is_some()).collect();
        for order in &mut orders {
            order.units.retain(|unit| matches!(unit.account, TakeAccount::Profile { .. }));
        }
        self.orders.put(&orders);
    }

    /// Books a difference in outcomes, experiments and metrics. Returns true if a metric lost its minimum or maximum.
    fn update_counters(&mut self, before: &[Contribution], after: &Contribution, now: Timestamp) -> bool {
        let (removed, added) = difference(before, after, |counts| &counts.outcomes);
        removed.into_iter().for_each(|outcome| self.retract_outcome(outcome));
        for outcome in added {
            self.insert_outcome(*outcome);
        }

        let (removed, added) = difference(before, after, |counts| &counts.reactions);
        removed.into_iter().for_each(|&(experiment, reaction)| self.experiments.retract(experiment, reaction));
        added.into_iter().for_each(|&(experiment, reaction)| self.experiments.count(experiment, reaction));

        let (removed, added) = difference(before, after, |counts| &counts.metrics);
        let mut has_lost_extreme = false;
        for (feed, at) in removed.into_iter().filter(|(feed, at)| feed.window.contains(*at, now)) {
            has_lost_extreme |= self.metrics.retract(feed, *at);
        }
        for (feed, at) in added.into_iter().filter(|(feed, at)| feed.window.contains(*at, now)) {
            self.metrics.feed_unsettled(feed, *at);
        }
        has_lost_extreme
    }

    /// Computes the minimums and maximums of metrics again from the facts. O(facts).
    pub(super) fn restore_extremes(&mut self) {
        let counted = self.orders.iter().flat_map(|order| contribution(&order).metrics);
        let outcomes = self.offers.all_outcomes();
        let counted = counted.chain(self.receipts.occurrences()).chain(outcomes.flat_map(OutcomeFact::occurrences));
        self.metrics.restore_extremes(counted.map(|(feed, _)| feed));
    }

    /// Gives freed units to later orders that their caps have refused, and removes those units from `freed`.
    pub(super) fn pass_on(&mut self, freed: &mut [Vec<Unit>]) {
        let mut donors: Vec<_> = freed.iter_mut().filter(|units| !units.is_empty()).collect();
        if donors.is_empty() {
            return;
        }

        let mut heirs = Vec::new();
        for mut order in self.orders.over_cap() {
            let mut inherits = false;
            for lacking in order.units.iter_mut().filter(|unit| unit.state == UnitState::Refused) {
                let fits = |unit: &Unit| unit.can_replace(lacking);
                let found = donors.iter_mut().find_map(|units| {
                    let place = units.iter().position(fits)?;
                    Some(units.remove(place))
                });
                if let Some(unit) = found {
                    *lacking = unit;
                    inherits = true;
                }
            }
            heirs.extend(inherits.then_some(order));
        }
        self.orders.put(&heirs);
    }
}

impl OrderFacts {
    /// Removes and returns the further units that one of several redemptions has of a profile cap, from its other reports.
    /// They would take the place of another redemption's unit.
    fn remove_repeated_units(&mut self) -> Vec<Unit> {
        if !self.has_several_redemptions() {
            return Vec::new();
        }

        let mut allowed = BTreeMap::<Timestamp, usize>::new();
        for facts in self.redemptions() {
            let times = BTreeSet::from_iter(facts.iter().map(|fact| fact.at));
            times.into_iter().for_each(|at| *allowed.entry(at).or_default() += 1);
        }

        let mut seen = BTreeMap::<(CapKey, Timestamp), usize>::new();
        let is_repeated = |unit: &mut Unit| {
            let number = *seen.entry((unit.cap, unit.at)).and_modify(|count| *count += 1).or_insert(1);
            matches!(unit.account, TakeAccount::Profile { .. })
                && allowed.get(&unit.at).is_some_and(|most| number > *most)
        };
        self.units.extract_if(.., is_repeated).collect()
    }
}

impl Unit {
    /// Returns true if no claim could need the unit, or if each is withheld or waits. Global caps see only live claims.
    fn is_unclaimed(&self, order: &OrderFacts) -> bool {
        let seen =
            order.reports().filter(|report| report.is_live() || matches!(self.account, TakeAccount::Profile { .. }));
        let mut claims = seen.filter_map(|report| report.claim).filter(|claim| claim.shown.offer == self.offer);
        let may_return =
            order.withheld.iter().chain(&order.candidates).any(|known| known.claim.shown.offer == self.offer);
        claims.all(|claim| may_return && claim.is_withheld())
    }

    /// Returns true if this unit of an earlier order lies in the same period of the same cap as the one that is `lacking`.
    fn can_replace(&self, lacking: &Unit) -> bool {
        let is_same_period = match (self.account, lacking.account) {
            (TakeAccount::Profile { window, .. }, _) => window.still_counts(self.at, lacking.at),
            (TakeAccount::Global { account, .. }, TakeAccount::Global { account: other, .. }) => account == other,
            (TakeAccount::Global { .. }, TakeAccount::Profile { .. }) => false,
        };
        self.cap == lacking.cap && self.at <= lacking.at && is_same_period
    }
}

/// Returns the items of `part` that only `before` has, and those that only `after` has.
fn difference<'a, T: PartialEq>(
    before: &'a [Contribution],
    after: &'a Contribution,
    part: fn(&Contribution) -> &Vec<T>,
) -> (Vec<&'a T>, Vec<&'a T>) {
    let mut removed = Vec::new();
    let mut added: Vec<&T> = part(after).iter().collect();
    for item in before.iter().flat_map(part) {
        match added.iter().position(|other| *other == item) {
            Some(place) => _ = added.remove(place),
            None => removed.push(item),
        }
    }
    (removed, added)
}

/// Returns the records whose sums turn the report lines of `before` into those of `after`.
fn report_changes(before: &[Contribution], after: &Contribution, day: Day) -> Vec<LoggedOutcome> {
    let added = after.lines.iter().map(|line| (line, 1_i64));
    let removed = before.iter().flat_map(|counts| &counts.lines).map(|line| (line, -1));
    let mut changes = BTreeMap::new();
    for (line, sign) in added.chain(removed) {
        let claim = line.claim;
        let key = (line.refund, claim.shown, claim.outcome, claim.proposition, claim.uncounted, claim.origin);
        let (_, count, revenue) = changes.entry(key).or_insert((line, 0_i64, 0_i64));
        *count += sign;
        *revenue = revenue.saturating_add(line.revenue.0.saturating_mul(sign));
    }

    let unlinked = |Line { claim, refund, .. }: &Line| (*refund, claim.subject(), claim.uncounted, claim.origin);
    let mut records = Vec::new();
    for &(line, mut count, mut revenue) in changes.values() {
        // A count that cannot be withdrawn stays where it is when its link moves. Only its revenue follows.
        let alike = changes.values().filter(|(other, ..)| unlinked(other) == unlinked(line));
        if count > 0
            && kind_of(line, -1) == OutcomeKind::Correction
            && alike.map(|(_, count, _)| count).sum::<i64>() <= 0
        {
            count = 0;
        }

        let Line { claim, value, client_time, .. } = *line;
        let mut record = LoggedOutcome::new(claim.origin, kind_of(line, count), claim.shown, claim.proposition);
        record.day = day;
        if count > 0 {
            record = LoggedOutcome { value, client_time, uncounted: claim.uncounted, ..record };
        }

        let times = if record.kind == OutcomeKind::Correction { i64::from(revenue != 0) } else { count.abs() };
        for _ in 0..times {
            records.push(LoggedOutcome { revenue: Micros(std::mem::take(&mut revenue)), ..record.clone() });
        }
    }
    records
}

/// Returns the type of the records that change the count of a line by `count`.
fn kind_of(line: &Line, count: i64) -> OutcomeKind {
    let is_withdrawn = count < 0 && line.claim.uncounted.is_none();
    match (line.refund, line.claim.outcome) {
        (0, outcome) if count > 0 => OutcomeKind::Reported(outcome),
        (1.., REDEMPTION) if count > 0 => OutcomeKind::RedemptionRefund,
        (1.., _) if count > 0 => OutcomeKind::Refund,
        (0, CONVERSION) if is_withdrawn => OutcomeKind::WithdrawnConversion,
        (1.., _) if is_withdrawn => OutcomeKind::WithdrawnRefund,
        (_, _) => OutcomeKind::Correction,
    }
}

/// Adds a change of a budget to the last record of an offer and a source, or else to a new correction.
fn add_spend(
    records: &mut Vec<LoggedOutcome>,
    mut claims: impl Iterator<Item = Claim>,
    (offer, source): (OfferKey, Trust),
    spend: Micros,
    day: Day,
) {
    if spend.0 == 0 {
        return;
    }

    let is_of_unit = |record: &LoggedOutcome| record.dimensions.offer == offer && record.origin.source == source;
    if let Some(record) = records.iter_mut().rfind(|record| is_of_unit(record)) {
        record.spend.0 = record.spend.0.saturating_add(spend.0);
    } else if let Some(claim) = claims.find(|claim| claim.shown.offer == offer) {
        let origin = Origin { source, ..claim.origin };
        let correction = LoggedOutcome::new(origin, OutcomeKind::Correction, claim.shown, claim.proposition);
        records.push(LoggedOutcome { day, spend, ..correction });
    }
}
