//! Qualification rules: may this profile get this offer?

use crate::expr::operator::{OnMissing, Operator};
use crate::expr::{Condition, Name, Namespace};
use crate::fields::record::{choice, record};
use crate::fields::tagged::tagged;
use crate::model::{Ref, Status};
use crate::value::Value;

record! {
    /// A rule over profile, request and offer. `config` holds the members its `rule_type` names; the catalog reads it
    /// with [`RuleConfig::read`] and stores it canonical.
    pub struct QualificationRule {
        /// Display name.
        pub name: String => "name",
        /// Free text.
        pub description: String => "description" = String::new(),
        /// Only active rules bind.
        pub status: Status => "status" = Status::Active,
        /// The kind of scope that selects the offers the rule applies to.
        pub scope: Option<ScopeKind> => "scope" = None,
        /// The thing of that kind.
        pub scope_id: Option<Ref> => "scopeId" = None,
        /// Several scopes, OR-ed, instead of `scope`.
        pub scopes: Vec<Scope> => "scopes" = Vec::new(),
        /// The stage, which sets the effect of a failure; the default depends on the rule type.
        pub stage: Option<RuleStage> => "stage" = None,
        /// The type of test.
        pub rule_type: RuleType => "ruleType",
        /// Its parameters.
        pub config: Value as RuleConfig => "config",
        /// Order in explanations, 0–100, highest first.
        pub priority: crate::model::Percent => "priority" = crate::model::Percent(50),
    }
}

record! {
    /// One scope of a rule or policy.
    pub struct Scope {
        /// Kind of thing.
        pub scope: ScopeKind => "scope",
        /// The target of the scope; required unless global. A segment is given by name, everything else by reference.
        pub scope_id: Option<Ref> => "scopeId" = None,
    }
}

choice! {
    /// The kinds of scope that a rule or policy can have.
    pub enum ScopeKind {
        /// Every offer.
        Global => "global",
        /// Profiles of a segment.
        Segment => "segment",
        /// Requests on a channel.
        Channel => "channel",
        /// Offers of a category.
        Category => "category",
        /// Offers of a sub-category.
        Subcategory => "subcategory",
        /// One offer.
        Offer => "offer",
        /// One creative.
        Creative => "creative",
        /// Propositions in a placement.
        Placement => "placement",
    }
}

choice! {
    /// The stage of a rule, which sets the effect of a failure.
    pub enum RuleStage {
        /// Hard: removes.
        Eligibility => "eligibility",
        /// Hard: removes.
        Fit => "fit",
        /// Soft: multiplies the score by `config.multiplier` when it fails.
        Match => "match",
        /// Multiplies the score by `config.boost` when it passes.
        Ranking => "ranking",
    }
}

tagged! {
    /// The type of test that a rule performs.
    pub enum RuleType => "ruleType";

    /// The typed `config` of a rule.
    pub enum RuleConfig {
        /// Passes if the customer is in all of the listed segments.
        SegmentRequired(SegmentRequired) => "segment_required",
        /// Compares an attribute of the customer or the request with a value.
        AttributeCondition(AttributeCondition) => "attribute_condition",
        /// Passes if an expression is true.
        Expression(ExpressionRule) => "expression",
        /// Passes if the customer is likely enough to respond to the offer.
        PropensityThreshold(PropensityThreshold) => "propensity_threshold",
        /// Passes if the customer has not seen the offer for a number of days.
        RecencyCheck(RecencyCheck) => "recency_check",
        /// Compares one of the customer's behavioral metrics with a value.
        MetricCondition(MetricCondition) => "metric_condition",
        /// Compares a field of the offer with a value.
        OfferAttribute(OfferAttribute) => "offer_attribute",
    }
}

record! {
    /// Config of `segment_required`.
    pub struct SegmentRequired {
        /// All of these.
        pub required_segments: Vec<String> => "requiredSegments",
        /// Score factor of a failure at stage match, 0.1–1.
        pub multiplier: Option<f64> => "multiplier" = None,
        /// Score factor of a pass at stage ranking, 0–10.
        pub boost: Option<f64> => "boost" = None,
    }
}

record! {
    /// Config of `attribute_condition`.
    pub struct AttributeCondition {
        /// Name; a bare one is `customer.x`. Any attribute can be named as `customer["Postal Code"]`.
        pub attribute: String => "attribute",
        /// The comparison operator.
        pub operator: Operator => "operator",
        /// With what; a list for in, not_in, between; absent for exists, not_exists.
        pub value: Value => "value" = Value::Null,
        /// The behavior when the attribute is missing.
        pub on_missing: OnMissing => "onMissing" = OnMissing::Fail,
        /// Texts that differ by case alone are equal.
        pub ignore_case: bool => "ignoreCase" = false,
        /// Score factor of a failure at stage match, 0.1–1.
        pub multiplier: Option<f64> => "multiplier" = None,
        /// Score factor of a pass at stage ranking, 0–10.
        pub boost: Option<f64> => "boost" = None,
    }
}

record! {
    /// Config of `expression`.
    pub struct ExpressionRule {
        /// Passes when true.
        pub expression: String => "expression",
        /// Score factor of a failure at stage match, 0.1–1.
        pub multiplier: Option<f64> => "multiplier" = None,
        /// Score factor of a pass at stage ranking, 0–10.
        pub boost: Option<f64> => "boost" = None,
    }
}

record! {
    /// Config of `propensity_threshold`.
    pub struct PropensityThreshold {
        /// Least P, 0–1.
        pub min_propensity: f64 => "minPropensity",
        /// Score factor of a failure at stage match, 0.1–1.
        pub multiplier: Option<f64> => "multiplier" = None,
        /// Score factor of a pass at stage ranking, 0–10.
        pub boost: Option<f64> => "boost" = None,
    }
}

record! {
    /// Config of `recency_check`.
    pub struct RecencyCheck {
        /// Least days since the last impression of the offer.
        pub min_days: f64 => "minDays",
        /// Score factor of a failure at stage match, 0.1–1.
        pub multiplier: Option<f64> => "multiplier" = None,
        /// Score factor of a pass at stage ranking, 0–10.
        pub boost: Option<f64> => "boost" = None,
    }
}

record! {
    /// Config of `metric_condition`.
    pub struct MetricCondition {
        /// Name of a behavioral metric.
        pub metric: String => "metric",
        /// The group to read, if the metric is grouped by a property.
        pub group: Option<String> => "group" = None,
        /// The comparison operator.
        pub operator: Operator => "operator",
        /// With what.
        pub value: Value => "value" = Value::Null,
        /// Score factor of a failure at stage match, 0.1–1.
        pub multiplier: Option<f64> => "multiplier" = None,
        /// Score factor of a pass at stage ranking, 0–10.
        pub boost: Option<f64> => "boost" = None,
    }
}

record! {
    /// Config of `offer_attribute`.
    pub struct OfferAttribute {
        /// Built-in field of the offer, else custom field.
        pub field: String => "field",
        /// The comparison operator.
        pub operator: Operator => "operator",
        /// With what.
        pub value: Value => "value" = Value::Null,
        /// The behavior when the field is missing.
        pub on_missing: OnMissing => "onMissing" = OnMissing::Fail,
        /// Texts that differ by case alone are equal.
        pub ignore_case: bool => "ignoreCase" = false,
        /// Score factor of a failure at stage match, 0.1–1.
        pub multiplier: Option<f64> => "multiplier" = None,
        /// Score factor of a pass at stage ranking, 0–10.
        pub boost: Option<f64> => "boost" = None,
    }
}

impl AttributeCondition {
    /// Returns the name that is read, and the condition on it.
    pub fn condition(&self) -> (Name, Condition) {
        let Self { operator, on_missing, ignore_case, .. } = *self;
        let name = Name::from(self.attribute.as_str()).or_in(Namespace::Customer);
        (name, Condition { operator, expected: self.value.clone(), on_missing, ignore_case })
    }
}

impl OfferAttribute {
    /// Returns the name that is read, and the condition on it.
    pub fn condition(&self) -> (Name, Condition) {
        let Self { operator, on_missing, ignore_case, .. } = *self;
        let name = Name::from(self.field.as_str()).or_in(Namespace::Offer);
        (name, Condition { operator, expected: self.value.clone(), on_missing, ignore_case })
    }
}

impl MetricCondition {
    /// Returns the name that is read, and the condition on it.
    pub fn condition(&self) -> (Name, Condition) {
        (Name::of_metric(&self.metric, self.group.as_deref()), Condition::new(self.operator, &self.value))
    }
}

impl RuleConfig {
    /// `config.multiplier`, by default 0.5.
    pub fn multiplier(&self) -> f64 {
        self.factors().0.unwrap_or(0.5)
    }

    /// `config.boost`, by default 1.
    pub fn boost(&self) -> f64 {
        self.factors().1.unwrap_or(1.0)
    }

    fn factors(&self) -> (Option<f64>, Option<f64>) {
        match self {
            RuleConfig::SegmentRequired(config) => (config.multiplier, config.boost),
            RuleConfig::AttributeCondition(config) => (config.multiplier, config.boost),
            RuleConfig::Expression(config) => (config.multiplier, config.boost),
            RuleConfig::PropensityThreshold(config) => (config.multiplier, config.boost),
            RuleConfig::RecencyCheck(config) => (config.multiplier, config.boost),
            RuleConfig::MetricCondition(config) => (config.multiplier, config.boost),
            RuleConfig::OfferAttribute(config) => (config.multiplier, config.boost),
        }
    }
}

impl QualificationRule {
    /// The scopes that apply: `scopes` if given, else the single one (default global).
    pub fn all_scopes(&self) -> Vec<Scope> {
        single_or_several(self.scope, self.scope_id.as_ref(), &self.scopes)
    }

    /// The stage that applies: the one given, else the rule type's default.
    pub fn effective_stage(&self) -> RuleStage {
        let is_soft = matches!(self.rule_type, RuleType::PropensityThreshold | RuleType::RecencyCheck);
        self.stage.unwrap_or(if is_soft { RuleStage::Match } else { RuleStage::Eligibility })
    }
}

/// The scopes of a rule or policy that may name one or several.
pub fn single_or_several(scope: Option<ScopeKind>, scope_id: Option<&Ref>, scopes: &[Scope]) -> Vec<Scope> {
    if scopes.is_empty() {
        vec![Scope { scope: scope.unwrap_or(ScopeKind::Global), scope_id: scope_id.cloned() }]
    } else {
        scopes.to_vec()
    }
}
