//! Commands to the catalog, as stored in the log.

use bincode::{Decode, Encode};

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
    /// Kinds of authored entities, by the path segment of their collection.
    pub enum EntityKind {
        /// A category.
        Category => "categories",
        /// A sub-category.
        SubCategory => "sub-categories",
        /// An offer.
        Offer => "offers",
        /// A creative.
        Creative => "creatives",
        /// A channel.
        Channel => "channels",
        /// A placement.
        Placement => "placements",
        /// A collection.
        Collection => "collections",
        /// An activity.
        Activity => "activities",
        /// A qualification rule.
        Rule => "qualification-rules",
        /// A contact policy.
        Policy => "contact-policies",
        /// A schema.
        Schema => "schemas",
        /// A decision flow.
        Flow => "decision-flows",
        /// A guardrail.
        Guardrail => "guardrails",
        /// A behavioral metric.
        Metric => "behavioral-metrics",
        /// A model that P comes from.
        Model => "algorithm-models",
        /// A website that calls without a key.
        Site => "sites",
    }
}

impl EntityKind {
    /// Every kind after those that it may refer to.
    pub const REFERRED_FIRST: [EntityKind; 16] = [
        EntityKind::Channel,
        EntityKind::Placement,
        EntityKind::Metric,
        EntityKind::Category,
        EntityKind::SubCategory,
        EntityKind::Model,
        EntityKind::Schema,
        EntityKind::Offer,
        EntityKind::Creative,
        EntityKind::Collection,
        EntityKind::Rule,
        EntityKind::Policy,
        EntityKind::Guardrail,
        EntityKind::Flow,
        EntityKind::Activity,
        EntityKind::Site,
    ];

    /// Place in [`EntityKind::REFERRED_FIRST`].
    pub fn place(self) -> usize {
        let place = EntityKind::REFERRED_FIRST.iter().position(|kind| *kind == self);
        place.expect("every kind has its place")
    }

    /// Returns the objects that an update merges with the stored ones, as a JSON Merge Patch (RFC 7396) does.
    /// Each holds several independent limits, so a change of one must not erase the others.
    pub fn merged_members(self) -> &'static [&'static str] {
        if self == EntityKind::Offer {
            &["budget", "eligibility", "fatigue", "frequencyCaps", "schedule"]
        } else if self == EntityKind::Policy {
            &["config"]
        } else {
            &[]
        }
    }

    /// Returns the noun for one entity of this kind, for use in a sentence.
    pub fn noun(self) -> &'static str {
        match self {
            EntityKind::Category => "category",
            EntityKind::SubCategory => "sub-category",
            EntityKind::Offer => "offer",
            EntityKind::Creative => "creative",
            EntityKind::Channel => "channel",
            EntityKind::Placement => "placement",
            EntityKind::Collection => "collection",
            EntityKind::Activity => "activity",
            EntityKind::Rule => "qualification rule",
            EntityKind::Policy => "contact policy",
            EntityKind::Schema => "schema",
            EntityKind::Flow => "decision flow",
            EntityKind::Guardrail => "guardrail",
            EntityKind::Metric => "behavioral metric",
            EntityKind::Model => "algorithm model",
            EntityKind::Site => "site",
        }
    }

    /// Returns the prefix of ids of this kind, for proposers that generate ids.
    pub fn id_prefix(self) -> &'static str {
        match self {
            EntityKind::Category => "cat_",
            EntityKind::SubCategory => "sub_",
            EntityKind::Offer => "offer_",
            EntityKind::Creative => "crt_",
            EntityKind::Channel => "chn_",
            EntityKind::Placement => "plc_",
            EntityKind::Collection => "col_",
            EntityKind::Activity => "act_",
            EntityKind::Rule => "rule_",
            EntityKind::Policy => "pol_",
            EntityKind::Schema => "sch_",
            EntityKind::Flow => "flow_",
            EntityKind::Guardrail => "grd_",
            EntityKind::Metric => "met_",
            EntityKind::Model => "mdl_",
            EntityKind::Site => "site_",
        }
    }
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
