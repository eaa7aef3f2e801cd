//! Access control, as callers meet it.

use std::fmt::Write as _;

use axum::body::Body;
use axum::http::{Request, StatusCode};
use proffer_api::auth::access::Access;
use proffer_api::server::routes::routes;
use proffer_engine::catalog::Role;

use crate::node::Node;

/// A path of the pattern, to things that do not exist.
fn path_of(pattern: &str) -> String {
    let path = pattern.replace("{kind}", "offers").replace("{node}", "n9").replace("{shard}", "99");
    let parts = path.split('/').map(|part| if part.starts_with('{') { "none" } else { part });
    parts.collect::<Vec<_>>().join("/")
}

#[tokio::test(start_paused = true)]
async fn every_route_lets_in_the_roles_of_the_golden_table_and_nobody_without_a_key() {
    let node = Node::start().await;
    let mut table = String::new();
    for route in routes() {
        let path = path_of(route.path);
        for key in [None, Some("wrong")] {
            let request = Request::builder().method(route.method).uri(&path);
            let request = key.into_iter().fold(request, |request, key| request.header("X-API-Key", key));
            let status = node.send(request.body(Body::from("{}")).unwrap()).await.status;
            let is_open = route.access == Access::Open;
            assert_eq!(status != StatusCode::UNAUTHORIZED, is_open, "{} {path} {key:?}: {status}", route.method);
        }
        let mut let_in = Vec::new();
        for role in Role::ALL {
            let status = node.call_as(*role, route.method, &path, "{}").await.status;
            assert_ne!(status, StatusCode::UNAUTHORIZED, "{role:?} {} {path}", route.method);
            if status != StatusCode::FORBIDDEN {
                let_in.push(role.as_str());
            }
        }
        writeln!(table, "{:<6} {:<54} {}", route.method, route.path, let_in.join(" ")).unwrap();
    }
    insta::assert_snapshot!(table);
}

#[tokio::test(start_paused = true)]
async fn probes_need_no_key() {
    let node = Node::start().await;
    for path in ["/livez", "/readyz", "/readyz?verbose"] {
        let request = Request::builder().uri(path).body(Body::empty()).unwrap();
        assert_eq!(node.send(request).await.status, StatusCode::OK, "{path}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_mandatory_offer_needs_an_admin() {
    let node = Node::start().await;
    let body = r#"{"name": "Notice", "mandatory": true, "mandatoryReason": "law", "mandatoryApprovedBy": "jane",
        "mandatoryExpiresAt": "2027-01-01T00:00:00Z"}"#;
    assert_eq!(node.call_as(Role::Editor, "POST", "/api/v1/offers", body).await.status, StatusCode::FORBIDDEN);
    assert_eq!(node.call_as(Role::Admin, "POST", "/api/v1/offers", body).await.status, StatusCode::CREATED);
}
