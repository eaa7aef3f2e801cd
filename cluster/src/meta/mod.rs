//! The leader of the meta group: it proposes catalog writes, coordinates membership and grants leases. The group's state is in
//! [`crate::catalog`].

pub(crate) mod failure_detector;
pub(crate) mod job;
pub(crate) mod leader;
pub(crate) mod lease_granter;
pub(crate) mod membership_coordinator;
