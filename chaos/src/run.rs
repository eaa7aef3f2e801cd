//! The order of it all: a cluster is started, loaded, maltreated, healed and examined.

use std::collections::BTreeSet;
use std::io::BufReader;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::checker::{Verdict, check};
use crate::client::{Endpoints, Recorder};
use crate::exports::{Exported, Exports};
use crate::history::{Operation, read};
use crate::limits::{OK_MIN, POLL_INTERVAL, SETTLE};
use crate::load::Shop;
use crate::nemesis::operator::Operator;
use crate::nemesis::{Fault, Kind, Nemesis};
use crate::report::{Report, Run};
use crate::supervisor::{Cluster, Started, panics};

/// The settings of a run.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The `proffer` binary.
    pub binary: PathBuf,
    /// The binary that [`Kind::Upgrade`] starts nodes with.
    pub upgrade_to: Option<PathBuf>,
    /// The directory for the history, the report, and the nodes' data and logs.
    pub out: PathBuf,
    /// All draws come from it.
    pub seed: u64,
    /// For how long there are faults.
    pub faults: Duration,
    /// The kinds of fault to inject.
    pub kinds: Vec<Kind>,
    /// Number of nodes.
    pub nodes: usize,
    /// Number of shards.
    pub shards: u16,
    /// Number of clients, not counting those that read accounts, edit and exclude.
    pub clients: u64,
}

/// Units of the scarce offer, by how long a run is: it sells out in the course of it.
const SCARCE_PER_SECOND: u64 = 5;
/// Acknowledged outcomes that are sent once more, at most.
const REPEATS_MAX: usize = 4_000;
const REPEATS_AT_ONCE: u64 = 8;
/// Some calls without faults, before and after.
const CALM: Duration = Duration::from_secs(2);
/// A slow machine has so long to answer enough calls, once the faults are over.
const PATIENCE: Duration = Duration::from_secs(60);

/// Runs it, and writes `history.jsonl`, `report.json`, `report.md` and `throughput.svg`.
///
/// # Errors
/// When the cluster cannot be started or loaded at all, or nothing can be written: what goes wrong under faults is in the report.
pub async fn run(settings: &Settings) -> anyhow::Result<Report> {
    let (cluster, operator) = found(settings).await?;
    let history_path = settings.out.join("history.jsonl");
    let recorder = Arc::new(Recorder::start(&history_path)?);
    let (open, members) = watch::channel(cluster.members());
    let endpoints = Arc::new(Endpoints { urls: cluster.urls(), open: members });

    let limit = (settings.faults.as_secs() * SCARCE_PER_SECOND).max(1);
    let shop = Shop::open(Arc::clone(&endpoints), Arc::clone(&recorder), limit).await?;
    let exports = Exports::start(settings, endpoints).await?;
    let tasks = shop.fill(settings.clients, settings.seed)?;

    let mut nemesis = Nemesis::new(cluster, operator, Arc::clone(&recorder), settings.seed, open);
    let (faults, mut recovery) = run_faults(&mut nemesis, settings).await;
    if recovery.is_ok() {
        let until = Instant::now() + PATIENCE;
        while recorder.answered() < OK_MIN as u64 && Instant::now() < until {
            sleep(POLL_INTERVAL).await;
        }
    }

    shop.close();
    leave(tasks).await?;

    let mut exported = None;
    if recovery.is_ok() {
        sleep(SETTLE).await;
        recovery = examine(&shop, exports).await.map(|read| exported = Some(read));
    }

    nemesis.cluster.check_processes()?;
    recorder.note("the nodes are told to stop".to_owned());
    for number in nemesis.cluster.members() {
        if !nemesis.cluster.terminate(number).await? {
            nemesis.cluster.blame(number, "it did not end well when it was told to stop");
        }
    }
    recorder.finish()?;

    let history = read(BufReader::new(std::fs::File::open(&history_path)?))?;
    let mut verdicts = check(&history);
    verdicts.extend(exported.iter().flat_map(|exported| exported.check(&history)));
    verdicts.push(check_survival(&nemesis.cluster, &faults, recovery, settings)?);
    verdicts.push(enough(&history, &faults, &settings.kinds));

    let run = Run {
        seed: settings.seed,
        nodes: settings.nodes,
        shards: settings.shards,
        clients: settings.clients,
        faults_for_s: settings.faults.as_secs(),
        kinds: settings.kinds.clone(),
    };
    let report = Report::new(run, &history, faults, verdicts);
    report.write(&settings.out)?;

    if report.passed {
        // Only what went wrong needs its disks to be understood.
        std::fs::remove_dir_all(settings.out.join("nodes"))?;
    }
    Ok(report)
}

/// Starts a cluster with empty disks, and waits until it is whole.
pub(crate) async fn found(settings: &Settings) -> anyhow::Result<(Cluster, Operator)> {
    std::fs::create_dir_all(&settings.out).with_context(|| format!("cannot make {}", settings.out.display()))?;
    let nodes = settings.out.join("nodes");
    if nodes.exists() {
        std::fs::remove_dir_all(&nodes)?;
    }

    let mut cluster = Cluster::new(&settings.binary, &nodes, settings.shards).await?;
    let operator = Operator::new(cluster.urls())?;
    // The first founds the cluster that the others join.
    for number in 0..settings.nodes {
        cluster.start(number)?;
        if let Started::Refused(last_output) = cluster.started(number).await? {
            anyhow::bail!("node {number} did not start: {last_output}");
        }
    }

    operator.whole(&cluster).await?;
    settings.upgrade_to.iter().for_each(|binary| cluster.begin_upgrade(binary));
    Ok((cluster, operator))
}

pub(crate) async fn run_faults(nemesis: &mut Nemesis, settings: &Settings) -> (Vec<Fault>, anyhow::Result<()>) {
    sleep(CALM).await;
    let (faults, injected) = nemesis.inject_until(&settings.kinds, Instant::now() + settings.faults).await;
    let healed = match injected {
        Ok(()) => nemesis.heal().await.context("after the last fault"),
        Err(error) => Err(error),
    };
    if healed.is_ok() {
        sleep(CALM).await;
    }
    (faults, healed)
}

async fn leave(mut tasks: JoinSet<()>) -> anyhow::Result<()> {
    while let Some(left) = tasks.join_next().await {
        left?;
    }
    Ok(())
}

/// Reads the accounts and repeats acknowledged requests to see whether they are known. Then reads the accounts again, to show that the repeats
/// changed nothing. Then finishes the exports.
async fn examine(shop: &Arc<Shop>, exports: Exports) -> anyhow::Result<Exported> {
    shop.read_final_state().await?;
    shop.repeat(REPEATS_MAX, REPEATS_AT_ONCE).await?;
    shop.read_final_state().await?;
    exports.finish().await
}

/// Nodes serve again once they are healed, and none ends or panics by itself.
pub(crate) fn check_survival(
    cluster: &Cluster,
    faults: &[Fault],
    recovery: anyhow::Result<()>,
    settings: &Settings,
) -> anyhow::Result<Verdict> {
    let mut verdict = Verdict::new("every node serves again once it can, and none ends or panics by itself");
    verdict.examined = faults.len();
    if let Err(error) = recovery {
        verdict.violated(format!("{error:#}"), []);
    }
    for death in cluster.deaths() {
        verdict.violated(death.clone(), []);
    }
    for entry in std::fs::read_dir(settings.out.join("nodes"))? {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "log") {
            for panic in panics(&path) {
                verdict.violated(format!("{}: {panic}", path.display()), []);
            }
        }
    }
    Ok(verdict)
}

/// A run that saw too little says nothing.
fn enough(history: &[Operation], faults: &[Fault], kinds: &[Kind]) -> Verdict {
    let mut verdict = Verdict::new("each named fault was injected, and a thousand calls were answered");
    verdict.examined = history.iter().filter(|operation| operation.answered().is_some()).count();
    if verdict.examined < OK_MIN {
        verdict.violated(format!("{} calls were answered", verdict.examined), []);
    }
    let injected: BTreeSet<Kind> = faults.iter().map(|fault| fault.kind).collect();
    for kind in kinds.iter().filter(|kind| !injected.contains(kind)) {
        verdict.violated(format!("no {} was injected", kind.as_str()), []);
    }
    verdict
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{Call, CallResult, Outcome};

    #[test]
    fn a_run_without_a_named_fault_or_with_few_answers_fails() {
        let answered = |id: u64| Operation {
            id,
            client: 0,
            invoked_us: id,
            call: Call::ReadProfile { customer: "c".to_owned() },
            outcome: Outcome::Ok { sent_us: id, returned_us: id, answer: CallResult::Profile { value: None } },
        };
        let fault = |kind| Fault {
            kind,
            what: String::new(),
            from_us: 0,
            until_us: 1,
            hit_a_leader: false,
            keeps_quorum: true,
        };
        let history: Vec<_> = (0..OK_MIN as u64).map(answered).collect();
        let kinds = [Kind::Kill, Kind::Wipe];
        assert!(enough(&history, &[fault(Kind::Wipe), fault(Kind::Kill)], &kinds).holds());
        assert_eq!(enough(&history, &[fault(Kind::Wipe), fault(Kind::Wipe)], &kinds).violations, 1);
        assert_eq!(enough(&history[1..], &[fault(Kind::Wipe), fault(Kind::Kill)], &kinds).violations, 1);
    }
}
