//! Commands to the catalog, as stored in the log.

use bincode::{Decode, Encode};

use crate::catalog::kinds::EntityKind;
use crate::catalog::tables::reference::ReferenceRow;
use crate::fields::record::choice;
use crate::keys::{Revision, TenantId};
use crate::time::Timestamp;
use crate::value::Value;

/// One write by one actor to one tenant. Time and ids were chosen by the proposer: `apply` invents nothing.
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
    /// Tenant and id of the API key that it showed: nothing is changed with one that was revoked before the change has its place.
    pub key: Option<(TenantId, String)>,
}

impl Actor {
    /// A part of the system, which may do everything.
    pub fn system(name: &str) -> Self {
        Actor { name: name.to_owned(), admin: true, key: None }
    }
}

/// A change to a tenant's catalog.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub enum Op {
    /// Makes the tenant of the command.
    CreateTenant,
    /// Makes an API key.
    CreateApiKey(NewApiKey),
    /// Removes an API key.
    RevokeApiKey {
        /// Public id of the key.
        id: String,
    },
    /// Makes an entity.
    Create {
        /// The kind of the entity.
        kind: EntityKind,
        /// Its id, never used before. Categories ignore it: theirs is `cat_` + slug of the name.
        id: String,
        /// The body as sent.
        body: Value,
    },
    /// Changes an entity. Members given replace the stored ones, except [`EntityKind::merged_members`]. Null resets to the default.
    Update {
        /// The kind of the entity.
        kind: EntityKind,
        /// Its id.
        id: String,
        /// The members to replace.
        patch: Value,
        /// Refuse unless the entity's revision is this.
        expected: Option<Revision>,
    },
    /// Removes an entity.
    Delete {
        /// The kind of the entity.
        kind: EntityKind,
        /// Its id.
        id: String,
        /// Also remove what hangs on it.
        force: bool,
        /// True if a profile has an opt-out of it or, without `force`, an impression or outcome. The caller asks the shards before the command.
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
    /// Changes tenant settings, like an update.
    UpdateSettings {
        /// The members to replace.
        patch: Value,
        /// If set, the command is refused unless the settings have this revision.
        expected: Option<Revision>,
    },
    /// Upserts rows of a reference schema, each whole.
    PutRows {
        /// Id of the schema.
        schema: String,
        /// Names of the schema's fields, in its order, as the rows were checked by them.
        columns: Vec<String>,
        /// Their values.
        rows: Vec<ReferenceRow>,
    },
    /// Deletes rows of a reference schema.
    DeleteRows {
        /// Id of the schema.
        schema: String,
        /// Name of the row to delete; `None`: all rows.
        name: Option<String>,
    },
    /// Gives an API key another secret.
    RotateApiKey {
        /// Public id of the key.
        id: String,
        /// MAC of the new secret.
        mac: [u8; 32],
        /// The first instant at which that lets nobody in; `None`: the one of the secret before.
        expires_at: Option<Timestamp>,
        /// The same of all earlier ones, which may end sooner.
        earlier_until: Timestamp,
    },
    /// Changes the quotas.
    UpdateQuotas {
        /// A JSON Merge Patch.
        patch: Value,
    },
    /// Removes the admin keys of a tenant, also the last. It is one command, so a thief cannot make new keys faster than they are revoked.
    RevokeAdminKeys,
}

/// An API key to be made.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct NewApiKey {
    /// Public id, never used before.
    pub id: String,
    /// Display name.
    pub name: String,
    /// The key's roles.
    pub roles: Vec<Role>,
    /// MAC of its secret under the cluster's pepper.
    pub mac: [u8; 32],
    /// The first instant at which it lets nobody in; [`Timestamp::FOREVER`] if there is none.
    pub expires_at: Timestamp,
    /// True if the key is loaded from a file at startup. A later start may load it again, but a revoked key is not recreated.
    pub is_from_file: bool,
}

choice! {
    /// A role, which determines what an API key may do.
    pub enum Role {
        /// Recommend, respond, release, profiles.
        Channel => "channel",
        /// Read everything authored.
        Viewer => "viewer",
        /// Write everything authored but mandatory offers.
        Editor => "editor",
        /// Write everything of the tenant.
        Admin => "admin",
        /// Operate the cluster.
        Operator => "operator",
/// Read metrics and the status of the cluster.
Monitor => "monitor",
/// Read customers. Beside `viewer` or `editor`, also decide for them in dry runs.
CustomerReader => "customer-reader",
    }
}

/// The author, time and revision of a change.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stamp<'a> {
    pub(crate) actor: &'a Actor,
    pub(crate) at: Timestamp,
    pub(crate) revision: Revision,
}
