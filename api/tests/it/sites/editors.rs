//! Tests that an editor reaches neither profiles nor the code of pages through a site.

use super::*;

async fn edit(shop: &Shop, method: &str, path: &str, body: Value) -> Reply {
    shop.node.call_as(Role::Editor, method, &format!("/api/v1/{path}?wait=all"), &body.to_string()).await
}

#[tokio::test(start_paused = true)]
async fn rules_read_only_the_listed_parts_of_a_claimed_profile() {
    let shop = Shop::open(json!([]), json!({"trustClaimedIds": true})).await;
    let node = &shop.node;
    node.create("behavioral-metrics", r#"{"name": "spent", "aggregation": "sum", "events": ["buy"], "per": "day"}"#)
        .await;
    node.ok("PUT", "/api/v1/profiles/ann", r#"{"attributes": {"income": 61234}, "segments": ["rich"]}"#).await;
    node.ok("POST", "/api/v1/events", r#"{"customerId": "ann", "type": "buy", "value": 61234, "idempotencyKey": "1"}"#)
        .await;
    let token = shop.token("web", json!({})).await;
    // Returns, for a threshold below and one above the secret, whether Bike is shown.
    let probe = async |customer: &str| {
        let mut shown = Vec::new();
        for threshold in [60_000, 70_000] {
            shown.push(name(&shop.hero(json!({"customer": customer, "context": {"t": threshold}})).await) == "Bike");
        }
        shown
    };
    let guardrail = |test: &str| json!({"name": "Probe", "status": "active", "expression": format!("offer.name != 'Bike' || {test}")});
    assert!(edit(&shop, "POST", "guardrails", guardrail("true")).await.status.is_success());
    for secret in ["metric.spent", "customer.income"] {
        assert!(
            edit(&shop, "PUT", "guardrails/Probe", guardrail(&format!("{secret} > context.t")))
                .await
                .status
                .is_success()
        );
        assert_eq!((probe("ann").await, probe(&token).await), (vec![false; 2], vec![true, false]), "{secret}");
    }
    let listed = json!({"claimedAttributes": ["income"]});
    assert_eq!(edit(&shop, "PUT", "sites/Web", listed.clone()).await.status, StatusCode::FORBIDDEN);
    node.ok("PUT", "/api/v1/sites/Web?wait=all", &listed.to_string()).await;
    assert_eq!(probe("ann").await, [true, false]);

    edit(&shop, "PUT", "offers/Bike", json!({"eligibility": {"requiredSegments": ["rich"]}})).await;
    assert_eq!((probe("ann").await, probe(&token).await), (vec![false; 2], vec![true, false]));
    node.ok("PUT", "/api/v1/sites/Web?wait=all", r#"{"claimedSegments": ["Rich"]}"#).await;
    assert_eq!(probe("ann").await, [true, false]);
}

#[tokio::test(start_paused = true)]
async fn a_restriction_on_hidden_data_binds_every_claimed_id() {
    let shop = Shop::open(json!([]), json!({"trustClaimedIds": true, "callsPerSecondPerAddress": 0})).await;
    let node = &shop.node;
    let kid = r#"{"attributes": {"age": 12, "banned": true}, "segments": ["minor"]}"#;
    node.ok("PUT", "/api/v1/profiles/kid", kid).await;
    node.create("behavioral-metrics", r#"{"name": "spent", "aggregation": "sum", "events": ["buy"], "per": "day"}"#)
        .await;
    let shown = async |customer: &str| name(&shop.hero(json!({"customer": customer})).await).to_owned();
    let put_site = async |body: Value| node.ok("PUT", "/api/v1/sites/Web?wait=all", &body.to_string()).await;

    let of_bike =
        |kind: &str, config: Value| json!({"ruleType": kind, "scope": "offer", "scopeId": "Bike", "config": config});
    let rule = |config: Value| ("qualification-rules", of_bike("attribute_condition", config));
    let guardrail = |test: &str| ("guardrails", json!({"expression": format!("({test}) || offer.name != 'Bike'")}));
    let no_bike = of_bike("expression", json!({"expression": "offer.name != 'Bike'"}));
    for (kind, body) in [
        ("contact-policies", of_bike("segment_exclusion", json!({"excludeSegments": ["minor"]}))),
        ("qualification-rules", with(no_bike, &json!({"scope": "segment", "scopeId": "minor"}))),
        rule(json!({"attribute": "age", "operator": "gte", "value": 18, "onMissing": "pass"})),
        rule(json!({"attribute": "banned", "operator": "eq", "value": false, "onMissing": "pass"})),
        rule(json!({"attribute": "banned", "operator": "not_exists"})),
        guardrail("isNull(customer.banned)"),
        guardrail("coalesce(customer.age, 18) >= 18"),
        guardrail("customer.banned ? false : true"),
    ] {
        let body = with(body, &json!({"name": "Adults", "status": "active"}));
        let written = edit(&shop, "POST", kind, body.clone()).await.json();
        let site = put_site(json!({"claimedSegments": [], "claimedAttributes": []})).await;
        for answer in [written, site] {
            assert!(answer["warnings"].to_string().contains("ALL CLAIMED IDS"), "{answer}");
        }
        assert_eq!([shown("kid").await, shown("ann").await], ["Book", "Book"], "{body}");

        let site = put_site(json!({"claimedSegments": ["Minor"], "claimedAttributes": ["age", "banned"]})).await;
        assert!(site["warnings"].is_null(), "{site}");
        assert_eq!([shown("kid").await, shown("ann").await], ["Book", "Bike"], "{body}");
        assert!(node.call("DELETE", &format!("/api/v1/{kind}/Adults?wait=all"), "").await.status.is_success());
    }

    let limit = of_bike("metric_condition", json!({"metric": "spent", "operator": "gt", "value": 100}));
    let written = edit(&shop, "POST", "contact-policies", with(limit, &json!({"name": "Limit"}))).await.json();
    assert!(written["warnings"].to_string().contains("ALL CLAIMED IDS"), "{written}");
    let token = shop.token("web", json!({})).await;
    assert_eq!([shown("ann").await, shown(&token).await], ["Book", "Bike"]);
}

#[tokio::test(start_paused = true)]
async fn a_claimed_id_gets_nothing_if_its_branch_depends_on_hidden_data() {
    let shop = Shop::open(json!([]), json!({"trustClaimedIds": true, "callsPerSecondPerAddress": 0})).await;
    let node = &shop.node;
    node.ok("PUT", "/api/v1/profiles/kid", r#"{"attributes": {"minor": true}}"#).await;

    let no_bike = json!({"conditions": [{"field": "name", "operator": "eq", "value": "Book"}]});
    let filter = json!({"id": "safe", "type": "filter", "phase": 1, "position": 0, "config": no_bike});
    let branches = json!([
        {"when": "context.page == 'toys'", "nodes": []},
        {"when": "customer.minor && context.page == 'bar'", "nodes": [filter]},
    ]);
    let nodes = json!([
        {"id": "all", "type": "inventory", "phase": 1, "position": 0, "config": {}},
        {"id": "who", "type": "conditional", "phase": 1, "position": 1, "config": {"branches": branches}},
    ]);
    let flow = json!({"key": "main", "name": "Main", "draftConfig": {"version": 2, "nodes": nodes}});
    let written = edit(&shop, "POST", "decision-flows", flow).await.json();
    assert!(written["warnings"].to_string().contains("ALL CLAIMED IDS"), "{written}");
    node.ok("POST", "/api/v1/decision-flows/main/publish", "").await;
    node.ok("PUT", "/api/v1/activities/Hero?wait=all", r#"{"decisionFlowKey": "main"}"#).await;

    let shown = async |customer: &str, page: &str| {
        let offer = shop.hero(json!({"customer": customer, "context": {"page": page}})).await;
        if offer.is_null() { String::new() } else { name(&offer).to_owned() }
    };
    assert_eq!([shown("kid", "bar").await, shown("ann", "bar").await], ["", ""]);
    assert_eq!([shown("kid", "toys").await, shown("kid", "home").await], ["Bike", "Bike"], "the page alone decides");

    let token = shop.token("web", json!({"customerId": "kid"})).await;
    assert_eq!(shown(&token, "bar").await, "Book");

    node.ok("PUT", "/api/v1/sites/Web?wait=all", r#"{"claimedAttributes": ["minor"]}"#).await;
    assert_eq!([shown("kid", "bar").await, shown("ann", "bar").await], ["Book", "Bike"]);
}

#[tokio::test(start_paused = true)]
async fn no_claimed_id_meets_the_threshold_of_a_model_that_reads_hidden_data() {
    let shop = Shop::open(json!([]), json!({"trustClaimedIds": true, "callsPerSecondPerAddress": 0})).await;
    let node = &shop.node;
    node.ok("PUT", "/api/v1/profiles/bob", r#"{"attributes": {"debts": 9}}"#).await;
    let shown = async |customer: &str| name(&shop.hero(json!({"customer": customer})).await).to_owned();

    let features = json!([{"expression": "customer.debts", "coefficient": -1, "missing": 0}]);
    let model = json!({"name": "solvent", "modelType": "logistic_regression", "config": {"features": features}});
    node.create("algorithm-models", &model.to_string()).await;
    let threshold = r#"{"eligibility": {"propensityThreshold": 0.4, "modelReference": "solvent"}}"#;
    node.ok("PUT", "/api/v1/offers/Bike?wait=all", threshold).await;
    assert_eq!([shown("bob").await, shown("ann").await], ["Book", "Book"]);

    node.ok("PUT", "/api/v1/sites/Web?wait=all", r#"{"claimedAttributes": ["debts"]}"#).await;
    assert_eq!([shown("bob").await, shown("ann").await], ["Book", "Bike"]);
}

#[tokio::test(start_paused = true)]
async fn a_placeholder_that_escaping_does_not_protect_is_refused() {
    let shop = Shop::plain().await;
    let link = json!({"content": r#"<a href="{{context.q}}">Bike</a>"#});
    assert_eq!(edit(&shop, "PUT", "creatives/Bike", link.clone()).await.pointers(), ["/content"]);
    assert!(
        edit(&shop, "PUT", "creatives/Bike", with(link, &json!({"contentType": "text"}))).await.status.is_success()
    );
    assert_eq!(
        edit(&shop, "PUT", "creatives/Bike", json!({"contentType": "text/html"})).await.pointers(),
        ["/content"]
    );
}

#[tokio::test(start_paused = true)]
async fn active_html_reaches_only_the_pages_of_a_site_that_allows_it() {
    let shop = Shop::open(json!([]), json!({"callsPerSecond": 2})).await;
    for offer in ["Bike", "Hello"] {
        let active = json!({"contentType": "text/html", "content": format!("{offer} <img src=x onerror=void(0)>")});
        let warnings = edit(&shop, "PUT", &format!("creatives/{offer}"), active).await.json()["warnings"].to_string();
        assert!(warnings.contains("NOT SHOWN") && warnings.contains("onerror"), "{warnings}");
    }
    assert_eq!(
        (shop.alloy(&[], json!({})).await.as_str(), ad_name(&shop.ads("v", json!({})).await[0])),
        ("Book", "Book")
    );
    assert_eq!([name(&shop.hero(json!({})).await), name(&shop.hero(json!({})).await)], ["Book"; 2]);
    assert_eq!(shop.hero(json!({})).await, Value::Null, "beyond the rate, the fallback offer is left out too");

    shop.node.ok("PUT", "/api/v1/sites/Alloy?wait=all", r#"{"allowActiveHtml": true}"#).await;
    assert_eq!(shop.alloy(&[], json!({})).await, "Bike");
    edit(&shop, "PUT", "creatives/Bike", json!({"content": "Bike <img src=x>"})).await;
    assert_eq!(ad_name(&shop.ads("v", json!({})).await[0]), "Bike");
}

#[tokio::test(start_paused = true)]
async fn json_content_is_escaped_once_as_an_object_and_as_text() {
    let shop = Shop::plain().await;
    let title = r#"say "a\b""#;
    let wanted = json!({"title": title, "all": [title]});
    let template = json!({"title": "{{context.q}}", "all": ["{{context.q}}"]});
    for content in [template.clone(), json!(template.to_string())] {
        edit(&shop, "PUT", "creatives/Bike", json!({"contentType": "application/json", "content": content})).await;
        let filled = shop.hero(json!({"context": {"q": title}})).await["content"].clone();
        assert_eq!(filled.as_str().map_or(filled.clone(), |text| serde_json::from_str(text).unwrap()), wanted);
    }
}

#[tokio::test(start_paused = true)]
async fn json_content_brings_no_markup_into_a_body() {
    let shop = Shop::plain().await;
    let markup = "<img src=x onerror=void(0)>";
    let object = json!({"title": markup});
    for content in [json!(markup), json!(object.to_string()), object.clone()] {
        edit(&shop, "PUT", "creatives/Bike", json!({"contentType": "application/json", "content": content})).await;
        let ads = shop.ads("v", json!({})).await;
        let body = ads[0]["contents"][0]["body"].as_str().unwrap();
        assert!(body.contains("onerror") && !body.contains('<'), "{body}");
        assert!(content == markup || serde_json::from_str::<Value>(body).unwrap() == object, "{body}");
    }
}
