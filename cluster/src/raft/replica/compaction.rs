//! Writes snapshots of a replica and purges its log.

use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;

use super::{Replica, Running};
use crate::raft::store::Store;
use crate::raft::types::LogId;
use crate::types::limits::{
    QUIET_BELOW, QUIET_REPLAY_NS_PER_SNAPSHOT_BYTE, REPLAY_NS_PER_SNAPSHOT_BYTE, REPLAY_TIME_MAX, SNAPSHOT_WORTH_BYTES,
};

impl Replica {
    /// Returns true if the group's log has outgrown its snapshot, is slow to replay, or prevents the removal of old log
    /// segments. Call it once in each round of checks.
    pub(crate) fn is_snapshot_due(&self) -> bool {
        let log = &self.ports.log;
        let store = &self.snapshot_store;
        let is_quiet = self.replay_time.take_recent() < QUIET_BELOW;
        let ns_per_byte = if is_quiet { QUIET_REPLAY_NS_PER_SNAPSHOT_BYTE } else { REPLAY_NS_PER_SNAPSHOT_BYTE };
        let by_size = Duration::from_nanos(store.newest_bytes() * ns_per_byte);
        log.has_outgrown(store.group, self.snapshot_index(), store.newest_bytes())
            || self.replay_time.total() >= by_size.max(self.replay_share())
            || self.pins_log()
    }

    /// Returns this group's share of the time that the node may need to replay its logs.
    fn replay_share(&self) -> Duration {
        REPLAY_TIME_MAX / self.ports.log.group_count()
    }

    /// Returns true if a snapshot of this group would free old log segments. False while a purge waits for a follower.
    fn pins_log(&self) -> bool {
        let store = &self.snapshot_store;
        let purged = self.store.get().and_then(Store::purged).map_or(0, |purged| purged.index);
        purged >= self.purge_asked.load(Ordering::Relaxed) && self.ports.log.pins(store.group, store.newest_bytes())
    }

    /// Writes a snapshot unless the newest is nearly current, and purges the log through the older of the two kept.
    ///
    /// # Errors
    /// If the snapshot could not be written.
    pub(crate) async fn keep_snapshot(&self) -> Result<(), String> {
        self.compact(false).await
    }

    /// Removes erased data: writes a snapshot if the newest is outdated, or else deletes everything older than it.
    ///
    /// # Errors
    /// As [`Replica::keep_snapshot`].
    pub(crate) async fn scrub(&self) -> Result<(), String> {
        self.compact(true).await
    }

    async fn compact(&self, scrubs: bool) -> Result<(), String> {
        let Some(raft) = self.raft.get() else { return Ok(()) };
        let log = &self.ports.log;
        let group = self.snapshot_store.group;
        let mut metrics = raft.metrics();
        let (applied, newest) = {
            let metrics = metrics.borrow_watched();
            (metrics.last_applied, metrics.snapshot)
        };
        let Some(applied) = applied else { return Ok(()) };

        let is_current = |newest: &LogId| {
            if scrubs {
                newest.index >= applied.index
            } else {
                log.bytes_after(group, Some(newest.index)) < SNAPSHOT_WORTH_BYTES
                    && self.replay_time.total() < self.replay_share()
            }
        };
        if let Some(newest) = newest.filter(is_current) {
            if scrubs || self.pins_log() {
                // Nothing happens in this group, and yet it keeps the log's oldest segment. Its newest snapshot holds all there
                // is: once that is known to be sound, the older one need not be reached any more.
                let keep_only_newest = self.ports.with_snapshots(move |snapshots| {
                    snapshots.verify(group, newest.index)?;
                    snapshots.remove_before(group, newest.index)
                });
                keep_only_newest.await?;
                return self.purge(raft, newest.index).await;
            }
            return Ok(());
        }

        if let Some(reason) = self.stuck() {
            return Err(reason);
        }

        self.snapshot_store.forget_failure();
        let reached = |snapshot: &Option<LogId>| snapshot.is_some_and(|snapshot| snapshot.index >= applied.index);
        while !reached(&metrics.borrow_watched().snapshot) {
            if let Some(failure) = self.snapshot_store.failure() {
                return Err(failure);
            }
            // Asked for again after a while: openraft ignores who asks while another is being built. Not at each news: there is news whenever somebody
            // asks.
            raft.trigger().snapshot().await.map_err(|error| error.to_string())?;
            let patience = Duration::from_millis(self.ports.timing.heartbeat_ms());
            let built = async {
                while !reached(&metrics.borrow_watched().snapshot) {
                    if metrics.changed().await.is_err() {
                        return false;
                    }
                }
                true
            };
            if let Ok(false) = tokio::time::timeout(patience, built).await {
                return Err(
                    "the replica stopped before its snapshot was saved; no action is needed unless this repeats"
                        .to_owned(),
                );
            }
        }

        let kept = self.ports.with_snapshots(move |snapshots| snapshots.kept(group)).await?;
        match kept[..] {
            [_, older, ..] => self.purge(raft, older).await,
            [] | [_] => Ok(()),
        }
    }

    /// Purges the log through an index. Openraft defers the purge while it is sending those entries to a member.
    async fn purge(&self, raft: &Running, through: u64) -> Result<(), String> {
        raft.trigger().purge_log(through).await.map_err(|error| error.to_string())?;
        self.purge_asked.store(through, Ordering::Relaxed);
        let mut metrics = raft.metrics();
        let patience = Duration::from_millis(self.ports.timing.heartbeat_ms());
        let purged = async {
            while metrics.borrow_watched().purged.is_none_or(|purged| purged.index < through) {
                if metrics.changed().await.is_err() {
                    break;
                }
            }
        };
        let _later = tokio::time::timeout(patience, purged).await;
        Ok(())
    }
}
