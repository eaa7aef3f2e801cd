//! Finds the scheduled change sets that will fail, for refusals and warnings (docs/adr/0077).
//!
//! A result of `None` means that the schedule could not be checked in time.

use std::sync::Arc;

use axum::http::HeaderValue;
use axum::response::Response;
use proffer_engine::catalog::change_sets::{Depth, FailingSet, SetAction, When};
use proffer_engine::catalog::{Command, EntityKind, Op, TenantCatalog};
use proffer_engine::keys::Revision;

use crate::context::request::RequestContext;
use crate::handlers::pausing::run_if_in_time;
use crate::limits::FAILING_SETS_LISTED;
use crate::problem::Problem;
use crate::response::{FAILING_CHANGE_SETS, UNCHECKED};

/// Returns the scheduled sets of `catalog` that a quick projection finds to fail.
pub(super) async fn failing_in(ctx: &RequestContext, catalog: &Arc<TenantCatalog>) -> Option<Vec<FailingSet>> {
    failing_at_depth(ctx, catalog, Depth::Quick).await
}

/// Returns the scheduled sets that a full projection finds to fail. The node keeps the result until the catalog changes.
pub(super) async fn all_failing(ctx: &RequestContext) -> Option<Vec<FailingSet>> {
    let catalog = &ctx.view.catalog;
    let cache = ctx.app.failing_sets.get_or_insert_with(ctx.tenant(), Default::default);
    let mut known = cache.lock().await;
    if known.as_ref().is_none_or(|(revision, _)| *revision != catalog.revision()) {
        *known = Some((catalog.revision(), failing_at_depth(ctx, catalog, Depth::Full).await?));
    }
    known.as_ref().map(|(_, failing)| failing.clone())
}

/// Returns the depth for checking a deletion. Only a full projection finds a deleted reference, but feeds delete offers,
/// creatives and rules too often for that.
pub(super) fn depth_for_deletion(kind: EntityKind) -> Depth {
    if matches!(kind, EntityKind::Offer | EntityKind::Creative | EntityKind::Rule) { Depth::Quick } else { Depth::Full }
}

/// Like [`failing_in`], at any depth.
pub(super) async fn failing_at_depth(
    ctx: &RequestContext,
    catalog: &Arc<TenantCatalog>,
    depth: Depth,
) -> Option<Vec<FailingSet>> {
    if !catalog.has_schedule() {
        return Some(Vec::new());
    }
    Box::pin(project(ctx, Arc::clone(catalog), None, depth)).await
}

/// Returns the scheduled sets that will fail after the write that made `revision`.
pub(super) async fn failing_after(ctx: &RequestContext, revision: Revision) -> Option<Vec<FailingSet>> {
    failing_after_at_depth(ctx, revision, Depth::Quick).await
}

/// Like [`failing_after`], at any depth.
pub(super) async fn failing_after_at_depth(
    ctx: &RequestContext,
    revision: Revision,
    depth: Depth,
) -> Option<Vec<FailingSet>> {
    let in_force = ctx.handle().revision_of(ctx.tenant());
    let view = ctx.handle().tenant(ctx.tenant())?;
    if view.catalog.has_schedule() && in_force < revision {
        return None;
    }
    failing_at_depth(ctx, &view.catalog, depth).await
}

/// Refuses an action on a change set that would make a scheduled set fail.
pub(super) async fn check(ctx: &RequestContext, command: &Command) -> Result<(), Problem> {
    let catalog = &ctx.view.catalog;
    let Op::ChangeSet { id, action } = &command.op else { return Ok(()) };
    let Some(own) = catalog.change_set(id) else { return Ok(()) };
    let may_break = match action {
        SetAction::Publish { when, .. } => !own.only_revokes() && (*when != When::Now || catalog.has_schedule()),
        SetAction::Revert { .. } => catalog.has_schedule(),
        // A suspended set holds back a scheduled one that changes nothing in the same fields.
        SetAction::Edit { .. } => own.schedule.is_some() || own.suspension.is_some() && catalog.has_schedule(),
        SetAction::Unschedule => own.schedule.is_some(),
        SetAction::Create { .. }
        | SetAction::Apply { .. }
        | SetAction::Propose { .. }
        | SetAction::Discard
        | SetAction::Submit
        | SetAction::Approve(_)
        | SetAction::Reject(_) => false,
    };
    if !may_break {
        return Ok(());
    }

    let deleted = own.summary.iter().filter(|(_, counts)| counts.deleted > 0);
    let needs_full_depth = own.is_long()
        || !matches!(action, SetAction::Publish { when: When::Now, .. })
        || deleted.filter_map(|(kind, _)| EntityKind::parse(kind)).any(|kind| depth_for_deletion(kind) == Depth::Full);
    let depth = if needs_full_depth { Depth::Full } else { Depth::Quick };

    let broken = Box::pin(project(ctx, Arc::clone(catalog), Some(command.clone()), depth)).await.unwrap_or_default();
    let Some(first) = broken.first() else { return Ok(()) };
    let message = if first.set.id == *id {
        format!("the change set would fail at its scheduled time: {}", first.problem)
    } else {
        let names: Vec<_> = broken.iter().map(|failing| failing.set.describe()).collect();
        let remedy = if matches!(action, SetAction::Publish { when: When::Now, .. }) {
            "schedule your set for an earlier time and then publish it early, or edit the failing set first"
        } else {
            "edit the failing set first, and schedule it again afterward"
        };
        format!(
            "this call would make {} fail at its scheduled time; {remedy} (the failure would be: {})",
            names.join(" and "),
            first.problem
        )
    };
    Err(Problem::Conflict { message, faults: Vec::new() })
}

/// Projects the schedule within half of the time left. With a `command`, returns only the sets that it breaks.
async fn project(
    ctx: &RequestContext,
    catalog: Arc<TenantCatalog>,
    command: Option<Command>,
    depth: Depth,
) -> Option<Vec<FailingSet>> {
    let now = ctx.cluster_time();
    let task = run_if_in_time(ctx, move |ctx, is_wanted| match &command {
        Some(command) => catalog.sets_broken_by(command, depth, is_wanted),
        None => catalog.failing_sets(ctx.tenant(), now, &[], depth, is_wanted),
    });
    task.await.flatten()
}

/// Returns a warning for each failing set.
pub(super) fn warnings(failing: Option<Vec<FailingSet>>) -> Vec<String> {
    let Some(failing) = failing else {
        let warning = "the scheduled change sets could not be checked in time; \
                       see GET /api/v1/troubles for any that will fail";
        return vec![warning.to_owned()];
    };
    let warning =
        |FailingSet { set, problem }| format!("{} will fail at its scheduled time: {problem}", set.describe());
    failing.into_iter().map(warning).collect()
}

/// Names the failing sets in a header, for a response that has no `warnings`.
pub(super) fn with_header(mut response: Response, failing: Option<Vec<FailingSet>>) -> Response {
    let ids: Vec<&str> = match &failing {
        Some(sets) => sets.iter().take(FAILING_SETS_LISTED).map(|failing| failing.set.id.as_str()).collect(),
        None => vec![UNCHECKED],
    };
    if !ids.is_empty()
        && let Ok(value) = HeaderValue::from_str(&ids.join(", "))
    {
        response.headers_mut().insert(FAILING_CHANGE_SETS, value);
    }
    response
}
