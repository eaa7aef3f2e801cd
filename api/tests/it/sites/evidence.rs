//! One browser cannot rewrite what is learned, and an admin can undo what many browsers did.

use std::time::Duration;

use axum::http::StatusCode;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use proffer_engine::catalog::Role;
use serde_json::{Value, json};

use super::tracking::visitors_order;
use super::{Shop, browse, name, with};
use crate::node::in_batches;

/// The day on which tests begin, and the next.
const DAYS: [&str; 2] = ["2026-06-01", "2026-06-02"];
const DAY: Duration = Duration::from_secs(86_400);
const BOOK: &str = "/api/v1/offers/Book/propensity";
const RESULTS: &str = "/api/v1/experiments/main/results";

impl Shop {
    /// Opens a shop with default limits that ranks by P. `model` is the type and config of the model that scores.
    async fn learning(model: Option<(&str, Value)>, flow_config: Value) -> Shop {
        let shop = Shop::plain().await;
        let mut score = json!({"method": "propensity"});
        if let Some((kind, config)) = model {
            shop.node
                .create("algorithm-models", &json!({"name": "M", "modelType": kind, "config": config}).to_string())
                .await;
            score["modelKey"] = json!("m");
        }
        let nodes = json!([{"id": "all", "type": "inventory", "phase": 1, "position": 0, "config": {}},
            {"id": "score", "type": "score", "phase": 2, "position": 1, "config": score}]);
        let draft = json!({"version": 2, "flowConfig": flow_config, "nodes": nodes});
        shop.node
            .create("decision-flows", &json!({"key": "main", "name": "Main", "draftConfig": draft}).to_string())
            .await;
        shop.node.ok("POST", "/api/v1/decision-flows/main/publish", "").await;
        shop.put("settings", json!({"defaultFlowKey": "main"})).await;
        shop
    }

    async fn put(&self, path: &str, body: Value) {
        self.node.ok("PUT", &format!("/api/v1/{path}"), &body.to_string()).await;
    }

    async fn put_site(&self, body: Value) {
        self.put(&format!("sites/{}", self.site_id().await), body).await;
    }

    async fn site_id(&self) -> String {
        let sites = self.node.ok("GET", "/api/v1/sites", "").await;
        let site = sites["items"].as_array().unwrap().iter().find(|site| site["siteKey"] == "web");
        site.unwrap()["id"].as_str().unwrap().to_owned()
    }

    async fn recommend(&self, customer: &str, more: Value) -> Value {
        let body = with(json!({"customerId": customer, "channel": "web"}), &more);
        self.node.ok("POST", "/api/v1/recommend", &body.to_string()).await
    }

    /// `count` known customers see both offers. 10 % click Bike, and 2 % click Book.
    async fn serve_customers(&self, count: u32) {
        let visits = (0..count).map(async |number| {
            let customer = format!("c{number}");
            let answer = self.recommend(&customer, json!({})).await;
            for chosen in answer["decisions"].as_array().unwrap().iter().filter(|one| one["offerName"] != "Hello") {
                let every = if chosen["offerName"] == "Bike" { 10 } else { 50 };
                let body = json!({"customerId": customer, "recommendationId": answer["recommendationId"], "rank": chosen["rank"],
                    "outcome": if number % every == 0 { "click" } else { "impression" }, "idempotencyKey": chosen["offerName"]});
                self.node.ok("POST", "/api/v1/respond", &body.to_string()).await;
            }
        });
        in_batches(visits).await;
    }

    /// Decides and clicks Book so many `times` in 5 s, as each `visitor` and from each `peer`. Returns the number of clicks.
    async fn click_book(&self, times: u32, visitor: fn(u32) -> String, peer: fn(u32) -> String) -> u64 {
        let before = self.metric(r#"outcomes_total{result="recorded"}"#).await;
        for number in (0..times).map(|turn| turn * 200 / times) {
            tokio::time::sleep(Duration::from_secs(5) / times).await;
            self.click_book_as(&visitor(number), &peer(number)).await;
        }
        self.metric(r#"outcomes_total{result="recorded"}"#).await - before
    }

    /// Decides for a visitor, who clicks Book if it is offered.
    async fn click_book_as(&self, visitor: &str, peer: &str) {
        let body = json!({"visitor": visitor, "slots": [{"name": "hero", "limit": 2}]});
        let answer = self.ask(&[("peer", peer)], body).await.json();
        if let Some(book) = answer["slots"]["hero"].as_array().unwrap().iter().find(|offer| name(offer) == "Book") {
            self.report(&book["token"], "click").await;
        }
    }

    /// 200 visitors click Book in 5 s, ten at a time, each from another address.
    async fn click_book_as_crowd(&self) {
        for first in (0..200_u32).step_by(10) {
            tokio::time::sleep(Duration::from_millis(250)).await;
            let clicks = (first..first + 10).map(async |number| {
                self.click_book_as(&many_ids(number), &many_addresses(number)).await;
            });
            in_batches(clicks).await;
        }
    }

    /// Returns an answer after the second within which a node learns of new evidence and rules.
    async fn settled(&self, path: &str) -> Value {
        tokio::time::sleep(Duration::from_secs(1)).await;
        self.node.ok("GET", path, "").await
    }

    /// Returns the best offer for a new known customer, and Book's P for that customer.
    async fn ranking(&self) -> (Value, f64) {
        self.settled(BOOK).await;
        let answer = self.recommend("new", json!({"explain": true})).await;
        let book = answer["decisions"].as_array().unwrap().iter().find(|one| one["offerName"] == "Book").unwrap();
        let propensity = book["explanation"]["rankingScores"]["propensity"].as_f64().unwrap();
        (answer["decisions"][0]["offerName"].clone(), propensity)
    }

    /// Returns the customers and the converted customers of the treatment arm.
    async fn treated(&self, query: &str) -> [u64; 2] {
        let results = self.settled(&format!("{RESULTS}{query}")).await;
        ["customers", "converted"].map(|member| results["arms"]["treatment"][member].as_u64().unwrap())
    }
}

fn one_id(_: u32) -> String {
    "one-browser".to_owned()
}

fn many_ids(number: u32) -> String {
    format!("browser-{number}")
}

fn one_address(_: u32) -> String {
    "203.0.113.7".to_owned()
}

fn one_household(number: u32) -> String {
    format!("2001:db8:0:{number:x}::1")
}

fn many_addresses(number: u32) -> String {
    format!("198.51.100.{number}")
}

fn learner() -> Option<(&'static str, Value)> {
    let features = json!([{"expression": "customer.kind", "bins": [{"values": ["sporty"]}]}]);
    Some(("online_learner", json!({"features": features})))
}

fn calibrated() -> Option<(&'static str, Value)> {
    let features = json!([{"expression": "offer.priority", "coefficient": 0.001}]);
    Some(("logistic_regression", json!({"calibrate": true, "intercept": -3, "features": features})))
}

fn holdout() -> Value {
    json!({"experiment": {"enabled": true, "holdoutPercent": 20}})
}

fn only(day: &str) -> Value {
    json!({"droppedEvidence": [{"from": day, "to": day}]})
}

async fn one_caller_barely_moves(model: Option<(&str, Value)>) {
    let attacks: [[fn(u32) -> String; 2]; 4] =
        [[one_id, one_address], [many_ids, one_address], [one_id, many_addresses], [many_ids, one_household]];
    let shop = Shop::learning(model, json!({})).await;
    shop.serve_customers(300).await;
    let (best, before) = shop.ranking().await;
    assert!(best == "Bike" && (0.02..0.025).contains(&before), "{best} {before}");
    for ([visitor, peer], day) in attacks.into_iter().zip(1..) {
        assert_eq!(shop.click_book(20, visitor, peer).await, 20);
        let (best, after) = shop.ranking().await;
        assert!(best == "Bike" && before < after && after < before + 0.01, "{best} {before} {after}");
        assert_eq!(shop.settled(BOOK).await["global"], json!({"shown": 601, "positive": 37}));
        // The next attack begins on a new day, without the evidence of this one.
        shop.put_site(json!({"droppedEvidence": [{"from": DAYS[0], "to": format!("2026-06-0{day}")}]})).await;
        shop.node.clock.advance(DAY);
    }
}

#[tokio::test(start_paused = true)]
async fn one_browser_or_one_address_barely_moves_a_propensity() {
    one_caller_barely_moves(None).await;
}

#[tokio::test(start_paused = true)]
async fn one_browser_or_one_address_barely_moves_an_online_learner() {
    one_caller_barely_moves(learner()).await;
}

#[tokio::test(start_paused = true)]
async fn one_browser_or_one_address_barely_moves_a_calibration() {
    one_caller_barely_moves(calibrated()).await;
}

#[tokio::test(start_paused = true)]
async fn one_address_adds_one_customer_to_an_experiment_and_converts_no_known_ones() {
    let shop = Shop::learning(None, holdout()).await;
    shop.serve_customers(50).await;
    let [customers, converted] = shop.treated("").await;
    assert!(shop.click_book(40, many_ids, one_address).await > 20);
    assert_eq!(shop.treated("").await, [customers + 1, converted + 1]);
    assert_eq!(shop.metric("evidence_skipped_total").await, 39);
    shop.put_site(json!({"trustClaimedIds": true})).await;
    let before = shop.metric(r#"outcomes_total{result="recorded"}"#).await;
    for number in 0..20 {
        // A held-out customer gets no offer.
        if let Some(token) = shop.hero(json!({"customer": format!("c{number}")})).await.get("token") {
            shop.report(token, "click").await;
        }
    }
    assert!(shop.metric(r#"outcomes_total{result="recorded"}"#).await > before + 10);
    assert_eq!(shop.metric("evidence_skipped_total").await, 59);
    assert_eq!(shop.treated("?source=known").await, [customers, converted]);
}

#[tokio::test(start_paused = true)]
async fn a_page_adds_revenue_to_an_experiment_once_for_each_offer_and_day() {
    let shop = Shop::learning(None, json!({"experiment": {"enabled": true, "holdoutPercent": 0}})).await;
    for revenue in [50, 100] {
        for _ in 0..5 {
            let ads = shop.ads("buyer", json!({})).await;
            let bike = ads.as_array().unwrap().iter().find(|ad| super::ad_name(ad) == "Bike").unwrap();
            shop.get(&format!("{}&override=50", bike["events"][0]["url"].as_str().unwrap())).await;
        }
        assert_eq!(shop.settled(RESULTS).await["arms"]["treatment"]["revenue"].as_f64(), Some(revenue.into()));
        shop.node.clock.advance(DAY);
    }
}

#[tokio::test(start_paused = true)]
async fn a_weight_and_a_drop_apply_to_past_evidence_and_traces_replay_as_they_were() {
    for model in [None, learner(), calibrated()] {
        let shop = Shop::learning(model, json!({})).await;
        shop.serve_customers(300).await;
        let clean = shop.ranking().await;
        shop.node.clock.advance(DAY);
        shop.click_book_as_crowd().await;
        let poisoned = shop.ranking().await;
        assert!(poisoned.0 == "Book" && poisoned.1 > 0.39, "{poisoned:?}");
        let traced = shop.recommend("new", json!({"trace": true})).await;

        shop.put_site(json!({"evidenceWeight": 0.05})).await;
        assert_eq!(shop.settled(BOOK).await["offer"], json!({"shown": 310, "positive": 16}));
        assert_eq!(shop.ranking().await.0, "Bike");
        shop.put_site(with(json!({"evidenceWeight": null}), &only(DAYS[1]))).await;
        assert_eq!(shop.ranking().await, clean);
        let replay = json!({"trace": traced["meta"]["trace"]["record"]}).to_string();
        assert_eq!(shop.node.ok("POST", "/api/v1/replay", &replay).await["same"], true);
        shop.put_site(only(DAYS[0])).await;
        assert_eq!(shop.ranking().await, poisoned, "a site's drop leaves known customers alone, and can be undone");
        shop.put("settings", only(DAYS[1])).await;
        assert_eq!(shop.ranking().await, clean);
        shop.put("settings", json!({"droppedEvidence": null})).await;
        shop.node.call("DELETE", &format!("/api/v1/sites/{}", shop.site_id().await), "").await;
        assert_eq!(shop.ranking().await, clean, "a deleted site's evidence does not count");
    }
}

#[tokio::test(start_paused = true)]
async fn an_experiment_keeps_sources_apart_and_leaves_out_what_was_dropped() {
    let shop = Shop::learning(None, holdout()).await;
    shop.serve_customers(50).await;
    let known = shop.treated("").await;
    shop.node.clock.advance(DAY);
    let clicks = shop.click_book(40, many_ids, many_addresses).await;
    assert_eq!(shop.treated("").await, known.map(|count| count + clicks));
    assert_eq!([shop.treated("?source=known").await, shop.treated("?source=Web").await], [known, [clicks; 2]]);
    shop.put_site(json!({"evidenceWeight": 0})).await;
    assert_eq!(shop.treated("").await, known);
    shop.put_site(with(json!({"evidenceWeight": 1}), &only(DAYS[1]))).await;
    assert_eq!(shop.treated("").await, known);
    shop.put_site(json!({"droppedEvidence": null})).await;
    shop.put("settings", only(DAYS[0])).await;
    assert_eq!(shop.treated("").await, [clicks; 2]);
    assert_eq!(shop.node.call("GET", &format!("{RESULTS}?source=none"), "").await.pointers(), ["/query/source"]);
}

#[tokio::test(start_paused = true)]
async fn evidence_is_listed_by_day_and_ages_without_traffic() {
    let shop = Shop::learning(None, json!({})).await;
    shop.serve_customers(100).await;
    shop.node.clock.advance(DAY);
    shop.click_book(20, one_id, one_address).await;
    shop.put_site(json!({"evidenceWeight": 0.5})).await;
    let site = json!({"from": DAYS[1], "to": DAYS[1], "anonymous": true, "siteId": shop.site_id().await, "weight": 0.5, "shown": 1, "positive": 1});
    let known = json!({"from": DAYS[0], "to": DAYS[0], "anonymous": false, "siteId": null, "weight": 1, "shown": 100, "positive": 2});
    assert_eq!(shop.settled("/api/v1/evidence?offerId=Book").await["items"], json!([site, known]));
    shop.put_site(json!({"evidenceWeight": 1})).await;
    for (days, shown) in [(398, 201), (33, 0)] {
        shop.node.clock.advance(days * DAY);
        tokio::time::sleep(Duration::from_secs(60)).await;
        assert_eq!(shop.settled(BOOK).await["global"]["shown"], shown);
    }
}

#[tokio::test(start_paused = true)]
async fn only_an_admin_drops_evidence_and_the_audit_trail_says_so() {
    let shop = Shop::plain().await;
    let site = format!("/api/v1/sites/{}", shop.site_id().await);
    for path in ["/api/v1/settings", &site] {
        let body = only(DAYS[0]).to_string();
        assert_eq!(shop.node.call_as(Role::Editor, "PUT", path, &body).await.status, StatusCode::FORBIDDEN);
        for (from, to, pointer) in
            [("2026-06-31", DAYS[0], "from"), ("1969-12-31", DAYS[0], "from"), (DAYS[1], DAYS[0], "to")]
        {
            let body = json!({"droppedEvidence": [{"from": from, "to": to}]}).to_string();
            assert_eq!(shop.node.call("PUT", path, &body).await.pointers(), [format!("/droppedEvidence/0/{pointer}")]);
        }
        shop.node.ok("PUT", path, &body).await;
        let trail = shop.node.ok("GET", "/api/v1/audit", "").await;
        assert_eq!(
            trail["items"].as_array().unwrap().last().unwrap()["after"]["droppedEvidence"],
            only(DAYS[0])["droppedEvidence"]
        );
    }
    for weight in [-0.01, 0.001, 1.01] {
        let body = json!({"evidenceWeight": weight}).to_string();
        assert_eq!(shop.node.call("PUT", &site, &body).await.pointers(), ["/evidenceWeight"]);
    }
    assert_eq!(shop.node.call("PUT", "/api/v1/settings", r#"{"evidenceDays": 0}"#).await.pointers(), ["/evidenceDays"]);
}

#[tokio::test(start_paused = true)]
async fn an_evicted_visitors_click_is_evidence_exactly_if_its_impression_was() {
    let shop = Shop::plain().await;
    shop.set_quotas(json!({"visitors": 4})).await;
    let mut tokens = Vec::new();
    for visitor in [0, 0].into_iter().chain(1..20) {
        let token = shop.hero(json!({"visitor": many_ids(visitor)})).await["token"].take();
        shop.report(&token, "impression").await;
        tokens.push(token);
        shop.node.clock.advance(Duration::from_secs(1));
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    assert!(shop.is_dropped("visitor:web:browser-0").await);
    for (token, positive) in [(&tokens[1], 0), (&tokens[0], 1)] {
        shop.report(token, "click").await;
        assert_eq!(shop.settled(BOOK).await["global"], json!({"shown": 1, "positive": positive}));
    }
}

#[tokio::test(start_paused = true)]
async fn an_address_that_evicts_its_own_visitor_does_not_count_again_on_that_day() {
    let shop = Shop::learning(None, json!({"experiment": {"enabled": true, "holdoutPercent": 0}})).await;
    shop.set_quotas(json!({"visitors": 4})).await;
    for days in 1..=2 {
        for round in 0..3 {
            shop.report(&shop.hero(json!({"visitor": one_id(0)})).await["token"], "click").await;
            for other in 0..20 {
                shop.node.clock.advance(Duration::from_secs(1));
                tokio::time::sleep(Duration::from_secs(1)).await;
                let offer = shop.hero(json!({"visitor": many_ids(20 * round + other)})).await;
                shop.report(&offer["token"], "impression").await;
            }
            assert!(shop.is_dropped("visitor:web:one-browser").await);
        }
        assert_eq!(shop.settled(BOOK).await["global"], json!({"shown": days, "positive": days}));
        assert_eq!(shop.treated("").await, [1; 2], "the visitor stays enrolled");
        shop.node.clock.advance(DAY);
    }
}

#[tokio::test(start_paused = true)]
async fn signing_in_does_not_let_a_visitor_count_twice_on_one_day() {
    let shop = Shop::plain().await;
    let click = async || shop.report(&shop.hero(json!({"visitor": "v"})).await["token"], "click").await;
    click().await;
    let once = shop.settled("/api/v1/offers/Bike/propensity").await;
    shop.node.ok("POST", "/api/v1/profiles/ann/merge", r#"{"from": "visitor:web:v"}"#).await;
    click().await;
    assert_eq!(shop.history("visitor:web:v").await.1, ["click"]);
    assert_eq!(shop.settled("/api/v1/offers/Bike/propensity").await, once);
}

#[tokio::test(start_paused = true)]
async fn anonymous_outcomes_teach_nothing_while_a_replay_could_not_be_recognized() {
    let shop = Shop::learning(None, holdout()).await;
    for (keys, expected) in [(0, 0..1), (1_000_000, 20..40)] {
        shop.set_quotas(json!({"siteOutcomeKeys": keys})).await;
        assert!(shop.click_book(40, many_ids, many_addresses).await > 20);
        let counts = [shop.settled(BOOK).await["offer"]["shown"].as_u64().unwrap(), shop.treated("").await[0]];
        assert!(counts.iter().all(|count| expected.contains(count)), "{counts:?} with {keys} keys");
        shop.node.clock.advance(DAY);
    }
}

#[tokio::test(start_paused = true)]
async fn the_orders_of_one_address_convert_one_visitor_whom_a_server_enrolled() {
    let shop = Shop::learning(None, json!({"experiment": {"enabled": true, "holdoutPercent": 0}})).await;
    shop.put_site(json!({"trackedEvents": [{"event": "Order Completed", "maxValue": 100}]})).await;
    let write_key = format!("Basic {}", STANDARD.encode("web:"));

    for id in ["a", "b", "c"] {
        shop.recommend(&format!("visitor:web:{id}"), json!({})).await;

        let body = json!({"batch": [visitors_order(id)]});
        let reply = browse(&shop.node, "POST", "/v1/b", &[("Authorization", &write_key)], &body).await;
        assert_eq!(reply.json()["rejected"], json!([]));
    }
    assert_eq!(shop.settled(RESULTS).await["arms"]["treatment"]["revenue"].as_f64(), Some(80.0));
}
