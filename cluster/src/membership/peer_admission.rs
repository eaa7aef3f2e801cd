//! Decides which peers may connect: nodes whose disk the roster knows and is not stale, and nodes that have not joined.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bincode::{Decode, Encode};
use proffer_engine::codec;
use proffer_engine::level::Level;
use tokio::sync::watch;

use crate::catalog::roster::Roster;
use crate::catalog::roster::change::too_old;
use crate::lease::LeaseHolder;
use crate::membership::stale_disk_check::{StaleDiskCheck, confirms_refusal};
use crate::ports::{Ports, offload};
use crate::raft::groups::RaftGroups;
use crate::storage::identity::{self, IdentityError, Reach};
use crate::transport::{Hello, PeerAdmission};
use crate::types::error::{REMOVED, fewer_starts};
use crate::types::task;
use crate::types::timing::Timing;

/// The description of a node in its hello message.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub(crate) struct About {
    /// The synced progress of the node's replicas.
    reaches: Vec<(u64, Reach)>,
    /// The highest feature level that the node supports.
    can: Level,
    /// The cluster's feature level, as far as the node knows it.
    at: Level,
    /// The node's timing settings: how long it waits for a leader.
    timing: Timing,
}

/// Admits peers based on the newest applied roster, and on the replica progress that this node has seen.
pub(crate) struct RosterAdmission {
    /// This node's id.
    pub(crate) node: u64,
    pub(crate) lease_holder: Arc<LeaseHolder>,
    pub(crate) roster: watch::Receiver<Arc<Roster>>,
    pub(crate) groups: Arc<RaftGroups>,
    pub(crate) stale_disk_check: Arc<StaleDiskCheck>,
    /// The highest feature level that this node supports.
    pub(crate) can: Level,
    /// This node's timing settings.
    pub(crate) timing: Timing,
    pub(crate) ports: Ports,
    /// True once a peer has shown that this node runs on an older copy of its disk.
    pub(crate) is_stale: AtomicBool,
}

impl RosterAdmission {
    /// Marks this node's disk as stale, and ends the node. Otherwise it could form a majority with peers that have
    /// missed the same writes, and so cannot refuse it.
    fn stop_as_stale(&self) {
        if self.is_stale.swap(true, Ordering::Relaxed) {
            return;
        }
        let Ports { disk, offload, fatal, .. } = self.ports.clone();
        task::spawn(async move {
            if let Err(error) = offload::try_call(&*offload, move || identity::mark_stale(&*disk)).await {
                tracing::error!(
                    error,
                    "could not mark the data directory as an older copy; \
                     do not start a node on it, and use an empty directory instead"
                );
            }
            fatal.stop(&IdentityError::Stale.to_string());
        });
    }

    fn judge_disk(&self, hello: &Hello) -> Result<(), String> {
        let roster = self.roster.borrow();
        if roster.removed().any(|(node, disk)| node == hello.node || disk == hello.disk) {
            return Err(format!("node n{} {REMOVED}", hello.node));
        }
        match roster.node(hello.node) {
            Some(known) if known.info.disk != hello.disk => Err(format!(
                "node n{} is registered with a different data directory; \
                 start it on that directory, or on an empty one to join as a new node",
                hello.node
            )),
            Some(known) if known.info.boots > hello.boots => Err(fewer_starts(hello.node)),
            // This node may not have heard of its joining yet.
            Some(_) | None => Ok(()),
        }
    }
}

impl PeerAdmission for RosterAdmission {
    fn about(&self) -> Vec<u8> {
        let at = self.roster.borrow().level();
        codec::encode(&About { reaches: self.groups.reaches(), can: self.can, at, timing: self.timing })
    }

    fn refused(&self, reason: &str) {
        if reason.ends_with(&format!("node n{} {REMOVED}", self.node)) && self.lease_holder.note_removed() {
            tracing::error!("this node {REMOVED}");
        }
        if reason.ends_with(&fewer_starts(self.node)) || confirms_refusal(&self.groups.reaches(), reason) {
            self.stop_as_stale();
        }
    }

    fn judge(&self, hello: &Hello, is_met: bool) -> Result<(), String> {
        if self.is_stale.load(Ordering::Relaxed) {
            return Err(format!(
                "node n{} is stopping, because it runs on an older copy of its disk; \
                 start it on an empty data directory",
                self.node
            ));
        }
        if hello.node == 0 {
            return Ok(());
        }

        self.judge_disk(hello)?;
        let About { reaches, can, at, timing } =
            codec::decode("a peer's handshake details", &hello.about).map_err(|error| {
                format!(
                    "node n{} sent an unreadable handshake: {error}; check that all nodes run compatible releases",
                    hello.node
                )
            })?;

        let level = self.roster.borrow().level();
        if can < level {
            return Err(too_old(&format!("node n{}", hello.node), can, level));
        }
        if at > self.can {
            return Err(too_old(&format!("node n{}", self.node), self.can, at));
        }
        if timing != self.timing {
            return Err(format!(
                "node n{} uses --timing {timing}, but node n{} uses {}; start all nodes with the same --timing",
                hello.node, self.node, self.timing
            ));
        }

        if !is_met {
            // One that is connected already may have gone on since it said this.
            self.stale_disk_check.judge(hello.node, &reaches)?;
        }
        self.stale_disk_check.note(&reaches);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use proffer_engine::profile::command::{Leader, Position};

    use super::*;

    #[test]
    fn golden_bytes() {
        let last = Some(Position { leader: Leader { term: 2, replica: 3 }, index: 4 });
        let reaches = vec![(1, Reach { vote: Leader { term: 5, replica: 8 }, last })];
        let about = About { reaches, can: Level(7), at: Level(6), timing: Timing::Slow };
        let bytes = [1, 1, 5, 8, 1, 2, 3, 4, 7, 6, 1];
        assert_eq!(codec::encode(&about), bytes);
        assert_eq!(codec::decode::<About>("about", &bytes).unwrap(), about);
    }
}
