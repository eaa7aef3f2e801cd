//! `GET /whoami` and `GET /consoles`: the caller's identity, and the Studio's address on each node.

use std::sync::Arc;

use crate::context::request::{HandlerResult, RequestContext};
use crate::response::json_ok;
use crate::wire::node::NodeName;

#[derive(schemars::JsonSchema, serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Caller<'a> {
    /// The name of the caller's API key, or the subject of the caller's JWT.
    name: &'a str,
    tenant: &'a str,
    roles: Vec<&'static str>,
    /// The tenant's time zone.
    time_zone: &'a str,
}

/// `GET /api/v1/whoami`: returns the caller's name, tenant and roles.
pub async fn whoami(ctx: Arc<RequestContext>) -> HandlerResult {
    let caller = Caller {
        name: &ctx.identity.name,
        tenant: &ctx.tenant().0,
        roles: ctx.identity.roles.iter().map(|role| role.as_str()).collect(),
        time_zone: &ctx.view.catalog.settings().time_zone,
    };
    Ok(json_ok(&caller))
}

#[derive(schemars::JsonSchema, serde::Serialize)]
pub(super) struct Consoles {
    /// The node that produced this response.
    node: NodeName,
    /// The nodes that can be reached and serve the Studio.
    items: Vec<Console>,
}

#[derive(schemars::JsonSchema, serde::Serialize)]
struct Console {
    node: NodeName,
    url: String,
}

/// `GET /api/v1/consoles`: lists the Studio's address on each reachable node.
pub async fn consoles(ctx: Arc<RequestContext>) -> HandlerResult {
    let answers = ctx.handle().consoles(ctx.deadline).await.answers.into_iter();
    let items = answers.filter_map(|(node, url)| Some(Console { node: NodeName(node), url: url? })).collect();
    Ok(json_ok(&Consoles { node: NodeName(ctx.handle().report().node), items }))
}
