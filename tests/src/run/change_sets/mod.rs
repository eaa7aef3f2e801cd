//! Large change sets in place of the usual clients. An author makes one call at a time. While the author waits, faults
//! strike, and other clients read the catalog and exclude offers. `check::generations` checks what they see.

mod author;

use std::task::Poll;

use axum::http::HeaderValue;
use serde_json::{Value, json};

use self::author::{TASKS, catalog};
use super::{EXAMINE_MS, FOUNDED_MS_MAX, Run};
use crate::check::generations::{Floor, Generations, OFFERS, Read, View, offer_id};
use crate::operator::request;
use crate::sim::host::{KEY, Reply, Slot};
use crate::sim::seed::Draws;
use crate::tell;
use crate::workload::header;

/// After this time without an answer, a call's outcome is unknown. The node may still be working on it.
const PATIENCE_MS: u64 = 3_000;
/// The same after the faults. It outlasts an abandoned transaction, which expires after 15 s.
const HEALED_PATIENCE_MS: u64 = 20_000;
/// Time limit for each of the checks after the faults.
const RECOVERY_MS_MAX: u64 = 45_000;
/// Interval between the routine comparisons of replicas, which are costly with a large catalog.
const EXAMINE_RARELY_MS: u64 = 4_000;

/// The events that a batch of runs must count at least once.
pub const CHANGE_SET_GOALS: [&str; 15] = [
    "imports published",
    "sets published",
    "sets approved",
    "sets reverted",
    "schedules published",
    "schedules suspended",
    "invalid sets refused",
    "outdated sets refused",
    "unapproved sets refused",
    "publications with an unknown outcome",
    "catalog leaders killed during a publication",
    "other nodes killed during their publication",
    "exclusions acknowledged",
    "decisions checked",
    "lists checked",
];

/// A request that waits for its answer.
struct Call {
    route: String,
    host: usize,
    start: u64,
    slot: Slot,
    until_ms: u64,
}

/// The clients of a run with change sets.
struct Clients<'a> {
    run: &'a mut Run,
    draws: Draws,
    checker: Generations,
    heal_ms: u64,

    /// The approver's key, if the tenant requires approval.
    approver: Option<String>,
    /// The newest generation that the author has used.
    generation: u64,
    /// The newest revision that the author has seen.
    revision: u64,
    /// The id and the publication's number of each acknowledged schedule whose end is not known yet.
    schedules: Vec<(String, usize)>,
    /// Duration of the fastest publication so far.
    publication_ms: u64,

    /// The floor of the first generation. Reads with this floor reach nodes that lag.
    first_floor: Floor,
    next_read_ms: u64,
    reads: Vec<(Call, Read)>,
    exclusions: Vec<(Call, String)>,
}

impl Run {
    /// Writes change sets under `faults_ms` of faults, and then checks that the cluster recovers.
    pub(super) fn write_change_sets(&mut self, faults_ms: u64) {
        self.examine_ms = EXAMINE_RARELY_MS;
        if !self.start() {
            return;
        }

        let Some(mut clients) = Clients::set_up(self, faults_ms) else {
            return self.violated("the first generation was not set up within a minute".to_owned());
        };
        while !clients.is_healed() && !clients.run.is_enough() {
            let task = *clients.draws.pick(&TASKS).expect("there are tasks");
            tell!(clients.run.sim, "the author's next task: {task:?}");
            clients.perform(task);
            clients.wait(clients.draws.between(400, 1_400));
            if !clients.schedules.is_empty() {
                clients.check_schedules();
            }
        }

        clients.insist("not all nodes serve", |clients| clients.run.is_whole().then_some(()));
        clients.insist("a set is still scheduled", |clients| clients.check_schedules());
        clients.insist("no import succeeds", |clients| clients.import().map(drop));
        clients.insist("the catalog cannot be read", |clients| clients.read_all());

        self.examine_ms = EXAMINE_MS;
        self.compare_all();
    }
}

impl<'a> Clients<'a> {
    /// Imports generation 0. Even seeds then require approval.
    fn set_up(run: &'a mut Run, faults_ms: u64) -> Option<Self> {
        run.insist("POST", "/channels?wait=all", &json!({"name": "web"}), FOUNDED_MS_MAX)?;
        let sent_ms = run.sim.now_ms;
        let mut reply = run.insist("POST", "/import?wait=all", &catalog(0), FOUNDED_MS_MAX)?;
        let publication_ms = run.sim.now_ms - sent_ms;

        let mut approver = None;
        if run.report.seed.is_multiple_of(2) {
            let key = json!({"name": "approver", "roles": ["approver"]});
            let created = run.insist("POST", "/api-keys", &key, FOUNDED_MS_MAX)?;
            approver = Some(created.body["key"].as_str()?.to_owned());
            reply = run.insist("PUT", "/settings?wait=all", &json!({"requireApproval": true}), FOUNDED_MS_MAX)?;
        }

        let revision = revision_of(&reply)?;
        let mut checker = Generations::default();
        let first = checker.begin([0].into(), 0);
        checker.acknowledge(first, revision, 0);

        Some(Clients {
            draws: Draws::new(run.report.seed, "change sets", 0),
            heal_ms: run.sim.now_ms + faults_ms,
            first_floor: checker.floor,
            run,
            checker,
            approver,
            generation: 0,
            revision,
            schedules: Vec::new(),
            publication_ms,
            next_read_ms: 0,
            reads: Vec::new(),
            exclusions: Vec::new(),
        })
    }

    fn now_ms(&self) -> u64 {
        self.run.sim.now_ms
    }

    fn is_healed(&self) -> bool {
        self.now_ms() > self.heal_ms
    }

    fn count(&mut self, event: &'static str) {
        assert!(CHANGE_SET_GOALS.contains(&event), "{event:?} is missing from CHANGE_SET_GOALS");
        *self.run.report.exercised.entry(event).or_default() += 1;
    }

    /// Repeats `attempt` until it succeeds, and reports `failure` if that takes too long.
    fn insist(&mut self, failure: &str, attempt: fn(&mut Self) -> Option<()>) {
        let until_ms = self.now_ms() + RECOVERY_MS_MAX;
        while !self.run.is_enough() && attempt(self).is_none() {
            if self.now_ms() > until_ms {
                return self.run.violated(format!("{failure} after {} s without faults", RECOVERY_MS_MAX / 1_000));
            }
            self.wait(1_000);
        }
    }

    fn wait(&mut self, duration_ms: u64) {
        for _ in 0..duration_ms {
            self.step();
        }
    }

    /// Lets a millisecond pass for the faults, the cluster and all clients except the author.
    fn step(&mut self) {
        if self.now_ms() == self.heal_ms {
            self.run.faults.heal(&mut self.run.sim);
        } else if !self.is_healed() {
            self.run.faults.tick(&mut self.run.sim);
        }
        self.run.step();
        self.collect_answers();

        if std::mem::take(&mut self.run.workload.is_alarmed) {
            self.exclude();
        }
        if self.now_ms() >= self.next_read_ms {
            self.next_read_ms = self.now_ms() + self.draws.between(100, 900);
            self.read_any();
        }
    }

    fn collect_answers(&mut self) {
        for (call, read) in std::mem::take(&mut self.reads) {
            match self.poll(&call) {
                Poll::Pending => self.reads.push((call, read)),
                Poll::Ready(Some(reply)) if is_success(&reply) => self.check_read(&call, &read, &reply),
                Poll::Ready(_) => {}
            }
        }

        for (call, offer) in std::mem::take(&mut self.exclusions) {
            match self.poll(&call) {
                Poll::Pending => self.exclusions.push((call, offer)),
                Poll::Ready(Some(reply)) if is_success(&reply) => {
                    self.checker.excluded.insert(offer);
                    self.count("exclusions acknowledged");
                    self.read_any();
                }
                Poll::Ready(_) => {}
            }
        }
    }

    /// Sends a request to a random node, which must have reached `revision`. Returns `None` if no node serves.
    fn send(&self, key: &str, revision: u64, method: &str, path: &str, body: &Value) -> Option<Call> {
        let sim = &self.run.sim;
        let mut hosts = sim.serving();
        if self.is_healed() {
            hosts.retain(|host| sim.host(*host).inspect(|handle| handle.status().ready) == Some(true));
        }
        let host = *self.draws.pick(&hosts)?;

        let mut request = request(key, method, path, body);
        request.headers_mut().insert("x-min-catalog-revision", HeaderValue::from(revision));
        let slot = sim.host(host).call(request)?;
        let route = format!("{method} {path}");
        tell!(sim, "-> h{host}: {route}, at revision {revision} or later");

        let until_ms = sim.now_ms + if self.is_healed() { HEALED_PATIENCE_MS } else { PATIENCE_MS };
        Some(Call { route, host, start: sim.host(host).starts, slot, until_ms })
    }

    /// Looks for the end of a call: a success, a refusal, or `None` if the outcome is unknown.
    fn poll(&mut self, call: &Call) -> Poll<Option<Reply>> {
        let reply = call.slot.lock().expect("no holder panics").take();
        let host = self.run.sim.host(call.host);
        if reply.is_none() && host.runs() && host.starts == call.start && self.now_ms() < call.until_ms {
            return Poll::Pending;
        }

        let summary = reply.as_ref().map(|reply| (reply.status, reply.body["detail"].as_str().unwrap_or_default()));
        tell!(self.run.sim, "<- h{}: {}: {summary:?}", call.host, call.route);

        let reply = reply.filter(|reply| reply.status < 500);
        let tally = &mut self.run.workload.tally;
        match &reply {
            Some(reply) if is_success(reply) => tally.ok += 1,
            Some(_) => tally.failed += 1,
            None => tally.unknown += 1,
        }
        Poll::Ready(reply)
    }

    /// Waits for the end of one of the author's calls. If the call still runs at `disturb_ms`, it is disturbed.
    fn finish(&mut self, call: &Call, disturb_ms: Option<u64>) -> Option<Reply> {
        loop {
            self.step();
            if let Poll::Ready(reply) = self.poll(call) {
                self.revision = self.revision.max(reply.as_ref().and_then(revision_of).unwrap_or(0));
                return reply;
            }
            if disturb_ms == Some(self.now_ms()) && !self.is_healed() {
                self.disturb(call.host);
            }
        }
    }

    /// Acts in the middle of a publication at the host `caller`. Random faults and reads would rarely hit that moment.
    fn disturb(&mut self, caller: usize) {
        self.read_any();
        if self.draws.below(2) == 0 {
            self.exclude();
        }

        let leads = |host: &usize| {
            self.run.sim.host(*host).inspect(|handle| handle.report().meta_leader == Some(handle.node())) == Some(true)
        };
        let leader = self.run.sim.serving().into_iter().find(leads);
        let victim = match self.draws.below(16) {
            0..=3 => leader,
            4 => Some(caller),
            5..=9 => {
                // An examination encodes and decodes the state, as a snapshot does.
                self.run.next_examination_ms = 0;
                None
            }
            _ => None,
        };

        if victim.is_some_and(|host| self.run.faults.kill(&mut self.run.sim, host)) {
            self.count(if victim == leader {
                "catalog leaders killed during a publication"
            } else {
                "other nodes killed during their publication"
            });
        }
    }

    /// Excludes another offer. Half of the offers always stay in service.
    fn exclude(&mut self) {
        let offer = offer_id(self.checker.maybe_excluded.len() % (OFFERS / 2));
        let path = format!("/offers/{offer}");
        if let Some(call) = self.send(KEY, self.first_floor.revision, "PUT", &path, &json!({"emergencyExcluded": true}))
        {
            self.checker.maybe_excluded.insert(offer.clone());
            self.exclusions.push((call, offer));
        }
    }

    fn send_read(&self, view: View, floor: Floor) -> Option<(Call, Read)> {
        let call = match view {
            View::Decision => {
                let body = json!({"customerId": format!("c{}", self.now_ms()), "channel": "web", "limit": OFFERS});
                self.send(KEY, floor.revision, "POST", "/recommend", &body)?
            }
            View::Offers => self.send(KEY, floor.revision, "GET", "/offers?limit=1000", &Value::Null)?,
            View::Creatives => self.send(KEY, floor.revision, "GET", "/creatives?limit=1000", &Value::Null)?,
        };
        Some((call, Read { view, floor, excluded: self.checker.excluded.clone() }))
    }

    /// Starts a random read.
    fn read_any(&mut self) {
        let view = match self.draws.below(8) {
            0 => View::Offers,
            1 => View::Creatives,
            _ => View::Decision,
        };
        let floor = if self.draws.below(4) == 0 { self.first_floor } else { self.checker.floor };

        let read = self.send_read(view, floor);
        self.reads.extend(read);
    }

    /// Reads and checks every view. Returns `None` if a read fails.
    fn read_all(&mut self) -> Option<()> {
        for view in [View::Decision, View::Offers, View::Creatives] {
            let (call, read) = self.send_read(view, self.checker.floor)?;
            let reply = self.finish(&call, None).filter(is_success)?;
            self.check_read(&call, &read, &reply);
        }
        Some(())
    }

    fn check_read(&mut self, call: &Call, read: &Read, reply: &Reply) {
        self.count(if read.view == View::Decision { "decisions checked" } else { "lists checked" });
        match self.checker.check(read, &reply.body, self.run.sim.now_ms) {
            Ok(generation) => tell!(self.run.sim, "h{} shows generation {generation}", call.host),
            Err(violation) => self.run.violated(format!("{} on h{}: {violation}", call.route, call.host)),
        }
    }
}

fn is_success(reply: &Reply) -> bool {
    reply.status < 300
}

fn revision_of(reply: &Reply) -> Option<u64> {
    header(reply, "x-catalog-revision")
}
