//! Delivery, troubles, budgets, learned propensities, uplift and the results of experiments.

pub mod budget;
mod budgets;
mod delivery;
mod evidence;
mod experiments;
mod forecast;
mod learned;
mod propensity;
mod search;
mod troubles;
mod uplift;

use crate::auth::access::{READ, bulk, route};
use crate::gate::Routes;

/// Adds the routes of this folder.
pub(crate) fn routes(routes: Routes) -> Routes {
    routes
        .on(
            route("GET", "/api/v1/offers/{id}/budget", READ)
                .summary("The units of an offer's global caps, and where they are")
                .query(&["consistency"])
                .response::<budget::Budget<'_>>(),
            budget::get,
        )
        .on(
            bulk("GET", "/api/v1/budgets", READ)
                .summary("Paced and exhausted budgets, worst first, and how well yesterday's were spent")
                .query(&["limit"])
                .response::<budgets::Budgets<'_>>(),
            budgets::list,
        )
        .on(
            route("GET", "/api/v1/offers/{id}/propensity", READ)
                .summary("How likely customers are to take an offer, and what that was learned from")
                .response::<propensity::Estimate<'_>>(),
            propensity::get,
        )
        .on(
            route("GET", "/api/v1/evidence", READ)
                .summary("List the evidence for learning, by source and day")
                .query(&["offerId"])
                .response::<evidence::EvidencePeriods<'_>>(),
            evidence::list,
        )
        .on(
            route("GET", "/api/v1/experiments/{key}/results", READ)
                .summary("What an experiment has changed, with how sure that is")
                .query(&["offerId", "outcome", "model", "source"])
                .response::<experiments::Results<'_>>(),
            experiments::results,
        )
        .on(
            route("GET", "/api/v1/algorithm-models/{id}/uplift", READ)
                .summary("What offers change in customers, by kinds of customer")
                .query(&["offerId", "limit", "cursor"])
                .response::<uplift::Answer<'_>>(),
            uplift::get,
        )
        .on(
            route("GET", "/api/v1/algorithm-models/{id}/learned", READ)
                .summary("What a model that learns knows of each offer")
                .query(&["offerId", "limit", "cursor"])
                .response::<learned::Answer<'_>>(),
            learned::get,
        )
        .on(
            route("GET", "/api/v1/offers/{id}/delivery", READ)
                .summary("How often an offer is proposed, why it is not, and how long its budgets last")
                .response::<delivery::Delivery<'_>>(),
            delivery::get,
        )
        .on(
            bulk("GET", "/api/v1/troubles", READ)
                .summary("Offers that are stopped or never proposed, and budgets that end early or late")
                .query(&["limit"])
                .response::<troubles::Troubles<'_>>(),
            troubles::list,
        )
        .on(
            route("GET", "/api/v1/offer-search", READ)
                .summary("Finds offers by a part of their name")
                .query(&["text", "excluded", "limit"])
                .response::<search::FoundOffers<'_>>(),
            search::offers,
        )
}
