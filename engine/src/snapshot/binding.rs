//! A shard's caches over a snapshot.

use std::cell::RefCell;
use std::sync::Arc;

use super::offers::schedule::OpenCache;
use super::offers::stock::Stock;
use super::slots::{Names, UNREAD};
use crate::profile::store::symbols::Symbols;

/// A shard's cache for one tenant: the slots of its symbols, the schedules open this minute, and the offers in stock.
/// The cache refreshes itself when the snapshot changes or the symbol table grows.
#[derive(Clone, Debug, Default)]
pub struct Binding {
    names: Option<Arc<Names>>,
    /// Number of symbols bound so far.
    symbols: usize,
    /// The value of [`Symbols::reassignments`] when the symbols were bound. A change invalidates the binding.
    reassignments: u64,
    /// Per namespace, the slot of each symbol, or [`UNREAD`].
    slots: Vec<Vec<u32>>,
    /// The segment number of each symbol, or [`UNREAD`].
    segments: Vec<u32>,
    pub(crate) open: OpenCache,
    /// The stock caches of the base block and the delta block.
    pub(crate) stock: RefCell<[Option<Stock>; 2]>,
}

impl Binding {
    /// Creates an empty binding.
    pub fn new() -> Self {
        Binding::default()
    }

    /// Updates the binding to match `names` and `symbols`. O(1) unless either changed.
    pub(crate) fn follow(&mut self, names: &Arc<Names>, symbols: &Symbols) {
        let same = self.names.as_ref().is_some_and(|known| Arc::ptr_eq(known, names))
            && self.symbols <= symbols.len()
            && self.reassignments == symbols.reassignments();
        if same && self.symbols == symbols.len() {
            return;
        }
        if !same {
            self.names = Some(Arc::clone(names));
            self.symbols = 0;
            self.reassignments = symbols.reassignments();
            self.slots.clear();
            self.segments.clear();
        }
        self.slots.resize(names.namespace_count(), Vec::new());
        for symbol in &symbols.names()[self.symbols..] {
            for (slots, namespace) in self.slots.iter_mut().zip(0..) {
                slots.push(names.find_fact(namespace, symbol).map_or(UNREAD, |slot| u32::from(slot.0)));
            }
            self.segments.push(names.find_segment(symbol).unwrap_or(UNREAD));
        }
        self.symbols = symbols.len();
    }

    /// Returns the fact slot of each symbol in a namespace; [`UNREAD`] for a symbol that no expression reads.
    pub(crate) fn slots(&self, namespace: u16) -> &[u32] {
        &self.slots[usize::from(namespace)]
    }

    /// Returns the segment number of each symbol; [`UNREAD`] for a symbol that no condition tests.
    pub(crate) fn segments(&self) -> &[u32] {
        &self.segments
    }
}
