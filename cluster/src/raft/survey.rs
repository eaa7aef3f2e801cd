//! Inspects a replica's on-disk state without starting the replica.

use std::collections::BTreeSet;
use std::io;

use super::replica::{ReplicaPorts, snapshot_store};
use super::stored::{Head, decode_entry};
use super::types::{LogId, Membership, Payload, position_of};
use crate::storage::identity::{FIRST_REPLICAS, Reach};
use crate::storage::log::{GroupId, Log};
use crate::types::limits::SURVEY_ENTRIES;
use crate::types::remedy::REPLACE_OR_RESTORE;

/// Reads a replica's vote and its last purged entry.
pub(super) fn read_head(log: &Log, group: GroupId) -> io::Result<Head> {
    log.state(group).map_or(Ok(Head::default()), |bytes| Head::decode(&bytes)).map_err(io::Error::other)
}

/// Reads the id of a replica's entry at `index`.
pub(super) async fn read_log_id(log: &Log, group: GroupId, index: u64) -> io::Result<LogId> {
    let read = log.read(group, index, index + 1).await.map_err(io::Error::other)?;
    let entry = read.first().ok_or_else(|| {
        io::Error::other(format!("entry {index} is missing from the write-ahead log; {REPLACE_OR_RESTORE}"))
    })?;
    Ok(decode_entry(entry.index, &entry.payload).map_err(io::Error::other)?.log_id)
}

/// Returns a replica's progress according to its part of the log. Reads one entry.
///
/// # Errors
/// If the replica's data cannot be read.
pub(crate) async fn reach(id: u64, ports: &ReplicaPorts) -> io::Result<Reach> {
    let log = &ports.log;
    let group = GroupId(id);
    let head = read_head(log, group)?;
    let bounds = log.bounds(group).and_then(|bounds| Some((bounds.first, bounds.next?)));
    let last = match bounds.filter(|(first, next)| first < next) {
        Some((_, next)) => Some(read_log_id(log, group, next - 1).await?),
        None => head.purged,
    };
    Ok(head.reach(last.as_ref().map(position_of)))
}

/// Returns true if this replica is the only voter of its group, or of either half of a joint configuration. No other
/// node then has the group's data. O(log since the last configuration).
///
/// # Errors
/// If the replica's data cannot be read.
pub(crate) async fn is_indispensable(id: u64, ports: &ReplicaPorts) -> io::Result<bool> {
    let bounds = ports.log.bounds(GroupId(id)).and_then(|bounds| Some((bounds.first, bounds.next?)));
    let (first, next) = bounds.unwrap_or((0, 0));
    if let Some(members) = newest_members(id, ports, first, next).await? {
        return Ok(is_only_voter(id, &members));
    }
    match snapshot_store(id, ports).load().await? {
        Some((snapshot, _)) => Ok(is_only_voter(id, snapshot.last_membership.membership())),
        // Of a group that has not begun only the founder's replica can begin it.
        None => Ok(next == 0 && id <= FIRST_REPLICAS),
    }
}

fn is_only_voter(id: u64, members: &Membership) -> bool {
    members.get_joint_config().iter().any(|voters| *voters == BTreeSet::from([id]))
}

/// Returns the last membership configuration among the entries `first..next`.
async fn newest_members(id: u64, ports: &ReplicaPorts, first: u64, next: u64) -> io::Result<Option<Membership>> {
    let mut until = next;
    while until > first {
        let from = until.saturating_sub(SURVEY_ENTRIES).max(first);
        let mut at = from;
        let mut newest = None;
        while at < until {
            for entry in ports.log.read(GroupId(id), at, until).await.map_err(io::Error::other)? {
                at = entry.index + 1;
                if let Payload::Membership(members) =
                    decode_entry(entry.index, &entry.payload).map_err(io::Error::other)?.payload
                {
                    newest = Some(members);
                }
            }
        }
        if newest.is_some() {
            return Ok(newest);
        }
        until = from;
    }
    Ok(None)
}
