//! Raft behind the propose port (docs/adr/0010). This is the only folder that names openraft.
//!
//! * `replica` runs one member of a group, and implements the propose port. `groups` holds a node's replicas.
//! * `store`, `appender` and `recent` keep a replica's log and vote in the node's write-ahead log. `stored` defines their bytes.
//! * `machine` passes committed entries to the actor that owns the state machine. `types` configures openraft.
//! * `network` sends openraft's messages as `wire` messages, and `receiving` answers them.
//! * `parts` packs a snapshot into messages, and `pace` limits their rate.
//! * `members` changes a group's members, and `hand_over` transfers its leadership.
//! * `survey` reads what a stopped replica left on disk. `force_recover` starts a group again from that.
//! * `marks` keeps states for comparison between replicas. `gauges` reports a replica's progress.

mod appender;
mod batching;
mod force_recover;
pub mod gauges;
pub(crate) mod groups;
mod hand_over;
mod machine;
mod marks;
mod members;
mod network;
mod pace;
mod parts;
mod receiving;
mod recent;
mod replica;
mod store;
mod stored;
mod survey;
#[cfg(test)]
mod tests;
mod types;
mod wire;

pub(crate) use force_recover::{RecoverySource, ReplicaSurvey, transplant};
pub(crate) use hand_over::HandOver;
pub(crate) use machine::AnyStateMachine;
pub use members::{Members, Step};
pub(crate) use network::{Carrier, Unreached};
pub(crate) use replica::{Found, Replica, ReplicaPorts};
pub(crate) use survey::{is_indispensable, reach};
pub(crate) use types::Kind;
pub use types::ReplicaNode;
pub(crate) use wire::{RaftAnswer, RaftMessage};

/// The default log filter of a node. A late heartbeat is of no interest to an operator; the cluster itself logs the consequences.
pub const LOG_FILTER: &str = "warn,openraft=error";
