//! The catalog lease (docs/adr/0013). A node decides and authenticates only while it holds a recent grant from the meta
//! leader, which states the oldest catalog revision that the node may use.
//!
//! `holder` is each node's side and `granter` the leader's; both are pure and take the time as input. `cluster_clock`
//! derives cluster time from grants. `renewal` keeps a node's lease renewed.

mod cluster_clock;
mod granter;
mod holder;
mod renewal;
#[cfg(test)]
mod tests;

use std::time::Duration;

use bincode::{Decode, Encode};
use proffer_engine::keys::Revision;
use proffer_engine::time::Timestamp;

use crate::catalog::view::TenantSet;
use crate::ports::BoxFuture;

pub(crate) use cluster_clock::ClusterClock;
pub(crate) use granter::{Clocks, Granter};
pub(crate) use holder::Lease;
pub(crate) use renewal::LeaseHolder;

/// A node's request for a catalog lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Renew {
    /// The requesting node, and the revision that it decides under.
    pub(crate) report: Report,
    /// The node's wall clock time. The leader uses it to detect whether its own clock is wrong.
    pub(crate) wall: Timestamp,
    /// Cluster time, if the node knows it from an earlier grant. A newly elected leader may not know it.
    pub(crate) known: Option<Timestamp>,
}

/// The revision in force on a node. It never decreases while the node runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Report {
    /// The node's id.
    pub(crate) node: u64,
    /// The node's boot count. Reports from an earlier start do not apply to this one.
    pub(crate) boots: u64,
    /// The revision up to which the node enforces all emergency exclusions and API key changes.
    pub(crate) in_force: Revision,
    /// The newest revision that the node has compiled for all tenants.
    pub(crate) compiled: Revision,
    /// The tenants for which the node has not compiled `in_force` yet.
    pub(crate) lagging: TenantSet,
}

/// A catalog lease granted by the meta leader. Its duration counts from before the request was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Grant {
    /// The oldest catalog revision under which a node may decide.
    pub(crate) fence: Revision,
    /// The newest revision that was committed.
    pub(crate) revision: Revision,
    /// Cluster time: the leader's clock reading when it granted the lease.
    pub(crate) wall: Timestamp,
    /// The duration of the lease in milliseconds, on an accurate clock.
    pub(crate) lease_ms: u32,
}

/// The interface to the node that grants leases.
pub(crate) trait Grantor: Send + Sync + 'static {
    /// Requests a lease. Returns `None` if it was refused or the answer was lost. A slow answer is safe, because the
    /// lease counts from before the request.
    fn renew(&self, renew: Renew) -> BoxFuture<'_, Option<Grant>>;

    /// Reports the revision now in force on this node. A lost report is repeated with the next renewal.
    fn report(&self, report: Report);
}

fn millis(time: Duration) -> i64 {
    i64::try_from(time.as_millis()).unwrap_or(i64::MAX)
}
