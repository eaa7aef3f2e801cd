//! Validates collections.

use std::collections::BTreeSet;

use crate::catalog::entity::{Authored, Context, Findings, entity_ref_of, resolve_all, survives};
use crate::catalog::tables::index::EntityRef;
use crate::catalog::tenant::TenantCatalog;
use crate::catalog::validate::common::text;
use crate::limits;
use crate::model::Status;
use crate::model::collection::Collection;
use crate::model::offer::Offer;

impl Authored for Collection {
    const ROWS_MAX: usize = 10_000;
    const UNIQUE_NAME: bool = true;

    fn check(&mut self, context: &Context<'_, Self>, findings: &mut Findings) {
        let faults = &mut findings.faults;
        text::check_name("name", &self.name, faults);
        text::check_description(&self.description, faults);
        text::check_words("allOf", &self.all_of, limits::LIST_ITEMS_MAX, faults);
        text::check_words("anyOf", &self.any_of, limits::LIST_ITEMS_MAX, faults);
        if self.is_everything() && !context.is_revert && context.before.is_some_and(|row| !row.body.is_everything()) {
            faults.add(
                "the collection would include every offer; \
                 keep a tag in allOf or anyOf or an offer in offerIds, or pause the collection",
            );
        }
        text::check_count("offerIds", &self.offer_ids, limits::COLLECTION_OFFERS_MAX, faults);
        if self.offer_ids.len() <= limits::COLLECTION_OFFERS_MAX {
            resolve_all::<Offer>(context.tenant, "offerIds", &mut self.offer_ids, faults);
        }
    }

    fn references(&self, tenant: &TenantCatalog) -> Vec<EntityRef> {
        self.offer_ids.iter().filter_map(|offer| entity_ref_of::<Offer>(tenant, offer)).collect()
    }

    fn unlink(&mut self, tenant: &TenantCatalog, deleted: &BTreeSet<EntityRef>) {
        self.offer_ids.retain(|id| survives::<Offer>(tenant, id, deleted));
        // Without listed offers the collection would select by its tags, or hold every offer. Pause it for review.
        if self.offer_ids.is_empty() && self.status == Status::Active {
            self.status = Status::Paused;
        }
    }
}
