//! Applies a [`ProfilePatch`].

use std::collections::BTreeSet;

use crate::expr::compare::fold_case;
use crate::keys::{CustomerId, Symbol, TenantId};
use crate::limits::INTERACTIONS_PER_PROFILE;
use crate::profile::apply::draft::Draft;
use crate::profile::apply::{Names, Refusal, Responded};
use crate::profile::command::patch::{ProfilePatch, SetPatch};
use crate::profile::command::trust::Trust;
use crate::profile::packed::values::{PackedValue, Values};
use crate::profile::state::Profile;
use crate::profile::state::write_times::WriteTime;
use crate::profile::store::access::{ProfileId, StateReader};
use crate::profile::store::key_table::KeyKind;

impl<L: StateReader> Draft<'_, L> {
    pub(crate) fn patch(
        &mut self,
        tenant: &TenantId,
        customer: &CustomerId,
        patch: &ProfilePatch,
    ) -> Result<(), Refusal> {
        let id = ProfileId { tenant: tenant.clone(), customer: customer.clone() };
        if let Some(call) = &patch.idempotency {
            if self.first_answer(KeyKind::Event, &id, call)?.is_some() {
                return Ok(());
            }
            self.keep_answer(KeyKind::Event, &id, call, Responded::default());
        }
        let mut profile = self.open_active(&id)?;
        let mut names = Names::of(self.reader(), tenant);
        let damaged = || Refusal::Malformed("cannot decode the values of a patch; report this as a bug".to_owned());
        let mut values = patch.attributes.read().ok_or_else(damaged)?;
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
        // A patch is measured as a profile's attributes are.
        let is_known_to_fit =
            profile.attributes.is_empty() && patch.segments.add.is_empty() && !patch.attributes.is_too_large();
        if !values.is_empty() {
            profile.attributes = profile.attributes.patched(&by_symbol(values, &mut names)?, patch.clear_attributes);
        }
        if patch.segments != SetPatch::default() {
            profile.segments = patch.segments_of(&profile, &mut names)?;
        }
        if patch.opt_outs != SetPatch::default() {
            let interactions = profile.interactions.get_or_insert_default();
            interactions.lift(&patch.opt_outs);
            patch.opt_outs.add.iter().for_each(|opt_out| interactions.bar(*opt_out));
        }

        if has_grown && profile.has_too_many_values() || profile.opt_outs().len() > INTERACTIONS_PER_PROFILE {
            return Err(Refusal::ProfileTooLarge);
        }
        if has_grown && !is_known_to_fit {
            names.check_bytes(&profile)?;
        }
        self.writes.names = names.fresh();
        self.store_profile(id, profile);
        Ok(())
    }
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

    changes.sort_by_key(|(symbol, _)| *symbol);
    changes.dedup_by(|later, kept| {
        if later.0 == kept.0 {
            *kept = *later;
        }
        later.0 == kept.0
    });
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
