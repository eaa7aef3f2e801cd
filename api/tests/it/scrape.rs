//! `/metrics`, and that what is written about it is true: `docs/reference/metrics.md`, the dashboard, the alerts and their runbooks.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use axum::http::StatusCode;
use proffer_cluster::ports::clock::Clock;
use proffer_cluster::types::group::Group;
use proffer_cluster::types::invariants::{Invariant, Violation};
use proffer_engine::catalog::Role;
use serde_json::{Value, json};
use yaml_rust2::{Yaml, YamlLoader};

use crate::node::Node;

type Labels = BTreeMap<String, String>;

/// The result of a scrape.
struct Scrape {
    /// Type by name.
    families: BTreeMap<String, String>,
    samples: Vec<(String, Labels, f64)>,
}

impl Scrape {
    async fn of(node: &Node) -> Scrape {
        let reply = node.call_as(Role::Operator, "GET", "/metrics", "").await;
        assert_eq!(
            (reply.status, reply.header("content-type")),
            (StatusCode::OK, "text/plain; version=0.0.4; charset=utf-8")
        );
        let text = String::from_utf8(reply.bytes).unwrap();
        let (comments, samples): (Vec<_>, Vec<_>) = text.lines().partition(|line| line.starts_with('#'));
        let types = comments.iter().filter_map(|line| line.strip_prefix("# TYPE ")?.split_once(' '));
        let families = types.map(|(name, kind)| (name.to_owned(), kind.to_owned())).collect();
        Scrape { families, samples: samples.into_iter().map(sample).collect() }
    }

    /// The sum of all samples of this name that have these labels.
    fn sum(&self, name: &str, labels: &[(&str, &str)]) -> f64 {
        let has = |of: &Labels| labels.iter().all(|(label, value)| of.get(*label).is_some_and(|known| known == value));
        let mut found = self.samples.iter().filter(|(known, of, _)| known == name && has(of)).peekable();
        assert!(found.peek().is_some(), "there is no {name} with {labels:?}");
        found.map(|(_, _, value)| value).sum()
    }

    /// The family that a series is of.
    fn family<'a>(&self, series: &'a str) -> Option<&'a str> {
        let parts = ["_bucket", "_sum", "_count"].into_iter().filter_map(|part| series.strip_suffix(part));
        let histogram = parts.into_iter().find(|name| self.families.get(*name).is_some_and(|kind| kind == "histogram"));
        histogram.or_else(|| self.families.get(series).filter(|kind| *kind != "histogram").map(|_| series))
    }

    /// Labels of a family, but for the bounds of buckets; `None` while it has no sample.
    fn labels(&self, family: &str) -> Option<BTreeSet<&str>> {
        let mut samples = self.samples.iter().filter(|(series, ..)| self.family(series) == Some(family)).peekable();
        samples.peek()?;
        Some(
            samples
                .flat_map(|(_, labels, _)| labels.keys().map(String::as_str))
                .filter(|label| *label != "le")
                .collect(),
        )
    }
}

fn sample(line: &str) -> (String, Labels, f64) {
    let (series, value) = line.rsplit_once(' ').unwrap();
    let (name, labels) = series.split_once('{').map_or((series, ""), |(name, rest)| (name, &rest[..rest.len() - 1]));
    let labels = labels.split_terminator('"').collect::<Vec<_>>();
    let labels = labels.chunks(2).map(|pair| (pair[0].trim_matches([',', '=']).to_owned(), pair[1].to_owned()));
    (name.to_owned(), labels.collect(), value.parse().unwrap())
}

fn read(path: &str) -> String {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    std::fs::read_to_string(root.join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// A node that was asked for a few decisions: of every family that one node alone can have there is a sample.
async fn busy() -> Node {
    let node = Node::start().await;
    node.create("channels", r#"{"name": "web"}"#).await;
    let once_a_day = json!({"scope": "profile", "limit": 9, "per": "day"});
    for (name, status, cap) in [
        ("A", "active", once_a_day.clone()),
        ("B", "active", once_a_day),
        ("C", "draft", json!({"scope": "global", "limit": 7})),
    ] {
        let body = json!({"name": name, "status": status, "category": "x", "priority": 70, "caps": [cap]});
        node.create("offers", &body.to_string()).await;
    }
    for customer in ["ann", "ben", "cem"] {
        let body = json!({"customerId": customer, "channel": "web"}).to_string();
        let answer = node.ok("POST", "/api/v1/recommend", &body).await;
        let shown = json!({"customerId": customer, "recommendationId": answer["recommendationId"], "rank": 1,
            "outcome": "impression", "idempotencyKey": "1"});
        for _ in 0..2 {
            node.ok("POST", "/api/v1/respond", &shown.to_string()).await;
        }
    }
    node
}

#[tokio::test(start_paused = true)]
async fn calls_are_counted_by_what_came_of_them_and_where_their_time_went() {
    let node = busy().await;
    assert_eq!(node.call("POST", "/api/v1/recommend", "{}").await.status, StatusCode::BAD_REQUEST);
    node.ok("POST", "/api/v1/simulate", r#"{"customerId": "ann", "channel": "web"}"#).await;
    let body = r#"{"customerId": "dee", "channel": "web", "excludeOffers": ["B"]}"#;
    node.ok("POST", "/api/v1/recommend?explain=true", body).await;
    let scrape = Scrape::of(&node).await;
    for (name, labels, count) in [
        ("proffer_http_responses_total", [("route", "/api/v1/recommend"), ("code", "200")], 4.0),
        ("proffer_http_responses_total", [("route", "/api/v1/recommend"), ("code", "400")], 1.0),
        ("proffer_http_request_seconds_count", [("route", "/api/v1/recommend"), ("method", "POST")], 5.0),
    ] {
        assert_eq!(scrape.sum(name, &labels), count, "{name} {labels:?}");
    }
    for (name, label, count) in [
        ("proffer_decisions_total", ("kind", "decided"), 4.0),
        ("proffer_decisions_total", ("kind", "dry_run"), 1.0),
        ("proffer_decision_stage_seconds_count", ("stage", "queue"), 4.0),
        ("proffer_decision_stage_seconds_count", ("stage", "decide"), 4.0),
        ("proffer_decision_stage_seconds_count", ("stage", "commit"), 4.0),
        ("proffer_decision_stage_seconds_count", ("stage", "explain"), 1.0),
        ("proffer_decision_stage_seconds_bucket", ("le", "+Inf"), 13.0),
        ("proffer_funnel_offers_total", ("step", "candidates"), 8.0),
        ("proffer_funnel_offers_total", ("step", "unsuppressed"), 7.0),
        ("proffer_propositions_total", ("kind", "regular"), 7.0),
        ("proffer_outcomes_total", ("result", "counted"), 3.0),
        ("proffer_outcomes_total", ("result", "duplicate"), 3.0),
        ("proffer_raft_leads", ("shard", "meta"), 1.0),
    ] {
        assert_eq!(scrape.sum(name, &[label]), count, "{name} {label:?}");
    }
    assert_eq!(scrape.sum("proffer_shard_profiles", &[]), 4.0);
    assert_eq!(scrape.sum("proffer_escrow_actions", &[]), 7.0, "each is in one place");
}

#[tokio::test(start_paused = true)]
async fn commands_that_wait_together_are_counted_in_one_entry() {
    let node = Node::start().await;
    let counts = async || {
        let scrape = Scrape::of(&node).await;
        ["proffer_shard_commands_total", "proffer_shard_entries_total"].map(|name| scrape.sum(name, &[]))
    };
    let paths: Vec<String> = (0..20).map(|number| format!("/api/v1/profiles/{number}")).collect();
    let before = counts().await;
    futures_util::future::join_all(paths.iter().map(|path| node.ok("PUT", path, r#"{"segments": ["s"]}"#))).await;
    let after = counts().await;
    let commands = after[0] - before[0];
    let entries = after[1] - before[1];
    assert!(commands >= 20.0 && (1.0..20.0).contains(&entries), "{commands} commands in {entries} entries");
}

#[tokio::test(start_paused = true)]
async fn violations_are_counted_by_invariant() {
    let node = Node::start().await;
    node.handle.violations().record(Violation {
        invariant: Invariant::Revision,
        group: Group::Meta,
        details: String::new(),
    });
    let scrape = Scrape::of(&node).await;
    let count = |name| scrape.sum("proffer_invariant_violations_total", &[("invariant", name)]);
    assert_eq!(["ledger", "escrow", "revision"].map(count), [0.0, 0.0, 1.0]);
}

#[tokio::test(start_paused = true)]
async fn a_node_that_was_cut_off_still_tells_whom_it_knew() {
    let node = busy().await;
    node.stop().await;
    node.clock.advance(Duration::from_secs(60));
    assert_eq!(node.call("GET", "/api/v1/offers", "").await.status, StatusCode::SERVICE_UNAVAILABLE);
    let scrape = Scrape::of(&node).await;
    assert_eq!((scrape.sum("proffer_catalog_lease", &[]), scrape.sum("proffer_ready", &[])), (0.0, 0.0));
    assert_eq!(node.call_as(Role::Channel, "GET", "/metrics", "").await.status, StatusCode::FORBIDDEN);
}

#[tokio::test(start_paused = true)]
async fn the_page_names_every_metric_with_its_type_and_labels_and_no_other() {
    let scrape = Scrape::of(&busy().await).await;
    let page = read("docs/reference/metrics.md");
    let code = |cell: &str| cell.split('`').skip(1).step_by(2).map(str::to_owned).collect::<Vec<_>>();
    let mut documented = BTreeMap::new();
    for row in page.lines().filter(|line| line.starts_with("| `")) {
        let cells: Vec<&str> = row.split('|').map(str::trim).collect();
        let labels: BTreeSet<String> = code(cells[3]).into_iter().collect();
        if let Some(known) = scrape.labels(&code(cells[1])[0]) {
            assert_eq!(labels.iter().map(String::as_str).collect::<BTreeSet<_>>(), known, "{row}");
        }
        assert_eq!(documented.insert(code(cells[1]).remove(0), cells[2].to_owned()), None, "{row}");
    }
    assert_eq!(documented, scrape.families);
}

/// Fails if a query names a series, a label or a label's value that there is not.
fn check(query: &str, scrape: &Scrape) {
    let is_word = |letter: char| letter.is_ascii_alphanumeric() || letter == '_';
    let values: BTreeSet<(&str, &str)> =
        scrape.samples.iter().flat_map(|(_, labels, _)| labels).map(|(label, value)| (&**label, &**value)).collect();
    let is_label = |label: &str| {
        ["instance", "job", "node", "listener"].contains(&label) || values.iter().any(|(known, _)| *known == label)
    };
    let mut names = 0;
    for (at, _) in query.match_indices("proffer_").chain(query.match_indices("process_")) {
        let name = query[at..].split(|letter| !is_word(letter)).next().unwrap();
        assert!(scrape.family(name).is_some(), "there is no {name}: {query}");
        names += 1;
    }
    assert!(names > 0 || query.starts_with("up{"), "it asks for nothing of ours: {query}");
    for grouping in ["by (", "on (", "group_left (", "group_right (", "without (", "ignoring ("] {
        for (at, _) in query.match_indices(grouping) {
            let inside = query[at + grouping.len()..].split(')').next().unwrap();
            let unknown = inside.split(',').map(str::trim).find(|label| !label.is_empty() && !is_label(label));
            assert_eq!(unknown, None, "{query}");
        }
    }
    // Values hold no quotes, but braces.
    let mut rest = query;
    while let Some((before, after)) = rest.split_once('"') {
        let (value, after) = after.split_once('"').unwrap();
        let label = before.trim_end_matches(['=', '~', '!']).rsplit(|letter| !is_word(letter)).next().unwrap();
        assert!(is_label(label), "{label}: {query}");
        let is_exact = !before.ends_with('~') && label != "job";
        assert!(!is_exact || values.contains(&(label, value)), "no {label} is {value}: {query}");
        rest = after;
    }
}

/// Every query of a dashboard.
fn queries(value: &Value) -> Vec<String> {
    match value {
        Value::Object(members) => {
            let own = members.get("expr").and_then(Value::as_str).map(str::to_owned);
            own.into_iter().chain(members.values().flat_map(queries)).collect()
        }
        Value::Array(items) => items.iter().flat_map(queries).collect(),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => Vec::new(),
    }
}

#[tokio::test(start_paused = true)]
async fn a_backup_counts_only_once_it_was_sent_to_its_end() {
    let node = Node::start().await;
    let backup_time = async || Scrape::of(&node).await.sum("proffer_backup_timestamp_seconds", &[]);
    assert_eq!(backup_time().await, 0.0);
    assert_eq!(node.call_as(Role::Operator, "GET", "/cluster/backup", "").await.status, StatusCode::OK);
    assert!((backup_time().await - node.clock.wall().0 as f64 / 1_000.0).abs() < 60.0);
}

#[tokio::test(start_paused = true)]
async fn the_dashboard_asks_for_what_there_is() {
    let scrape = Scrape::of(&crate::trees::with_a_missing_feature(busy().await).await).await;
    let queries = queries(&serde_json::from_str(&read("ops/grafana/proffer.json")).unwrap());
    queries.iter().for_each(|query| check(query, &scrape));
    // Whoever adds a metric says where it is seen.
    let is_seen = |family: &&String| queries.iter().any(|query| query.contains(family.as_str()));
    let unseen: Vec<&String> = scrape.families.keys().filter(|family| !is_seen(family)).collect();
    assert_eq!(unseen, [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn every_alert_asks_for_what_there_is_and_has_a_runbook_and_test_cases() {
    let scrape = Scrape::of(&busy().await).await;
    let rules = YamlLoader::load_from_str(&read("ops/alerts.yaml")).unwrap();
    let groups = rules[0]["groups"].as_vec().unwrap();
    let mut alerts = Vec::new();
    for rule in groups.iter().flat_map(|group| group["rules"].as_vec().unwrap()) {
        let text = |value: &Yaml| value.as_str().unwrap_or_else(|| panic!("{rule:?}")).to_owned();
        let name = text(&rule["alert"]);
        check(&text(&rule["expr"]), &scrape);
        let anchor = format!("docs/operations/runbooks.md#{}", name.to_lowercase());
        assert_eq!(text(&rule["annotations"]["runbook"]), anchor);
        assert!(["critical", "warning"].contains(&&*text(&rule["labels"]["severity"])), "{name}");
        alerts.push(name);
    }
    let cases = YamlLoader::load_from_str(&read("tests/external/alerts.test.yaml")).unwrap();
    let checks = cases[0]["tests"].as_vec().unwrap().iter().flat_map(|case| case["alert_rule_test"].as_vec().unwrap());
    let checked: BTreeSet<(&str, bool)> =
        checks.map(|check| (check["alertname"].as_str().unwrap(), check["exp_alerts"].is_array())).collect();
    for name in &alerts {
        let has_both = [true, false].iter().all(|fires| checked.contains(&(name.as_str(), *fires)));
        assert!(has_both, "{name} needs a case in which it fires, and one in which it does not");
    }
    let page = read("docs/operations/runbooks.md");
    let headings: Vec<&str> = page.lines().filter_map(|line| line.strip_prefix("## ")).collect();
    assert_eq!(alerts, headings, "in the same order");
}
