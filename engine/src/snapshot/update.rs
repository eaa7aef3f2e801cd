//! Incremental updates: derives the next snapshot from the previous one, in time proportional to the change.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::bitset::{clear, count, has, ones, put};
use super::references::References;
use super::shared::{Shared, cell_steps};
use super::slots::{FACTS_MAX, Names};
use super::{Compiled, Part, Snapshot};
use crate::catalog::{TenantCatalog, Touched};
use crate::keys::{OfferKey, Revision};
use crate::snapshot::logic::policies;
use crate::snapshot::offers::compile::{self, is_live};

/// A rebuild is due when the delta holds more than `1 / REBUILD_SHARE` of all offers.
const REBUILD_SHARE: usize = 50;
/// The number of changed offers up to which the delta block never triggers a full compilation.
const DELTA_FREE: usize = 64;
/// The number of new names up to which the growth of the name table never triggers a full compilation.
const NAMES_FREE: usize = 1_000;

impl Snapshot {
    /// Returns the snapshot of `catalog`, which differs from this snapshot's catalog by `touched`.
    /// O(touched offers + delta), plus O(shared data + dependent columns) if shared data was touched.
    /// O(catalog) only if everything was touched.
    #[must_use]
    pub fn update(&self, catalog: &TenantCatalog, touched: &[Touched], revision: Revision) -> Snapshot {
        let mut offers = BTreeSet::new();
        let mut overlays = BTreeSet::new();
        // A rule or formula that reads what an overlay changes has it in a column.
        let in_columns = self.names.reads_built_in(&["status", "emergencyExcluded"]);
        // Many new offers leave each cell fewer steps.
        let mut is_shared_stale = cell_steps(catalog) < self.shared.cell_steps / 2;
        for part in touched {
            match part {
                Touched::Offer(key) => _ = offers.insert(*key),
                Touched::Overlay(key) if in_columns => _ = offers.insert(*key),
                Touched::Overlay(key) => _ = overlays.insert(*key),
                Touched::Shared => is_shared_stale = true,
                // All that reads them is looked at below.
                Touched::Rows => {}
                Touched::Everything => return self.rebuild(catalog, revision),
            }
        }

        let mut next = self.clone();
        next.revision = revision;
        next.successors = catalog.successors();
        next.code_lists = Arc::new(catalog.code_lists_by_cap());
        let mut names = Names::clone(&self.names);
        if is_shared_stale {
            let shared = Shared::new(catalog, &mut names);
            // What read a prefix before any flow loaded rows under it was compiled as null.
            // Any column may have compared dates in the old zone.
            if names.namespace_count() != self.names.namespace_count() || shared.calendar != self.shared.calendar {
                return self.rebuild(catalog, revision);
            }
            next.policies = policies::compile(catalog, &mut names);
            next.follow(catalog, &names, shared);
        } else if catalog.largest_values() != self.shared.largest {
            // Shares of the largest margin are part of every score that blends them.
            let shared = Shared { largest: catalog.largest_values(), ..Shared::clone(&self.shared) };
            next.follow(catalog, &names, shared);
        }

        if !offers.is_empty() {
            next.replace(catalog, &mut names, offers);
        }
        for key in overlays {
            next.overlay(catalog, key);
        }

        let sources = &next.shared.parts.references;
        if !sources.values().is_empty() || !next.references.is_empty() {
            next.references = References::new(catalog, &names, sources);
        }

        // The same names keep their identity, so that shards need not bind their symbols again.
        if names.count() != self.names.count() || !names.agree_on_metrics(&self.names) {
            next.names = Arc::new(names);
        }
        next.compile_masks(catalog, Some(self));
        next.note_longest_window();
        next
    }

    /// Returns true if so much has changed since the last full compilation that compiling in full is worthwhile.
    pub fn wants_rebuild(&self) -> bool {
        if let [base, delta] = &self.parts[..] {
            let all = base.block.len;
            let replaced = all - count(&base.present.0) as usize;
            if replaced.max(delta.block.len) > DELTA_FREE.max(all / REBUILD_SHARE) {
                return true;
            }
        }
        let Compiled { names, facts, fields, order } = &*self.compiled;
        let facts_left = (FACTS_MAX - facts) / 2;
        let new_cells = (self.names.fields().len() - fields) * self.parts[0].block.len;
        // Names that are long gone are still bound, and would in the end keep new ones out. Fields also keep their columns.
        self.names.count() - names > NAMES_FREE.max(*names)
            || self.names.fact_count() - facts > facts_left
            || new_cells as u64 > self.shared.cells_max / 2
            || order != self.shared.default_plan()
    }

    /// Installs `shared` and updates the columns of each block that depend on it.
    fn follow(&mut self, catalog: &TenantCatalog, names: &Names, shared: Shared) {
        for part in &mut self.parts {
            let mut block = part.block.as_ref().clone();
            block.derive(catalog, names, &shared, Some(&self.shared));
            part.block = Arc::new(block);
            part.follow_statuses(catalog, &self.shared, &shared);
        }
        self.shared = Arc::new(shared);
    }

    /// Compiles `offers` into the delta block, which supersedes their earlier versions.
    fn replace(&mut self, catalog: &TenantCatalog, names: &mut Names, mut offers: BTreeSet<OfferKey>) {
        if self.parts.len() > 1
            && let Some(delta) = self.parts.pop()
        {
            offers.extend(delta.block.keys.iter().copied());
        }

        let base = &mut self.parts[0];
        for key in &offers {
            if let Some(position) = base.block.position(*key) {
                clear(&mut base.present.0, position);
                clear(&mut base.live.0, position);
            }
        }

        let offset = base.range().end;
        let rows: Vec<_> = offers.iter().filter_map(|key| catalog.offers().get(*key)).cloned().collect();
        let delta = compile::compile(catalog, &self.shared, names, &rows);
        self.parts.push(Part::new(Arc::new(delta), offset));
    }

    /// Refreshes the status and exclusion bits of one offer.
    fn overlay(&mut self, catalog: &TenantCatalog, key: OfferKey) {
        let Some(place) = self.place(key) else { return };
        let Some(offer) = catalog.offers().get(key) else { return };
        let part = &mut self.parts[place.part];
        let contents = part.block.contents.of(place.position);
        put(&mut part.live.0, place.position, is_live(catalog, offer, contents));
        put(&mut part.excluded.0, place.position, offer.body.emergency_excluded);
    }
}

impl Part {
    /// Refreshes the offers of categories and sub-categories that were activated or deactivated.
    fn follow_statuses(&mut self, catalog: &TenantCatalog, was: &Shared, shared: &Shared) {
        let Part { block, present, live, .. } = self;
        let categories = block.by_category.iter().filter(|(key, _)| {
            let is_active = |shared: &Shared| shared.categories.get(key).map(|category| category.body.status);
            is_active(was) != is_active(shared)
        });
        let sub_categories = block
            .by_sub_category
            .iter()
            .filter(|(key, _)| was.sub_categories.get(key) != shared.sub_categories.get(key));

        let switched = categories.map(|(_, members)| members).chain(sub_categories.map(|(_, members)| members));
        let mut stale = vec![0; present.0.len()];
        switched.for_each(|members| members.or_into(&mut stale));
        for position in ones(&stale).filter(|position| has(&present.0, *position)) {
            let offer = catalog.offers().get(block.keys[position as usize]);
            put(&mut live.0, position, offer.is_some_and(|offer| is_live(catalog, offer, block.contents.of(position))));
        }
    }
}
