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

    /// Records a shard's [totals of loans in merges](crate::budget::loans::LentTotals). Older totals change nothing.
    pub fn book_merge_loans(&mut self, shard: ShardId, totals: &[(AccountId, u64)]) {
        for (id, total) in totals {
            let Some(account) = self.accounts.get_mut(id) else { continue };
            let given = account.shards.entry(shard).or_default();
            given.lent_in_merges = given.lent_in_merges.max(*total);
        }
    }

    /// Makes the loans of each account add up to zero, before all `shards` are force-recovered at once. Their surviving
    /// accounts (`known`) and the ledger may each lack other merges.
    pub fn balance_loans<'a>(&mut self, shards: u16, known: impl Fn(ShardId, AccountId) -> Option<&'a EscrowAccount>) {
        for (id, account) in self.accounts.iter_mut().filter(|(_, account)| account.cooling_ms > 0) {
            let net_of = |shard| {
                let given = account.shards.get(&shard).copied().unwrap_or_default();
                let held = known(shard, *id);
                let lent = held.map_or(0, EscrowAccount::lent_in_merges).max(given.lent_in_merges);
                let borrowed = held.map_or(0, EscrowAccount::borrowed_in_merges);
                let net = given.lent + i128::from(lent) - i128::from(borrowed);
                // A shard that has passed on more units than it had must have borrowed them.
                (net, net.min(given.out()))
            };
            let nets: Vec<(i128, i128)> = (0..shards).map(ShardId).map(net_of).collect();

            let mut imbalance: i128 = nets.iter().map(|(_, possible)| possible).sum();
            for (shard, (net, possible)) in (0..shards).map(ShardId).zip(nets) {
                let out = account.shards.get(&shard).map_or(0, Given::out);
                let share = imbalance.clamp(possible - out, possible.max(0));
                imbalance -= share;

                let correction = possible - share - net;
                if correction != 0 {
                    account.shards.entry(shard).or_default().lent += correction;
                }
            }
        }
    }

    /// Replaces the recorded loans of a stopped shard with those that its `accounts` show.
    pub fn set_loans<'a>(&mut self, shard: ShardId, accounts: impl Iterator<Item = (AccountId, &'a EscrowAccount)>) {
        for (id, held) in accounts {
            let Some(account) = self.accounts.get_mut(&id) else { continue };
            if held.lent() != 0 || held.lent_in_merges() > 0 || account.shards.contains_key(&shard) {
                let given = account.shards.entry(shard).or_default();
                given.lent = held.lent();
                given.lent_in_merges = held.lent_in_merges();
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
        self.lent_in_merges += other.lent_in_merges;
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
