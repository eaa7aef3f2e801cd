//! Screening: removes offers that fail a filter of the flow or a hard guardrail of the tenant.

use crate::decide::context::DecisionContext;
use crate::decide::qualify::FlowEvaluation;
use crate::profile::command::decision::RemovalReason;
use crate::snapshot::bitset;
use crate::snapshot::flows::Flow;
use crate::snapshot::logic::screens::Screen;

/// Marks as failed the offers that the flow's filters and the hard guardrails remove, as far as the request, the
/// customer or precomputed results decide that. Saves the tests that must still be evaluated offer by offer for
/// [`screen_late`].
pub(crate) fn screen<'a>(ctx: &DecisionContext<'a>, evaluation: &mut FlowEvaluation<'a>) {
    for screen in screens(ctx, evaluation.flow) {
        let test = &ctx.shared.parts.tests.values()[screen.test];
        if !test.looks_at_offers() {
            if !evaluation.facts.meter.charge(screen.spender(), || test.holds_for_all(&evaluation.facts)) {
                evaluation.fail.fill(u64::MAX);
            }
            continue;
        }
        let mut is_late = false;
        for part in &ctx.snapshot.parts {
            let Some(column) = &part.block.tests[screen.test] else { continue };
            if let Some(failing) = &column.failing {
                bitset::or(&mut evaluation.fail[part.range()], &failing.0);
            }
            is_late |= column.late.is_some();
        }
        if is_late {
            evaluation.late_tests.push(screen);
        }
    }
}

/// Removes from `left` the offers that fail a filter or guardrail that is evaluated per offer.
pub(crate) fn screen_late(ctx: &DecisionContext<'_>, evaluation: &FlowEvaluation<'_>, left: &mut [u64]) {
    for screen in &evaluation.late_tests {
        for part in &ctx.snapshot.parts {
            let column = part.block.tests[screen.test].as_ref();
            let Some(late) = column.and_then(|column| column.late.as_ref()) else { continue };
            for (word, late) in part.range().zip(&late.0) {
                for offer_index in bitset::ones_of(left[word] & late, word as u32 * 64) {
                    if !holds(ctx, evaluation, screen, offer_index) {
                        bitset::clear(left, offer_index);
                    }
                }
            }
        }
    }
}

/// Returns the removal reason of the first filter or guardrail that the offer at `offer_index` fails.
pub(crate) fn failing(
    ctx: &DecisionContext<'_>,
    evaluation: &FlowEvaluation<'_>,
    offer_index: u32,
) -> Option<RemovalReason> {
    let fails = screens(ctx, evaluation.flow).find(|screen| !holds(ctx, evaluation, screen, offer_index))?;
    Some(fails.reason)
}

fn screens<'s>(ctx: &DecisionContext<'s>, flow: &'s Flow) -> impl Iterator<Item = &'s Screen> {
    flow.screens.iter().chain(&ctx.shared.guardrails.hard)
}

fn holds(ctx: &DecisionContext<'_>, evaluation: &FlowEvaluation<'_>, screen: &Screen, offer_index: u32) -> bool {
    evaluation.holds(ctx, screen.spender(), &ctx.shared.parts.tests.values()[screen.test], offer_index)
}
