//! The conditions that must hold once all faults are repaired and clients have stopped: all nodes serve, the last unit is sold, accounts close, and
//! replicas agree.

use proffer_chaos::history::{Call, CallResult};
use proffer_cluster::Handle;
use serde_json::{Value, json};

use super::{EXAMINE_MS, Run};
use crate::check::at_rest::AtRest;
use crate::tell;
use crate::workload::answers::{budget, responded};
use crate::workload::orders::{ORDERED, REVENUE};
use crate::workload::people::PROMOTED;
use crate::workload::{CUSTOMERS, LAPSE_S_MAX, Role};

/// Clients go on for so long after everything was mended.
const AFTERWARD_MS: u64 = 3_000;
/// Then, within this, every node serves and nothing is under way.
const SETTLED_MS_MAX: u64 = 30_000;
/// And within this the last unit is sold.
const SOLD_MS_MAX: u64 = 30_000;
/// Reservations lapse within this; …
const LAPSED_MS: u64 = LAPSE_S_MAX * 1_000 + 1_000;
/// … and within this nothing is in flight any more.
const RETURNED_MS: u64 = 5_000;
/// Opt-outs that are read back at the end, spread over the run.
const OPT_OUTS_READ: usize = 16;

fn slots_to_move(handle: &Handle) -> u16 {
    handle.roster().scaled().map_or(0, |map| map.slots_to_move())
}

impl Run {
    /// Mended, the cluster works: all nodes serve, everything is sold, nothing is under way.
    pub(super) fn come_to_rest(&mut self) {
        let until = self.sim.now_ms + AFTERWARD_MS;
        while self.sim.now_ms < until {
            self.step();
        }
        self.workload.is_over = true;
        let until = self.sim.now_ms + SETTLED_MS_MAX;
        while !(self.is_whole() && !self.is_scaling() && self.faults.removing.is_none() && self.workload.is_quiet()) {
            self.step();
            if self.sim.now_ms > until {
                let mut reasons = Vec::new();
                for host in &self.sim.hosts {
                    let reason = host.inspect(|handle| (handle.status().reasons, slots_to_move(handle)));
                    reasons.push(format!("h{}: {reason:?}", host.number));
                }
                self.violated(format!("mended, the cluster did not come to rest within 30 s: {}", reasons.join("; ")));
                return;
            }
        }
        tell!(self.sim, "all nodes serve");
        self.await_replacement(until);
        let until = self.sim.now_ms + LAPSED_MS;
        while self.sim.now_ms < until {
            self.step();
        }
        self.sell_out("last", "impression");
        if self.check_orders().is_none() {
            self.violated("the shop's orders cannot be checked: a call is not answered".to_owned());
        }
        self.sell_out(ORDERED, "conversion");
        let until = self.sim.now_ms + LAPSED_MS + RETURNED_MS;
        while self.sim.now_ms < until {
            self.step();
        }
        let is_removed = !self.faults.gone.is_empty();
        self.reach("a node was removed for good", is_removed);
        self.read_all();
        self.check_decision_log();
        self.check_visitors();
        self.check_people();
        self.check_uploads();
        self.check_migration();
        self.compare_all();
    }

    pub(super) fn is_scaling(&self) -> bool {
        let mut there = self.sim.hosts.iter().filter(|host| !self.faults.harmed.contains_key(&host.number));
        there.any(|host| host.inspect(slots_to_move).is_some_and(|slots| slots > 0))
    }

    /// Checks that a node that has joined with an emptied disk replaces its predecessor by `until_ms`, without an operator.
    fn await_replacement(&mut self, until_ms: u64) {
        let Some((host, lost)) = self.faults.wiped else { return };
        // The host does not serve if the nodes that it would join through were removed.
        while let Some(is_listed) = self.sim.host(host).inspect(|handle| handle.roster().node(lost).is_some()) {
            if !is_listed {
                return self.reach("a node with an empty disk replaced its predecessor", true);
            } else if self.sim.now_ms > until_ms {
                return self.violated(format!("n{lost} was not replaced by the new node on h{host} within 30 s"));
            }
            self.step();
        }
    }

    /// Conservation under refunds: the cap has spent one unit for each order that took one and still stands, and each refund has counted once.
    /// Calls without an answer are sent again first. Returns `None` if a call is not answered in time.
    fn check_orders(&mut self) -> Option<()> {
        let Some(offer) = self.workload.offers.iter().find(|offer| offer.role == Role::Ordered).cloned() else {
            return Some(());
        };
        let mut standing = 0;
        for order in self.workload.orders.clone() {
            let until = self.sim.now_ms + SETTLED_MS_MAX;
            let took_unit = match order.took_unit {
                Some(took_unit) => took_unit,
                None => self.insist("POST", "/respond", &order.body(), until)?.body["overCap"] == false,
            };
            for (number, _) in order.refunds.iter().filter(|(_, is_acknowledged)| !**is_acknowledged) {
                let (path, body) = order.refund(*number, u64::MAX - number);
                self.insist("POST", path, &body, until)?;
            }
            standing += i64::from(took_unit && order.value() > 0);
            let profile = self.insist("GET", &format!("/profiles/{}", order.customer), &Value::Null, until)?;
            let revenue = &profile.body["metrics"][REVENUE];
            if *revenue != order.revenue() {
                self.violated(format!("refunds count once: {order:?} has a revenue of {revenue}"));
            }
        }
        let path = format!("/offers/{}/budget?consistency=linearizable", offer.id);
        let budget = budget(&self.insist("GET", &path, &Value::Null, self.sim.now_ms + SETTLED_MS_MAX)?);
        let total = budget.pool + budget.in_flight + budget.free + budget.reserved + budget.spent;
        if budget.spent != standing || total != budget.limit || standing > budget.limit {
            self.violated(format!("refunds conserve units: {standing} orders stand, and the cap has {budget:?}"));
        }
        Some(())
    }

    /// The last unit of an offer is sold.
    fn sell_out(&mut self, name: &str, outcome: &str) {
        let Some(offer) = self.workload.offers.iter().find(|offer| offer.name == name).cloned() else { return };
        let until = self.sim.now_ms + SOLD_MS_MAX;
        for turn in 0_u64.. {
            let path = format!("/offers/{}/budget?consistency=linearizable", offer.id);
            let Some(budget) = self.insist("GET", &path, &Value::Null, until) else {
                return self.violated("nobody says what is left of the scarcest offer".to_owned());
            };
            if budget.body["spent"] == budget.body["limit"] {
                return;
            }
            let customer = format!("late-{name}-{turn}");
            let others =
                self.workload.offers.iter().filter(|other| offer.role == Role::Ordered && other.id != offer.id);
            let others: Vec<&String> = others.map(|other| &other.id).collect();
            // The limit leaves room behind the fleeting offers, which can outrank this one.
            let wish = json!({"customerId": customer, "channel": "web", "limit": 50, "excludeOffers": others});
            let Some(decided) = self.insist("POST", "/recommend", &wish, until) else { break };
            let entries = decided.body["decisions"].as_array().cloned().unwrap_or_default();
            let Some(entry) = entries.iter().find(|entry| entry["offerId"] == *offer.id) else {
                // Its units are on their way.
                for _ in 0..200 {
                    self.step();
                }
                continue;
            };
            let key = customer.clone();
            let body = json!({"customerId": customer, "recommendationId": decided.body["recommendationId"],
                "rank": entry["rank"], "outcome": outcome, "idempotencyKey": key});
            let began = self.sim.now_ms;
            if let Some(reply) = self.insist("POST", "/respond", &body, until) {
                let call = Call::Respond { customer, offer: offer.id.clone(), key };
                self.workload.note(began, call, CallResult::Responded(responded(&reply)));
            }
        }
        self.violated(format!("the last unit of {name} was not sold within {} s", SOLD_MS_MAX / 1_000));
    }

    /// Everybody is answered, and the accounts are closed.
    fn read_all(&mut self) {
        let until = self.sim.now_ms + SETTLED_MS_MAX;
        for offer in self.workload.offers.clone() {
            if !matches!(offer.role, Role::Scarce { .. }) {
                continue;
            }
            let Some(reply) = self.insist(
                "GET",
                &format!("/offers/{}/budget?consistency=linearizable", offer.id),
                &Value::Null,
                until,
            ) else {
                self.violated(format!("the budget of {} is not told", offer.name));
                continue;
            };
            let budget = budget(&reply);
            if budget.reserved != 0 {
                let held = budget.reserved;
                self.violated(format!("{held} units of {} are still reserved: reservations do not lapse", offer.name));
            }
            let call = Call::ReadBudget { offer: offer.id, linearizable: false, settled: true };
            self.workload.note(self.sim.now_ms, call, CallResult::Budget(budget));
        }
        for number in 0..CUSTOMERS {
            let wish = json!({"customerId": format!("c{number}"), "channel": "web"});
            if self.insist("POST", "/recommend", &wish, until).is_none() {
                self.violated(format!("c{number} is not served"));
            }
        }
    }

    /// Every acknowledged model file is complete.
    fn check_uploads(&mut self) {
        let until = self.sim.now_ms + SETTLED_MS_MAX;
        for hash in std::mem::take(&mut self.workload.uploads.stored) {
            let stored =
                self.insist("GET", &format!("/model-files/{hash}"), &Value::Null, until).map(|reply| reply.body);
            if stored.as_ref().is_none_or(|stored| stored["trees"] != 1) {
                return self.violated(format!("a model file stays: {hash} is {stored:?}"));
            }
        }
    }

    /// Every imported event has counted once, and no late trait has overwritten a newer one.
    fn check_migration(&mut self) {
        let until = self.sim.now_ms + SETTLED_MS_MAX;
        for customer in self.workload.migration.customers() {
            let stored =
                self.insist("GET", &format!("/profiles/{customer}"), &Value::Null, until).map(|reply| reply.body);
            if !stored.as_ref().is_some_and(|stored| self.workload.migration.explains(stored)) {
                return self
                    .violated(format!("history counts once, and the newest trait stays: {customer} is {stored:?}"));
            }
        }
    }

    /// Every visitor has expired, and every acknowledged opt-out has stayed.
    fn check_visitors(&mut self) {
        let until = self.sim.now_ms + SETTLED_MS_MAX;
        let evicts = |handle: &Handle| handle.meters().any(|shard| shard.evicted.get() > 0);
        let has_evicted = self.sim.hosts.iter().any(|host| host.inspect(evicts) == Some(true));
        let opted_out = std::mem::take(&mut self.workload.page.opted_out);
        self.reach("a visitor was evicted, and an opt-out was acknowledged", has_evicted && !opted_out.is_empty());
        for visitor in opted_out.iter().step_by(opted_out.len() / OPT_OUTS_READ + 1) {
            let stored =
                self.insist("GET", &format!("/profiles/{visitor}"), &Value::Null, until).map(|reply| reply.body);
            if !stored.as_ref().is_some_and(|stored| stored["optOuts"][0].is_object()) {
                return self.violated(format!("an opt-out stays: {visitor} has {stored:?}"));
            }
        }
        let usage = self.insist("GET", "/usage", &Value::Null, until).map(|reply| reply.body).unwrap_or_default();
        let left = usage["items"].as_array().and_then(|items| items.iter().find(|item| item["table"] == "visitors"));
        if left.is_none_or(|left| left["used"] != 0) {
            self.violated(format!("idle visitors expire: {left:?}"));
        }
    }

    /// No merge or erasure has lifted an opt-out, or has let a redemption count twice.
    fn check_people(&mut self) {
        for id in self.workload.people.opted_out() {
            let until = self.sim.now_ms + SETTLED_MS_MAX;
            let path = format!("/profiles/{id}/preferences");
            let stored = self.insist("GET", &path, &Value::Null, until).map(|reply| reply.body);
            if !stored.as_ref().is_some_and(|stored| stored["optOuts"][0].is_object()) {
                return self.violated(format!("an opt-out stays: {id} has {stored:?}"));
            }
        }

        let path = format!("/offers/{PROMOTED}/budget?consistency=linearizable");
        let until = self.sim.now_ms + SETTLED_MS_MAX;
        let spent = self.insist("GET", &path, &Value::Null, until).map(|reply| budget(&reply).spent);
        let redeemed = self.workload.people.redeemed();
        if spent.is_none_or(|spent| !redeemed.contains(&spent)) {
            self.violated(format!("a redemption counts once: {redeemed:?} were made, and the cap has spent {spent:?}"));
        }
    }

    /// Replicas of a group that are asked at rest hold the same, and groups know the same of each other.
    pub(super) fn compare_all(&mut self) {
        let until = self.sim.now_ms + 2 * EXAMINE_MS + 1_000;
        self.next_examination_ms = 0;
        self.at_rest = Some(AtRest::default());
        while self.sim.now_ms < until {
            self.step();
        }
        for what in self.at_rest.take().map(|at_rest| at_rest.under_way()).unwrap_or_default() {
            self.violated(format!("at rest nothing is under way: {what}"));
        }
    }
}
