//! The attributes, values and segments that entities expect customers to have. A write checks them against the stored
//! profiles.

use std::collections::BTreeSet;

use bincode::{Decode, Encode};

use crate::calendar::IsoDate;
use crate::catalog::kinds::EntityKind;
use crate::catalog::tenant::TenantCatalog;
use crate::catalog::validate::flow;
use crate::expr::compare::fold_case;
use crate::expr::operator::Operator;
use crate::expr::{self, Ast, BinaryOperator, Condition, Name, Namespace, NodeId, NodeKind, UnaryOperator};
use crate::fields::fault::Faults;
use crate::fields::record::Field;
use crate::model::Status;
use crate::model::flow::{FlowConfig, Node};
use crate::model::policy::PolicyConfig;
use crate::model::rule::AttributeTest;
use crate::model::rule::{RuleConfig, Scope, ScopeKind};
use crate::model::site::Site;
use crate::value::Value;

/// Maximum number of attributes, of segments and of conditions that one call checks.
const CHECKED_MAX: usize = 200;
/// Maximum length of a text value that is looked for in profiles, in bytes.
const TEXT_BYTES_MAX: usize = 256;

/// An attribute, segment or value to look for in stored profiles.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub enum Probe {
    /// Looks for an attribute or a column of a customer's row, and for the types of its values.
    Attribute(String),
    /// Looks for a segment with this name, ignoring case.
    Segment(String),
    /// Looks for a particular value of an attribute.
    Value {
        /// The attribute's name, without `customer.`.
        attribute: String,
        /// The comparison to use: `eq`, `contains`, `starts_with` or `ends_with`.
        operator: Operator,
        /// The text, number or boolean to look for.
        value: Value,
        /// True if texts that differ by case alone are equal.
        ignore_case: bool,
    },
}

/// The customer data that some entities read. It holds the first few hundred names and conditions, and drops the rest.
#[derive(Clone, Debug, Default)]
pub struct CustomerReads {
    attributes: BTreeSet<String>,
    segments: BTreeSet<String>,
    metrics: BTreeSet<String>,
    conditions: Vec<(String, Condition)>,
}

impl CustomerReads {
    /// Returns the conditions, each with the name of the attribute that it tests.
    pub fn conditions(&self) -> &[(String, Condition)] {
        &self.conditions
    }

    /// Returns the probes to run against stored profiles. Values and segments are included only if `with_data` is true,
    /// because their results reveal customer data.
    pub fn probes(&self, with_data: bool) -> Vec<Probe> {
        let mut probes: Vec<_> = self.attributes.iter().cloned().map(Probe::Attribute).collect();
        if with_data {
            probes.extend(self.segments.iter().cloned().map(Probe::Segment));
            let values = self.conditions.iter().flat_map(|(attribute, condition)| value_probes(attribute, condition));
            probes.extend(values.take(CHECKED_MAX));
        }
        probes
    }

    /// Returns the first data that `site` hides from claimed ids: its noun, its name and a remedy.
    pub(super) fn hidden_by(&self, tenant: &TenantCatalog, site: &Site) -> Option<[&str; 3]> {
        let is_listed = |name: &str| site.claimed_segments.iter().any(|listed| fold_case(listed) == fold_case(name));
        if let Some(name) = self.segments.iter().find(|name| !is_listed(name)) {
            return Some(["segment", name.as_str(), "add it to claimedSegments"]);
        }
        if let Some(name) = self.attributes.iter().find(|name| !site.claimed_attributes.contains(name)) {
            return Some(["attribute", name.as_str(), "add it to claimedAttributes"]);
        }

        let is_hidden =
            |name: &&String| tenant.metrics().by_name(name).is_some_and(|row| !row.body.counts_only_impressions());
        self.metrics.iter().find(is_hidden).map(|name| ["metric", name.as_str(), "count only impressions"])
    }

    /// Adds the customer data that an entity reads. For a flow, uses the draft in the request body `sent`, or the
    /// published version if the body has no draft.
    ///
    /// Skips paused, archived and excluded entities, so that stopping an entity never waits for a shard.
    pub fn add(&mut self, tenant: &TenantCatalog, kind: EntityKind, id: &str, sent: &Value) {
        if matches!(tenant.status(kind, id), Some(Status::Draft | Status::Active)) {
            self.add_entity(tenant, kind, id, sent);
        }
    }

    fn add_entity(&mut self, tenant: &TenantCatalog, kind: EntityKind, id: &str, sent: &Value) -> Option<()> {
        #[expect(clippy::wildcard_enum_match_arm, reason = "the other kinds read no customer data")]
        match kind {
            EntityKind::Rule => {
                let rule = tenant.rules().by_id(id)?;
                self.add_scopes(rule.body.all_scopes());
                match tenant.rule_config(rule.key)?.as_ref() {
                    RuleConfig::SegmentRequired(config) => self.add_segments(&config.required_segments),
                    RuleConfig::AttributeCondition(config) => {
                        let (name, condition) = config.condition();
                        self.add_name(&name, Some(condition));
                    }
                    RuleConfig::AnyCondition(config) => {
                        self.add_segments(&config.segments);
                        for (name, condition) in config.conditions.iter().map(AttributeTest::condition) {
                            self.add_name(&name, Some(condition));
                        }
                    }
                    RuleConfig::Expression(config) => self.add_expression(&config.expression),
                    RuleConfig::MetricCondition(config) => self.add_name(&config.condition().0, None),
                    RuleConfig::PropensityThreshold(_)
                    | RuleConfig::RecencyCheck(_)
                    | RuleConfig::OfferAttribute(_) => {}
                }
            }
            EntityKind::Model => {
                let config = tenant.models().by_id(id)?.body.typed()?;
                config.expressions().into_iter().for_each(|expression| self.add_expression(expression));
            }
            EntityKind::Policy => {
                let policy = tenant.policies().by_id(id)?;
                self.add_scopes(policy.body.all_scopes());
                let config = &**tenant.policy_config(policy.key)?;
                if let PolicyConfig::SegmentExclusion(config) = config {
                    self.add_segments(&config.exclude_segments);
                } else if let PolicyConfig::MetricCondition(config) = config {
                    self.add_name(&config.condition().0, None);
                } else if let PolicyConfig::AllowOverride(config) = config {
                    self.add_segments(&config.required_segments);
                }
            }
            EntityKind::Offer => {
                let offer = &tenant.offers().by_id(id).filter(|offer| !offer.body.emergency_excluded)?.body;
                self.add_segments(offer.eligibility.required_segments.iter().chain(&offer.preferred_segments));
            }
            EntityKind::Guardrail => self.add_expression(&tenant.guardrails().by_id(id)?.body.expression),
            EntityKind::Creative => self.add_names(tenant.creatives().by_id(id)?.body.names_read()),
            EntityKind::Category => {
                let fields = tenant.categories().by_id(id)?.body.custom_fields.iter();
                fields.filter_map(|field| field.formula.as_deref()).for_each(|formula| self.add_expression(formula));
            }
            EntityKind::Flow => match sent.as_map().and_then(|sent| sent.get("draftConfig")) {
                Some(draft) => self.add_flow(&FlowConfig::read(draft, &mut Faults::new())?),
                None => self.add_flow(&tenant.current_version(tenant.flows().key_of(id)?)?.config),
            },
            _ => {}
        }
        Some(())
    }

    fn add_flow(&mut self, config: &FlowConfig) {
        self.add_names(flow::names_read(config));
        for node in config.all_nodes() {
            if let Node::Filter(filter) = &node.node {
                filter.conditions().into_iter().for_each(|term| self.add_name(&term.name(), term.condition()));
            } else if let Node::Conditional(conditional) = &node.node {
                conditional.branches.iter().for_each(|branch| self.add_expression(&branch.when));
            } else if let Node::ScoreByExpression(score) = &node.node {
                self.add_expression(&score.formula);
            } else if let Node::SetProperties(properties) = &node.node {
                properties.set.values().for_each(|expression| self.add_expression(expression));
            }
        }
    }

    /// Adds the names of an expression, and its comparisons of a name with a literal.
    fn add_expression(&mut self, source: &str) {
        let Ok(ast) = expr::parse(source) else { return };
        ast.names().for_each(|name| self.add_name(name, None));
        for node in ast.nodes() {
            let NodeKind::Binary(operator, left, right) = node.kind else { continue };
            for (named, other) in [(left, right), (right, left)] {
                if let NodeKind::Name(name) = &ast.node(named).kind
                    && let Some((operator, value)) = comparison(operator, named == left).zip(literal(&ast, other))
                    // Unlike `eq`, `==` compares a list as a whole.
                    && value.as_list().is_some() == (operator == Operator::In)
                {
                    self.add_name(name, Some(Condition::new(operator, &value)));
                }
            }
        }
    }

    fn add_names(&mut self, names: BTreeSet<String>) {
        for path in names.iter().filter_map(|name| name.strip_prefix("customer.")) {
            self.add_name(&Name { namespace: Namespace::Customer, path: path.to_owned() }, None);
        }
    }

    fn add_name(&mut self, name: &Name, condition: Option<Condition>) {
        if name.namespace == Namespace::Metric && self.metrics.len() < CHECKED_MAX {
            self.metrics.extend(name.path.split('.').next().map(str::to_owned));
        }
        if name.namespace != Namespace::Customer {
            return;
        }
        if self.attributes.len() < CHECKED_MAX {
            self.attributes.insert(name.path.clone());
        }
        if let Some(tested) = condition.map(|condition| (name.path.clone(), condition))
            && self.conditions.len() < CHECKED_MAX
            && !self.conditions.contains(&tested)
        {
            self.conditions.push(tested);
        }
    }

    fn add_scopes(&mut self, scopes: Vec<Scope>) {
        let segments = scopes.iter().filter(|scope| scope.scope == ScopeKind::Segment);
        self.add_segments(segments.filter_map(|scope| Some(&scope.scope_id.as_ref()?.0)));
    }

    fn add_segments<'a>(&mut self, names: impl IntoIterator<Item = &'a String>) {
        let room = CHECKED_MAX - self.segments.len();
        self.segments.extend(names.into_iter().take(room).cloned());
    }
}

/// Returns the condition operator that accepts the same types and values as an expression operator.
fn comparison(operator: BinaryOperator, is_name_left: bool) -> Option<Operator> {
    use BinaryOperator as Binary;
    match operator {
        Binary::Equal | Binary::NotEqual => Some(Operator::Eq),
        Binary::Less | Binary::LessOrEqual | Binary::Greater | Binary::GreaterOrEqual => Some(Operator::Lt),
        Binary::In => Some(if is_name_left { Operator::In } else { Operator::Contains }),
        Binary::Or | Binary::And => None,
        Binary::Add | Binary::Subtract | Binary::Multiply | Binary::Divide | Binary::Remainder => None,
    }
}

/// Returns the value of a literal, a negated number or a list of such values. Returns `None` for null and other nodes.
fn literal(ast: &Ast, id: NodeId) -> Option<Value> {
    match &ast.node(id).kind {
        NodeKind::Literal(value) => Some(value.clone()).filter(|value| !value.is_missing()),
        NodeKind::Unary(UnaryOperator::Negate, number) => Some(Value::Number(-literal(ast, *number)?.as_number()?)),
        NodeKind::List(items) => {
            items.iter().map(|item| literal(ast, *item)).collect::<Option<Vec<_>>>().map(Value::list)
        }
        NodeKind::Name(_)
        | NodeKind::Unary(..)
        | NodeKind::Binary(..)
        | NodeKind::Conditional(..)
        | NodeKind::Call(..) => None,
    }
}

/// Returns a probe for each value that a condition names exactly. A bound or a date need not occur in any profile.
fn value_probes<'a>(attribute: &'a str, condition: &'a Condition) -> impl Iterator<Item = Probe> + 'a {
    use Operator as Op;
    let one = std::slice::from_ref(&condition.expected);
    let (operator, values) = match condition.operator {
        Op::Eq | Op::Neq => (Op::Eq, one),
        Op::In | Op::NotIn | Op::AnyOf | Op::AllOf => (Op::Eq, condition.expected.as_list().unwrap_or_default()),
        Op::Contains | Op::NotContains => (Op::Contains, one),
        Op::StartsWith | Op::EndsWith => (condition.operator, one),
        Op::Gt | Op::Gte | Op::Lt | Op::Lte | Op::Between | Op::Exists | Op::NotExists => (Op::Eq, &[][..]),
    };
    let is_sought = |value: &&Value| match value {
        Value::Text(text) => (1..=TEXT_BYTES_MAX).contains(&text.len()) && IsoDate::parse(text).is_none(),
        Value::Number(_) | Value::Bool(_) => true,
        Value::Null | Value::List(_) | Value::Map(_) => false,
    };
    values.iter().filter(is_sought).map(move |value| Probe::Value {
        attribute: attribute.to_owned(),
        operator,
        value: value.clone(),
        ignore_case: condition.ignore_case,
    })
}
