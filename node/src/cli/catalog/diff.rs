//! Prints the changes that a dry run of an import has found.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;

use proffer_api::answers::{Change, Imported, ImportedCatalog, SETTINGS};
use serde_json::{Value, json};

use super::export::Reader;
use crate::client::Client;

/// The name for each id. It is `None` if entities of two kinds share the id.
type Names = BTreeMap<String, Option<Value>>;

/// Prints the changes of each kind, and the number of those that the node has not listed.
pub(super) async fn print(client: &Client, dry_run: &ImportedCatalog) -> anyhow::Result<()> {
    let names = fetch_names(client, dry_run).await?;
    let mut out = std::io::stdout().lock();
    let mut differs = false;

    for Imported { kind, changes, created, updated, unchanged, deleted, .. } in &dry_run.kinds {
        changes.iter().try_for_each(|change| print_change(&mut out, kind, change, &names))?;

        let changed = updated.saturating_sub(*unchanged);
        let unlisted = (created + changed + deleted).saturating_sub(changes.len());
        if unlisted > 0 {
            writeln!(
                out,
                "… {kind}: {unlisted} more not listed; in all, {created} new, {changed} changed, {deleted} deleted"
            )?;
        }
        differs |= unlisted > 0 || !changes.is_empty();
    }

    if !differs {
        writeln!(out, "nothing differs")?;
    }
    Ok(())
}

fn print_change(out: &mut dyn Write, kind: &str, change: &Change, names: &Names) -> std::io::Result<()> {
    let name = json!(change.name);
    let Some(after) = change.after.as_object() else { return writeln!(out, "- {kind} {name}") };
    let Some(before) = change.before.as_object() else { return writeln!(out, "+ {kind} {name}") };
    if kind == SETTINGS {
        writeln!(out, "~ {kind}")?;
    } else if let Some(old_name) = before.get("name").filter(|old| **old != name && !kind.starts_with("rows:")) {
        writeln!(out, "~ {kind} {old_name} (renamed to {name})")?;
    } else {
        writeln!(out, "~ {kind} {name}")?;
    }

    let members: BTreeSet<_> = before.keys().chain(after.keys()).collect();
    // An offer's `category` repeats its `categoryId`.
    for name in members.into_iter().filter(|name| !["revision", "updatedAt", "category"].contains(&name.as_str())) {
        let [before, after] = [before, after].map(|of| with_names(name, of.get(name).unwrap_or(&Value::Null), names));
        writeln!(out, "    {name}: {before} -> {after}")?;
    }
    Ok(())
}

/// Returns the names of new and stored entities. Reads the catalog only if a changed field holds an id.
async fn fetch_names(client: &Client, dry_run: &ImportedCatalog) -> anyhow::Result<Names> {
    let mut names = Names::new();
    let mut add = |id: &str, name: Value| {
        names.entry(id.to_owned()).and_modify(|known| *known = None).or_insert(Some(name));
    };

    let mut prints_ids = false;
    for Change { id, name, before, after, .. } in dry_run.kinds.iter().flat_map(|imported| &imported.changes) {
        if before.is_null() {
            add(id, json!(name));
        } else if !after.is_null() {
            prints_ids |= has_id("", before) || has_id("", after);
        }
    }

    if prints_ids {
        let mut reader = Reader::new(client);
        reader.for_each(|_, entity| add(entity["id"].as_str().unwrap_or_default(), entity["name"].clone())).await?;
    }
    Ok(names)
}

/// Returns true if `value` has an id in a field such as `scopeId` or `offerIds`.
fn has_id(member: &str, value: &Value) -> bool {
    match value {
        Value::String(_) => member.ends_with("Id") || member.ends_with("Ids"),
        Value::Array(items) => items.iter().any(|item| has_id(member, item)),
        Value::Object(members) => members.iter().any(|(name, of)| has_id(name, of)),
        _ => false,
    }
}

/// Returns `value` with the names of entities in place of their ids.
fn with_names(member: &str, value: &Value, names: &Names) -> Value {
    match value {
        Value::String(id) if has_id(member, value) => names.get(id).and_then(Option::as_ref).unwrap_or(value).clone(),
        Value::Array(items) => items.iter().map(|item| with_names(member, item, names)).collect(),
        Value::Object(members) => {
            members.iter().map(|(name, of)| (name.clone(), with_names(name, of, names))).collect()
        }
        _ => value.clone(),
    }
}
