//! Answers what other nodes ask.

use std::sync::Arc;

use proffer_engine::codec;
use tokio::time::Instant;

use crate::learning::Learning;
use crate::membership::joining::Admission;
use crate::membership::stale_disk_check::StaleDiskCheck;
use crate::meta::failure_detector::Heartbeats;
use crate::ports::propose::Pending;
use crate::raft::groups::RaftGroups;
use crate::routing::learning::room_on;
use crate::routing::message::encode_answer;
use crate::routing::{Answer, LeaderClient, Message, NodeRequest, ToMeta};
use crate::transport::{Class, Hello, Request, Service};
use crate::types::error::Error;
use crate::types::group::Group;

/// This node, as others see it.
pub(crate) struct PeerService {
    pub(crate) leader_client: LeaderClient,
    pub(crate) groups: Arc<RaftGroups>,
    pub(crate) admission: Arc<Admission>,
    pub(crate) heartbeats: Arc<Heartbeats>,
    pub(crate) stale_disk_check: Arc<StaleDiskCheck>,
    pub(crate) learning: Arc<Learning>,
}

impl PeerService {
    /// A node that was started again may be reached elsewhere than before: who it is has been judged when it came.
    fn meet_again(&self, node: u64, address: &str) {
        if let Some(peers) = self.leader_client.ways.load_full()
            && !address.is_empty()
        {
            peers.set_route(node, address);
        }
    }
}

impl Service for PeerService {
    fn serve(&self, from: &Hello, request: Request) -> Pending<'static, Vec<u8>> {
        let deadline = Instant::now() + request.within;
        let (node, leader_client) = (from.node, self.leader_client.clone());
        self.heartbeats.hear(node);
        if node != 0 && self.leader_client.directory.hear_start(node, from.boots) {
            self.meet_again(node, &from.address);
        }
        let Request { class, lane, within, body } = request;
        if node == 0 {
            // Who is of no cluster yet has one thing to ask.
            let admission = Arc::clone(&self.admission);
            return Box::pin(async move { admission.answer(&body, deadline).await });
        }
        match class {
            Class::Raft => {
                let groups = Arc::clone(&self.groups);
                Box::pin(async move {
                    let answer = match codec::decode("a message between replicas", &body) {
                        Ok((to, message)) => groups.answer(to, message).await,
                        Err(error) => crate::raft::RaftAnswer::Failed(error.to_string()),
                    };
                    codec::encode(&answer)
                })
            }
            Class::Call => Box::pin(async move { leader_client.answerer().await.answer(body, within).await }),
            Class::Own => {
                let (heartbeats, stale_disk_check) = (Arc::clone(&self.heartbeats), Arc::clone(&self.stale_disk_check));
                let learning = Arc::clone(&self.learning);
                Box::pin(async move {
                    let answer = match codec::decode("another node's request", &body) {
                        Ok(Message::Leading(claims)) => {
                            for claim in claims {
                                let of = claim.node;
                                if leader_client.directory.hear(node, claim) {
                                    // It lives, though it may be heard by others only.
                                    heartbeats.hear(of);
                                }
                            }
                            Ok(Answer::Heard)
                        }
                        Ok(Message::Reached(reaches)) => {
                            stale_disk_check.note(&reaches);
                            Ok(Answer::Heard)
                        }
                        Ok(Message::Learn(marks)) => {
                            let (told, has_more) = learning.later_than(&marks, room_on(lane));
                            Ok(Answer::Learned(told, has_more))
                        }
                        Ok(Message::Pass { to, message }) => {
                            leader_client.pass_on(to, lane, message, deadline).await.map(Answer::Passed)
                        }
                        Ok(Message::ReplicaSurvey(group)) => {
                            Ok(Answer::ReplicaSurvey(leader_client.local.groups.survey_replica(group)))
                        }
                        Ok(Message::Recover(request)) => leader_client.recover_here(request, deadline).await,
                        Ok(Message::Backup(request)) => request.run(&leader_client.local, deadline).await,
                        Ok(Message::Doctor(request)) => request.run(&leader_client.local, deadline).await,
                        Ok(Message::Shard(shard, request)) => leader_client.local.shard(shard, request, deadline).await,
                        Ok(Message::Meta(request)) => hear(&leader_client, request, deadline).await,
                        Err(error) => Err(Error::Invalid(error.to_string())),
                    };
                    encode_answer(answer)
                })
            }
        }
    }
}

/// It is answered if the meta group is led here, and not passed on: who asked looks for the leader itself. Only a wish for a lease is,
/// once: who has none may not know who leads.
async fn hear(leader_client: &LeaderClient, request: ToMeta, deadline: Instant) -> Result<Answer, Error> {
    if let ToMeta::Renew { renew, relayed: false } = request
        && !leader_client.local.meta.is_up()
    {
        let message = Message::Meta(ToMeta::Renew { renew, relayed: true });
        return match leader_client.leader_elsewhere(Group::Meta) {
            Some(leader) => leader_client.ask_directly(leader, &message, deadline).await,
            None => Err(crate::routing::not_led("the catalogue")),
        };
    }
    leader_client.local.meta(request, deadline).await
}
