//! The audit trail: the author, time, subject and previous value of each change. It is a chain in which every entry seals all earlier entries
//! (docs/adr/0031).

use std::collections::VecDeque;
use std::sync::Arc;

use bincode::{Decode, Encode};
use sha2::{Digest, Sha256};

use crate::calendar::iso;
use crate::catalog::api_key::ApiKey;
use crate::catalog::command::{EntityKind, Op};
use crate::catalog::refusal::Changed;
use crate::catalog::tables::reference::ReferenceTable;
use crate::catalog::tenant::TenantCatalog;
use crate::catalog::write::apply::Stamp;
use crate::codec;
use crate::fields::record::{Field, choice};
use crate::keys::Revision;
use crate::limits::{TRAIL_ALSO_MAX, TRAIL_BYTES_MAX, TRAIL_ENTRIES_MAX};
use crate::time::Timestamp;
use crate::value::{Members, Value};

choice! {
    /// The action that an audit entry records.
    pub enum Action {
        /// Something was made.
        Create => "create",
        /// Members of it were replaced.
        Update => "update",
        /// It was removed.
        Delete => "delete",
        /// A flow's draft became its next version.
        Publish => "publish",
        /// An earlier version of a flow became its newest.
        Rollback => "rollback",
        /// An API key got another secret.
        Rotate => "rotate",
    }
}

/// One accepted change.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct TrailEntry {
    /// From 1, without gaps.
    pub number: u64,
    /// The catalog revision that it made; one revision may hold several.
    pub revision: Revision,
    /// Time of the change, in cluster time.
    pub at: Timestamp,
    /// The author: the name of an API key, `jwt:` followed by the subject of a token, or a system component.
    pub actor: String,
    /// Id of that key.
    pub key: Option<String>,
    /// The action performed.
    pub action: Action,
    /// To what: the path segment of an entity's kind, `rows`, `settings`, `api-keys` or `tenants`.
    pub kind: String,
    /// Its id.
    pub id: String,
    /// Kind and id of each other entity that changed with it. If there are very many, only the first ones are listed.
    pub also: Vec<(EntityKind, String)>,
    /// The members that are other ones now, as they were.
    pub before: Value,
    /// The same as they are.
    pub after: Value,
    /// Hash of the entry before; zeros for the first.
    pub previous: [u8; 32],
}

/// The hashed content, by version. A later version keeps the hashes of the earlier ones.
#[derive(Encode)]
enum Sealed<'a> {
    V1(&'a TrailEntry),
}

impl TrailEntry {
    /// SHA-256 of all of it, the hash of the entry before included.
    pub fn hash(&self) -> [u8; 32] {
        Sha256::digest(codec::encode(&Sealed::V1(self))).into()
    }
}

/// A tenant's changes: all of them counted and sealed, the newest kept.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Trail {
    pub(crate) count: u64,
    pub(crate) head: [u8; 32],
    /// Each entry's number and bytes. Decoded, the same entries take about fifteen times the memory.
    entries: VecDeque<(u64, Arc<[u8]>)>,
    last: Option<Arc<TrailEntry>>,
    bytes: usize,
}

impl Trail {
    /// Returns the number of changes and the hash of the last one.
    pub fn head(&self) -> (u64, [u8; 32]) {
        (self.count, self.head)
    }

    /// The newest, if there was any since this copy began.
    pub fn last(&self) -> Option<&Arc<TrailEntry>> {
        self.last.as_ref()
    }

    /// Returns the retained entries with a number above `number`, oldest first. O(log n + entries taken).
    pub fn after(&self, number: u64) -> impl Iterator<Item = Arc<TrailEntry>> {
        let newer = self.entries.range(self.entries.partition_point(|(known, _)| *known <= number)..);
        newer.map(|(_, bytes)| codec::decode("an audit entry", bytes).expect("it was encoded here"))
    }

    /// The trail that had this head, without entries.
    pub(crate) fn resumed(count: u64, head: [u8; 32]) -> Self {
        Trail { count, head, ..Trail::default() }
    }

    /// Takes an entry that was kept.
    pub(crate) fn restore(&mut self, entry: Arc<TrailEntry>) {
        let bytes = codec::encode(&*entry);
        self.bytes += bytes.len();
        self.entries.push_back((entry.number, bytes.into()));
        self.last = Some(entry);
    }

    fn add(&mut self, entry: TrailEntry) {
        (self.count, self.head) = (entry.number, entry.hash());
        self.restore(Arc::new(entry));
        // The newest stays, however large: whoever looks after each change misses none.
        while self.entries.len() > 1 && (self.entries.len() > TRAIL_ENTRIES_MAX || self.bytes > TRAIL_BYTES_MAX) {
            let Some((_, first)) = self.entries.pop_front() else { break };
            self.bytes -= first.len();
        }
    }
}

/// Returns the current value of what a command is about to change.
pub(crate) fn current_value(tenant: &TenantCatalog, op: &Op) -> Value {
    match op {
        Op::Create { .. } | Op::CreateTenant | Op::CreateApiKey(_) => Value::Null,
        Op::Update { id, .. } | Op::Delete { id, .. } | Op::RotateApiKey { id, .. } | Op::RevokeApiKey { id } => {
            shown(tenant, op, id)
        }
        Op::PublishFlow { id } | Op::RollbackFlow { id, .. } => {
            tenant.find(EntityKind::Flow, id).map_or(Value::Null, |id| shown(tenant, op, &id))
        }
        Op::UpdateSettings { .. } | Op::UpdateQuotas { .. } | Op::RevokeAdminKeys => shown(tenant, op, ""),
        Op::PutRows { schema, .. } | Op::DeleteRows { schema, .. } => shown(tenant, op, schema),
    }
}

fn shown(tenant: &TenantCatalog, op: &Op, id: &str) -> Value {
    let found = match op {
        Op::Create { kind, .. } | Op::Update { kind, .. } | Op::Delete { kind, .. } => tenant.get(*kind, id),
        Op::PublishFlow { .. } | Op::RollbackFlow { .. } => tenant.get(EntityKind::Flow, id),
        Op::UpdateSettings { .. } => Some(tenant.settings_value()),
        Op::CreateApiKey(_) | Op::RotateApiKey { .. } | Op::RevokeApiKey { .. } => tenant.api_key(id).map(key_shown),
        Op::RevokeAdminKeys => {
            let keys = tenant.api_keys().filter(|key| key.is_tenant_admin());
            Some(Value::map(keys.map(|key| (key.id.as_str(), key_shown(key)))))
        }
        Op::PutRows { .. } | Op::DeleteRows { .. } => {
            let schema = tenant.schemas().by_id(id);
            let rows = schema.map_or(0, |schema| tenant.reference.get(&schema.key).map_or(0, ReferenceTable::len));
            Some(Value::map([("rows", Value::Number(rows as f64))]))
        }
        Op::UpdateQuotas { .. } => Some(tenant.quotas().write()),
        Op::CreateTenant => None,
    };
    found.unwrap_or_default()
}

/// Returns the fields of a key that are visible to every caller who may list it.
fn key_shown(key: &ApiKey) -> Value {
    Value::map([
        ("name", Value::text(&key.name)),
        ("roles", Value::list(key.roles.iter().map(|role| Value::text(role.as_str())))),
        ("rotatedAt", Value::text(iso(key.secret.created_at))),
        (
            "expiresAt",
            if key.secret.until == Timestamp::FOREVER { Value::Null } else { Value::text(iso(key.secret.until)) },
        ),
    ])
}

impl TenantCatalog {
    /// Returns the tenant's audit trail.
    pub fn trail(&self) -> &Trail {
        &self.trail
    }

    /// Writes down what a command has done to what was `before`.
    pub(crate) fn note(&mut self, op: &Op, before: Value, changed: &Changed, stamp: &Stamp<'_>) {
        let (action, kind) = match op {
            Op::CreateTenant => (Action::Create, "tenants"),
            Op::Create { kind, .. } => (Action::Create, kind.as_str()),
            Op::Update { kind, .. } => (Action::Update, kind.as_str()),
            Op::Delete { kind, .. } => (Action::Delete, kind.as_str()),
            Op::PublishFlow { .. } => (Action::Publish, EntityKind::Flow.as_str()),
            Op::RollbackFlow { .. } => (Action::Rollback, EntityKind::Flow.as_str()),
            Op::UpdateSettings { .. } => (Action::Update, "settings"),
            Op::UpdateQuotas { .. } => (Action::Update, "quotas"),
            Op::PutRows { .. } => (Action::Update, "rows"),
            Op::DeleteRows { .. } => (Action::Delete, "rows"),
            Op::CreateApiKey(_) => (Action::Create, "api-keys"),
            Op::RotateApiKey { .. } => (Action::Rotate, "api-keys"),
            Op::RevokeApiKey { .. } | Op::RevokeAdminKeys => (Action::Delete, "api-keys"),
        };
        let after = shown(self, op, &changed.id);
        let (before, after) = differing(before, after);
        let (count, head) = self.trail.head();
        self.trail.add(TrailEntry {
            number: count + 1,
            revision: stamp.revision,
            at: stamp.at,
            actor: stamp.actor.name.clone(),
            key: stamp.actor.key.as_ref().map(|(_, id)| id.clone()),
            action,
            kind: kind.to_owned(),
            id: changed.id.clone(),
            also: changed.also.iter().take(TRAIL_ALSO_MAX).cloned().collect(),
            before,
            after,
            previous: head,
        });
    }
}

/// Both without the members in which they agree.
fn differing(before: Value, after: Value) -> (Value, Value) {
    let (Value::Map(old), Value::Map(new)) = (&before, &after) else { return (before, after) };
    let without = |these: &Members, others: &Members| {
        let differ = |(name, value): &(&Arc<str>, &Value)| others.get(*name) != Some(value);
        Value::map(these.iter().filter(differ).map(|(name, value)| (Arc::clone(name), value.clone())))
    };
    (without(old, new), without(new, old))
}
