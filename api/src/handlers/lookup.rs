//! Finds the entities that a request names in its path, query or body.

use proffer_engine::catalog::tables::table::TableKey;
use proffer_engine::catalog::{EntityKind, Table};
use proffer_engine::keys::OfferKey;
use proffer_engine::model::Entity;

use crate::context::request::RequestContext;
use crate::problem::Problem;

/// Returns the key of the entity that has this id, or else of the only entity that has this name.
pub(crate) fn key_named<K: TableKey, T>(table: &Table<K, T>, name: &str) -> Option<K> {
    table.key_of(name).or_else(|| Some(table.by_name(name)?.key))
}

/// Returns the entity that the path parameter `id` names, or a 404 that calls the entity a `noun`.
pub(super) fn in_path<'a, K: TableKey, T>(
    ctx: &RequestContext,
    table: &'a Table<K, T>,
    noun: &str,
) -> Result<&'a Entity<K, T>, Problem> {
    let id = ctx.param("id");
    table.by_id(id).map(AsRef::as_ref).ok_or_else(|| Problem::not_found(format!("{noun} {id:?}")))
}

/// Returns the offer that a query parameter names, or `None` if the parameter is absent.
pub(super) fn offer_in_query(ctx: &RequestContext, parameter: &str) -> Result<Option<OfferKey>, Problem> {
    let Some(name) = ctx.query.get(parameter) else { return Ok(None) };
    let unknown = || {
        let message = match ctx.view.catalog.has_name(EntityKind::Offer, name) {
            true => format!("more than one offer is named {name:?}; use the id"),
            false => format!("the offer {name:?} does not exist"),
        };
        Problem::invalid(&format!("/query/{parameter}"), message)
    };
    key_named(ctx.view.catalog.offers(), name).map(Some).ok_or_else(unknown)
}
