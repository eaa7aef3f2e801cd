//! The order of scheduled change sets, and the projection that finds those that will fail (docs/adr/0077).

use std::sync::Arc;

use super::actions::Outcome;
use super::run::Runner;
use super::{ChangeSet, SetAction, Subject, When};
use crate::calendar::iso;
use crate::catalog::Catalog;
use crate::catalog::command::{Actor, Command, Op, Stamp};
use crate::catalog::refusal::{Refusal, shown};
use crate::catalog::tenant::TenantCatalog;
use crate::keys::{Revision, TenantId};
use crate::limits::CHANGE_SET_OVERDUE_MS;
use crate::time::Timestamp;

/// Maximum number of the entities that two sets share which a warning names, or whose fields a check compares.
const OVERLAP_READ_MAX: usize = 20;

/// A scheduled set that cannot be published at its time.
#[derive(Clone, Debug)]
pub struct FailingSet {
    /// The scheduled set.
    pub set: Arc<ChangeSet>,
    /// The reason why its publication will be refused.
    pub problem: String,
}

/// The effort that a projection spends on [long](ChangeSet::is_long) sets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Depth {
    /// Runs every set.
    Full,
    /// Only screens long sets, and the sets that depend on them.
    Quick,
}

impl ChangeSet {
    /// Returns the words by which a message names the set.
    pub fn describe(&self) -> String {
        format!("the change set {:?} ({})", shown(&self.name), self.id)
    }

    /// Returns the time for which the set is scheduled.
    pub fn publish_at(&self) -> Option<Timestamp> {
        self.schedule.as_ref().map(|(at, _)| *at)
    }

    /// Returns true if the set is still scheduled well after its time.
    pub fn is_overdue(&self, now: Timestamp) -> bool {
        self.publish_at().is_some_and(|at| at.plus_ms(CHANGE_SET_OVERDUE_MS) < now)
    }

    /// Returns true for an unpublished set that only excludes offers, or revokes the tokens or trust of sites.
    pub fn only_revokes(&self) -> bool {
        !self.has_edit && self.publication.is_none()
    }

    fn overlaps(&self, other: &ChangeSet) -> bool {
        self.content.overlap(&other.content).next().is_some()
    }

    /// Returns the set with a suspension in place of its schedule, if it has one.
    pub(super) fn interrupted(self, cause: &str) -> ChangeSet {
        let Some(at) = self.publish_at() else { return self };
        self.suspended(format!(
            "the change set was scheduled for {}, but {cause}; review the set, then publish or schedule it again",
            iso(at)
        ))
    }

    /// Returns the set as an edit leaves it. The edit may have removed the cause of an earlier suspension.
    pub(super) fn edited(self) -> ChangeSet {
        if self.suspension.is_none() {
            return self.interrupted("was then edited");
        }
        let reason = "the change set was suspended, and then edited; review the set, then publish or schedule it again";
        self.suspended(reason.to_owned())
    }

    pub(super) fn suspended(self, reason: String) -> ChangeSet {
        ChangeSet { schedule: None, suspension: Some(reason), is_submitted: false, ..self }
    }
}

impl Runner<'_> {
    /// Returns a due set as published or suspended, without running its changes. `pending` is as in [`TenantCatalog::screen`].
    fn screened(&self, set: &ChangeSet, publish: &SetAction, pending: &[Arc<ChangeSet>]) -> ChangeSet {
        let problem = match self.act(&set.id, publish, None) {
            Ok(Outcome::Needs(_)) => self.live.screen(set, pending),
            Ok(Outcome::Set(refused, _)) => refused.suspension,
            Err(refusal) => Some(refusal.reason()),
        };
        if let Some(problem) = problem {
            return set.clone().suspended(problem);
        }

        let publication = set.schedule.clone().map(|(_, scheduler)| (scheduler, self.stamp.revision));
        ChangeSet { publication, schedule: None, ..set.clone() }
    }
}

impl TenantCatalog {
    /// Returns true if any change set is scheduled. O(1).
    pub fn has_schedule(&self) -> bool {
        !self.schedule.is_empty()
    }

    /// Returns the scheduled sets in the order of their publication: by time, then by id.
    pub fn scheduled_sets(&self) -> Vec<Arc<ChangeSet>> {
        self.schedule.iter().filter_map(|(_, id)| self.change_set(id).cloned()).collect()
    }

    /// Adds or replaces a set, and keeps the index of scheduled sets up to date.
    pub(crate) fn insert_change_set(&mut self, set: Arc<ChangeSet>) {
        if let Some(at) = self.change_set(&set.id).and_then(|old| old.publish_at()) {
            self.schedule.remove(&(at, set.id.clone()));
        }
        self.schedule.extend(set.publish_at().map(|at| (at, set.id.clone())));
        self.change_sets.insert_cow(set.id.clone(), set);
    }

    /// Returns the set that `set` names in `after`, while that set is stored and unpublished.
    pub(super) fn predecessor(&self, set: &ChangeSet) -> Option<&Arc<ChangeSet>> {
        self.change_set(set.after.as_ref()?).filter(|earlier| earlier.publication.is_none())
    }

    /// Refuses a follow-up set unless the set that it was reviewed on still has the same content.
    pub(super) fn check_predecessor(&self, set: &ChangeSet) -> Result<(), Refusal> {
        let (Some(id), Some(hash)) = (&set.after, &set.after_hash) else { return Ok(()) };
        let cause = match self.change_set(id) {
            None => "no longer exists",
            Some(earlier) if earlier.hash != *hash => "was edited",
            Some(earlier) if earlier.reverted_by.is_some() => "was reverted",
            Some(_) => return Ok(()),
        };
        Err(Refusal::conflict(format!(
            "this set builds on the change set {id}, which {cause}; review this set, and save it again"
        )))
    }

    /// Refuses a set that changes nothing, if it would overtake a set that writes the same fields.
    /// The end of a discount would otherwise be used up before the discount starts.
    pub(super) fn check_not_too_early(&self, set: &ChangeSet, now: Timestamp) -> Result<(), Refusal> {
        let shares_fields = |other: &ChangeSet| {
            let mut shared = set.content.overlap(&other.content).enumerate();
            shared.any(|(count, (ours, _))| {
                count == OVERLAP_READ_MAX || !set.content.shared_fields(ours, &other.content).is_empty()
            })
        };

        let mut earlier = set.inherits.iter().filter_map(|id| self.change_set(id)).map(|start| &**start);
        let has_followed_start = set.has_change || earlier.any(shares_fields);
        let is_on_time = has_followed_start && set.publish_at().is_some_and(|at| at <= now);

        for other in self.change_sets().filter(|other| other.id != set.id) {
            let is_overtaken = other.suspension.is_some() || other.schedule.is_some() && !is_on_time;
            if is_overtaken && shares_fields(other) {
                return Err(Refusal::conflict(format!(
                    "this set changes nothing yet, because {} sets the same fields and is not published; \
                     publish or unschedule that set first, and then save this set again",
                    other.describe()
                )));
            }
        }
        Ok(())
    }

    /// Returns true if a scheduled set's time has come, and it waits for no earlier set.
    pub fn is_due(&self, set: &ChangeSet, now: Timestamp) -> bool {
        let is_awaited = |earlier: &Arc<ChangeSet>| {
            set.after.as_ref() == Some(&earlier.id) || !set.only_revokes() && set.overlaps(earlier)
        };
        let ids = self.schedule.iter().map(|(_, id)| id).take_while(|id| **id != set.id);
        set.publish_at().is_some_and(|at| at <= now) && !ids.filter_map(|id| self.change_set(id)).any(is_awaited)
    }

    /// Makes the sets that are scheduled later than `at` expect the new values of `published`, where they accepted the
    /// old ones. O(size of the scheduled sets).
    pub(super) fn hand_on(&mut self, at: Timestamp, published: &ChangeSet) {
        for mut set in self.scheduled_sets() {
            if set.publish_at() > Some(at) && set.overlaps(published) {
                Arc::make_mut(&mut set).inherits.push(published.id.clone());
                self.insert_change_set(set);
            }
        }
    }

    /// Returns a warning for each other approved or scheduled set that writes an entity of `set`, and for the opt-outs
    /// that lapse only because of later writes or earlier scheduled sets.
    pub fn overlap_warnings(&self, set: &ChangeSet) -> Vec<String> {
        let mut warnings = self.late_move_warnings(set);
        for other in self.change_sets().filter(|other| other.id != set.id && other.publication.is_none()) {
            let stage = match other.publish_at() {
                Some(at) => format!("scheduled for {}", iso(at)),
                None if other.approval.is_some() => "approved".to_owned(),
                None => continue,
            };

            let mut shared = Vec::new();
            let mut overlap = set.content.overlap(&other.content);
            for (ours, write) in overlap.by_ref().take(OVERLAP_READ_MAX) {
                let fields = set.content.shared_fields(ours, &other.content).join(", ");
                let entity = write.describe();
                shared.push(if fields.is_empty() { entity } else { format!("{entity}, where both set {fields}") });
            }
            shared.extend(overlap.next().map(|_| "further entities".to_owned()));
            if !shared.is_empty() {
                warnings.push(format!(
                    "{} is {stage}, and also writes {}; check that the two sets fit together",
                    other.describe(),
                    shared.join(", and ")
                ));
            }
        }
        warnings
    }

    /// Publishes the scheduled sets on a copy of the catalog, each at its time, and returns those that fail.
    /// Returns `None` once `is_wanted` is false. `with_history` is as in [`SetAction::Publish`].
    pub fn failing_sets(
        &self,
        tenant: &TenantId,
        now: Timestamp,
        with_history: &[Subject],
        depth: Depth,
        is_wanted: &dyn Fn() -> bool,
    ) -> Option<Vec<FailingSet>> {
        let mut copy = Catalog::of_tenant(tenant.clone(), self.clone());
        let mut failing = Vec::new();
        let mut screened: Vec<Arc<ChangeSet>> = Vec::new();
        for (set, revision) in self.scheduled_sets().into_iter().zip(self.revision().0 + 1..) {
            if !is_wanted() {
                return None;
            }
            let action =
                SetAction::Publish { hash: set.hash.clone(), when: When::Due, with_history: with_history.to_vec() };
            let at = set.publish_at().map_or(now, |at| at.max(now));
            let actor = Actor::system("schedule");

            let is_awaited =
                |earlier: &Arc<ChangeSet>| set.after.as_ref() == Some(&earlier.id) || set.overlaps(earlier);
            if depth == Depth::Quick && (set.is_long() || screened.iter().any(is_awaited)) {
                let stamp = Stamp::new(&actor, at, Revision(revision));
                let runner = Runner { catalog: &copy, tenant, live: &copy.tenants[tenant], stamp };
                let tried = runner.screened(runner.live.change_set(&set.id)?, &action, &screened);
                match tried.suspension.clone() {
                    Some(problem) => failing.push(FailingSet { set, problem }),
                    None => screened.push(set),
                }
                copy.tenant_mut(tenant).ok()?.insert_change_set(Arc::new(tried));
                continue;
            }

            let op = Op::ChangeSet { id: set.id.clone(), action };
            let command = Command { tenant: tenant.clone(), actor, at, op };
            let problem = match copy.rehearse_while(Revision(revision), &command, is_wanted) {
                Err(Refusal::Busy) => return None,
                Ok(_) => copy.tenants[tenant].change_set(&set.id).and_then(|tried| tried.suspension.clone()),
                Err(refusal) => Some(refusal.reason()),
            };
            failing.extend(problem.map(|problem| FailingSet { set, problem }));
        }
        Some(failing)
    }

    /// Returns the sets that fail only because of `command`, an action on a set. That set counts even if it failed before.
    /// Returns `None` if the command is refused, or once `is_wanted` is false.
    pub fn sets_broken_by(
        &self,
        command: &Command,
        depth: Depth,
        is_wanted: &dyn Fn() -> bool,
    ) -> Option<Vec<FailingSet>> {
        let Command { tenant, at, op, .. } = command;
        let mut copy = Catalog::of_tenant(tenant.clone(), self.clone());
        let own_id = copy.rehearse_while(Revision(self.revision().0 + 1), command, is_wanted).ok()?.id;

        let with_history: &[Subject] =
            if let Op::ChangeSet { action: SetAction::Publish { with_history, .. }, .. } = op {
                with_history
            } else {
                &[]
            };
        let mut failing = copy.tenants[tenant].failing_sets(tenant, *at, with_history, depth, is_wanted)?;
        if !failing.is_empty() {
            let known = self.failing_sets(tenant, *at, &[], depth, is_wanted)?;
            failing.retain(|new| new.set.id == own_id || known.iter().all(|old| old.set.id != new.set.id));
        }
        Some(failing)
    }
}
