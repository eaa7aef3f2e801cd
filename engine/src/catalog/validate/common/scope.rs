//! Validates scopes of rules and policies.

use std::collections::BTreeSet;

use crate::catalog::entity::{entity_ref_of, resolve};
use crate::catalog::refusal::Touched;
use crate::catalog::tables::index::EntityRef;
use crate::catalog::tenant::TenantCatalog;
use crate::catalog::validate::common::text;
use crate::fields::fault::Faults;
use crate::limits;
use crate::model::Ref;
use crate::model::category::{Category, SubCategory};
use crate::model::channel::Channel;
use crate::model::creative::Creative;
use crate::model::offer::Offer;
use crate::model::placement::Placement;
use crate::model::rule::{Scope, ScopeKind};

/// Checks `scope` and `scopeId`, or `scopes`, and resolves their references to ids.
pub(crate) fn check(
    tenant: &TenantCatalog,
    scope: Option<ScopeKind>,
    scope_id: &mut Option<Ref>,
    scopes: &mut [Scope],
    faults: &mut Faults,
) {
    if !scopes.is_empty() && (scope.is_some() || scope_id.is_some()) {
        faults.add_at("scopes", "cannot be combined with scope or scopeId; use only one of the two forms");
    }
    if scopes.is_empty() {
        check_one(tenant, scope.unwrap_or(ScopeKind::Global), scope_id, faults);
    }
    text::check_count("scopes", scopes, limits::SCOPES_MAX, faults);
    faults.each_in("scopes", scopes.iter_mut().take(limits::SCOPES_MAX), |one, faults| {
        check_one(tenant, one.scope, &mut one.scope_id, faults);
    });
}

/// Refuses an edit that would make a rule or policy global by removing its last scope.
pub(crate) fn check_not_emptied(before: &[Scope], scope: Option<ScopeKind>, scopes: &[Scope], faults: &mut Faults) {
    if !before.is_empty() && scopes.is_empty() && scope.is_none() {
        faults.add_at(
            "scopes",
            "must not become empty; to apply the rule or policy to everything, also set \"scope\": \"global\"",
        );
    }
}

fn check_one(tenant: &TenantCatalog, kind: ScopeKind, id: &mut Option<Ref>, faults: &mut Faults) {
    let Some(reference) = id else {
        if kind != ScopeKind::Global {
            faults.add_at("scopeId", format!("is required when scope is {}", kind.as_str()));
        }
        return;
    };
    match kind {
        ScopeKind::Global => faults.add_at("scopeId", "must be omitted when scope is global"),
        ScopeKind::Segment => {
            if reference.0.trim().is_empty() || reference.0.chars().count() > limits::WORD_CHARS_MAX {
                faults.add_at("scopeId", "must be the name of a segment");
            }
        }
        ScopeKind::Channel => drop(resolve::<Channel>(tenant, "scopeId", reference, faults)),
        ScopeKind::Category => drop(resolve::<Category>(tenant, "scopeId", reference, faults)),
        ScopeKind::Subcategory => drop(resolve::<SubCategory>(tenant, "scopeId", reference, faults)),
        ScopeKind::Offer => drop(resolve::<Offer>(tenant, "scopeId", reference, faults)),
        ScopeKind::Creative => drop(resolve::<Creative>(tenant, "scopeId", reference, faults)),
        ScopeKind::Placement => drop(resolve::<Placement>(tenant, "scopeId", reference, faults)),
    }
}

/// Returns the entities that stored scopes name.
pub(crate) fn references(tenant: &TenantCatalog, scopes: &[Scope]) -> Vec<EntityRef> {
    scopes.iter().filter_map(|scope| target(tenant, scope)).collect()
}

/// Returns the entity that a stored scope names.
pub(crate) fn target(tenant: &TenantCatalog, scope: &Scope) -> Option<EntityRef> {
    let id = scope.scope_id.as_ref()?;
    match scope.scope {
        ScopeKind::Global | ScopeKind::Segment => None,
        ScopeKind::Channel => entity_ref_of::<Channel>(tenant, id),
        ScopeKind::Category => entity_ref_of::<Category>(tenant, id),
        ScopeKind::Subcategory => entity_ref_of::<SubCategory>(tenant, id),
        ScopeKind::Offer => entity_ref_of::<Offer>(tenant, id),
        ScopeKind::Creative => entity_ref_of::<Creative>(tenant, id),
        ScopeKind::Placement => entity_ref_of::<Placement>(tenant, id),
    }
}

/// Returns true if a scope of this kind is wider than one offer or creative.
pub(crate) fn is_wide(kind: ScopeKind) -> bool {
    !matches!(kind, ScopeKind::Offer | ScopeKind::Creative)
}

/// Returns the part of the snapshot that a change of a rule with this scope makes stale.
pub(crate) fn touched(tenant: &TenantCatalog, scope: &Scope) -> Option<Touched> {
    let offer = match scope.scope {
        ScopeKind::Offer => scope.scope_id.as_ref()?,
        ScopeKind::Creative => &tenant.creatives.by_id(&scope.scope_id.as_ref()?.0)?.body.offer_id,
        _ => return Some(Touched::Shared),
    };
    tenant.offers.key_of(&offer.0).map(Touched::Offer)
}

/// Returns true if a stored scope names one of `entities`.
pub(crate) fn is_among(tenant: &TenantCatalog, scope: &Scope, entities: &BTreeSet<EntityRef>) -> bool {
    target(tenant, scope).is_some_and(|entity| entities.contains(&entity))
}
