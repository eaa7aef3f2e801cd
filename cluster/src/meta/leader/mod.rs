//! The meta leader's loop. It validates changes on a copy of the catalog and proposes those that pass. A change is
//! acknowledged when this node decides under it and the shards have been notified.
//!
//! Like the shard leader, this code depends on neither actors nor the log.

mod entry;
mod jobs;
mod notices;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use proffer_engine::budget::holdings::Holdings;
use proffer_engine::budget::message::AccountId;
use proffer_engine::catalog::{self, Catalog};
use proffer_engine::keys::{Revision, TenantId};
use proffer_engine::level::Level;
use proffer_engine::profile::command::{Leader, Position};
use proffer_engine::time::Timestamp;
use tokio::time::Instant;

use crate::catalog::command::{Command, MetaCommand, MetaOp, MetaOutcome};
use crate::catalog::compile::{Compile, Compiled, Compiler};
use crate::catalog::period_opening::PeriodOpenings;
use crate::catalog::roster::Roster;
use crate::catalog::state::{MetaState, touched_offers};
use crate::catalog::view::Views;
use crate::inbox::background::Background;
use crate::inbox::meta::{Admitted, MetaInbox};
use crate::inbox::shard::ShardInbox;
use crate::lease::{Clocks, LeaseHolder};
use crate::meta::job::{CommandOrigin, Job, notices_of};
use crate::meta::lease_granter::{LeaseGranter, Leases};
use crate::meta::membership_coordinator::{MembershipCoordinator, Whereabouts};
use crate::ports::clock::Clock;
use crate::requests::Spending;
use crate::types::error::Error;
use crate::types::founding::Founding;
use crate::types::group::Group;
use crate::types::invariants::Violations;
use crate::types::limits::{ENTRY_CHECK_TIME, LEDGER_ROUND_MS};

/// The node resources that the leader needs.
#[derive(Clone)]
pub(crate) struct Context {
    pub(crate) inbox: Arc<MetaInbox>,
    /// The inbox of every shard that the cluster may ever have.
    pub(crate) shards: Vec<Arc<ShardInbox>>,
    pub(crate) views: Arc<Views>,
    pub(crate) violations: Arc<Violations>,
    /// Holds the throttles of tenants.
    pub(crate) background: Arc<Background>,
    /// This node's own clock, as opposed to cluster time.
    pub(crate) clock: Arc<dyn Clock>,
    /// The node's lease, and with it cluster time.
    pub(crate) lease_holder: Arc<LeaseHolder>,
    /// The parameters to create the cluster with, if it does not exist yet.
    pub(crate) founding: Founding,
    /// This node's identity, and the nodes that it hears from.
    pub(crate) whereabouts: Whereabouts,
    /// The highest feature level that this node supports.
    pub(crate) can: Level,
}

/// The meta group's state machine and its leader.
pub(crate) struct MetaLeader {
    context: Context,
    state: MetaState,
    applied: Position,
    /// The tentative catalog that validates changes: the committed one, plus the entry in flight.
    tried: Catalog,
    /// The log index expected for the entry in flight; 0 if the tentative catalog is stale.
    tried_for: u64,
    leader: Option<Leader>,
    in_flight: Vec<(Command, CommandOrigin)>,
    jobs: BTreeMap<u64, Job>,
    /// The jobs with an unproposed exclusion or revocation. They go first.
    urgent: VecDeque<u64>,
    /// The other jobs with an unproposed command.
    open: VecDeque<u64>,
    /// Jobs that conflict with another job in the entry being built. They go into the next entry. Empty between entries.
    behind: Vec<u64>,
    next_job: u64,
    /// True if a request arrived during the last batch. The inbox then sends no further wake-up.
    is_inbox_unread: bool,
    period_openings: PeriodOpenings,
    coordinator: MembershipCoordinator,
    compiler: Compiler,
    /// True if everything committed before this start is applied, as far as is known.
    caught_up: bool,
    lease_granter: Arc<LeaseGranter>,
    /// The accounts whose last grant a shard may have missed. It is resent every round until the shard reports it.
    unheard: BTreeSet<AccountId>,
    last_round: Instant,
    /// The cached totals of all global accounts, and the time when they were computed.
    holdings: Option<(Instant, Holdings)>,
    /// The cached spending of each tenant that has asked for it, and the time when it was computed.
    spending: BTreeMap<TenantId, (Instant, Vec<Spending>)>,
    /// The earliest time to propose the leader's own commands again, after the log refused an entry.
    quiet_until: Instant,
}

impl MetaLeader {
    /// Creates the leader from recovered state whose last applied entry is at `applied`.
    pub(crate) fn new(context: Context, state: MetaState, applied: Position) -> Self {
        let mut compiler = Compiler::default();
        compiler.note_all(&state);
        bar_lost_generations(state.roster(), &context.shards);
        // The actor before this one may have died while it led.
        context.lease_holder.clock().judge_own(Clocks::TooFewHeard);

        MetaLeader {
            coordinator: MembershipCoordinator::new(context.whereabouts.clone(), state.roster(), applied.index),
            lease_granter: Arc::new(LeaseGranter::new(&state, Arc::clone(&context.clock))),
            context,
            tried: state.catalog().clone(),
            tried_for: 0,
            period_openings: PeriodOpenings::of(&state),
            state,
            applied,
            leader: None,
            in_flight: Vec::new(),
            jobs: BTreeMap::new(),
            urgent: VecDeque::new(),
            open: VecDeque::new(),
            behind: Vec::new(),
            next_job: 0,
            is_inbox_unread: false,
            compiler,
            caught_up: false,
            unheard: BTreeSet::new(),
            last_round: Instant::now(),
            holdings: None,
            spending: BTreeMap::new(),
            quiet_until: Instant::now(),
        }
    }

    /// Applies a committed entry.
    pub(crate) fn apply(&mut self, position: Position, commands: &[Command]) -> Vec<MetaOutcome> {
        let mut outcomes = Vec::with_capacity(commands.len());
        let mut violations = Vec::new();
        for command in commands {
            let started = self.context.clock.thread_time();
            let outcome = self.state.apply_checked(position, command, &mut violations);
            self.note(command, &outcome, started);
            if self.leader.is_some() {
                self.unheard.extend(notices_of(&outcome).iter().map(|(_, message)| message.account));
            }
            outcomes.push(outcome);
        }
        violations.into_iter().for_each(|violation| self.context.violations.record(violation));

        // Before it counts as applied anywhere: a lease that names this entry is held by nobody who decides for a lost generation.
        bar_lost_generations(self.state.roster(), &self.context.shards);
        self.coordinator.publish(self.state.roster(), position.index);
        self.lease_granter.update(|leases| leases.set_applied(&self.state));
        self.applied = position;

        let ours = self.in_flight.len() == commands.len()
            && self.in_flight.iter().zip(commands).all(|((tried, _), command)| Arc::ptr_eq(tried, command));
        if !ours {
            // Somebody else's entry: what was tried, was tried on another catalog.
            self.tried_for = 0;
        }
        if self.leader.is_some() && self.tried_for != position.index {
            self.tried = self.state.catalog().clone();
        }
        outcomes
    }

    /// Returns a copy of the committed state. O(size of the tables), because entity bodies are shared.
    pub(crate) fn share(&self) -> MetaState {
        self.state.clone()
    }

    /// Replaces the state with a snapshot from another replica.
    pub(crate) fn install(&mut self, state: MetaState, applied: Position) {
        self.compiler.note_all(&state);
        self.period_openings = PeriodOpenings::of(&state);
        bar_lost_generations(state.roster(), &self.context.shards);
        self.coordinator.publish(state.roster(), applied.index);
        self.lease_granter.update(|leases| leases.set_applied(&state));
        (self.tried, self.tried_for) = (state.catalog().clone(), 0);
        (self.state, self.applied) = (state, applied);
    }

    /// Records that this replica has gained or lost leadership.
    pub(crate) fn set_leadership(&mut self, leader: Option<Leader>) {
        let before = std::mem::replace(&mut self.leader, leader);
        if before == leader {
            return;
        }
        match leader {
            Some(_) => {
                // An entry of its own term is applied. Between two terms, another may have led.
                self.lease_granter.update(Leases::lead);
                if before.is_none() {
                    // Everything that was committed is applied: that is what changes are tried on.
                    (self.tried, self.tried_for) = (self.state.catalog().clone(), 0);
                    self.unheard = self.state.ledger().accounts().map(|(id, _)| id).collect();
                    self.coordinator.lead();
                }
            }
            None => {
                self.lease_granter.update(Leases::stop);
                self.hand_back();
            }
        }
        self.context.lease_holder.clock().judge_own(Clocks::TooFewHeard);
    }

    /// Returns the lease granter. The caller must run its task.
    pub(crate) fn lease_granter(&self) -> &Arc<LeaseGranter> {
        &self.lease_granter
    }

    /// Fails the calls that were admitted before the inbox closed.
    pub(crate) fn turn_away(&self) {
        while let Some(Admitted { reply, .. }) = self.context.inbox.next_call() {
            reply.send(Err(Error::no_leader("the catalog")));
        }
    }

    /// Returns true if something waits to be proposed.
    pub(crate) fn has_work(&self) -> bool {
        self.has_unproposed() || !self.context.inbox.is_empty()
    }

    /// Returns true if no work is in progress.
    pub(crate) fn is_idle(&self) -> bool {
        self.in_flight.is_empty() && self.jobs.is_empty() && !self.has_work()
    }

    /// Puts the applied revision and the finished compiles in force. Returns the compiles to start.
    pub(crate) fn next_compiles(&mut self) -> Vec<Compile> {
        // While old entries are fed, every one would make a catalog that nobody asks.
        self.caught_up |= self.context.views.wants(self.state.revision());
        if !self.caught_up {
            return Vec::new();
        }
        if let Some(next) = self.compiler.publish(&self.state, &self.context.views.load())
            && let Err(violation) = self.context.views.swap(next)
        {
            self.context.violations.record(violation);
        }
        let in_force = self.context.views.load();
        std::iter::from_fn(|| self.compiler.next(&self.state, &in_force)).collect()
    }

    /// Records the result of a tenant's compile.
    pub(crate) fn compiled(&mut self, compiled: Compiled) {
        self.compiler.finish(compiled);
    }

    /// Charges the processor time since `started` to the throttle of the tenant's edits, and returns that time.
    fn charge(&self, command: &catalog::Command, started: Duration) -> Duration {
        let tenant = &command.tenant;
        let time = self.context.clock.thread_time().saturating_sub(started);
        if time >= ENTRY_CHECK_TIME && self.state.number(tenant).is_some() {
            self.context.background.throttle(tenant).charge_edit(time);
        }
        time
    }

    /// Returns the minimum catalog revision that shards must enforce, if this node leads and has it in force.
    pub(crate) fn fence_to_tell(&self) -> Option<Revision> {
        let fence = self.state.fence();
        (self.leader.is_some() && fence <= self.context.views.revision()).then_some(fence)
    }

    /// Returns the number of shards.
    pub(crate) fn shards(&self) -> u16 {
        self.state.shards()
    }

    /// Returns the applied feature level. The replica must stop if this release does not support it.
    pub(crate) fn level(&self) -> Level {
        self.state.roster().level()
    }

    /// Returns the time when the next timer is due.
    pub(crate) fn next_timer(&self) -> Option<Instant> {
        if self.leader.is_none() || !self.in_flight.is_empty() {
            // Nothing can be begun: the answer, or the next leader, is a reason to look again.
            return None;
        }
        let founding = self.state.founding().is_none().then_some(self.quiet_until);
        let has_accounts = self.state.ledger().accounts().next().is_some();
        let due = self.period_openings.next().map(|due| {
            let ms = due.since_ms(self.now()).clamp(10, 60_000);
            self.quiet_until.max(Instant::now() + Duration::from_millis(ms.unsigned_abs()))
        });
        let round = has_accounts.then(|| self.last_round + Duration::from_millis(LEDGER_ROUND_MS));
        let plan = self.coordinator.next_round(self.state.roster()).map(|round| self.quiet_until.max(round));
        due.into_iter().chain(round).chain(founding).chain(plan).min()
    }

    /// Returns cluster time, but no earlier than log time.
    fn now(&self) -> Timestamp {
        // Whoever founds is alone.
        let is_founded = self.state.founding().is_some();
        let wall = if is_founded { self.context.lease_holder.clock().wall() } else { self.context.clock.wall() };
        wall.max(self.state.log_time())
    }

    /// Updates the caches, pending compiles and budget periods after a command. `started` is its start in thread time.
    fn note(&mut self, command: &MetaCommand, outcome: &MetaOutcome, started: Duration) {
        match (&command.op, outcome) {
            (MetaOp::Change(edit), MetaOutcome::Changed(change)) => {
                let tenant = &edit.tenant;
                self.charge(edit, started);
                if change.changed.open.is_some() {
                    // Only the transaction's copy has changed, so nothing needs compiling.
                    return;
                }

                self.spending.remove(tenant);
                let exclusion = (edit.op.excludes_offer() || change.changed.excludes).then(|| self.state.revision());
                self.compiler.note(tenant, &change.changed.effect, exclusion);
                let Some(number) = self.state.number(tenant) else { return };
                let Some(catalog) = self.state.catalog().tenant(tenant) else { return };
                let offers = touched_offers(catalog, &change.changed.effect, self.period_openings.offers_of(tenant));
                for offer in offers {
                    self.period_openings.follow(tenant, number, catalog, offer, self.state.ledger());
                }
            }
            (MetaOp::Open(_), _) => {
                for (tenant, offer) in self.period_openings.due(self.state.log_time()) {
                    let Some(number) = self.state.number(&tenant) else { continue };
                    let Some(catalog) = self.state.catalog().tenant(&tenant) else { continue };
                    self.period_openings.follow(&tenant, number, catalog, offer, self.state.ledger());
                }
            }
            _ => {}
        }
    }
}

/// Makes force-recovered shards refuse calls on replicas from before the recovery. O(recovered shards).
fn bar_lost_generations(roster: &Roster, inboxes: &[Arc<ShardInbox>]) {
    for (group, recovery) in roster.recoveries() {
        let Group::Shard(shard) = group else { continue };
        if let Some(inbox) = inboxes.get(usize::from(shard.0)) {
            inbox.begin_generation(recovery.founder, recovery.term_floor());
        }
    }
}
