//! Mandatory offers: placed first regardless of scores, inventory, rules, opt-outs and bypassable policies.

use crate::decide::candidates::{Show, SlotContext};
use crate::decide::contact::{self, Candidate};
use crate::decide::context::{Chosen, DecisionContext};
use crate::decide::{explain, suppress};
use crate::keys::{CreativeKey, OfferKey};
use crate::profile::command::decision::RemovalReason;
use crate::snapshot::bitset;

/// Returns the offers that are currently mandatory, ordered by priority, business value and id.
pub(crate) fn now_mandatory(ctx: &DecisionContext<'_>) -> Vec<u32> {
    let mut found = Vec::new();
    for part in &ctx.snapshot.parts {
        let block = &part.block;
        let current = block.mandatory.iter().filter(|(position, until)| {
            ctx.at.now < *until && part.present.has(*position) && block.general.has(*position)
        });
        found.extend(current.map(|(position, _)| part.first() + position));
    }
    found.sort_by_key(|offer_index| {
        let (part, position) = ctx.locate(*offer_index);
        (part.block.standings[position as usize], &part.block.offers[position as usize].id)
    });
    found
}

/// Returns the creative for a mandatory offer in this slot, or the reason why the offer cannot follow `chosen`.
/// `available` holds the offers that pass the status, schedule and emergency exclusion checks.
pub(crate) fn admit(
    slot: &SlotContext<'_, '_>,
    available: &[u64],
    offer_index: u32,
    chosen: &[Chosen],
) -> Result<CreativeKey, RemovalReason> {
    let ctx = slot.ctx;
    let evaluation = slot.evaluation;
    if !bitset::has(available, offer_index) {
        return Err(explain::unavailable(ctx, offer_index));
    }
    if !slot.admits(offer_index) {
        return Err(RemovalReason::Inventory);
    }
    if slot.needs_content() && !slot.has_content(offer_index) {
        return Err(RemovalReason::Creative);
    }

    let creative = match slot.show_by(offer_index, false) {
        Show::Creative(content) => content.key,
        Show::Nothing => CreativeKey::NONE,
        Show::LostToRule | Show::LostToRequest => return Err(RemovalReason::Excluded),
    };

    let offer = ctx.offer(offer_index);
    if ctx.request.exclude_offers.contains(&offer) {
        return Err(RemovalReason::Excluded);
    }
    if let Some(reason) = suppress::cap_reached(ctx, offer_index, slot.slot_scope, chosen) {
        return Err(reason);
    }
    if is_past_limit(ctx, offer, chosen) {
        return Err(RemovalReason::MandatoryPerDay);
    }

    let candidate = Candidate { offer_index, offer, creative, slot_scope: slot.slot_scope };
    match contact::blocker(ctx, evaluation, &candidate, chosen, true) {
        Some(policy) => Err(RemovalReason::Policy(policy)),
        None => Ok(creative),
    }
}

/// Returns true if the offer would exceed the customer's daily limit of distinct mandatory offers.
fn is_past_limit(ctx: &DecisionContext<'_>, offer: OfferKey, chosen: &[Chosen]) -> bool {
    let mut today = ctx.profile.map_or(&[][..], |profile| profile.mandatory_today(ctx.at.now)).to_vec();
    today.extend(chosen.iter().filter(|other| other.mandatory).map(|other| other.offer));
    today.sort_unstable();
    today.dedup();
    !today.contains(&offer) && today.len() >= ctx.shared.mandatory_per_day as usize
}
