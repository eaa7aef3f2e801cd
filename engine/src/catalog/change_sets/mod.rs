//! Change sets: lists of changes that are drafted, approved, published and reverted as a whole (docs/adr/0065).
//!
//! | Modules | Purpose |
//! |---|---|
//! | `change`, `content` | One change, and a set's changes and writes |
//! | `data` | Changes of reference rows and of imported codes |
//! | `run`, `review`, `failure` | Applying changes to a copy of the catalog, and checking its end state |
//! | `transaction` | Carrying a run over several commands, and publishing its copy (docs/adr/0078) |
//! | `actions`, `approval` | The transitions of a stored set, and the direct writes that need no approval |
//! | `claims`, `screening`, `schedule` | The conflicts of a saved set, and the order of scheduled sets (docs/adr/0077) |
//! | `consent`, `moves` | Warnings about writes after which opt-outs cover less |
//! | `undo`, `obstacles` | The inverse of a published set, and the writes that have none |

mod actions;
mod approval;
mod change;
mod claims;
mod consent;
mod content;
mod data;
mod failure;
mod moves;
mod obstacles;
mod review;
mod run;
mod schedule;
mod screening;
mod transaction;
mod undo;

use std::collections::BTreeMap;
use std::sync::Arc;

use bincode::{Decode, Encode};

pub use self::approval::revokes;
pub use self::change::{Change, SETTINGS_KIND, Subject};
pub(crate) use self::content::Version;
pub use self::content::{Content, EncodedChange, Piece, Separate, Write};
pub use self::failure::{Failure, Failures};
pub(crate) use self::obstacles::loss_of_deletion;
pub(crate) use self::run::Run;
pub use self::schedule::{Depth, FailingSet};
pub(crate) use self::transaction::Transaction;
pub use self::transaction::{Step, Trial};
use crate::calendar::iso;
use crate::catalog::command::Actor;
use crate::catalog::tenant::TenantCatalog;
use crate::fields::record::choice;
use crate::keys::Revision;
use crate::limits::LARGE_CHANGE_SET_BYTES;
use crate::time::Timestamp;
use crate::value::Value;

/// A stored change set.
#[derive(Clone, Debug, Default, PartialEq, Encode, Decode)]
pub struct ChangeSet {
    /// The set's id. Generated ids sort by time.
    pub id: String,
    /// Display name.
    pub name: String,
    /// The changes, and their writes when they were saved or, for a published set, when they were published.
    pub content: Separate<Content>,
    /// The number of writes by the `kind` of their subjects.
    pub summary: BTreeMap<String, WriteCounts>,
    /// The id of the set that this set builds on, and cannot be published before.
    pub after: Option<String>,
    /// The hash that the set named by `after` had when this set was saved, if it was still unpublished then.
    after_hash: Option<String>,
    /// The ids of the earlier scheduled sets that were published since, and whose values this set therefore expects.
    inherits: Vec<String>,
    /// True if a write changes a field.
    has_change: bool,
    /// True if a write does more than exclude or revoke.
    has_edit: bool,
    /// True if the set was applied at once, and has only reference rows that need no approval.
    is_feed: bool,
    /// The SHA-256 of the id, name, `after_hash`, changes and saved writes, in hexadecimal.
    pub hash: String,
    /// The warnings about opt-outs and restarted counts when the set was saved or, once it is published, at that time.
    losses: Vec<String>,
    /// The other warnings when the set was saved.
    warnings: Vec<String>,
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
    /// The stored size of the set, as it counts against its room.
    bytes: u64,
}

/// The writes of a change set to subjects of one kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct WriteCounts {
    /// The number of new subjects.
    pub created: u32,
    /// The number of subjects that exist before and after the set.
    pub updated: u32,
    /// The number of deleted subjects.
    pub deleted: u32,
}

/// An action's actor and time.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct Signature {
    /// The caller who acted.
    pub actor: Actor,
    /// Cluster time of the action.
    pub at: Timestamp,
    /// The fingerprint of the secret that the actor's API key had then. Times would not do, because they come from different nodes.
    pub(crate) secret: Option<u64>,
}

/// An action on a change set.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub enum SetAction {
    /// Creates the set. Each new entity in `changes` needs an id, except for a category.
    Create {
        /// Display name.
        name: String,
        /// The changes, or their first piece.
        changes: Piece,
        /// The id of an unpublished set to build on.
        after: Option<String>,
    },
    /// Edits an unpublished set. That voids its approval, and suspends it if it is scheduled.
    Edit {
        /// The new name; `None` keeps the name.
        name: Option<String>,
        /// The new changes; `None` keeps the changes.
        changes: Option<Piece>,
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
        /// True if restored caps and metrics may restart their counts.
        restart: bool,
    },
    /// Creates the set and publishes it at once, as an import does. If the tenant requires approval, it is refused
    /// unless it has only rows of exempt schemas.
    Apply {
        /// Display name.
        name: String,
        /// The changes, or their first piece.
        changes: Piece,
        /// As in [`SetAction::Publish`].
        with_history: Vec<Subject>,
    },
    /// Creates the set and asks for approval at once, as an import does if the tenant requires approval.
    Propose {
        /// Display name.
        name: String,
        /// The changes, or their first piece.
        changes: Piece,
    },
}

impl SetAction {
    /// Returns the changes that the action carries.
    pub fn piece_mut(&mut self) -> Option<&mut Piece> {
        match self {
            SetAction::Create { changes, .. }
            | SetAction::Apply { changes, .. }
            | SetAction::Propose { changes, .. } => Some(changes),
            SetAction::Edit { changes, .. } => changes.as_mut(),
            _ => None,
        }
    }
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

    /// Returns true if the set is too large to count against the quota `changeSetBytes`.
    pub fn is_large(&self) -> bool {
        self.bytes > LARGE_CHANGE_SET_BYTES
    }

    /// Returns true if `actor` has saved the set.
    pub fn has_author(&self, actor: &Actor) -> bool {
        self.authors.iter().any(|author| author.is_same_person(actor))
    }

    /// Returns the facts about the set that the audit trail keeps.
    pub(crate) fn audited(&self) -> Value {
        let text = |text: Option<&String>| text.map_or(Value::Null, Value::text);
        let counts = |&WriteCounts { created, updated, deleted }| {
            let named = [("created", created), ("updated", updated), ("deleted", deleted)];
            Value::map(named.map(|(name, count)| (name, Value::Number(count.into()))))
        };
        Value::map([
            ("summary", Value::map(self.summary.iter().map(|(kind, written)| (kind, counts(written))))),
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

    /// Returns the stored warnings of a set. An unpublished one loses those about drafts that have gone live. O(writes).
    pub fn warnings_of_set(&self, set: &ChangeSet) -> Vec<String> {
        let mut warnings = [&set.losses[..], &set.warnings].concat();
        if set.publication.is_none() {
            self.drop_draft_warnings(&set.content, &mut warnings);
        }
        warnings
    }

    /// Returns the stored size of some change sets, in bytes. O(sets).
    pub(crate) fn change_set_bytes(&self, counts: impl Fn(&ChangeSet) -> bool) -> u64 {
        self.change_sets().filter(|set| counts(set)).map(|set| set.bytes).sum()
    }
}
