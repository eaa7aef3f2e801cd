//! The interface through which commands read and write a shard. The committed state and the leader's pending view both implement it, and the same
//! `apply` runs on both.

use std::sync::Arc;

use crate::budget::escrow::EscrowAccount;
use crate::budget::message::AccountId;
use crate::budget::worth::Quote;
use crate::keys::{CapKey, CustomerId, Revision, TenantId};
use crate::level::Level;
use crate::limits::OPEN_AHEAD_MS;
use crate::profile::state::Profile;
use crate::profile::state::view::{EscrowView, Free, Subject};
use crate::profile::store::key_table::{KeyEntry, KeyKind};
use crate::profile::store::symbols::Symbols;
use crate::profile::store::usage::Usage;
use crate::profile::tallies::evidence::{Observation, Upkeep};
use crate::profile::tallies::experiments::Participation;
use crate::profile::tallies::strata::Contribution;
use crate::time::Timestamp;

/// Names one profile.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ProfileId {
    /// The tenant.
    pub tenant: TenantId,
    /// The customer.
    pub customer: CustomerId,
}

/// The profiles and accounts that are due.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Due {
    /// Profiles with something lapsed.
    pub profiles: Vec<ProfileId>,
    /// Accounts with something cooled, or past their period.
    pub accounts: Vec<AccountId>,
}

/// Reads of a shard.
pub trait StateReader {
    /// Log time: the latest `now` of any command applied.
    fn log_time(&self) -> Timestamp;
    /// Oldest catalog revision that commands may be decided under.
    fn fence(&self) -> Revision;
    /// Returns the number of times the shard was restarted after a permanent loss of its majority.
    fn generation(&self) -> u64;
    /// The feature level that commands are applied at.
    fn level(&self) -> Level;
    /// A profile; `None` for a customer never seen.
    fn profile(&self, id: &ProfileId) -> Option<&Profile>;
    /// An escrow account.
    fn account(&self, id: AccountId) -> Option<&EscrowAccount>;
    /// The account of a cap whose period contains `now`.
    fn current_account(&self, tenant: u32, cap: CapKey, now: Timestamp) -> Option<(AccountId, &EscrowAccount)>;
    /// See [`EscrowView::stamp`]. O(1).
    fn escrow_stamp(&self) -> Option<u64>;
    /// Ordinal below which accounts of a cap are closed for good.
    fn closed_below(&self, tenant: u32, cap: CapKey) -> u32;
    /// The names of a tenant's profiles.
    fn symbols(&self, tenant: &TenantId) -> Option<&Arc<Symbols>>;
    /// Returns a tenant's use of each table. O(1).
    fn usage(&self, tenant: &TenantId) -> Usage;
    /// Returns the tag of a key that has not expired.
    fn key(&self, tenant: &TenantId, kind: KeyKind, digest: u64, now: Timestamp) -> Option<u16>;
    /// Returns the profiles and accounts that are due at `now`. O(due).
    fn due(&self, now: Timestamp) -> Due;

    /// The escrow of one tenant, as a decision sees it.
    fn escrow(&self, tenant: u32) -> TenantEscrow<'_, Self> {
        TenantEscrow { reader: self, tenant }
    }

    /// The person a decision is for.
    fn subject(&self, id: &ProfileId) -> Subject<'_> {
        static NO_NAMES: std::sync::LazyLock<Symbols> = std::sync::LazyLock::new(Symbols::default);
        Subject { profile: self.profile(id), symbols: self.symbols(&id.tenant).map_or(&*NO_NAMES, Arc::as_ref) }
    }
}

/// Writes of a shard. Only `apply` calls them, each command's all together, once nothing can be refused any more.
pub trait StateWriter: StateReader {
    /// Advances log time.
    fn advance(&mut self, to: Timestamp);
    /// Raises the fence.
    fn raise_fence(&mut self, to: Revision);
    /// Raises the feature level.
    fn raise_level(&mut self, to: Level);
    /// Stores a profile; an empty one is removed.
    fn put_profile(&mut self, id: &ProfileId, profile: Profile);
    /// Stores a key.
    fn put_key(&mut self, tenant: &TenantId, kind: KeyKind, entry: KeyEntry);
    /// Stores an account.
    fn put_account(&mut self, id: AccountId, account: EscrowAccount);
    /// Removes the accounts of a cap up to and including `id`'s, for good.
    fn forget_account(&mut self, id: AccountId);
    /// Gives names their symbols.
    fn intern(&mut self, tenant: &TenantId, names: &[Arc<str>]);
    /// Counts evidence. What is only pending may leave it out: no command reads it.
    fn observe(&mut self, tenant: &TenantId, seen: &Observation);
    /// Counts a customer of an experiment; likewise.
    fn try_out(&mut self, tenant: &TenantId, seen: &Contribution);
    /// Adds a dropped visitor to the sums of an experiment; likewise.
    fn keep_result(&mut self, tenant: &TenantId, part: &Participation);
    /// Ages, weights or drops evidence; likewise.
    fn keep_up_evidence(&mut self, tenant: &TenantId, upkeep: &Upkeep);
}

/// One tenant's escrow in a shard.
#[derive(Debug)]
pub struct TenantEscrow<'a, L: ?Sized> {
    reader: &'a L,
    tenant: u32,
}

impl<L: StateReader + ?Sized> EscrowView for TenantEscrow<'_, L> {
    fn stamp(&self) -> Option<u64> {
        self.reader.escrow_stamp()
    }

    fn free(&self, cap: CapKey, now: Timestamp) -> Option<Free> {
        let (account, held) = self.reader.current_account(self.tenant, cap, now)?;
        let until = held.span().until;
        let next = if until.since_ms(now) <= OPEN_AHEAD_MS {
            self.reader.current_account(self.tenant, cap, until)
        } else {
            None
        };
        let Quote { worth, morning, .. } = held.quote().unwrap_or_default();
        Some(Free {
            worth,
            morning,
            account,
            amount: held.free(),
            unit: held.unit(),
            left: held.left(),
            until,
            next: next.map(|(account, held)| (account, held.free())),
        })
    }
}
