//! The liveness and readiness probes: `/livez` and `/readyz`.

use std::sync::Arc;

use axum::http::StatusCode;
use axum::response::Response;
use proffer_cluster::requests::Status;

use crate::context::app::App;
use crate::context::request::QueryParams;
use crate::problem::Problem;
use crate::response::json;

#[derive(schemars::JsonSchema, serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Health {
    status: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    details: Option<Details>,
}

#[derive(schemars::JsonSchema, serde::Serialize)]
#[serde(rename_all = "camelCase")]
/// Details of the node's readiness. Returned with `?verbose`.
pub struct Details {
    reasons: Vec<String>,
    remarks: Vec<String>,
    catalog_revision: u64,
    shards: u16,
    panics: u64,
}

impl Details {
    /// Returns the readiness details of a node that is starting: `reason`, followed by the reasons in `status`.
    pub fn unready(reason: &str, status: Option<Status>) -> Self {
        let (revision, shards) = status.as_ref().map_or((0, 0), |status| (status.revision.0, status.shards));
        let (own, remarks) = status.map_or_else(Default::default, |status| (status.reasons, status.remarks));
        let reasons = std::iter::once(reason.to_owned()).chain(own).collect();
        Details { reasons, remarks, catalog_revision: revision, shards, panics: 0 }
    }
}

/// Builds the response of a probe.
pub fn health(code: StatusCode, status: &'static str, details: Option<Details>) -> Response {
    json(code, &Health { status, details })
}

/// Builds the response of a successful liveness probe.
pub fn alive() -> Response {
    health(StatusCode::OK, "live", None)
}

/// `GET /livez`: the liveness probe, which always returns 200.
pub async fn live(_: Arc<App>, _: QueryParams) -> Result<Response, Problem> {
    Ok(alive())
}

/// `GET /readyz`: 503 for a fault of this node, else 200. `?verbose` lists all faults, including the cluster's.
pub async fn ready(app: Arc<App>, query: QueryParams) -> Result<Response, Problem> {
    let status = app.handle.status();
    let (code, label) = match status.takes_traffic {
        true => (StatusCode::OK, "ready"),
        false => (StatusCode::SERVICE_UNAVAILABLE, "notReady"),
    };
    let details = query.flag("verbose")?.then(|| Details {
        reasons: status.reasons,
        remarks: status.remarks,
        catalog_revision: status.revision.0,
        shards: status.shards,
        panics: app.meters.panics.get(),
    });
    Ok(health(code, label, details))
}
