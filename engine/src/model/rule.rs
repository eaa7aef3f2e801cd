//! Qualification rules: the tests that decide whether a customer may get an offer.

use crate::expr::operator::{OnMissing, Operator};
use crate::expr::{Condition, Name, Namespace};
use crate::fields::record::{choice, record};
use crate::fields::shape::Limit::{Items, Range};
use crate::fields::tagged::tagged;
use crate::limits::{ANY_CONDITIONS_MAX, LIST_ITEMS_MAX, LOOKBACK_DAYS_MAX};
use crate::model::{Ref, Status};
use crate::value::Value;

record! {
    /// A test of the customer, the request or the offer that removes offers or changes their scores.
    pub struct QualificationRule {
        /// Display name.
        pub name: String => "name",
        /// Notes for your team. Decisions do not use them.
        pub description: String => "description" = String::new(),
        /// Only active rules apply.
        pub status: Status => "status" = Status::Active,
        /// The kind of entity that the rule is limited to, such as a category. Default: the rule applies to every
        /// offer.
        pub scope: Option<ScopeKind> => "scope" = None,
        /// The entity that the rule is limited to, by id or name. Required unless the scope is `global`.
        pub scope_id: Option<Ref> => "scopeId" = None,
        /// Several scopes, instead of `scope`. The rule applies wherever at least one of them matches.
        pub scopes: Vec<Scope> => "scopes" = Vec::new(),
        /// The effect of the rule. `eligibility` and `fit` remove an offer that fails, `match` lowers its score, and
        /// `ranking` boosts an offer that passes. Default: `match` for propensity and recency rules, otherwise
        /// `eligibility`.
        pub stage: Option<RuleStage> => "stage" = None,
        /// The type of test. It determines the fields of `config`.
        pub rule_type: RuleType => "ruleType",
        /// The settings of the test. An update replaces them as a whole: a setting that it omits returns to its default.
        /// Responses include every default.
        pub config: Value as RuleConfig => "config",
        /// The rule's place in explanations, from 0 to 100. Higher priorities come first.
        pub priority: crate::model::Percent => "priority" = crate::model::Percent(50),
    }
}

record! {
    /// One scope that a rule or policy applies to.
    pub struct Scope {
        /// The kind of entity, such as a category or a channel.
        pub scope: ScopeKind => "scope",
        /// The entity, by id or name. A segment is always given by name. Required unless the scope is `global`.
        pub scope_id: Option<Ref> => "scopeId" = None,
    }
}

choice! {
    /// The kinds of scope that a rule or policy can have.
    pub enum ScopeKind {
        /// Every offer.
        Global => "global",
        /// The customers in one segment.
        Segment => "segment",
        /// The requests on one channel.
        Channel => "channel",
        /// The offers of one category.
        Category => "category",
        /// The offers of one sub-category.
        Subcategory => "subcategory",
        /// One offer.
        Offer => "offer",
        /// One creative.
        Creative => "creative",
        /// The propositions in one placement.
        Placement => "placement",
    }
}

choice! {
    /// The stage of a rule, which sets the effect of a failure.
    pub enum RuleStage {
        /// Removes an offer that fails the rule, because the customer may not get it.
        Eligibility => "eligibility",
        /// Removes an offer that fails the rule, because it does not suit the customer.
        Fit => "fit",
        /// Multiplies the score by `config.multiplier` if the rule fails.
        Match => "match",
        /// Multiplies the score by `config.boost` if the rule passes.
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
        /// Passes if the customer meets at least one of several conditions, or is in one of several segments.
        AnyCondition(AnyCondition) => "any_condition",
    }
}

record! {
    /// The settings of a `segment_required` rule.
    pub struct SegmentRequired {
        /// The segments that the customer must be in. All of them are required.
        pub required_segments: Vec<String> => "requiredSegments"; Items(1, LIST_ITEMS_MAX),
        /// In the `match` stage, multiplies the score of an offer that fails the rule. From 0.1 to 1. Default: 0.5.
        pub multiplier: Option<f64> => "multiplier" = None; Range(0.1, 1.0),
        /// In the `ranking` stage, multiplies the score of an offer that passes the rule. From 0 to 10. Default: 1.
        pub boost: Option<f64> => "boost" = None; Range(0.0, 10.0),
    }
}

record! {
    /// The settings of an `attribute_condition` rule.
    pub struct AttributeCondition {
        /// The attribute to test, such as `age` or `context.device`. A name without a prefix is a customer attribute.
        /// Write a name with spaces as `customer["Postal Code"]`.
        pub attribute: String => "attribute",
        /// The operator that compares the attribute with the value.
        pub operator: Operator => "operator",
        /// The value to compare with. Operators such as `in` and `between` take a list. Omit it for `exists` and
        /// `not_exists`.
        pub value: Value => "value" = Value::Null,
        /// The rule's result if the attribute has no value.
        pub on_missing: OnMissing => "onMissing" = OnMissing::Fail,
        /// Compares text without regard to upper and lower case.
        pub ignore_case: bool => "ignoreCase" = false,
        /// In the `match` stage, multiplies the score of an offer that fails the rule. From 0.1 to 1. Default: 0.5.
        pub multiplier: Option<f64> => "multiplier" = None; Range(0.1, 1.0),
        /// In the `ranking` stage, multiplies the score of an offer that passes the rule. From 0 to 10. Default: 1.
        pub boost: Option<f64> => "boost" = None; Range(0.0, 10.0),
    }
}

record! {
    /// The settings of an `expression` rule.
    pub struct ExpressionRule {
        /// The condition that must be true, such as `customer.age >= 18`.
        pub expression: String => "expression",
        /// In the `match` stage, multiplies the score of an offer that fails the rule. From 0.1 to 1. Default: 0.5.
        pub multiplier: Option<f64> => "multiplier" = None; Range(0.1, 1.0),
        /// In the `ranking` stage, multiplies the score of an offer that passes the rule. From 0 to 10. Default: 1.
        pub boost: Option<f64> => "boost" = None; Range(0.0, 10.0),
    }
}

record! {
    /// The settings of a `propensity_threshold` rule.
    pub struct PropensityThreshold {
        /// The lowest propensity that passes, from 0 to 1. Propensity is the estimated chance of a positive response.
        pub min_propensity: f64 => "minPropensity"; Range(0.0, 1.0),
        /// In the `match` stage, multiplies the score of an offer that fails the rule. From 0.1 to 1. Default: 0.5.
        pub multiplier: Option<f64> => "multiplier" = None; Range(0.1, 1.0),
        /// In the `ranking` stage, multiplies the score of an offer that passes the rule. From 0 to 10. Default: 1.
        pub boost: Option<f64> => "boost" = None; Range(0.0, 10.0),
    }
}

record! {
    /// The settings of a `recency_check` rule.
    pub struct RecencyCheck {
        /// The number of days that must have passed since the customer last saw the offer.
        pub min_days: f64 => "minDays"; Range(0.0, LOOKBACK_DAYS_MAX),
        /// In the `match` stage, multiplies the score of an offer that fails the rule. From 0.1 to 1. Default: 0.5.
        pub multiplier: Option<f64> => "multiplier" = None; Range(0.1, 1.0),
        /// In the `ranking` stage, multiplies the score of an offer that passes the rule. From 0 to 10. Default: 1.
        pub boost: Option<f64> => "boost" = None; Range(0.0, 10.0),
    }
}

record! {
    /// The settings of a `metric_condition` rule.
    pub struct MetricCondition {
        /// The name of the behavioral metric to test.
        pub metric: String => "metric",
        /// If the metric is grouped by an event property, the property value whose group is tested.
        pub group: Option<String> => "group" = None,
        /// The operator that compares the metric with the value.
        pub operator: Operator => "operator",
        /// The value to compare with. Operators such as `in` and `between` take a list. Omit it for `exists` and
        /// `not_exists`.
        pub value: Value => "value" = Value::Null,
        /// In the `match` stage, multiplies the score of an offer that fails the rule. From 0.1 to 1. Default: 0.5.
        pub multiplier: Option<f64> => "multiplier" = None; Range(0.1, 1.0),
        /// In the `ranking` stage, multiplies the score of an offer that passes the rule. From 0 to 10. Default: 1.
        pub boost: Option<f64> => "boost" = None; Range(0.0, 10.0),
    }
}

record! {
    /// The settings of an `offer_attribute` rule.
    pub struct OfferAttribute {
        /// The offer field to test: a built-in field such as `productType`, or a custom field.
        pub field: String => "field",
        /// The operator that compares the field with the value.
        pub operator: Operator => "operator",
        /// The value to compare with. Operators such as `in` and `between` take a list. Omit it for `exists` and
        /// `not_exists`.
        pub value: Value => "value" = Value::Null,
        /// The rule's result if the offer has no value for the field.
        pub on_missing: OnMissing => "onMissing" = OnMissing::Fail,
        /// Compares text without regard to upper and lower case.
        pub ignore_case: bool => "ignoreCase" = false,
        /// In the `match` stage, multiplies the score of an offer that fails the rule. From 0.1 to 1. Default: 0.5.
        pub multiplier: Option<f64> => "multiplier" = None; Range(0.1, 1.0),
        /// In the `ranking` stage, multiplies the score of an offer that passes the rule. From 0 to 10. Default: 1.
        pub boost: Option<f64> => "boost" = None; Range(0.0, 10.0),
    }
}

record! {
    /// The settings of an `any_condition` rule. It needs at least one condition or segment.
    pub struct AnyCondition {
        /// The conditions, of which the customer must meet one. The list may be empty if there are segments.
        pub conditions: Vec<AttributeTest> => "conditions"; Items(0, ANY_CONDITIONS_MAX),
        /// The segments whose members pass whatever the conditions say.
        pub segments: Vec<String> => "segments" = Vec::new(); Items(0, ANY_CONDITIONS_MAX),
        /// In the `match` stage, multiplies the score of an offer that fails the rule. From 0.1 to 1. Default: 0.5.
        pub multiplier: Option<f64> => "multiplier" = None; Range(0.1, 1.0),
        /// In the `ranking` stage, multiplies the score of an offer that passes the rule. From 0 to 10. Default: 1.
        pub boost: Option<f64> => "boost" = None; Range(0.0, 10.0),
    }
}

record! {
    /// One condition of an `any_condition` rule. Its fields mean the same as in an `attribute_condition` rule.
    pub struct AttributeTest {
        /// The attribute to test, such as `age` or `context.device`.
        pub attribute: String => "attribute",
        /// The operator that compares the attribute with the value.
        pub operator: Operator => "operator",
        /// The value to compare with. Operators such as `in` and `between` take a list.
        pub value: Value => "value" = Value::Null,
        /// The condition's result if the attribute has no value.
        pub on_missing: OnMissing => "onMissing" = OnMissing::Fail,
        /// Compares text without regard to upper and lower case.
        pub ignore_case: bool => "ignoreCase" = false,
    }
}

impl AttributeTest {
    /// Returns the name of the value to test, and the condition that tests it.
    pub fn condition(&self) -> (Name, Condition) {
        let Self { operator, on_missing, ignore_case, .. } = *self;
        let name = Name::from(self.attribute.as_str()).or_in(Namespace::Customer);
        (name, Condition { operator, expected: self.value.clone(), on_missing, ignore_case })
    }
}

impl AttributeCondition {
    /// Returns the name of the value to test, and the condition that tests it.
    pub fn condition(&self) -> (Name, Condition) {
        let Self { operator, on_missing, ignore_case, .. } = *self;
        let name = Name::from(self.attribute.as_str()).or_in(Namespace::Customer);
        (name, Condition { operator, expected: self.value.clone(), on_missing, ignore_case })
    }
}

impl OfferAttribute {
    /// Returns the name of the value to test, and the condition that tests it.
    pub fn condition(&self) -> (Name, Condition) {
        let Self { operator, on_missing, ignore_case, .. } = *self;
        let name = Name::from(self.field.as_str()).or_in(Namespace::Offer);
        (name, Condition { operator, expected: self.value.clone(), on_missing, ignore_case })
    }
}

impl MetricCondition {
    /// Returns the name of the value to test, and the condition that tests it.
    pub fn condition(&self) -> (Name, Condition) {
        (Name::of_metric(&self.metric, self.group.as_deref()), Condition::new(self.operator, &self.value))
    }
}

impl RuleConfig {
    /// Returns the score multiplier for a failed `match` rule: `config.multiplier`, or 0.5.
    pub fn multiplier(&self) -> f64 {
        self.factors().0.unwrap_or(0.5)
    }

    /// Returns the score multiplier for a passed `ranking` rule: `config.boost`, or 1.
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
            RuleConfig::AnyCondition(config) => (config.multiplier, config.boost),
        }
    }
}

impl QualificationRule {
    /// Returns the rule's scopes: `scopes` if given, otherwise the single `scope`, which defaults to global.
    pub fn all_scopes(&self) -> Vec<Scope> {
        single_or_several(self.scope, self.scope_id.as_ref(), &self.scopes)
    }

    /// Returns the rule's stage, or the default stage of its type.
    pub fn effective_stage(&self) -> RuleStage {
        let is_soft = matches!(self.rule_type, RuleType::PropensityThreshold | RuleType::RecencyCheck);
        self.stage.unwrap_or(if is_soft { RuleStage::Match } else { RuleStage::Eligibility })
    }
}

/// Returns `scopes`, or the single scope of a rule or policy if `scopes` is empty.
pub fn single_or_several(scope: Option<ScopeKind>, scope_id: Option<&Ref>, scopes: &[Scope]) -> Vec<Scope> {
    if scopes.is_empty() {
        vec![Scope { scope: scope.unwrap_or(ScopeKind::Global), scope_id: scope_id.cloned() }]
    } else {
        scopes.to_vec()
    }
}
