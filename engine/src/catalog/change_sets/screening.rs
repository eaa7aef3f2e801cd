//! Finds the common conflicts of a set that is too long to run for each read of it, or for each direct write.
//!
//! Screening compares claims, names and rules. It misses other conflicts, such as a deleted reference.

use std::sync::Arc;

use super::content::Version;
use super::{ChangeSet, Subject, Write};
use crate::catalog::entity::Authored;
use crate::catalog::kinds::{EntityKind, for_kind};
use crate::catalog::tenant::{Stored, TenantCatalog};
use crate::collections::SortDyn;
use crate::model::Status;

/// Number of changes or writes above which a set is long.
const SHORT_SET_MAX: u32 = 1_000;

/// Number of the most recently written subjects whose claims a screening compares.
const COMPARED_MAX: usize = 1_000;

impl ChangeSet {
    /// Returns true if routine checks screen the set instead of running it.
    pub fn is_long(&self) -> bool {
        self.is_large() || self.content.change_count().max(self.content.write_count()) > SHORT_SET_MAX
    }
}

impl TenantCatalog {
    /// Returns a conflict of `set`. Ignores what the `pending` sets write, which come first but are not in this catalog.
    /// O(writes), without validating any of them.
    pub(super) fn screen(&self, set: &ChangeSet, pending: &[Arc<ChangeSet>]) -> Option<String> {
        let is_pending = |subject: &Subject| pending.iter().any(|earlier| earlier.content.write(subject).is_some());
        let stays = |kind: EntityKind, id: &str| {
            let subject = Subject::Entity(kind, id.to_owned());
            set.content.write(&subject).is_none() && !is_pending(&subject)
        };
        let is_lost = |id: &str| {
            self.rules.by_id(id).is_none_or(|rule| rule.body.status != Status::Active) && stays(EntityKind::Rule, id)
        };

        let mut moved = Vec::new();
        for write in set.content.writes() {
            if self.holder_of_new_name(write).is_some_and(|(kind, id)| stays(kind, id)) {
                return Some(write.conflicting("another entity takes its name first").reason());
            }
            if let Some(rule) = write.rules.iter().find(|rule| is_lost(rule))
                && !write.only_revokes(&set.content.claims(write))
            {
                return Some(write.conflicting(&format!("its rule {rule} would no longer apply")).reason());
            }
            let revision = self.moved_at(write).filter(|revision| *revision < u64::MAX || !is_pending(&write.subject));
            moved.extend(revision.map(|revision| (revision, write)));
        }

        moved.sort_dyn_by_key(|(revision, _)| *revision);
        moved.iter().rev().take(COMPARED_MAX).find_map(|(_, write)| {
            let name = set.overtaken_field(self, write, pending)?;
            Some(write.conflicting(&format!("another write changes its field {name} first")).reason())
        })
    }

    /// Returns the revision of a subject that was written since `write` was saved, or `u64::MAX` if it has none.
    fn moved_at(&self, write: &Write) -> Option<u64> {
        let Version::Entity(old, ..) = &write.old else {
            return (write.old.exists() && Version::of(self, &write.subject) != write.old).then_some(u64::MAX);
        };
        let current =
            for_kind!(old.kind(), Body => Body::table(self).get(Body::from_any(old)?.key).map(|row| row.revision));
        (current != Some(old.revision())).then_some(current.map_or(u64::MAX, |revision| revision.0))
    }

    /// Returns the entity that has the unique name which `write` gives to its subject.
    fn holder_of_new_name(&self, write: &Write) -> Option<(EntityKind, &str)> {
        let kind = write.subject.kind()?;
        let name = write.new.name();
        if name == write.old.name() || !for_kind!(kind, Body => <Body as Authored>::UNIQUE_NAME) {
            return None;
        }
        for_kind!(kind, Body => Body::table(self).by_name(name).map(|row| (kind, row.id.as_str())))
    }
}
