//! The transitions of a stored change set.

use std::sync::Arc;

use super::run::{Failure, Run, Runner, digest};
use super::undo::Removal;
use super::{Change, ChangeSet, SetAction, Signature, Subject, When};
use crate::catalog::Catalog;
use crate::catalog::command::{Actor, Op, Stamp};
use crate::catalog::refusal::{Changed, Refusal, shown, start_of};
use crate::catalog::tenant::TenantCatalog;
use crate::catalog::validate::common::text;
use crate::codec::decoded_size;
use crate::collections::SortDyn;
use crate::fields::fault::Faults;
use crate::keys::TenantId;
use crate::limits::{CHANGE_SET_BYTES_MAX, CHANGE_SET_BYTES_MIN, CHANGES_MAX, COMMENT_CHARS_MAX};
use crate::value::Value;

/// The start of the warning about a set that cannot be reverted.
const NOT_REVERTIBLE: &str = "the change set cannot be reverted";

/// The result of an action, before it is stored.
struct Outcome {
    set: ChangeSet,
    /// The run of the set's changes, if the action has published them.
    published: Option<Run>,
}

impl From<ChangeSet> for Outcome {
    fn from(set: ChangeSet) -> Self {
        Outcome { set, published: None }
    }
}

impl Catalog {
    /// Suspends all scheduled sets in a restored catalog, because somebody may have canceled them after the backup.
    pub fn suspend_schedules(&mut self) {
        for tenant in self.tenants.values_mut() {
            for set in tenant.scheduled_sets() {
                let set = ChangeSet::clone(&set).interrupted("the cluster was restored from a backup");
                tenant.insert_change_set(Arc::new(set));
            }
        }
    }

    /// Applies an action to the change set `id`. `op` is the whole operation, for the audit trail.
    pub(crate) fn act_on_change_set(
        &mut self,
        tenant_id: &TenantId,
        (op, id, action): (&Op, &str, &SetAction),
        stamp: &Stamp<'_>,
    ) -> Result<Changed, Refusal> {
        let stored = self.tenant_mut(tenant_id)?.change_set(id).cloned();
        let runner = Runner { catalog: self, tenant: tenant_id, stamp: *stamp, with_history: &[] };
        let Outcome { set, published } = runner.act(id, stored.as_deref(), action)?;

        let tenant = self.tenant_mut(tenant_id)?;
        let mut changed = Changed::plain(&set.id, Vec::new());
        if let Some(run) = published {
            (*tenant, changed) =
                (run.after, Changed { effect: run.changed.effect, excludes: run.changed.excludes, ..changed });
            if let Some(at) = stored.as_ref().and_then(|stored| stored.publish_at()) {
                tenant.hand_on(at, &set.writes);
            }
        }
        tenant.state.revision = stamp.revision;

        // Drafting leaves no audit entries, so that a drafter cannot push other entries out of the trail.
        let is_drafting = matches!(
            action,
            SetAction::Create { .. } | SetAction::Edit { .. } | SetAction::Submit | SetAction::Discard
        );
        let is_audited =
            !is_drafting || stored.is_some_and(|stored| stored.approval.is_some() || stored.schedule.is_some());

        let before = if *action == SetAction::Discard {
            tenant.change_sets.remove_cow(&set.id);
            set.audited()
        } else {
            tenant.store_change_set(set, stamp);
            Value::Null
        };

        if is_audited {
            tenant.note(op, before, &changed, stamp);
        }
        Ok(changed)
    }
}

impl TenantCatalog {
    /// Stores a set. A published one marks the set that it reverts, and pushes out the oldest published sets.
    fn store_change_set(&mut self, set: ChangeSet, stamp: &Stamp<'_>) {
        let is_published = |set: &ChangeSet| set.publication.is_some();
        if is_published(&set) {
            let reverted = set.reverts.as_ref().and_then(|id| self.change_set(id));
            let reverted = reverted.map(|old| ChangeSet { reverted_by: Some(set.id.clone()), ..ChangeSet::clone(old) });
            reverted.into_iter().for_each(|old| self.put_change_set(old, stamp));
            let mut older: Vec<_> = self.change_sets().filter(|set| is_published(set)).cloned().collect();
            older.sort_dyn_by_key(|set| set.publication.as_ref().map(|(_, revision)| *revision));
            let mut bytes = self.change_set_bytes(is_published) + set.bytes;
            for oldest in older {
                if bytes <= self.quotas().change_set_bytes / 2 {
                    break;
                }
                bytes -= oldest.bytes;
                self.change_sets.remove_cow(&oldest.id);
            }
        }
        self.put_change_set(set, stamp);
    }

    fn put_change_set(&mut self, set: ChangeSet, stamp: &Stamp<'_>) {
        let set = ChangeSet { updated_at: stamp.at, revision: stamp.revision, ..set };
        self.insert_change_set(Arc::new(set));
    }

    /// Refuses an unpublished set that the quota has no room for. The last quarter of the room is for admins, and no
    /// other author gets more than a quarter.
    fn check_room_for(&self, set: &ChangeSet, author: &Actor) -> Result<(), Refusal> {
        let room = self.quotas().change_set_bytes / 2;
        let is_other = |other: &ChangeSet| other.publication.is_none() && other.id != set.id;
        let all = set.bytes + self.change_set_bytes(is_other);
        let own = set.bytes + self.change_set_bytes(|other| is_other(other) && other.has_author(author));
        if author.admin && all <= room || all <= room / 4 * 3 && own <= room / 4 {
            return Ok(());
        }
        Err(Refusal::conflict("your share of the quota changeSetBytes is used up; publish or discard change sets"))
    }
}

impl Runner<'_> {
    fn current(&self) -> &TenantCatalog {
        &self.catalog.tenants[self.tenant]
    }

    fn signature(&self) -> Signature {
        Signature { actor: self.stamp.actor.clone(), at: self.stamp.at }
    }

    fn act(&self, id: &str, stored: Option<&ChangeSet>, action: &SetAction) -> Result<Outcome, Refusal> {
        let found = || stored.ok_or_else(|| Refusal::NotFound(format!("change set {:?}", shown(id))));
        let open = || match found()? {
            ChangeSet { publication: Some(_), .. } => {
                Err(Refusal::conflict("the change set is already published; revert it, or create a new change set"))
            }
            set => Ok(set.clone()),
        };

        let set = match action {
            SetAction::Create { name, changes, after } => {
                let set = ChangeSet { after: after.clone(), ..self.new_set(id)? };
                if after.is_some() && self.current().predecessor(&set).is_none() {
                    return Err(Refusal::invalid("/after", "must be the id of an unpublished change set"));
                }
                self.save(set, name, changes)?
            }
            SetAction::Edit { name, changes, expected } => {
                let old = open()?.interrupted("was then edited");
                if let Some(expected) = expected.filter(|expected| *expected != old.revision) {
                    return Err(Refusal::RevisionMismatch { expected, actual: old.revision });
                }
                let ChangeSet { id, after, authors, rejection, suspension, created_at, .. } = old;
                let kept = ChangeSet { id, after, authors, rejection, suspension, created_at, ..ChangeSet::default() };
                self.save(kept, name.as_ref().unwrap_or(&old.name), changes.as_ref().unwrap_or(&old.changes))?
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
                self.current().preview(self.tenant, &set, self.stamp.at).map_err(Refusal::conflict)?;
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
                return Runner { with_history, ..*self }.publish_when(set, *when);
            }
            SetAction::Revert { id, has_history } => return self.revert(found()?, id, *has_history),
        };
        Ok(set.into())
    }

    fn new_set(&self, id: &str) -> Result<ChangeSet, Refusal> {
        text::check_id(id)?;
        if self.current().change_set(id).is_some() {
            return Err(Refusal::conflict(format!(
                "the randomly generated change set id {id:?} already exists; repeat the request to get a new id"
            )));
        }
        Ok(ChangeSet { id: id.to_owned(), created_at: self.stamp.at, ..ChangeSet::default() })
    }

    /// Gives `set` new content, and makes the actor one of its authors.
    fn save(&self, set: ChangeSet, name: &str, changes: &[Change]) -> Result<ChangeSet, Refusal> {
        let set = self.with_content(set, name, changes)?;
        self.current().check_room_for(&set, self.stamp.actor).map(|()| set)
    }

    fn with_content(&self, mut set: ChangeSet, name: &str, changes: &[Change]) -> Result<ChangeSet, Refusal> {
        let mut faults = Faults::new();
        text::check_name("name", name, &mut faults);
        text::check_not_empty("changes", changes, &mut faults);
        text::check_count("changes", changes, CHANGES_MAX, &mut faults);
        Refusal::from_findings(faults, Faults::new())?;

        let actor = self.stamp.actor;
        match set.authors.iter_mut().find(|author| author.is_same_person(actor)) {
            Some(author) => author.admin &= actor.admin,
            None => set.authors.push(actor.clone()),
        }

        // Publishing checks the authors' rights. Until then, lacking ones are only a warning.
        let [own, admin] = [set.has_only_admins(), true].map(|admin| Actor { admin, ..actor.clone() });
        let live = self.current();
        set.after_hash = live.predecessor(&set).map(|earlier| earlier.hash.clone());
        let start = self.as_actor(&admin).starting_point(live, &set)?;
        let run = match self.as_actor(&own).run(&start, changes, Some(live)) {
            Err(failure @ Failure { refusal: Refusal::Forbidden(_), .. }) => {
                set.warnings.push(format!(
                    "the authors of the change set lack permission to publish it: {}",
                    failure.in_request().reason()
                ));
                self.as_actor(&admin).run(&start, changes, Some(live))
            }
            ran => ran,
        };
        let Run { after, changes, mut writes, .. } = run.map_err(Failure::in_request)?;

        for write in &writes {
            let Subject::Entity(kind, id) = &write.subject else { continue };
            let mut found = after.warnings(*kind, id, &write.after, self.stamp.at);
            found.extend(write.new_caps.iter().map(|cap| format!("its cap {cap} starts counting at 0")));
            set.warnings.extend(found.into_iter().map(|warning| format!("{}: {warning}", write.describe())));
        }

        let hash = digest(&(&set.id, name, &set.after_hash, &changes, &writes));
        set.hash = hash.iter().map(|byte| format!("{byte:02x}")).collect();
        writes.iter_mut().for_each(|write| write.record_expectations(&start, &after));

        let mut set = ChangeSet { name: name.to_owned(), changes, writes, ..set };
        self.try_revert(&mut set, &after);
        set.measured()
    }

    /// Records whether `set` can be reverted in the catalog `after` it.
    fn try_revert(&self, set: &mut ChangeSet, after: &TenantCatalog) {
        let admin = Actor { admin: true, ..self.stamp.actor.clone() };
        let undone = self.as_actor(&admin).undo(after, &set.writes, Removal::Delete);
        set.is_revertible = undone.is_ok();
        set.warnings.retain(|warning| !warning.starts_with(NOT_REVERTIBLE));
        set.warnings.extend(undone.err().map(|refusal| format!("{NOT_REVERTIBLE}: {}", refusal.reason())));
    }

    fn as_actor<'b>(&'b self, actor: &'b Actor) -> Runner<'b> {
        Runner { stamp: Stamp { actor, ..self.stamp }, ..*self }
    }

    fn publish_when(&self, set: ChangeSet, when: When) -> Result<Outcome, Refusal> {
        match (when, set.schedule.clone()) {
            (When::Now, _) => self.publish(set, &self.signature()),
            (When::At(at), _) if at <= self.stamp.at => Err(Refusal::invalid("/at", "must be in the future")),
            (When::At(at), _) => {
                self.authorize(&set, &self.signature())?;
                Ok(ChangeSet { schedule: Some((at, self.signature())), suspension: None, ..set }.into())
            }
            (When::Due, Some((_, scheduler))) if self.current().is_due(&set, self.stamp.at) => {
                let published = self.publish(set.clone(), &scheduler);
                Ok(published.unwrap_or_else(|refusal| set.suspended(refusal.reason()).into()))
            }
            (When::Due, _) => Err(Refusal::conflict(
                "the change set is not due; wait for its scheduled time and for earlier sets, or publish it now",
            )),
        }
    }

    /// Runs a set's changes for `publisher`, if the set may be published and has no conflict.
    fn publish(&self, mut set: ChangeSet, publisher: &Signature) -> Result<Outcome, Refusal> {
        let actor = self.authorize(&set, publisher)?;
        if let Some(earlier) = self.current().predecessor(&set) {
            return Err(Refusal::conflict(format!(
                "this set builds on {}; publish that set first, or schedule it for an earlier time",
                earlier.describe()
            )));
        }
        self.current().check_predecessor(&set)?;
        let mut run = self.as_actor(&actor).run_saved(self.current(), &set)?;
        if run.writes.iter().all(|write| write.before == write.after) && !set.only_revokes() {
            self.current().check_not_too_early(&set, self.stamp.at)?;
        }

        // A revert restores the values that were really replaced.
        let is_as_saved = set.writes.iter().zip(&run.writes).all(|(saved, actual)| saved.before == actual.before);
        set.writes = std::mem::take(&mut run.writes);
        set.writes.iter_mut().for_each(|write| write.claims.clear());
        if !is_as_saved {
            self.try_revert(&mut set, &run.after);
        }

        let publication = Some((Signature { actor: publisher.actor.clone(), at: self.stamp.at }, self.stamp.revision));
        let set = ChangeSet { publication, schedule: None, suspension: None, ..set.measured()? };
        Ok(Outcome { set, published: Some(run) })
    }

    /// Checks a set's approval and keys, and returns `publisher` with the rights that its changes get.
    fn authorize(&self, set: &ChangeSet, publisher: &Signature) -> Result<Actor, Refusal> {
        let is_approved = set.approval.as_ref().is_some_and(|approval| self.is_still_valid(approval));
        if self.current().settings().require_approval && !is_approved {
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
    fn is_still_valid(&self, Signature { actor, at }: &Signature) -> bool {
        actor.key.as_ref().is_none_or(|(home, id)| {
            let key = self.catalog.tenant(home).and_then(|tenant| tenant.api_key(id));
            key.is_some_and(|key| key.secret.created_at <= *at && self.stamp.at < key.secret.until)
        })
    }

    fn revert(&self, set: &ChangeSet, id: &str, has_history: bool) -> Result<Outcome, Refusal> {
        if set.publication.is_none() || set.reverted_by.is_some() {
            return Err(Refusal::conflict(
                "only a change set with the status published can be reverted; \
                 edit or discard an unpublished one instead",
            ));
        }

        let tenant = self.current();
        let admin = Actor { admin: true, ..self.stamp.actor.clone() };
        let needs_approval = tenant.settings().require_approval;
        // While a revert waits for approval, customers can still come to see a new offer. Its deletion would then fail.
        let removal = if has_history || needs_approval { Removal::Pause } else { Removal::Delete };
        let changes = self.as_actor(&admin).undo(tenant, &set.writes, removal)?;

        let name = format!("Revert {}", start_of(&set.name).trim_end());
        let inverse = ChangeSet { reverts: Some(set.id.clone()), is_submitted: needs_approval, ..self.new_set(id)? };
        if needs_approval {
            self.save(inverse, &name, &changes).map(Outcome::from)
        } else {
            self.publish(self.with_content(inverse, &name, &changes)?, &self.signature())
        }
    }
}

impl ChangeSet {
    /// Returns the set with its `bytes`, unless it is too large.
    fn measured(self) -> Result<ChangeSet, Refusal> {
        let bytes = decoded_size(&self);
        if bytes > CHANGE_SET_BYTES_MAX {
            return Err(Refusal::invalid("/changes", "are too large for one change set; split the set"));
        }
        Ok(ChangeSet { bytes: bytes.max(CHANGE_SET_BYTES_MIN) as u64, ..self })
    }

    fn has_only_admins(&self) -> bool {
        self.authors.iter().all(|author| author.admin)
    }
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
