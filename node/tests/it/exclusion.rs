//! From the moment an emergency exclusion is acknowledged, no request that is sent is answered with the offer, by any node: whichever is
//! stopped and continued meanwhile, and whether or not the leader of the catalog is lost over it.

use std::collections::BTreeSet;
use std::fmt::Write;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use proffer_node::client::Client;
use reqwest::Method;
use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout};

use crate::nodes::{Nodes, PATIENCE, insist};

const NODES: usize = 3;
const SHARDS: u16 = 6;
const CLIENTS: usize = 9;
const CUSTOMERS: usize = 40;
/// 2.1 s for a node that has stopped, and an election. A debug build on a machine that runs other tests is slower than its timers.
const ACKNOWLEDGED_MAX: Duration =
    if cfg!(debug_assertions) { Duration::from_secs(20) } else { Duration::from_secs(5) };
/// The time for which the catalog's leader stays stopped after the acknowledgment.
const LEADER_STOPPED: Duration = Duration::from_millis(1_000);
/// The same for another node. If the acknowledgment came too early, the node has its lease and leads its shards when it goes on, and
/// has the requests at hand as soon as it has the exclusion.
const FOLLOWER_STOPPED: Duration = Duration::from_millis(30);
/// The time for which a killed node stays down.
const KILLED: Duration = Duration::from_millis(1_500);
/// The least remainder of a lease of 2 s, in one of two tries.
const LEASE_LEFT_MIN: Duration = Duration::from_millis(1_200);
/// Requests that a stopped node is sent meanwhile, of each kind.
const SENT_TO_STOPPED: usize = 40;

/// A fault that is injected around an exclusion.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    /// A node that does not lead the catalog is stopped before it.
    FollowerStopped,
    /// The node that leads the catalog is stopped before it.
    LeaderStopped,
    /// It is killed so many milliseconds after the exclusion was sent through another node.
    LeaderKilledAfter(u64),
    /// It is killed as soon as the exclusion is acknowledged.
    LeaderKilledOnceAcknowledged,
}

/// The state that the clients share.
#[derive(Default)]
struct Known {
    /// Offers whose exclusion was acknowledged.
    excluded: Mutex<BTreeSet<String>>,
    /// Keys that were answered, each with its customer.
    keys: Mutex<Vec<(String, String)>>,
    /// Answers with an offer that is in force or was then.
    offered: AtomicUsize,
    answered: AtomicUsize,
    refused: AtomicUsize,
    stop: AtomicBool,
}

impl Known {
    /// Sends a request and holds its answer, if it comes, against what was acknowledged before it was sent. Whether it was answered.
    async fn recommend(&self, client: &Client, customer: &str, key: Option<&str>) -> bool {
        let before = self.excluded.lock().expect("no panic").clone();
        let body = serde_json::to_vec(&json!({"customerId": customer, "channel": "web"})).expect("it is JSON");
        let headers: Vec<_> = key.map(|key| ("Idempotency-Key", key)).into_iter().collect();
        let answer = client.send(Method::POST, "/api/v1/recommend", "application/json", body, &headers);
        let Ok(Ok(answer)) = timeout(PATIENCE, answer).await else {
            self.refused.fetch_add(1, Ordering::Relaxed);
            return false;
        };
        self.answered.fetch_add(1, Ordering::Relaxed);
        for decision in answer["decisions"].as_array().into_iter().flatten() {
            let offer = decision["offerId"].as_str().expect("a decision names its offer");
            let at = &client.target().url;
            assert!(!before.contains(offer), "{offer} was excluded before {customer}, {key:?} asked {at}: {answer}");
            self.offered.fetch_add(1, Ordering::Relaxed);
        }
        if let Some(key) = key {
            self.keys.lock().expect("no panic").push((customer.to_owned(), key.to_owned()));
        }
        true
    }
}

/// Asks for decisions: new ones, with a key and without, and every few for one that was answered before.
async fn ask(clients: Arc<Vec<Client>>, worker: usize, known: Arc<Known>) {
    for turn in worker.. {
        if known.stop.load(Ordering::Relaxed) {
            break;
        }
        let client = &clients[worker % NODES];
        let customer = format!("c{}", (worker * 7 + turn * 11) % CUSTOMERS);
        let key = format!("{worker}-{turn}");
        match turn % 3 {
            0 => known.recommend(client, &customer, None).await,
            1 => known.recommend(client, &customer, Some(&key)).await,
            _ => {
                let earlier = known.keys.lock().expect("no panic").iter().rev().nth(turn % 50).cloned();
                match earlier {
                    Some((customer, key)) => known.recommend(client, &customer, Some(&key)).await,
                    None => false,
                }
            }
        };
        sleep(Duration::from_millis(10)).await;
    }
}

/// A new offer that every node gives.
async fn offer(nodes: &Nodes, known: &Known, name: &str) -> String {
    let first = nodes.client(0);
    let body = json!({"name": name, "status": "active"});
    let made = insist(async || first.post("/offers?wait=all", &body).await).await;
    let id = made["id"].as_str().expect("an offer has an id").to_owned();
    for number in 0..NODES {
        let client = nodes.client(number);
        let customer = format!("c{number}");
        let given =
            insist(async || client.post("/recommend", &json!({"customerId": customer, "channel": "web"})).await);
        let given = given.await;
        let is_given = |decision: &Value| decision["offerId"] == *id;
        assert!(given["decisions"].as_array().is_some_and(|decisions| decisions.iter().any(is_given)), "{given}");
        let key = format!("{name}-{number}");
        while !known.recommend(&client, &customer, Some(&key)).await {
            sleep(Duration::from_millis(20)).await;
        }
    }
    id
}

/// Excludes it through any of these until that is acknowledged; how long it took.
async fn exclude(clients: Vec<Client>, offer: String) -> Duration {
    let started = Instant::now();
    let path = format!("/offers/{offer}");
    let patch = json!({"emergencyExcluded": true});
    for turn in 0.. {
        let asked = clients[turn % clients.len()].put(&path, &patch);
        match timeout(ACKNOWLEDGED_MAX, asked).await {
            Ok(Ok(answer)) => {
                assert_eq!(answer["emergencyExcluded"], true, "{answer}");
                break;
            }
            Ok(Err(error)) => assert!(started.elapsed() < PATIENCE, "not acknowledged: {error:#}"),
            Err(_) => assert!(started.elapsed() < PATIENCE, "not answered"),
        }
        sleep(Duration::from_millis(5)).await;
    }
    started.elapsed()
}

/// One fault around one exclusion: what it took to be acknowledged, and how many of the requests that the stopped node was sent since were
/// answered, the others being refused.
async fn suffer(nodes: &mut Nodes, known: &Arc<Known>, fault: Fault, offer: String) -> (Duration, usize) {
    let leader = nodes.meta_leader().await;
    let victim = if fault == Fault::FollowerStopped { nodes.other(leader) } else { leader };
    let clients = nodes.running().into_iter().filter(|number| *number != victim).map(|number| nodes.client(number));
    let clients: Vec<_> = clients.collect();
    if matches!(fault, Fault::FollowerStopped | Fault::LeaderStopped) {
        nodes.signal(victim, Signal::STOP);
    }
    let excluding = tokio::spawn(exclude(clients, offer.clone()));
    if let Fault::LeaderKilledAfter(ms) = fault {
        sleep(Duration::from_millis(ms)).await;
        nodes.kill(victim);
    }
    let took = excluding.await.expect("no panic");
    if matches!(fault, Fault::LeaderKilledOnceAcknowledged) {
        nodes.kill(victim);
    }
    known.excluded.lock().expect("no panic").insert(offer);
    if !nodes.running().contains(&victim) {
        // The others have to know of it without the leader that has granted it.
        sleep(KILLED).await;
        nodes.start_again(victim);
        return (took, 0);
    }
    // Sent now, and answered when the node is continued.
    let client = nodes.client(victim);
    let sent: Vec<_> = (0..3 * SENT_TO_STOPPED)
        .map(|number| {
            let client = client.clone();
            let known = Arc::clone(known);
            let customer = format!("c{}", number % CUSTOMERS);
            tokio::spawn(async move {
                let key = format!("stopped-{took:?}-{number}");
                let earlier = known.keys.lock().expect("no panic").iter().rev().nth(number).cloned();
                match (number % 3, earlier) {
                    (0, Some((customer, key))) => known.recommend(&client, &customer, Some(&key)).await,
                    (1, _) => known.recommend(&client, &customer, Some(&key)).await,
                    _ => known.recommend(&client, &customer, None).await,
                }
            })
        })
        .collect();
    sleep(if victim == leader { LEADER_STOPPED } else { FOLLOWER_STOPPED }).await;
    nodes.signal(victim, Signal::CONT);
    let mut answered = 0;
    for request in sent {
        answered += usize::from(request.await.expect("no answer has the offer"));
    }
    (took, answered)
}

/// Excludes an offer under each of these faults, under load: how long each acknowledgment took, and in words how it went.
async fn exclude_under(faults: &[Fault]) -> (Vec<Duration>, String) {
    let mut times = Vec::new();
    let mut output = String::new();
    let mut nodes = Nodes::start(NODES, SHARDS).await;
    let first = nodes.client(0);
    insist(async || first.post("/channels?wait=all", &json!({"name": "web"})).await).await;
    let known = Arc::new(Known::default());
    let clients = Arc::new((0..NODES).map(|number| nodes.client(number)).collect::<Vec<_>>());
    let always = offer(&nodes, &known, "always").await;
    let load: Vec<_> =
        (0..CLIENTS).map(|worker| tokio::spawn(ask(Arc::clone(&clients), worker, Arc::clone(&known)))).collect();
    for (round, fault) in faults.iter().enumerate() {
        let scarce = offer(&nodes, &known, &format!("offer {round}")).await;
        sleep(Duration::from_millis(300)).await;
        let offered = known.offered.load(Ordering::Relaxed);
        let answered = known.answered.load(Ordering::Relaxed);
        assert!(offered > 0, "the load was none");
        let (took, by_stopped) = suffer(&mut nodes, &known, *fault, scarce).await;
        nodes.whole().await;
        let answered = known.answered.load(Ordering::Relaxed) - answered;
        writeln!(
            output,
            "{fault:?}: acknowledged after {took:?}; {answered} answers meanwhile, {by_stopped} by the stopped node once it went on"
        )
        .expect("memory can be written");
        assert!(took <= ACKNOWLEDGED_MAX, "{fault:?}: acknowledged after {took:?}");
        times.push(took);
    }
    known.stop.store(true, Ordering::Relaxed);
    for worker in load {
        worker.await.expect("no answer has an offer that was excluded before it was asked for");
    }
    // The load saw more than refusals: what was not excluded is still given, by every node.
    let wish = json!({"customerId": "c1", "channel": "web"});
    for client in clients.iter() {
        let given = insist(async || client.post("/recommend", &wish).await).await;
        assert!(given["count"] == 1 && given["decisions"][0]["offerId"] == *always, "{given}");
    }
    let answered = known.answered.load(Ordering::Relaxed);
    let refused = known.refused.load(Ordering::Relaxed);
    (times, output + &format!("{answered} answered, {refused} refused"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: ops/test-long runs it"]
async fn an_acknowledged_exclusion_binds_stopped_nodes_and_the_next_leader() {
    let faults = [
        Fault::FollowerStopped,
        Fault::LeaderStopped,
        Fault::FollowerStopped,
        Fault::LeaderKilledAfter(3),
        Fault::LeaderKilledOnceAcknowledged,
    ];
    let (times, output) = exclude_under(&faults).await;
    println!("{output}");
    // A node that has stopped cannot say that it knows: its lease is waited for. It has one, unless the machine is slow beyond measure.
    let of_stopped = times.iter().zip(&faults).filter(|(_, fault)| matches!(fault, Fault::FollowerStopped));
    let longest = of_stopped.map(|(took, _)| *took).max().expect("two were stopped");
    assert!(longest > LEASE_LEFT_MIN, "nobody waited for the lease of a stopped node: {longest:?}");
}
