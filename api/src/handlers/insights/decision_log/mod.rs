//! `GET /decision-log`: the propositions and outcomes of a tenant, by cursor (docs/adr/0064).

pub mod items;

use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use proffer_cluster::client::decision_log::pages::{LogCursor, LogPage};
use proffer_engine::codec;
use proffer_engine::keys::CustomerId;
use proffer_engine::time::Timestamp;

use self::items::{LogItem, Renderer};
use crate::context::request::{HandlerResult, RequestContext};
use crate::handlers::pages::number_in_query;
use crate::handlers::pausing::offloaded;
use crate::limits::{CUSTOMER_ID_BYTES_MAX, LOG_PAGE_MAX, PAGE_MAX};
use crate::problem::Problem;
use crate::response::with_content_type;
use crate::wire::node::NodeName;

/// The first byte of a cursor's signed content. It tells a cursor from a signed trace, and from other layouts.
const CURSOR_FORMAT: u8 = 64;
/// The size of a record as JSON, in bytes, for which a page has room at first.
const USUAL_RECORD_BYTES: usize = 1_024;

/// A page of the decision log. Each record is on a line of its own, and the rest is on the first and the last line.
#[derive(schemars::JsonSchema, serde::Serialize, serde::Deserialize)]
#[schemars(rename = "DecisionLogPage")]
#[serde(rename_all = "camelCase")]
pub struct Page<Items> {
    /// The records. An empty list means that the reader is up to date.
    pub items: Items,
    /// The cursor of the next page. It is never null, and stays valid after an empty page.
    pub next_cursor: String,
    /// True if the nodes that answered had no further record.
    pub up_to_date: bool,
    /// Nodes that did not answer. Their decisions that took nothing, and all watermarks, come when they are back or removed.
    pub unreachable_nodes: Vec<NodeName>,
}

/// The type from which the route's schema is derived.
pub(super) type DecisionLogPage<'a> = Page<Vec<LogItem<'a>>>;

/// `GET /api/v1/decision-log?cursor&limit&from&customerId`: returns the next records.
pub async fn list(ctx: Arc<RequestContext>) -> HandlerResult {
    let limit = number_in_query(&ctx, "limit", 1, LOG_PAGE_MAX)?.unwrap_or(PAGE_MAX as u64) as u32;
    let customer = match ctx.query.get("customerId") {
        Some(id) if !(1..=CUSTOMER_ID_BYTES_MAX).contains(&id.len()) => {
            return Err(Problem::invalid(
                "/query/customerId",
                format!("must be 1 to {CUSTOMER_ID_BYTES_MAX} bytes long"),
            ));
        }
        id => id.map(CustomerId::new),
    };

    // A cursor skips the records that its filter left out, so it is valid only for the same tenant and customer.
    let scope = ctx.handle().customer_hash(ctx.tenant(), customer.as_ref().unwrap_or(&CustomerId::new("")));
    let since = since(&ctx)?;
    let cursor = match ctx.query.get("cursor").filter(|text| !text.is_empty()) {
        Some(text) => open_cursor(&ctx, text, scope).ok_or_else(|| {
            Problem::invalid(
                "/query/cursor",
                "is not a cursor that this cluster issued for this tenant and customerId; use the nextCursor of the \
                 same query, or leave it out",
            )
        })?,
        None => LogCursor::starting_at(since),
    };

    let found = match &customer {
        Some(customer) => Some(ctx.handle().find_profile(ctx.tenant(), customer, ctx.deadline).await?),
        None => None,
    };
    let LogPage { entries, cursor, is_up_to_date, unreachable, view } =
        ctx.handle().read_log(&ctx.view, (cursor, limit), found.as_ref(), ctx.deadline).await?;

    let content = [&[CURSOR_FORMAT], &codec::encode(&(scope, cursor))[..]].concat();
    let next_cursor = URL_SAFE_NO_PAD.encode(ctx.app.config.token_keys.seal_bytes(&content));
    let app = Arc::clone(&ctx.app);
    offloaded(&ctx.app, move || {
        let unreachable_nodes = unreachable.into_iter().map(NodeName).collect();
        let page = Page { items: [(); 0], next_cursor, up_to_date: is_up_to_date, unreachable_nodes };
        let empty = serde_json::to_vec(&page).expect("answers can be written");
        let (before, after) = empty.split_at(r#"{"items":["#.len());

        let records: usize = entries.iter().map(|entry| entry.items.len()).sum();
        let mut json = Vec::with_capacity(empty.len() + records * USUAL_RECORD_BYTES);
        json.extend_from_slice(before);
        Renderer { app: &app, view: &view }.write(&entries, &mut json);
        json.pop_if(|last| *last == b',');
        json.push(b'\n');
        json.extend_from_slice(after);
        with_content_type(json.into(), "application/json")
    })
    .await
}

/// Returns the time that `?from` names, or the beginning of time.
fn since(ctx: &RequestContext) -> Result<Timestamp, Problem> {
    let Some(text) = ctx.query.get("from").filter(|text| !text.is_empty()) else { return Ok(Timestamp(0)) };
    let since = ctx.view.snapshot.calendar().parse_relative(text, ctx.now());
    since.ok_or_else(|| {
        Problem::invalid("/query/from", "must be a date or time, such as 2026-06-01 or 2026-06-01T09:00:00Z")
    })
}

fn open_cursor(ctx: &RequestContext, text: &str, scope: u64) -> Option<LogCursor> {
    let sealed = URL_SAFE_NO_PAD.decode(text).ok()?;
    let content = ctx.app.config.token_keys.open_bytes(&sealed)?.strip_prefix(&[CURSOR_FORMAT])?;
    let (issued_for, cursor): (u64, LogCursor) = codec::decode("cursor", content).ok()?;
    (issued_for == scope).then_some(cursor)
}
