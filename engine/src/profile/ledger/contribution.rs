//! Computes the counts of one order from its facts. Nothing here reads a catalog, a clock or a counter.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use bincode::{Decode, Encode};

use crate::catalog::outcomes::CONVERSION;
use crate::collections::SortDyn;
use crate::keys::{Micros, OutcomeKey, PlacementKey};
use crate::limits::PAGE_ORDERS_PER_DAY;
use crate::model::settings::Sentiment;
use crate::model::settings::currency::{Amount, Currency};
use crate::profile::ledger::facts::{Basis, Claim, Fact, OrderFacts, Source, largest};
use crate::profile::ledger::refunds::{Refund, distinct};
use crate::profile::records::Origin;
use crate::profile::state::OutcomeRecord;
use crate::profile::state::metrics::Feed;
use crate::profile::tallies::experiments::{EVERY_OFFER, ExperimentId, Reaction};
use crate::time::Timestamp;

/// The reason why a report or a refund does not fit the customer's orders.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode, thiserror::Error)]
pub enum OrderError {
    /// The refund has an amount, so it may be partial, but the order has no amount to compare it with.
    #[error("the order was reported without a value; to cancel the order, send a refundId and no value")]
    OrderWithoutValue,
    /// The refund is in another currency than its order.
    #[error("must be {0}, the currency of the order")]
    OtherCurrency(Currency),
    /// The offers of one order have different values.
    #[error(
        "another offer has reported this order with another value; send the order's total with each offer, or an orderId for each item"
    )]
    OtherValue,
    /// A web page tried to refund a server's order.
    #[error("names an order that a server has reported; send its refund from a server too")]
    ReportedByServer,
    /// The order has no room for the fact.
    #[error("already has 256 different reports and refunds; give each order its own id")]
    OrderFull,
    /// Web pages have reported too many orders of this profile today.
    #[error(
        "is one more than the {PAGE_ORDERS_PER_DAY} orders that pages may report for one person and day; send it from a server"
    )]
    TooManyFromPages,
    /// The order went to a customer whom the call's id no longer leads to.
    #[error(
        "names an order that is stored with a customer whom this id was merged into earlier; send it with that \
         customer's id, and not with the id of a later user of this id, for whom it would count a second time"
    )]
    Moved,
    /// The call would change the counts of an order whose facts were erased with its customer.
    #[error(
        "names an order that was erased with its customer, and can no longer be refunded or corrected; \
         the reports keep what they have counted for it, even if only a page had reported it; do not send this call \
         again"
    )]
    Erased,
    /// A merged id has no room to remember a further order.
    #[error(
        "names a new order under a merged id that already remembers 16,384 orders; \
         send it with the id of the customer that this id was merged into"
    )]
    TooManyMoved,
    /// Metrics or caps count the order without its facts, so a report may repeat it, and a refund would lower nothing.
    #[error(
        "names an order that has expired (historySeconds) or is in an imported summary, and whose counts are final; \
         give a new order another id, and see \"Expired orders\" in the reference of history for a late refund"
    )]
    Expired,
}

/// The counts of one order.
#[derive(Debug, Default)]
pub(crate) struct Contribution {
    /// The occurrences that metrics count, each with its time.
    pub(crate) metrics: Vec<(Feed, Timestamp)>,
    /// The outcomes that contact policies and later caps read.
    pub(crate) outcomes: Vec<OutcomeRecord>,
    /// The outcomes that experiments count.
    pub(crate) reactions: Vec<(ExperimentId, Reaction)>,
    /// The outcomes and refunds that reports count.
    pub(crate) lines: Vec<Line>,
    /// The units that the order needs of each cap that keeps them after a refund. Only a redemption can need several.
    pub(crate) kept_units: usize,
    /// The units that the order needs of each other profile cap.
    pub(crate) profile_units: usize,
    /// The units that the order needs of each other global cap.
    pub(crate) global_units: usize,
}

/// An outcome or a refund in the reports of one offer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Line {
    pub(crate) claim: Claim,
    /// The number of the refund, from 1; 0 for the outcome itself.
    pub(crate) refund: usize,
    pub(crate) value: Option<Amount>,
    pub(crate) client_time: Option<Timestamp>,
    pub(crate) revenue: Micros,
}

/// An order's amount, and what its refunds leave of it.
#[derive(Debug)]
pub struct Balance<'a> {
    reports: Vec<&'a Fact>,
    /// The amount before refunds, if it is above 0.
    pub amount: Option<Amount>,
    /// The amount after refunds, in the order's own currency.
    left: Micros,
    /// False if the order was refunded in full, or was not reported yet.
    stands: bool,
    /// The refunds that have lowered or canceled the order, oldest first.
    pub(crate) deductions: Vec<Deduction<'a>>,
    /// The refunds that fit the order, also those that found nothing left.
    refunds: Vec<Refund<'a>>,
}

/// The effect of one refund.
#[derive(Debug)]
pub(crate) struct Deduction<'a> {
    pub(crate) refund: &'a Fact,
    /// The negative amount that was refunded.
    amount: Amount,
    /// True if the refund asked for more than was left.
    pub(crate) exceeds_order: bool,
}

impl OrderFacts {
    /// Returns the order's amount and refunds, from all of its facts.
    pub fn balance(&self) -> Balance<'_> {
        Balance::of(self.facts.iter().filter(|fact| !self.hides(fact)))
    }

    /// Removes an earlier version of `refund` that has turned out not to fit the order, so that its sender can correct it.
    pub(crate) fn forget_misfit(&mut self, refund: &Fact) {
        let Some(id) = refund.refund_id() else { return };
        let is_misfit = |known: &Fact| {
            known.refund_id() == Some(id) && known.source == refund.source && self.balance().rejects(known)
        };
        if let Some(place) = self.facts.iter().position(is_misfit) {
            self.facts.remove(place);
        }
    }

    /// Gives a live report the converted value of the imported one that it repeats, so that a new rate does not change the order.
    pub(crate) fn at_imported_rate(&self, mut report: Fact) -> Fact {
        let Some(sent) = report.message.amount.filter(|_| !report.is_line()) else { return report };
        let mut imported = self.reports().filter(|known| known.is_line()).filter_map(|known| known.message.amount);
        if let Some(known) = imported.find(|known| (known.original, known.currency) == (sent.original, sent.currency)) {
            report.message.amount = Some(known);
            report.feeds.iter_mut().filter(|feed| feed.is_value).for_each(|feed| feed.number = known.value);
        }
        report
    }

    /// Returns the reports and refunds from which an import, which trusts all of its lines alike, gets the same counts.
    pub fn for_export(&self) -> Vec<Fact> {
        if self.is_redemption() && self.reports().next().is_some() {
            return self.redemptions().iter().flat_map(|facts| redemption_for_export(facts)).collect();
        }
        self.with_repeats_applied().purchase_for_export()
    }

    fn purchase_for_export(&self) -> Vec<Fact> {
        let balance = self.balance();
        let is_outranked = |fact: &Fact| {
            let mut better = self.facts.iter().filter(|other| other.source > fact.source);
            better.any(|other| match fact.refund_id() {
                Some(id) => other.refund_id() == Some(id),
                None => {
                    let has_amount = other.message.amount.is_some() || fact.message.amount.is_none();
                    other.refund_id().is_none() && other.way() == fact.way() && has_amount
                }
            })
        };

        let is_ignored = |fact: &Fact| {
            fact.refund_id().is_some() && (balance.rejects(fact) || fact.source.is_page() && balance.reports.is_empty())
        };

        // A live report may lack a property by which a metric has selected the line.
        let has_own_series = |fact: &Fact| {
            let better = self.reports().filter(|other| other.source > fact.source).flat_map(|other| &other.feeds);
            let series = Vec::from_iter(better.map(Feed::series));
            let is_counted = fact.is_line() && fact.refund_id().is_none() && !balance.is_overruled(fact);
            is_counted && fact.feeds.iter().any(|feed| !series.contains(&feed.series()))
        };

        let mut facts = self.facts.clone();
        facts
            .retain(|fact| (!is_outranked(fact) || has_own_series(fact)) && !is_ignored(fact) && !fact.message.is_copy);
        facts.iter_mut().for_each(|fact| fact.message.reported_by = self.reporter_of(fact));

        for fact in facts.iter_mut().filter(|fact| fact.follows_order()) {
            fact.message.amount = balance.amount.or(fact.message.amount);
        }

        let total = balance.amount.unwrap_or_default();
        for amount in
            facts.iter_mut().filter(|fact| !fact.has_own_value()).filter_map(|fact| fact.message.amount.as_mut())
        {
            if amount.value > total.value {
                *amount = total;
            } else if amount.value.0 > 0 && amount.currency != total.currency {
                // An import takes the order's currency from the earliest line.
                *amount =
                    Amount { value: amount.value, original: total.original.share(amount.value, total.value), ..total };
            }
        }
        facts
    }
}

/// Returns the most trusted report among the facts of one redemption, and its first refund.
fn redemption_for_export(facts: &[&Fact]) -> Vec<Fact> {
    let reports = facts.iter().filter(|fact| fact.refund_id().is_none());
    let Some(&report) = reports.min_by_key(|report| std::cmp::Reverse(report.source)) else { return Vec::new() };

    let mut refund = facts.iter().copied().find(|fact| fact.refund_id().is_some()).cloned();
    if let Some(refund) = &mut refund {
        refund.message.redeemer = report.message.redeemer;
        refund.message.amount = None;
    }
    [report.clone()].into_iter().chain(refund).collect()
}

/// Returns what the facts of an order count. Budgets, reports and experiments see only its live facts.
pub(crate) fn contribution(order: &OrderFacts) -> Contribution {
    let mut counts = Contribution::default();
    if order.facts.is_empty() {
        return counts;
    }
    if !order.is_redemption() {
        counts.add_purchase(order.with_repeats_applied().facts.iter(), &order.experiments, order.origin);
        if order.has_earned_elsewhere {
            counts.lines.iter_mut().for_each(|line| line.revenue = Micros(0));
            counts.reactions.iter_mut().for_each(|(_, reaction)| reaction.value = Micros(0));
        }
        return counts;
    }

    // Each redemption was a discount of its own.
    for facts in order.redemptions() {
        counts.add_purchase(facts.iter().copied(), &[], order.origin);
    }
    counts
}

impl Fact {
    /// Returns true if the two reports name different offers, places or values of a property.
    fn contradicts(&self, other: &Fact) -> bool {
        fn differ<T: PartialEq>(own: Option<T>, other: Option<T>) -> bool {
            own.zip(other).is_some_and(|(own, other)| own != other)
        }

        let [own, rival] = [self, other].map(Fact::event);
        let placement =
            |of: &Fact| of.claim.map(|claim| claim.shown.placement).filter(|key| *key != PlacementKey::NONE);

        let other_value = |name| rival.properties.iter().find(|(known, _)| known == name).map(|(_, value)| value);

        differ(own.offer, rival.offer)
            || differ(own.channel, rival.channel)
            || differ(placement(self), placement(other))
            || differ(own.category, rival.category)
            || own.properties.iter().any(|(name, value)| differ(Some(value), other_value(name)))
    }
}

impl Contribution {
    fn add_purchase<'a>(
        &mut self,
        facts: impl Iterator<Item = &'a Fact> + Clone,
        experiments: &[ExperimentId],
        origin: Origin,
    ) {
        let all = Balance::of(facts.clone());
        self.metrics.extend(all.metrics());
        self.outcomes.extend(all.outcomes());
        self.kept_units += 1;
        self.profile_units += usize::from(all.stands);

        let live = Balance::of(facts.filter(|fact| fact.is_live()));
        self.lines.extend(live.lines());
        self.global_units += usize::from(live.stands);
        for reaction in live.reactions(origin) {
            self.reactions.extend(experiments.iter().map(|experiment| (*experiment, reaction)));
        }
    }
}

/// Returns the reports that no more trusted one outranks. An event that only mentions its order, as one about shipping does,
/// outranks only its own type, and such events from pages.
fn most_trusted<'a>(mut reports: Vec<&'a Fact>) -> Vec<&'a Fact> {
    let of_all = reports.iter().map(|report| report.source).max();
    let of_outcomes = reports.iter().filter(|report| report.is_outcome()).map(|report| report.source).max();
    let mut by_type: BTreeMap<&'a str, Source> = BTreeMap::new();
    for &report in &reports {
        let best = by_type.entry(report.message.name.as_str()).or_insert(report.source);
        *best = report.source.max(*best);
    }

    reports.retain(|report| {
        let needed = if report.source.is_page() && !report.is_outcome() { of_all } else { of_outcomes };
        Some(report.source) >= needed && by_type.get(report.message.name.as_str()) == Some(&report.source)
    });
    reports
}

/// Returns the largest amount of the most trusted reports that have one, if it is above 0.
fn trusted_amount<'a>(reports: impl Iterator<Item = &'a Fact>) -> Option<Amount> {
    let mut trusted = most_trusted(reports.filter(|report| report.message.amount.is_some()).collect());

    // The first amount sets the currency, which a page must not choose for a server, nor a default for a given one.
    trusted.sort_dyn_by_key(|of| (of.source.is_page(), of.message.lacks_currency, of.message.repeats_import));
    largest(trusted.iter().filter_map(|report| report.message.amount)).filter(|amount| amount.original.0 > 0)
}

impl<'a> Balance<'a> {
    fn of(facts: impl Iterator<Item = &'a Fact>) -> Self {
        let (refunds, reports): (Vec<&Fact>, Vec<&Fact>) = facts.partition(|fact| fact.message.refund.is_some());

        // The value of another event may be a cart's, or a number of points. It stands in until a server reports the purchase.
        let purchases = reports.iter().copied().filter(|report| report.is_outcome() && !report.source.is_page());
        let amount = trusted_amount(purchases).or_else(|| trusted_amount(reports.iter().copied()));

        let left = amount.unwrap_or_default().original;
        let mut balance =
            Balance { stands: !reports.is_empty(), reports, amount, left, deductions: Vec::new(), refunds: Vec::new() };
        balance.deduct(&refunds);
        balance
    }

    /// Subtracts the refunds that fit the order, each once.
    fn deduct(&mut self, reports: &[&'a Fact]) {
        let is_outranked = |refund: &Fact| {
            reports.iter().any(|other| other.source > refund.source && other.refund_id() == refund.refund_id())
        };
        let mut standing = reports.to_vec();
        standing.retain(|refund| !refund.message.is_copy && !is_outranked(refund));

        // A refund takes the turn of the line that it outranks, which decides how much it finds left.
        standing.sort_dyn_by_key(|refund| {
            let line = reports.iter().find(|known| known.is_line() && known.refund_id() == refund.refund_id());
            line.map_or(refund.at, |line| line.at.min(refund.at))
        });
        let fitting = standing.into_iter().filter_map(|refund| Some((self.requested(refund).ok()?, refund)));

        // A metric may count the type of an event such as `refund`.
        let has_own_type =
            |refund: &Fact| refund.claim.is_none() && self.reports.iter().all(|report| report.way() != refund.way());
        let refunds = distinct(fitting, has_own_type);

        let total = self.amount.unwrap_or_default();
        for refund in &refunds {
            let Some(asked) = self.requested(refund.reports[0]).ok().filter(|_| self.stands) else { break };
            let left = Micros((self.left.0 - asked.0).max(0));
            if left == self.left && left.0 > 0 {
                continue;
            }

            let value = Micros(total.value.share(left, total.original).0 - self.net(total.value).0);
            let amount = Amount { value, original: Micros(left.0 - self.left.0), ..total };
            self.deductions.push(Deduction { refund: refund.reports[0], amount, exceeds_order: asked > self.left });
            self.left = left;
            self.stands = left.0 > 0;
        }
        self.refunds = refunds;
    }

    /// Returns true if a server or an import has reported the order. Anybody may have invented the other orders.
    pub(crate) fn is_confirmed(&self) -> bool {
        self.reports.iter().any(|report| !report.source.is_page())
    }

    /// Returns true if `refund` does not fit the order as a server or an import has reported it.
    fn rejects(&self, refund: &Fact) -> bool {
        self.is_confirmed() && self.requested(refund).is_err()
    }

    /// Returns true if the refunds leave as much of the order as they do in `other`.
    pub(crate) fn has_same_rest(&self, other: &Balance<'_>) -> bool {
        (self.left, self.stands) == (other.left, other.stands)
    }

    /// Returns true if `refund` has lowered or canceled the order.
    pub fn counts(&self, refund: &Fact) -> bool {
        self.deductions.iter().any(|deduction| deduction.refund == refund)
    }

    /// Returns the amount that a refund asks for, 0 or more, in the order's own currency.
    pub(crate) fn requested(&self, refund: &Fact) -> Result<Micros, OrderError> {
        if refund.source.is_page() && self.is_confirmed() {
            return Err(OrderError::ReportedByServer);
        }

        // A redemption cannot be refunded in part.
        let Some(refund) = refund.message.amount.filter(|_| !refund.is_of_code()) else { return Ok(self.left) };
        let order = self.amount.ok_or(OrderError::OrderWithoutValue)?;
        match (order.currency, refund.currency) {
            (Some(own), Some(other)) if own != other => Err(OrderError::OtherCurrency(own)),
            // An order without a currency is in the reporting currency.
            (None, _) => Ok(Micros(refund.value.0.saturating_abs())),
            (Some(_), _) => Ok(Micros(refund.original.0.saturating_abs())),
        }
    }

    /// Returns the revenue before refunds. An event with the value of the cart does not raise what the outcomes say.
    fn revenue(&self) -> Micros {
        let total = self.amount.unwrap_or_default().value;
        let outcomes = self.reports.iter().copied().filter(|report| report.is_outcome());
        let is_confirmed = self.is_confirmed();
        let trusted = outcomes.filter(|report| !(is_confirmed && report.source.is_page()));

        // A server's purchase is in the server's rows, from which an admin could not drop a page's value.
        let is_servers = is_confirmed && trusted.clone().next().is_some();
        let has_only_page_values =
            self.reports.iter().all(|report| report.source.is_page() || report.message.amount.is_none());
        if is_servers && has_only_page_values {
            return Micros(0);
        }
        trusted_amount(trusted).map_or(total, |amount| amount.value.min(total))
    }

    /// Returns `value`, at most the order's, scaled by the share of the order that was not refunded.
    fn net(&self, value: Micros) -> Micros {
        self.scaled(value.min(self.amount.unwrap_or_default().value))
    }

    /// Returns `value`, scaled by the share of the order that was not refunded.
    fn scaled(&self, value: Micros) -> Micros {
        self.amount.map_or(value, |total| value.share(self.left, total.original))
    }

    /// Returns the refunds that are also events or outcomes of a type of their own, such as `refund`.
    fn own_occurrences(&self) -> impl Iterator<Item = &Deduction<'a>> {
        self.deductions.iter().filter(|deduction| {
            let message = &deduction.refund.message;
            !message.is_positive && self.reports.iter().all(|report| report.message.name != message.name)
        })
    }

    /// Returns true if a more trusted source has reported the order in the same way, but only with other details.
    fn is_overruled(&self, report: &Fact) -> bool {
        let mut better =
            self.reports.iter().filter(|other| other.source > report.source && other.way() == report.way()).peekable();
        better.peek().is_some() && better.all(|other| other.contradicts(report))
    }

    /// Each group of a metric counts a standing order once: at the earliest time and with the largest number of the
    /// most trusted reports that it selects.
    fn metrics(&self) -> Vec<(Feed, Timestamp)> {
        let mut selected: BTreeMap<_, Vec<&Fact>> = BTreeMap::new();
        for &report in self.reports.iter().filter(|report| !self.is_overruled(report)) {
            for feed in &report.feeds {
                selected.entry(feed.series()).or_default().push(report);
            }
        }

        let mut counted = Vec::new();
        for (series, reports) in selected.iter().filter(|_| self.stands) {
            let trusted = most_trusted(reports.clone());
            let feeds = trusted.iter().flat_map(|report| report.feeds.iter().map(move |feed| (*report, feed)));
            let numbers =
                feeds.filter(|(_, feed)| feed.series() == *series).map(|(report, feed)| match feed.is_value {
                    true if report.has_own_value() => (self.scaled(feed.number), feed),
                    true => (self.net(feed.number), feed),
                    false => (self.net_property(feed), feed),
                });

            let largest = numbers.max_by_key(|(number, _)| *number);
            let Some((report, (number, feed))) = trusted.first().zip(largest) else { continue };
            counted.push((Feed { number, ..feed.clone() }, report.at));
        }

        for Deduction { refund, amount, .. } in self.own_occurrences() {
            for feed in refund.feeds.iter().filter(|feed| selected.keys().all(|(metric, ..)| *metric != feed.metric)) {
                let number = if feed.is_value { amount.value } else { feed.number };
                counted.push((Feed { number, ..feed.clone() }, refund.at));
            }
        }
        counted
    }

    /// Returns the number of a property, lowered by the refunds' own negative numbers for it.
    fn net_property(&self, feed: &Feed) -> Micros {
        let of_refunds = self.deductions.iter().flat_map(|deduction| &deduction.refund.feeds);
        let changes = of_refunds.filter(|own| own.series() == feed.series()).map(|own| own.number.0.min(0));
        Micros(changes.fold(feed.number.0, i64::saturating_add).max(feed.number.0.min(0)))
    }

    /// Returns one report for each offer and outcome type, oldest first. A claim that counts outranks the others.
    fn claims(&self) -> Vec<(&'a Fact, Claim)> {
        let rank = |claim: &Claim| (claim.is_withheld(), claim.uncounted.is_some());
        let mut claims: Vec<(&Fact, Claim)> = Vec::new();
        for &report in &self.reports {
            let Some(claim) = report.claim else { continue };
            match claims.iter_mut().find(|(_, known)| known.subject() == claim.subject()) {
                Some(known) if rank(&claim) < rank(&known.1) => *known = (report, claim),
                Some(_) => {}
                None => claims.push((report, claim)),
            }
        }
        claims
    }

    fn outcomes(&self) -> Vec<OutcomeRecord> {
        let record = |fact: &Fact, claim: Claim| OutcomeRecord {
            client_lag_ms: claim.client_time.map_or(0, |sent_at| fact.at.since_ms(sent_at)),
            over_cap: claim.is_over_cap,
            repeat: claim.is_repeat(),
            has_order: true,
            withheld: claim.is_withheld(),
            ..OutcomeRecord::new(fact.at, claim.shown, claim.outcome)
        };

        let refunded = !self.stands;
        let claims = self.claims().into_iter();
        let reported = claims.map(|(report, claim)| OutcomeRecord {
            value: report.message.amount,
            refunded,
            ..record(report, claim)
        });
        let refunds = self.own_occurrences().filter_map(|own| Some(record(own.refund, own.refund.claim?)));
        reported.chain(refunds).collect()
    }

    /// Moves a claim to the most trusted source that has made it. So a server's order outlasts a page's dropped days.
    fn confirmed(&self, (report, claim): (&'a Fact, Claim)) -> (&'a Fact, Claim) {
        let is_same = |other: &Claim| other.subject() == claim.subject() && other.is_withheld() == claim.is_withheld();
        let better = self.reports.iter().filter(|other| other.source > report.source);
        let repeats = better.filter_map(|&other| Some((other, other.claim.filter(is_same)?)));

        match repeats.min_by_key(|(other, _)| Reverse(other.source)) {
            Some((other, Claim { origin, client_time, .. })) => (other, Claim { origin, client_time, ..claim }),
            None => (report, claim),
        }
    }

    /// Returns the strongest basis that any report has for a claim.
    fn basis(&self, claim: &Claim) -> Basis {
        let same =
            self.reports.iter().filter_map(|report| report.claim).filter(|other| other.subject() == claim.subject());
        same.map(|other| other.basis).fold(claim.basis, Ord::min)
    }

    /// Each claimed offer gets the outcome and its refunds. The revenue goes to the offer of the first redemption, or else
    /// to the strongest claim that came with a value. A page takes no revenue from an offer that a server claims.
    fn lines(&self) -> Vec<Line> {
        let claims: Vec<_> = self.claims().into_iter().map(|claim| self.confirmed(claim)).collect();
        let earning = claims.iter().filter(|(_, claim)| !claim.is_withheld() && claim.sentiment != Sentiment::Negative);
        let earner = earning.min_by_key(|(report, claim)| {
            let basis = self.basis(claim);
            (basis.min(Basis::Named), report.message.amount.is_none(), report.source.is_page(), basis)
        });
        let earner = earner.map(|(_, claim)| claim.subject());

        let total = self.amount.unwrap_or_default().original;
        let mut lines = Vec::new();
        for (report, claim) in claims {
            let revenue = if earner == Some(claim.subject()) { self.revenue() } else { Micros(0) };
            lines.push(Line {
                claim,
                refund: 0,
                value: report.message.amount,
                client_time: claim.client_time,
                revenue,
            });

            let claim = Claim { uncounted: claim.uncounted.filter(|_| claim.is_withheld()), ..claim };
            let mut left = total;
            for (deduction, refund) in self.deductions.iter().zip(1..) {
                let client_time = deduction.refund.claim.and_then(|own| own.client_time);
                let before = revenue.share(left, total);
                left.0 += deduction.amount.original.0;

                let revenue = Micros(revenue.share(left, total).0 - before.0);
                lines.push(Line { claim, refund, value: Some(deduction.amount), client_time, revenue });
            }
        }
        lines
    }

    /// An experiment counts the order once for each outcome type, and its revenue once. A purchase event is a conversion.
    /// The offers do not matter, because a control group cannot name them.
    fn reactions(&self, origin: Origin) -> Vec<Reaction> {
        let mut types = BTreeMap::<OutcomeKey, bool>::new();
        let mut earners = Vec::new();
        for report in self.reports.iter().filter(|report| report.is_outcome()) {
            let outcome = report.claim.map_or(CONVERSION, |claim| claim.outcome);
            let positive = report.claim.is_none_or(|claim| claim.sentiment == Sentiment::Positive);
            *types.entry(outcome).or_default() |= positive;
            earners.extend(report.message.amount.map(|_| (Reverse(positive), outcome != CONVERSION, outcome)));
        }

        let earner = earners.into_iter().min().map(|(.., outcome)| outcome);
        let net = self.net(self.revenue());
        let reaction = |(outcome, positive)| {
            let value = if earner == Some(outcome) { net } else { Micros(0) };
            Reaction { offer: EVERY_OFFER, outcome, origin, positive, times: 1, value }
        };
        types.into_iter().map(reaction).collect()
    }
}
