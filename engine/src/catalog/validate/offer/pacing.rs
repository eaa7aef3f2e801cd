//! Checks that each paced cap has a known number of units and a known end.

use crate::catalog::caps::effective_window;
use crate::fields::fault::Faults;
use crate::model::offer::{Budget, Cap, CapPer, CapScope, CapWindow, Enforcement, Offer, Pacing};

pub(crate) fn check(offer: &Offer, faults: &mut Faults) {
    let has_end = offer.schedule.end_date.is_some();
    for (index, cap) in offer.caps.iter().enumerate().filter(|(_, cap)| cap.pacing != Pacing::Asap) {
        if let Some(fault) = cap_fault(cap, has_end) {
            faults.within("caps", |faults| faults.within(&index.to_string(), |faults| faults.add_at("pacing", fault)));
        }
    }
    if let Some(fault) = budget_fault(&offer.budget, has_end).filter(|_| offer.budget.pacing != Pacing::Asap) {
        faults.within("budget", |faults| faults.add_at("pacing", fault));
    }
}

fn cap_fault(cap: &Cap, has_end: bool) -> Option<&'static str> {
    if cap.scope == CapScope::Profile {
        Some("a cap per customer cannot be paced; set scope to global, or omit pacing")
    } else if cap.enforcement.unwrap_or(cap.count_on.default_enforcement()) == Enforcement::Soft {
        Some("a soft cap cannot be paced; set enforcement to strict, or omit pacing")
    } else if effective_window(cap.per, cap.window) == CapWindow::Rolling {
        Some(
            "a rolling cap cannot be paced, because its period never ends; \
             set per to day, week or month and window to calendar",
        )
    } else if cap.per == CapPer::Lifetime && !has_end {
        Some(
            "a lifetime cap cannot be paced without an end date; \
             set schedule.endDate, or set per to day, week or month",
        )
    } else {
        None
    }
}

fn budget_fault(budget: &Budget, has_end: bool) -> Option<&'static str> {
    if budget.max_impressions.is_none() && budget.max_daily_budget.is_none() {
        Some("there is nothing to pace; set maxDailyBudget or maxImpressions, or set pacing to asap")
    } else if budget.max_daily_budget.is_some() && budget.count_on.default_enforcement() == Enforcement::Soft {
        Some(
            "a budget that counts outcomes is soft and cannot be paced; \
             set countOn to impression, or use a strict cap in caps",
        )
    } else if budget.max_impressions.is_some() && !has_end {
        Some("maxImpressions cannot be paced without an end date; set schedule.endDate, or move that limit to caps")
    } else {
        None
    }
}
