//! The committed state of one shard.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::sync::Arc;

use hashbrown::HashTable;
use immutable_chunkmap::set::Set;

use crate::budget::escrow::{EscrowAccount, EscrowReport};
use crate::budget::message::AccountId;
use crate::keys::{CapKey, CustomerId, Revision, TenantId};
use crate::level::Level;
use crate::model::settings::quotas::ShardTable;
use crate::profile::apply::Refusal;
use crate::profile::records::report::ReportTable;
use crate::profile::records::state::LogState;
use crate::profile::slots::{Share, Slot, SlotKey, Slots};
use crate::profile::state::suppression::{hashed_id, parse_hashed_id};
use crate::profile::state::{InteractionHistory, Profile};
use crate::profile::store::access::{Due, ProfileId, StateReader};
use crate::profile::store::escrow::Escrow;
use crate::profile::store::key_table::{KeyKind, KeyTable};
use crate::profile::store::parcel::Parcels;
use crate::profile::store::read_page;
use crate::profile::store::symbols::Symbols;
use crate::profile::store::usage::Usage;
use crate::profile::tallies::departed::Departed;
use crate::profile::tallies::evidence::Evidence;
use crate::time::Timestamp;

/// A shard's committed state. A clone is O(slots). Equal command sequences give equal encoded bytes.
#[derive(Clone, Debug)]
pub struct ShardState {
    pub(crate) log_time: Timestamp,
    pub(crate) fence: Revision,
    pub(crate) generation: u64,
    pub(crate) level: Level,
    /// The tenants, indexed by the number that profiles refer to. The list only grows.
    pub(crate) tenants: Vec<Tenant>,
    pub(crate) numbers: BTreeMap<TenantId, u32>,
    pub(crate) escrow: Arc<Escrow>,
    pub(crate) share: Share,
    pub(crate) parcels: Parcels,
    pub(crate) log: LogState,
    /// The profiles, by slot. Clones share chunks and profiles. A write copies only the table of the chunk that it changes.
    chunks: BTreeMap<Slot, Arc<Chunk>>,
    /// The earliest expiry time in each chunk that has one.
    chunks_due: BTreeSet<(Timestamp, Slot)>,
    /// The earliest time at which an entry expires in any tenant's tables of idempotency keys and erasures.
    pub(super) keys_due: Option<Timestamp>,
    profiles: u64,
    /// The profiles that are part of an unfinished merge, as (tenant number, customer id).
    merging: BTreeSet<(u32, Box<str>)>,
}

/// A shard's data for one tenant, other than profiles.
#[derive(Clone, Debug)]
pub(crate) struct Tenant {
    pub(crate) id: TenantId,
    pub(crate) symbols: Arc<Symbols>,
    pub(crate) evidence: Arc<Evidence>,
    /// The tenant's key tables, indexed by [`KeyKind`].
    pub(crate) keys: [Arc<KeyTable>; KeyKind::ALL.len()],
    /// The room that the tenant's profiles take in each table.
    usage: Usage,
    /// The tenant's visitors, sorted by last visit. Excludes visitors who have only opt-outs.
    pub(crate) visitors: Set<(Timestamp, CustomerId), 64>,
    pub(crate) departed: Departed,
    pub(crate) report: ReportTable,
}

/// The profiles of one slot.
#[derive(Clone, Debug, Default)]
struct Chunk {
    /// The profiles, by hash of tenant and customer. No result may depend on the iteration order.
    table: HashTable<Arc<Entry>>,
    /// The number of profiles with data that expires, by expiry time and hash.
    due: BTreeMap<(Timestamp, u64), u32>,
}

/// One profile in its chunk.
#[derive(Clone, Debug)]
pub(crate) struct Entry {
    pub(crate) tenant: u32,
    /// The customer's id, or a [`hashed_id`] if the profile is a suppression.
    pub(crate) customer: Box<str>,
    pub(crate) profile: Profile,
}

impl Entry {
    fn new(tenant: u32, digest: u64, customer: &str, profile: Profile) -> Self {
        let customer = if profile.is_suppression() { hashed_id(digest).into() } else { customer.into() };
        Entry { tenant, customer, profile }
    }

    /// Returns the keyed hash of the customer's id.
    pub(crate) fn digest(&self, key: &SlotKey, tenant: &TenantId) -> u64 {
        let stored = parse_hashed_id(&self.customer).filter(|_| self.profile.is_suppression());
        stored.unwrap_or_else(|| key.digest(tenant, &self.customer))
    }

    fn hash(&self, key: &SlotKey, tenants: &[Tenant]) -> u64 {
        locate(self.digest(key, &tenants[self.tenant as usize].id)).1
    }

    /// Returns true if this entry of `tenant` belongs to `customer`, whose keyed hash is `digest`.
    fn is(&self, key: &SlotKey, tenant: &TenantId, digest: u64, customer: &str) -> bool {
        match parse_hashed_id(&self.customer) {
            Some(_) => self.digest(key, tenant) == digest,
            None => &*self.customer == customer,
        }
    }
}

impl Default for ShardState {
    fn default() -> Self {
        Self::holding(SlotKey::default(), Slots::all())
    }
}

/// Reads `items` and discards them, to bring their memory into the processor's cache. The reads of such a short loop
/// overlap, while a longer loop over cold profiles waits for each read in turn.
fn prefetch<T>(items: impl Iterator<Item = T>) {
    items.for_each(|item| _ = std::hint::black_box(item));
}

/// Returns a profile's slot, and its hash in the slot's table.
fn locate(digest: u64) -> (Slot, u64) {
    // The table tells entries apart by their leading bits, in which the digests of a slot are equal.
    (Slot::of(digest), digest.wrapping_mul(0x9E37_79B9_7F4A_7C15))
}

impl ShardState {
    /// Returns an empty shard that holds all slots.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns an empty shard that holds the given slots.
    pub fn holding(key: SlotKey, slots: Slots) -> Self {
        ShardState {
            log_time: Timestamp(i64::MIN),
            fence: Revision(0),
            generation: 0,
            level: Level::FIRST,
            tenants: Vec::new(),
            numbers: BTreeMap::new(),
            escrow: Arc::default(),
            share: Share { key, slots, epoch: 0 },
            log: LogState::default(),
            parcels: Parcels::default(),
            chunks: BTreeMap::new(),
            chunks_due: BTreeSet::new(),
            keys_due: None,
            profiles: 0,
            merging: BTreeSet::new(),
        }
    }

    /// Returns a copy of the shard's state that holds no profile except `id`. Unlike a clone, the copy shares no table
    /// of profiles with the original, so that writes to the original need not copy those tables.
    #[must_use]
    pub fn excerpt(&self, id: &ProfileId) -> Self {
        let mut copy = ShardState {
            tenants: self.tenants.clone(),
            numbers: self.numbers.clone(),
            escrow: Arc::clone(&self.escrow),
            share: self.share.clone(),
            log: LogState::default(),
            parcels: Parcels::default(),
            chunks: BTreeMap::new(),
            chunks_due: BTreeSet::new(),
            merging: BTreeSet::new(),
            ..*self
        };
        if let Some((&tenant, profile)) = self.numbers.get(&id.tenant).zip(self.profile(id)) {
            let digest = self.share.key.digest(&id.tenant, &id.customer.0);
            let (slot, hash) = locate(digest);
            let entry = Entry::new(tenant, digest, &id.customer.0, profile.clone());
            Arc::make_mut(copy.chunks.entry(slot).or_default()).table.insert_unique(hash, Arc::new(entry), |_| hash);
        }
        copy
    }

    /// Narrows a copy of the state to `slots`, for a scan. Without `with_departed`, it also drops the experiment results
    /// of departed visitors, which belong to no slot. Commands must not be applied to the result.
    pub fn narrow(&mut self, slots: &Slots, with_departed: bool) {
        self.chunks.retain(|slot, _| slots.contains(*slot));
        self.share.slots = self.share.slots.intersection(slots);
        if !with_departed {
            self.tenants.iter_mut().for_each(|tenant| tenant.departed = Departed::default());
        }
    }

    /// Stops holding `slots`, and drops their profiles and keys. Leaves the escrow accounts as they are.
    pub(crate) fn drop_slots(&mut self, slots: &Slots) {
        for slot in slots.iter() {
            let ids = self
                .sorted_chunk(slot)
                .into_iter()
                .map(|entry| (entry.tenant, self.digest_of(entry), entry.customer.clone()));
            for (tenant, digest, customer) in ids.collect::<Vec<_>>() {
                self.put_entry(tenant, digest, &customer, Profile::default());
            }
            self.chunks.remove(&slot);
            let tables = self.tenants.iter_mut().flat_map(|tenant| &mut tenant.keys);
            tables.filter(|table| table.len() > 0).for_each(|table| Arc::make_mut(table).remove_slot(slot));
        }
        self.share.slots = self.share.slots.without(slots);
        self.find_keys_due();
    }

    pub(crate) fn tenant(&self, id: &TenantId) -> Option<&Tenant> {
        Some(&self.tenants[*self.numbers.get(id)? as usize])
    }

    /// Returns the id of a profile that is stored under a tenant's number.
    pub(crate) fn id_of(&self, tenant: u32, customer: &str) -> ProfileId {
        ProfileId { tenant: self.tenants[tenant as usize].id.clone(), customer: CustomerId::new(customer) }
    }

    pub(crate) fn digest_of(&self, entry: &Entry) -> u64 {
        entry.digest(&self.share.key, &self.tenants[entry.tenant as usize].id)
    }

    /// Returns the profile or suppression of the id with the keyed hash `digest`.
    pub(crate) fn entry_by_digest(&self, tenant: u32, digest: u64) -> Option<&Entry> {
        let (slot, hash) = locate(digest);
        let is_sought = |entry: &Arc<Entry>| entry.tenant == tenant && self.digest_of(entry) == digest;
        self.chunks.get(&slot)?.table.find(hash, is_sought).map(Arc::as_ref)
    }

    /// Returns the number of profiles, including suppressions.
    pub fn profile_count(&self) -> u64 {
        self.profiles
    }

    /// Returns the profiles that are part of an unfinished merge.
    pub(crate) fn merging(&self) -> impl Iterator<Item = ProfileId> + '_ {
        self.merging.iter().map(|(tenant, customer)| self.id_of(*tenant, customer))
    }

    /// Returns true if any profile is part of an unfinished merge.
    pub fn is_merging(&self) -> bool {
        !self.merging.is_empty()
    }

    /// Returns the time when a `Tick` next has work to do.
    pub fn next_due(&self) -> Option<Timestamp> {
        let profiles = self.chunks_due.first().map(|(at, _)| *at).filter(|at| *at < Timestamp::FOREVER).into_iter();
        profiles.chain(self.escrow.due.first().map(|(at, _)| *at)).chain(self.keys_due).min()
    }

    /// Returns the chunks that have a profile due at `now`.
    fn chunks_due_at(&self, now: Timestamp) -> impl Iterator<Item = &Chunk> {
        self.chunks_due.iter().take_while(move |(due, _)| *due <= now).map(|(_, slot)| &*self.chunks[slot])
    }

    /// Returns the profiles and suppressions that have data due at `now`.
    fn entries_due(&self, now: Timestamp) -> Vec<&Entry> {
        let mut entries = Vec::new();
        for chunk in self.chunks_due_at(now) {
            for ((at, hash), _) in chunk.due.range(..=(now, u64::MAX)) {
                let lapsing = chunk.table.iter_hash(*hash).filter(|entry| {
                    entry.profile.due() == Some(*at) && entry.hash(&self.share.key, &self.tenants) == *hash
                });
                entries.extend(lapsing.map(Arc::as_ref));
            }
        }
        entries
    }

    /// Drops the expired orders of the suppressions that were due by `through`.
    ///
    /// A tick cannot open a suppression, because that has no id. Commands drop expired orders themselves when they open
    /// one, so the leader's overlay need not see this change.
    pub(crate) fn lapse_suppressions(&mut self, through: Timestamp) {
        let due = self.entries_due(through).into_iter().filter(|entry| entry.profile.is_suppression());
        for mut entry in due.cloned().collect::<Vec<_>>() {
            let digest = self.digest_of(&entry);
            entry.profile.interactions.get_or_insert_default().merges.lapse(self.log_time);
            entry.profile.tidy();
            self.put_entry(entry.tenant, digest, &entry.customer, entry.profile);
        }
    }

    /// Returns the time at which the first `most` expiries of profiles and accounts were due, to split a backlog.
    /// Returns `None` if at most `most` are due at `now`. O(chunks + most · log chunks).
    pub fn due_in_part(&self, most: usize, now: Timestamp) -> Option<Timestamp> {
        let profiles = self.chunks_due_at(now).map(|chunk| {
            let due = chunk.due.range(..=(now, u64::MAX)).map(|((at, _), _)| *at);
            Box::new(due) as Box<dyn Iterator<Item = Timestamp>>
        });
        let accounts = self.escrow.due.iter().map(|(at, _)| *at).take_while(|at| *at <= now);
        let mut sources: Vec<_> = profiles.chain(std::iter::once(Box::new(accounts) as Box<_>)).collect();
        let firsts = sources.iter_mut().enumerate().filter_map(|(source, due)| Some(Reverse((due.next()?, source))));
        let mut heap: BinaryHeap<_> = firsts.collect();
        let mut through = None;
        for _ in 0..most {
            let Reverse((at, source)) = heap.pop()?;
            through = Some(at);
            heap.extend(sources[source].next().map(|next| Reverse((next, source))));
        }
        heap.pop().and(through)
    }

    /// Returns all escrow accounts, sorted by id.
    pub fn accounts(&self) -> impl Iterator<Item = (AccountId, &EscrowAccount)> {
        self.escrow.accounts.iter().map(|(id, account)| (*id, account))
    }

    /// Returns the report to the ledger for each account.
    pub fn reports(&self) -> impl Iterator<Item = EscrowReport> + '_ {
        self.accounts().map(|(id, account)| account.report(id, self.log_time))
    }

    /// Returns a tenant's counters for learning.
    pub fn evidence(&self, tenant: &TenantId) -> Option<&Evidence> {
        Some(&self.tenant(tenant)?.evidence)
    }

    /// Returns each tenant's counters for learning.
    pub fn evidence_by_tenant(&self) -> impl Iterator<Item = (&TenantId, &Arc<Evidence>)> {
        self.tenants.iter().map(|tenant| (&tenant.id, &tenant.evidence))
    }

    /// Returns all tenants that this shard has stored data for.
    pub fn tenants(&self) -> impl ExactSizeIterator<Item = &TenantId> {
        self.tenants.iter().map(|tenant| &tenant.id)
    }

    /// Returns all profiles but suppressions, in an order that may differ between replicas.
    pub(crate) fn unsorted(&self) -> impl Iterator<Item = &Entry> {
        let entries = self.chunks.values().flat_map(|chunk| chunk.table.iter().map(Arc::as_ref));
        entries.filter(|entry| !entry.profile.is_suppression())
    }

    /// Returns the slots that may have profiles, in ascending order.
    pub(crate) fn used_slots(&self) -> impl Iterator<Item = Slot> {
        self.chunks.keys().copied()
    }

    /// Returns the profiles of one slot, sorted by tenant number and customer id.
    pub(crate) fn sorted_chunk(&self, slot: Slot) -> Vec<&Entry> {
        let mut entries: Vec<&Entry> =
            self.chunks.get(&slot).into_iter().flat_map(|chunk| &chunk.table).map(Arc::as_ref).collect();
        prefetch(entries.iter().map(|entry| entry.customer.bytes().next()));
        entries.sort_unstable_by(|left, right| (left.tenant, &left.customer).cmp(&(right.tenant, &right.customer)));
        entries
    }

    /// Like [`ShardState::sorted_chunk`], for a caller that reads each profile whole.
    pub(crate) fn whole_chunk(&self, slot: Slot) -> Vec<&Entry> {
        let entries = self.sorted_chunk(slot);
        let profiles = || entries.iter().map(|entry| &entry.profile);
        let histories = || profiles().filter_map(|profile| profile.interactions.as_deref());
        prefetch(profiles().map(|of| (of.attributes.first().map(|(name, _)| *name), of.segments.first().copied())));
        prefetch(profiles().flat_map(|of| &of.attributes).map(|(_, value)| value.as_text()?.bytes().next()));
        prefetch(histories().map(|of| of.offers.propositions().len()));
        prefetch(histories().map(|of| {
            (of.offers.propositions().first().map(|first| first.rank), of.reservations.first().map(|first| first.rank))
        }));
        entries
    }

    /// Returns one tenant's profiles in one slot, sorted by customer id.
    pub(crate) fn entries_in(&self, tenant: &TenantId, slot: Slot) -> impl Iterator<Item = &Entry> {
        let number = self.numbers.get(tenant).copied();
        self.sorted_chunk(slot).into_iter().filter(move |entry| Some(entry.tenant) == number)
    }

    /// Returns all profiles of a tenant, in an order that depends only on their ids.
    pub fn profiles_of(&self, tenant: &TenantId) -> impl Iterator<Item = (CustomerId, &Profile)> {
        let entries = self.used_slots().flat_map(|slot| self.entries_in(tenant, slot));
        entries
            .filter(|entry| !entry.profile.is_suppression())
            .map(|entry| (CustomerId::new(&entry.customer), &entry.profile))
    }

    /// Lists a tenant's customers, optionally those in one segment. Reads whole slots until it has `enough`, and also
    /// returns the first slot that it did not read. O(profiles in those slots · log).
    pub fn customers_of(
        &self,
        tenant: &TenantId,
        segment: Option<&str>,
        include_visitors: bool,
        enough: usize,
    ) -> (Vec<CustomerId>, Option<Slot>) {
        let Some(symbols) = self.symbols(tenant) else { return (Vec::new(), None) };
        let segment = segment.map(|name| symbols.find_ignoring_case(name));
        let is_meant = |entry: &&Entry| {
            let is_in =
                segment.as_ref().is_none_or(|spellings| spellings.iter().any(|of| entry.profile.segments.contains(of)));
            is_in && self.is_listed(&entry.profile, include_visitors)
        };
        read_page(self.used_slots(), enough, |slot| {
            self.entries_in(tenant, slot).filter(is_meant).map(|entry| CustomerId::new(&entry.customer))
        })
    }

    /// Returns the profiles of the customers that [`ShardState::customers_of`] lists, in any order.
    pub(crate) fn listed_profiles(&self, tenant: &TenantId, include_visitors: bool) -> impl Iterator<Item = &Profile> {
        let number = self.numbers.get(tenant).copied();
        let own = self.unsorted().filter(move |entry| Some(entry.tenant) == number).map(|entry| &entry.profile);
        own.filter(move |profile| self.is_listed(profile, include_visitors))
    }

    /// The source of a merge is listed until the merge is complete, because the merge can still be aborted.
    fn is_listed(&self, profile: &Profile, include_visitors: bool) -> bool {
        (profile.visitor.is_none() || include_visitors && profile.has_data())
            && !profile.is_suppression()
            && !matches!(profile.check_active(self.log_time), Err(Refusal::Moved { .. }))
    }

    pub(crate) fn number_of(&mut self, tenant: &TenantId) -> u32 {
        if let Some(number) = self.numbers.get(tenant) {
            return *number;
        }
        let number = u32::try_from(self.tenants.len()).expect("tenants are limited");
        self.tenants.push(Tenant {
            id: tenant.clone(),
            symbols: Arc::default(),
            evidence: Arc::default(),
            keys: Default::default(),
            usage: Usage::default(),
            visitors: Set::new(),
            departed: Departed::default(),
            report: ReportTable::default(),
        });
        self.numbers.insert(tenant.clone(), number);
        number
    }

    /// Stores or removes one profile, and updates the indexes of due times, visitors and usage.
    pub(crate) fn put_entry(&mut self, tenant: u32, digest: u64, customer: &str, profile: Profile) {
        let key = &self.share.key;
        let Tenant { id, symbols, usage, visitors, .. } = &mut self.tenants[tenant as usize];
        let (slot, hash) = locate(digest);
        let chunk = Arc::make_mut(self.chunks.entry(slot).or_default());
        let is_sought = |entry: &Entry, id: &TenantId| entry.tenant == tenant && entry.is(key, id, digest, customer);
        let old = chunk.table.find(hash, |entry| is_sought(entry, id)).map(|entry| &entry.profile);
        let old_due = old.and_then(Profile::due);
        usage.replace(customer, old, &profile);
        let before = old.and_then(Profile::idle_since);
        let after = profile.idle_since();
        if before != after {
            let customer = CustomerId::new(customer);
            before.into_iter().for_each(|at| _ = visitors.remove_cow(&(at, customer.clone())));
            after.into_iter().for_each(|at| _ = visitors.insert_cow((at, customer.clone())));
        }
        if !profile.has_symbols_of(old) {
            Arc::make_mut(symbols).replace_uses(old, &profile);
        }
        if chunk.table.len() == chunk.table.capacity() {
            // The table grows, and hashes each id again.
            prefetch(chunk.table.iter().map(|entry| entry.customer.bytes().next()));
        }
        let tenants = &self.tenants;
        let id = &tenants[tenant as usize].id;
        let place = chunk.table.entry(hash, |entry| is_sought(entry, id), |entry| entry.hash(key, tenants));
        let due = profile.due();
        if profile.is_merging() {
            self.merging.insert((tenant, Box::from(customer)));
        } else if !self.merging.is_empty() {
            self.merging.remove(&(tenant, Box::from(customer)));
        }
        let entry = |profile| Arc::new(Entry::new(tenant, digest, customer, profile));
        match place {
            hashbrown::hash_table::Entry::Occupied(mut place) if !profile.is_empty() => {
                match Arc::get_mut(place.get_mut()) {
                    Some(unshared) if unshared.profile.is_suppression() == profile.is_suppression() => {
                        unshared.profile = profile
                    }
                    Some(_) | None => *place.get_mut() = entry(profile),
                }
            }
            hashbrown::hash_table::Entry::Occupied(place) => {
                self.profiles -= 1;
                place.remove();
            }
            hashbrown::hash_table::Entry::Vacant(_) if profile.is_empty() => {}
            hashbrown::hash_table::Entry::Vacant(place) => {
                self.profiles += 1;
                place.insert(entry(profile));
            }
        }

        if old_due == due {
            return;
        }
        let first_due = |chunk: &Chunk| chunk.due.first_key_value().map(|((at, _), _)| (*at, slot));
        let was_first = first_due(chunk);
        if let Some(at) = old_due
            && let std::collections::btree_map::Entry::Occupied(mut count) = chunk.due.entry((at, hash))
        {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
        if let Some(at) = due {
            *chunk.due.entry((at, hash)).or_default() += 1;
        }
        if first_due(chunk) != was_first {
            was_first.iter().for_each(|due| _ = self.chunks_due.remove(due));
            self.chunks_due.extend(first_due(chunk));
        }
    }

    /// Applies `change`, which must not alter expiry times, to each history with reservations, orders or loans. O(profiles).
    pub(crate) fn change_holders(&mut self, mut change: impl FnMut(&mut InteractionHistory)) {
        for chunk in self.chunks.values_mut() {
            let holds = |entry: &Entry| {
                entry.profile.interactions.as_ref().is_some_and(|of| {
                    !of.reservations.is_empty() || !of.orders.is_empty() || of.merges.sealed().is_some()
                })
            };
            if !chunk.table.iter().any(|entry| holds(entry)) {
                continue;
            }
            let entries = Arc::make_mut(chunk).table.iter_mut().filter(|entry| holds(entry));
            let interactions = entries.filter_map(|entry| Arc::make_mut(entry).profile.interactions.as_mut());
            interactions.for_each(|interactions| change(interactions));
        }
    }

    pub(crate) fn find_keys_due(&mut self) {
        self.keys_due = self.tenants.iter().flat_map(|tenant| &tenant.keys).filter_map(|table| table.due()).min();
    }

    /// Makes room for `count` more profiles in a slot, before a bulk load.
    pub(crate) fn reserve(&mut self, slot: Slot, count: usize) {
        let key = &self.share.key;
        let tenants = &self.tenants;
        if count > 0 {
            Arc::make_mut(self.chunks.entry(slot).or_default()).table.reserve(count, |entry| entry.hash(key, tenants));
        }
    }

    /// Frees the unused capacity of the profile tables after a bulk load.
    pub(crate) fn shrink(&mut self) {
        let key = &self.share.key;
        let tenants = &self.tenants;
        for chunk in self.chunks.values_mut() {
            Arc::make_mut(chunk).table.shrink_to_fit(|entry| entry.hash(key, tenants));
        }
    }
}

impl StateReader for ShardState {
    fn log_time(&self) -> Timestamp {
        self.log_time
    }

    fn fence(&self) -> Revision {
        self.fence
    }

    fn generation(&self) -> u64 {
        self.generation
    }

    fn share(&self) -> &Share {
        &self.share
    }

    fn level(&self) -> Level {
        self.level
    }

    fn profile(&self, id: &ProfileId) -> Option<&Profile> {
        let tenant = *self.numbers.get(&id.tenant)?;
        let digest = self.share.key.digest(&id.tenant, &id.customer.0);
        let (slot, hash) = locate(digest);
        let is_sought = |entry: &Arc<Entry>| {
            entry.tenant == tenant && entry.is(&self.share.key, &id.tenant, digest, &id.customer.0)
        };
        let entry = self.chunks.get(&slot)?.table.find(hash, is_sought)?;
        Some(&entry.profile)
    }

    fn account(&self, id: AccountId) -> Option<&EscrowAccount> {
        self.escrow.accounts.get(&id)
    }

    fn current_account(&self, tenant: u32, cap: CapKey, now: Timestamp) -> Option<(AccountId, &EscrowAccount)> {
        // One bound costs one search of the tree.
        let earlier = self.escrow.accounts.range(..=AccountId { tenant, cap, ordinal: u32::MAX }).rev();
        let mut of_cap = earlier.take_while(|(id, _)| (id.tenant, id.cap) == (tenant, cap));
        of_cap.find(|(_, account)| account.span().contains(now)).map(|(id, account)| (*id, account))
    }

    fn accounts_of(&self, tenant: u32, cap: CapKey) -> Vec<AccountId> {
        self.escrow.accounts.range(AccountId::range_of(tenant, cap)).map(|(id, _)| *id).collect()
    }

    fn escrow_stamp(&self) -> Option<u64> {
        Some(self.escrow.stamp)
    }

    fn closed_below(&self, tenant: u32, cap: CapKey) -> u32 {
        self.escrow.closed_below.get(&(tenant, cap)).copied().unwrap_or(0)
    }

    fn symbols(&self, tenant: &TenantId) -> Option<&Arc<Symbols>> {
        Some(&self.tenant(tenant)?.symbols)
    }

    fn usage(&self, tenant: &TenantId) -> Usage {
        let Some(tenant) = self.tenant(tenant) else { return Usage::default() };
        let mut usage = tenant.usage;
        usage[ShardTable::Names] = tenant.symbols.names_in_use();
        usage[ShardTable::ReportBytes] = tenant.report.bytes();
        KeyKind::ALL.into_iter().for_each(|kind| usage[kind.table()] = tenant.keys[kind as usize].len());
        usage
    }

    fn key(&self, tenant: &TenantId, kind: KeyKind, digest: u64, now: Timestamp) -> Option<u16> {
        self.tenant(tenant)?.keys[kind as usize].get(digest, now)
    }

    fn due(&self, now: Timestamp) -> Due {
        let with_ids = self.entries_due(now).into_iter().filter(|entry| !entry.profile.is_suppression());
        let mut profiles: Vec<_> = with_ids.map(|entry| self.id_of(entry.tenant, &entry.customer)).collect();
        profiles.sort_unstable();
        let last = AccountId { tenant: u32::MAX, cap: CapKey(u32::MAX), ordinal: u32::MAX };
        let accounts = self.escrow.due.range(..=(now, last)).map(|(_, id)| *id).collect();
        Due { profiles, accounts }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl ShardState {
        /// Returns a profile's memory overhead in bytes, including its table slot. Excludes its id, attributes,
        /// segments and rows, and the lists inside its interaction history.
        pub(crate) fn interaction_bytes(&self, id: &ProfileId) -> usize {
            let Some(profile) = self.profile(id) else { return 0 };
            let chunk = &self.chunks[&self.share.key.slot(&id.tenant, &id.customer.0)];
            let slot = chunk.table.allocation_size().div_ceil(chunk.table.len());
            // The tenant's number takes a whole word, by alignment; it is part of the id.
            let given = size_of_val(&profile.attributes) + size_of_val(&profile.segments) + size_of_val(&profile.rows);
            let fixed = 2 * size_of::<usize>() + size_of::<Entry>() - given - size_of::<Box<str>>() - size_of::<u64>();
            let interactions = profile.interactions.as_ref().map_or(0, |interactions| size_of_val(&**interactions));
            fixed + slot + size_of_val(&*profile.exposures) + interactions
        }
    }
}
