//! Kevel's numeric ids after an export and an import.

use std::sync::Arc;

use proffer_cluster::ports::clock::Clock;
use serde_json::{Value, json};

use super::{Shop, ad_name, catalog};
use crate::imports::export;
use crate::node::Node;

const KINDS: [&str; 8] =
    ["channels", "placements", "categories", "offers", "creatives", "collections", "activities", "sites"];
const NUMBERED: [&str; 3] = ["activities", "creatives", "offers"];

/// Opens a shop whose first offer, creative and activity were deleted.
async fn shop_with_gaps() -> Shop {
    let mut body = catalog(&json!([]), &json!({}));
    for kind in NUMBERED {
        let mut first = body[kind][0].clone();
        first["name"] = json!("Gone");
        body[kind].as_array_mut().unwrap().insert(0, first);
    }

    let node = Node::start().await;
    import(&node, "wait=all", &body).await;
    for kind in NUMBERED {
        node.ok("DELETE", &format!("/api/v1/{kind}/Gone?force=true&wait=all"), "").await;
    }
    Shop { node }
}

/// Imports `body`, and returns the number of warnings about numeric ids.
async fn import(node: &Node, query: &str, body: &Value) -> usize {
    let answer = node.ok("POST", &format!("/api/v1/import?{query}"), &body.to_string()).await;
    answer["kinds"]
        .as_array()
        .unwrap()
        .iter()
        .map(|kind| kind["warnings"].to_string().matches("numericId").count())
        .sum()
}

fn offer(id: &str, number: f64) -> Value {
    json!({"id": id, "name": id, "numericId": number})
}

async fn number_of(node: &Node, offer: &str) -> Value {
    node.ok("GET", &format!("/api/v1/offers/{offer}"), "").await["numericId"].take()
}

#[tokio::test(start_paused = true)]
async fn a_copy_of_the_catalog_serves_and_blocks_by_the_same_numbers() {
    let source = shop_with_gaps().await;
    let mut file = export(&source.node, &KINDS).await;
    file["creatives"].as_array_mut().unwrap().reverse();
    let copy = Shop { node: Node::start().await };
    for query in ["dryRun=true", "wait=all", "replace=true"] {
        assert_eq!(import(&copy.node, query, &file).await, 0, "{query}");
    }

    for shop in [source, copy] {
        let ad = shop.ads("v", json!({})).await[0].take();
        assert_eq!(json!([ad_name(&ad), ad["adId"], ad["creativeId"], ad["flightId"]]), json!(["Bike", 2, 2, 2]));

        let body = json!({"placements": [{"networkId": 23, "adTypes": [5]}], "blockedCreatives": [2]});
        assert_eq!(ad_name(&shop.post("/api/v2", body).await.json()["decisions"]["div0"]), "Book");
    }
}

#[tokio::test(start_paused = true)]
async fn an_export_without_numbers_warns_only_a_tenant_with_a_kevel_site() {
    let mut file = export(&shop_with_gaps().await.node, &KINDS).await;
    for kind in NUMBERED {
        for entity in file[kind].as_array_mut().unwrap() {
            entity.as_object_mut().unwrap().remove("numericId");
        }
    }

    let node = Node::start().await;
    assert_eq!(import(&node, "dryRun=true", &file).await, 3);
    file["sites"] = json!([]);
    assert_eq!(import(&node, "wait=all", &file).await, 0);
}

#[tokio::test(start_paused = true)]
async fn a_used_or_invalid_number_is_replaced_with_a_warning_also_after_a_restart() {
    let node = Node::start().await;
    import(&node, "wait=all", &json!({"offers": [offer("live", 5.0), offer("gone", 5000.0)]})).await;
    node.ok("DELETE", "/api/v1/offers/gone?force=true", "").await;
    node.stop().await;
    let node = Node::resume(Arc::clone(&node.disk), node.clock.wall()).await;

    let file = json!({"offers": [offer("used", 5.0), offer("retired", 5000.0), offer("huge", 4e9), offer("zero", 0.0),
        offer("free", 5001.0), offer("twice", 5001.0), offer("next", 5002.0), offer("live", 9000.0)]});
    assert_eq!(import(&node, "dryRun=true", &file).await, 5);
    assert_eq!(import(&node, "wait=all", &file).await, 5);
    assert_eq!(number_of(&node, "live").await, 5);
    for (id, number) in ["free", "next", "used", "retired", "huge", "zero", "twice"].into_iter().zip(5001..) {
        assert_eq!(number_of(&node, id).await, json!(number), "{id}");
    }

    let duplicate = node.create("offers", &offer("duplicate", 5.0).to_string()).await;
    assert_eq!(number_of(&node, &duplicate).await, 5008);
}

#[tokio::test(start_paused = true)]
async fn only_one_of_two_change_sets_gets_a_number() {
    let node = Node::start().await;
    let mut paths = Vec::new();
    for id in ["first", "second"] {
        let set = json!({"name": id, "changes": [{"kind": "offers", "id": id, "create": true, "set": offer(id, 7.0)}]});
        paths.push(format!("/api/v1/change-sets/{}/publish", node.create("change-sets", &set.to_string()).await));
    }

    node.ok("POST", &paths[0], "").await;
    assert_eq!(number_of(&node, "first").await, 7);
    assert_eq!(node.call("POST", &paths[1], "").await.status, 409);
}

#[tokio::test(start_paused = true)]
async fn a_copy_does_not_reuse_the_number_of_the_newest_deleted_entity() {
    let source = Node::start().await;
    import(&source, "wait=all", &json!({"offers": [offer("live", 2.0), offer("gone", 7.0)]})).await;
    source.ok("DELETE", "/api/v1/offers/gone?force=true", "").await;
    let mut file = export(&source, &["offers"]).await;
    file["settings"] = source.ok("GET", "/api/v1/settings", "").await;

    let copy = Node::start().await;
    // Only an import skips numbers.
    copy.ok("PUT", "/api/v1/settings", &file["settings"].to_string()).await;
    assert_eq!(import(&copy, "wait=all", &file).await, 0);
    copy.stop().await;
    let copy = Node::resume(Arc::clone(&copy.disk), copy.clock.wall()).await;
    assert_eq!(copy.ok("GET", "/api/v1/settings", "").await["lastNumericIds"], json!({"offers": 7}));

    for (name, number) in [("next", 8), ("later", 9)] {
        let again = copy.ok("POST", "/api/v1/import", &file.to_string()).await;
        assert!(again["kinds"].as_array().unwrap().iter().all(|kind| kind["unchanged"] == 1), "{again}");
        copy.create("offers", &json!({"name": name}).to_string()).await;
        assert_eq!(number_of(&copy, name).await, json!(number));
    }
}
