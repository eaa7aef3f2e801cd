//! The slots of a request: which flow decides, where each proposition would go, what may compete for it.

use smallvec::SmallVec;

use crate::decide::context::{DecisionContext, SlotScope};
use crate::decide::request::{Request, SlotTarget};
use crate::keys::{ActivityKey, ChannelKey, OfferKey, PlacementKey};
use crate::snapshot::bitset;
use crate::snapshot::flows::Flow;
use crate::snapshot::shared::Shared;

/// The maximum number of propositions for a request that has neither slots nor a limit.
const DEFAULT_LIMIT: u32 = 5;

/// A slot to fill. A request without slots gets a single unnumbered slot.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OpenSlot {
    pub(crate) number: Option<u16>,
    pub(crate) activity: Option<ActivityKey>,
    pub(crate) slot_scope: SlotScope,
    pub(crate) limit: usize,
    /// True if the slot's flow, activity, placement and channel are all active.
    pub(crate) active: bool,
    pub(crate) atomic: bool,
    pub(crate) candidate_set: CandidateSet,
    pub(crate) fallback: Option<OfferKey>,
}

/// The set of offers that may compete for a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CandidateSet {
    /// Every offer competes.
    All,
    /// Only the offers of the collection with this index compete.
    Collection(usize),
    /// No offer competes, because the slot's collection no longer exists.
    None,
}

impl CandidateSet {
    /// Fills the empty buffer `into` with the offers in the bitset `of` that belong to this set.
    pub(crate) fn copy_admitted(self, ctx: &DecisionContext<'_>, of: &[u64], into: &mut Vec<u64>) {
        match self {
            CandidateSet::All => into.extend_from_slice(of),
            CandidateSet::Collection(collection) => {
                for part in &ctx.snapshot.parts {
                    bitset::extend_both(into, &of[part.range()], &part.block.collections[collection].0);
                }
            }
            CandidateSet::None => into.resize(of.len(), 0),
        }
    }

    /// Adds to the bitset `into` the offers in `of` that belong to this set.
    pub(crate) fn or_admitted(self, ctx: &DecisionContext<'_>, of: &[u64], into: &mut [u64]) {
        match self {
            CandidateSet::All => bitset::or(into, of),
            CandidateSet::Collection(collection) => {
                for part in &ctx.snapshot.parts {
                    let collected = &part.block.collections[collection].0;
                    bitset::or_both(&mut into[part.range()], &of[part.range()], collected);
                }
            }
            CandidateSet::None => {}
        }
    }
}

/// Returns the flow for a request. In order of precedence: the request's flow, the first slot's activity's flow,
/// the route for that slot's channel and placement, the route for its channel, the tenant's default, the base flow.
/// Returns `None` if the request names a flow that does not exist.
pub(crate) fn choose_flow<'a>(shared: &'a Shared, request: &Request) -> Option<&'a Flow> {
    if let Some(key) = request.flow {
        return shared.flow_numbers.get(&key).map(|number| &shared.flows[*number]);
    }

    Some(routed_flow(shared, request.slots.first().map(|slot| slot.target), request.channel))
}

/// Returns the flow for a request that names none, given its first slot and its channel.
#[inline]
pub(crate) fn routed_flow(shared: &Shared, first: Option<SlotTarget>, channel: Option<ChannelKey>) -> &Flow {
    let (own, channel, placement) = match first {
        None => (None, channel, None),
        Some(SlotTarget::Placement(placement)) => {
            (None, shared.placements.get(&placement).map(|placement| placement.channel), Some(placement))
        }
        Some(SlotTarget::Activity(activity)) => match shared.activities.get(&activity) {
            None => (None, None, None),
            Some(activity) => {
                let channel = shared.placements.get(&activity.placement).map(|placement| placement.channel);
                (activity.flow, channel, Some(activity.placement))
            }
        },
    };

    let route = |placement: Option<PlacementKey>| {
        let channel = channel?;
        shared.routes.iter().find(|route| route.channel == channel && route.placement == placement)?.flow
    };
    let number = own
        .or_else(|| route(Some(placement?)))
        .or_else(|| route(None))
        .or(shared.default_flow)
        .unwrap_or(shared.base_flow);
    &shared.flows[number]
}

/// Resolves the request's slots under `flow`.
pub(crate) fn open(ctx: &DecisionContext<'_>, flow: &Flow, flow_active: bool) -> SmallVec<OpenSlot, 2> {
    let request = ctx.request;
    if request.slots.is_empty() {
        let channel = request.channel.unwrap_or(ChannelKey::NONE);
        return SmallVec::inline([OpenSlot {
            number: None,
            activity: None,
            slot_scope: SlotScope { channel, placement: PlacementKey::NONE },
            limit: request.limit.unwrap_or(DEFAULT_LIMIT).min(flow.max_candidates) as usize,
            active: flow_active && is_channel_open(ctx, channel),
            atomic: false,
            candidate_set: CandidateSet::All,
            fallback: None,
        }]);
    }
    let slots = request.slots.iter().zip(0..);
    slots
        .map(|(slot, number)| {
            let lane = lane(ctx, slot.target, slot.limit as usize, number);
            OpenSlot { active: lane.active && flow_active, ..lane }
        })
        .collect()
}

fn lane(ctx: &DecisionContext<'_>, target: SlotTarget, limit: usize, number: u16) -> OpenSlot {
    let shared = ctx.shared;
    let (key, activity, placement) = match target {
        SlotTarget::Placement(placement) => (None, None, Some(placement)),
        SlotTarget::Activity(key) => {
            let activity = shared.activities.get(&key);
            (Some(key), activity, activity.map(|activity| activity.placement))
        }
    };

    let placed = placement.and_then(|placement| shared.placements.get(&placement));
    let channel = placed.map_or(ChannelKey::NONE, |placement| placement.channel);
    let collection = activity.map(|activity| activity.collection);

    OpenSlot {
        number: Some(number),
        activity: key,
        slot_scope: SlotScope { channel, placement: placement.unwrap_or(PlacementKey::NONE) },
        limit,
        active: placed.is_some_and(|placement| placement.active)
            && is_channel_open(ctx, channel)
            && (key.is_none() || activity.is_some_and(|activity| activity.active)),
        atomic: shared.channels.get(&channel).is_some_and(|channel| channel.atomic),
        candidate_set: match (key, collection) {
            (None, _) => CandidateSet::All,
            (Some(_), Some(Some(collection))) => CandidateSet::Collection(collection),
            (Some(_), Some(None) | None) => CandidateSet::None,
        },
        fallback: activity.and_then(|activity| activity.fallback),
    }
}

fn is_channel_open(ctx: &DecisionContext<'_>, channel: ChannelKey) -> bool {
    channel == ChannelKey::NONE || ctx.shared.channels.get(&channel).is_some_and(|channel| channel.active)
}
