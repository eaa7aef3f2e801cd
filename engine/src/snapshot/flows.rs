//! Compiled decision flows: the candidate offers, the rules and policies to apply, and the scoring plan.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::interner::Interner;
pub use super::plan::{Plan, WeightSet};
use super::references::ReferenceSource;
use super::slots::{CUSTOMER, Names};
use crate::catalog::TenantCatalog;
use crate::catalog::unroll::{InForce, Unrolled};
use crate::collections::CollectByInsert;
use crate::expr::Program;
use crate::keys::{
    CategoryKey, ChannelKey, FlowKey, ModelKey, OfferKey, PolicyKey, RuleKey, SchemaKey, Slot, SubCategoryKey,
};
use crate::limits::LEARNERS_PER_FLOW;
use crate::model::algorithm::{ModelConfig, ModelType};
use crate::model::flow::branch::Conditional;
use crate::model::flow::objective::Objectives;
use crate::model::flow::scoring::{ExpressionScore, Score};
use crate::model::flow::{
    Arbitration, ControlGroupAction, DecisionFlow, EnrichSource, Inventory, InventoryScope, Node, PlacementMatchMode,
    ResponseFormat, Selection, SelectionMode,
};
use crate::model::schema::SchemaEntity;
use crate::model::{Entity, Ref, Status};
use crate::profile::command::decision::RemovalReason;
use crate::snapshot::logic::facts::RequestFacts;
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
    /// True if the flow is active and published. False if it has a `fork`, because only its branches can decide.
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
    /// The share of decisions that rank in random order.
    pub epsilon: f64,
    /// Maximum number of candidates that remain after ranking.
    pub max_candidates: u32,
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

    /// Sets `epsilon` to 0, in all branches.
    pub(super) fn stop_exploring(&mut self) {
        self.epsilon = 0.0;
        let mut forks: Vec<&mut Fork> = self.fork.as_deref_mut().into_iter().collect();
        while let Some(fork) = forks.pop() {
            for target in &mut fork.targets {
                match target {
                    BranchTarget::Fork(next) => forks.push(next),
                    BranchTarget::Way(flow) => flow.epsilon = 0.0,
                }
            }
        }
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
            epsilon: 0.0,
            max_candidates: 50,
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
        flow.active &= flow.fork.is_none();
        flow
    }
}

/// A branch point in a flow. The first condition that holds selects the branch.
#[derive(Clone, Debug)]
pub struct Fork {
    /// The branch conditions, in evaluation order.
    conditions: Vec<Check>,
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
    /// Returns true if `holds` accepts the flow of any branch. O(branches).
    pub(crate) fn has_way(&self, holds: &dyn Fn(&Flow) -> bool) -> bool {
        self.targets.iter().any(|target| match target {
            BranchTarget::Fork(fork) => fork.has_way(holds),
            BranchTarget::Way(flow) => holds(flow),
        })
    }

    /// Returns the flow of the branch that a request takes, or `None` if that depends on a hidden fact. O(conditions).
    pub(crate) fn choose(&self, facts: &RequestFacts<'_>) -> Option<&Flow> {
        let mut fork = self;
        loop {
            let taken = fork.conditions.iter().position(|when| when.may_hold(facts));
            if facts.hidden.is_some() && taken.is_some_and(|index| fork.conditions[index].is_hidden(facts)) {
                return None;
            }

            match &fork.targets[taken.unwrap_or(fork.conditions.len())] {
                BranchTarget::Fork(next) => fork = next,
                BranchTarget::Way(flow) => return Some(flow),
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
        let catalog = self.catalog;
        let authored = self.authored;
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
        let conditions = conditional.branches.iter().map(|branch| match program(self.names, &branch.when) {
            Some(program) => Check::Program(Arc::new(program)),
            None => Check::Constant(false),
        });
        let conditions: Vec<Check> = conditions.collect();
        let targets = (0..=conditions.len()).map(|choice| {
            choices.push(choice);
            let target = self.branch_target(choices);
            choices.pop();
            target
        });
        Fork { targets: targets.collect(), conditions }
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

        let names = &mut *self.names;
        let parts = &mut *self.parts;
        let mut inventories = Vec::new();
        let mut rules = None;
        let mut policies = None;
        let mut score = None::<&Score>;
        let mut formula = None::<&ExpressionScore>;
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
                Node::Rank(rank) => flow.max_candidates = rank.max_candidates,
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
        flow.channel_plans = named.map(|channel| (channel, number(Some(channel)))).collect_by_insert();

        let of_score = score.map(Score::model_keys).into_iter().flatten();
        let of_formula = formula
            .map_or(Vec::new(), |formula| formula.models_read().into_iter().chain(formula.model_key.clone()).collect());
        flow.learners = learners(catalog, of_score.chain(of_formula.iter().map(String::as_str)));
        flow.epsilon = score.map(|score| score.epsilon).or(formula.map(|formula| formula.epsilon)).unwrap_or(0.0);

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
    let entity_type = schema.body.entity_type;
    let schema = schema.key;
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
