//! A steady mix of calls over several compressed days.
//!
//! Quotas shrink retention and tables by the same factor. The history of profiles lasts one such day. No clock is patched.

use std::fmt::Write;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use reqwest::Method;
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::{Instant, interval};

use super::{Caller, Verdict, offers, p99_ms, send, start};
use crate::run::Settings;
use crate::supervisor::Cluster;

/// The outcomes of one visit, with the rank of their offer.
const OUTCOMES: [(&str, u8); 4] = [("impression", 1), ("impression", 2), ("impression", 3), ("click", 1)];
/// Visits under way. Later ones wait, and the wait counts into their latency.
const VISITS_MAX: usize = 64;
/// Profiles that the back office imports in a second.
const IMPORT_LINES: u64 = 350;
/// The first day fills the tables, the second is the baseline.
const DAYS_MIN: u64 = 3;

/// The peaks of one day.
#[derive(Clone, Copy, Debug, Default)]
struct Peaks {
    memory_mb: f64,
    files: f64,
    disk_mb: f64,
    p99_ms: f64,
}

impl Peaks {
    fn sample(&mut self, cluster: &Cluster) -> anyhow::Result<()> {
        let process = format!("/proc/{}", cluster.pid(0).context("the node has ended")?);
        let status = std::fs::read_to_string(format!("{process}/status"))?;
        let kib =
            status.lines().find_map(|line| line.strip_prefix("VmRSS:")?.split_whitespace().next()?.parse::<f64>().ok());
        self.memory_mb = self.memory_mb.max(kib.context("the node has ended")? * 1024.0 / 1e6);
        self.files = self.files.max(std::fs::read_dir(format!("{process}/fd"))?.count() as f64);
        self.disk_mb = self.disk_mb.max(bytes_below(&cluster.data(0)) as f64 / 1e6);
        Ok(())
    }

    /// Names what has grown beyond its line. Files have room for every connection, the disk for two log segments.
    fn grown_since(&self, baseline: &Peaks) -> Vec<&'static str> {
        [
            ("memory", self.memory_mb, baseline.memory_mb * 1.15),
            ("open files", self.files, baseline.files + VISITS_MAX as f64),
            ("disk", self.disk_mb, baseline.disk_mb * 1.15 + 135.0),
            ("p99", self.p99_ms, baseline.p99_ms * 2.0 + 20.0),
        ]
        .into_iter()
        .filter_map(|(name, value, line)| (value > line).then_some(name))
        .collect()
    }
}

/// Adds up file sizes. The node deletes files meanwhile; these count as empty.
fn bytes_below(path: &Path) -> u64 {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| bytes_below(&entry.path())).sum(),
        Err(_not_a_directory) => path.metadata().map_or(0, |file| file.len()),
    }
}

async fn compress_time(caller: &Caller, day_s: u32) -> anyhow::Result<()> {
    let mut quotas = send(caller.request(Method::GET, "quotas")).await?;
    for name in ["outcomeKeys", "outcomeKeySeconds", "eventKeys", "decisionKeySeconds"] {
        quotas[name] = (quotas[name].as_u64().context(name)? * u64::from(day_s)).div_ceil(86_400).into();
    }
    quotas["historySeconds"] = day_s.into();
    send(caller.request(Method::PUT, "/cluster/tenants/default/quotas").json(&quotas)).await.map(drop)
}

/// Decides, and reports the outcomes. Some visits also write. Returns the time from `due` to the decision.
async fn visit(caller: Caller, number: u64, customers: u64, due: Instant) -> anyhow::Result<Duration> {
    let customer = format!("c{}", number % customers);
    let request = caller.request(Method::POST, "recommend").header("Idempotency-Key", number);
    let answer = send(request.json(&json!({"customerId": customer, "limit": 3}))).await?;
    let latency = due.elapsed();

    for (outcome, rank) in OUTCOMES {
        let mut body = json!({"customerId": customer, "outcome": outcome, "rank": rank});
        body["recommendationId"] = answer["recommendationId"].clone();
        body["idempotencyKey"] = format!("{number}-{outcome}-{rank}").into();
        ensure!(caller.post("respond", body).await?["duplicate"] == false, "a new outcome was taken for a retry");
    }

    if number.is_multiple_of(10) {
        let profile = json!({"attributes": {format!("name{number}"): number}});
        send(caller.request(Method::PUT, &format!("profiles/{customer}")).json(&profile)).await?;
        caller
            .post("events", json!({"customerId": customer, "type": "visit", "idempotencyKey": format!("e{number}")}))
            .await?;
    }

    if number.is_multiple_of(100) {
        let guest = format!("profiles/guest{number}");
        send(caller.request(Method::PUT, &guest).json(&json!({"segments": ["guest"]}))).await?;
        send(caller.request(Method::DELETE, &guest)).await?;
    }

    Ok(latency)
}

/// The work of the back office in one second: it edits, makes and deletes an offer, and imports 350 of `customers` profiles of 3.5 KB.
async fn back_office(caller: Caller, second: u64, customers: u64) -> anyhow::Result<()> {
    caller.post("import", offers(1, (second % 50) as usize)).await?;
    let id = format!("passing{second}");
    caller.post("offers", json!({"id": id, "name": id, "status": "active", "priority": 1, "tags": [id]})).await?;
    send(caller.request(Method::DELETE, &format!("offers/{id}"))).await?;
    let line = |number| {
        // The note is random, because the log would compress any other.
        let mut dice = fastrand::Rng::with_seed(number);
        let note: String = std::iter::repeat_with(|| dice.alphanumeric()).take(3_500).collect();
        format!(r#"{{"customerId":"i{}","attributes":{{"note":"{note}"}}}}"#, number % customers)
    };
    let lines: Vec<_> = (second * IMPORT_LINES..(second + 1) * IMPORT_LINES).map(line).collect();
    send(caller.request(Method::POST, "import/profiles").body(lines.join("\n"))).await.map(drop)
}

/// Sends `rate` outcomes a second. `day_s` seconds stand for a day. It passes if the rate is kept, nothing is refused, and the last day is
/// within the lines of the second.
///
/// # Errors
/// When the run is shorter than three such days, or the node cannot be started or watched.
pub async fn run(settings: &Settings, rate: u32, day_s: u32) -> anyhow::Result<Verdict> {
    let days = settings.faults.as_secs() / u64::from(day_s);
    ensure!(days >= DAYS_MIN, "--minutes must hold {DAYS_MIN} times --day");

    let (cluster, caller) = start(settings, &["--erase-within", &day_s.to_string()]).await?;
    compress_time(&caller, day_s).await?;
    caller.add_offers(1_000).await?;
    caller.post("behavioral-metrics", json!({"name": "visits", "aggregation": "count", "events": ["visit"]})).await?;

    let per_second = rate.div_ceil(OUTCOMES.len() as u32);
    let per_day = u64::from(per_second) * u64::from(day_s);
    let customers = (per_day / 40).clamp(1, 3_000) * 10;
    let imported = (IMPORT_LINES * u64::from(day_s) / 2).min(30_000);

    let mut office = JoinSet::<anyhow::Result<()>>::new();
    let mut office_rounds = 0;
    let mut ticks = interval(Duration::from_secs(1) / per_second);
    let mut visits = JoinSet::new();
    let mut text = "| Day | Outcomes/s | Refused | Memory, MB | Open files | Disk, MB | p99, ms |\n|--:|--:|--:|--:|--:|--:|--:|\n".to_owned();
    let mut history = Vec::new();
    let mut faults = Vec::new();

    let started_at = Instant::now();
    for day in 1..=days {
        let mut peaks = Peaks::default();
        let mut ended = Vec::new();
        let day_start = Instant::now();
        for number in (day - 1) * per_day..day * per_day {
            let due = ticks.tick().await;
            if visits.len() == VISITS_MAX {
                ended.extend(visits.join_next().await.transpose()?);
            }
            visits.spawn(visit(caller.clone(), number, customers, due));
            if number.is_multiple_of(per_second.into()) {
                peaks.sample(&cluster)?;
                if let Some(ended) = office.try_join_next() {
                    faults.extend(ended?.err().map(|error| format!("day {day}: {error:#}")));
                }
                // It skips a second while it is late.
                if office.is_empty() {
                    office.spawn(back_office(caller.clone(), office_rounds, imported));
                    office_rounds += 1;
                }
            }
        }

        ended.extend(std::mem::take(&mut visits).join_all().await);
        faults.extend(ended.iter().find_map(|end| end.as_ref().err()).map(|error| format!("day {day}: {error:#}")));
        let times: Vec<_> = ended.into_iter().flatten().collect();
        let refused = per_day - times.len() as u64;
        let reached = (times.len() * OUTCOMES.len()) as f64 / day_start.elapsed().as_secs_f64();
        peaks.p99_ms = p99_ms(times);

        let Peaks { memory_mb, files, disk_mb, p99_ms } = peaks;
        writeln!(text, "| {day} | {reached:.0} | {refused} | {memory_mb:.0} | {files} | {disk_mb:.0} | {p99_ms:.1} |")?;
        eprintln!("day {day} of {days}: {memory_mb:.0} MB");
        history.push(peaks);
    }

    if started_at.elapsed().as_secs_f64() > (days * u64::from(day_s)) as f64 * 1.02 {
        faults.push("the rate was not kept".to_owned());
    }
    faults.extend(history[history.len() - 1].grown_since(&history[1]).iter().map(|name| format!("{name} grew")));

    for fault in &faults {
        write!(text, "\nFAILED: {fault}")?;
    }
    Ok(Verdict { text, passed: faults.is_empty() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_of_growth_is_named() {
        let level = Peaks { memory_mb: 289.0, files: 44.0, disk_mb: 300.0, p99_ms: 10.0 };
        assert!(Peaks { memory_mb: 300.0, disk_mb: 367.0, ..level }.grown_since(&level).is_empty());
        assert_eq!(Peaks { memory_mb: 375.0, files: 200.0, ..level }.grown_since(&level), ["memory", "open files"]);
        assert_eq!(Peaks { disk_mb: 600.0, p99_ms: 50.0, ..level }.grown_since(&level), ["disk", "p99"]);
    }
}
