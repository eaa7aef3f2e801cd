use proptest::prelude::*;

use super::*;
use crate::time::HOUR_MS;

const SIZE: Size = Size { limit: 2_400, unit: 1 };
const MINUTE_MS: i64 = 60_000;

fn timetable(day: i64) -> Timetable {
    let period = Span { from: Timestamp(day * DAY_MS), until: Timestamp((day + 1) * DAY_MS) };
    Timetable { period, open: period, open_percent: vec![100; 24], learns: true, is_even: false }
}

fn hour(hour: i64) -> Timestamp {
    Timestamp(hour * HOUR_MS)
}

fn take(pacer: &mut Pacer, score: f64, now: Timestamp) {
    pacer.note_scores(Scored::default(), Scored { units: 1, sum: Worth::of(score).0.into() });
    pacer.note_used(pacer.used + pacer.size.unit, now);
}

/// Each minute of the hours has ten customers, who score 0.1 to 1 times `scale` of their hour.
fn serve(pacer: &mut Pacer, hours: std::ops::Range<i64>, scale: impl Fn(i64) -> f64) {
    for minute in hours.start * 60..hours.end * 60 {
        let now = Timestamp(minute * MINUTE_MS + 1);
        for score in (1..=10).map(|tenths| f64::from(tenths) / 10.0 * scale(minute / 60 % 24)) {
            if score > pacer.quote().worth.score() && pacer.used < pacer.size.limit {
                take(pacer, score, now);
            }
        }
        pacer.step(now);
    }
}

#[test]
fn the_worth_settles_where_demand_meets_the_plan_whatever_the_scale_of_scores_and_money() {
    for (scale, unit) in [(1.0, 1), (1e-4, 1), (1e6, 1), (1.0, 2_500_000)] {
        let mut pacer = Pacer::new(Size { limit: SIZE.limit * unit, unit }, timetable(0), 0, hour(0));
        serve(&mut pacer, 0..12, |_| scale);
        // The plan has 1.7 units a minute: for those who score 1, and mostly for those who score 0.9.
        let worth = pacer.quote().worth.score() / scale;
        let outlook = pacer.outlook(hour(12));
        assert!((0.8..1.0).contains(&worth), "{worth} at {scale}");
        assert_eq!((outlook.verdict, outlook.planned), (Verdict::OnPlan, 1_200 * unit));
        serve(&mut pacer, 12..24, |_| scale);
        assert!((2_390..=2_400).contains(&(pacer.used / unit)), "{}", pacer.used);
    }
}

#[test]
fn a_step_is_half_the_mean_score_over_the_root_of_the_budget_and_counts_a_bounded_burst() {
    for (burst, counted) in [(3, 3.0), (500, 12.5)] {
        let mut pacer = Pacer::new(Size { limit: 10_000, unit: 1 }, timetable(0), 0, hour(0));
        (0..burst).for_each(|_| take(&mut pacer, 2.0, Timestamp(1)));
        pacer.step(Timestamp(1));
        assert!((pacer.worth.score() - counted * 2.0 / 200.0).abs() < 1e-5, "{:?}", pacer.worth);
    }
}

#[test]
fn shards_hear_of_a_worth_only_once_it_has_moved_by_a_64th_of_a_score() {
    let mut pacer = Pacer::new(Size { limit: 10_000, unit: 1 }, timetable(0), 0, hour(0));
    let changes = (1..=8).map(|ms| {
        take(&mut pacer, 1.0, Timestamp(ms));
        pacer.step(Timestamp(ms))
    });
    assert_eq!(changes.collect::<Vec<_>>(), [false, false, false, true, false, false, false, true]);
    assert_eq!(pacer.quote().number, 2);
}

#[test]
fn the_worth_of_a_small_budget_falls_without_any_use_and_then_the_pacer_rests() {
    let mut pacer = Pacer::new(Size { limit: 9, unit: 1 }, timetable(0), 0, hour(0));
    take(&mut pacer, 1.0, Timestamp(1));
    let steps = (1..DAY_MS / 1_000).filter(|second| {
        let had_work = pacer.needs_step(Timestamp(second * 1_000));
        pacer.step(Timestamp(second * 1_000));
        had_work
    });
    assert!((2..20).contains(&steps.count()));
    assert_eq!(pacer.quote().worth, Worth::ZERO);
}

#[test]
fn dear_hours_get_more_of_the_next_day_and_an_even_plan_stays_straight() {
    let evenings = |hour| if hour < 18 { 1.0 } else { 2.0 };
    for (learns, by_evening) in [(true, 1_000..1_500), (false, 1_800..1_801)] {
        let mut pacer = Pacer::new(SIZE, Timetable { learns, ..timetable(0) }, 0, hour(0));
        serve(&mut pacer, 0..23, evenings);
        let next = pacer.successor(SIZE, Timetable { learns, ..timetable(1) }, hour(23));
        assert!(by_evening.contains(&next.planned(hour(24 + 18))), "{}", next.planned(hour(24 + 18)));
        assert!((0.9..1.8).contains(&next.quote().morning.score()) && !next.began_in(timetable(1).period));
    }
}

#[test]
fn a_closed_day_passes_on_what_the_day_before_has_learned() {
    let mut friday = Pacer::new(SIZE, timetable(0), 0, hour(0));
    serve(&mut friday, 0..23, |hour| 1.0 + hour as f64);
    let closed = Timetable { open: Span { from: hour(24), until: hour(24) }, ..timetable(1) };
    let saturday = friday.successor(SIZE, closed, hour(23));
    let at_once = friday.successor(SIZE, timetable(2), hour(23));
    assert!(!saturday.is_running(hour(30)) && !saturday.needs_step(hour(30)));
    assert_eq!(saturday.successor(SIZE, timetable(2), hour(47)), at_once);
}

#[test]
fn a_burst_gets_only_the_lead_and_then_meets_a_worth() {
    for (is_even, lead) in [(false, 600 + 2 * 48), (true, 50)] {
        let mut pacer = Pacer::new(SIZE, Timetable { is_even, ..timetable(0) }, 0, hour(0));
        assert_eq!(pacer.allowance(hour(0)), lead);
        (0..lead).for_each(|_| take(&mut pacer, 0.5, hour(0)));
        assert_eq!(pacer.quote().worth, Worth::HELD);
        serve(&mut pacer, 0..1, |_| 1.0);
        let worth = pacer.outlook(hour(1)).worth.score();
        assert!((0.4..2.0).contains(&worth), "{worth}");
        assert_eq!(pacer.allowance(hour(24)), SIZE.limit - pacer.used);
    }
}

#[test]
fn a_lowered_limit_spreads_what_is_left_and_blocks_nothing() {
    let mut pacer = Pacer::new(SIZE, timetable(0), 0, hour(0));
    serve(&mut pacer, 0..9, |_| 1.0);
    pacer.follow(Size { limit: 1_200, unit: 1 }, &timetable(0), hour(9));
    assert!(pacer.allowance(hour(9)) > 50 && pacer.planned(hour(9)) == pacer.used);
}

#[test]
fn a_limit_that_is_raised_after_idle_hours_is_planned_from_then() {
    let even = Timetable { is_even: true, ..timetable(0) };
    let mut pacer = Pacer::new(Size { limit: 0, unit: 1 }, even.clone(), 0, hour(0));
    pacer.follow(SIZE, &even, hour(18));
    assert_eq!((pacer.allowance(hour(18)), pacer.planned(hour(21))), (50, 1_200));
}

#[test]
fn units_that_pay_no_worth_raise_it_to_twice_the_mean_score_at_most() {
    let mut pacer = Pacer::new(SIZE, timetable(0), 0, hour(0));
    take(&mut pacer, 0.5, hour(0));
    for ms in 1..200 {
        pacer.note_used(pacer.used + 3, Timestamp(ms));
        pacer.step(Timestamp(ms));
    }
    assert_eq!(pacer.worth, Worth::of(1.0));
}

#[test]
fn released_units_take_their_rise_back_and_an_outlier_hardly_moves_the_scale() {
    let mut pacer = Pacer::new(SIZE, timetable(0), 0, hour(0));
    for ms in 1..=80 {
        take(&mut pacer, if ms == 70 { 1e300 } else { 0.5 }, Timestamp(ms));
        pacer.step(Timestamp(ms));
    }
    assert!(pacer.worth > Worth::of(0.4) && pacer.mean_score < Worth::of(0.7), "{pacer:?}");
    pacer.note_used(0, Timestamp(81));
    pacer.step(Timestamp(81));
    assert_eq!(pacer.quote().worth, Worth::ZERO);
}

#[test]
fn a_scale_that_began_with_an_outlier_recovers_within_forty_units() {
    let mut pacer = Pacer::new(SIZE, timetable(0), 0, hour(0));
    take(&mut pacer, 1e300, hour(0));
    (0..40).for_each(|_| take(&mut pacer, 0.5, hour(0)));
    assert!(pacer.mean_score < Worth::of(8.0), "{:?}", pacer.mean_score);
}

#[test]
fn a_quiet_night_a_burst_and_a_tiny_budget_raise_no_alarm_and_a_month_without_demand_does() {
    let verdict = |limit, used, at: Timestamp| {
        let mut pacer = Pacer::new(Size { limit, unit: 1 }, timetable(0), 0, hour(0));
        pacer.note_used(used, at);
        pacer.step(at);
        pacer.outlook(at.plus_ms(HOUR_MS)).verdict
    };
    let verdicts = [verdict(1_000, 3, hour(5)), verdict(10_000, 2_700, hour(1)), verdict(5, 5, hour(19))];
    assert_eq!(verdicts, [Verdict::OnPlan; 3]);
    let period = Span { from: hour(0), until: hour(720) };
    let month = Timetable { period, open: period, open_percent: vec![100; 168], ..timetable(0) };
    assert_eq!(Pacer::new(SIZE, month, 0, hour(0)).outlook(hour(400)).verdict, Verdict::StaysUnused);
}

#[test]
fn traffic_that_stops_at_noon_is_told_hours_before_the_day_ends() {
    let mut pacer = Pacer::new(SIZE, timetable(0), 0, hour(0));
    serve(&mut pacer, 0..12, |_| 1.0);
    serve(&mut pacer, 12..15, |_| 0.0);
    let outlook = pacer.outlook(hour(15));
    assert_eq!((outlook.verdict, outlook.lasts_until, outlook.worth), (Verdict::StaysUnused, None, Worth::ZERO));
    assert_eq!(outlook.left_over, SIZE.limit - outlook.used);
    let history: Vec<_> = pacer.history(hour(15).plus_ms(-1)).collect();
    assert_eq!((history.len(), history[12], history[15].1), (16, (hour(12), outlook.used), outlook.used));
}

#[test]
fn a_budget_that_is_gone_in_the_morning_ends_early() {
    let mut pacer = Pacer::new(SIZE, timetable(0), 0, hour(0));
    pacer.note_used(SIZE.limit, hour(9));
    let outlook = pacer.outlook(hour(10));
    assert_eq!((outlook.verdict, outlook.lasts_until), (Verdict::EndsEarly, Some(hour(9))));
}

#[test]
fn each_day_of_a_week_has_its_own_morning() {
    let period = Span { from: hour(0), until: hour(168) };
    let week = Timetable { period, open: period, open_percent: vec![100; 168], ..timetable(0) };
    let mut pacer = Pacer::new(Size { limit: 7 * SIZE.limit, unit: 1 }, week, 0, hour(0));
    serve(&mut pacer, 0..24, |_| 1.0);
    assert_eq!((pacer.quote().morning, pacer.began_in(timetable(0).period)), (Worth::ZERO, true));
    serve(&mut pacer, 24..25, |_| 1.0);
    assert!((0.7..1.0).contains(&pacer.quote().morning.score()) && !pacer.began_in(timetable(1).period));
}

proptest! {
    #[test]
    fn no_sizes_scores_or_times_overflow(
        (limit, unit) in (0..=1_000_000_000_000_000u64, 1..=1_000_000_000_000_000u64, 0..50u32, 0..50u32)
            .prop_map(|(limit, unit, less, fewer)| (limit >> less, (unit >> fewer).max(1))),
        days in prop_oneof![Just(1i64), Just(3_000_000)],
        open_percent in prop::collection::vec(prop_oneof![Just(0u8), Just(100), 0..=100u8], 1..=168),
        steps in prop::collection::vec((0.0..0.4f64, 0.0..1.2f64, prop_oneof![Just(f64::MAX), Just(0.0), 0.0..1e9]), 0..12),
    ) {
        let period = Span { from: Timestamp(0), until: Timestamp(days * DAY_MS) };
        let table = Timetable { period, open: period, open_percent, ..timetable(0) };
        let size = Size { limit, unit };
        let mut now = Timestamp(0);
        let mut pacer = Pacer::new(size, table.clone(), 0, now);
        for (later, used, score) in steps {
            now = now.plus_ms((later * (days * DAY_MS) as f64) as i64);
            take(&mut pacer, score, now);
            pacer.note_used((used * limit as f64) as u64, now);
            pacer.step(now);
            let outlook = pacer.outlook(now);
            prop_assert!(outlook.planned <= limit && pacer.allowance(now) <= limit && outlook.worth >= Worth::ZERO);
            prop_assert!(pacer.history(now).count() <= 169 && pacer.successor(size, table.clone(), now).is_sound());
        }
    }
}
