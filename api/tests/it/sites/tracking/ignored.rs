//! The log and the reports show each value that a site's limits ignore, and the reason.

use super::sources::order;
use super::*;
use crate::decision_log::{columns, records};

impl Shop {
    /// Returns some columns of the `count` records with an ignored value. The log shows such a record within a moment.
    async fn ignored(&self, count: usize, names: &[&str]) -> Value {
        for _ in 0..500 {
            let mut found = records(&self.node, "outcome").await;
            found.retain(|record| !record["ignoredReason"].is_null());
            if found.len() >= count {
                return columns(&found, names);
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        panic!("the log lacks an ignored value");
    }

    /// Fires the conversion pixel of an ad twice, as a reloaded page does.
    async fn buy_by_pixel(&self, ad: &Value, value: &str) {
        for _ in 0..2 {
            self.get(&format!("{}&gmv={value}", ad["events"][0]["url"].as_str().unwrap())).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_pixels_value_outside_max_value_is_shown_once_and_its_conversion_counts() {
    let shop = Shop::plain().await;
    for value in ["100", "12000", "-5", "1e300", "NaN"] {
        shop.buy_by_pixel(&shop.ads(value, json!({})).await[0], value).await;
    }

    let rows = shop.rows("offerId=Bike", &["conversions", "revenue", "ignoredValue"]).await;
    assert_eq!(rows, json!([[5, 100, {"maxValue": 1_000_012_005, "capShare": 0, "ordersPerDay": 0}]]));

    let logged = shop.ignored(3, &["outcome", "counted", "rank", "ignoredReason", "ignoredValue"]).await;
    assert_eq!(
        logged,
        json!([12_000, -5, 1_000_000_000].map(|value| json!(["value_ignored", false, 1, "maxValue", value])))
    );
}

#[tokio::test(start_paused = true)]
async fn an_order_above_max_value_is_shown_once_in_the_reporting_currency() {
    let shop = Shop::tracking(json!([])).await;
    let rates = json!({"reportingCurrency": "EUR", "exchangeRates": {"JPY": 0.01}});
    shop.node.ok("PUT", "/api/v1/settings?wait=all", &rates.to_string()).await;
    shop.show_bike(json!({"visitor": "eve"})).await;

    let without_offer = track("eve", "Order Completed", json!({"order_id": 2, "total": 12_000, "currency": "JPY"}));
    let reasons = shop.as_page(&[order("eve", "1", 101), order("eve", "1", 101), without_offer]).await;
    assert!(reasons.len() == 3 && reasons[0].contains("but has 101;"), "{reasons:?}");

    let ignored = |value| json!({"maxValue": value, "capShare": 0, "ordersPerDay": 0});
    let rows = shop.rows("groupBy=offer", &["offerName", "revenue", "ignoredValue"]).await;
    assert_eq!(rows, json!([["Bike", 0, ignored(101)], [null, 0, ignored(120)]]));

    let logged = shop.ignored(2, &["offerName", "value", "ignoredReason", "ignoredValue"]).await;
    assert_eq!(logged, json!([["Bike", 101, "maxValue", 101], [null, 12_000, "maxValue", 120]]));
}

#[tokio::test(start_paused = true)]
async fn the_values_beyond_an_addresses_share_are_shown_on_every_route_that_takes_values() {
    for is_pixel in [true, false] {
        let shop = Shop::tracking(json!([{"scope": "global", "limit": 100, "countOn": "conversion"}])).await;
        for site in ["Web", "Kevel"] {
            shop.node.ok("PUT", &format!("/api/v1/sites/{site}?wait=all"), r#"{"callsPerSecondPerAddress": 0}"#).await;
        }

        let mut ads = Vec::new();
        for visitor in (0..15).map(|number| number.to_string()) {
            shop.show_bike(json!({"visitor": visitor})).await;
            ads.push((shop.ads(&visitor, json!({})).await[0].clone(), visitor));
        }

        for (ad, visitor) in &ads {
            match is_pixel {
                true => shop.buy_by_pixel(ad, "10").await,
                false => drop(shop.as_page(&[order(visitor, "1", 10), order(visitor, "1", 10)]).await),
            }
        }

        let rows = shop.rows("offerId=Bike", &["conversions", "revenue", "ignoredValue"]).await;
        assert_eq!(rows, json!([[10, 100, {"maxValue": 0, "capShare": 50, "ordersPerDay": 0}]]), "{is_pixel}");

        let logged = shop.ignored(5, &["outcome", "notCountedReason", "ignoredReason", "ignoredValue"]).await;
        assert_eq!(logged, json!(vec![json!(["conversion", "ignored", "capShare", 10]); 5]));
    }
}
