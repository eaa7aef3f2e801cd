//! One tenant's slow check or compile delays no other tenant.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use proffer_engine::catalog::{Command, Op};
use proffer_engine::decide::request::Request;
use proffer_engine::keys::TenantId;
use proffer_engine::time::Timestamp;
use proffer_engine::value::Value;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use super::fixture::*;
use crate::client::handle::Handle;
use crate::node::start::start;
use crate::ports::clock::Clock;
use crate::ports::memory_disk::MemoryDisk;
use crate::ports::offload::{Offload, Pool, Running, Step};
use crate::ports::testing::InlineOffload;
use crate::requests::{Call, Changed};
use crate::types::config::Config;
use crate::types::error::Error;
use crate::types::limits::{EDIT_PAUSE_MAX, ENTRY_CHECK_TIME};
use crate::types::task::join_all;

const SLOW: Duration = Duration::from_secs(20);

/// A machine on which the test decides how long work takes.
struct Machine {
    clock: TokioClock,
    /// The next bulk job takes [`SLOW`].
    is_next_slow: AtomicBool,
    /// Every check and apply of a change takes [`SLOW`].
    are_changes_slow: AtomicBool,
    /// Milliseconds of processor time between two readings of the thread's clock.
    step_ms: AtomicU64,
    thread_ms: AtomicU64,
}

impl Offload for Machine {
    fn run(&self, pool: Pool, steps: Vec<Step>) -> Running {
        let is_slow = pool == Pool::Bulk && self.is_next_slow.swap(false, Ordering::SeqCst)
            || pool == Pool::Catalog && self.are_changes_slow.load(Ordering::SeqCst);
        let job = InlineOffload.run(pool, steps);
        Box::pin(async move {
            if is_slow {
                sleep(SLOW).await;
            }
            job.await;
        })
    }
}

impl Clock for Machine {
    fn wall(&self) -> Timestamp {
        self.clock.wall()
    }

    fn boottime(&self) -> Duration {
        self.clock.boottime()
    }

    fn thread_time(&self) -> Duration {
        Duration::from_millis(self.thread_ms.fetch_add(self.step_ms.load(Ordering::SeqCst), Ordering::SeqCst))
    }
}

fn neighbor() -> TenantId {
    TenantId::new("neighbor")
}

fn of_neighbor(command: Command) -> Command {
    Command { tenant: neighbor(), ..command }
}

fn exclude(id: &str) -> Command {
    update(id, object([("emergencyExcluded", Value::Bool(true))]))
}

/// Starts a node with two tenants. Each has the offers `one` and `two`.
async fn two_tenants(name: &str) -> (Handle, Arc<Machine>) {
    let (is_next_slow, are_changes_slow, step_ms, thread_ms) = Default::default();
    let machine = Arc::new(Machine { clock: TokioClock::new(), is_next_slow, are_changes_slow, step_ms, thread_ms });
    let (mut ports, _) = ports(Arc::new(MemoryDisk::new()), 1);
    (ports.offload, ports.clock) = (Arc::clone(&machine) as _, Arc::clone(&machine) as _);
    let node = start(Config::founding(name, 2), ports).await.unwrap();
    for made in [command(Op::CreateTenant), offer("one", 50, vec![profile_cap(99)]), offer("two", 40, vec![])] {
        change(&node, made.clone()).await;
        change(&node, of_neighbor(made)).await;
    }
    (node, machine)
}

/// Begins a change, and gives it time to commit.
async fn begin(node: &Handle, command: Command) -> JoinHandle<Changed> {
    let node = node.clone();
    let changing = tokio::spawn(async move { change(&node, command).await });
    sleep(Duration::from_millis(50)).await;
    changing
}

async fn best(node: &Handle, tenant: TenantId) -> Result<String, Error> {
    let decided = node.decide(Request { tenant, ..request(customer(1)) }, Call::until(soon())).await?;
    Ok(decided.view.catalog.offers().get(decided.decision.propositions[0].offer).unwrap().id.clone())
}

#[tokio::test(start_paused = true)]
async fn a_slow_compile_delays_no_decision_edit_or_exclusion_of_others() {
    let (node, machine) = two_tenants("slow-compile").await;
    machine.is_next_slow.store(true, Ordering::SeqCst);
    let slow = begin(&node, offer("three", 90, vec![])).await;
    let own_exclusion = begin(&node, exclude("one")).await;
    // Several renewals of the lease name that exclusion.
    sleep(Duration::from_secs(3)).await;

    let started = Instant::now();
    assert_eq!(best(&node, neighbor()).await.unwrap(), "one");
    change(&node, of_neighbor(exclude("one"))).await;
    assert_eq!(best(&node, neighbor()).await.unwrap(), "two");
    change(&node, of_neighbor(offer("three", 90, vec![]))).await;
    assert_eq!(best(&node, neighbor()).await.unwrap(), "three");
    change(&node, of_neighbor(command(api_key(7, Timestamp::FOREVER)))).await;
    assert!(node.verify_api_key(&[7; 32]).unwrap().is_some());
    assert!(started.elapsed() < Duration::from_millis(500), "{:?}", started.elapsed());
    assert!(node.status().ready);

    assert!(!slow.is_finished() && !own_exclusion.is_finished());
    assert!(matches!(best(&node, tenant()).await, Err(Error::Unavailable { .. })), "its view lacks the exclusion");
    own_exclusion.await.unwrap();
    assert_eq!(best(&node, tenant()).await.unwrap(), "three");
}

#[tokio::test(start_paused = true)]
async fn a_slow_check_or_apply_costs_no_tenant_its_lease() {
    let (node, machine) = two_tenants("slow-apply").await;
    machine.are_changes_slow.store(true, Ordering::SeqCst);
    let started = Instant::now();
    let before = node.revision();
    let (changed, ()) = tokio::join!(node.change(offer("three", 90, vec![]), started + 3 * SLOW), async {
        while started.elapsed() < 2 * SLOW {
            assert!(node.leased_time().is_ok(), "{:?}", started.elapsed());
            assert_eq!(node.revision(), before, "the change is still being checked or applied");
            assert_eq!(best(&node, neighbor()).await.unwrap(), "one");
            sleep(SLOW / 20).await;
        }
    });
    changed.unwrap();
    assert_eq!(best(&node, tenant()).await.unwrap(), "three");
}

#[tokio::test(start_paused = true)]
async fn a_tenant_decides_and_loses_a_key_while_its_compile_runs() {
    let (node, machine) = two_tenants("lagging").await;
    let before = change(&node, command(api_key(7, Timestamp::FOREVER))).await.revision;
    machine.is_next_slow.store(true, Ordering::SeqCst);
    let slow = begin(&node, offer("three", 90, vec![])).await;
    change(&node, command(Op::RevokeApiKey { id: "key".to_owned() })).await;
    assert!(!slow.is_finished());

    assert!(node.verify_api_key(&[7; 32]).unwrap().is_none());
    assert_eq!(best(&node, tenant()).await.unwrap(), "one");
    let applied = node.revision();
    assert_eq!((node.revision_of(&tenant()), node.revision_of(&neighbor())), (before, applied));
    assert!(node.wait_for_revision(&tenant(), applied, soon()).await.is_err());
    assert!(node.wait_everywhere(Some(&tenant()), applied, soon()).await.is_err());
    assert!(node.wait_everywhere(None, applied, soon()).await.is_err());
    node.wait_everywhere(Some(&neighbor()), applied, soon()).await.unwrap();
    slow.await.unwrap();
    sleep(Duration::from_millis(50)).await;
    node.wait_everywhere(Some(&tenant()), applied, soon()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn costly_changes_get_an_entry_each_so_others_pass_between() {
    let (node, machine) = two_tenants("costly-checks").await;
    for (step, entries) in [(Duration::ZERO, 1), (ENTRY_CHECK_TIME, 5)] {
        machine.step_ms.store(step.as_millis() as u64, Ordering::SeqCst);
        let offers = (0..5).map(|number| offer(&format!("o{entries}_{number}"), 1, vec![]));
        let changed = join_all(offers.map(|offer| node.send_change(offer, soon()))).await;
        let mut revisions: Vec<_> = changed.into_iter().map(|changed| changed.unwrap().revision).collect();
        revisions.dedup();
        assert_eq!(revisions.len(), entries);
    }
}

#[tokio::test(start_paused = true)]
async fn a_costly_edit_pauses_the_next_edit_but_no_exclusion() {
    let (node, machine) = two_tenants("paused").await;
    let busy = node.clone();
    let number = node.tenant(&neighbor()).unwrap().number;
    tokio::spawn(async move {
        for _ in 0..10_000 {
            busy.activity().note(number);
            (0..100).for_each(|_| busy.throttle(&neighbor()).count_call());
            sleep(Duration::from_millis(10)).await;
        }
    });
    sleep(Duration::from_secs(1)).await;
    // Check, apply and compile take a second each.
    machine.step_ms.store(1_000, Ordering::SeqCst);
    change(&node, offer("three", 90, vec![])).await;
    machine.step_ms.store(0, Ordering::SeqCst);

    let refused = node.change(offer("four", 1, vec![]), soon()).await;
    assert!(matches!(refused, Err(Error::Overloaded { retry_after_ms: 30_000..40_000 })), "{refused:?}");
    let with_more = update("one", object([("emergencyExcluded", Value::Bool(true)), ("priority", Value::Number(1.0))]));
    node.change(exclude("one"), soon()).await.unwrap();
    assert!(matches!(node.change(with_more, soon()).await, Err(Error::Overloaded { .. })));
    node.change(of_neighbor(offer("four", 1, vec![])), soon()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn an_import_that_began_alone_is_throttled_once_another_tenant_calls() {
    let (node, machine) = two_tenants("began-alone").await;
    let number = node.tenant(&neighbor()).unwrap().number;
    // The load is measured over the last second, but the neighbor counts as active only after the first step.
    (0..100_000).for_each(|_| node.throttle(&neighbor()).count_call());
    sleep(Duration::from_secs(1)).await;
    let busy = node.clone();
    let before = node.revision();
    tokio::spawn(async move {
        busy.revision_passes(before).await;
        for _ in 0..1_000 {
            busy.activity().note(number);
            sleep(Duration::from_millis(100)).await;
        }
    });

    // The first step alone earns a pause in which the transaction would expire.
    machine.step_ms.store(1_000, Ordering::SeqCst);
    let started = Instant::now();
    let changed = node.change(import(drafts(600, 950)), started + 5 * SLOW).await.unwrap();
    let steps = u32::try_from(changed.revision.0 - before.0).unwrap();
    assert!((2 * EDIT_PAUSE_MAX..steps * EDIT_PAUSE_MAX).contains(&started.elapsed()), "{:?}", started.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_decision_waits_for_the_compile_that_an_exclusion_is_behind() {
    let (node, machine) = two_tenants("held").await;
    machine.is_next_slow.store(true, Ordering::SeqCst);
    let _slow = begin(&node, offer("three", 1, vec![])).await;
    sleep(SLOW - Duration::from_secs(1)).await;
    let _exclusion = begin(&node, exclude("one")).await;
    assert_eq!(best(&node, tenant()).await.unwrap(), "two");
}
