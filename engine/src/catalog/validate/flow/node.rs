//! Validates the config of each flow node against the catalog.

use crate::catalog::entity::{Authored, resolve, resolve_all};
use crate::catalog::refusal::shown;
use crate::catalog::tenant::TenantCatalog;
use crate::catalog::validate::common::lookups::Lookups;
use crate::catalog::validate::common::{filter, formula, text};
use crate::catalog::validate::{algorithm, flow, rule};
use crate::expr::Namespace;
use crate::fields::fault::Faults;
use crate::limits;
use crate::model::Status;
use crate::model::category::{Category, SubCategory};
use crate::model::channel::Channel;
use crate::model::flow::branch::Conditional;
use crate::model::flow::scoring::{
    ExpressionScore, FormulaWeights, ImpactBlend, MODEL_PREFIX, Relevance, Score, ScoreMethod,
};
use crate::model::flow::{
    Enrich, EnrichSource, FlowNode, Inventory, InventoryScope, Node, Rank, Selection, SelectionMode,
};
use crate::model::offer::Offer;
use crate::model::policy::ContactPolicy;
use crate::model::property::SetProperties;
use crate::model::rule::QualificationRule;
use crate::model::schema::{Schema, SchemaEntity};
use crate::value::Value;

/// Checks a parsed node and the nodes in its branches.
pub(crate) fn check(lookups: &Lookups<'_>, node: &mut FlowNode, faults: &mut Faults) {
    let tenant = lookups.tenant;
    match node.node.kind().phase() {
        Some(phase) if node.phase != phase => {
            faults.add_at("phase", format!("must be {phase} for a node of type {}", node.node.type_name()));
        }
        None if !(1..=3).contains(&node.phase) => faults.add_at("phase", "must be 1, 2 or 3"),
        Some(_) | None => {}
    }
    faults.within("config", |faults| match &mut node.node {
        Node::Inventory(config) => check_inventory(tenant, config, faults),
        Node::Enrich(config) => check_enrich(lookups, config, faults),
        Node::Qualify(config) => check_selection::<QualificationRule>(tenant, config, faults),
        Node::ContactPolicy(config) => check_selection::<ContactPolicy>(tenant, config, faults),
        Node::Filter(config) => filter::check(lookups, config, faults),
        Node::Score(config) => check_score(tenant, config, faults),
        Node::Rank(config) => check_rank(config, faults),
        Node::Compute(config) => check_compute(lookups, &config.fields, faults),
        Node::Conditional(config) => check_conditional(lookups, config, faults),
        Node::CallFlow(config) => flow::check_called(tenant, &config.flow_key, faults),
        Node::ScoreByExpression(config) => check_expression_score(tenant, config, faults),
        Node::SetProperties(config) => check_properties(tenant, config, faults),
        Node::Optimize(config) => {
            faults.within("objectives", |faults| check_shares(&config.objectives.weights(), faults))
        }
        Node::MatchCreatives(_) | Node::Group(_) | Node::Response(_) => {}
    });
}

fn check_conditional(lookups: &Lookups<'_>, config: &mut Conditional, faults: &mut Faults) {
    let always = config.branches.iter().position(|branch| formula::is_literal(&branch.when, &[Value::Bool(true)]));
    let never_taken = |always: usize| {
        format!(
            "is never reached, because the condition of branch {always} is always true; \
             remove this branch, or change that condition"
        )
    };
    text::check_not_empty("branches", &config.branches, faults);
    faults.each_in("branches", config.branches.iter_mut().enumerate(), |(index, branch), faults| {
        formula::check_branch(lookups.tenant, "when", &branch.when, faults);
        if formula::is_literal(&branch.when, &[Value::Bool(false), Value::Null]) {
            faults.add_at("when", "is never true; change the condition, or remove the branch");
        }
        if let Some(always) = always.filter(|always| *always < index) {
            faults.add(never_taken(always));
        }
        faults.each_in("nodes", &mut branch.nodes, |node, faults| check(lookups, node, faults));
    });
    if let Some(always) = always.filter(|_| !config.otherwise.is_empty()) {
        faults.add_at("else", never_taken(always));
    }
    faults.each_in("else", &mut config.otherwise, |node, faults| check(lookups, node, faults));
}

fn check_inventory(tenant: &TenantCatalog, config: &mut Inventory, faults: &mut Faults) {
    let lists = [
        ("categoryIds", config.category_ids.len(), InventoryScope::Category),
        ("subCategoryIds", config.sub_category_ids.len(), InventoryScope::Category),
        ("offerIds", config.offer_ids.len(), InventoryScope::Manual),
    ];
    for (member, count, scope) in lists {
        if count > 0 && config.scope != scope {
            faults.add_at(member, format!("is allowed only when scope is {}", scope.as_str()));
        }
        if count > limits::COLLECTION_OFFERS_MAX {
            faults.add_at(member, format!("must have at most {} items", limits::COLLECTION_OFFERS_MAX));
        }
    }

    match config.scope {
        InventoryScope::Category if config.category_ids.is_empty() && config.sub_category_ids.is_empty() => {
            faults.add_at("categoryIds", "is required when scope is category, unless subCategoryIds is set");
        }
        InventoryScope::Manual if config.offer_ids.is_empty() => {
            faults.add_at("offerIds", "is required when scope is manual");
        }
        InventoryScope::All | InventoryScope::Category | InventoryScope::Manual => {}
    }

    resolve_all::<Category>(tenant, "categoryIds", &mut config.category_ids, faults);
    resolve_all::<SubCategory>(tenant, "subCategoryIds", &mut config.sub_category_ids, faults);
    resolve_all::<Offer>(tenant, "offerIds", &mut config.offer_ids, faults);
    if config.include_statuses != [Status::Active] {
        faults.add_at("includeStatuses", "must be [\"active\"], because decisions consider only active offers");
    }
}

fn check_enrich(lookups: &Lookups<'_>, config: &mut Enrich, faults: &mut Faults) {
    text::check_count("sources", &config.sources, limits::SCOPES_MAX, faults);
    text::check_not_empty("sources", &config.sources, faults);
    let sources = config.sources.iter_mut().take(limits::SCOPES_MAX);
    faults.each_in("sources", sources, |source, faults| check_source(lookups, source, faults));
}

fn check_source(lookups: &Lookups<'_>, source: &mut EnrichSource, faults: &mut Faults) {
    let tenant = lookups.tenant;
    if !text::is_identifier(&source.prefix) {
        faults.add_at("prefix", "must contain only letters, digits and underscores, and must not start with a digit");
    } else if ["offer", "attributes", "context", "metric", MODEL_PREFIX].contains(&source.prefix.as_str()) {
        faults.add_at("prefix", format!("{:?} is reserved; choose another prefix", source.prefix));
    }

    let schema = resolve::<Schema>(tenant, "schemaId", &mut source.schema_id, faults);
    let Some(schema) = schema.and_then(|key| tenant.schemas.get(key)) else { return };
    match schema.body.entity_type {
        SchemaEntity::Reference => {
            rule::check_attribute("lookupKey", &source.lookup_key, faults);
            if let Namespace::Offer | Namespace::Metric = source.key_name().namespace {
                faults.add_at(
                    "lookupKey",
                    "must name an attribute of the customer or the request, such as customer.city or attributes.city",
                );
            }
        }
        SchemaEntity::Customer => {
            let unique = schema.body.unique_field().map_or("", |field| &field.name);
            if source.lookup_key != unique {
                faults.add_at("lookupKey", format!("must be {unique:?}, the unique field of the schema"));
            }
        }
    }

    text::check_count("fields", &source.fields, limits::SCHEMA_FIELDS_MAX, faults);
    faults.each_in("fields", &source.fields, |name, faults| {
        if !lookups.has_column(schema.key, name) {
            faults.add(format!("the schema has no field {:?}", shown(name)));
        }
    });
}

fn check_selection<T: Authored>(tenant: &TenantCatalog, config: &mut Selection, faults: &mut Faults) {
    text::check_count("ids", &config.ids, limits::COLLECTION_OFFERS_MAX, faults);
    match config.mode {
        SelectionMode::All if !config.ids.is_empty() => {
            faults.add_at("ids", "is allowed only when mode is \"selected\"")
        }
        SelectionMode::Selected if config.ids.is_empty() => {
            faults.add_at("ids", "must not be empty when mode is \"selected\"")
        }
        SelectionMode::All | SelectionMode::Selected => {}
    }
    resolve_all::<T>(tenant, "ids", &mut config.ids, faults);
}

fn check_score(tenant: &TenantCatalog, config: &mut Score, faults: &mut Faults) {
    match (&config.formula, config.method) {
        (Some(weights), _) => faults.within("formula", |faults| check_weights(weights, faults)),
        (None, ScoreMethod::Formula) => faults.add_at("formula", "must contain the weights when method is \"formula\""),
        (None, ScoreMethod::PriorityWeighted | ScoreMethod::Propensity) => {}
    }

    faults.within("relevance", |faults| check_relevance(&config.relevance, faults));
    if let Some(blend) = &config.impact {
        faults.within("impact", |faults| check_blend(blend, faults));
    }
    algorithm::check_named(tenant, "modelKey", config.model_key.as_deref(), faults);
    algorithm::check_uplift(tenant, config.uplift_model_key.as_deref(), faults);
    text::check_range("epsilon", config.epsilon, 0.0, 1.0, faults);

    text::check_count("overrides", &config.overrides, limits::SCOPES_MAX, faults);
    let has_weights = config.formula.is_some();
    faults.each_in("overrides", config.overrides.iter_mut().take(limits::SCOPES_MAX), |one, faults| {
        if let Some(channel) = &mut one.channel {
            resolve::<Channel>(tenant, "channel", channel, faults);
        }
        if let Some(category) = &mut one.category {
            resolve::<Category>(tenant, "category", category, faults);
        }
        if one.channel.is_none() && one.category.is_none() && one.product_type.is_none() {
            faults.add("must have at least one of channel, category and productType");
        }

        if let Some(weights) = &one.formula {
            faults.within("formula", |faults| check_weights(weights, faults));
        } else if one.method == Some(ScoreMethod::Formula) && !has_weights {
            faults.add_at("formula", "must contain the weights when method is \"formula\"");
        }
        algorithm::check_named(tenant, "modelKey", one.model_key.as_deref(), faults);
    });
}

fn check_expression_score(tenant: &TenantCatalog, config: &ExpressionScore, faults: &mut Faults) {
    algorithm::check_read(tenant, config, faults);
    formula::check_number(tenant, "formula", &config.formula, faults);
    text::check_range("epsilon", config.epsilon, 0.0, 1.0, faults);
    faults.within("relevance", |faults| check_relevance(&config.relevance, faults));
    if let Some(blend) = &config.impact {
        faults.within("impact", |faults| check_blend(blend, faults));
    }
    algorithm::check_named(tenant, "modelKey", config.model_key.as_deref(), faults);
    algorithm::check_uplift(tenant, config.uplift_model_key.as_deref(), faults);
}

/// Maximum deviation of a sum of weights from 1.
const WEIGHT_TOLERANCE: f64 = 1e-9;

fn check_weights(weights: &FormulaWeights, faults: &mut Faults) {
    let parts = [
        ("propensityWeight", weights.propensity_weight),
        ("relevanceWeight", weights.relevance_weight),
        ("impactWeight", weights.impact_weight),
        ("emphasisWeight", weights.emphasis_weight),
    ];
    check_shares(&parts, faults);
    text::check_range("upliftWeight", weights.uplift_weight, 0.0, 2.0, faults);
    text::check_positive("upliftScale", weights.uplift_scale, 1.0, faults);
}

fn check_blend(blend: &ImpactBlend, faults: &mut Faults) {
    let parts =
        [("businessValue", blend.business_value), ("margin", blend.margin), ("revenueValue", blend.revenue_value)];
    check_shares(&parts, faults);
}

fn check_shares(parts: &[(&str, f64)], faults: &mut Faults) {
    for (member, weight) in parts {
        text::check_range(member, *weight, 0.0, 1.0, faults);
    }
    let sum: f64 = parts.iter().map(|(_, weight)| weight).sum();
    if libm::fabs(sum - 1.0) > WEIGHT_TOLERANCE {
        let names: Vec<&str> = parts.iter().map(|(member, _)| *member).collect();
        faults.add(format!("{} must sum to 1, not {sum}", names.join(", ")));
    }
}

fn check_relevance(relevance: &Relevance, faults: &mut Faults) {
    let signals = [
        ("channelMatch", relevance.channel_match),
        ("freshness", relevance.freshness),
        ("segmentMatch", relevance.segment_match),
    ];
    for (member, weight) in signals {
        text::check_range(member, weight.unwrap_or(0.0), 0.0, 1_000.0, faults);
    }
    text::check_positive("halfLifeDays", relevance.half_life_days, limits::LOOKBACK_DAYS_MAX, faults);
}

fn check_rank(config: &Rank, faults: &mut Faults) {
    let max = f64::from(limits::RANK_CANDIDATES_MAX);
    text::check_range("maxCandidates", f64::from(config.max_candidates), 1.0, max, faults);
}

fn check_properties(tenant: &TenantCatalog, config: &SetProperties, faults: &mut Faults) {
    faults.within("set", |faults| {
        if config.set.is_empty() {
            faults.add("must not be empty");
        } else if config.set.len() > limits::PROPERTIES_MAX {
            faults.add(format!("must have at most {} properties", limits::PROPERTIES_MAX));
            return;
        }
        for (name, expression) in &config.set {
            if !text::is_identifier(name) {
                faults.add_at(
                    name,
                    "must have a name of only letters, digits and underscores that does not start with a digit",
                );
            }
            formula::check_value(tenant, name, expression, faults);
        }
    });
}

fn check_compute(lookups: &Lookups<'_>, fields: &[String], faults: &mut Faults) {
    text::check_count("fields", fields, limits::CUSTOM_FIELDS_MAX, faults);
    faults.each_in("fields", fields, |name, faults| {
        if !lookups.is_computed(name) && !faults.allows_stale() {
            faults.add(format!("no category has a computed field {:?}", shown(name)));
        }
    });
}
