//! A shard's caches over a snapshot.

use std::cell::RefCell;
use std::sync::Arc;

use super::offers::schedule::OpenCache;
use super::offers::stock::Stock;
use super::slots::{Names, UNREAD};
use crate::profile::store::symbols::Symbols;

/// A shard's cache for one tenant: where its symbols lie in a snapshot, which schedules are open this minute, and which offers have units.
/// It follows the snapshot and the growing symbol table by itself.
#[derive(Clone, Debug, Default)]
pub struct Binding {
    names: Option<Arc<Names>>,
    /// Symbols bound so far.
    symbols: usize,
    /// See [`Symbols::reassignments`].
    reassignments: u64,
    /// Per namespace, the slot of each symbol, or [`UNREAD`].
    slots: Vec<Vec<u32>>,
    /// The number of each symbol as a segment, or [`UNREAD`].
    segments: Vec<u32>,
    pub(crate) open: OpenCache,
    /// For the base and the delta.
    pub(crate) stock: RefCell<[Option<Stock>; 2]>,
}

impl Binding {
    /// Nothing bound yet.
    pub fn new() -> Self {
        Binding::default()
    }

    /// Makes the binding hold for these names and symbols. O(1) unless either changed.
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

    /// The slots of all symbols in a namespace, or [`UNREAD`].
    pub(crate) fn slots(&self, namespace: u16) -> &[u32] {
        &self.slots[usize::from(namespace)]
    }

    /// The segment numbers of all symbols, or [`UNREAD`].
    pub(crate) fn segments(&self) -> &[u32] {
        &self.segments
    }
}
