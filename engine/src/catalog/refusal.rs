//! Answers of `apply`: what a write changed, or why it was refused.

use std::borrow::Cow;

use bincode::{Decode, Encode};

use crate::catalog::kinds::EntityKind;
use crate::fields::fault::{Fault, Faults, abbreviate};
use crate::keys::{OfferKey, Revision};

/// The reason why a command changed nothing. It is encodable because the proposer may be on another node.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, thiserror::Error)]
pub enum Refusal {
    /// The input is invalid (400). Holds every fault found, each with a JSON pointer into the body.
    #[error("invalid: {}", sentence(.0))]
    Invalid(Vec<Fault>),
    /// The actor lacks permission for the command (403).
    #[error("forbidden: {0}")]
    Forbidden(String),
    /// The tenant or entity does not exist (404).
    #[error("{0} not found")]
    NotFound(String),
    /// The input is well formed, but conflicts with what is stored: duplicates, lifecycle, dependents (409).
    #[error("conflict: {message}")]
    Conflict {
        /// The message of the first conflict.
        message: String,
        /// All conflicts, each with a JSON pointer to the field that caused it, if any.
        faults: Vec<Fault>,
    },
    /// The entity's revision differs from the revision that the caller expected (412).
    #[error(
        "the current revision is {actual}, but the request expected {expected}; \
         read the latest version and apply your change again"
    )]
    RevisionMismatch {
        /// The revision that the caller expected.
        expected: Revision,
        /// The stored revision.
        actual: Revision,
    },
    /// The write must wait until another transaction of the tenant has ended (503).
    #[error("another large change to the catalog is in progress, so nothing was changed; retry shortly")]
    Busy,
    /// An import was computed without a write that it would repeat (503).
    #[error("another write has just made some of the same changes, so this import was not saved; send it again")]
    Stale,
}

fn sentence(faults: &[Fault]) -> String {
    faults.iter().map(Fault::to_string).collect::<Vec<_>>().join("; ")
}

impl Refusal {
    /// Returns the refusal for an id that no entity of `kind` has.
    pub(crate) fn not_found(kind: EntityKind, id: &str) -> Self {
        Refusal::NotFound(format!("{} {:?}", kind.noun(), shown(id)))
    }

    /// Returns the reason for the refusal, without the kind of refusal.
    pub(crate) fn reason(&self) -> String {
        match self {
            Refusal::Forbidden(reason) | Refusal::Conflict { message: reason, .. } => reason.clone(),
            Refusal::Invalid(faults) => sentence(faults),
            Refusal::NotFound(_) | Refusal::RevisionMismatch { .. } | Refusal::Busy | Refusal::Stale => {
                self.to_string()
            }
        }
    }

    /// Returns the faults of invalid or conflicting input. Other refusals have none.
    pub(crate) fn faults(&self) -> &[Fault] {
        if let Refusal::Invalid(faults) | Refusal::Conflict { faults, .. } = self { faults } else { &[] }
    }

    /// Returns a conflict that concerns no particular field of the body.
    pub(crate) fn conflict(message: impl Into<String>) -> Self {
        Self::conflict_at("", message)
    }

    /// Returns a conflict with one fault.
    pub(crate) fn conflict_at(pointer: &str, message: impl Into<String>) -> Self {
        let message = message.into();
        Refusal::Conflict { faults: vec![Fault { pointer: pointer.to_owned(), message: message.clone() }], message }
    }

    /// Returns an `Invalid` refusal with one fault.
    pub(crate) fn invalid(pointer: &str, message: impl Into<String>) -> Self {
        Refusal::Invalid(vec![Fault { pointer: pointer.to_owned(), message: message.into() }])
    }

    /// Returns `Invalid` if there are faults, otherwise `Conflict` if there are conflicts, otherwise `Ok`.
    pub(crate) fn from_findings(faults: Faults, conflicts: Faults) -> Result<(), Self> {
        if !faults.is_empty() {
            return Err(Refusal::Invalid(faults.into_vec()));
        }
        Self::from_conflicts(conflicts.into_vec())
    }

    /// Returns `Conflict` if there are any `faults`, otherwise `Ok`.
    pub(crate) fn from_conflicts(faults: Vec<Fault>) -> Result<(), Self> {
        match faults.first() {
            None => Ok(()),
            Some(first) => Err(Refusal::Conflict { message: first.message.clone(), faults }),
        }
    }
}

/// The result of an accepted command.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Changed {
    /// Id of the entity, API key or tenant that was written. For a new category, this is its derived id.
    pub id: String,
    /// The kind of the written entity; `None` for tenants, API keys and settings.
    pub kind: Option<EntityKind>,
    /// Other entities that the command created, changed or deleted, such as a new offer's category.
    pub also: Vec<(EntityKind, String)>,
    /// The parts that an incremental snapshot compiler must revisit. Empty if nothing that decisions read has changed.
    pub effect: Vec<Touched>,
    /// True if a change set has put an emergency exclusion in force, or if the command has revoked promotion codes.
    pub excludes: bool,
    /// The id of the transaction that the command has left open. The write then needs further steps to take effect.
    pub open: Option<Revision>,
}

impl Changed {
    /// Returns a result that has only an id and an effect, as for a write to settings or API keys.
    pub(crate) fn plain(id: &str, effect: Vec<Touched>) -> Self {
        Changed { id: id.to_owned(), kind: None, also: Vec::new(), effect, excludes: false, open: None }
    }
}

/// A part of the compiled snapshot that a write made stale.
///
/// | Write | Touched |
/// |---|---|
/// | offer: made, deleted, any field but the next two (expressions may read each) | `Offer` |
/// | offer: only `emergencyExcluded` or `status` | `Overlay` |
/// | creative | `Offer` of its offer (of both when it moves) |
/// | rule | `Offer` of each offer, or creative's offer, among its scopes; `Shared` for any other scope |
/// | category, sub-category: made, name, status, custom fields, deleted | `Shared` |
/// | channel, placement, collection, activity, policy, guardrail, metric, model, schema, flow publish or rollback, settings | `Shared` |
/// | reference rows | `Rows` |
/// | flow draft, API keys | nothing |
///
/// A deletion also touches the dependents that it removes or changes. A category's icon and description touch nothing.
/// An `Overlay` can change the largest margin or revenue value of active offers, and the columns of its two fields if
/// a rule or formula reads them. The snapshot compiler detects both cases.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub enum Touched {
    /// Only the status or emergency exclusion of an offer changed.
    Overlay(OfferKey),
    /// The columns of one offer, with its creatives, caps and scoped rules. The offer may have been deleted.
    Offer(OfferKey),
    /// The parts that offers share: rules not scoped to offers, policies, slots, collections, categories, flows and
    /// settings. The compiler compares old and new parts to find the offer columns that depend on them.
    Shared,
    /// The whole snapshot: too many offers changed to list them, or the tenant is new.
    Everything,
    /// Only reference rows changed, so nothing needs compiling.
    Rows,
}

impl Touched {
    /// Maximum number of listed parts. A write that touches more reports `Everything` instead.
    pub const LISTED_OFFERS_MAX: usize = 4_096;

    /// Sorts the parts, and removes duplicates and parts that a larger part covers.
    pub(crate) fn normalize(mut effect: Vec<Touched>) -> Vec<Touched> {
        effect.sort_unstable();
        effect.dedup();
        if effect.contains(&Touched::Everything) || effect.len() > Self::LISTED_OFFERS_MAX {
            return vec![Touched::Everything];
        }
        let sorted = effect.clone();
        let is_whole = |key: &OfferKey| sorted.binary_search(&Touched::Offer(*key)).is_ok();
        effect.retain(|part| !matches!(part, Touched::Overlay(key) if is_whole(key)));
        effect
    }
}

/// Returns the start of `text` for quoting in a message, followed by `…` if the text is longer.
pub(crate) fn shown(text: &str) -> Cow<'_, str> {
    abbreviate(text, start_of(text).len())
}

/// Returns the first 80 characters of `text`.
pub(crate) fn start_of(text: &str) -> &str {
    match text.char_indices().nth(80) {
        Some((end, _)) => &text[..end],
        None => text,
    }
}
