//! Commands to the catalog, as stored in the log.

use bincode::{Decode, Encode};

use crate::catalog::change_sets::{SetAction, Step};
use crate::catalog::kinds::EntityKind;
use crate::catalog::tables::reference::ReferenceRow;
use crate::catalog::write::codes::CodePiece;
use crate::catalog::write::model_files::FilePiece;
use crate::fields::record::choice;
use crate::keys::{Revision, TenantId};
use crate::model::Entity;
use crate::time::Timestamp;
use crate::value::Value;

/// The text before the subject in the name of a token's holder.
pub(super) const TOKEN_MARK: &str = "jwt:";
/// Maximum length of the label in such a name.
const LABEL_CHARS_MAX: usize = 64;

/// A write to one tenant's catalog. It carries its time and ids, so every replica applies it identically.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct Command {
    /// The tenant whose catalog the command addresses.
    pub tenant: TenantId,
    /// The actor that issued the command.
    pub actor: Actor,
    /// Time when the command was proposed; becomes `createdAt` and `updatedAt`.
    pub at: Timestamp,
    /// The requested operation.
    pub op: Op,
}

/// The author of a change. Used for the audit log and for writes that need the admin role.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Actor {
    /// Name of the API key or system component, or `jwt:` followed by the subject of a token.
    pub name: String,
    /// True if the actor holds the admin role (mandatory offers need it).
    pub admin: bool,
    /// Tenant and id of the actor's API key. The command is refused if the key is revoked before it is applied.
    pub key: Option<(TenantId, String)>,
}

impl Actor {
    /// Returns the actor for a system component, which has the admin role.
    pub fn system(name: &str) -> Self {
        Actor { name: name.to_owned(), admin: true, key: None }
    }

    /// Returns true if both actors are the same API key, or the same subject of a token. Names of keys are not unique.
    pub(crate) fn is_same_person(&self, other: &Actor) -> bool {
        self.key == other.key && (self.key.is_some() || Self::subject(&self.name) == Self::subject(&other.name))
    }

    /// Returns the name of a token's holder: `jwt:` and the subject, after a shortened `label` if there is one.
    pub fn name_of_token(subject: &str, label: Option<&str>) -> String {
        let shown =
            |label: &str| label.chars().filter(|letter| !letter.is_control()).take(LABEL_CHARS_MAX).collect::<String>();
        label.map_or_else(
            || format!("{TOKEN_MARK}{subject}"),
            |label| format!("{}, {TOKEN_MARK}{subject}", shown(label)),
        )
    }

    /// Returns a name without its label. Users can often change their label, so only the rest identifies them.
    pub fn subject(name: &str) -> &str {
        &name[name.rfind(TOKEN_MARK).unwrap_or(0)..]
    }
}

/// A change to a tenant's catalog.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub enum Op {
    /// Creates the command's tenant.
    CreateTenant,
    /// Creates an API key.
    CreateApiKey(NewApiKey),
    /// Removes an API key.
    RevokeApiKey {
        /// Public id of the key.
        id: String,
    },
    /// Creates an entity.
    Create {
        /// The kind of the entity.
        kind: EntityKind,
        /// The new entity's id, never used before. For a category, an empty id means `cat_` and a slug of the name.
        id: String,
        /// The entity's JSON body, as the client sent it.
        body: Value,
    },
    /// Updates an entity. Each field of the patch replaces the stored field, and null restores its default.
    /// The fields in [`EntityKind::merged_members`] are merged instead.
    Update {
        /// The kind of the entity.
        kind: EntityKind,
        /// The entity's id.
        id: String,
        /// The fields to replace.
        patch: Value,
        /// If set, the command is refused unless the entity has this revision.
        expected: Option<Revision>,
    },
    /// Removes an entity.
    Delete {
        /// The kind of the entity.
        kind: EntityKind,
        /// The entity's id.
        id: String,
        /// True to also delete or unlink the entities that depend on this one.
        force: bool,
        /// True if a profile has an opt-out of the entity or, without `force`, any other data of it. The
        /// caller asks the shards before it proposes the command.
        has_history: bool,
    },
    /// Makes a flow's draft its next version.
    PublishFlow {
        /// Id or key of the flow.
        id: String,
    },
    /// Appends an earlier version of a flow as its newest.
    RollbackFlow {
        /// Id or key of the flow.
        id: String,
        /// Number of the version to return to.
        version: u32,
    },
    /// Updates the tenant's settings.
    UpdateSettings {
        /// The fields to replace.
        patch: Value,
        /// If set, the command is refused unless the settings have this revision.
        expected: Option<Revision>,
    },
    /// Inserts or replaces whole rows of a reference schema.
    PutRows {
        /// Id of the schema.
        schema: String,
        /// The schema's field names, in order, at the time when the rows were validated.
        columns: Vec<String>,
        /// The rows, with values in the order of `columns`.
        rows: Vec<ReferenceRow>,
    },
    /// Deletes rows of a reference schema.
    DeleteRows {
        /// Id of the schema.
        schema: String,
        /// Name of the row to delete; `None`: all rows.
        name: Option<String>,
    },
    /// Replaces the secret of an API key.
    RotateApiKey {
        /// Public id of the key.
        id: String,
        /// MAC of the new secret.
        mac: [u8; 32],
        /// Expiry time of the new secret. `None` keeps the expiry time of the previous secret.
        expires_at: Option<Timestamp>,
        /// Latest expiry time of all previous secrets.
        earlier_until: Timestamp,
    },
    /// Changes the quotas.
    UpdateQuotas {
        /// The changes to the quotas, as a JSON Merge Patch (RFC 7396).
        patch: Value,
    },
    /// Revokes all admin keys of a tenant in one command, so that a thief cannot create keys faster than they are
    /// revoked.
    RevokeAdminKeys,
    /// Acts on a change set. No other command of the tenant may have the same revision.
    ChangeSet {
        /// The id of the change set.
        id: String,
        /// The action.
        action: SetAction,
    },
    /// Stores one piece of a tree model's file. It changes no decision until a model names the file.
    PutModelFile {
        /// The file's hash, from [`FilePiece::with_hash`].
        hash: String,
        /// The piece.
        piece: FilePiece,
    },
    /// Stores one piece of a list of promotion codes. No customer gets them before [`Op::AddCodes`].
    PutCodes {
        /// The id of the code pool.
        pool: String,
        /// The piece.
        piece: CodePiece,
    },
    /// Publishes a config. The flow keeps its draft, and stays paused or archived.
    RestoreFlow {
        /// Id or key of the flow.
        id: String,
        /// The config of the new version.
        config: Value,
        /// True if the flow comes from an export. It may be archived. If so, or for its first version, it may be stale.
        is_exported: bool,
    },
    /// Continues or cancels an open transaction of the same actor. No other command of the tenant may have the same revision.
    Transaction {
        /// The transaction's id, from the result of its first command.
        id: Revision,
        /// The step.
        step: Step,
    },
    /// Inserts or replaces one row of a reference schema, whose values are given by column name.
    PutRow {
        /// Id of the schema.
        schema: String,
        /// The value of the row's unique field.
        name: String,
        /// The whole row, as an object.
        row: Value,
    },
    /// Adds a staged list of promotion codes, or of revocations, to its pool.
    AddCodes {
        /// The id of the code pool.
        pool: String,
        /// The list's hash, from [`CodeUpload`](crate::catalog::CodeUpload).
        hash: String,
    },
    /// Reserves keys under which profiles can opt out of entities that do not exist yet. It changes no decision.
    ReserveKeys {
        /// The kind of the entities: offers, categories or channels.
        kind: EntityKind,
        /// The ids that the entities will have.
        ids: Vec<String>,
    },
    /// Only writes an audit entry: the actor removes an erased customer's opt-outs. The entry must not identify that customer.
    AuditSuppressionRemoval,
}

impl Op {
    /// Returns true for an operation that gives a flow a new version.
    pub(crate) fn publishes_flow(&self) -> bool {
        matches!(self, Op::PublishFlow { .. } | Op::RestoreFlow { .. } | Op::RollbackFlow { .. })
    }

    /// Returns true for an operation that writes or deletes reference rows.
    pub(crate) fn writes_rows(&self) -> bool {
        matches!(self, Op::PutRow { .. } | Op::PutRows { .. } | Op::DeleteRows { .. })
    }

    /// Returns true for an update that sets an offer's emergency exclusion.
    pub fn excludes_offer(&self) -> bool {
        matches!(self, Op::Update { kind: EntityKind::Offer, patch: Value::Map(members), .. }
            if members.get("emergencyExcluded") == Some(&Value::Bool(true)))
    }
}

/// The properties of a new API key.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct NewApiKey {
    /// The key's public id. It must not have been used before.
    pub id: String,
    /// Display name.
    pub name: String,
    /// The key's roles.
    pub roles: Vec<Role>,
    /// MAC of the key's secret, computed with the cluster's pepper.
    pub mac: [u8; 32],
    /// Expiry time of the key; [`Timestamp::FOREVER`] if it never expires.
    pub expires_at: Timestamp,
    /// True if the key is loaded from a file at startup. A later start may load it again, but a revoked key is not
    /// recreated.
    pub is_from_file: bool,
}

choice! {
    /// A role, which determines what an API key may do.
    pub enum Role {
        /// May call `recommend`, `respond` and `release`, and use customer profiles.
        Channel => "channel",
        /// May read the whole catalog.
        Viewer => "viewer",
        /// May edit the catalog, except for the parts that need an admin, such as mandatory offers.
        Editor => "editor",
        /// May change all of the tenant's data.
        Admin => "admin",
        /// May operate the cluster.
        Operator => "operator",
        /// May read metrics and the status of the cluster.
        Monitor => "monitor",
        /// May read customer profiles. Together with `viewer` or `editor`, may also run dry-run decisions.
        CustomerReader => "customer-reader",
        /// May read the catalog, and draft change sets. May not publish them.
        Drafter => "drafter",
        /// May read the catalog, and approve or reject the change sets of others.
        Approver => "approver",
    }
}

/// The author, time and revision of a change.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stamp<'a> {
    pub(crate) actor: &'a Actor,
    pub(crate) at: Timestamp,
    pub(crate) revision: Revision,
    /// True if an entity is stored despite conflicts that a later change of its set may resolve.
    pub(crate) is_lenient: bool,
    /// True in a revert, which may use a deleted entity's id, take back a one-way edit, and restore a stale definition.
    pub(crate) is_revert: bool,
    /// The catalog before the transaction that the operation is part of.
    pub(crate) base: Option<&'a super::TenantCatalog>,
}

impl<'a> Stamp<'a> {
    pub(crate) fn new(actor: &'a Actor, at: Timestamp, revision: Revision) -> Self {
        Stamp { actor, at, revision, is_lenient: false, is_revert: false, base: None }
    }

    /// Returns the entity `row` with a new body, and with the time and revision of this change.
    pub(crate) fn revise<K: Copy, T>(&self, row: &Entity<K, T>, body: T) -> Entity<K, T> {
        let Entity { key, created_at, .. } = *row;
        Entity { key, id: row.id.clone(), created_at, updated_at: self.at, revision: self.revision, body }
    }
}
