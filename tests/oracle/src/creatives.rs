//! The choice of an offer's content for a slot.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::case::{Case, OfferRow};
use super::slots::Slot;
use proffer_engine::catalog::TenantCatalog;
use proffer_engine::decide::variant;
use proffer_engine::keys::{ChannelKey, CreativeKey, PlacementKey};
use proffer_engine::model::creative::Creative;
use proffer_engine::model::flow::PlacementMatchMode;
use proffer_engine::model::{Entity, Status};

pub(super) type CreativeRow = Arc<Entity<CreativeKey, Creative>>;

/// Groups all creatives by the id of their offer, in the order of their keys.
pub(super) fn creatives_by_offer(catalog: &TenantCatalog) -> BTreeMap<String, Vec<CreativeRow>> {
    let mut by_offer = BTreeMap::<String, Vec<CreativeRow>>::new();
    for creative in catalog.creatives().iter() {
        by_offer.entry(creative.body.offer_id.0.clone()).or_default().push(Arc::clone(creative));
    }
    by_offer
}

impl Case<'_> {
    /// The offer's active creatives on the slot's channel, by key.
    pub(super) fn creatives_on(&self, offer: &OfferRow, channel: ChannelKey) -> Vec<CreativeRow> {
        let Some(own) = self.creatives.get(&offer.id) else { return Vec::new() };
        let creatives = own.iter().filter(|creative| {
            creative.body.status == Status::Active
                && self.catalog.channels().key_of(&creative.body.channel_id.0) == Some(channel)
        });
        creatives.cloned().collect()
    }

    /// Those of `creatives` that fit the slot: of content types that its placement takes, the ones made for it, else (unless
    /// matching is exact) those made for none; in a list without slots all of them.
    pub(super) fn fitting(&self, creatives: &[CreativeRow], slot: &Slot, mode: PlacementMatchMode) -> Vec<CreativeRow> {
        let takes = |creative: &&CreativeRow| {
            let placement = self.catalog.placements().get(slot.placement);
            placement.is_none_or(|placement| {
                let types = &placement.body.content_types;
                types.is_empty() || types.contains(&creative.body.content_type)
            })
        };
        let creatives: Vec<CreativeRow> = creatives.iter().filter(takes).cloned().collect();
        let made_for = |placement: Option<PlacementKey>| -> Vec<CreativeRow> {
            let is_for = |creative: &&CreativeRow| {
                let own = creative.body.placement_id.as_ref().map(|id| self.catalog.placements().key_of(&id.0));
                own == placement.map(Some)
            };
            creatives.iter().filter(is_for).cloned().collect()
        };
        if slot.placement == PlacementKey::NONE {
            return creatives;
        }
        let exact = made_for(Some(slot.placement));
        match mode {
            PlacementMatchMode::None => creatives,
            PlacementMatchMode::Exact => exact,
            PlacementMatchMode::Any if exact.is_empty() => made_for(None),
            PlacementMatchMode::Any => exact,
        }
    }

    /// Returns true if propositions in the slot must have a creative.
    pub(super) fn needs_creative(&self, slot: &Slot) -> bool {
        slot.placement != PlacementKey::NONE || self.flow.creatives.require_creative
    }

    /// The variant this customer sees.
    pub(super) fn variant(&self, fitting: &[CreativeRow]) -> Option<CreativeRow> {
        let variants = fitting.iter().map(|creative| (creative.id.as_str(), creative.body.split));
        let index = variant::choose(&self.request.tenant, self.bucketing_id(), variants)?;
        Some(Arc::clone(&fitting[index]))
    }

    pub(super) fn is_excluded_creative(&self, creative: &CreativeRow) -> bool {
        self.request.exclude_creatives.contains(&creative.key)
    }
}
