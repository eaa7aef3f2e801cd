//! Promotion codes: pools, holds and redemptions (docs/adr/0068).

mod owners;
mod pools;
mod redemptions;
mod rolling_caps;
mod shop_failures;

use std::time::Duration;

use serde_json::{Value, json};

use crate::node::Reply;
use crate::real_cases::Shop;

const VALID: &str = "valid";
const LIMIT: &str = "usage_limit_reached";

/// Returns a cap on redemptions whose holds last ten minutes.
fn cap(scope: &str, limit: u64) -> Value {
    json!({"scope": scope, "limit": limit, "countOn": "redemption", "reservationSeconds": 600})
}

/// Opens a shop whose offer `A` has these caps and a pool `P` of this kind. A shared pool has the code `SPRING`.
async fn shop(kind: &str, caps: Value) -> Shop {
    let shop = Shop::open().await;
    shop.put("offers/A", json!({"caps": caps})).await;
    let code = (kind == "shared").then_some("SPRING");
    shop.post("code-pools", json!({"name": "P", "offerId": "A", "kind": kind, "code": code, "terms": {"percent": 20}}))
        .await;
    shop
}

/// Returns `valid`, or the reason of a refusal.
fn verdict(answer: &Value) -> String {
    assert_eq!(answer["valid"] == true, answer["reason"].is_null(), "{answer}");
    answer["reason"].as_str().unwrap_or(VALID).to_owned()
}

impl Shop {
    /// Calls a redemption route for the code `spring`, unless `more` has another. Repeats a 503, as a shop would.
    async fn code(&self, step: &str, customer: &str, cart: &str, more: Value) -> Value {
        let mut body = json!({"customerId": customer, "code": "spring", "cartId": cart, "orderId": cart});
        body.as_object_mut().unwrap().extend(more.as_object().cloned().unwrap_or_default());
        for _ in 0..10 {
            let reply = self.node.call("POST", &format!("/api/v1/redemptions/{step}"), &body.to_string()).await;
            if reply.status != 503 {
                assert_eq!(reply.status, 200, "{}", reply.json());
                return reply.json();
            }
        }
        panic!("{step} {body} stays unavailable");
    }

    /// Returns the verdict on the code `spring`. The order has the cart's id.
    async fn try_to(&self, step: &str, customer: &str, cart: &str) -> String {
        verdict(&self.code(step, customer, cart, Value::Null).await)
    }

    /// Returns the verdict of a check of `code`.
    async fn check(&self, customer: &str, code: &str) -> String {
        verdict(&self.code("check", customer, customer, json!({"code": code})).await)
    }

    /// Returns the code that a decision shows to the customer; `None` if the offer is not proposed.
    async fn shown(&self, customer: &str) -> Option<String> {
        let entry = &self.recommend(customer).await["decisions"][0];
        (!entry.is_null()).then(|| entry["promotion"]["code"].as_str().unwrap().to_owned())
    }

    /// Waits until decisions on both shards propose the offer, or until neither does.
    async fn await_proposed(&self, is_proposed: bool) {
        for shard in [0, 1].map(proffer_engine::keys::ShardId) {
            let wait = async {
                while self.shown(&self.node.customer_in(shard)).await.is_some() != is_proposed {
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
            };
            tokio::time::timeout(Duration::from_secs(20), wait).await.unwrap();
        }
    }

    async fn upload(&self, pool: &str, codes: &str) -> Reply {
        self.node.call("POST", &format!("/api/v1/code-pools/{pool}/codes"), codes).await
    }
}
