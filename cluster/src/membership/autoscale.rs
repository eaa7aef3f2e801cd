//! Adds shards when one is too large, or has limited throughput for minutes while cores are idle (docs/adr/0061).
//!
//! Each node watches the shards that it leads. Several nodes may ask at once, because the meta group accepts one scaling
//! at a time.

use std::collections::BTreeMap;
use std::sync::Arc;

use proffer_engine::collections::CollectByInsert;
use proffer_engine::keys::ShardId;
use proffer_engine::profile::store::access::StateReader;
use tokio::time::{Instant, sleep};

use crate::inbox::meta_request::{MetaAnswer, MetaRequest};
use crate::ports::clock::Clock;
use crate::requests::Operation;
use crate::routing::{LeaderClient, soon};
use crate::types::group::Group;
use crate::types::limits::{AUTOSCALE_BUSY_ROUNDS, AUTOSCALE_BYTES, AUTOSCALE_FAST_GROWTH_BYTES, AUTOSCALE_ROUND};
use crate::types::remedy;

/// The share of the time that a shard's actor must be busy to limit throughput.
const BUSY_SHARE: f64 = 0.8;
/// The share of its cores that a node may use and still count as having idle cores.
const IDLE_BELOW: f64 = 0.75;

/// One round's observations of the cluster and of this node.
#[derive(Clone, Debug)]
struct Round {
    shards: u16,
    max_shards: u16,
    nodes: u16,
    cores: u16,
    /// The average number of cores that this node's process has used.
    used_cores: f64,
    /// For each shard that this node leads: its size in bytes, and the share of the time that its actor was busy.
    led: BTreeMap<ShardId, (u64, f64)>,
}

/// The observations that a node keeps from one round to the next.
#[derive(Debug, Default)]
struct History {
    /// The number of consecutive rounds in which each shard has limited throughput.
    busy: BTreeMap<ShardId, u32>,
    /// The size of each shard in the last round, in bytes.
    bytes: BTreeMap<ShardId, u64>,
}

impl History {
    /// Returns the number of shards to scale to and the reason; `None` if no more shards are needed or allowed.
    fn judge(&mut self, round: &Round) -> Option<(u16, &'static str)> {
        // A node that leads no shard has idle cores too.
        let has_idle_cores = round.used_cores < IDLE_BELOW * f64::from(round.cores) || round.shards < round.nodes;
        let busy = round.led.iter().filter(|(_, (_, busy))| *busy >= BUSY_SHARE && has_idle_cores);
        self.busy =
            busy.map(|(shard, _)| (*shard, self.busy.get(shard).map_or(1, |rounds| rounds + 1))).collect_by_insert();

        let before = std::mem::replace(
            &mut self.bytes,
            round.led.iter().map(|(shard, (bytes, _))| (*shard, *bytes)).collect_by_insert(),
        );
        let large = || self.bytes.iter().filter(|(_, bytes)| **bytes >= AUTOSCALE_BYTES);
        let grows_fast = large()
            .any(|(shard, bytes)| before.get(shard).is_some_and(|was| was + AUTOSCALE_FAST_GROWTH_BYTES <= *bytes));

        let (factor, limit, reason) = if grows_fast {
            // Two doublings in a row would move twice as many customers.
            (4, round.max_shards, "a shard is large and grows fast")
        } else if large().next().is_some() {
            (2, round.max_shards, "a shard is large")
        } else if self.busy.values().any(|rounds| *rounds >= AUTOSCALE_BUSY_ROUNDS) {
            // More shards than cores do not help, not even against one customer who gets all the calls.
            (2, round.max_shards.min(round.nodes.saturating_mul(round.cores)), "a shard limits throughput")
        } else {
            return None;
        };

        self.busy.clear();
        Some(((factor * round.shards).min(limit), reason)).filter(|(shards, _)| *shards > round.shards)
    }
}

/// Asks for more shards whenever a shard that this node leads needs them. Runs until its task is dropped.
pub(crate) async fn autoscale(client: LeaderClient, clock: Arc<dyn Clock>) {
    let local = &client.local;
    let mut history = History::default();
    let busy_us = || -> Vec<u64> { local.shards.iter().map(|inbox| inbox.meter.busy_us.get()).collect() };
    loop {
        let started = Instant::now();
        let process_time = clock.process_time();
        let was_busy = busy_us();
        sleep(AUTOSCALE_ROUND).await;

        let seconds = started.elapsed().as_secs_f64();
        let roster = Arc::clone(&local.roster.borrow());
        let mut led = BTreeMap::new();
        let used_cores = clock.process_time().saturating_sub(process_time).as_secs_f64() / seconds;
        let is_scaling = roster.scaled().is_some_and(|map| map.slots_to_move() > 0);
        for ((shard, inbox), was_busy) in local.inboxes().zip(was_busy).filter(|_| !is_scaling) {
            if let Ok(state) = local.state(shard, soon()).await {
                let bytes = state.tenants().map(|tenant| state.usage(tenant).bytes()).sum();
                led.insert(shard, (bytes, (inbox.meter.busy_us.get() - was_busy) as f64 / 1e6 / seconds));
            }
        }

        let shards = roster.shards();
        let max_shards = roster.autoscale();
        let nodes = roster.nodes().count() as u16;
        if let Some((shards, reason)) =
            history.judge(&Round { shards, max_shards, nodes, cores: clock.cores(), used_cores, led })
        {
            let answer = client.call(Group::Meta, &MetaRequest::Operate(Operation::Scale { shards }), soon()).await;
            match answer.and_then(MetaAnswer::into_verdict) {
                Ok(Ok(_)) => tracing::warn!(
                    shards,
                    reason,
                    "automatic scaling is adding shards; no action is needed, and `proffer cluster shards` shows the \
                     progress"
                ),
                Ok(Err(refusal)) => tracing::warn!(
                    shards,
                    reason,
                    refusal = remedy::cause_of(&refusal),
                    "the cluster refused automatic scaling; the node asks again if shards are still needed, so act \
                     only if this repeats: start any node that `proffer cluster status` shows as down"
                ),
                Err(error) => tracing::warn!(
                    shards,
                    reason,
                    error = remedy::cause_of(&error),
                    "the catalog's leader did not confirm automatic scaling; the node asks again if shards are still \
                     needed, so act only if this repeats: check that a majority of the nodes is up"
                ),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn round(bytes: u64, busy: f64) -> Round {
        Round {
            shards: 4,
            max_shards: 64,
            nodes: 3,
            cores: 8,
            used_cores: 3.0,
            led: [(ShardId(1), (bytes, busy))].into(),
        }
    }

    /// Returns the first round that asks for shards, counted from 1, and the number that it asks for.
    fn first_request(rounds: impl Fn(u32) -> Round) -> Option<(u32, u16)> {
        let mut history = History::default();
        (1..100).find_map(|number| Some((number, history.judge(&rounds(number))?.0)))
    }

    #[test]
    fn a_large_shard_doubles_the_shards_up_to_the_maximum() {
        assert_eq!(first_request(|_| round(AUTOSCALE_BYTES - 1, 0.0)), None);
        for (max_shards, expected) in [(64, Some((1, 8))), (6, Some((1, 6))), (4, None), (0, None)] {
            assert_eq!(first_request(|_| Round { max_shards, ..round(AUTOSCALE_BYTES, 0.0) }), expected);
        }
    }

    #[test]
    fn a_large_shard_that_grows_fast_quadruples_the_shards() {
        for (growth, shards) in [(AUTOSCALE_FAST_GROWTH_BYTES, 16), (AUTOSCALE_FAST_GROWTH_BYTES - 1, 8)] {
            let growing = |number| round(AUTOSCALE_BYTES - growth * 3 + growth * u64::from(number), 0.0);
            assert_eq!(first_request(growing), Some((3, shards)));
        }
    }

    #[test]
    fn a_busy_shard_counts_after_minutes_without_a_break_and_only_with_idle_cores() {
        let busy = || round(0, 0.9);
        assert_eq!(first_request(|_| busy()), Some((18, 8)));
        assert_eq!(first_request(|number| if number == 10 { round(0, 0.5) } else { busy() }), Some((28, 8)));
        assert_eq!(first_request(|_| Round { used_cores: 7.0, ..busy() }), None);
        assert_eq!(first_request(|_| Round { used_cores: 7.0, shards: 1, ..busy() }), Some((18, 2)));
        assert_eq!(first_request(|_| Round { shards: 16, ..busy() }), Some((18, 24)));
        assert_eq!(first_request(|_| Round { max_shards: 0, ..busy() }), None);
    }
}
