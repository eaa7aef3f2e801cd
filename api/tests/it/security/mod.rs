//! The findings of the security review (docs/security.md), over HTTP.

mod fairness;
mod headers;
mod rights;
mod tables;
mod work;

use proffer_engine::catalog::Role;
use serde_json::{Value, json};

use crate::node::Reply;
use crate::real_cases::Shop;

impl Shop {
    pub async fn attempt(&self, key: &str, method: &str, path: &str, body: Value) -> Reply {
        self.node.call_with(key, method, &format!("/api/v1/{path}"), &body.to_string()).await
    }

    pub async fn operate(&self, method: &str, path: &str, body: Value) -> Value {
        let reply = self.node.call_as(Role::Operator, method, &format!("/cluster/{path}"), &body.to_string()).await;
        assert!(reply.status.is_success(), "{path}: {}", reply.json());
        reply.json()
    }

    pub async fn set_quotas(&self, quotas: Value) {
        self.operate("PUT", "tenants/default/quotas", quotas).await;
    }

    /// Makes a second tenant with the offer `A`, and returns its admin's key.
    pub async fn neighbor(&self) -> String {
        self.operate("POST", "tenants", json!({"tenant": "other"})).await;
        let made = self.operate("POST", "tenants/other/api-keys", json!({"name": "k", "roles": ["admin"]})).await;
        let key = made["key"].as_str().unwrap().to_owned();
        let offer = json!({"name": "A", "status": "active", "caps": [{"scope": "profile", "limit": 9}]});
        assert_eq!(self.attempt(&key, "POST", "offers", offer).await.status, 201);
        key
    }
}

const ADMIN: &str = "admin-key";

#[track_caller]
fn assert_refused(reply: &Reply, status: u16, words: &str) {
    let text = String::from_utf8_lossy(&reply.bytes);
    assert!(reply.status == status && text.contains(words), "{}: {text}", reply.status);
}
