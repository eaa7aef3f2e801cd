//! Matches the lines of an import to entities.

use proffer_engine::catalog::tables::table::{Resolved, Table, TableKey};
use proffer_engine::catalog::{EntityKind, TenantCatalog};
use proffer_engine::fields::fault::Fault;
use proffer_engine::model::Ref;

/// Returns a fault if `name`, the value of `member`, is new and known in another spelling.
/// `wine` beside `Wine` would be a second category, and nobody has opted out of that.
pub fn check_spelling(catalog: &TenantCatalog, kind: EntityKind, member: &str, name: &str) -> Option<Fault> {
    let known = catalog.other_spelling(kind, name).filter(|_| catalog.find(kind, name).is_none())?;
    let message = format!("{name:?} would make a second {}: write {known:?}, or choose another name", kind.noun());
    Some(Fault { pointer: format!("/{member}"), message })
}

/// Returns the id of the existing entity that an import line matches: by id, or else by name (for flows, by key).
pub fn existing(
    catalog: &TenantCatalog,
    kind: EntityKind,
    id: Option<&str>,
    name: Option<&str>,
) -> Result<Option<String>, String> {
    fn named<K: TableKey, T>(
        table: &Table<K, T>,
        id: Option<&str>,
        name: Option<&str>,
    ) -> Result<Option<String>, String> {
        if let Some(found) = id.and_then(|id| table.by_id(id)) {
            return Ok(Some(found.id.clone()));
        }
        let Some(name) = name else { return Ok(None) };
        match table.resolve(&Ref(name.to_owned())) {
            Resolved::Found(key) => Ok(table.get(key).map(|found| found.id.clone())),
            // A new id makes a new entity even where the name is not unique.
            Resolved::Ambiguous if id.is_none() => Err(format!("several things are named {name:?}: give the id")),
            Resolved::Ambiguous | Resolved::Unknown => Ok(None),
        }
    }
    match kind {
        EntityKind::Category => named(catalog.categories(), id, name),
        EntityKind::SubCategory => named(catalog.sub_categories(), id, name),
        EntityKind::Offer => named(catalog.offers(), id, name),
        EntityKind::Creative => named(catalog.creatives(), id, name),
        EntityKind::Channel => named(catalog.channels(), id, name),
        EntityKind::Placement => named(catalog.placements(), id, name),
        EntityKind::Collection => named(catalog.collections(), id, name),
        EntityKind::Activity => named(catalog.activities(), id, name),
        EntityKind::Rule => named(catalog.rules(), id, name),
        EntityKind::Policy => named(catalog.policies(), id, name),
        EntityKind::Schema => named(catalog.schemas(), id, name),
        EntityKind::Site => named(catalog.sites(), id, name),
        EntityKind::Guardrail => named(catalog.guardrails(), id, name),
        EntityKind::Metric => named(catalog.metrics(), id, name),
        EntityKind::Model => named(catalog.models(), id, name),
        EntityKind::Flow => {
            let by_id = id.and_then(|id| catalog.flows().by_id(id));
            let found = by_id.or_else(|| catalog.flow_by_key(name?));
            Ok(found.map(|flow| flow.id.clone()))
        }
    }
}
