//! Warns about entities that leave a category, an offer or a channel, whose opt-outs then no longer cover them.
//!
//! The warnings ignore statuses, because a draft can go live at any time.

use std::collections::{BTreeMap, BTreeSet};

use super::consent::Edit;
use super::content::Version;
use super::{ChangeSet, Subject, Write};
use crate::catalog::kinds::{AnyEntity, EntityKind};
use crate::catalog::tenant::TenantCatalog;
use crate::model::Ref;

/// Maximum number of categories, of offers and of channels that get a warning of their own.
const SCOPES_LISTED_MAX: usize = 100;

/// The kinds whose entities fall under the opt-outs of another entity.
const MOVABLE: [EntityKind; 5] =
    [EntityKind::Offer, EntityKind::Creative, EntityKind::Placement, EntityKind::Activity, EntityKind::Site];

/// A category, offer or channel whose opt-outs cover another entity.
#[derive(Clone, Copy, PartialEq)]
struct Scope<'a> {
    kind: EntityKind,
    id: &'a str,
    /// The field of the covered entity that leads to the scope.
    field: &'static str,
}

impl Scope<'_> {
    fn subject(&self) -> Subject {
        Subject::Entity(self.kind, self.id.to_owned())
    }
}

/// The entities of one kind that leave one scope.
struct Leavers<'a> {
    count: usize,
    first: &'a str,
}

/// The entities that leave, by the kind of the scope, then by its id, then by their own kind.
#[derive(Default)]
struct Moves<'a>(BTreeMap<EntityKind, BTreeMap<&'a str, BTreeMap<EntityKind, Leavers<'a>>>>);

impl<'a> Moves<'a> {
    fn add(&mut self, scope: Scope<'a>, leaver: &'a Version) {
        let Version::Entity(entity, _) = leaver else { return };
        let by_kind = self.0.entry(scope.kind).or_default().entry(scope.id).or_default();
        by_kind.entry(entity.kind()).or_insert(Leavers { count: 0, first: entity.name() }).count += 1;
    }

    /// Returns one warning for each scope. `tenant` has the names of the scopes, and `condition` follows the cause.
    fn warnings(&self, tenant: &TenantCatalog, condition: &str) -> Vec<String> {
        let mut warnings = Vec::new();
        for (kind, scopes) in &self.0 {
            let noun = kind.noun();
            for (id, leavers) in scopes.iter().take(SCOPES_LISTED_MAX) {
                let scope = Version::of(tenant, &Subject::Entity(*kind, (*id).to_owned()));
                let name = if scope.exists() { scope.name() } else { *id };
                let lost: Vec<_> = leavers.iter().map(|(kind, leavers)| leavers.describe(*kind)).collect();
                warnings.push(format!(
                    "customers who opted out of the {noun} {name:?} CAN BE CONTACTED AGAIN, because it loses {}{condition}; \
                     undo the move, or import opt-outs that still apply after it",
                    lost.join(" and ")
                ));
            }

            if scopes.len() > SCOPES_LISTED_MAX {
                let more = scopes.len() - SCOPES_LISTED_MAX;
                warnings.push(format!(
                    "customers who opted out of other {} ({more} more) CAN BE CONTACTED AGAIN for the same reason; \
                     check the effects of the change set",
                    kind.as_str()
                ));
            }
        }
        warnings
    }
}

impl Leavers<'_> {
    fn describe(&self, kind: EntityKind) -> String {
        let first = self.first;
        match self.count {
            1 => format!("1 {} ({first:?})", kind.noun()),
            count => format!("{count} {} (such as {first:?})", kind.as_str()),
        }
    }
}

/// Returns the scopes that cover a version of an entity in `tenant`.
fn scopes_of<'a>(tenant: &'a TenantCatalog, version: &'a Version) -> Vec<Scope<'a>> {
    let Version::Entity(entity, _) = version else { return Vec::new() };
    let scope = |kind, id: &'a Ref, field| Scope { kind, id: &id.0, field };

    if let AnyEntity::Offer(row) = entity {
        Vec::from_iter(row.body.category_id.as_ref().map(|id| scope(EntityKind::Category, id, "categoryId")))
    } else if let AnyEntity::Creative(row) = entity {
        let offer = scope(EntityKind::Offer, &row.body.offer_id, "offerId");
        vec![offer, scope(EntityKind::Channel, &row.body.channel_id, "channelId")]
    } else if let AnyEntity::Placement(row) = entity {
        vec![scope(EntityKind::Channel, &row.body.channel_id, "channelId")]
    } else if let AnyEntity::Activity(row) = entity {
        let placement = tenant.placements().by_id(&row.body.placement_id.0);
        Vec::from_iter(placement.map(|row| scope(EntityKind::Channel, &row.body.channel_id, "placementId")))
    } else if let AnyEntity::Site(row) = entity {
        let activities = row.body.slots.iter().filter_map(|slot| tenant.activities().by_id(&slot.activity_id.0));
        let placements = activities.filter_map(|row| tenant.placements().by_id(&row.body.placement_id.0));
        let channels: BTreeSet<&str> = placements.map(|row| row.body.channel_id.0.as_str()).collect();
        channels.into_iter().map(|id| Scope { kind: EntityKind::Channel, id, field: "slots" }).collect()
    } else {
        Vec::new()
    }
}

/// Returns the scope that `new` takes over from the past: the category in which an offer was deleted, or the channel on
/// which the new key or name of a placement or an activity was last used. Returns `None` if `new` is still in that scope.
fn former_scope<'a>(after: &'a TenantCatalog, old: &Version, new: &'a Version) -> Option<Scope<'a>> {
    let Version::Entity(heir, _) = new else { return None };
    if let AnyEntity::Offer(row) = heir {
        let current = row.body.category_id.as_ref().map(|id| id.0.as_str());
        let former = if old.exists() { None } else { after.former_category(&row.id) };
        let id = former.filter(|former| Some(*former) != current)?;
        return Some(Scope { kind: EntityKind::Category, id, field: "categoryId" });
    }

    let old = if let Version::Entity(old, _) = old { Some(old) } else { None };
    let mut channels = heir.request_names_unlike(old).filter_map(|name| after.former_channel(heir.kind(), name));
    let id = channels.find(|former| Some(*former) != after.channel_of_slot(heir))?;
    Some(Scope { kind: EntityKind::Channel, id, field: "key" })
}

/// Returns the warnings about the scopes that `edits` leave. The deletion of a scope has its own check for opt-outs.
pub(super) fn warnings_of(before: &TenantCatalog, after: &TenantCatalog, edits: &[Edit<'_>]) -> Vec<String> {
    let mut moves = Moves::default();
    for &(_, old, new) in edits.iter().filter(|(_, _, new)| new.exists()) {
        let current = scopes_of(after, new);
        let mut left = scopes_of(before, old);
        left.retain(|scope| !current.contains(scope) && after.has_id(scope.kind, scope.id));

        let former = former_scope(after, old, new).filter(|scope| left.iter().all(|other| other.id != scope.id));
        left.into_iter().for_each(|scope| moves.add(scope, old));
        former.into_iter().for_each(|scope| moves.add(scope, new));
    }
    moves.warnings(after, "")
}

impl TenantCatalog {
    /// Returns the warnings about scopes that the entities of an unpublished `set` leave, because an earlier scheduled
    /// set puts them there first. O(writes of `set` · those sets · log writes).
    pub(super) fn scheduled_move_warnings(&self, set: &ChangeSet) -> Vec<String> {
        let ids = self.schedule.iter().map(|(_, id)| id).take_while(|id| **id != set.id);
        let earlier: Vec<_> = set.inherits.iter().chain(ids).filter_map(|id| self.change_set(id)).collect();
        if earlier.is_empty() {
            return Vec::new();
        }

        let assigns = |set: &ChangeSet, write: &Write, field: &str| set.content.claims(write).contains_key(field);
        let writes = MOVABLE.into_iter().flat_map(|kind| set.content.writes_of(kind));
        let mut moves = Moves::default();

        for ours in writes.filter(|write| write.new.exists()) {
            // The set was saved with warnings about the scopes of its old version.
            let mut known = [&ours.old, &ours.new].map(|version| scopes_of(self, version)).concat();
            for other in &earlier {
                let Some(theirs) = other.content.write(&ours.subject) else { continue };
                for scope in scopes_of(self, &theirs.new) {
                    let is_deleted = || set.content.write(&scope.subject()).is_some_and(Write::is_deletion);
                    let is_shared = || assigns(set, ours, scope.field) && assigns(other, theirs, scope.field);
                    if !known.contains(&scope) && is_shared() && !is_deleted() {
                        known.push(scope);
                        moves.add(scope, &ours.new);
                    }
                }
            }
        }
        moves.warnings(self, " after the earlier scheduled sets")
    }
}
