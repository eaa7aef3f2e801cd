//! A cluster is copied while it works, and another one begins with the copy.

use std::io::Cursor;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use proffer_engine::catalog::{EntityKind, Op};
use proffer_engine::keys::{CustomerId, OptOut};
use proffer_engine::profile::command::patch::ProfilePatch;
use proffer_engine::time::Timestamp;
use proffer_engine::value::Value;
use tokio::time::{sleep, timeout};
use xxhash_rust::xxh3::xxh3_128;

use super::cluster::{Cluster, address, age, put};
use super::fixture::*;
use super::merging::{pair, show};
use crate::catalog::state::MetaState;
use crate::client::handle::Handle;
use crate::client::opt_outs::ExportedOptOut;
use crate::maintenance::backup::{ArchiveError, Contents, check, restore};
use crate::node::start::launch;
use crate::ports::memory_disk::MemoryDisk;
use crate::ports::testing::RecordedFatal;
use crate::requests::{Call, Listing};
use crate::storage::identity::first_replicas;
use crate::storage::log::GroupId;
use crate::storage::snapshots::Snapshots;
use crate::types::config::Config;
use crate::types::error::{Error, StartError};
use crate::types::group::Group;

const LIMIT: u64 = 60;

/// One that is sound, as the command line gets it.
pub(super) async fn take(node: &Handle) -> (Vec<u8>, Contents) {
    for _ in 0..20 {
        let mut backup = node.back_up().await.unwrap();
        let mut file = Vec::new();
        while let Some(bytes) = backup.next().await.unwrap() {
            file.extend(bytes);
        }
        match check(&file[..]) {
            Ok(contents) => return (file, contents),
            Err(ArchiveError::Torn(_)) => sleep(Duration::from_secs(2)).await,
            Err(error) => panic!("{error}"),
        }
    }
    panic!("no backup is sound");
}

async fn restored(file: Vec<u8>, disk: &Arc<MemoryDisk>) -> Result<Contents, StartError> {
    let (ports, _) = ports(Arc::clone(disk) as _, 93);
    restore(ports, Cursor::new(file), None, Vec::new(), None).await.map(|(contents, _)| contents)
}

pub(super) async fn begin(name: &str, disk: &Arc<MemoryDisk>) -> Handle {
    let (ports, _) = ports(Arc::clone(disk) as _, 94);
    let handle = launch(Config { node: name.to_owned(), ..Config::default() }, ports).await.unwrap();
    let settled = timeout(Duration::from_secs(60), handle.wait_until_started()).await;
    assert!(settled.is_ok() && handle.status().ready, "{:?} {:#?}", handle.status(), handle.report());
    handle
}

#[tokio::test(start_paused = true)]
async fn a_copy_of_a_working_cluster_becomes_another_that_sells_what_is_left_and_no_more() {
    let cluster = Cluster::of("copied", 3).await;
    change(cluster.node(1), command(Op::CreateTenant)).await;
    let changed = change(cluster.node(1), offer("one", 50, vec![global_cap(LIMIT)])).await;
    for node in &cluster.nodes {
        node.wait_for_revision(&tenant(), changed.revision, soon()).await.unwrap();
    }
    for number in 0..20 {
        cluster.at(1, async |node| put(node, number, number as f64).await).await.unwrap();
    }
    let working = async {
        for number in 0..30 {
            cluster.at(1 + number % 3, async |node| decide(node, number).await).await.unwrap();
        }
    };
    let (_, (file, contents)) = tokio::join!(working, take(cluster.node(2)));
    assert_eq!(contents.cluster, cluster.node(1).report().cluster);
    let disk = Arc::new(MemoryDisk::new());
    assert_eq!(restored(file.clone(), &disk).await.unwrap(), contents);

    let snapshots = Snapshots::open(Arc::clone(&disk) as _, Arc::new(RecordedFatal::default())).unwrap();
    for ((group, replica), cut) in first_replicas(3).zip(&contents.groups) {
        let chunks = snapshots.load(GroupId(replica)).unwrap().snapshot.unwrap().chunks;
        let pieces: Vec<Vec<u8>> = chunks.map(Result::unwrap).collect();
        match group {
            Group::Shard(_) => assert_eq!(xxh3_128(&pieces.concat()), cut.hash, "{group}"),
            Group::Meta => {
                let state = MetaState::decode_chunks(pieces.into_iter()).unwrap();
                let lead = cluster.node(cluster.catalog_leader().await).examine(Group::Meta).await.unwrap();
                let source = MetaState::decode_chunks(lead.pieces.into_iter()).unwrap();
                assert!(state.catalog().records().eq(source.catalog().records()));
                assert_eq!((state.revision(), state.roster().nodes().count()), (source.revision(), 0));
            }
        }
    }
    let again = restored(file, &disk).await.unwrap_err().to_string();
    assert!(again.contains("empty directory"), "{again}");

    let other = begin("copy", &disk).await;
    assert_ne!(other.report().cluster, contents.cluster, "the two never take each other for their own");
    for number in 0..20 {
        assert_eq!(age(&other, number).await.unwrap(), Some(Value::Number(number as f64)));
    }
    let mut empty = 0;
    let mut number = 100;
    while empty < 10 {
        let taken = decide(&other, number).await.unwrap().decision.propositions.len();
        (empty, number) = (if taken == 0 { empty + 1 } else { 0 }, number + 1);
        sleep(Duration::from_millis(if taken == 0 { 400 } else { 0 })).await;
    }
    let report = other.budget(&tenant(), key_of(&other, "one"), false, soon()).await.unwrap();
    let account = &report.accounts[0];
    let taken: u64 = account.shards.iter().map(|shard| shard.reserved + shard.spent as u64).sum();
    assert_eq!((account.pool, account.in_flight, taken), (0, 0, LIMIT), "{report:?}");
    let changed = change(&other, offer("two", 60, vec![])).await;
    assert!(changed.revision.0 > 1 << 32, "revisions that were given after the copy was taken are not given again");
}

#[tokio::test(start_paused = true)]
async fn a_backup_right_after_a_merge_and_a_sign_out_is_whole() {
    let cluster = Cluster::of("signed-out", 3).await;
    change(cluster.node(1), command(Op::CreateTenant)).await;
    let (source, target) = pair(&cluster, 0);
    let from = customer(source);
    let into = customer(target);
    cluster
        .at(1, async |node: &Handle| node.merge_profiles(&tenant(), &into, &from, Call::until(soon())).await)
        .await
        .unwrap();
    cluster.at(1, async |node: &Handle| node.end_alias(&tenant(), &from, soon()).await).await.unwrap();
    let disk = Arc::new(MemoryDisk::new());
    restored(take(cluster.node(1)).await.0, &disk).await.unwrap();
    let other = begin("signed-in-again", &disk).await;
    assert_eq!(other.find_profile(&tenant(), &from, soon()).await.unwrap().customer, from);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: ops/test-long runs it"]
async fn whoever_was_being_merged_while_a_copy_was_taken_is_there_once() {
    let cluster = Cluster::of("copied-merging", 3).await;
    change(cluster.node(1), command(Op::CreateTenant)).await;
    let changed = change(cluster.node(1), offer("one", 50, vec![])).await;
    for node in &cluster.nodes {
        node.wait_for_revision(&tenant(), changed.revision, soon()).await.unwrap();
    }
    let pairs: Vec<(usize, usize)> = (0..24).map(|turn| pair(&cluster, turn)).collect();
    for (source, target) in &pairs {
        show(&cluster, 1, *source, 2).await;
        show(&cluster, 1, *target, 1).await;
    }
    // Some shards are cut later than others.
    cluster.network.slow(&address(1), &address(2), Duration::from_millis(25));
    for (round, pairs) in pairs.chunks(6).enumerate() {
        let merging = join_all(pairs.iter().zip(1..).map(async |((source, target), wait)| {
            sleep(Duration::from_millis(wait)).await;
            let from = customer(*source);
            let into = customer(*target);
            let merge = async |node: &Handle| node.merge_profiles(&tenant(), &into, &from, Call::until(soon())).await;
            cluster.at(1, merge).await
        }));
        let (_, (file, _)) = tokio::join!(merging, take(cluster.node(1)));
        let disk = Arc::new(MemoryDisk::new());
        restored(file, &disk).await.unwrap();
        let other = begin(&format!("copy-{round}"), &disk).await;
        // What was under way goes on, or is taken back.
        sleep(Duration::from_secs(10)).await;
        for (source, target) in pairs {
            let shown = async |number: usize| match other.get_profile(&tenant(), &customer(number), soon()).await {
                Ok(profile) => profile.map_or(0, |profile| profile.exposures.len()),
                Err(Error::Moved { .. }) => 0,
                Err(error) => panic!("{error}"),
            };
            let found = (shown(*source).await, shown(*target).await);
            assert!(found == (2, 1) || found == (0, 3), "{source} and {target}: {found:?}");
        }
        other.shutdown().await;
    }
}

async fn erase(node: &Handle, number: usize) {
    node.delete_profile(&tenant(), &customer(number), Call::until(soon())).await.unwrap();
}

async fn opt_out(node: &Handle, id: CustomerId) {
    let mut patch = ProfilePatch::default();
    patch.opt_outs.add.push(OptOut::All);
    node.patch_profiles(&tenant(), vec![(id, patch)], soon()).await.unwrap();
}

/// Erases ten customers one second apart, and stores an opt-out of each right after the erasure.
async fn erase_and_opt_out(node: &Handle, first: usize) {
    for number in first..first + 10 {
        sleep(Duration::from_secs(1)).await;
        erase(node, number).await;
        opt_out(node, customer(number)).await;
    }
}

async fn export_opt_outs(node: &Handle) -> Vec<ExportedOptOut> {
    let mut lines = Vec::new();
    let mut next = Some(Listing::WHOLE);
    while let Some(at) = next {
        let page = node.opt_outs(&tenant(), at, soon() + Duration::from_secs(8)).await.unwrap();
        for (customer, _, sharing) in page.opt_outs {
            lines.push(ExportedOptOut {
                tenant: tenant(),
                customer,
                target: None,
                sharing,
                exported_at: page.exported_at,
            });
        }
        next = page.next;
    }
    lines
}

#[tokio::test(start_paused = true)]
async fn a_restore_keeps_the_exported_opt_outs_of_offers_that_its_backup_lacks() {
    let cluster = Cluster::of("drafted", 1).await;
    let node = cluster.node(1);
    change(node, command(Op::CreateTenant)).await;
    change(node, command(Op::ReserveKeys { kind: EntityKind::Offer, ids: vec!["new".to_owned()] })).await;
    let (file, _) = take(node).await;

    let lines = ["new", "newer"].map(|id| {
        let target = Some((EntityKind::Offer, id.to_owned()));
        ExportedOptOut {
            tenant: tenant(),
            customer: customer(1),
            target,
            sharing: Default::default(),
            exported_at: node.time().unwrap(),
        }
    });
    let disk = Arc::new(MemoryDisk::new());
    let (ports, _) = ports(Arc::clone(&disk) as _, 93);
    restore(ports, Cursor::new(file), None, lines.to_vec(), None).await.unwrap();

    assert_eq!(export_opt_outs(&begin("drafted-again", &disk).await).await.len(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_restore_gives_an_alias_the_opt_out_of_its_person_only_while_it_lacks_the_merge() {
    let cluster = Cluster::of("inherited", 1).await;
    let node = cluster.node(1);
    change(node, command(Op::CreateTenant)).await;

    let [card, ben] = [0, 1];
    let (before_merge, _) = take(node).await;
    run_steps(node, [card, ben], &["Ma"]).await;
    let (after_merge, _) = take(node).await;
    opt_out(node, customer(ben)).await;
    let lines = export_opt_outs(node).await;

    for (name, file) in [("before-merge", before_merge), ("after-merge", after_merge)] {
        let disk = Arc::new(MemoryDisk::new());
        let (ports, _) = ports(Arc::clone(&disk) as _, 93);
        restore(ports, Cursor::new(file), None, lines.clone(), None).await.unwrap();
        let other = begin(name, &disk).await;
        assert!(is_opted_out(&other, card).await, "{name}");

        run_steps(&other, [card, ben], &["Ma", "Ua"]).await;
        assert_eq!([is_opted_out(&other, card).await, is_opted_out(&other, ben).await], [false, true], "{name}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_restore_keeps_the_receivers_of_an_opt_out_unless_they_were_erased() {
    let cluster = Cluster::of("received", 1).await;
    let node = cluster.node(1);
    change(node, command(Op::CreateTenant)).await;
    let (file, _) = take(node).await;

    let [lead, ann, ben] = [0, 1, 2];
    opt_out(node, customer(lead)).await;
    let mut lines = export_opt_outs(node).await;
    lines[0].sharing.given_to = vec![customer(ann), customer(ben)];
    erase(node, ben).await;

    let erasures = node.erasures(Timestamp(0), soon()).await.unwrap();
    let disk = Arc::new(MemoryDisk::new());
    let (ports, _) = ports(Arc::clone(&disk) as _, 93);
    restore(ports, Cursor::new(file), Some(erasures), lines, None).await.unwrap();

    let lines = export_opt_outs(&begin("received-again", &disk).await).await;
    assert_eq!(lines[0].sharing.given_to, [customer(ann)]);
}

#[tokio::test(start_paused = true)]
async fn a_restore_keeps_the_receivers_of_an_erased_ids_opt_out() {
    let cluster = Cluster::of("erased-giver", 1).await;
    let node = cluster.node(1);
    change(node, command(Op::CreateTenant)).await;

    let [lead, ann] = [0, 1];
    opt_out(node, customer(lead)).await;
    run_steps(node, [lead, ann], &["Ma", "Ua"]).await;
    erase(node, lead).await;
    let (file, _) = take(node).await;
    let lines = export_opt_outs(node).await;

    let disk = Arc::new(MemoryDisk::new());
    let (ports, _) = ports(Arc::clone(&disk) as _, 93);
    restore(ports, Cursor::new(file), None, lines, None).await.unwrap();

    let lines = export_opt_outs(&begin("erased-giver-again", &disk).await).await;
    assert!(lines.iter().any(|line| line.sharing.given_to == [customer(ann)]), "{lines:?}");
}

#[tokio::test(start_paused = true)]
async fn an_older_export_does_not_keep_a_newer_opt_out_from_its_former_receiver() {
    let cluster = Cluster::of("renewed", 1).await;
    let node = cluster.node(1);
    change(node, command(Op::CreateTenant)).await;
    let (before_both, _) = take(node).await;

    let [lead, ann] = [0, 1];
    opt_out(node, customer(lead)).await;
    let mut older = export_opt_outs(node).await;
    older[0].sharing.given_to = vec![customer(ann)];

    sleep(Duration::from_secs(60)).await;
    opt_out(node, customer(lead)).await;
    let (after_both, _) = take(node).await;
    let newest_first = [export_opt_outs(node).await, older.clone()].concat();

    for (name, file, lines) in [("renewed-before", before_both, newest_first), ("renewed-after", after_both, older)] {
        let disk = Arc::new(MemoryDisk::new());
        let (ports, _) = ports(Arc::clone(&disk) as _, 93);
        restore(ports, Cursor::new(file), None, lines, None).await.unwrap();

        let other = begin(name, &disk).await;
        run_steps(&other, [lead, ann], &["Ma"]).await;
        assert!(is_opted_out(&other, ann).await, "{name}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_restore_applies_exactly_the_erasures_that_followed_the_backup_or_the_export() {
    let cluster = Cluster::of("erased-and-back", 1).await;
    let node = cluster.node(1);
    change(node, command(Op::CreateTenant)).await;

    erase_and_opt_out(node, 0).await;
    let (file, _) = take(node).await;
    erase(node, 8).await;

    erase_and_opt_out(node, 10).await;
    let mut lines = export_opt_outs(node).await;
    erase(node, 18).await;
    // The first ten must come from the backup alone.
    lines.retain(|line| (10..20).any(|number| customer(number) == line.customer));

    let erasures = node.erasures(Timestamp(0), soon()).await.unwrap();
    let disk = Arc::new(MemoryDisk::new());
    let (ports, _) = ports(Arc::clone(&disk) as _, 93);
    restore(ports, Cursor::new(file), Some(erasures), lines, None).await.unwrap();

    let other = begin("back-again", &disk).await;
    assert!(is_opted_out(&other, 8).await && is_opted_out(&other, 18).await);

    let kept = export_opt_outs(&other).await;
    let is_hashed = |number: &usize| kept.iter().all(|line| line.customer != customer(*number));
    assert_eq!((0..20).filter(is_hashed).collect::<Vec<_>>(), [8, 18]);
}

#[tokio::test(start_paused = true)]
async fn a_restore_does_not_erase_the_ids_that_had_left_the_erased_person() {
    let cluster = Cluster::of("left-and-erased", 1).await;
    let node = cluster.node(1);
    change(node, command(Op::CreateTenant)).await;

    let [lead, ann, ben] = [0, 1, 2];
    run_steps(node, [lead, ann], &["Ma"]).await;
    run_steps(node, [ann, ben], &["Ma", "Ua", "Pa"]).await;
    sleep(Duration::from_secs(600)).await;
    let (file, _) = take(node).await;
    sleep(Duration::from_secs(600)).await;
    erase(node, ben).await;

    let erasures = node.erasures(Timestamp(0), soon()).await.unwrap();
    let disk = Arc::new(MemoryDisk::new());
    let (ports, _) = ports(Arc::clone(&disk) as _, 93);
    restore(ports, Cursor::new(file), Some(erasures), Vec::new(), None).await.unwrap();

    let other = begin("left-and-back", &disk).await;
    let found = other.find_profile(&tenant(), &customer(lead), soon()).await.unwrap();
    assert_eq!((found.exists(), found.customer), (true, customer(ann)));
}

#[tokio::test(start_paused = true)]
async fn constant_erasures_do_not_hold_up_a_backup() {
    let cluster = Cluster::of("always-erasing", 1).await;
    let node = cluster.node(1);
    change(node, command(Op::CreateTenant)).await;

    erase(node, 0).await;
    let (_, backup) = tokio::join!(erase_and_opt_out(node, 0), timeout(Duration::from_secs(9), take(node)));
    assert!(backup.is_ok());
}

/// Returns true if decisions for the id see an opt-out.
async fn is_opted_out(node: &Handle, number: usize) -> bool {
    let found = node.find_profile(&tenant(), &customer(number), soon()).await.unwrap();
    found.profile.and_then(|profile| profile.interactions).is_some_and(|history| !history.opt_outs.is_empty())
}

/// Runs steps on the ids `a` and `b`: Put, Opt out, Erase, Unlink, or Merge into the other id.
async fn run_steps(node: &Handle, [a, b]: [usize; 2], steps: &[&str]) {
    let resolve = async |number: usize| node.find_profile(&tenant(), &customer(number), soon()).await.unwrap().customer;
    for step in steps {
        let (own, other) = if step.ends_with('a') { (a, b) } else { (b, a) };
        match &step[..1] {
            "P" => put(node, own, 1.0).await.unwrap(),
            "O" => opt_out(node, resolve(own).await).await,
            "U" => node.end_alias(&tenant(), &customer(own), soon()).await.unwrap(),
            "M" => node.merge_profiles(&tenant(), &customer(other), &customer(own), Call::until(soon())).await.unwrap(),
            _ => erase(node, own).await,
        }
    }
}

/// Returns sequences of steps, each split in every way into three phases.
fn phased_steps() -> Vec<[Vec<&'static str>; 3]> {
    let sequences = [
        "Pa Ma Ua Pa Oa Eb",
        "Pa Ma Ea Pa Oa Eb",
        "Pa Oa Ma Ua Eb",
        "Pa Ma Ob Eb",
        "Pb Ma Ob Ea",
        "Ma Ua Oa",
        "Oa Ma Ua Ma Eb",
        "Oa Ea Oa Ea",
    ];
    let mut cases = Vec::new();
    for sequence in sequences {
        let steps: Vec<_> = sequence.split(' ').collect();
        for export in 0..=steps.len() {
            for backup in 0..=export {
                cases.push([steps[..backup].to_vec(), steps[backup..export].to_vec(), steps[export..].to_vec()]);
            }
        }
    }
    cases
}

#[tokio::test(start_paused = true)]
async fn a_restore_keeps_every_opt_out_and_no_erased_data_whenever_ids_were_merged() {
    let cluster = Cluster::of("merged-and-erased", 1).await;
    let node = cluster.node(1);
    change(node, command(Op::CreateTenant)).await;

    let cases = phased_steps();
    let run_phase = async |phase: usize| {
        for (index, case) in cases.iter().enumerate() {
            run_steps(node, [2 * index, 2 * index + 1], &case[phase]).await;
        }
        sleep(Duration::from_secs(10)).await;
    };

    run_phase(0).await;
    let (file, _) = take(node).await;
    run_phase(1).await;
    let lines = export_opt_outs(node).await;
    let mut opted_out = Vec::new();
    for number in 0..2 * cases.len() {
        opted_out.push(is_opted_out(node, number).await);
    }
    run_phase(2).await;

    let erasures = node.erasures(Timestamp(0), soon()).await.unwrap();
    let disk = Arc::new(MemoryDisk::new());
    let (ports, _) = ports(Arc::clone(&disk) as _, 93);
    restore(ports, Cursor::new(file), Some(erasures), lines, Some(2)).await.unwrap();
    let other = begin("merged-and-restored", &disk).await;

    let original = node.erasures_after(Timestamp(0), soon()).await.unwrap();
    let relisted = other.erasures_after(Timestamp(0), soon()).await.unwrap();
    for (number, was_opted_out) in opted_out.into_iter().enumerate() {
        let case = &cases[number / 2];
        let label = format!("{} in {case:?}", ["a", "b"][number % 2]);
        if was_opted_out {
            assert!(is_opted_out(&other, number).await, "opt-out of {label}");
        }

        // Each sequence erases all data that precedes an id's last put. So only a put before the backup survives.
        let is_put_later = case[1..].iter().any(|steps| steps.contains(&["Pa", "Pb"][number % 2]));
        let expected = age(node, number).await.ok().flatten().filter(|_| !is_put_later);
        assert_eq!(age(&other, number).await.ok().flatten(), expected, "data of {label}");

        let [before, after] = [&original, &relisted].map(|last| last.after(Timestamp(0), &tenant(), &customer(number)));
        assert_eq!(before, after, "erasure of {label}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_erasure_covers_a_former_alias_until_the_alias_ended() {
    check_former_alias(Cluster::of("former-alias-alone", 1).await).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: ops/test-long runs it"]
async fn an_erasure_covers_a_former_alias_on_three_nodes() {
    check_former_alias(Cluster::of("former-alias", 3).await).await;
}

async fn check_former_alias(cluster: Cluster) {
    let node = cluster.node(1);
    change(node, command(Op::CreateTenant)).await;
    let (source, target) = pair(&cluster, 0);

    let mut times = Vec::new();
    for step in ["Pa", "Ma", "Ua"] {
        sleep(Duration::from_secs(3)).await;
        run_steps(node, [source, target], &[step]).await;
        sleep(Duration::from_secs(3)).await;
        times.push(node.time().unwrap());
    }
    erase(node, target).await;

    for (at, expected) in times.into_iter().zip([true, true, false]) {
        assert_eq!(node.predates_erasure(&tenant(), &customer(source), at, Call::until(soon())).await, Ok(expected));
    }
}

#[tokio::test(start_paused = true)]
async fn an_erasure_covers_a_former_alias_that_was_merged_again() {
    let cluster = Cluster::of("merged-again", 3).await;
    let node = cluster.node(1);
    change(node, command(Op::CreateTenant)).await;
    let (source, target) = pair(&cluster, 0);

    run_steps(node, [source, target], &["Pa", "Ma"]).await;
    sleep(Duration::from_secs(10)).await;
    let as_alias = node.time().unwrap();
    sleep(Duration::from_millis(2)).await;
    run_steps(node, [source, 9_999], &["Ua", "Ma", "Ua"]).await;
    erase(node, target).await;

    assert_eq!(node.predates_erasure(&tenant(), &customer(source), as_alias, Call::until(soon())).await, Ok(true));
}

#[tokio::test(start_paused = true)]
async fn a_restore_keeps_the_new_profile_of_an_alias_that_ended_right_before_the_backup() {
    let cluster = Cluster::of("just-unlinked", 1).await;
    let node = cluster.node(1);
    change(node, command(Op::CreateTenant)).await;

    run_steps(node, [0, 1], &["Pa", "Ma", "Ua", "Pa"]).await;
    let (file, _) = take(node).await;
    erase(node, 1).await;

    let erasures = node.erasures(Timestamp(0), soon()).await.unwrap();
    let disk = Arc::new(MemoryDisk::new());
    let (ports, _) = ports(Arc::clone(&disk) as _, 93);
    restore(ports, Cursor::new(file), Some(erasures), Vec::new(), None).await.unwrap();

    let other = begin("unlinked-and-restored", &disk).await;
    assert_eq!([age(&other, 0).await, age(&other, 1).await], [Ok(Some(Value::Number(1.0))), Ok(None)]);
}

#[tokio::test(start_paused = true)]
async fn a_restore_without_an_export_keeps_the_opt_outs_of_an_erased_person_under_each_alias() {
    let cluster = Cluster::of("suppressed", 1).await;
    let node = cluster.node(1);
    change(node, command(Op::CreateTenant)).await;

    run_steps(node, [0, 1], &["Ma", "Ob"]).await;
    let (file, _) = take(node).await;
    erase(node, 1).await;

    let erasures = node.erasures(Timestamp(0), soon()).await.unwrap();
    let disk = Arc::new(MemoryDisk::new());
    let (ports, _) = ports(Arc::clone(&disk) as _, 93);
    restore(ports, Cursor::new(file), Some(erasures), Vec::new(), None).await.unwrap();

    let other = begin("suppressed-and-restored", &disk).await;
    assert!(is_opted_out(&other, 0).await && is_opted_out(&other, 1).await);
}
