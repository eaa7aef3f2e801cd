//! Tells the refunds of an order from their copies. A shop may report one refund by several routes, without a `refundId`.

use std::collections::BTreeSet;

use crate::collections::SortDyn;
use crate::keys::{Micros, OfferKey};
use crate::profile::ledger::facts::{Fact, RefundId};

/// An event type, or an outcome type and its offer.
type Way<'a> = (&'a str, Option<OfferKey>);

/// One refund, with all of its reports.
#[derive(Debug)]
pub(super) struct Refund<'a> {
    /// The amount that the refund asks for, 0 or more, in the order's own currency.
    pub(super) amount: Micros,
    /// The reports, each from another route. The first one stands for all.
    pub(super) reports: Vec<&'a Fact>,
}

impl<'a> Refund<'a> {
    /// Returns the `refundId` that any of the reports has.
    fn given_id(&self) -> Option<&'a str> {
        self.reports.iter().find_map(|report| report.given_refund_id())
    }

    /// Returns true if `report` has this refund's amount, came by a further route, and has no other `refundId`.
    fn is_repeated_by(&self, amount: Micros, report: &Fact) -> bool {
        self.amount == amount && self.given_id().and(report.given_refund_id()).is_none() && !self.has_way(report.way())
    }

    fn has_way(&self, way: Way<'_>) -> bool {
        self.reports.iter().any(|report| report.way() == way)
    }
}

impl Fact {
    /// Returns the `refundId` that the sender has given; `None` for a report, or a refund without one.
    pub(crate) fn given_refund_id(&self) -> Option<&str> {
        match self.message.refund.as_ref()? {
            RefundId::Given(id) => Some(id),
            RefundId::Key(_) => None,
        }
    }
}

/// Groups the `reports` of an order's refunds, each with its amount, oldest first. Where one of several reports must stand
/// for all, it is one for which `is_preferred` returns true.
pub(super) fn distinct<'a>(
    reports: impl Iterator<Item = (Micros, &'a Fact)>,
    is_preferred: impl Fn(&Fact) -> bool,
) -> Vec<Refund<'a>> {
    let mut refunds: Vec<Refund<'a>> = Vec::new();
    let mut ways = BTreeSet::new();
    for (amount, report) in reports {
        ways.insert((is_preferred(report), report.way()));
        match refunds.iter_mut().find(|known| known.is_repeated_by(amount, report)) {
            Some(known) => known.reports.push(report),
            None => refunds.push(Refund { amount, reports: vec![report] }),
        }
    }

    for &(_, way) in &ways {
        let is_alone =
            |refund: &Refund<'_>| refund.given_id().is_none() && refund.reports.len() == 1 && refund.has_way(way);
        let own = sum(&refunds, is_alone);

        // Two routes may split the same money differently.
        let is_repeated = |&(_, other): &(bool, Way<'_>)| {
            own == sum(&refunds, |refund| refund.has_way(other) && !refund.has_way(way))
        };
        if own > 0 && ways.iter().any(is_repeated) {
            refunds.retain(|refund| !is_alone(refund));
        }
    }

    refunds.iter_mut().for_each(|refund| refund.reports.sort_dyn_by_key(|report| !is_preferred(report)));
    refunds
}

fn sum(refunds: &[Refund<'_>], is_counted: impl Fn(&Refund<'_>) -> bool) -> i128 {
    refunds.iter().filter(|refund| is_counted(refund)).map(|refund| i128::from(refund.amount.0)).sum()
}
