//! The cluster interface that forwarding needs.

use proffer_cluster::ports::propose::Pending;
use proffer_cluster::requests::LeaderLocation;
use proffer_cluster::transport::Lane;
use proffer_cluster::{Error, Handle};
use proffer_engine::keys::{CustomerId, TenantId};
use tokio::time::Instant;

/// The ways to the nodes that lead. The cluster's [`Handle`] knows them; tests put others in its place.
pub trait LeaderDirectory: Send + Sync + 'static {
    /// Returns the last known location of the leader that answers calls about a customer.
    fn place(&self, tenant: &TenantId, customer: &CustomerId) -> LeaderLocation;

    /// Returns when they may be answered elsewhere than at `was`, at the latest at the deadline.
    fn place_changes<'a>(
        &'a self,
        tenant: &'a TenantId,
        customer: &'a CustomerId,
        was: LeaderLocation,
        deadline: Instant,
    ) -> Pending<'a, ()>;

    /// All other nodes that are known.
    fn others(&self) -> Vec<u64>;

    /// Has another node answer a call, which another node may have forwarded already, on the lane that takes both it and its answer.
    ///
    /// [`Error::NotLed`]: there is no way to it now, nothing was begun. [`Error::Unknown`]: it may have been.
    fn forward(
        &self,
        node: u64,
        lane: Lane,
        call: Vec<u8>,
        forwarded_from: bool,
        deadline: Instant,
    ) -> Pending<'_, Result<Vec<u8>, Error>>;
}

impl LeaderDirectory for Handle {
    fn place(&self, tenant: &TenantId, customer: &CustomerId) -> LeaderLocation {
        Handle::place(self, tenant, customer)
    }

    fn place_changes<'a>(
        &'a self,
        tenant: &'a TenantId,
        customer: &'a CustomerId,
        was: LeaderLocation,
        deadline: Instant,
    ) -> Pending<'a, ()> {
        Box::pin(Handle::place_changes(self, tenant, customer, was, deadline))
    }

    fn others(&self) -> Vec<u64> {
        self.other_nodes()
    }

    fn forward(
        &self,
        node: u64,
        lane: Lane,
        call: Vec<u8>,
        forwarded_from: bool,
        deadline: Instant,
    ) -> Pending<'_, Result<Vec<u8>, Error>> {
        Box::pin(Handle::forward(self, node, lane, call, forwarded_from, deadline))
    }
}
