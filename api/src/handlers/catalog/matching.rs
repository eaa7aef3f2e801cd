//! Matches the lines of an import to entities.

use proffer_engine::catalog::tables::table::Resolved;
use proffer_engine::catalog::{EntityKind, TenantCatalog};
use proffer_engine::fields::fault::Fault;
use proffer_engine::model::Ref;

/// Returns a fault at `member` if `name` differs from an existing entity's name only in case or white space.
/// Otherwise `wine` would create a second category beside `Wine`, to which existing opt-outs would not apply.
pub fn check_spelling(catalog: &TenantCatalog, kind: EntityKind, member: &str, name: &str) -> Option<Fault> {
    let known = catalog.other_spelling(kind, name).filter(|_| catalog.find(kind, name).is_none())?;
    let message = format!(
        "{name:?} differs from an existing {} only in case or spacing; write {known:?}, or choose another name",
        kind.noun()
    );
    Some(Fault { pointer: format!("/{member}"), message })
}

/// Returns the id of the existing entity that an import line matches: by id, or else by name (for flows, by key).
pub fn existing(
    catalog: &TenantCatalog,
    kind: EntityKind,
    id: Option<&str>,
    name: Option<&str>,
) -> Result<Option<String>, String> {
    if let Some(id) = id.filter(|id| catalog.has_id(kind, id)) {
        return Ok(Some(id.to_owned()));
    }
    let Some(name) = name else { return Ok(None) };
    if kind == EntityKind::Flow {
        return Ok(catalog.flow_by_key(name).map(|flow| flow.id.clone()));
    }
    match catalog.resolve(kind, &Ref(name.to_owned())) {
        Resolved::Found(found) => Ok(Some(found.to_owned())),
        // A new id makes a new entity even where the name is not unique.
        Resolved::Ambiguous if id.is_none() => {
            Err(format!("several entities of this kind are named {name:?}; add the id of the one to update"))
        }
        Resolved::Ambiguous | Resolved::Unknown => Ok(None),
    }
}
