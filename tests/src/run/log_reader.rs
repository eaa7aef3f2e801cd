//! A reader that follows the decision log through the faults with one cursor, and the check of what it has received.

use std::collections::BTreeSet;

use proffer_chaos::checker::decision_log::Export;
use serde_json::Value;

use super::Run;
use crate::operator::ask;
use crate::sim::faults::Kind;
use crate::sim::host::Slot;
use crate::sim::seed::Draws;
use crate::sim::simulation::Simulation;

/// The time after which the reader asks another node.
const PATIENCE_MS: u64 = 4_000;
/// The time in which the reader must reach the end of the log once the cluster is at rest.
const CAUGHT_UP_MS_MAX: u64 = 90_000;

/// A reader of the log.
pub(super) struct LogReader {
    draws: Draws,
    cursor: String,
    export: Export,
    recommendation_ids: BTreeSet<String>,
    asked: Option<Slot>,
    /// The time of the next request. With half of the seeds, the reader starts only at the end, so that shards can be idle.
    next_ms: u64,
}

impl LogReader {
    pub(super) fn new(seed: u64) -> Self {
        let draws = Draws::new(seed, "log reader", 0);
        let next_ms = if draws.below(2) == 0 { u64::MAX } else { 0 };
        let (cursor, export, recommendation_ids) = Default::default();
        LogReader { draws, cursor, export, recommendation_ids, asked: None, next_ms }
    }

    /// Lets a millisecond pass.
    pub(super) fn tick(&mut self, sim: &Simulation) {
        if let Some(reply) = self.asked.as_ref().and_then(|slot| slot.lock().expect("no holder panics").take()) {
            self.take(&reply.body);
            self.next_ms = sim.now_ms + self.draws.between(1, 600);
        }
        if sim.now_ms >= self.next_ms {
            let path = self.path(self.draws.heavy(1, 2_000));
            self.asked = self.draws.pick(&sim.serving()).and_then(|host| ask(sim, *host, "GET", &path, &Value::Null));
            self.next_ms = sim.now_ms + PATIENCE_MS;
        }
    }

    fn path(&self, limit: u64) -> String {
        format!("/decision-log?limit={limit}&cursor={}", self.cursor)
    }

    /// Takes a page, and ignores an error.
    fn take(&mut self, page: &Value) {
        let (Some(records), Some(cursor)) = (page["items"].as_array(), page["nextCursor"].as_str()) else { return };
        for record in records {
            self.export.add(record);
            self.recommendation_ids.extend(record["recommendationId"].as_str().map(str::to_owned));
        }
        cursor.clone_into(&mut self.cursor);
    }
}

impl Run {
    /// Reads pages until the reader is up to date. Returns false if that takes too long.
    fn read_log_to_end(&mut self) -> bool {
        let until = self.sim.now_ms + CAUGHT_UP_MS_MAX;
        while let Some(page) = self.insist("GET", &self.log_reader.path(5_000), &Value::Null, until) {
            self.log_reader.take(&page.body);
            if page.body["upToDate"] == true {
                return true;
            }
        }
        false
    }

    /// Reads the rest of the log, and compares it with the report, the budgets and the clients' answers.
    pub(super) fn check_decision_log(&mut self) {
        // A full disk drops the oldest log, and the only copy may be on a disk that is then lost.
        let may_lose = self.faults.struck.contains_key(&Kind::FullDisk);
        let mut is_read = self.read_log_to_end();
        if !is_read && may_lose && self.faults.remove_lost_node(&self.sim) {
            // The reader was right to wait only if no other node had the records.
            is_read = self.read_log_to_end() && self.log_reader.export.committed_gap().is_some();
        }
        if !is_read {
            return self.violated("the decision log cannot be read to its end".to_owned());
        }
        let until = self.sim.now_ms + CAUGHT_UP_MS_MAX;
        let Some(report) = self.insist("GET", "/reports?groupBy=offer", &Value::Null, until) else {
            return self.violated("the report is not answered".to_owned());
        };
        let LogReader { export, recommendation_ids, .. } = &self.log_reader;
        // A node that never serves again keeps its spool, and no gap says so until the node is removed.
        let has_all_spools = report.body["unreachableNodes"].as_array().is_some_and(Vec::is_empty);
        let verdict = export.check(
            "the log agrees with reports and budgets",
            &self.workload.history,
            &report.body,
            has_all_spools,
        );
        let mut wrong: Vec<_> =
            verdict.told.iter().map(|told| format!("{}: {}", verdict.invariant, told.what)).collect();
        wrong
            .extend((export.repeats > 0).then(|| format!("one cursor has delivered {} records twice", export.repeats)));
        wrong.extend(
            export.committed_gap().filter(|_| !may_lose).map(|gap| format!("committed records are lost: {gap}")),
        );
        let is_due = |took_units: bool| {
            if took_units { export.committed_gap().is_none() } else { has_all_spools && !export.has_gap() }
        };
        let mut due = self.workload.recommendation_ids.iter().filter(|(_, took_units)| is_due(**took_units));
        let missing = due.find(|(id, _)| !recommendation_ids.contains(*id));
        wrong.extend(missing.map(|(id, _)| format!("the decision {id} is not in the log, and no gap says so")));
        wrong.into_iter().for_each(|what| self.violated(what));
    }
}
