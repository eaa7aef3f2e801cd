//! Feature levels for rolling upgrades. The level that a group has committed selects how `apply` behaves, so replicas
//! of different releases agree. The level rises once every node supports the new one, and never falls.

use bincode::{Decode, Encode};

/// A feature level: a version of the state machines' behavior.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct Level(pub u32);

impl Level {
    /// The initial level of every group: the behavior of 0.2.0, the first release.
    pub const FIRST: Level = Level(1);
    /// The highest feature level that this release supports.
    pub const NEWEST: Level = Level::FIRST;
}

impl Default for Level {
    fn default() -> Self {
        Level::FIRST
    }
}

impl std::fmt::Display for Level {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.fmt(f)
    }
}
