//! Matches the lines of an import to entities.

use std::collections::BTreeSet;

use proffer_engine::catalog::tables::table::Resolved;
use proffer_engine::catalog::{EntityKind, TenantCatalog};
use proffer_engine::fields::fault::Fault;
use proffer_engine::model::Ref;

use crate::wire::lines::Line;

/// The ids in the lines of one kind. Lines with different ids are different entities, even if they share a name.
#[derive(Default)]
pub(super) struct LineIds {
    ids: BTreeSet<String>,
    /// The names that several lines with an id have. For flows, the keys.
    shared_names: BTreeSet<String>,
}

impl LineIds {
    pub(super) fn of(kind: EntityKind, lines: &[Line]) -> Self {
        let mut found = LineIds::default();
        let mut names = BTreeSet::new();
        for line in lines {
            let text = |field: &str| line.members().get(field).and_then(|value| value.as_text());
            let Some(id) = text("id") else { continue };
            found.ids.insert(id.to_owned());

            let name = text(if kind == EntityKind::Flow { "key" } else { "name" });
            found.shared_names.extend(name.filter(|name| !names.insert(*name)).map(str::to_owned));
        }
        found
    }

    /// Like [`existing`], but a line with an id matches by name only if no other line with an id could mean that entity.
    pub(super) fn existing(
        &self,
        catalog: &TenantCatalog,
        kind: EntityKind,
        id: Option<&str>,
        name: Option<&str>,
    ) -> Result<Option<String>, String> {
        let name = name.filter(|name| id.is_none() || !self.shared_names.contains(*name));
        let found = existing(catalog, kind, id, name)?;
        Ok(found.filter(|found| id.is_none_or(|id| id == found.as_str()) || !self.ids.contains(found)))
    }
}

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
