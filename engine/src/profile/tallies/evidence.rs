//! A shard's evidence for learning: propositions shown, and those with a positive outcome, by source and day
//! (docs/adr/0056).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bincode::{Decode, Encode};

use crate::catalog::TenantCatalog;
use crate::collections::CollectByInsert;
use crate::keys::{CategoryKey, OfferKey};
use crate::limits::{
    EVIDENCE_COUNTERS_MAX, EVIDENCE_FORGOTTEN_MAX, EVIDENCE_SINGLE_DAYS, EVIDENCE_SINGLE_DAYS_MIN, EVIDENCE_SLACK,
    STRATA_PER_TENANT,
};
use crate::profile::tallies::counts::{Counter, Counts, add_at, is_supported};
use crate::profile::tallies::evidence_rules::{Rules, Source};
use crate::profile::tallies::receptions::{FeatureBins, Receptions};
use crate::profile::tallies::strata::{Change, Contribution, StratumKey, Support};
use crate::time::Day;

/// The number of propositions that were shown, and how many of them had a positive outcome.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Tally {
    /// Number of propositions that were shown at least once.
    pub shown: u64,
    /// Number of shown propositions with at least one positive outcome.
    pub positive: u64,
}

/// An impression or positive outcome of one proposition, to be counted for learning.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Observation {
    /// The key of the offer.
    pub offer: OfferKey,
    /// The offer's category.
    pub category: Option<CategoryKey>,
    /// The bins that the customer's feature values fell into at the time of the decision, for each model that learns
    /// from them.
    pub feature_bins: Vec<FeatureBins>,
    /// The source of the proposition's decision.
    pub source: Source,
    /// The day of the decision, so that an impression and its later click age and expire together.
    pub day: Day,
    /// True if this is the proposition's first impression.
    pub shown: bool,
    /// True if this is the proposition's first positive outcome.
    pub positive: bool,
}

/// A set of days whose evidence from one source is summed: a single day, or several days of one calendar month.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub(crate) struct Period {
    source: Source,
    first: Day,
    /// The period's days as a bit mask: bit n stands for the day n days after `first`.
    days: u32,
}

impl Period {
    fn days(self) -> impl Iterator<Item = Day> {
        (0..(u32::BITS - self.days.leading_zeros()) as u16)
            .filter(move |bit| self.days >> bit & 1 == 1)
            .map(move |bit| Day(self.first.0.saturating_add(bit)))
    }

    fn last(self) -> Day {
        self.days().last().unwrap_or(self.first)
    }

    fn is_dropped(self, rules: &Rules) -> bool {
        self.days().any(|day| rules.is_dropped(self.source, day))
    }

    fn weight(self, rules: &Rules) -> u8 {
        if self.is_dropped(rules) { 0 } else { rules.weight(self.source) }
    }
}

/// The unweighted impressions and positive outcomes of one source in one day or month.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct PeriodTally {
    /// The callers that the evidence came from.
    pub source: Source,
    /// The first day with evidence.
    pub from: Day,
    /// The last day with evidence.
    pub to: Day,
    /// The weight with which the period counts, in hundredths.
    pub weight: u8,
    /// The period's impressions and positive outcomes.
    pub tally: Tally,
}

/// A change that a shard's leader makes to a tenant's evidence.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub enum Upkeep {
    /// Drops the counters of deleted offers and categories. The total over all offers still includes their counts.
    Forget(Vec<OfferKey>, Vec<CategoryKey>),
    /// Applies these weights and retention settings to all evidence, removes expired periods, and merges older days
    /// into months.
    Follow(Rules),
}

/// The metadata of [`Evidence`]: everything that is stored except the counts.
#[derive(Clone, Debug, Default, PartialEq, Encode, Decode)]
pub(crate) struct Head {
    rules: Rules,
    /// The day on which expired periods were last removed and older days merged into months ([`Upkeep::Follow`]).
    aged_on: Day,
    changes: u64,
    receptions: Receptions,
}

/// A tenant's evidence in one shard: the counts of impressions and positive outcomes that learning uses.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Evidence {
    head: Head,
    periods: BTreeMap<Period, Arc<Counts>>,
    /// The sum of all periods, each multiplied by its weight. Derived from `periods`.
    weighted: Arc<Counts>,
    /// The keys of the uplift counters that occur in any period. Derived from `periods`.
    strata: BTreeSet<StratumKey>,
}

impl Evidence {
    /// Counts one observation. O(log periods + log counters).
    pub fn observe(&mut self, seen: &Observation) {
        let Some(period) = self.period_for(seen.source, seen.day) else { return };
        let (places, evicted) = self.head.receptions.admit(seen);
        if !evicted.is_empty() {
            self.each_table(|counts| evicted.iter().for_each(|place| _ = counts.receptions.remove(place)));
        }
        let tally = Tally { shown: seen.shown.into(), positive: seen.positive.into() };
        self.count(period, |counts, times| {
            counts.all.add_times(tally, times);
            add_at(&mut counts.offers, seen.offer, tally, times);
            seen.category.into_iter().for_each(|category| add_at(&mut counts.categories, category, tally, times));
            places.iter().for_each(|place| add_at(&mut counts.receptions, *place, tally, times));
        });
    }

    /// Counts one customer of an experiment for uplift models. Skips the customer if the stratum has no counter, and the
    /// tenant has `STRATA_PER_TENANT` counters.
    ///
    /// A conversion without a counter was enrolled on another shard, or while the table was full. It counts only while
    /// the table is at most half full, so that skipped customers do not bias the rate.
    pub fn try_out(&mut self, seen: &Contribution) {
        let room = if seen.is_conversion() { STRATA_PER_TENANT / 2 } else { STRATA_PER_TENANT };
        let has_room = self.strata.contains(&seen.place) || self.strata.len() < room;
        let Some(period) = self.period_for(seen.source, seen.day).filter(|_| has_room) else { return };

        self.strata.insert(seen.place);
        let sign = match &seen.change {
            Change::Enrollment => 1,
            Change::Withdrawal => -1,
            Change::Conversion { former, origins } => {
                self.count_conversion(period, seen, former, -1);
                return self.count_conversion(period, seen, origins, 1);
            }
        };
        self.count(period, |counts, times| add_at(&mut counts.strata, seen.place, seen.cohorts(), sign * times));
    }

    /// Adds a conversion with this `support` to its period and to the weighted sum. A `sign` of -1 removes it.
    fn count_conversion(&mut self, period: Period, seen: &Contribution, support: &Support, sign: i64) {
        if support.is_empty() {
            return;
        }

        let rules = &self.head.rules;
        if is_supported(support, &rules.dropped_reports) {
            let times = sign * i64::from(period.weight(rules));
            add_at(&mut Arc::make_mut(&mut self.weighted).strata, seen.place, seen.cohorts(), times);
        }

        let counts = Arc::make_mut(self.periods.entry(period).or_default());
        add_at(&mut counts.conversions, (seen.place, support.clone()), seen.cohorts(), sign);
        self.head.changes += 1;
    }

    /// Returns the period that contains `day`, or a new period for that day. Returns `None` if the day has expired.
    fn period_for(&self, source: Source, day: Day) -> Option<Period> {
        let new = Period { source, first: day, days: 1 };
        let candidates = Period { first: Day(day.0.saturating_sub(30)), ..new }..=Period { days: u32::MAX, ..new };
        let mut known = self.periods.range(candidates).rev().map(|(period, _)| *period);
        let is_kept = self.head.aged_on.since(day) < self.head.rules.days;
        known.find(|period| period.days >> day.since(period.first) & 1 == 1).or(is_kept.then_some(new))
    }

    /// Updates the counts of `period` and the weighted sum of all periods. `add` gets each of the two with a
    /// multiplier: 1 for the period's counts, and the period's weight for the sum.
    fn count(&mut self, period: Period, add: impl Fn(&mut Counts, i64)) {
        add(Arc::make_mut(self.periods.entry(period).or_default()), 1);
        add(Arc::make_mut(&mut self.weighted), period.weight(&self.head.rules).into());
        self.head.changes += 1;
    }

    fn each_table(&mut self, change: impl Fn(&mut Counts)) {
        self.periods.values_mut().chain([&mut self.weighted]).for_each(|counts| change(Arc::make_mut(counts)));
    }

    /// Returns the change that drops the counters of deleted offers and categories. Returns `None`, in O(1), until
    /// there are over twice as many counters as `catalog` has offers and categories.
    pub fn surplus(&self, catalog: &TenantCatalog) -> Option<Upkeep> {
        let offers = catalog.offers();
        let categories = catalog.categories();
        let own = &self.weighted;
        if own.offers.len() + own.categories.len() <= 2 * (offers.len() + categories.len()) + EVIDENCE_SLACK {
            return None;
        }
        let most = EVIDENCE_FORGOTTEN_MAX;
        Some(Upkeep::Forget(
            own.offers.keys().copied().filter(|key| offers.was_deleted(*key)).take(most).collect(),
            own.categories.keys().copied().filter(|key| categories.was_deleted(*key)).take(most).collect(),
        ))
    }

    /// Returns the change that is due because the evidence settings in `catalog` have changed, or because a day has
    /// passed; `None` if no change is due. O(sites + periods).
    pub fn due(&self, catalog: &TenantCatalog, today: Day) -> Option<Upkeep> {
        let rules = Rules::of(catalog);
        let has_aged = self.head.aged_on < today && self.periods.keys().any(|period| period.first < today);
        (has_aged || rules != self.head.rules).then_some(Upkeep::Follow(rules))
    }

    /// Applies an [`Upkeep`] to the evidence. O(periods + counters of the changed periods · log).
    pub(crate) fn keep_up(&mut self, upkeep: &Upkeep, today: Day) {
        self.head.changes += 1;
        match upkeep {
            Upkeep::Forget(offers, categories) => self.each_table(|counts| {
                offers.iter().for_each(|offer| _ = counts.offers.remove(offer));
                categories.iter().for_each(|category| _ = counts.categories.remove(category));
            }),
            Upkeep::Follow(rules) => {
                self.reweigh(rules, today);
                self.fold(today);
            }
        }
    }

    fn reweigh(&mut self, rules: &Rules, today: Day) {
        let before = self.periods.len();
        let old = &self.head.rules;
        let has_other_drops = old.dropped_reports != rules.dropped_reports;
        self.periods.retain(|period, counts| {
            let is_kept = today.since(period.last()) < rules.days;
            let weight = if is_kept { period.weight(rules) } else { 0 };
            if weight != period.weight(old) || has_other_drops {
                let weighted = Arc::make_mut(&mut self.weighted);
                weighted.add_weighted(counts, -i64::from(period.weight(old)), &old.dropped_reports);
                weighted.add_weighted(counts, weight.into(), &rules.dropped_reports);
            }
            is_kept
        });
        if self.periods.len() < before {
            self.strata = self.periods.values().flat_map(|counts| counts.places()).collect_by_insert();
        }
        (self.head.rules, self.head.aged_on) = (rules.clone(), today);
    }

    /// Merges each source's older daily counts into monthly counts. Days whose evidence an admin has dropped are merged
    /// separately, so that no count changes its weight.
    fn fold(&mut self, today: Day) {
        let is_crowded = self.periods.values().map(|counts| counts.entries()).sum::<usize>() > EVIDENCE_COUNTERS_MAX;
        let single_days = if is_crowded { EVIDENCE_SINGLE_DAYS_MIN } else { EVIDENCE_SINGLE_DAYS };
        let mut months = BTreeMap::<_, (Period, Arc<Counts>)>::new();
        for (period, mut counts) in self.periods.extract_if(.., |period, _| today.since(period.first) >= single_days) {
            if is_crowded && !counts.conversions.is_empty() {
                Arc::make_mut(&mut counts).forget_origins(&self.head.rules.dropped_reports);
            }

            let key = (period.source, period.first.date().first_of_month(), period.is_dropped(&self.head.rules));
            if let Some((month, sum)) = months.get_mut(&key) {
                month.days |= period.days << period.first.since(month.first);
                Arc::make_mut(sum).add(&counts);
            } else {
                months.insert(key, (period, counts));
            }
        }
        self.periods.extend(months.into_values());
    }

    /// Returns the sum of all periods, each multiplied by its weight. The counts are in hundredths.
    pub fn weighted(&self) -> &Arc<Counts> {
        &self.weighted
    }

    /// Returns the number of changes to the evidence so far. The number never decreases, even when counts do.
    pub fn changes(&self) -> u64 {
        self.head.changes
    }

    /// Returns the current rules for weighting and dropping evidence.
    pub fn rules(&self) -> &Rules {
        &self.head.rules
    }

    /// Returns the impressions and positive outcomes in each period: of `offer`, or of all offers if it is `None`.
    pub fn by_period(&self, offer: Option<OfferKey>) -> Vec<PeriodTally> {
        let tallies = self.periods.iter().filter_map(|(period, counts)| {
            let tally = offer.map_or(Some(counts.all), |offer| counts.offers.get(&offer).copied())?;
            let weight = period.weight(&self.head.rules);
            Some(PeriodTally { source: period.source, from: period.first, to: period.last(), weight, tally })
        });
        tallies.collect()
    }

    /// Returns the evidence in the form in which a shard saves it: the metadata, and each period's counts, split into
    /// parts with at most `most` entries in each map.
    pub(crate) fn stored(&self, most: usize) -> (Head, impl Iterator<Item = (Period, Counts)>) {
        let parts =
            self.periods.iter().flat_map(move |(period, counts)| counts.split(most).map(|part| (*period, part)));
        (self.head.clone(), parts)
    }

    /// Returns the settings and the keys of the online learners, for a shard that takes over some of the customers.
    pub(crate) fn without_counts(&self) -> Self {
        Evidence::of_head(Head { changes: 0, ..self.head.clone() })
    }

    /// Adds the evidence of another shard. Evidence without counts also takes the other's settings.
    pub(crate) fn absorb(&mut self, other: &Evidence) {
        if self.periods.is_empty() {
            (self.head.rules, self.head.aged_on) = (other.head.rules.clone(), other.head.aged_on);
        }
        self.head.changes = self.head.changes.saturating_add(other.head.changes);
        self.head.receptions.absorb(&other.head.receptions);
        other.periods.iter().for_each(|(period, counts)| self.restore(*period, counts));
    }

    /// Creates evidence from stored metadata, without counts. [`Evidence::restore`] adds the counts.
    pub(crate) fn of_head(head: Head) -> Self {
        Evidence { head, ..Evidence::default() }
    }

    /// Adds `part`, a portion of the counts of `period` that was read from a saved shard, to the evidence being loaded.
    pub(crate) fn restore(&mut self, period: Period, part: &Counts) {
        Arc::make_mut(self.periods.entry(period).or_default()).add(part);
        self.strata.extend(part.places());

        let rules = &self.head.rules;
        Arc::make_mut(&mut self.weighted).add_weighted(part, period.weight(rules).into(), &rules.dropped_reports);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::keys::SiteRowKey;
    use crate::learn::Tallies;
    use crate::model::settings::DayRange;
    use crate::profile::records::Origin;
    use crate::profile::tallies::phases::Phase;
    use crate::profile::tallies::strata::Cohort;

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
        let category = Some(CategoryKey(offer % 2));
        let offer = OfferKey(offer);
        Observation { offer, category, feature_bins: Vec::new(), source, day: Day(day), shown, positive: !shown }
    }

    fn joined(day: u16, offer: u32, converted: bool) -> Contribution {
        let place = StratumKey { model: None, offer: OfferKey(offer), stratum: 0 };
        let origin = Origin { day: Day(day), ..Origin::default() };
        Contribution {
            place,
            control: false,
            phase: Phase(7),
            source: Source::Known,
            day: Day(day),
            change: if converted {
                Change::Conversion { former: Box::default(), origins: [origin].into() }
            } else {
                Change::Enrollment
            },
        }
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
        assert_eq!(
            follow(&mut evidence, dropping(JUNE + 9, JUNE + 9), JUNE + 80),
            Tally::default(),
            "now it is a month"
        );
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
        let mut evidence = Evidence::default();
        let mut most = 0;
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
        let last = STRATA_PER_TENANT as u32;
        let mut evidence = Evidence::default();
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
            let mut evidence = Evidence::default();
            let mut today = JUNE;
            for (kind, wait, age, offer, weight) in steps {
                let changes = evidence.changes();
                let day = today - age;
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
}
