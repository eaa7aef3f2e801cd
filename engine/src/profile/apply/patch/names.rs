//! [`Names`]: the symbols that one command reads and assigns.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::codec::encoded_len;
use crate::expr::compare::fold_case;
use crate::keys::{Symbol, TenantId};
use crate::limits::{ATTRIBUTE_BYTES, NAMES_PER_TENANT};
use crate::model::settings::quotas::ShardTable;
use crate::profile::apply::Refusal;
use crate::profile::packed::values::Values;
use crate::profile::state::Profile;
use crate::profile::store::access::StateReader;
use crate::profile::store::symbols::{FreshTexts, Symbols, TextTable};
use crate::value::Value;

/// Resolves names and words to symbols for one command, and predicts the symbols that new ones will get.
pub(crate) struct Names<'a> {
    tenant: TenantId,
    known: &'a Symbols,
    fresh: BTreeMap<Arc<str>, Symbol>,
    /// The `fresh` names in the order of their symbols, which is the order of their assignment.
    fresh_by_symbol: Vec<(Symbol, Arc<str>)>,
    /// The dictionary, with the `fresh_words`.
    words: Cow<'a, TextTable>,
    fresh_words: Vec<Arc<str>>,
}

impl<'a> Names<'a> {
    pub(crate) fn of<L: StateReader>(reader: &'a L, tenant: &TenantId) -> Self {
        let known = reader.names_of(tenant);
        Names {
            tenant: tenant.clone(),
            known,
            fresh: BTreeMap::new(),
            fresh_by_symbol: Vec::new(),
            words: Cow::Borrowed(&known.words),
            fresh_words: Vec::new(),
        }
    }

    /// Returns the symbol of a name that is stored already, or that this command has added.
    pub(crate) fn find(&self, name: &str) -> Option<Symbol> {
        self.known.find(name).or_else(|| self.fresh.get(name).copied())
    }

    /// Returns the name of a symbol that is stored already.
    pub(crate) fn name(&self, symbol: Symbol) -> &'a str {
        self.known.name(symbol)
    }

    /// Returns the dictionary, with the words that this command has added.
    pub(crate) fn words(&self) -> &TextTable {
        &self.words
    }

    /// Adds a text to the dictionary, which must have room for it.
    pub(crate) fn add_word(&mut self, text: &str) -> Symbol {
        self.fresh_words.push(text.into());
        self.words.to_mut().intern(text)
    }

    /// Adds `names` to `segments`, skipping duplicates that differ only in case, and returns the sorted list.
    pub(crate) fn add_segments(
        &mut self,
        mut segments: Vec<Symbol>,
        names: &[String],
    ) -> Result<Box<[Symbol]>, Refusal> {
        let mut seen: BTreeSet<_> = segments.iter().map(|symbol| fold_case(self.name(*symbol))).collect();
        for name in names.iter().filter(|name| seen.insert(fold_case(name))) {
            segments.push(self.symbol(name)?);
        }
        segments.sort_unstable();
        Ok(segments.into())
    }

    /// Like [`Names::symbol`]. It is faster if the name was first stored right after the name of `previous`, as is usual for
    /// the columns of a table.
    pub(crate) fn symbol_after(&mut self, previous: Option<Symbol>, name: &str) -> Result<Symbol, Refusal> {
        let guess = previous.map_or(0, |previous| previous.0 + 1);
        if self.known.names.get(Symbol(guess)).is_some_and(|known| **known == *name) {
            Ok(Symbol(guess))
        } else {
            self.symbol(name)
        }
    }

    pub(crate) fn symbol(&mut self, name: &str) -> Result<Symbol, Refusal> {
        if let Some(symbol) = self.find(name) {
            return Ok(symbol);
        }
        if name.is_empty() {
            return Err(Refusal::Malformed("the name of an attribute, segment or field must not be empty".to_owned()));
        }
        let symbol = self.known.names.next_after(self.fresh_by_symbol.last().map(|(last, _)| *last));
        if symbol.0 as usize >= NAMES_PER_TENANT {
            return Err(Refusal::QuotaExceeded(ShardTable::Names));
        }

        let name = Arc::<str>::from(name);
        self.fresh.insert(Arc::clone(&name), symbol);
        self.fresh_by_symbol.push((symbol, name));
        Ok(symbol)
    }

    /// Returns the values in their stored form. If a name occurs twice, its last value wins.
    pub(crate) fn pack(&mut self, named: &[(String, Value)]) -> Result<Values, Refusal> {
        let by_symbol = named.iter().map(|(name, value)| Ok((self.symbol(name)?, value.clone())));
        let values: Values = by_symbol.collect::<Result<_, Refusal>>()?;
        Ok(Values::of_packed(values.iter().map(|(symbol, value)| (symbol, value.shortened(&self.words))).collect()))
    }

    /// Refuses a profile whose attributes or segments exceed [`ATTRIBUTE_BYTES`].
    pub(crate) fn check_bytes(&self, profile: &Profile) -> Result<(), Refusal> {
        if self.bytes(profile).iter().all(|bytes| *bytes <= ATTRIBUTE_BYTES) {
            Ok(())
        } else {
            Err(Refusal::ProfileTooLarge)
        }
    }

    /// Returns the bytes of a profile's attributes and of its segments. They are measured with their names, as in a
    /// request, because the sizes of symbols differ between shards.
    pub(crate) fn bytes(&self, profile: &Profile) -> [usize; 2] {
        let name_bytes = |symbol: Symbol| {
            let known = self.known.names.get(symbol);
            let fresh = || {
                let place = self.fresh_by_symbol.binary_search_by_key(&symbol, |(fresh, _)| *fresh).ok()?;
                Some(&self.fresh_by_symbol[place].1)
            };
            known.or_else(fresh).map_or(0, encoded_len)
        };
        let Profile { attributes, segments, .. } = profile;
        let of_attributes: usize =
            attributes.iter().map(|(symbol, value)| name_bytes(symbol) + value.encoded_len(&self.words)).sum();
        let of_segments: usize = segments.iter().copied().map(name_bytes).sum();
        [encoded_len(&attributes.len()) + of_attributes, encoded_len(&segments.len()) + of_segments]
    }

    /// Returns the names and words that the command adds; `None` if there are none.
    pub(crate) fn fresh(self) -> Option<Box<(TenantId, FreshTexts)>> {
        if self.fresh.is_empty() && self.fresh_words.is_empty() {
            return None;
        }

        let names = self.fresh_by_symbol.into_iter().map(|(_, name)| name).collect();
        Some(Box::new((self.tenant, FreshTexts { names, words: self.fresh_words })))
    }
}
