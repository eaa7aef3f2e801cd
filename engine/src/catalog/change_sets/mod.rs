//! Change sets: lists of changes that are drafted, approved, published and reverted as a whole (docs/adr/0065).
//!
//! `change` defines one change, and `run` applies a list of them to a copy of the catalog. `actions` has the transitions
//! of a stored set, `undo` derives the inverse of a published one, and `approval` keeps direct writes out.
//! `claims` decides whether a saved set conflicts with the catalog, and `schedule` makes scheduled sets compose.

mod actions;
mod approval;
mod change;
mod claims;
mod run;
mod schedule;
mod undo;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bincode::{Decode, Encode};

pub use self::change::{Change, SETTINGS_KIND, Subject};
pub use self::schedule::FailingSet;
use crate::calendar::iso;
use crate::catalog::command::Actor;
use crate::catalog::tenant::TenantCatalog;
use crate::fields::record::choice;
use crate::keys::Revision;
use crate::time::Timestamp;
use crate::value::{Members, Value};

/// A SHA-256 hash.
type Digest = [u8; 32];

/// A stored change set.
#[derive(Clone, Debug, Default, PartialEq, Encode, Decode)]
pub struct ChangeSet {
    /// The set's id. Generated ids sort by time.
    pub id: String,
    /// Display name.
    pub name: String,
    /// The changes, each with the id of its entity. A change of an existing entity has that entity's revision.
    pub changes: Vec<Change>,
    /// The id of the set that this set builds on, and cannot be published before.
    pub after: Option<String>,
    /// The hash that the set named by `after` had when this set was saved, if it was still unpublished then.
    after_hash: Option<String>,
    /// The effect of the changes when they were saved or, for a published set, when they were published.
    pub writes: Vec<Write>,
    /// The SHA-256 of the id, name, `after_hash`, changes and saved writes, in hexadecimal.
    pub hash: String,
    /// Likely mistakes, and consequences that a reviewer should know.
    pub warnings: Vec<String>,
    /// True if the inverse changes were valid when the set was saved or published.
    pub is_revertible: bool,
    /// Everybody who has saved the set.
    pub authors: Vec<Actor>,
    /// True if an author has asked for approval of this content.
    pub is_submitted: bool,
    /// The approval of this content.
    pub approval: Option<Signature>,
    /// The last rejection, with its comment. It stays until the set is submitted or approved.
    pub rejection: Option<(Signature, String)>,
    /// The time at which the set is to be published, and who asked for that.
    pub schedule: Option<(Timestamp, Signature)>,
    /// The reason why the set lost its schedule. It stays until the set is published, scheduled or unscheduled.
    pub suspension: Option<String>,
    /// The publication, and the catalog revision that it made.
    pub publication: Option<(Signature, Revision)>,
    /// The id of the set that this set reverts.
    pub reverts: Option<String>,
    /// The id of the published set that has reverted this set.
    pub reverted_by: Option<String>,
    /// Time of the first save.
    pub created_at: Timestamp,
    /// Time of the last action.
    pub updated_at: Timestamp,
    /// The catalog revision of the last action.
    pub revision: Revision,
    /// The bytes that the set counts against the quota `changeSetBytes`.
    bytes: u64,
}

/// The effect of a change set on one entity, or on the settings.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct Write {
    /// The written entity, or the settings.
    pub subject: Subject,
    /// The entity's name; after the change, unless it is deleted.
    pub name: String,
    /// The old values of the fields that change; null for a new entity.
    pub before: Value,
    /// The new values of the fields that change; null for a deleted entity.
    pub after: Value,
    /// For an existing offer, the keys of the caps that start counting at 0.
    pub new_caps: Vec<String>,
    /// True if an offer loses a cap whose count cannot be rebuilt from the customers' histories.
    drops_count: bool,
    /// The revision before the change; `None` for a new entity.
    base: Option<Revision>,
    /// Until publication, the target of each field that the set names or changes.
    pub(crate) claims: Members,
    /// Until publication, a hash of the value that each claimed field must have, unless it has its target.
    /// Earlier scheduled sets update these, so the set's hash leaves them out.
    expected: BTreeMap<Arc<str>, Digest>,
    /// Until publication, the ids of the active rules that a changed offer must end up with.
    rules: BTreeSet<String>,
    /// A hash of the entity after the change, without the fields that a revert leaves alone.
    result: Digest,
}

/// An action's actor and time.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct Signature {
    /// The caller who acted.
    pub actor: Actor,
    /// Cluster time of the action.
    pub at: Timestamp,
}

/// An action on a change set.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub enum SetAction {
    /// Creates the set. Each new entity in `changes` needs an id, except for a category.
    Create {
        /// Display name.
        name: String,
        /// The changes, in order.
        changes: Vec<Change>,
        /// The id of an unpublished set to build on.
        after: Option<String>,
    },
    /// Edits an unpublished set. That voids its approval, and suspends it if it is scheduled.
    Edit {
        /// The new name; `None` keeps the name.
        name: Option<String>,
        /// The new changes; `None` keeps the changes.
        changes: Option<Vec<Change>>,
        /// If set, the action is refused unless the set has this revision.
        expected: Option<Revision>,
    },
    /// Deletes an unpublished set that is neither scheduled nor suspended.
    Discard,
    /// Asks for approval.
    Submit,
    /// Approves the content that has this hash.
    Approve(String),
    /// Sends the set back to its authors with a comment. That voids its approval, and suspends it if it is scheduled.
    Reject(String),
    /// Publishes the set, or schedules it.
    Publish {
        /// The hash of the content to publish.
        hash: String,
        /// The time of the publication.
        when: When,
        /// The deleted entities that have a history in profiles; see `has_history` of `Op::Delete`.
        with_history: Vec<Subject>,
    },
    /// Cancels the schedule, or ends the suspension.
    Unschedule,
    /// Creates a set with the inverse changes, and publishes it unless the tenant requires approval.
    Revert {
        /// The id of the new set.
        id: String,
        /// True if a profile has a history with an entity that the set has created.
        has_history: bool,
    },
}

/// The time at which a change set is published.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum When {
    /// With this command.
    Now,
    /// At a future time.
    At(Timestamp),
    /// With this command, because the set's schedule has come. A refusal suspends the set.
    Due,
}

choice! {
    /// The stage of a change set.
    pub enum ChangeSetStatus {
        /// The authors are working on the set.
        Draft => "draft",
        /// The set waits for an approver.
        InReview => "inReview",
        /// The set is approved, and not yet published or scheduled.
        Approved => "approved",
        /// The set will be published at `publishAt`.
        Scheduled => "scheduled",
        /// The set was scheduled, and then refused, edited, rejected or restored. `suspension` has the reason.
        Suspended => "suspended",
        /// The changes were applied.
        Published => "published",
        /// The changes were applied, and later reverted.
        Reverted => "reverted",
    }
}

impl ChangeSet {
    /// Returns the set's stage.
    pub fn status(&self) -> ChangeSetStatus {
        match self {
            ChangeSet { reverted_by: Some(_), .. } => ChangeSetStatus::Reverted,
            ChangeSet { publication: Some(_), .. } => ChangeSetStatus::Published,
            ChangeSet { is_submitted: true, approval: None, schedule: None, .. } => ChangeSetStatus::InReview,
            ChangeSet { suspension: Some(_), .. } => ChangeSetStatus::Suspended,
            ChangeSet { schedule: Some(_), .. } => ChangeSetStatus::Scheduled,
            ChangeSet { approval: Some(_), .. } => ChangeSetStatus::Approved,
            ChangeSet { .. } => ChangeSetStatus::Draft,
        }
    }

    /// Returns true if `actor` has saved the set.
    pub fn has_author(&self, actor: &Actor) -> bool {
        self.authors.iter().any(|author| author.is_same_person(actor))
    }

    /// Returns the facts about the set that the audit trail keeps.
    pub(crate) fn audited(&self) -> Value {
        let text = |text: Option<&String>| text.map_or(Value::Null, Value::text);
        Value::map([
            ("name", Value::text(&self.name)),
            ("hash", Value::text(&self.hash)),
            ("status", Value::text(self.status().as_str())),
            ("authors", Value::list(self.authors.iter().map(|author| Value::text(&author.name)))),
            ("approvedBy", text(self.approval.as_ref().map(|approval| &approval.actor.name))),
            ("comment", text(self.rejection.as_ref().map(|(_, comment)| comment))),
            ("publishAt", text(self.publish_at().map(iso).as_ref())),
            ("reverts", text(self.reverts.as_ref())),
        ])
    }
}

impl TenantCatalog {
    /// Returns the change set with this id.
    pub fn change_set(&self, id: &str) -> Option<&Arc<ChangeSet>> {
        self.change_sets.get(id)
    }

    /// Returns the tenant's change sets, sorted by id.
    pub fn change_sets(&self) -> impl DoubleEndedIterator<Item = &Arc<ChangeSet>> {
        self.change_sets.into_iter().map(|(_, set)| set)
    }

    /// Returns the bytes that some change sets count against the quota `changeSetBytes`. O(sets).
    pub(crate) fn change_set_bytes(&self, counts: impl Fn(&ChangeSet) -> bool) -> u64 {
        self.change_sets().filter(|set| counts(set)).map(|set| set.bytes).sum()
    }
}
