//! The authored state machine: everything that people write, checked whole before anything is stored.
//!
//! [`Catalog::apply`] takes a [`Command`] and either changes the state and says what is stale for deciding
//! ([`Changed`]), or refuses and changes nothing ([`Refusal`]). Time and ids come in the command; numbers (keys) are
//! counted up per tenant and never reused; so the same commands give the same state on every replica.
//!
//! Invariant: every stored body is valid, every stored reference is the id of an existing entity, and nothing outside
//! `apply` changes state.
//!
//! Map: `command` and `refusal` are the protocol; `tenant` is the state and what can be looked up in it, `api_key` who is let in, `table` one kind
//! (`by_key` its rows), `index` the reverse references; `apply`, `delete`, `publish`, `tenancy` the transitions; `entity` what the kinds
//! differ in; `validate` the rules; `caps`, `outcomes` derived lists; `rows` what a row must be, `reference` those that all customers share; `list` what
//! reads answer; `history` the way back to what it was, `trail` who changed what; `stored` the bytes; `quotas` and `compile_cost` the limits;
//! `revocations` the members that never go back; `warnings` and `probes` the likely mistakes of a write.

mod api_key;
pub mod caps;
pub mod command;
mod derived;
mod entity;
mod kinds;
pub mod list;
pub mod outcomes;
pub mod periods;
pub mod refusal;
mod rewind;
pub mod rows;
mod slug;
mod stored;
pub mod tables;
pub mod tenant;
pub(crate) mod unroll;
mod validate;
mod value_kind;
pub mod write;

#[cfg(test)]
pub(crate) mod tests;

use std::collections::BTreeMap;

pub use api_key::{ApiKey, ApiSecret, WELL_KNOWN_KEY};
pub use caps::{CapDefinition, CapOrigin};
pub use command::{Actor, Command, NewApiKey, Op, Role};
pub use kinds::EntityKind;
pub use list::{Filter, Page};
pub use outcomes::{OutcomeType, Outcomes};
pub use refusal::{Changed, Refusal, Touched};
pub use rows::Row;
pub use tables::reference::{ReferenceRow, ReferenceTable};
pub use tables::table::Table;
pub use tables::trail::{Trail, TrailEntry};
pub use tenant::TenantCatalog;
pub(crate) use validate::common::formula::is_of_offer;

use crate::keys::TenantId;

/// The catalogs of all tenants.
#[derive(Clone, Debug, Default)]
pub struct Catalog {
    tenants: BTreeMap<TenantId, TenantCatalog>,
}

impl Catalog {
    /// No tenants.
    pub fn new() -> Self {
        Self::default()
    }

    /// A catalog of one tenant to try commands on: it says what the whole would.
    pub fn of_tenant(tenant: TenantId, catalog: TenantCatalog) -> Self {
        Catalog { tenants: BTreeMap::from([(tenant, catalog)]) }
    }

    /// A tenant's catalog.
    pub fn tenant(&self, id: &TenantId) -> Option<&TenantCatalog> {
        self.tenants.get(id)
    }

    /// All tenants by id.
    pub fn tenants(&self) -> impl Iterator<Item = (&TenantId, &TenantCatalog)> {
        self.tenants.iter()
    }
}
