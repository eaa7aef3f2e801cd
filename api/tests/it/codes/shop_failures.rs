//! The ways in which shop systems have failed at limited codes.

use futures_util::future::join_all;

use super::*;

#[tokio::test(start_paused = true)]
async fn simultaneous_orders_without_holds_do_not_pass_a_global_limit() {
    let shop = shop("shared", json!([cap("global", 5)])).await;
    let customers: Vec<String> = (0..30).map(|number| format!("c{number}")).collect();
    let verdicts = join_all(customers.iter().map(|customer| shop.try_to("redeem", customer, customer))).await;
    let count = |wanted: &str| verdicts.iter().filter(|verdict| *verdict == wanted).count();
    assert_eq!([count(VALID), count(LIMIT)], [5, 25]);
}

#[tokio::test(start_paused = true)]
async fn simultaneous_orders_of_one_customer_do_not_pass_a_profile_limit() {
    let shop = shop("shared", json!([cap("profile", 1)])).await;
    let mut verdicts = join_all(["1", "2", "3"].map(|cart| shop.try_to("redeem", "ann", cart))).await;
    verdicts.sort();
    assert_eq!(verdicts, [LIMIT, LIMIT, VALID]);
}

#[tokio::test(start_paused = true)]
async fn a_check_promises_nothing_to_a_cart_that_comes_too_late() {
    let shop = shop("shared", json!([cap("global", 1)])).await;
    assert_eq!([shop.try_to("check", "ann", "a").await, shop.try_to("check", "bob", "b").await], [VALID; 2]);
    assert_eq!([shop.try_to("redeem", "ann", "a").await, shop.try_to("redeem", "bob", "b").await], [VALID, LIMIT]);
}

#[tokio::test(start_paused = true)]
async fn a_second_completion_of_the_checkout_that_took_the_last_unit_succeeds() {
    let shop = shop("shared", json!([cap("global", 1), cap("profile", 1)])).await;
    assert_eq!(join_all([(); 4].map(|()| shop.try_to("redeem", "ann", "a"))).await, [VALID; 4]);
    shop.put("offers/A", json!({"emergencyExcluded": true})).await;
    let again = shop.code("redeem", "ann", "a", Value::Null).await;
    assert_eq!(
        (&again["valid"], &again["repeat"], &again["terms"]),
        (&json!(true), &json!(true), &json!({"percent": 20}))
    );
}

#[tokio::test(start_paused = true)]
async fn after_a_failed_payment_the_buyers_own_hold_does_not_block_the_buyer() {
    let shop = shop("shared", json!([cap("global", 1), cap("profile", 1)])).await;
    assert_eq!(shop.try_to("hold", "ann", "first").await, VALID);
    assert_eq!(shop.try_to("hold", "bob", "b").await, LIMIT);
    for (step, cart) in
        [("check", "first"), ("hold", "first"), ("check", "second"), ("hold", "second"), ("redeem", "third")]
    {
        assert_eq!(shop.try_to(step, "ann", cart).await, VALID, "{step} {cart}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_abandoned_cart_frees_its_unit_and_its_late_order_does_not_pass_the_limit() {
    let shop = shop("shared", json!([cap("global", 1)])).await;
    assert_eq!(shop.code("hold", "ann", "a", Value::Null).await["expiresAt"], "2026-06-01T12:10:00Z");
    shop.travel_to("2026-06-01T12:09:00Z");
    assert_eq!(shop.try_to("hold", "bob", "b").await, LIMIT);
    assert_eq!(shop.code("hold", "ann", "a", Value::Null).await["expiresAt"], "2026-06-01T12:19:00Z");
    shop.travel_to("2026-06-01T12:19:00Z");
    assert_eq!([shop.try_to("hold", "bob", "b").await, shop.try_to("redeem", "ann", "a").await], [VALID, LIMIT]);
}
