//! Finds and collects the reason why each offer is missing from a response.

use std::collections::BTreeMap;

use crate::decide::candidates::{Show, SlotContext};
use crate::decide::contact::{self, Candidate};
use crate::decide::context::DecisionContext;
use crate::decide::qualify::covers_slot;
use crate::decide::{screen, suppress};
use crate::keys::{CreativeKey, OfferKey, RuleKey};
use crate::profile::command::decision::{PacedScore, RemovalReason, Removed, depth, furthest};
use crate::snapshot::bitset;
use crate::snapshot::logic::rules::{Effect, Rule};

/// The work budget steps charged for finding one offer's reason, in addition to one step per wide rule.
const REASON_STEPS: u64 = 10;

/// The removal reason of each offer that is not in the response, from the first slot in which the offer got furthest.
#[derive(Debug)]
pub(crate) struct Reasons {
    by_position: Vec<Option<RemovalReason>>,
    /// Reasons found while filling slots. They are merged in after the reasons from earlier stages.
    notes: Vec<(u32, RemovalReason)>,
    /// For each offer, the pacing figures from the first slot that pacing kept it out of.
    paced: BTreeMap<u32, PacedScore>,
}

impl Reasons {
    pub(crate) fn new(positions: usize) -> Self {
        Reasons { by_position: vec![None; positions], notes: Vec::new(), paced: BTreeMap::new() }
    }

    /// Records a removal reason, unless the offer already has one from the same or a later stage.
    pub(crate) fn keep(&mut self, offer_index: u32, reason: RemovalReason) {
        let kept = &mut self.by_position[offer_index as usize];
        if kept.is_none_or(|kept| depth(&reason) > depth(&kept)) {
            *kept = Some(reason);
        }
    }

    /// Records a removal reason that was found while filling slots.
    pub(crate) fn note(&mut self, offer_index: u32, reason: RemovalReason) {
        self.notes.push((offer_index, reason));
    }

    /// Notes that pacing kept an offer out of a slot.
    pub(crate) fn note_paced(&mut self, offer_index: u32, score: PacedScore) {
        self.paced.entry(offer_index).or_insert(score);
        self.note(offer_index, RemovalReason::Paced(score.cap));
    }

    /// Returns up to `limit` offers that are not `answered`, with their reasons, ordered by key.
    pub(crate) fn removed(
        mut self,
        ctx: &DecisionContext<'_>,
        answered: impl Fn(OfferKey) -> bool,
        limit: usize,
    ) -> Vec<Removed> {
        for (offer_index, reason) in std::mem::take(&mut self.notes) {
            self.keep(offer_index, reason);
        }
        let mut removed: Vec<(OfferKey, RemovalReason)> = self
            .by_position
            .iter()
            .enumerate()
            .filter_map(|(offer_index, reason)| {
                // Positions are padded to whole words: only those with a reason hold an offer.
                let reason = (*reason)?;
                Some((ctx.offer(offer_index as u32), reason))
            })
            .filter(|(offer, _)| !answered(*offer))
            .collect();
        // If the limit cuts the list, prefer the offers that got furthest.
        furthest(&mut removed, limit, |(offer, reason)| (*offer, reason));
        // The numbers of pacing come last. They would make each of thousands of entries several times as large.
        let numbers = |offer| self.paced.get(&ctx.snapshot.offer_index(offer)?).copied();
        let described = removed.into_iter().map(|(offer, reason)| {
            let pacing = if matches!(reason, RemovalReason::Paced(_)) { numbers(offer) } else { None };
            Removed { offer, reason, pacing }
        });
        described.collect()
    }
}

/// Records the removal reason of every general offer that does not compete in a slot. `left` holds the competitors.
pub(crate) fn explain_slot(
    slot: &SlotContext<'_, '_>,
    available: &[u64],
    mandatory: &[u32],
    left: &[u64],
    reasons: &mut Reasons,
) {
    for part in &slot.ctx.snapshot.parts {
        for position in bitset::ones(&part.present.0) {
            let offer_index = part.first() + position;
            let competes = bitset::has(left, offer_index);
            if part.block.general.has(position) && !competes && !mandatory.contains(&offer_index) {
                reasons.keep(offer_index, reason(slot, available, offer_index));
            }
        }
    }
}

/// Returns the reason from the first stage that removes an offer, or `ZeroFactor` if no stage does.
pub(crate) fn reason(slot: &SlotContext<'_, '_>, available: &[u64], offer_index: u32) -> RemovalReason {
    let ctx = slot.ctx;
    let evaluation = slot.evaluation;
    let slot_scope = slot.slot_scope;
    if !evaluation.facts.meter.spend(REASON_STEPS + ctx.shared.wide_rules.len() as u64)
        || !bitset::has(available, offer_index)
    {
        return unavailable(ctx, offer_index);
    }

    let (part, position) = ctx.locate(offer_index);
    if !part.block.inventories[evaluation.flow.inventory].has(position) || !slot.admits(offer_index) {
        return RemovalReason::Inventory;
    }
    if slot.needs_content() && !slot.has_content(offer_index) {
        return RemovalReason::Creative;
    }

    if let Some(rule) = failing_rule(slot, offer_index) {
        return RemovalReason::Rule(rule);
    }
    if evaluation.flow.rules.is_some() && !evaluation.is_eligible(ctx, offer_index, |_| true) {
        return RemovalReason::Eligibility;
    }
    if let Some(reason) = screen::failing(ctx, evaluation, offer_index) {
        return reason;
    }

    if suppress::is_opted_out(ctx, offer_index, slot_scope) {
        return RemovalReason::OptOut;
    }
    let creative = match slot.show(offer_index) {
        Show::Creative(content) => content.key,
        Show::Nothing => CreativeKey::NONE,
        Show::LostToRule | Show::LostToRequest => return RemovalReason::Excluded,
    };
    if ctx.request.exclude_offers.contains(&ctx.offer(offer_index)) {
        return RemovalReason::Excluded;
    }

    if let Some(reason) = suppress::cap_reached(ctx, offer_index, slot_scope, &[]) {
        return reason;
    }
    let candidate = Candidate { offer_index, offer: ctx.offer(offer_index), creative, slot_scope };
    contact::blocker(ctx, evaluation, &candidate, &[], false).map_or(RemovalReason::ZeroFactor, RemovalReason::Policy)
}

/// Returns the reason why an offer is not available at all.
pub(crate) fn unavailable(ctx: &DecisionContext<'_>, offer_index: u32) -> RemovalReason {
    let (part, position) = ctx.locate(offer_index);
    if !part.live.has(position) {
        RemovalReason::Status
    } else if !part.block.hours[position as usize].are_open(ctx.at.now, ctx.tenant_frame) {
        RemovalReason::Schedule
    } else {
        RemovalReason::EmergencyExcluded
    }
}

/// Returns the first hard rule, by priority and then first key, that removes the offer or its last creative.
fn failing_rule(slot: &SlotContext<'_, '_>, offer_index: u32) -> Option<RuleKey> {
    let ctx = slot.ctx;
    let evaluation = slot.evaluation;
    let (part, position) = ctx.locate(offer_index);
    let block = &part.block;
    let wide = ctx.shared.wide_rules.iter().filter(|(_, scopes)| {
        evaluation.binds(ctx, scopes, offer_index, slot.slot_scope) || covers_slot(scopes, slot.slot_scope)
    });
    let is_failing = |rule: &&Rule| {
        rule.effect == Effect::Hard && evaluation.selects(ctx, rule.key) && !evaluation.passes(ctx, rule, offer_index)
    };

    // An offer's own rules are in order, so those after the first that fails need no answer.
    let own = block.own_rules(position).find(is_failing);
    let wide = wide.map(|(rule, _)| rule).filter(is_failing).min_by_key(|rule| rule.order());

    // Creatives fall in rule order until none is left that fits.
    let mut of_contents: Vec<&Rule> =
        block.contents.range(position).flat_map(|place| block.creative_rules(place)).filter(is_failing).collect();
    of_contents.sort_by_key(|rule| rule.order());
    of_contents.dedup_by_key(|rule| rule.key);
    let emptying = (1..=of_contents.len()).find_map(|count| {
        let fallen = &of_contents[..count];
        slot.is_emptied_by(offer_index, fallen).then(|| of_contents[count - 1])
    });

    [own, wide, emptying].into_iter().flatten().min_by_key(|rule| rule.order()).map(|rule| rule.key)
}
