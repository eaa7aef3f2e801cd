//! Clients that call through all nodes in turn while these come and go, and know afterward what was acknowledged to them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use proffer_chaos::client::{FailedAttempt, Reached, Request, RetryingClient};
use reqwest::{Method, StatusCode};
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use crate::nodes::{Nodes, PATIENCE, insist};

const CLIENTS: usize = 16;
/// Customers of each client.
const CUSTOMERS: usize = 12;
/// The deadline of a call, all its repetitions included. A debug build on a machine that runs other tests is slower
/// than its timers.
const DEADLINE: Duration = if cfg!(debug_assertions) { Duration::from_secs(20) } else { Duration::from_secs(2) };
/// Between two rounds of a client.
const PAUSE: Duration = Duration::from_millis(20);
/// More than can be sold.
pub const LIMIT: u64 = 10_000_000;

/// The observations of a client.
#[derive(Default)]
struct Seen {
    calls: usize,
    /// Retries by reason: refused with 503 or 429, or by a node that was stopping.
    again: BTreeMap<String, usize>,
    longest: Duration,
    /// Failures, of which there must be none.
    failures: Vec<String>,
}

/// A client that notes each retry, and counts it as a failure unless the cluster may ask for it.
struct Caller {
    client: RetryingClient,
    /// The nodes that were told to stop: connections to them may break.
    leaving: watch::Receiver<BTreeSet<usize>>,
    seen: Seen,
}

impl Caller {
    /// Returns the answer to a call below `/api/v1`. A missing or late answer is a failure.
    async fn call(&mut self, method: &Method, path: &str, body: &Value, key: Option<&str>) -> Option<Value> {
        let request = Request::new(method.clone(), format!("/api/v1{path}"), body.clone());
        let request = Request { key: key.map(str::to_owned), may_repeat: true, ..request };
        let started = Instant::now();
        let Caller { client, leaving, seen } = self;
        seen.calls += 1;
        let on_retry = |FailedAttempt { node, status, why }: &FailedAttempt| match *status {
            Some(StatusCode::SERVICE_UNAVAILABLE | StatusCode::TOO_MANY_REQUESTS) => {
                *seen.again.entry(why.clone()).or_default() += 1;
            }
            None if node.is_some_and(|node| leaving.borrow().contains(&node)) => {
                *seen.again.entry("its node was stopped".to_owned()).or_default() += 1;
            }
            _ => seen.failures.push(format!("{request:?}: {why}")),
        };
        match client.call(&request, on_retry).await {
            Reached::Ok { body, .. } if started.elapsed() <= DEADLINE => {
                seen.longest = seen.longest.max(started.elapsed());
                Some(body)
            }
            failed @ (Reached::Ok { .. } | Reached::Fail { .. } | Reached::Unknown { .. }) => {
                seen.failures.push(format!("{request:?}, after {:?}: {failed:?}", started.elapsed()));
                None
            }
        }
    }
}

/// The writes that were acknowledged to one client.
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
        let wish = json!({"customerId": customer, "channel": "web"});
        let key = format!("d-{worker}-{turn}");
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
    called: watch::Sender<Vec<usize>>,
    leaving: watch::Sender<BTreeSet<usize>>,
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
        let (endpoints, called) = nodes.endpoints();
        let leaving = watch::Sender::new(BTreeSet::new());
        let stop = Arc::new(AtomicBool::new(false));
        let start = |worker| {
            let client = RetryingClient::new(Arc::clone(&endpoints), worker, DEADLINE, DEADLINE).expect("a client");
            let caller = Caller { client, leaving: leaving.subscribe(), seen: Seen::default() };
            tokio::spawn(shop(caller, worker, Arc::clone(&stop)))
        };
        Shoppers { running: (0..CLIENTS).map(start).collect(), called, leaving, stop, offer }
    }

    /// A node serves, from now on.
    pub fn hear_of(&self, number: usize) {
        self.leaving.send_if_modified(|leaving| leaving.remove(&number));
        if !self.called.borrow().contains(&number) {
            self.called.send_modify(|called| called.push(number));
        }
    }

    /// A node is about to stop. They go on calling it: connections to it may break from now on.
    pub fn warn_of(&self, number: usize) {
        self.leaving.send_if_modified(|leaving| leaving.insert(number));
    }

    /// A node has gone for good.
    pub fn forget(&self, number: usize) {
        self.called.send_modify(|called| called.retain(|other| *other != number));
    }

    /// Ends them, and asks for everything again: no call may have failed, and nothing may be lost that was acknowledged, or counted twice. What
    /// there was of it, in words.
    pub async fn end(self, nodes: &Nodes) -> String {
        self.stop.store(true, Ordering::Relaxed);
        let mut calls = 0;
        let mut longest = Duration::ZERO;
        let mut failures = Vec::new();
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
        let summary = format!("{calls} calls under load, the longest took {longest:?}; made again: {again:?}");
        assert_eq!(failures, Vec::<String>::new(), "{summary}");
        let mut recorded = 0;
        for check in checks {
            let (seen, count) = check.await.expect("no panic");
            assert_eq!(seen.failures, Vec::<String>::new());
            recorded += count;
        }
        assert!(recorded > 100, "the load was small: {recorded}");

        // Every outcome was acknowledged, so exactly these were counted; the budget hears of it in a moment.
        let client = nodes.client(nodes.running()[0]);
        let deadline = Instant::now() + PATIENCE;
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
        format!("{summary}\n{recorded} outcomes acknowledged, counted once each")
    }
}
