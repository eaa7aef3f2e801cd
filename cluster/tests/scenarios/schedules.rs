//! Scheduled change sets, which the catalog's leader publishes.

use std::time::Duration;

use proffer_engine::catalog::Op;
use proffer_engine::catalog::change_sets::{Change, ChangeSetStatus, SetAction, When};
use proffer_engine::fields::record::Field;
use proffer_engine::time::Timestamp;
use proffer_engine::value::Value;
use tokio::time::sleep;

use super::fixture::*;
use super::node::with_tenant;

#[tokio::test(start_paused = true)]
async fn a_due_set_that_waits_for_a_shard_does_not_hold_up_later_sets() {
    let (_, node) = with_tenant("due", 1).await;
    let stored = |id| node.tenant(&tenant()).unwrap().catalog.change_set(id).unwrap().clone();
    let edit = ("set", object([("priority", Value::Number(1.0))]));
    for (id, member, after_ms) in [("deletion", ("delete", Value::Bool(true)), 10_000), ("edit", edit, 11_000)] {
        change(&node, offer(id, 50, Vec::new())).await;
        let document = object([("kind", Value::text("offers")), ("id", Value::text(id)), member]);
        let changes = vec![Change::read(&document, &mut Default::default()).unwrap()].into();
        let act = |action| change(&node, command(Op::ChangeSet { id: id.to_owned(), action }));
        act(SetAction::Create { name: id.to_owned(), changes, after: None }).await;
        let when = When::At(Timestamp(NOON).plus_ms(after_ms));
        act(SetAction::Publish { hash: stored(id).hash.clone(), when, with_history: Vec::new() }).await;
    }
    // Before a deletion, every shard must say whether the offer has a history.
    node.local().shards.iter().for_each(|inbox| inbox.close());
    sleep(Duration::from_secs(20)).await;
    assert_eq!(
        ["deletion", "edit"].map(|id| stored(id).status()),
        [ChangeSetStatus::Scheduled, ChangeSetStatus::Published]
    );
}
