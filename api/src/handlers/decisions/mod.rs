//! Decisions and their outcomes, and questions about them: why not, what if, replay.

mod adobe;
mod batch;
mod batch_run;
mod events;
mod orders;
mod recommend;
mod respond;
mod traces;
mod what_if;
mod why_not;

use proffer_engine::fields::record::Field;

use crate::auth::access::{BATCH, CHANNEL, CUSTOMERS, Content, READ, Takes, bulk, customer, route};
use crate::gate::Routes;
use crate::response::schema_of;
use crate::wire::adobe::{AdobeAnswer, AdobeRequest};
use crate::wire::batch::BatchDecisions;
use crate::wire::event::Event;
use crate::wire::recommend::Recommend;
use crate::wire::respond::{Release, Respond};

/// Adds the routes of this folder.
pub(crate) fn routes(routes: Routes) -> Routes {
    routes
        .on(recommend::RECOMMEND, recommend::recommend)
        .on(recommend::DECISIONS, recommend::decisions)
        .on(
            customer("POST", "/api/v1/adobe/decisions", CHANNEL)
                .keyed()
                .summary("The same as /decisions, in the words of Adobe's API")
                .request(Takes::Whole(AdobeRequest::shape))
                .response::<AdobeAnswer<'_>>(),
            adobe::decisions,
        )
        .on(
            route("POST", "/api/v1/batch-decisions", BATCH)
                .reading_customers()
                .summary("Decides for a segment or everybody")
                .request(Takes::Whole(BatchDecisions::shape))
                .answers(&[200], Content::Lines(batch::line_schema))
                .keyed(),
            batch::decide,
        )
        .on(recommend::SIMULATE, recommend::simulate)
        .on(
            customer("GET", "/api/v1/why-not", READ)
                .reading_customers()
                .summary("Why a customer is not offered something")
                .query(&why_not::ASKED)
                .needs(&["customerId", "offerId"])
                .response::<why_not::WhyNot<'_>>(),
            why_not::why_not,
        )
        .on(
            customer("POST", "/api/v1/why-not", READ)
                .reading_customers()
                .summary("The same for a whole request, with its context and assumed attributes")
                .query(&["offerId"])
                .needs(&["offerId"])
                .request(Takes::Whole(Recommend::shape))
                .response::<why_not::WhyNot<'_>>(),
            why_not::why_not_for_body,
        )
        .on(
            bulk("POST", "/api/v1/replay", READ)
                .reading_customers()
                .summary("Decides again what a trace holds, and says whether it comes to the same")
                .request(Takes::Whole(traces::Replay::shape))
                .response::<traces::Replayed<'_>>(),
            traces::replay,
        )
        .on(
            bulk("POST", "/api/v1/what-if", READ)
                .reading_customers()
                .summary("What decisions would be after changes that are not made")
                .request(Takes::Whole(what_if::WhatIf::shape))
                .answers(&[200], Content::JsonOrLines(schema_of::<what_if::Report>, what_if::line_schema)),
            what_if::what_if,
        )
        .on(
            bulk("POST", "/api/v1/forecast", READ)
                .reading_customers()
                .summary("What each offer will deliver as budgets and caps run down, with or without changes")
                .request(Takes::Whole(what_if::forecast::ForecastRequest::shape))
                .answers(&[200], Content::Lines(what_if::forecast::line_schema)),
            what_if::forecast::forecast,
        )
        .on(
            route("GET", "/api/v1/traces", CUSTOMERS)
                .summary("The newest traces of all nodes")
                .response::<traces::List<'_>>(),
            traces::list,
        )
        .on(
            route("GET", "/api/v1/traces/{id}", CUSTOMERS)
                .summary("One of them, whole")
                .response::<traces::Entry<'_>>(),
            traces::get,
        )
        .on(
            customer("POST", "/api/v1/respond", CHANNEL)
                .summary("Says what a customer did with an offer")
                .request(Takes::Whole(Respond::shape))
                .response::<respond::RespondAnswer>()
                .keyed(),
            respond::respond,
        )
        .on(
            customer("POST", "/api/v1/release", CHANNEL)
                .summary("Gives back units of propositions that were not shown")
                .request(Takes::Whole(Release::shape))
                .response::<respond::Released>(),
            respond::release,
        )
        .on(
            customer("POST", "/api/v1/events", CHANNEL)
                .summary("Says that something happened to a customer, for metrics to count")
                .request(Takes::Whole(Event::shape))
                .response::<events::EventAnswer>()
                .keyed(),
            events::event,
        )
}
