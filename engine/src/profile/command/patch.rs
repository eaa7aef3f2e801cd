//! Partial updates of a profile, which keep everything that they do not name.

use std::ops::Deref;

use bincode::{Decode, Encode};

use crate::codec;
use crate::keys::OptOut;
use crate::limits::{ATTRIBUTE_BYTES, ATTRIBUTES_PER_PROFILE};
use crate::profile::command::Idempotency;
use crate::profile::packed::values::PackedValue;
use crate::time::Timestamp;
use crate::value::{Members, Value};

/// A partial update of one profile. Applying a patch twice has the same effect as applying it once.
#[derive(Clone, Debug, Default, PartialEq, Encode, Decode)]
pub struct ProfilePatch {
    /// Removes all attributes first.
    pub clear_attributes: bool,
    /// A JSON Merge Patch of the attributes. A null value removes the attribute.
    pub attributes: PackedValues,
    /// The change to the segments. Names ignore case.
    pub segments: SetPatch<String>,
    /// The change to the opt-outs.
    pub opt_outs: SetPatch<OptOut>,
    /// An optional idempotency key, so that a late retry does not undo later writes.
    pub idempotency: Option<Idempotency>,
    /// The time at which the attributes had these values. If given, attributes that were written later stay as they are.
    pub as_of: Option<Timestamp>,
    /// True if the customer exists from now on, even without attributes or segments.
    pub creates: bool,
}

/// Named values in their binary encoding. A patch is copied, measured and sent several times, and read once on each replica.
#[derive(Clone, Debug, Default, PartialEq, Encode, Decode)]
pub struct PackedValues(Vec<u8>);

impl PackedValues {
    /// Packs pairs of name and value.
    pub fn of<N: Deref<Target = str> + Encode>(values: &[(N, Value)]) -> Self {
        PackedValues(if values.is_empty() { Vec::new() } else { codec::encode(&values) })
    }

    /// Packs the members of an object.
    pub fn of_members(members: &Members) -> Self {
        PackedValues(if members.is_empty() { Vec::new() } else { codec::encode(members) })
    }

    /// Returns true if the values have more bytes than a profile's attributes may have.
    pub fn is_too_large(&self) -> bool {
        self.0.len() > ATTRIBUTE_BYTES
    }

    /// Returns the pairs of name and value in their order, read in place. Returns `None` if the bytes came from another
    /// node, and are not a list of such pairs.
    pub(crate) fn read(&self) -> Option<Vec<(&str, PackedValue<'_>)>> {
        let mut bytes = self.0.as_slice();
        let count: usize = if bytes.is_empty() { 0 } else { codec::decode_next(&mut bytes)? };

        let mut pairs = Vec::with_capacity(count.min(ATTRIBUTES_PER_PROFILE));
        for _ in 0..count {
            let name = codec::decode_next(&mut bytes)?;
            pairs.push((name, PackedValue::decode_next(&mut bytes)?));
        }
        bytes.is_empty().then_some(pairs)
    }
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

impl<T: PartialEq> SetPatch<T> {
    /// Returns true if the patch clears the set or removes members.
    pub fn has_removals(&self) -> bool {
        self.clear || !self.remove.is_empty()
    }

    /// Returns true if the patch clears the set or removes this member, even if it then adds it again.
    pub(crate) fn removes(&self, member: &T) -> bool {
        self.clear || self.remove.contains(member)
    }
}

impl<T> Default for SetPatch<T> {
    fn default() -> Self {
        SetPatch { clear: false, remove: Vec::new(), add: Vec::new() }
    }
}
