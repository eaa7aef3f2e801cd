//! Access rules for routes. A [`Route`] and its handler are registered together (`gate`), so every route has an access rule.

use std::sync::LazyLock;

use proffer_engine::catalog::{EntityKind, Role};
use proffer_engine::fields::shape::Shape;
use schemars::generate::SchemaGenerator;
use schemars::{JsonSchema, Schema};

use crate::problem::Problem;
use crate::response::schema_of;

/// The authorization that a route requires of its caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Nothing: no key, no tenant.
    Open,
    /// A key that has one of these roles.
    Roles(&'static [Role]),
}

/// The body size limit and time limit of a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Weight {
    /// A body up to 1 MiB, the ordinary time limit.
    Ordinary,
    /// A body up to 32 MiB and a longer time.
    Bulk,
}

/// The public description of a route, for its callers.
#[derive(Clone, Copy, Debug)]
pub struct Contract {
    /// One-sentence summary of the route.
    pub summary: &'static str,
    /// Allowed query parameters; any other is rejected.
    pub query: &'static [&'static str],
    /// The query parameters that are required.
    pub needs: &'static [&'static str],
    /// True if it honors `Idempotency-Key`, as those do that take units.
    pub keyed: bool,
    /// The request body.
    pub takes: Takes,
    /// The response body, except for problems.
    pub answers: Content,
    /// With which status.
    pub statuses: &'static [u16],
}

/// The content of a request body.
#[derive(Clone, Copy, Debug)]
pub enum Takes {
    /// There is none.
    Nothing,
    /// An object.
    Whole(fn() -> Shape),
    /// The same, if there is a body.
    Options(fn() -> Shape),
    /// The members of an object that change.
    Members(fn() -> Shape),
    /// An entity without what the system adds.
    Entity(EntityKind),
    /// The members of an entity that change.
    Changes(EntityKind),
    /// An object a line.
    Lines,
    /// An object with a list of entities for each kind.
    Catalog,
}

/// The content of a response body.
#[derive(Clone, Copy, Debug)]
pub enum Content {
    /// There is none.
    Nothing,
    /// The JSON that a type serializes to.
    Json(fn(&mut SchemaGenerator) -> Schema),
    /// The same, a line each.
    Lines(fn(&mut SchemaGenerator) -> Schema),
    /// One, or, for what takes long, many lines.
    JsonOrLines(fn(&mut SchemaGenerator) -> Schema, fn(&mut SchemaGenerator) -> Schema),
    /// A shape that could be read back as input.
    Read(fn() -> Shape),
    /// The same with the revision that it is of.
    Revised(fn() -> Shape),
    /// An entity of this kind.
    Entity(EntityKind),
    /// A page of them.
    Entities(EntityKind),
    /// Plain text.
    Text,
    /// A file.
    File,
    /// A page for people.
    Page,
}

/// One route.
#[derive(Clone, Copy, Debug)]
pub struct Route {
    /// Method.
    pub method: &'static str,
    /// Path pattern, as axum writes it.
    pub path: &'static str,
    /// The callers that may use the route.
    pub access: Access,
    /// Its answer depends on stored profiles, so the caller also needs a role that reads customers.
    pub reads_customers: bool,
    /// Body size limit and time limit.
    pub weight: Weight,
    /// True if it honors `If-Match`. Others refuse the header: one that is ignored guards nothing.
    pub conditional: bool,
    /// True if each call is about one customer. Such calls count toward the node's load and the tenant's rate.
    pub is_of_customer: bool,
    /// True if the route is also answered without a catalog lease. Callers are then authenticated against the last known state.
    pub works_without_lease: bool,
    /// True if it writes the catalog: `?wait=all` is answered when the write is in force on every node.
    pub writes_catalog: bool,
    /// The public description of the route.
    pub contract: Contract,
}

impl Route {
    /// Sets the summary.
    pub(crate) const fn says(mut self, summary: &'static str) -> Route {
        self.contract.summary = summary;
        self
    }

    /// Sets the allowed query parameters.
    pub(crate) const fn query(mut self, members: &'static [&'static str]) -> Route {
        self.contract.query = members;
        self
    }

    /// Sets the required query parameters.
    pub(crate) const fn needs(mut self, members: &'static [&'static str]) -> Route {
        self.contract.needs = members;
        self
    }

    /// Returns false for the routes of operators.
    pub(crate) fn is_of_tenant(&self) -> bool {
        self.path.starts_with("/api/")
    }

    /// See [`Route::reads_customers`].
    pub(crate) const fn reading_customers(self) -> Route {
        Route { reads_customers: true, ..self }
    }

    /// It honors `Idempotency-Key`.
    pub(crate) const fn keyed(mut self) -> Route {
        self.contract.keyed = true;
        self
    }

    /// Sets the request body.
    pub(crate) const fn takes(mut self, takes: Takes) -> Route {
        self.contract.takes = takes;
        self
    }

    /// Sets the response statuses and body.
    pub(crate) const fn answers(mut self, statuses: &'static [u16], content: Content) -> Route {
        (self.contract.statuses, self.contract.answers) = (statuses, content);
        self
    }

    /// Sets the response to status 200 with the JSON of `T`.
    pub(crate) const fn tells<T: JsonSchema>(self) -> Route {
        self.answers(&[200], Content::Json(schema_of::<T>))
    }
}

/// Deciding and answering.
pub(crate) const CHANNEL: Access = Access::Roles(&[Role::Channel, Role::Admin]);
/// Reading what is authored.
pub(crate) const READ: Access = Access::Roles(&[Role::Viewer, Role::Editor, Role::Admin]);
/// Everybody who works with the tenant's data.
pub(crate) const TENANT: Access = Access::Roles(&[Role::Channel, Role::Viewer, Role::Editor, Role::Admin]);
/// Writing what is authored (mandatory offers need more: the catalog says so).
pub(crate) const WRITE: Access = Access::Roles(&[Role::Editor, Role::Admin]);
/// Writing rows and profiles in bulk.
pub(crate) const LOAD: Access = Access::Roles(&[Role::Channel, Role::Editor, Role::Admin]);
/// Deciding for many, which lists customers: what is done for each asks for roles of its own.
pub(crate) const BATCH: Access = Access::Roles(&[Role::Channel, Role::Editor, Role::Admin]);
/// Reading what is stored of customers.
pub(crate) const CUSTOMERS: Access = Access::Roles(&[Role::Channel, Role::Admin, Role::CustomerReader]);
/// The tenant as a whole, and who is let in.
pub(crate) const ADMIN: Access = Access::Roles(&[Role::Admin]);
/// The cluster, which is of no tenant.
pub(crate) const OPERATE: Access = Access::Roles(&[Role::Operator]);
/// Metrics and status. They hold nothing of a customer.
pub(crate) const MONITOR: Access = Access::Roles(&[Role::Monitor, Role::Operator]);

/// People who run offers or the cluster. A channel's key is not among them: it learns no address of a node.
pub(crate) const STAFF: Access =
    Access::Roles(&[Role::Viewer, Role::Editor, Role::Admin, Role::Operator, Role::Monitor]);
/// Every key.
pub(crate) const ANY_ROLE: Access = Access::Roles(Role::ALL);

/// A route with the defaults.
pub(crate) const fn route(method: &'static str, path: &'static str, access: Access) -> Route {
    Route {
        method,
        path,
        access,
        reads_customers: false,
        weight: Weight::Ordinary,
        conditional: false,
        is_of_customer: false,
        works_without_lease: false,
        writes_catalog: false,
        contract: Contract {
            summary: "",
            query: &[],
            needs: &[],
            keyed: false,
            takes: Takes::Nothing,
            answers: Content::Nothing,
            statuses: &[204],
        },
    }
}

/// A write of what is authored.
pub(crate) const fn write(method: &'static str, path: &'static str, access: Access) -> Route {
    Route { writes_catalog: true, ..route(method, path, access) }
}

/// A call about one customer.
pub(crate) const fn customer(method: &'static str, path: &'static str, access: Access) -> Route {
    Route { is_of_customer: true, ..route(method, path, access) }
}

/// An update that honors `If-Match`.
pub(crate) const fn update(path: &'static str) -> Route {
    Route { conditional: true, ..write("PUT", path, WRITE) }
}

/// One with a large body.
pub(crate) const fn bulk(method: &'static str, path: &'static str, access: Access) -> Route {
    Route { weight: Weight::Bulk, ..route(method, path, access) }
}

/// Returns true if `roles` satisfy `access`.
pub fn allows(access: Access, roles: &[Role]) -> bool {
    match access {
        Access::Open => true,
        Access::Roles(any) => roles.iter().any(|role| any.contains(role)),
    }
}

/// Refuses an import of profiles or their rows by a caller who may not read customers.
/// A refused line tells of the stored profile: its size, or the id it was merged into.
pub(crate) fn check_imports_customers(roles: &[Role]) -> Result<(), Problem> {
    let message = "importing customers' data needs the role customer-reader too";
    check_reads_customers(roles).map_err(|_forbidden| Problem::Forbidden(message.to_owned()))
}

/// Refuses a caller who may not read customers.
pub(crate) fn check_reads_customers(roles: &[Role]) -> Result<(), Problem> {
    if allows(CUSTOMERS, roles) {
        return Ok(());
    }
    Err(Problem::Forbidden("the answer tells of a stored customer, so it needs the role customer-reader too; POST /api/v1/simulate?anonymous does not".to_owned()))
}

/// Each entity kind with the route patterns of its collection and of one entity. Sub-categories have nested routes.
pub(crate) static KINDS: LazyLock<Vec<(EntityKind, String, String)>> = LazyLock::new(|| {
    let kinds = EntityKind::ALL.iter().filter(|kind| **kind != EntityKind::SubCategory);
    kinds
        .map(|kind| (*kind, format!("/api/v1/{}", kind.as_str()), format!("/api/v1/{}/{{id}}", kind.as_str())))
        .collect()
});

/// Returns the kind of entity that `{id}` names in the pattern of a route.
pub(crate) fn kind_at(pattern: &str) -> Option<EntityKind> {
    KINDS.iter().find(|(_, _, one)| pattern.starts_with(one)).map(|(kind, ..)| *kind)
}
