//! The setting `requireApproval`, and the rights of authors.

use proffer_api::server::routes::routes;
use proffer_engine::catalog::{EntityKind, Role};
use serde_json::{Value, json};

use super::{assert_refused, launch, path, update_a};
use crate::real_cases::Shop;

impl Shop {
    pub(super) async fn require_approval(&self) {
        self.put("settings", json!({"requireApproval": true})).await;
    }

    pub(super) async fn approve(&self, set: &Value) -> Value {
        self.act(Role::Approver, set, "approve", json!({"hash": set["hash"]})).await
    }

    /// Returns the settings and all entities.
    async fn authored(&self) -> Vec<Value> {
        let mut all = vec![self.get("settings").await, self.get("categories/Loans/sub-categories").await];
        for kind in EntityKind::ALL.iter().filter(|kind| **kind != EntityKind::SubCategory) {
            all.push(self.get(kind.as_str()).await);
        }
        all
    }
}

#[tokio::test(start_paused = true)]
async fn no_writing_route_changes_the_catalog_without_approval() {
    let shop = Shop::open().await;
    let draft =
        json!({"version": 2, "nodes": [{"id": "all", "type": "inventory", "phase": 1, "position": 0, "config": {}}]});
    let name = json!({"id": "x", "name": "x"});
    let with = |members: Value| {
        json!([Value::from_iter(
            name.as_object().unwrap().clone().into_iter().chain(members.as_object().unwrap().clone())
        )])
    };
    shop.activity().await;
    shop.import(json!({
        "categories": [{"id": "x", "name": "Loans"}], "channels": [name], "offers": [name], "collections": [name],
        "sub-categories": with(json!({"categoryId": "x"})), "placements": with(json!({"channelId": "x"})),
        "creatives": with(json!({"offerId": "A", "channelId": "web"})),
        "activities": with(json!({"placementId": "Top", "collectionId": "All", "fallbackOfferId": "F"})),
        "qualification-rules": with(json!({"ruleType": "expression", "config": {"expression": "customer.age > 17"}})),
        "contact-policies": with(json!({"ruleType": "customer_total_cap", "config": {"maxTotal": 3, "periodType": "daily"}})),
        "schemas": with(json!({"fields": [{"name": "code", "dataType": "varchar", "isUnique": true}]})),
        "decision-flows": with(json!({"key": "x", "draftConfig": draft})),
        "guardrails": with(json!({"expression": "customer.age > 17"})),
        "behavioral-metrics": with(json!({"events": ["visit"]})),
        "algorithm-models": with(json!({"modelType": "thompson_bandit", "config": {}})),
        "sites": with(json!({"kind": "proffer", "siteKey": "x"})),
        "code-pools": with(json!({"offerId": "x", "kind": "imported"})),
    }))
    .await;
    shop.post("decision-flows/x/publish", json!({})).await;
    shop.require_approval().await;
    let before = shop.authored().await;

    let mut others = Vec::new();
    for route in routes().iter().filter(|route| route.writes_catalog && route.path.starts_with("/api/v1/")) {
        let path = route.path["/api/v1/".len()..].replace("{kind}", "offers");
        let path =
            path.split('/').map(|part| if part.starts_with('{') { "x" } else { part }).collect::<Vec<_>>().join("/");
        let (query, body) = match (route.method, path.as_str()) {
            ("DELETE", _) if route.contract.needs == ["id"] => ("?id=x&force=true", Value::Null),
            ("DELETE", _) => ("", Value::Null),
            (_, "import") => ("", json!({"offers": [{"name": "New"}]})),
            (_, "settings") => ("", json!({"maxSlots": 3, "requireApproval": false})),
            (_, "decision-flows/publish") => ("", json!({"id": "x"})),
            (_, "decision-flows/x/rollback") => ("", json!({"version": 1})),
            ("POST", _) => ("", json!({"name": "New"})),
            _ => ("", json!({"id": "x", "name": "New", "emergencyExcluded": true})),
        };
        let reply = match path.as_str() {
            "import/offers" => shop.node.call("POST", "/api/v1/import/offers", &body.to_string()).await,
            _ => shop.by(Role::Admin, route.method, &format!("{path}{query}"), body).await,
        };
        if path.starts_with("import") {
            assert_eq!((reply.status.as_u16(), &reply.json()["changeSet"]["status"]), (202, &json!("inReview")));
        } else if reply.status != 403 || !reply.json().to_string().contains("requires approval") {
            others.push(format!("{} {path}: {}", route.method, reply.status));
        }
    }
    // A model file changes no decision until a model names it. Rows and codes leave drafts: see `data`.
    others.retain(|other| {
        !["change-sets", "api-keys", "model-files", "schemas/x/rows", "code-pools/x/codes"]
            .iter()
            .any(|exempt| other.contains(exempt))
    });
    assert_eq!(others, [""; 0]);
    assert_eq!(shop.authored().await, before);
    // Dry runs still work.
    shop.post("what-if", json!({"changes": launch()})).await;
    shop.post("import?dryRun", json!({"offers": [{"name": "New"}]})).await;
}

#[tokio::test(start_paused = true)]
async fn an_approval_comes_from_another_person_and_does_not_outlive_an_edit() {
    let shop = Shop::open().await;
    shop.require_approval().await;
    let set = shop.draft(Role::Drafter, launch()).await;
    let publish = async || shop.try_action(Role::Editor, &set, "publish", Value::Null).await;
    assert_refused(&publish().await, 409, "needs an approval");
    assert_eq!(shop.act(Role::Drafter, &set, "submit", Value::Null).await["status"], "inReview");
    assert_eq!(shop.try_action(Role::Editor, &set, "approve", json!({"hash": set["hash"]})).await.status, 403);
    assert_eq!(shop.approve(&set).await["status"], "approved");

    let edited = shop.put(&path(&set), json!({"changes": update_a(json!({"priority": 1}))})).await;
    assert_eq!([&edited["status"], &edited["authors"]], [&json!("draft"), &json!(["drafter", "admin"])]);
    assert_refused(&publish().await, 409, "needs an approval");
    assert_refused(&shop.try_action(Role::Approver, &set, "approve", json!({"hash": set["hash"]})).await, 409, "hash");
    assert_refused(
        &shop.try_action(Role::Admin, &set, "approve", json!({"hash": edited["hash"]})).await,
        403,
        "author",
    );

    shop.approve(&edited).await;
    assert_eq!(shop.act(Role::Approver, &set, "reject", json!({"comment": "Too low"})).await["comment"], "Too low");
    assert_refused(&publish().await, 409, "needs an approval");
    shop.approve(&edited).await;
    assert_eq!(publish().await.status, 200);
    let trail = shop.get("audit").await;
    let last = trail["items"].as_array().unwrap().last().unwrap();
    assert_eq!(
        [&last["action"], &last["after"]["hash"], &last["after"]["approvedBy"]],
        [&json!("publish"), &edited["hash"], &json!("approver")]
    );
}

#[tokio::test(start_paused = true)]
async fn a_stolen_keys_approval_ends_with_its_rotation_and_its_draft_with_its_revocation() {
    let shop = Shop::open().await;
    shop.require_approval().await;
    let set = shop.draft(Role::Drafter, launch()).await;
    shop.approve(&set).await;
    shop.travel_to("2026-06-01T13:00:00Z");
    shop.post("api-keys/key_approver/rotate", json!({})).await;
    assert_refused(&shop.try_action(Role::Editor, &set, "publish", Value::Null).await, 409, "rotated");
    shop.act(Role::Admin, &set, "approve", json!({"hash": set["hash"]})).await;
    shop.node.revoke(Role::Drafter).await;
    assert_refused(&shop.try_action(Role::Editor, &set, "publish", Value::Null).await, 403, "key_drafter was revoked");
}

#[tokio::test(start_paused = true)]
async fn an_admin_lends_no_rights_to_the_set_of_an_editor() {
    let shop = Shop::open().await;
    let notice = json!({"mandatory": true, "mandatoryReason": "law", "mandatoryApprovedBy": "jane", "mandatoryExpiresAt": "2026-07-01T00:00:00Z"});
    for changes in [
        update_a(notice),
        json!([{"kind": "sites", "set": {"name": "Shop", "kind": "proffer", "siteKey": "shop"}}]),
        json!([{"kind": "settings", "set": {"maxSlots": 3}}]),
    ] {
        let set = shop.draft(Role::Editor, changes.clone()).await;
        assert!(set["warnings"][0].as_str().unwrap().contains("lack permission"), "{set}");
        shop.put(&path(&set), json!({"name": "Touched by an admin"})).await;
        assert_refused(&shop.try_action(Role::Admin, &set, "publish", Value::Null).await, 403, "admin");

        let set = shop.draft(Role::Admin, changes).await;
        assert_refused(&shop.try_action(Role::Editor, &set, "publish", Value::Null).await, 403, "admin");
        shop.approve(&set).await;
        shop.act(Role::Editor, &set, "publish", Value::Null).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_set_cannot_take_the_site_key_of_another_tenant() {
    let shop = Shop::open().await;
    let site = json!({"name": "Shop", "kind": "proffer", "siteKey": "shop"});
    let set = shop.draft(Role::Admin, json!([{"kind": "sites", "set": site}])).await;
    assert_eq!(shop.attempt(&shop.neighbor().await, "POST", "sites", site).await.status, 201);
    assert_refused(&shop.try_action(Role::Admin, &set, "publish", Value::Null).await, 409, "siteKey");
}

#[tokio::test(start_paused = true)]
async fn exclusions_and_revocations_never_wait_and_lifting_them_does() {
    let shop = Shop::open().await;
    shop.post("sites", json!({"name": "Shop", "kind": "proffer", "siteKey": "shop", "trustClaimedIds": true})).await;
    shop.require_approval().await;
    let mut whole = shop.get("offers/a").await;
    whole["emergencyExcluded"] = json!(true);
    assert_eq!(shop.by(Role::Editor, "PUT", "offers/a", whole).await.json()["emergencyExcluded"], true);
    let site = shop.put("sites/Shop", json!({"tokenVersion": 1, "trustClaimedIds": false})).await;
    assert_eq!([&site["tokenVersion"], &site["trustClaimedIds"]], [&json!(1), &json!(false)]);
    for (path, lifting) in
        [("offers/a", json!({"emergencyExcluded": false})), ("sites/Shop", json!({"trustClaimedIds": true}))]
    {
        assert_refused(&shop.by(Role::Admin, "PUT", path, lifting).await, 403, "requires approval");
    }

    // A second exclusion stops an approved lifting.
    let lifting = shop.approve(&shop.draft(Role::Editor, update_a(json!({"emergencyExcluded": false}))).await).await;
    shop.put("offers/a", json!({"emergencyExcluded": true})).await;
    assert_eq!(shop.try_action(Role::Editor, &lifting, "publish", Value::Null).await.status, 409);
    let lifting = shop.approve(&shop.draft(Role::Editor, update_a(json!({"emergencyExcluded": false}))).await).await;
    shop.act(Role::Editor, &lifting, "publish", Value::Null).await;
    assert_eq!(shop.get("offers/a").await["emergencyExcluded"], false);
}

#[tokio::test(start_paused = true)]
async fn only_an_admin_switches_approval_and_it_covers_earlier_schedules() {
    let shop = Shop::open().await;
    let set = shop.draft(Role::Editor, launch()).await;
    shop.act(Role::Editor, &set, "publish", json!({"at": "2026-06-02"})).await;
    shop.require_approval().await;
    shop.travel_to("2026-06-02T00:00:00Z");
    assert_eq!(
        shop.after_schedule(&set).await["problem"],
        "the change set needs an approval; ask an approver who is not one of its authors"
    );

    assert_eq!(shop.by(Role::Editor, "PUT", "settings", json!({"requireApproval": false})).await.status, 403);
    shop.put("settings", json!({"requireApproval": false})).await;
    let trail = shop.get("audit").await;
    assert_eq!(trail["items"].as_array().unwrap().last().unwrap()["after"]["requireApproval"], false);
}

#[tokio::test(start_paused = true)]
async fn an_approver_is_told_of_a_misspelled_attribute_and_of_a_conflict() {
    let shop = Shop::open().await;
    shop.put("profiles/ann", json!({"attributes": {"tier": "gold"}})).await;
    let guardrail = json!({"kind": "guardrails", "set": {"name": "Gold", "expression": "customer.teir == \"gold\""}});
    let set = shop.draft(Role::Drafter, json!([guardrail, update_a(json!({"priority": 1}))[0]])).await;
    let read = async || shop.by(Role::Approver, "GET", &path(&set), Value::Null).await.json();
    assert!(read().await["warnings"].to_string().contains("teir"));
    shop.put("offers/a", json!({"priority": 2})).await;
    assert!(read().await["problem"].as_str().unwrap().contains(r#"the offer "A""#));
    assert_eq!(shop.try_action(Role::Approver, &set, "approve", json!({"hash": set["hash"]})).await.status, 409);
}

#[tokio::test(start_paused = true)]
async fn an_import_that_needs_approval_leaves_a_draft_and_counts_the_customer_data_that_must_wait() {
    let shop = Shop::open().await;
    shop.require_approval().await;
    let body = json!({"profiles": [{"customerId": "new", "attributes": {"a": 1}}], "offers": [{"name": "C"}],
        "history": [{"customerId": "new", "offerId": "C", "outcome": "impression", "channel": "web",
            "timestamp": "2026-05-31T12:00:00Z"}]});
    let tried = shop.by(Role::Admin, "POST", "import?dryRun=true", body.clone()).await.json();
    let refused = tried["kinds"].as_array().unwrap().iter().filter(|kind| kind["needsApproval"] == true);
    assert_eq!(refused.map(|kind| &kind["kind"]).collect::<Vec<_>>(), ["offers"]);
    assert_refused(&shop.by(Role::Drafter, "POST", "import", body.clone()).await, 403, "customer data");

    let reply = shop.by(Role::Admin, "POST", "import", body).await;
    assert_eq!((reply.status.as_u16(), &reply.json()["kinds"][2]["notWritten"]), (202, &json!(1)));
    assert_eq!(shop.by(Role::Admin, "GET", "profiles/new", Value::Null).await.status, 200);
    assert_eq!(shop.by(Role::Admin, "GET", "offers/C", Value::Null).await.status, 404);
}

#[tokio::test(start_paused = true)]
async fn an_editors_import_that_only_excludes_needs_no_approval() {
    let shop = Shop::open().await;
    shop.require_approval().await;
    for (role, name, is_applied) in
        [(Role::Drafter, "A", false), (Role::Editor, "New", false), (Role::Editor, "A", true)]
    {
        let body = json!({"offers": [{"id": "a", "name": name, "emergencyExcluded": true}]});
        let answer = shop.by(role, "POST", "import", body).await.json().to_string();
        assert_eq!(answer.contains("NOT IN FORCE"), !is_applied, "{answer}");
        assert_eq!(shop.get("offers/a").await["emergencyExcluded"], is_applied);
    }
}
