//! Quotas of tenants, and their use (docs/reference/limits.md).

use std::sync::Arc;

use proffer_cluster::catalog::view::TenantView;
use proffer_engine::catalog::Op;
use proffer_engine::fields::record::Field;
use proffer_engine::keys::TenantId;
use proffer_engine::model::settings::quotas::{Quotas, TableUse};

use crate::auth::access::{Content, MONITOR, OPERATE, TENANT, Takes, route, write};
use crate::auth::tags;
use crate::context::request::{HandlerResult, RequestContext};
use crate::gate::Routes;
use crate::problem::Problem;
use crate::response::{at_revision, json_ok};
use crate::wire::value::Json;

pub(super) fn serve(routes: Routes) -> Routes {
    let quotas = "/cluster/tenants/{tenant}/quotas";
    let content = Content::Read(Quotas::shape);
    routes
        .tag(tags::SETTINGS)
        .on(
            route("GET", "/api/v1/quotas", TENANT)
                .summary("Get your quotas")
                .description("Returns the quotas that an operator has set for your tenant, or their defaults.")
                .answers(&[200], content),
            get,
        )
        .on(
            route("GET", "/api/v1/usage", TENANT)
                .summary("Get your usage")
                .description("Returns how much of each limited table your tenant uses.")
                .response::<Usage>(),
            usage,
        )
        .tag(tags::TENANTS)
        .on(
            route("GET", quotas, MONITOR)
                .summary("Get a tenant's quotas")
                .description("Returns the quotas of any tenant, including the defaults.")
                .answers(&[200], content),
            get,
        )
        .on(
            write("PUT", quotas, OPERATE)
                .summary("Update a tenant's quotas")
                .description("Replaces the quotas that you send. `null` resets a quota to its default.")
                .request(Takes::Members(Quotas::shape))
                .answers(&[200], content),
            put,
        )
        .on(
            route("GET", "/cluster/tenants/{tenant}/usage", MONITOR)
                .summary("Get a tenant's usage")
                .description("Returns how much of each limited table the tenant uses.")
                .response::<Usage>(),
            usage,
        )
}

#[derive(schemars::JsonSchema, serde::Serialize)]
struct Usage {
    items: Vec<UsedTable>,
}

#[derive(schemars::JsonSchema, serde::Serialize)]
struct UsedTable {
    table: &'static str,
    /// The amount in use. For a sharded table: the usage of the fullest shard, times the number of shards.
    used: u64,
    limit: u64,
}

/// Returns the tenant that the path names, or the caller's tenant if the path names none.
fn tenant(ctx: &RequestContext) -> Result<Arc<TenantView>, Problem> {
    let Some((_, name)) = ctx.path.first() else { return Ok(Arc::clone(&ctx.view)) };
    ctx.handle().tenant(&TenantId::new(name)).ok_or_else(|| Problem::not_found(format!("tenant {name:?}")))
}

async fn get(ctx: Arc<RequestContext>) -> HandlerResult {
    Ok(json_ok(&Json(&tenant(&ctx)?.catalog.quotas().write())))
}

async fn put(ctx: Arc<RequestContext>) -> HandlerResult {
    let command = ctx.command_for(&tenant(&ctx)?.tenant, Op::UpdateQuotas { patch: ctx.json()? });
    let changed = ctx.handle().change(command, ctx.deadline).await?;
    Ok(at_revision(get(ctx).await?, changed.revision))
}

async fn usage(ctx: Arc<RequestContext>) -> HandlerResult {
    let view = tenant(&ctx)?;
    let mut tables = ctx.handle().usage(&view, ctx.deadline).await?;
    tables.extend(ctx.app.usage(&view.tenant));
    let items = tables.into_iter().map(|TableUse { table, used, limit }| UsedTable { table, used, limit }).collect();
    Ok(json_ok(&Usage { items }))
}
