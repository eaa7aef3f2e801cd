//! Validates qualification rules.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::catalog::entity::{Authored, Context, Findings};
use crate::catalog::refusal::{Touched, shown};
use crate::catalog::tables::index::{EntityRef, is_offer_name};
use crate::catalog::tenant::TenantCatalog;
use crate::catalog::validate::common::lookups::Lookups;
use crate::catalog::validate::common::{condition, formula, metric, scope, text};
use crate::catalog::value_kind::Kind;
use crate::expr::{Condition, Name};
use crate::fields::fault::Faults;
use crate::keys::RuleKey;
use crate::limits;
use crate::model::rule::{QualificationRule, RuleConfig};
use crate::value::Value;

impl Authored for QualificationRule {
    const ROWS_MAX: usize = 1_000_000;
    const UNIQUE_NAME: bool = false;
    const DEPENDENT: &'static [(&'static str, &'static str)] =
        &[("ruleType", "config"), ("scope", "scopeId"), ("scope", "scopes"), ("scopes", "scopeId")];

    fn stand_in() -> Value {
        let config = Value::map([("requiredSegments", Value::list([Value::text("-")]))]);
        Value::map([("name", Value::text("-")), ("ruleType", Value::text("segment_required")), ("config", config)])
    }

    fn check(&mut self, context: &Context<'_, Self>, findings: &mut Findings) {
        let faults = &mut findings.faults;
        text::check_name("name", &self.name, faults);
        text::check_description(&self.description, faults);
        scope::check(context.tenant, self.scope, &mut self.scope_id, &mut self.scopes, faults);
        if let Some(before) = context.before.filter(|_| !context.is_revert) {
            scope::check_not_emptied(&before.body.scopes, self.scope, &self.scopes, faults);
        }

        // Skip an unchanged config, so that a rule whose field is gone by now can still be switched off.
        if context
            .checked_before(self.status)
            .is_some_and(|old| old.rule_type == self.rule_type && old.config == self.config)
        {
            return;
        }
        faults.within("config", |faults| {
            if let Some(config) = RuleConfig::read(self.rule_type, &self.config, faults) {
                check_config(&config, context.tenant, faults);
                let names = names_read(&config);
                formula::check_reads(context.tenant, &names, faults);

                let has_column = context.key().is_some_and(|key| context.tenant.index.offer_rules.contains(&key));
                if !has_column && is_wide(self) && names.iter().any(|name| is_offer_name(name)) && faults.is_empty() {
                    context.tenant.check_columns(1 + context.tenant.index.new_fields(&names), faults);
                }
                self.config = config.write();
            }
        });
    }

    fn bindings(&self) -> usize {
        let values = bound_values(&self.config);
        values * self.all_scopes().iter().filter(|scope| !scope::is_wide(scope.scope)).count()
    }

    fn references(&self, tenant: &TenantCatalog) -> Vec<EntityRef> {
        scope::references(tenant, &self.all_scopes())
    }

    fn reindex(tenant: &mut TenantCatalog, key: RuleKey, before: Option<&Self>, after: Option<&Self>) {
        let reads = |body: Option<&Self>| body.and_then(Self::config).map(|config| names_read(&config));
        let names = reads(after).unwrap_or_default();
        tenant.index.wide_rules.remove(&key);
        tenant.index.offer_rules.remove(&key);
        if after.is_some_and(is_wide) {
            tenant.index.wide_rules.insert(key);
            tenant.index.offer_rules.extend(names.iter().any(|name| is_offer_name(name)).then_some(key));
        }
        tenant.index.reread(&reads(before).unwrap_or_default(), names);
    }

    fn update_dependents(tenant: &mut TenantCatalog, key: RuleKey, _before: Option<&Self>, after: Option<&Self>) {
        match after {
            None => drop(tenant.rule_configs.remove(key)),
            Some(rule) => {
                let config = rule.config().expect("a stored config was read before");
                tenant.rule_configs.insert(key, Arc::new(config));
            }
        }
    }

    fn touched(tenant: &TenantCatalog, _: RuleKey, before: Option<&Self>, after: Option<&Self>) -> Vec<Touched> {
        let scopes = [before, after].into_iter().flatten().flat_map(Self::all_scopes);
        scopes.filter_map(|one| scope::touched(tenant, &one)).collect()
    }

    fn is_only_about(&self, tenant: &TenantCatalog, deleted: &BTreeSet<EntityRef>) -> bool {
        self.all_scopes().iter().all(|one| scope::is_among(tenant, one, deleted))
    }

    fn unlink(&mut self, tenant: &TenantCatalog, deleted: &BTreeSet<EntityRef>) {
        self.scopes.retain(|one| !scope::is_among(tenant, one, deleted));
    }
}

impl QualificationRule {
    /// Parses the rule's config. This succeeds for every stored rule.
    pub(crate) fn config(&self) -> Option<RuleConfig> {
        RuleConfig::read(self.rule_type, &self.config, &mut Faults::new())
    }
}

/// Returns the number of values in a config's lists, including those of nested conditions. At least 1.
fn bound_values(config: &Value) -> usize {
    let lists = config.as_map().into_iter().flat_map(|members| members.values()).filter_map(Value::as_list);
    lists.flatten().map(bound_values).sum::<usize>().max(1)
}

fn is_wide(rule: &QualificationRule) -> bool {
    rule.all_scopes().iter().any(|scope| scope::is_wide(scope.scope))
}

/// Returns the names of facts and fields that a rule reads.
pub(crate) fn names_read(config: &RuleConfig) -> BTreeSet<String> {
    match config {
        RuleConfig::AttributeCondition(config) => BTreeSet::from([config.condition().0.to_string()]),
        RuleConfig::OfferAttribute(config) => BTreeSet::from([config.condition().0.to_string()]),
        RuleConfig::AnyCondition(config) => {
            config.conditions.iter().map(|test| test.condition().0.to_string()).collect()
        }
        RuleConfig::Expression(config) => formula::names_read(&config.expression).into_iter().collect(),
        RuleConfig::MetricCondition(config) => BTreeSet::from([format!("metric.{}", config.condition().0.path)]),
        RuleConfig::SegmentRequired(_) | RuleConfig::PropensityThreshold(_) | RuleConfig::RecencyCheck(_) => {
            BTreeSet::new()
        }
    }
}

fn check_config(config: &RuleConfig, tenant: &TenantCatalog, faults: &mut Faults) {
    match config {
        RuleConfig::SegmentRequired(config) => {
            text::check_words("requiredSegments", &config.required_segments, limits::LIST_ITEMS_MAX, faults);
            text::check_not_empty("requiredSegments", &config.required_segments, faults);
        }
        RuleConfig::AttributeCondition(config) => check_test(&config.attribute, &config.condition().1, tenant, faults),
        RuleConfig::AnyCondition(config) => {
            text::check_words("segments", &config.segments, limits::ANY_CONDITIONS_MAX, faults);
            text::check_count("conditions", &config.conditions, limits::ANY_CONDITIONS_MAX, faults);
            if config.segments.is_empty() {
                text::check_not_empty("conditions", &config.conditions, faults);
            }
            faults.within("conditions", |faults| {
                for (index, test) in config.conditions.iter().enumerate() {
                    faults.within(&index.to_string(), |faults| {
                        check_test(&test.attribute, &test.condition().1, tenant, faults)
                    });
                }
            });
        }
        RuleConfig::Expression(config) => {
            formula::check_condition(tenant, "expression", &config.expression, faults);
        }
        RuleConfig::PropensityThreshold(config) => {
            text::check_range("minPropensity", config.min_propensity, 0.0, 1.0, faults);
        }
        RuleConfig::RecencyCheck(config) => {
            text::check_range("minDays", config.min_days, 0.0, limits::LOOKBACK_DAYS_MAX, faults);
        }
        RuleConfig::MetricCondition(config) => {
            metric::check_named(tenant, &config.metric, config.group.as_deref(), faults);
            condition::check(config.operator, &config.value, Kind::Number, faults);
        }
        RuleConfig::OfferAttribute(config) => {
            check_attribute("field", &config.field, faults);
            let name = config.field.strip_prefix("offer.").unwrap_or(&config.field);
            match condition::kind_of_offer_field(tenant, name, faults.allows_stale()) {
                Some(kind) => condition::check(config.operator, &config.value, kind, faults),
                None => faults.add_at(
                    "field",
                    format!(
                        "no offer has a field {:?}; check the spelling, or add it to a category as a custom field",
                        shown(name)
                    ),
                ),
            }
        }
    }
    text::check_range("multiplier", config.multiplier(), 0.1, 1.0, faults);
    text::check_range("boost", config.boost(), 0.0, 10.0, faults);
}

/// Checks the fields `attribute` and `value` of a condition.
fn check_test(attribute: &str, test: &Condition, tenant: &TenantCatalog, faults: &mut Faults) {
    check_attribute("attribute", attribute, faults);
    let name = Name::from(attribute).to_string();
    if let Some(path) = name.strip_prefix("metric.")
        && let Some(reason) = metric::reference_error(tenant, path, faults.allows_stale())
    {
        faults.add_at("attribute", reason);
    }
    let kind = if faults.allows_stale() { Kind::Any } else { Lookups::new(tenant).kind_of_attribute(attribute) };
    condition::check(test.operator, &test.expected, kind, faults);
}

/// Checks a name: `age`, `customer.age`, `Postal Code` or `customer["Postal Code"]`.
pub(crate) fn check_attribute(member: &str, name: &str, faults: &mut Faults) {
    let is_quoted = Name::from(name).to_string() != name;
    let is_plain = |part: &str| text::is_column_name(part) && !part.contains(['[', ']', '"']);
    if !is_quoted && (name.len() > limits::WORD_CHARS_MAX || !name.split('.').all(is_plain)) {
        faults.add_at(member, r#"must be a name such as age, customer.age or customer["Postal Code"]"#);
    }
}
