//! Carries a run over several commands, keeps other writes out meanwhile, and publishes its copy (docs/adr/0078).

use std::collections::BTreeSet;
use std::mem::take;
use std::sync::Arc;

use bincode::{Decode, Encode};

use super::actions::Outcome;
use super::approval::revokes;
use super::content::{Separate, Version};
use super::run::{Run, Runner, Source};
use super::{ChangeSet, Content, Failures, Piece, SetAction, Subject};
use crate::catalog::api_key::ApiSecret;
use crate::catalog::command::{Actor, Op, Stamp};
use crate::catalog::kinds::{EntityKind, for_kind};
use crate::catalog::refusal::{Changed, Refusal};
use crate::catalog::tenant::{Stored, TenantCatalog};
use crate::catalog::validate::site;
use crate::catalog::write::audit::differing;
use crate::catalog::{Catalog, TrailEntry};
use crate::keys::{Revision, TenantId};
use crate::limits::{CASCADE_MAX, STEP_WORK_BYTES, TRANSACTION_IDLE_MS};
use crate::time::Timestamp;
use crate::value::Value;

/// A further command of an open transaction.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub enum Step {
    /// Adds the next piece of the changes, if one is left, and does more of the work.
    Continue(Option<Piece>),
    /// Drops the transaction. A refusal leaves it open, because a refused command changes nothing.
    Cancel,
}

/// A write that is being prepared on a copy of the catalog.
#[derive(Clone, Debug, Encode, Decode)]
pub(crate) struct Transaction {
    /// The revision of the first command.
    id: Revision,
    actor: Actor,
    /// The fingerprint of the secret that the actor's API key had at the first command.
    secret: Option<u64>,
    /// The time of the latest command.
    at: Timestamp,
    /// The id of the set and the action on it, without its changes; `None` for an entity route.
    action: Option<(String, SetAction)>,
    /// The stored sets that the transaction relies on, with their revisions.
    sets: Vec<(String, Revision)>,
    /// True for a set that only excludes or revokes. It runs beside the other transactions.
    is_urgent: bool,
    /// The offers and sites that were excluded or revoked since the copy was made.
    revoked: BTreeSet<Subject>,
    /// The run, followed by that of the set that it builds on, until that one is complete. Never empty.
    pub(crate) runs: Separate<Vec<Run>>,
}

/// The result of changes on a copy of the catalog.
#[derive(Debug)]
pub struct Trial {
    /// The catalog after the changes.
    pub after: TenantCatalog,
    /// The changes and their writes.
    pub content: Content,
    /// The failures. If there are any, `after` has only the changes that could be applied.
    pub failures: Failures,
    /// The warning that the publication of the changes cannot be reverted.
    pub revert_warning: Option<String>,
}

fn interrupted(cause: &str) -> Refusal {
    Refusal::conflict(format!("nothing was changed, because {cause} while this call was in progress; repeat the call"))
}

impl Transaction {
    fn publishes(&self) -> bool {
        self.runs[0].publishes
    }

    /// Returns the transaction's lane. A tenant has at most one open transaction in each.
    fn lane(&self) -> (bool, bool) {
        (self.publishes(), self.is_urgent)
    }

    /// Returns true if this transaction must not do a step while `other` is open.
    fn waits_for(&self, other: &Transaction) -> bool {
        let is_overtaken = self.publishes() && other.publishes() && other.is_urgent;
        other.id != self.id && !other.is_expired(self.at) && (other.lane() == self.lane() || is_overtaken)
    }

    fn is_expired(&self, now: Timestamp) -> bool {
        self.at.plus_ms(TRANSACTION_IDLE_MS) < now
    }
}

impl Runner<'_> {
    /// Does one step of a transaction's `runs`. Returns true once the first is complete.
    fn step(&self, runs: &mut Vec<Run>) -> Result<bool, Refusal> {
        if let [own, earlier] = &mut runs[..] {
            let set = earlier.origin(self.live);
            let is_complete = earlier.advance(self, set, STEP_WORK_BYTES).map_err(|failures| {
                Refusal::conflict(format!(
                    "this set builds on {}, which conflicts with the live catalog: {}",
                    set.map(ChangeSet::describe).unwrap_or_default(),
                    failures.into_refusal(false).reason()
                ))
            })?;
            if !is_complete {
                return Ok(false);
            }
            own.start_from(&earlier.copy);
            runs.pop();
        }

        let run = &mut runs[0];
        let advanced = run.advance(self, run.origin(self.live), STEP_WORK_BYTES);
        advanced.map_err(|failures| failures.into_refusal(run.source == Source::Sent))
    }

    /// Brings a complete run up to date with the exclusions, revocations and other tenants' sites since its start.
    fn catch_up(&self, run: &mut Run, revoked: &BTreeSet<Subject>) -> Result<(), Refusal> {
        // An exclusion's other fields can add a category or a cap, even if a later one restores those fields.
        let [then, now] = [&**run.base, self.live].map(TenantCatalog::counters);
        if then.next != now.next || then.next_cap != now.next_cap {
            return Err(interrupted("an excluded offer was edited"));
        }

        for subject in revoked {
            let Subject::Entity(kind, id) = subject else { continue };
            let current = Version::of(self.live, subject);
            let overtaken = || interrupted(&format!("{} was edited", subject.describe(current.name())));

            let fields = current.fields();
            let is_switch = |(name, value): &(&Arc<str>, &Value)| revokes(Some(*kind), name, value);
            let (_, changed) = differing(Version::of(&run.base, subject).fields(), fields.clone());
            if !changed.as_map().into_iter().flatten().all(|field| is_switch(&field)) {
                return Err(overtaken());
            }

            let switches = fields.as_map().into_iter().flatten().filter(is_switch);
            let mut patch = Value::map(switches.map(|(name, value)| (name, value.clone())));
            if *kind == EntityKind::Offer && Version::of(&run.copy, subject).name() != current.name() {
                patch = patch.merge_patch(&Value::map([("formerNames", Value::list([Value::text(current.name())]))]));
            }
            let op = Op::Update { kind: *kind, id: id.clone(), patch, expected: None };
            let stamp = Stamp { actor: &Actor::system("revocation"), ..self.stamp };
            run.changed.effect.extend(run.copy.write(&op, &stamp).map_err(|_| overtaken())?.effect);
            run.copy.history.close(None);
        }

        for write in run.content.writes_of(EntityKind::Site) {
            self.catalog.check_site_names(self.tenant, write.new.fields())?;
        }
        Ok(())
    }
}

impl Catalog {
    /// Checks the `siteKey` and `hosts` among the `fields` of a site of the tenant `own`.
    ///
    /// # Errors
    /// A site of another tenant uses one of them.
    pub fn check_site_names(&self, own: &TenantId, fields: Value) -> Result<(), Refusal> {
        site::check_names_are_free(self, own, &Op::Create { kind: EntityKind::Site, id: String::new(), body: fields })
    }

    fn runner<'a>(&'a self, tenant: &'a TenantId, stamp: Stamp<'a>) -> Runner<'a> {
        Runner { catalog: self, tenant, live: &self.tenants[tenant], stamp }
    }

    /// Applies an action to the change set `id`, or begins the transaction that it needs. The tenant must exist.
    pub(crate) fn act_on_change_set(
        &mut self,
        tenant: &TenantId,
        id: &str,
        action: &SetAction,
        stamp: &Stamp<'_>,
    ) -> Result<Changed, Refusal> {
        let runner = self.runner(tenant, *stamp);
        let runs = match runner.act(id, action, None)? {
            Outcome::Needs(runs) => runs,
            Outcome::Set(set, _) => return Ok(self.tenant_mut(tenant)?.store_action(id, action, *set, stamp)),
        };

        let live = runner.live;
        let stored = live.change_set(id).map(|set| &**set);
        let only_revokes = match action {
            SetAction::Create { changes, .. }
            | SetAction::Propose { changes, .. }
            | SetAction::Edit { changes: Some(changes), .. } => changes.only_revokes(),
            _ => stored.is_some_and(ChangeSet::only_revokes),
        };
        let is_urgent = only_revokes && runs.len() == 1;
        if runs[0].publishes && !is_urgent {
            live.check_not_busy(stamp.at)?;
        }

        if let SetAction::Apply { changes, .. } | SetAction::Propose { changes, .. } = action {
            changes.check_basis(live)?;
        }
        if let SetAction::Propose { name, changes } = action {
            let mut unseen = live.change_sets().filter(|set| changes.predates(set.revision));
            if unseen.any(|set| set.name == *name && set.authors.contains(stamp.actor)) {
                return Err(Refusal::Stale);
            }
        }

        let read = stored.into_iter().chain(runs.iter().filter_map(|run| run.origin(live)));
        let sets = read.map(|set| (set.id.clone(), set.revision)).collect();
        let mut action = action.clone();
        action.piece_mut().into_iter().for_each(|piece| piece.changes = Vec::new());
        self.begin(tenant, Some((id.to_owned(), action)), sets, runs, is_urgent, stamp)
    }

    /// Applies the operation of an entity route to a copy, so that its readers can refuse it. The tenant must exist.
    pub(crate) fn write_on_copy(&mut self, tenant: &TenantId, op: &Op, stamp: &Stamp<'_>) -> Result<Changed, Refusal> {
        let runner = self.runner(tenant, *stamp);
        let mut run = Run::new(runner.live, Source::Direct, stamp.actor.clone(), true);
        let changed = run.apply_op(&runner, op, false)?;

        run.record(changed.kind.map_or(Subject::Settings, |kind| Subject::Entity(kind, changed.id.clone())), None);
        changed.also.iter().for_each(|(kind, id)| run.record(Subject::Entity(*kind, id.clone()), None));
        run.changed = Changed { excludes: run.changed.excludes, ..changed };
        self.begin(tenant, None, Vec::new(), vec![run], false, stamp)
    }

    fn begin(
        &mut self,
        tenant: &TenantId,
        action: Option<(String, SetAction)>,
        sets: Vec<(String, Revision)>,
        runs: Vec<Run>,
        is_urgent: bool,
        stamp: &Stamp<'_>,
    ) -> Result<Changed, Refusal> {
        let Stamp { actor, at, revision, .. } = *stamp;
        let revoked = BTreeSet::new();
        let runs = Separate(runs);
        let secret = self.secret_of(actor).map(ApiSecret::fingerprint);
        let transaction =
            Transaction { id: revision, actor: actor.clone(), secret, at, action, sets, is_urgent, revoked, runs };
        self.advance(tenant, transaction, true, stamp)
    }

    /// Applies a further command of the open transaction `id`.
    pub(crate) fn resume(
        &mut self,
        tenant_id: &TenantId,
        id: Revision,
        step: &Step,
        stamp: &Stamp<'_>,
    ) -> Result<Changed, Refusal> {
        let secret = self.secret_of(stamp.actor).map(ApiSecret::fingerprint);
        let tenant = self.tenant_mut(tenant_id)?;
        let place = tenant.transactions.iter().position(|open| open.id == id && open.actor == *stamp.actor);
        let place = place.ok_or_else(|| interrupted("another write took over"))?;
        let Step::Continue(piece) = step else {
            tenant.transactions.remove(place);
            return Ok(Changed::plain("", Vec::new()));
        };

        let mut transaction = Transaction::clone(&tenant.transactions[place]);
        if transaction.secret != secret {
            return Err(interrupted("your API key was rotated"));
        }
        for (id, revision) in &transaction.sets {
            if tenant.change_set(id).is_none_or(|set| set.revision != *revision) {
                return Err(interrupted(&format!("somebody changed the change set {id}")));
            }
        }

        transaction.at = stamp.at;
        tenant.check_turn(&transaction)?;
        piece.iter().try_for_each(|piece| piece.check_basis(tenant))?;
        piece.iter().for_each(|piece| transaction.runs[0].receive(piece));
        self.advance(tenant_id, transaction, false, stamp)
    }

    /// Does one step of a transaction, and then stores or ends it.
    fn advance(
        &mut self,
        tenant_id: &TenantId,
        mut transaction: Transaction,
        is_new: bool,
        stamp: &Stamp<'_>,
    ) -> Result<Changed, Refusal> {
        let runner = self.runner(tenant_id, *stamp);
        let publishes = transaction.publishes();
        let lane = transaction.lane();
        let stepped = runner.step(&mut transaction.runs);
        if stepped == Ok(false) {
            let tenant = self.tenant_mut(tenant_id)?;
            if is_new {
                tenant.check_turn(&transaction)?;
            }
            let open = Some(transaction.id);
            tenant.transactions.retain(|other| other.lane() != lane);
            tenant.transactions.push(Arc::new(transaction));
            return Ok(Changed { open, ..Changed::plain("", Vec::new()) });
        }

        let Transaction { action, revoked, mut runs, .. } = transaction;
        let mut ran = stepped.map(|_| runs.swap_remove(0));
        if let Ok(run) = &mut ran
            && publishes
        {
            runner.catch_up(run, &revoked)?;
        }
        let (set, published) = match &action {
            None => (None, Some(Box::new(ran?))),
            Some((id, action)) => match runner.act(id, action, Some(ran))? {
                Outcome::Set(set, published) => (Some(set), published),
                Outcome::Needs(_) => return Err(interrupted("the settings or API keys changed")),
            },
        };

        let tenant = self.tenant_mut(tenant_id)?;
        tenant.transactions.retain(|other| is_new || other.lane() != lane);
        let mut changed = match published {
            Some(mut run) => {
                if !is_new {
                    run.copy.state.stepped_revision = stamp.revision;
                }
                tenant.commit(*run, &revoked, stamp)
            }
            None => Changed::plain("", Vec::new()),
        };
        if let Some(((id, action), set)) = action.zip(set) {
            changed.id = tenant.store_action(&id, &action, *set, stamp).id;
        }
        Ok(changed)
    }
}

impl TenantCatalog {
    /// Refuses a step of `transaction` that must wait for another transaction.
    fn check_turn(&self, transaction: &Transaction) -> Result<(), Refusal> {
        if self.transactions.iter().any(|other| transaction.waits_for(other)) { Err(Refusal::Busy) } else { Ok(()) }
    }

    /// Refuses a write while a transaction that publishes is open.
    pub(crate) fn check_not_busy(&self, now: Timestamp) -> Result<(), Refusal> {
        let is_busy = self.transactions.iter().any(|open| open.publishes() && !open.is_expired(now));
        if is_busy { Err(Refusal::Busy) } else { Ok(()) }
    }

    /// Tells the open publications that a write of `subject` has not waited for them.
    pub(crate) fn note_revocation(&mut self, subject: &Subject) {
        for open in self.transactions.iter_mut().filter(|open| open.publishes()) {
            Arc::make_mut(open).revoked.insert(subject.clone());
        }
    }

    /// Drops the transactions that no longer keep other writes out, or have too much to catch up with.
    pub(crate) fn drop_expired_transactions(&mut self, now: Timestamp) {
        self.transactions.retain(|open| !open.is_expired(now) && open.revoked.len() <= CASCADE_MAX);
    }

    /// Takes over from `live` the state that a run's copy lacks.
    pub(super) fn take_bookkeeping(&mut self, live: &mut TenantCatalog) {
        self.state.api_keys = take(&mut live.state.api_keys);
        self.history = take(&mut live.history);
        self.trail = take(&mut live.trail);
        self.change_sets = take(&mut live.change_sets);
        self.schedule = take(&mut live.schedule);
        self.transactions = take(&mut live.transactions);
    }

    /// Replaces this catalog with the copy of a complete run, as one revision.
    fn commit(&mut self, run: Run, revoked: &BTreeSet<Subject>, stamp: &Stamp<'_>) -> Changed {
        let mut copy = run.copy.0;
        if run.content.writes_addresses() {
            copy.remember_addresses();
            copy.history.close(None);
        }

        for subject in revoked {
            let Subject::Entity(kind, id) = subject else { continue };
            for_kind!(*kind, Body => Body::table(self).by_id(id).cloned().into_iter().for_each(|row| self.remember(&row)));
        }
        let before = self.start_of_step(stamp.revision);
        self.history.append(before, &copy.history);

        for entry in copy.trail.after(0) {
            let (count, previous) = self.trail.head();
            let Stamp { at, revision, .. } = *stamp;
            self.trail.add(TrailEntry { number: count + 1, previous, revision, at, ..Arc::unwrap_or_clone(entry) });
        }

        copy.take_bookkeeping(self);
        copy.state.quotas = take(&mut self.state.quotas);
        copy.state.revision = stamp.revision;
        copy.state.content_revision = stamp.revision;
        *self = copy;

        if self.check_not_busy(stamp.at).is_err() {
            run.content.writes().for_each(|write| self.note_revocation(&write.subject));
        }
        run.changed
    }

    /// Returns this catalog as an admin's publication of `set` at the time `now` would leave it. O(set).
    /// Returns `None` for a [long](ChangeSet::is_long) set, which is only screened, and once `is_wanted` is false.
    ///
    /// # Errors
    /// The reason why the set conflicts with the catalog.
    pub fn preview(
        &self,
        tenant: &TenantId,
        set: &ChangeSet,
        now: Timestamp,
        is_wanted: &dyn Fn() -> bool,
    ) -> Result<Option<TenantCatalog>, String> {
        let earlier = self.predecessor(set).cloned();
        if set.is_long() || earlier.as_deref().is_some_and(ChangeSet::is_long) {
            self.check_predecessor(set).map_err(|refusal| refusal.reason())?;
            return self.screen(set, earlier.as_slice()).map_or(Ok(None), Err);
        }

        // The set of a dry run is not stored.
        let mut live = self.clone();
        live.insert_change_set(Arc::new(set.clone()));

        let actor = Actor::system("preview");
        let stamp = Stamp::new(&actor, now, Revision(self.revision().0 + 1));
        let runner = Runner { catalog: &Catalog::new(), tenant, live: &live, stamp };
        let mut runs = runner.on_predecessor(set, runner.rerun(set)).map_err(|refusal| refusal.reason())?;
        while !runner.step(&mut runs).map_err(|refusal| refusal.reason())? {
            if !is_wanted() {
                return Ok(None);
            }
        }
        Ok(Some(self.after(runs.swap_remove(0), &stamp)))
    }

    /// Runs all `changes` on a copy, as [`SetAction::Apply`] does or, without `with_history`, as [`SetAction::Create`] does.
    /// Calls `pause` between steps.
    pub fn try_changes(
        &self,
        tenant: &TenantId,
        (actor, now): (&Actor, Timestamp),
        changes: &Piece,
        with_history: Option<&[Subject]>,
        pause: &dyn Fn(),
    ) -> Trial {
        let stamp = Stamp::new(actor, now, Revision(self.revision().0 + 1));
        let runner = Runner { catalog: &Catalog::new(), tenant, live: self, stamp };
        let run = Run::new(self, Source::Sent, actor.clone(), with_history.is_some());
        let mut run = run.with_history(with_history.unwrap_or_default());
        run.receive(changes);

        let failures = loop {
            match run.advance(&runner, None, STEP_WORK_BYTES / 16) {
                Ok(false) => pause(),
                ended => break ended.err().unwrap_or_default(),
            }
        };

        let would_publish = run.publishes && run.review.has_change && failures.is_empty();
        let revert_warning = if would_publish { runner.revert_warning(&run, pause) } else { None };
        Trial { content: take(&mut run.content.0), failures, revert_warning, after: self.after(run, &stamp) }
    }

    fn after(&self, run: Run, stamp: &Stamp<'_>) -> TenantCatalog {
        let mut after = TenantCatalog { transactions: Vec::new(), ..self.clone() };
        after.commit(run, &BTreeSet::new(), stamp);
        after
    }
}
