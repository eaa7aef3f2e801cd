//! Pagination with `?limit&cursor`. Lists by offer also accept the filter `offerId`.

use proffer_engine::catalog::TenantCatalog;
use proffer_engine::catalog::list::BadParameter;
use proffer_engine::keys::OfferKey;
use proffer_engine::model::Entity;
use proffer_engine::model::offer::Offer;

use crate::context::request::RequestContext;
use crate::handlers::lookup::offer_in_query;
use crate::limits::{PAGE_DEFAULT, PAGE_MAX};
use crate::problem::Problem;

/// One page of a list.
#[derive(schemars::JsonSchema, serde::Serialize, serde::Deserialize)]
#[schemars(inline)]
#[serde(rename_all = "camelCase")]
pub struct PageOf<T> {
    /// The items of this page.
    pub items: Vec<T>,
    /// Cursor of the next page; null on the last page.
    pub next_cursor: Option<String>,
}

/// Returns the page size that `?limit` asks for, or the default.
///
/// # Errors
/// The limit is not a whole number from 1 to [`PAGE_MAX`].
pub fn limit(ctx: &RequestContext) -> Result<usize, Problem> {
    Ok(number_in_query(ctx, "limit", 1, PAGE_MAX as u64)?.map_or(PAGE_DEFAULT, |limit| limit as usize))
}

/// Returns a query parameter that must be a whole number from `min` to `max`, or `None` if it is absent.
pub(super) fn number_in_query(ctx: &RequestContext, name: &str, min: u64, max: u64) -> Result<Option<u64>, Problem> {
    let Some(text) = ctx.query.get(name) else { return Ok(None) };
    let fault = || Problem::invalid(&format!("/query/{name}"), format!("must be a whole number from {min} to {max}"));
    text.parse().ok().filter(|number| (min..=max).contains(number)).map(Some).ok_or_else(fault)
}

/// Returns the 400 for an invalid parameter of a list.
pub(super) fn bad_parameter(bad: BadParameter) -> Problem {
    Problem::invalid(&format!("/query/{}", bad.name), bad.message)
}

/// The page of offers that a request asks for.
pub struct Page {
    only: Option<OfferKey>,
    after: Option<OfferKey>,
    limit: usize,
}

impl Page {
    /// Reads `offerId`, `cursor` and `limit` from the query.
    ///
    /// # Errors
    /// A parameter names no offer, or the limit is invalid.
    pub fn read(ctx: &RequestContext) -> Result<Self, Problem> {
        Ok(Page { only: offer_in_query(ctx, "offerId")?, after: offer_in_query(ctx, "cursor")?, limit: limit(ctx)? })
    }

    /// Returns this page's offers, each with its `rows`, and true if more pages follow. `rows` must be sorted by offer.
    pub fn of<'a, T>(
        &self,
        catalog: &'a TenantCatalog,
        rows: &'a [T],
        offer_of: fn(&T) -> OfferKey,
    ) -> (Vec<(&'a Entity<OfferKey, Offer>, &'a [T])>, bool) {
        let is_wanted = |offer: OfferKey| {
            self.only.is_none_or(|only| only == offer) && self.after.is_none_or(|after| after < offer)
        };
        let by_offer = rows.chunk_by(|one, other| offer_of(one) == offer_of(other));
        let offers = by_offer.filter_map(|rows| Some((&**catalog.offers().get(offer_of(&rows[0]))?, rows)));
        let mut found: Vec<_> = offers.filter(|(offer, _)| is_wanted(offer.key)).take(self.limit + 1).collect();
        let has_more = found.len() > self.limit;
        found.truncate(self.limit);
        (found, has_more)
    }
}
