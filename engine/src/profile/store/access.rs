//! The interface through which commands read a shard. The committed state and the leader's pending view both
//! implement it, and the same `apply` runs on both.

use std::borrow::Cow;
use std::sync::Arc;

use crate::budget::escrow::EscrowAccount;
use crate::budget::message::{AccountId, UnitKind};
use crate::budget::worth::Quote;
use crate::keys::{CapKey, CustomerId, Revision, TenantId};
use crate::level::Level;
use crate::limits::OPEN_AHEAD_MS;
use crate::profile::command::table::ProfileTable;
use crate::profile::slots::Share;
use crate::profile::state::Profile;
use crate::profile::state::view::{EscrowView, Free, Subject};
use crate::profile::store::key_table::KeyKind;
use crate::profile::store::symbols::Symbols;
use crate::profile::store::usage::Usage;
use crate::profile::tallies::evidence::{Observation, Upkeep};
use crate::profile::tallies::experiments::Participation;
use crate::profile::tallies::strata::Contribution;
use crate::time::Timestamp;

/// The id of a profile: its tenant and customer.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ProfileId {
    /// The id of the tenant.
    pub tenant: TenantId,
    /// The id of the customer.
    pub customer: CustomerId,
}

/// The profiles and escrow accounts that have data to expire.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Due {
    /// The profiles that have expired data.
    pub profiles: Vec<ProfileId>,
    /// The escrow accounts whose period has ended, or whose spent units have left a rolling window.
    pub accounts: Vec<AccountId>,
}

/// Read access to a shard's state.
pub trait StateReader {
    /// Returns the log time: the latest `now` of any applied command.
    fn log_time(&self) -> Timestamp;
    /// Returns the fence: the oldest catalog revision that commands may be decided under.
    fn fence(&self) -> Revision;
    /// Returns the number of times the shard was restarted after a permanent loss of its majority.
    fn generation(&self) -> u64;
    /// Returns the feature level that commands are applied at.
    fn level(&self) -> Level;
    /// Returns the hash slots that the shard holds.
    fn share(&self) -> &Share;
    /// Returns a profile; `None` for an unknown customer. Each call unpacks a profile that the shard has not opened.
    fn profile(&self, id: &ProfileId) -> Option<Cow<'_, Profile>>;
    /// Brings the profiles of a table's customers into the processor's cache. This changes no result.
    fn prefetch(&self, table: &ProfileTable);
    /// Returns an escrow account by id.
    fn account(&self, id: AccountId) -> Option<&EscrowAccount>;
    /// Returns the account of a global cap whose period contains `now`.
    fn current_account(&self, tenant: u32, cap: CapKey, now: Timestamp) -> Option<(AccountId, &EscrowAccount)>;
    /// Returns the ids of a cap's accounts, in no particular order.
    fn accounts_of(&self, tenant: u32, cap: CapKey) -> Vec<AccountId>;
    /// Returns a hash of the state of all escrow accounts; see [`EscrowView::stamp`]. O(1).
    fn escrow_stamp(&self) -> Option<u64>;
    /// Returns the ordinal below which all accounts of a cap are permanently closed.
    fn closed_below(&self, tenant: u32, cap: CapKey) -> u32;
    /// Returns the names of a tenant's attributes, columns and segments.
    fn symbols(&self, tenant: &TenantId) -> Option<&Arc<Symbols>>;
    /// Returns the entries or bytes that a tenant uses in each of the shard's tables. O(1).
    fn usage(&self, tenant: &TenantId) -> Usage;
    /// Returns the 16-bit tag stored under `digest` in a key table; `None` if the entry is missing or has expired.
    fn key(&self, tenant: &TenantId, kind: KeyKind, digest: u64, now: Timestamp) -> Option<u16>;
    /// Returns the profiles and escrow accounts that have data to expire at `now`. O(due).
    fn due(&self, now: Timestamp) -> Due;

    /// Returns a tenant's escrow accounts, as a decision reads them.
    fn escrow(&self, tenant: u32) -> TenantEscrow<'_, Self> {
        TenantEscrow { reader: self, tenant }
    }

    /// Returns the names of a tenant, which are empty for an unknown one.
    fn names_of(&self, tenant: &TenantId) -> &Symbols {
        static NO_NAMES: std::sync::LazyLock<Symbols> = std::sync::LazyLock::new(Symbols::default);
        self.symbols(tenant).map_or(&*NO_NAMES, Arc::as_ref)
    }

    /// Returns the customer's profile and the tenant's symbol table.
    fn load(&self, id: &ProfileId) -> Loaded<'_> {
        Loaded { profile: self.profile(id), symbols: self.names_of(&id.tenant) }
    }
}

/// A customer's profile, unpacked if necessary, with the names of its symbols.
#[derive(Debug)]
pub struct Loaded<'a> {
    profile: Option<Cow<'a, Profile>>,
    symbols: &'a Symbols,
}

impl Loaded<'_> {
    /// Returns the customer, as a decision reads them.
    pub fn subject(&self) -> Subject<'_> {
        Subject { profile: self.profile.as_deref(), symbols: self.symbols }
    }
}

/// A change to a tenant's counters for learning and experiments.
#[derive(Clone, Debug)]
pub enum TallyUpdate {
    /// Counts an impression or a positive outcome as evidence for learning.
    Observation(Observation),
    /// Counts a customer of an experiment for uplift.
    Contribution(Contribution),
    /// Adds a visitor whose history has expired to the sums of an experiment.
    Departure(Participation),
    /// Ages, weights or drops evidence.
    Upkeep(Box<Upkeep>),
}

/// A read-only view of one tenant's escrow accounts in a shard.
#[derive(Debug)]
pub struct TenantEscrow<'a, L: ?Sized> {
    reader: &'a L,
    tenant: u32,
}

impl<L: StateReader + ?Sized> EscrowView for TenantEscrow<'_, L> {
    fn stamp(&self) -> Option<u64> {
        self.reader.escrow_stamp()
    }

    /// It names the tenant, so that a stored plan finds the account later.
    fn placeholder(&self, cap: CapKey) -> AccountId {
        AccountId { tenant: self.tenant, ..AccountId::nowhere(cap) }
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
        // A decision takes no unit for a redemption. It asks only whether any shard may have one.
        let unsold = || if held.is_sold_out() { 0 } else { u64::MAX };
        Some(Free {
            worth,
            morning,
            account,
            amount: held.free(),
            unit: held.unit(),
            left: held.left().or((held.kind() == UnitKind::Redemption).then(unsold)),
            until,
            next: next.map(|(account, held)| (account, held.free())),
        })
    }
}
