//! Decides at startup which replicas on a disk may continue. A replica never votes again if its log is corrupt or may lack entries that it
//! acknowledged. Such replicas are given up durably before anything runs. The cluster gives the node new ones (`hosting`), which the other replicas
//! bring up to date. Data that no other node has is never given up.

use std::sync::Arc;

use crate::ports::disk::{Disk, DiskError};
use crate::ports::offload;
use crate::raft::groups::GivenUp;
use crate::raft::{ReplicaPorts, is_indispensable};
use crate::storage::identity::{Belonging, DiskIdentity};
use crate::storage::identity_store::NodeIdentityStore;
use crate::storage::log::{Corruption, Log, LogOptions, LogPorts, OnCorruption, OpenError, Recovery};
use crate::types::error::StartError;
use crate::types::fault_injection::{InjectedFault, is};
use crate::types::group::Group;
use crate::types::remedy;

impl Belonging {
    /// Marks the group's local replica as abandoned, so that it never runs again.
    pub(crate) fn give_up(&mut self, group: Group) {
        if is(InjectedFault::ReplicaIdReused) {
            return;
        }
        if let Some(&replica) = self.assigned.get(&group) {
            self.retire(group, replica);
        }
    }

    /// Records that the group's `replica` is no longer assigned to this disk, and that its data may be deleted.
    pub(super) fn retire(&mut self, group: Group, replica: u64) {
        self.assigned.remove(&group);
        self.leaving.insert(replica);
        self.left.insert(group, replica);
    }
}

/// Opens the log, and gives up the replicas whose entries are corrupt. If the corruption cannot be attributed, all
/// replicas are given up and the log is set aside.
///
/// # Errors
/// As [`Log::open`]. Corruption is an error if it affects data that no other node has.
pub(crate) async fn open_log(
    identity_store: &NodeIdentityStore,
    options: LogOptions,
    ports: LogPorts,
) -> Result<(Log, Recovery, GivenUp), StartError> {
    let what = "the write-ahead log";
    let identity = identity_store.identity().await;
    let options = LogOptions { expected: identity.log, on_corruption: OnCorruption::Refuse, ..options };
    let advice = match &identity.cluster {
        None => "this node has not joined a cluster yet, so start it on an empty data directory",
        Some(_) if identity.notes.alone.is_empty() => remedy::REPLACE,
        Some(_) => remedy::RESTORE,
    };
    let unusable = |error: OpenError| StartError::recovery(what, remedy::for_damage(&error, advice));

    let corruptions = match Log::open(options, ports.clone()).await {
        Ok((log, recovery)) => return Ok((log, recovery, GivenUp::new())),
        Err(OpenError::Corrupt(corruptions)) => corruptions,
        Err(error) => return Err(unusable(error)),
    };
    let Some(corrupt) = corrupt_groups(&identity, &corruptions) else {
        return Err(unusable(OpenError::Corrupt(corruptions)));
    };
    let reason = remedy::for_damage(&OpenError::Corrupt(corruptions.clone()), remedy::CHECK_DISK);
    let groups = corrupt.keys().map(Group::to_string).collect::<Vec<_>>().join(", ");
    tracing::error!(%reason, groups, "discarding corrupt replicas, which are rebuilt from other nodes automatically");
    let can_report =
        corruptions.iter().all(|corruption| corruption.group.is_some()) && !is(InjectedFault::ReplicaIdReused);
    let kept = identity_store.change(|identity| {
        if !can_report {
            identity.log = None;
        }
        if let Some(cluster) = &mut identity.cluster {
            corrupt.keys().for_each(|group| cluster.give_up(*group));
        }
    });
    kept.await.map_err(|error| StartError::recovery("the data directory's identity", error))?;
    let options = if can_report {
        LogOptions { on_corruption: OnCorruption::Isolate, ..options }
    } else {
        let disk = Arc::clone(&ports.disk);
        let boots = identity.boots;
        let aside = offload::try_call(&*ports.offload, move || set_aside(&*disk, boots)).await;
        aside.map_err(|reason| StartError::recovery(what, reason))?;
        LogOptions { expected: None, ..options }
    };
    let (log, recovery) = Log::open(options, ports).await.map_err(|error| StartError::recovery(what, error))?;
    Ok((log, recovery, corrupt))
}

/// Returns the corrupt groups, each with a reason; `None` if this node has the only copy of one of them.
fn corrupt_groups(identity: &DiskIdentity, corruptions: &[Corruption]) -> Option<GivenUp> {
    let cluster = identity.cluster.as_ref()?;
    let mut corrupt = GivenUp::new();
    for (group, replica) in &cluster.assigned {
        let is_of = |corruption: &&Corruption| corruption.group.is_none_or(|whose| whose.0 == *replica);
        if let Some(corruption) = corruptions.iter().find(is_of) {
            corrupt.insert(
                *group,
                format!("the replica's write-ahead log is corrupt: {corruption}; {}", remedy::CHECK_DISK),
            );
        }
    }
    corrupt.keys().all(|group| !identity.notes.alone.contains(group)).then_some(corrupt)
}

/// Renames the log's files, so that startup ignores them but they remain available for diagnosis.
fn set_aside(disk: &dyn Disk, boots: u64) -> Result<(), DiskError> {
    for name in disk.list()?.iter().filter(|name| name.starts_with("wal-") && name.ends_with(".log")) {
        disk.rename(name, &format!("{name}.{boots}.bad"))?;
    }
    disk.sync_dir()
}

/// After a run with durability `memory`, abandons the shard replicas that may have lost acknowledged writes. A replica
/// that is its group's only voter continues with the data on disk. The meta replica is always synced.
///
/// # Errors
/// If the disk fails, or data that no other node has is unreadable.
pub(crate) async fn give_up_unsynced(
    identity_store: &NodeIdentityStore,
    ports: &ReplicaPorts,
) -> Result<GivenUp, StartError> {
    let identity = identity_store.identity().await;
    let mut given_up = GivenUp::new();
    let assigned = identity.cluster.map(|cluster| cluster.assigned).unwrap_or_default();
    let shards = assigned.into_iter().filter(|(group, _)| identity.notes.unsynced && *group != Group::Meta);
    for (group, replica) in shards {
        match is_indispensable(replica, ports).await {
            Ok(true) => {
                tracing::warn!(
                    %group,
                    "the last run used --durability memory, and this node is the shard's only voter; it continues \
                     from its disk, which may lack the last writes after a power loss; use --durability fsync to \
                     prevent this"
                )
            }
            Ok(false) => drop(
                given_up.insert(group, "the last run used --durability memory, so the log was not synced".to_owned()),
            ),
            Err(error) if identity.notes.alone.contains(&group) => {
                return Err(StartError::recovery(group, remedy::for_damage(&error, remedy::RESTORE)));
            }
            Err(error) => drop(given_up.insert(
                group,
                format!(
                    "the last run used --durability memory, so the log was not synced, and it cannot be read: {}",
                    remedy::for_damage(&error, remedy::CHECK_DISK)
                ),
            )),
        }
    }
    let kept = identity_store.change_belonging(|cluster| given_up.keys().for_each(|group| cluster.give_up(*group)));
    kept.await.map_err(|error| StartError::recovery("the data directory's identity", error))?;
    Ok(given_up)
}
