//! Decisions and their outcomes, and questions about them: why not, what if, replay.

mod adobe;
mod batch;
mod batch_run;
pub(crate) mod events;
pub(crate) mod orders;
mod recommend;
pub(crate) mod redemptions;
pub(crate) mod respond;
pub(crate) mod traces;
pub(crate) mod what_if;
pub(crate) mod why_not;

use proffer_engine::fields::record::Field;

use crate::auth::access::{BATCH, CHANNEL, CUSTOMERS, Content, READ, Takes, bulk, customer, route};
use crate::auth::tags;
use crate::gate::Routes;
use crate::response::schema_of;
use crate::wire::adobe::{AdobeAnswer, AdobeRequest};
use crate::wire::batch::BatchDecisions;
use crate::wire::event::Event;
use crate::wire::recommend::Recommend;
use crate::wire::respond::{Release, Respond};

/// Adds the routes of decisions, explanations and outcomes.
pub(crate) fn routes(routes: Routes) -> Routes {
    routes
        .tag(tags::DECISIONS)
        .on(recommend::RECOMMEND, recommend::recommend)
        .on(recommend::DECISIONS, recommend::decisions)
        .on(
            customer("POST", "/api/v1/adobe/decisions", CHANNEL)
                .keyed()
                .summary("Decide in Adobe's format")
                .description("Works like `/decisions`, with the bodies of Adobe's decisioning API.")
                .request(Takes::Whole(AdobeRequest::shape))
                .response::<AdobeAnswer<'_>>(),
            adobe::decisions,
        )
        .on(
            route("POST", "/api/v1/batch-decisions", BATCH)
                .reading_customers()
                .summary("Decide for many customers")
                .description(
                    "Decides for a segment or for all customers, and streams the answers as NDJSON. The batch is \
                     complete if its last line has the type `done`.",
                )
                .request(Takes::Whole(BatchDecisions::shape))
                .answers(&[200], Content::Lines(batch::line_schema))
                .keyed(),
            batch::decide,
        )
        .on(recommend::SIMULATE, recommend::simulate)
        .tag(tags::EXPLANATIONS)
        .on(
            customer("GET", "/api/v1/why-not", READ)
                .reading_customers()
                .summary("Explain an offer's result")
                .description("Simulates a decision, and says why the customer does or does not get the offer.")
                .query(&why_not::QUERY_PARAMETERS)
                .needs(&["customerId", "offerId"])
                .response::<why_not::WhyNot<'_>>(),
            why_not::why_not,
        )
        .on(
            customer("POST", "/api/v1/why-not", READ)
                .reading_customers()
                .summary("Explain an offer's result for a request")
                .description("Works like `GET /why-not`, but takes the body of a `/simulate` call.")
                .query(&["offerId"])
                .needs(&["offerId"])
                .request(Takes::Whole(Recommend::shape))
                .response::<why_not::WhyNot<'_>>(),
            why_not::why_not_for_body,
        )
        .on(
            bulk("POST", "/api/v1/replay", READ)
                .reading_customers()
                .summary("Replay a decision")
                .description("Repeats a traced decision under its original catalog, and reports any difference.")
                .request(Takes::Whole(traces::Replay::shape))
                .response::<traces::Replayed<'_>>(),
            traces::replay,
        )
        .on(
            bulk("POST", "/api/v1/what-if", READ)
                .reading_customers()
                .summary("Preview catalog changes")
                .description(
                    "Compares decisions with and without the changes that you send, and writes nothing. It uses \
                     traces, or a sample of customers, for which it streams NDJSON.",
                )
                .request(Takes::Whole(what_if::WhatIf::shape))
                .answers(&[200], Content::JsonOrLines(schema_of::<what_if::Report>, what_if::line_schema)),
            what_if::what_if,
        )
        .on(
            bulk("POST", "/api/v1/counterfactuals", READ)
                .reading_customers()
                .summary("Decide traces under a candidate")
                .description(
                    "Returns the chance that another model or flow would have picked the first ranked offer of each \
                     traced decision. `proffer evaluate` builds its estimates from the answer.",
                )
                .request(Takes::Whole(what_if::counterfactuals::CounterfactualRequest::shape))
                .response::<what_if::counterfactuals::Counterfactuals>(),
            what_if::counterfactuals::answer,
        )
        .on(
            bulk("POST", "/api/v1/forecast", READ)
                .reading_customers()
                .summary("Forecast delivery")
                .description(
                    "Predicts how often each offer is proposed in the next days and when its budgets run out, \
                     optionally with changes to the catalog. Streams progress lines, then the report.",
                )
                .request(Takes::Whole(what_if::forecast::ForecastRequest::shape))
                .answers(&[200], Content::Lines(what_if::forecast::line_schema)),
            what_if::forecast::forecast,
        )
        .on(
            route("GET", "/api/v1/traces", CUSTOMERS)
                .summary("List traces")
                .description("Returns the newest 100 traces that the nodes keep, newest first.")
                .response::<traces::List<'_>>(),
            traces::list,
        )
        .on(
            route("GET", "/api/v1/traces/{id}", CUSTOMERS)
                .summary("Get a trace")
                .description("Returns a trace with its signed record, which `/replay` and `/what-if` accept.")
                .response::<traces::Entry<'_>>(),
            traces::get,
        )
        .tag(tags::OUTCOMES)
        .on(
            customer("POST", "/api/v1/respond", CHANNEL)
                .summary("Report an outcome")
                .description(
                    "Records an impression, click, conversion or other outcome of an offer. It needs an idempotency \
                     key, so that a retry counts once.",
                )
                .request(Takes::Whole(Respond::shape))
                .response::<respond::RespondAnswer>()
                .keyed(),
            respond::respond,
        )
        .on(
            customer("POST", "/api/v1/release", CHANNEL)
                .summary("Release reserved units")
                .description("Returns the cap units that a decision reserved for offers that you did not show.")
                .request(Takes::Whole(Release::shape))
                .response::<respond::Released>(),
            respond::release,
        )
        .on(
            customer("POST", "/api/v1/events", CHANNEL)
                .summary("Report an event")
                .description("Records a customer event, such as a purchase, for behavioral metrics to count.")
                .request(Takes::Whole(Event::shape))
                .response::<events::EventAnswer>()
                .keyed(),
            events::event,
        )
}
