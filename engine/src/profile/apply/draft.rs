//! The working copy of a command: changes are collected here, and stored together once the command cannot be refused.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use smallvec::SmallVec;

use crate::budget::escrow::EscrowAccount;
use crate::budget::message::{AccountId, EscrowMessage};
use crate::keys::{Micros, OfferKey, Revision, TenantId};
use crate::level::Level;
use crate::limits::FACT_BYTES_MAX;
use crate::profile::apply::respond::Taken;
use crate::profile::apply::{Refusal, Responded};
use crate::profile::command::planning::{Occurrence, Plan};
use crate::profile::command::trust::Trust;
use crate::profile::command::{DecisionId, TakeAccount};
use crate::profile::ledger::offer_facts::Booked;
use crate::profile::records::state::LogUpdate;
use crate::profile::records::{LogRecord, LoggedOutcome, Origin, RecordBody, Uncounted};
use crate::profile::state::{InteractionHistory, Profile};
use crate::profile::store::access::{ProfileId, StateReader, TallyUpdate};
use crate::profile::store::key_table::{KeyEntry, KeyKind};
use crate::profile::store::shard::ShardState;
use crate::profile::store::symbols::FreshTexts;
use crate::time::{Day, Timestamp};

/// The changes that a command is about to make.
#[derive(Debug)]
pub(crate) struct Draft<'a, L> {
    reader: &'a L,
    /// The writes are large, and are moved several times before they are committed.
    pub(crate) writes: Box<Writes>,
    /// The trust level of the call that the command serves.
    pub(crate) trust: Trust,
    /// The date in the tenant's time zone.
    pub(crate) day: Day,
    /// The quota `factBytes` of the command's tenant.
    pub(super) fact_bytes: u32,
    /// The caps and metrics that count stored facts, in place of those that the facts arrived with.
    pub(super) plans: BTreeMap<Occurrence, Plan>,
    /// The hashes of the orders whose outcomes have moved to another proposition, until their claims follow.
    pub(super) moved_orders: BTreeSet<u64>,
    /// True if a metric may have lost its minimum or maximum. They are computed again once, when the profile is stored.
    pub(super) has_stale_extremes: bool,
}

/// The writes of one command, detached from the state that the command read.
#[derive(Clone, Debug, Default)]
pub(crate) struct Writes {
    /// Log time of the command.
    pub(crate) now: Timestamp,
    pub(crate) profiles: SmallVec<(ProfileId, Profile), 1>,
    /// For a tick, the time by which the suppressions that it tidies were due.
    pub(crate) lapsed_through: Option<Timestamp>,
    pub(crate) accounts: BTreeMap<AccountId, EscrowAccount>,
    pub(crate) forgotten: Vec<AccountId>,
    /// The accounts that had no unit for a fact of an offer. The leader may ask the ledger before it proposes the command.
    pub(crate) lacking: Vec<(OfferKey, AccountId)>,
    /// The accounts that got spent units back, or whose last free unit a fact took. The ledger must hear of them at once.
    pub(crate) urgent: Vec<AccountId>,
    /// The plans that the command took from stored facts. The leader runs it again if the catalog has other ones.
    pub(crate) assumed_plans: Vec<Plan>,
    pub(crate) keys: SmallVec<(TenantId, KeyKind, KeyEntry), 1>,
    pub(crate) texts: Option<Box<(TenantId, FreshTexts)>>,
    pub(crate) tallies: Vec<(TenantId, TallyUpdate)>,
    pub(crate) fence: Option<Revision>,
    pub(crate) level: Option<Level>,
    /// The records for the decision log.
    pub(crate) records: SmallVec<LogRecord, 1>,
    /// The quota `reportBytes` of the records' tenant.
    pub(crate) report_bytes: Option<u64>,
    pub(crate) log_update: Option<Box<LogUpdate>>,
}

impl<'a, L: StateReader> Draft<'a, L> {
    pub(crate) fn new(reader: &'a L, now: Timestamp) -> Self {
        let mut writes = Box::<Writes>::default();
        writes.now = now;
        Draft {
            reader,
            writes,
            trust: Trust::default(),
            day: Day::default(),
            fact_bytes: FACT_BYTES_MAX,
            plans: BTreeMap::new(),
            moved_orders: BTreeSet::new(),
            has_stale_extremes: false,
        }
    }

    pub(crate) fn reader(&self) -> &'a L {
        self.reader
    }

    /// Log time of the command.
    pub(crate) fn now(&self) -> Timestamp {
        self.writes.now
    }

    /// Returns the origin of the outcomes that the command reports.
    pub(crate) fn origin(&self) -> Origin {
        Origin { source: self.trust, day: self.day }
    }

    pub(crate) fn finish(self) -> Box<Writes> {
        self.writes
    }

    /// Returns a copy of a profile without its expired data, or an empty profile for an unknown customer.
    pub(crate) fn open_profile(&mut self, id: &ProfileId) -> Profile {
        let mut profile = self.reader.profile(id).map(Cow::into_owned).unwrap_or_default();
        profile.lapse(self);
        profile
    }

    /// Like [`Draft::open_profile`], for a call on behalf of the customer.
    ///
    /// # Errors
    /// The profile was merged into another, or is being merged.
    pub(crate) fn open_active(&mut self, id: &ProfileId) -> Result<Profile, Refusal> {
        let profile = self.open_profile(id);
        profile.check_active(self.now())?;
        Ok(profile)
    }

    pub(crate) fn store_profile(&mut self, id: ProfileId, mut profile: Profile) {
        if std::mem::take(&mut self.has_stale_extremes) {
            profile.interactions.get_or_insert_default().restore_extremes();
        }

        profile.make_room();
        profile.tidy();
        self.writes.profiles.push((id, profile));
    }

    pub(crate) fn tally(&mut self, tenant: &TenantId, updates: impl IntoIterator<Item = TallyUpdate>) {
        self.writes.tallies.extend(updates.into_iter().map(|update| (tenant.clone(), update)));
    }

    /// Adds a record about a customer to the decision log.
    pub(crate) fn log(&mut self, id: &ProfileId, body: RecordBody) {
        let tenant = id.tenant.clone();
        let customer = Some(id.customer.clone());
        self.writes.records.push(LogRecord { tenant, customer, at: self.now(), body });
    }

    /// Releases the units of a decision's unshown propositions, and logs that. Returns the number of units.
    pub(crate) fn release(
        &mut self,
        id: &ProfileId,
        history: &mut InteractionHistory,
        decision: DecisionId,
        ranks: &[u16],
    ) -> u32 {
        let units = u32::try_from(history.release(self, decision, ranks)).unwrap_or(u32::MAX);
        if units > 0 {
            self.log(id, RecordBody::Release { decision, ranks: ranks.to_vec(), units });
        }
        units
    }

    /// Returns an escrow account, advanced to the command's time; `None` if the shard does not have it.
    pub(crate) fn account(&mut self, id: AccountId) -> Option<&mut EscrowAccount> {
        if !self.writes.accounts.contains_key(&id) {
            let mut account = self.reader.account(id)?.clone();
            account.advance_time(self.now());
            self.writes.accounts.insert(id, account);
        }

        let account = self.writes.accounts.get_mut(&id)?;
        // Only the commands that can spend a unit have a day.
        if self.day != Day::default() {
            account.set_today(self.day);
        }
        Some(account)
    }

    pub(crate) fn open_account(&mut self, id: AccountId, account: EscrowAccount) {
        self.writes.accounts.insert(id, account);
    }

    /// Applies the ledger's totals to one account.
    pub(super) fn receive_totals(&mut self, message: &EscrowMessage) {
        let id = message.account;
        let now = self.now();
        if id.ordinal < self.reader.closed_below(id.tenant, id.cap) || self.writes.forgotten.contains(&id) {
            return;
        }

        let mut account = match self.account(id) {
            Some(known) => known.clone(),
            None if message.closed => return,
            None => EscrowAccount::open(message, now),
        };
        let others = self.other_periods(id);

        if account.must_recount(message) {
            let of_others = others.iter().filter_map(|other| Some(self.account(*other)?.spent_within(message.span)));
            let past = of_others.sum::<i128>() + account.spent_within(message.span);
            account.recount(message, past, now);
        } else {
            account.receive(message, now);
        }

        // The messages about a change of period arrive in any order.
        for other in &others {
            let Some(other) = self.account(*other) else { continue };
            other.yield_to(&account, now);
            account.yield_to(other, now);
        }

        let heir = others.last().filter(|latest| **latest > id);
        let awaits_heir = heir.is_none() && message.edition.continues;
        if !message.closed || !account.is_drained() || awaits_heir {
            return self.open_account(id, account);
        }

        if let Some(heir) = heir.and_then(|heir| self.account(*heir)) {
            heir.keep_past_of(&account);
        }
        self.writes.accounts.remove(&id);
        self.writes.forgotten.push(id);
    }

    /// Returns the other accounts of the same cap.
    fn other_periods(&self, id: AccountId) -> BTreeSet<AccountId> {
        let stored = self.reader.accounts_of(id.tenant, id.cap);
        let written =
            self.writes.accounts.keys().copied().filter(|other| (other.tenant, other.cap) == (id.tenant, id.cap));
        stored
            .into_iter()
            .chain(written)
            .filter(|other| *other != id && !self.writes.forgotten.contains(other))
            .collect()
    }

    /// Returns `id` if it still counts the time `at`, or else the cap's current account, whose period may reach back to it.
    pub(super) fn account_counting(&self, id: AccountId, at: Timestamp) -> AccountId {
        let now = self.now();
        if self.reader.account(id).is_some_and(|held| now < held.span().until && held.span().contains(at)) {
            return id;
        }

        self.reader.current_account(id.tenant, id.cap, now).map_or(id, |(current, _)| current)
    }

    /// Takes back an amount that was spent from `id`. Returns the part that a running period has got back.
    pub(super) fn refund_units(&mut self, id: AccountId, amount: u64, spent_at: Timestamp) -> u64 {
        let now = self.now();
        let id = self.account_counting(id, spent_at);
        self.writes.urgent.push(id);
        self.account(id).map_or(0, |held| held.refund(amount, spent_at, now))
    }

    /// Notes for the leader that a fact of `offer` has asked for an unreserved unit, and whether it `is_taken`.
    pub(super) fn note_demand(&mut self, offer: OfferKey, unit: TakeAccount, is_taken: bool) {
        let TakeAccount::Global { account, .. } = unit else { return };
        let id = self.account_counting(account, self.now());
        if !is_taken {
            self.writes.lacking.push((offer, id));
        } else if self.writes.accounts.get(&id).is_some_and(|held| held.left().is_none() && held.free() < held.unit()) {
            self.writes.urgent.push(id);
        }
    }

    /// Returns a reserved unit to its global account. A unit of a profile cap is freed by removing its reservation.
    pub(crate) fn give_back(&mut self, account: TakeAccount) {
        if let TakeAccount::Global { account, amount } = account {
            let now = self.now();
            if let Some(held) = self.account(account) {
                held.release(amount, now);
            }
        }
    }
}

/// The cap units that an impression or outcome has used.
#[derive(Clone, Copy, Default)]
pub(crate) struct Charge {
    /// The money that the units cost.
    pub(crate) spend: Micros,
    has_global_unit: bool,
    /// True if a cap had no unit left.
    pub(crate) is_over_cap: bool,
    /// True if a reservation had expired.
    pub(crate) is_late: bool,
}

impl Charge {
    /// Adds a used unit.
    pub(crate) fn add(&mut self, account: TakeAccount) {
        self.spend.0 = self.spend.0.saturating_add(account.spend().0);
        self.has_global_unit |= matches!(account, TakeAccount::Global { .. });
    }

    /// Returns why reports do not count the outcome. An outcome past one cap still counts if a global cap has counted it,
    /// so that reports agree with budgets.
    pub(crate) fn uncounted(self) -> Option<Uncounted> {
        (self.is_over_cap && !self.has_global_unit).then_some(Uncounted::OverCap)
    }

    /// Returns the booking of an outcome that has taken these units at time `at`.
    pub(super) fn booked(self, at: Timestamp, units: Taken) -> Booked {
        Booked { at, units, uncounted: self.uncounted(), is_over_cap: self.is_over_cap, is_in_profile: true }
    }

    /// Returns `outcome` with this charge.
    pub(crate) fn on(self, outcome: LoggedOutcome) -> LoggedOutcome {
        let flags = Responded { late: self.is_late, over_cap: self.is_over_cap, ..outcome.flags };
        LoggedOutcome { flags, uncounted: outcome.uncounted.or(self.uncounted()), spend: self.spend, ..outcome }
    }
}

impl Writes {
    /// Applies all writes to `state`, and advances its log time. Appends the records for the decision log to `records`.
    pub(crate) fn commit(self: Box<Self>, state: &mut ShardState, records: &mut Vec<LogRecord>) {
        state.advance(self.now);
        if let Some(fence) = self.fence {
            state.raise_fence(fence);
        }
        if let Some(level) = self.level {
            state.raise_level(level);
        }
        if let Some((tenant, fresh)) = self.texts.as_deref() {
            state.add_texts(tenant, fresh);
        }
        for (tenant, kind, entry) in self.keys {
            state.put_key(&tenant, kind, entry);
        }
        state.put_profiles(self.profiles);
        if let Some(through) = self.lapsed_through {
            state.lapse_suppressions(through);
        }
        for (id, account) in self.accounts {
            state.put_account(id, account);
        }
        for id in self.forgotten {
            state.forget_account(id);
        }
        for (tenant, update) in &self.tallies {
            state.update_tallies(tenant, update);
        }
        for record in self.records {
            state.note_record(&record, self.report_bytes.unwrap_or(u64::MAX));
            records.push(record);
        }
        records.extend(self.log_update.and_then(|update| state.update_log(&update)));
    }
}
