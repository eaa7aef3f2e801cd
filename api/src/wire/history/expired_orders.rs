//! The `expiredOrders` of a summary's line: reads them in an import, and writes them in an export.

use proffer_engine::calendar::iso;
use proffer_engine::profile::ledger::expired_orders::{ExpiredOrders, OrderMark};

use crate::wire::history::ExpiredOrderLine;
use crate::wire::opt_outs::parse_time;

/// An order that still counts, although its details have expired.
#[derive(Clone, schemars::JsonSchema, serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ListedExpiredOrder {
    /// The time of the order's first report.
    reported_at: String,
    /// A hash of the `orderId`, as 16 hex digits. Without it, the entry stands for all orders up to its time.
    #[serde(skip_serializing_if = "Option::is_none")]
    hash: Option<String>,
}

/// Returns the entries for `orders`, oldest first.
pub(crate) fn write(orders: &ExpiredOrders) -> Vec<ListedExpiredOrder> {
    let listed = orders.listed().iter().map(|order| (order.at, Some(order.hash)));
    let mut entries = Vec::from_iter(listed.chain(orders.last_unlisted().map(|at| (at, None))));
    entries.sort_unstable();

    let hex = |hash: u64| format!("{hash:016x}");
    entries.into_iter().map(|(at, hash)| ListedExpiredOrder { reported_at: iso(at), hash: hash.map(hex) }).collect()
}

/// Returns `None` if a hash or a time is invalid.
pub(crate) fn read(entries: &[ExpiredOrderLine]) -> Option<ExpiredOrders> {
    let mut listed = Vec::new();
    let mut last_unlisted = None;
    for entry in entries {
        let at = parse_time(&entry.reported_at.0)?;
        match &entry.hash {
            Some(hash) => listed.push(OrderMark { hash: u64::from_str_radix(&hash.0, 16).ok()?, at }),
            None => last_unlisted = last_unlisted.max(Some(at)),
        }
    }
    Some(ExpiredOrders::new(listed, last_unlisted))
}
