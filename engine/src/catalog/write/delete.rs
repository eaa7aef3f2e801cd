//! Deletes entities. Each dependent blocks the deletion, is deleted too, or loses its reference.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::catalog::change_sets::loss_of_deletion;
use crate::catalog::command::Stamp;
use crate::catalog::derived::put;
use crate::catalog::entity::{Authored, Deletion, FORCE_REMEDY, Findings};
use crate::catalog::kinds::{EntityKind, for_kind};
use crate::catalog::refusal::{Changed, Refusal, Touched, shown};
use crate::catalog::tables::history::Replaced;
use crate::catalog::tables::index::EntityRef;
use crate::catalog::tenant::{Stored, TenantCatalog};
use crate::catalog::write::mandatory;
use crate::codec::decoded_size;
use crate::fields::fault::Faults;
use crate::keys::FlowKey;
use crate::limits::{CASCADE_BYTES_MAX, CASCADE_MAX};
use crate::model::Entity;

/// The options of a deletion.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DeleteOptions {
    pub(crate) force: bool,
    pub(crate) has_history: bool,
}

/// Deletes an entity, unless a remaining entity needs it.
pub(crate) fn delete<T: Authored>(
    tenant: &mut TenantCatalog,
    id: &str,
    options: DeleteOptions,
    stamp: &Stamp<'_>,
) -> Result<Changed, Refusal> {
    let row = Arc::clone(T::table(tenant).by_id(id).ok_or_else(|| Refusal::not_found(T::KIND, id))?);
    mandatory::check_write(tenant, stamp, id, Some(&row.body), None)?;
    let target = EntityRef::new(T::KIND, row.key);
    let conflicts = check_target(tenant, &row, options, stamp)?;
    let cascade = plan(tenant, target, options, conflicts)?;

    if loss_of_deletion(tenant, &T::to_any(&row), options.force).is_some() {
        tenant.final_ids.insert_cow((id.to_owned(), T::KIND as u32));
    }
    Ok(execute(tenant, target, id, &cascade, stamp))
}

/// Removes `target`, whose id is `id`, and changes its dependents as planned. Cannot fail.
fn execute(tenant: &mut TenantCatalog, target: EntityRef, id: &str, cascade: &Cascade, stamp: &Stamp<'_>) -> Changed {
    let mut changed = Changed { kind: Some(target.kind), ..Changed::plain(id, Vec::new()) };
    // What refers goes before what it refers to, so that every reference still resolves: kinds are declared in that order.
    for (user, targets) in &cascade.unlinked {
        for_kind!(user.kind, Body => unlink::<Body>(tenant, *user, targets, stamp, &mut changed));
    }
    for user in cascade.deleted.iter().rev().chain([&target]) {
        for_kind!(user.kind, Body => remove::<Body>(tenant, *user, &mut changed));
    }
    changed.also.retain(|(kind, other)| (*kind, other.as_str()) != (target.kind, id));
    Changed { effect: Touched::normalize(changed.effect), ..changed }
}

/// The dependents that a deletion also affects.
#[derive(Default)]
struct Cascade {
    /// The entities that are deleted with the target.
    deleted: BTreeSet<EntityRef>,
    /// The entities that stay, each with the deleted entities that it must stop referencing.
    unlinked: std::collections::BTreeMap<EntityRef, BTreeSet<EntityRef>>,
}

/// The effect of a deletion on an entity that uses the deleted one.
enum Fate {
    /// The dependent blocks the deletion.
    Blocks,
    /// The dependent blocks the deletion unless it is forced, and is then deleted or unlinked.
    Yields,
    /// The dependent is deleted too.
    Follows,
    /// The dependent loses its reference to the deleted entity.
    Forgets,
}

fn fate(target: EntityKind, user: EntityKind) -> Fate {
    use EntityKind::{Category, Collection, Creative, Offer, Policy, Rule, SubCategory};
    match (target, user) {
        (Category, SubCategory) => Fate::Follows,
        (Category | SubCategory, Offer) => Fate::Forgets,
        (Offer, Creative | Collection) => Fate::Yields,
        (_, Rule | Policy) => Fate::Yields,
        _ => Fate::Blocks,
    }
}

/// Plans the deletion of `target`. Refuses it if a dependent blocks it, or if there are `conflicts` already.
fn plan(
    tenant: &TenantCatalog,
    target: EntityRef,
    options: DeleteOptions,
    mut conflicts: Faults,
) -> Result<Cascade, Refusal> {
    let mut cascade = Cascade::default();
    let mut pending = vec![target];
    let mut dependents = 0;
    while let Some(entity) = pending.pop() {
        for user in tenant.index.users(entity) {
            dependents += 1;
            if dependents > CASCADE_MAX {
                let noun = target.kind.noun();
                let advice = "move or delete some of them first";
                return Err(Refusal::conflict(format!(
                    "more than {CASCADE_MAX} entities depend on this {noun}, too many for one deletion; {advice}"
                )));
            }

            match fate(entity.kind, user.kind) {
                Fate::Forgets => {
                    cascade.unlinked.entry(user).or_default().insert(entity);
                }
                Fate::Follows => {
                    if cascade.deleted.insert(user) {
                        pending.push(user);
                    }
                }
                Fate::Yields if options.force => {
                    if user.kind == EntityKind::Creative && cascade.deleted.insert(user) {
                        pending.push(user);
                    } else if user.kind != EntityKind::Creative {
                        cascade.unlinked.entry(user).or_default().insert(entity);
                    }
                }
                Fate::Yields | Fate::Blocks => {
                    conflicts.add(format!(
                        "{} refers to {}; remove that reference first",
                        describe(tenant, user),
                        describe(tenant, entity)
                    ));
                }
            }
        }
    }
    check_size(tenant, &cascade)?;

    // What loses everything that it was about goes instead of turning global.
    let unlinked = std::mem::take(&mut cascade.unlinked);
    for (user, targets) in unlinked {
        if cascade.deleted.contains(&user) {
            continue;
        }
        if !is_only_about(tenant, user, &targets) {
            cascade.unlinked.insert(user, targets);
            continue;
        }

        // What names it does not lose everything with it, and a flow in force cannot be changed.
        for other in tenant.index.users(user) {
            conflicts.add(format!(
                "{} refers to {}, which would be deleted too; remove that reference first",
                describe(tenant, other),
                describe(tenant, user)
            ));
        }
        cascade.deleted.insert(user);
    }

    Refusal::from_findings(Faults::new(), conflicts)?;
    Ok(cascade)
}

/// Refuses a deletion whose dependents are too large in total to rewrite. O(`CASCADE_BYTES_MAX` + one entity).
fn check_size(tenant: &TenantCatalog, cascade: &Cascade) -> Result<(), Refusal> {
    let mut bytes = 0;
    for user in cascade.deleted.iter().chain(cascade.unlinked.keys()) {
        bytes +=
            for_kind!(user.kind, Body => Body::table(tenant).get(user.key()).map_or(0, |row| decoded_size(&row.body)));
        if bytes > CASCADE_BYTES_MAX {
            let mib = CASCADE_BYTES_MAX >> 20;
            let noun = user.kind.noun();
            let id = id_of(tenant, *user);
            let advice = format!("change or delete some of them first, such as {noun} {id}");
            return Err(Refusal::conflict(format!(
                "more than {mib} MiB of entities depend on this one, too much for one deletion; {advice}"
            )));
        }
    }
    Ok(())
}

/// Checks the entity itself, apart from its dependents. Returns the conflicts found.
fn check_target<T: Authored>(
    tenant: &TenantCatalog,
    row: &Entity<T::Key, T>,
    options: DeleteOptions,
    stamp: &Stamp<'_>,
) -> Result<Faults, Refusal> {
    let data = collected_data(T::KIND);
    let mut findings = Findings::default();
    let conflicts = &mut findings.conflicts;
    if options.has_history && !options.force && T::KIND == EntityKind::Offer {
        conflicts
            .add_at("force", format!("the offer has impressions, outcomes or opt-outs; archive it, or {FORCE_REMEDY}"));
    } else if options.has_history
        && EntityKind::WITH_OPT_OUTS.contains(&T::KIND)
        && !(options.force && stamp.actor.admin)
    {
        // A new entity of the same name would start without the opt-outs.
        let noun = T::KIND.noun();
        conflicts.add_at("force", format!("the {noun} has opt-outs; archive it, or have an admin {FORCE_REMEDY}"));
    }

    // A change set warns about its end state instead. The answer to a direct deletion has no place for a warning.
    if !options.force
        && stamp.base.is_none()
        && let Some(channel) = tenant.channel_lost_without(T::KIND, &row.id)
    {
        let noun = T::KIND.noun();
        let message = format!(
            "the {noun}'s key, id or name would pass to another channel, so customers who opted out of the channel \
             {channel:?} could be contacted again; archive the {noun}, or {FORCE_REMEDY}"
        );
        conflicts.add_at("force", message);
    }

    let DeleteOptions { force, has_history } = options;
    T::check_deletion(row, &Deletion { tenant, actor: stamp.actor, force, has_history }, &mut findings);

    // The entity's users come first, because `force` does not get past them.
    if let Some(data) = data {
        let has_rows = T::KIND == EntityKind::Schema
            && tenant.schemas.key_of(&row.id).is_some_and(|key| tenant.reference.contains_key(&key));
        if (options.has_history || has_rows) && !options.force {
            let noun = T::KIND.noun();
            findings.conflicts.add_at(
                "force",
                format!("deleting the {noun} would permanently remove {data}; keep it, or {FORCE_REMEDY}"),
            );
        }
    }

    Refusal::from_findings(findings.faults, Faults::new())?;
    findings.forbidden.map_or(Ok(findings.conflicts), |reason| Err(Refusal::Forbidden(reason)))
}

/// Names the data that entities of `kind` collect, for a message.
fn collected_data(kind: EntityKind) -> Option<&'static str> {
    use EntityKind::{Metric, Model, Schema};
    let names = [(Schema, "its rows"), (Metric, "its counts"), (Model, "any data that it has learned")];
    names.into_iter().find(|(owner, _)| *owner == kind).map(|(_, name)| name)
}

pub(crate) fn id_of(tenant: &TenantCatalog, entity: EntityRef) -> String {
    for_kind!(entity.kind, Body => {
        Body::table(tenant).get(entity.key()).map(|row| row.id.clone()).unwrap_or_default()
    })
}

/// Returns the kind, name and id of an entity, for a message.
pub(super) fn describe(tenant: &TenantCatalog, entity: EntityRef) -> String {
    let name = for_kind!(entity.kind, Body => Body::table(tenant).get(entity.key()).map(|row| row.body.name()));
    format!("the {} {:?} ({})", entity.kind.noun(), shown(name.unwrap_or_default()), id_of(tenant, entity))
}

/// Removes a row and everything derived from it.
fn remove<T: Authored>(tenant: &mut TenantCatalog, entity: EntityRef, changed: &mut Changed) {
    let key: T::Key = entity.key();
    let Some(row) = T::table(tenant).get(key).cloned() else { return };
    if T::KIND == EntityKind::Flow {
        retire_versions(tenant, entity.key());
    } else if T::KIND == EntityKind::Channel {
        tenant.note_rename(T::KIND, &row.id, row.body.name(), "");
    }
    tenant.note_last_category(&T::to_any(&row));

    tenant.remember(&row);
    tenant.index.bytes -= decoded_size(&row.body);
    tenant.index.bindings -= row.body.bindings();

    // While everything is still in place: references resolve.
    changed.effect.extend(T::touched(tenant, key, Some(&row.body), None));
    let references = row.body.references(tenant);
    T::reindex(tenant, key, Some(&row.body), None);
    T::update_dependents(tenant, key, Some(&row.body), None);
    tenant.index.repoint(entity, &references, &[]);

    T::table_mut(tenant).remove(key, row.body.name());
    changed.also.push((T::KIND, row.id.clone()));
}

/// Records the versions of a deleted flow in the history, and stops counting their bytes.
fn retire_versions(tenant: &mut TenantCatalog, flow: FlowKey) {
    // Put back in the opposite order.
    let versions: Vec<_> = tenant.flow_versions(flow).iter().rev().cloned().collect();
    tenant.index.bytes -= versions.iter().map(decoded_size).sum::<usize>();
    versions.into_iter().for_each(|version| tenant.history.replace(Replaced::Version(flow, version)));
}

/// Returns true if `user` applies only to the entities in `deleted`, and must be deleted with them.
fn is_only_about(tenant: &TenantCatalog, user: EntityRef, deleted: &BTreeSet<EntityRef>) -> bool {
    for_kind!(user.kind, Body => {
        Body::table(tenant).get(user.key()).is_some_and(|row| row.body.is_only_about(tenant, deleted))
    })
}

/// Rewrites `user` without its references to `deleted`.
fn unlink<T: Authored>(
    tenant: &mut TenantCatalog,
    user: EntityRef,
    deleted: &BTreeSet<EntityRef>,
    stamp: &Stamp<'_>,
    changed: &mut Changed,
) {
    let Some(row) = T::table(tenant).get(user.key()).cloned() else { return };
    let mut revised = stamp.revise(&row, row.body.clone());
    revised.body.unlink(tenant, deleted);
    put(tenant, revised, Some(&row.body), &mut changed.effect);
    changed.also.push((T::KIND, row.id.clone()));
}
