//! Reads global accounts by combining the ledger's side with the shards' sides.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use proffer_engine::budget::escrow::EscrowReport;
use proffer_engine::budget::message::AccountId;
use proffer_engine::collections::CollectByInsert;
use proffer_engine::keys::{CapKey, ShardId};

use crate::inbox::meta_request::LedgerRow;
use crate::inbox::shard_request::Held;
use crate::requests::{AccountReport, BudgetReport, ShardReport};

/// The ledger's and the shards' records of some budget accounts. Each record was read at a different time.
#[derive(Default)]
pub(crate) struct Sides {
    pub(crate) ledger: Vec<LedgerRow>,
    held: BTreeMap<(AccountId, ShardId), Held>,
}

impl Sides {
    pub(crate) fn put(&mut self, shard: ShardId, held: Vec<Held>) {
        self.held.retain(|(_, of), _| *of != shard);
        self.held.extend(held.into_iter().map(|held| ((held.account, shard), held)));
    }

    /// Fills in an unreachable shard's holdings from its last report to the ledger.
    pub(crate) fn put_reported(&mut self, shard: ShardId) {
        let reported = self.ledger.iter().filter_map(|row| {
            let EscrowReport {
                account, granted_seen, returned, minted, free, reserved, spent, as_of, net_loans, ..
            } = *row.reports.get(&shard)?;
            Some(Held { account, granted_seen, returned, minted, free, reserved, spent, as_of, net_loans })
        });
        let reported = reported.collect();
        self.put(shard, reported);
    }

    /// Fills in the last reports of the ledger's shards that are not among `asked`, because this node's shard map is older
    /// than the ledger. Such a shard can have returned units that came with its profiles, and the pool counts those.
    /// Returns true if there is such a shard.
    pub(crate) fn put_others_reported(&mut self, asked: &BTreeSet<ShardId>) -> bool {
        let reporting: BTreeSet<ShardId> = self.ledger.iter().flat_map(|row| row.reports.keys().copied()).collect();
        reporting.difference(asked).for_each(|shard| self.put_reported(*shard));
        !reporting.is_subset(asked)
    }

    /// Returns the shards whose totals contradict the ledger's, because the two were read at different times: one side
    /// shows units as received that the other does not yet show as sent.
    pub(crate) fn torn(&self) -> BTreeSet<ShardId> {
        let pairs = self.ledger.iter().flat_map(|row| {
            let known = self
                .held_of(row.account)
                .map(|(shard, held)| (shard, row.totals.get(&shard).copied().unwrap_or_default(), held));
            known.filter(|(_, seen, held)| {
                seen.granted < held.granted_seen || held.returned < seen.returned || held.minted < seen.minted
            })
        });
        pairs.map(|(shard, ..)| shard).collect()
    }

    /// Returns true if a last report is from before a handover that another shard already shows, or the reverse. The units
    /// that moved would then be missing from `spent`, or count as spent although they are reserved.
    pub(crate) fn straddles_handover(&self) -> bool {
        let is_unbalanced = |row: &LedgerRow| {
            // A shard that has forgotten a closed account has reported its loans.
            let mut loans: BTreeMap<_, _> =
                row.reports.iter().map(|(shard, last)| (*shard, last.net_loans)).collect_by_insert();
            loans.extend(self.held_of(row.account).map(|(shard, held)| (shard, held.net_loans)));
            loans.values().sum::<i128>() != 0
        };
        self.ledger.iter().any(is_unbalanced)
    }

    fn held_of(&self, account: AccountId) -> impl Iterator<Item = (ShardId, &Held)> {
        let held = self.held.range((account, ShardId(0))..=(account, ShardId(u16::MAX)));
        held.map(|((_, shard), held)| (*shard, held))
    }

    /// Returns the numbers of the personal codes of `cap` that were given out or skipped, in ascending order.
    pub(crate) fn spent_numbers(&self, cap: CapKey) -> Vec<Range<u64>> {
        let Some(row) = self.ledger.iter().find(|row| row.account.cap == cap) else { return Vec::new() };
        row.numbers.spent(&|shard| {
            let seen = row.totals.get(&shard).copied().unwrap_or_default();
            match self.held.get(&(row.account, shard)) {
                Some(held) => held.free + (seen.granted - held.granted_seen) + (held.returned - seen.returned),
                None => seen.granted.saturating_sub(seen.returned),
            }
        })
    }

    pub(crate) fn report(self) -> BudgetReport {
        let accounts = self.ledger.iter().map(|row| {
            let mut held_units = Vec::new();
            let mut in_flight = 0;
            let mut unreported = 0;
            let shards = row.totals.keys().copied();
            let shards: BTreeSet<ShardId> = shards.chain(self.held_of(row.account).map(|(shard, _)| shard)).collect();

            for shard in shards {
                let seen = row.totals.get(&shard).copied().unwrap_or_default();
                let Some(held) = self.held.get(&(row.account, shard)) else {
                    in_flight += (seen.granted + seen.minted).saturating_sub(seen.returned);
                    continue;
                };
                in_flight += (seen.granted - held.granted_seen) + (held.returned - seen.returned);
                unreported += held.minted - seen.minted;
                let Held { free, reserved, spent, as_of, .. } = *held;
                if (free, reserved, spent) != (0, 0, 0) {
                    held_units.push(ShardReport { shard, free, reserved, spent, as_of });
                }
            }

            // What a soft account counted is out of the pool at once, whether the ledger has heard of it or not.
            let pool = row.pool.saturating_sub(i64::try_from(unreported).unwrap_or(i64::MAX));
            let cap = row.account.cap;
            let ordinal = row.account.ordinal;
            let span = row.span;
            let limit = row.limit;
            AccountReport {
                cap,
                ordinal,
                span,
                limit,
                pool,
                in_flight,
                shards: held_units,
                spent_numbers: self.spent_numbers(cap),
                pacer: row.pacer.clone(),
            }
        });
        BudgetReport { accounts: accounts.collect() }
    }
}

#[cfg(test)]
mod tests {
    use proffer_engine::budget::ledger::Totals;
    use proffer_engine::time::{Span, Timestamp};

    use super::*;

    const ACCOUNT: AccountId = AccountId { tenant: 0, cap: CapKey(4), ordinal: 0 };

    fn row(limit: u64, totals: [(u16, u64, u64, u64); 2]) -> LedgerRow {
        let totals = totals.map(|(shard, granted, returned, minted)| {
            (ShardId(shard), Totals { granted, returned, minted, ..Totals::default() })
        });
        let (out, back) =
            totals.iter().fold((0, 0), |(out, back), (_, of)| (out + of.granted + of.minted, back + of.returned));
        let pool = i64::try_from(limit + back).unwrap() - i64::try_from(out).unwrap();
        LedgerRow {
            pacer: None,
            account: ACCOUNT,
            span: Span::ALWAYS,
            limit,
            pool,
            totals: totals.into(),
            reports: BTreeMap::new(),
            numbers: Default::default(),
        }
    }

    fn held(granted_seen: u64, returned: u64, minted: u64, spent: u64) -> Held {
        let free = granted_seen + minted - returned - spent;
        Held {
            account: ACCOUNT,
            granted_seen,
            returned,
            minted,
            free,
            reserved: 0,
            spent: spent.into(),
            as_of: Timestamp(1),
            net_loans: 0,
        }
    }

    fn last_report() -> EscrowReport {
        EscrowReport {
            account: ACCOUNT,
            granted_seen: 3,
            returned: 1,
            free: 1,
            reserved: 0,
            spent: 1,
            wish: 0,
            minted: 0,
            version: 0,
            soft: None,
            as_of: Timestamp(7),
            pacing: None,
            net_loans: 0,
        }
    }

    fn sides(ledger: LedgerRow, shards: [Held; 2]) -> Sides {
        let mut sides = Sides { ledger: vec![ledger], ..Sides::default() };
        for (shard, held) in (0..).map(ShardId).zip(shards) {
            sides.put(shard, vec![held]);
        }
        sides
    }

    fn total(report: &BudgetReport) -> i64 {
        let account = &report.accounts[0];
        let held: i128 = account.shards.iter().map(|shard| i128::from(shard.free + shard.reserved) + shard.spent).sum();
        account.pool + i64::try_from(i128::from(account.in_flight) + held).unwrap()
    }

    #[test]
    fn a_pair_of_which_one_side_was_read_too_early_is_torn_though_another_makes_up_for_it() {
        // Shard 0 has units that the ledger was read too early to know of; to shard 1 as many are on their way.
        let torn = sides(row(10, [(0, 2, 0, 0), (1, 5, 0, 0)]), [held(4, 0, 0, 1), held(3, 0, 0, 0)]);
        assert_eq!(torn.torn(), BTreeSet::from([ShardId(0)]));
        // The ledger knows of a return, and of a count, that the shard was read too early to show.
        let torn = sides(row(10, [(0, 4, 1, 0), (1, 0, 0, 2)]), [held(4, 0, 0, 1), held(0, 0, 1, 1)]);
        assert_eq!(torn.torn(), BTreeSet::from([ShardId(0), ShardId(1)]));
    }

    #[test]
    fn what_fits_together_adds_up_to_the_limit() {
        let whole = sides(row(10, [(0, 4, 1, 0), (1, 5, 0, 0)]), [held(4, 2, 0, 1), held(3, 0, 0, 0)]);
        assert!(whole.torn().is_empty());
        let report = whole.report();
        assert_eq!((report.accounts[0].pool, report.accounts[0].in_flight), (2, 3));
        assert_eq!(total(&report), 10);
    }

    #[test]
    fn a_shard_that_cannot_be_asked_is_told_of_by_its_last_report_and_the_sum_holds() {
        let mut row = row(10, [(0, 4, 1, 0), (1, 5, 0, 0)]);
        row.reports.insert(ShardId(0), last_report());
        let mut sides = Sides { ledger: vec![row], ..Sides::default() };
        sides.put(ShardId(1), vec![held(5, 0, 0, 2)]);
        sides.put_reported(ShardId(0));
        assert!(sides.torn().is_empty());
        let report = sides.report();
        assert_eq!((report.accounts[0].shards[0].as_of, report.accounts[0].in_flight), (Timestamp(7), 1));
        assert_eq!(total(&report), 10);
    }

    #[test]
    fn a_new_shard_that_was_not_asked_keeps_the_sum_after_it_has_returned_borrowed_units() {
        let mut row = row(10, [(0, 4, 0, 0), (1, 0, 2, 0)]);
        let report = EscrowReport { granted_seen: 0, returned: 2, free: 0, spent: -2, ..last_report() };
        row.reports.insert(ShardId(1), report);
        let mut sides = Sides { ledger: vec![row], ..Sides::default() };
        sides.put(ShardId(0), vec![held(4, 0, 0, 3)]);
        assert!(sides.put_others_reported(&[ShardId(0)].into()));
        assert!(sides.torn().is_empty());
        assert_eq!(total(&sides.report()), 10);
    }

    #[test]
    fn a_last_report_from_before_a_handover_does_not_fit_the_recipient() {
        // Two reservations have moved from shard 0 to shard 1, which has confirmed them.
        let recipient = Held { net_loans: -2, ..held(0, 0, 0, 0) };
        let before = EscrowReport { granted_seen: 4, returned: 0, free: 1, reserved: 2, spent: 1, ..last_report() };
        let after = EscrowReport { reserved: 0, spent: 3, net_loans: 2, ..before };
        for (report, straddles) in [(before, true), (after, false)] {
            let mut sides = Sides { ledger: vec![row(10, [(0, 4, 0, 0), (1, 0, 0, 0)])], ..Sides::default() };
            sides.ledger[0].reports.insert(ShardId(0), report);
            sides.put(ShardId(1), vec![recipient]);
            sides.put_reported(ShardId(0));
            assert_eq!(sides.straddles_handover(), straddles);
        }
    }

    #[test]
    fn a_shard_that_has_forgotten_a_closed_account_holds_nothing_of_it() {
        let report = Sides { ledger: vec![row(3, [(0, 0, 5, 5), (1, 0, 0, 0)])], ..Sides::default() }.report();
        assert_eq!((report.accounts[0].in_flight, total(&report)), (0, 3));
    }

    #[test]
    fn what_a_soft_cap_counted_is_out_of_the_pool_before_the_ledger_hears_of_it() {
        let soft = sides(row(3, [(0, 0, 0, 1), (1, 0, 0, 2)]), [held(0, 0, 1, 1), held(0, 0, 3, 3)]);
        assert!(soft.torn().is_empty());
        let report = soft.report();
        assert_eq!((report.accounts[0].pool, report.accounts[0].in_flight, total(&report)), (-1, 0, 3));
    }
}
