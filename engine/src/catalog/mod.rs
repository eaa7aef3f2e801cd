//! The catalog's state machine. It holds everything that users author, and validates each write before storing it.
//!
//! [`Catalog::apply`] takes a [`Command`] and either changes the state and says what is stale for deciding
//! ([`Changed`]), or refuses and changes nothing ([`Refusal`]). Time and ids come in the command; numbers (keys) are
//! counted up per tenant and never reused; so the same commands give the same state on every replica.
//!
//! Invariant: every stored body is valid, every stored reference is the id of an existing entity, and nothing outside
//! `apply` changes state.
//!
//! | Modules | Purpose |
//! |---|---|
//! | `kinds` | The table of entity kinds |
//! | `command`, `refusal` | Commands and their results |
//! | `tenant`, `tables` | A tenant's state: entity tables, index, history and audit trail |
//! | `api_key`, `caps`, `outcomes`, `value_kind` | Data types within that state |
//! | `entity`, `validate` | The `Authored` trait, and its implementation for each kind |
//! | `write` | State transitions, quotas and warnings |
//! | `change_sets` | Lists of changes that are approved, published and reverted as a whole |
//! | `derived` | Keeps the index and the typed configs up to date |
//! | `list`, `rewind` | Reads of the current catalog and of earlier revisions |
//! | `stored` | The stored format |
//! | `periods`, `rows`, `slug`, `unroll` | Periods of caps, row validation, slugs and flow unrolling |

mod api_key;
pub mod caps;
pub mod change_sets;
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
#[deny(clippy::wildcard_enum_match_arm)]
mod stored;
pub mod tables;
pub mod tenant;
pub(crate) mod unroll;
mod validate;
mod value_kind;
#[deny(clippy::wildcard_enum_match_arm)]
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
pub use tables::code_list::{CodeCounts, CodeId};
pub use tables::reference::{ReferenceRow, ReferenceTable};
pub use tables::table::Table;
pub use tables::trail::{Trail, TrailEntry};
pub use tenant::TenantCatalog;
pub(crate) use validate::common::formula::is_of_offer;
pub(crate) use validate::rule::names_read;
pub use write::codes::{CodePiece, CodeUpload};
pub use write::model_files::FilePiece;
pub use write::numeric_ids::{LAST_NUMERIC_IDS, NUMERIC_ID};
pub use write::restarts::RESTART;
pub use write::stale::FROM_EXPORT;

use crate::keys::TenantId;

/// The catalogs of all tenants.
#[derive(Clone, Debug, Default)]
pub struct Catalog {
    tenants: BTreeMap<TenantId, TenantCatalog>,
}

impl Catalog {
    /// Creates a catalog without tenants.
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates a catalog that holds one tenant, for trying commands without changing the real catalog.
    pub fn of_tenant(tenant: TenantId, catalog: TenantCatalog) -> Self {
        Catalog { tenants: BTreeMap::from([(tenant, catalog)]) }
    }

    /// Returns the catalog of one tenant.
    pub fn tenant(&self, id: &TenantId) -> Option<&TenantCatalog> {
        self.tenants.get(id)
    }

    /// Returns all tenants, sorted by id.
    pub fn tenants(&self) -> impl Iterator<Item = (&TenantId, &TenantCatalog)> {
        self.tenants.iter()
    }
}
