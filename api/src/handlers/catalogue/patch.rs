//! Turns a line of an import into the patch of an existing entity.

use std::collections::BTreeSet;

use proffer_engine::catalog::{EntityKind, TenantCatalog};
use proffer_engine::fields::record::Field;
use proffer_engine::value::Value;

use crate::wire::lines::Line;

/// Returns the members that a line sets.
///
/// The objects of an offer, a creative or a contact policy are merged: a new `schedule.endDate` keeps `schedule.startDate`.
/// An emergency exclusion is never lifted: the file may be older than the exclusion.
pub(super) fn patch_of(
    tenant: &TenantCatalog,
    kind: EntityKind,
    id: &str,
    line: &Line,
    replace: bool,
    warnings: &mut BTreeSet<String>,
) -> Value {
    let offer = tenant.offers().by_id(id).filter(|_| kind == EntityKind::Offer);
    let policy = tenant.policies().by_id(id).filter(|policy| {
        let rule_type = line.members().get("ruleType").and_then(Value::as_text);
        kind == EntityKind::Policy && rule_type.is_none_or(|word| word == policy.body.rule_type.as_str())
    });
    let stored = offer.map(|offer| offer.body.write()).or_else(|| policy.map(|policy| policy.body.write()));
    let creative = tenant.creatives().by_id(id).filter(|creative| {
        let content_type = line.members().get("contentType").and_then(Value::as_text);
        kind == EntityKind::Creative && content_type.is_none_or(|word| word == creative.body.content_type)
    });
    let stored = stored.or_else(|| creative.map(|creative| creative.body.write()));
    let stored = stored.as_ref().and_then(Value::as_map).filter(|_| !replace);
    let lifts = |name: &str, value: &Value| {
        offer.is_some() && name == "emergencyExcluded" && matches!(value, Value::Bool(false) | Value::Null)
    };
    if let Some(offer) = offer.filter(|offer| offer.body.emergency_excluded)
        && line.members().iter().any(|(name, value)| lifts(name, value))
    {
        warnings.insert(format!("the offer {:?} stays excluded in an emergency; only PUT lifts that", offer.body.name));
    }
    let merged = |name: &str, patch: &Value| match stored {
        Some(stored) => stored.get(name).unwrap_or(&Value::Null).merge_patch(patch),
        None => patch.clone(),
    };
    let members = line.members().iter().filter(|(name, value)| !lifts(name, value));
    Value::map(members.map(|(name, patch)| (name, merged(name, patch))))
}
