//! Random catalogs, and their export. `catalogs.json` has a catalog with every kind of entity, and edits of it.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use proffer_api::answers::PUBLISHED_CONFIG;
use proffer_engine::catalog::{EntityKind, NUMERIC_ID};
use proffer_fuzz::Choices;
use serde_json::{Value, json};

use crate::node::{Node, Reply};

/// The call of `proffer catalog apply --publish`.
pub const APPLY: &str = "/api/v1/import?replace=true&publish=true&restart=true&wait=all";

static FIXTURE: LazyLock<Value> = LazyLock::new(|| serde_json::from_str(include_str!("catalogs.json")).unwrap());

pub fn text<'a>(object: &'a Value, field: &str) -> &'a str {
    object[field].as_str().unwrap_or_else(|| panic!("no {field} in {object}"))
}

/// Returns the items of all pages. `path` has a query.
pub async fn all_items(node: &Node, path: &str) -> Vec<Value> {
    let mut items = Vec::new();
    let mut cursor = String::new();
    loop {
        let mut page = node.ok("GET", &format!("/api/v1/{path}{cursor}"), "").await;
        items.append(page["items"].as_array_mut().unwrap());

        let Some(next) = page["nextCursor"].as_str() else { return items };
        cursor = format!("&cursor={next}");
    }
}

/// The content of `proffer catalog export`, without the order of creation.
#[derive(Clone)]
pub struct Export {
    pub settings: Value,
    /// The entities by kind and id.
    pub entities: BTreeMap<(&'static str, String), Value>,
}

impl Export {
    pub async fn of(node: &Node) -> Export {
        let mut settings = node.ok("GET", "/api/v1/settings", "").await;
        settings.as_object_mut().unwrap().retain(|name, _| name != "revision" && name != "updatedAt");

        let mut export = Export { settings, entities: BTreeMap::new() };
        for kind in EntityKind::ALL.iter().filter(|kind| **kind != EntityKind::SubCategory) {
            for mut entity in all_items(node, &format!("{}?limit=1000", kind.as_str())).await {
                for below in entity["subCategories"].as_array().into_iter().flatten() {
                    export.add(EntityKind::SubCategory, below.clone());
                }
                if *kind == EntityKind::Flow {
                    add_published_config(node, &mut entity).await;
                }
                export.add(*kind, entity);
            }
        }
        export
    }

    fn add(&mut self, kind: EntityKind, mut entity: Value) {
        let mut kept = kind.authored_members();
        kept.extend(["id", NUMERIC_ID, PUBLISHED_CONFIG]);
        entity.as_object_mut().unwrap().retain(|name, _| kept.contains(&name.as_str()));

        let id = text(&entity, "id").to_owned();
        self.entities.insert((kind.as_str(), id), entity);
    }

    /// Returns the file, with the lines of each kind in a random order.
    pub fn shuffled(&self, choices: &mut Choices<'_>) -> Value {
        let mut lists: BTreeMap<&str, Vec<&Value>> = BTreeMap::new();
        for ((kind, _), entity) in &self.entities {
            let lines = lists.entry(*kind).or_default();
            let place = choices.below(lines.len() + 1);
            lines.insert(place, entity);
        }

        let mut file = json!(lists);
        file["settings"] = self.settings.clone();
        file
    }

    /// Drops the record of the numbers that deleted entities have used up.
    pub fn without_used_numbers(mut self) -> Export {
        self.settings.as_object_mut().unwrap().remove("lastNumericIds");
        self
    }

    #[track_caller]
    pub fn assert_equals(&self, expected: &Export) {
        for key in self.entities.keys().chain(expected.entities.keys()) {
            let [found, wanted] = [self, expected].map(|export| export.entities.get(key).unwrap_or(&Value::Null));
            assert!(found == wanted, "{key:?} is\n{found}\ninstead of\n{wanted}");
        }
        assert_eq!(self.settings, expected.settings);
    }
}

/// Adds a flow's published config, unless `apply --publish` would publish an equal draft.
async fn add_published_config(node: &Node, flow: &mut Value) {
    let path = format!("/api/v1/decision-flows/{}/versions", text(flow, "id"));
    let versions = node.ok("GET", &path, "").await;
    let published = versions["items"].as_array().unwrap().last().map(|version| &version["draftConfig"]);
    let is_inactive = flow["status"] == "draft" || flow["status"] == "archived";
    if let Some(config) = published.filter(|config| is_inactive || **config != flow["draftConfig"]) {
        flow[PUBLISHED_CONFIG] = config.clone();
    }
}

/// Starts a node with the catalog of `file`.
pub async fn node_with(file: &Value) -> Node {
    let node = Node::start().await;
    let reply = node.call("POST", APPLY, &file.to_string()).await;
    assert_eq!(reply.status, 200, "{}", reply.json());
    node
}

pub async fn node_with_every_kind() -> Node {
    node_with(&FIXTURE["start"]).await
}

/// Returns a change that deletes, renames, copies or edits something of the fixture. The node may refuse it.
pub fn random_change(choices: &mut Choices<'_>) -> Value {
    let kind = EntityKind::ALL[choices.below(EntityKind::ALL.len())].as_str();
    let entities = FIXTURE["start"][kind].as_array().unwrap_or_else(|| panic!("add {kind} to catalogs.json"));
    let mut entity = choices.pick(entities).clone();
    let id = entity.as_object_mut().unwrap().remove("id");

    match choices.below(8) {
        0 => json!({"kind": kind, "id": id, "delete": true}),
        1 => json!({"kind": kind, "id": id, "set": {"name": choices.pick(&["A", "B", "other"])}}),
        2 | 3 => {
            let name = format!("n{}", choices.number() >> 32);
            for field in ["name", "key", "siteKey", "code"] {
                if let Some(value) = entity.get_mut(field) {
                    *value = json!(name);
                }
            }
            json!({"kind": kind, "set": entity})
        }
        _ => choices.pick(FIXTURE["edits"].as_array().unwrap()).clone(),
    }
}

/// Makes a change through the routes of its entity.
async fn write(node: &Node, change: &Value) -> Reply {
    let kind = text(change, "kind");
    let above = if kind == "sub-categories" { "categories/loans/" } else { "" };
    let list = format!("/api/v1/{above}{kind}");
    let body = change.get("set").map_or("{}".to_owned(), Value::to_string);
    let Some(id) = change["id"].as_str() else {
        return node.call(if kind == "settings" { "PUT" } else { "POST" }, &list, &body).await;
    };

    let path = format!("{list}/{id}");
    if change["delete"] == true {
        return node.call("DELETE", &path, "").await;
    }

    let reply = node.call("PUT", &path, &body).await;
    if change["publish"] == true { node.call("POST", &format!("{path}/publish"), "").await } else { reply }
}

/// Makes random writes until the node has accepted `count` of them, and returns the export.
pub async fn evolve(node: &Node, count: usize, choices: &mut Choices<'_>) -> Export {
    let mut accepted = 0;
    for _ in 0..20 + 2 * count {
        let change = random_change(choices);
        let status = write(node, &change).await.status;
        eprintln!("{status}: {change}");
        assert!(!status.is_server_error());

        accepted += usize::from(status.is_success());
        if accepted == count {
            return Export::of(node).await;
        }
    }
    panic!("the node accepted only {accepted} random writes; update catalogs.json");
}
