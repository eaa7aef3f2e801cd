//! A scarce offer, three nodes, and leaders that are killed while everybody wants it: exactly the limit is sold, and nothing that was
//! acknowledged is lost.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use proffer_chaos::client::{Reached, Request, RetryingClient};
use proffer_node::client::Problem;
use reqwest::Method;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::nodes::{self, Nodes, PATIENCE};

const GLOBAL_LIMIT: u64 = 10_000;
const PROFILE_LIMIT: u64 = 3;
const CLIENTS: usize = 64;
const CUSTOMERS: usize = 5_000;
/// Leaders that are killed; then the rest is sold.
const KILLS: usize = 7;
/// A call that fails after this long was never answered.
const CALL_MAX: Duration = Duration::from_secs(30);

/// The state that the clients share.
#[derive(Default)]
struct Known {
    /// Impressions that were acknowledged and counted.
    confirmed: AtomicU64,
    /// Calls answered with a success.
    answered: AtomicU64,
    /// Calls that were not.
    failed: AtomicU64,
    sold_out: AtomicBool,
}

/// Posts below `/api/v1` until a node answers or refuses for good, for example because the reservation has lapsed.
async fn insist(client: &mut RetryingClient, path: &str, body: &Value, key: &str, known: &Known) -> Option<Value> {
    let request = Request::new(Method::POST, format!("/api/v1{path}"), body.clone()).keyed(key);
    let started = Instant::now();
    let reached = client.call(&request, |_| _ = known.failed.fetch_add(1, Ordering::Relaxed)).await;
    let Reached::Ok { body, .. } = reached else {
        assert!(started.elapsed() < CALL_MAX, "{request:?}: {reached:?}");
        return None;
    };
    known.answered.fetch_add(1, Ordering::Relaxed);
    Some(body)
}

async fn buy(
    mut client: RetryingClient,
    worker: usize,
    stop: Arc<AtomicBool>,
    known: Arc<Known>,
) -> Vec<(Value, String)> {
    let mut acknowledged = Vec::new();
    for turn in 0.. {
        if stop.load(Ordering::Relaxed) || known.sold_out.load(Ordering::Relaxed) {
            break;
        }
        let customer = format!("c{}", (worker * 7_919 + turn * 104_729) % CUSTOMERS);
        let wish = json!({"customerId": customer, "channel": "web"});
        let key = format!("d-{worker}-{turn}");
        let Some(answer) = insist(&mut client, "/recommend", &wish, &key, &known).await else { continue };
        let Some(rank) = answer["decisions"][0]["rank"].as_u64() else { continue };
        let body = json!({"customerId": customer, "recommendationId": answer["recommendationId"], "rank": rank,
            "outcome": "impression"});
        let key = format!("r-{worker}-{turn}");
        let Some(responded) = insist(&mut client, "/respond", &body, &key, &known).await else {
            continue;
        };
        if responded["overCap"] == false && responded["late"] == false {
            known.confirmed.fetch_add(1, Ordering::Relaxed);
            acknowledged.push((body, key));
        }
    }
    acknowledged
}

fn sum(budget: &Value, member: &str) -> i64 {
    budget["shards"].as_array().into_iter().flatten().filter_map(|shard| shard[member].as_i64()).sum()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: ops/test-long runs it"]
async fn exactly_the_limit_is_sold_while_leaders_are_killed_and_nothing_acknowledged_is_lost() {
    let mut nodes = Nodes::start(3, 6).await;
    let first = nodes.client(0);
    first.post("/channels", &json!({"name": "web"})).await.expect("channel");
    let caps = json!([
        {"scope": "global", "limit": GLOBAL_LIMIT, "reservationSeconds": 2},
        {"scope": "profile", "limit": PROFILE_LIMIT, "reservationSeconds": 2}]);
    let offer = json!({"name": "scarce", "status": "active", "caps": caps});
    let offer = first.post("/offers?wait=all", &offer).await.expect("offer")["id"].as_str().expect("id").to_owned();

    let (endpoints, _called) = nodes.endpoints();
    let retrying = |turn| RetryingClient::new(Arc::clone(&endpoints), turn, PATIENCE, PATIENCE).expect("a client");
    let stop = Arc::new(AtomicBool::new(false));
    let known = Arc::new(Known::default());
    let workers: Vec<_> = (0..CLIENTS)
        .map(|worker| tokio::spawn(buy(retrying(worker), worker, Arc::clone(&stop), Arc::clone(&known))))
        .collect();
    let mut kills = 0;
    while kills < KILLS {
        sleep(Duration::from_secs(2)).await;
        // Whichever leads most: all of its shards change their leader under the load.
        let status = nodes.cluster(kills % 3, "/cluster/status").await;
        let leads = |node: &Value| node["leads"].as_u64().unwrap_or(0);
        let busiest = status["nodes"].as_array().into_iter().flatten().max_by_key(|node| leads(node));
        let victim = busiest.and_then(|node| nodes.at(&node["httpAddress"])).unwrap_or(kills % 3);
        nodes.kill(victim);
        kills += 1;
        sleep(Duration::from_millis(700)).await;
        nodes.start_again(victim);
    }
    let last_fault = Instant::now();
    let spent = async || first.get(&format!("/offers/{offer}/budget")).await;
    let patience = Instant::now() + Duration::from_secs(240);
    loop {
        if let Ok(budget) = spent().await
            && budget["spent"] == GLOBAL_LIMIT
        {
            known.sold_out.store(true, Ordering::Relaxed);
            break;
        }
        let now = spent().await;
        assert!(Instant::now() < patience, "the last unit was not sold: {now:?}");
        sleep(Duration::from_millis(300)).await;
    }
    stop.store(true, Ordering::Relaxed);
    let mut acknowledged = Vec::new();
    for worker in workers {
        acknowledged.extend(worker.await.expect("no panic"));
    }
    // Not captured where the test passes: it is worth knowing.
    let _ = writeln!(
        std::io::stderr(),
        "{kills} leaders killed; {} calls answered, {} tried again; {} impressions acknowledged, sold out {:?} after the last fault",
        known.answered.load(Ordering::Relaxed),
        known.failed.load(Ordering::Relaxed),
        acknowledged.len(),
        last_fault.elapsed(),
    );

    sleep(Duration::from_secs(5).saturating_sub(last_fault.elapsed())).await;
    let budget = nodes::insist(spent).await;
    assert_eq!(budget["spent"], GLOBAL_LIMIT, "{budget}");
    assert_eq!(budget["inFlight"], 0, "{budget}");
    let held = sum(&budget, "free") + sum(&budget, "reserved") + sum(&budget, "spent");
    let whole = budget["pool"].as_i64().expect("pool") + budget["inFlight"].as_i64().expect("in flight") + held;
    assert_eq!(whole, GLOBAL_LIMIT as i64, "{budget}");

    let mut client = retrying(0);
    for (body, key) in acknowledged.iter().step_by(7) {
        let again = insist(&mut client, "/respond", body, key, &known).await.expect("it was answered before");
        assert_eq!(again["duplicate"], true, "lost: {body}");
    }
    let mut impressions: BTreeMap<&str, u64> = BTreeMap::new();
    for (body, _) in &acknowledged {
        *impressions.entry(body["customerId"].as_str().expect("it has one")).or_default() += 1;
    }
    assert!(acknowledged.len() as u64 <= GLOBAL_LIMIT, "{} were acknowledged", acknowledged.len());
    let clients = [0, 1, 2].map(|number| nodes.client(number));
    for customer in 0..CUSTOMERS {
        match nodes::retry(async || clients[customer % 3].get(&format!("/profiles/c{customer}")).await).await {
            Ok(profile) => {
                let seen = profile["exposures"]["count"].as_u64().unwrap_or(0);
                assert!(seen <= PROFILE_LIMIT, "c{customer} saw it {seen} times");
                let least = impressions.remove(format!("c{customer}").as_str()).unwrap_or(0);
                assert!(seen >= least, "c{customer} saw it {seen} times, and {least} were acknowledged");
            }
            Err(error) => {
                let unknown = error.downcast_ref::<Problem>().is_some_and(|problem| problem.status == 404);
                assert!(unknown, "{error}");
            }
        }
    }
    assert!(impressions.is_empty(), "nobody knows who had them: {impressions:?}");
}
