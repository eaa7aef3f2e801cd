//! Applies changes to a copy of a tenant's catalog, a limited amount at a time. `review` then checks the end state.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use bincode::{Decode, Encode};
use xxhash_rust::xxh3::xxh3_64;

use super::claims::field;
use super::content::{Separate, Version};
use super::review::Review;
use super::undo::Inversion;
use super::{Change, ChangeSet, Content, Failure, Failures, Piece, Subject, Write};
use crate::catalog::command::{Actor, Op, Stamp};
use crate::catalog::refusal::{Changed, Refusal, Touched, shown};
use crate::catalog::tenant::TenantCatalog;
use crate::catalog::validate::site;
use crate::catalog::write::audit;
use crate::catalog::{Catalog, EntityKind, FROM_EXPORT, LAST_NUMERIC_IDS};
use crate::codec;
use crate::fields::fault::Faults;
use crate::keys::TenantId;
use crate::limits::{
    AUDITED_CHANGES_MAX, AUDITED_ROWS_MAX, CHANGE_ROUNDS_MAX, CHANGES_PER_ENTITY_MAX, FLOW_PUBLICATION_WORK_BYTES,
    WRITE_WORK_BYTES,
};
use crate::value::Value;

/// The state that one command sees.
#[derive(Clone, Copy)]
pub(super) struct Runner<'a> {
    /// The catalogs of all tenants, whose sites must keep distinct keys and hosts.
    pub(super) catalog: &'a Catalog,
    pub(super) tenant: &'a TenantId,
    /// The tenant's live catalog.
    pub(super) live: &'a TenantCatalog,
    pub(super) stamp: Stamp<'a>,
}

/// The origin of a run's changes.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub(super) enum Source {
    /// An entity route. The run starts with its one operation applied.
    Direct,
    /// The request. The run replaces names with ids, and checks and fills in revisions.
    Sent,
    /// The stored set with this id. The changes must write its claims, and nothing else.
    Saved(String),
    /// The inverse of the published set with this id.
    Inverse(String, Inversion),
}

/// One pass of a list of changes over a copy of the catalog.
#[derive(Clone, Debug, Encode, Decode)]
pub(crate) struct Run {
    pub(super) source: Source,
    /// The actor whose rights the changes get.
    pub(super) actor: Actor,
    /// True if the copy is to replace the live catalog. Otherwise, lacking rights are only a warning.
    pub(super) publishes: bool,
    /// The deleted entities that have a history in profiles.
    pub(super) with_history: Vec<Subject>,
    /// The catalog before the changes.
    pub(crate) base: Separate<Arc<TenantCatalog>>,
    /// The catalog after the changes so far. Its history and audit trail hold only those changes.
    pub(crate) copy: Separate<TenantCatalog>,
    pub(crate) content: Separate<Content>,
    /// The number of changes, including those that have not arrived yet.
    pub(super) total: u32,
    /// The combined result of all operations.
    pub(super) changed: Changed,
    /// The places of the changes that were applied despite a conflict with another entity.
    pub(super) unsettled: BTreeSet<u32>,
    pub(super) failures: Failures,
    pub(super) review: Review,
    /// The work of the current step, in bytes.
    pub(super) work: usize,
    /// The place of the next change that was never tried.
    next: u32,
    round: Round,
}

/// One attempt at each change that is not applied yet.
#[derive(Clone, Debug, Default, Encode, Decode)]
struct Round {
    /// The number of earlier rounds.
    number: u8,
    /// The changes of the previous round that are still to be tried again.
    retries: VecDeque<u32>,
    refused: VecDeque<u32>,
    /// A hash of the subject of each refused change. Later changes of a subject wait, so that they keep their order.
    waiting: BTreeSet<u64>,
    /// True if a change was applied after a refusal, which it may have resolved.
    has_progress: bool,
}

impl Run {
    /// Starts a run without changes on a copy of `start`.
    pub(super) fn new(start: &TenantCatalog, source: Source, actor: Actor, publishes: bool) -> Self {
        let mut run = Run {
            source,
            actor,
            publishes,
            with_history: Vec::new(),
            base: Separate::default(),
            copy: Separate::default(),
            content: Separate::default(),
            total: 0,
            changed: Changed::plain("", Vec::new()),
            unsettled: BTreeSet::new(),
            failures: Failures::default(),
            review: Review::default(),
            work: 0,
            next: 0,
            round: Round::default(),
        };
        run.start_from(start);
        run
    }

    /// Sets the catalog that the changes apply to. None of them may be applied yet.
    pub(super) fn start_from(&mut self, start: &TenantCatalog) {
        let mut base = start.clone();
        base.take_bookkeeping(&mut TenantCatalog::default());
        *self.copy = base.clone();
        self.copy.history.begin(base.counters());
        *self.base = Arc::new(base);
    }

    /// Returns the run with the changes of a stored set.
    pub(super) fn with_changes_of(mut self, set: &ChangeSet) -> Self {
        self.content.changes = set.content.changes.clone();
        self.content.change_bytes = set.content.change_bytes;
        self.total = set.content.change_count();
        self
    }

    pub(super) fn with_history(self, subjects: &[Subject]) -> Self {
        Run { with_history: subjects.to_vec(), ..self }
    }

    /// Adds the next changes. Ignores a piece that is not the next one, so that a command can be repeated.
    pub(super) fn receive(&mut self, piece: &Piece) {
        if piece.offset == self.content.change_count() {
            self.total = piece.total;
            piece.changes.iter().for_each(|change| self.content.push_change(change.clone()));
        }
    }

    /// Returns the stored set that the run repeats or reverts.
    pub(super) fn origin<'t>(&self, live: &'t TenantCatalog) -> Option<&'t ChangeSet> {
        let (Source::Saved(id) | Source::Inverse(id, _)) = &self.source else { return None };
        live.change_set(id).map(|set| &**set)
    }

    /// Continues until the run is complete, lacks a piece, or has done `work_max` bytes of work. Returns true if it is
    /// complete. O(`work_max` + one change).
    pub(super) fn advance(
        &mut self,
        runner: &Runner<'_>,
        origin: Option<&ChangeSet>,
        work_max: usize,
    ) -> Result<bool, Failures> {
        self.work = 0;
        let mut is_complete = false;
        while self.work < work_max && !is_complete {
            self.check_size(runner.live)?;
            if self.invert_next(origin)? {
                continue;
            }
            if let Some(place) = self.next_change() {
                self.try_change(runner, place);
            } else if self.next < self.total {
                break;
            } else if !self.review_next(runner, origin) {
                is_complete = self.failures.is_empty();
                if !is_complete && !self.restart_with_pauses() {
                    return Err(std::mem::take(&mut self.failures));
                }
            }
        }

        self.changed.effect = Touched::normalize(std::mem::take(&mut self.changed.effect));
        Ok(is_complete)
    }

    /// Refuses a run that holds more than any set may. Changes count from their arrival, even if they are refused.
    fn check_size(&self, live: &TenantCatalog) -> Result<(), Refusal> {
        let room = live.quotas().catalog_bytes.max(live.quotas().change_set_bytes);
        if self.content.change_bytes.max(self.review.bytes) > room {
            return Err(Refusal::conflict("the change set is larger than the quota catalogBytes; split it"));
        }
        Ok(())
    }

    fn next_change(&mut self) -> Option<u32> {
        if self.next < self.content.change_count() {
            self.next += 1;
            return Some(self.next - 1);
        }

        let round = &mut self.round;
        let is_over = self.next >= self.total && round.retries.is_empty();
        if is_over && round.has_progress && round.number < CHANGE_ROUNDS_MAX {
            let retries = std::mem::take(&mut round.refused);
            *round = Round { number: round.number + 1, retries, ..Round::default() };
            self.failures = Failures::default();
        }
        round.retries.pop_front()
    }

    /// Applies the change at `place`, or leaves it for the next round.
    fn try_change(&mut self, runner: &Runner<'_>, place: u32) {
        self.work += self.content.changes.get(place).map_or(0, |change| change.0.len());
        let mut faults = Faults::new();
        let change = faults.require(self.content.change(place), "is too large, or is nested too deeply");
        let subject = change.as_ref().and_then(|change| self.subject_of(change, &mut faults));
        self.work += subject.as_ref().map_or(WRITE_WORK_BYTES, Subject::work);
        let (Some(change), Some(subject)) = (change, subject) else {
            self.round.refused.push_back(place);
            return self.failures.add(Failure { change: Some(place), ..Refusal::Invalid(faults.into_vec()).into() });
        };

        let hash = || xxh3_64(&codec::encode(&subject));
        if !change.create && !self.round.waiting.is_empty() && self.round.waiting.contains(&hash()) {
            return self.round.refused.push_back(place);
        }

        match self.apply_change(runner, place, &change, &subject) {
            Ok(()) => self.round.has_progress |= !self.round.refused.is_empty(),
            Err(failure) => {
                self.round.waiting.insert(hash());
                self.round.refused.push_back(place);
                self.failures.add(*failure);
            }
        }
    }

    /// Returns the subject of a change. A name that an earlier change has removed or duplicated keeps its old meaning.
    fn subject_of(&self, change: &Change, faults: &mut Faults) -> Option<Subject> {
        let subject = change.subject(&self.copy, faults)?;
        match &subject {
            // Only a request has names. The id of an entity that is yet to return may be another entity's name.
            Subject::Entity(kind, _) if self.source != Source::Sent => Some(Subject::Entity(*kind, change.id.clone()?)),
            Subject::Entity(kind, id) if !change.create && !self.copy.has_id(*kind, id) => {
                change.subject(&self.base, faults)
            }
            Subject::Row(schema, _) if !self.copy.has_id(EntityKind::Schema, schema) => {
                change.subject(&self.base, faults)
            }
            _ => Some(subject),
        }
    }

    fn apply_change(
        &mut self,
        runner: &Runner<'_>,
        place: u32,
        change: &Change,
        subject: &Subject,
    ) -> Result<(), Box<Failure>> {
        let is_saved = matches!(self.source, Source::Saved(_));
        let revision = if change.create || is_saved { None } else { Version::of(runner.live, subject).revision() };
        let revision = revision.map(|revision| revision.0);
        if !is_saved && change.revision.is_some() && change.revision != revision {
            let verb = if revision.is_some() { "changed" } else { "deleted" };
            let refusal = Refusal::conflict(format!(
                "was {verb} after this change was written; \
                 redo the change on the current version, or remove it from the change set"
            ));
            let failure = self.failure(place, change, subject, refusal);
            return Err(Box::new(Failure { field: "/revision".to_owned(), ..failure }));
        }

        let applied = match self.apply_ops(runner, place, change, subject) {
            // An export also has the entities that its reader may not change.
            Err(Refusal::Forbidden(_)) if self.only_restates(runner, change, subject) => {
                self.record(subject.clone(), Some(place));
                Ok(subject.clone())
            }
            // Publishing checks the authors' rights.
            Err(refusal @ Refusal::Forbidden(_)) if !self.publishes && !self.actor.admin => {
                let reason = self.failure(place, change, subject, refusal).in_request().reason();
                self.review.warn(format!("the authors of the change set lack permission to publish it: {reason}"));
                self.actor.admin = true;
                self.apply_ops(runner, place, change, subject)
            }
            applied => applied,
        };
        let subject = applied.map_err(|refusal| self.failure(place, change, subject, refusal))?;

        let id = subject.kind_and_id().1;
        if !is_saved && (!change.create || change.id.as_deref() != id) {
            let mut resolved = Change { id: id.map(str::to_owned), revision, ..change.clone() };
            resolved.drop_repeated_switches(&self.base, &subject);
            self.content.put_change(place, (&resolved).into());
        }
        Ok(())
    }

    /// Returns true if a change only sets fields of an entity or a row to their present values.
    fn only_restates(&self, runner: &Runner<'_>, change: &Change, subject: &Subject) -> bool {
        let [op @ (Op::Update { .. } | Op::PutRow { .. })] = &change.ops(subject, false)[..] else { return false };
        let admin = Actor { admin: true, ..self.actor.clone() };
        let stamp = Stamp { actor: &admin, base: Some(&**self.base), ..runner.stamp };

        let mut written = TenantCatalog::clone(&self.copy);
        self.check(op).is_ok()
            && written.write(op, &stamp).is_ok()
            && Version::of(&written, subject).has_same_fields(&Version::of(&self.copy, subject))
    }

    pub(super) fn failure(&self, place: u32, change: &Change, subject: &Subject, refusal: Refusal) -> Failure {
        let subject = match (subject.kind(), field(&change.set, "name").as_text()) {
            (Some(kind), Some(name)) if change.create => format!("the new {} {:?}", kind.noun(), shown(name)),
            _ => subject.describe(Version::of(&self.base, subject).name()),
        };
        let field = if change.set.is_null() { "" } else { "/set" };
        Failure { change: Some(place), refusal, subject, field: field.to_owned() }
    }

    /// Applies all operations of a change, or none. Returns its subject, with the id that a new category has got.
    fn apply_ops(
        &mut self,
        runner: &Runner<'_>,
        place: u32,
        change: &Change,
        subject: &Subject,
    ) -> Result<Subject, Refusal> {
        if !change.create && self.content.write(subject).is_some_and(|own| own.changes.len() >= CHANGES_PER_ENTITY_MAX)
        {
            let message = format!("has more than {CHANGES_PER_ENTITY_MAX} changes in this set; combine them");
            return Err(Refusal::conflict(message));
        }

        // An earlier deletion may have taken the entity with it.
        if change.delete && subject.kind().is_some() && self.content.write(subject).is_some_and(Write::is_deletion) {
            self.record(subject.clone(), Some(place));
            return Ok(subject.clone());
        }

        let ops = change.ops(subject, change.delete && self.may_have_history(subject));
        let checkpoint = (ops.len() > 1).then(|| self.copy.clone());
        let mut results = Vec::with_capacity(ops.len());
        for op in &ops {
            let applied = self.check(op).and_then(|()| match self.apply_op(runner, op, false) {
                Err(strict @ Refusal::Conflict { .. }) => {
                    self.apply_op(runner, op, true).inspect(|_| _ = self.unsettled.insert(place)).or(Err(strict))
                }
                applied => applied,
            });
            match applied {
                Ok(changed) => results.push(changed),
                Err(refusal) => {
                    checkpoint.into_iter().for_each(|checkpoint| self.copy = checkpoint);
                    return Err(refusal);
                }
            }
        }

        let mut subject = subject.clone();
        for changed in results {
            if let Subject::Entity(_, id) = &mut subject {
                *id = changed.id;
            }
            changed.also.into_iter().for_each(|(kind, id)| self.record(Subject::Entity(kind, id), None));
            self.changed.effect.extend(changed.effect);
        }
        self.record(subject.clone(), Some(place));
        Ok(subject)
    }

    /// Returns true if a subject has a history in profiles, or collects data, which can arrive until the set is published.
    fn may_have_history(&self, subject: &Subject) -> bool {
        self.with_history.contains(subject)
            || matches!(Version::of(&self.base, subject), Version::Entity(entity, _) if entity.collects_data())
    }

    /// Applies one operation to the copy. `is_lenient` is as in [`Stamp`].
    pub(super) fn apply_op(&mut self, runner: &Runner<'_>, op: &Op, is_lenient: bool) -> Result<Changed, Refusal> {
        if op.publishes_flow() {
            self.work += FLOW_PUBLICATION_WORK_BYTES;
        }
        if self.actor.admin {
            site::check_names_are_free(runner.catalog, runner.tenant, op)?;
        }

        let is_revert = self.is_revert(runner.live);
        let stamp = Stamp { actor: &self.actor, is_lenient, is_revert, base: Some(&**self.base), ..runner.stamp };
        if let Op::Delete { kind: EntityKind::Schema, id, .. } = op
            && stamp.is_revert
            && self.copy.schemas.key_of(id).is_some_and(|key| self.copy.reference.contains_key(&key))
        {
            return Err(Refusal::conflict("has rows that the reverted set did not add; create the revert again"));
        }

        let is_audited = if op.writes_rows() {
            self.total <= AUDITED_ROWS_MAX
        } else {
            self.copy.trail.count < AUDITED_CHANGES_MAX || !self.is_routine(op)
        };
        let before = (self.publishes && is_audited).then(|| audit::current_value(&self.copy, op));
        let changed = self.copy.write(op, &stamp)?;
        self.copy.history.close(None);
        if let Some(before) = before {
            self.copy.note(op, before, &changed, &stamp);
        }

        // Also if the offer is excluded already: the earlier exclusion may not have reached every node yet.
        self.changed.excludes |= op.excludes_offer() || changed.excludes;
        Ok(changed)
    }

    /// Returns true for an operation that large sets have by the thousand, unless it concerns an exclusion or a mandatory offer.
    fn is_routine(&self, op: &Op) -> bool {
        let (kind, id, body) = match op {
            Op::Create { kind, id, body } | Op::Update { kind, id, patch: body, .. } => (*kind, id, body),
            Op::Delete { kind, id, .. } => (*kind, id, &Value::Null),
            _ => return false,
        };
        if kind != EntityKind::Offer {
            return matches!(kind, EntityKind::Creative | EntityKind::Rule);
        }
        let is_guarded =
            self.base.offers.by_id(id).is_some_and(|old| old.body.emergency_excluded || old.body.mandatory);
        !is_guarded && ["emergencyExcluded", "mandatory"].iter().all(|name| field(body, name) != Value::Bool(true))
    }

    /// Updates the write of `subject` after the change at `place`, or after a side effect.
    pub(super) fn record(&mut self, subject: Subject, place: Option<u32>) {
        let mut changes = self.content.write(&subject).map(|known| known.changes.clone()).unwrap_or_default();
        changes.extend(place);
        let old = Version::of(&self.base, &subject);
        let new = Version::of(&self.copy, &subject);
        let codes = [subject.codes_in(&self.base), subject.codes_in(&self.copy)];

        self.work += codec::encoded_len(&old) + if place.is_none() { WRITE_WORK_BYTES } else { 0 };
        let rules = BTreeSet::new();
        let write = Write { subject, changes, old, new, codes, rules, restarts: Vec::new() };
        self.content.put_write(Arc::new(write));
    }

    /// Makes the checks that a direct write gets from its route, and refuses what a set may not do.
    fn check(&self, op: &Op) -> Result<(), Refusal> {
        if let Op::Update { kind, id, patch: Value::Map(patch), .. } = op
            && let Some(kept) = self.copy.kept(*kind, id, patch).first()
        {
            let message = "would be ignored, because it lifts an exclusion or revocation; \
                           send it in a change with no other fields, and never lower tokenVersion";
            return Err(Refusal::invalid(&format!("/{}", kept.member), message));
        }

        let Op::UpdateSettings { patch: Value::Map(patch), .. } = op else { return Ok(()) };
        // An editor may skip numeric ids, because a new entity can skip them too.
        if !self.actor.admin && patch.keys().any(|name| ![FROM_EXPORT, LAST_NUMERIC_IDS].contains(&&**name)) {
            return Err(Refusal::Forbidden("only an admin may change the settings".to_owned()));
        }

        let is_required = self.base.settings().require_approval;
        let wanted = patch.get("requireApproval").map_or(is_required, |sent| *sent == Value::Bool(true));
        // An import may turn approval on.
        if wanted == is_required || wanted && self.publishes && self.source == Source::Sent {
            return Ok(());
        }
        Err(Refusal::invalid("/requireApproval", "cannot be changed in a change set; use PUT /api/v1/settings"))
    }
}
