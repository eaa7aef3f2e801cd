//! Clusters that grow and shrink, with groups that become what they should in any order.

use proptest::prelude::*;

use super::*;
use crate::catalog::roster::NodeInfo;
use crate::catalog::roster::tests::{as_meant, founded, node_info};
use crate::ports::entropy::Entropy;
use crate::ports::testing::SeededEntropy;

/// A cluster whose groups do as they are told, in an order that is drawn.
struct Fixture {
    roster: Roster,
    silent: BTreeSet<u64>,
    /// Nodes that are not heard at present, but not silent for long.
    gone: BTreeSet<u64>,
    zones: u128,
    index: u64,
    draws: SeededEntropy,
}

impl Fixture {
    fn of(shards: u16, zones: u128, seed: u64) -> Self {
        let roster = founded(shards);
        let draws = SeededEntropy::new(seed);
        Fixture { roster, silent: BTreeSet::new(), gone: BTreeSet::new(), zones, index: 2, draws }
    }

    fn join(&mut self, disk: u128) -> u64 {
        self.index += 1;
        let zone = if self.zones == 1 { String::new() } else { format!("z{}", disk % self.zones) };
        let info = NodeInfo { zone, ..node_info(disk, 1) };
        self.roster.enroll(&info, 0, self.index).unwrap().0
    }

    fn stand(&mut self, node: u64, standing: NodeStanding) {
        self.roster.set_standing(node, standing).unwrap();
    }

    fn nodes(&self) -> Vec<u64> {
        self.roster.nodes().map(|(node, _)| node).collect()
    }

    fn staying(&self) -> usize {
        self.roster.nodes().filter(|(_, record)| !is_removing(record)).count()
    }

    fn open(&self) -> usize {
        self.roster.groups().filter(|(group, record)| *group != Group::Meta && record.target.is_some()).count()
    }

    /// One round of the planner, and of some group's leader. `false`: nothing is left to do.
    fn step(&mut self) -> bool {
        let ops = next(&self.roster, &avoided(&self.roster, self.silent.clone(), &self.gone));
        let is_done = ops.is_empty();
        for op in ops {
            self.index += 1;
            if let MetaOp::Forget { node } = op {
                self.roster.forget(node).unwrap();
                continue;
            }
            let MetaOp::Retarget { group, voters, learners, leader, pinned } = op else {
                panic!("{op:?} is not for the planner");
            };
            self.roster.retarget(group, &voters, &learners, (leader, pinned), self.index).unwrap();
        }
        assert!(self.open() <= SHARDS_MOVING_MAX);
        let waiting: Vec<Group> = self
            .roster
            .groups()
            .filter(|(_, record)| record.target.is_some() || record.heard < record.targets)
            .map(|(group, _)| group)
            .collect();
        if waiting.is_empty() {
            return !is_done;
        }
        let group = waiting[(self.draws.u64() % waiting.len() as u64) as usize];
        self.index += 1;
        let before = self.roster.group(group).unwrap();
        let after = as_meant(&self.roster, group, self.index);
        let must = if self.staying() >= REPLICAS { REPLICAS } else { 1 };
        assert!(after.members.voters.len() >= before.now.voters.len().min(must), "{before:?} to {after:?}");
        self.roster.configure(&after).unwrap();
        true
    }

    fn finish_moves(&mut self) {
        for _ in 0..2_000 {
            if !self.step() {
                self.check();
                return;
            }
        }
        panic!("it goes on and on: {:?}", next(&self.roster, &self.silent));
    }

    /// Checks the invariants that hold once no work is left.
    fn check(&self) {
        let taking: BTreeSet<u64> =
            self.nodes().into_iter().filter(|node| takes(&self.roster, &self.silent, *node)).collect();
        let wanted = REPLICAS.min(self.staying());
        let mut held: BTreeMap<u64, usize> = taking.iter().map(|node| (*node, 0)).collect();
        for (group, record) in self.roster.groups() {
            let placed = on_nodes(&self.roster, &record.now);
            assert_eq!(record.target, None);
            let all: BTreeSet<u64> = placed.voters.union(&placed.learners).copied().collect();
            assert_eq!(all.len(), record.now.all().count(), "each on a node of its own");
            if group == Group::Meta {
                assert_eq!(all, self.nodes().into_iter().collect());
                assert_eq!(placed.voters.len(), [0, 1, 1, 3, 3, 5][self.staying().min(5)]);
            } else {
                assert_eq!(all.len(), wanted, "{group}");
                assert_eq!(placed.voters.len(), if wanted < REPLICAS { 1 } else { REPLICAS });
                let leader = record.leader.unwrap();
                assert!(placed.voters.contains(&leader));
                assert!(taking.contains(&leader) || placed.voters.is_disjoint(&taking), "{group} is led by {leader}");
                if taking.len() >= wanted {
                    assert!(all.is_subset(&taking), "{group} is on {all:?}");
                    all.iter().for_each(|node| *held.get_mut(node).unwrap() += 1);
                }
            }
        }
        for (replica, record) in self.roster.replicas() {
            assert!(self.roster.group(record.group).unwrap().now.contains(replica), "{record:?} has not left");
            assert!(!is_removing(self.roster.node(record.node).unwrap()));
        }
        if taking.len() >= wanted && self.zones == 1 {
            let most = held.values().max().unwrap();
            let least = held.values().min().unwrap();
            assert!(most - least <= 1, "{held:?}");
        }
    }

    /// Returns true if every group could go on without those, also with the voters that it is yet to get. Unlike a real
    /// group, one of the fixture gives a vote to a silent node, which cannot have caught up.
    fn has_quorums_without(&self, gone: &BTreeSet<u64>) -> bool {
        let all = now(&self.roster)
            .into_values()
            .chain(wanted(&self.roster, gone).into_values())
            .chain(self.roster.groups().map(|(_, of)| on_nodes(&self.roster, of.meant())));
        all.into_iter().all(|placed| has_quorum(&placed.voters, |node| !gone.contains(&node)))
    }
}

#[test]
fn one_node_is_left_alone() {
    assert_eq!(next(&founded(16), &BTreeSet::new()), []);
}

#[test]
fn a_cluster_grows_from_one_node_to_five_drains_two_and_removes_them() {
    let mut fixture = Fixture::of(16, 1, 7);
    for disk in 1..5 {
        fixture.join(disk);
        fixture.finish_moves();
    }
    let five = fixture.nodes();
    for node in &five[3..] {
        let message = check_drain(&fixture.roster, *node, &BTreeSet::new()).unwrap();
        assert!(message.contains("replicas"), "{message}");
        fixture.stand(*node, NodeStanding::Draining);
    }
    fixture.finish_moves();
    for node in &five[3..] {
        assert_eq!(fixture.roster.replicas_of(*node).count(), 1, "of the catalog");
        let message = check_removal(&fixture.roster, *node, &BTreeSet::new(), false).unwrap();
        assert!(message.contains("0 replicas"), "{message}");
        fixture.stand(*node, NodeStanding::Removing);
    }
    fixture.finish_moves();
    assert_eq!(fixture.nodes(), five[..3]);
    assert_eq!(fixture.roster.removed().count(), 2);
}

#[test]
fn with_nowhere_to_go_a_drained_node_keeps_its_replicas_and_leads_nothing() {
    for others in 1..3 {
        let mut fixture = Fixture::of(8, 1, 3);
        for disk in 0..others {
            fixture.join(disk);
        }
        fixture.finish_moves();
        let message = check_drain(&fixture.roster, 1, &BTreeSet::new()).unwrap();
        assert!(message.contains("nowhere"), "{message}");
        fixture.stand(1, NodeStanding::Draining);
        fixture.finish_moves();
        assert_eq!(fixture.roster.replicas_of(1).count(), 9);
        assert!(fixture.roster.groups().all(|(_, record)| record.leader != Some(1)));
        let meta = fixture.roster.group(Group::Meta).unwrap();
        assert!(others == 1 || meta.leader.is_some(), "a voter that should not lead is not left to chance");
        let refused = check_removal(&fixture.roster, 1, &BTreeSet::new(), false).unwrap_err();
        assert!(refused.contains("--reduce-redundancy"), "{refused}");
        check_removal(&fixture.roster, 1, &BTreeSet::new(), true).unwrap();
        fixture.stand(1, NodeStanding::Removing);
        fixture.finish_moves();
        assert_eq!(fixture.nodes().len() as u128, others);
    }
}

/// Seed 277 of the simulator: its removal was refused for ever, for something that would not move.
#[test]
fn a_node_that_keeps_its_replicas_because_others_are_drained_too_can_be_removed() {
    let mut fixture = Fixture::of(1, 1, 3);
    let others = [2, 3, 4].map(|disk| fixture.join(disk));
    fixture.finish_moves();
    let nobody = BTreeSet::new();
    let holds = |fixture: &Fixture, node| fixture.roster.replicas_of(node).any(|(_, group)| group != Group::Meta);
    let kept = [others[1], others[2], 1].into_iter().find(|node| holds(&fixture, *node)).unwrap();
    let empty = [1, others[0], others[1], others[2]].into_iter().find(|node| !holds(&fixture, *node)).unwrap();
    for node in [empty, kept] {
        fixture.stand(node, NodeStanding::Draining);
        fixture.finish_moves();
    }
    assert!(holds(&fixture, kept), "there are two others that are up, and three replicas");
    let message = check_removal(&fixture.roster, kept, &nobody, false).unwrap();
    assert!(message.contains("1 replicas"), "{message}");
    fixture.stand(kept, NodeStanding::Removing);
    fixture.finish_moves();
    assert!(!fixture.nodes().contains(&kept) && holds(&fixture, empty), "{:?}", fixture.nodes());
}

#[test]
fn what_a_silent_node_held_is_replaced_where_there_are_others_and_kept_where_not() {
    let mut fixture = Fixture::of(8, 1, 5);
    let two = fixture.join(2);
    let three = fixture.join(3);
    fixture.finish_moves();
    fixture.silent = [three].into();
    fixture.finish_moves();
    assert_eq!(fixture.roster.replicas_of(three).count(), 9, "three nodes, three replicas");
    assert!(fixture.roster.groups().all(|(_, record)| record.leader != Some(three)));
    let four = fixture.join(4);
    fixture.finish_moves();
    assert_eq!(fixture.roster.replicas_of(three).map(|(_, group)| group).collect::<Vec<_>>(), [Group::Meta]);
    assert_eq!(fixture.roster.replicas_of(four).count(), 9);
    let meta = &fixture.roster.group(Group::Meta).unwrap().now;
    assert_eq!(fixture.roster.nodes_of(&meta.voters), [1, two, four].into());
    fixture.silent.clear();
    fixture.finish_moves();
}

#[test]
fn a_node_that_is_down_starts_no_move_but_gives_up_its_replicas_first_when_another_joins() {
    let mut fixture = Fixture::of(16, 1, 5);
    let [_, _, down] = [2, 3, 4].map(|disk| fixture.join(disk));
    fixture.finish_moves();
    let replicas = |fixture: &Fixture| fixture.roster.replicas().filter(|(_, of)| of.node < down).collect::<Vec<_>>();
    let before = replicas(&fixture);
    fixture.gone = [down].into();
    assert!(!fixture.step(), "it may be restarting");
    let new = fixture.join(5);
    assert!(pending(&fixture.roster, |_| None).len() > SHARDS_MOVING_MAX, "moves that have not begun are pending too");
    assert!((0..2_000).any(|_| !fixture.step()));
    assert_eq!([down, new].map(|node| fixture.roster.replicas_of(node).count()), [1, 13]);
    assert_eq!(replicas(&fixture), before, "the live nodes keep theirs");
    fixture.gone.clear();
    fixture.finish_moves();
    assert_eq!(pending(&fixture.roster, |group| fixture.roster.group(group)?.leader), []);
}

#[test]
fn only_a_new_node_at_a_dead_members_address_replaces_it_and_only_with_a_majority() {
    let mut fixture = Fixture::of(4, 1, 5);
    let two = fixture.join(2);
    let three = fixture.join(3);
    fixture.finish_moves();
    let at_address_of_three = |disk, boots| NodeInfo { disk, boots, ..node_info(3, 1) };
    let mut swapped = fixture.roster.clone();
    swapped.enroll(&at_address_of_three(2, 2), 0, 900).unwrap();
    assert_eq!(replaceable(&swapped, &[three].into()), None, "members that trade addresses replace nobody");

    for (disk, gone, expected) in [(4, &[][..], Some(three)), (4, &[three], None), (2, &[], None)] {
        let gone = gone.iter().copied().collect();
        assert_eq!(live_member_at(&fixture.roster, &at_address_of_three(disk, 2), &gone), expected);
    }
    let (new, _) = fixture.roster.enroll(&at_address_of_three(4, 1), 0, 900).unwrap();
    assert_eq!(avoided(&fixture.roster, BTreeSet::new(), &BTreeSet::new()), BTreeSet::new(), "the member is heard");
    let mut pieces = fixture.roster.encode_pieces();
    let roster = Roster::decode_pieces(fixture.roster.len(), fixture.roster.last_id(), &mut pieces).unwrap();
    for (gone, expected) in
        [(&[three][..], Some((three, new))), (&[], None), (&[three, two], None), (&[three, new], None)]
    {
        assert_eq!(replaceable(&roster, &gone.iter().copied().collect()), expected, "{gone:?}");
    }
    for restarted in [node_info(3, 2), node_info(4, 2)] {
        let mut roster = roster.clone();
        roster.enroll(&restarted, 0, 901).unwrap();
        assert_eq!(replaceable(&roster, &[three].into()), None, "after {restarted:?}");
    }
}

#[test]
fn a_node_that_is_up_is_not_removed_and_nobody_costs_a_group_its_quorum() {
    let mut fixture = Fixture::of(4, 1, 9);
    let nobody = BTreeSet::new();
    assert!(check_drain(&fixture.roster, 1, &nobody).unwrap_err().contains("only node left"));
    assert!(check_drain(&fixture.roster, 9, &nobody).unwrap_err().contains("n9 does not exist"));
    let two = fixture.join(2);
    fixture.finish_moves();
    assert!(check_removal(&fixture.roster, two, &nobody, true).unwrap_err().contains("drain it first"));
    assert!(
        check_removal(&fixture.roster, 1, &[1].into(), true).unwrap_err().contains("quorum"),
        "only its own disk has it all"
    );
    let three = fixture.join(3);
    fixture.finish_moves();
    let refused = check_drain(&fixture.roster, 1, &[two].into()).unwrap_err();
    assert!(refused.contains("would lose its quorum"), "{refused}");
    assert!(check_drain(&fixture.roster, 1, &[two, three].into()).unwrap_err().contains("only node left"));
    assert!(check_removal(&fixture.roster, two, &[two].into(), false).unwrap_err().contains("--reduce-redundancy"));
    check_removal(&fixture.roster, two, &[two].into(), true).unwrap();
    assert!(check_removal(&fixture.roster, two, &[two, three].into(), true).unwrap_err().contains("quorum"));
    let four = fixture.join(4);
    fixture.finish_moves();
    check_removal(&fixture.roster, two, &[two].into(), false).unwrap();
    fixture.stand(four, NodeStanding::Draining);
    let busy = fixture.roster.replicas_of(four).count() > 1;
    assert!(busy && check_removal(&fixture.roster, four, &nobody, false).unwrap_err().contains("still being drained"));
}

#[test]
fn voters_of_the_catalog_lie_in_different_zones_and_stay_where_they_are() {
    let mut fixture = Fixture::of(2, 3, 4);
    for disk in [3, 4, 6, 7, 5] {
        // Zones 0, 1, 0, 1, 2; the founder's has no name.
        fixture.join(disk);
    }
    fixture.finish_moves();
    let meta = &fixture.roster.group(Group::Meta).unwrap().now;
    let zones: Vec<_> = fixture
        .roster
        .nodes_of(&meta.voters)
        .into_iter()
        .map(|node| fixture.roster.node(node).unwrap().info.zone.clone())
        .collect();
    assert_eq!(zones.iter().collect::<BTreeSet<_>>().len(), 4, "{zones:?}");
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 96, ..ProptestConfig::default() })]

    #[test]
    fn whatever_nodes_do_it_comes_to_rest_evenly_with_few_moves_at_a_time(
        shards in 1_u16..12,
        zones in 1_u128..4,
        seed in any::<u64>(),
        actions in prop::collection::vec((0_u8..6, any::<prop::sample::Index>(), 0_usize..12), 1..14),
    ) {
        let mut fixture = Fixture::of(shards, zones, seed);
        for (disk, (action, which, steps)) in (2_000_u128..).zip(actions) {
            let nodes = fixture.nodes();
            let node = nodes[which.index(nodes.len())];
            match action {
                0 | 1 if nodes.len() < 7 => {
                    fixture.join(disk);
                }
                2 => {
                    let action = check_drain(&fixture.roster, node, &fixture.silent);
                    if action.is_ok() {
                        fixture.stand(node, NodeStanding::Draining);
                    }
                }
                3 => {
                    if check_removal(&fixture.roster, node, &fixture.silent, true).is_ok() {
                        fixture.stand(node, NodeStanding::Removing);
                    }
                }
                4 => {
                    let mut silent = fixture.silent.clone();
                    silent.insert(node);
                    if fixture.has_quorums_without(&silent) {
                        fixture.silent = silent;
                    }
                }
                _ => fixture.silent.clear(),
            }
            for _ in 0..steps {
                fixture.step();
            }
        }
        fixture.finish_moves();
    }
}
