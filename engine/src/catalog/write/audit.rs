//! Writes an audit entry for each accepted command, with the fields that changed.

use std::sync::Arc;

use crate::calendar::iso;
use crate::catalog::api_key::ApiKey;
use crate::catalog::change_sets::SetAction;
use crate::catalog::command::{Op, Stamp};
use crate::catalog::kinds::EntityKind;
use crate::catalog::refusal::Changed;
use crate::catalog::tables::reference::ReferenceTable;
use crate::catalog::tables::trail::{Action, Trail, TrailEntry};
use crate::catalog::tenant::TenantCatalog;
use crate::catalog::write::codes::sha256;
use crate::codec;
use crate::fields::record::Field;
use crate::limits::{AUDITED_ROW_BYTES_MAX, CHANGE_PIECE_BYTES, TRAIL_ALSO_MAX};
use crate::time::Timestamp;
use crate::value::{Members, Value};

/// Returns the current value of the entity, key or settings that a command will change, for the audit entry.
pub(crate) fn current_value(tenant: &TenantCatalog, op: &Op) -> Value {
    match op {
        Op::Create { .. }
        | Op::CreateTenant
        | Op::CreateApiKey(_)
        | Op::ChangeSet { .. }
        | Op::Transaction { .. }
        | Op::PutCodes { .. }
        | Op::ReserveKeys { .. }
        | Op::AuditSuppressionRemoval
        | Op::PutModelFile { .. } => Value::Null,
        Op::Update { id, .. } | Op::Delete { id, .. } | Op::RotateApiKey { id, .. } | Op::RevokeApiKey { id } => {
            audited(tenant, op, id)
        }
        Op::PublishFlow { id } | Op::RestoreFlow { id, .. } | Op::RollbackFlow { id, .. } => {
            tenant.find(EntityKind::Flow, id).map_or(Value::Null, |id| audited(tenant, op, &id))
        }
        Op::UpdateSettings { .. } | Op::UpdateQuotas { .. } | Op::RevokeAdminKeys => audited(tenant, op, ""),
        Op::PutRow { schema, .. } | Op::PutRows { schema, .. } | Op::DeleteRows { schema, .. } => {
            audited(tenant, op, schema)
        }
        Op::AddCodes { pool, .. } => audited(tenant, op, pool),
    }
}

fn audited(tenant: &TenantCatalog, op: &Op, id: &str) -> Value {
    let found = match op {
        Op::Create { kind, .. } | Op::Update { kind, .. } | Op::Delete { kind, .. } => tenant.get(*kind, id),
        Op::PublishFlow { .. } | Op::RestoreFlow { .. } | Op::RollbackFlow { .. } => tenant.get(EntityKind::Flow, id),
        Op::AddCodes { .. } => tenant.get(EntityKind::CodePool, id),
        Op::UpdateSettings { .. } => Some(tenant.settings_value()),
        Op::CreateApiKey(_) | Op::RotateApiKey { .. } | Op::RevokeApiKey { .. } => tenant.api_key(id).map(key_audited),
        Op::RevokeAdminKeys => {
            let keys = tenant.api_keys().filter(|key| key.is_tenant_admin());
            Some(Value::map(keys.map(|key| (key.id.as_str(), key_audited(key)))))
        }
        Op::PutRow { .. } | Op::PutRows { .. } | Op::DeleteRows { .. } => rows_audited(tenant, op, id),
        Op::UpdateQuotas { .. } => Some(tenant.quotas().write()),
        Op::ChangeSet { .. } => tenant.change_set(id).map(|set| set.audited()),
        Op::CreateTenant
        | Op::Transaction { .. }
        | Op::PutCodes { .. }
        | Op::ReserveKeys { .. }
        | Op::AuditSuppressionRemoval
        | Op::PutModelFile { .. } => None,
    };
    found.unwrap_or_default()
}

/// Returns the number of a schema's rows, and the rows that `op` writes: their values or, if large, their count and hash.
fn rows_audited(tenant: &TenantCatalog, op: &Op, id: &str) -> Option<Value> {
    let empty = ReferenceTable::default();
    let table = tenant.reference_rows(tenant.schemas.key_of(id)?).unwrap_or(&empty);
    let total = ("rows", Value::Number(table.len() as f64));
    let names: Vec<&str> = if let Op::PutRows { rows, .. } = op {
        rows.iter().filter_map(|row| row.get(table.key())?.as_text()).collect()
    } else if let Op::PutRow { name, .. } | Op::DeleteRows { name: Some(name), .. } = op {
        vec![name.as_str()]
    } else if table.bytes() <= CHANGE_PIECE_BYTES {
        table.names().collect()
    } else {
        // Hashing a whole large table would hold up other writes.
        return Some(Value::map([total]));
    };

    let values = Value::map(names.into_iter().filter_map(|name| Some((name, tenant.reference_row(id, name)?))));
    let bytes = codec::encode_in_one_pass(&values);
    if bytes.len() <= AUDITED_ROW_BYTES_MAX {
        return Some(Value::map([total, ("values", values)]));
    }

    let count = Value::Number(values.as_map()?.len() as f64);
    let digest = Value::map([("count", count), ("hash", Value::text(sha256(&[&bytes])))]);
    Some(Value::map([total, ("digest", digest)]))
}

/// Returns the fields of a key that are visible to every caller who may list it.
fn key_audited(key: &ApiKey) -> Value {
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

    /// Appends the audit entry of an accepted command. `before` is the subject's value before the command.
    pub(crate) fn note(&mut self, op: &Op, before: Value, changed: &Changed, stamp: &Stamp<'_>) {
        let (action, kind) = match op {
            Op::Transaction { .. } | Op::PutCodes { .. } | Op::ReserveKeys { .. } | Op::PutModelFile { .. } => return,
            Op::AuditSuppressionRemoval => (Action::Delete, "suppressions"),
            Op::CreateTenant => (Action::Create, "tenants"),
            Op::Create { kind, .. } => (Action::Create, kind.as_str()),
            Op::Update { kind, .. } => (Action::Update, kind.as_str()),
            Op::Delete { kind, .. } => (Action::Delete, kind.as_str()),
            Op::PublishFlow { .. } | Op::RestoreFlow { .. } => (Action::Publish, EntityKind::Flow.as_str()),
            Op::RollbackFlow { .. } => (Action::Rollback, EntityKind::Flow.as_str()),
            Op::UpdateSettings { .. } => (Action::Update, "settings"),
            Op::UpdateQuotas { .. } => (Action::Update, "quotas"),
            Op::AddCodes { .. } => (Action::Update, EntityKind::CodePool.as_str()),
            Op::PutRow { .. } | Op::PutRows { .. } => (Action::Update, "rows"),
            Op::DeleteRows { .. } => (Action::Delete, "rows"),
            Op::CreateApiKey(_) => (Action::Create, "api-keys"),
            Op::RotateApiKey { .. } => (Action::Rotate, "api-keys"),
            Op::RevokeApiKey { .. } | Op::RevokeAdminKeys => (Action::Delete, "api-keys"),
            Op::ChangeSet { action: SetAction::Discard, .. } => (Action::Delete, "change-sets"),
            Op::ChangeSet { .. } => {
                let is_published = self.change_set(&changed.id).is_some_and(|set| set.publication.is_some());
                (if is_published { Action::Publish } else { Action::Update }, "change-sets")
            }
        };

        let after = audited(self, op, &changed.id);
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

/// Returns `before` and `after` without the fields that are equal in both.
pub(crate) fn differing(before: Value, after: Value) -> (Value, Value) {
    let (Value::Map(old), Value::Map(new)) = (&before, &after) else { return (before, after) };
    let without = |these: &Members, others: &Members| {
        let differ = |(name, value): &(&Arc<str>, &Value)| others.get(*name) != Some(value);
        Value::map(these.iter().filter(differ).map(|(name, value)| (Arc::clone(name), value.clone())))
    };
    (without(old, new), without(new, old))
}
