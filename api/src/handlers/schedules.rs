//! Finds the scheduled change sets that will fail, for refusals and warnings (docs/adr/0077).
//!
//! A result of `None` means that the schedule could not be checked in time.

use std::sync::Arc;

use axum::http::HeaderValue;
use axum::response::Response;
use proffer_engine::catalog::change_sets::{FailingSet, SetAction, When};
use proffer_engine::catalog::{Command, Op, TenantCatalog};
use proffer_engine::keys::Revision;
use tokio::time::{Instant, timeout};

use crate::context::request::RequestContext;
use crate::handlers::pausing::run_while_wanted;
use crate::limits::FAILING_SETS_LISTED;
use crate::problem::Problem;
use crate::response::{FAILING_CHANGE_SETS, UNCHECKED};

/// Returns the scheduled sets of `catalog` that will fail.
pub(super) async fn failing_in(ctx: &RequestContext, catalog: &Arc<TenantCatalog>) -> Option<Vec<FailingSet>> {
    if !catalog.has_schedule() {
        return Some(Vec::new());
    }
    Box::pin(project(ctx, Arc::clone(catalog), None)).await
}

/// Returns the scheduled sets that will fail after the write that made `revision`.
pub(super) async fn failing_after(ctx: &RequestContext, revision: Revision) -> Option<Vec<FailingSet>> {
    let in_force = ctx.handle().revision_of(ctx.tenant());
    let view = ctx.handle().tenant(ctx.tenant())?;
    if view.catalog.has_schedule() && in_force < revision {
        return None;
    }
    failing_in(ctx, &view.catalog).await
}

/// Refuses an action on a change set that would make a scheduled set fail.
pub(super) async fn check(ctx: &RequestContext, command: &Command) -> Result<(), Problem> {
    let catalog = &ctx.view.catalog;
    let Op::ChangeSet { id, action } = &command.op else { return Ok(()) };
    let Some(own) = catalog.change_set(id) else { return Ok(()) };
    let may_break = match action {
        SetAction::Publish { when, .. } => !own.only_revokes() && (*when != When::Now || catalog.has_schedule()),
        SetAction::Revert { .. } => catalog.has_schedule(),
        SetAction::Edit { .. } | SetAction::Unschedule => own.schedule.is_some(),
        SetAction::Create { .. }
        | SetAction::Discard
        | SetAction::Submit
        | SetAction::Approve(_)
        | SetAction::Reject(_) => false,
    };
    if !may_break {
        return Ok(());
    }

    let broken = Box::pin(project(ctx, Arc::clone(catalog), Some(command.clone()))).await.unwrap_or_default();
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
) -> Option<Vec<FailingSet>> {
    let now = ctx.cluster_time();
    let shared = Arc::new(ctx.clone());
    let task = run_while_wanted(&shared, move |ctx, is_wanted| {
        Ok(match &command {
            Some(command) => catalog.sets_broken_by(command, is_wanted),
            None => catalog.failing_sets(ctx.tenant(), now, &[], is_wanted),
        })
    });

    let time_limit = ctx.deadline.saturating_duration_since(Instant::now()) / 2;
    timeout(time_limit, task).await.ok()?.ok()?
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
