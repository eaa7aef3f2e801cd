//! Tracks whether several tenants are active on a node.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU32, AtomicU64};

use tokio::time::Instant;

use crate::types::limits::ACTIVE_S;

/// Tracks the last two tenants that made a customer call. After a race, results can be wrong until the next call.
#[derive(Debug)]
pub struct Activity {
    start: Instant,
    last: AtomicU32,
    /// Time until which the last tenant counts as active, in seconds since the start.
    last_until: AtomicU64,
    /// Time until which the previous tenant counts as active, in seconds since the start.
    other_until: AtomicU64,
}

impl Activity {
    pub(crate) fn new() -> Self {
        Activity { start: Instant::now(), last: u32::MAX.into(), last_until: 0.into(), other_until: 0.into() }
    }

    /// Records a tenant's call. Returns true if another tenant is active too.
    pub fn note(&self, tenant: u32) -> bool {
        let now = self.start.elapsed().as_secs();
        let before = self.last_until.swap(now + ACTIVE_S, Relaxed);
        if self.last.swap(tenant, Relaxed) != tenant {
            self.other_until.store(before, Relaxed);
        }
        now < self.other_until.load(Relaxed)
    }

    /// Returns true if two or more tenants are active.
    pub(crate) fn is_shared(&self) -> bool {
        let until = self.other_until.load(Relaxed);
        until > 0 && self.start.elapsed().as_secs() < until
    }

    /// Returns true if any tenant is active.
    pub fn is_active(&self) -> bool {
        self.start.elapsed().as_secs() < self.last_until.load(Relaxed)
    }

    /// Returns true if a tenant other than `tenant` is active.
    pub fn is_contended(&self, tenant: u32) -> bool {
        let until = if self.last.load(Relaxed) == tenant { &self.other_until } else { &self.last_until };
        self.start.elapsed().as_secs() < until.load(Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_tenant_is_alone_again_soon_after_another_has_stopped() {
        let activity = Activity::new();
        assert!(!activity.note(1) && !activity.is_contended(1) && activity.is_contended(2));
        assert!(activity.is_active() && !activity.is_shared());
        assert!(activity.note(2) && activity.note(2) && activity.is_shared());
        tokio::time::advance(Duration::from_secs(ACTIVE_S)).await;
        assert!(!activity.is_active() && !activity.is_shared());
        assert!(!activity.note(2) && activity.is_contended(1));
    }
}
