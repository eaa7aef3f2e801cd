//! An actor's single timer, which fires at the earliest requested time.

use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::types::task;

/// A timer that sends its actor a message when it fires.
#[derive(Default)]
pub(super) struct Alarm {
    armed: Option<(Instant, JoinHandle<()>)>,
}

impl Alarm {
    /// Schedules `ring` for the time `at`, unless the timer is already set to fire earlier.
    pub(super) fn set(&mut self, at: Option<Instant>, ring: impl FnOnce() + Send + 'static) {
        let Some(at) = at else { return };
        if let Some((armed, task)) = &self.armed {
            if *armed <= at && !task.is_finished() {
                return;
            }
            task.abort();
        }
        let task = task::spawn(async move {
            tokio::time::sleep_until(at).await;
            ring();
        });
        self.armed = Some((at, task));
    }

    /// Records that the timer has fired, so that it can be set again. The timer may have been set again while the ring
    /// was on its way, and that task must not run on beside the next one.
    pub(super) fn rang(&mut self) {
        if let Some((_, task)) = self.armed.take() {
            task.abort();
        }
    }
}

impl Drop for Alarm {
    fn drop(&mut self) {
        self.rang();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU32, Ordering};
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_late_ring_leaves_one_timer() {
        let mut alarm = Alarm::default();
        let rings = Arc::new(AtomicU32::new(0));
        let set = |alarm: &mut Alarm| {
            let rings = Arc::clone(&rings);
            alarm.set(Some(Instant::now() + Duration::from_secs(1)), move || _ = rings.fetch_add(1, Ordering::Relaxed));
        };
        set(&mut alarm);
        tokio::time::sleep(Duration::from_secs(2)).await;
        // The actor handles another message before the ring.
        set(&mut alarm);
        alarm.rang();
        set(&mut alarm);
        tokio::time::sleep(Duration::from_secs(2)).await;
        assert_eq!(rings.load(Ordering::Relaxed), 2);
    }
}
