//! The fields that a change set claims, and the conflicts that follow from them (docs/adr/0077).

use std::collections::BTreeSet;
use std::sync::Arc;

use super::approval::revokes;
use super::run::{FLOW_VERSION, State, UNCOMPARED, digest};
use super::{Change, Subject, Write};
use crate::catalog::kinds::EntityKind;
use crate::catalog::tables::index::EntityRef;
use crate::catalog::tenant::TenantCatalog;
use crate::collections::CollectByInsert;
use crate::model::Status;
use crate::value::{Members, Value};

/// The fields that decide what an entity's other fields mean. They are claimed together with any other field.
const GUARDS: [&str; 3] = ["ruleType", "modelType", "offerId"];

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

/// Returns the target of each field of `subject` that `changes` name or change.
pub(super) fn claims_of(subject: &Subject, changes: &[Change], old: &Value, new: &Value) -> Members {
    let (kind, id) = subject.kind_and_id();
    let own: Vec<_> = changes.iter().filter(|change| change.kind == kind && change.id.as_deref() == id).collect();
    let is_claimed = |name: &str| {
        if new.is_null() {
            return !UNCOMPARED.contains(&name);
        }
        let is_named = own.iter().any(|change| change.names(name));
        name != FLOW_VERSION[0] && (old.is_null() || is_named || field(old, name) != field(new, name))
    };

    let mut names = field_names(old, new);
    let has_claims = names.iter().any(|name| is_claimed(name));
    names.retain(|name| is_claimed(name) || has_claims && GUARDS.contains(&&***name));
    names.into_iter().map(|name| (Arc::clone(name), field(new, name))).collect_by_insert()
}

/// Returns the ids of an offer's active rules. Other subjects have none.
fn active_rules(tenant: &TenantCatalog, subject: &Subject) -> BTreeSet<String> {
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
        let publishes = self.publish || self.version.is_some();
        // An offer stores its `category` as `categoryId`.
        name != "category" && is_sent(name)
            || name == "categoryId" && is_sent("category")
            || publishes && [FLOW_VERSION[1], "status"].contains(&name)
    }

    /// Removes the safety switches that an update only repeats from `stored`, as a copy of a whole entity does.
    /// After a later exclusion, they would be an attempt to lift it.
    pub(super) fn drop_repeated_switches(&mut self, stored: &Value) {
        if let Value::Map(patch) = &mut self.set
            && patch.keys().filter(|name| &***name != "id").count() > 1
        {
            Arc::make_mut(patch).retain(|name, sent| {
                let current = field(stored, name);
                let is_repeated = *sent == current || sent.is_null() && current == Value::Bool(false);
                !(is_repeated && may_lift(name, &current))
            });
        }
    }
}

impl Write {
    /// Returns `before` and `after` for a review. Both also have the claimed fields that do not change today.
    pub fn reviewed(&self) -> [Value; 2] {
        let mut unchanged = self.claims.clone();
        unchanged.retain(|name, _| field(&self.before, name) == field(&self.after, name) && !GUARDS.contains(&&**name));

        [&self.before, &self.after].map(|side| match side.as_map() {
            Some(members) => Value::map(members.clone().into_iter().chain(unchanged.clone())),
            None => Value::Null,
        })
    }

    /// Returns the fields that both writes assign.
    pub(super) fn shared_fields(&self, other: &Write) -> Vec<&str> {
        let names = self.claims.keys().map(|name| &**name);
        names.filter(|name| other.claims.contains_key(*name) && !GUARDS.contains(name)).collect()
    }

    /// Returns true if the write claims an exclusion or a revocation, and nothing else.
    pub(super) fn only_revokes(&self) -> bool {
        !self.claims.is_empty() && self.claims.iter().all(|(name, target)| revokes(self.subject.kind(), name, target))
    }

    /// Records the values and rules that the write relies on, from the catalogs `before` and `after` its set.
    pub(super) fn record_expectations(&mut self, before: &TenantCatalog, after: &TenantCatalog) {
        if self.only_revokes() {
            return;
        }
        self.rules = active_rules(after, &self.subject);
        if self.base.is_some() {
            let old = State::of(before, &self.subject).members;
            let digests = self.claims.keys().map(|name| (Arc::clone(name), digest(&field(&old, name))));
            self.expected = digests.collect_by_insert();
        }
    }

    /// Returns the reason why `actual`, from a run between the catalogs `before` and `after`, is not this saved write.
    pub(super) fn conflict(&self, actual: &Write, before: &TenantCatalog, after: &TenantCatalog) -> Option<String> {
        let old = State::of(before, &self.subject).members;
        let new = State::of(after, &self.subject).members;

        for (name, target) in &self.claims {
            let current = field(&old, name);
            if current != *target && self.expected.get(name).is_some_and(|expected| *expected != digest(&current)) {
                return Some(format!("another write changes its field {name} first"));
            }
            if field(&new, name) != *target {
                return Some(format!("its field {name} would not get the value that the change set was saved with"));
            }
            if may_lift(name, target) && self.base != actual.base {
                return Some(format!("another write comes first, and setting {name} could undo that write"));
            }
        }

        if let Some(name) = actual.claims.keys().find(|name| !self.claims.contains_key(*name)) {
            return Some(format!("the change set would now also change its field {name}"));
        }
        let rules = active_rules(after, &self.subject);
        if let Some(rule) = self.rules.difference(&rules).next() {
            return Some(format!("its rule {rule} would no longer apply"));
        }
        (self.new_caps != actual.new_caps || self.drops_count != actual.drops_count)
            .then(|| "the change set would now restart or drop different cap counts".to_owned())
    }
}
