//! Nodes that come and go, and leaderships that are handed over.

use std::time::Duration;

use anyhow::Context;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::Nemesis;
use crate::limits::REMOVAL_MAX;
use crate::supervisor::Started;

/// Number of leadership transfers in one fault.
const TRANSFERS: usize = 6;
/// The cluster is scaled up to this many shards.
const SCALED_SHARDS_MAX: u64 = 256;
/// A node is killed within this many milliseconds of a request to scale.
const KILL_WITHIN_MS: u64 = 1_200;

impl Nemesis {
    /// A node more, then one less, as a rule; else leaderships are handed over.
    pub(super) async fn change_members(&mut self) -> anyhow::Result<String> {
        match self.draw.u8(..3) {
            0 => self.hand_over().await,
            _ => self.exchange().await,
        }
    }

    /// Adds a shard, and kills nodes while it is founded or while slots move to it.
    pub(super) async fn scale(&mut self) -> anyhow::Result<String> {
        let shards = self.whole().await?["shards"].as_u64().context("the status has no number of shards")?;
        if shards >= SCALED_SHARDS_MAX {
            return self.kill_some().await;
        }
        self.log_step(format!("scale to {} shards", shards + 1));
        // A refusal, because the last scaling still runs, changes nothing.
        let asked = self.operator.once(&self.cluster, "/cluster/scale", &json!({"shards": shards + 1})).await;
        sleep(Duration::from_millis(self.draw.u64(..KILL_WITHIN_MS))).await;
        let killed = self.kill_some().await?;
        Ok(format!("{} {} shards; {killed}", if asked.is_ok() { "scaled to" } else { "not scaled to" }, shards + 1))
    }

    async fn hand_over(&mut self) -> anyhow::Result<String> {
        let status = self.operator.status(&self.cluster).await.context("no node reports the cluster status")?;
        let shards = status["shards"].as_u64().unwrap_or(1);
        let names = |status: &Value| -> Vec<String> {
            let nodes = status["nodes"].as_array().into_iter().flatten();
            nodes.filter_map(|node| node["node"].as_str().map(str::to_owned)).collect()
        };
        let nodes = names(&status);

        for _ in 0..TRANSFERS {
            let group = self.draw.u64(..=shards);
            let group = if group == shards { "meta".to_owned() } else { group.to_string() };
            let Some(to) = self.draw.choice(nodes.iter()) else { break };
            self.log_step(format!("hand the leadership of {group} over to {to}"));
            self.hit_a_leader = true;
            // It may be refused: not every node has a voter of it.
            let path = format!("/cluster/shards/{group}/transfer");
            let _ = self.operator.once(&self.cluster, &path, &json!({"node": to})).await;
            sleep(self.millis(50, 600)).await;
        }

        self.operator.insist(&self.cluster, "/cluster/rebalance", &Value::Null).await?;
        Ok(format!("{TRANSFERS} leaderships handed over, then spread evenly again"))
    }

    /// A new node joins, and one that was there before is emptied and removed.
    async fn exchange(&mut self) -> anyhow::Result<String> {
        let Some(new) = self.cluster.vacant() else { return self.hand_over().await };
        let old = self.victim().await;

        self.log_step(format!("node {new} joins"));
        self.cluster.start(new)?;
        if let Started::Refused(last_output) = self.cluster.started(new).await? {
            self.cluster.blame(new, &format!("it could not join; its log ends with:\n{last_output}"));
            anyhow::bail!("node {new} could not join: {last_output}");
        }
        self.tell_clients(None);

        let id = self.operator.id(&self.cluster, old).await.context("no node reports the id of this node")?;
        sleep(self.millis(1, 3_000)).await;
        self.log_step(format!("drain node {old} ({id})"));
        self.operator.insist(&self.cluster, &format!("/cluster/nodes/{id}/drain"), &Value::Null).await?;

        let of = |status: &Value| -> Option<Value> {
            status["nodes"].as_array()?.iter().find(|node| node["node"] == *id).cloned()
        };
        // What is left is its replica of the catalog: every node has one.
        let is_empty =
            |status: &Value| of(status).is_some_and(|node| node["leads"] == 0 && node["replicas"].as_u64() <= Some(1));
        self.operator.until(&self.cluster, &format!("{id} empty"), is_empty).await?;

        self.tell_clients(Some(old));
        self.log_step(format!("remove {id}"));
        let path = format!("/cluster/nodes/{id}/remove");
        self.operator.insist_within(&self.cluster, &path, &json!({"reduceRedundancy": false}), REMOVAL_MAX).await?;
        self.operator
            .until_elsewhere(&self.cluster, old, &format!("without {id}"), |status| of(status).is_none())
            .await?;

        self.log_step(format!("node {old} is taken away"));
        self.cluster.vacate(old).await?;
        self.whole().await.context("after a node was exchanged")?;
        Ok(format!("node {new} joined, node {old} ({id}) was drained and removed"))
    }
}
