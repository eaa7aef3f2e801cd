//! Who may call what. A route is served by handing [`Route`] and handler over together (`gate`): there is none without its access.

use proffer_engine::catalog::{EntityKind, Role};
use proffer_engine::fields::shape::Shape;
use schemars::generate::SchemaGenerator;
use schemars::{JsonSchema, Schema};

use crate::problem::Problem;
use crate::response::schema_of;

/// What a route asks of its caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Nothing: no key, no tenant.
    Open,
    /// A key that has one of these roles.
    Roles(&'static [Role]),
}

/// How much a route may read and how long it may take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Weight {
    /// A body up to 1 MiB, the ordinary time limit.
    Ordinary,
    /// A body up to 32 MiB and a longer time.
    Bulk,
}

/// Which node can answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Affinity {
    /// Any: what it needs is known everywhere, or fetched.
    Anywhere,
    /// The one that leads the shard of the customer whom the call is about.
    Customer(RetryPolicy),
}

/// Whether a call may be made once more when it is not known whether it was begun.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RetryPolicy {
    /// It changes nothing.
    Read,
    /// Twice is as good as once.
    Harmless,
    /// Only under an idempotency key: without one it would take units twice.
    Keyed,
}

/// What a caller reads of a route before calling it.
#[derive(Clone, Copy, Debug)]
pub struct Contract {
    /// What it does, in a sentence.
    pub summary: &'static str,
    /// What its query may have; anything else is refused.
    pub query: &'static [&'static str],
    /// What of that it must have.
    pub needs: &'static [&'static str],
    /// Whether it honours `Idempotency-Key`, as those do that take units.
    pub keyed: bool,
    /// What it is sent.
    pub takes: Takes,
    /// What it answers, but for problems.
    pub answers: Content,
    /// With which status.
    pub statuses: &'static [u16],
}

/// What the body of a request holds.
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
    /// Those of its members that change.
    Changes(EntityKind),
    /// An object a line.
    Lines,
    /// An object with a list of entities for each kind.
    Catalogue,
}

/// What the body of an answer holds.
#[derive(Clone, Copy, Debug)]
pub enum Content {
    /// There is none.
    Nothing,
    /// What a type writes.
    Json(fn(&mut SchemaGenerator) -> Schema),
    /// The same, a line each.
    Lines(fn(&mut SchemaGenerator) -> Schema),
    /// One, or, for what takes long, many lines.
    JsonOrLines(fn(&mut SchemaGenerator) -> Schema, fn(&mut SchemaGenerator) -> Schema),
    /// What could be read again.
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
    /// Who may.
    pub access: Access,
    /// Its answer depends on stored profiles, so the caller also needs a role that reads customers.
    pub reads_customers: bool,
    /// How much.
    pub weight: Weight,
    /// Whether it honours `If-Match`. Others refuse the header: one that is ignored guards nothing.
    pub conditional: bool,
    /// Where it is answered.
    pub affinity: Affinity,
    /// Whether it is answered without a catalogue lease too: then whoever was let in last is let in.
    pub works_without_lease: bool,
    /// Whether it writes the catalogue: `?wait=all` is answered when the write is in force on every node.
    pub writes_catalogue: bool,
    /// What its callers read of it.
    pub contract: Contract,
}

impl Route {
    /// What it does.
    pub(crate) const fn says(mut self, summary: &'static str) -> Route {
        self.contract.summary = summary;
        self
    }

    /// What its query may have.
    pub(crate) const fn query(mut self, members: &'static [&'static str]) -> Route {
        self.contract.query = members;
        self
    }

    /// What of that it must have.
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

    /// It honours `Idempotency-Key`.
    pub(crate) const fn keyed(mut self) -> Route {
        self.contract.keyed = true;
        self
    }

    /// What it is sent.
    pub(crate) const fn takes(mut self, takes: Takes) -> Route {
        self.contract.takes = takes;
        self
    }

    /// What it answers.
    pub(crate) const fn answers(mut self, statuses: &'static [u16], content: Content) -> Route {
        (self.contract.statuses, self.contract.answers) = (statuses, content);
        self
    }

    /// What it answers: what this type writes.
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
/// Writing what is authored (mandatory offers need more: the catalogue says so).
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

/// A route that any node answers.
pub(crate) const fn route(method: &'static str, path: &'static str, access: Access) -> Route {
    Route {
        method,
        path,
        access,
        reads_customers: false,
        weight: Weight::Ordinary,
        conditional: false,
        affinity: Affinity::Anywhere,
        works_without_lease: false,
        writes_catalogue: false,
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
    Route { writes_catalogue: true, ..route(method, path, access) }
}

/// A call about one customer.
pub(crate) const fn customer(method: &'static str, path: &'static str, access: Access, repeat: RetryPolicy) -> Route {
    Route { affinity: Affinity::Customer(repeat), ..route(method, path, access) }
}

/// An update that honours `If-Match`.
pub(crate) const fn update(path: &'static str) -> Route {
    Route { conditional: true, ..write("PUT", path, WRITE) }
}

/// One with a large body.
pub(crate) const fn bulk(method: &'static str, path: &'static str, access: Access) -> Route {
    Route { weight: Weight::Bulk, ..route(method, path, access) }
}

/// Whether `roles` satisfy `access`.
pub fn allows(access: Access, roles: &[Role]) -> bool {
    match access {
        Access::Open => true,
        Access::Roles(any) => roles.iter().any(|role| any.contains(role)),
    }
}

/// Refuses a caller who may not read customers.
pub(crate) fn check_reads_customers(roles: &[Role]) -> Result<(), Problem> {
    if allows(CUSTOMERS, roles) {
        return Ok(());
    }
    Err(Problem::Forbidden("the answer tells of a stored customer, so it needs the role customer-reader too; POST /api/v1/simulate?anonymous does not".to_owned()))
}

macro_rules! kinds {
    ($($kind:ident $name:literal)+) => {
        [$((EntityKind::$kind, concat!("/api/v1/", $name), concat!("/api/v1/", $name, "/{id}"))),+]
    };
}

/// Kinds with plain routes of their own: where all are, and where one is.
pub(crate) const KINDS: [(EntityKind, &str, &str); 14] = kinds! {
    Category "categories"
    Offer "offers"
    Creative "creatives"
    Channel "channels"
    Placement "placements"
    Collection "collections"
    Activity "activities"
    Rule "qualification-rules"
    Policy "contact-policies"
    Schema "schemas"
    Flow "decision-flows"
    Guardrail "guardrails"
    Metric "behavioral-metrics"
    Model "algorithm-models"
};

/// Returns the kind of entity that `{id}` names in the pattern of a route.
pub(crate) fn kind_at(pattern: &str) -> Option<EntityKind> {
    KINDS.iter().find(|(_, _, one)| pattern.starts_with(one)).map(|(kind, ..)| *kind)
}
