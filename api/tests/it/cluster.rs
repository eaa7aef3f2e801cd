//! `/cluster/…` of a cluster of one.

use axum::http::StatusCode;
use proffer_engine::catalog::Role;
use serde_json::{Value, json};

use crate::node::Node;

async fn operate(node: &Node, method: &str, path: &str, body: &str) -> Value {
    let reply = node.call_as(Role::Operator, method, path, body).await;
    assert!(reply.status.is_success(), "{reply:?}");
    reply.json()
}

#[tokio::test(start_paused = true)]
async fn a_node_alone_says_that_nothing_may_be_lost() {
    let node = Node::start().await;
    let status = operate(&node, "GET", "/cluster/status", "").await;
    assert_eq!(
        (&status["redundancy"], &status["isReady"], &status["shards"]),
        (&json!("none"), &json!(true), &json!(2))
    );
    assert_eq!((&status["node"], &status["metaLeader"]), (&json!("n1"), &json!("n1")));
    let listed = status["nodes"].as_array().unwrap();
    assert_eq!(listed.len(), 1, "{status}");
    assert_eq!(
        (&listed[0]["node"], &listed[0]["standing"], &listed[0]["isUp"]),
        (&json!("n1"), &json!("up"), &json!(true))
    );
    assert_eq!((&listed[0]["leads"], &listed[0]["replicas"]), (&json!(3), &json!(3)), "the catalog and two shards");
    let shards = operate(&node, "GET", "/cluster/shards", "").await;
    let names: Vec<_> = shards["shards"].as_array().unwrap().iter().map(|shard| shard["shard"].clone()).collect();
    assert_eq!(names, [json!("meta"), json!(0), json!(1)]);
    for shard in shards["shards"].as_array().unwrap() {
        assert_eq!(
            (&shard["leader"], &shard["voters"], &shard["target"]),
            (&json!("n1"), &json!(["n1"]), &json!(null))
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_alone_is_well_and_says_what_it_holds() {
    let node = Node::start().await;
    let diagnosis = operate(&node, "GET", "/cluster/doctor", "").await;
    assert_eq!(diagnosis["findings"], json!([]), "{diagnosis}");
    assert_eq!(diagnosis["nodes"][0]["answers"], json!(true));
    let shards = diagnosis["shards"].as_array().unwrap();
    assert_eq!(shards.len(), 3);
    for shard in shards {
        let replica = &shard["replicas"][0];
        assert_eq!((&replica["node"], &replica["deviates"]), (&json!("n1"), &json!(false)), "{shard}");
        assert_eq!(replica["stateHash"].as_str().map(str::len), Some(32), "{shard}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_customer_is_located_without_being_known() {
    let node = Node::start().await;
    let there = operate(&node, "GET", "/cluster/locate?customerId=ann%20b", "").await;
    assert_eq!((&there["customerId"], &there["leader"]), (&json!("ann b"), &json!("n1")));
    assert!(there["shard"].as_u64() < Some(2) && there["httpAddress"].is_string(), "{there}");
    let reply = node.call_as(Role::Operator, "GET", "/cluster/locate", "").await;
    assert_eq!(reply.pointers(), ["/query/customerId"]);
}

#[tokio::test(start_paused = true)]
async fn what_an_operator_cannot_have_is_refused_with_a_reason() {
    let node = Node::start().await;
    for (path, body) in [
        ("/cluster/nodes/n9/drain", ""),
        ("/cluster/nodes/n9/undrain", ""),
        ("/cluster/nodes/n9/remove", ""),
        ("/cluster/nodes/n1/remove", r#"{"reduceRedundancy": true}"#),
        ("/cluster/shards/99/transfer", r#"{"node": "n1"}"#),
        ("/cluster/shards/0/transfer", r#"{"node": "n9"}"#),
        ("/cluster/scale", r#"{"shards": 1}"#),
        ("/cluster/scale", r#"{"shards": 2}"#),
    ] {
        let reply = node.call_as(Role::Operator, "POST", path, body).await;
        assert_eq!(reply.status, StatusCode::CONFLICT, "{path}: {reply:?}");
        assert!(!reply.json()["detail"].as_str().unwrap().is_empty());
    }
    for (path, body, pointer) in [
        ("/cluster/nodes/web/drain", "", "/path/node"),
        ("/cluster/shards/x/transfer", r#"{"node": "n1"}"#, "/path/shard"),
        ("/cluster/shards/0/transfer", r#"{"node": 1}"#, "/node"),
        ("/cluster/shards/0/transfer", "{}", "/node"),
        ("/cluster/scale", r#"{"shards": 0}"#, "/shards"),
        ("/cluster/scale", r#"{"shards": 257}"#, "/shards"),
        ("/cluster/autoscale", r#"{"maxShards": 257}"#, "/maxShards"),
        ("/cluster/nodes/n1/remove", r#"{"force": true}"#, "/force"),
        ("/cluster/nodes/n1/remove?force=1", "", "/query/force"),
    ] {
        let reply = node.call_as(Role::Operator, "POST", path, body).await;
        assert_eq!(
            (reply.status, reply.pointers()),
            (StatusCode::BAD_REQUEST, vec![pointer.to_owned()]),
            "{path} {body}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn scaling_shows_its_progress_and_ends_with_even_shares() {
    let node = Node::start().await;
    let reached = operate(&node, "POST", "/cluster/autoscale", r#"{"maxShards": 1}"#).await;
    assert!(reached["message"].as_str().unwrap().contains("adds no more"), "{reached}");
    operate(&node, "POST", "/cluster/autoscale", r#"{"maxShards": 0}"#).await;
    operate(&node, "POST", "/cluster/scale", r#"{"shards": 3}"#).await;
    assert!(operate(&node, "GET", "/cluster/status", "").await["slotsToMove"].as_u64() > Some(0));
    for _ in 0..100 {
        let listed = operate(&node, "GET", "/cluster/shards", "").await;
        if listed["pending"] == json!([]) {
            let slots: Vec<_> = listed["shards"].as_array().unwrap().iter().map(|shard| &shard["slots"]).collect();
            return assert_eq!(json!([slots, listed["maxShards"]]), json!([[0, 1366, 1365, 1365], 0]));
        }
        tokio::time::sleep(std::time::Duration::from_millis(100)).await;
    }
    panic!("the scaling does not end");
}

#[tokio::test(start_paused = true)]
async fn an_operator_is_told_what_comes_of_it() {
    let node = Node::start().await;
    for (path, body) in [("/cluster/rebalance", ""), ("/cluster/shards/0/transfer", r#"{"node": "n1"}"#)] {
        let done = operate(&node, "POST", path, body).await;
        assert!(!done["message"].as_str().unwrap().is_empty(), "{done}");
    }
    let refused = node.call_as(Role::Admin, "POST", "/cluster/rebalance", "").await;
    assert_eq!(refused.status, StatusCode::FORBIDDEN, "the cluster is of no tenant");
}
