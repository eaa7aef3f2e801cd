//! Chooses how an import's changes are stored, and makes its writes.

use std::mem::take;

use proffer_cluster::requests::Changed;
use proffer_cluster::types::task::join_all;
use proffer_cluster::{Error, Outcome};
use proffer_engine::catalog::change_sets::{Change, Content, EncodedChange, Piece, SetAction, Subject, Write, revokes};
use proffer_engine::catalog::{EntityKind, Op};
use proffer_engine::value::Value;

use super::customers::CustomerData;
use super::plan::{Entry, Plan, Purpose};
use super::sets::{equal_draft, name_of};
use crate::auth::access::{WRITE, allows};
use crate::context::request::RequestContext;
use crate::gate::wait_everywhere;
use crate::handlers::catalog::change_sets::{ChangeSetLink, store};
use crate::handlers::warnings;
use crate::limits::IMPORT_CALLS_IN_FLIGHT;
use crate::problem::Problem;

/// The way in which an import changes the catalog.
pub(super) enum CatalogWrite {
    Nothing,
    /// Direct exclusions and revocations, which wait neither for approval nor behind a large set.
    Revocations(Vec<Op>),
    /// A set to publish, with its name.
    Publication(String, Piece),
    /// A set to submit for approval, with its name.
    Draft(String, Piece),
    /// The draft that an equal import has saved.
    Drafted(ChangeSetLink),
}

impl CatalogWrite {
    /// Returns true if `data` is written first, so that no offer goes live before its restrictions.
    /// A draft makes nothing live, so only opt-outs are written before it is stored.
    fn follows(&self, data: &CustomerData) -> bool {
        if matches!(self, CatalogWrite::Draft(..)) { data.is_opt_outs() } else { !data.needs_set }
    }
}

impl Plan {
    /// Returns the write for the entries that change something.
    pub(super) fn choose_write(
        &mut self,
        ctx: &RequestContext,
        tried: &Content,
        effective: &[(&Entry, &Write)],
        pace: &dyn Fn(),
    ) -> CatalogWrite {
        let live = &ctx.view.catalog;
        self.reference_rows.retain(|rows| effective.iter().any(|(entry, _)| entry.batch == rows.batch));
        if effective.is_empty() {
            return CatalogWrite::Nothing;
        }

        let may_write = allows(WRITE, &ctx.identity.roles);
        let revocations: Option<Vec<Op>> =
            effective.iter().map(|(_, write)| update_of(write).filter(only_revokes)).collect();
        if let Some(ops) = revocations.filter(|_| may_write) {
            return CatalogWrite::Revocations(ops);
        }

        let name = name_of(tried);
        if !live.settings().require_approval {
            return CatalogWrite::Publication(name, self.changes_of(effective, tried).into());
        }

        let changes: Vec<_> = effective.iter().map(|(entry, _)| entry.change.clone()).collect();
        let is_exempt = |id: &str| live.schemas().by_id(id).is_some_and(|schema| schema.body.approval_exempt);
        if may_write && effective.iter().all(|(entry, _)| entry.purpose == Purpose::Row && is_exempt(&entry.id)) {
            return CatalogWrite::Publication(name, changes.into());
        }
        self.hold_for_approval(effective);

        let equal = equal_draft(ctx, tried, effective, pace);
        equal.map_or(CatalogWrite::Draft(name, changes.into()), CatalogWrite::Drafted)
    }

    /// Returns the changes to publish. A new category that opt-outs name is created under its id in the trial,
    /// because another write could change the id that follows from its name.
    fn changes_of(&self, effective: &[(&Entry, &Write)], tried: &Content) -> Vec<EncodedChange> {
        let pinned = self.opted_out_creations();
        let is_pinned = |write: &Write| pinned.contains(&write.subject);

        let mut changes = Vec::with_capacity(effective.len());
        for write in tried.writes_of(EntityKind::Category) {
            if write.changes.is_empty() && is_pinned(write) {
                let set = Value::map([("name", Value::text(write.name()))]);
                changes.push(EncodedChange::from(&Change { create: true, set, ..Change::of(&write.subject) }));
            }
        }
        for &(entry, write) in effective {
            let place = write.changes.first().filter(|_| entry.id.is_empty() && is_pinned(write));
            let with_id = place.and_then(|place| tried.change(*place));
            changes.push(with_id.as_ref().map_or_else(|| entry.change.clone(), EncodedChange::from));
        }
        changes
    }

    /// Reports what waits for the draft, and drops the customer data that depends on it.
    fn hold_for_approval(&mut self, effective: &[(&Entry, &Write)]) {
        let mut revoking = vec![Vec::new(); self.results.len()];
        for (entry, write) in effective {
            self.results[entry.batch].needs_approval = true;
            if write.has_revocation() {
                revoking[entry.batch].push(write.name());
            }
        }

        for (result, names) in self.results.iter_mut().zip(revoking) {
            result.warnings.extend(warnings::of_waiting_revocations(&names));
        }

        for data in self.customers.iter().filter(|data| data.needs_set && !data.lines.is_empty()) {
            let result = &mut self.results[data.batch];
            let count = data.lines.len();
            result.updated -= count;
            result.not_written = Some(count);
            result.warnings.push(format!(
                "{count} of {} lines are NOT WRITTEN, because they depend on a change set that needs approval; \
                 import them again as soon as the set is published",
                result.lines
            ));
        }
        self.customers.retain(|data| !data.needs_set);
    }

    /// Makes all writes. An error says what was written before it.
    pub(super) async fn write(&mut self, ctx: &RequestContext, write: CatalogWrite) -> Result<(), Problem> {
        let of_customers: usize = self.customers.iter().map(|data| data.lines.len()).sum();
        let asked = of_customers + self.changed_count();
        let publishes_rows = matches!(write, CatalogWrite::Publication(..)) && !self.reference_rows.is_empty();
        let has_later_writes = self.customers.iter().any(|data| !write.follows(data))
            || !self.repeated.is_empty() && !matches!(write, CatalogWrite::Nothing);
        let mut applied = 0;
        let mut stored = Vec::new();
        let written = self.write_in_order(ctx, write, &mut applied, &mut stored).await;

        written.map_err(|problem| match problem {
            Problem::Unavailable { outcome: Outcome::Applied, retry_after_ms, .. } if has_later_writes => {
                let message = "the import timed out after it had changed the catalog; send it again to write the rest";
                Problem::Unavailable { message: message.to_owned(), retry_after_ms, outcome: Outcome::Unknown }
            }
            complete @ Problem::Unavailable { outcome: Outcome::Applied, .. } => complete,
            Problem::Partial { cause, applied: part, lines, .. } => {
                Problem::Partial { cause, applied: applied + part, asked, lines, stored }
            }
            cause if applied > 0 => {
                Problem::Partial { cause: Box::new(cause), applied, asked, lines: Vec::new(), stored }
            }
            problem => problem,
        })?;

        if publishes_rows {
            wait_everywhere(&ctx.app, Some(ctx.tenant()), self.revision, ctx.deadline).await?;
        }
        Ok(())
    }

    fn changed_count(&self) -> usize {
        self.results.iter().map(|result| result.ids.len()).sum()
    }

    async fn write_in_order(
        &mut self,
        ctx: &RequestContext,
        write: CatalogWrite,
        applied: &mut usize,
        stored: &mut Vec<String>,
    ) -> Result<(), Problem> {
        let (first, later): (Vec<_>, Vec<_>) =
            take(&mut self.customers).into_iter().partition(|data| write.follows(data));
        self.write_kinds(ctx, first, applied, stored).await?;

        let repeated = CatalogWrite::Revocations(take(&mut self.repeated));
        self.write_catalog(ctx, repeated, &mut 0).await?;

        let revocations =
            matches!(write, CatalogWrite::Revocations(_)).then(|| "exclusions and revocations".to_owned());
        self.write_catalog(ctx, write, applied).await?;
        stored.extend(revocations);
        stored.extend(self.change_set.as_ref().map(|set| format!("the change set {} ({})", set.id, set.status)));

        self.write_kinds(ctx, later, applied, stored).await
    }

    async fn write_kinds(
        &mut self,
        ctx: &RequestContext,
        kinds: Vec<CustomerData>,
        applied: &mut usize,
        stored: &mut Vec<String>,
    ) -> Result<(), Problem> {
        for data in kinds {
            let kind = self.results[data.batch].kind.clone();
            *applied += self.write_customers(ctx, data).await?;
            stored.push(kind);
        }
        Ok(())
    }

    async fn write_catalog(
        &mut self,
        ctx: &RequestContext,
        write: CatalogWrite,
        applied: &mut usize,
    ) -> Result<(), Problem> {
        let action = match write {
            CatalogWrite::Nothing => return Ok(()),
            CatalogWrite::Revocations(ops) => {
                let mut results: Vec<Result<Changed, Error>> = Vec::new();
                for chunk in ops.chunks(IMPORT_CALLS_IN_FLIGHT) {
                    let mut calls = Vec::new();
                    for op in chunk {
                        calls.push(ctx.handle().change(ctx.command(op.clone()), ctx.deadline));
                    }
                    results.extend(join_all(calls).await);
                }

                *applied += results.iter().flatten().count();
                for changed in results {
                    self.revision = self.revision.max(changed?.revision);
                }
                return Ok(());
            }
            CatalogWrite::Publication(name, changes) => {
                // Customers may have opted out during the trial and the writes of customer data.
                let with_history = ctx.handle().with_history(&ctx.view, &self.pruned, ctx.deadline).await?;
                SetAction::Apply { name, changes: changes.based_on(&ctx.view.catalog), with_history }
            }
            CatalogWrite::Drafted(link) => {
                self.change_set = Some(link);
                return Ok(());
            }
            CatalogWrite::Draft(name, changes) => {
                SetAction::Propose { name, changes: changes.based_on(&ctx.view.catalog) }
            }
        };

        let (link, changed) = store(ctx, action).await?;
        self.change_set = Some(link);
        self.revision = changed.revision;
        *applied += self.changed_count();
        Ok(())
    }
}

/// Returns the update with the fields that a write changes; `None` unless an entity exists before and after it.
fn update_of(write: &Write) -> Option<Op> {
    let Subject::Entity(kind, id) = &write.subject else { return None };
    let is_update = !write.is_creation() && !write.is_deletion();
    is_update.then(|| Op::Update { kind: *kind, id: id.clone(), patch: write.difference().1, expected: None })
}

/// Returns true if each field of an update excludes an offer, or revokes a site's tokens or trust.
fn only_revokes(op: &Op) -> bool {
    let Op::Update { kind, patch: Value::Map(fields), .. } = op else { return false };
    !fields.is_empty() && fields.iter().all(|(name, value)| revokes(Some(*kind), name, value))
}
