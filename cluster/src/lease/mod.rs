//! The catalog lease (docs/adr/0013): a node decides and authenticates only while the meta group's leader has told it, lately, how
//! new its catalog has to be.
//!
//! `holder` is every node's side, `granter` the leader's; both are pure, time comes in. `cluster_clock` tells the time that grants
//! carry. `renewal` keeps a node's lease renewed.

mod cluster_clock;
mod granter;
mod holder;
mod renewal;
#[cfg(test)]
mod tests;

use bincode::{Decode, Encode};
use proffer_engine::keys::Revision;
use proffer_engine::time::Timestamp;

use crate::catalog::view::TenantSet;
use crate::ports::BoxFuture;

pub(crate) use cluster_clock::ClusterClock;
pub(crate) use granter::{Clocks, Granter};
pub(crate) use holder::Lease;
pub(crate) use renewal::LeaseHolder;

/// A node asks for a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Renew {
    /// The requesting node, and the revision that it decides under.
    pub(crate) report: Report,
    /// The node's wall clock time. The leader uses it to detect whether its own clock is wrong.
    pub(crate) wall: Timestamp,
    /// Cluster time, if it knows it from an earlier grant: a leader that has just begun may not.
    pub(crate) known: Option<Timestamp>,
}

/// The revision in force on a node. It never decreases while the node runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Report {
    /// The node's id.
    pub(crate) node: u64,
    /// The node's boot count. Reports from an earlier start do not apply to this one.
    pub(crate) boots: u64,
    /// The node answers no call against an exclusion or a change of keys up to this revision.
    pub(crate) in_force: Revision,
    /// The newest revision that the node has compiled for all tenants.
    pub(crate) compiled: Revision,
    /// The tenants for which it has not compiled `in_force` yet.
    pub(crate) lagging: TenantSet,
}

/// The meta group's leader grants a lease, counted from before it was asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Grant {
    /// No node decides under an older revision.
    pub(crate) fence: Revision,
    /// The newest revision that was committed.
    pub(crate) revision: Revision,
    /// Cluster time: what the leader's clock showed.
    pub(crate) wall: Timestamp,
    /// For how long, in milliseconds, on a clock that is right.
    pub(crate) lease_ms: u32,
}

/// The interface to the node that grants leases.
pub(crate) trait Grantor: Send + Sync + 'static {
    /// Asks for a lease; `None` if none was granted, or the answer was lost. May take as long as it likes: the lease counts from
    /// before it was asked for.
    fn renew(&self, renew: Renew) -> BoxFuture<'_, Option<Grant>>;

    /// Says what came into force. What is lost is said again with the next renewal.
    fn report(&self, report: Report);
}

#[cfg(test)]
mod tests {
    use proffer_engine::codec;

    use super::*;

    #[test]
    fn messages_keep_their_bytes() {
        let report =
            Report { node: 3, boots: 2, in_force: Revision(7), compiled: Revision(6), lagging: TenantSet::of([2]) };
        assert_eq!(codec::encode(&report), [3, 2, 7, 6, 4]);
        let renew = Renew { report, wall: Timestamp(5), known: Some(Timestamp(3)) };
        assert_eq!(codec::encode(&renew), [3, 2, 7, 6, 4, 10, 1, 6]);
        assert_eq!(codec::decode::<Renew>("renewal", &[3, 2, 7, 6, 4, 10, 1, 6]).unwrap(), renew);
        let grant = Grant { fence: Revision(1), revision: Revision(2), wall: Timestamp(-1), lease_ms: 250 };
        assert_eq!(codec::encode(&grant), [1, 2, 1, 250]);
        assert_eq!(codec::decode::<Grant>("grant", &[1, 2, 1, 250]).unwrap(), grant);
    }
}
