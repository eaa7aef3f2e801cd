//! Exact counts of a tenant's decisions by calendar day. The certificate, the forecast and the doctor read them.

use std::collections::BTreeMap;

use bincode::{Decode, Encode};
use proffer_engine::calendar::Calendar;
use proffer_engine::decide::analysis::certificate::Earnings;
use proffer_engine::keys::{FlowKey, OfferKey};
use proffer_engine::profile::command::decision::Decision;
use proffer_engine::time::{Period, Span, Timestamp};

use super::buckets::Window;
use crate::types::limits::DAYS_KEPT;

/// The decision counts of one day in the tenant's calendar.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct Day {
    /// The day's time span, from midnight to midnight.
    pub span: Span,
    /// The number of decisions in each of the day's 24 equal parts.
    pub by_hour: [u64; 24],
    /// The number of propositions of each offer.
    pub proposed: BTreeMap<OfferKey, u64>,
    /// The score sums for the pacing certificate. They are counted only while the tenant has paced caps.
    pub earnings: Earnings,
    /// For each paced offer and flow, the number and the sum of its scores before pacing, in sampled decisions.
    pub paced_scores: BTreeMap<(OfferKey, Option<FlowKey>), (u64, f64)>,
}

/// One node's daily decision counts for a tenant.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct DaysReport {
    /// The time when the node first started. The counts include no earlier decision.
    pub since: Timestamp,
    /// The days with decisions, oldest first.
    pub days: Vec<Day>,
}

impl Day {
    /// Returns a day without decisions.
    pub fn empty(span: Span) -> Self {
        Day {
            span,
            by_hour: [0; 24],
            proposed: BTreeMap::new(),
            earnings: Earnings::default(),
            paced_scores: BTreeMap::new(),
        }
    }

    /// Adds up the nodes' counts of one day. O(offers · log).
    pub fn sum(span: Span, reports: &[(u64, DaysReport)]) -> Self {
        let mut sum = Day::empty(span);
        for day in reports.iter().flat_map(|(_, report)| &report.days).filter(|day| day.span == span) {
            sum.by_hour.iter_mut().zip(day.by_hour).for_each(|(sum, count)| *sum += count);
            day.proposed.iter().for_each(|(offer, count)| *sum.proposed.entry(*offer).or_default() += count);
            sum.earnings.add(&day.earnings);
            day.paced_scores.iter().for_each(|(place, scores)| sum.add_scores(*place, *scores));
        }
        sum
    }

    /// Returns the number of decisions.
    pub fn decisions(&self) -> u64 {
        self.by_hour.iter().sum()
    }

    /// Adds `count` scores with the total `sum` to the entry of an offer and flow.
    pub(super) fn add_scores(&mut self, place: (OfferKey, Option<FlowKey>), (count, sum): (u64, f64)) {
        let known = self.paced_scores.entry(place).or_default();
        *known = (known.0 + count, known.1 + sum);
    }
}

/// One tenant's recent daily decision counts on this node.
#[derive(Default)]
pub(super) struct Days {
    /// The days, oldest first. For speed, the newest day's propositions are counted in `offers` instead.
    days: Vec<Day>,
    /// For each offer, the time of its last proposition and its number of propositions on the newest day.
    offers: BTreeMap<OfferKey, (Timestamp, u64)>,
}

impl Days {
    /// Counts a decision. `earned` is the sum of its scores, if the tenant has paced caps. O(propositions · log).
    pub(super) fn count(&mut self, calendar: &Calendar, at: Timestamp, decision: &Decision, earned: Option<f64>) {
        if self.days.last().is_none_or(|day| day.span.until <= at) {
            self.begin(calendar.span_at(Period::Day, at));
        }
        let Some(day) = self.days.last_mut() else { return };
        // A decision from just before midnight may be counted after one from the new day.
        let hour = at.since_ms(day.span.from) * 24 / day.span.until.since_ms(day.span.from);
        day.by_hour[hour.clamp(0, 23) as usize] += 1;
        earned.into_iter().for_each(|earned| day.earnings.count(earned));
        for chosen in &decision.propositions {
            let (last, count) = self.offers.entry(chosen.offer).or_insert((at, 0));
            (*last, *count) = (at.max(*last), *count + 1);
        }
    }

    #[cold]
    fn begin(&mut self, span: Span) {
        self.days = self.all();
        self.days.drain(..self.days.len().saturating_sub(DAYS_KEPT - 1));
        self.days.push(Day::empty(span));
        self.offers.retain(|_, (last, count)| {
            *count = 0;
            *last >= Window::Week.start(span.from)
        });
    }

    /// Appends a saved day.
    pub(super) fn restore_day(&mut self, day: Day) {
        self.days.push(day);
    }

    /// Restores the times of the last propositions, after all saved days.
    pub(super) fn restore_offers(&mut self, last_proposed: Vec<(OfferKey, Timestamp)>) {
        let today = |offer| self.days.last().and_then(|day| day.proposed.get(&offer)).copied().unwrap_or(0);
        self.offers = last_proposed.into_iter().map(|(offer, at)| (offer, (at, today(offer)))).collect();
    }

    /// Returns the counts of the day that contains `at`; `None` if that day is not kept.
    pub(super) fn at(&mut self, at: Timestamp) -> Option<&mut Day> {
        self.days.iter_mut().rfind(|day| day.span.contains(at))
    }

    /// Returns all days, oldest first. O(offers).
    pub(super) fn all(&self) -> Vec<Day> {
        let mut days = self.days.clone();
        if let Some(last) = days.last_mut() {
            last.proposed = self
                .offers
                .iter()
                .filter(|(_, (_, count))| *count > 0)
                .map(|(offer, (_, count))| (*offer, *count))
                .collect();
        }
        days
    }

    /// Returns the time of the last proposition of each offer in the range `offers`.
    pub(super) fn last_proposed(&self, offers: std::ops::RangeInclusive<OfferKey>) -> Vec<(OfferKey, Timestamp)> {
        self.offers.range(offers).map(|(offer, (at, _))| (*offer, *at)).collect()
    }
}
