//! A shard's inbox: admission control, and the queue that feeds the leader's batches.
//!
//! ractor's mailboxes are unbounded and strictly ordered. So calls wait here, in a bounded queue, and the actor gets
//! one wake-up for all of them. A committed entry never waits behind more than one batch of decisions.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use proffer_engine::keys::{ShardId, TenantId};
use proffer_engine::profile::store::shard::ShardState;
use tokio::sync::{Mutex as Turnstile, OwnedMutexGuard, Semaphore, oneshot};
use tokio::time::Instant;

use crate::inbox::meter::ShardMeter;
use crate::inbox::pending::{Pending, Served};
use crate::inbox::reply::answered;
use crate::inbox::shard_request::ShardRequest;
use crate::inbox::wake_signal::{WakeSignal, Waker};
use crate::types::error::Error;
use crate::types::limits::{
    BULK_SHARE_DIVISOR, RETRY_AFTER_BUSY_MS, SHARD_OPEN_MAX, SHARD_WAITING_MAX, SHARD_WORK_NS_MAX, WORK_NS_START,
};

/// One shard's admission control and queue. The inbox outlives its actor, so waiting calls survive a restart.
pub(crate) struct ShardInbox {
    waiting: Mutex<Waiting>,
    wake_signal: WakeSignal,
    /// Moving estimate of one command's cost, in nanoseconds.
    command_ns: AtomicU64,
    /// The id of the replica that last served the inbox.
    serving_replica: AtomicU64,
    /// The id of the first replica since the last forced recovery. Replicas with lower ids are obsolete.
    founder: AtomicU64,
    term_floor: AtomicU64,
    /// Limits the calls that are admitted but not yet answered.
    places: Arc<Semaphore>,
    /// True if the local replica has an unfinished profile merge.
    merging: AtomicBool,
    /// The number of profiles in the local replica's applied state.
    profiles: AtomicU64,
    /// The metrics of the calls that pass through this inbox.
    pub(crate) meter: ShardMeter,
    /// A lock that lets only one scan of all profiles run at a time, which bounds state copies and threads.
    counting: Arc<Turnstile<()>>,
}

#[derive(Default)]
struct Waiting {
    /// The cluster's internal requests, which go first and are never refused.
    internal: VecDeque<Box<Pending>>,
    /// The waiting calls of each tenant. Tenants are served round-robin, from the front.
    by_tenant: VecDeque<(TenantId, VecDeque<Waiter>)>,
    /// An empty queue, kept to reuse its allocation.
    spare: VecDeque<Waiter>,
    calls: usize,
    work_ns: u64,
    bulk: usize,
    /// The part of `work_ns` that bulk writes take.
    bulk_ns: u64,
}

struct Waiter {
    pending: Box<Pending>,
    bulk: bool,
    work_ns: u64,
}

impl ShardInbox {
    pub(crate) fn new() -> Self {
        ShardInbox {
            waiting: Mutex::new(Waiting::default()),
            wake_signal: WakeSignal::default(),
            command_ns: AtomicU64::new(WORK_NS_START),
            serving_replica: AtomicU64::new(0),
            founder: AtomicU64::new(0),
            term_floor: AtomicU64::new(0),
            places: Arc::new(Semaphore::new(SHARD_OPEN_MAX)),
            merging: AtomicBool::new(false),
            profiles: AtomicU64::new(0),
            meter: ShardMeter::default(),
            counting: Arc::default(),
        }
    }

    /// Updates the inbox's gauges from the replica's applied state.
    pub(crate) fn note(&self, state: &ShardState) {
        self.merging.store(state.is_merging(), Ordering::Relaxed);
        self.profiles.store(state.profile_count(), Ordering::Relaxed);
    }

    /// Returns the gauges of the shard, which this node leads.
    pub(crate) fn gauges(&self, shard: ShardId) -> ShardGauges {
        ShardGauges {
            shard,
            waiting: self.waiting(),
            open: SHARD_OPEN_MAX - self.places.available_permits(),
            profiles: self.profiles.load(Ordering::Relaxed),
        }
    }

    /// Returns true if this node leads the shard and the shard has an unfinished profile merge.
    pub(crate) fn is_merging(&self) -> bool {
        self.merging.load(Ordering::Relaxed) && self.is_up()
    }

    /// Waits for exclusive permission to scan all of the shard's profiles.
    pub(crate) async fn begin_to_count(&self) -> OwnedMutexGuard<()> {
        Arc::clone(&self.counting).lock_owned().await
    }

    /// Returns true if this node leads the shard, with a replica that no forced recovery has replaced.
    pub(crate) fn is_up(&self) -> bool {
        self.wake_signal.is_up() && !self.is_lost()
    }

    /// Returns true if an actor serves the inbox, even if a forced recovery has replaced its replica.
    pub(crate) fn is_open(&self) -> bool {
        self.wake_signal.is_up()
    }

    /// Opens the inbox for a recovered actor that leads as `replica`.
    pub(crate) fn open(&self, replica: u64, waker: Waker) {
        self.serving_replica.store(replica, Ordering::SeqCst);
        self.wake_signal.open(waker);
    }

    /// Records a forced recovery of the shard. From now on, answers of replicas with ids below `founder` are void.
    pub(crate) fn begin_generation(&self, founder: u64, term_floor: u64) {
        self.term_floor.fetch_max(term_floor, Ordering::SeqCst);
        self.founder.fetch_max(founder, Ordering::SeqCst);
    }

    /// Returns the id of the first replica since the last forced recovery. A change voids calls in progress.
    pub(crate) fn founder(&self) -> u64 {
        self.founder.load(Ordering::SeqCst)
    }

    /// Checks that the shard had no forced recovery since [`ShardInbox::founder`] returned `founder`.
    ///
    /// # Errors
    /// [`Error::Unknown`] after a forced recovery, because earlier writes may or may not have survived it.
    pub(crate) fn check_generation(&self, founder: u64) -> Result<(), Error> {
        if self.founder() == founder { Ok(()) } else { Err(Error::Unknown) }
    }

    /// Returns true if a forced recovery has replaced the replica that last served the inbox.
    fn is_lost(&self) -> bool {
        self.serving_replica.load(Ordering::SeqCst) < self.founder()
    }

    /// Returns the Raft term above which the last forced recovery restarted the shard, or 0 if there was none.
    pub(crate) fn term_floor(&self) -> u64 {
        self.term_floor.load(Ordering::SeqCst)
    }

    /// Removes all waiting client calls, to be refused because another node leads the shard. Internal requests stay.
    pub(crate) fn turn_away(&self) -> impl Iterator<Item = Box<Pending>> + use<> {
        let mut waiting = self.lock();
        let internal = std::mem::take(&mut waiting.internal);
        let turned_away = std::mem::replace(&mut *waiting, Waiting { internal, ..Waiting::default() });
        turned_away.by_tenant.into_iter().flat_map(|(_, calls)| calls).map(|waiter| waiter.pending)
    }

    /// Closes the inbox, because its actor has stopped. Waiting calls stay, and no new ones are admitted.
    pub(crate) fn close(&self) {
        self.wake_signal.close();
    }

    /// Sets the waker to use when internal requests are waiting and this node does not lead the shard.
    pub(crate) fn when_not_led(&self, forwarder: Waker) {
        self.wake_signal.when_closed(forwarder);
    }

    /// Takes the waiting internal requests, if this node does not lead the shard.
    pub(crate) fn take_internal_unless_led(&self) -> VecDeque<Box<Pending>> {
        if self.is_up() { VecDeque::new() } else { std::mem::take(&mut self.lock().internal) }
    }

    /// Queues a request, if this node leads the shard, and waits for the leader's result.
    ///
    /// # Errors
    /// [`Error::Unknown`] if no result comes in time, or if the shard's generation is lost meanwhile. Otherwise, the refusal or the leader's error.
    pub(crate) async fn call(&self, request: ShardRequest, deadline: Instant) -> Result<Served, Error> {
        let founder = self.founder();
        if !self.is_up() {
            return Err(not_led());
        }
        // An internal request does not expire.
        let expires = request.tenant().map(|_| deadline);
        let (pending, result) = Pending::new(request, expires);
        self.send(pending)?;
        let served = answered(deadline, result).await?;
        self.check_generation(founder).map(|()| served)
    }

    /// Queues an internal request for the shard's leader, on this node or another. Returns the result's receiver.
    pub(crate) fn submit_internal(&self, request: ShardRequest) -> oneshot::Receiver<Result<Served, Error>> {
        let (pending, result) = Pending::new(request, None);
        self.push_internal(pending);
        result
    }

    fn push_internal(&self, pending: Box<Pending>) {
        self.lock().internal.push_back(pending);
        self.wake_signal.ring();
    }

    /// Queues a call, or refuses it if the inbox is full. O(tenants waiting).
    fn send(&self, mut pending: Box<Pending>) -> Result<(), Error> {
        let Some(tenant) = pending.request.tenant().cloned() else {
            self.push_internal(pending);
            return Ok(());
        };

        let request = &pending.request;
        let bulk = pending.request.is_bulk();
        let work_ns = self.command_ns.load(Ordering::Relaxed).saturating_mul(request.command_count() as u64);

        let mut waiting = self.lock();
        let place = waiting.has_room(&tenant, bulk, work_ns).then(|| Arc::clone(&self.places).try_acquire_owned());
        let Some(Ok(place)) = place else {
            drop(waiting);
            // Bulk comes again by itself.
            if !bulk {
                self.meter.shed.add(1);
            }
            return Err(Error::Overloaded { retry_after_ms: RETRY_AFTER_BUSY_MS });
        };

        pending.place = Some(place);
        waiting.push(tenant, Waiter { pending, bulk, work_ns });
        drop(waiting);
        self.wake_signal.ring();
        Ok(())
    }

    /// Queues an already admitted call again, without checking the inbox's limits.
    pub(crate) fn resume(&self, tenant: TenantId, pending: Box<Pending>) {
        if !self.is_up() {
            return pending.answer(Err(not_led()));
        }
        self.lock().push(tenant, Waiter { pending, bulk: false, work_ns: 0 });
        self.wake_signal.ring();
    }

    /// Takes the next call. Internal requests go first.
    pub(crate) fn next(&self) -> Option<Box<Pending>> {
        let mut waiting = self.lock();
        if let Some(internal) = waiting.internal.pop_front() {
            return Some(internal);
        }

        let (tenant, mut calls) = waiting.by_tenant.pop_front()?;
        let waiter = calls.pop_front().expect("a tenant is listed while it has calls");
        waiting.calls -= 1;
        waiting.work_ns = waiting.work_ns.saturating_sub(waiter.work_ns);
        if waiter.bulk {
            waiting.bulk -= 1;
            waiting.bulk_ns = waiting.bulk_ns.saturating_sub(waiter.work_ns);
        }

        if calls.is_empty() {
            waiting.spare = calls;
        } else {
            waiting.by_tenant.push_back((tenant, calls));
        }
        Some(waiter.pending)
    }

    /// Re-enables the wake-up of the actor for the next call. Returns true if calls are already waiting.
    pub(crate) fn rearm(&self) -> bool {
        self.wake_signal.rearm(|| self.waiting() > 0)
    }

    /// Updates the estimated cost of a command from a batch of `commands` that lasted `took`.
    pub(crate) fn observe(&self, commands: usize, took: Duration) {
        if commands > 0 {
            let each = u64::try_from(took.as_nanos()).unwrap_or(u64::MAX) / commands as u64;
            let before = self.command_ns.load(Ordering::Relaxed);
            // A thread that was descheduled once must not make the next calls look too costly to admit.
            let each = each.min(before.max(WORK_NS_START).saturating_mul(4));
            self.command_ns.store(before - before / 16 + each / 16, Ordering::Relaxed);
        }
    }

    /// Returns the number of waiting calls.
    pub(crate) fn waiting(&self) -> usize {
        let waiting = self.lock();
        waiting.calls + waiting.internal.len()
    }

    fn lock(&self) -> MutexGuard<'_, Waiting> {
        self.waiting.lock().expect("no holder panics")
    }
}

/// Returns the error of a call to a replica that does not lead.
pub(crate) fn not_led() -> Error {
    Error::no_leader("the customer's shard")
}

impl Waiting {
    fn push(&mut self, tenant: TenantId, waiter: Waiter) {
        self.calls += 1;
        self.work_ns = self.work_ns.saturating_add(waiter.work_ns);
        if waiter.bulk {
            self.bulk += 1;
            self.bulk_ns = self.bulk_ns.saturating_add(waiter.work_ns);
        }
        let index = self.by_tenant.iter().position(|(known, _)| *known == tenant).unwrap_or(self.by_tenant.len());
        if index == self.by_tenant.len() {
            self.by_tenant.push_back((tenant, std::mem::take(&mut self.spare)));
        }
        self.by_tenant[index].1.push_back(waiter);
    }

    /// Returns true if a request fits the limits on count, work, bulk share and tenant share. A tenant's first
    /// interactive request always fits.
    fn has_room(&self, tenant: &TenantId, bulk: bool, work_ns: u64) -> bool {
        if self.calls == 0 {
            return true;
        }

        let share = if bulk { BULK_SHARE_DIVISOR } else { 1 };
        let mine = self.by_tenant.iter().find(|(name, _)| name == tenant).map_or(0, |(_, calls)| calls.len());
        if mine == 0 && !bulk {
            return true;
        }

        let tenants = self.by_tenant.len() + usize::from(mine == 0);
        // A bulk write that was let in alone may exceed the whole limit. It must not shed the requests behind it.
        let waiting_ns = if bulk { self.work_ns } else { self.work_ns.saturating_sub(self.bulk_ns) };
        let fits = waiting_ns.saturating_add(work_ns) <= SHARD_WORK_NS_MAX / share as u64;
        let only_bulk = !bulk && self.calls == self.bulk;
        self.calls < SHARD_WAITING_MAX
            && (!bulk || self.bulk < SHARD_WAITING_MAX / BULK_SHARE_DIVISOR)
            && mine < SHARD_WAITING_MAX / tenants
            && (fits || only_bulk)
    }
}

/// The gauges of a shard that this node leads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShardGauges {
    /// The shard's id.
    pub shard: ShardId,
    /// The number of calls waiting in the shard's inbox.
    pub waiting: usize,
    /// The number of calls that are admitted but not yet answered.
    pub open: usize,
    /// The number of profiles in the shard.
    pub profiles: u64,
}

#[cfg(test)]
mod tests {
    use proffer_engine::profile::command::ShardOp;

    use super::*;
    use crate::inbox::shard_request::TrafficClass;

    fn interactive(tenant: TenantId) -> TrafficClass {
        TrafficClass::Interactive(tenant, Default::default())
    }

    fn write(class: TrafficClass, commands: usize) -> Box<Pending> {
        Pending::new(ShardRequest::Write { class, ops: vec![ShardOp::Tick; commands] }, None).0
    }

    fn request(tenant: &str) -> Box<Pending> {
        write(interactive(TenantId::new(tenant)), 1)
    }

    fn open_inbox() -> ShardInbox {
        let inbox = ShardInbox::new();
        inbox.open(1, Arc::new(|| {}));
        // So cheap that only the count binds.
        inbox.command_ns.store(1, Ordering::Relaxed);
        inbox
    }

    fn admitted(inbox: &ShardInbox, class: impl Fn(TenantId) -> TrafficClass, tenant: &str, tries: usize) -> usize {
        (0..tries).filter(|_| inbox.send(write(class(TenantId::new(tenant)), 1)).is_ok()).count()
    }

    #[test]
    fn no_more_wait_than_may() {
        let inbox = open_inbox();
        assert_eq!(admitted(&inbox, interactive, "a", 2_000), SHARD_WAITING_MAX);
        assert!(inbox.next().is_some());
        assert_eq!(admitted(&inbox, interactive, "a", 2_000), 1, "room is given back");
    }

    #[test]
    fn a_call_keeps_its_place_until_it_is_answered() {
        let inbox = open_inbox();
        let mut open = Vec::new();
        while open.len() < 2 * SHARD_OPEN_MAX && inbox.send(request("a")).is_ok() {
            open.extend(inbox.next());
        }
        assert_eq!(open.len(), SHARD_OPEN_MAX, "nothing waits in the inbox, and yet no more is admitted");
        open.pop();
        assert!(inbox.send(request("a")).is_ok());
    }

    #[test]
    fn bulk_keeps_to_its_share_and_leaves_the_rest() {
        let inbox = open_inbox();
        assert_eq!(admitted(&inbox, TrafficClass::Bulk, "a", 2_000), SHARD_WAITING_MAX / BULK_SHARE_DIVISOR);
        assert!(admitted(&inbox, interactive, "b", 2_000) >= SHARD_WAITING_MAX / 2);
    }

    #[test]
    fn one_tenant_cannot_take_all_room_while_another_waits() {
        let inbox = open_inbox();
        assert!(inbox.send(request("small")).is_ok());
        assert_eq!(admitted(&inbox, interactive, "big", 2_000), SHARD_WAITING_MAX / 2);
        assert!(inbox.send(request("small")).is_ok());
    }

    #[test]
    fn a_tenant_gets_into_a_full_queue_and_waits_for_one_call_of_another() {
        let inbox = open_inbox();
        admitted(&inbox, interactive, "big", 2_000);
        inbox.send(write(interactive(TenantId::new("small")), 2)).unwrap();
        assert_eq!([(); 3].map(|()| inbox.next().unwrap().request.command_count()), [1, 2, 1]);
    }

    #[test]
    fn a_burst_of_ordinary_calls_is_not_shed() {
        let inbox = open_inbox();
        inbox.command_ns.store(2 * WORK_NS_START, Ordering::Relaxed);
        assert_eq!(admitted(&inbox, interactive, "a", 256), 256);
    }

    #[test]
    fn estimated_work_binds_before_the_count_does() {
        let inbox = open_inbox();
        inbox.command_ns.store(SHARD_WORK_NS_MAX / 4, Ordering::Relaxed);
        assert_eq!(admitted(&inbox, interactive, "a", 2_000), 4);
    }

    #[test]
    fn a_large_bulk_write_sheds_no_request_behind_it() {
        let inbox = open_inbox();
        inbox.command_ns.store(2 * SHARD_WORK_NS_MAX, Ordering::Relaxed);
        assert_eq!(admitted(&inbox, TrafficClass::Bulk, "a", 2), 1);
        inbox.command_ns.store(SHARD_WORK_NS_MAX / 4, Ordering::Relaxed);
        assert_eq!(admitted(&inbox, interactive, "a", 2_000), 4);
    }

    #[test]
    fn one_stall_sheds_nothing_but_lasting_cost_does() {
        for (samples, expected) in [(1, 64), (100, 1)] {
            let inbox = open_inbox();
            (0..samples).for_each(|_| inbox.observe(1, Duration::from_millis(50)));
            assert_eq!(admitted(&inbox, interactive, "a", 64), expected);
        }
    }

    #[tokio::test]
    async fn an_inbox_without_an_actor_refuses_calls_but_keeps_the_clusters_own() {
        let inbox = ShardInbox::new();
        assert_eq!(inbox.call(request("a").request, Instant::now()).await.unwrap_err(), not_led());
        inbox.submit_internal(ShardRequest::internal_write(vec![ShardOp::Tick]));
        assert_eq!(inbox.waiting(), 1);
    }
}
