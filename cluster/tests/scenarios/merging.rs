//! Two profiles become one, whoever dies between two steps and whatever link is cut.

use futures_util::future::join_all;
use proffer_engine::catalog::Op;
use proffer_engine::keys::CustomerId;
use proffer_engine::limits::ATTRIBUTE_BYTES;
use proffer_engine::profile::command::{Merge, MergeStep, PutProfile, Release, ShardOp};
use proffer_engine::profile::state::merges::MergeId;
use proffer_engine::value::Value;
use tokio::time::{Duration, Instant, sleep, timeout};

use super::cluster::{Cluster, address};
use super::fixture::*;
use crate::client::merging::Pair;
use crate::requests::{Call, LeaderLocation};
use crate::types::error::Error;

async fn open(name: &'static str) -> Cluster {
    let cluster = Cluster::of(name, 3).await;
    for command in [command(Op::CreateTenant), offer("one", 50, vec![profile_cap(3), global_cap(100)])] {
        let changed = change(cluster.node(1), command).await;
        for node in &cluster.nodes {
            node.wait_for_revision(&tenant(), changed.revision, soon()).await.unwrap();
        }
    }
    cluster
}

/// Two customers of different shards; the `turn`-th such pair.
pub(super) fn pair(cluster: &Cluster, turn: usize) -> (usize, usize) {
    let shard = |number| cluster.node(1).shard_number(&tenant(), &customer(number));
    let first = 100 * turn;
    (first, (first + 1..first + 100).find(|other| shard(*other) != shard(first)).unwrap())
}

pub(super) async fn show(cluster: &Cluster, entry: usize, number: usize, times: u128) {
    let offer = key_of(cluster.node(entry), "one");
    for key in 0..times {
        let show = async |node: &crate::Handle| impression(node, number, offer, None, key).await;
        assert!(!cluster.at(entry, show).await.unwrap().duplicate);
    }
}

async fn shown(cluster: &Cluster, entry: usize, number: usize) -> Result<usize, Error> {
    let read = async |node: &crate::Handle| node.get_profile(&tenant(), &customer(number), soon()).await;
    Ok(cluster.at(entry, read).await?.map_or(0, |profile| profile.exposures.len()))
}

/// Waits until the source leads to the target, and that has what both were shown.
async fn is_merged(cluster: &Cluster, entry: usize, (source, target): (usize, usize), both: usize) {
    let merged = timeout(Duration::from_secs(60), async {
        let moved = Err(Error::Moved { into: customer(target) });
        while shown(cluster, entry, source).await != moved {
            sleep(Duration::from_millis(20)).await;
        }
    });
    assert!(merged.await.is_ok(), "{source} is not merged: {:?}", shown(cluster, entry, source).await);
    assert_eq!(shown(cluster, entry, target).await, Ok(both));
}

#[tokio::test(start_paused = true)]
async fn a_retry_finishes_ending_an_alias() {
    let cluster = open("merging-ended-alias").await;
    let node = cluster.node(1);
    node.merge_profiles(&tenant(), &customer(2), &customer(1), Call::until(soon())).await.unwrap();
    let first_write =
        Merge { tenant: tenant(), customer: customer(1), merge: MergeId::default(), step: MergeStep::Unlink };
    node.write_one(&tenant(), &customer(1), ShardOp::Merge(Box::new(first_write)), Call::until(soon())).await.unwrap();

    node.end_alias(&tenant(), &customer(1), soon()).await.unwrap();
    let person = node.find_profile(&tenant(), &customer(2), soon()).await.unwrap();
    assert!(!person.history().unwrap().merges.arrivals()[0].is_alias);
}

/// The first steps of a merge, and no more: whoever drove it is gone.
async fn begin(cluster: &Cluster, (source, target): (usize, usize), steps: usize) {
    let tenant = tenant();
    let source = customer(source);
    let target = customer(target);
    let merge = MergeId(7 + steps as u64);
    let of = Pair { tenant: &tenant, source: &source, target: &target, merge, trust: Default::default() };
    let inner = &cluster.node(1).inner;
    let merging = inner.merging();
    let step = async |at: &CustomerId, step| merging.step(of, at, step, soon()).await.unwrap();
    step(&target, MergeStep::Expect { from: source.clone(), through: None, is_distinct: false }).await;
    if steps == 0 {
        return;
    }
    let transfer = merging.seal(of, soon()).await.unwrap();
    let rest = [(&target, MergeStep::Receive(transfer)), (&source, MergeStep::Leave), (&target, MergeStep::Settle)];
    for (at, next) in rest.into_iter().take(steps - 1) {
        step(at, next).await;
    }
}

/// Returns the command that starts a merge.
pub(super) fn expect((source, target): (usize, usize)) -> ShardOp {
    let step = MergeStep::Expect { from: customer(source), through: None, is_distinct: false };
    ShardOp::Merge(Box::new(Merge { tenant: tenant(), customer: customer(target), merge: MergeId(7), step }))
}

fn leader(cluster: &Cluster, number: usize) -> usize {
    let leads = |node: &usize| cluster.node(*node).place(&tenant(), &customer(number)) == LeaderLocation::Here;
    (1..=3).find(leads).expect("somebody leads")
}

#[tokio::test(start_paused = true)]
async fn two_profiles_of_different_shards_become_one_for_every_node_and_for_caps() {
    let cluster = open("merge").await;
    let (source, target) = pair(&cluster, 1);
    show(&cluster, 1, source, 2).await;
    show(&cluster, 2, target, 1).await;
    let merge = async |from: usize, into: usize| {
        let from = customer(from);
        let into_id = customer(into);
        cluster.at(3, async |node| node.merge_profiles(&tenant(), &into_id, &from, Call::until(soon())).await).await
    };
    let decided = cluster.at(1, async |node| decide(node, target).await).await.unwrap();
    assert_eq!(decided.decision.propositions.len(), 1, "one of three is used");
    cluster.at(1, async |node| release(node, target, &decided).await).await.unwrap();
    for _ in 0..2 {
        merge(source, target).await.unwrap();
        is_merged(&cluster, 1, (source, target), 3).await;
    }
    for entry in 1..=3 {
        let decided = cluster.at(entry, async |node| decide(node, target).await).await.unwrap();
        assert_eq!(decided.decision.propositions, [], "together they have used the cap up");
        let moved = cluster.at(entry, async |node| decide(node, source).await).await;
        assert_eq!(moved.unwrap().decision.propositions, [], "the old id leads to the same profile");
    }
    let (other, _) = pair(&cluster, 2);
    assert!(matches!(merge(source, other).await, Err(Error::Unmergeable(_))), "it is merged elsewhere");
    assert_eq!(merge(target, source).await, Ok(()), "they are one already");
    assert!(matches!(merge(other, other).await, Err(Error::Unmergeable(_))), "into itself");
    assert_eq!(shown(&cluster, 1, other).await, Ok(0), "it was left as it was");

    let deleted = customer(target);
    cluster.at(2, async |node| node.delete_profile(&tenant(), &deleted, Call::until(soon())).await).await.unwrap();
    assert_eq!(
        (shown(&cluster, 1, source).await, shown(&cluster, 1, target).await),
        (Ok(0), Ok(0)),
        "nothing leads there"
    );
}

#[tokio::test(start_paused = true)]
async fn a_merge_that_cannot_be_is_refused_to_everybody_who_asks_for_it_and_the_source_answers_at_once() {
    let cluster = open("merge-refused").await;
    let (source, target) = pair(&cluster, 1);
    for (number, name) in [(source, "of the source"), (target, "of the target")] {
        let write = PutProfile {
            tenant: tenant(),
            customer: customer(number),
            attributes: Some(vec![(name.to_owned(), Value::text("x".repeat(ATTRIBUTE_BYTES * 2 / 3)))]),
            segments: None,
        };
        cluster.at(1, async |node| node.put_profile(&write, soon()).await).await.unwrap();
    }
    let from = customer(source);
    let into = customer(target);
    let merge = async |after: u64| {
        sleep(Duration::from_millis(after)).await;
        cluster.at(1, async |node| node.merge_profiles(&tenant(), &into, &from, Call::until(soon())).await).await
    };
    for merged in join_all((0..40).map(merge)).await {
        assert!(matches!(merged, Err(Error::Unmergeable(_))), "{merged:?}");
    }
    let started = Instant::now();
    assert_eq!(shown(&cluster, 1, source).await, Ok(0));
    assert!(started.elapsed() < Duration::from_millis(100), "it was sealed for {:?}", started.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_profile_that_cannot_be_deleted_now_keeps_the_ids_that_lead_to_it() {
    let cluster = open("merge-deleted").await;
    let (first, target) = pair(&cluster, 1);
    let (second, _) = pair(&cluster, 2);
    show(&cluster, 1, first, 2).await;
    let from = customer(first);
    let into = customer(target);
    let merge = async |node: &crate::Handle| node.merge_profiles(&tenant(), &into, &from, Call::until(soon())).await;
    cluster.at(1, merge).await.unwrap();
    begin(&cluster, (second, target), 0).await;
    // With more time, the call would wait for the merge.
    let at_once = Instant::now() + Duration::from_millis(15);
    let deleted = cluster.node(leader(&cluster, target)).delete_profile(&tenant(), &into, Call::until(at_once)).await;
    assert!(matches!(deleted, Err(Error::NotLed { .. })), "{deleted:?}");
    assert_eq!(shown(&cluster, 1, first).await, Err(Error::Moved { into: into.clone() }));
    is_merged(&cluster, 1, (second, target), 2).await;
    cluster.at(1, async |node| node.delete_profile(&tenant(), &into, Call::until(soon())).await).await.unwrap();
    assert_eq!(shown(&cluster, 1, first).await, Ok(0), "nothing leads there");
}

async fn release(node: &crate::Handle, number: usize, decided: &crate::requests::Decided) -> Result<(), Error> {
    let tenant = tenant();
    let customer = customer(number);
    let request = Release { tenant, customer, decision: decided.id, ranks: Vec::new() };
    node.release(request, Call::until(soon())).await
}

#[tokio::test(start_paused = true)]
async fn a_merge_that_was_begun_ends_by_itself_whichever_leader_dies_after_whichever_step() {
    let mut cluster = open("merge-deaths").await;
    for steps in 0..5 {
        let pairs = [pair(&cluster, 2 * steps), pair(&cluster, 2 * steps + 1)];
        for (source, target) in pairs {
            show(&cluster, 1, source, 2).await;
            show(&cluster, 1, target, 1).await;
            begin(&cluster, (source, target), steps).await;
        }
        // The one that leads the first's target, and in every other turn its source.
        let (source, target) = pairs[0];
        let dead = leader(&cluster, if steps % 2 == 0 { target } else { source });
        cluster.crash(dead, false).await;
        let entry = 1 + dead % 3;
        for pair in pairs {
            is_merged(&cluster, entry, pair, 3).await;
        }
        cluster.revive(dead).await;
        cluster.wait_for_placement(3).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_link_that_is_cut_between_two_shards_delays_a_merge_and_nobody_stays_sealed_for_one_that_is_unknown() {
    let cluster = open("merge-cut").await;
    let mut turn = 1;
    let spread = timeout(Duration::from_secs(60), async {
        loop {
            let (source, target) = pair(&cluster, turn);
            if leader(&cluster, source) != leader(&cluster, target) {
                return (source, target);
            }
            turn += 1;
            sleep(Duration::from_millis(100)).await;
        }
    });
    let (source, target) = spread.await.expect("leaderships are spread");
    show(&cluster, 1, source, 2).await;
    let alone = leader(&cluster, target);
    let others: Vec<usize> = (1..=3).filter(|node| *node != alone).collect();
    begin(&cluster, (source, target), 1).await;
    others.iter().for_each(|other| cluster.network.cut(&address(alone), &address(*other)));
    let waits = cluster.at(others[0], async |node| decide_once(node, source, Call::until(soon())).await).await;
    assert!(matches!(waits, Err(Error::NotLed { .. } | Error::Moved { .. })), "{waits:?}");
    is_merged(&cluster, others[0], (source, target), 2).await;
    others.iter().for_each(|other| cluster.network.heal(&address(alone), &address(*other)));
    is_merged(&cluster, alone, (source, target), 2).await;

    // Somebody's message comes when the target has given up long ago.
    let (source, target) = pair(&cluster, turn + 1);
    show(&cluster, 1, source, 2).await;
    let tenant = tenant();
    let from = customer(source);
    let into = customer(target);
    let inner = &cluster.node(1).inner;
    let of = Pair { tenant: &tenant, source: &from, target: &into, merge: MergeId(99), trust: Default::default() };
    inner.merging().seal(of, soon()).await.unwrap();
    let started = Instant::now();
    while shown(&cluster, 1, source).await != Ok(2) {
        assert!(started.elapsed() < Duration::from_secs(10), "it is opened again");
        sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_merge_whose_first_step_is_lost_has_an_unknown_outcome_and_can_be_sent_again() {
    let cluster = open("merge-in-doubt").await;
    let (source, target) = pair(&cluster, 1);
    show(&cluster, 1, source, 2).await;
    let leader = leader(&cluster, target);
    let entry = leader % 3 + 1;
    let node = cluster.node(entry);
    let tenant = tenant();
    let from = customer(source);
    let into = customer(target);
    let call = Call::until(Instant::now() + Duration::from_secs(30));
    let (first_step, merged, ()) = tokio::join!(
        node.write_one(&tenant, &into, expect((source, target)), call),
        node.merge_profiles(&tenant, &into, &from, call),
        async { cluster.network.cut(&address(entry), &address(leader)) },
    );
    assert_eq!((first_step, merged), (Err(Error::Unknown), Err(Error::Unknown)));
    let again = async |node: &crate::Handle| node.merge_profiles(&tenant, &into, &from, call).await;
    assert_eq!(cluster.at(entry, again).await, Ok(()));
    is_merged(&cluster, entry, (source, target), 2).await;
}

#[tokio::test(start_paused = true)]
async fn a_call_that_was_cut_off_from_its_merge_undoes_no_later_sign_out_or_erasure() {
    for (name, joins, erases) in
        [("merge-own", false, false), ("merge-joined", true, false), ("merge-erased", false, true)]
    {
        let cluster = open(name).await;
        let (source, target) = pair(&cluster, 1);
        show(&cluster, 1, source, 2).await;
        if joins {
            begin(&cluster, (source, target), 0).await;
        }
        let leader = leader(&cluster, target);
        let entry = leader % 3 + 1;
        let others = [leader, entry % 3 + 1];
        let tenant = tenant();
        let from = customer(source);
        let into = customer(target);
        cluster.network.slow(&address(leader), &address(entry), Duration::from_millis(10));
        let call = Call::until(Instant::now() + Duration::from_secs(60));
        let (merged, ()) = tokio::join!(cluster.node(entry).merge_profiles(&tenant, &into, &from, call), async {
            while shown(&cluster, leader, target).await != Ok(2) {
                sleep(Duration::from_millis(1)).await;
            }
            others.iter().for_each(|other| cluster.network.cut(&address(entry), &address(*other)));
            is_merged(&cluster, leader, (source, target), 2).await;
            if erases {
                cluster.node(leader).delete_profile(&tenant, &into, call).await.unwrap();
            } else {
                cluster.node(leader).end_alias(&tenant, &from, soon()).await.unwrap();
            }
            others.iter().for_each(|other| cluster.network.heal(&address(entry), &address(*other)));
        });
        let expected = if erases { Err(Error::Unknown) } else { Ok(()) };
        assert_eq!((merged, shown(&cluster, leader, source).await), (expected, Ok(0)), "{name}");
    }
}
