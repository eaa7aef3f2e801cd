//! Errors of calls to the cluster, and what is known about their effect.

use bincode::de::Decoder;
use bincode::error::DecodeError;
use bincode::{Decode, Encode};
use proffer_engine::catalog::{Refusal, TenantCatalog};
use proffer_engine::expr::Spender;
use proffer_engine::keys::CustomerId;
use proffer_engine::model::settings::quotas::ShardTable;
use proffer_engine::profile::apply::merging::Unmergeable;
use proffer_engine::profile::ledger::contribution::OrderError;
use proffer_engine::profile::slots::Slot;

use crate::types::limits::RETRY_AFTER_START_MS;
use crate::types::remedy::{self, REPLACE_OR_RESTORE};

/// The known effect of a failed call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The call took full effect.
    Applied,
    /// The call took no effect and never will.
    NotApplied,
    /// The call may or may not have taken effect. Retry with the same idempotency key.
    Unknown,
}

/// The reason why a call failed.
#[derive(Clone, Debug, PartialEq, Eq, Encode, thiserror::Error)]
pub enum Error {
    /// The catalog refused a change.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The named tenant does not exist.
    #[error("tenant {0} does not exist")]
    UnknownTenant(String),
    /// The named profile, decision or offer does not exist.
    #[error("{0} does not exist")]
    NotFound(String),
    /// The call contradicts itself or the catalog. The text describes the contradiction.
    #[error("{0}")]
    Invalid(String),
    /// The idempotency key was used with another body.
    #[error("the idempotency key was used for another request; use a new key for each new request")]
    KeyReused,
    /// The profile holds the maximum number of idempotency keys. Keys are never evicted before they expire.
    #[error("this customer has too many recent decisions with an idempotency key; retry after older keys have expired")]
    KeysFull,
    /// The tenant's share of a table is full.
    #[error(
        "this call would exceed the tenant's quota {}; GET /api/v1/usage shows the quota, and an operator can raise \
         it with PUT /cluster/tenants/TENANT/quotas",
        .0.as_str()
    )]
    QuotaExceeded(ShardTable),
    /// The call needs more steps than its work budget has.
    #[error("{message}")]
    OverBudget {
        /// The id of the entity that used the most steps of the work budget.
        rule: String,
        /// A sentence that describes the exceeded work budget.
        message: String,
    },
    /// Too much work is queued to admit the call.
    #[error("too many calls are waiting; try again in {retry_after_ms} ms")]
    Overloaded {
        /// Suggested delay before a retry, in milliseconds.
        retry_after_ms: u64,
    },
    /// The node (or the part of it that is needed) is not ready.
    #[error("{reason}")]
    Unavailable {
        /// The reason why the node is not ready.
        reason: String,
        /// Suggested delay before a retry, in milliseconds.
        retry_after_ms: u64,
    },
    /// This node does not lead the group that the call needs. The call had no effect.
    #[error("temporarily unavailable: {reason}")]
    NotLed {
        /// The reason why no leader served the call, and the remedy.
        reason: String,
    },
    /// The deadline passed before the call started.
    #[error("the call timed out before it started, and had no effect; retry it")]
    Expired,
    /// The deadline passed, or the leader was lost, while the call was under way.
    #[error(
        "the call timed out or was interrupted, and may have taken effect; \
         retry with the same idempotency key, or check the result before you retry"
    )]
    Unknown,
    /// A bulk write was not applied completely.
    #[error("applied {applied} of {asked}: {cause}")]
    Partial {
        /// Number of items known to be applied. They are not necessarily the first ones.
        applied: usize,
        /// Number of items requested.
        asked: usize,
        /// The refused items, each with its index in the request and its error. Other items that are not known to be
        /// applied were not tried or have an unknown outcome.
        refused: Vec<(usize, Error)>,
        /// The reason why not all items were applied: a retryable error if there is one, otherwise the first refusal.
        cause: Box<Error>,
    },
    /// The customer's profile was merged into another. The call had no effect; repeat it for the other customer.
    #[error("the profile was merged into {:?}; use that customer id instead", into.0)]
    Moved {
        /// The customer whose profile now holds the merged data.
        into: CustomerId,
    },
    /// Two profiles cannot be merged.
    #[error("{0}")]
    Unmergeable(Unmergeable),
    /// Applying the command panics, so the command was not written to the log.
    #[error("the call failed because of a bug in Proffer; report it with the node's log")]
    Poisonous,
    /// The call was served, but its result is larger than a node can send to another.
    #[error("the call was processed, but its response is too large to send between nodes; ask for less data")]
    AnswerTooLarge,
    /// An order or refund does not fit the customer's earlier orders.
    #[error(transparent)]
    Order(OrderError),
    /// The shard does not hold a slot that the call needs, because slots are moving. The call had no effect.
    #[error("the customer's data is moving to another shard (epoch {epoch}); retry shortly")]
    WrongShard {
        /// The epoch of the shard's last handover.
        epoch: u64,
    },
    /// The customer's profile has no room for further facts.
    #[error(
        "the profile has no room for more history under the quota factBytes, so nothing was recorded; check whether \
         several people share this customer id, or wait until older history expires"
    )]
    ProfileFull,
    /// An earlier attempt of the call went to a profile that its id no longer leads to. This attempt had no effect.
    #[error("the customer id has led to another profile since an earlier attempt; retry the request")]
    Forwarded {
        /// The slot of that profile.
        slot: Slot,
    },
    /// An outcome's decision has stayed with a person whom the device no longer leads to.
    #[error(
        "this decision is from before a sign-out or from an earlier user of the device, so nothing was recorded; send \
         the outcome with the id of the customer who has the decision, and without the recommendationId if that is refused"
    )]
    LinkEnded,
}

impl Error {
    /// Returns an [`Error::Unavailable`] that asks the caller to retry after the usual pause.
    pub(crate) fn unavailable(reason: impl Into<String>) -> Error {
        Error::Unavailable { reason: reason.into(), retry_after_ms: RETRY_AFTER_START_MS }
    }

    /// Returns an [`Error::NotLed`] for the group that `group` describes, such as "the catalog".
    pub(crate) fn no_leader(group: &str) -> Error {
        let advice = "retry, and check that a majority of its nodes is up if this persists";
        Error::NotLed { reason: format!("{group} has no reachable leader; {advice}") }
    }

    pub(crate) fn over_budget(catalog: &TenantCatalog, spender: Spender, steps: u32) -> Error {
        let (rule, description) = catalog.describe_spender(spender);
        let message = format!(
            "the call exceeds its work budget of {steps} steps, mostly for {description} ({rule}); \
             simplify that, or send shorter lists and texts"
        );
        Error::OverBudget { rule, message }
    }

    /// Returns the error to report when an earlier attempt of the call may have been applied.
    pub(crate) fn in_doubt(self) -> Error {
        match self {
            Error::Partial { applied, asked, cause, refused } => {
                Error::Partial { applied, asked, cause: Box::new(cause.in_doubt()), refused }
            }
            _ => Error::Unknown,
        }
    }

    /// Returns what is known about the call's effect.
    pub fn outcome(&self) -> Outcome {
        match self {
            Error::AnswerTooLarge => Outcome::Applied,
            Error::Unknown => Outcome::Unknown,
            Error::Partial { applied: 0, cause, .. } => cause.outcome(),
            Error::Partial { .. } => Outcome::Unknown,
            Error::Refused(_)
            | Error::UnknownTenant(_)
            | Error::NotFound(_)
            | Error::Invalid(_)
            | Error::KeyReused
            | Error::OverBudget { .. }
            | Error::KeysFull
            | Error::ProfileFull
            | Error::QuotaExceeded(_)
            | Error::Overloaded { .. }
            | Error::Unavailable { .. }
            | Error::NotLed { .. }
            | Error::Expired
            | Error::Moved { .. }
            | Error::Forwarded { .. }
            | Error::LinkEnded
            | Error::Unmergeable(_)
            | Error::Order(_)
            | Error::WrongShard { .. }
            | Error::Poisonous => Outcome::NotApplied,
        }
    }

    /// Returns true if the call may succeed on a retry. After an unknown outcome, retry with the same idempotency key.
    pub fn retryable(&self) -> bool {
        self.retry_after_ms().is_some()
    }

    /// Returns the suggested delay before a retry, in milliseconds; `None` if the error is not retryable.
    pub fn retry_after_ms(&self) -> Option<u64> {
        match self {
            Error::Overloaded { retry_after_ms } | Error::Unavailable { retry_after_ms, .. } => Some(*retry_after_ms),
            Error::Partial { cause, .. } => cause.retry_after_ms(),
            Error::KeysFull => Some(60_000),
            Error::QuotaExceeded(table) => table.expires().then_some(60_000),
            Error::NotLed { .. } | Error::WrongShard { .. } => Some(RETRY_AFTER_START_MS),
            Error::Expired | Error::Unknown => Some(100),
            _ => None,
        }
    }
}

/// An error inside [`Error::Partial`]. It is never partial itself, so a peer's bytes cannot nest deeply enough to overflow the stack.
struct Cause(Error);

impl<C> Decode<C> for Cause {
    fn decode<D: Decoder<Context = C>>(decoder: &mut D) -> Result<Self, DecodeError> {
        decode_error(decoder, false).map(Cause)
    }
}

impl<C> Decode<C> for Error {
    fn decode<D: Decoder<Context = C>>(decoder: &mut D) -> Result<Self, DecodeError> {
        decode_error(decoder, true)
    }
}

bincode::impl_borrow_decode!(Error);

/// Decodes an [`Error`] as the derived `Encode` writes it: the index of the variant, then its fields.
fn decode_error<D: Decoder>(from: &mut D, may_be_partial: bool) -> Result<Error, DecodeError> {
    Ok(match u32::decode(from)? {
        0 => Error::Refused(Decode::decode(from)?),
        1 => Error::UnknownTenant(Decode::decode(from)?),
        2 => Error::NotFound(Decode::decode(from)?),
        3 => Error::Invalid(Decode::decode(from)?),
        4 => Error::KeyReused,
        5 => Error::KeysFull,
        6 => Error::QuotaExceeded(Decode::decode(from)?),
        7 => Error::OverBudget { rule: Decode::decode(from)?, message: Decode::decode(from)? },
        8 => Error::Overloaded { retry_after_ms: Decode::decode(from)? },
        9 => Error::Unavailable { reason: Decode::decode(from)?, retry_after_ms: Decode::decode(from)? },
        10 => Error::NotLed { reason: Decode::decode(from)? },
        11 => Error::Expired,
        12 => Error::Unknown,
        13 if may_be_partial => {
            let (applied, asked, refused, Cause(cause)): (_, _, Vec<(usize, Cause)>, _) = Decode::decode(from)?;
            let refused = refused.into_iter().map(|(index, Cause(error))| (index, error)).collect();
            Error::Partial { applied, asked, refused, cause: Box::new(cause) }
        }
        14 => Error::Moved { into: Decode::decode(from)? },
        15 => Error::Unmergeable(Decode::decode(from)?),
        16 => Error::Poisonous,
        17 => Error::AnswerTooLarge,
        18 => Error::Order(Decode::decode(from)?),
        19 => Error::WrongShard { epoch: Decode::decode(from)? },
        20 => Error::ProfileFull,
        21 => Error::Forwarded { slot: Decode::decode(from)? },
        22 => Error::LinkEnded,
        _ => {
            return Err(DecodeError::Other(
                "a peer sent an unknown or nested kind of error; check that all nodes run compatible releases",
            ));
        }
    })
}

/// The reason why a node could not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The configuration contradicts itself or what is stored.
    #[error("{0}")]
    Config(String),
    /// The log or a snapshot cannot be read.
    #[error("cannot recover {what}: {reason}")]
    Recovery {
        /// The part that cannot be read.
        what: String,
        /// The reason why the part cannot be read.
        reason: String,
    },
    /// A snapshot has valid checksums, but this release cannot decode it. The data is left as it is.
    #[error(
        "cannot recover {what}, perhaps because a newer release wrote it: {}; start the release that wrote this \
         data directory; if the release has not changed, report this as a bug, and then, {REPLACE_OR_RESTORE}",
        remedy::cause_of(.reason)
    )]
    Undecodable {
        /// The group whose snapshot cannot be decoded.
        what: String,
        /// The decoder's error.
        reason: String,
    },
    /// The start cannot be recorded, because the disk is full.
    #[error(
        "the disk is full: free some space outside the data directory or enlarge the volume, then start the node again"
    )]
    DiskFull,
    /// The cluster did not admit the node.
    #[error("cannot join the cluster: {reason}")]
    Join {
        /// The reason why the node was not admitted.
        reason: String,
    },
    /// An actor did not start.
    #[error("cannot start {what}: {reason}")]
    Spawn {
        /// The name of the actor.
        what: String,
        /// The reason why the actor did not start.
        reason: String,
    },
}

impl StartError {
    pub(crate) fn recovery(what: impl ToString, reason: impl ToString) -> Self {
        StartError::Recovery { what: what.to_string(), reason: reason.to_string() }
    }
}

/// Returns the reason for refusing a node whose disk counts fewer starts than a peer has seen. The node recognizes this text.
pub(crate) fn fewer_starts(node: u64) -> String {
    format!(
        "node n{node} was started more often than its disk records, so it runs on an older copy of its disk; start it \
         on an empty data directory to join as a new node"
    )
}

/// The explanation for a removed node, which follows the node's name. The node recognizes this text in a peer's refusal.
pub(crate) const REMOVED: &str =
    "was removed from the cluster; stop it, or start it on an empty data directory to join as a new node";

#[cfg(test)]
mod tests {
    use proffer_engine::codec::{decode, encode};

    use super::*;

    #[test]
    fn partial_failure_is_decoded_but_not_inside_another() {
        let partial = |refused, cause| Error::Partial {
            applied: 3,
            asked: 5,
            refused: vec![(4, refused)],
            cause: Box::new(cause),
        };
        let read = |error: &Error| decode::<Error>("an error", &encode(error)).ok();
        let flat = partial(Error::Invalid("why".to_owned()), Error::Expired);
        assert_eq!(read(&flat), Some(flat.clone()));
        assert_eq!(read(&partial(flat.clone(), Error::Expired)), None);
        assert_eq!(read(&partial(Error::Expired, flat)), None);
    }
}
