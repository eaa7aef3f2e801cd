//! The data that a surviving replica passes to the replica that re-creates its group after the others are permanently lost (docs/adr/0012). The whole
//! log counts, known to be committed or not, because an entry that the survivor does not know to be committed may have been acknowledged.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bincode::{Decode, Encode};
use openraft::entry::RaftEntry;
use openraft::impls::leader_id_adv::LeaderId;
use proffer_engine::profile::command::Position;

use super::replica::{Found, Replica, ReplicaPorts, snapshot_store};
use super::stored::{Head, decode_entry};
use super::survey::{read_head, read_log_id};
use super::types::{
    Commands, Entry, Kind, LogId, Membership, Payload, ReplicaNode, SnapshotMeta, StoredMembership, Vote, position_of,
};
use crate::ports::propose::{Pieces, StoredPieces};
use crate::storage::log::GroupId;
use crate::types::remedy::REPLACE_OR_RESTORE;

/// A summary of a group's replica on one node.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct ReplicaSurvey {
    /// The id of the replica.
    pub(crate) replica: u64,
    /// Position of the last entry in the replica's log.
    pub(crate) last: Option<Position>,
    /// The highest term in which the replica has voted.
    pub(crate) term: u64,
    /// The voters that the replica knows: two sets during a membership change.
    pub(crate) voters: Vec<BTreeSet<u64>>,
    /// True if the replica leads its group.
    pub(crate) leads: bool,
}

/// The snapshot and log of a stopped replica, read for forced recovery.
pub(crate) struct RecoverySource {
    pieces: Option<StoredPieces>,
    ports: ReplicaPorts,
    group: GroupId,
    kind: Kind,
    term: u64,
    /// The last entry read, or the one that the snapshot ends with.
    last: Option<LogId>,
    /// Entries that were read from disk but not returned yet.
    ready: VecDeque<Entry>,
    next: u64,
    end: u64,
}

impl RecoverySource {
    /// Opens the stored data of a stopped replica.
    ///
    /// # Errors
    /// If the data is unreadable or incomplete.
    pub(crate) async fn of(replica: u64, kind: Kind, ports: &ReplicaPorts) -> Result<RecoverySource, String> {
        let group = GroupId(replica);
        let log = &ports.log;
        let Found { snapshot, pieces, .. } = Replica::find(replica, ports).await.map_err(|error| error.to_string())?;
        let head = read_head(log, group).map_err(|error| error.to_string())?;
        let last = snapshot.as_ref().and_then(|meta| meta.last_log_id);
        if head.purged > last {
            return Err(format!(
                "entries are missing between the newest valid snapshot and the write-ahead log; {REPLACE_OR_RESTORE}"
            ));
        }

        let (first, end) = log.bounds(group).and_then(|bounds| Some((bounds.first, bounds.next?))).unwrap_or((0, 0));
        let next = last.map_or(first, |last| last.index + 1);
        let term = head.vote.map_or(0, |vote| vote.leader_id.term);
        let mut source =
            RecoverySource { pieces, ports: ports.clone(), group, kind, term, last, ready: VecDeque::new(), next, end };

        if let Some(last) = last.filter(|last| (first..end).contains(&last.index)) {
            // A snapshot that was sent overrules entries before and after it, if these are of another log.
            if read_log_id(log, group, last.index).await.map_err(|error| error.to_string())? != last {
                source.end = source.next;
            }
        }
        Ok(source)
    }

    /// Returns the pieces of the snapshot that precedes the log entries; `None` if the log starts from the empty state.
    pub(crate) fn pieces(&mut self) -> Option<StoredPieces> {
        self.pieces.take()
    }

    /// Returns the position and commands of the next entry that has commands.
    ///
    /// # Errors
    /// If the log cannot be read.
    pub(crate) async fn next_commands(&mut self) -> Result<Option<(Position, Commands)>, String> {
        loop {
            if self.ready.is_empty() && self.next < self.end {
                let read = self.ports.log.read(self.group, self.next, self.end).await;
                for entry in read.map_err(|error| error.to_string())? {
                    let decoded = decode_entry(entry.index, &entry.payload).map_err(|error| error.to_string())?;
                    self.ready.push_back(decoded);
                    self.next = entry.index + 1;
                }
            }
            let Some(entry) = self.ready.pop_front() else { return Ok(None) };
            let log_id = entry.log_id();
            self.last = Some(log_id);
            match entry.payload {
                Payload::Blank | Payload::Membership(_) => {}
                Payload::Normal(proposal) => {
                    let commands = proposal.commands(self.kind).map_err(|error| error.to_string())?;
                    return Ok(Some((position_of(&log_id), commands)));
                }
            }
        }
    }

    /// Returns the position of the last log entry. Valid once everything has been read.
    pub(crate) fn last(&self) -> Option<Position> {
        self.last.as_ref().map(position_of)
    }

    /// Durably stores `state`, which includes all entries, as the initial state of the new replica `heir`. That replica
    /// is the group's only voter. Its log continues after the old one, in terms above `term_floor`.
    ///
    /// # Errors
    /// If there is no data to pass on, or the disk failed. The call can be retried.
    pub(crate) async fn hand_on(
        self,
        heir: u64,
        host: ReplicaNode,
        term_floor: u64,
        state: Pieces,
        ports: &ReplicaPorts,
    ) -> Result<(), String> {
        let last = self.last.ok_or(
            "the replica's log is empty, so there is nothing to recover; use another node, or restore a backup",
        )?;
        let term = term_floor.max(self.term).max(last.leader_id.term);
        begin_with((heir, host), last, term, state, ports).await
    }

    /// Returns true if the initial state of `heir` has been stored completely.
    ///
    /// # Errors
    /// If the disk failed.
    pub(crate) async fn is_handed_on(heir: u64, ports: &ReplicaPorts) -> Result<bool, String> {
        let group = GroupId(heir);
        let Some(next) = ports.log.bounds(group).and_then(|bounds| bounds.next) else { return Ok(false) };
        let kept = ports.with_snapshots(move |snapshots| snapshots.kept(group)).await?;
        Ok(kept.iter().any(|index| index + 1 == next))
    }
}

/// Durably stores `state` as the initial state of a replica that is its group's only voter. Its log continues after
/// `last`, in terms above `term`.
///
/// # Errors
/// If the disk failed. The call can be retried.
async fn begin_with(
    (replica, host): (u64, ReplicaNode),
    last: LogId,
    term: u64,
    state: Pieces,
    ports: &ReplicaPorts,
) -> Result<(), String> {
    let group = GroupId(replica);
    let members = Membership::new(vec![[replica].into()], BTreeMap::from([(replica, host)]));
    let members = members.map_err(|error| error.to_string())?;
    let meta = SnapshotMeta { last_log_id: Some(last), last_membership: StoredMembership::new(Some(last), members) };
    ports.with_snapshots(move |snapshots| snapshots.remove_all(group)).await?;
    snapshot_store(replica, ports).write(&meta, state).await.map_err(|error| error.to_string())?;
    // From here on the log says that all is there: see `RecoverySource::is_handed_on`.
    let vote = Vote { leader_id: LeaderId { term, node_id: replica }, committed: false };
    let head = Head { vote: Some(vote), purged: Some(last) };
    ports.log.save_state(group, head.encode()).await.map_err(|error| error.to_string())?;
    ports.log.purge(group, last.index).await.map_err(|error| error.to_string())
}

/// Stores a state that comes from no replica of the group, such as a backup's, as the initial state of its only voter.
/// The log continues after `index`, in terms above `term`.
///
/// # Errors
/// The disk failed.
pub(crate) async fn transplant(
    (replica, host): (u64, ReplicaNode),
    (term, index): (u64, u64),
    state: Pieces,
    ports: &ReplicaPorts,
) -> Result<(), String> {
    let last = LogId::new(LeaderId { term, node_id: replica }, index);
    begin_with((replica, host), last, term, state, ports).await
}
