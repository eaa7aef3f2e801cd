//! Adds up the reports, refunds and redemptions of one order.

use std::collections::BTreeMap;

use super::facts::{Arm, Claim, Fact, Key, Offer, Source};
use super::numbers::EXCHANGE_RATE;
use super::person::{Outcome, Person, Proposition, Time};

pub(super) struct Order {
    pub(super) id: Key,
    pub(super) time: Time,
    /// The amount after refunds.
    pub(super) net: i64,
    /// The refunds that found something left to refund, each with the amount that it took.
    pub(super) refunds: Vec<(Key, i64)>,
    /// The offers that the order counts for, best claim first. An offer can be listed again, to no effect.
    claims: Vec<(Offer, Outcome)>,
    /// The offers that a live report claims. Any other claim comes from a code, which a flyer may have brought.
    reported: Vec<Offer>,
}

struct Report {
    time: Time,
    source: Source,
    amount: i64,
    claim: Option<Claim>,
}

impl Order {
    /// Returns true unless the order was refunded in full.
    pub(super) fn stands(&self) -> bool {
        self.net > 0 || self.refunds.is_empty()
    }

    /// Returns the order's conversion of an offer; `None` if it does not count for the offer, or the offer was withheld.
    pub(super) fn conversion(&self, offer: Offer) -> Option<Outcome> {
        let (_, outcome) = self.claims.iter().find(|(claimed, _)| *claimed == offer)?;
        (!outcome.is_withheld()).then_some(*outcome)
    }

    pub(super) fn implies_impression(&self, offer: Offer) -> bool {
        self.reported.contains(&offer)
    }

    /// Returns the offer that gets the revenue: the first that was not withheld.
    pub(super) fn earner(&self) -> Option<Offer> {
        self.claims.iter().map(|(claimed, _)| *claimed).find(|claimed| self.conversion(claimed).is_some())
    }
}

impl Person {
    /// Returns each reported order once. A refund or a redemption alone makes no order.
    pub(super) fn orders(&self) -> Vec<Order> {
        let mut reports: BTreeMap<Key, Vec<Report>> = BTreeMap::new();
        for (time, entry) in self.timeline() {
            if let Fact::Order { order, amount, claim } = entry.fact {
                reports.entry(order).or_default().push(Report { time, source: entry.source, amount, claim });
            }
        }
        reports.iter().filter_map(|(id, reports)| self.order(*id, reports)).collect()
    }

    /// Counts the conversions of an offer whose order was not refunded in full.
    pub(super) fn standing_conversions(&self, offer: Offer) -> usize {
        self.orders().iter().filter(|order| order.stands() && order.conversion(offer).is_some()).count()
    }

    /// Among the most trusted reports, the earliest sets the time, and the largest sets the amount.
    fn order(&self, id: Key, reports: &[Report]) -> Option<Order> {
        let source = reports.iter().map(|report| report.source).max()?;
        let trusted = || reports.iter().filter(|report| report.source == source);
        let time = trusted().map(|report| report.time).min()?;

        // Only a decision that a report names gives it a currency. Such a report outranks the others, and refunds follow it.
        let is_foreign = |report: &&Report| match report.claim {
            Some(Claim::Named(_, decision)) => self.proposition(decision).is_some_and(|named| named.is_foreign),
            claim => claim == Some(Claim::Currency),
        };
        let foreign = trusted().filter(is_foreign).map(|report| report.amount).max();
        let rate = if foreign.is_some() { EXCHANGE_RATE } else { 1 };
        let mut net = foreign.or(trusted().map(|report| report.amount).max())?;

        let mut refunds = Vec::new();
        for fact in self.facts() {
            if let Fact::Refund { order, refund, amount } = fact
                && order == id
                && net > 0
            {
                let taken = amount.unwrap_or(net).min(net);
                net -= taken;
                refunds.push((refund, taken * rate));
            }
        }

        let redeemed = self.facts().filter_map(|fact| match fact {
            Fact::CodeUse { order, offer } if order == id && source == Source::Live => Some(offer),
            _ => None,
        });
        // A later contact has not led to the order. A page cannot date a server's order back.
        let first_of = |source| reports.iter().find(|report| report.source == source).map(|report| report.time);
        let first = first_of(Source::Live).or(first_of(Source::Page)).unwrap_or(time);
        let named = |offer| self.proposition(named_decision(offer, reports));

        // A code that was used before a holdout converts, even if a report names the holdout's decision.
        let is_later_holdout = |named: &Proposition| named.arm == Arm::Control && first < named.time;
        let of_codes = redeemed.map(|offer| (offer, named(offer).filter(|named| !is_later_holdout(named))));
        let of_reports = self.claimed_offers(first, reports.iter()).into_iter().map(|offer| (offer, named(offer)));
        let claims = of_codes
            .chain(of_reports)
            .map(|(offer, proposition)| (offer, self.attribute(offer, Outcome { time: first, source, proposition })));

        let mut reported = self.claimed_offers(first, reports.iter().filter(|report| report.source == Source::Live));
        reported.retain(|offer| !named(*offer).is_some_and(|named| is_later_holdout(&named)));
        Some(Order { id, time, net: net * rate, refunds, claims: claims.collect(), reported })
    }

    /// Returns the offers that an order's reports name, and then those of its coupons that the person knew.
    fn claimed_offers<'a>(&self, time: Time, reports: impl Iterator<Item = &'a Report> + Clone) -> Vec<Offer> {
        let named = reports.clone().filter_map(|report| match report.claim? {
            Claim::Named(offer, _) => Some(offer),
            Claim::Coupon(_) | Claim::Currency => None,
        });
        let of_coupons = reports.filter_map(|report| match report.claim? {
            Claim::Coupon(offer) => self.knows(offer, time).then_some(offer),
            Claim::Named(..) | Claim::Currency => None,
        });
        named.chain(of_coupons).collect()
    }
}

fn named_decision(offer: Offer, reports: &[Report]) -> Option<Key> {
    reports.iter().find_map(|report| match report.claim? {
        Claim::Named(named, decision) if named == offer => decision,
        _ => None,
    })
}
