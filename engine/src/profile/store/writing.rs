//! Writes to a shard's committed state. Commands use them only when they can no longer be refused.

use std::borrow::Borrow;
use std::collections::BTreeSet;
use std::sync::Arc;

use crate::budget::escrow::EscrowAccount;
use crate::budget::message::AccountId;
use crate::keys::{Revision, TenantId};
use crate::level::Level;
use crate::profile::state::Profile;
use crate::profile::store::access::{ProfileId, TallyUpdate};
use crate::profile::store::key_table::{KeyEntry, KeyKind};
use crate::profile::store::shard::{ShardState, Tenant};
use crate::profile::store::symbols::FreshTexts;
use crate::time::{Day, Timestamp};

impl ShardState {
    /// Advances log time.
    pub fn advance(&mut self, to: Timestamp) {
        self.log_time = self.log_time.max(to);
        if self.keys_due.is_some_and(|due| due <= to) {
            let tables = self.tenants.iter_mut().flat_map(|tenant| &mut tenant.keys);
            tables
                .filter(|table| table.due().is_some_and(|due| due <= to))
                .for_each(|table| Arc::make_mut(table).expire(to));
            self.find_keys_due();
        }
    }

    /// Stores an entry in one of a tenant's key tables.
    pub fn put_key(&mut self, tenant: &TenantId, kind: KeyKind, entry: KeyEntry) {
        let number = self.number_of(tenant);
        Arc::make_mut(&mut self.tenants[number as usize].keys[kind as usize]).insert(entry);
        self.keys_due = Some(self.keys_due.map_or(entry.until, |due| due.min(entry.until)));
    }

    /// Raises the oldest catalog revision that commands may be decided under.
    pub fn raise_fence(&mut self, to: Revision) {
        self.fence = self.fence.max(to);
    }

    /// Raises the feature level.
    pub fn raise_level(&mut self, to: Level) {
        self.level = self.level.max(to);
    }

    /// Stores a profile, or deletes it if it is empty.
    pub fn put_profile(&mut self, id: &ProfileId, profile: Profile) {
        self.put_profiles([(id, profile)]);
    }

    /// Stores the profiles of one command, and then frees the names and words that they have left unused.
    pub(crate) fn put_profiles(&mut self, profiles: impl IntoIterator<Item = (impl Borrow<ProfileId>, Profile)>) {
        let mut with_unused = BTreeSet::new();
        for (id, profile) in profiles {
            let id = id.borrow();
            if profile.is_empty() && !self.numbers.contains_key(&id.tenant) {
                continue;
            }

            let tenant = self.number_of(&id.tenant);
            let digest = self.share.key.digest(&id.tenant, &id.customer.0);
            self.put_entry(tenant, digest, &id.customer.0, profile);
            with_unused.extend(self.tenants[tenant as usize].symbols.has_unused().then_some(tenant));
        }

        for tenant in with_unused {
            Arc::make_mut(&mut self.tenants[tenant as usize].symbols).free_unused();
        }
    }

    /// Stores an escrow account.
    pub fn put_account(&mut self, id: AccountId, account: EscrowAccount) {
        Arc::make_mut(&mut self.escrow).put(id, account);
    }

    /// Removes an account, and permanently closes its period and all earlier periods of the same cap.
    pub fn forget_account(&mut self, id: AccountId) {
        Arc::make_mut(&mut self.escrow).forget(id);
    }

    /// Assigns symbols to new names.
    pub fn intern(&mut self, tenant: &TenantId, names: &[Arc<str>]) {
        self.add_texts(tenant, &FreshTexts { names: names.to_vec(), words: Vec::new() });
    }

    pub(crate) fn add_texts(&mut self, tenant: &TenantId, fresh: &FreshTexts) {
        let number = self.number_of(tenant);
        Arc::make_mut(&mut self.tenants[number as usize].symbols).add(fresh);
    }

    /// Updates a tenant's tallies.
    pub fn update_tallies(&mut self, tenant: &TenantId, update: &TallyUpdate) {
        let number = self.number_of(tenant);
        let Tenant { evidence, departed, .. } = &mut self.tenants[number as usize];
        match update {
            TallyUpdate::Observation(seen) => Arc::make_mut(evidence).observe(seen),
            TallyUpdate::Contribution(seen) => Arc::make_mut(evidence).try_out(seen),
            TallyUpdate::Departure(part) => departed.add(part, self.log_time),
            TallyUpdate::Upkeep(upkeep) => Arc::make_mut(evidence).keep_up(upkeep, Day::of(self.log_time)),
        }
    }
}
