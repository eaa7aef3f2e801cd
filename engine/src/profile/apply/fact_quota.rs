//! The quota `factBytes`. A full profile refuses further facts, and never forgets one to make room (docs/adr/0079).

use crate::catalog::outcomes::REDEMPTION;
use crate::limits::{ERASED_ORDERS_PER_PROFILE, FACT_BYTES_WITH_REFUNDS, KNOWN_ORDER_BYTES, PAGE_ORDERS_PER_PROFILE};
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
    /// Imported history, which must leave room for decisions.
    Import,
    /// A decision or a hold. It stops before outcomes do, because an offer whose impressions are refused never reaches its cap.
    Decision,
    /// An outcome, an event, a new order or a merge.
    Report,
    /// A further report of an order that the profile has, or a redemption, which a hold may have promised.
    KnownOrder,
    /// A refund, or the outcome that comes with an opt-out.
    Reversal,
}

impl Write {
    fn of(op: &ShardOp, stored: Option<&Profile>) -> Self {
        let is_redemption = matches!(op, ShardOp::Respond(respond) if respond.outcome == REDEMPTION);
        match op.order() {
            Some(order) if order.is_refund() => Write::Reversal,
            Some(order) if is_redemption || stored.is_some_and(|stored| stored.order(order.hash).is_some()) => {
                Write::KnownOrder
            }
            None if matches!(op, ShardOp::Take(_) | ShardOp::Hold(_)) => Write::Decision,
            None if matches!(op, ShardOp::Past(_)) => Write::Import,
            Some(_) | None => Write::Report,
        }
    }

    /// Returns the size in bytes to which the write may grow a profile's facts. Web pages get half of the `quota`.
    pub(super) fn limit(self, quota: u32, trust: Trust) -> usize {
        let has_key = trust == Trust::Key;
        let share = if has_key { quota } else { quota / 2 } as usize;
        match self {
            Write::Import => share / 8 * 5,
            Write::Decision => share / 4 * 3,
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

        // An erasure must be able to keep the hash of each order. Pages get few, because some calls read all orders.
        let orders_max = if self.trust == Trust::Key { ERASED_ORDERS_PER_PROFILE } else { PAGE_ORDERS_PER_PROFILE };
        let half = Write::Report.limit(self.fact_bytes, self.trust) / 2;
        if profile.order_count() < orders_max && profile.fact_weight() <= half {
            return Ok(());
        }

        let Some((_, priority)) = op.growth().filter(|(_, priority)| *priority != Priority::OptOut) else {
            return Ok(());
        };
        let stored = self.reader().profile(id);
        let grows = |size: fn(&Profile) -> usize| size(profile) > stored.map_or(0, size);

        let needs_room = grows(Profile::fact_weight) || matches!(op, ShardOp::Hold(_));
        let is_too_large = needs_room && !self.has_room(profile, Write::of(op, stored));
        let has_too_many_orders = grows(Profile::order_count) && profile.order_count() >= orders_max;

        // The groups of a lifetime metric never age, so events alone must not stop the customer's decisions.
        let is_plain_event = matches!(op, ShardOp::Event(event) if event.order.is_none());
        let has_too_many_events = is_plain_event && grows(Profile::event_weight) && profile.event_weight() > half;

        if is_too_large || has_too_many_orders || has_too_many_events {
            return Err(priority.refusal(Refusal::ProfileFull));
        }
        Ok(())
    }
}

impl Profile {
    /// Returns the size of the events without an order and of the metrics, in bytes.
    fn event_weight(&self) -> usize {
        self.interactions.as_ref().map_or(0, |history| history.events.weight() + history.metrics.weight())
    }

    /// Returns the number of stored and erased orders.
    fn order_count(&self) -> usize {
        self.interactions.as_ref().map_or(0, |history| history.orders.count()) + self.erased_orders().len()
    }
}
