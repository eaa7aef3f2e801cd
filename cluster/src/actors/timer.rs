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

    /// Records that the timer has fired, so that it can be set again.
    pub(super) fn rang(&mut self) {
        self.armed = None;
    }
}

impl Drop for Alarm {
    fn drop(&mut self) {
        if let Some((_, task)) = &self.armed {
            task.abort();
        }
    }
}
