//! A suppression: the opt-outs of an erased id, and the hashes of its orders (docs/adr/0079).
//!
//! It is a profile that the shard stores under the id's keyed hash, so decisions, merges and opt-ins find it like any other.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use bincode::{Decode, Encode};
use xxhash_rust::xxh3::xxh3_64;

use crate::codec::encode;
use crate::collections::SortDyn;
use crate::keys::{Micros, OptOut};
use crate::limits::ERASED_ORDERS_PER_PROFILE;
use crate::profile::command::trust::Trust;
use crate::profile::ledger::contribution::{Line, OrderError, contribution};
use crate::profile::ledger::facts::{Order, OrderFacts};
use crate::profile::state::merges::Merges;
use crate::profile::state::{InteractionHistory, Profile};
use crate::time::Timestamp;

const HASHED_PREFIX: &str = "erased:";

/// Returns the text that replaces an erased id in a shard, and in an export of opt-outs.
pub(crate) fn hashed_id(digest: u64) -> String {
    format!("{HASHED_PREFIX}{digest:016x}")
}

/// Returns the keyed hash in the text that replaces an erased id; `None` for any other text.
pub fn parse_hashed_id(id: &str) -> Option<u64> {
    let hex = id.strip_prefix(HASHED_PREFIX).filter(|hex| hex.len() == 16)?;
    u64::from_str_radix(hex, 16).ok()
}

/// An order or a refund of an erased customer. Reports and budgets have counted it, so a later report must count nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ErasedOrder {
    /// The key that the order's facts had.
    pub hash: u64,
    /// The time at which the order's facts would have expired.
    pub until: Timestamp,
    /// The revenue that refunds have taken out of the reports, so that those of a merged id cannot exceed the order.
    pub(crate) refunded: Micros,
    /// A hash of the offers and the revenue that reports count, salted with the erased `orderId`.
    pub(crate) fingerprint: u32,
    /// True if none of the refunds has a `refundId`.
    pub(crate) lacks_refund_ids: bool,
    pub(crate) kind: ErasedKind,
    /// The other ids that get this hash.
    pub heirs: Heirs,
}

/// The meaning of an erased hash. Of two entries with one hash, the first kind stays.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub(crate) enum ErasedKind {
    /// A redemption that was refunded, and so cannot be made again.
    Undone,
    /// An order or a redemption that reports count for an offer.
    Counted,
    /// An order that only the profile has counted.
    Uncounted,
    /// A refund that reports count.
    Refund,
}

/// The ids that inherit the hash of an erased order, most first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub enum Heirs {
    /// A merge's target, and an erased person's aliases and linked devices.
    All,
    /// No devices, because only pages have reported the order, and they can invent both at will.
    NoDevices,
    /// A device has the hash from its erased user. Its next user is another person.
    Nobody,
}

impl InteractionHistory {
    /// Returns the entry with this hash. O(log orders).
    fn erased(&self, hash: u64) -> Option<&ErasedOrder> {
        let erased = self.merges.erased_orders();
        Some(&erased[erased.binary_search_by_key(&hash, |order| order.hash).ok()?])
    }

    /// Returns true if an erasure has removed the order with this hash, so that it must not count again.
    pub fn is_erased_order(&self, hash: u64) -> bool {
        // A merged id may have brought its own redemption, or a report that counts for more than the erased one did.
        self.erased(hash).is_some() && self.orders.get(hash).is_none_or(|order| order.reports().next().is_none())
    }

    /// Returns true if a live call repeats an erased order, and so counts nothing.
    ///
    /// # Errors
    /// The call would change that order's counts, which only its erased facts could tell.
    pub(crate) fn check_erased_order(&self, order: &Order, trust: Trust) -> Result<bool, OrderError> {
        let Some(erased) = self.erased(order.hash).filter(|_| self.is_erased_order(order.hash)) else {
            return Ok(false);
        };
        let is_more_trusted = trust == Trust::Key && erased.heirs == Heirs::NoDevices;
        if order.is_refund() || is_more_trusted { Err(OrderError::Erased) } else { Ok(true) }
    }

    /// Returns the erased order that reports have counted in place of `order`, which a merge has brought. Pages cannot
    /// displace a server's order in this way, and each redemption was a discount of its own.
    pub(crate) fn erased_copy_of(&self, order: &OrderFacts) -> Option<ErasedOrder> {
        let erased = *self.erased(order.hash).filter(|erased| erased.kind == ErasedKind::Counted)?;
        let is_outranked = erased.heirs == Heirs::NoDevices && order.balance().is_confirmed();
        (!is_outranked && !order.is_redemption()).then_some(erased)
    }

    /// Returns the report lines of the refunds that `order` has and its `erased` copy lacks, and notes those refunds.
    /// They do not fit that copy unless both have the same offers and revenue.
    pub(crate) fn keep_refunds(&mut self, order: &OrderFacts, mut erased: ErasedOrder) -> Vec<Line> {
        let lines = contribution(order).lines;
        if fingerprint(order, &lines) != erased.fingerprint {
            return Vec::new();
        }
        let revenue_of =
            |refund| lines.iter().filter(|line| line.refund == refund).map(|line| line.revenue.0).sum::<i64>();

        // The two ids may have split the same money differently.
        let has_same_sum = refunded(&lines) == erased.refunded;
        if has_same_sum && erased.refunded.0 > 0 && (erased.lacks_refund_ids || lacks_refund_ids(order)) {
            return Vec::new();
        }

        let mut kept = Vec::new();
        let mut noted = Vec::new();
        for (hashes, refund) in RefundHashes::all_of(order).into_iter().zip(1..) {
            let left = revenue_of(0) - erased.refunded.0;
            let is_known = hashes.sought.into_iter().any(|hash| self.erased(hash).is_some());
            if is_known || left <= 0 && erased.refunded.0 > 0 {
                continue;
            }

            let own = lines.iter().filter(|line| line.refund == refund);
            kept.extend(own.map(|line| Line { revenue: Micros(line.revenue.0.max(-left)), ..*line }));
            erased.refunded.0 -= revenue_of(refund).max(-left);
            noted.extend(hashes.stored.map(|hash| erased.refund(hash)));
        }

        erased.lacks_refund_ids &= lacks_refund_ids(order);
        noted.push(erased);
        self.add_erased_orders(&noted);
        kept
    }

    /// Returns whether the redemption with this hash was refunded before its erasure; `None` if none was erased.
    pub(crate) fn was_erased_undone(&self, hash: u64, now: Timestamp) -> Option<bool> {
        self.erased(hash).filter(|order| now < order.until).map(|order| order.kind == ErasedKind::Undone)
    }

    /// Returns the orders and refunds that the person's ids keep after an erasure. O(facts).
    pub fn orders_after_erasure(&self) -> Vec<ErasedOrder> {
        let reported = self.orders.iter().filter(|order| !order.id.is_empty() && order.reports().next().is_some());
        let own = reported.flat_map(|order| ErasedOrder::all_of(&order));
        own.chain(self.merges.erased_orders().iter().copied()).collect()
    }

    /// Adds erased orders. An erasure is never refused, so a full list drops refunds, then pages' orders, then the oldest.
    pub(crate) fn add_erased_orders(&mut self, more: &[ErasedOrder]) {
        self.merges.change(|known| {
            let orders = &mut known.erased_orders;
            orders.extend(more);
            orders
                .sort_dyn_by_key(|order| (order.hash, order.kind, order.heirs, Reverse((order.refunded, order.until))));
            orders.dedup_by_key(|order| order.hash);

            if orders.len() > ERASED_ORDERS_PER_PROFILE {
                orders.sort_dyn_by_key(|order| (order.kind == ErasedKind::Refund, order.heirs, Reverse(order.until)));
                orders.truncate(ERASED_ORDERS_PER_PROFILE);
                orders.sort_dyn_by_key(|order| order.hash);
            }
            orders.shrink_to_fit();
            known.trim_moved_orders();
        });
    }
}

fn refunded(lines: &[Line]) -> Micros {
    Micros(lines.iter().filter(|line| line.refund > 0).map(|line| -line.revenue.0).sum())
}

fn lacks_refund_ids(order: &OrderFacts) -> bool {
    order.counted_refunds().iter().all(|(id, _)| id.is_none())
}

fn fingerprint(order: &OrderFacts, lines: &[Line]) -> u32 {
    let outcomes = lines.iter().filter(|line| line.refund == 0).map(|line| (line.claim.subject(), line.revenue));
    xxh3_64(&encode(&(&order.id, BTreeSet::from_iter(outcomes)))) as u32
}

/// The hashes by which a merge recognizes a refund: by its `refundId`, or by its amount if either report has none.
struct RefundHashes {
    stored: [u64; 2],
    sought: [u64; 2],
}

impl RefundHashes {
    /// Returns the hashes of each refund that reports count, oldest first.
    fn all_of(order: &OrderFacts) -> Vec<Self> {
        let mut seen = BTreeMap::new();
        let hashes = |(id, amount): (Option<&str>, Micros)| {
            let number = *seen.entry(amount).and_modify(|count| *count += 1).or_insert(1_u32);
            let [of_any, of_unnamed] =
                [false, true].map(|lacks_id| xxh3_64(&encode(&(&order.id, amount, number, lacks_id))));
            match id.map(|id| xxh3_64(&encode(&(&order.id, id)))) {
                Some(of_id) => RefundHashes { stored: [of_id, of_any], sought: [of_id, of_unnamed] },
                None => RefundHashes { stored: [of_unnamed, of_any], sought: [of_any; 2] },
            }
        };
        order.counted_refunds().into_iter().map(hashes).collect()
    }
}

impl ErasedOrder {
    /// Returns the entries that remain of an order.
    fn all_of(order: &OrderFacts) -> Vec<Self> {
        let lines = contribution(order).lines;
        let heirs = if order.balance().is_confirmed() { Heirs::All } else { Heirs::NoDevices };
        let kind = match (order.is_redemption() && order.is_undone(), lines.is_empty(), heirs) {
            (true, ..) => ErasedKind::Undone,
            (false, false, _) => ErasedKind::Counted,
            (false, true, Heirs::All) => ErasedKind::Uncounted,
            // A page may have invented the order, which must not stand in the way of the real one.
            (false, true, Heirs::NoDevices | Heirs::Nobody) => return Vec::new(),
        };

        let refunded = refunded(&lines);
        let fingerprint = fingerprint(order, &lines);
        let own = ErasedOrder {
            hash: order.hash,
            until: order.until,
            refunded,
            fingerprint,
            lacks_refund_ids: lacks_refund_ids(order),
            kind,
            heirs,
        };
        let refunds = if kind == ErasedKind::Counted { RefundHashes::all_of(order) } else { Vec::new() };
        refunds.into_iter().flat_map(|hashes| hashes.stored).map(|hash| own.refund(hash)).chain([own]).collect()
    }

    /// Returns the entry as a linked device keeps it; `None` if a device does not get it.
    pub fn for_device(self) -> Option<Self> {
        (self.heirs == Heirs::All && self.kind != ErasedKind::Refund)
            .then_some(ErasedOrder { heirs: Heirs::Nobody, ..self })
    }

    /// Returns the entry for this order's refund with the hash `hash`.
    fn refund(self, hash: u64) -> Self {
        ErasedOrder { hash, refunded: Micros(0), kind: ErasedKind::Refund, ..self }
    }
}

impl Profile {
    /// Returns a suppression, or an empty profile if there are neither opt-outs nor orders.
    pub(crate) fn suppression(opt_outs: &[OptOut], orders: &[ErasedOrder]) -> Profile {
        if opt_outs.is_empty() && orders.is_empty() {
            return Profile::default();
        }

        let mut history = InteractionHistory::default();
        opt_outs.iter().for_each(|opt_out| history.bar(*opt_out));
        history.add_erased_orders(orders);
        history.merges.change(|known| known.is_erased = true);
        Profile { interactions: Some(Box::new(history)), ..Profile::default() }
    }

    /// Returns the suppression that replaces this profile. It keeps the times of the id's links to earlier users.
    pub(crate) fn to_suppression(&self, orders: &[ErasedOrder]) -> Profile {
        let mut suppression = Profile::suppression(self.own_opt_outs(), orders);
        suppression.keep_links_of(self);
        suppression
    }

    /// Copies the ended links and the moved orders of the `replaced` profile into this suppression.
    pub(crate) fn keep_links_of(&mut self, replaced: &Profile) {
        let has_links = |merges: &&Merges| !merges.ended_links().is_empty() || !merges.moved_orders().is_empty();
        let Some(earlier) = replaced.merges().filter(has_links) else { return };

        let merges = &mut self.interactions.get_or_insert_default().merges;
        merges.add_moved_orders(earlier.moved_orders().iter().copied());
        merges.change(|known| {
            known.ended_links = earlier.ended_links().to_vec();
            known.is_erased = true;
        });
    }

    pub(crate) fn is_suppression(&self) -> bool {
        self.merges().is_some_and(Merges::is_erased)
    }

    pub(crate) fn erased_orders(&self) -> &[ErasedOrder] {
        self.merges().map_or(&[], Merges::erased_orders)
    }

    /// Makes a suppression an ordinary profile once it has other data, or nothing left to keep.
    pub(super) fn tidy_suppression(&mut self) {
        if self.is_suppression() && *self != self.to_suppression(self.erased_orders()) {
            self.interactions.get_or_insert_default().merges.change(|known| known.is_erased = false);
        }
    }
}
