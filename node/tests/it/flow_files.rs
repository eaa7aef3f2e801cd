//! Tests that flows serve the same offers after `proffer catalog export` and `proffer catalog apply --publish`.

use serde_json::{Value, json};

use crate::imports::Shop;

const APPLY: &str = "proffer catalog apply catalog.json --publish";

/// Returns a config that serves only this offer.
fn only(offer: &str) -> Value {
    let conditions = json!([{"field": "name", "operator": "eq", "value": offer}]);
    json!({"version": 2, "nodes": [
        {"id": "i", "type": "inventory", "phase": 1, "position": 0},
        {"id": "f", "type": "filter", "phase": 1, "position": 1, "config": {"conditions": conditions}},
    ]})
}

/// Starts with the offers A and B, and the flow `f`, whose draft serves A.
async fn shop(publish: bool) -> Shop {
    let shop = Shop::start();
    let catalog = json!({
        "offers": [{"name": "A", "status": "active"}, {"name": "B", "status": "active"}],
        "decision-flows": [{"key": "f", "name": "f", "draftConfig": only("A")}],
    });
    shop.node.client().post(&format!("/import?wait=all&publish={publish}"), &catalog).await.expect("imported");
    shop
}

async fn put(shop: &Shop, patch: Value) {
    shop.node.client().put("/decision-flows/f?wait=all", &patch).await.expect("written");
}

/// Exports `from` into the folder of `to`.
fn export(from: &Shop, to: &Shop) {
    from.run("proffer catalog export > catalog.json").expect("exported");
    to.write("catalog.json", &from.read("catalog.json"));
}

fn edit(shop: &Shop, member: &str, value: Value) {
    let mut catalog: Value = serde_json::from_str(&shop.read("catalog.json")).expect("JSON");
    catalog["decision-flows"][0][member] = value;
    shop.write("catalog.json", &catalog.to_string());
}

/// Returns the flow's status, its version, and the offers that it serves.
async fn state(shop: &Shop) -> Value {
    let client = shop.node.client();
    let flow = client.get("/decision-flows/f").await.expect("the flow");
    let answer = client.post("/recommend", &json!({"customerId": "ann", "decisionFlowKey": "f"})).await;
    let decisions = answer.unwrap_or_default()["decisions"].take();
    let served: Vec<_> = decisions.as_array().into_iter().flatten().map(|one| &one["offerName"]).collect();
    json!([flow["status"], flow["decisionFlowVersion"], served])
}

#[tokio::test]
async fn a_copy_serves_the_published_config_and_keeps_the_draft() {
    let source = shop(true).await;
    for (status, draft) in [("active", only("B")), ("active", Value::Null), ("paused", json!({"wip": 1}))] {
        put(&source, json!({"status": status, "draftConfig": draft})).await;
        let copy = Shop::start();
        export(&source, &copy);
        copy.run(APPLY).unwrap();
        assert_eq!(state(&copy).await, state(&source).await);
        assert_eq!(copy.run("proffer catalog export"), Ok(source.read("catalog.json")));
        assert_eq!(
            copy.node.client().get("/decision-flows/f").await.unwrap()["draftConfig"].is_null(),
            draft.is_null()
        );
        for shop in [&source, &copy] {
            assert!(shop.run(APPLY).unwrap().contains("nothing differs"));
        }
    }
}

#[tokio::test]
async fn a_file_brings_its_published_config_back_and_names_a_fault_in_it() {
    let shop = shop(true).await;
    put(&shop, json!({"draftConfig": only("B")})).await;
    export(&shop, &shop);
    shop.node.client().post("/decision-flows/f/publish", &Value::Null).await.unwrap();
    assert!(shop.run("proffer catalog diff catalog.json --publish").unwrap().contains("decisionFlowVersion: 2 -> 3"));
    shop.run(APPLY).unwrap();
    assert_eq!(state(&shop).await, json!(["active", 3, ["A"]]));
    assert_eq!(shop.run("proffer catalog export"), Ok(shop.read("catalog.json")));
    edit(&shop, "publishedConfig", json!({"version": 2, "nodes": [{"id": "x", "type": "typo"}]}));
    let refusal = shop.run(APPLY).unwrap_err();
    assert!(refusal.contains("decision-flows/1: /publishedConfig"), "{refusal}");
    assert_eq!(state(&shop).await, json!(["active", 3, ["A"]]));
}

#[tokio::test]
async fn a_paused_flow_stays_paused_unless_its_line_says_active() {
    let shop = shop(true).await;
    export(&shop, &shop);
    put(&shop, json!({"status": "paused"})).await;
    shop.run(APPLY).unwrap();
    assert_eq!(state(&shop).await, json!(["active", 1, ["A"]]), "an export says active");

    let mut catalog: Value = serde_json::from_str(&shop.read("catalog.json")).unwrap();
    catalog["decision-flows"][0].as_object_mut().unwrap().remove("status");
    shop.write("catalog.json", &catalog.to_string());
    put(&shop, json!({"status": "paused"})).await;
    for (member, value, expected) in [
        ("description", json!("new"), json!(["paused", 1, []])),
        ("draftConfig", only("B"), json!(["paused", 2, []])),
        ("status", json!("active"), json!(["active", 2, ["B"]])),
    ] {
        edit(&shop, member, value);
        shop.run(APPLY).unwrap();
        assert_eq!(state(&shop).await, expected);
    }
}

#[tokio::test]
async fn a_flow_that_was_exported_unpublished_is_not_published() {
    let shop = shop(false).await;
    for status in ["draft", "paused"] {
        put(&shop, json!({"status": status})).await;
        export(&shop, &shop);
        edit(&shop, "description", json!(status));
        shop.run(APPLY).unwrap();
        assert_eq!(state(&shop).await, json!(["draft", null, []]));
    }
}

#[tokio::test]
async fn a_line_without_a_config_does_not_publish_the_stored_draft() {
    let shop = shop(true).await;
    put(&shop, json!({"draftConfig": only("B")})).await;
    shop.write("catalog.json", r#"{"decision-flows": [{"key": "f", "description": "new"}]}"#);
    shop.run(APPLY).unwrap();
    assert_eq!(state(&shop).await, json!(["active", 1, ["A"]]));
}

#[tokio::test]
async fn a_file_that_is_already_applied_can_still_be_published() {
    let source = shop(true).await;
    let copy = Shop::start();
    export(&source, &copy);
    copy.run("proffer catalog apply catalog.json").unwrap();
    let output = copy.run(APPLY).unwrap();
    assert!(output.contains("decisionFlowVersion: null -> 1"), "{output}");
    assert!(copy.run(APPLY).unwrap().contains("nothing differs"));
    assert_eq!(state(&copy).await, json!(["active", 1, ["A"]]));
}
