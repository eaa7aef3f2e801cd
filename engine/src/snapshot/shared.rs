//! The tenant data in a snapshot other than offers: channels, slots, flows, wide rules and policies.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::flows::{CompiledExperiment, Flow, Parts, Plan};
use super::models::{self, Model, TrainingFeatures};
use super::slots::Names;
use crate::calendar::Calendar;
use crate::catalog::TenantCatalog;
use crate::collections::SortDyn;
use crate::expr::Program;
use crate::keys::{
    ActivityKey, CategoryKey, ChannelKey, CollectionKey, FlowKey, MetricKey, ModelKey, OfferKey, PlacementKey, RuleKey,
    SubCategoryKey,
};
use crate::limits::{CELL_STEPS_MAX, COMPILE_STEPS_PER_CELL};
use crate::model::category::{Category, CustomFieldType, OutputType};
use crate::model::channel::{CouplingMode, ImpressionMode};
use crate::model::collection::Collection;
use crate::model::flow::ControlGroupAction;
use crate::model::rule::QualificationRule;
use crate::model::settings::GLOBAL_HOLDOUT;
use crate::model::{Entity, Status};
use crate::primitives::score::LargestValues;
use crate::snapshot::logic::guardrails::Guardrails;
use crate::snapshot::logic::lower::program;
use crate::snapshot::logic::metrics::{self, Metric};
use crate::snapshot::logic::rules::{Effect, Rule, Scopes};
use crate::value::Value;

/// A compiled channel: the settings that decisions read.
#[derive(Clone, Debug)]
pub struct Channel {
    /// True if the channel is active.
    pub active: bool,
    /// The channel's name, which is the default value of `attributes.channel`.
    pub name: Value,
    /// True if a decision on the channel counts as an impression.
    pub implicit: bool,
    /// True if all placements are returned empty when any one of them is empty.
    pub atomic: bool,
    /// Number of seconds for which propositions reserve their units.
    pub reservation_seconds: Option<u32>,
}

/// A compiled placement: the settings that decisions read.
#[derive(Clone, Debug)]
pub struct Placement {
    /// True if the placement is active.
    pub active: bool,
    /// The channel that the placement belongs to.
    pub channel: ChannelKey,
    /// The content types that the placement accepts. An empty list accepts all.
    pub content_types: Arc<[Box<str>]>,
}

/// A compiled activity: the settings that decisions read.
#[derive(Clone, Copy, Debug)]
pub struct Activity {
    /// True if the activity and everything that it refers to are active.
    pub active: bool,
    /// Index of the activity's collection.
    pub collection: Option<usize>,
    /// The placement for the winning offer.
    pub placement: PlacementKey,
    /// The offer shown when no offer qualifies.
    pub fallback: Option<OfferKey>,
    /// Index of the activity's own flow; `None` if it names no flow.
    pub flow: Option<usize>,
}

/// A computed field of a category.
#[derive(Clone, Debug)]
pub struct ComputedField {
    /// The field's index among the category's custom fields.
    pub index: u16,
    /// The name of the field.
    pub name: String,
    /// The program that computes the value.
    pub program: Program,
    /// The type of the value.
    pub output: Option<OutputType>,
    /// True if another computed field of the same category reads this field.
    pub is_built_on: bool,
}

/// A route, which selects the flow for a channel and placement.
#[derive(Clone, Copy, Debug)]
pub struct Route {
    pub(crate) channel: ChannelKey,
    pub(crate) placement: Option<PlacementKey>,
    pub(crate) flow: Option<usize>,
}

/// The parts of a snapshot other than its offers.
#[derive(Clone, Debug)]
pub struct Shared {
    pub(crate) calendar: Calendar,
    /// The attribute that holds a customer's own time zone.
    pub(crate) zone_attribute: Option<String>,
    /// See [`TenantCatalog::may_shift_periods`].
    pub(crate) may_shift_periods: bool,
    pub(crate) global_holdout: Option<CompiledExperiment>,
    pub(crate) mandatory_per_day: u32,
    pub(crate) reservation_seconds: u32,
    pub(crate) outcome_window_ms: i64,
    /// The work budget of a decision, in steps.
    pub(crate) decision_steps: u32,
    /// The tenant's quota `compiledCells`: the maximum number of precomputed values (cells).
    pub(crate) cells_max: u64,
    /// The average number of work steps that compiling may spend on one precomputed value (cell).
    pub(crate) cell_steps: u32,
    pub(crate) fatigue: (f64, f64),
    pub(crate) channels: BTreeMap<ChannelKey, Channel>,
    pub(crate) placements: BTreeMap<PlacementKey, Placement>,
    pub(crate) activities: BTreeMap<ActivityKey, Activity>,
    pub(crate) collections: Vec<Arc<Entity<CollectionKey, Collection>>>,
    pub(crate) categories: BTreeMap<CategoryKey, Arc<Entity<CategoryKey, Category>>>,
    /// The sub-categories, with true for the active ones.
    pub(crate) sub_categories: BTreeMap<SubCategoryKey, bool>,
    pub(crate) flows: Vec<Flow>,
    pub(crate) flow_numbers: BTreeMap<FlowKey, usize>,
    pub(crate) base_flow: usize,
    pub(crate) default_flow: Option<usize>,
    pub(crate) routes: Vec<Route>,
    pub(crate) parts: Parts,
    /// Index of the scoring plan for a holdout with action `priority_only`.
    pub(crate) priority_plan: usize,
    /// Rules with a scope wider than individual offers and creatives, sorted by priority, then first key.
    pub(crate) wide_rules: Vec<(Rule, Scopes)>,
    /// The source of each wide rule. The same authored rule always compiles to the same result.
    pub(crate) wide_sources: Vec<Arc<Entity<RuleKey, QualificationRule>>>,
    pub(crate) computed: Vec<ComputedField>,
    /// Numbers of a category's computed fields, in declaration order.
    pub(crate) computed_of: BTreeMap<CategoryKey, Vec<u32>>,
    pub(crate) guardrails: Guardrails,
    pub(crate) metrics: Box<[Metric]>,
    /// The metrics that count impressions and nothing else.
    pub(crate) impression_metrics: Vec<MetricKey>,
    /// The compiled models, sorted by key.
    pub(crate) models: Box<[Model]>,
    /// The features that decisions log.
    pub(crate) training: Option<TrainingFeatures>,
    /// Largest margin and revenue of active general offers.
    pub(crate) largest: LargestValues,
}

impl Shared {
    /// Compiles all of `catalog` except its offers and contact policies.
    pub(crate) fn new(catalog: &TenantCatalog, names: &mut Names) -> Self {
        names.know_metrics(catalog);
        let settings = catalog.settings();
        let calendar = Calendar::of(settings);
        let mut parts = Parts::default();

        // What a filter of one flow reads, another one may load.
        for flow in catalog.flows().iter() {
            Flow::name_prefixes(catalog, names, flow.key);
        }
        let mut flows = vec![Flow::base(catalog, &mut parts)];
        let mut flow_numbers = BTreeMap::new();
        for flow in catalog.flows().iter() {
            flow_numbers.insert(flow.key, flows.len());
            flows.push(Flow::new(catalog, names, &mut parts, flow));
        }

        let by_key = |key: &str| flow_numbers.get(&catalog.flow_by_key(key)?.key).copied();
        let routes = settings.routes.iter().filter_map(|route| {
            let placement = match &route.placement_id {
                Some(placement) => Some(catalog.placements().key_of(&placement.0)?),
                None => None,
            };
            let channel = catalog.channels().key_of(&route.channel_id.0)?;
            Some(Route { channel, placement, flow: by_key(&route.decision_flow_key) })
        });
        let routes = routes.collect();
        let default_flow = settings.default_flow_key.as_deref().and_then(by_key);

        let mut wide: Vec<_> = catalog
            .wide_rules()
            .filter(|rule| rule.body.status == Status::Active)
            .filter_map(|rule| {
                let scopes = Scopes::new(catalog, names, &rule.body.all_scopes());
                let compiled = scopes.is_wide().then(|| Rule::new(catalog, names, rule))??;
                let scopes = Scopes { restricts: compiled.effect == Effect::Hard, ..scopes };
                Some(((compiled, scopes), Arc::clone(rule)))
            })
            .collect();
        wide.sort_dyn_by_key(|((rule, _), _)| rule.order());
        let (wide_rules, wide_sources) = wide.into_iter().unzip();

        let (computed, computed_of) = compute(catalog, names);
        let guardrails = Guardrails::new(catalog, names, &mut parts);
        let models = models::compile(catalog, names, &computed);
        let collections: Vec<_> = catalog.collections().iter().cloned().collect();

        Shared {
            zone_attribute: settings.zone_attribute(),
            may_shift_periods: catalog.may_shift_periods(),
            global_holdout: settings.global_holdout.as_ref().map(|holdout| CompiledExperiment {
                key: GLOBAL_HOLDOUT.to_owned(),
                percent: holdout.percent,
                action: ControlGroupAction::NoOffers,
                window_days: holdout.window_days,
            }),
            mandatory_per_day: settings.mandatory_per_day,
            reservation_seconds: settings.reservation_seconds,
            outcome_window_ms: catalog.outcome_window_ms(),
            decision_steps: catalog.quotas().decision_steps,
            cells_max: catalog.quotas().compiled_cells,
            cell_steps: cell_steps(catalog),
            fatigue: (settings.fatigue_half_life_hours, settings.fatigue_strength),
            channels: channels(catalog),
            placements: placements(catalog),
            activities: activities(catalog, &collections, by_key),
            categories: catalog.categories().iter().map(|category| (category.key, Arc::clone(category))).collect(),
            sub_categories: catalog
                .sub_categories()
                .iter()
                .map(|sub_category| (sub_category.key, sub_category.body.status == Status::Active))
                .collect(),
            priority_plan: parts.plans.number(Plan::priority_only()),
            calendar,
            collections,
            base_flow: 0,
            default_flow,
            routes,
            flows,
            flow_numbers,
            parts,
            wide_rules,
            wide_sources,
            computed,
            computed_of,
            guardrails,
            metrics: metrics::compile(catalog),
            impression_metrics: metrics::of_impressions(catalog),
            models,
            training: TrainingFeatures::new(catalog, names),
            largest: catalog.largest_values(),
        }
    }

    /// Makes every flow rank by `model` without exploring. A plan that reads no propensity is replaced by one that reads
    /// nothing else.
    pub(crate) fn score_by(&mut self, model: ModelKey) {
        let plans = self.parts.plans.values_mut();
        let priority_plan = self.priority_plan;
        plans
            .iter_mut()
            .enumerate()
            .filter(|(number, _)| *number != priority_plan)
            .for_each(|(_, plan)| plan.score_by(model));
        self.flows.iter_mut().for_each(Flow::stop_exploring);
    }

    /// Puts a model in force, whatever its status.
    pub(crate) fn activate(&mut self, model: ModelKey) {
        self.models.iter_mut().filter(|own| own.key == model).for_each(|own| own.active = true);
    }

    /// Returns the scoring plan of the default flow.
    pub(crate) fn default_plan(&self) -> &Plan {
        let flow = &self.flows[self.default_flow.unwrap_or(self.base_flow)];
        &self.parts.plans.values()[flow.plan]
    }

    /// Returns the index in `self` of wide rule `number` of `other`, if the rule is unchanged.
    pub(crate) fn same_wide_rule(&self, other: &Shared, number: usize) -> Option<usize> {
        let order = other.wide_rules[number].0.order();
        let found = self.wide_rules.binary_search_by_key(&order, |(rule, _)| rule.order()).ok()?;
        Arc::ptr_eq(&self.wide_sources[found], &other.wide_sources[number]).then_some(found)
    }

    /// Returns the index in `self` of collection `number` of `other`, if the collection is unchanged.
    pub(crate) fn same_collection(&self, other: &Shared, number: usize) -> Option<usize> {
        let wanted = &other.collections[number];
        let found = self.collections.binary_search_by_key(&wanted.key, |collection| collection.key).ok()?;
        Arc::ptr_eq(&self.collections[found], wanted).then_some(found)
    }

    /// Returns the names of the computed fields that were added, removed or renumbered between `other` and `self`.
    pub(crate) fn renumbered_fields<'a>(&'a self, other: &'a Shared) -> BTreeSet<&'a str> {
        let numbered = |shared: &'a Shared| -> BTreeSet<(CategoryKey, &'a str, u32)> {
            let all = shared.computed_of.iter().flat_map(|(category, numbers)| numbers.iter().map(|n| (*category, *n)));
            all.map(|(category, number)| (category, shared.computed[number as usize].name.as_str(), number)).collect()
        };
        numbered(self).symmetric_difference(&numbered(other)).map(|(_, name, _)| *name).collect()
    }
}

/// Returns the work steps that compiling may spend per precomputed value (cell), given the catalog's size.
pub(super) fn cell_steps(catalog: &TenantCatalog) -> u32 {
    let steps =
        catalog.quotas().compiled_cells.saturating_mul(COMPILE_STEPS_PER_CELL) / catalog.compiled_cells().max(1);
    steps.min(CELL_STEPS_MAX.into()) as u32
}

fn channels(catalog: &TenantCatalog) -> BTreeMap<ChannelKey, Channel> {
    let compile = |channel: &Arc<Entity<ChannelKey, crate::model::channel::Channel>>| {
        let body = &channel.body;
        let compiled = Channel {
            active: body.status == Status::Active,
            name: Value::text(&body.name),
            implicit: body.impression_mode == ImpressionMode::Implicit,
            atomic: body.coupling_mode == CouplingMode::Atomic,
            reservation_seconds: body.reservation_seconds,
        };
        (channel.key, compiled)
    };
    catalog.channels().iter().map(compile).collect()
}

fn placements(catalog: &TenantCatalog) -> BTreeMap<PlacementKey, Placement> {
    let compile = |placement: &Arc<Entity<PlacementKey, crate::model::placement::Placement>>| {
        let channel = catalog.channel_of(placement.key)?;
        let active = placement.body.status == Status::Active;
        let content_types = placement.body.content_types.iter().map(|fits| fits.as_str().into()).collect();
        Some((placement.key, Placement { active, channel, content_types }))
    };
    catalog.placements().iter().filter_map(compile).collect()
}

fn activities(
    catalog: &TenantCatalog,
    collections: &[Arc<Entity<CollectionKey, Collection>>],
    by_key: impl Fn(&str) -> Option<usize>,
) -> BTreeMap<ActivityKey, Activity> {
    let compile = |activity: &Arc<Entity<ActivityKey, crate::model::activity::Activity>>| {
        let body = &activity.body;
        let placement = catalog.placements().key_of(&body.placement_id.0)?;
        let collection = catalog.collections().key_of(&body.collection_id.0);
        let compiled = Activity {
            active: body.status == Status::Active,
            collection: collection.and_then(|key| collections.iter().position(|known| known.key == key)),
            placement,
            fallback: catalog.offers().key_of(&body.fallback_offer_id.0),
            flow: body.decision_flow_key.as_deref().and_then(&by_key),
        };
        Some((activity.key, compiled))
    };
    catalog.activities().iter().filter_map(compile).collect()
}

fn compute(catalog: &TenantCatalog, names: &mut Names) -> (Vec<ComputedField>, BTreeMap<CategoryKey, Vec<u32>>) {
    let mut fields = Vec::new();
    let mut of = BTreeMap::<CategoryKey, Vec<u32>>::new();
    for category in catalog.categories().iter() {
        let first = fields.len();
        for (index, field) in category.body.custom_fields.iter().enumerate() {
            let Some(formula) = field.formula.as_deref().filter(|_| field.field_type == CustomFieldType::Computed)
            else {
                continue;
            };
            let Some(program) = program(names, formula) else { continue };
            of.entry(category.key).or_default().push(fields.len() as u32);
            fields.push(ComputedField {
                index: index as u16,
                name: field.name.clone(),
                program,
                output: field.output_type,
                is_built_on: false,
            });
        }

        let own: &mut [ComputedField] = &mut fields[first..];
        let read: BTreeSet<u16> = own.iter().flat_map(|field| field.program.offer_fields()).copied().collect();
        let read: BTreeSet<&str> = read.iter().map(|field| names.fields()[usize::from(*field)].name.as_str()).collect();
        own.iter_mut().for_each(|field| field.is_built_on = read.contains(field.name.as_str()));
    }
    (fields, of)
}
