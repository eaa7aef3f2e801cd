//! The lines of an export that carry the orders which merged ids remember (docs/adr/0079).

use futures_util::FutureExt;
use proffer_cluster::client::in_batches;
use proffer_cluster::requests::Found;
use proffer_engine::calendar::iso;
use proffer_engine::keys::CustomerId;
use proffer_engine::profile::state::merges::{Arrival, MovedOrder};

use crate::context::request::RequestContext;
use crate::handlers::customers::listing::exporter_id;
use crate::limits::MOVED_ORDERS_PER_LINE;
use crate::problem::Problem;

/// A line of an import of history: orders that were reported under an id, and that another customer has.
#[derive(Clone, schemars::JsonSchema, serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct ListedMovedOrders {
    customer_id: String,
    /// The time of the export.
    timestamp: String,
    moved_orders: Vec<ListedMovedOrder>,
    /// The customer who has the orders. Absent if only a hash of that id is known.
    #[serde(skip_serializing_if = "Option::is_none")]
    moved_to: Option<String>,
    exported_by: String,
}

/// An order that a merged id remembers.
#[derive(Clone, schemars::JsonSchema, serde::Serialize)]
#[serde(rename_all = "camelCase")]
struct ListedMovedOrder {
    /// A hash of the `orderId`.
    hash: String,
    /// The time at which the id forgets the order.
    expires_at: String,
}

/// Returns the lines for a profile's own id, and for each id that leads to it.
pub(super) async fn lines_of(ctx: &RequestContext, found: &Found) -> Result<Vec<ListedMovedOrders>, Problem> {
    let history = found.profile.as_ref().and_then(|profile| profile.interactions.as_ref());
    let Some(merges) = history.map(|history| &history.merges) else { return Ok(Vec::new()) };

    let last_person = merges.away().map(|away| &away.into);
    let mut lines = lines_of_id(ctx, (&found.customer, last_person), merges.moved_orders());

    let reads = merges.joined().map(async |Arrival { from, .. }| {
        let orders = ctx.handle().moved_orders(ctx.tenant(), (from, &found.customer), ctx.deadline).await?;
        Ok(lines_of_id(ctx, (from, Some(&found.customer)), &orders))
    });
    lines.extend(in_batches(reads.map(FutureExt::boxed).collect()).await?.concat());
    Ok(lines)
}

/// Returns the lines of one id. They name `person` for the orders that this customer has.
fn lines_of_id(
    ctx: &RequestContext,
    (id, person): (&CustomerId, Option<&CustomerId>),
    orders: &[MovedOrder],
) -> Vec<ListedMovedOrders> {
    let hash = person.map(|person| ctx.handle().customer_hash(ctx.tenant(), person));
    let (of_person, of_others): (Vec<MovedOrder>, _) = orders.iter().partition(|order| Some(order.person) == hash);
    let listed =
        |order: &MovedOrder| ListedMovedOrder { hash: format!("{:016x}", order.hash), expires_at: iso(order.until) };

    let mut lines = Vec::new();
    for (holder, orders) in [(person, of_person), (None, of_others)] {
        lines.extend(orders.chunks(MOVED_ORDERS_PER_LINE).map(|some| ListedMovedOrders {
            customer_id: id.0.to_string(),
            timestamp: iso(ctx.now()),
            moved_orders: some.iter().map(listed).collect(),
            moved_to: holder.map(|holder| holder.0.to_string()),
            exported_by: exporter_id(ctx),
        }));
    }
    lines
}
