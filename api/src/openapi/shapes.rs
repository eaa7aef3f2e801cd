//! Builds the JSON Schemas of records from their `record!` declarations.

use std::collections::BTreeMap;

use proffer_engine::catalog::{EntityKind, RESTART};
use proffer_engine::fields::shape::{Declaration, Limit, Member, Payload, Shape};
use proffer_engine::limits::NAME_CHARS_MAX;
use serde_json::{Map, Value, json};

use crate::openapi::capitalized;
use crate::wire::value::Json;

/// The context in which a schema is used. One `record!` declaration yields a different schema for each context.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Use {
    /// A response, in which every field is present.
    Answered,
    /// A request body, in which a field with a default may be omitted or null.
    Sent,
    /// An update, in which any field may be omitted, and null restores the default of a field that has one.
    Changed,
}

/// The named schemas (`components.schemas`) of an OpenAPI document.
pub struct Shapes {
    schemas: Map<String, Value>,
    /// The schema name of each record, by the record's Rust path and its use.
    names: BTreeMap<(&'static str, Use), String>,
    /// The schemas of records whose config depends on a type field. Each finally becomes a `oneOf` of its types.
    tagged: Vec<(String, Declaration, Use)>,
}

impl Shapes {
    /// Creates a set of named schemas that already holds `schemas`. Schemas that are added later avoid their names.
    pub fn beside(schemas: Map<String, Value>) -> Self {
        Shapes { schemas, names: BTreeMap::new(), tagged: Vec::new() }
    }

    /// Returns all schemas by name.
    pub fn into_components(mut self) -> Map<String, Value> {
        while let Some((name, declaration, of)) = self.tagged.pop() {
            self.split_by_type(&name, &declaration, of);
        }
        self.schemas
    }

    /// Returns the JSON Schema of a value of this `shape`. Records become references to named schemas. Call this for
    /// responses before requests, because the first use of a record gets the name without a suffix.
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
            Shape::Either(shapes) => match shapes.as_slice() {
                [only] => self.schema(only, of),
                _ => json!({"anyOf": shapes.iter().map(|one| self.schema(one, of)).collect::<Vec<_>>()}),
            },
            Shape::Object(declaration) => self.object(declaration, of),
        }
    }

    /// Returns the schema of an entity in a response: its body and the fields that the system adds.
    pub fn entity(&mut self, kind: EntityKind) -> Value {
        let instant = json!({"type": "string", "format": "date-time"});
        let mut added = json!({
            "id": {"type": "string"},
            "createdAt": instant,
            "updatedAt": instant,
            "revision": {"type": "integer", "description": "The revision of the last change, as in the `ETag` header."},
            "warnings": warnings(),
        });
        if kind.has_numeric_id() {
            let description = "The entity's number in answers to Kevel's SDKs. Export and import keep it.";
            added["numericId"] = json!({"type": "integer", "description": description});
        }
        match kind {
            EntityKind::Category => {
                added["subCategories"] = json!({"type": "array", "items": self.entity(EntityKind::SubCategory)});
            }
            EntityKind::CodePool => {
                added["importedCodes"] = json!({"type": "integer", "description": "The number of imported codes."});
                added["revokedCodes"] = json!({"type": "integer", "description": "The number of revoked codes."});
            }
            EntityKind::Flow => {
                added["decisionFlowVersion"] =
                    json!({"type": ["integer", "null"], "description": "The newest published version."});
                added["publishedAt"] =
                    json!({"anyOf": [instant, {"type": "null"}], "description": "Last publication time."});
            }
            EntityKind::Offer => {
                let over_by =
                    "After a write that lowers a limit: the number of units above it that shards are still returning.";
                added["category"] =
                    json!({"type": ["string", "null"], "description": "The name of the offer's category."});
                added["overBy"] = json!({"type": "number", "description": over_by});
            }
            _ => {}
        }

        self.with(&kind.shape(), added, &["overBy", "warnings"])
    }

    /// Returns the response schema of the settings, with their read-only fields.
    pub fn revised(&mut self, shape: &Shape) -> Value {
        let mut added =
            json!({"revision": {"type": "integer"}, "updatedAt": {"type": "string", "format": "date-time"}});
        added["warnings"] = warnings();
        let description = "The highest `numericId` of each kind whose newest entity was deleted. An import keeps it.";
        added["lastNumericIds"] =
            json!({"type": "object", "additionalProperties": {"type": "integer"}, "description": description});
        self.with(shape, added, &["revision", "updatedAt", "warnings", "lastNumericIds"])
    }

    /// Returns the schema of a request with an entity's fields, and with `restart` if the entity has counts.
    fn written_entity(&mut self, kind: EntityKind, usage: Use) -> Value {
        let reference = self.schema(&kind.shape(), usage);
        if kind.has_counts() {
            let description = "Accepts that a changed cap or metric does not count all earlier events. Not stored.";
            self.named(&reference)["properties"][RESTART] =
                json!({"type": ["boolean", "null"], "description": description});
        }
        reference
    }

    /// Returns the schema of a request that creates an entity. Adds the limits on `name`, which the catalog checks.
    pub fn new_entity(&mut self, kind: EntityKind) -> Value {
        let reference = self.written_entity(kind, Use::Sent);
        let schema = self.named(&reference);
        let name = &mut schema["properties"]["name"];
        name["pattern"] = json!(r"\S");
        name["maxLength"] = json!(NAME_CHARS_MAX);
        if kind == EntityKind::SubCategory {
            // The path names the category.
            schema["required"] = json!(["name"]);
            schema["properties"]["categoryId"] = nullable(json!({"type": "string"}));
        }
        reference
    }

    /// Returns the schema of a request that updates an entity. Adds `id`, for routes that have none in their path.
    pub fn changes(&mut self, kind: EntityKind) -> Value {
        let reference = self.written_entity(kind, Use::Changed);
        let id = json!({"type": "string", "description": "The entity to update, if the path has no id."});
        self.named(&reference)["properties"]["id"] = id;
        if kind == EntityKind::SubCategory {
            // The path names the category.
            let category = &mut self.named(&reference)["properties"]["categoryId"];
            category["type"] = json!(["string", "null"]);
        }
        // A config that is merged with the stored one may be sent in part.
        for member in members_of(&kind.shape()) {
            if is_tagged(&member) && kind.merged_members().contains(&member.name) {
                let mut parts = nullable(self.schema(&described_shape(&member, Use::Changed), Use::Changed));
                self.named(&reference)["properties"][member.name]["anyOf"] = parts["anyOf"].take();
            }
        }
        reference
    }

    /// Returns the response schema of `shape` with the fields `added`. They are required unless listed in `rare`.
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
                // Reserve the name first, because the fields may refer back to this record.
                self.schemas.insert(name.clone(), Value::Null);
                self.names.insert((declaration.path, of), name.clone());
                let schema = self.members(declaration, of);
                self.schemas.insert(name.clone(), schema);
                // An update may send a config without its type word, so it stays one object.
                if of != Use::Changed && (declaration.members)().iter().any(is_tagged) {
                    self.tagged.push((name.clone(), *declaration, of));
                }
                name
            }
        };
        reference_to(&name)
    }

    fn members(&mut self, declaration: &Declaration, of: Use) -> Value {
        let mut properties = Map::new();
        let mut required = Vec::new();
        for member in (declaration.members)() {
            if is_required(&member, of) {
                required.push(member.name);
            }
            properties.insert(member.name.to_owned(), self.member(&member, of));
        }

        let mut schema = json!({"type": "object", "properties": properties, "description": meaning(declaration.docs)});
        if of != Use::Answered {
            // JSON fields are sorted, so a form needs this list to show its fields in the declared order.
            schema["x-order"] = (declaration.members)().iter().map(|member| member.name).collect();
        }

        if !required.is_empty() {
            schema["required"] = json!(required);
        }
        if of != Use::Answered {
            schema["additionalProperties"] = json!(false);
        }
        if of == Use::Sent && (declaration.members)().iter().any(|member| member.limits.contains(&Limit::Alternative)) {
            schema["minProperties"] = json!(1);
        }
        schema
    }

    /// Returns the schema of one field, with its default, title and description.
    fn member(&mut self, member: &Member, of: Use) -> Value {
        // An update sends the whole value of each field that it changes.
        let inner = if of == Use::Changed { Use::Sent } else { of };
        let mut schema = self.schema(&described_shape(member, of), inner);
        member.limits.iter().for_each(|limit| restrict(&mut schema, *limit));

        if of == Use::Sent && member.default.is_none() && schema == json!({}) {
            // Null counts as omitted.
            schema = json!({"not": {"type": "null"}});
        }
        if of != Use::Answered && member.default.is_some() && !member.limits.contains(&Limit::NotNull) {
            schema = nullable(schema);
        }

        if let (Use::Sent, Some(default)) = (of, &member.default) {
            schema["default"] = json!(Json(default));
        }

        schema["title"] = json!(title(member.name));
        let meaning = meaning(member.docs);
        if !meaning.is_empty() {
            schema["description"] = json!(meaning);
        }
        schema
    }

    /// Replaces the schema `name` by a `oneOf` of one complete object per type, such as `CooldownContactPolicy`.
    ///
    /// The common fields are repeated because the Python generator does not narrow a field that is declared both
    /// beside a `oneOf` and inside it.
    fn split_by_type(&mut self, name: &str, declaration: &Declaration, of: Use) {
        let common = self.schemas[name].clone();
        let mut cases = Vec::new();

        for member in (declaration.members)() {
            let Some(Payload::Tagged { tag, variants }) = &member.payload else { continue };
            for variant in variants {
                let default = member.default.clone().filter(|_| variant.forms.iter().any(may_be_empty));
                let config =
                    Member { shape: Shape::Either(variant.forms.clone()), payload: None, default, ..member.clone() };

                let mut case = common.clone();
                if is_required(&config, of)
                    && !is_required(&member, of)
                    && let Some(required) = case["required"].as_array_mut()
                {
                    required.push(json!(member.name));
                }
                if let Some((name, limit)) = variant.narrows {
                    restrict(&mut case["properties"][name], limit);
                }

                case["title"] = json!(title(variant.word));
                case["description"] = json!(meaning(variant.docs));
                case["properties"][*tag]["enum"] = json!([variant.word]);
                case["properties"][member.name] = self.member(&config, of);

                let case_name = pascal_case(variant.word) + name;
                cases.push(reference_to(&case_name));
                self.schemas.insert(case_name, case);
            }
        }

        self.schemas[name] = json!({"oneOf": cases, "description": common["description"]});
    }

    /// Returns an unused schema name: the type's name, prefixed with as many module names as needed. Requests for a
    /// type that is also returned get the suffix `Input` or `Update`.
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
            name = pascal_case(module) + &name;
        }
        name
    }
}

pub(super) fn members_of(shape: &Shape) -> Vec<Member> {
    if let Shape::Object(declaration) = shape { (declaration.members)() } else { Vec::new() }
}

/// Returns true if `{}` is a valid config of this shape.
fn may_be_empty(shape: &Shape) -> bool {
    members_of(shape).iter().all(|member| member.default.is_some() && !member.limits.contains(&Limit::Alternative))
}

/// Adds the keywords of `limit` to a field's schema.
pub(super) fn restrict(schema: &mut Value, limit: Limit) {
    if let Some(not_null) = schema.pointer_mut("/anyOf/0") {
        return restrict(not_null, limit);
    }
    match limit {
        Limit::Range(..) if schema["type"] == "array" => restrict(&mut schema["items"], limit),
        Limit::Range(least, most) => (schema["minimum"], schema["maximum"]) = (number(least), number(most)),
        Limit::Positive(most) => (schema["exclusiveMinimum"], schema["maximum"]) = (json!(0), number(most)),
        Limit::Items(least, usize::MAX) => schema["minItems"] = json!(least),
        Limit::Items(least, most) => (schema["minItems"], schema["maxItems"]) = (json!(least), json!(most)),
        Limit::Key => schema["pattern"] = json!("^[A-Za-z0-9_-]{1,64}$"),
        Limit::NotNull | Limit::Alternative => {}
    }
}

fn is_tagged(member: &Member) -> bool {
    matches!(member.payload, Some(Payload::Tagged { .. }))
}

fn is_required(member: &Member, of: Use) -> bool {
    match of {
        Use::Answered => true,
        Use::Sent => member.default.is_none(),
        Use::Changed => false,
    }
}

/// Returns the shape to document for a field: the shape of its typed payload if it has one, else its own.
fn described_shape(member: &Member, of: Use) -> Shape {
    let any_object = Shape::Map(Box::new(Shape::Any));
    match &member.payload {
        None => member.shape.clone(),
        Some(Payload::Tagged { variants, .. }) => {
            Shape::Either(variants.iter().flat_map(|variant| variant.forms.clone()).collect())
        }
        // A draft is returned as it was written, so a response promises nothing about its fields.
        Some(Payload::Draft(_)) if of == Use::Answered => Shape::Nullable(Box::new(any_object)),
        Some(Payload::Draft(complete)) => Shape::Either(vec![complete.clone(), any_object]),
    }
}

fn reference_to(name: &str) -> Value {
    json!({"$ref": format!("#/components/schemas/{name}")})
}

fn pascal_case(snake_case: &str) -> String {
    snake_case.split('_').map(capitalized).collect()
}

/// Returns a form label for the name of a field or of a variant: "Max per day" for `maxPerDay`.
fn title(name: &str) -> String {
    let mut spaced = String::new();
    for letter in name.chars() {
        if letter.is_ascii_uppercase() {
            spaced.push(' ');
        }
        spaced.push(letter.to_ascii_lowercase());
    }
    let words = spaced.split(|letter: char| !letter.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
    let plain = format!(" {} ", words.collect::<Vec<_>>().join(" "));
    let spelled =
        SPELLINGS.iter().fold(plain, |text, (from, to)| text.replace(&format!(" {from} "), &format!(" {to} ")));
    capitalized(spelled.trim())
}

/// The words of field names that a title spells differently.
const SPELLINGS: &[(&str, &str)] = &[
    ("id", "ID"),
    ("ids", "IDs"),
    ("html", "HTML"),
    ("url", "URL"),
    ("tcf", "TCF"),
    ("xdm", "XDM"),
    ("gpc", "Global Privacy Control"),
    ("desc", "description"),
    ("org", "organization"),
    ("config", "configuration"),
    ("is nullable", "nullable"),
    ("is unique", "unique"),
    ("sub category", "sub-category"),
    ("half life", "half-life"),
    ("opt outs", "opt-outs"),
    ("sign in", "sign-in"),
    ("cross channel", "cross-channel"),
    ("outcome based", "outcome-based"),
    ("epsilon greedy", "epsilon-greedy"),
    ("champion challenger", "champion/challenger"),
];

/// Returns a schema that also allows null.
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

/// Extracts the text from stringified doc attributes, such as `doc = r" The name."`, and joins the lines.
pub(super) fn meaning(docs: &str) -> String {
    let lines = docs.split("doc =").skip(1).filter_map(|attribute| {
        let text = attribute.get(attribute.find('"')? + 1..attribute.rfind('"')?)?;
        let is_raw = attribute.trim_start().starts_with('r');
        let text = if is_raw { text.to_owned() } else { text.replace("\\\"", "\"").replace("\\\\", "\\") };
        Some(text.trim().to_owned())
    });
    lines.collect::<Vec<_>>().join(" ")
}

fn warnings() -> Value {
    let description = "After a write: settings that are valid but probably unintended.";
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
        let name = json!({"type": "string", "minLength": 1, "maxLength": 256, "title": "Name", "description": "What it is called."});
        let count = json!([{"type": "integer", "minimum": 0, "maximum": 255}, {"type": "null"}]);
        assert_eq!(
            schemas["TestsThing"],
            json!({"type": "object", "description": "One \"thing\".", "required": ["name", "inner", "count"], "properties": {
                "name": name,
                "inner": {"type": "array", "items": refers_to("TestsThing"), "title": "Inner", "description": "Things in it."},
                "count": {"anyOf": count, "title": "Count", "description": "How many."},
            }})
        );
        let inner = json!([{"type": "array", "items": refers_to("TestsThingInput")}, {"type": "null"}]);
        assert_eq!(
            schemas["TestsThingInput"],
            json!({"type": "object", "description": "One \"thing\".", "required": ["name"], "additionalProperties": false,
                "x-order": ["name", "inner", "count"], "properties": {
                "name": name,
                "inner": {"anyOf": inner, "default": [], "title": "Inner", "description": "Things in it."},
                "count": {"anyOf": count, "default": null, "title": "Count", "description": "How many."},
            }})
        );
        let update = &schemas["TestsThingUpdate"];
        assert_eq!((&update["required"], &update["properties"]["inner"]["anyOf"]), (&Value::Null, &inner));
    }

    #[test]
    fn a_title_is_the_name_in_plain_words() {
        let titles = ["maxPerDay", "frequency_cap", "offerIds", "tcfVendorId", "shortDesc", "subCategoryId"].map(title);
        assert_eq!(
            titles,
            ["Max per day", "Frequency cap", "Offer IDs", "TCF vendor ID", "Short description", "Sub-category ID"]
        );
    }

    #[test]
    fn a_long_sentence_is_told_whole() {
        let docs =
            concat!("doc =\nr\" One that rustc gives a line to itself,\"\n", "doc = r\" and one that it does not.\"\n");
        assert_eq!(meaning(docs), "One that rustc gives a line to itself, and one that it does not.");
    }
}
