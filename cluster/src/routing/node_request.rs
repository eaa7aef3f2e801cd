//! Requests that any node serves, the sender included.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::{Answer, LeaderClient, Local, Message};
use crate::types::error::Error;
use crate::types::group::Group;
use crate::types::limits::PLACE_LOOK_MS;

/// Something that a node does for whoever asks.
pub(crate) trait NodeRequest: Copy + Send + Sync {
    /// How another node is asked.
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

    /// Has whoever leads a group do it, as soon as somebody does; says who that is.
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
