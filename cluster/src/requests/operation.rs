//! The requests of operators.

use bincode::{Decode, Encode};

use crate::types::group::Group;

/// An operator's request to the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Operation {
    /// Moves a node's leaderships, and then its replicas, to other nodes.
    Drain {
        /// The node to drain.
        node: u64,
    },
    /// Stops draining a node, so that it can hold replicas and lead again.
    Undrain {
        /// The node to stop draining.
        node: u64,
    },
    /// Removes a node permanently.
    Remove {
        /// The node to remove.
        node: u64,
        /// Allows the removal even if it leaves shards with fewer replicas.
        reduce_redundancy: bool,
    },
    /// Makes a node the leader of a group, for as long as the node is fit to lead.
    Transfer {
        /// The group whose leadership moves.
        group: Group,
        /// The node that becomes the leader.
        node: u64,
    },
    /// Spreads leaderships evenly again, including manually transferred ones.
    Rebalance,
    /// Adds shards, and moves an even share of the customers to each.
    Scale {
        /// The new number of shards.
        shards: u16,
    },
    /// Sets the number of shards up to which the cluster scales by itself.
    Autoscale {
        /// The largest number of shards; 0 switches automatic scaling off.
        max_shards: u16,
    },
}
