//! `POST /import?prune=true`: deletes the entities that are missing from the body.

use std::collections::BTreeSet;

use proffer_engine::catalog::change_sets::{Change, Subject};
use proffer_engine::catalog::{EntityKind, TenantCatalog};
use proffer_engine::collections::CollectByInsert;

use super::plan::{Entry, Plan, Purpose};

/// The kinds whose deletion `discardData` forces. None of them can have opt-outs.
pub(super) const KINDS_WITH_DATA: [EntityKind; 3] = [EntityKind::Schema, EntityKind::Metric, EntityKind::Model];

impl Plan {
    /// Adds the deletions, each before those of the kinds that it may refer to.
    /// The newest entity goes first, so that a revert restores the order of creation.
    pub(super) fn add_deletions(&mut self, live: &TenantCatalog, discards_data: bool, pace: &dyn Fn()) {
        for kind in EntityKind::REFERRED_FIRST.into_iter().rev() {
            let force = discards_data && KINDS_WITH_DATA.contains(&kind);
            let kept = self.kept_ids(live, kind);
            for id in live.ids(kind).into_iter().rev().filter(|id| !kept.contains(*id)) {
                pace();
                let batch = self.results.iter().position(|result| result.kind == kind.as_str());
                let batch = batch.unwrap_or_else(|| self.add_result(kind.as_str(), 0));

                let subject = Subject::Entity(kind, id.to_owned());
                let change = Change { delete: true, force, ..Change::of(&subject) };
                self.entries.push(Entry::new(change, batch, 0, Purpose::Deletion(kind)));
                self.pruned.push((subject, force));
            }
        }
    }

    /// Returns the ids of the entities that have a line, and of those whose deletion would silently undo a line.
    fn kept_ids(&self, live: &TenantCatalog, kind: EntityKind) -> BTreeSet<String> {
        let mut kept: BTreeSet<String> = self.entities(kind).map(|entry| entry.id.clone()).collect_by_insert();
        if kind == EntityKind::Schema {
            kept.extend(self.reference_rows.iter().map(|rows| rows.schema.clone()));
        } else if kind == EntityKind::SubCategory {
            kept.extend(self.named_ids(live, kind, &["subCategoryId"]));
        } else if kind == EntityKind::Category {
            kept.extend(self.named_ids(live, kind, &["categoryId", "category"]));

            let mut children = self.kept_ids(live, EntityKind::SubCategory);
            for placed in self.entities(EntityKind::SubCategory).filter(|entry| entry.text("categoryId").is_some()) {
                children.remove(&placed.id);
            }
            let stored = children.iter().filter_map(|id| live.sub_categories().by_id(id));
            kept.extend(stored.map(|child| child.body.category_id.0.clone()));
        }
        kept
    }

    /// Returns the ids of the live entities that lines name in one of `fields`. The name of a line means that line.
    fn named_ids(&self, live: &TenantCatalog, kind: EntityKind, fields: &[&str]) -> Vec<String> {
        let named = self.entries.iter().filter_map(|entry| fields.iter().find_map(|field| entry.text(field)));
        let mut named: BTreeSet<&str> = named.collect_by_insert();
        for name in self.entities(kind).filter_map(|entry| entry.text("name")).filter(|name| !live.has_id(kind, name)) {
            named.remove(name);
        }
        named.into_iter().filter_map(|name| live.find(kind, name)).collect()
    }
}
