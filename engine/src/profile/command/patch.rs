//! Partial updates of a profile, which keep everything that they do not name.

use bincode::{Decode, Encode};

use crate::profile::command::{Idempotency, OptOut};
use crate::value::Value;

/// A partial update of one profile. Applying a patch twice has the same effect as applying it once.
#[derive(Clone, Debug, Default, PartialEq, Encode, Decode)]
pub struct ProfilePatch {
    /// Removes all attributes first.
    pub clear_attributes: bool,
    /// A JSON Merge Patch of the attributes. A null value removes the attribute.
    pub attributes: Vec<(String, Value)>,
    /// The change to the segments. Names ignore case.
    pub segments: SetPatch<String>,
    /// The change to the opt-outs.
    pub opt_outs: SetPatch<OptOut>,
    /// An optional idempotency key, so that a late retry does not undo later writes.
    pub idempotency: Option<Idempotency>,
}

/// A change to a set: first `clear`, then `remove`, then `add`.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct SetPatch<T> {
    /// Removes all members.
    pub clear: bool,
    /// Members to remove.
    pub remove: Vec<T>,
    /// Members to add.
    pub add: Vec<T>,
}

impl<T> Default for SetPatch<T> {
    fn default() -> Self {
        SetPatch { clear: false, remove: Vec::new(), add: Vec::new() }
    }
}
