//! Validation of bodies beyond their shape, with one file per subject.

mod activity;
pub(crate) mod algorithm;
pub(crate) mod category;
mod channel;
mod code_pool;
mod collection;
pub(crate) mod common;
mod creative;
pub(crate) mod flow;
pub(crate) mod guardrail;
mod metric;
pub(crate) mod offer;
mod placement;
mod policy;
pub(crate) mod rule;
mod schema;
pub(crate) mod settings;
pub(crate) mod site;

use crate::catalog::entity::{Authored, Context};

impl<T: Authored> Context<'_, T> {
    /// Returns true if `body` is already stored, as in the last check of a change set. That check cannot skip the
    /// fields that equal `before`, because the set may have created the entity, or changed it twice.
    fn is_stored(&self, body: &T) -> bool {
        self.key().and_then(|key| T::table(self.tenant).get(key)).is_some_and(|row| row.body == *body)
    }
}
