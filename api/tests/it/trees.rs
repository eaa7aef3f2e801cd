//! Tree models: their upload, their equality with the trainer, and their use in decisions.

use std::path::Path;

use axum::body::Body;
use axum::http::{Request, StatusCode};
use proffer_engine::catalog::Role;
use serde_json::{Value, json};

use crate::decision_log::read;
use crate::node::{Node, Reply, key_of};

/// Two stumps: offers above priority 50 gain 1, and the tier `gold` gains 0.5.
pub const STUMPS: &str = "tree\nnum_class=1\nnum_tree_per_iteration=1\nmax_feature_idx=1\nobjective=binary sigmoid:1
feature_names=offer.priority customer.tier\n
Tree=0\nnum_leaves=2\nsplit_feature=0\nthreshold=50\ndecision_type=2\nleft_child=-1\nright_child=-2\nleaf_value=0 1\nleaf_count=1 1\n
Tree=1\nnum_leaves=2\nsplit_feature=1\nthreshold=0\ndecision_type=1\nleft_child=-1\nright_child=-2\nleaf_value=0.5 0\nleaf_count=1 1
cat_boundaries=0 1\ncat_threshold=2\n
end of trees\n\nparameters:\n[categorical_feature: 1]\nend of parameters\n\npandas_categorical:[[\"basic\", \"gold\"]]\n";

async fn upload_as(node: &Node, role: Role, fields: &[(&str, &[u8])]) -> Reply {
    let mut form = Vec::new();
    for (name, bytes) in fields {
        form.extend(
            [format!("--edge\r\nContent-Disposition: form-data; name=\"{name}\"\r\n\r\n").as_bytes(), bytes, b"\r\n"]
                .concat(),
        );
    }
    form.extend(b"--edge--\r\n");
    let request = Request::post("/api/v1/model-files").header("X-API-Key", key_of(role));
    node.send(request.header("Content-Type", "multipart/form-data; boundary=edge").body(Body::from(form)).unwrap())
        .await
}

async fn upload(node: &Node, fields: &[(&str, &[u8])]) -> Reply {
    upload_as(node, Role::Editor, fields).await
}

async fn model_body(node: &Node, name: &str, file: &str) -> String {
    let stored = upload(node, &[("file", file.as_bytes())]).await.json();
    json!({"name": name, "modelType": "boosted_trees", "config": {"file": stored["file"]}}).to_string()
}

fn flow(key: &str, score: Value) -> Value {
    let nodes = json!([{"id": "a", "type": "inventory", "phase": 1, "position": 0, "config": {}},
        {"id": "b", "type": "score", "phase": 2, "position": 1, "config": score}]);
    json!({"decision-flows": [{"key": key, "name": key, "draftConfig": {"version": 2, "nodes": nodes}}]})
}

/// The offers `High` and `Low`, the customer `ann` of the tier gold, and the flow `f`, which ranks by the model `m`.
async fn shop(epsilon: f64) -> Node {
    furnished(Node::start().await, epsilon).await
}

/// Lets a tree model decide for a customer who lacks one of its features.
pub async fn with_a_missing_feature(node: Node) -> Node {
    let node = furnished(node, 0.0).await;
    recommend(&node, "", "stranger", "f").await;
    node
}

async fn furnished(node: Node, epsilon: f64) -> Node {
    node.create("algorithm-models", &model_body(&node, "m", STUMPS).await).await;
    let mut catalog = flow("f", json!({"method": "propensity", "modelKey": "m", "epsilon": epsilon}));
    catalog["channels"] = json!([{"name": "web"}]);
    catalog["offers"] = json!([{"name": "Low", "status": "active", "priority": 50}, {"name": "High", "status": "active", "priority": 51}]);
    node.ok("POST", "/api/v1/import?publish", &catalog.to_string()).await;
    node.ok("PUT", "/api/v1/profiles/ann", r#"{"attributes": {"tier": "gold"}}"#).await;
    node
}

async fn recommend(node: &Node, query: &str, customer: &str, flow: &str) -> Value {
    let body = json!({"customerId": customer, "channel": "web", "decisionFlowKey": flow});
    node.ok("POST", &format!("/api/v1/recommend{query}"), &body.to_string()).await
}

fn logistic(z: f64) -> f64 {
    1.0 / (1.0 + (-z).exp())
}

fn assert_near(value: &Value, expected: f64) {
    assert!((value.as_f64().unwrap() - expected).abs() < 1e-6, "{value} is not {expected}");
}

#[tokio::test(start_paused = true)]
async fn models_that_the_libraries_saved_score_as_their_trainers_do() {
    let node = Node::start().await;
    let mut count = 0;
    for entry in std::fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/models")).unwrap() {
        let path = entry.unwrap().path();
        if path.extension().unwrap() == "csv" {
            continue;
        }
        let [file, rows] = [path.clone(), path.with_extension("csv")].map(|path| std::fs::read(path).unwrap());
        let stored = upload(&node, &[("file", &file), ("check", &rows)]).await.json();
        let tolerance = if stored["library"] == "lightgbm" { 1e-12 } else { 1e-5 };
        assert!(
            stored["check"]["largestDifference"].as_f64().is_some_and(|most| most <= tolerance),
            "{path:?}: {stored}"
        );
        // Every cut of a file is refused, except one that loses only the last line.
        for end in (0..file.len() * 9 / 10).step_by(file.len() / 7) {
            assert_eq!(upload(&node, &[("file", &file[..end])]).await.pointers(), ["/file"], "{path:?} up to {end}");
        }
        count += 1;
    }
    assert!(count >= 7);
}

#[tokio::test(start_paused = true)]
async fn a_model_that_differs_from_its_trainer_is_not_stored_and_the_live_one_stays() {
    let node = shop(0.0).await;
    let other = STUMPS.replace("0 1\nleaf_count", "0 2\nleaf_count");
    let usage = node.ok("GET", "/api/v1/usage", "").await;
    let rows = format!("offer.priority,customer.tier,score\n50,gold,{}\n51,,{}\n", logistic(0.5), logistic(1.0));
    assert_eq!(
        upload(&node, &[("file", STUMPS.as_bytes()), ("check", rows.as_bytes())]).await.json()["check"]["rows"],
        2
    );
    let refused = upload(&node, &[("file", other.as_bytes()), ("check", rows.as_bytes())]).await;
    assert!(refused.json()["errors"][0]["detail"].as_str().unwrap().starts_with("line 3: the trainer's score is 0.73"));
    let wide = format!("offer.priority,customer.tier,score{}\n", ",".repeat(300_000));
    for rows in [wide.as_str(), "offer.priority,customer.tier,score,score\n0,,0.5,1\n", "offer.priority,score\n0,0.5\n"]
    {
        assert_eq!(
            upload(&node, &[("file", STUMPS.as_bytes()), ("check", rows.as_bytes())]).await.pointers(),
            ["/check"]
        );
    }
    for (from, to, pointer) in [
        ("num_class=1", "num_class=3", "/file"),
        ("binary sigmoid:1", "multiclassova", "/file"),
        ("left_child=-1\nright_child=-2\nleaf_value=0 1", "left_child=0\nright_child=0\nleaf_value=0 1", "/file"),
        ("split_feature=1", "split_feature=2", "/file"),
        ("[categorical_feature: 1]", "[categorical_feature: 0,1]", "/file"),
        ("[[\"basic\", \"gold\"]]", "null", "/file"),
        ("[[\"basic\", \"gold\"]]", "[[7, \"7\"]]", "/file"),
        ("offer.priority customer.tier", "Column_0 Column_1", "/file"),
        ("offer.priority customer.tier", "offer.priority offer.priority", "/file"),
        ("offer.priority ", "age ", "/options/features/age"),
        ("offer.priority ", "user.age ", "/options/features/user.age"),
        ("offer.priority ", "customer.a_+_customer.b ", "/options/features/customer.a_+_customer.b"),
    ] {
        assert_eq!(upload(&node, &[("file", STUMPS.replace(from, to).as_bytes())]).await.pointers(), [pointer], "{to}");
    }
    let used =
        |usage: &Value| usage["items"].as_array().unwrap().iter().find(|item| item["table"] == "modelBytes").cloned();
    assert_eq!(used(&node.ok("GET", "/api/v1/usage", "").await).unwrap(), used(&usage).unwrap());
    assert_near(&recommend(&node, "", "ann", "f").await["decisions"][0]["score"], logistic(1.5));
}

#[tokio::test(start_paused = true)]
async fn rows_are_scored_with_null_absent_and_unseen_values_as_missing() {
    let node = shop(0.0).await;
    let rows = json!({"rows": [{"offer.priority": 51, "customer.tier": "gold"}, {"offer.priority": null, "customer.tier": "new"}, {}]});
    let answer = node.ok("POST", "/api/v1/algorithm-models/m/score", &rows.to_string()).await;
    [1.5, 0.0, 0.0].iter().enumerate().for_each(|(row, z)| assert_near(&answer["scores"][row], logistic(*z)));
    let wrong = r#"{"rows": [{"offer.priority": "high"}, {"offer.priorty": 1}]}"#;
    let refused = node.call("POST", "/api/v1/algorithm-models/m/score", wrong).await;
    assert_eq!(refused.pointers(), ["/rows/0/offer.priority", "/rows/1/offer.priorty"]);
}

#[tokio::test(start_paused = true)]
async fn a_decision_names_its_features_counts_the_absent_ones_and_replays_after_retraining() {
    let node = shop(0.0).await;
    let answer = recommend(&node, "?explain&trace", "ann", "f").await;
    let features = json!([{"model": "m", "feature": "offer.priority", "effect": 0.5}, {"model": "m", "feature": "customer.tier", "effect": 0.25}]);
    assert_eq!(answer["decisions"][0]["explanation"]["rankingScores"]["features"], features);
    node.ok("PUT", "/api/v1/profiles/bob", r#"{"attributes": {"tier": "platinum"}}"#).await;
    for customer in ["bob", "stranger", "stranger"] {
        recommend(&node, "", customer, "f").await;
    }
    let page = String::from_utf8(node.call_as(Role::Operator, "GET", "/metrics", "").await.bytes).unwrap();
    for (name, count) in [("unseen_categories", 2), ("missing_features", 4)] {
        let line =
            format!("proffer_model_{name}_total{{tenant=\"default\",model=\"m\",feature=\"customer.tier\"}} {count}\n");
        assert!(page.contains(&line), "{line}");
    }
    let retrained = model_body(&node, "m", &STUMPS.replace("0 1\nleaf_count", "1 0\nleaf_count")).await;
    node.ok("PUT", "/api/v1/algorithm-models/m", &retrained).await;
    assert_eq!(recommend(&node, "", "ann", "f").await["decisions"][0]["offerName"], "Low");
    let replayed =
        node.ok("POST", "/api/v1/replay", &json!({"trace": answer["meta"]["trace"]["record"]}).to_string()).await;
    assert_eq!(replayed["same"], true);
}

#[tokio::test(start_paused = true)]
async fn only_a_probability_is_p_and_a_formula_reads_any_value() {
    let node = shop(0.0).await;
    let spend = STUMPS.replace("binary sigmoid:1", "regression");
    node.create("algorithm-models", &model_body(&node, "next spend", &spend).await).await;
    node.create("algorithm-models", &model_body(&node, "m 2", &spend).await).await;
    let publish =
        async |score: Value| node.call("POST", "/api/v1/import?publish", &flow("g", score).to_string()).await.status;
    for refused in [
        json!({"method": "propensity", "modelKey": "next-spend"}),
        json!({"method": "expression", "formula": "model.nothing"}),
        json!({"method": "expression", "formula": "model.m-2"}),
        json!({"method": "propensity", "epsilon": 1.5}),
    ] {
        assert_eq!(publish(refused).await, StatusCode::BAD_REQUEST);
    }
    assert_eq!(
        publish(json!({"method": "expression", "formula": "model.m * model[\"next-spend\"]"})).await,
        StatusCode::OK
    );
    assert_near(&recommend(&node, "", "ann", "g").await["decisions"][0]["score"], logistic(1.5) * 1.5);
    let turned = node.call("PUT", "/api/v1/algorithm-models/m", &model_body(&node, "m", &spend).await).await;
    let deleted = node.call("DELETE", "/api/v1/algorithm-models/next-spend", "").await;
    let swapped =
        node.call("PUT", "/api/v1/algorithm-models/next-spend", &model_body(&node, "next spend", STUMPS).await).await;
    assert_eq!([turned.status, deleted.status, swapped.status], [StatusCode::CONFLICT; 3]);
    let explained = recommend(&node, "?explain", "ann", "g").await;
    assert_eq!(explained["decisions"][0]["explanation"]["rankingScores"]["modelValues"]["next-spend"], 1.5);
    let rule =
        json!({"name": "r", "scope": "global", "ruleType": "expression", "config": {"expression": "model.m > 0"}});
    assert_eq!(
        node.call("POST", "/api/v1/qualification-rules", &rule.to_string()).await.pointers(),
        ["/config/expression"]
    );
}

#[tokio::test(start_paused = true)]
async fn a_drafter_uploads_under_approval_and_changes_no_decision() {
    let node = shop(0.0).await;
    node.ok("PUT", "/api/v1/settings", r#"{"requireApproval": true}"#).await;
    let other = STUMPS.replace("0 1\nleaf_count", "1 0\nleaf_count");
    let stored = upload_as(&node, Role::Drafter, &[("file", other.as_bytes())]).await.json();
    let set = json!({"config": {"file": stored["file"]}});
    assert_eq!(node.call("PUT", "/api/v1/algorithm-models/m", &set.to_string()).await.status, StatusCode::FORBIDDEN);
    let draft = json!({"name": "Retrain", "changes": [{"kind": "algorithm-models", "id": "m", "set": set}]});
    assert!(node.call_as(Role::Drafter, "POST", "/api/v1/change-sets", &draft.to_string()).await.status.is_success());
    assert_eq!(
        node.ok("GET", &format!("/api/v1/model-files/{}", stored["file"].as_str().unwrap()), "").await["trees"],
        2
    );
    assert_eq!(recommend(&node, "", "ann", "f").await["decisions"][0]["offerName"], "High");
}

#[tokio::test(start_paused = true)]
async fn the_log_has_features_as_served_and_a_candidate_has_exact_chances() {
    let node = shop(0.5).await;
    let setting =
        json!({"trainingData": {"features": ["offer.name", "context.page"], "modelKeys": ["m"], "tracePercent": 100}});
    node.ok("PUT", "/api/v1/settings", &setting.to_string()).await;
    for _ in 0..40 {
        recommend(&node, "", "ann", "f").await;
    }
    node.ok("PUT", "/api/v1/profiles/ann", r#"{"attributes": {"tier": "basic"}}"#).await;

    let mut firsts = read(&node, "", "").await.0;
    firsts.retain(|record| record["rank"] == 1);
    let high = firsts.iter().find(|record| record["offerName"] == "High").unwrap();
    let low = firsts.iter().find(|record| record["offerName"] == "Low").unwrap();
    assert_eq!(
        low["features"],
        json!({"context.page": null, "customer.tier": "gold", "offer.name": "Low", "offer.priority": 50})
    );
    assert_eq!([&high["probability"], &low["probability"]], [0.75, 0.25]);
    let ask = async |record: &Value, mut candidate: Value| {
        (candidate["traceIds"], candidate["rewardModelKey"]) =
            (json!([record["traceId"], "0000000000000000"]), json!("m"));
        let answer = node.ok("POST", "/api/v1/counterfactuals", &candidate.to_string()).await;
        assert_eq!(answer["items"].as_array().unwrap().len(), 1);
        answer["items"][0].clone()
    };
    assert_near(&ask(low, json!({"decisionFlowKey": "f"})).await["probability"], 0.25);
    assert_near(&ask(high, json!({"modelKey": "m"})).await["probability"], 1.0);
    let greedy = ask(low, json!({"modelKey": "m"})).await;
    for (member, expected) in
        [("probability", 0.0), ("predictedReward", logistic(0.5)), ("candidateReward", logistic(1.5))]
    {
        assert_near(&greedy[member], expected);
    }
    assert_eq!(node.call("DELETE", "/api/v1/algorithm-models/m", "").await.status, StatusCode::CONFLICT);
}
