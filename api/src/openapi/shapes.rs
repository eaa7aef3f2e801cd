//! JSON Schemas of what is read, from the declarations that read it.

use std::collections::BTreeMap;

use proffer_engine::catalog::EntityKind;
use proffer_engine::fields::shape::{Declaration, Shape};
use proffer_engine::limits::NAME_CHARS_MAX;
use serde_json::{Map, Value, json};

use crate::openapi::capitalized;
use crate::wire::value::Json;

/// The purpose of a schema. One declaration describes the request body, the members that an update may change, and the response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Use {
    /// An answer: every member is there.
    Answered,
    /// A body: a member that has a default may be left out, or null.
    Sent,
    /// An update: any member may be left out, and null puts its default back.
    Changed,
}

/// The named schemas of a document.
pub struct Shapes {
    schemas: Map<String, Value>,
    /// Names of declared objects, by path and use.
    names: BTreeMap<(&'static str, Use), String>,
}

impl Shapes {
    /// Beside schemas that have their names already.
    pub fn beside(schemas: Map<String, Value>) -> Self {
        Shapes { schemas, names: BTreeMap::new() }
    }

    /// All of them by name.
    pub fn into_components(self) -> Map<String, Value> {
        self.schemas
    }

    /// The schema of a shape; objects are named and referred to. What is answered is to be asked for first: it has the plain names.
    pub fn schema(&mut self, shape: &Shape, of: Use) -> Value {
        match shape {
            Shape::Any => json!({}),
            Shape::Boolean => json!({"type": "boolean"}),
            Shape::Number { least, most, is_whole } => {
                let mut schema = json!({"type": if *is_whole { "integer" } else { "number" }});
                for (bound, value, end) in [("minimum", *least, f64::MIN), ("maximum", *most, f64::MAX)] {
                    if value != end {
                        schema[bound] = number(value);
                    }
                }
                schema
            }
            Shape::Text { least, most, pattern } => {
                let mut schema = json!({"type": "string"});
                if *least > 0 {
                    schema["minLength"] = json!(least);
                }
                if *most < usize::MAX {
                    schema["maxLength"] = json!(most);
                }
                if let Some(pattern) = pattern {
                    schema["pattern"] = json!(pattern);
                }
                schema
            }
            Shape::Words(words) => json!({"type": "string", "enum": words}),
            Shape::List(item) => json!({"type": "array", "items": self.schema(item, of)}),
            Shape::Map(value) => json!({"type": "object", "additionalProperties": self.schema(value, of)}),
            Shape::Nullable(value) => nullable(self.schema(value, of)),
            Shape::Either(shapes) => {
                json!({"anyOf": shapes.iter().map(|one| self.schema(one, of)).collect::<Vec<_>>()})
            }
            Shape::Object(declaration) => self.object(declaration, of),
        }
    }

    /// The schema of an entity as it is answered: its body with what the system adds.
    pub fn entity(&mut self, kind: EntityKind) -> Value {
        let instant = json!({"type": "string", "format": "date-time"});
        let mut added = json!({
            "id": {"type": "string"},
            "createdAt": instant,
            "updatedAt": instant,
            "revision": {"type": "integer", "description": "`ETag` says the same."},
            "warnings": warnings(),
        });
        #[expect(clippy::wildcard_enum_match_arm, reason = "reads add no members to the other kinds")]
        match kind {
            EntityKind::Category => {
                added["subCategories"] = json!({"type": "array", "items": self.entity(EntityKind::SubCategory)});
            }
            EntityKind::Flow => {
                added["decisionFlowVersion"] =
                    json!({"type": ["integer", "null"], "description": "The newest published version."});
                added["publishedAt"] = json!({"anyOf": [instant, {"type": "null"}], "description": "When that was."});
            }
            EntityKind::Offer => {
                let over_by = "After a write: shards still hold so many units more than a lowered limit allows, and are giving them back.";
                let new_caps = "After a write: keys of the caps that do not count all earlier uses.";
                added["category"] = json!({"type": ["string", "null"], "description": "Its category's name."});
                added["overBy"] = json!({"type": "number", "description": over_by});
                added["newCaps"] = json!({"type": "array", "items": {"type": "string"}, "description": new_caps});
            }
            _ => {}
        }
        self.with(&kind.shape(), added, &["overBy", "newCaps", "warnings"])
    }

    /// The schema of what there is one of: with its revision.
    pub fn revised(&mut self, shape: &Shape) -> Value {
        let mut added =
            json!({"revision": {"type": "integer"}, "updatedAt": {"type": "string", "format": "date-time"}});
        added["warnings"] = warnings();
        self.with(shape, added, &["revision", "updatedAt", "warnings"])
    }

    /// The schema of an entity that is to be made. That it has a name is asked by the catalog, not by what reads the body.
    pub fn new_entity(&mut self, kind: EntityKind) -> Value {
        let reference = self.schema(&kind.shape(), Use::Sent);
        let schema = self.named(&reference);
        let name = &mut schema["properties"]["name"];
        name["pattern"] = json!(r"\S");
        name["maxLength"] = json!(NAME_CHARS_MAX);
        if kind == EntityKind::SubCategory {
            // The path says it.
            schema["required"] = json!(["name"]);
            schema["properties"]["categoryId"] = nullable(json!({"type": "string"}));
        }
        reference
    }

    /// The schema of an update of an entity: whose path names none, that names it.
    pub fn changes(&mut self, kind: EntityKind) -> Value {
        let reference = self.schema(&kind.shape(), Use::Changed);
        let id = json!({"type": "string", "description": "Which one, unless the path says it."});
        self.named(&reference)["properties"]["id"] = id;
        reference
    }

    /// The schema of an answered object that has more members than it declares; of these, `rare` ones may be missing.
    fn with(&mut self, shape: &Shape, added: Value, rare: &[&str]) -> Value {
        let reference = self.schema(shape, Use::Answered);
        let schema = self.named(&reference);
        for (name, member) in added.as_object().into_iter().flatten() {
            let is_new = schema["properties"].get(name).is_none();
            if let (true, Some(required)) = (is_new && !rare.contains(&&**name), schema["required"].as_array_mut()) {
                required.push(json!(name));
            }
            schema["properties"][name] = member.clone();
        }
        reference
    }

    fn named(&mut self, reference: &Value) -> &mut Value {
        let name = reference["$ref"].as_str().and_then(|path| path.rsplit('/').next());
        &mut self.schemas[name.expect("objects are referred to by name")]
    }

    fn object(&mut self, declaration: &Declaration, of: Use) -> Value {
        let name = match self.names.get(&(declaration.path, of)) {
            Some(name) => name.clone(),
            None => {
                let name = self.free_name(declaration.path, of);
                // Before its members, which may hold it again.
                self.schemas.insert(name.clone(), Value::Null);
                self.names.insert((declaration.path, of), name.clone());
                let schema = self.members(declaration, of);
                self.schemas.insert(name.clone(), schema);
                name
            }
        };
        json!({"$ref": format!("#/components/schemas/{name}")})
    }

    fn members(&mut self, declaration: &Declaration, of: Use) -> Value {
        let (mut properties, mut required) = (Map::new(), Vec::new());
        for member in (declaration.members)() {
            // Whatever a changed member holds is sent whole.
            let mut schema = self.schema(&member.shape, if of == Use::Answered { of } else { Use::Sent });
            if of == Use::Sent && member.default.is_none() && schema == json!({}) {
                // Null stands for what was left out.
                schema = json!({"not": {"type": "null"}});
            }
            let is_required = match of {
                Use::Answered => true,
                Use::Sent => member.default.is_none(),
                Use::Changed => false,
            };
            if !is_required {
                schema = nullable(schema);
            }
            if let (Use::Sent, Some(default)) = (of, &member.default) {
                schema["default"] = json!(Json(default));
            }
            let meaning = meaning(member.docs);
            if !meaning.is_empty() {
                schema["description"] = json!(meaning);
            }
            if is_required {
                required.push(member.name);
            }
            properties.insert(member.name.to_owned(), schema);
        }
        let mut schema = json!({"type": "object", "properties": properties, "description": meaning(declaration.docs)});
        if !required.is_empty() {
            schema["required"] = json!(required);
        }
        if of != Use::Answered {
            schema["additionalProperties"] = json!(false);
        }
        schema
    }

    /// The type's name, with those of its modules before it until nobody else has it; what is sent of an answered type is named after that.
    fn free_name(&self, path: &'static str, of: Use) -> String {
        if let (Some(answered), Use::Sent | Use::Changed) = (self.names.get(&(path, Use::Answered)), of) {
            return answered.clone() + if of == Use::Sent { "Input" } else { "Update" };
        }
        let mut parts = path.rsplit("::");
        let mut name = parts.next().unwrap_or_default().to_owned();
        for module in parts {
            if !self.schemas.contains_key(&name) {
                break;
            }
            name = module.split('_').map(capitalized).collect::<String>() + &name;
        }
        name
    }
}

/// Such a value, or null.
fn nullable(schema: Value) -> Value {
    if schema == json!({}) {
        return schema;
    }
    let nothing = json!({"type": "null"});
    let mut shapes = schema.get("anyOf").and_then(Value::as_array).cloned().unwrap_or_else(|| vec![schema]);
    if !shapes.contains(&nothing) {
        shapes.push(nothing);
    }
    json!({"anyOf": shapes})
}

fn number(value: f64) -> Value {
    if value.fract() == 0.0 { json!(value as i64) } else { json!(value) }
}

/// The text of doc attributes as they stand in the source: `doc = r" Whose."`. Long ones have a line to themselves.
fn meaning(docs: &str) -> String {
    let lines = docs.split("doc =").skip(1).filter_map(|attribute| {
        let text = attribute.get(attribute.find('"')? + 1..attribute.rfind('"')?)?;
        let is_raw = attribute.trim_start().starts_with('r');
        let text = if is_raw { text.to_owned() } else { text.replace("\\\"", "\"").replace("\\\\", "\\") };
        Some(text.trim().to_owned())
    });
    lines.collect::<Vec<_>>().join(" ")
}

fn warnings() -> Value {
    let description = "After a write: what is valid, and likely not what was meant.";
    json!({"type": "array", "items": {"type": "string"}, "description": description})
}

#[cfg(test)]
mod tests {
    use proffer_engine::record;

    use super::*;
    use crate::wire::field::Name;

    record! {
        /// One "thing".
        pub struct Thing {
            /// What it
            /// is called.
            pub name: Name => "name",
            /// Things in it.
            pub inner: Vec<Thing> => "inner" = Vec::new(),
            /// How many.
            pub count: Option<u8> => "count" = None,
        }
    }

    #[test]
    fn a_declaration_says_what_it_reads() {
        use proffer_engine::fields::record::Field;
        let mut shapes = Shapes::beside(Map::from_iter([("Thing".to_owned(), json!({}))]));
        let refers_to = |name: &str| json!({"$ref": format!("#/components/schemas/{name}")});
        assert_eq!(shapes.schema(&Thing::shape(), Use::Answered), refers_to("TestsThing"), "its name was taken");
        assert_eq!(shapes.schema(&Thing::shape(), Use::Sent), refers_to("TestsThingInput"));
        assert_eq!(shapes.schema(&Thing::shape(), Use::Changed), refers_to("TestsThingUpdate"));
        let schemas = shapes.into_components();
        let name = json!({"type": "string", "minLength": 1, "maxLength": 256, "description": "What it is called."});
        let count = json!([{"type": "integer", "minimum": 0, "maximum": 255}, {"type": "null"}]);
        assert_eq!(
            schemas["TestsThing"],
            json!({"type": "object", "description": "One \"thing\".", "required": ["name", "inner", "count"], "properties": {
                "name": name,
                "inner": {"type": "array", "items": refers_to("TestsThing"), "description": "Things in it."},
                "count": {"anyOf": count, "description": "How many."},
            }})
        );
        let inner = json!([{"type": "array", "items": refers_to("TestsThingInput")}, {"type": "null"}]);
        assert_eq!(
            schemas["TestsThingInput"],
            json!({"type": "object", "description": "One \"thing\".", "required": ["name"], "additionalProperties": false, "properties": {
                "name": name,
                "inner": {"anyOf": inner, "default": [], "description": "Things in it."},
                "count": {"anyOf": count, "default": null, "description": "How many."},
            }})
        );
        let update = &schemas["TestsThingUpdate"];
        assert_eq!((&update["required"], &update["properties"]["inner"]["anyOf"]), (&Value::Null, &inner));
    }

    #[test]
    fn a_long_sentence_is_told_whole() {
        let docs =
            concat!("doc =\nr\" One that rustc gives a line to itself,\"\n", "doc = r\" and one that it does not.\"\n");
        assert_eq!(meaning(docs), "One that rustc gives a line to itself, and one that it does not.");
    }
}
