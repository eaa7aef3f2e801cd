//! Leadership transfer. Once a transfer starts, openraft stops sending heartbeats and voids the read lease. So the
//! replica first stops reporting itself as leader, and starts only when the target has every proposed entry.

use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::RaftMetrics;
use openraft::async_runtime::WatchReceiver;
use tokio::time::Instant;

use super::replica::Replica;
use super::types::Types;
use crate::types::limits::HAND_OVER_ENTRIES_MAX;

/// The reason why a leadership transfer failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum HandOver {
    /// This replica is not the leader.
    #[error("cannot transfer the leadership, because this replica is not the leader; no action is needed")]
    NotLeading,
    /// The target is not a voter, or still lacks entries.
    #[error(
        "the target of the leadership transfer has not caught up yet; \
         the node retries automatically, so no action is needed unless this persists"
    )]
    Behind,
    /// The transfer started but did not finish. The replica must be restarted.
    #[error(
        "the leadership transfer did not finish; \
         the node restarts its replica automatically, so no action is needed unless this persists"
    )]
    Stuck,
}

/// Returns the number of entries that a member lacks, as far as this leader knows.
fn lacks(metrics: &RaftMetrics<Types>, member: u64) -> Option<u64> {
    let matching = metrics.replication.as_ref()?.get(&member)?.as_ref()?;
    Some(metrics.last_log_index.unwrap_or(0).saturating_sub(matching.index))
}

impl Replica {
    /// Transfers leadership to another voter, if this replica leads and the other has all entries. Returns when a new term has begun, or when it is
    /// clear that none will. In the second case this replica must be restarted, because openraft stays silent.
    ///
    /// On a full disk the replica cannot record the new term. The other voter then leads at once, but this call returns only when there is space.
    ///
    /// # Errors
    /// The reason why the transfer did not start, or [`HandOver::Stuck`] if the replica must be restarted.
    pub(crate) async fn hand_over(&self, to: u64) -> Result<(), HandOver> {
        let raft = self.raft().ok_or(HandOver::NotLeading)?;
        let mut metrics = raft.metrics();
        // One that has not answered lately is in nobody's way, and takes nothing over.
        let members = self.members().ok_or(HandOver::NotLeading)?;
        let is_near = members.behind.get(&to).is_some_and(|behind| *behind <= HAND_OVER_ENTRIES_MAX);
        if to == self.id || !members.voters.contains(&to) || !is_near {
            return Err(HandOver::Behind);
        }

        let term = metrics.borrow_watched().current_term;
        if self.is_leaving.swap(true, Ordering::SeqCst) {
            // Somebody else hands it over already.
            return Err(HandOver::NotLeading);
        }
        self.leader.send_replace(None);

        // Nothing is proposed any more: what is under way still gets to the other, unless that has fallen silent.
        let until = Instant::now() + Duration::from_millis(self.ports.timing.election_min_ms());
        while lacks(&metrics.borrow_watched(), to) != Some(0) {
            if !matches!(tokio::time::timeout_at(until, metrics.changed()).await, Ok(Ok(()))) {
                // Nothing was begun: this replica leads on.
                self.is_leaving.store(false, Ordering::SeqCst);
                return Err(HandOver::Behind);
            }
        }

        raft.trigger().transfer_leader(to).await.map_err(|_| HandOver::Stuck)?;
        let patience = 2 * self.ports.timing.longest_election();
        let mut until = Instant::now() + patience;
        let mut was_blocked = false;
        while metrics.borrow_watched().current_term == term {
            match tokio::time::timeout_at(until, metrics.changed()).await {
                Ok(Ok(())) => {}
                // Once the disk has space, the new leader gets one more period to make itself known.
                Err(_) if was_blocked || self.waits_for_room() => {
                    (until, was_blocked) = (Instant::now() + patience, self.waits_for_room());
                }
                Ok(Err(_)) | Err(_) => return Err(HandOver::Stuck),
            }
        }

        self.is_leaving.store(false, Ordering::SeqCst);
        Ok(())
    }
}
