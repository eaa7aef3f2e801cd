//! Writes that are valid and likely slips get a warning, by every route.

use proffer_engine::catalog::Role;

use super::*;

fn warnings(answer: &Value) -> Vec<&str> {
    let all = answer["kinds"].as_array().into_iter().flatten().chain([answer]);
    all.filter_map(|of| of["warnings"].as_array()).flatten().map(|warning| warning.as_str().unwrap()).collect()
}

#[track_caller]
fn assert_warns(answer: &Value, part: &str) {
    let [warning] = warnings(answer)[..] else { panic!("not one warning about {part}: {answer}") };
    assert!(warning.contains(part), "{warning}");
}

fn rule(attribute: &str, operator: &str, value: Value) -> Value {
    let config = json!({"attribute": attribute, "operator": operator, "value": value});
    json!({"name": "Rule", "ruleType": "attribute_condition", "config": config})
}

async fn shop_with_members() -> Shop {
    let shop = Shop::open().await;
    let attributes = json!({"tier": "gold", "zip": "10115", "age": 40, "tags": ["new"], "joined": "2026-01-02"});
    let member = |id: u32| json!({"customerId": id.to_string(), "attributes": attributes, "segments": ["gold"]});
    shop.import(json!({"profiles": (0..200).map(member).collect::<Value>()})).await;
    shop
}

#[tokio::test(start_paused = true)]
async fn a_value_that_no_profile_has_is_pointed_out() {
    let shop = shop_with_members().await;
    let expected = r#"no profile has "Gold" in the attribute "tier""#;
    assert_warns(&shop.post("qualification-rules", rule("tier", "eq", json!("Gold"))).await, expected);
    let listed = rule("tier", "not_in", json!(["gold", "Gold"]));
    assert_warns(&shop.post("import/qualification-rules?dryRun=true", listed).await, expected);
    for (name, expression) in [("a", "'Gold' == customer.tier"), ("b", "customer.tier in ['Gold']")] {
        assert_warns(&shop.post("guardrails", json!({"name": name, "expression": expression})).await, expected);
    }
    let filter = json!({"conditions": [{"field": "customer.tier", "operator": "eq", "value": "Gold"}]});
    let nodes = json!([{"id": "all", "type": "inventory", "phase": 1, "position": 0},
        {"id": "only", "type": "filter", "phase": 1, "position": 1, "config": filter}]);
    let draft = json!({"key": "f", "name": "F", "draftConfig": {"version": 2, "nodes": nodes}});
    assert!(warnings(&shop.post("decision-flows", draft).await)[1].contains(expected));
    assert_warns(&shop.post("decision-flows/publish", json!({"id": "f"})).await, expected);
}

#[tokio::test(start_paused = true)]
async fn a_sound_condition_gets_no_warning() {
    let shop = shop_with_members().await;
    let mut any_case = rule("tier", "eq", json!("Gold"));
    any_case["config"]["ignoreCase"] = json!(true);
    let expression = json!({"expression": "customer.age > -1 && 'new' in customer.tags && customer.tags != ['a'] && customer.zip != null"});
    for sound in [
        any_case,
        rule("tier", "eq", json!("gold")),
        rule("age", "between", json!([90, 99])),
        rule("tags", "contains", json!("new")),
        rule("joined", "eq", json!("2030-01-01")),
        rule("zip", "exists", Value::Null),
        json!({"name": "Rule", "ruleType": "expression", "config": expression}),
        json!({"name": "Rule", "ruleType": "segment_required", "config": {"requiredSegments": ["GOLD"]}}),
    ] {
        assert_eq!(warnings(&shop.post("qualification-rules", sound).await), NOTHING);
    }
}

#[tokio::test(start_paused = true)]
async fn a_segment_that_no_profile_is_in_is_pointed_out() {
    let shop = shop_with_members().await;
    let expected = r#"no profile is in the segment "glod""#;
    let glod = json!({"requiredSegments": ["glod"]});
    assert_warns(&shop.put("offers/A", json!({"eligibility": glod})).await, expected);
    let required = json!({"name": "Gold", "ruleType": "segment_required", "config": glod});
    assert_warns(&shop.import(json!({"qualification-rules": [required]})).await, expected);
    let excluded =
        json!({"name": "P", "ruleType": "segment_exclusion", "config": {"excludeSegments": ["gold", "glod"]}});
    assert_warns(&shop.post("contact-policies", excluded).await, expected);
    // An attribute of that name is no segment.
    let scoped = json!({"name": "Q", "ruleType": "allow_override", "scope": "segment", "scopeId": "tier"});
    assert_warns(&shop.post("contact-policies", scoped).await, r#"segment "tier""#);
    assert_eq!(
        warnings(&shop.put("offers/A", json!({"emergencyExcluded": true})).await),
        NOTHING,
        "a stop asks no shard"
    );
}

#[tokio::test(start_paused = true)]
async fn every_author_is_warned_of_a_type_but_only_a_customer_reader_of_data() {
    let shop = shop_with_members().await;
    let editor = crate::node::key_of(Role::Editor);
    let reader = shop.node.reader(Role::Editor).await;
    let glod = json!({"name": "Rule", "ruleType": "segment_required", "config": {"requiredSegments": ["glod"]}});
    for (body, part, reveals_data) in [
        (rule("zip", "eq", json!(10115)), r#""zip" is stored as text"#, false),
        (rule("age", "in", json!(["40"])), r#""age" is stored as number"#, false),
        (rule("tier", "in", json!(["gold", 1])), "with a value of type number", false),
        (rule("joined", "gt", json!(2025)), r#""joined" is stored as date"#, false),
        (rule("tags", "contains", json!(1)), r#""tags" is stored as list of text"#, false),
        // The segment of this name must not show through.
        (rule("gold", "eq", json!(true)), r#"no profile has an attribute "gold""#, false),
        (rule("tier", "eq", json!("Gold")), "Gold", true),
        (glod, "glod", true),
    ] {
        for path in ["/api/v1/qualification-rules", "/api/v1/import/qualification-rules?dryRun=true"] {
            let mut body = body.clone();
            body["name"] = json!(path);
            let write = async |key| shop.node.call_with(key, "POST", path, &body.to_string()).await.json();
            assert_warns(&write(&reader).await, part);
            let written = write(&editor).await;
            assert_eq!((&written["errors"], warnings(&written).len()), (&Value::Null, usize::from(!reveals_data)));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_search_that_runs_out_of_steps_does_not_claim_that_no_profile_has_a_value() {
    let shop = Shop::open().await;
    let tags: Value = (0..500).map(|tag| format!("t{tag}")).collect();
    let profiles: Value =
        (0..60).map(|id| json!({"customerId": id.to_string(), "attributes": {"tags": tags}})).collect();
    shop.import(json!({"profiles": profiles})).await;
    let unknown: Value = (0..100).map(|tag| format!("u{tag}")).collect();
    // Each profile takes 100 × 501 steps, so each of the two shards stops after its tenth.
    assert_warns(
        &shop.post("qualification-rules", rule("tags", "any_of", unknown)).await,
        "none of 20 sampled profiles",
    );
    assert_warns(&shop.post("qualification-rules", rule("tags", "contains", json!("u0"))).await, "no profile has");
}

#[tokio::test(start_paused = true)]
async fn an_active_offer_that_has_ended_is_pointed_out() {
    let shop = Shop::open().await;
    let ending = |name: &str, day: &str| json!({"name": name, "status": "active", "schedule": {"endDate": day}});
    assert_warns(&shop.post("offers", ending("May", "2026-05-31")).await, "its endDate 2026-05-31 has passed");
    assert_warns(&shop.post("import/offers", ending("April", "2026-04-30")).await, r#""April" is active but NOT LIVE"#);
    assert_eq!(warnings(&shop.post("offers", ending("Today", "2026-06-01")).await), NOTHING);
    assert_eq!(warnings(&shop.put("offers/May", json!({"status": "paused"})).await), NOTHING);
}

#[tokio::test(start_paused = true)]
async fn names_that_differ_only_in_case_or_white_space_are_pointed_out() {
    let shop = Shop::open().await;
    let offer = |name: &str| json!({"name": name, "status": "active"});
    assert_eq!(warnings(&shop.post("offers", offer("Gold bonus")).await), NOTHING);
    let expected = r#"differs from the offer "Gold bonus" only in case or white space"#;
    for name in ["gold bonus", "Gold bonus ", "Gold\u{a0} bonus"] {
        assert!(shop.refused("POST", "import/offers", offer(name)).await.contains("differs from an existing"));
        assert_warns(&shop.post("offers", offer(name)).await, expected);
    }
    assert_warns(&shop.post("import/offers", json!({"id": "a", "name": "GOLD BONUS"})).await, "only in case");
    shop.put("offers/a", json!({"name": "B", "category": "Wine"})).await;
    let moved = shop.put("offers/a", json!({"category": "wine"})).await;
    assert!(warnings(&moved)[0].contains(r#"differs from the category "Wine""#), "{moved}");

    // No channel has the old name now, so the only warning is about its opt-outs.
    shop.put("channels/web", json!({"name": "app"})).await;
    assert_warns(&shop.post("channels", json!({"name": "Web"})).await, "opted out");
}

#[tokio::test(start_paused = true)]
async fn a_put_of_one_field_keeps_the_other_fields_of_its_object() {
    let shop = Shop::open().await;
    let monday = json!({"schedule": {"startDate": "2026-06-08"}, "budget": {"maxImpressions": 5}});
    shop.put("offers/A", monday).await;
    let offer =
        shop.put("offers/A", json!({"schedule": {"endDate": "2026-06-30"}, "budget": {"costPerAction": 1}})).await;
    assert_eq!(
        (&offer["schedule"]["startDate"], &offer["budget"]["maxImpressions"]),
        (&json!("2026-06-08"), &json!(5))
    );
    assert_eq!(names(&shop.simulate("ann").await), NOTHING);
    shop.put("offers/A", json!({"schedule": {"startDate": null}, "budget": null})).await;
    assert_eq!(names(&shop.simulate("ann").await), ["A"]);

    shop.post("contact-policies", json!({"name": "P", "ruleType": "frequency_cap", "config": {"maxPerDay": 1}})).await;
    let policy = shop.put("contact-policies/P", json!({"config": {"maxPerWeek": 3}})).await;
    assert_eq!((&policy["config"]["maxPerDay"], &policy["config"]["maxPerWeek"]), (&json!(1), &json!(3)));
    shop.put("contact-policies/P", json!({"ruleType": "cooldown", "config": {"cooldownHours": 2}})).await;
}

#[tokio::test(start_paused = true)]
async fn an_import_with_replace_still_replaces_objects_whole() {
    let shop = Shop::open().await;
    shop.put("offers/A", json!({"frequencyCaps": {"perCustomer": {"daily": 1}}})).await;
    shop.post("import/offers?replace=true", json!({"name": "A", "frequencyCaps": {"perCustomer": {"weekly": 3}}}))
        .await;
    let expected = json!({"daily": null, "weekly": 3, "monthly": null});
    assert_eq!(shop.get("offers/A").await["frequencyCaps"]["perCustomer"], expected);
}

#[tokio::test(start_paused = true)]
async fn an_event_that_no_metric_counts_is_pointed_out() {
    let shop = Shop::open().await;
    shop.post("behavioral-metrics", json!({"name": "orders", "events": ["purchase"]})).await;
    let send = async |event_type: &str| shop.report("events", json!({"customerId": "a", "type": event_type})).await;
    assert_warns(&send("purchse").await, r#"no metric counts the event type "purchse""#);
    assert_eq!(warnings(&send("purchase").await), NOTHING);
    shop.put("behavioral-metrics/orders", json!({"status": "paused"})).await;
    assert_eq!(warnings(&send("purchase").await), NOTHING);
}

#[tokio::test(start_paused = true)]
async fn a_channel_without_a_type_has_none() {
    let shop = Shop::open().await;
    assert_eq!(shop.post("channels", json!({"name": "branch"})).await.get("channelType"), Some(&Value::Null));
    shop.post("import/channels", json!({"name": "in_app"})).await;
    assert_eq!(shop.get("channels/in_app").await.get("channelType"), Some(&Value::Null));
}

#[tokio::test(start_paused = true)]
async fn the_detail_of_several_faults_names_the_first_field() {
    let shop = Shop::open().await;
    let body = json!({"name": "B", "color": "red", "size": 1});
    assert!(shop.refused("POST", "offers", body.clone()).await.contains("2 errors; the first: /color: unknown field"));
    assert!(shop.refused("POST", "import/offers", body).await.contains("the first: line 1: /color: unknown field"));
}
