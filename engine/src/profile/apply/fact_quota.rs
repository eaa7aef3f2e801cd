//! The quota `factBytes`. A full profile refuses further facts, and never forgets one to make room (docs/adr/0079).

use crate::catalog::outcomes::{IMPRESSION, REDEMPTION};
use crate::limits::{
    ERASED_ORDERS_PER_PROFILE, FACT_BYTES_WITH_REFUNDS, KNOWN_ORDER_BYTES, ORDERS_PER_PROFILE, PAGE_ORDERS_PER_PROFILE,
};
use crate::profile::apply::Refusal;
use crate::profile::apply::draft::Draft;
use crate::profile::apply::usage::Priority;
use crate::profile::command::trust::Trust;
use crate::profile::command::{CountEvent, Respond, ShardOp};
use crate::profile::ledger::facts::Order;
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
    /// An outcome of a proposition with a reservation. If it were refused, a strict cap would give its unit out again.
    Reserved,
    /// The lines of an export. They get all the room that their facts can have had at the exporter.
    Move,
}

impl Write {
    fn of(op: &ShardOp, stored: Option<&Profile>) -> Self {
        if let ShardOp::Past(past) = op {
            if past.records.iter().all(|record| record.position.is_some()) {
                return Write::Move;
            }

            let are_refunds = past.records.iter().all(|record| record.order.as_deref().is_some_and(Order::is_refund));
            return if are_refunds { Write::Reversal } else { Write::Import };
        }
        if matches!(op, ShardOp::Respond(respond) if stored.is_some_and(|stored| stored.awaits(respond))) {
            return Write::Reserved;
        }

        let is_redemption = matches!(op, ShardOp::Respond(respond) if respond.outcome == REDEMPTION);
        match op.order() {
            Some(order) if order.is_refund() => Write::Reversal,
            Some(order) if is_redemption || stored.is_some_and(|stored| stored.order(order.hash).is_some()) => {
                Write::KnownOrder
            }
            None if matches!(op, ShardOp::Take(_) | ShardOp::Hold(_)) => Write::Decision,
            Some(_) | None => Write::Report,
        }
    }

    /// Returns the size in bytes to which the write may grow the facts of `profile`.
    pub(super) fn limit(self, quota: u32, trust: Trust, profile: &Profile) -> usize {
        let has_key = trust == Trust::Key;
        let share = match trust {
            Trust::Key => quota,
            // A stranger who claims a customer's id must leave room for the customer's own pages.
            Trust::Anonymous(_) if profile.visitor.is_none() => quota / 4,
            Trust::Token(_) | Trust::Anonymous(_) => quota / 2,
        } as usize;

        match self {
            Write::Import => share / 8 * 5,
            Write::Decision => share / 4 * 3,
            Write::Report => share,
            Write::KnownOrder if has_key => share + KNOWN_ORDER_BYTES,
            Write::Reversal if has_key => FACT_BYTES_WITH_REFUNDS,
            Write::Reserved | Write::Move => FACT_BYTES_WITH_REFUNDS,
            Write::KnownOrder | Write::Reversal => share + share / 4,
        }
    }

    /// Returns the number of orders that the write must stay below. An erasure must be able to keep the hash of each.
    /// Pages get few, because some calls read all orders.
    fn orders_max(self, trust: Trust) -> usize {
        let has_key = trust == Trust::Key;
        let share = if has_key { ORDERS_PER_PROFILE } else { PAGE_ORDERS_PER_PROFILE };
        match self {
            Write::Import | Write::Decision | Write::Report | Write::KnownOrder => share,
            Write::Reversal if !has_key => share + share / 4,
            Write::Reversal | Write::Reserved | Write::Move => ERASED_ORDERS_PER_PROFILE,
        }
    }
}

impl<L: StateReader> Draft<'_, L> {
    /// Returns true if the profile's facts are within the caller's limit for this kind of write.
    pub(super) fn has_room(&self, profile: &Profile, write: Write) -> bool {
        profile.fact_weight() <= write.limit(self.fact_bytes, self.trust, profile)
    }

    /// Refuses a command that has grown its profile's facts beyond the caller's limit. Opt-outs always pass.
    pub(super) fn check_room_for_facts(&mut self, op: &ShardOp) -> Result<(), Refusal> {
        let Some((id, profile)) = self.writes.profiles.first() else { return Ok(()) };

        let half = Write::Report.limit(self.fact_bytes, self.trust, profile) / 2;
        if profile.order_count() < Write::Report.orders_max(self.trust) && profile.fact_weight() <= half {
            return Ok(());
        }

        let Some((_, priority)) = op.growth().filter(|(_, priority)| *priority != Priority::OptOut) else {
            return Ok(());
        };
        let stored = self.reader().profile(id);
        let stored = stored.as_deref();
        let grows = |size: fn(&Profile) -> usize| size(profile) > stored.map_or(0, size);

        let needs_room = grows(Profile::fact_weight) || matches!(op, ShardOp::Hold(_));
        let write = Write::of(op, stored);
        let is_crowded = needs_room && !matches!(op, ShardOp::Past(_)) && !self.has_room(profile, Write::Decision);
        let has_too_many_orders = grows(Profile::order_count) && profile.order_count() >= write.orders_max(self.trust);

        // The groups of a lifetime metric never age, so events alone must not stop the customer's decisions.
        let is_plain_event = matches!(op, ShardOp::Event(event) if event.order.is_none());
        let has_too_many_events = is_plain_event && grows(Profile::event_weight) && profile.event_weight() > half;

        if is_crowded {
            self.writes.profiles[0].1.forget_exports();
        }

        let is_too_large = needs_room && !self.has_room(&self.writes.profiles[0].1, write);
        if is_too_large || has_too_many_orders || has_too_many_events {
            return Err(priority.refusal(Refusal::ProfileFull));
        }
        Ok(())
    }
}

impl Profile {
    /// Returns true if the outcome uses up a reservation or a policy hold. Any outcome of a proposition implies its impression.
    fn awaits(&self, respond: &Respond) -> bool {
        let Some(history) = &self.interactions else { return false };
        let is_named = |decision, rank| respond.proposition == Some((decision, rank));
        let event =
            if respond.outcome == IMPRESSION { CountEvent::Impression } else { CountEvent::Outcome(respond.outcome) };

        let mut of_offer = history.reservations.iter().filter(|held| held.offer == respond.offer);
        let has_unit = of_offer.any(|held| match is_named(held.decision, held.rank) {
            true => [event, CountEvent::Impression].contains(&held.count_on),
            false => respond.proposition.is_none() && held.count_on == event,
        });
        has_unit || history.waiting_policy_holds().any(|hold| is_named(hold.decision, hold.rank))
    }

    /// Returns the size of the events without an order and of the metrics, in bytes.
    fn event_weight(&self) -> usize {
        self.interactions.as_ref().map_or(0, |history| history.events.weight() + history.metrics.weight())
    }

    /// Returns the number of stored and erased orders.
    fn order_count(&self) -> usize {
        self.interactions.as_ref().map_or(0, |history| history.orders.count()) + self.erased_orders().len()
    }
}
