//! Measures a tenant alone, then beside a hostile one. Both call as fast as they are answered, and both have the default quotas.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::time::Duration;

use anyhow::{Context, ensure};
use clap::ValueEnum;
use reqwest::{Method, RequestBuilder};
use serde_json::{Map, Value, json};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{Instant, timeout_at};

use super::{Caller, Verdict, offers, p99_ms, send, start};
use crate::run::Settings;

/// Rounds of each abuse, each on a new node. The table has medians.
const ROUNDS: usize = 3;
/// Connections of the hostile tenant.
const ATTACKERS: usize = 8;
/// Time for which load runs before it is measured.
const WARM_UP: Duration = Duration::from_millis(400);

/// One way to load a node with one role.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Abuse {
    /// A channel imports 2,000 profiles a call.
    Imports,
    /// An editor rewrites 1,000 offers a call.
    Catalogue,
    /// A channel sends 8,000 bytes of text to a rule that searches it for each offer.
    Expressions,
    /// A channel begins imports and never ends them.
    Uploads,
    /// A channel asks for 50 offers, with a new idempotency key each time.
    Keys,
    /// A channel writes profiles with 1,000 made-up attribute names.
    Names,
    /// A channel decides for all its customers.
    Batch,
    /// An editor compares two catalogues over all customers.
    WhatIf,
    /// A channel asks for ordinary decisions. It takes its share like any busy tenant, so it is tried only by name.
    Flood,
}

fn profiles(caller: &Caller, edition: usize) -> RequestBuilder {
    let line = |number| json!({"customerId": format!("c{number}"), "attributes": {"note": "x".repeat(200), "edition": edition}});
    let lines: Vec<_> = (0..2_000).map(|number| line(number).to_string()).collect();
    caller.request(Method::POST, "import/profiles").body(lines.join("\n"))
}

impl Abuse {
    /// Makes the hostile tenant, and returns a caller with its role.
    async fn prepare(self, operator: &Caller) -> anyhow::Result<Caller> {
        let caller_of = |made: Value| Caller::new(&operator.url, made["key"].as_str().context("no key was made")?);
        operator.post("/cluster/tenants", json!({"tenant": "hostile"})).await?;
        let admin = caller_of(
            operator.post("/cluster/tenants/hostile/api-keys", json!({"name": "admin", "roles": ["admin"]})).await?,
        )?;
        admin.add_offers(1_000).await?;
        send(profiles(&admin, 0)).await?;
        if self == Abuse::Expressions {
            admin
                .post("guardrails", json!({"name": "Unseen", "expression": "!contains(attributes.seen, offer.name)"}))
                .await?;
        }
        let roles = if matches!(self, Abuse::Catalogue | Abuse::WhatIf) {
            json!(["editor", "customer-reader"])
        } else {
            json!(["channel"])
        };
        caller_of(admin.post("api-keys", json!({"name": "hostile", "roles": roles})).await?)
    }

    /// Builds a call before the measurement, because the attacker shares the machine with the node.
    fn call(self, caller: &Caller, number: usize) -> RequestBuilder {
        let (post, customer) =
            (|path, body: Value| caller.request(Method::POST, path).json(&body), format!("c{number}"));
        match self {
            Abuse::Imports | Abuse::Uploads => profiles(caller, number),
            Abuse::Catalogue => post("import", offers(1_000, number)),
            Abuse::Expressions => {
                post("recommend", json!({"customerId": customer, "attributes": {"seen": "o".repeat(8_000)}}))
            }
            Abuse::Flood => post("recommend", json!({"customerId": customer, "limit": 3})),
            Abuse::Keys => post("recommend", json!({"customerId": customer, "limit": 50})),
            Abuse::Names => {
                let names: Map<_, _> = (0..1_000).map(|name| (format!("n{number}_{name}"), json!(1))).collect();
                caller.request(Method::PUT, &format!("profiles/c{}", number / 2)).json(&json!({"attributes": names}))
            }
            Abuse::Batch => post("batch-decisions", json!({"request": {}})),
            Abuse::WhatIf => {
                let change = json!({"kind": "offers", "id": "o1", "set": {"priority": 100}});
                post("what-if", json!({"profiles": {"request": {}}, "changes": [change]}))
            }
        }
    }

    /// Repeats two calls in turn until `end`. Returns the statuses of the answers.
    async fn repeat(self, caller: Caller, calls: [RequestBuilder; 2], end: Instant) -> anyhow::Result<Vec<u16>> {
        let (mut statuses, mut stalled) =
            (Vec::new(), TcpStream::connect(caller.url.trim_start_matches("http://")).await?);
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
        ensure!(timeout_at(end, work).await.is_err(), "the abuse ended early");
        Ok(statuses)
    }
}

/// Returns the decisions a second of so many clients, and their p99 in milliseconds. A refused call counts as taking the whole window.
async fn measure(caller: &Caller, clients: u64, window: Duration) -> (f64, f64) {
    let end = Instant::now() + window;
    let client = |caller: Caller| async move {
        let mut times = Vec::new();
        while Instant::now() < end {
            let (sent, customer) = (Instant::now(), format!("c{}", fastrand::u32(..10_000)));
            let answer = caller.post("recommend", json!({"customerId": customer, "limit": 3})).await;
            times.push(answer.map_or(window, |_| sent.elapsed()));
        }
        times
    };
    let times = (0..clients).map(|_| client(caller.clone())).collect::<JoinSet<_>>().join_all().await.concat();
    (times.iter().filter(|time| **time < window).count() as f64 / window.as_secs_f64(), p99_ms(times))
}

/// Rate and p99 of the other tenant alone, and the factors by which the abuse changed them.
type Figures = [f64; 4];

async fn round(settings: &Settings, abuse: Abuse, window: Duration) -> anyhow::Result<(Figures, Vec<u16>)> {
    let (mut cluster, victim) = start(settings, &[]).await?;
    victim.add_offers(1_000).await?;
    let hostile = abuse.prepare(&victim).await?;
    let calls: Vec<_> =
        (0..ATTACKERS).map(|number| [0, 1].map(|turn| abuse.call(&hostile, 2 * number + turn))).collect();
    measure(&victim, settings.clients, WARM_UP).await;
    let alone = measure(&victim, settings.clients, window).await;

    let end = Instant::now() + WARM_UP + window;
    // On a thread of its own, so that the other tenant's client does not wait for it.
    #[expect(clippy::disallowed_methods, reason = "this driver is never simulated")]
    let attack = spawn_blocking(move || {
        tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
            let attackers: JoinSet<_> =
                calls.into_iter().map(|calls| abuse.repeat(hostile.clone(), calls, end)).collect();
            attackers.join_all().await.into_iter().collect::<anyhow::Result<Vec<_>>>()
        })
    });
    measure(&victim, settings.clients, WARM_UP).await;
    let beside = measure(&victim, settings.clients, window).await;
    let statuses = attack.await??.concat();
    ensure!(
        !statuses.iter().any(|status| (400..=405).contains(status)),
        "{abuse:?} sends a wrong call, so it proves nothing"
    );
    cluster.kill(0).await?;
    Ok(([alone.0, alone.1, beside.0 / alone.0, beside.1 / alone.1], statuses))
}

/// Tries `abuses`, or all but the flood if there are none. It passes if the other tenant keeps four fifths of its rate, and its p99 doubles at most.
///
/// # Errors
/// When a node cannot be started or set up.
pub async fn run(settings: &Settings, abuses: &[Abuse]) -> anyhow::Result<Verdict> {
    let abuses = if abuses.is_empty() { &Abuse::value_variants()[..Abuse::Flood as usize] } else { abuses };
    let (window, mut passed) = (settings.faults / (2 * ROUNDS * abuses.len()) as u32, true);
    let mut text =
        "| Abuse | Its answers | Other tenant alone | Rate kept | p99 | Holds |\n|---|---|--:|--:|--:|---|".to_owned();
    for abuse in abuses {
        eprintln!("{abuse:?}");
        let (mut rounds, mut answers) = (Vec::new(), BTreeMap::<u16, u32>::new());
        for _ in 0..ROUNDS {
            let (figures, statuses) = round(settings, *abuse, window).await?;
            rounds.push(figures);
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
        let answers =
            answers.iter().map(|(status, count)| format!("{count} × {status}")).collect::<Vec<_>>().join(", ");
        let (percent, holds) = (kept * 100.0, if holds { "yes" } else { "NO" });
        write!(
            text,
            "\n| {abuse:?} | {answers} | {rate:.0}/s, p99 {p99:.1} ms | {percent:.0} % | × {slower:.1} | {holds} |"
        )?;
    }
    Ok(Verdict { text, passed })
}
