//! Requests that any node serves, the sender included.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::{Answer, LeaderClient, Local, Message};
use crate::types::error::Error;
use crate::types::group::Group;
use crate::types::limits::PLACE_LOOK_MS;

/// A request that a node executes for any caller.
pub(crate) trait NodeRequest: Copy + Send + Sync {
    /// Returns the message that sends this request to another node.
    fn message(self) -> Message;

    /// Does it here.
    fn run(self, local: &Local, deadline: Instant) -> impl Future<Output = Result<Answer, Error>> + Send;
}

impl LeaderClient {
    /// Has a node do it.
    pub(crate) async fn send_on(
        &self,
        node: u64,
        request: impl NodeRequest,
        deadline: Instant,
    ) -> Result<Answer, Error> {
        if node == self.directory.own() {
            return request.run(&self.local, deadline).await;
        }
        self.ask(node, &request.message(), deadline).await
    }

    /// Sends the request to the group's leader, as soon as there is one. Returns the leader's node with the answer.
    pub(crate) async fn send_to_leader(
        &self,
        group: Group,
        request: impl NodeRequest,
        deadline: Instant,
    ) -> Result<(u64, Answer), Error> {
        loop {
            let answer = match self.leader(group) {
                Some((node, _)) => self.send_on(node, request, deadline).await.map(|answer| (node, answer)),
                None => Err(Error::NotLed { reason: group.to_string() }),
            };
            let look = Instant::now() + Duration::from_millis(PLACE_LOOK_MS);
            if !matches!(answer, Err(Error::NotLed { .. })) || look >= deadline {
                return answer;
            }
            sleep(Duration::from_millis(PLACE_LOOK_MS)).await;
        }
    }
}
