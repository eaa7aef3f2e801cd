//! `POST /sites/{id}/customer-tokens`: a site's server vouches for a customer.

use std::sync::Arc;

use proffer_engine::calendar::iso;
use proffer_engine::keys::CustomerId;

use crate::context::request::{HandlerResult, RequestContext, typed};
use crate::limits::CUSTOMER_TOKEN_SECONDS_MAX;
use crate::problem::Problem;
use crate::response::json_ok;
use crate::tokens::site::CustomerToken;
use crate::wire::profile::NewCustomerToken;

/// A customer token, which a web page sends instead of the signed-in customer's id.
#[derive(schemars::JsonSchema, serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct IssuedCustomerToken {
    token: String,
    expires_at: String,
}

/// Issues a customer token. Nothing is stored.
pub(super) async fn issue(ctx: Arc<RequestContext>) -> HandlerResult {
    let id = ctx.param("id");
    let catalog = &ctx.view.catalog;
    let site = catalog.sites().by_id(id).or_else(|| catalog.site(id));
    let site = site.ok_or_else(|| Problem::not_found(format!("site {id:?}")))?;

    let body: NewCustomerToken = typed(&ctx.json()?)?;
    if !(1..=CUSTOMER_TOKEN_SECONDS_MAX).contains(&body.expires_in_seconds) {
        return Err(Problem::invalid("/expiresInSeconds", format!("must be from 1 to {CUSTOMER_TOKEN_SECONDS_MAX}")));
    }

    let expires_at = ctx.now().plus_ms(i64::from(body.expires_in_seconds) * 1_000);
    let content = CustomerToken {
        customer: CustomerId(body.customer_id.0),
        issued_at: ctx.now(),
        expires_at,
        has_profile_access: body.profile_access,
        issuer: ctx.identity.key.clone(),
        version: site.body.token_version,
    };
    ctx.note_customer(&content.customer);

    let token = ctx.site_cipher(&site.id).seal(&content, &*ctx.app.config.entropy);
    Ok(json_ok(&IssuedCustomerToken { token, expires_at: iso(expires_at) }))
}
