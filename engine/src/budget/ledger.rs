//! The ledger's side of the global accounts: the pool, and what each shard was given and gave back.

mod audit;
pub mod codes;
mod pacing;
mod shards;

use std::collections::BTreeMap;
use std::num::NonZeroU64;

use bincode::{Decode, Encode};

use crate::budget::escrow::{EscrowAccount, EscrowReport, units};
use crate::budget::message::{AccountId, Edition, EscrowMessage, Recall, SoftTerms, UnitKind};
use crate::budget::pacing::Pacer;
use crate::collections::SortDyn;
use crate::keys::{CapKey, ShardId};
use crate::limits::STARVING_MS;
use crate::time::{Span, Timestamp};

pub use audit::Discrepancy;

/// The ledger of global caps: one account for each cap and period.
///
/// Invariant: `pool + in flight + Σ shards (free + reserved + spent) = limit` for each account.
/// The sender subtracts before the receiver adds, so a fault can strand units for a while but never create one.
///
/// In a soft account, shards count first and report afterward (docs/adr/0014). Unreported units make the amount in
/// flight negative, and a negative pool is the amount by which the limit was exceeded.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Ledger {
    accounts: BTreeMap<AccountId, Account>,
}

/// The ledger's account of one global cap in one period.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Account {
    limit: u64,
    span: Span,
    unit: NonZeroU64,
    cooling_ms: i64,
    state: AccountState,
    shards: BTreeMap<ShardId, Given>,
    /// Shards that asked for units while the pool was empty, each with the expiry time of its request.
    /// Until then, the ledger recalls spare units from the other shards.
    starving: BTreeMap<ShardId, Timestamp>,
    /// True if the cap is soft: shards count actions without a grant.
    soft: bool,
    /// The version of the account's terms. It rises with every edit of the limit, cost per action, enforcement or
    /// pacing, and whenever a contradictory report makes the ledger recheck all shards' totals ([`Ledger::audit`]).
    version: u32,
    pacer: Option<Box<Pacer>>,
    /// The kind of the units. A number is the lowest that was never granted.
    kind: UnitKind,
    /// The numbers that shards have returned, as ranges from the first number to the one after the last.
    returned_numbers: Vec<(u64, u64)>,
    /// See [`EscrowMessage::is_sold_out`]. Each change raises `version`.
    is_sold_out: bool,
    edition: Edition,
}

/// The parameters with which an account is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Terms {
    /// The cap's limit, in units or micro-units of money.
    pub limit: u64,
    /// The period that the account covers.
    pub span: Span,
    /// The amount that one action takes. Grants are multiples of this amount.
    pub unit: u64,
    /// Length of the rolling window after which a spent unit is free again, in milliseconds; 0 for no window.
    pub cooling_ms: i64,
    /// True if the cap is soft: shards need no grants, and the limit may be exceeded.
    pub soft: bool,
    /// The kind of the units. Numbered units count from 0.
    pub kind: UnitKind,
    /// The number of times that the cap has changed its period.
    pub edition: u32,
}

/// The lifecycle state of an account.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum AccountState {
    /// The account grants units until its period ends.
    Open,
    /// The period has ended or the cap was deleted. The account grants nothing, but still books returned units.
    Closing,
    /// The account is settled: no shard has free or reserved units.
    Closed,
}

/// The running totals of the units that the ledger has exchanged with one shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
struct Given {
    granted: u64,
    returned_seen: u64,
    minted_seen: u64,
    /// See [`Totals::lent`].
    lent: i128,
    /// See [`Totals::lent_in_merges`].
    lent_in_merges: u64,
    last: Option<EscrowReport>,
    /// True if the ledger cannot rely on the shard's totals, because the cap is or was soft, or because the totals are
    /// being rechecked after a contradictory report or a change of period.
    /// Cleared when the shard reports, under the current terms, that it spends only granted units.
    loose: bool,
    /// For numbered units, the range of the latest grant, without the numbers that the shard has returned.
    numbers: (u64, u64),
}

/// The reason why the ledger refused an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LedgerError {
    /// The account exists already.
    #[error("the budget account is already open; report this as a bug")]
    AlreadyOpen,
    /// The new period overlaps or precedes an existing period of the same cap.
    #[error("the budget account's period overlaps or precedes another period of the same cap; report this as a bug")]
    OutOfOrder,
    /// The stored plan of a paced account does not fit its timetable.
    #[error("the budget account's pacing plan does not match its timetable; report this as a bug")]
    BrokenPlan,
    /// The account does not exist.
    #[error("the budget account does not exist in the ledger; report this as a bug if it repeats")]
    Unknown,
    /// A shard contradicts the ledger.
    #[error(transparent)]
    Discrepancy(#[from] Discrepancy),
}

/// The distribution of an account's units, as the ledger and the shards see it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Whereabouts {
    /// Units in the ledger's pool. Negative after the limit was lowered too far, or a soft limit was exceeded.
    pub pool: i128,
    /// Units granted but not received, or returned but not booked, minus the unreported units of a soft account.
    pub in_flight: i128,
    /// Units that shards hold and may still take.
    pub free: i128,
    /// Units held by reservations.
    pub reserved: i128,
    /// Units that have been spent.
    pub spent: i128,
}

impl Whereabouts {
    /// Returns the sum of all parts, which always equals the account's limit.
    pub fn total(&self) -> i128 {
        self.pool + self.in_flight + self.free + self.reserved + self.spent
    }
}

/// Returns the amount that one action takes under these terms, which is at least 1.
fn unit_of(terms: Terms) -> NonZeroU64 {
    NonZeroU64::new(terms.unit).unwrap_or(NonZeroU64::MIN)
}

impl Account {
    /// Creates an open account that has granted nothing yet.
    fn new(terms: Terms) -> Self {
        Account {
            limit: terms.limit,
            span: terms.span,
            unit: unit_of(terms),
            cooling_ms: terms.cooling_ms.max(0),
            state: AccountState::Open,
            shards: BTreeMap::new(),
            starving: BTreeMap::new(),
            soft: terms.soft,
            version: 0,
            pacer: None,
            kind: terms.kind,
            returned_numbers: Vec::new(),
            is_sold_out: terms.kind != UnitKind::Plain && terms.limit < unit_of(terms).get(),
            edition: Edition { number: terms.edition, continues: true, ..Edition::default() },
        }
    }

    /// Returns the units in the ledger's pool. Negative while shards exceed a lowered or soft limit.
    pub fn pool(&self) -> i128 {
        i128::from(self.limit) - self.shards.values().map(Given::out).sum::<i128>()
    }

    /// Returns the account's current limit.
    pub fn limit(&self) -> u64 {
        self.limit
    }

    /// Returns the amount that one action takes: 1, or its cost in micro-units.
    pub fn unit(&self) -> u64 {
        self.unit.get()
    }

    /// Returns the period that the account covers.
    pub fn span(&self) -> Span {
        self.span
    }

    /// Returns the number of the cap's edition that the account's period belongs to.
    pub fn edition(&self) -> u32 {
        self.edition.number
    }

    /// Returns the account's lifecycle state.
    pub fn state(&self) -> AccountState {
        self.state
    }

    /// Returns false if the account is closed, or was opened ahead for a cap that then became a lifetime cap.
    pub fn is_in_use(&self) -> bool {
        self.state != AccountState::Closed && self.span != Span::NEVER
    }

    /// Returns true if the cap is soft, so that shards count actions without a grant.
    pub fn is_soft(&self) -> bool {
        self.soft
    }

    /// Returns the version of the account's terms, which rises with each edit.
    pub fn version(&self) -> u32 {
        self.version
    }

    /// Returns true if the units that the ledger has not granted yet (the pool) cannot pay for one more counted event.
    pub fn is_used_up(&self) -> bool {
        self.pool() < i128::from(self.unit.get())
    }

    /// Returns true if a strict cap has a unit in its pool, or could recall one from the shards `besides` one.
    pub fn has_free_unit(&self, besides: Option<ShardId>) -> bool {
        let others = self.shards.iter().filter(|(shard, _)| Some(**shard) != besides);
        let free: i128 = others.map(|(_, given)| i128::from(given.unused())).sum();
        !self.soft && self.pool() + free >= i128::from(self.unit.get())
    }

    /// Returns the totals that the ledger has exchanged with each shard.
    pub fn totals(&self) -> impl Iterator<Item = (ShardId, Totals)> + '_ {
        self.shards.iter().map(|(shard, given)| (*shard, given.totals()))
    }

    /// Returns the units by which the shards exceed a lowered or soft limit.
    pub fn over_by(&self) -> u64 {
        units(-self.pool())
    }

    /// Returns the size of one grant: `max(1, pool / (4 × active shards))` whole actions, limited by the pacer's
    /// allowance. Returns 0 if the pool cannot pay for one action, or while shards may count without a grant.
    pub fn grant_size(&self, active_shards: u64, now: Timestamp) -> u64 {
        if self.soft || self.shards.values().any(|given| given.loose) {
            return 0;
        }
        let Ok(pool) = u64::try_from(self.pool()) else { return 0 };
        let unit = self.unit.get();
        if pool < unit {
            return 0;
        }
        let share = self.grantable(pool, now) / active_shards.max(1).saturating_mul(4);
        (share / unit * unit).max(unit)
    }

    /// Returns each shard's last report.
    pub fn reports(&self) -> impl Iterator<Item = (ShardId, &EscrowReport)> {
        self.shards.iter().filter_map(|(shard, given)| Some((*shard, given.last.as_ref()?)))
    }

    /// For a soft account, marks every shard as one that may count without a grant.
    fn loosen(&mut self, shards: u16) {
        for shard in (0..shards).filter(|_| self.soft).map(ShardId) {
            self.shards.entry(shard).or_default().loose = true;
        }
    }

    /// Stops all grants until each shard has reported what it has already spent in the account's period.
    fn await_past(&mut self, shards: u16) {
        self.edition.has_past = true;
        self.version = self.version.saturating_add(1);
        for shard in (0..shards).map(ShardId) {
            self.shards.entry(shard).or_default().loose = true;
        }
    }

    /// Returns true if a request that got no unit may still get one, because the ledger awaits a shard's count or has just got it.
    fn may_grant_later(&self, now: Timestamp) -> bool {
        let awaits_count = self.shards.values().any(|given| given.loose);
        !self.soft && !self.ends_by(now) && (awaits_count || self.edition.has_past && !self.is_used_up())
    }

    fn ends_by(&self, now: Timestamp) -> bool {
        self.state != AccountState::Open || now >= self.span.until
    }

    /// Returns the terms of a soft account to send to `shard`.
    fn soft_terms(&self, shard: ShardId) -> Option<SoftTerms> {
        if !self.soft {
            return None;
        }
        let others = self.shards.iter().filter(|(other, _)| **other != shard);
        let none = SoftTerms { limit: self.limit, taken_elsewhere: 0, returned_elsewhere: 0 };
        Some(others.fold(none, |terms, (_, given)| SoftTerms {
            taken_elsewhere: terms.taken_elsewhere.saturating_add(given.granted).saturating_add(given.minted_seen),
            returned_elsewhere: terms.returned_elsewhere.saturating_add(given.returned_seen),
            ..terms
        }))
    }
}

/// The ledger's totals for one shard in one account.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Totals {
    /// Total units granted to the shard.
    pub granted: u64,
    /// Total units that the shard has reported as returned.
    pub returned: u64,
    /// Total units that the shard has reported as counted without a grant.
    pub minted: u64,
    /// Units of a rolling cap that the shard has lent in handovers, minus those that it has borrowed. A forced recovery
    /// frees a shard's units after one window, and must leave these out.
    pub lent: i128,
    /// Total units of a rolling cap that the shard has lent in merges. Only the shard knows what it has borrowed.
    pub lent_in_merges: u64,
}

impl Given {
    fn totals(&self) -> Totals {
        Totals {
            granted: self.granted,
            returned: self.returned_seen,
            minted: self.minted_seen,
            lent: self.lent,
            lent_in_merges: self.lent_in_merges,
        }
    }

    fn out(&self) -> i128 {
        i128::from(self.granted) + i128::from(self.minted_seen) - i128::from(self.returned_seen)
    }

    /// Returns the units that were free at the shard's last report, or that it had not received by then.
    fn unused(&self) -> u64 {
        self.last.map_or(self.granted, |last| last.free + (self.granted - last.granted_seen))
    }

    /// Returns true if the shard has confirmed the receipt of all its grants.
    fn is_received(&self) -> bool {
        self.last.map_or(0, |last| last.granted_seen) == self.granted
    }

    /// Returns true if the shard's part of the account is settled, so that it no longer keeps the account from closing.
    fn is_over(&self) -> bool {
        // A shard that was granted nothing can still hold reservations that came with their profiles.
        let has_borrowed = self.last.is_some_and(|last| last.free > 0 || last.reserved > 0);
        let is_unused = self.granted == 0 && self.minted_seen == 0 && !has_borrowed;
        !self.loose && (is_unused || self.is_drained())
    }

    /// Returns true if the shard's last report shows no units in flight, free or reserved.
    fn is_drained(&self) -> bool {
        self.last.is_some_and(|last| {
            last.granted_seen == self.granted
                && last.returned == self.returned_seen
                && last.minted == self.minted_seen
                && last.free == 0
                && last.reserved == 0
        })
    }
}

impl Ledger {
    /// Opens an account in a cluster with the given number of `shards`.
    ///
    /// # Errors
    /// Fails if the account exists, or does not follow the last account of its cap.
    pub fn open(&mut self, id: AccountId, terms: Terms, shards: u16) -> Result<(), LedgerError> {
        let mut account = Account::new(terms);
        account.loosen(shards);

        let last = self.accounts_of(id.tenant, id.cap).next_back();
        if last.is_some_and(|(_, last)| last.edition() < terms.edition) {
            account.await_past(shards);
        }
        self.restore(id, account)
    }

    /// Gives an open account the period and the `terms` of a later edition of its cap. Returns true if it has done so.
    pub fn change_period(&mut self, id: AccountId, terms: Terms, shards: u16) -> bool {
        let Some(account) = self.accounts.get_mut(&id) else { return false };
        if account.state != AccountState::Open || account.edition() >= terms.edition {
            return false;
        }

        account.span = terms.span;
        account.edition.number = terms.edition;
        account.pacer = None;
        account.await_past(shards);
        self.set_terms(id, terms, shards).is_ok()
    }

    /// Restores a stored account. Restore the periods of one cap in order.
    ///
    /// # Errors
    /// Fails if the account exists, does not follow the last account of its cap, or has a broken pacing plan.
    pub fn restore(&mut self, id: AccountId, account: Account) -> Result<(), LedgerError> {
        if account.pacer().is_some_and(|pacer| !pacer.is_sound()) {
            return Err(LedgerError::BrokenPlan);
        }
        if self.accounts.contains_key(&id) {
            return Err(LedgerError::AlreadyOpen);
        }
        let last = self.accounts_of(id.tenant, id.cap).next_back();
        let overlaps =
            |earlier: &Account| earlier.edition() == account.edition() && earlier.span.until > account.span.from;
        if last.is_some_and(|(last, earlier)| last.ordinal > id.ordinal || overlaps(earlier)) {
            return Err(LedgerError::OutOfOrder);
        }
        self.accounts.insert(id, account);
        Ok(())
    }

    /// Returns the account with this id.
    pub fn account(&self, id: AccountId) -> Option<&Account> {
        self.accounts.get(&id)
    }

    /// Returns all accounts, ordered by id.
    pub fn accounts(&self) -> impl ExactSizeIterator<Item = (AccountId, &Account)> {
        self.accounts.iter().map(|(id, account)| (*id, account))
    }

    /// Returns the accounts of one cap, oldest first.
    pub fn accounts_of(&self, tenant: u32, cap: CapKey) -> impl DoubleEndedIterator<Item = (AccountId, &Account)> {
        self.accounts.range(AccountId::range_of(tenant, cap)).map(|(id, account)| (*id, account))
    }

    /// Grants units to `shard`, and returns the message with its new total. `granted_seen` is the total that the shard
    /// has received. Nothing is added while an earlier grant is in transit, so a repeated request is harmless. If the
    /// pool is empty, the shard is recorded as waiting for units.
    ///
    /// # Errors
    /// Fails if the account does not exist, or the shard has received units that were never granted.
    pub fn grant(
        &mut self,
        id: AccountId,
        shard: ShardId,
        granted_seen: u64,
        active_shards: u64,
        now: Timestamp,
    ) -> Result<EscrowMessage, LedgerError> {
        let account = self.accounts.get_mut(&id).ok_or(LedgerError::Unknown)?;
        let granted = account.shards.entry(shard).or_default().granted;
        if granted_seen > granted {
            return Err(Discrepancy::NeverGranted.into());
        }
        if granted_seen == granted && !account.ends_by(now) {
            let amount = account.grant_numbers(shard, account.grant_size(active_shards, now));
            match granted.checked_add(amount) {
                Some(total) if amount > 0 => {
                    account.shards.entry(shard).or_default().granted = total;
                    account.starving.remove(&shard);
                }
                Some(_) | None => {
                    account.starving.insert(shard, now.plus_ms(STARVING_MS));
                }
            }
        }
        self.message(id, shard, now).ok_or(LedgerError::Unknown)
    }

    /// Records a shard's report. The units that the shard has returned go back into the pool.
    ///
    /// # Errors
    /// Fails without changes if the account does not exist, or the report contradicts it. See [`Ledger::audit`].
    pub fn see(&mut self, shard: ShardId, report: EscrowReport, now: Timestamp) -> Result<(), LedgerError> {
        let account = self.accounts.get_mut(&report.account).ok_or(LedgerError::Unknown)?;
        account.check(shard, &report)?;

        let given = account.shards.entry(shard).or_default();
        let fresh = given.last.is_none_or(|last| {
            last.granted_seen <= report.granted_seen
                && last.returned <= report.returned
                && last.minted <= report.minted
                && last.terms() <= report.terms()
        });
        if report.version == account.version && report.soft.is_none() {
            given.loose = false;
        }

        given.minted_seen = given.minted_seen.max(report.minted);
        account.returned_numbers.extend(given.take_numbers_back(report.returned));
        given.returned_seen = given.returned_seen.max(report.returned);
        if fresh {
            let before = given.last.replace(report);
            account.tell_pacer(before, &report, now);
        }

        account.mark_sold_out();
        if account.ends_by(now) && account.state == AccountState::Open {
            account.state = AccountState::Closing;
        }
        Self::close_if_drained(account);
        Ok(())
    }

    /// Changes an account's limit, cost per action and enforcement. Ignores the period and the window of `terms`.
    ///
    /// Raising the limit adds to the pool at once. Lowering it may make the pool negative; the ledger then grants
    /// nothing and recalls all free units. A shard that learns of a higher cost returns any remainder below that cost.
    /// A cap that was soft grants nothing until all `shards` have confirmed the change. A pacer learns of the new size
    /// from the [`Ledger::pace`] that follows.
    ///
    /// # Errors
    /// If there is no such account.
    pub fn set_terms(&mut self, id: AccountId, terms: Terms, shards: u16) -> Result<(), LedgerError> {
        let account = self.accounts.get_mut(&id).ok_or(LedgerError::Unknown)?;
        (account.limit, account.unit, account.soft) = (terms.limit, unit_of(terms), terms.soft);
        account.version = account.version.saturating_add(1);
        account.loosen(shards);
        account.mark_sold_out();
        Ok(())
    }

    /// Ends an account no later than `at`, because its cap was deleted.
    ///
    /// # Errors
    /// If there is no such account.
    pub fn close(&mut self, id: AccountId, at: Timestamp) -> Result<(), LedgerError> {
        let account = self.accounts.get_mut(&id).ok_or(LedgerError::Unknown)?;
        account.span.until = account.span.until.min(at);
        account.edition.continues = false;
        if account.state == AccountState::Open {
            account.state = AccountState::Closing;
        }
        Self::close_if_drained(account);
        Ok(())
    }

    /// Closes accounts whose period is over at `now`. O(accounts).
    pub fn end_periods(&mut self, now: Timestamp) {
        for account in self.accounts.values_mut().filter(|account| account.state != AccountState::Closed) {
            if account.ends_by(now) {
                account.state = AccountState::Closing;
                Self::close_if_drained(account);
            }
        }
    }

    /// Returns the idempotent message that tells `shard` its totals; `None` if the account does not exist.
    pub fn message(&self, id: AccountId, shard: ShardId, now: Timestamp) -> Option<EscrowMessage> {
        let account = self.accounts.get(&id)?;
        let others_starve = account.starving.iter().any(|(starving, until)| *starving != shard && now < *until);
        // What is on its way is there to be taken: recalled by the message that brings it, a unit would go round those who want it for ever.
        let is_received = account.shards.get(&shard).is_none_or(Given::is_received);
        let recall = if account.ends_by(now) || account.pool() < 0 && !account.soft {
            Recall::All
        } else if is_received && (others_starve && account.is_used_up() || account.has_too_many(shard, now)) {
            if account.kind == UnitKind::Plain { Recall::Spare } else { Recall::All }
        } else {
            Recall::Nothing
        };

        Some(EscrowMessage {
            account: id,
            granted: account.shards.get(&shard).map_or(0, |given| given.granted),
            span: account.span,
            unit: account.unit.get(),
            cooling_ms: account.cooling_ms,
            recall,
            closed: account.state == AccountState::Closed,
            version: account.version,
            soft: account.soft_terms(shard),
            quote: account.pacer().map(Pacer::quote),
            kind: account.kind_for(shard),
            is_sold_out: account.is_sold_out,
            edition: Edition { may_grant: account.may_grant_later(now), ..account.edition },
        })
    }

    /// Returns the shards that the ledger should ask to give units back, those with the most free units first. The list
    /// is empty unless the ledger needs units back, for example because other shards wait or the limit was lowered.
    pub fn recall_plan(&self, id: AccountId, now: Timestamp) -> Vec<ShardId> {
        let Some(account) = self.accounts.get(&id) else { return Vec::new() };
        let mut holders: Vec<(u64, ShardId)> = account
            .shards
            .iter()
            .filter(|(shard, given)| {
                !given.is_drained()
                    && self.message(id, **shard, now).is_some_and(|message| message.recall != Recall::Nothing)
            })
            .map(|(shard, given)| (given.unused(), *shard))
            .filter(|(free, _)| *free > 0)
            .collect();
        holders.sort_dyn_by_key(|(free, shard)| (std::cmp::Reverse(*free), *shard));
        holders.into_iter().map(|(_, shard)| shard).collect()
    }

    /// Returns the shards that are waiting for units because the pool was empty.
    pub fn starving(&self, id: AccountId, now: Timestamp) -> impl Iterator<Item = ShardId> + '_ {
        let starving = self.accounts.get(&id).into_iter().flat_map(|account| &account.starving);
        starving.filter(move |(_, until)| now < **until).map(|(shard, _)| *shard)
    }

    /// Returns the totals given to a shard from an account, or `None` if there is no such account.
    pub fn given(&self, id: AccountId, shard: ShardId) -> Option<Totals> {
        Some(self.accounts.get(&id)?.shards.get(&shard).map(Given::totals).unwrap_or_default())
    }

    /// Starts a new generation of a shard that permanently lost its majority. Units that were granted and not returned
    /// count as spent ([`EscrowAccount::inherit`]), and the shard's requests are dropped. O(accounts).
    pub fn begin_generation(&mut self, shard: ShardId, now: Timestamp) {
        for (id, account) in &mut self.accounts {
            account.starving.remove(&shard);
            let version = account.version;
            let Some(given) = account.shards.get_mut(&shard) else { continue };
            let spent = given.out();
            given.last = Some(EscrowReport {
                account: *id,
                granted_seen: given.granted,
                returned: given.returned_seen,
                free: 0,
                reserved: 0,
                spent,
                wish: 0,
                minted: given.minted_seen,
                version,
                soft: None,
                as_of: now,
                pacing: None,
                net_loans: given.last.map_or(0, |last| last.net_loans),
            });
            Self::close_if_drained(account);
        }
    }

    /// Removes an account if it is closed, and returns true if it was removed. [`Ledger::open`] refuses to open the
    /// removed account again while a later account of the cap exists.
    pub fn forget_closed(&mut self, id: AccountId) -> bool {
        let closed = self.accounts.get(&id).is_some_and(|account| account.state == AccountState::Closed);
        if closed {
            self.accounts.remove(&id);
        }
        closed
    }

    /// Returns the distribution of an account's units over the ledger and `shards`; `None` if there is no such account.
    pub fn whereabouts<'a>(
        &self,
        id: AccountId,
        shards: impl IntoIterator<Item = (ShardId, &'a EscrowAccount)>,
    ) -> Option<Whereabouts> {
        let account = self.accounts.get(&id)?;
        let mut seen = Whereabouts { pool: account.pool(), ..Whereabouts::default() };
        seen.in_flight = account.shards.values().map(Given::out).sum();
        for (_, held) in shards {
            seen.free += i128::from(held.free());
            seen.reserved += i128::from(held.reserved());
            seen.spent += held.spent();
            seen.in_flight -= i128::from(held.granted_seen()) + i128::from(held.minted()) - i128::from(held.returned());
        }
        Some(seen)
    }

    fn close_if_drained(account: &mut Account) {
        if account.state == AccountState::Closing && account.shards.values().all(Given::is_over) {
            account.state = AccountState::Closed;
            account.starving.clear();
        }
    }
}
