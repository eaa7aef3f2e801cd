//! The routes of Proffer's own browser client: `POST /web/v1/{siteKey}/decide` and `/events`.

use std::collections::BTreeMap;

use axum::http::StatusCode;
use proffer_engine::catalog::outcomes::{CLICK, DISMISS, IMPRESSION};
use proffer_engine::fields::fault::Faults;
use proffer_engine::fields::record::Field;
use proffer_engine::fields::shape::Shape;
use proffer_engine::profile::command::decision::PropositionKind;
use proffer_engine::value::Value;
use proffer_engine::{choice, record};
use serde::Serialize;

use crate::context::request::{HandlerResult, typed};
use crate::limits::PROPOSITIONS_MAX;
use crate::problem::Problem;
use crate::response::{json, no_content};
use crate::sites::json::{context, members};
use crate::sites::offers::Question;
use crate::sites::outcomes::{NotStored, Notice};
use crate::sites::visit::Visit;
use crate::wire::answer::Content;
use crate::wire::field::{Limit, Name, is_placeholder};

choice! {
    /// The endpoint that the last segment of the path names.
    pub enum Action {
        /// Returns offers for the slots of a page.
        Decide => "decide",
        /// Records impressions, clicks and dismissals.
        Events => "events",
    }
}

record! {
    /// The request body of `POST /web/v1/{siteKey}/decide`.
    pub struct Decide {
        /// The slots to fill: names, or objects with a limit.
        pub slots: Vec<AnySlot> => "slots",
        /// The visitor id that an earlier response returned.
        pub visitor: Option<Name> => "visitor" = None,
        /// A customer token, or a customer id without proof.
        pub customer: Option<String> => "customer" = None,
        /// Values that rules read as `context.*`.
        pub context: Value => "context" = Value::Null,
        /// An idempotency key: a retry with the same id reserves no second cap unit.
        pub request_id: Option<Name> => "requestId" = None,
    }
}

record! {
    /// A slot of the page that should be filled with offers.
    pub struct Slot {
        /// The slot's scope, or the key of its activity.
        pub name: String => "name",
        /// Maximum number of offers in the slot.
        pub limit: Limit => "limit" = Limit(1),
    }
}

/// A [`Slot`] that a request may shorten to just its name.
#[derive(Clone, Debug, PartialEq, bincode::Encode, bincode::Decode)]
pub struct AnySlot(Slot);

impl Field for AnySlot {
    fn read(value: &Value, faults: &mut Faults) -> Option<Self> {
        match value.as_text() {
            Some(name) => Some(AnySlot(Slot { name: name.to_owned(), limit: Limit(1) })),
            None => Slot::read(value, faults).map(AnySlot),
        }
    }

    fn write(&self) -> Value {
        self.0.write()
    }

    fn shape() -> Shape {
        Slot::shape()
    }
}

record! {
    /// The request body of `POST /web/v1/{siteKey}/events`.
    pub struct Events {
        /// The outcomes, in the order in which they happened.
        pub events: Vec<Event> => "events",
    }
}

record! {
    /// An outcome that a page reports for one offer.
    pub struct Event {
        /// The event token that the decision returned with the offer.
        pub token: String => "token",
        /// The type of the outcome.
        pub outcome: Outcome => "outcome",
    }
}

choice! {
    /// An outcome that a page may report.
    pub enum Outcome {
        /// The offer was seen.
        Impression => "impression",
        /// The offer was clicked.
        Click => "click",
        /// The offer was dismissed.
        Dismiss => "dismiss",
    }
}

#[derive(Serialize)]
struct DecideResponse<'a> {
    visitor: &'a str,
    slots: BTreeMap<&'a str, Vec<Entry<'a>>>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Entry<'a> {
    offer_id: &'a str,
    content_type: &'a str,
    content: Content<'a>,
    fallback: bool,
    token: String,
}

pub(super) async fn serve(visit: &Visit, action: Action, body: &Value) -> HandlerResult {
    match action {
        Action::Decide => decide(visit, typed(body)?).await,
        Action::Events => events(visit, typed(body)?).await,
    }
}

async fn decide(visit: &Visit, body: Decide) -> HandlerResult {
    if !body.context.is_null() && body.context.as_map().is_none() {
        return Err(Problem::invalid("/context", format!("must be an object, not {}", body.context.kind())));
    }

    // A new visitor's id derives from the request's, so a placeholder there would be shared too.
    let [request_id, known] =
        [&body.request_id, &body.visitor].map(|id| id.as_ref().map(|id| &*id.0).filter(|id| !is_placeholder(id)));
    let visitor = known.map_or_else(|| format!("{:032x}", visit.draw_visitor(request_id)), str::to_owned);
    let named = body.customer.as_deref().filter(|id| !is_placeholder(id)).and_then(|id| visit.named(id));
    let former = body.customer.as_deref().filter(|_| named.is_none()).and_then(|token| visit.token_holder(token));
    let is_new = known.is_none() && named.is_none();
    let person = named.unwrap_or_else(|| visit.visitor(&visitor));
    if known.is_some() {
        visit.sign_in(&visitor, &person).await;
    }

    let mut names = Vec::new();
    let mut slots = Vec::new();
    for AnySlot(Slot { name, limit }) in body.slots.iter().take(PROPOSITIONS_MAX as usize) {
        match visit.slot_named(name) {
            Some(_) if names.contains(&name) => {}
            Some((_, activity)) => {
                names.push(name);
                slots.push((activity.key, limit.0));
            }
            None => visit.note_unknown_slot(name),
        }
    }

    let context = context(&visit.ctx.view, members(&body.context));
    let shown = known.map(|id| visit.visitor(id)).into_iter().chain(former).collect();
    let question = Question { is_new, shown, context, request_id, ..Question::new(&person, slots) };
    let offers = visit.decide(question).await;

    let entries = |slot| {
        let entries = offers.items(slot).into_iter().map(|item| Entry {
            token: visit.seal(&offers, std::slice::from_ref(&item), None),
            offer_id: &item.offer.id,
            content_type: &item.creative.body.content_type,
            fallback: item.proposition.kind == PropositionKind::Fallback,
            content: item.content,
        });
        entries.collect()
    };
    let slots = names.iter().enumerate().map(|(slot, name)| (name.as_str(), entries(slot))).collect();
    Ok(json(StatusCode::OK, &DecideResponse { visitor: &visitor, slots }))
}

async fn events(visit: &Visit, body: Events) -> HandlerResult {
    if body.events.len() > PROPOSITIONS_MAX as usize {
        return Err(Problem::invalid("/events", format!("must have at most {PROPOSITIONS_MAX} items")));
    }
    let notice = |event: &Event| {
        let outcome = match event.outcome {
            Outcome::Impression => IMPRESSION,
            Outcome::Click => CLICK,
            Outcome::Dismiss => DISMISS,
        };
        Some(Notice { token: visit.open(&event.token)?, outcome, value: None })
    };
    match visit.record(body.events.iter().filter_map(notice).collect()).await {
        Ok(()) => Ok(no_content()),
        Err(NotStored::Refused(problem)) => Err(problem),
        Err(NotStored::Delayed) => Err(Problem::Unavailable {
            message: "the outcomes are not stored yet; send them again (duplicates count only once)".to_owned(),
            retry_after_ms: 1_000,
            outcome: proffer_cluster::Outcome::Unknown,
        }),
    }
}
