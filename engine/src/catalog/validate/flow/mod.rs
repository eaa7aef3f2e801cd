//! Validates decision flows. The content of a draft is checked only when it is published (`write::publish`).

pub(crate) mod node;

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::calendar::iso;
use crate::catalog::entity::{Authored, Context, Deletion, Findings, entity_ref_of};
use crate::catalog::kinds::EntityKind;
use crate::catalog::refusal::{Touched, shown};
use crate::catalog::tables::index::{EntityRef, rekey};
use crate::catalog::tenant::TenantCatalog;
use crate::catalog::validate::algorithm;
use crate::catalog::validate::common::{filter, formula, text};
use crate::fields::fault::Faults;
use crate::keys::FlowKey;
use crate::model::category::{Category, SubCategory};
use crate::model::channel::Channel;
use crate::model::flow::{DecisionFlow, FlowConfig, Node};
use crate::model::offer::Offer;
use crate::model::policy::ContactPolicy;
use crate::model::rule::QualificationRule;
use crate::model::schema::Schema;
use crate::model::{Entity, Status};
use crate::value::Value;

impl Authored for DecisionFlow {
    const ROWS_MAX: usize = 1_000;
    const UNIQUE_NAME: bool = false;
    const READ_ONLY: &'static [&'static str] = &["decisionFlowVersion", "publishedAt"];

    fn stand_in() -> Value {
        Value::map([("name", Value::text("-")), ("key", Value::text("-"))])
    }

    fn check(&mut self, context: &Context<'_, Self>, findings: &mut Findings) {
        let tenant = context.tenant;
        let faults = &mut findings.faults;
        text::check_key("key", &self.key, faults);
        text::check_name("name", &self.name, faults);
        text::check_description(&self.description, faults);
        if !matches!(self.draft_config, Value::Null | Value::Map(_)) {
            faults.add_at("draftConfig", format!("must be an object, not {}", self.draft_config.kind()));
        }

        if tenant.index.flow_keys.get(&self.key).is_some_and(|taken| Some(*taken) != context.key()) {
            let message = format!("another decision flow has the key {:?}; choose a different key", shown(&self.key));
            findings.conflicts.add_at("key", message);
        }
        if context.before.is_some_and(|row| row.body.key != self.key) {
            findings.conflicts.add_at(
                "key",
                "the key of a decision flow cannot be changed, because requests, activities and experiments refer to \
                 it; create another flow",
            );
        }

        let published = context.key().is_some_and(|key| !tenant.flow_versions(key).is_empty());
        if self.status == Status::Active && !published {
            findings.conflicts.add_at(
                "status",
                "a decision flow that was never published cannot be set to active; publish it instead",
            );
        }

        let was_archived = context.before.filter(|row| row.body.status == Status::Archived);
        if let Some(version) = was_archived.and_then(|row| tenant.current_version(row.key))
            && self.status != Status::Archived
            && let Some(model) = algorithm::missing(tenant, &version.config)
        {
            let message = format!(
                "the flow scores with the algorithm model {:?}, which {}",
                shown(&model),
                model_defect(tenant, &model)
            );
            findings.conflicts.add_at("status", message);
        }
    }

    /// Returns the entities that the flow's published version references. Drafts are not tracked.
    fn references(&self, tenant: &TenantCatalog) -> Vec<EntityRef> {
        let key = tenant.index.flow_keys.get(&self.key);
        let version = key.and_then(|key| tenant.current_version(*key));
        version.map(|version| references_of(tenant, &version.config)).unwrap_or_default()
    }

    fn reindex(tenant: &mut TenantCatalog, key: FlowKey, before: Option<&Self>, after: Option<&Self>) {
        rekey(&mut tenant.index.flow_keys, key, [before, after].map(|body| Some(body?.key.clone())));
    }

    fn update_dependents(tenant: &mut TenantCatalog, key: FlowKey, _before: Option<&Self>, after: Option<&Self>) {
        if after.is_none() && tenant.flow_versions.remove(&key).is_some() {
            tenant.recount_flows();
        }
    }

    fn touched(tenant: &TenantCatalog, key: FlowKey, before: Option<&Self>, after: Option<&Self>) -> Vec<Touched> {
        let status = |body: &Self| body.status;
        let is_stale = before.map(status) != after.map(status) && !tenant.flow_versions(key).is_empty();
        if is_stale { vec![Touched::Shared] } else { Vec::new() }
    }

    fn find_by_key<'t>(tenant: &'t TenantCatalog, key: &str) -> Option<&'t Arc<Entity<FlowKey, Self>>> {
        tenant.flow_by_key(key)
    }

    fn computed_members(row: &Entity<FlowKey, Self>, tenant: &TenantCatalog) -> Vec<(&'static str, Value)> {
        let version = tenant.current_version(row.key);
        vec![
            ("decisionFlowVersion", version.map_or(Value::Null, |version| Value::Number(f64::from(version.number)))),
            ("publishedAt", version.map_or(Value::Null, |version| Value::text(iso(version.published_at)))),
        ]
    }

    fn check_deletion(row: &Entity<FlowKey, Self>, deletion: &Deletion<'_>, findings: &mut Findings) {
        let settings = deletion.tenant.settings();
        let is_routed = settings.routes.iter().any(|route| route.decision_flow_key == row.body.key);
        let setting = match (settings.default_flow_key.as_ref() == Some(&row.body.key), is_routed) {
            (true, true) => "defaultFlowKey and routes",
            (true, false) => "defaultFlowKey",
            (false, true) => "routes",
            (false, false) => return,
        };
        findings.conflicts.add(format!("the flow is used by {setting} in the settings; remove it there first"));
    }
}

/// Checks that the flow named by `member` exists.
pub(crate) fn check_named(tenant: &TenantCatalog, member: &str, key: Option<&str>, faults: &mut Faults) {
    if let Some(key) = key.filter(|key| tenant.flow_by_key(key).is_none()) {
        faults.add_at(member, format!("no decision flow has the key {:?}", shown(key)));
    }
}

/// Returns the reason why an archived flow cannot use the model with this key, and the remedy.
fn model_defect(tenant: &TenantCatalog, key: &str) -> &'static str {
    match tenant.model_by_key(key) {
        Some(_) => "predicts something else now; first replace it with a model of the original type and objective",
        None => "was deleted; first create a model of the original type with that key",
    }
}

/// Checks that a called flow exists and has its models. An archived flow may have lost them while no flow called it.
fn check_called(tenant: &TenantCatalog, key: &str, faults: &mut Faults) {
    check_named(tenant, "flowKey", Some(key), faults);

    let archived = tenant.flow_by_key(key).filter(|row| row.body.status == Status::Archived);
    let version = archived.and_then(|row| tenant.current_version(row.key));
    if let Some(model) = version.and_then(|version| algorithm::missing(tenant, &version.config)) {
        let message = format!(
            "refers to an archived flow whose algorithm model {:?} {}, or remove the call",
            shown(&model),
            model_defect(tenant, &model)
        );
        faults.add_at("flowKey", message);
    }
}

/// Returns the entities that a flow config references. Its references must be resolved.
pub(crate) fn references_of(tenant: &TenantCatalog, config: &FlowConfig) -> Vec<EntityRef> {
    let mut entities = Vec::new();
    for node in config.all_nodes() {
        match &node.node {
            Node::Inventory(inventory) => {
                entities.extend(inventory.category_ids.iter().filter_map(|id| entity_ref_of::<Category>(tenant, id)));
                entities.extend(
                    inventory.sub_category_ids.iter().filter_map(|id| entity_ref_of::<SubCategory>(tenant, id)),
                );
                entities.extend(inventory.offer_ids.iter().filter_map(|id| entity_ref_of::<Offer>(tenant, id)));
            }
            Node::Enrich(enrich) => {
                entities.extend(
                    enrich.sources.iter().filter_map(|source| entity_ref_of::<Schema>(tenant, &source.schema_id)),
                );
            }
            Node::Qualify(selection) => {
                entities.extend(selection.ids.iter().filter_map(|id| entity_ref_of::<QualificationRule>(tenant, id)));
            }
            Node::ContactPolicy(selection) => {
                entities.extend(selection.ids.iter().filter_map(|id| entity_ref_of::<ContactPolicy>(tenant, id)));
            }
            Node::Score(score) => {
                for one in &score.overrides {
                    entities.extend(one.channel.as_ref().and_then(|id| entity_ref_of::<Channel>(tenant, id)));
                    entities.extend(one.category.as_ref().and_then(|id| entity_ref_of::<Category>(tenant, id)));
                }
            }
            Node::CallFlow(call) => {
                let called = tenant.flow_by_key(&call.flow_key);
                entities.extend(called.map(|row| EntityRef::new(EntityKind::Flow, row.key)));
            }
            Node::MatchCreatives(_)
            | Node::Filter(_)
            | Node::Conditional(_)
            | Node::Rank(_)
            | Node::Group(_)
            | Node::Compute(_)
            | Node::SetProperties(_)
            | Node::Optimize(_)
            | Node::ScoreByExpression(_)
            | Node::Response(_) => {}
        }
    }
    entities
}

/// Returns the names that filters, conditions, properties and formulas of a flow read.
pub(crate) fn names_read(config: &FlowConfig) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for node in config.all_nodes() {
        match &node.node {
            Node::Filter(filter) => names.extend(filter::names_read(filter)),
            Node::Conditional(conditional) => {
                names.extend(conditional.branches.iter().flat_map(|branch| formula::names_read(&branch.when)));
            }
            Node::SetProperties(config) => {
                names.extend(config.set.values().flat_map(|expression| formula::names_read(expression)));
            }
            Node::ScoreByExpression(config) => names.extend(formula::names_read(&config.formula)),
            Node::Enrich(_)
            | Node::Inventory(_)
            | Node::MatchCreatives(_)
            | Node::Qualify(_)
            | Node::ContactPolicy(_)
            | Node::Score(_)
            | Node::Optimize(_)
            | Node::Rank(_)
            | Node::Group(_)
            | Node::CallFlow(_)
            | Node::Compute(_)
            | Node::Response(_) => {}
        }
    }
    names
}
