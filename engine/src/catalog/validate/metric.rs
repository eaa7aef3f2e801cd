//! Validates behavioral metrics.

use crate::catalog::entity::{Authored, Context, Deletion, Findings};
use crate::catalog::tenant::TenantCatalog;
use crate::catalog::validate::common::{condition, text};
use crate::catalog::validate::flow;
use crate::catalog::value_kind::Kind;
use crate::expr::operator::Operator;
use crate::fields::fault::Faults;
use crate::keys::MetricKey;
use crate::limits;
use crate::model::filter::{FilterGroup, FilterOperator, FilterTerm};
use crate::model::metric::{Aggregation, BehavioralMetric, Dimension, PROPERTIES, VALUE};
use crate::model::offer::{CapPer, CapWindow};
use crate::model::policy::PolicyConfig;
use crate::model::{Entity, Status};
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
            faults.add_at("name", "must be letters, digits and _, not starting with a digit");
        }
        text::check_description(&self.description, faults);
        text::check_words("events", &self.events, limits::LIST_ITEMS_MAX, faults);
        text::check_distinct("events", &self.events, faults);
        check_outcomes(context.tenant, &self.outcomes, faults);
        if self.outcomes.is_empty() && self.events.is_empty() {
            faults.add("must name outcomes or events");
        }
        check_field(self, faults);
        match (self.per, self.window) {
            (CapPer::Hours(_), Some(CapWindow::Calendar)) => faults.add_at("window", "hours are always rolling"),
            (CapPer::Lifetime, Some(CapWindow::Rolling)) => faults.add_at("window", "a lifetime does not roll"),
            (CapPer::Lifetime, None | Some(CapWindow::Calendar))
            | (CapPer::Hours(_), None | Some(CapWindow::Rolling))
            | (CapPer::Day | CapPer::Week | CapPer::Month, _) => {}
        }
        if let Some(filters) = &self.filters {
            faults.within("filters", |faults| check_filters(filters, faults));
        }
        check_dimensions(&self.group_by, faults);
        let Some(before) = context.before.map(|row| &row.body) else { return };
        if before.name != self.name {
            findings.conflicts.add_at("name", "the name of a metric never changes: others read it by that");
        }
        if before.group_by != self.group_by {
            findings.conflicts.add_at("groupBy", "what a metric counts apart by never changes: make another metric");
        }
        let resumes = before.status != Status::Active && self.status == Status::Active;
        let paused = BehavioralMetric { status: before.status, ..self.clone() };
        self.generation = before.generation + u32::from(resumes || !paused.means_the_same(before));
    }

    fn check_deletion(row: &Entity<MetricKey, Self>, deletion: &Deletion<'_>, findings: &mut Findings) {
        if is_read(deletion.tenant, &row.body) {
            findings.conflicts.add("a rule, policy, guardrail, model, formula or flow in force reads it");
        }
    }
}

fn check_outcomes(tenant: &TenantCatalog, outcomes: &[String], faults: &mut Faults) {
    text::check_count("outcomes", outcomes, limits::LIST_ITEMS_MAX, faults);
    text::check_distinct("outcomes", outcomes, faults);
    faults.within("outcomes", |faults| {
        for (index, word) in outcomes.iter().enumerate().take(limits::LIST_ITEMS_MAX) {
            if tenant.outcomes().get(word).is_none() {
                faults.add_at_with(&index.to_string(), || tenant.outcomes().unknown(word));
            }
        }
    });
}

fn check_field(metric: &BehavioralMetric, faults: &mut Faults) {
    let property = metric.field.strip_prefix(PROPERTIES).filter(|name| text::is_column_name(name));
    if metric.field != VALUE && property.is_none() {
        faults.add_at("field", "must be value, or properties. and a name");
    } else if metric.aggregation == Aggregation::Count && metric.field != VALUE {
        faults.add_at("field", "a count needs no number");
    }
}

fn check_dimensions(group_by: &[Dimension], faults: &mut Faults) {
    text::check_distinct("groupBy", group_by, faults);
    faults.within("groupBy", |faults| {
        let mut properties = 0;
        for (index, by) in group_by.iter().enumerate() {
            let Dimension::Property(name) = by else { continue };
            properties += 1;
            if !text::is_column_name(name) {
                faults.add_at(&index.to_string(), "must be properties. and letters, digits and _");
            } else if properties > 1 {
                faults.add_at(&index.to_string(), "only one property can be named where a metric is read");
            }
        }
    });
}

fn check_filters(filters: &FilterGroup, faults: &mut Faults) {
    if filters.conditions().len() > limits::METRIC_CONDITIONS_MAX {
        faults.add_at("conditions", format!("must have at most {} conditions", limits::METRIC_CONDITIONS_MAX));
        return;
    }
    faults.within("conditions", |faults| {
        if filters.conditions.is_empty() {
            faults.add("must not be empty");
        }
        for (index, term) in filters.conditions.iter().enumerate() {
            faults.within(&index.to_string(), |faults| match term {
                FilterTerm::Group(group) => check_filters(group, faults),
                FilterTerm::Condition(condition) => {
                    let fact = FACTS.iter().find(|(name, _)| *name == condition.field).map(|(_, kind)| *kind);
                    let property = condition.field.strip_prefix(PROPERTIES).filter(|name| text::is_column_name(name));
                    let Some(kind) = fact.or(property.map(|_| Kind::Any)) else {
                        let facts = FACTS.map(|(name, _)| name).join(", ");
                        faults.add_at("field", format!("must be one of {facts}, or properties. and a name"));
                        return;
                    };
                    match condition.operator {
                        FilterOperator::Compare(Operator::Exists | Operator::NotExists) => {
                            if !condition.value.is_null() {
                                let word = condition.operator.as_str();
                                faults.add_at("value", format!("{word} takes no value"));
                            }
                        }
                        FilterOperator::Compare(operator) => condition::check(operator, &condition.value, kind, faults),
                        FilterOperator::Regex => {
                            faults.add_at("operator", "filters of metrics know no regular expressions")
                        }
                    }
                }
            });
        }
    });
}

/// Returns true if anything that is stored, or a flow in force, reads the metric. O(policies + flows).
fn is_read(tenant: &TenantCatalog, metric: &BehavioralMetric) -> bool {
    let exact = format!("metric.{}", metric.name);
    let group = format!("{exact}.");
    let reads = |name: &str| name == exact || name.starts_with(&group);
    let policies = tenant.policy_configs.values().any(|config| match config.as_ref() {
        PolicyConfig::MetricCondition(config) => config.metric == metric.name,
        PolicyConfig::FrequencyCap(_)
        | PolicyConfig::Cooldown(_)
        | PolicyConfig::BudgetExhausted(_)
        | PolicyConfig::OutcomeBased(_)
        | PolicyConfig::SegmentExclusion(_)
        | PolicyConfig::TimeWindow(_)
        | PolicyConfig::MutualExclusion(_)
        | PolicyConfig::CrossChannelCap(_)
        | PolicyConfig::CustomerTotalCap(_)
        | PolicyConfig::AllowOverride(_)
        | PolicyConfig::CategorySuppression(_) => false,
    });
    let versions = tenant.flows.iter().filter_map(|row| tenant.current_version(row.key));
    policies
        || tenant.index.is_any_read(reads)
        || versions.flat_map(|version| flow::names_read(&version.config)).any(|name| reads(&name))
}
