//! Measures a tenant alone, then beside a hostile one. Both call as fast as they are answered, and both have the default quotas.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use clap::ValueEnum;
use reqwest::{Method, RequestBuilder};
use serde_json::{Map, Value, json};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{Instant, sleep};

use super::{Caller, Verdict, offers, p99_ms, send, start};
use crate::run::Settings;

/// Rounds of each abuse, each on a new node. The table has medians.
const ROUNDS: usize = 3;
/// Connections of the hostile tenant.
const ATTACKERS: usize = 8;
/// Time for which load runs before it is measured.
const WARM_UP: Duration = Duration::from_millis(400);

/// The quota `callsPerSecond` of a tenant that floods.
const FLOOD_QUOTA: u32 = 200;

/// One way to load a node with one role. Most come in a large and a small size, because a threshold would stop only one of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Abuse {
    /// The hostile tenant does nothing. This row shows the noise of the measurement.
    Nothing,
    /// A channel imports 2,000 profiles a call.
    Imports,
    /// A channel imports 30 MB of profiles a call. The measurement begins with the first write.
    LargeImports,
    /// The same as dry runs, measured from the upload on.
    DryImports,
    /// An editor rewrites 1,000 offers a call.
    Catalog,
    /// An editor rewrites 30,000 offers a call. The measurement begins with the first write.
    LargeCatalog,
    /// The same as dry runs, measured from the upload on.
    DryCatalog,
    /// An editor changes a rule that 30,000 offers are compiled for.
    Edits,
    /// An editor publishes a flow with 64 ways and 16 costly regular expressions, which 30,000 offers are compiled for.
    Flows,
    /// The same, while other connections exclude offers. Every node has to enforce those before it renews its lease.
    FlowsAndExclusions,
    /// A channel sends 8,000 bytes of text to a rule that searches it for each offer.
    Expressions,
    /// The same with 64 bytes, so that the decision runs inline on its shard's leader.
    ShortExpressions,
    /// A channel begins imports and never ends them.
    Uploads,
    /// A channel asks for 50 offers, with a new idempotency key each time.
    Keys,
    /// A channel asks for 50 offers.
    Answers,
    /// A channel writes profiles with 1,000 made-up attribute names.
    Names,
    /// The same with 200 names.
    FewNames,
    /// A channel decides for all its customers.
    Batch,
    /// An editor compares two catalogs over all customers.
    WhatIf,
    /// A channel asks for ordinary decisions, and its tenant has a quota of 200 calls a second.
    Flood,
    /// The same without a quota. Two equal tenants then share the node, so the check is expected to fail. It runs only if named.
    UnlimitedFlood,
}

fn profiles(caller: &Caller, path: &str, count: usize, edition: usize) -> RequestBuilder {
    let note = "x".repeat(230);
    let line = |number| format!(r#"{{"customerId":"c{number}","attributes":{{"note":"{note}","edition":{edition}}}}}"#);
    caller.request(Method::POST, path).body((0..count).map(line).collect::<Vec<_>>().join("\n"))
}

/// Returns a flow that is costly to check and to compile. Each `edition` has other regular expressions.
fn costly_flow(edition: usize) -> Value {
    let node = |position: usize, kind, config| json!({"id": format!("n{position}"), "type": kind, "phase": 1, "position": position, "config": config});
    let pattern =
        |number| json!({"field": "name", "operator": "regex", "value": format!(r"(?i)[\w.]{{4}}{edition}_{number}")});
    let filter = node(1, "filter", json!({"conditions": (0..16).map(pattern).collect::<Vec<_>>()}));
    let fork =
        |position| node(position, "conditional", json!({"branches": [{"when": "customer.age > 3", "nodes": []}]}));
    let nodes: Vec<_> = [node(0, "inventory", json!({})), filter].into_iter().chain((2..8).map(fork)).collect();
    json!({"key": "costly", "name": "costly", "draftConfig": {"version": 2, "nodes": nodes}})
}

impl Abuse {
    fn publishes(self) -> bool {
        matches!(self, Abuse::Flows | Abuse::FlowsAndExclusions)
    }

    fn has_many_offers(self) -> bool {
        matches!(self, Abuse::LargeCatalog | Abuse::DryCatalog | Abuse::Edits) || self.publishes()
    }

    /// Waits until a large import has begun to write.
    async fn wait_until_started(self, caller: &Caller) -> anyhow::Result<()> {
        if !matches!(self, Abuse::LargeImports | Abuse::LargeCatalog) {
            return Ok(());
        }
        let path = if self == Abuse::LargeImports { "profiles/c2000" } else { "offers/o0" };
        for _ in 0..3_000 {
            if send(caller.request(Method::GET, path)).await.is_ok_and(|found| found["priority"] != 1) {
                return Ok(());
            }
            sleep(Duration::from_millis(10)).await;
        }
        bail!("{self:?} writes nothing, so it proves nothing")
    }

    /// Makes the hostile tenant, and returns a caller with its role.
    async fn prepare(self, operator: &Caller) -> anyhow::Result<Caller> {
        let caller_of =
            |created: Value| Caller::new(&operator.url, created["key"].as_str().context("no key was made")?);
        operator.post("/cluster/tenants", json!({"tenant": "hostile"})).await?;
        let admin = caller_of(
            operator.post("/cluster/tenants/hostile/api-keys", json!({"name": "admin", "roles": ["admin"]})).await?,
        )?;

        admin.add_offers(if self.has_many_offers() { 30_000 } else { 1_000 }).await?;
        send(profiles(&admin, "import/profiles", 2_000, 0)).await?;
        if matches!(self, Abuse::Expressions | Abuse::ShortExpressions | Abuse::Edits) {
            let rule = json!({"name": "unseen", "expression": "!contains(attributes.seen, offer.name)"});
            admin.post("guardrails", rule).await?;
        }
        if self.publishes() {
            admin.post("decision-flows", costly_flow(0)).await?;
        }
        if self == Abuse::Flood {
            let quotas = json!({"callsPerSecond": FLOOD_QUOTA});
            send(operator.request(Method::PUT, "/cluster/tenants/hostile/quotas").json(&quotas)).await?;
        }

        let roles = if self.has_many_offers() || matches!(self, Abuse::Catalog | Abuse::WhatIf) {
            json!(["editor", "customer-reader"])
        } else {
            json!(["channel"])
        };
        caller_of(admin.post("api-keys", json!({"name": "hostile", "roles": roles})).await?)
    }

    /// Builds a call before the measurement, because the attacker shares the machine with the node.
    fn call(self, caller: &Caller, number: usize) -> RequestBuilder {
        let post = |path, body: Value| caller.request(Method::POST, path).json(&body);
        let customer = format!("c{number}");
        let seen =
            |bytes| post("recommend", json!({"customerId": customer, "attributes": {"seen": "x".repeat(bytes)}}));
        let names = |count| {
            let names: Map<_, _> = (0..count).map(|name| (format!("n{number}_{name}"), json!(1))).collect();
            caller.request(Method::PUT, &format!("profiles/c{}", number / 2)).json(&json!({"attributes": names}))
        };

        match self {
            Abuse::Imports | Abuse::Uploads => profiles(caller, "import/profiles", 2_000, number),
            Abuse::LargeImports => profiles(caller, "import/profiles", 100_000, number),
            Abuse::DryImports => profiles(caller, "import/profiles?dryRun", 100_000, number),
            Abuse::Catalog => post("import", offers(1_000, number + 1)),
            Abuse::LargeCatalog => post("import", offers(30_000, number + 1)),
            Abuse::DryCatalog => post("import?dryRun", offers(30_000, number + 1)),
            Abuse::Edits => {
                let rule = json!({"expression": format!("offer.priority > {number}")});
                caller.request(Method::PUT, "guardrails/unseen").json(&rule)
            }
            Abuse::FlowsAndExclusions if number >= ATTACKERS => {
                let patch = json!({"emergencyExcluded": true});
                caller.request(Method::PUT, &format!("offers/o{number}")).json(&patch)
            }
            Abuse::Flows | Abuse::FlowsAndExclusions if number.is_multiple_of(2) => {
                caller.request(Method::PUT, "decision-flows/costly").json(&costly_flow(number))
            }
            Abuse::Flows | Abuse::FlowsAndExclusions => post("decision-flows/costly/publish", json!({})),
            Abuse::Expressions => seen(8_000),
            Abuse::ShortExpressions => seen(64),
            Abuse::Nothing | Abuse::Flood | Abuse::UnlimitedFlood => {
                post("recommend", json!({"customerId": customer, "limit": 3}))
            }
            Abuse::Keys | Abuse::Answers => post("recommend", json!({"customerId": customer, "limit": 50})),
            Abuse::Names => names(1_000),
            Abuse::FewNames => names(200),
            Abuse::Batch => post("batch-decisions", json!({"request": {}})),
            Abuse::WhatIf => {
                let change = json!({"kind": "offers", "id": "o1", "set": {"priority": 100}});
                post("what-if", json!({"profiles": {"request": {}}, "changes": [change]}))
            }
        }
    }

    /// Repeats two calls in turn until the sender of `stop` is dropped. Returns the statuses of the answers.
    async fn repeat(
        self,
        caller: Caller,
        calls: [RequestBuilder; 2],
        mut stop: watch::Receiver<()>,
    ) -> anyhow::Result<Vec<u16>> {
        let mut statuses = Vec::new();
        let mut stalled = TcpStream::connect(caller.url.trim_start_matches("http://")).await?;
        if self == Abuse::Uploads {
            let head = format!(
                "POST /api/v1/import/profiles HTTP/1.1\r\nHost: node\r\nX-API-Key: {}\r\nContent-Length: 100000\r\n\r\n",
                caller.key
            );
            stalled.write_all(head.as_bytes()).await?;
        }

        let work = async {
            for mut call in calls.iter().cycle().map_while(RequestBuilder::try_clone) {
                if self == Abuse::Keys {
                    call = call.header("Idempotency-Key", fastrand::u64(..));
                }
                // The node may close a connection whose body it refuses.
                let Ok(mut answer) = call.send().await else { continue };
                statuses.push(answer.status().as_u16());
                while let Ok(Some(_)) = answer.chunk().await {}
            }
        };

        tokio::select! {
            biased;
            _ = stop.changed() => {}
            () = work => bail!("the abuse ended early"),
        }
        Ok(statuses)
    }
}

/// Returns the decisions a second of so many clients, and their p99 in milliseconds. A refused call counts as taking the whole window.
async fn measure(caller: &Caller, clients: u64, window: Duration) -> (f64, f64) {
    let end = Instant::now() + window;
    let client = |caller: Caller| async move {
        let mut times = Vec::new();
        while Instant::now() < end {
            let sent = Instant::now();
            let customer = format!("c{}", fastrand::u32(..10_000));
            let answer = caller.post("recommend", json!({"customerId": customer, "limit": 3})).await;
            times.push(answer.map_or(window, |_| sent.elapsed()));
        }
        times
    };
    let times = (0..clients).map(|_| client(caller.clone())).collect::<JoinSet<_>>().join_all().await.concat();
    (times.iter().filter(|time| **time < window).count() as f64 / window.as_secs_f64(), p99_ms(times))
}

/// Rate and p99 of the other tenant alone, and the factors by which the abuse changed them.
type Measurements = [f64; 4];

async fn round(settings: &Settings, abuse: Abuse, window: Duration) -> anyhow::Result<(Measurements, Vec<u16>)> {
    let (mut cluster, victim) = start(settings, &[]).await?;
    victim.add_offers(1_000).await?;
    let hostile = abuse.prepare(&victim).await?;

    let attackers = if abuse == Abuse::Nothing { 0 } else { ATTACKERS };
    let calls: Vec<_> =
        (0..attackers).map(|number| [0, 1].map(|turn| abuse.call(&hostile, 2 * number + turn))).collect();

    measure(&victim, settings.clients, WARM_UP).await;
    let alone = measure(&victim, settings.clients, window).await;

    let (attacking, stop) = watch::channel(());
    let attacker = hostile.clone();
    // On a thread of its own, so that the other tenant's client does not wait for it.
    #[expect(clippy::disallowed_methods, reason = "this driver is never simulated")]
    let attack = spawn_blocking(move || {
        tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
            let attackers: JoinSet<_> =
                calls.into_iter().map(|calls| abuse.repeat(attacker.clone(), calls, stop.clone())).collect();
            attackers.join_all().await.into_iter().collect::<anyhow::Result<Vec<_>>>()
        })
    });

    abuse.wait_until_started(&hostile).await?;
    measure(&victim, settings.clients, WARM_UP).await;
    let beside = measure(&victim, settings.clients, window).await;

    drop(attacking);
    let statuses = attack.await??.concat();
    ensure!(
        !statuses.iter().any(|status| (400..=405).contains(status)),
        "{abuse:?} sends a wrong call, so it proves nothing"
    );

    cluster.kill(0).await?;
    Ok(([alone.0, alone.1, beside.0 / alone.0, beside.1 / alone.1], statuses))
}

/// Tries `abuses`, or all but the unlimited flood if there are none.
/// It passes if the other tenant keeps four fifths of its rate, and its p99 doubles at most.
///
/// # Errors
/// When a node cannot be started or set up.
pub async fn run(settings: &Settings, abuses: &[Abuse]) -> anyhow::Result<Verdict> {
    let abuses = if abuses.is_empty() { &Abuse::value_variants()[..Abuse::UnlimitedFlood as usize] } else { abuses };
    let window = settings.faults / (2 * ROUNDS * abuses.len()) as u32;
    let mut passed = true;
    let mut text =
        "| Abuse | Its answers | Other tenant alone | Rate kept | p99 | Holds |\n|---|---|--:|--:|--:|---|".to_owned();

    for abuse in abuses {
        let mut rounds = Vec::new();
        let mut answers = BTreeMap::<u16, u32>::new();
        for _ in 0..ROUNDS {
            let (measurements, statuses) = round(settings, *abuse, window).await?;
            rounds.push(measurements);
            for status in statuses {
                *answers.entry(status).or_default() += 1;
            }
        }

        let [rate, p99, kept, slower] = std::array::from_fn(|figure| {
            rounds.sort_by(|a, b| a[figure].total_cmp(&b[figure]));
            rounds[ROUNDS / 2][figure]
        });
        let holds = kept >= 0.8 && slower <= 2.0;
        passed &= holds;
        eprintln!("{abuse:?}: {kept:.2} of the rate, {slower:.1} times the p99");

        let answers =
            answers.iter().map(|(status, count)| format!("{count} × {status}")).collect::<Vec<_>>().join(", ");
        let percent = kept * 100.0;
        let holds = if holds { "yes" } else { "NO" };
        write!(
            text,
            "\n| {abuse:?} | {answers} | {rate:.0}/s, p99 {p99:.1} ms | {percent:.0} % | × {slower:.1} | {holds} |"
        )?;
    }

    Ok(Verdict { text, passed })
}
