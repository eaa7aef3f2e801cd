//! The transitions of a stored change set.

use std::collections::BTreeSet;
use std::sync::Arc;

use sha2::{Digest as _, Sha256};

use super::run::{Run, Runner, Source};
use super::undo::{Removal, nothing_to_revert};
use super::{ChangeSet, Piece, SetAction, Signature, Subject, When};
use crate::catalog::Catalog;
use crate::catalog::api_key::ApiSecret;
use crate::catalog::command::{Actor, Op, Stamp};
use crate::catalog::refusal::{Changed, Refusal, shown, start_of};
use crate::catalog::tenant::TenantCatalog;
use crate::catalog::validate::common::text;
use crate::codec;
use crate::collections::{CollectByInsert, SortDyn};
use crate::fields::fault::Faults;
use crate::limits::{
    CHANGE_SET_BYTES_MIN, CHANGE_SET_CHANGES_MAX, COMMENT_CHARS_MAX, STEP_WORK_BYTES, WRITE_WORK_BYTES,
};
use crate::value::Value;

/// The start of the warning about a set that cannot be reverted.
const NOT_REVERTIBLE: &str = "the change set cannot be reverted";

/// The work that the trial of a revert may take.
const TRIAL_WORK_BYTES: usize = 2 * STEP_WORK_BYTES;

/// The most writes whose trial can finish. Each is inverted, applied and reviewed.
const TRIAL_WRITES_MAX: usize = TRIAL_WORK_BYTES / (3 * WRITE_WORK_BYTES);

/// The factor by which published sets may exceed their room while unpublished sets rely on them.
const NEEDED_ROOM_FACTOR: u64 = 4;

/// The result of an action, before it is stored.
pub(super) enum Outcome {
    /// The set, and its run if the action publishes it.
    Set(Box<ChangeSet>, Option<Box<Run>>),
    /// The runs of a transaction. The action is then applied again, with their result.
    Needs(Vec<Run>),
}

/// The result of an action's transaction; `None` before it has begun.
type Ran = Option<Result<Run, Refusal>>;

impl From<ChangeSet> for Outcome {
    fn from(set: ChangeSet) -> Self {
        Outcome::Set(Box::new(set), None)
    }
}

impl Catalog {
    /// Suspends all scheduled sets in a restored catalog, because somebody may have canceled them after the backup.
    /// Drops the open transactions, whose callers are gone.
    pub fn suspend_schedules(&mut self) {
        for tenant in self.tenants.values_mut() {
            tenant.transactions.clear();
            for set in tenant.scheduled_sets() {
                let set = ChangeSet::clone(&set).interrupted("the cluster was restored from a backup");
                tenant.insert_change_set(Arc::new(set));
            }
        }
    }
}

impl TenantCatalog {
    /// Stores the `set` that an action on the set `id` has produced, and writes the audit entry.
    pub(super) fn store_action(&mut self, id: &str, action: &SetAction, set: ChangeSet, stamp: &Stamp<'_>) -> Changed {
        let stored = self.change_set(id).cloned();
        let changed = Changed::plain(&set.id, Vec::new());
        if let Some(at) = stored.as_ref().and_then(|stored| stored.publish_at()).filter(|_| set.publication.is_some()) {
            self.hand_on(at, &set);
        }
        self.state.revision = stamp.revision;

        // Drafting leaves no audit entries, so that a drafter cannot push other entries out of the trail.
        let is_drafting = matches!(
            action,
            SetAction::Create { .. }
                | SetAction::Propose { .. }
                | SetAction::Edit { .. }
                | SetAction::Submit
                | SetAction::Discard
        );
        let is_audited =
            !is_drafting || stored.is_some_and(|stored| stored.approval.is_some() || stored.schedule.is_some());

        let before = if *action == SetAction::Discard {
            self.change_sets.remove_cow(&set.id);
            set.audited()
        } else {
            self.store_change_set(set, stamp);
            Value::Null
        };

        if is_audited {
            self.note(&Op::ChangeSet { id: id.to_owned(), action: action.clone() }, before, &changed, stamp);
        }
        changed
    }

    /// Stores a set. A published one marks the set that it reverts, and pushes out the oldest published sets.
    fn store_change_set(&mut self, set: ChangeSet, stamp: &Stamp<'_>) {
        if set.publication.is_some() {
            let reverted = set.reverts.as_ref().and_then(|id| self.change_set(id));
            let reverted = reverted.map(|old| ChangeSet { reverted_by: Some(set.id.clone()), ..ChangeSet::clone(old) });
            reverted.into_iter().for_each(|old| self.put_change_set(old, stamp));
            self.make_room_for(&set);
        }
        self.put_change_set(set, stamp);
    }

    /// Removes the oldest published sets of the same size class. Those that an unpublished set relies on go last.
    /// The sets of feeds go first, and push out only each other.
    fn make_room_for(&mut self, published: &ChangeSet) {
        let quotas = self.quotas();
        let room = if published.is_large() { quotas.catalog_bytes / 8 } else { quotas.change_set_bytes / 2 };
        let competes = |set: &ChangeSet| set.publication.is_some() && set.is_large() == published.is_large();
        let mut bytes = self.change_set_bytes(competes) + published.bytes;

        let unpublished = self.change_sets().filter(|set| set.publication.is_none());
        let needed = unpublished.flat_map(|set| set.inherits.iter().chain(&set.after).chain(&set.reverts));
        let needed: BTreeSet<String> = needed.cloned().collect_by_insert();
        let mut older: Vec<_> = self.change_sets().filter(|set| competes(set)).cloned().collect();
        older.retain(|set| set.is_feed || !published.is_feed);
        older.sort_dyn_by_key(|set| {
            (needed.contains(&set.id), !set.is_feed, set.publication.as_ref().map(|(_, revision)| *revision))
        });

        for oldest in older {
            if bytes <= room || needed.contains(&oldest.id) && bytes / NEEDED_ROOM_FACTOR <= room {
                break;
            }
            bytes -= oldest.bytes;
            self.change_sets.remove_cow(&oldest.id);
        }
    }

    fn put_change_set(&mut self, set: ChangeSet, stamp: &Stamp<'_>) {
        let set = ChangeSet { updated_at: stamp.at, revision: stamp.revision, ..set };
        self.insert_change_set(Arc::new(set));
    }

    /// Refuses an unpublished set that the quota has no room for. The last quarter of the room is for admins, and no
    /// other author gets more than a quarter.
    fn check_room_for(&self, set: &ChangeSet, author: &Actor) -> Result<(), Refusal> {
        let (room, quota) = if set.is_large() {
            (self.quotas().catalog_bytes, "catalogBytes for large change sets")
        } else {
            (self.quotas().change_set_bytes / 2, "changeSetBytes")
        };
        let is_other =
            |other: &ChangeSet| other.publication.is_none() && other.id != set.id && other.is_large() == set.is_large();
        let all = set.bytes + self.change_set_bytes(is_other);
        let own = set.bytes + self.change_set_bytes(|other| is_other(other) && other.has_author(author));
        if author.admin && all <= room || all <= room / 4 * 3 && own <= room / 4 {
            return Ok(());
        }
        Err(Refusal::conflict(format!("your share of the quota {quota} is used up; publish or discard change sets")))
    }
}

impl Runner<'_> {
    fn signature(&self) -> Signature {
        let secret = self.catalog.secret_of(self.stamp.actor).map(ApiSecret::fingerprint);
        Signature { actor: self.stamp.actor.clone(), at: self.stamp.at, secret }
    }

    /// Applies an action to the set `id`. An action with a transaction is checked before it, and again after it.
    pub(super) fn act(&self, id: &str, action: &SetAction, ran: Ran) -> Result<Outcome, Refusal> {
        let stored = self.live.change_set(id).map(|set| &**set);
        let found = || stored.ok_or_else(|| Refusal::NotFound(format!("change set {:?}", shown(id))));
        let open = || match found()? {
            ChangeSet { publication: Some(_), .. } => {
                Err(Refusal::conflict("the change set is already published; revert it, or create a new change set"))
            }
            set => Ok(set.clone()),
        };

        let set = match action {
            SetAction::Create { name, changes, after } => {
                let set = ChangeSet { after: after.clone(), ..self.new_set(id, name)? };
                if after.is_some() && self.live.predecessor(&set).is_none() {
                    return Err(Refusal::invalid("/after", "must be the id of an unpublished change set"));
                }
                check_request(name, Some(changes))?;
                return self.save(set, &|actor| self.run_of(changes, actor, false), ran);
            }
            SetAction::Propose { name, changes } => {
                check_request(name, Some(changes))?;
                let set = ChangeSet { is_submitted: true, ..self.new_set(id, name)? };
                return self.save(set, &|actor| self.run_of(changes, actor, false), ran);
            }
            SetAction::Apply { name, changes, with_history } => {
                check_request(name, Some(changes))?;
                let start = |actor| self.run_of(changes, actor, true).with_history(with_history);
                let is_feed = self.live.is_feed(changes, ran.as_ref().and_then(|ran| ran.as_ref().ok()));
                return self.publish(ChangeSet { is_feed, ..self.new_set(id, name)? }, &self.signature(), &start, ran);
            }
            SetAction::Edit { name, changes, expected } => {
                let old = open()?.edited();
                if let Some(expected) = expected.filter(|expected| *expected != old.revision) {
                    return Err(Refusal::RevisionMismatch { expected, actual: old.revision });
                }
                let name = name.as_ref().unwrap_or(&old.name).clone();
                check_request(&name, changes.as_ref())?;

                let start = |actor| match changes {
                    Some(changes) => self.run_of(changes, actor, false),
                    None => Run::new(self.live, Source::Sent, actor, false).with_changes_of(&old),
                };
                let ChangeSet { id, after, authors, rejection, suspension, created_at, .. } = old.clone();
                let kept =
                    ChangeSet { id, name, after, authors, rejection, suspension, created_at, ..ChangeSet::default() };
                return self.save(kept, &start, ran);
            }
            SetAction::Discard => {
                let set = open()?;
                if set.schedule.is_some() || set.suspension.is_some() {
                    return Err(Refusal::conflict(
                        "a scheduled or suspended change set cannot be discarded; an editor must unschedule it first",
                    ));
                }
                set
            }
            SetAction::Submit => {
                let set = open()?;
                if set.approval.is_some() || set.schedule.is_some() {
                    return Err(Refusal::conflict(
                        "the change set is already approved or scheduled, so it does not need to be submitted",
                    ));
                }
                ChangeSet { is_submitted: true, rejection: None, ..set }
            }
            SetAction::Approve(hash) => {
                let set = open()?;
                if set.has_author(self.stamp.actor) {
                    return Err(Refusal::Forbidden(
                        "an author of a change set cannot approve it; ask someone else to approve it".to_owned(),
                    ));
                }
                check_hash(&set, hash)?;
                if ran.transpose()?.is_none() {
                    return self.on_predecessor(&set, self.rerun(&set)).map(Outcome::Needs);
                }
                ChangeSet { approval: Some(self.signature()), rejection: None, ..set }
            }
            SetAction::Reject(comment) => {
                let mut faults = Faults::new();
                text::check_length("comment", comment, COMMENT_CHARS_MAX, &mut faults);
                Refusal::from_findings(faults, Faults::new())?;
                let rejection = Some((self.signature(), comment.clone()));
                ChangeSet { rejection, is_submitted: false, approval: None, ..open()?.interrupted("was then rejected") }
            }
            SetAction::Unschedule => ChangeSet { schedule: None, suspension: None, ..open()? },
            SetAction::Publish { hash, when, with_history } => {
                let set = open()?;
                check_hash(&set, hash)?;
                return self.publish_when(set, *when, with_history, ran);
            }
            SetAction::Revert { id, has_history, restart } => {
                return self.revert(found()?, id, *has_history, *restart, ran);
            }
        };
        Ok(set.into())
    }

    fn new_set(&self, id: &str, name: &str) -> Result<ChangeSet, Refusal> {
        text::check_id(id)?;
        if self.live.change_set(id).is_some() {
            return Err(Refusal::conflict(format!(
                "the randomly generated change set id {id:?} already exists; repeat the request to get a new id"
            )));
        }
        let authors = vec![self.stamp.actor.clone()];
        Ok(ChangeSet {
            id: id.to_owned(),
            name: name.to_owned(),
            authors,
            created_at: self.stamp.at,
            ..ChangeSet::default()
        })
    }

    fn run_of(&self, changes: &Piece, actor: Actor, publishes: bool) -> Run {
        let mut run = Run::new(self.live, Source::Sent, actor, publishes);
        run.receive(changes);
        run
    }

    fn admin(&self) -> Actor {
        Actor { admin: true, ..self.stamp.actor.clone() }
    }

    /// Returns the run that checks a saved set for conflicts.
    pub(super) fn rerun(&self, set: &ChangeSet) -> Run {
        Run::new(self.live, Source::Saved(set.id.clone()), self.admin(), false).with_changes_of(set)
    }

    /// Returns the runs of a transaction in which `run` builds on the unpublished set that `set` names in `after`.
    pub(super) fn on_predecessor(&self, set: &ChangeSet, run: Run) -> Result<Vec<Run>, Refusal> {
        self.live.check_predecessor(set)?;
        let mut runs = vec![run];
        runs.extend(self.live.predecessor(set).map(|earlier| self.rerun(earlier)));
        Ok(runs)
    }

    /// Gives `set` the content of the run that `start` returns, and makes the actor one of its authors.
    fn save(&self, mut set: ChangeSet, start: &dyn Fn(Actor) -> Run, ran: Ran) -> Result<Outcome, Refusal> {
        let actor = self.stamp.actor;
        match set.authors.iter_mut().find(|author| author.is_same_person(actor)) {
            Some(author) => author.admin &= actor.admin,
            None => set.authors.push(actor.clone()),
        }
        set.after_hash = self.live.predecessor(&set).map(|earlier| earlier.hash.clone());

        let Some(run) = ran.transpose()? else {
            let run = start(Actor { admin: set.has_only_admins(), ..actor.clone() });
            return self.on_predecessor(&set, run).map(Outcome::Needs);
        };
        self.take_content(&mut set, &run);
        self.live.check_room_for(&set, actor).map(|()| set.into())
    }

    /// Gives `set` the writes of a complete run. A saved set keeps its hash, and the warnings that still hold.
    fn take_content(&self, set: &mut ChangeSet, run: &Run) {
        let review = &run.review;
        if matches!(run.source, Source::Saved(_)) {
            self.live.drop_draft_warnings(&set.content, &mut set.warnings);
        } else {
            let hash = Sha256::digest(codec::encode(&(&set.id, &set.name, &set.after_hash, review.digest)));
            set.hash = hash.iter().map(|byte| format!("{byte:02x}")).collect();
            set.warnings = review.warnings.clone();
        }
        set.losses = run.content.opt_out_warnings(&run.base, &run.copy, &|_| true);
        set.losses.extend(review.restart_warnings());
        if set.reverts.is_some() {
            set.losses.extend(run.content.stale_reader_warnings(&run.copy));
        }

        set.content = run.content.clone();
        set.summary = review.summary.clone();
        set.has_change = review.has_change;
        set.has_edit = review.has_edit;

        // The end of a discount changes nothing until the discount has started.
        let is_too_early = !run.publishes && !review.has_change;
        let obstacle = if is_too_early { None } else { review.obstacle.clone().or_else(|| self.try_revert(set, run)) };
        set.is_revertible = obstacle.is_none();
        set.warnings.retain(|warning| !warning.starts_with(NOT_REVERTIBLE));

        // On a revert that only excludes again, the warning would read as if that revert had failed.
        if set.reverts.is_none() || set.has_edit {
            set.warnings.extend(obstacle.as_ref().map(not_revertible));
        }
        set.bytes = (review.bytes + codec::encoded_len(set) as u64).max(CHANGE_SET_BYTES_MIN as u64);
    }

    /// Returns the warning that a set with the effective changes of a complete `run` gets if it cannot be reverted.
    pub(super) fn revert_warning(&self, run: &Run, pause: &dyn Fn()) -> Option<String> {
        let review = &run.review;
        let mut set = ChangeSet {
            summary: review.summary.clone(),
            has_change: review.has_change,
            has_edit: review.has_edit,
            ..ChangeSet::default()
        };

        let effective = run.content.writes.values().filter(|write| {
            pause();
            write.is_change()
        });
        for write in effective.take(TRIAL_WRITES_MAX + 1) {
            set.content.put_write(Arc::clone(write));
        }

        let obstacle = review.obstacle.clone().or_else(|| self.try_revert(&set, run));
        obstacle.as_ref().map(not_revertible)
    }

    /// Returns the refusal of the set's revert after `run`, if a few steps of work find one.
    fn try_revert(&self, set: &ChangeSet, run: &Run) -> Option<Refusal> {
        if set.content.writes.len() > TRIAL_WRITES_MAX {
            return (!set.has_change || !set.has_edit).then(|| nothing_to_revert(set));
        }

        let after = Runner { live: &run.copy, ..*self };
        let mut inverse = Run::inverse(&run.copy, set, Removal::Delete, true, self.admin(), false);
        inverse.advance(&after, Some(set), TRIAL_WORK_BYTES).err().map(|failures| failures.into_refusal(false))
    }

    fn publish_when(&self, set: ChangeSet, when: When, with_history: &[Subject], ran: Ran) -> Result<Outcome, Refusal> {
        let start = |actor| {
            let run = Run::new(self.live, Source::Saved(set.id.clone()), actor, true);
            run.with_changes_of(&set).with_history(with_history)
        };
        match (when, set.schedule.clone()) {
            (When::Now, _) => self.publish(set.clone(), &self.signature(), &start, ran),
            (When::At(at), _) if at <= self.stamp.at => Err(Refusal::invalid("/at", "must be in the future")),
            (When::At(at), _) => {
                self.authorize(&set, &self.signature())?;
                Ok(ChangeSet { schedule: Some((at, self.signature())), suspension: None, ..set }.into())
            }
            (When::Due, Some((_, scheduler))) if self.live.is_due(&set, self.stamp.at) => {
                let published = self.publish(set.clone(), &scheduler, &start, ran);
                Ok(published.unwrap_or_else(|refusal| set.suspended(refusal.reason()).into()))
            }
            (When::Due, _) => Err(Refusal::conflict(
                "the change set is not due; wait for its scheduled time and for earlier sets, or publish it now",
            )),
        }
    }

    /// Publishes the run that `start` returns for `publisher`, if the set may be published and has no conflict.
    fn publish(
        &self,
        mut set: ChangeSet,
        publisher: &Signature,
        start: &dyn Fn(Actor) -> Run,
        ran: Ran,
    ) -> Result<Outcome, Refusal> {
        let actor = self.authorize(&set, publisher)?;
        if let Some(earlier) = self.live.predecessor(&set) {
            return Err(Refusal::conflict(format!(
                "this set builds on {}; publish that set first, or schedule it for an earlier time",
                earlier.describe()
            )));
        }
        self.live.check_predecessor(&set)?;

        let Some(run) = ran.transpose()?.filter(|run| run.publishes && run.actor == actor) else {
            return Ok(Outcome::Needs(vec![start(actor)]));
        };
        if !run.review.has_change && set.has_edit {
            self.live.check_not_too_early(&set, self.stamp.at)?;
        }

        // A revert restores the values that were really replaced.
        self.take_content(&mut set, &run);
        let publication = Some((Signature { at: self.stamp.at, ..publisher.clone() }, self.stamp.revision));
        let set = ChangeSet { publication, schedule: None, suspension: None, ..set };
        Ok(Outcome::Set(Box::new(set), Some(Box::new(run))))
    }

    /// Checks a set's approval and keys, and returns `publisher` with the rights that its changes get.
    fn authorize(&self, set: &ChangeSet, publisher: &Signature) -> Result<Actor, Refusal> {
        let is_approved = set.approval.as_ref().is_some_and(|approval| self.is_still_valid(approval));
        if self.live.settings().require_approval && !is_approved && !set.is_feed {
            let reason = if set.approval.is_some() {
                ", because its approver's key was revoked, rotated or has expired"
            } else {
                ""
            };
            return Err(Refusal::conflict(format!(
                "the change set needs an approval{reason}; ask an approver who is not one of its authors"
            )));
        }

        if !self.is_still_valid(publisher) {
            return Err(Refusal::Forbidden(
                "the API key that scheduled the change set was revoked, rotated or has expired; \
                 publish or schedule the set again with a valid key"
                    .to_owned(),
            ));
        }
        set.authors.iter().try_for_each(|author| self.catalog.check_key(author))?;

        // Without an approval, nobody has confirmed that an admin's draft is ready.
        let admin = set.has_only_admins() && (is_approved || publisher.actor.admin);
        Ok(Actor { admin, ..publisher.actor.clone() })
    }

    /// Returns false if the key of an action was revoked or rotated since, or has expired. A rotation answers a theft.
    fn is_still_valid(&self, Signature { actor, secret, .. }: &Signature) -> bool {
        let is_valid = |current: &ApiSecret| *secret == Some(current.fingerprint()) && self.stamp.at < current.until;
        actor.key.is_none() || self.catalog.secret_of(actor).is_some_and(is_valid)
    }

    fn revert(
        &self,
        set: &ChangeSet,
        id: &str,
        has_history: bool,
        restart: bool,
        ran: Ran,
    ) -> Result<Outcome, Refusal> {
        if set.publication.is_none() || set.reverted_by.is_some() {
            return Err(Refusal::conflict(
                "only a change set with the status published can be reverted; \
                 edit or discard an unpublished one instead",
            ));
        }

        if !set.is_revertible {
            let reason = set.warnings.iter().find(|warning| warning.starts_with(NOT_REVERTIBLE));
            return Err(Refusal::conflict(reason.map_or(NOT_REVERTIBLE, String::as_str)));
        }

        let needs_approval = self.live.settings().require_approval;
        let start = |actor| {
            // While a revert waits for approval, customers can still come to see a new offer. Its deletion would then fail.
            let must_pause = has_history || needs_approval && set.may_gain_history();
            let removal = if must_pause { Removal::Pause } else { Removal::Delete };
            Run::inverse(self.live, set, removal, restart, actor, !needs_approval)
        };

        let name = format!("Revert {}", start_of(&set.name).trim_end());
        let inverse =
            ChangeSet { reverts: Some(set.id.clone()), is_submitted: needs_approval, ..self.new_set(id, &name)? };
        if needs_approval {
            self.save(inverse, &start, ran)
        } else {
            self.publish(inverse, &self.signature(), &start, ran)
        }
    }
}

impl ChangeSet {
    fn has_only_admins(&self) -> bool {
        self.authors.iter().all(|author| author.admin)
    }
}

fn not_revertible(obstacle: &Refusal) -> String {
    format!("{NOT_REVERTIBLE}: {}", obstacle.reason())
}

/// Checks a set's name, and the number of its new `changes`.
fn check_request(name: &str, changes: Option<&Piece>) -> Result<(), Refusal> {
    let mut faults = Faults::new();
    text::check_name("name", name, &mut faults);
    if changes.is_some_and(|piece| piece.offset > 0 || !(1..=CHANGE_SET_CHANGES_MAX).contains(&piece.total)) {
        faults.add_at("changes", format!("must have 1 to {CHANGE_SET_CHANGES_MAX} items"));
    }
    Refusal::from_findings(faults, Faults::new())
}

fn check_hash(set: &ChangeSet, hash: &str) -> Result<(), Refusal> {
    if set.hash == hash {
        return Ok(());
    }
    Err(Refusal::conflict(
        "the hash does not match, so the change set was edited after you read it; \
         review it again and send its current hash",
    ))
}
