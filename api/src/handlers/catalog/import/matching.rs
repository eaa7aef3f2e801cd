//! Matches the lines of an import to the entities of the live catalog. The order of the lines does not matter.

use std::collections::{HashMap, HashSet};

use proffer_engine::catalog::tables::table::Resolved;
use proffer_engine::catalog::{EntityKind, TenantCatalog};
use proffer_engine::model::Ref;
use serde_json::value::RawValue;

/// The fields that identify a line. Reading them skips the rest of the line.
#[derive(serde::Deserialize)]
struct Identity<'a> {
    #[serde(borrow)]
    id: Option<&'a RawValue>,
    #[serde(borrow)]
    name: Option<&'a RawValue>,
    #[serde(borrow)]
    key: Option<&'a RawValue>,
}

/// Matches the lines of one kind. For flows, a name is a key.
#[derive(Default)]
pub(super) struct Matcher {
    /// The name in each line that has an id, by that id.
    ids: HashMap<String, Option<String>>,
    /// The number of lines with an id that have each name.
    names: HashMap<String, usize>,
    /// The ids that lines have matched or will create.
    taken_ids: HashSet<String>,
    /// The names of the new entities without an id.
    taken_names: HashSet<String>,
}

impl Matcher {
    pub(super) fn of(kind: EntityKind, items: &[(usize, &[u8])], pace: &dyn Fn()) -> Self {
        let text = |field: Option<&RawValue>| serde_json::from_str::<String>(field?.get()).ok();
        let mut matcher = Matcher::default();
        for (_, item) in items {
            pace();
            let Ok(identity) = serde_json::from_slice::<Identity<'_>>(item) else { continue };
            let Some(id) = text(identity.id) else { continue };

            let name = text(if kind == EntityKind::Flow { identity.key } else { identity.name });
            if let Some(name) = &name {
                *matcher.names.entry(name.clone()).or_default() += 1;
            }
            matcher.ids.insert(id, name);
        }
        matcher
    }

    /// Returns the id of the entity that a line updates; `None` if the line creates one. Fails if another line means the same entity.
    pub(super) fn claim(
        &mut self,
        live: &TenantCatalog,
        kind: EntityKind,
        id: Option<&str>,
        name: Option<&str>,
    ) -> Result<Option<String>, String> {
        let namesakes = name.and_then(|name| self.names.get(name)).copied().unwrap_or(0);
        let found = existing(live, kind, id, name.filter(|_| namesakes < 2))?;
        let found = found.filter(|found| match self.ids.get(found) {
            None => true,
            Some(_) if id.is_some() => id == Some(found.as_str()),
            // A line that renames an entity frees the old name.
            Some(new_name) => new_name.is_none(),
        });

        let is_first = match found.as_deref().or(id) {
            _ if id.is_none() && namesakes > 0 => false,
            Some(target) => self.taken_ids.insert(target.to_owned()),
            None => name.is_none_or(|name| self.taken_names.insert(name.to_owned())),
        };
        if is_first {
            return Ok(found);
        }
        let identity = id.or(name).unwrap_or_default();
        Err(format!("{identity:?} appears twice in the import; remove or rename one of the lines"))
    }
}

/// Returns the id of the existing entity that an import line matches: by id, or else by name (for flows, by key).
fn existing(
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

    let has_name = |found: &str| {
        let stored = catalog.get(kind, found).unwrap_or_default();
        stored.as_map().and_then(|fields| fields.get("name")?.as_text()) == Some(name)
    };
    match catalog.resolve(kind, &Ref(name.to_owned())) {
        // The line has its own id, so its name does not stand for another id.
        Resolved::Found(found) if id.is_some() && found == name && !has_name(found) => Ok(None),
        Resolved::Found(found) => Ok(Some(found.to_owned())),
        // A new id makes a new entity even where the name is not unique.
        Resolved::Ambiguous if id.is_none() => {
            Err(format!("several entities of this kind are named {name:?}; add the id of the one to update"))
        }
        Resolved::Unknown if id.is_none() => match catalog.former_holder(kind, name) {
            Some(holder) => Err(format!(
                "{name:?} is a former name of the {} {holder}, whose opt-outs would not cover a new one; \
                 add the id {holder:?} to rename it back, or a new id to create another",
                kind.noun()
            )),
            None => Ok(None),
        },
        Resolved::Ambiguous | Resolved::Unknown => Ok(None),
    }
}
