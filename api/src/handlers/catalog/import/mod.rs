//! `POST /import` and `POST /import/{kind}`: bulk writes of entities, settings, rows and customer data.
//!
//! An import computes one change set, and tries it on a copy of the catalog (docs/adr/0078). A line whose id or name exists
//! updates that entity, so repeating an import is harmless.
//!
//! | Modules | Purpose |
//! |---|---|
//! | `body`, `answer` | The request and the answer |
//! | `plan` | The changes, each with its line |
//! | `entities`, `matching`, `patch`, `flows`, `settings`, `reference_rows`, `prune` | Turning lines into changes |
//! | `faults`, `report` | The errors, counts and warnings that follow from the trial |
//! | `customers`, `profile_lines`, `history` | Customer data, which is no part of the set |
//! | `sets` | The name of the set, and the draft of an equal import |
//! | `storing` | The writes, in a safe order |

mod answer;
mod body;
mod customers;
mod entities;
mod faults;
mod flows;
mod history;
mod matching;
mod moved_orders;
mod patch;
mod plan;
mod profile_lines;
mod prune;
mod reference_rows;
mod report;
mod sets;
mod settings;
mod storing;

use std::sync::Arc;

use axum::http::StatusCode;
use proffer_cluster::types::task::join_all;
use proffer_engine::catalog::change_sets::{Piece, SetAction, Subject};
use proffer_engine::catalog::{EntityKind, TenantCatalog};
use proffer_engine::keys::Revision;

pub use self::answer::{Change, Imported, ImportedCatalog};
pub(crate) use self::body::read_catalog;
use self::body::{Batch, Kind, within_memory};
pub use self::body::{SETTINGS, whole};
use self::customers::CustomerData;
pub use self::entities::CREATION_ORDER;
pub use self::flows::PUBLISHED_CONFIG;
use self::plan::Plan;
use self::storing::CatalogWrite;
use super::change_sets::try_storing;
use crate::context::request::{Accepted, HandlerResult, RequestContext};
use crate::handlers::pausing::run_with_pauses;
use crate::handlers::{schedules, warnings};
use crate::problem::Problem;
use crate::response::{at_revision, json};
use crate::wire::lines;

/// `POST /api/v1/import/{kind}`: imports one kind of data from NDJSON.
pub async fn import(ctx: Arc<RequestContext>) -> HandlerResult {
    let name = ctx.param("kind").to_owned();
    let kind = Kind::parse(&name).ok_or_else(|| {
        Problem::NotFound(format!(
            "import kind {name:?} does not exist; use profiles, opt-outs, history, rows:SCHEMA, or a kind of entity \
             such as offers"
        ))
    })?;

    let plan = run_with_pauses(&ctx, move |ctx, pace| {
        let mut plan = Plan::new(ctx, false)?;
        let body = ctx.bytes(Accepted::Lines)?;
        if matches!(kind, Kind::Profiles | Kind::History) {
            plan.add_customer_stream(ctx, &name, kind, body, pace)?;
        } else {
            let mut items = Vec::new();
            lines::split(body, &mut plan.bad, pace, |number, text, _| items.push((number, text)));
            plan.add_batches(ctx, within_memory(vec![Batch { name, kind, items }])?, pace)?;
        }
        Ok(plan)
    })
    .await?;

    let (mut answer, revision) = Box::pin(carry_out(&ctx, plan)).await?;
    let status = status_of(&answer);
    let imported = answer.kinds.pop().expect("one batch has one result");
    Ok(at_revision(json(status, &Imported { change_set: answer.change_set, ..imported }), revision))
}

/// `POST /api/v1/import`: imports several kinds of data from one JSON object, which has a list for each kind.
pub async fn import_catalog(ctx: Arc<RequestContext>) -> HandlerResult {
    let plan = run_with_pauses(&ctx, |ctx, pace| {
        let mut plan = Plan::new(ctx, true)?;
        plan.add_batches(ctx, read_catalog(ctx.bytes(Accepted::Json)?)?, pace)?;
        Ok(plan)
    })
    .await?;

    let (answer, revision) = Box::pin(carry_out(&ctx, plan)).await?;
    Ok(at_revision(json(status_of(&answer), &answer), revision))
}

fn status_of(answer: &ImportedCatalog) -> StatusCode {
    let is_draft = !answer.dry_run && answer.kinds.iter().any(|kind| kind.needs_approval);
    if is_draft { StatusCode::ACCEPTED } else { StatusCode::OK }
}

/// Checks a plan and, unless the import is a dry run, writes it.
async fn carry_out(ctx: &Arc<RequestContext>, mut plan: Plan) -> Result<(ImportedCatalog, Revision), Problem> {
    let mut with_history = Vec::new();
    if !plan.pruned.is_empty() {
        with_history = ctx.handle().with_history(&ctx.view, &plan.pruned, ctx.deadline).await?;
        // The import's own opt-outs are written before its deletions.
        with_history.extend(plan.opted_out_sites(&ctx.view.catalog));
    }

    let (mut plan, (write, rehearsed)) = run_with_pauses(ctx, move |ctx, pace| {
        let checked = check(ctx, &mut plan, &with_history, pace)?;
        Ok((plan, checked))
    })
    .await?;

    if !plan.dry_run {
        plan.write(ctx, write).await?;
    }
    add_cluster_warnings(ctx, &mut plan, rehearsed).await;
    Ok((ImportedCatalog { dry_run: plan.dry_run, kinds: plan.results, change_set: plan.change_set }, plan.revision))
}

/// Tries the changes, and checks the customer data against their result. For a dry run, also returns that result if
/// the tenant has scheduled change sets.
fn check(
    ctx: &RequestContext,
    plan: &mut Plan,
    with_history: &[Subject],
    pace: &dyn Fn(),
) -> Result<(CatalogWrite, Option<Arc<TenantCatalog>>), Problem> {
    let live = &*ctx.view.catalog;
    let mut entries = std::mem::take(&mut plan.entries);
    if entries.is_empty() {
        plan.check_customers(ctx, live, pace)?;
        return Ok((CatalogWrite::Nothing, None));
    }

    entries.iter_mut().zip(0_u32..).for_each(|(entry, place)| entry.place = place);

    // A draft is tried as a publication too, so that nobody reviews a set that cannot be published.
    let changes = Piece::from(entries.iter().map(|entry| entry.change.clone()).collect::<Vec<_>>());
    let trial = live.try_changes(ctx.tenant(), (&ctx.actor(), ctx.cluster_time()), &changes, Some(with_history), pace);
    let conflict = plan.add_faults(ctx, &entries, &trial, pace);
    plan.check_customers(ctx, &trial.after, pace)?;
    conflict?;

    let effective = plan.report(ctx, &entries, &trial, pace);
    let write = plan.choose_write(ctx, &trial.content, &effective, pace);
    if matches!(write, CatalogWrite::Draft(..) | CatalogWrite::Drafted(_)) {
        plan.refuse_drafted_opt_outs()?;
    }

    if let Some((entry, _)) = effective.first()
        && !matches!(write, CatalogWrite::Revocations(_))
    {
        plan.results[entry.batch].warnings.extend(trial.revert_warning.clone());
    }

    // Opt-outs are written before the draft, so a refusal of the draft would come too late.
    if (plan.dry_run || plan.customers.iter().any(CustomerData::is_opt_outs))
        && let CatalogWrite::Draft(name, changes) = &write
    {
        try_storing(ctx, SetAction::Propose { name: name.clone(), changes: changes.clone() }, pace)?;
    }
    Ok((write, (plan.dry_run && live.has_schedule()).then(|| Arc::new(trial.after))))
}

/// Completes the warnings with those that need the shards, the compiled catalog or the schedule.
async fn add_cluster_warnings(ctx: &RequestContext, plan: &mut Plan, rehearsed: Option<Arc<TenantCatalog>>) {
    let found = join_all(plan.results.iter().map(|result| warnings::of_reads(ctx, &result.reads))).await;
    for (result, found) in plan.results.iter_mut().zip(found) {
        let of_lines = warnings::first_of(std::mem::take(&mut result.all_warnings));
        result.warnings = [of_lines, std::mem::take(&mut result.warnings)].concat();
        if let Some(kind) = EntityKind::parse(&result.kind).filter(|_| !result.dry_run && !result.needs_approval) {
            result.warnings.extend(warnings::of_work(ctx, kind, &result.ids).await);
        }
        result.warnings.extend(found);
    }

    let of_catalog =
        plan.results.iter_mut().find(|result| result.kind == SETTINGS || EntityKind::parse(&result.kind).is_some());
    if let Some(result) = of_catalog {
        let failing = match &rehearsed {
            Some(catalog) => schedules::failing_in(ctx, catalog).await,
            None => schedules::failing_after(ctx, plan.revision).await,
        };
        result.warnings.extend(schedules::warnings(failing));
    }
}
