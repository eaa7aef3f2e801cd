//! The meta leader's part in catalog leases (docs/adr/0013). It grants a requested lease after a round that confirms its leadership. It notifies
//! callers that wait for a fence or a revision when no node can decide without it any more.
//!
//! It runs in a task of its own, so that no lease waits while the meta actor checks or applies a change (docs/adr/0047).

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures_util::future::OptionFuture;
use proffer_engine::keys::Revision;
use proffer_engine::time::Timestamp;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep_until};

use crate::catalog::roster::Roster;
use crate::catalog::state::MetaState;
use crate::catalog::view::TenantSet;
use crate::inbox::meta::{LeaseRequest, MetaInbox, MetaReply};
use crate::inbox::meta_request::MetaAnswer;
use crate::lease::{Clocks, Grant, Granter, LeaseHolder, Renew};
use crate::ports::clock::Clock;
use crate::raft::groups::ProposeMeta;
use crate::types::error::Error;
use crate::types::group::Group;
use crate::types::limits::{CLOCK_WARNING_MS, LEASE_MS, LEASE_POLL_MS};

/// The newest renewal request of each node, with its reply channel.
type WaitingRenewals = BTreeMap<u64, (Renew, oneshot::Sender<Grant>)>;

/// The part of the meta group's applied state that leases need.
struct Applied {
    revision: Revision,
    fence: Revision,
    roster: Arc<Roster>,
}

impl Applied {
    fn of(state: &MetaState) -> Self {
        Applied { revision: state.revision(), fence: state.fence(), roster: Arc::clone(state.roster()) }
    }

    /// Returns all nodes ever admitted, because a removed node may still hold a lease.
    fn nodes(&self) -> Vec<u64> {
        let roster = &self.roster;
        roster.nodes().map(|(node, _)| node).chain(roster.removed().map(|(node, _)| node)).collect()
    }

    /// Returns the nodes that vote in the meta group, according to the roster.
    fn voters(&self) -> Vec<u64> {
        let roster = &self.roster;
        let voters = roster.group(Group::Meta).into_iter().flat_map(|group| &group.now.voters);
        voters.filter_map(|replica| roster.node_of(*replica)).collect()
    }
}

/// Grants catalog leases for the meta leader. The leader and the task [`LeaseGranter::run`] share it.
pub(crate) struct LeaseGranter {
    leases: Mutex<Leases>,
    /// Wakes the granter's task.
    changed: Notify,
}

impl LeaseGranter {
    pub(super) fn new(state: &MetaState, clock: Arc<dyn Clock>) -> Self {
        LeaseGranter { leases: Mutex::new(Leases::new(Applied::of(state), clock)), changed: Notify::new() }
    }

    /// Applies `change` to the lease records, and wakes the granter's task.
    pub(super) fn update<T>(&self, change: impl FnOnce(&mut Leases) -> T) -> T {
        let result = change(&mut self.lock());
        self.wake();
        result
    }

    /// Wakes the task, because a request waits in the inbox.
    pub(crate) fn wake(&self) {
        self.changed.notify_one();
    }

    /// Serves the inbox's lease requests. `holder` is this node's own lease. Runs for ever: stop it by dropping its task.
    pub(crate) async fn run(self: Arc<Self>, inbox: Arc<MetaInbox>, log: ProposeMeta, holder: Arc<LeaseHolder>) {
        let mut confirming = None;
        loop {
            let next_timer = {
                let mut leases = self.lock();
                std::iter::from_fn(|| inbox.next_lease_request()).for_each(|request| leases.hear(request));
                leases.answer_waiters();
                if leases.begin_round() {
                    confirming = Some(log.confirm());
                }
                leases.next_timer()
            };
            tokio::select! {
                biased;
                Some(is_leader) = OptionFuture::from(confirming.as_mut()) => {
                    confirming = None;
                    let mut leases = self.lock();
                    // Under the lock, so that a verdict never outlives the leadership that it was made in.
                    if let Some(clocks) = leases.confirmed(is_leader, holder.clock().known()) {
                        holder.clock().judge_own(clocks);
                    }
                }
                () = self.changed.notified() => {}
                Some(()) = OptionFuture::from(next_timer.map(sleep_until)) => {}
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, Leases> {
        self.leases.lock().expect("no holder panics")
    }
}

/// The requested and granted leases, and the callers that wait for a revision to reach every lease holder.
pub(super) struct Leases {
    granter: Granter,
    applied: Applied,
    clock: Arc<dyn Clock>,
    /// The renewals that wait for the next round of leadership confirmation.
    asked: WaitingRenewals,
    /// The renewals in the current round of leadership confirmation.
    round: Option<WaitingRenewals>,
    fences: Vec<(Revision, oneshot::Sender<()>)>,
    everywhere: Vec<(Revision, TenantSet, MetaReply)>,
    warned_at: Option<Instant>,
}

impl Leases {
    fn new(applied: Applied, clock: Arc<dyn Clock>) -> Self {
        Leases {
            granter: Granter::new(LEASE_MS),
            applied,
            clock,
            asked: WaitingRenewals::new(),
            round: None,
            fences: Vec::new(),
            everywhere: Vec::new(),
            warned_at: None,
        }
    }

    /// Records a newly applied state. Call this before acknowledging its changes, so that later grants carry its fence.
    pub(super) fn set_applied(&mut self, state: &MetaState) {
        self.applied = Applied::of(state);
    }

    /// Starts granting, because this replica has become the leader.
    pub(super) fn lead(&mut self) {
        self.granter.lead(self.clock.boottime());
    }

    /// Stops granting, even for the current round, because this replica no longer leads.
    pub(super) fn stop(&mut self) {
        self.granter.stop();
        self.asked.clear();
        if let Some(round) = &mut self.round {
            round.clear();
        }
        for (.., reply) in self.everywhere.drain(..) {
            reply.send(Err(Error::no_leader("the catalog")));
        }
    }

    /// Records a node's request or report.
    fn hear(&mut self, request: LeaseRequest) {
        let roster = &self.applied.roster;
        // The founder asks before it has enrolled itself.
        let is_known = |node| roster.node(node).is_some() || roster.nodes().next().is_none();
        match request {
            LeaseRequest::Renew { renew, reply } if is_known(renew.report.node) => {
                self.granter.reported(renew.report);
                self.asked.insert(renew.report.node, (renew, reply));
            }
            LeaseRequest::Report(report) if is_known(report.node) => self.granter.reported(report),
            // It was removed. Without an answer it has no lease.
            LeaseRequest::Renew { .. } | LeaseRequest::Report(_) => {}
        }
    }

    /// Starts a round for all waiting renewals, and returns true if it did. Later requests wait for the next round.
    fn begin_round(&mut self) -> bool {
        if self.round.is_some() || self.asked.is_empty() {
            return false;
        }
        self.round = Some(std::mem::take(&mut self.asked));
        true
    }

    /// Grants the renewals of a finished round of leadership confirmation, unless cluster time is unknown. `known` is
    /// this node's cluster time, if any. Returns how this node's clock compares with the requesters' clocks, or `None`
    /// if `is_leader` is false. Each grant is recorded before it is sent.
    fn confirmed(&mut self, is_leader: bool, known: Option<Timestamp>) -> Option<Clocks> {
        let round = self.round.take().unwrap_or_default();
        if !is_leader {
            return None;
        }

        let revisions = (self.applied.revision, self.applied.fence);
        let wall = self.clock.wall();
        let now = self.clock.boottime();
        for (renew, _) in round.values() {
            self.granter.showed(renew, now);
        }

        let clocks = self.granter.clocks(wall, &self.applied.voters(), now);
        if let Clocks::Off(off_ms) = clocks {
            self.warn(off_ms);
        }

        let known = known.or_else(|| self.granter.known(now));
        let Some(wall) = cluster_time(clocks, wall, known) else { return Some(clocks) };
        for (renew, reply) in round.into_values() {
            if let Some(grant) = self.granter.grant(&renew, revisions, wall, now) {
                let _ = reply.send(grant);
            }
        }
        Some(clocks)
    }

    fn warn(&mut self, off_ms: i64) {
        let is_news = self.warned_at.is_none_or(|at| at.elapsed() >= Duration::from_millis(CLOCK_WARNING_MS));
        if is_news {
            self.warned_at = Some(Instant::now());
            tracing::error!(
                off_ms,
                "this node leads the catalog, and its clock differs from the majority's; \
                 check its time synchronization"
            );
        }
    }

    /// Returns a channel that fires when no node can decide without the committed `fence`. It closes if the actor ends.
    pub(super) fn fenced(&mut self, fence: Revision) -> oneshot::Receiver<()> {
        let (reply, answer) = oneshot::channel();
        self.fences.push((fence, reply));
        answer
    }

    /// Answers `reply` once every node that holds a lease has compiled `revision` for `tenants`.
    pub(super) fn everywhere(&mut self, revision: Revision, tenants: TenantSet, reply: MetaReply) {
        self.everywhere.push((revision, tenants, reply));
    }

    /// Answers the callers whose fence or revision has reached all nodes.
    fn answer_waiters(&mut self) {
        if self.fences.is_empty() && self.everywhere.is_empty() {
            return;
        }

        let granter = &self.granter;
        let nodes = self.applied.nodes();
        let now = self.clock.boottime();
        let is_fenced = |fence: &mut (Revision, _)| granter.may_decide_without(fence.0, &nodes, now).is_none();
        for (_, reply) in self.fences.extract_if(.., is_fenced) {
            let _ = reply.send(());
        }

        let is_everywhere = |(revision, tenants, reply): &mut (Revision, TenantSet, MetaReply)| {
            reply.is_closed() || granter.lacking(*revision, *tenants, &nodes, now).is_empty()
        };
        for (.., reply) in self.everywhere.extract_if(.., is_everywhere) {
            reply.send(Ok(MetaAnswer::Noted));
        }
    }

    /// Returns the time at which waiting callers must be checked again, even if no message arrives.
    fn next_timer(&self) -> Option<Instant> {
        if self.fences.is_empty() && self.everywhere.is_empty() {
            return None;
        }
        let nodes = self.applied.nodes();
        let now = self.clock.boottime();
        let lapses = self.fences.iter().filter_map(|(fence, _)| self.granter.may_decide_without(*fence, &nodes, now));
        let lapses = lapses.filter(|until| *until != Duration::MAX);
        let lapses = lapses.min().map(|until| until.saturating_sub(now));
        let poll = (!self.everywhere.is_empty()).then_some(Duration::from_millis(LEASE_POLL_MS));
        lapses.into_iter().chain(poll).min().map(|wait| Instant::now() + wait)
    }
}

/// Returns cluster time: the majority's clock, or else the earlier `known` cluster time. If the clocks disagree and
/// none is known, returns `own`. Returns `None` if too few nodes have reported and none is known.
fn cluster_time(clocks: Clocks, own: Timestamp, known: Option<Timestamp>) -> Option<Timestamp> {
    match clocks {
        Clocks::Right => Some(own),
        Clocks::Off(off_ms) => Some(own.plus_ms(-off_ms)),
        Clocks::Disagreeing => Some(known.unwrap_or(own)),
        Clocks::TooFewHeard => known,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_that_most_do_not_confirm_is_not_the_time_where_that_is_known() {
        let own = Timestamp(20_000);
        let known = Timestamp(500);
        assert_eq!(cluster_time(Clocks::Right, own, Some(known)), Some(own));
        assert_eq!(cluster_time(Clocks::Off(19_000), own, Some(known)), Some(Timestamp(1_000)));
        assert_eq!(cluster_time(Clocks::Disagreeing, own, Some(known)), Some(known));
        assert_eq!(cluster_time(Clocks::TooFewHeard, own, Some(known)), Some(known));
        assert_eq!(cluster_time(Clocks::Disagreeing, own, None), Some(own));
        assert_eq!(cluster_time(Clocks::TooFewHeard, own, None), None);
    }
}
