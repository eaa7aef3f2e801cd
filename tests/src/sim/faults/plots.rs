//! Multi-step faults, where each step happens at a specific moment.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::{Arc, Mutex};

use super::{Faults, Kind, Way, leaders};
use crate::sim::simulation::Simulation;
use crate::tell;

/// Within this all nodes have heard how far each had come, and keep it.
const NOTICE_MS: u64 = 4_000;

/// Time after the last call by which reservations have expired and shards have stopped writing.
const QUIET_MS: u64 = 4_000;

/// A process that is killed again and again runs for so long in between, at least and at most: connections to it are taken for sound.
const KILLED_AGAIN_MS: (u64, u64) = (1_050, 1_500);

/// Maximum time to wait for a node to shut down on request, before it is killed.
const ENDED_MS_MAX: u64 = 20_000;

/// Hosts, and what is still to happen to them.
#[derive(Clone, Debug)]
pub(super) enum Plot {
    /// One loses its power as soon as it has written something that is not synced.
    Unsynced { one: usize, until_ms: u64 },
    /// One loses its power so many milliseconds after a sync has failed there.
    SyncFailed { one: usize, more_ms: u64, until_ms: u64 },
    /// One has been told to end, in this of its starts; what is put there says that it has.
    Restart { one: usize, start: u64, has_ended: Arc<Mutex<Option<()>>>, until_ms: u64 },
    /// One is behind, one forgets, and one knows everything: as soon as who forgot runs again, the other two change places.
    Amnesia { behind: usize, forgets: usize, knows: usize, at_ms: u64 },
    /// One comes back with an older copy of its disk.
    OldCopy { one: usize, at_ms: u64 },
    /// One is slow to hear, and then hears nothing.
    Fading { one: usize, at_ms: u64 },
    /// Two are cut off from each other, and between the first and who hears both all is late; …
    Parted { trio: Trio, at_ms: u64 },
    /// … now and then that one is killed and is back at once; so many times more.
    Bystander { trio: Trio, at_ms: u64, more: u64 },
}

/// A leader, another, and who hears both.
#[derive(Clone, Copy, Debug)]
pub(super) struct Trio {
    leads: usize,
    other: usize,
    bystander: usize,
}

impl Faults {
    /// Another millisecond of everything that takes several steps.
    pub(super) fn go_on(&mut self, sim: &mut Simulation) {
        for plot in std::mem::take(&mut self.plots) {
            if let Some(plot) = self.go_on_with(sim, plot) {
                self.plots.push(plot);
            }
        }
    }

    /// Advances a multi-step fault by this millisecond, and returns its remaining steps.
    fn go_on_with(&mut self, sim: &mut Simulation, plot: Plot) -> Option<Plot> {
        let now = sim.now_ms;
        match plot {
            Plot::Unsynced { until_ms, .. } | Plot::SyncFailed { until_ms, .. } if now >= until_ms => None,
            Plot::Unsynced { one, .. } if sim.host(one).runs() && sim.host(one).disk.has_unsynced() => {
                self.cut_power(sim, one);
                None
            }
            Plot::SyncFailed { one, more_ms, until_ms } if sim.host(one).runs() && sim.host(one).disk.has_lied() => {
                if more_ms > 0 {
                    return Some(Plot::SyncFailed { one, more_ms: more_ms - 1, until_ms });
                }
                self.cut_power(sim, one);
                None
            }
            Plot::Restart { one, start, .. } if !sim.host(one).runs() || sim.host(one).starts != start => None,
            Plot::Restart { one, ref has_ended, until_ms, .. }
                if now >= until_ms || has_ended.lock().expect("no holder panics").is_some() =>
            {
                self.start_again(sim, one);
                None
            }
            Plot::Amnesia { forgets, at_ms, .. } if now == at_ms => self.harm(sim, Kind::Rot, forgets).then_some(plot),
            Plot::Amnesia { behind, forgets, knows, at_ms } if now > at_ms && sim.host(forgets).runs() => {
                let until = now + self.draws.between(2_000, 9_000);
                for (from, to) in [(behind, forgets), (forgets, behind)] {
                    sim.network.change(from, to, |way| *way = Way::FINE);
                }
                tell!(sim, "h{behind} and h{forgets} hear each other, and h{knows} neither");
                [behind, forgets].into_iter().for_each(|other| self.cut(sim, knows, other, until));
                None
            }
            Plot::OldCopy { one, at_ms } if now >= at_ms => {
                self.harm(sim, Kind::OldCopy, one);
                None
            }
            Plot::Fading { one, at_ms } if now >= at_ms => {
                tell!(sim, "h{one} is cut off from all others");
                let until = now + self.draws.between(2_500, 7_000);
                let others = (1..=sim.hosts.len()).filter(|other| *other != one);
                others.for_each(|other| self.cut(sim, one, other, until));
                None
            }
            Plot::Parted { trio, at_ms } if now >= at_ms => {
                let Trio { leads, other, bystander } = trio;
                tell!(sim, "h{leads} and h{other} are cut off from each other; h{bystander} hears both");
                let more = self.draws.between(2, 8);
                let until = now + (more + 2) * KILLED_AGAIN_MS.1;
                self.cut(sim, leads, other, until);
                // The leader is the last to hear that another was elected.
                for (from, to, delay) in
                    [(leads, bystander, self.draws.between(1, 30)), (bystander, leads, self.draws.between(15, 80))]
                {
                    sim.network.change(from, to, |way| (way.delay_ms, way.delay_ms_max) = (delay, delay));
                    self.undo_way(until, from, to);
                }
                // Until who is cut off from the first does not count on it any more.
                Some(Plot::Bystander { trio, at_ms: now + 2 * KILLED_AGAIN_MS.0, more })
            }
            Plot::Bystander { trio, at_ms, more } if now >= at_ms => {
                let bystander = trio.bystander;
                if sim.host(bystander).runs() {
                    tell!(sim, "h{bystander} is killed and back at once");
                    sim.crash(bystander, false, &self.draws);
                    sim.restart(bystander, now + self.draws.between(2, 20));
                }
                let at_ms = now + self.draws.between(KILLED_AGAIN_MS.0, KILLED_AGAIN_MS.1);
                (more > 0).then(|| Plot::Bystander { trio, at_ms, more: more - 1 })
            }
            Plot::Unsynced { .. }
            | Plot::Restart { .. }
            | Plot::SyncFailed { .. }
            | Plot::Amnesia { .. }
            | Plot::OldCopy { .. }
            | Plot::Fading { .. }
            | Plot::Parted { .. }
            | Plot::Bystander { .. } => Some(plot),
        }
    }

    /// A node hands over what it leads, keeps snapshots and closes its log, as it does when it is told to end.
    pub(super) fn begin_restart(&mut self, sim: &mut Simulation, one: usize) -> bool {
        let host = sim.host(one);
        let ends = |handle: proffer_cluster::Handle| async move {
            handle.step_down().await;
            handle.shutdown().await;
        };
        let Some(has_ended) = host.ask(ends) else { return false };
        tell!(sim, "h{one} is told to end");
        let until_ms = sim.now_ms + ENDED_MS_MAX;
        self.plots.push(Plot::Restart { one, start: host.starts, has_ended, until_ms });
        true
    }

    /// Nodes that are ending have had time enough.
    pub(super) fn end_restarts(&mut self, sim: &mut Simulation) {
        let is_restart = |plot: &mut Plot| matches!(plot, Plot::Restart { .. });
        let restarts: Vec<Plot> = self.plots.extract_if(.., is_restart).collect();
        for plot in restarts {
            if let Plot::Restart { one, start, .. } = plot
                && sim.host(one).runs()
                && sim.host(one).starts == start
            {
                self.start_again(sim, one);
            }
        }
    }

    fn start_again(&mut self, sim: &mut Simulation, one: usize) {
        tell!(sim, "h{one} has ended");
        sim.crash(one, false, &self.draws);
        sim.restart(one, sim.now_ms + self.downtime());
    }

    /// Cuts off the first of three hosts that hold a group's replicas from the other two. For nodes that have no other groups, these hosts are all
    /// that is left of the cluster.
    pub(super) fn begin_amnesia(&mut self, sim: &mut Simulation) -> bool {
        let Some(mut three) = self.three_of_a_group(sim) else { return false };
        self.draws.shuffle(&mut three);
        let [behind, forgets, knows] = three;
        if forgets == 1 || !self.may_harm(sim) {
            return false;
        }
        tell!(sim, "h{behind} is cut off from h{forgets} and h{knows}");
        let until = self.later(sim);
        [forgets, knows].into_iter().for_each(|other| self.cut(sim, behind, other, until));
        let at_ms = sim.now_ms + self.draws.between(300, 1_500);
        self.plots.push(Plot::Amnesia { behind, forgets, knows, at_ms });
        true
    }

    /// The hosts of some shard that has just three voters.
    fn three_of_a_group(&self, sim: &Simulation) -> Option<[usize; 3]> {
        let reports: Vec<_> =
            sim.hosts.iter().filter_map(|host| host.inspect(|handle| (host.number, handle.report()))).collect();
        let hosts: BTreeMap<u64, usize> = reports.iter().map(|(host, report)| (report.node, *host)).collect();
        let (_, report) = self.draws.pick(&reports)?;
        let threes: Vec<[usize; 3]> = report
            .groups
            .iter()
            .filter(|group| group.shard.is_some())
            .filter_map(|group| {
                let voters: Option<Vec<usize>> = group.voters.iter().map(|node| hosts.get(node).copied()).collect();
                <[usize; 3]>::try_from(voters?).ok()
            })
            .collect();
        self.draws.pick(&threes).copied()
    }

    /// A disk is copied; another time everything else is mended for a while, in which the disk is put back to that copy. While others cannot say how
    /// far its node had come, nobody can tell an older copy from a disk that is merely behind: where an operator puts one back, nothing else goes
    /// wrong (docs/operations/storage.md).
    pub(super) fn begin_old_copy(&mut self, sim: &mut Simulation, one: usize) -> bool {
        if let Entry::Vacant(place) = self.copies.entry(one) {
            place.insert(Arc::new(sim.host(one).disk.copy()));
            return false;
        }
        if one == 1 || !self.may_harm(sim) {
            return false;
        }
        tell!(sim, "an operator is about to put back h{one}'s disk");
        self.mend(sim);
        self.plots.clear();
        self.plots.push(Plot::OldCopy { one, at_ms: sim.now_ms + NOTICE_MS });
        self.next_ms = sim.now_ms + 2 * NOTICE_MS;
        true
    }

    /// Everything that comes to a host, or from it, is late; soon nothing does. Not the catalog's leader, if there is another: it is who the others
    /// are late to hear.
    pub(super) fn begin_fading(&mut self, sim: &mut Simulation, running: &[usize]) -> bool {
        let leads = leaders(sim, &self.draws).map(|(meta, _)| meta);
        let others: Vec<usize> = running.iter().copied().filter(|one| Some(*one) != leads).collect();
        let Some(one) = self.draws.pick(&others).copied() else { return false };
        tell!(sim, "all links of h{one} become slow");
        let delay = self.draws.between(150, 295);
        let at_ms = sim.now_ms + self.draws.between(300, 1_500);
        for other in (1..=sim.hosts.len()).filter(|other| *other != one) {
            for (from, to) in [(one, other), (other, one)] {
                sim.network.change(from, to, |way| (way.delay_ms, way.delay_ms_max) = (delay, delay));
                self.undo_way(at_ms, from, to);
            }
        }
        self.plots.push(Plot::Fading { one, at_ms });
        true
    }

    /// A leader and another do not hear each other now and then; who hears both is killed then.
    pub(super) fn begin_bystander(&mut self, sim: &mut Simulation, running: &[usize]) -> bool {
        // Two of these at once leave nobody in the lead.
        if self.plots.iter().any(|plot| matches!(plot, Plot::Parted { .. } | Plot::Bystander { .. })) {
            return false;
        }
        let leads = leaders(sim, &self.draws).map(|(meta, shard)| if self.draws.below(2) == 0 { meta } else { shard });
        let Some(leads) = leads.or_else(|| self.draws.pick(running).copied()) else { return false };
        let mut others: Vec<usize> = running.iter().copied().filter(|other| *other != leads).collect();
        self.draws.shuffle(&mut others);
        let &[other, bystander, ..] = others.as_slice() else { return false };
        let mut at_ms = sim.now_ms;
        if self.draws.below(4) > 0 {
            // Who is cut off while nothing is written misses nothing, and may lead.
            at_ms += QUIET_MS;
            self.clients_rest_until_ms = at_ms + 12 * KILLED_AGAIN_MS.1;
        }
        self.plots.push(Plot::Parted { trio: Trio { leads, other, bystander }, at_ms });
        true
    }

    fn cut_power(&mut self, sim: &mut Simulation, one: usize) {
        tell!(sim, "h{one} loses its power, just now");
        sim.crash(one, true, &self.draws);
        sim.restart(one, sim.now_ms + self.downtime());
    }
}
