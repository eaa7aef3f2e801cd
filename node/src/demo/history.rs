//! The demo's past: two weeks of real visits, on a clock that starts behind and catches up (docs/adr/0066).

use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use anyhow::Context;
use futures_util::{StreamExt, TryStreamExt, stream};
use proffer_cluster::ports::clock::Clock;
use proffer_engine::time::{DAY_MS, Timestamp};
use serde_json::json;
use tokio::time::sleep;

use super::visitors;
use crate::adapters::clock::SystemClock;
use crate::client::{Client, Target};
use crate::limits::{DEMO_DAILY_VISITS, DEMO_DAYS, DEMO_VISITS_AT_ONCE};

/// The pause between visits that continues the pace of the past days.
const VISIT_PAUSE_MS: i64 = DAY_MS / DEMO_DAILY_VISITS as i64;

/// The machine's clock, [`DEMO_DAYS`] behind. To the node, each day that it skips looks like a machine that has slept.
#[derive(Debug, Default)]
pub struct LateClock {
    skipped_days: AtomicI64,
}

impl Clock for LateClock {
    fn wall(&self) -> Timestamp {
        SystemClock.wall().plus_ms((self.skipped_days.load(Ordering::SeqCst) - DEMO_DAYS) * DAY_MS)
    }

    fn boottime(&self) -> Duration {
        SystemClock.boottime() + Duration::from_millis((self.skipped_days.load(Ordering::SeqCst) * DAY_MS) as u64)
    }

    fn thread_time(&self) -> Duration {
        SystemClock.thread_time()
    }

    fn process_time(&self) -> Duration {
        SystemClock.process_time()
    }

    fn cores(&self) -> u16 {
        SystemClock.cores()
    }
}

/// Returns the number of visits to replay for `day`, counted from 0. Traffic grows slowly, and has a weekly pattern.
///
/// Today gets between half and all of its visits, depending on the time of day. [`keep_visiting`] adds more.
fn visits_on(day: i64, now: Timestamp) -> usize {
    let percent: i64 = [88, 80, 86, 94, 104, 112, 98][day as usize % 7] + 3 * day / 2;
    let whole_day = DEMO_DAILY_VISITS as i64 * percent / 100;
    let elapsed_ms = if day < DEMO_DAYS { DAY_MS } else { now.0.rem_euclid(DAY_MS) };
    (whole_day * (DAY_MS + elapsed_ms) / (2 * DAY_MS)) as usize
}

/// Makes the visits of each day up to today, which leaves `clock` on time. Calls `on_day` after each day, and returns
/// the number of visits.
///
/// # Errors
/// When the node refuses a request.
pub async fn replay(client: &Client, clock: &LateClock, on_day: impl Fn()) -> anyhow::Result<usize> {
    let mut visits = 0;
    for day in 0..=DEMO_DAYS {
        clock.skipped_days.store(day, Ordering::SeqCst);
        let count = visits_on(day, clock.wall());

        stream::iter(visits..visits + count)
            .map(|number| visitors::visit_with_retries(client, number))
            .buffer_unordered(DEMO_VISITS_AT_ONCE)
            .try_collect::<()>()
            .await?;

        visits += count;
        on_day();
    }
    Ok(visits)
}

/// Continues the visits at the pace of the past days, so that today stays comparable to them. Never returns.
pub async fn keep_visiting(client: Client, first: usize) {
    for number in first..=usize::MAX {
        sleep(Duration::from_millis(VISIT_PAUSE_MS as u64)).await;
        // The user may have changed the catalog.
        if let Err(error) = visitors::visit(&client, number).await {
            tracing::debug!(%error, "a simulated visit failed; the demo continues, so no action is needed");
        }
    }
}

/// Lets a colleague ask for the approval of a change, so that the inbox has something to review.
///
/// # Errors
/// When the node refuses a request.
pub async fn ask_for_approval(client: &Client) -> anyhow::Result<()> {
    let issued = client.post("/api-keys", &json!({"name": "Maria", "roles": ["drafter"]})).await?;
    let key = issued["key"]
        .as_str()
        .context("the node returned a new API key without its secret; report this bug")?
        .to_owned();
    let colleague = Client::new(Target { key, ..client.target().clone() })?;

    let change = json!({"kind": "offers", "id": "€2 off lunch", "set": {"priority": 90, "businessValue": 90}});
    let set = colleague.post("/change-sets", &json!({"name": "Push the lunch discount", "changes": [change]})).await?;
    let id = set["id"].as_str().context("the node returned a new change set without an id; report this bug")?;
    colleague.post(&format!("/change-sets/{id}/submit"), &json!({})).await.map(drop)
}

#[cfg(test)]
mod tests {
    use proffer_engine::time::HOUR_MS;

    use super::*;

    #[test]
    fn today_stays_comparable_to_yesterday_whenever_the_demo_starts() {
        for hour in 0..24 {
            let start = Timestamp(hour * HOUR_MS);
            let yesterday = visits_on(DEMO_DAYS - 1, start);
            let at_start = visits_on(DEMO_DAYS, start);
            let at_midnight = at_start + ((DAY_MS - start.0) / VISIT_PAUSE_MS) as usize;

            assert!(at_start > yesterday * 2 / 5, "{hour}:00: {at_start} after {yesterday}");
            assert!(at_midnight < yesterday * 5 / 4, "{hour}:00: {at_midnight} after {yesterday}");
        }
    }
}
