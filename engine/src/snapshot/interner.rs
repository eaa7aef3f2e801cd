//! Numbers distinct values, so that flows can share their compiled parts.

/// A list of distinct values, each identified by its index.
#[derive(Clone, Debug)]
pub struct Interner<T>(Vec<T>);

impl<T> Default for Interner<T> {
    fn default() -> Self {
        Interner(Vec::new())
    }
}

impl<T: PartialEq> Interner<T> {
    /// Returns the index of `value`, adding the value if it is new.
    pub fn number(&mut self, value: T) -> usize {
        self.0.iter().position(|known| *known == value).unwrap_or_else(|| {
            self.0.push(value);
            self.0.len() - 1
        })
    }

    /// Returns all values in index order.
    pub fn values(&self) -> &[T] {
        &self.0
    }

    /// Returns all values for changing. They may then be equal.
    pub(crate) fn values_mut(&mut self) -> &mut [T] {
        &mut self.0
    }
}
