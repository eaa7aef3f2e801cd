//! The orders whose facts have expired, and whose counts stay. No call, import or merge may count them again (docs/adr/0083).

use std::cmp::Reverse;
use std::sync::Arc;

use bincode::{Decode, Encode};

use crate::collections::SortDyn;
use crate::limits::EXPIRED_ORDERS_PER_PROFILE;
use crate::profile::ledger::facts::OrderFacts;
use crate::time::{DAY_MS, Timestamp};

/// The time by which two systems may disagree about an order whose hash had no room.
const LATE_REPORT_MS: i64 = 7 * DAY_MS;

/// A bounded set of orders. It never misses one, but once it is full, it matches all old orders. A clone is O(1).
#[derive(Clone, Debug, Default, PartialEq, Encode, Decode)]
pub struct ExpiredOrders(Option<Arc<Known>>);

#[derive(Clone, Debug, Default, PartialEq, Encode, Decode)]
struct Known {
    /// The latest orders, sorted by hash.
    listed: Vec<OrderMark>,
    /// The time of the latest order that had no room in `listed`.
    last_unlisted: Option<Timestamp>,
}

/// All that remains of an expired order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct OrderMark {
    /// The hash of the order.
    pub hash: u64,
    /// The time of its first report.
    pub at: Timestamp,
}

impl OrderMark {
    /// Returns `None` for a record without an `orderId`, and for an order that no metric or cap can have counted.
    pub(crate) fn of(order: &OrderFacts) -> Option<Self> {
        let counted = order.reports().filter(|report| report.is_outcome() || !report.feeds.is_empty());
        let at = counted.map(|report| report.at).min().filter(|_| !order.id.is_empty())?;
        Some(OrderMark { hash: order.hash, at })
    }

    /// Returns `None` unless an imported line refunds the order.
    pub(crate) fn of_imported_refund(order: &OrderFacts) -> Option<Self> {
        let has_refund = order.facts.iter().any(|fact| fact.is_line() && fact.refund_id().is_some());
        (has_refund && !order.id.is_empty()).then(|| OrderMark::undated(order.hash))
    }

    /// Returns the mark of an order of any age. A refund does not say how old its order is.
    pub(crate) fn undated(hash: u64) -> Self {
        OrderMark { hash, at: Timestamp(0) }
    }
}

impl ExpiredOrders {
    /// The largest weight, in bytes.
    pub(crate) const BYTES_MAX: usize = size_of::<Known>() + EXPIRED_ORDERS_PER_PROFILE * size_of::<OrderMark>();

    /// Returns the set of the `listed` orders, and of all orders up to the time `last_unlisted`. O(orders · log).
    pub fn new(listed: Vec<OrderMark>, last_unlisted: Option<Timestamp>) -> Self {
        Self::with_limit(listed, last_unlisted, EXPIRED_ORDERS_PER_PROFILE)
    }

    fn with_limit(mut listed: Vec<OrderMark>, mut last_unlisted: Option<Timestamp>, limit: usize) -> Self {
        listed.sort_dyn_by_key(|order| (order.hash, Reverse(order.at)));
        listed.dedup_by_key(|order| order.hash);

        if listed.len() > limit {
            listed.sort_dyn_by_key(|order| Reverse(order.at));
            last_unlisted = last_unlisted.max(listed.drain(limit..).map(|order| order.at).max());
            listed.sort_dyn_by_key(|order| order.hash);
        }

        listed.shrink_to_fit();
        let is_empty = listed.is_empty() && last_unlisted.is_none();
        ExpiredOrders((!is_empty).then(|| Arc::new(Known { listed, last_unlisted })))
    }

    /// Returns the set with at most `limit` listed orders.
    #[must_use]
    pub fn shortened(&self, limit: usize) -> Self {
        Self::with_limit(self.listed().to_vec(), self.last_unlisted(), limit)
    }

    /// Adds the orders of another set. O(1) if that is empty.
    pub(crate) fn take_in(&mut self, other: &ExpiredOrders) {
        if !other.is_empty() && self != other {
            let last_unlisted = self.last_unlisted().max(other.last_unlisted());
            *self = ExpiredOrders::new([self.listed(), other.listed()].concat(), last_unlisted);
        }
    }

    /// Returns the orders whose hashes are known, sorted by hash.
    pub fn listed(&self) -> &[OrderMark] {
        self.0.as_ref().map_or(&[], |known| &known.listed)
    }

    /// Returns the time of the latest order whose hash had no room.
    pub fn last_unlisted(&self) -> Option<Timestamp> {
        self.0.as_ref()?.last_unlisted
    }

    /// Returns the time of the latest order.
    pub fn last(&self) -> Option<Timestamp> {
        self.listed().iter().map(|order| order.at).chain(self.last_unlisted()).max()
    }

    /// Returns true if the order may be in the set. O(log orders).
    pub(crate) fn may_have(&self, order: OrderMark) -> bool {
        self.may_have_dated(OrderMark { at: order.at.plus_ms(-LATE_REPORT_MS), ..order })
    }

    /// Like [`ExpiredOrders::may_have`], but takes no later order for one of those whose hashes had no room.
    pub(crate) fn may_have_dated(&self, order: OrderMark) -> bool {
        self.listed().binary_search_by_key(&order.hash, |known| known.hash).is_ok()
            || self.last_unlisted().is_some_and(|last| order.at <= last)
    }

    /// Returns true if an order may be in both sets. O(orders · log).
    pub(crate) fn may_overlap(&self, other: &ExpiredOrders) -> bool {
        self.last_unlisted().is_some() && other.last_unlisted().is_some()
            || self.listed().iter().any(|order| other.may_have(*order))
            || other.listed().iter().any(|order| self.may_have(*order))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Returns the size in memory, in bytes.
    pub(crate) fn weight(&self) -> usize {
        self.0.as_ref().map_or(0, |known| size_of::<Known>() + size_of_val(&*known.listed))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn orders() -> impl Strategy<Value = Vec<OrderMark>> {
        let order = (0..40_u64, 0..500_i64).prop_map(|(hash, day)| OrderMark { hash, at: Timestamp(day * DAY_MS) });
        prop::collection::vec(order, 0..12)
    }

    proptest! {
        #[test]
        fn no_order_is_missed_and_a_set_with_room_is_exact(one in orders(), other in orders(), limit in 0..16_usize) {
            let [first, second] = [&one, &other].map(|all| ExpiredOrders::new(all.clone(), None));
            let is_shared = one.iter().any(|own| other.iter().any(|order| order.hash == own.hash));
            prop_assert_eq!(first.may_overlap(&second), is_shared);

            let mut both = first.shortened(limit);
            prop_assert!(both.listed().len() <= limit);
            both.take_in(&second.shortened(limit));
            prop_assert!(one.iter().chain(&other).all(|order| both.may_have(*order)));
            prop_assert!(first.is_empty() || both.may_overlap(&first.shortened(1)));

            let later = OrderMark { hash: 40, at: Timestamp(510 * DAY_MS) };
            prop_assert!(!both.may_have(later));
        }
    }
}
