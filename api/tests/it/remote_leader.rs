//! Calls at a node that does not lead the customer's shard: two nodes on a network in memory.

use std::time::Duration;

use axum::body::Body;
use axum::http::{Request, StatusCode};
use proffer_cluster::ports::testing::MemoryNetwork;
use proffer_cluster::requests::LeaderLocation;
use proffer_cluster::transport::Lane;
use proffer_engine::catalog::Role;
use proffer_engine::keys::{CustomerId, TenantId};
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use crate::jwt::{Provider, call_with};
use crate::node::{Node, Reply};

const PROFILE: &str = "/api/v1/profiles/ann";
const ANN: &str = r#"{"customerId": "ann", "channel": "web"}"#;

/// The node that leads Ann's shard, and the other one. The catalog has one offer with a global cap.
struct Pair {
    asked: Node,
    leader: Node,
    network: MemoryNetwork,
    /// The addresses of the asked node and of the leader.
    hosts: [&'static str; 2],
    offer: String,
}

impl Pair {
    async fn start() -> Pair {
        let network = MemoryNetwork::new();
        let mut hosts = ["first:1", "second:1"];
        let mut nodes = Node::cluster(&network, hosts).await;
        nodes[0].create("channels", r#"{"name": "web"}"#).await;
        let body = json!({"name": "A", "status": "active", "caps": [{"scope": "global", "limit": 100}]});
        let offer = nodes[0].create("offers", &body.to_string()).await;
        // Replicas and leaderships find their places.
        sleep(Duration::from_secs(3)).await;
        let groups = nodes[0].handle.report().groups;
        assert!(groups.iter().all(|group| group.target.is_none() && group.learners.len() == 1), "{groups:?}");
        if nodes[0].handle.place(&TenantId::new("default"), &CustomerId::new("ann")) == LeaderLocation::Here {
            nodes.reverse();
            hosts.reverse();
        }
        let [asked, leader] = nodes;
        Pair { asked, leader, network, hosts, offer }
    }

    async fn recommend(&self, key: Option<&str>) -> Reply {
        recommend(&self.asked, key).await
    }

    /// Breaks the link after the leader has answered `call`, and before the answer arrives. The link comes back if it `heals`.
    async fn losing_the_answer<T>(&self, heals: bool, call: impl Future<Output = T>) -> T {
        let [asked, leader] = self.hosts;
        self.network.slow(leader, asked, Duration::from_millis(60));
        let (answer, ()) = tokio::join!(call, async {
            sleep(Duration::from_millis(40)).await;
            self.network.cut(asked, leader);
            if heals {
                self.network.heal(asked, leader);
            }
        });
        self.heal().await;
        answer
    }

    /// Sends a write about Ann and loses its answer. Meanwhile other writes reset her profile and set `opt_outs`. Asserts that they last.
    async fn overtaken(&self, write: Request<Body>, opt_outs: Value) -> Reply {
        let [asked, leader] = self.hosts;
        let read = async || self.leader.call("GET", PROFILE, "").await.json();
        let reset = async || {
            self.leader.ok("PUT", PROFILE, r#"{"attributes": {"age": 42}, "segments": []}"#).await;
            self.leader.ok("PUT", &format!("{PROFILE}/preferences"), &json!({"optOuts": opt_outs}).to_string()).await;
            read().await
        };
        let expected = reset().await;
        let call = format!("{} {}", write.method(), write.uri());
        self.network.slow(leader, asked, Duration::from_millis(60));
        let overtake = timeout(Duration::from_secs(2), async {
            while read().await == expected {
                sleep(Duration::from_millis(1)).await;
            }
            reset().await;
            self.network.cut(asked, leader);
            self.network.heal(asked, leader);
        });
        let (reply, overtaken) = tokio::join!(self.asked.send(write), overtake);
        self.heal().await;
        assert_eq!((overtaken, read().await), (Ok(()), expected), "{call}: {reply:?}");
        reply
    }

    async fn heal(&self) {
        self.network.heal(self.hosts[0], self.hosts[1]);
        sleep(Duration::from_millis(1_500)).await;
    }

    async fn reserved(&self) -> Value {
        self.leader.ok("GET", &format!("/api/v1/offers/{}/budget", self.offer), "").await["reserved"].clone()
    }
}

async fn recommend(node: &Node, key: Option<&str>) -> Reply {
    let mut request = Request::builder().method("POST").uri("/api/v1/recommend").header("X-API-Key", "channel-key");
    request = request.header("Content-Type", "application/json").header("X-Request-Id", "asked-here");
    if let Some(key) = key {
        request = request.header("Idempotency-Key", key);
    }
    node.send(request.body(Body::from(ANN)).unwrap()).await
}

fn assert_unavailable(reply: &Reply, outcome: &str) {
    assert_eq!((reply.status, reply.header("retry-after")), (StatusCode::SERVICE_UNAVAILABLE, "1"), "{reply:?}");
    assert_eq!((&reply.json()["outcome"], &reply.json()["retryable"]), (&json!(outcome), &json!(true)));
}

#[tokio::test(start_paused = true)]
async fn every_node_gives_the_answers_of_the_leader() {
    let pair = Pair::start().await;
    let Pair { asked, leader, .. } = &pair;
    asked.ok("PUT", "/api/v1/profiles/ann", r#"{"attributes": {"age": 41}}"#).await;
    assert_eq!(leader.ok("GET", "/api/v1/profiles/ann", "").await["attributes"]["age"], 41);
    let first = pair.recommend(Some("k")).await;
    assert_eq!(first.header("x-request-id"), "asked-here");
    let direct = recommend(leader, Some("k")).await;
    assert_eq!((first.status, &first.bytes), (StatusCode::OK, &direct.bytes));
    assert_eq!(first.header("x-catalog-revision"), direct.header("x-catalog-revision"));
    assert_eq!(pair.reserved().await, 1);
    let shown = json!({"customerId": "ann", "recommendationId": first.json()["recommendationId"], "rank": 1,
        "outcome": "impression", "idempotencyKey": "1"});
    assert_eq!(asked.ok("POST", "/api/v1/respond", &shown.to_string()).await["recorded"], true);
    let release = json!({"customerId": "ann", "recommendationId": first.json()["recommendationId"]});
    assert_eq!(asked.ok("POST", "/api/v1/release", &release.to_string()).await["released"], true);
    assert_eq!(asked.ok("POST", "/api/v1/simulate", ANN).await["count"], 1);
    asked.ok("DELETE", "/api/v1/profiles/ann/opt-outs", "").await;
    asked.ok("DELETE", "/api/v1/profiles/ann", "").await;
    for node in [asked, leader] {
        assert_eq!(node.call("GET", "/api/v1/profiles/ann", "").await.status, StatusCode::NOT_FOUND);
    }
}

#[tokio::test(start_paused = true)]
async fn an_answer_about_a_customer_names_the_leader_and_the_asked_node() {
    let Pair { asked, leader, .. } = &Pair::start().await;
    let name = |node: &Node| format!("n{}", node.handle.report().node);
    for node in [asked, leader] {
        for (method, path, body) in [
            ("POST", "/api/v1/recommend", ANN),
            ("POST", "/api/v1/simulate?anonymous", ANN),
            ("PUT", "/api/v1/profiles/ann", r#"{"attributes": {"age": 41}}"#),
            ("GET", "/api/v1/why-not?customerId=ann&offerId=A", ""),
        ] {
            let reply = node.call(method, path, body).await;
            let named = [reply.header("proffer-leader"), reply.header("proffer-node")];
            assert_eq!(named, [name(leader), name(node)], "{path}: {reply:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn explanations_metrics_merges_and_traces_arrive_whole() {
    let pair = Pair::start().await;
    let Pair { asked, leader, .. } = &pair;
    asked.ok("PUT", "/api/v1/settings?wait=all", r#"{"tracePercent": 100}"#).await;
    let metric = json!({"name": "visits", "events": ["visit"]});
    asked.create("behavioral-metrics?wait=all", &metric.to_string()).await;
    let visit = json!({"customerId": "ann", "type": "visit", "idempotencyKey": "1"});
    asked.ok("POST", "/api/v1/events", &visit.to_string()).await;
    asked.ok("POST", "/api/v1/profiles/ann/merge", r#"{"from": "old"}"#).await;
    let traced = asked.ok("POST", "/api/v1/recommend?trace", ANN).await;
    let replay = json!({"trace": traced["meta"]["trace"]["record"]});
    assert_eq!(asked.ok("POST", "/api/v1/replay", &replay.to_string()).await["same"], true);
    let rule = json!({"name": "adults", "status": "active", "ruleType": "expression", "scope": "global",
        "config": {"expression": "customer.age >= 18"}});
    asked.create("qualification-rules?wait=all", &rule.to_string()).await;
    asked.ok("PATCH", "/api/v1/profiles/ann", r#"{"attributes": {"age": 7}}"#).await;

    let same = async |path: &str| {
        let here = asked.ok("GET", path, "").await;
        let there = leader.ok("GET", path, "").await;
        assert_eq!(here, there, "{path}");
        here
    };
    let why_not = same("/api/v1/why-not?customerId=ann&offerId=A&channel=web").await;
    assert_eq!(why_not["removed"]["compared"][0]["inputs"][0]["value"], 7, "{why_not}");
    let export = same("/api/v1/profiles/ann/export").await;
    assert_eq!((&export["metrics"]["visits"], &export["merged"][0]["customerId"]), (&json!(1), &json!("old")));
    assert_eq!(export["traces"][0]["trace"], replay["trace"]);
}

#[tokio::test(start_paused = true)]
async fn call_about_an_old_id_reaches_the_merged_profile() {
    let pair = Pair::start().await;
    let first = pair.recommend(Some("before")).await;
    let merged = pair.asked.ok("POST", "/api/v1/profiles/bob/merge", r#"{"from": "ann"}"#).await;
    assert_eq!(merged["customerId"], "bob");
    assert_eq!(pair.recommend(Some("before")).await.bytes, first.bytes, "its key has moved too");
    let answer = pair.recommend(Some("after")).await;
    assert_eq!((answer.status, answer.json()["customerId"].clone()), (StatusCode::OK, json!("ann")));
    let held = pair.leader.ok("GET", "/api/v1/profiles/bob/export", "").await;
    assert_eq!(held["decisions"].as_array().unwrap().len(), 2, "{held}");
}

#[tokio::test(start_paused = true)]
async fn any_node_lists_replays_and_erases_the_traces_that_another_keeps() {
    let Pair { asked, leader, .. } = Pair::start().await;
    asked.ok("PUT", "/api/v1/settings?wait=all", r#"{"tracePercent": 100}"#).await;
    for erasure in ["/api/v1/profiles/ann/traces", "/api/v1/profiles/ann"] {
        asked.ok("POST", "/api/v1/recommend", ANN).await;
        let listed = asked.ok("GET", "/api/v1/traces", "").await["items"][0].take();
        let keeper = format!("n{}", leader.handle.report().node);
        let brief = json!([listed["customerId"], listed["channel"], listed["offers"], listed["node"]]);
        assert_eq!(brief, json!(["ann", "web", ["A"], keeper]));
        let kept = asked.ok("GET", &format!("/api/v1/traces/{}", listed["id"].as_str().unwrap()), "").await;
        assert_eq!(
            asked.ok("POST", "/api/v1/replay", &json!({"trace": kept["trace"]}).to_string()).await["same"],
            true
        );
        assert_eq!(asked.call("DELETE", erasure, "").await.status, StatusCode::NO_CONTENT);
        assert_eq!(leader.ok("GET", "/api/v1/traces", "").await["items"], json!([]));
    }
}

#[tokio::test(start_paused = true)]
async fn call_without_a_key_waits_for_a_leader_and_counts_once() {
    let pair = Pair::start().await;
    pair.network.cut(pair.hosts[0], pair.hosts[1]);
    sleep(Duration::from_millis(100)).await;
    let (answer, ()) = tokio::join!(pair.recommend(None), async {
        sleep(Duration::from_millis(100)).await;
        pair.heal().await;
    });
    assert_eq!((answer.status, pair.reserved().await), (StatusCode::OK, json!(1)), "{answer:?}");
}

#[tokio::test(start_paused = true)]
async fn call_that_finds_no_leader_in_time_is_not_applied() {
    let pair = Pair::start().await;
    pair.network.cut(pair.hosts[0], pair.hosts[1]);
    sleep(Duration::from_millis(100)).await;
    assert_unavailable(&pair.recommend(None).await, "notApplied");
    pair.heal().await;
    assert_eq!(pair.reserved().await, 0);
}

#[tokio::test(start_paused = true)]
async fn lost_call_is_repeated_if_twice_is_as_good_as_once() {
    let pair = Pair::start().await;
    let answer = pair.losing_the_answer(true, pair.recommend(Some("k"))).await;
    assert_eq!((&answer.json()["count"], answer.header("idempotent-replayed")), (&json!(1), "true"));
    assert_eq!(pair.reserved().await, 1);
    for (method, path, body) in [
        ("GET", "/api/v1/profiles/ann", ""),
        ("POST", "/api/v1/simulate", ANN),
        ("POST", "/api/v1/events", r#"{"customerId": "ann", "type": "visit", "idempotencyKey": "1"}"#),
    ] {
        pair.losing_the_answer(true, pair.asked.ok(method, path, body)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn write_whose_answer_is_lost_never_undoes_a_later_write() {
    const AGE: &str = r#"{"attributes": {"age": 41}}"#;
    let pair = Pair::start().await;
    for (method, path, body, key) in [
        ("PUT", PROFILE, AGE, None),
        ("PATCH", PROFILE, AGE, None),
        ("PATCH", PROFILE, AGE, Some("k")),
        ("DELETE", "/api/v1/profiles/ann/opt-outs", "", None),
        ("DELETE", PROFILE, "", None),
    ] {
        let mut request = Request::builder().method(method).uri(path).header("X-API-Key", "admin-key");
        if let Some(key) = key {
            request = request.header("Idempotency-Key", key);
        }
        let request = request.header("Content-Type", "application/json").body(Body::from(body)).unwrap();
        let reply = pair.overtaken(request, json!([{"scope": "all"}])).await;
        match key {
            Some(_) => assert_eq!(reply.status, StatusCode::OK),
            None => assert_unavailable(&reply, "unknown"),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn lost_opt_out_or_pixel_is_repeated_and_applied_once() {
    let pair = Pair::start().await;
    let catalog = json!({
        "placements": [{"name": "Hero", "channelId": "web"}],
        "collections": [{"name": "All"}],
        "offers": [{"name": "Hello", "status": "active", "kind": "fallback"}],
        "creatives": [{"name": "Hello", "status": "active", "offerId": "Hello", "channelId": "web", "content": "Hello"}],
        "activities": [{"name": "Hero", "collectionId": "All", "placementId": "Hero", "fallbackOfferId": "Hello"}],
        "sites": [{"name": "Shop", "kind": "kevel", "siteKey": "23", "slots": [{"activityId": "Hero", "adType": 5}]}],
    });
    pair.asked.ok("POST", "/api/v1/import?wait=all", &catalog.to_string()).await;
    let access = r#"{"customerId": "ann", "profileAccess": true}"#;
    let token = pair.asked.ok("POST", "/api/v1/sites/23/customer-tokens", access).await["token"].take();
    for call in ["optout/i.gif?", "interest/i.gif?interest=tea&", "rt/1/2/i.gif?"] {
        let pixel = Request::get(format!("/udb/23/{call}userKey={}", token.as_str().unwrap()));
        let reply = pair.overtaken(pixel.body(Body::empty()).unwrap(), json!([])).await;
        assert_eq!(reply.status, StatusCode::OK, "{call}: {reply:?}");
    }
    let of_server = |user| {
        let call = Request::get(format!("/udb/23/optout/i.gif?userKey={user}"));
        call.header("X-Adzerk-ApiKey", "channel-key").body(Body::empty()).unwrap()
    };
    assert_eq!(pair.overtaken(of_server("ann"), json!([])).await.status, StatusCode::OK);
    let quotas = "/cluster/tenants/default/quotas?wait=all";
    assert!(pair.asked.call_as(Role::Operator, "PUT", quotas, r#"{"eventKeys": 0}"#).await.status.is_success());
    assert_eq!(pair.asked.send(of_server("bob")).await.status, StatusCode::OK, "an opt-out needs no room for its key");
    let [asked, leader] = pair.hosts;
    // The other node leads the shards of some of these visitors.
    for visitor in 0..6 {
        let pixel = Request::get(format!("/udb/23/optout/i.gif?userKey=v{visitor}")).body(Body::empty()).unwrap();
        pair.network.slow(leader, asked, Duration::from_millis(60));
        let (reply, ()) = tokio::join!(pair.asked.send(pixel), async {
            // The call has read the profile by now, and waits for its write.
            sleep(Duration::from_millis(100)).await;
            pair.network.cut(asked, leader);
            pair.heal().await;
        });
        assert_eq!(reply.status, StatusCode::OK, "{reply:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn lost_call_about_an_old_id_reaches_the_merged_profile() {
    let pair = Pair::start().await;
    pair.asked.ok("POST", "/api/v1/profiles/bob/merge", r#"{"from": "ann"}"#).await;
    let answer = pair.losing_the_answer(true, pair.recommend(Some("k"))).await;
    assert_eq!((answer.status, pair.reserved().await), (StatusCode::OK, json!(1)), "{answer:?}");
}

#[tokio::test(start_paused = true)]
async fn merge_or_deletion_succeeds_wherever_a_merge_overtakes_it() {
    let pair = Pair::start().await;
    let Pair { asked, leader, network, hosts, .. } = &pair;
    network.slow(hosts[1], hosts[0], Duration::from_millis(20));
    for (method, suffix) in [("POST", "/merge"), ("DELETE", "")] {
        for delay_ms in (5..120).step_by(10) {
            let [new, old] = ["new", "old"].map(|name| format!("{name}-{method}-{delay_ms}"));
            let path = format!("/api/v1/profiles/{new}");
            let from = json!({"from": old}).to_string();
            leader.ok("PUT", &path, r#"{"attributes": {"age": 41}}"#).await;
            let slow_path = format!("{path}{suffix}");
            tokio::join!(asked.ok(method, &slow_path, if method == "POST" { &from } else { "" }), async {
                sleep(Duration::from_millis(delay_ms)).await;
                leader.ok("POST", &format!("{path}/merge"), &from).await
            });
            let reached = leader.ok("PUT", &format!("/api/v1/profiles/{old}"), r#"{"attributes": {}}"#).await;
            let export = leader.call("GET", &format!("{path}/export"), "").await.json();
            assert_eq!(reached["customerId"] == new, export["merged"][0]["customerId"] == old, "{reached} {export}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn outcome_that_a_lagging_node_cannot_name_is_to_be_retried() {
    let pair = Pair::start().await;
    pair.network.cut(pair.hosts[0], pair.hosts[1]);
    let offer = pair.leader.create("offers", r#"{"name": "B", "status": "active", "priority": 100}"#).await;
    let id = recommend(&pair.leader, None).await.json()["recommendationId"].clone();
    let click = json!({"customerId": "ann", "recommendationId": id, "offerId": offer, "outcome": "click", "idempotencyKey": "1"});
    assert_unavailable(&pair.asked.call("POST", "/api/v1/respond", &click.to_string()).await, "notApplied");
    pair.heal().await;
    assert_eq!(pair.asked.ok("POST", "/api/v1/respond", &click.to_string()).await["recorded"], true);
}

#[tokio::test(start_paused = true)]
async fn lost_decision_without_a_key_is_never_repeated() {
    let pair = Pair::start().await;
    assert_unavailable(&pair.losing_the_answer(true, pair.recommend(None)).await, "unknown");
    assert_eq!(pair.reserved().await, 1);
}

#[tokio::test(start_paused = true)]
async fn lost_write_stays_unknown_but_a_lost_read_does_not() {
    let pair = Pair::start().await;
    for key in [Some("k"), None] {
        assert_unavailable(&pair.losing_the_answer(false, pair.recommend(key)).await, "unknown");
    }
    let read = pair.losing_the_answer(false, pair.asked.call("GET", "/api/v1/profiles/ann", "")).await;
    assert_unavailable(&read, "notApplied");
}

#[tokio::test(start_paused = true)]
async fn result_too_large_for_its_lane_is_fetched_and_not_decided_again() {
    let pair = Pair::start().await;
    // The result carries the values of placeholders, of at most 1 KiB each.
    let attributes: Value = (0..25).map(|number| (format!("t{number}"), "x".repeat(1_000))).collect();
    let title: String = (0..25).map(|number| format!("{{{{customer.t{number}}}}}")).collect();
    pair.asked.ok("PUT", "/api/v1/profiles/ann", &json!({"attributes": attributes}).to_string()).await;
    for number in 0..12 {
        let name = format!("B{number}");
        let offer = match number {
            0 => pair.offer.clone(),
            _ => pair.asked.create("offers", &json!({"name": name, "status": "active"}).to_string()).await,
        };
        let creative = json!({"name": name, "offerId": offer, "channelId": "web", "status": "active",
            "contentType": "text", "content": {"title": title}});
        pair.asked.create("creatives", &creative.to_string()).await;
    }
    let body = json!({"customerId": "ann", "channel": "web", "limit": 50});
    let answer = pair.asked.call("POST", "/api/v1/recommend", &body.to_string()).await;
    assert_eq!((answer.status, pair.reserved().await), (StatusCode::OK, json!(1)));
    assert!(answer.bytes.len() > Lane::Control.body_bytes_max() + 10_000, "{}", answer.bytes.len());
}

#[tokio::test(start_paused = true)]
async fn only_the_asked_node_checks_a_token() {
    let provider = Provider::new();
    let Pair { asked, leader, .. } = Pair::start().await;
    let token = provider.token(&json!({"proffer_roles": ["channel"]}));
    let path = "/api/v1/profiles/ann";
    let body = r#"{"attributes": {"age": 41}}"#;
    let written = call_with(&asked.taking(provider.issuer()), &token, "PUT", path, body).await;
    assert_eq!(written.status, StatusCode::OK, "{written:?}");
    assert_eq!(leader.ok("GET", path, "").await["attributes"]["age"], 41);
}

#[tokio::test(start_paused = true)]
async fn a_silent_shard_delays_no_write_for_long_and_causes_no_false_warning() {
    let pair = Pair::start().await;
    pair.leader.ok("PUT", "/api/v1/profiles/ann", r#"{"attributes": {"tier": "gold"}}"#).await;
    let rule = r#"{"name": "R", "ruleType": "expression", "config": {"expression": "customer.tier == 'Gold'"}}"#;
    let try_rule = async || pair.asked.ok("POST", "/api/v1/import/qualification-rules?dryRun=true", rule).await;
    assert!(try_rule().await["warnings"].to_string().contains("no profile has"));
    pair.network.slow(pair.hosts[1], pair.hosts[0], Duration::from_secs(1));
    let start = tokio::time::Instant::now();
    assert_eq!(try_rule().await["warnings"], Value::Null);
    assert!(start.elapsed() < Duration::from_millis(300), "{:?}", start.elapsed());
}
