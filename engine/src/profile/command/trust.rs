//! The trust level of a call.

use bincode::{Decode, Encode};

use crate::keys::{CustomerId, SiteRowKey};

/// The proof of identity behind a call.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub enum Trust {
    /// The caller has an API key, or is the cluster itself.
    #[default]
    Key,
    /// A page showed a customer token.
    Token,
    /// A page of this site showed no proof, so anybody could have made the call.
    Anonymous(SiteRowKey),
}

impl Trust {
    /// Returns true if anybody could have made the call.
    pub fn is_anonymous(self) -> bool {
        matches!(self, Trust::Anonymous(_))
    }
}

/// The caller behind a command, and what the leader has derived from the tenant's quotas. The default is a command of
/// the cluster itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Caller {
    /// The caller's proof of identity.
    pub trust: Trust,
    /// The tenant's `visitorIdleSeconds`; 0 if the command is no visit.
    pub idle_seconds: u32,
    /// The visitors who make room for the command.
    pub evictions: Option<Box<Evictions>>,
}

/// The visitors and keys that a command drops to make room. The leader chooses them, so replicas need no quotas.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Evictions {
    /// The visitors, of the command's tenant.
    pub visitors: Vec<CustomerId>,
    /// True if `siteOutcomeKeys` has room for the command's own key, and for the recent impressions of the visitors.
    pub keeps_keys: bool,
}
