//! The marks that a forwarded request and its response carry inside a node.

use proffer_engine::keys::{CustomerId, Revision};
use tokio::time::Instant;

/// The data that a forwarded request carries in addition to what its client sent. Clients cannot set it, because it is passed as a type, not as a
/// header.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ForwardedFrom {
    /// Number of times the request was forwarded.
    pub forwards: u8,
    /// The revision that the node before had.
    pub least_revision: Revision,
    /// Time when the client stops waiting.
    pub deadline: Instant,
    /// The profile that the customer's was merged into.
    pub moved: Option<CustomerId>,
}

/// The signal that a response to another node carries in place of an answer for the client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reroute {
    /// Nothing was begun.
    NotLed(String),
    /// It is not known whether it was.
    Lost,
    /// Nothing was: the customer's profile was merged into this one.
    Moved(CustomerId),
}
