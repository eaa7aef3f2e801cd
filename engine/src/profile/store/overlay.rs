//! The leader's view of its shard: the committed state, plus the effects of proposed commands that have not committed
//! yet.
//!
//! `apply` is deterministic, so a pending value equals the value that will be committed. The overlay drops a value once
//! the last command that wrote it has committed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::budget::escrow::EscrowAccount;
use crate::budget::message::AccountId;
use crate::keys::{CapKey, Revision, TenantId};
use crate::level::Level;
use crate::model::settings::quotas::ShardTable;
use crate::profile::apply::draft::Writes;
use crate::profile::apply::usage::Allowance;
use crate::profile::apply::{Outcome, Refusal, prepare};
use crate::profile::command::{Position, ShardCommand};
use crate::profile::slots::Share;
use crate::profile::state::Profile;
use crate::profile::store::access::{Due, ProfileId, StateReader, StateWriter, TallyUpdate};
use crate::profile::store::key_table::{KeyEntry, KeyKind};
use crate::profile::store::shard::ShardState;
use crate::profile::store::symbols::Symbols;
use crate::profile::store::usage::Usage;
use crate::time::Timestamp;

/// The number of a pending command, in the order of proposal. One [`Overlay`] never reuses a number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Sequence(pub u64);

/// The values that pending commands have written, on top of a shard's committed state.
#[derive(Clone, Debug, Default)]
pub struct Overlay {
    last: Sequence,
    committed: Sequence,
    log_time: Option<Touched<Timestamp>>,
    fence: Option<Touched<Revision>>,
    level: Option<Touched<Level>>,
    /// Each tenant's use of the profile tables. The use of names and keys is computed on demand.
    usage: BTreeMap<TenantId, Touched<Usage>>,
    keys: BTreeMap<(TenantId, KeyKind), BTreeMap<u64, Touched<KeyEntry>>>,
    /// The changed profiles; `None` for a removed profile.
    profiles: BTreeMap<ProfileId, Touched<Option<Profile>>>,
    /// The changed escrow accounts; `None` for a closed account.
    accounts: BTreeMap<AccountId, Touched<Option<EscrowAccount>>>,
    /// The last pending command that changed an escrow account in a way that decisions can see. Until that command
    /// commits, the committed state's escrow stamp is invalid.
    restocked: Option<Sequence>,
    closed_below: BTreeMap<(u32, CapKey), Touched<u32>>,
    symbols: BTreeMap<TenantId, Touched<Arc<Symbols>>>,
}

/// A value, and the last pending command that wrote it.
#[derive(Clone, Debug)]
struct Touched<T> {
    by: Sequence,
    value: T,
}

/// The log time, writes and outcome of a command, or its refusal.
type Prepared = Result<(Timestamp, Writes, Outcome), Refusal>;

impl Overlay {
    /// Returns an overlay without pending commands.
    pub fn new() -> Self {
        Self::default()
    }

    /// Applies `command` after all pending commands, and returns its sequence number and outcome. A refused command
    /// changes nothing and must not be proposed.
    pub fn apply(&mut self, base: &ShardState, position: Position, command: &ShardCommand) -> (Sequence, Outcome) {
        let view = self.view(base);
        let prepared = prepare(&view, position, command).map(|(draft, outcome)| (draft.now(), draft.finish(), outcome));
        self.push(base, prepared)
    }

    /// Like [`Overlay::apply`], but also refuses a command that needs more room than `allowance` gives. Fills in the
    /// command's [`Caller`](crate::profile::command::trust::Caller), so that replicas record the same visit and evict
    /// the same visitors.
    pub fn apply_within(
        &mut self,
        base: &ShardState,
        position: Position,
        command: &mut ShardCommand,
        allowance: Allowance<'_>,
    ) -> (Sequence, Outcome) {
        command.caller.idle_seconds = allowance.quotas.visitor_idle_seconds;
        let view = self.view(base);
        let checked = prepare(&view, position, command).and_then(|(mut draft, outcome)| {
            if let Some((tenant, priority)) = command.op.growth()
                && let Some(evictions) =
                    allowance.check(tenant, priority, &draft).map_err(|why| priority.refusal(why))?
            {
                draft.evict(tenant, &evictions);
                command.caller.evictions = Some(Box::new(evictions));
            }
            Ok((draft.now(), draft.finish(), outcome))
        });
        self.push(base, checked)
    }

    /// Stores the writes of a prepared command under the next sequence number, unless the command was refused.
    fn push(&mut self, base: &ShardState, prepared: Prepared) -> (Sequence, Outcome) {
        match prepared {
            Ok((now, writes, outcome)) => {
                let sequence = Sequence(self.last.0 + 1);
                writes.commit(&mut OverlayWriter { base, overlay: self, sequence }, now);
                self.last = sequence;
                (sequence, outcome)
            }
            Err(refusal) => (self.last, Outcome::Refused(refusal)),
        }
    }

    /// Returns the view that a decision reads: the committed state overlaid with all pending changes.
    pub fn view<'a>(&'a self, base: &'a ShardState) -> View<'a> {
        View { base, overlay: self }
    }

    /// Drops the values last written by commands up to `through`, which are now in the committed state.
    pub fn commit(&mut self, through: Sequence) {
        self.committed = self.committed.max(through);
        let stays = |by: Sequence| by > through;
        self.log_time = self.log_time.take().filter(|touched| stays(touched.by));
        self.fence = self.fence.take().filter(|touched| stays(touched.by));
        self.level = self.level.take().filter(|touched| stays(touched.by));
        self.usage.retain(|_, touched| stays(touched.by));
        self.keys.retain(|_, keys| {
            keys.retain(|_, touched| stays(touched.by));
            !keys.is_empty()
        });
        self.profiles.retain(|_, touched| stays(touched.by));
        self.accounts.retain(|_, touched| stays(touched.by));
        self.restocked = self.restocked.filter(|by| stays(*by));
        self.closed_below.retain(|_, touched| stays(touched.by));
        self.symbols.retain(|_, touched| stays(touched.by));
    }

    /// Drops all pending changes, after a refusal, a change of leader or a snapshot. Sequence numbers keep rising.
    pub fn clear(&mut self) {
        *self = Overlay { last: self.last, committed: self.last, ..Overlay::default() };
    }

    /// Returns the number of the last command. A reader of the view waits until that command has committed.
    pub fn last(&self) -> Sequence {
        self.last
    }

    /// Returns true if no command is pending.
    pub fn is_empty(&self) -> bool {
        self.committed >= self.last
    }

    /// Returns the last pending command that wrote this profile. An answer that read the profile must wait for that
    /// command.
    pub fn touched_profile(&self, id: &ProfileId) -> Option<Sequence> {
        self.profiles.get(id).map(|touched| touched.by)
    }

    /// Returns the last pending command that wrote any escrow account.
    pub fn touched_escrow(&self) -> Option<Sequence> {
        self.accounts.values().map(|touched| touched.by).max()
    }
}

/// A read-only view of the committed state with all pending changes applied.
#[derive(Clone, Copy, Debug)]
pub struct View<'a> {
    base: &'a ShardState,
    overlay: &'a Overlay,
}

/// Writes one command's changes into the overlay.
struct OverlayWriter<'a> {
    base: &'a ShardState,
    overlay: &'a mut Overlay,
    sequence: Sequence,
}

impl OverlayWriter<'_> {
    fn view(&self) -> View<'_> {
        View { base: self.base, overlay: self.overlay }
    }

    fn symbols_mut(&mut self, tenant: &TenantId) -> &mut Symbols {
        let committed = || Touched { by: self.sequence, value: self.base.symbols(tenant).cloned().unwrap_or_default() };
        let touched = self.overlay.symbols.entry(tenant.clone()).or_insert_with(committed);
        touched.by = self.sequence;
        Arc::make_mut(&mut touched.value)
    }

    fn touch<T>(&self, value: T) -> Touched<T> {
        Touched { by: self.sequence, value }
    }
}

impl<'a> View<'a> {
    /// Returns a tenant's visitors, longest idle first. Visitors that a pending command has changed come last.
    pub(crate) fn idlest(self, tenant: &'a TenantId) -> impl Iterator<Item = (ProfileId, &'a Profile)> {
        let known = self.base.tenant(tenant).map(|tenant| &tenant.visitors);
        let ids = known.into_iter().flatten().map(|(_, id)| ProfileId { tenant: tenant.clone(), customer: id.clone() });
        let committed = ids.filter(move |id| !self.overlay.profiles.contains_key(id));
        let pending = std::iter::once_with(move || {
            let own = self.overlay.profiles.iter().filter(|(id, _)| id.tenant == *tenant);
            let visits = own.filter_map(|(id, touched)| Some((touched.value.as_ref()?.idle_since()?, id)));
            visits.collect::<BTreeSet<_>>().into_iter().map(|(_, id)| id.clone())
        });
        committed.chain(pending.flatten()).filter_map(move |id| self.find_profile(&id).map(|profile| (id, profile)))
    }

    fn find_profile(self, id: &ProfileId) -> Option<&'a Profile> {
        match self.overlay.profiles.get(id) {
            Some(touched) => touched.value.as_ref(),
            None => self.base.profile(id),
        }
    }
}

impl StateReader for View<'_> {
    fn log_time(&self) -> Timestamp {
        self.overlay.log_time.as_ref().map_or(self.base.log_time(), |touched| touched.value)
    }

    fn fence(&self) -> Revision {
        self.overlay.fence.as_ref().map_or(self.base.fence(), |touched| touched.value)
    }

    fn generation(&self) -> u64 {
        self.base.generation()
    }

    fn share(&self) -> &Share {
        self.base.share()
    }

    fn level(&self) -> Level {
        self.overlay.level.as_ref().map_or(self.base.level(), |touched| touched.value)
    }

    fn profile(&self, id: &ProfileId) -> Option<&Profile> {
        self.find_profile(id)
    }

    fn account(&self, id: AccountId) -> Option<&EscrowAccount> {
        match self.overlay.accounts.get(&id) {
            Some(touched) => touched.value.as_ref(),
            None => self.base.account(id),
        }
    }

    fn current_account(&self, tenant: u32, cap: CapKey, now: Timestamp) -> Option<(AccountId, &EscrowAccount)> {
        let touched = self.overlay.accounts.range(AccountId::range_of(tenant, cap)).rev();
        let pending = touched
            .filter_map(|(id, touched)| Some((*id, touched.value.as_ref()?)))
            .find(|(_, account)| account.span().contains(now));
        let base = || {
            let (id, account) = self.base.current_account(tenant, cap, now)?;
            (!self.overlay.accounts.contains_key(&id)).then_some((id, account))
        };
        pending.or_else(base)
    }

    fn escrow_stamp(&self) -> Option<u64> {
        self.base.escrow_stamp().filter(|_| self.overlay.restocked.is_none())
    }

    fn closed_below(&self, tenant: u32, cap: CapKey) -> u32 {
        let touched = self.overlay.closed_below.get(&(tenant, cap));
        touched.map_or_else(|| self.base.closed_below(tenant, cap), |touched| touched.value)
    }

    fn symbols(&self, tenant: &TenantId) -> Option<&Arc<Symbols>> {
        match self.overlay.symbols.get(tenant) {
            Some(touched) => Some(&touched.value),
            None => self.base.symbols(tenant),
        }
    }

    fn usage(&self, tenant: &TenantId) -> Usage {
        let committed = self.base.usage(tenant);
        let mut usage = self.overlay.usage.get(tenant).map_or(committed, |touched| touched.value);
        usage[ShardTable::Names] = self.symbols(tenant).map_or(0, |symbols| symbols.names_in_use());
        for kind in KeyKind::ALL {
            let pending = self.overlay.keys.get(&(tenant.clone(), kind)).map_or(0, BTreeMap::len);
            usage[kind.table()] = committed[kind.table()] + pending as u64;
        }
        usage
    }

    fn key(&self, tenant: &TenantId, kind: KeyKind, digest: u64, now: Timestamp) -> Option<u16> {
        let pending = self.overlay.keys.get(&(tenant.clone(), kind)).and_then(|keys| keys.get(&digest));
        let tag = pending.filter(|touched| now < touched.value.until).map(|touched| touched.value.tag);
        tag.or_else(|| self.base.key(tenant, kind, digest, now))
    }

    fn due(&self, now: Timestamp) -> Due {
        let mut due = self.base.due(now);
        due.profiles.retain(|id| !self.overlay.profiles.contains_key(id));
        due.accounts.retain(|id| !self.overlay.accounts.contains_key(id));
        let is_due = |at: Option<Timestamp>| at.is_some_and(|at| at <= now);
        let profiles = self.overlay.profiles.iter();
        due.profiles.extend(
            profiles
                .filter(|(_, touched)| is_due(touched.value.as_ref().and_then(Profile::due)))
                .map(|(id, _)| id.clone()),
        );
        let accounts = self.overlay.accounts.iter();
        due.accounts.extend(
            accounts
                .filter(|(_, touched)| is_due(touched.value.as_ref().and_then(EscrowAccount::due)))
                .map(|(id, _)| *id),
        );
        due
    }
}

impl StateWriter for OverlayWriter<'_> {
    fn advance(&mut self, to: Timestamp) {
        self.overlay.log_time = Some(self.touch(self.view().log_time().max(to)));
    }

    fn raise_fence(&mut self, to: Revision) {
        self.overlay.fence = Some(self.touch(self.view().fence().max(to)));
    }

    fn raise_level(&mut self, to: Level) {
        self.overlay.level = Some(self.touch(self.view().level().max(to)));
    }

    fn put_profile(&mut self, id: &ProfileId, profile: Profile) {
        let replaced = self.overlay.profiles.remove(id);
        let old = replaced.as_ref().map_or_else(|| self.base.profile(id), |touched| touched.value.as_ref());
        let usage = self
            .overlay
            .usage
            .entry(id.tenant.clone())
            .or_insert_with(|| Touched { by: self.sequence, value: self.base.usage(&id.tenant) });
        usage.by = self.sequence;
        usage.value.replace(&id.customer.0, old, &profile);
        if !profile.has_symbols_of(old) {
            self.symbols_mut(&id.tenant).replace_uses(old, &profile);
        }
        let value = (!profile.is_empty()).then_some(profile);
        let touched = self.touch(value);
        self.overlay.profiles.insert(id.clone(), touched);
    }

    fn put_account(&mut self, id: AccountId, account: EscrowAccount) {
        if self.view().account(id).map(EscrowAccount::standing) != Some(account.standing()) {
            self.overlay.restocked = Some(self.sequence);
        }
        let touched = self.touch(Some(account));
        self.overlay.accounts.insert(id, touched);
    }

    fn forget_account(&mut self, id: AccountId) {
        self.overlay.restocked = Some(self.sequence);
        let removed = self.touch(None);
        self.overlay.accounts.insert(id, removed);
        let below = self.view().closed_below(id.tenant, id.cap).max(id.ordinal.saturating_add(1));
        let touched = self.touch(below);
        self.overlay.closed_below.insert((id.tenant, id.cap), touched);
    }

    fn intern(&mut self, tenant: &TenantId, names: &[Arc<str>]) {
        let symbols = self.symbols_mut(tenant);
        for name in names {
            symbols.intern(name);
        }
    }

    fn put_key(&mut self, tenant: &TenantId, kind: KeyKind, entry: KeyEntry) {
        let touched = self.touch(entry);
        self.overlay.keys.entry((tenant.clone(), kind)).or_default().insert(entry.digest, touched);
    }

    /// Does nothing: no command reads evidence, and only committed evidence is published.
    fn update_tallies(&mut self, _: &TenantId, _: &TallyUpdate) {}
}
