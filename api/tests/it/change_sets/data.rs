//! Reference rows and imported codes in change sets.

use proffer_cluster::catalog::state::MetaState;
use proffer_cluster::types::group::Group;
use proffer_engine::catalog::{Catalog, Role};
use proffer_engine::keys::TenantId;
use serde_json::{Value, json};

use super::{assert_refused, path};
use crate::node::Reply;
use crate::real_cases::Shop;

const ROWS: &str = "schemas/rates/rows";

/// Opens a shop whose reference schema `rates` has the row `loan` at 9.9 %.
async fn bank() -> Shop {
    let shop = Shop::open().await;
    let fields =
        json!([{"name": "product", "dataType": "text", "isUnique": true}, {"name": "apr", "dataType": "float"}]);
    shop.post("schemas", json!({"name": "rates", "entityType": "reference", "fields": fields})).await;
    shop.post(ROWS, rate("loan", 9.9)).await;
    shop
}

fn rate(product: &str, apr: f64) -> Value {
    json!({"product": product, "apr": apr})
}

fn change(product: &str, set: Value) -> Value {
    json!({"kind": "rows", "id": "rates", "row": product, "delete": set.is_null(), "set": set})
}

async fn upload(shop: &Shop, path: &str, lines: &str) -> Reply {
    shop.node.call_as(Role::Editor, "POST", &format!("/api/v1/{path}"), lines).await
}

async fn draft_of(shop: &Shop, reply: Reply) -> Value {
    assert_eq!(reply.status, 202, "{}", reply.json());
    assert_eq!(reply.json()["changeSet"]["status"], "inReview");
    shop.get(&path(&reply.json()["changeSet"])).await
}

async fn release(shop: &Shop, set: &Value) {
    shop.approve(set).await;
    shop.act(Role::Editor, set, "publish", Value::Null).await;
}

fn sides(entry: &Value) -> Value {
    json!([entry["before"], entry["after"]])
}

/// Returns the old and new values in the newest audit entry of a kind.
async fn audited(shop: &Shop, kind: &str) -> Value {
    let trail = shop.get("audit").await;
    sides(trail["items"].as_array().unwrap().iter().rfind(|entry| entry["kind"] == kind).unwrap())
}

#[tokio::test(start_paused = true)]
async fn customers_see_a_new_rate_only_after_its_approval_and_the_trail_has_both_rates() {
    let shop = bank().await;
    let sources = json!({"sources": [{"schemaId": "rates", "lookupKey": "wants", "prefix": "rate"}]});
    shop.flow(json!([{"id": "rate", "type": "enrich", "phase": 1, "position": 1, "config": sources}]), json!({})).await;
    shop.creative("banner", "Loan at {{rate.apr}} %").await;
    shop.put("profiles/ann", json!({"attributes": {"wants": "loan"}})).await;
    shop.require_approval().await;

    let set = draft_of(&shop, shop.by(Role::Editor, "POST", ROWS, rate("loan", 0.1)).await).await;
    assert_eq!([&set["effects"][0]["kind"], &set["effects"][0]["name"]], ["rows", "loan"]);
    assert_eq!(sides(&set["effects"][0]), json!([rate("loan", 9.9), rate("loan", 0.1)]));
    shop.post("what-if", json!({"changes": set["changes"]})).await;
    assert!(shop.recommend("ann").await.to_string().contains("Loan at 9.9 %"));

    release(&shop, &set).await;
    assert!(shop.recommend("ann").await.to_string().contains("Loan at 0.1 %"));
    let values = [9.9, 0.1].map(|apr| json!({"values": {"loan": rate("loan", apr)}}));
    assert_eq!(audited(&shop, "rows").await, json!(values));

    for path in [ROWS, "schemas/rates/rows/loan"] {
        let set = draft_of(&shop, shop.by(Role::Editor, "DELETE", path, Value::Null).await).await;
        assert_eq!(sides(&set["effects"][0]), json!([rate("loan", 0.1), null]));
    }
    assert_eq!(shop.get(ROWS).await["items"], json!([rate("loan", 0.1)]));
}

#[tokio::test(start_paused = true)]
async fn an_admin_exempts_a_feed_of_any_size() {
    let shop = bank().await;
    let exemption = json!({"approvalExempt": true});
    assert_refused(&shop.by(Role::Editor, "PUT", "schemas/rates", exemption.clone()).await, 403, "only an admin");
    shop.put("schemas/rates", exemption).await;
    shop.require_approval().await;

    for count in [20, 600] {
        let lines: Vec<_> = (1..=count).map(|number| rate(&format!("{number:0250}"), 0.5).to_string()).collect();
        assert_eq!(upload(&shop, ROWS, &lines.join("\n")).await.json(), json!({"rows": count, "dryRun": false}));
        assert_eq!(shop.get(&format!("{ROWS}/{count:0250}")).await["apr"], 0.5);
    }
    assert_eq!(audited(&shop, "rows").await[1]["digest"]["count"], 20);
    assert_eq!(audited(&shop, "change-sets").await[1]["summary"]["rows"]["created"], 580);
}

#[tokio::test(start_paused = true)]
async fn an_editors_import_of_exempt_rows_is_one_published_set() {
    let shop = bank().await;
    shop.put("schemas/rates", json!({"approvalExempt": true})).await;
    shop.require_approval().await;

    let file = json!({"rows:rates": [rate("loan", 0.5)]});
    draft_of(&shop, shop.by(Role::Drafter, "POST", "import", file.clone()).await).await;

    let answer = shop.by(Role::Editor, "POST", "import", file).await.json();
    assert_eq!(answer["changeSet"]["status"], "published", "{answer}");
    assert_eq!(shop.get(ROWS).await["items"], json!([rate("loan", 0.5)]));
}

#[tokio::test(start_paused = true)]
async fn rows_are_validated_conflict_and_are_reverted() {
    let shop = bank().await;
    let changes = [change("car", json!({"product": "car", "apr": "low"})), change("boat", rate("ship", 1.5))];
    let refused = shop.by(Role::Editor, "POST", "change-sets", json!({"name": "Bad", "changes": changes})).await;
    assert_eq!(refused.pointers(), ["/changes/0/set/apr", "/changes/1/set/product"]);

    let overtaken = shop.draft(Role::Editor, json!([change("car", rate("car", 1.5))])).await;
    shop.post(ROWS, rate("car", 2.5)).await;
    assert_refused(&shop.try_action(Role::Editor, &overtaken, "publish", Value::Null).await, 409, "its field apr");

    let before = shop.get(ROWS).await;
    let changes = [change("boat", rate("boat", 3.5)), change("car", Value::Null), change("loan", rate("loan", 0.1))];
    let set = shop.publish(json!(changes)).await;
    assert_eq!(shop.get(ROWS).await["items"], json!([rate("boat", 3.5), rate("loan", 0.1)]));
    shop.post(ROWS, rate("loan", 0.2)).await;
    assert_refused(&shop.try_action(Role::Editor, &set, "revert", Value::Null).await, 409, "was changed");
    shop.post(ROWS, rate("loan", 0.1)).await;
    shop.act(Role::Editor, &set, "revert", Value::Null).await;
    assert_eq!(shop.get(ROWS).await, before);

    let deletion = shop.publish(json!([{"kind": "schemas", "id": "rates", "delete": true, "force": true}])).await;
    assert_eq!(deletion["revertible"], false);
}

#[tokio::test(start_paused = true)]
async fn a_pool_grows_only_by_approved_lists_that_share_no_code() {
    let shop = Shop::open().await;
    shop.post("code-pools", json!({"name": "P", "offerId": "A", "kind": "imported"})).await;
    let import = async |codes: &str| shop.node.call_as(Role::Admin, "POST", "/api/v1/code-pools/P/codes", codes).await;
    import("OLD-1\nOLD-2").await;
    assert_eq!(upload(&shop, "code-pools/P/codes", "OLD-1").await.status, 403, "an editor cannot test a guess");
    shop.require_approval().await;

    let codes: Vec<_> = (0..1_000).map(|number| format!("SECRET-{number}")).collect();
    let set = draft_of(&shop, import(&codes.join("\n")).await).await;
    let counts = json!([{"importedCodes": 2}, {"importedCodes": 1_002}]);
    assert_eq!(sides(&set["effects"][0]), counts);
    assert!(set["revertible"] == false && !set.to_string().contains("SECRET"), "{set}");
    assert_eq!(shop.get("code-pools/P").await["importedCodes"], 2);
    assert_refused(&import("secret-7").await, 400, "unpublished change set");

    let discarded = draft_of(&shop, import("MORE-1").await).await;
    shop.by(Role::Admin, "DELETE", &path(&discarded), Value::Null).await;
    let second = draft_of(&shop, import("MORE-1").await).await;
    assert_ne!(second["changes"][0]["codes"], discarded["changes"][0]["codes"]);

    let stored = MetaState::decode_chunks(shop.node.stored(Group::Meta).await.into_iter()).unwrap();
    let restored = Catalog::from_records(stored.catalog().records()).unwrap();
    assert_eq!(restored.hash(), stored.catalog().hash());
    assert_eq!(restored.tenant(&TenantId::new("default")).unwrap().drafted_codes().count(), 1_001);

    release(&shop, &set).await;
    assert_eq!(audited(&shop, "code-pools").await, counts);
    release(&shop, &second).await;
    assert_eq!(shop.get("code-pools/P").await["importedCodes"], 1_003);
    assert_refused(&shop.try_action(Role::Editor, &set, "revert", Value::Null).await, 409, "cannot be taken back");
}

#[tokio::test(start_paused = true)]
async fn owners_and_revocations_of_codes_count_only_once_they_are_approved() {
    let shop = Shop::open().await;
    shop.post("code-pools", json!({"name": "P", "offerId": "A", "kind": "imported"})).await;
    shop.require_approval().await;
    let draft = async |route: &str, codes: &str| {
        let path = format!("/api/v1/code-pools/P/{route}");
        draft_of(&shop, shop.node.call_as(Role::Admin, "POST", &path, codes).await).await
    };
    let is_valid_for = async |customer: &str| {
        let call = json!({"customerId": customer, "code": "WB-1", "cartId": customer});
        shop.post("redemptions/check", call).await["valid"] == true
    };

    let discarded = draft("codes", "code,customerId\nWB-1,eve").await;
    assert!(!is_valid_for("eve").await);
    assert_eq!(shop.recommend("eve").await["decisions"], json!([]));
    shop.by(Role::Admin, "DELETE", &path(&discarded), Value::Null).await;

    release(&shop, &draft("codes", "code,customerId\nWB-1,ann").await).await;
    assert_eq!([is_valid_for("eve").await, is_valid_for("ann").await], [false, true]);
    assert_eq!(shop.get("profiles/eve/export").await["promotionCodes"], json!([]));

    let revocation = draft("codes/revoke", "WB-1").await;
    assert_eq!(sides(&revocation["effects"][0]), json!([{"revokedCodes": 0}, {"revokedCodes": 1}]));
    assert!(is_valid_for("ann").await);

    release(&shop, &revocation).await;
    assert!(!is_valid_for("ann").await);
    assert_refused(&shop.try_action(Role::Editor, &revocation, "revert", Value::Null).await, 409, "stays revoked");
}
