//! The routes that browsers call without a key. `tests/external/sdks` runs the real SDKs against them.

mod bots;
mod codes;
mod consent;
mod editors;
mod entity;
mod evidence;
mod floods;
mod identity;
mod limits;
mod narrowing;
mod numeric_ids;
mod placeholders;
mod protocols;
mod ranking;
mod revocations;
mod shares;
mod sign_out;
mod strangers;
mod tracking;
mod visitors;

use axum::body::Body;
use axum::http::{Request, StatusCode};
use proffer_api::admission::rates::Client;
use proffer_engine::catalog::Role;
use serde_json::{Value, json};

use crate::node::{Node, Reply};

const ORIGIN: &str = "https://www.shop.example";
const ORG: &str = "ABC@AdobeOrg";
const INTERACT: &str = "/ee/or2/v1/interact?configId=stream";

/// A shop with the sites `web`, `stream` (alloy) and `23` (Kevel). Its slot `hero` shows Bike, then Book, then the fallback Hello.
struct Shop {
    node: Node,
}

/// Returns `base` with the members of `more`.
fn with(mut base: Value, more: &Value) -> Value {
    base.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    base
}

fn catalog(bike_caps: &Value, site: &Value) -> Value {
    let creative = |offer: &str, content_type: &str, content: Value| json!({"name": offer, "offerId": offer, "channelId": "web", "status": "active", "contentType": content_type, "content": content});
    let site = |own: Value| with(with(json!({"allowedOrigins": [ORIGIN]}), &own), site);
    json!({
        "channels": [{"name": "web"}, {"name": "email"}],
        "placements": [{"name": "Hero", "channelId": "web"}],
        "categories": [{"name": "Sport", "customFields": [{"name": "greeting", "type": "computed", "outputType": "text", "formula": "customer.name"}]}],
        "offers": [
            {"name": "Bike", "status": "active", "priority": 90, "categoryId": "Sport", "caps": bike_caps},
            {"name": "Book", "status": "active", "priority": 50},
            {"name": "Hello", "status": "active", "kind": "fallback"},
        ],
        "creatives": [
            creative("Bike", "text/html", json!("Bike for {{customer.name|you}}, {{greeting|friend}}, in {{context.city|town}}")),
            creative("Book", "json", json!({"title": "Book", "url": "https://books.example/{{context.path}}"})),
            creative("Hello", "text", json!("Hello <all>")),
        ],
        "collections": [{"name": "All"}],
        "activities": [
            {"name": "Hero", "collectionId": "All", "placementId": "Hero", "fallbackOfferId": "Hello"},
            {"name": "Private", "collectionId": "All", "placementId": "Hero", "fallbackOfferId": "Hello"},
        ],
        "sites": [
            site(json!({"name": "Web", "kind": "proffer", "siteKey": "web", "slots": [{"activityId": "Hero"}]})),
            site(json!({"name": "Alloy", "kind": "alloy", "siteKey": "stream", "orgId": ORG, "slots": [{"activityId": "Hero", "selector": "#top"}]})),
            site(json!({"name": "Kevel", "kind": "kevel", "siteKey": "23", "slots": [{"activityId": "Hero", "adType": 5}],
                "events": [{"id": 2, "outcome": "conversion", "maxValue": 100}]})),
        ],
    })
}

/// Sends a call as a page at [`ORIGIN`] does. The pseudo-header `peer` is its address, and `At` the host that it calls.
async fn browse(node: &Node, method: &str, path: &str, headers: &[(&str, &str)], body: &Value) -> Reply {
    let given = |name| headers.iter().find(|(known, _)| *known == name).map(|(_, value)| *value);
    let request = Request::builder().method(method).uri(path).header("Content-Type", "text/plain; charset=UTF-8");
    let request = request.extension(Client(given("peer").unwrap_or("203.0.113.7").parse().unwrap()));
    let request = request
        .header("Host", given("At").unwrap_or("offers.example"))
        .header("Origin", given("Origin").unwrap_or(ORIGIN));
    let others = headers.iter().filter(|(name, _)| !["peer", "At", "Origin"].contains(name));
    let request = others.fold(request, |request, (name, value)| request.header(*name, value.as_bytes()));
    node.send(request.body(if body.is_null() { Body::empty() } else { body.to_string().into() }).unwrap()).await
}

impl Shop {
    /// Starts a shop. Each of its sites gets the members of `site`.
    async fn open(bike_caps: Value, site: Value) -> Shop {
        let node = Node::start().await;
        node.ok("POST", "/api/v1/import?wait=all", &catalog(&bike_caps, &site).to_string()).await;
        node.ok("PUT", "/api/v1/profiles/ann", r#"{"attributes": {"name": "Ann"}}"#).await;
        Shop { node }
    }

    async fn plain() -> Shop {
        Shop::open(json!([]), json!({})).await
    }

    async fn set_quotas(&self, quotas: Value) {
        let path = "/cluster/tenants/default/quotas?wait=all";
        let reply = self.node.call_as(Role::Operator, "PUT", path, &quotas.to_string()).await;
        assert!(reply.status.is_success(), "{}", reply.json());
    }

    async fn post(&self, path: &str, body: Value) -> Reply {
        browse(&self.node, "POST", path, &[], &body).await
    }

    async fn get(&self, url: &str) -> Reply {
        browse(&self.node, "GET", url.trim_start_matches("http://offers.example"), &[], &Value::Null).await
    }

    /// Asks for `hero` as our own client does.
    async fn ask(&self, headers: &[(&str, &str)], more: Value) -> Reply {
        let body = with(json!({"slots": ["hero"]}), &more);
        let reply = browse(&self.node, "POST", "/web/v1/web/decide", headers, &body).await;
        assert_eq!(reply.status, StatusCode::OK, "{}", reply.json());
        reply
    }

    /// Returns the offer in `hero`.
    async fn hero(&self, more: Value) -> Value {
        self.ask(&[], more).await.json()["slots"]["hero"][0].clone()
    }

    async fn report(&self, token: &Value, outcome: &str) {
        let reply = self.post("/web/v1/web/events", json!({"events": [{"token": token, "outcome": outcome}]})).await;
        assert_eq!(reply.status, StatusCode::NO_CONTENT);
    }

    /// Returns true if a visitor has expired or was evicted, and still has a history or an opt-out.
    async fn is_dropped(&self, visitor: &str) -> bool {
        self.export(visitor).await["dropped"] == true
    }

    /// Returns Kevel's ads for one placement.
    async fn ads(&self, user: &str, placement: Value) -> Value {
        let placement = with(json!({"networkId": 23, "adTypes": [5], "count": 2, "eventIds": [2]}), &placement);
        self.post("/api/v2", json!({"placements": [placement], "user": {"key": user}})).await.json()["decisions"]["div0"].clone()
    }

    /// Asks for `hero` as alloy does, in the browser with the ECID 42. Returns the name of the offer, or "" for none.
    async fn alloy(&self, headers: &[(&str, &str)], identity_map: Value) -> String {
        let event =
            json!({"xdm": {"identityMap": identity_map}, "query": {"personalization": {"decisionScopes": ["hero"]}}});
        let body = json!({"events": [event], "xdm": {"identityMap": {"ECID": [{"id": "42"}]}}});
        let answer = browse(&self.node, "POST", INTERACT, headers, &body).await.json();
        let data = &answer["handle"][1]["payload"][0]["items"][0]["data"];
        if data.is_null() { String::new() } else { name(data).to_owned() }
    }

    /// Returns a customer token of Ann.
    async fn token(&self, site: &str, more: Value) -> String {
        let body = with(json!({"customerId": "ann"}), &more).to_string();
        let reply =
            self.node.call_as(Role::Channel, "POST", &format!("/api/v1/sites/{site}/customer-tokens"), &body).await;
        reply.json()["token"].as_str().unwrap().to_owned()
    }

    /// Returns the export of a profile.
    async fn export(&self, customer: &str) -> Value {
        self.node.call("GET", &format!("/api/v1/profiles/{customer}/export"), "").await.json()
    }

    /// Returns the number of a profile's impressions, and the names of its other outcomes.
    async fn history(&self, customer: &str) -> (usize, Vec<String>) {
        let export = self.export(customer).await;
        let outcomes = export["outcomes"].as_array().into_iter().flatten();
        let names = outcomes.map(|outcome| outcome["outcome"].as_str().unwrap().to_owned());
        (export["exposures"].as_array().map_or(0, Vec::len), names.collect())
    }

    /// Returns the value of a series of `proffer_site_…`.
    async fn metric(&self, series: &str) -> u64 {
        let page = String::from_utf8(self.node.call_as(Role::Monitor, "GET", "/metrics", "").await.bytes).unwrap();
        page.lines().find_map(|line| line.strip_prefix(&format!("proffer_site_{series} "))).unwrap().parse().unwrap()
    }

    async fn opt_outs(&self, customer: &str) -> Vec<String> {
        let stored = self.node.ok("GET", &format!("/api/v1/profiles/{customer}/preferences"), "").await;
        stored["optOuts"].as_array().unwrap().iter().map(|one| one["scope"].as_str().unwrap().to_owned()).collect()
    }
}

/// Returns the name of the offer in one of Kevel's ads, or "" for none.
fn ad_name(ad: &Value) -> &str {
    let content = &ad["contents"][0];
    content["data"]["title"].as_str().or(content["body"].as_str()).unwrap_or_default().split(' ').next().unwrap()
}

/// Returns the first word of an offer's content, which is its name.
fn name(offer: &Value) -> &str {
    let content = &offer["content"];
    content.as_str().or(content["title"].as_str()).unwrap().split(' ').next().unwrap()
}
