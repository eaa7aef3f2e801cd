//! `/cluster/…`: the state of nodes and Raft groups, and the operations on them.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use proffer_cluster::catalog::keyring::Identity;
use proffer_cluster::catalog::roster::NodeStanding;
use proffer_cluster::requests::{ClusterReport, GroupReport, NodeReport, Operation, Progress, RecoveryReport};
use proffer_cluster::types::group::Group;
use proffer_cluster::types::limits::SHARDS_MAX;
use proffer_engine::calendar::iso;
use proffer_engine::collections::CollectByInsert;
use proffer_engine::keys::{CustomerId, ShardId};
use proffer_engine::{bounded, record};

use crate::context::request::{HandlerResult, RequestContext, typed};
use crate::problem::Problem;
use crate::response::json_ok;
use crate::wire::node::{NO_NODE, NodeName};

/// The state of the cluster, as one node sees it.
#[derive(schemars::JsonSchema, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Status {
    /// Id of the cluster.
    pub cluster: String,
    /// The node that produced this response.
    pub node: NodeName,
    /// True if this node can serve every call. Unlike `/readyz`, this needs a leader for every shard.
    pub is_ready: bool,
    /// The reasons why this node cannot serve every call.
    pub reasons: Vec<String>,
    /// A misconfiguration seen in the last ten minutes, such as an undeclared proxy, with advice on how to fix it.
    notice: Option<String>,
    /// Catalog revision in force on this node.
    pub catalog_revision: u64,
    /// Leader of the catalog's Raft group.
    pub meta_leader: Option<NodeName>,
    /// The cluster's feature level. It rises when all nodes support a higher one, and older releases are then refused.
    pub feature_level: u32,
    /// Number of shards.
    pub shards: u16,
    /// Number of hash slots that have yet to move to a new shard; 0 unless the cluster is scaling.
    pub slots_to_move: u16,
    /// Number of nodes that may fail without an outage, as text: `none`, `one node`, `two nodes` and so on.
    pub redundancy: String,
    /// All nodes of the cluster.
    pub nodes: Vec<Node>,
}

/// A node of the cluster.
#[derive(schemars::JsonSchema, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Node {
    /// Name of the node.
    pub node: NodeName,
    /// The address at which other nodes reach the node.
    pub peer_address: String,
    /// The address of the node's HTTP API.
    pub http_address: String,
    /// Failure zone of the node.
    pub zone: String,
    /// The intended state of the node: `up`, `draining` or `removing`.
    pub standing: Cow<'static, str>,
    /// True if the node is reachable.
    pub is_up: bool,
    /// False while the node's disk is full. A node with a full disk does not count toward `redundancy`.
    pub can_write: bool,
    /// Number of Raft groups that the node leads.
    pub leads: usize,
    /// Number of replicas on the node.
    pub replicas: usize,
    /// The highest feature level that the node's release and its option `--feature-level` allow.
    pub feature_level: u32,
}

impl From<NodeReport> for Node {
    fn from(report: NodeReport) -> Self {
        Node {
            node: NodeName(report.node),
            peer_address: report.peer_address,
            http_address: report.http_address,
            zone: report.zone,
            standing: match report.standing {
                NodeStanding::Up => "up".into(),
                NodeStanding::Draining => "draining".into(),
                NodeStanding::Removing => "removing".into(),
            },
            is_up: report.is_up,
            can_write: report.can_write,
            leads: report.leads,
            replicas: report.replicas,
            feature_level: report.feature_level,
        }
    }
}

/// The Raft groups of the cluster.
#[derive(schemars::JsonSchema, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Shards {
    /// The catalog's Raft group, followed by the Raft group of each shard.
    pub shards: Vec<Shard>,
    /// The reasons why the cluster is not stable yet. Empty when all replicas have caught up and none is being moved.
    pub pending: Vec<String>,
    /// The number of shards up to which the cluster scales by itself; 0 if automatic scaling is off.
    pub max_shards: u16,
}

/// A Raft group and its members.
#[derive(schemars::JsonSchema, serde::Serialize, serde::Deserialize)]
pub struct Shard {
    /// Name of the Raft group: a shard number, or `meta` for the catalog.
    pub shard: ShardName,
    /// The node that leads the Raft group; null if no leader is known.
    pub leader: Option<NodeName>,
    /// Current Raft term.
    pub term: u64,
    /// Number of hash slots that the shard owns, out of 4,096. Each slot holds an equal share of the customers. 0 for `meta`.
    pub slots: u16,
    /// The voting members of the Raft group.
    pub voters: Vec<NodeName>,
    /// Nodes that replicate the log without a vote.
    pub learners: Vec<NodeName>,
    /// Voting members that have discarded their replica, and are receiving a new copy.
    renewing: Vec<NodeName>,
    /// Each replica's lag in log entries, by node; null for an unreachable replica. Empty if the leader is unreachable.
    pub lag: BTreeMap<String, Option<u64>>,
    /// The membership that the Raft group is moving to; null if no move is under way.
    pub target: Option<Target>,
    /// The shard's most recent forced recovery. Absent if the shard was never recovered.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub recovered: Option<Recovered>,
}

/// The most recent forced recovery of a shard.
#[derive(schemars::JsonSchema, serde::Serialize, serde::Deserialize)]
pub struct Recovered {
    /// Number of forced recoveries of the shard so far.
    pub generation: u64,
    /// The operator who requested the recovery.
    pub by: String,
    /// Time of the recovery.
    pub at: String,
}

/// The name of a Raft group.
#[derive(schemars::JsonSchema, serde::Serialize, serde::Deserialize)]
#[serde(untagged)]
pub enum ShardName {
    /// A shard's number.
    Number(u16),
    /// The word `meta`, which names the catalog's Raft group.
    Meta(Cow<'static, str>),
}

impl fmt::Display for ShardName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ShardName::Number(number) => number.fmt(f),
            ShardName::Meta(name) => name.fmt(f),
        }
    }
}

/// The API's name for the Raft group that holds the catalog.
pub const META: &str = "meta";

/// The membership that a Raft group is moving to.
#[derive(schemars::JsonSchema, serde::Serialize, serde::Deserialize)]
pub struct Target {
    /// The voting members of the Raft group after the move.
    pub voters: Vec<NodeName>,
    /// Nodes that will replicate the log without a vote.
    pub learners: Vec<NodeName>,
}

impl Shard {
    fn new(report: GroupReport, progress: &BTreeMap<Group, Progress>) -> Self {
        let lags = progress.get(&group_of(&report)).into_iter().flat_map(|progress| &progress.lags);
        let target =
            report.target.map(|(voters, learners)| Target { voters: names(voters), learners: names(learners) });
        Shard {
            shard: report.shard.map_or(ShardName::Meta(META.into()), |shard| ShardName::Number(shard.0)),
            leader: report.leader.map(NodeName),
            term: report.term,
            slots: report.slots,
            voters: names(report.voters),
            learners: names(report.learners),
            renewing: names(report.renewing),
            lag: lags.map(|(node, lag)| (NodeName(*node).to_string(), *lag)).collect_by_insert(),
            target,
            recovered: report.recovery.map(|RecoveryReport { generation, by, at }| Recovered {
                generation,
                by,
                at: iso(at),
            }),
        }
    }
}

fn group_of(report: &GroupReport) -> Group {
    report.shard.map_or(Group::Meta, Group::Shard)
}

/// Returns the reasons why the cluster is not stable yet: first for nodes, then for Raft groups.
fn pending(report: &ClusterReport, progress: &BTreeMap<Group, Progress>) -> Vec<String> {
    let mut reasons = Vec::new();
    for node in &report.nodes {
        let states = [
            (!node.is_up, "is down"),
            (!node.can_write, "has a full disk"),
            (node.standing == NodeStanding::Removing, "is being removed"),
        ];
        let states = states.into_iter().filter(|(applies, _)| *applies);
        reasons.extend(states.map(|(_, state)| format!("{} {state}", NodeName(node.node))));
    }

    let slots = progress.get(&Group::Meta).map_or(0, |meta| meta.slots_to_move);
    reasons.extend((slots > 0).then(|| format!("scaling: {slots} hash slots have yet to move")));

    let moving = progress.get(&Group::Meta).map_or(&[][..], |meta| &meta.moving);
    for group in
        std::iter::once(Group::Meta).chain(report.groups.iter().filter_map(|group| group.shard).map(Group::Shard))
    {
        let name = group.in_words();
        let Some(Progress { lags, .. }) = progress.get(&group) else {
            reasons.push(format!("{name}: no leader responds"));
            continue;
        };
        reasons.extend(moving.contains(&group).then(|| format!("{name}: a replica or the leadership has yet to move")));
        reasons.extend(lags.iter().filter(|(_, lag)| **lag != Some(0)).map(|(node, lag)| match lag {
            Some(lag) => format!("{name}: the replica on {} is {lag} log entries behind", NodeName(*node)),
            None => format!("{name}: the replica on {} does not respond", NodeName(*node)),
        }));
    }

    reasons
}

fn names(nodes: Vec<u64>) -> Vec<NodeName> {
    nodes.into_iter().map(NodeName).collect()
}

/// The shard that stores a customer's profile, and the shard's leader.
#[derive(schemars::JsonSchema, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Location<'a> {
    customer_id: &'a str,
    /// Number of the shard that stores the profile.
    pub shard: u16,
    /// Leader of the shard, if one is known.
    pub leader: Option<NodeName>,
    /// The address of the shard leader's HTTP API.
    pub http_address: Option<String>,
}

/// The result of a cluster operation.
#[derive(schemars::JsonSchema, serde::Serialize, serde::Deserialize)]
pub struct Done {
    /// A sentence that says what was done.
    pub message: String,
}

record! {
    /// Options for removing a node.
    pub struct Remove {
        /// Allows removing the node even if shards are left with fewer replicas.
        pub reduce_redundancy: bool => "reduceRedundancy" = false,
    }
}

record! {
    /// Options for recovering a shard.
    pub struct Recover {
        /// Accepts that data held only by the lost replicas may be lost.
        pub accept_loss: bool => "acceptLoss" = false,
    }
}

bounded! {
    /// A number of shards, from 1 to 256.
    pub struct ShardCount(u16): 1..=SHARDS_MAX;
}

bounded! {
    /// A limit on the number of shards, from 0 to 256.
    pub struct ShardLimit(u16): 0..=SHARDS_MAX;
}

record! {
    /// A request to raise the number of shards.
    pub struct Scale {
        /// The new number of shards, at most 256. It must be larger than the current number.
        pub shards: ShardCount => "shards",
    }
}

record! {
    /// The settings of automatic scaling.
    pub struct Autoscale {
        /// The number of shards up to which the cluster scales by itself, at most 256. 0 switches automatic scaling off.
        pub max_shards: ShardLimit => "maxShards",
    }
}

record! {
    /// A request to transfer a shard's leadership.
    pub struct Transfer {
        /// The node that should become leader.
        pub node: NodeName => "node",
    }
}

/// `GET /cluster/status`: returns the state of the cluster and of each node.
pub async fn status(ctx: Arc<RequestContext>) -> HandlerResult {
    let report = ctx.handle().report();
    let health = ctx.handle().status();

    let answer = Status {
        cluster: format!("{:032x}", report.cluster),
        node: NodeName(report.node),
        is_ready: health.ready,
        reasons: health.reasons,
        notice: ctx.handle().notice(),
        catalog_revision: health.revision.0,
        meta_leader: report.meta_leader.map(NodeName),
        feature_level: ctx.handle().roster().level().0,
        shards: health.shards,
        slots_to_move: ctx.handle().roster().scaled().map_or(0, |map| map.slots_to_move()),
        redundancy: in_words(spare_nodes(&report)),
        nodes: report.nodes.into_iter().map(Node::from).collect(),
    };
    Ok(json_ok(&answer))
}

/// `GET /cluster/shards`: lists the Raft groups with their members and replication lag.
pub async fn shards(ctx: Arc<RequestContext>) -> HandlerResult {
    let progress = ctx.handle().progress().await;
    let report = ctx.handle().report();
    let pending = pending(&report, &progress);
    let shards = report.groups.into_iter().map(|group| Shard::new(group, &progress)).collect();
    Ok(json_ok(&Shards { shards, pending, max_shards: ctx.handle().roster().autoscale() }))
}

/// `GET /cluster/locate?customerId=`: finds the shard of a customer of the caller's tenant.
pub async fn locate(ctx: Arc<RequestContext>) -> HandlerResult {
    let customer_id = ctx.query.get("customerId");
    let customer_id = customer_id
        .ok_or_else(|| Problem::invalid("/query/customerId", "is required; give the id of the customer to locate"))?;
    let shard = ctx.handle().shard_number(ctx.tenant(), &CustomerId::new(customer_id));
    let ClusterReport { groups, nodes, .. } = ctx.handle().report();
    let leader = groups.into_iter().find(|group| group.shard == Some(shard)).and_then(|group| group.leader);
    let address = nodes.into_iter().find(|node| Some(node.node) == leader).map(|node| node.http_address);
    let location = Location { customer_id, shard: shard.0, leader: leader.map(NodeName), http_address: address };
    Ok(json_ok(&location))
}

/// `POST /cluster/nodes/{node}/drain`: moves a node's leaderships and replicas to other nodes.
pub async fn drain(ctx: Arc<RequestContext>) -> HandlerResult {
    let node = node(&ctx)?;
    operate(&ctx, Operation::Drain { node }).await
}

/// `POST /cluster/nodes/{node}/undrain`: lets a drained node hold replicas and lead shards again.
pub async fn undrain(ctx: Arc<RequestContext>) -> HandlerResult {
    let node = node(&ctx)?;
    operate(&ctx, Operation::Undrain { node }).await
}

/// `POST /cluster/nodes/{node}/remove`: permanently removes a node from the cluster.
pub async fn remove(ctx: Arc<RequestContext>) -> HandlerResult {
    let node = node(&ctx)?;
    let Remove { reduce_redundancy } = ctx.options()?;
    operate(&ctx, Operation::Remove { node, reduce_redundancy }).await
}

/// `POST /cluster/shards/{shard}/transfer`: makes the node in the body the leader of a Raft group.
pub async fn transfer(ctx: Arc<RequestContext>) -> HandlerResult {
    let name = ctx.param("shard");
    let group = match (name, name.parse()) {
        (META, _) => Group::Meta,
        (_, Ok(shard)) => Group::Shard(ShardId(shard)),
        (_, Err(_)) => {
            return Err(Problem::invalid("/path/shard", "must be a shard number, or \"meta\" for the catalog"));
        }
    };
    let body: Transfer = typed(&ctx.json()?)?;
    operate(&ctx, Operation::Transfer { group, node: body.node.0 }).await
}

/// `POST /cluster/shards/{shard}/recover`: recovers a shard that has permanently lost most of its replicas.
pub async fn recover(ctx: Arc<RequestContext>) -> HandlerResult {
    let shard = ctx.param("shard").parse().map(ShardId);
    let shard = shard
        .map_err(|_| Problem::invalid("/path/shard", "must be a shard number, as listed by GET /cluster/shards"))?;
    let Recover { accept_loss } = ctx.options()?;
    operation_response(ctx.handle().recover(shard, accept_loss, caller(&ctx), ctx.deadline).await?)
}

/// `POST /cluster/rebalance`: spreads the leaderships of shards evenly over the nodes.
pub async fn rebalance(ctx: Arc<RequestContext>) -> HandlerResult {
    operate(&ctx, Operation::Rebalance).await
}

/// `POST /cluster/scale`: adds shards, and starts to move customers to them.
pub async fn scale(ctx: Arc<RequestContext>) -> HandlerResult {
    let Scale { shards: ShardCount(shards) } = typed(&ctx.json()?)?;
    operate(&ctx, Operation::Scale { shards }).await
}

/// `POST /cluster/autoscale`: sets the number of shards up to which the cluster scales by itself.
pub async fn autoscale(ctx: Arc<RequestContext>) -> HandlerResult {
    let Autoscale { max_shards: ShardLimit(max_shards) } = typed(&ctx.json()?)?;
    operate(&ctx, Operation::Autoscale { max_shards }).await
}

fn node(ctx: &RequestContext) -> Result<u64, Problem> {
    NodeName::parse(ctx.param("node")).map(|name| name.0).ok_or_else(|| Problem::invalid("/path/node", NO_NODE))
}

/// Returns the caller's name as it appears in logs.
pub fn caller(ctx: &RequestContext) -> String {
    let Identity { tenant, key, name, .. } = &*ctx.identity;
    format!("{} of {tenant}", key.as_ref().unwrap_or(name))
}

async fn operate(ctx: &RequestContext, operation: Operation) -> HandlerResult {
    tracing::warn!(
        by = caller(ctx),
        ?operation,
        "an operator requested a cluster operation; no action is needed if you expect this from the caller in `by`, \
         and otherwise revoke that caller's access"
    );
    let done = ctx.handle().operate(operation, ctx.deadline).await?;
    operation_response(done.inspect_err(|reason| {
        tracing::warn!(
            by = caller(ctx),
            reason,
            "the cluster operation was refused, and the caller was told the reason"
        )
    }))
}

/// Converts the result of a cluster operation to a response: 200 with a message, or 409 with the refusal.
fn operation_response(done: Result<String, String>) -> HandlerResult {
    match done {
        Ok(message) => Ok(json_ok(&Done { message })),
        Err(message) => Err(Problem::Conflict { message, faults: Vec::new() }),
    }
}

/// Returns how many nodes may fail now while every Raft group keeps a majority. A node that cannot write counts as
/// failed.
pub fn spare_nodes(report: &ClusterReport) -> usize {
    let is_up = |node: &&u64| report.nodes.iter().any(|known| known.node == **node && known.is_up && known.can_write);
    let spare = |group: &GroupReport| {
        let majority = group.voters.len() / 2 + 1;
        let votes = |node: &&u64| is_up(node) && !group.renewing.contains(*node);
        group.voters.iter().filter(votes).count().saturating_sub(majority)
    };
    report.groups.iter().map(spare).min().unwrap_or(0)
}

fn in_words(spare: usize) -> String {
    match spare {
        0 => "none".to_owned(),
        1 => "one node".to_owned(),
        2 => "two nodes".to_owned(),
        more => format!("{more} nodes"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(up: &[bool], groups: &[&[u64]]) -> ClusterReport {
        let nodes = (1..).zip(up).map(|(node, is_up)| NodeReport {
            feature_level: 1,
            node,
            peer_address: String::new(),
            http_address: String::new(),
            zone: String::new(),
            standing: NodeStanding::Up,
            is_up: *is_up,
            can_write: true,
            leads: 0,
            replicas: 0,
        });
        let groups = groups.iter().map(|voters| GroupReport {
            slots: 1,
            shard: None,
            leader: None,
            term: 0,
            voters: voters.to_vec(),
            learners: Vec::new(),
            renewing: Vec::new(),
            target: None,
            recovery: None,
        });
        ClusterReport { cluster: 1, node: 1, meta_leader: None, nodes: nodes.collect(), groups: groups.collect() }
    }

    #[test]
    fn a_voter_that_is_being_renewed_is_none_to_spare() {
        let mut report = report(&[true; 3], &[&[1, 2, 3]]);
        report.groups[0].renewing = vec![2];
        assert_eq!(spare_nodes(&report), 0);
    }

    #[test]
    fn redundancy_is_what_the_weakest_group_can_lose() {
        for (up, groups, words) in [
            (&[true][..], &[&[1][..]][..], "none"),
            (&[true; 2], &[&[1], &[1, 2]], "none"),
            (&[true; 3], &[&[1, 2, 3], &[1, 2, 3]], "one node"),
            (&[true; 3], &[&[1, 2, 3], &[2]], "none"),
            (&[true, true, false], &[&[1, 2, 3]], "none"),
            (&[true, false, false], &[&[1, 2, 3]], "none"),
            (&[true; 5], &[&[1, 2, 3, 4, 5]], "two nodes"),
            (&[true; 7], &[&[1, 2, 3, 4, 5, 6, 7]], "3 nodes"),
            (&[true], &[], "none"),
        ] {
            assert_eq!(in_words(spare_nodes(&report(up, groups))), words, "{up:?} {groups:?}");
        }
    }

    #[test]
    fn a_node_has_one_name() {
        assert_eq!(NodeName::parse("n3"), Some(NodeName(3)));
        for text in ["", "n", "3", "n0", "n03", "n-3", "n+3", "N3", "n3 ", "n99999999999999999999"] {
            assert_eq!(NodeName::parse(text), None, "{text:?}");
        }
    }
}
