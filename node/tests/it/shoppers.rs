//! Clients that call through all nodes in turn while these come and go, and know afterwards what was acknowledged to them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use proffer_node::client::{Client, Problem};
use reqwest::{Method, StatusCode};
use serde_json::{Value, json};
use tokio::sync::RwLock;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout_at};

use crate::nodes::{Nodes, PATIENCE, insist};

const CLIENTS: usize = 16;
/// Customers of each client.
const CUSTOMERS: usize = 12;
/// What a call has to be answered within, all its repetitions included. A debug build on a machine that runs other tests is slower
/// than its timers.
const DEADLINE: Duration = if cfg!(debug_assertions) { Duration::from_secs(20) } else { Duration::from_secs(2) };
/// Between two calls of a client, and before a call is made again.
const PAUSE: Duration = Duration::from_millis(20);
/// More than can be sold.
pub const LIMIT: u64 = 10_000_000;

/// A node as its clients see it.
struct Endpoint {
    client: Client,
    /// It was told to stop: connections to it may break.
    is_leaving: AtomicBool,
}

/// The nodes that run, as far as clients have heard.
type Endpoints = Arc<RwLock<BTreeMap<usize, Arc<Endpoint>>>>;

/// What a client has seen.
#[derive(Default)]
struct Seen {
    calls: usize,
    /// Why calls were made again: refused with 503 or 429, or by a node that was stopping.
    again: BTreeMap<String, usize>,
    longest: Duration,
    /// What must not happen.
    failures: Vec<String>,
}

/// One who calls through all nodes in turn.
struct Caller {
    endpoints: Endpoints,
    turn: usize,
    seen: Seen,
}

impl Caller {
    /// The answer, after as many repetitions as the deadline has room for; the last one that was none is a failure.
    async fn call(&mut self, method: &Method, path: &str, body: &Value, key: Option<&str>) -> Option<Value> {
        let begun = Instant::now();
        let mut refused = String::from("no answer");
        self.seen.calls += 1;
        while begun.elapsed() < DEADLINE {
            let endpoint = self.next().await;
            let headers: Vec<_> = key.map(|key| ("Idempotency-Key", key)).into_iter().collect();
            let bytes = if body.is_null() { Vec::new() } else { serde_json::to_vec(body).expect("it is JSON") };
            let answer = endpoint.client.send(method.clone(), path, "application/json", bytes, &headers);
            match timeout_at(begun + DEADLINE, answer).await {
                Ok(Ok(answer)) => {
                    self.seen.longest = self.seen.longest.max(begun.elapsed());
                    return Some(answer);
                }
                Ok(Err(error)) => {
                    refused = format!("{error:#}");
                    let (may_be_repeated, why) = match error.downcast_ref::<Problem>() {
                        Some(Problem { status, .. }) => {
                            let later = [StatusCode::SERVICE_UNAVAILABLE, StatusCode::TOO_MANY_REQUESTS];
                            (later.contains(status), refused.clone())
                        }
                        None => (endpoint.is_leaving.load(Ordering::SeqCst), "its node was stopped".to_owned()),
                    };
                    if !may_be_repeated {
                        break;
                    }
                    *self.seen.again.entry(why).or_default() += 1;
                    sleep(PAUSE).await;
                }
                Err(_) => refused = format!("{} did not answer in time", endpoint.client.target().url),
            }
        }
        self.seen.failures.push(format!("{method} {path} {body}, after {:?}: {refused}", begun.elapsed()));
        None
    }

    async fn next(&mut self) -> Arc<Endpoint> {
        self.turn += 1;
        let endpoints = self.endpoints.read().await;
        let endpoint = endpoints.values().nth(self.turn % endpoints.len()).expect("a node runs");
        Arc::clone(endpoint)
    }
}

/// What was acknowledged to one client.
#[derive(Default)]
struct Acknowledged {
    /// Wishes with their keys, and the ids of the answers.
    decided: Vec<(Value, String, Value)>,
    /// Outcomes with their keys.
    recorded: Vec<(Value, String)>,
    /// The number last written to the profile of each customer.
    written: BTreeMap<String, usize>,
}

/// Writes a profile, asks for a decision, records that it was shown, reads the profile, until told to stop.
async fn shop(mut caller: Caller, worker: usize, stop: Arc<AtomicBool>) -> (Caller, Acknowledged) {
    let mut acknowledged = Acknowledged::default();
    for turn in 0.. {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        let customer = format!("w{worker}-{}", turn % CUSTOMERS);
        let path = format!("/profiles/{customer}");
        let profile = json!({"attributes": {"turn": turn}});
        let is_written = caller.call(&Method::PUT, &path, &profile, None).await.is_some();
        if is_written {
            acknowledged.written.insert(customer.clone(), turn);
        }
        let (wish, key) = (json!({"customerId": customer, "channel": "web"}), format!("d-{worker}-{turn}"));
        if let Some(answer) = caller.call(&Method::POST, "/recommend", &wish, Some(&key)).await {
            let id = answer["recommendationId"].clone();
            let shown = json!({"customerId": customer, "recommendationId": id, "rank": 1, "outcome": "impression"});
            acknowledged.decided.push((wish, key, id));
            let key = format!("r-{worker}-{turn}");
            if caller.call(&Method::POST, "/respond", &shown, Some(&key)).await.is_some() {
                acknowledged.recorded.push((shown, key));
            }
        }
        if let Some(seen) = caller.call(&Method::GET, &path, &Value::Null, None).await
            && is_written
            && seen["attributes"]["turn"] != turn
        {
            caller.seen.failures.push(format!("{turn} was written to {customer}, and then read: {seen}"));
        }
        sleep(PAUSE).await;
    }
    (caller, acknowledged)
}

/// Asks for everything again that was acknowledged.
async fn ask_again(mut caller: Caller, acknowledged: Acknowledged) -> (Seen, usize) {
    let count = acknowledged.recorded.len();
    for (wish, key, id) in acknowledged.decided {
        let again = caller.call(&Method::POST, "/recommend", &wish, Some(&key)).await;
        if again.as_ref().is_none_or(|again| again["recommendationId"] != id) {
            caller.seen.failures.push(format!("lost: the decision {key}: {again:?}"));
        }
    }
    for (shown, key) in acknowledged.recorded {
        let again = caller.call(&Method::POST, "/respond", &shown, Some(&key)).await;
        if again.as_ref().is_none_or(|again| again["duplicate"] != true) {
            caller.seen.failures.push(format!("lost: the outcome {key}: {again:?}"));
        }
    }
    for (customer, turn) in acknowledged.written {
        let seen = caller.call(&Method::GET, &format!("/profiles/{customer}"), &Value::Null, None).await;
        if seen.as_ref().is_none_or(|seen| seen["attributes"]["turn"] != turn) {
            caller.seen.failures.push(format!("lost: {turn} in the profile of {customer}: {seen:?}"));
        }
    }
    (caller.seen, count)
}

/// All clients, and what they buy.
pub struct Shoppers {
    endpoints: Endpoints,
    stop: Arc<AtomicBool>,
    running: Vec<JoinHandle<(Caller, Acknowledged)>>,
    offer: String,
}

impl Shoppers {
    /// Puts an offer up, and lets them come.
    pub async fn begin(nodes: &Nodes) -> Shoppers {
        let import = json!({
            "channels": [{"name": "web"}],
            "offers": [{"name": "for all", "status": "active", "caps": [{"scope": "global", "limit": LIMIT}]}],
        });
        let first = nodes.client(0);
        insist(async || first.post("/import?wait=all", &import).await).await;
        let offers = insist(async || first.get("/offers").await).await;
        let offer = offers["items"][0]["id"].as_str().expect("an offer has an id").to_owned();
        let (endpoints, stop) = (Endpoints::default(), Arc::new(AtomicBool::new(false)));
        let mut shoppers = Shoppers { endpoints, stop, running: Vec::new(), offer };
        for number in nodes.running() {
            shoppers.hear_of(nodes, number).await;
        }
        for worker in 0..CLIENTS {
            let caller = Caller { endpoints: Arc::clone(&shoppers.endpoints), turn: worker, seen: Seen::default() };
            shoppers.running.push(tokio::spawn(shop(caller, worker, Arc::clone(&shoppers.stop))));
        }
        shoppers
    }

    /// A node serves, from now on.
    pub async fn hear_of(&self, nodes: &Nodes, number: usize) {
        let endpoint = Endpoint { client: nodes.client(number), is_leaving: AtomicBool::new(false) };
        self.endpoints.write().await.insert(number, Arc::new(endpoint));
    }

    /// A node is about to stop. They go on calling it: connections to it may break from now on.
    pub async fn warn_of(&self, number: usize) {
        self.endpoints.read().await[&number].is_leaving.store(true, Ordering::SeqCst);
    }

    /// A node has gone for good.
    pub async fn forget(&self, number: usize) {
        self.endpoints.write().await.remove(&number);
    }

    /// Ends them, and asks for everything again: no call may have failed, and nothing may be lost that was acknowledged, or counted twice. What
    /// there was of it, in words.
    pub async fn end(self, nodes: &Nodes) -> String {
        self.stop.store(true, Ordering::Relaxed);
        let (mut calls, mut longest, mut failures) = (0, Duration::ZERO, Vec::new());
        let mut again: BTreeMap<String, usize> = BTreeMap::new();
        let mut checks = Vec::new();
        for shopper in self.running {
            let (mut caller, acknowledged) = shopper.await.expect("no panic");
            let seen = std::mem::take(&mut caller.seen);
            calls += seen.calls;
            for (refused, times) in seen.again {
                *again.entry(refused).or_default() += times;
            }
            longest = longest.max(seen.longest);
            failures.extend(seen.failures);
            checks.push(tokio::spawn(ask_again(caller, acknowledged)));
        }
        let said = format!("{calls} calls under load, the longest took {longest:?}; made again: {again:?}");
        assert_eq!(failures, Vec::<String>::new(), "{said}");
        let mut recorded = 0;
        for check in checks {
            let (seen, count) = check.await.expect("no panic");
            assert_eq!(seen.failures, Vec::<String>::new());
            recorded += count;
        }
        assert!(recorded > 100, "the load was small: {recorded}");

        // Every outcome was acknowledged, so exactly these were counted; the budget hears of it in a moment.
        let (client, deadline) = (nodes.client(nodes.running()[0]), Instant::now() + PATIENCE);
        loop {
            let budget = insist(async || client.get(&format!("/offers/{}/budget", self.offer)).await).await;
            let spent = budget["spent"].as_u64().expect("a number");
            assert!(spent <= recorded as u64, "{recorded} were acknowledged: {budget}");
            if spent == recorded as u64 {
                break;
            }
            assert!(Instant::now() < deadline, "{recorded} were acknowledged: {budget}");
            sleep(Duration::from_millis(100)).await;
        }
        format!("{said}\n{recorded} outcomes acknowledged, counted once each")
    }
}
