//! [`Derived`]: a cached value in a stored structure.

use crate::codec::skipped_encoding;

/// A value that follows from the other fields of its structure. It is neither stored nor compared, and decodes as its default.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Derived<T>(pub(crate) T);

impl<T> PartialEq for Derived<T> {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

skipped_encoding!(Derived);
