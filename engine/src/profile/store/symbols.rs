//! Names interned per tenant and shard, so that a profile stores numbers and a decision never hashes a stored name.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::expr::compare::fold_case;
use crate::keys::Symbol;
use crate::profile::packed::values::Values;
use crate::profile::state::Profile;

/// A table that maps the names of attributes, columns and segments to numbers (symbols). A name is removed when no
/// profile uses it any more, and its number is reused.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Symbols {
    /// The names and their symbols. Shared, because the use counts change far more often.
    table: Arc<NameTable>,
    /// The number of uses in profiles, indexed by symbol.
    uses: Vec<u32>,
    reassignments: u64,
}

#[derive(Clone, Debug, Default, PartialEq)]
struct NameTable {
    /// The names, indexed by symbol. A free symbol has the empty name.
    names: Vec<Arc<str>>,
    numbers: BTreeMap<Arc<str>, Symbol>,
    free: BTreeSet<Symbol>,
}

impl Symbols {
    /// Returns the symbol of `name`, and assigns one if the name is new.
    pub fn intern(&mut self, name: &str) -> Symbol {
        if let Some(symbol) = self.find(name) {
            return symbol;
        }
        let table = Arc::make_mut(&mut self.table);
        let Some(symbol) = table.free.pop_first() else { return self.push(name.into()) };
        table.names[symbol.0 as usize] = name.into();
        table.numbers.insert(Arc::clone(&table.names[symbol.0 as usize]), symbol);
        self.reassignments += 1;
        symbol
    }

    /// Appends a symbol for `name`. The empty name appends a free symbol.
    pub(crate) fn push(&mut self, name: Arc<str>) -> Symbol {
        let symbol = Symbol(u32::try_from(self.len()).expect("a shard's names are limited"));
        let table = Arc::make_mut(&mut self.table);
        if name.is_empty() {
            table.free.insert(symbol);
        } else {
            table.numbers.insert(Arc::clone(&name), symbol);
        }
        table.names.push(name);
        self.uses.push(0);
        symbol
    }

    /// Returns the symbol that [`Symbols::intern`] would assign after `last`, or its next symbol if `last` is `None`.
    pub(crate) fn next_after(&self, last: Option<Symbol>) -> Symbol {
        let from = last.map_or(0, |last| last.0 + 1);
        self.table.free.range(Symbol(from)..).next().copied().unwrap_or(Symbol(from.max(self.len() as u32)))
    }

    /// Updates the use counts when profile `old` is replaced by `new`, and frees the symbols that become unused.
    pub(crate) fn replace_uses(&mut self, old: Option<&Profile>, new: &Profile) {
        new.symbols().for_each(|symbol| self.uses[symbol.0 as usize] += 1);
        for symbol in old.into_iter().flat_map(Profile::symbols) {
            self.uses[symbol.0 as usize] -= 1;
            if self.uses[symbol.0 as usize] == 0 {
                let table = Arc::make_mut(&mut self.table);
                table.numbers.remove(&std::mem::take(&mut table.names[symbol.0 as usize]));
                table.free.insert(symbol);
            }
        }
    }

    /// Returns how often a symbol was reused for another name. A cache keyed by symbol is valid while this number stays
    /// the same.
    pub(crate) fn reassignments(&self) -> u64 {
        self.reassignments
    }

    /// Returns the symbol of `name`, if it has one.
    pub fn find(&self, name: &str) -> Option<Symbol> {
        self.table.numbers.get(name).copied()
    }

    /// Returns the symbols of all spellings of `name`. O(names).
    pub fn find_ignoring_case(&self, name: &str) -> Vec<Symbol> {
        let wanted = fold_case(name);
        self.table.numbers.iter().filter(|(known, _)| fold_case(known) == wanted).map(|(_, symbol)| *symbol).collect()
    }

    /// Returns the name of `symbol`.
    pub fn name(&self, symbol: Symbol) -> &Arc<str> {
        &self.table.names[symbol.0 as usize]
    }

    /// Returns the number of symbols, free ones included.
    pub fn len(&self) -> usize {
        self.uses.len()
    }

    /// Returns true if no symbol was ever assigned.
    pub fn is_empty(&self) -> bool {
        self.uses.is_empty()
    }

    pub(crate) fn names_in_use(&self) -> u64 {
        self.table.numbers.len() as u64
    }

    /// Returns all names in symbol order. Free symbols have the empty name.
    pub fn names(&self) -> &[Arc<str>] {
        &self.table.names
    }
}

impl Profile {
    /// Returns the attributes, and then the columns of each row.
    pub(crate) fn all_values(&self) -> impl Iterator<Item = &Values> {
        std::iter::once(&self.attributes).chain(self.rows.iter().map(|(_, row)| row))
    }

    pub(crate) fn symbols(&self) -> impl Iterator<Item = Symbol> {
        self.all_values().flat_map(Values::symbols).chain(self.segments.iter().copied())
    }

    pub(crate) fn has_symbols_of(&self, other: Option<&Profile>) -> bool {
        // Most commands change no value, and comparing bytes is faster than reading them.
        let is_unchanged =
            |other: &Profile| self.all_values().eq(other.all_values()) && self.segments == other.segments;
        other.is_some_and(is_unchanged) || self.symbols().eq(other.into_iter().flat_map(Profile::symbols))
    }

    /// Replaces each symbol with that of another table of names.
    pub(crate) fn rename(&mut self, mut rename: impl FnMut(Symbol) -> Symbol) {
        for values in self.rows.iter_mut().map(|(_, row)| row).chain([&mut self.attributes]) {
            *values = values.renamed(&mut rename);
        }
        self.segments.iter_mut().for_each(|symbol| *symbol = rename(*symbol));
        self.segments.sort_unstable();
    }
}
