//! Compiled qualification rules: their conditions, the effect of a failure, and their scopes.

use std::sync::Arc;

use super::checks::Check;
use super::facts::{OfferFacts, is_true};
use crate::calendar::UTC;
use crate::catalog::TenantCatalog;
use crate::expr::{self, Condition, Name, Namespace, Program, Resolver, Source};
use crate::keys::{CategoryKey, ChannelKey, CreativeKey, OfferKey, PlacementKey, RuleKey, SubCategoryKey};
use crate::limits::CELL_STEPS_MAX;
use crate::model::Entity;
use crate::model::rule::{QualificationRule, RuleConfig, RuleStage, Scope, ScopeKind};
use crate::profile::state::Profile;
use crate::snapshot::slots::{Field, Names};
use crate::time::DAY_MS;
use crate::value::Value;

/// The effect of a rule on the offers it applies to.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Effect {
    /// A failure removes.
    Hard,
    /// A failure multiplies the score.
    Match {
        /// By this.
        multiplier: f64,
    },
    /// A pass multiplies the score.
    Ranking {
        /// By this.
        boost: f64,
    },
}

/// The condition of a rule.
#[derive(Clone, Debug, PartialEq)]
pub enum Predicate {
    /// The same for every offer.
    Request(Check),
    /// An expression that reads the offer is true.
    Program(Arc<Program>),
    /// A field of the offer compares so.
    Field {
        /// Number of the field.
        field: u16,
        /// The test of it.
        condition: Condition,
    },
    /// The offer was not shown for so many days.
    Recency {
        /// Days of 24 hours.
        days: f64,
    },
    /// P of the offer is not below this.
    Propensity {
        /// 0–1.
        least: f64,
    },
}

impl Predicate {
    /// The answer for one offer.
    pub(crate) fn holds(&self, at: &OfferFacts<'_, '_>, profile: Option<&Profile>) -> bool {
        match self {
            Predicate::Request(check) => check.holds(at.facts),
            Predicate::Program(program) => is_true(&program.eval(at)),
            Predicate::Field { field, condition } => {
                at.facts.meter.holds(condition, &expr::Environment::offer(at, *field), at.facts.calendar)
            }
            Predicate::Recency { days } => {
                let last = profile.and_then(|profile| profile.last_shown(at.block.keys[at.position as usize]));
                last.is_none_or(|last| at.facts.now.since_ms(last) as f64 >= days * DAY_MS as f64)
            }
            Predicate::Propensity { least } => at.propensity().value >= *least,
        }
    }

    /// Returns true if the answer depends on which offer it is, its history aside.
    pub(crate) fn looks_at_offers(&self) -> bool {
        match self {
            Predicate::Program(_) | Predicate::Field { .. } | Predicate::Propensity { .. } => true,
            Predicate::Request(_) | Predicate::Recency { .. } => false,
        }
    }

    /// Returns true if any of these fields of the offer is read, except by computed ones.
    pub(crate) fn reads_any(&self, fields: &[u16]) -> bool {
        match self {
            Predicate::Program(program) => program.offer_fields().iter().any(|field| fields.contains(field)),
            Predicate::Field { field, .. } => fields.contains(field),
            Predicate::Request(_) | Predicate::Recency { .. } | Predicate::Propensity { .. } => false,
        }
    }

    /// The answer, if offer `at` alone decides it: no fact, time or history is read.
    pub(crate) fn answer_from_offer(&self, at: &OfferFacts<'_, '_>) -> Option<bool> {
        let reads_only_stored =
            |fields: &[u16]| fields.iter().all(|field| at.block.fields[usize::from(*field)].is_stored(at.position));
        let settled = match self {
            Predicate::Request(Check::Constant(_)) => true,
            Predicate::Request(_) | Predicate::Recency { .. } | Predicate::Propensity { .. } => false,
            Predicate::Program(program) => {
                program.facts().is_empty() && !program.reads_time() && reads_only_stored(program.offer_fields())
            }
            Predicate::Field { field, .. } => reads_only_stored(std::slice::from_ref(field)),
        };
        settled.then(|| at.facts.meter.lend(CELL_STEPS_MAX, || self.holds(at, None)))?
    }
}

/// A compiled rule.
#[derive(Clone, Debug)]
pub struct Rule {
    /// The key of the rule.
    pub key: RuleKey,
    /// Highest first, then by key.
    pub priority: u8,
    /// The effect of the rule.
    pub effect: Effect,
    /// The condition of the rule.
    pub predicate: Predicate,
}

impl Rule {
    /// Compiles a rule of the catalog.
    pub(crate) fn new(
        catalog: &TenantCatalog,
        names: &mut Names,
        rule: &Entity<RuleKey, QualificationRule>,
    ) -> Option<Self> {
        let config = catalog.rule_config(rule.key)?;
        let effect = match rule.body.effective_stage() {
            RuleStage::Eligibility | RuleStage::Fit => Effect::Hard,
            RuleStage::Match => Effect::Match { multiplier: config.multiplier() },
            RuleStage::Ranking => Effect::Ranking { boost: config.boost() },
        };
        let predicate = compile_predicate(names, config);
        Some(Rule { key: rule.key, priority: rule.body.priority.0, effect, predicate })
    }

    /// Sorts as rules are applied: priority, then key.
    pub(crate) fn order(&self) -> (std::cmp::Reverse<u8>, RuleKey) {
        (std::cmp::Reverse(self.priority), self.key)
    }
}

fn compile_predicate(names: &mut Names, config: &RuleConfig) -> Predicate {
    match config {
        RuleConfig::SegmentRequired(config) => Predicate::Request(require_segments(names, &config.required_segments)),
        RuleConfig::AttributeCondition(config) => compare_name(names, config.condition()),
        RuleConfig::Expression(config) => compile_expression(names, &config.expression),
        RuleConfig::PropensityThreshold(config) => {
            // 0 is below every P.
            match config.min_propensity {
                ..=0.0 => Predicate::Request(Check::Constant(true)),
                least => Predicate::Propensity { least },
            }
        }
        RuleConfig::RecencyCheck(config) => Predicate::Recency { days: config.min_days },
        RuleConfig::MetricCondition(config) => compare_name(names, config.condition()),
        RuleConfig::OfferAttribute(config) => compare_name(names, config.condition()),
    }
}

/// Compiles the predicate whether an expression is true.
pub(crate) fn compile_expression(names: &mut Names, expression: &str) -> Predicate {
    match program(names, expression) {
        None => Predicate::Request(Check::Constant(false)),
        Some(program) => match program.constant() {
            Some(value) => Predicate::Request(Check::Constant(is_true(value))),
            None if program.reads_offer() => Predicate::Program(Arc::new(program)),
            None => Predicate::Request(Check::Program(Arc::new(program))),
        },
    }
}

/// A check for all of these segments.
pub(crate) fn require_segments(names: &mut Names, segments: &[String]) -> Check {
    let mut numbers: Vec<u32> = segments.iter().map(|segment| names.segment(segment)).collect();
    numbers.sort_unstable();
    numbers.dedup();
    if numbers.is_empty() { Check::Constant(true) } else { Check::Segments(numbers.into()) }
}

/// `name operator expected`, as a predicate.
pub(crate) fn compare_name(names: &mut Names, (name, condition): (Name, Condition)) -> Predicate {
    match names.resolve(&name) {
        Source::Offer(field) => Predicate::Field { field, condition },
        Source::Fact(slot) => Predicate::Request(Check::Condition { slot, condition }),
        // An unknown name is null, in any zone.
        Source::Constant(null) => Predicate::Request(Check::Constant(condition.holds(&null, &UTC))),
    }
}

/// Compiles an expression of the catalog; `None` for one that does not parse (none is stored).
pub(crate) fn program(names: &mut Names, text: &str) -> Option<Program> {
    let ast = expr::parse(text).ok()?;
    Some(expr::compile(&ast, names))
}

impl Resolver for Names {
    fn resolve(&mut self, name: &Name) -> Source {
        let found = match &name.namespace {
            Namespace::Bare => self.field(Field::of_offer(&name.path, false)).map(Source::Offer),
            Namespace::Offer => self.field(Field::of_offer(&name.path, true)).map(Source::Offer),
            Namespace::Customer | Namespace::Attributes | Namespace::Context | Namespace::Other(_) => {
                self.fact(name).map(Source::Fact)
            }
            Namespace::Metric => self.metric(&name.path),
        };
        found.unwrap_or(Source::Constant(Value::Null))
    }
}

/// The scopes that a rule or policy applies to. Scope kinds are OR-ed. References to deleted entities match nothing.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Scopes {
    /// Everything.
    pub global: bool,
    /// Customers of these segments.
    pub segments: Vec<u32>,
    /// Propositions on these channels.
    pub channels: Vec<ChannelKey>,
    /// Offers of these categories.
    pub categories: Vec<CategoryKey>,
    /// Offers of these sub-categories.
    pub sub_categories: Vec<SubCategoryKey>,
    /// These offers.
    pub offers: Vec<OfferKey>,
    /// These creatives.
    pub creatives: Vec<CreativeKey>,
    /// Propositions in these placements.
    pub placements: Vec<PlacementKey>,
}

impl Scopes {
    pub(crate) fn new(catalog: &TenantCatalog, names: &mut Names, scopes: &[Scope]) -> Self {
        let mut found = Scopes::default();
        for Scope { scope, scope_id } in scopes {
            let id = scope_id.as_ref().map_or("", |id| id.0.as_str());
            match scope {
                ScopeKind::Global => found.global = true,
                ScopeKind::Segment => found.segments.push(names.segment(id)),
                ScopeKind::Channel => found.channels.extend(catalog.channels().key_of(id)),
                ScopeKind::Category => found.categories.extend(catalog.categories().key_of(id)),
                ScopeKind::Subcategory => found.sub_categories.extend(catalog.sub_categories().key_of(id)),
                ScopeKind::Offer => found.offers.extend(catalog.offers().key_of(id)),
                ScopeKind::Creative => found.creatives.extend(catalog.creatives().key_of(id)),
                ScopeKind::Placement => found.placements.extend(catalog.placements().key_of(id)),
            }
        }
        found.offers.sort_unstable();
        found.offers.dedup();
        found
    }

    /// Returns true if nothing but categories is named.
    pub(crate) fn is_only_categories(&self) -> bool {
        let Scopes { global, segments, channels, categories: _, sub_categories, offers, creatives, placements } = self;
        !global
            && segments.is_empty()
            && channels.is_empty()
            && sub_categories.is_empty()
            && offers.is_empty()
            && creatives.is_empty()
            && placements.is_empty()
    }

    /// Returns true if more than listed offers and creatives is bound.
    pub(crate) fn is_wide(&self) -> bool {
        self.global
            || !self.segments.is_empty()
            || !self.channels.is_empty()
            || !self.categories.is_empty()
            || !self.sub_categories.is_empty()
            || !self.placements.is_empty()
    }
}

/// All rules (or policies), or named ones.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Selector<K> {
    /// All active ones.
    All,
    /// These, sorted.
    Named(Vec<K>),
}

impl<K: Ord> Selector<K> {
    /// Returns true if `key` is selected.
    pub fn selects(&self, key: &K) -> bool {
        match self {
            Selector::All => true,
            Selector::Named(keys) => keys.binary_search(key).is_ok(),
        }
    }
}
