//! Experiments whose shares change while they run, and the sequential test of a clear win.

use std::ops::Range;
use std::time::Duration;

use serde_json::{Value, json};

use super::Shop;
use crate::node::in_batches;

const HOUR: Duration = Duration::from_secs(3_600);

async fn hold_out(shop: &Shop, percent: u32) {
    shop.flow(json!([]), json!({"experiment": {"enabled": true, "holdoutPercent": percent}})).await;
}

async fn buy(shop: &Shop, customer: &str) {
    let order = json!({"customerId": customer, "offerId": "A", "outcome": "conversion", "conversionValue": 10});
    shop.report("respond", order).await;
}

/// Decides for these customers. One in `every` buys, whatever the arm. An hour passes afterward.
async fn visit(shop: &Shop, customers: Range<u32>, every: u32) {
    let visits = customers.map(async |number| {
        let customer = format!("c{number}");
        shop.recommend(&customer).await;
        if number % every == 0 {
            buy(shop, &customer).await;
        }
    });
    in_batches(visits).await;
    shop.node.clock.advance(HOUR);
}

fn number(value: &Value) -> f64 {
    value.as_f64().unwrap()
}

/// Returns the sum of a member over both arms.
fn both(of: &Value, member: &str) -> f64 {
    of["arms"].as_object().unwrap().values().map(|arm| number(&arm[member])).sum()
}

/// Returns the share, customers and buyers of each phase.
fn phases(results: &Value) -> Vec<[f64; 3]> {
    let row = |phase: &Value| [number(&phase["percent"]), both(phase, "customers"), both(phase, "converted")];
    results["phases"].as_array().unwrap().iter().map(row).collect()
}

fn holds_zero(interval: &Value) -> bool {
    number(&interval["lower"]) < 0.0 && number(&interval["upper"]) > 0.0
}

/// Checks the results of 400 customers under 50 %, and 400 under 10 % during a sale.
fn assert_no_winner(results: &Value, share: &str) {
    assert_eq!(phases(results), [[50.0, 400.0, 40.0], [10.0, 400.0, 200.0]]);
    let arms: Vec<_> = results["arms"].as_object().unwrap().values().collect();
    let pooled = |arm: &Value| number(&arm["converted"]) / number(&arm["customers"]);
    assert!((pooled(arms[0]) - pooled(arms[1])).abs() > 0.12, "pooling would mislead: {results}");
    let lift = number(&results["lift"]["absolute"]).abs();
    assert!(
        lift < 0.06 && ((number(&arms[0]["rate"]) - number(&arms[1]["rate"])).abs() - lift).abs() < 1e-9,
        "{results}"
    );
    assert!(number(&results["test"]["p"]) > 0.05 && number(&results["sequential"]["p"]) > 0.5, "{results}");
    assert!(holds_zero(&results["sequential"]["liftInterval"]), "{results}");
    assert!(holds_zero(&results["incrementalRevenuePerCustomer"]["interval"]), "{results}");
    let note = results["notes"][0].as_str().unwrap();
    assert!(note.starts_with(&format!("{share} changed from 50 % (enrolled between 2026-06-01T12:00")), "{note}");
    assert!(note.contains(") to 10 % (enrolled between 2026-06-01T13:00"), "{note}");
}

#[tokio::test(start_paused = true)]
async fn a_sale_after_a_change_of_the_holdout_makes_no_winner_and_no_uplift() {
    let shop = Shop::open().await;
    shop.post("algorithm-models", json!({"name": "plain", "modelType": "thompson_bandit", "config": {}})).await;
    hold_out(&shop, 50).await;
    visit(&shop, 0..400, 10).await;
    hold_out(&shop, 10).await;
    visit(&shop, 400..800, 2).await;
    for query in ["outcome=conversion", "offerId=A"] {
        assert_no_winner(&shop.get(&format!("experiments/main/results?{query}")).await, "the holdout share");
    }
    let counted = |of: &Value| number(&of["treatment"]["converted"]) + number(&of["control"]["converted"]);
    let mut uplift = shop.get("algorithm-models/plain/uplift").await;
    for _ in 0..500 {
        if counted(&uplift["overall"]) == 240.0 {
            break;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
        uplift = shop.get("algorithm-models/plain/uplift").await;
    }
    let offer = &uplift["offers"][0];
    assert!(counted(offer) == 240.0 && holds_zero(&offer["interval"]) && offer["bucket"] == "uncertain", "{offer}");
}

#[tokio::test(start_paused = true)]
async fn a_sale_after_a_change_of_the_global_holdout_makes_no_winner() {
    let shop = Shop::open().await;
    shop.put("settings", json!({"globalHoldout": {"percent": 50}})).await;
    visit(&shop, 0..400, 10).await;
    shop.put("settings", json!({"globalHoldout": {"percent": 10}})).await;
    visit(&shop, 400..800, 2).await;
    assert_no_winner(&shop.get("experiments/global-holdout/results?outcome=conversion").await, "the holdout share");
}

#[tokio::test(start_paused = true)]
async fn a_sale_after_a_change_of_the_challengers_share_makes_no_winner_and_customers_keep_their_side() {
    let shop = Shop::open().await;
    hold_out(&shop, 0).await;
    for name in ["old", "new"] {
        shop.post("algorithm-models", json!({"name": name, "modelType": "thompson_bandit", "config": {}})).await;
    }
    let config = |percent: u32| json!({"champion": "old", "challenger": "new", "percent": percent});
    shop.post("algorithm-models", json!({"name": "both", "modelType": "champion_challenger", "config": config(50)}))
        .await;
    shop.recommend("before-the-model").await;
    let score = json!({"id": "s", "type": "score", "phase": 2, "position": 1, "config": {"method": "propensity", "modelKey": "both"}});
    shop.flow(json!([score]), json!({"experiment": {"enabled": true, "holdoutPercent": 0}})).await;
    shop.recommend("before-the-model").await;
    visit(&shop, 0..400, 10).await;
    let results = async || shop.get("experiments/main/results?model=both&outcome=conversion").await;
    let before = results().await;
    shop.put("algorithm-models/both", json!({"config": config(10)})).await;
    visit(&shop, 400..800, 2).await;
    let after = results().await;
    assert_no_winner(&after, "the challenger's share");
    assert_eq!(after["phases"][0]["arms"], before["arms"]);

    // At 100 %, the challenger scores everybody who returns.
    shop.put("algorithm-models/both", json!({"config": config(100)})).await;
    in_batches((0..400).map(async |number| shop.recommend(&format!("c{number}")).await)).await;
    let moved = results().await;
    let arms = &moved["arms"];
    assert_eq!(
        (&arms["champion"]["moved"], &arms["challenger"]["moved"]),
        (&before["arms"]["champion"]["customers"], &json!(0))
    );
    assert_eq!(moved["lift"], after["lift"]);
    let side = &shop.get("profiles/c0/export").await["experiments"][0]["models"][0];
    assert_eq!((&side["percent"], side["moved"] == true), (&json!(50), side["arm"] == "champion"));

    // What the challenger did is not credited to a model that takes its place.
    shop.put("algorithm-models/both", json!({"config": {"champion": "new", "challenger": "old", "percent": 50}})).await;
    visit(&shop, 800..810, 2).await;
    assert_eq!(phases(&results().await), [[50.0, 10.0, 5.0]]);
}

#[tokio::test(start_paused = true)]
async fn customers_stay_in_their_phase_through_later_orders_a_rollback_and_a_merge_until_they_are_erased() {
    let shop = Shop::open().await;
    let results = async || shop.get("experiments/main/results?outcome=conversion").await;
    hold_out(&shop, 50).await;
    visit(&shop, 1..21, 10).await;
    let first = results().await;
    assert!(!first["notes"].to_string().contains("changed"), "{first}");

    hold_out(&shop, 0).await;
    let note = results().await["notes"][0].take();
    assert!(note.as_str().unwrap().contains(") to 0 % (no customers)"), "{note}");
    // The first customers return, and two more of them buy. Without a holdout, the new ones have no control group.
    visit(&shop, 1..21, 5).await;
    let alone = results().await;
    visit(&shop, 21..23, 1).await;
    let found = results().await;
    assert_eq!(phases(&found), [[50.0, 20.0, 4.0], [0.0, 2.0, 2.0]]);
    assert_eq!(found["arms"]["control"]["moved"], first["arms"]["control"]["customers"]);
    assert_eq!(
        (&found["lift"], &found["test"], &found["phases"][1]["weight"]),
        (&alone["lift"], &alone["test"], &json!(0))
    );

    hold_out(&shop, 50).await;
    visit(&shop, 31..36, 10).await;
    assert_eq!(phases(&results().await), [[50.0, 25.0, 4.0], [0.0, 2.0, 2.0]]);
    // The earlier enrollment wins, and takes the other's order.
    shop.post("profiles/c21/merge", json!({"from": "c1"})).await;
    assert_eq!(phases(&results().await), [[50.0, 25.0, 5.0], [0.0, 1.0, 1.0]]);
    assert_eq!(shop.get("profiles/c21/export").await["experiments"][0]["holdoutPercent"], 50);
    shop.node.ok("DELETE", "/api/v1/profiles/c22", "").await;
    assert_eq!(phases(&results().await), [[50.0, 25.0, 5.0]]);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: ops/test-long runs it"]
async fn the_sequential_test_calls_165_of_608_against_13_of_253_a_win() {
    let shop = Shop::open().await;
    hold_out(&shop, 30).await;
    // Customers and buyers that treatment and control still lack.
    let mut lacking = [(608, 165), (253, 13)];
    for customer in (0..).map(|number| format!("c{number}")) {
        let arm = usize::from(shop.recommend(&customer).await["meta"]["experiment"]["arm"] == "control");
        match lacking[arm] {
            (0, _) => _ = shop.node.ok("DELETE", &format!("/api/v1/profiles/{customer}"), "").await,
            (customers, 0) => lacking[arm] = (customers - 1, 0),
            (customers, buyers) => {
                buy(&shop, &customer).await;
                lacking[arm] = (customers - 1, buyers - 1);
            }
        }
        if lacking == [(0, 0); 2] {
            break;
        }
    }
    let found = shop.get("experiments/main/results?outcome=conversion").await;
    assert!((number(&found["test"]["z"]) - 7.3).abs() < 0.05, "{found}");
    let sequential = &found["sequential"];
    assert!(number(&sequential["p"]) < 1e-7 && number(&sequential["liftInterval"]["lower"]) > 0.12, "{found}");
}

#[tokio::test(start_paused = true)]
async fn a_model_that_only_a_branch_scores_by_is_compared_and_one_that_the_flow_ignores_is_not() {
    let shop = Shop::open().await;
    for name in ["old", "new"] {
        shop.post("algorithm-models", json!({"name": name, "modelType": "thompson_bandit", "config": {}})).await;
    }
    for name in ["used", "unused"] {
        let config = json!({"champion": "old", "challenger": "new", "percent": 30});
        shop.post("algorithm-models", json!({"name": name, "modelType": "champion_challenger", "config": config}))
            .await;
    }
    let inventory = json!({"id": "i", "type": "inventory", "phase": 1, "position": 0, "config": {}});
    let score = json!({"id": "s", "type": "score", "phase": 2, "position": 1, "config": {"method": "propensity", "modelKey": "used"}});
    let draft = json!({"version": 2, "nodes": [inventory, score]});
    shop.post("decision-flows", json!({"key": "scored", "name": "Scored", "draftConfig": draft})).await;
    shop.post("decision-flows/publish", json!({"id": "scored"})).await;
    let call = json!({"id": "call", "type": "call_flow", "phase": 1, "position": 0, "config": {"flowKey": "scored"}});
    let branches = json!({"branches": [{"when": "attributes.student == true", "nodes": [call]}]});
    let conditional = json!({"id": "c", "type": "conditional", "phase": 1, "position": 1, "config": branches});
    shop.flow(json!([conditional]), json!({"experiment": {"enabled": true, "holdoutPercent": 0}})).await;
    visit(&shop, 0..10, 2).await;
    assert_eq!(phases(&shop.get("experiments/main/results?model=used").await), [[30.0, 10.0, 5.0]]);
    assert_eq!(shop.get("experiments/main/results?model=unused").await["phases"], json!([]));
}
