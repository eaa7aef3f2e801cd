//! Builds the OpenAPI 3.1 document from the routes, the request declarations and the response types, so that it cannot
//! drift from the code (docs/adr/0032).

mod shapes;

use std::sync::Arc;

use axum::body::Body;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::Response;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use proffer_engine::model::Status;
use schemars::generate::SchemaSettings;
use serde_json::{Map, Value, json};
use sha2::{Digest, Sha256};

use crate::auth::access::{Access, Content, Route, Takes};
use crate::context::app::App;
use crate::context::request::QueryParams;
use crate::handlers::admin::cluster::META;
use crate::handlers::insights::budget::LINEARIZABLE;
use crate::limits::{IDEMPOTENCY_KEY_BYTES_MAX, PAGE_MAX};
use crate::problem::{Document, Problem};
use shapes::{Shapes, Use};

/// Descriptions of the query parameters, shared by all routes that accept them.
const QUERY: &[(&str, &str)] = &[
    ("activity", "Key or id of the activity that is asked for."),
    ("at", "Decide at this instant: ISO 8601, or `tomorrow-09:00`. Without an offset it is in the tenant's time zone."),
    ("categoryId", "Only those of this category, by id or exact name."),
    ("channel", "Name of the channel."),
    ("channelId", "Id of the channel."),
    ("consistency", "`linearizable`: wait for every shard instead of taking what each said last."),
    ("currency", "Becomes `context.currency`."),
    ("cursor", "Go on after this: `nextCursor` of the page before."),
    ("customerId", "Whom it is about."),
    ("debug", "Say more of the slots."),
    ("decisionFlowKey", "Flow to decide by."),
    ("dryRun", "Check everything and write nothing."),
    ("excluded", "Only offers with an emergency exclusion."),
    ("explain", "Say why."),
    ("force", "Also take what hangs on it."),
    ("from", "A version's number, or `draft`."),
    ("id", "Id of the entity."),
    ("limit", "Most items of the page."),
    ("locale", "Becomes `context.locale`."),
    ("model", "Key of a champion and challenger: compare these arms."),
    ("offerId", "Id or exact name of the offer."),
    ("outcome", "Key of the outcome that counts."),
    ("placement", "Key or id of the placement."),
    ("publish", "Publish the flows that the import changes."),
    ("replace", "Replace the parts that a line gives. By default they are merged."),
    ("source", "Only the customers whom this source enrolled: `known`, or a site for its anonymous callers."),
    ("status", "Only those in this status."),
    ("tags", "Only those with one of these tags, separated by commas."),
    ("text", "An id, or a part of a name in any case."),
    ("to", "A version's number, or `draft`."),
    ("trace", "Keep what was read and decided."),
    ("verbose", "Say why, to a caller with the role monitor or operator."),
    ("anonymous", "Decide for a customer without a profile. It needs no right to read customers."),
    ("wait", "`all`: answer when the write is in force on every node."),
];

/// Serves `GET /api/v1/docs`, a self-contained page that displays the OpenAPI document.
pub async fn serve_page(_: Arc<App>, _: QueryParams) -> Result<Response, Problem> {
    const PAGE: &str = include_str!("page.html");
    let hash_of = |tag: &str| {
        let inner = PAGE.split_once(&format!("<{tag}>")).and_then(|(_, rest)| rest.split_once(&format!("</{tag}>")));
        STANDARD.encode(Sha256::digest(inner.unwrap_or_default().0))
    };
    let policy = format!(
        "default-src 'none'; connect-src 'self'; frame-ancestors 'none'; script-src 'sha256-{}'; style-src 'sha256-{}'",
        hash_of("script"),
        hash_of("style")
    );
    let mut response = page(PAGE.into(), "text/html; charset=utf-8");
    response.headers_mut().insert(header::CONTENT_SECURITY_POLICY, policy.try_into().expect("it is visible ASCII"));
    Ok(response)
}

pub(crate) fn page(body: Body, content_type: &'static str) -> Response {
    let mut response = Response::new(body);
    *response.status_mut() = StatusCode::OK;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    response.headers_mut().insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

/// Returns the document that describes `routes`.
pub(crate) fn describe(routes: &[Route]) -> Value {
    let settings = SchemaSettings::draft2020_12().for_serialize();
    let mut generator = settings.with(|s| s.definitions_path = "/components/schemas".into()).into_generator();
    let problem = generator.subschema_for::<Document>().to_value();
    let written: Vec<Vec<Value>> = routes
        .iter()
        .map(|route| match route.contract.answers {
            Content::Json(schema_of) | Content::Lines(schema_of) => vec![schema_of(&mut generator).to_value()],
            Content::JsonOrLines(schema_of, lines) => [schema_of, lines].map(|of| of(&mut generator).to_value()).into(),
            Content::Nothing
            | Content::Text
            | Content::File
            | Content::Page
            | Content::Entity(_)
            | Content::Entities(_)
            | Content::Read(_)
            | Content::Revised(_) => Vec::new(),
        })
        .collect();
    let mut shapes = Shapes::beside(generator.take_definitions(true));
    let answers: Vec<Option<Value>> =
        routes.iter().zip(written).map(|(route, written)| answer(route, written, &mut shapes)).collect();
    let mut paths: Map<String, Value> = Map::new();
    for (route, answer) in routes.iter().zip(answers) {
        let item = paths.entry(route.path).or_insert_with(|| json!({}));
        item[route.method.to_lowercase()] = operation(route, answer, &mut shapes);
    }
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Proffer",
            "version": env!("CARGO_PKG_VERSION"),
            "description": "The best offer for this customer, here, now. Any node answers any call. One that is cut off from the catalog's leader may tell no more of an entity that it was told to write than its `id` and `revision`.",
            "license": {"name": "Apache-2.0", "identifier": "Apache-2.0"},
        },
        "servers": [{"url": "/"}],
        "security": [{"apiKey": []}, {"jwt": []}],
        "paths": paths,
        "components": {
            "schemas": shapes.into_components(),
            "securitySchemes": {
                "apiKey": {"type": "apiKey", "in": "header", "name": "X-API-Key"},
                "jwt": {
                    "type": "http",
                    "scheme": "bearer",
                    "bearerFormat": "JWT",
                    "description": "A token of the identity provider whose keys the node was started with (`--jwks`).",
                },
            },
            "headers": {
                "leader": {
                    "description": "The node that leads the customer's shard. A call at that node saves a hop. Absent while no leader is known.",
                    "schema": named_by("node"),
                },
                "node": {"description": "The node that answers. It comes with `Proffer-Leader`.", "schema": named_by("node")},
            },
            "responses": {"problem": {
                "description": "Why not (RFC 9457). `outcome` says whether the call took effect, `retryable` whether the same one may succeed later.",
                "content": {"application/problem+json": {"schema": problem}},
            }},
        },
    })
}

/// Describes a route's response by content type.
fn answer(route: &Route, written: Vec<Value>, shapes: &mut Shapes) -> Option<Value> {
    let mut written = written.into_iter();
    let mut written = || written.next().unwrap_or_default();
    Some(match route.contract.answers {
        Content::Nothing => return None,
        Content::Text => json!({"text/plain": {"schema": {"type": "string"}}}),
        Content::File => json!({"application/octet-stream": {}}),
        Content::Json(_) => json_of(written()),
        Content::Lines(_) => json!({"application/x-ndjson": {"schema": written()}}),
        Content::Page => json!({"text/html": {"schema": {"type": "string"}}}),
        Content::JsonOrLines(..) => {
            json!({"application/json": {"schema": written()}, "application/x-ndjson": {"schema": written()}})
        }
        Content::Revised(shape) => json_of(shapes.revised(&shape())),
        Content::Read(shape) => json_of(shapes.schema(&shape(), Use::Answered)),
        Content::Entity(kind) => json_of(shapes.entity(kind)),
        Content::Entities(kind) => {
            let items = json!({"type": "array", "items": shapes.entity(kind)});
            json_of(json!({
                "type": "object",
                "required": ["items", "nextCursor"],
                "properties": {"items": items, "nextCursor": {"type": ["string", "null"]}},
            }))
        }
    })
}

fn json_of(schema: Value) -> Value {
    json!({"application/json": {"schema": schema}})
}

fn operation(route: &Route, answer: Option<Value>, shapes: &mut Shapes) -> Value {
    let Route { method, path, access, contract, .. } = *route;
    let segments: Vec<&str> = path.split('/').filter(|part| !["", "api", "v1"].contains(part)).collect();
    let words = segments.iter().flat_map(|part| part.split(|c: char| !c.is_ascii_alphanumeric()));
    let name = words.fold(method.to_lowercase(), |name, word| name + &capitalized(word));
    let mut operation = json!({
        "operationId": name,
        "summary": contract.summary,
        "tags": [segments.first().copied().unwrap_or("api")],
        "parameters": parameters(route),
        "responses": {"default": {"$ref": "#/components/responses/problem"}},
    });
    match access {
        Access::Open => operation["security"] = json!([]),
        Access::Roles(roles) => {
            operation["x-roles"] = roles.iter().map(|role| role.as_str()).collect();
            if route.reads_customers {
                operation["description"] = "A viewer or editor also needs the role customer-reader.".into();
            }
        }
    }
    for status in contract.statuses {
        let reason = StatusCode::from_u16(*status).ok().and_then(|status| status.canonical_reason());
        let mut response = json!({"description": reason.unwrap_or("Done")});
        if let Some(content) = &answer {
            response["content"] = content.clone();
        }
        if route.is_of_customer {
            response["headers"] = json!({
                "Proffer-Leader": {"$ref": "#/components/headers/leader"},
                "Proffer-Node": {"$ref": "#/components/headers/node"},
            });
        }
        operation["responses"][status.to_string()] = response;
    }
    let body = match contract.takes {
        Takes::Nothing => None,
        Takes::Whole(shape) => Some((true, json_of(shapes.schema(&shape(), Use::Sent)))),
        Takes::Members(shape) => Some((true, json_of(shapes.schema(&shape(), Use::Changed)))),
        Takes::Options(shape) => Some((false, json_of(shapes.schema(&shape(), Use::Sent)))),
        Takes::Entity(kind) => Some((true, json_of(shapes.new_entity(kind)))),
        Takes::Changes(kind) => Some((true, json_of(shapes.changes(kind)))),
        Takes::Lines => Some((true, json!({"application/x-ndjson": {"schema": {"type": "object"}}}))),
        Takes::Catalog => {
            let entities = json!({"type": "array", "items": {"type": "object"}});
            Some((true, json_of(json!({"type": "object", "additionalProperties": entities}))))
        }
    };
    if let Some((is_required, content)) = body {
        operation["requestBody"] = json!({"required": is_required, "content": content});
    }
    operation
}

fn parameters(route: &Route) -> Vec<Value> {
    let in_path = route.path.split('/').filter_map(|part| part.strip_prefix('{')?.strip_suffix('}'));
    let mut parameters: Vec<Value> =
        in_path.map(|name| json!({"name": name, "in": "path", "required": true, "schema": named_by(name)})).collect();
    let wait = route.writes_catalog.then_some("wait");
    for name in route.contract.query.iter().copied().chain(wait) {
        let meaning = QUERY.iter().find(|(known, _)| *known == name).map_or("", |(_, meaning)| meaning);
        let mut parameter = json!({"name": name, "in": "query", "description": meaning, "schema": asked_for(name)});
        if route.contract.needs.contains(&name) {
            parameter["required"] = json!(true);
        }
        parameters.push(parameter);
    }
    let mut header = |name: &str, meaning: &str, schema: Value| {
        parameters.push(json!({"name": name, "in": "header", "description": meaning, "schema": schema}));
    };
    if route.conditional {
        let revision = json!({"type": "string", "pattern": r#"^("?[0-9]{1,15}"?|\*)$"#});
        header(
            "If-Match",
            "The revision that `ETag` gave: the write is refused if somebody else was faster.",
            revision,
        );
    }
    if route.contract.keyed {
        let key = json!({"type": "string", "pattern": format!(r"^[\t -~]{{1,{IDEMPOTENCY_KEY_BYTES_MAX}}}$")});
        header("Idempotency-Key", "The same key gives the same answer, and takes nothing twice.", key);
    }
    parameters
}

/// Returns the schema of a path parameter.
fn named_by(parameter: &str) -> Value {
    match parameter {
        "node" => json!({"type": "string", "pattern": "^n[1-9][0-9]*$"}),
        "shard" => json!({"type": "string", "pattern": format!("^({META}|[0-9]+)$")}),
        _ => json!({"type": "string", "minLength": 1}),
    }
}

/// Returns the schema of a query parameter.
fn asked_for(name: &str) -> Value {
    match name {
        "anonymous" | "debug" | "dryRun" | "explain" | "force" | "publish" | "replace" | "trace" | "verbose" => {
            json!({"type": "boolean"})
        }
        "limit" => json!({"type": "integer", "minimum": 1, "maximum": PAGE_MAX}),
        "consistency" => json!({"type": "string", "enum": [LINEARIZABLE]}),
        "status" => {
            json!({"type": "string", "enum": Status::ALL.iter().map(|status| status.as_str()).collect::<Vec<_>>()})
        }
        "wait" => json!({"type": "string", "enum": ["all"]}),
        _ => json!({"type": "string"}),
    }
}

fn capitalized(word: &str) -> String {
    let mut letters = word.chars();
    letters.next().map_or(String::new(), |first| first.to_uppercase().chain(letters).collect())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::server::routes::{document, routes};

    #[test]
    fn every_reference_leads_somewhere_and_names_are_given_once() {
        fn references(value: &Value, found: &mut BTreeSet<String>) {
            match value {
                Value::Object(members) => {
                    if let Some(Value::String(to)) = members.get("$ref") {
                        found.insert(to.clone());
                    }
                    members.values().for_each(|value| references(value, found));
                }
                Value::Array(items) => items.iter().for_each(|value| references(value, found)),
                Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
            }
        }
        let mut found = BTreeSet::new();
        references(document(), &mut found);
        assert!(found.len() > 100, "{}", found.len());
        for reference in found {
            assert!(document().pointer(&reference[1..]).is_some(), "{reference}");
        }
        for name in document()["components"]["schemas"].as_object().unwrap().keys() {
            // Such a name goes to another type when one comes before it: clients would not know what they hold.
            assert!(
                !name.ends_with(|last: char| last.is_ascii_digit()),
                "{name} is the name of several types: rename one"
            );
        }
        let operations =
            document()["paths"].as_object().unwrap().values().flat_map(|item| item.as_object().unwrap().values());
        let names: Vec<&str> = operations.map(|operation| operation["operationId"].as_str().unwrap()).collect();
        assert_eq!(names.iter().collect::<BTreeSet<_>>().len(), names.len());
        assert_eq!(names.len(), routes().len());
    }

    #[test]
    fn what_a_query_may_have_is_explained() {
        for route in routes() {
            assert!(route.contract.summary.len() > 5, "{}", route.path);
            assert!(route.contract.needs.iter().all(|name| route.contract.query.contains(name)), "{}", route.path);
            for name in route.contract.query {
                assert!(QUERY.iter().any(|(known, _)| known == name), "{name} of {}", route.path);
            }
        }
    }
}
