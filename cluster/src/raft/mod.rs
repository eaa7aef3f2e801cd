//! Raft under the propose port (docs/adr/0010): the only place that names openraft.
//!
//! `types` is what openraft is configured with, `stored` the bytes of it; `store` (with `appender` and `recent`) keeps a replica's log
//! and vote in the node's write-ahead log, `machine` stands between openraft and the actor that is the state machine, `replica`
//! runs one member of a group, and `port` is its propose port. `network` turns openraft's messages into `wire` messages for the
//! other members, `receiving` answers theirs; `members` changes who they are, `hand_over` who leads; `survey` tells what a replica left,
//! `force_recover` hands it on to the one that begins its group anew; `marks` keeps states that are to be compared; `gauges` tells how one
//! stands; `pace` is how fast snapshots leave a node.

mod appender;
mod force_recover;
#[cfg(test)]
mod fuzz;
pub mod gauges;
pub(crate) mod groups;
mod hand_over;
mod machine;
mod marks;
mod members;
mod network;
mod pace;
mod port;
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
pub(crate) use members::StepError;
pub use members::{Members, Step};
pub(crate) use network::{Carrier, Unreached};
pub(crate) use port::Port;
pub(crate) use replica::{Found, Replica, ReplicaPorts};
pub(crate) use survey::{is_indispensable, reach};
pub use types::ReplicaNode;
pub(crate) use types::{Commands, Kind, Results};
pub(crate) use wire::{RaftAnswer, RaftMessage};

/// The default log filter of a node. A late heartbeat is of no interest to an operator; the cluster itself logs the consequences.
pub const LOG_FILTER: &str = "warn,openraft=error";
