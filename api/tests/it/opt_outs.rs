//! An opt-out removes exactly the offers that it names, until it is withdrawn.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use crate::node::Node;

async fn offered(node: &Node, customer: &str, channel: &str) -> BTreeSet<String> {
    let body = json!({"customerId": customer, "channel": channel});
    let answer = node.ok("POST", "/api/v1/recommend", &body.to_string()).await;
    let decisions = answer["decisions"].as_array().unwrap().iter();
    decisions.map(|chosen| chosen["offerName"].as_str().unwrap().to_owned()).collect()
}

fn names(names: &[&str]) -> BTreeSet<String> {
    names.iter().map(|name| (*name).to_owned()).collect()
}

#[tokio::test(start_paused = true)]
async fn an_opt_out_bars_what_its_scope_says_until_it_is_lifted() {
    let node = Node::start().await;
    for channel in ["web", "email"] {
        node.create("channels", &json!({"name": channel}).to_string()).await;
    }
    for (name, category, priority) in [("Card", "Cards", 90), ("Gold card", "Cards", 80), ("Loan", "Loans", 70)] {
        let offer = json!({"name": name, "category": category, "priority": priority, "status": "active"});
        node.create("offers", &offer.to_string()).await;
    }
    let all = names(&["Card", "Gold card", "Loan"]);
    // The first offer on the web is the card.
    for (scope, web, email) in [
        (None, &["Gold card", "Loan"][..], &["Gold card", "Loan"][..]),
        (Some("offer"), &["Gold card", "Loan"], &["Gold card", "Loan"]),
        (Some("category"), &["Loan"], &["Loan"]),
        (Some("channel"), &[], &["Card", "Gold card", "Loan"]),
        (Some("all"), &[], &[]),
    ] {
        let customer = format!("out of {}", scope.unwrap_or("what was shown"));
        let body = json!({"customerId": customer, "channel": "web"});
        let answer = node.ok("POST", "/api/v1/recommend", &body.to_string()).await;
        assert_eq!(answer["decisions"][0]["offerName"], "Card", "{answer}");
        let details = scope.map_or(Value::Null, |scope| json!({"scope": scope}));
        let no = json!({"customerId": customer, "recommendationId": answer["recommendationId"], "rank": 1,
            "outcome": "opt_out", "outcomeDetails": details, "idempotencyKey": "no"});
        node.ok("POST", "/api/v1/respond", &no.to_string()).await;
        let left = (offered(&node, &customer, "web").await, offered(&node, &customer, "email").await);
        assert_eq!(left, (names(web), names(email)), "{customer}");
        let path = format!("/api/v1/profiles/{}", customer.replace(' ', "%20"));
        assert_eq!(node.ok("GET", &path, "").await["optOuts"][0]["scope"], scope.unwrap_or("offer"));

        node.ok("DELETE", &format!("{path}/opt-outs"), "").await;
        assert_eq!(node.ok("GET", &path, "").await["optOuts"], json!([]));
        for channel in ["web", "email"] {
            assert_eq!(offered(&node, &customer, channel).await, all, "{customer}: they are back");
        }
    }
}
