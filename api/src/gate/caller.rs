//! Identifies a caller by API key or token, and checks the caller's roles.

use std::sync::Arc;

use axum::http::HeaderMap;
use proffer_cluster::catalog::keyring::Identity;

use crate::auth::access::{self, Access, Route};
use crate::auth::jwt::{self, Issuer};
use crate::auth::key::is_damaged;
use crate::context::app::App;
use crate::problem::Problem;

/// Authenticates the caller, checks its roles against the route, and returns its identity.
pub(crate) fn admit(app: &App, route: &Route, headers: &HeaderMap) -> Result<Arc<Identity>, Problem> {
    let identity = authenticate(app, route, headers)?;
    if let Access::Roles(roles) = route.access
        && !access::allows(route.access, &identity.roles)
    {
        let roles = roles.iter().map(|role| role.as_str()).collect::<Vec<_>>().join(", ");
        return Err(Problem::Forbidden(format!(
            "the caller {:?} has no role that allows this request; it needs one of: {roles}",
            identity.name
        )));
    }
    if route.reads_customers {
        access::check_reads_customers(&identity.roles)?;
    }
    Ok(identity)
}

fn authenticate(app: &App, route: &Route, headers: &HeaderMap) -> Result<Arc<Identity>, Problem> {
    // A node that takes no tokens does not read the header: clients may send it for what is before the node.
    let token = app.config.issuer.as_ref().and_then(|issuer| Some((issuer.load(), jwt::shown(headers)?)));
    let identity = match (headers.get("x-api-key"), token) {
        (Some(key), None) => key_identity(app, route, key.as_bytes())?,
        (None, Some((issuer, token))) => Arc::new(token_identity(app, route, &issuer, token)?),
        (None, None) => {
            return Err(Problem::Unauthenticated("the header X-API-Key is missing; send your API key in it"));
        }
        (Some(_), Some(_)) => {
            return Err(Problem::invalid(
                "/headers/Authorization",
                "must not be sent together with X-API-Key; send either a token or an API key",
            ));
        }
    };
    match headers.get("x-tenant-id") {
        Some(tenant) if tenant.as_bytes() != identity.tenant.0.as_bytes() => Err(Problem::Forbidden(
            "the header X-Tenant-Id does not match the tenant of the API key or token; correct or remove the header"
                .to_owned(),
        )),
        _ => Ok(identity),
    }
}

/// Returns the identity of an API key's holder.
fn key_identity(app: &App, route: &Route, key: &[u8]) -> Result<Arc<Identity>, Problem> {
    if is_damaged(key) {
        return Err(Problem::Unauthenticated("the key in X-API-Key is incomplete or mistyped; copy it again"));
    }
    let mac = app.pepper.mac(key);
    let identity = match route.works_without_lease {
        true => app.handle.last_known_api_key(&mac),
        false => app.handle.verify_api_key(&mac)?,
    };
    identity.ok_or(Problem::Unauthenticated(
        "the key in X-API-Key is unknown, revoked or expired; ask an admin for a new API key",
    ))
}

/// Verifies a JWT, and returns the identity of its subject.
fn token_identity(app: &App, route: &Route, issuer: &Issuer, token: &str) -> Result<Identity, Problem> {
    let now = if route.works_without_lease { app.handle.time()? } else { app.handle.leased_time()? };
    let identity = issuer.identity(token, now)?;
    let is_known = app.handle.tenant(&identity.tenant).is_some();
    is_known.then_some(identity).ok_or(Problem::Unauthenticated(
        "the token's tenant does not exist; check the claim proffer_tenant or the node's --jwt-tenant",
    ))
}
