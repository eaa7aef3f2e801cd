//! A fact is over a strict global cap only if the ledger has no unit, and a freed unit goes back to the ledger.

use std::time::Duration;

use serde_json::{Value, json};

use super::Shop;
use super::orders::complete_order;
use super::refunds::{outcome, with};

/// Opens a shop whose cap is so small that no shard gets a unit in advance.
async fn scarce(count_on: &str) -> Shop {
    let shop =
        Shop::with_cap(json!({"scope": "global", "limit": 5, "countOn": count_on, "enforcement": "strict"})).await;
    tokio::time::sleep(Duration::from_secs(2)).await;
    shop
}

async fn account(shop: &Shop) -> Value {
    tokio::time::sleep(Duration::from_secs(3)).await;
    shop.get("offers/a/budget").await["accounts"][0].take()
}

async fn merge(shop: &Shop, from: &str) {
    shop.node.clock.advance(Duration::from_secs(1));
    shop.post("profiles/ann/merge", json!({"from": from})).await;
}

fn of(customer: &str, outcome: &str) -> Value {
    json!({"customerId": customer, "offerId": "A", "outcome": outcome})
}

#[tokio::test(start_paused = true)]
async fn an_impression_without_a_reservation_waits_for_its_unit() {
    for outcome in ["impression", "click"] {
        let shop = Shop::open().await;
        let answer = shop.recommend("ann").await;
        let caps = json!([{"scope": "profile", "limit": 9}, {"scope": "global", "limit": 5}]);
        shop.put("offers/a", json!({"caps": caps})).await;
        tokio::time::sleep(Duration::from_secs(2)).await;

        let body = with(of("ann", outcome), json!({"recommendationId": answer["recommendationId"]}));
        assert_eq!(shop.report("respond", body).await["overCap"], false, "{outcome}");
        assert_eq!(account(&shop).await["spent"], 1);
    }
}

#[tokio::test(start_paused = true)]
async fn an_order_that_a_later_fact_converts_waits_for_its_unit() {
    for proof in ["view", "merge", "import"] {
        let shop = scarce("conversion").await;
        let view = json!({"timestamp": "2026-06-01T11:00:00Z"});
        shop.report("respond", of("viewer", "impression")).await;
        shop.import(json!({"history": [with(of("viewer", "impression"), view.clone())]})).await;

        // The mention may have fetched a unit, which another order of the same shard then uses.
        complete_order(&shop, "ann", json!({"total": 80, "products": [{"sku": "A"}]})).await;
        shop.node.clock.advance(Duration::from_secs(1));
        shop.report("respond", outcome("2", 10)).await;
        assert_eq!(account(&shop).await["free"], 0);

        match proof {
            "view" => _ = shop.report("respond", with(of("ann", "impression"), view)).await,
            "import" => _ = shop.import(json!({"history": [with(of("ann", "impression"), view)]})).await,
            _ => merge(&shop, "viewer").await,
        }
        assert_eq!(shop.get("reports").await["items"][0]["conversions"], 2, "{proof}");
        assert_eq!(account(&shop).await["spent"], 2);
    }
}

#[tokio::test(start_paused = true)]
async fn an_order_that_a_later_fact_converts_counts_in_the_caps_of_that_time() {
    for proof in ["view", "merge", "import"] {
        let shop = scarce("conversion").await;
        let view = json!({"timestamp": "2026-06-01T11:00:00Z"});
        shop.report("respond", of("viewer", "impression")).await;
        shop.node.clock.advance(Duration::from_secs(1));
        complete_order(&shop, "ann", json!({"total": 80, "products": [{"sku": "A"}]})).await;

        let cap = json!({"scope": "global", "limit": 5, "per": {"hours": 48}, "countOn": "conversion", "enforcement": "strict"});
        shop.put("offers/a", json!({"caps": [cap], "restart": true})).await;
        tokio::time::sleep(Duration::from_secs(10)).await;

        match proof {
            "view" => _ = shop.report("respond", with(of("ann", "impression"), view)).await,
            "import" => _ = shop.import(json!({"history": [with(of("ann", "impression"), view)]})).await,
            _ => merge(&shop, "viewer").await,
        }
        assert_eq!(shop.get("reports").await["items"][0]["conversions"], 1, "{proof}");
        assert_eq!(account(&shop).await["spent"], 1, "{proof}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_unit_that_a_merge_frees_returns_to_the_pool() {
    for (case, spent) in [("same order", 1), ("withheld order", 0), ("withheld outcome", 0)] {
        let shop = scarce("conversion").await;
        let conversion = if case == "withheld outcome" { of("ann", "conversion") } else { outcome("1", 80) };
        if case == "same order" {
            shop.report("respond", with(conversion.clone(), json!({"customerId": "lead"}))).await;
        } else {
            shop.put("settings", json!({"globalHoldout": {"percent": 100}})).await;
            shop.recommend("lead").await;
        }
        shop.node.clock.advance(Duration::from_secs(1));
        shop.report("respond", conversion).await;
        assert_eq!(account(&shop).await["spent"], spent + 1, "{case}");

        merge(&shop, "lead").await;
        let account = account(&shop).await;
        assert_eq!([&account["spent"], &account["inFlight"]], [spent, 0], "{case}: {account}");
    }
}

#[tokio::test(start_paused = true)]
async fn orders_use_every_unit_before_one_is_over_the_cap() {
    for limit in [3, 20, 40] {
        let shop = Shop::with_cap(
            json!({"scope": "global", "limit": limit, "countOn": "conversion", "enforcement": "strict"}),
        )
        .await;

        // The ledger recalls a first share only once its shard has confirmed it. Until then, an order gets a 503.
        tokio::time::sleep(Duration::from_secs(2)).await;
        for number in 0..limit + 3 {
            // The last orders come from all shards.
            let customer = if number < limit { "ann".to_owned() } else { number.to_string() };
            let body = with(outcome(&number.to_string(), 1), json!({"customerId": customer}));
            assert_eq!(shop.report("respond", body).await["overCap"], number >= limit, "{number} of {limit}");
        }
    }
}
