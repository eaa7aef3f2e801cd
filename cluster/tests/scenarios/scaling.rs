//! Shards are added to a running cluster, and a backup is restored to another number of shards.

use std::collections::BTreeSet;
use std::io::Cursor;
use std::sync::Arc;
use std::time::Duration;

use proffer_engine::catalog::command::Op;
use proffer_engine::keys::{Revision, ShardId};
use proffer_engine::profile::apply::visitors::Visitors;
use proffer_engine::profile::command::DecisionId;
use proffer_engine::profile::command::patch::{PackedValues, ProfilePatch};
use proffer_engine::profile::records::{LogRecord, RecordBody};
use proffer_engine::time::Timestamp;
use proffer_engine::value::Value;
use tokio::time::{Instant, sleep, timeout};

use super::backup::{begin, take};
use super::cluster::{Cluster, age, put};
use super::fixture::{
    change, command, customer, decide, global_cap, impression, key_of, keyed, object, offer, ports, profile_cap,
    request, soon, tenant,
};
use crate::client::handle::Handle;
use crate::maintenance::backup::restore;
use crate::maintenance::force_recover::begin_alone;
use crate::ports::memory_disk::MemoryDisk;
use crate::requests::{Call, Decided, Listing, Operation};
use crate::types::sharding::ShardMap;

const CUSTOMERS: usize = 60;
const LIMIT: u64 = 100;

/// Returns a cluster of 3 shards. Each customer has an age, and holds a unit of the offer's caps under a decision.
async fn with_reservations(name: &'static str, nodes: usize, cap: Value) -> (Cluster, Vec<Decided>) {
    let cluster = Cluster::of(name, nodes).await;
    change(cluster.node(1), command(Op::CreateTenant)).await;
    let changed = change(cluster.node(1), offer("one", 50, vec![cap, profile_cap(1)])).await;
    cluster.node(1).wait_everywhere(None, changed.revision, soon()).await.unwrap();
    let mut decisions = Vec::new();
    for number in 0..CUSTOMERS {
        put(cluster.node(1), number, number as f64).await.unwrap();
        decisions.push(cluster.node(1).decide(request(customer(number)), keyed(1)).await.unwrap());
        assert_eq!(decisions[number].decision.propositions.len(), 1);
    }
    (cluster, decisions)
}

fn rolling_cap() -> Value {
    let per = ("per", Value::text("day"));
    let window = ("window", Value::text("rolling"));
    object([("scope", Value::text("global")), ("limit", Value::Number(LIMIT as f64)), per, window])
}

async fn scale(node: &Handle, shards: u16) -> Result<String, String> {
    node.operate(Operation::Scale { shards }, soon()).await.unwrap()
}

fn is_scaled(node: &Handle, shards: u16) -> bool {
    node.roster().scaled().is_some_and(|map| map.shards() == shards && map.slots_to_move() == 0)
}

async fn until(what: &str, condition: impl Fn() -> bool) {
    let waited = timeout(Duration::from_secs(60), async {
        while !condition() {
            sleep(Duration::from_millis(1)).await;
        }
    });
    assert!(waited.await.is_ok(), "not within a minute: {what}");
}

/// Returns the reserved and the spent units of the offer's global cap.
async fn used(node: &Handle) -> (u64, i128) {
    let report = node.budget(&tenant(), key_of(node, "one"), true, soon()).await.unwrap();
    let shards = &report.accounts[0].shards;
    (shards.iter().map(|shard| shard.reserved).sum(), shards.iter().map(|shard| shard.spent).sum())
}

/// Checks that every customer still has their age, idempotency key and reservation, and that the cap sells exactly what
/// is left.
async fn check_nothing_is_lost(node: &Handle, decisions: &[Decided]) {
    assert_eq!(used(node).await, (CUSTOMERS as u64, 0));
    for (number, first) in decisions.iter().enumerate() {
        assert_eq!(age(node, number).await.unwrap(), Some(Value::Number(number as f64)));
        let again = node.decide(request(customer(number)), keyed(1)).await.unwrap();
        assert!(again.duplicate && again.id == first.id, "customer {number}");
        let shown = impression(node, number, key_of(node, "one"), Some((first.id, first.at)), 2).await.unwrap();
        assert!(!shown.late && !shown.over_cap && !shown.duplicate, "{shown:?}");
    }
    assert_eq!(used(node).await, (0, CUSTOMERS as i128));
    let mut empty = 0;
    let mut number = 1_000;
    let mut sold = 0;
    // A customer who gets nothing asks again, so that the last units reach one shard.
    let tries = |sold: usize| if sold + CUSTOMERS < LIMIT as usize { 10 } else { 4 };
    while empty < tries(sold) {
        let taken = decide(node, number).await.unwrap().decision.propositions.len();
        (empty, number, sold) = (if taken == 0 { empty + 1 } else { 0 }, number + taken, sold + taken);
        sleep(Duration::from_millis(if taken == 0 { 400 } else { 0 })).await;
    }
    assert_eq!(sold + CUSTOMERS, LIMIT as usize);
}

/// Starts a node alone on `disk`, and returns the units of rolling caps that each shard has lent.
async fn loans_at(name: &str, disk: &Arc<MemoryDisk>) -> Vec<i128> {
    let node = begin(name, disk).await;
    let mut loans = Vec::new();
    for shard in (0..node.status().shards).map(ShardId) {
        let state = node.local().state(shard, soon()).await.unwrap();
        loans.push(state.accounts().map(|(_, account)| account.lent()).sum());
    }
    node.shutdown().await;
    loans
}

/// Slows all links, so that each step of a handover takes simulated time.
fn slow_down(cluster: &Cluster) {
    for (one, other) in [(1, 2), (1, 3), (2, 3)] {
        let [one, other] = [one, other].map(super::cluster::address);
        cluster.network.slow(&one, &other, Duration::from_millis(2));
    }
}

#[tokio::test(start_paused = true)]
async fn everything_follows_its_customer_to_a_new_shard() {
    for (name, nodes) in [("scaled-alone", 1), ("scaled-pair", 2), ("scaled", 3)] {
        let (cluster, decisions) = with_reservations(name, nodes, global_cap(LIMIT)).await;
        let node = cluster.node(nodes);
        for number in 100..120 {
            put(node, number, 1.0).await.unwrap();
            node.delete_profile(&tenant(), &customer(number), Call::until(soon())).await.unwrap();
        }
        scale(node, 7).await.unwrap();
        until("scaled", || is_scaled(node, 7)).await;
        let shards: BTreeSet<_> =
            (0..CUSTOMERS).map(|number| node.shard_number(&tenant(), &customer(number))).collect();
        assert_eq!(shards, (0..7).map(ShardId).collect());
        assert_eq!(node.erasures(Timestamp(0), soon()).await.unwrap().erasures.len(), 20);
        check_nothing_is_lost(node, &decisions).await;
        cluster.wait_for_placement(nodes).await;
        cluster.shutdown().await;
    }
}

#[tokio::test(start_paused = true)]
async fn calls_and_scans_wait_for_moving_slots_and_count_each_customer_once() {
    let (cluster, decisions) = with_reservations("moving", 3, global_cap(LIMIT)).await;
    let node = cluster.node(2);
    let mut rounds = 0;
    for (number, decision) in decisions.iter().enumerate() {
        impression(node, number, key_of(node, "one"), Some((decision.id, decision.at)), 2).await.unwrap();
    }
    slow_down(&cluster);
    scale(node, 8).await.unwrap();
    until("the first handover", || node.roster().scaled().is_some_and(|map| map.epoch() > 0)).await;
    while !is_scaled(node, 8) {
        let started = Instant::now();
        let tenant = &tenant();
        let retries = futures_util::future::join_all((0..CUSTOMERS).map(async |number| {
            let first = Some((decisions[number].id, decisions[number].at));
            assert!(impression(node, number, key_of(node, "one"), first, 2).await.unwrap().duplicate);
        }));
        let patch = |age: usize| ProfilePatch {
            attributes: PackedValues::of(&[("age", Value::Number(age as f64))]),
            ..Default::default()
        };
        let patches = [0, rounds + 1]
            .into_iter()
            .flat_map(|age| (0..CUSTOMERS).map(move |number| (customer(number), patch(age))));
        let listed = async {
            let mut all = Vec::new();
            let mut next = Some(Listing::WHOLE);
            while let Some(at) = next {
                let (page, rest) = node.customers(tenant, None, Visitors::None, at, soon()).await.unwrap();
                all.extend(page);
                next = rest;
            }
            (all.len(), BTreeSet::from_iter(all).len())
        };
        let bulk = node.patch_profiles(tenant, patches.collect(), soon());
        let (_, bulk, listed, counted, used) =
            tokio::join!(retries, bulk, listed, node.attributes(tenant, "", soon()), used(node));
        assert_eq!((bulk, listed, used), (Ok(2 * CUSTOMERS), (CUSTOMERS, CUSTOMERS), (0, CUSTOMERS as i128)));
        assert_eq!(counted.unwrap().0["age"].values().sum::<u64>(), CUSTOMERS as u64);
        assert!(started.elapsed() < Duration::from_secs(1));
        rounds += 1;
    }
    assert!(rounds > 1, "the calls met the handovers");
    for number in 0..CUSTOMERS {
        assert_eq!(age(node, number).await.unwrap(), Some(Value::Number(rounds as f64)), "the later patch wins");
    }
}

#[tokio::test(start_paused = true)]
async fn an_attribute_is_never_unknown_while_its_only_profile_moves() {
    let cluster = Cluster::of("scaled-names", 3).await;
    let node = cluster.node(1);
    let tenant = &tenant();
    let changed = change(node, command(Op::CreateTenant)).await;
    node.wait_everywhere(None, changed.revision, soon()).await.unwrap();
    let names = || (0..CUSTOMERS).map(|number| format!("a{number}"));
    let patch = |name: String| ProfilePatch {
        attributes: PackedValues::of(&[(name, Value::Bool(true))]),
        ..Default::default()
    };
    node.patch_profiles(tenant, (0..).map(customer).zip(names().map(patch)).collect(), soon()).await.unwrap();
    slow_down(&cluster);
    scale(node, 8).await.unwrap();
    while !is_scaled(node, 8) {
        assert_eq!(node.unknown_attributes(tenant, names().collect(), soon()).await, Ok(Vec::new()));
        sleep(Duration::from_millis(1)).await;
    }
    let unknown = node.unknown_attributes(tenant, names().chain(["b".to_owned()]).collect(), soon()).await;
    assert_eq!(unknown, Ok(vec!["b".to_owned()]));
}

#[tokio::test(start_paused = true)]
async fn a_power_cut_of_all_nodes_at_any_step_of_a_handover_loses_nothing() {
    let (mut cluster, decisions) = with_reservations("scaled-cut", 3, global_cap(LIMIT)).await;
    slow_down(&cluster);
    // Scaling can end while the nodes restart, so each cut gets a scaling of its own.
    let cuts = [(None, 0), (Some(false), 7), (Some(true), 0), (Some(false), 0), (Some(false), 14), (Some(true), 7)];
    for (shards, (step, wait_ms)) in (4..).zip(cuts).take(proffer_fuzz::soak_or(3, 2) as usize) {
        scale(cluster.node(1), shards).await.unwrap();
        let is_received = || Some(cluster.node(1).roster().scaled()?.handover()?.is_received);
        until("the step", || is_received() == step).await;
        sleep(Duration::from_millis(wait_ms)).await;
        assert!(!is_scaled(cluster.node(1), shards), "the cut at {step:?} comes too late");
        cluster.restart_all().await;
        until("scaled", || is_scaled(cluster.node(1), shards)).await;
    }
    check_nothing_is_lost(cluster.node(1), &decisions).await;
}

#[tokio::test(start_paused = true)]
async fn a_backup_during_scaling_restores_to_fewer_or_more_shards() {
    let (cluster, decisions) = with_reservations("scaled-backup", 3, global_cap(LIMIT)).await;
    slow_down(&cluster);
    scale(cluster.node(1), 6).await.unwrap();
    let is_moving = || cluster.node(1).roster().scaled().is_some_and(|map| map.handover().is_some());
    until("a handover", is_moving).await;
    let (file, contents) = take(cluster.node(1)).await;
    assert!(!is_scaled(cluster.node(1), 6) && contents.profiles == CUSTOMERS as u64, "{contents:?}");
    cluster.shutdown().await;
    for shards in [None, Some(1), Some(2), Some(11)] {
        let disk = Arc::new(MemoryDisk::new());
        restore(ports(Arc::clone(&disk) as _, 93).0, Cursor::new(file.clone()), None, Vec::new(), shards)
            .await
            .unwrap();
        let node = begin(&format!("restored-{shards:?}"), &disk).await;
        assert_eq!(node.status().shards, shards.unwrap_or(6));
        check_nothing_is_lost(&node, &decisions).await;
        assert_eq!(node.violations().findings().len(), 0);
        node.shutdown().await;
    }
}

#[tokio::test(start_paused = true)]
async fn one_surviving_disk_keeps_every_profile_whenever_it_stopped_during_scaling() {
    let (cluster, _) = with_reservations("scaled-survivor", 3, global_cap(LIMIT)).await;
    slow_down(&cluster);
    // Once the meta group is idle, the first copy has the entry that adds the shards, and none of their replicas.
    sleep(Duration::from_secs(10)).await;
    let leader = cluster.catalog_leader().await;
    let mut disks = Vec::new();
    let copying = async {
        sleep(Duration::from_millis(1)).await;
        assert!(cluster.node(leader).roster().scaled().is_none());
        disks.push(cluster.disk(leader).copy());
        for step in [None, Some(false), Some(true)] {
            let is_at_step =
                |map: &Arc<ShardMap>| map.epoch() > 0 && map.handover().map(|open| open.is_received) == step;
            until("the next step", || cluster.node(leader).roster().scaled().is_some_and(is_at_step)).await;
            disks.push(cluster.disk(leader).copy());
        }
    };
    tokio::join!(scale(cluster.node(leader), 5), copying).0.unwrap();
    cluster.shutdown().await;
    for (number, disk) in disks.into_iter().map(Arc::new).enumerate() {
        begin_alone(ports(Arc::clone(&disk) as _, 95).0, true, "test".to_owned()).await.unwrap();
        let node = begin(&format!("survivor-{number}"), &disk).await;
        until(&format!("disk {number} is scaled: {:?}", node.report().groups), || is_scaled(&node, 5)).await;
        for number in 0..CUSTOMERS {
            assert_eq!(age(&node, number).await.unwrap(), Some(Value::Number(number as f64)));
        }
        node.shutdown().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_forced_recovery_after_scaling_or_a_restore_keeps_the_loans_of_a_rolling_cap() {
    let (cluster, _) = with_reservations("scaled-rolling-lost", 1, rolling_cap()).await;
    scale(cluster.node(1), 5).await.unwrap();
    until("scaled", || is_scaled(cluster.node(1), 5)).await;
    let file = Cursor::new(take(cluster.node(1)).await.0);
    let restored = Arc::new(MemoryDisk::new());
    restore(ports(Arc::clone(&restored) as _, 93).0, file, None, Vec::new(), Some(7)).await.unwrap();
    for (name, disk) in [("scaled", Arc::new(cluster.disk(1).copy())), ("restored", restored)] {
        let before = loans_at(&format!("rolling-{name}"), &disk).await;
        assert!(before[0] > 0 && before.iter().sum::<i128>() == 0, "{name}: {before:?}");
        begin_alone(ports(Arc::clone(&disk) as _, 95).0, true, "test".to_owned()).await.unwrap();
        assert_eq!(loans_at(&format!("rolling-{name}-recovered"), &disk).await, before);
    }
}

#[tokio::test(start_paused = true)]
async fn a_moving_reservation_of_a_rolling_cap_frees_its_unit_once() {
    let (cluster, decisions) = with_reservations("scaled-rolling", 1, rolling_cap()).await;
    let node = cluster.node(1);
    scale(node, 5).await.unwrap();
    until("scaled", || is_scaled(node, 5)).await;
    assert_eq!(used(node).await, (CUSTOMERS as u64, 0));
    for (number, first) in decisions.iter().enumerate() {
        let shown = impression(node, number, key_of(node, "one"), Some((first.id, first.at)), 2).await.unwrap();
        assert!(!shown.late && !shown.over_cap);
    }
    assert_eq!(used(node).await, (0, CUSTOMERS as i128));
    cluster.clocks[0].stopped_ms.store(48 * 3_600_000, std::sync::atomic::Ordering::SeqCst);
    sleep(Duration::from_secs(65)).await;
    assert_eq!(used(node).await, (0, 0));
}

#[tokio::test(start_paused = true)]
async fn an_export_has_the_traces_of_every_node_that_decided_for_the_customer() {
    let (cluster, decisions) = with_reservations("scaled-traces", 3, global_cap(LIMIT)).await;
    for (number, node) in (1..=3).map(|number| (number, cluster.node(number))) {
        let body =
            RecordBody::Trace { decision: DecisionId(number as u64), revision: Revision(1), bytes: Arc::default() };
        node.log(&LogRecord {
            tenant: tenant(),
            customer: Some(customer(0)),
            at: decisions[0].at.plus_ms(number as i64),
            body,
        });
    }
    let found = cluster.node(1).find_profile(&tenant(), &customer(0), soon()).await.unwrap();
    let traces = cluster.node(1).traces_of(&found, soon()).await;
    assert_eq!(traces.iter().map(|trace| trace.decision.0).collect::<Vec<_>>(), [3, 2, 1]);
}

#[tokio::test(start_paused = true)]
async fn a_count_that_is_not_larger_or_a_second_scaling_is_refused() {
    let cluster = Cluster::of("scale-refused", 3).await;
    let node = cluster.node(1);
    for (shards, reason) in [(3, "is already 3"), (2, "backup restore --shards"), (257, "at most 256")] {
        assert!(scale(node, shards).await.unwrap_err().contains(reason), "{shards}");
    }
    assert_eq!(node.roster().scaled(), None);
    scale(node, 4).await.unwrap();
    assert!(scale(node, 5).await.unwrap_err().contains("still scaling to 4"));
    until("scaled", || is_scaled(node, 4)).await;
    assert_eq!(node.roster().shards(), 4);
}
