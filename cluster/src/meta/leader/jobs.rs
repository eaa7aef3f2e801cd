//! Handles callers' jobs. The command of each is tried and proposed. The caller is answered when everything it requested is in force.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use proffer_engine::budget::escrow::units;
use proffer_engine::budget::holdings::{Grants, Holdings};
use proffer_engine::budget::ledger::Account;
use proffer_engine::calendar::Calendar;
use proffer_engine::catalog::{self, Op, Touched};
use proffer_engine::collections::CollectByInsert;
use proffer_engine::keys::{OfferKey, Revision, TenantId};
use proffer_engine::model::offer::Pacing;
use proffer_engine::profile::command::Leader;
use proffer_engine::time::{DAY_MS, Timestamp};
use tokio::time::Instant;

use super::MetaLeader;
use crate::catalog::command::{Command, MetaCommand, MetaOp, MetaOutcome, Opened, is_exclusion};
use crate::catalog::period_opening::to_open;
use crate::catalog::state::touched_offers;
use crate::inbox::meta::Admitted;
use crate::inbox::meta_request::{LedgerRow, MetaAnswer, MetaRequest};
use crate::meta::job::{Acknowledgment, CommandOrigin, Duties, Job, Space};
use crate::meta::membership_coordinator::Queued;
use crate::requests::{Changed, Spending};
use crate::types::error::Error;
use crate::types::group::Group;
use crate::types::limits::{
    ESCROW_MESSAGES_MAX, HOLDINGS_KEPT_MS, PROPOSE_TRIES, RETRY_AFTER_START_MS, UNSEEN_GRANTS_MAX,
};

impl MetaLeader {
    /// Fails the calls that wait to be proposed, because another replica leads now. They must not run if this one leads
    /// again. Calls that the log has committed are answered normally.
    pub(super) fn hand_back(&mut self) {
        let error = Error::no_leader("the catalog");
        for job in self.jobs.values_mut() {
            if job.todo.take().is_some() {
                job.result = Some(Err(error.clone()));
            }
        }
        self.coordinator.hand_back(&error);
        self.urgent.clear();
        self.open.clear();
    }

    /// Removes and returns the calls whose changes are now in force on this node.
    pub(crate) fn acknowledgments(&mut self) -> Vec<Acknowledgment> {
        let in_force = self.context.views.load();
        let done = |job: &Job| {
            let is_compiled = |tenant| job.duties.revision <= in_force.revision_of(tenant);
            job.result.is_some()
                && job.duties.revision <= in_force.revision
                && job.duties.tenant.iter().all(is_compiled)
        };
        let ids: Vec<u64> = self.jobs.iter().filter(|(_, job)| done(job)).map(|(id, _)| *id).collect();

        let broken = &in_force.broken;
        ids.into_iter()
            .filter_map(|id| self.jobs.remove(&id))
            .map(|job| {
                let Job { result, reply, duties, .. } = job;
                // Stored, but what decides is an older catalog: nobody is told that the change is in force.
                let stuck = duties.tenant.iter().any(|tenant| broken.contains_key(tenant));
                let result = result.expect("the job is done");
                let result = if stuck { result.and(Err(Error::Unknown)) } else { result };

                // Its exclusions are applied: the newest fence is theirs, or a later one.
                let fence = duties.fence.then(|| self.state.fence());
                let fenced = fence.map(|fence| self.lease_granter.update(|leases| leases.fenced(fence)));
                let shards = duties.notices.iter().map(|(shard, _)| *shard);
                let generations = shards.map(|shard| (shard, self.state.roster().generation(Group::Shard(shard))));
                let generations = generations.collect_by_insert();
                Acknowledgment { result, reply, duties, generations, fence, fenced }
            })
            .collect()
    }

    /// Validates a job's command and, if it is accepted, adds it to the entry.
    pub(super) fn enqueue_job(&mut self, id: u64, now: Timestamp, leader: Leader, space: &mut Space) {
        let revision = Revision(self.applied.index + 1);
        let Some(job) = self.jobs.get_mut(&id) else { return };
        let Some(command) = job.todo.take() else { return };
        if job.reply.is_closed() {
            self.jobs.remove(&id);
            return;
        }
        if !space.admits(&command) {
            // The next entry is near; until then the entry takes what others want.
            job.todo = Some(command);
            self.behind.push(id);
            return;
        }

        let tried = &mut self.tried;
        let started = self.context.clock.thread_time();
        let result = catch_unwind(AssertUnwindSafe(|| tried.apply(revision, &command)));
        space.time = space.time.saturating_sub(self.charge(&command, started));

        let job = self.jobs.get_mut(&id).expect("it was found above");
        match result {
            Err(_) => {
                tracing::error!("changing the catalog panicked, so the change is refused; report this as a bug");
                job.result = Some(Err(Error::Poisonous));
                self.try_again_from_committed(revision);
                space.take(0);
            }
            Ok(Err(refusal)) => {
                job.result = Some(Err(Error::Refused(refusal)));
                space.take(0);
            }
            Ok(Ok(changed)) if changed.open.is_some() => {
                // Nothing is in force yet, so the answer waits for no compile, fence or shard.
                self.enqueue(MetaOp::Change(command), CommandOrigin::Change { job: id }, now, leader, space);
            }
            Ok(Ok(changed)) => {
                let catalog::Command { tenant, op, .. } = &command;
                job.duties.fence |= is_exclusion(&command) || changed.excludes;
                // A revocation holds without a compile, and must not wait for the culprit's.
                if !matches!(op, Op::RevokeApiKey { .. } | Op::RevokeAdminKeys) {
                    job.duties.tenant = Some(tenant.clone());
                }

                let open = self.accounts_of(&command, &changed.effect, now);
                self.enqueue(MetaOp::Change(command), CommandOrigin::Change { job: id }, now, leader, space);
                for open in open.chunks(ESCROW_MESSAGES_MAX) {
                    self.enqueue(
                        MetaOp::Open(open.to_vec()),
                        CommandOrigin::Open { job: Some(id) },
                        now,
                        leader,
                        space,
                    );
                }
            }
        }
    }

    /// Returns the accounts that must be opened together with a validated change.
    pub(super) fn accounts_of(&self, command: &catalog::Command, effect: &[Touched], now: Timestamp) -> Vec<Opened> {
        let catalog::Command { tenant, op, .. } = command;
        // A tenant that this entry makes has no number yet: its accounts come with the next one.
        let (Some(number), Some(catalog)) = (self.state.number(tenant), self.tried.tenant(tenant)) else {
            return Vec::new();
        };

        let mut offers = touched_offers(catalog, effect, std::iter::empty());
        let may_write_settings = match op {
            Op::ChangeSet { .. } | Op::Transaction { .. } => effect.contains(&Touched::Shared),
            _ => matches!(op, Op::UpdateSettings { .. }),
        };
        if may_write_settings {
            // Another time zone moves the hours of paced offers.
            let is_paced = |offer: &OfferKey| catalog.caps(*offer).iter().any(|cap| cap.pacing != Pacing::Asap);
            offers.extend(catalog.offers().iter().map(|offer| offer.key).filter(is_paced));
            offers.sort_unstable();
            offers.dedup();
        }
        if offers.is_empty() {
            return Vec::new();
        }

        let calendar = Calendar::of(catalog.settings());
        let ledger = self.state.ledger();
        let mut open = Vec::new();
        for offer in offers {
            // New accounts beyond the limit fall due at once, so the next entries open them. A new timetable cannot wait.
            let has_room = open.len() < ESCROW_MESSAGES_MAX;
            let accounts = to_open(catalog, &calendar, number, offer, ledger, now);
            open.extend(accounts.into_iter().filter(|(id, ..)| has_room || ledger.account(*id).is_some()));
        }
        open
    }

    /// Rebuilds the tentative catalog from the committed one, because a panic may have left it half changed.
    pub(super) fn try_again_from_committed(&mut self, revision: Revision) {
        self.tried = self.state.catalog().clone();
        for (command, _) in &self.in_flight {
            let op = &command.op;
            if let MetaOp::Change(command) = op {
                // It was accepted before, and is again.
                let _ = self.tried.apply(revision, command);
            }
        }
    }

    pub(super) fn begin(&mut self, admitted: Admitted) {
        let Admitted { request, deadline, reply } = admitted;
        match request {
            MetaRequest::Change(command) => {
                if deadline <= Instant::now() {
                    return reply.send(Err(Error::Expired));
                }
                let urgent = is_exclusion(&command) || command.op.revoked().is_some();
                let job =
                    Job { todo: Some(*command), result: None, reply, tries: 0, duties: Duties::default(), urgent };
                self.jobs.insert(self.next_job, job);
                let queue = if urgent { &mut self.urgent } else { &mut self.open };
                queue.push_back(self.next_job);
                self.next_job += 1;
            }
            MetaRequest::Budget { tenant, offer } => reply.send(Ok(MetaAnswer::Rows(self.rows(&tenant, offer)))),
            MetaRequest::Spending(tenant) => reply.send(Ok(MetaAnswer::Spending(self.spending(&tenant)))),
            MetaRequest::Holdings => reply.send(Ok(MetaAnswer::Holdings(self.holdings()))),
            MetaRequest::Grants => {
                reply.send(Ok(MetaAnswer::Grants(Grants::of(self.state.ledger(), UNSEEN_GRANTS_MAX))))
            }
            MetaRequest::Over(accounts) => {
                let ledger = self.state.ledger();
                let over = accounts.iter().filter_map(|id| ledger.account(*id)).map(|account| account.over_by());
                reply.send(Ok(MetaAnswer::Over(over.fold(0, u64::saturating_add))));
            }
            MetaRequest::Enroll(info) => self.coordinator.queue(Queued::Op(MetaOp::Enroll(info)), reply),
            MetaRequest::Able { disk, level } => {
                self.coordinator.queue(Queued::Op(MetaOp::Able { disk, level }), reply)
            }
            MetaRequest::Replace { disk, given_up } => {
                self.coordinator.queue(Queued::Op(MetaOp::Replace { disk, given_up }), reply);
            }
            MetaRequest::Handover(epoch, step) => {
                self.coordinator.queue(Queued::Op(MetaOp::Handover(epoch, step)), reply)
            }
            MetaRequest::Lend(shard, totals) => self.coordinator.queue(Queued::Op(MetaOp::Lend(shard, totals)), reply),
            MetaRequest::Configured(report) => self.coordinator.queue(Queued::Report(report), reply),
            MetaRequest::Recover(recover) => self.coordinator.queue(Queued::Recover(recover), reply),
            MetaRequest::Operate(operation) => self.coordinator.queue(Queued::Operate(operation), reply),
            MetaRequest::Everywhere(revision, tenants) => {
                self.lease_granter.update(|leases| leases.everywhere(revision, tenants, reply))
            }
            MetaRequest::Report { .. } | MetaRequest::Renew(_) | MetaRequest::InForce(_) => {
                reply.send(Err(Error::Invalid(
                    "a budget report or lease request reached the wrong queue; report this as a bug".to_owned(),
                )));
            }
        }
    }

    /// Returns the totals of all global accounts. O(accounts × shards), cached for [`HOLDINGS_KEPT_MS`].
    fn holdings(&mut self) -> Holdings {
        let now = Instant::now();
        let kept = Duration::from_millis(HOLDINGS_KEPT_MS);
        match self.holdings {
            Some((at, holdings)) if now < at + kept => holdings,
            Some(_) | None => {
                let holdings = Holdings::of(self.state.ledger(), self.now());
                self.holdings = Some((now, holdings));
                holdings
            }
        }
    }

    pub(super) fn rows(&self, tenant: &TenantId, offer: OfferKey) -> Vec<LedgerRow> {
        let (Some(number), Some(catalog)) = (self.state.number(tenant), self.state.catalog().tenant(tenant)) else {
            return Vec::new();
        };
        let ledger = self.state.ledger();
        let accounts = catalog.caps(offer).iter().flat_map(|cap| ledger.accounts_of(number, cap.cap));
        accounts
            .filter(|(_, account)| account.is_in_use())
            .map(|(id, account)| LedgerRow {
                account: id,
                span: account.span(),
                limit: account.limit(),
                pool: i64::try_from(account.pool()).unwrap_or(i64::MIN),
                pacer: account.pacer().cloned(),
                numbers: account.numbers(),
                totals: account.totals().collect_by_insert(),
                reports: account.reports().map(|(shard, report)| (shard, *report)).collect_by_insert(),
            })
            .collect()
    }

    /// Returns a tenant's accounts of now and of the last two days, by cap, as the shards last reported them.
    /// O(accounts × shards), once in [`HOLDINGS_KEPT_MS`] or after an edit.
    fn spending(&mut self, tenant: &TenantId) -> Vec<Spending> {
        let now = Instant::now();
        self.spending.retain(|_, (at, _)| now < *at + Duration::from_millis(HOLDINGS_KEPT_MS));
        if !self.spending.contains_key(tenant) {
            self.spending.insert(tenant.clone(), (now, self.sum_spending(tenant)));
        }
        self.spending[tenant].1.clone()
    }

    fn sum_spending(&self, tenant: &TenantId) -> Vec<Spending> {
        let number = self.state.number(tenant);
        let accounts = self.state.ledger().accounts();
        let is_wanted = |account: &Account| self.now().since_ms(account.span().until) < 2 * DAY_MS;
        let own = accounts.filter(|(id, account)| Some(id.tenant) == number && is_wanted(account));
        own.map(|(id, account)| {
            let spent = units(account.reports().map(|(_, report)| report.spent).sum());
            let used = account.used();
            let pacer = account.pacer().cloned();
            Spending { cap: id.cap, span: account.span(), limit: account.limit(), spent, used, pacer }
        })
        .collect()
    }

    pub(super) fn handle_outcome(&mut self, part: CommandOrigin, outcome: MetaOutcome, revision: Revision) {
        match (part, outcome) {
            (CommandOrigin::Change { job }, MetaOutcome::Changed(change)) => {
                let Some(job) = self.jobs.get_mut(&job) else { return };
                job.duties.revision = revision;
                job.duties.notices.extend(change.notices);
                job.duties.over.extend(change.over);
                let id = change.changed.id.clone();
                let change = change.changed;
                job.result = Some(Ok(Changed { revision, id, change, over_by: 0 }));
            }
            (part @ CommandOrigin::Change { .. }, MetaOutcome::Refused(refusal)) => {
                self.fail(part, &Error::Refused(refusal))
            }
            (part @ CommandOrigin::Change { .. }, _) => self.fail(part, &Error::Unknown),
            (CommandOrigin::Open { job: Some(job) }, MetaOutcome::Notices(notices)) => match self.jobs.get_mut(&job) {
                Some(job) => job.duties.notices.extend(notices),
                None => self.tell(notices, None),
            },
            (CommandOrigin::Roster(change), outcome) => self.coordinator.handle_outcome(change, outcome),
            (CommandOrigin::OwnStart, MetaOutcome::Barred(reason)) => self.coordinator.barred(&reason),
            (CommandOrigin::Settle(shard, reports), MetaOutcome::Notices(notices)) => {
                self.tell(notices, Some((shard, reports)))
            }
            (
                CommandOrigin::Open { job: None } | CommandOrigin::Own | CommandOrigin::OwnStart,
                MetaOutcome::Notices(notices),
            ) => self.tell(notices, None),
            (
                CommandOrigin::Open { .. } | CommandOrigin::Settle(..) | CommandOrigin::Own | CommandOrigin::OwnStart,
                _,
            ) => {}
        }
    }

    /// Requeues a command that the log did not accept.
    pub(super) fn retry(&mut self, command: &MetaCommand, part: CommandOrigin) {
        let op = &command.op;
        let (command, id) = match (op, part) {
            (MetaOp::Change(command), CommandOrigin::Change { job }) => (command, job),
            (_, CommandOrigin::Roster(change)) => {
                change.fail(&Error::no_leader("the catalog"));
                return;
            }
            // Shards report again, periods fall due again, and so does this node's own start.
            (
                _,
                CommandOrigin::Change { .. }
                | CommandOrigin::Open { .. }
                | CommandOrigin::Settle(..)
                | CommandOrigin::Own
                | CommandOrigin::OwnStart,
            ) => return,
        };

        let Some(job) = self.jobs.get_mut(&id) else { return };
        job.tries = job.tries.saturating_add(1);
        if job.tries > PROPOSE_TRIES {
            let reason = "the catalog's leader keeps changing; \
                          retry, and check the nodes' load and network if this persists"
                .to_owned();
            job.result = Some(Err(Error::Unavailable { reason, retry_after_ms: RETRY_AFTER_START_MS }));
            return;
        }

        job.todo = Some(command.clone());
        let queue = if job.urgent { &mut self.urgent } else { &mut self.open };
        if !queue.contains(&id) {
            queue.push_front(id);
        }
    }

    pub(super) fn fail_all(&mut self, parts: Vec<(Command, CommandOrigin)>, error: &Error) {
        parts.into_iter().for_each(|(_, part)| self.fail(part, error));
    }

    /// Gives `error` to the caller that waits for a command, if there is such a caller.
    fn fail(&mut self, part: CommandOrigin, error: &Error) {
        match part {
            CommandOrigin::Change { job } => {
                if let Some(job) = self.jobs.get_mut(&job) {
                    job.result = Some(Err(error.clone()));
                }
            }
            CommandOrigin::Roster(change) => change.fail(error),
            CommandOrigin::Open { .. } | CommandOrigin::Settle(..) | CommandOrigin::Own | CommandOrigin::OwnStart => {}
        }
    }
}
