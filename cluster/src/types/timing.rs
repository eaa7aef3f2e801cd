//! Timing profiles, which determine how fast a cluster detects a failed node.

use std::fmt;
use std::time::Duration;

use bincode::{Decode, Encode};

/// The timing profile of a cluster. All nodes must use the same profile, because a leader's read lease depends on the
/// other nodes' election timeout. A node with another profile is refused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub enum Timing {
    /// For nodes on one network: a leader that is lost is replaced within a second.
    #[default]
    Fast,
    /// For nodes tens of milliseconds apart, or on machines that stall: fewer needless elections, but slower failover.
    Slow,
}

impl Timing {
    /// Returns the interval between heartbeats of an idle leader, in milliseconds.
    pub const fn heartbeat_ms(self) -> u64 {
        match self {
            Timing::Fast => 50,
            Timing::Slow => 150,
        }
    }

    /// Returns the minimum time without a leader's messages before a replica starts an election, in milliseconds.
    pub const fn election_min_ms(self) -> u64 {
        match self {
            Timing::Fast => 150,
            Timing::Slow => 500,
        }
    }

    /// Returns the maximum time without a leader's messages before a replica starts an election, in milliseconds.
    pub const fn election_max_ms(self) -> u64 {
        match self {
            Timing::Fast => 300,
            Timing::Slow => 1_000,
        }
    }

    /// Returns [`Timing::election_max_ms`] as a duration. After this time, another replica may lead.
    pub(crate) const fn longest_election(self) -> Duration {
        Duration::from_millis(self.election_max_ms())
    }

    /// Returns how long a leader may serve reads after a quorum's acknowledgment. No other leader is elected in this
    /// time.
    pub(crate) const fn read_lease(self) -> Duration {
        Duration::from_millis(self.election_min_ms() * 9 / 10)
    }

    /// Returns how long a replica neither votes nor campaigns after a start. The time outlasts any read lease that the
    /// replica acknowledged before, under either timing profile.
    pub(crate) fn silence(self) -> Duration {
        self.longest_election().max(Timing::Fast.read_lease()).max(Timing::Slow.read_lease())
    }

    /// Returns the message that explains why a node with the profile `other` cannot join nodes with this profile.
    pub(crate) fn unlike(self, other: Timing) -> String {
        format!(
            "the joining node uses timing profile {other}, but the cluster uses {self}; start all nodes with the same \
             --timing"
        )
    }
}

impl fmt::Display for Timing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Timing::Fast => "fast",
            Timing::Slow => "slow",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leader_is_heard_three_times_before_it_is_given_up() {
        for timing in [Timing::Fast, Timing::Slow] {
            assert!(timing.election_min_ms() >= 3 * timing.heartbeat_ms());
            assert!(timing.election_max_ms() > timing.election_min_ms());
        }
    }
}
