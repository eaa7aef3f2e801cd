//! Quotas, retention and erasure. The node has two shards, so one customer meets half of a quota.

use axum::body::Body;
use axum::http::Request;
use proffer_cluster::types::group::Group;
use proffer_engine::catalog::Role;
use proffer_engine::keys::ShardId;
use proffer_engine::profile::store::shard::ShardState;
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;

use super::{ADMIN, assert_refused};
use crate::node::Reply;
use crate::real_cases::{NOTHING, Shop};

impl Shop {
    async fn used(&self, table: &str) -> u64 {
        let usage = self.get("usage").await;
        usage["items"].as_array().unwrap().iter().find(|item| item["table"] == table).unwrap()["used"].as_u64().unwrap()
    }

    async fn outcome(&self, key: &str, outcome: &str, number: u32) -> Reply {
        let body =
            json!({"customerId": "ann", "offerId": "A", "outcome": outcome, "idempotencyKey": number.to_string()});
        self.attempt(key, "POST", "respond", body).await
    }

    async fn keyed_decision(&self, key: &str, number: u32) -> Reply {
        let request = Request::post("/api/v1/recommend").header("X-API-Key", key).header("Idempotency-Key", number);
        self.node.send(request.body(Body::from(r#"{"customerId": "ann"}"#)).unwrap()).await
    }
}

#[tokio::test(start_paused = true)]
async fn an_error_repeats_little_of_a_long_name() {
    let shop = Shop::open().await;
    let problem = shop.refused("POST", "recommend", json!({"customerId": "ann", "x".repeat(100_000): 1})).await;
    assert!(problem.len() < 2_000, "{} bytes", problem.len());
}

#[tokio::test(start_paused = true)]
async fn full_decision_keys_stop_neither_outcomes_nor_another_tenant() {
    let shop = Shop::open().await;
    let other = shop.neighbor().await;
    shop.set_quotas(json!({"decisionKeyBytes": 2})).await;
    assert_eq!(shop.keyed_decision(ADMIN, 1).await.status, 200);
    assert_refused(&shop.keyed_decision(ADMIN, 2).await, 429, "decisionKeyBytes");
    assert_eq!(shop.keyed_decision(ADMIN, 1).await.header("idempotent-replayed"), "true");
    assert_eq!(shop.outcome(ADMIN, "click", 1).await.status, 200);
    for number in 1..4 {
        assert_eq!(shop.keyed_decision(&other, number).await.status, 200);
    }
}

#[tokio::test(start_paused = true)]
async fn full_outcome_keys_pass_retries_and_opt_outs_and_make_room_as_they_expire() {
    let shop = Shop::open().await;
    shop.set_quotas(json!({"outcomeKeys": 4})).await;
    for number in [1, 2] {
        assert_eq!(shop.outcome(ADMIN, "click", number).await.json()["duplicate"], false);
    }
    assert_refused(&shop.outcome(ADMIN, "click", 3).await, 429, "outcomeKeys");
    assert_eq!(shop.outcome(ADMIN, "opt_out", 4).await.status, 200);
    shop.travel_to("2026-06-02T11:59:00Z");
    assert_eq!(shop.outcome(ADMIN, "click", 1).await.json()["duplicate"], true);
    shop.travel_to("2026-06-02T13:11:00Z");
    shop.put("profiles/ann", json!({"segments": []})).await;
    assert_eq!(shop.used("outcomeKeys").await, 0);
    assert_eq!(shop.outcome(ADMIN, "click", 3).await.status, 200);
}

#[tokio::test(start_paused = true)]
async fn retries_are_recognized_from_before_and_after_a_merge() {
    let shop = Shop::open().await;
    shop.outcome(ADMIN, "impression", 1).await;
    shop.post("profiles/member/merge", json!({"from": "ann"})).await;
    assert_eq!(shop.outcome(ADMIN, "impression", 2).await.json()["duplicate"], false);
    for number in [1, 2] {
        assert_eq!(shop.outcome(ADMIN, "impression", number).await.json()["duplicate"], true);
        assert_eq!(shop.outcome(ADMIN, "click", number).await.status, 409);
    }
    assert_eq!(shop.get("profiles/member").await["exposures"]["count"], 2);
}

#[tokio::test(start_paused = true)]
async fn names_that_nobody_has_are_forgotten() {
    check_forgotten_names(3).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: ops/test-long runs it"]
async fn more_than_100_000_names_come_and_go() {
    check_forgotten_names(102).await;
}

async fn check_forgotten_names(rounds: u32) {
    let shop = Shop::open().await;
    for round in 0..rounds {
        let attributes: Map<String, Value> =
            (0..1_000).map(|number| (format!("n{round}_{number}"), json!(1))).collect();
        shop.put("profiles/ann", json!({"attributes": attributes})).await;
    }
    assert_eq!(shop.used("names").await, 1_000);
    shop.set_quotas(json!({"names": 1_000})).await;
    assert_refused(&shop.attempt(ADMIN, "PUT", "profiles/ann", json!({"segments": ["new"]})).await, 409, "names");
    shop.call("DELETE", "profiles/ann", Value::Null).await;
    shop.put("profiles/ann", json!({"segments": ["new"]})).await;
    assert_eq!(shop.used("names").await, 1);
}

#[tokio::test(start_paused = true)]
async fn a_rule_does_not_read_the_attribute_that_took_over_a_number() {
    let shop = Shop::open().await;
    shop.rule(json!({"expression": "customer.age > 18"})).await;
    for (attributes, count) in [(json!({"age": 30}), 1), (json!({}), 0), (json!({"shoe": 44}), 0)] {
        shop.put("profiles/ann", json!({"attributes": attributes})).await;
        assert_eq!(shop.recommend("ann").await["count"], count, "{attributes}");
    }
}

#[tokio::test(start_paused = true)]
async fn merges_of_unknown_ids_stop_at_the_quota_of_profiles() {
    let shop = Shop::open().await;
    shop.put("profiles/ann", json!({"segments": ["vip"]})).await;
    shop.set_quotas(json!({"profiles": 4})).await;
    let mut merged = 0;
    for number in 0..12 {
        let reply = shop.attempt(ADMIN, "POST", "profiles/ann/merge", json!({"from": format!("guest{number}")})).await;
        if reply.status == 200 {
            merged += 1;
        } else {
            assert_refused(&reply, 409, "profiles");
        }
    }
    assert_eq!(merged, 3);
    assert_eq!(shop.get("profiles/ann").await["segments"], json!(["vip"]));
}

#[tokio::test(start_paused = true)]
async fn an_import_stops_at_the_quota_of_profiles() {
    let shop = Shop::open().await;
    shop.set_quotas(json!({"profiles": 10})).await;
    let profiles: Vec<_> =
        (0..100).map(|number| json!({"customerId": format!("c{number}"), "segments": ["s"]})).collect();
    assert_refused(&shop.attempt(ADMIN, "POST", "import", json!({"profiles": profiles})).await, 409, "10 of 100");
    assert_refused(&shop.keyed_decision(ADMIN, 1).await, 409, "quota profiles");
    assert_eq!(shop.recommend("c0").await["count"], 1);
    assert_eq!(shop.outcome(ADMIN, "opt_out", 1).await.status, 200);
}

#[tokio::test(start_paused = true)]
async fn full_profile_bytes_refuse_more_data_and_leave_room_for_traffic() {
    let shop = Shop::open().await;
    let note = |bytes| json!({"attributes": {"note": "x".repeat(bytes)}});
    shop.set_quotas(json!({"profileBytes": 100_000})).await;
    shop.put("profiles/ann", note(50_000)).await;
    assert_refused(&shop.attempt(ADMIN, "PUT", "profiles/ann", note(50_001)).await, 409, "profileBytes");
    shop.show(&shop.recommend("ann").await).await;
    shop.put("profiles/ann", note(10)).await;
    shop.call("DELETE", "profiles/ann", Value::Null).await;
    assert_eq!(shop.used("profileBytes").await, 0);
}

#[tokio::test(start_paused = true)]
async fn a_full_catalog_still_takes_an_emergency_exclusion() {
    let shop = Shop::open().await;
    shop.set_quotas(json!({"tags": 1})).await;
    assert_refused(&shop.attempt(ADMIN, "PUT", "offers/a", json!({"tags": ["x", "y"]})).await, 409, "quota tags");
    shop.set_quotas(json!({"catalogBytes": shop.used("catalogBytes").await})).await;
    for (method, path) in [("POST", "offers"), ("PUT", "offers/a")] {
        assert_refused(&shop.attempt(ADMIN, method, path, json!({"name": "Longer"})).await, 409, "catalogBytes");
    }
    shop.put("offers/a", json!({"emergencyExcluded": true})).await;
    assert_eq!(shop.offers_for(json!({})).await, NOTHING);
}

#[tokio::test(start_paused = true)]
async fn a_short_history_drops_old_impressions_and_caps_still_count_them() {
    let shop = Shop::with_cap(json!({"scope": "profile", "limit": 2})).await;
    shop.set_quotas(json!({"historySeconds": 60})).await;
    shop.show(&shop.recommend("ann").await).await;
    shop.travel_to("2026-06-01T12:02:00Z");
    shop.show(&shop.recommend("ann").await).await;
    assert_eq!(shop.get("profiles/ann").await["exposures"]["count"], 1);
    assert_eq!(shop.recommend("ann").await["count"], 0);
}

#[tokio::test(start_paused = true)]
async fn a_shard_forgets_the_evidence_of_deleted_offers_and_no_other() {
    let shop = Shop::open().await;
    shop.show(&shop.recommend("ann").await).await;
    for number in 0..80 {
        let id = format!("o{number}");
        shop.post("offers", json!({"id": id, "name": id, "status": "active", "priority": 100})).await;
        shop.show(&shop.recommend("ann").await).await;
        shop.call("DELETE", &format!("offers/{id}?force=true"), Value::Null).await;
    }
    let mut counters = Vec::new();
    for shard in [0, 1] {
        let state =
            ShardState::decode_chunks(shop.node.stored(Group::Shard(ShardId(shard))).await.into_iter()).unwrap();
        counters.extend(
            state.evidence_by_tenant().flat_map(|(_, evidence)| evidence.weighted().offers.keys().map(|key| key.0)),
        );
    }
    assert!(counters.len() < 20 && counters.starts_with(&[0]) && counters.ends_with(&[80]), "{counters:?}");
}

#[tokio::test(start_paused = true)]
async fn an_erased_customer_leaves_no_id_and_no_name_in_a_shard() {
    let shop = Shop::open().await;
    let mentions = async || {
        let mut bytes = Vec::new();
        for shard in [0, 1] {
            bytes.extend(shop.node.stored(Group::Shard(ShardId(shard))).await.concat());
        }
        String::from_utf8_lossy(&bytes).matches("private").count()
    };
    shop.put("profiles/private-id", json!({"attributes": {"private-name": "private-value"}})).await;
    shop.show(&shop.recommend("private-id").await).await;
    assert_eq!(mentions().await, 3);
    shop.call("DELETE", "profiles/private-id", Value::Null).await;
    assert_eq!(mentions().await, 0);
    assert_eq!(shop.operate("GET", "erasures", Value::Null).await["items"][0]["at"], "2026-06-01T12:00:02Z");
}

#[tokio::test(start_paused = true)]
async fn an_erasure_that_cannot_be_listed_is_not_acknowledged() {
    let shop = Shop::open().await;
    shop.recommend("ann").await;
    shop.set_quotas(json!({"erasures": 0})).await;
    assert_refused(&shop.attempt(ADMIN, "DELETE", "profiles/ann", Value::Null).await, 429, "erasures");
}

/// Reads a row such as "| `profileBytes` | 8 GiB | …".
fn documented_limit(row: &str) -> Option<(&str, u64)> {
    let (name, rest) = row.strip_prefix("| `")?.split_once("` | ")?;
    let mut words = rest.split(' ');
    let number: u64 = words.next()?.replace(',', "").parse().unwrap();
    let shift = match words.next()? {
        "MiB" => 20,
        "GiB" => 30,
        _ => 0,
    };
    Some((name, number << shift))
}

#[tokio::test(start_paused = true)]
async fn the_page_of_limits_agrees_with_a_node() {
    let shop = Shop::open().await;
    shop.recommend("ann").await;
    let quotas = shop.get("quotas").await;
    let usage = shop.get("usage").await;
    let metrics = String::from_utf8(shop.node.call_as(Role::Operator, "GET", "/metrics", "").await.bytes).unwrap();
    let mut limits: BTreeMap<_, _> = quotas
        .as_object()
        .unwrap()
        .iter()
        .map(|(name, limit)| (name.as_str(), limit))
        .filter_map(|(name, limit)| Some((name, limit.as_u64()?)))
        .collect();
    for item in usage["items"].as_array().unwrap() {
        let table = item["table"].as_str().unwrap();
        limits.insert(table, item["limit"].as_u64().unwrap());
        let series = format!(r#"proffer_table_limit{{tenant="default",table="{table}"}}"#);
        assert!(metrics.contains(&series), "{series}");
    }
    assert_eq!(
        limits,
        include_str!("../../../../docs/reference/limits.md").lines().filter_map(documented_limit).collect()
    );
}
