//! Keeps direct writes out of a catalog whose tenant requires approval.

use std::borrow::Cow;

use super::Subject;
use crate::catalog::command::Op;
use crate::catalog::kinds::EntityKind;
use crate::catalog::refusal::Refusal;
use crate::catalog::tenant::TenantCatalog;
use crate::catalog::write::apply::READ_ONLY;
use crate::model::schema::SchemaEntity;
use crate::value::Value;

const NEEDS_APPROVAL: &str = "this tenant requires approval; put the change into a change set (POST \
                              /api/v1/change-sets). Only an emergency exclusion, a site's revocation or \
                              requireApproval itself can be written directly, if the write changes nothing else";

impl TenantCatalog {
    /// Returns true if the schema `id` has reference rows that only an approved change set may write.
    pub fn rows_need_approval(&self, id: &str) -> bool {
        let schema = self.schemas.by_id(id).filter(|_| self.settings().require_approval);
        schema.is_some_and(|row| row.body.entity_type == SchemaEntity::Reference && !row.body.approval_exempt)
    }

    /// Returns the operation to apply for a direct write. If the tenant requires approval, an update is cut down to the
    /// fields that need none.
    ///
    /// # Errors
    /// [`Refusal::Forbidden`] if the write needs an approved change set.
    pub fn admit<'a>(&self, op: &'a Op) -> Result<Cow<'a, Op>, Refusal> {
        if !self.settings().require_approval {
            return Ok(Cow::Borrowed(op));
        }
        let admitted = match op {
            &Op::Update { kind, ref id, ref patch, expected } => {
                let is_exempt = |member: &str, value: &Value| revokes(Some(kind), member, value);
                let stored = self.get(kind, id).ok_or_else(|| Refusal::not_found(kind, id))?;
                exempt_part(patch, &stored, is_exempt).map(|patch| Op::Update { kind, id: id.clone(), patch, expected })
            }
            &Op::UpdateSettings { ref patch, expected } => {
                let patch = exempt_part(patch, &self.settings_value(), |member, _| member == "requireApproval");
                patch.map(|patch| Op::UpdateSettings { patch, expected })
            }
            Op::PutRow { schema, .. } | Op::PutRows { schema, .. } | Op::DeleteRows { schema, .. }
                if self.rows_need_approval(schema) =>
            {
                None
            }
            Op::Create { .. }
            | Op::AddCodes { .. }
            | Op::Delete { .. }
            | Op::PublishFlow { .. }
            | Op::RestoreFlow { .. }
            | Op::RollbackFlow { .. } => None,
            Op::ChangeSet { .. }
            | Op::Transaction { .. }
            | Op::CreateTenant
            | Op::CreateApiKey(_)
            | Op::RotateApiKey { .. }
            | Op::RevokeApiKey { .. }
            | Op::RevokeAdminKeys
            | Op::UpdateQuotas { .. }
            | Op::PutModelFile { .. }
            | Op::PutCodes { .. }
            | Op::ReserveKeys { .. }
            | Op::AuditSuppressionRemoval
            | Op::PutRow { .. }
            | Op::PutRows { .. }
            | Op::DeleteRows { .. } => return Ok(Cow::Borrowed(op)),
        };
        admitted.map(Cow::Owned).ok_or_else(|| Refusal::Forbidden(NEEDS_APPROVAL.to_owned()))
    }
}

impl Op {
    /// Returns true for a direct write of something that a transaction's copy of the catalog would replace.
    pub(crate) fn writes_content(&self) -> bool {
        !matches!(
            self,
            Op::ChangeSet { .. }
                | Op::Transaction { .. }
                | Op::CreateApiKey(_)
                | Op::RotateApiKey { .. }
                | Op::RevokeApiKey { .. }
                | Op::RevokeAdminKeys
                | Op::UpdateQuotas { .. }
                | Op::AuditSuppressionRemoval
        )
    }

    /// Returns the offer that an update excludes, or the site whose tokens or trust it revokes.
    pub fn revoked(&self) -> Option<Subject> {
        let Op::Update { kind, id, patch: Value::Map(patch), .. } = self else { return None };
        patch.iter().any(|(name, value)| revokes(Some(*kind), name, value)).then(|| Subject::Entity(*kind, id.clone()))
    }
}

/// Returns true if writing `value` to a field excludes an offer, or revokes a site's tokens or trust.
pub fn revokes(kind: Option<EntityKind>, name: &str, value: &Value) -> bool {
    match name {
        "emergencyExcluded" => kind == Some(EntityKind::Offer) && *value == Value::Bool(true),
        "trustClaimedIds" => kind == Some(EntityKind::Site) && *value == Value::Bool(false),
        // The catalog ignores a lower version.
        "tokenVersion" => kind == Some(EntityKind::Site),
        _ => false,
    }
}

/// Returns the exempt fields of `patch`; `None` if it has none, or if another field differs from its `stored` value.
fn exempt_part(patch: &Value, stored: &Value, is_exempt: impl Fn(&str, &Value) -> bool) -> Option<Value> {
    let stored = stored.as_map()?;
    let members = patch.as_map()?.iter();
    let (exempt, others): (Vec<_>, Vec<_>) = members.partition(|(name, value)| is_exempt(name, value));
    let is_unchanged =
        others.into_iter().all(|(name, value)| READ_ONLY.contains(&&**name) || stored.get(name) == Some(value));
    (is_unchanged && !exempt.is_empty())
        .then(|| Value::map(exempt.into_iter().map(|(name, value)| (name, value.clone()))))
}
