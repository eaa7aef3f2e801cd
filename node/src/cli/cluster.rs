//! `proffer cluster …`: inspects and operates a cluster over HTTP, through any of its nodes.

use std::fmt::Write as _;
use std::io::Write as _;
use std::time::Duration;

use anyhow::Context;
use clap::{Subcommand, ValueEnum};
use hyper::{Method, StatusCode};
use proffer_api::answers::cluster::{Done, Location, Recovered, ShardName, Shards, Status};
use proffer_api::answers::doctor::{Diagnosis, Replica};
use proffer_api::answers::tenants;
use proffer_api::wire::node::NodeName;
use proffer_cluster::client::decision_log::STILL_COPYING;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout};

use crate::cli::import::segment;
use crate::cli::table::{cell, new_table};
use crate::client::{Client, Problem, Target, has_status, typed};

/// The hint that error messages give an operator whose cluster has no leader.
const RECOVERY_HINT: &str = "if nodes are down, start them with their disks; if a majority is lost for good, run \
    `proffer cluster recover` for a shard or `proffer recover-meta` for the catalog (docs/operations/recovery.md)";

/// Interval between the status requests of `proffer cluster wait`.
const WAIT_POLL: Duration = Duration::from_millis(250);
/// Maximum number of reasons that `proffer cluster wait` lists when it times out.
const REASONS_LISTED_MAX: usize = 10;

/// Arguments of `proffer cluster`.
#[derive(Debug, clap::Args)]
pub struct ClusterArgs {
    #[command(subcommand)]
    command: ClusterCommand,
    /// Output format.
    #[arg(long, value_enum, default_value = "table", global = true)]
    output: Output,
    #[command(flatten)]
    target: Target,
}

/// The output format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Output {
    /// Tables for people to read.
    Table,
    /// The node's JSON response.
    Json,
}

#[derive(Debug, Subcommand)]
enum ClusterCommand {
    /// Show the nodes, and how many of them the cluster can lose.
    Status,
    /// Show each shard's leader, replicas, lag and pending membership change.
    Shards,
    /// Wait until every replica has caught up and no move is pending.
    ///
    /// Fails at the timeout, and lists what is left.
    Wait {
        /// Maximum time to wait, in seconds.
        #[arg(long, default_value_t = 600, value_name = "SECONDS", value_parser = clap::value_parser!(u32).range(1..))]
        timeout: u32,
        /// Also wait until the cluster has at least this many nodes.
        #[arg(long, default_value_t = 1)]
        nodes: usize,
    },
    /// Check the cluster for problems.
    ///
    /// Compares the replicas' state, and checks clocks, disks and stranded units. Fails if it finds a problem.
    Doctor,
    /// Show where a customer's profile is stored.
    Locate {
        /// Customer id.
        customer: String,
    },
    /// Move all leaderships and replicas off a node while it keeps serving clients.
    Drain {
        /// Node name, such as n3.
        #[arg(value_parser = node_id)]
        node: String,
    },
    /// Cancel a drain.
    Undrain {
        /// Node name, such as n3.
        #[arg(value_parser = node_id)]
        node: String,
    },
    /// Permanently remove a drained or dead node from the cluster.
    Remove {
        /// Node name, such as n3.
        #[arg(value_parser = node_id)]
        node: String,
        /// Remove the node even if shards are left with fewer replicas.
        #[arg(long)]
        reduce_redundancy: bool,
        /// Maximum time to wait while other nodes copy the decision log, in seconds.
        #[arg(long, default_value_t = 600, value_name = "SECONDS")]
        timeout: u32,
    },
    /// Transfer the leadership of a shard to another node.
    Transfer {
        /// Shard number, or `meta` for the catalog's group.
        #[arg(value_parser = shard_id)]
        shard: String,
        /// Node name, such as n3. The node must be a voter of the shard.
        #[arg(value_parser = node_id)]
        node: String,
    },
    /// Recover a shard that has permanently lost its majority.
    ///
    /// Uses the most recent remaining replica.
    Recover {
        /// Shard number.
        #[arg(long)]
        shard: u16,
        /// Accept that data held only by the lost replicas may be lost. Without this flag, the command only reports what may be lost.
        #[arg(long)]
        accept_loss: bool,
    },
    /// Spread leaderships and replicas evenly.
    Rebalance,
    /// Add shards, and move customers to them in the background.
    Scale {
        /// The new number of shards, at most 256.
        #[arg(long, value_name = "N")]
        shards: u16,
    },
    /// Show or set the number of shards up to which the cluster scales by itself.
    Autoscale {
        /// The largest number of shards, at most 256. 0 switches automatic scaling off.
        #[arg(long, value_name = "N")]
        max_shards: Option<u16>,
    },
    /// List the tenants, and the number of API keys of each.
    Tenants,
    /// Create a tenant.
    ///
    /// Then create its first key with `proffer keys create NAME --role admin --of TENANT`.
    AddTenant {
        /// Name of the tenant. It cannot be changed later.
        name: String,
    },
}

/// Parses a node name, `n3` or `3`, and returns it as `n3`.
fn node_id(text: &str) -> Result<String, String> {
    match text.strip_prefix('n').unwrap_or(text).parse::<u64>() {
        Ok(number) if number > 0 => Ok(format!("n{number}")),
        _ => Err("must be a node's id, like n3; `proffer cluster status` lists the nodes".to_owned()),
    }
}

fn shard_id(text: &str) -> Result<String, String> {
    match text {
        "meta" => Ok(text.to_owned()),
        number => number.parse::<u16>().map(|number| number.to_string()).map_err(|_| {
            "must be a shard's number, such as 3, or meta; `proffer cluster shards` lists the shards".to_owned()
        }),
    }
}

impl ClusterCommand {
    /// Returns the method, path and body of the command's HTTP call.
    fn call(&self) -> (Method, String, Value) {
        let read = |path: &str| (Method::GET, path.to_owned(), Value::Null);
        let change = |path: String, body: Value| (Method::POST, path, body);
        let none = || json!({});

        match self {
            ClusterCommand::Status => read("/cluster/status"),
            ClusterCommand::Shards | ClusterCommand::Wait { .. } | ClusterCommand::Autoscale { max_shards: None } => {
                read("/cluster/shards")
            }
            ClusterCommand::Doctor => read("/cluster/doctor"),
            ClusterCommand::Locate { customer } => read(&format!("/cluster/locate?customerId={}", segment(customer))),
            ClusterCommand::Drain { node } => change(format!("/cluster/nodes/{node}/drain"), none()),
            ClusterCommand::Undrain { node } => change(format!("/cluster/nodes/{node}/undrain"), none()),
            ClusterCommand::Remove { node, reduce_redundancy, .. } => {
                change(format!("/cluster/nodes/{node}/remove"), json!({"reduceRedundancy": reduce_redundancy}))
            }
            ClusterCommand::Transfer { shard, node } => {
                change(format!("/cluster/shards/{shard}/transfer"), json!({"node": node}))
            }
            ClusterCommand::Recover { shard, accept_loss } => {
                change(format!("/cluster/shards/{shard}/recover"), json!({"acceptLoss": accept_loss}))
            }
            ClusterCommand::Rebalance => change("/cluster/rebalance".to_owned(), none()),
            ClusterCommand::Scale { shards } => change("/cluster/scale".to_owned(), json!({"shards": shards})),
            ClusterCommand::Autoscale { max_shards: Some(max_shards) } => {
                change("/cluster/autoscale".to_owned(), json!({"maxShards": max_shards}))
            }
            ClusterCommand::Tenants => read("/cluster/tenants"),
            ClusterCommand::AddTenant { name } => change("/cluster/tenants".to_owned(), json!({"tenant": name})),
        }
    }

    /// Returns the part of the node's answer that `--output json` prints.
    fn as_json(&self, answer: &Value) -> Value {
        match self {
            ClusterCommand::Autoscale { max_shards: None } => json!({"maxShards": answer["maxShards"]}),
            ClusterCommand::Autoscale { max_shards } => json!({"maxShards": max_shards, "message": answer["message"]}),
            _ => answer.clone(),
        }
    }

    /// Formats the node's answer to this command as human-readable text.
    fn render(&self, answer: &Value) -> anyhow::Result<String> {
        Ok(match self {
            ClusterCommand::Status => status(&typed(answer)?),
            ClusterCommand::Shards => shards(&typed(answer)?),
            ClusterCommand::Wait { .. } => "every replica has caught up, and no move is pending\n".to_owned(),
            ClusterCommand::Autoscale { max_shards: None } => autoscale(&typed(answer)?),
            ClusterCommand::Doctor => diagnosis(&typed(answer)?),
            ClusterCommand::Locate { .. } => location(&typed(answer)?),
            ClusterCommand::Tenants => tenants(&typed(answer)?),
            ClusterCommand::AddTenant { name } => format!("created tenant {name}\n"),
            _ => format!("{}\n", typed::<Done>(answer)?.message),
        })
    }
}

/// Repeats a removal while nodes copy the decision log, for at most `seconds`.
async fn repeat_while_copying(remove: impl AsyncFn() -> anyhow::Result<Value>, seconds: u32) -> anyhow::Result<Value> {
    let deadline = Instant::now() + Duration::from_secs(seconds.into());
    let mut last_reason = String::new();
    loop {
        let mut reason = match remove().await {
            Err(error) if error.to_string().contains(STILL_COPYING) => error.to_string(),
            answer => return answer.map_err(with_recovery_hint),
        };
        // The node's remedy is to retry, which this loop does.
        reason.truncate(reason.find(';').unwrap_or(reason.len()));

        anyhow::ensure!(
            Instant::now() < deadline,
            "the node was not removed within {seconds} s ({reason}); run the command again to continue"
        );
        if last_reason != reason {
            eprintln!("waiting: {reason}");
            last_reason = reason;
        }
        sleep(WAIT_POLL).await;
    }
}

/// Runs `proffer cluster`.
///
/// # Errors
/// When the node refuses or cannot be reached.
pub async fn run(args: ClusterArgs) -> anyhow::Result<()> {
    let client = Client::new(args.target)?;
    let (method, path, body) = args.command.call();
    let call = async || client.call(method.clone(), &path, &body).await;
    let answer = match args.command {
        ClusterCommand::Wait { timeout, nodes } => wait(&client, &path, timeout, nodes).await?,
        ClusterCommand::Remove { timeout, .. } => repeat_while_copying(call, timeout).await?,
        _ => call().await.map_err(with_recovery_hint)?,
    };

    let mut out = std::io::stdout().lock();
    match args.output {
        Output::Table => write!(out, "{}", args.command.render(&answer)?),
        Output::Json => writeln!(out, "{:#}", args.command.as_json(&answer)),
    }
    .context("cannot write to standard output (check the pipe or file that receives it)")?;

    if matches!(args.command, ClusterCommand::Doctor) {
        let count = typed::<Diagnosis>(&answer)?.findings.len();
        anyhow::ensure!(
            count == 0,
            "the doctor found problems: {count}, listed above; do what each finding says, and run `proffer cluster \
             doctor` again"
        );
    }
    Ok(())
}

/// Polls `path` until the cluster has settled with at least `nodes` nodes, and returns the last answer. Keeps polling
/// while the node is down or not ready. Fails after `seconds`, or at once if the node refuses the request.
async fn wait(client: &Client, path: &str, seconds: u32, nodes: usize) -> anyhow::Result<Value> {
    let mut reasons = vec!["the node at --url did not answer; check that it is running".to_owned()];
    let is_final =
        |Problem { status, .. }: &Problem| status.is_client_error() && *status != StatusCode::TOO_MANY_REQUESTS;

    let settled = timeout(Duration::from_secs(seconds.into()), async {
        loop {
            match client.call(Method::GET, path, &Value::Null).await {
                Ok(answer) => {
                    let Shards { shards, pending, .. } = typed(&answer)?;
                    reasons = pending;
                    // Every node holds a replica of the meta group, which is listed first.
                    let members = shards.first().map_or(0, |meta| meta.lag.len());
                    if reasons.is_empty() && members >= nodes {
                        return Ok(answer);
                    } else if reasons.is_empty() {
                        reasons.push(format!(
                            "the cluster has {members} of {nodes} nodes; start the others, or lower --nodes"
                        ));
                    }
                }
                Err(error) if error.downcast_ref().is_some_and(is_final) => return Err(error),
                Err(error) => reasons = vec![format!("{error:#}")],
            }
            sleep(WAIT_POLL).await;
        }
    });

    if let Ok(settled) = settled.await {
        return settled;
    }

    if reasons.len() > REASONS_LISTED_MAX {
        let more = reasons.drain(REASONS_LISTED_MAX..).count();
        reasons.push(format!("and {more} more"));
    }
    anyhow::bail!(
        "the cluster has not settled within {seconds} s; raise --timeout, or resolve what is pending:\n  {}",
        reasons.join("\n  ")
    )
}

/// Adds troubleshooting hints to a 503 error, which a node returns when its cluster has no majority.
fn with_recovery_hint(error: anyhow::Error) -> anyhow::Error {
    if has_status(&error, StatusCode::SERVICE_UNAVAILABLE) {
        return anyhow::anyhow!(
            "{error}\nif this persists, GET /readyz?verbose with a monitor or operator key shows why\n{RECOVERY_HINT}"
        );
    }
    error
}

/// Renders the state of the cluster and a table of its nodes.
pub fn status(status: &Status) -> String {
    let mut nodes = new_table(&["node", "zone", "clients", "nodes", "state", "leads", "replicas"]);
    for node in &status.nodes {
        let fault = if node.is_up { (!node.can_write).then_some("disk full") } else { Some("down") };
        let state = match (fault, &*node.standing) {
            (None, standing) => standing.to_owned(),
            (Some(fault), "up") => fault.to_owned(),
            (Some(fault), standing) => format!("{standing}, {fault}"),
        };
        nodes.add_row([
            node.node.to_string(),
            node.zone.clone(),
            node.http_address.clone(),
            node.peer_address.clone(),
            state,
            node.leads.to_string(),
            node.replicas.to_string(),
        ]);
    }

    let Status { cluster, shards, redundancy, catalog_revision, feature_level, .. } = status;
    let leader = status.meta_leader.map_or("no node".to_owned(), |node| node.to_string());
    let mut out = format!(
        "cluster {cluster} · shards: {shards} · redundancy: {redundancy} · feature level: {feature_level}\n\
         catalog: revision {catalog_revision}, led by {leader}\n{nodes}\n"
    );

    // Writing to a String cannot fail.
    let highest = status.nodes.iter().map(|node| node.feature_level).max().unwrap_or_default();
    for node in status.nodes.iter().filter(|node| node.feature_level < highest) {
        let _ = writeln!(out, "upgrade: feature level {highest} waits for {}", node.node);
    }
    if status.slots_to_move > 0 {
        let _ = writeln!(out, "scaling: {} hash slots have yet to move", status.slots_to_move);
    }

    for reason in &status.reasons {
        let _ = writeln!(out, "{} says: {reason}", status.node);
    }
    if !status.reasons.is_empty() && status.nodes.iter().any(|node| !node.is_up) {
        let _ = writeln!(out, "{RECOVERY_HINT}");
    }
    out
}

fn names<'a>(nodes: impl IntoIterator<Item = &'a NodeName>) -> String {
    nodes.into_iter().map(NodeName::to_string).collect::<Vec<_>>().join(" ")
}

fn shards(all @ Shards { shards, pending, .. }: &Shards) -> String {
    let mut table = new_table(&["shard", "slots", "leader", "term", "voters", "learners", "lag", "becoming"]);
    for shard in shards {
        let becoming = shard.target.as_ref().map(|target| match target.learners.is_empty() {
            true => names(&target.voters),
            false => format!("{} + {}", names(&target.voters), names(&target.learners)),
        });
        let lagging = shard.lag.iter().filter(|(_, lag)| **lag != Some(0));
        let lags = lagging.map(|(node, lag)| format!("{node}: {}", lag.map_or("?".to_owned(), |lag| lag.to_string())));
        table.add_row([
            shard.shard.to_string(),
            cell(matches!(shard.shard, ShardName::Number(_)).then_some(shard.slots)),
            shard.leader.map_or("none".to_owned(), |node| node.to_string()),
            shard.term.to_string(),
            names(&shard.voters),
            names(&shard.learners),
            lags.collect::<Vec<_>>().join(", "),
            cell(becoming),
        ]);
    }

    let mut out = format!("{table}\n{}", autoscale(all));
    if !pending.is_empty() {
        out.push_str("the cluster has not settled; `proffer cluster wait` returns when it has\n");
    }
    for shard in shards {
        if let Some(Recovered { generation, by, at }) = &shard.recovered {
            // Writing to a String cannot fail.
            let _ = writeln!(out, "shard {} was force-recovered by {by} at {at}: generation {generation}", shard.shard);
        }
    }
    out
}

fn autoscale(Shards { shards, max_shards, .. }: &Shards) -> String {
    // The list includes the catalog's group.
    match usize::from(*max_shards) {
        0 => "automatic scaling is off\n".to_owned(),
        limit if limit < shards.len() => format!("automatic scaling: the limit of {limit} is reached\n"),
        limit => format!("automatic scaling: up to {limit} shards\n"),
    }
}

fn diagnosis(diagnosis: &Diagnosis) -> String {
    let mut nodes = new_table(&["node", "clock", "disk free"]);
    for node in &diagnosis.nodes {
        let clock = node.clock_ahead_ms.map_or("?".to_owned(), |ms| {
            let direction = if ms < 0 { "behind" } else { "ahead" };
            format!("{} ms {direction}", ms.unsigned_abs())
        });
        let free = node.disk_free_bytes.map_or("?".to_owned(), |bytes| format!("{} MiB", bytes >> 20));
        nodes.add_row([node.node.to_string(), clock, free]);
    }
    let mut shards = new_table(&["shard", "after entry", "matching", "deviating", "not compared"]);
    for shard in &diagnosis.shards {
        let nodes_where = |is: fn(&Replica) -> bool| {
            names(shard.replicas.iter().filter(|replica| is(replica)).map(|replica| &replica.node))
        };
        shards.add_row([
            shard.shard.to_string(),
            cell(shard.entry),
            nodes_where(|replica| replica.state_hash.is_some() && !replica.deviates),
            nodes_where(|replica| replica.deviates),
            nodes_where(|replica| replica.state_hash.is_none()),
        ]);
    }
    let findings = match diagnosis.findings.is_empty() {
        true => "no problems found".to_owned(),
        false => diagnosis.findings.join("\n"),
    };
    format!("{nodes}\n{shards}\n{findings}\n")
}

fn tenants(tenants: &tenants::List) -> String {
    let mut table = new_table(&["tenant", "created", "keys"]);
    for tenant in &tenants.items {
        table.add_row([&tenant.tenant, &tenant.created_at, &tenant.api_keys.to_string()]);
    }
    format!("{table}\n")
}

fn location(location: &Location<'_>) -> String {
    let leader = match (location.leader, &location.http_address) {
        (Some(node), Some(address)) => format!("led by {node} at {address}"),
        (Some(node), None) => format!("led by {node}"),
        (None, _) => "no leader".to_owned(),
    };
    format!("shard {}, {leader}\n", location.shard)
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Debug, Parser)]
    struct Line {
        #[command(flatten)]
        cluster: ClusterArgs,
    }

    #[tokio::test(start_paused = true)]
    async fn a_removal_waits_for_the_copy_of_the_log_until_its_timeout() {
        let calls = std::cell::Cell::new(0);
        let remove = async || match calls.replace(calls.get() + 1) {
            0..=2 => anyhow::bail!("n4 {STILL_COPYING} of n3"),
            _ => Ok(json!("removed")),
        };
        let error = repeat_while_copying(&remove, 0).await.unwrap_err();
        assert!(error.to_string().starts_with("the node was not removed within 0 s"), "{error}");
        assert_eq!(repeat_while_copying(&remove, 600).await.unwrap(), "removed");
        assert!(repeat_while_copying(async || anyhow::bail!("drain it first"), 600).await.is_err());
    }

    fn parse(line: &str) -> Result<ClusterArgs, clap::Error> {
        Ok(Line::try_parse_from(["cluster"].into_iter().chain(line.split_whitespace()))?.cluster)
    }

    #[test]
    fn each_command_is_one_call() {
        for (line, method, path, body) in [
            ("status", Method::GET, "/cluster/status", Value::Null),
            ("shards --output json", Method::GET, "/cluster/shards", Value::Null),
            ("wait --timeout 5 --nodes 3", Method::GET, "/cluster/shards", Value::Null),
            ("doctor", Method::GET, "/cluster/doctor", Value::Null),
            ("locate a&b=%é", Method::GET, "/cluster/locate?customerId=a%26b%3D%25%C3%A9", Value::Null),
            ("drain n2", Method::POST, "/cluster/nodes/n2/drain", json!({})),
            ("undrain 2", Method::POST, "/cluster/nodes/n2/undrain", json!({})),
            ("remove n2", Method::POST, "/cluster/nodes/n2/remove", json!({"reduceRedundancy": false})),
            (
                "remove n2 --reduce-redundancy",
                Method::POST,
                "/cluster/nodes/n2/remove",
                json!({"reduceRedundancy": true}),
            ),
            ("transfer 07 n3", Method::POST, "/cluster/shards/7/transfer", json!({"node": "n3"})),
            ("transfer meta n3", Method::POST, "/cluster/shards/meta/transfer", json!({"node": "n3"})),
            ("recover --shard 7", Method::POST, "/cluster/shards/7/recover", json!({"acceptLoss": false})),
            ("recover --shard 7 --accept-loss", Method::POST, "/cluster/shards/7/recover", json!({"acceptLoss": true})),
            ("rebalance", Method::POST, "/cluster/rebalance", json!({})),
            ("autoscale", Method::GET, "/cluster/shards", Value::Null),
            ("autoscale --max-shards 0", Method::POST, "/cluster/autoscale", json!({"maxShards": 0})),
            ("tenants", Method::GET, "/cluster/tenants", Value::Null),
            ("add-tenant acme", Method::POST, "/cluster/tenants", json!({"tenant": "acme"})),
        ] {
            let call = parse(line).unwrap().command.call();
            assert_eq!(call, (method, path.to_owned(), body), "{line}");
        }
    }

    #[test]
    fn what_is_no_node_or_shard_is_refused_before_a_call() {
        for line in [
            "drain",
            "drain n0",
            "drain web",
            "transfer n1 n2",
            "transfer 1",
            "transfer 70000 n1",
            "wait --timeout 0",
            "recover",
            "recover --shard meta",
        ] {
            assert!(parse(line).is_err(), "{line}");
        }
    }

    #[test]
    fn only_an_unavailable_node_names_the_runbooks() {
        use proffer_api::problem::Problem::{Forbidden, Unavailable};
        let outcome = proffer_cluster::Outcome::NotApplied;
        let unavailable = Unavailable { message: "why".to_owned(), retry_after_ms: 1, outcome };
        for (problem, names) in [(unavailable, true), (Forbidden("why".to_owned()), false)] {
            let output = with_recovery_hint(Problem::from(problem).into()).to_string();
            assert!(output.contains("why") && output.contains("recovery.md") == names, "{output}");
        }
    }

    #[test]
    fn answers_are_tables() {
        let answer = json!({"cluster": "c0ffee", "node": "n1", "metaLeader": "n2", "catalogRevision": 9, "shards": 4,
            "featureLevel": 1, "slotsToMove": 12, "isReady": false, "redundancy": "one node", "reasons": ["no leader for shard 3"], "nodes": [
            {"node": "n1", "zone": "a", "httpAddress": "h:1", "peerAddress": "h:2", "standing": "up", "isUp": true, "canWrite": false, "featureLevel": 2, "leads": 3, "replicas": 5},
            {"node": "n2", "zone": "b", "httpAddress": "i:1", "peerAddress": "i:2", "standing": "draining", "isUp": false, "canWrite": true, "featureLevel": 1, "leads": 0, "replicas": 2}]});
        let output = status(&typed(&answer).unwrap());
        for part in [
            "one node",
            "led by n2",
            "draining, down",
            "disk full",
            "h:1",
            "no leader for shard 3",
            "12 hash slots",
            "feature level 2 waits for n2",
            "recovery.md",
        ] {
            assert!(output.contains(part), "{part}: {output}");
        }
        let answer = json!({"pending": [], "maxShards": 32, "shards": [{"shard": "meta", "slots": 0, "leader": null, "term": 4, "voters": ["n1"], "renewing": [],
            "learners": ["n2"], "lag": {"n1": 0, "n2": 70, "n3": null}, "target": {"voters": ["n1", "n2", "n3"], "learners": ["n4"]},
            "recovered": {"generation": 2, "by": "admin of acme", "at": "2026-11-22T12:00:00Z"}}]});
        let output = shards(&typed(&answer).unwrap());
        for part in [
            "meta",
            "none",
            " n2: 70, n3: ? ",
            "n1 n2 n3 + n4",
            "automatic scaling: up to 32 shards",
            "force-recovered by admin of acme at 2026-11-22T12:00:00Z: generation 2",
        ] {
            assert!(output.contains(part), "{part}: {output}");
        }
        let mut two_shards: Shards =
            typed(&json!({"pending": [], "maxShards": 2, "shards": vec![&answer["shards"][0]; 3]})).unwrap();
        assert!(autoscale(&two_shards).contains("the limit of 2 is reached"));
        two_shards.max_shards = 3;
        assert!(autoscale(&two_shards).contains("up to 3"));
        let answer = json!({
            "findings": ["n2 differs from the other replicas"],
            "nodes": [{"node": "n1", "answers": true, "clockAheadMs": -2, "diskFreeBytes": 3 << 20}, {"node": "n4", "answers": false, "clockAheadMs": null}],
            "shards": [{"shard": 3, "entry": 9, "replicas": [{"node": "n1", "stateHash": "ab", "deviates": false},
                {"node": "n2", "stateHash": "cd", "deviates": true}, {"node": "n4", "stateHash": null, "deviates": false}]}]});
        let output = diagnosis(&typed(&answer).unwrap());
        for part in ["2 ms behind", "3 MiB", "differs from the other replicas"] {
            assert!(output.contains(part), "{part}: {output}");
        }
        let row = output.lines().find(|line| line.contains('9')).unwrap();
        assert_eq!(row.split_whitespace().filter(|word| word.starts_with('n')).collect::<Vec<_>>(), ["n1", "n2", "n4"]);
        let answer = json!({"customerId": "ann", "shard": 3, "leader": "n1", "httpAddress": "h:1"});
        assert_eq!(location(&typed(&answer).unwrap()), "shard 3, led by n1 at h:1\n");
        let answer = json!({"customerId": "ann", "shard": 3, "leader": null});
        assert_eq!(location(&typed(&answer).unwrap()), "shard 3, no leader\n");
    }
}
