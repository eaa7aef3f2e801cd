//! The server side of a connection, which tracks the requests being handled for a peer.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::task::AbortHandle;
use tokio::time::timeout;

use super::framing::Ended;
use super::load::{Load, Slot};
use super::outbox::{Outbox, Outgoing};
use super::wire::{Failure, Message};
use super::{Class, Hello, Request, Service};
use crate::types::task;

/// The incoming requests in progress on one connection.
pub(super) struct Serving {
    from: Arc<Hello>,
    service: Arc<dyn Service>,
    outbox: Outbox,
    load: Arc<Load>,
    working: Mutex<BTreeMap<u64, Work>>,
}

struct Work {
    class: Class,
    slot: Slot,
    /// The task that handles the request; `None` while it is being spawned.
    task: Option<AbortHandle>,
}

impl Work {
    fn abort(self) {
        if let Some(task) = self.task {
            task.abort();
        }
    }
}

impl Serving {
    pub(super) fn new(from: Hello, service: Arc<dyn Service>) -> Arc<Self> {
        Arc::new(Serving {
            from: Arc::new(from),
            service,
            outbox: Outbox::default(),
            load: Arc::default(),
            working: Mutex::default(),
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
                    work.abort();
                } else {
                    self.outbox.withdraw(id);
                }
                Ok(())
            }
            Message::Alive => Ok(()),
            Message::Answer { .. } | Message::Failed { .. } => {
                Err(Ended::Breach("an answer from the side that asks".to_owned()))
            }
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
        match self.working().entry(id) {
            Entry::Occupied(_) => return Err(Ended::Breach(format!("request {id} is under way already"))),
            Entry::Vacant(place) => {
                place.insert(Work { class, slot, task: None });
            }
        }
        let guard = AnswerGuard { serving: Arc::clone(self), id };
        // Noted before, so that it finds itself whenever it ends; not under the lock, which it takes if it ends here and now, as in a
        // runtime that is closing.
        let task = task::spawn(async move {
            let AnswerGuard { serving, id } = &guard;
            let request = Request { class, lane: serving.from.lane, within, body };
            let answer = timeout(within, serving.service.serve(&serving.from, request)).await;
            serving.finish(*id, answer.map_err(|_| Failure::Late));
        });
        match self.working().get_mut(&id) {
            Some(work) => work.task = Some(task.abort_handle()),
            // It is answered, or nobody waits any more.
            None => task.abort(),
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
            work.abort();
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
