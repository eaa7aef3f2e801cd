//! Pagination with `?limit&cursor`. Lists by offer also accept the filter `offerId`.

use proffer_engine::catalog::TenantCatalog;
use proffer_engine::catalog::tables::table::Resolved;
use proffer_engine::keys::OfferKey;
use proffer_engine::model::Ref;

use crate::context::request::RequestContext;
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
    match ctx.query.get("limit").map(str::parse) {
        None => Ok(PAGE_DEFAULT),
        Some(Ok(limit)) if (1..=PAGE_MAX).contains(&limit) => Ok(limit),
        Some(_) => Err(Problem::invalid("/query/limit", format!("must be a whole number from 1 to {PAGE_MAX}"))),
    }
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
        let offer = |member: &str| {
            let name = ctx.query.get(member);
            name.map(|name| offer_of(&ctx.view.catalog, member, name)).transpose()
        };
        Ok(Page { only: offer("offerId")?, after: offer("cursor")?, limit: limit(ctx)? })
    }

    /// Returns the items of `all` that are on this page, and whether more follow. `all` is ordered by offer.
    pub fn of<T>(&self, all: impl Iterator<Item = (OfferKey, T)>) -> (Vec<T>, bool) {
        let is_wanted = |(offer, _): &(OfferKey, T)| {
            self.only.is_none_or(|only| only == *offer) && self.after.is_none_or(|after| after < *offer)
        };
        let mut found: Vec<T> = all.filter(is_wanted).map(|(_, one)| one).take(self.limit + 1).collect();
        let has_more = found.len() > self.limit;
        found.truncate(self.limit);
        (found, has_more)
    }
}

fn offer_of(catalog: &TenantCatalog, member: &str, name: &str) -> Result<OfferKey, Problem> {
    match catalog.offers().resolve(&Ref(name.to_owned())) {
        Resolved::Found(offer) => Ok(offer),
        Resolved::Unknown | Resolved::Ambiguous => {
            Err(Problem::invalid(&format!("/query/{member}"), format!("{name:?} does not exist")))
        }
    }
}
