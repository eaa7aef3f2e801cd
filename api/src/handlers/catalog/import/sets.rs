//! Names an import's change set, and finds the draft that the same import has saved before.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use proffer_engine::catalog::change_sets::{Change, ChangeSetStatus, Content, Subject, Write};
use proffer_engine::collections::SortDyn;

use super::plan::Entry;
use crate::context::request::RequestContext;
use crate::handlers::catalog::change_sets::ChangeSetLink;

/// The number of counts in a name.
const NAMED_COUNTS: usize = 3;

/// Returns a name with the largest counts of a trial, such as "Import: add 150 offers, delete 1 channel".
pub(super) fn name_of(tried: &Content) -> String {
    let mut counts: BTreeMap<(&str, &str), (usize, &Subject)> = BTreeMap::new();
    for write in tried.writes().filter(|write| write.is_change()) {
        counts.entry((verb_of(write), write.subject.kind_and_id().0)).or_insert((0, &write.subject)).0 += 1;
    }
    if counts.is_empty() {
        return "Import: skip numeric ids".to_owned();
    }

    let mut counts: Vec<_> = counts.into_iter().collect();
    counts.sort_dyn_by_key(|(_, (count, _))| Reverse(*count));

    let parts = counts.iter().take(NAMED_COUNTS).map(|&((verb, plural), (count, subject))| match subject {
        Subject::Settings => format!("{verb} the settings"),
        Subject::Entity(kind, _) if count == 1 => format!("{verb} 1 {}", kind.noun()),
        Subject::Row(..) if count == 1 => format!("{verb} 1 row"),
        Subject::Entity(..) | Subject::Row(..) => format!("{verb} {count} {}", plural.replace('-', " ")),
    });
    let more = if counts.len() > NAMED_COUNTS { ", and more" } else { "" };
    format!("Import: {}{more}", parts.collect::<Vec<_>>().join(", "))
}

fn verb_of(write: &Write) -> &'static str {
    if write.is_creation() {
        "add"
    } else if write.is_deletion() {
        "delete"
    } else {
        "edit"
    }
}

/// Returns the caller's waiting set that has an import's `effective` changes, unless it conflicts with the catalog.
pub(super) fn equal_draft(
    ctx: &RequestContext,
    tried: &Content,
    effective: &[(&Entry, &Write)],
    pace: &dyn Fn(),
) -> Option<ChangeSetLink> {
    let live = &ctx.view.catalog;
    let authors = [ctx.actor()];
    let is_wanted = || {
        pace();
        true
    };

    let found = live.change_sets().rfind(|set| {
        matches!(set.status(), ChangeSetStatus::InReview | ChangeSetStatus::Approved | ChangeSetStatus::Scheduled)
            && set.authors == authors
            && set.after.is_none()
            && set.content.change_count() as usize == effective.len()
            && has_changes(&set.content, tried, effective, pace)
            && live.preview(ctx.tenant(), set, ctx.now(), &is_wanted).is_ok()
    })?;
    Some(ChangeSetLink::of(found))
}

/// Returns true if `saved` has the `effective` changes of a trial, apart from the generated ids of new entities.
fn has_changes(saved: &Content, tried: &Content, effective: &[(&Entry, &Write)], pace: &dyn Fn()) -> bool {
    let mut saved_ids: BTreeMap<Option<String>, Option<String>> = BTreeMap::new();
    effective.iter().zip(0_u32..).all(|((entry, _), place)| {
        pace();
        let Some((old, new)) = saved.change(place).zip(tried.change(entry.place)) else { return false };
        // An id that a line chooses is also in `set`, where it is compared.
        if new.create {
            saved_ids.insert(new.id.clone(), old.id.clone());
        }

        let id = saved_ids.get(&new.id).unwrap_or(&new.id).clone();
        old == Change { id, ..new }
    })
}
