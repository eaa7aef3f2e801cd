//! Restarts a shard after the permanent loss of a majority of its replicas. One survivor's state continues. Units of
//! global accounts that the lost replicas may have used count as used (docs/adr/0012).

use std::sync::Arc;

use crate::budget::escrow::EscrowAccount;
use crate::budget::ledger::Ledger;
use crate::budget::message::{AccountId, EscrowMessage, Recall, UnitKind};
use crate::keys::{Revision, ShardId};
use crate::profile::store::access::StateReader;
use crate::profile::store::escrow::Escrow;
use crate::profile::store::shard::ShardState;
use crate::time::Timestamp;

impl ShardState {
    /// Resets the generation, so that the state can start a shard of another cluster, whose shards are in their first
    /// generation.
    pub fn forget_generations(&mut self) {
        self.generation = 0;
        self.log.forget_nodes();
    }

    /// Returns the free numbered units of a stopped `shard` to the `ledger`. Shards can then be joined, although each may have
    /// only one range of numbers.
    pub fn return_numbers(&mut self, shard: ShardId, ledger: &mut Ledger) {
        let now = self.log_time();
        let messages = ledger.accounts().filter_map(|(id, _)| ledger.message(id, shard, now));
        let numbered = messages.filter(|message| matches!(message.kind, UnitKind::Numbered(_)) && !message.closed);
        for message in numbered.map(|message| EscrowMessage { recall: Recall::All, ..message }).collect::<Vec<_>>() {
            let mut held = self.account(message.account).cloned().unwrap_or_else(|| EscrowAccount::open(&message, now));
            held.receive(&message, now);
            // The ledger audits a contradiction when the restored shard reports it again.
            let _ = ledger.see(shard, held.report(message.account, now), now);
            self.put_account(message.account, held);
        }
    }

    /// Turns a survivor's state, with all of its log applied, into the first state of a new `generation` of `shard`.
    /// `ledger` must include the entry that began the generation, and no later grant to the shard. `spent_by` is the
    /// latest time at which the old generation can have used a unit. O(profiles + accounts).
    ///
    /// All units that the ledger has not seen returned count as spent. So confirming an existing reservation uses no
    /// unit, and releasing one returns none. Refunds of earlier orders return none either, because the lost replicas
    /// may have applied them. Accounts that the ledger has closed are dropped.
    pub fn begin_generation(
        &mut self,
        generation: u64,
        (ledger, shard): (&Ledger, ShardId),
        fence: Revision,
        spent_by: Timestamp,
    ) {
        self.generation = generation;
        self.fence = self.fence.max(fence);
        self.forfeit_units();
        let escrow = Arc::make_mut(&mut self.escrow);
        let Escrow { accounts: known, closed_below, .. } = std::mem::take(escrow);
        escrow.closed_below = closed_below;
        let is_open = |id| ledger.message(id, shard, spent_by).filter(|message| !message.closed);
        for id in known.keys().filter(|id| is_open(**id).is_none()) {
            escrow.forget(*id);
        }
        for (id, account) in ledger.accounts() {
            let was_given = account.totals().any(|(of, _)| of == shard);
            let (Some(message), Some(given)) = (is_open(id), ledger.given(id, shard)) else { continue };
            if was_given || known.range(AccountId::range_of(id.tenant, id.cap)).next().is_some() {
                escrow.put(id, EscrowAccount::inherit(&message, given, known.get(&id), spent_by));
            }
        }

        for (id, closed) in known.iter().filter(|(id, _)| is_open(**id).is_none()) {
            let booked = ledger.message(*id, shard, spent_by).zip(ledger.given(*id, shard));
            let inherited =
                booked.map(|(message, given)| EscrowAccount::inherit(&message, given, Some(closed), spent_by));
            escrow.keep_past_of(*id, inherited.as_ref().unwrap_or(closed));
        }

        // The lost replicas may not have counted the past of a changed period. Doing so here never returns a unit.
        for message in ledger.accounts().filter_map(|(id, _)| is_open(id)) {
            let id = message.account;
            let Some(mut account) = escrow.accounts.get(&id).filter(|held| held.must_recount(&message)).cloned() else {
                continue;
            };

            let of_cap = escrow.accounts.range(AccountId::range_of(id.tenant, id.cap));
            let past: i128 = of_cap.map(|(_, held)| held.spent_within(message.span)).sum();
            account.recount(&message, past.max(account.counted()), spent_by);
            escrow.put(id, account);
        }
    }
}
