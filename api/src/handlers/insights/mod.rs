//! Budgets, learned propensities, uplift and the results of experiments.

pub mod budget;
mod experiments;
mod learned;
mod propensity;
mod uplift;

use crate::auth::access::{READ, route};
use crate::gate::Routes;

/// Adds the routes of this folder.
pub(crate) fn routes(routes: Routes) -> Routes {
    routes
        .on(
            route("GET", "/api/v1/offers/{id}/budget", READ)
                .says("The units of an offer's global caps, and where they are")
                .query(&["consistency"])
                .tells::<budget::Budget<'_>>(),
            budget::get,
        )
        .on(
            route("GET", "/api/v1/offers/{id}/propensity", READ)
                .says("How likely customers are to take an offer, and what that was learned from")
                .tells::<propensity::Estimate<'_>>(),
            propensity::get,
        )
        .on(
            route("GET", "/api/v1/experiments/{key}/results", READ)
                .says("What an experiment has changed, with how sure that is")
                .query(&["offerId", "outcome", "model"])
                .tells::<experiments::Results<'_>>(),
            experiments::results,
        )
        .on(
            route("GET", "/api/v1/algorithm-models/{id}/uplift", READ)
                .says("What offers change in customers, by kinds of customer")
                .query(&["offerId", "limit", "cursor"])
                .tells::<uplift::Answer<'_>>(),
            uplift::get,
        )
        .on(
            route("GET", "/api/v1/algorithm-models/{id}/learned", READ)
                .says("What a model that learns knows of each offer")
                .query(&["offerId", "limit", "cursor"])
                .tells::<learned::Answer<'_>>(),
            learned::get,
        )
}
