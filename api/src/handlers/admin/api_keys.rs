//! `/api-keys`: creates, rotates and revokes API keys (docs/adr/0027). A secret is returned only when it is issued.

use std::sync::Arc;

use axum::http::StatusCode;
use axum::response::Response;
use proffer_engine::calendar::{Calendar, iso};
use proffer_engine::catalog::{ApiKey, NewApiKey, Op, Role, TenantCatalog};
use proffer_engine::fields::moment::Moment;
use proffer_engine::keys::{Revision, TenantId};
use proffer_engine::record;
use proffer_engine::time::{SECOND_MS, Timestamp};

use crate::auth::access::{MONITOR, allows};
use crate::auth::key::KeyText;
use crate::context::request::{HandlerResult, RequestContext, typed};
use crate::handlers::schedules;
use crate::limits::OVERLAP_SECONDS_MAX;
use crate::problem::Problem;
use crate::response::{at_revision, json, json_ok, no_content};

record! {
    /// A request to create an API key.
    pub struct Create {
        /// Name of the key, as shown in lists.
        pub name: String => "name",
        /// Roles granted to the key.
        pub roles: Vec<Role> => "roles",
        /// Expiry time of the key.
        pub expires_at: Option<Moment> => "expiresAt" = None,
    }
}

record! {
    /// A request to give an API key a new secret.
    pub struct Rotate {
        /// Number of seconds for which the previous secrets remain valid.
        pub overlap_seconds: u32 => "overlapSeconds" = 86_400,
        /// Expiry time of the new secret. Defaults to the previous secret's expiry time.
        pub expires_at: Option<Moment> => "expiresAt" = None,
    }
}

/// An API key, without its secret.
#[derive(schemars::JsonSchema, serde::Serialize, serde::Deserialize)]
#[schemars(rename = "ApiKey")]
#[serde(rename_all = "camelCase")]
pub struct Listed<'a> {
    /// Id of the key.
    pub id: &'a str,
    /// Name of the key.
    pub name: &'a str,
    /// Roles granted to the key.
    pub roles: Vec<&'a str>,
    /// Creation time of the key.
    pub created_at: String,
    /// Time when the key's newest secret was created.
    pub rotated_at: String,
    /// Expiry time of the newest secret; null if it never expires.
    pub expires_at: Option<String>,
    /// The time at which the last of the key's earlier secrets expires.
    pub earlier_until: Option<String>,
}

impl<'a> From<&'a ApiKey> for Listed<'a> {
    fn from(key: &'a ApiKey) -> Self {
        Listed {
            id: &key.id,
            name: &key.name,
            roles: key.roles.iter().map(|role| role.as_str()).collect(),
            created_at: iso(key.created_at),
            rotated_at: iso(key.secret.created_at),
            expires_at: expiry_text(key.secret.until),
            earlier_until: key.earlier.iter().map(|secret| secret.until).max().and_then(expiry_text),
        }
    }
}

/// A tenant's API keys.
#[derive(schemars::JsonSchema, serde::Serialize, serde::Deserialize)]
#[schemars(rename = "ApiKeys")]
pub struct List<'a> {
    /// The keys, without their secrets.
    #[serde(borrow)]
    pub items: Vec<Listed<'a>>,
}

/// An API key with its secret. The secret cannot be retrieved again.
#[derive(schemars::JsonSchema, serde::Serialize, serde::Deserialize)]
pub struct IssuedKey<'a> {
    id: &'a str,
    /// The complete API key, including its secret, to send in the `X-API-Key` header.
    pub key: &'a str,
}

fn expiry_text(until: Timestamp) -> Option<String> {
    (until != Timestamp::FOREVER).then(|| iso(until))
}

/// `GET /api/v1/api-keys`: lists the tenant's API keys, without their secrets.
pub async fn list(ctx: Arc<RequestContext>) -> HandlerResult {
    let catalog = authored(&ctx, ctx.tenant())?;
    Ok(json_ok(&List { items: catalog.api_keys().map(Listed::from).collect() }))
}

/// `GET /api/v1/api-keys/{id}`: returns one API key, without its secret.
pub async fn get(ctx: Arc<RequestContext>) -> HandlerResult {
    let catalog = authored(&ctx, ctx.tenant())?;
    Ok(json_ok(&Listed::from(key_in_path(&ctx, &catalog)?)))
}

/// `POST /api/v1/api-keys`: creates an API key in the caller's tenant.
pub async fn create(ctx: Arc<RequestContext>) -> HandlerResult {
    create_for(&ctx, ctx.tenant(), Role::ALL).await
}

/// Creates an API key for `tenant`. Refuses a request for any role that is not in `allowed`.
pub async fn create_for(ctx: &RequestContext, tenant: &TenantId, allowed: &[Role]) -> HandlerResult {
    let body: Create = typed(&ctx.json()?)?;
    check_rights(ctx, &body.roles)?;
    if allows(MONITOR, &body.roles) && tenant != ctx.tenant() {
        // In another tenant, no operator could list or revoke it.
        let message = format!(
            "a key with the role operator or monitor cannot belong to another tenant; create it in your own tenant, {}",
            ctx.tenant()
        );
        return Err(Problem::Forbidden(message));
    }
    if let Some(role) = body.roles.iter().find(|role| !allowed.contains(role)) {
        let message = format!(
            "the tenant {tenant} has a valid admin key, so an operator cannot create a key with the role {} for it; \
             ask the tenant's admin",
            role.as_str()
        );
        return Err(Problem::Forbidden(message));
    }

    let key = KeyText::draw(ctx.now(), &*ctx.app.config.entropy);
    let op = Op::CreateApiKey(NewApiKey {
        id: key.id().to_owned(),
        name: body.name,
        roles: body.roles,
        mac: ctx.app.pepper.mac(key.as_str().as_bytes()),
        expires_at: body.expires_at.map_or(Timestamp::FOREVER, |moment| instant(ctx, &moment)),
        is_from_file: false,
    });

    let changed = ctx.handle().change(ctx.command_for(tenant, op), ctx.deadline).await?;
    Ok(issued_key_response(StatusCode::CREATED, &key, changed.revision))
}

/// `POST /api/v1/api-keys/{id}/rotate`: issues a new secret, and sets an expiry time for the earlier secrets.
pub async fn rotate(ctx: Arc<RequestContext>) -> HandlerResult {
    let body: Rotate = ctx.options()?;
    if body.overlap_seconds > OVERLAP_SECONDS_MAX {
        return Err(Problem::invalid("/overlapSeconds", format!("must be at most {OVERLAP_SECONDS_MAX}")));
    }

    let id = changeable_key_id(&ctx)?;
    let key = KeyText::draw_for(&id, &*ctx.app.config.entropy);
    let op = Op::RotateApiKey {
        id,
        mac: ctx.app.pepper.mac(key.as_str().as_bytes()),
        expires_at: body.expires_at.map(|moment| instant(&ctx, &moment)),
        earlier_until: ctx.handle().time()?.plus_ms(i64::from(body.overlap_seconds) * SECOND_MS),
    };

    let changed = ctx.handle().change(ctx.command(op), ctx.deadline).await?;
    let failing = schedules::failing_after(&ctx, changed.revision).await;
    Ok(schedules::with_header(issued_key_response(StatusCode::OK, &key, changed.revision), failing))
}

/// `DELETE /api/v1/api-keys/{id}`: revokes an API key, and responds once no node accepts the key.
pub async fn revoke(ctx: Arc<RequestContext>) -> HandlerResult {
    let op = Op::RevokeApiKey { id: changeable_key_id(&ctx)? };
    let changed = ctx.handle().change(ctx.command(op), ctx.deadline).await?;
    let failing = schedules::failing_after(&ctx, changed.revision).await;
    Ok(schedules::with_header(at_revision(no_content(), changed.revision), failing))
}

/// Returns the tenant's newest catalog, for reading API keys and the audit trail. Changes to keys take effect at
/// once, even while decisions still use an older catalog revision.
pub(super) fn authored(ctx: &RequestContext, tenant: &TenantId) -> Result<Arc<TenantCatalog>, Problem> {
    ctx.handle().authored(tenant).ok_or_else(|| Problem::not_found(format!("tenant {tenant}")))
}

/// Returns the API key that the path names.
fn key_in_path<'a>(ctx: &RequestContext, catalog: &'a TenantCatalog) -> Result<&'a ApiKey, Problem> {
    let id = ctx.param("id");
    catalog.api_key(id).ok_or_else(|| Problem::not_found(format!("API key {id:?}")))
}

/// Returns the id of the API key in the path. Fails if the caller may not change the key.
fn changeable_key_id(ctx: &RequestContext) -> Result<String, Problem> {
    let catalog = authored(ctx, ctx.tenant())?;
    let key = key_in_path(ctx, &catalog)?;
    check_rights(ctx, &key.roles)?;
    Ok(key.id.clone())
}

/// Checks that the caller may manage a key with `roles`. Only operators may manage operator and monitor keys.
fn check_rights(ctx: &RequestContext, roles: &[Role]) -> Result<(), Problem> {
    if allows(MONITOR, roles) && !ctx.identity.roles.contains(&Role::Operator) {
        return Err(Problem::Forbidden(
            "only an operator can create, rotate or revoke keys with the role operator or monitor; use an operator key"
                .to_owned(),
        ));
    }
    Ok(())
}

fn instant(ctx: &RequestContext, moment: &Moment) -> Timestamp {
    Calendar::of(ctx.view.catalog.settings()).resolve_end(moment)
}

fn issued_key_response(status: StatusCode, key: &KeyText, revision: Revision) -> Response {
    let response = json(status, &IssuedKey { id: key.id(), key: key.as_str() });

    at_revision(response, revision)
}
