//! Coordinates a backup on the node that received the request: has every group's leader take a consistent snapshot, and fetches the snapshots.

use std::collections::VecDeque;
use std::time::Duration;

use futures_util::future::try_join_all;
use proffer_engine::codec;
use proffer_engine::profile::command::Position;
use tokio::time::Instant;

use super::archive::{GroupHead, Manifest, Writer};
use crate::client::handle::Handle;
use crate::routing::{LeaderClient, PeerAnswer, ToLeader, ToNode, soon};
use crate::types::error::Error;
use crate::types::group::Group;
use crate::types::limits::{BACKUP_BATCH_MS, BACKUP_ERASURES_MS, BACKUP_HOLD_MS};

/// A backup whose snapshots are taken. Yields the backup file in chunks.
pub struct Backup {
    leader_client: LeaderClient,
    number: u64,
    writer: Option<Writer>,
    /// The file's first bytes, until they are taken.
    first: Option<Vec<u8>>,
    parts: VecDeque<RemoteSnapshot>,
}

impl std::fmt::Debug for Backup {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Backup").field("parts", &self.parts.len()).finish_non_exhaustive()
    }
}

/// The portion of a group's snapshot that has not been fetched yet.
struct RemoteSnapshot {
    group: Group,
    /// The node that holds the snapshot.
    node: u64,
    position: Position,
    fetched: u64,
}

impl Handle {
    /// Snapshots every group while the cluster keeps serving. The backup includes all writes acknowledged before.
    /// Verify it with [`check`](super::check), and take another if its parts are inconsistent, as after a leader
    /// change. Right after an erasure, the backup first waits up to eight seconds.
    ///
    /// # Errors
    /// A group has no leader, or its snapshot could not be taken in time.
    pub async fn back_up(&self) -> Result<Backup, Error> {
        self.wait_for_recent_erasures(Instant::now() + Duration::from_millis(BACKUP_ERASURES_MS)).await?;

        let leader_client = self.inner.leader_client.clone();
        let number = self.local().entropy.u64();
        let (writer, first) = Writer::begin(&Manifest { founding: self.inner.founding, taken_at: self.time()? });
        self.fold_spools(soon()).await;
        let deadline = Instant::now() + Duration::from_millis(BACKUP_HOLD_MS);
        leader_client.call(Group::Meta, &ToLeader::Hold { backup: number }, deadline).await?;
        let cut = async |group| {
            let answer = leader_client.call(group, &ToLeader::Cut { backup: number }, deadline).await?;
            let PeerAnswer::Cut { node, position } = answer else { return Err(Error::Unknown) };
            Ok(RemoteSnapshot { group, node, position, fetched: 0 })
        };
        // The ledger after everything that was granted out of it.
        let shards = try_join_all(self.local().shard_map().all().map(|shard| cut(Group::Shard(shard)))).await?;
        let mut parts = VecDeque::from(shards);
        parts.push_front(cut(Group::Meta).await?);
        Ok(Backup { leader_client, number, writer: Some(writer), first: Some(first), parts })
    }
}

impl Backup {
    /// Returns the next chunk of the backup file; `None` after the last.
    ///
    /// # Errors
    /// If a part could not be fetched. The backup must then be taken again.
    pub async fn next(&mut self) -> Result<Option<Vec<u8>>, Error> {
        if let Some(first) = self.first.take() {
            return Ok(Some(first));
        }
        let Some(part) = self.parts.front_mut() else { return Ok(self.writer.take().map(Writer::finish)) };
        let RemoteSnapshot { group, node, position, fetched } = *part;
        let deadline = Instant::now() + Duration::from_millis(BACKUP_BATCH_MS);
        let fetch = ToNode::Fetch { backup: self.number, group, from: fetched };
        let PeerAnswer::Pieces(pieces, left) = self.leader_client.call_node(node, fetch, deadline).await? else {
            return Err(Error::Unknown);
        };
        part.fetched += pieces.len() as u64;
        if left == 0 {
            self.parts.pop_front();
        }
        let writer = self.writer.as_mut().expect("it is taken after the last part");
        let mut bytes = Vec::new();
        if fetched == 0 {
            let head = GroupHead { group, position, pieces: pieces.len() as u64 + left };
            bytes.extend(writer.block(&codec::encode(&head)));
        }
        pieces.iter().for_each(|piece| bytes.extend(writer.block(piece)));
        Ok(Some(bytes))
    }
}
