//! Sends openraft's messages to the other replicas of a group, through a [`Carrier`].

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use futures_util::Stream;
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable};
use openraft::network::{RPCOption, RPCTypes, RaftNetworkFactory, RaftNetworkV2, stream_append_sequential};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse, VoteRequest,
    VoteResponse,
};
use openraft::type_config::alias::SnapshotOf;

use super::batching::Batching;
use super::machine::SnapshotFile;
use super::pace::Pace;
use super::parts::Packer;
use super::stored::{encode_meta, log_id_of};
use super::types::{ReplicaNode, Types, Vote, position_of};
use super::wire::{Append, Ballot, RaftAnswer, RaftMessage, SnapshotPart};
use crate::ports::offload::{self, Offload, Pool};
use crate::types::limits::SNAPSHOT_PART_BYTES_MAX;

/// Carries messages to replicas on other nodes.
///
/// Contract: a message arrives at most once, and answers are matched to their messages. A lost message ends in
/// [`Unreached`] or never completes, so callers must set a timeout.
pub(crate) trait Carrier: Send + Sync + 'static {
    /// Sends a message to the replica `to` on `host`, and returns its answer.
    fn ask(
        &self,
        to: u64,
        host: ReplicaNode,
        message: RaftMessage,
        within: Duration,
    ) -> BoxFuture<'_, Result<RaftAnswer, Unreached>>;
}

/// The reason why a request got no answer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Unreached {
    /// There is no connection. An immediate retry will not help.
    #[error("unreachable: {0}")]
    Unreachable(String),
    /// The connection broke, or the answer is malformed.
    #[error("{0}")]
    Broken(String),
    /// The request timed out.
    #[error("the peer did not answer in time; check its load and the network if this persists")]
    TimedOut,
}

/// Creates the clients through which one replica calls the others of its group.
#[derive(Clone)]
pub(super) struct Network {
    pub(super) own: u64,
    pub(super) carrier: Arc<dyn Carrier>,
    pub(super) offload: Arc<dyn Offload>,
    pub(super) pace: Arc<Pace>,
    /// Time allowed for entries to become durable on the receiver.
    pub(super) append_within: Duration,
    pub(super) batching: Batching,
}

/// The client that sends Raft messages to one replica.
pub(super) struct ReplicaClient {
    network: Network,
    to: u64,
    host: ReplicaNode,
}

impl RaftNetworkFactory<Types> for Network {
    type Network = ReplicaClient;

    async fn new_client(&mut self, target: u64, node: &ReplicaNode) -> ReplicaClient {
        ReplicaClient { network: self.clone(), to: target, host: *node }
    }
}

impl ReplicaClient {
    async fn ask(
        &self,
        message: RaftMessage,
        action: RPCTypes,
        within: Duration,
    ) -> Result<RaftAnswer, RPCError<Types>> {
        let answer = self.network.carrier.ask(self.to, self.host, message, within);
        match tokio::time::timeout(within, answer).await.unwrap_or(Err(Unreached::TimedOut)) {
            Ok(RaftAnswer::Failed(reason)) => Err(broken(reason)),
            Ok(answer) => Ok(answer),
            Err(error @ Unreached::Unreachable(_)) => Err(RPCError::Unreachable(Unreachable::new(&error))),
            Err(Unreached::Broken(reason)) => Err(broken(reason)),
            Err(Unreached::TimedOut) => {
                Err(RPCError::Timeout(Timeout { action, id: self.network.own, target: self.to, timeout: within }))
            }
        }
    }
}

fn broken(reason: String) -> RPCError<Types> {
    RPCError::Network(NetworkError::new(&Unreached::Broken(reason)))
}

fn unexpected_answer(answer: &RaftAnswer) -> RPCError<Types> {
    broken(format!("a replica sent an unexpected answer: {answer:?}; report this as a bug"))
}

impl RaftNetworkV2<Types> for ReplicaClient {
    type SnapshotData = SnapshotFile;

    fn stream_append<'s, S>(
        &'s mut self,
        requests: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Result<AppendResult<Types>, RPCError<Types>>>, RPCError<Types>>>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + Send + Unpin + 'static,
    {
        let requests = self.network.batching.clone().apply_to(requests);
        stream_append_sequential(self, requests, option)
    }

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        option: RPCOption,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        // With entries the answer comes when they are durable there: a slow disk must not have them sent again and again.
        let within = if request.entries.is_empty() { option.soft_ttl() } else { self.network.append_within };
        let message = RaftMessage::Append(Append::new(&request));
        let answer = self.ask(message, RPCTypes::AppendEntries, within).await?;
        let RaftAnswer::Append(appended) = answer else { return Err(unexpected_answer(&answer)) };
        Ok(appended.read())
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.ballot(RaftMessage::Vote(Ballot::new(&request)), option).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.ballot(RaftMessage::PreVote(Ballot::new(&request)), option).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: SnapshotOf<Types, SnapshotFile>,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        tokio::select! {
            biased;
            closed = cancel => Err(StreamingError::Closed(closed)),
            sent = self.send_snapshot(vote, snapshot, option) => sent.map_err(StreamingError::from),
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RPCError<Types>> {
        let message = RaftMessage::Transfer {
            from: request.from_leader().into(),
            to: *request.to_node_id(),
            last: request.last_log_id().map(position_of),
        };
        let answer = self.ask(message, RPCTypes::TransferLeader, option.soft_ttl()).await?;
        let RaftAnswer::Transfer(transferred) = answer else { return Err(unexpected_answer(&answer)) };
        transferred.map(Ok).map_err(broken)
    }
}

impl ReplicaClient {
    async fn ballot(&self, message: RaftMessage, option: RPCOption) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let answer = self.ask(message, RPCTypes::Vote, option.soft_ttl()).await?;
        let RaftAnswer::Vote { vote, granted, last } = answer else { return Err(unexpected_answer(&answer)) };
        Ok(VoteResponse::new(Vote::from(vote), last.map(log_id_of), granted))
    }

    /// Sends a snapshot in parts. Each part waits for the previous acknowledgment and for the node's rate limit.
    async fn send_snapshot(
        &self,
        vote: Vote,
        snapshot: SnapshotOf<Types, SnapshotFile>,
        option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, RPCError<Types>> {
        let meta = encode_meta(&snapshot.meta);
        let SnapshotFile { group, index, snapshots } = snapshot.snapshot;
        let open = move || snapshots.chunks(group, index);
        let read_error = |error: &dyn std::fmt::Display| {
            broken(format!("cannot read the snapshot to send to another replica: {error}"))
        };
        let offload = &*self.network.offload;
        let mut packer = Packer::new(offload::try_call(offload, open).await.map_err(|error| read_error(&error))?);

        for number in 0.. {
            let pack = move || (packer.pack(SNAPSHOT_PART_BYTES_MAX), packer);
            let (packed, rest) = offload::call(offload, Pool::Bulk, pack).await.map_err(|lost| read_error(&lost))?;
            packer = rest;
            let fragments = packed.map_err(|error| read_error(&error))?;
            if fragments.list.is_empty() {
                return Err(broken(
                    "the snapshot to send to another replica is empty; report this as a bug".to_owned(),
                ));
            }

            let is_last = fragments.is_last;
            self.network.pace.take(fragments.bytes()).await;
            let part = SnapshotPart { vote: (&vote).into(), meta: meta.clone(), number, fragments };
            let answer = self.ask(RaftMessage::Snapshot(part), RPCTypes::InstallSnapshot, option.soft_ttl()).await?;
            if let RaftAnswer::Installed(vote) = answer {
                return Ok(SnapshotResponse::new(Vote::from(vote)));
            }
            if answer != RaftAnswer::Part {
                return Err(unexpected_answer(&answer));
            }
            if is_last {
                break;
            }
        }

        Err(broken(
            "the other replica received the snapshot, but did not install it; \
             the node retries automatically, so no action is needed unless this persists"
                .to_owned(),
        ))
    }
}
