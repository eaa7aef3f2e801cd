//! Generates the OpenAPI 3.1 document from the routes, the declarations of request bodies and the response types, so
//! that it always matches the code (docs/adr/0032).

pub(crate) mod inputs;
mod shapes;

use std::sync::Arc;

use axum::http::{StatusCode, header};
use axum::response::Response;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use proffer_engine::fields::record::Field;
use proffer_engine::model::Status;
use schemars::generate::{SchemaGenerator, SchemaSettings};
use serde_json::{Map, Value, json};
use sha2::{Digest, Sha256};
use shapes::{Shapes, Use};

use crate::auth::access::{Access, Content, Route, Takes};
use crate::auth::tags;
use crate::context::app::App;
use crate::context::request::QueryParams;
use crate::handlers::admin::cluster::META;
use crate::handlers::insights::budget::LINEARIZABLE;
use crate::limits::{IDEMPOTENCY_KEY_BYTES_MAX, LOG_PAGE_MAX, PAGE_MAX};
use crate::problem::{Document, Problem};
use crate::response::with_content_type;
use crate::wire::model_file::FileOptions;

/// Descriptions of the query parameters, shared by all routes that accept them.
const QUERY: &[(&str, &str)] = &[
    ("activity", "Key or id of the activity to decide for."),
    ("at", "Decide at this instant: ISO 8601, or `tomorrow-09:00`. Without an offset it is in the tenant's time zone."),
    ("attribute", "Name of the attribute. Without it, the values are segments."),
    ("categoryId", "Returns only entities of this category, given by id or exact name."),
    ("channel", "Name of the channel."),
    ("channelId", "Id of the channel. A list also accepts its name, and returns only entities on this channel."),
    ("consistency", "`linearizable` reads every shard now, instead of using its last report."),
    ("createdFrom", "Returns only entities created at or after this ISO 8601 date or time."),
    ("createdTo", "Returns only entities created up to and including this ISO 8601 date or time."),
    ("currency", "Becomes `context.currency`."),
    ("cursor", "The `nextCursor` of the previous page."),
    ("customerId", "Id of the customer."),
    ("debug", "Adds a funnel for each slot: the number of offers left after each stage."),
    ("decisionFlowKey", "Key of the decision flow to use."),
    ("discardData", "Lets `prune` delete schemas, metrics and models together with their data."),
    ("dryRun", "Validates the request, and writes nothing."),
    ("excluded", "Returns only offers with an emergency exclusion."),
    ("explain", "Adds the reason why each removed offer was left out."),
    ("force", "Deletes despite history, with scoped rules and policies."),
    ("format", "`json` or `csv`. Without it, the header `Accept: text/csv` selects CSV."),
    ("from", "The start: a date in a report; a date or time in the log; a version number or `draft` in a comparison."),
    (
        "groupBy",
        "Comma-separated: `day`, `offer`, `category`, `creative`, `channel`, `placement`, `source`. Default: none.",
    ),
    ("history", "Adds each profile's impressions and outcomes."),
    ("id", "Id of the entity."),
    ("kind", "Returns only the effects of this kind, such as `offers`."),
    ("limit", "Maximum number of items to return."),
    ("locale", "Becomes `context.locale`."),
    ("model", "Key of a `champion_challenger` model whose two arms to compare."),
    ("offerId", "Id or exact name of the offer. Lists and reports then have only what refers to this offer."),
    ("outcome", "Key of the outcome that counts."),
    ("placement", "Key or id of the placement."),
    ("prune", "Delete the entities of all kinds that are missing from the body."),
    ("publish", "Publish the flows that the import changes."),
    ("replace", "Replace the parts that a line gives. By default they are merged."),
    ("restart", "Accepts that changed caps and metrics do not count all earlier events."),
    ("scheduledFrom", "Returns only offers whose schedule has not ended at this ISO 8601 date or time."),
    ("scheduledTo", "Returns only offers whose schedule starts no later than this ISO 8601 date or time."),
    ("search", "An id, or words that the name must all contain, in any order and any case."),
    ("shared", "Returns only rules with a scope other than an offer or a creative."),
    ("siteId", "Id or exact name of a site. The report then has only what the site's pages asked for and reported."),
    ("skipErased", "Accepts that the exported opt-outs of erased customers are skipped, because their ids are hashed."),
    ("sort", "The field to sort by, with `-` before it for descending order. Default: oldest first."),
    (
        "source",
        "In a report, only this kind of caller: `server`, `token` or `anonymous`. In an experiment, only the customers \
         whom this source enrolled: `known`, or a site for its anonymous callers.",
    ),
    ("status", "Returns only entities with this status."),
    ("tags", "Returns only entities with one of these comma-separated tags."),
    ("text", "An id, or a part of a name. Case is ignored in names."),
    ("to", "The end: the last date of a report; a version number or `draft` in a comparison."),
    ("trace", "Adds a trace, with which the decision can be replayed."),
    ("updatedFrom", "Returns only entities last changed at or after this ISO 8601 date or time."),
    ("updatedTo", "Returns only entities last changed up to and including this ISO 8601 date or time."),
    ("verbose", "Adds the problems of the node and the cluster. Needs the role `monitor` or `operator`."),
    ("anonymous", "Decide for a customer without a profile. It needs no right to read customers."),
    ("wait", "`all` delays the response until the write is in force on every node."),
];

/// `GET /api/v1/docs`: a self-contained web page that renders the OpenAPI document.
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
    let mut response = with_content_type(PAGE.into(), "text/html; charset=utf-8");
    response.headers_mut().insert(header::CONTENT_SECURITY_POLICY, policy.try_into().expect("it is visible ASCII"));
    Ok(response)
}

/// Returns the OpenAPI document that describes `routes`.
pub(crate) fn describe(routes: &[Route]) -> Value {
    let settings = SchemaSettings::draft2020_12().for_serialize();
    let mut generator = settings.with(|s| s.definitions_path = "/components/schemas".into()).into_generator();
    let problem = generator.subschema_for::<Document>().to_value();
    let derived: Vec<_> = routes.iter().map(|route| derived_answer(route, &mut generator)).collect();
    let mut shapes = Shapes::beside(generator.take_definitions(true));

    let answers: Vec<Option<Value>> =
        routes.iter().zip(derived).map(|(route, derived)| answer(route, derived, &mut shapes)).collect();

    let mut paths: Map<String, Value> = Map::new();
    for (order, (route, answer)) in routes.iter().zip(answers).enumerate() {
        let item = paths.entry(route.path).or_insert_with(|| json!({}));
        item[route.method.to_lowercase()] = operation(route, order, answer, &mut shapes);
    }

    let tags: Vec<Value> =
        tags::all().map(|tag| json!({"name": tag.name(), "description": tag.description()})).collect();
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Proffer",
            "version": env!("CARGO_PKG_VERSION"),
            "description": "The best offer for this customer, here, now. Any node answers any call. A node that is cut off from the catalog's leader may answer a write with only the entity's `id` and `revision`.",
            "license": {"name": "Apache-2.0", "identifier": "Apache-2.0"},
        },
        "servers": [{"url": "/"}],
        "security": [{"apiKey": []}, {"jwt": []}],
        "tags": tags,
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
                "failingChangeSets": {
                    "description": "Up to 20 comma-separated ids of scheduled change sets that will fail, or `unchecked` if the check ran out of time.",
                    "schema": {"type": "string"},
                },
                "leader": {
                    "description": "The node that leads the customer's shard. A call at that node saves a hop. Absent while no leader is known.",
                    "schema": named_by("node"),
                },
                "node": {"description": "The node that answers. It comes with `Proffer-Leader`.", "schema": named_by("node")},
            },
            "responses": {"problem": {
                "description": "An error (RFC 9457). `outcome` says whether the call took effect, and `retryable` whether a retry may succeed.",
                "content": {"application/problem+json": {"schema": problem}},
            }},
        },
    })
}

/// Describes a route's response by content type, if its schema is derived from a Rust type.
fn derived_answer(route: &Route, generator: &mut SchemaGenerator) -> Option<Value> {
    Some(match route.contract.answers {
        Content::Json(whole) => json_of(whole(generator).to_value()),
        Content::JsonOrCsv(whole) => {
            json!({"application/json": {"schema": whole(generator)}, "text/csv": {"schema": {"type": "string"}}})
        }
        Content::Lines(line) => json!({"application/x-ndjson": {"schema": line(generator)}}),
        Content::JsonOrLines(whole, line) => {
            json!({"application/json": {"schema": whole(generator)}, "application/x-ndjson": {"schema": line(generator)}})
        }
        _ => return None,
    })
}

/// Describes a route's response by content type. `derived` is the result of [`derived_answer`].
fn answer(route: &Route, derived: Option<Value>, shapes: &mut Shapes) -> Option<Value> {
    Some(match route.contract.answers {
        Content::Nothing => return None,
        Content::Json(_) | Content::Lines(_) | Content::JsonOrLines(..) | Content::JsonOrCsv(_) => derived?,
        Content::Text => json!({"text/plain": {"schema": {"type": "string"}}}),
        Content::File => json!({"application/octet-stream": {}}),
        Content::Page => json!({"text/html": {"schema": {"type": "string"}}}),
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

/// Returns a route's OpenAPI operation. `x-order` records the order of declaration, because JSON fields are sorted.
fn operation(route: &Route, order: usize, answer: Option<Value>, shapes: &mut Shapes) -> Value {
    let Route { method, path, access, contract, .. } = *route;
    let segments: Vec<&str> = path.split('/').filter(|part| !["", "api", "v1"].contains(part)).collect();
    let words = segments.iter().flat_map(|part| part.split(|c: char| !c.is_ascii_alphanumeric()));
    let name = words.fold(method.to_lowercase(), |name, word| name + &capitalized(word));

    let tag = contract.tag.expect("every route is declared under a tag");
    let mut description = tag.fill(contract.description);
    if route.reads_customers {
        description += "\n\nA viewer or editor also needs the role `customer-reader`.";
    }

    let mut operation = json!({
        "operationId": name,
        "summary": tag.fill(contract.summary),
        "description": description,
        "tags": [tag.name()],
        "x-order": order,
        "parameters": parameters(route),
        "responses": {"default": {"$ref": "#/components/responses/problem"}},
    });

    if let Content::Entities(kind) = contract.answers {
        operation["x-entity"] = json!({"kind": kind.as_str(), "noun": kind.noun(), "merged": kind.merged_members()});
    }
    match access {
        Access::Open => operation["security"] = json!([]),
        Access::Roles(roles) => operation["x-roles"] = roles.iter().map(|role| role.as_str()).collect(),
    }

    for status in contract.statuses {
        let reason = StatusCode::from_u16(*status).ok().and_then(|status| status.canonical_reason());
        let mut response = json!({"description": reason.unwrap_or("Done")});
        if let Some(content) = answer.as_ref().filter(|_| *status != 204) {
            response["content"] = content.clone();
        }
        if route.is_of_customer {
            response["headers"] = json!({
                "Proffer-Leader": {"$ref": "#/components/headers/leader"},
                "Proffer-Node": {"$ref": "#/components/headers/node"},
            });
        }
        if contract.names_failing_sets {
            response["headers"] = json!({"X-Failing-Change-Sets": {"$ref": "#/components/headers/failingChangeSets"}});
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
        Takes::Text => Some((true, json!({"text/plain": {"schema": {"type": "string"}}}))),
        Takes::ModelForm => {
            let file = |description| json!({"type": "string", "format": "binary", "description": description});
            let properties = json!({
                "file": file("The model, as save_model() wrote it: LightGBM text, or XGBoost JSON or UBJSON. At most 32 MiB."),
                "check": file("CSV with a column for each feature, and the trainer's result in the column score."),
                "options": shapes.schema(&FileOptions::shape(), Use::Sent),
            });
            let schema = json!({"type": "object", "properties": properties, "required": ["file"], "additionalProperties": false});
            Some((true, json!({"multipart/form-data": {"schema": schema}})))
        }
        Takes::Catalog => {
            let entities = json!({"type": "array", "items": {"type": "object"}});
            let lists_or_settings = json!({"anyOf": [entities, {"type": "object"}]});
            Some((true, json_of(json!({"type": "object", "additionalProperties": lists_or_settings}))))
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
        let mut parameter =
            json!({"name": name, "in": "query", "description": query_meaning(name), "schema": asked_for(route, name)});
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
            "The revision from `ETag`. The write is refused if the revision has changed since.",
            revision,
        );
    }
    if route.contract.keyed {
        let key = json!({"type": "string", "pattern": format!(r"^[\t -~]{{1,{IDEMPOTENCY_KEY_BYTES_MAX}}}$")});
        header("Idempotency-Key", "Makes retries safe: calls with the same key take effect once.", key);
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

/// Returns the description of a query parameter.
fn query_meaning(name: &str) -> &'static str {
    QUERY.iter().find(|(known, _)| *known == name).map_or("", |(_, meaning)| meaning)
}

/// Returns the schema of a query parameter.
fn asked_for(route: &Route, name: &str) -> Value {
    if name == "sort"
        && let Content::Entities(kind) = route.contract.answers
    {
        return json!({"type": "string", "enum": kind.sorts()});
    }

    match name {
        _ if QueryParams::FLAGS.contains(&name) => json!({"type": "boolean"}),
        "limit" if route.path.ends_with("/decision-log") => {
            json!({"type": "integer", "minimum": 1, "maximum": LOG_PAGE_MAX})
        }
        "format" => json!({"type": "string", "enum": ["json", "csv"]}),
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

    /// Returns the operations by tag, in the order of `/api/v1/docs`.
    fn sections() -> Vec<Vec<&'static Value>> {
        let paths = document()["paths"].as_object().unwrap().values();
        let mut operations: Vec<&Value> = paths.flat_map(|item| item.as_object().unwrap().values()).collect();
        operations.sort_by_key(|operation| operation["x-order"].as_u64().unwrap());
        let section = |tag: &Value| -> Vec<&'static Value> {
            operations.iter().copied().filter(|operation| operation["tags"] == json!([tag["name"]])).collect()
        };
        document()["tags"].as_array().unwrap().iter().map(section).collect()
    }

    #[test]
    fn every_operation_has_a_unique_short_title_a_description_and_a_declared_tag() {
        let sections = sections();
        assert!(sections.iter().all(|section| !section.is_empty()), "a tag has no operation");
        let mut titles = BTreeSet::new();
        for operation in sections.concat() {
            let [title, description] = ["summary", "description"].map(|member| operation[member].as_str().unwrap());
            assert!(titles.insert(title), "two operations have the title {title:?}");
            assert!(title.starts_with(char::is_uppercase) && title.len() <= 45 && !title.ends_with('.'), "{title:?}");
            let paragraph = description.lines().next().unwrap_or_default();
            assert!(paragraph.ends_with('.') && paragraph.split(". ").count() <= 3, "{title}: {description:?}");
            assert!(!title.contains('{') && !description.contains('{'), "{title} has an unfilled placeholder");
        }
        assert_eq!(titles.len(), routes().len(), "an operation's tag is not declared");
        for title in ["List contact policies", "List sub-categories", "Get an offer", "Create a decision flow"] {
            assert!(titles.contains(title), "{title}");
        }
    }

    #[test]
    fn the_reference_starts_with_recommend() {
        assert_eq!(sections()[0][0]["operationId"], "postRecommend");
    }

    #[test]
    fn what_a_query_may_have_is_explained() {
        for route in routes() {
            assert!(route.contract.needs.iter().all(|name| route.contract.query.contains(name)), "{}", route.path);
            for name in route.contract.query {
                assert!(QUERY.iter().any(|(known, _)| known == name), "{name} of {}", route.path);
            }
        }
    }
}
