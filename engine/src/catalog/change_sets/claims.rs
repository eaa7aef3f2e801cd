//! The fields that a change set claims, and the conflicts that follow from them (docs/adr/0077).

use std::collections::BTreeSet;
use std::sync::Arc;

use super::approval::revokes;
use super::content::{FLOW_VERSION, Version};
use super::run::Run;
use super::{Change, ChangeSet, Content, Subject, Write};
use crate::catalog::kinds::{AnyEntity, EntityKind};
use crate::catalog::refusal::Refusal;
use crate::catalog::tables::index::EntityRef;
use crate::catalog::tenant::TenantCatalog;
use crate::collections::CollectByInsert;
use crate::model::Status;
use crate::value::{Members, Value};

/// The fields that decide what an entity's other fields mean. They are claimed together with any other field.
const GUARDS: [&str; 3] = ["ruleType", "modelType", "offerId"];

/// The fields that may change after a publication without being a conflict for its revert.
pub(super) const UNCOMPARED: [&str; 7] = [
    "formerNames",
    "emergencyExcluded",
    "trustClaimedIds",
    "tokenVersion",
    "requireApproval",
    "generation",
    FLOW_VERSION[0],
];

/// Returns a field of an object; null if there is none.
pub(super) fn field(object: &Value, name: &str) -> Value {
    object.as_map().and_then(|members| members.get(name)).cloned().unwrap_or_default()
}

/// Returns the names of the fields that either object has.
pub(super) fn field_names<'a>(old: &'a Value, new: &'a Value) -> BTreeSet<&'a Arc<str>> {
    old.as_map().into_iter().chain(new.as_map()).flat_map(Members::keys).collect_by_insert()
}

/// Returns true if writing `value` could undo an exclusion or a revocation.
fn may_lift(name: &str, value: &Value) -> bool {
    matches!(
        (name, value),
        ("emergencyExcluded", Value::Bool(false)) | ("trustClaimedIds", Value::Bool(true)) | ("tokenVersion", _)
    )
}

/// Returns the target of each field that the changes of `write` name or change. `old` and `new` are its subject's fields.
fn claims_of(content: &Content, write: &Write, old: &Value, new: &Value) -> Members {
    // A row is written whole, and its columns may have any name.
    if write.subject.row().is_some() {
        return field_names(old, new).into_iter().map(|name| (Arc::clone(name), field(new, name))).collect_by_insert();
    }

    let own: Vec<_> = write.changes.iter().filter_map(|place| content.change(*place)).collect();
    let is_claimed = |name: &str| {
        if new.is_null() {
            return !UNCOMPARED.contains(&name);
        }
        let is_named = own.iter().any(|change| change.names(name));
        ![FLOW_VERSION[0], "formerNames"].contains(&name)
            && (old.is_null() || is_named || field(old, name) != field(new, name))
    };

    let mut names = field_names(old, new);
    let has_claims = names.iter().any(|name| is_claimed(name));
    names.retain(|name| is_claimed(name) || has_claims && GUARDS.contains(&&***name));
    names.into_iter().map(|name| (Arc::clone(name), field(new, name))).collect_by_insert()
}

/// Returns the ids of an offer's active rules. Other subjects have none.
pub(super) fn active_rules(tenant: &TenantCatalog, subject: &Subject) -> BTreeSet<String> {
    let Subject::Entity(EntityKind::Offer, id) = subject else { return BTreeSet::new() };
    let Some(offer) = tenant.offers.key_of(id) else { return BTreeSet::new() };
    let users = tenant.index.users_of_kind(EntityRef::new(EntityKind::Offer, offer), EntityKind::Rule);
    let rules = users.filter_map(|user| tenant.rules.get(user.key()));
    rules.filter(|rule| rule.body.status == Status::Active).map(|rule| rule.id.clone()).collect_by_insert()
}

impl Change {
    /// Returns true if the change assigns the field `name`.
    fn names(&self, name: &str) -> bool {
        let is_sent = |name: &str| self.set.as_map().is_some_and(|patch| patch.contains_key(name));
        let publishes = self.publishes_flow();
        // An offer stores its `category` as `categoryId`.
        name != "category" && is_sent(name)
            || name == "categoryId" && is_sent("category")
            || publishes && [FLOW_VERSION[1], "status"].contains(&name)
    }

    /// Removes the safety switches that an update only repeats from `tenant`, as a copy of a whole entity does.
    /// After a later exclusion, they would be an attempt to lift it.
    pub(super) fn drop_repeated_switches(&mut self, tenant: &TenantCatalog, subject: &Subject) {
        if let Value::Map(patch) = &mut self.set
            && subject.row().is_none()
            && patch.keys().filter(|name| &***name != "id").count() > 1
            && patch.keys().any(|name| UNCOMPARED.contains(&&**name))
        {
            let stored = &Version::of(tenant, subject).fields();
            Arc::make_mut(patch).retain(|name, sent| {
                let current = field(stored, name);
                let is_repeated = *sent == current || sent.is_null() && current == Value::Bool(false);
                !(is_repeated && may_lift(name, &current))
            });
        }
    }
}

impl Content {
    /// Returns the target of each field that the changes of `write` name or change.
    pub(super) fn claims(&self, write: &Write) -> Members {
        claims_of(self, write, &write.old.fields(), &write.new.fields())
    }

    /// Returns the fields that this set's `write` and the write of an `other` set both assign.
    pub(super) fn shared_fields(&self, write: &Write, other: &Content) -> Vec<Arc<str>> {
        let theirs = other.write(&write.subject).map(|theirs| other.claims(theirs)).unwrap_or_default();
        let names = self.claims(write).into_keys();
        names.filter(|name| theirs.contains_key(name) && !GUARDS.contains(&&**name)).collect()
    }
}

impl ChangeSet {
    /// Returns the old and new values of a write for a review. Until the set is published, both also have the claimed
    /// fields that do not change today.
    pub fn reviewed(&self, write: &Write) -> [Value; 2] {
        let (before, after) = write.difference();
        let mut unchanged = if self.publication.is_none() { self.content.claims(write) } else { Members::new() };
        unchanged.retain(|name, _| field(&before, name) == field(&after, name) && !GUARDS.contains(&&**name));

        [before, after].map(|side| match side.as_map() {
            Some(members) => Value::map(members.clone().into_iter().chain(unchanged.clone())),
            None => Value::Null,
        })
    }

    /// Returns a claimed field of a saved write that conflicts with `live`, and that none of the `pending` sets claims.
    pub(super) fn overtaken_field(
        &self,
        live: &TenantCatalog,
        saved: &Write,
        pending: &[Arc<ChangeSet>],
    ) -> Option<Arc<str>> {
        let old = saved.old.fields();
        let current = Version::of(live, &saved.subject).fields();
        let mut claims = claims_of(&self.content, saved, &old, &saved.new.fields());
        if saved.only_revokes(&claims) {
            return None;
        }

        if saved.deletes_later_exclusion(&Version::of(live, &saved.subject)) {
            return Some("emergencyExcluded".into());
        }
        for earlier in pending {
            let theirs = earlier.content.write(&saved.subject).map(|write| earlier.content.claims(write));
            claims.retain(|name, _| theirs.as_ref().is_none_or(|theirs| !theirs.contains_key(name)));
        }

        claims.iter().zip(self.expected(live, saved, &old, &claims)).find_map(|((name, target), expected)| {
            let value = field(&current, name);
            (value != *target && value != expected || may_lift(name, target)).then(|| Arc::clone(name))
        })
    }

    /// Returns the value that each claimed field of a saved write must have, unless it has its target. That is its value
    /// in `old`, or the value with which an earlier scheduled set has replaced an accepted one.
    fn expected(&self, live: &TenantCatalog, saved: &Write, old: &Value, claims: &Members) -> Vec<Value> {
        let mut expected: Vec<_> = claims.keys().map(|name| field(old, name)).collect();
        for earlier in self.inherits.iter().filter_map(|id| live.change_set(id)?.content.write(&saved.subject)) {
            let (before, after) = earlier.difference();
            for ((name, target), expected) in claims.iter().zip(&mut expected) {
                let [replaced, new] = [&before, &after].map(|side| field(side, name));
                if replaced != new && (replaced == *expected || replaced == *target) {
                    *expected = new;
                }
            }
        }
        expected
    }
}

impl Write {
    /// Returns true if the write's `claims` are an exclusion or a revocation, and nothing else.
    pub(super) fn only_revokes(&self, claims: &Members) -> bool {
        !claims.is_empty() && claims.iter().all(|(name, target)| revokes(self.subject.kind(), name, target))
    }

    /// Returns true if the write deletes an offer whose `current` version is excluded, and was written after the save.
    /// That write may have repeated the exclusion.
    fn deletes_later_exclusion(&self, current: &Version) -> bool {
        let is_excluded = matches!(current, Version::Entity(AnyEntity::Offer(row), _) if row.body.emergency_excluded);
        self.is_deletion() && is_excluded && current.revision() != self.old.revision()
    }

    pub(super) fn conflicting(&self, reason: &str) -> Refusal {
        Refusal::conflict(format!(
            "{}: {reason}; save the set again or, to build on a scheduled set, create a follow-up set with `after`",
            self.describe()
        ))
    }
}

impl Run {
    /// Returns a conflict if the run of a saved `set` has left out one of its writes.
    pub(super) fn missing_write(&self, set: &ChangeSet) -> Option<Refusal> {
        if self.content.write_count() >= set.content.write_count() {
            return None;
        }
        let missing = set.content.writes().find(|saved| self.content.write(&saved.subject).is_none())?;
        Some(missing.conflicting("the change set would no longer write this entity"))
    }

    /// Returns a conflict if the `actual` write of this run is not the one that `set` was saved with.
    pub(super) fn conflict(&self, live: &TenantCatalog, set: &ChangeSet, actual: &Write) -> Option<Refusal> {
        match set.content.write(&actual.subject) {
            Some(saved) => self.deviation(live, set, saved, actual).map(|reason| saved.conflicting(&reason)),
            None => Some(actual.conflicting("the change set would now also write this entity")),
        }
    }

    fn deviation(&self, live: &TenantCatalog, set: &ChangeSet, saved: &Write, actual: &Write) -> Option<String> {
        let [saved_old, saved_new, old, new] = [&saved.old, &saved.new, &actual.old, &actual.new].map(Version::fields);
        if saved.deletes_later_exclusion(&actual.old) {
            return Some("an emergency exclusion comes first, and the deletion would discard it".to_owned());
        }

        let claims = claims_of(&set.content, saved, &saved_old, &saved_new);
        let is_edit = !saved.only_revokes(&claims);

        for ((name, target), expected) in claims.iter().zip(set.expected(live, saved, &saved_old, &claims)) {
            let current = field(&old, name);
            if is_edit && (saved.old.exists() || actual.old.exists()) && current != *target && current != expected {
                return Some(format!("another write changes its field {name} first"));
            }
            if field(&new, name) != *target {
                return Some(format!("its field {name} would not get the value that the change set was saved with"));
            }
            if may_lift(name, target) && saved.old.revision() != actual.old.revision() {
                return Some(format!("another write comes first, and setting {name} could undo that write"));
            }
        }

        let actual_claims = claims_of(&self.content, actual, &old, &new);
        if let Some(name) = actual_claims.keys().find(|name| !claims.contains_key(*name)) {
            return Some(format!("the change set would now also change its field {name}"));
        }
        let rules = active_rules(&self.copy, &saved.subject);
        let lost_rule = saved.rules.difference(&rules).next().filter(|_| is_edit)?;
        Some(format!("its rule {lost_rule} would no longer apply"))
    }
}
