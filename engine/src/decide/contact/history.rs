//! Determines what a profile's history bars, as bitsets over the snapshot.

use super::check::{Candidate, blocks, is_any_reached, lifts, recent_outcomes, shown_of};
use crate::decide::candidates::SlotContext;
use crate::decide::context::{DecisionContext, LazyBitset, Scratch, SlotScope};
use crate::decide::qualify::{FlowEvaluation, covers_slot};
use crate::expr::Spender;
use crate::keys::{CategoryKey, CreativeKey, OfferKey};
use crate::model::policy::OutcomeAction;
use crate::profile::command::Counted;
use crate::snapshot::bitset;
use crate::snapshot::logic::policies::{Counting, Limit, Policy, PolicyCheck, Tally};
use crate::snapshot::logic::predicate::Predicate;
use crate::snapshot::logic::rules::Scopes;
use crate::snapshot::offers::block::OfferBlock;

/// Returns true if no contact policy can block an offer in this slot.
pub(crate) fn is_idle(evaluation: &FlowEvaluation<'_>, slot_scope: SlotScope) -> bool {
    let concerns = |policy: &&Policy| covers_slot(&policy.scopes, slot_scope) || !policy.scopes.creatives.is_empty();
    evaluation.contact.blocked.is_blank() && !evaluation.contact.by_slot.iter().any(concerns)
}

/// Removes from `left` the offers that contact policies block in this slot, unless an override lifts the block.
pub(crate) fn remove_blocked(
    ctx: &DecisionContext<'_>,
    evaluation: &FlowEvaluation<'_>,
    slot: &SlotContext<'_, '_>,
    left: &mut [u64],
    scratch: &mut Scratch,
) {
    let contact = &evaluation.contact;
    let slot_scope = slot.slot_scope;
    let concerns = |policy: &&&Policy| covers_slot(&policy.scopes, slot_scope) || !policy.scopes.creatives.is_empty();
    if !contact.by_slot.iter().any(|policy| concerns(&policy)) {
        return clear(left, &contact.blocked, &contact.lifted);
    }

    let words = left.len();
    let copy = |of: &LazyBitset, scratch: &mut Scratch| {
        let mut copied = LazyBitset::new(scratch, words);
        if !of.is_blank() {
            copied.write().copy_from_slice(of.read());
        }
        copied
    };
    let mut blocked = copy(&contact.blocked, scratch);
    let mut lifted = copy(&contact.lifted, scratch);
    let mut set = LazyBitset::new(scratch, words);

    for policy in contact.by_slot.iter().filter(concerns) {
        bar_in_slot(ctx, evaluation, policy, slot, left, (&mut blocked, &mut lifted), &mut set);
    }

    clear(left, &blocked, &lifted);
    [blocked, lifted, set].into_iter().for_each(|bitset| scratch.give(bitset.into_buffer()));
}

/// Removes from `left` the offers that are in `blocked` but not in `lifted`.
fn clear(left: &mut [u64], blocked: &LazyBitset, lifted: &LazyBitset) {
    if lifted.is_blank() {
        // An unwritten bitset has no words to clear by.
        return bitset::and_not(left, blocked.read());
    }
    bitset::and_not_except(left, blocked.read(), lifted.read());
}

fn bar_in_slot(
    ctx: &DecisionContext<'_>,
    evaluation: &FlowEvaluation<'_>,
    policy: &Policy,
    slot: &SlotContext<'_, '_>,
    left: &[u64],
    (blocked, lifted): (&mut LazyBitset, &mut LazyBitset),
    set: &mut LazyBitset,
) {
    let scopes = &policy.scopes;
    let slot_scope = slot.slot_scope;
    if let PolicyCheck::Override(_) = &policy.check {
        if lifts(evaluation, policy) {
            if covers_slot(scopes, slot_scope) {
                lifted.write().fill(u64::MAX);
            }
            for (offer_index, _) in shown_here(ctx, scopes, slot, left) {
                bitset::set(lifted.write(), offer_index);
            }
        }
        return;
    }

    if covers_slot(scopes, slot_scope) {
        match limits_by_scope(&policy.check) {
            Some(limits) => {
                let reached = |counted| is_any_reached(ctx, limits, counted);
                if scopes.channels.contains(&slot_scope.channel) && reached(Counted::Channel(slot_scope.channel))
                    || scopes.placements.contains(&slot_scope.placement)
                        && reached(Counted::Placement(slot_scope.placement))
                {
                    blocked.write().fill(u64::MAX);
                }
            }
            None => {
                let everything = Scopes { global: true, ..Scopes::default() };
                bar_bound(ctx, evaluation, policy, &everything, true, blocked, set);
            }
        }
    }

    for (offer_index, creative) in shown_here(ctx, scopes, slot, left) {
        let candidate = Candidate { offer_index, offer: ctx.offer(offer_index), creative, slot_scope };
        if blocks(ctx, evaluation, policy, &candidate, &[]) {
            bitset::set(blocked.write(), offer_index);
        }
    }
}

/// Returns the candidates whose creative in this slot is named by `scopes`, each with that creative.
fn shown_here<'b>(
    ctx: &'b DecisionContext<'_>,
    scopes: &'b Scopes,
    slot: &'b SlotContext<'_, '_>,
    left: &'b [u64],
) -> impl Iterator<Item = (u32, CreativeKey)> + 'b {
    scopes.creatives.iter().filter_map(move |creative| {
        let (part, (position, _)) = ctx
            .snapshot
            .parts
            .iter()
            .filter_map(|part| Some((part, part.block.content(*creative)?)))
            .find(|(part, (position, _))| part.present.has(*position))?;
        let offer_index = part.first() + position;
        (bitset::has(left, offer_index) && slot.creative(offer_index) == *creative).then_some((offer_index, *creative))
    })
}

/// Returns the limits of a policy that counts impressions separately for each of its scopes.
fn limits_by_scope(check: &PolicyCheck) -> Option<&[Limit]> {
    let PolicyCheck::Impressions(Counting { limits, tally: Tally::ByScope, choices: _ }) = check else { return None };
    Some(limits)
}

/// Adds to `into` the offers that `policy` blocks in every slot.
pub(super) fn bar(
    ctx: &DecisionContext<'_>,
    evaluation: &FlowEvaluation<'_>,
    policy: &Policy,
    everywhere: bool,
    into: &mut LazyBitset,
    set: &mut LazyBitset,
) {
    let scopes = &policy.scopes;
    match limits_by_scope(&policy.check) {
        Some(limits) => bar_by_count(ctx, limits, scopes, everywhere, into),
        None => bar_bound(ctx, evaluation, policy, scopes, everywhere, into, set),
    }
}

/// Adds to `into` the offers in each scope that has reached a frequency limit. Each scope is counted separately.
fn bar_by_count(ctx: &DecisionContext<'_>, limits: &[Limit], scopes: &Scopes, everywhere: bool, into: &mut LazyBitset) {
    if everywhere && is_any_reached(ctx, limits, Counted::All) {
        return into.write().fill(u64::MAX);
    }

    for category in &scopes.categories {
        if is_any_reached(ctx, limits, Counted::Category(*category)) {
            or_members(ctx, into, |block| block.by_category.get(category));
        }
    }
    for sub_category in &scopes.sub_categories {
        let reached = limits
            .iter()
            .any(|limit| ctx.impressions_in_sub_category(*sub_category, limit.window.at(ctx.at)) >= limit.max_count);
        if reached {
            or_members(ctx, into, |block| block.by_sub_category.get(sub_category));
        }
    }

    if scopes.offers.is_empty() {
        return;
    }
    if limits.iter().any(|limit| limit.max_count == 0) {
        return set_offers(ctx, into, &scopes.offers);
    }

    for seen in ctx.seen() {
        let Some(offer_index) = seen.offer_index else { continue };
        if scopes.offers.binary_search(&seen.offer).is_ok() && is_any_reached(ctx, limits, Counted::Offer(seen.offer)) {
            bitset::set(into.write(), offer_index);
        }
    }
}

fn set_offers<'b>(ctx: &DecisionContext<'_>, into: &mut LazyBitset, offers: impl IntoIterator<Item = &'b OfferKey>) {
    for offer_index in offers.into_iter().filter_map(|offer| ctx.snapshot.offer_index(*offer)) {
        bitset::set(into.write(), offer_index);
    }
}

/// Adds to `into` the offers within `scopes` that a policy blocks, for policies that do not count by scope.
fn bar_bound(
    ctx: &DecisionContext<'_>,
    evaluation: &FlowEvaluation<'_>,
    policy: &Policy,
    scopes: &Scopes,
    everywhere: bool,
    into: &mut LazyBitset,
    set: &mut LazyBitset,
) {
    set.wipe();
    if gather(ctx, evaluation, policy, set) == Gathered::All {
        return bind(ctx, scopes, everywhere, into);
    }
    if set.is_blank() {
        return;
    }
    if !everywhere {
        let mut bound = LazyBitset::blank(set.read().len());
        bind(ctx, scopes, everywhere, &mut bound);
        bitset::and(set.write(), bound.write());
    }
    bitset::or(into.write(), set.read());
}

/// The extent of what a contact policy blocks: all offers in its scope, or only the collected offers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Gathered {
    /// The policy blocks every offer in its scope.
    All,
    /// The policy blocks the collected offers. The caller must still restrict the set to the policy's scope.
    Set,
}

impl Gathered {
    fn all_if(all: bool) -> Self {
        if all { Gathered::All } else { Gathered::Set }
    }
}

/// Adds to `set` the individual offers that `policy` blocks, or returns `Gathered::All` if it blocks all.
fn gather(
    ctx: &DecisionContext<'_>,
    evaluation: &FlowEvaluation<'_>,
    policy: &Policy,
    set: &mut LazyBitset,
) -> Gathered {
    match &policy.check {
        PolicyCheck::Impressions(Counting { limits, tally, choices: _ }) => match tally {
            // Each scope has its own answer.
            Tally::ByScope => return Gathered::Set,
            Tally::All => return Gathered::all_if(is_any_reached(ctx, limits, Counted::All)),
            Tally::Own if limits.iter().any(|limit| limit.max_count == 0) => return Gathered::All,
            Tally::Own => {
                for seen in ctx.seen() {
                    if let Some(offer_index) = seen.offer_index
                        && limits.iter().any(|limit| ctx.history.may_hold_of(seen, limit.max_count))
                        && is_any_reached(ctx, limits, Counted::Offer(seen.offer))
                    {
                        bitset::set(set.write(), offer_index);
                    }
                }
            }
        },
        PolicyCheck::Outcomes { outcomes, lookback_ms, action } => {
            for record in recent_outcomes(ctx, outcomes, *lookback_ms) {
                match (action, record.category) {
                    (OutcomeAction::SuppressAll, _) => return Gathered::All,
                    (OutcomeAction::SuppressOffer, _) => set_offers(ctx, set, [&record.offer]),
                    (OutcomeAction::SuppressCategory, Some(category)) => {
                        or_members(ctx, set, |block| block.by_category.get(&category));
                    }
                    (OutcomeAction::SuppressCategory, None) => {}
                }
            }
        }
        PolicyCheck::Segments(segments) => {
            return Gathered::all_if(segments.iter().any(|segment| evaluation.facts.may_be_in(*segment)));
        }
        PolicyCheck::Hours(hours) => return Gathered::all_if(!hours.are_open(&ctx.at.frame)),
        PolicyCheck::Predicate(Predicate::Request(check)) => {
            return Gathered::all_if(check.may_hold(&evaluation.facts));
        }
        PolicyCheck::Predicate(_) if evaluation.facts.meter.is_exceeded() => {}
        PolicyCheck::Predicate(predicate) => {
            for part in &ctx.snapshot.parts {
                for position in bitset::ones(&part.present.0) {
                    let offer_index = part.first() + position;
                    if evaluation.may_hold(ctx, Spender::Policy(policy.key), predicate, offer_index) {
                        bitset::set(set.write(), offer_index);
                    }
                }
            }
        }
        PolicyCheck::Mutual { offers, lookback_ms } => {
            let (first, second) = shown_of(ctx, *lookback_ms, |seen| offers.binary_search(&seen.offer).is_ok());
            if let Some(first) = first {
                set_offers(ctx, set, offers.iter().filter(|offer| second || **offer != first));
            }
        }
        PolicyCheck::Category { lookback_ms } => gather_categories(ctx, *lookback_ms, set),
        PolicyCheck::Override(_) => {}
    }
    Gathered::Set
}

/// Adds the offers of each recently shown category to `set`, except an offer that was its category's only one shown.
fn gather_categories(ctx: &DecisionContext<'_>, lookback_ms: i64, set: &mut LazyBitset) {
    let mut done: Vec<CategoryKey> = Vec::new();
    for seen in ctx.seen() {
        let Some(category) = ctx.category_of_seen(seen).filter(|category| !done.contains(category)) else { continue };
        done.push(category);
        let (first, second) = shown_of(ctx, lookback_ms, |seen| ctx.category_of_seen(seen) == Some(category));
        let Some(first) = first else { continue };
        let spared =
            ctx.snapshot.offer_index(first).filter(|offer_index| !second && !bitset::has(set.write(), *offer_index));
        or_members(ctx, set, |block| block.by_category.get(&category));
        if let Some(spared) = spared {
            bitset::clear(set.write(), spared);
        }
    }
}

/// Adds to `into` the offers that `scopes` cover in every slot.
pub(super) fn bind(ctx: &DecisionContext<'_>, scopes: &Scopes, everywhere: bool, into: &mut LazyBitset) {
    if everywhere {
        return into.write().fill(u64::MAX);
    }
    for category in &scopes.categories {
        or_members(ctx, into, |block| block.by_category.get(category));
    }
    for sub_category in &scopes.sub_categories {
        or_members(ctx, into, |block| block.by_sub_category.get(sub_category));
    }
    set_offers(ctx, into, &scopes.offers);
}

fn or_members<'b>(
    ctx: &'b DecisionContext<'_>,
    into: &mut LazyBitset,
    members: impl Fn(&'b OfferBlock) -> Option<&'b bitset::Members>,
) {
    for part in &ctx.snapshot.parts {
        if let Some(members) = members(&part.block) {
            members.or_into(&mut into.write()[part.range()]);
        }
    }
}
