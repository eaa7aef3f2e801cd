//! The list of all routes, and the OpenAPI document that is made from it.

use std::sync::{Arc, LazyLock};

use axum::body::Bytes;
use axum::response::Response;
use proffer_engine::fields::record::Field;
use proffer_engine::value::Value;

use crate::auth::access::{Access, Content, Route, route};
use crate::auth::tags;
use crate::context::app::App;
use crate::context::request::QueryParams;
use crate::gate::Routes;
use crate::handlers::{admin, catalog, customers, decisions, insights};
use crate::problem::Problem;
use crate::response::with_content_type;
use crate::{metrics, openapi};

/// Returns all routes with their handlers. The OpenAPI document names its components in this order.
pub(crate) fn all() -> Routes {
    let parts = [
        admin::probe_routes,
        document_routes,
        catalog::entity_routes,
        insights::routes,
        catalog::content_routes,
        catalog::change_sets::routes,
        admin::tenant_routes,
        decisions::routes,
        decisions::redemptions::routes,
        customers::routes,
        catalog::import_routes,
        metrics::routes,
        admin::cluster_routes,
    ];
    parts.into_iter().fold(Routes::default(), |routes, add| add(routes))
}

/// Returns the description of every route.
pub fn routes() -> &'static [Route] {
    static ROUTES: LazyLock<Vec<Route>> = LazyLock::new(|| all().declared);
    &ROUTES
}

/// Returns the OpenAPI document, which is generated on first use.
pub fn document() -> &'static serde_json::Value {
    static DOCUMENT: LazyLock<serde_json::Value> = LazyLock::new(|| openapi::describe(routes()));
    &DOCUMENT
}

/// Adds the OpenAPI document and its page.
fn document_routes(routes: Routes) -> Routes {
    let open = |path| route("GET", path, Access::Open);
    routes
        .tag(tags::REFERENCE)
        .open(
            open("/api/v1/openapi.json")
                .summary("Get the OpenAPI document")
                .description("Returns this reference as OpenAPI 3.1, for code generators and other tools.")
                .answers(&[200], Content::Read(Value::shape)),
            serve_document,
        )
        .open(
            open("/api/v1/docs")
                .summary("Get the reference page")
                .description("Returns this reference as a self-contained web page.")
                .answers(&[200], Content::Page),
            openapi::serve_page,
        )
}

/// `GET /api/v1/openapi.json`.
async fn serve_document(_: Arc<App>, _: QueryParams) -> Result<Response, Problem> {
    static BYTES: LazyLock<Bytes> =
        LazyLock::new(|| serde_json::to_vec(document()).expect("a JSON value can be written").into());
    Ok(with_content_type(BYTES.clone().into(), "application/json"))
}

#[cfg(test)]
mod tests {
    use proffer_engine::catalog::Role;

    use super::*;
    use crate::auth::access::{WRITE, allows};

    #[test]
    fn only_probes_and_the_interfaces_description_are_open() {
        let open: Vec<_> =
            routes().iter().filter(|route| route.access == Access::Open).map(|route| route.path).collect();
        assert_eq!(open, ["/livez", "/readyz", "/api/v1/openapi.json", "/api/v1/docs"]);
    }

    #[test]
    fn a_channel_key_neither_reads_nor_writes_what_is_authored() {
        for route in routes().iter().filter(|route| route.path.starts_with("/api/v1/offers")) {
            assert!(!allows(route.access, &[Role::Channel]), "{} {}", route.method, route.path);
        }
    }

    #[test]
    fn whatever_an_editor_may_write_can_be_waited_for() {
        let written = routes().iter().filter(|route| route.method != "GET" && route.access == WRITE);
        let mut count = 0;
        let mut waited = 0;
        for route in written {
            count += 1;
            waited += usize::from(route.writes_catalog);
        }
        assert_eq!((count, waited), (5 * 15 + 5 + 5 + 3, count));
        assert!(routes().iter().all(|route| !(route.writes_catalog && route.method == "GET")));
    }

    #[test]
    fn a_viewer_changes_nothing() {
        let changes = |route: &Route| route.method != "GET" && allows(route.access, &[Role::Viewer]);
        let mut allowed = routes().iter().filter(|route| changes(route));
        assert_eq!(
            allowed.next().map(|route| route.path),
            Some("/api/v1/algorithm-models/{id}/score"),
            "scores of rows"
        );
        assert_eq!(allowed.next().map(|route| route.path), Some("/api/v1/simulate"), "a dry run");
        assert_eq!(allowed.next().map(|route| route.path), Some("/api/v1/why-not"), "the same, for one offer");
        assert_eq!(allowed.next().map(|route| route.path), Some("/api/v1/replay"), "what was decided, again");
        assert_eq!(allowed.next().map(|route| route.path), Some("/api/v1/what-if"), "and what would be");
        assert_eq!(allowed.next().map(|route| route.path), Some("/api/v1/counterfactuals"), "or would have been");
        assert_eq!(allowed.next().map(|route| route.path), Some("/api/v1/forecast"), "the same, day after day");
        assert!(allowed.next().is_none());
    }
}
