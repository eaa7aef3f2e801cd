//! The decision log, reports, delivery, troubles, budgets, learned propensities, uplift and the results of experiments.

pub mod budget;
pub(crate) mod budgets;
pub(crate) mod decision_log;
mod delivery;
mod evidence;
mod experiments;
mod forecast;
mod learned;
mod propensity;
pub(crate) mod reports;
mod search;
mod troubles;
mod uplift;

use crate::auth::access::{ALL_CUSTOMERS, Content, READ, bulk, route};
use crate::auth::tags;
use crate::gate::Routes;
use crate::response::schema_of;
use crate::wire::value::{Number, round_significant};

/// Adds the routes of reports.
pub(crate) fn routes(routes: Routes) -> Routes {
    routes
        .tag(tags::REPORTS)
        .on(
            bulk("GET", "/api/v1/reports", READ)
                .summary("Get a report")
                .description(
                    "Returns exact sums of propositions, outcomes, revenue and spend for a period, as JSON or CSV. \
                     The period defaults to the last 30 days.",
                )
                .query(&["from", "to", "groupBy", "offerId", "source", "siteId", "format"])
                .answers(&[200], Content::JsonOrCsv(schema_of::<reports::OfferReport<Vec<reports::Row<'_>>>>)),
            reports::get,
        )
        .on(
            bulk("GET", "/api/v1/decision-log", ALL_CUSTOMERS)
                .summary("Read the decision log")
                .description(
                    "Returns the next propositions, outcomes and other records after a cursor. An empty page means \
                     that the reader is up to date, and its cursor stays valid.",
                )
                .query(&["cursor", "limit", "from", "customerId"])
                .response::<decision_log::DecisionLogPage<'_>>(),
            decision_log::list,
        )
        .on(
            route("GET", "/api/v1/offers/{id}/budget", READ)
                .summary("Get an offer's budget")
                .description("Returns the free, reserved and spent units of each of the offer's global caps.")
                .query(&["consistency"])
                .response::<budget::Budget<'_>>(),
            budget::get,
        )
        .on(
            bulk("GET", "/api/v1/budgets", READ)
                .summary("List budgets")
                .description("Returns the paced and the exhausted budgets, worst first, and yesterday's results.")
                .query(&["limit"])
                .response::<budgets::Budgets<'_>>(),
            budgets::list,
        )
        .on(
            route("GET", "/api/v1/offers/{id}/propensity", READ)
                .summary("Get an offer's propensity")
                .description("Returns the estimated rate of positive outcomes, and the counts behind it.")
                .response::<propensity::Estimate<'_>>(),
            propensity::get,
        )
        .on(
            route("GET", "/api/v1/evidence", READ)
                .summary("List learning evidence")
                .description("Returns the impressions and positive outcomes for learning, by source and day.")
                .query(&["offerId"])
                .response::<evidence::EvidencePeriods<'_>>(),
            evidence::list,
        )
        .on(
            route("GET", "/api/v1/experiments/{key}/results", READ)
                .summary("Get an experiment's results")
                .description(
                    "Compares the conversion rate and revenue of treated and held-out customers, with confidence \
                     intervals. With `model`, it compares a challenger with its champion.",
                )
                .query(&["offerId", "outcome", "model", "source"])
                .response::<experiments::Results<'_>>(),
            experiments::results,
        )
        .on(
            route("GET", "/api/v1/algorithm-models/{id}/uplift", READ)
                .summary("Get a model's uplift estimates")
                .description("Returns the estimated effect of each offer, overall and by group of customers.")
                .query(&["offerId", "limit", "cursor"])
                .response::<uplift::UpliftReport<'_>>(),
            uplift::get,
        )
        .on(
            route("GET", "/api/v1/algorithm-models/{id}/learned", READ)
                .summary("Get a model's learned values")
                .description("Returns what an online learner or a calibrated model has learned about each offer.")
                .query(&["offerId", "limit", "cursor"])
                .response::<learned::LearnedValues<'_>>(),
            learned::get,
        )
        .on(
            route("GET", "/api/v1/offers/{id}/delivery", READ)
                .summary("Get an offer's delivery")
                .description(
                    "Estimates how often the offer was proposed in the last hour, day and week, why it was left out, \
                     and how long its budgets will last.",
                )
                .response::<delivery::Delivery<'_>>(),
            delivery::get,
        )
        .on(
            bulk("GET", "/api/v1/troubles", READ)
                .summary("List delivery problems")
                .description("Returns stopped or never proposed offers, and budgets that end early or late.")
                .query(&["limit"])
                .response::<troubles::Troubles<'_>>(),
            troubles::list,
        )
        .on(
            route("GET", "/api/v1/offer-search", READ)
                .summary("Search offers")
                .description("Finds offers by id, or by words or a part of their name. Exact matches come first.")
                .query(&["search", "text", "excluded", "limit"])
                .response::<search::FoundOffers<'_>>(),
            search::offers,
        )
}

/// Rounds a computed number to the 12 significant digits that reports show.
fn number(number: f64) -> Number {
    Number(round_significant(number))
}
