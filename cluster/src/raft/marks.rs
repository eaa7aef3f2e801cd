//! Marks are log entries without commands. Each replica briefly keeps its state at a mark, so that replicas can be
//! compared however busy the group is.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use proffer_engine::profile::command::Position;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};

use crate::ports::propose::Pieces;
use crate::types::limits::MARK_KEPT_MS;
use crate::types::task;

/// The state that a replica captured at its last mark, an empty log entry at which replicas are compared.
#[derive(Default)]
pub(super) struct Marks {
    kept: Mutex<Option<(Position, Pieces)>>,
    /// The index of the last mark reached.
    reached: watch::Sender<u64>,
}

impl Marks {
    /// Keeps the replica's state at a mark until it is taken or expires. The state is shared copy-on-write with the
    /// group.
    pub(super) fn keep(self: &Arc<Self>, mark: Position, pieces: Pieces) {
        *self.lock() = Some((mark, pieces));
        self.reached.send_replace(mark.index);
        let kept = Arc::downgrade(self);
        task::spawn(async move {
            sleep(Duration::from_millis(MARK_KEPT_MS)).await;
            if let Some(kept) = kept.upgrade() {
                kept.take(mark);
            }
        });
    }

    /// Waits for a mark and takes the state kept for it. Returns `None` on timeout, if the state was taken or has
    /// expired, or if a snapshot made the replica skip the mark.
    pub(super) async fn at(&self, mark: Position, deadline: Instant) -> Option<Pieces> {
        let mut reached = self.reached.subscribe();
        let _ = timeout_at(deadline, reached.wait_for(|index| *index >= mark.index)).await.ok()?;
        self.take(mark)
    }

    fn take(&self, mark: Position) -> Option<Pieces> {
        let mut kept = self.lock();
        kept.take_if(|(position, _)| *position == mark).map(|(_, pieces)| pieces)
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Option<(Position, Pieces)>> {
        self.kept.lock().expect("no holder panics")
    }
}

#[cfg(test)]
mod tests {
    use proffer_engine::profile::command::Leader;

    use super::*;

    fn mark(index: u64) -> Position {
        Position { leader: Leader { term: 1, replica: 1 }, index }
    }

    fn soon() -> Instant {
        Instant::now() + Duration::from_millis(100)
    }

    #[tokio::test(start_paused = true)]
    async fn a_state_is_had_once_as_soon_as_its_mark_is_reached() {
        let marks = Arc::new(Marks::default());
        let (early, ()) = tokio::join!(marks.at(mark(7), soon()), async {
            sleep(Duration::from_millis(50)).await;
            marks.keep(mark(7), Box::new(vec![vec![1]]));
        });
        assert_eq!(early.unwrap().encode().collect::<Vec<_>>(), [[1]]);
        assert!(marks.at(mark(7), soon()).await.is_none(), "it was taken");
        marks.keep(mark(8), Box::new(Vec::new()));
        marks.keep(mark(9), Box::new(Vec::new()));
        assert!(marks.at(mark(8), soon()).await.is_none(), "another came after it");
        assert!(marks.at(mark(10), soon()).await.is_none(), "it is not there yet");
        sleep(Duration::from_millis(MARK_KEPT_MS)).await;
        assert!(marks.lock().is_none(), "nobody wanted it");
    }
}
