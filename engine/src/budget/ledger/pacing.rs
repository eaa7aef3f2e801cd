//! The ledger's side of pacing: it creates the [`Pacer`] of an account, and passes the shards' reports to it.

use super::{Account, AccountState, Ledger};
use crate::budget::escrow::{EscrowReport, units};
use crate::budget::message::AccountId;
use crate::budget::pacing::{Pacer, Size, Timetable};
use crate::keys::ShardId;
use crate::time::Timestamp;

/// A shard of a paced account returns its spare units once it has more than this many grants free.
const GRANTS_HELD_MAX: u64 = 2;

impl Account {
    /// Returns the account's pacer, if the account is paced.
    pub fn pacer(&self) -> Option<&Pacer> {
        self.pacer.as_deref()
    }

    /// Returns the account's limit and the amount that one action takes.
    fn size(&self) -> Size {
        Size { limit: self.limit, unit: self.unit.get() }
    }

    /// Returns the reserved and spent amount, by the shards' last reports. O(shards).
    pub fn used(&self) -> u64 {
        units(self.reports().map(|(_, report)| i128::from(report.reserved) + report.spent).sum())
    }

    /// Returns the amount available for grants: the pool, limited by the pacer's allowance.
    pub(super) fn grantable(&self, pool: u64, now: Timestamp) -> u64 {
        let allowed = |pacer: &Pacer| if pacer.is_running(now.max(self.span.from)) { pacer.allowance(now) } else { 0 };
        self.pacer().map_or(pool, |pacer| pool.min(allowed(pacer)))
    }

    /// Returns true if a shard of a paced account has far more free units than one grant, as happens when released
    /// reservations pile up. The shard could spend the surplus before the pacer reacts.
    pub(super) fn has_too_many(&self, shard: ShardId, now: Timestamp) -> bool {
        let free = self.shards.get(&shard).and_then(|given| given.last).filter(|_| self.pacer.is_some());
        free.is_some_and(|last| {
            last.free / GRANTS_HELD_MAX > self.grant_size(self.shards.len() as u64, now).max(self.unit.get())
        })
    }

    /// Returns true if a shard of a paced account should get a grant without asking: the shard has no unit, and the
    /// pool has plenty. A shard does not ask after a recall, but needs a unit for a late impression.
    pub fn must_refill(&self, report: &EscrowReport) -> bool {
        self.pacer.is_some()
            && report.free == 0
            && self.pool() / i128::from(self.unit.get()) >= 4 * self.shards.len() as i128
    }

    /// Passes a shard's new report to the pacer. `before` is the shard's previous report.
    pub(super) fn tell_pacer(&mut self, before: Option<EscrowReport>, report: &EscrowReport, now: Timestamp) {
        let Some(mut pacer) = self.pacer.take() else { return };
        let scored = |report: &EscrowReport| report.pacing.unwrap_or_default().scored;
        pacer.note_scores(before.as_ref().map(scored).unwrap_or_default(), scored(report));
        pacer.note_used(self.used(), now);
        self.pacer = Some(pacer);
    }

    fn needs_step(&self, now: Timestamp) -> bool {
        !self.ends_by(now) && self.pacer().is_some_and(|pacer| pacer.needs_step(now) || pacer.must_learn_again(now))
    }
}

impl Ledger {
    /// Paces an open, strict account by `timetable`. Returns true if the shards must be notified.
    pub fn pace(&mut self, id: AccountId, timetable: &Timetable, now: Timestamp) -> bool {
        let is_new = self.accounts.get(&id).is_some_and(|account| account.used() == 0);
        self.pace_from(id, timetable, is_new, now)
    }

    fn pace_from(&mut self, id: AccountId, timetable: &Timetable, inherits: bool, now: Timestamp) -> bool {
        let earlier = id.ordinal.checked_sub(1).and_then(|ordinal| self.accounts.get(&AccountId { ordinal, ..id }));
        let edition = self.accounts.get(&id).map(Account::edition);
        let earlier =
            earlier.filter(|earlier| Some(earlier.edition()) == edition).and_then(|earlier| earlier.pacer.clone());
        let Some(account) = self.accounts.get_mut(&id) else { return false };
        if account.state != AccountState::Open || account.soft || account.cooling_ms > 0 || !timetable.is_sound() {
            return false;
        }

        let size = account.size();
        if let Some(pacer) = &mut account.pacer {
            let before = pacer.quote();
            pacer.follow(size, timetable, now);
            return pacer.quote() != before;
        }

        account.pacer = Some(Box::new(match earlier.filter(|_| inherits) {
            Some(earlier) => earlier.successor(size, timetable.clone(), now).having_used(account.used()),
            None => Pacer::new(size, timetable.clone(), account.used(), now),
        }));
        account.version = account.version.saturating_add(1);
        true
    }

    /// Stops pacing an account. Returns true if the account was paced, so that the shards must be notified.
    pub fn stop_pacing(&mut self, id: AccountId) -> bool {
        let Some(account) = self.accounts.get_mut(&id).filter(|account| account.pacer.is_some()) else { return false };
        account.pacer = None;
        account.version = account.version.saturating_add(1);
        true
    }

    /// Returns true if [`Ledger::step_pacers`] has work at `now`. O(accounts).
    pub fn needs_step(&self, now: Timestamp) -> bool {
        self.accounts.values().any(|account| account.needs_step(now))
    }

    /// Updates the pacing price of each paced account. Returns the accounts whose quote has changed. O(accounts).
    pub fn step_pacers(&mut self, now: Timestamp) -> Vec<AccountId> {
        let due = self.accounts().filter(|(_, account)| account.needs_step(now));
        let due: Vec<AccountId> = due.map(|(id, _)| id).collect();
        let changed = due.into_iter().filter(|id| {
            let Some(account) = self.accounts.get_mut(id) else { return false };
            match account.pacer.take_if(|pacer| pacer.must_learn_again(now)) {
                Some(provisional) => self.pace_from(*id, provisional.timetable(), true, now),
                None => account.pacer.as_mut().is_some_and(|pacer| pacer.step(now)),
            }
        });
        changed.collect()
    }
}
