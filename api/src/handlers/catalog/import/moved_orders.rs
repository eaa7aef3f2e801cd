//! Imports the orders that merged ids remember, so that the law "Once per id" outlasts a move (docs/adr/0079).

use std::collections::HashSet;

use proffer_cluster::requests::Call;
use proffer_cluster::types::error::Error;
use proffer_engine::fields::fault::Faults;
use proffer_engine::keys::CustomerId;
use proffer_engine::profile::command::{LeftBehind, Sharing};
use proffer_engine::time::Timestamp;

use crate::context::request::RequestContext;
use crate::wire::history::{MovedOrderLine, PastLine};
use crate::wire::opt_outs::parse_time;

/// The orders of one line with `movedOrders`.
pub(super) struct MovedOrders {
    id: CustomerId,
    /// The customer who has the orders; `None` if the exporter knew only a hash of that id.
    holder: Option<CustomerId>,
    /// The hash of each `orderId`, and its expiry.
    orders: Vec<(u64, Timestamp)>,
    exported_at: Timestamp,
}

impl MovedOrders {
    /// Reads a line that was exported at `exported_at`. `own_exporter` is the `exportedBy` of this tenant's own exports.
    pub(super) fn read(
        line: PastLine,
        exported_at: Timestamp,
        own_exporter: &str,
        faults: &mut Faults,
    ) -> Option<Self> {
        let has_record = [&line.outcome, &line.event_type, &line.order_id].into_iter().any(Option::is_some);
        let is_foreign = line.exported_by.is_some_and(|exporter| *exporter.0 != *own_exporter);
        if has_record || line.summary.is_some() || line.empty || line.deleted || !is_foreign {
            faults.add_at("movedOrders", "applies only to a line without a record that another tenant has exported");
            return None;
        }

        let parse =
            |order: &MovedOrderLine| u64::from_str_radix(&order.hash.0, 16).ok().zip(parse_time(&order.expires_at.0));
        let Some(orders) = line.moved_orders.iter().map(parse).collect() else {
            faults.add_at("movedOrders", "must have the hashes and times that the export has written");
            return None;
        };

        let holder = line.moved_to.map(|holder| CustomerId(holder.0));
        Some(MovedOrders { id: CustomerId(line.customer_id.0), holder, orders, exported_at })
    }

    /// Has the id remember the orders, unless this tenant knows something later about it.
    /// Returns true if the id lacked one of them.
    pub(super) async fn import(&self, ctx: &RequestContext) -> Result<bool, Error> {
        let handle = ctx.handle();
        if handle.predates_erasure(ctx.tenant(), &self.id, self.exported_at, Call::until(ctx.deadline)).await? {
            return Ok(false);
        }

        let known = self.remembered(ctx).await?;
        let is_new = self.orders.iter().any(|(hash, until)| ctx.now() < *until && !known.contains(hash));

        let holder = Sharing { given_to: Vec::from_iter(self.holder.clone()), inherited_from: None };
        let latest = ctx.now().plus_ms(ctx.view.catalog.quotas().history_ms());
        let left = LeftBehind::of_orders(self.orders.iter().map(|&(hash, until)| (hash, until.min(latest))).collect());

        handle.import_left_behind(ctx.tenant(), (&self.id, holder), left, ctx.deadline).await?;
        Ok(is_new)
    }

    /// Returns the hashes of the orders that the id remembers now.
    async fn remembered(&self, ctx: &RequestContext) -> Result<HashSet<u64>, Error> {
        let found = ctx.handle().find_profile(ctx.tenant(), &self.id, ctx.deadline).await?;
        let orders = if found.customer == self.id {
            let history = found.profile.as_ref().and_then(|profile| profile.interactions.as_ref());
            history.map(|history| history.merges.moved_orders().to_vec()).unwrap_or_default()
        } else {
            ctx.handle().moved_orders(ctx.tenant(), (&self.id, &found.customer), ctx.deadline).await?
        };
        Ok(orders.iter().map(|order| order.hash).collect())
    }
}
