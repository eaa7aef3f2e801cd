//! Validates contact policies.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::catalog::entity::{Authored, Context, Findings, entity_ref_of, resolve_all, survives};
use crate::catalog::outcomes::IMPRESSION;
use crate::catalog::tables::index::EntityRef;
use crate::catalog::tenant::TenantCatalog;
use crate::catalog::validate::common::{condition, metric, scope, text};
use crate::catalog::value_kind::Kind;
use crate::fields::fault::Faults;
use crate::fields::record::Field;
use crate::keys::PolicyKey;
use crate::limits::{self, ROLLING_TIMES};
use crate::model::offer::{Enforcement, Offer};
use crate::model::policy::{ContactPolicy, PolicyConfig, PolicyType};
use crate::model::rule::{Scope, ScopeKind};
use crate::value::{Members, Value};

impl Authored for ContactPolicy {
    const ROWS_MAX: usize = 10_000;
    const UNIQUE_NAME: bool = false;
    const MERGED: &'static [&'static str] = &["config"];
    const DEPENDENT: &'static [(&'static str, &'static str)] =
        &[("ruleType", "config"), ("scope", "scopeId"), ("scope", "scopes"), ("scopes", "scopeId")];

    fn stand_in() -> Value {
        Value::map([("name", Value::text("-")), ("ruleType", Value::text("allow_override"))])
    }

    /// Drops the stored `config` if the patch brings a config for another policy type.
    fn forget(stored: &mut Members, patch: &Members) {
        let is_retyped = patch.get("ruleType").is_some_and(|sent| Some(sent) != stored.get("ruleType"));
        if is_retyped && patch.contains_key("config") {
            stored.remove("config");
        }
    }

    fn check(&mut self, context: &Context<'_, Self>, findings: &mut Findings) {
        let faults = &mut findings.faults;
        text::check_name("name", &self.name, faults);
        text::check_description(&self.description, faults);
        scope::check(context.tenant, self.scope, &mut self.scope_id, &mut self.scopes, faults);
        if let Some(before) = context.before.filter(|_| !context.is_revert) {
            scope::check_not_emptied(&before.body.scopes, self.scope, &self.scopes, faults);
        }
        faults.within("config", |faults| {
            if let Some(mut config) = PolicyConfig::read(self.rule_type, &self.config, faults) {
                // An archived policy may keep a condition whose metric is archived by now.
                let stored = context.checked_before(self.status).and_then(Self::config);
                let is_unchanged = stored.is_some_and(|stored| stored.write() == config.write());
                if !(is_unchanged && matches!(config, PolicyConfig::MetricCondition(_))) {
                    check_config(&mut config, context.tenant, faults);
                }
                check_strictness(&config, &self.all_scopes(), faults);
                if let PolicyConfig::AllowOverride(after) = &config
                    && let Some(PolicyConfig::AllowOverride(before)) = context.before.and_then(|row| row.body.config())
                    && !context.is_revert
                    && after.required_segments.is_empty()
                    && !before.required_segments.is_empty()
                {
                    faults.add_at(
                        "requiredSegments",
                        "must not become empty, because the override would then apply to every customer; \
                         keep a segment, or pause the policy",
                    );
                }
                self.config = config.write();
            }
        });
    }

    fn references(&self, tenant: &TenantCatalog) -> Vec<EntityRef> {
        let mut entities = scope::references(tenant, &self.all_scopes());
        if let Some(PolicyConfig::MutualExclusion(config)) = self.config() {
            entities.extend(config.offer_ids.iter().filter_map(|offer| entity_ref_of::<Offer>(tenant, offer)));
        }
        entities
    }

    fn update_dependents(tenant: &mut TenantCatalog, key: PolicyKey, _before: Option<&Self>, after: Option<&Self>) {
        match after {
            None => drop(tenant.policy_configs.remove(&key)),
            Some(policy) => {
                let config = policy.config().expect("a stored config was read before");
                tenant.policy_configs.insert(key, Arc::new(config));
            }
        }
    }

    fn is_only_about(&self, tenant: &TenantCatalog, deleted: &BTreeSet<EntityRef>) -> bool {
        if self.rule_type == PolicyType::MutualExclusion
            && let Some(PolicyConfig::MutualExclusion(config)) = self.config()
            && config.offer_ids.iter().filter(|id| survives::<Offer>(tenant, id, deleted)).count() < 2
        {
            return true;
        }
        self.all_scopes().iter().all(|one| scope::is_among(tenant, one, deleted))
    }

    fn unlink(&mut self, tenant: &TenantCatalog, deleted: &BTreeSet<EntityRef>) {
        self.scopes.retain(|one| !scope::is_among(tenant, one, deleted));
        if let Some(PolicyConfig::MutualExclusion(mut config)) = self.config() {
            config.offer_ids.retain(|id| survives::<Offer>(tenant, id, deleted));
            self.config = config.write();
        }
    }
}

impl ContactPolicy {
    /// Parses the policy's config. This succeeds for every stored policy.
    pub(crate) fn config(&self) -> Option<PolicyConfig> {
        PolicyConfig::read(self.rule_type, &self.config, &mut Faults::new())
    }
}

fn check_config(config: &mut PolicyConfig, tenant: &TenantCatalog, faults: &mut Faults) {
    match config {
        PolicyConfig::FrequencyCap(config) => {
            let limits = [
                ("maxPerDay", config.max_per_day),
                ("maxPerWeek", config.max_per_week),
                ("maxPerMonth", config.max_per_month),
                ("maxTotal", config.max_total),
            ];
            if limits.iter().all(|(_, limit)| limit.is_none()) {
                faults.add("must have at least one of maxPerDay, maxPerWeek, maxPerMonth and maxTotal");
            }
            for (member, limit) in limits {
                text::check_limit(member, limit, ROLLING_TIMES, faults);
            }
        }
        PolicyConfig::Cooldown(config) => {
            text::check_positive("cooldownHours", config.cooldown_hours, limits::LOOKBACK_DAYS_MAX * 24.0, faults);
        }
        PolicyConfig::BudgetExhausted(config) => {
            if !config.check_impressions && !config.check_daily_budget {
                faults.add("must set checkImpressions or checkDailyBudget to true");
            }
        }
        PolicyConfig::OutcomeBased(config) => {
            check_days("lookbackDays", config.lookback_days, faults);
            text::check_count("outcomes", &config.outcomes, limits::LIST_ITEMS_MAX, faults);
            text::check_not_empty("outcomes", &config.outcomes, faults);
            faults.within("outcomes", |faults| {
                for (index, word) in config.outcomes.iter().enumerate() {
                    match tenant.outcomes().get(word) {
                        None => faults.add_at_with(&index.to_string(), || tenant.outcomes().unknown(word)),
                        Some(outcome) if outcome.key == IMPRESSION => {
                            faults.add_at(
                                &index.to_string(),
                                "cannot be impression; to limit impressions, use a frequency_cap or cooldown policy",
                            );
                        }
                        Some(_) => {}
                    }
                }
            });
        }
        PolicyConfig::SegmentExclusion(config) => {
            text::check_words("excludeSegments", &config.exclude_segments, limits::LIST_ITEMS_MAX, faults);
            text::check_not_empty("excludeSegments", &config.exclude_segments, faults);
        }
        PolicyConfig::TimeWindow(config) => {
            text::check_weekdays("allowedDays", &config.allowed_days, faults);
            match (config.start, config.end) {
                (Some(start), Some(end)) => {
                    if start == end {
                        faults.add_at("end", "must differ from start");
                    }
                }
                (Some(_), None) => faults.add_at("end", "is required when start is set"),
                (None, Some(_)) => faults.add_at("start", "is required when end is set"),
                (None, None) => {
                    if config.allowed_days.is_empty() {
                        faults.add("must have allowedDays, or both start and end");
                    }
                }
            }
        }
        PolicyConfig::MutualExclusion(config) => {
            check_days("lookbackDays", config.lookback_days, faults);
            text::check_count("offerIds", &config.offer_ids, limits::LIST_ITEMS_MAX, faults);
            if config.offer_ids.len() <= limits::LIST_ITEMS_MAX {
                resolve_all::<Offer>(tenant, "offerIds", &mut config.offer_ids, faults);
            }
            if config.offer_ids.len() < 2 {
                faults.add_at("offerIds", "must list at least two offers");
            }
        }
        PolicyConfig::CrossChannelCap(config) => {
            text::check_limit("maxTotal", Some(config.max_total), ROLLING_TIMES, faults);
            check_days("periodDays", config.period_days, faults);
        }
        PolicyConfig::CustomerTotalCap(config) => {
            text::check_limit("maxTotal", Some(config.max_total), ROLLING_TIMES, faults)
        }
        PolicyConfig::AllowOverride(config) => {
            text::check_words("requiredSegments", &config.required_segments, limits::LIST_ITEMS_MAX, faults);
        }
        PolicyConfig::CategorySuppression(config) => check_days("lookbackDays", config.lookback_days, faults),
        PolicyConfig::MetricCondition(config) => {
            metric::check_named(tenant, &config.metric, config.group.as_deref(), faults);
            condition::check(config.operator, &config.value, Kind::Number, faults);
        }
    }
}

/// Refuses a strict policy that counts by sub-category. Shards reserve no units per sub-category, as offers can move.
fn check_strictness(config: &PolicyConfig, scopes: &[Scope], faults: &mut Faults) {
    let counts_by_scope = match config {
        PolicyConfig::FrequencyCap(config) => config.enforcement == Enforcement::Strict,
        PolicyConfig::Cooldown(config) => config.enforcement == Enforcement::Strict,
        PolicyConfig::CustomerTotalCap(_)
        | PolicyConfig::CrossChannelCap(_)
        | PolicyConfig::BudgetExhausted(_)
        | PolicyConfig::OutcomeBased(_)
        | PolicyConfig::SegmentExclusion(_)
        | PolicyConfig::TimeWindow(_)
        | PolicyConfig::MutualExclusion(_)
        | PolicyConfig::AllowOverride(_)
        | PolicyConfig::CategorySuppression(_)
        | PolicyConfig::MetricCondition(_) => false,
    };
    if counts_by_scope && scopes.iter().any(|scope| scope.scope == ScopeKind::Subcategory) {
        faults.add_at(
            "enforcement",
            "cannot be strict for a policy that counts by sub-category; use soft, or choose another scope",
        );
    }
}

fn check_days(member: &str, days: f64, faults: &mut Faults) {
    text::check_positive(member, days, limits::LOOKBACK_DAYS_MAX, faults);
}
