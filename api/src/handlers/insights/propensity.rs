//! `GET /offers/{id}/propensity`: an offer's propensity as decisions on this node now read it, with its evidence.

use std::sync::Arc;

use axum::http::StatusCode;
use proffer_engine::learn::Tallies;
use proffer_engine::profile::tallies::evidence::Tally;

use crate::context::request::{HandlerResult, RequestContext};
use crate::problem::Problem;
use crate::response::json;
use crate::wire::answer::scores::word_of;
use crate::wire::value::{Number, round_significant};

#[derive(schemars::JsonSchema, serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Estimate<'a> {
    offer_id: &'a str,
    propensity: Number,
    propensity_source: &'static str,
    /// The evidence of the offer itself.
    offer: Evidence,
    /// The evidence of the offer's category, if the offer has one.
    #[serde(skip_serializing_if = "Option::is_none")]
    category: Option<Evidence>,
    /// The evidence of all offers together.
    global: Evidence,
}

/// The number of propositions that were shown, and the number of those with a positive outcome.
#[derive(schemars::JsonSchema, serde::Serialize)]
struct Evidence {
    shown: u64,
    positive: u64,
}

impl From<Tally> for Evidence {
    fn from(Tally { shown, positive }: Tally) -> Self {
        Evidence { shown, positive }
    }
}

/// `GET /api/v1/offers/{id}/propensity`.
pub async fn get(ctx: Arc<RequestContext>) -> HandlerResult {
    let catalog = &ctx.view.catalog;
    let id = ctx.param("id");
    let offer = catalog.offers().by_id(id).ok_or_else(|| Problem::not_found(format!("offer {id:?}")))?;
    let category = offer.body.category_id.as_ref().and_then(|category| catalog.categories().key_of(&category.0));
    let learned = ctx.handle().learned(ctx.tenant());
    let found = learned.propensity(offer.key, category);
    let Tallies { all, offers, categories, .. } = learned.tallies();
    let own =
        offers.binary_search_by_key(&offer.key, |(key, _)| *key).map_or(Tally::default(), |place| offers[place].1);
    let of_category = category.map(|category| {
        let place = categories.binary_search_by_key(&category, |(key, _)| *key);
        place.map_or(Tally::default(), |place| categories[place].1)
    });
    let answer = Estimate {
        offer_id: &offer.id,
        propensity: Number(round_significant(found.value)),
        propensity_source: word_of(found.source),
        offer: own.into(),
        category: of_category.map(Evidence::from),
        global: (*all).into(),
    };
    Ok(json(StatusCode::OK, &answer))
}
