//! Reads the product's numbers over HTTP, under the names that the naive ledger gives them.

use std::collections::BTreeSet;

use proffer_oracle::ledger::{Ledger, Numbers, OFFERS};
use serde_json::{Value, json};

use super::catalog::FALLBACK;
use super::requests::Run;
use crate::node::Node;

const REPORT_COLUMNS: [&str; 8] =
    ["proposed", "impressions", "clicks", "conversions", "redemptions", "refunds", "revenue", "spend"];

pub async fn get(node: &Node, path: &str) -> Value {
    node.ok("GET", &format!("/api/v1/{path}"), "").await
}

pub fn items(list: &Value) -> &[Value] {
    list.as_array().map(Vec::as_slice).unwrap_or_default()
}

/// Returns the items of all pages of a list. `path` ends with `?` or `&`.
pub async fn all_items(node: &Node, path: &str) -> Vec<Value> {
    let mut all = Vec::new();
    let mut page = get(node, path.trim_end_matches(['?', '&'])).await;
    loop {
        all.append(page["items"].as_array_mut().unwrap());

        let Some(cursor) = page["nextCursor"].as_str() else { return all };
        page = get(node, &format!("{path}cursor={cursor}")).await;
    }
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap()
}

fn whole(value: &Value) -> i64 {
    let number = value.as_f64().filter(|number| number.fract() == 0.0);
    number.unwrap_or_else(|| panic!("{value} is no whole number")) as i64
}

/// Returns the metrics, the uses of profile caps and the verdicts of contact policies, for the ledger's customers.
pub async fn profiles(node: &Node, run: &Run, ledger: &Ledger) -> Numbers {
    let mut numbers = Numbers::default();
    for customer in ledger.customers() {
        let id = run.customer_id(customer);
        let reply = node.call("GET", &format!("/api/v1/profiles/{id}/export"), "").await;
        let profile = reply.json();
        assert!(reply.status == 200 || reply.status == 404, "{profile}");

        for (name, value) in profile["metrics"].as_object().into_iter().flatten() {
            numbers.add(format!("{customer} metric {name}"), whole(value));
        }

        // A counter without a key belongs to a former definition of a cap.
        for cap in items(&profile["caps"]).iter().filter(|cap| !cap["key"].is_null()) {
            numbers.add(format!("{customer} cap {} {}", text(&cap["offerId"]), text(&cap["key"])), whole(&cap["used"]));
        }

        // One call for each offer, because an answer's first offer counts as a contact for its second.
        for excluded in OFFERS {
            let request = json!({"customerId": id, "channel": "web", "excludeOffers": [excluded]});
            let answer = node.ok("POST", "/api/v1/simulate", &request.to_string()).await;
            for decision in items(&answer["decisions"]).iter().filter(|one| one["offerId"] != FALLBACK) {
                numbers.add(format!("{customer} may see {}", text(&decision["offerId"])), 1);
            }
        }
    }
    numbers
}

/// Returns the reports, budgets and experiment arms of all runs so far.
pub async fn totals(node: &Node) -> Numbers {
    let mut numbers = Numbers::default();
    let report = get(node, "reports?groupBy=offer").await;
    for row in items(&report["items"]).iter().filter(|row| row["offerId"] != FALLBACK) {
        let offer = row["offerId"].as_str().unwrap_or("without offer");
        for column in REPORT_COLUMNS {
            numbers.add(format!("report {offer} {column}"), whole(&row[column]));
        }
    }

    for offer in OFFERS {
        let budget = get(node, &format!("offers/{offer}/budget?consistency=linearizable")).await;
        numbers.add(format!("budget {offer}"), whole(&budget["spent"]));
    }

    let results = get(node, "experiments/test/results?outcome=conversion").await;
    for arm in ["treatment", "control"] {
        for column in ["customers", "converted", "revenue"] {
            numbers.add(format!("{arm} {column}"), whole(&results["arms"][arm][column]));
        }
    }
    numbers
}

/// Returns the offers that each of the ledger's ids has opted out of.
pub async fn opt_outs(node: &Node, run: &Run, ledger: &Ledger) -> Numbers {
    let mut numbers = Numbers::default();
    for id in ledger.ids() {
        let stored = get(node, &format!("profiles/{}/preferences", run.customer_id(id))).await;
        for offer in OFFERS {
            let is_barred = items(&stored["optOuts"]).iter().any(|one| one["scope"] == "all" || one["id"] == offer);
            numbers.add(format!("{id} opted out of {offer}"), is_barred.into());
        }
    }
    numbers
}

/// Returns the training labels of a run that are 1.
pub fn labels(records: &[Value], run: &Run) -> BTreeSet<String> {
    let mut labels = BTreeSet::new();
    for (key, id) in run.recommendations.iter().filter(|(_, id)| !id.is_null()) {
        let Some(proposition) = records.iter().find(|record| record["recommendationId"] == *id) else { continue };
        labels.extend(labels_of(proposition, records).iter().map(|outcome| format!("label {key} {outcome}")));
    }
    labels
}

/// Returns the outcomes that label a proposition. It joins the records of the decision log as `proffer export training` does.
pub fn labels_of<'a>(proposition: &Value, records: &'a [Value]) -> BTreeSet<&'a str> {
    let mut joined: Vec<_> =
        records.iter().filter(|record| record["decisionId"] == proposition["decisionId"]).collect();
    joined.retain(|record| matches!(record["notCountedReason"].as_str(), None | Some("overCap" | "repeat")));
    joined.sort_by_key(|record| (text(&record["time"]), record["outcome"] == "unlinked"));

    let mut labels = BTreeSet::new();
    for record in joined {
        let outcome = record["linkedOutcome"].as_str().or(record["outcome"].as_str());
        let Some(outcome @ ("impression" | "click" | "conversion")) = outcome else { continue };
        if record["outcome"] == "unlinked" {
            labels.remove(outcome);
        } else {
            labels.insert(outcome);
        }
    }
    labels
}
