//! The expiry of a visitor loses no conversion and adds no impression: random histories run in a shop that drops visitors, and in one that does not.

use proffer_fuzz::{Choices, soak};

use super::*;
use crate::decision_log::columns;
use crate::real_cases::person::random_bytes;

const DEVICE: &str = "visitor:web:eve";
const COLUMNS: [&str; 4] = ["impressions", "clicks", "conversions", "revenue"];

/// One step of a history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// The device's page gets an offer, and does not show it.
    Decide,
    /// The device's page gets an offer, and reports its impression with the token.
    Show,
    /// A server gets an offer, and keeps the token.
    Recommend,
    /// A server reports this outcome with its last token.
    Named(&'static str),
    /// A server reports this outcome without a decision.
    Unnamed(&'static str),
    /// A server reports a conversion with an order, and without a decision.
    Order,
    /// A server tracks an order that lists the offer.
    ServerListing,
    /// The device's page tracks an order that lists the offer.
    PageListing,
    /// The device's page tracks an order that names the offer as its promotion.
    PagePromotion,
    /// Two days pass.
    Wait,
    /// The device is merged into Cy.
    SignIn,
}

use Step::*;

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

    /// Returns the token of a server's decision.
    async fn token_for(&self, customer: &str) -> Value {
        let request = json!({"customerId": customer, "channel": "web", "limit": 1}).to_string();
        self.node.ok("POST", "/api/v1/recommend", &request).await["recommendationId"].take()
    }

    /// Runs a step that needs no earlier token. Returns the reasons of the messages that were rejected.
    async fn run_step(&self, step: Step, customer: &str, number: usize) -> Vec<String> {
        let order = json!({"order_id": number, "total": 10});
        let listing = with(order.clone(), &json!({"products": [{"sku": "Bike"}]}));
        let conversion = json!({"outcome": "conversion", "conversionValue": 3});

        match step {
            Decide => drop(self.hero(json!({"visitor": "eve"})).await),
            Show => self.show_bike(json!({"visitor": "eve"})).await,
            Unnamed("conversion") => self.respond_unnamed(customer, number, conversion).await,
            Unnamed(outcome) => self.respond_unnamed(customer, number, json!({"outcome": outcome})).await,
            Order => {
                self.respond_unnamed(customer, number, with(conversion, &json!({"orderId": format!("r{number}")})))
                    .await
            }
            ServerListing => return self.as_server(&[track(customer, "Order Completed", listing)]).await,
            PageListing => return self.as_page(&[track("eve", "Order Completed", listing)]).await,
            PagePromotion => {
                let promoted = with(order, &json!({"promotion_id": "Bike"}));
                return self.as_page(&[track("eve", "Order Completed", promoted)]).await;
            }
            Wait => self.wait_two_days().await,
            SignIn => {
                drop(self.node.ok("POST", "/api/v1/profiles/cy/merge", &json!({"from": DEVICE}).to_string()).await)
            }
            Recommend | Named(_) => unreachable!("only a history has tokens"),
        }
        Vec::new()
    }

    /// Runs the steps. Returns the rejected messages and the totals after each one.
    async fn run_history(&self, steps: &[(Step, &str)]) -> Vec<(Vec<String>, Value)> {
        let mut last_decision = None;
        let mut seen = Vec::new();
        for (number, &(step, customer)) in steps.iter().enumerate() {
            self.node.clock.advance(Duration::from_secs(1));
            let mut rejected = Vec::new();
            match (step, &last_decision) {
                (Recommend, _) => last_decision = Some((customer, self.token_for(customer).await)),
                (Named(outcome), Some((id, token))) => {
                    self.respond_unnamed(id, number, json!({"outcome": outcome, "recommendationId": token})).await
                }
                (Named(_), None) => {}
                _ => rejected = self.run_step(step, customer, number).await,
            }
            seen.push((rejected, self.totals().await));
        }
        seen
    }
}

/// Runs a history in a shop that keeps its visitors, and in one that drops them after a day.
async fn assert_drops_add_nothing(steps: &[(Step, &str)]) {
    let kept = Shop::with_idle_days(400).await.run_history(steps).await;
    let dropped = Shop::with_idle_days(1).await.run_history(steps).await;

    // A merge can find that two impressions were one. It cannot withdraw one that a dropped visitor has counted.
    let mut not_withdrawn = 0;
    let mut before = 0_u64;
    for (number, mut seen) in kept.into_iter().zip(dropped).map(<[_; 2]>::from).enumerate() {
        let done = &steps[..=number];
        let take_impressions = |(_, totals): &mut (_, Value)| totals.pointer_mut("/0/0")?.take().as_u64();
        let [kept, dropped] = seen.each_mut().map(|seen| take_impressions(seen).unwrap_or(0));
        if steps[number].0 == SignIn {
            not_withdrawn = before.saturating_sub(kept);
        }
        before = kept;

        // A contact stands for all dropped propositions of its offer, so outcomes may imply fewer impressions.
        let views = done.iter().filter(|(step, _)| matches!(step, Show | Unnamed("impression"))).count() as u64;
        let least = views.max(kept.min(1));
        assert!((least..=kept + not_withdrawn).contains(&dropped), "{dropped} instead of {kept} after {done:?}");
        assert_eq!(seen[0], seen[1], "{done:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn outcomes_and_orders_count_as_if_their_visitor_had_not_expired() {
    let of_servers = [
        Recommend,
        Named("impression"),
        Named("click"),
        Unnamed("impression"),
        Unnamed("click"),
        Unnamed("conversion"),
        Order,
        ServerListing,
    ];
    let before_sign_in = [&of_servers[..], &[Decide, Show, PageListing, PagePromotion], &[Wait; 5]].concat();

    for seed in 0..soak(16) {
        let bytes = random_bytes(seed);
        let mut choices = Choices::new(&bytes);
        let sign_in = 3 + choices.below(8);

        let steps = (0..10).map(|number| {
            // A page cannot speak for a device that has signed in.
            let kinds = if number < sign_in { &before_sign_in[..] } else { &of_servers };
            let step = if number == sign_in { SignIn } else { *choices.pick(kinds) };
            (step, *choices.pick(&[DEVICE, DEVICE, "cy"]))
        });
        assert_drops_add_nothing(&Vec::from_iter(steps)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_customers_proposition_gets_the_impression_of_its_dropped_device() {
    let outcomes = [Unnamed("impression"), Unnamed("click"), Named("impression"), Named("click"), ServerListing];
    for of_device in [Unnamed("impression"), Unnamed("click")] {
        for later in outcomes {
            let start = [(Recommend, "cy"), (of_device, DEVICE), (Wait, DEVICE), (SignIn, DEVICE)];
            assert_drops_add_nothing(&[&start[..], &[(later, "cy"); 2]].concat()).await;
        }

        let steps = [(Recommend, "cy"), (of_device, DEVICE), (Named("click"), "cy"), (Wait, DEVICE), (SignIn, DEVICE)];
        let (_, totals) = Shop::with_idle_days(1).await.run_history(&steps).await.pop().unwrap();
        assert_eq!(totals[0][0], 1, "{of_device:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn each_dropped_impression_stands_for_one_proposition_from_before_it() {
    let view = (Unnamed("impression"), DEVICE);
    let sign_in = [(Wait, DEVICE), (SignIn, DEVICE)];
    let clicked = [(Recommend, "cy"), (Named("click"), "cy")];
    let histories = [
        ([&[view, (Recommend, "cy"), view][..], &sign_in, &[(Named("click"), "cy")]].concat(), 2),
        ([&clicked[..], &clicked, &[view, view], &sign_in].concat(), 2),
        ([&clicked[..], &clicked, &[view], &sign_in].concat(), 2),
        ([&[view][..], &clicked, &sign_in].concat(), 2),
    ];

    for (steps, impressions) in histories {
        let (_, totals) = Shop::with_idle_days(1).await.run_history(&steps).await.pop().unwrap();
        assert_eq!(totals[0][0], impressions, "{steps:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_dropped_impression_does_not_pass_to_another_proposition_when_its_own_expires() {
    let shop = Shop::with_idle_days(1).await;
    for number in 0..2 {
        let token = shop.token_for("cy").await;
        shop.respond_unnamed("cy", number, json!({"outcome": "click", "recommendationId": token})).await;
        shop.node.clock.advance(Duration::from_hours(24 * 20));
    }
    for step in [Unnamed("impression"), Wait, SignIn] {
        shop.run_step(step, DEVICE, 2).await;
    }

    shop.node.clock.advance(Duration::from_hours(24 * 50));
    shop.wait_two_days().await;
    shop.run_step(Unnamed("click"), "cy", 3).await;
    assert_eq!(shop.totals().await, json!([[2, 3, 0, 0]]));
}

#[tokio::test(start_paused = true)]
async fn a_dropped_impression_does_not_stand_for_a_proposition_on_another_channel() {
    let shop = Shop::with_idle_days(1).await;
    let token = shop.token_for("cy").await;
    let click = track(DEVICE, "Promotion Clicked", json!({"promotion_id": "Bike", "channel": "email"}));
    assert_eq!(shop.as_server(&[click]).await, ALL_ACCEPTED);
    shop.wait_two_days().await;
    shop.run_step(SignIn, DEVICE, 1).await;

    shop.respond_unnamed("cy", 2, json!({"outcome": "impression", "recommendationId": token})).await;
    assert_eq!(shop.totals().await, json!([[2, 1, 0, 0]]));
}

#[tokio::test(start_paused = true)]
async fn a_visitor_who_expires_without_room_does_not_count_an_impression_again() {
    for (quota, memory) in [(0, 0), (1_000_000, 85)] {
        let shop = Shop::with_idle_days(1).await;
        shop.run_step(Unnamed("impression"), DEVICE, 0).await;

        shop.set_quotas(json!({"visitorOutcomes": quota})).await;
        shop.node.handle.memory().set(memory, 100);
        shop.wait_two_days().await;

        shop.set_quotas(json!({"visitorOutcomes": 1_000_000})).await;
        shop.run_step(Unnamed("conversion"), DEVICE, 1).await;
        assert_eq!(shop.totals().await, json!([[1, 0, 1, 3]]), "{quota}, {memory}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_contact_is_exported_once_it_is_back_in_the_profile_and_ends_with_the_outcome_window() {
    let shop = Shop::with_idle_days(1).await;
    shop.show_bike(json!({"visitor": "eve"})).await;
    shop.wait_two_days().await;
    shop.node.ok("PUT", "/api/v1/profiles/cy", r#"{"attributes": {"name": "Cy"}}"#).await;
    shop.run_step(SignIn, DEVICE, 0).await;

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
            shop.run_step(SignIn, DEVICE, 0).await;
        }
        let path = format!("/api/v1/profiles/{DEVICE}{}", if is_erased { "" } else { "/alias" });
        assert_eq!(shop.node.call("DELETE", &path, "").await.status, 204);

        shop.wait_two_days().await;
        assert_eq!(shop.run_step(ServerListing, DEVICE, 1).await, ALL_ACCEPTED);
        assert_eq!(shop.totals().await, json!([[1, 0, 0, 0]]), "{is_erased}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_click_follows_the_view_of_a_dropped_proposition_and_not_a_newer_one() {
    let shop = Shop::with_idle_days(1).await;
    shop.run_step(Decide, DEVICE, 0).await;
    shop.wait_two_days().await;

    shop.respond_unnamed(DEVICE, 1, json!({"outcome": "impression"})).await;
    shop.run_step(Decide, DEVICE, 2).await;
    shop.run_step(Unnamed("click"), DEVICE, 3).await;
    assert_eq!(shop.totals().await, json!([[1, 1, 0, 0]]));
}

#[tokio::test(start_paused = true)]
async fn a_dropped_proposition_proves_a_pages_order_until_its_own_window_ends() {
    for (days, is_accepted) in [(50, true), (80, false)] {
        let shop = Shop::tracking(json!([{"scope": "global", "limit": 1000, "enforcement": "soft"}])).await;
        shop.run_step(Decide, DEVICE, 0).await;
        shop.node.clock.advance(Duration::from_hours(24 * 20));
        if !is_accepted {
            shop.run_step(Unnamed("click"), DEVICE, 1).await;
        }

        shop.node.clock.advance(Duration::from_hours(24 * 31));
        shop.wait_two_days().await;
        shop.node.clock.advance(Duration::from_hours(24 * (days - 33)));
        let rejected = shop.run_step(PagePromotion, DEVICE, 2).await;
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
    shop.run_step(SignIn, DEVICE, 0).await;
    shop.run_step(ServerListing, "cy", 1).await;
    assert_eq!(shop.totals().await, json!([[1, 0, 1, 10]]));
}

#[tokio::test(start_paused = true)]
async fn a_view_confirms_the_impression_that_a_dropped_outcome_has_implied() {
    for is_decided in [true, false] {
        let shop = Shop::with_idle_days(1).await;
        if is_decided {
            shop.run_step(Decide, DEVICE, 0).await;
        }
        shop.run_step(Unnamed("click"), DEVICE, 1).await;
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
        let token = shop.token_for(DEVICE).await;
        shop.wait_two_days().await;
        shop.respond_unnamed(DEVICE, 1, json!({"outcome": unnamed})).await;
        shop.wait_two_days().await;

        shop.respond_unnamed(DEVICE, 2, json!({"outcome": named, "recommendationId": token})).await;
        assert_eq!(shop.totals().await[0][0], 1, "{unnamed}, {named}");
    }
}
