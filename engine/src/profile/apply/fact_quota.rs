//! The quota `factBytes`. A full profile refuses further facts, and never forgets one to make room (docs/adr/0079).

use crate::limits::{ERASED_ORDERS_PER_PROFILE, FACT_BYTES_WITH_REFUNDS, KNOWN_ORDER_BYTES};
use crate::profile::apply::Refusal;
use crate::profile::apply::draft::Draft;
use crate::profile::apply::usage::Priority;
use crate::profile::command::ShardOp;
use crate::profile::command::trust::Trust;
use crate::profile::state::Profile;
use crate::profile::store::access::StateReader;

/// The kind of a write, in the order in which a filling profile refuses them.
#[derive(Clone, Copy, Debug)]
pub(super) enum Write {
    /// A decision or an import. Decisions stop first, because an offer whose impressions are refused never reaches its cap.
    Optional,
    /// An outcome, an event, a new order or a merge.
    Report,
    /// A further report of an order that the profile has.
    KnownOrder,
    /// A refund, or the outcome that comes with an opt-out.
    Reversal,
}

impl Write {
    fn of(op: &ShardOp, stored: Option<&Profile>) -> Self {
        match op.order() {
            Some(order) if order.is_refund() => Write::Reversal,
            Some(order) if stored.is_some_and(|stored| stored.order(order.hash).is_some()) => Write::KnownOrder,
            None if matches!(op, ShardOp::Take(_) | ShardOp::Past(_)) => Write::Optional,
            Some(_) | None => Write::Report,
        }
    }

    /// Returns the size in bytes to which the write may grow a profile's facts. Web pages get half of the `quota`.
    pub(super) fn limit(self, quota: u32, trust: Trust) -> usize {
        let has_key = trust == Trust::Key;
        let share = if has_key { quota } else { quota / 2 } as usize;
        match self {
            Write::Optional => share / 4 * 3,
            Write::Report => share,
            Write::KnownOrder if has_key => share + KNOWN_ORDER_BYTES,
            Write::Reversal if has_key => FACT_BYTES_WITH_REFUNDS,
            Write::KnownOrder | Write::Reversal => share + share / 4,
        }
    }
}

impl<L: StateReader> Draft<'_, L> {
    /// Returns true if the profile's facts are within the caller's limit for this kind of write.
    pub(super) fn has_room(&self, profile: &Profile, write: Write) -> bool {
        profile.fact_weight() <= write.limit(self.fact_bytes, self.trust)
    }

    /// Refuses a command that has grown its profile's facts beyond the caller's limit. Opt-outs always pass.
    pub(super) fn check_room_for_facts(&self, op: &ShardOp) -> Result<(), Refusal> {
        let Some((id, profile)) = self.writes.profiles.first() else { return Ok(()) };

        // An erasure must be able to keep the hash of each order. Pages leave half of those to servers.
        let orders_max = ERASED_ORDERS_PER_PROFILE / if self.trust == Trust::Key { 1 } else { 2 };
        let has_room_for_orders = profile.order_count() < orders_max;
        if has_room_for_orders && self.has_room(profile, Write::Optional) {
            return Ok(());
        }

        let Some((_, priority)) = op.growth() else { return Ok(()) };
        let stored = self.reader().profile(id);
        let grows = |size: fn(&Profile) -> usize| size(profile) > stored.map_or(0, size);
        let is_too_large = grows(Profile::fact_weight) && !self.has_room(profile, Write::of(op, stored));
        let has_too_many_orders = grows(Profile::order_count) && !has_room_for_orders;

        if priority != Priority::OptOut && (is_too_large || has_too_many_orders) {
            return Err(priority.refusal(Refusal::ProfileFull));
        }
        Ok(())
    }
}

impl Profile {
    /// Returns the number of stored and erased orders.
    fn order_count(&self) -> usize {
        self.interactions.as_ref().map_or(0, |history| history.orders.count()) + self.erased_orders().len()
    }
}
