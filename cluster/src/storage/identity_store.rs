//! The data that a running node keeps about itself on disk, besides log and snapshots. A change is durable before anything depends on it.

use std::sync::Arc;

use tokio::sync::Mutex;

use crate::ports::disk::Disk;
use crate::ports::offload::{self, Offload, Pool};
use crate::storage::identity::{self, Belonging, DiskIdentity, IdentityError};

/// The node's identity file. A change is durable before it takes effect.
pub(crate) struct NodeIdentityStore {
    // Held while the disk is written to, so that a later change never lies under an earlier one.
    identity: Mutex<DiskIdentity>,
    disk: Arc<dyn Disk>,
    offload: Arc<dyn Offload>,
}

impl NodeIdentityStore {
    /// Creates the store for a disk with the given identity.
    pub(crate) fn new(identity: DiskIdentity, disk: Arc<dyn Disk>, offload: Arc<dyn Offload>) -> Self {
        NodeIdentityStore { identity: Mutex::new(identity), disk, offload }
    }

    /// Returns the disk's identity.
    pub(crate) async fn identity(&self) -> DiskIdentity {
        self.identity.lock().await.clone()
    }

    /// Applies `change` to the identity, and durably writes the result if it differs.
    ///
    /// # Errors
    /// If the disk failed. The identity is then unchanged.
    pub(crate) async fn change(&self, change: impl FnOnce(&mut DiskIdentity)) -> Result<(), IdentityError> {
        let mut held = self.identity.lock().await;
        let mut next = held.clone();
        change(&mut next);
        self.replace(&mut held, next).await
    }

    /// Durably writes `next` if it differs from `held`, and then holds it.
    async fn replace(&self, held: &mut DiskIdentity, next: DiskIdentity) -> Result<(), IdentityError> {
        if next == *held {
            return Ok(());
        }
        let disk = Arc::clone(&self.disk);
        let kept = next.clone();
        let written = offload::call(&*self.offload, Pool::Bulk, move || identity::remember(&*disk, &kept)).await;
        written.map_err(|lost| IdentityError::Lost(lost.to_string()))??;
        *held = next;
        Ok(())
    }

    /// Applies `change` to the disk's cluster membership, and durably writes the result if it differs.
    ///
    /// # Errors
    /// As [`NodeIdentityStore::change`].
    pub(crate) async fn change_belonging(&self, change: impl FnOnce(&mut Belonging)) -> Result<(), IdentityError> {
        self.change(|identity| {
            if let Some(belonging) = &mut identity.cluster {
                change(belonging);
            }
        })
        .await
    }
}
