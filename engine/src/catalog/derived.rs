//! Maintains the state that is derived from a tenant's entities and never stored: typed configs and the index.

use std::sync::Arc;

use crate::catalog::entity::Authored;
use crate::catalog::kinds::{EntityKind, for_kind};
use crate::catalog::refusal::Touched;
use crate::catalog::tables::index::{EntityRef, Index};
use crate::catalog::tenant::TenantCatalog;
use crate::catalog::validate::algorithm;
use crate::codec::decoded_size;
use crate::model::Entity;

/// Inserts or replaces an entity, and updates all state that is derived from it.
pub(crate) fn put<T: Authored>(
    tenant: &mut TenantCatalog,
    row: Entity<T::Key, T>,
    before: Option<&T>,
    effect: &mut Vec<Touched>,
) {
    let key = row.key;
    if let Some(replaced) = T::table(tenant).get(key).cloned() {
        tenant.remember(&replaced);
        tenant.note_rename(T::KIND, &row.id, replaced.body.name(), row.body.name());
    }

    let old_references = before.map(|body| body.references(tenant)).unwrap_or_default();
    let name = row.body.name().to_owned();
    let body = row.body.clone();
    T::table_mut(tenant).put(row, &name, before.map(T::name));

    tenant.index.bytes = tenant.index.bytes + decoded_size(&body) - before.map_or(0, decoded_size);
    tenant.index.bindings = tenant.index.bindings + body.bindings() - before.map_or(0, T::bindings);

    let new_references = body.references(tenant);
    tenant.index.repoint(EntityRef::new(T::KIND, key), &old_references, &new_references);
    T::reindex(tenant, key, before, Some(&body));
    T::update_dependents(tenant, key, before, Some(&body));

    if before != Some(&body) {
        effect.extend(T::touched(tenant, key, before, Some(&body)));
    }
}

/// Rebuilds the typed configs and the index from the tenant's tables.
///
/// # Errors
/// Fails if the config of a model, rule or policy is unreadable.
pub(crate) fn derive(tenant: &mut TenantCatalog) -> Result<(), String> {
    (tenant.rule_configs, tenant.policy_configs) = Default::default();
    if let Some(model) = tenant.models.iter().find(|model| !algorithm::is_usable(tenant, &model.body)) {
        return Err(format!(
            "the config of the model {} is unreadable, or refers to a missing model or file",
            model.id
        ));
    }
    for rule in tenant.rules.iter() {
        let config = rule.body.config().ok_or_else(|| format!("the config of rule {} is unreadable", rule.id))?;
        tenant.rule_configs.insert(rule.key, Arc::new(config));
    }
    for policy in tenant.policies.iter() {
        let config = policy.body.config();
        let config = config.ok_or_else(|| format!("the config of policy {} is unreadable", policy.id))?;
        tenant.policy_configs.insert(policy.key, Arc::new(config));
    }
    reindex_all(tenant);
    Ok(())
}

/// Rebuilds the tenant's index from its tables.
pub(crate) fn reindex_all(tenant: &mut TenantCatalog) {
    tenant.index = Index::default();
    tenant.index.bytes = tenant.flow_versions.values().flatten().map(decoded_size).sum();
    // References are looked up by key, so every kind is indexed before the first reference is.
    EntityKind::ALL.iter().for_each(|kind| for_kind!(*kind, Body => reindex::<Body>(tenant)));
    EntityKind::ALL.iter().for_each(|kind| for_kind!(*kind, Body => index_references::<Body>(tenant)));
    tenant.index.reread(&Default::default(), algorithm::training_names(tenant.settings().training_data.as_ref()));
    tenant.recount_flows();
}

fn reindex<T: Authored>(tenant: &mut TenantCatalog) {
    for row in T::table(tenant).clone().iter() {
        tenant.index.bytes += decoded_size(&row.body);
        tenant.index.bindings += row.body.bindings();
        T::reindex(tenant, row.key, None, Some(&row.body));
    }
}

fn index_references<T: Authored>(tenant: &mut TenantCatalog) {
    for row in T::table(tenant).clone().iter() {
        let references = row.body.references(tenant);
        tenant.index.repoint(EntityRef::new(T::KIND, row.key), &[], &references);
    }
}
