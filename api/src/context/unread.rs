//! The bound on answers that wait for their clients. A client that reads slowly, or not at all, keeps its whole answer in memory.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use axum::body::Bytes;
use proffer_engine::model::settings::quotas::TableUse;

use crate::limits::UNREAD_BYTES_PER_TENANT;

/// Counts the bytes of one tenant's large responses that are not yet written to their connections.
#[derive(Debug, Default)]
pub struct Unread(Arc<AtomicUsize>);

impl Unread {
    /// Counts `bytes` as unread until the returned buffer is dropped. Returns `None` if the limit is already reached.
    pub fn hold(&self, bytes: Bytes) -> Option<Bytes> {
        let before = self.0.fetch_add(bytes.len(), Ordering::Relaxed);
        let held = Held { bytes, total: Arc::clone(&self.0) };
        (before < UNREAD_BYTES_PER_TENANT).then(|| Bytes::from_owner(held))
    }

    /// Returns the number of unread bytes, and their limit.
    pub fn usage(&self) -> TableUse {
        let used = self.0.load(Ordering::Relaxed) as u64;
        TableUse { table: "unreadBytes", used, limit: UNREAD_BYTES_PER_TENANT as u64 }
    }
}

/// A response body whose size counts toward `total` until it is dropped.
struct Held {
    bytes: Bytes,
    total: Arc<AtomicUsize>,
}

impl AsRef<[u8]> for Held {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.total.fetch_sub(self.bytes.len(), Ordering::Relaxed);
    }
}
