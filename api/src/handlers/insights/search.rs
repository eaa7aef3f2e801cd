//! `GET /offer-search`: finds offers by a part of their name.

use std::sync::Arc;

use proffer_engine::catalog::list::Search;
use proffer_engine::expr::compare::fold_case;
use proffer_engine::model::Status;

use crate::context::request::{HandlerResult, RequestContext};
use crate::handlers::pages::{bad_parameter, limit};
use crate::handlers::pausing::offloaded;
use crate::response::json_ok;

#[derive(schemars::JsonSchema, serde::Serialize)]
pub(super) struct FoundOffers<'a> {
    /// The first `limit` matches: exact matches, then active offers, then all others. Each group is newest first.
    items: Vec<FoundOffer<'a>>,
    /// The total number of matching offers.
    total: usize,
}

#[derive(schemars::JsonSchema, serde::Serialize)]
#[serde(rename_all = "camelCase")]
struct FoundOffer<'a> {
    id: &'a str,
    name: &'a str,
    status: &'static str,
    emergency_excluded: bool,
}

/// `GET /api/v1/offer-search`: finds offers by id, or by words or a part of their name. O(offers · log).
pub async fn offers(ctx: Arc<RequestContext>) -> HandlerResult {
    let app = Arc::clone(&ctx.app);
    offloaded(&app, move || find_offers(&ctx)).await?
}

fn find_offers(ctx: &RequestContext) -> HandlerResult {
    let limit = limit(ctx)?;
    let only_excluded = ctx.query.flag("excluded")?;
    let text = ctx.query.get("text").unwrap_or_default().trim();
    let folded = fold_case(text);
    let words = ctx.query.get("search").unwrap_or_default().trim();
    let search = Search::new(words).map_err(bad_parameter)?;

    let all = ctx.view.catalog.offers().iter().rev().filter(|offer| offer.body.emergency_excluded || !only_excluded);
    let mut found: Vec<_> =
        all.filter(|offer| offer.id == text || fold_case(&offer.body.name).contains(&*folded)).collect();
    found.retain(|offer| search.matches(&offer.id, &offer.body.name));

    let exact = if text.is_empty() { words } else { text };
    found.sort_by_cached_key(|offer| {
        (offer.id != exact && offer.body.name != exact, offer.body.status != Status::Active)
    });

    let items = found.iter().take(limit).map(|offer| FoundOffer {
        id: &offer.id,
        name: &offer.body.name,
        status: offer.body.status.as_str(),
        emergency_excluded: offer.body.emergency_excluded,
    });
    Ok(json_ok(&FoundOffers { items: items.collect(), total: found.len() }))
}
