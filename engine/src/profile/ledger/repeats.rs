//! Live calls that repeat imported lines (docs/adr/0083).
//!
//! Such a *repeat* is stored as it was sent, but reports and budgets never see it. While a line *covers* it, it counts as
//! a part of that line. Once the line is removed, it counts by itself.
//!
//! Law "A removal takes only its line": without the lines, metrics and profile caps count what the live calls alone would.

use std::borrow::Cow;

use crate::catalog::outcomes::CONVERSION;
use crate::collections::SortDyn;
use crate::profile::command::TakeAccount;
use crate::profile::ledger::contribution::contribution;
use crate::profile::ledger::facts::{Basis, Candidate, Claim, Fact, OrderFacts, Source, Unit};
use crate::profile::records::Uncounted;

impl Fact {
    /// Returns true for a line of an imported history.
    pub(crate) fn is_line(&self) -> bool {
        self.source == Source::Import && !self.message.repeats_import
    }

    /// Returns true if the fact is removed with the line that it came from. An exported refund or claim that waited is
    /// live, and stays once its order `has_arrived`, because reports can have counted it then.
    pub(crate) fn leaves_with_line(&self, has_arrived: bool) -> bool {
        let is_unreported = !self.is_live() || self.refund_id().is_some() && !self.is_of_code() && !has_arrived;
        self.is_line() || self.message.is_waiting_line && is_unreported
    }

    /// Returns true for a line with a report that the exporter has heard from a server.
    fn is_servers_line(&self) -> bool {
        self.is_line() && self.refund_id().is_none() && self.counted_source() == Some(Source::Server)
    }

    /// Returns who has sent the fact.
    pub fn sender(&self) -> Source {
        if self.source == Source::Import && !self.is_line() { Source::Server } else { self.source }
    }

    /// Returns true for the conversion that a coupon, a product or a redemption has given an exported order.
    fn is_accepted_claim(&self) -> bool {
        self.message.repeats_import && self.has_waited()
    }

    /// Returns true for a claim that only a coupon, a product or a redemption has made. It has the time of its order.
    fn has_waited(&self) -> bool {
        self.refund_id().is_none() && self.claim.is_some_and(|claim| claim.basis != Basis::Named)
    }

    /// Returns true if this is the line of a server's report, which would be one fact with `other` had both come here.
    fn is_repeated_by(&self, other: &Fact) -> bool {
        if !self.is_servers_line() {
            return false;
        }

        let is_withheld = |of: &Fact| of.claim.map(|claim| claim.is_withheld());
        let [own, rival] = [self, other].map(|of| (of.message.offer, of.message.channel, &of.message.properties));
        self.way() == other.way() && is_withheld(self) == is_withheld(other) && (self.claim.is_some() || own == rival)
    }
}

impl OrderFacts {
    /// Stores a live fact as a repeat. A server's is trusted as far as an import is.
    pub(crate) fn add_repeat(&mut self, mut fact: Fact) {
        fact.source = fact.source.min(Source::Import);
        fact.message.repeats_import = true;

        // An order counts each outcome once anyway, and this one must count if the others are removed.
        for claim in fact.claim.iter_mut().filter(|claim| !claim.is_withheld()) {
            claim.uncounted = None;
        }
        self.add(fact);
    }

    /// Returns the repeats, oldest first.
    pub(crate) fn repeats(&self) -> impl Iterator<Item = &Fact> {
        self.facts.iter().filter(|fact| fact.message.repeats_import)
    }

    /// Returns the purchase of an order that only the profile counts: a server's marked line, or else a server's repeat.
    pub(crate) fn unreported_purchase(&self) -> Option<&Fact> {
        let has_live = || self.purchases().any(Fact::is_live);
        self.exported_purchase().or_else(|| self.repeated_purchase().filter(|_| !has_live()))
    }

    /// Returns the first purchase that a server has repeated.
    pub(crate) fn repeated_purchase(&self) -> Option<&Fact> {
        self.purchases().find(|report| report.source == Source::Import && !report.is_line())
    }

    /// Returns the conversions and purchase events that a sender or a line has stated.
    fn purchases(&self) -> impl Iterator<Item = &Fact> {
        self.reports().filter(|report| report.outcome() == Some(CONVERSION) && !report.is_accepted_claim())
    }

    /// Returns true if a redemption stands, but none that reports have counted. A live `redeem` is then a repeat.
    pub(crate) fn has_only_unreported_redemptions(&self) -> bool {
        self.is_redemption() && !self.is_undone() && !self.standing_redemptions().into_iter().any(Fact::is_live)
    }

    /// Returns true if no `redeem` has reported a standing redemption, not even as a repeat.
    pub(crate) fn lacks_live_redeem(&self) -> bool {
        self.has_only_unreported_redemptions() && self.repeats().next().is_none()
    }

    /// Returns true if a redemption has no live refund, so that only an imported one can have undone it.
    pub(crate) fn lacks_live_refund(&self) -> bool {
        let is_live_refund = |fact: &&Fact| fact.is_live() && fact.refund_id().is_some();
        self.redemptions().iter().any(|facts| !facts.iter().any(is_live_refund))
    }

    /// Returns true if `fact` is a repeat of something that the order still has. Any line of its type covers a page's report.
    pub(crate) fn covers(&self, fact: &Fact) -> bool {
        if !fact.message.repeats_import {
            return false;
        }
        if let Some(id) = fact.refund_id() {
            return self.facts.iter().any(|known| known.is_line() && known.refund_id() == Some(id));
        }
        if fact.is_of_code() {
            return self.reports().any(|known| self.is_repeated_redemption(known, fact));
        }

        let is_alike = if fact.source.is_page() { Fact::is_of_same_kind } else { Fact::is_repeated_by };
        self.reports().any(|known| known.is_line() && is_alike(known, fact))
    }

    /// Returns true if `repeat` stands for the redemption `known`. A line can have another id of the customer than its repeat.
    fn is_repeated_redemption(&self, known: &Fact, repeat: &Fact) -> bool {
        let redeemer = known.message.redeemer;
        let has_own_call = || self.reports().any(|call| !call.is_line() && call.message.redeemer == redeemer);
        !known.message.repeats_import && (redeemer == repeat.message.redeemer || !has_own_call())
    }

    /// Returns true if `fact` is a covered repeat that can add nothing. Only a server's report can raise an order's amount.
    pub(super) fn hides(&self, fact: &Fact) -> bool {
        let can_add = !fact.source.is_page() && fact.refund_id().is_none() && !fact.is_of_code();
        !can_add && self.covers(fact)
    }

    /// Returns the order as it counts: a covered repeat is a part of its line, and a further offer has the time of the order.
    pub(super) fn with_repeats_applied(&self) -> Cow<'_, OrderFacts> {
        if self.repeats().next().is_none() || self.is_redemption() {
            return Cow::Borrowed(self);
        }

        let mut applied = self.clone();
        applied.facts.retain(|fact| !fact.message.repeats_import);
        if let Some(first) = self.repeated_purchase() {
            let claims = applied.facts.iter_mut().filter(|fact| fact.has_waited());
            claims.for_each(|claim| claim.at = claim.at.min(first.at));
        }

        for repeat in self.repeats().filter(|repeat| !self.hides(repeat)) {
            if repeat.refund_id().is_some() {
                applied.facts.push(repeat.clone());
                continue;
            }

            let mut repeat = self.at_imported_rate(repeat.clone());
            if let Some(line) = applied.facts.iter_mut().find(|line| line.is_repeated_by(&repeat)) {
                // The export has decided which metrics count the report.
                repeat.feeds.retain(|feed| line.feeds.iter().any(|own| own.series() == feed.series()));
                line.absorb(repeat);
            } else {
                applied.facts.push(self.as_part_of_order(repeat));
            }
        }

        // What a server has said outranks other imported history, as it does without a move.
        for report in
            applied.facts.iter_mut().filter(|fact| fact.source == Source::Import && fact.refund_id().is_none())
        {
            if report.counted_source() == Some(Source::Server) {
                report.source = Source::Server;
                report.message.repeats_import = true;
            }
        }

        applied.facts.sort_dyn_by_key(|fact| fact.at);
        Cow::Owned(applied)
    }

    /// Gives a report that no line covers the time of its order. An accepted claim without an amount gets the order's.
    fn as_part_of_order(&self, mut repeat: Fact) -> Fact {
        let exported = repeat.outcome().and_then(|outcome| self.exported_report(outcome, Source::Server));
        let purchase = exported.or_else(|| self.repeated_purchase().filter(|_| repeat.is_accepted_claim()));
        let Some(purchase) = purchase else { return repeat };

        repeat.at = purchase.at;
        if repeat.is_accepted_claim() {
            repeat.message.take_missing_amount(&purchase.message);
        }
        repeat
    }

    /// Returns true if live calls have given the order a larger amount, or a report or a refund that no line covers.
    pub(crate) fn has_live_additions(&self) -> bool {
        let mut imported = self.clone();
        let live =
            Vec::from_iter(imported.facts.extract_if(.., |fact| !fact.leaves_with_line(self.received_at.is_some())));

        let changes_metrics = || contribution(self).metrics != contribution(&imported).metrics;
        !live.is_empty() && (!live.iter().all(|fact| self.covers(fact)) || changes_metrics())
    }

    /// Returns true if a repeat has taken this unit, but a line counts the outcome, or dates the order to an earlier period.
    pub(crate) fn has_line_for(&self, unit: &Unit) -> bool {
        let TakeAccount::Profile { window, .. } = unit.account else { return false };
        let is_from_earlier_period = |report: &Fact| {
            let exported = report.outcome().and_then(|outcome| self.exported_report(outcome, Source::Server));
            exported.is_some_and(|line| line.at < unit.at && !window.contains(line.at, unit.at))
        };
        let can_spare = |report: &Fact| match report.is_line() {
            true => report.at != unit.at,
            false => report.message.repeats_import && (self.covers(report) || is_from_earlier_period(report)),
        };

        let reports = || self.reports().filter(|report| report.claim.is_some_and(|of| of.shown.offer == unit.offer));
        reports().any(|report| !report.is_line()) && reports().all(can_spare)
    }

    /// Updates the repeats that depend on the order's purchase, after that may have changed.
    pub(crate) fn review_repeats(&mut self) {
        self.revive_repeats();
        self.reopen_claims();
    }

    /// Makes the repeats live once reports count the order, so that its revenue has their amounts and refunds.
    /// A further offer must come again, because it needs the units of global caps.
    fn revive_repeats(&mut self) {
        let live = self.purchases().filter(|report| report.is_live());
        let Some(source) = live.map(|report| report.source).max() else { return };
        let claims = Vec::from_iter(self.live_claims());

        let is_claimed = |own: Claim| {
            let is_same = |known: &Claim| known.subject() == own.subject() && known.is_withheld() == own.is_withheld();
            own.basis == Basis::Named && claims.iter().any(is_same)
        };
        let is_ready = |fact: &mut Fact| {
            let is_known = fact.sender() <= source && fact.claim.is_none_or(is_claimed);
            fact.message.repeats_import && (fact.refund_id().is_some() || is_known)
        };
        for mut fact in Vec::from_iter(self.facts.extract_if(.., is_ready)) {
            fact.source = fact.sender();
            fact.message.repeats_import = false;
            if let Some(claim) = &mut fact.claim {
                claim.uncounted.get_or_insert(Uncounted::Repeat);
            }
            self.add(fact);
        }
    }

    /// Lets the accepted claims wait again, once the order has lost its purchase or a server has reported it live.
    fn reopen_claims(&mut self) {
        let is_reported = self.purchases().any(|report| report.source == Source::Server);
        let has_purchase = self.exported_purchase().or(self.repeated_purchase()).is_some();
        if has_purchase && !is_reported {
            return;
        }

        let accepted = Vec::from_iter(self.facts.extract_if(.., |fact| fact.is_accepted_claim()));
        for Fact { claim, mut message, .. } in accepted {
            let Some(claim) = claim else { continue };
            message.repeats_import = false;
            self.provisional.retain(|known| known.claim.subject() != claim.subject());

            let until = std::mem::take(&mut message.answerable_until);
            self.add_candidate(Candidate::unplanned(claim, message, until));
        }
    }
}
