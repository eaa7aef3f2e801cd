//! Customers whose facts arrive over several routes: pages, servers and checkouts (docs/adr/0079).

use super::*;
use crate::decision_log::records;
use crate::ledger::labels_of;
use crate::sites::name;

async fn post(shop: &Shop, path: &str, body: Value) -> Value {
    shop.node.ok("POST", &format!("/api/v1/{path}"), &body.to_string()).await
}

/// Returns these columns of the tenant's report.
async fn report<const N: usize>(shop: &Shop, names: [&str; N]) -> [Value; N] {
    let report = shop.node.ok("GET", "/api/v1/reports", "").await;
    names.map(|name| report["items"][0][name].clone())
}

/// Returns the customers to whom a batch proposes Bike, in order.
async fn mailed(shop: &Shop) -> Vec<String> {
    let reply = shop.node.call("POST", "/api/v1/batch-decisions", r#"{"request": {"channel": "web"}}"#).await;
    let lines = serde_json::Deserializer::from_slice(&reply.bytes).into_iter::<Value>().map(Result::unwrap);
    let served = lines.filter(|line| line["answer"]["decisions"][0]["offerName"] == "Bike");

    let mut customers: Vec<_> = served.map(|line| line["customerId"].as_str().unwrap().to_owned()).collect();
    customers.sort();
    customers
}

fn promotion(user: &str, event: &str) -> Value {
    track(user, event, json!({"promotion_id": "Bike"}))
}

fn anns_order() -> Value {
    track("ann", "Order Completed", json!({"order_id": "1", "total": 80, "promotion_id": "Bike"}))
}

#[tokio::test(start_paused = true)]
async fn a_refund_lowers_the_order_of_the_next_batch() {
    let shop = Shop::tracking(json!([])).await;
    for message in [track("ann", "Order Refunded", json!({"order_id": "1", "total": 30})), anns_order()] {
        assert_eq!(shop.as_server(&[message]).await, ALL_ACCEPTED);
    }

    assert_eq!(shop.profile("ann").await["metrics"]["spent"], 50);
    assert_eq!(report(&shop, ["conversions", "refunds", "revenue"]).await, [1, 1, 50]);
}

#[tokio::test(start_paused = true)]
async fn a_promotion_that_is_clicked_before_it_is_viewed_costs_one_impression() {
    let shop = Shop::tracking(json!([])).await;
    shop.node.ok("PUT", "/api/v1/offers/Bike", r#"{"budget": {"maxDailyBudget": 100, "costPerAction": 1}}"#).await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(shop.recommends("ann").await, "Bike");

    for event in ["Promotion Clicked", "Promotion Viewed"] {
        assert_eq!(shop.as_server(&[promotion("ann", event)]).await, ALL_ACCEPTED);
    }
    assert_eq!(report(&shop, ["impressions", "clicks", "spend"]).await, [1, 1, 1]);
}

#[tokio::test(start_paused = true)]
async fn neither_an_old_token_nor_a_repeated_order_gets_an_erased_customer_a_mailing() {
    let shop = Shop::tracking(json!([])).await;
    let token = shop.token("Web", json!({})).await;
    shop.as_server(&[anns_order(), identify("ben", 0, json!({}))]).await;
    shop.node.ok("PATCH", "/api/v1/profiles/ann/preferences", r#"{"optOut": [{"scope": "all"}]}"#).await;
    shop.node.ok("DELETE", "/api/v1/profiles/ann", "").await;
    shop.node.clock.advance(Duration::from_secs(60));

    assert_eq!(shop.hero(json!({"customer": token})).await, Value::Null);
    shop.as_server(&[anns_order()]).await;

    assert_eq!(mailed(&shop).await, ["ben"]);
    assert_eq!(shop.profile("ann").await["status"], 404);
    assert_eq!(report(&shop, ["conversions", "revenue"]).await, [1, 80]);
}

#[tokio::test(start_paused = true)]
async fn an_order_with_a_generated_code_as_its_coupon_converts_the_redeemed_offer() {
    let shop = Shop::tracking(json!([])).await;
    post(&shop, "code-pools", json!({"name": "P", "offerId": "Bike", "kind": "generated"})).await;
    let answer = post(&shop, "recommend", json!({"customerId": "ann", "channel": "web"})).await;
    let code = &answer["decisions"][0]["promotion"]["code"];

    post(&shop, "redemptions/redeem", json!({"customerId": "ann", "code": code, "cartId": "1", "orderId": "1"})).await;
    shop.as_server(&[track("ann", "Order Completed", json!({"order_id": "1", "total": 80, "coupon": code}))]).await;

    assert_eq!(report(&shop, ["redemptions", "conversions", "revenue"]).await, [1, 1, 80]);
}

#[tokio::test(start_paused = true)]
async fn a_servers_order_converts_and_ends_the_offer_that_the_only_site_has_shown_to_its_visitor() {
    let shop = Shop::tracking(json!([])).await;
    for site in ["Alloy", "Kevel"] {
        shop.node.ok("DELETE", &format!("/api/v1/sites/{site}"), "").await;
    }
    post(&shop, "behavioral-metrics", json!({"name": "orders", "events": ["Order Completed"]})).await;
    let rule = json!({"name": "New", "ruleType": "expression", "config": {"expression": "metric.orders == 0"}});
    post(&shop, "qualification-rules", rule).await;

    let anonymous = json!({"userId": null, "anonymousId": "abc"});
    assert_eq!(name(&shop.hero(json!({"visitor": "abc"})).await), "Bike");
    assert_eq!(shop.as_page(&[with(promotion("", "Promotion Viewed"), &anonymous)]).await, ALL_ACCEPTED);

    let order = track("", "Order Completed", json!({"order_id": "1", "total": 80, "products": [{"sku": "Bike"}]}));
    assert_eq!(shop.as_server(&[with(order, &anonymous)]).await, ALL_ACCEPTED);

    assert_eq!(report(&shop, ["conversions", "revenue"]).await, [1, 80]);
    assert_eq!(name(&shop.hero(json!({"visitor": "abc"})).await), "Hello");
    assert_eq!(shop.profile("abc").await["status"], 404);
}

#[tokio::test(start_paused = true)]
async fn the_clicks_that_pages_track_label_their_decisions() {
    let shop = Shop::tracking(json!([{"scope": "profile", "limit": 9}])).await;
    for number in 0..6 {
        let customer = format!("c{number}");
        assert_eq!(shop.recommends(&customer).await, "Bike");

        let token = shop.token("Web", json!({"customerId": customer})).await;
        for event in &["Promotion Viewed", "Promotion Clicked"][..=number % 2] {
            assert_eq!(shop.as_page(&[promotion(&token, event)]).await, ALL_ACCEPTED);
        }
    }

    let outcomes = records(&shop.node, "outcome").await;
    let mut decisions = records(&shop.node, "proposition").await;
    decisions.sort_by_key(|record| record["customerId"].to_string());

    let clicked: Vec<_> = decisions.iter().map(|decision| labels_of(decision, &outcomes).contains("click")).collect();
    assert_eq!(clicked, [false, true, false, true, false, true]);
    assert_eq!(report(&shop, ["impressions", "clicks"]).await, [6, 3]);
}

#[tokio::test(start_paused = true)]
async fn an_imported_customer_without_attributes_is_in_the_audience_and_in_the_batch() {
    let shop = Shop::plain().await;
    post(&shop, "import", json!({"profiles": [{"customerId": "ben", "attributes": {}}]})).await;

    assert_eq!(post(&shop, "audience-count", json!({"rules": []})).await["count"], 2);
    assert_eq!(mailed(&shop).await, ["ann", "ben"]);
}

#[tokio::test(start_paused = true)]
async fn a_token_cannot_erase_a_second_time_to_redeem_a_once_only_code_again() {
    let shop = Shop::tracking(json!([{"scope": "profile", "limit": 1, "countOn": "redemption"}])).await;
    post(&shop, "code-pools", json!({"name": "P", "offerId": "Bike", "kind": "shared", "code": "ONCE"})).await;
    let forget = format!("/udb/23?userKey={}", shop.token("Kevel", json!({"profileAccess": true})).await);

    // The first erasure is the customer's right, and resets the cap.
    for (order, is_valid, status) in [("1", true, 204), ("2", true, 404), ("3", false, 404)] {
        shop.node.clock.advance(Duration::from_secs(60));
        let checkout = json!({"customerId": "ann", "code": "ONCE", "cartId": order, "orderId": order});
        assert_eq!(post(&shop, "redemptions/redeem", checkout).await["valid"], is_valid, "{order}");
        assert_eq!(browse(&shop.node, "DELETE", &forget, &[], &Value::Null).await.status, status, "{order}");
    }
    assert_eq!(report(&shop, ["redemptions"]).await, [2]);
}
