//! `/cluster/tenants`: operators create tenants, issue their first admin key, and revoke stolen admin keys.

use std::sync::Arc;

use axum::http::StatusCode;
use proffer_engine::calendar::iso;
use proffer_engine::catalog::{Op, Role};
use proffer_engine::keys::TenantId;
use proffer_engine::record;

use crate::context::request::{HandlerResult, RequestContext, typed};
use crate::handlers::admin::api_keys::{authored, create_for};
use crate::handlers::admin::cluster::caller;
use crate::response::{at_revision, json, json_ok, no_content};

record! {
    /// A request to create a tenant.
    pub struct Create {
        /// The tenant's name. It cannot be changed later.
        pub tenant: String => "tenant",
    }
}

/// The tenants of the cluster.
#[derive(schemars::JsonSchema, serde::Serialize, serde::Deserialize)]
#[schemars(rename = "Tenants")]
pub struct List {
    /// All tenants.
    pub items: Vec<Listed>,
}

/// A tenant.
#[derive(schemars::JsonSchema, serde::Serialize, serde::Deserialize)]
#[schemars(rename = "Tenant")]
#[serde(rename_all = "camelCase")]
pub struct Listed {
    /// Name of the tenant.
    pub tenant: String,
    /// Creation time of the tenant.
    pub created_at: String,
    /// Number of the tenant's API keys.
    pub api_keys: usize,
}

#[derive(schemars::JsonSchema, serde::Serialize)]
pub(super) struct Created<'a> {
    tenant: &'a str,
}

/// `GET /cluster/tenants`: lists all tenants.
pub async fn list(ctx: Arc<RequestContext>) -> HandlerResult {
    let views = ctx.handle().tenants().into_iter().filter_map(|tenant| ctx.handle().tenant(&tenant));
    let items = views.map(|view| Listed {
        tenant: view.tenant.to_string(),
        created_at: iso(view.catalog.created_at()),
        api_keys: view.catalog.api_keys().count(),
    });
    Ok(json_ok(&List { items: items.collect() }))
}

/// `POST /cluster/tenants`: creates an empty tenant.
pub async fn create(ctx: Arc<RequestContext>) -> HandlerResult {
    let Create { tenant } = typed(&ctx.json()?)?;
    let command = ctx.command_for(&TenantId::new(&tenant), Op::CreateTenant);
    let changed = ctx.handle().change(command, ctx.deadline).await?;
    Ok(at_revision(json(StatusCode::CREATED, &Created { tenant: &tenant }), changed.revision))
}

/// `POST /cluster/tenants/{tenant}/api-keys`: creates an operator or monitor key, or any key if the tenant has no
/// admin.
pub async fn create_key(ctx: Arc<RequestContext>) -> HandlerResult {
    let tenant = TenantId::new(ctx.param("tenant"));
    let now = ctx.handle().time()?;
    let is_administered = authored(&ctx, &tenant)?.api_keys().any(|key| key.grants_admin_access(now));
    create_for(&ctx, &tenant, if is_administered { &[Role::Operator, Role::Monitor] } else { Role::ALL }).await
}

/// `DELETE /cluster/tenants/{tenant}/admin-keys`: revokes a tenant's admin keys, for example after a theft.
pub async fn revoke_admin_keys(ctx: Arc<RequestContext>) -> HandlerResult {
    let tenant = TenantId::new(ctx.param("tenant"));
    authored(&ctx, &tenant)?;
    tracing::warn!(
        by = caller(&ctx),
        %tenant,
        "an operator requested the revocation of a tenant's admin keys; \
         no action is needed if you expect this from the caller in `by`, and otherwise revoke that caller's access"
    );
    let changed = ctx.handle().change(ctx.command_for(&tenant, Op::RevokeAdminKeys), ctx.deadline).await?;
    Ok(at_revision(no_content(), changed.revision))
}
