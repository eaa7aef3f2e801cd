//! Validates tenant settings.

use std::collections::BTreeSet;

use crate::calendar::Calendar;
use crate::catalog::entity::resolve;
use crate::catalog::outcomes;
use crate::catalog::refusal::shown;
use crate::catalog::tenant::TenantCatalog;
use crate::catalog::validate::algorithm;
use crate::catalog::validate::common::text;
use crate::catalog::validate::{flow, rule};
use crate::expr::{Name, Namespace};
use crate::fields::fault::Faults;
use crate::limits;
use crate::limits::OUTCOME_WINDOW_DAYS_MAX;
use crate::model::channel::Channel;
use crate::model::offer::CountOn;
use crate::model::placement::Placement;
use crate::model::policy::PolicyConfig;
use crate::model::settings::currency::Currency;
use crate::model::settings::{DayRange, DroppedDays, Settings};

/// Checks settings and turns their references into ids.
pub(crate) fn check(settings: &mut Settings, tenant: &TenantCatalog, faults: &mut Faults) {
    if let Err(unknown) = Calendar::new(&settings.time_zone, settings.week_start) {
        faults.add_at("timeZone", unknown.to_string());
    }
    if let Some(name) = &settings.customer_time_zone_attribute {
        rule::check_attribute("customerTimeZoneAttribute", name, faults);
        if !matches!(Name::from(name.as_str()).namespace, Namespace::Bare | Namespace::Customer) {
            faults.add_at(
                "customerTimeZoneAttribute",
                "must name an attribute of the profile, such as timeZone, and not a value of the request or the offer",
            );
        }
    }

    if let Some(holdout) = &settings.global_holdout {
        faults.within("globalHoldout", |faults| {
            text::check_range("percent", holdout.percent, 0.0, 100.0, faults);
            text::check_range("windowDays", f64::from(holdout.window_days), 1.0, 365.0, faults);
        });
    }

    text::check_range("mandatoryPerDay", f64::from(settings.mandatory_per_day), 0.0, 1_000.0, faults);
    text::check_reservation_seconds(Some(settings.reservation_seconds), faults);
    text::check_range(
        "outcomeWindowDays",
        settings.outcome_window_days.into(),
        1.0,
        OUTCOME_WINDOW_DAYS_MAX.into(),
        faults,
    );
    text::check_range("maxSlots", f64::from(settings.max_slots), 1.0, f64::from(limits::SLOTS_MAX), faults);
    text::check_range("explainLimit", f64::from(settings.explain_limit), 0.0, f64::from(limits::EXPLAIN_MAX), faults);
    text::check_positive("fatigueHalfLifeHours", settings.fatigue_half_life_hours, limits::HALF_LIFE_HOURS_MAX, faults);
    text::check_range("fatigueStrength", settings.fatigue_strength, 0.0, limits::FATIGUE_STRENGTH_MAX, faults);
    flow::check_named(tenant, "defaultFlowKey", settings.default_flow_key.as_deref(), faults);

    let max = f64::from(limits::EVIDENCE_DAYS_MAX);
    text::check_range("evidenceDays", f64::from(settings.evidence_days), 1.0, max, faults);
    check_dropped_days(&settings.dropped_evidence, &settings.dropped_reports, faults);
    check_logged_attributes(&settings.logged_attributes, faults);
    text::check_words("purchaseEvents", &settings.purchase_events, limits::PURCHASE_EVENTS_MAX, faults);

    // A field that a feature reads may be deleted later, and must not block other settings then.
    if let Some(setting) =
        settings.training_data.as_ref().filter(|new| tenant.settings().training_data.as_ref() != Some(new))
    {
        faults.within("trainingData", |faults| algorithm::check_training(tenant, setting, faults));
    }

    check_currencies(settings, tenant, faults);
    check_routes(settings, tenant, faults);
    check_outcomes(settings, tenant, faults);
}

/// Checks the `droppedEvidence` and `droppedReports` of the settings or of a site.
pub(crate) fn check_dropped_days(evidence: &[DayRange], reports: &[DroppedDays], faults: &mut Faults) {
    let reports: Vec<_> = reports.iter().map(|days| DayRange { from: days.from, to: days.to }).collect();
    for (member, ranges) in [("droppedEvidence", evidence), ("droppedReports", &reports[..])] {
        text::check_count(member, ranges, limits::DROPPED_RANGES_MAX, faults);
        faults.each_in(member, ranges, |range, faults| {
            if range.to < range.from {
                faults.add_at("to", "must not be earlier than \"from\"");
            }
        });
    }
}

fn check_logged_attributes(names: &[String], faults: &mut Faults) {
    text::check_count("loggedAttributes", names, limits::LOGGED_ATTRIBUTES_MAX, faults);
    faults.within("loggedAttributes", |faults| {
        for (index, name) in names.iter().enumerate().take(limits::LOGGED_ATTRIBUTES_MAX) {
            let member = index.to_string();
            rule::check_attribute(&member, name, faults);
            if matches!(Name::from(name.as_str()).namespace, Namespace::Offer | Namespace::Metric | Namespace::Other(_))
            {
                faults.add_at(&member, "must start with \"customer.\", \"attributes.\" or \"context.\"");
            } else if names[..index].contains(name) {
                faults.add_at(&member, "is a duplicate; list each value only once");
            }
        }
    });
}

fn check_currencies(settings: &Settings, tenant: &TenantCatalog, faults: &mut Faults) {
    match (tenant.settings().reporting_currency, settings.reporting_currency) {
        (Some(before), Some(after)) if before != after => faults.add_at(
            "reportingCurrency",
            format!(
                "stored revenue is in {before} and would not be converted; \
                 to switch to {after} anyway, set reportingCurrency to null first"
            ),
        ),
        (_, None) if !settings.exchange_rates.is_empty() => {
            faults.add_at("exchangeRates", "can be set only if reportingCurrency is set")
        }
        (_, _) => {}
    }
    faults.within("exchangeRates", |faults| {
        if settings.exchange_rates.len() > limits::LIST_ITEMS_MAX {
            return faults.add(format!("must have at most {} rates", limits::LIST_ITEMS_MAX));
        }
        for (code, rate) in &settings.exchange_rates {
            match Currency::parse(code).filter(|currency| currency.to_string() == *code) {
                None => faults.add_at(&shown(code), "must be a currency code of three capital letters, such as USD"),
                own if own == settings.reporting_currency && *rate != 1.0 => {
                    faults.add_at(code, "must be 1, because it is the reporting currency");
                }
                Some(_) => text::check_positive(code, *rate, limits::EXCHANGE_RATE_MAX, faults),
            }
        }
    });
}

fn check_routes(settings: &mut Settings, tenant: &TenantCatalog, faults: &mut Faults) {
    text::check_count("routes", &settings.routes, limits::LIST_ITEMS_MAX, faults);
    let mut seen = BTreeSet::new();
    faults.each_in("routes", settings.routes.iter_mut().take(limits::LIST_ITEMS_MAX), |route, faults| {
        let channel = resolve::<Channel>(tenant, "channelId", &mut route.channel_id, faults);
        let placement = route
            .placement_id
            .as_mut()
            .and_then(|reference| resolve::<Placement>(tenant, "placementId", reference, faults));
        if let (Some(channel), Some(placement)) = (channel, placement)
            && tenant.channel_of(placement) != Some(channel)
        {
            faults.add_at(
                "placementId",
                "belongs to a different channel; choose a placement of the channel in channelId",
            );
        }
        flow::check_named(tenant, "decisionFlowKey", Some(&route.decision_flow_key), faults);
        if !seen.insert((route.channel_id.clone(), route.placement_id.clone())) {
            faults.add("has the same channel and placement as an earlier route; remove one of them");
        }
    });
}

fn check_outcomes(settings: &Settings, tenant: &TenantCatalog, faults: &mut Faults) {
    let mut seen = BTreeSet::new();
    let fresh = settings.outcomes.iter().filter(|outcome| tenant.outcomes().is_new(&outcome.key)).count();
    let max = limits::CUSTOM_OUTCOMES_MAX;
    if fresh + tenant.outcomes().custom_count() > max {
        return faults.add_at(
            "outcomes",
            format!(
                "would exceed the tenant's limit of {max} custom outcomes, which includes removed ones; \
                 reuse an earlier outcome key"
            ),
        );
    }
    faults.each_in("outcomes", &settings.outcomes, |outcome, faults| {
        text::check_key("key", &outcome.key, faults);
        if outcomes::BUILT_IN.iter().any(|(word, _)| *word == outcome.key) || outcome.key == "decision" {
            faults.add_at("key", format!("{:?} is built in; choose another key", outcome.key));
        } else if !seen.insert(&outcome.key) {
            faults.add_at("key", "is a duplicate; list each value only once");
        }
    });
}

/// Refuses the removal of an outcome type that a cap or policy counts. O(caps + policies), only if one is removed.
pub(crate) fn check_removed_outcomes(settings: &Settings, tenant: &TenantCatalog, conflicts: &mut Faults) {
    let kept: BTreeSet<&str> = settings.outcomes.iter().map(|outcome| outcome.key.as_str()).collect();
    let removed: BTreeSet<&str> = tenant
        .settings()
        .outcomes
        .iter()
        .map(|outcome| outcome.key.as_str())
        .filter(|word| !kept.contains(word))
        .collect();
    if removed.is_empty() {
        return;
    }

    for offer in tenant.offers().iter() {
        let counted = offer.body.caps.iter().map(|cap| &cap.count_on).chain([&offer.body.budget.count_on]);
        for count_on in counted {
            if let CountOn::Outcome(word) = count_on
                && removed.contains(word.as_str())
            {
                conflicts.add_at(
                    "outcomes",
                    format!(
                        "the outcome {word:?} cannot be removed, because a cap or budget of the offer {} counts it; \
                         change the offer first",
                        offer.id
                    ),
                );
            }
        }
    }

    for policy in tenant.policies().iter() {
        if let Some(PolicyConfig::OutcomeBased(config)) = tenant.policy_config(policy.key).map(AsRef::as_ref)
            && let Some(word) = config.outcomes.iter().find(|word| removed.contains(word.as_str()))
        {
            conflicts.add_at(
                "outcomes",
                format!(
                    "the outcome {word:?} cannot be removed, because the contact policy {} uses it; \
                     change the policy first",
                    policy.id
                ),
            );
        }
    }
}

/// Adds a conflict if a route of the settings names the channel or placement with this id.
pub(crate) fn check_unrouted(tenant: &TenantCatalog, id: &str, conflicts: &mut Faults) {
    let is_routed = tenant.settings().routes.iter().any(|route| {
        route.channel_id.0 == id || route.placement_id.as_ref().is_some_and(|placement| placement.0 == id)
    });
    if is_routed {
        conflicts.add("a route in the settings uses this channel or placement; remove the route first");
    }
}
