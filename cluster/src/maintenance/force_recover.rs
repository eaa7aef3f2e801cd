//! Recovers a cluster from its only surviving disk: the catalog and every shard start a new generation from the data on it (docs/adr/0012). Nothing
//! may be running on the disk meanwhile.

use std::collections::BTreeMap;
use std::sync::Arc;

use proffer_engine::collections::CollectByInsert;
use proffer_engine::keys::ShardId;
use proffer_engine::level::Level;
use proffer_engine::profile::store::access::StateReader;
use proffer_engine::profile::store::handover::regroup;

use crate::catalog::roster::SurvivingReplica;
use crate::maintenance::offline::{disk_error, replicas_of, unreadable};
use crate::ports::Ports;
use crate::ports::offload;
use crate::raft::groups::RaftGroups;
use crate::raft::{ReplicaNode, transplant};
use crate::storage::identity::{self, Belonging};
use crate::storage::identity_store::NodeIdentityStore;
use crate::types::error::StartError;
use crate::types::group::Group;
use crate::types::limits::GENERATION_GRACE_MS;

/// Makes this disk's node the only node of its cluster, and returns a description of the effect. Data that only other
/// nodes had is lost, so this requires `accept_loss`. The operator must ensure that the other nodes never run again. An
/// interrupted attempt can be repeated.
///
/// # Errors
/// [`StartError::Config`] if the recovery is refused, with no changes; [`StartError::Recovery`] if the disk is
/// unreadable.
pub async fn begin_alone(ports: Ports, accept_loss: bool, by: String) -> Result<String, StartError> {
    let disk = Arc::clone(&ports.disk);
    let found =
        offload::try_call(&*ports.offload, move || identity::read_if_present(&*disk)).await.map_err(disk_error)?;
    check_level(found.as_ref().map_or(Level::FIRST, |identity| identity.notes.level))?;
    let belonging = found
        .and_then(|identity| identity.cluster)
        .ok_or_else(|| refused("this data directory does not belong to a cluster; check --data"))?;

    // The roster may know of more shards. `MetaState::begin_alone` checks for those.
    let shards = belonging.founding.shards;
    let groups = std::iter::once(Group::Meta).chain((0..shards).map(ShardId).map(Group::Shard));
    let missing: Vec<String> =
        groups.filter(|group| !belonging.assigned.contains_key(group)).map(|group| group.to_string()).collect();
    if !missing.is_empty() {
        return Err(refused(&format!(
            "this data directory lacks {} of {} replicas ({}); \
             use a node that has the catalog and every shard, or restore a backup",
            missing.len(),
            usize::from(shards) + 1,
            missing.join(", ")
        )));
    }

    if !accept_loss {
        let shards = belonging.assigned.len() - 1;
        return Err(refused(&format!(
            "node n{} would become the only node, with its copy of the catalog and {shards} shards. Writes that only \
             other nodes have would be lost, and their data directories must never be used again. Nothing was done; to \
             proceed, add --accept-loss",
            belonging.node
        )));
    }

    begin_generations(&ports, belonging, by).await
}

fn refused(reason: &str) -> StartError {
    StartError::Config(reason.to_owned())
}

/// Refuses data that this release would rewrite without understanding all of it.
fn check_level(level: Level) -> Result<(), StartError> {
    if level > Level::NEWEST {
        Err(refused(&format!(
            "the data is at feature level {level}, but this release supports only level {}; upgrade it",
            Level::NEWEST
        )))
    } else {
        Ok(())
    }
}

/// Starts a new generation of every group. The last write switches to all new replicas atomically.
async fn begin_generations(ports: &Ports, belonging: Belonging, by: String) -> Result<String, StartError> {
    let disk = Arc::clone(&ports.disk);
    let entropy = Arc::clone(&ports.entropy);
    let identity =
        offload::try_call(&*ports.offload, move || identity::start(&*disk, &*entropy)).await.map_err(disk_error)?;
    let replicas = replicas_of(ports, identity.log, identity.notes.unsynced).await?;
    let identity_store = NodeIdentityStore::new(identity, Arc::clone(&ports.disk), Arc::clone(&ports.offload));

    let Belonging { founding, node, assigned, .. } = belonging;
    let groups = RaftGroups::new(node, founding, assigned.clone(), replicas.clone());
    let mut found = BTreeMap::new();
    for (group, replica) in &assigned {
        let last = groups.last_of(*replica, *group).await.map_err(unreadable)?;
        found.extend(last.map(|last| (*group, (*replica, last))));
    }

    let now = ports.clock.wall();
    let (survivor, last) = *found.get(&Group::Meta).ok_or_else(|| {
        refused(
            "the catalog's replica in this data directory is empty; \
             use another node's data directory, or restore a backup",
        )
    })?;
    let (source, mut catalog) = groups.catalog_of(survivor).await.map_err(disk_error)?;
    check_level(catalog.roster().level())?;
    catalog
        .begin_alone(&SurvivingReplica { node, found: found.clone(), by }, now, last)
        .map_err(|reason| refused(&reason))?;
    let roster = Arc::clone(catalog.roster());
    let spent_by = catalog.log_time().plus_ms(GENERATION_GRACE_MS);

    // Each replica may lag by another number of handovers, so a slot's newest data may not be where the map says.
    let map = catalog.shard_map();
    let mut states = Vec::new();
    for shard in map.all() {
        states.push(match found.get(&shard.into()) {
            Some((replica, _)) => groups.shard_of(shard, *replica).await.map_err(disk_error)?.1,
            None => founding.empty_shard(shard),
        });
    }
    states.iter().try_for_each(|state| check_level(state.level()))?;
    regroup(&mut states, &map.all().map(|shard| map.slots_of(shard)).collect::<Vec<_>>(), map.epoch());
    catalog.balance_loans(&states);

    for (shard, mut state) in map.all().zip(states) {
        let recovery = roster.recovery(Group::Shard(shard)).expect("every group was begun anew just now");
        state.begin_generation(recovery.of.generation, (catalog.ledger(), shard), catalog.fence(), spent_by);
        let survivor = recovery.of.survivor;
        let heir = recovery.founder;
        let term_floor = recovery.term_floor();
        let recovered = if found.contains_key(&shard.into()) {
            groups.force_recover_shard(shard, (survivor, heir), term_floor, |read| *read = state).await
        } else {
            transplant((heir, ReplicaNode { node }), (term_floor, 1), Box::new(state), &replicas).await
        };
        recovered.map_err(disk_error)?;
    }

    let recovery = roster.recovery(Group::Meta).expect("it was begun anew just now");
    let heir = recovery.founder;
    let term_floor = recovery.term_floor();
    groups.force_recover_catalog(source, heir, term_floor, catalog).await.map_err(disk_error)?;

    let heirs: BTreeMap<Group, u64> =
        roster.recoveries().map(|(group, recovery)| (group, recovery.founder)).collect_by_insert();
    let settled = identity_store.change_belonging(|belonging| {
        belonging.leaving.extend(assigned.values());
        belonging.left.extend(&assigned);
        belonging.assigned = heirs;
        belonging.peers.clear();
    });
    settled.await.map_err(disk_error)?;

    replicas.log.close().await.map_err(disk_error)?;
    Ok(format!(
        "node n{node} is now the cluster's only node; start it, and let other nodes join with empty data directories"
    ))
}
