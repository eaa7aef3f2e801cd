//! Each real purchase counts in reports and experiments, until an admin drops its source's day.

use super::sources::order;
use super::*;

impl Shop {
    /// Starts a shop whose decisions enroll everybody as treated.
    async fn experimenting() -> Shop {
        let shop = Shop::tracking(json!([])).await;
        shop.set("settings", json!({"globalHoldout": {"percent": 0}})).await;
        shop
    }

    async fn set(&self, path: &str, body: Value) {
        self.node.ok("PUT", &format!("/api/v1/{path}?wait=all"), &body.to_string()).await;
    }

    /// Returns the number of treated customers who have converted, and their revenue.
    async fn converted(&self) -> [Value; 2] {
        let results = self.node.ok("GET", "/api/v1/experiments/global-holdout/results?outcome=conversion", "").await;
        ["converted", "revenue"].map(|name| results["arms"]["treatment"][name].clone())
    }
}

#[tokio::test(start_paused = true)]
async fn each_order_of_a_page_counts_once_and_a_flood_is_shown_as_ignored() {
    let shop = Shop::experimenting().await;
    shop.show_bike(json!({"visitor": "eve"})).await;

    let without_id = || track("eve", "Order Completed", json!({"total": 5, "promotion_id": "Bike"}));
    let orders = [order("eve", "1", 80), order("eve", "2", 15), order("eve", "1", 80), without_id(), without_id()];
    assert_eq!(shop.as_page(&orders).await, ALL_ACCEPTED);
    assert_eq!(shop.rows("", &["conversions", "revenue"]).await, json!([[3, 100]]));
    assert_eq!(shop.converted().await, [1, 100]);

    let flood: Vec<_> = (10..20).map(|id| order("eve", &id.to_string(), 100)).collect();
    assert_eq!(shop.as_page(&flood).await.len(), 3);
    assert_eq!(shop.rows("", &["ignoredValue"]).await[0][0]["ordersPerDay"], 300);
    assert_eq!(shop.converted().await, [1, 800]);

    shop.node.clock.advance(Duration::from_hours(24));
    assert_eq!(shop.as_page(&[order("eve", "3", 1)]).await, ALL_ACCEPTED);
    assert_eq!(shop.rows("", &["conversions", "revenue"]).await, json!([[11, 801]]));
}

#[tokio::test(start_paused = true)]
async fn a_shops_own_purchase_event_converts_if_the_settings_list_it() {
    let shop = Shop::experimenting().await;
    let send = async |event: &str, id: u32, total: u32| {
        let properties = json!({"order_id": id, "total": total, "products": [{"sku": "Bike"}]});
        assert_eq!(shop.as_server(&[track("bob", event, properties)]).await, ALL_ACCEPTED);
    };
    shop.recommends("bob").await;

    shop.set("settings", json!({"purchaseEvents": ["Cart Paid"]})).await;
    send("Checkout Started", 1, 120).await;
    assert_eq!(shop.converted().await, [0, 0]);

    send("Cart Paid", 1, 80).await;
    send("Cart Paid", 1, 80).await;
    assert_eq!(shop.converted().await, [1, 80]);
    assert_eq!(shop.rows("", &["conversions", "revenue"]).await, json!([[1, 80]]));
}

#[tokio::test(start_paused = true)]
async fn a_pages_order_counts_in_the_experiment_that_a_merge_finds() {
    let shop = Shop::experimenting().await;
    shop.recommends("bob").await;
    assert_eq!(shop.as_page(&[visitors_order("eve")]).await, ALL_ACCEPTED);

    shop.node.ok("POST", "/api/v1/profiles/bob/merge", r#"{"from": "visitor:web:eve"}"#).await;
    assert_eq!(shop.converted().await, [1, 80]);
}

#[tokio::test(start_paused = true)]
async fn a_dropped_day_leaves_an_experiment_even_after_its_visitor_has_expired() {
    for (is_confirmed, trusted) in [(true, 3), (false, 1)] {
        let shop = Shop::experimenting().await;
        shop.show_bike(json!({"visitor": "eve"})).await;
        shop.as_page(&[order("eve", "real", 1)]).await;

        shop.node.clock.advance(Duration::from_hours(24));
        shop.as_page(&[order("eve", "forged", 100), order("eve", "confirmed", 2)]).await;
        if is_confirmed {
            shop.as_server(&[order("visitor:web:eve", "confirmed", 2)]).await;
        }

        let check = async || {
            for (days, revenue) in [(json!([{"from": "2026-06-02", "to": "2026-06-02"}]), trusted), (json!([]), 103)] {
                shop.set("sites/Web", json!({"droppedReports": days})).await;
                assert_eq!(shop.converted().await, [1, revenue]);
            }
        };
        check().await;

        shop.node.clock.advance(Duration::from_hours(24 * 200));
        tokio::time::sleep(Duration::from_secs(30)).await;
        let export = shop.node.call("GET", "/api/v1/profiles/visitor:web:eve/export", "").await.json();
        assert!(export["experiments"][0].is_object(), "an order keeps its visitor enrolled");
        check().await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_export_gives_a_pages_total_in_the_currency_that_the_server_reported() {
    let shop = Shop::tracking(json!([])).await;
    shop.set("settings", json!({"reportingCurrency": "EUR", "exchangeRates": {"USD": 0.5}})).await;
    let token = shop.token("Web", json!({})).await;
    let total = |total: u32, currency: &str| json!({"order_id": 7, "total": total, "currency": currency});
    assert_eq!(shop.as_page(&[track(&token, "Order Completed", total(1, "USD"))]).await, ALL_ACCEPTED);
    assert_eq!(shop.as_server(&[track("ann", "purchase", total(100, "EUR"))]).await, ALL_ACCEPTED);

    let mut page = shop.node.ok("GET", "/api/v1/profiles?history=true", "").await;
    while page["items"][0].is_null() {
        let path = format!("/api/v1/profiles?history=true&cursor={}", page["nextCursor"].as_str().unwrap());
        page = shop.node.ok("GET", &path, "").await;
    }
    let amounts =
        page["items"][0]["history"].as_array().unwrap().iter().map(|line| json!([line["value"], line["currency"]]));
    assert_eq!(Value::from_iter(amounts), json!([[0.5, "EUR"], [100, "EUR"]]));
}

#[tokio::test(start_paused = true)]
async fn sign_ins_bring_a_customer_no_more_orders_than_pages_may_report() {
    let shop = Shop::tracking(json!([])).await;
    let token = shop.token("Web", json!({})).await;

    for visitor in ["first", "second"] {
        let orders = (0..6).map(|number| {
            track(visitor, "Order Completed", json!({"order_id": format!("{visitor}{number}"), "total": 1}))
        });
        assert_eq!(shop.as_page(&Vec::from_iter(orders)).await, ALL_ACCEPTED);
        shop.as_page(&[message("alias", &token, json!({"previousId": visitor}))]).await;
        assert_eq!(shop.profile("ann").await["metrics"]["spent"], 6);
    }
}

#[tokio::test(start_paused = true)]
async fn a_pages_order_counts_once_whether_or_not_its_visitor_has_expired() {
    let cases = [(false, false), (false, true), (true, false), (true, true)];
    for (idle_days, (signs_in, is_server)) in [400, 1].into_iter().flat_map(|days| cases.map(|case| (days, case))) {
        let shop = Shop::experimenting().await;
        shop.set_quotas(json!({"visitorIdleSeconds": idle_days * 86_400})).await;
        shop.show_bike(json!({"visitor": "eve"})).await;
        assert_eq!(shop.as_page(&[order("eve", "1", 80)]).await, ALL_ACCEPTED);

        shop.node.clock.advance(Duration::from_hours(2 * 24));
        tokio::time::sleep(Duration::from_secs(60)).await;
        if signs_in {
            shop.node.ok("POST", "/api/v1/profiles/bob/merge", r#"{"from": "visitor:web:eve"}"#).await;
        }

        if is_server {
            let customer = if signs_in { "bob" } else { "visitor:web:eve" };
            let body = json!({"customerId": customer, "offerId": "Bike", "outcome": "conversion", "orderId": "1",
                "conversionValue": 80, "idempotencyKey": "server"});
            shop.node.ok("POST", "/api/v1/respond", &body.to_string()).await;
        } else {
            shop.as_page(&[order("eve", "1", 80)]).await;
        }
        let counted = shop.rows("from=2026-06-01", &["conversions", "revenue"]).await;
        assert_eq!(counted, json!([[1, 80]]), "{idle_days}, {signs_in}, {is_server}");
        assert_eq!(shop.converted().await, [1, 80], "{idle_days}, {signs_in}, {is_server}");
    }
}

#[tokio::test(start_paused = true)]
async fn pages_that_fill_their_share_of_visitors_histories_leave_room_for_servers_and_customers() {
    let shop = Shop::experimenting().await;
    shop.set_quotas(json!({"visitorHistoryBytes": 20_000, "visitors": 8, "profileBytes": 20_000})).await;

    let mut refusals = Vec::new();
    for visitor in (0..80).map(|number| format!("v{number}")) {
        tokio::time::sleep(Duration::from_secs(10)).await;
        refusals.extend(shop.as_page(&[visitors_order(&visitor)]).await);
    }
    assert!(
        refusals.len() > 20 && refusals.iter().all(|reason| reason.contains("visitorHistoryBytes")),
        "{refusals:?}"
    );

    for customer in ["visitor:web:v79", "cy"] {
        let body = json!({"customerId": customer, "type": "Order Completed", "orderId": "2", "idempotencyKey": "2"});
        shop.node.ok("POST", "/api/v1/events", &body.to_string()).await;
    }
    shop.show_bike(json!({"customer": shop.token("web", json!({})).await})).await;
}

#[tokio::test(start_paused = true)]
async fn a_pages_order_that_overtakes_its_sign_in_converts_with_the_merge() {
    let claims = [json!({"products": [{"sku": "Bike"}]}), json!({"promotion_id": "Bike"})];
    for (claim, device) in claims.iter().flat_map(|claim| ["live", "expired", "new"].map(|device| (claim, device))) {
        let shop = Shop::tracking(json!([])).await;
        if device != "new" {
            shop.show_bike(json!({"visitor": "eve"})).await;
        }
        if device == "expired" {
            shop.node.clock.advance(Duration::from_hours(31 * 24));
            tokio::time::sleep(Duration::from_secs(30)).await;
        }

        let properties = with(json!({"order_id": "1", "total": 80}), claim);
        let message = track(&shop.token("Web", json!({})).await, "Order Completed", properties);
        assert_eq!(shop.as_page(&[with(message, &json!({"anonymousId": "eve"}))]).await, ALL_ACCEPTED);

        shop.node.ok("POST", "/api/v1/profiles/ann/merge", r#"{"from": "visitor:web:eve"}"#).await;
        let expected = if device == "new" { json!([]) } else { json!([[1, 80]]) };
        assert_eq!(shop.rows("from=2026-06-01", &["conversions", "revenue"]).await, expected, "{claim}, {device}");
    }
}

#[tokio::test(start_paused = true)]
async fn on_a_site_with_two_channels_an_order_that_overtakes_its_sign_in_gets_the_channel_of_its_device() {
    for is_expired in [false, true] {
        let shop = Shop::tracking(json!([])).await;
        let mail = json!({"channelId": "email", "status": "active", "contentType": "text", "content": "Hi"});
        let creatives =
            ["Bike", "Hello"].map(|offer| with(json!({"name": format!("{offer} mail"), "offerId": offer}), &mail));
        let second_channel = json!({
            "placements": [{"name": "Inbox", "channelId": "email"}],
            "creatives": creatives,
            "activities": [{"name": "Inbox", "collectionId": "All", "placementId": "Inbox", "fallbackOfferId": "Hello"}],
        });
        shop.node.ok("POST", "/api/v1/import?wait=all", &second_channel.to_string()).await;
        let slots = json!({"slots": [{"activityId": "Hero"}, {"activityId": "Inbox"}]});
        shop.node.ok("PUT", "/api/v1/sites/Web?wait=all", &slots.to_string()).await;

        shop.show_bike(json!({"visitor": "eve"})).await;
        if is_expired {
            shop.node.clock.advance(Duration::from_hours(31 * 24));
            tokio::time::sleep(Duration::from_secs(30)).await;
        }

        let properties = json!({"order_id": "1", "total": 80, "promotion_id": "Bike"});
        let message = track(&shop.token("Web", json!({})).await, "Order Completed", properties);
        assert_eq!(shop.as_page(&[with(message, &json!({"anonymousId": "eve"}))]).await, ALL_ACCEPTED);

        shop.node.ok("POST", "/api/v1/profiles/ann/merge", r#"{"from": "visitor:web:eve"}"#).await;
        assert_eq!(shop.rows("from=2026-06-01", &["conversions", "revenue"]).await, json!([[1, 80]]), "{is_expired}");
    }
}
