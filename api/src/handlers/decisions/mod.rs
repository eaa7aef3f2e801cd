//! Decisions and their outcomes, and questions about them: why not, what if, replay.

mod adobe;
mod batch;
mod batch_run;
mod events;
mod orders;
mod recommend;
mod respond;
pub(crate) mod traces;
mod what_if;
pub(crate) mod why_not;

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
                .says("The same as /decisions, in the words of Adobe's API")
                .takes(Takes::Whole(AdobeRequest::shape))
                .tells::<AdobeAnswer<'_>>(),
            adobe::decisions,
        )
        .on(
            route("POST", "/api/v1/batch-decisions", BATCH)
                .reading_customers()
                .says("Decides for a segment or everybody")
                .takes(Takes::Whole(BatchDecisions::shape))
                .answers(&[200], Content::Lines(batch::line_schema))
                .keyed(),
            batch::decide,
        )
        .on(recommend::SIMULATE, recommend::simulate)
        .on(
            customer("GET", "/api/v1/why-not", READ)
                .reading_customers()
                .says("Why a customer is not offered something")
                .query(&why_not::ASKED)
                .needs(&["customerId", "offerId"])
                .tells::<why_not::WhyNot<'_>>(),
            why_not::why_not,
        )
        .on(
            customer("POST", "/api/v1/why-not", READ)
                .reading_customers()
                .says("The same for a whole request, with its context and assumed attributes")
                .query(&["offerId"])
                .needs(&["offerId"])
                .takes(Takes::Whole(Recommend::shape))
                .tells::<why_not::WhyNot<'_>>(),
            why_not::why_not_for_body,
        )
        .on(
            bulk("POST", "/api/v1/replay", READ)
                .reading_customers()
                .says("Decides again what a trace holds, and says whether it comes to the same")
                .takes(Takes::Whole(traces::Replay::shape))
                .tells::<traces::Replayed<'_>>(),
            traces::replay,
        )
        .on(
            bulk("POST", "/api/v1/what-if", READ)
                .reading_customers()
                .says("What decisions would be after changes that are not made")
                .takes(Takes::Whole(what_if::WhatIf::shape))
                .answers(&[200], Content::JsonOrLines(schema_of::<what_if::Report>, what_if::line_schema)),
            what_if::what_if,
        )
        .on(
            bulk("POST", "/api/v1/forecast", READ)
                .reading_customers()
                .says("What each offer will deliver as budgets and caps run down, with or without changes")
                .takes(Takes::Whole(what_if::forecast::ForecastRequest::shape))
                .answers(&[200], Content::Lines(what_if::forecast::line_schema)),
            what_if::forecast::forecast,
        )
        .on(
            route("GET", "/api/v1/traces", CUSTOMERS)
                .says("The newest traces of all nodes")
                .tells::<traces::List<'_>>(),
            traces::list,
        )
        .on(
            route("GET", "/api/v1/traces/{id}", CUSTOMERS).says("One of them, whole").tells::<traces::Entry<'_>>(),
            traces::get,
        )
        .on(
            customer("POST", "/api/v1/respond", CHANNEL)
                .says("Says what a customer did with an offer")
                .takes(Takes::Whole(Respond::shape))
                .tells::<respond::RespondAnswer>()
                .keyed(),
            respond::respond,
        )
        .on(
            customer("POST", "/api/v1/release", CHANNEL)
                .says("Gives back units of propositions that were not shown")
                .takes(Takes::Whole(Release::shape))
                .tells::<respond::Released>(),
            respond::release,
        )
        .on(
            customer("POST", "/api/v1/events", CHANNEL)
                .says("Says that something happened to a customer, for metrics to count")
                .takes(Takes::Whole(Event::shape))
                .tells::<events::EventAnswer>()
                .keyed(),
            events::event,
        )
}
