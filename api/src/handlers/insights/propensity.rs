//! `GET /offers/{id}/propensity`: an offer's propensity as decisions on this node now read it, with its evidence.

use std::sync::Arc;

use proffer_engine::learn::Tallies;
use proffer_engine::profile::tallies::evidence::Tally;

use crate::context::request::{HandlerResult, RequestContext};
use crate::handlers::lookup::in_path;
use crate::response::json_ok;
use crate::wire::answer::scores::word_of;
use crate::wire::value::Number;

#[derive(schemars::JsonSchema, serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Estimate<'a> {
    offer_id: &'a str,
    propensity: Number,
    propensity_source: &'static str,
    /// The impressions and positive outcomes of the offer.
    offer: Evidence,
    /// The impressions and positive outcomes of the offer's category. Absent if the offer has no category.
    #[serde(skip_serializing_if = "Option::is_none")]
    category: Option<Evidence>,
    /// The impressions and positive outcomes of all offers together.
    global: Evidence,
}

/// The number of shown propositions, and the number of shown propositions with a positive outcome.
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

/// `GET /api/v1/offers/{id}/propensity`: returns an offer's estimated rate of positive outcomes.
pub async fn get(ctx: Arc<RequestContext>) -> HandlerResult {
    let catalog = &ctx.view.catalog;
    let offer = in_path(&ctx, catalog.offers(), "offer")?;
    let category = offer.body.category_id.as_ref().and_then(|category| catalog.categories().key_of(&category.0));

    let learned = ctx.handle().learned(ctx.tenant());
    let found = learned.propensity(offer.key, category);
    let Tallies { all, offers, categories, .. } = learned.tallies();

    let answer = Estimate {
        offer_id: &offer.id,
        propensity: super::number(found.value),
        propensity_source: word_of(found.source),
        offer: evidence(offers, offer.key),
        category: category.map(|category| evidence(categories, category)),
        global: (*all).into(),
    };
    Ok(json_ok(&answer))
}

/// Returns the evidence for `key` from `tallies`, which are sorted by key.
fn evidence<K: Copy + Ord>(tallies: &[(K, Tally)], key: K) -> Evidence {
    tallies.binary_search_by_key(&key, |(key, _)| *key).map_or(Tally::default(), |place| tallies[place].1).into()
}
