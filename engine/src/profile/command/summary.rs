//! Summaries: the part of a profile's counts that its records no longer explain (docs/adr/0079).
//!
//! A count outlasts a record that has aged or whose offer is gone. An export prints that remainder beside the records.

use std::collections::{BTreeMap, BTreeSet};

use crate::catalog::caps::CapDefinition;
use crate::catalog::outcomes::{IMPRESSION, OPT_OUT};
use crate::catalog::tenant::TenantCatalog;
use crate::collections::SortDyn;
use crate::keys::{CapKey, CreativeKey, MetricKey, Micros, OfferKey};
use crate::model::metric::{BehavioralMetric, Dimension};
use crate::model::offer::CapScope;
use crate::primitives::counting::{Window, cap_window};
use crate::profile::command::measuring::{EventKind, MetricEvent, feeds_of, feeds_of_occurrence};
use crate::profile::command::planning::{Occurrence, counted_event};
use crate::profile::command::{CountEvent, Counted};
use crate::profile::ledger::contribution::contribution;
use crate::profile::ledger::facts::OrderFacts;
use crate::profile::ledger::offer_facts::OutcomeFact;
use crate::profile::records::Dimensions;
use crate::profile::state::backfill::Backfill;
use crate::profile::state::metrics::{Feed, Group, GroupRef, Kept, Series, Tally, Trigger};
use crate::profile::state::view::Instant;
use crate::profile::state::{CapUse, InteractionHistory, OutcomeRecord, Profile, Used};
use crate::time::Timestamp;
use crate::value::Members;

/// The total of some records that a history does not list one by one.
#[derive(Clone, Debug, PartialEq)]
pub enum Summary {
    /// A number of impressions, which contact policies count.
    Impressions(Counted, u32),
    /// A number of uses of one of the offer's profile caps. It is 1 for a rolling cap.
    CapUses(OfferKey, CapKey, u32),
    /// Occurrences in one group of a metric. A rolling metric has a summary for each occurrence.
    Metric(MetricKey, Group, Tally),
}

/// The offer of each profile cap in a catalog.
#[derive(Debug, Default)]
pub struct CapOwners(BTreeMap<CapKey, OfferKey>);

impl CapOwners {
    /// Collects the profile caps of `catalog`. O(offers).
    pub fn of(catalog: &TenantCatalog) -> Self {
        let mut owners = BTreeMap::new();
        for offer in catalog.offers().iter() {
            let caps = catalog.caps(offer.key).iter().filter(|cap| cap.scope == CapScope::Profile);
            owners.extend(caps.map(|cap| (cap.cap, offer.key)));
        }
        CapOwners(owners)
    }
}

impl OutcomeRecord {
    /// Returns true if an export prints this record. An order has lines of its own, and so have impressions and opt-outs.
    pub fn is_exported(&self) -> bool {
        !self.repeat && !self.has_order && ![IMPRESSION, OPT_OUT].contains(&self.outcome)
    }
}

/// Returns the counts that an import of the profile's records would lack, each with a time in its window.
/// `at` has the customer's calendar. O(records · metrics).
pub fn summaries(
    (catalog, owners): (&TenantCatalog, &CapOwners),
    profile: &Profile,
    at: &Instant,
) -> Vec<(Timestamp, Summary)> {
    let Some(history) = profile.interactions.as_deref() else { return Vec::new() };
    let exported = Exported::of(catalog, profile, history, at);

    let older = history.older.iter();
    let mut summaries =
        Vec::from_iter(older.map(|&(counted, count)| (history.older_until, Summary::Impressions(counted, count))));

    // A cap that was added later counts old impressions without a counter of its own.
    let of_counters = history.cap_uses.iter().filter_map(|uses| owners.0.get(&uses.cap).copied());
    let of_impressions = history.older.iter().filter_map(|(counted, _)| match counted {
        Counted::Offer(offer) => Some(*offer),
        Counted::All | Counted::Creative(_) | Counted::Category(_) | Counted::Channel(_) | Counted::Placement(_) => {
            None
        }
    });
    for offer in of_counters.chain(of_impressions).collect::<BTreeSet<_>>() {
        for cap in catalog.caps(offer).iter().filter(|cap| cap.scope == CapScope::Profile) {
            let missing = exported.missing_uses(offer, cap).into_iter();
            summaries.extend(missing.map(|(at, count)| (at, Summary::CapUses(offer, cap.cap, count))));
        }
    }

    for of_metric in history.metrics.series().chunk_by(|one, next| one.metric == next.metric) {
        let mut regrouped = exported.regrouped(&of_metric[0]);
        for series in of_metric {
            for (at, tally) in exported.missing_occurrences(series) {
                match regrouped.checked_sub(tally.count) {
                    Some(rest) => regrouped = rest,
                    None => summaries.push((at, Summary::Metric(series.metric, series.group.clone(), tally))),
                }
            }
        }
    }
    summaries
}

/// The numbers that the records give each series of a metric, with their times.
type Occurrences = BTreeMap<(MetricKey, u32, Group), Vec<(Timestamp, Micros)>>;

/// The counts that an import will derive from the exported records of one profile.
struct Exported<'a> {
    catalog: &'a TenantCatalog,
    profile: &'a Profile,
    history: &'a InteractionHistory,
    at: &'a Instant,
    /// The impressions and the outcomes of each offer.
    outcomes: BTreeMap<OfferKey, Vec<OutcomeRecord>>,
    occurrences: Occurrences,
    /// The occurrences that no tally has settled, other than those of orders. A receipt outlasts its record.
    unsettled: Occurrences,
}

fn note(occurrences: &mut Occurrences, feeds: impl IntoIterator<Item = (Feed, Timestamp)>) {
    for (feed, at) in feeds {
        occurrences.entry((feed.metric, feed.generation, feed.group)).or_default().push((at, feed.number));
    }
}

impl<'a> Exported<'a> {
    fn of(catalog: &'a TenantCatalog, profile: &'a Profile, history: &'a InteractionHistory, at: &'a Instant) -> Self {
        let mut exported = Exported {
            catalog,
            profile,
            history,
            at,
            outcomes: BTreeMap::new(),
            occurrences: Occurrences::new(),
            unsettled: Occurrences::new(),
        };
        let recent = history.offers.outcomes().iter().chain(history.offers.withheld());
        note(
            &mut exported.unsettled,
            history.past_records.occurrences().chain(recent.flat_map(OutcomeFact::occurrences)),
        );

        for (seen, value) in profile.exposures.iter().zip(history.values_of(&profile.exposures)) {
            exported.add_outcome(OutcomeRecord::new(seen.at(), (*seen).into(), IMPRESSION), value);
        }
        for outcome in history.outcomes.iter().filter(|outcome| outcome.is_exported()) {
            exported.add_outcome(*outcome, outcome.value.map(|amount| amount.value));
        }
        for order in history.orders.iter() {
            exported.add_order(order);
        }

        for event in history.events.iter() {
            let properties: Members = event.body.properties.into_iter().collect();
            let offer = event.body.offer.filter(|offer| catalog.offers().get(*offer).is_some());
            let happening = MetricEvent {
                what: EventKind::Event(&event.body.name),
                value: event.body.amount.map(|amount| amount.value),
                offer,
                category: offer.and_then(|offer| catalog.category_of(offer)),
                channel: event.body.channel,
                placement: None,
                properties: Some(&properties),
            };

            let mut feeds = Vec::new();
            feeds_of(catalog, &happening, Trigger::Itself, at, &mut feeds);
            note(&mut exported.occurrences, feeds.into_iter().map(|feed| (feed, event.at)));
        }
        exported
    }

    fn add_outcome(&mut self, outcome: OutcomeRecord, value: Option<Micros>) {
        let OutcomeRecord { offer, category, channel, placement, .. } = outcome;
        if outcome.outcome != IMPRESSION && self.catalog.offers().get(offer).is_none() {
            return;
        }

        let category = category.filter(|key| self.catalog.categories().get(*key).is_some());
        let category = category.or_else(|| self.catalog.category_of(offer));
        let shown = Dimensions { offer, category, creative: CreativeKey::NONE, channel, placement };
        let feeds = feeds_of_occurrence(self.catalog, Occurrence::new(shown, outcome.outcome, value), self.at);
        note(&mut self.occurrences, feeds.into_iter().map(|feed| (feed, outcome.at)));
        self.outcomes.entry(outcome.offer).or_default().push(outcome);
    }

    fn add_order(&mut self, mut order: OrderFacts) {
        // The outcome of a deleted offer is exported as an event, which the outcome's metrics do not select.
        for fact in &mut order.facts {
            if fact.claim.is_some_and(|claim| self.catalog.offers().get(claim.shown.offer).is_none()) {
                fact.feeds.clear();
            }
        }

        let counts = contribution(&order);
        note(&mut self.occurrences, counts.metrics);
        for outcome in counts.outcomes {
            self.outcomes.entry(outcome.offer).or_default().push(outcome);
        }
    }

    /// Returns the time of a summary in a window. It is old, so that a file of only the newer lines leaves it out.
    fn start_of(&self, window: Window) -> Timestamp {
        match window {
            Window::Calendar(span) => span.from,
            Window::Lifetime | Window::Rolling { .. } => {
                self.at.now.plus_ms(-self.catalog.quotas().history_ms()).max(Timestamp(0))
            }
        }
    }

    /// Returns the times and the numbers of a cap's uses that have no record.
    fn missing_uses(&self, offer: OfferKey, cap: &CapDefinition) -> Vec<(Timestamp, u32)> {
        let now = self.at.now;
        let Some(count_on) = counted_event(self.catalog, cap) else { return Vec::new() };
        let window = cap_window(cap.per, cap.window, &self.at.frame);

        // An import takes each impression for a decision too.
        let counted = if let CountEvent::Outcome(outcome) = count_on { outcome } else { IMPRESSION };
        let is_counted = |record: &&OutcomeRecord| {
            record.outcome == counted
                && cap.placement.is_none_or(|only| only == record.placement)
                && !record.withheld
                && !(record.refunded && cap.return_on_refund)
                && window.contains(record.at, now)
        };
        let listed = self.outcomes.get(&offer).into_iter().flatten().filter(is_counted).map(|record| record.at);

        if let [CapUse { used: Used::Rolling(times), .. }, ..] = self.history.cap_uses.of(cap.cap) {
            let recent = times.iter().copied().filter(|at| window.contains(*at, now));
            return unmatched(recent, listed.collect()).into_iter().map(|at| (at, 1)).collect();
        }

        let CapDefinition { placement, return_on_refund, .. } = *cap;
        let backfill = Backfill { cap: cap.cap, offer, placement, count_on, return_on_refund };
        let used = match cap.is_backfilled && window == Window::Lifetime {
            true => backfill.total(self.profile, window, now),
            false => self.profile.cap_confirmed(cap.cap, window, now),
        };

        let missing = u32::try_from(used.saturating_sub(listed.count() as u64)).unwrap_or(u32::MAX);
        Vec::from_iter((missing > 0).then_some((self.start_of(window), missing)))
    }

    /// Returns the metric of a series and the window in which it keeps occurrences; `None` if nothing reads the series.
    fn metric_of(&self, series: &Series) -> Option<(&'a BehavioralMetric, Window)> {
        let metric = &self.catalog.metrics().get(series.metric)?.body;
        let is_current = metric.is_counting() && metric.generation == series.generation;
        is_current.then(|| (metric, metric.kept_window(&self.at.frame)))
    }

    /// Returns the number of occurrences that an import puts into another group of the series' metric. An event keeps no
    /// category, and an impression has that of its offer's latest one. A summary would count them a second time.
    fn regrouped(&self, series: &Series) -> u64 {
        let by_category = self.metric_of(series).filter(|(metric, _)| metric.group_by.contains(&Dimension::Category));
        let Some((_, window)) = by_category else { return 0 };
        let now = self.at.now;

        let of_metric = self.occurrences.iter().filter(|((metric, ..), _)| *metric == series.metric);
        let surplus = of_metric.map(|((metric, generation, group), listed)| {
            let stored = self.history.metrics.tally(*metric, *generation, &GroupRef::of(group), now, None);
            let listed = listed.iter().filter(|(at, _)| window.contains(*at, now)).count() as u64;
            listed.saturating_sub(stored.map_or(0, |tally| tally.count))
        });
        surplus.sum()
    }

    /// Returns the times and the tallies of a series' occurrences that have no record.
    fn missing_occurrences(&self, series: &Series) -> Vec<(Timestamp, Tally)> {
        let now = self.at.now;
        let Some((_, window)) = self.metric_of(series) else { return Vec::new() };

        let key = (series.metric, series.generation, series.group.clone());
        let listed = self.occurrences.get(&key).map_or(&[][..], Vec::as_slice);
        let total = match &series.kept {
            Kept::Period(span, _) if span.until <= now => return Vec::new(),
            Kept::Ever(total) | Kept::Period(_, total) => total,
            Kept::Rolling(ms, stored) => {
                let is_recent = |(at, _): &(Timestamp, Micros)| now.since_ms(*at) < *ms;
                let missing = unmatched(stored.iter().filter(is_recent), listed.to_vec());
                return missing.into_iter().map(|(at, number)| (at, Tally::of(number))).collect();
            }
        };

        let numbers_in_window = |occurrences: &[(Timestamp, Micros)]| -> Vec<Micros> {
            occurrences.iter().filter(|(at, _)| window.contains(*at, now)).map(|(_, number)| *number).collect()
        };
        let unsettled = numbers_in_window(self.unsettled.get(&key).map_or(&[], Vec::as_slice));
        Vec::from_iter(
            remainder(total, &numbers_in_window(listed), &unsettled).map(|tally| (self.start_of(window), tally)),
        )
    }
}

/// Returns what `total` has beside the `listed` numbers; `None` if it has no more than those.
fn remainder(total: &Tally, listed: &[Micros], unsettled: &[Micros]) -> Option<Tally> {
    let count = total.count.checked_sub(listed.len() as u64).filter(|count| *count > 0)?;
    let sum = listed.iter().fold(total.sum, |sum, number| sum.saturating_sub(number.0.into()));

    // A listed extreme may be that of an order, which a refund can still change.
    let settled = total.settled.into_iter().flat_map(|(least, most)| [least, most]);
    let unlisted = [total.least, total.most].into_iter().filter(|extreme| !listed.contains(extreme));
    let fixed = settled.chain(unsettled.iter().copied()).chain(unlisted);

    let least = fixed.clone().min().unwrap_or(total.least);
    let most = fixed.max().unwrap_or(total.most);
    Some(Tally { count, sum, least, most, settled: None })
}

/// Returns the sorted `stored` items that remain once each `listed` item has taken the latest one up to itself.
fn unmatched<T: Ord + Copy>(stored: impl Iterator<Item = T>, mut listed: Vec<T>) -> Vec<T> {
    listed.sort_dyn_by_key(|item| *item);
    let mut stored = stored.peekable();
    let mut remaining = Vec::new();

    for item in listed {
        remaining.extend(std::iter::from_fn(|| stored.next_if(|known| *known <= item)));
        remaining.pop();
    }

    remaining.extend(stored);
    remaining
}
