//! Sets of any size: their pages, their faults and their schedules.

use proffer_engine::catalog::Role;
use serde_json::{Value, json};

use super::{assert_refused, launch, path, update_a};
use crate::real_cases::Shop;

/// Returns the items of all pages of a list. `url` must have a query.
async fn all_items(shop: &Shop, url: &str) -> Value {
    let mut items = Vec::new();
    let mut next = Some(url.to_owned());
    while let Some(current) = next {
        let page = shop.get(&current).await;
        items.extend(page["items"].as_array().unwrap().iter().cloned());
        next = page["nextCursor"].as_str().map(|cursor| format!("{url}&cursor={cursor}"));
    }
    items.into()
}

#[tokio::test(start_paused = true)]
async fn pages_list_each_item_once_and_never_span_an_edit() {
    let shop = Shop::open().await;
    let set = shop.draft(Role::Editor, json!([launch()[2], launch()[1], launch()[0]])).await;
    let creatives = all_items(&shop, &format!("{}/effects?limit=1&kind=creatives", path(&set))).await;
    assert_eq!(json!([creatives[0]["name"], creatives[1]]), json!(["B web", null]));

    for list in ["effects", "changes"] {
        let url = format!("{}/{list}?limit=2", path(&set));
        assert_eq!(all_items(&shop, &url).await, shop.get(&path(&set)).await[list]);

        let next = format!("{url}&cursor={}", shop.get(&url).await["nextCursor"].as_str().unwrap());
        shop.put(&path(&set), json!({"name": list})).await;
        assert_refused(&shop.by(Role::Viewer, "GET", &next, Value::Null).await, 409, "was edited");

        let malformed = shop.by(Role::Viewer, "GET", &format!("{url}&cursor=2"), Value::Null).await;
        assert_eq!(malformed.pointers(), ["/query/cursor"]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_refused_set_lists_the_faults_of_all_its_changes() {
    let shop = Shop::open().await;
    let changes = json!([
        {"kind": "offers", "id": "A", "set": {"priority": 101}},
        {"kind": "offers", "set": {"name": "Valid"}},
        {"kind": "offers", "id": "nobody", "set": {"priority": 1}},
        {"kind": "coupons", "set": {}},
    ]);
    let reply = shop.by(Role::Editor, "POST", "change-sets", json!({"name": "Bad", "changes": changes})).await;
    assert_eq!(reply.pointers(), ["/changes/0/set/priority", "/changes/2/id", "/changes/3/kind"]);
}

#[tokio::test(start_paused = true)]
async fn a_set_may_have_the_body_of_a_bulk_call() {
    let shop = Shop::open().await;
    let body = format!("{}{}", json!({"name": "Padded", "changes": launch()}), " ".repeat(1 << 20));
    assert_eq!(shop.node.call_as(Role::Drafter, "POST", "/api/v1/change-sets", &body).await.status, 201);
}

#[tokio::test(start_paused = true)]
async fn a_long_set_is_summarized_and_named_by_the_writes_that_doom_it() {
    let shop = Shop::open().await;
    shop.put("offers/a", json!({"priority": 20})).await;
    let new = (0..1_000).map(|number| json!({"kind": "offers", "set": {"name": format!("O{number}")}}));
    let set = shop.draft(Role::Editor, new.chain([update_a(json!({"priority": 40}))[0].clone()]).collect()).await;
    assert_eq!(set["summary"], json!([{"kind": "offers", "created": 1_000, "updated": 1, "deleted": 0}]));
    assert_eq!(json!([set["changeCount"], set["effectCount"], set["changes"]]), json!([1_001, 1_001, null]));
    assert_eq!(set["effects"].as_array().unwrap().len(), 100);

    shop.act(Role::Editor, &set, "publish", json!({"at": "2026-06-05"})).await;
    for (patch, dooms) in
        [(json!({"shortDesc": "Edited"}), false), (json!({"priority": 30}), true), (json!({"priority": 20}), false)]
    {
        let offer = shop.put("offers/a", patch).await;
        assert_eq!(offer["warnings"].to_string().contains(set["id"].as_str().unwrap()), dooms, "{offer}");
    }

    shop.post("offers", json!({"name": "O7"})).await;
    assert!(shop.get(&path(&set)).await["problem"].as_str().unwrap().contains("takes its name"));
}
