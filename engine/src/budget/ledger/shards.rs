//! Adapts the ledger to another number of shards.

use std::ops::Range;

use super::{Given, Ledger};
use crate::budget::escrow::{EscrowAccount, EscrowReport};
use crate::budget::message::AccountId;
use crate::keys::ShardId;

impl Ledger {
    /// Adds the shards with the given numbers. A new shard takes an account's terms from another shard. So if any shard
    /// may count without a grant, the new shards may too.
    pub fn add_shards(&mut self, shards: Range<u16>) {
        for account in self.accounts.values_mut().filter(|account| account.shards.values().any(|given| given.loose)) {
            for shard in shards.clone().map(ShardId) {
                account.shards.entry(shard).or_default().loose = true;
            }
        }
    }

    /// Records that a handover takes `loans`, units of rolling caps, from one shard to another.
    pub fn lend(&mut self, loans: &[(AccountId, u64)], donor: ShardId, recipient: ShardId) {
        for (id, amount) in loans {
            let Some(account) = self.accounts.get_mut(id) else { continue };
            account.shards.entry(donor).or_default().lent += i128::from(*amount);
            account.shards.entry(recipient).or_default().lent -= i128::from(*amount);
        }
    }

    /// Replaces the recorded loans of a stopped shard with those that its `accounts` show.
    pub fn set_loans<'a>(&mut self, shard: ShardId, accounts: impl Iterator<Item = (AccountId, &'a EscrowAccount)>) {
        for (id, held) in accounts {
            let Some(account) = self.accounts.get_mut(&id) else { continue };
            if held.lent() != 0 || account.shards.contains_key(&shard) {
                account.shards.entry(shard).or_default().lent = held.lent();
            }
        }
    }

    /// Prepares the ledger of a stopped cluster for [`regroup`](crate::profile::store::handover::regroup), which
    /// divides the data of `before` shards among `after` shards. Shard `i % after` takes the totals of shard `i`.
    pub fn regroup(&mut self, before: u16, after: u16) {
        self.add_shards(before..after);
        for account in self.accounts.values_mut().filter(|_| after < before) {
            for (shard, closed) in account.shards.split_off(&ShardId(after)) {
                account.shards.entry(ShardId(shard.0 % after)).or_default().add(&closed);
            }
            account.starving.clear();
            // New terms make each shard replace its figures of what the other shards have taken.
            account.version = account.version.saturating_add(1);
        }
    }
}

impl Given {
    fn add(&mut self, other: &Given) {
        self.granted += other.granted;
        self.returned_seen += other.returned_seen;
        self.minted_seen += other.minted_seen;
        self.lent += other.lent;
        self.loose |= other.loose;
        self.last = match (self.last, other.last) {
            (Some(own), Some(other)) => Some(EscrowReport {
                granted_seen: own.granted_seen + other.granted_seen,
                returned: own.returned + other.returned,
                free: own.free + other.free,
                reserved: own.reserved + other.reserved,
                spent: own.spent + other.spent,
                minted: own.minted + other.minted,
                net_loans: own.net_loans + other.net_loans,
                ..own
            }),
            (own, other) => own.or(other),
        };
    }
}
