//! A suppression: the opt-outs of an erased id, and the hashes of its orders (docs/adr/0079).
//!
//! It is a profile that the shard stores under the id's keyed hash, so decisions, merges and opt-ins find it like any other.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use bincode::{Decode, Encode};

use crate::collections::SortDyn;
use crate::keys::OptOut;
use crate::limits::ERASED_ORDERS_PER_PROFILE;
use crate::profile::ledger::facts::OrderFacts;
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

/// An order of an erased customer. Reports and budgets have counted it, so a later report must count nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ErasedOrder {
    /// The key that the order's facts had.
    pub hash: u64,
    /// The time at which the order's facts would have expired.
    pub until: Timestamp,
    /// True for a redemption that was refunded, and so cannot be made again.
    pub is_undone: bool,
    /// The other ids that get this hash.
    pub heirs: Heirs,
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
    /// Returns true if an erasure has removed the order with this hash, so that its reports and refunds are ignored.
    /// O(log orders).
    pub fn is_erased_order(&self, hash: u64) -> bool {
        let is_listed = self.merges.erased_orders().binary_search_by_key(&hash, |order| order.hash).is_ok();

        // A merged id may have brought its own redemption, or a server's report of what only pages had told.
        is_listed && self.orders.get(hash).is_none_or(|order| order.reports().next().is_none())
    }

    /// Returns true if reports and budgets have counted `order` before an erasure, under another id. Pages cannot
    /// displace a server's order in this way, and each redemption was a discount of its own. O(log orders).
    pub(crate) fn repeats_erased_order(&self, order: &OrderFacts) -> bool {
        let erased = self.merges.erased_orders();
        let Ok(place) = erased.binary_search_by_key(&order.hash, |erased| erased.hash) else { return false };

        let is_outranked = erased[place].heirs == Heirs::NoDevices && order.balance().is_confirmed();
        !is_outranked && !order.is_redemption()
    }

    /// Returns true if an erasure has removed the redemption with this hash, after its refund. O(orders).
    pub(crate) fn is_erased_refund(&self, hash: u64, now: Timestamp) -> bool {
        self.merges.erased_orders().iter().any(|order| order.hash == hash && order.is_undone && now < order.until)
    }

    /// Returns the orders that the person's ids keep after an erasure. O(facts).
    pub fn orders_after_erasure(&self) -> Vec<ErasedOrder> {
        let reported = self.orders.iter().filter(|order| !order.id.is_empty() && order.reports().next().is_some());
        let own = reported.map(|order| ErasedOrder {
            hash: order.hash,
            until: order.until,
            is_undone: order.is_redemption() && order.is_undone(),
            heirs: if order.balance().is_confirmed() { Heirs::All } else { Heirs::NoDevices },
        });
        own.chain(self.merges.erased_orders().iter().copied()).collect()
    }

    /// Adds erased orders. An erasure is never refused, so a full list drops pages' orders, and then the oldest.
    pub(crate) fn add_erased_orders(&mut self, more: &[ErasedOrder]) {
        self.merges.change(|known| {
            let orders = &mut known.erased_orders;
            orders.extend(more);
            orders.sort_dyn_by_key(|order| (order.heirs, Reverse(order.until)));

            let mut seen = BTreeSet::new();
            orders.retain(|order| seen.insert(order.hash));
            orders.truncate(ERASED_ORDERS_PER_PROFILE);

            orders.sort_dyn_by_key(|order| order.hash);
            orders.shrink_to_fit();
            known.trim_moved_orders();
        });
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
