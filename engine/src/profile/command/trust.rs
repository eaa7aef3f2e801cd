//! The trust level of a call.

use bincode::{Decode, Encode};
use xxhash_rust::xxh3::xxh3_64;

use crate::keys::{CustomerId, SiteRowKey};
use crate::model::settings::SourceKind;
use crate::profile::command::planning::Plan;
use crate::time::Day;

/// The proof of identity behind a call. The decision log and the reports show it as the *source*.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub enum Trust {
    /// The caller has an API key, or is the cluster itself.
    #[default]
    Key,
    /// The call came from a web page of this site with a valid customer token.
    Token(SiteRowKey),
    /// The call came from a web page of this site without a token, so anybody could have made it.
    Anonymous(SiteRowKey),
}

impl Trust {
    /// Returns true if the call had neither an API key nor a customer token.
    pub fn is_anonymous(self) -> bool {
        matches!(self, Trust::Anonymous(_))
    }

    /// Returns the kind of caller, without its site.
    pub fn kind(self) -> SourceKind {
        match self {
            Trust::Key => SourceKind::Server,
            Trust::Token(_) => SourceKind::Token,
            Trust::Anonymous(_) => SourceKind::Anonymous,
        }
    }

    /// Returns the site of a web page; `None` for a server.
    pub fn site(self) -> Option<SiteRowKey> {
        match self {
            Trust::Key => None,
            Trust::Token(site) | Trust::Anonymous(site) => Some(site),
        }
    }
}

/// The caller of a command, with the values that the leader derived from the catalog. The default value stands
/// for a command that the cluster issued itself.
#[derive(Clone, Debug, Default, PartialEq, Encode, Decode)]
pub struct Caller {
    /// The caller's proof of identity.
    pub trust: Trust,
    /// The tenant's `visitorIdleSeconds`; 0 if the command does not count as a visit.
    pub idle_seconds: u32,
    /// The tenant's outcome window in seconds. A visitor's history stays that long after a visit.
    pub outcome_seconds: u32,
    /// The time in seconds for which the command keeps the history of a visitor in an experiment, if it is a visit.
    /// That covers the longest window of the tenant's profile caps, strict contact policies and experiments.
    pub enrollment_seconds: u32,
    /// The tenant's `customerTimeZoneAttribute`, which a dropped visitor keeps.
    pub zone_attribute: Option<NameHash>,
    /// The date in the tenant's time zone, which reports count the command under.
    pub day: Day,
    /// The tenant's `reportBytes`; `None` if the command adds nothing to reports.
    pub report_bytes: Option<u64>,
    /// The tenant's `factBytes`; `None` for the default.
    pub fact_bytes: Option<u32>,
    /// The visitors to evict, so that the command fits within the tenant's quotas.
    pub evictions: Option<Box<Evictions>>,
    /// The present caps and metrics of the stored facts that the command counts or moves, unless those facts have them.
    pub plans: Vec<Plan>,
}

/// The lower 32 bits of the XXH3-64 of an attribute's name. Unlike a symbol, it is the same in every shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct NameHash(u32);

impl NameHash {
    /// Returns the hash of `name`.
    pub fn of(name: &str) -> Self {
        NameHash(xxh3_64(name.as_bytes()) as u32)
    }
}

/// The visitors and keys that a command drops to make room. The leader chooses them, so replicas need no quotas.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Evictions {
    /// The ids of the visitors to evict. All belong to the command's tenant.
    pub visitors: Vec<CustomerId>,
    /// True if `siteOutcomeKeys` has no room for the command's own key.
    pub drops_keys: bool,
}
