//! Checks one offer against contact policies.

use crate::decide::context::{Chosen, DecisionContext, Seen, SlotScope};
use crate::decide::qualify::FlowEvaluation;
use crate::expr::Spender;
use crate::keys::{CreativeKey, OfferKey, OutcomeKey, PolicyKey};
use crate::model::policy::OutcomeAction;
use crate::profile::command::Counted;
use crate::profile::state::OutcomeRecord;
use crate::snapshot::logic::policies::{Counting, Limit, Policy, PolicyCheck, Tally};
use crate::snapshot::logic::rules::Scopes;
use crate::time::Timestamp;

/// An offer with its creative and slot, as checked against contact policies.
#[derive(Clone, Copy)]
pub(crate) struct Candidate {
    pub(crate) offer_index: u32,
    pub(crate) offer: OfferKey,
    pub(crate) creative: CreativeKey,
    pub(crate) slot_scope: SlotScope,
}

/// Returns the first policy that blocks a candidate, counting `chosen`. Mandatory offers skip bypassable policies.
pub(crate) fn blocker(
    ctx: &DecisionContext<'_>,
    evaluation: &FlowEvaluation<'_>,
    candidate: &Candidate,
    chosen: &[Chosen],
    mandatory: bool,
) -> Option<PolicyKey> {
    if !evaluation.facts.meter.spend(evaluation.contact.policies.len() as u64) {
        return None;
    }
    let mut policies = evaluation.contact.policies.iter().filter(|policy| !(mandatory && policy.bypassable));
    let found = policies.find(|policy| blocks(ctx, evaluation, policy, candidate, chosen))?;
    (!is_lifted(ctx, evaluation, candidate)).then_some(found.key)
}

pub(super) fn is_lifted(ctx: &DecisionContext<'_>, evaluation: &FlowEvaluation<'_>, candidate: &Candidate) -> bool {
    let bound = |policy: &&&Policy| is_bound(ctx, evaluation, &policy.scopes, candidate);
    evaluation.contact.overrides
        && evaluation.contact.policies.iter().filter(bound).any(|policy| lifts(evaluation, policy))
}

/// Returns true if `policy` is an override that applies to this customer.
pub(crate) fn lifts(evaluation: &FlowEvaluation<'_>, policy: &Policy) -> bool {
    let PolicyCheck::Override(segments) = &policy.check else { return false };
    segments.iter().all(|segment| evaluation.facts.is_in(*segment))
}

/// Returns true if `scopes` cover a candidate or its creative.
pub(crate) fn is_bound(
    ctx: &DecisionContext<'_>,
    evaluation: &FlowEvaluation<'_>,
    scopes: &Scopes,
    candidate: &Candidate,
) -> bool {
    evaluation.binds(ctx, scopes, candidate.offer_index, candidate.slot_scope)
        || scopes.creatives.contains(&candidate.creative)
}

/// Returns true if `policy` blocks `candidate`, counting the history and the offers in `chosen`.
pub(super) fn blocks(
    ctx: &DecisionContext<'_>,
    evaluation: &FlowEvaluation<'_>,
    policy: &Policy,
    candidate: &Candidate,
    chosen: &[Chosen],
) -> bool {
    let scopes = &policy.scopes;
    let another = |other: &Chosen| other.offer != candidate.offer;
    match &policy.check {
        PolicyCheck::Impressions(counting) => {
            let chosen = if counting.choices { chosen } else { &[] };
            counts(ctx, evaluation, scopes, counting, candidate, chosen)
        }
        PolicyCheck::Override(_) => false,
        _ if !is_bound(ctx, evaluation, scopes, candidate) => false,
        PolicyCheck::Outcomes { outcomes, lookback_ms, action } => {
            recent_outcomes(ctx, outcomes, *lookback_ms).any(|record| match action {
                OutcomeAction::SuppressOffer => record.offer == candidate.offer,
                OutcomeAction::SuppressCategory => {
                    record.category.is_some() && record.category == ctx.category(candidate.offer_index)
                }
                OutcomeAction::SuppressAll => true,
            })
        }
        PolicyCheck::Segments(segments) => segments.iter().any(|segment| evaluation.facts.may_be_in(*segment)),
        PolicyCheck::Hours(hours) => !hours.are_open(&ctx.at.frame),
        PolicyCheck::Mutual { offers, lookback_ms } => {
            let inside = |offer: &OfferKey| offers.binary_search(offer).is_ok();
            inside(&candidate.offer)
                && (chosen.iter().any(|other| another(other) && inside(&other.offer))
                    || shown_of(ctx, *lookback_ms, |seen| seen.offer != candidate.offer && inside(&seen.offer))
                        .0
                        .is_some())
        }
        PolicyCheck::Category { lookback_ms } => ctx.category(candidate.offer_index).is_some_and(|category| {
            let seen_there =
                |seen: &Seen| seen.offer != candidate.offer && ctx.category_of_seen(seen) == Some(category);
            chosen.iter().any(|other| another(other) && other.category == Some(category))
                || shown_of(ctx, *lookback_ms, seen_there).0.is_some()
        }),
        PolicyCheck::Predicate(predicate) => {
            evaluation.may_hold(ctx, Spender::Policy(policy.key), predicate, candidate.offer_index)
        }
    }
}

/// Returns true if an impression limit that covers `candidate` is reached, counting the history and `chosen`.
fn counts(
    ctx: &DecisionContext<'_>,
    evaluation: &FlowEvaluation<'_>,
    scopes: &Scopes,
    counting: &Counting,
    candidate: &Candidate,
    chosen: &[Chosen],
) -> bool {
    let reached = |counted: Counted, of: &dyn Fn(&Chosen) -> bool| {
        let again = chosen.iter().filter(|other| of(other)).count() as u64;
        counting.limits.iter().any(|limit| is_reached_after(ctx, limit, counted, again))
    };

    let own = |other: &Chosen| other.offer == candidate.offer;
    match counting.tally {
        Tally::ByScope => {}
        Tally::All => return is_bound(ctx, evaluation, scopes, candidate) && reached(Counted::All, &|_| true),
        Tally::Own => {
            return is_bound(ctx, evaluation, scopes, candidate) && reached(Counted::Offer(candidate.offer), &own);
        }
    }

    if !counting.limits.iter().any(|limit| ctx.could_reach(limit, Counted::All, chosen.len() as u64)) {
        return false;
    }

    let slot_scope = candidate.slot_scope;
    let category = ctx.category(candidate.offer_index);
    let sub_category = ctx.sub_category(candidate.offer_index);
    evaluation.binds_everything(scopes) && reached(Counted::All, &|_| true)
        || scopes.channels.contains(&slot_scope.channel)
            && reached(Counted::Channel(slot_scope.channel), &|other| other.slot_scope.channel == slot_scope.channel)
        || scopes.placements.contains(&slot_scope.placement)
            && reached(Counted::Placement(slot_scope.placement), &|other| {
                other.slot_scope.placement == slot_scope.placement
            })
        || category.is_some_and(|category| {
            scopes.categories.contains(&category)
                && reached(Counted::Category(category), &|other| other.category == Some(category))
        })
        || sub_category.is_some_and(|sub| {
            let again = chosen.iter().filter(|other| other.sub_category == Some(sub)).count() as u64;
            scopes.sub_categories.contains(&sub)
                && counting.limits.iter().any(|limit| {
                    ctx.impressions_in_sub_category(sub, limit.window.at(ctx.at)) + again >= limit.max_count
                })
        })
        || scopes.offers.binary_search(&candidate.offer).is_ok() && reached(Counted::Offer(candidate.offer), &own)
        || scopes.creatives.contains(&candidate.creative)
            && reached(Counted::Creative(candidate.creative), &|other| other.creative == candidate.creative)
}

/// Returns true if past impressions plus `choices` offers already chosen for this response reach `limit`.
pub(super) fn is_reached_after(ctx: &DecisionContext<'_>, limit: &Limit, counted: Counted, choices: u64) -> bool {
    ctx.could_reach(limit, counted, choices)
        && ctx.impressions(counted, limit.window.at(ctx.at)) + choices >= limit.max_count
}

pub(super) fn is_any_reached(ctx: &DecisionContext<'_>, limits: &[Limit], counted: Counted) -> bool {
    limits.iter().any(|limit| is_reached_after(ctx, limit, counted, 0))
}

pub(super) fn recent_outcomes<'b>(
    ctx: &'b DecisionContext<'_>,
    outcomes: &'b [OutcomeKey],
    lookback_ms: i64,
) -> impl Iterator<Item = &'b OutcomeRecord> {
    let records = ctx.profile.map_or(&[][..], |profile| profile.outcomes());
    records
        .iter()
        .filter(move |record| outcomes.contains(&record.outcome) && ctx.at.now.since_ms(record.at) < lookback_ms)
}

/// Returns the first offer that matches `holds` and was shown within `lookback_ms`, and true if there are more.
pub(super) fn shown_of(
    ctx: &DecisionContext<'_>,
    lookback_ms: i64,
    holds: impl Fn(&Seen) -> bool,
) -> (Option<OfferKey>, bool) {
    let within = |last: Option<Timestamp>| last.is_some_and(|last| ctx.at.now.since_ms(last) < lookback_ms);
    let mut shown = ctx.seen().iter().filter(|seen| within(seen.last) && holds(seen));
    (shown.next().map(|seen| seen.offer), shown.next().is_some())
}
