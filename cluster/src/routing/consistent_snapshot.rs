//! Keeps the snapshot of a group's state until a backup has fetched it.

use std::collections::BTreeMap;
use std::iter::Peekable;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use self_cell::self_cell;
use tokio::time::sleep;

use crate::ports::offload::{self, Pool};
use crate::ports::propose::{Encoding, Pieces};
use crate::types::error::Error;
use crate::types::group::Group;
use crate::types::limits::{BACKUP_BATCH_BYTES, BACKUP_KEPT_MS};
use crate::types::task;

/// The group states captured for backups, by backup id and group.
#[derive(Clone, Default)]
pub(crate) struct ConsistentSnapshots(Arc<Mutex<BTreeMap<(u64, Group), SharedState>>>);

type SharedState = Arc<Mutex<HeldState>>;

self_cell!(
    /// A captured state, and the encoding of the pieces that were not fetched yet.
    struct Encoder {
        owner: Pieces,
        #[not_covariant]
        dependent: Rest,
    }
);

type Rest<'a> = Option<Peekable<Encoding<'a>>>;

/// A captured state, which is still shared, copy-on-write, with the running group.
struct HeldState {
    encoder: Encoder,
    /// The number of pieces that were fetched.
    fetched: u64,
    /// The number of all pieces; `None` before the first fetch.
    total: Option<u64>,
}

impl HeldState {
    /// Encodes the next batch. Returns it with the number of pieces that remain; `None` unless it starts at `from`.
    fn next_batch(&mut self, from: u64) -> Option<(Vec<Vec<u8>>, u64)> {
        if from != self.fetched {
            return None;
        }

        // A backup states the number of pieces first. Encoding them twice keeps a second copy of the state out of memory.
        let total = *self.total.get_or_insert_with(|| self.encoder.borrow_owner().encode().count() as u64);

        let batch = self.encoder.with_dependent_mut(|state, rest| {
            let rest = rest.get_or_insert_with(|| state.encode().peekable());
            let mut bytes = 0;
            let mut fits = |piece: &Vec<u8>| {
                let is_first = bytes == 0;
                bytes += piece.len();
                is_first || bytes <= BACKUP_BATCH_BYTES
            };
            Vec::from_iter(std::iter::from_fn(|| rest.next_if(&mut fits)))
        });

        self.fetched += batch.len() as u64;
        if self.fetched == total {
            // Freeing a large state takes long, so it must happen on this thread.
            self.encoder = Encoder::new(Box::new(Vec::new()), |_| None);
        }
        Some((batch, total - self.fetched))
    }
}

impl ConsistentSnapshots {
    /// Keeps a group's captured state until a backup fetches it or it expires.
    pub(super) fn keep(&self, backup: u64, group: Group, pieces: Pieces) {
        let held = HeldState { encoder: Encoder::new(pieces, |_| None), fetched: 0, total: None };
        self.lock().insert((backup, group), Arc::new(Mutex::new(held)));

        let kept = Arc::downgrade(&self.0);
        task::spawn(async move {
            sleep(Duration::from_millis(BACKUP_KEPT_MS)).await;
            if let Some(kept) = kept.upgrade() {
                kept.lock().expect("no holder panics").remove(&(backup, group));
            }
        });
    }

    /// Returns the next pieces of a group's captured state, and the number that remain. The last fetch releases the
    /// state.
    pub(super) async fn fetch(
        &self,
        offload: &dyn offload::Offload,
        (backup, group): (u64, Group),
        from: u64,
    ) -> Result<(Vec<Vec<u8>>, u64), Error> {
        let gone =
            || Error::NotFound(format!("the backup must be taken again, because its temporary snapshot of {group}"));
        let held = self.lock().get(&(backup, group)).cloned().ok_or_else(gone)?;

        let encode = move || held.lock().ok()?.next_batch(from);
        let encoded = offload::call(offload, Pool::Bulk, encode).await.map_err(|_lost| Error::Poisonous)?;
        let (batch, left) = encoded.ok_or_else(gone)?;

        if left == 0 {
            self.lock().remove(&(backup, group));
        }
        Ok((batch, left))
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<(u64, Group), SharedState>> {
        self.0.lock().expect("no holder panics")
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;
    use crate::ports::propose::Captured;
    use crate::ports::testing::InlineOffload;

    /// Ten pieces of a batch each. Counts those of its latest encoding.
    struct Counting(Arc<AtomicUsize>);

    impl Captured for Counting {
        fn encode(&self) -> Encoding<'_> {
            Box::new((1..=10).map(|count| {
                self.0.store(count, Ordering::Relaxed);
                vec![0; BACKUP_BATCH_BYTES]
            }))
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_encoding_is_at_most_one_piece_ahead_of_the_backup() {
        let snapshots = ConsistentSnapshots::default();
        let encoded = Arc::new(AtomicUsize::new(0));
        snapshots.keep(1, Group::Meta, Box::new(Counting(Arc::clone(&encoded))));

        for from in 0..10 {
            let (_, left) = snapshots.fetch(&InlineOffload, (1, Group::Meta), from).await.unwrap();
            assert_eq!((encoded.load(Ordering::Relaxed) as u64, left), ((from + 2).min(10), 9 - from));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_state_is_kept_until_all_of_it_is_fetched_and_not_for_ever() {
        let snapshots = ConsistentSnapshots::default();
        let half = vec![7; BACKUP_BATCH_BYTES / 2];
        let group = Group::Meta;
        let pieces = vec![half.clone(), half.clone(), vec![8]];
        let state = pieces.clone();
        snapshots.keep(1, group, Box::new(state));
        let fetch = async |from| snapshots.fetch(&InlineOffload, (1, group), from).await;
        assert_eq!(fetch(0).await.unwrap(), (pieces[..2].to_vec(), 1));
        assert!(fetch(0).await.is_err(), "a late copy of a request loses nothing");
        assert_eq!(fetch(2).await.unwrap(), (pieces[2..].to_vec(), 0));
        assert!(fetch(0).await.is_err());
        snapshots.keep(1, group, Box::new(vec![vec![1]]));
        sleep(Duration::from_millis(BACKUP_KEPT_MS + 1)).await;
        assert!(fetch(0).await.is_err());
    }
}
