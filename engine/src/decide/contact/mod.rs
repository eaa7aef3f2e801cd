//! Contact policies: offers barred by the history ([`history`]) and offers barred by earlier choices of the same response ([`choices`]). A policy can
//! bar only offers in its scope, and most policies only offers in the history. The cost is therefore proportional to the history.
//! Both build on [`check`], which tests a single offer.

mod check;
mod choices;
mod history;

use crate::decide::context::{DecisionContext, LazyBitset, Scratch};
use crate::decide::qualify::{Contact, FlowEvaluation};
use crate::snapshot::logic::policies::PolicyCheck;

pub(crate) use check::{Candidate, blocker, is_bound, lifts};
pub(crate) use choices::{is_barred_by_choices, is_exhausted};
pub(crate) use history::{is_idle, remove_blocked};

/// Finds the offers that the flow's contact policies block in all slots. `max_picks` bounds the answer's propositions.
pub(crate) fn evaluate_policies<'a>(
    ctx: &DecisionContext<'a>,
    evaluation: &mut FlowEvaluation<'a>,
    max_picks: usize,
    scratch: &mut Scratch,
) {
    let Some(number) = evaluation.flow.policies else { return };
    let words = ctx.snapshot.words();
    let selector = &ctx.shared.parts.policies.values()[number];
    let bitset = |scratch: &mut Scratch| LazyBitset::new(scratch, words);
    let mut contact = Contact { blocked: bitset(scratch), lifted: bitset(scratch), ..Contact::default() };
    let mut set = bitset(scratch);

    for policy in ctx.snapshot.policies.iter().filter(|policy| selector.selects(&policy.key)) {
        // Most limits are far from what a history holds: their policies need no further look.
        if !ctx.history.may_hold(policy.least, max_picks as u64) {
            continue;
        }

        contact.policies.push(policy);
        let scopes = &policy.scopes;
        if !scopes.channels.is_empty() || !scopes.placements.is_empty() || !scopes.creatives.is_empty() {
            contact.by_slot.push(policy);
        }
        if policy.check.counts_choices() {
            contact.counting.push(policy);
        }

        let everywhere = evaluation.binds_everything(scopes);
        if let PolicyCheck::Override(_) = &policy.check {
            contact.overrides = true;
            if lifts(evaluation, policy) {
                history::bind(ctx, scopes, everywhere, &mut contact.lifted);
            }
        } else {
            history::bar(ctx, evaluation, policy, everywhere, &mut contact.blocked, &mut set);
        }
    }

    scratch.give(set.into_buffer());
    evaluation.contact = contact;
}
