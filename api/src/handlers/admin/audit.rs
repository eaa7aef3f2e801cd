//! `GET /audit`: the trail of changes to a tenant's catalog, with their authors and previous values.

use std::sync::Arc;

use proffer_engine::fields::record::Field;

use crate::context::request::{HandlerResult, RequestContext};
use crate::handlers::admin::api_keys::authored;
use crate::handlers::pages::number_in_query;
use crate::limits::AUDIT_PAGE_MAX;
use crate::response::json_ok;
use crate::wire::audit::{AuditEntry, AuditPage, HeadSigner};
use crate::wire::value::Json;

/// `GET /api/v1/audit?limit&cursor`: lists a page of audit entries, oldest first.
pub async fn list(ctx: Arc<RequestContext>) -> HandlerResult {
    let limit = number_in_query(&ctx, "limit", 1, AUDIT_PAGE_MAX)?.unwrap_or(AUDIT_PAGE_MAX);
    let after = number_in_query(&ctx, "cursor", 0, u64::MAX)?.unwrap_or(0);
    let catalog = authored(&ctx, ctx.tenant())?;
    let entries: Vec<_> = catalog.trail().after(after).take(limit as usize).collect();
    let last = entries.last().map(|entry| entry.number).filter(|last| *last < catalog.trail().head().0);
    let items = entries.into_iter().map(|entry| AuditEntry::from(&*entry)).collect();
    let page = AuditPage { items, next_cursor: last.map(|last| last.to_string()) };
    Ok(json_ok(&Json(&page.write())))
}

/// `GET /api/v1/audit/head`: returns the signed hash of the newest audit entry.
pub async fn head(ctx: Arc<RequestContext>) -> HandlerResult {
    let catalog = authored(&ctx, ctx.tenant())?;
    let signer = HeadSigner::of_cluster(&ctx.handle().secret());
    let head = signer.sign(ctx.tenant(), catalog.trail().head(), ctx.handle().time()?);
    Ok(json_ok(&Json(&head.write())))
}
