//! `proffer cluster …`: what operators ask of a cluster and have it do, over HTTP through any of its nodes.

use std::fmt::Write as _;
use std::io::Write as _;
use std::time::Duration;

use anyhow::Context;
use clap::{Subcommand, ValueEnum};
use form_urlencoded::Serializer;
use hyper::{Method, StatusCode};
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use crate::cli::table;
use crate::client::{Client, Problem, Target};

/// The pages for an operator whose cluster lacks a leader.
const RUNBOOKS: &str =
    "see docs/operations/runbooks.md, and docs/operations/recovery.md if a majority of nodes is lost";

/// Interval between the requests of `wait`.
const WAIT_POLL: Duration = Duration::from_millis(250);
/// Number of reasons that `wait` lists when it times out.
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
    /// Show each Raft group's leader, members, their lag and the pending membership change.
    Shards,
    /// Wait until every replica has caught up and no move is pending. Fails at the timeout, and lists what is left.
    Wait {
        /// Longest wait, in seconds.
        #[arg(long, default_value_t = 600, value_name = "SECONDS", value_parser = clap::value_parser!(u32).range(1..))]
        timeout: u32,
        /// Also wait until the cluster has at least this many nodes.
        #[arg(long, default_value_t = 1)]
        nodes: usize,
    },
    /// Compare the replicas' state, and check clocks, disks and stranded units. Fails if it finds a problem.
    Doctor,
    /// Show where a customer's profile is stored.
    Locate {
        /// Customer id.
        customer: String,
    },
    /// Move all leaderships, then all replicas, off a node. The node keeps serving clients.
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
        /// Accept fewer replicas than before.
        #[arg(long)]
        reduce_redundancy: bool,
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
    /// Recover a shard that has permanently lost its majority, from the most recent remaining replica.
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
    /// List the tenants, and the number of API keys of each.
    Tenants,
    /// Create a tenant. Then create its first key with `proffer keys create --of TENANT`.
    AddTenant {
        /// Name of the tenant. It cannot be changed later.
        name: String,
    },
}

/// `n3` or `3`, as `n3`.
fn node_id(text: &str) -> Result<String, String> {
    match text.strip_prefix('n').unwrap_or(text).parse::<u64>() {
        Ok(number) if number > 0 => Ok(format!("n{number}")),
        Ok(_) | Err(_) => Err("must be a node's id, like n3".to_owned()),
    }
}

fn shard_id(text: &str) -> Result<String, String> {
    match text {
        "meta" => Ok(text.to_owned()),
        number => number
            .parse::<u16>()
            .map(|number| number.to_string())
            .map_err(|_| "must be a shard's number, or meta".to_owned()),
    }
}

impl ClusterCommand {
    /// Method, path and body of the call.
    fn call(&self) -> anyhow::Result<(Method, String, Value)> {
        let change = |path: String, body: Value| Ok((Method::POST, path, body));
        let none = || json!({});
        match self {
            ClusterCommand::Status => Ok((Method::GET, "/cluster/status".to_owned(), Value::Null)),
            ClusterCommand::Shards | ClusterCommand::Wait { .. } => {
                Ok((Method::GET, "/cluster/shards".to_owned(), Value::Null))
            }
            ClusterCommand::Doctor => Ok((Method::GET, "/cluster/doctor".to_owned(), Value::Null)),
            ClusterCommand::Locate { customer } => {
                let query = Serializer::new(String::new()).append_pair("customerId", customer).finish();
                Ok((Method::GET, format!("/cluster/locate?{query}"), Value::Null))
            }
            ClusterCommand::Drain { node } => change(format!("/cluster/nodes/{node}/drain"), none()),
            ClusterCommand::Undrain { node } => change(format!("/cluster/nodes/{node}/undrain"), none()),
            ClusterCommand::Remove { node, reduce_redundancy } => {
                change(format!("/cluster/nodes/{node}/remove"), json!({"reduceRedundancy": reduce_redundancy}))
            }
            ClusterCommand::Transfer { shard, node } => {
                change(format!("/cluster/shards/{shard}/transfer"), json!({"node": node}))
            }
            ClusterCommand::Recover { shard, accept_loss } => {
                change(format!("/cluster/shards/{shard}/recover"), json!({"acceptLoss": accept_loss}))
            }
            ClusterCommand::Rebalance => change("/cluster/rebalance".to_owned(), none()),
            ClusterCommand::Tenants => Ok((Method::GET, "/cluster/tenants".to_owned(), Value::Null)),
            ClusterCommand::AddTenant { name } => change("/cluster/tenants".to_owned(), json!({"tenant": name})),
        }
    }

    /// An answer to it, for people.
    fn render(&self, answer: &Value) -> String {
        match self {
            ClusterCommand::Status => status(answer),
            ClusterCommand::Shards => shards(answer),
            ClusterCommand::Wait { .. } => "every replica has caught up, and no move is pending\n".to_owned(),
            ClusterCommand::Doctor => diagnosis(answer),
            ClusterCommand::Locate { .. } => location(answer),
            ClusterCommand::Tenants => tenants(answer),
            ClusterCommand::AddTenant { name } => format!("created tenant {name}\n"),
            ClusterCommand::Drain { .. }
            | ClusterCommand::Undrain { .. }
            | ClusterCommand::Remove { .. }
            | ClusterCommand::Transfer { .. }
            | ClusterCommand::Recover { .. }
            | ClusterCommand::Rebalance => format!("{}\n", table::text(&answer["message"])),
        }
    }
}

/// Runs the command.
///
/// # Errors
/// When the node refuses or cannot be reached.
pub async fn run(args: ClusterArgs) -> anyhow::Result<()> {
    let client = Client::new(args.target)?;
    let (method, path, body) = args.command.call()?;
    let answer = if let ClusterCommand::Wait { timeout, nodes } = args.command {
        wait(&client, &path, timeout, nodes).await?
    } else {
        client.call(method, &path, &body).await.map_err(with_runbooks)?
    };
    let mut out = std::io::stdout().lock();
    match args.output {
        Output::Table => write!(out, "{}", args.command.render(&answer)),
        Output::Json => writeln!(out, "{}", serde_json::to_string_pretty(&answer)?),
    }
    .context("cannot write the answer")?;
    anyhow::ensure!(
        answer["findings"].as_array().is_none_or(Vec::is_empty),
        "the doctor found problems, which docs/operations/monitoring.md explains; {RUNBOOKS}"
    );
    Ok(())
}

/// Polls `path` until the cluster has settled with at least `nodes` nodes, and returns the last answer. A node that is down or not ready is asked
/// again. Fails after `seconds`, or at once if the node refuses the request.
async fn wait(client: &Client, path: &str, seconds: u32, nodes: usize) -> anyhow::Result<Value> {
    let mut reasons = vec!["the node does not answer".to_owned()];
    let is_final =
        |Problem { status, .. }: &Problem| status.is_client_error() && *status != StatusCode::TOO_MANY_REQUESTS;
    let settled = timeout(Duration::from_secs(seconds.into()), async {
        loop {
            match client.call(Method::GET, path, &Value::Null).await {
                Ok(answer) => {
                    reasons = answer["pending"].as_array().into_iter().flatten().map(table::text).collect();
                    // Every node holds a replica of the meta group, which is listed first.
                    let members = answer["shards"][0]["lag"].as_object().map_or(0, |lags| lags.len());
                    if reasons.is_empty() && members >= nodes {
                        return Ok(answer);
                    } else if reasons.is_empty() {
                        reasons.push(format!("the cluster has {members} of {nodes} nodes"));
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
    anyhow::bail!("the cluster has not settled within {seconds} s:\n  {}", reasons.join("\n  "))
}

/// Adds the next steps to a 503, which is the answer of a node without a majority.
fn with_runbooks(error: anyhow::Error) -> anyhow::Error {
    if error.downcast_ref::<Problem>().is_some_and(|problem| problem.status == StatusCode::SERVICE_UNAVAILABLE) {
        return anyhow::anyhow!("{error}\nGET /readyz?verbose says what the node lacks; {RUNBOOKS}");
    }
    error
}

/// The nodes of an answer to `status`.
pub fn status(answer: &Value) -> String {
    let mut nodes = table::new_table(&["node", "zone", "clients", "nodes", "state", "leads", "replicas"]);
    let listed = answer["nodes"].as_array().into_iter().flatten();
    for node in listed {
        let standing = table::text(&node["standing"]);
        let fault =
            if node["isUp"] == true { (node["canWrite"] == false).then_some("disk full") } else { Some("down") };
        let state = match (fault, standing.as_str()) {
            (None, _) => standing,
            (Some(fault), "up") => fault.to_owned(),
            (Some(fault), _) => format!("{standing}, {fault}"),
        };
        nodes.add_row([
            table::text(&node["node"]),
            table::text(&node["zone"]),
            table::text(&node["httpAddress"]),
            table::text(&node["peerAddress"]),
            state,
            table::text(&node["leads"]),
            table::text(&node["replicas"]),
        ]);
    }
    let mut out = String::new();
    // Writing to a String cannot fail.
    let _ = writeln!(
        out,
        "cluster {} · {} shards · redundancy: {}\ncatalog: revision {}, led by {}",
        table::text(&answer["cluster"]),
        table::text(&answer["shards"]),
        table::text(&answer["redundancy"]),
        table::text(&answer["catalogRevision"]),
        answer["metaLeader"].as_str().unwrap_or("no node"),
    );
    let _ = writeln!(out, "{nodes}");
    for reason in answer["reasons"].as_array().into_iter().flatten() {
        let _ = writeln!(out, "{} says: {}", table::text(&answer["node"]), table::text(reason));
    }
    if !answer["reasons"][0].is_null() {
        let _ = writeln!(out, "{RUNBOOKS}");
    }
    out
}

fn shards(answer: &Value) -> String {
    let mut shards = table::new_table(&["shard", "leader", "term", "voters", "learners", "lag", "becoming"]);
    let names = |list: &Value| {
        let names: Vec<_> = list.as_array().into_iter().flatten().map(table::text).collect();
        names.join(" ")
    };
    for shard in answer["shards"].as_array().into_iter().flatten() {
        let target = &shard["target"];
        let becoming = match (target.is_null(), names(&target["learners"]).as_str()) {
            (true, _) => String::new(),
            (false, "") => names(&target["voters"]),
            (false, learners) => format!("{} + {learners}", names(&target["voters"])),
        };
        let lagging = shard["lag"].as_object().into_iter().flatten().filter(|(_, lag)| **lag != 0);
        let lag = |(node, lag): (&String, &Value)| {
            format!("{node}: {}", lag.as_u64().map_or("?".to_owned(), |lag| lag.to_string()))
        };
        shards.add_row([
            table::text(&shard["shard"]),
            shard["leader"].as_str().unwrap_or("none").to_owned(),
            table::text(&shard["term"]),
            names(&shard["voters"]),
            names(&shard["learners"]),
            lagging.map(lag).collect::<Vec<_>>().join(", "),
            becoming,
        ]);
    }
    let mut out = format!("{shards}\n");
    if !answer["pending"][0].is_null() {
        out.push_str("the cluster has not settled; `proffer cluster wait` returns when it has\n");
    }
    for shard in answer["shards"].as_array().into_iter().flatten().filter(|shard| !shard["recovered"].is_null()) {
        let recovered = &shard["recovered"];
        // Writing to a String cannot fail.
        let _ = writeln!(
            out,
            "shard {} was force-recovered by {} at {}: generation {}",
            table::text(&shard["shard"]),
            table::text(&recovered["by"]),
            table::text(&recovered["at"]),
            table::text(&recovered["generation"]),
        );
    }
    out
}

fn diagnosis(answer: &Value) -> String {
    let each = |list: &Value| list.as_array().into_iter().flatten().cloned().collect::<Vec<_>>();
    let mut nodes = table::new_table(&["node", "clock ahead", "disk free"]);
    for node in each(&answer["nodes"]) {
        let clock = node["clockAheadMs"].as_i64().map_or("?".to_owned(), |ms| format!("{ms} ms"));
        let free = node["diskFreeBytes"].as_u64().map_or("?".to_owned(), |bytes| format!("{} MiB", bytes >> 20));
        nodes.add_row([table::text(&node["node"]), clock, free]);
    }
    let mut shards = table::new_table(&["shard", "after entry", "matching", "deviating", "not compared"]);
    for shard in each(&answer["shards"]) {
        let replicas = each(&shard["replicas"]);
        let names = |is: &dyn Fn(&Value) -> bool| {
            let names = replicas.iter().filter(|replica| is(replica)).map(|replica| table::text(&replica["node"]));
            names.collect::<Vec<_>>().join(" ")
        };
        shards.add_row([
            table::text(&shard["shard"]),
            table::text(&shard["entry"]),
            names(&|replica| !replica["stateHash"].is_null() && replica["deviates"] == false),
            names(&|replica| replica["deviates"] == true),
            names(&|replica| replica["stateHash"].is_null()),
        ]);
    }
    let findings = each(&answer["findings"]);
    let mut out = format!("{nodes}\n{shards}\n");
    // Writing to a String cannot fail.
    let _ = match findings.is_empty() {
        true => writeln!(out, "no problems found"),
        false => findings.iter().try_for_each(|finding| writeln!(out, "{}", table::text(finding))),
    };
    out
}

fn tenants(answer: &Value) -> String {
    let mut tenants = table::new_table(&["tenant", "created", "keys"]);
    for tenant in answer["items"].as_array().into_iter().flatten() {
        tenants.add_row(["tenant", "createdAt", "apiKeys"].map(|member| table::text(&tenant[member])));
    }
    format!("{tenants}\n")
}

fn location(answer: &Value) -> String {
    let leader = match (answer["leader"].as_str(), answer["httpAddress"].as_str()) {
        (Some(node), Some(address)) => format!("led by {node} at {address}"),
        (Some(node), None) => format!("led by {node}"),
        (None, _) => "no leader".to_owned(),
    };
    format!("shard {}, {leader}\n", table::text(&answer["shard"]))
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
            ("tenants", Method::GET, "/cluster/tenants", Value::Null),
            ("add-tenant acme", Method::POST, "/cluster/tenants", json!({"tenant": "acme"})),
        ] {
            let call = parse(line).unwrap().command.call().unwrap();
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
        for (status, names) in [(StatusCode::SERVICE_UNAVAILABLE, true), (StatusCode::FORBIDDEN, false)] {
            let said = with_runbooks(Problem { status, problem: json!({"detail": "why"}) }.into()).to_string();
            assert!(said.contains("why") && said.contains("recovery.md") == names, "{said}");
        }
    }

    #[test]
    fn answers_are_tables() {
        let answer = json!({"cluster": "c0ffee", "node": "n1", "metaLeader": "n2", "catalogRevision": 9, "shards": 4,
            "redundancy": "one node", "reasons": ["no leader for shard 3"], "nodes": [
            {"node": "n1", "zone": "a", "httpAddress": "h:1", "peerAddress": "h:2", "standing": "up", "isUp": true, "canWrite": false, "leads": 3, "replicas": 5},
            {"node": "n2", "zone": "b", "httpAddress": "i:1", "peerAddress": "i:2", "standing": "draining", "isUp": false, "leads": 0, "replicas": 2}]});
        let said = status(&answer);
        for part in
            ["one node", "led by n2", "draining, down", "disk full", "h:1", "no leader for shard 3", "recovery.md"]
        {
            assert!(said.contains(part), "{part}: {said}");
        }
        let said = shards(&json!({"shards": [{"shard": "meta", "leader": null, "term": 4, "voters": ["n1"],
            "learners": ["n2"], "lag": {"n1": 0, "n2": 70, "n3": null}, "target": {"voters": ["n1", "n2", "n3"], "learners": ["n4"]},
            "recovered": {"generation": 2, "by": "admin of acme", "at": "2026-11-22T12:00:00Z"}}]}));
        for part in [
            "meta",
            "none",
            " n2: 70, n3: ? ",
            "n1 n2 n3 + n4",
            "force-recovered by admin of acme at 2026-11-22T12:00:00Z: generation 2",
        ] {
            assert!(said.contains(part), "{part}: {said}");
        }
        let said = diagnosis(&json!({
            "findings": ["n2 differs from the other replicas"],
            "nodes": [{"node": "n1", "clockAheadMs": -2, "diskFreeBytes": 3 << 20}, {"node": "n4", "clockAheadMs": null}],
            "shards": [{"shard": 3, "entry": 9, "replicas": [{"node": "n1", "stateHash": "ab", "deviates": false},
                {"node": "n2", "stateHash": "cd", "deviates": true}, {"node": "n4", "stateHash": null, "deviates": false}]}]}));
        for part in ["-2 ms", "3 MiB", "differs from the other replicas"] {
            assert!(said.contains(part), "{part}: {said}");
        }
        let row = said.lines().find(|line| line.contains('9')).unwrap();
        assert_eq!(row.split_whitespace().filter(|word| word.starts_with('n')).collect::<Vec<_>>(), ["n1", "n2", "n4"]);
        assert_eq!(location(&json!({"shard": 3, "leader": "n1", "httpAddress": "h:1"})), "shard 3, led by n1 at h:1\n");
        assert_eq!(location(&json!({"shard": 3, "leader": null})), "shard 3, no leader\n");
    }
}
