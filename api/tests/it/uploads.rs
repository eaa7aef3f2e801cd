//! Bodies that are not one JSON document: lists of codes, NDJSON, forms and gzip. No such body leads to a 500.
//!
//! Each case damages a request that succeeds, so it gets past the lookup of its pool or schema.

use std::io::Write;

use axum::body::Body;
use axum::http::Request;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use proffer_api::auth::access::Takes;
use proffer_api::server::routes::routes;
use proffer_cluster::ports::entropy::Entropy;
use proffer_cluster::ports::testing::SeededEntropy;
use proffer_engine::catalog::Role;
use proffer_fuzz::{Choices, soak_or};

use crate::node::{Node, Reply, key_of};
use crate::trees::STUMPS;

const CODES: &str = "/api/v1/code-pools/{id}/codes";
const REVOKE: &str = "/api/v1/code-pools/{id}/codes/revoke";
const ROWS: &str = "/api/v1/schemas/{id}/rows";
const IMPORT: &str = "/api/v1/import/{kind}";
const MODEL_FILES: &str = "/api/v1/model-files";
const TRACKING: &str = "/v1/batch";

/// Lines that spreadsheets and other programs leave in a file.
const STRAY_LINES: [&str; 10] =
    ["value,limitval", "Promo code", "#N/A", "\u{feff}", "größe", "\"", "{}", "null", "4.1E+12", "\r"];

/// Requests in text that succeed: the route, its parameter and the body.
const TEXTS: [(&str, &str, &str); 8] = [
    (CODES, "pool", "code,customerId,state\nWB-1A2B,ann,given\nWB-3C4D,,free\n"),
    (CODES, "pool", "WB-7Q2K\nWB-8R3L\n"),
    (REVOKE, "pool", "WB-7Q2K\nWB-1A2B\n"),
    (ROWS, "crm", r#"{"id": "ann", "tenure": 3}"#),
    (IMPORT, "offers", r#"{"name": "Boat", "priority": 50}"#),
    (IMPORT, "profiles", r#"{"customerId": "ann", "attributes": {"age": 41}, "segments": ["gold"]}"#),
    (IMPORT, "opt-outs", r#"{"customerId": "bob"}"#),
    (
        IMPORT,
        "history",
        r#"{"customerId": "ann", "outcome": "click", "offerId": "Bike", "timestamp": "2026-06-01T10:00:00Z"}"#,
    ),
];

async fn shop() -> Node {
    let node = Node::start().await;
    node.create("offers", r#"{"name": "Bike"}"#).await;
    node.create("code-pools", r#"{"name": "pool", "offerId": "Bike", "kind": "imported"}"#).await;
    let schema = r#"{"name": "crm", "fields": [{"name": "id", "dataType": "varchar", "isUnique": true},
        {"name": "tenure", "dataType": "integer"}]}"#;
    node.create("schemas", schema).await;
    node
}

fn model_form() -> Vec<u8> {
    let fields = [("file", STUMPS), ("check", "offer.priority,customer.tier,score\n1,basic,0.5\n"), ("options", "{}")];
    let parts = fields
        .map(|(name, text)| format!("--edge\r\nContent-Disposition: form-data; name=\"{name}\"\r\n\r\n{text}\r\n"));
    format!("{}--edge--\r\n", parts.concat()).into_bytes()
}

fn compressed_batch() -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(br#"{"batch": [{"type": "track", "userId": "ann", "event": "visit"}]}"#).unwrap();
    encoder.finish().unwrap()
}

async fn send(node: &Node, route: &str, parameter: &str, body: &[u8]) -> Reply {
    let request = Request::post(route.replace("{id}", parameter).replace("{kind}", parameter));
    let request = if route == TRACKING {
        let credentials = STANDARD.encode(format!("{}:", key_of(Role::Channel)));
        request.header("Authorization", format!("Basic {credentials}"))
    } else {
        request.header("X-API-Key", key_of(Role::Admin))
    };
    let request = match route {
        CODES | REVOKE => request.header("Content-Type", "text/plain"),
        MODEL_FILES => request.header("Content-Type", "multipart/form-data; boundary=edge"),
        TRACKING => request.header("Content-Encoding", "gzip"),
        _ => request.header("Content-Type", "application/x-ndjson"),
    };
    node.send(request.body(Body::from(body.to_vec())).unwrap()).await
}

/// Returns a body with damaged bytes, or with a stray line among its lines.
fn damaged(body: &[u8], choices: &mut Choices<'_>) -> Vec<u8> {
    if choices.below(3) == 0 {
        let mut lines: Vec<&[u8]> = body.split(|byte| *byte == b'\n').collect();
        let place = choices.below(lines.len());
        lines.insert(place, choices.pick(&STRAY_LINES).as_bytes());
        return lines.join(&b'\n');
    }
    let mut body = body.to_vec();
    choices.damage(&mut body);
    body
}

#[tokio::test(start_paused = true)]
async fn no_damaged_upload_is_answered_with_a_server_error() {
    let mut samples = vec![(MODEL_FILES, "", model_form()), (TRACKING, "", compressed_batch())];
    samples.extend(TEXTS.map(|(route, parameter, text)| (route, parameter, text.as_bytes().to_vec())));
    for route in routes() {
        let is_upload = matches!(route.contract.takes, Takes::Lines | Takes::Text | Takes::ModelForm);
        let has_sample = samples.iter().any(|(path, ..)| *path == route.path);
        assert!(has_sample || !is_upload, "add a sample for {}", route.path);
    }

    let node = shop().await;
    let entropy = SeededEntropy::new(1);
    for (route, parameter, sample) in samples {
        let reply = send(&node, route, parameter, &sample).await;
        assert_eq!(reply.status, 200, "{route} {parameter}: {}", reply.json());

        for _ in 0..soak_or(40, 10) {
            let mut random = [0_u8; 128];
            entropy.fill(&mut random);
            let body = damaged(&sample, &mut Choices::new(&random));
            let status = send(&node, route, parameter, &body).await.status;
            assert!(!status.is_server_error(), "{route} {parameter}: {status} for {}", body.escape_ascii());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_header_above_codes_is_refused_with_its_line_even_if_it_is_no_valid_code() {
    let node = shop().await;
    for header in ["value,limitval", "Promo code", "#N/A", "größe", "voucher"] {
        let reply = send(&node, CODES, "pool", format!("{header}\nWB-7Q2K\n").as_bytes()).await;
        assert_eq!(reply.status, 400, "{header}");
        assert_eq!(reply.pointers(), ["/lines/1"], "{header}");
    }
}
