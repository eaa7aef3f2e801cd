//! Feeds one history to a node and to the naive ledger, and compares their numbers.

use std::collections::BTreeSet;
use std::time::Duration;

use axum::body::Body;
use axum::http::Request;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use proffer_cluster::ports::clock::Clock;
use proffer_engine::catalog::Role;
use proffer_oracle::ledger::{Claim, EXCHANGE_RATE, Entry, Fact, Key, Ledger, Numbers};
use serde_json::{Value, json};

use super::catalog::{Edit, catalog};
use super::histories::{Route, Step};
use super::pages::{self, Protocol};
use super::reading::{self, get, items};
use super::requests::Run;
use crate::decision_log;
use crate::node::{Node, Reply, key_of};

/// A part of every refusal for lack of room.
const NO_ROOM: &str = "factBytes";

/// A number above the keys of any history.
const REPEAT_KEYS: Key = 1_000;

/// The answer to a step: accepted, or the text of its refusal.
type Verdict = Result<(), String>;

async fn start_node() -> Node {
    let node = Node::start().await;
    let settings = json!({"reportingCurrency": "EUR", "exchangeRates": {"GBP": EXCHANGE_RATE}});
    node.ok("PUT", "/api/v1/settings", &settings.to_string()).await;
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

fn verdict(reply: &Reply) -> Verdict {
    if let Some(reason) = reply.headers.get("proffer-degraded") {
        return Err(if reason == "room" { NO_ROOM.to_owned() } else { format!("degraded: {reason:?}") });
    }

    let answer: Value = serde_json::from_slice(&reply.bytes).unwrap_or_default();
    let is_accepted = reply.status.is_success() && items(&answer["rejected"]).is_empty();
    if is_accepted { Ok(()) } else { Err(answer.to_string()) }
}

/// Returns true if a full profile has refused a step that it may refuse.
fn lacks_room(step: &Step, refusal: &str) -> bool {
    let must_fit = match step.entry.fact {
        Fact::Refund { .. } | Fact::CodeRefund { .. } => true,
        fact => matches!(fact, Fact::OptOut { .. } | Fact::OptIn { .. } | Fact::Erasure),
    };
    refusal.contains(NO_ROOM) && !must_fit
}

fn record(ledger: &mut Ledger, step: &Step) {
    let entry = step.entry;
    let erased = ledger.erased_decision(entry);
    match (step.route, entry.fact) {
        (Route::Removal, _) => ledger.remove(entry),
        // `POST /respond` refuses an order that names an erased decision. A tracking message loses only its claim.
        (route, Fact::Order { order, amount, .. }) if erased.is_some() => {
            if route == Route::Tracking {
                let claim =
                    matches!(erased, Some(Fact::Proposition { is_foreign: true, .. })).then_some(Claim::Currency);
                ledger.record(Entry { fact: Fact::Order { order, amount, claim }, ..entry });
            }
        }
        _ => ledger.record(entry),
    }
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
        for node in self.nodes() {
            let reply = node.call_as(Role::Operator, "PUT", "/cluster/tenants/default/quotas?wait=all", &quotas).await;
            assert!(reply.status.is_success(), "{}", reply.json());
        }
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
        let mut run = Run { number: self.runs, ..Run::default() };
        let mut ledger = Ledger::default();
        let mut differences = Vec::new();
        let mut accepted = Vec::new();

        for step in history {
            if !step.can_follow(&accepted) {
                continue;
            }

            let is_void = ledger.is_void(step.entry);
            let may_fail = is_void || ledger.erased_decision(step.entry).is_some();
            if let Err(refusal) = self.take(&mut run, step).await {
                if let Some(refusals) = self.refusals.as_mut().filter(|_| lacks_room(step, &refusal)) {
                    *refusals += 1;
                    ledger.refuse(step.entry);
                    continue;
                }
                if refusal.contains("was erased") && ledger.may_change_erased_order(step.entry) {
                    ledger.refuse(step.entry);
                    continue;
                }
                if !may_fail {
                    differences.push(format!("step {} is refused: {refusal}", step.entry.key));
                }
            } else if ledger.changes_erased_order(step.entry) {
                differences.push(format!("step {} has changed the counts of an erased order", step.entry.key));
            }

            accepted.extend((!is_void).then_some(*step));
            record(&mut ledger, step);
        }
        differences.extend(self.undo_edit(&mut run).await.err());

        differences.extend(compare(&reading::profiles(&self.node, &run, &ledger).await, &ledger.profiles()));
        differences.extend(compare(&reading::opt_outs(&self.node, &run, &ledger).await, &ledger.opt_outs()));
        differences.extend(compare(&self.new_totals(&run).await, &ledger.totals()));

        if let Some(importer) = &self.importer {
            let moved = self.differences_after_move(importer, &run, &ledger).await;
            differences.extend(moved.iter().map(|line| format!("after the import, {line}")));

            let repeated = self.differences_after_repeats(importer, &run, &ledger, &accepted).await;
            differences.extend(repeated.iter().map(|line| format!("after the import and the repeats, {line}")));
        }
        differences
    }

    async fn differences_after_move(&self, importer: &Node, run: &Run, ledger: &Ledger) -> Vec<String> {
        let files =
            json!({"history": self.export(run, ledger).await, "opt-outs": self.export_opt_outs(run, ledger).await});
        importer.ok("POST", "/api/v1/import", &files.to_string()).await;
        let mut differences = compare(&reading::profiles(importer, run, ledger).await, &ledger.profiles());
        differences.extend(compare(&reading::opt_outs(importer, run, ledger).await, &ledger.opt_outs()));
        differences
    }

    /// Sends the servers' orders, refunds and redemptions to the importer under new keys. That must change no number.
    async fn differences_after_repeats(
        &self,
        importer: &Node,
        run: &Run,
        ledger: &Ledger,
        accepted: &[Step],
    ) -> Vec<String> {
        let totals = reading::totals(importer).await;
        // The importer knows none of the decisions.
        let run = Run { number: run.number, ..Run::default() };

        for &(mut step) in accepted.iter().filter(|step| ledger.has_purchase_report(step.entry)) {
            step.entry.customer = ledger.resolve(step.entry.customer);
            step.entry.key += REPEAT_KEYS;
            self.pass(Duration::from_millis(1));
            Driver::send(importer, &run, &step).await;
        }

        let mut differences = compare(&reading::profiles(importer, &run, ledger).await, &ledger.profiles());
        differences.extend(compare(&reading::totals(importer).await, &totals));
        differences
    }

    fn pass(&self, time: Duration) {
        self.nodes().for_each(|node| node.clock.advance(time));
    }

    /// Takes a step at a time of its own.
    async fn take(&self, run: &mut Run, step: &Step) -> Verdict {
        self.pass(Duration::from_millis(1));

        match (step.route, step.entry.fact) {
            (Route::Edit(edit), _) => self.edit(run, edit).await,
            (Route::Page(protocol), Fact::Proposition { offer, .. }) => {
                let customer = run.customer_id(step.entry.customer);
                let reply = protocol.decide(&self.node, &customer, offer).await;
                verdict(&reply)?;

                run.page_answers.insert(step.entry.key, reply.json());
                run.recommendations.insert(step.entry.key, self.latest_recommendation().await);
                Ok(())
            }
            (Route::Page(protocol), Fact::Outcome { action, offer, decision: Some(decision) }) => {
                let lost = self.lost_outcomes().await;
                verdict(&protocol.report(&self.node, &run.page_answers[&decision], offer, action).await)?;
                if self.lost_outcomes().await == lost { Ok(()) } else { Err(NO_ROOM.to_owned()) }
            }
            (_, fact) => {
                let reply = Driver::send(&self.node, run, step).await;
                verdict(&reply)?;

                match fact {
                    Fact::Proposition { .. } => {
                        run.recommendations.insert(step.entry.key, reply.json()["recommendationId"].take());
                    }
                    // The time of an erasure is rounded up.
                    Fact::Erasure => self.pass(Duration::from_secs(10)),
                    _ => {}
                }
                Ok(())
            }
        }
    }

    async fn send(node: &Node, run: &Run, step: &Step) -> Reply {
        let (method, path, mut body) = run.request(step);
        match step.route {
            Route::Tracking => {
                let write_key = STANDARD.encode(format!("{}:", key_of(Role::Channel)));
                let request = Request::post(path).header("Authorization", format!("Basic {write_key}"));
                node.send(request.body(Body::from(body.to_string())).unwrap()).await
            }
            Route::PageTracking => {
                let customer = run.customer_id(step.entry.customer);
                body["batch"][0]["userId"] = Protocol::Web.token(node, &customer).await;
                body["writeKey"] = json!(Protocol::Web.site_key());
                pages::browse(node, &path, body).await
            }
            _ if body.is_null() => node.call(method, &path, "").await,
            _ => node.call(method, &path, &body.to_string()).await,
        }
    }

    /// Undoes the edit that is in force, or else makes this one.
    async fn edit(&self, run: &mut Run, edit: Edit) -> Verdict {
        if run.inverse.is_some() {
            return self.undo_edit(run).await;
        }

        let [body, inverse] = edit.bodies(&self.node.ok("GET", &edit.path(), "").await);
        match verdict(&self.node.call("PUT", &edit.path(), &body.to_string()).await) {
            Err(refusal) if edit.may_need_restart() && refusal.contains("restart") => return Ok(()),
            other => other?,
        }

        run.inverse = Some((edit.path(), inverse));
        if edit.is_brief() { self.undo_edit(run).await } else { Ok(()) }
    }

    async fn undo_edit(&self, run: &mut Run) -> Verdict {
        let Some((path, body)) = run.inverse.take() else { return Ok(()) };
        verdict(&self.node.call("PUT", &path, &body.to_string()).await)
    }

    async fn lost_outcomes(&self) -> Option<String> {
        self.refusals?;
        Some(pages::lost_outcomes(&self.node).await)
    }

    /// Returns the `recommendationId` of the decision in this millisecond. A page's answer does not have it.
    async fn latest_recommendation(&self) -> Value {
        let (records, _) = decision_log::read(&self.node, "", &self.cursor).await;
        let time = |record: &Value| record["time"].as_str().unwrap().parse::<jiff::Timestamp>().unwrap();
        let mut decisions = records.iter().filter(|record| record["type"] == "proposition");

        let latest = decisions.find(|record| time(record).as_millisecond() == self.node.clock.wall().0);
        latest.map_or(Value::Null, |record| record["recommendationId"].clone())
    }

    /// Returns the lines that `proffer export opt-outs` writes for a run's ids.
    async fn export_opt_outs(&self, run: &Run, ledger: &Ledger) -> Vec<Value> {
        let ids: Vec<String> = ledger.ids().into_iter().map(|id| run.customer_id(id)).collect();
        let mut lines = reading::all_items(&self.node, "opt-outs?").await;
        lines.retain(|line| ids.iter().any(|id| line["customerId"] == *id));

        // Without its merge, an alias would have the opt-outs that its person has lifted.
        if self.refusals.is_some() {
            let customers = Vec::from_iter(ledger.customers().into_iter().map(|id| Value::from(run.customer_id(id))));
            lines.retain(|line| line["givenTo"].is_null() || customers.contains(&line["customerId"]));
        }

        // An export has only the hash of an erased id, so the tenant brings its own suppression list.
        for id in ledger.ids().into_iter().filter(|id| ledger.was_erased(id)).map(|id| run.customer_id(id)) {
            if self.node.call("GET", &format!("/api/v1/profiles/{id}"), "").await.status == 404 {
                let stored = get(&self.node, &format!("profiles/{id}/preferences")).await;
                let line = |one: &Value| json!({"customerId": id, "scope": one["scope"], "id": one["id"]});
                lines.extend(items(&stored["optOuts"]).iter().map(line));
            }
        }
        lines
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
        let profiles = reading::all_items(&self.node, "profiles?history=true&").await;
        for profile in profiles.iter().filter(|profile| ids.contains(&profile["customerId"])) {
            for mut line in items(&profile["history"]).iter().cloned() {
                line["customerId"] = profile["customerId"].clone();
                line["occurrence"] = json!(lines.len() + 1);
                lines.push(line);
            }

            // A profile may exceed a small quota by its refunds, and then takes no alias.
            if self.refusals.is_none() {
                lines.extend(["emptyHistories", "movedOrders"].iter().flat_map(|name| items(&profile[name])).cloned());
            }
        }
        lines
    }
}
