//! Finds the places in which some activities can show an offer, whoever the customer is.

use crate::decide::request::SlotTarget;
use crate::decide::slots::routed_flow;
use crate::keys::{ActivityKey, OfferKey, PlacementKey};
use crate::model::flow::PlacementMatchMode;
use crate::profile::records::Dimensions;
use crate::snapshot::Snapshot;
use crate::snapshot::flows::Flow;
use crate::snapshot::offers::block::Content;
use crate::time::Timestamp;

/// Returns each creative and placement with which a request for some of `activities` can show `offer` at `now`.
///
/// Statuses, schedules, emergency exclusions, collections, the flows' inventories and content count. Rules, filters and
/// caps do not, because they depend on the customer. O(activities × (branches of a flow + creatives of the offer)).
pub fn places(snapshot: &Snapshot, activities: &[ActivityKey], offer: OfferKey, now: Timestamp) -> Vec<Dimensions> {
    let Some(offer_index) = snapshot.offer_index(offer) else { return Vec::new() };
    let (part, position) = snapshot.locate(offer_index);
    let block = &part.block;
    let shared = &*snapshot.shared;

    let is_open = block.hours[position as usize].are_open(now, &snapshot.calendar().frame(now));
    if !is_open || !part.live.has(position) || part.excluded.has(position) {
        return Vec::new();
    }

    // A request's first slot chooses the flow of all its slots, so the flow of any of the activities may decide.
    let is_mandatory = block.mandatory.iter().any(|(own, until)| *own == position && now < *until);
    let is_candidate_in = |mode: PlacementMatchMode| {
        let admits = |flow: &Flow| {
            flow.active && flow.mode == mode && (is_mandatory || block.inventories[flow.inventory].has(position))
        };
        let mut flows = activities.iter().map(|key| routed_flow(shared, Some(SlotTarget::Activity(*key)), None));
        flows.any(|flow| admits(flow) || flow.fork.as_ref().is_some_and(|fork| fork.has_way(&admits)))
    };
    let modes: Vec<_> = PlacementMatchMode::ALL.iter().copied().filter(|mode| is_candidate_in(*mode)).collect();

    let mut places = Vec::new();
    for activity in activities.iter().filter_map(|key| shared.activities.get(key)).filter(|activity| activity.active) {
        let Some(placement) = shared.placements.get(&activity.placement) else { continue };
        if !placement.active || !shared.channels.get(&placement.channel).is_some_and(|channel| channel.active) {
            continue;
        }

        let modes = if activity.fallback == Some(offer) {
            &[PlacementMatchMode::Any][..]
        } else if activity.collection.is_some_and(|collection| block.collections[collection].has(position)) {
            &modes[..]
        } else {
            continue;
        };

        let on_channel = block.contents.of(position).iter().filter(|content| content.channel == placement.channel);
        for content in on_channel {
            if modes.iter().any(|mode| fits(content, activity.placement, &placement.content_types, *mode)) {
                places.push(Dimensions {
                    offer,
                    category: block.categories[position as usize],
                    creative: content.key,
                    channel: content.channel,
                    placement: activity.placement,
                });
            }
        }
    }
    places
}

/// Returns true if a placement that accepts `types` can show content of its channel. An empty list accepts all types.
fn fits(content: &Content, placement: PlacementKey, types: &[Box<str>], mode: PlacementMatchMode) -> bool {
    let has_type = types.is_empty() || types.iter().any(|accepted| **accepted == *content.entity.body.content_type);
    let may_stand_in = match mode {
        PlacementMatchMode::Exact => false,
        PlacementMatchMode::Any => content.placement == PlacementKey::NONE,
        PlacementMatchMode::None => true,
    };
    content.placement == placement || has_type && may_stand_in
}
