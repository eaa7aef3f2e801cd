//! The commands of data scientists against a real process: `model import`, `export training` and `evaluate`.

use std::path::Path;
use std::time::Duration;

use proffer_node::client::Client;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::log_export::{printed, refusal, run};
use crate::nodes::insist;
use crate::process::Node;

/// Publishes the flow `key`, which ranks by `formula`.
async fn publish(client: &Client, key: &str, formula: &str, epsilon: f64) {
    let score = json!({"method": "expression", "formula": formula, "epsilon": epsilon});
    let nodes = json!([{"id": "a", "type": "inventory", "phase": 1, "position": 0, "config": {}},
        {"id": "b", "type": "score", "phase": 2, "position": 1, "config": score}]);
    let flows = json!({"decision-flows": [{"key": key, "name": key, "draftConfig": {"version": 2, "nodes": nodes}}]});
    client.post("/import?publish", &flows).await.expect("the flow is valid");
}

/// Decides for a customer, and reports `outcomes` of the offer, given its name. Returns the time that all calls took.
async fn visit(client: &Client, customer: &str, flow: &str, outcomes: fn(&str) -> &'static [&'static str]) -> Duration {
    let started = Instant::now();
    let request = json!({"customerId": customer, "channel": "web", "limit": 1, "decisionFlowKey": flow, "context": {"page": "a,\"b\""}});
    let answer = insist(async || client.post("/recommend", &request).await).await;
    for outcome in outcomes(answer["decisions"][0]["offerName"].as_str().expect("an offer")) {
        let body = json!({"customerId": customer, "recommendationId": answer["recommendationId"], "rank": 1, "outcome": outcome,
            "idempotencyKey": format!("{customer}-{outcome}"), "conversionValue": (*outcome == "click").then_some(50)});
        client.post("/respond", &body).await.expect("the outcome is recorded");
    }
    started.elapsed()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_log_becomes_training_rows_and_estimates_only_where_it_explored() {
    let node = Node::start(None);
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../api/tests/models");
    let client = node.client();
    let url = node.url.as_str();
    let offers = json!([{"name": "Usual", "status": "active", "priority": 90}, {"name": "Better", "status": "active", "priority": 10}]);
    insist(async || client.post("/import", &json!({"channels": [{"name": "web"}], "offers": offers})).await).await;
    for (key, formula, epsilon) in [("fixed", "E", 0.0), ("exploring", "E", 0.8), ("reversed", "1 - E", 0.0)] {
        publish(&client, key, formula, epsilon).await;
    }
    let import = "model import lightgbm-binary.txt --name m --check lightgbm-binary.csv";
    assert!(String::from_utf8_lossy(&run(url, &folder, import).stdout).contains("rows equal the trainer's scores"));
    assert!(refusal(url, &folder, import).contains("--replace"));
    assert!(refusal(url, &folder, "evaluate --model m").contains("no decision was traced"));
    let setting = json!({"trainingData": {"features": ["offer.name", "context.page"], "tracePercent": 100}});
    client.put("/settings", &setting).await.expect("the setting is valid");

    visit(&client, "unshown", "fixed", |_| &[]).await;
    visit(&client, "erased", "fixed", |_| &["impression", "click"]).await;
    let mut longest = visit(&client, "dismissing", "fixed", |_| &["impression", "dismiss"]).await;
    client.call(hyper::Method::DELETE, "/api/v1/profiles/erased", &Value::Null).await.expect("the customer is erased");
    let explored_from = jiff::Timestamp::now() + Duration::from_millis(300);
    tokio::time::sleep(Duration::from_millis(600)).await;
    for number in 0..130 {
        let outcomes = |offer: &str| if offer == "Better" { &["impression", "click"][..] } else { &["impression"] };
        let took = visit(&client, &format!("c{number}"), "exploring", outcomes).await;
        longest = longest.max(took);
    }

    // Every outcome falls within the window, however slow the machine was.
    let window = format!("--window {}ms", longest.as_millis() + 500);
    let export = format!("export training {window} --feature name=offer.name --feature context.page");
    let mut csv = String::new();
    for _ in 0..120 {
        tokio::time::sleep(Duration::from_millis(500)).await;
        csv = String::from_utf8_lossy(&run(url, &folder, &export).stdout).into_owned();
        if csv.lines().count() >= 132 {
            break;
        }
    }
    assert_eq!(csv.lines().count(), 132, "{csv}");
    let mut rows = csv.lines();
    assert_eq!(
        rows.next(),
        Some("time,decisionId,rank,customerHash,offerId,probability,name,context.page,label,revenue")
    );
    assert!(rows.next().is_some_and(|row| row.ends_with(r#",1,Usual,"a,""b""",0,0"#)), "{csv}");
    let is_right =
        |row: &str| row.ends_with(r#",0.4,Better,"a,""b""",1,50"#) || row.ends_with(r#",0.6,Usual,"a,""b""",0,0"#);
    assert!(rows.all(is_right), "{csv}");
    // The first feature that is missing is the model's first, not the alphabet's.
    assert!(refusal(url, &folder, "export training --model m").contains("no decision has logged \"customer.age\""));
    assert!(refusal(url, &folder, "export training --feature offer.name").contains("window is still open"));

    let estimate = &printed(url, &folder, &format!("evaluate --flow reversed --reward-model m {window} --json"))[0];
    assert_eq!((&estimate["decisions"], &estimate["selfNormalized"]["value"]), (&json!(130), &json!(1.0)));
    assert!(
        estimate["doublyRobust"]["value"].is_f64() && estimate["logged"]["value"].as_f64() < Some(0.6),
        "{estimate}"
    );
    let mismatched = refusal(url, &folder, &format!("evaluate --flow reversed --reward-model m {window} --revenue"));
    assert!(mismatched.contains("choose a model that predicts revenue"), "{mismatched}");
    let fixed = refusal(url, &folder, &format!("evaluate --flow reversed {window} --until {explored_from}"));
    assert!(fixed.contains("no estimate is possible: the decisions did not explore. Set epsilon"), "{fixed}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_order_that_two_merged_profiles_reported_is_in_one_training_row() {
    let node = Node::start(None);
    let client = node.client();
    let offers = json!([{"name": "Book", "status": "active"}]);
    insist(async || client.post("/import", &json!({"channels": [{"name": "web"}], "offers": offers})).await).await;
    client
        .put("/settings", &json!({"trainingData": {"features": ["offer.name"]}}))
        .await
        .expect("the setting is valid");
    publish(&client, "fixed", "E", 0.0).await;

    let started = Instant::now();
    for customer in ["ann", "ben"] {
        visit(&client, customer, "fixed", |_| &["impression"]).await;
        let order = json!({"customerId": customer, "offerId": "Book", "outcome": "conversion", "orderId": "1",
            "conversionValue": 100, "idempotencyKey": customer});
        client.post("/respond", &order).await.expect("the order is recorded");
    }
    client.post("/profiles/ann/merge", &json!({"from": "ben"})).await.expect("the profiles are merged");

    let export = format!("export training --feature offer.name --window {}ms", started.elapsed().as_millis() + 500);
    let mut csv = String::new();
    for _ in 0..120 {
        tokio::time::sleep(Duration::from_millis(500)).await;
        csv = String::from_utf8_lossy(&run(&node.url, Path::new("."), &export).stdout).into_owned();
        if csv.lines().count() == 3 {
            break;
        }
    }

    let rows_ending_in = |label_and_revenue: &str| csv.lines().filter(|row| row.ends_with(label_and_revenue)).count();
    assert_eq!([rows_ending_in(",0,0"), rows_ending_in(",1,100")], [1, 1], "{csv}");
}
