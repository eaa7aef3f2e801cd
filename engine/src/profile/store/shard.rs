//! The committed state of one shard.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::sync::Arc;

use immutable_chunkmap::set::Set;

use crate::budget::escrow::{EscrowAccount, EscrowReport};
use crate::budget::message::AccountId;
use crate::keys::{CapKey, CustomerId, Revision, TenantId};
use crate::level::Level;
use crate::model::settings::quotas::ShardTable;
use crate::profile::apply::Refusal;
use crate::profile::apply::visitors::Visitors;
use crate::profile::command::table::ProfileTable;
use crate::profile::records::report::ReportTable;
use crate::profile::records::state::LogState;
use crate::profile::slots::{Share, Slot, SlotKey, Slots};

use crate::profile::state::{InteractionHistory, Profile};
use crate::profile::store::access::{Due, ProfileId, StateReader};
use crate::profile::store::chunks::{Chunk, Chunks, locate};
use crate::profile::store::entry::{Entry, OpenQueues, StoredEntry, Visit};
use crate::profile::store::escrow::Escrow;
use crate::profile::store::key_table::{KeyKind, KeyTable};
use crate::profile::store::parcel::Parcels;
use crate::profile::store::read_page;
use crate::profile::store::symbols::Symbols;
use crate::profile::store::usage::Usage;
use crate::profile::tallies::departed::Departed;
use crate::profile::tallies::evidence::Evidence;
use crate::time::Timestamp;

/// A shard's committed state. A clone is O(slots), and copies no profile. Equal command sequences give equal encoded bytes.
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
    chunks: Chunks,
    /// The earliest expiry time in each chunk that has one.
    chunks_due: BTreeSet<(Timestamp, Slot)>,
    /// The earliest time at which an entry expires in any tenant's tables of idempotency keys and erasures.
    pub(super) keys_due: Option<Timestamp>,
    profiles: u64,
    /// The profiles that are part of an unfinished merge, as (tenant number, customer id).
    merging: BTreeSet<(u32, Box<str>)>,
    opened: OpenQueues,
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
    pub(super) usage: Usage,
    /// The tenant's visitors, sorted by last visit. Excludes visitors who have only opt-outs.
    pub(crate) visitors: Set<(Timestamp, CustomerId), 64>,
    pub(crate) departed: Departed,
    pub(crate) report: ReportTable,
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

/// Returns the keyed hash of an entry's customer id.
fn digest_of(entry: &StoredEntry, key: &SlotKey, tenants: &[Tenant]) -> u64 {
    entry.digest(key, &tenants[entry.tenant() as usize].id)
}

/// Returns an entry's hash in the table of its slot.
fn hash_of(entry: &StoredEntry, key: &SlotKey, tenants: &[Tenant]) -> u64 {
    locate(digest_of(entry, key, tenants)).1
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
            chunks: Chunks::default(),
            chunks_due: BTreeSet::new(),
            keys_due: None,
            profiles: 0,
            merging: BTreeSet::new(),
            opened: OpenQueues::default(),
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
            chunks: Chunks::default(),
            chunks_due: BTreeSet::new(),
            merging: BTreeSet::new(),
            opened: OpenQueues::default(),
            ..*self
        };
        if let Some(entry) = self.find(id) {
            let (slot, hash) = locate(self.share.key.digest(&id.tenant, &id.customer.0));
            copy.chunks.change(slot).table.insert_unique(hash, entry.clone(), |_| hash);
        }
        copy
    }

    /// Narrows a copy of the state to `slots`, for a scan. Without `with_departed`, it also drops the experiment results
    /// of departed visitors, which belong to no slot. Commands must not be applied to the result.
    pub fn narrow(&mut self, slots: &Slots, with_departed: bool) {
        self.chunks.retain(|slot| slots.contains(slot));
        self.share.slots = self.share.slots.intersection(slots);
        if !with_departed {
            self.tenants.iter_mut().for_each(|tenant| tenant.departed = Departed::default());
        }
    }

    /// Stops holding `slots`, and drops their profiles and keys. Leaves the escrow accounts as they are.
    pub(crate) fn drop_slots(&mut self, slots: &Slots) {
        for slot in slots.iter() {
            let entries = self.sorted_chunk(slot).into_iter();
            let ids = entries.map(|entry| {
                (entry.tenant(), digest_of(entry, &self.share.key, &self.tenants), entry.customer().to_owned())
            });
            for (tenant, digest, customer) in ids.collect::<Vec<_>>() {
                self.put_entry(tenant, digest, &customer, Profile::default());
            }
            let tables = self.tenants.iter_mut().flat_map(|tenant| &mut tenant.keys);
            tables.filter(|table| table.len() > 0).for_each(|table| Arc::make_mut(table).remove_slot(slot));
        }
        self.tenants.iter_mut().for_each(|tenant| Arc::make_mut(&mut tenant.symbols).free_unused());
        self.chunks.retain(|slot| !slots.contains(slot));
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
    pub(crate) fn entry_by_digest(&self, tenant: u32, digest: u64) -> Option<Cow<'_, Entry>> {
        let (slot, hash) = locate(digest);
        let is_sought = |entry: &StoredEntry| {
            entry.tenant() == tenant && digest_of(entry, &self.share.key, &self.tenants) == digest
        };
        self.chunks.get(slot)?.table.find(hash, is_sought).map(StoredEntry::entry)
    }

    fn find(&self, id: &ProfileId) -> Option<&StoredEntry> {
        let tenant = *self.numbers.get(&id.tenant)?;
        let digest = self.share.key.digest(&id.tenant, &id.customer.0);
        let (slot, hash) = locate(digest);
        self.chunks.get(slot)?.table.find(hash, |entry| entry.is(tenant, digest, &id.customer.0))
    }

    /// Unpacks a customer's profile before a call reads it several times. This changes no result.
    pub fn open(&mut self, tenant: &TenantId, customer: &CustomerId) {
        let Some(&number) = self.numbers.get(tenant) else { return };
        let digest = self.share.key.digest(tenant, &customer.0);
        let (slot, hash) = locate(digest);

        let is_sought = |entry: &StoredEntry| entry.is(number, digest, &customer.0);
        let found = self.chunks.get(slot).and_then(|chunk| chunk.table.find(hash, is_sought));
        if found.is_some_and(StoredEntry::is_packed)
            && let Some(entry) = self.chunks.change(slot).table.find_mut(hash, is_sought)
        {
            let visit = entry.open(digest);
            self.enqueue(digest, visit);
        }
    }

    /// Brings the profiles and outcome keys that several commands will use into the processor's cache. This changes no result.
    pub fn prefetch_all<'a>(&self, customers: impl Iterator<Item = (&'a TenantId, &'a CustomerId)>) {
        let locate = |(tenant, customer): (&'a TenantId, &CustomerId)| {
            (tenant, locate(self.share.key.digest(tenant, &customer.0)))
        };
        let places = Vec::from_iter(customers.map(locate));
        let chunks =
            Vec::from_iter(places.iter().filter_map(|(_, (slot, hash))| Some((self.chunks.get(*slot)?, *hash))));
        let pages =
            Vec::from_iter(places.iter().filter_map(|(tenant, (slot, _))| {
                self.tenant(tenant)?.keys[KeyKind::Outcome as usize].newest_page(*slot)
            }));

        // Each step follows one more pointer.
        prefetch(chunks.iter().map(|(chunk, _)| chunk.table.len()));
        prefetch(pages.iter().map(|page| page.len()));
        prefetch(chunks.iter().map(|(chunk, _)| chunk.last_due()));
        prefetch(pages.iter().map(|page| page.first().copied()));
        let entries = Vec::from_iter(chunks.iter().filter_map(|(chunk, hash)| chunk.table.iter_hash(*hash).next()));
        prefetch(entries.iter().map(|entry| entry.is_packed()));
        prefetch(entries.iter().map(|entry| entry.first_byte()));

        let open = || entries.iter().filter_map(|entry| entry.as_open());
        let histories = || open().filter_map(|profile| profile.interactions.as_deref());
        prefetch(open().map(|profile| profile.exposures.len()));
        prefetch(histories().map(|history| (history.offers.weight(), history.lapsed.len(), history.receipts.start())));
        prefetch(histories().map(|history| (history.outcomes.first().map(|first| first.at), history.answered.len())));
    }

    /// Adds an entry to a queue of open ones. If that queue is full, packs the entry that was added to it first.
    fn enqueue(&mut self, digest: u64, visit: Visit) {
        let Some(oldest) = self.opened.push(digest, visit, self.share.slots.len()) else { return };
        let (slot, hash) = locate(oldest);
        if self.chunks.get(slot).is_some()
            && let Some(entry) = self.chunks.change(slot).table.find_mut(hash, |entry| entry.is_queued_as(oldest))
        {
            entry.close();
        }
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
        self.chunks_due.iter().take_while(move |(due, _)| *due <= now).filter_map(|(_, slot)| self.chunks.get(*slot))
    }

    /// Returns the profiles and suppressions that have data due at `now`.
    fn entries_due(&self, now: Timestamp) -> Vec<&StoredEntry> {
        let mut entries = Vec::new();
        for chunk in self.chunks_due_at(now) {
            for (at, hash) in chunk.due_at(now) {
                let alike =
                    chunk.table.iter_hash(hash).filter(|entry| hash_of(entry, &self.share.key, &self.tenants) == hash);
                entries.extend(alike.filter(|entry| entry.profile().due() == Some(at)));
            }
        }
        entries
    }

    /// Drops the expired orders of the suppressions that were due by `through`.
    ///
    /// A tick cannot open a suppression, because that has no id. Commands drop expired orders themselves when they open
    /// one, so the leader's overlay need not see this change.
    pub(crate) fn lapse_suppressions(&mut self, through: Timestamp) {
        let due = self.entries_due(through).into_iter().filter(|entry| entry.is_suppression());
        for mut entry in due.map(|entry| entry.entry().into_owned()).collect::<Vec<_>>() {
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
            let due = chunk.due_at(now).map(|(at, _)| at);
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
    pub(crate) fn unsorted(&self) -> impl Iterator<Item = Cow<'_, Entry>> {
        self.all_entries().map(StoredEntry::entry)
    }

    /// Returns the suppressions of all tenants, in an order that may differ between replicas.
    pub fn suppressions(&self) -> impl Iterator<Item = Cow<'_, Profile>> {
        self.chunks.entries().filter(|entry| entry.is_suppression()).map(StoredEntry::profile)
    }

    fn all_entries(&self) -> impl Iterator<Item = &StoredEntry> {
        self.chunks.entries().filter(|entry| !entry.is_suppression())
    }

    /// Returns all profiles of a tenant but suppressions, in an order that may differ between replicas.
    pub(crate) fn unsorted_of(&self, tenant: &TenantId) -> impl Iterator<Item = Cow<'_, Profile>> {
        let number = self.numbers.get(tenant).copied();
        self.all_entries().filter(move |entry| Some(entry.tenant()) == number).map(StoredEntry::profile)
    }

    /// Returns the slots that may have profiles, in ascending order.
    pub(crate) fn used_slots(&self) -> impl Iterator<Item = Slot> + use<> {
        self.chunks.slots().into_iter()
    }

    /// Returns the profiles of one slot, sorted by tenant number and customer id.
    pub(super) fn sorted_chunk(&self, slot: Slot) -> Vec<&StoredEntry> {
        let entries = || self.chunks.get(slot).into_iter().flat_map(|chunk| &chunk.table);
        prefetch(entries().map(StoredEntry::first_byte));

        let mut by_id = Vec::from_iter(entries().map(|entry| (entry.sort_key(), entry)));
        by_id.sort_unstable_by_key(|(id, _)| *id);
        by_id.into_iter().map(|(_, entry)| entry).collect()
    }

    fn stored_in(&self, tenant: &TenantId, slot: Slot) -> impl Iterator<Item = &StoredEntry> {
        let number = self.numbers.get(tenant).copied();
        self.sorted_chunk(slot).into_iter().filter(move |entry| Some(entry.tenant()) == number)
    }

    /// Returns one tenant's profiles in one slot, sorted by customer id.
    pub(crate) fn entries_in(&self, tenant: &TenantId, slot: Slot) -> impl Iterator<Item = Cow<'_, Entry>> {
        self.stored_in(tenant, slot).map(StoredEntry::entry)
    }

    /// Returns all profiles of a tenant, in an order that depends only on their ids.
    pub fn profiles_of(&self, tenant: &TenantId) -> impl Iterator<Item = (CustomerId, Cow<'_, Profile>)> {
        let entries = self.used_slots().flat_map(|slot| self.stored_in(tenant, slot));
        entries
            .filter(|entry| !entry.is_suppression())
            .map(|entry| (CustomerId::new(entry.customer()), entry.profile()))
    }

    /// Lists a tenant's customers, optionally those in one segment. Reads whole slots until it has `enough`, and also
    /// returns the first slot that it did not read. O(profiles in those slots · log).
    pub fn customers_of(
        &self,
        tenant: &TenantId,
        segment: Option<&str>,
        visitors: Visitors,
        enough: usize,
    ) -> (Vec<CustomerId>, Option<Slot>) {
        let Some(symbols) = self.symbols(tenant) else { return (Vec::new(), None) };
        let segment = segment.map(|name| symbols.find_ignoring_case(name));
        let is_meant = |entry: &&StoredEntry| {
            let profile = entry.profile();
            let is_in =
                segment.as_ref().is_none_or(|spellings| spellings.iter().any(|of| profile.segments.contains(of)));
            is_in && self.is_listed(&profile, visitors)
        };
        read_page(self.used_slots(), enough, |slot| {
            self.stored_in(tenant, slot).filter(is_meant).map(|entry| CustomerId::new(entry.customer()))
        })
    }

    /// Returns the profiles of the customers that [`ShardState::customers_of`] lists, in any order.
    pub(crate) fn listed_profiles(
        &self,
        tenant: &TenantId,
        visitors: Visitors,
    ) -> impl Iterator<Item = Cow<'_, Profile>> {
        self.unsorted_of(tenant).filter(move |profile| self.is_listed(profile, visitors))
    }

    /// The source of a merge is listed until the merge is complete, because the merge can still be aborted.
    fn is_listed(&self, profile: &Profile, visitors: Visitors) -> bool {
        visitors.admits(profile)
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
        let Tenant { symbols, usage, visitors, .. } = &mut self.tenants[tenant as usize];
        let (slot, hash) = locate(digest);
        let chunk = self.chunks.change(slot);
        let is_sought = |entry: &StoredEntry| entry.is(tenant, digest, customer);
        let stored = chunk.table.find(hash, is_sought).map(StoredEntry::profile);
        let old = stored.as_deref();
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
            prefetch(chunk.table.iter().map(StoredEntry::first_byte));
        }
        let tenants = &self.tenants;
        let place = chunk.table.entry(hash, is_sought, |entry| hash_of(entry, key, tenants));
        let due = profile.due();
        if profile.is_merging() {
            self.merging.insert((tenant, Box::from(customer)));
        } else if !self.merging.is_empty() {
            self.merging.remove(&(tenant, Box::from(customer)));
        }

        match place {
            hashbrown::hash_table::Entry::Occupied(mut place) if !profile.is_empty() => {
                place.get_mut().replace(digest, customer, profile);
                if place.get().is_packed() {
                    self.opened.forget(digest);
                }
            }
            hashbrown::hash_table::Entry::Occupied(place) => {
                self.profiles -= 1;
                place.remove();
            }
            hashbrown::hash_table::Entry::Vacant(_) if profile.is_empty() => {}
            hashbrown::hash_table::Entry::Vacant(place) => {
                self.profiles += 1;
                place.insert(StoredEntry::new(tenant, digest, customer, profile));
            }
        }

        if old_due != due {
            self.move_due(slot, hash, old_due, due);
        }
    }

    /// Updates the indexes of due times for the entry with this `hash`.
    fn move_due(&mut self, slot: Slot, hash: u64, old_due: Option<Timestamp>, due: Option<Timestamp>) {
        let chunk = self.chunks.change(slot);
        let was_first = chunk.first_due();
        chunk.move_due(hash, old_due, due);

        let first = chunk.first_due();
        if first != was_first {
            was_first.into_iter().for_each(|at| _ = self.chunks_due.remove(&(at, slot)));
            self.chunks_due.extend(first.map(|at| (at, slot)));
        }
    }

    /// Applies `change`, which must not alter expiry times, to each history with reservations, orders, spent units or loans. O(profiles).
    pub(crate) fn change_holders(&mut self, mut change: impl FnMut(&mut InteractionHistory)) {
        let holds = |of: &InteractionHistory| {
            !of.reservations.is_empty()
                || !of.orders.is_empty()
                || of.merges.sealed().is_some()
                || of.returnable_units().next().is_some()
        };
        for slot in self.used_slots() {
            let entries = self.sorted_chunk(slot).into_iter().map(StoredEntry::entry);
            let holders = entries.filter(|entry| entry.profile.interactions.as_deref().is_some_and(holds));

            for mut entry in Vec::from_iter(holders.map(Cow::into_owned)) {
                let digest = self.digest_of(&entry);
                change(entry.profile.interactions.get_or_insert_default());
                self.put_entry(entry.tenant, digest, &entry.customer, entry.profile);
            }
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
            self.chunks.change(slot).table.reserve(count, |entry| hash_of(entry, key, tenants));
        }
    }

    /// Frees the unused capacity of the profile tables after a bulk load.
    pub(crate) fn shrink(&mut self) {
        let key = &self.share.key;
        let tenants = &self.tenants;
        for slot in self.chunks.slots() {
            self.chunks.change(slot).table.shrink_to_fit(|entry| hash_of(entry, key, tenants));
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

    fn profile(&self, id: &ProfileId) -> Option<Cow<'_, Profile>> {
        self.find(id).map(StoredEntry::profile)
    }

    fn prefetch(&self, table: &ProfileTable) {
        self.prefetch_all(table.rows.iter().map(|row| (&table.tenant, &row.customer)));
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
        usage.add_texts(&tenant.symbols);
        usage[ShardTable::ReportBytes] = tenant.report.bytes();
        KeyKind::ALL.into_iter().for_each(|kind| usage[kind.table()] += tenant.keys[kind as usize].len());
        usage
    }

    fn key(&self, tenant: &TenantId, kind: KeyKind, digest: u64, now: Timestamp) -> Option<u16> {
        self.tenant(tenant)?.keys[kind as usize].get(digest, now)
    }

    fn due(&self, now: Timestamp) -> Due {
        let with_ids = self.entries_due(now).into_iter().filter(|entry| !entry.is_suppression());
        let mut profiles: Vec<_> = with_ids.map(|entry| self.id_of(entry.tenant(), entry.customer())).collect();
        profiles.sort_unstable();
        let last = AccountId { tenant: u32::MAX, cap: CapKey(u32::MAX), ordinal: u32::MAX };
        let accounts = self.escrow.due.range(..=(now, last)).map(|(_, id)| *id).collect();
        Due { profiles, accounts }
    }
}
