//! The effects that a shard's leader returns for each input.

use std::time::Duration;

use proffer_engine::keys::Revision;
use proffer_engine::profile::command::{Position, ShardOp};
use proffer_engine::profile::store::access::StateReader;
use proffer_engine::profile::store::shard::ShardState;
use proffer_engine::value::Value;
use tokio::time::Instant;

use super::fixture::*;
use super::shard_bench::*;
use crate::catalog::view::InForce;
use crate::inbox::pending::{Pending, Served};
use crate::inbox::shard_request::{ShardAnswer, ShardRequest};
use crate::ports::propose::{Committed, Proposed};
use crate::requests::Call;
use crate::shard::leader::Effect;
use crate::types::error::Error;
use crate::types::limits::{BEHIND_MS, ESCROW_WAIT_MS};

fn effects(bench: &mut Bench) -> Vec<Effect> {
    bench.leader.effects().collect()
}

#[tokio::test(start_paused = true)]
async fn a_decision_yields_an_entry_and_its_answer_only_after_the_commit() {
    let mut bench = capped();
    let (pending, caller) = Pending::new(decision(1, Call::until(soon())), None);
    bench.leader.begin(pending, 7);
    let (entry, leader) = bench.leader.next_entry().unwrap();
    assert!(matches!(&entry[..], [command] if matches!(op_of(command), ShardOp::Take(_))) && leader == LED);
    assert!(effects(&mut bench).is_empty());
    let applied = bench.apply(&entry);
    bench.leader.proposed(applied).unwrap();
    let [Effect::Answer(_, Ok(Served::Decision(draft)))] = &effects(&mut bench)[..] else { panic!("one answer") };
    assert_eq!((draft.decided.seed, draft.decided.at.0), (7, NOON), "seed and time are those that it was given");
    assert!(caller.is_empty(), "the leader itself sends nothing");
}

#[tokio::test(start_paused = true)]
async fn a_call_past_its_deadline_yields_an_error_and_no_entry() {
    let mut bench = capped();
    let (pending, _caller) = Pending::new(decision(1, Call::until(soon())), Some(Instant::now()));
    bench.leader.begin(pending, 7);
    assert!(matches!(effects(&mut bench)[..], [Effect::Answer(_, Err(Error::Expired))]));
    assert!(bench.leader.next_entry().is_none());
}

#[tokio::test(start_paused = true)]
async fn a_decision_without_units_yields_a_report_and_a_timer() {
    let mut bench = Bench::new(vec![offer("scarce", 90, vec![global_cap(10)])]);
    let account = bench.grant(bench.offer("scarce"), 1).account;
    let (pending, _caller) = Pending::new(decision(1, Call::until(soon())), None);
    bench.leader.begin(pending, 1);
    assert!(effects(&mut bench).is_empty(), "the first decision takes the unit");
    let (pending, _caller) = Pending::new(decision(2, Call::until(soon())), None);
    bench.leader.begin(pending, 2);
    let [Effect::Report { generation: 0, reports }] = &effects(&mut bench)[..] else { panic!("one report") };
    assert!(matches!(reports[..], [report] if report.account == account && report.wish > 0), "{reports:?}");
    assert_eq!(bench.leader.next_timer(), Some(Instant::now() + Duration::from_millis(ESCROW_WAIT_MS)));
}

#[tokio::test(start_paused = true)]
async fn a_read_of_a_changed_profile_waits_for_the_commit() {
    let mut bench = capped();
    bench.write(vec![put(1, [("tier", Value::text("gold"))])]);
    let [changed, other] =
        [1, 2].map(|number| bench.send(ShardRequest::Profile { tenant: tenant(), customer: customer(number) }));
    let entry = bench.run_batch();
    assert!(changed.waits());
    assert_eq!(other.answer(), ShardAnswer::Profile(None));
    bench.commit(&entry);
    assert!(matches!(changed.answer(), ShardAnswer::Profile(Some(profile)) if profile.attributes.len() == 1));
}

#[tokio::test(start_paused = true)]
async fn a_decision_behind_the_fence_waits_for_the_catalog_or_a_new_leader() {
    let mut bench = capped();
    bench.write(vec![ShardOp::Fence(Revision(bench.views.revision().0 + 1))]);
    bench.run_until_idle();
    let caller = bench.decide(1, Call::until(soon()));
    assert!(bench.run_batch().is_empty() && caller.waits());
    assert_eq!(bench.leader.next_timer(), Some(Instant::now() + Duration::from_millis(BEHIND_MS)));
    bench.set_leadership(None);
    assert!(matches!(caller.error(), Error::NotLed { .. }));
}

#[tokio::test(start_paused = true)]
async fn a_decision_takes_nothing_while_its_view_lacks_an_exclusion() {
    let mut bench = capped();
    let views = std::sync::Arc::clone(&bench.views);
    let before = bench.views.load();
    let hold = |held| {
        let revision = before.revision;
        let tenants = before.tenants.clone();
        views.swap(InForce { revision, tenants, held, ..InForce::default() }).unwrap();
    };
    hold([tenant()].into());
    let (pending, caller) = Pending::new(decision(1, Call::until(soon())), None);
    bench.leader.begin(pending, 7);
    bench.wake();
    assert!(bench.run_batch().is_empty() && caller.is_empty());
    hold([].into());
    bench.wake();
    assert_eq!(bench.run_batch().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_log_that_goes_back_is_a_violation_and_changes_nothing() {
    let mut bench = capped();
    let at = |index| Position { leader: LED, index };
    let fence = bench.views.revision();
    bench.write(vec![ShardOp::Fence(fence)]);
    bench.run_until_idle();
    bench.write(vec![put(1, [])]);
    let entry = bench.run_batch();
    let state = bench.leader.state().clone();
    assert_eq!(
        bench.leader.apply(at(1), &entry).unwrap_err().details,
        "the applied index must be at least 2, but is 1"
    );
    assert_eq!(
        bench.leader.install(state, at(0)).unwrap_err().details,
        "the applied index must be at least 1, but is 0"
    );
    assert!(
        bench
            .leader
            .install(ShardState::new(), at(9))
            .unwrap_err()
            .details
            .starts_with("the shard's minimum catalog revision")
    );
    assert_eq!((bench.leader.state().fence(), bench.leader.state().profile_count()), (fence, 0));
}

#[tokio::test(start_paused = true)]
async fn an_entry_without_its_outcomes_is_a_violation_and_answers_nobody() {
    let mut bench = capped();
    bench.write(vec![put(1, [])]);
    bench.run_batch();
    let committed = Committed { position: Position { leader: LED, index: 1 }, results: Vec::new() };
    let violation = bench.leader.proposed(Proposed::Applied(committed)).unwrap_err();
    assert_eq!(violation.details, "a log entry with 1 commands produced 0 results");
    assert!(effects(&mut bench).is_empty());
}
