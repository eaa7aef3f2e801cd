//! An audience count equals the number of customers to whom a dry-run batch proposes an offer with the same rules.

use proffer_engine::catalog::Role;
use serde_json::{Value, json};

use crate::real_cases::Shop;

const CUSTOMERS: u64 = 120;

/// A shop whose customers have attributes of mixed types, segments, rows and metrics. The default flow loads the rows.
async fn shop() -> Shop {
    let shop = Shop::open().await;
    let profile = |n: u64| {
        let age = [json!(n), json!(n.to_string()), Value::Null][(n % 3) as usize].clone();
        let tier = ["gold", "Gold", "lead", "silver"][(n % 4) as usize];
        json!({"customerId": format!("c{n}"), "attributes": {"age": age, "tier": tier}, "segments": [format!("S{}", n % 5)]})
    };
    let row = |n: u64| json!({"customer_id": format!("c{n}"), "tier": "gold", "score": n});
    let fields = json!([{"name": "customer_id", "dataType": "varchar", "isUnique": true},
        {"name": "tier", "dataType": "varchar"}, {"name": "score", "dataType": "integer"}]);
    shop.import(json!({
        "schemas": [{"id": "crm", "name": "crm", "fields": fields}],
        "behavioral-metrics": [{"name": "visits", "events": ["visit"]}, {"name": "seen", "outcomes": ["impression"], "groupBy": ["channel"]}],
        "profiles": (0..CUSTOMERS).map(profile).collect::<Value>(),
        "rows:crm": (0..CUSTOMERS).step_by(7).map(row).collect::<Value>(),
    }))
    .await;
    let enrich = json!({"sources": [{"schemaId": "crm", "lookupKey": "customer_id", "prefix": "customer"}]});
    shop.flow(
        json!([{"id": "crm", "type": "enrich", "phase": 1, "position": 1, "config": enrich},
        {"id": "rules", "type": "qualify", "phase": 1, "position": 2, "config": {}}]),
        json!({}),
    )
    .await;
    for n in (0..CUSTOMERS).step_by(2) {
        shop.report("events", json!({"customerId": format!("c{n}"), "type": "visit"})).await;
    }
    shop.post("profiles/c2/merge", json!({"from": "c1"})).await;
    shop
}

fn condition(attribute: &str, operator: &str, value: Value) -> Value {
    json!({"ruleType": "attribute_condition", "config": {"attribute": attribute, "operator": operator, "value": value}})
}

fn expression(text: &str) -> Value {
    json!({"ruleType": "expression", "config": {"expression": text}})
}

async fn proposed_in_batch(shop: &Shop) -> usize {
    let body = json!({"dryRun": true, "request": {"channel": "web"}}).to_string();
    let lines = String::from_utf8(shop.node.call("POST", "/api/v1/batch-decisions", &body).await.bytes).unwrap();
    lines.lines().filter(|line| line.contains(r#""offerName":"A""#)).count()
}

#[tokio::test(start_paused = true)]
async fn the_count_after_each_rule_equals_a_dry_run_batch() {
    let shop = shop().await;
    let rules = [
        expression("customer.age >= 10 || customer.score > 50"),
        condition("tier", "in", json!(["gold", "lead"])),
        expression("metric.visits > 0 || customer.age > 60"),
        json!({"ruleType": "segment_required", "config": {"requiredSegments": ["s0"]}}),
    ];
    let counted = shop.post("audience-count", json!({"rules": rules})).await;
    assert_eq!(counted["total"], proposed_in_batch(&shop).await);
    let mut before = CUSTOMERS as usize - 1;
    for (index, mut rule) in rules.into_iter().enumerate() {
        rule["name"] = json!(index.to_string());
        shop.post("qualification-rules", rule).await;
        let proposed = proposed_in_batch(&shop).await;
        assert!((1..before).contains(&proposed), "rule {index} tests nothing: {proposed} of {before}");
        assert_eq!(counted["rules"][index], json!({"count": proposed, "unjudged": null}));
        before = proposed;
    }
    assert_eq!(counted["count"], before);
    // c2 has got its age from c1.
    assert_eq!(counted["missing"], json!({"customer.age": 39, "customer.score": 101, "customer.tier": 0}));
}

#[tokio::test(start_paused = true)]
async fn a_rule_that_stored_data_cannot_decide_is_named_and_removes_nobody() {
    let shop = shop().await;
    let rules = [
        expression("customer.age > 50 && context.device == \"phone\""),
        expression("metric.seen > 0"),
        expression("offer.priority > customer.age"),
        json!({"ruleType": "recency_check", "config": {"minDays": 3}}),
    ];
    let counted = shop.post("audience-count", json!({"rules": rules})).await;
    let reasons: Vec<_> = counted["rules"].as_array().unwrap().iter().map(|rule| &rule["unjudged"]).collect();
    assert_eq!(reasons, ["dependsOnRequest", "dependsOnRequest", "dependsOnOffer", "dependsOnOffer"]);
    assert_eq!([&counted["count"], &counted["missing"]], [&counted["total"], &json!({})]);
}

#[tokio::test(start_paused = true)]
async fn a_count_needs_valid_rules_and_a_customer_reader() {
    let shop = Shop::open().await;
    let body = json!({"rules": [expression("customer.age > 1"), expression("customer.age >")]}).to_string();
    assert_eq!(
        shop.node.call("POST", "/api/v1/audience-count", &body).await.pointers(),
        ["/rules/1/config/expression"]
    );
    for (role, status) in [(Role::Editor, 403), (Role::Channel, 403), (Role::Drafter, 403), (Role::CustomerReader, 200)]
    {
        assert_eq!(shop.node.call_as(role, "POST", "/api/v1/audience-count", r#"{"rules": []}"#).await.status, status);
    }
}

#[tokio::test(start_paused = true)]
async fn a_group_admits_who_meets_any_of_its_conditions_or_is_in_any_of_its_segments() {
    let shop = shop().await;
    let conditions = [condition("tier", "eq", json!("silver")), condition("age", "lt", json!(30))]
        .map(|rule| rule["config"].clone());
    let mut rule = json!({"ruleType": "any_condition", "config": {"conditions": conditions, "segments": ["s1", "S2"]}});
    let count = shop.post("audience-count", json!({"rules": [rule]})).await["count"].clone();
    // A row makes every seventh customer gold, and c1 is merged into c2.
    let passes = |n: &u64| {
        *n != 1 && (n % 4 == 3 && !n.is_multiple_of(7) || n.is_multiple_of(3) && *n < 30 || [1, 2].contains(&(n % 5)))
    };
    assert_eq!(count, (0..CUSTOMERS).filter(passes).count());
    rule["name"] = json!("Any");
    shop.post("qualification-rules", rule).await;
    assert_eq!(count, proposed_in_batch(&shop).await);

    let empty = json!({"rules": [{"ruleType": "any_condition", "config": {}}]}).to_string();
    assert_eq!(shop.node.call("POST", "/api/v1/audience-count", &empty).await.status, 400);
}

#[tokio::test(start_paused = true)]
async fn value_hints_are_the_most_frequent_texts_and_need_the_right_to_read_all_customers() {
    let shop = shop().await;
    assert_eq!(shop.get("attribute-values?attribute=tier").await["items"], json!(["gold", "lead", "silver", "Gold"]));
    assert_eq!(shop.get("attribute-values?attribute=none").await["items"], json!([]));
    assert_eq!(shop.get("attribute-values").await["items"].as_array().unwrap().len(), 5);
    for role in [Role::Editor, Role::Channel] {
        assert_eq!(shop.node.call_as(role, "GET", "/api/v1/attribute-values", "").await.status, 403);
    }
}
