//! A write removes only what it names.

use serde_json::{Value, json};

use super::{NOTHING, Shop, names};

async fn shop_with_ann() -> Shop {
    let shop = Shop::open().await;
    shop.put("profiles/ann", json!({"attributes": {"age": 40, "consent": {"mail": true}}, "segments": ["blocked"]}))
        .await;
    shop
}

async fn ann(shop: &Shop) -> Value {
    let profile = shop.get("profiles/ann").await;
    json!([profile["attributes"], profile["segments"]])
}

#[tokio::test(start_paused = true)]
async fn an_import_of_segments_keeps_consent_and_exclusions() {
    let shop = shop_with_ann().await;
    shop.post("import/profiles", json!({"customerId": "ann", "attributes": {}, "segments": ["gold", "Blocked"]})).await;
    assert_eq!(ann(&shop).await, json!([{"age": 40, "consent": {"mail": true}}, ["blocked", "gold"]]));
    shop.post("import/profiles?replace=true", json!({"customerId": "ann", "attributes": {"age": 41}})).await;
    assert_eq!(ann(&shop).await, json!([{"age": 41}, ["blocked", "gold"]]));
}

#[tokio::test(start_paused = true)]
async fn a_patch_of_a_profile_is_a_json_merge_patch() {
    let shop = shop_with_ann().await;
    shop.call(
        "PATCH",
        "profiles/ann",
        json!({"attributes": {"age": null, "consent": {"sms": false}}, "segments": ["a", "b"]}),
    )
    .await;
    shop.call("PATCH", "profiles/ann", json!({"addSegments": ["c"], "removeSegments": ["A"]})).await;
    assert_eq!(ann(&shop).await, json!([{"consent": {"mail": true, "sms": false}}, ["b", "c"]]));
}

#[tokio::test(start_paused = true)]
async fn patches_do_not_grow_a_profile_past_its_limit() {
    let shop = Shop::open().await;
    let large = |name: &str| json!({"attributes": {name: "x".repeat(40_000)}});
    shop.call("PATCH", "profiles/ann", large("a")).await;
    shop.refused("PATCH", "profiles/ann", large("b")).await;
}

#[tokio::test(start_paused = true)]
async fn imports_of_rows_and_offers_keep_what_they_do_not_name() {
    let shop = Shop::open().await;
    let fields = json!([{"name": "id", "dataType": "text", "isUnique": true},
        {"name": "consent", "dataType": "boolean"}, {"name": "age", "dataType": "integer"}]);
    for kind in ["customer", "reference"] {
        shop.post("schemas", json!({"name": kind, "entityType": kind, "fields": fields})).await;
        for row in [json!({"id": "ann", "consent": true}), json!({"id": "ann", "age": 40})] {
            shop.post(&format!("schemas/{kind}/rows"), row).await;
        }
    }
    let whole = json!({"id": "ann", "consent": true, "age": 40});
    assert_eq!(shop.get("profiles/ann").await["rows"]["customer"], whole);
    assert_eq!(shop.get("schemas/reference/rows/ann").await, whole);
    for schedule in [json!({"startDate": "2026-12-01"}), json!({"endDate": "2026-12-24"})] {
        shop.post("import/offers", json!({"name": "A", "schedule": schedule})).await;
    }
    assert_eq!(shop.get("offers/a").await["schedule"]["startDate"], "2026-12-01");
}

#[tokio::test(start_paused = true)]
async fn opt_outs_come_in_bulk_and_are_lifted_one_by_one() {
    let shop = Shop::open().await;
    let lines = json!([{"customerId": "ann"}, {"customerId": "ann", "scope": "channel", "id": "sms"}]);
    shop.import(json!({"channels": [{"id": "c", "name": "sms", "status": "paused"}], "opt-outs": lines})).await;
    shop.put("channels/c", json!({"status": "active"})).await;
    assert_eq!(names(&shop.recommend("ann").await), NOTHING);

    let path = "profiles/ann/preferences";
    let left = shop.call("PATCH", path, json!({"optIn": [{"scope": "all"}]})).await;
    assert_eq!(left, json!({"optOuts": [{"scope": "channel", "id": "c"}]}));
    assert_eq!(names(&shop.recommend("ann").await), ["A"]);
    let faults = shop.refused("PUT", path, json!({"optOuts": [{"scope": "fax"}, {"scope": "offer", "id": "Z"}]})).await;
    assert!(faults.contains("/optOuts/0/scope") && faults.contains("/optOuts/1/id"));
    assert_eq!(shop.get(path).await, left);
    let only_a = json!({"optOuts": [{"scope": "offer", "id": "a"}]});
    assert_eq!(shop.put(path, only_a.clone()).await, only_a);
}

#[tokio::test(start_paused = true)]
async fn the_types_of_attributes_are_counted_over_all_shards_and_pages() {
    let shop = Shop::open().await;
    let many: Value = (0..500).map(|number| (format!("a{number}"), true)).collect();
    shop.put("profiles/wide", json!({"attributes": many})).await;
    for (customer, zip) in [json!("01067"), json!(10115), json!("80331"), Value::Null].into_iter().enumerate() {
        shop.put(&format!("profiles/{customer}"), json!({"attributes": {"zip": zip}})).await;
    }
    let first = shop.get("attributes").await;
    let second = shop.get(&format!("attributes?cursor={}", first["nextCursor"].as_str().unwrap())).await;
    assert_eq!(second, json!({"items": [{"name": "zip", "types": {"text": 2, "number": 1}}], "nextCursor": null}));
}

#[tokio::test(start_paused = true)]
async fn an_imported_opt_out_follows_a_merge() {
    let shop = shop_with_ann().await;
    shop.recommend("visitor").await;
    shop.post("profiles/ann/merge", json!({"from": "visitor"})).await;
    shop.post("import/opt-outs", json!({"customerId": "visitor"})).await;
    assert_eq!(names(&shop.recommend("ann").await), NOTHING);
}

#[tokio::test(start_paused = true)]
async fn a_customer_without_attributes_exists_until_the_erasure() {
    let shop = shop_with_ann().await;
    shop.put("profiles/ann", json!({"attributes": {}, "segments": []})).await;
    shop.put("profiles/dai", json!({})).await;
    shop.post("import/profiles", json!({"customerId": "ben", "attributes": {}})).await;
    shop.import(json!({"profiles": [{"customerId": "cem"}]})).await;

    for customer in ["ann", "ben", "cem", "dai"] {
        let path = format!("/api/v1/profiles/{customer}");
        assert_eq!(shop.node.ok("GET", &path, "").await["attributes"], json!({}));

        shop.node.ok("DELETE", &path, "").await;
        shop.node.ok("PATCH", &path, r#"{"removeSegments": ["blocked"]}"#).await;
        assert_eq!(shop.node.call("GET", &path, "").await.status, 404);
    }
}
