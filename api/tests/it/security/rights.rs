//! Roles, and the protection of mandatory offers.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use proffer_engine::catalog::Role;
use serde_json::{Value, json};

use super::{ADMIN, assert_refused};
use crate::node::key_of;
use crate::real_cases::Shop;

const EDITOR: &str = "editor-key";

#[tokio::test(start_paused = true)]
async fn an_operator_hides_no_key_of_the_cluster_in_another_tenant() {
    let shop = Shop::open().await;
    shop.neighbor().await;
    for role in ["operator", "monitor"] {
        let body = json!({"name": "hidden", "roles": [role]});
        let path = "/cluster/tenants/other/api-keys";
        assert_refused(&shop.node.call_with("operator-key", "POST", path, &body.to_string()).await, 403, "own tenant");
    }
}

#[tokio::test(start_paused = true)]
async fn an_operator_takes_a_tenant_back_from_a_thief_and_the_audit_trail_shows_it() {
    let shop = Shop::open().await;
    let stolen = shop.neighbor().await;
    let make = async |role: &str| {
        let made = shop.attempt(&stolen, "POST", "api-keys", json!({"name": role, "roles": [role]})).await.json();
        ["id", "key"].map(|member| made[member].as_str().unwrap().to_owned())
    };
    let [spare_id, spare] = make("admin").await;
    let [_, viewer] = make("viewer").await;

    let revoked = shop.node.call_as(Role::Operator, "DELETE", "/cluster/tenants/other/admin-keys", "").await;
    assert_eq!(revoked.status, 204);
    for (key, status) in [(&*stolen, 401), (&*spare, 401), (&*viewer, 200), (ADMIN, 200)] {
        assert_eq!(shop.attempt(key, "GET", "offers", Value::Null).await.status, status);
    }

    let made = shop.operate("POST", "tenants/other/api-keys", json!({"name": "new", "roles": ["admin"]})).await;
    let trail = shop.attempt(made["key"].as_str().unwrap(), "GET", "audit", Value::Null).await.json();
    let [.., revocation, creation] = &trail["items"].as_array().unwrap()[..] else { panic!("{trail}") };
    assert_eq!(
        [&revocation["action"], &revocation["keyId"], &creation["keyId"]],
        ["delete", "key_operator", "key_operator"]
    );
    assert_eq!(revocation["before"].as_object().unwrap().len(), 2);
    assert_eq!(revocation["before"][&spare_id]["name"], "admin");
}

#[tokio::test(start_paused = true)]
async fn only_a_customer_reader_gets_answers_that_depend_on_a_profile() {
    let shop = Shop::open().await;
    shop.put("profiles/ann", json!({"attributes": {"age": 41}})).await;
    let traced = json!({"customerId": "ann", "trace": true});
    let trace = shop.post("simulate", traced.clone()).await["meta"]["trace"]["record"].clone();
    for (method, path, body) in [
        ("POST", "simulate", traced),
        ("GET", "why-not?customerId=ann&offerId=A", Value::Null),
        ("POST", "batch-decisions", json!({"dryRun": true, "request": {}})),
        ("POST", "what-if", json!({"profiles": {"request": {}}})),
        ("POST", "replay", json!({"trace": trace})),
        ("GET", "profiles/ann", Value::Null),
        ("GET", "profiles/ann/export", Value::Null),
        ("GET", "profiles/ann/preferences", Value::Null),
        ("GET", "traces", Value::Null),
    ] {
        for role in [Role::Viewer, Role::Editor, Role::Operator] {
            assert_eq!(shop.attempt(&key_of(role), method, path, body.clone()).await.status, 403, "{role:?} {path}");
        }
        assert_eq!(shop.attempt(&shop.node.reader(Role::Editor).await, method, path, body).await.status, 200, "{path}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_anonymous_simulation_reads_no_profile() {
    let shop = Shop::open().await;
    shop.rule(json!({"expression": "coalesce(customer.age, attributes.age) < 18"})).await;
    assert!(shop.offers_for(json!({"age": 41})).await.is_empty());
    let body = json!({"customerId": "ann", "attributes": {"age": 9}});
    assert_eq!(
        shop.attempt(&key_of(Role::Viewer), "POST", "simulate?anonymous", body.clone()).await.json()["count"],
        1
    );
    assert_eq!(shop.attempt(&key_of(Role::Viewer), "POST", "simulate?anonymous&trace", body).await.status, 403);
}

#[tokio::test(start_paused = true)]
async fn a_monitor_reads_metrics_and_no_backup_and_only_operators_make_one() {
    let shop = Shop::open().await;
    let body = json!({"name": "prometheus", "roles": ["monitor"]});
    assert_eq!(shop.attempt(ADMIN, "POST", "api-keys", body.clone()).await.status, 403);
    let made = shop.operate("POST", "tenants/default/api-keys", body).await;
    for (path, status) in
        [("/metrics", 200), ("/cluster/status", 200), ("/cluster/backup", 403), ("/api/v1/offers", 403)]
    {
        assert_eq!(shop.node.call_with(made["key"].as_str().unwrap(), "GET", path, "").await.status, status, "{path}");
    }
}

/// Makes `A` mandatory until July.
async fn with_notice(shop: &Shop) {
    let notice = json!({"mandatory": true, "mandatoryReason": "law", "mandatoryApprovedBy": "jane",
        "mandatoryExpiresAt": "2026-07-01T00:00:00Z", "category": "Legal"});
    shop.put("offers/a", notice).await;
}

#[tokio::test(start_paused = true)]
async fn an_editor_changes_nothing_that_a_mandatory_offer_depends_on() {
    let shop = Shop::open().await;
    shop.creative("banner", "Notice").await;
    with_notice(&shop).await;
    assert_refused(
        &shop.attempt(EDITOR, "PUT", "creatives/banner", json!({"content": "x"})).await,
        403,
        "mandatory offer",
    );
    shop.activity().await;
    shop.flow(json!([]), json!({})).await;
    shop.creative("banner", "Dear {{ customer.name }}").await;
    let paused = json!({"status": "paused"});
    let creative = json!({"name": "x", "offerId": "A", "channelId": "web"});
    for (method, path, body) in [
        ("POST", "creatives", creative.clone()),
        ("POST", "import", json!({"creatives": [creative]})),
        ("PUT", "creatives/banner", json!({"offerId": "F"})),
        ("DELETE", "creatives/banner", Value::Null),
        ("PUT", "categories/Legal", paused.clone()),
        ("DELETE", "categories/Legal", Value::Null),
        ("PUT", "channels/web", paused.clone()),
        ("PUT", "placements/Top", paused.clone()),
        ("POST", "placements", json!({"name": "x", "key": "Top", "channelId": "web"})),
        (
            "POST",
            "activities",
            json!({"name": "x", "key": "Start", "placementId": "Top", "collectionId": "All", "fallbackOfferId": "F"}),
        ),
        ("PUT", "collections/All", json!({"allOf": ["other"]})),
        ("PUT", "activities/Start", paused.clone()),
        ("PUT", "decision-flows/main", paused),
        ("POST", "decision-flows/main/publish", Value::Null),
        ("POST", "contact-policies", json!({"name": "x", "ruleType": "frequency_cap", "config": {"maxPerDay": 1}})),
    ] {
        assert_refused(
            &shop.attempt(EDITOR, method, path, body).await,
            if path == "import" { 400 } else { 403 },
            "mandatory offer",
        );
    }
}

#[tokio::test(start_paused = true)]
async fn an_editor_works_on_beside_a_mandatory_offer_and_after_it() {
    let shop = Shop::open().await;
    shop.activity().await;
    shop.flow(json!([]), json!({})).await;
    with_notice(&shop).await;
    for (method, path, body) in [
        ("PUT", "creatives/F", json!({"content": "x"})),
        ("PUT", "categories/Legal", json!({"description": "x"})),
        ("POST", "channels", json!({"name": "app"})),
        ("POST", "decision-flows/main/publish", Value::Null),
        (
            "POST",
            "contact-policies",
            json!({"name": "x", "ruleType": "frequency_cap", "bypassable": true, "config": {"maxPerDay": 1}}),
        ),
    ] {
        assert!(shop.attempt(EDITOR, method, path, body).await.status.is_success(), "{path}");
    }
    shop.travel_to("2026-07-02T00:00:00Z");
    assert_eq!(shop.attempt(EDITOR, "PUT", "creatives/banner", json!({"content": "x"})).await.status, 200);
}

#[tokio::test(start_paused = true)]
async fn a_recommendation_id_tells_neither_tenant_nor_customer() {
    let answer = Shop::open().await.recommend("ann").await;
    let bytes = URL_SAFE_NO_PAD.decode(answer["recommendationId"].as_str().unwrap()).unwrap();
    for secret in [&b"default"[..], &xxhash_rust::xxh3::xxh3_128(b"ann").to_le_bytes()] {
        assert!(!bytes.windows(secret.len()).any(|part| part == secret));
    }
}

#[tokio::test(start_paused = true)]
async fn shared_rows_are_protected_when_a_flow_sets_properties() {
    let shop = Shop::open().await;
    let fields = json!([{"name": "id", "dataType": "text", "isUnique": true}]);
    shop.post("schemas", json!({"name": "stores", "entityType": "reference", "fields": fields})).await;
    with_notice(&shop).await;
    let write = async || shop.attempt(EDITOR, "POST", "schemas/stores/rows", json!({"id": "north"})).await;
    assert_eq!(write().await.status, 200);
    let node = json!({"id": "p", "type": "set_properties", "phase": 3, "position": 1, "config": {"set": {"a": "1"}}});
    shop.flow(json!([node]), json!({})).await;
    assert_refused(&write().await, 403, "mandatory offer");
}

#[tokio::test(start_paused = true)]
async fn an_editor_cannot_probe_profiles_by_importing_them() {
    let shop = Shop::open().await;
    let line = json!({"customerId": "ann", "addSegments": ["vip"]});
    for (path, body) in [("import/profiles", line.clone()), ("import", json!({"profiles": [line]}))] {
        assert_refused(&shop.attempt(EDITOR, "POST", path, body).await, 403, "customer-reader");
    }
    assert_eq!(shop.attempt(EDITOR, "POST", "import/opt-outs", json!({"customerId": "ann"})).await.status, 200);
}
