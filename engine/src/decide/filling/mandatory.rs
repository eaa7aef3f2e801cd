//! Mandatory offers: prepended whatever the scores, past inventory, rules, opt-outs and bypassable policies.

use crate::decide::candidates::{Show, SlotContext};
use crate::decide::case::{Case, Chosen};
use crate::decide::contact::{self, Candidate};
use crate::decide::suppress;
use crate::keys::{CreativeKey, OfferKey};
use crate::profile::command::decision::RemovalReason;
use crate::snapshot::bitset;

/// Offers that are mandatory now, in the order they are prepended: by priority, business value and id.
pub(crate) fn now_mandatory(case: &Case<'_>) -> Vec<u32> {
    let mut found = Vec::new();
    for part in &case.snapshot.parts {
        let segment = &part.segment;
        let current = segment.mandatory.iter().filter(|(position, until)| {
            case.at.now < *until && part.present.has(*position) && segment.general.has(*position)
        });
        found.extend(current.map(|(position, _)| part.first() + position));
    }
    found.sort_by_key(|global| {
        let (part, position) = case.locate(*global);
        (part.segment.standings[position as usize], &part.segment.offers[position as usize].id)
    });
    found
}

/// Checks that the offer at `global` may be prepended here after these choices, and picks its creative. `available` are the
/// positions that status, schedule and emergency exclusion leave.
pub(crate) fn admit(
    context: &SlotContext<'_, '_>,
    available: &[u64],
    global: u32,
    chosen: &[Chosen],
) -> Result<CreativeKey, RemovalReason> {
    let (case, evaluation) = (context.case, context.evaluation);
    if !bitset::has(available, global) {
        return Err(unavailable(case, global));
    }
    if !context.admits(global) {
        return Err(RemovalReason::Inventory);
    }
    if context.needs_content() && !context.has_content(global) {
        return Err(RemovalReason::Creative);
    }
    let creative = match context.show_by(global, false) {
        Show::Creative(content) => content.key,
        Show::Nothing => CreativeKey::NONE,
        Show::LostToRule | Show::LostToRequest => return Err(RemovalReason::Excluded),
    };
    let offer = case.offer(global);
    if case.request.exclude_offers.contains(&offer) {
        return Err(RemovalReason::Excluded);
    }
    if let Some(reason) = suppress::cap_reached(case, global, context.slot_scope, chosen) {
        return Err(reason);
    }
    if is_past_limit(case, offer, chosen) {
        return Err(RemovalReason::MandatoryPerDay);
    }
    let candidate = Candidate { global, offer, creative, slot_scope: context.slot_scope };
    match contact::blocker(case, evaluation, &candidate, chosen, true) {
        Some(policy) => Err(RemovalReason::Policy(policy)),
        None => Ok(creative),
    }
}

/// Returns the reason why an offer is not available at all.
pub(crate) fn unavailable(case: &Case<'_>, global: u32) -> RemovalReason {
    let (part, position) = case.locate(global);
    if !part.live.has(position) {
        RemovalReason::Status
    } else if !part.segment.hours[position as usize].are_open(case.at.now, case.tenant_frame) {
        RemovalReason::Schedule
    } else {
        RemovalReason::EmergencyExcluded
    }
}

/// Returns true if the offer would be one distinct mandatory offer too many today.
fn is_past_limit(case: &Case<'_>, offer: OfferKey, chosen: &[Chosen]) -> bool {
    let mut today = case.profile.map_or(&[][..], |profile| profile.mandatory_today(case.at.now)).to_vec();
    today.extend(chosen.iter().filter(|other| other.mandatory).map(|other| other.offer));
    today.sort_unstable();
    today.dedup();
    !today.contains(&offer) && today.len() >= case.shared.mandatory_per_day as usize
}
