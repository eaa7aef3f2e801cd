//! Sends a leader's heartbeats, and notices when a follower misses them.
//!
//! openraft does both on a tick, which wakes every replica five times a heartbeat, each in a phase of its own.
//! Here the ticks run only while an election may be due. A node's leaders send their heartbeats at the same instant.

use std::time::Duration;

use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use tokio::time::{Instant, MissedTickBehavior, interval_at};

use super::{Replica, Running, is_only_member};

impl Replica {
    /// Records that a message from the leader arrived at `at`. The election timeout starts no earlier than that.
    pub(in crate::raft) fn note_leader(&self, at: Instant) {
        *self.last_contact.lock().expect("no holder panics") = Some(at);
    }

    /// Sends heartbeats, and turns openraft's ticks on and off. Never returns.
    pub(super) async fn keep_time(&self, raft: &Running) {
        let timing = self.ports.timing;
        let heartbeat = Duration::from_millis(timing.heartbeat_ms());
        // Silence is checked once a heartbeat, so the ticks are back before the shortest election timeout.
        let patience = Duration::from_millis(timing.election_min_ms()) - heartbeat;
        let mut beats = interval_at(self.ports.started, heartbeat);
        beats.set_missed_tick_behavior(MissedTickBehavior::Skip);
        let mut server = raft.server_metrics();
        let mut ticks = true;

        loop {
            beats.tick().await;
            let (is_leader, is_alone) = {
                let server = server.borrow_and_update();
                let is_leader = server.state == ServerState::Leader && server.vote.committed;
                let effective = &server.membership_config;
                let committed = &server.committed_membership_config;
                (is_leader, is_leader && is_only_member(self.id, effective, committed))
            };

            let last_contact = *self.last_contact.lock().expect("no holder panics");
            let needs_ticks = !is_leader && last_contact.is_none_or(|at| at.elapsed() >= patience);
            // A node that cannot write does not stand for election.
            let needs_ticks = needs_ticks && !self.ports.log.is_full();
            if std::mem::replace(&mut ticks, needs_ticks) != needs_ticks {
                raft.runtime_config().tick(needs_ticks);
            }

            let is_running = match (is_leader, is_alone) {
                (_, true) => server.changed().await.is_ok(),
                (true, false) => raft.trigger().heartbeat().await.is_ok(),
                (false, false) => true,
            };
            if !is_running {
                // `follow` withdraws the leadership, and ends the replica.
                return std::future::pending().await;
            }
        }
    }
}
