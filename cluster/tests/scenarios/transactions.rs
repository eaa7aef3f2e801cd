//! Catalog writes that take several commands.

use std::sync::Arc;
use std::time::Duration;

use proffer_engine::budget::ledger::AccountState;
use proffer_engine::catalog::change_sets::{Change, SetAction, Step, Subject};
use proffer_engine::catalog::{Command, EntityKind, Op, Touched};
use proffer_engine::keys::Revision;
use proffer_engine::limits::TRANSACTION_IDLE_MS;
use proffer_engine::profile::command::{Leader, Position};
use proffer_engine::time::Timestamp;
use proffer_engine::value::Value;
use tokio::time::{Instant, sleep};

use super::calls::{open, priority, shown};
use super::cluster::address;
use super::fixture::*;
use super::links::Parts;
use super::node::with_tenant;
use crate::catalog::command::{MetaCommand, MetaOp, MetaOutcome};
use crate::catalog::period_opening::to_open;
use crate::catalog::state::MetaState;
use crate::client::handle::Handle;
use crate::routing::is_unchanged;
use crate::types::error::Error;
use crate::types::founding::Founding;
use crate::types::limits::REPLACED_VIEW_KEPT;

/// A number of new offers that takes more than one step.
const MANY: usize = 300;

fn subject(id: &str) -> Subject {
    Subject::Entity(EntityKind::Offer, id.to_owned())
}

/// Returns a set of one piece that gives the offer `one` the priority 70 in its first step.
fn stepped_edit() -> Command {
    let edit = Change { set: priority(70.0), ..Change::of(&subject("one")) };
    import([vec![edit], drafts(MANY, 0)].concat())
}

fn step(id: Revision) -> Command {
    command(Op::Transaction { id, step: Step::Continue(None) })
}

fn offer_count(node: &Handle) -> usize {
    node.tenant(&tenant()).unwrap().catalog.offers().len()
}

#[tokio::test(start_paused = true)]
async fn a_set_of_several_pieces_survives_the_loss_of_the_catalogs_leader() {
    let (mut cluster, Parts { leader, between, .. }) = open("set-failover").await;
    cluster.network.slow(&address(between), &address(leader), Duration::from_millis(40));
    let node = cluster.node(between).clone();
    let importing = tokio::spawn(async move { change(&node, import(drafts(600, 950))).await });
    for _ in 0..2 {
        cluster.node(leader).revision_passes(cluster.node(leader).revision()).await;
    }
    assert_eq!(offer_count(cluster.node(leader)), 1);

    cluster.crash(leader, true).await;
    importing.await.unwrap();
    assert_eq!(offer_count(cluster.node(between)), 601);
}

#[tokio::test(start_paused = true)]
async fn an_edit_waits_until_an_open_transaction_expires_but_an_exclusion_does_not() {
    let (_, node) = with_tenant("set-busy", 1).await;
    change(&node, offer("one", 50, Vec::new())).await;
    node.send_change(stepped_edit(), soon()).await.unwrap();

    let refused = node.change(offer("two", 1, Vec::new()), soon()).await;
    assert!(matches!(refused, Err(Error::Unavailable { .. })), "{refused:?}");
    node.change(update("one", object([("emergencyExcluded", Value::Bool(true))])), soon()).await.unwrap();

    change(&node, offer("two", 1, Vec::new())).await;
    assert!(node.time().unwrap() > Timestamp(NOON).plus_ms(TRANSACTION_IDLE_MS));
    assert_eq!(offer_count(&node), 2);
}

#[tokio::test(start_paused = true)]
async fn a_refused_or_abandoned_set_changes_nothing_and_keeps_no_edit_waiting() {
    let (_, node) = with_tenant("set-canceled", 1).await;
    let refused = node.change(stepped_edit(), soon()).await;
    assert!(matches!(refused, Err(Error::Refused(_))), "the offer `one` does not exist: {refused:?}");
    let revision = node.change(offer("one", 50, Vec::new()), soon()).await.unwrap().revision;

    let two_steps = async {
        node.revision_passes(revision).await;
        node.revision_passes(node.revision()).await;
    };
    tokio::select! {
        biased;
        () = two_steps => {}
        _ = change(&node, import(drafts(1_000, 950))) => panic!("the set needs more steps"),
    }
    node.change(offer("two", 50, Vec::new()), soon()).await.unwrap();
    assert_eq!(offer_count(&node), 2);
}

#[tokio::test(start_paused = true)]
async fn one_scan_finds_the_offers_with_a_history() {
    let (_, node) = with_tenant("set-history", 2).await;
    for id in ["forced", "seen", "unseen"] {
        change(&node, offer(id, 50, Vec::new())).await;
    }
    impression(&node, 1, key_of(&node, "forced"), None, 1).await.unwrap();
    impression(&node, 2, key_of(&node, "seen"), None, 2).await.unwrap();

    let deleted = ["forced", "unknown", "unseen", "seen"].map(|id| (subject(id), id == "forced"));
    let view = node.tenant(&tenant()).unwrap();
    assert_eq!(node.with_history(&view, &deleted, soon()).await.unwrap(), [subject("seen")]);
}

#[tokio::test(start_paused = true)]
async fn a_slow_revert_keeps_an_offer_that_a_customer_sees_meanwhile() {
    let (_, node) = with_tenant("revert-watched", 1).await;
    let act = |action| command(Op::ChangeSet { id: "first".to_owned(), action });
    let set = object([("name", Value::text("one")), ("status", Value::text("active"))]);
    let changes = vec![Change { create: true, set, ..Change::of(&subject("one")) }].into();
    change(&node, act(SetAction::Apply { name: "First".to_owned(), changes, with_history: Vec::new() })).await;

    let view = node.tenant(&tenant()).unwrap();
    let set = view.catalog.change_set("first").unwrap();
    let revert = act(node.reversal(&view, set, "back".to_owned(), false, soon()).await);
    // The revert waits for this transaction to expire.
    node.send_change(stepped_edit(), soon()).await.unwrap();
    impression(&node, 1, key_of(&node, "one"), None, 1).await.unwrap();

    let error = node.change(revert, Instant::now() + Duration::from_secs(30)).await.unwrap_err();
    assert!(error.to_string().contains("while it was being deleted"), "{error}");
    change(&node, act(node.reversal(&view, set, "back".to_owned(), false, soon()).await)).await;
    assert_eq!(offer_count(&node), 1);
}

#[test]
fn a_set_that_touches_everything_closes_the_accounts_of_its_deleted_offers() {
    let now = Timestamp(NOON);
    let leader = Leader { term: 1, replica: 1 };
    let mut state = MetaState::new();
    let mut index = 0;
    let mut apply = |state: &mut MetaState, op| {
        index += 1;
        state.apply(Position { leader, index }, &MetaCommand { now, leader, op })
    };
    apply(&mut state, MetaOp::Found(Founding::new([1; 16], 1)));
    apply(&mut state, MetaOp::Change(command(Op::CreateTenant)));
    apply(&mut state, MetaOp::Change(offer("one", 50, vec![global_cap(100)])));

    let catalog = state.catalog().tenant(&tenant()).unwrap();
    let calendar = proffer_engine::calendar::Calendar::of(catalog.settings());
    let accounts = to_open(catalog, &calendar, 0, catalog.offers().key_of("one").unwrap(), state.ledger(), now);
    apply(&mut state, MetaOp::Open(accounts));
    let is_open = |state: &MetaState| state.ledger().accounts().any(|(_, held)| held.state() == AccountState::Open);

    let deletion = Change { delete: true, force: true, ..Change::of(&subject("one")) };
    let mut next = import([vec![deletion], drafts(Touched::LISTED_OFFERS_MAX, 0)].concat());
    let effect = loop {
        assert!(is_open(&state));
        let MetaOutcome::Changed(change) = apply(&mut state, MetaOp::Change(next)) else { panic!("refused") };
        let Some(id) = change.changed.open else { break change.changed.effect };
        next = step(id);
    };
    assert_eq!(effect, [Touched::Everything]);
    assert!(!is_open(&state));
}

#[tokio::test(start_paused = true)]
async fn an_offer_counts_as_changed_by_the_publication_and_not_by_its_step() {
    let (_, node) = with_tenant("set-revisions", 1).await;
    change(&node, offer("one", 50, Vec::new())).await;
    let mut changed = node.send_change(stepped_edit(), soon()).await.unwrap();
    let meanwhile = change(&node, command(api_key(7, Timestamp::FOREVER))).await.revision;
    while let Some(id) = changed.change.open {
        assert_eq!(shown(&decide(&node, 1).await.unwrap()), [("one", 50)]);
        changed = node.send_change(step(id), soon()).await.unwrap();
    }

    let decided = decide(&node, 1).await.unwrap();
    assert_eq!(shown(&decided), [("one", 70)]);
    assert!(!is_unchanged(&decided.decision, &decided.view.catalog, meanwhile));
    assert!(is_unchanged(&decided.decision, &decided.view.catalog, changed.revision));
}

#[tokio::test(start_paused = true)]
async fn a_forwarded_decision_that_a_large_set_overtakes_is_made_once() {
    let (cluster, Parts { leader, far, customer, between }) = open("set-overtakes").await;
    cluster.network.slow(&address(leader), &address(between), Duration::from_millis(40));
    let revision = change(cluster.node(far), update("one", priority(60.0))).await.revision;
    assert!(cluster.node(between).revision() < revision);

    cluster.network.slow(&address(far), &address(between), Duration::from_millis(200));
    let started = Instant::now();
    let (decided, published_after) = tokio::join!(decide(cluster.node(between), customer), async {
        sleep(Duration::from_millis(10)).await;
        change(cluster.node(leader), stepped_edit()).await;
        started.elapsed()
    });
    assert_eq!(shown(&decided.unwrap()), [("one", 60)], "published after {published_after:?}");
    let decisions = cluster.node(far).local().shards.iter().map(|shard| shard.meter.regular.get());
    assert_eq!(decisions.max(), Some(1));
}

#[tokio::test(start_paused = true)]
async fn the_view_that_a_large_set_replaces_renders_decisions_for_some_seconds() {
    let (_, node) = with_tenant("set-replaces", 1).await;
    let before = node.tenant(&tenant()).unwrap();
    change(&node, offer("one", 50, Vec::new())).await;
    let old = node.tenant(&tenant()).unwrap();
    let decided = decide(&node, 1).await.unwrap().with_view(old.revision);

    change(&node, stepped_edit()).await;
    assert!(Arc::ptr_eq(&node.view_of(&decided, &before, soon()).await.unwrap(), &old));
    sleep(2 * REPLACED_VIEW_KEPT).await;
    assert!(node.local().views.replaced(&tenant()).is_none());
}
