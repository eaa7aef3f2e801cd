//! A company that imports its history and sends late `identify` calls, while nodes fail and shards split.

use axum::body::Body;
use axum::http::Request;
use serde_json::{Value, json};

use super::{PATIENCE_MS, Workload};
use crate::sim::host::{KEY, Slot};
use crate::sim::simulation::Simulation;

/// The customers that each call is about.
const CUSTOMERS: [&str; 3] = ["moved-0", "moved-1", "moved-2"];
/// The metric that counts the imported events.
const METRIC: &str = "imported";
/// The pause between two calls, in milliseconds.
const PAUSE_MS: u64 = 1_000;

/// The calls of a migration. Even ones import an event, together with all earlier ones. Odd ones write a trait.
#[derive(Default)]
pub struct Migration {
    /// The answer of the call in flight.
    call: Option<Slot>,
    /// The time of the last call.
    sent_ms: u64,
    /// The number of calls that were acknowledged. The next one is repeated until it is.
    acknowledged: u64,
}

pub(super) fn metric() -> (&'static str, Value) {
    ("behavioral-metrics", json!({"name": METRIC, "events": [METRIC]}))
}

/// Returns the minute at which the trait of a call was set. Every other trait is older than the one before it.
fn minute_of(call: u64) -> u64 {
    call ^ 2
}

impl Migration {
    /// Returns the customers who must have a profile.
    pub(crate) fn customers(&self) -> &'static [&'static str] {
        if self.acknowledged == 0 { &[] } else { &CUSTOMERS }
    }

    /// Returns true if a profile has each event once and the newest trait, with or without the call that is in doubt.
    pub(crate) fn explains(&self, profile: &Value) -> bool {
        let found = (profile["metrics"][METRIC].as_u64().unwrap_or(0), profile["attributes"]["call"].as_u64());
        let after = |calls: u64| (calls.div_ceil(2), (1..calls).step_by(2).max_by_key(|call| minute_of(*call)));
        found == after(self.acknowledged) || found == after(self.acknowledged + 1)
    }
}

fn request(call: u64) -> Request<Body> {
    let (request, body) = if call.is_multiple_of(2) {
        let event = |customer, id: u64| json!({"customerId": customer, "type": METRIC, "timestamp": "2026-01-01", "id": id.to_string()});
        let events = CUSTOMERS.iter().flat_map(|customer| (0..=call / 2).map(move |id| event(customer, id)));
        (Request::post("/api/v1/import").header("x-api-key", KEY), json!({"history": events.collect::<Vec<_>>()}))
    } else {
        let time = format!("2026-01-01T{:02}:{:02}:00Z", minute_of(call) / 60, minute_of(call) % 60);
        let identify =
            |customer| json!({"type": "identify", "userId": customer, "timestamp": time, "traits": {"call": call}});
        (Request::post("/v1/batch"), json!({"writeKey": KEY, "batch": CUSTOMERS.map(identify)}))
    };
    request.header("content-type", "application/json").body(Body::from(body.to_string())).expect("it is well-formed")
}

impl Workload {
    /// Sends the next call of the migration, or reads the answer to the last.
    pub(super) fn drive_migration(&mut self, sim: &Simulation) {
        let Migration { call, sent_ms, acknowledged } = &mut self.migration;
        if let Some(slot) = call {
            let reply = slot.lock().expect("no holder panics").take();
            // A node whose catalog lacks the metric skips the events, with a warning.
            let is_whole = |body: &Value| body["kinds"][0]["warnings"].is_null() && body["rejected"][0].is_null();
            *acknowledged +=
                u64::from(reply.as_ref().is_some_and(|reply| reply.status == 200 && is_whole(&reply.body)));
            if reply.is_some() || sim.now_ms >= *sent_ms + PATIENCE_MS {
                *call = None;
            }
        } else if !self.is_over
            && sim.now_ms >= self.lull_until_ms.max(*sent_ms + PAUSE_MS)
            && let serving @ [_, ..] = &sim.serving()[..]
        {
            let host = serving[(sim.now_ms / PAUSE_MS) as usize % serving.len()];
            (*call, *sent_ms) = (sim.host(host).call(request(*acknowledged)), sim.now_ms);
        }
    }
}
