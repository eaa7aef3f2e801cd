//! The promises of a shard's leader, under every result of its log.

use std::time::Duration;

use proffer_engine::budget::message::{Edition, EscrowMessage, UnitKind};
use proffer_engine::catalog::outcomes::CLICK;
use proffer_engine::catalog::{EntityKind, Op};
use proffer_engine::keys::{OptOut, SiteRowKey};
use proffer_engine::profile::apply::{Outcome, Refusal};
use proffer_engine::profile::command::decision::EmptyReason;
use proffer_engine::profile::command::trust::Trust;
use proffer_engine::profile::command::{DecisionId, Leader, Position, ShardOp};
use proffer_engine::profile::packed::values::PackedValue;
use proffer_engine::profile::store::access::{ProfileId, StateReader};
use proffer_engine::time::Timestamp;
use proffer_engine::value::Value;
use tokio::time::{Instant, advance};

use super::fixture::*;
use super::shard_bench::*;
use crate::inbox::shard_request::{Notice, ShardAnswer, ShardRequest};
use crate::ports::propose::{Committed, Proposed};
use crate::requests::{Call, CallKey, Degraded, RespondRequest};
use crate::shard::plan::PANICKING_SEED;
use crate::types::error::Error;
use crate::types::limits::{
    CODE_WAIT_MS, ENTRY_BYTES_MAX, OUTCOME_WAIT_MS, OWN_RETRY_MS, PROPOSE_TRIES, TICK_DUE_MAX, WAITERS_SWEEP_MS,
};
use crate::types::timing::Timing;

/// Returns a shard with many units of a global cap. Only the reservations of such a cap need a tick.
fn with_escrow() -> Bench {
    let mut bench = Bench::new(vec![offer("one", 50, vec![global_cap(1_000_000), profile_cap(1)])]);
    bench.grant(bench.offer("one"), 1_000_000);
    bench
}

fn full() -> Proposed<Outcome> {
    Proposed::NotApplied("the disk is full".to_owned())
}

fn moved(leader: Option<Leader>) -> Proposed<Outcome> {
    Proposed::Refused(leader)
}

#[tokio::test(start_paused = true)]
async fn what_may_have_been_applied_is_never_said_not_to_be() {
    // However a later attempt ends: not taken by the log, refused too often, or too late.
    for ending in 0..3 {
        let mut bench = capped();
        let decision = bench.decide(1, keyed(5));
        let outcome = bench.respond(2, "one", 6);
        let write = bench.write(vec![ShardOp::Tick]);
        bench.answer(Proposed::Unknown);
        match ending {
            0 => bench.answer(full()),
            1 => {
                for _ in 0..PROPOSE_TRIES {
                    bench.answer(moved(Some(LED)));
                }
            }
            _ => {
                tokio::time::advance(Duration::from_secs(3)).await;
                let commands = bench.run_batch();
                assert_eq!(commands.len(), 1, "the write has no deadline once it is begun");
                bench.proposed(full());
            }
        }
        assert_eq!(decision.error(), Error::Unknown, "ending {ending}");
        assert_eq!(outcome.error(), Error::Unknown, "ending {ending}");
        assert_eq!(write.error(), Error::Unknown, "ending {ending}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_overwrite_or_the_start_of_a_merge_is_not_proposed_again_after_an_unknown_outcome() {
    for op in [put(3, [("tier", Value::text("gold"))]), super::merging::expect((1, 2))] {
        let mut bench = capped();
        let write = bench.write(vec![op]);
        bench.answer(Proposed::Unknown);
        assert_eq!(write.error(), Error::Unknown);
    }
}

#[tokio::test(start_paused = true)]
async fn what_was_certainly_not_applied_is_said_not_to_be() {
    let mut bench = capped();
    let decision = bench.decide(1, keyed(5));
    bench.answer(moved(Some(LED)));
    bench.answer(full());
    assert!(matches!(decision.result(), Err(Error::Unavailable { .. })));
}

#[tokio::test(start_paused = true)]
async fn a_part_in_doubt_puts_the_whole_bulk_write_in_doubt() {
    let mut bench = capped();
    // The leader retries the ticks, and then refuses them. It does not retry the overwrite.
    let write = bench.write(vec![ShardOp::Tick, put(1, [("tier", Value::text("gold"))]), ShardOp::Tick]);
    bench.answer(Proposed::Unknown);
    bench.answer(full());
    let error = write.error();
    assert!(matches!(error, Error::Partial { applied: 0, asked: 3, .. }), "{error:?}");
    assert_eq!(error.outcome(), crate::types::error::Outcome::Unknown);
}

#[tokio::test(start_paused = true)]
async fn a_name_that_was_taken_back_leaves_no_trace_in_decisions() {
    let config = object([
        ("attribute", Value::text("customer.tier")),
        ("operator", Value::text("eq")),
        ("value", Value::text("gold")),
    ]);
    let rule = object([
        ("name", Value::text("only gold")),
        ("ruleType", Value::text("attribute_condition")),
        ("scope", Value::text("offer")),
        ("scopeId", Value::text("one")),
        ("stage", Value::text("eligibility")),
        ("config", config),
    ]);
    let rule = command(Op::Create { kind: EntityKind::Rule, id: "gold".to_owned(), body: rule });
    let mut bench = Bench::new(vec![offer("one", 50, vec![]), rule]);
    // The first name is `tier`, decided on while it is pending, and then not applied.
    let lost = bench.write(vec![put(1, [("tier", Value::text("gold"))])]);
    let early = bench.decide(1, Call::until(soon()));
    bench.answer(full());
    assert!(lost.result().is_err());
    // Nothing is decided (this comes too late) until its number has gone to another name.
    tokio::time::advance(Duration::from_secs(3)).await;
    bench.run_until_idle();
    assert_eq!(early.error(), Error::Expired);
    let kept = bench.write(vec![put(1, [("color", Value::text("gold"))])]);
    bench.run_until_idle();
    kept.result().unwrap();
    let decided = bench.decide(1, Call::until(soon()));
    bench.run_until_idle();
    assert!(decided.decided().decision.propositions.is_empty(), "a color is no tier");
    let kept = bench.write(vec![put(1, [("tier", Value::text("gold"))])]);
    bench.run_until_idle();
    kept.result().unwrap();
    let decided = bench.decide(1, Call::until(soon()));
    bench.run_until_idle();
    assert_eq!(decided.decided().decision.propositions.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn reservations_that_expire_one_after_another_share_a_tick() {
    let mut bench = with_escrow();
    let step = Duration::from_millis(1);
    for customer in 0..200 {
        drop(bench.decide(customer, Call::until(soon())));
        bench.run_until_idle();
        tokio::time::advance(step).await;
    }
    tokio::time::advance(Duration::from_secs(900) - 200 * step).await;
    let before = bench.index;
    for _ in 0..=200 {
        bench.wake();
        bench.run_until_idle();
        tokio::time::advance(step).await;
    }
    assert_eq!(bench.index - before, 5, "one at once, and one every 50 ms");
    assert!(bench.leader.state().next_due().is_none_or(|due| due.0 > NOON + 901_000));
}

#[tokio::test(start_paused = true)]
async fn ticks_share_the_entries_of_steady_decisions() {
    let mut bench = with_escrow();
    let step = Duration::from_millis(10);
    for customer in 0..20 {
        drop(bench.decide(customer, Call::until(soon())));
        bench.run_until_idle();
        tokio::time::advance(step).await;
    }
    tokio::time::advance(Duration::from_secs(900) - 20 * step).await;
    let before = bench.index;
    for customer in 20..40 {
        drop(bench.decide(customer, Call::until(soon())));
        bench.run_until_idle();
        tokio::time::advance(step).await;
        bench.wake();
        bench.run_until_idle();
    }
    assert_eq!(bench.index - before, 21, "one entry for each decision, and one for the first tick");
    assert!(bench.leader.state().next_due().is_some_and(|due| due.0 > NOON + 900_150), "and reservations expire");
}

#[tokio::test(start_paused = true)]
async fn a_tick_that_the_log_did_not_take_waits_a_second() {
    for refusal in [full(), moved(Some(LED))] {
        let mut bench = with_escrow();
        let held = bench.decide(1, Call::until(soon()));
        bench.run_until_idle();
        assert_eq!(held.decided().decision.propositions.len(), 1);
        tokio::time::advance(Duration::from_secs(901)).await;
        let second = Duration::from_millis(OWN_RETRY_MS);
        for _ in 0..3 {
            bench.wake();
            let commands = bench.run_batch();
            assert_eq!(commands.iter().map(op_of).collect::<Vec<_>>(), [&ShardOp::Tick]);
            bench.proposed(refusal.clone());
            for _ in 0..10 {
                bench.wake();
                assert!(bench.run_batch().is_empty(), "not again at once");
            }
            assert_eq!(bench.leader.next_timer(), Some(Instant::now() + second), "nor is it woken for it before");
            tokio::time::advance(second).await;
        }
        bench.wake();
        bench.run_until_idle();
        bench.wake();
        assert!(bench.run_batch().is_empty(), "it lapses when there is space");
    }
}

#[tokio::test(start_paused = true)]
async fn writes_of_one_call_stay_in_order_when_an_entry_is_refused() {
    let mut bench = capped();
    // More than one entry holds.
    let text = "x".repeat(9_000);
    let ops = (0..40).map(|round| put(1, [("round", Value::Number(f64::from(round))), ("text", Value::text(&text))]));
    let write = bench.write(ops.collect());
    assert!(bench.run_batch().len() < 40);
    bench.proposed(moved(Some(LED)));
    bench.run_until_idle();
    assert_eq!(write.answer(), ShardAnswer::Applied(40));
    let state = bench.leader.state();
    let (_, profile) = state.profiles_of(&tenant()).next().unwrap();
    assert!(profile.attributes.iter().any(|(_, value)| value == PackedValue::Number(39.0)), "the last one wins");
}

#[tokio::test(start_paused = true)]
async fn calls_in_flight_at_a_leader_that_is_cut_off_are_answered_and_may_have_been_applied() {
    // However the log ends it: applied after all, taken no more, or never told.
    for ending in 0..3 {
        let mut bench = capped();
        let [decision, unkeyed] = [bench.decide(1, keyed(5)), bench.decide(2, Call::until(soon()))];
        let write = bench.write(vec![put(3, [("tier", Value::text("gold"))])]);
        let commands = bench.run_batch();
        assert_eq!(commands.len(), 3);
        bench.set_leadership(None);
        let timeout = Timing::Fast.longest_election();
        assert_eq!(bench.leader.next_timer(), Some(Instant::now() + timeout));
        tokio::time::advance(timeout - Duration::from_millis(1)).await;
        bench.wake();
        assert!(decision.waits(), "it may lead again before another does");
        tokio::time::advance(Duration::from_millis(1)).await;
        bench.wake();
        assert_eq!(decision.error(), Error::Unknown, "ending {ending}");
        assert_eq!(unkeyed.error(), Error::Unknown);
        assert_eq!(write.error(), Error::Unknown);
        assert_eq!(bench.leader.next_timer(), None);
        let taken = match ending {
            0 => {
                bench.commit(&commands);
                true
            }
            1 => {
                bench.proposed(moved(None));
                false
            }
            _ => {
                bench.proposed(Proposed::Unknown);
                false
            }
        };
        bench.set_leadership(Some(Leader { term: 3, ..LED }));
        assert!(bench.run_batch().is_empty(), "nothing of it is begun again here");
        let state = bench.leader.state();
        assert_eq!(state.profiles_of(&tenant()).count(), if taken { 3 } else { 0 }, "ending {ending}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_entry_in_flight_is_waited_for_by_a_replica_that_soon_leads_again() {
    let mut bench = capped();
    let write = bench.write(vec![put(3, [("tier", Value::text("gold"))])]);
    let commands = bench.run_batch();
    bench.set_leadership(None);
    tokio::time::advance(Timing::Fast.longest_election() / 2).await;
    bench.set_leadership(Some(LED));
    tokio::time::advance(Timing::Fast.longest_election()).await;
    bench.wake();
    bench.commit(&commands);
    assert_eq!(write.answer(), ShardAnswer::Applied(1));
}

#[tokio::test(start_paused = true)]
async fn nobody_leads_when_the_log_says_so() {
    let mut bench = capped();
    let decision = bench.decide(1, keyed(5));
    bench.answer(moved(None));
    assert!(bench.run_batch().is_empty() && bench.leader.is_held_up());
    // It is handed back: done when this replica leads again, it could be an hour late.
    assert!(matches!(decision.result(), Err(Error::NotLed { .. })));
    bench.set_leadership(Some(LED));
    let again = bench.decide(1, keyed(5));
    bench.run_until_idle();
    assert_eq!(again.decided().decision.propositions.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_reused_key_is_told_only_once_its_first_use_has_committed() {
    let mut bench = capped();
    let first = bench.decide(1, keyed(5));
    let commands = bench.run_batch();
    let other = Call { idempotency: Some(CallKey { key: 5, body: 2 }), ..Call::until(soon()) };
    let second = bench.decide(1, other);
    assert!(bench.run_batch().is_empty());
    assert!(second.waits(), "what it would be told is not committed");
    // It never is: the key is free.
    bench.proposed(full());
    drop(commands);
    assert!(first.result().is_err());
    bench.run_until_idle();
    assert_eq!(second.decided().decision.propositions.len(), 1);
    let third = bench.decide(1, keyed(5));
    bench.run_until_idle();
    assert_eq!(third.error(), Error::KeyReused);
}

#[tokio::test(start_paused = true)]
async fn a_request_that_panics_costs_its_own_answer_only() {
    let mut bench = capped();
    for _ in 0..5 {
        bench.seed = PANICKING_SEED;
        let broken = bench.decide(1, Call::until(soon()));
        bench.run_until_idle();
        assert_eq!(broken.error(), Error::Poisonous);
    }
    let decided = bench.decide(1, Call::until(soon()));
    bench.run_until_idle();
    assert_eq!(decided.decided().decision.propositions.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn old_units_go_in_the_entry_that_takes_the_new_ones() {
    let mut apart = 0;
    for room in (0..600).step_by(20) {
        let mut bench = capped();
        let first = bench.decide(1, Call::until(soon()));
        bench.run_until_idle();
        let earlier: DecisionId = first.decided().id;
        // So much of the entry is full already.
        let text = "x".repeat(15_000);
        let mut ops: Vec<_> = (0..17).map(|number| put(number + 10, [("text", Value::text(&text))])).collect();
        let used: usize = ops.iter().map(|op| proffer_engine::codec::encode(op).len() + 84).sum();
        let rest = "y".repeat(ENTRY_BYTES_MAX - used - 150 - room);
        ops.push(put(9, [("text", Value::text(&rest))]));
        let _filler = bench.write(ops);
        let second = bench.decide(1, Call { supersedes: Some(earlier), ..Call::until(soon()) });
        let commands = bench.run_batch();
        let has = |what: fn(&ShardOp) -> bool| commands.iter().any(|command| what(op_of(command)));
        let released = has(|op| matches!(op, ShardOp::Release(_)));
        assert_eq!(released, has(|op| matches!(op, ShardOp::Take(_))), "with {room} bytes left");
        apart += usize::from(!released);
        bench.commit(&commands);
        bench.run_until_idle();
        assert_eq!(second.decided().decision.propositions.len(), 1);
    }
    assert!((1..30).contains(&apart), "the entry was too full now and then: {apart}");
}

#[tokio::test(start_paused = true)]
async fn callers_that_are_gone_make_room_though_the_log_says_nothing() {
    let mut bench = Bench::new(vec![offer("one", 50, vec![profile_cap(9)])]);
    let taking = bench.decide(1, Call::until(soon()));
    assert_eq!(bench.run_batch().len(), 1);
    let read = bench.send(ShardRequest::Profile { tenant: tenant(), customer: customer(1) });
    bench.run_batch();
    assert!(read.waits());
    drop(read);
    let timer = bench.leader.next_timer().unwrap();
    assert!(timer <= Instant::now() + Duration::from_millis(WAITERS_SWEEP_MS));
    bench.wake();
    assert!(bench.leader.next_timer().is_none(), "no call waits any more");
    drop(taking);
}

#[tokio::test(start_paused = true)]
async fn what_fell_due_in_a_downtime_lapses_in_parts() {
    let mut bench = with_escrow();
    let customers = 2 * TICK_DUE_MAX + 500;
    for batch in 0..customers.div_ceil(200) {
        for number in 0..200.min(customers - batch * 200) {
            drop(bench.decide(batch * 200 + number, Call::until(soon())));
        }
        bench.run_until_idle();
        tokio::time::advance(Duration::from_millis(1)).await;
    }
    tokio::time::advance(Duration::from_secs(901)).await;
    let mut lapses = 0;
    let mut through = Timestamp(0);
    loop {
        bench.wake();
        let commands = bench.run_batch();
        if commands.is_empty() {
            break;
        }
        if let ShardOp::Lapse(part) = op_of(&commands[0]) {
            assert!(*part > through, "the oldest first");
            through = *part;
        } else {
            assert_eq!((op_of(&commands[0]), lapses), (&ShardOp::Tick, 2));
        }
        lapses += 1;
        // Between the parts, others have their turn.
        let decided = bench.decide(customers + lapses, Call::until(soon()));
        bench.commit(&commands);
        let taken = bench.run_batch();
        bench.commit(&taken);
        assert_eq!(decided.decided().decision.propositions.len(), 1);
    }
    assert_eq!(lapses, 3);
    for number in [0, TICK_DUE_MAX, customers - 1] {
        let again = bench.decide(number, Call::until(soon()));
        bench.run_until_idle();
        assert_eq!(again.decided().decision.propositions.len(), 1, "customer {number}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_decision_waits_twenty_milliseconds_for_units_and_no_time_where_there_are_none() {
    let mut bench = Bench::new(vec![offer("scarce", 90, vec![global_cap(10)]), offer("plain", 50, vec![])]);
    let scarce = bench.offer("scarce");
    let message = bench.grant(scarce, 1);
    let proposes = |caller: Caller| {
        let decision = caller.decided().decision;
        (decision.propositions.iter().any(|proposition| proposition.offer == scarce), decision.remarks.budget_limited)
    };
    let first = bench.decide(1, Call::until(soon()));
    bench.run_until_idle();
    assert_eq!(proposes(first), (true, false));

    // The ledger says nothing.
    let second = bench.decide(2, Call::until(soon()));
    for _ in 0..20 {
        bench.run_until_idle();
        assert!(second.waits());
        advance(Duration::from_millis(1)).await;
        bench.wake();
    }
    bench.run_until_idle();
    assert_eq!(proposes(second), (false, true), "it is told what is left");

    // It says that it has nothing.
    bench.send(ShardRequest::Notice(Notice { messages: vec![message], ..Notice::default() }));
    let third = bench.decide(3, Call::until(soon()));
    bench.run_until_idle();
    assert_eq!(proposes(third), (false, true), "there is nothing to wait for");
}

#[tokio::test(start_paused = true)]
async fn an_outcome_is_over_a_cap_only_if_the_ledger_has_no_unit() {
    let mut bench = Bench::new(vec![offer("scarce", 90, vec![global_cap(10)])]);
    let message = bench.grant(bench.offer("scarce"), 0);
    let notify = |bench: &mut Bench, message| {
        bench.run_until_idle();
        bench.send(ShardRequest::Notice(Notice { messages: vec![message], ..Notice::default() }));
        bench.run_until_idle();
    };

    // After a change of period, the ledger awaits the past of a shard without a quorum.
    let first = bench.respond(1, "scarce", 1);
    notify(&mut bench, EscrowMessage { edition: Edition { may_grant: true, ..message.edition }, ..message });
    assert!(first.waits());
    advance(Duration::from_millis(OUTCOME_WAIT_MS)).await;
    bench.wake();
    bench.run_until_idle();
    assert!(matches!(first.result(), Err(Error::Unavailable { .. })));

    let retry = bench.respond(1, "scarce", 1);
    notify(&mut bench, message);
    let answer = retry.result().unwrap().into_answer().unwrap();
    assert!(matches!(answer, ShardAnswer::Recorded(recorded) if recorded.over_cap && !recorded.duplicate));
}

/// Lets the wait for a unit end without an answer from the ledger.
async fn outwait(bench: &mut Bench) {
    bench.run_until_idle();
    advance(Duration::from_millis(OUTCOME_WAIT_MS)).await;
    bench.wake();
    bench.run_until_idle();
}

#[tokio::test(start_paused = true)]
async fn an_outcome_waits_for_the_account_of_a_new_cap() {
    let mut bench = Bench::new(vec![offer("new", 90, vec![global_cap(10)])]);
    let early = bench.respond(1, "new", 1);
    outwait(&mut bench).await;
    assert!(matches!(early.result(), Err(Error::Unavailable { .. })));

    let retry = bench.respond(1, "new", 1);
    bench.run_until_idle();
    let messages = vec![bench.grant_message(bench.offer("new"), 1)];
    bench.send(ShardRequest::Notice(Notice { messages, ..Notice::default() }));
    bench.run_until_idle();
    assert!(matches!(retry.answer(), ShardAnswer::Recorded(recorded) if !recorded.over_cap && !recorded.duplicate));

    // A duplicate needs no unit.
    let duplicate = bench.respond(1, "new", 1);
    bench.run_until_idle();
    assert!(matches!(duplicate.answer(), ShardAnswer::Recorded(recorded) if recorded.duplicate));
}

#[tokio::test(start_paused = true)]
async fn without_the_ledger_an_outcome_stores_only_its_opt_out() {
    for (trust, opt_out) in [(Trust::Token(SiteRowKey(0)), None), (Trust::Key, Some(OptOut::All))] {
        let mut bench = Bench::new(vec![offer("scarce", 90, vec![global_cap(10)])]);
        bench.grant(bench.offer("scarce"), 0);

        let click = RespondRequest {
            proposition: Some((DecisionId(7), 1)),
            decided_at: Some(Timestamp(NOON)),
            outcome: CLICK,
            opt_out,
            ..bench.impression(1, "scarce")
        };
        let call = bench.record(click, Call { trust, ..keyed(1) });
        outwait(&mut bench).await;
        assert!(matches!(call.result(), Err(Error::Unavailable { .. })), "{trust:?}");

        let id = ProfileId { tenant: tenant(), customer: customer(1) };
        let history = bench.leader.state().profile(&id).and_then(|profile| profile.interactions.clone());
        let history = history.unwrap_or_default();
        assert_eq!((history.opt_outs, history.outcomes.len()), (Vec::from_iter(opt_out), 0));
    }
}

#[tokio::test(start_paused = true)]
async fn a_decision_waits_for_a_personal_code_for_as_long_as_grants_arrive() {
    let body =
        object([("name", Value::text("p")), ("offerId", Value::text("gift")), ("kind", Value::text("generated"))]);
    let pool = command(Op::Create { kind: EntityKind::CodePool, id: "p".to_owned(), body });
    let mut bench = Bench::new(vec![offer("gift", 90, vec![]), pool]);
    let nothing = bench.grant_message(bench.offer("gift"), 0);
    let grant = |bench: &mut Bench, granted: u64| {
        let message = EscrowMessage { granted, kind: UnitKind::Numbered(granted.saturating_sub(1)), ..nothing };
        bench.send(ShardRequest::Notice(Notice { messages: vec![message], ..Notice::default() }));
        bench.run_until_idle();
    };
    grant(&mut bench, 0);
    let callers = [1, 2, 3, 4].map(|number| bench.decide(number, Call::until(soon())));
    let mailed = bench.decide(5, keyed(5));
    bench.run_until_idle();
    for step in 1..=5 {
        advance(Duration::from_millis(CODE_WAIT_MS - 1)).await;
        bench.wake();
        grant(&mut bench, step.min(3));
    }
    let got = callers.map(|caller| caller.decided().decision.propositions.len());
    assert_eq!(got, [1, 1, 1, 0]);
    assert!(mailed.error().to_string().contains("personal promotion code"), "a kept answer must not lack a free code");
}

#[tokio::test(start_paused = true)]
async fn a_decision_that_others_outrun_three_times_takes_nothing_and_says_so() {
    let mut bench = Bench::new(["a", "b", "c", "d"].map(|id| offer(id, 50, vec![profile_cap(1)])).into());
    let answer = bench.decide(1, Call::until(soon()));
    let mut masked = Vec::new();
    for _ in 0..3 {
        let commands = bench.run_batch();
        let ShardOp::Take(take) = op_of(&commands[0]) else { panic!("{commands:?}") };
        let offers = vec![take.propositions[0].offer];
        assert!(!masked.contains(&offers[0]), "what was refused is left out");
        masked.extend(&offers);
        bench.index += 1;
        let refused = Outcome::Refused(Refusal::CapRefused { offers, caps: Vec::new() });
        let position = Position { leader: LED, index: bench.index };
        bench.proposed(Proposed::Applied(Committed { position, results: vec![refused] }));
        assert!(answer.waits(), "another is tried");
    }
    assert!(bench.run_batch().is_empty(), "nothing is taken");
    let decided = answer.decided();
    assert_eq!((decided.decision.propositions.len(), decided.degraded), (0, Some(Degraded::Contention)));
    assert_eq!(decided.decision.empty, Some(EmptyReason::NoCandidate));
}
