//! The law "Person" of docs/adr/0079: all ids of a person act alike, and only an opt-in lifts an opt-out.

use serde_json::{Value, json};

use super::{NOTHING, Shop, names};

async fn status(shop: &Shop, method: &str, path: &str, body: Value) -> u16 {
    let body = if body.is_null() { String::new() } else { body.to_string() };
    shop.node.call(method, &format!("/api/v1/{path}"), &body).await.status.as_u16()
}

async fn merge(shop: &Shop, from: &str, into: &str) -> u16 {
    status(shop, "POST", &format!("profiles/{into}/merge"), json!({"from": from})).await
}

async fn opt_out(shop: &Shop, id: &str) {
    shop.call("PATCH", &format!("profiles/{id}/preferences"), json!({"optOut": [{"scope": "all"}]})).await;
}

#[tokio::test(start_paused = true)]
async fn an_erased_person_who_returns_under_any_id_is_still_opted_out() {
    let shop = Shop::open().await;
    shop.put("profiles/old", json!({"attributes": {"email": "ann@example.com"}})).await;
    for id in ["old", "older", "visitor:web:v"] {
        assert_eq!(merge(&shop, id, "ann").await, 200);
    }
    opt_out(&shop, "ann").await;

    assert_eq!(status(&shop, "DELETE", "profiles/visitor:web:v", Value::Null).await, 409);
    assert_eq!(status(&shop, "DELETE", "profiles/old", Value::Null).await, 204);
    assert_eq!(names(&shop.simulate("visitor:web:v").await), ["A"]);

    for id in ["ann", "old", "older"] {
        assert_eq!(status(&shop, "GET", &format!("profiles/{id}"), Value::Null).await, 404);
        assert_eq!(names(&shop.simulate(id).await), NOTHING);

        shop.report("respond", json!({"customerId": id, "offerId": "A", "outcome": "conversion"})).await;
        assert_eq!(shop.get(&format!("profiles/{id}")).await["attributes"], json!({}));
        assert_eq!(names(&shop.recommend(id).await), NOTHING);
    }
}
