//! One change of a change set or of a what-if, and the operations that it stands for.

use std::sync::Arc;

use bincode::{Decode, Encode};

use crate::catalog::command::Op;
use crate::catalog::kinds::EntityKind;
use crate::catalog::refusal::shown;
use crate::catalog::tenant::TenantCatalog;
use crate::catalog::write::restarts::RESTART;
use crate::fields::fault::Faults;
use crate::fields::record::record;
use crate::value::Value;

/// The `kind` of a change of the tenant's settings.
pub const SETTINGS_KIND: &str = "settings";

/// The `kind` of a change of a reference row.
const ROWS_KIND: &str = "rows";

record! {
    /// One change to the catalog.
    pub struct Change {
        /// The entity's kind as it appears in paths, such as `offers`; or `settings`; or `rows` for a reference row.
        pub kind: String => "kind",
        /// Id or name of the entity. Omit it for a new entity, or choose the new id and set `create`.
        pub id: Option<String> => "id" = None,
        /// Rows only: the row's key. `id` names the schema, and `set` is the whole row.
        pub row: Option<String> => "row" = None,
        /// Code pools only: the hash of the uploaded codes to add or to revoke.
        pub codes: Option<String> => "codes" = None,
        /// The fields to change, or the whole body of a new entity.
        pub set: Value => "set" = Value::Null,
        /// Creates the entity under the given `id`.
        pub create: bool => "create" = false,
        /// Deletes the entity.
        pub delete: bool => "delete" = false,
        /// With `delete`: also removes the entity's dependents, as `?force=true` does. A what-if always forces.
        pub force: bool => "force" = false,
        /// Flows only: publishes the flow's draft.
        pub publish: bool => "publish" = false,
        /// Flows only: publishes this earlier version again.
        pub version: Option<u32> => "version" = None,
        /// Flows only: publishes this config. The flow keeps its draft, and a paused flow stays paused.
        pub config: Value => "config" = Value::Null,
        /// The entity's revision that the change is based on. A change set cannot be saved with any other revision.
        pub revision: Option<u64> => "revision" = None,
    }
}

/// The target of a change.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub enum Subject {
    /// The entity of this kind with this id.
    Entity(EntityKind, String),
    /// The tenant's settings.
    Settings,
    /// The row of the reference schema with this id that has this key.
    Row(String, String),
}

impl Subject {
    /// Returns the kind of the entity; `None` for the settings and for a row.
    pub fn kind(&self) -> Option<EntityKind> {
        if let Subject::Entity(kind, _) = self { Some(*kind) } else { None }
    }

    /// Returns the subject's `kind` and `id`, as a [`Change`] has them.
    pub fn kind_and_id(&self) -> (&'static str, Option<&str>) {
        match self {
            Subject::Entity(kind, id) => (kind.as_str(), Some(id)),
            Subject::Settings => (SETTINGS_KIND, None),
            Subject::Row(schema, _) => (ROWS_KIND, Some(schema)),
        }
    }

    /// Returns the words by which a message names the subject, such as `the offer "Card" (offer_1)`.
    pub(super) fn describe(&self, name: &str) -> String {
        match self {
            Subject::Entity(kind, id) if name.is_empty() => format!("the {} {:?}", kind.noun(), shown(id)),
            Subject::Entity(kind, id) => format!("the {} {:?} ({id})", kind.noun(), shown(name)),
            Subject::Settings => "the settings".to_owned(),
            Subject::Row(schema, key) => format!("the row {:?} of the schema {:?}", shown(key), shown(schema)),
        }
    }
}

impl Change {
    /// Returns a change of `subject` that does nothing yet.
    pub fn of(subject: &Subject) -> Self {
        let (kind, id) = subject.kind_and_id();
        Change {
            kind: kind.to_owned(),
            id: id.map(str::to_owned),
            row: subject.row().map(str::to_owned),
            codes: None,
            set: Value::Null,
            create: false,
            delete: false,
            force: false,
            publish: false,
            version: None,
            config: Value::Null,
            revision: None,
        }
    }

    /// Makes a change without an id create its entity under the id that `new_id` returns.
    pub fn name_new_entity(&mut self, new_id: impl FnOnce(EntityKind) -> String) {
        if let Some(kind) = EntityKind::parse(&self.kind).filter(|_| self.id.is_none() && !self.set.is_null()) {
            (self.id, self.create) = (Some(new_id(kind)), true);
        }
    }

    pub(super) fn has_restart(&self) -> bool {
        matches!(self.set.as_map().and_then(|fields| fields.get(RESTART)), Some(Value::Bool(true)))
    }

    /// Lets the change restart counts, if it writes a metric or the caps of an offer.
    pub fn allow_restart(&mut self) {
        let Value::Map(fields) = &mut self.set else { return };
        let kind = EntityKind::parse(&self.kind);
        let has_caps = ["caps", "budget", "frequencyCaps"].iter().any(|name| fields.contains_key(*name));

        if kind == Some(EntityKind::Metric) || kind == Some(EntityKind::Offer) && has_caps {
            Arc::make_mut(fields).entry(RESTART.into()).or_insert(Value::Bool(true));
        }
    }

    /// Returns the change's target in `tenant`. Adds faults and returns `None` if the change contradicts itself.
    pub fn subject(&self, tenant: &TenantCatalog, faults: &mut Faults) -> Option<Subject> {
        if self.kind == ROWS_KIND {
            return self.row_subject(tenant, faults);
        }
        if self.codes.is_some() {
            return self.codes_subject(tenant, faults);
        }

        let kind = EntityKind::parse(&self.kind);
        let has_set = !self.set.is_null();
        let before = faults.count();
        let is_flow = kind == Some(EntityKind::Flow);
        let mut refuse = |is_wrong: bool, member, message| is_wrong.then(|| faults.add_at(member, message));

        refuse(self.row.is_some(), "row", "is allowed only for the kind \"rows\"");
        if kind.is_none() {
            refuse(
                self.kind != SETTINGS_KIND,
                "kind",
                "must be \"rows\", \"settings\" or a kind of entity, such as \"offers\"",
            );
            let is_only_set = has_set && self.id.is_none() && !self.create && !self.delete;
            refuse(
                self.kind == SETTINGS_KIND && !is_only_set,
                "set",
                "is required for a change to the settings, which must not have id, create or delete",
            );
        } else if self.id.is_none() {
            refuse(true, "id", "is required, unless set contains the body of a new entity");
        } else if self.delete {
            let does_more = has_set || self.create || self.publishes_flow();
            refuse(does_more, "delete", "cannot be combined with set, create, publish, version or config");
        } else {
            let has_action = !self.create && self.publishes_flow();
            refuse(
                !has_set && !has_action,
                "set",
                "is required, unless the change deletes, publishes or rolls back an existing entity",
            );
        }

        refuse(self.force && !self.delete, "force", "is allowed only together with delete");
        refuse(self.publish && !is_flow, "publish", "is allowed only for decision flows");
        refuse(
            self.version.is_some() && (!is_flow || self.publish),
            "version",
            "is allowed only for decision flows, and cannot be combined with publish",
        );
        refuse(
            !self.config.is_null() && (!is_flow || self.publish || self.version.is_some()),
            "config",
            "is allowed only for decision flows, and cannot be combined with publish or version",
        );

        let id = self.id.clone().unwrap_or_default();
        (faults.count() == before).then(|| match kind {
            Some(kind) if self.create => Subject::Entity(kind, id),
            Some(kind) => Subject::Entity(kind, tenant.find(kind, &id).unwrap_or(id)),
            None => Subject::Settings,
        })
    }

    /// Returns the operations that make the change. `subject` must come from [`Change::subject`].
    pub(super) fn ops(&self, subject: &Subject, has_history: bool) -> Vec<Op> {
        if let Some(op) = self.data_op(subject) {
            return vec![op];
        }
        let &Subject::Entity(kind, ref id) = subject else {
            return vec![Op::UpdateSettings { patch: self.set.clone(), expected: None }];
        };
        let write = match (self.create, self.delete) {
            (true, _) => Some(Op::Create { kind, id: id.clone(), body: self.set.clone() }),
            (_, true) => Some(Op::Delete { kind, id: id.clone(), force: self.force, has_history }),
            _ if self.set.is_null() => None,
            _ => Some(Op::Update { kind, id: id.clone(), patch: self.set.clone(), expected: None }),
        };
        let publish = self.publish.then(|| Op::PublishFlow { id: id.clone() });
        let roll_back = self.version.map(|version| Op::RollbackFlow { id: id.clone(), version });
        [write, publish, roll_back].into_iter().flatten().chain(self.config_ops(id)).collect()
    }

    /// Returns the operations that publish `config`. A `status` in `set` outlasts the publication.
    fn config_ops(&self, id: &str) -> Vec<Op> {
        if self.config.is_null() {
            return Vec::new();
        }

        let is_exported = self.has_exported_flow();
        let mut ops = vec![Op::RestoreFlow { id: id.to_owned(), config: self.config.clone(), is_exported }];
        if let Some(status) = self.set.as_map().and_then(|fields| fields.get("status")?.as_text()) {
            let patch = Value::map([("status", Value::text(status))]);
            ops.push(Op::Update { kind: EntityKind::Flow, id: id.to_owned(), patch, expected: None });
        }
        ops
    }

    /// Returns true if the change gives a flow a new version.
    pub fn publishes_flow(&self) -> bool {
        self.publish || self.version.is_some() || !self.config.is_null()
    }

    /// Returns true if `set` has the change's id and every field of a flow, as an export does.
    pub fn has_exported_flow(&self) -> bool {
        let Some(fields) = self.set.as_map() else { return false };
        // An export of 0.1.0 has no status for an active flow.
        fields.get("id").and_then(Value::as_text) == self.id.as_deref()
            && EntityKind::Flow.authored_members().into_iter().all(|name| name == "status" || fields.contains_key(name))
    }
}
