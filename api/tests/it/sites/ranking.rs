//! Ties and calibration on the routes of a site.

use std::time::Duration;

use serde_json::json;

use super::{Shop, name};

#[tokio::test(start_paused = true)]
async fn tied_offers_share_the_visitors_of_a_slot() {
    let shop = Shop::open(json!([]), json!({"callsPerSecondPerAddress": 0})).await;
    shop.node.ok("PUT", "/api/v1/offers/Bike", r#"{"priority": 50, "split": 2}"#).await;
    let mut known = 0_u32;
    let mut unknown = 0_u32;
    for visitor in 0..90 {
        known += u32::from(name(&shop.hero(json!({"visitor": format!("visitor-{visitor}")})).await) == "Bike");
        unknown += u32::from(name(&shop.hero(json!({})).await) == "Bike");
    }
    assert!(known.abs_diff(60) < 18 && unknown.abs_diff(60) < 18, "{known} and {unknown}");
}

#[tokio::test(start_paused = true)]
async fn the_impressions_of_a_page_calibrate_a_model() {
    let shop = Shop::plain().await;
    let config = json!({"calibrate": true, "features": [{"expression": "offer.priority", "coefficient": 0.01}]});
    let nodes = json!([{"id": "all", "type": "inventory", "phase": 1, "position": 0, "config": {}},
        {"id": "score", "type": "score", "phase": 2, "position": 1, "config": {"method": "propensity", "modelKey": "m"}}]);
    let flow = json!({"key": "main", "name": "Main", "draftConfig": {"version": 2, "nodes": nodes}});
    let model = json!({"name": "M", "modelType": "logistic_regression", "config": config});
    shop.node.create("algorithm-models", &model.to_string()).await;
    shop.node.create("decision-flows", &flow.to_string()).await;
    shop.node.ok("POST", "/api/v1/decision-flows/main/publish", "").await;
    shop.node.ok("PUT", "/api/v1/settings", r#"{"defaultFlowKey": "main"}"#).await;
    let first = shop.hero(json!({})).await;
    assert_eq!(name(&first), "Bike");
    shop.report(&first["token"], "impression").await;
    for _ in 0..1_000 {
        if shop.node.ok("GET", "/api/v1/algorithm-models/m/learned", "").await["shown"] == 1 {
            break;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert_eq!(name(&shop.hero(json!({})).await), "Book", "a missed click takes more than 0.4 from Bike's log-odds");
}
