//! Acknowledged writes survive kill −9, and caps are still right after it.

use proffer_node::client::Client;
use serde_json::{Value, json};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::timeout;

use crate::nodes::{PATIENCE, eventually};
use crate::process::Node;

const GLOBAL_LIMIT: u64 = 120;
const PROFILE_LIMIT: usize = 3;
const CLIENTS: usize = 8;
const KILLS: usize = 3;
const IMPRESSIONS_BEFORE_KILL: usize = 12;

/// Starts the clients, and returns the bodies of the impressions that the node counts. The channel closes when the node is gone.
fn start_clients(client: &Client, round: usize) -> UnboundedReceiver<Value> {
    let (sender, receiver) = unbounded_channel();
    for worker in 0..CLIENTS {
        tokio::spawn(press(client.clone(), worker, round, sender.clone()));
    }
    receiver
}

/// Recommends and confirms until the node is gone.
async fn press(client: Client, worker: usize, round: usize, counted: UnboundedSender<Value>) {
    for turn in 0.. {
        // Four clients compete for each customer's cap, and come back after each restart.
        let customer = format!("c{}-{turn}", worker % 2);
        let Ok(answer) = client.post("/recommend", &json!({"customerId": customer, "channel": "web"})).await else {
            break;
        };
        for decision in answer["decisions"].as_array().into_iter().flatten() {
            let body = json!({
                "customerId": customer, "recommendationId": answer["recommendationId"], "rank": decision["rank"],
                "outcome": "impression", "idempotencyKey": format!("{round}-{worker}-{turn}-{}", decision["rank"]),
            });
            match client.post("/respond", &body).await {
                // On a busy machine, the reservation can expire before its impression.
                Ok(answer) if answer["late"] == true && answer["overCap"] == true => {}
                Ok(_) => counted.send(body).expect("the test listens"),
                Err(_) => return,
            }
        }
    }
}

async fn spent(client: &Client, offer: &str) -> Value {
    client.get(&format!("/offers/{offer}/budget")).await.expect("budget is answered")
}

/// Runs on one thread, so that the clients cannot sell out while a kill is due.
#[tokio::test]
async fn acknowledged_impressions_survive_kill_nine_and_no_cap_is_exceeded() {
    let data = tempfile::tempdir().expect("a temporary directory");
    let mut node = Node::start(Some(data.path()));
    let client = node.client();
    client.post("/channels", &json!({"name": "web"})).await.expect("channel");
    let offer = client
        .post(
            "/offers",
            &json!({"name": "scarce", "status": "active", "caps": [
                {"scope": "global", "limit": GLOBAL_LIMIT, "reservationSeconds": 1},
                {"scope": "profile", "limit": PROFILE_LIMIT, "reservationSeconds": 1}]}),
        )
        .await
        .expect("offer");
    let offer = offer["id"].as_str().expect("id").to_owned();

    for turn in 0..PROFILE_LIMIT {
        let body = json!({"customerId": "capped", "offerId": offer, "outcome": "impression", "idempotencyKey": turn.to_string()});
        client.post("/respond", &body).await.expect("the impression is recorded");
    }

    let mut acknowledged = Vec::new();
    for round in 0..KILLS {
        let mut counted = start_clients(&node.client(), round);
        for _ in 0..IMPRESSIONS_BEFORE_KILL {
            let body = timeout(PATIENCE, counted.recv()).await.expect("an impression is counted");
            acknowledged.push(body.expect("the node answers"));
        }
        node.kill();
        while let Some(body) = counted.recv().await {
            acknowledged.push(body);
        }
        node = Node::start(Some(data.path()));
        let client = node.client();
        for body in &acknowledged {
            let again = client.post("/respond", body).await.expect("an acknowledged outcome is answered again");
            assert_eq!(again["duplicate"], true, "lost: {body}");
        }
        let budget = spent(&client, &offer).await;
        let confirmed = budget["spent"].as_u64().expect("spent is a count");
        assert!(confirmed >= acknowledged.len() as u64, "{} acknowledged, budget {budget}", acknowledged.len());
        assert!(confirmed <= GLOBAL_LIMIT, "{budget}");
        let profile = client.get("/profiles/capped").await.expect("the profile survives");
        assert_eq!(profile["exposures"]["count"], PROFILE_LIMIT, "{profile}");
        let request = json!({"customerId": "capped", "channel": "web"});
        let answer = client.post("/recommend", &request).await.expect("decided");
        assert_eq!(answer["count"], 0, "the customer's cap survives: {answer}");
    }

    // Sell the rest: exactly the limit, and no customer above theirs.
    let client = node.client();
    let mut counted = start_clients(&client, KILLS);
    let is_sold_out = async || spent(&client, &offer).await["spent"].as_u64() >= Some(GLOBAL_LIMIT);
    eventually("the last unit is sold", is_sold_out).await;
    let answer = client.post("/recommend", &json!({"customerId": "late", "channel": "web"})).await.expect("decided");
    assert_eq!(answer["count"], 0, "{answer}");
    assert_eq!(spent(&client, &offer).await["spent"], GLOBAL_LIMIT);
    node.kill();
    while let Some(body) = counted.recv().await {
        acknowledged.push(body);
    }
    assert!(acknowledged.len() as u64 <= GLOBAL_LIMIT, "{} impressions were counted", acknowledged.len());
    for customer in acknowledged.iter().map(|body| &body["customerId"]) {
        let seen = acknowledged.iter().filter(|body| body["customerId"] == *customer).count();
        assert!(seen <= PROFILE_LIMIT, "{customer} saw the offer {seen} times");
    }
}

#[tokio::test]
async fn a_terminated_node_ends_well_and_comes_back_with_its_catalog_and_profiles() {
    let data = tempfile::tempdir().expect("a temporary directory");
    let node = Node::start(Some(data.path()));
    let client = node.client();
    client.post("/offers", &json!({"name": "kept", "status": "active"})).await.expect("offer");
    client.put("/profiles/ann", &json!({"attributes": {"age": 41}, "segments": ["gold"]})).await.expect("profile");
    assert!(node.terminate(), "SIGTERM ends with success");

    let node = Node::start(Some(data.path()));
    let answer = node.client().post("/recommend", &json!({"customerId": "ann"})).await.expect("decided");
    assert_eq!(answer["decisions"][0]["offerName"], "kept", "{answer}");
    let profile = node.client().get("/profiles/ann").await.expect("profile");
    assert_eq!(profile["attributes"]["age"], 41, "{profile}");
}

#[tokio::test]
async fn a_data_directory_serves_one_node_at_a_time() {
    let data = tempfile::tempdir().expect("a temporary directory");
    let _first = Node::start(Some(data.path()));
    let second = std::process::Command::new(crate::process::BINARY)
        .args(["serve", "--dev", "--listen", "127.0.0.1:0", "--data"])
        .arg(data.path())
        .output()
        .expect("runs");
    assert!(!second.status.success());
    let printed = String::from_utf8_lossy(&second.stderr).to_lowercase();
    assert!(printed.contains("lock") || printed.contains("in use"), "{printed}");
}
