//! Lists of entities: their query parameters and their pages.

use std::sync::Arc;

use proffer_engine::catalog::list::DateRange;
use proffer_engine::catalog::{EntityKind, Filter};
use proffer_engine::model::Status;

use crate::context::request::{HandlerResult, RequestContext};
use crate::handlers::pages::{PageOf, bad_parameter, limit};
use crate::handlers::pausing::offloaded;
use crate::problem::Problem;
use crate::response::json_ok;
use crate::wire::value::Json;

/// Returns the query parameters of a list of `kind`.
pub const fn parameters(kind: EntityKind) -> &'static [&'static str] {
    macro_rules! common_and {
        ($($name:literal),*) => {
            &[
                "search", "text", "status", $($name,)*
                "createdFrom", "createdTo", "updatedFrom", "updatedTo", "sort", "limit", "cursor",
            ]
        };
    }

    match kind {
        EntityKind::SubCategory => common_and!(),
        EntityKind::Offer => {
            common_and!("categoryId", "offerId", "shared", "tags", "channelId", "scheduledFrom", "scheduledTo")
        }
        EntityKind::Creative | EntityKind::Placement | EntityKind::Activity | EntityKind::Rule | EntityKind::Policy => {
            common_and!("categoryId", "offerId", "shared", "tags", "channelId")
        }
        _ => common_and!("categoryId", "offerId", "shared", "tags"),
    }
}

/// Responds with the page of entities that the query asks for. A background thread scans the table and writes the JSON.
pub async fn page(ctx: &RequestContext, kind: EntityKind, category: Option<&str>) -> HandlerResult {
    let filter = read_filter(ctx, category)?;
    let view = Arc::clone(&ctx.view);
    offloaded(&ctx.app, move || -> HandlerResult {
        let page = view.catalog.list(kind, &filter).map_err(bad_parameter)?;
        let answer = PageOf { items: page.items.iter().map(Json).collect(), next_cursor: page.next_cursor };
        Ok(json_ok(&answer))
    })
    .await?
}

fn read_filter(ctx: &RequestContext, category: Option<&str>) -> Result<Filter, Problem> {
    let status = match ctx.query.get("status") {
        None => None,
        Some(name) => Some(Status::parse(name).ok_or_else(|| {
            let names = Status::ALL.iter().map(|status| status.as_str()).collect::<Vec<_>>().join(", ");
            Problem::invalid("/query/status", format!("must be one of {names}"))
        })?),
    };

    let parameter = |name: &str| ctx.query.get(name).map(str::to_owned);
    let tags = ctx.query.get("tags").into_iter().flat_map(|tags| tags.split(',')).map(str::trim);
    Ok(Filter {
        status,
        category_id: category.map(str::to_owned),
        offer_id: parameter("offerId"),
        channel_id: parameter("channelId"),
        text: ctx.query.get("text").map(|text| text.trim().to_owned()),
        search: parameter("search"),
        is_shared: ctx.query.flag("shared")?,
        tags: tags.filter(|tag| !tag.is_empty()).map(str::to_owned).collect(),
        created: DateRange { from: parameter("createdFrom"), to: parameter("createdTo") },
        updated: DateRange { from: parameter("updatedFrom"), to: parameter("updatedTo") },
        scheduled: DateRange { from: parameter("scheduledFrom"), to: parameter("scheduledTo") },
        sort: parameter("sort"),
        limit: Some(limit(ctx)?),
        cursor: parameter("cursor"),
    })
}
