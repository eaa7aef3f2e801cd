//! Determines what the earlier choices of a response bar from its later slots.

use super::check::{Candidate, blocks, is_lifted, is_reached_after};
use crate::decide::context::{Chosen, DecisionContext};
use crate::decide::qualify::FlowEvaluation;
use crate::profile::command::Counted;
use crate::snapshot::logic::policies::{Policy, PolicyCheck, Tally};

/// Returns true if a contact policy blocks a candidate because of offers chosen earlier in the same response.
pub(crate) fn is_barred_by_choices(
    ctx: &DecisionContext<'_>,
    evaluation: &FlowEvaluation<'_>,
    candidate: &Candidate,
    chosen: &[Chosen],
) -> bool {
    !chosen.is_empty()
        && evaluation.contact.counting.iter().any(|policy| newly_blocks(ctx, evaluation, policy, candidate, chosen))
        && !is_lifted(ctx, evaluation, candidate)
}

/// Returns true if the response's earlier choices block every further offer in every slot.
pub(crate) fn is_exhausted(ctx: &DecisionContext<'_>, evaluation: &FlowEvaluation<'_>, chosen: &[Chosen]) -> bool {
    let contact = &evaluation.contact;
    !contact.overrides
        && !chosen.is_empty()
        && contact.counting.iter().any(|policy| {
            let PolicyCheck::Impressions(counting) = &policy.check else { return false };
            let spent = |limit| is_reached_after(ctx, limit, Counted::All, chosen.len() as u64);
            counting.tally != Tally::Own
                && evaluation.binds_everything(&policy.scopes)
                && counting.limits.iter().any(spent)
        })
}

/// Returns true if `policy` blocks a candidate once the response's earlier choices are counted. Returns false
/// without counting if the choices cannot affect the policy.
fn newly_blocks(
    ctx: &DecisionContext<'_>,
    evaluation: &FlowEvaluation<'_>,
    policy: &Policy,
    candidate: &Candidate,
    chosen: &[Chosen],
) -> bool {
    let same_offer = |other: &Chosen| other.offer == candidate.offer;
    let category = ctx.category(candidate.offer_index);
    let concerned = match &policy.check {
        PolicyCheck::Impressions(counting) => match counting.tally {
            // Category-only policies are common and rarely affected by earlier choices, so rule them out early.
            Tally::ByScope if policy.scopes.is_only_categories() => {
                category.is_some() && chosen.iter().any(|other| other.category == category)
            }
            Tally::Own => chosen.iter().any(same_offer),
            Tally::ByScope | Tally::All => true,
        },
        PolicyCheck::Category { .. } => {
            category.is_some() && chosen.iter().any(|other| other.category == category && !same_offer(other))
        }
        _ => true,
    };
    concerned && blocks(ctx, evaluation, policy, candidate, chosen)
}
