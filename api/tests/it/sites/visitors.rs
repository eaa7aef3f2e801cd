//! Visitors expire and are evicted. Their opt-outs, and what they counted for, stay.

use std::time::Duration;

use proffer_cluster::types::group::Group;
use proffer_engine::keys::ShardId;

use super::*;

pub(super) async fn used(shop: &Shop, table: &str) -> u64 {
    let usage = shop.node.ok("GET", "/api/v1/usage", "").await;
    usage["items"].as_array().unwrap().iter().find(|item| item["table"] == table).unwrap()["used"].as_u64().unwrap()
}

/// Opts the visitor `visitor:23:{user}` out, without a key.
pub(super) async fn opt_out(shop: &Shop, user: &str) -> StatusCode {
    shop.get(&format!("/udb/23/optout/i.gif?userKey={user}")).await.status
}

async fn open(bike_caps: Value, quotas: Value) -> Shop {
    let site = json!({"callsPerSecond": 0, "callsPerSecondPerAddress": 0, "evidenceVisitorsPerAddress": 0});
    let shop = Shop::open(bike_caps, site).await;
    shop.set_quotas(quotas).await;
    shop
}

/// Shows the visitor `visitor:web:{id}` an offer, and returns the offer.
async fn visit(shop: &Shop, id: impl ToString) -> Value {
    let reply = shop.ask(&[], json!({"visitor": id.to_string()})).await;
    assert_eq!(reply.headers.get("proffer-degraded"), None);
    let offer = reply.json()["slots"]["hero"][0].clone();
    if !offer.is_null() {
        shop.report(&offer["token"], "impression").await;
    }
    offer
}

/// Moves the clock. The writes that follow wake the leaders of both shards, which drop what has expired.
async fn pass_days(shop: &Shop, days: u64) {
    shop.node.clock.advance(Duration::from_secs(days * 86_400));
    tokio::time::sleep(Duration::from_millis(100)).await;
    let profiles = [0, 1].map(|shard| json!({"customerId": shop.node.customer_in(ShardId(shard)), "segments": []}));
    shop.node.ok("POST", "/api/v1/import", &json!({"profiles": profiles}).to_string()).await;
    tokio::time::sleep(Duration::from_millis(100)).await;
}

async fn exists(shop: &Shop, customer: &str) -> bool {
    shop.node.call("GET", &format!("/api/v1/profiles/{customer}"), "").await.status == 200
}

async fn stored_bytes(shop: &Shop) -> usize {
    let [first, second] = [0, 1].map(|shard| shop.node.stored(Group::Shard(ShardId(shard))));
    first.await.concat().len() + second.await.concat().len()
}

#[tokio::test(start_paused = true)]
async fn visitor_200_gets_a_real_offer_from_a_table_of_20() {
    let shop = open(json!([]), json!({"visitors": 20, "profiles": 2, "erasures": 0})).await;
    for number in 1..=200 {
        shop.node.clock.advance(Duration::from_millis(1));
        assert_eq!(name(&visit(&shop, number).await), "Bike");
    }
    assert_eq!(used(&shop, "visitors").await, 20);
    assert_eq!([shop.is_dropped("visitor:web:150").await, shop.is_dropped("visitor:web:200").await], [true, false]);
    let page = String::from_utf8(shop.node.call_as(Role::Monitor, "GET", "/metrics", "").await.bytes).unwrap();
    assert!(page.contains("\nproffer_visitors_evicted_total 180\n"));
    assert_eq!(shop.node.call_as(Role::Operator, "GET", "/cluster/erasures", "").await.json()["items"], json!([]));
}

#[tokio::test(start_paused = true)]
async fn a_decision_that_writes_nothing_keeps_its_visitor_from_eviction() {
    let shop = open(json!([]), json!({"visitors": 8})).await;
    visit(&shop, "regular").await;
    for number in 0..40 {
        shop.node.clock.advance(Duration::from_secs(60));
        shop.hero(json!({"visitor": "regular"})).await;
        visit(&shop, number).await;
    }
    assert_eq!([shop.is_dropped("visitor:web:regular").await, shop.is_dropped("visitor:web:0").await], [false, true]);
}

#[tokio::test(start_paused = true)]
async fn a_history_outlasts_the_outcome_window_for_a_long_cap_window_and_not_for_a_lifetime_cap() {
    for (cap, days) in [
        (json!({}), 10),
        (json!({"per": "day"}), 10),
        (json!({"per": "month"}), 30),
        (json!({"per": "month", "window": "rolling"}), 30),
    ] {
        let caps = json!([with(json!({"scope": "profile", "limit": 1}), &cap)]);
        let shop = open(caps, json!({"visitorIdleSeconds": 5 * 86_400})).await;
        shop.node.ok("PUT", "/api/v1/settings?wait=all", r#"{"outcomeWindowDays": 10}"#).await;
        assert_eq!(name(&visit(&shop, "v").await), "Bike");

        pass_days(&shop, 5).await;
        assert_eq!((used(&shop, "visitors").await, used(&shop, "visitorBytes").await), (0, 0), "{cap}");
        pass_days(&shop, days - 6).await;
        assert_eq!(shop.history("visitor:web:v").await.0, 1, "{cap}");

        pass_days(&shop, 1).await;
        assert_eq!(
            (exists(&shop, "visitor:web:v").await, used(&shop, "visitorHistoryBytes").await),
            (false, 0),
            "{cap}"
        );
        assert!(exists(&shop, "ann").await);
    }
}

#[tokio::test(start_paused = true)]
async fn a_drop_deletes_attributes_segments_and_events_and_only_a_history_keeps_the_profile() {
    let shop = open(json!([]), json!({})).await;
    let metric = json!({"name": "views", "aggregation": "count", "events": ["Viewed"]});
    shop.node.ok("POST", "/api/v1/behavioral-metrics?wait=all", &metric.to_string()).await;
    for id in ["visitor:web:shown", "visitor:web:other"] {
        shop.node.ok("PUT", &format!("/api/v1/profiles/{id}"), r#"{"attributes": {"a": 1}, "segments": ["s"]}"#).await;
        let event = json!({"customerId": id, "type": "Viewed", "idempotencyKey": "k"});
        shop.node.ok("POST", "/api/v1/events", &event.to_string()).await;
    }
    visit(&shop, "shown").await;
    let described = async || {
        let export = shop.export("visitor:web:shown").await;
        json!([export["attributes"], export["segments"], export["events"].as_array().unwrap().len()])
    };
    assert_eq!(described().await, json!([{"a": 1}, ["s"], 1]));

    pass_days(&shop, 31).await;
    assert_eq!(described().await, json!([{}, [], 0]));
    assert_eq!((shop.history("visitor:web:shown").await.0, exists(&shop, "visitor:web:other").await), (1, false));
}

#[tokio::test(start_paused = true)]
async fn a_dropped_visitors_daily_cap_still_follows_its_time_zone() {
    let shop = open(json!([{"scope": "profile", "limit": 1, "per": "day"}]), json!({"visitorIdleSeconds": 60})).await;
    shop.node.ok("PUT", "/api/v1/settings?wait=all", r#"{"customerTimeZoneAttribute": "zone"}"#).await;
    let attributes = json!({"attributes": {"zone": "Asia/Tokyo", "city": "Kyoto"}});
    shop.node.ok("PUT", "/api/v1/profiles/visitor:web:v", &attributes.to_string()).await;
    assert_eq!(name(&visit(&shop, "v").await), "Bike");

    // It is 21:00 in Tokyo.
    for (hours, offer) in [(2, "Book"), (2, "Bike"), (12, "Book")] {
        shop.node.clock.advance(Duration::from_hours(hours));
        tokio::time::sleep(Duration::from_secs(30)).await;
        let export = shop.export("visitor:web:v").await;
        assert_eq!([&export["dropped"], &export["attributes"]], [&json!(true), &json!({"zone": "Asia/Tokyo"})]);
        assert_eq!(name(&visit(&shop, "v").await), offer);
    }
}

#[tokio::test(start_paused = true)]
async fn a_visitor_is_not_dropped_while_it_holds_a_code() {
    let shop = open(json!([]), json!({"visitors": 4, "visitorIdleSeconds": 1})).await;
    let pool = json!({"name": "Sale", "offerId": "Bike", "kind": "shared", "code": "SALE"});
    shop.node.ok("POST", "/api/v1/code-pools?wait=all", &pool.to_string()).await;
    let hold = json!({"customerId": "visitor:web:v", "code": "SALE", "cartId": "1"});
    assert_eq!(shop.node.ok("POST", "/api/v1/redemptions/hold", &hold.to_string()).await["valid"], true);

    for number in 0..20 {
        shop.node.clock.advance(Duration::from_secs(1));
        visit(&shop, number).await;
    }
    assert!(!shop.is_dropped("visitor:web:v").await);

    pass_days(&shop, 1).await;
    assert_eq!(used(&shop, "visitors").await, 0);
}

#[tokio::test(start_paused = true)]
async fn an_evicted_visitor_keeps_its_reserved_units_its_caps_and_the_answer_for_a_retry() {
    let caps = json!([{"scope": "global", "limit": 100_000}, {"scope": "profile", "limit": 1}]);
    let shop = open(caps, json!({"visitors": 2})).await;
    tokio::time::sleep(Duration::from_secs(2)).await;
    let call = json!({"visitor": "first", "requestId": "r"});
    let offer = shop.hero(call.clone()).await;
    for number in 0..20 {
        shop.node.clock.advance(Duration::from_millis(1));
        assert_eq!(name(&shop.hero(json!({"visitor": number.to_string()})).await), "Bike");
    }
    assert!(shop.is_dropped("visitor:web:first").await);

    assert_eq!(name(&shop.hero(call).await), "Bike");
    shop.report(&offer["token"], "click").await;
    let budget = shop.node.ok("GET", "/api/v1/offers/Bike/budget?consistency=linearizable", "").await;
    assert_eq!([&budget["spent"], &budget["reserved"]], [1, 20]);
    assert_eq!(name(&shop.hero(json!({"visitor": "first"})).await), "Book");
}

#[tokio::test(start_paused = true)]
async fn experiment_results_are_the_same_with_and_without_eviction_and_expiry() {
    let mut results = Vec::new();
    for (quotas, days) in [(json!({}), 0), (json!({"visitors": 4}), 0), (json!({}), 31), (json!({}), 91)] {
        let shop = open(json!([]), quotas).await;
        shop.node.ok("PUT", "/api/v1/settings?wait=all", r#"{"globalHoldout": {"percent": 30}}"#).await;
        for number in 0..60 {
            let offer = visit(&shop, number).await;
            if number % 2 == 0 && !offer.is_null() {
                shop.report(&offer["token"], "click").await;
            }
            if number % 3 == 0 {
                let order = json!({"customerId": format!("visitor:web:{number}"), "offerId": "Bike", "outcome": "conversion",
                    "conversionValue": number + 1, "idempotencyKey": "k"});
                shop.node.ok("POST", "/api/v1/respond", &order.to_string()).await;
            }
        }
        pass_days(&shop, days).await;
        let mut arms = Vec::new();
        for query in
            ["", "outcome=conversion", "outcome=dismiss", "offerId=Bike", "offerId=Bike&outcome=click", "offerId=Book"]
        {
            let result = shop.node.ok("GET", &format!("/api/v1/experiments/global-holdout/results?{query}"), "").await;
            arms.push(["treatment", "control"].map(|arm| result["arms"][arm].clone()));
        }
        results.push((used(&shop, "visitors").await, arms));
    }
    let [treated, held_out] = &results[0].1[1];
    assert_eq!(treated["converted"].as_u64().unwrap() + held_out["converted"].as_u64().unwrap(), 20);
    assert_eq!(results[1..], [4, 0, 0].map(|visitors| (visitors, results[0].1.clone())));
}

/// Returns a shop that holds out half of its visitors, with an outcome window of 7 days.
async fn open_with_holdout(bike_caps: Value, window_days: u32) -> Shop {
    let shop = open(bike_caps, json!({"visitorIdleSeconds": 86_400})).await;
    let settings = json!({"outcomeWindowDays": 7, "globalHoldout": {"percent": 50, "windowDays": window_days}});
    shop.node.ok("PUT", "/api/v1/settings?wait=all", &settings.to_string()).await;
    shop
}

/// Lets the same 20 visitors come, and returns the sizes of the treated and the held-out arm.
async fn arms_after_visits(shop: &Shop) -> [u64; 2] {
    for number in 0..20 {
        visit(shop, number).await;
    }
    let results = shop.node.ok("GET", "/api/v1/experiments/global-holdout/results", "").await;
    ["treatment", "control"].map(|arm| results["arms"][arm]["customers"].as_u64().unwrap())
}

#[tokio::test(start_paused = true)]
async fn a_long_cap_or_policy_lets_a_returning_visitor_enroll_again_in_both_arms_or_in_neither() {
    let monthly = json!([{"scope": "profile", "limit": 100, "per": "month", "window": "rolling"}]);
    let cooldown = json!({"name": "Pause", "ruleType": "cooldown", "status": "active",
        "config": {"cooldownHours": 720, "enforcement": "strict"}});

    for (caps, policy, days_away, arms) in [
        (json!([]), None, 10, [20, 20]),
        (monthly.clone(), None, 10, [10, 10]),
        (monthly, None, 40, [20, 20]),
        (json!([]), Some(&cooldown), 10, [10, 10]),
        (json!([]), Some(&cooldown), 40, [20, 20]),
    ] {
        let shop = open_with_holdout(caps.clone(), 7).await;
        if let Some(policy) = policy {
            shop.node.ok("POST", "/api/v1/contact-policies?wait=all", &policy.to_string()).await;
        }
        assert_eq!(arms_after_visits(&shop).await, [10, 10]);

        pass_days(&shop, days_away).await;
        assert_eq!(arms_after_visits(&shop).await, arms, "{caps} {policy:?} after {days_away} days");
    }
}

#[tokio::test(start_paused = true)]
async fn a_further_offer_does_not_keep_a_treated_visitor_enrolled_longer() {
    let shop = open_with_holdout(json!([{"scope": "profile", "limit": 1}]), 30).await;
    // At the second visit, the cap leads treated visitors to another offer, which opens a window of its own.
    for days_away in [20, 20, 40] {
        assert_eq!(arms_after_visits(&shop).await, [10, 10]);
        pass_days(&shop, days_away).await;
    }
    assert_eq!(arms_after_visits(&shop).await, [20, 20]);
}

#[tokio::test(start_paused = true)]
async fn a_late_impression_or_click_does_not_keep_a_treated_visitor_enrolled_longer() {
    let weekly = json!([{"scope": "profile", "limit": 100, "per": "week", "window": "rolling"}]);
    for (caps, outcome, names_decision, days_away, arms) in [
        (json!([]), "impression", true, 3, [20, 20]),
        (json!([]), "click", true, 3, [20, 20]),
        (json!([]), "click", false, 3, [20, 20]),
        (weekly.clone(), "impression", true, 5, [10, 10]),
        (weekly, "impression", true, 10, [20, 20]),
    ] {
        let shop = open_with_holdout(caps, 7).await;
        let mut reports = Vec::new();
        for number in 0..20 {
            let customer = format!("visitor:web:{number}");
            let answer = shop.node.ok("POST", "/api/v1/recommend", &json!({"customerId": customer}).to_string()).await;
            let mut report =
                json!({"customerId": customer, "offerId": "Bike", "outcome": outcome, "idempotencyKey": "late"});
            if names_decision {
                report["recommendationId"] = answer["recommendationId"].clone();
            }
            reports.extend((answer["count"] != 0).then_some(report));
        }
        assert_eq!(reports.len(), 10);

        pass_days(&shop, 5).await;
        for report in reports {
            shop.node.ok("POST", "/api/v1/respond", &report.to_string()).await;
        }
        pass_days(&shop, days_away).await;
        assert_eq!(arms_after_visits(&shop).await, arms, "{outcome} {names_decision} after {days_away} days");
    }
}

#[tokio::test(start_paused = true)]
async fn an_outcome_after_the_outcome_window_does_not_keep_a_treated_visitor_enrolled_longer() {
    for outcome in ["impression", "click"] {
        // Both arms keep their histories for the outcome window and the cap's week.
        let shop =
            open_with_holdout(json!([{"scope": "profile", "limit": 100, "per": "week", "window": "rolling"}]), 7).await;
        let mut treated = Vec::new();
        for number in 0..20 {
            treated.extend((!visit(&shop, number).await.is_null()).then_some(number));
        }

        pass_days(&shop, 10).await;
        for number in treated {
            let report = json!({"customerId": format!("visitor:web:{number}"), "offerId": "Bike", "outcome": outcome,
                "idempotencyKey": "late"});
            shop.node.ok("POST", "/api/v1/respond", &report.to_string()).await;
        }
        pass_days(&shop, 5).await;
        assert_eq!(arms_after_visits(&shop).await, [20, 20], "{outcome}");
    }
}

#[tokio::test(start_paused = true)]
async fn buyers_stay_enrolled_equally_long_with_and_without_an_order_id() {
    let shop = open_with_holdout(json!([]), 7).await;
    for number in 0..20 {
        let is_treated = !visit(&shop, number).await.is_null();
        let purchase = json!({"customerId": format!("visitor:web:{number}"), "offerId": "Bike", "outcome": "conversion",
            "orderId": is_treated.then_some("1"), "idempotencyKey": "k"});
        shop.node.ok("POST", "/api/v1/respond", &purchase.to_string()).await;
    }

    pass_days(&shop, 40).await;
    assert_eq!(arms_after_visits(&shop).await, [10, 10]);
}

#[tokio::test(start_paused = true)]
async fn an_opt_out_outlasts_eviction_and_an_alias_until_400_days_after_the_last_visit() {
    let shop = open(json!([]), json!({"visitors": 8})).await;
    let users = ["gone", "back", "merged", "imported", "erased"];
    for user in users {
        shop.get(shop.ads(user, json!({})).await[0]["impressionUrl"].as_str().unwrap()).await;
        if user != "imported" {
            assert_eq!(opt_out(&shop, user).await, 200);
        }
    }
    shop.node.ok("PUT", "/api/v1/profiles/visitor:23:imported/preferences", r#"{"optOuts": [{"scope": "all"}]}"#).await;
    shop.node.ok("POST", "/api/v1/profiles/bob/merge", r#"{"from": "visitor:23:merged"}"#).await;
    shop.node.clock.advance(Duration::from_secs(1));
    for number in 0..30 {
        visit(&shop, number).await;
    }
    assert!(shop.is_dropped("visitor:23:gone").await);
    shop.node.call("DELETE", "/api/v1/profiles/visitor:23:erased", "").await;
    let opted_out = async || {
        let mut found = Vec::new();
        for user in users {
            let export = shop.export(&format!("visitor:23:{user}")).await;
            found.extend((export["optOuts"][0].is_object() && export["customerId"] != "bob").then_some(user));
        }
        found
    };
    pass_days(&shop, 400).await;
    assert_eq!((opted_out().await, used(&shop, "visitorBytes").await), (users[..4].to_vec(), 0));
    assert_eq!(shop.ads("back", json!({})).await, json!([]));
    pass_days(&shop, 2).await;
    assert_eq!(opted_out().await, ["back"]);
    pass_days(&shop, 400).await;
    assert_eq!((used(&shop, "visitorOptOuts").await, shop.opt_outs("bob").await.len()), (0, 1));
}

#[tokio::test(start_paused = true)]
async fn a_visit_while_signed_in_renews_the_browsers_opt_out() {
    let shop = open(json!([]), json!({})).await;
    shop.node.ok("PUT", "/api/v1/profiles/visitor:web:v/preferences", r#"{"optOuts": [{"scope": "all"}]}"#).await;
    for _ in 0..3 {
        pass_days(&shop, 300).await;
        assert_eq!(
            shop.hero(json!({"visitor": "v", "customer": shop.token("web", json!({})).await})).await,
            Value::Null
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_full_table_of_opt_outs_drops_none_and_leaves_the_choice_to_the_cookie() {
    let shop = open(json!([]), json!({"visitorOptOuts": 4})).await;
    let mut stored = Vec::new();
    for user in (0..20).map(|number| number.to_string()) {
        match opt_out(&shop, &user).await.as_u16() {
            200 => stored.push(user),
            status => assert_eq!(status, 409),
        }
    }
    assert_eq!(stored.len(), 4);
    for user in stored {
        assert_eq!(shop.ads(&user, json!({})).await, json!([]));
    }
    let out = json!({"consent": [{"value": {"general": "out"}}], "identityMap": {"ECID": [{"id": "42"}]}});
    let answer = shop.post("/ee/v1/privacy/set-consent?configId=stream", out).await;
    assert!(answer.status == 200 && answer.json().to_string().contains("general=out"));
    assert_eq!(shop.alloy(&[("Cookie", "kndctr_ABC_AdobeOrg_consent=general=out")], json!({})).await, "");
}

#[tokio::test(start_paused = true)]
async fn erased_visitors_leave_the_list_of_erasures_to_customers() {
    let shop = open(json!([]), json!({"erasures": 2, "visitorErasures": 20})).await;
    for number in 0..60 {
        shop.node.call("DELETE", &format!("/api/v1/profiles/visitor:web:{number}"), "").await;
    }
    assert_eq!(shop.node.call("DELETE", "/api/v1/profiles/ann", "").await.status, 204);
    let listed = shop.node.call_as(Role::Operator, "GET", "/cluster/erasures", "").await.json();
    assert_eq!(listed["items"].as_array().unwrap().len(), 21);
}

#[tokio::test(start_paused = true)]
async fn a_claimed_id_is_a_visitor_until_a_key_writes_it() {
    let shop = Shop::open(json!([]), json!({"trustClaimedIds": true})).await;
    for customer in ["ann", "bob", "eve"] {
        shop.report(&shop.hero(json!({"customer": customer})).await["token"], "impression").await;
    }
    shop.node.ok("PUT", "/api/v1/profiles/bob", r#"{"segments": ["new"]}"#).await;
    pass_days(&shop, 91).await;
    assert_eq!([shop.history("ann").await.0, shop.history("bob").await.0, shop.history("eve").await.0], [1, 1, 0]);
}

#[tokio::test(start_paused = true)]
async fn batches_and_samples_leave_visitors_out_unless_asked() {
    let shop = open(json!([]), json!({})).await;
    visit(&shop, "dropped").await;
    shop.node.clock.advance(Duration::from_hours(31 * 24));
    tokio::time::sleep(Duration::from_secs(30)).await;
    assert!(shop.is_dropped("visitor:web:dropped").await);

    for number in 0..40 {
        visit(&shop, number).await;
    }
    opt_out(&shop, "out").await;
    for (members, count) in [(json!({}), 1), (json!({"includeVisitors": true}), 41)] {
        let batch = with(json!({"request": {"channel": "web"}}), &members);
        let what_if = json!({"profiles": batch, "changes": [{"kind": "offers", "id": "Bike", "set": {"priority": 1}}]});
        for (path, body, member) in [("batch-decisions", &batch, "decided"), ("what-if", &what_if, "decisions")] {
            let reply = shop.node.call("POST", &format!("/api/v1/{path}"), &body.to_string()).await;
            let lines = String::from_utf8(reply.bytes).unwrap();
            let last: Value = serde_json::from_str(lines.lines().last().unwrap()).unwrap();
            assert_eq!(last[member], count, "{last}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_cap_still_counts_once_when_there_is_no_room_for_the_keys_of_outcomes() {
    let shop = open(json!([{"scope": "profile", "limit": 2}]), json!({"siteOutcomeKeys": 0})).await;
    let first = visit(&shop, "v").await;
    shop.report(&first["token"], "impression").await;
    assert_eq!(shop.history("visitor:web:v").await.0, 1);
    assert_eq!(name(&visit(&shop, "v").await), "Bike");
    assert_eq!((name(&visit(&shop, "v").await), used(&shop, "siteOutcomeKeys").await), ("Book", 0));
}

#[tokio::test(start_paused = true)]
async fn without_room_for_their_histories_visitors_get_no_offer_and_the_offers_that_they_have_got_still_count() {
    let caps = [json!([]), json!([{"scope": "profile", "limit": 100}])];
    for (caps, is_memory_short) in caps.into_iter().flat_map(|caps| [(caps.clone(), false), (caps, true)]) {
        let site = json!({"trustClaimedIds": true, "callsPerSecond": 0, "callsPerSecondPerAddress": 0});
        let shop = Shop::open(caps, site).await;
        shop.set_quotas(json!({"visitorHistoryBytes": 40_000, "visitors": 4})).await;
        let claimed = shop.hero(json!({"customer": "eve"})).await;
        let offer = shop.hero(json!({"visitor": "v"})).await;

        let mut shown = 2;
        if is_memory_short {
            shop.node.handle.memory().set(85, 100);
        }
        for number in 0..200 {
            shop.node.clock.advance(Duration::from_millis(1));
            let offer = shop.hero(json!({"visitor": number.to_string()})).await;
            if name(&offer) == "Bike" {
                shop.report(&offer["token"], "impression").await;
                shown += 1;
            }
        }
        assert!(used(&shop, "visitorHistoryBytes").await <= 35_000);

        for who in [json!({"visitor": "new"}), json!({"customer": "fay"})] {
            assert_eq!(shop.ask(&[], who).await.headers["proffer-degraded"], "room");
        }
        shop.report(&offer["token"], "click").await;
        shop.report(&claimed["token"], "click").await;
        assert_eq!(opt_out(&shop, "pfv_new").await, 200);

        tokio::time::sleep(Duration::from_secs(15)).await;
        let row = shop.node.ok("GET", "/api/v1/reports", "").await["items"][0].take();
        assert_eq!([&row["impressions"], &row["clicks"]], [shown, 2], "{row}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_refused_outcome_of_a_page_gets_an_error_in_every_protocol_and_a_click_still_redirects() {
    let shop = open(json!([{"scope": "profile", "limit": 100}]), json!({})).await;
    let offer = shop.hero(json!({"visitor": "v"})).await;
    let ad = shop.ads("v", json!({})).await[1].take();
    let asking = json!({"events": [{"query": {"personalization": {"decisionScopes": ["hero"]}}}]});
    let proposition = shop.post(INTERACT, asking).await.json()["handle"][1]["payload"][0].take();
    shop.set_quotas(json!({"visitorHistoryBytes": 0})).await;

    let click = json!({"token": offer["token"], "outcome": "click"});
    let events = json!({"events": [click]});
    let decisioning = json!({"propositions": [proposition], "propositionEventType": {"interact": 1}});
    let interaction = json!({"events": [{"xdm": {"_experience": {"decisioning": decisioning}}}]});
    for (reply, status) in [
        (shop.post("/web/v1/web/events", events.clone()).await, 409),
        (shop.get(ad["events"][0]["url"].as_str().unwrap()).await, 409),
        (shop.post("/ee/v1/collect?configId=stream", interaction.clone()).await, 409),
        (shop.post(INTERACT, interaction).await, 200),
    ] {
        assert!(reply.status == status && reply.json().to_string().contains("visitorHistoryBytes"), "{reply:?}");
    }
    assert_eq!(shop.get(ad["clickUrl"].as_str().unwrap()).await.status, 302);

    let of_customer = shop.hero(json!({"customer": shop.token("web", json!({})).await})).await;
    let both = json!({"events": [click, {"token": of_customer["token"], "outcome": "click"}]});
    assert_eq!(shop.post("/web/v1/web/events", both).await.json()["type"], "/problems/partially-applied");

    shop.set_quotas(json!({"visitorHistoryBytes": 100_000})).await;
    assert_eq!(shop.post("/web/v1/web/events", events).await.status, 204);
    assert_eq!(shop.history("visitor:web:v").await.0, 1);
}

#[tokio::test(start_paused = true)]
async fn a_history_takes_the_same_room_after_a_drop_and_a_full_table_accepts_opt_outs_refunds_and_sign_ins() {
    let shop = open(json!([]), json!({})).await;
    let order =
        |id| json!({"customerId": "visitor:23:v", "type": "Paid", "orderId": id, "value": 5, "idempotencyKey": id});
    shop.node.ok("PUT", "/api/v1/profiles/visitor:23:v", r#"{"attributes": {"city": "Bonn"}}"#).await;
    shop.node.ok("POST", "/api/v1/events", &order("1").to_string()).await;
    let bytes = used(&shop, "visitorHistoryBytes").await;

    pass_days(&shop, 31).await;
    assert_eq!([used(&shop, "visitors").await, used(&shop, "visitorHistoryBytes").await], [0, bytes]);

    shop.set_quotas(json!({"visitorHistoryBytes": 0})).await;
    assert_eq!(shop.node.call("POST", "/api/v1/events", &order("2").to_string()).await.status, 409);
    assert_eq!(opt_out(&shop, "v").await, 200);
    let refund = with(order("1"), &json!({"refundId": "r", "value": -1, "idempotencyKey": "refund"}));
    shop.node.ok("POST", "/api/v1/events", &refund.to_string()).await;
    let early = with(refund, &json!({"customerId": "visitor:23:unknown"}));
    shop.node.ok("POST", "/api/v1/events", &early.to_string()).await;

    shop.node.ok("POST", "/api/v1/profiles/ann/merge", r#"{"from": "visitor:23:v"}"#).await;
    assert_eq!(shop.opt_outs("ann").await.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn an_export_has_the_history_of_a_dropped_visitor() {
    let shop = open(json!([]), json!({})).await;
    visit(&shop, "v").await;
    pass_days(&shop, 31).await;

    let mut listed = Vec::new();
    let mut page = shop.node.ok("GET", "/api/v1/profiles?history=true", "").await;
    while let Some(cursor) = page["nextCursor"].as_str().map(str::to_owned) {
        listed.append(page["items"].as_array_mut().unwrap());
        page = shop.node.ok("GET", &format!("/api/v1/profiles?history=true&cursor={cursor}"), "").await;
    }
    listed.append(page["items"].as_array_mut().unwrap());

    let visitor = listed.iter().find(|profile| profile["customerId"] == "visitor:web:v").unwrap();
    assert_eq!(visitor["history"][0]["outcome"], "impression");
}

#[tokio::test(start_paused = true)]
async fn a_dropped_visitor_can_opt_out_although_no_other_visitor_can_be_evicted() {
    let shop = open(json!([]), json!({})).await;
    shop.get(shop.ads("v", json!({})).await[0]["impressionUrl"].as_str().unwrap()).await;
    pass_days(&shop, 31).await;
    shop.set_quotas(json!({"visitors": 0})).await;

    assert_eq!(opt_out(&shop, "v").await, 200);
    shop.node.ok("PUT", "/api/v1/profiles/visitor:23:w/preferences", r#"{"optOuts": [{"scope": "all"}]}"#).await;
    assert_eq!([shop.opt_outs("visitor:23:v").await.len(), shop.opt_outs("visitor:23:w").await.len()], [1, 1]);
}

#[tokio::test(start_paused = true)]
async fn with_low_memory_only_a_stored_visitor_can_opt_out() {
    let shop = open(json!([]), json!({})).await;
    shop.node.ok("PUT", "/api/v1/profiles/visitor:23:stored", r#"{"segments": ["a"]}"#).await;
    for (memory, user, status) in [(85, "first", 200), (90, "second", 409), (90, "stored", 200)] {
        shop.node.handle.memory().set(memory, 100);
        assert_eq!(opt_out(&shop, user).await, status, "{user}");
    }
}

#[tokio::test(start_paused = true)]
async fn with_tight_memory_a_tenant_with_many_histories_gets_offers_only_for_customers() {
    let shop = open(json!([]), json!({})).await;
    let history = |number: usize| {
        let id = format!("visitor:web:{}", number % 10);
        json!({"customerId": id, "id": number.to_string(), "type": "Paid", "orderId": format!("{number:0>200}"),
            "value": 1, "timestamp": "2026-05-01T00:00:00Z"})
    };
    let lines = Vec::from_iter((0..8_000).map(history));
    shop.node.ok("POST", "/api/v1/import", &json!({"history": lines}).to_string()).await;
    let offer = shop.hero(json!({"visitor": "0"})).await;

    shop.node.handle.memory().set(75, 100);
    assert_eq!(shop.ask(&[], json!({"visitor": "0"})).await.headers["proffer-degraded"], "room");
    assert_eq!(name(&shop.hero(json!({"customer": shop.token("web", json!({})).await})).await), "Bike");
    shop.report(&offer["token"], "click").await;
}

#[tokio::test(start_paused = true)]
async fn with_tight_memory_the_table_of_visitors_stays_level() {
    let shop = open(json!([]), json!({})).await;
    let note = json!({"attributes": {"note": "x".repeat(50_000)}}).to_string();
    for number in 0..100 {
        shop.node.ok("PUT", &format!("/api/v1/profiles/visitor:web:old{number}"), &note).await;
    }
    let before = used(&shop, "visitorBytes").await;
    shop.node.handle.memory().set(75, 100);
    for number in 0..20 {
        shop.node.clock.advance(Duration::from_millis(1));
        assert_eq!(name(&visit(&shop, number).await), "Bike");
        shop.node.ok("PUT", &format!("/api/v1/profiles/visitor:web:new{number}"), &note).await;
    }
    // The table neither grows nor drains: each of the two shards stays within one step of its size.
    let after = used(&shop, "visitorBytes").await;
    assert!(after.abs_diff(before) <= 2 * 65_536, "{before} became {after}");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: ops/test-long sites runs it"]
async fn after_800_days_of_visitors_who_never_return_memory_is_level_and_nothing_was_refused() {
    let quotas = json!({"profiles": 4, "visitors": 200, "visitorOptOuts": 400, "siteOutcomeKeys": 40});
    let shop = open(json!([{"scope": "profile", "limit": 5}]), quotas).await;
    shop.node.ok("PUT", "/api/v1/settings?wait=all", r#"{"globalHoldout": {"percent": 10}}"#).await;
    let mut sizes = Vec::new();
    for day in (0..800).step_by(4) {
        for number in 0..10 {
            let id = format!("{day:03}-{number}");
            match number {
                0..3 => assert_eq!(opt_out(&shop, &id).await, 200),
                _ => drop(visit(&shop, id).await),
            }
        }
        pass_days(&shop, 4).await;
        if day % 100 == 96 {
            sizes.push(stored_bytes(&shop).await);
        }
    }
    assert_eq!(shop.metric(r#"outcomes_total{result="lost"}"#).await, 0);
    assert!(sizes[4..].iter().all(|size| size.abs_diff(sizes[4]) < sizes[4] / 25), "{sizes:?}");
    assert!((300..400).contains(&used(&shop, "visitorOptOuts").await) && used(&shop, "visitors").await < 100);
}

#[tokio::test(start_paused = true)]
async fn a_proposition_is_positive_evidence_once_even_if_its_visitor_is_evicted_in_between() {
    let shop = open(json!([]), json!({"visitors": 2})).await;
    let ad = shop.ads("first", json!({})).await[0].take();
    shop.get(ad["clickUrl"].as_str().unwrap()).await;
    for number in 0..20 {
        shop.node.clock.advance(Duration::from_secs(1));
        visit(&shop, number).await;
    }
    assert!(shop.is_dropped("visitor:23:first").await);
    shop.get(ad["events"][0]["url"].as_str().unwrap()).await;
    assert_eq!(shop.history("visitor:23:first").await.1, ["click", "conversion"]);
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(
        shop.node.ok("GET", "/api/v1/offers/Bike/propensity", "").await["global"],
        json!({"shown": 21, "positive": 1})
    );
}

#[tokio::test(start_paused = true)]
async fn a_dropped_visitor_keeps_the_orders_that_servers_have_reported() {
    let shop = open(json!([]), json!({"visitors": 2})).await;
    let metric = json!({"name": "spent", "aggregation": "sum", "outcomes": ["conversion"]});
    shop.node.ok("POST", "/api/v1/behavioral-metrics", &metric.to_string()).await;
    let order = async |key: &str, value: i32| {
        let body = json!({"customerId": "visitor:web:v", "offerId": "Bike", "outcome": "conversion", "orderId": "1",
            "conversionValue": value, "idempotencyKey": key});
        shop.node.ok("POST", "/api/v1/respond", &body.to_string()).await
    };

    order("first", 80).await;
    for number in 0..20 {
        shop.node.clock.advance(Duration::from_millis(1));
        visit(&shop, number).await;
    }
    assert_eq!(used(&shop, "visitors").await, 2);
    assert_eq!(order("again", 80).await["repeat"], true);

    pass_days(&shop, 31).await;
    assert_eq!(used(&shop, "visitors").await, 0);
    order("refund", -30).await;
    assert_eq!(shop.node.ok("GET", "/api/v1/profiles/visitor:web:v", "").await["metrics"]["spent"], 50);

    for days in [31, 400] {
        assert!(exists(&shop, "visitor:web:v").await);
        pass_days(&shop, days).await;
    }
    assert!(!exists(&shop, "visitor:web:v").await);
}

#[tokio::test(start_paused = true)]
async fn a_refund_lowers_the_experiment_of_a_dropped_visitor() {
    let shop = open(json!([]), json!({})).await;
    shop.node.ok("PUT", "/api/v1/settings?wait=all", r#"{"globalHoldout": {"percent": 0}}"#).await;
    visit(&shop, "v").await;

    for (value, revenue) in [(80, 80), (-30, 50)] {
        let body = json!({"customerId": "visitor:web:v", "offerId": "Bike", "outcome": "conversion", "orderId": "1",
            "conversionValue": value, "idempotencyKey": value.to_string()});
        shop.node.ok("POST", "/api/v1/respond", &body.to_string()).await;
        pass_days(&shop, 31).await;

        let results = shop.node.ok("GET", "/api/v1/experiments/global-holdout/results", "").await;
        assert_eq!(used(&shop, "visitors").await, 0);
        assert_eq!(results["arms"]["treatment"]["revenue"], revenue);
    }
}

#[tokio::test(start_paused = true)]
async fn a_full_profile_counts_a_reserved_impression_and_reports_other_outcomes_as_ignored() {
    let shop = open(json!([{"scope": "profile", "limit": 1}]), json!({})).await;
    let ad = shop.ads("eve", json!({})).await[0].take();
    shop.set_quotas(json!({"factBytes": 1})).await;

    for pixel in ["impressionUrl", "clickUrl"] {
        shop.get(ad[pixel].as_str().unwrap()).await;
    }
    assert_eq!(shop.history("visitor:23:eve").await, (1, Vec::new()));

    tokio::time::sleep(Duration::from_secs(5)).await;
    let report = shop.node.ok("GET", "/api/v1/reports?groupBy=day", "").await;
    assert_eq!(report["items"][0]["notCounted"]["ignored"], 1, "{report}");
}
