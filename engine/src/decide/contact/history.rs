//! Determines what a profile's history bars, as bitsets over the snapshot.

use super::{Candidate, blocks, is_any_reached, lifts, recent_outcomes, shown_of};
use crate::catalog::CapOrigin;
use crate::decide::candidates::SlotContext;
use crate::decide::case::{Case, LazyBitset, Scratch, SlotScope};
use crate::decide::qualify::{FlowEvaluation, covers_slot};
use crate::decide::suppress;
use crate::expr::Spender;
use crate::keys::{CategoryKey, CreativeKey, OfferKey};
use crate::model::policy::OutcomeAction;
use crate::profile::command::Counted;
use crate::snapshot::bitset;
use crate::snapshot::logic::policies::{Counting, Limit, Policy, Restraint, Tally};
use crate::snapshot::logic::rules::{Question, Scopes};
use crate::snapshot::offers::segment::Segment;

/// Returns true if no policy bars anything in a slot.
pub(crate) fn is_idle(evaluation: &FlowEvaluation<'_>, slot_scope: SlotScope) -> bool {
    let concerns = |policy: &&Policy| covers_slot(&policy.scopes, slot_scope) || !policy.scopes.creatives.is_empty();
    evaluation.contact.blocked.is_blank() && !evaluation.contact.by_slot.iter().any(concerns)
}

/// `left &= !(blocked here & !lifted here)`.
pub(crate) fn restrain(
    case: &Case<'_>,
    evaluation: &FlowEvaluation<'_>,
    context: &SlotContext<'_, '_>,
    left: &mut [u64],
    scratch: &mut Scratch,
) {
    let contact = &evaluation.contact;
    let slot_scope = context.slot_scope;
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
    let (mut blocked, mut lifted) = (copy(&contact.blocked, scratch), copy(&contact.lifted, scratch));
    let mut set = LazyBitset::new(scratch, words);
    for policy in contact.by_slot.iter().filter(concerns) {
        bar_in_slot(case, evaluation, policy, context, left, (&mut blocked, &mut lifted), &mut set);
    }
    clear(left, &blocked, &lifted);
    [blocked, lifted, set].into_iter().for_each(|bitset| scratch.give(bitset.into_buffer()));
}

/// `left &= !(blocked & !lifted)`.
fn clear(left: &mut [u64], blocked: &LazyBitset, lifted: &LazyBitset) {
    if lifted.is_blank() {
        // An unwritten bitset has no words to clear by.
        return bitset::and_not(left, blocked.read());
    }
    bitset::and_not_except(left, blocked.read(), lifted.read());
}

fn bar_in_slot(
    case: &Case<'_>,
    evaluation: &FlowEvaluation<'_>,
    policy: &Policy,
    context: &SlotContext<'_, '_>,
    left: &[u64],
    (blocked, lifted): (&mut LazyBitset, &mut LazyBitset),
    set: &mut LazyBitset,
) {
    let scopes = &policy.scopes;
    let slot_scope = context.slot_scope;
    if let Restraint::Override(_) = &policy.restraint {
        if lifts(evaluation, policy) {
            if covers_slot(scopes, slot_scope) {
                lifted.write().fill(u64::MAX);
            }
            for (global, _) in shown_here(case, scopes, context, left) {
                bitset::set(lifted.write(), global);
            }
        }
        return;
    }
    if covers_slot(scopes, slot_scope) {
        match limits_by_scope(&policy.restraint) {
            Some(limits) => {
                let reached = |counted| is_any_reached(case, limits, counted);
                if scopes.channels.contains(&slot_scope.channel) && reached(Counted::Channel(slot_scope.channel))
                    || scopes.placements.contains(&slot_scope.placement)
                        && reached(Counted::Placement(slot_scope.placement))
                {
                    blocked.write().fill(u64::MAX);
                }
            }
            None => {
                let everything = Scopes { global: true, ..Scopes::default() };
                bar_bound(case, evaluation, policy, &everything, true, blocked, set);
            }
        }
    }
    for (global, creative) in shown_here(case, scopes, context, left) {
        let candidate = Candidate { global, offer: case.offer(global), creative, slot_scope };
        if blocks(case, evaluation, policy, &candidate, &[]) {
            bitset::set(blocked.write(), global);
        }
    }
}

/// The candidates whose creative here is one that the scopes name.
fn shown_here<'b>(
    case: &'b Case<'_>,
    scopes: &'b Scopes,
    context: &'b SlotContext<'_, '_>,
    left: &'b [u64],
) -> impl Iterator<Item = (u32, CreativeKey)> + 'b {
    scopes.creatives.iter().filter_map(move |creative| {
        let (part, (position, _)) = case
            .snapshot
            .parts
            .iter()
            .filter_map(|part| Some((part, part.segment.content(*creative)?)))
            .find(|(part, (position, _))| part.present.has(*position))?;
        let global = part.first() + position;
        (bitset::has(left, global) && context.creative(global) == *creative).then_some((global, *creative))
    })
}

/// The limits of a policy that counts, for each of its scopes, that scope's own kind of thing.
fn limits_by_scope(restraint: &Restraint) -> Option<&[Limit]> {
    let Restraint::Impressions(Counting { limits, tally: Tally::ByScope, choices: _ }) = restraint else { return None };
    Some(limits)
}

/// Adds what `policy` bars by the scopes that no slot changes.
pub(super) fn bar(
    case: &Case<'_>,
    evaluation: &FlowEvaluation<'_>,
    policy: &Policy,
    everywhere: bool,
    into: &mut LazyBitset,
    set: &mut LazyBitset,
) {
    let scopes = &policy.scopes;
    match limits_by_scope(&policy.restraint) {
        Some(limits) => bar_by_count(case, limits, scopes, everywhere, into),
        None => bar_bound(case, evaluation, policy, scopes, everywhere, into, set),
    }
}

/// Frequency: each scope counts its own kind of thing.
fn bar_by_count(case: &Case<'_>, limits: &[Limit], scopes: &Scopes, everywhere: bool, into: &mut LazyBitset) {
    if everywhere && is_any_reached(case, limits, Counted::All) {
        return into.write().fill(u64::MAX);
    }
    for category in &scopes.categories {
        if is_any_reached(case, limits, Counted::Category(*category)) {
            or_members(case, into, |segment| segment.by_category.get(category));
        }
    }
    for sub_category in &scopes.sub_categories {
        let reached = limits
            .iter()
            .any(|limit| case.impressions_in_sub_category(*sub_category, limit.stretch.at(case.at)) >= limit.most);
        if reached {
            or_members(case, into, |segment| segment.by_sub_category.get(sub_category));
        }
    }
    if scopes.offers.is_empty() {
        return;
    }
    if limits.iter().any(|limit| limit.most == 0) {
        return set_offers(case, into, &scopes.offers);
    }
    for seen in &case.history.seen {
        let Some(global) = seen.global else { continue };
        if scopes.offers.binary_search(&seen.offer).is_ok() && is_any_reached(case, limits, Counted::Offer(seen.offer))
        {
            bitset::set(into.write(), global);
        }
    }
}

fn set_offers<'b>(case: &Case<'_>, into: &mut LazyBitset, offers: impl IntoIterator<Item = &'b OfferKey>) {
    for global in offers.into_iter().filter_map(|offer| case.snapshot.global(*offer)) {
        bitset::set(into.write(), global);
    }
}

/// All other restraints: what they bar, as far as it is bound.
fn bar_bound(
    case: &Case<'_>,
    evaluation: &FlowEvaluation<'_>,
    policy: &Policy,
    scopes: &Scopes,
    everywhere: bool,
    into: &mut LazyBitset,
    set: &mut LazyBitset,
) {
    set.wipe();
    if gather(case, evaluation, policy, set) == Gathered::All {
        return bind(case, scopes, everywhere, into);
    }
    if set.is_blank() {
        return;
    }
    if !everywhere {
        let mut bound = LazyBitset::blank(set.read().len());
        bind(case, scopes, everywhere, &mut bound);
        bitset::and(set.write(), bound.write());
    }
    bitset::or(into.write(), set.read());
}

/// The offers that a restraint bars.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Gathered {
    /// Everything that the restraint applies to.
    All,
    /// The offers added to the set, whether or not the restraint applies to them.
    Set,
}

impl Gathered {
    fn all_if(all: bool) -> Self {
        if all { Gathered::All } else { Gathered::Set }
    }
}

/// Adds the offers that `restraint` bars one by one, unless it bars all.
fn gather(case: &Case<'_>, evaluation: &FlowEvaluation<'_>, policy: &Policy, set: &mut LazyBitset) -> Gathered {
    let restraint = &policy.restraint;
    match restraint {
        Restraint::Impressions(Counting { limits, tally, choices: _ }) => match tally {
            // Each scope has its own answer.
            Tally::ByScope => return Gathered::Set,
            Tally::All => return Gathered::all_if(is_any_reached(case, limits, Counted::All)),
            Tally::Own if limits.iter().any(|limit| limit.most == 0) => return Gathered::All,
            Tally::Own => {
                for seen in &case.history.seen {
                    if let Some(global) = seen.global
                        && limits.iter().any(|limit| case.history.may_hold_of(seen, limit.most))
                        && is_any_reached(case, limits, Counted::Offer(seen.offer))
                    {
                        bitset::set(set.write(), global);
                    }
                }
            }
        },
        Restraint::Outcomes { outcomes, lookback_ms, action } => {
            for record in recent_outcomes(case, outcomes, *lookback_ms) {
                match (action, record.category) {
                    (OutcomeAction::SuppressAll, _) => return Gathered::All,
                    (OutcomeAction::SuppressOffer, _) => set_offers(case, set, [&record.offer]),
                    (OutcomeAction::SuppressCategory, Some(category)) => {
                        or_members(case, set, |segment| segment.by_category.get(&category));
                    }
                    (OutcomeAction::SuppressCategory, None) => {}
                }
            }
        }
        Restraint::Segments(segments) => {
            return Gathered::all_if(segments.iter().any(|segment| evaluation.facts.is_in(*segment)));
        }
        Restraint::Hours(hours) => return Gathered::all_if(!hours.are_open(&case.at.frame)),
        Restraint::Question(Question::Request(check)) => return Gathered::all_if(check.holds(&evaluation.facts)),
        Restraint::Question(_) if evaluation.facts.meter.is_exceeded() => {}
        Restraint::Question(question) => {
            for part in &case.snapshot.parts {
                for position in bitset::ones(&part.present.0) {
                    let global = part.first() + position;
                    if evaluation.holds(case, Spender::Policy(policy.key), question, global) {
                        bitset::set(set.write(), global);
                    }
                }
            }
        }
        Restraint::Mutual { offers, lookback_ms } => {
            let (first, second) = shown_of(case, *lookback_ms, |seen| offers.binary_search(&seen.offer).is_ok());
            if let Some(first) = first {
                set_offers(case, set, offers.iter().filter(|offer| second || **offer != first));
            }
        }
        Restraint::Category { lookback_ms } => gather_categories(case, *lookback_ms, set),
        Restraint::Budget { .. } => {
            for part in &case.snapshot.parts {
                for position in part.segment.global_caps.iter().flat_map(|capped| bitset::ones(&capped.0)) {
                    let global = part.first() + position;
                    if part.present.has(position) && is_budget_exhausted(case, restraint, global) {
                        bitset::set(set.write(), global);
                    }
                }
            }
        }
        Restraint::Override(_) => {}
    }
    Gathered::Set
}

/// Adds all offers of each category that was shown lately, but the only one that was.
fn gather_categories(case: &Case<'_>, lookback_ms: i64, set: &mut LazyBitset) {
    let mut done: Vec<CategoryKey> = Vec::new();
    for seen in &case.history.seen {
        let Some(category) = case.category_of_seen(seen).filter(|category| !done.contains(category)) else { continue };
        done.push(category);
        let (first, second) = shown_of(case, lookback_ms, |seen| case.category_of_seen(seen) == Some(category));
        let Some(first) = first else { continue };
        let spared = case.snapshot.global(first).filter(|global| !second && !bitset::has(set.write(), *global));
        or_members(case, set, |segment| segment.by_category.get(&category));
        if let Some(spared) = spared {
            bitset::clear(set.write(), spared);
        }
    }
}

pub(super) fn is_budget_exhausted(case: &Case<'_>, restraint: &Restraint, global: u32) -> bool {
    let Restraint::Budget { impressions, daily } = restraint else { return false };
    let (part, position) = case.locate(global);
    part.segment.caps.of(position).iter().any(|cap| {
        let looked_at = match cap.origin {
            CapOrigin::BudgetImpressions => *impressions,
            CapOrigin::BudgetDaily => *daily,
            CapOrigin::Caps(_)
            | CapOrigin::FrequencyDaily
            | CapOrigin::FrequencyWeekly
            | CapOrigin::FrequencyMonthly => false,
        };
        looked_at && suppress::is_short(case, cap, None, 0)
    })
}

/// Adds the offers that scopes bind whatever the slot.
pub(super) fn bind(case: &Case<'_>, scopes: &Scopes, everywhere: bool, into: &mut LazyBitset) {
    if everywhere {
        return into.write().fill(u64::MAX);
    }
    for category in &scopes.categories {
        or_members(case, into, |segment| segment.by_category.get(category));
    }
    for sub_category in &scopes.sub_categories {
        or_members(case, into, |segment| segment.by_sub_category.get(sub_category));
    }
    set_offers(case, into, &scopes.offers);
}

fn or_members<'b>(
    case: &'b Case<'_>,
    into: &mut LazyBitset,
    members: impl Fn(&'b Segment) -> Option<&'b bitset::Members>,
) {
    for part in &case.snapshot.parts {
        if let Some(members) = members(&part.segment) {
            members.or_into(&mut into.write()[part.range()]);
        }
    }
}
