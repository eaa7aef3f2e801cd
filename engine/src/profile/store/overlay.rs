//! The leader's view of its shard: the committed state, plus the effects of proposed commands that have not committed
//! yet.
//!
//! The overlay keeps the writes of each pending command. When the command commits, those writes move to the committed
//! state, so the leader runs a command only once. `apply` is deterministic, so followers reach the same state.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use hashbrown::HashMap;

use crate::budget::escrow::EscrowAccount;
use crate::budget::message::AccountId;
use crate::keys::{CapKey, OfferKey, Revision, TenantId};
use crate::level::Level;
use crate::limits::FACT_BYTES_MAX;
use crate::model::settings::quotas::ShardTable;
use crate::profile::apply::draft::Writes;
use crate::profile::apply::usage::Allowance;
use crate::profile::apply::{Outcome, Refusal, prepare};
use crate::profile::command::planning::Plan;
use crate::profile::command::table::ProfileTable;
use crate::profile::command::{Position, ShardCommand};
use crate::profile::records::LogRecord;
use crate::profile::slots::Share;
use crate::profile::state::Profile;
use crate::profile::store::access::{Due, ProfileId, StateReader};
use crate::profile::store::key_table::{KeyEntry, KeyKind};
use crate::profile::store::shard::ShardState;
use crate::profile::store::symbols::Symbols;
use crate::profile::store::usage::Usage;
use crate::time::Timestamp;

/// Maximum weight of the pending profiles that later commands have replaced, in bytes.
const REPLACED_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The number of a pending command, in the order of proposal. One [`Overlay`] never reuses a number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Sequence(pub u64);

/// The values that pending commands have written, on top of a shard's committed state.
#[derive(Clone, Debug, Default)]
pub struct Overlay {
    last: Sequence,
    /// The writes of the pending commands, oldest first. The newest has the number `last`.
    pending: VecDeque<Box<Writes>>,
    /// The weight of the pending profiles that a later command has replaced, by the command that wrote them.
    replaced: BTreeMap<Sequence, usize>,
    /// The sum of `replaced`.
    replaced_bytes: usize,
    /// True if a replaced profile was dropped to save memory, so that `pending` cannot be committed.
    is_incomplete: bool,
    log_time: Option<Touched<Timestamp>>,
    fence: Option<Touched<Revision>>,
    level: Option<Touched<Level>>,
    /// Each tenant's use of the profile tables. The use of names and keys is computed on demand.
    usage: BTreeMap<TenantId, Touched<Usage>>,
    keys: BTreeMap<(TenantId, KeyKind), BTreeMap<u64, Touched<KeyEntry>>>,
    /// The changed profiles, each with its index in the writes of the last command that changed it. No result may
    /// depend on their order.
    profiles: HashMap<ProfileId, Touched<usize>>,
    /// The changed escrow accounts; `None` for a closed account.
    accounts: BTreeMap<AccountId, Touched<Option<EscrowAccount>>>,
    /// The last pending command that changed an escrow account in a way that decisions can see. Until that command
    /// commits, the committed state's escrow stamp is invalid.
    restocked: Option<Sequence>,
    closed_below: BTreeMap<(u32, CapKey), Touched<u32>>,
    symbols: BTreeMap<TenantId, Touched<Arc<Symbols>>>,
}

/// A value, and the last pending command that wrote it.
#[derive(Clone, Copy, Debug)]
struct Touched<T> {
    by: Sequence,
    value: T,
}

/// The writes and the outcome of a command, or its refusal.
type Prepared = Result<(Box<Writes>, Outcome), Refusal>;

/// A command that has run, and that the overlay does not have yet.
#[derive(Debug)]
pub struct Trial(Prepared);

impl Trial {
    /// Returns the accounts that had no unit for one of the command's facts, each with its offer.
    pub fn lacking(&self) -> &[(OfferKey, AccountId)] {
        self.0.as_ref().map_or(&[], |(writes, _)| &writes.lacking)
    }

    /// Returns the plans that the command took from stored facts.
    pub fn assumed_plans(&self) -> &[Plan] {
        self.0.as_ref().map_or(&[], |(writes, _)| &writes.assumed_plans)
    }

    /// Returns the accounts that the ledger must hear of as soon as the command has committed.
    pub fn urgent(&self) -> &[AccountId] {
        self.0.as_ref().map_or(&[], |(writes, _)| &writes.urgent)
    }
}

impl Overlay {
    /// Returns an overlay without pending commands.
    pub fn new() -> Self {
        Self::default()
    }

    /// Applies `command` after all pending commands, and returns its sequence number and outcome. A refused command
    /// changes nothing and must not be proposed.
    pub fn apply(&mut self, base: &ShardState, position: Position, command: &ShardCommand) -> (Sequence, Outcome) {
        let view = self.view(base);
        let prepared = prepare(&view, position, command).map(|(draft, outcome)| (draft.finish(), outcome));
        self.push(base, prepared)
    }

    /// Runs `command` after all pending commands, and refuses it if it needs more room than `allowance` gives. Fills in the
    /// command's [`Caller`](crate::profile::command::trust::Caller), so that replicas record the same visit and evict
    /// the same visitors.
    pub fn try_within(
        &self,
        base: &ShardState,
        position: Position,
        command: &mut ShardCommand,
        allowance: Allowance<'_>,
    ) -> Trial {
        command.caller.evictions = None;
        command.caller.idle_seconds = allowance.quotas.visitor_idle_seconds;
        command.caller.outcome_seconds = allowance.outcome_seconds;
        command.caller.enrollment_seconds = allowance.enrollment_seconds(&command.op);
        command.caller.zone_attribute = allowance.zone_attribute;
        command.caller.fact_bytes = Some(allowance.quotas.fact_bytes).filter(|bytes| *bytes != FACT_BYTES_MAX);
        let view = self.view(base);
        let checked = prepare(&view, position, command).and_then(|(mut draft, outcome)| {
            if let Some((tenant, priority)) = command.op.growth()
                && let Some(evictions) =
                    allowance.check(&command.op, tenant, priority, &draft).map_err(|why| priority.refusal(why))?
            {
                draft.evict(tenant, &evictions);
                command.caller.evictions = Some(Box::new(evictions));
            }
            Ok((draft.finish(), outcome))
        });
        Trial(checked)
    }

    /// Like [`Overlay::apply`], for the command that was tried last.
    pub fn accept(&mut self, base: &ShardState, trial: Trial) -> (Sequence, Outcome) {
        self.push(base, trial.0)
    }

    /// Stores the writes of a prepared command under the next sequence number, unless the command was refused.
    fn push(&mut self, base: &ShardState, prepared: Prepared) -> (Sequence, Outcome) {
        match prepared {
            Ok((writes, outcome)) => {
                self.last.0 += 1;
                self.pending.push_back(writes);
                for place in self.index_profiles(base) {
                    self.note_replaced(&place);
                }
                self.index_rest(base);
                (self.last, outcome)
            }
            Err(refusal) => (self.last, Outcome::Refused(refusal)),
        }
    }

    /// Makes the names and profiles of the newest pending command visible. Returns the places of the pending profiles
    /// that the command replaces.
    fn index_profiles(&mut self, base: &ShardState) -> Vec<Touched<usize>> {
        let Overlay { last, pending, profiles, usage, symbols, .. } = self;
        let (mut places, Some(writes)) = (Vec::new(), pending.back()) else { return Vec::new() };
        if let Some((tenant, fresh)) = writes.texts.as_deref() {
            symbols_mut(symbols, base, tenant, *last).add(fresh);
        }
        for (index, (id, profile)) in writes.profiles.iter().enumerate() {
            let replaced = profiles.insert(id.clone(), Touched { by: *last, value: index });
            let stored = replaced
                .as_ref()
                .map_or_else(|| base.profile(id), |place| written(pending, *last, place).map(Cow::Borrowed));
            let old = stored.as_deref();
            places.extend(replaced);
            let committed = || Touched { by: *last, value: profile_usage(base, &id.tenant) };
            let usage = usage.entry(id.tenant.clone()).or_insert_with(committed);
            usage.by = *last;
            usage.value.replace(&id.customer.0, old, profile);
            if !profile.has_symbols_of(old) {
                symbols_mut(symbols, base, &id.tenant, *last).replace_uses(old, profile);
            }
        }

        for touched in symbols.values_mut().filter(|touched| touched.value.has_unused()) {
            Arc::make_mut(&mut touched.value).free_unused();
        }
        places
    }

    /// Counts a replaced profile. Drops it if there are too many, as in a burst of calls about one large profile.
    fn note_replaced(&mut self, place: &Touched<usize>) {
        let index = index_of(&self.pending, self.last, place.by);
        let (_, profile) = &mut self.pending[index].profiles[place.value];
        if self.is_incomplete || self.replaced_bytes + profile.weight() > REPLACED_BYTES_MAX {
            (*profile, self.is_incomplete) = (Profile::default(), true);
        } else {
            self.replaced_bytes += profile.weight();
            *self.replaced.entry(place.by).or_default() += profile.weight();
        }
    }

    /// Makes the other writes of the newest pending command visible, except tallies, which no command reads.
    fn index_rest(&mut self, base: &ShardState) {
        let (by, Some(writes)) = (self.last, self.pending.back()) else { return };
        self.log_time = Some(Touched { by, value: writes.now });
        if let Some(fence) = writes.fence {
            self.fence = Some(Touched { by, value: self.view(base).fence().max(fence) });
        }
        if let Some(level) = writes.level {
            self.level = Some(Touched { by, value: self.view(base).level().max(level) });
        }
        for (tenant, kind, entry) in &writes.keys {
            self.keys.entry((tenant.clone(), *kind)).or_default().insert(entry.digest, Touched { by, value: *entry });
        }
        for (id, account) in &writes.accounts {
            if self.view(base).account(*id).map(EscrowAccount::standing) != Some(account.standing()) {
                self.restocked = Some(by);
            }
            self.accounts.insert(*id, Touched { by, value: Some(account.clone()) });
        }
        for id in &writes.forgotten {
            self.restocked = Some(by);
            self.accounts.insert(*id, Touched { by, value: None });
            let below = self.view(base).closed_below(id.tenant, id.cap).max(id.ordinal.saturating_add(1));
            self.closed_below.insert((id.tenant, id.cap), Touched { by, value: below });
        }
    }

    /// Returns the profiles that pending commands have changed; `None` for a removed profile.
    fn changed_profiles(&self) -> impl Iterator<Item = (&ProfileId, Option<&Profile>)> {
        self.profiles.iter().map(|(id, place)| (id, written(&self.pending, self.last, place)))
    }

    /// Returns the view that a decision reads: the committed state overlaid with all pending changes.
    pub fn view<'a>(&'a self, base: &'a ShardState) -> View<'a> {
        View { base, overlay: self }
    }

    /// Returns true if [`Overlay::commit`] may be called. Otherwise, committed commands must run again on the committed
    /// state, and the overlay must be cleared.
    pub fn can_commit(&self) -> bool {
        !self.is_incomplete
    }

    /// Returns a copy that holds no profile except `id`, for use with [`ShardState::excerpt`].
    #[must_use]
    pub fn excerpt(&self, id: &ProfileId) -> Self {
        let mut copy = Overlay {
            pending: VecDeque::new(),
            replaced: BTreeMap::new(),
            is_incomplete: true,
            profiles: HashMap::new(),
            usage: self.usage.clone(),
            keys: self.keys.clone(),
            accounts: self.accounts.clone(),
            closed_below: self.closed_below.clone(),
            symbols: self.symbols.clone(),
            ..*self
        };
        if let Some(place) = self.profiles.get(id) {
            let profile = written(&self.pending, self.last, place).cloned().unwrap_or_default();
            copy.pending.push_back(Box::new(Writes { profiles: [(id.clone(), profile)].into(), ..Writes::default() }));
            copy.profiles.insert(id.clone(), Touched { by: self.last, value: 0 });
        }
        copy
    }

    /// Moves the writes of the pending commands up to `through` to `base`, because those commands have committed. `base`
    /// must not have changed in any other way since the oldest of them was applied. `before_each` gets the state
    /// before each command. Returns the commands' records for the decision log.
    pub fn commit(
        &mut self,
        base: &mut ShardState,
        through: Sequence,
        mut before_each: impl FnMut(&ShardState),
    ) -> Vec<LogRecord> {
        assert!(self.can_commit(), "the overlay lacks some writes; report this as a bug");
        let committed = self.pending.len().saturating_sub(self.last.0.saturating_sub(through.0) as usize);
        let mut records = Vec::with_capacity(committed);
        for writes in self.pending.drain(..committed) {
            before_each(base);
            writes.commit(base, &mut records);
        }
        let stays = |by: Sequence| by > through;
        self.replaced.retain(|by, _| stays(*by));
        self.replaced_bytes = self.replaced.values().sum();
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
        records
    }

    /// Drops all pending changes, after a refusal, a change of leader or a snapshot. Sequence numbers keep rising.
    pub fn clear(&mut self) {
        *self = Overlay { last: self.last, ..Overlay::default() };
    }

    /// Returns the number of the last command. A reader of the view waits until that command has committed.
    pub fn last(&self) -> Sequence {
        self.last
    }

    /// Returns true if no command is pending.
    pub fn is_empty(&self) -> bool {
        self.pending.is_empty()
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

/// Returns the index of the command `by` in the pending writes, which end with the command `last`.
fn index_of(pending: &VecDeque<Box<Writes>>, last: Sequence, by: Sequence) -> usize {
    pending.len() - 1 - (last.0 - by.0) as usize
}

/// Returns the profile at a place in the pending writes; `None` if that write removes the profile.
fn written<'a>(pending: &'a VecDeque<Box<Writes>>, last: Sequence, place: &Touched<usize>) -> Option<&'a Profile> {
    let (_, profile) = &pending[index_of(pending, last, place.by)].profiles[place.value];
    (!profile.is_empty()).then_some(profile)
}

/// Returns the room that a tenant's committed profiles take, without their names and words.
fn profile_usage(base: &ShardState, tenant: &TenantId) -> Usage {
    base.tenant(tenant).map(|tenant| tenant.usage).unwrap_or_default()
}

/// Returns the pending names and words of a tenant, for the command `by` to change.
fn symbols_mut<'a>(
    pending: &'a mut BTreeMap<TenantId, Touched<Arc<Symbols>>>,
    base: &ShardState,
    tenant: &TenantId,
    by: Sequence,
) -> &'a mut Symbols {
    let committed = || Touched { by, value: base.symbols(tenant).cloned().unwrap_or_default() };
    let touched = pending.entry(tenant.clone()).or_insert_with(committed);
    touched.by = by;
    Arc::make_mut(&mut touched.value)
}

/// A read-only view of the committed state with all pending changes applied.
#[derive(Clone, Copy, Debug)]
pub struct View<'a> {
    base: &'a ShardState,
    overlay: &'a Overlay,
}

impl<'a> View<'a> {
    /// Returns a tenant's visitors, longest idle first. Visitors that a pending command has changed come last.
    pub(crate) fn idlest(self, tenant: &'a TenantId) -> impl Iterator<Item = (ProfileId, Cow<'a, Profile>)> {
        let known = self.base.tenant(tenant).map(|tenant| &tenant.visitors);
        let ids = known.into_iter().flatten().map(|(_, id)| ProfileId { tenant: tenant.clone(), customer: id.clone() });
        let committed = ids.filter(move |id| !self.overlay.profiles.contains_key(id));
        let pending = std::iter::once_with(move || {
            let own = self.overlay.changed_profiles().filter(|(id, _)| id.tenant == *tenant);
            let visits = own.filter_map(|(id, profile)| Some((profile?.idle_since()?, id)));
            visits.collect::<BTreeSet<_>>().into_iter().map(|(_, id)| id.clone())
        });
        committed.chain(pending.flatten()).filter_map(move |id| self.find_profile(&id).map(|profile| (id, profile)))
    }

    fn find_profile(self, id: &ProfileId) -> Option<Cow<'a, Profile>> {
        match self.overlay.profiles.get(id) {
            Some(place) => written(&self.overlay.pending, self.overlay.last, place).map(Cow::Borrowed),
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

    fn profile(&self, id: &ProfileId) -> Option<Cow<'_, Profile>> {
        self.find_profile(id)
    }

    fn prefetch(&self, table: &ProfileTable) {
        self.base.prefetch(table);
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

    fn accounts_of(&self, tenant: u32, cap: CapKey) -> Vec<AccountId> {
        let mut ids = self.base.accounts_of(tenant, cap);
        ids.retain(|id| !self.overlay.accounts.contains_key(id));

        let touched = self.overlay.accounts.range(AccountId::range_of(tenant, cap));
        ids.extend(touched.filter(|(_, touched)| touched.value.is_some()).map(|(id, _)| *id));
        ids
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
        let pending = self.overlay.usage.get(tenant).map(|touched| touched.value);
        let mut usage = pending.unwrap_or_else(|| profile_usage(self.base, tenant));
        usage.add_texts(self.names_of(tenant));
        usage[ShardTable::ReportBytes] = committed[ShardTable::ReportBytes];
        for kind in KeyKind::ALL {
            let pending = self.overlay.keys.get(&(tenant.clone(), kind)).map_or(0, BTreeMap::len);
            let stored = self.base.tenant(tenant).map_or(0, |tenant| tenant.keys[kind as usize].len());
            usage[kind.table()] += stored + pending as u64;
        }
        usage
    }

    fn key(&self, tenant: &TenantId, kind: KeyKind, digest: u64, now: Timestamp) -> Option<u16> {
        let pending = self.overlay.keys.get(&(tenant.clone(), kind)).and_then(|keys| keys.get(&digest));
        let stored = || self.base.key(tenant, kind, digest, now);
        match pending {
            // A key that is written again keeps its latest expiry.
            Some(Touched { value, .. }) => (now < value.until || stored().is_some()).then_some(value.tag),
            None => stored(),
        }
    }

    fn due(&self, now: Timestamp) -> Due {
        let mut due = self.base.due(now);
        due.profiles.retain(|id| !self.overlay.profiles.contains_key(id));
        due.accounts.retain(|id| !self.overlay.accounts.contains_key(id));
        let is_due = |at: Option<Timestamp>| at.is_some_and(|at| at <= now);
        let profiles = self.overlay.changed_profiles().filter(|(_, profile)| is_due(profile.and_then(Profile::due)));
        due.profiles.extend(profiles.map(|(id, _)| id.clone()));
        // Released units go back to the ledger in this order, which must be that of the followers.
        due.profiles.sort_unstable();
        let accounts = self.overlay.accounts.iter();
        due.accounts.extend(
            accounts
                .filter(|(_, touched)| is_due(touched.value.as_ref().and_then(EscrowAccount::due)))
                .map(|(id, _)| *id),
        );
        due
    }
}
