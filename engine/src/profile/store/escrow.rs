//! A shard's escrow accounts, and their indexes.

use std::collections::{BTreeMap, BTreeSet};

use crate::budget::escrow::EscrowAccount;
use crate::budget::message::AccountId;
use crate::keys::CapKey;
use crate::time::Timestamp;

/// The shard's escrow accounts.
#[derive(Clone, Debug, Default)]
pub(crate) struct Escrow {
    pub(crate) accounts: BTreeMap<AccountId, EscrowAccount>,
    /// By tenant and cap: accounts below this ordinal are closed, so that a late message cannot reopen one.
    pub(crate) closed_below: BTreeMap<(u32, CapKey), u32>,
    /// The accounts, sorted by the time when they are next due.
    pub(super) due: BTreeSet<(Timestamp, AccountId)>,
    /// The XOR of the hashes of each account's [standing](EscrowAccount::standing). Decisions use it as a cache key.
    pub(super) stamp: u64,
}

fn stamp_of(id: AccountId, account: Option<&EscrowAccount>) -> u64 {
    account.map_or(0, |account| xxhash_rust::xxh3::xxh3_64(&crate::codec::encode(&(id, account.standing()))))
}

impl Escrow {
    pub(crate) fn put(&mut self, id: AccountId, account: EscrowAccount) {
        let due = account.due();
        let standing = account.standing();
        let old = self.accounts.insert(id, account);
        if old.as_ref().map(EscrowAccount::standing) != Some(standing) {
            self.stamp ^= stamp_of(id, old.as_ref()) ^ stamp_of(id, self.accounts.get(&id));
        }
        self.reindex(id, old.as_ref(), due);
    }

    /// Removes an account, and permanently closes its period and all earlier periods of the same cap.
    pub(crate) fn forget(&mut self, id: AccountId) {
        let old = self.accounts.remove(&id);
        self.stamp ^= stamp_of(id, old.as_ref());
        self.reindex(id, old.as_ref(), None);
        let below = self.closed_below.entry((id.tenant, id.cap)).or_default();
        *below = (*below).max(id.ordinal.saturating_add(1));
    }

    /// Gives the daily totals of a `closed` account to the latest account of its cap.
    pub(crate) fn keep_past_of(&mut self, id: AccountId, closed: &EscrowAccount) {
        if let Some((_, latest)) = self.accounts.range_mut(AccountId::range_of(id.tenant, id.cap)).next_back() {
            latest.keep_past_of(closed);
        }
    }

    fn reindex(&mut self, id: AccountId, old: Option<&EscrowAccount>, due: Option<Timestamp>) {
        if let Some(at) = old.and_then(EscrowAccount::due) {
            self.due.remove(&(at, id));
        }
        if let Some(at) = due {
            self.due.insert((at, id));
        }
    }
}
