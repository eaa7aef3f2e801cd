//! Authored entities as typed records, one entity per file. Each body, such as `Offer`, is wrapped in an [`Entity`]
//! that holds the fields that the system assigns.
//!
//! Entities refer to each other by [`Ref`]. A write may give an exact name, which `catalog` resolves to an id.

use std::fmt;

use bincode::{Decode, Encode};

use crate::keys::Revision;
use crate::time::Timestamp;
use crate::value::Value;

pub mod activity;
pub mod algorithm;
pub mod category;
pub mod channel;
pub mod code_pool;
pub mod collection;
pub mod creative;
pub mod filter;
pub mod flow;
pub mod guardrail;
pub mod metric;
pub mod offer;
pub mod placement;
pub mod policy;
pub mod property;
pub mod rest;
pub mod rule;
pub mod schema;
pub mod settings;
pub mod shop_event;
pub mod site;

use crate::fields::fault::Faults;
use crate::fields::record::{Field, bounded, choice};
use crate::fields::shape::Shape;

/// An authored body together with its system-assigned key, id, times and revision.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct Entity<K, T> {
    /// The compact internal key used in state and in the log. Keys are never reused.
    pub key: K,
    /// Public id; never reused.
    pub id: String,
    /// Time of the create command.
    pub created_at: Timestamp,
    /// Time of the last change.
    pub updated_at: Timestamp,
    /// Revision of the last change.
    pub revision: Revision,
    /// The authored content.
    pub body: T,
}

/// A reference to another entity. Stored references are ids.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct Ref(pub String);

impl Field for Ref {
    fn read(value: &Value, faults: &mut Faults) -> Option<Self> {
        String::read(value, faults).map(Ref)
    }

    fn write(&self) -> Value {
        Value::text(&self.0)
    }

    fn shape() -> Shape {
        Shape::TEXT
    }
}

impl fmt::Display for Ref {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

choice! {
    /// The lifecycle status of an entity. Only `Active` entities take part in decisions.
    pub enum Status {
        /// Not yet in use.
        Draft => "draft",
        /// In use by decisions.
        Active => "active",
        /// Temporarily out of use.
        Paused => "paused",
        /// No longer in use.
        Archived => "archived",
    }
}

bounded! {
    /// A whole number from 0 to 100, such as a priority, a business value or a weight.
    pub struct Percent(u8): 0..=100;
}
