//! The expiry of a visitor loses no conversion and adds no impression: random histories run in a shop that drops visitors, and in one that does not.

use proffer_fuzz::{Choices, soak};

use super::*;
use crate::decision_log::columns;
use crate::real_cases::person::random_bytes;

const DEVICE: &str = "visitor:web:eve";
const COLUMNS: [&str; 4] = ["impressions", "clicks", "conversions", "revenue"];

impl Shop {
    /// Starts a shop whose visitors expire after this number of days.
    async fn with_idle_days(days: u32) -> Shop {
        let shop = Shop::tracking(json!([])).await;
        shop.set_quotas(json!({"visitorIdleSeconds": days * 86_400})).await;
        shop
    }

    /// Moves the clock beyond the expiry of a visitor who may be idle for one day, and lets the shards drop what is due.
    async fn wait_two_days(&self) {
        self.node.clock.advance(Duration::from_hours(48));
        tokio::time::sleep(Duration::from_secs(30)).await;
    }

    async fn totals(&self) -> Value {
        self.rows("from=2026-06-01&groupBy=offer", &COLUMNS).await
    }

    /// Reports an outcome of Bike from a server, without a decision.
    async fn respond_unnamed(&self, customer: &str, number: usize, more: Value) {
        let body = json!({"customerId": customer, "offerId": "Bike", "idempotencyKey": number.to_string()});
        self.node.ok("POST", "/api/v1/respond", &with(body, &more).to_string()).await;
    }

    /// Runs one step of a history. Returns the reasons of the messages that were rejected.
    async fn run_step(&self, step: usize, customer: &str, number: usize) -> Vec<String> {
        let order = json!({"order_id": number, "total": 10});
        let listing = with(order.clone(), &json!({"products": [{"sku": "Bike"}]}));
        let conversion = json!({"outcome": "conversion", "conversionValue": 3});

        match step {
            0 => drop(self.hero(json!({"visitor": "eve"})).await),
            1 => self.show_bike(json!({"visitor": "eve"})).await,
            2 => self.respond_unnamed(customer, number, json!({"outcome": "click"})).await,
            3 => self.respond_unnamed(customer, number, conversion).await,
            4 => {
                self.respond_unnamed(customer, number, with(conversion, &json!({"orderId": format!("r{number}")})))
                    .await
            }
            5 => return self.as_server(&[track(customer, "Order Completed", listing)]).await,
            6 => return self.as_page(&[track("eve", "Order Completed", listing)]).await,
            7 => {
                let promoted = with(order, &json!({"promotion_id": "Bike"}));
                return self.as_page(&[track("eve", "Order Completed", promoted)]).await;
            }
            8 => self.wait_two_days().await,
            _ => drop(self.node.ok("POST", "/api/v1/profiles/cy/merge", &json!({"from": DEVICE}).to_string()).await),
        }
        Vec::new()
    }
}

#[tokio::test(start_paused = true)]
async fn outcomes_and_orders_without_a_decision_count_as_if_their_visitor_had_not_expired() {
    for seed in 0..soak(16) {
        let shops = [Shop::with_idle_days(400).await, Shop::with_idle_days(1).await];
        let bytes = random_bytes(seed);
        let mut choices = Choices::new(&bytes);
        let mut steps = Vec::new();
        let sign_in = 4 + choices.below(8);

        for number in 0..10 {
            // A page cannot speak for a device that has signed in.
            let kinds: &[usize] = if number < sign_in { &[0, 1, 2, 3, 4, 5, 6, 7, 8, 8, 8, 8] } else { &[2, 3, 4, 5] };
            let step = if number == sign_in { 9 } else { *choices.pick(kinds) };
            let customer = *choices.pick(&[DEVICE, DEVICE, "cy"]);
            steps.push((step, customer));

            let mut seen = Vec::new();
            for shop in &shops {
                shop.node.clock.advance(Duration::from_secs(1));
                seen.push((shop.run_step(step, customer, number).await, shop.totals().await));
            }

            // A contact stands for all dropped propositions of its offer, so outcomes may imply fewer impressions.
            let [kept, dropped] =
                [0, 1].map(|shop| seen[shop].1.pointer_mut("/0/0").and_then(|count| count.take().as_u64()));
            let views = steps.iter().filter(|(step, _)| *step == 1).count() as u64;
            let least = views.max(kept.unwrap_or(0).min(1));
            assert!((least..=kept.unwrap_or(0)).contains(&dropped.unwrap_or(0)), "seed {seed}: {steps:?}");
            assert_eq!(seen[0], seen[1], "seed {seed}: {steps:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_contact_is_exported_once_it_is_back_in_the_profile_and_ends_with_the_outcome_window() {
    let shop = Shop::with_idle_days(1).await;
    shop.show_bike(json!({"visitor": "eve"})).await;
    shop.wait_two_days().await;
    shop.node.ok("PUT", "/api/v1/profiles/cy", r#"{"attributes": {"name": "Cy"}}"#).await;
    shop.run_step(9, DEVICE, 0).await;

    let contacts = async || shop.node.ok("GET", "/api/v1/profiles/cy/export", "").await["earlierContacts"].take();
    assert_eq!(columns(contacts().await.as_array().unwrap(), &["at"]), json!([["2026-06-01T12:00:00Z"]]));

    shop.node.clock.advance(Duration::from_hours(24 * 90));
    shop.wait_two_days().await;
    assert_eq!(contacts().await, json!([]));
}

#[tokio::test(start_paused = true)]
async fn neither_an_erased_visitor_nor_the_next_user_of_a_device_has_its_contacts() {
    for is_erased in [true, false] {
        let shop = Shop::with_idle_days(1).await;
        shop.show_bike(json!({"visitor": "eve"})).await;
        shop.wait_two_days().await;

        if !is_erased {
            shop.run_step(9, DEVICE, 0).await;
        }
        let path = format!("/api/v1/profiles/{DEVICE}{}", if is_erased { "" } else { "/alias" });
        assert_eq!(shop.node.call("DELETE", &path, "").await.status, 204);

        shop.wait_two_days().await;
        assert_eq!(shop.run_step(5, DEVICE, 1).await, ALL_ACCEPTED);
        assert_eq!(shop.totals().await, json!([[1, 0, 0, 0]]), "{is_erased}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_click_follows_the_view_of_a_dropped_proposition_and_not_a_newer_one() {
    let shop = Shop::with_idle_days(1).await;
    shop.run_step(0, DEVICE, 0).await;
    shop.wait_two_days().await;

    shop.respond_unnamed(DEVICE, 1, json!({"outcome": "impression"})).await;
    shop.run_step(0, DEVICE, 2).await;
    shop.run_step(2, DEVICE, 3).await;
    assert_eq!(shop.totals().await, json!([[1, 1, 0, 0]]));
}

#[tokio::test(start_paused = true)]
async fn a_dropped_proposition_proves_a_pages_order_until_its_own_window_ends() {
    for (days, is_accepted) in [(50, true), (80, false)] {
        let shop = Shop::tracking(json!([{"scope": "global", "limit": 1000, "enforcement": "soft"}])).await;
        shop.run_step(0, DEVICE, 0).await;
        shop.node.clock.advance(Duration::from_hours(24 * 20));
        if !is_accepted {
            shop.run_step(2, DEVICE, 1).await;
        }

        shop.node.clock.advance(Duration::from_hours(24 * 31));
        shop.wait_two_days().await;
        shop.node.clock.advance(Duration::from_hours(24 * (days - 33)));
        let rejected = shop.run_step(7, DEVICE, 2).await;
        assert_eq!(rejected.is_empty(), is_accepted, "{rejected:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_held_out_customers_order_converts_the_offer_that_its_dropped_device_has_seen() {
    let shop = Shop::with_idle_days(1).await;
    shop.show_bike(json!({"visitor": "eve"})).await;
    shop.wait_two_days().await;

    shop.node.ok("PUT", "/api/v1/settings?wait=all", r#"{"globalHoldout": {"percent": 100}}"#).await;
    shop.recommends("cy").await;
    shop.run_step(9, DEVICE, 0).await;
    shop.run_step(5, "cy", 1).await;
    assert_eq!(shop.totals().await, json!([[1, 0, 1, 10]]));
}

#[tokio::test(start_paused = true)]
async fn a_view_confirms_the_impression_that_a_dropped_outcome_has_implied() {
    for is_decided in [true, false] {
        let shop = Shop::with_idle_days(1).await;
        if is_decided {
            shop.run_step(0, DEVICE, 0).await;
        }
        shop.run_step(2, DEVICE, 1).await;
        shop.wait_two_days().await;

        for views in [1, 2] {
            shop.respond_unnamed(DEVICE, 1 + views, json!({"outcome": "impression"})).await;
            assert_eq!(shop.totals().await, json!([[views, 1, 0, 0]]), "{is_decided}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_decision_gets_the_impression_of_a_dropped_outcome_that_would_have_joined_it() {
    for (unnamed, named) in [("click", "impression"), ("click", "conversion"), ("impression", "click")] {
        let shop = Shop::with_idle_days(1).await;
        let request = json!({"customerId": DEVICE, "channel": "web", "limit": 1}).to_string();
        let token = shop.node.ok("POST", "/api/v1/recommend", &request).await["recommendationId"].take();
        shop.wait_two_days().await;
        shop.respond_unnamed(DEVICE, 1, json!({"outcome": unnamed})).await;
        shop.wait_two_days().await;

        shop.respond_unnamed(DEVICE, 2, json!({"outcome": named, "recommendationId": token})).await;
        assert_eq!(shop.totals().await[0][0], 1, "{unnamed}, {named}");
    }
}
