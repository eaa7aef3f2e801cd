//! People who opt out and redeem a code as a guest, are merged twice and are then erased, while nodes fail and shards split.
//! The shop then repeats the redemption under another of their ids, which must take no second unit.
//! Each guest also redeems the code for an order that is refunded after the merges. The cap is rolling, so its units travel as loans.

use std::ops::RangeInclusive;

use serde_json::{Value, json};

use super::orders::REVENUE;
use super::{PATIENCE_MS, Workload};
use crate::operator::ask;
use crate::sim::host::Slot;
use crate::sim::simulation::Simulation;

/// The id of the offer whose code the people redeem.
pub(crate) const PROMOTED: &str = "promoted";
/// The ids of each person.
const IDS: [&str; 3] = ["guest", "lead", "member"];
/// The calls about each person.
const STEPS: [Step; 8] = [
    Step::OptOut,
    Step::Redeem(0),
    Step::RedeemAnother,
    Step::Merge(1),
    Step::Merge(2),
    Step::Refund,
    Step::Erase,
    Step::Redeem(1),
];
/// The pause between two calls, in milliseconds.
const PAUSE_MS: u64 = 750;

/// One call about a person. A number is an index into [`IDS`].
#[derive(Clone, Copy, PartialEq)]
enum Step {
    OptOut,
    Redeem(usize),
    /// Redeems the code for a second order of the guest.
    RedeemAnother,
    /// Refunds the second order.
    Refund,
    /// Merges the previous id into this one.
    Merge(usize),
    Erase,
}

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
        let id = |call| match step_of(call) {
            Step::OptOut => Some(id_of(call, 0)),
            Step::Merge(into) => Some(id_of(call, into)),
            Step::Redeem(_) | Step::RedeemAnother | Step::Refund | Step::Erase => None,
        };
        (0..self.acknowledged).filter_map(id).collect()
    }

    /// Returns the number of units that the redemptions may have spent. The last call may have no answer yet.
    pub(crate) fn redeemed(&self) -> RangeInclusive<i64> {
        let units_of = |call| match step_of(call) {
            Step::Redeem(0) | Step::RedeemAnother => 1,
            Step::Refund => -1,
            Step::OptOut | Step::Redeem(_) | Step::Merge(_) | Step::Erase => 0,
        };

        let certain: i64 = (0..self.acknowledged).map(units_of).sum();
        let possible = certain + units_of(self.acknowledged);
        certain.min(possible)..=certain.max(possible)
    }
}

/// Returns the offer and its code, with a policy that keeps the offer out of all decisions.
pub(super) fn promotion() -> [(&'static str, Value); 3] {
    let cap = json!({"scope": "global", "limit": 1_000, "countOn": "redemption", "per": "week", "window": "rolling"});
    let always = json!({"metric": REVENUE, "operator": "gte", "value": 0});
    let policy = json!({"name": "hidden", "ruleType": "metric_condition", "scope": "offer", "scopeId": PROMOTED,
        "config": always});
    [
        ("offers", json!({"id": PROMOTED, "name": PROMOTED, "status": "active", "caps": [cap]})),
        ("contact-policies", policy),
        ("code-pools", json!({"name": "welcome", "offerId": PROMOTED, "kind": "shared", "code": "WELCOME"})),
    ]
}

fn step_of(call: usize) -> Step {
    STEPS[call % STEPS.len()]
}

fn id_of(call: usize, index: usize) -> String {
    format!("{}-{}", IDS[index], call / STEPS.len())
}

/// Returns the method, path and body of a call.
fn request(call: usize) -> (&'static str, String, Value) {
    let guest = id_of(call, 0);
    let second_order = |id| {
        let order = format!("{guest}-second");
        json!({"customerId": id_of(call, id), "code": "WELCOME", "cartId": order, "orderId": order})
    };

    match step_of(call) {
        Step::OptOut => ("PATCH", format!("/profiles/{guest}/preferences"), json!({"optOut": [{"scope": "all"}]})),
        Step::Redeem(id) => {
            let body = json!({"customerId": id_of(call, id), "code": "WELCOME", "cartId": guest, "orderId": guest});
            ("POST", "/redemptions/redeem".to_owned(), body)
        }
        Step::RedeemAnother => ("POST", "/redemptions/redeem".to_owned(), second_order(0)),
        Step::Refund => ("POST", "/redemptions/refund".to_owned(), second_order(2)),
        Step::Merge(into) => {
            ("POST", format!("/profiles/{}/merge", id_of(call, into)), json!({"from": id_of(call, into - 1)}))
        }
        Step::Erase => ("DELETE", format!("/profiles/{guest}"), Value::Null),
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
