//! Turns a line of an import into the patch of an existing entity.

use proffer_engine::catalog::{EntityKind, TenantCatalog};
use proffer_engine::fields::record::Field;
use proffer_engine::value::Value;

use crate::wire::lines::Line;

/// Converts an import line to a patch. Unless `replace`, merges the nested objects of offers, creatives and policies.
pub(super) fn patch_of(tenant: &TenantCatalog, kind: EntityKind, id: &str, line: &Line, replace: bool) -> Value {
    let offer = tenant.offers().by_id(id).filter(|_| kind == EntityKind::Offer);
    let policy = tenant.policies().by_id(id).filter(|policy| {
        let rule_type = line.members().get("ruleType").and_then(Value::as_text);
        kind == EntityKind::Policy && rule_type.is_none_or(|name| name == policy.body.rule_type.as_str())
    });
    let stored = offer.map(|offer| offer.body.write()).or_else(|| policy.map(|policy| policy.body.write()));
    let creative = tenant.creatives().by_id(id).filter(|creative| {
        let content_type = line.members().get("contentType").and_then(Value::as_text);
        kind == EntityKind::Creative && content_type.is_none_or(|name| name == creative.body.content_type)
    });
    let stored = stored.or_else(|| creative.map(|creative| creative.body.write()));

    let value_of = |name: &str, sent: &Value| {
        let stored = stored.as_ref().and_then(|stored| stored.as_map()?.get(name));
        match (stored, kind.merged_members().contains(&name), replace) {
            (Some(stored), true, true) => stored.patch_to(sent),
            (Some(stored), false, false) => stored.merge_patch(sent),
            _ => sent.clone(),
        }
    };
    as_copy(&Value::map(line.members().iter().map(|(name, sent)| (name, value_of(name, sent)))))
}

/// Adds `updatedAt` to a patch, which marks it as a copy of an entity. Writing a copy never undoes a revocation.
pub(super) fn as_copy(line: &Value) -> Value {
    line.merge_patch(&Value::map([("updatedAt", Value::Bool(true))]))
}
