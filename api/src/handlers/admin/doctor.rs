//! `GET /cluster/doctor`: a health check of the whole cluster.

use std::sync::Arc;

use proffer_cluster::maintenance::doctor::Comparison;
use proffer_cluster::routing::message::Condition;
use proffer_cluster::types::group::Group;

use crate::context::request::{HandlerResult, RequestContext};
use crate::handlers::admin::cluster::ShardName;
use crate::limits::LAST_WORD;
use crate::response::json_ok;
use crate::wire::node::NodeName;

/// The result of a health check of the cluster.
#[derive(schemars::JsonSchema, serde::Serialize, serde::Deserialize)]
pub struct Diagnosis {
    /// The problems found, one sentence each.
    pub findings: Vec<String>,
    /// The clock and disk of each node.
    pub nodes: Vec<Node>,
    /// For each shard, a comparison of its replicas at the same Raft log index.
    pub shards: Vec<Shard>,
}

/// The clock and disk of a node.
#[derive(schemars::JsonSchema, serde::Serialize, serde::Deserialize)]
#[schemars(rename = "NodeCondition")]
#[serde(rename_all = "camelCase")]
pub struct Node {
    /// Name of the node.
    pub node: NodeName,
    answers: bool,
    /// Milliseconds by which the node's clock is ahead of cluster time.
    pub clock_ahead_ms: Option<i64>,
    /// Free space on the node's disk, in bytes.
    pub disk_free_bytes: Option<u64>,
}

/// A comparison of a Raft group's replicas at the same log index.
#[derive(schemars::JsonSchema, serde::Serialize, serde::Deserialize)]
#[schemars(rename = "ShardReplicas")]
pub struct Shard {
    /// Name of the Raft group: a shard number, or `meta` for the catalog.
    pub shard: ShardName,
    /// The Raft log index at which the replicas are compared.
    pub entry: Option<u64>,
    /// The state of each replica after it applied the compared log entry.
    pub replicas: Vec<Replica>,
}

/// The state of one replica.
#[derive(schemars::JsonSchema, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Replica {
    /// The node that holds the replica.
    pub node: NodeName,
    /// Hash of the replica's entire state. Null if the replica did not reach the log entry in time.
    pub state_hash: Option<String>,
    /// True if the replica's state hash differs from the hash of most other replicas.
    pub deviates: bool,
}

impl From<(u64, Option<Condition>)> for Node {
    fn from((node, condition): (u64, Option<Condition>)) -> Self {
        let answers = condition.is_some();
        let condition = condition.as_ref();
        Node {
            node: NodeName(node),
            answers,
            clock_ahead_ms: condition.and_then(|condition| condition.clock_ahead_ms),
            disk_free_bytes: condition.and_then(|condition| condition.free_bytes),
        }
    }
}

impl From<Comparison> for Shard {
    fn from(comparison: Comparison) -> Self {
        let deviating = comparison.deviating();
        let replica = |(node, hash): (u64, Option<u128>)| Replica {
            node: NodeName(node),
            state_hash: hash.map(|hash| format!("{hash:032x}")),
            deviates: deviating.contains(&node),
        };
        Shard {
            shard: match comparison.group {
                Group::Meta => ShardName::Meta(super::cluster::META.into()),
                Group::Shard(shard) => ShardName::Number(shard.0),
            },
            entry: comparison.index,
            replicas: comparison.hashes.into_iter().map(replica).collect(),
        }
    }
}

/// `GET /cluster/doctor`: checks the cluster's health. This is a bulk request, because each node hashes all its data.
pub async fn diagnose(ctx: Arc<RequestContext>) -> HandlerResult {
    let deadline = ctx.deadline.checked_sub(LAST_WORD).unwrap_or(ctx.deadline);
    let diagnosis = ctx.handle().diagnose(deadline).await;
    let answer = Diagnosis {
        findings: diagnosis.findings(),
        nodes: diagnosis.nodes.into_iter().map(Node::from).collect(),
        shards: diagnosis.groups.into_iter().map(Shard::from).collect(),
    };
    Ok(json_ok(&answer))
}
