//! Short JSON Schemas of what a route accepts, for language models. Unlike those of the OpenAPI document, they have no
//! references, do not mention null, and leave the fields of a typed `config` open.

use proffer_engine::fields::shape::{Member, Shape};
use serde_json::{Map, Value, json};

use super::shapes::{Shapes, Use, meaning, members_of, restrict};
use super::{asked_for, query_meaning};
use crate::auth::access::{Route, Takes};

/// A query parameter, or a field of a request body.
pub(crate) struct Input {
    pub(crate) name: String,
    pub(crate) schema: Value,
    pub(crate) is_required: bool,
}

/// Returns the query parameters of a route, and the fields of its body.
pub(crate) fn of(route: &Route) -> Vec<Input> {
    let parameter = |name: &&str| {
        let mut schema = asked_for(route, name);
        schema["description"] = json!(query_meaning(name));
        Input { name: (*name).to_owned(), schema, is_required: route.contract.needs.contains(name) }
    };
    let members = if let Takes::Whole(shape) = route.contract.takes { members_of(&shape()) } else { Vec::new() };
    route.contract.query.iter().map(parameter).chain(members.iter().map(member)).collect()
}

/// Returns the schema of an object that has these fields and no others.
pub(crate) fn object(members: Vec<Input>) -> Map<String, Value> {
    let required = members.iter().filter(|member| member.is_required).map(|member| member.name.as_str()).collect();
    let properties = members.into_iter().map(|member| (member.name, member.schema)).collect();
    let keywords = [
        ("type", json!("object")),
        ("properties", properties),
        ("required", required),
        ("additionalProperties", json!(false)),
    ];
    keywords.into_iter().map(|(keyword, value)| (keyword.to_owned(), value)).collect()
}

fn member(member: &Member) -> Input {
    let mut schema = schema(&member.shape);
    member.limits.iter().for_each(|limit| restrict(&mut schema, *limit));
    schema["description"] = json!(meaning(member.docs));
    Input { name: member.name.to_owned(), schema, is_required: member.default.is_none() }
}

/// Returns the schema of a shape that does not contain itself.
fn schema(shape: &Shape) -> Value {
    match shape {
        // In a tool's request, a field of any shape holds a document. Without a type, models send it as text.
        Shape::Any | Shape::Map(_) => json!({"type": "object"}),
        Shape::Nullable(value) => schema(value),
        Shape::List(item) => json!({"type": "array", "items": schema(item)}),
        Shape::Either(shapes) => json!({"anyOf": shapes.iter().map(schema).collect::<Value>()}),
        Shape::Object(_) => Value::Object(object(members_of(shape).iter().map(member).collect())),
        Shape::Boolean | Shape::Number { .. } | Shape::Text { .. } | Shape::Words(_) => {
            Shapes::beside(Map::new()).schema(shape, Use::Sent)
        }
    }
}
