//! Cases from public reports by marketers and channel developers (docs/adr/0042), over HTTP.

mod arrival;
mod attribution;
mod authoring;
mod corrections;
mod counting;
mod escrow;
mod explaining;
mod history;
mod importing;
mod moving;
mod orders;
pub mod person;
mod phases;
mod places;
mod profiles;
mod ranking;
mod refunds;
mod retries;
mod switching;
mod warnings;

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use proffer_cluster::ports::clock::Clock;
use serde_json::{Value, json};

use crate::node::Node;

/// An answer without offers.
pub const NOTHING: [&str; 0] = [];

/// A tenant with the channel `web` and the active offer `A`, which one customer may see nine times.
pub struct Shop {
    pub node: Node,
    keys: AtomicU64,
}

impl Shop {
    pub async fn open() -> Shop {
        Shop::with_cap(json!({"scope": "profile", "limit": 9})).await
    }

    pub async fn with_cap(cap: Value) -> Shop {
        let shop = Shop { node: Node::start().await, keys: AtomicU64::new(0) };
        shop.post("channels", json!({"name": "web"})).await;
        shop.import(json!({"offers": [{"id": "a", "name": "A", "status": "active", "caps": [cap]}]})).await;
        shop
    }

    pub async fn get(&self, path: &str) -> Value {
        self.node.ok("GET", &format!("/api/v1/{path}"), "").await
    }

    pub async fn call(&self, method: &str, path: &str, body: Value) -> Value {
        self.node.ok(method, &format!("/api/v1/{path}"), &body.to_string()).await
    }

    pub async fn post(&self, path: &str, body: Value) -> Value {
        self.call("POST", path, body).await
    }

    pub async fn put(&self, path: &str, body: Value) -> Value {
        self.call("PUT", path, body).await
    }

    pub async fn import(&self, kinds: Value) -> Value {
        self.post("import", kinds).await
    }

    /// Makes a call that must be a 400, and returns the problem as text.
    pub async fn refused(&self, method: &str, path: &str, body: Value) -> String {
        let reply = self.node.call(method, &format!("/api/v1/{path}"), &body.to_string()).await;
        assert_eq!(reply.status, 400, "{body}: {}", reply.json());
        reply.json().to_string()
    }

    /// Sets the tenant's only rule: a condition, or `{"expression": …}`.
    pub async fn rule(&self, config: Value) {
        let rule_type = if config["expression"].is_null() { "attribute_condition" } else { "expression" };
        self.import(json!({"qualification-rules": [{"name": "Rule", "ruleType": rule_type, "config": config}]})).await;
    }

    /// Publishes the default flow `main`: all offers, then `nodes`.
    pub async fn flow(&self, mut nodes: Value, flow_config: Value) {
        let inventory =
            json!({"id": "all", "type": "inventory", "phase": 1, "position": 0, "config": {"scope": "all"}});
        nodes.as_array_mut().unwrap().insert(0, inventory);
        let draft = json!({"version": 2, "nodes": nodes, "flowConfig": flow_config});
        self.import(json!({"decision-flows": [{"key": "main", "name": "Main", "draftConfig": draft}]})).await;
        self.post("decision-flows/publish", json!({"id": "main"})).await;
        self.put("settings", json!({"defaultFlowKey": "main"})).await;
    }

    /// Adds or changes an active creative of `A`.
    pub async fn creative(&self, id: &str, content: &str) {
        let creative =
            json!({"id": id, "name": id, "offerId": "A", "channelId": "web", "status": "active", "content": content});
        self.import(json!({"creatives": [creative]})).await;
    }

    /// Adds the activity `affinity` for the placement `hero`, with the fallback offer `F`.
    pub async fn activity(&self) {
        self.creative("banner", "A").await;
        self.import(json!({
            "offers": [{"name": "F", "kind": "fallback", "status": "active"}],
            "placements": [{"name": "Top", "key": "hero", "channelId": "web"}],
            "creatives": [{"name": "F", "offerId": "F", "channelId": "web", "status": "active"}],
            "collections": [{"name": "All"}],
            "activities": [{"name": "Start", "key": "home", "status": "active", "placementId": "Top",
                "collectionId": "All", "fallbackOfferId": "F"}],
        }))
        .await;
    }

    pub async fn simulate(&self, customer: &str) -> Value {
        self.post("simulate", json!({"customerId": customer, "channel": "web", "limit": 50})).await
    }

    pub async fn recommend(&self, customer: &str) -> Value {
        self.post("recommend", json!({"customerId": customer, "channel": "web"})).await
    }

    /// Gives ann these attributes, and returns her offers.
    pub async fn offers_for(&self, attributes: Value) -> Vec<String> {
        self.put("profiles/ann", json!({"attributes": attributes})).await;
        names(&self.simulate("ann").await)
    }

    /// Posts an outcome or event under a fresh idempotency key.
    pub async fn report(&self, path: &str, mut body: Value) -> Value {
        body["idempotencyKey"] = self.fresh_key().into();
        self.post(path, body).await
    }

    fn fresh_key(&self) -> String {
        self.keys.fetch_add(1, Ordering::Relaxed).to_string()
    }

    /// Reports the impression of an answer's first proposition.
    pub async fn show(&self, answer: &Value) -> Value {
        let customer = &answer["customerId"];
        let id = &answer["recommendationId"];
        self.report(
            "respond",
            json!({"customerId": customer, "recommendationId": id, "rank": 1, "outcome": "impression"}),
        )
        .await
    }

    /// Moves the clock forward from Monday, 2026-06-01T12:00Z.
    pub fn travel_to(&self, instant: &str) {
        let to = instant.parse::<jiff::Timestamp>().unwrap().as_millisecond();
        self.node.clock.advance(Duration::from_millis((to - self.node.clock.wall().0).try_into().unwrap()));
    }
}

/// Returns the names of an answer's offers.
pub fn names(answer: &Value) -> Vec<String> {
    answer["decisions"].as_array().unwrap().iter().map(|one| one["offerName"].as_str().unwrap().to_owned()).collect()
}
