//! Lists the codes of a pool, and looks up one code.

use std::sync::Arc;

use proffer_cluster::client::redemptions::CodeRecord;
use proffer_engine::catalog::CodeId;
use proffer_engine::record;

use super::Pool;
use crate::context::request::{HandlerResult, RequestContext, typed};
use crate::handlers::pages::PageOf;
use crate::handlers::pausing::run_with_pauses;
use crate::limits::CODES_PER_PAGE;
use crate::problem::Problem;
use crate::response::json_ok;

record! {
    /// A search for one personal code.
    pub struct CodeLookup {
        /// The code. Case and surrounding spaces are ignored.
        pub code: String => "code",
    }
}

/// A personal code, with its state and its owner.
#[derive(schemars::JsonSchema, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ListedCode {
    /// The code as the customer sees it.
    pub code: String,
    /// The customer who has the code. It is null for a free or revoked code, and for a redeemed code without an owner.
    pub customer_id: Option<String>,
    /// `free`, `given`, `redeemed` or `revoked`. A code is `redeemed` if it was imported so, or if its owner has reached a lifetime
    /// profile cap on redemptions. A given code whose owner is gone is `revoked`.
    pub state: String,
}

/// A personal code, with its pool, its state and its owner.
#[derive(schemars::JsonSchema, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct FoundCode {
    /// The code, its owner and its state.
    #[serde(flatten)]
    pub listed: ListedCode,
    /// The id of the code's pool.
    pub pool_id: String,
    /// The name of the code's pool.
    pub pool_name: String,
    /// The id of the code's offer.
    pub offer_id: String,
}

impl From<CodeRecord> for ListedCode {
    fn from(CodeRecord { code, state, owner, .. }: CodeRecord) -> Self {
        ListedCode { code, customer_id: owner.map(|owner| owner.0.to_string()), state: state.as_str().to_owned() }
    }
}

fn parse_cursor(cursor: &str) -> Option<CodeId> {
    let (upload, number) = cursor.split_once('-')?;
    Some(CodeId { upload: upload.parse().ok()?, number: number.parse().ok()? })
}

pub(super) async fn list(ctx: Arc<RequestContext>) -> HandlerResult {
    let pool = Pool::of(&ctx)?;
    let start = ctx.query.get("cursor").map_or(Some(CodeId::default()), parse_cursor);
    let start = start.ok_or_else(|| Problem::invalid("/query/cursor", "must be the nextCursor of an earlier page"))?;

    let mut records = ctx.handle().list_codes(&ctx.view, pool.key, start, CODES_PER_PAGE + 1, ctx.deadline).await?;
    let next_cursor = records.get(CODES_PER_PAGE).map(|next| format!("{}-{}", next.id.upload, next.id.number));
    records.truncate(CODES_PER_PAGE);

    let items: Vec<ListedCode> = records.into_iter().map(ListedCode::from).collect();
    Ok(json_ok(&PageOf { items, next_cursor }))
}

pub(super) async fn look_up(ctx: Arc<RequestContext>) -> HandlerResult {
    let CodeLookup { code } = typed(&ctx.json()?)?;
    let unknown = || Problem::NotFound("no pool has this personal code; check it for typing errors".to_owned());

    let found = run_with_pauses(&ctx, move |ctx, _| {
        let code = code.trim();
        Ok(ctx.handle().generated_codes(&ctx.view).find(code).or_else(|| ctx.view.catalog.find_imported(code)))
    });
    let (pool, id) = found.await?.ok_or_else(unknown)?;

    let records = ctx.handle().list_codes(&ctx.view, pool, id, 1, ctx.deadline).await?;
    let record = records.into_iter().find(|record| record.id == id).ok_or_else(unknown)?;
    let pool = ctx.view.catalog.code_pools().get(pool).ok_or_else(unknown)?;

    Ok(json_ok(&FoundCode {
        listed: record.into(),
        pool_id: pool.id.clone(),
        pool_name: pool.body.name.clone(),
        offer_id: pool.body.offer_id.0.to_string(),
    }))
}
