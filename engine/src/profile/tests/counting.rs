//! Tests behavioral metrics against a full list of events that is summed from scratch each time.

use proptest::prelude::*;

use crate::calendar::{Calendar, WeekStart};
use crate::keys::*;
use crate::model::metric::Aggregation;
use crate::primitives::counting::Window;
use crate::profile::apply::{Outcome, Refusal, Responded, apply};
use crate::profile::command::*;
use crate::profile::state::Profile;
use crate::profile::state::metrics::{Feed, Group, GroupRef, MetricUpdates, Tally, Trigger, aggregate};
use crate::profile::store::access::{ProfileId, StateReader};
use crate::profile::store::overlay::Overlay;
use crate::profile::store::shard::ShardState;
use crate::time::{DAY_MS, HOUR_MS, Period, SECOND_MS, Timestamp};
use crate::value::Value;

const START: Timestamp = Timestamp(500 * DAY_MS);
const LEADER: Leader = Leader { term: 1, replica: 1 };
const GENERATION: u32 = 3;

fn ann() -> ProfileId {
    ProfileId { tenant: TenantId::new("acme"), customer: CustomerId::new("ann") }
}

fn calendar() -> Calendar {
    Calendar::new("Europe/Berlin", WeekStart::Monday).unwrap()
}

/// Metric 0 has a window of all time, 1 to 3 of calendar periods, the others rolling ones.
fn window(metric: u32, now: Timestamp) -> Window {
    let current = |period| Window::Calendar(calendar().frame(now).span(period));
    match metric {
        0 => Window::Lifetime,
        1 => current(Period::Day),
        2 => current(Period::Week),
        3 => current(Period::Month),
        4 => Window::Rolling { ms: HOUR_MS },
        _ => Window::Rolling { ms: 7 * DAY_MS },
    }
}

const METRICS: u32 = 6;

fn group(number: u32) -> Group {
    Group { offer: (number > 0).then_some(OfferKey(number)), ..Group::default() }
}

fn feeds(now: Timestamp, of: u32, number: i64) -> Vec<Feed> {
    let feed = |metric| Feed {
        trigger: Trigger::Itself,
        metric: MetricKey(metric),
        generation: GENERATION,
        group: group(of),
        number: Micros(number),
        is_value: true,
        window: if (1..=3).contains(&metric) { Window::Rolling { ms: 32 * DAY_MS } } else { window(metric, now) },
    };
    (0..METRICS).map(feed).collect()
}

fn event(now: Timestamp, key: u128, feeds: Vec<Feed>) -> ShardCommand {
    let ProfileId { tenant, customer } = ann();
    let idempotency = Idempotency { key, body: 1, until: now.plus_ms(HOUR_MS) };
    let metrics = MetricUpdates { feeds, deleted: Vec::new() };
    let op = ShardOp::Event(Box::new(Event {
        tenant,
        customer,
        idempotency,
        record_key: None,
        order: None,
        body: None,
        metrics,
        at: None,
    }));
    ShardCommand { now, leader: LEADER, revision: Revision(1), op, caller: Default::default() }
}

fn run(state: &mut ShardState, command: &ShardCommand) -> Outcome {
    apply(state, Position { leader: LEADER, index: 1 }, command)
}

fn tally(reader: &impl StateReader, metric: u32, of: u32, now: Timestamp) -> Option<Tally> {
    let stored = reader.profile(&ann());
    let metrics = stored.as_deref().and_then(Profile::metrics)?;
    let offer = group(of).offer;
    metrics.tally(MetricKey(metric), GENERATION, &GroupRef { offer, ..GroupRef::default() }, now, window(metric, now))
}

/// Tallies the events in the window of `metric` at `now`.
fn added_up(past: &[(Timestamp, u32, i64)], metric: u32, of: u32, now: Timestamp) -> Option<Tally> {
    let window = window(metric, now);
    let inside = |at: Timestamp| match window {
        Window::Lifetime => true,
        Window::Calendar(span) => span.contains(at),
        Window::Rolling { ms } => now.since_ms(at) < ms,
    };
    let numbers: Vec<i64> = past.iter().filter(|(at, group, _)| inside(*at) && *group == of).map(|it| it.2).collect();
    let least = numbers.iter().min()?;
    let most = numbers.iter().max()?;
    let sum = numbers.iter().map(|number| i128::from(*number)).sum();
    let least = Micros(*least);
    let most = Micros(*most);
    let settled = (window == Window::Lifetime).then_some((least, most));
    Some(Tally { count: numbers.len() as u64, sum, least, most, settled })
}

/// Waits, what they happened to, numbers; and waits before it is looked at.
fn pasts(most: usize, wait: i64) -> impl Strategy<Value = Vec<(i64, u32, i64)>> {
    let waits = prop_oneof![Just(0), 0..SECOND_MS, 0..HOUR_MS, 0..wait];
    prop::collection::vec((waits, 0..3u32, prop_oneof![-5_000_000..5_000_000i64, any::<i64>()]), 0..most)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(proffer_fuzz::soak_or(19, 5)))]

    #[test]
    fn metrics_are_what_happened_in_their_window(
        past in pasts(64, 4 * DAY_MS), waits in prop::collection::vec(0..5 * DAY_MS, 1..6),
    ) {
        let mut state = ShardState::new();
        let mut now = START;
        let mut happened = Vec::new();
        let mut overlay = Overlay::new();
        for (key, (wait, of, number)) in (0..).zip(past) {
            now = now.plus_ms(wait);
            let command = event(now, key, feeds(now, of, number));
            // The leader sees at once what it proposes, and the same is committed.
            let (_, foreseen) = overlay.apply(&state, Position { leader: LEADER, index: 1 }, &command);
            prop_assert_eq!(&foreseen, &Outcome::Responded(Responded::default()));
            happened.push((now, of, number));
            for metric in 0..METRICS {
                let expected = added_up(&happened, metric, of, now);
                prop_assert_eq!(tally(&overlay.view(&state), metric, of, now), expected, "metric {} pending", metric);
            }
            prop_assert_eq!(run(&mut state, &command), foreseen);
            overlay = Overlay::new();
            // A retry counts once.
            prop_assert_eq!(run(&mut state, &command), Outcome::Responded(Responded { duplicate: true, ..Responded::default() }));
            for metric in 0..METRICS {
                prop_assert_eq!(tally(&state, metric, of, now), added_up(&happened, metric, of, now), "metric {}", metric);
            }
        }
        let restored = ShardState::decode_chunks(state.encode_chunks()).unwrap();
        prop_assert_eq!(restored.hash(), state.hash());
        for wait in waits {
            now = now.plus_ms(wait);
            for metric in 0..METRICS {
                for of in 0..3 {
                    let expected = added_up(&happened, metric, of, now);
                    prop_assert_eq!(tally(&state, metric, of, now), expected, "metric {} of {}", metric, of);
                    prop_assert_eq!(tally(&restored, metric, of, now), expected);
                }
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(proffer_fuzz::soak(2)))]

    #[test]
    fn a_crowded_rolling_window_is_exact(past in pasts(800, HOUR_MS / 12)) {
        let mut state = ShardState::new();
        let mut now = START;
        let mut happened = Vec::new();
        for (key, (wait, of, number)) in (0..).zip(past) {
            now = now.plus_ms(wait);
            run(&mut state, &event(now, key, feeds(now, of, number)));
            happened.push((now, of, number));
            if key % 8 > 0 {
                continue;
            }
            for metric in 0..METRICS {
                prop_assert_eq!(tally(&state, metric, of, now), added_up(&happened, metric, of, now));
            }
        }
        let series = state.profile(&ann()).as_deref().and_then(Profile::metrics).map_or(0, |metrics| metrics.series().len());
        prop_assert!(series <= 3 * METRICS as usize);
        prop_assert_eq!(ShardState::decode_chunks(state.encode_chunks()).unwrap().hash(), state.hash());
    }
}

#[test]
fn means_are_rounded_to_the_micro_unit_and_nothing_has_none() {
    let least = Micros(-7);
    let most = Micros(2_500_000);
    let tally = |count, sum| Some(Tally { count, sum, least, most, settled: Some((least, most)) });
    let table = [
        (Aggregation::Count, tally(3, 10), Value::Number(3.0)),
        (Aggregation::Sum, tally(3, 10), Value::Number(0.000_01)),
        (Aggregation::Avg, tally(3, 10), Value::Number(0.000_003)),
        (Aggregation::Avg, tally(3, 11), Value::Number(0.000_004)),
        (Aggregation::Avg, tally(2, -3), Value::Number(-0.000_002)),
        (Aggregation::Avg, tally(2, i128::MIN), Value::Number(i128::MIN as f64 / 2e6)),
        (Aggregation::Min, tally(1, 0), Value::Number(-0.000_007)),
        (Aggregation::Max, tally(1, 0), Value::Number(2.5)),
        (Aggregation::Count, None, Value::Number(0.0)),
        (Aggregation::Sum, None, Value::Number(0.0)),
        (Aggregation::Avg, None, Value::Null),
        (Aggregation::Min, None, Value::Null),
        (Aggregation::Max, None, Value::Null),
    ];
    for (aggregation, tally, expected) in table {
        assert_eq!(aggregate(aggregation, tally), expected, "{aggregation:?} {tally:?}");
    }
}

#[test]
fn full_metrics_refuse_a_new_group_and_forget_none() {
    let mut state = ShardState::new();
    let feed = |number: u32| {
        let group = Group { property: Some(format!("{number:0>200}").into()), ..Group::default() };
        Feed { metric: MetricKey(7), group, window: Window::Lifetime, ..feeds(START, 1, 1).remove(0) }
    };
    let batch = |number: u32| {
        let mut command = event(START, number.into(), (number * 100..(number + 1) * 100).map(feed).collect());
        command.caller.fact_bytes = Some(400_000);
        command
    };

    let accepted = (0..100).take_while(|number| matches!(run(&mut state, &batch(*number)), Outcome::Responded(_)));
    let accepted = accepted.count() as u32;
    assert!(accepted > 3, "{accepted}");
    assert_eq!(run(&mut state, &batch(accepted)), Outcome::Refused(Refusal::ProfileFull));

    let mut known = event(START, 999, vec![feed(0)]);
    known.caller.fact_bytes = Some(1);
    assert!(matches!(run(&mut state, &known), Outcome::Responded(_)), "a known group counts");

    let stored = state.profile(&ann());
    let metrics = stored.as_deref().and_then(Profile::metrics).unwrap();
    assert_eq!(metrics.series().len(), accepted as usize * 100);
    assert_eq!(
        metrics.tally(MetricKey(7), GENERATION, &GroupRef::of(&feed(0).group), START, Window::Lifetime).unwrap().count,
        2
    );
    assert_eq!(ShardState::decode_chunks(state.encode_chunks()).unwrap().hash(), state.hash());
}

#[test]
fn what_another_meaning_counted_and_what_a_metric_that_is_gone_did_is_forgotten() {
    let mut state = ShardState::new();
    let feed = |metric: u32, generation: u32, of: u32| Feed {
        metric: MetricKey(metric),
        generation,
        group: group(of),
        window: Window::Lifetime,
        ..feeds(START, 0, 1).remove(0)
    };
    let held = |state: &ShardState| {
        let stored = state.profile(&ann());
        let metrics = stored.as_deref().and_then(Profile::metrics).unwrap();
        metrics.series().iter().map(|series| (series.metric.0, series.generation)).collect::<Vec<_>>()
    };
    run(&mut state, &event(START, 1, vec![feed(1, 1, 1), feed(1, 1, 2), feed(2, 0, 0)]));
    run(&mut state, &event(START, 2, vec![feed(1, 2, 3)]));
    assert_eq!(held(&state), [(1, 2), (2, 0)]);
    // A leader that did not know better yet.
    run(&mut state, &event(START, 3, vec![feed(1, 1, 3)]));
    assert_eq!(held(&state), [(1, 2), (2, 0)]);
    let mut command = event(START, 4, vec![feed(1, 2, 3)]);
    if let ShardOp::Event(event) = &mut command.op {
        event.metrics.deleted.push(MetricKey(2));
    }
    run(&mut state, &command);
    assert_eq!(held(&state), [(1, 2)]);
}

#[test]
fn a_deleted_profile_forgets_what_was_counted_and_not_which_events_were() {
    let mut state = ShardState::new();
    let command = event(START, 1, feeds(START, 0, 5));
    run(&mut state, &command);
    let ProfileId { tenant, customer } = ann();
    let op = ShardOp::DeleteProfile { tenant, customer, unlinked: Vec::new() };
    run(
        &mut state,
        &ShardCommand { now: START, leader: LEADER, revision: Revision(1), op, caller: Default::default() },
    );
    assert_eq!(tally(&state, 0, 0, START), None);
    assert_eq!(run(&mut state, &command), Outcome::Responded(Responded { duplicate: true, ..Responded::default() }));
    assert_eq!(tally(&state, 0, 0, START), None);
    let mut other = command;
    if let ShardOp::Event(event) = &mut other.op {
        event.idempotency.body = 2;
    }
    assert_eq!(run(&mut state, &other), Outcome::Refused(Refusal::IdempotencyConflict));
}
