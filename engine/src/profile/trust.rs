//! The trust level of a call.

use bincode::{Decode, Encode};

use crate::keys::SiteRowKey;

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
