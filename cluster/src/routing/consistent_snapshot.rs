//! Keeps the snapshot of a group's state until a backup has fetched it.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::time::sleep;

use crate::ports::offload::{self, Pool};
use crate::ports::propose::Pieces;
use crate::types::error::Error;
use crate::types::group::Group;
use crate::types::limits::{BACKUP_BATCH_BYTES, BACKUP_KEPT_MS};
use crate::types::task;

/// The group states captured for backups, by backup id and group.
#[derive(Clone, Default)]
pub(crate) struct ConsistentSnapshots(Arc<Mutex<BTreeMap<(u64, Group), HeldState>>>);

enum HeldState {
    /// A captured state that is still shared, copy-on-write, with the running group.
    Shared(Pieces),
    Encoded(Arc<Vec<Vec<u8>>>),
}

impl ConsistentSnapshots {
    /// Keeps a group's captured state until a backup fetches it or it expires.
    pub(super) fn keep(&self, backup: u64, group: Group, pieces: Pieces) {
        self.lock().insert((backup, group), HeldState::Shared(pieces));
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
        let kept = self.lock().remove(&(backup, group)).ok_or_else(gone)?;
        let pieces = match kept {
            HeldState::Encoded(pieces) => pieces,
            HeldState::Shared(pieces) => {
                let encode = move || pieces.encode().collect();
                Arc::new(offload::call(offload, Pool::Bulk, encode).await.map_err(|_lost| Error::Poisonous)?)
            }
        };

        let mut bytes = 0;
        let is_next = |piece: &&Vec<u8>| {
            let fits = bytes == 0 || bytes + piece.len() <= BACKUP_BATCH_BYTES;
            bytes += piece.len();
            fits
        };
        let from = usize::try_from(from).unwrap_or(usize::MAX);
        let batch: Vec<Vec<u8>> = pieces.iter().skip(from).take_while(is_next).cloned().collect();

        let left = pieces.len().saturating_sub(from + batch.len());
        if left > 0 {
            self.lock().insert((backup, group), HeldState::Encoded(pieces));
        }
        Ok((batch, left as u64))
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<(u64, Group), HeldState>> {
        self.0.lock().expect("no holder panics")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ports::testing::InlineOffload;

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
        assert_eq!(fetch(2).await.unwrap(), (pieces[2..].to_vec(), 0));
        assert!(fetch(0).await.is_err());
        snapshots.keep(1, group, Box::new(vec![vec![1]]));
        sleep(Duration::from_millis(BACKUP_KEPT_MS + 1)).await;
        assert!(fetch(0).await.is_err());
    }
}
