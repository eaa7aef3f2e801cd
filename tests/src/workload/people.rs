//! People who opt out as a guest, are merged twice and are then erased, while nodes fail and shards split.

use serde_json::{Value, json};

use super::{PATIENCE_MS, Workload};
use crate::operator::ask;
use crate::sim::host::Slot;
use crate::sim::simulation::Simulation;

/// The ids of each person. The call with the same index brings the opt-out to that id.
const IDS: [&str; 3] = ["guest", "lead", "member"];
const CALLS_PER_PERSON: usize = IDS.len() + 1;
/// The pause between two calls, in milliseconds.
const PAUSE_MS: u64 = 1_500;

/// The calls about these people, one at a time.
#[derive(Default)]
pub struct People {
    /// The answer of the call in flight.
    call: Option<Slot>,
    /// The time of the last call.
    sent_ms: u64,
    /// The number of calls that were acknowledged. The next one is repeated until it is.
    acknowledged: usize,
}

impl People {
    /// Returns the ids that must be opted out.
    pub(crate) fn opted_out(&self) -> Vec<String> {
        let id = |call: usize| ids_of(call).into_iter().nth(call % CALLS_PER_PERSON);
        (0..self.acknowledged).filter_map(id).collect()
    }
}

fn ids_of(call: usize) -> [String; 3] {
    IDS.map(|id| format!("{id}-{}", call / CALLS_PER_PERSON))
}

/// Returns the method, path and body of a call.
fn request(call: usize) -> (&'static str, String, Value) {
    let [guest, lead, member] = ids_of(call);
    match call % CALLS_PER_PERSON {
        0 => ("PATCH", format!("/profiles/{guest}/preferences"), json!({"optOut": [{"scope": "all"}]})),
        1 => ("POST", format!("/profiles/{lead}/merge"), json!({"from": guest})),
        2 => ("POST", format!("/profiles/{member}/merge"), json!({"from": lead})),
        _ => ("DELETE", format!("/profiles/{guest}"), Value::Null),
    }
}

impl Workload {
    /// Sends the next call about a person, or reads the answer to the last.
    pub(super) fn drive_people(&mut self, sim: &Simulation) {
        let People { call, sent_ms, acknowledged } = &mut self.people;
        if let Some(slot) = call {
            let reply = slot.lock().expect("no holder panics").take();
            *acknowledged += usize::from(reply.as_ref().is_some_and(|reply| reply.status < 300));
            if reply.is_some() || sim.now_ms >= *sent_ms + PATIENCE_MS {
                *call = None;
            }
        } else if !self.is_over
            && sim.now_ms >= self.lull_until_ms.max(*sent_ms + PAUSE_MS)
            && let serving @ [_, ..] = &sim.serving()[..]
        {
            let host = serving[(sim.now_ms / PAUSE_MS) as usize % serving.len()];
            let (method, path, body) = request(*acknowledged);
            *call = ask(sim, host, method, &path, &body);
            *sent_ms = sim.now_ms;
        }
    }
}
