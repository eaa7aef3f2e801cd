//! Keeps the numeric ids of imported entities, and warns about those that change.

use std::collections::BTreeSet;

use proffer_engine::catalog::{EntityKind, NUMERIC_ID};
use proffer_engine::collections::SortDyn;
use proffer_engine::model::site::SiteKind;
use proffer_engine::value::Value;

use crate::handlers::catalog::import::{DryRun, Imported};
use crate::wire::lines::Line;

fn text<'a>(line: &'a Line, field: &str) -> Option<&'a str> {
    line.members().get(field)?.as_text()
}

/// Returns the numeric id that a line asks for. A line without an id asks for none.
fn wanted(kind: EntityKind, line: &Line) -> Option<&Value> {
    text(line, "id").and(kind.numeric_id_in(&line.value))
}

impl DryRun<'_> {
    /// Sorts the lines of new entities by numeric id, because numbers only grow. Those without an available number
    /// come last, so that they take no number of another line. Updates keep their places.
    pub(super) fn sort_by_numeric_id(&self, kind: EntityKind, lines: &mut [Line]) {
        if lines.iter().all(|line| wanted(kind, line).is_none()) {
            return;
        }

        let tenant = self.tenant();
        let mut taken = BTreeSet::new();
        let mut places = Vec::new();
        let mut new_lines = Vec::new();
        for (place, line) in lines.iter().enumerate() {
            (self.pace)();
            if matches!(self.line_ids.existing(tenant, kind, text(line, "id"), text(line, "name")), Ok(None)) {
                let number = wanted(kind, line).and_then(|number| tenant.check_numeric_id(kind, number).ok());
                let rank = number.filter(|number| taken.insert(*number)).unwrap_or(u32::MAX);
                places.push(place);
                new_lines.push((rank, line.clone()));
            }
        }

        new_lines.sort_dyn_by_key(|(rank, _)| *rank);
        for (place, (_, line)) in places.into_iter().zip(new_lines) {
            lines[place] = line;
        }
    }

    /// Returns the body of a new entity. Removes a numeric id that is not available, and warns about it.
    pub(super) fn new_body(&self, kind: EntityKind, line: &Line, tried: &mut Imported) -> Value {
        let number = wanted(kind, line);
        tried.has_other_numbers |= kind.has_numeric_id() && number.is_none() && text(line, "id").is_some();
        let Some(reason) = number.and_then(|number| self.tenant().check_numeric_id(kind, number).err()) else {
            return line.value.clone();
        };

        tried.all_warnings.insert(format!(
            "the {} {:?} gets a new numericId, because the imported one {reason}; \
             if you use Kevel's SDKs, update the ids that your pages have stored",
            kind.noun(),
            text(line, "name").unwrap_or_default(),
        ));
        line.value.merge_patch(&Value::map([(NUMERIC_ID, Value::Null)]))
    }

    /// Returns true if the line has a numeric id that differs from that of the existing entity `id`.
    pub(super) fn has_other_number(&self, kind: EntityKind, id: &str, line: &Line) -> bool {
        let Some(number) = wanted(kind, line) else { return false };
        self.tenant().get(kind, id).is_some_and(|stored| kind.numeric_id_in(&stored) != Some(number))
    }

    /// Warns a tenant that has a Kevel site if numeric ids may differ from those in the source of the import.
    pub(super) fn warn_of_other_numbers(&self, tried: &mut Imported) {
        if tried.has_other_numbers && self.tenant().sites().iter().any(|site| site.body.kind == SiteKind::Kevel) {
            tried.warnings.push(format!(
                "some imported {} have no numericId, or already have another one here, so Kevel's SDKs may get other \
                 ids than from the source; update the ids that your pages have stored, such as blockedCreatives",
                tried.kind
            ));
        }
    }
}
