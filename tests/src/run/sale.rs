//! A flash sale in place of the usual clients. `proffer_chaos::sale` has the shoppers, and checks what they saw.

use proffer_chaos::sale::{Ask, GIFT_CODES_PATH, Sale, catalog, gift_codes};
use proffer_cluster::types::group::Group;
use serde_json::{Value, json};

use super::{FOUNDED_MS_MAX, Run};
use crate::operator::ask;
use crate::sim::faults::known_shards;
use crate::sim::host::Slot;
use crate::tell;

/// After this time without an answer, a shopper asks again.
const PATIENCE_MS: u64 = 2_500;
/// The sale must be over this long after the faults.
const OVER_MS_MAX: u64 = 120_000;

impl Run {
    /// Runs the sale under `faults_ms` of faults, and then until the last unit is sold.
    pub(super) fn hold_sale(&mut self, faults_ms: u64) {
        let setup = [("/import?wait=all", catalog()), (GIFT_CODES_PATH, Value::String(gift_codes()))];
        if !(self.start() && setup.iter().all(|(path, body)| self.insist("POST", path, body, FOUNDED_MS_MAX).is_some()))
        {
            return self.violated("the sale was not set up within a minute".to_owned());
        }
        let begun_ms = self.sim.now_ms;
        let shards = known_shards(&self.sim);
        let mut sale = Sale::new(self.report.seed, begun_ms, faults_ms);
        let mut calls = Vec::new();
        // The last units go at about 40 % of the time.
        let [split_ms, kill_ms] = [(); 2].map(|()| self.draws.between(faults_ms / 5, faults_ms / 2));
        while !sale.is_over() && !self.is_enough() && self.sim.now_ms < begun_ms + faults_ms + OVER_MS_MAX {
            let elapsed_ms = self.sim.now_ms - begun_ms;
            if elapsed_ms < faults_ms {
                self.faults.tick(&mut self.sim);
            } else if elapsed_ms == faults_ms {
                self.faults.heal(&mut self.sim);
            }
            if elapsed_ms >= split_ms
                && (elapsed_ms - split_ms).is_multiple_of(500)
                && known_shards(&self.sim) == shards
            {
                self.faults.orders.push(("/cluster/scale".to_owned(), json!({"shards": shards + 1})));
            }
            if let Some((leader, _)) = self.led.get(&Group::Meta).copied().filter(|_| elapsed_ms == kill_ms) {
                tell!(self.sim, "h{leader}, which leads the ledger, is killed");
                self.sim.crash(leader, false, &self.draws);
                self.sim.restart(leader, self.sim.now_ms + 1_000);
            }
            let is_calm = elapsed_ms > faults_ms && self.is_whole() && !self.is_scaling();
            self.shop(&mut sale, &mut calls, is_calm);
            self.step();
        }
        tell!(self.sim, "{}", sale.summary());
        sale.violations().into_iter().for_each(|what| self.violated(what));
        if known_shards(&self.sim) == shards {
            self.violated("no shard was split".to_owned());
        }
    }

    /// Passes the answers that have come to the shoppers, and sends their next calls.
    fn shop(&mut self, sale: &mut Sale, calls: &mut Vec<(Ask, Slot, u64)>, is_calm: bool) {
        let now_ms = self.sim.now_ms;
        for (call, slot, sent_ms) in std::mem::take(calls) {
            let reply = slot.lock().expect("no holder panics").take();
            if reply.is_none() && now_ms < sent_ms + PATIENCE_MS {
                calls.push((call, slot, sent_ms));
                continue;
            }
            let reply = reply.map(|reply| (reply.status, reply.body));
            tell!(self.sim, "{} {}: {reply:?}", call.path, call.body["customerId"]);
            let tally = &mut self.workload.tally;
            *(if matches!(reply, Some((200, _))) { &mut tally.ok } else { &mut tally.repeated }) += 1;
            sale.answer(call, now_ms, reply);
        }
        while let Some(call) = sale.next_call(now_ms, is_calm) {
            let host = self.draws.pick(&self.sim.serving()).copied();
            match host.and_then(|host| ask(&self.sim, host, "POST", &call.path, &call.body)) {
                Some(slot) => calls.push((call, slot, now_ms)),
                None => sale.answer(call, now_ms, Some((503, Value::Null))),
            }
        }
    }
}
