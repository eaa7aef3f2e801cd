//! Validates behavioral metrics.

use std::collections::BTreeSet;

use crate::catalog::caps::effective_window;
use crate::catalog::entity::{Authored, Context, Deletion, Findings};
use crate::catalog::refusal::shown;
use crate::catalog::tenant::TenantCatalog;
use crate::catalog::validate::common::{filter, text};
use crate::catalog::validate::flow;
use crate::catalog::value_kind::Kind;
use crate::catalog::write::restarts::DroppedCount;
use crate::expr::operator::Operator;
use crate::fields::fault::Faults;
use crate::keys::MetricKey;
use crate::limits;
use crate::model::Entity;
use crate::model::filter::{FilterCondition, FilterOperator};
use crate::model::metric::{Aggregation, BehavioralMetric, Dimension, PROPERTIES, VALUE};
use crate::model::offer::CapHours;
use crate::model::policy::PolicyConfig;
use crate::primitives::counting::rolling_length;
use crate::time::{HOUR_MS, Timestamp};
use crate::value::Value;

/// The names that metric filters can read besides properties, each with its kind.
const FACTS: [(&str, Kind); 6] = [
    ("type", Kind::Text),
    (VALUE, Kind::Number),
    ("offerId", Kind::Text),
    ("categoryId", Kind::Text),
    ("channel", Kind::Text),
    ("placementId", Kind::Text),
];

impl Authored for BehavioralMetric {
    // Each is looked at whenever anything happens, and a profile has room for one series of each.
    const ROWS_MAX: usize = limits::METRICS_MAX;
    const UNIQUE_NAME: bool = true;
    const READ_ONLY: &'static [&'static str] = &["generation"];

    fn stand_in() -> Value {
        Value::map([("name", Value::text("m")), ("outcomes", Value::list([Value::text("click")]))])
    }

    fn check(&mut self, context: &Context<'_, Self>, findings: &mut Findings) {
        let faults = &mut findings.faults;
        if !text::is_identifier(&self.name) {
            faults.add_at("name", "must contain only letters, digits and underscores, and must not start with a digit");
        }
        text::check_description(&self.description, faults);

        text::check_words("events", &self.events, limits::LIST_ITEMS_MAX, faults);
        text::check_distinct("events", &self.events, faults);
        check_outcomes(context.tenant, &self.outcomes, faults);
        if self.outcomes.is_empty() && self.events.is_empty() {
            faults.add("the metric has nothing to count; add at least one item to outcomes or events");
        }

        check_field(self, faults);
        text::check_window(self.per, self.window, faults);
        if let Some(filters) = &self.filters {
            let max = limits::METRIC_CONDITIONS_MAX;
            let check = |condition: &FilterCondition, faults: &mut Faults| {
                check_condition(condition, faults);
                check_channel_names(context.tenant, condition, faults);
            };
            faults.within("filters", |faults| filter::check_group(filters, max, &check, faults));
        }
        check_dimensions(&self.group_by, faults);

        let before = context.before.map(|row| &row.body);
        let kept_hours = self.kept_hours.or(before.and_then(|before| before.kept_hours)).map_or(0, |hours| hours.0);
        self.kept_hours = self.rolling_ms().map(|ms| CapHours(kept_hours.max((ms / HOUR_MS) as u32)));

        let Some(before) = before else { return };
        if before.name != self.name {
            findings.conflicts.add_at(
                "name",
                "a metric cannot be renamed, because rules and formulas refer to it by name; create another metric",
            );
        }
        if before.group_by != self.group_by {
            findings.conflicts.add_at("groupBy", "the groupBy of a metric cannot be changed; create another metric");
        }

        let resumes = self.is_counting() && !before.is_counting();
        self.generation = before.generation + u32::from(resumes || !self.continues(before));
    }

    fn count_loss(&self, tenant: &TenantCatalog, id: &str, _now: Timestamp) -> Option<String> {
        tenant.metric_loss(id, self)
    }

    fn update_dependents(tenant: &mut TenantCatalog, _: MetricKey, before: Option<&Self>, after: Option<&Self>) {
        if let (Some(deleted), None) = (before, after) {
            tenant.note_dropped(DroppedCount::Metric(deleted.name.clone()));
        }
    }

    fn check_deletion(row: &Entity<MetricKey, Self>, deletion: &Deletion<'_>, findings: &mut Findings) {
        if let Some(reader) = reader(deletion.tenant, &row.body) {
            findings.conflicts.add(format!("the metric is used by {reader}; remove it there first"));
        }
    }
}

impl BehavioralMetric {
    /// Returns the length of the metric's window in milliseconds, if it rolls.
    pub fn rolling_ms(&self) -> Option<i64> {
        rolling_length(self.per, effective_window(self.per, self.window))
    }

    /// Returns the time for which the metric keeps an event, in milliseconds, if its window rolls.
    pub fn kept_ms(&self) -> Option<i64> {
        self.kept_hours.map(|hours| i64::from(hours.0) * HOUR_MS)
    }

    /// Returns true if the series that were stored for `other` hold all that this metric reads.
    fn continues(&self, other: &Self) -> bool {
        let is_window_covered = match (self.kept_ms(), other.kept_ms()) {
            (Some(own), Some(stored)) => own <= stored,
            (None, None) => self.per == other.per,
            (Some(_), None) | (None, Some(_)) => false,
        };

        // A count stores no numbers, and the other aggregations skip the events that have none.
        let is_count = |metric: &Self| metric.aggregation == Aggregation::Count;

        BTreeSet::from_iter(&self.outcomes) == BTreeSet::from_iter(&other.outcomes)
            && BTreeSet::from_iter(&self.events) == BTreeSet::from_iter(&other.events)
            && self.filters == other.filters
            && is_count(self) == is_count(other)
            && self.field == other.field
            && is_window_covered
            && self.group_by == other.group_by
    }
}

fn check_outcomes(tenant: &TenantCatalog, outcomes: &[String], faults: &mut Faults) {
    text::check_count("outcomes", outcomes, limits::LIST_ITEMS_MAX, faults);
    text::check_distinct("outcomes", outcomes, faults);
    faults.within("outcomes", |faults| {
        for (index, word) in outcomes.iter().enumerate().take(limits::LIST_ITEMS_MAX) {
            if tenant.outcomes().get(word).is_none() && !faults.allows_stale() {
                faults.add_at_with(&index.to_string(), || tenant.outcomes().unknown(word));
            }
        }
    });
}

fn check_field(metric: &BehavioralMetric, faults: &mut Faults) {
    let property = metric.field.strip_prefix(PROPERTIES).filter(|name| text::is_column_name(name));
    if metric.field != VALUE && property.is_none() {
        faults.add_at("field", "must be \"value\" or an event property such as properties.price");
    } else if metric.aggregation == Aggregation::Count && metric.field != VALUE {
        faults.add_at("field", "is not used when aggregation is count; omit it, or choose another aggregation");
    }
}

fn check_dimensions(group_by: &[Dimension], faults: &mut Faults) {
    text::check_distinct("groupBy", group_by, faults);
    let mut properties = 0;
    faults.each_in("groupBy", group_by, |by, faults| {
        let Dimension::Property(name) = by else { return };
        properties += 1;
        if !text::is_column_name(name) {
            faults.add("must be an event property with a valid name, such as properties.brand");
        } else if properties > 1 {
            faults.add("is a second property, but a metric can be grouped by only one; remove it");
        }
    });
}

fn check_condition(condition: &FilterCondition, faults: &mut Faults) {
    let fact = FACTS.iter().find(|(name, _)| *name == condition.field).map(|(_, kind)| *kind);
    let property = condition.field.strip_prefix(PROPERTIES).filter(|name| text::is_column_name(name));
    let Some(kind) = fact.or(property.map(|_| Kind::Any)) else {
        let facts = FACTS.map(|(name, _)| name).join(", ");
        return faults
            .add_at("field", format!("must be one of {facts}, or an event property such as properties.brand"));
    };
    match condition.operator {
        FilterOperator::Compare(_) => filter::check_comparison(condition, kind, faults),
        FilterOperator::Regex => faults
            .add_at("operator", "cannot be regex in the filter of a metric; use another operator, such as contains"),
    }
}

/// Refuses a condition that asks for a channel by a name that none has. The metric would count nothing there.
fn check_channel_names(tenant: &TenantCatalog, condition: &FilterCondition, faults: &mut Faults) {
    let is_lookup = matches!(condition.operator, FilterOperator::Compare(Operator::Eq | Operator::In));
    if condition.field != "channel" || !is_lookup || condition.ignore_case || faults.allows_stale() {
        return;
    }

    let values = condition.value.as_list().unwrap_or(std::slice::from_ref(&condition.value));
    let mut names = values.iter().filter_map(Value::as_text);
    if let Some(unknown) = names.find(|name| tenant.channels().by_name(name).is_none()) {
        faults.add_at("value", format!("must be the name of a channel, but no channel is named {:?}", shown(unknown)));
    }
}

/// Describes a stored entity or a flow in force that reads the metric, if any does. O(policies + flows).
fn reader(tenant: &TenantCatalog, metric: &BehavioralMetric) -> Option<String> {
    let reads = |name: &str| metric.is_read_as(name);

    for row in tenant.policies.iter() {
        if let Some(PolicyConfig::MetricCondition(config)) = tenant.policy_configs.get(&row.key).map(|config| &**config)
            && config.metric == metric.name
        {
            return Some(format!("the contact policy {}", row.id));
        }
    }
    for row in tenant.flows.iter() {
        if let Some(version) = tenant.current_version(row.key)
            && flow::names_read(&version.config).iter().any(|name| reads(name))
        {
            return Some(format!("the published decision flow {:?}", row.body.key));
        }
    }

    let others = "a rule, guardrail, model, computed field, creative or the setting trainingData (to find which, \
                  search the output of `proffer catalog export` for the metric's name)";
    tenant.index.is_any_read(reads).then(|| others.to_owned())
}
