//! Tied offers share the traffic.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::{Shop, names};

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

#[tokio::test]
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

#[tokio::test]
async fn splits_set_the_shares_also_after_an_offer_is_paused() {
    let shop = tied([4.0, 1.0, 1.0]).await;
    assert_about(&winners(&shop, "simulate").await, [100, 25, 25]);
    shop.put("offers/A", json!({"status": "paused"})).await;
    assert_about(&winners(&shop, "simulate").await, [0, 75, 75]);
}

#[tokio::test]
async fn a_batch_and_why_not_agree_with_single_decisions() {
    let shop = tied([1.0; 3]).await;
    let profiles: Vec<Value> = (0..150).map(|number| json!({"customerId": format!("c{number}")})).collect();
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

#[tokio::test]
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
