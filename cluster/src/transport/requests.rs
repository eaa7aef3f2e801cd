//! The client side of a connection, which tracks unanswered requests.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use super::framing::Ended;
use super::load::{Load, Slot};
use super::outbox::{Outbox, Outgoing};
use super::wire::{Failure, Message};
use super::{Class, Unreached};

/// The outgoing requests in flight on one connection.
#[derive(Default)]
pub(super) struct Requests {
    outbox: Arc<Outbox>,
    load: Arc<Load>,
    open: Mutex<Open>,
}

#[derive(Default)]
struct Open {
    last: u64,
    waiting: BTreeMap<u64, oneshot::Sender<Result<Vec<u8>, Failure>>>,
    ended: Option<String>,
}

impl Requests {
    pub(super) fn outbox(&self) -> &Outbox {
        &self.outbox
    }

    fn open(&self) -> MutexGuard<'_, Open> {
        self.open.lock().expect("no holder panics")
    }

    /// Sends a request and waits for the answer. Dropping the future cancels the request on both nodes.
    pub(super) async fn ask(&self, class: Class, body: Vec<u8>, deadline: Instant) -> Result<Vec<u8>, Unreached> {
        let slot = self.load.take(class, body.len()).ok_or_else(|| match class {
            Class::Raft => Unreached::Broken("too many requests to the peer are in progress; retry shortly".to_owned()),
            Class::Own | Class::Call => Unreached::Busy,
        })?;

        let (sender, answer) = oneshot::channel();
        let id = {
            let mut open = self.open();
            if let Some(reason) = &open.ended {
                return Err(Unreached::Unreachable(reason.clone()));
            }
            open.last += 1;
            let id = open.last;
            open.waiting.insert(id, sender);
            id
        };

        let _asked = OpenRequest { requests: self, id, class, _slot: slot };
        self.outbox.push(id, class, Outgoing::Request { class, deadline, body });
        match timeout_at(deadline, answer).await {
            Err(_) => Err(Unreached::TimedOut),
            Ok(Ok(Ok(body))) => Ok(body),
            Ok(Ok(Err(Failure::Busy))) => Err(Unreached::Busy),
            Ok(Ok(Err(Failure::Late))) => Err(Unreached::TimedOut),
            Ok(Ok(Err(Failure::TooLarge))) => Err(Unreached::AnswerTooLarge),
            Ok(Ok(Err(Failure::Lost))) => Err(Unreached::Broken(
                "the peer dropped the request without an answer; check the peer's log".to_owned(),
            )),
            Ok(Err(_)) => {
                let reason = self.open().ended.clone();
                Err(Unreached::Broken(reason.unwrap_or_else(|| {
                    "the connection ended before the peer answered; check the peer and the network if this persists"
                        .to_owned()
                })))
            }
        }
    }

    /// Handles a message from the peer. Answers to abandoned requests are dropped.
    pub(super) fn hear(&self, message: Message, body: Vec<u8>) -> Result<(), Ended> {
        let (id, answer) = match message {
            Message::Answer { id } => (id, Ok(body)),
            Message::Failed { id, why } => (id, Err(why)),
            Message::Alive => return Ok(()),
            Message::Request { .. } | Message::Cancel { .. } => {
                return Err(Ended::Breach(
                    "the peer sent a request where only answers are allowed; report this as a bug".to_owned(),
                ));
            }
        };
        if let Some(waiting) = self.open().waiting.remove(&id) {
            // Who asked may have gone just now.
            let _ = waiting.send(answer);
        }
        Ok(())
    }

    /// Fails all open requests, because the connection has ended.
    pub(super) fn end(&self, reason: &str) {
        let mut open = self.open();
        open.ended.get_or_insert_with(|| reason.to_owned());
        open.waiting.clear();
    }
}

/// A request whose caller is waiting for the answer.
struct OpenRequest<'a> {
    requests: &'a Requests,
    id: u64,
    class: Class,
    _slot: Slot,
}

impl Drop for OpenRequest<'_> {
    fn drop(&mut self) {
        let is_unanswered = self.requests.open().waiting.remove(&self.id).is_some();
        if is_unanswered && !self.requests.outbox.withdraw(self.id) {
            // In the queue of its class, so that the other side has room again before it reads the next request.
            self.requests.outbox.push(self.id, self.class, Outgoing::Cancel);
        }
    }
}

/// Returns the deadline that is `within` from now.
pub(super) fn deadline(within: Duration) -> Instant {
    let now = Instant::now();
    now.checked_add(within).unwrap_or(now + Duration::from_secs(86_400))
}
