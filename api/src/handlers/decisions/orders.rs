//! The fields that outcomes and events share: a value with its currency, an order, and a refund (docs/adr/0052).

use proffer_engine::catalog::TenantCatalog;
use proffer_engine::expr::readable;
use proffer_engine::fields::fault::Faults;
use proffer_engine::fields::record::Field;
use proffer_engine::keys::CustomerId;
use proffer_engine::model::metric::{Aggregation, BehavioralMetric};
use proffer_engine::model::settings::Settings;
use proffer_engine::model::settings::currency::{Amount, Currency};
use proffer_engine::model::shop_event::is_refund;
use proffer_engine::profile::command::measuring::micros;
use proffer_engine::profile::ledger::facts::{Order, OrderReport, RefundId};
use proffer_engine::value::{Members, Value};

use crate::context::request::RequestContext;
use crate::limits::{CONVERSION_VALUE_MAX, NAME_BYTES_MAX};
use crate::problem::Problem;
use crate::wire::field::{Name, fits};

/// The warning for the sender of a refund that waits for its order.
pub(crate) const WAITING_REFUND: &str = "the refund is stored, but is waiting for its order and has changed nothing, \
    because this customer has no such order; check the ids, but do not report an expired order again, which counts it twice";

/// Returns true if nobody has reported the customer's order with this id, so that its refund waits.
pub(crate) async fn is_unknown_order(ctx: &RequestContext, customer: &CustomerId, id: &str) -> Result<bool, Problem> {
    let profile = Box::pin(ctx.handle().find_profile(ctx.tenant(), customer, ctx.deadline)).await?.profile;
    let history = profile.and_then(|profile| profile.interactions).unwrap_or_default();
    let hash = Order::hash_of(id, None);
    if history.is_erased_order(hash) || history.merges.moved_order(id).is_some() {
        return Ok(false);
    }

    let order = history.orders.get(hash);
    Ok(order.is_none_or(|order| order.until <= ctx.now() || order.reports().next().is_none()))
}

/// Returns true if `order` is a refund that will wait for its order.
pub(super) async fn is_waiting_refund(
    ctx: &RequestContext,
    customer: &CustomerId,
    order: Option<&OrderReport>,
) -> Result<bool, Problem> {
    match order {
        Some(order) if order.refund.is_some() => is_unknown_order(ctx, customer, &order.id).await,
        _ => Ok(false),
    }
}

/// Refuses an event that only its negative value makes a refund, unless that value is known to be money.
/// It may be a number of points, for example.
pub(crate) fn check_refund_event(catalog: &TenantCatalog, event_type: &str, order: &OrderReport, faults: &mut Faults) {
    if matches!(order.refund, Some(RefundId::Key(_))) && !is_about_money(catalog, event_type) {
        faults.add_at(
            "value",
            "is negative, and would refund that much of the order; if the event is a refund, give it a refundId; if its \
             value is no money, leave out the orderId",
        );
    }
}

/// Returns true for the type of a purchase or a refund, and for one that a metric adds up with purchases.
fn is_about_money(catalog: &TenantCatalog, event_type: &str) -> bool {
    let is_purchase = |name: &str| catalog.settings().is_purchase(name);
    let adds_to_purchases = |metric: &BehavioralMetric| {
        let mut names = metric.outcomes.iter().chain(&metric.events);
        metric.aggregation == Aggregation::Sum
            && metric.events.iter().any(|known| known == event_type)
            && names.any(|name| is_purchase(name))
    };
    is_purchase(event_type)
        || is_refund(event_type)
        || catalog.metrics().iter().any(|metric| adds_to_purchases(&metric.body))
}

/// The amount, currency, order id and refund id in the body of an outcome or event.
pub(crate) struct Reported<'a> {
    /// The JSON field name of the amount, the amount, and its maximum absolute value.
    pub(crate) value: (&'static str, Option<f64>, f64),
    pub(crate) currency: Option<Currency>,
    /// The currency of the decision that the call names.
    pub(crate) decision_currency: Option<Currency>,
    pub(crate) order_id: Option<&'a Name>,
    pub(crate) refund_id: Option<&'a Name>,
    /// The name and fields of the body's free-form object, which may also hold `orderId`, `refundId` and `currency`.
    pub(crate) details: (&'static str, Option<&'a Members>),
    /// True if a negative value is a refund even without an order or a currency.
    pub(crate) is_money: bool,
}

/// Refuses a refund with a `null` amount. An empty cell must not refund the whole order, as an omitted amount does.
pub(super) fn refuse_null_refund(body: &Value, member: &str, order: Option<&OrderReport>) -> Result<(), Problem> {
    let is_null = body.as_map().and_then(|members| members.get(member)).is_some_and(Value::is_null);
    if is_null && order.is_some_and(|order| order.refund.is_some()) {
        return Err(Problem::invalid(
            &format!("/{member}"),
            "must be negative in a refund; leave it out to refund the rest of the order",
        ));
    }
    Ok(())
}

impl Reported<'_> {
    /// Returns the amount in the reporting currency, and the order. `idempotency_key` is the default id of a refund.
    pub(crate) fn read(
        &self,
        settings: &Settings,
        idempotency_key: &str,
        faults: &mut Faults,
    ) -> (Option<Amount>, Option<OrderReport>) {
        let (member, value, limit) = self.value;
        let id = |given: Option<&Name>, name| {
            given.map(|id| id.0.to_string()).or_else(|| readable(self.detail(name)?).filter(|id| !id.is_empty()))
        };
        let order_id = id(self.order_id, "orderId");
        let refund_id = id(self.refund_id, "refundId");
        for (name, id) in [("orderId", &order_id), ("refundId", &refund_id)] {
            if id.as_deref().is_some_and(|id| !fits(id)) {
                faults.add_at(name, format!("must be at most {NAME_BYTES_MAX} bytes long"));
            }
        }

        let is_money = self.is_money || self.currency.is_some() || order_id.is_some();
        let is_refund = refund_id.is_some() || is_money && value.is_some_and(|value| value < 0.0);
        if is_refund && order_id.is_none() {
            faults.add_at("orderId", format!("is required for a refund, which has a negative {member} or a refundId"));
        }
        if is_refund && value.is_some_and(|value| value >= 0.0) {
            faults.add_at(member, "must be negative in a refund; leave it out to refund the rest of the order");
        }

        // An event's order can become revenue, so it has the limit of a conversion.
        let limit = if order_id.is_some() { CONVERSION_VALUE_MAX } else { limit };
        // A refund is in the currency of its order.
        let decision_currency = self.decision_currency.filter(|_| !is_refund);
        let limited = Reported { value: (member, value, limit), decision_currency, ..*self };
        let mut amount = limited.amount(settings, faults);

        let mut lacks_currency = false;
        if let Some(amount) = amount.as_mut().filter(|amount| amount.currency.is_none() && !is_refund) {
            amount.currency = settings.reporting_currency;
            lacks_currency = amount.currency.is_some();
        }

        let refund =
            refund_id.map(RefundId::Given).or_else(|| is_refund.then(|| RefundId::Key(idempotency_key.to_owned())));
        (amount, order_id.map(|id| OrderReport { id, refund, is_mention: false, lacks_currency }))
    }

    fn detail(&self, name: &str) -> Option<&Value> {
        self.details.1?.get(name).filter(|value| !value.is_missing())
    }

    /// Returns the amount in the reporting currency.
    pub(crate) fn amount(&self, settings: &Settings, faults: &mut Faults) -> Option<Amount> {
        let (member, value, limit) = self.value;
        let value = value?;

        // A tenant without a reporting currency converts nothing, so a currency among the details is only a detail,
        // and that of the decision only gives the report a note.
        let detail = self.detail("currency").filter(|_| settings.reporting_currency.is_some());
        let inherited = self.decision_currency.filter(|_| settings.reporting_currency.is_some() && detail.is_none());
        if let Some(inherited) = inherited.filter(|of| self.currency.is_none() && settings.exchange_rate(*of).is_none())
        {
            let message = format!(
                "is missing, and the decision's currency {inherited} has no exchange rate; send the value's currency, or \
                 add {inherited} to exchangeRates with PUT /api/v1/settings"
            );
            faults.add_at("currency", message);
            return None;
        }

        let (currency, rate) = match (self.currency.or(inherited), detail) {
            (Some(currency), _) => (Some(currency), rate_of(currency, settings, faults)?),
            (None, Some(detail)) => faults.within(self.details.0, |faults| {
                let currency = faults.within("currency", |faults| Currency::read(detail, faults))?;
                Some((Some(currency), rate_of(currency, settings, faults)?))
            })?,
            (None, None) => (None, 1.0),
        };

        if value.abs().max((value * rate).abs()) > limit {
            faults.add_at(member, format!("must be from {} to {limit}", -limit));
            return None;
        }
        Some(Amount { value: micros(value * rate)?, original: micros(value)?, currency })
    }
}

fn rate_of(currency: Currency, settings: &Settings, faults: &mut Faults) -> Option<f64> {
    let rate = settings.exchange_rate(currency);
    if rate.is_none() {
        let remedy = match settings.reporting_currency {
            Some(own) => format!("add the value of 1 {currency} in {own} to exchangeRates"),
            None => "set reportingCurrency".to_owned(),
        };
        faults.add_at("currency", format!("{currency} has no exchange rate; {remedy} with PUT /api/v1/settings"));
    }
    rate
}
