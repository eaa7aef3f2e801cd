//! Orders that another system's reports have counted (docs/adr/0083).
//!
//! Such an order is *exported*. Whatever arrives for it later is stored as a repeat (`repeats.rs`), which only the profile counts.
//!
//! Law "Once across a move": an order is in the reports and budgets of the system that has heard of it first.

use std::cmp::Reverse;

use crate::catalog::outcomes::CONVERSION;
use crate::keys::OutcomeKey;
use crate::profile::command::trust::Trust;
use crate::profile::ledger::facts::{Basis, Candidate, Claim, Fact, Message, OrderFacts, Source};
use crate::time::Timestamp;

impl Fact {
    /// Returns the source from which this or another system has heard the report live; `None` for other imported history.
    pub(super) fn counted_source(&self) -> Option<Source> {
        if self.is_line() { self.message.reported_by } else { Some(self.sender()) }
    }

    /// Returns the outcome type of the report; `None` for an event that is no purchase.
    pub(super) fn outcome(&self) -> Option<OutcomeKey> {
        self.is_outcome().then(|| self.claim.map_or(CONVERSION, |claim| claim.outcome))
    }

    /// Returns true if both are outcomes or events of one type.
    pub(super) fn is_of_same_kind(&self, other: &Fact) -> bool {
        self.outcome() == other.outcome() && (self.is_outcome() || self.way() == other.way())
    }
}

impl OrderFacts {
    /// Returns the most trusted source for which `report` has counted, here or in the system that it was imported from.
    pub(super) fn reporter_of(&self, report: &Fact) -> Option<Source> {
        if report.is_line() && report.refund_id().is_none() {
            // A live report has made the line ordinary history, and carries the mark from now on.
            let live = self.reports().filter(|known| known.is_live() && known.is_of_same_kind(report));
            let best = live.map(|known| known.source).max();
            return report.message.reported_by.filter(|mark| best < Some(*mark));
        }

        let is_purchase = report.refund_id().is_none() && !self.is_redemption();
        let alike = self.reports().filter(|known| is_purchase && known.is_of_same_kind(report));
        alike.filter_map(Fact::counted_source).max()
    }

    /// Returns the report of an `outcome` that another system has counted for `source` or a better one, unless the order
    /// has a live one.
    pub(crate) fn exported_report(&self, outcome: OutcomeKey, source: Source) -> Option<&Fact> {
        let reports = || self.reports().filter(move |report| report.outcome() == Some(outcome));
        let counted = reports().filter(|report| report.message.reported_by >= Some(source));
        counted.min_by_key(|report| Reverse(report.message.reported_by)).filter(|_| !reports().any(Fact::is_live))
    }

    /// Returns the purchase that another system has counted for a server, unless the order has a live one.
    pub(crate) fn exported_purchase(&self) -> Option<&Fact> {
        self.exported_report(CONVERSION, Source::Server)
    }

    /// Returns the time before which a contact can have led to the order; `None` until its purchase is known.
    pub(crate) fn arrived_at(&self) -> Option<Timestamp> {
        self.unreported_purchase().map(|purchase| purchase.at).or(self.received_at)
    }

    /// Returns true if another system has counted a server's outcome of the order with its revenue.
    pub(crate) fn has_exported_revenue(&self) -> bool {
        let marked = self.reports().filter(|report| report.message.reported_by == Some(Source::Server));
        let mut valued = marked.filter(|report| report.message.amount.is_some());
        valued.any(|report| report.claim.is_some_and(|claim| !claim.is_withheld()))
    }

    /// Returns true if this version of the order was imported with its revenue before `live`, another profile's, arrived.
    pub(super) fn has_earned_before(&self, live: &OrderFacts) -> bool {
        self.received_at.is_none() && self.was_imported_before(live.received_at) && self.has_exported_revenue()
    }

    pub(super) fn was_imported_before(&self, at: Option<Timestamp>) -> bool {
        self.marked_at.zip(at).is_some_and(|(marked_at, at)| marked_at < at)
    }

    /// Returns the redeemer of a history line that names only its customer. A file that overlaps the switch can have a
    /// live redemption under another id.
    pub(crate) fn redeemer_of_line(&self, line: &Message) -> u32 {
        let stored = self.facts.iter().find(|known| !known.is_live() && known.message.variant == line.variant);
        let own = || self.reports().find(|report| report.message.redeemer == line.redeemer);
        let earlier = || self.redemption_before_import(self).filter(|_| line.refund.is_none());
        let known = stored.or_else(own).or_else(earlier);
        known.map_or(line.redeemer, |fact| fact.message.redeemer)
    }

    /// Returns a live redemption that came before `imported`, which is a version of this order, got its first line.
    fn redemption_before_import(&self, imported: &OrderFacts) -> Option<&Fact> {
        self.reports().find(|report| report.is_live() && !imported.was_imported_before(Some(report.at)))
    }

    /// Returns this version of the order as it would be had its one imported redemption come after the merge with `live`.
    pub(crate) fn as_copy_of_redemption(&self, live: &OrderFacts) -> Option<OrderFacts> {
        let is_one_line =
            self.is_redemption() && !self.has_several_redemptions() && !self.facts.iter().any(Fact::is_live);
        live.redemption_before_import(self).filter(|_| is_one_line)?;

        let known = OrderFacts { marked_at: self.marked_at, ..live.clone() };
        let mut copy = self.clone();
        copy.facts.iter_mut().for_each(|fact| fact.message.redeemer = known.redeemer_of_line(&fact.message));
        Some(copy)
    }

    /// Returns a claim of any source on the same offer and outcome. One that counts comes before a withheld one.
    pub(crate) fn claim_like(&self, claim: &Claim) -> Option<Claim> {
        let counting = self.reports().filter(|report| !self.hides(report));
        let known = counting.filter_map(|report| report.claim);
        known.filter(|known| known.subject() == claim.subject()).min_by_key(Claim::is_withheld)
    }

    /// Like [`OrderFacts::claim_like`], for the claims that a server has made, here or to the exporter.
    pub(crate) fn servers_claim_like(&self, claim: &Claim) -> Option<Claim> {
        self.servers_claims().filter(|known| known.subject() == claim.subject()).min_by_key(Claim::is_withheld)
    }

    /// Returns the claims that a server has made, here or to the exporter.
    pub(crate) fn servers_claims(&self) -> impl Iterator<Item = Claim> {
        let of_servers = self.reports().filter(|report| report.counted_source() == Some(Source::Server));
        of_servers.filter_map(|report| report.claim)
    }

    /// Returns the servers' claims that do not count yet. A page's claim needs a proposition, and those do not move.
    pub(crate) fn waiting_claims(&self) -> impl Iterator<Item = &Candidate> {
        self.candidates
            .iter()
            .filter(|waiting| waiting.claim.origin.source == Trust::Key && self.claim_like(&waiting.claim).is_none())
    }

    /// Returns true if `fact` is a server's refund that no report can have counted yet, because its order is unknown.
    pub fn awaits_order(&self, fact: &Fact) -> bool {
        fact.refund_id().is_some()
            && fact.source == Source::Server
            && !self.is_redemption()
            && !self.balance().is_confirmed()
    }

    /// Returns true if `fact` is live, but belongs to what another system has counted.
    pub(crate) fn is_counted_elsewhere(&self, fact: &Fact) -> bool {
        let is_marked = |known: &Fact| known.message.reported_by >= Some(fact.source);
        let is_imported = |id| self.facts.iter().any(|known| !known.is_live() && known.refund_id() == Some(id));
        let is_unreported_here = self.received_at.is_none() || self.exported_purchase().is_some();
        match (fact.refund_id(), fact.outcome()) {
            _ if !fact.is_live() => false,
            (refund, _) if fact.is_of_code() => refund.is_none() && self.has_only_unreported_redemptions(),
            (Some(id), _) => is_unreported_here && self.reports().any(is_marked) && is_imported(id),
            (None, Some(outcome)) => self.exported_report(outcome, fact.source).is_some(),
            (None, None) => self.reports().any(|known| is_marked(known) && known.is_of_same_kind(fact)),
        }
    }

    /// Returns true if this order came live after `exported`, another profile's version of it, had been imported.
    /// One that came earlier stays in the reports, because a shop may write to both systems before it switches.
    pub(crate) fn is_repeat_of(&self, exported: &OrderFacts) -> bool {
        let mut outcomes = self.reports().filter(|report| report.is_live() && report.is_outcome());
        exported.was_imported_before(self.received_at) && outcomes.all(|report| exported.is_counted_elsewhere(report))
    }

    /// Returns the union with an order that [repeats](OrderFacts::is_repeat_of) this one, as if it had come after the merge.
    pub(crate) fn union_with_repeat(&self, repeat: &OrderFacts) -> OrderFacts {
        let (mut repeated, facts): (Vec<_>, _) =
            repeat.facts.iter().cloned().partition(|fact| self.is_counted_elsewhere(fact));

        // A sender has stated the leading report, even if a redemption has given it a stronger basis since.
        if let Some(stated) = repeated.iter_mut().find(|fact| Some(&**fact) == repeat.leading_report()) {
            stated.message.follows_order = stated.follows_order();
            stated.claim.iter_mut().for_each(|claim| claim.basis = Basis::Named);
        }

        let candidates = [repeat.candidates.clone(), repeat.withheld.clone()].concat();
        let rest = OrderFacts {
            facts,
            candidates,
            received_at: None,
            withheld: Vec::new(),
            experiments: Vec::new(),
            ..repeat.clone()
        };

        let mut union = self.union(&rest);
        repeated.into_iter().for_each(|fact| union.add_repeat(fact));
        union
    }
}
