//! Compiled decision flows: the candidate offers, the rules and policies to apply, and the scoring plan.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::interner::Interner;
use super::references::ReferenceSource;
use super::slots::{CUSTOMER, FACTORS_FROM, Names};
use crate::catalog::TenantCatalog;
use crate::catalog::unroll::{InForce, Unrolled};
use crate::expr::{self, Name, Namespace, Program, Resolver, Source};
use crate::keys::{
    CategoryKey, ChannelKey, FlowKey, ModelKey, OfferKey, PolicyKey, RuleKey, SchemaKey, Slot, SubCategoryKey,
};
use crate::limits::LEARNERS_PER_FLOW;
use crate::model::algorithm::{ModelConfig, ModelType};
use crate::model::flow::branch::Conditional;
use crate::model::flow::objective::Objectives;
use crate::model::flow::scoring::{
    ExpressionScore, FACTOR_NAMES, FormulaWeights, ImpactBlend, Relevance, Score, ScoreMethod,
};
use crate::model::flow::{
    Arbitration, ControlGroupAction, DecisionFlow, EnrichSource, Inventory, InventoryScope, Node, PlacementMatchMode,
    ResponseFormat, Selection, SelectionMode,
};
use crate::model::schema::SchemaEntity;
use crate::model::{Entity, Ref, Status};
use crate::profile::command::decision::RemovalReason;
use crate::snapshot::logic::lower::{Patterns, lower_filter, program};
use crate::snapshot::logic::predicate::{Check, Predicate};
use crate::snapshot::logic::rules::Selector;
use crate::snapshot::logic::screens::Screen;

/// A compiled flow.
#[derive(Clone, Debug)]
pub struct Flow {
    /// The key of the flow; `None` for the built-in base flow.
    pub key: Option<FlowKey>,
    /// The flow's published version number.
    pub version: u32,
    /// True if the flow is active and published.
    pub active: bool,
    /// True if responses contain only IDs, scores and ranks.
    pub compact: bool,
    /// Index of the flow's set of candidate offers in [`Parts::inventories`].
    pub inventory: usize,
    /// True if offers without a matching creative are dropped.
    pub require_creative: bool,
    /// The rule for matching creatives to a slot's placement.
    pub mode: PlacementMatchMode,
    /// The rows to load as facts, in order.
    pub enrich: Vec<Loading>,
    /// The index, in [`Parts::rules`], of the set of rules that the flow applies; `None` if no rules apply.
    pub rules: Option<usize>,
    /// The index, in [`Parts::policies`], of the set of contact policies that the flow applies; `None` if no policies
    /// apply.
    pub policies: Option<usize>,
    /// The flow's filter tests that offers must pass, in order.
    pub screens: Vec<Screen>,
    /// Index of the scoring plan for channels without an override.
    pub plan: usize,
    /// Index of the scoring plan for each channel with an override.
    pub channel_plans: BTreeMap<ChannelKey, usize>,
    /// Maximum number of candidates that remain after ranking.
    pub most: u32,
    /// The method that distributes offers among slots, unless the request overrides it.
    pub arbitration: Arbitration,
    /// The computed fields to include in responses. An empty list includes all.
    pub computed: Vec<String>,
    /// The properties added to each proposition, by name.
    pub properties: BTreeMap<Arc<str>, Program>,
    /// The sorted keys of the online learners that the flow trains.
    pub learners: Vec<ModelKey>,
    /// The flow's holdout experiment, if one is enabled.
    pub experiment: Option<CompiledExperiment>,
    /// The branches, if conditionals split the flow. The other fields then hold the settings common to all branches.
    pub fork: Option<Box<Fork>>,
}

impl Flow {
    /// Returns the index of the scoring plan for `channel`.
    pub fn plan_on(&self, channel: ChannelKey) -> usize {
        self.channel_plans.get(&channel).copied().unwrap_or(self.plan)
    }
}

/// An enrichment step, which loads the columns of a row as facts.
#[derive(Clone, Debug, PartialEq)]
pub enum Loading {
    /// Loads the customer's own row.
    Own {
        /// The key of the schema.
        schema: SchemaKey,
        /// Index of the namespace that the columns are loaded into.
        namespace: u16,
        /// The columns to load. An empty list loads all columns.
        fields: Vec<String>,
    },
    /// Loads a reference row, which all customers share.
    Shared {
        /// The index, in [`Parts::references`], of the schema and columns to load.
        source: usize,
        /// The fact whose value is the name of the row to load.
        name: Slot,
    },
}

/// An enabled experiment.
#[derive(Clone, Debug, PartialEq)]
pub struct CompiledExperiment {
    /// The name of the experiment.
    pub key: String,
    /// The percentage of customers held out.
    pub percent: f64,
    /// The action for held-out customers.
    pub action: ControlGroupAction,
    /// The attribution window for outcomes, in days.
    pub window_days: u32,
}

/// The set of candidate offers.
#[derive(Clone, Debug, PartialEq)]
pub enum CompiledInventory {
    /// Every general offer.
    All,
    /// The offers of these categories and sub-categories.
    Categories(Vec<CategoryKey>, Vec<SubCategoryKey>),
    /// The listed offers.
    Named(Vec<OfferKey>),
    /// The intersection of these inventories.
    Common(Vec<CompiledInventory>),
}

/// The scoring method, factor weights and model that apply to an offer.
#[derive(Clone, Debug, PartialEq)]
pub struct WeightSet {
    /// The scoring formula.
    pub method: ScoreMethod,
    /// The exponents of the formula's factors.
    pub weights: FormulaWeights,
    /// The model that provides the propensity (P). Without a model, P is learned from outcomes alone.
    pub model: Option<ModelKey>,
}

impl WeightSet {
    /// Returns the weights if uplift (τ) is part of the score.
    pub fn uplift(&self) -> Option<&FormulaWeights> {
        Some(&self.weights).filter(|weights| self.method == ScoreMethod::Formula && weights.uplift_weight > 0.0)
    }

    /// Returns the exponent of the propensity (P) in the score.
    pub fn propensity_weight(&self) -> f64 {
        match self.method {
            ScoreMethod::PriorityWeighted => 0.0,
            ScoreMethod::Propensity => 1.0,
            ScoreMethod::Formula => self.weights.propensity_weight,
        }
    }
}

/// The scoring settings that a flow uses on one channel: its default weights, and the weights that override them for
/// some offers.
#[derive(Clone, Debug, PartialEq)]
pub struct Plan {
    /// Weights of offers that no override matches.
    pub base: WeightSet,
    /// Weight overrides as (category, product type, weights). The first match wins.
    pub overrides: Vec<(Option<Option<CategoryKey>>, Option<String>, WeightSet)>,
    /// The signals that make up the relevance factor (R).
    pub relevance: Relevance,
    /// The blend of values that makes up the impact factor (I).
    pub impact: Option<ImpactBlend>,
    /// The model that provides uplift (τ). Without one, all customers are treated alike.
    pub uplift: Option<ModelKey>,
    /// A custom scoring formula, which replaces the scoring method.
    pub formula: Option<Arc<Program>>,
    /// True if the custom formula reads propensity (P).
    pub formula_reads_propensity: bool,
    /// True if the custom formula reads uplift (τ).
    pub formula_reads_uplift: bool,
    /// The objectives that replace the method's score.
    pub objectives: Option<Objectives>,
    /// True if priority alone gives the score, as a holdout with action `priority_only` does.
    pub priority_only: bool,
}

/// Weights that leave every factor out of the score.
const NO_WEIGHTS: FormulaWeights = FormulaWeights {
    propensity_weight: 0.0,
    relevance_weight: 0.0,
    impact_weight: 0.0,
    emphasis_weight: 0.0,
    uplift_weight: 0.0,
    uplift_scale: 0.1,
};

const NO_RELEVANCE: Relevance =
    Relevance { channel_match: None, freshness: None, segment_match: None, half_life_days: 7.0 };

impl Plan {
    /// Returns the plan that scores by offer priority and creative weight.
    pub fn priority_weighted() -> Self {
        Plan {
            base: WeightSet { method: ScoreMethod::PriorityWeighted, weights: NO_WEIGHTS, model: None },
            overrides: Vec::new(),
            relevance: NO_RELEVANCE,
            impact: None,
            uplift: None,
            formula: None,
            formula_reads_propensity: false,
            formula_reads_uplift: false,
            objectives: None,
            priority_only: false,
        }
    }

    /// Returns the plan that scores by offer priority alone.
    pub fn priority_only() -> Self {
        Plan { priority_only: true, ..Plan::priority_weighted() }
    }

    fn by_expression(catalog: &TenantCatalog, names: &mut Names, score: &ExpressionScore) -> Self {
        let formula = expr::parse(&score.formula).ok().map(|ast| expr::compile(&ast, &mut Factored(names)));
        let plain = Plan::priority_weighted();
        Plan {
            base: WeightSet { model: find_model(catalog, score.model_key.as_deref()), ..plain.base },
            relevance: score.relevance.clone(),
            impact: score.impact.clone(),
            uplift: find_model(catalog, score.uplift_model_key.as_deref()),
            // None is published that does not parse.
            formula: formula.map(Arc::new),
            formula_reads_propensity: score.names_propensity(),
            formula_reads_uplift: score.names_uplift(),
            ..plain
        }
    }

    fn new(catalog: &TenantCatalog, score: &Score, channel: Option<ChannelKey>) -> Self {
        let weights = score.formula.clone().unwrap_or(NO_WEIGHTS);
        let model = find_model(catalog, score.model_key.as_deref());
        let base = WeightSet { method: score.method, weights, model };
        let applying = score.overrides.iter().filter(|other| {
            let named = other.channel.as_ref().map(|named| catalog.channels().key_of(&named.0));
            named.is_none_or(|named| named.is_some() && named == channel)
        });
        let overrides = applying.map(|other| {
            let set = WeightSet {
                method: other.method.unwrap_or(base.method),
                weights: other.formula.clone().unwrap_or_else(|| base.weights.clone()),
                model: other.model_key.as_deref().map_or(base.model, |key| find_model(catalog, Some(key))),
            };
            let category = other.category.as_ref().map(|category| catalog.categories().key_of(&category.0));
            (category, other.product_type.clone(), set)
        });
        Plan {
            overrides: overrides.collect(),
            base: base.clone(),
            relevance: score.relevance.clone(),
            impact: score.impact.clone(),
            uplift: find_model(catalog, score.uplift_model_key.as_deref()),
            ..Plan::priority_weighted()
        }
    }
}

/// Returns the model named `key`; `None` if it does not exist, which flows from earlier releases allow.
fn find_model(catalog: &TenantCatalog, key: Option<&str>) -> Option<ModelKey> {
    Some(catalog.model_by_key(key?)?.key)
}

/// The compiled parts that flows share, without duplicates.
#[derive(Clone, Debug, Default)]
pub struct Parts {
    /// The distinct sets of candidate offers.
    pub inventories: Interner<CompiledInventory>,
    /// Selections of rules.
    pub rules: Interner<Selector<RuleKey>>,
    /// Selections of policies.
    pub policies: Interner<Selector<PolicyKey>>,
    /// Scoring plans.
    pub plans: Interner<Plan>,
    /// The predicates of filters and hard guardrails.
    pub tests: Interner<Predicate>,
    /// The compiled regular expressions of filters.
    pub patterns: Patterns,
    /// The distinct ways in which flows load reference rows: each is a schema, a namespace and a list of columns.
    pub references: Interner<ReferenceSource>,
}

impl Flow {
    /// Builds an inactive flow with the settings that apply where no node sets them.
    fn empty(parts: &mut Parts) -> Self {
        Flow {
            key: None,
            version: 0,
            active: false,
            compact: false,
            inventory: parts.inventories.number(CompiledInventory::All),
            require_creative: false,
            mode: PlacementMatchMode::Any,
            enrich: Vec::new(),
            rules: None,
            policies: None,
            screens: Vec::new(),
            plan: parts.plans.number(Plan::priority_weighted()),
            channel_plans: BTreeMap::new(),
            most: 50,
            arbitration: Arbitration::Greedy,
            computed: Vec::new(),
            properties: BTreeMap::new(),
            learners: Vec::new(),
            experiment: None,
            fork: None,
        }
    }

    /// Builds the base flow, which decides when no other flow applies.
    pub(crate) fn base(catalog: &TenantCatalog, parts: &mut Parts) -> Self {
        let schemas = catalog
            .schemas()
            .iter()
            .filter(|schema| schema.body.status == Status::Active && schema.body.entity_type == SchemaEntity::Customer);
        Flow {
            active: true,
            enrich: schemas
                .map(|schema| Loading::Own { schema: schema.key, namespace: CUSTOMER, fields: Vec::new() })
                .collect(),
            rules: Some(parts.rules.number(Selector::All)),
            policies: Some(parts.policies.number(Selector::All)),
            ..Flow::empty(parts)
        }
    }

    /// Assigns a namespace number to each prefix under which the published version of `flow` loads rows.
    pub(crate) fn name_prefixes(catalog: &TenantCatalog, names: &mut Names, flow: FlowKey) {
        for node in catalog.current_version(flow).iter().flat_map(|version| version.config.all_nodes()) {
            if let Node::Enrich(enrich) = &node.node {
                enrich.sources.iter().for_each(|source| _ = names.namespace(&source.prefix));
            }
        }
    }

    /// Compiles the last published version of a flow. A flow that was never published is inactive.
    pub(crate) fn new(
        catalog: &TenantCatalog,
        names: &mut Names,
        parts: &mut Parts,
        authored: &Entity<FlowKey, DecisionFlow>,
    ) -> Self {
        let mut compiler = Compiler { catalog, names, parts, authored };
        let Ok(unrolled) = InForce::now(catalog).unroll(authored.key, &[]) else {
            return compiler.unpublished();
        };
        let mut flow = compiler.way(&unrolled);
        flow.fork = unrolled.open.map(|conditional| Box::new(compiler.fork(conditional, &mut Vec::new())));
        flow
    }
}

/// Resolves the names in a scoring formula, mapping score factors to their reserved field numbers.
struct Factored<'n>(&'n mut Names);

impl Resolver for Factored<'_> {
    fn resolve(&mut self, name: &Name) -> Source {
        let factors = FACTOR_NAMES.iter().zip(FACTORS_FROM..);
        let mut factors = factors.filter(|(factor, _)| name.namespace == Namespace::Bare && name.path == **factor);
        factors.next().map_or_else(|| self.0.resolve(name), |(_, number)| Source::Offer(number))
    }
}

/// A branch point in a flow. The first condition that holds selects the branch.
#[derive(Clone, Debug)]
pub struct Fork {
    /// The branch conditions, in evaluation order.
    whens: Vec<Check>,
    /// The target of each condition, followed by the target for when no condition holds.
    pub(super) targets: Vec<BranchTarget>,
}

/// The destination of a flow's branch: a nested branch point or a compiled flow.
#[derive(Clone, Debug)]
pub(super) enum BranchTarget {
    /// A nested branch point.
    Fork(Fork),
    /// The end of the branching: a flow without branches, compiled from the nodes on the path that leads here.
    Way(Box<Flow>),
}

impl Fork {
    /// Returns the flow of the branch that a request takes. O(conditions).
    pub(crate) fn choose(&self, holds: impl Fn(&Check) -> bool) -> &Flow {
        let mut fork = self;
        loop {
            let taken = fork.whens.iter().position(&holds).unwrap_or(fork.whens.len());
            match &fork.targets[taken] {
                BranchTarget::Fork(next) => fork = next,
                BranchTarget::Way(flow) => return flow,
            }
        }
    }
}

struct Compiler<'a> {
    catalog: &'a TenantCatalog,
    names: &'a mut Names,
    parts: &'a mut Parts,
    authored: &'a Entity<FlowKey, DecisionFlow>,
}

impl Compiler<'_> {
    /// Returns an inactive flow with default settings, and with the authored flow's key and, if it is published, its
    /// version and experiment.
    fn unpublished(&mut self) -> Flow {
        let (catalog, authored) = (self.catalog, self.authored);
        let published = catalog.current_version(authored.key);
        let experiment = published.and_then(|version| version.config.flow_config.experiment.as_ref());
        Flow {
            key: Some(authored.key),
            version: published.map_or(0, |version| version.number),
            experiment: experiment.filter(|experiment| experiment.enabled).map(|experiment| CompiledExperiment {
                key: experiment.key.clone().unwrap_or_else(|| authored.body.key.clone()),
                percent: experiment.holdout_percent,
                action: experiment.control_group_action,
                window_days: experiment.window_days,
            }),
            ..Flow::empty(self.parts)
        }
    }

    fn fork(&mut self, conditional: &Conditional, choices: &mut Vec<usize>) -> Fork {
        let whens = conditional.branches.iter().map(|branch| match program(self.names, &branch.when) {
            Some(program) => Check::Program(Arc::new(program)),
            None => Check::Constant(false),
        });
        let whens: Vec<Check> = whens.collect();
        let targets = (0..=whens.len()).map(|choice| {
            choices.push(choice);
            let target = self.branch_target(choices);
            choices.pop();
            target
        });
        Fork { targets: targets.collect(), whens }
    }

    fn branch_target(&mut self, choices: &mut Vec<usize>) -> BranchTarget {
        let catalog = self.catalog;
        match InForce::now(catalog).unroll(self.authored.key, choices) {
            Ok(Unrolled { open: Some(conditional), .. }) => BranchTarget::Fork(self.fork(conditional, choices)),
            Ok(unrolled) => BranchTarget::Way(Box::new(self.way(&unrolled))),
            // None is published that cannot be unrolled.
            Err(_) => BranchTarget::Way(Box::new(self.unpublished())),
        }
    }

    /// Compiles one path through a flow's branches. The result is active only if all flows that it calls are.
    fn way(&mut self, unrolled: &Unrolled<'_>) -> Flow {
        let catalog = self.catalog;
        let is_active = |flow: FlowKey| {
            catalog.flows().get(flow).is_some_and(|row| row.body.status == Status::Active)
                && catalog.current_version(flow).is_some()
        };
        let mut flow = self.unpublished();
        flow.active = is_active(self.authored.key) && unrolled.called.iter().all(|called| is_active(*called));
        let (names, parts) = (&mut *self.names, &mut *self.parts);
        let (mut inventories, mut rules, mut policies) = (Vec::new(), None, None);
        let (mut score, mut formula) = (None::<&Score>, None::<&ExpressionScore>);
        let mut objectives = None::<&Objectives>;
        for step in &unrolled.steps {
            match step.node {
                Node::Inventory(inventory) => inventories.push(compile_inventory(catalog, inventory)),
                Node::MatchCreatives(config) => {
                    flow.require_creative = config.require_creative;
                    flow.mode = config.placement_match_mode;
                }
                Node::Enrich(enrich) => {
                    flow.enrich.extend(enrich.sources.iter().filter_map(|source| load(catalog, names, parts, source)));
                }
                Node::Qualify(selection) => select(&mut rules, selection, |id| catalog.rules().key_of(id)),
                Node::ContactPolicy(selection) => {
                    select(&mut policies, selection, |id| catalog.policies().key_of(id));
                }
                Node::Filter(filter) => {
                    let tests = lower_filter(names, &mut parts.patterns, filter);
                    let tests = tests.into_iter().map(|test| parts.tests.number(test));
                    let node = catalog.current_version(step.flow).map_or(u16::MAX, |of| of.config.place_of(step.id));
                    let reason = RemovalReason::Filter { flow: step.flow, node };
                    flow.screens.extend(tests.map(|test| Screen { test, reason }));
                }
                Node::Score(config) => (score, formula) = (Some(&**config), None),
                Node::ScoreByExpression(config) => (score, formula) = (None, Some(&**config)),
                Node::Optimize(config) => objectives = Some(&config.objectives),
                Node::SetProperties(config) => {
                    let set =
                        config.set.iter().filter_map(|(name, text)| Some((Arc::from(&**name), program(names, text)?)));
                    flow.properties.extend(set);
                }
                Node::Rank(rank) => flow.most = rank.max_candidates,
                Node::Compute(compute) => flow.computed.clone_from(&compute.fields),
                Node::Response(response) => flow.compact = response.response_format == ResponseFormat::Compact,
                Node::Group(group) => flow.arbitration = group.arbitration,
                // These are unrolled.
                Node::Conditional(_) | Node::CallFlow(_) => {}
            }
        }
        let mut number = |channel: Option<ChannelKey>| {
            let plan = match (score, formula) {
                (Some(score), _) => Plan::new(catalog, score, channel),
                (None, Some(formula)) => Plan::by_expression(catalog, names, formula),
                (None, None) => Plan::priority_weighted(),
            };
            parts.plans.number(Plan { objectives: objectives.cloned(), ..plan })
        };
        let overrides = score.map_or(&[][..], |score| &score.overrides).iter();
        let named = overrides.filter_map(|other| catalog.channels().key_of(&other.channel.as_ref()?.0));
        flow.plan = number(None);
        flow.channel_plans = named.map(|channel| (channel, number(Some(channel)))).collect();
        let of_score = score.map(Score::model_keys).into_iter().flatten();
        flow.learners = learners(catalog, of_score.chain(formula.and_then(|formula| formula.model_key.as_deref())));
        inventories.retain(|inventory| *inventory != CompiledInventory::All);
        flow.inventory = parts.inventories.number(match inventories.len() {
            0 => CompiledInventory::All,
            1 => inventories.remove(0),
            _ => CompiledInventory::Common(inventories),
        });
        flow.rules = rules.map(|selector| parts.rules.number(selector));
        flow.policies = policies.map(|selector| parts.policies.number(selector));
        flow
    }
}

/// Returns the online learners among the models `keys` and their champions and challengers, up to the decision limit.
fn learners<'k>(catalog: &TenantCatalog, keys: impl Iterator<Item = &'k str>) -> Vec<ModelKey> {
    let mut learners = BTreeSet::new();
    for row in keys.filter_map(|key| catalog.model_by_key(key)) {
        let config = row.body.typed();
        let members = config.iter().filter_map(ModelConfig::members).flatten();
        let members = members.filter_map(|key| catalog.model_by_key(key));
        let all = std::iter::once(row).chain(members);
        learners.extend(all.filter(|row| row.body.model_type == ModelType::OnlineLearner).map(|row| row.key));
    }
    learners.into_iter().take(LEARNERS_PER_FLOW).collect()
}

/// Compiles an enrichment source into a loading step. Returns `None` if the source's schema is not active.
fn load(catalog: &TenantCatalog, names: &mut Names, parts: &mut Parts, source: &EnrichSource) -> Option<Loading> {
    let schema = catalog.schemas().by_id(&source.schema_id.0).filter(|schema| schema.body.status == Status::Active)?;
    let (schema, entity_type) = (schema.key, schema.body.entity_type);
    let namespace = names.namespace(&source.prefix)?;
    let fields = source.fields.clone();
    Some(match entity_type {
        SchemaEntity::Customer => Loading::Own { schema, namespace, fields },
        SchemaEntity::Reference => Loading::Shared {
            name: names.fact(&source.key_name())?,
            source: parts.references.number(ReferenceSource { schema, namespace, fields }),
        },
    })
}

fn compile_inventory(catalog: &TenantCatalog, inventory: &Inventory) -> CompiledInventory {
    match inventory.scope {
        InventoryScope::All => CompiledInventory::All,
        InventoryScope::Category => CompiledInventory::Categories(
            inventory.category_ids.iter().filter_map(|id| catalog.categories().key_of(&id.0)).collect(),
            inventory.sub_category_ids.iter().filter_map(|id| catalog.sub_categories().key_of(&id.0)).collect(),
        ),
        InventoryScope::Manual => CompiledInventory::Named(
            inventory.offer_ids.iter().filter_map(|id| catalog.offers().key_of(&id.0)).collect(),
        ),
    }
}

/// Adds the rules or policies that one flow node selects to `into`. Several nodes select the union of their selections.
fn select<K: Ord>(into: &mut Option<Selector<K>>, selection: &Selection, find: impl Fn(&str) -> Option<K>) {
    let mut keys = match (selection.mode, into.take()) {
        (SelectionMode::All, _) | (_, Some(Selector::All)) => {
            *into = Some(Selector::All);
            return;
        }
        (SelectionMode::Selected, None) => Vec::new(),
        (SelectionMode::Selected, Some(Selector::Named(keys))) => keys,
    };
    keys.extend(selection.ids.iter().filter_map(|Ref(id)| find(id)));
    keys.sort_unstable();
    keys.dedup();
    *into = Some(Selector::Named(keys));
}
