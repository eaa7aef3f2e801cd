//! Tells the refunds of an order from their copies. A shop may report one refund by several routes, without a `refundId`.

use std::collections::BTreeSet;

use crate::collections::SortDyn;
use crate::keys::{Micros, OfferKey};
use crate::profile::ledger::facts::{Fact, RefundId};

/// The number of an order's routes whose refunds a further route can have split differently. It bounds the search.
const SPLIT_ROUTES_MAX: usize = 8;

/// An event type, or an outcome type and its offer.
type Way<'a> = (&'a str, Option<OfferKey>);

/// One refund, with all of its reports.
#[derive(Debug)]
pub(super) struct Refund<'a> {
    /// The amount that the refund asks for, 0 or more, in the order's own currency.
    pub(super) amount: Micros,
    /// The reports, each from another route. The first one stands for all.
    pub(super) reports: Vec<&'a Fact>,
    /// The routes that have reported the same money in other parts.
    split_by: BTreeSet<Way<'a>>,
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
        self.reports.iter().any(|report| report.way() == way) || self.split_by.contains(&way)
    }

    fn ways(&self) -> impl Iterator<Item = Way<'a>> {
        self.reports.iter().map(|report| report.way()).chain(self.split_by.iter().copied())
    }

    /// Returns true if this refund has no `refundId`, and no report but one by the route `way`.
    fn is_only_of(&self, way: Way<'_>) -> bool {
        matches!(self.reports[..], [report] if report.way() == way) && self.given_id().is_none()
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
///
/// Law: money that two routes have both reported counts once, however they have split it, and whatever is refunded later.
pub(super) fn distinct<'a>(
    reports: impl Iterator<Item = (Micros, &'a Fact)>,
    is_preferred: impl Fn(&Fact) -> bool,
) -> Vec<Refund<'a>> {
    let mut refunds: Vec<Refund<'a>> = Vec::new();
    let mut ways = BTreeSet::new();
    for (amount, report) in reports {
        match refunds.iter_mut().find(|known| known.is_repeated_by(amount, report)) {
            Some(known) => known.reports.push(report),
            None => refunds.push(Refund { amount, reports: vec![report], split_by: BTreeSet::new() }),
        }

        // Of two routes, the one that is not preferred gives up its copies first.
        let own = (is_preferred(report), report.way());
        if ways.len() < SPLIT_ROUTES_MAX {
            ways.insert(own);
        }
        for &other in ways.iter().filter(|other| other.1 != own.1) {
            let [(_, first), (_, second)] = [own.min(other), own.max(other)];
            remove_split_copies(&mut refunds, first, second);
            remove_split_copies(&mut refunds, second, first);
        }
    }

    refunds.iter_mut().for_each(|refund| refund.reports.sort_dyn_by_key(|report| !is_preferred(report)));
    refunds
}

/// Removes the first refunds that only the route `way` has reported, if they add up to the first ones of the route `other`.
fn remove_split_copies<'a>(refunds: &mut Vec<Refund<'a>>, way: Way<'a>, other: Way<'a>) {
    let is_original = |refund: &Refund<'_>| refund.has_way(other) && !refund.has_way(way);
    let may_be_copy = |refund: &Refund<'_>| refund.is_only_of(way) && !refund.has_way(other);
    let own_sums = running_sums(refunds, may_be_copy);
    if own_sums.is_empty() {
        return;
    }

    let other_sums = running_sums(refunds, is_original);
    let find_match = |(last, sum): (usize, &i128)| Some((last + 1, other_sums.binary_search(sum).ok()? + 1));
    let Some((copies, originals)) = own_sums.iter().enumerate().rev().find_map(find_match) else { return };

    let copies = Vec::from_iter(refunds.extract_if(.., |refund| may_be_copy(refund)).take(copies));
    let ways = BTreeSet::from_iter(copies.iter().flat_map(Refund::ways));
    for original in refunds.iter_mut().filter(|refund| is_original(refund)).take(originals) {
        original.split_by.extend(&ways);
    }
}

/// Returns the sum of the first selected refund, that of the first two, and so on.
fn running_sums(refunds: &[Refund<'_>], is_selected: impl Fn(&Refund<'_>) -> bool) -> Vec<i128> {
    let mut sum = 0;
    let add = |refund: &Refund<'_>| {
        sum += i128::from(refund.amount.0);
        sum
    };
    refunds.iter().filter(|refund| is_selected(refund)).map(add).collect()
}
