//! The facts of one order: its reports and refunds, each with an identity, a time and a source.

use std::collections::BTreeSet;
use std::mem::discriminant;
use std::sync::Arc;

use bincode::{Decode, Encode};

use crate::budget::message::AccountId;
use crate::catalog::outcomes::REDEMPTION;
use crate::collections::SortDyn;
use crate::keys::{CapKey, CategoryKey, ChannelKey, OfferKey, OutcomeKey};
use crate::model::settings::Sentiment;
use crate::model::settings::currency::Amount;
use crate::profile::command::trust::Trust;
use crate::profile::command::{CapTake, DecisionId, Respond, TakeAccount};
use crate::profile::ledger::event_log::EventBody;
use crate::profile::records::{Dimensions, Inherited, Origin, Uncounted};
use crate::profile::state::codes::Promise;
use crate::profile::state::metrics::{Feed, Trigger};
use crate::profile::tallies::experiments::ExperimentId;
use crate::time::Timestamp;
use crate::value::Value;

/// The order id of an outcome or event, and the refund id if there is one, as sent by the caller.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct OrderReport {
    /// The `orderId` that the caller sent.
    pub id: String,
    /// Present if the call is a refund.
    pub refund: Option<RefundId>,
    /// True if the order does not name the outcome's offer, but only lists its coupon or its product.
    pub is_mention: bool,
    /// True if the value is in the reporting currency only because neither the call nor a named decision gives one.
    pub lacks_currency: bool,
}

/// The id by which a refund is deduplicated.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum RefundId {
    /// The call's `refundId`.
    Given(String),
    /// The idempotency key of a call without a `refundId`, or the `id` of such a history line.
    Key(String),
}

/// The part of a command that reports an order or a refund.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct Order {
    /// The `orderId`.
    pub id: Arc<str>,
    /// The key of the order's facts, from [`Order::hash_of`].
    pub hash: u64,
    /// The expiry time of the order's facts, if this is the first report.
    pub until: Timestamp,
    /// The report or refund, as it was sent.
    pub message: Message,
    /// The caps of the message's offer that have `returnOnRefund: false`.
    pub kept_caps: Vec<CapKey>,
    /// True if the sender's IP address had exceeded its daily limit of visitors.
    pub is_excess: bool,
    /// The code and the terms of a redemption.
    pub promise: Option<Box<Promise>>,
    /// True if the order does not name the outcome's offer, but only lists its coupon or its product.
    pub is_mention: bool,
    /// True if the sender named a decision that withheld the offer, which no merge can change.
    pub names_ghost: bool,
    /// The conversion that a redemption gives its offer, once a server reports the order.
    pub conversion: Option<Box<Candidate>>,
}

/// A claim that waits for its support: a redemption for its order, or a mention for an earlier contact with the offer.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct Candidate {
    /// The claim. It gets its day and its proposition when it is accepted.
    pub claim: Claim,
    /// The caps that count the outcome or its implied impression.
    pub caps: Vec<CapTake>,
    /// The report that the claim becomes.
    pub message: Message,
    pub(crate) kept_caps: Vec<CapKey>,
    /// The metrics that count the outcome or its implied impression.
    pub(crate) feeds: Vec<Feed>,
    /// The end of the outcome window.
    pub(crate) until: Timestamp,
}

/// The reason why an order counts for an offer, strongest first. The strongest claim gets the revenue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub enum Basis {
    /// The order redeemed the offer's code at this time.
    Redemption(Timestamp),
    /// The sender named the offer.
    Named,
    /// The order lists the offer's coupon or product, and the customer had met the offer before.
    Mention,
}

/// A report or a refund of an order, in the form that all routes translate to.
#[derive(Clone, Debug, Default, PartialEq, Encode, Decode)]
pub struct Message {
    /// The name of the outcome, or the type of the event.
    pub name: String,
    /// True if `name` is that of a positive outcome, such as `conversion`.
    pub is_positive: bool,
    /// True if the message is a purchase event, by the settings at its arrival.
    pub is_purchase: bool,
    /// True if a global holdout covered the outcome's offer at its arrival.
    pub is_under_global_holdout: bool,
    /// The offer of the outcome, or the offer that the event is about.
    pub offer: Option<OfferKey>,
    /// The category of an event's offer, at the time of the event.
    pub category: Option<CategoryKey>,
    /// The channel of an event.
    pub channel: Option<ChannelKey>,
    /// The properties of an event that a metric reads.
    pub properties: Vec<(Arc<str>, Value)>,
    /// The order's amount, or the refund's negative amount. A refund without an amount cancels the rest of the order.
    pub amount: Option<Amount>,
    /// True if the amount is in the reporting currency only by default. A report that gives a currency outranks it.
    pub lacks_currency: bool,
    /// Present if the message is a refund.
    pub refund: Option<RefundId>,
    /// Tells apart the reports of one type and offer: a hash of an event's details, or of a history line's identity.
    pub variant: u64,
    /// For a redemption and its refund: the fingerprint of the id that the shop has sent. It tells merged profiles apart.
    pub redeemer: u32,
    /// True for a refund that a merged profile has reported too. It counts nothing, but its key stays known.
    pub is_copy: bool,
    /// For an imported report: the source for which the reports of the exporting system have counted it.
    pub reported_by: Option<Source>,
    /// True for a live call about something that was imported before. Only the profile counts it.
    pub repeats_import: bool,
    /// True for a refund or a claim that was waiting at the time of its export, unless a live call has made it too.
    pub is_waiting_line: bool,
    /// True for the imported conversion of a redemption. See [`Fact::follows_order`].
    pub follows_order: bool,
    /// For a claim that was accepted as a repeat: the end of its outcome window, in case it must wait again.
    pub answerable_until: Timestamp,
}

/// The origin of a fact, in rising order of trust.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub enum Source {
    /// A web page without a customer token.
    Anonymous,
    /// A web page with a customer token.
    Token,
    /// A line of a history, or a server's repeat of one. Budgets, reports and experiments do not see it.
    Import,
    /// A call with an API key.
    Server,
}

/// A stored report or refund.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct Fact {
    /// The origin of the message.
    pub source: Source,
    /// The time at which the fact counts.
    pub at: Timestamp,
    /// The report or refund, as it was sent.
    pub message: Message,
    /// Present if the message is an outcome of an offer.
    pub claim: Option<Claim>,
    /// The metrics that select the message, each with the number that it reads.
    pub feeds: Vec<Feed>,
}

/// The attribution of an order to an offer.
#[derive(Clone, Copy, Debug, PartialEq, Encode, Decode)]
pub struct Claim {
    /// The offer, and where it was shown.
    pub shown: Dimensions,
    /// The parts of that place that come from the claim's proposition.
    pub(crate) inherited: Inherited,
    /// The source and the day of a live report.
    pub origin: Origin,
    /// The outcome type.
    pub outcome: OutcomeKey,
    /// The outcome's sentiment.
    pub sentiment: Sentiment,
    /// The reason for the claim.
    pub basis: Basis,
    /// The decision and the rank, if the outcome named or joined a proposition when it arrived.
    pub proposition: Option<(DecisionId, u16)>,
    /// The reason why reports do not count the outcome; `None` if they do.
    pub uncounted: Option<Uncounted>,
    /// True if a cap had no unit left.
    pub is_over_cap: bool,
    /// Time of the outcome by the client's clock.
    pub client_time: Option<Timestamp>,
}

/// The unit that an order needs of one cap. Whether a cap had a unit depends on other customers, so the answer is stored.
#[derive(Clone, Copy, Debug, PartialEq, Encode, Decode)]
pub(crate) struct Unit {
    pub(crate) offer: OfferKey,
    pub(crate) cap: CapKey,
    pub(crate) account: TakeAccount,
    /// The time at which the cap counts the unit.
    pub(crate) at: Timestamp,
    /// The source whose report rows show the unit's cost.
    pub(crate) source: Trust,
    /// True if the cap has `returnOnRefund: false`.
    pub(crate) is_kept: bool,
    pub(crate) state: UnitState,
}

impl Unit {
    /// Returns a unit of the planned cap that is yet to be taken, and that a refund returns.
    pub(crate) fn idle(offer: OfferKey, planned: &CapTake, at: Timestamp, source: Trust) -> Self {
        Unit { offer, cap: planned.cap, account: planned.account, at, source, is_kept: false, state: UnitState::Idle }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub(crate) enum UnitState {
    /// The cap counts the order.
    Taken,
    /// The cap had no unit left.
    Refused,
    /// The unit is taken as soon as the order stands.
    Idle,
}

/// Everything that is known about one order, about its redemption of one offer's code, or about one imported line with an `id`.
#[derive(Clone, Debug, Default, PartialEq, Encode, Decode)]
pub struct OrderFacts {
    /// The `orderId`. Empty for an imported line without one.
    pub id: String,
    /// The key of these facts, from [`Order::hash_of`].
    pub hash: u64,
    /// The time at which the facts are dropped.
    pub until: Timestamp,
    /// The reports and refunds, oldest first.
    pub facts: Vec<Fact>,
    /// The code and the terms of a redemption.
    pub promise: Option<Box<Promise>>,
    /// The time at which the order [arrived](OrderFacts::arrival). Only earlier propositions can have led to it.
    pub(crate) received_at: Option<Timestamp>,
    /// The time at which the order first got an imported redemption, or an imported outcome with [`Message::reported_by`].
    pub(crate) marked_at: Option<Timestamp>,
    /// True if the order first came live with another outcome than the one whose revenue another system had counted.
    pub(crate) has_earned_elsewhere: bool,
    /// The caller of the leading report, and the day on which it arrived.
    pub(crate) origin: Origin,
    /// True if that caller's IP address had exceeded its daily limit of visitors.
    pub(crate) is_excess: bool,
    /// The claims that do not count yet.
    pub candidates: Vec<Candidate>,
    /// The withheld claims that count if a merge shows that the customer had met their offer.
    pub(crate) withheld: Vec<Candidate>,
    /// The counted mentions that only imported contacts support. They wait again if those are removed.
    pub(crate) provisional: Vec<Candidate>,
    pub(crate) units: Vec<Unit>,
    /// The experiments whose window holds the order's time.
    pub(crate) experiments: Vec<ExperimentId>,
}

impl From<Trust> for Source {
    fn from(trust: Trust) -> Self {
        match trust {
            Trust::Key => Source::Server,
            Trust::Token(_) => Source::Token,
            Trust::Anonymous(_) => Source::Anonymous,
        }
    }
}

impl Source {
    /// Returns the name that exports show.
    pub fn as_str(self) -> &'static str {
        match self {
            Source::Anonymous => "anonymous",
            Source::Token => "token",
            Source::Import => "import",
            Source::Server => "server",
        }
    }

    /// Returns true for a web page, with or without a token.
    pub fn is_page(self) -> bool {
        self < Source::Import
    }
}

impl Message {
    /// Takes the amount of `purchase`, unless the message has its own.
    pub(crate) fn take_missing_amount(&mut self, purchase: &Message) {
        if self.amount.is_none() {
            self.amount = purchase.amount;
            self.lacks_currency = purchase.lacks_currency;
        }
    }
}

impl Order {
    /// Returns true if the command is a refund.
    pub fn is_refund(&self) -> bool {
        self.message.refund.is_some()
    }

    /// Returns the message as a fact. `feeds` may include those of an implied impression.
    pub(crate) fn fact(&self, source: Source, at: Timestamp, claim: Option<Claim>, feeds: &[Feed]) -> Fact {
        let feeds = feeds.iter().filter(|feed| feed.trigger == Trigger::Itself).cloned().collect();
        Fact { source, at, message: self.message.clone(), claim, feeds }
    }
}

impl Candidate {
    /// Returns the claim that `respond` makes about its order, on behalf of `source`.
    pub(crate) fn new(respond: &Respond, order: &Order, basis: Basis, source: Trust) -> Self {
        let mut claim = respond.claim();
        claim.basis = basis;
        claim.origin.source = source;
        claim.uncounted = respond.withheld.then_some(Uncounted::Holdout);

        Candidate {
            claim,
            caps: respond.counts.clone(),
            message: order.message.clone(),
            kept_caps: order.kept_caps.clone(),
            feeds: respond.metrics.feeds.clone(),
            until: respond.answerable_until.unwrap_or_default(),
        }
    }

    /// Returns a claim without caps and metrics. The leader plans those when the claim is accepted.
    pub(crate) fn unplanned(claim: Claim, message: Message, until: Timestamp) -> Self {
        Candidate { claim, caps: Vec::new(), message, kept_caps: Vec::new(), feeds: Vec::new(), until }
    }

    /// Returns true if the claim is that of a redemption.
    pub fn is_redemption(&self) -> bool {
        matches!(self.claim.basis, Basis::Redemption(_))
    }
}

impl Claim {
    /// Returns the claim of a counted outcome without a proposition.
    pub(crate) fn new(shown: Dimensions, outcome: OutcomeKey, sentiment: Sentiment) -> Self {
        Claim {
            shown,
            inherited: Inherited::default(),
            origin: Origin::default(),
            outcome,
            sentiment,
            basis: Basis::Named,
            proposition: None,
            uncounted: None,
            is_over_cap: false,
            client_time: None,
        }
    }

    /// Returns the offer and the outcome type. An order counts once for each such pair.
    pub(crate) fn subject(&self) -> (OfferKey, OutcomeKey) {
        (self.shown.offer, self.outcome)
    }

    /// Returns true if an earlier report has made the same claim.
    pub(crate) fn is_repeat(&self) -> bool {
        self.uncounted == Some(Uncounted::Repeat)
    }

    /// Returns true if a holdout kept the offer from the customer.
    pub fn is_withheld(&self) -> bool {
        self.uncounted == Some(Uncounted::Holdout)
    }
}

impl Fact {
    /// Returns the id of a refund; `None` for a report.
    pub fn refund_id(&self) -> Option<&str> {
        self.message.refund.as_ref().map(|(RefundId::Given(id) | RefundId::Key(id))| id.as_str())
    }

    /// Returns the time of the fact by its sender's clock.
    pub(crate) fn stated_at(&self) -> Timestamp {
        self.claim.and_then(|claim| claim.client_time).unwrap_or(self.at)
    }

    /// Returns the fact as an event. An outcome has the category and the channel of its claim.
    pub fn event(&self) -> EventBody {
        let Message { name, offer, category, channel, amount, properties, .. } = self.message.clone();
        let category = self.claim.map_or(category, |claim| claim.shown.category);
        let channel = self.claim.map(|claim| claim.shown.channel).filter(|key| *key != ChannelKey::NONE).or(channel);
        EventBody { name, offer, category, channel, amount, properties }
    }

    /// Returns true if reports, budgets and experiments see the fact.
    pub(crate) fn is_live(&self) -> bool {
        self.source != Source::Import && !self.message.repeats_import
    }

    /// Returns true for an outcome or a purchase event. Other events, such as Checkout Started, only mention their order.
    pub(crate) fn is_outcome(&self) -> bool {
        self.claim.is_some() || self.message.is_purchase
    }

    /// Returns true for a trusted event that only mentions its order. Its value can exceed the order's amount.
    pub(super) fn has_own_value(&self) -> bool {
        !self.is_outcome() && !self.source.is_page()
    }

    /// Returns the way in which the shop reported the fact: an event type, or an outcome type and its offer.
    pub(super) fn way(&self) -> (&str, Option<OfferKey>) {
        (&self.message.name, self.claim.map(|claim| claim.shown.offer))
    }

    /// Returns what makes two messages about one order the same fact.
    fn identity(&self) -> impl PartialEq {
        let report = (self.way(), self.message.variant, self.claim.is_some_and(|claim| claim.is_withheld()));
        // An imported redemption is known by its line, which can come again after a merge.
        let redeemer = (!self.is_line() || self.message.refund.is_some()).then_some(self.message.redeemer);
        // The accepted claims among repeats can wait again, one by one.
        let repeat = self.message.repeats_import.then(|| self.claim.map(|claim| discriminant(&claim.basis)));
        (self.source, repeat, redeemer, self.refund_id().ok_or(report))
    }

    /// Returns true for the conversion of a redemption, which is worth whatever its order is.
    pub fn follows_order(&self) -> bool {
        self.message.follows_order || self.claim.is_some_and(|claim| matches!(claim.basis, Basis::Redemption(_)))
    }

    /// Returns true for the redemption of a code, or its refund.
    pub(crate) fn is_of_code(&self) -> bool {
        self.claim.is_some_and(|claim| claim.outcome == REDEMPTION)
    }

    /// Adds what a repeat of this report knows: a larger amount, further metrics, and a claim that counts.
    pub(super) fn absorb(&mut self, mut repeat: Fact) {
        self.message.is_purchase |= repeat.message.is_purchase;

        let mut priced = Vec::from_iter([&self.message, &repeat.message].into_iter().filter(|of| of.amount.is_some()));
        priced.sort_dyn_by_key(|message| message.lacks_currency);
        let amount = largest(priced.iter().filter_map(|message| message.amount));
        self.message.lacks_currency = priced.first().is_some_and(|message| message.lacks_currency);
        self.message.amount = amount;

        let is_counted = |claim: Option<Claim>| claim.is_some_and(|claim| claim.uncounted.is_none());
        let basis = self.claim.iter().chain(&repeat.claim).map(|claim| claim.basis).min();
        let is_elsewhere = self.claim.zip(repeat.claim).is_some_and(|(own, other)| own.shown != other.shown);
        if is_counted(repeat.claim) && !is_counted(self.claim) {
            self.claim = repeat.claim;
            std::mem::swap(&mut self.feeds, &mut repeat.feeds);
        }
        self.claim = self.claim.zip(basis).map(|(claim, basis)| Claim { basis, ..claim });

        // An order counts in one place, so a repeat from another place selects no further metric or group.
        for feed in repeat.feeds {
            let is_same = |known: &Feed| match is_elsewhere {
                true => (known.metric, known.generation) == (feed.metric, feed.generation),
                false => known.series() == feed.series(),
            };
            match self.feeds.iter_mut().find(|known| is_same(known)) {
                Some(known) => known.number = known.number.max(feed.number),
                None => self.feeds.extend((!is_elsewhere).then_some(feed)),
            }
        }
    }
}

/// Returns the largest amount in the currency of the first one above 0, and at its exchange rate.
pub(super) fn largest(amounts: impl Iterator<Item = Amount>) -> Option<Amount> {
    amounts.reduce(|first, next| {
        if first.original.0 <= 0 {
            return next;
        }

        let is_comparable = first.currency.is_none() || next.currency.is_none() || first.currency == next.currency;
        let original = match (first.currency, next.currency) {
            (None, _) => next.value,
            (Some(_), None) => first.original.share(next.value, first.value),
            (Some(_), Some(_)) => next.original,
        };
        if !is_comparable || original <= first.original {
            return first;
        }
        Amount { value: first.value.share(original, first.original), original, ..first }
    })
}

impl OrderFacts {
    /// Returns the reports, oldest first.
    pub fn reports(&self) -> impl Iterator<Item = &Fact> {
        self.facts.iter().filter(|fact| fact.message.refund.is_none())
    }

    /// Returns the claims of the live reports.
    pub(crate) fn live_claims(&self) -> impl Iterator<Item = Claim> {
        self.reports().filter(|report| report.is_live()).filter_map(|report| report.claim)
    }

    /// Returns the earliest of the most trusted live outcomes, which sets the order's time in experiments.
    pub(crate) fn leading_report(&self) -> Option<&Fact> {
        let outcomes = self.reports().filter(|report| report.is_live() && report.is_outcome());
        outcomes.min_by_key(|report| std::cmp::Reverse(report.source))
    }

    /// Returns the earliest time that a server states for the purchase; `None` if no server has reported it.
    fn stated_by_server(&self) -> Option<Timestamp> {
        self.reports()
            .filter(|report| report.source == Source::Server && report.is_outcome())
            .map(Fact::stated_at)
            .min()
    }

    /// Returns the time at which the order has arrived, once `source` reports it at `now` for the time `stated`.
    ///
    /// That is the log time of the first live purchase or outcome. A page can announce an order id in advance, so its report
    /// dates the order back no further than the first server does. An exported order keeps the time of its purchase.
    pub(crate) fn arrival(&self, source: Source, stated: Timestamp, now: Timestamp) -> Timestamp {
        match self.received_at {
            Some(of_page) if source == Source::Server && self.stated_by_server().is_none() => {
                of_page.max(stated.min(now))
            }
            Some(known) => known,
            None => self.exported_purchase().map_or(now, |purchase| purchase.at),
        }
    }

    /// Returns the arrival of an order of which another profile has the version `other`.
    pub(crate) fn common_arrival(&self, other: &OrderFacts) -> Option<Timestamp> {
        let earliest = self.received_at.into_iter().chain(other.received_at).min();
        let of_server = |order: &OrderFacts| order.stated_by_server().zip(order.received_at);
        match (of_server(self), of_server(other)) {
            (Some((stated, received)), None) | (None, Some((stated, received))) => {
                earliest.max(Some(stated.min(received)))
            }
            (Some(_), Some(_)) | (None, None) => earliest,
        }
    }

    /// Returns true if these are the facts of a code's redemption.
    pub fn is_redemption(&self) -> bool {
        self.facts.iter().any(Fact::is_of_code)
    }

    /// Returns the facts of each redemption: what any source has reported of one redeemer, with its refunds. O(facts²).
    pub(crate) fn redemptions(&self) -> Vec<Vec<&Fact>> {
        let facts = Vec::from_iter(self.facts.iter().filter(|fact| !self.hides(fact)));
        let reports = || facts.iter().copied().filter(|fact| fact.refund_id().is_none());
        let redeemers = BTreeSet::from_iter(reports().map(|report| report.message.redeemer));
        let undoes = |refund: &Fact, report: &Fact| match (refund.is_live(), report.is_live()) {
            (true, true) => false,
            // A corrected line can have another id of the customer.
            (true, false) => report.is_line() && refund.message.variant == report.message.variant,
            // A file can have the refund under another id than the redemption.
            (false, _) if redeemers.contains(&refund.message.redeemer) => false,
            (false, is_live) => !is_live || !self.was_imported_before(Some(report.at)),
        };

        let facts_of = |&redeemer: &u32| {
            let reports = Vec::from_iter(reports().filter(|report| report.message.redeemer == redeemer));
            let is_refund = |fact: &Fact| fact.refund_id().is_some() && reports.iter().any(|own| undoes(fact, own));
            facts.iter().copied().filter(|fact| fact.message.redeemer == redeemer || is_refund(fact)).collect()
        };
        redeemers.iter().map(facts_of).collect()
    }

    /// Returns true if ids that are now merged have each redeemed the code for the order.
    pub fn has_several_redemptions(&self) -> bool {
        self.is_redemption() && self.redemptions().len() > 1
    }

    /// Returns the reports of the redemptions that were not refunded.
    pub(crate) fn standing_redemptions(&self) -> Vec<&Fact> {
        let stands = |facts: &Vec<&Fact>| facts.iter().all(|fact| fact.refund_id().is_none());
        self.redemptions().into_iter().filter(stands).flatten().collect()
    }

    /// Returns true if each redemption of the code was refunded.
    pub(crate) fn is_undone(&self) -> bool {
        self.standing_redemptions().is_empty()
    }

    /// Returns true if reports and budgets still count a redemption. They see no imported refund.
    pub(crate) fn has_live_redemption(&self) -> bool {
        self.redemptions().into_iter().any(|mut facts| {
            facts.retain(|fact| fact.is_live());
            !facts.is_empty() && facts.iter().all(|fact| fact.refund_id().is_none())
        })
    }

    /// Returns the accounts of the global caps that the order has a unit of, or may need one of.
    pub fn accounts(&self) -> impl Iterator<Item = AccountId> {
        self.units.iter().filter_map(|unit| match unit.account {
            TakeAccount::Global { account, .. } => Some(account),
            TakeAccount::Profile { .. } => None,
        })
    }

    /// Adds a candidate, in place of an earlier plan for it.
    pub(crate) fn add_candidate(&mut self, mut candidate: Candidate) {
        let identity = |of: &Candidate| (of.claim.subject(), of.claim.origin.source, of.is_redemption());
        match self.candidates.iter_mut().find(|known| identity(known) == identity(&candidate)) {
            Some(known) => {
                candidate.claim.basis = candidate.claim.basis.min(known.claim.basis);
                candidate.message.is_waiting_line &= known.message.is_waiting_line;
                *known = candidate;
            }
            None => self.candidates.push(candidate),
        }
        self.candidates.sort_dyn_by_key(|candidate| candidate.claim.basis);
    }

    /// Keeps the plan of a withheld claim, unless the order has it.
    pub(crate) fn add_withheld(&mut self, candidate: Candidate) {
        let identity = |of: &Candidate| (of.claim.subject(), of.claim.origin.source, of.is_redemption());
        if self.withheld.iter().all(|known| identity(known) != identity(&candidate)) {
            self.withheld.push(candidate);
        }
    }

    /// Gives the basis of `claim` to the live claims on the same offer and outcome, if it is stronger. Returns one of them.
    pub(crate) fn strengthen_claim(&mut self, claim: &Claim) -> Option<Claim> {
        let reports = self.facts.iter_mut().filter(|fact| fact.is_live() && fact.message.refund.is_none());
        for known in reports.filter_map(|report| report.claim.as_mut()) {
            if known.subject() == claim.subject() {
                known.basis = known.basis.min(claim.basis);
            }
        }
        self.live_claims().filter(|known| known.subject() == claim.subject()).min_by_key(Claim::is_withheld)
    }

    /// Adds a reported fact. A live refund of a code undoes each redemption that is known by now.
    pub(crate) fn add(&mut self, fact: Fact) {
        if !fact.is_live() || !fact.is_of_code() || fact.message.refund.is_none() {
            return self.insert(fact);
        }

        let redemptions = Vec::from_iter(self.reports().map(|known| (known.message.redeemer, known.message.variant)));
        for redemption in redemptions {
            let mut refund = fact.clone();
            (refund.message.redeemer, refund.message.variant) = redemption;
            self.insert(refund);
        }
    }

    /// Stores a fact. A line replaces its earlier version. Any other fact keeps its earliest time.
    fn insert(&mut self, mut fact: Fact) {
        let place = self.facts.iter().position(|known| known.identity() == fact.identity());
        match place.map(|place| &mut self.facts[place]) {
            None => self.facts.push(fact),
            Some(known) if fact.is_line() => *known = fact,
            Some(known) => {
                if fact.at < known.at {
                    std::mem::swap(known, &mut fact);
                }
                known.message.is_waiting_line &= fact.message.is_waiting_line;
                if fact.message.refund.is_none() {
                    known.absorb(fact);
                }
            }
        }

        self.facts.sort_dyn_by_key(|fact| fact.at);
    }

    /// Returns the live refunds without a `refundId` whose keys `other` lacks, unless they still wait for their order.
    fn refunds_unknown_to(&self, other: &OrderFacts) -> Vec<&Fact> {
        let is_reported = self.reports().next().is_some();
        let keyed = self.facts.iter().filter(|fact| matches!(fact.message.refund, Some(RefundId::Key(_))));
        let counted = keyed.filter(|fact| is_reported && fact.is_live() && !fact.message.is_copy);
        counted.filter(|fact| other.facts.iter().all(|known| known.identity() != fact.identity())).collect()
    }

    /// Returns the union with the facts that another profile has of the same order. Where imports differ, `self` wins.
    pub(crate) fn union(&self, other: &OrderFacts) -> OrderFacts {
        let mut union = other.clone();
        let mut originals = other.refunds_unknown_to(self);
        let own_refunds = self.refunds_unknown_to(other);
        for mut fact in self.facts.iter().cloned() {
            // A shop that reports an order under two ids reports its refunds under both, too.
            let amount = |of: &Fact| of.message.amount.map(|amount| (amount.original, amount.currency));
            let is_alike = |of: &&Fact| (of.source, of.way(), amount(of)) == (fact.source, fact.way(), amount(&fact));
            if let Some(place) = originals.iter().position(is_alike).filter(|_| own_refunds.contains(&&fact)) {
                originals.remove(place);
                fact.message.is_copy = true;
            }

            union.insert(fact);
        }

        let rank =
            |order: &OrderFacts| order.leading_report().map(|report| (report.source, std::cmp::Reverse(report.at)));
        if rank(self) > rank(other) {
            union.origin = self.origin;
            union.is_excess = self.is_excess;
        }

        self.candidates.iter().for_each(|candidate| union.add_candidate(candidate.clone()));
        self.withheld.iter().for_each(|candidate| union.add_withheld(candidate.clone()));
        let is_new = |own: &&Candidate| other.provisional.iter().all(|of| of.claim.subject() != own.claim.subject());
        union.provisional.extend(self.provisional.iter().filter(is_new).cloned());
        union.marked_at = self.marked_at.into_iter().chain(other.marked_at).min();
        union.has_earned_elsewhere |=
            self.has_earned_elsewhere || self.has_earned_before(other) || other.has_earned_before(self);
        union.received_at = self.common_arrival(other);
        union.until = self.until.max(other.until);
        union.promise = self.promise.clone().or(union.promise);
        union.units.extend(&self.units);
        union.experiments.extend(self.experiments.iter().filter(|id| !other.experiments.contains(id)));
        union
    }
}
