//! The meta leader's part in catalogue leases (docs/adr/0013). It grants a requested lease after a round that confirms its leadership. It notifies
//! callers that wait for a fence or a revision when no node can decide without it any more.

use std::collections::BTreeMap;
use std::time::Duration;

use proffer_engine::keys::Revision;
use proffer_engine::time::Timestamp;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::catalogue::roster::Roster;
use crate::catalogue::state::MetaState;
use crate::catalogue::view::TenantSet;
use crate::inbox::meta::{LeaseRequest, MetaReply};
use crate::inbox::meta_request::MetaAnswer;
use crate::lease::{Clocks, Grant, Granter, Renew};
use crate::ports::clock::Clock;
use crate::types::error::Error;
use crate::types::group::Group;
use crate::types::limits::{CLOCK_WARNING_MS, LEASE_MS, LEASE_POLL_MS};

/// The newest renewal request of each node, with its reply channel.
type WaitingRenewals = BTreeMap<u64, (Renew, oneshot::Sender<Grant>)>;

/// The leader's state and clock.
pub(super) struct Sight<'a> {
    pub(super) state: &'a MetaState,
    pub(super) clock: &'a dyn Clock,
}

impl Sight<'_> {
    /// All nodes that were ever let in: one that was removed may hold a lease for a while.
    fn nodes(&self) -> Vec<u64> {
        let roster = self.state.roster();
        roster.nodes().map(|(node, _)| node).chain(roster.removed().map(|(node, _)| node)).collect()
    }

    /// The nodes that vote in the meta group, as far as that is known.
    fn voters(&self) -> Vec<u64> {
        let roster = self.state.roster();
        let voters = roster.group(Group::Meta).into_iter().flat_map(|group| &group.now.voters);
        voters.filter_map(|replica| roster.node_of(*replica)).collect()
    }
}

/// Grants catalogue leases for the meta leader.
pub(super) struct LeaseGranter {
    granter: Granter,
    /// The renewals that wait for the next round.
    asked: WaitingRenewals,
    /// The round under way.
    round: Option<WaitingRenewals>,
    fences: Vec<(Revision, oneshot::Sender<()>)>,
    everywhere: Vec<(Revision, TenantSet, MetaReply)>,
    warned_at: Option<Instant>,
}

impl LeaseGranter {
    pub(super) fn new() -> Self {
        LeaseGranter {
            granter: Granter::new(LEASE_MS),
            asked: WaitingRenewals::new(),
            round: None,
            fences: Vec::new(),
            everywhere: Vec::new(),
            warned_at: None,
        }
    }

    /// This replica leads from now on.
    pub(super) fn lead(&mut self, now: Duration) {
        self.granter.lead(now);
    }

    /// It does not lead, and grants nothing any more: nor to those of the round under way.
    pub(super) fn stop(&mut self) {
        self.granter.stop();
        self.asked.clear();
        if let Some(round) = &mut self.round {
            round.clear();
        }
        for (.., reply) in self.everywhere.drain(..) {
            reply.send(Err(Error::NotLed { reason: "the catalogue".to_owned() }));
        }
    }

    /// A node has something to say.
    pub(super) fn hear(&mut self, request: LeaseRequest, roster: &Roster) {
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

    /// Returns true if a round is to begin: for all who have asked so far. Those who ask while it is under way are for the next one.
    pub(super) fn begin_round(&mut self) -> bool {
        if self.round.is_some() || self.asked.is_empty() {
            return false;
        }
        self.round = Some(std::mem::take(&mut self.asked));
        true
    }

    /// Finishes a round. `is_leader` says whether this node was the leader after the round began. `known` is cluster time as this node knew it, if it
    /// did. Each grant is recorded before its answer is sent. Returns the comparison of this node's clock with the requesters' clocks; `None` if this
    /// node was not the leader. No lease is granted while cluster time is unknown.
    pub(super) fn confirmed(&mut self, is_leader: bool, sight: &Sight<'_>, known: Option<Timestamp>) -> Option<Clocks> {
        let round = self.round.take().unwrap_or_default();
        if !is_leader {
            return None;
        }
        let (revisions, wall, now) =
            ((sight.state.revision(), sight.state.fence()), sight.clock.wall(), sight.clock.boottime());
        for (renew, _) in round.values() {
            self.granter.showed(renew, now);
        }
        let clocks = self.granter.clocks(wall, &sight.voters(), now);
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
            tracing::error!(off_ms, "this node leads the catalogue, and its clock differs from the majority's");
        }
    }

    /// Tells when nobody can decide without a fence any more, which is committed. Nothing comes if this actor ends before.
    pub(super) fn fenced(&mut self, fence: Revision) -> oneshot::Receiver<()> {
        let (reply, answer) = oneshot::channel();
        self.fences.push((fence, reply));
        answer
    }

    /// Answers when every node that holds a lease has compiled a revision for these tenants.
    pub(super) fn everywhere(&mut self, revision: Revision, tenants: TenantSet, reply: MetaReply) {
        self.everywhere.push((revision, tenants, reply));
    }

    /// Tells those whose wait is over.
    pub(super) fn answer_waiters(&mut self, sight: &Sight<'_>) {
        if self.fences.is_empty() && self.everywhere.is_empty() {
            return;
        }
        let (granter, nodes, now) = (&self.granter, sight.nodes(), sight.clock.boottime());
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

    /// Returns the next time when a wait may end through the passage of time alone.
    pub(super) fn next_timer(&self, sight: &Sight<'_>) -> Option<Instant> {
        if self.fences.is_empty() && self.everywhere.is_empty() {
            return None;
        }
        let (nodes, now) = (sight.nodes(), sight.clock.boottime());
        let lapses = self.fences.iter().filter_map(|(fence, _)| self.granter.may_decide_without(*fence, &nodes, now));
        let lapses = lapses.filter(|until| *until != Duration::MAX);
        let lapses = lapses.min().map(|until| until.saturating_sub(now));
        let poll = (!self.everywhere.is_empty()).then_some(Duration::from_millis(LEASE_POLL_MS));
        lapses.into_iter().chain(poll).min().map(|wait| Instant::now() + wait)
    }
}

/// Returns cluster time, if it is known. This is the time that most clocks show. Otherwise it is the time known earlier by this node or the
/// requesters, which advances by itself. If no node knew it and the reported clocks disagree, this node's clock is used.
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
        let (own, known) = (Timestamp(20_000), Timestamp(500));
        assert_eq!(cluster_time(Clocks::Right, own, Some(known)), Some(own));
        assert_eq!(cluster_time(Clocks::Off(19_000), own, Some(known)), Some(Timestamp(1_000)));
        assert_eq!(cluster_time(Clocks::Disagreeing, own, Some(known)), Some(known));
        assert_eq!(cluster_time(Clocks::TooFewHeard, own, Some(known)), Some(known));
        assert_eq!(cluster_time(Clocks::Disagreeing, own, None), Some(own));
        assert_eq!(cluster_time(Clocks::TooFewHeard, own, None), None);
    }
}
