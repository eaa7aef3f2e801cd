//! Derives the changes that revert a change set.

use super::run::{FLOW_VERSION, Runner, State};
use super::{Change, Subject, Write};
use crate::catalog::kinds::{EntityKind, for_kind};
use crate::catalog::refusal::Refusal;
use crate::catalog::tenant::{Stored, TenantCatalog};
use crate::catalog::validate::common::scope;
use crate::catalog::write::delete::id_of;
use crate::keys::Revision;
use crate::model::Status;
use crate::model::rule::Scope;
use crate::value::{Members, Value};

/// The kinds whose deleted entities a revert creates again. No count, budget or opt-out is tied to their ids.
const RECREATED_KINDS: [EntityKind; 6] = [
    EntityKind::Creative,
    EntityKind::Collection,
    EntityKind::Activity,
    EntityKind::Rule,
    EntityKind::Policy,
    EntityKind::Guardrail,
];

/// Separates the old id of a recreated entity from the revision that has recreated it.
const RECREATED_MARK: &str = "_restored";

/// The way in which a revert takes a new entity out of use.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Removal {
    Delete,
    /// The entity keeps its counts and opt-outs, and can be activated again.
    Pause,
}

impl Runner<'_> {
    /// Returns valid changes that revert `writes` in `tenant`. New entities are paused if they cannot all be deleted.
    ///
    /// # Errors
    /// A conflict if a subject has changed since, or if the writes cannot be reverted without loss.
    pub(super) fn undo(
        &self,
        tenant: &TenantCatalog,
        writes: &[Write],
        removal: Removal,
    ) -> Result<Vec<Change>, Refusal> {
        let mut changes = Vec::new();
        let writes: &[Write] = &writes.iter().map(|write| write.following_recreation(tenant)).collect::<Vec<_>>();
        for write in writes.iter().rev() {
            let state = State::of(tenant, &write.subject);
            if write.before.is_null() && state.revision.is_none() {
                continue;
            }
            if state.digest() != write.result {
                return Err(Refusal::conflict(format!(
                    "{}: was changed or deleted after the change set was published; \
                     revert that change first, or create a new change set",
                    write.describe()
                )));
            }

            match (&write.before, &write.after) {
                (Value::Map(before), Value::Map(after)) => changes.extend(write.restore(before, after)?),
                (Value::Map(_), _) => changes.push(write.recreate(self.stamp.revision)?),
                (_, Value::Map(_)) => changes.extend(write.remove(removal, tenant, writes)),
                _ => {}
            }
        }

        if writes.iter().all(|write| write.before == write.after) {
            return Err(Refusal::conflict(
                "the change set only sets values that are already in place, so it has nothing to revert",
            ));
        }
        if changes.is_empty() {
            return Err(Refusal::conflict(
                "the change set has nothing to revert, because a revert never lifts an exclusion or a revocation; \
                 lift it in a separate change",
            ));
        }

        let is_ours =
            |write: &Write| write.before.is_null() || writes.iter().any(|published| published.subject == write.subject);
        match self.run(tenant, &changes, None) {
            // A deletion has reached an entity that somebody else has added since.
            Ok(run) if removal == Removal::Delete && !run.writes.iter().all(is_ours) => {
                self.undo(tenant, writes, Removal::Pause)
            }
            Ok(run) => Ok(run.changes),
            Err(_) if removal == Removal::Delete => self.undo(tenant, writes, Removal::Pause),
            Err(failure) => Err(failure.of_stored()),
        }
    }
}

impl Write {
    /// Returns this write for the entity's new id, if another set has deleted the entity and was reverted.
    fn following_recreation(&self, tenant: &TenantCatalog) -> Write {
        let Subject::Entity(kind, id) = &self.subject else { return self.clone() };
        if tenant.has_id(*kind, id) || !RECREATED_KINDS.contains(kind) {
            return self.clone();
        }
        let successor = for_kind!(*kind, Body => Body::table(tenant).id_with_prefix(format!("{id}{RECREATED_MARK}")));
        let id = successor.unwrap_or(id).clone();
        Write { subject: Subject::Entity(*kind, id), ..self.clone() }
    }

    /// Returns the changes that give the updated fields their old values.
    fn restore(&self, before: &Members, after: &Members) -> Result<Vec<Change>, Refusal> {
        let kind = if let Subject::Entity(kind, _) = self.subject { Some(kind) } else { None };
        if kind == Some(EntityKind::Metric) && before.contains_key("generation") {
            return Err(Refusal::conflict(format!(
                "{}: the change reset the metric, and its earlier counts are gone; \
                 use a new change set to restore only its definition",
                self.describe()
            )));
        }
        if self.drops_count {
            return Err(Refusal::conflict(format!(
                "{}: restoring a removed cap would restart its count at 0; \
                 to accept that, add the cap in a new change set",
                self.describe()
            )));
        }

        let mut patch = Members::new();
        for name in before.keys().chain(after.keys()).filter(|name| !FLOW_VERSION.contains(&&***name)) {
            let [old, new] = [before, after].map(|members| members.get(name).cloned().unwrap_or_default());
            let value = match (&**name, old) {
                ("emergencyExcluded", Value::Bool(false))
                | ("trustClaimedIds", Value::Bool(true))
                | ("tokenVersion", _) => continue,
                // An offer that has been live cannot be a draft again, nor can a published flow.
                ("status", old) if old.as_text() == Some(Status::Draft.as_str()) => {
                    Value::text(Status::Paused.as_str())
                }
                (name, old) if kind.is_some_and(|kind| kind.merged_members().contains(&name)) => new.patch_to(&old),
                (_, old) => old,
            };
            patch.insert(name.clone(), value);
        }

        let version = before.get(FLOW_VERSION[0]).and_then(Value::as_number).map(|number| number as u32);
        let roll_back = version.map(|version| Change { version: Some(version), ..Change::of(&self.subject) });
        let update = (!patch.is_empty()).then(|| Change { set: Value::map(patch), ..Change::of(&self.subject) });
        // A rollback activates the flow, so the update comes second.
        Ok(roll_back.into_iter().chain(update).collect())
    }

    /// Returns the change that creates a deleted entity again. Ids are never used twice, so it gets a new one.
    fn recreate(&self, revision: Revision) -> Result<Change, Refusal> {
        match &self.subject {
            Subject::Entity(kind, id) if RECREATED_KINDS.contains(kind) => {
                let subject = Subject::Entity(*kind, format!("{id}{RECREATED_MARK}{revision}"));
                Ok(Change { create: true, set: self.before.clone(), ..Change::of(&subject) })
            }
            Subject::Entity(..) | Subject::Settings => Err(Refusal::conflict(format!(
                "{}: its deletion cannot be undone; create it again if you need it",
                self.describe()
            ))),
        }
    }

    /// Returns the change that takes a new entity out of use; `None` if it needs none. `writes` are those of its set.
    fn remove(&self, removal: Removal, tenant: &TenantCatalog, writes: &[Write]) -> Option<Change> {
        if removal == Removal::Delete {
            return Some(Change { delete: true, ..Change::of(&self.subject) });
        }
        let is_active = self.after.as_map()?.get("status")?.as_text() == Some(Status::Active.as_str());
        let set = Value::map([("status", Value::text(Status::Paused.as_str()))]);
        (is_active && !self.is_part_of_new_offers(tenant, writes)).then(|| Change { set, ..Change::of(&self.subject) })
    }

    /// Returns true for a creative, rule or policy that concerns only offers that `writes` create. It stays active, so
    /// that an offer is complete when somebody activates it again.
    fn is_part_of_new_offers(&self, tenant: &TenantCatalog, writes: &[Write]) -> bool {
        use EntityKind::{Creative, Policy, Rule};
        let Subject::Entity(kind, id) = &self.subject else { return false };
        let is_new = |kind, id: &str| {
            writes.iter().any(|write| write.before.is_null() && write.subject == Subject::Entity(kind, id.to_owned()))
        };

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
