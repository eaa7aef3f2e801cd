//! The meta leader's side of the catalog lease. It tracks grants and reports to tell when all nodes enforce a fence.

use std::cmp::Ordering;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use proffer_engine::keys::Revision;
use proffer_engine::time::Timestamp;

use super::{Grant, Renew, Report, millis};
use crate::catalog::view::TenantSet;
use crate::types::limits::{CLOCK_OFF_MS, LEASE_FENCES_MAX};

/// Grants catalog leases. Its state is only in memory, so a new leader first waits for earlier leases to expire.
#[derive(Debug)]
pub(crate) struct Granter {
    lease_ms: u32,
    leads: bool,
    /// Time when this node last became leader. Leases granted by other leaders were requested before that.
    led_since: Option<Duration>,
    nodes: BTreeMap<u64, Node>,
}

/// The result of comparing the leader's clock with the nodes' clocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Clocks {
    /// The leader's clock is accepted as cluster time.
    Right,
    /// Too few nodes have reported their clocks.
    TooFewHeard,
    /// A majority has reported but disagrees, and the other nodes have been silent for one lease duration.
    Disagreeing,
    /// The leader's clock is too far from the majority's. The value is its lead in milliseconds.
    Off(i64),
}

/// The granter's record of one node.
#[derive(Debug, Default)]
struct Node {
    boots: u64,
    /// The newest revision that the node reported as in force.
    in_force: Revision,
    /// The newest revision that the node reported as compiled.
    compiled: Revision,
    /// The tenants for which the node has not compiled `in_force` yet.
    lagging: TenantSet,
    /// The fences (minimum revisions) granted to the node, in ascending order, each with the time of its last grant.
    named: VecDeque<(Revision, Duration)>,
    /// The node's reported wall clock time, and when the report arrived.
    wall: Option<(Timestamp, Duration)>,
    /// The cluster time that the node knew, and when the report arrived.
    known: Option<(Timestamp, Duration)>,
}

impl Granter {
    /// Creates a granter of leases that last `lease_ms` milliseconds. It grants none until it leads.
    pub(crate) fn new(lease_ms: u32) -> Self {
        Granter { lease_ms, leads: false, led_since: None, nodes: BTreeMap::new() }
    }

    /// Starts granting. Call this after the first entry of this leader's term is committed.
    pub(crate) fn lead(&mut self, now: Duration) {
        *self = Granter { leads: true, led_since: Some(now), ..Granter::new(self.lease_ms) };
    }

    /// Stops granting, because this node no longer leads. The recorded grants and reports stay valid: the next leader
    /// knows every committed fence and includes it in its grants.
    pub(crate) fn stop(&mut self) {
        self.leads = false;
    }

    /// Records and returns a lease grant. The caller must have confirmed its leadership after the request arrived.
    pub(crate) fn grant(
        &mut self,
        renew: &Renew,
        (revision, fence): (Revision, Revision),
        wall: Timestamp,
        now: Duration,
    ) -> Option<Grant> {
        if !self.leads {
            return None;
        }

        let window = self.window();
        let node = self.hear(renew.report)?;
        match node.named.back_mut() {
            Some((named, at)) if *named >= fence => *at = now,
            Some(_) | None => node.named.push_back((fence, now)),
        }

        while node.named.front().is_some_and(|(_, at)| *at + window <= now) {
            node.named.pop_front();
        }
        if node.named.len() > LEASE_FENCES_MAX {
            // The oldest two count as one that named less and was granted later.
            let (named, _) = node.named.pop_front().expect("there are more");
            node.named.front_mut().expect("there are more").0 = named;
        }

        Some(Grant { fence, revision, wall, lease_ms: self.lease_ms })
    }

    /// Records a node's clock reading. Delay makes a clock seem slow, so the most advanced reading within one lease
    /// wins.
    pub(crate) fn showed(&mut self, renew: &Renew, now: Duration) {
        let window = self.window();
        let Some(node) = self.hear(renew.report) else { return };
        let earlier = node.showed_lately(window, now).map(|(wall, at)| wall.plus_ms(millis(now.saturating_sub(at))));
        if earlier.is_none_or(|earlier| earlier <= renew.wall) {
            node.wall = Some((renew.wall, now));
        }
        node.known = renew.known.map(|known| (known, now)).or(node.known);
    }

    /// Estimates the current cluster time from the nodes' reports. Delay makes a report seem old, so the most advanced
    /// one wins. O(nodes).
    pub(crate) fn known(&self, now: Duration) -> Option<Timestamp> {
        let known = self.nodes.values().filter_map(|node| node.known);
        known.map(|(known, at)| known.plus_ms(millis(now.saturating_sub(at)))).max()
    }

    /// Records the revision that a node reports as in force.
    pub(crate) fn reported(&mut self, report: Report) {
        self.hear(report);
    }

    /// Returns the record of the reporting node; `None` if the report is from an earlier start of that node.
    fn hear(&mut self, report: Report) -> Option<&mut Node> {
        let node = self.nodes.entry(report.node).or_default();
        if report.boots < node.boots {
            return None;
        }
        if report.boots > node.boots {
            // What the earlier start reported, and was granted, went with it.
            *node = Node { boots: report.boots, ..Node::default() };
        }
        // Reports arrive in any order. Within one revision, tenants only stop lagging.
        match report.in_force.cmp(&node.in_force) {
            Ordering::Greater => (node.in_force, node.lagging) = (report.in_force, report.lagging),
            Ordering::Equal => node.lagging = node.lagging.intersection(report.lagging),
            Ordering::Less => {}
        }
        node.compiled = node.compiled.max(report.compiled);
        Some(node)
    }

    /// Returns the time until which some node may still decide without the committed `fence`; `None` if no node can.
    /// `nodes` lists every node that was ever admitted. O(nodes).
    pub(crate) fn may_decide_without(&self, fence: Revision, nodes: &[u64], now: Duration) -> Option<Duration> {
        let window = self.window();
        let Some(led_since) = self.led_since else { return Some(Duration::MAX) };
        let others = nodes.iter().filter(|id| !self.nodes.contains_key(id)).map(|_| led_since);
        let known = self.nodes.values().filter(|node| node.in_force < fence).map(|node| {
            let without = node.named.iter().rev().find(|(named, _)| *named < fence);
            without.map_or(led_since, |(_, at)| (*at).max(led_since))
        });
        others.chain(known).max().map(|last| last + window).filter(|until| *until > now)
    }

    /// Returns the nodes that may hold a lease and have not compiled `revision` for `tenants`. O(nodes).
    pub(crate) fn lacking(&self, revision: Revision, tenants: TenantSet, nodes: &[u64], now: Duration) -> Vec<u64> {
        let window = self.window();
        let is_new = self.led_since.is_none_or(|since| since + window > now);
        let strangers = nodes.iter().copied().filter(|id| is_new && !self.nodes.contains_key(id));
        let holds = |node: &Node| is_new || node.named.back().is_some_and(|(_, at)| *at + window > now);
        let lags = self.nodes.iter().filter(|(_, node)| !node.has_compiled(revision, tenants) && holds(node));
        let mut lacking: Vec<u64> = strangers.chain(lags.map(|(id, _)| *id)).collect();
        lacking.sort_unstable();
        lacking
    }

    /// Compares the leader's clock with the recently reported clocks of the group's `voters`, which include the leader's own node. If all have
    /// reported and no majority agrees on a time, the median is used. O(voters²).
    pub(crate) fn clocks(&self, own_wall: Timestamp, voters: &[u64], now: Duration) -> Clocks {
        let ahead = self.ahead(own_wall, voters, now);
        if ahead.len() * 2 <= voters.len() && !voters.is_empty() {
            return Clocks::TooFewHeard;
        }

        let most_show = |clock: i64| {
            let agreeing = ahead.iter().filter(|other| clock.abs_diff(**other) <= CLOCK_OFF_MS.unsigned_abs());
            agreeing.count() * 2 > voters.len()
        };
        // A single voter would compare its clock only with its own earlier reading.
        if voters.len() <= 1 || most_show(0) {
            return Clocks::Right;
        }
        if let Some(off_ms) = ahead.iter().copied().filter(|clock| most_show(*clock)).min_by_key(|clock| clock.abs()) {
            return Clocks::Off(off_ms);
        }

        let is_new = self.led_since.is_none_or(|since| since + self.window() > now);
        match ahead.len() == voters.len() {
            true => off_by(&ahead).map_or(Clocks::Right, Clocks::Off),
            false if is_new => Clocks::TooFewHeard,
            false => Clocks::Disagreeing,
        }
    }

    /// Returns the leader's lead over each voter's recently reported clock, in milliseconds and in ascending order.
    fn ahead(&self, own_wall: Timestamp, voters: &[u64], now: Duration) -> Vec<i64> {
        let window = self.window();
        let reported = voters.iter().filter_map(|voter| self.nodes.get(voter)?.showed_lately(window, now));
        let ahead =
            reported.map(|(wall, at)| own_wall.0.saturating_sub(wall.0.saturating_add(millis(now.saturating_sub(at)))));
        let mut ahead: Vec<i64> = ahead.collect();
        ahead.sort_unstable();
        ahead
    }

    /// Returns how long the granter assumes that a lease lasts: its duration plus 5 %, to allow for clock drift.
    fn window(&self) -> Duration {
        Duration::from_millis(u64::from(self.lease_ms)) * 105 / 100
    }
}

impl Node {
    fn has_compiled(&self, revision: Revision, tenants: TenantSet) -> bool {
        self.compiled >= revision || self.in_force >= revision && self.lagging.intersection(tenants) == TenantSet::NONE
    }

    fn showed_lately(&self, window: Duration, now: Duration) -> Option<(Timestamp, Duration)> {
        self.wall.filter(|(_, at)| *at + window > now)
    }
}

/// Returns the median of the clock differences in `ahead`, if it exceeds the tolerance.
fn off_by(ahead: &[i64]) -> Option<i64> {
    // Of an even number both in the middle are as good as each other: the nearer one counts.
    let low = *ahead.get(ahead.len().checked_sub(1)? / 2)?;
    let high = *ahead.get(ahead.len() / 2)?;
    let off = if low > 0 { low } else { high.min(0) };
    (off.abs() > CLOCK_OFF_MS).then_some(off)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    fn report(node: u64, boots: u64, in_force: u64) -> Report {
        Report { node, boots, in_force: Revision(in_force), compiled: Revision(in_force), lagging: TenantSet::NONE }
    }

    fn renew(node: u64, in_force: u64, wall: i64) -> Renew {
        Renew { report: report(node, 1, in_force), wall: Timestamp(wall), known: None }
    }

    /// A leader since long ago.
    fn leader() -> Granter {
        let mut granter = Granter::new(2_000);
        granter.lead(ms(0));
        granter
    }

    fn grant(granter: &mut Granter, node: u64, in_force: u64, fence: u64, now: u64) {
        let revisions = (Revision(100), Revision(fence));
        let granted = granter.grant(&renew(node, in_force, 0), revisions, Timestamp(5), ms(now));
        let expected = Grant { fence: Revision(fence), revision: Revision(100), wall: Timestamp(5), lease_ms: 2_000 };
        assert_eq!(granted, Some(expected));
    }

    fn without(granter: &Granter, fence: u64, now: u64) -> Option<Duration> {
        granter.may_decide_without(Revision(fence), &[1, 2], ms(now))
    }

    #[test]
    fn nobody_decides_without_a_fence_once_each_has_reported_it() {
        let mut granter = leader();
        grant(&mut granter, 1, 3, 3, 10_000);
        grant(&mut granter, 2, 3, 3, 10_000);
        assert_eq!(without(&granter, 3, 10_000), None);
        assert_eq!(without(&granter, 7, 10_000), Some(ms(12_100)));
        granter.reported(report(1, 1, 7));
        assert_eq!(without(&granter, 7, 10_001), Some(ms(12_100)), "the other has not");
        granter.reported(report(2, 1, 8));
        assert_eq!(without(&granter, 7, 10_001), None);
    }

    #[test]
    fn a_node_is_waited_for_since_the_last_grant_that_did_not_name_the_fence() {
        let mut granter = leader();
        grant(&mut granter, 1, 9, 3, 10_000);
        grant(&mut granter, 2, 0, 3, 10_000);
        grant(&mut granter, 2, 0, 3, 10_300);
        grant(&mut granter, 2, 0, 7, 10_600);
        grant(&mut granter, 2, 0, 8, 10_900);
        assert_eq!(without(&granter, 7, 11_000), Some(ms(12_400)));
        assert_eq!(without(&granter, 8, 11_000), Some(ms(12_700)));
        assert_eq!(without(&granter, 9, 11_000), Some(ms(13_000)));
        assert_eq!(without(&granter, 7, 12_400), None, "though it still renews, and has not reported");
    }

    #[test]
    fn a_new_leader_waits_for_what_others_may_have_granted() {
        let mut granter = leader();
        grant(&mut granter, 1, 3, 3, 10_000);
        granter.lead(ms(20_000));
        assert_eq!(without(&granter, 3, 20_001), Some(ms(22_100)), "nobody has reported to it");
        granter.reported(report(1, 1, 3));
        assert_eq!(without(&granter, 3, 20_001), Some(ms(22_100)), "node 2 has not");
        grant(&mut granter, 2, 0, 3, 20_002);
        assert_eq!(without(&granter, 3, 20_003), Some(ms(22_100)), "it was named to it, but the answer may be lost");
        assert_eq!(without(&granter, 3, 22_100), None);
        assert_eq!(Granter::new(2_000).may_decide_without(Revision(1), &[], ms(1 << 40)), Some(Duration::MAX));
    }

    #[test]
    fn a_node_that_the_roster_does_not_name_is_waited_for_if_it_was_granted_a_lease() {
        let mut granter = leader();
        grant(&mut granter, 9, 0, 3, 10_000);
        assert_eq!(granter.may_decide_without(Revision(4), &[], ms(10_000)), Some(ms(12_100)));
    }

    #[test]
    fn what_an_earlier_start_of_a_node_reported_says_nothing_of_a_later_one() {
        let mut granter = leader();
        grant(&mut granter, 1, 9, 3, 10_000);
        grant(&mut granter, 2, 9, 3, 10_000);
        let restarted = Renew { report: report(2, 2, 0), wall: Timestamp(0), known: None };
        assert!(granter.grant(&restarted, (Revision(3), Revision(3)), Timestamp(0), ms(10_100)).is_some());
        granter.reported(report(2, 1, 9));
        assert_eq!(without(&granter, 9, 10_100), Some(ms(12_200)));
        assert!(granter.grant(&renew(2, 9, 0), (Revision(3), Revision(3)), Timestamp(0), ms(10_200)).is_none());
    }

    #[test]
    fn who_does_not_lead_grants_nothing_and_still_knows_what_it_granted() {
        let mut granter = leader();
        grant(&mut granter, 1, 9, 3, 10_000);
        grant(&mut granter, 2, 3, 3, 10_000);
        granter.stop();
        assert!(granter.grant(&renew(1, 9, 0), (Revision(3), Revision(3)), Timestamp(0), ms(10_001)).is_none());
        assert_eq!(without(&granter, 7, 10_001), Some(ms(12_100)));
        assert_eq!(without(&granter, 7, 12_100), None);
    }

    #[test]
    fn more_fences_than_are_kept_make_the_wait_longer_and_never_shorter() {
        let mut granter = leader();
        let many = LEASE_FENCES_MAX as u64 + 20;
        grant(&mut granter, 1, 1_000, 0, 10_000);
        for fence in 1..=many {
            grant(&mut granter, 2, 0, fence, 10_000 + fence);
        }
        assert!(granter.nodes[&2].named.len() <= LEASE_FENCES_MAX);
        for fence in 2..=many + 1 {
            let until = without(&granter, fence, 10_000 + many).unwrap();
            assert!(until >= ms(12_100 + fence - 1), "{fence}: {until:?}");
            assert!(until <= ms(12_100 + many), "{fence}: {until:?}");
        }
    }

    #[test]
    fn who_holds_a_lease_and_lacks_a_revision_is_told_apart() {
        let mut granter = leader();
        granter.lead(ms(10_000));
        assert_eq!(
            granter.lacking(Revision(5), TenantSet::ALL, &[1, 2], ms(10_001)),
            [1, 2],
            "either may hold an earlier leader's"
        );
        grant(&mut granter, 1, 5, 0, 11_000);
        grant(&mut granter, 2, 4, 0, 11_000);
        assert_eq!(granter.lacking(Revision(5), TenantSet::ALL, &[1, 2, 3], ms(12_000)), [2, 3]);
        assert_eq!(
            granter.lacking(Revision(5), TenantSet::ALL, &[1, 2, 3], ms(12_101)),
            [2],
            "the third never asked this leader"
        );
        assert_eq!(
            granter.lacking(Revision(5), TenantSet::ALL, &[1, 2, 3], ms(13_100)),
            [] as [u64; 0],
            "its lease has run out"
        );
    }

    /// A leader since `since`, and what nodes 1, 2, 3 … said then that their clocks show.
    fn with_clocks(walls: &[i64], since: u64) -> Granter {
        let mut granter = leader();
        granter.lead(ms(since));
        for (node, wall) in (1..).zip(walls) {
            granter.showed(&renew(node, 0, *wall), ms(10_000));
        }
        granter
    }

    #[test]
    fn a_clock_is_off_when_most_others_say_so() {
        let clocks = |walls: &[i64], own: i64| {
            let voters: Vec<u64> = (1..).take(walls.len()).collect();
            with_clocks(walls, 0).clocks(Timestamp(own + 100), &voters, ms(10_100))
        };
        assert_eq!(clocks(&[], 5), Clocks::Right, "whoever founds is alone");
        assert_eq!(clocks(&[5_000], 5_000), Clocks::Right);
        assert_eq!(clocks(&[5_000], 90_000), Clocks::Right, "the machine slept while its report was on the way");
        assert_eq!(clocks(&[5_000, 90_000], 5_000), Clocks::Right, "two cannot tell which of them is wrong");
        assert_eq!(clocks(&[5_000, 90_000, 5_900], 5_000), Clocks::Right, "a third agrees");
        assert_eq!(clocks(&[5_000, 6_001, 90_000], 5_000), Clocks::Off(-1_001));
        assert_eq!(clocks(&[5_000, 1_000, 1_100], 5_000), Clocks::Off(3_900));
        assert_eq!(clocks(&[5_000, 5_000, 90_000, 90_000], 5_000), Clocks::Right);
        assert_eq!(clocks(&[5_000, 5_000, 5_000, 90_000, 90_000], 90_000), Clocks::Off(85_000));
        let late = with_clocks(&[0, 0, 0], 0).clocks(Timestamp(50_000), &[1, 2, 3], ms(12_100));
        assert_eq!(late, Clocks::TooFewHeard, "nobody has told it lately");
    }

    #[test]
    fn with_a_voter_gone_a_leader_of_long_standing_whose_clock_jumps_is_not_right() {
        let clocks = |own: i64| with_clocks(&[5_000, 5_000], 0).clocks(Timestamp(own + 100), &[1, 2, 3], ms(10_100));
        assert_eq!((clocks(5_000), clocks(25_000)), (Clocks::Right, Clocks::Off(20_000)));
        let jumped = |own: i64| with_clocks(&[own, 5_000], 0).clocks(Timestamp(own + 100), &[1, 2, 3], ms(10_100));
        assert_eq!((jumped(25_000), jumped(-15_000)), (Clocks::Disagreeing, Clocks::Disagreeing));
    }

    #[test]
    fn a_new_leader_learns_from_others_what_time_it_was() {
        let mut granter = leader();
        assert_eq!(granter.known(ms(10_000)), None);
        granter.showed(&Renew { known: Some(Timestamp(700)), ..renew(2, 0, 90_000) }, ms(10_000));
        granter.showed(&renew(3, 0, 5_000), ms(10_000));
        granter.showed(&renew(2, 0, 90_000), ms(10_050));
        assert_eq!(granter.known(ms(10_100)), Some(Timestamp(800)));
        granter.lead(ms(20_000));
        assert_eq!(granter.known(ms(20_000)), None, "what an earlier term heard may be long past");
    }

    #[test]
    fn a_clock_of_which_something_is_long_under_way_is_not_taken_for_slow() {
        let mut granter = with_clocks(&[5_000, 5_000, 5_000], 0);
        for node in 1..=3 {
            granter.showed(&renew(node, 0, 5_100), ms(12_000));
        }
        assert_eq!(granter.clocks(Timestamp(7_000), &[1, 2, 3], ms(12_000)), Clocks::Right);
        for node in 1..=3 {
            granter.showed(&renew(node, 0, 5_300), ms(12_200));
        }
        assert_eq!(
            granter.clocks(Timestamp(7_200), &[1, 2, 3], ms(12_200)),
            Clocks::Off(1_900),
            "a lease long it says nothing else"
        );
    }

    #[test]
    fn a_new_leaders_clock_says_nothing_before_most_have_been_heard_and_all_if_those_disagree() {
        let voters = [1, 2, 3];
        let clocks = |walls: &[i64], now: i64| {
            with_clocks(walls, 9_000).clocks(Timestamp(now - 5_000), &voters, ms(now.unsigned_abs()))
        };
        assert_eq!(clocks(&[5_000], 10_000), Clocks::TooFewHeard);
        assert_eq!(clocks(&[5_000, 5_900], 10_000), Clocks::Right);
        assert_eq!(clocks(&[5_000, 90_000], 10_000), Clocks::TooFewHeard, "the third may tell which is wrong");
        assert_eq!(clocks(&[5_000, 90_000], 11_100), Clocks::Disagreeing, "it is gone, and nobody else can tell");
    }
}
