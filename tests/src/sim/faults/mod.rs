//! Fault injection. The enabled kinds of fault are drawn for each seed. The time and duration of each fault are drawn during the run. Every fault can
//! be repaired.

mod kinds;
mod plots;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use proffer_cluster::types::group::Group;

pub use self::kinds::Kind;
use self::plots::Plot;
use super::disk::SimDisk;
use super::net::Way;
use super::seed::Draws;
use super::simulation::Simulation;
use crate::tell;

/// Nodes are heard to have shown what they showed for so long.
const SHOWN_MS: u64 = 3_000;

/// An operator scales a cluster up to this many shards.
const SCALED_SHARDS_MAX: u16 = 9;

/// Something that is to be undone.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Undo {
    /// The way from the one to the other is fine again.
    Way(usize, usize),
    Wall(usize),
    /// The earlier readings of a wrong wall clock no longer count.
    Shown(usize),
    Drift(usize),
    Disk(usize),
    Busy(usize),
    Undrain(usize),
}

/// A node that an operator wants to be gone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Removal {
    /// The host on which the node runs.
    pub host: usize,
    /// The id of the node.
    pub node: u64,
    /// Hosts that have known it: one that does not any more has heard that it is gone.
    pub knew: BTreeSet<usize>,
    /// Time of the operator's next request.
    pub next_ms: u64,
}

/// An operator's call that the run makes as soon as somebody can be asked: path and body.
pub type Order = (String, serde_json::Value);

/// The fault injector of a run.
pub struct Faults {
    draws: Draws,
    kinds: Vec<Kind>,
    /// Between two faults, usually.
    pause_ms: u64,
    next_ms: u64,
    undo: BTreeSet<(u64, Undo)>,
    /// Number of injected faults of each kind.
    pub struck: BTreeMap<Kind, u64>,
    /// Hosts whose disk has lost acknowledged data, each with the id that its node had. Such a host may refuse to start.
    pub harmed: BTreeMap<usize, u64>,
    /// The host whose disk was emptied, and the node that was lost with the disk.
    pub wiped: Option<(usize, u64)>,
    /// Hosts that are expected to end themselves.
    pub doomed: BTreeSet<usize>,
    /// The node that is to be removed, once it holds nothing.
    pub removing: Option<Removal>,
    /// Hosts whose node was removed: they are switched off for good.
    pub gone: BTreeSet<usize>,
    /// The tasks that the faults create for the operator.
    pub orders: Vec<Order>,
    /// Something goes wrong while clients want nothing new.
    pub clients_rest_until_ms: u64,
    /// Time at which a client excludes an offer, regardless of the workload.
    pub excludes_at_ms: Option<u64>,
    /// The multi-step faults in progress.
    plots: Vec<Plot>,
    /// No more hosts than this.
    hosts_max: usize,
    copies: BTreeMap<usize, Arc<SimDisk>>,
    /// Draws when the operator scales the cluster; `None` in a run without scaling.
    scaling: Option<Draws>,
}

impl Faults {
    /// Draws which kinds there are for a seed.
    pub fn new(seed: u64, hosts: usize) -> Self {
        let draws = Draws::new(seed, "faults", 0);
        let mut kinds: Vec<Kind> = Kind::ALL.into_iter().filter(|_| draws.below(100) < 35).collect();
        if kinds.is_empty() {
            kinds.extend(draws.pick(&Kind::ALL));
        }
        let pause_ms = draws.between(200, 2_500);
        Faults {
            draws,
            kinds,
            pause_ms,
            next_ms: 0,
            undo: BTreeSet::new(),
            struck: BTreeMap::new(),
            harmed: BTreeMap::new(),
            wiped: None,
            doomed: BTreeSet::new(),
            removing: None,
            gone: BTreeSet::new(),
            orders: Vec::new(),
            clients_rest_until_ms: 0,
            excludes_at_ms: None,
            plots: Vec::new(),
            hosts_max: (hosts + 2).min(7),
            copies: BTreeMap::new(),
            scaling: Some(Draws::new(seed, "scaling", 0)).filter(|draws| draws.below(2) == 0),
        }
    }

    /// Draws the faults of a flash sale: crashes and scaling always, and some others that harm no disk and no clock.
    pub fn of_sale(seed: u64, hosts: usize) -> Self {
        use Kind::{Crash, Isolate, Loss, Pause, PowerCut, Reset, Slow, Transfer};
        let mut faults = Faults { scaling: Some(Draws::new(seed, "scaling", 0)), ..Faults::new(seed, hosts) };
        faults.kinds.retain(|kind| [Isolate, Loss, Pause, PowerCut, Reset, Slow, Transfer].contains(kind));
        faults.kinds.push(Crash);
        Faults { pause_ms: faults.pause_ms + 2_000, ..faults }
    }

    /// Returns the kinds of fault that may be injected.
    pub fn kinds(&self) -> &[Kind] {
        &self.kinds
    }

    /// A millisecond passes in which something may go wrong.
    pub fn tick(&mut self, sim: &mut Simulation) {
        self.undo_due(sim, sim.now_ms);
        self.go_on(sim);
        self.scale_now_and_then(sim);
        if self.next_ms == 0 {
            self.next_ms = sim.now_ms + self.draws.between(1, self.pause_ms);
        }
        if sim.now_ms < self.next_ms {
            return;
        }
        // What strikes may leave more time.
        self.next_ms = sim.now_ms + self.draws.between(self.pause_ms / 2, self.pause_ms * 3 / 2);
        if let Some(kind) = self.draws.pick(&self.kinds).copied()
            && self.strike(sim, kind)
        {
            *self.struck.entry(kind).or_default() += 1;
        }
    }

    /// Crashes a host that the workload has chosen, and restarts it later. Returns false and does nothing during a
    /// multi-step fault or after a loss of data, which rely on the other hosts.
    pub fn kill(&self, sim: &mut Simulation, host: usize) -> bool {
        if !self.plots.is_empty() || !self.harmed.is_empty() {
            return false;
        }

        tell!(sim, "h{host} is killed");
        sim.crash(host, false, &self.draws);
        sim.restart(host, sim.now_ms + self.downtime());
        true
    }

    /// Has the operator add one or two shards about every two seconds, whatever else is going wrong.
    fn scale_now_and_then(&mut self, sim: &Simulation) {
        let Some(draws) = self.scaling.as_ref().filter(|draws| draws.below(2_000) == 0) else { return };
        let shards = known_shards(sim) + 1 + u16::from(draws.below(3) == 0);
        if shards <= SCALED_SHARDS_MAX {
            tell!(sim, "the cluster is to have {shards} shards");
            self.orders.push(("/cluster/scale".to_owned(), serde_json::json!({"shards": shards})));
        }
    }

    /// Everything is mended, and what is off goes on.
    pub fn heal(&mut self, sim: &mut Simulation) {
        self.mend(sim);
        tell!(sim, "everything is healed");
    }

    fn mend(&mut self, sim: &mut Simulation) {
        self.undo_due(sim, u64::MAX);
        self.end_restarts(sim);
        for number in 1..=sim.hosts.len() {
            let now = sim.now_ms;
            let host = sim.host_mut(number);
            host.paused_until_ms = host.paused_until_ms.min(now);
            if !host.runs() && !self.gone.contains(&number) && !sim.is_restarting(number) {
                sim.restart(number, now + 1);
            }
        }
    }

    fn undo_due(&mut self, sim: &mut Simulation, until_ms: u64) {
        while let Some((at, undo)) = self.undo.first().cloned().filter(|(at, _)| *at <= until_ms) {
            self.undo.remove(&(at, undo.clone()));
            match undo {
                // Something that came later lasts longer.
                Undo::Way(..) if self.undo.iter().any(|(_, later)| *later == undo) => {}
                Undo::Way(from, to) => sim.network.change(from, to, |way| *way = Way::FINE),
                Undo::Wall(number) => {
                    tell!(sim, "the clock of h{number} is right again");
                    sim.host(number).wall.set_right();
                    self.undo.insert((sim.now_ms + SHOWN_MS, Undo::Shown(number)));
                }
                Undo::Shown(_) => {}
                Undo::Drift(number) => sim.host_mut(number).drift_ppm = 0,
                Undo::Disk(number) => {
                    sim.host(number).pace.log_ms.store(0, Ordering::SeqCst);
                    sim.host(number).disk.fill(None);
                }
                Undo::Busy(number) => sim.host(number).pace.bulk_ms.store(0, Ordering::SeqCst),
                Undo::Undrain(node) => {
                    self.orders.push((format!("/cluster/nodes/n{node}/undrain"), serde_json::json!({})))
                }
            }
        }
    }

    fn later(&self, sim: &Simulation) -> u64 {
        sim.now_ms + self.draws.heavy(1_500, 12_000)
    }

    /// Not more than a minority may be without what it acknowledged, or off for good.
    fn may_harm(&self, sim: &Simulation) -> bool {
        let there = sim.hosts.len() - self.gone.len();
        there >= 3 && self.harmed.is_empty() && self.removing.is_none() && self.runs_all(sim)
    }

    /// Returns whether one more clock may be set wrong. The majority of clocks defines the time, so at most a minority may be wrong, or have been
    /// wrong within the length of a lease.
    fn may_mislead(&self, sim: &Simulation) -> bool {
        let leave = self.gone.len() + usize::from(self.removing.is_some());
        // Only the clocks of the catalog's voters count, and a host that has just joined has no vote yet.
        let groups =
            sim.hosts.iter().filter_map(|host| host.inspect(|handle| handle.report())).flat_map(|report| report.groups);
        let voters = groups.filter(|group| group.shard.is_none()).map(|group| group.voters.len()).min().unwrap_or(0);
        2 * (self.misled() + 1) < voters.min(sim.hosts.len() - leave)
    }

    /// Clocks that are wrong, or have been within the length of a lease.
    fn misled(&self) -> usize {
        self.undo.iter().filter(|(_, undo)| matches!(undo, Undo::Wall(_) | Undo::Shown(_))).count()
    }

    /// Returns true if all hosts run that are not gone for good.
    fn runs_all(&self, sim: &Simulation) -> bool {
        sim.hosts.iter().all(|host| host.runs() || self.gone.contains(&host.number))
    }

    fn strike(&mut self, sim: &mut Simulation, kind: Kind) -> bool {
        let numbers: Vec<usize> = (1..=sim.hosts.len()).collect();
        let running: Vec<usize> = numbers.iter().copied().filter(|number| sim.host(*number).runs()).collect();
        let Some(one) = self.draws.pick(&running).copied() else { return false };
        let others: Vec<usize> = numbers.iter().copied().filter(|number| *number != one).collect();
        let until = self.later(sim);
        match kind {
            Kind::Isolate => {
                tell!(sim, "h{one} is cut off from all others");
                others.iter().for_each(|other| self.cut(sim, one, *other, until));
            }
            Kind::Split => {
                let mut order = numbers;
                self.draws.shuffle(&mut order);
                let size = usize::try_from(self.draws.between(1, order.len() as u64)).unwrap_or(1);
                let (near, far) = order.split_at(size.min(order.len()));
                tell!(sim, "{near:?} and {far:?} are cut off from each other");
                for (near, far) in near.iter().flat_map(|near| far.iter().map(move |far| (*near, *far))) {
                    self.cut(sim, near, far, until);
                }
            }
            Kind::OneWay => {
                let Some(other) = self.draws.pick(&others).copied() else { return false };
                tell!(sim, "nothing from h{one} reaches h{other}");
                sim.network.change(one, other, |way| way.is_cut = true);
                self.undo_way(until, one, other);
            }
            Kind::Ring => {
                let mut order = numbers;
                self.draws.shuffle(&mut order);
                let far = |a: usize, b: usize| (2..order.len() - 1).contains(&a.abs_diff(b));
                if order.len() < 4 {
                    return false;
                }
                tell!(sim, "each of {order:?} hears those beside it, and nobody else");
                for (a, b) in (0..order.len()).flat_map(|a| (0..a).map(move |b| (a, b))).filter(|(a, b)| far(*a, *b)) {
                    self.cut(sim, order[a], order[b], until);
                }
            }
            Kind::LeadersLink => {
                let Some((meta, shard)) = leaders(sim, &self.draws) else { return false };
                tell!(
                    sim,
                    "the link between h{meta}, which leads the catalog, and h{shard}, which leads a shard, is cut"
                );
                let mut until = until;
                if self.draws.below(3) > 0 {
                    // When both know that there is no link, the shard hears of an exclusion through others, and its node's catalog does not.
                    let at_ms = sim.now_ms + self.draws.between(1_000, 2_500);
                    self.excludes_at_ms = Some(at_ms);
                    until = until.max(at_ms + 1_000);
                }
                self.cut(sim, meta, shard, until);
            }
            Kind::Slow | Kind::Loss | Kind::Reset => {
                let Some(other) = self.draws.pick(&others).copied() else { return false };
                let delay = self.draws.between(5, 60);
                let tail = self.draws.between(60, 1_500);
                let loss = self.draws.between(5_000, 200_000);
                let reset = self.draws.between(1_000, 50_000);
                tell!(sim, "{kind:?} between h{one} and h{other}");
                for (from, to) in [(one, other), (other, one)] {
                    sim.network.change(from, to, |way| {
                        if kind == Kind::Slow {
                            (way.delay_ms, way.delay_ms_max) = (delay, tail);
                        } else if kind == Kind::Loss {
                            way.loss = loss;
                        } else {
                            way.reset = reset;
                        }
                    });
                    self.undo_way(until, from, to);
                }
                if kind == Kind::Reset {
                    sim.network.reset(one, other);
                }
            }
            Kind::Crash | Kind::PowerCut => {
                tell!(sim, "h{one}: {kind:?}");
                sim.crash(one, kind == Kind::PowerCut, &self.draws);
                sim.restart(one, sim.now_ms + self.downtime());
            }
            Kind::Restart => return self.begin_restart(sim, one),
            Kind::CutUnsynced => {
                let led = leaders(sim, &self.draws).map(|(meta, _)| meta).filter(|_| self.draws.below(2) == 0);
                let one = led.filter(|meta| sim.host(*meta).runs()).unwrap_or(one);
                self.plots.push(Plot::Unsynced { one, until_ms: until });
            }
            Kind::Blackout => {
                tell!(sim, "all machines lose their power");
                for number in running {
                    sim.crash(number, true, &self.draws);
                    sim.restart(number, sim.now_ms + self.draws.heavy(500, 3_000));
                }
            }
            Kind::Pause => {
                tell!(sim, "h{one} is stopped for {} ms", until - sim.now_ms);
                sim.host_mut(one).paused_until_ms = until;
            }
            Kind::ClockJump | Kind::ClockFreeze if !self.may_mislead(sim) => return false,
            Kind::ClockJump => {
                let by = i64::try_from(self.draws.heavy(20_000, 4 * 3_600_000)).unwrap_or(0);
                let by = if self.draws.below(2) == 0 { by } else { -by };
                tell!(sim, "the clock of h{one} is put {by} ms wrong");
                sim.host(one).wall.ahead_ms.store(by, Ordering::SeqCst);
                self.undo.insert((until, Undo::Wall(one)));
            }
            Kind::ClockDrift => {
                let ppm = i64::try_from(self.draws.between(0, 96_000)).unwrap_or(0) - 48_000;
                // Two nodes' rates differ by 5 % at most: the contract of the port.
                tell!(sim, "the clocks of h{one} run {ppm} millionths fast");
                sim.host_mut(one).drift_ppm = ppm / 2;
                self.undo.insert((until + 10_000, Undo::Drift(one)));
            }
            Kind::ClockFreeze => {
                tell!(sim, "the clock on the wall of h{one} stands still");
                sim.host(one).wall.freeze(true);
                self.undo.insert((until, Undo::Wall(one)));
            }
            Kind::SlowDisk => {
                let by = self.draws.between(5, 120);
                tell!(sim, "the disk of h{one} takes {by} ms more");
                sim.host(one).pace.log_ms.store(by, Ordering::SeqCst);
                self.undo.insert((until, Undo::Disk(one)));
            }
            Kind::FullDisk => {
                tell!(sim, "the disk of h{one} is full");
                sim.host(one).disk.fill(Some(self.draws.below(20_000)));
                self.undo.insert((until, Undo::Disk(one)));
            }
            Kind::FailedSync => {
                tell!(sim, "a sync of h{one} fails soon");
                sim.host(one).disk.fail_one_sync(self.draws.below(20));
                self.doomed.insert(one);
                let more_ms = self.draws.between(1, 2_000);
                self.plots.push(Plot::SyncFailed { one, more_ms, until_ms: until + 5_000 });
            }
            Kind::Wipe | Kind::Rot => return self.harm(sim, kind, one),
            Kind::OldCopy => return self.begin_old_copy(sim, one),
            Kind::Amnesia => return self.begin_amnesia(sim),
            Kind::Fading => return self.begin_fading(sim, &running),
            Kind::Bystander => return self.begin_bystander(sim, &running),
            Kind::Busy => {
                let by = self.draws.between(20, 400);
                tell!(sim, "what h{one} does beside takes {by} ms more");
                sim.host(one).pace.bulk_ms.store(by, Ordering::SeqCst);
                self.undo.insert((until, Undo::Busy(one)));
            }
            Kind::Join => {
                if sim.hosts.len() >= self.hosts_max {
                    return false;
                }
                sim.add(0);
            }
            Kind::Drain => {
                let node = node_of(sim, one);
                let Some(node) = node else { return false };
                tell!(sim, "n{node} is to be drained");
                self.orders.push((format!("/cluster/nodes/n{node}/drain"), serde_json::json!({})));
                let at = until + self.draws.between(2_000, 10_000);
                self.undo.insert((at, Undo::Undrain(usize::try_from(node).unwrap_or(0))));
            }
            Kind::Remove => {
                // Two have to be left, or there is nobody to go to; and most of them know the time.
                if !self.may_harm(sim) || self.misled() > 0 {
                    return false;
                }
                let Some(node) = node_of(sim, one) else { return false };
                self.begin_removal(sim, one, node);
            }
            Kind::Transfer => {
                let Some(node) = node_of(sim, one) else { return false };
                let shard = self.draws.below(2);
                tell!(sim, "n{node} is to lead shard {shard}");
                let body = serde_json::json!({"node": format!("n{node}")});
                self.orders.push((format!("/cluster/shards/{shard}/transfer"), body));
            }
        }
        true
    }

    /// Draws the downtime of a process. Occasionally its supervisor restarts it as fast as possible.
    fn downtime(&self) -> u64 {
        if self.draws.below(3) == 0 { self.draws.between(2, 120) } else { self.draws.heavy(800, 8_000) }
    }

    fn undo_way(&mut self, at_ms: u64, from: usize, to: usize) {
        self.undo.insert((at_ms, Undo::Way(from, to)));
    }

    fn cut(&mut self, sim: &mut Simulation, one: usize, other: usize, until: u64) {
        let resets = self.draws.below(3) == 0;
        for (from, to) in [(one, other), (other, one)] {
            sim.network.change(from, to, |way| way.is_cut = true);
            self.undo_way(until, from, to);
        }
        if resets {
            sim.network.reset(one, other);
        }
    }

    fn begin_removal(&mut self, sim: &Simulation, host: usize, node: u64) {
        tell!(sim, "n{node} on h{host} is to be removed");
        self.removing = Some(Removal { host, node, knew: BTreeSet::new(), next_ms: sim.now_ms });
    }

    /// Has the operator remove the node that has lost data and does not serve. Returns false if there is none.
    pub fn remove_lost_node(&mut self, sim: &Simulation) -> bool {
        let is_ready = |host| sim.host(host).inspect(|handle| handle.status().ready) == Some(true);
        let Some((&host, &node)) = self.harmed.iter().find(|(host, _)| !is_ready(**host)) else { return false };
        self.begin_removal(sim, host, node);
        true
    }

    /// Takes from a disk what was acknowledged: once in a run, and never from the first host, whose disk founds a cluster.
    fn harm(&mut self, sim: &mut Simulation, kind: Kind, one: usize) -> bool {
        if one == 1 || !self.may_harm(sim) {
            return false;
        }
        let Some(node) = node_of(sim, one).filter(|node| is_one_of_three(sim, *node)) else { return false };
        if kind == Kind::Wipe {
            tell!(sim, "h{one} comes back with an empty disk: n{node} is lost");
            sim.crash(one, true, &self.draws);
            sim.host_mut(one).disk = Arc::default();
            self.wiped = Some((one, node));
        } else if kind == Kind::OldCopy {
            let Some(copy) = self.copies.remove(&one) else { return false };
            tell!(sim, "h{one} comes back with an older copy of its disk: n{node} is lost");
            sim.crash(one, true, &self.draws);
            sim.host_mut(one).disk = copy;
        } else {
            sim.crash(one, true, &self.draws);
            let files = if self.draws.below(3) == 0 { ["snap", "wal"] } else { ["wal", "snap"] };
            let rotten = files.iter().find_map(|prefix| sim.host(one).disk.rot(prefix, &self.draws));
            tell!(sim, "h{one} comes back with a rotten disk: {rotten:?}");
            if rotten.is_none() {
                sim.restart(one, sim.now_ms + self.downtime());
                return false;
            }
        }
        self.harmed.insert(one, node);
        sim.restart(one, sim.now_ms + self.draws.heavy(500, 3_000));
        true
    }
}

/// The node that a host is.
fn node_of(sim: &Simulation, number: usize) -> Option<u64> {
    sim.host(number).inspect(|handle| handle.report().node)
}

/// Returns true if most of each group that a node votes in are others, as all hosts know: after a removal two may be all there are for a while.
fn is_one_of_three(sim: &Simulation, node: u64) -> bool {
    let reports = sim.hosts.iter().filter_map(|host| host.inspect(|handle| handle.report()));
    let mut groups = reports.flat_map(|report| report.groups);
    groups.all(|group| !group.voters.contains(&node) || group.voters.len() >= 3)
}

/// Hosts that lead the meta group and some shard, as the hosts themselves say.
fn leaders(sim: &Simulation, draws: &Draws) -> Option<(usize, usize)> {
    let reports: Vec<_> =
        sim.hosts.iter().filter_map(|host| host.inspect(|handle| (host.number, handle.report()))).collect();
    let host_of = |node: u64| reports.iter().find(|(_, report)| report.node == node).map(|(host, _)| *host);
    let (_, report) = draws.pick(&reports)?;
    let meta = host_of(report.meta_leader?)?;
    let shards: Vec<usize> = report
        .groups
        .iter()
        .filter(|group| group.shard.is_some())
        .filter_map(|group| host_of(group.leader?))
        .filter(|host| *host != meta)
        .collect();
    Some((meta, draws.pick(&shards).copied()?))
}

/// Returns the largest number of shards that a running node knows of.
pub fn known_shards(sim: &Simulation) -> u16 {
    sim.hosts.iter().filter_map(|host| host.inspect(|handle| handle.roster().shards())).max().unwrap_or(0)
}

/// All groups of a cluster of so many shards.
pub fn groups(shards: u16) -> Vec<Group> {
    std::iter::once(Group::Meta)
        .chain((0..shards).map(|shard| Group::Shard(proffer_engine::keys::ShardId(shard))))
        .collect()
}
