//! Tied offers share the traffic, and a model's value ranks.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Value, json};

use super::{Shop, names};
use crate::node::in_batches;

/// A shop whose offers A, B and C tie.
async fn tied(splits: [f64; 3]) -> Shop {
    let shop = Shop::open().await;
    let offer = |(name, split)| json!({"name": name, "status": "active", "split": split});
    let offers: Vec<Value> = ["A", "B", "C"].into_iter().zip(splits).map(offer).collect();
    shop.import(json!({"offers": offers})).await;
    shop
}

fn asking(customer: usize) -> Value {
    json!({"customerId": format!("c{customer}"), "limit": 1})
}

/// Returns the offer of each of 150 visitors.
async fn winners(shop: &Shop, route: &str) -> Vec<String> {
    let mut winners = Vec::new();
    for customer in 0..150 {
        winners.extend(names(&shop.post(route, asking(customer)).await));
    }
    winners
}

/// Checks the visitors of A, B and C, to within three standard deviations.
#[track_caller]
fn assert_about(winners: &[String], expected: [usize; 3]) {
    let found = ["A", "B", "C"].map(|name| winners.iter().filter(|winner| *winner == name).count());
    assert!(found.iter().zip(expected).all(|(found, expected)| found.abs_diff(expected) <= 18), "{found:?}");
}

async fn stream(shop: &Shop, route: &str, body: Value) -> Vec<Value> {
    let reply = shop.node.call("POST", &format!("/api/v1/{route}"), &body.to_string()).await;
    assert_eq!(reply.status, 200, "{}", String::from_utf8_lossy(&reply.bytes));
    serde_json::Deserializer::from_slice(&reply.bytes).into_iter().map(Result::unwrap).collect()
}

#[tokio::test(start_paused = true)]
async fn three_equal_offers_get_a_third_of_the_visitors_each_and_always_the_same_ones() {
    let shop = tied([1.0; 3]).await;
    let first = winners(&shop, "recommend").await;
    assert_about(&first, [50, 50, 50]);
    assert_eq!(winners(&shop, "simulate").await, first);
    for customer in 0..10 {
        let mut body = asking(customer);
        body["trace"] = json!(true);
        let record = shop.post("recommend", body).await["meta"]["trace"]["record"].clone();
        assert_eq!(shop.post("replay", json!({"trace": record})).await["same"], true);
    }
}

#[tokio::test(start_paused = true)]
async fn splits_set_the_shares_also_after_an_offer_is_paused() {
    let shop = tied([4.0, 1.0, 1.0]).await;
    assert_about(&winners(&shop, "simulate").await, [100, 25, 25]);
    shop.put("offers/A", json!({"status": "paused"})).await;
    assert_about(&winners(&shop, "simulate").await, [0, 75, 75]);
}

#[tokio::test(start_paused = true)]
async fn a_batch_and_why_not_agree_with_single_decisions() {
    let shop = tied([1.0; 3]).await;
    let profiles: Vec<Value> =
        (0..150).map(|number| json!({"customerId": format!("c{number}"), "segments": ["all"]})).collect();
    shop.import(json!({"profiles": profiles})).await;
    let single = winners(&shop, "simulate").await;
    let lines = stream(&shop, "batch-decisions", json!({"request": {"limit": 1}})).await;
    let decided = lines.iter().filter(|line| line["type"] == "decision");
    let batch: BTreeMap<_, _> =
        decided.map(|line| (line["customerId"].as_str().unwrap(), names(&line["answer"]))).collect();
    assert!((0..150).all(|number| batch[&*format!("c{number}")] == single[number..=number]));

    let loser = single.iter().position(|winner| winner != "A").unwrap();
    let why = shop.post("why-not?offerId=A", asking(loser)).await;
    assert_eq!([&why["removed"]["stage"], &why["removed"]["detail"]], ["rank", "lost a tie"]);
    assert!(why["summary"][1].to_string().contains("lost a tie"), "{why}");
}

#[tokio::test(start_paused = true)]
async fn a_forecast_shares_a_tie_even_from_one_sampled_customer() {
    let shop = tied([2.0, 1.0, 1.0]).await;
    shop.put("profiles/ann", json!({"attributes": {"age": 30}})).await;
    let body = json!({"until": "tomorrow", "profiles": {"request": {"limit": 1}}, "decisionsPerDay": 1_000, "returningPercent": 0});
    let report = stream(&shop, "forecast", body).await.pop().unwrap();
    for (name, expected) in [("A", 500), ("B", 250), ("C", 250)] {
        let offer = report["offers"].as_array().unwrap().iter().find(|offer| offer["offerName"] == name).unwrap();
        assert!(offer["deliveredByDay"][1].as_u64().unwrap().abs_diff(expected) < 60, "{report}");
    }
}

/// A shop that ranks by a model. It says 0.119 for no visits and 0.881 for four.
async fn modeled(model_type: &str, config: Value) -> Shop {
    let shop = Shop::open().await;
    shop.post("algorithm-models", json!({"name": "Visits", "modelType": model_type, "config": config})).await;
    let config = json!({"method": "propensity", "modelKey": "visits"});
    shop.flow(json!([{"id": "score", "type": "score", "phase": 2, "position": 1, "config": config}]), json!({})).await;
    shop
}

fn regression(intercept: f64, calibrate: bool) -> Value {
    let features = json!([{"expression": "attributes.visits", "coefficient": 1}]);
    json!({"intercept": intercept, "features": features, "calibrate": calibrate})
}

/// Returns the scores of an offer for customers with no visits and with four.
async fn scores(shop: &Shop, name: &str) -> [f64; 2] {
    let mut scores = [0.0; 2];
    for (score, visits) in scores.iter_mut().zip([0, 4]) {
        let answer = shop.post("simulate", json!({"customerId": "new", "attributes": {"visits": visits}})).await;
        let found = answer["decisions"].as_array().unwrap().iter().find(|one| one["offerName"] == name);
        *score = found.unwrap()["score"].as_f64().unwrap();
    }
    scores
}

/// Shows A to so many customers, half of them with four visits. Every tenth clicks. Returns once decisions read those outcomes.
async fn traffic(shop: &Shop, customers: usize) {
    let visits = (0..customers).map(async |number| {
        let customer = format!("c{number}");
        let answer =
            shop.post("recommend", json!({"customerId": customer, "attributes": {"visits": number % 2 * 4}})).await;
        let id = &answer["recommendationId"];
        for outcome in ["impression", "click"].into_iter().take(if number % 10 == 1 { 2 } else { 1 }) {
            shop.report(
                "respond",
                json!({"customerId": customer, "recommendationId": id, "offerId": "A", "outcome": outcome}),
            )
            .await;
        }
    });
    in_batches(visits).await;
    for _ in 0..1_000 {
        let counted = &shop.get("offers/A/propensity").await["global"];
        if counted["shown"] == customers && counted["positive"] == customers / 10 {
            return;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    panic!("{}", shop.get("offers/A/propensity").await);
}

#[tokio::test(start_paused = true)]
async fn traffic_does_not_change_the_value_of_a_model() {
    let expression = "attributes.visits";
    let e = std::f64::consts::E;
    let points = json!([{"to": 1, "points": -2}, {"from": 1, "points": 2}]);
    let low = 0.5 / (e * e);
    let likelihoods =
        json!([{"to": 1, "positive": low, "negative": 0.5}, {"from": 1, "positive": 0.5, "negative": low}]);
    for (model_type, config) in [
        ("logistic_regression", regression(-2.0, false)),
        (
            "scorecard",
            json!({"pointsToDoubleOdds": 2_f64.ln(), "characteristics": [{"expression": expression, "bins": points}]}),
        ),
        ("bayesian", json!({"predictors": [{"expression": expression, "bins": likelihoods}]})),
    ] {
        let shop = modeled(model_type, config).await;
        traffic(&shop, 100).await;
        assert_eq!(scores(&shop, "A").await, [0.119203, 0.880797], "{model_type}");
    }
}

#[tokio::test(start_paused = true)]
async fn calibration_meets_the_observed_rate_and_keeps_the_odds_ratio() {
    let shop = modeled("logistic_regression", regression(-2.0, true)).await;
    // B is in every answer too, but is never shown.
    shop.import(json!({"offers": [{"name": "B", "status": "active"}]})).await;
    traffic(&shop, 400).await;
    let [low, high] = scores(&shop, "A").await;
    // The prior adds 3 expected clicks to the 40 of 400 customers.
    assert!(((low + high) / 2.0 - 0.108).abs() < 0.004, "{low} and {high}");
    let log_odds = |value: f64| (value / (1.0 - value)).ln();
    assert!((log_odds(high) - log_odds(low) - 4.0).abs() < 1e-3, "{low} and {high}");
    assert_eq!(scores(&shop, "B").await, [0.119203, 0.880797]);

    let learned = shop.get("algorithm-models/visits/learned").await;
    assert_eq!([&learned["shown"], &learned["positive"]], [400, 40]);
    let shift = learned["offers"][0]["weights"]["everybody"].as_f64().unwrap();
    assert!((log_odds(high) - 2.0 - shift).abs() < 1e-3, "{learned}");

    let traced = shop.post("recommend", json!({"customerId": "new", "attributes": {"visits": 4}, "trace": true})).await;
    assert_eq!(shop.post("replay", json!({"trace": traced["meta"]["trace"]["record"]})).await["same"], true);

    // A retrained model does not inherit the shift.
    shop.put("algorithm-models/visits", json!({"config": regression(-4.0, true)})).await;
    assert_eq!(scores(&shop, "A").await[1], 0.5);
}

#[tokio::test(start_paused = true)]
async fn only_models_with_a_value_of_their_own_can_be_calibrated() {
    let model = json!({"name": "Bandit", "modelType": "thompson_bandit", "config": {"calibrate": true}});
    assert!(Shop::open().await.refused("POST", "algorithm-models", model).await.contains("/config/calibrate"));
}

#[tokio::test(start_paused = true)]
async fn a_parameter_that_was_nan_does_not_become_its_default() {
    let shop = Shop::open().await;
    let feature = json!({"expression": "customer.age", "coefficient": 1, "mean": null, "missing": null});
    for (model_type, config, pointer) in [
        ("logistic_regression", json!({"features": [feature]}), "/config/features/0/mean"),
        ("bayesian", json!({"prior": null, "predictors": []}), "/config/prior"),
    ] {
        let body = json!({"name": "M", "modelType": model_type, "config": config}).to_string();
        let reply = shop.node.call("POST", "/api/v1/algorithm-models", &body).await;
        let text = String::from_utf8_lossy(&reply.bytes);
        assert!(reply.status == 400 && text.contains(pointer) && !text.contains("missing"), "{text}");
    }
}
