//! Dropping a visitor changes no count (docs/adr/0081): each history runs in a shop that drops visitors, and in one that does not.

use proffer_fuzz::{Choices, soak};

use super::*;
use crate::decision_log::{columns, records};
use crate::real_cases::person::random_bytes;
use crate::sites::visitors::used;

const DEVICE: &str = "visitor:web:eve";

/// One step of a history. A server's step names a customer id, and a page's step is always that of the device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// The page gets an offer, and keeps its token.
    Decide,
    /// The page reports this outcome with its last token.
    Report(&'static str),
    /// The page tracks this event for Bike, without a token.
    Track(&'static str),
    /// The page tracks an order that lists Bike.
    PageListing,
    /// The page tracks an order that names Bike as its promotion.
    PagePromotion,
    /// A server gets an offer, and keeps its token.
    Recommend,
    /// A server reports this outcome with its last token.
    Named(&'static str),
    /// A server reports this outcome of Bike, without a decision.
    Unnamed(&'static str),
    /// A server reports a conversion of the order "shared", without a decision.
    Order,
    /// A server refunds a part of the order "shared".
    Refund,
    /// A server tracks an order that lists Bike.
    ServerListing,
    /// The device is merged into Cy.
    SignIn,
    /// The device's link ends.
    SignOut,
    /// Two days pass, so that an idle visitor can expire.
    Wait,
    /// Other visitors arrive, so that an idle one can be evicted.
    Crowd,
}

use Step::*;

/// A shop with the tokens that a history has got so far.
struct Run {
    shop: Shop,
    page_token: Value,
    server_token: Option<(&'static str, Value)>,
}

impl Run {
    /// Starts a shop with these settings, and with these caps on Bike.
    async fn start(quotas: Value, (caps, settings): &(Value, Value)) -> Run {
        let shop = Shop::tracking(caps.clone()).await;
        shop.set_quotas(quotas).await;
        shop.node.ok("PUT", "/api/v1/settings?wait=all", &settings.to_string()).await;
        // A budget's first units need a moment to reach the shards.
        tokio::time::sleep(Duration::from_secs(2)).await;
        Run { shop, page_token: Value::Null, server_token: None }
    }

    /// Returns the status and the flags of a server's outcome of Bike.
    async fn respond(&self, customer: &str, number: usize, more: Value) -> Value {
        let body = json!({"customerId": customer, "offerId": "Bike", "idempotencyKey": number.to_string()});
        let reply = self.shop.node.call("POST", "/api/v1/respond", &with(body, &more).to_string()).await;
        json!([reply.status.as_u16(), columns(&[reply.json()], &["repeat", "late", "overCap"])])
    }

    /// Runs a step, and returns what its caller is told.
    async fn step(&mut self, step: Step, customer: &'static str, number: usize) -> Value {
        let Run { shop, .. } = &self;
        let order = json!({"order_id": number, "total": 10});
        let listing = with(order.clone(), &json!({"products": [{"sku": "Bike"}]}));
        let promotion = json!({"promotion_id": "Bike"});
        let sale = json!({"outcome": "conversion", "conversionValue": 30, "orderId": "shared"});

        match step {
            Decide => {
                let offer = shop.hero(json!({"visitor": "eve"})).await;
                self.page_token = offer["token"].clone();
                offer["content"].clone()
            }
            Report(outcome) => {
                let events = json!({"events": [{"token": self.page_token, "outcome": outcome}]});
                json!(shop.post("/web/v1/web/events", events).await.status.as_u16())
            }
            Track(event) => json!(shop.as_page(&[track("eve", event, promotion)]).await),
            PageListing => json!(shop.as_page(&[track("eve", "Order Completed", listing)]).await),
            PagePromotion => json!(shop.as_page(&[track("eve", "Order Completed", with(order, &promotion))]).await),
            Recommend => {
                let request = json!({"customerId": customer, "channel": "web", "limit": 1}).to_string();
                let answer = shop.node.ok("POST", "/api/v1/recommend", &request).await;
                self.server_token = Some((customer, answer["recommendationId"].clone()));
                answer["decisions"][0]["offerName"].clone()
            }
            Named(outcome) => {
                let Some((id, token)) = &self.server_token else { return Value::Null };
                self.respond(id, number, json!({"outcome": outcome, "recommendationId": token})).await
            }
            Unnamed(outcome) => self.respond(customer, number, json!({"outcome": outcome})).await,
            Order => self.respond(customer, number, sale).await,
            Refund => {
                let refund = json!({"conversionValue": -4, "refundId": number.to_string()});
                self.respond(customer, number, with(sale, &refund)).await
            }
            ServerListing => json!(shop.as_server(&[track(customer, "Order Completed", listing)]).await),
            SignIn => {
                let merge = json!({"from": DEVICE}).to_string();
                json!(shop.node.call("POST", "/api/v1/profiles/cy/merge", &merge).await.status.as_u16())
            }
            SignOut => {
                json!(shop.node.call("DELETE", &format!("/api/v1/profiles/{DEVICE}/alias"), "").await.status.as_u16())
            }
            Wait => json!(shop.pass_days(2).await),
            Crowd => {
                for other in 0..8 {
                    let path = format!("/api/v1/profiles/visitor:web:{number}-{other}");
                    shop.node.ok("PUT", &path, r#"{"segments": ["crowd"]}"#).await;
                }
                Value::Null
            }
        }
    }

    /// Returns the reports, the budget, the experiment's arms, the metrics and the outcomes in the decision log.
    async fn counts(&self) -> Value {
        let node = &self.shop.node;
        tokio::time::sleep(Duration::from_secs(15)).await;

        let report = node.ok("GET", "/api/v1/reports?from=2026-06-01&groupBy=offer,placement,source", "").await;
        let budget = node.call("GET", "/api/v1/offers/Bike/budget?consistency=linearizable", "").await.json();
        let results = node.call("GET", "/api/v1/experiments/global-holdout/results", "").await.json();

        let logged = ["time", "customerId", "outcome", "linkedOutcome", "rank", "placementName", "notCountedReason"];
        let mut outcomes = columns(&records(node, "outcome").await, &logged);
        outcomes.as_array_mut().unwrap().sort_by_key(Value::to_string);

        json!({
            "report": report["items"], "spent": budget["spent"], "arms": results["arms"], "outcomes": outcomes,
            "metrics": [self.shop.profile("cy").await["metrics"], self.shop.profile(DEVICE).await["metrics"]],
        })
    }
}

impl Shop {
    /// Moves the clock, and lets the shards drop what is due.
    async fn pass_days(&self, days: u64) {
        self.node.clock.advance(Duration::from_hours(24 * days));
        tokio::time::sleep(Duration::from_secs(30)).await;
    }

    async fn impressions_and_conversions(&self) -> Value {
        self.rows("from=2026-06-01&groupBy=offer", &["impressions", "conversions"]).await
    }
}

fn dropping() -> Value {
    json!({"visitorIdleSeconds": 86_400, "visitors": 2})
}

/// Returns the caps of Bike and the settings of one of several kinds of shop.
fn kind_of_shop(number: u32) -> (Value, Value) {
    let budget = json!({"scope": "global", "limit": 100_000});
    match number % 4 {
        0 => (json!([budget]), json!({})),
        1 => (json!([]), json!({"globalHoldout": {"percent": 0}})),
        2 => (json!([budget, {"scope": "profile", "limit": 2}]), json!({"globalHoldout": {"percent": 50}})),
        _ => (json!([]), json!({"globalHoldout": {"percent": 100}})),
    }
}

/// Runs a history in both shops. Returns its counts if the device was dropped with a history, and otherwise `None`.
async fn assert_drops_change_nothing(kind: u32, steps: &[(Step, &'static str)]) -> Option<Value> {
    let mut runs = Vec::new();
    let mut has_dropped = false;
    for quotas in [json!({}), dropping()] {
        let mut run = Run::start(quotas, &kind_of_shop(kind)).await;
        let mut answers = Vec::new();
        for (number, &(step, customer)) in steps.iter().enumerate() {
            run.shop.node.clock.advance(Duration::from_secs(61));
            answers.push(run.step(step, customer, number).await);
            has_dropped |= matches!(step, Wait | Crowd) && run.shop.is_dropped(DEVICE).await;
        }

        runs.push((answers, run.counts().await));
        run.shop.node.stop().await;
    }

    assert_eq!(runs[0], runs[1], "shop {kind}: {steps:?}");
    has_dropped.then(|| runs.swap_remove(0).1)
}

#[tokio::test(start_paused = true)]
async fn every_answer_and_count_is_the_same_with_and_without_drops() {
    let of_pages = [Decide, Decide, Report("impression"), Report("click"), PageListing, PagePromotion];
    let tracked = [Track("Promotion Viewed"), Track("Promotion Clicked")];
    let named = [Recommend, Recommend, Named("impression"), Named("click"), Named("conversion")];
    let unnamed = [Unnamed("impression"), Unnamed("click"), Unnamed("conversion"), Order, Refund, ServerListing];
    let links = [SignIn, SignIn, SignOut];
    let kinds = [&of_pages[..], &tracked, &named, &unnamed, &links, &[Wait; 3], &[Crowd; 4]].concat();

    let mut with_drops = 0;
    for seed in 0..soak(16) {
        let bytes = random_bytes(seed);
        let mut choices = Choices::new(&bytes);
        let steps = (0..14).map(|_| (*choices.pick(&kinds), *choices.pick(&[DEVICE, DEVICE, "cy"])));
        with_drops += u32::from(assert_drops_change_nothing(seed, &Vec::from_iter(steps)).await.is_some());
    }
    assert!(with_drops >= soak(16) / 3, "only {with_drops} histories have dropped the device");
}

#[tokio::test(start_paused = true)]
async fn a_sign_in_withdraws_the_impression_that_a_dropped_visitors_click_has_implied() {
    for drop in [Wait, Crowd] {
        let steps = [(Unnamed("click"), DEVICE), (Unnamed("impression"), "cy"), (drop, DEVICE), (SignIn, DEVICE)];
        let counts = assert_drops_change_nothing(0, &steps).await.unwrap();
        assert_eq!([&counts["report"][0]["impressions"], &counts["spent"]], [1, 1]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_view_with_a_token_and_one_without_are_two_after_a_drop() {
    let steps = [Recommend, Unnamed("click"), Wait, Named("impression"), Wait, Unnamed("impression")];
    assert_eq!(assert_drops_change_nothing(0, &steps.map(|step| (step, DEVICE))).await.unwrap()["spent"], 2);
}

#[tokio::test(start_paused = true)]
async fn an_evicted_device_still_leads_to_its_person() {
    let mut run = Run::start(dropping(), &kind_of_shop(0)).await;
    for (number, step) in [Recommend, Named("impression"), SignIn, Crowd, Wait].into_iter().enumerate() {
        run.shop.node.clock.advance(Duration::from_secs(61));
        run.step(step, DEVICE, number).await;
    }
    assert_eq!(used(&run.shop, "visitors").await, 0);

    run.step(Unnamed("conversion"), DEVICE, 9).await;
    assert_eq!(run.shop.profile(DEVICE).await["customerId"], "cy");
    assert_eq!(run.shop.impressions_and_conversions().await, json!([[1, 1]]));
}

#[tokio::test(start_paused = true)]
async fn a_visitor_who_expires_without_room_does_not_count_an_impression_again() {
    for (quota, memory) in [(0, 0), (1_000_000, 85)] {
        let mut run = Run::start(dropping(), &kind_of_shop(0)).await;
        run.step(Unnamed("impression"), DEVICE, 0).await;

        run.shop.set_quotas(json!({"visitorHistoryBytes": quota})).await;
        run.shop.node.handle.memory().set(memory, 100);
        run.shop.pass_days(2).await;

        run.shop.set_quotas(json!({"visitorHistoryBytes": 1_000_000})).await;
        run.step(Unnamed("conversion"), DEVICE, 1).await;
        assert_eq!(run.shop.impressions_and_conversions().await, json!([[1, 1]]), "{quota}, {memory}");
    }
}

#[tokio::test(start_paused = true)]
async fn neither_an_erased_visitor_nor_the_next_user_of_a_device_has_its_history() {
    for is_erased in [true, false] {
        let mut run = Run::start(dropping(), &kind_of_shop(0)).await;
        for step in [Decide, Report("impression"), Wait] {
            run.step(step, DEVICE, 0).await;
        }

        if is_erased {
            run.shop.node.ok("DELETE", &format!("/api/v1/profiles/{DEVICE}"), "").await;
        } else {
            run.step(SignIn, DEVICE, 0).await;
            run.step(SignOut, DEVICE, 0).await;
        }

        run.shop.pass_days(2).await;
        assert_eq!(run.step(ServerListing, DEVICE, 1).await, json!([]));
        assert_eq!(run.shop.impressions_and_conversions().await, json!([[1, 0]]), "{is_erased}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_dropped_proposition_proves_a_pages_order_until_its_window_ends() {
    for (days, is_accepted) in [(89, true), (91, false)] {
        let mut run = Run::start(dropping(), &kind_of_shop(1)).await;
        run.step(Decide, DEVICE, 0).await;
        run.shop.pass_days(days).await;

        let rejected = run.step(PagePromotion, DEVICE, 1).await;
        assert_eq!(rejected == json!([]), is_accepted, "{rejected}");
    }
}
