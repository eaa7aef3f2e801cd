//! Every answer in these tests is held to the interface's document: status, type and members.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::sync::{LazyLock, Mutex};

use boon::{Compiler, SchemaIndex, Schemas, UrlLoader};
use proffer_api::server::routes::document;
use proffer_engine::model::algorithm::ModelType;
use proffer_engine::model::flow::NodeType;
use proffer_engine::model::policy::PolicyType;
use proffer_engine::model::rule::RuleType;
use serde_json::{Value, json};

use crate::node::{Node, Reply};

/// The names of the schemas that an `allOf` joins. They must allow the members of the other parts.
static PARTS: LazyLock<BTreeSet<String>> = LazyLock::new(|| {
    fn joined(value: &Value, found: &mut BTreeSet<String>) {
        match value {
            Value::Object(members) => {
                let parts = members.get("allOf").and_then(Value::as_array).into_iter().flatten();
                found.extend(parts.filter_map(|part| Some(part["$ref"].as_str()?.rsplit('/').next()?.to_owned())));
                members.values().for_each(|value| joined(value, found));
            }
            Value::Array(items) => items.iter().for_each(|value| joined(value, found)),
            Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
        }
    }
    let mut parts = BTreeSet::new();
    joined(document(), &mut parts);
    parts
});

/// The URL of a named schema, without the name.
const NAMED_SCHEMAS: &str = "http://here/named/";

/// Loads each named schema as a resource of its own, so that it is compiled once, and only if a test needs it.
///
/// Where possible, the loaded schema refuses the members that it does not name.
struct NamedSchemas;

impl UrlLoader for NamedSchemas {
    fn load(&self, url: &str) -> Result<Value, Box<dyn Error>> {
        let name = url.strip_prefix(NAMED_SCHEMAS).ok_or("the reference leaves the document")?;
        let mut schema = document()["components"]["schemas"].get(name).ok_or("no schema has this name")?.clone();
        if schema["type"] == "object" && schema.get("additionalProperties").is_none() && !PARTS.contains(name) {
            schema["unevaluatedProperties"] = json!(false);
        }
        prepare(&mut schema);
        Ok(schema)
    }
}

/// Points references at [`NamedSchemas`], and limits a schema that joins others to their members.
fn prepare(schema: &mut Value) {
    match schema {
        Value::Object(members) => {
            members.values_mut().for_each(prepare);
            if let Some(Value::String(target)) = members.get_mut("$ref") {
                *target = target.replace("#/components/schemas/", NAMED_SCHEMAS);
            }
            if members.contains_key("allOf") {
                members.insert("unevaluatedProperties".to_owned(), json!(false));
            }
        }
        Value::Array(items) => items.iter_mut().for_each(prepare),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

/// Follows `schema` to the named schema that it refers to, if it is a reference.
fn resolved(schema: &'static Value) -> &'static Value {
    schema["$ref"].as_str().map_or(schema, |name| document().pointer(&name[1..]).unwrap())
}

/// The operation that a call is, if the document has it.
fn operation(method: &str, path: &str) -> Option<(String, &'static Value)> {
    let fits = |template: &str| {
        // This quick check rules out most templates.
        if !template.split_once('{').is_some_and(|(start, _)| path.starts_with(start)) {
            return false;
        }
        let mut parts = path.split('/');
        let is_same = template.split('/').all(|of| parts.next().is_some_and(|part| part == of || of.starts_with('{')));
        is_same && parts.next().is_none()
    };
    let paths = document()["paths"].as_object().unwrap();
    // A path with a word goes before one with a parameter in its place.
    let (template, item) = paths.get_key_value(path).or_else(|| {
        paths.iter().filter(|(template, _)| fits(template)).min_by_key(|(template, _)| template.matches('{').count())
    })?;
    Some((format!("{method} {template}"), item.get(method.to_lowercase())?))
}

/// The compiled schemas and their indexes by text, shared by all tests: compiling one takes longer than most tests.
static COMPILED: LazyLock<Mutex<(Schemas, BTreeMap<String, SchemaIndex>)>> = LazyLock::new(Mutex::default);

/// Returns why `value` does not match `schema`, if it does not.
fn wrong(schema: &Value, value: &Value) -> Option<String> {
    let (schemas, indexes) = &mut *COMPILED.lock().unwrap();
    let index = indexes.entry(schema.to_string()).or_insert_with(|| {
        let url = format!("http://here/inline/{}", schemas.size());
        let mut root = schema.clone();
        prepare(&mut root);
        let mut compiler = Compiler::new();
        compiler.use_loader(Box::new(NamedSchemas));
        compiler.add_resource(&url, root).unwrap();
        compiler.compile(&url, schemas).unwrap()
    });
    schemas.validate(value, *index).err().map(|error| error.to_string())
}

/// Panics if the document does not say that this call is answered so.
pub fn check(method: &str, path: &str, reply: &Reply) {
    let Some((name, operation)) = operation(method, path) else { return };
    let status = reply.status.as_str();
    let responses = &operation["responses"];
    let response = match responses.get(status) {
        Some(response) => response,
        None => {
            assert!(reply.status.is_client_error() || reply.status.is_server_error(), "{name}: {reply:?}");
            &document()["components"]["responses"]["problem"]
        }
    };
    // Only an election takes these headers away, and no successful call of these tests ends in one.
    for header in ["Proffer-Leader", "Proffer-Node"] {
        let is_documented = response["headers"].get(header).is_some();
        assert_eq!(reply.headers.contains_key(header), is_documented, "{header} of {name}: {reply:?}");
    }
    let Some(content) = response.get("content").and_then(Value::as_object) else {
        assert!(reply.bytes.is_empty(), "{name}: {reply:?}");
        return;
    };
    let content_type = reply.header("content-type").split(';').next().unwrap_or_default();
    let schema = content.get(content_type).unwrap_or_else(|| panic!("{name} answers {content_type} with {status}"));
    let answers: Vec<Value> = match content_type {
        "application/json" | "application/problem+json" => vec![reply.json()],
        "application/x-ndjson" => {
            let lines = reply.bytes.split(|byte| *byte == b'\n').filter(|line| !line.is_empty());
            lines.map(|line| serde_json::from_slice(line).unwrap()).collect()
        }
        _ => return,
    };
    for answer in answers {
        if let Some(wrong) = wrong(&schema["schema"], &answer) {
            panic!("{name} is not answered {status} as the document says: {wrong}\n{answer}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_document_is_served_with_a_page_that_needs_nothing_from_elsewhere() {
    let node = Node::start().await;
    let served = node.call("GET", "/api/v1/openapi.json", "").await.json();
    assert_eq!(&served, document());
    let page = String::from_utf8(node.call("GET", "/api/v1/docs", "").await.bytes).unwrap();
    assert!(page.contains("openapi.json") && !page.contains("://"), "it links to elsewhere");
}

/// Returns the objects with declared members that `schema` allows, directly or in a list.
fn objects(schema: &'static Value) -> Vec<&'static Value> {
    let schema = resolved(schema);
    if schema.get("properties").is_some() {
        return vec![schema];
    }
    let choices = ["anyOf", "oneOf"].into_iter().filter_map(|keyword| schema[keyword].as_array()).flatten();
    choices.chain(schema.get("items")).flat_map(objects).collect()
}

#[test]
fn every_config_is_typed_and_each_of_its_fields_has_a_title_and_a_description() {
    let is_explained =
        |schema: &Value| ["title", "description"].iter().all(|key| schema[key].as_str().is_some_and(|t| !t.is_empty()));
    let schemas = &document()["components"]["schemas"];
    let mut open = Vec::new();
    for (name, tag, words) in [
        ("QualificationRule", "ruleType", RuleType::ALL.iter().map(|kind| kind.as_str()).collect::<Vec<_>>()),
        ("ContactPolicy", "ruleType", PolicyType::ALL.iter().map(|kind| kind.as_str()).collect()),
        ("AlgorithmModel", "modelType", ModelType::ALL.iter().map(|kind| kind.as_str()).collect()),
        ("FlowNode", "type", NodeType::ALL.iter().map(|kind| kind.as_str()).collect()),
    ] {
        // Flow nodes are only described in requests, and are never updated one by one.
        let uses: &[&str] = if name == "FlowNode" { &[""] } else { &["", "Input", "Update"] };
        for suffix in uses {
            let cases = objects(&schemas[format!("{name}{suffix}")]);
            assert_eq!(cases.len(), if *suffix == "Update" { 1 } else { words.len() }, "{name}{suffix}");
            for (case, word) in cases.into_iter().zip(&words) {
                if *suffix != "Update" {
                    assert_eq!(case["properties"][tag]["enum"], json!([word]), "{name}{suffix}");
                    assert!(is_explained(case), "{word} of {name}{suffix} lacks a title or a description");
                }
                let configs = objects(&case["properties"]["config"]);
                assert!(!configs.is_empty(), "the config of {word} in {name}{suffix} is untyped");
                open.extend(configs);
            }
        }
    }
    let mut seen = Vec::new();
    while let Some(config) = open.pop() {
        if seen.contains(&config) {
            continue;
        }
        seen.push(config);
        for (name, field) in config["properties"].as_object().unwrap() {
            assert!(is_explained(field), "{name} lacks a title or a description in {config}");
            open.extend(objects(field));
        }
    }
}

/// Asserts that the named schema allows `body` exactly if the node accepted it.
fn assert_agrees(name: &str, body: &Value, reply: &Reply) {
    let wrong = wrong(&json!({"$ref": format!("#/components/schemas/{name}")}), body);
    assert_eq!(wrong.is_none(), reply.status.is_success(), "{body}: {wrong:?}, {reply:?}");
}

#[tokio::test(start_paused = true)]
async fn the_document_allows_the_configs_that_the_node_accepts() {
    let node = Node::start().await;
    let rule = ("qualification-rules", "QualificationRule", "ruleType");
    let policy = ("contact-policies", "ContactPolicy", "ruleType");
    let model = ("algorithm-models", "AlgorithmModel", "modelType");
    let features = json!([{"expression": "customer.age", "coefficient": 1}]);
    // The first config of each type is valid. The others are tried as a new entity and as an update of the first.
    let types = [
        (rule, "recency_check", json!([{"minDays": 365}, {"minDays": 366}, {"boost": 1}, null])),
        (rule, "segment_required", json!([{"requiredSegments": ["a"]}, {"requiredSegments": []}])),
        (policy, "frequency_cap", json!([{"maxPerDay": 1000}, {"maxPerDay": 1001}, {}, {"maxTotal": 1}])),
        (policy, "cooldown", json!([{"cooldownHours": 1}, {"cooldownHours": 0}, {"enforcement": "strict"}])),
        (policy, "time_window", json!([{"allowedDays": [0, 6]}, {"allowedDays": [7]}])),
        (model, "epsilon_greedy", json!([{"epsilon": 1}, {"epsilon": null}, {"epsilon": 2}, null])),
        (model, "logistic_regression", json!([{"features": features}, {"intercept": 1}])),
    ];
    for ((path, name, tag), word, configs) in types {
        for (number, config) in configs.as_array().unwrap().iter().enumerate() {
            let body = json!({"name": format!("{word}{number}"), tag: word, "config": config});
            let reply = node.call("POST", &format!("/api/v1/{path}"), &body.to_string()).await;
            assert_agrees(&format!("{name}Input"), &body, &reply);
            let patch = json!({"config": config});
            let reply = node.call("PUT", &format!("/api/v1/{path}/{word}0"), &patch.to_string()).await;
            assert_agrees(&format!("{name}Update"), &patch, &reply);
        }
    }
    let policies = PolicyType::ALL.iter().map(|kind| (policy, kind.as_str()));
    for ((path, name, tag), word) in policies.chain(ModelType::ALL.iter().map(|kind| (model, kind.as_str()))) {
        let body = json!({"name": word, tag: word});
        let reply = node.call("POST", &format!("/api/v1/{path}"), &body.to_string()).await;
        assert_agrees(&format!("{name}Input"), &body, &reply);
    }
}

#[tokio::test(start_paused = true)]
async fn the_document_allows_the_flows_that_the_node_publishes() {
    let node = Node::start().await;
    node.create("decision-flows", r#"{"key": "f", "name": "f"}"#).await;
    let inventory = json!({"id": "i", "type": "inventory", "phase": 1, "position": 0});
    let with = |kind: NodeType, phase: u8, config: Value| {
        let step = json!({"id": "x", "type": kind.as_str(), "phase": phase, "position": 1, "config": config});
        json!({"version": 2, "nodes": [inventory, step]})
    };
    let mut drafts = vec![
        json!({"version": 1, "nodes": [inventory]}),
        json!({"version": 2, "nodes": []}),
        json!({"version": 2, "nodes": [inventory], "flowConfig": {"experiment": {"windowDays": 0}}}),
        json!({"version": 2, "nodes": [inventory], "flowConfig": {"experiment": {"key": "a b"}}}),
    ];
    drafts.extend([0, 1, 1000, 1001].map(|most| with(NodeType::Rank, 2, json!({"maxCandidates": most}))));
    for kind in NodeType::ALL.iter().filter(|kind| **kind != NodeType::Inventory) {
        drafts.extend([1, 2, 3].map(|phase| with(*kind, phase, Value::Null)));
    }
    for draft in drafts {
        node.ok("PUT", "/api/v1/decision-flows/f", &json!({"draftConfig": draft}).to_string()).await;
        assert_agrees("FlowConfig", &draft, &node.call("POST", "/api/v1/decision-flows/f/publish", "").await);
    }
}

#[tokio::test(start_paused = true)]
async fn what_a_body_must_have_is_what_the_document_requires() {
    let node = Node::start().await;
    let mut count = 0;
    for (path, item) in document()["paths"].as_object().unwrap() {
        for (method, operation) in item.as_object().unwrap() {
            let schema = &operation["requestBody"]["content"]["application/json"]["schema"];
            let Some(name) = schema["$ref"].as_str() else { continue };
            let schema = document().pointer(&name[1..]).unwrap();
            // Without a type, only the members that all types of a tagged config require can be missed.
            let types = schema["oneOf"].as_array().into_iter().flatten().map(resolved);
            let schema = types.min_by_key(|one| one["required"].as_array().unwrap().len()).unwrap_or(schema);
            let required: BTreeSet<String> = schema["required"]
                .as_array()
                .into_iter()
                .flatten()
                .map(|name| format!("/{}", name.as_str().unwrap()))
                .collect();
            let path = path.replace("{kind}", "offers").replace("{node}", "n9").replace("{shard}", "0");
            let path = path.replace(['{', '}'], "");
            let admin = if path.starts_with("/cluster") { "operator" } else { "admin" };
            let reply = node.call_with(&format!("{admin}-key"), &method.to_uppercase(), &path, r#"{"x y": 1}"#).await;
            let found: BTreeSet<String> = reply.pointers().into_iter().collect();
            if !found.contains("/x y") {
                // What it is about does not exist, or has to be named first.
                continue;
            }
            let missing: Vec<_> = required.difference(&found).collect();
            assert!(missing.is_empty(), "{method} {path} does not miss {missing:?}: {reply:?}");
            count += 1;
        }
    }
    assert!(count > 30, "{count}");
}

#[tokio::test(start_paused = true)]
async fn what_a_query_must_have_is_what_the_document_requires() {
    let node = Node::start().await;
    let mut count = 0;
    for (path, item) in document()["paths"].as_object().unwrap() {
        for (method, operation) in item.as_object().unwrap() {
            let of_query = operation["parameters"].as_array().unwrap().iter().filter(|one| one["in"] == "query");
            let required = of_query.filter(|one| one["required"] == true);
            let required: Vec<String> =
                required.map(|one| format!("/query/{}", one["name"].as_str().unwrap())).collect();
            let role = if path.starts_with("/cluster") { "operator" } else { "admin" };
            let path = path.replace(['{', '}'], "");
            if required.is_empty() {
                continue;
            }
            let reply = node.call_with(&format!("{role}-key"), &method.to_uppercase(), &path, "").await;
            if reply.status == 404 {
                // What it is about does not exist.
                continue;
            }
            let found = reply.pointers();
            assert!(!found.is_empty() && found.iter().all(|one| required.contains(one)), "{method} {path}: {reply:?}");
            count += 1;
        }
    }
    assert!(count > 15, "{count}");
}
