//! Rate limit for the snapshots that a node sends.

use std::sync::Mutex;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use crate::types::limits::SNAPSHOT_SEND_BYTES_PER_S;

/// Limits the snapshot traffic of all groups together to [`SNAPSHOT_SEND_BYTES_PER_S`], so that moving shards leaves
/// network and disk capacity for decisions. Idle time earns no burst.
#[derive(Debug)]
pub(crate) struct Pace {
    /// Earliest time of the next send.
    next: Mutex<Instant>,
}

impl Default for Pace {
    fn default() -> Self {
        Pace { next: Mutex::new(Instant::now()) }
    }
}

impl Pace {
    /// Waits until the rate limit allows sending `bytes`.
    pub(super) async fn take(&self, bytes: usize) {
        let takes = Duration::from_secs_f64(bytes as f64 / SNAPSHOT_SEND_BYTES_PER_S as f64);
        let turn = {
            let mut next = self.next.lock().expect("no holder panics");
            let turn = (*next).max(Instant::now());
            *next = turn + takes;
            turn
        };
        sleep_until(turn).await;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::types::limits::SNAPSHOT_PART_BYTES_MAX;

    #[tokio::test(start_paused = true)]
    async fn many_groups_together_are_as_fast_as_one_and_no_credit_is_saved_up() {
        let pace = Arc::new(Pace::default());
        tokio::time::sleep(Duration::from_secs(60)).await;
        let started = Instant::now();
        let parts = SNAPSHOT_SEND_BYTES_PER_S / SNAPSHOT_PART_BYTES_MAX / 4;
        let groups = (0..4).map(|_| {
            let pace = Arc::clone(&pace);
            tokio::spawn(async move {
                for _ in 0..parts {
                    pace.take(SNAPSHOT_PART_BYTES_MAX).await;
                }
            })
        });
        futures_util::future::join_all(groups).await;
        pace.take(1).await;
        let took = started.elapsed();
        assert!((Duration::from_millis(995)..Duration::from_millis(1_100)).contains(&took), "{took:?}");
    }
}
