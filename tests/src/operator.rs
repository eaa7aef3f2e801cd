//! The operator of a simulated cluster: does what was drawn for one to do, and sees a removal through.

use axum::body::Body;
use axum::http::Request;
use proffer_cluster::catalog::roster::NodeStanding;
use serde_json::{Value, json};

use crate::sim::faults::Faults;
use crate::sim::host::{Host, KEY, Slot};
use crate::sim::seed::Draws;
use crate::sim::simulation::Simulation;
use crate::tell;

/// A removal is looked after so often.
const REMOVAL_MS: u64 = 400;

/// The operator of a simulated cluster. It carries out randomly drawn tasks and completes node removals.
pub struct Operator {
    draws: Draws,
    calls: Vec<(Slot, usize)>,
}

impl Operator {
    /// One who has done nothing yet.
    pub fn new(seed: u64) -> Self {
        Operator { draws: Draws::new(seed, "operator", 0), calls: Vec::new() }
    }

    /// A millisecond passes for the operator.
    pub fn tick(&mut self, sim: &mut Simulation, faults: &mut Faults) {
        self.see_to_removal(sim, faults);
        self.give_orders(sim, faults);
    }

    fn give_orders(&mut self, sim: &Simulation, faults: &mut Faults) {
        for (path, body) in std::mem::take(&mut faults.orders) {
            // Whoever cannot do it says so; operators try things.
            if let Some(host) = self.draws.pick(&sim.serving()).copied()
                && let Some(slot) = ask(sim, host, "POST", &path, &body)
            {
                self.calls.push((slot, host));
            }
        }
        self.calls.retain(|(slot, host)| match slot.lock().expect("no holder panics").take() {
            Some(reply) => {
                tell!(sim, "h{host} answers an operator: {} {}", reply.status, reply.body);
                false
            }
            None => true,
        });
    }

    /// Drains a node, removes it when it is empty, and takes the machine away when the others do not know it any more.
    fn see_to_removal(&self, sim: &mut Simulation, faults: &mut Faults) {
        let now = sim.now_ms;
        let Some(removal) = faults.removing.as_mut().filter(|removal| removal.next_ms <= now) else { return };
        removal.next_ms = now + REMOVAL_MS;
        let host = removal.host;
        let node = removal.node;
        let others = sim.hosts.iter().filter(|other| other.number != host);
        let report = |other: &Host| {
            let report = other.inspect(|handle| handle.status().ready.then(|| handle.report())).flatten()?;
            let standing = report.nodes.iter().find(|of| of.node == node).map(|of| of.standing);
            Some((other.number, standing))
        };
        let standings: Vec<(usize, Option<NodeStanding>)> = others.filter_map(report).collect();
        removal.knew.extend(standings.iter().filter(|(_, standing)| standing.is_some()).map(|(other, _)| *other));
        let is_known = standings.iter().any(|(_, standing)| standing.is_some());
        if !is_known && standings.iter().any(|(other, _)| removal.knew.contains(other)) {
            tell!(sim, "n{node} is removed, and h{host} switched off for good");
            faults.removing = None;
            faults.gone.insert(host);
            sim.crash(host, false, &self.draws);
            return;
        }
        match standings.first().and_then(|(_, standing)| *standing) {
            Some(NodeStanding::Up) => faults.orders.push((format!("/cluster/nodes/n{node}/drain"), json!({}))),
            Some(NodeStanding::Draining) => {
                faults.orders.push((format!("/cluster/nodes/n{node}/remove"), json!({"reduceRedundancy": true})));
            }
            Some(NodeStanding::Removing) | None => {}
        }
    }
}

/// Asks a host something by HTTP, with a text `body` as it is; `None` if it does not serve.
pub fn ask(sim: &Simulation, host: usize, method: &str, path: &str, body: &Value) -> Option<Slot> {
    sim.host(host).call(request(KEY, method, path, body))
}

/// Builds a request with an API key. A text `body` is sent as it is.
pub fn request(key: &str, method: &str, path: &str, body: &Value) -> Request<Body> {
    // The cluster's own routes lie beside the product's.
    let path = if path.starts_with("/cluster") { path.to_owned() } else { format!("/api/v1{path}") };
    let request = Request::builder().method(method).uri(path);
    let request = request.header("x-api-key", key).header("content-type", "application/json");
    let body = match body {
        Value::Null => Body::empty(),
        Value::String(text) => Body::from(text.clone()),
        json => Body::from(json.to_string()),
    };
    request.body(body).expect("it is well-formed")
}
