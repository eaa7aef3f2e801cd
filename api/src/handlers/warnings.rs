//! Warnings about writes that are valid and likely mistakes, such as a rule on the attribute `agge`.

use std::collections::{BTreeMap, BTreeSet};

use proffer_cluster::ports::offload::{self, Pool};
use proffer_cluster::requests::Decided;
use proffer_engine::catalog::change_sets::{ChangeSet, SetAction, When, Write};
use proffer_engine::catalog::write::probes::{CustomerReads, Probe};
use proffer_engine::catalog::{EntityKind, TenantCatalog};
use proffer_engine::expr::{Condition, Namespace};
use proffer_engine::model::schema::SchemaEntity;
use proffer_engine::profile::store::attributes::AttributeType;
use proffer_engine::profile::store::survey::{StoredType, Survey};
use proffer_engine::value::Value;
use tokio::time::{Instant, timeout, timeout_at};

use crate::auth::access::{CUSTOMERS, allows};
use crate::context::request::RequestContext;
use crate::limits::{STRESSED_MAX, WARNINGS_MAX};
use crate::wire::value::Json;

/// Maximum number of an attribute's values that a warning lists.
const VALUES_LISTED: usize = 5;

/// Returns a warning for each attribute in `names` that no schema or profile has. Returns none if a shard times out.
pub async fn of_names(ctx: &RequestContext, mut names: BTreeSet<String>) -> Vec<String> {
    let columns = || ctx.view.catalog.schemas().iter().flat_map(|schema| &schema.body.fields);
    names.retain(|name| columns().all(|column| column.name != *name));
    if names.is_empty() {
        return Vec::new();
    }
    let deadline = deadline(ctx);
    let lookup = Box::pin(ctx.handle().unknown_attributes(ctx.tenant(), names, deadline));
    let Ok(Ok(unknown)) = timeout_at(deadline, lookup).await else { return Vec::new() };
    unknown.iter().map(|name| of_unknown(name)).collect()
}

fn of_unknown(attribute: &str) -> String {
    format!("no profile has an attribute {attribute:?}; check its spelling with GET /api/v1/attributes")
}

/// Returns the deadline for asking the shards about warnings.
fn deadline(ctx: &RequestContext) -> Instant {
    let now = Instant::now();
    now + ctx.app.config.warning_timeout.min(ctx.deadline.saturating_duration_since(now) / 2)
}

/// Returns the request with a near deadline, so that the response to an exclusion does not wait long for its warnings.
pub fn hurried(ctx: &RequestContext) -> RequestContext {
    let deadline = ctx.deadline.min(Instant::now() + 2 * ctx.app.config.warning_timeout);
    RequestContext { deadline, ..ctx.clone() }
}

/// Warns of attributes, values and segments that entities read but profiles lack. Waits until [`deadline`].
///
/// Call this after the write. Values and segments are checked only if the caller may read customers.
pub async fn of_reads(ctx: &RequestContext, reads: &CustomerReads) -> Vec<String> {
    let probes = reads.probes(allows(CUSTOMERS, &ctx.identity.roles));
    if probes.is_empty() {
        return Vec::new();
    }
    let survey = Box::pin(ctx.handle().survey(ctx.tenant(), &probes, deadline(ctx))).await;
    let view = ctx.handle().tenant(ctx.tenant());
    of_survey(&view.as_ref().unwrap_or(&ctx.view).catalog, reads, &probes, &survey)
}

fn of_survey(catalog: &TenantCatalog, reads: &CustomerReads, probes: &[Probe], survey: &Survey) -> Vec<String> {
    let is_column = |name: &str, of: SchemaEntity| {
        let schemas = catalog.schemas().iter().filter(|schema| schema.body.entity_type == of);
        schemas.flat_map(|schema| &schema.body.fields).any(|column| column.name == name)
    };

    let mut warnings = BTreeSet::new();
    // Attributes that profiles have with a suitable type. Their probes come before those of their values.
    let mut comparable = BTreeSet::new();
    let mut unseen = BTreeMap::<_, BTreeSet<String>>::new();

    for (probe, result) in probes.iter().zip(&survey.results) {
        match probe {
            // A flow may load it from a reference row, which no profile holds.
            Probe::Attribute(name) if is_column(name, SchemaEntity::Reference) => {}
            Probe::Attribute(name) => {
                let conditions = reads.conditions().iter().filter(|(attribute, _)| attribute == name);
                let mismatches = conditions.filter_map(|(_, condition)| {
                    Some(of_mismatch(name, *result.types.iter().find(|stored| !stored.suits(condition))?, condition))
                });
                let mismatches: Vec<_> = mismatches.collect();
                if result.is_found && mismatches.is_empty() {
                    comparable.insert(name);
                }
                warnings.extend(mismatches);
                if result.is_absent && !is_column(name, SchemaEntity::Customer) {
                    warnings.insert(of_unknown(name));
                }
            }
            Probe::Segment(name) if result.is_absent => {
                warnings.insert(format!("no profile is in the segment {name:?}; check its spelling"));
            }
            Probe::Value { attribute, value, .. } if !result.is_found && comparable.contains(attribute) => {
                unseen.entry((attribute, result.is_absent)).or_default().insert(shown(value));
            }
            Probe::Segment(_) | Probe::Value { .. } => {}
        }
    }

    for ((attribute, is_absent), values) in unseen {
        let more = if values.len() > VALUES_LISTED { " and other values" } else { "" };
        let values = values.into_iter().take(VALUES_LISTED).collect::<Vec<_>>().join(" or ");
        let nobody =
            if is_absent { "no profile".to_owned() } else { format!("none of {} sampled profiles", survey.profiles) };
        warnings.insert(format!("{nobody} has {values}{more} in the attribute {attribute:?}; check spelling and case"));
    }

    warnings.into_iter().collect()
}

fn of_mismatch(attribute: &str, stored: StoredType, condition: &Condition) -> String {
    let list = if stored.is_list { "list of " } else { "" };
    let other_type = |values| <[Value]>::iter(values).find(|value| AttributeType::of(value) != Some(stored.item));
    let expected = condition.expected.as_list().and_then(other_type).unwrap_or(&condition.expected);
    let expected = AttributeType::of(expected).unwrap_or(AttributeType::Text);
    format!(
        "the attribute {attribute:?} is stored as {list}{}, but a condition compares it with a value of type {}, so \
         those profiles never match; use the same type in both",
        stored.item.as_str(),
        expected.as_str()
    )
}

fn shown(value: &Value) -> String {
    serde_json::to_string(&Json(value)).unwrap_or_default()
}

/// Warns of an event that no metric counts. O(metrics).
pub fn of_event(catalog: &TenantCatalog, event_type: &str) -> Option<String> {
    let mut counting = catalog.metrics().iter().filter(|metric| metric.body.is_counting());
    let is_counted = counting.any(|metric| metric.body.events.iter().any(|known| known == event_type));
    (!is_counted)
        .then(|| format!("no metric counts the event type {event_type:?}; check its spelling, or add a metric"))
}

/// Returns the first [`WARNINGS_MAX`] warnings, followed by a line that counts the omitted warnings.
pub fn first_of(warnings: BTreeSet<String>) -> Vec<String> {
    let more = warnings.len().saturating_sub(WARNINGS_MAX);
    warnings.into_iter().take(WARNINGS_MAX).chain((more > 0).then(|| format!("{more} more warnings"))).collect()
}

/// Warns of the attributes that an explanation found missing, if no profile has them.
pub async fn of_decision(ctx: &RequestContext, decided: &Decided) -> Vec<String> {
    let inputs = decided.comparisons.values().flatten().flat_map(|comparison| &comparison.inputs);
    let missing = inputs.filter(|(name, value)| name.namespace == Namespace::Customer && value.is_null());
    let names = missing.map(|(name, _)| name.path.clone()).collect();
    of_names(ctx, names).await
}

/// Warns if an offer's `category` is new, because a typo would exempt the offer from the intended category's rules.
pub fn of_category(tenant: &TenantCatalog, name: &str) -> Option<String> {
    let is_new = tenant.categories().by_name(name).is_none();
    is_new.then(|| {
        format!(
            "the category {name:?} is new and has no rules; check its spelling, or use the field categoryId, which \
             accepts only existing categories"
        )
    })
}

/// Warns if an import line moves an entity to another offer or scope. `before` holds the fields that changed.
pub fn of_move(kind: EntityKind, name: &str, before: &Value) -> Option<String> {
    let before = before.as_map()?;
    let member =
        ["scopeId", "scopes", "offerId", "channelId"].into_iter().find(|member| before.contains_key(*member))?;
    Some(format!(
        "the {} {name:?} already exists, and the import changes its {member}; to create a second one, give it a \
         different name",
        kind.noun()
    ))
}

/// The costly checks that the description of a change set includes.
#[derive(Clone, Copy, Debug, Default)]
pub struct Checks {
    /// True to find the scheduled sets that will fail.
    pub schedule: bool,
    /// True to search the profiles for the histories of deleted entities.
    deletions: bool,
}

impl Checks {
    /// Returns the checks for the response to `action`, or to its dry run.
    pub fn after(action: &SetAction) -> Self {
        Checks {
            schedule: !matches!(action, SetAction::Create { .. } | SetAction::Submit | SetAction::Approve(_)),
            deletions: matches!(action, SetAction::Create { .. } | SetAction::Edit { .. }),
        }
    }
}

/// Warns about the exclusions, revocations and deletions of an unpublished set.
pub async fn of_unpublished(ctx: &RequestContext, set: &ChangeSet, checks: Checks) -> Vec<String> {
    let mut found = Vec::new();
    if ctx.view.catalog.settings().require_approval {
        let names: Vec<_> = set.content.revocations().map(Write::name).collect();
        found.extend(of_waiting_revocations(&names));
    }
    if checks.deletions {
        found.extend(of_deletions(ctx, set).await);
    }
    found
}

/// Warns that the exclusions or revocations of the entities with these `names` wait for their change set.
pub fn of_waiting_revocations(names: &[&str]) -> Option<String> {
    let (name, others) = names.split_first()?;
    let more = if others.is_empty() { String::new() } else { format!(" and {} more", others.len()) };
    Some(format!(
        "the exclusion or revocation of {name:?}{more} is NOT IN FORCE until the change set is published; \
         to apply it now, have an editor write or import it without other changes"
    ))
}

/// Warns if the search for histories that precedes the publication of `set` would stop one of its deletions.
async fn of_deletions(ctx: &RequestContext, set: &ChangeSet) -> Option<String> {
    let deadline = deadline(ctx);
    let search = Box::pin(ctx.handle().publication(&ctx.view, set, When::Now, deadline));
    let Ok(Ok(SetAction::Publish { with_history, .. })) = timeout_at(deadline, search).await else {
        return Some(
            "the deletions could not be checked for opt-outs in time, so publishing may need force".to_owned(),
        );
    };

    let is_by_admins = set.authors.iter().all(|author| author.admin);
    let mut writes = with_history.iter().filter_map(|subject| set.content.write(subject));
    let is_allowed = |write: &Write| {
        is_by_admins && set.content.is_forced(write) || set.content.passes_visitors_on(write, &ctx.view.catalog)
    };
    let stopped = writes.find(|write| !is_allowed(write))?;
    Some(format!(
        "{}: has opt-outs or a history, so PUBLISHING WILL BE REFUSED; \
         archive it, or delete it with force, which needs an admin if it has opt-outs",
        stopped.describe()
    ))
}

/// Returns `object` with the field `warnings`, if there are any.
pub fn attach(object: Value, warnings: Vec<String>) -> Value {
    if warnings.is_empty() {
        return object;
    }
    object.merge_patch(&Value::map([("warnings", Value::list(warnings.iter().map(Value::text)))]))
}

/// Returns a warning for each of the written entities that can exceed the work budget of a decision by itself.
pub async fn of_work(ctx: &RequestContext, kind: EntityKind, ids: &[String]) -> Vec<String> {
    let Some(view) = ctx.handle().tenant(ctx.tenant()) else { return Vec::new() };
    let spenders: Vec<_> = ids.iter().take(STRESSED_MAX).filter_map(|id| view.catalog.spender(kind, id)).collect();
    if spenders.is_empty() {
        return Vec::new();
    }

    let task = offload::call(&*ctx.app.config.offload, Pool::Background, move || {
        let costly = spenders.into_iter().filter(|spender| view.snapshot.can_exceed_budget(*spender));
        let steps = view.catalog.quotas().decision_steps;
        let warning = |subject| {
            format!(
                "{subject} exceeds the work budget of {steps} steps for a request with the longest allowed list or \
                 text, so such requests are refused; simplify it, or ask an operator to raise the quota decisionSteps"
            )
        };
        costly.map(|spender| view.catalog.describe_spender(spender).1).map(warning).collect()
    });

    // The write is done. Its answer must not time out for a warning.
    let time_limit = ctx.deadline.saturating_duration_since(Instant::now()) / 2;
    timeout(time_limit, task).await.ok().and_then(Result::ok).unwrap_or_default()
}
