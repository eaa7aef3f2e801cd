//! Tests of a replica group whose members come and go.

use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::raft::VoteRequest;
use proffer_engine::profile::command::Leader;

use super::super::members::StepError;
use super::super::parts::Fragments;
use super::super::stored::{VoteBytes, encode_meta};
use super::super::types::{LogId, SnapshotMeta, Vote, leader_id};
use super::super::wire::{Ballot, SnapshotPart};
use super::super::{RaftAnswer, RaftMessage, ReplicaNode, Step};
use super::fixture::{Group, Host};
use crate::ports::entropy::Entropy;
use crate::ports::propose::Proposed;
use crate::ports::testing::SeededEntropy;
use crate::types::limits::REPLAY_TIME_MAX;
use crate::types::timing::Timing;

/// Proposes marks one after the other; gives those that were applied.
async fn propose_all(group: &Group, marks: impl IntoIterator<Item = i64>) -> Vec<i64> {
    let mut applied = Vec::new();
    for mark in marks {
        let leader = group.led_by(|_| true).await;
        if let Proposed::Applied(_) = group.propose(mark, leader).await {
            applied.push(mark);
        }
    }
    applied
}

#[tokio::test(start_paused = true)]
async fn one_replica_leads_itself_and_comes_back_with_everything() {
    let mut group = Group::of(1, 7).await;
    let first = group.led_by(|_| true).await;
    assert_eq!(propose_all(&group, 0..20).await.len(), 20);
    group.stop(1, true).await;
    group.start(1).await;
    assert_eq!(group.agreed(20).await, (0..20).collect::<Vec<_>>());
    let second = group.led_by(|_| true).await;
    assert!(second.term > first.term, "each start leads under a term of its own");
    assert!(group.replica(1).holds_lease(), "nobody else's word is needed");
}

#[tokio::test(start_paused = true)]
async fn a_group_of_one_leads_without_waiting_for_other_voters() {
    let begin = tokio::time::Instant::now();
    let mut group = Group::of(1, 7).await;
    group.led_by(|_| true).await;
    group.stop(1, true).await;
    group.join(1).await;
    group.led_by(|_| true).await;
    assert!(begin.elapsed() < Timing::Fast.silence(), "{:?}", begin.elapsed());
}

#[tokio::test(start_paused = true)]
async fn entries_are_applied_everywhere_in_one_order_and_answered_once_applied_here() {
    let group = Group::of(3, 1).await;
    let leader = group.led_by(|_| true).await;
    let proposals = (0..50).map(|mark| group.propose(mark, leader));
    for proposed in futures_util::future::join_all(proposals).await {
        let Proposed::Applied(committed) = proposed else { panic!("{proposed:?}") };
        assert_eq!(committed.position.leader, leader);
    }
    assert_eq!(group.hosts[&leader.replica].marks.list().len(), 50);
    let mut agreed = group.agreed(50).await;
    agreed.sort_unstable();
    assert_eq!(agreed, (0..50).collect::<Vec<_>>());
}

#[tokio::test(start_paused = true)]
async fn another_leads_when_the_leader_goes_and_nothing_acknowledged_is_lost() {
    let mut group = Group::of(3, 2).await;
    let old = group.led_by(|_| true).await;
    let mut acknowledged = propose_all(&group, 0..10).await;
    group.stop(old.replica, true).await;
    let new = group.led_by(|leader| leader.replica != old.replica).await;
    assert!(new.term > old.term);
    acknowledged.extend(propose_all(&group, 10..20).await);
    group.start(old.replica).await;
    assert_eq!(group.agreed(20).await, acknowledged);
}

#[tokio::test(start_paused = true)]
async fn an_idle_group_wakes_only_for_heartbeats_which_keep_the_time_of_the_node() {
    let group = Group::of(3, 5).await;
    let leader = group.led_by(|_| true).await.replica;
    let heartbeat = Duration::from_millis(Timing::Fast.heartbeat_ms());
    tokio::time::sleep(4 * heartbeat).await;
    group.wires.appends.lock().unwrap().clear();
    // A replica's core publishes its metrics each time it wakes.
    let mut metrics = group.replica(leader % 3 + 1).raft().unwrap().metrics();
    let until = tokio::time::Instant::now() + 20 * heartbeat;
    let mut wakes = 0;
    while tokio::time::timeout_at(until, metrics.changed()).await.is_ok() {
        wakes += 1;
    }
    assert!((19..=22).contains(&wakes), "{wakes}");
    let started = group.replica(leader).ports.started;
    for sent in group.wires.appends.lock().unwrap().iter() {
        assert!((*sent - started).as_millis() % heartbeat.as_millis() <= 1, "{:?}", *sent - started);
    }
}

#[tokio::test(start_paused = true)]
async fn a_follower_without_ticks_stands_for_election_in_time() {
    for seed in 0..u64::from(proffer_fuzz::soak(3)) {
        let mut group = Group::of(3, seed).await;
        let old = group.led_by(|_| true).await;
        tokio::time::sleep(Duration::from_millis(1_000 + 17 * seed % 50)).await;
        group.stop(old.replica, true).await;
        let begun = tokio::time::Instant::now();
        group.led_by(|leader| leader.replica != old.replica).await;
        // The old leader's lease, one election timeout, and the election.
        let limit = 2 * Timing::Fast.longest_election() + Duration::from_millis(30);
        assert!(begun.elapsed() <= limit, "seed {seed}: {:?}", begun.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn proposals_under_another_leader_are_refused_and_write_nothing() {
    let group = Group::of(3, 3).await;
    let leader = group.led_by(|_| true).await;
    let wrong = Leader { term: leader.term + 1, ..leader };
    let refused = group.propose(1, wrong).await;
    assert!(matches!(refused, Proposed::Refused(Some(now)) if now == leader), "{refused:?}");
    let follower = Leader { replica: leader.replica % 3 + 1, ..leader };
    let refused = group.propose(2, follower).await;
    assert!(matches!(refused, Proposed::Refused(None)), "{refused:?}");
    propose_all(&group, [3]).await;
    assert_eq!(group.agreed(1).await, [3]);
}

#[tokio::test(start_paused = true)]
async fn a_leader_cut_off_stops_leading_before_another_does() {
    let group = Group::of(3, 4).await;
    let old = group.led_by(|_| true).await;
    for other in (1..=3).filter(|id| *id != old.replica) {
        group.wires.cut(old.replica, other);
    }
    let mut had_no_lease = false;
    let new = loop {
        let leads = *group.replica(old.replica).leads().borrow();
        let others = (1..=3).filter(|id| *id != old.replica).find_map(|id| *group.replica(id).leads().borrow());
        had_no_lease |= !group.replica(old.replica).holds_lease();
        if let Some(new) = others {
            assert_eq!(leads, None, "the old one leads still");
            break new;
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    };
    assert!(had_no_lease);
    let unheard = tokio::time::timeout(Duration::from_secs(1), group.propose(1, old)).await;
    assert!(!matches!(unheard, Ok(Proposed::Applied(_))));
    assert!(matches!(group.propose(2, new).await, Proposed::Applied(_)));
    group.wires.heal();
    assert_eq!(group.agreed(1).await, [2]);
}

#[tokio::test(start_paused = true)]
async fn only_a_leader_that_a_quorum_hears_is_confirmed() {
    let group = Group::of(3, 6).await;
    let leader = group.led_by(|_| true).await;
    for id in 1..=3 {
        assert_eq!(group.replica(id).confirm().await, id == leader.replica);
    }
    let others = (1..=3).filter(|id| *id != leader.replica);
    others.for_each(|other| group.wires.cut(leader.replica, other));
    assert_eq!(*group.replica(leader.replica).leads().borrow(), Some(leader), "it believes to lead still");
    assert!(!group.replica(leader.replica).confirm().await);
    group.wires.heal();
    let leader = group.led_by(|_| true).await;
    assert!(group.replica(leader.replica).confirm().await);
}

#[tokio::test(start_paused = true)]
async fn what_a_leader_wrote_alone_is_unknown_when_another_writes_over_it() {
    let group = Group::of(3, 5).await;
    let old = group.led_by(|_| true).await;
    let others = (1..=3).filter(|id| *id != old.replica);
    others.for_each(|other| group.wires.cut(old.replica, other));
    // It believes to lead still, so it writes.
    let lonely = group.propose(1, old);
    let rest = async {
        let new = group.led_by(|leader| leader.replica != old.replica).await;
        assert!(matches!(group.propose(2, new).await, Proposed::Applied(_)));
        group.wires.heal();
    };
    let (lonely, ()) = tokio::join!(lonely, rest);
    assert!(matches!(lonely, Proposed::Unknown), "{lonely:?}");
    assert_eq!(group.agreed(1).await, [2]);
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_that_takes_long_is_waited_for_at_rest() {
    let group = Group::of(1, 8).await;
    group.led_by(|_| true).await;
    propose_all(&group, 0..30).await;
    let replica = Arc::clone(group.replica(1));
    // Paused time would never pass beside a replica that does not rest. A slower machine only hears less news.
    tokio::time::resume();
    let another = replica.snapshot_store.building.lock().await;
    let mut news = replica.raft().unwrap().metrics();
    let keeping = tokio::spawn({
        let replica = Arc::clone(&replica);
        async move { replica.keep_snapshot().await }
    });
    let mut heard = 0;
    let waits = async {
        while news.changed().await.is_ok() {
            heard += 1;
        }
    };
    let _over = tokio::time::timeout(Duration::from_millis(300), waits).await;
    // Each time it asks there is news, and it asks once a heartbeat: 7 in all. Who asks at each news hears more than 40.
    assert!(heard < 20, "{heard} news while nothing happened");
    tokio::time::pause();
    drop(another);
    keeping.await.unwrap().unwrap();
    assert!(replica.snapshot_index().is_some());
}

#[tokio::test(start_paused = true)]
async fn a_short_log_that_is_slow_to_replay_makes_a_snapshot_due() {
    let group = Group::of(1, 8).await;
    propose_all(&group, 0..30).await;
    let replica = group.replica(1);
    let replay_time = &group.hosts[&1].marks.replay_time;
    replay_time.add(REPLAY_TIME_MAX / 2);
    assert!(!replica.is_snapshot_due());
    replay_time.add(REPLAY_TIME_MAX / 2);
    assert!(replica.is_snapshot_due());
    replica.keep_snapshot().await.unwrap();
    assert!(!replica.is_snapshot_due());

    propose_all(&group, [30]).await;
    replay_time.add(REPLAY_TIME_MAX);
    replica.keep_snapshot().await.unwrap();
    assert!(!replica.is_snapshot_due(), "one slow entry is worth a snapshot");

    replica.snapshot_store.bytes.store(100_000_000, std::sync::atomic::Ordering::Relaxed);
    replay_time.add(REPLAY_TIME_MAX);
    assert!(!replica.is_snapshot_due(), "a large group waits while it is busy");
    assert!(replica.is_snapshot_due(), "a round later it is quiet");
}

#[tokio::test(start_paused = true)]
async fn commits_go_on_without_a_long_pause_when_either_follower_is_cut_off() {
    let group = Group::of(3, 9).await;
    let leader = group.led_by(|_| true).await;
    for follower in (1..=3).filter(|replica| *replica != leader.replica) {
        propose_all(&group, 0..200).await;
        group.wires.cut(leader.replica, follower);
        let begun = tokio::time::Instant::now();
        assert_eq!(propose_all(&group, 0..20).await.len(), 20);
        // An entry takes two of the simulated clock's milliseconds. A pause before each would add 200.
        assert!(begun.elapsed() < Duration::from_millis(80), "{:?} without replica {follower}", begun.elapsed());
        group.wires.heal();
    }
    group.agreed(440).await;
}

#[tokio::test(start_paused = true)]
async fn a_newcomer_is_sent_a_snapshot_then_what_followed_and_becomes_a_voter() {
    let mut group = Group::of(3, 6).await;
    let leader = group.led_by(|_| true).await;
    let mut marks = propose_all(&group, 0..30).await;
    for _ in 0..2 {
        // Two are kept: the log goes through the older one.
        group.agreed(marks.len()).await;
        group.replica(leader.replica).keep_snapshot().await.unwrap();
        marks.extend(propose_all(&group, marks.len() as i64..marks.len() as i64 + 30).await);
    }
    group.hosts.insert(4, Host::new());
    group.join(4).await;
    let before = group.replica(leader.replica).members().unwrap();
    let newcomer = [(4, ReplicaNode { node: 4 })].into();
    group.change(leader, Step::AddLearners(newcomer)).await.unwrap();
    assert_eq!(group.agreed(90).await, marks);
    assert_eq!(*group.wires.snapshot_parts.lock().unwrap(), 1, "its 61 small pieces share a message");
    let stale = group.replica(leader.replica).change_members(Step::Remove([4].into()), leader, before.at).await;
    assert!(matches!(stale, Err(StepError::Overtaken(_))), "{stale:?}: it was decided on another configuration");
    group.change(leader, Step::SetVoters([1, 2, 3, 4].into())).await.unwrap();
    let members = group.replica(leader.replica).members().unwrap();
    assert_eq!((members.voters.len(), members.is_joint, members.is_committed), (4, false, true));
    group.stop(4, true).await;
    group.join(4).await;
    assert_eq!(group.agreed(90).await, marks, "it begins with what it was sent");
}

#[tokio::test(start_paused = true)]
async fn one_becomes_three_and_the_first_one_can_go() {
    let mut group = Group::of(1, 12).await;
    let first = group.led_by(|_| true).await;
    let mut marks = propose_all(&group, 0..5).await;
    for id in [2, 3] {
        group.hosts.insert(id, Host::new());
        group.join(id).await;
    }
    group.change(first, Step::AddLearners([2, 3].map(|id| (id, ReplicaNode { node: id })).into())).await.unwrap();
    group.agreed(5).await;
    group.change(first, Step::SetVoters([1, 2, 3].into())).await.unwrap();
    marks.extend(propose_all(&group, 5..10).await);
    group.agreed(10).await;
    while group.replica(1).hand_over(2).await.is_err() {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    let second = group.led_by(|leader| leader.replica != 1).await;
    group.change(second, Step::SetVoters([2, 3].into())).await.unwrap();
    group.change(second, Step::Remove([1].into())).await.unwrap();
    group.stop(1, false).await;
    marks.extend(propose_all(&group, 10..15).await);
    assert_eq!(group.agreed(15).await, marks);
}

/// A group's only voter needs no other vote, but must still wait for the lease of the leader that it follows.
#[tokio::test(start_paused = true)]
async fn a_leader_that_votes_no_more_answers_no_reads_beside_the_only_voter() {
    for seed in 0..u64::from(proffer_fuzz::soak(4)) {
        let group = Group::of(3, seed).await;
        let leader = group.led_by(|_| true).await;
        let heir = leader.replica % 3 + 1;
        group.change(leader, Step::SetVoters([heir].into())).await.unwrap();

        // With odd seeds, the heir has heard further heartbeats. The old leader must be able to hand over all that time.
        tokio::time::sleep(seed as u32 % 2 * 2 * Timing::Fast.longest_election()).await;
        assert_eq!(group.led_by(|_| true).await, leader);

        group.wires.cut(leader.replica, heir);
        let until = tokio::time::Instant::now() + 2 * Timing::Fast.longest_election();
        while group.replica(heir).leads().borrow().is_none() {
            assert!(tokio::time::Instant::now() < until, "the only voter does not elect itself");
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        assert!(!group.replica(leader.replica).holds_lease(), "two replicas answer reads");
    }
}

#[tokio::test(start_paused = true)]
async fn a_voter_that_has_just_started_neither_votes_nor_campaigns() {
    let mut group = Group::of(3, 13).await;
    let leader = group.led_by(|_| true).await;
    propose_all(&group, 0..3).await;
    let one = leader.replica % 3 + 1;
    let other = (leader.replica + 1) % 3 + 1;
    group.stop(one, false).await;
    let begun = tokio::time::Instant::now();
    group.start(one).await;
    // The leader answers reads still: who heard it last must not help another to lead.
    group.wires.cut(leader.replica, one);
    group.wires.cut(leader.replica, other);
    // The other follower campaigns too late to meet the silence, so the test asks in its name.
    tokio::time::sleep(Duration::from_millis(20)).await;
    let request = VoteRequest::new(Vote::new(leader.term + 1, other), None);
    for message in [RaftMessage::PreVote, RaftMessage::Vote] {
        let answer = group.replica(one).answer(message(Ballot::new(&request))).await;
        assert!(matches!(&answer, RaftAnswer::Failed(why) if why.contains("does not vote yet")), "{answer:?}");
    }
    let new = group.led_by(|now| now.replica != leader.replica).await;
    assert!(begun.elapsed() >= Timing::Fast.silence(), "{:?}", begun.elapsed());
    assert!(new.term > leader.term);
}

#[tokio::test(start_paused = true)]
async fn a_voter_that_has_just_started_takes_over_from_the_current_leader_at_once() {
    let mut group = Group::of(3, 19).await;
    let leader = group.led_by(|_| true).await;
    propose_all(&group, 0..3).await;
    group.agreed(3).await;
    let one = leader.replica % 3 + 1;
    group.stop(one, false).await;
    group.start(one).await;
    let started = tokio::time::Instant::now();
    tokio::time::sleep(Duration::from_millis(20)).await;
    let former = Leader { term: leader.term - 1, ..leader };
    let from = VoteBytes::from(&Vote { leader_id: leader_id(former), committed: true });
    group.replica(one).answer(RaftMessage::Transfer { from, to: one, last: None }).await;
    tokio::time::sleep(Duration::from_millis(50)).await;
    assert_eq!(group.led_by(|_| true).await, leader, "a former leader has nothing to transfer");
    while group.replica(leader.replica).hand_over(one).await == Err(crate::raft::HandOver::Behind) {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    let new = group.led_by(|now| now.term > leader.term).await;
    assert!(new.replica == one && started.elapsed() < Timing::Fast.silence(), "{new:?} after {:?}", started.elapsed());
}

#[tokio::test(start_paused = true)]
async fn leadership_is_handed_over_without_a_pause_longer_than_an_election() {
    let group = Group::of(3, 8).await;
    let old = group.led_by(|_| true).await;
    propose_all(&group, 0..5).await;
    group.agreed(5).await;
    let to = old.replica % 3 + 1;
    let begun = tokio::time::Instant::now();
    while group.replica(old.replica).hand_over(to).await.is_err() {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    let new = group.led_by(|leader| leader.replica == to).await;
    assert!(begun.elapsed() < Duration::from_millis(150), "{:?}", begun.elapsed());
    assert!(matches!(group.propose(9, new).await, Proposed::Applied(_)));
    assert!(!group.replica(old.replica).holds_lease());
}

#[tokio::test(start_paused = true)]
async fn a_full_disk_is_waited_for_and_ends_nothing() {
    let group = Group::of(3, 9).await;
    let leader = group.led_by(|_| true).await;
    propose_all(&group, 0..3).await;
    let follower = leader.replica % 3 + 1;
    group.hosts[&follower].disk.set_capacity(Some(0));
    assert_eq!(propose_all(&group, 3..6).await, [3, 4, 5], "the others are a majority");
    group.hosts[&follower].disk.set_capacity(None);
    assert_eq!(group.agreed(6).await, [0, 1, 2, 3, 4, 5]);
}

#[tokio::test(start_paused = true)]
async fn parts_of_two_snapshots_are_never_mixed() {
    let group = Group::of(1, 14).await;
    group.led_by(|_| true).await;
    let replica = group.replica(1);
    let from = |term, index: u64| {
        let leader = leader_id(Leader { term, replica: 2 });
        let meta = SnapshotMeta { last_log_id: Some(LogId::new(leader, index)), ..SnapshotMeta::default() };
        let vote = VoteBytes::from(&Vote { leader_id: leader, committed: true });
        move |number, is_last| {
            let fragments = Fragments { list: vec![vec![7; 16]], is_cut: false, is_last };
            RaftMessage::Snapshot(SnapshotPart { vote, meta: encode_meta(&meta), number, fragments })
        }
    };
    let old = from(5, 100);
    let new = from(6, 120);
    assert_eq!(replica.answer(old(0, false)).await, RaftAnswer::Part);
    assert_eq!(replica.answer(new(0, false)).await, RaftAnswer::Part);
    for stray in [old(1, false), old(0, false), old(1, true)] {
        assert!(matches!(replica.answer(stray).await, RaftAnswer::Failed(_)));
    }
    assert_eq!(replica.answer(new(1, false)).await, RaftAnswer::Part, "it goes on where it was");
    assert!(matches!(replica.answer(new(3, false)).await, RaftAnswer::Failed(_)), "one is missing");
}

/// Everything that can happen, drawn from a seed; gives what was acknowledged, and what all agree on in the end.
async fn storm(seed: u64) -> (Vec<i64>, Vec<i64>) {
    let mut group = Group::of(3, seed).await;
    let draws = SeededEntropy::new(seed);
    group.wires.shake(seed);
    let mut acknowledged = Vec::new();
    for mark in 0..40 {
        if let Some(leader) = group.leader() {
            let proposed = tokio::time::timeout(Duration::from_millis(400), group.propose(mark, leader)).await;
            if let Ok(Proposed::Applied(_)) = proposed {
                acknowledged.push(mark);
            }
        }
        let which = 1 + draws.u64() % 3;
        match draws.u64() % 10 {
            0 => {
                group.stop(which, draws.u64().is_multiple_of(2)).await;
                tokio::time::sleep(Duration::from_millis(draws.u64() % 500)).await;
                group.start(which).await;
            }
            1 => group.wires.cut(which, which % 3 + 1),
            2 | 3 => {
                group.wires.heal();
                group.wires.shake(draws.u64());
            }
            4 => {
                let snapshot = group.replica(which).keep_snapshot();
                let _late = tokio::time::timeout(Duration::from_millis(200), snapshot).await;
            }
            _ => tokio::time::sleep(Duration::from_millis(draws.u64() % 100)).await,
        }
    }
    group.wires.heal();
    let leader = group.led_by(|_| true).await;
    let last = loop {
        let leader = group.leader().unwrap_or(leader);
        if let Proposed::Applied(_) = group.propose(1_000, leader).await {
            break group.agreed(acknowledged.len() + 1).await;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    };
    (acknowledged, last)
}

#[tokio::test(start_paused = true)]
async fn whatever_happens_acknowledged_entries_stay_in_order_and_once() {
    let mut most = 0;
    for seed in 0..u64::from(proffer_fuzz::soak(3)) {
        let (acknowledged, agreed) = storm(seed).await;
        most = most.max(acknowledged.len());
        let kept: Vec<i64> = agreed.iter().copied().filter(|mark| acknowledged.contains(mark)).collect();
        assert_eq!(kept, acknowledged, "seed {seed}: all agree on {agreed:?}");
    }
    assert!(most > 12, "only {most} were ever acknowledged: nothing was tried");
}

#[tokio::test(start_paused = true)]
async fn the_same_seed_is_the_same_story() {
    assert_eq!(storm(11).await, storm(11).await);
}
