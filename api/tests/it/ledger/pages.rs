//! The calls of a page that shows a customer token, in the three protocols of sites.

use axum::body::Body;
use axum::http::Request;
use proffer_api::admission::rates::Client;
use proffer_engine::catalog::Role;
use proffer_oracle::ledger::{Action, BIKE, Offer};
use serde_json::{Value, json};

use super::requests::outcome_name;
use crate::node::{Node, Reply};

const HOST: &str = "offers.example";

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Protocol {
    Web,
    Alloy,
    Kevel,
}

pub const PROTOCOLS: [Protocol; 3] = [Protocol::Web, Protocol::Alloy, Protocol::Kevel];

/// Returns Kevel's number for the slot of an offer.
pub fn ad_type(offer: Offer) -> u8 {
    if offer == BIKE { 1 } else { 2 }
}

/// Sends a `POST` without an API key, or a `GET` if `body` is null.
pub async fn browse(node: &Node, path: &str, body: Value) -> Reply {
    let (method, body) = if body.is_null() { ("GET", Body::empty()) } else { ("POST", body.to_string().into()) };
    let request = Request::builder().method(method).uri(path).header("Host", HOST);
    node.send(request.extension(Client([203, 0, 113, 7].into())).body(body).unwrap()).await
}

/// Returns the line of `/metrics` that counts the refused outcomes of pages. Their answers do not tell.
pub async fn lost_outcomes(node: &Node) -> String {
    let page = String::from_utf8(node.call_as(Role::Monitor, "GET", "/metrics", "").await.bytes).unwrap();
    page.lines().find(|line| line.starts_with(r#"proffer_site_outcomes_total{result="lost"}"#)).unwrap().to_owned()
}

impl Protocol {
    /// Returns the site's kind, which is also its name.
    pub fn kind(self) -> &'static str {
        ["proffer", "alloy", "kevel"][self as usize]
    }

    pub fn site_key(self) -> &'static str {
        ["web", "stream", "23"][self as usize]
    }

    /// Returns a new customer token.
    pub async fn token(self, node: &Node, customer: &str) -> Value {
        let path = format!("/api/v1/sites/{}/customer-tokens", self.kind());
        node.ok("POST", &path, &json!({"customerId": customer}).to_string()).await["token"].take()
    }

    /// Asks for the slot of an offer.
    pub async fn decide(self, node: &Node, customer: &str, offer: Offer) -> Reply {
        let token = self.token(node, customer).await;
        let (path, body) = match self {
            Protocol::Web => ("/web/v1/web/decide", json!({"slots": [offer], "customer": token})),
            Protocol::Alloy => {
                let event = json!({"xdm": {"identityMap": {"CRM": [{"id": token}]}},
                    "query": {"personalization": {"decisionScopes": [offer]}}});
                ("/ee/v1/interact?configId=stream", json!({"events": [event]}))
            }
            Protocol::Kevel => {
                ("/kevel/23/api/v2", json!({"placements": [{"adTypes": [ad_type(offer)]}], "user": {"key": token}}))
            }
        };
        browse(node, path, body).await
    }

    /// Reports an outcome of the offer in the `answer` of [`Protocol::decide`].
    pub async fn report(self, node: &Node, answer: &Value, offer: Offer, action: Action) -> Reply {
        let is_click = action == Action::Click;
        let (path, body) = match self {
            Protocol::Web => {
                let event = json!({"token": answer["slots"][offer][0]["token"], "outcome": outcome_name(action)});
                ("/web/v1/web/events", json!({"events": [event]}))
            }
            Protocol::Alloy => {
                let kind = if is_click { "interact" } else { "display" };
                let told = json!({"propositions": answer["handle"][1]["payload"], "propositionEventType": {kind: 1}});
                ("/ee/v1/collect?configId=stream", json!({"events": [{"xdm": {"_experience": {"decisioning": told}}}]}))
            }
            Protocol::Kevel => {
                let url = &answer["decisions"]["div0"][if is_click { "clickUrl" } else { "impressionUrl" }];
                let (_, path) = url.as_str().and_then(|url| url.split_once(HOST)).unwrap_or_else(|| panic!("{answer}"));
                (path, Value::Null)
            }
        };
        browse(node, path, body).await
    }
}
