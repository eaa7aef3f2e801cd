//! The demo's past: two weeks of real visits, on a clock that starts behind and catches up (docs/adr/0066).

use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use anyhow::Context;
use futures_util::{StreamExt, TryStreamExt, stream};
use proffer_cluster::ports::clock::Clock;
use proffer_engine::time::{DAY_MS, Timestamp};
use serde_json::json;

use super::{coffee, retrying, visitors};
use crate::adapters::clock::SystemClock;
use crate::client::{Client, Target};
use crate::limits::{DEMO_DAILY_VISITS, DEMO_DAYS, DEMO_VISITS_AT_ONCE};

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

/// Makes the visits of each day up to today, which leaves `clock` on time. Returns the number of visits.
///
/// # Errors
/// When the node refuses a request.
pub async fn replay(client: &Client, clock: &LateClock) -> anyhow::Result<usize> {
    let mut visits = 0;
    for day in 0..=DEMO_DAYS {
        clock.skipped_days.store(day, Ordering::SeqCst);
        // The traffic grows, and varies from day to day.
        let count = DEMO_DAILY_VISITS + 2 * day as usize + coffee::draw(0, day as usize, "visits") as usize % 30;
        let visit = |number| retrying(async move || visitors::visit(client, number).await);
        stream::iter(visits..visits + count)
            .map(visit)
            .buffer_unordered(DEMO_VISITS_AT_ONCE)
            .try_collect::<()>()
            .await?;
        visits += count;
    }
    Ok(visits)
}

/// Lets a colleague ask for the approval of a change, so that the inbox has something to review.
///
/// # Errors
/// When the node refuses a request.
pub async fn ask_for_approval(client: &Client) -> anyhow::Result<()> {
    let issued = client.post("/api-keys", &json!({"name": "Maria", "roles": ["drafter"]})).await?;
    let key = issued["key"].as_str().context("a new key has a secret")?.to_owned();
    let colleague = Client::new(Target { key, ..client.target().clone() })?;
    let change = json!({"kind": "offers", "id": "2 off lunch", "set": {"priority": 90, "businessValue": 90}});
    let set = colleague.post("/change-sets", &json!({"name": "Push the lunch discount", "changes": [change]})).await?;
    let id = set["id"].as_str().context("a change set has an id")?;
    colleague.post(&format!("/change-sets/{id}/submit"), &json!({})).await.map(drop)
}
