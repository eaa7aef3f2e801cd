//! Keeps the snapshot of a group's state until a backup has fetched it.

use std::collections::BTreeMap;
use std::iter::Peekable;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use self_cell::self_cell;
use tokio::time::{Instant, sleep_until};

use crate::ports::offload::{self, Pool};
use crate::ports::propose::{Encoding, Pieces};
use crate::types::error::Error;
use crate::types::group::Group;
use crate::types::limits::{BACKUP_BATCH_BYTES, BACKUP_KEPT_MS};
use crate::types::task;

/// The group states captured for backups, by backup id.
#[derive(Clone, Default)]
pub(crate) struct ConsistentSnapshots(Arc<Mutex<BTreeMap<u64, HeldBackup>>>);

/// The states that this node keeps for one backup.
struct HeldBackup {
    states: BTreeMap<Group, Arc<Mutex<HeldState>>>,
    /// The time at which the states are dropped, unless the backup fetches a batch before.
    expires_at: Instant,
}

fn next_expiry() -> Instant {
    Instant::now() + Duration::from_millis(BACKUP_KEPT_MS)
}

/// Drops a backup's states if they have expired. Returns their expiry; `None` if they are gone.
fn drop_if_expired(backups: &Mutex<BTreeMap<u64, HeldBackup>>, backup: u64) -> Option<Instant> {
    let mut backups = backups.lock().expect("no holder panics");
    backups.retain(|_, held| Instant::now() < held.expires_at);
    Some(backups.get(&backup)?.expires_at)
}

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
        let state = HeldState { encoder: Encoder::new(pieces, |_| None), fetched: 0, total: None };
        let mut backups = self.lock();
        let held = backups.entry(backup).or_insert(HeldBackup { states: BTreeMap::new(), expires_at: next_expiry() });
        held.states.insert(group, Arc::new(Mutex::new(state)));

        let kept = Arc::downgrade(&self.0);
        task::spawn(async move {
            while let Some(expiry) = kept.upgrade().and_then(|backups| drop_if_expired(&backups, backup)) {
                sleep_until(expiry).await;
            }
        });
    }

    /// Returns a group's state, and extends the time of all states of its backup.
    fn renew(&self, backup: u64, group: Group) -> Option<Arc<Mutex<HeldState>>> {
        let mut backups = self.lock();
        let held = backups.get_mut(&backup)?;
        held.expires_at = next_expiry();
        held.states.get(&group).cloned()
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
        let held = self.renew(backup, group).ok_or_else(gone)?;

        let encode = move || held.lock().ok()?.next_batch(from);
        let encoded = offload::call(offload, Pool::Bulk, encode).await.map_err(|_lost| Error::Poisonous)?;
        let (batch, left) = encoded.ok_or_else(gone)?;

        if left == 0
            && let Some(held) = self.lock().get_mut(&backup)
        {
            held.states.remove(&group);
        }
        Ok((batch, left))
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, HeldBackup>> {
        self.0.lock().expect("no holder panics")
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use proffer_engine::keys::ShardId;
    use tokio::time::sleep;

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
    async fn a_backup_may_take_any_time_while_it_keeps_fetching() {
        let snapshots = ConsistentSnapshots::default();
        let groups = [Group::Meta, Group::Shard(ShardId(0)), Group::Shard(ShardId(1))];
        groups.into_iter().for_each(|group| snapshots.keep(1, group, Box::new(vec![vec![1]])));

        for group in groups {
            sleep(Duration::from_millis(BACKUP_KEPT_MS - 1)).await;
            assert_eq!(snapshots.fetch(&InlineOffload, (1, group), 0).await.unwrap(), (vec![vec![1]], 0));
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
