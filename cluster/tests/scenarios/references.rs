//! Rows that all customers share: written at one node, decided with at every one, and nothing urgent waits for them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use proffer_engine::catalog::{EntityKind, Op, ReferenceRow};
use proffer_engine::decide::request::Request;
use proffer_engine::keys::Revision;
use proffer_engine::value::Value;
use tokio::time::Instant;

use super::cluster::Cluster;
use super::fixture::*;
use crate::client::handle::Handle;
use crate::requests::{Call, LeaderLocation};
use crate::types::error::Error;

fn create(kind: EntityKind, id: &str, body: Value) -> proffer_engine::catalog::Command {
    command(Op::Create { kind, id: id.to_owned(), body })
}

/// Three nodes; `one` is offered where the row that the request's city names says so.
async fn with_cities(name: &'static str) -> Cluster {
    let cluster = Cluster::of(name, 3).await;
    let text = |word: &str| Value::text(word);
    let node = cluster.node(1);
    let field = |name: &str, kind: &str| {
        let is_unique = Value::Bool(name == "city");
        object([("name", text(name)), ("dataType", text(kind)), ("isUnique", is_unique)])
    };
    let fields = Value::list([field("city", "varchar"), field("open", "boolean"), field("note", "text")]);
    let schema = object([("name", text("cities")), ("entityType", text("reference")), ("fields", fields)]);
    let source =
        object([("schemaId", text("cities")), ("lookupKey", text("attributes.city")), ("prefix", text("city"))]);
    let step = |position: f64, kind: &str, config: Value| {
        let place = [("id", text(kind)), ("type", text(kind)), ("phase", Value::Number(1.0))];
        Value::map(place.into_iter().chain([("position", Value::Number(position)), ("config", config)]))
    };
    let nodes = [
        step(0.0, "inventory", object([])),
        step(1.0, "enrich", object([("sources", Value::list([source]))])),
        step(2.0, "qualify", object([("mode", text("all"))])),
    ];
    let draft = object([("version", Value::Number(2.0)), ("nodes", Value::list(nodes))]);
    let flow = object([("key", text("main")), ("name", text("main")), ("draftConfig", draft)]);
    let rule = object([
        ("name", text("open")),
        ("scope", text("global")),
        ("ruleType", text("expression")),
        ("config", object([("expression", text("city.open"))])),
    ]);
    change(node, command(Op::CreateTenant)).await;
    change(node, offer("one", 50, vec![])).await;
    change(node, create(EntityKind::Schema, "cities", schema)).await;
    change(node, create(EntityKind::Rule, "open", rule)).await;
    change(node, create(EntityKind::Flow, "main", flow)).await;
    change(node, command(Op::PublishFlow { id: "main".to_owned() })).await;
    let settings = object([("defaultFlowKey", text("main"))]);
    let ready = change(node, command(Op::UpdateSettings { patch: settings, expected: None })).await;
    node.wait_everywhere(Some(&tenant()), ready.revision, soon()).await.unwrap();
    cluster
}

async fn put(node: &Handle, rows: Vec<ReferenceRow>) -> Result<Revision, Error> {
    let columns = ["city", "open", "note"].map(str::to_owned);
    let mut revision = Revision(0);
    for rows in rows.chunks(20) {
        let op = Op::PutRows { schema: "cities".to_owned(), columns: columns.to_vec(), rows: rows.to_vec() };
        revision = node.change(command(op), Instant::now() + Duration::from_secs(60)).await?.revision;
    }
    Ok(revision)
}

fn row(city: &str, is_open: bool, note: &str) -> ReferenceRow {
    Arc::from([Value::text(city), Value::Bool(is_open), Value::text(note)])
}

/// Returns the propositions for customers in `city` by each node that leads the shard of one.
async fn proposes(cluster: &Cluster, city: &str) -> BTreeSet<(usize, bool)> {
    let mut found = BTreeSet::new();
    for number in 0..40 {
        for node in 1..=3 {
            if cluster.node(node).place(&tenant(), &customer(number)) != LeaderLocation::Here {
                continue;
            }
            let request = Request { attributes: vec![("city".into(), Value::text(city))], ..request(customer(number)) };
            let decided = cluster.node(node).decide(request, Call::until(soon())).await.unwrap();
            found.insert((node, !decided.decision.propositions.is_empty()));
        }
    }
    found
}

#[tokio::test(start_paused = true)]
async fn a_row_that_was_written_at_one_node_is_decided_with_at_every_other() {
    let cluster = with_cities("rows").await;
    // Until every node leads something.
    let spread = tokio::time::timeout(Duration::from_secs(60), async {
        while proposes(&cluster, "bonn").await.len() < 3 {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    });
    spread.await.expect("leaderships are spread");
    for (round, is_open) in [true, false, true].into_iter().enumerate() {
        let revision = put(cluster.node(1 + round), vec![row("bonn", is_open, "")]).await.unwrap();
        cluster.node(1 + round).wait_everywhere(Some(&tenant()), revision, soon()).await.unwrap();
        let expected: BTreeSet<_> = (1..=3).map(|node| (node, is_open)).collect();
        assert_eq!(proposes(&cluster, "bonn").await, expected);
        assert!(proposes(&cluster, "jena").await.iter().all(|(_, proposes)| !proposes));
    }
    let deleted = Op::DeleteRows { schema: "cities".to_owned(), name: Some("bonn".to_owned()) };
    let changed = change(cluster.node(2), command(deleted)).await;
    cluster.node(2).wait_everywhere(Some(&tenant()), changed.revision, soon()).await.unwrap();
    assert!(proposes(&cluster, "bonn").await.iter().all(|(_, proposes)| !proposes));
}

#[tokio::test(start_paused = true)]
async fn an_exclusion_waits_for_no_load_of_rows_and_traces_of_before_it_replay() {
    let cluster = with_cities("load").await;
    let before = cluster.node(1).tenant(&tenant()).unwrap().revision;
    let note = "n".repeat(3_000);
    let rows: Vec<_> = (0..1_500).map(|number| row(&format!("c{number}"), true, &note)).collect();
    let loading = {
        let node = cluster.node(2).clone();
        tokio::spawn(async move { put(&node, rows).await })
    };
    while cluster.node(1).tenant(&tenant()).unwrap().revision == before {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    // More than sixteen entries of rows may lie between: the catalog is the same but for them.
    change(cluster.node(1), update("one", object([("emergencyExcluded", Value::Bool(true))]))).await;
    assert!(!loading.is_finished(), "it takes more entries than that");
    loading.await.unwrap().unwrap();
    let view = cluster.node(2).tenant(&tenant()).unwrap();
    let schema = view.catalog.schemas().key_of("cities").unwrap();
    assert_eq!(view.catalog.reference_rows(schema).unwrap().len(), 1_500);
    assert!(cluster.node(1).catalog_at(&tenant(), before).is_some());
}
