//! The server side of a connection, which tracks the requests being handled for a peer.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::convert::identity;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures_util::future::{AbortHandle, Abortable};
use futures_util::stream::poll_fn;
use futures_util::{FutureExt, StreamExt};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::framing::Ended;
use super::load::{Load, Slot};
use super::outbox::{Outbox, Outgoing};
use super::wire::{Failure, Message};
use super::{Class, Hello, Request, Service};
use crate::ports::BoxFuture;
use crate::types::task;

/// The incoming requests in progress on one connection.
pub(super) struct Serving {
    from: Arc<Hello>,
    service: Arc<dyn Service>,
    outbox: Outbox,
    load: Arc<Load>,
    working: Mutex<BTreeMap<u64, Work>>,
    /// The queue of the one task that drives all forwarded calls of this connection.
    calls: mpsc::UnboundedSender<BoxFuture<'static, ()>>,
}

struct Work {
    class: Class,
    slot: Slot,
    handle: AbortHandle,
}

impl Serving {
    pub(super) fn new(from: Hello, service: Arc<dyn Service>) -> Arc<Self> {
        let (calls, mut queue) = mpsc::unbounded_channel();
        task::spawn(poll_fn(move |context| queue.poll_recv(context)).for_each_concurrent(None, identity));
        Arc::new(Serving {
            from: Arc::new(from),
            service,
            outbox: Outbox::default(),
            load: Arc::default(),
            working: Mutex::default(),
            calls,
        })
    }

    pub(super) fn outbox(&self) -> &Outbox {
        &self.outbox
    }

    fn working(&self) -> MutexGuard<'_, BTreeMap<u64, Work>> {
        self.working.lock().expect("no holder panics")
    }

    /// Handles a message from the peer.
    pub(super) fn hear(self: &Arc<Self>, message: Message, body: Vec<u8>) -> Result<(), Ended> {
        match message {
            Message::Request { id, class, within_ms } => {
                self.begin(id, class, Duration::from_millis(within_ms.into()), body)
            }
            Message::Cancel { id } => {
                let canceled = self.working().remove(&id);
                if let Some(work) = canceled {
                    work.handle.abort();
                } else {
                    self.outbox.withdraw(id);
                }
                Ok(())
            }
            Message::Alive => Ok(()),
            Message::Answer { .. } | Message::Failed { .. } => Err(Ended::Breach(
                "the peer sent an answer where only requests are allowed; report this as a bug".to_owned(),
            )),
        }
    }

    fn begin(self: &Arc<Self>, id: u64, class: Class, within: Duration, body: Vec<u8>) -> Result<(), Ended> {
        let Some(slot) = self.load.take(class, body.len()) else {
            return match class {
                // No node of ours has so many open: it is lost, as any message may be.
                Class::Raft => Ok(()),
                Class::Own | Class::Call => self.outbox.refuse(id, class, Failure::Busy),
            };
        };

        let (handle, registration) = AbortHandle::new_pair();
        match self.working().entry(id) {
            Entry::Occupied(_) => {
                return Err(Ended::Breach(format!(
                    "the peer reused the id {id} of a request in progress; report this as a bug"
                )));
            }
            Entry::Vacant(place) => {
                place.insert(Work { class, slot, handle });
            }
        }

        let guard = AnswerGuard { serving: Arc::clone(self), id };
        // The work is listed before it starts, and starts without the lock, which its guard takes when it ends.
        let work = async move {
            let AnswerGuard { serving, id } = &guard;
            let request = Request { class, lane: serving.from.lane, within, body };
            let answer = timeout(within, serving.service.serve(&serving.from, request)).await;
            serving.finish(*id, answer.map_err(|_| Failure::Late));
        };
        let work = Abortable::new(AssertUnwindSafe(work).catch_unwind(), registration).map(drop);

        match class {
            // A forwarded call only passes to a shard's inbox and back, which needs no task of its own. `load` bounds the queue.
            Class::Call => drop(self.calls.send(work.boxed())),
            Class::Raft | Class::Own => drop(task::spawn(work)),
        }
        Ok(())
    }

    fn finish(&self, id: u64, answer: Result<Vec<u8>, Failure>) {
        // Removed already: canceled.
        let Some(Work { class, slot, .. }) = self.working().remove(&id) else { return };
        let message = match answer {
            Ok(body) if body.len() > self.from.lane.body_bytes_max() => {
                Outgoing::Failed { why: Failure::TooLarge, slot: Some(slot) }
            }
            Ok(body) => Outgoing::Answer { body, slot },
            Err(why) => Outgoing::Failed { why, slot: Some(slot) },
        };
        self.outbox.push(id, class, message);
    }

    /// Aborts all requests in progress, because the connection has ended.
    pub(super) fn end(&self) {
        let working = std::mem::take(&mut *self.working());
        for work in working.into_values() {
            work.handle.abort();
        }
    }
}

/// Sends a failure to the peer if the service panics before it answers.
struct AnswerGuard {
    serving: Arc<Serving>,
    id: u64,
}

impl Drop for AnswerGuard {
    fn drop(&mut self) {
        self.serving.finish(self.id, Err(Failure::Lost));
    }
}
