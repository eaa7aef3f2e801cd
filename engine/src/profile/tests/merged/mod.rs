//! Merges of profiles: against one to which everything happened ([`one_person`]), of three with each other, said in any order, late and twice
//! ([`any_order`]), and worked out by hand ([`cases`]).

mod any_order;
mod cases;
mod loans;
mod one_person;

use proptest::prelude::*;
use proptest::sample::Index;

use crate::budget::escrow::EscrowAccount;
use crate::budget::message::{AccountId, EscrowMessage, Recall};
use crate::catalog::outcomes::IMPRESSION;
use crate::keys::*;
use crate::limits::{INTERACTIONS_PER_PROFILE, MERGED_MS, PROFILE_TRANSFER_BYTES};
use crate::model::settings::Sentiment;
use crate::primitives::counting::Window;
use crate::profile::apply::merging::*;
use crate::profile::apply::{Outcome, Refusal, Responded, apply};
use crate::profile::command::*;
use crate::profile::records::LoggedSelection;
use crate::profile::state::Profile;
use crate::profile::state::merges::*;
use crate::profile::state::metrics::{Feed, Group, GroupRef, MetricUpdates, Trigger};
use crate::profile::store::access::{ProfileId, StateReader};
use crate::profile::store::shard::ShardState;
use crate::time::{DAY_MS, HOUR_MS, Span, Timestamp};
use crate::value::Value;

const START: Timestamp = Timestamp(500 * DAY_MS);
const LEADER: Leader = Leader { term: 1, replica: 1 };
const ACCOUNT: AccountId = AccountId { tenant: 1, cap: CapKey(9), ordinal: 0 };
const MERGE: MergeId = MergeId(7);
const CLICK: OutcomeKey = OutcomeKey(1);

fn id(customer: &str) -> ProfileId {
    ProfileId { tenant: TenantId::new("acme"), customer: CustomerId::new(customer) }
}

fn run(state: &mut ShardState, now: Timestamp, op: ShardOp) -> Outcome {
    let command = ShardCommand { now, leader: LEADER, revision: Revision(1), op, caller: Default::default() };
    apply(state, Position { leader: LEADER, index: 1 }, &command)
}

fn step(at: &str, merge: MergeId, step: MergeStep) -> ShardOp {
    let ProfileId { tenant, customer } = id(at);
    ShardOp::Merge(Box::new(Merge { tenant, customer, merge, step }))
}

fn expect(from: &str) -> MergeStep {
    MergeStep::Expect { from: CustomerId::new(from), through: None, is_distinct: false }
}

fn seal(into: &str) -> MergeStep {
    MergeStep::Seal { into: CustomerId::new(into) }
}

fn day(now: Timestamp) -> Span {
    let from = now.0.div_euclid(DAY_MS) * DAY_MS;
    Span { from: Timestamp(from), until: Timestamp(from + DAY_MS) }
}

fn windows(now: Timestamp) -> [Window; 3] {
    [Window::Lifetime, Window::Calendar(day(now)), Window::Rolling { ms: 7 * HOUR_MS }]
}

/// A unit of each cap: three of the profile's own, by window, and a global one.
fn units(now: Timestamp, global: bool, limit: u64) -> Vec<CapTake> {
    let expires_at = now.plus_ms(2 * HOUR_MS);
    let unit = |(cap, window)| CapTake {
        cap: CapKey(cap),
        account: TakeAccount::Profile { limit, window },
        count_on: CountEvent::Impression,
        expires_at,
    };
    let account = TakeAccount::Global { account: ACCOUNT, amount: 1 };
    let all = CapTake { cap: ACCOUNT.cap, account, count_on: CountEvent::Impression, expires_at };
    (1..).zip(windows(now)).map(unit).chain(global.then_some(all)).collect()
}

fn taking(customer: &str, decision: u64, offer: u32, now: Timestamp, takes: Vec<CapTake>) -> ShardOp {
    let ProfileId { tenant, customer } = id(customer);
    let proposition = TakenProposition {
        offer: OfferKey(offer),
        creative: CreativeKey(offer),
        channel: ChannelKey(1),
        placement: PlacementKey::NONE,
        category: Some(CategoryKey(offer % 2)),
        score: 1.0,
        paced_score: None,
        selection: LoggedSelection::UNKNOWN,
        mandatory: false,
        fallback: false,
        evidence: false,
        implied_impression: false,
        takes: takes.into(),
    };
    ShardOp::Take(Box::new(Take {
        tenant,
        customer,
        decision: DecisionId(decision),
        idempotency: None,
        supersedes: None,
        propositions: vec![proposition],
        ghosts: Vec::new(),
        mandatory: None,
        policies: Vec::new(),
        counts: Vec::new(),
        answerable_until: now.plus_ms(90 * DAY_MS),
        provenance: Default::default(),
        feature_bins: Vec::new(),
        answer: None,
        page: None,
        metrics: Default::default(),
        record: None,
        enrollments: Vec::new(),
    }))
}

fn responding(
    customer: &str,
    key: u128,
    decision: Option<u64>,
    offer: u32,
    outcome: OutcomeKey,
    now: Timestamp,
) -> Respond {
    let ProfileId { tenant, customer } = id(customer);
    Respond {
        tenant,
        customer,
        idempotency: Idempotency { key, body: 1, until: now.plus_ms(DAY_MS) },
        inherited: Default::default(),
        proposition: decision.map(|decision| (DecisionId(decision), 1)),
        decided_at: decision.map(|_| now),
        answerable_until: decision.map(|_| now.plus_ms(90 * DAY_MS)),
        offer: OfferKey(offer),
        creative: CreativeKey(offer),
        channel: ChannelKey(1),
        placement: PlacementKey::NONE,
        category: Some(CategoryKey(offer % 2)),
        outcome,
        sentiment: if outcome == CLICK { Sentiment::Positive } else { Sentiment::Neutral },
        value: Some(Micros(5).into()),
        client_time: None,
        evidence: false,
        provenance: Default::default(),
        feature_bins: Vec::new(),
        counts: units(now, false, 1_000),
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

fn viewing(customer: &str, key: u128, number: i64, now: Timestamp) -> ShardOp {
    let ProfileId { tenant, customer } = id(customer);
    let feed = |(metric, window)| Feed {
        trigger: Trigger::Itself,
        metric: MetricKey(metric),
        generation: 1,
        group: Group::default(),
        number: Micros(number),
        is_value: true,
        window,
    };
    let feeds = (0..).zip(windows(now)).map(feed).collect();
    let idempotency = Idempotency { key, body: 1, until: now.plus_ms(DAY_MS) };
    let metrics = MetricUpdates { feeds, deleted: Vec::new() };
    ShardOp::Event(Box::new(Event {
        tenant,
        customer,
        idempotency,
        record_key: None,
        order: None,
        body: None,
        metrics,
        at: None,
    }))
}

fn grant(state: &mut ShardState, now: Timestamp, granted: u64) {
    let message = EscrowMessage {
        account: ACCOUNT,
        granted,
        span: Span::ALWAYS,
        unit: 1,
        cooling_ms: 0,
        recall: Recall::Nothing,
        closed: false,
        version: 0,
        soft: None,
        quote: None,
        kind: Default::default(),
        is_sold_out: false,
        edition: Default::default(),
    };
    run(state, now, ShardOp::Escrow { generation: 0, messages: vec![message] });
}

fn account(state: &ShardState) -> &EscrowAccount {
    state.account(ACCOUNT).unwrap()
}
