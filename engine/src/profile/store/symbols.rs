//! Texts interned per tenant and shard, so that a profile stores numbers and a decision never hashes a stored name.

use std::collections::BTreeSet;
use std::sync::Arc;

use hashbrown::HashMap;

use crate::expr::compare::fold_case;
use crate::keys::Symbol;
use crate::limits::WORDS_PER_TENANT;
use crate::profile::packed::values::{PackedValue, Values};
use crate::profile::state::Profile;

/// The bytes that a text takes in a [`TextTable`] beside its own: its `Arc`, its places in the table, and its count.
const ENTRY_BYTES: usize = 72;

/// The texts that a tenant's profiles in one shard refer to by number.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Symbols {
    /// The names of attributes, columns and segments.
    pub(crate) names: TextTable,
    /// The dictionary: texts that are the value of an attribute in many profiles. It has at most [`WORDS_PER_TENANT`].
    pub words: TextTable,
}

/// A table that maps texts to numbers (symbols). A text is removed when no profile uses it any more, and its number is reused.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct TextTable {
    /// Shared, because the use counts change far more often.
    texts: Arc<Texts>,
    /// The number of uses in profiles, indexed by symbol.
    uses: Vec<u32>,
    /// The symbols whose count has fallen to 0 during the current command. A later profile of that command may need them.
    unused: Vec<Symbol>,
    reassignments: u64,
}

#[derive(Clone, Debug, Default, PartialEq)]
struct Texts {
    /// The texts, indexed by symbol. A free symbol has the empty text.
    by_symbol: Vec<Arc<str>>,
    /// No result may depend on the iteration order.
    symbols: HashMap<Arc<str>, Symbol>,
    free: BTreeSet<Symbol>,
    /// The total length of the texts, in bytes.
    bytes: usize,
}

impl TextTable {
    /// Returns the symbol of `text`, and assigns one if the text is new.
    pub(crate) fn intern(&mut self, text: &str) -> Symbol {
        if let Some(symbol) = self.find(text) {
            return symbol;
        }

        let texts = Arc::make_mut(&mut self.texts);
        let Some(symbol) = texts.free.pop_first() else { return self.push(text.into()) };
        texts.set(symbol, text.into());
        self.reassignments += 1;
        symbol
    }

    /// Appends a symbol for `text`. The empty text appends a free symbol.
    pub(crate) fn push(&mut self, text: Arc<str>) -> Symbol {
        let symbol = Symbol(u32::try_from(self.uses.len()).expect("a shard's texts are limited"));
        let texts = Arc::make_mut(&mut self.texts);
        texts.by_symbol.push(Arc::default());
        texts.set(symbol, text);
        self.uses.push(0);
        symbol
    }

    /// Returns the symbol that [`TextTable::intern`] would assign after `last`, or its next symbol if `last` is `None`.
    pub(crate) fn next_after(&self, last: Option<Symbol>) -> Symbol {
        let from = last.map_or(0, |last| last.0 + 1);
        self.texts.free.range(Symbol(from)..).next().copied().unwrap_or(Symbol(from.max(self.uses.len() as u32)))
    }

    /// Returns the symbol of `text`, if it has one.
    pub(crate) fn find(&self, text: &str) -> Option<Symbol> {
        self.texts.symbols.get(text).copied()
    }

    /// Returns the text of `symbol`; `None` if the symbol is free or unknown.
    #[inline]
    pub(crate) fn get(&self, symbol: Symbol) -> Option<&Arc<str>> {
        self.texts.by_symbol.get(symbol.0 as usize).filter(|text| !text.is_empty())
    }

    /// Returns all texts in symbol order. Free symbols have the empty text.
    pub fn all(&self) -> &[Arc<str>] {
        &self.texts.by_symbol
    }

    /// Returns the number of texts.
    pub(crate) fn in_use(&self) -> usize {
        self.texts.symbols.len()
    }

    /// Returns true if the table has as many texts as a dictionary may have.
    pub(crate) fn is_full_dictionary(&self) -> bool {
        self.in_use() >= WORDS_PER_TENANT
    }

    /// Returns a word of the dictionary `from` as a value under this dictionary, which gets the word if it has room.
    pub(crate) fn adopt<'a>(&mut self, word: Symbol, from: &'a TextTable) -> PackedValue<'a> {
        let own = from
            .get(word)
            .and_then(|text| self.find(text).or_else(|| (!self.is_full_dictionary()).then(|| self.intern(text))));
        own.map_or_else(|| PackedValue::of_word(word, from), PackedValue::Word)
    }

    /// Returns about how much memory the texts take, in bytes. O(1).
    pub(crate) fn bytes(&self) -> usize {
        self.texts.bytes + self.in_use() * ENTRY_BYTES
    }

    fn count(&mut self, symbol: Symbol, change: i32) {
        let uses = &mut self.uses[symbol.0 as usize];
        *uses = uses.strict_add_signed(change);
        if *uses == 0 {
            self.unused.push(symbol);
        }
    }

    fn free_unused(&mut self) {
        for symbol in std::mem::take(&mut self.unused) {
            if self.uses[symbol.0 as usize] == 0 {
                Arc::make_mut(&mut self.texts).set(symbol, Arc::default());
            }
        }
    }
}

impl Texts {
    /// Replaces the text of `symbol`. The empty text frees the symbol.
    fn set(&mut self, symbol: Symbol, text: Arc<str>) {
        let old = std::mem::replace(&mut self.by_symbol[symbol.0 as usize], Arc::clone(&text));
        self.symbols.remove(&old);
        self.bytes = self.bytes - old.len() + text.len();

        if text.is_empty() {
            self.free.insert(symbol);
        } else {
            self.symbols.insert(text, symbol);
        }
    }
}

/// The texts that a command adds to a tenant's [`Symbols`], each list in the order of its symbols.
#[derive(Clone, Debug)]
pub(crate) struct FreshTexts {
    pub(crate) names: Vec<Arc<str>>,
    pub(crate) words: Vec<Arc<str>>,
}

impl Symbols {
    /// Returns the symbol of `name`, and assigns one if the name is new.
    pub fn intern(&mut self, name: &str) -> Symbol {
        self.names.intern(name)
    }

    pub(crate) fn add(&mut self, fresh: &FreshTexts) {
        fresh.names.iter().for_each(|name| _ = self.names.intern(name));
        fresh.words.iter().for_each(|word| _ = self.words.intern(word));
    }

    /// Updates the use counts when profile `old` is replaced by `new`. After a command's last profile, the caller must
    /// call [`Symbols::free_unused`].
    pub(crate) fn replace_uses(&mut self, old: Option<&Profile>, new: &Profile) {
        self.count(new, 1);
        old.inspect(|old| self.count(old, -1));
    }

    fn count(&mut self, profile: &Profile, change: i32) {
        profile.segments.iter().for_each(|segment| self.names.count(*segment, change));
        for values in profile.all_values() {
            for (name, value) in values.iter() {
                self.names.count(name, change);
                value.word().inspect(|word| self.words.count(*word, change));
            }
        }
    }

    /// Returns true if [`Symbols::free_unused`] has work to do.
    pub(crate) fn has_unused(&self) -> bool {
        !self.names.unused.is_empty() || !self.words.unused.is_empty()
    }

    /// Removes the texts that no profile uses any more.
    pub(crate) fn free_unused(&mut self) {
        self.names.free_unused();
        self.words.free_unused();
    }

    /// Returns true if these tables have every text that `profile` refers to.
    pub(crate) fn covers(&self, profile: &Profile) -> bool {
        profile.symbols().all(|name| self.names.get(name).is_some())
            && profile.words().all(|word| self.words.get(word).is_some())
    }

    /// Returns how often a symbol was reused for another name. A cache keyed by symbol is valid while this number stays
    /// the same.
    pub(crate) fn reassignments(&self) -> u64 {
        self.names.reassignments
    }

    /// Returns the symbol of `name`, if it has one.
    pub fn find(&self, name: &str) -> Option<Symbol> {
        self.names.find(name)
    }

    /// Returns the symbols of all spellings of `name`. O(names).
    pub fn find_ignoring_case(&self, name: &str) -> Vec<Symbol> {
        let wanted = fold_case(name);
        let named = self.names().iter().zip(0..).filter(|(known, _)| !known.is_empty() && fold_case(known) == wanted);
        named.map(|(_, number)| Symbol(number)).collect()
    }

    /// Returns the name of `symbol`.
    pub fn name(&self, symbol: Symbol) -> &Arc<str> {
        &self.names()[symbol.0 as usize]
    }

    /// Returns the number of symbols for names, free ones included.
    pub fn len(&self) -> usize {
        self.names.uses.len()
    }

    /// Returns true if no name ever had a symbol.
    pub fn is_empty(&self) -> bool {
        self.names.uses.is_empty()
    }

    /// Returns all names in symbol order. Free symbols have the empty name.
    pub fn names(&self) -> &[Arc<str>] {
        self.names.all()
    }
}

impl Profile {
    /// Returns the attributes, and then the columns of each row.
    pub(crate) fn all_values(&self) -> impl Iterator<Item = &Values> {
        std::iter::once(&self.attributes).chain(self.rows.iter().map(|(_, row)| row))
    }

    /// Returns the symbols of the profile's names.
    pub(crate) fn symbols(&self) -> impl Iterator<Item = Symbol> {
        self.all_values().flat_map(Values::symbols).chain(self.segments.iter().copied())
    }

    fn words(&self) -> impl Iterator<Item = Symbol> {
        self.all_values().flat_map(Values::iter).filter_map(|(_, value)| value.word())
    }

    /// Returns true if the profile refers to the same names and words as `other`.
    pub(crate) fn has_symbols_of(&self, other: Option<&Profile>) -> bool {
        let Some(other) = other else {
            return self.segments.is_empty() && self.all_values().all(Values::is_empty);
        };

        // Most commands change no value, and comparing bytes is faster than reading them.
        let is_unchanged = self.all_values().eq(other.all_values()) && self.segments == other.segments;
        is_unchanged || self.symbols().eq(other.symbols()) && self.words().eq(other.words())
    }

    /// Replaces each name's symbol with that of another table, and each word with the value that `reword` returns for it.
    pub(crate) fn rename<'w>(
        &mut self,
        mut rename: impl FnMut(Symbol) -> Symbol,
        mut reword: impl FnMut(Symbol) -> PackedValue<'w>,
    ) {
        for values in self.rows.iter_mut().map(|(_, row)| row).chain([&mut self.attributes]) {
            let renamed = values.iter().map(|(name, value)| match value.word() {
                Some(word) => (rename(name), reword(word)),
                None => (rename(name), value),
            });
            *values = Values::of_packed(renamed.collect());
        }
        self.segments.iter_mut().for_each(|symbol| *symbol = rename(*symbol));
        self.segments.sort_unstable();
    }
}
