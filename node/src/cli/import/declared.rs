//! The types that exist before a file is read: those of entities, of schemas and of the tenant's attributes.

use anyhow::bail;
use clap::ValueEnum;
use hyper::StatusCode;
use proffer_api::answers::{Attribute, Opaque};
use proffer_api::wire::history::PastLine;
use proffer_engine::catalog::EntityKind;
use proffer_engine::fields::moment::Moment;
use proffer_engine::fields::record::Field;
use proffer_engine::fields::shape::Shape;
use proffer_engine::model::Status;
use proffer_engine::model::schema::{DataType, Schema, SchemaEntity};
use serde_json::{Value, json};

use super::call::list;
use super::cell::Type;
use super::kind::Kind;
use crate::client::{Client, has_status, record};

/// The tenant's schemas and attributes that apply to one kind of import.
#[derive(Default)]
pub(super) struct Tenant {
    /// All customer schemas for profiles, or the one schema for rows. Empty if the key may not read schemas.
    pub schemas: Vec<Schema>,
    pub attributes: Vec<Attribute>,
    /// True for rows whose schema the API key may not read.
    pub is_schema_hidden: bool,
}

/// The schemas and attributes that the earlier files of a command will write.
#[derive(Default)]
pub(super) struct Earlier {
    /// The lines of schemas, as JSON. A line may change only a part of a stored schema.
    pub schemas: Vec<Value>,
    pub attributes: Vec<Attribute>,
}

/// The field that a CSV column is imported into, and the types that are declared for the field.
#[derive(Clone, Default)]
pub(super) struct Declared {
    /// The path of field names to the column's value in a JSON line.
    pub path: Vec<String>,
    /// The types declared for the column, each with a sentence that names its source. The first type has precedence.
    pub claims: Vec<(Type, String)>,
    /// The declared type of the items, if the field is a list.
    pub items: Option<Type>,
    /// True if the node accepts only the declared type, so `--type` cannot change it.
    pub is_fixed: bool,
    /// True if the column identifies a customer or a row.
    pub is_key: bool,
    /// True if an empty cell is an error.
    pub is_required: bool,
    /// True for an entity's status, which a column such as `Published` gives as a boolean.
    pub is_status: bool,
    /// For a new attribute: an existing attribute whose name differs only in case or separators.
    pub twin: Option<String>,
}

impl Declared {
    fn open(path: &[&str]) -> Declared {
        Declared { path: path.iter().map(|step| (*step).to_owned()).collect(), ..Declared::default() }
    }

    fn fixed(path: &[&str], to: Type) -> Declared {
        let claims = vec![(to, format!("{} is always {to}", path.join(".")))];
        Declared { claims, is_fixed: true, ..Declared::open(path) }
    }
}

impl Tenant {
    /// Fetches the schemas and attributes for `kind`, including those that the command's `earlier` files will write.
    pub async fn fetch(client: &Client, kind: &Kind, earlier: &Earlier) -> anyhow::Result<Tenant> {
        let mut tenant = Tenant::default();
        match kind {
            Kind::Entity(_) | Kind::OptOuts | Kind::History => {}
            Kind::Profiles => {
                for schema in fetch_schemas(client, earlier).await?.unwrap_or_default() {
                    tenant.schemas.push(record(schema)?);
                }
                tenant
                    .schemas
                    .retain(|schema| schema.entity_type == SchemaEntity::Customer && schema.status != Status::Archived);
                tenant.attributes = list(client, "/attributes").await?;
                tenant.attributes.extend(earlier.attributes.iter().cloned());
            }
            Kind::Rows(name) => {
                let Some(all) = fetch_schemas(client, earlier).await? else {
                    return Ok(Tenant { is_schema_hidden: true, ..tenant });
                };
                let Some(schema) = find_schema(&all, name) else {
                    let names: Vec<_> = all.iter().filter_map(|schema| schema["name"].as_str()).collect();
                    bail!("the schema {name:?} does not exist; create it, or use one of [{}]", names.join(", "));
                };
                tenant.schemas.push(record(schema.clone())?);
            }
        }
        Ok(tenant)
    }

    /// Returns the field that a column is imported into, or a hint for the user if `kind` has no such field.
    pub fn declare(&self, kind: &Kind, column: &str) -> Result<Declared, String> {
        let plain = plain(column);
        Ok(match (kind, plain.as_str()) {
            (Kind::Profiles | Kind::OptOuts | Kind::History, "customerid") => {
                Declared { is_key: true, is_required: true, ..Declared::fixed(&["customerId"], Type::Text) }
            }
            (Kind::Profiles, "segments") => Declared::fixed(&["segments"], Type::List),
            (Kind::Profiles, "removesegments") => Declared::fixed(&["removeSegments"], Type::List),
            (Kind::Profiles, _) => self.attribute(column),
            (Kind::OptOuts, "scope" | "id") => Declared::fixed(&[&plain], Type::Text),
            // The node's default is true, but people leave this cell empty for those who did not opt out.
            (Kind::OptOuts, "optedout") => {
                Declared { is_required: true, ..Declared::fixed(&["optedOut"], Type::Boolean) }
            }
            (Kind::OptOuts, "absent") => Declared::fixed(&["absent"], Type::Boolean),
            (Kind::OptOuts, "givento") => {
                Declared { items: Some(Type::Text), ..Declared::fixed(&["givenTo"], Type::List) }
            }
            (Kind::OptOuts, "inheritedfrom") => Declared::fixed(&["inheritedFrom"], Type::Text),
            (Kind::OptOuts, "exportedat") => Declared::fixed(&["exportedAt"], Type::Text),
            (Kind::OptOuts, "exportedfrom") => Declared::fixed(&["exportedFrom"], Type::Text),
            (Kind::OptOuts, _) => return Err(unknown("customerId, scope, id, optedOut")),
            (Kind::History, "timestamp") => {
                Declared { is_required: true, ..Declared::fixed(&["timestamp"], Type::Date) }
            }
            (Kind::History, _) => member_of(PastLine::shape(), column)?,
            (Kind::Rows(_), _) => self.row_column(column)?,
            (Kind::Entity(kind), _) => entity_member(*kind, column)?,
        })
    }

    pub fn attribute(&self, column: &str) -> Declared {
        let mut claims: Vec<_> = self.schemas.iter().filter_map(|schema| schema_claim(schema, column)).collect();
        if let Some(attribute) = self.attributes.iter().find(|attribute| attribute.name == column) {
            // Text comes before date, so an attribute that has both is text.
            claims.extend(Type::value_variants().iter().filter_map(|stored| {
                let count = attribute.types.get(stored.to_string().as_str())?;
                Some((*stored, format!("the tenant's attribute is {stored} in {count} of its profiles")))
            }));
        }
        let mut known = self.attributes.iter().map(|attribute| attribute.name.as_str());
        let twin =
            known.find(|name| claims.is_empty() && *name != column && plain(name) == plain(column)).map(str::to_owned);
        Declared { claims, twin, ..Declared::open(&["attributes", column]) }
    }

    fn row_column(&self, column: &str) -> Result<Declared, String> {
        let Some(schema) = self.schemas.first() else { return Ok(Declared::open(&[column])) };
        let names = || schema.fields.iter().map(|field| field.name.as_str()).collect::<Vec<_>>().join(", ");
        let claim = schema_claim(schema, column).ok_or_else(|| unknown(&names()))?;
        let is_key = schema.fields.iter().any(|field| field.name == column && field.is_unique);
        Ok(Declared { claims: vec![claim], is_fixed: true, is_key, is_required: is_key, ..Declared::open(&[column]) })
    }
}

fn find_schema<'a>(all: &'a [Value], name: &str) -> Option<&'a Value> {
    ["id", "name"].into_iter().find_map(|member| all.iter().find(|schema| schema[member] == *name))
}

/// Returns true for the kinds that go into a change set: entities, and the rows of a reference schema.
pub(super) async fn is_catalog(client: &Client, kind: &Kind, earlier: &Earlier) -> anyhow::Result<bool> {
    let Kind::Rows(name) = kind else { return Ok(matches!(kind, Kind::Entity(_))) };
    let all = fetch_schemas(client, earlier).await?.unwrap_or_default();
    Ok(find_schema(&all, name).is_some_and(|schema| schema["entityType"] == SchemaEntity::Reference.as_str()))
}

/// Returns all schemas as the `earlier` files will leave them, or `None` if the key may not read schemas.
async fn fetch_schemas(client: &Client, earlier: &Earlier) -> anyhow::Result<Option<Vec<Value>>> {
    let mut all: Vec<Value> = match list(client, "/schemas").await {
        Err(error) if has_status(&error, StatusCode::FORBIDDEN) => return Ok(None),
        listed => listed?.into_iter().map(|Opaque(schema)| schema).collect(),
    };
    for line in &earlier.schemas {
        let is_same = |schema: &Value| {
            ["id", "name"].iter().any(|member| schema.get(member).is_some_and(|word| *word == line[member]))
        };
        let mut schema = all.iter().position(is_same).map_or_else(|| json!({}), |place| all.remove(place));
        line.as_object().into_iter().flatten().for_each(|(name, value)| schema[name] = value.clone());
        all.push(schema);
    }
    Ok(Some(all))
}

/// Returns a name without case and separators: `Customer ID` gives `customerid`.
pub(super) fn plain(name: &str) -> String {
    name.to_lowercase().replace([' ', '_', '-'], "")
}

fn unknown(known: &str) -> String {
    format!("the fields are {known}")
}

fn schema_claim(schema: &Schema, column: &str) -> Option<(Type, String)> {
    let to = match schema.fields.iter().find(|field| field.name == column)?.data_type {
        DataType::Varchar | DataType::Text => Type::Text,
        DataType::Integer | DataType::Bigint | DataType::Decimal | DataType::Float => Type::Number,
        DataType::Boolean => Type::Boolean,
        DataType::Date | DataType::Timestamp => Type::Date,
        DataType::Json => Type::Json,
    };
    Some((to, format!("the schema {} says {to}", json!(schema.name))))
}

/// Resolves a column name such as `schedule.endDate` to a field of an entity kind, or returns a hint for the user.
fn entity_member(kind: EntityKind, column: &str) -> Result<Declared, String> {
    let path: Vec<&str> = column.split('.').collect();
    match column {
        "id" | "createdAt" | "updatedAt" => return Ok(Declared::fixed(&path, Type::Text)),
        "revision" | "numericId" => return Ok(Declared::fixed(&path, Type::Number)),
        // Each rule compares with a value of its own type.
        "config.value" => {
            return Ok(Declared {
                claims: vec![(Type::Json, "each rule has its own type".to_owned())],
                ..Declared::open(&path)
            });
        }
        "config.requiredSegments" | "config.excludeSegments" | "config.outcomes" | "config.offerIds" => {
            return Ok(Declared::fixed(&path, Type::List));
        }
        _ => {}
    }
    member_of(kind.shape(), column)
}

/// Resolves a column name to a field of `shape`, or returns a hint for the user.
fn member_of(mut shape: Shape, column: &str) -> Result<Declared, String> {
    let mut path: Vec<&str> = column.split('.').collect();
    for (depth, step) in column.split('.').enumerate() {
        shape = match without_null(shape) {
            Shape::Object(declaration) => {
                let members = (declaration.members)();
                let known = members.iter().map(|member| [&path[..depth], &[member.name]].concat().join("."));
                let member = members
                    .iter()
                    .find(|member| plain(member.name) == plain(step))
                    .ok_or_else(|| unknown(&known.collect::<Vec<_>>().join(", ")))?;
                path[depth] = member.name;
                member.shape.clone()
            }
            Shape::Map(values) => *values,
            Shape::Any | Shape::Either(_) | Shape::Nullable(_) => Shape::Any,
            Shape::Boolean | Shape::Number { .. } | Shape::Text { .. } | Shape::Words(_) | Shape::List(_) => {
                return Err(format!("{:?} has no nested fields", path[..depth].join(".")));
            }
        };
    }
    let Some(to) = type_of(&shape) else { return Ok(Declared::open(&path)) };
    let items = if let Shape::List(items) = without_null(shape) { type_of(&items) } else { None };
    Ok(Declared { items, is_status: path == ["status"], ..Declared::fixed(&path, to) })
}

fn without_null(shape: Shape) -> Shape {
    if let Shape::Nullable(inner) = shape { *inner } else { shape }
}

fn type_of(shape: &Shape) -> Option<Type> {
    let is_moment = |found| matches!(Moment::shape(), Shape::Text { pattern, .. } if pattern == found);
    match shape {
        Shape::Any => None,
        Shape::Nullable(inner) => type_of(inner),
        Shape::Boolean => Some(Type::Boolean),
        Shape::Number { .. } => Some(Type::Number),
        Shape::Text { pattern, .. } if is_moment(*pattern) => Some(Type::Date),
        Shape::Text { .. } | Shape::Words(_) => Some(Type::Text),
        Shape::List(_) => Some(Type::List),
        Shape::Map(_) | Shape::Object(_) => Some(Type::Object),
        Shape::Either(_) => Some(Type::Json),
    }
}
