//! Tracks which nodes were heard from recently. Silence is measured in checks, each of which adds a bounded time. A process that was itself paused
//! for an hour therefore does not declare all other nodes dead. A node that cannot write counts as silent.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::time::Duration;

use proffer_engine::collections::CollectByInsert;
use tokio::time::Instant;

use crate::types::limits::{NODE_GONE_MS, REPLACE_AFTER_MS, SILENCE_STEP_MS_MAX};

/// Collects the nodes heard from between two checks. All code that communicates with other nodes reports here.
pub(crate) struct Heartbeats {
    heard: Mutex<BTreeSet<u64>>,
    /// The nodes whose disks are full.
    full: Mutex<BTreeSet<u64>>,
    replace_after: Duration,
}

impl Default for Heartbeats {
    fn default() -> Self {
        Heartbeats::new(Duration::from_millis(REPLACE_AFTER_MS))
    }
}

impl Heartbeats {
    /// Creates an empty collector. A node's replicas are replaced once it has been silent for `replace_after`.
    pub(crate) fn new(replace_after: Duration) -> Self {
        Heartbeats { heard: Mutex::default(), full: Mutex::default(), replace_after }
    }

    /// Records that a node was heard from.
    pub(crate) fn hear(&self, node: u64) {
        self.heard.lock().expect("no holder panics").insert(node);
    }

    /// Records a node's announcement that it can write, or that its disk is full.
    pub(crate) fn set_can_write(&self, node: u64, can_write: bool) {
        let mut full = self.full.lock().expect("no holder panics");
        if can_write {
            full.remove(&node)
        } else {
            full.insert(node)
        };
    }

    fn take(&self) -> BTreeSet<u64> {
        let heard = std::mem::take(&mut *self.heard.lock().expect("no holder panics"));
        &heard - &*self.full.lock().expect("no holder panics")
    }
}

/// Tracks how long each node has been silent.
#[derive(Default)]
pub(super) struct FailureDetector {
    of: BTreeMap<u64, Duration>,
    last: Option<Instant>,
}

impl FailureDetector {
    /// Updates each node's silence from the heartbeats since the last check. `nodes` lists all nodes but this one.
    pub(super) fn observe(&mut self, heartbeats: &Heartbeats, nodes: impl Iterator<Item = u64>, now: Instant) {
        let step = self.last.map_or(Duration::ZERO, |last| now.saturating_duration_since(last));
        let step = step.min(Duration::from_millis(SILENCE_STEP_MS_MAX));
        self.last = Some(now);
        let heard = heartbeats.take();
        let before = std::mem::take(&mut self.of);
        let silence = |node| {
            if heard.contains(&node) { Duration::ZERO } else { before.get(&node).map_or(step, |so_far| *so_far + step) }
        };
        self.of = nodes.map(|node| (node, silence(node))).collect_by_insert();
    }

    /// Returns the nodes that are currently unreachable.
    pub(super) fn gone(&self) -> BTreeSet<u64> {
        self.since(Duration::from_millis(NODE_GONE_MS))
    }

    /// Returns the nodes that have been silent for so long that their replicas must be replaced.
    pub(super) fn silent(&self, heartbeats: &Heartbeats) -> BTreeSet<u64> {
        self.since(heartbeats.replace_after)
    }

    fn since(&self, at_least: Duration) -> BTreeSet<u64> {
        self.of.iter().filter(|(_, silence)| **silence >= at_least).map(|(node, _)| *node).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_node_is_silent_when_it_was_looked_for_often_enough_and_not_after_one_long_pause() {
        let heartbeats = Heartbeats::new(Duration::from_secs(5));
        let mut failure_detector = FailureDetector::default();
        failure_detector.observe(&heartbeats, [2, 3].into_iter(), Instant::now());
        tokio::time::advance(Duration::from_secs(3_600)).await;
        failure_detector.observe(&heartbeats, [2, 3].into_iter(), Instant::now());
        assert!(failure_detector.gone().is_empty(), "this process was stopped");
        for _ in 0..10 {
            heartbeats.hear(2);
            tokio::time::advance(Duration::from_millis(500)).await;
            failure_detector.observe(&heartbeats, [2, 3].into_iter(), Instant::now());
        }
        assert_eq!((failure_detector.gone(), failure_detector.silent(&heartbeats)), ([3].into(), [3].into()));
        heartbeats.hear(3);
        failure_detector.observe(&heartbeats, [2, 3].into_iter(), Instant::now());
        assert!(failure_detector.gone().is_empty());
        heartbeats.set_can_write(3, false);
        for _ in 0..4 {
            [2, 3].into_iter().for_each(|node| heartbeats.hear(node));
            tokio::time::advance(Duration::from_millis(500)).await;
            failure_detector.observe(&heartbeats, [2, 3].into_iter(), Instant::now());
        }
        assert_eq!(failure_detector.gone(), [3].into(), "a node with a full disk is heard, but counts as gone");
    }
}
