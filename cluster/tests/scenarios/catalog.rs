//! The catalog's leader in hand: what goes first, what waits, and what never runs in a batch.

use std::sync::Arc;
use std::time::Duration;

use proffer_engine::budget::escrow::EscrowReport;
use proffer_engine::catalog::{self, Op};
use proffer_engine::keys::{OfferKey, Revision, ShardId};
use proffer_engine::level::Level;
use proffer_engine::profile::command::{Leader, Position};
use proffer_engine::time::Timestamp;
use proffer_engine::value::Value;
use tokio::time::Instant;

use super::fixture::*;
use crate::catalog::command::{Command, MetaCommand, MetaOp, MetaOutcome};
use crate::catalog::roster::NodeInfo;
use crate::catalog::state::MetaState;
use crate::catalog::view::Views;
use crate::inbox::background::Background;
use crate::inbox::meta::{Awaited, MetaInbox};
use crate::inbox::meta_request::{MetaAnswer, MetaRequest};
use crate::inbox::shard::ShardInbox;
use crate::lease::LeaseHolder;
use crate::meta::leader::{Context, MetaLeader};
use crate::meta::membership_coordinator::Whereabouts;
use crate::ports::propose::{Committed, Proposed};
use crate::ports::testing::InlineOffload;
use crate::requests::Changed;
use crate::types::error::Error;
use crate::types::founding::Founding;
use crate::types::limits::OWN_RETRY_MS;

const LED: Leader = Leader { term: 1, replica: 1 };

struct Bench {
    leader: MetaLeader,
    inbox: Arc<MetaInbox>,
    shard: Arc<ShardInbox>,
    index: u64,
}

/// Returns the result of the change in an answer.
fn result(answer: Result<MetaAnswer, Error>) -> Result<Changed, Error> {
    let Ok(MetaAnswer::Changed(result)) = answer else { panic!("{answer:?}") };
    *result
}

impl Bench {
    async fn new(commands: Vec<catalog::Command>) -> Self {
        let mut state = MetaState::new();
        let founded = Position { leader: LED, index: 1 };
        let founding = Founding::new([1; 16], 1);
        let op = MetaOp::Found(founding);
        state.apply(founded, &MetaCommand { now: Timestamp(NOON), leader: LED, op });
        let mut bench = Bench::leading(founding, state, founded);
        let _kept = bench.change_each([command(Op::CreateTenant)].into_iter().chain(commands).collect());
        while let Some(entry) = bench.run_batch() {
            bench.commit(&entry);
        }
        bench
    }

    fn leading(founding: Founding, state: MetaState, applied: Position) -> Self {
        let inbox = Arc::new(MetaInbox::default());
        inbox.open(Arc::new(|| {}), Arc::new(|| {}));
        let views = Arc::new(Views::default());
        let clock = Arc::new(TokioClock::new());
        views.expect(Revision(0));
        let shard = Arc::new(ShardInbox::new());
        let context = Context {
            inbox: Arc::clone(&inbox),
            shards: vec![Arc::clone(&shard)],
            lease_holder: Arc::new(LeaseHolder::new(Arc::clone(&clock) as _, Arc::clone(&views))),
            views,
            background: Arc::new(Background::new(Arc::new(InlineOffload))),
            clock,
            founding,
            whereabouts: Whereabouts::of(NodeInfo { disk: 1, boots: 1, ..NodeInfo::default() }),
            violations: Arc::default(),
            can: Level::NEWEST,
        };
        let mut leader = MetaLeader::new(context, state, applied);
        leader.set_leadership(Some(LED));
        Bench { leader, inbox, shard, index: applied.index }
    }

    fn change(&self, command: catalog::Command) -> Awaited {
        self.inbox.send(MetaRequest::Change(Box::new(command)), soon()).unwrap()
    }

    fn change_each(&self, commands: Vec<catalog::Command>) -> Vec<Awaited> {
        commands.into_iter().map(|command| self.change(command)).collect()
    }

    fn run_batch(&mut self) -> Option<Vec<Command>> {
        self.leader.admit_calls();
        self.leader.next_entry().map(|(commands, _)| commands)
    }

    fn commit(&mut self, commands: &[Command]) -> Vec<MetaOutcome> {
        self.index += 1;
        let position = Position { leader: LED, index: self.index };
        let results = self.leader.apply(position, commands);
        self.leader.proposed(Proposed::Applied(Committed { position, results: results.clone() }));
        results
    }
}

/// The offer that a change is of.
fn offer_of(command: &Command) -> &str {
    let op = &command.op;
    let MetaOp::Change(catalog::Command { op, .. }) = op else { panic!("no change: {op:?}") };
    if let Op::Create { id, .. } | Op::Update { id, .. } = op {
        return id;
    }
    panic!("neither created nor updated: {op:?}")
}

fn exclusion(id: &str) -> catalog::Command {
    update(id, object([("emergencyExcluded", Value::Bool(true))]))
}

#[tokio::test(start_paused = true)]
async fn an_exclusion_overtakes_waiting_edits_which_keep_their_order() {
    let mut bench = Bench::new(vec![offer("bad", 50, vec![]), offer("other", 50, vec![])]).await;
    let _edits = bench.change_each((0..300).map(|number| bulky_offer(&format!("a-{number}"))).collect());
    let first = bench.run_batch().unwrap();
    assert!(first.len() > 100 && offer_of(&first[0]).starts_with("a-"));
    // Both come while that entry is under way.
    let _small = bench.change(update("other", object([("priority", Value::Number(60.0))])));
    let _urgent = bench.change(exclusion("bad"));
    let results = bench.commit(&first);
    assert!(results.iter().all(|outcome| matches!(outcome, MetaOutcome::Changed(_))));
    let second = bench.run_batch().unwrap();
    assert_eq!(offer_of(&second[0]), "bad", "nothing goes before an exclusion");
    assert_eq!(offer_of(&second[1]), format!("a-{}", first.len()));
    assert_eq!(offer_of(second.last().unwrap()), "other");
    assert!(bench.commit(&second).iter().all(|outcome| matches!(outcome, MetaOutcome::Changed(_))));
}

#[tokio::test(start_paused = true)]
async fn an_exclusion_that_comes_while_others_wait_in_the_door_is_first() {
    let mut bench = Bench::new(vec![offer("bad", 50, vec![])]).await;
    let _import = bench.change_each((0..600).map(|number| bulky_offer(&format!("a-{number}"))).collect());
    let _urgent = bench.change(exclusion("bad"));
    assert_eq!(offer_of(&bench.run_batch().unwrap()[0]), "bad");
}

#[tokio::test(start_paused = true)]
async fn refused_calls_do_not_hold_a_turn() {
    let mut bench = Bench::new(vec![offer("bad", 50, vec![])]).await;
    let wrong = bench.change_each((0..100).map(|number| update(&format!("no-{number}"), object([]))).collect());
    for _ in 0..3 {
        assert!(bench.run_batch().is_none());
        assert!(bench.leader.wants_a_batch() || bench.leader.is_idle() || bench.run_batch().is_none());
    }
    let _urgent = bench.change(exclusion("bad"));
    let entry = bench.run_batch().unwrap();
    assert_eq!(offer_of(&entry[0]), "bad");
    bench.commit(&entry);
    while bench.leader.wants_a_batch() {
        assert!(bench.run_batch().is_none());
    }
    for ready in bench.leader.acknowledgments() {
        ready.reply.send(Ok(MetaAnswer::Changed(Box::new(ready.result))));
    }
    for answer in wrong {
        assert!(result(answer.await.unwrap()).is_err());
    }
}

#[tokio::test(start_paused = true)]
async fn what_the_cluster_itself_wants_waits_a_second_when_the_log_takes_nothing() {
    for refusal in [Proposed::NotApplied("the disk is full".to_owned()), Proposed::Refused(Some(LED))] {
        // A tenant made in the same entry has its accounts opened in the next one.
        let mut bench = Bench::new(vec![]).await;
        let body = object([("name", Value::text("one")), ("caps", Value::list([global_cap(10)]))]);
        let create = Op::Create { kind: proffer_engine::catalog::EntityKind::Offer, id: "one".to_owned(), body };
        let _made = bench.change(command(create));
        let entry = bench.run_batch().unwrap();
        // The offer without its account: as if an older release had written it.
        bench.commit(&entry[..1]);
        assert!(bench.run_batch().is_some(), "the account is opened");
        bench.leader.proposed(refusal);
        for _ in 0..10 {
            assert!(bench.run_batch().is_none(), "not again at once");
        }
        let second = Duration::from_millis(OWN_RETRY_MS);
        assert_eq!(bench.leader.next_timer(), Some(Instant::now() + second), "nor is it woken for it before");
        tokio::time::advance(second).await;
        assert!(bench.run_batch().is_some());
    }
}

#[tokio::test(start_paused = true)]
async fn a_change_that_cannot_be_compiled_is_not_said_to_be_in_force() {
    let mut bench = Bench::new(vec![]).await;
    let changed = bench.change(offer("one", 50, vec![]));
    let entry = bench.run_batch().unwrap();
    bench.commit(&entry);
    let compile = bench.leader.next_compiles().remove(0);
    bench.leader.compiled(compile.run_with(|_| panic!("a fault of the test's making")));
    assert!(bench.leader.next_compiles().is_empty());
    for ready in bench.leader.acknowledgments() {
        ready.reply.send(Ok(MetaAnswer::Changed(Box::new(ready.result))));
    }
    assert_eq!(result(changed.await.unwrap()).unwrap_err(), Error::Unknown);
}

#[tokio::test(start_paused = true)]
async fn what_is_refused_after_the_leadership_was_lost_is_handed_back() {
    let mut bench = Bench::new(vec![]).await;
    let [mut begun, mut queued] = ["one", "two"].map(|id| bench.change(offer(id, 50, vec![])));
    assert!(bench.run_batch().is_some());
    // The leadership is lost first, then the log says that it took nothing.
    bench.leader.set_leadership(None);
    bench.leader.proposed(Proposed::Refused(None));
    for ready in bench.leader.acknowledgments() {
        ready.reply.send(Ok(MetaAnswer::Changed(Box::new(ready.result))));
    }
    for answer in [&mut begun, &mut queued] {
        let result = result(answer.try_recv().expect("it is answered now"));
        assert!(matches!(result, Err(Error::NotLed { .. })), "{result:?}");
    }
    assert!(!bench.leader.has_work(), "nothing of it is begun again");
}

#[tokio::test(start_paused = true)]
async fn what_waits_in_the_door_when_the_leadership_is_lost_is_turned_away() {
    let bench = Bench::new(vec![]).await;
    let mut late = bench.change(offer("one", 50, vec![]));
    bench.inbox.close();
    bench.leader.turn_away();
    assert!(matches!(late.try_recv(), Ok(Err(Error::NotLed { .. }))));
}

#[tokio::test(start_paused = true)]
async fn a_call_that_comes_during_a_batch_gets_another_batch() {
    let mut bench = Bench::new(vec![offer("one", 50, vec![])]).await;
    bench.leader.admit_calls();
    let _late = bench.change(exclusion("one"));
    assert!(bench.leader.next_entry().is_none() && bench.leader.wants_a_batch());
    assert_eq!(offer_of(&bench.run_batch().unwrap()[0]), "one");
}

#[tokio::test(start_paused = true)]
async fn a_shard_hears_of_a_grant_only_after_its_commit() {
    let mut bench = Bench::new(vec![offer("capped", 50, vec![global_cap(100)])]).await;
    let asked = bench.inbox.send(MetaRequest::Budget { tenant: tenant(), offer: OfferKey(0) }, soon()).unwrap();
    assert!(bench.run_batch().is_none());
    let Ok(Ok(MetaAnswer::Rows(rows))) = asked.await else { panic!("the ledger has no rows") };
    let granted = rows[0].totals.get(&ShardId(0)).map_or(0, |totals| totals.granted);
    let wish = EscrowReport {
        account: rows[0].account,
        granted_seen: granted,
        returned: 0,
        free: 0,
        reserved: 0,
        spent: granted.into(),
        wish: 5,
        minted: 0,
        version: 0,
        soft: None,
        as_of: Timestamp(NOON),
        pacing: None,
        net_loans: 0,
    };
    bench.shard.take_internal_unless_led();
    bench.inbox.report(ShardId(0), 0, vec![wish]);
    let entry = bench.run_batch().unwrap();
    assert_eq!(bench.shard.take_internal_unless_led().len(), 0, "the entry may still be lost");
    bench.commit(&entry);
    assert_eq!(bench.shard.take_internal_unless_led().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_leader_whose_founding_entry_was_refused_waits_for_its_timer_instead_of_spinning() {
    let mut bench = Bench::leading(Founding::new([1; 16], 1), MetaState::new(), Position::default());
    let _waiting = bench.change(command(Op::CreateTenant));
    assert!(bench.run_batch().is_some());
    bench.leader.proposed(Proposed::Refused(Some(LED)));
    assert!(bench.run_batch().is_none());
    assert!(!bench.leader.wants_a_batch());

    tokio::time::sleep_until(bench.leader.next_timer().unwrap()).await;
    let entry = bench.run_batch().unwrap();
    assert!(matches!(entry[0].op, MetaOp::Found(_)));
    bench.commit(&entry);
    assert!(bench.leader.wants_a_batch());
}
