//! One run: a cluster is founded, clients come, things go wrong for a while, everything is mended, and then it has to work.

mod change_sets;
mod log_reader;
mod rest;
mod sale;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use proffer_chaos::checker;
use proffer_cluster::Timing;
use proffer_cluster::client::handle::Handle;
use proffer_cluster::requests::Examined;
use proffer_cluster::types::group::Group;
use proffer_engine::profile::store::access::StateReader;
use proffer_engine::time::Timestamp;
use serde_json::{Value, json};

pub use self::change_sets::CHANGE_SET_GOALS;
use self::log_reader::LogReader;
use crate::check::at_rest::AtRest;
use crate::check::claims::Claims;
use crate::check::{self, Invariant, Known, Seen, State};
use crate::operator::{Operator, ask};
use crate::sim::clock::BEGIN_MS;
use crate::sim::faults::{Faults, Kind, groups, known_shards};
use crate::sim::host::Reply;
use crate::sim::seed::Draws;
use crate::sim::simulation::Simulation;
use crate::sim::trace::Trace;
use crate::tell;
use crate::workload::visitors::{IDLE_SECONDS, VISITORS};
use crate::workload::{Tally, Workload};

/// Maximum time for founding a cluster.
const FOUNDED_MS_MAX: u64 = 60_000;
/// States are looked at so often, …
const EXAMINE_MS: u64 = 400;
/// … and so often while an exclusion is under way.
const EXAMINE_CLOSELY_MS: u64 = 20;
/// Interval between checks of the nodes' claims.
const CLAIMS_MS: u64 = 5;
/// Violations that are told.
const LISTED_MAX: usize = 8;

/// The clients of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scenario {
    /// Decisions, outcomes and small edits.
    Usual,
    /// A flash sale on three nodes.
    Sale,
    /// Large change sets on a small cluster.
    ChangeSets,
}

/// The parameters of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Plan {
    /// Everything is drawn from it.
    pub seed: u64,
    /// Milliseconds in which things go wrong.
    pub faults_ms: u64,
    /// Nodes at the beginning; `None`: drawn.
    pub nodes: Option<usize>,
    /// The clients.
    pub scenario: Scenario,
    /// One violation is enough: the run ends with it.
    pub ends_at_first: bool,
}

/// The result of a run.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// The seed of the run.
    pub seed: u64,
    /// All that could be seen, in one number.
    pub hash: u64,
    /// Number of events that the hash covers.
    pub events: u64,
    /// Nodes at the beginning.
    pub nodes: usize,
    /// Shards.
    pub shards: u16,
    /// Simulated milliseconds.
    pub simulated_ms: u64,
    /// Number of injected faults of each kind.
    pub struck: BTreeMap<Kind, u64>,
    /// The counts of client calls.
    pub tally: Tally,
    /// The coverage goals that this run reached, among those that a batch of runs must reach.
    pub sometimes: BTreeSet<&'static str>,
    /// The count of each event in [`CHANGE_SET_GOALS`].
    pub exercised: BTreeMap<&'static str, u64>,
    /// States that were looked at.
    pub looks: u64,
    /// The violations found.
    pub violations: Vec<String>,
}

/// The coverage goals that a batch must reach in at least one run. Otherwise it has not tested the critical cases.
pub const SOMETIMES: [&str; 19] = [
    "the catalog's leader changed while units were in flight",
    "a shard's leader changed under load",
    "the last unit was sold while things went wrong",
    "a call was answered elsewhere after an attempt was lost",
    "a repeated call was known",
    "an exclusion was acknowledged by another leader than it was sent to",
    "a period ended",
    "pacing lowered a score",
    "a refund returned a unit",
    "a visitor was evicted, and an opt-out was acknowledged",
    "another's snapshot took the place of a replica's state",
    "a node lost what it had acknowledged, and the others went on",
    "a node joined while things went wrong",
    "a node was removed for good",
    "a node with an empty disk replaced its predecessor",
    "a node with a full disk handed over a leadership",
    "the cluster was scaled under load",
    "a reservation moved to another shard",
    "a leader changed during a handover",
];

/// The same of a large batch: few runs come to it.
pub const SELDOM: &str =
    "an exclusion was acknowledged by another leader than it was sent to, with a node stopped meanwhile";

struct Examination {
    host: usize,
    start: u64,
    group: Group,
    slot: Arc<Mutex<Option<Option<Examined>>>>,
    asked_ms: u64,
}

/// An exclusion that is under way.
#[derive(Clone, Copy, Debug)]
struct Excluding {
    operation: usize,
    /// The host that led the catalog when the exclusion was requested.
    leader: usize,
    /// A node was stopped at some time since.
    with_a_pause: bool,
}

struct Run {
    sim: Simulation,
    workload: Workload,
    faults: Faults,
    invariants: Vec<Box<dyn Invariant>>,
    known: Known,
    report: Report,

    looks: Vec<Examination>,
    /// The usual interval between examinations.
    examine_ms: u64,
    next_examination_ms: u64,
    metas_turn: bool,
    operator: Operator,
    log_reader: LogReader,
    /// The states observed at the end of the run.
    at_rest: Option<AtRest>,
    claims: Claims,
    next_claims_ms: u64,
    draws: Draws,
    /// The leader and term of each group at the last observation.
    led: BTreeMap<Group, (usize, u64)>,
    were_in_flight: bool,
    excluding: Option<Excluding>,
    initial_hosts: usize,
    /// After so many violations it ends.
    listed_max: usize,
}

/// Runs a plan to its end.
pub fn run(plan: Plan, trace: Trace) -> Report {
    let draws = Draws::new(plan.seed, "run", 0);
    let drawn_nodes = [3, 3, 3, 3, 3, 3, 5, 4, 1, 2, 3, 7][usize::try_from(draws.below(12)).unwrap_or(0)];
    let nodes = plan.nodes.unwrap_or(match plan.scenario {
        Scenario::Usual => drawn_nodes,
        Scenario::Sale => 3,
        Scenario::ChangeSets => drawn_nodes.clamp(3, 4),
    });
    let shards = if draws.below(20) == 0 { 16 } else { u16::try_from(draws.between(1, 4)).unwrap_or(1) };
    let shards = if plan.scenario == Scenario::ChangeSets { 1 } else { shards };
    let timing = if draws.below(3) == 0 { Timing::Slow } else { Timing::Fast };
    let mut sim = Simulation::new(plan.seed, timing, trace.clone());
    for _ in 0..nodes {
        sim.add(shards);
    }
    let faults =
        if plan.scenario == Scenario::Sale { Faults::of_sale(plan.seed, nodes) } else { Faults::new(plan.seed, nodes) };
    tell!(sim, "{nodes} nodes, {shards} shards, {timing} elections; what may go wrong: {:?}", faults.kinds());
    let mut run = Run {
        sim,
        workload: Workload::new(plan.seed),
        faults,
        invariants: check::all(),
        known: Known::default(),
        report: Report { seed: plan.seed, nodes, shards, ..Report::default() },

        looks: Vec::new(),
        examine_ms: EXAMINE_MS,
        next_examination_ms: 0,
        metas_turn: false,
        operator: Operator::new(plan.seed),
        log_reader: LogReader::new(plan.seed),
        at_rest: None,
        claims: Claims::default(),
        next_claims_ms: 0,
        draws,
        led: BTreeMap::new(),
        were_in_flight: false,
        excluding: None,
        initial_hosts: nodes,
        listed_max: if plan.ends_at_first { 1 } else { LISTED_MAX },
    };
    if plan.scenario == Scenario::Sale {
        run.hold_sale(plan.faults_ms);
    } else if plan.scenario == Scenario::ChangeSets {
        run.write_change_sets(plan.faults_ms);
    } else if run.found() && run.go_wrong(plan.faults_ms) {
        run.come_to_rest();
        run.judge();
    }
    run.verdict(&trace)
}

impl Run {
    fn violated(&mut self, what: String) {
        tell!(self.sim, "VIOLATION: {what}");
        self.report.violations.push(what);
    }

    /// A millisecond passes.
    fn step(&mut self) {
        for (number, reason) in self.sim.step() {
            self.ended(number, &reason);
        }
        self.workload.rest(self.faults.clients_rest_until_ms);
        let now = self.sim.now_ms;
        self.workload.is_alarmed |= self.faults.excludes_at_ms.take_if(|at| *at <= now).is_some();
        self.workload.tick(&mut self.sim);
        for what in std::mem::take(&mut self.workload.violations) {
            self.violated(what);
        }
        self.operator.tick(&mut self.sim, &mut self.faults);
        if !self.workload.is_over {
            self.log_reader.tick(&self.sim);
        }
        self.hear_claims();
        self.examine_replicas();
    }

    /// A process has ended itself.
    fn ended(&mut self, number: usize, reason: &str) {
        let is_removed = self.faults.removing.as_ref().is_some_and(|removal| removal.host == number);
        if is_removed && !self.faults.doomed.contains(&number) {
            // It has heard that it is wanted no more.
            return;
        }
        let is_expected = self.faults.harmed.contains_key(&number) || self.faults.doomed.contains(&number);
        if !is_expected {
            self.violated(format!("h{number} ended itself: {reason}"));
            return;
        }
        let was_doomed = self.faults.doomed.remove(&number);
        if was_doomed {
            // A starting node evicts its files from the page cache. After a failed sync, it reads what a power cut leaves.
            self.sim.crash(number, true, &self.draws);
        }
        // One that ends for what its disk has lost would end again.
        if was_doomed || !self.faults.harmed.contains_key(&number) {
            self.sim.restart(number, self.sim.now_ms + 500);
        }
    }

    /// Sends to one host; steps until it is answered, elsewhere if need be, or the time is over.
    fn insist(&mut self, method: &str, path: &str, body: &Value, until_ms: u64) -> Option<Reply> {
        while self.sim.now_ms < until_ms {
            let Some(host) = self.draws.pick(&self.sim.serving()).copied() else {
                self.step();
                continue;
            };
            let slot = ask(&self.sim, host, method, path, body);
            let patience = self.sim.now_ms + 3_000;
            while self.sim.now_ms < patience.min(until_ms) {
                self.step();
                let reply = slot.as_ref().and_then(|slot| slot.lock().expect("no holder panics").take());
                match reply {
                    Some(reply) if reply.status < 300 => {
                        tell!(self.sim, "{method} {path}: {} {}", reply.status, reply.body);
                        return Some(reply);
                    }
                    Some(reply) if reply.status == 409 && method == "POST" => return Some(reply),
                    Some(reply) => {
                        tell!(self.sim, "{method} {path}: {} {}", reply.status, reply.body);
                        break;
                    }
                    None => {}
                }
            }
            for _ in 0..50 {
                self.step();
            }
        }
        None
    }

    /// Waits for the cluster to come up, without clients. Returns false if it does not.
    fn start(&mut self) -> bool {
        self.workload.is_over = true;
        while !self.is_whole() {
            self.step();
            if self.sim.now_ms > FOUNDED_MS_MAX {
                self.violated("the cluster was not founded within a minute".to_owned());
                return false;
            }
        }
        true
    }

    /// The cluster comes up, and the catalog is written.
    fn found(&mut self) -> bool {
        let until = FOUNDED_MS_MAX;
        if !self.start() {
            return false;
        }
        let quotas = json!({"visitors": VISITORS, "visitorIdleSeconds": IDLE_SECONDS});
        if self.insist("PUT", "/cluster/tenants/default/quotas?wait=all", &quotas, until).is_none() {
            self.violated("the quotas were not written within a minute".to_owned());
            return false;
        }
        for (kind, body, role) in self.workload.wanted() {
            let Some(reply) = self.insist("POST", &format!("/{kind}?wait=all"), &body, until) else {
                self.violated(format!("{kind} were not written within a minute"));
                return false;
            };
            if let (Some(role), Some(id)) = (role, reply.body["id"].as_str()) {
                let name = body["name"].as_str().unwrap_or_default().to_owned();
                self.workload.made(self.sim.now_ms, id.to_owned(), name, role);
            }
        }
        true
    }

    /// Returns true if every host that can serves, and has nothing to complain of.
    fn is_whole(&self) -> bool {
        let is_sound = |number| !self.faults.harmed.contains_key(number) && !self.faults.gone.contains(number);
        let mut sound = self.sim.hosts.iter().filter(|host| is_sound(&host.number));
        sound.all(|host| host.inspect(|handle| handle.status().ready).unwrap_or(false))
    }

    /// `false`: more than enough has been seen.
    fn go_wrong(&mut self, faults_ms: u64) -> bool {
        tell!(self.sim, "clients come");
        self.workload.is_over = false;
        let until = self.sim.now_ms + faults_ms;
        while self.sim.now_ms < until && !self.is_enough() {
            self.faults.tick(&mut self.sim);
            self.step();
            self.watch();
        }
        let hosts = self.sim.hosts.len();
        self.reach("a node joined while things went wrong", hosts > self.initial_hosts);
        self.reach("a node lost what it had acknowledged, and the others went on", !self.faults.harmed.is_empty());
        if self.listed_max == 1 && !self.is_enough() {
            // What clients have seen so far may say it already.
            self.judge();
        }
        self.faults.heal(&mut self.sim);
        !self.is_enough()
    }

    fn is_enough(&self) -> bool {
        self.report.violations.len() >= self.listed_max
    }

    /// Checks the claims that nodes make about themselves at this instant.
    fn hear_claims(&mut self) {
        if self.sim.now_ms < self.next_claims_ms {
            return;
        }
        self.next_claims_ms = self.sim.now_ms + CLAIMS_MS;
        let excluded = self.workload.excluded_at;
        for what in self.claims.hear(&self.sim, excluded) {
            self.violated(what);
        }
    }

    /// Looks at the states of all replicas: of the shards, and when all have answered, of the meta group.
    fn examine_replicas(&mut self) {
        let now = self.sim.now_ms;
        let looks = std::mem::take(&mut self.looks);
        for examination in looks {
            let examined = examination.slot.lock().expect("no holder panics").take();
            match examined {
                Some(Some(examined)) => self.hold(&examination, examined),
                Some(None) => {}
                None => {
                    let host = self.sim.host(examination.host);
                    if host.starts == examination.start && host.runs() && now < examination.asked_ms + 1_500 {
                        self.looks.push(examination);
                    }
                }
            }
        }
        if !self.looks.is_empty() || now < self.next_examination_ms {
            return;
        }
        self.metas_turn = !self.metas_turn;
        if !self.metas_turn {
            let is_close = self.workload.excludes().is_some();
            self.next_examination_ms = now + if is_close { EXAMINE_CLOSELY_MS } else { self.examine_ms };
        }
        let is_meta = self.metas_turn;
        let groups = groups(known_shards(&self.sim));
        for host in self.sim.hosts.iter().filter(|host| !host.is_paused(now)) {
            for group in groups.iter().copied().filter(|group| (*group == Group::Meta) == is_meta) {
                if let Some(slot) = host.ask(move |handle| async move { handle.examine(group).await }) {
                    self.looks.push(Examination { host: host.number, start: host.starts, group, slot, asked_ms: now });
                }
            }
        }
    }

    fn hold(&mut self, examination: &Examination, examined: Examined) {
        self.report.looks += 1;
        let at = Timestamp(BEGIN_MS + i64::try_from(self.sim.now_ms).unwrap_or(i64::MAX / 2));
        let seen =
            match Seen::read(&mut self.known, at, examination.host, examination.start, examination.group, examined) {
                Ok(seen) => seen,
                Err(error) => return self.violated(format!("{} on h{}: {error}", examination.group, examination.host)),
            };
        let mut wrong = Vec::new();
        for invariant in &mut self.invariants {
            if let Err(what) = invariant.check(&seen) {
                wrong.push(format!("{}: {what}", invariant.sentence()));
            }
        }
        for what in wrong {
            if self.report.violations.len() < LISTED_MAX {
                self.violated(what);
            }
        }
        if let Some(at_rest) = &mut self.at_rest {
            at_rest.see(&seen);
        }
        self.cover(&seen);
    }

    /// Records the coverage goals that a state reaches.
    fn cover(&mut self, seen: &Seen) {
        self.reach("another's snapshot took the place of a replica's state", seen.installs > 0);
        if let Some(term) = seen.leads_in_term {
            let before = self.led.insert(seen.group, (seen.host, term)).unwrap_or((seen.host, term));
            if before.0 != seen.host {
                tell!(self.sim, "{} is led by h{} in term {term}", seen.group, seen.host);
                let is_meta = seen.group == Group::Meta;
                let in_flight = self.were_in_flight;
                let over = self.workload.is_over;
                self.reach("the catalog's leader changed while units were in flight", is_meta && in_flight);
                let is_full = self.sim.host(before.0).inspect(|handle| {
                    handle.report().nodes.iter().any(|node| node.node == handle.node() && !node.can_write)
                });
                self.reach("a node with a full disk handed over a leadership", is_full == Some(true));
                self.reach("a shard's leader changed under load", !is_meta && !over);
                let is_handing_over =
                    |handle: &Handle| handle.roster().scaled().is_some_and(|map| map.handover().is_some());
                self.reach(
                    "a leader changed during a handover",
                    self.sim.host(seen.host).inspect(is_handing_over) == Some(true),
                );
            }
        }
        if let State::Shard(state) = &*seen.state
            && state.share().epoch > 0
        {
            self.reach("the cluster was scaled under load", !self.workload.is_over);
            // Only a shard that has borrowed units, or refunded another's order, has spent fewer than none.
            let has_borrowed = state.accounts().any(|(_, account)| account.spent() < 0 && account.reserved() > 0);
            self.reach("a reservation moved to another shard", has_borrowed);
        }
        if let State::Meta(state) = &*seen.state {
            let accounts: Vec<_> = state.ledger().accounts().collect();
            self.were_in_flight = accounts.iter().any(|(_, account)| {
                let granted =
                    |shard| account.totals().find(|(of, _)| *of == shard).map_or(0, |(_, totals)| totals.granted);
                account.reports().any(|(shard, report)| report.granted_seen < granted(shard))
            });
            self.reach("a period ended", accounts.iter().any(|(id, _)| id.ordinal > 0));
            let over = self.workload.is_over;
            let is_sold = accounts.iter().any(|(_, account)| account.is_used_up() && account.limit() > 0);
            self.reach("the last unit was sold while things went wrong", is_sold && !over);
        }
    }

    fn reach(&mut self, what: &'static str, is_reached: bool) {
        if is_reached {
            self.report.sometimes.insert(what);
        }
    }

    /// Records the coverage goals that client activity reaches.
    fn watch(&mut self) {
        let tally = self.workload.tally;
        self.reach("a call was answered elsewhere after an attempt was lost", tally.answered_after_doubt > 0);
        self.reach("a repeated call was known", tally.duplicates > 0);
        self.reach("pacing lowered a score", tally.paced > 0);
        self.reach("a refund returned a unit", tally.returned > 0);
        let leader = self.led.get(&Group::Meta).map_or(0, |(host, _)| *host);
        let is_paused = self.sim.hosts.iter().any(|host| host.is_paused(self.sim.now_ms));
        match (self.excluding, self.workload.excludes()) {
            (None, Some(operation)) => {
                self.excluding = Some(Excluding { operation, leader, with_a_pause: is_paused });
            }
            (Some(excluding), _) if self.workload.history[excluding.operation].answered().is_some() => {
                self.excluding = None;
                let is_another = excluding.leader != leader;
                self.reach("an exclusion was acknowledged by another leader than it was sent to", is_another);
                self.reach(SELDOM, is_another && excluding.with_a_pause);
            }
            (Some(excluding), now) if now != Some(excluding.operation) => self.excluding = None,
            (Some(excluding), _) => {
                self.excluding = Some(Excluding { with_a_pause: excluding.with_a_pause || is_paused, ..excluding });
            }
            (None, None) => {}
        }
    }

    /// Holds what clients saw against what is promised.
    fn judge(&mut self) {
        for verdict in checker::check(&self.workload.history) {
            for violation in &verdict.told {
                let what = format!("{}: {} (operations {:?})", verdict.invariant, violation.what, violation.operations);
                self.violated(what);
            }
            if let Some(why) = verdict.undecided {
                tell!(self.sim, "undecided: {}: {why}", verdict.invariant);
            }
        }
    }

    fn verdict(mut self, trace: &Trace) -> Report {
        self.report.struck = self.faults.struck.clone();
        self.report.tally = self.workload.tally;
        self.report.simulated_ms = self.sim.now_ms;
        self.report.hash = trace.hash();
        self.report.events = trace.events();
        self.report
    }
}
