//! The working copy of a command: changes are collected here, and stored together once the command cannot be refused.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::budget::escrow::EscrowAccount;
use crate::budget::message::AccountId;
use crate::keys::{Revision, TenantId};
use crate::level::Level;
use crate::profile::apply::Refusal;
use crate::profile::command::TakeAccount;
use crate::profile::command::trust::Trust;
use crate::profile::state::Profile;
use crate::profile::store::access::{ProfileId, StateReader, TallyUpdate};
use crate::profile::store::key_table::{KeyEntry, KeyKind};
use crate::profile::store::shard::ShardState;
use crate::time::Timestamp;

/// The changes that a command is about to make.
#[derive(Debug)]
pub(crate) struct Draft<'a, L> {
    reader: &'a L,
    pub(crate) writes: Writes,
    /// The trust level of the call that the command serves.
    pub(crate) trust: Trust,
}

/// The writes of one command, detached from the state that the command read.
#[derive(Clone, Debug, Default)]
pub(crate) struct Writes {
    /// Log time of the command.
    pub(crate) now: Timestamp,
    pub(crate) profiles: Vec<(ProfileId, Profile)>,
    pub(crate) accounts: BTreeMap<AccountId, EscrowAccount>,
    pub(crate) forgotten: Vec<AccountId>,
    pub(crate) keys: Vec<(TenantId, KeyKind, KeyEntry)>,
    pub(crate) names: Option<(TenantId, Vec<Arc<str>>)>,
    pub(crate) tallies: Vec<(TenantId, TallyUpdate)>,
    pub(crate) fence: Option<Revision>,
    pub(crate) level: Option<Level>,
}

impl<'a, L: StateReader> Draft<'a, L> {
    pub(crate) fn new(reader: &'a L, now: Timestamp) -> Self {
        Draft { reader, writes: Writes { now, ..Writes::default() }, trust: Trust::default() }
    }

    pub(crate) fn reader(&self) -> &'a L {
        self.reader
    }

    /// Log time of the command.
    pub(crate) fn now(&self) -> Timestamp {
        self.writes.now
    }

    pub(crate) fn finish(self) -> Writes {
        self.writes
    }

    /// Returns a copy of a profile without its expired data, or an empty profile for an unknown customer.
    pub(crate) fn open_profile(&mut self, id: &ProfileId) -> Profile {
        let mut profile = self.reader.profile(id).cloned().unwrap_or_default();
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
        profile.make_room(self.now());
        profile.tidy();
        self.writes.profiles.push((id, profile));
    }

    pub(crate) fn tally(&mut self, tenant: &TenantId, updates: impl IntoIterator<Item = TallyUpdate>) {
        self.writes.tallies.extend(updates.into_iter().map(|update| (tenant.clone(), update)));
    }

    /// Returns an escrow account, advanced to the command's time; `None` if the shard does not have it.
    pub(crate) fn account(&mut self, id: AccountId) -> Option<&mut EscrowAccount> {
        if !self.writes.accounts.contains_key(&id) {
            let mut account = self.reader.account(id)?.clone();
            account.advance_time(self.now());
            self.writes.accounts.insert(id, account);
        }
        self.writes.accounts.get_mut(&id)
    }

    pub(crate) fn open_account(&mut self, id: AccountId, account: EscrowAccount) {
        self.writes.accounts.insert(id, account);
    }

    pub(crate) fn forget_account(&mut self, id: AccountId) {
        self.writes.accounts.remove(&id);
        self.writes.forgotten.push(id);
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

impl Writes {
    /// Applies all writes to `state`, and advances its log time.
    pub(crate) fn commit(self, state: &mut ShardState) {
        state.advance(self.now);
        if let Some(fence) = self.fence {
            state.raise_fence(fence);
        }
        if let Some(level) = self.level {
            state.raise_level(level);
        }
        if let Some((tenant, names)) = &self.names {
            state.intern(tenant, names);
        }
        for (tenant, kind, entry) in self.keys {
            state.put_key(&tenant, kind, entry);
        }
        for (id, profile) in self.profiles {
            state.put_profile(&id, profile);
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
    }
}
