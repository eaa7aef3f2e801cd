//! One rule of the semantics a test.

mod evidence;
mod history;
mod pending;

use std::sync::Arc;

use crate::budget::message::{AccountId, EscrowMessage, Recall};
use crate::catalog::outcomes::IMPRESSION;
use crate::keys::*;
use crate::learn::Tallies;
use crate::limits::{KEPT_ANSWER_BYTES, RETENTION_MS};
use crate::model::settings::Sentiment;
use crate::model::settings::quotas::ShardTable;
use crate::primitives::counting::Window;
use crate::profile::apply::{Outcome, Refusal, Responded, Took, apply};
use crate::profile::command::decision::{Decision, FlowChoice, Funnel, Ghost, Proposition, PropositionKind, Remarks};
use crate::profile::command::*;
use crate::profile::records::LoggedSelection;
use crate::profile::state::Profile;
use crate::profile::state::view::EscrowView;
use crate::profile::store::access::{ProfileId, StateReader};
use crate::profile::store::shard::ShardState;
use crate::time::{DAY_MS, HOUR_MS, Span, Timestamp};
use crate::value::Value;

const LEADER: Leader = Leader { term: 1, replica: 1 };
const CLICK: OutcomeKey = OutcomeKey(1);
const CAP: CapKey = CapKey(3);
const ACCOUNT: AccountId = AccountId { tenant: 1, cap: CapKey(9), ordinal: 0 };
const HOLD_MS: i64 = 900_000;

struct Fixture {
    state: ShardState,
    now: Timestamp,
    keys: u128,
}

fn ann() -> ProfileId {
    ProfileId { tenant: TenantId::new("acme"), customer: CustomerId::new("ann") }
}

fn proposition(offer: u32, takes: Vec<CapTake>) -> TakenProposition {
    TakenProposition {
        offer: OfferKey(offer),
        creative: CreativeKey::NONE,
        channel: ChannelKey(2),
        placement: PlacementKey(6),
        category: Some(CategoryKey(1)),
        score: 0.5,
        paced_score: None,
        selection: LoggedSelection::UNKNOWN,
        mandatory: false,
        fallback: false,
        evidence: true,
        implied_impression: false,
        takes: takes.into(),
    }
}

impl Fixture {
    fn new() -> Self {
        Fixture { state: ShardState::new(), now: Timestamp(500 * DAY_MS), keys: 0 }
    }

    fn run(&mut self, op: ShardOp) -> Outcome {
        let command =
            ShardCommand { now: self.now, leader: LEADER, revision: Revision(5), op, caller: Default::default() };
        apply(&mut self.state, Position { leader: LEADER, index: 1 }, &command)
    }

    fn wait(&mut self, ms: i64) {
        self.now = self.now.plus_ms(ms);
    }

    fn take(&self, decision: u64, propositions: Vec<TakenProposition>) -> Take {
        Take {
            tenant: ann().tenant,
            customer: ann().customer,
            decision: DecisionId(decision),
            idempotency: None,
            supersedes: None,
            propositions,
            ghosts: Vec::new(),
            mandatory: None,
            policies: Vec::new(),
            counts: Vec::new(),
            answerable_until: self.now.plus_ms(90 * DAY_MS),
            provenance: Default::default(),
            feature_bins: Vec::new(),
            answer: None,
            page: None,
            metrics: Default::default(),
            record: None,
            enrollments: Vec::new(),
        }
    }

    fn taking(&mut self, take: Take) -> Outcome {
        self.run(ShardOp::Take(Box::new(take)))
    }

    fn outcome(&mut self, proposition: Option<(u64, u16)>, outcome: OutcomeKey, counts: Vec<CapTake>) -> Respond {
        self.keys += 1;
        Respond {
            tenant: ann().tenant,
            customer: ann().customer,
            idempotency: Idempotency { key: self.keys, body: 1, until: self.now.plus_ms(DAY_MS) },
            inherited: Default::default(),
            proposition: proposition.map(|(decision, rank)| (DecisionId(decision), rank)),
            decided_at: Some(self.now),
            answerable_until: Some(self.now.plus_ms(90 * DAY_MS)),
            offer: OfferKey(1),
            creative: CreativeKey::NONE,
            channel: ChannelKey(2),
            placement: PlacementKey(6),
            category: Some(CategoryKey(1)),
            outcome,
            sentiment: if outcome == CLICK { Sentiment::Positive } else { Sentiment::Neutral },
            value: None,
            client_time: None,
            evidence: true,
            provenance: Default::default(),
            feature_bins: Vec::new(),
            counts,
            opt_out: None,
            withheld: false,
            is_bare_opt_out: false,
            has_event_token: false,
            record_key: None,
            holdouts: None,
            order: None,
            metrics: Default::default(),
        }
    }

    fn responding(&mut self, respond: Respond) -> Responded {
        let outcome = self.run(ShardOp::Respond(Box::new(respond)));
        let Outcome::Responded(responded) = outcome else { panic!("{outcome:?}") };
        responded
    }

    fn own(&self, limit: u64, window: Window) -> CapTake {
        CapTake {
            cap: CAP,
            account: TakeAccount::Profile { limit, window },
            count_on: CountEvent::Impression,
            expires_at: self.now.plus_ms(HOLD_MS),
        }
    }

    fn global(&self, count_on: CountEvent) -> CapTake {
        let account = TakeAccount::Global { account: ACCOUNT, amount: 1 };
        CapTake { cap: ACCOUNT.cap, account, count_on, expires_at: self.now.plus_ms(HOLD_MS) }
    }

    fn grant(&mut self, granted: u64, span: Span, closed: bool) {
        let message = EscrowMessage {
            account: ACCOUNT,
            granted,
            span,
            unit: 1,
            cooling_ms: 0,
            recall: Recall::Nothing,
            closed,
            version: 0,
            soft: None,
            quote: None,
            kind: Default::default(),
            is_sold_out: false,
            edition: Default::default(),
        };
        assert_eq!(self.run(ShardOp::Escrow { generation: 0, messages: vec![message] }), Outcome::Done);
    }

    fn ann(&self) -> std::borrow::Cow<'_, Profile> {
        self.state.profile(&ann()).unwrap()
    }
}

fn took(outcome: Outcome) -> Took {
    let Outcome::Took(took) = outcome else { panic!("{outcome:?}") };
    took
}

fn refused_offers(outcome: Outcome) -> Vec<u32> {
    let Outcome::Refused(Refusal::CapRefused { offers, .. }) = outcome else { panic!("{outcome:?}") };
    offers.into_iter().map(|offer| offer.0).collect()
}

#[test]
fn a_click_implies_one_impression_and_each_outcome_counts_once() {
    let mut fixture = Fixture::new();
    fixture.grant(5, Span::ALWAYS, false);
    let own = fixture.own(3, Window::Lifetime);
    let click_cap = fixture.global(CountEvent::Outcome(CLICK));
    took(fixture.taking(fixture.take(1, vec![proposition(1, vec![own])])));
    let click = fixture.outcome(Some((1, 1)), CLICK, vec![own, click_cap]);
    assert_eq!(fixture.responding(click), Responded::default());
    let again = fixture.outcome(Some((1, 1)), CLICK, vec![own, click_cap]);
    assert_eq!(fixture.responding(again), Responded { repeat: true, ..Responded::default() });
    let shown = fixture.outcome(Some((1, 1)), IMPRESSION, vec![own]);
    assert!(fixture.responding(shown).repeat, "the click implied it");

    assert_eq!(fixture.ann().exposures.len(), 1);
    assert_eq!(fixture.ann().cap_used(CAP, Window::Lifetime, fixture.now), 1);
    assert_eq!(fixture.state.account(ACCOUNT).unwrap().spent(), 1);
    let tally = Tallies::of(fixture.state.evidence(&ann().tenant).unwrap()).offers[0].1;
    assert_eq!((tally.shown, tally.positive), (1, 1));
    assert_eq!(fixture.ann().fatigue(OfferKey(1), 1e9, fixture.now), 0.0, "good news resets fatigue");
}

#[test]
fn a_late_outcome_takes_a_fresh_unit_or_is_over_the_cap() {
    let mut fixture = Fixture::new();
    let own = fixture.own(1, Window::Lifetime);
    took(fixture.taking(fixture.take(1, vec![proposition(1, vec![own])])));
    assert_eq!(refused_offers(fixture.taking(fixture.take(2, vec![proposition(8, vec![own])]))), [8]);
    fixture.wait(HOLD_MS);
    let own = fixture.own(1, Window::Lifetime);
    took(fixture.taking(fixture.take(3, vec![proposition(1, vec![own])])));
    let late = fixture.outcome(Some((1, 1)), IMPRESSION, vec![own]);
    assert_eq!(fixture.responding(late), Responded { late: true, over_cap: true, ..Responded::default() });
    let in_time = fixture.outcome(Some((3, 1)), IMPRESSION, vec![own]);
    assert_eq!(fixture.responding(in_time), Responded::default());
    assert_eq!(fixture.ann().exposures.len(), 2, "both were seen");
    assert_eq!(fixture.ann().outcomes().len(), 1, "one is stored as over the cap");
    assert_eq!(fixture.ann().cap_used(CAP, Window::Lifetime, fixture.now), 1);
}

#[test]
fn what_is_shown_by_being_decided_is_used_at_once() {
    let mut fixture = Fixture::new();
    fixture.grant(1, Span::ALWAYS, false);
    let units = vec![fixture.own(1, Window::Lifetime), fixture.global(CountEvent::Decision)];
    let implied = TakenProposition { implied_impression: true, ..proposition(1, units) };
    took(fixture.taking(fixture.take(1, vec![implied])));
    assert_eq!((fixture.ann().exposures.len(), fixture.state.account(ACCOUNT).unwrap().spent()), (1, 1));
    assert!(fixture.ann().interactions.as_ref().unwrap().reservations.is_empty());
    assert_eq!(Tallies::of(fixture.state.evidence(&ann().tenant).unwrap()).all.shown, 1);
}

#[test]
fn what_is_no_evidence_is_not_counted_as_shown() {
    let mut fixture = Fixture::new();
    let held_out = TakenProposition { implied_impression: true, evidence: false, ..proposition(1, Vec::new()) };
    took(fixture.taking(fixture.take(1, vec![held_out])));
    assert_eq!(fixture.ann().exposures.len(), 1);
    assert!(fixture.state.evidence(&ann().tenant).is_none_or(|evidence| evidence.changes() == 0));
}

#[test]
fn soft_caps_count_what_the_decision_shows_also_past_their_limit() {
    let mut fixture = Fixture::new();
    for decision in 1..=3 {
        let implied = TakenProposition { implied_impression: true, ..proposition(1, Vec::new()) };
        let counts = vec![(1, fixture.own(2, Window::Lifetime))];
        took(fixture.taking(Take { counts, ..fixture.take(decision, vec![implied]) }));
        assert_eq!(fixture.ann().cap_used(CAP, Window::Lifetime, fixture.now), decision);
    }
    // Said again by the channel, it is a repeat and counts nowhere twice.
    let again = fixture.outcome(Some((3, 1)), IMPRESSION, vec![fixture.own(9, Window::Lifetime)]);
    assert!(fixture.responding(again).repeat);
    assert_eq!(fixture.ann().cap_used(CAP, Window::Lifetime, fixture.now), 3);
}

#[test]
fn what_passes_a_strict_policy_by_counts_and_is_not_refused() {
    let mut fixture = Fixture::new();
    let policy = |fixture: &Fixture, limit| PolicyTake {
        rank: 1,
        counted: Counted::All,
        limit,
        window: Window::Rolling { ms: HOUR_MS },
        earlier_only: false,
        expires_at: fixture.now.plus_ms(HOLD_MS),
    };
    let take = |fixture: &Fixture, decision, limit| Take {
        policies: vec![policy(fixture, limit)],
        ..fixture.take(decision, vec![proposition(1, Vec::new())])
    };
    took(fixture.taking(take(&fixture, 1, 1)));
    took(fixture.taking(take(&fixture, 2, u64::MAX)));
    assert_eq!(fixture.ann().impressions(Counted::All, Window::Lifetime, fixture.now), 2);
    assert_eq!(refused_offers(fixture.taking(take(&fixture, 3, 2))), [1]);
}

#[test]
fn a_refused_decision_takes_nothing_at_all() {
    let mut fixture = Fixture::new();
    fixture.grant(1, Span::ALWAYS, false);
    let unit = fixture.global(CountEvent::Impression);
    let before = fixture.state.hash();
    let two = vec![proposition(1, vec![unit]), proposition(2, vec![unit])];
    assert_eq!(refused_offers(fixture.taking(fixture.take(1, two))), [2]);
    assert_eq!(fixture.state.hash(), before);
    assert_eq!(fixture.state.escrow(1).free(ACCOUNT.cap, fixture.now).unwrap().amount, 1);
}

/// An empty decision over so many candidates.
fn said(candidates: u32) -> Decision {
    Decision {
        revision: Revision(5),
        flow: FlowChoice { key: None, version: 0, compact: false },
        propositions: Vec::new(),
        slots: Vec::new(),
        empty: None,
        funnel: Funnel { total_candidates: candidates, ..Funnel::default() },
        arm: None,
        ghosts: Vec::new(),
        feature_bins: Vec::new(),
        currency: None,
        remarks: Remarks::default(),
        explanation: None,
    }
}

#[test]
fn an_answer_is_kept_for_retries_without_computed_fields_that_no_log_entry_could_hold() {
    let with = |bytes: usize| {
        let computed = vec![(0, Value::text("x".repeat(bytes)))];
        let chosen = Proposition {
            offer: OfferKey(1),
            creative: CreativeKey::NONE,
            channel: ChannelKey::NONE,
            placement: PlacementKey::NONE,
            activity: None,
            slot: None,
            score: 0.5,
            kind: PropositionKind::Regular,
            takes: Default::default(),
            computed,
        };
        Decision { propositions: vec![chosen; 100], explanation: Some(Box::default()), ..said(1) }
    };
    let kept = FirstAnswer::of(&with(1_000), false, Vec::new());
    assert_eq!(kept.decision, Decision { explanation: None, ..with(1_000) });
    let kept = FirstAnswer::of(&with(2_000), false, Vec::new());
    assert!(kept.bytes() < KEPT_ANSWER_BYTES && kept.decision.propositions[99].computed.is_empty());
    assert_eq!(kept.decision.propositions.len(), 100);
}

#[test]
fn an_outcome_uses_no_unit_that_is_held_for_another_offers_cap() {
    let mut fixture = Fixture::new();
    fixture.grant(1, Span::ALWAYS, false);
    let own = fixture.own(1, Window::Lifetime);
    let unit = fixture.global(CountEvent::Impression);
    took(fixture.taking(fixture.take(1, vec![proposition(2, vec![unit])])));
    let mistaken = fixture.outcome(Some((1, 1)), IMPRESSION, vec![own]);
    fixture.responding(mistaken);
    let account = fixture.state.account(ACCOUNT).unwrap();
    assert_eq!((account.spent(), account.reserved()), (0, 1), "rank 1 is another offer's");
    assert_eq!(fixture.ann().cap_used(CAP, Window::Lifetime, fixture.now), 1);
}

#[test]
fn a_retried_decision_gets_the_first_answer_for_its_time() {
    let mut fixture = Fixture::new();
    let key = Idempotency { key: 4, body: 9, until: fixture.now.plus_ms(15 * 60_000) };
    let own = fixture.own(9, Window::Lifetime);
    let answer = |funnel| Some(Arc::new(FirstAnswer { decision: said(funnel), contended: false, metrics: Vec::new() }));
    let first = Take { idempotency: Some(key), answer: answer(1), ..fixture.take(1, vec![proposition(1, vec![own])]) };
    let again = Take { idempotency: Some(key), answer: answer(2), ..fixture.take(2, vec![proposition(2, vec![own])]) };
    assert_eq!(took(fixture.taking(first)).first_answer, None);
    let repeated = took(fixture.taking(again.clone()));
    assert_eq!((repeated.decision, repeated.first_answer), (DecisionId(1), answer(1)));
    let other = Take { idempotency: Some(Idempotency { body: 8, ..key }), ..again.clone() };
    assert_eq!(fixture.taking(other), Outcome::Refused(Refusal::IdempotencyConflict));
    assert_eq!(fixture.taking(fixture.take(1, Vec::new())), Outcome::Refused(Refusal::DecisionRepeated));
    fixture.wait(15 * 60_000);
    assert_eq!(fixture.run(ShardOp::Tick), Outcome::Done);
    assert_eq!(fixture.ann().keyed_bytes(), 0);
    assert_eq!(took(fixture.taking(again)).first_answer, None);
}

#[test]
fn a_calendar_reservation_takes_room_in_the_day_that_it_reaches_into() {
    let mut fixture = Fixture::new();
    let day = Span { from: fixture.now, until: fixture.now.plus_ms(DAY_MS) };
    let next = Span { from: day.until, until: day.until.plus_ms(DAY_MS) };
    fixture.wait(DAY_MS - 1_000);
    let yesterday = fixture.own(1, Window::Calendar(day));
    took(fixture.taking(fixture.take(1, vec![proposition(1, vec![yesterday])])));
    fixture.wait(2_000);
    let today = fixture.own(1, Window::Calendar(next));
    assert_eq!(refused_offers(fixture.taking(fixture.take(2, vec![proposition(1, vec![today])]))), [1]);
    let shown = fixture.outcome(Some((1, 1)), IMPRESSION, vec![today]);
    assert_eq!(fixture.responding(shown), Responded::default());
    assert_eq!(fixture.ann().cap_used(CAP, Window::Calendar(next), fixture.now), 1, "the impression is today's");
}

#[test]
fn superseding_and_releasing_give_unshown_units_back() {
    let mut fixture = Fixture::new();
    fixture.grant(2, Span::ALWAYS, false);
    let unit = fixture.global(CountEvent::Impression);
    took(fixture.taking(fixture.take(1, vec![proposition(1, vec![unit]), proposition(2, vec![unit])])));
    let shown = fixture.outcome(Some((1, 1)), IMPRESSION, vec![unit]);
    fixture.responding(shown);
    let next = Take { supersedes: Some(DecisionId(1)), ..fixture.take(2, vec![proposition(3, vec![unit])]) };
    took(fixture.taking(next));
    let account = fixture.state.account(ACCOUNT).unwrap();
    assert_eq!((account.spent(), account.reserved(), account.free()), (1, 1, 0));
    let tenant = ann().tenant;
    let customer = ann().customer;
    let release = Release { tenant, customer, decision: DecisionId(2), ranks: vec![1] };
    assert_eq!(fixture.run(ShardOp::Release(release)), Outcome::Released { units: 1 });
    assert_eq!(fixture.state.account(ACCOUNT).unwrap().free(), 1);
}

#[test]
fn a_deleted_profile_returns_what_it_held() {
    let mut fixture = Fixture::new();
    fixture.grant(1, Span::ALWAYS, false);
    took(fixture.taking(fixture.take(1, vec![proposition(1, vec![fixture.global(CountEvent::Impression)])])));
    let tenant = ann().tenant;
    let customer = ann().customer;
    fixture.run(ShardOp::DeleteProfile { tenant, customer, unlinked: Vec::new() });
    assert!(fixture.state.profile(&ann()).is_none());
    assert_eq!((fixture.state.account(ACCOUNT).unwrap().free(), fixture.state.profile_count()), (1, 0));
    assert_eq!(fixture.state.next_due(), None);
}

#[test]
fn what_a_held_out_customer_does_all_the_same_is_recorded_and_takes_nothing() {
    let mut fixture = Fixture::new();
    let own = fixture.own(9, Window::Lifetime);
    let bought = Respond { withheld: true, ..fixture.outcome(None, CLICK, vec![own]) };
    assert_eq!(fixture.responding(bought), Responded::default());
    let profile = fixture.ann();
    assert_eq!((profile.outcomes().len(), profile.exposures.len()), (1, 0));
    assert_eq!(profile.cap_used(CAP, Window::Lifetime, fixture.now), 0);
}

#[test]
fn mandatory_offers_are_limited_by_distinct_offers_a_day() {
    let mut fixture = Fixture::new();
    let day = Span { from: fixture.now, until: fixture.now.plus_ms(DAY_MS) };
    let mandatory = |offer| TakenProposition { mandatory: true, ..proposition(offer, Vec::new()) };
    let take = |fixture: &Fixture, decision, offers: &[u32], day| Take {
        mandatory: Some((day, 2)),
        ..fixture.take(decision, offers.iter().map(|offer| mandatory(*offer)).collect())
    };
    took(fixture.taking(take(&fixture, 1, &[1, 2], day)));
    took(fixture.taking(take(&fixture, 2, &[2, 1], day)));
    assert_eq!(refused_offers(fixture.taking(take(&fixture, 3, &[1, 3], day))), [3]);
    fixture.wait(DAY_MS);
    let next = Span { from: day.until, until: day.until.plus_ms(DAY_MS) };
    took(fixture.taking(take(&fixture, 4, &[3], next)));
}

#[test]
fn a_strict_policy_holds_within_an_answer_but_a_cooldown_looks_at_earlier_ones() {
    let mut fixture = Fixture::new();
    let policy = |fixture: &Fixture, rank, earlier_only| PolicyTake {
        rank,
        counted: Counted::All,
        limit: 1,
        window: Window::Rolling { ms: HOUR_MS },
        earlier_only,
        expires_at: fixture.now.plus_ms(HOLD_MS),
    };
    let take = |fixture: &Fixture, decision, earlier_only| Take {
        policies: vec![policy(fixture, 1, earlier_only), policy(fixture, 2, earlier_only)],
        ..fixture.take(decision, vec![proposition(1, Vec::new()), proposition(2, Vec::new())])
    };
    assert_eq!(refused_offers(fixture.taking(take(&fixture, 1, false))), [2]);
    took(fixture.taking(take(&fixture, 2, true)));
    assert_eq!(refused_offers(fixture.taking(take(&fixture, 3, true))), [1, 2], "held");
    fixture.wait(HOLD_MS);
    took(fixture.taking(take(&fixture, 4, true)));
    let shown = fixture.outcome(Some((4, 1)), IMPRESSION, Vec::new());
    fixture.responding(shown);
    fixture.wait(HOLD_MS);
    assert_eq!(refused_offers(fixture.taking(take(&fixture, 5, true))), [1, 2], "shown within the hour");
    fixture.wait(HOUR_MS);
    took(fixture.taking(take(&fixture, 6, true)));
}

#[test]
fn without_a_proposition_an_outcome_takes_a_unit_if_one_is_free() {
    let mut fixture = Fixture::new();
    let own = fixture.own(1, Window::Rolling { ms: HOUR_MS });
    for expected in [false, true] {
        let shown = fixture.outcome(None, IMPRESSION, vec![own]);
        assert_eq!(fixture.responding(shown), Responded { over_cap: expected, ..Responded::default() });
    }
    fixture.wait(HOUR_MS);
    let shown = fixture.outcome(None, IMPRESSION, vec![own]);
    assert_eq!(fixture.responding(shown), Responded::default());
}

#[test]
fn a_fence_refuses_what_was_decided_before_it() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.run(ShardOp::Fence(Revision(6))), Outcome::Done);
    assert_eq!(fixture.taking(fixture.take(1, Vec::new())), Outcome::Refused(Refusal::Fenced { need: Revision(6) }));
    assert_eq!(fixture.run(ShardOp::Tick), Outcome::Done);
}

#[test]
fn an_account_that_was_closed_is_not_revived_by_an_old_message() {
    let mut fixture = Fixture::new();
    let day = Span { from: Timestamp(0), until: fixture.now.plus_ms(1_000) };
    fixture.grant(5, day, false);
    fixture.wait(1_000);
    assert_eq!(fixture.state.next_due(), Some(day.until));
    fixture.run(ShardOp::Tick);
    assert_eq!(fixture.state.account(ACCOUNT).unwrap().returned(), 5);
    fixture.grant(5, day, true);
    assert_eq!(fixture.state.account(ACCOUNT), None);
    fixture.grant(5, Span::ALWAYS, false);
    assert_eq!(fixture.state.account(ACCOUNT), None);
}

#[test]
fn log_time_never_runs_back() {
    let mut fixture = Fixture::new();
    fixture.run(ShardOp::Tick);
    let before = fixture.state.log_time();
    fixture.wait(-HOUR_MS);
    fixture.run(ShardOp::Tick);
    assert_eq!(fixture.state.log_time(), before);
}

#[test]
fn a_clone_is_not_touched_by_what_is_applied_later() {
    let mut fixture = Fixture::new();
    let shown = fixture.outcome(None, IMPRESSION, Vec::new());
    fixture.responding(shown);
    let snapshot = fixture.state.clone();
    let hash = snapshot.hash();
    let shown = fixture.outcome(None, IMPRESSION, Vec::new());
    fixture.responding(shown);
    assert_eq!(snapshot.hash(), hash);
    assert_ne!(fixture.state.hash(), hash);
}

#[test]
fn a_deleted_profile_leaves_nothing_but_keys_of_outcomes_and_a_retry_counts_once() {
    let mut fixture = Fixture::new();
    took(fixture.taking(fixture.take(1, vec![proposition(1, vec![fixture.own(3, Window::Lifetime)])])));
    let click = fixture.outcome(Some((1, 1)), CLICK, Vec::new());
    fixture.responding(click.clone());
    let id = ann();
    let delete =
        ShardOp::DeleteProfile { tenant: id.tenant.clone(), customer: id.customer.clone(), unlinked: Vec::new() };
    assert_eq!(fixture.run(delete.clone()), Outcome::Done);
    assert!(fixture.state.profile(&id).is_none());
    let again = fixture.responding(click.clone());
    assert!(again.duplicate, "{again:?}");
    assert!(fixture.state.profile(&id).is_none(), "nothing was counted");
    let other = Respond { idempotency: Idempotency { body: 2, ..click.idempotency }, ..click.clone() };
    assert_eq!(fixture.run(ShardOp::Respond(Box::new(other))), Outcome::Refused(Refusal::IdempotencyConflict));
    assert_eq!(fixture.run(delete), Outcome::Done);
    assert!(fixture.responding(click).duplicate, "deleted twice");
    fixture.wait(DAY_MS + DAY_MS / 16);
    fixture.run(ShardOp::Tick);
    let usage = fixture.state.usage(&id.tenant);
    let used: Vec<_> = ShardTable::ALL.iter().filter(|table| usage[**table] > 0).collect();
    assert_eq!(used, [&ShardTable::ReportBytes], "a day later only the sums of reports are left");
}
