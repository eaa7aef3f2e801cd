//! Access rules for routes. A [`Route`] and its handler are registered together (`gate`), so every route has an access rule.

use std::sync::LazyLock;

use proffer_engine::catalog::{EntityKind, Role};
use proffer_engine::fields::shape::Shape;
use schemars::generate::SchemaGenerator;
use schemars::{JsonSchema, Schema};

use crate::auth::tags::Tag;
use crate::problem::Problem;
use crate::response::schema_of;

/// The authorization that a route requires of its caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Anybody may call the route, without a key or a tenant.
    Open,
    /// The caller needs at least one of the listed roles.
    Roles(&'static [Role]),
}

/// The body size limit and time limit of a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Weight {
    /// Allows a body of up to 1 MiB, and has the ordinary time limit.
    Ordinary,
    /// Allows a body of up to 32 MiB, or 256 MiB for a catalog, and has a longer time limit.
    Bulk,
}

/// The public description of a route, for its callers.
#[derive(Clone, Copy, Debug)]
pub struct Contract {
    /// The section of the API reference. `Routes::tag` sets it.
    pub tag: Option<Tag>,
    /// A short title, such as "Get a trace". The tag of an entity kind fills in `{one}` and `{many}`.
    pub summary: &'static str,
    /// One to three sentences for API users, with the same placeholders as the title.
    pub description: &'static str,
    /// Allowed query parameters; any other is rejected.
    pub query: &'static [&'static str],
    /// The query parameters that a request must have.
    pub needs: &'static [&'static str],
    /// True if the route honors the `Idempotency-Key` header.
    pub keyed: bool,
    /// True if the response can have the `X-Failing-Change-Sets` header.
    pub names_failing_sets: bool,
    /// The format of the request body.
    pub takes: Takes,
    /// The format of a successful response's body.
    pub answers: Content,
    /// The status codes of responses that are not problem documents.
    pub statuses: &'static [u16],
}

/// The content of a request body.
#[derive(Clone, Copy, Debug)]
pub enum Takes {
    /// The request has no body.
    Nothing,
    /// The body is a required JSON object of the given shape.
    Whole(fn() -> Shape),
    /// The body is an optional JSON object of the given shape.
    Options(fn() -> Shape),
    /// The body is a partial object of the given shape, with only the fields to change.
    Members(fn() -> Shape),
    /// The body is a new entity of the given kind, without the fields that the server assigns.
    Entity(EntityKind),
    /// The body is a partial entity of the given kind, with only the fields to change.
    Changes(EntityKind),
    /// NDJSON: one JSON object per line.
    Lines,
    /// Plain text, with one item on each line.
    Text,
    /// The body is a whole catalog: an object with a list of entities for each kind.
    Catalog,
    /// The body is a form with a model's `file`, its `check` rows and its `options`.
    ModelForm,
}

/// The content of a response body.
#[derive(Clone, Copy, Debug)]
pub enum Content {
    /// The response has no body.
    Nothing,
    /// The response is one JSON document with the given schema.
    Json(fn(&mut SchemaGenerator) -> Schema),
    /// The response is NDJSON in which each line has the given schema.
    Lines(fn(&mut SchemaGenerator) -> Schema),
    /// The response is JSON with the first schema or, for long-running work, NDJSON with the second schema.
    JsonOrLines(fn(&mut SchemaGenerator) -> Schema, fn(&mut SchemaGenerator) -> Schema),
    /// The response is JSON with the given schema or, on request, CSV.
    JsonOrCsv(fn(&mut SchemaGenerator) -> Schema),
    /// The response is an object of the given shape, which is also valid as a request body.
    Read(fn() -> Shape),
    /// The response is an object of the given shape, plus its `revision`.
    Revised(fn() -> Shape),
    /// The response is one entity of the given kind.
    Entity(EntityKind),
    /// The response is a page of entities of the given kind.
    Entities(EntityKind),
    /// A plain text body.
    Text,
    /// A binary download.
    File,
    /// An HTML page.
    Page,
}

/// The declaration of a route: its method, path, access rule, limits and documentation.
#[derive(Clone, Copy, Debug)]
pub struct Route {
    /// The HTTP method, in upper case.
    pub method: &'static str,
    /// The path pattern in axum's syntax, such as `/api/v1/offers/{id}`.
    pub path: &'static str,
    /// The callers that may use the route.
    pub access: Access,
    /// True if the response depends on stored profiles, so that the caller also needs a role that reads customers.
    pub reads_customers: bool,
    /// Body size limit and time limit.
    pub weight: Weight,
    /// True if a call may run a change set of any size. It gets the time limit of an import, but counts as a bulk call only
    /// if its body needs that, so that imports cannot keep a small set out.
    pub runs_change_set: bool,
    /// True if the route honors `If-Match`. Other routes refuse the header, because ignoring it would be unsafe.
    pub conditional: bool,
    /// True if each call is about one customer. Such calls count toward the node's load and the tenant's rate.
    pub is_of_customer: bool,
    /// True if the route works while the node has no catalog lease. Keys are then checked against the last known state.
    pub works_without_lease: bool,
    /// True if the route writes the catalog. It then accepts `?wait=all`, which waits for every node.
    pub writes_catalog: bool,
    /// The public description of the route.
    pub contract: Contract,
}

impl Route {
    /// Sets the route's title in the API reference.
    pub(crate) const fn summary(mut self, summary: &'static str) -> Route {
        self.contract.summary = summary;
        self
    }

    /// Sets the route's description in the API reference.
    pub(crate) const fn description(mut self, description: &'static str) -> Route {
        self.contract.description = description;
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

    /// Returns true if the route belongs to a tenant's API, below `/api/`.
    pub(crate) fn is_of_tenant(&self) -> bool {
        self.path.starts_with("/api/")
    }

    /// Returns true if a caller with these roles passes the gate.
    pub(crate) fn permits(&self, roles: &[Role]) -> bool {
        allows(self.access, roles) && (!self.reads_customers || allows(CUSTOMERS, roles))
    }

    /// Marks the route as one whose response depends on stored profiles.
    pub(crate) const fn reading_customers(self) -> Route {
        Route { reads_customers: true, ..self }
    }

    /// Marks the route as one that may run a change set of any size.
    pub(crate) const fn running_change_set(self) -> Route {
        Route { runs_change_set: true, writes_catalog: true, ..self }
    }

    /// Marks the route as one whose response can have `X-Failing-Change-Sets`.
    pub(crate) const fn naming_failing_sets(mut self) -> Route {
        self.contract.names_failing_sets = true;
        self
    }

    /// Marks the route as one that honors `Idempotency-Key`.
    pub(crate) const fn keyed(mut self) -> Route {
        self.contract.keyed = true;
        self
    }

    /// Sets the format of the route's request body.
    pub(crate) const fn request(mut self, takes: Takes) -> Route {
        self.contract.takes = takes;
        self
    }

    /// Sets the response statuses and body.
    pub(crate) const fn answers(mut self, statuses: &'static [u16], content: Content) -> Route {
        (self.contract.statuses, self.contract.answers) = (statuses, content);
        self
    }

    /// Sets the response to status 200 with the JSON of `T`.
    pub(crate) const fn response<T: JsonSchema>(self) -> Route {
        self.answers(&[200], Content::Json(schema_of::<T>))
    }
}

/// Roles that may request decisions and report outcomes.
pub(crate) const CHANNEL: Access = Access::Roles(&[Role::Channel, Role::Admin]);
/// Roles that may read the catalog.
pub(crate) const READ: Access =
    Access::Roles(&[Role::Viewer, Role::Editor, Role::Admin, Role::Drafter, Role::Approver]);
/// Roles that may draft change sets.
pub(crate) const DRAFT: Access = Access::Roles(&[Role::Drafter, Role::Editor, Role::Admin]);
/// Roles that may approve and reject change sets.
pub(crate) const APPROVE: Access = Access::Roles(&[Role::Approver, Role::Admin]);
/// All roles that work with a tenant's data.
pub(crate) const TENANT: Access =
    Access::Roles(&[Role::Channel, Role::Viewer, Role::Editor, Role::Admin, Role::Drafter, Role::Approver]);
/// Roles that may write the catalog. Changes to mandatory offers need further rights, which the catalog checks.
pub(crate) const WRITE: Access = Access::Roles(&[Role::Editor, Role::Admin]);
/// Roles that may write rows and profiles in bulk.
pub(crate) const LOAD: Access = Access::Roles(&[Role::Channel, Role::Editor, Role::Admin]);
/// Roles that may call an import. Each kind of data checks the roles again.
pub(crate) const IMPORT: Access = Access::Roles(&[Role::Channel, Role::Editor, Role::Admin, Role::Drafter]);
/// Roles that may start a batch. Each decision of the batch also checks the roles of its own route.
pub(crate) const BATCH: Access = Access::Roles(&[Role::Channel, Role::Editor, Role::Admin]);
/// Roles that may read stored customer data.
pub(crate) const CUSTOMERS: Access = Access::Roles(&[Role::Channel, Role::Admin, Role::CustomerReader]);
/// Roles that may read the decision log, which names every customer. A channel's key reads only the customers that it knows.
pub(crate) const ALL_CUSTOMERS: Access = Access::Roles(&[Role::Admin, Role::CustomerReader]);
/// Roles that may change a tenant's settings and API keys.
pub(crate) const ADMIN: Access = Access::Roles(&[Role::Admin]);
/// Roles that may operate the cluster.
pub(crate) const OPERATE: Access = Access::Roles(&[Role::Operator]);
/// Roles that may read metrics and the cluster's status, which hold no customer data.
pub(crate) const MONITOR: Access = Access::Roles(&[Role::Monitor, Role::Operator]);

/// Roles of people who manage offers or the cluster. `channel` is excluded, so channel keys see no node addresses.
pub(crate) const STAFF: Access = Access::Roles(&[
    Role::Viewer,
    Role::Editor,
    Role::Admin,
    Role::Operator,
    Role::Monitor,
    Role::Drafter,
    Role::Approver,
]);
/// Allows any authenticated caller.
pub(crate) const ANY_ROLE: Access = Access::Roles(Role::ALL);

/// Declares a route with ordinary limits, no request body and an empty response.
pub(crate) const fn route(method: &'static str, path: &'static str, access: Access) -> Route {
    Route {
        method,
        path,
        access,
        reads_customers: false,
        weight: Weight::Ordinary,
        runs_change_set: false,
        conditional: false,
        is_of_customer: false,
        works_without_lease: false,
        writes_catalog: false,
        contract: Contract {
            tag: None,
            summary: "",
            description: "",
            query: &[],
            needs: &[],
            keyed: false,
            names_failing_sets: false,
            takes: Takes::Nothing,
            answers: Content::Nothing,
            statuses: &[204],
        },
    }
}

/// Declares a route that writes the catalog.
pub(crate) const fn write(method: &'static str, path: &'static str, access: Access) -> Route {
    Route { writes_catalog: true, ..route(method, path, access) }
}

/// Declares a route whose calls are each about one customer.
pub(crate) const fn customer(method: &'static str, path: &'static str, access: Access) -> Route {
    Route { is_of_customer: true, ..route(method, path, access) }
}

/// Declares a catalog update that honors `If-Match`.
pub(crate) const fn update(path: &'static str) -> Route {
    Route { conditional: true, ..write("PUT", path, WRITE) }
}

/// Declares a route with the larger body and time limits of bulk calls.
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

/// Refuses an import of profiles or their rows by a caller who may not read customers. The error of a refused line can
/// reveal a stored profile's size, or the id that it was merged into.
pub(crate) fn check_imports_customers(roles: &[Role]) -> Result<(), Problem> {
    let message = "importing customer data also requires the role customer-reader; use a key or token with that role";
    check_reads_customers(roles).map_err(|_forbidden| Problem::Forbidden(message.to_owned()))
}

/// Refuses a caller who may not read customers.
pub(crate) fn check_reads_customers(roles: &[Role]) -> Result<(), Problem> {
    if allows(CUSTOMERS, roles) {
        return Ok(());
    }
    Err(Problem::Forbidden(
        "the response reveals customer data, so the caller also needs the role customer-reader; to test without a \
         profile, use POST /api/v1/simulate?anonymous"
            .to_owned(),
    ))
}

/// Each entity kind with the route patterns of its collection and of one entity. Sub-categories have nested routes.
pub(crate) static KINDS: LazyLock<Vec<(EntityKind, String, String)>> = LazyLock::new(|| {
    let kinds = EntityKind::ALL.iter().filter(|kind| **kind != EntityKind::SubCategory);
    kinds
        .map(|kind| (*kind, format!("/api/v1/{}", kind.as_str()), format!("/api/v1/{}/{{id}}", kind.as_str())))
        .collect()
});

/// Returns the entity kind that `{id}` refers to in a route's path pattern; `None` for other routes.
pub(crate) fn kind_at(pattern: &str) -> Option<EntityKind> {
    KINDS.iter().find(|(_, _, one)| pattern.starts_with(one)).map(|(kind, ..)| *kind)
}
