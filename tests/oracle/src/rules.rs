//! Qualification rules: whom they bind and whether they pass.

use std::sync::Arc;

use super::case::{Case, OfferRow};
use super::creatives::CreativeRow;
use super::flow::selects;
use super::slots::Slot;
use proffer_engine::expr::{Condition, Name};
use proffer_engine::keys::{GuardrailKey, RuleKey};
use proffer_engine::model::filter::{Combinator, FilterGroup, FilterTerm};
use proffer_engine::model::guardrail::{Guardrail, GuardrailMode};
use proffer_engine::model::offer::Eligibility;
use proffer_engine::model::rule::{QualificationRule, RuleConfig, RuleStage, Scope, ScopeKind};
use proffer_engine::model::{Entity, Status};
use proffer_engine::time::DAY_MS;

pub(super) type RuleRow = Arc<Entity<RuleKey, QualificationRule>>;

impl Case<'_> {
    /// Active rules that the flow selects, by priority (highest first), then first key.
    pub(super) fn rules(&self) -> Vec<RuleRow> {
        let bind = |rule: &&RuleRow| rule.body.status == Status::Active && selects(&self.flow.qualify, &rule.id);
        let mut rules: Vec<RuleRow> = self.catalog.rules().iter().filter(bind).cloned().collect();
        rules.sort_by_key(|rule| (std::cmp::Reverse(rule.body.priority), self.catalog.rules().first_key(rule.key)));
        rules
    }

    pub(super) fn hard_rules(&self) -> Vec<RuleRow> {
        let is_hard = |rule: &RuleRow| match rule.body.effective_stage() {
            RuleStage::Eligibility | RuleStage::Fit => true,
            RuleStage::Match | RuleStage::Ranking => false,
        };
        self.rules().into_iter().filter(is_hard).collect()
    }

    pub(super) fn config(&self, rule: &RuleRow) -> &RuleConfig {
        self.catalog.rule_config(rule.key).expect("every stored rule has a typed config")
    }

    /// Returns true if a scope of the rule takes in any proposition of `offer` in `slot`, whatever its creative.
    pub(super) fn binds(&self, rule: &RuleRow, offer: &OfferRow, slot: &Slot) -> bool {
        let is_hard = matches!(rule.body.effective_stage(), RuleStage::Eligibility | RuleStage::Fit);
        rule.body
            .all_scopes()
            .iter()
            .any(|scope| self.binds_one(scope, offer, slot) || is_hard && self.hides_scope(scope))
    }

    /// The same for one scope.
    pub(super) fn binds_one(&self, scope: &Scope, offer: &OfferRow, slot: &Slot) -> bool {
        let id = scope.scope_id.as_ref().map_or("", |id| id.0.as_str());
        let is = |reference: &Option<proffer_engine::model::Ref>| reference.as_ref().is_some_and(|own| own.0 == id);
        match scope.scope {
            ScopeKind::Global => true,
            ScopeKind::Segment => self.is_in_segment(id),
            ScopeKind::Channel => self.catalog.channels().key_of(id) == Some(slot.channel),
            ScopeKind::Category => is(&offer.body.category_id),
            ScopeKind::Subcategory => is(&offer.body.sub_category_id),
            ScopeKind::Offer => offer.id == id,
            ScopeKind::Placement => self.catalog.placements().key_of(id) == Some(slot.placement),
            ScopeKind::Creative => false,
        }
    }

    /// Returns true if one of the scopes is this creative.
    pub(super) fn binds_creative(scopes: &[Scope], creative: &CreativeRow) -> bool {
        scopes.iter().any(|scope| {
            scope.scope == ScopeKind::Creative && scope.scope_id.as_ref().is_some_and(|id| id.0 == creative.id)
        })
    }

    /// Returns true if the customer and request pass a rule about `offer`.
    pub(super) fn passes(&self, rule: &RuleRow, offer: &OfferRow) -> bool {
        match self.config(rule) {
            RuleConfig::SegmentRequired(config) => self.is_in_all(&config.required_segments),
            RuleConfig::AttributeCondition(config) => self.holds(config.condition(), offer),
            RuleConfig::OfferAttribute(config) => self.holds(config.condition(), offer),
            RuleConfig::Expression(config) => self.is_true(&config.expression, offer),
            RuleConfig::PropensityThreshold(config) => self.meets_threshold(config.min_propensity, offer),
            RuleConfig::RecencyCheck(config) => self.is_recent_enough(config.min_days, offer),
            RuleConfig::MetricCondition(config) => self.holds(config.condition(), offer),
            RuleConfig::AnyCondition(config) => {
                config.conditions.iter().any(|test| self.holds(test.condition(), offer))
                    || config.segments.chunks(1).any(|segment| self.is_in_all(segment))
            }
        }
    }

    pub(super) fn holds(&self, (name, condition): (Name, Condition), offer: &OfferRow) -> bool {
        condition.holds(&self.value(&name, offer), &self.calendar) && !self.hides(&name, offer)
    }

    /// Active guardrails of a mode, by priority (highest first), then first key.
    pub(super) fn guardrails(&self, mode: GuardrailMode) -> Vec<Arc<Entity<GuardrailKey, Guardrail>>> {
        let all = self.catalog.guardrails().iter().cloned();
        let mut found: Vec<_> = all.filter(|row| row.body.status == Status::Active && row.body.mode == mode).collect();
        found.sort_by_key(|row| (std::cmp::Reverse(row.body.priority), self.catalog.guardrails().first_key(row.key)));
        found
    }

    /// Returns true if `offer` meets a guardrail.
    pub(super) fn meets(&self, guardrail: &Guardrail, offer: &OfferRow) -> bool {
        self.is_true(&guardrail.expression, offer)
    }

    /// Returns true if `offer` meets a filter.
    pub(super) fn passes_filter(&self, filter: &FilterGroup, offer: &OfferRow) -> bool {
        let mut terms = filter.conditions.iter().map(|term| match term {
            FilterTerm::Condition(condition) if self.hides(&condition.name(), offer) => false,
            FilterTerm::Condition(condition) => {
                let actual = self.value(&condition.name(), offer);
                match condition.condition() {
                    Some(test) => test.holds(&actual, &self.calendar),
                    None => condition.pattern().is_ok_and(|pattern| pattern.is_in(&actual)),
                }
            }
            FilterTerm::Group(group) => self.passes_filter(group, offer),
        });
        match filter.combinator {
            Combinator::And => terms.all(|holds| holds),
            Combinator::Or => terms.any(|holds| holds),
        }
    }

    /// Returns true if the offer's own `eligibility` lets the customer have it.
    pub(super) fn is_eligible(&self, offer: &OfferRow) -> bool {
        let Eligibility { propensity_threshold, recency, required_segments, model_reference: _ } =
            &offer.body.eligibility;
        propensity_threshold.is_none_or(|least| self.is_likely_enough(least, offer))
            && recency.is_none_or(|days| self.is_recent_enough(days, offer))
            && self.is_in_all(required_segments)
    }

    /// Never shown, or last shown at least `days` × 24 hours ago.
    fn is_recent_enough(&self, days: f64, offer: &OfferRow) -> bool {
        let last = self.profile.last_shown(offer.key);
        last.is_none_or(|last| self.now().since_ms(last) as f64 >= days * DAY_MS as f64)
    }
}
