//! A suppression: the opt-outs of an erased id, and the hashes of its orders (docs/adr/0079).
//!
//! It is a profile that the shard stores under the id's keyed hash, so decisions, merges and opt-ins find it like any other.

use std::cmp::Reverse;

use bincode::{Decode, Encode};
use xxhash_rust::xxh3::xxh3_64;

use crate::codec::encode;
use crate::collections::SortDyn;
use crate::keys::{CustomerId, OptOut};
use crate::limits::ERASED_ORDERS_PER_PROFILE;
use crate::profile::apply::merging::{MergeSide, Unmergeable};
use crate::profile::command::trust::Trust;
use crate::profile::ledger::contribution::{OrderError, contribution};
use crate::profile::ledger::facts::{Fact, Order, OrderFacts};
use crate::profile::state::merges::Merges;
use crate::profile::state::{InteractionHistory, Profile};
use crate::time::Timestamp;

const HASHED_PREFIX: &str = "erased:";

/// The hash of the refunds of an order that has none.
const NO_REFUNDS: u32 = 0;

/// The buyer of an erased redemption. Each redemption was a discount of its own, so none is the copy of another.
const NO_BUYER: u32 = 0;

/// Returns the text that replaces an erased id in a shard, and in an export of opt-outs.
pub(crate) fn hashed_id(digest: u64) -> String {
    format!("{HASHED_PREFIX}{digest:016x}")
}

/// Returns the keyed hash in the text that replaces an erased id; `None` for any other text.
pub fn parse_hashed_id(id: &str) -> Option<u64> {
    let hex = id.strip_prefix(HASHED_PREFIX).filter(|hex| hex.len() == 16)?;
    u64::from_str_radix(hex, 16).ok()
}

/// An order of an erased customer. What reports and budgets have counted for it is final: a repeat counts nothing, and a
/// call or a merge that would change it is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ErasedOrder {
    /// The key that the order's facts had.
    pub hash: u64,
    /// The hash of the `orderId`. It differs from `hash` only for a redemption.
    pub(crate) id_hash: u64,
    /// The time at which the order's facts would have expired.
    pub until: Timestamp,
    /// A hash of the order's refunds, salted with the erased `orderId`.
    pub(crate) refunds: u32,
    /// A hash of the customer id under which the order was counted, salted in the same way. Heirs get the same value, so
    /// two values mean that the order was counted twice. All redemptions have the same value.
    pub(crate) buyer: u32,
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

    /// Returns the erased order with this hash, if reports have counted it for an offer.
    fn counted_erased(&self, hash: u64) -> Option<&ErasedOrder> {
        self.erased(hash).filter(|erased| erased.kind == ErasedKind::Counted)
    }

    /// Returns the erased order that reports have counted in place of `order`, which a merge has brought. Each
    /// redemption was a discount of its own, and has no copy.
    pub(crate) fn erased_copy_of(&self, order: &OrderFacts) -> Option<&ErasedOrder> {
        self.counted_erased(order.hash).filter(|_| !order.is_redemption())
    }

    /// Checks that the merge of `source` into this history can leave the counts of all erased orders as they are.
    ///
    /// # Errors
    /// The merged customer would have an order that is counted twice, or a refund that is not counted.
    pub(crate) fn check_erased_orders(&self, source: &InteractionHistory) -> Result<(), Unmergeable> {
        let is_counted_twice = |own: &ErasedOrder| {
            let other = source.counted_erased(own.hash);
            own.kind == ErasedKind::Counted && other.is_some_and(|other| other.buyer != own.buyer)
        };
        if self.merges.erased_orders().iter().any(is_counted_twice) {
            return Err(Unmergeable::OrderErasedTwice);
        }

        self.check_copies(source, MergeSide::Source)?;
        source.check_copies(self, MergeSide::Target)
    }

    /// Checks that each order of `other` that is a copy of an erased order adds nothing to it.
    fn check_copies(&self, other: &InteractionHistory, side: MergeSide) -> Result<(), Unmergeable> {
        if self.merges.erased_orders().is_empty() {
            return Ok(());
        }

        for order in other.orders.iter() {
            let Some(erased) = self.erased_copy_of(&order) else { continue };
            let refunds = hash_of_refunds(&order);
            let has_new_refund = refunds != NO_REFUNDS && refunds != erased.refunds;
            // A page can invent an order, so its count must not replace a server's.
            let is_more_trusted = erased.heirs == Heirs::NoDevices && order.balance().is_confirmed();
            if has_new_refund || is_more_trusted {
                return Err(Unmergeable::ChangesErasedOrder(side));
            }
        }
        Ok(())
    }

    /// Returns whether the redemption with this hash was refunded before its erasure; `None` if none was erased.
    pub(crate) fn was_erased_undone(&self, hash: u64, now: Timestamp) -> Option<bool> {
        self.erased(hash).filter(|order| now < order.until).map(|order| order.kind == ErasedKind::Undone)
    }

    /// Returns the orders that the ids of `person`, who has this history, keep after an erasure. O(facts).
    pub fn orders_after_erasure(&self, person: &CustomerId) -> Vec<ErasedOrder> {
        let reported = self.orders.iter().filter(|order| !order.id.is_empty() && order.reports().next().is_some());
        let own = reported.filter_map(|order| ErasedOrder::of(&order, person));
        own.chain(self.merges.erased_orders().iter().copied()).collect()
    }

    /// Lets a device pass on the orders of its erased user, because the ids that are merged into it rely on them.
    pub(crate) fn adopt_erased_orders(&mut self) {
        self.merges.change(|known| {
            for order in known.erased_orders.iter_mut().filter(|order| order.heirs == Heirs::Nobody) {
                order.heirs = Heirs::All;
            }
        });
    }

    /// Adds erased orders. An erasure is never refused, so a full list drops pages' orders, and then the oldest.
    pub(crate) fn add_erased_orders(&mut self, more: &[ErasedOrder]) {
        self.merges.change(|known| {
            let orders = &mut known.erased_orders;
            orders.extend(more);
            orders.sort_dyn_by_key(|order| {
                (order.hash, order.kind, order.heirs, Reverse(order.until), order.refunds, order.buyer)
            });
            orders.dedup_by_key(|order| order.hash);

            if orders.len() > ERASED_ORDERS_PER_PROFILE {
                orders.sort_dyn_by_key(|order| (order.heirs, Reverse(order.until)));
                orders.truncate(ERASED_ORDERS_PER_PROFILE);
                orders.sort_dyn_by_key(|order| order.hash);
            }
            orders.shrink_to_fit();
        });
    }
}

/// Returns a hash of the order's live refunds, also of those that wait for the order. It ignores their times and routes.
fn hash_of_refunds(order: &OrderFacts) -> u32 {
    let refunds =
        order.facts.iter().filter(|fact| fact.is_live() && fact.refund_id().is_some() && !fact.message.is_copy);
    let amount_of = |refund: &Fact| refund.message.amount.map(|amount| (amount.original, amount.currency));
    let mut encoded = Vec::from_iter(refunds.map(|refund| encode(&(refund.given_refund_id(), amount_of(refund)))));
    if encoded.is_empty() {
        return NO_REFUNDS;
    }

    encoded.sort_dyn_by_key(Vec::clone);
    (xxh3_64(&encode(&(&order.id, encoded))) as u32).max(NO_REFUNDS + 1)
}

impl ErasedOrder {
    /// Returns what remains of an order; `None` if nothing must remain.
    fn of(order: &OrderFacts, person: &CustomerId) -> Option<Self> {
        let lines = contribution(order).lines;
        let heirs = if order.balance().is_confirmed() { Heirs::All } else { Heirs::NoDevices };
        let is_undone = order.is_redemption() && order.is_undone() && !order.has_live_redemption();
        let kind = match (is_undone, lines.is_empty(), heirs) {
            (true, ..) => ErasedKind::Undone,
            (false, false, _) => ErasedKind::Counted,
            (false, true, Heirs::All) => ErasedKind::Uncounted,
            // A page may have invented the order, which must not stand in the way of the real one.
            (false, true, Heirs::NoDevices | Heirs::Nobody) => return None,
        };
        let buyer = if order.is_redemption() { NO_BUYER } else { xxh3_64(&encode(&(&order.id, person))) as u32 };
        let id_hash = Order::hash_of(&order.id, None);
        let refunds = hash_of_refunds(order);
        Some(ErasedOrder { hash: order.hash, id_hash, until: order.until, refunds, buyer, kind, heirs })
    }

    /// Returns the entry as a linked device keeps it; `None` if a device does not get it.
    pub fn for_device(self) -> Option<Self> {
        (self.heirs == Heirs::All).then_some(ErasedOrder { heirs: Heirs::Nobody, ..self })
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

    /// Returns the suppression that replaces this profile. It keeps what the id knows of its earlier users.
    pub(crate) fn to_suppression(&self, orders: &[ErasedOrder]) -> Profile {
        let mut suppression = Profile::suppression(self.own_opt_outs(), orders);
        suppression.keep_links_of(self);
        if let Some((history, merges)) = suppression.interactions.as_mut().zip(self.merges()) {
            history.merges.change(|known| known.given_opt_outs = merges.given_opt_outs().to_vec());
        }
        suppression
    }

    /// Copies the ended links and the moved orders of the `replaced` profile into this suppression.
    pub(crate) fn keep_links_of(&mut self, replaced: &Profile) {
        let has_links = |merges: &&Merges| {
            !merges.ended_links().is_empty() || !merges.moved_orders().is_empty() || merges.stored_link_end().is_some()
        };
        let Some(earlier) = replaced.merges().filter(has_links) else { return };

        let merges = &mut self.interactions.get_or_insert_default().merges;
        merges.add_moved_orders(earlier.moved_orders().iter().copied());
        merges.change(|known| {
            known.ended_links = earlier.ended_links().to_vec();
            known.link_end = earlier.stored_link_end();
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
