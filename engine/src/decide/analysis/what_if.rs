//! What-if analysis: replays recorded decisions under two catalogs and reports the differences. It reads only traces and catalogs, so nothing can
//! be counted.

use std::collections::BTreeMap;

use crate::catalog::{CapDefinition, CapOrigin, TenantCatalog};
use crate::decide::trace::Trace;
use crate::keys::{CapKey, FlowKey, OfferKey};
use crate::model::offer::{CapScope, CountOn, Enforcement};
use crate::profile::command::decision::{Decision, Funnel, Proposition, PropositionKind};
use crate::snapshot::Snapshot;

/// Totals over a set of decisions.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Totals {
    /// Number of decisions with at least one proposition.
    pub filled: u64,
    /// Number of propositions, including fallback propositions.
    pub propositions: u64,
    /// Number of fallback propositions.
    pub fallbacks: u64,
    /// Sum of the propositions' scores.
    pub score: f64,
    /// Sum of the proposed offers' `revenueValue`.
    pub revenue: f64,
    /// Number of decisions that skipped an offer because a global cap had no unit left.
    pub budget_limited: u64,
    /// Sums of the funnels: `total_candidates`, `after_qualification`, `after_suppression`, `after_contact_policy`.
    pub funnel: [u64; 4],
    /// Number of times each offer is proposed.
    pub offers: BTreeMap<OfferKey, u64>,
    /// The amount that the propositions take from each global cap once they are shown: units, or micro-units of money.
    pub units: BTreeMap<CapKey, u64>,
}

impl Totals {
    fn add(&mut self, catalog: &TenantCatalog, decision: &Decision) {
        self.filled += u64::from(!decision.propositions.is_empty());
        self.budget_limited += u64::from(decision.remarks.budget_limited);
        let Funnel { total_candidates, after_qualification, after_suppression, after_contact_policy } = decision.funnel;
        let left = [total_candidates, after_qualification, after_suppression, after_contact_policy];
        self.funnel.iter_mut().zip(left).for_each(|(sum, left)| *sum += u64::from(left));
        for proposition in &decision.propositions {
            self.propositions += 1;
            self.fallbacks += u64::from(proposition.kind == PropositionKind::Fallback);
            self.score += proposition.score;
            self.revenue += catalog.offers().get(proposition.offer).map_or(0.0, |offer| offer.body.revenue_value);
            *self.offers.entry(proposition.offer).or_default() += 1;
            let caps = catalog.caps(proposition.offer).iter();
            for cap in caps.filter(|cap| cap.scope == CapScope::Global && is_taken(cap, proposition)) {
                *self.units.entry(cap.cap).or_default() += cap.cost;
            }
        }
    }
}

/// Returns true if `proposition` uses a unit of `cap`. Caps on redemptions and soft caps on outcomes are not counted.
pub(crate) fn is_taken(cap: &CapDefinition, proposition: &Proposition) -> bool {
    let is_counted = match (&cap.count_on, cap.enforcement) {
        // A customer who has a personal code takes no other.
        _ if cap.origin == CapOrigin::Codes => proposition.takes.iter().any(|take| take.cap == cap.cap),
        (CountOn::Outcome(_), _) if cap.count_on.is_redemption() => false,
        (CountOn::Outcome(_), Enforcement::Soft) => false,
        (CountOn::Decision | CountOn::Impression, _) | (CountOn::Outcome(_), Enforcement::Strict) => true,
    };
    is_counted && cap.placement.is_none_or(|only| only == proposition.placement)
}

/// A summary of how a catalog change would alter a set of recorded decisions.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Comparison {
    /// Number of replayed decisions.
    pub decisions: u64,
    /// Number of replayed decisions that propose different offers, or the same offers in a different order.
    pub changed: u64,
    /// Totals under the current catalog.
    pub before: Totals,
    /// Totals under the changed catalog.
    pub after: Totals,
}

/// The catalog and flow under which decisions are replayed.
#[derive(Clone, Copy, Debug)]
pub struct Under<'a> {
    /// The catalog as authored.
    pub catalog: &'a TenantCatalog,
    /// The compiled form of `catalog`.
    pub snapshot: &'a Snapshot,
    /// The flow to use for every request. `None` keeps each request's own routing.
    pub flow: Option<FlowKey>,
}

impl Comparison {
    /// Replays `trace` under both catalogs. Caps that the trace did not read count as unlimited. O(decision).
    pub fn add(&mut self, trace: &Trace, before: Under<'_>, after: Under<'_>) {
        let [is, would_be] = [before, after].map(|under| trace.decide_under(under.snapshot, under.flow));
        let offers = |decision: &Decision| -> Vec<_> {
            decision.propositions.iter().map(|proposed| (proposed.offer, proposed.slot, proposed.creative)).collect()
        };
        self.decisions += 1;
        self.changed += u64::from(offers(&is) != offers(&would_be));
        self.before.add(before.catalog, &is);
        self.after.add(after.catalog, &would_be);
    }
}
