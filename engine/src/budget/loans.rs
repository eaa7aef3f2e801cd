//! The units that follow a profile into a merge (docs/adr/0068).

use bincode::{Decode, Encode};

use crate::budget::message::AccountId;
use crate::time::Timestamp;

/// Units that the shard of a sealed profile has lent, and that no shard has borrowed yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Loan {
    /// The account of the units.
    pub account: AccountId,
    /// The number of units.
    pub amount: u64,
    /// The time at which an order spent the units of a rolling cap; `None` for the units of a reservation.
    pub spent_at: Option<Timestamp>,
}

/// The units of rolling caps that a shard has ever lent in merges. The ledger must have these totals before another shard
/// borrows the units, or a forced recovery of the lender would free them a second time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct LentTotals {
    /// The generation of the shard.
    pub generation: u64,
    /// The totals by account. They only grow.
    pub accounts: Vec<(AccountId, u64)>,
}

/// The units of one account that a shard has ever lent and borrowed in merges. Other than rolling caps have only `balance`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(super) struct MergeTotals {
    /// The lent units minus the borrowed ones, as far as this replica has seen them.
    pub(super) balance: i128,
    pub(super) lent: u64,
    pub(super) borrowed: u64,
    /// Units that lost replicas must have borrowed, because they have passed them on. Their merge may be repeated, so the
    /// next borrowed units pay for them.
    pub(super) owed: u64,
}

impl MergeTotals {
    /// Returns the part of the account's spent units that stands for merges.
    pub(super) fn net(self) -> i128 {
        i128::from(self.lent) - i128::from(self.borrowed) - i128::from(self.owed)
    }

    /// Records a borrowed `amount`, and returns the part that the shard may use.
    pub(super) fn borrow(&mut self, amount: u64) -> u64 {
        let paid = self.owed.min(amount);
        self.owed -= paid;
        self.borrowed += amount;
        amount - paid
    }

    pub(super) fn add(&mut self, other: MergeTotals) {
        self.balance += other.balance;
        self.lent += other.lent;
        self.borrowed += other.borrowed;
        self.owed += other.owed;
    }
}
