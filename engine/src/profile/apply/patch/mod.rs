//! Applies a [`ProfilePatch`], or a table of them.

pub(super) mod names;
mod table;

use std::collections::BTreeSet;

use crate::expr::compare::fold_case;
use crate::keys::{CustomerId, Symbol, TenantId};
use crate::limits::{ATTRIBUTE_BYTES, INTERACTIONS_PER_PROFILE};
use crate::profile::apply::draft::Draft;
use crate::profile::apply::{Names, Refusal, Responded};
use crate::profile::command::patch::{ProfilePatch, SetPatch};
use crate::profile::command::trust::Trust;
use crate::profile::packed::values::{PackedValue, Values, sort_distinct};
use crate::profile::state::Profile;
use crate::profile::state::write_times::WriteTime;
use crate::profile::store::access::{ProfileId, StateReader};
use crate::profile::store::key_table::KeyKind;
use crate::profile::store::symbols::TextTable;

/// The most bytes that the encoding of a length below [`ATTRIBUTE_BYTES`] takes.
const LENGTH_BYTES_MAX: usize = 3;

impl<L: StateReader> Draft<'_, L> {
    pub(crate) fn patch(
        &mut self,
        tenant: &TenantId,
        customer: &CustomerId,
        patch: &ProfilePatch,
    ) -> Result<(), Refusal> {
        let id = ProfileId { tenant: tenant.clone(), customer: customer.clone() };
        if let Some(call) = &patch.idempotency {
            match self.first_answer(KeyKind::Event, &id, call) {
                Ok(Some(_)) => return Ok(()),
                Ok(None) => {}
                Err(Refusal::Forwarded { .. })
                    if patch.opt_outs.has_removals() && self.must_repeat_opt_in(&id, call) => {}
                Err(refusal) => return Err(refusal),
            }
            self.keep_answer(KeyKind::Event, &id, call, Responded::default());
        }

        let mut profile = self.open_active(&id)?;
        let mut names = Names::of(self.reader(), tenant);
        let mut values = patch.attributes.read().ok_or_else(damaged)?;
        values.iter_mut().for_each(|(_, value)| *value = value.shortened(names.words()));
        let had_opt_outs = !profile.opt_outs().is_empty() && !profile.is_suppression();
        self.patch_profile(&mut profile, patch, values, &mut names)?;

        // An export can name the receiver of an opt-out only while that customer has a profile.
        if had_opt_outs && profile.opt_outs().is_empty() && !customer.is_visitor() {
            profile.note_creation(self.now());
        }
        self.writes.texts = names.fresh();
        self.store_profile(id, profile);
        Ok(())
    }

    /// Applies `patch` to `profile`, with `values` in place of the patch's attributes.
    fn patch_profile(
        &self,
        profile: &mut Profile,
        patch: &ProfilePatch,
        mut values: Vec<(&str, PackedValue<'_>)>,
        names: &mut Names<'_>,
    ) -> Result<(), Refusal> {
        if let Some(at) = patch.as_of {
            let stored = Vec::from_iter(profile.attributes.symbols());
            values.retain(|(name, _)| {
                let has = |symbol| stored.binary_search(&symbol).is_ok();
                let is_stored = names.find(name).is_some_and(has);
                profile.admit_write(WriteTime::new(name, at, self.trust != Trust::Key), is_stored)
            });
        } else if patch.clear_attributes {
            profile.note_replacement(self.now());
        } else {
            profile.note_writes(values.iter().map(|(name, _)| *name), self.now());
        }
        if patch.creates {
            profile.note_creation(self.now());
        }
        let has_grown = !values.is_empty() || !patch.segments.add.is_empty();
        if patch.clear_attributes {
            profile.attributes = Values::default();
        }
        let is_known_to_fit =
            profile.attributes.is_empty() && patch.segments.add.is_empty() && is_small(&values, names.words());
        if !values.is_empty() {
            profile.attributes = profile.attributes.patched(&by_symbol(values, names)?, patch.clear_attributes);
        }
        if patch.segments != SetPatch::default() {
            profile.segments = patch.segments_of(profile, names)?;
        }
        if patch.opt_outs != SetPatch::default() {
            let interactions = profile.interactions.get_or_insert_default();
            interactions.lift(&patch.opt_outs, &[]);
            patch.opt_outs.add.iter().for_each(|opt_out| interactions.bar(*opt_out));
        }

        if has_grown && profile.has_too_many_values(names.words())
            || profile.opt_outs().len() > INTERACTIONS_PER_PROFILE
        {
            return Err(Refusal::ProfileTooLarge);
        }
        if has_grown && !is_known_to_fit {
            names.check_bytes(profile)?;
        }
        Ok(())
    }
}

fn damaged() -> Refusal {
    Refusal::Malformed("cannot decode the values of a patch; report this as a bug".to_owned())
}

/// Returns true if these values alone are certainly within the size of a profile's attributes.
fn is_small(values: &[(&str, PackedValue<'_>)], words: &TextTable) -> bool {
    let bytes = values.iter().map(|(name, value)| LENGTH_BYTES_MAX + name.len() + value.encoded_len(words));
    LENGTH_BYTES_MAX + bytes.sum::<usize>() <= ATTRIBUTE_BYTES
}

/// Returns the changes sorted by symbol, without the removals of unknown names. If a name occurs twice, its last value wins.
fn by_symbol<'a>(
    named: Vec<(&str, PackedValue<'a>)>,
    names: &mut Names<'_>,
) -> Result<Vec<(Symbol, PackedValue<'a>)>, Refusal> {
    let mut changes = Vec::with_capacity(named.len());
    for (name, value) in named {
        let previous = changes.last().map(|(symbol, _)| *symbol);
        let symbol =
            if value == PackedValue::Null { names.find(name) } else { Some(names.symbol_after(previous, name)?) };
        changes.extend(symbol.map(|symbol| (symbol, value)));
    }

    sort_distinct(&mut changes);
    Ok(changes)
}

impl ProfilePatch {
    fn segments_of(&self, profile: &Profile, names: &mut Names<'_>) -> Result<Box<[Symbol]>, Refusal> {
        let SetPatch { clear, remove, add } = &self.segments;
        let mut all: Vec<Symbol> = profile.segments.iter().filter(|_| !clear).copied().collect();
        let removed: BTreeSet<_> = remove.iter().map(|name| fold_case(name)).collect();
        all.retain(|symbol| !removed.contains(&fold_case(names.name(*symbol))));
        names.add_segments(all, add)
    }
}
