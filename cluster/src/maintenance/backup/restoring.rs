//! Restores a backup into the data directory of a new cluster's first node.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Read;
use std::sync::Arc;

use proffer_engine::catalog::Catalog;
use proffer_engine::keys::{CustomerId, OptOut, TenantId};
use proffer_engine::profile::apply::erasures::{ERASURE_TICK_MS, Erasure, former_alias_digest};
use proffer_engine::profile::command::Sharing;
use proffer_engine::profile::slots::{Slot, SlotKey};
use proffer_engine::profile::state::suppression::{ErasedOrder, parse_hashed_id};
use proffer_engine::profile::store::access::{ProfileId, StateReader};
use proffer_engine::profile::store::handover::regroup;
use proffer_engine::profile::store::shard::ShardState;
use proffer_engine::time::{Span, Timestamp};

use super::archive::{ArchiveError, Manifest, Reader};
use super::checking::{Checker, Contents, State};
use crate::catalog::state::MetaState;
use crate::client::erasure::ErasureList;
use crate::client::opt_outs::{ExportedOptOut, LastErasures};
use crate::maintenance::offline::{disk_error, replicas_of};
use crate::ports::Ports;
use crate::ports::offload::{self, Pool};
use crate::ports::propose::Pieces;
use crate::raft::{ReplicaNode, transplant};
use crate::storage::identity::{self, Belonging, DiskIdentity, FOUNDER, Notes, first_replicas};
use crate::types::error::StartError;
use crate::types::founding::{Founding, Restored};
use crate::types::group::Group;
use crate::types::limits::{ERASURE_SLACK_MS, MOVES_MAX, REVISIONS_LOST_MAX, SHARDS_MAX};
use crate::types::sharding::ShardMap;

/// Counts of the changes that a restore made to its backup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Replayed {
    /// Number of profiles that were omitted because their customers were erased.
    pub left_out: usize,
    /// Number of exported opt-outs that were applied to the restored cluster.
    pub opt_outs: usize,
    /// Number of exported opt-outs of erased customers, which are kept under their hashes.
    pub opt_outs_of_erased: usize,
    /// Number of exported opt-outs skipped because the backup lacks their tenant, or has no room for their id.
    pub opt_outs_of_unknown: usize,
    /// Number of channels, categories and offers that the backup lacks, and whose opt-outs wait under a reserved key.
    pub reserved_ids: usize,
}

/// The shards of a backup, while a restore applies later erasures and opt-outs to them.
struct Replay<'a> {
    states: &'a mut [ShardState],
    map: &'a ShardMap,
    catalog: &'a Catalog,
    key: SlotKey,
    counts: Replayed,
}

impl Replay<'_> {
    fn shard(&mut self, slot: Slot) -> &mut ShardState {
        &mut self.states[usize::from(self.map.owner(slot).0)]
    }

    /// Removes the data that was erased since the backup, and lists all erasures with their original times.
    fn erase(&mut self, erasures: &[Erasure], taken_at: Timestamp) {
        let key = self.key;
        let digest = |id: &ProfileId| key.digest(&id.tenant, &id.customer.0);

        // If the backup has the end of an alias, the id's data is newer than that end.
        let mut alias_ends = BTreeMap::new();
        for (id, at) in self.states.iter().flat_map(ShardState::ended_aliases) {
            alias_ends.insert(former_alias_digest(digest(&id)), at);
        }
        let is_after_backup = |erasure: &&Erasure| {
            let is_known =
                alias_ends.get(&erasure.digest).is_some_and(|end| erasure.at <= end.plus_ms(ERASURE_TICK_MS));
            !is_known && erasure.at.plus_ms(ERASURE_SLACK_MS) >= taken_at
        };

        let digests: BTreeSet<u64> = erasures.iter().filter(is_after_backup).map(|erasure| erasure.digest).collect();
        let is_erased =
            |id: &ProfileId| digests.contains(&digest(id)) || digests.contains(&former_alias_digest(digest(id)));

        let mut of_aliases = Vec::new();
        for state in &mut *self.states {
            of_aliases.extend(state.erased_aliases(is_erased));
            self.counts.left_out += state.erase_where(is_erased);
        }
        for (id, opt_outs, orders) in of_aliases {
            self.suppress(&id.tenant, digest(&id), (&opt_outs, &[]), &orders, taken_at);
        }

        // The entries of older files name no tenant.
        for erasure in erasures.iter().filter(|erasure| !erasure.tenant.0.is_empty()) {
            self.shard(Slot::of(erasure.digest)).relist_erasure(erasure);
        }
    }

    /// Adds opt-outs and erased orders to the id with the keyed hash `digest`, without storing that id anew.
    fn suppress(
        &mut self,
        tenant: &TenantId,
        digest: u64,
        (opt_outs, given_to): (&[OptOut], &[CustomerId]),
        orders: &[ErasedOrder],
        at: Timestamp,
    ) {
        let Some(id) = self.shard(Slot::of(digest)).replay_suppression(tenant, digest, (opt_outs, given_to), orders)
        else {
            return;
        };
        for opt_out in opt_outs {
            self.add_opt_out(id.clone(), *opt_out, &Sharing::default(), at);
        }
    }

    /// Adds an opt-out to an id, and to each profile that the id leads to, except the customers who have received it.
    fn add_opt_out(&mut self, mut id: ProfileId, opt_out: OptOut, sharing: &Sharing, at: Timestamp) {
        let Some(tenant) = self.catalog.tenant(&id.tenant) else { return };
        for moves in 0..=MOVES_MAX {
            let slot = self.key.slot(&id.tenant, &id.customer.0);
            let state = self.shard(slot);
            // The target of an unfinished merge may have been erased.
            if moves > 0 && StateReader::profile(&*state, &id).is_none() {
                return;
            }

            let Some(target) = state.replay_opt_out(id, (opt_out, sharing), at, tenant.quotas()) else { return };
            id = target;
        }
    }

    /// Adds exported opt-outs. Those of erased customers become suppressions.
    fn add_opt_outs(&mut self, mut lines: Vec<ExportedOptOut>, erasures: Vec<Erasure>) {
        let key = self.key;
        let catalog = self.catalog;
        let mut last = LastErasures::new(key);
        last.add(erasures);
        // An export may be older than the backup.
        last.add(self.states.iter().flat_map(|state| state.erasures(Timestamp(0), usize::MAX).0));

        // The newest line says who has received an opt-out. An alias's copy of a line says less than the line.
        lines.sort_by_key(|line| (line.sharing.inherited_from.is_some(), line.exported_at));
        for line in lines {
            let Some(opt_out) = catalog.tenant(&line.tenant).and_then(|tenant| line.resolve(tenant)) else {
                self.counts.opt_outs_of_unknown += 1;
                continue;
            };

            let ExportedOptOut { tenant, customer, exported_at, sharing, .. } = line;
            let erased_since = last.after(exported_at, &tenant, &customer).map(|_| key.digest(&tenant, &customer.0));
            if let Some(digest) = parse_hashed_id(&customer.0).or(erased_since) {
                self.suppress(&tenant, digest, (&[opt_out], &sharing.given_to), &[], exported_at);
                self.counts.opt_outs_of_erased += 1;
            } else {
                let sharing = last.without_erased(exported_at, &tenant, &sharing);
                let profile_id = |id: &CustomerId| ProfileId { tenant: tenant.clone(), customer: id.clone() };
                for receiver in sharing.named_receivers() {
                    self.shard(key.slot(&tenant, &receiver.0)).replay_receiver(profile_id(receiver));
                }
                for holder in sharing.inherited_from.iter().chain([&customer]) {
                    self.add_opt_out(profile_id(holder), opt_out, &sharing, exported_at);
                }
                self.counts.opt_outs += 1;
            }
        }
    }
}

/// Restores a backup into an empty directory, omitting the customers in `erased` and adding `opt_outs`. The new
/// cluster has `shards` shards, or else as many as the backup. Returns the backup's contents. No node can start from the
/// directory until the last write, which stores its identity.
///
/// # Errors
/// [`StartError::Config`] if the directory is not empty or the backup is invalid; [`StartError::Recovery`] if the disk
/// failed.
pub async fn restore(
    ports: Ports,
    from: impl Read + Send + 'static,
    erased: Option<ErasureList>,
    opt_outs: Vec<ExportedOptOut>,
    shards: Option<u16>,
) -> Result<(Contents, Replayed), StartError> {
    if shards.is_some_and(|shards| !(1..=SHARDS_MAX).contains(&shards)) {
        return Err(StartError::Config(format!("--shards must be from 1 to {SHARDS_MAX}")));
    }
    let disk = Arc::clone(&ports.disk);
    let files = offload::try_call(&*ports.offload, move || disk.list()).await.map_err(disk_error)?;
    if let Some(name) = files.first() {
        return Err(StartError::Config(format!(
            "the data directory is not empty (it contains {name:?}); give a new or empty directory"
        )));
    }
    let invalid_backup = |error: ArchiveError| StartError::Config(error.to_string());
    let opened = offload::call(&*ports.offload, Pool::Bulk, move || Reader::open(from)).await;
    let reader = opened.map_err(disk_error)?.map_err(invalid_backup)?;
    let Manifest { founding, taken_at } = reader.manifest;
    let key = founding.slot_key();
    if erased.as_ref().is_some_and(|list| list.key_id != key.fingerprint()) {
        return Err(StartError::Config(
            "the --erasures file and the backup come from different clusters; \
             use the file that `proffer backup erasures` wrote for the backup's cluster"
                .to_owned(),
        ));
    }
    let read = offload::call(&*ports.offload, Pool::Bulk, move || read_states(reader)).await;
    let (contents, mut catalog, mut states) = read.map_err(disk_error)?.map_err(invalid_backup)?;

    let lost = Span { from: taken_at, until: ports.clock.wall().max(taken_at) };
    let restored = Some(Restored { number: ports.entropy.u64(), lost });
    let founding = Founding { restored, shards: shards.unwrap_or(catalog.shards()), ..founding };
    let map = ShardMap::even(founding.shards);
    catalog.take_numbers_back(&mut states);
    regroup(&mut states, &map.all().map(|shard| map.slots_of(shard)).collect::<Vec<_>>(), 0);

    for state in &mut states {
        state.forget_generations();
    }

    let erasures = erased.map(|list| list.erasures).unwrap_or_default();
    let reserved_ids = reserve_keys(catalog.catalog_to_restore(), &opt_outs);
    let counts = Replayed { reserved_ids, ..Replayed::default() };
    let mut replay = Replay { states: &mut states, map: &map, catalog: catalog.catalog(), key, counts };
    replay.erase(&erasures, taken_at);
    replay.add_opt_outs(opt_outs, erasures);
    let replayed = replay.counts;

    let replicas = replicas_of(&ports, None, false).await?;
    let catalog = catalog.in_another_cluster(founding, &states);
    let level = catalog.roster().level();
    let meta: Pieces = Box::new(catalog);
    let shards = states.into_iter().map(|state| -> Pieces { Box::new(state) });
    let groups: Vec<_> = first_replicas(founding.shards).zip(std::iter::once(meta).chain(shards)).collect();
    for (number, ((group, replica), pieces)) in groups.into_iter().enumerate() {
        let entry = contents.groups.get(number).map_or(1, |group| group.entry);
        let index = if group == Group::Meta { entry + REVISIONS_LOST_MAX } else { entry };
        let written = transplant((replica, ReplicaNode { node: FOUNDER }), (1, index), pieces, &replicas).await;
        written.map_err(|reason| disk_error(format!("{group}: {reason}")))?;
    }
    let log = replicas.log.id();
    replicas.log.close().await.map_err(disk_error)?;
    let disk_id = u128::from(ports.entropy.u64()) << 64 | u128::from(ports.entropy.u64());
    let belonging = Belonging::founder(founding);
    // What lies here lies nowhere else.
    let notes = Notes { alone: belonging.assigned.keys().copied().collect(), level, ..Notes::default() };
    let identity = DiskIdentity { disk_id, boots: 0, log: Some(log), cluster: Some(belonging), notes };
    let disk = Arc::clone(&ports.disk);
    offload::try_call(&*ports.offload, move || identity::remember(&*disk, &identity)).await.map_err(disk_error)?;
    Ok((contents, replayed))
}

/// Reserves a key for each id that `lines` name and that `catalog` lacks. Returns the number of new keys.
fn reserve_keys(catalog: &mut Catalog, lines: &[ExportedOptOut]) -> usize {
    let mut count = 0;
    for line in lines {
        if let Some((kind, id)) = &line.target {
            count += usize::from(catalog.reserve_for_restore(&line.tenant, *kind, id));
        }
    }
    count
}

/// Reads and checks a whole backup. Returns its contents, the meta group's state and each shard's state.
fn read_states(mut reader: Reader<impl Read>) -> Result<(Contents, MetaState, Vec<ShardState>), ArchiveError> {
    let mut checker = Checker::new(reader.manifest);
    let mut catalog = MetaState::new();
    let mut shards = Vec::new();
    while let Some(part) = reader.next()? {
        match checker.take(part)? {
            State::Catalog(state) => catalog = *state,
            State::Shard(state) => shards.push(*state),
        }
    }
    Ok((checker.finish()?, catalog, shards))
}
