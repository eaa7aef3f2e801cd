//! Summaries: the part of a profile's counts that its records no longer explain (docs/adr/0079).
//!
//! A count outlasts a record that has aged or whose offer is gone. An export prints that remainder beside the records.
//! A record may also be missing from a count, such as that of a later metric. An export then exempts it from that count.
//! So an import of all lines has the exporter's counts.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use bincode::Encode;

use crate::catalog::caps::CapDefinition;
use crate::catalog::outcomes::{IMPRESSION, OPT_OUT};
use crate::catalog::tenant::TenantCatalog;
use crate::collections::SortDyn;
use crate::keys::{CapKey, CategoryKey, CreativeKey, MetricKey, Micros, OfferKey, OutcomeKey};
use crate::model::offer::CapScope;
use crate::primitives::counting::{Window, cap_window, rolling_length};
use crate::profile::command::measuring::{EventKind, MetricEvent, feeds_of, feeds_of_occurrence};
use crate::profile::command::planning::{Occurrence, counted_event};
use crate::profile::command::{CountEvent, Counted};
use crate::profile::ledger::contribution::{Contribution, contribution};
use crate::profile::ledger::event_log::EventBody;
use crate::profile::ledger::facts::{Claim, Fact, OrderFacts, Source, UnitState};
use crate::profile::ledger::offer_facts::OutcomeFact;
use crate::profile::records::Dimensions;
use crate::profile::state::backfill::Backfill;
use crate::profile::state::metrics::{Feed, Group, Kept, Series, Tally, Trigger};
use crate::profile::state::view::Instant;
use crate::profile::state::{CapUse, InteractionHistory, OutcomeRecord, Profile, Used};
use crate::time::{Span, Timestamp};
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

impl Summary {
    /// Returns what the summary counts, without its numbers.
    pub fn subject(&self) -> impl Encode {
        match self {
            Summary::Impressions(counted, _) => (Some(*counted), None, None),
            Summary::CapUses(_, cap, _) => (None, Some(*cap), None),
            Summary::Metric(metric, group, _) => (None, None, Some((*metric, group))),
        }
    }

    /// Returns true if the summary is one record of a rolling window. Several of those can have one time.
    pub fn is_single(&self, catalog: &TenantCatalog) -> bool {
        match self {
            Summary::Impressions(..) => false,
            Summary::CapUses(offer, key, _) => {
                catalog.caps(*offer).iter().any(|cap| cap.cap == *key && rolling_length(cap.per, cap.window).is_some())
            }
            Summary::Metric(key, ..) => catalog.metrics().get(*key).is_some_and(|row| row.body.rolling_ms().is_some()),
        }
    }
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

/// A record of a profile, by its place in its list. An order's hash comes with a place in [`OrderFacts::for_export`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[expect(missing_docs, reason = "the variants name the lists")]
pub enum RecordId {
    Impression(usize),
    Outcome(usize),
    Event(usize),
    Order(u64, usize),
    Summary(usize),
}

/// The profile caps and the metrics that select a record, but must not count it, or only in a given period.
#[derive(Clone, Debug, Default)]
pub struct Exemptions {
    /// The caps, each with its offer.
    pub caps: BTreeSet<(OfferKey, CapKey)>,
    /// The metrics.
    pub metrics: BTreeSet<MetricKey>,
    /// The calendar caps that count the record only in this period, which began in a former time zone.
    pub periods: BTreeMap<(OfferKey, CapKey), Span>,
}

/// The differences between a profile's counts and those that an import would derive from its records alone.
#[derive(Debug, Default)]
pub struct Reconciliation {
    /// The counts that no record explains, each with a time in its window.
    pub summaries: Vec<(Timestamp, Summary)>,
    /// The records that some count lacks.
    pub exemptions: BTreeMap<RecordId, Exemptions>,
}

impl Reconciliation {
    /// Compares the counts of a profile with its records. `at` has the customer's calendar. O(records · metrics).
    pub fn of((catalog, owners): (&TenantCatalog, &CapOwners), profile: &Profile, at: &Instant) -> Self {
        let empty = InteractionHistory::default();
        let history = profile.interactions.as_deref().unwrap_or(&empty);
        let mut exported = Exported::of(catalog, profile, history, at);

        let mut offers = BTreeSet::from_iter(exported.outcomes.keys().copied());
        offers.extend(history.cap_uses.iter().filter_map(|uses| owners.0.get(&uses.cap)));
        for &(counted, count) in &history.older {
            exported.found.summaries.push((history.older_until, Summary::Impressions(counted, count)));
            // A cap that was added later counts old impressions without a counter of its own.
            if let Counted::Offer(offer) = counted {
                offers.insert(offer);
            }
        }
        for offer in offers {
            for cap in catalog.caps(offer).iter().filter(|cap| cap.scope == CapScope::Profile) {
                exported.reconcile_cap(offer, cap);
            }
        }

        exported.reconcile_metrics();
        exported.found
    }
}

/// A number that an import will add to a series of a metric.
#[derive(Clone, Copy)]
struct Listed {
    at: Timestamp,
    number: Micros,
    record: RecordId,
}

/// A metric, the version of its definition, and a group.
type SeriesKey = (MetricKey, u32, Group);

/// The counts that an import will derive from the exported records of one profile.
struct Exported<'a> {
    catalog: &'a TenantCatalog,
    profile: &'a Profile,
    history: &'a InteractionHistory,
    at: &'a Instant,
    /// The impressions and the outcomes of each offer.
    outcomes: BTreeMap<OfferKey, Vec<(OutcomeRecord, RecordId)>>,
    occurrences: BTreeMap<SeriesKey, Vec<Listed>>,
    /// The numbers that no tally has settled, other than those of orders. A receipt outlasts its record.
    unsettled: BTreeMap<SeriesKey, Vec<Micros>>,
    /// Each order as an import will store it, with the units that it has here.
    orders: BTreeMap<u64, OrderFacts>,
    found: Reconciliation,
}

impl<'a> Exported<'a> {
    fn of(catalog: &'a TenantCatalog, profile: &'a Profile, history: &'a InteractionHistory, at: &'a Instant) -> Self {
        let mut exported = Exported {
            catalog,
            profile,
            history,
            at,
            outcomes: BTreeMap::new(),
            occurrences: BTreeMap::new(),
            unsettled: BTreeMap::new(),
            orders: BTreeMap::new(),
            found: Reconciliation::default(),
        };

        let recent = history.offers.all_outcomes();
        for (feed, _) in history.receipts.occurrences().chain(recent.flat_map(OutcomeFact::occurrences)) {
            exported.unsettled.entry((feed.metric, feed.generation, feed.group)).or_default().push(feed.number);
        }

        for (index, (seen, value)) in profile.exposures.iter().zip(history.values_of(&profile.exposures)).enumerate() {
            let impression = OutcomeRecord::new(seen.at(), seen.into(), IMPRESSION);
            exported.add_outcome(RecordId::Impression(index), impression, value);
        }
        for (index, outcome) in history.outcomes.iter().enumerate().filter(|(_, outcome)| outcome.is_exported()) {
            exported.add_outcome(RecordId::Outcome(index), *outcome, outcome.value.map(|amount| amount.value));
        }
        for (index, event) in history.events.iter().enumerate() {
            let feeds = exported.feeds_of_event(&event.body, event.body.amount.map(|amount| amount.value));
            exported.list(RecordId::Event(index), feeds.into_iter().map(|feed| (feed, event.at)));
        }
        history.orders.iter().for_each(|order| exported.add_order(&order));
        exported
    }

    fn list(&mut self, record: RecordId, feeds: impl IntoIterator<Item = (Feed, Timestamp)>) {
        for (feed, at) in feeds.into_iter().filter(|(feed, at)| feed.window.contains(*at, self.at.now)) {
            let listed = Listed { at, number: feed.number, record };
            self.occurrences.entry((feed.metric, feed.generation, feed.group)).or_default().push(listed);
        }
    }

    /// Returns a record's category, unless it was deleted.
    fn category(&self, stored: Option<CategoryKey>) -> Option<CategoryKey> {
        stored.filter(|key| self.catalog.categories().get(*key).is_some())
    }

    fn has_offer(&self, offer: OfferKey) -> bool {
        self.catalog.offers().get(offer).is_some()
    }

    fn feeds_of_event(&self, event: &EventBody, value: Option<Micros>) -> Vec<Feed> {
        let properties: Members = event.properties.iter().cloned().collect();
        let happening = MetricEvent {
            what: EventKind::Event(&event.name),
            value,
            offer: event.offer.filter(|offer| self.has_offer(*offer)),
            category: self.category(event.category),
            channel: event.channel,
            placement: None,
            properties: Some(&properties),
        };

        let mut feeds = Vec::new();
        feeds_of(self.catalog, &happening, Trigger::Itself, &mut feeds);
        feeds
    }

    fn feeds_of_outcome(&self, shown: Dimensions, outcome: OutcomeKey, value: Option<Micros>) -> Vec<Feed> {
        let shown = Dimensions { category: self.category(shown.category), ..shown };
        feeds_of_occurrence(self.catalog, Occurrence::new(shown, outcome, value))
    }

    fn add_outcome(&mut self, record: RecordId, outcome: OutcomeRecord, value: Option<Micros>) {
        let OutcomeRecord { offer, category, channel, placement, .. } = outcome;
        if outcome.outcome != IMPRESSION && !self.has_offer(offer) {
            return;
        }

        let shown = Dimensions { offer, category, creative: CreativeKey::NONE, channel, placement };
        let feeds = self.feeds_of_outcome(shown, outcome.outcome, value);
        self.list(record, feeds.into_iter().map(|feed| (feed, outcome.at)));
        self.outcomes.entry(offer).or_default().push((outcome, record));
    }

    /// Lists what the order counts, as far as an import derives the same from its lines.
    fn add_order(&mut self, order: &OrderFacts) {
        let now = self.at.now;
        let is_recent = |(feed, at): &(Feed, Timestamp)| feed.window.contains(*at, now);
        let mut metrics = contribution(order).metrics;
        metrics.retain(is_recent);

        let exported = order.for_export();
        let mut imported = OrderFacts { facts: exported.clone(), ..order.clone() };
        for (line, fact) in imported.facts.iter_mut().enumerate() {
            // Each redemption counts by itself, so a later one outranks none.
            let counted = if fact.is_of_code() { &[][..] } else { &metrics };
            let better = exported.iter().filter(|other| other.outranks(fact));
            let outranked = Vec::from_iter(better.flat_map(|other| &other.feeds).map(Feed::series));
            fact.feeds.retain(|feed| !outranked.contains(&feed.series()));
            self.import_fact(RecordId::Order(order.hash, line), fact, counted);
        }
        let Contribution { metrics: mut derived, outcomes, .. } = contribution(&imported);
        derived.retain(is_recent);

        let record = RecordId::Order(order.hash, 0);
        self.orders.insert(order.hash, imported);
        let differing = BTreeSet::from_iter(
            derived
                .iter()
                .filter(|own| !metrics.iter().any(|known| is_same_number(own, known)))
                .map(|(feed, _)| feed.metric),
        );
        if !differing.is_empty() {
            self.exempt(record, |from| from.metrics.extend(&differing));
        }

        self.list(record, derived.into_iter().filter(|(feed, _)| !differing.contains(&feed.metric)));
        for outcome in outcomes {
            self.outcomes.entry(outcome.offer).or_default().push((outcome, record));
        }
    }

    /// Turns a fact into the one that an import makes of its line. The line is exempt from the metrics that have not selected
    /// the fact, or that have `counted` the order for a later and more trusted report.
    fn import_fact(&mut self, record: RecordId, fact: &mut Fact, counted: &[(Feed, Timestamp)]) {
        let value = fact.message.amount.map(|amount| amount.value).or(fact.refund_id().map(|_| Micros(0)));
        let mut feeds = match fact.claim {
            Some(claim) => self.feeds_of_outcome(claim.shown, claim.outcome, value),
            None => self.feeds_of_event(&fact.event(), value),
        };
        feeds.retain(|feed| feed.window.contains(fact.at, self.at.now));

        let has_counted = |feed: &Feed| {
            let is_outranked = |(known, at): &(Feed, Timestamp)| known.series() == feed.series() && fact.at < *at;
            fact.feeds.iter().any(|own| own.series() == feed.series())
                && (fact.refund_id().is_some() || !counted.iter().any(is_outranked))
        };
        for feed in feeds.extract_if(.., |feed| !has_counted(feed)) {
            self.found.exemptions.entry(record).or_default().metrics.insert(feed.metric);
        }

        fact.source = Source::Import;
        fact.message.repeats_import = false;
        fact.feeds = feeds;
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

    /// Summarizes the uses of a cap that have no record, and exempts the records that the cap has not counted.
    fn reconcile_cap(&mut self, offer: OfferKey, cap: &CapDefinition) {
        let now = self.at.now;
        let Some(count_on) = counted_event(self.catalog, cap) else { return };
        let present = cap_window(cap.per, cap.window, &self.at.frame);
        let backfill = Backfill::of(self.catalog, offer, cap).filter(Backfill::reads_history);
        let former = self.former_period(cap.cap, present);
        // The importer has no propositions, and reads its history for a calendar cap only if customers have their own zones.
        let has_zones = self.catalog.settings().customer_time_zone_attribute.is_some();
        let is_left_to_importer = former.is_some() && has_zones && count_on != CountEvent::Decision;
        let backfill = backfill.filter(|_| !is_left_to_importer);

        // Otherwise one counter must hold the uses of both periods.
        let has_present_uses = backfill.is_some_and(|backfill| backfill.has_history(self.profile, present, now));
        let period = former.map(|(counted, present)| if has_present_uses { counted.with(&present) } else { counted });
        let window = period.map_or(present, Window::Calendar);

        // An import takes each impression for a decision too.
        let counted = if let CountEvent::Outcome(outcome) = count_on { outcome } else { IMPRESSION };
        let is_counted = |(outcome, _): &&(OutcomeRecord, RecordId)| {
            outcome.outcome == counted
                && cap.placement.is_none_or(|only| only == outcome.placement)
                && !outcome.withheld
                && !(outcome.refunded && cap.return_on_refund)
        };
        let is_recent = |at| window.contains(at, now) || present.contains(at, now);
        let time_of = |&(outcome, record): &(OutcomeRecord, RecordId)| match record {
            RecordId::Order(hash, _) => Some((self.orders[&hash].time_in_cap(&outcome, cap.cap, is_recent)?, record)),
            RecordId::Impression(_) | RecordId::Outcome(_) | RecordId::Event(_) | RecordId::Summary(_) => {
                is_recent(outcome.at).then_some((outcome.at, record))
            }
        };
        let listed = self.outcomes.get(&offer).into_iter().flatten().filter(is_counted);
        let mut listed = Vec::from_iter(listed.filter_map(time_of));
        listed.sort_dyn_by_key(|listed| *listed);

        let mut in_period = Vec::from_iter(listed.iter().map(|(_, record)| *record));
        listed.retain(|(at, _)| window.contains(*at, now));

        let mut missing = Vec::new();
        if let [CapUse { used: Used::Rolling(times), .. }, ..] = self.history.cap_uses.of(cap.cap) {
            let recent = times.iter().copied().filter(|at| window.contains(*at, now));
            missing.extend(match_uses(recent, &mut listed).into_iter().map(|at| (at, 1)));
            listed.retain(|_| backfill.is_none());
        } else {
            // The totals of old impressions all have one time, which is right only for a lifetime.
            let confirmed = self.profile.cap_confirmed(cap.cap, window, now);
            let total = backfill.map_or(confirmed, |backfill| backfill.total(self.profile, present, now));
            let used = if window == Window::Lifetime || count_on == CountEvent::Decision { total } else { confirmed };
            let unlisted = u32::try_from(used.saturating_sub(listed.len() as u64)).unwrap_or(u32::MAX);
            missing.extend((unlisted > 0).then_some((self.start_of(window), unlisted)));
            listed.truncate(listed.len().saturating_sub(total as usize));
        }

        for (at, count) in missing {
            in_period.push(RecordId::Summary(self.found.summaries.len()));
            self.found.summaries.push((at, Summary::CapUses(offer, cap.cap, count)));
        }
        for (_, record) in listed {
            self.exempt(record, |from| _ = from.caps.insert((offer, cap.cap)));
        }

        let Some(period) = period else { return };
        for record in in_period {
            self.exempt(record, |from| _ = from.periods.insert((offer, cap.cap), period));
        }
    }

    /// Returns the running period of a calendar cap's counter and the `present` one, if a change of time zone has set them apart.
    fn former_period(&self, cap: CapKey, present: Window) -> Option<(Span, Span)> {
        let [CapUse { used: Used::Calendar(counted, _), .. }, ..] = *self.history.cap_uses.of(cap) else { return None };
        let Window::Calendar(present) = present else { return None };
        (counted != present && counted.contains(self.at.now)).then_some((counted, present))
    }

    /// Changes the exemptions of a record, or of all lines of its order.
    fn exempt(&mut self, record: RecordId, change: impl Fn(&mut Exemptions)) {
        let records = match record {
            RecordId::Order(hash, _) => {
                Vec::from_iter((0..self.orders[&hash].facts.len()).map(|line| RecordId::Order(hash, line)))
            }
            RecordId::Impression(_) | RecordId::Outcome(_) | RecordId::Event(_) | RecordId::Summary(_) => vec![record],
        };
        records.into_iter().for_each(|record| change(self.found.exemptions.entry(record).or_default()));
    }

    /// Summarizes the numbers of the metrics that have no record, and exempts the records that a metric has not counted.
    fn reconcile_metrics(&mut self) {
        // An exemption covers all groups of a metric, so the other groups of an exempt order must be compared again.
        loop {
            let mut surplus = self.occurrences.clone();
            let mut summaries = Vec::new();
            for series in self.history.metrics.series() {
                let missing = self.match_series(series, &mut surplus);
                let summary = |(at, tally)| (at, Summary::Metric(series.metric, series.group.clone(), tally));
                summaries.extend(missing.into_iter().map(summary));
            }

            let exempt =
                surplus.iter().flat_map(|((metric, ..), listed)| listed.iter().map(|one| (*metric, one.record)));
            let exempt = BTreeSet::from_iter(exempt);
            if exempt.is_empty() {
                return self.found.summaries.extend(summaries);
            }

            for &(metric, record) in &exempt {
                self.exempt(record, |from| _ = from.metrics.insert(metric));
            }
            for ((metric, ..), listed) in &mut self.occurrences {
                listed.retain(|one| !exempt.contains(&(*metric, one.record)));
            }
        }
    }

    /// Removes the numbers that a series has counted from `occurrences`, and returns the series' other numbers.
    fn match_series(
        &self,
        series: &Series,
        occurrences: &mut BTreeMap<SeriesKey, Vec<Listed>>,
    ) -> Vec<(Timestamp, Tally)> {
        let metric = self.catalog.metrics().get(series.metric).map(|row| &row.body);
        let Some(metric) = metric.filter(|metric| metric.is_counting() && metric.generation == series.generation)
        else {
            return Vec::new();
        };
        let window = metric.kept_window();

        let key = (series.metric, series.generation, series.group.clone());
        let unsettled = self.unsettled.get(&key).map_or(&[][..], Vec::as_slice);
        let listed = occurrences.entry(key).or_default();
        match &series.kept {
            Kept::Recent(recent) => {
                match_numbers(recent.tallies().filter(|(at, _)| window.contains(*at, self.at.now)), listed)
            }
            Kept::Ever(total) => {
                let numbers = take_fitting(total, listed);
                Vec::from_iter(remainder(total, &numbers, unsettled).map(|tally| (self.start_of(window), tally)))
            }
        }
    }
}

impl Fact {
    /// Returns true if a metric that selects both reports counts only this one.
    fn outranks(&self, other: &Fact) -> bool {
        let are_reports = [self, other].iter().all(|fact| fact.refund_id().is_none() && !fact.is_of_code());
        are_reports && self.source > other.source && self.is_outcome()
    }
}

impl OrderFacts {
    /// Returns the time at which `cap` counts an outcome of this order; `None` if none of its lines is recent enough for that.
    /// The unit can have a slightly different time than the lines. It must stay with them, so that a refund returns it.
    fn time_in_cap(
        &self,
        outcome: &OutcomeRecord,
        cap: CapKey,
        is_recent: impl Fn(Timestamp) -> bool,
    ) -> Option<Timestamp> {
        let own = Some(outcome.at).filter(|at| is_recent(*at));
        if self.has_several_redemptions() {
            return own;
        }

        let is_same = |claim: Claim| claim.subject() == (outcome.offer, outcome.outcome) && !claim.is_withheld();
        let mut times = self.reports().filter(|report| report.claim.is_some_and(is_same)).map(|report| report.at);
        let of_line = own.or_else(|| times.find(|at| is_recent(*at)))?;

        let unit = self.units.iter().find(|unit| unit.cap == cap && unit.state == UnitState::Taken);
        Some(unit.map(|unit| unit.at).filter(|at| is_recent(*at)).unwrap_or(of_line))
    }
}

fn is_same_number((feed, at): &(Feed, Timestamp), (other, other_at): &(Feed, Timestamp)) -> bool {
    (feed.series(), feed.number, at) == (other.series(), other.number, other_at)
}

/// Removes from `listed` the most numbers that can be part of `total`, and returns them. Orders come first, because their
/// facts show that they count. Of the other records, a metric is most likely to lack the oldest.
fn take_fitting(total: &Tally, listed: &mut Vec<Listed>) -> Vec<Micros> {
    listed.sort_dyn_by_key(|listed| (!matches!(listed.record, RecordId::Order(..)), Reverse(listed.at)));
    let is_in_range = |listed: &mut Listed| (total.least..=total.most).contains(&listed.number);
    let mut fitting = Vec::from_iter(listed.extract_if(.., is_in_range).take(total.count as usize));

    // If these are not the numbers that the metric has counted, a summary must have room for the difference and both extremes.
    let tally = fitting.iter().map(|listed| Tally::of(listed.number)).reduce(Tally::with);
    if tally != Some(Tally { settled: None, ..*total }) && !tally.is_some_and(|tally| leaves_one_number(total, tally)) {
        let room = (total.count as usize).saturating_sub(2);
        listed.extend(fitting.drain(room.min(fitting.len())..));
    }
    fitting.into_iter().map(|listed| listed.number).collect()
}

/// Returns true if one further number turns `part` into `total`.
fn leaves_one_number(total: &Tally, part: Tally) -> bool {
    let number = i64::try_from(total.sum - part.sum).map(Micros);
    number.is_ok_and(|number| part.with(Tally::of(number)) == Tally { settled: None, ..*total })
}

/// Removes the equal numbers from `listed` and `stored`, and returns the rest of `stored`.
fn match_numbers(
    stored: impl Iterator<Item = (Timestamp, Tally)>,
    listed: &mut Vec<Listed>,
) -> Vec<(Timestamp, Tally)> {
    let mut alike = BTreeMap::<_, Vec<Listed>>::new();
    listed.drain(..).for_each(|one| alike.entry((one.at, one.number)).or_default().push(one));

    let is_unlisted = |(at, tally): &(Timestamp, Tally)| {
        tally.count > 1 || alike.get_mut(&(*at, tally.least)).and_then(Vec::pop).is_none()
    };
    let missing = stored.filter(is_unlisted).collect();
    listed.extend(alike.into_values().flatten());
    missing
}

/// Lets each `listed` record take the latest use up to its time, and removes those that find one. Returns the other uses.
/// Both lists must be sorted.
fn match_uses(uses: impl Iterator<Item = Timestamp>, listed: &mut Vec<(Timestamp, RecordId)>) -> Vec<Timestamp> {
    let mut uses = uses.peekable();
    let mut remaining = Vec::new();
    listed.retain(|(at, _)| {
        remaining.extend(std::iter::from_fn(|| uses.next_if(|used| used <= at)));
        remaining.pop().is_none()
    });
    remaining.extend(uses);
    remaining
}

/// Returns what `total` has beside the `listed` numbers; `None` if it has no more than those.
fn remainder(total: &Tally, listed: &[Micros], unsettled: &[Micros]) -> Option<Tally> {
    let count = total.count.checked_sub(listed.len() as u64).filter(|count| *count > 0)?;
    let sum = listed.iter().fold(total.sum, |sum, number| sum.saturating_sub(number.0.into()));

    if count == 1
        && let Ok(number) = i64::try_from(sum)
    {
        return Some(Tally::of(Micros(number)));
    }

    // A listed extreme may be that of an order, which a refund can still change.
    let settled = total.settled.into_iter().flat_map(|(least, most)| [least, most]);
    let unlisted = [total.least, total.most].into_iter().filter(|extreme| !listed.contains(extreme));
    let fixed = settled.chain(unsettled.iter().copied()).chain(unlisted);

    let least = fixed.clone().min().unwrap_or(total.least);
    let most = fixed.max().unwrap_or(total.most);
    Some(Tally { count, sum, least, most, settled: None })
}
