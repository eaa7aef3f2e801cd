//! Removes imported lines from their orders, and lets the remaining reports count in their place (docs/adr/0083).

use crate::keys::CapKey;
use crate::profile::apply::Responded;
use crate::profile::apply::booking::Change;
use crate::profile::apply::draft::Draft;
use crate::profile::apply::past::Stale;
use crate::profile::command::TakeAccount;
use crate::profile::command::planning::Occurrence;
use crate::profile::command::trust::Trust;
use crate::profile::ledger::facts::{Basis, Candidate, Claim, Fact, OrderFacts, Unit, UnitState};
use crate::profile::state::{InteractionHistory, Profile};
use crate::profile::store::access::{ProfileId, StateReader};
use crate::time::Timestamp;

/// The pending update of an order that has lost a line: its remaining reports may need cap units. A command makes this
/// update after all of its records, because it corrects a line by removing and adding it.
pub(super) struct Succession {
    /// The order before the command.
    before: OrderFacts,
    /// The reports that need a unit of a cap in a later period than that of the removed line.
    late_heirs: Vec<(Fact, CapKey)>,
}

impl Stale {
    fn succession_of(&mut self, order: &OrderFacts) -> &mut Succession {
        self.orders.entry(order.hash).or_insert_with(|| Succession { before: order.clone(), late_heirs: Vec::new() })
    }
}

impl<L: StateReader> Draft<'_, L> {
    /// Removes an imported fact from its order, with its units of `caps`. Returns false if the order has expired.
    pub(super) fn undo_fact(
        &mut self,
        history: &mut InteractionHistory,
        (hash, digest): (u64, u64),
        caps: &[CapKey],
        stale: &mut Stale,
    ) -> bool {
        let Some(before) = history.orders.get(hash) else { return history.is_erased_order(hash) };
        if before.repeats().next().is_some() {
            stale.succession_of(&before);
        }

        let mut after = before.clone();
        let removed = after.remove_line(digest);
        if let Some(line) = removed.iter().find(|fact| fact.refund_id().is_none()) {
            self.hand_over_units(history, (&before, &mut after), (line, caps), stale);
        }

        self.book(history, vec![Change { before: vec![before], after, spend: Vec::new() }]);
        true
    }

    /// Frees the units of a removed `line`. Another report of the same outcome has shared them, and now needs its own.
    fn hand_over_units(
        &mut self,
        history: &mut InteractionHistory,
        (before, after): (&OrderFacts, &mut OrderFacts),
        (line, caps): (&Fact, &[CapKey]),
        stale: &mut Stale,
    ) {
        let Some(claim) = line.claim else { return };
        stale.outcomes.push((claim.shown.offer, line.at));
        stale.has_lost_contact |= before.id.is_empty();

        let is_same = |other: Claim| other.subject() == claim.subject() && !other.is_withheld();
        let heirs = after.reports().filter(|report| report.claim.is_some_and(is_same));
        let rank = |report: &&Fact| (before.covers(report), report.message.redeemer != line.message.redeemer);
        let heir = heirs.min_by_key(rank).cloned();

        let is_own = |unit: &mut Unit| match claim.basis {
            Basis::Named => caps.contains(&unit.cap) && (heir.is_none() || unit.at == line.at),
            // A claim that has waited took its units later than its import.
            Basis::Redemption(_) | Basis::Mention => unit.offer == claim.shown.offer,
        };
        let mut units = Vec::from_iter(after.units.extract_if(.., is_own));

        // A covered repeat gets its units only if the command leaves it without a line.
        if let Some(heir) = heir.as_ref().filter(|heir| !before.covers(heir)) {
            for unit in &units {
                if unit.ends_before(heir.at) {
                    stale.succession_of(before).late_heirs.push((heir.clone(), unit.cap));
                } else {
                    after.units.push(Unit { at: heir.at, state: UnitState::Idle, ..*unit });
                }
            }
        }

        units.retain(|unit| unit.state == UnitState::Taken);
        if heir.is_none() {
            history.pass_on(std::slice::from_mut(&mut units));
        }
        for unit in units {
            self.return_unit(history, unit.cap, unit.account, unit.at);
        }
    }

    /// Removes the repeats of an order whose lines a summary replaces. They must add nothing to those lines.
    pub(super) fn remove_repeats(&mut self, history: &mut InteractionHistory, hash: u64) {
        let Some(before) = history.orders.get(hash).filter(|order| order.repeats().next().is_some()) else { return };
        let mut after = before.clone();
        after.facts.retain(|fact| !fact.message.repeats_import);
        self.book(history, vec![Change { before: vec![before], after, spend: Vec::new() }]);
    }

    /// Gives units to the late heirs of an order's removed lines, and to the repeats that no line covers any more.
    pub(super) fn count_successors(&mut self, id: &ProfileId, profile: &mut Profile, succession: &Succession) {
        let Some(stored) = profile.order(succession.before.hash) else { return };
        let mut after = stored.clone();
        for (heir, cap) in &succession.late_heirs {
            after.units.extend(self.plan_units(heir).into_iter().filter(|unit| unit.cap == *cap));
        }

        // A further offer has had the time of a line too.
        let has_line = stored.reports().any(Fact::is_line);
        let is_released = |repeat: &&Fact| (!has_line || succession.before.covers(repeat)) && !stored.covers(repeat);
        for repeat in stored.repeats().filter(|repeat| repeat.refund_id().is_none()).filter(is_released) {
            after.units.extend(self.plan_units(repeat));
            if let Some(claim) = repeat.claim.filter(|claim| repeat.message.is_positive && !claim.is_withheld()) {
                profile.interactions.get_or_insert_default().note_positive(claim.shown.offer, repeat.at);
            }
        }

        let recorded = self.store_order(id, profile, (stored, after), Vec::new());
        self.log_outcomes(id, recorded.records, Responded::default());
    }

    /// Returns an idle unit of each profile cap that counts `report` now.
    fn plan_units(&mut self, report: &Fact) -> Vec<Unit> {
        let Some(claim) = report.claim.filter(|claim| !claim.is_withheld()) else { return Vec::new() };
        let plan = self.current_plan(Occurrence::new(claim.shown, claim.outcome, None), &[], &[]);

        let now = self.now();
        let caps =
            plan.caps.iter().filter(|planned| planned.is_of_profile() && planned.counts_order_from(report.at, now));
        let units = caps.map(|planned| Unit::idle(claim.shown.offer, planned, report.at, Trust::Key));
        units.map(|unit| Unit { is_kept: plan.kept_caps.contains(&unit.cap), ..unit }).collect()
    }
}

impl Unit {
    /// Returns true if this unit of a profile cap no longer counts at time `at`.
    fn ends_before(&self, at: Timestamp) -> bool {
        matches!(self.account, TakeAccount::Profile { window, .. } if self.at < at && !window.still_counts(self.at, at))
    }
}

impl OrderFacts {
    /// Removes what only the line with this `digest` has said. Returns the removed facts.
    fn remove_line(&mut self, digest: u64) -> Vec<Fact> {
        let stays = |claim: &Candidate| !claim.message.is_waiting_line || claim.message.variant != digest;
        self.candidates.retain(stays);
        self.provisional.retain(stays);

        let has_arrived = self.received_at.is_some();
        self.facts.extract_if(.., |fact| fact.message.variant == digest && fact.leaves_with_line(has_arrived)).collect()
    }
}
