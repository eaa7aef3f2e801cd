//! Publishes a flow: validates its draft, and stores it as an immutable version.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::catalog::command::Stamp;
use crate::catalog::entity::Authored;
use crate::catalog::kinds::EntityKind;
use crate::catalog::refusal::{Changed, Refusal, Touched, shown};
use crate::catalog::tables::history::Replaced;
use crate::catalog::tables::index::{EntityRef, FlowCost};
use crate::catalog::tenant::TenantCatalog;
use crate::catalog::unroll::{InForce, UnrollError};
use crate::catalog::validate::common::lookups::Lookups;
use crate::catalog::validate::common::text;
use crate::catalog::validate::flow::{self, node};
use crate::catalog::write::compile_cost::CostError;
use crate::codec::decoded_size;
use crate::collections::{CollectByInsert, SortDyn};
use crate::fields::fault::Faults;
use crate::fields::record::{Field, known_members};
use crate::keys::FlowKey;
use crate::limits;
use crate::model::flow::objective::Objectives;
use crate::model::flow::scoring::{ExpressionScore, Score};
use crate::model::flow::{DecisionFlow, Experiment, FlowConfig, FlowNode, FlowSettings, FlowVersion, Node, RawNode};
use crate::model::schema::SchemaEntity;
use crate::model::{Entity, Status};
use crate::value::Value;

/// Checks the draft of a flow and appends it as the newest version.
pub(crate) fn publish(tenant: &mut TenantCatalog, id: &str, stamp: &Stamp<'_>) -> Result<Changed, Refusal> {
    let row = find(tenant, id)?;
    let source = row.body.draft_config.clone();
    append(tenant, &row, source, false, Status::Active, stamp)
}

/// Appends `config` as the newest version, and activates only a draft flow. An exported flow may be archived.
/// It may be [stale](Faults::allows_stale) if it is archived, or gets its first version.
pub(crate) fn restore(
    tenant: &mut TenantCatalog,
    id: &str,
    config: &Value,
    is_exported: bool,
    stamp: &Stamp<'_>,
) -> Result<Changed, Refusal> {
    text::check_body(&Value::map([("draftConfig", config.clone())]))?;
    let row = find(tenant, id)?;
    let is_first = tenant.current_version(row.key).is_none();
    let status = if row.body.status == Status::Draft { Status::Active } else { row.body.status };
    append(tenant, &row, config.clone(), is_exported && (is_first || status == Status::Archived), status, stamp)
}

/// Appends an earlier version as the newest, if its references are still valid.
pub(crate) fn roll_back(
    tenant: &mut TenantCatalog,
    id: &str,
    number: u32,
    stamp: &Stamp<'_>,
) -> Result<Changed, Refusal> {
    let row = find(tenant, id)?;
    let version = tenant.flow_versions(row.key).iter().find(|version| version.number == number);
    let Some(version) = version.cloned() else {
        return Err(Refusal::NotFound(format!("version {number} of decision flow {:?}", row.id)));
    };
    let source = with_ids(&version.source, &version.config.write());
    append(tenant, &row, source, false, Status::Active, stamp)
}

/// Validates a draft, and checks that all published flows together would stay within their limits.
fn check_for(tenant: &TenantCatalog, flow: FlowKey, draft: &Value, faults: &mut Faults) -> Option<FlowConfig> {
    let config = check(tenant, draft, faults)?;
    faults.within("nodes", |faults| {
        if check_calls(tenant, flow, &config, faults) && check_cost(tenant, flow, &config, faults) {
            check_plans(tenant, flow, &config, faults);
        }
        check_sum(tenant, flow, &config, faults);
    });
    Some(config)
}

/// Checks the calls of a flow and of its callers, as if `config` were published. Returns true if all are valid.
fn check_calls(tenant: &TenantCatalog, flow: FlowKey, config: &FlowConfig, faults: &mut Faults) -> bool {
    // Those that call it directly, and those that call them.
    let mut callers = vec![flow];
    let mut seen = BTreeSet::from([flow]);
    let mut visited = 0;
    while let Some(caller) = callers.get(visited).copied() {
        visited += 1;
        let users = tenant.index.users_of_kind(EntityRef::new(EntityKind::Flow, caller), EntityKind::Flow);
        for user in users.map(|user| user.key::<FlowKey>()) {
            if seen.insert(user) {
                callers.push(user);
            }
        }
    }

    let Err((caller, error)) = InForce::with(tenant, flow, config).check_calls(&callers) else { return true };
    // A call of a flow that does not exist is reported at its node.
    if !matches!(&error, UnrollError::Unknown(key) if tenant.flow_by_key(key).is_none()) {
        faults.add(describe_in_caller(tenant, flow, caller, &error));
    }
    false
}

/// Checks the cost of compiling all flows if `config` were published. A cost that does not grow always passes.
/// Returns true if the flows can be unrolled within the quota `flowBytes`.
fn check_cost(tenant: &TenantCatalog, flow: FlowKey, config: &FlowConfig, faults: &mut Faults) -> bool {
    let quota = tenant.quotas().flow_bytes;
    let cost = FlowCost::of(tenant, InForce::with(tenant, flow, config), quota.max(tenant.index.flows.bytes));
    match &cost {
        Ok(cost) => tenant.check_growth(tenant.cells_with(cost, 0), faults),
        Err(CostError::Unroll(caller, error)) => faults.add(describe_in_caller(tenant, flow, *caller, error)),
        Err(CostError::TooLarge) => faults.add(format!(
            "the published flows, including paused ones, would exceed the quota flowBytes of {quota}, which counts \
             each path and each calling flow separately; use fewer branches, calls or regex conditions, delete a \
             flow, or ask an operator to raise the quota"
        )),
    }
    cost.is_ok()
}

/// Returns the message for an error in `caller`, which is either the `flow` being published or one of its callers.
fn describe_in_caller(tenant: &TenantCatalog, flow: FlowKey, caller: FlowKey, error: &UnrollError) -> String {
    let other = tenant.flows.get(caller).filter(|_| caller != flow);
    let prefix = other.map(|row| format!("in the flow {:?}, which calls this one: ", row.body.key));
    format!("{}{}", prefix.unwrap_or_default(), describe(error))
}

fn describe(error: &UnrollError) -> String {
    match error {
        UnrollError::Cycle(keys) => format!("flows call each other: {}; remove one of these calls", keys.join(" -> ")),
        UnrollError::Deep(keys) => {
            format!(
                "flow calls are nested more than {} levels deep: {}; remove a level",
                limits::FLOW_CALLS_DEPTH_MAX,
                keys.join(" -> ")
            )
        }
        UnrollError::Unknown(key) => {
            format!("the flow {:?} was never published; publish it before you call it", shown(key))
        }
        UnrollError::Long => format!(
            "a path through the flow and the flows that it calls has more than {} nodes; remove nodes or calls",
            limits::FLOW_STEPS_MAX
        ),
        UnrollError::Wide => format!(
            "the conditional nodes create more than {} paths through the flow; use fewer branches",
            limits::FLOW_WAYS_MAX
        ),
    }
}

/// Checks the combined cost of all flows of a tenant per offer and per request. O(flows).
fn check_sum(tenant: &TenantCatalog, flow: FlowKey, config: &FlowConfig, faults: &mut Faults) {
    let others = tenant.flows.iter().filter(|row| row.key != flow);
    let others = others.filter_map(|row| tenant.current_version(row.key)).map(|version| &version.config);

    let mut prefixes = BTreeSet::new();
    let mut names = BTreeSet::new();
    for config in others.chain([config]) {
        for source in config.enrich_sources() {
            prefixes.insert(source.prefix.as_str());
            let schema = tenant.schemas.by_id(&source.schema_id.0);
            if schema.is_some_and(|schema| schema.body.entity_type == SchemaEntity::Reference) {
                names.insert(source.key_name().to_string());
            }
        }
        names.extend(flow::names_read(config));
    }

    if prefixes.len() > limits::PREFIXES_MAX {
        faults.add(format!(
            "the published flows would use more than {} different prefixes in enrich nodes; reuse an existing prefix",
            limits::PREFIXES_MAX
        ));
    }
    if names.len() > limits::FLOW_NAMES_READ_MAX {
        faults.add(format!(
            "the published flows would read more than {} different attributes and fields; \
             read fewer, or delete unused flows",
            limits::FLOW_NAMES_READ_MAX
        ));
    }
}

/// The scoring used by a path through a flow.
#[derive(Clone, Copy, PartialEq)]
enum Scoring<'a> {
    Default,
    Method(&'a Score),
    Expression(&'a ExpressionScore),
}

/// Limits the number of distinct scorings in a tenant's flows: each needs a column over all offers. O(flows · paths).
fn check_plans(tenant: &TenantCatalog, flow: FlowKey, config: &FlowConfig, faults: &mut Faults) {
    let flows = InForce::with(tenant, flow, config);
    let mut plans = 0;
    let mut known = Vec::<(Scoring<'_>, Option<&Objectives>)>::new();

    for row in tenant.flows.iter().filter(|row| flows.config(row.key).is_some()) {
        let counted = flows.visit_unrollings(row.key, |way| {
            if way.open.is_some() {
                return;
            }

            let mut score = Scoring::Default;
            let mut objectives = None;
            for step in &way.steps {
                if let Node::Score(config) = step.node {
                    score = Scoring::Method(config);
                } else if let Node::ScoreByExpression(config) = step.node {
                    score = Scoring::Expression(config);
                } else if let Node::Optimize(config) = step.node {
                    objectives = Some(&config.objectives);
                }
            }

            let plan = (score, objectives);
            if plan != (Scoring::Default, None) && plans <= limits::PLANS_MAX && !known.contains(&plan) {
                known.push(plan);
                plans += match score {
                    Scoring::Method(score) => 1 + score.overridden_channels(),
                    Scoring::Default | Scoring::Expression(_) => 1,
                };
            }
        });

        // Flows that cannot be unrolled get their own error.
        if counted.is_err() {
            return;
        }
    }

    if plans > limits::PLANS_MAX {
        let max = limits::PLANS_MAX;
        faults.add(format!(
            "the published flows would have more than {max} different scoring configurations, counting one for each \
             overridden channel; reuse a configuration, or remove overrides"
        ));
    }
}

fn find(tenant: &TenantCatalog, id: &str) -> Result<Arc<Entity<FlowKey, DecisionFlow>>, Refusal> {
    let row = tenant.flows.by_id(id).or_else(|| tenant.flow_by_key(id));
    row.cloned().ok_or_else(|| Refusal::not_found(EntityKind::Flow, id))
}

/// Returns a draft with its references replaced by the ids in `read`, because a name may later pass to another entity.
fn with_ids(draft: &Value, read: &Value) -> Value {
    match (draft, read) {
        (Value::Map(members), Value::Map(read)) => Value::map(members.iter().map(|(name, member)| {
            let member = read.get(name).map_or_else(|| member.clone(), |read| with_ids(member, read));
            (name.to_string(), member)
        })),
        (Value::List(items), Value::List(read)) => {
            let id = |item: &Value| item.as_map().and_then(|members| members.get("id")).cloned();
            Value::list(items.iter().enumerate().map(|(index, item)| {
                // Nodes are read in the order of their positions.
                let same = match id(item) {
                    Some(named) => read.iter().find(|read| id(read).as_ref() == Some(&named)),
                    None => read.get(index).filter(|_| read.len() == items.len()),
                };
                same.map_or_else(|| item.clone(), |read| with_ids(item, read))
            }))
        }
        (Value::Text(_), Value::Text(_)) => read.clone(),
        _ => draft.clone(),
    }
}

/// Checks the draft `source` and stores it as the newest version of the flow `row`.
fn append(
    tenant: &mut TenantCatalog,
    row: &Entity<FlowKey, DecisionFlow>,
    source: Value,
    is_exported: bool,
    status: Status,
    stamp: &Stamp<'_>,
) -> Result<Changed, Refusal> {
    let is_exported = is_exported || stamp.is_revert;
    let flow_ref = EntityRef::new(EntityKind::Flow, row.key);
    let is_called = tenant.index.users_of_kind(flow_ref, EntityKind::Flow).next().is_some();
    let is_retired = is_exported && status == Status::Archived && !is_called;
    let new_faults = || if is_retired { Faults::for_retired_flow() } else { Faults::allowing_stale(is_exported) };

    let mut faults = new_faults();
    let config = faults.within("draftConfig", |faults| check_for(tenant, row.key, &source, faults));
    Refusal::from_findings(faults, Faults::new())?;
    let config = config.expect("a draft without faults was read");
    if row.body.status == Status::Archived && !is_exported {
        return Err(Refusal::conflict("an archived decision flow cannot be published; change its status first"));
    }

    let number = tenant.current_version(row.key).map_or(1, |version| version.number + 1);
    let before = row.body.references(tenant);
    let after = flow::references_of(tenant, &config);
    tenant.history.replace(Replaced::Published(row.key, number - 1));
    if let Some(replaced) = tenant.flows.get(row.key).cloned() {
        tenant.remember(&replaced);
    }

    let mut body = row.body.clone();
    let is_draft = body.draft_config == source;
    let source = with_ids(&source, &config.write());
    #[cfg(any(test, debug_assertions))]
    assert_eq!(check(tenant, &source, &mut new_faults()).as_ref(), Some(&config), "ids say the same as names");
    if is_draft {
        body.draft_config = source.clone();
    }

    let version = FlowVersion { number, published_at: stamp.at, config, source };
    tenant.index.bytes = tenant.index.bytes + decoded_size(&version) + decoded_size(&body) - decoded_size(&row.body);
    tenant.flow_versions.entry(row.key).or_default().push(Arc::new(version));
    drop_old_version(tenant, row.key);
    tenant.recount_flows();
    tenant.index.repoint(flow_ref, &before, &after);

    body.status = status;
    tenant.flows.put(stamp.revise(row, body), &row.body.name, Some(&row.body.name));
    Ok(Changed { kind: Some(EntityKind::Flow), ..Changed::plain(&row.id, vec![Touched::Shared]) })
}

/// Drops one old version if a flow has too many. An experiment's results are found through a version that names the
/// experiment, so each experiment's last version is kept if the older half of the versions has another one to drop.
/// O(versions · log versions).
fn drop_old_version(tenant: &mut TenantCatalog, flow: FlowKey) {
    let Some(versions) = tenant.flow_versions.get_mut(&flow).filter(|all| all.len() > limits::FLOW_VERSIONS_MAX) else {
        return;
    };
    let experiments = versions.iter().map(|version| Some(&version.config.flow_config.experiment.as_ref()?.key));
    let last: BTreeMap<_, _> = experiments.clone().zip(0..).collect_by_insert();
    let mut older_half = experiments.zip(0..versions.len() / 2);
    let spare = older_half.find(|(experiment, index)| experiment.is_none() || last[experiment] != *index);
    let dropped = versions.remove(spare.map_or(0, |(_, index)| index));
    tenant.index.bytes -= decoded_size(&dropped);
    tenant.history.replace(Replaced::Version(flow, dropped));
}

/// Counts the `regex` conditions of a draft before any is compiled.
fn count_patterns(value: &Value) -> usize {
    let members = value.as_map().into_iter().flat_map(|members| members.values());
    let is_pattern = value.as_map().and_then(|members| members.get("operator")?.as_text()) == Some("regex");
    usize::from(is_pattern) + members.chain(value.as_list().unwrap_or_default()).map(count_patterns).sum::<usize>()
}

/// Validates a draft and reports all faults. Returns the config, with references resolved to ids, if it is readable.
pub(super) fn check(tenant: &TenantCatalog, draft: &Value, faults: &mut Faults) -> Option<FlowConfig> {
    let Some(members) = draft.as_map() else {
        faults.add("there is no draft to publish; save a draftConfig first");
        return None;
    };
    if count_patterns(draft) > limits::FLOW_PATTERNS_MAX {
        faults.add_at("nodes", format!("must have at most {} regex conditions", limits::FLOW_PATTERNS_MAX));
        return None;
    }

    known_members(members, &["version", "flowConfig", "nodes"], faults);
    let version = members.get("version").and_then(Value::as_number);
    if version != Some(2.0) {
        faults.add_at("version", "must be 2, the only supported version of the flow format");
    }

    let settings = members.get("flowConfig").filter(|settings| !settings.is_null());
    let settings = settings.map(|settings| faults.within("flowConfig", |faults| Field::read(settings, faults)));
    let settings = settings.unwrap_or_else(|| Some(FlowSettings::default()));
    if let Some(experiment) = settings.as_ref().and_then(|settings| settings.experiment.as_ref()) {
        faults.within("flowConfig", |faults| {
            faults.within("experiment", |faults| check_experiment(experiment, faults));
        });
    }

    let nodes = faults.within("nodes", |faults| {
        let Some(nodes) = members.get("nodes").and_then(Value::as_list) else {
            faults.add("must be a list of nodes");
            return None;
        };
        if count(nodes) > limits::FLOW_NODES_MAX {
            faults.add(format!("must have at most {} nodes", limits::FLOW_NODES_MAX));
            return None;
        }

        check_structure(nodes, &mut BTreeSet::new(), false, faults);
        let lookups = &Lookups::new(tenant);
        let mut read = Vec::with_capacity(nodes.len());
        faults.each(nodes, |node, faults| read.extend(read_node(lookups, node, faults)));
        read.sort_dyn_by_key(|node| node.position);
        Some(read)
    });

    Some(FlowConfig { version: 2, flow_config: settings?, nodes: nodes? })
}

fn check_experiment(experiment: &Experiment, faults: &mut Faults) {
    text::check_range("holdoutPercent", experiment.holdout_percent, 0.0, 100.0, faults);
    text::check_range("windowDays", f64::from(experiment.window_days), 1.0, 365.0, faults);
    if let Some(key) = &experiment.key {
        text::check_key("key", key, faults);
    }
}

/// Returns the number of nodes, including the nodes in their branches.
fn count(nodes: &[Value]) -> usize {
    nodes.iter().map(|node| 1 + branches_of(node).iter().map(|(_, nodes)| count(nodes)).sum::<usize>()).sum()
}

/// Returns the node lists in a conditional node, each with its path within the node.
fn branches_of(node: &Value) -> Vec<(Vec<String>, &[Value])> {
    let config = node.as_map().and_then(|members| members.get("config")).and_then(Value::as_map);
    let is_conditional = node.as_map().and_then(|members| members.get("type")).and_then(Value::as_text);
    let Some(config) = config.filter(|_| is_conditional == Some("conditional")) else { return Vec::new() };
    let branches = config.get("branches").and_then(Value::as_list).unwrap_or(&[]);
    let taken = branches.iter().enumerate().filter_map(|(index, branch)| {
        let nodes = branch.as_map()?.get("nodes")?.as_list()?;
        Some((vec!["config".to_owned(), "branches".to_owned(), index.to_string(), "nodes".to_owned()], nodes))
    });
    let otherwise = config.get("else").and_then(Value::as_list);
    taken.chain(otherwise.map(|nodes| (vec!["config".to_owned(), "else".to_owned()], nodes))).collect()
}

/// Checks the ids, positions, phases and counts of a flow's nodes, or of the nodes `nested` in a branch. `ids` collects
/// the node ids of the whole flow.
fn check_structure(nodes: &[Value], ids: &mut BTreeSet<String>, nested: bool, faults: &mut Faults) {
    let outlines: Vec<(usize, RawNode)> = nodes
        .iter()
        .enumerate()
        .filter_map(|(index, node)| Some((index, RawNode::read(node, &mut Faults::new())?)))
        .collect();

    let mut positions = BTreeSet::new();
    let mut types: BTreeMap<&str, usize> = BTreeMap::new();
    for (index, node) in &outlines {
        faults.within(&index.to_string(), |faults| {
            text::check_key("id", &node.id, faults);
            if !ids.insert(node.id.clone()) {
                faults.add_at("id", format!("another node has the id {:?}; choose a different id", shown(&node.id)));
            }
            if !positions.insert(node.position) {
                faults.add_at("position", "is already used by another node; give each node its own position");
            }

            let number = types.entry(node.node_type.as_str()).or_insert(0);
            *number += 1;
            if *number > 1 && !MANY.contains(&node.node_type.as_str()) {
                faults.add_at(
                    "type",
                    format!("a flow can have only one {} node; remove the others", shown(&node.node_type)),
                );
            }
            if nested && node.node_type == "inventory" {
                faults.add_at("type", "an inventory node cannot be inside a branch; use a filter, or call a flow");
            }
            if nested && node.phase != 1 {
                faults.add_at("phase", "must be 1 for a node inside a branch");
            }
        });
    }

    for (index, node) in nodes.iter().enumerate() {
        for (place, nodes) in branches_of(node) {
            within_all(&[vec![index.to_string()], place].concat(), faults, |faults| {
                check_structure(nodes, ids, true, faults);
            });
        }
    }

    if nested {
        return;
    }
    if !types.contains_key("inventory") {
        faults.add("must include an inventory node");
    }

    let mut in_order: Vec<&(usize, RawNode)> = outlines.iter().collect();
    in_order.sort_dyn_by_key(|(_, node)| node.position);
    if let Some((index, first)) = in_order.first()
        && first.node_type != "inventory"
    {
        faults.within(&index.to_string(), |faults| {
            faults.add_at("position", "must be after the position of the inventory node, which comes first")
        });
    }
    for pair in in_order.windows(2) {
        let [(_, one), (index, next)] = pair else { continue };
        if next.phase < one.phase {
            faults.within(&index.to_string(), |faults| {
                let message = format!(
                    "puts a node of phase {} after a node of phase {}; order the nodes by phase",
                    next.phase, one.phase
                );
                faults.add_at("position", message);
            });
        }
    }
}

/// Runs `check` with `path` appended to the current JSON pointer.
fn within_all(path: &[String], faults: &mut Faults, check: impl FnOnce(&mut Faults)) {
    match path.split_first() {
        Some((first, rest)) => faults.within(first, |faults| within_all(rest, faults, check)),
        None => check(faults),
    }
}

/// Node types that a flow may have several of.
const MANY: [&str; 6] = ["enrich", "qualify", "contact_policy", "filter", "conditional", "call_flow"];

fn read_node(lookups: &Lookups<'_>, value: &Value, faults: &mut Faults) -> Option<FlowNode> {
    let Some(mut node) = FlowNode::read(value, faults) else {
        check_readable_parts(lookups, value, faults);
        return None;
    };
    node::check(lookups, &mut node, faults);
    Some(node)
}

/// Checks the readable nodes in the branches of an unreadable node, so that all faults are reported at once.
fn check_readable_parts(lookups: &Lookups<'_>, value: &Value, faults: &mut Faults) {
    for (place, nodes) in branches_of(value) {
        for (index, value) in nodes.iter().enumerate() {
            let place = [&place[..], &[index.to_string()]].concat();
            within_all(&place, faults, |faults| match FlowNode::read(value, &mut Faults::new()) {
                Some(mut node) => node::check(lookups, &mut node, faults),
                None => check_readable_parts(lookups, value, faults),
            });
        }
    }
}
