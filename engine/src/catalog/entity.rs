//! One trait for the differences between entity kinds. The transitions are generic over it.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::catalog::command::Actor;
use crate::catalog::refusal::{Touched, shown};
use crate::catalog::tables::index::EntityRef;
use crate::catalog::tables::table::Resolved;
use crate::catalog::tenant::{Stored, TenantCatalog};
use crate::fields::fault::Faults;
use crate::fields::record::Record;
use crate::model::{Entity, Ref, Status};
use crate::time::Timestamp;
use crate::value::{Members, Value};

/// The end of a message about a deletion that needs `force`.
pub(crate) const FORCE_REMEDY: &str = r#"delete it with ?force=true (in a change set, with "force": true)"#;

/// The behavior of an entity kind: how its body is checked, what it references, and what a change makes stale.
/// A simple kind needs only the two limits and [`Authored::check`].
pub(crate) trait Authored: Stored + Record + bincode::Encode + Clone + PartialEq {
    /// Maximum number of entities of this kind in a tenant.
    const ROWS_MAX: usize;
    /// True if two rows may not have the same name.
    const UNIQUE_NAME: bool;
    /// Fields that reads add and writes ignore, in addition to `id`, `revision` and the other common ones.
    const READ_ONLY: &'static [&'static str] = &[];
    /// Object fields that an update merges with the stored value, as a JSON Merge Patch (RFC 7396) does.
    /// Each holds several independent limits, so a change of one must not erase the others.
    const MERGED: &'static [&'static str] = &[];
    /// Pairs `(a, b)` of fields: if `a` is unreadable, faults in `b` are not reported. `(a, a)` means that the items
    /// of the list `a` are checked only if all of them are readable.
    const DEPENDENT: &'static [(&'static str, &'static str)] = &[];

    /// Returns a valid substitute for each required field, so that a body with unreadable fields can be checked.
    fn stand_in() -> Value {
        Value::map([("name", Value::text("-"))])
    }

    /// Removes the stored fields that a patch makes obsolete, before the two are merged.
    fn forget(_stored: &mut Members, _patch: &Members) {}

    /// Returns the fields of `stored` with `patch` applied. `patch` must hold no read-only fields.
    fn merge(stored: &Self, patch: &Members) -> Members {
        let Value::Map(stored) = stored.write() else { unreachable!("records write maps") };
        let mut merged = Arc::unwrap_or_clone(stored);
        Self::forget(&mut merged, patch);
        for (name, sent) in patch {
            let old = merged.get(name).filter(|_| Self::MERGED.contains(&&**name));
            merged.insert(name.clone(), old.map_or_else(|| sent.clone(), |old| old.merge_patch(sent)));
        }
        merged
    }

    /// Validates the body beyond its shape. Also fills in defaults and resolves references to ids.
    fn check(&mut self, context: &Context<'_, Self>, findings: &mut Findings);

    /// Returns everything that the entity references. Covers stored references only, which always resolve.
    fn references(&self, _tenant: &TenantCatalog) -> Vec<EntityRef> {
        Vec::new()
    }

    /// Returns the number of entries that the entity adds to a predicate index of rules.
    fn bindings(&self) -> usize {
        0
    }

    /// Updates the tenant's index, such as tags and keys, after the entity changed.
    fn reindex(_tenant: &mut TenantCatalog, _key: Self::Key, _before: Option<&Self>, _after: Option<&Self>) {}

    /// Describes the earlier events that counts would lose if this validated body were stored under `id`.
    fn count_loss(&self, _tenant: &TenantCatalog, _id: &str, _now: Timestamp) -> Option<String> {
        None
    }

    /// Updates state that depends on the entity, such as caps and typed configs.
    fn update_dependents(_tenant: &mut TenantCatalog, _key: Self::Key, _before: Option<&Self>, _after: Option<&Self>) {}

    /// Returns the parts of the snapshot that a change from `before` to `after` makes stale.
    /// Everything that either body references is in the catalog during the call.
    fn touched(_: &TenantCatalog, _: Self::Key, _before: Option<&Self>, _after: Option<&Self>) -> Vec<Touched> {
        vec![Touched::Shared]
    }

    /// Finds an entity by its authored `key` field, for kinds that have one.
    fn find_by_key<'t>(_tenant: &'t TenantCatalog, _key: &str) -> Option<&'t Arc<Entity<Self::Key, Self>>> {
        None
    }

    /// Returns the computed fields that a read adds to the entity's body.
    fn computed_members(_row: &Entity<Self::Key, Self>, _tenant: &TenantCatalog) -> Vec<(&'static str, Value)> {
        Vec::new()
    }

    /// Reports reasons not to delete the entity, other than stored references to it.
    fn check_deletion(_row: &Entity<Self::Key, Self>, _deletion: &Deletion<'_>, _findings: &mut Findings) {}

    /// Returns true if the entity applies only to the entities in `deleted`, and must be deleted with them.
    fn is_only_about(&self, _tenant: &TenantCatalog, _deleted: &BTreeSet<EntityRef>) -> bool {
        false
    }

    /// Removes the entity's references to `deleted`.
    fn unlink(&mut self, _tenant: &TenantCatalog, _deleted: &BTreeSet<EntityRef>) {}
}

/// The data available to [`Authored::check_deletion`].
pub(crate) struct Deletion<'a> {
    pub(crate) tenant: &'a TenantCatalog,
    pub(crate) actor: &'a Actor,
    /// True if the request has `?force=true`.
    pub(crate) force: bool,
    /// True if profiles hold data of the entity, such as opt-outs.
    pub(crate) has_history: bool,
}

/// The data available to [`Authored::check`].
pub(crate) struct Context<'a, T: Authored> {
    pub(crate) tenant: &'a TenantCatalog,
    pub(crate) actor: &'a Actor,
    /// The stored row, for updates.
    pub(crate) before: Option<&'a Entity<T::Key, T>>,
    /// True if the entity comes from an export. It may be in a state that only several writes lead to.
    pub(crate) is_exported: bool,
    /// True if the entity returns to an earlier state, so that the rules for one-way edits do not apply.
    pub(crate) is_revert: bool,
}

impl<T: Authored> Context<'_, T> {
    /// Returns the key of the entity being updated, or `None` for a new entity.
    pub(crate) fn key(&self) -> Option<T::Key> {
        self.before.map(|row| row.key)
    }

    /// Returns the stored body, whose unchanged parts need no check. Returns `None` if `status` takes the entity out of
    /// the archive, because an archived reader has not kept others from removing what it reads.
    pub(crate) fn checked_before(&self, status: Status) -> Option<&T> {
        let stored = &self.before?.body;
        let is_unarchived = stored.status() == Status::Archived && status != Status::Archived;
        (!is_unarchived || self.is_exported || self.is_revert).then_some(stored)
    }
}

/// The errors and side effects that the validation of an entity found.
#[derive(Debug, Default)]
pub(crate) struct Findings {
    /// Invalid input (400).
    pub(crate) faults: Faults,
    /// Conflicts with stored entities (409).
    pub(crate) conflicts: Faults,
    /// Conflicts with other entities that a later change of the same change set may resolve (409).
    pub(crate) dependent: Faults,
    /// The reason why the actor may not do this (403).
    pub(crate) forbidden: Option<String>,
    /// A new category to create together with the offer that names it.
    pub(crate) new_category: Option<NewCategory>,
}

/// A category that an offer named and that does not exist yet.
#[derive(Debug)]
pub(crate) struct NewCategory {
    pub(crate) id: String,
    pub(crate) slug: String,
    pub(crate) name: String,
}

/// Replaces a reference (id or exact name) with the entity's id and returns its key, or adds a fault at `member`.
pub(crate) fn resolve<T: Authored>(
    tenant: &TenantCatalog,
    member: &str,
    reference: &mut Ref,
    faults: &mut Faults,
) -> Option<T::Key> {
    let table = T::table(tenant);
    let noun = T::KIND.noun();
    let message = match table.resolve(reference) {
        Resolved::Found(key) => {
            reference.0.clone_from(&table.get(key).expect("a resolved key has a row").id);
            return Some(key);
        }
        Resolved::Unknown => format!("no {noun} has the id or name {:?}", shown(&reference.0)),
        Resolved::Ambiguous => format!("more than one {noun} is named {:?}; use the id instead", shown(&reference.0)),
    };
    faults.add_at(member, message);
    None
}

/// Resolves the list of references in `member` to ids, and removes duplicates from the list.
pub(crate) fn resolve_all<T: Authored>(tenant: &TenantCatalog, member: &str, list: &mut Vec<Ref>, faults: &mut Faults) {
    faults.within(member, |faults| {
        for (index, reference) in list.iter_mut().enumerate() {
            resolve::<T>(tenant, &index.to_string(), reference, faults);
        }
    });
    let mut seen = BTreeSet::new();
    list.retain(|reference| seen.insert(reference.0.clone()));
}

/// Returns the entity that a stored reference names.
pub(crate) fn entity_ref_of<T: Authored>(tenant: &TenantCatalog, reference: &Ref) -> Option<EntityRef> {
    T::table(tenant).key_of(&reference.0).map(|key| EntityRef::new(T::KIND, key))
}

/// Returns true if a stored reference names an entity that is not among `deleted`.
pub(crate) fn survives<T: Authored>(tenant: &TenantCatalog, reference: &Ref, deleted: &BTreeSet<EntityRef>) -> bool {
    entity_ref_of::<T>(tenant, reference).is_some_and(|entity| !deleted.contains(&entity))
}
