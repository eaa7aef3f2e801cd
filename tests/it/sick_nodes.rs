//! Time limits in simulated clusters of 16 shards with a full disk, a lost volume or a node that leaves (docs/adr/0059).

use proffer_cluster::Timing;
use proffer_tests::operator::ask;
use proffer_tests::sim::host::{Reply, Slot};
use proffer_tests::sim::seed::Draws;
use proffer_tests::sim::simulation::Simulation;
use proffer_tests::sim::trace::Trace;
use serde_json::{Value, json};

const CUSTOMERS: u64 = 160;
/// Interval between the calls of the background load.
const CALL_MS: u64 = 20;

/// A cluster with one capped offer, so that every decision writes.
struct Shop {
    sim: Simulation,
    /// The hosts that the background load calls, in turn.
    called: Vec<usize>,
    /// The load's open calls, each with its start time.
    open: Vec<(u64, Slot)>,
    /// The load's finished calls, each with its duration.
    done: Vec<(u64, Reply)>,
}

impl Shop {
    /// Founds a cluster and waits until it has settled. Tests use different seeds, because the seed is part of the actors' global names.
    fn open(seed: u64, nodes: usize) -> Shop {
        let sim = Simulation::new(seed, Timing::Fast, Trace::default());
        let mut shop = Shop { sim, called: Vec::new(), open: Vec::new(), done: Vec::new() };
        for _ in 0..nodes {
            shop.sim.add(16);
        }
        shop.within(60_000, "all nodes serve", |shop| shop.sim.serving().len() == nodes);
        shop.settle(60_000);
        let caps = json!([{"scope": "global", "limit": 1_000_000, "enforcement": "strict"}]);
        let offer = json!({"name": "capped", "status": "active", "caps": caps});
        assert_eq!(shop.call(1, "POST", "/offers?wait=all", &offer).status, 201);
        shop.called = (1..=nodes).collect();
        shop.pass(500);
        shop
    }

    fn recommend(&self, host: usize, customer: u64) -> Slot {
        ask(&self.sim, host, "POST", "/recommend", &json!({"customerId": format!("c{customer}")}))
            .expect("the host serves")
    }

    fn pass(&mut self, ms: u64) {
        for _ in 0..ms {
            assert_eq!(self.sim.step(), [], "no node ends");
            let now = self.sim.now_ms;
            let turn = self.sim.now_ms / CALL_MS;
            if now.is_multiple_of(CALL_MS) && !self.called.is_empty() {
                self.open.push((now, self.recommend(self.called[turn as usize % self.called.len()], turn % CUSTOMERS)));
            }
            self.open.retain(|(since, slot)| take(slot).map(|reply| self.done.push((now - since, reply))).is_none());
        }
    }

    fn answer(&mut self, slot: &Slot) -> Reply {
        loop {
            match take(slot) {
                Some(reply) => return reply,
                None => self.pass(1),
            }
        }
    }

    fn call(&mut self, host: usize, method: &str, path: &str, body: &Value) -> Reply {
        let slot = ask(&self.sim, host, method, path, body).expect("the host serves");
        self.answer(&slot)
    }

    fn get(&mut self, host: usize, path: &str) -> Value {
        self.call(host, "GET", path, &Value::Null).body
    }

    #[track_caller]
    fn within(&mut self, ms: u64, what: &str, holds: impl Fn(&mut Shop) -> bool) {
        let until = self.sim.now_ms + ms;
        while !holds(self) {
            self.pass(50);
            assert!(self.sim.now_ms <= until, "not within {ms} ms: {what}: {}", self.get(1, "/cluster/shards"));
        }
    }

    /// Waits as `proffer cluster wait` does.
    #[track_caller]
    fn settle(&mut self, ms: u64) {
        self.within(ms, "settled", |shop| shop.get(1, "/cluster/shards")["pending"] == json!([]));
    }

    /// Asks for all customers at these hosts, and returns the answers that are not an offer.
    fn unserved(&mut self, hosts: &[usize]) -> Vec<Value> {
        let calls: Vec<_> =
            (0..CUSTOMERS).map(|customer| self.recommend(hosts[customer as usize % hosts.len()], customer)).collect();
        let replies = calls.iter().map(|slot| self.answer(slot).body);
        replies.filter(|body| body["decisions"][0].is_null()).collect()
    }

    fn node(&self, host: usize) -> u64 {
        self.sim.host(host).inspect(|handle| handle.node()).expect("the host serves")
    }

    fn reasons(&self, host: usize) -> Vec<String> {
        self.sim.host(host).inspect(|handle| handle.status().reasons).expect("the host serves")
    }

    /// Makes a host lead the catalog.
    fn lead_catalog(&mut self, host: usize) {
        let node = json!({"node": format!("n{}", self.node(host))});
        assert_eq!(self.call(1, "POST", "/cluster/shards/meta/transfer", &node).status, 200);
        self.settle(10_000);
        assert_eq!(self.get(1, "/cluster/status")["metaLeader"], node["node"]);
    }
}

fn take(slot: &Slot) -> Option<Reply> {
    slot.lock().expect("no holder panics").take()
}

fn listed(status: &Value, node: u64) -> &Value {
    let mut nodes = status["nodes"].as_array().into_iter().flatten();
    nodes.find(|listed| listed["node"] == format!("n{node}")).unwrap_or(&Value::Null)
}

#[test]
#[ignore = "slow: ops/test-long runs it"]
fn with_one_full_disk_of_three_all_customers_are_served_again_within_three_seconds() {
    for (seed, catalog_leader) in [(1, 3), (2, 1)] {
        let mut shop = Shop::open(seed, 3);
        shop.lead_catalog(catalog_leader);
        let sick = shop.node(3);
        assert!(listed(&shop.get(1, "/cluster/status"), sick)["leads"].as_u64() >= Some(5));
        shop.called = vec![1, 2];
        shop.sim.host(3).disk.fill(Some(0));
        let filled = shop.sim.now_ms;
        shop.pass(2_000);
        assert_eq!(shop.unserved(&[1, 2]), [Value::Null; 0]);
        assert_eq!(shop.call(2, "POST", "/channels", &json!({"name": "web"})).status, 201);
        assert!(shop.sim.now_ms - filled <= 3_000);

        shop.done.clear();
        for _ in 0..10 {
            shop.pass(500);
            let status = shop.get(1, "/cluster/status");
            let node = listed(&status, sick);
            assert_eq!(json!([status["redundancy"], node["canWrite"], node["leads"]]), json!(["none", false, 0]));
        }
        assert!(shop.done.iter().all(|(_, reply)| reply.status == 200));
        let shards = shop.get(1, "/cluster/shards");
        assert_eq!(shards["pending"][0], format!("n{sick} has a full disk"));
        assert_ne!(shards["shards"][0]["lag"][format!("n{sick}")], 0);

        shop.sim.host(3).disk.fill(None);
        shop.settle(10_000);
        let status = shop.get(1, "/cluster/status");
        assert!(status["redundancy"] == "one node" && listed(&status, sick)["leads"].as_u64() >= Some(5), "{status}");
        assert_eq!(shop.unserved(&[1, 2, 3]), [Value::Null; 0]);
    }
}

#[test]
#[ignore = "slow: ops/test-long runs it"]
fn a_node_that_returns_with_an_empty_volume_restores_redundancy_within_thirty_seconds() {
    for (seed, catalog_leader) in [(11, 3), (12, 1)] {
        let mut shop = Shop::open(seed, 3);
        shop.lead_catalog(catalog_leader);
        let dead = shop.node(3);
        let draws = Draws::new(seed, "test", 0);
        let replicas =
            |shop: &Shop| shop.sim.host(1).inspect(|handle| handle.roster().replicas_of(1).collect::<Vec<_>>());
        let before = replicas(&shop);
        shop.called = vec![1, 2];
        shop.sim.crash(3, false, &draws);
        shop.sim.host_mut(3).disk = Default::default();
        shop.sim.restart(3, shop.sim.now_ms + 100);
        shop.pass(100);
        shop.within(29_900, "replaced", |shop| {
            let status = shop.get(1, "/cluster/status");
            let is_ready_early = shop.sim.host(3).inspect(|handle| {
                let is_admitted = handle.roster().node(handle.node()).is_some();
                let has_dead_voter = handle.report().groups.iter().any(|group| group.voters.contains(&dead));
                handle.status().takes_traffic && (has_dead_voter || !is_admitted)
            });
            assert_ne!(is_ready_early, Some(true), "a rollout would stop the next node");
            status["redundancy"] == "one node" && listed(&status, dead).is_null()
        });
        assert_eq!(replicas(&shop), before, "no replica has left a live node");

        shop.called.clear();
        shop.sim.crash(2, false, &draws);
        shop.pass(3_000);
        assert_eq!(shop.unserved(&[1, 3]), [Value::Null; 0]);
    }
}

#[test]
#[ignore = "slow: ops/test-long runs it"]
fn no_call_waits_for_an_election_while_a_node_is_drained_and_removed_and_the_node_says_that_it_was_removed() {
    for seed in 21..24 {
        let mut shop = Shop::open(seed, 4);
        let leaving = shop.node(4);
        let timing = Timing::Fast;
        shop.done.clear();
        assert_eq!(shop.call(1, "POST", &format!("/cluster/nodes/n{leaving}/drain"), &Value::Null).status, 200);
        shop.settle(30_000);
        assert_eq!(listed(&shop.get(1, "/cluster/status"), leaving)["replicas"], 1, "only the catalog is left");
        shop.pass(1_000);
        let slowest = shop.done.iter().max_by_key(|(ms, _)| *ms).expect("calls were made");
        assert!(slowest.0 < timing.election_min_ms(), "seed {seed}: {slowest:?}");
        assert!(shop.done.iter().all(|(_, reply)| reply.status == 200));

        // Clients go on calling the removed node, as they do until a load balancer notices.
        assert_eq!(shop.call(1, "POST", &format!("/cluster/nodes/n{leaving}/remove"), &Value::Null).status, 200);
        shop.pass(100);
        assert!(shop.reasons(4)[0].contains("removed from the cluster"));
        shop.pass(5_000);
        let slowest = shop.done.iter().max_by_key(|(ms, _)| *ms).expect("calls were made");
        assert!(slowest.0 < 500, "seed {seed}: {slowest:?}");
        let reasons = shop.reasons(4);
        assert!(reasons.len() == 1 && reasons[0].starts_with("this node was removed"), "{reasons:?}");
        assert!(shop.get(4, "/cluster/status").to_string().contains("this node was removed"));
    }
}
