//! Determines which of the catalog's caps an outcome counts on. The leader plans this; `apply` checks it again.

use bincode::{Decode, Encode};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::catalog::caps::CapDefinition;
use crate::catalog::outcomes::{CONVERSION, IMPRESSION, REDEMPTION};
use crate::catalog::tenant::TenantCatalog;
use crate::collections::SortDyn;
use crate::keys::{
    CapKey, ChannelKey, CreativeKey, CustomerId, Micros, OfferKey, OptOut, OutcomeKey, PlacementKey, TenantId,
};
use crate::model::offer::{CapScope, CountOn, OfferKind};
use crate::model::settings::Sentiment;
use crate::model::settings::currency::Amount;
use crate::primitives::counting::cap_window;
use crate::profile::command::measuring::feeds_of_occurrence;
use crate::profile::command::trust::Trust;
use crate::profile::command::{CapTake, CountEvent, DecisionId, Holdouts, Idempotency, Respond, TakeAccount};
use crate::profile::ledger::facts::{Basis, Candidate, Fact, Message, Order, OrderFacts, OrderReport};
use crate::profile::ledger::offer_facts::OutcomeFact;
use crate::profile::records::{Dimensions, Inherited};
use crate::profile::state::Profile;
use crate::profile::state::backfill::Backfill;
use crate::profile::state::metrics::{Feed, MetricUpdates};
use crate::profile::state::view::{EscrowView, Instant};
use crate::profile::store::access::ProfileId;
use crate::profile::tallies::evidence_rules::Provenance;
use crate::profile::tallies::receptions::FeatureBins;
use crate::time::Timestamp;

/// An outcome as the caller reported it, with names resolved to keys.
#[derive(Clone, Debug, PartialEq)]
pub struct RespondRequest {
    /// The id of the tenant.
    pub tenant: TenantId,
    /// The id of the customer.
    pub customer: CustomerId,
    /// The idempotency key of the call.
    pub idempotency: Idempotency,
    /// The proposition that the outcome refers to, if the call had a `recommendationId`.
    pub proposition: Option<Proposed>,
    /// The caller who requested the proposition's decision. Without a proposition, the caller who sent the outcome.
    pub provenance: Provenance,
    /// The customer's feature bins for online learners, at the time of the decision.
    pub feature_bins: Vec<FeatureBins>,
    /// The key of the offer.
    pub offer: OfferKey,
    /// The creative, or [`CreativeKey::NONE`].
    pub creative: CreativeKey,
    /// The channel, or [`ChannelKey::NONE`].
    pub channel: ChannelKey,
    /// The placement, or [`PlacementKey::NONE`].
    pub placement: PlacementKey,
    /// The outcome type.
    pub outcome: OutcomeKey,
    /// The outcome's sentiment.
    pub sentiment: Sentiment,
    /// The monetary or other value of the outcome.
    pub value: Option<Amount>,
    /// The order or refund that the call reports, if any.
    pub order: Option<OrderReport>,
    /// Time of the outcome by the client's clock.
    pub client_time: Option<Timestamp>,
    /// The scope to block, if the outcome is an `opt_out`.
    pub opt_out: Option<OptOut>,
    /// True if the offer was withheld from a held-out customer.
    pub withheld: bool,
}

/// The facts about one proposition that a `recommendationId` carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Proposed {
    /// The id of the decision.
    pub decision: DecisionId,
    /// The rank of the proposition, from 1.
    pub rank: u16,
    /// Time of the decision.
    pub decided_at: Timestamp,
    /// The end of the window in which the proposition accepts outcomes.
    pub answerable_until: Timestamp,
    /// True if the proposition is used for learning. False for fallback, mandatory and withheld propositions.
    pub evidence: bool,
}

/// Plans the command that records an outcome. It lists the offer's caps that count the outcome or its implied
/// impression; a deleted offer has none. O(caps of the offer).
pub fn plan_respond(
    catalog: &TenantCatalog,
    profile: Option<&Profile>,
    escrow: &dyn EscrowView,
    mut request: RespondRequest,
    at: &Instant,
) -> Respond {
    let reported = (catalog.outcomes().word(request.outcome).unwrap_or_default(), Some(request.offer), request.value);
    // Each impression counts, also on the page of one order. An opt-out must not fail for lack of room for orders.
    let report = request.order.as_ref().filter(|_| request.outcome != IMPRESSION && request.opt_out.is_none());
    let mut order = report.map(|report| Order::plan(catalog, report, reported, at.now));
    order.iter_mut().for_each(|order| order.names_ghost = request.withheld);

    let is_certain = request.withheld || request.proposition.is_some() || request.outcome == IMPRESSION;
    let holdouts = (!is_certain && order.is_none() && request.opt_out.is_none())
        .then(|| if is_under_global_holdout(catalog, request.offer) { Holdouts::All } else { Holdouts::OfFlows });

    let mut inherited = Inherited::default();
    if let Some(profile) = profile {
        let known = order.as_ref().and_then(|order| profile.order(order.hash)).unwrap_or_default();
        let arrived_at = known.arrival(request.provenance.trust.into(), request.client_time.unwrap_or(at.now), at.now);
        request.withheld |= was_withheld(catalog, profile, (&request, &known), arrived_at);
        inherited = request.inherit_place(profile, order.is_some(), arrived_at);
    }

    let category = catalog.category_of(request.offer);
    let events = [CountEvent::Impression, CountEvent::Outcome(request.outcome)];
    let counts = plan_caps(catalog, (profile, escrow), (request.offer, request.placement), &events, at);

    let window_end = at.now.plus_ms(catalog.outcome_window_ms());
    Respond {
        tenant: request.tenant,
        customer: request.customer,
        idempotency: request.idempotency,
        inherited,
        proposition: request.proposition.map(|of| (of.decision, of.rank)),
        decided_at: request.proposition.map(|of| of.decided_at),
        answerable_until: Some(request.proposition.map_or(window_end, |of| of.answerable_until)),
        offer: request.offer,
        creative: request.creative,
        channel: request.channel,
        placement: request.placement,
        category,
        outcome: request.outcome,
        sentiment: request.sentiment,
        value: request.value,
        order,
        client_time: request.client_time,
        evidence: request.proposition.is_some_and(|of| of.evidence),
        provenance: request.provenance,
        feature_bins: request.feature_bins,
        counts,
        opt_out: request.opt_out,
        withheld: request.withheld,
        is_bare_opt_out: false,
        has_event_token: false,
        record_key: None,
        holdouts,
        metrics: MetricUpdates::default(),
    }
}

/// Returns one unit of each of the offer's caps that counts one of the `events` in this placement.
fn plan_caps(
    catalog: &TenantCatalog,
    (profile, escrow): (Option<&Profile>, &dyn EscrowView),
    (offer, placement): (OfferKey, PlacementKey),
    events: &[CountEvent],
    at: &Instant,
) -> Vec<CapTake> {
    let plan = |cap: &CapDefinition| {
        let count_on = counted_event(catalog, cap).filter(|event| events.contains(event))?;
        let mut account = take_account(escrow, cap, at);

        if let TakeAccount::Profile { limit, window } = &mut account
            && let Some((profile, backfill)) = profile.zip(Backfill::of(catalog, offer, cap))
        {
            *limit = limit.saturating_sub(backfill.uses(profile, *window, at.now));
        }
        Some(CapTake { cap: cap.cap, account, count_on, expires_at: at.now })
    };

    let in_placement = catalog.caps(offer).iter().filter(|cap| cap.placement.is_none_or(|only| only == placement));
    in_placement.filter_map(plan).collect()
}

/// Returns the offer's caps that keep their unit after a refund.
fn kept_caps(catalog: &TenantCatalog, offer: OfferKey) -> Vec<CapKey> {
    catalog.caps(offer).iter().filter(|cap| !cap.return_on_refund).map(|cap| cap.cap).collect()
}

/// An outcome or an implied impression, as far as caps and metrics select it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub(crate) struct Occurrence {
    pub(crate) shown: Dimensions,
    pub(crate) outcome: OutcomeKey,
    pub(crate) value: Option<Micros>,
    /// True for the conversion of a redemption, which is worth whatever its order turns out to be.
    pub(crate) follows_order: bool,
}

impl Occurrence {
    pub(crate) fn new(shown: Dimensions, outcome: OutcomeKey, value: Option<Micros>) -> Self {
        Occurrence { shown, outcome, value, follows_order: false }
    }

    pub(crate) fn event(&self) -> CountEvent {
        if self.outcome == IMPRESSION { CountEvent::Impression } else { CountEvent::Outcome(self.outcome) }
    }
}

/// The caps and the metrics that count a stored fact, which may begin to count or change its place long after its arrival.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct Plan {
    pub(crate) occurrence: Occurrence,
    pub(crate) caps: Vec<CapTake>,
    /// The offer's caps that have `returnOnRefund: false`.
    pub(crate) kept_caps: Vec<CapKey>,
    pub(crate) feeds: Vec<Feed>,
}

impl Plan {
    /// Returns the plans that `catalog` has in place of the `assumed` ones that have changed, one for each occurrence.
    pub fn renew_all(
        assumed: &[Plan],
        catalog: &TenantCatalog,
        state: (Option<&Profile>, &dyn EscrowView),
        at: &Instant,
    ) -> Vec<Plan> {
        let mut renewed = Vec::from_iter(assumed.iter().filter_map(|plan| plan.renewed(catalog, state, at)));
        renewed.sort_dyn_by_key(|plan| plan.occurrence);
        renewed.dedup_by_key(|plan| plan.occurrence);
        renewed
    }

    /// Returns the plan that `catalog` has for the same occurrence; `None` if it is this one. O(caps of the offer + metrics).
    fn renewed(
        &self,
        catalog: &TenantCatalog,
        state: (Option<&Profile>, &dyn EscrowView),
        at: &Instant,
    ) -> Option<Plan> {
        let occurrence = self.occurrence;
        let Dimensions { offer, placement, .. } = occurrence.shown;
        let caps = plan_caps(catalog, state, (offer, placement), &[occurrence.event()], at);
        let feeds = feeds_of_occurrence(catalog, occurrence);

        let terms = |unit: &CapTake| (unit.cap, unit.account);
        let is_same = caps.iter().map(terms).eq(self.caps.iter().map(terms)) && feeds == self.feeds;
        (!is_same).then(|| Plan { occurrence, caps, kept_caps: kept_caps(catalog, offer), feeds })
    }
}

impl RespondRequest {
    /// Completes the place of an outcome that names no proposition from the one that it joins at time `at`.
    fn inherit_place(&mut self, profile: &Profile, has_order: bool, at: Timestamp) -> Inherited {
        if self.proposition.is_some() || self.withheld || self.outcome == REDEMPTION {
            return Inherited::default();
        }

        let RespondRequest { offer, creative, channel, placement, .. } = *self;
        let given = Dimensions { offer, category: None, creative, channel, placement };
        let mut outcome = OutcomeFact::new(given.at(at), self.outcome, None, at);
        outcome.bind(self.provenance.trust, has_order);

        let proposed = profile.offer_facts().proposition_for(outcome).map(|proposition| proposition.shown.into());
        let (shown, inherited) = given.linked(Inherited::default(), proposed);
        Dimensions { creative: self.creative, channel: self.channel, placement: self.placement, .. } = shown;
        inherited
    }
}

/// Plans the conversion that the redemption of an offer's code waits for. `value` is the order's amount if it is known.
pub(crate) fn plan_conversion(
    catalog: &TenantCatalog,
    (profile, escrow): (Option<&Profile>, &dyn EscrowView),
    (id, order): (&ProfileId, &Order),
    (shown, value): (Dimensions, Option<Amount>),
    at: &Instant,
) -> Option<Candidate> {
    let request = RespondRequest {
        tenant: id.tenant.clone(),
        customer: id.customer.clone(),
        idempotency: Idempotency { key: 0, body: 0, until: at.now },
        proposition: None,
        provenance: Provenance::default(),
        feature_bins: Vec::new(),
        offer: shown.offer,
        creative: shown.creative,
        channel: shown.channel,
        placement: shown.placement,
        outcome: CONVERSION,
        sentiment: Sentiment::Positive,
        value: None,
        order: Some(OrderReport { id: order.id.to_string(), refund: None, is_mention: false, lacks_currency: false }),
        client_time: None,
        opt_out: None,
        withheld: false,
    };

    let mut respond = plan_respond(catalog, profile, escrow, request, at);
    respond.counts.retain(|unit| unit.count_on != CountEvent::Impression);
    let conversion = Occurrence::new(respond.dimensions(), CONVERSION, value.map(|amount| amount.value));
    respond.metrics.feeds = feeds_of_occurrence(catalog, Occurrence { follows_order: true, ..conversion });
    Some(Candidate::new(&respond, respond.order.as_ref()?, Basis::Redemption(at.now), Trust::Key))
}

/// Returns true if the profile shows that a holdout kept the outcome's offer from the customer. A shop reports its orders
/// without knowing the arm.
fn was_withheld(
    catalog: &TenantCatalog,
    profile: &Profile,
    (request, order): (&RespondRequest, &OrderFacts),
    at: Timestamp,
) -> bool {
    if request.outcome == IMPRESSION {
        return false;
    }

    // An order stays withheld when it is sent again, unless it now names a proposition that came before it.
    // A later proposition cannot have led to the order, whatever its offer.
    let is_withheld = |report: &Fact| {
        report.claim.filter(|claim| claim.is_withheld()).is_some_and(|claim| {
            request.proposition.map_or(claim.shown.offer == request.offer, |proposed| proposed.decided_at >= report.at)
        })
    };
    let is_counted = order.live_claims().any(|claim| claim.shown.offer == request.offer && !claim.is_withheld());
    if !is_counted && order.reports().any(is_withheld) {
        return true;
    }
    request.proposition.is_none()
        && profile.was_withheld(request.offer, is_under_global_holdout(catalog, request.offer), at)
}

fn is_under_global_holdout(catalog: &TenantCatalog, offer: OfferKey) -> bool {
    catalog.settings().global_holdout.is_some()
        && catalog.offers().get(offer).is_some_and(|row| row.body.kind == OfferKind::General && !row.body.mandatory)
}

/// Returns the event that a cap counts; `None` for an outcome that the tenant no longer has.
pub fn counted_event(catalog: &TenantCatalog, cap: &CapDefinition) -> Option<CountEvent> {
    Some(match &cap.count_on {
        CountOn::Decision => CountEvent::Decision,
        CountOn::Impression => CountEvent::Impression,
        CountOn::Outcome(word) => CountEvent::Outcome(catalog.outcomes().get(word)?.key),
    })
}

/// Returns the account that a unit of the cap comes from at this instant.
pub fn take_account(escrow: &dyn EscrowView, cap: &CapDefinition, at: &Instant) -> TakeAccount {
    match cap.scope {
        CapScope::Profile => {
            TakeAccount::Profile { limit: cap.limit, window: cap_window(cap.per, cap.window, &at.frame) }
        }
        CapScope::Global => {
            let account = escrow.free(cap.cap, at.now).map_or_else(|| escrow.placeholder(cap.cap), |free| free.account);
            TakeAccount::Global { account, amount: cap.cost }
        }
    }
}

impl Order {
    /// Returns the key of an order's facts. The redemption of each offer's code has a key of its own.
    pub fn hash_of(id: &str, redeemed: Option<OfferKey>) -> u64 {
        // The offer must not be the seed: with small seeds, short ids that differ in a few bits get the same hash.
        let order = xxh3_64(id.as_bytes());
        redeemed.map_or(order, |offer| xxh3_64_with_seed(&offer.0.to_le_bytes(), order))
    }

    /// Translates an outcome of `offer`, or else an event, that reports or refunds an order. O(caps of the offer).
    pub(crate) fn plan(
        catalog: &TenantCatalog,
        report: &OrderReport,
        (name, offer, amount): (&str, Option<OfferKey>, Option<Amount>),
        now: Timestamp,
    ) -> Box<Self> {
        let of_code = offer.filter(|_| catalog.outcomes().word(REDEMPTION) == Some(name));
        let hash = Order::hash_of(&report.id, of_code);
        let until = now.plus_ms(catalog.quotas().history_ms());

        let is_positive = catalog.outcomes().get(name).is_some_and(|outcome| outcome.sentiment == Sentiment::Positive);
        let is_purchase = offer.is_none() && catalog.settings().is_purchase(name);
        let refund = report.refund.clone();
        let message = Message {
            name: name.to_owned(),
            is_positive,
            is_purchase,
            is_under_global_holdout: offer.is_some_and(|offer| is_under_global_holdout(catalog, offer)),
            offer,
            amount,
            lacks_currency: report.lacks_currency,
            refund,
            ..Message::default()
        };

        let kept_caps = offer.map(|offer| kept_caps(catalog, offer)).unwrap_or_default();
        Box::new(Order {
            id: report.id.as_str().into(),
            hash,
            until,
            message,
            kept_caps,
            is_excess: false,
            promise: None,
            names_ghost: false,
            is_mention: report.is_mention && offer.is_some(),
            conversion: None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::budget::message::AccountId;
    use crate::calendar::Calendar;
    use crate::catalog::Catalog;
    use crate::catalog::periods::{period_of, terms_of};
    use crate::catalog::{Actor, Command, EntityKind, Op};
    use crate::keys::CapKey;
    use crate::keys::Revision;
    use crate::primitives::counting::Window;
    use crate::profile::state::view::Free;
    use crate::time::{DAY_MS, Period, Span};
    use crate::value::Value;

    /// Holds units of the caps named, in their seventh period.
    struct Held(Vec<CapKey>);

    impl EscrowView for Held {
        fn free(&self, cap: CapKey, _: Timestamp) -> Option<Free> {
            let account = AccountId { tenant: 3, cap, ordinal: 7 };
            self.0.contains(&cap).then_some(Free { account, amount: 1, ..Free::unlimited(cap) })
        }
    }

    fn catalog() -> Catalog {
        let cap = |scope: &str, per: &str, window: &str, count_on: &str| {
            Value::map([
                ("scope", Value::text(scope)),
                ("limit", Value::Number(4.0)),
                ("per", Value::text(per)),
                ("window", Value::text(window)),
                ("countOn", Value::text(count_on)),
            ])
        };
        let caps = [
            cap("profile", "day", "calendar", "impression"),
            cap("global", "week", "rolling", "click"),
            cap("global", "lifetime", "calendar", "decision"),
        ];
        let budget = Value::map([
            ("maxDailyBudget", Value::Number(10.0)),
            ("costPerAction", Value::Number(0.5)),
            ("countOn", Value::text("click")),
        ]);
        let offer = Value::map([("name", Value::text("Card")), ("caps", Value::list(caps)), ("budget", budget)]);
        let mut catalog = Catalog::new();
        let create = Op::Create { kind: EntityKind::Offer, id: "offer_1".to_owned(), body: offer };
        for (revision, op) in [(1, Op::CreateTenant), (2, create)] {
            let actor = Actor::system("test");
            let command = Command { tenant: TenantId::new("acme"), actor, at: Timestamp(0), op };
            catalog.apply(Revision(revision), &command).unwrap();
        }
        catalog
    }

    #[test]
    fn an_outcome_counts_on_its_own_caps_and_on_those_of_the_impression_it_may_imply() {
        let catalog = catalog();
        let tenant = catalog.tenant(&TenantId::new("acme")).unwrap();
        let offer = tenant.offers().key_of("offer_1").unwrap();
        let [shown, click, decision, money] = tenant.caps(offer) else { panic!("{:?}", tenant.caps(offer)) };
        let at = Instant { now: Timestamp(5), frame: Calendar::of(tenant.settings()).frame(Timestamp(5)) };
        let plan = |outcome: &str| {
            let outcome = tenant.outcomes().get(outcome).unwrap();
            let request = RespondRequest {
                tenant: TenantId::new("acme"),
                customer: CustomerId::new("ann"),
                idempotency: Idempotency { key: 1, body: 1, until: Timestamp(DAY_MS) },
                proposition: None,
                provenance: Provenance::default(),
                feature_bins: Vec::new(),
                offer,
                creative: CreativeKey::NONE,
                channel: ChannelKey::NONE,
                placement: PlacementKey::NONE,
                outcome: outcome.key,
                sentiment: outcome.sentiment,
                value: None,
                client_time: None,
                opt_out: None,
                withheld: false,
                order: None,
            };
            plan_respond(tenant, None, &Held(vec![click.cap]), request, &at).counts
        };

        let counts = plan("click");
        let caps: Vec<CapKey> = counts.iter().map(|count| count.cap).collect();
        assert_eq!(caps, [shown.cap, click.cap, money.cap]);
        let today = Span { from: Timestamp(0), until: Timestamp(DAY_MS) };
        assert_eq!(counts[0].account, TakeAccount::Profile { limit: 4, window: Window::Calendar(today) });
        let account = AccountId { tenant: 3, cap: click.cap, ordinal: 7 };
        assert_eq!(counts[1].account, TakeAccount::Global { account, amount: 1 });
        let nowhere = AccountId::nowhere(money.cap);
        assert_eq!(counts[2].account, TakeAccount::Global { account: nowhere, amount: 500_000 });
        assert_eq!(plan("impression").iter().map(|count| count.cap).collect::<Vec<_>>(), [shown.cap]);

        assert_eq!([click, decision, money].map(period_of), [None, None, Some(Period::Day)]);
        let terms = terms_of(money, today);
        assert_eq!((terms.limit, terms.unit, terms.cooling_ms), (10_000_000, 500_000, 0));
        assert_eq!(terms_of(click, Span::ALWAYS).cooling_ms, 7 * DAY_MS);
    }

    #[test]
    fn consecutive_order_numbers_and_their_redemptions_have_different_keys() {
        let offers = [None, Some(OfferKey(0)), Some(OfferKey(1)), Some(OfferKey(2))];
        let numbers = (0..100).chain(1_000_000..1_002_000);
        let orders = numbers.flat_map(|number| offers.map(|offer| Order::hash_of(&number.to_string(), offer)));
        assert_eq!(orders.collect::<std::collections::BTreeSet<_>>().len(), 2_100 * offers.len());
    }
}
