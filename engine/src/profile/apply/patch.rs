//! Applies a [`ProfilePatch`].

use std::collections::BTreeSet;

use crate::expr::compare::fold_case;
use crate::keys::{CustomerId, Symbol, TenantId};
use crate::limits::INTERACTIONS_PER_PROFILE;
use crate::profile::apply::draft::Draft;
use crate::profile::apply::{Names, Refusal, Responded};
use crate::profile::command::patch::{ProfilePatch, SetPatch};
use crate::profile::command::trust::Trust;
use crate::profile::packed::values::Values;
use crate::profile::state::Profile;
use crate::profile::state::write_times::WriteTime;
use crate::profile::store::access::{ProfileId, StateReader};
use crate::profile::store::key_table::KeyKind;
use crate::value::Value;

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
        let mut values =
            patch.attributes.unpack().map_err(|error| Refusal::Malformed(format!("{error}; report this as a bug")))?;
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
        if !values.is_empty() {
            profile.attributes = merged(&profile.attributes, values, patch.clear_attributes, &mut names)?;
        }
        if patch.segments != SetPatch::default() {
            profile.segments = patch.segments_of(&profile, &mut names)?;
        }
        if patch.opt_outs != SetPatch::default() {
            let interactions = profile.interactions.get_or_insert_default();
            interactions.opt_outs.retain(|known| !patch.opt_outs.clear && !patch.opt_outs.remove.contains(known));
            patch.opt_outs.add.iter().for_each(|opt_out| interactions.bar(*opt_out));
        }

        if has_grown && profile.has_too_many_values() || profile.opt_outs().len() > INTERACTIONS_PER_PROFILE {
            return Err(Refusal::ProfileTooLarge);
        }
        if has_grown {
            names.check_bytes(&profile)?;
        }
        self.writes.names = names.fresh();
        self.store_profile(id, profile);
        Ok(())
    }
}

/// Applies `values` to attributes as a JSON Merge Patch. If the values replace all attributes, objects keep their null members.
fn merged(
    before: &Values,
    values: Vec<(&str, Value)>,
    replaces: bool,
    names: &mut Names<'_>,
) -> Result<Values, Refusal> {
    let mut all = Vec::with_capacity(before.len() + values.len());
    all.extend(before.unpacked());
    for (name, patch) in values {
        let symbol = if patch.is_null() { names.find(name) } else { Some(names.symbol(name)?) };
        let Some(symbol) = symbol else { continue };
        match all.binary_search_by_key(&symbol, |(known, _)| *known) {
            Ok(index) if patch.is_null() => _ = all.remove(index),
            Ok(index) => all[index].1 = all[index].1.merge_patch(&patch),
            Err(_) if patch.is_null() => {}
            Err(index) if replaces || patch.as_map().is_none() => all.insert(index, (symbol, patch)),
            Err(index) => all.insert(index, (symbol, Value::Null.merge_patch(&patch))),
        }
    }
    Ok(Values::of_sorted(&all))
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
