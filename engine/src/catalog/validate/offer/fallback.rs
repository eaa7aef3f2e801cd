//! Keeps each fallback offer able to fill the slots that name it: no write may remove the creatives that they need.

use std::collections::{BTreeMap, BTreeSet};

use crate::catalog::kinds::EntityKind;
use crate::catalog::tables::index::EntityRef;
use crate::catalog::tenant::TenantCatalog;
use crate::keys::{CreativeKey, OfferKey, PlacementKey};
use crate::model::activity::Activity;
use crate::model::creative::Creative;
use crate::model::placement::Placement;
use crate::model::{Ref, Status};

/// The place of a creative: one placement, or any placement of a channel.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Target<'a> {
    Placement(PlacementKey),
    Channel(&'a Ref),
}

impl<'a> Target<'a> {
    /// Returns the place of a creative, or `None` if the creative is shown nowhere.
    fn of(tenant: &TenantCatalog, creative: &'a Creative) -> Option<Self> {
        match &creative.placement_id {
            _ if creative.status != Status::Active => None,
            Some(own) => tenant.placements.key_of(&own.0).map(Target::Placement),
            None => Some(Target::Channel(&creative.channel_id)),
        }
    }
}

/// The content types of a set of active creatives, indexed by the placement or channel that they target.
pub(crate) struct Supply<'a>(BTreeMap<Target<'a>, BTreeSet<&'a str>>);

impl<'a> Supply<'a> {
    fn of(tenant: &TenantCatalog, creatives: impl IntoIterator<Item = &'a Creative>) -> Self {
        let mut types: BTreeMap<_, BTreeSet<&str>> = BTreeMap::new();
        for creative in creatives {
            if let Some(target) = Target::of(tenant, creative) {
                types.entry(target).or_default().insert(&creative.content_type);
            }
        }
        Supply(types)
    }

    /// Indexes the content types of an offer's active creatives. O(creatives).
    pub(crate) fn of_offer(tenant: &'a TenantCatalog, offer: OfferKey) -> Self {
        Supply::of(tenant, tenant.creatives_of(offer).map(|row| &row.body))
    }

    /// Returns true if one of the creatives fits the placement. O(content types of the placement).
    pub(crate) fn serves(&self, key: PlacementKey, body: &'a Placement) -> bool {
        let wanted = &body.content_types;
        [Target::Placement(key), Target::Channel(&body.channel_id)]
            .iter()
            .filter_map(|target| self.0.get(target))
            .any(|types| wanted.is_empty() || wanted.iter().any(|one| types.contains(one.as_str())))
    }
}

/// Returns true if the offer has an active creative for the placement. O(creatives + content types).
pub(crate) fn is_served(tenant: &TenantCatalog, offer: OfferKey, placement: PlacementKey) -> bool {
    tenant.placements.get(placement).is_some_and(|row| Supply::of_offer(tenant, offer).serves(placement, &row.body))
}

/// Returns the activities that name an offer as their fallback.
pub(crate) fn activities_of(tenant: &TenantCatalog, offer: OfferKey) -> impl Iterator<Item = (&str, &Activity)> {
    tenant
        .index
        .users_of_kind(EntityRef::new(EntityKind::Offer, offer), EntityKind::Activity)
        .filter_map(|user| tenant.activities.get(user.key()))
        .map(|row| (row.id.as_str(), &row.body))
}

/// Returns the first activity that loses its fallback creative if the creative changes to `after` (`None`: deleted).
/// O(activities + content types of their placements + creatives of the offer).
pub(crate) fn activity_unserved<'a>(
    tenant: &'a TenantCatalog,
    key: CreativeKey,
    before: &Creative,
    after: Option<&Creative>,
) -> Option<&'a str> {
    let offer = tenant.offers.key_of(&before.offer_id.0)?;
    let after = after.filter(|creative| creative.offer_id == before.offer_id);
    let old = Supply::of(tenant, [before]);
    let new = Supply::of(tenant, after);
    let others = || tenant.creatives_of(offer).filter(|row| row.key != key).map(|row| &row.body);

    let mut rest = None;
    let mut seen = BTreeSet::new();
    activities_of(tenant, offer).find_map(|(id, activity)| {
        let placement = tenant.placements.by_id(&activity.placement_id.0).filter(|row| seen.insert(row.key))?;
        let place = placement.key;
        let body = &placement.body;
        // Only what was served by this creative can be lost with it.
        let lost = old.serves(place, body)
            && !new.serves(place, body)
            && !rest.get_or_insert_with(|| Supply::of(tenant, others())).serves(place, body);
        lost.then_some(id)
    })
}
