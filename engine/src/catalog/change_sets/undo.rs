//! Derives the changes that revert a change set.

use bincode::{Decode, Encode};

use super::claims::{UNCOMPARED, field, field_names};
use super::content::{FLOW_VERSION, Version};
use super::run::{Run, Source};
use super::{Change, ChangeSet, Content, Subject, Write};
use crate::catalog::command::Actor;
use crate::catalog::entity::Authored;
use crate::catalog::kinds::{AnyEntity, EntityKind, for_kind};
use crate::catalog::refusal::{Refusal, start_of};
use crate::catalog::tenant::{Stored, TenantCatalog};
use crate::catalog::validate::common::scope;
use crate::catalog::validate::offer::fallback;
use crate::catalog::write::delete::id_of;
use crate::model::Status;
use crate::model::rule::Scope;
use crate::value::{Members, Value};

/// The way in which a revert takes a new entity out of use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(super) enum Removal {
    /// An entity that [collects data](Write::collects_data) is still treated as with `Pause`.
    Delete,
    /// The entity keeps its counts and opt-outs, and can be activated again.
    Pause,
}

/// The progress of deriving a set's inverse, from its last write to its first.
#[derive(Clone, Copy, Debug, PartialEq, Encode, Decode)]
pub(super) struct Inversion {
    removal: Removal,
    /// True if restored caps and metrics may restart their counts.
    restart: bool,
    /// The number of writes that have their inverse.
    done: u32,
}

impl Inversion {
    /// Returns a conflict if a deletion has reached an entity that somebody else has added since `set`.
    pub(super) fn conflict(self, set: &ChangeSet, actual: &Write) -> Option<Refusal> {
        let is_foreign = actual.changes.is_empty() && set.content.write(&actual.subject).is_none();
        (self.removal != Removal::Pause && is_foreign)
            .then(|| Refusal::conflict(format!("{}: depends on an entity of the change set", actual.describe())))
    }
}

impl Run {
    /// Starts the run that reverts `set` in `tenant`.
    pub(super) fn inverse(
        tenant: &TenantCatalog,
        set: &ChangeSet,
        removal: Removal,
        restart: bool,
        actor: Actor,
        publishes: bool,
    ) -> Run {
        Run::new(tenant, Source::Inverse(set.id.clone(), Inversion { removal, restart, done: 0 }), actor, publishes)
    }

    /// Returns the set that the run reverts, unless another set has reverted it. `origin` is as in [`Run::origin`].
    pub(super) fn reverted<'t>(&self, live: &'t TenantCatalog, origin: Option<&'t ChangeSet>) -> Option<&'t ChangeSet> {
        if matches!(self.source, Source::Inverse(..)) {
            return origin;
        }
        let set: &ChangeSet = live.change_set(origin?.reverts.as_ref()?)?;
        set.reverted_by.is_none().then_some(set)
    }

    /// Returns true if the changes are a set's inverse. An edit turns a saved inverse into an ordinary set.
    pub(super) fn is_revert(&self, live: &TenantCatalog) -> bool {
        matches!(self.source, Source::Inverse(..)) || self.reverted(live, self.origin(live)).is_some()
    }

    /// Starts again if the run could not delete all new entities, to pause them instead. Returns true if it has.
    pub(super) fn restart_with_pauses(&mut self) -> bool {
        let Source::Inverse(id, Inversion { removal: Removal::Delete, restart, .. }) = &self.source else {
            return false;
        };
        let source = Source::Inverse(id.clone(), Inversion { removal: Removal::Pause, restart: *restart, done: 0 });
        let work = self.work;
        *self = Run::new(&self.base, source, self.actor.clone(), self.publishes);
        self.work = work;
        true
    }

    /// Adds the changes that revert the next write of `origin`. Returns false if the run has none to derive.
    ///
    /// # Errors
    /// A conflict if the subject has changed since.
    pub(super) fn invert_next(&mut self, origin: Option<&ChangeSet>) -> Result<bool, Refusal> {
        let (Source::Inverse(_, inversion), Some(set)) = (&mut self.source, origin) else { return Ok(false) };
        let place = set.content.write_count().checked_sub(inversion.done + 1);
        let Some(write) = place.and_then(|place| set.content.writes.get(place)) else {
            return if self.total > 0 { Ok(false) } else { Err(nothing_to_revert(set)) };
        };
        inversion.done += 1;

        for mut change in write.inverse(&self.base, set, inversion.removal)? {
            if inversion.restart {
                change.allow_restart();
            }
            self.content.push_change((&change).into());
            self.total += 1;
        }
        self.work += write.subject.work() / 2 + crate::codec::encoded_len(write);
        Ok(true)
    }
}

impl ChangeSet {
    fn has_creation(&self) -> bool {
        self.summary.values().any(|counts| counts.created > 0)
    }

    /// Returns true if the set has created an entity that customers can see or opt out of.
    pub(super) fn may_gain_history(&self) -> bool {
        let kinds = [EntityKind::Channel, EntityKind::Category, EntityKind::Offer];
        let mut writes = kinds.into_iter().flat_map(|kind| self.content.writes_of(kind));
        let is_inactive_offer = |version: &Version| matches!(version, Version::Entity(AnyEntity::Offer(row), _) if row.body.status != Status::Active);
        self.has_creation() && writes.any(|write| write.is_creation() && !is_inactive_offer(&write.new))
    }
}

pub(super) fn nothing_to_revert(set: &ChangeSet) -> Refusal {
    Refusal::conflict(if set.has_creation() {
        "the change set has nothing to revert, because its new entities are deleted, inactive or still needed; \
         delete any that remain in a separate change"
    } else if set.has_change {
        "the change set has nothing to revert, because a revert never lifts an exclusion or a revocation; \
         lift it in a separate change"
    } else {
        "the change set only sets values that are already in place, so it has nothing to revert"
    })
}

/// Returns true if the list `old` has an item that the list `new` lacks.
fn has_lost_items(old: &Value, new: &Value) -> bool {
    let kept = new.as_list().unwrap_or_default();
    old.as_list().unwrap_or_default().iter().any(|item| !kept.contains(item))
}

/// Returns the patches that restore the settings. Entities and settings refer to each other, so a first patch releases
/// the entities that are to go, and adds the outcomes that returning entities need.
fn settings_patches(mut patch: Members, after: &Members, keeps_entities: bool) -> [Members; 2] {
    let mut first = Members::new();
    for (name, empty) in [("defaultFlowKey", Value::Null), ("trainingData", Value::Null), ("routes", Value::list([]))] {
        if patch.contains_key(name) {
            first.insert(name.into(), empty);
        }
    }

    if let Some(old) = patch.get("outcomes").and_then(Value::as_list) {
        let current = after.get("outcomes").and_then(Value::as_list).unwrap_or_default();
        let added = current.iter().filter(|new| old.iter().all(|known| field(known, "key") != field(new, "key")));
        first.insert("outcomes".into(), Value::list(old.iter().chain(added).cloned()));
    }

    // Paused entities may still count the added outcomes.
    patch.retain(|name, value| first.get(name) != Some(&*value) && (!keeps_entities || &**name != "outcomes"));
    [first, patch]
}

impl Write {
    /// Returns the changes that revert this write of `set`, which must have no [obstacle](Write::obstacle).
    fn inverse(&self, tenant: &TenantCatalog, set: &ChangeSet, removal: Removal) -> Result<Vec<Change>, Refusal> {
        let current = Version::of(tenant, &self.subject);
        if !self.old.exists() && !current.exists() {
            return Ok(Vec::new());
        }
        if let Some(inverse) = self.data_inverse(&current) {
            return inverse;
        }
        if !current.has_same_fields(&self.new) {
            let [now, published] = [&current, &self.new].map(Version::fields);
            let differs = |name: &str| !UNCOMPARED.contains(&name) && field(&now, name) != field(&published, name);
            if field_names(&now, &published).into_iter().any(|name| differs(name)) {
                return Err(Refusal::conflict(format!(
                    "{}: was changed or deleted after the change set was published; \
                     revert that change first, or create a new change set",
                    self.describe()
                )));
            }
        }

        if !self.old.exists() {
            return Ok(Vec::from_iter(self.remove(removal, tenant, &set.content)));
        }

        let mut changes = match self.difference() {
            (Value::Map(before), Value::Map(after)) => {
                self.restore(&before, &after, removal == Removal::Pause && set.has_creation())
            }
            (before, _) => self.recreate(before),
        };

        let name = self.old.name();
        let returning_id = self.subject.kind_and_id().1.filter(|id| self.is_deletion() && *id != name);
        changes.extend(self.free_name(name, removal, tenant, &set.content));
        changes.extend(returning_id.and_then(|id| self.free_name(id, removal, tenant, &set.content)));
        Ok(changes)
    }

    /// Returns the changes that give the updated fields their old values. `keeps_entities` is true if the revert leaves
    /// new entities in the catalog.
    fn restore(&self, before: &Members, after: &Members, keeps_entities: bool) -> Vec<Change> {
        if let Version::Entity(flow, Some(version)) = &self.old
            && before.contains_key(FLOW_VERSION[0])
        {
            return self.republish(flow, &version.source);
        }

        // A policy's config is replaced if its type changes.
        let kind = self.subject.kind().filter(|_| !before.contains_key("ruleType"));
        let merged = kind.map(EntityKind::merged_members).unwrap_or_default();

        let mut patch = Members::new();
        for name in before.keys().chain(after.keys()).filter(|name| !FLOW_VERSION.contains(&&***name)) {
            let [old, new] = [before, after].map(|members| members.get(name).cloned().unwrap_or_default());
            let value = match (&**name, old) {
                // A write only adds former names, so this frees none.
                ("formerNames", old) if has_lost_items(&old, &new) => old,
                ("emergencyExcluded", Value::Bool(false))
                | ("trustClaimedIds", Value::Bool(true))
                | ("tokenVersion" | "formerNames" | "requireApproval", _) => continue,
                // An offer that has been live cannot be a draft again, nor can a published flow.
                ("status", old) if old.as_text() == Some(Status::Draft.as_str()) => {
                    Value::text(Status::Paused.as_str())
                }
                (name, old) if merged.contains(&name) => new.patch_to(&old),
                (_, old) => old,
            };
            patch.insert(name.clone(), value);
        }

        let update = |patch: Members| {
            (!patch.is_empty()).then(|| Change { set: Value::map(patch), ..Change::of(&self.subject) })
        };
        if self.subject == Subject::Settings {
            return settings_patches(patch, after, keeps_entities).into_iter().filter_map(update).collect();
        }
        Vec::from_iter(update(patch))
    }

    /// Returns the changes that create a deleted entity again, with its old id and `fields`.
    fn recreate(&self, fields: Value) -> Vec<Change> {
        if let Version::Entity(flow, Some(version)) = &self.old {
            return self.republish(flow, &version.source);
        }

        vec![Change { create: true, set: fields, ..Change::of(&self.subject) }]
    }

    /// Returns the changes that publish `config`, and then restore the draft and status of `flow`.
    /// A rollback would need the version's number, which does not survive a deletion.
    fn republish(&self, flow: &AnyEntity, config: &Value) -> Vec<Change> {
        let fields = flow.fields();
        // An archived flow may have lost its models, so it must not be active in between.
        if field(&fields, "status").as_text() == Some(Status::Archived.as_str()) {
            let config = config.clone();
            return vec![Change { create: self.is_deletion(), set: fields, config, ..Change::of(&self.subject) }];
        }

        let draft = Value::map([
            ("key", field(&fields, "key")),
            ("name", field(&fields, "name")),
            ("draftConfig", config.clone()),
        ]);
        vec![
            Change { create: self.is_deletion(), set: draft, publish: true, ..Change::of(&self.subject) },
            Change { set: fields, ..Change::of(&self.subject) },
        ]
    }

    /// Returns the change that makes another entity of the set give up `name`, which returns as a name or an id.
    fn free_name(&self, name: &str, removal: Removal, tenant: &TenantCatalog, writes: &Content) -> Option<Change> {
        // Requests ask for a channel by name, so a rename would bypass its opt-outs.
        let kind = self.subject.kind().filter(|kind| *kind != EntityKind::Channel && name != self.new.name())?;
        let id = for_kind!(kind, Body => {
            Body::table(tenant).by_name(name).filter(|_| Body::UNIQUE_NAME).map(|row| &row.id)
        })?;
        let holder = writes.write(&Subject::Entity(kind, id.clone()))?;
        let is_excluded =
            field(&Version::of(tenant, &holder.subject).fields(), "emergencyExcluded") == Value::Bool(true);

        let other_name = match (holder.is_creation(), is_excluded) {
            (true, false) if removal == Removal::Pause => format!("{} ({id})", start_of(name).trim_end()),
            // If the holder was reverted first, it has reserved the name. Another write ends that reservation.
            (false, true) => holder.old.name().to_owned(),
            // A new, excluded offer keeps the name, because the offer that it has replaced may have the same defect.
            _ => return None,
        };
        Some(Change { set: Value::map([("name", Value::text(other_name))]), ..Change::of(&holder.subject) })
    }

    /// Returns the change that takes a new entity out of use; `None` if it needs none. `writes` are those of its set.
    fn remove(&self, removal: Removal, tenant: &TenantCatalog, writes: &Content) -> Option<Change> {
        if removal == Removal::Delete && !self.collects_data() {
            return Some(Change { delete: true, ..Change::of(&self.subject) });
        }
        let is_active = field(&self.new.fields(), "status").as_text() == Some(Status::Active.as_str());
        let set = Value::map([("status", Value::text(Status::Paused.as_str()))]);
        let stays_active = self.is_part_of_new_offers(tenant, writes) || self.is_needed_fallback(tenant, writes);
        (is_active && !stays_active).then(|| Change { set, ..Change::of(&self.subject) })
    }

    /// Returns true for a fallback offer or creative that an activity needs after the revert. Even a paused one does.
    fn is_needed_fallback(&self, tenant: &TenantCatalog, writes: &Content) -> bool {
        let write_of = |id: &str| writes.write(&Subject::Entity(EntityKind::Activity, id.to_owned()));
        let activities = |offer: &str| {
            tenant.offers.key_of(offer).into_iter().flat_map(move |key| fallback::activities_of(tenant, key))
        };

        if let Version::Entity(AnyEntity::Offer(offer), _) = &self.new {
            return activities(&offer.id).any(|(id, _)| write_of(id).is_none_or(Write::is_creation));
        }
        let Version::Entity(AnyEntity::Creative(creative), _) = &self.new else { return false };
        activities(&creative.body.offer_id.0).any(|(id, activity)| {
            let fits = creative.body.placement_id.as_ref().is_none_or(|own| *own == activity.placement_id);
            fits && write_of(id).is_some_and(Write::is_creation)
        })
    }

    /// Returns true for a creative, rule or policy that concerns only offers that `writes` create. It stays active, so
    /// that an offer is complete when somebody activates it again.
    fn is_part_of_new_offers(&self, tenant: &TenantCatalog, writes: &Content) -> bool {
        use EntityKind::{Creative, Policy, Rule};
        let Subject::Entity(kind, id) = &self.subject else { return false };
        let is_new =
            |kind, id: &str| writes.write(&Subject::Entity(kind, id.to_owned())).is_some_and(Write::is_creation);

        #[expect(clippy::wildcard_enum_match_arm, reason = "the other kinds belong to no offer")]
        let scopes = match kind {
            Creative => {
                return tenant.creatives().by_id(id).is_some_and(|row| is_new(EntityKind::Offer, &row.body.offer_id.0));
            }
            Rule => tenant.rules().by_id(id).map(|row| row.body.all_scopes()),
            Policy => tenant.policies().by_id(id).map(|row| row.body.all_scopes()),
            _ => None,
        };

        let is_of_new_offers = |scope: &Scope| {
            let target = scope::target(tenant, scope)
                .filter(|target| !matches!(target.kind, EntityKind::Channel | EntityKind::Placement));
            target.is_some_and(|target| is_new(target.kind, &id_of(tenant, target)))
        };
        scopes.is_some_and(|scopes| scopes.iter().all(is_of_new_offers))
    }
}
