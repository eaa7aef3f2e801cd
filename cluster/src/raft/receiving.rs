//! A replica's handling of requests from other replicas.

use openraft::raft::{AppendEntriesRequest, TransferLeaderRequest};
use tokio::time::Instant;

use super::replica::{Replica, Running};
use super::stored::{VoteBytes, decode_meta, log_id_of};
use super::types::{SnapshotMeta, Types, Vote};
use super::wire::{Appended, RaftAnswer, RaftMessage, SnapshotPart};
use crate::ports::offload;
use crate::storage::snapshots::{Draft, SnapshotError};

/// A snapshot that is being received.
pub(super) struct Receiving {
    meta: SnapshotMeta,
    /// Identifies the snapshot and its sender, so that parts of another snapshot are not mixed in.
    from: (VoteBytes, Vec<u8>),
    next: u64,
    /// The start of a piece that continues in the next part.
    piece: Vec<u8>,
    draft: Draft,
}

impl Replica {
    /// Handles a message from another replica.
    pub(crate) async fn answer(&self, message: RaftMessage) -> RaftAnswer {
        let Some(raft) = self.raft() else {
            return RaftAnswer::Failed(
                "the replica is starting; \
                 the sender retries automatically, so no action is needed unless this persists"
                    .to_owned(),
            );
        };
        if self.waits_for_room() {
            // openraft would keep every message in memory until the disk has space.
            return RaftAnswer::Failed(
                "the disk is full on the receiving node; enlarge the volume, or free space outside the data directory"
                    .to_owned(),
            );
        }

        let result = match message {
            RaftMessage::Append(append) => match append.read() {
                Ok(request) => self.append(raft, request).await,
                Err(error) => Err(error.to_string()),
            },
            RaftMessage::Vote(_) | RaftMessage::PreVote(_) if Instant::now() < self.silent_until => {
                Err("the replica has just started, and does not vote yet; \
                     the election is retried automatically, so no action is needed unless this persists"
                    .to_owned())
            }
            RaftMessage::Vote(ballot) => {
                raft.vote(ballot.read()).await.map(|vote| RaftAnswer::of_vote(&vote)).map_err(|error| error.to_string())
            }
            RaftMessage::PreVote(ballot) => raft
                .pre_vote(ballot.read())
                .await
                .map(|vote| RaftAnswer::of_vote(&vote))
                .map_err(|error| error.to_string()),
            RaftMessage::Transfer { from, to, last } => {
                let request = TransferLeaderRequest::new(Vote::from(from), to, last.map(log_id_of));
                match raft.handle_transfer_leader(request).await {
                    Ok(transferred) => Ok(RaftAnswer::Transfer(transferred.map_err(|error| error.to_string()))),
                    Err(error) => Err(error.to_string()),
                }
            }
            RaftMessage::Snapshot(part) => self.receive(raft, part).await,
        };
        result.unwrap_or_else(RaftAnswer::Failed)
    }

    /// Handles a request that carries entries or a heartbeat.
    async fn append(&self, raft: &Running, request: AppendEntriesRequest<Types>) -> Result<RaftAnswer, String> {
        let arrived = Instant::now();
        let appended = Appended::new(&raft.append_entries(request).await.map_err(|error| error.to_string())?);
        // A former leader's messages must not hold up an election.
        if !matches!(appended, Appended::HigherVote(_)) {
            self.note_leader(arrived);
        }
        Ok(RaftAnswer::Append(appended))
    }

    /// Stores one part of a snapshot, and installs the snapshot after the last part.
    async fn receive(&self, raft: &Running, part: SnapshotPart) -> Result<RaftAnswer, String> {
        let mut receiving = self.receiving.lock().await;
        let vote = Vote::from(part.vote);
        if receiving.as_ref().is_some_and(|current| vote < Vote::from(current.from.0)) {
            return Err(
                "ignored a snapshot, because a newer leader is sending another one; no action is needed".to_owned()
            );
        }

        if part.number == 0 {
            let meta = decode_meta(&part.meta).map_err(|error| error.to_string())?;
            let group = self.snapshot_store.group;
            let bytes = part.meta.clone();
            let index = meta.last_log_id.map_or(0, |last| last.index);
            let draft = self.ports.with_snapshots(move |snapshots| snapshots.begin(group, index, &bytes)).await?;
            let from = (part.vote, part.meta.clone());
            *receiving = Some(Receiving { meta, from, next: 0, piece: Vec::new(), draft });
        }

        let mut current = receiving.take().ok_or(
            "received a part of a snapshot whose transfer is not in progress; \
             the leader sends the snapshot again, so no action is needed unless this persists",
        )?;
        if current.from.0 != part.vote || current.from.1 != part.meta {
            *receiving = Some(current);
            return Err(
                "ignored a part of a snapshot, because another snapshot is being received; no action is needed"
                    .to_owned(),
            );
        }
        if current.next != part.number {
            return Err(format!(
                "received part {} of a snapshot, but expected part {}; \
                 the leader sends the snapshot again, so no action is needed unless this persists",
                part.number, current.next
            ));
        }

        current.next += 1;
        let is_last = part.fragments.is_last;
        let pieces = part.fragments.join(&mut current.piece)?;
        let write = move || -> Result<Result<Receiving, SnapshotMeta>, SnapshotError> {
            for piece in pieces {
                current.draft.push(&piece)?;
            }
            if is_last {
                current.draft.keep()?;
                return Ok(Err(current.meta));
            }
            Ok(Ok(current))
        };

        match offload::try_call(&*self.ports.offload, write).await? {
            Ok(current) => {
                *receiving = Some(current);
                Ok(RaftAnswer::Part)
            }
            Err(meta) => {
                let installed = raft.install_full_snapshot(vote, self.snapshot_store.kept(&meta)).await;
                Ok(RaftAnswer::Installed((&installed.map_err(|error| error.to_string())?.vote).into()))
            }
        }
    }
}
