//! Chooses a group's next step toward its target: a pure function of the leader's view and the roster.

use std::collections::{BTreeMap, BTreeSet};

use proffer_engine::collections::CollectByInsert;

use crate::catalog::roster::{self, Configured, GroupRecord, Roster};
use crate::raft::{Members, ReplicaNode, Step};
use crate::types::group::Group;
use crate::types::limits::CAUGHT_UP_ENTRIES;

/// The next action to take.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NextAction {
    /// The group matches its target.
    Nothing,
    /// Wait for a commit, or for a replica to catch up.
    Wait,
    /// Change the members.
    Step(Step),
    /// Transfer leadership to this replica.
    HandOver(u64),
    /// Report the current configuration to the meta group.
    Report(Configured),
}

/// Tracks the replicas that have nearly caught up with the leader in two consecutive checks.
#[derive(Debug, Default)]
pub struct CaughtUp {
    last: BTreeSet<u64>,
    steady: BTreeSet<u64>,
}

impl CaughtUp {
    /// Records which members are caught up at this check.
    pub fn observe(&mut self, members: &Members) {
        let now: BTreeSet<u64> = members
            .behind
            .iter()
            .filter(|(_, behind)| **behind <= CAUGHT_UP_ENTRIES)
            .map(|(replica, _)| *replica)
            .collect();
        self.steady = &now & &self.last;
        self.last = now;
    }
}

/// Returns the next step for a group's leader, replica `own`. `is_fit` says whether a node may lead. O(replicas).
pub fn next_step(
    own: u64,
    group: Group,
    members: &Members,
    roster: &Roster,
    caught_up: &CaughtUp,
    is_fit: impl Fn(u64) -> bool,
) -> NextAction {
    let Some(record) = roster.group(group) else { return NextAction::Nothing };
    if roster.has_left(own) {
        // It is about to end: what the group is to become now is no concern of its generation's.
        return NextAction::Nothing;
    }
    let seen = Seen { own, members, roster, record, caught_up, is_fit: &is_fit };
    if !members.is_committed {
        return NextAction::Wait;
    }
    if members.is_joint {
        return seen.finish();
    }
    match &record.target {
        Some(target) => seen.toward(target).unwrap_or_else(|| seen.report(group)),
        // Without a target nothing is changed: this node's roster may be older than the configuration. What is, is told.
        None if members.at > record.at || record.heard < record.targets => seen.report(group),
        None => seen.lead_as_wanted(group),
    }
}

struct Seen<'a> {
    own: u64,
    members: &'a Members,
    roster: &'a Roster,
    record: &'a GroupRecord,
    caught_up: &'a CaughtUp,
    is_fit: &'a dyn Fn(u64) -> bool,
}

impl Seen<'_> {
    /// Returns the step that completes an interrupted membership change.
    fn finish(&self) -> NextAction {
        let next = &self.members.next_voters;
        match self.heir(next).filter(|_| !next.contains(&self.own)) {
            Some(heir) => NextAction::HandOver(heir),
            None => NextAction::Step(Step::SetVoters(next.clone())),
        }
    }

    /// Returns the next step toward `target`; `None` if the target is reached.
    fn toward(&self, target: &roster::Members) -> Option<NextAction> {
        let members = self.members;
        let missing = target.all().filter(|replica| !members.nodes.contains_key(replica));
        let missing: BTreeMap<u64, ReplicaNode> = missing
            .filter_map(|replica| Some((replica, ReplicaNode { node: self.roster.node_of(replica)? })))
            .collect_by_insert();
        if !missing.is_empty() {
            return Some(NextAction::Step(Step::AddLearners(missing)));
        }

        let mut promoted = target.voters.difference(&members.voters);
        if promoted.any(|replica| !self.caught_up.steady.contains(replica)) {
            // Voting while it lacks much, it would keep commands waiting, in a small group all of them.
            return Some(NextAction::Wait);
        }
        if members.voters != target.voters {
            return Some(self.set_voters(target));
        }
        if !members.voters.contains(&self.own) {
            return Some(self.heir(&target.voters).map_or(NextAction::Wait, NextAction::HandOver));
        }

        let superfluous: BTreeSet<u64> =
            members.nodes.keys().copied().filter(|replica| !target.contains(*replica)).collect();
        (!superfluous.is_empty()).then_some(NextAction::Step(Step::Remove(superfluous)))
    }

    /// Returns the step that changes the voters. The leader must be a voter both before and after it.
    fn set_voters(&self, target: &roster::Members) -> NextAction {
        if target.voters.contains(&self.own) {
            return NextAction::Step(Step::SetVoters(target.voters.clone()));
        }
        if let Some(heir) = self.heir(&target.voters) {
            return NextAction::HandOver(heir);
        }
        // None of those that stay can lead: the new ones vote beside this one until one of them does.
        let both: BTreeSet<u64> = target.voters.iter().copied().chain([self.own]).collect();
        if both == self.members.voters { NextAction::Wait } else { NextAction::Step(Step::SetVoters(both)) }
    }

    /// Returns the best successor among the voters in `among` that have nearly caught up. A replica on a healthy node
    /// is preferred, then the intended leader.
    fn heir(&self, among: &BTreeSet<u64>) -> Option<u64> {
        let is_voter = |replica: &u64| *replica != self.own && self.members.voters.contains(replica);
        let able = among.iter().copied().filter(is_voter).filter(|replica| self.has_caught_up(*replica));
        able.min_by_key(|replica| {
            let node = self.roster.node_of(*replica);
            let is_fit = node.is_some_and(self.is_fit);
            (!is_fit, node != self.record.leader, self.members.behind.get(replica).copied())
        })
    }

    fn has_caught_up(&self, replica: u64) -> bool {
        self.members.behind.get(&replica).is_some_and(|behind| *behind <= CAUGHT_UP_ENTRIES)
    }

    fn report(&self, group: Group) -> NextAction {
        let members = self.members;
        let Some(at) = members.at else { return NextAction::Wait };
        let learners = members.nodes.keys().copied().filter(|replica| !members.voters.contains(replica)).collect();
        let members = roster::Members { voters: members.voters.clone(), learners };
        NextAction::Report(Configured { group, members, at, targets: self.record.targets })
    }

    /// Once the members match the target, returns the step that moves leadership to the intended node.
    fn lead_as_wanted(&self, group: Group) -> NextAction {
        let wanted = self.record.leader.filter(|node| (self.is_fit)(*node));
        let wanted = wanted.and_then(|node| self.roster.replica_on(group, node));
        match wanted.filter(|replica| *replica != self.own && self.members.voters.contains(replica)) {
            Some(replica) if self.has_caught_up(replica) => NextAction::HandOver(replica),
            Some(_) => NextAction::Wait,
            None => NextAction::Nothing,
        }
    }
}

#[cfg(test)]
mod tests {
    use proffer_engine::profile::command::{Leader, Position};

    use super::*;
    use crate::catalog::roster::NodeInfo;

    const GROUP: Group = Group::Meta;

    /// Replica 1 on node 1, and 2, 3, 4 joined as learners of the group's target; their replicas and nodes.
    fn roster() -> (Roster, Vec<u64>, Vec<u64>) {
        let mut roster = Roster::default();
        let node_info = |disk| NodeInfo {
            disk,
            boots: 1,
            peer_address: "a:1".to_owned(),
            http_address: "a:2".to_owned(),
            zone: String::new(),
        };
        let enrolled: Vec<_> = (1..5).map(|disk| roster.enroll(&node_info(disk), 1, disk as u64).unwrap()).collect();
        let (nodes, replicas) = enrolled.into_iter().unzip();
        (roster, replicas, nodes)
    }

    fn at(index: u64) -> Position {
        Position { leader: Leader { term: 1, replica: 1 }, index }
    }

    /// A committed configuration of these, none of which lacks anything.
    fn members(voters: &[u64], learners: &[u64]) -> Members {
        let all = voters.iter().chain(learners);
        let voters: BTreeSet<u64> = voters.iter().copied().collect();
        Members {
            at: Some(at(7)),
            is_committed: true,
            is_joint: false,
            next_voters: voters.clone(),
            voters,
            nodes: all.clone().map(|replica| (*replica, ReplicaNode { node: *replica })).collect(),
            behind: all.map(|replica| (*replica, 0)).collect(),
        }
    }

    fn aim(roster: &mut Roster, voters: &[u64], learners: &[u64], leader: Option<u64>) {
        let voters = voters.iter().copied().collect();
        let learners = learners.iter().copied().collect();
        roster.retarget(GROUP, &voters, &learners, (leader, false), 9).unwrap();
    }

    fn report_members(roster: &mut Roster, members: &Members) {
        let seen = Seen {
            own: 1,
            members,
            roster,
            record: roster.group(GROUP).unwrap(),
            caught_up: &CaughtUp::default(),
            is_fit: &|_| true,
        };
        let NextAction::Report(report) = seen.report(GROUP) else { panic!("it can be reported") };
        roster.configure(&report).unwrap();
    }

    fn does(own: u64, members: &Members, roster: &Roster) -> NextAction {
        let mut caught_up = CaughtUp::default();
        caught_up.observe(members);
        caught_up.observe(members);
        next_step(own, GROUP, members, roster, &caught_up, |_| true)
    }

    fn set<const N: usize>(replicas: [u64; N]) -> BTreeSet<u64> {
        replicas.into()
    }

    #[test]
    fn one_becomes_three_in_one_joint_change_once_the_new_ones_have_nearly_everything_twice() {
        let (mut roster, of, nodes) = roster();
        aim(&mut roster, &nodes[..3], &[], None);
        let NextAction::Step(Step::AddLearners(added)) = does(1, &members(&of[..1], &[]), &roster) else { panic!() };
        assert_eq!(added, [1, 2].map(|which| (of[which], ReplicaNode { node: nodes[which] })).into());
        let mut learning = members(&of[..1], &of[1..3]);
        let mut caught_up = CaughtUp::default();
        for (behind, expected) in [
            (CAUGHT_UP_ENTRIES + 1, NextAction::Wait),
            (CAUGHT_UP_ENTRIES, NextAction::Wait),
            (CAUGHT_UP_ENTRIES, NextAction::Step(Step::SetVoters(of[..3].iter().copied().collect()))),
        ] {
            learning.behind.insert(of[2], behind);
            caught_up.observe(&learning);
            assert_eq!(next_step(1, GROUP, &learning, &roster, &caught_up, |_| true), expected);
        }
        learning.behind.remove(&of[2]);
        assert_eq!(does(1, &learning, &roster), NextAction::Wait, "it is not heard");
        let reached = members(&of[..3], &[]);
        let NextAction::Report(report) = does(1, &reached, &roster) else { panic!() };
        assert_eq!((report.members.voters, report.at), (of[..3].iter().copied().collect(), at(7)));
        report_members(&mut roster, &reached);
        assert_eq!(does(1, &reached, &roster), NextAction::Nothing);
    }

    #[test]
    fn nothing_is_done_before_a_configuration_is_committed_and_a_joint_one_is_finished_first() {
        let (mut roster, of, nodes) = roster();
        aim(&mut roster, &nodes[..1], &[], None);
        let all = members(&of[..3], &[]);
        assert_eq!(does(1, &Members { is_committed: false, ..all.clone() }, &roster), NextAction::Wait);
        let joint = Members { is_joint: true, next_voters: set([1, of[1]]), ..all.clone() };
        assert_eq!(does(1, &joint, &roster), NextAction::Step(Step::SetVoters(set([1, of[1]]))));
        assert_eq!(does(of[2], &joint, &roster), NextAction::HandOver(1), "one that is to go does not finish it");
    }

    #[test]
    fn a_leader_that_is_not_to_vote_hands_over_to_one_that_is_once_the_rest_is_ready() {
        let (mut roster, of, nodes) = roster();
        report_members(&mut roster, &members(&of[..3], &[]));
        aim(&mut roster, &nodes[1..4], &[], Some(nodes[2]));
        let NextAction::Step(Step::AddLearners(_)) = does(1, &members(&of[..3], &[]), &roster) else { panic!() };
        let mut ready = members(&of[..3], &of[3..4]);
        assert_eq!(does(1, &ready, &roster), NextAction::HandOver(of[2]), "the one that should lead");
        ready.behind.insert(of[2], CAUGHT_UP_ENTRIES + 1);
        assert_eq!(does(1, &ready, &roster), NextAction::HandOver(of[1]), "or another");
        assert_eq!(does(of[1], &ready, &roster), NextAction::Step(Step::SetVoters(of[1..4].iter().copied().collect())));
        let replaced = members(&of[1..4], &of[..1]);
        assert_eq!(does(of[1], &replaced, &roster), NextAction::Step(Step::Remove(set([1]))));
        assert_eq!(does(1, &replaced, &roster), NextAction::HandOver(of[2]), "a leader that does not vote any more");
    }

    #[test]
    fn a_single_voter_moves_by_way_of_two() {
        let (mut roster, of, nodes) = roster();
        aim(&mut roster, &nodes[1..2], &[], None);
        assert_eq!(does(1, &members(&of[..1], &of[1..2]), &roster), NextAction::Step(Step::SetVoters(set([1, of[1]]))));
        let mut both = members(&of[..2], &[]);
        assert_eq!(does(1, &both, &roster), NextAction::HandOver(of[1]));
        both.behind.remove(&of[1]);
        assert_eq!(does(1, &both, &roster), NextAction::Wait);
        both.behind.insert(of[1], 0);
        assert_eq!(does(of[1], &both, &roster), NextAction::Step(Step::SetVoters(set([of[1]]))));
    }

    #[test]
    fn without_a_target_nothing_is_changed_but_what_is_is_told() {
        let (mut roster, of, nodes) = roster();
        aim(&mut roster, &nodes[..1], &[], None);
        let other = members(&of[..3], &of[3..4]);
        let NextAction::Report(report) = does(1, &other, &roster) else { panic!("{:?}", does(1, &other, &roster)) };
        assert_eq!(report.members.learners, set([of[3]]));
        roster.configure(&report).unwrap();
        assert_eq!(does(1, &other, &roster), NextAction::Nothing);
        aim(&mut roster, &nodes[..2], &[], None);
        aim(&mut roster, &nodes[..3], &nodes[3..4], None);
        assert_eq!(roster.group(GROUP).unwrap().target, None);
        assert!(matches!(does(1, &other, &roster), NextAction::Report(_)), "so that what was placed meanwhile can go");
    }

    #[test]
    fn the_node_leads_that_should_if_its_voter_has_everything_and_it_is_fit() {
        let (mut roster, of, nodes) = roster();
        let mut three = members(&of[..3], &[]);
        report_members(&mut roster, &three);
        aim(&mut roster, &nodes[..3], &[], Some(nodes[1]));
        report_members(&mut roster, &Members { at: Some(at(8)), ..three.clone() });
        three.at = Some(at(8));
        assert_eq!(does(1, &three, &roster), NextAction::HandOver(of[1]));
        assert_eq!(does(of[1], &three, &roster), NextAction::Nothing);
        let caught_up = CaughtUp::default();
        assert_eq!(next_step(1, GROUP, &three, &roster, &caught_up, |node| node != nodes[1]), NextAction::Nothing);
        three.behind.remove(&of[1]);
        assert_eq!(does(1, &three, &roster), NextAction::Wait, "it is not heard");
    }
}
