//! Screening: offers that fail a filter of the flow or a hard guardrail of the tenant. Where there are none it costs nothing.

use crate::decide::case::Case;
use crate::decide::qualify::FlowEvaluation;
use crate::profile::command::decision::RemovalReason;
use crate::snapshot::bitset;
use crate::snapshot::flows::Flow;
use crate::snapshot::logic::facts::OfferFacts;
use crate::snapshot::logic::screens::Screen;

/// Adds to what fails what request and stored fields alone make fail, and finds the tests that must be evaluated per offer.
pub(crate) fn screen<'a>(case: &Case<'a>, evaluation: &mut FlowEvaluation<'a>) {
    for screen in screens(case, evaluation.flow) {
        let test = &case.shared.parts.tests.values()[screen.test];
        if !test.looks_at_offers() {
            if !evaluation.facts.meter.charge(screen.spender(), || test.holds_for_all(&evaluation.facts)) {
                evaluation.fail.fill(u64::MAX);
            }
            continue;
        }
        let mut is_late = false;
        for part in &case.snapshot.parts {
            let Some(column) = &part.segment.tests[screen.test] else { continue };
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

/// Clears from `left` what fails a test that is evaluated offer by offer.
pub(crate) fn screen_late(case: &Case<'_>, evaluation: &FlowEvaluation<'_>, left: &mut [u64]) {
    for screen in &evaluation.late_tests {
        for part in &case.snapshot.parts {
            let column = part.segment.tests[screen.test].as_ref();
            let Some(late) = column.and_then(|column| column.late.as_ref()) else { continue };
            for (word, late) in part.range().zip(&late.0) {
                for global in bitset::ones_of(left[word] & late, word as u32 * 64) {
                    if !holds(case, evaluation, screen, global) {
                        bitset::clear(left, global);
                    }
                }
            }
        }
    }
}

/// The first filter or guardrail that the offer at `global` fails.
pub(crate) fn failing(case: &Case<'_>, evaluation: &FlowEvaluation<'_>, global: u32) -> Option<RemovalReason> {
    let fails = screens(case, evaluation.flow).find(|screen| !holds(case, evaluation, screen, global))?;
    Some(fails.reason)
}

fn screens<'s>(case: &Case<'s>, flow: &'s Flow) -> impl Iterator<Item = &'s Screen> {
    flow.screens.iter().chain(&case.shared.guardrails.hard)
}

fn holds(case: &Case<'_>, evaluation: &FlowEvaluation<'_>, screen: &Screen, global: u32) -> bool {
    let (part, position) = case.locate(global);
    let test = &case.shared.parts.tests.values()[screen.test];
    evaluation.facts.meter.charge(screen.spender(), || {
        test.holds(&OfferFacts::new(&evaluation.facts, case.shared, &part.segment, position))
    })
}
