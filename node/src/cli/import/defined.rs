//! Finds the warnings about unknown names that only a dry run gets.
//!
//! The node compares the names that entities read with the stored profiles and schemas. A real import has written those of
//! its own files by then.

use std::collections::BTreeSet;

use proffer_engine::catalog::EntityKind;
use proffer_engine::expr::compare::fold_case;
use serde_json::Value;

use super::kind::Kind;
use super::source::input::FilePart;

/// The node's words before the quoted name of an unknown attribute or segment.
const NO_ATTRIBUTE: &str = "warning: no profile has an attribute ";
const NO_SEGMENT: &str = "warning: no profile is in the segment ";

/// Removes the warnings about attributes and segments that the `parts` define. Reads them only if there is such a warning.
pub(super) fn remove_warnings(parts: &[FilePart], warnings: &mut BTreeSet<String>) -> anyhow::Result<()> {
    if !warnings.iter().any(|warning| warning.contains(NO_ATTRIBUTE) || warning.contains(NO_SEGMENT)) {
        return Ok(());
    }

    let mut attributes = BTreeSet::new();
    let mut segments = BTreeSet::new();
    for part in parts.iter().filter(|part| matches!(part.kind, Kind::Profiles | Kind::Entity(EntityKind::Schema))) {
        for line in part.content.lines(part.source, "reading")? {
            let Ok(json) = line?.json else { continue };
            let line: Value = serde_json::from_slice(&json)?;
            let items = |member: &str| line[member].as_array().into_iter().flatten();
            let values = line["attributes"].as_object().into_iter().flatten();
            attributes.extend(values.filter(|(_, value)| !value.is_null()).map(|(name, _)| name.clone()));
            attributes.extend(items("fields").filter_map(|field| field["name"].as_str()).map(str::to_owned));
            segments.extend(items("segments").chain(items("addSegments")).filter_map(Value::as_str).map(str::to_owned));
        }
    }

    for name in attributes {
        let words = format!("{NO_ATTRIBUTE}{name:?}");
        warnings.retain(|warning| !warning.contains(&words));
    }
    for name in segments {
        let words = format!("{NO_SEGMENT}{:?}", fold_case(&name));
        warnings.retain(|warning| !fold_case(warning).contains(&words));
    }
    Ok(())
}
