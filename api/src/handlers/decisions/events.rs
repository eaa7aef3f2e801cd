//! `POST /events`.

use std::sync::Arc;

use axum::http::StatusCode;
use proffer_cluster::requests::Call;
use proffer_engine::fields::fault::Faults;
use proffer_engine::keys::CustomerId;
use proffer_engine::profile::measuring::{EventRequest, NUMBER_MAX};

use crate::context::request::{HandlerResult, RequestContext, typed};
use crate::handlers::decisions::respond::{order_id, timestamp};
use crate::problem::Problem;
use crate::response::json;
use crate::tokens::idempotency;
use crate::wire::event::Event;
use crate::wire::resolve;

#[derive(schemars::JsonSchema, serde::Serialize)]
pub(super) struct EventAnswer {
    recorded: bool,
    duplicate: bool,
}

/// `POST /api/v1/events`.
pub async fn event(ctx: Arc<RequestContext>) -> HandlerResult {
    let value = ctx.json()?;
    let body: Event = typed(&value)?;
    let key = idempotency::required(&ctx.headers, body.idempotency_key.as_ref())?;
    let request = read(&ctx, body)?;
    ctx.note_customer(&request.customer);
    let key = ctx.table_key_of(&request.customer, idempotency::call_key("events", &key, &value));
    let call = Call { idempotency: Some(key), ..Call::until(ctx.deadline) };
    let duplicate = ctx.handle().event(request, call).await?;
    Ok(json(StatusCode::OK, &EventAnswer { recorded: true, duplicate }))
}

fn read(ctx: &RequestContext, body: Event) -> Result<EventRequest, Problem> {
    let catalog = &*ctx.view.catalog;
    let mut faults = Faults::new();
    let offer = body.offer_id.as_ref();
    let offer = offer.and_then(|name| resolve::find(catalog.offers(), "offerId", "offer", name, &mut faults));
    let channel = resolve::channel(catalog, body.channel.as_ref(), body.channel_id.as_ref(), &mut faults);
    if body.value.is_some_and(|value| value.abs() > NUMBER_MAX) {
        faults.add_at("value", format!("must be from {} to {NUMBER_MAX}", -NUMBER_MAX));
    }
    // Events are not kept one by one: there is nothing that it could be kept with.
    timestamp(body.timestamp.as_deref(), None, ctx.now(), &mut faults);
    if !faults.is_empty() {
        return Err(Problem::Invalid(faults.into_vec()));
    }
    let properties = body.properties.0.into_iter().collect();
    Ok(EventRequest {
        tenant: ctx.tenant().clone(),
        customer: CustomerId(body.customer_id.0),
        event_type: body.event_type.0.to_string(),
        value: body.value,
        offer,
        channel,
        order: order_id(body.order_id.as_ref(), Some(&properties)),
        properties,
    })
}
