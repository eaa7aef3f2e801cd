//! The meta group's inbox. It bounds the waiting requests, and serves the cluster's internal requests first.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use proffer_engine::budget::escrow::EscrowReport;
use proffer_engine::budget::message::AccountId;
use proffer_engine::keys::ShardId;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::Instant;

use crate::inbox::meta_request::{MetaAnswer, MetaRequest};
use crate::inbox::reply::answered;
use crate::inbox::wake_signal::{WakeSignal, Waker};
use crate::lease::{Grant, Renew, Report};
use crate::types::error::Error;
use crate::types::limits::{
    BACKUP_HOLD_MS, ESCROW_MESSAGES_MAX, LEASE_REQUESTS_MAX, META_OPEN_BYTES_MAX, META_OPEN_MAX, RETRY_AFTER_BUSY_MS,
};
use crate::types::metrics::Counter;

/// The meta group's admission control and queues. The inbox outlives restarts of its actor.
pub(crate) struct MetaInbox {
    waiting: Mutex<Waiting>,
    wake_signal: WakeSignal,
    /// Wakes the task that grants catalog leases, even while a log entry is being committed.
    lease_signal: WakeSignal,
    /// Limits the number of calls that are admitted but not yet answered. `bytes` limits their total size.
    places: Arc<Semaphore>,
    bytes: Arc<Semaphore>,
    /// The number of calls refused because the inbox was full.
    pub(crate) shed: Counter,
}

#[derive(Default)]
struct Waiting {
    /// The shards with waiting reports, in order of arrival.
    reporting: VecDeque<ShardId>,
    reports: BTreeMap<ShardId, Reports>,
    calls: VecDeque<Admitted>,
    leases: VecDeque<LeaseRequest>,
    /// Holds back shard reports while a backup is taken.
    hold: Option<Hold>,
}

/// A backup's hold on shard reports. See [`MetaInbox::hold_reports`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Hold {
    backup: u64,
    term: u64,
    until: Instant,
}

impl Waiting {
    fn is_held(&self) -> bool {
        self.hold.is_some_and(|hold| Instant::now() < hold.until)
    }
}

/// The waiting budget reports of one shard, all from the same generation of the shard.
#[derive(Default)]
struct Reports {
    generation: u64,
    by_account: BTreeMap<AccountId, EscrowReport>,
}

/// A request that the inbox has admitted.
pub(crate) struct Admitted {
    pub(crate) request: MetaRequest,
    /// The time after which a catalog change fails if it has not started. Other requests ignore the deadline.
    pub(crate) deadline: Instant,
    pub(crate) reply: MetaReply,
}

/// The channel for a request's result. It holds the request's share of the inbox until it is used or dropped.
pub(crate) struct MetaReply {
    port: oneshot::Sender<Result<MetaAnswer, Error>>,
    _room: [OwnedSemaphorePermit; 2],
}

/// The receiving end of a [`MetaReply`].
pub(crate) type Awaited = oneshot::Receiver<Result<MetaAnswer, Error>>;

impl MetaReply {
    /// Sends the result. The caller may have stopped waiting.
    pub(crate) fn send(self, result: Result<MetaAnswer, Error>) {
        let _ = self.port.send(result);
    }

    /// Returns true if the caller has stopped waiting.
    pub(crate) fn is_closed(&self) -> bool {
        self.port.is_closed()
    }

    /// Waits until the caller stops waiting.
    pub(crate) async fn closed(&mut self) {
        self.port.closed().await;
    }
}

/// An entry in the queue for catalog leases, which never waits for the log.
pub(crate) enum LeaseRequest {
    /// A node asks for a lease.
    Renew { renew: Renew, reply: oneshot::Sender<Grant> },
    /// A node reports the catalog revision that it has in force.
    Report(Report),
}

fn not_led() -> Error {
    Error::no_leader("the catalog")
}

impl Default for MetaInbox {
    fn default() -> Self {
        MetaInbox {
            waiting: Mutex::default(),
            wake_signal: WakeSignal::default(),
            lease_signal: WakeSignal::default(),
            places: Arc::new(Semaphore::new(META_OPEN_MAX)),
            bytes: Arc::new(Semaphore::new(META_OPEN_BYTES_MAX)),
            shed: Counter::default(),
        }
    }
}

impl MetaInbox {
    pub(crate) fn is_up(&self) -> bool {
        self.wake_signal.is_up()
    }

    /// Opens the inbox. `waker` wakes the meta group's actor, and `granter` wakes the task that grants leases.
    pub(crate) fn open(&self, waker: Waker, granter: Waker) {
        self.lease_signal.open(granter);
        self.wake_signal.open(waker);
    }

    /// Closes the inbox, because its actor has stopped.
    pub(crate) fn close(&self) {
        self.wake_signal.close();
        self.lease_signal.close();
        let mut waiting = self.lock();
        // Whoever asked asks again, at whoever leads then.
        waiting.leases.clear();
        waiting.hold = None;
    }

    /// Sets the waker to use when shard reports are waiting and this node does not lead the catalog.
    pub(crate) fn when_not_led(&self, forwarder: Waker) {
        self.wake_signal.when_closed(forwarder);
    }

    /// Takes one shard's waiting reports for forwarding, if this node does not lead the meta group.
    pub(crate) fn take_reports_unless_led(&self) -> Option<(ShardId, u64, Vec<EscrowReport>)> {
        if self.is_up() { None } else { self.next_reports() }
    }

    /// Puts a request into its queue, and waits for the answer. A request that is safe to lose is answered at once.
    pub(crate) async fn call(&self, request: MetaRequest, deadline: Instant) -> Result<MetaAnswer, Error> {
        if !self.is_up() {
            return Err(not_led());
        }
        match request {
            MetaRequest::Report { shard, generation, reports } => self.report(shard, generation, reports),
            MetaRequest::InForce(report) => self.ask_lease(LeaseRequest::Report(report)),
            MetaRequest::Renew(renew) => {
                let (reply, grant) = oneshot::channel();
                self.ask_lease(LeaseRequest::Renew { renew, reply });
                return grant.await.map(MetaAnswer::Granted).map_err(|_dropped| not_led());
            }
            // A slot must not change hands between the snapshots of its two shards.
            MetaRequest::Handover(..) if self.is_held() => {
                return Err(Error::unavailable(
                    "scaling is paused while a backup is being taken; \
                     it resumes automatically, so no action is needed",
                ));
            }
            MetaRequest::Able { .. } | MetaRequest::Configured(_) => drop(self.send(request, deadline)?),
            _ => return answered(deadline, self.send(request, deadline)?).await,
        }
        Ok(MetaAnswer::Noted)
    }

    /// Admits a request to the queue of calls. O(its bytes).
    pub(crate) fn send(&self, request: MetaRequest, deadline: Instant) -> Result<Awaited, Error> {
        if !self.is_up() {
            return Err(not_led());
        }

        // One that is larger than all the room there is goes in alone.
        let bytes = u32::try_from(request.bytes().min(META_OPEN_BYTES_MAX)).unwrap_or(u32::MAX);
        let place = Arc::clone(&self.places).try_acquire_owned();
        let bytes = Arc::clone(&self.bytes).try_acquire_many_owned(bytes);
        let (Ok(place), Ok(bytes)) = (place, bytes) else {
            self.shed.add(1);
            return Err(Error::Overloaded { retry_after_ms: RETRY_AFTER_BUSY_MS });
        };

        let (port, answer) = oneshot::channel();
        self.lock().calls.push_back(Admitted { request, deadline, reply: MetaReply { port, _room: [place, bytes] } });
        self.wake_signal.ring();
        Ok(answer)
    }

    /// Returns the number of calls that are admitted and not yet answered.
    pub(crate) fn open_calls(&self) -> usize {
        META_OPEN_MAX - self.places.available_permits()
    }

    /// Queues a lease request or report. It is dropped if the queue is closed or full; its sender repeats it.
    pub(crate) fn ask_lease(&self, request: LeaseRequest) {
        if !self.is_up() {
            return;
        }
        let mut waiting = self.lock();
        if waiting.leases.len() < LEASE_REQUESTS_MAX {
            waiting.leases.push_back(request);
        }
        drop(waiting);
        self.lease_signal.ring();
    }

    /// Takes the next lease request. If none is waiting, the next request to arrive wakes the lease granter.
    pub(crate) fn next_lease_request(&self) -> Option<LeaseRequest> {
        loop {
            let next = self.lock().leases.pop_front();
            if next.is_some() || !self.lease_signal.rearm(|| !self.lock().leases.is_empty()) {
                return next;
            }
        }
    }

    /// Queues a shard's budget reports, which are never refused. A newer report replaces a waiting report of the same
    /// account, but keeps the larger request for units. Reports from an older generation of the shard are dropped.
    pub(crate) fn report(&self, shard: ShardId, generation: u64, reports: Vec<EscrowReport>) {
        if reports.is_empty() {
            return;
        }

        let mut waiting = self.lock();
        if !waiting.reports.contains_key(&shard) {
            waiting.reporting.push_back(shard);
        }

        let of_shard = waiting.reports.entry(shard).or_default();
        if generation > of_shard.generation {
            *of_shard = Reports { generation, ..Reports::default() };
        }
        for report in reports.into_iter().filter(|_| generation == of_shard.generation) {
            let kept = of_shard.by_account.entry(report.account).or_insert(report);
            *kept = EscrowReport { wish: report.wish.max(kept.wish), ..report };
        }

        drop(waiting);
        self.wake_signal.ring();
    }

    /// Pauses handovers and the booking of shard reports for a backup, until [`MetaInbox::let_reports_go`] or a timeout.
    /// `term` is this node's term as meta leader.
    pub(crate) fn hold_reports(&self, backup: u64, term: u64) {
        self.lock().hold = Some(Hold { backup, term, until: Instant::now() + Duration::from_millis(BACKUP_HOLD_MS) });
    }

    /// Returns true while a backup holds back shard reports and handovers.
    pub(crate) fn is_held(&self) -> bool {
        self.lock().is_held()
    }

    /// Resumes the booking of shard reports. Returns true if this backup's pause was unbroken, and in the same term.
    pub(crate) fn let_reports_go(&self, backup: u64, term: u64) -> bool {
        let mut waiting = self.lock();
        let was_held = waiting.is_held();
        let held = waiting.hold.take_if(|hold| hold.backup == backup);
        drop(waiting);
        self.wake_signal.ring();
        was_held && held.is_some_and(|held| held.term == term)
    }

    /// Takes the reports of the shard that has waited longest, with their generation.
    pub(crate) fn next_reports(&self) -> Option<(ShardId, u64, Vec<EscrowReport>)> {
        let mut waiting = self.lock();
        if waiting.is_held() {
            return None;
        }
        let shard = waiting.reporting.pop_front()?;
        let Reports { generation, by_account: mut reports } =
            waiting.reports.remove(&shard).expect("whoever reports has reports");
        if let Some(later) = reports.keys().nth(ESCROW_MESSAGES_MAX).copied() {
            let later = reports.split_off(&later);
            waiting.reports.insert(shard, Reports { generation, by_account: later });
            waiting.reporting.push_back(shard);
        }
        Some((shard, generation, reports.into_values().collect()))
    }

    /// Takes the call that has waited longest.
    pub(crate) fn next_call(&self) -> Option<Admitted> {
        self.lock().calls.pop_front()
    }

    /// Re-enables the wake-up of the actor for the next call. Returns true if calls are already waiting.
    pub(crate) fn rearm(&self) -> bool {
        self.wake_signal.rearm(|| !self.is_empty())
    }

    pub(crate) fn is_empty(&self) -> bool {
        let waiting = self.lock();
        (waiting.reporting.is_empty() || waiting.is_held()) && waiting.calls.is_empty()
    }

    fn lock(&self) -> MutexGuard<'_, Waiting> {
        self.waiting.lock().expect("no holder panics")
    }
}

#[cfg(test)]
mod tests {
    use proffer_engine::catalog::{Actor, Command, EntityKind, Op};
    use proffer_engine::keys::{CapKey, TenantId};
    use proffer_engine::time::Timestamp;
    use proffer_engine::value::Value;

    use super::*;

    fn report(account: u32, spent: u64, wish: u64) -> EscrowReport {
        let account = AccountId { tenant: 0, cap: CapKey(account), ordinal: 0 };
        EscrowReport {
            account,
            granted_seen: 9,
            returned: 0,
            free: 0,
            reserved: 0,
            spent: spent.into(),
            wish,
            minted: 0,
            version: 0,
            soft: None,
            as_of: Timestamp(0),
            pacing: None,
            net_loans: 0,
        }
    }

    #[test]
    fn reports_that_wait_are_one_an_account_and_keep_their_wish() {
        let inbox = MetaInbox::default();
        for spent in 0..1_000 {
            inbox.report(ShardId(1), 0, vec![report(7, spent, u64::from(spent == 500)), report(8, spent, 0)]);
        }
        inbox.report(ShardId(2), 0, vec![report(7, 1, 0)]);
        assert_eq!(inbox.next_reports(), Some((ShardId(1), 0, vec![report(7, 999, 1), report(8, 999, 0)])));
        assert_eq!(inbox.next_reports(), Some((ShardId(2), 0, vec![report(7, 1, 0)])));
        assert_eq!(inbox.next_reports(), None);
        assert!(!inbox.rearm());
    }

    #[test]
    fn reports_of_a_lost_generation_do_not_stand_beside_those_of_the_next() {
        let inbox = MetaInbox::default();
        inbox.report(ShardId(1), 0, vec![report(7, 5, 1), report(8, 5, 1)]);
        inbox.report(ShardId(1), 1, vec![report(7, 1, 0)]);
        inbox.report(ShardId(1), 0, vec![report(7, 6, 1)]);
        assert_eq!(inbox.next_reports(), Some((ShardId(1), 1, vec![report(7, 1, 0)])));
        assert_eq!(inbox.next_reports(), None);
    }

    #[tokio::test(start_paused = true)]
    async fn reports_wait_while_a_backup_is_taken_and_whoever_takes_it_hears_if_they_did_not() {
        let inbox = MetaInbox::default();
        inbox.hold_reports(1, 7);
        inbox.report(ShardId(1), 0, vec![report(7, 5, 1)]);
        assert_eq!(inbox.next_reports(), None);
        assert!(inbox.is_empty(), "nothing can be done about them");
        assert!(inbox.let_reports_go(1, 7));
        assert_eq!(inbox.next_reports(), Some((ShardId(1), 0, vec![report(7, 5, 1)])));
        assert!(!inbox.let_reports_go(1, 7), "they were not held any more");
        inbox.hold_reports(2, 7);
        assert!(!inbox.let_reports_go(2, 8), "another term began");
        inbox.hold_reports(3, 7);
        inbox.close();
        assert!(!inbox.let_reports_go(3, 7), "another may have led meanwhile");
        inbox.hold_reports(4, 7);
        inbox.report(ShardId(1), 0, vec![report(7, 6, 1)]);
        tokio::time::sleep(Duration::from_millis(BACKUP_HOLD_MS)).await;
        assert!(inbox.next_reports().is_some(), "whoever held them may be gone");
        assert!(!inbox.let_reports_go(4, 7));
    }

    #[test]
    fn more_reports_than_an_entry_holds_come_in_parts() {
        let inbox = MetaInbox::default();
        let many = u32::try_from(ESCROW_MESSAGES_MAX).unwrap() + 10;
        inbox.report(ShardId(1), 0, (0..many).map(|account| report(account, 1, 0)).collect());
        let sizes: Vec<usize> =
            std::iter::from_fn(|| inbox.next_reports()).map(|(.., reports)| reports.len()).collect();
        assert_eq!(sizes, [ESCROW_MESSAGES_MAX, 10]);
    }

    #[tokio::test]
    async fn bytes_of_open_calls_are_bounded_until_they_are_answered() {
        let inbox = MetaInbox::default();
        inbox.open(Arc::new(|| {}), Arc::new(|| {}));
        let send_mebibytes = |count: usize| {
            let body = Value::map([("name", Value::text("x".repeat(count * 1024 * 1024)))]);
            let op = Op::Create { kind: EntityKind::Offer, id: "one".to_owned(), body };
            let actor = Actor::system("test");
            let command = Command { tenant: TenantId::new("acme"), actor, at: Timestamp(0), op };
            let deadline = Instant::now() + Duration::from_secs(1);
            inbox.send(MetaRequest::Change(Box::new(command)), deadline)
        };
        let most = META_OPEN_BYTES_MAX / 1024 / 1024;
        assert!(send_mebibytes(most * 2 / 3).is_ok());
        let open = inbox.next_call().unwrap();
        assert!(matches!(send_mebibytes(most * 2 / 3), Err(Error::Overloaded { .. })), "it is not answered yet");
        drop(open);
        assert!(send_mebibytes(most * 2).is_ok(), "one alone always fits");
        assert!(send_mebibytes(1).is_err());
    }
}
