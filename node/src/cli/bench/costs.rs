//! The cost of a run of `proffer bench` to the servers, from their `/metrics` before and after it.

use hyper::StatusCode;
use tokio::time::Instant;

use crate::client::{Client, Target, has_status};

const PROCESSOR_SECONDS: &str = "process_cpu_seconds_total";

/// A snapshot of the `/metrics` pages of the nodes under test.
pub(crate) struct Scrape {
    /// The `/metrics` page of each node, or the reason why the pages cannot be read.
    pages: Result<Vec<String>, String>,
    at: Instant,
}

impl Scrape {
    /// Reads the metrics of all targets.
    pub(crate) async fn of(targets: &[Target]) -> Self {
        let reading = async {
            let mut pages = Vec::new();
            for target in targets {
                let mut page = Vec::new();
                Client::new(target.clone())?.download("/metrics", &mut page).await?;
                pages.push(String::from_utf8(page)?);
            }
            anyhow::Ok(pages)
        };
        let pages = reading.await.map_err(|error| match has_status(&error, StatusCode::FORBIDDEN) {
            true => "this key may not read /metrics; use a key with the role monitor".to_owned(),
            false => format!("/metrics cannot be read: {error:#}"),
        });
        Scrape { pages, at: Instant::now() }
    }

    /// Returns a line with the processor time per call, and the batch size and sync and frame rates, since `before`.
    pub(crate) fn costs_since(&self, before: &Scrape, calls: u64) -> String {
        let (then, now) = match (&before.pages, &self.pages) {
            (Ok(then), Ok(now)) => (then, now),
            (Err(reason), _) | (_, Err(reason)) => return format!("server costs are unknown: {reason}"),
        };
        if now.iter().any(|page| samples(page, PROCESSOR_SECONDS).next().is_none()) {
            return format!(
                "server costs are unknown: /metrics has no {PROCESSOR_SECONDS}; \
                 to see them, call nodes of this release directly, without a proxy"
            );
        }

        let total = |pages: &[String], name: &str| pages.iter().flat_map(|page| samples(page, name)).sum::<f64>();
        let growth = |name: &str| total(now, name) - total(then, name);
        let entries = growth("proffer_shard_entries_total");
        let seconds = (self.at - before.at).as_secs_f64();
        let batching = match entries > 0.0 {
            true => format!("{:.1} commands an entry", growth("proffer_shard_commands_total") / entries),
            false => "no entries".to_owned(),
        };
        let nodes = now.iter().map(|page| 1 + samples(page, "proffer_peer_up").count()).max().unwrap_or(0);

        format!(
            "server costs on {} of {nodes} nodes: {:.1} µs of processor a call, {batching}, {:.0} syncs/s, {:.0} frames/s",
            now.len(),
            growth(PROCESSOR_SECONDS) * 1e6 / calls.max(1) as f64,
            growth("proffer_log_sync_seconds_count") / seconds,
            growth("proffer_peer_frames_received_total") / seconds,
        )
    }
}

/// Returns all values of the metric `name` on a `/metrics` page, regardless of their labels.
fn samples<'a>(page: &'a str, name: &'a str) -> impl Iterator<Item = f64> + 'a {
    let rows = page.lines().filter_map(move |line| line.strip_prefix(name)).filter(|rest| rest.starts_with([' ', '{']));
    rows.filter_map(|rest| rest.rsplit(' ').next()?.parse().ok())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// Two of three nodes, each after `seconds` of the same steady load.
    fn scrape(started: Instant, seconds: u64) -> Scrape {
        let page = format!(
            "# TYPE process_cpu_seconds_total counter\nprocess_cpu_seconds_total {}\n\
             proffer_shard_entries_total {}\nproffer_shard_commands_total {}\n\
             proffer_log_sync_seconds_count {}\nproffer_peer_frames_received_total {}\n\
             proffer_peer_up{{node=\"n8\"}} 1\nproffer_peer_up{{node=\"n9\"}} 0\n",
            0.25 * seconds as f64,
            1_000 + 100 * seconds,
            450 * seconds,
            70 * seconds,
            300 * seconds
        );
        Scrape { pages: Ok(vec![page; 2]), at: started + Duration::from_secs(seconds) }
    }

    #[test]
    fn costs_are_the_growth_of_all_nodes_together() {
        let started = Instant::now();
        assert_eq!(
            scrape(started, 12).costs_since(&scrape(started, 10), 8_000),
            "server costs on 2 of 3 nodes: 125.0 µs of processor a call, 4.5 commands an entry, 140 syncs/s, 600 frames/s"
        );
    }

    #[test]
    fn a_node_without_the_metric_does_not_pass_for_a_free_one() {
        let old = Scrape { pages: Ok(vec!["proffer_ready 1\n".to_owned()]), at: Instant::now() };
        let costs = old.costs_since(&old, 1);
        assert!(costs.starts_with("server costs are unknown: /metrics has no process_cpu_seconds_total;"), "{costs}");
    }
}
