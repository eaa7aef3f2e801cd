//! Handles requests from other nodes.

use std::sync::Arc;

use proffer_engine::codec;
use tokio::time::Instant;

use crate::learning::Learning;
use crate::membership::joining::Admission;
use crate::membership::stale_disk_check::StaleDiskCheck;
use crate::meta::failure_detector::Heartbeats;
use crate::ports::BoxFuture;
use crate::raft::groups::RaftGroups;
use crate::requests::LeaderLocation;
use crate::routing::learning::room_on;
use crate::routing::message::encode_answer;
use crate::routing::{LeaderClient, Message, PeerAnswer, Recipient, Request as _, not_led};
use crate::transport::{Class, Hello, Lane, Request, Service};
use crate::types::error::Error;
use crate::types::group::Group;

/// The service that answers other nodes' requests to this node.
#[derive(Clone)]
pub(crate) struct PeerService {
    pub(crate) leader_client: LeaderClient,
    pub(crate) groups: Arc<RaftGroups>,
    pub(crate) admission: Arc<Admission>,
    pub(crate) heartbeats: Arc<Heartbeats>,
    pub(crate) stale_disk_check: Arc<StaleDiskCheck>,
    pub(crate) learning: Arc<Learning>,
}

impl PeerService {
    /// Updates the address of a peer, which may change on a restart. The handshake has already verified the peer.
    fn meet_again(&self, node: u64, address: &str) {
        if let Some(peers) = self.leader_client.peers.load_full()
            && !address.is_empty()
        {
            peers.set_route(node, address);
        }
    }

    /// Answers a message, or relays it. Returns the encoded answer.
    async fn receive(&self, from: u64, request: Request, deadline: Instant) -> Result<Vec<u8>, Error> {
        let Request { class, lane, body, .. } = request;
        let mut message = decode(&body)?;
        if let Message::Relay { to, message: relayed } = message {
            let recipient = match to {
                Recipient::Node(node) => LeaderLocation::At(node),
                Recipient::Leader(group) => self.leader_client.locate(group)?,
            };
            message = match recipient {
                LeaderLocation::Here => decode(&relayed)?,
                LeaderLocation::At(node) => {
                    return self.leader_client.pass_on(node, (lane, class), relayed, deadline).await;
                }
                LeaderLocation::Nowhere => {
                    return Err(not_led("the node that relayed the call knows no leader; retry shortly"));
                }
            };
        }

        let local = &self.leader_client.local;
        if let Message::Fetch(number) = message {
            return local.large_answers.take(number).ok_or(Error::Unknown);
        }

        let answer = encode_answer(self.answer(from, lane, message, deadline).await);
        match answer.len() {
            bytes if bytes <= lane.body_bytes_max() => Ok(answer),
            bytes if bytes <= Lane::Bulk.body_bytes_max() => {
                let number = local.entropy.u64();
                local.large_answers.keep(number, answer);
                Ok(encode_answer(Ok(PeerAnswer::Kept(number))))
            }
            _ if class == Class::Call => Err(Error::AnswerTooLarge),
            _ => Err(Error::Unknown),
        }
    }

    /// Answers a message on this node. A request for a group that is not led here fails: its sender looks for the leader.
    async fn answer(&self, from: u64, lane: Lane, message: Message, deadline: Instant) -> Result<PeerAnswer, Error> {
        let client = &self.leader_client;
        match message {
            Message::Leading(claims) => {
                for claim in claims {
                    let node = claim.node;
                    let can_write = claim.can_write;
                    if client.directory.hear(from, claim) {
                        // The node lives, though it may be heard by others only.
                        self.heartbeats.hear(node);
                        self.heartbeats.set_can_write(node, can_write);
                    }
                }
                Ok(PeerAnswer::Heard)
            }
            Message::Reached(reaches) => {
                self.stale_disk_check.note(&reaches);
                Ok(PeerAnswer::Heard)
            }
            Message::Learn(marks) => {
                let (counts, has_more) = self.learning.later_than(&marks, room_on(lane));
                Ok(PeerAnswer::Learned(counts, has_more))
            }
            Message::Shard(shard, request) => client.local.shard(shard, request, deadline).await.map(PeerAnswer::Shard),
            Message::Meta(request) => client.local.meta(request, deadline).await.map(PeerAnswer::Meta),
            Message::Recover(request) => request.serve(client, Group::Meta, deadline).await.map(PeerAnswer::Meta),
            Message::Leader(group, request) => request.serve(client, group, deadline).await,
            Message::Node(request) => request.serve(client, deadline).await,
            Message::Call(shard, call) => call.serve(client, shard, deadline).await,
            Message::Relay { .. } | Message::Fetch(_) => Err(Error::Invalid(
                "a message between nodes was relayed more than once; report this as a bug".to_owned(),
            )),
        }
    }
}

impl Service for PeerService {
    fn serve(&self, from: &Hello, request: Request) -> BoxFuture<'static, Vec<u8>> {
        let deadline = Instant::now() + request.within;
        let node = from.node;
        self.heartbeats.hear(node);
        if node != 0 && self.leader_client.directory.hear_start(node, from.boots) {
            self.meet_again(node, &from.address);
        }

        if node == 0 {
            // Who is of no cluster yet has one thing to ask.
            let admission = Arc::clone(&self.admission);
            return Box::pin(async move { admission.answer(&request.body, deadline).await });
        }

        match request.class {
            Class::Raft => {
                let groups = Arc::clone(&self.groups);
                Box::pin(async move {
                    let answer = match codec::decode("a message between replicas", &request.body) {
                        Ok((to, message)) => groups.answer(to, message).await,
                        Err(error) => crate::raft::RaftAnswer::Failed(error.to_string()),
                    };
                    codec::encode(&answer)
                })
            }
            Class::Own | Class::Call => {
                let service = self.clone();
                Box::pin(async move {
                    service.receive(node, request, deadline).await.unwrap_or_else(|error| encode_answer(Err(error)))
                })
            }
        }
    }
}

fn decode(bytes: &[u8]) -> Result<Message, Error> {
    codec::decode("another node's request", bytes).map_err(|error| Error::Invalid(error.to_string()))
}
