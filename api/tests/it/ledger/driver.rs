//! Feeds one history to a node and to the naive ledger, and compares their numbers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use axum::body::Body;
use axum::http::Request;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use proffer_engine::catalog::Role;
use proffer_oracle::ledger::{BIKE, CONTACT_LIMIT, COST_PER_ACTION, Fact, KIT, Ledger, Numbers, OFFERS, Offer};
use serde_json::{Value, json};

use super::histories::{Route, Step};
use super::reading::{self, get, items};
use super::requests::Run;
use crate::decision_log;
use crate::node::{Node, Reply, key_of};

/// Returns an offer whose caps and budget count everything, and are never reached.
fn offer(id: Offer, paid_outcome: &str) -> Value {
    let cap = |outcome: &str| json!({"key": outcome, "scope": "profile", "limit": 1000, "countOn": outcome});
    let nonrefundable = json!({"key": "nonrefundable", "scope": "profile", "limit": 1000, "countOn": "conversion", "returnOnRefund": false});
    json!({
        "id": id, "name": id, "status": "active",
        "caps": [cap("impression"), cap("click"), cap("conversion"), cap("redemption"), nonrefundable],
        "budget": {"maxDailyBudget": 1_000_000, "costPerAction": COST_PER_ACTION, "countOn": paid_outcome},
    })
}

/// Returns the catalog that the naive ledger assumes. The flow `test` applies no policy, so it always chooses an offer.
fn catalog() -> Value {
    let pools =
        OFFERS.map(|id| json!({"name": id, "offerId": id, "kind": "shared", "code": id, "terms": {"percent": 20}}));
    let flow = json!({
        "version": 2,
        "nodes": [{"id": "all", "type": "inventory", "phase": 1, "position": 0, "config": {}}],
        "flowConfig": {"experiment": {"enabled": true, "key": "test", "holdoutPercent": 50, "controlGroupAction": "no_offers"}},
    });
    json!({
        "channels": [{"name": "web"}],
        "offers": [offer(BIKE, "impression"), offer(KIT, "conversion")],
        "code-pools": pools,
        "decision-flows": [{"key": "test", "name": "Test", "draftConfig": flow}],
        "contact-policies": [
            {"name": "Total", "ruleType": "customer_total_cap", "config": {"maxTotal": CONTACT_LIMIT, "periodType": "alltime"}},
            {"name": "Clicked", "ruleType": "outcome_based",
                "config": {"outcomes": ["click"], "lookbackDays": 365, "action": "suppress_offer"}},
        ],
        "behavioral-metrics": [
            {"name": "views", "outcomes": ["impression"]},
            {"name": "clicks", "outcomes": ["click"]},
            {"name": "orders", "outcomes": ["conversion"], "events": ["Order Completed"]},
            {"name": "spent", "aggregation": "sum", "outcomes": ["conversion"], "events": ["Order Completed"]},
            {"name": "donated", "aggregation": "sum", "events": ["Donated"]},
        ],
    })
}

async fn start_node() -> Node {
    let node = Node::start().await;
    node.ok("POST", "/api/v1/import", &catalog().to_string()).await;
    node.ok("POST", "/api/v1/decision-flows/publish", r#"{"id": "test"}"#).await;

    // The first units of a budget need a moment to reach the shards.
    tokio::time::sleep(Duration::from_secs(1)).await;
    node
}

fn compare(actual: &Numbers, expected: &Numbers) -> Vec<String> {
    let names: BTreeSet<_> = actual.names().chain(expected.names()).collect();
    let differing = names.into_iter().filter(|name| actual.get(name) != expected.get(name));
    differing.map(|name| format!("{name} is {}, but must be {}", actual.get(name), expected.get(name))).collect()
}

/// Returns true if a full profile has refused a step that it may refuse.
fn lacks_room(step: &Step, answer: &Value) -> bool {
    let is_refund = matches!(step.entry.fact, Fact::Refund { .. } | Fact::CodeRefund { .. });
    answer.to_string().contains("factBytes") && (!is_refund || step.route == Route::History)
}

pub struct Driver {
    node: Node,
    /// Another cluster, which imports the exported profiles.
    importer: Option<Node>,
    runs: u32,
    /// The number of calls that full profiles have refused; `None` while no profile can fill up.
    pub refusals: Option<u32>,
    /// The totals after the last run.
    totals: Numbers,
    /// The end of the decision log after the last run.
    cursor: String,
}

impl Driver {
    pub async fn start(has_importer: bool) -> Driver {
        let node = start_node().await;
        let importer = if has_importer { Some(start_node().await) } else { None };
        Driver { node, importer, runs: 0, refusals: None, totals: Numbers::default(), cursor: String::new() }
    }

    /// Lowers the quota `factBytes`. From now on, the naive ledger gets only the calls that had room.
    pub async fn limit_facts(&mut self, bytes: u32) {
        let quotas = json!({"factBytes": bytes}).to_string();
        let reply = self.node.call_as(Role::Operator, "PUT", "/cluster/tenants/default/quotas?wait=all", &quotas).await;
        assert!(reply.status.is_success(), "{}", reply.json());
        self.refusals.get_or_insert(0);
    }

    fn nodes(&self) -> impl Iterator<Item = &Node> {
        self.importer.iter().chain([&self.node])
    }

    pub async fn stop(&self) {
        for node in self.nodes() {
            node.stop().await;
        }
    }

    /// Runs a history with fresh customers. Returns a line for each refused call and each wrong number.
    pub async fn differences(&mut self, history: &[Step]) -> Vec<String> {
        self.runs += 1;
        let mut run = Run { number: self.runs, recommendations: BTreeMap::new() };
        let mut ledger = Ledger::default();
        let mut differences = Vec::new();
        let mut accepted = Vec::new();

        for step in history {
            if !step.can_follow(&accepted) {
                continue;
            }

            let reply = self.send(&run, step).await;
            let answer = reply.json();
            if let Some(refusals) = self.refusals.as_mut().filter(|_| lacks_room(step, &answer)) {
                *refusals += 1;
                continue;
            }

            accepted.push(*step);
            if step.route == Route::Removal {
                ledger.remove(step.entry);
            } else {
                ledger.record(step.entry);
            }
            if !reply.status.is_success() || !items(&answer["rejected"]).is_empty() {
                differences.push(format!("step {} is refused: {answer}", step.entry.key));
            } else if matches!(step.entry.fact, Fact::Proposition { .. }) {
                run.recommendations.insert(step.entry.key, answer["recommendationId"].clone());
            }
        }

        let profiles = ledger.profiles();
        differences.extend(compare(&reading::profiles(&self.node, &run, &ledger).await, &profiles));
        differences.extend(compare(&self.new_totals(&run).await, &ledger.totals()));

        if let Some(importer) = &self.importer {
            let lines = self.export(&run, &ledger).await;
            importer.ok("POST", "/api/v1/import", &json!({"history": lines}).to_string()).await;

            let imported = reading::profiles(importer, &run, &ledger).await;
            differences.extend(compare(&imported, &profiles).iter().map(|line| format!("after the import, {line}")));
        }
        differences
    }

    /// Sends a step at a time of its own.
    async fn send(&self, run: &Run, step: &Step) -> Reply {
        self.nodes().for_each(|node| node.clock.advance(Duration::from_millis(1)));

        let (path, body) = run.request(step);
        if step.route != Route::Tracking {
            return self.node.call("POST", &path, &body.to_string()).await;
        }

        let write_key = STANDARD.encode(format!("{}:", key_of(Role::Channel)));
        let request = Request::post(path).header("Authorization", format!("Basic {write_key}"));
        self.node.send(request.body(Body::from(body.to_string())).unwrap()).await
    }

    /// Returns what a run has added to the totals, and its training labels.
    async fn new_totals(&mut self, run: &Run) -> Numbers {
        let mut added = reading::totals(&self.node).await;
        let before = std::mem::replace(&mut self.totals, added.clone());
        for name in before.names() {
            added.add(name.to_owned(), -before.get(name));
        }

        let (records, cursor) = decision_log::read(&self.node, "", &self.cursor).await;
        self.cursor = cursor;
        for label in reading::labels(&records, run) {
            added.add(label, 1);
        }
        added
    }

    /// Returns the lines that `proffer export profiles --history` writes for a run's customers.
    async fn export(&self, run: &Run, ledger: &Ledger) -> Vec<Value> {
        let ids: Vec<Value> = ledger.customers().into_iter().map(|customer| run.customer_id(customer).into()).collect();
        let mut lines = Vec::new();
        let mut path = "profiles?history=true".to_owned();
        loop {
            let page = get(&self.node, &path).await;
            for profile in items(&page["items"]).iter().filter(|profile| ids.contains(&profile["customerId"])) {
                for mut line in items(&profile["history"]).iter().cloned() {
                    line["customerId"] = profile["customerId"].clone();
                    line["occurrence"] = json!(lines.len() + 1);
                    lines.push(line);
                }
            }

            let Some(cursor) = page["nextCursor"].as_str() else { return lines };
            path = format!("profiles?history=true&cursor={cursor}");
        }
    }
}
