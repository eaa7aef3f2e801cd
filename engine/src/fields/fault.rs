//! Faults of an input and their locations. All faults of a bad write are collected before the response is sent.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::fmt;

use bincode::{Decode, Encode};

/// A validation error in an input, with its location as a JSON pointer (RFC 6901) and a message.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct Fault {
    /// JSON pointer to the invalid value, such as `/caps/0/limit`. An empty pointer means the whole document.
    pub pointer: String,
    /// Description of the fault, as a lower-case sentence without a full stop.
    pub message: String,
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.pointer.is_empty() {
            f.write_str(&self.message)
        } else {
            write!(f, "{}: {}", self.pointer, self.message)
        }
    }
}

/// Collects faults while an input is read, and tracks the JSON pointer of the current position.
#[derive(Debug, Default)]
pub struct Faults {
    path: String,
    found: Vec<Fault>,
    /// Faults that are not reported.
    ignored: BTreeSet<Fault>,
    /// True if the input comes from an export. See [`Faults::allows_stale`].
    allows_stale: bool,
    /// True if the models that the input names may be missing, or of another type.
    pub(crate) skips_models: bool,
}

/// The maximum number of faults reported for one input.
pub const MAX_FAULTS: usize = 100;
/// The maximum number of characters of a field's name in a pointer. It keeps errors for huge names small.
const STEP_CHARS_MAX: usize = 256;
/// The maximum number of bytes of an unchecked name that a message quotes.
pub(crate) const QUOTED_BYTES_MAX: usize = 80;

/// Returns `text` for quoting in a message. A text of more than `bytes_max` bytes is cut there, and `…` is appended.
pub fn abbreviate(text: &str, bytes_max: usize) -> Cow<'_, str> {
    if text.len() <= bytes_max {
        return Cow::Borrowed(text);
    }
    Cow::Owned(format!("{}…", &text[..text.floor_char_boundary(bytes_max)]))
}

impl Faults {
    /// Returns an empty collector, positioned at the document's root.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns an empty collector that does not report the faults in `ignored`.
    pub(crate) fn ignoring(ignored: BTreeSet<Fault>) -> Self {
        Faults { ignored, ..Self::default() }
    }

    /// Returns an empty collector for an input that may be [stale](Faults::allows_stale).
    pub(crate) fn allowing_stale(allows_stale: bool) -> Self {
        Faults { allows_stale, ..Self::default() }
    }

    /// Returns an empty collector for an archived flow that no flow calls. Its models are checked when that changes.
    pub(crate) fn for_retired_flow() -> Self {
        Faults { allows_stale: true, skips_models: true, ..Self::default() }
    }

    /// Returns true if the input may be stale, for example read a custom field that was deleted.
    ///
    /// Every export must import. So if a write to one entity can make a check of another entity fail, either that write
    /// is refused, or the check is skipped when this is true.
    pub(crate) fn allows_stale(&self) -> bool {
        self.allows_stale
    }

    /// Adds a fault at the current position.
    pub fn add(&mut self, message: impl Into<String>) {
        if !self.is_full() {
            let fault = Fault { pointer: self.path.clone(), message: message.into() };
            if !self.ignored.contains(&fault) {
                self.found.push(fault);
            }
        }
    }

    /// Adds a fault at field `name` of the current position.
    pub fn add_at(&mut self, name: &str, message: impl Into<String>) {
        self.within(name, |faults| faults.add(message));
    }

    /// Adds a fault at field `name`, and builds its costly message only if the fault is kept.
    pub fn add_at_with(&mut self, name: &str, message: impl FnOnce() -> String) {
        if !self.is_full() {
            self.add_at(name, message());
        }
    }

    /// Adds a fault at the current position that lists the valid `choices`.
    pub fn add_invalid_choice(&mut self, choices: &[&str]) {
        self.add(format!("must be one of {}", choices.join(", ")));
    }

    /// Returns `found`, and adds a fault at the current position if it is `None`.
    pub fn require<T>(&mut self, found: Option<T>, message: &str) -> Option<T> {
        if found.is_none() {
            self.add(message);
        }
        found
    }

    /// Runs `check` for each item of the list at the current position, with the position moved to that item.
    pub fn each<T>(&mut self, items: impl IntoIterator<Item = T>, mut check: impl FnMut(T, &mut Self)) {
        for (index, item) in items.into_iter().enumerate() {
            self.within(&index.to_string(), |faults| check(item, faults));
        }
    }

    /// Like [`Faults::each`], for the list in field `name`.
    pub fn each_in<T>(&mut self, name: &str, items: impl IntoIterator<Item = T>, check: impl FnMut(T, &mut Self)) {
        self.within(name, |faults| faults.each(items, check));
    }

    /// Runs `read` with the position moved to the field or list index `name`.
    pub fn within<T>(&mut self, name: &str, read: impl FnOnce(&mut Self) -> T) -> T {
        let length = self.path.len();
        self.descend(name);
        let result = read(self);
        self.path.truncate(length);
        result
    }

    /// Appends `name` to the current JSON pointer, escaped as RFC 6901 says.
    fn descend(&mut self, name: &str) {
        self.path.reserve(STEP_CHARS_MAX);
        self.path.push('/');
        if name.len() <= STEP_CHARS_MAX && !name.bytes().any(|byte| matches!(byte, b'~' | b'/')) {
            return self.path.push_str(name);
        }
        for character in name.chars().take(STEP_CHARS_MAX) {
            match character {
                '~' => self.path.push_str("~0"),
                '/' => self.path.push_str("~1"),
                other => self.path.push(other),
            }
        }
        if name.chars().nth(STEP_CHARS_MAX).is_some() {
            self.path.push('…');
        }
    }

    /// Returns the number of faults so far.
    pub fn count(&self) -> usize {
        self.found.len()
    }

    /// Returns true if further faults are dropped.
    fn is_full(&self) -> bool {
        self.found.len() >= MAX_FAULTS
    }

    /// Returns true if no fault was found.
    pub fn is_empty(&self) -> bool {
        self.found.is_empty()
    }

    /// Returns the faults in the order found.
    pub fn into_vec(self) -> Vec<Fault> {
        self.found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_is_marked_only_if_it_was_cut() {
        assert_eq!(abbreviate("café", 5), "café");
        assert_eq!(abbreviate("café", 4), "caf…");
    }

    #[test]
    fn a_name_in_a_pointer_is_marked_only_if_it_was_cut() {
        let longest = "é".repeat(STEP_CHARS_MAX);
        let mut faults = Faults::new();
        faults.add_at(&longest, "is wrong");
        faults.add_at(&format!("{longest}x"), "is wrong");

        let pointers: Vec<String> = faults.into_vec().into_iter().map(|fault| fault.pointer).collect();
        assert_eq!(pointers, [format!("/{longest}"), format!("/{longest}…")]);
    }
}
