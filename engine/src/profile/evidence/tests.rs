use proptest::prelude::*;

use super::*;
use crate::keys::SiteRowKey;
use crate::learn::Tallies;
use crate::model::settings::DayRange;
use crate::profile::phases::Phase;
use crate::profile::strata::Cohort;

const SITE: SiteRowKey = SiteRowKey(0);
/// 2026-06-01.
const JUNE: u16 = 20_605;

impl Evidence {
    /// Returns a copy that was stored in small parts and restored.
    pub(crate) fn restored(&self) -> Evidence {
        let (head, parts) = self.stored(3);
        let mut restored = Evidence::of_head(head);
        parts.for_each(|(period, part)| restored.restore(period, &part));
        restored
    }
}

fn seen(source: Source, day: u16, offer: u32, shown: bool) -> Observation {
    let (offer, category) = (OfferKey(offer), Some(CategoryKey(offer % 2)));
    Observation { offer, category, feature_bins: Vec::new(), source, day: Day(day), shown, positive: !shown }
}

fn joined(day: u16, offer: u32, converted: bool) -> Contribution {
    let place = StratumKey { model: None, offer: OfferKey(offer), stratum: 0 };
    Contribution { place, control: false, phase: Phase(7), source: Source::Known, day: Day(day), converted }
}

fn dropping(from: u16, to: u16) -> Rules {
    Rules { dropped: vec![DayRange { from: Day(from), to: Day(to) }], ..Rules::default() }
}

fn follow(evidence: &mut Evidence, rules: Rules, today: u16) -> Tally {
    evidence.keep_up(&Upkeep::Follow(rules), Day(today));
    Tallies::of(evidence).all
}

/// Returns evidence with one impression on each day of June.
fn june() -> Evidence {
    let mut evidence = Evidence::default();
    (JUNE..JUNE + 30).for_each(|day| evidence.observe(&seen(Source::Known, day, 1, true)));
    evidence
}

#[test]
fn a_day_that_was_dropped_in_time_stays_apart_from_its_month_and_takes_its_late_clicks_along() {
    let mut evidence = june();
    assert_eq!(follow(&mut evidence, dropping(JUNE + 9, JUNE + 9), JUNE + 30).shown, 29);
    assert_eq!(follow(&mut evidence, dropping(JUNE + 9, JUNE + 9), JUNE + 80).shown, 29);
    assert_eq!(evidence.periods.len(), 2);
    [8, 9, 29].into_iter().for_each(|day| evidence.observe(&seen(Source::Known, JUNE + day, 1, false)));
    assert_eq!((Tallies::of(&evidence).all, evidence.periods.len()), (Tally { shown: 29, positive: 2 }, 2));
    assert_eq!(follow(&mut evidence, Rules::default(), JUNE + 80), Tally { shown: 30, positive: 3 });
    assert_eq!(follow(&mut evidence, dropping(JUNE + 9, JUNE + 9), JUNE + 80), Tally::default(), "now it is a month");
}

#[test]
fn expired_days_are_gone_for_good_and_take_no_late_clicks() {
    let mut evidence = june();
    assert_eq!(follow(&mut evidence, Rules { days: 7, ..Rules::default() }, JUNE + 29).shown, 7);
    evidence.observe(&seen(Source::Known, JUNE + 22, 1, false));
    assert_eq!(follow(&mut evidence, Rules::default(), JUNE + 29), Tally { shown: 7, positive: 0 });
}

#[test]
fn years_of_evidence_take_a_bounded_number_of_periods() {
    let (mut evidence, mut most) = (Evidence::default(), 0);
    for day in JUNE..JUNE + 1_200 {
        follow(&mut evidence, Rules::default(), day);
        evidence.observe(&seen(Source::Known, day, day.into(), true));
        most = most.max(evidence.periods.len());
    }
    assert_eq!(most, 30 + 14);
    assert!((400..=430).contains(&evidence.weighted.offers.len()), "offers that are no longer shown leave");
}

#[test]
fn a_shard_with_many_counters_keeps_fewer_single_days() {
    let mut evidence = june();
    let offers = (0..EVIDENCE_COUNTERS_MAX as u32).map(|offer| (OfferKey(offer), Tally { shown: 1, positive: 0 }));
    let large = Counts { offers: offers.collect(), ..Counts::default() };
    evidence.periods.insert(Period { source: Source::Known, first: Day(JUNE + 30), days: 1 }, Arc::new(large));
    evidence.fold(Day(JUNE + 30));
    assert_eq!(evidence.periods.len(), 1 + 3);
}

#[test]
fn without_room_for_another_stratum_nobody_is_counted_there_until_old_ones_expire() {
    let (last, mut evidence) = (STRATA_PER_TENANT as u32, Evidence::default());
    (0..=last).for_each(|offer| evidence.try_out(&joined(JUNE, offer, false)));
    for (offer, converted) in [(last, true), (0, true), (0, false)] {
        evidence.try_out(&joined(JUNE, offer, converted));
    }
    let found = Tallies::of(&evidence).strata;
    assert_eq!((found.len(), found[0].1.treated), (STRATA_PER_TENANT, Cohort::new(2, 1, 7)));
    assert_eq!(evidence.restored(), evidence);
    follow(&mut evidence, Rules::default(), JUNE + 400);
    evidence.try_out(&joined(JUNE + 400, last, false));
    assert_eq!(Tallies::of(&evidence).strata.len(), 1);
}

proptest! {
    /// Restoring adds the periods up from scratch, so it must give the sum that was kept up step by step.
    #[test]
    fn the_weighted_sum_follows_every_change_of_the_rules(
        steps in prop::collection::vec((0..4_u8, 0..20_u16, 0..70_u16, 0..5_u32, 0..=100_u8), 0..80),
    ) {
        let (mut evidence, mut today) = (Evidence::default(), JUNE);
        for (kind, wait, age, offer, weight) in steps {
            let (changes, day) = (evidence.changes(), today - age);
            match kind {
                0 => {
                    today += wait;
                    let of_site = (weight, dropping(day - wait, day).dropped);
                    let rules = Rules { days: 30 + 20 * offer, sites: [(SITE, of_site)].into(), ..dropping(day, day) };
                    follow(&mut evidence, rules, today);
                    prop_assert!(evidence.changes() > changes);
                }
                1 => evidence.observe(&seen(Source::Known, day, offer, weight > 20)),
                2 => evidence.observe(&seen(Source::Site(SITE), day, offer, weight > 20)),
                _ if wait == 0 => evidence.keep_up(&Upkeep::Forget(vec![OfferKey(offer)], Vec::new()), Day(today)),
                _ => evidence.try_out(&joined(day, offer, weight < 20)),
            }
            prop_assert_eq!(&evidence.restored(), &evidence);
        }
    }
}
