//! Checks the state in which a run ends, one write or reader at a time, and sums up the writes.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use bincode::{Decode, Encode};
use sha2::{Digest as _, Sha256};

use super::claims::active_rules;
use super::content::Version;
use super::run::{Run, Runner, Source};
use super::{ChangeSet, Content, Failure, Subject, Write, WriteCounts};
use crate::catalog::entity::FORCE_REMEDY;
use crate::catalog::kinds::{AnyEntity, EntityKind, for_kind};
use crate::catalog::refusal::Refusal;
use crate::catalog::tables::index::EntityRef;
use crate::catalog::tenant::{Stored, TenantCatalog};
use crate::catalog::write::apply::check_settled;
use crate::catalog::write::delete::id_of;
use crate::catalog::write::readers::{self, Readers};
use crate::catalog::write::warnings::draft_warning;
use crate::codec;
use crate::limits::{AUDITED_CHANGES_MAX, CHANGE_SET_WARNINGS_MAX, WRITE_WORK_BYTES};
use crate::model::Status;

/// Maximum number of entities that a set names for the same warning, so that it does not bury the others.
const SAME_WARNINGS_MAX: usize = 10;

/// The progress and the findings of a review.
#[derive(Clone, Debug, Default, Encode, Decode)]
pub(super) struct Review {
    /// The place of the next write.
    next: u32,
    /// True if a change was refused. The copy is then not the intended end state, so its readers are not checked.
    is_partial: bool,
    /// The keys of the readers that are still to be checked for the previous write.
    readers: Vec<(EntityKind, Range<u32>)>,
    /// The kinds whose entities were all added to `readers`.
    whole_kinds: Vec<EntityKind>,
    /// A SHA-256 chain over the writes and their changes.
    pub(super) digest: [u8; 32],
    /// The stored size of the writes and their changes.
    pub(super) bytes: u64,
    pub(super) summary: BTreeMap<String, WriteCounts>,
    pub(super) warnings: Vec<String>,
    /// The warnings of the first writes that restart counts.
    restarts: Vec<String>,
    /// The number of all such writes.
    restart_count: usize,
    /// True if a write changes a field.
    pub(super) has_change: bool,
    /// True if a write does more than exclude or revoke.
    pub(super) has_edit: bool,
    /// The first reason why a write can never be reverted.
    pub(super) obstacle: Option<Refusal>,
}

impl Review {
    fn warn_about(&mut self, write: &Write, warning: &str) {
        match self.warnings.iter().filter(|known| known.ends_with(warning)).count() {
            0..SAME_WARNINGS_MAX => self.warn(format!("{}: {warning}", write.describe())),
            SAME_WARNINGS_MAX => self.warn(format!("further entities have the same warning: {warning}")),
            _ => {}
        }
    }

    fn note_restarts(&mut self, write: &Write) {
        self.restart_count += usize::from(!write.restarts.is_empty());
        if self.restart_count <= SAME_WARNINGS_MAX {
            self.restarts.extend(write.restarts.iter().map(|warning| format!("{}: {warning}", write.describe())));
        }
    }

    /// Returns the warnings of the first entities whose counts restart, and the number of all such entities.
    pub(super) fn restart_warnings(&self) -> Vec<String> {
        let mut warnings = self.restarts.clone();
        if self.restart_count > SAME_WARNINGS_MAX {
            warnings.push(format!(
                "in all, {} offers or metrics have counts that can restart, and only the first {SAME_WARNINGS_MAX} are \
                 named here; the effects of the change set show every one",
                self.restart_count
            ));
        }
        warnings
    }

    pub(super) fn warn(&mut self, warning: String) {
        if self.warnings.len() < CHANGE_SET_WARNINGS_MAX {
            self.warnings.push(warning);
        } else if self.warnings.len() == CHANGE_SET_WARNINGS_MAX {
            self.warnings.push("further warnings are not listed; check the effects of the change set".to_owned());
        }
    }
}

impl TenantCatalog {
    /// Removes the warnings that call an entity of `content` a draft, if it is no longer one in this catalog. O(writes).
    pub(super) fn drop_draft_warnings(&self, content: &Content, warnings: &mut Vec<String>) {
        for write in content.writes().filter(|write| write.old.exists()) {
            let (Subject::Entity(kind, id), Version::Entity(new, _)) = (&write.subject, &write.new) else { continue };
            if new.status() == Status::Draft && self.status(*kind, id).is_some_and(|status| status != Status::Draft) {
                let outdated = format!("{}: {}", write.describe(), draft_warning(*kind));
                warnings.retain(|warning| *warning != outdated);
            }
        }
    }
}

impl Run {
    /// Reviews the next reader or write. Returns false if none was left. `origin` is as in [`Run::origin`].
    pub(super) fn review_next(&mut self, runner: &Runner<'_>, origin: Option<&ChangeSet>) -> bool {
        if self.review.next == 0 {
            self.review.is_partial = !self.failures.is_empty();
        }
        if let Some((kind, mut keys)) = self.review.readers.pop() {
            if let Some(index) = keys.next() {
                self.review.readers.push((kind, keys));
                self.check_reader(EntityRef { kind, index }, self.reverted(runner.live, origin));
            }
            return true;
        }

        let place = self.review.next;
        let Some(write) = self.content.writes.get(place).cloned() else {
            self.check_whole(origin, self.reverted(runner.live, origin).is_some());
            return false;
        };
        self.review.next += 1;
        self.work += WRITE_WORK_BYTES / 8;
        self.check_settled(&write);
        if self.review.is_partial {
            return true;
        }

        self.add_readers(&write.subject);
        if self.source == Source::Direct {
            return true;
        }

        let write = self.completed(write);
        let conflict = match (&self.source, origin) {
            (Source::Saved(_), Some(set)) => self.conflict(runner.live, set, &write),
            (Source::Inverse(_, inversion), Some(set)) => inversion.conflict(set, &write),
            _ => None,
        };
        conflict.into_iter().for_each(|refusal| self.failures.add(refusal.into()));
        self.work += origin.map_or(0, |_| write.subject.work());

        self.review.note_restarts(&write);
        self.warn_of(runner, &write);
        self.sum_up(&write);
        self.check_replacement(&write);
        self.content.writes.insert(place, write);
        true
    }

    /// Refuses an entity that still conflicts with another one.
    fn check_settled(&mut self, write: &Write) {
        let Subject::Entity(kind, id) = &write.subject else { return };
        let Some(&place) = write.changes.iter().find(|place| self.unsettled.contains(place)) else { return };
        self.work += WRITE_WORK_BYTES;

        let checked = for_kind!(*kind, Body => check_settled::<Body>(&self.base, &self.copy, id, &self.actor));
        if let (Err(refusal), Some(change)) = (checked, self.content.change(place)) {
            self.failures.add(self.failure(place, &change, &write.subject, refusal));
        }
    }

    /// Guards the opt-outs of a replaced entity and of its replacement. They can arrive at any time, and stay with the id.
    fn check_replacement(&mut self, write: &Write) {
        let Some(replacement) = self.content.replacement_of(write, &self.copy) else { return };
        let obstacle = Refusal::conflict(format!(
            "{}: takes the name of another entity, which would return without its opt-outs; edit it instead of reverting",
            replacement.describe()
        ));
        self.review.obstacle = self.review.obstacle.take().or(Some(obstacle));

        // An existing offer or category has an identity of its own, but requests ask for a channel by name.
        let is_successor = replacement.is_creation() || write.subject.kind() == Some(EntityKind::Channel);
        if write.is_deletion() && is_successor && !self.content.is_forced(write) {
            let message =
                format!("opt-outs would not pass to the entity that takes its name; edit it, or {FORCE_REMEDY}");
            let refusal = Refusal::conflict_at("/force", message);
            let change = write.changes.last().copied();
            self.failures.add(Failure { change, subject: write.describe(), ..refusal.into() });
        }
    }

    fn add_readers(&mut self, subject: &Subject) {
        for found in readers::readers_of(&self.base, &self.copy, subject) {
            match found {
                Readers::All(kind) | Readers::One(EntityRef { kind, .. })
                    if self.review.whole_kinds.contains(&kind) => {}
                Readers::One(EntityRef { kind, index }) => self.review.readers.push((kind, index..index + 1)),
                Readers::All(kind) => {
                    let end = for_kind!(kind, Body => Body::table(&self.copy).memory().0);
                    self.review.whole_kinds.push(kind);
                    self.review.readers.push((kind, 0..end));
                }
            }
        }
    }

    /// Refuses the changes if they give `reader` a fault. `reverted` is the set that the run reverts.
    fn check_reader(&mut self, reader: EntityRef, reverted: Option<&ChangeSet>) {
        let found = for_kind!(reader.kind, Body => Body::table(&self.copy).get(reader.key()).map(Body::to_any));
        self.work += found.as_ref().map_or(16, |entity: &AnyEntity| WRITE_WORK_BYTES / 4 + codec::encoded_len(entity));
        let Some(message) = readers::new_fault(&self.base, &self.copy, reader, reverted.is_some()) else { return };

        // A revert may restore a stale definition, or leave a paused one. An activity always needs its fallback.
        let subject = Subject::Entity(reader.kind, id_of(&self.copy, reader));
        if reader.kind != EntityKind::Activity && reverted.is_some_and(|set| set.content.write(&subject).is_some()) {
            return;
        }

        let cause = self.content.writes.get(self.review.next - 1);
        let change = cause.and_then(|write| write.changes.last().copied());
        let subject = cause.map(|write| write.describe()).unwrap_or_default();
        self.failures.add(Failure { change, subject, ..Refusal::conflict(message).into() });
    }

    /// Makes the checks that belong to no write.
    fn check_whole(&mut self, origin: Option<&ChangeSet>, is_revert: bool) {
        if self.review.is_partial {
            return;
        }
        let saved = origin.filter(|_| matches!(self.source, Source::Saved(_)));
        let missing = saved.and_then(|set| self.missing_write(set));
        let broken = readers::new_settings_fault(&self.base, &self.copy, is_revert).map(Refusal::conflict);
        missing.into_iter().chain(broken).for_each(|refusal| self.failures.add(refusal.into()));
    }

    /// Returns a write with its restarts and, for an offer, its rules. Other changes can affect both.
    fn completed(&self, write: Arc<Write>) -> Arc<Write> {
        let rules = if self.publishes { BTreeSet::new() } else { active_rules(&self.copy, &write.subject) };
        let restarts = self.restarts_of(&write);
        if rules.is_empty() && restarts.is_empty() {
            return write;
        }
        Arc::new(Write { rules, restarts, ..Write::clone(&write) })
    }

    fn restarts_of(&self, write: &Write) -> Vec<String> {
        let Subject::Entity(kind, id) = &write.subject else { return Vec::new() };
        let mut restarts = self.copy.restart_warnings(&self.base, *kind, id);

        // A draft offer can go live and spend before the set is published.
        if restarts.is_empty() && !self.publishes && kind.has_counts() && self.content.allows_restart(write) {
            restarts
                .push("has \"restart\": true, so publishing may reset what it has counted or spent by then".to_owned());
        }
        restarts
    }

    fn warn_of(&mut self, runner: &Runner<'_>, write: &Write) {
        let Subject::Entity(kind, id) = &write.subject else { return };
        // Nobody reviews a set that is published at once.
        let is_unread = self.publishes && u64::from(self.review.next) > AUDITED_CHANGES_MAX;
        if is_unread || matches!(self.source, Source::Saved(_)) {
            return;
        }

        if self.review.warnings.len() > CHANGE_SET_WARNINGS_MAX {
            return;
        }

        self.work += WRITE_WORK_BYTES / 2;
        let found = self.copy.warnings(*kind, id, &write.difference().1, runner.stamp.at);
        found.into_iter().for_each(|warning| self.review.warn_about(write, &warning));
    }

    fn sum_up(&mut self, write: &Write) {
        let review = &mut self.review;
        let mut bytes = codec::encode_in_one_pass(write);
        for change in write.changes.iter().filter_map(|place| self.content.changes.get(*place)) {
            bytes.extend_from_slice(&change.0);
        }
        review.digest = Sha256::new().chain_update(review.digest).chain_update(&bytes).finalize().into();
        review.bytes += bytes.len() as u64;
        self.work += bytes.len();

        let counts = review.summary.entry(write.subject.kind_and_id().0.to_owned()).or_default();
        counts.created += u32::from(write.is_creation());
        counts.deleted += u32::from(write.is_deletion());
        counts.updated += u32::from(write.old.exists() && write.new.exists());

        review.obstacle = review.obstacle.take().or_else(|| write.codes_obstacle());
        review.has_change = review.has_change || write.is_change();
        review.has_edit = review.has_edit || !write.only_revokes(&self.content.claims(write));
        review.obstacle = review.obstacle.take().or_else(|| write.obstacle(&self.base, &self.content));
    }
}
