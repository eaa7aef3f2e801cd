//! Sums over all global accounts. They serve monitoring, not decisions.

use std::collections::BTreeMap;

use bincode::{Decode, Encode};

use crate::budget::escrow::units;
use crate::budget::ledger::{Account, AccountState, Ledger};
use crate::budget::message::AccountId;
use crate::budget::pacing::Verdict;
use crate::collections::CollectByInsert;
use crate::keys::ShardId;
use crate::time::Timestamp;

/// Sums over all accounts that are not closed, based on the shards' last reports.
/// The sums count whole actions, so that caps in units and budgets in money can be added.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Holdings {
    /// Number of accounts.
    pub accounts: u64,
    /// Number of accounts that have no action left to take.
    pub exhausted: u64,
    /// Actions left in the ledger's pools.
    pub pool: u64,
    /// Actions in transit between the ledger and the shards, or not reported yet.
    pub in_flight: u64,
    /// Actions that shards may take.
    pub free: u64,
    /// Actions reserved for propositions that have not been shown yet.
    pub reserved: u64,
    /// Actions that have been spent.
    pub spent: u64,
    /// Number of running paced accounts that are on plan.
    pub on_plan: u64,
    /// Number of running paced accounts that have run out, or will run out, hours early.
    pub ending_early: u64,
    /// Number of running paced accounts that will stay partly unused.
    pub staying_unused: u64,
}

impl Holdings {
    /// Computes the sums over the ledger's accounts. O(accounts × shards).
    pub fn of(ledger: &Ledger, now: Timestamp) -> Self {
        let mut sums = Holdings::default();
        for (_, account) in ledger.accounts().filter(|(_, account)| account.is_in_use()) {
            sums.add(account);
            let running =
                account.pacer().filter(|pacer| account.state() == AccountState::Open && pacer.is_running(now));
            match running.map(|pacer| pacer.outlook(now).verdict) {
                Some(Verdict::OnPlan) => sums.on_plan += 1,
                Some(Verdict::EndsEarly) => sums.ending_early += 1,
                Some(Verdict::StaysUnused) => sums.staying_unused += 1,
                None => {}
            }
        }
        sums
    }

    fn add(&mut self, account: &Account) {
        let mut free = 0;
        let mut reserved = 0;
        let mut spent = 0;
        for (_, report) in account.reports() {
            free += i128::from(report.free);
            reserved += i128::from(report.reserved);
            spent += report.spent;
        }

        let pool = account.pool();
        let in_flight = i128::from(account.limit()) - pool - free - reserved - spent;
        // A limit that was lowered or overshot leaves less than nothing.
        let unit = account.unit();
        let actions = |amount: i128| units(amount) / unit;

        self.accounts += 1;
        self.exhausted += u64::from(actions(pool) + actions(free) + actions(in_flight) == 0);
        let sums = [&mut self.pool, &mut self.in_flight, &mut self.free, &mut self.reserved, &mut self.spent];
        for (sum, amount) in sums.into_iter().zip([pool, in_flight, free, reserved, spent]) {
            *sum = sum.saturating_add(actions(amount));
        }
    }
}

/// The units that shards have been granted but have not spent. Monitoring uses this to find stranded units.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Grants {
    /// Unspent actions by shard, including grants that are still in transit.
    pub with: BTreeMap<ShardId, u64>,
    /// Grants whose receipt the shard has not confirmed.
    pub unseen: Vec<Unseen>,
}

/// A grant whose receipt a shard has not confirmed. Either the grant or the confirmation is in transit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Unseen {
    /// The account that the units belong to.
    pub account: AccountId,
    /// The shard that the units were granted to.
    pub shard: ShardId,
    /// Total units of the account granted to the shard, including the unconfirmed ones.
    pub granted: u64,
    /// Number of granted actions that the shard has not confirmed.
    pub actions: u64,
}

impl Grants {
    /// Collects the ledger's unspent grants, and lists up to `max_listed` unconfirmed ones. O(accounts × shards).
    pub fn of(ledger: &Ledger, max_listed: usize) -> Self {
        let mut grants = Grants::default();
        for (id, account) in ledger.accounts().filter(|(_, account)| account.is_in_use()) {
            let reports: BTreeMap<_, _> = account.reports().collect_by_insert();
            for (shard, totals) in account.totals() {
                let (seen, at_hand) =
                    reports.get(&shard).map_or((0, 0), |last| (last.granted_seen, last.free + last.reserved));
                let actions = totals.granted.saturating_sub(seen) / account.unit();
                let with = grants.with.entry(shard).or_default();
                *with = with.saturating_add(actions + at_hand / account.unit());
                if actions > 0 && grants.unseen.len() < max_listed {
                    grants.unseen.push(Unseen { account: id, shard, granted: totals.granted, actions });
                }
            }
        }
        grants
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::budget::escrow::EscrowAccount;
    use crate::budget::ledger::Terms;
    use crate::keys::CapKey;
    use crate::time::{Span, Timestamp};

    const NOW: Timestamp = Timestamp(1_000);

    fn opened(ledger: &mut Ledger, cap: u32, limit: u64, unit: u64) -> AccountId {
        let id = AccountId { tenant: 1, cap: CapKey(cap), ordinal: 0 };
        let terms =
            Terms { limit, span: Span::ALWAYS, unit, cooling_ms: 0, soft: false, kind: Default::default(), edition: 0 };
        ledger.open(id, terms, 1).unwrap();
        id
    }

    #[test]
    fn every_action_is_in_one_place_and_money_adds_up_with_units() {
        let mut ledger = Ledger::default();
        let units = opened(&mut ledger, 1, 40, 1);
        opened(&mut ledger, 2, 3_000, 300);
        let before = Holdings { accounts: 2, pool: 50, ..Holdings::default() };
        assert_eq!(Holdings::of(&ledger, Timestamp(0)), before);

        let message = ledger.grant(units, ShardId(0), 0, 1, NOW).unwrap();
        assert_eq!(Holdings::of(&ledger, Timestamp(0)), Holdings { pool: 40, in_flight: 10, ..before });

        let mut shard = EscrowAccount::open(&message, NOW);
        assert!(shard.reserve(5, NOW));
        shard.confirm(3, NOW);
        ledger.see(ShardId(0), shard.report(units, NOW), NOW).unwrap();
        let after = Holdings { pool: 40, free: 5, reserved: 2, spent: 3, ..before };
        assert_eq!(Holdings::of(&ledger, Timestamp(0)), after);
    }

    #[test]
    fn a_grant_is_unseen_until_the_shard_says_that_it_has_it() {
        let mut ledger = Ledger::default();
        let money = opened(&mut ledger, 1, 4_000, 100);
        let message = ledger.grant(money, ShardId(3), 0, 1, NOW).unwrap();
        let sent = Unseen { account: money, shard: ShardId(3), granted: 1_000, actions: 10 };
        let with = BTreeMap::from([(ShardId(3), 10)]);
        assert_eq!(Grants::of(&ledger, 1), Grants { with: with.clone(), unseen: vec![sent] });
        assert_eq!(Grants::of(&ledger, 0), Grants { with, unseen: vec![] });
        let mut shard = EscrowAccount::open(&message, NOW);
        assert!(shard.spend(300, NOW) && shard.reserve(200, NOW));
        ledger.see(ShardId(3), shard.report(money, NOW), NOW).unwrap();
        assert_eq!(Grants::of(&ledger, 9), Grants { with: [(ShardId(3), 7)].into(), unseen: vec![] });
    }

    #[test]
    fn an_account_is_exhausted_when_nobody_could_take_an_action_and_a_closed_one_is_none() {
        let mut ledger = Ledger::default();
        let id = opened(&mut ledger, 1, 5, 1);
        let mut shard = EscrowAccount::open(&ledger.grant(id, ShardId(0), 0, 1, NOW).unwrap(), NOW);
        while Holdings::of(&ledger, Timestamp(0)).exhausted == 0 {
            assert!(Holdings::of(&ledger, Timestamp(0)).spent < 5);
            assert!(shard.spend(1, NOW), "something was left");
            ledger.see(ShardId(0), shard.report(id, NOW), NOW).unwrap();
            shard.receive(&ledger.grant(id, ShardId(0), shard.granted_seen(), 1, NOW).unwrap(), NOW);
        }
        assert_eq!(
            Holdings::of(&ledger, Timestamp(0)),
            Holdings { accounts: 1, exhausted: 1, spent: 5, ..Holdings::default() }
        );
        ledger.close(id, NOW).unwrap();
        assert_eq!(Holdings::of(&ledger, Timestamp(0)), Holdings::default());
    }
}
