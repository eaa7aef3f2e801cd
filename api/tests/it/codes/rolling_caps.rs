//! The units of a rolling global cap follow their profile into a merge.

use proffer_engine::keys::ShardId;

use super::*;

const GUESTS: [&str; 6] = ["guest-1", "guest-2", "guest-3", "guest-4", "guest-5", "guest-6"];

/// Opens a shop that allows six redemptions in any 24 hours.
async fn rolling_shop() -> Shop {
    let mut cap = cap("global", 6);
    cap["per"] = json!("day");
    cap["window"] = json!("rolling");
    shop("shared", json!([cap])).await
}

/// Merges all guests into a customer of one shard, and that customer into one of another shard. Returns the last id.
async fn merge_guests(shop: &Shop) -> String {
    let [first, last] = [0, 1].map(|shard| shop.node.customer_in(ShardId(shard)));
    for guest in GUESTS {
        shop.post(&format!("profiles/{first}/merge"), json!({"from": guest})).await;
    }

    shop.post(&format!("profiles/{last}/merge"), json!({"from": first})).await;
    last
}

async fn spent(shop: &Shop) -> Value {
    shop.get("offers/a/budget?consistency=linearizable").await["spent"].clone()
}

#[tokio::test(start_paused = true)]
async fn a_refund_after_merges_returns_the_unit_of_a_redemption() {
    let shop = rolling_shop().await;
    for guest in GUESTS {
        assert_eq!(shop.try_to("redeem", guest, guest).await, VALID);
    }

    let customer = merge_guests(&shop).await;
    assert_eq!(spent(&shop).await, 6);

    for order in GUESTS {
        assert_eq!(shop.try_to("refund", &customer, order).await, VALID);
    }
    assert_eq!(spent(&shop).await, 0);

    for buyer in ["a", "b", "c", "d", "e", "f"] {
        assert_eq!(shop.try_to("redeem", buyer, buyer).await, VALID);
    }
    assert_eq!(shop.try_to("redeem", "g", "g").await, LIMIT);
}

#[tokio::test(start_paused = true)]
async fn a_refund_after_merges_returns_the_unit_of_an_order() {
    let cap = json!({"scope": "global", "limit": 60, "countOn": "conversion", "per": "day", "window": "rolling",
        "enforcement": "soft"});
    let shop = shop("shared", json!([cap])).await;
    shop.await_proposed(true).await;

    let report = async |customer: &str, order: &str, value: i64| {
        let body = json!({"customerId": customer, "offerId": "A", "outcome": "conversion", "orderId": order,
            "conversionValue": value});
        shop.report("respond", body).await;
    };
    for guest in GUESTS {
        report(guest, guest, 80).await;
    }

    let customer = merge_guests(&shop).await;
    assert_eq!(spent(&shop).await, 6);

    for order in GUESTS {
        report(&customer, order, -80).await;
    }
    assert_eq!(spent(&shop).await, 0);
}

#[tokio::test(start_paused = true)]
async fn a_hold_survives_merges() {
    let shop = rolling_shop().await;
    for guest in GUESTS {
        assert_eq!(shop.try_to("hold", guest, guest).await, VALID);
    }

    let customer = merge_guests(&shop).await;
    assert_eq!(shop.try_to("hold", "rival", "r").await, LIMIT);
    assert_eq!(shop.try_to("redeem", &customer, GUESTS[0]).await, VALID);
}
