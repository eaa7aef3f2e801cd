//! Assigns the failures of an import's trial to its lines, and makes the checks that a trial lacks.

use std::collections::{BTreeMap, BTreeSet};

use proffer_engine::catalog::change_sets::{Failure, Trial};
use proffer_engine::catalog::{Catalog, EntityKind, TenantCatalog};
use proffer_engine::fields::fault::Fault;

use super::plan::{Entry, Plan, Purpose};
use super::prune::KINDS_WITH_DATA;
use crate::context::request::RequestContext;
use crate::problem::Problem;

impl Plan {
    /// Records the invalid lines. Returns a conflict with the faults that belong to no line.
    pub(super) fn add_faults(
        &mut self,
        ctx: &RequestContext,
        entries: &[Entry],
        trial: &Trial,
        pace: &dyn Fn(),
    ) -> Result<(), Problem> {
        let live = &*ctx.view.catalog;
        let mut of_lines = misspellings(live, &trial.after, entries, pace);
        of_lines.extend(taken_site_names(ctx, entries, trial));

        let mut others = Vec::new();
        for Failure { change, refusal, .. } in &trial.failures.listed {
            let entry = change.and_then(|place| entries.get(place as usize));
            for fault in Problem::from(refusal.clone()).into_faults() {
                match entry.map(|entry| (entry, entry.purpose)) {
                    None => others.push(fault),
                    Some((entry, Purpose::Deletion(kind))) => others.push(of_deletion(live, kind, &entry.id, &fault)),
                    Some((entry, Purpose::Publication(field))) => {
                        let pointer = fault.pointer.replacen("draftConfig", field, 1);
                        of_lines.push((entry, Fault { pointer, ..fault }));
                    }
                    Some((entry, _)) => of_lines.push((entry, fault)),
                }
            }
        }

        let mut by_line = BTreeMap::<(usize, usize), Vec<Fault>>::new();
        let namesakes = if of_lines.is_empty() { BTreeMap::new() } else { namesakes(entries, pace) };
        for (entry, mut fault) in of_lines {
            if let Some(explanation) = namesakes.get(&fault.message) {
                fault.message.push_str(explanation);
            }
            by_line.entry((entry.batch, entry.line)).or_default().push(fault);
        }
        for ((batch, line), faults) in by_line {
            self.bad_of(batch).add(line, faults);
        }

        self.bad.add_others(&others);
        let Some(first) = others.first() else {
            self.bad.add_unlisted(trial.failures.unlisted);
            return Ok(());
        };
        Err(Problem::Conflict { message: first.message.clone(), faults: others })
    }
}

/// Explains each line that has matched an entity with another id. The key is the fault of a reference to the line's id.
fn namesakes(entries: &[Entry], pace: &dyn Fn()) -> BTreeMap<String, String> {
    let mut found = BTreeMap::new();
    for entry in entries {
        pace();
        let Purpose::Entity(kind) = entry.purpose else { continue };
        let Some(id) = entry.text("id").filter(|id| *id != entry.id) else { continue };

        let noun = kind.noun();
        let explanation = format!(
            ", because the tenant already has the {noun} {:?} with the id {:?}; \
             use that id throughout the import, or delete the tenant's {noun} first",
            entry.text("name").unwrap_or_default(),
            entry.id
        );
        found.insert(format!("no {noun} has the id or name {id:?}"), explanation);
    }
    found
}

fn of_deletion(live: &TenantCatalog, kind: EntityKind, id: &str, fault: &Fault) -> Fault {
    let stored = live.get(kind, id).unwrap_or_default();
    let name = stored.as_map().and_then(|fields| fields.get("name")?.as_text()).unwrap_or(id);
    let reason = if KINDS_WITH_DATA.contains(&kind) && fault.pointer.ends_with("/force") {
        "any data that it has would be lost; add it to the file, or accept that with --discard-data (?discardData=true)"
    } else {
        &fault.message
    };

    let message = format!("prune cannot delete the {} {name:?}: {reason}", kind.noun());
    Fault { pointer: format!("/{}", kind.as_str()), message }
}

/// Finds the new names that differ from an earlier name only in case or white space. Otherwise `wine` would create a second
/// category beside `Wine`, to which existing opt-outs would not apply. A line with an id may have such a name.
fn misspellings<'e>(
    live: &TenantCatalog,
    after: &TenantCatalog,
    entries: &'e [Entry],
    pace: &dyn Fn(),
) -> Vec<(&'e Entry, Fault)> {
    let mut accepted = BTreeSet::<(EntityKind, String)>::new();
    let mut found = Vec::new();
    for entry in entries {
        pace();
        let Purpose::Entity(own) = entry.purpose else { continue };
        let goes_by_name = own != EntityKind::Flow && entry.text("id").is_none();

        for (field, kind, is_checked) in [("name", own, goes_by_name), ("category", EntityKind::Category, true)] {
            let Some(name) = entry.text(field) else { continue };
            let Some(other) = after.other_spelling(kind, name) else { continue };
            let is_known = |name: &str| {
                live.has_name(kind, name) || live.has_id(kind, name) || accepted.contains(&(kind, name.to_owned()))
            };

            if is_checked && is_known(other) && !is_known(name) {
                let message = format!(
                    "{name:?} differs from an existing {} only in case or spacing; \
                     write {other:?}, or choose another name",
                    kind.noun()
                );
                found.push((entry, Fault { pointer: format!("/{field}"), message }));
            } else {
                accepted.insert((kind, name.to_owned()));
            }
        }
    }
    found
}

/// Finds the new site keys and hosts that another tenant uses.
fn taken_site_names<'e>(ctx: &RequestContext, entries: &'e [Entry], trial: &Trial) -> Vec<(&'e Entry, Fault)> {
    let mut found = Vec::new();
    for write in trial.content.writes_of(EntityKind::Site).filter(|write| write.is_change()) {
        let Some(entry) = write.changes.first().and_then(|place| entries.get(*place as usize)) else { continue };
        let (_, fields) = write.difference();

        for view in ctx.handle().tenants().iter().filter_map(|tenant| ctx.handle().tenant(tenant)) {
            let other = Catalog::of_tenant(view.tenant.clone(), TenantCatalog::clone(&view.catalog));
            if let Err(refusal) = other.check_site_names(ctx.tenant(), fields.clone()) {
                found.extend(Problem::from(refusal).into_faults().into_iter().map(|fault| (entry, fault)));
            }
        }
    }
    found
}
