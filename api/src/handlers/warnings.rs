//! Warnings about writes that are valid and likely mistakes, such as a rule on the attribute `agge`.

use std::collections::BTreeSet;

use proffer_cluster::ports::offload::{self, Pool};
use proffer_cluster::requests::Decided;
use proffer_engine::catalog::{EntityKind, TenantCatalog};
use proffer_engine::expr::Namespace;
use proffer_engine::value::Value;
use tokio::time::{Instant, timeout, timeout_at};

use crate::context::request::RequestContext;
use crate::limits::{STRESSED_MAX, WARNING_TIMEOUT};

/// Returns a warning for each of `names` that neither a schema nor a profile has. There is none if a shard is slow to answer.
pub async fn of_names(ctx: &RequestContext, mut names: BTreeSet<String>) -> Vec<String> {
    let columns = || ctx.view.catalog.schemas().iter().flat_map(|schema| &schema.body.fields);
    names.retain(|name| columns().all(|column| column.name != *name));
    if names.is_empty() {
        return Vec::new();
    }
    let now = Instant::now();
    let deadline = now + WARNING_TIMEOUT.min(ctx.deadline.saturating_duration_since(now) / 2);
    let asking = Box::pin(ctx.handle().unknown_attributes(ctx.tenant(), names, deadline));
    let Ok(Ok(unknown)) = timeout_at(deadline, asking).await else { return Vec::new() };
    unknown
        .iter()
        .map(|name| format!("no profile has an attribute {name:?}: check its spelling with GET /attributes"))
        .collect()
}

/// The same for the attributes that an explanation found missing.
pub async fn of_decision(ctx: &RequestContext, decided: &Decided) -> Vec<String> {
    let inputs = decided.comparisons.values().flatten().flat_map(|comparison| &comparison.inputs);
    let missing = inputs.filter(|(name, value)| name.namespace == Namespace::Customer && value.is_null());
    let names = missing.map(|(name, _)| name.path.clone()).collect();
    of_names(ctx, names).await
}

/// Warns of an offer's `category` that does not exist yet. A typing error there would free the offer of the intended category's rules.
pub fn of_category(tenant: &TenantCatalog, name: &str) -> Option<String> {
    let is_new = tenant.categories().by_name(name).is_none();
    is_new
        .then(|| format!("the category {name:?} is new and has no rules; name it in categoryId to refuse unknown ones"))
}

/// Warns of an imported line that took an entity away from its offer or scope. `before` holds the members that changed.
pub fn of_move(kind: EntityKind, name: &str, before: &Value) -> Option<String> {
    let before = before.as_map()?;
    let member =
        ["scopeId", "scopes", "offerId", "channelId"].into_iter().find(|member| before.contains_key(*member))?;
    Some(format!(
        "the {} {name:?} exists and MOVES to another {member}; a second one needs a name of its own",
        kind.noun()
    ))
}

/// Returns `object` with the member `warnings`, if there are any.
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
    let trying = offload::call(&*ctx.app.config.offload, Pool::Background, move || {
        let costly = spenders.into_iter().filter(|spender| view.snapshot.can_exceed_budget(*spender));
        let steps = view.catalog.quotas().decision_steps;
        costly.map(|spender| view.catalog.describe_spender(spender).1).map(|words| format!("with the longest list or text that a request may bring, {words} exceeds the work budget of {steps} steps: such requests are REFUSED")).collect()
    });
    // The write is done. Its answer must not time out for a warning.
    let patience = ctx.deadline.saturating_duration_since(Instant::now()) / 2;
    timeout(patience, trying).await.ok().and_then(Result::ok).unwrap_or_default()
}
