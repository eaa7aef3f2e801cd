//! The commands that merge two profiles (docs/adr/0023).

use bincode::{Decode, Encode};

use crate::budget::escrow::EscrowAccount;
use crate::budget::loans::LentTotals;
use crate::budget::message::AccountId;
use crate::keys::{CustomerId, OptOut, SchemaKey, TenantId};
use crate::profile::command::patch::SetPatch;
use crate::profile::command::{Idempotency, ShardOp};
use crate::profile::ledger::facts::Order;
use crate::profile::packed::impressions::Impressions;
use crate::profile::state::InteractionHistory;
use crate::profile::state::merges::{Arrival, LoggedId, MergeId, SealedUnits};
use crate::profile::state::suppression::ErasedOrder;
use crate::profile::store::key_table::KeyKind;
use crate::time::Timestamp;
use crate::value::Value;

/// One step of a merge, at one of the two profiles.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct Merge {
    /// The id of the tenant.
    pub tenant: TenantId,
    /// The customer whose profile the step changes.
    pub customer: CustomerId,
    /// The id of the merge.
    pub merge: MergeId,
    /// The step to take.
    pub step: MergeStep,
}

/// The steps that merge a source profile into a target profile (docs/adr/0023).
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub enum MergeStep {
    /// At the target: announce that a source will be merged in.
    ///
    /// Unlike the other steps, this one must be applied at most once for a merge id. A repeat would revive an abandoned
    /// merge, whose late `Reopen` or `Receive` could then leave the source's counts in both profiles.
    Expect {
        /// The customer id of the source.
        from: CustomerId,
        /// The alias of the target that the call has named, if any.
        through: Option<CustomerId>,
        /// True if the caller says that the two profiles have no record in common whose key has aged.
        is_distinct: bool,
    },
    /// At the source: refuse all further calls until the merge ends.
    Seal {
        /// The customer id of the target.
        into: CustomerId,
    },
    /// At the target: add the contents of the source.
    Receive(Box<ProfileTransfer>),
    /// At the source: drop the contents that the target has received, and become an alias of the target.
    Leave,
    /// At the target: complete the merge, because the source has become an alias.
    Settle,
    /// At the target: cancel a merge whose contents have not arrived.
    Abandon,
    /// At the source: accept calls again, because the target no longer expects the merge.
    Reopen,
    /// At either profile: drop the record of a completed merge. The source's id then no longer leads to the target,
    /// and keeps its own opt-outs.
    Forget,
    /// At the source: end the alias. The customer id becomes an empty profile again, with its earlier opt-outs.
    /// `MergeId::default()` matches any merge. At the target: let the records of an ended alias, and of the
    /// aliases that came with it, expire.
    Unlink,
    /// At the source: erase an alias, and keep the person's opt-outs and orders under its hash. If the alias has just
    /// ended, add them. At a device: like `Forget`, but keep the orders. At the person's own id: keep the opt-outs and
    /// orders, and refuse if the id was merged since its erasure.
    Suppress {
        /// The customer id of the erased person.
        person: CustomerId,
        /// The person's opt-outs.
        opt_outs: Vec<OptOut>,
        /// The person's orders.
        orders: Vec<ErasedOrder>,
    },
    /// At the source of an earlier merge: follow its target into a further merge, between that merge's `Receive` and `Leave`.
    Redirect {
        /// The customer id that the source has led to so far.
        from: CustomerId,
        /// The customer id of the new target.
        into: CustomerId,
    },
    /// At the source of an earlier merge: note what a call under its id is about to store at the target.
    Remember {
        /// The customer id to which the call goes.
        into: CustomerId,
        /// The parts of the call that the source keeps.
        left: LeftBehind,
    },
    /// At either profile of a refused merge: note that the other profile has received this one's opt-outs.
    NoteGiven {
        /// The customer id of the other profile.
        person: CustomerId,
        /// The opt-outs that it has received.
        opt_outs: Vec<OptOut>,
    },
    /// At an id whose alias ends: note its person, which a retry needs once a merge has replaced the link, or `None` at the end.
    ///
    /// At each of that id's own aliases: allow a merge into that id in place of the link that the step names.
    /// It is refused if that link has ended.
    NoteReturn(Option<CustomerId>),
    /// At the sealed source: note that this alias of the target remembers the source's opt-outs. They count as given to
    /// that alias from `Leave` on, so a merge that is abandoned gives nothing.
    NoteParent(CustomerId),
    /// At an alias and at its parents, once their person has accepted an opt-in under that alias: lift the id's own opt-outs.
    OptIn {
        /// The accepted change. Only its removals apply.
        patch: SetPatch<OptOut>,
        /// The opt-outs that stay, because the person has them now. So a late retry undoes no later opt-out.
        kept: Vec<OptOut>,
        /// The call's key, in the last step, which goes to the named alias. Until then, a retry is not a repeat.
        completes: Option<Idempotency>,
    },
    /// At any id: add what the id remembered in the tenant that it was exported from. What it knows already stays as it is.
    Import {
        /// The customers with whom the id shares the opt-outs. The first receiver has the orders.
        sharing: Sharing,
        /// The opt-outs and orders.
        left: LeftBehind,
    },
    /// At a source that was sealed by this time: leave its lent units spent, because the target's shard was recovered by
    /// force, and its lost replicas may have used them.
    ForfeitLoans(Timestamp),
}

/// The customers with whom an id shares an exported opt-out: as their ids, or as keyed hashes.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Sharing<Id = CustomerId> {
    /// The customers who have received the opt-out from the id. They may have lifted it since.
    pub given_to: Vec<Id>,
    /// The customer who has made the opt-out, if the id has it only as that customer's alias.
    pub inherited_from: Option<Id>,
}

impl<Id> Default for Sharing<Id> {
    fn default() -> Self {
        Sharing { given_to: Vec::new(), inherited_from: None }
    }
}

impl<Id> Sharing<Id> {
    /// Returns the receivers, and then the customer who has made the opt-out.
    pub fn customers(&self) -> impl Iterator<Item = &Id> {
        self.given_to.iter().chain(&self.inherited_from)
    }

    /// Converts the customers, and drops those for whom `convert` returns `None`.
    pub fn filter_map<Other>(&self, convert: impl Fn(&Id) -> Option<Other>) -> Sharing<Other> {
        let given_to = self.given_to.iter().filter_map(&convert).collect();
        Sharing { given_to, inherited_from: self.inherited_from.as_ref().and_then(convert) }
    }
}

/// The parts of a call under a merged id that must still hold for that id after its link has ended.
#[derive(Clone, Debug, Default, PartialEq, Encode, Decode)]
pub struct LeftBehind {
    /// The opt-outs that the call adds.
    pub opt_outs: Vec<OptOut>,
    /// The hash of each `orderId` that the call names, and the time at which that order expires.
    pub(crate) orders: Vec<(u64, Timestamp)>,
}

impl LeftBehind {
    /// Nothing, for a call that has neither opt-outs nor orders.
    pub const NOTHING: &LeftBehind = &LeftBehind { opt_outs: Vec::new(), orders: Vec::new() };

    /// Adds an order that expires at `until`.
    pub fn add_order(&mut self, order_id: &str, until: Timestamp) {
        self.orders.push((Order::hash_of(order_id, None), until));
    }

    /// Returns these orders, each as the hash of its `orderId` and its expiry.
    pub fn of_orders(orders: Vec<(u64, Timestamp)>) -> Self {
        LeftBehind { orders, opt_outs: Vec::new() }
    }

    /// Returns what a merged profile brings to the customer whose id has the keyed hash `person`.
    pub fn of_merged(history: &InteractionHistory, person: u64) -> Self {
        let mut opt_outs = history.opt_outs_for(&[person]);
        opt_outs.retain(|opt_out| !history.merges.is_inherited(*opt_out));
        LeftBehind { opt_outs, orders: history.moving_orders().collect() }
    }

    /// Returns the same without its orders.
    #[must_use]
    pub fn without_orders(self) -> Self {
        LeftBehind { orders: Vec::new(), ..self }
    }

    /// Returns the opt-outs of a patch, or the orders of an import.
    pub fn of(op: &ShardOp) -> Self {
        let mut left = LeftBehind::default();
        if let ShardOp::PatchProfile { patch, .. } = op {
            left.opt_outs.clone_from(&patch.opt_outs.add);
        } else if let ShardOp::Past(past) = op {
            let orders = past.records.iter().filter_map(|record| record.order.as_deref());
            orders.filter(|order| !order.id.is_empty()).for_each(|order| left.add_order(&order.id, order.until));
        }
        left
    }
}

/// The contents of a profile, in a form that another shard can read.
#[derive(Clone, Debug, Default, PartialEq, Encode, Decode)]
pub struct ProfileTransfer {
    /// The profile's attributes, by name.
    pub attributes: Vec<(String, Value)>,
    /// The profile's [`written_at`](crate::profile::state::Profile::written_at).
    pub written_at: Timestamp,
    /// The names of the profile's segments.
    pub segments: Vec<String>,
    /// The profile's rows by schema, with their columns by name.
    pub rows: Vec<(SchemaKey, Vec<(String, Value)>)>,
    /// Impressions, oldest first.
    pub exposures: Impressions,
    /// The interaction history, without the records of merges.
    pub interactions: Option<Box<InteractionHistory>>,
    /// The units of global caps that the profile had when the merge began.
    pub units: SealedUnits,
    /// The totals that the ledger must have before the target borrows `units`.
    pub lent: LentTotals,
    /// The terms of the accounts that have lent `units`, in case the target's shard does not know them.
    pub accounts: Vec<(AccountId, EscrowAccount)>,
    /// The profile's [former ids](crate::profile::state::merges::Merges::former_ids).
    pub former_ids: Vec<LoggedId>,
    /// The time at which an earlier merge moved this id's profile away; 0 if there was none.
    pub merged_before: Timestamp,
    /// The time at which the profile was sealed. None of its records is later.
    pub sealed_at: Timestamp,
    /// The end of the id's last link to another person; 0 if there is none. Earlier decisions are not the target's.
    pub user_since: Timestamp,
    /// The merges into the profile, which the target inherits.
    pub arrivals: Vec<Arrival>,
}

/// An outcome, an event or a patch that has named a merged id, and that another profile counts.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct Forward {
    /// The id of the tenant.
    pub tenant: TenantId,
    /// The customer id that the call has named.
    pub customer: CustomerId,
    /// The table of the call's key.
    pub kind: KeyKind,
    /// The idempotency key of the call.
    pub idempotency: Idempotency,
    /// True for an opt-out or a refund, which a full quota must still accept.
    pub is_urgent: bool,
}
