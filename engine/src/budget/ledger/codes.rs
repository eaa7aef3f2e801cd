//! The ledger's part in promotion codes: it numbers units, and marks accounts as sold out (docs/adr/0068).

use std::ops::Range;

use bincode::{Decode, Encode};

use super::{Account, Given, Ledger};
use crate::budget::message::UnitKind;
use crate::collections::SortDyn;
use crate::keys::ShardId;

/// The number of ranges into which [`Ledger::reverse_numbers`] splits the numbers that were never granted.
const REVERSED_RANGES: u64 = 256;

/// The ledger's knowledge of an account's numbers. It is empty if units have no numbers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Numbers {
    /// The ranges that no shard has, each from its first number to the one after its last.
    pooled: Vec<(u64, u64)>,
    /// The range of each shard's latest grant, without the numbers that the ledger has got back.
    granted: Vec<(ShardId, (u64, u64))>,
}

impl Numbers {
    /// Returns the spent numbers in ascending order. `unspent` returns the length of the unspent end of a shard's range.
    pub fn spent(&self, unspent: &dyn Fn(ShardId) -> u64) -> Vec<Range<u64>> {
        let on_shards =
            self.granted.iter().map(|&(shard, (first, end))| (end.saturating_sub(unspent(shard)).max(first), end));
        let mut free: Vec<(u64, u64)> = self.pooled.iter().copied().chain(on_shards).collect();
        free.sort_dyn_by_key(|range| *range);

        let mut spent = Vec::new();
        let mut next = 0;
        for (first, end) in free {
            if next < first {
                spent.push(next..first);
            }
            next = next.max(end);
        }
        spent
    }
}

impl Ledger {
    /// Makes every account grant its free numbers in reverse order, after the ledger has gone back in time. The numbers that
    /// were given out in the lost time then come last.
    pub fn reverse_numbers(&mut self) {
        for account in self.accounts.values_mut() {
            let UnitKind::Numbered(unused) = &mut account.kind else { continue };
            let first = std::mem::replace(unused, account.limit);
            let limit = account.limit;
            let length = limit.saturating_sub(first).div_ceil(REVERSED_RANGES).max(1);
            account.returned_numbers.reverse();
            let ranges = (first..limit).step_by(length as usize).map(|first| (first, limit.min(first + length)));
            account.returned_numbers.extend(ranges);
        }
    }
}

impl Account {
    /// Returns the ranges in which the account's unspent numbers lie.
    pub fn numbers(&self) -> Numbers {
        let UnitKind::Numbered(unused) = self.kind else { return Numbers::default() };
        let pooled = self.returned_numbers.iter().copied().chain([(unused, self.limit)]).collect();
        Numbers { pooled, granted: self.shards.iter().map(|(shard, given)| (*shard, given.numbers)).collect() }
    }

    /// Returns the kind of the units, as a message to `shard` states it.
    pub(super) fn kind_for(&self, shard: ShardId) -> UnitKind {
        match self.kind {
            UnitKind::Numbered(_) => UnitKind::Numbered(self.shards.get(&shard).map_or(0, |given| given.numbers.0)),
            UnitKind::Plain | UnitKind::Redemption => self.kind,
        }
    }

    /// Gives `shard` a range of at most `amount` numbers, and returns its length. Returns `amount` if units have no numbers.
    ///
    /// A shard gets a range only after its last one is spent or returned. So every later return is the end of the new range.
    pub(super) fn grant_numbers(&mut self, shard: ShardId, amount: u64) -> u64 {
        let UnitKind::Numbered(unused) = &mut self.kind else { return amount };
        let given = self.shards.entry(shard).or_default();
        if amount == 0 || given.granted > 0 && !given.is_drained() {
            return 0;
        }
        let (first, end) = self.returned_numbers.last_mut().map_or((unused, self.limit), |(first, end)| (first, *end));
        let amount = amount.min(end.saturating_sub(*first));
        given.numbers = (*first, *first + amount);
        *first += amount;
        self.returned_numbers.pop_if(|(first, end)| first == end);
        amount
    }

    /// Updates the mark that says that no unit is free. A change raises the version, so that every shard must confirm it.
    pub(super) fn mark_sold_out(&mut self) {
        if self.kind == UnitKind::Plain {
            return;
        }
        let is_taken = |given: &Given| given.last.map_or(0, |last| last.spent + i128::from(last.reserved));
        let taken: i128 = self.shards.values().map(is_taken).sum();
        let is_sold_out = i128::from(self.limit) - taken < i128::from(self.unit.get());
        if std::mem::replace(&mut self.is_sold_out, is_sold_out) != is_sold_out {
            self.version = self.version.saturating_add(1);
        }
    }
}

impl Given {
    /// Returns the numbers that came back, now that the shard's total of returned units is `returned`.
    pub(super) fn take_numbers_back(&mut self, returned: u64) -> Option<(u64, u64)> {
        let (first, end) = self.numbers;
        let length = end.saturating_sub(first);
        self.numbers.1 -= returned.saturating_sub(self.returned_seen).min(length);
        (self.numbers.1 < end).then_some((self.numbers.1, end))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_damaged_range_that_ends_before_its_start_returns_no_numbers() {
        let mut given = Given { numbers: (5, 1), ..Given::default() };
        assert_eq!(given.take_numbers_back(3), None);
    }
}
