//! `POST /events`: records customer events for behavioral metrics.

use std::sync::Arc;

use proffer_cluster::requests::{Call, Responded};
use proffer_engine::fields::fault::Faults;
use proffer_engine::keys::CustomerId;
use proffer_engine::profile::command::measuring::{EventRequest, NUMBER_MAX};
use proffer_engine::profile::ledger::record_keys::RecordKey;

use crate::context::request::{HandlerResult, RequestContext, typed};
use crate::handlers::decisions::orders::{
    Reported, WAITING_REFUND, check_refund_event, is_waiting_refund, refuse_null_refund,
};
use crate::handlers::decisions::respond::{open, timestamp};
use crate::handlers::warnings;
use crate::problem::Problem;
use crate::response::json_ok;
use crate::tokens::idempotency;
use crate::wire::event::Event;
use crate::wire::resolve;

#[derive(schemars::JsonSchema, serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct EventAnswer {
    recorded: bool,
    duplicate: bool,
    /// True if a refund was already counted, or if its order was already fully refunded. Otherwise absent.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    repeat: bool,
    /// True if a refund exceeded the order's remaining value, so that only the remainder counted. Otherwise absent.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    exceeds_order: bool,
    /// True if a refund has changed nothing yet, because the customer has no order with its `orderId`. Otherwise absent.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    waiting_for_order: bool,
    /// Warnings about likely mistakes, such as an event type that no metric counts.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
}

/// `POST /api/v1/events`: records a customer event for behavioral metrics.
pub async fn event(ctx: Arc<RequestContext>) -> HandlerResult {
    let value = ctx.json()?;
    let body: Event = typed(&value)?;
    let key_in_body = body.idempotency_key.clone();
    let key = idempotency::required(&ctx.headers, key_in_body.as_ref())?;
    let request = read(&ctx, body, key, None).await?;
    refuse_null_refund(&value, "value", request.order.as_ref())?;
    ctx.note_customer(&request.customer);

    let record_key = Some(RecordKey::of_event(key, &request.event_type));
    let key = ctx.table_key_of(&request.customer, idempotency::call_key("events", key, &value));
    let call = Call { idempotency: Some(key), record_key, ..Call::until(ctx.deadline) };

    // A refund changes its order, whatever its type.
    let is_refund = request.order.as_ref().is_some_and(|order| order.refund.is_some());
    let mut warnings =
        Vec::from_iter(warnings::of_event(&ctx.view.catalog, &request.event_type).filter(|_| !is_refund));
    if !is_refund && request.order.is_some() && request.event_type.to_lowercase().contains("refund") {
        warnings.push(
            "this event has refunded nothing, although its type suggests a refund; to refund the order, send a \
             negative value"
                .to_owned(),
        );
    }

    let waiting_for_order = is_waiting_refund(&ctx, &request.customer, request.order.as_ref()).await?;
    warnings.extend(waiting_for_order.then(|| WAITING_REFUND.to_owned()));

    let Responded { duplicate, repeat, exceeds_order, .. } = ctx.handle().event(request, call).await?;
    Ok(json_ok(&EventAnswer { recorded: true, duplicate, repeat, exceeds_order, waiting_for_order, warnings }))
}

/// Resolves the names in an event, and checks its order. `key` is the default id of a refund.
/// A tracking message may name a decision, which gives a purchase its currency.
pub(crate) async fn read(
    ctx: &RequestContext,
    body: Event,
    key: &str,
    recommendation_id: Option<&str>,
) -> Result<EventRequest, Problem> {
    let catalog = &*ctx.view.catalog;
    let mut faults = Faults::new();
    let offer = body.offer_id.as_ref();
    let offer = offer.and_then(|name| resolve::find(catalog.offers(), "offerId", "offer", name, &mut faults));
    let channel = resolve::channel(catalog, body.channel.as_ref(), body.channel_id.as_ref(), &mut faults);

    let properties = body.properties.0.into_iter().collect();
    let reported = Reported {
        value: ("value", body.value, NUMBER_MAX),
        currency: body.currency,
        decision_currency: None,
        order_id: body.order_id.as_ref(),
        refund_id: body.refund_id.as_ref(),
        details: ("properties", Some(&properties)),
        is_money: false,
    };
    let (mut value, mut order) = reported.read(catalog.settings(), key, &mut faults);
    let at = timestamp(body.timestamp.as_deref(), None, ctx.now(), &mut faults);

    let customer = CustomerId(body.customer_id.0);
    let is_purchase = catalog.settings().is_purchase(&body.event_type.0);
    let lacks_currency = is_purchase && faults.is_empty() && order.as_ref().is_some_and(|order| order.lacks_currency);
    if let Some(id) = recommendation_id.filter(|_| lacks_currency) {
        let decision_currency = match open(ctx, "/recommendationId", id, (&customer, &customer)).await {
            Ok((token, _)) => token.currency,
            Err(problem) if problem.retryable() => return Err(problem),
            // An order counts even if its promotion is refused.
            Err(_) => None,
        };
        (value, order) = Reported { decision_currency, ..reported }.read(catalog.settings(), key, &mut faults);
    }

    let has_currency = value.is_some_and(|value| value.currency.is_some());
    if let Some(order) = order.as_ref().filter(|_| !has_currency) {
        check_refund_event(catalog, &body.event_type.0, order, &mut faults);
    }
    Problem::check(faults)?;

    Ok(EventRequest {
        tenant: ctx.tenant().clone(),
        customer,
        event_type: body.event_type.0.to_string(),
        value,
        offer,
        channel,
        order,
        properties,
        at,
    })
}
