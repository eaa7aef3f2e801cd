//! Numbers distinct values, so that flows can share their compiled parts.

/// Different values, numbered.
#[derive(Clone, Debug)]
pub struct Interner<T>(Vec<T>);

impl<T> Default for Interner<T> {
    fn default() -> Self {
        Interner(Vec::new())
    }
}

impl<T: PartialEq> Interner<T> {
    /// The number of `value`.
    pub fn number(&mut self, value: T) -> usize {
        self.0.iter().position(|known| *known == value).unwrap_or_else(|| {
            self.0.push(value);
            self.0.len() - 1
        })
    }

    /// All of them by number.
    pub fn values(&self) -> &[T] {
        &self.0
    }
}
