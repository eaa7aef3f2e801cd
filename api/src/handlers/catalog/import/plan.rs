//! The changes and the customer data of an import, each with the line that it comes from.

use std::sync::Arc;

use proffer_engine::catalog::change_sets::{Change, EncodedChange, Subject};
use proffer_engine::catalog::{EntityKind, Op};
use proffer_engine::collections::SortDyn;
use proffer_engine::keys::Revision;
use proffer_engine::value::Value;

use super::answer::Imported;
use super::body::{Batch, Kind};
use super::customers::CustomerData;
use super::reference_rows::ReferenceRows;
use crate::auth::access::{DRAFT, WRITE, allows};
use crate::context::request::RequestContext;
use crate::handlers::catalog::change_sets::ChangeSetLink;
use crate::problem::Problem;
use crate::wire::lines::BadLines;

/// The state of one import.
pub(super) struct Plan {
    pub(super) dry_run: bool,
    /// True if a line's nested objects replace the stored objects. By default they are merged.
    pub(super) replace: bool,
    /// True if every line may restart the counts of its caps or metric.
    pub(super) restart: bool,
    /// True if errors locate a line by kind and number, instead of by number alone.
    pub(super) names_kinds: bool,
    /// The result of each batch.
    pub(super) results: Vec<Imported>,
    /// The changes, in the order of the set.
    pub(super) entries: Vec<Entry>,
    /// The entities that `prune` deletes, each with true if its deletion is forced.
    pub(super) pruned: Vec<(Subject, bool)>,
    /// The exclusions and revocations that are in force already. Writing them again stops older sets that would lift them.
    pub(super) repeated: Vec<Op>,
    pub(super) reference_rows: Vec<ReferenceRows>,
    pub(super) customers: Vec<CustomerData>,
    pub(super) bad: BadLines,
    /// The stored set, once it is written.
    pub(super) change_set: Option<ChangeSetLink>,
    /// The catalog revision that has the writes so far.
    pub(super) revision: Revision,
}

/// One change, with its source in the body.
pub(super) struct Entry {
    pub(super) change: EncodedChange,
    /// The place of the change in the trial, once that has begun.
    pub(super) place: u32,
    /// The place of the batch in [`Plan::results`].
    pub(super) batch: usize,
    /// The line number; 0 for a deletion.
    pub(super) line: usize,
    pub(super) purpose: Purpose,
    /// The id of the entity. It is empty for a new category without one.
    pub(super) id: String,
    /// The fields of an entity's line that later steps read.
    pub(super) sent: Vec<(Arc<str>, Value)>,
    /// The patch of a line that only excludes an offer or revokes a site's trust.
    pub(super) revocation: Option<Value>,
}

/// The reason for a change.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    /// Creates or updates the entity of a line.
    Entity(EntityKind),
    /// Publishes the config in this field of a flow's line.
    Publication(&'static str),
    Deletion(EntityKind),
    Row,
    Settings,
    /// Skips the numeric ids of the source's deleted entities.
    NumberSkip,
}

impl Entry {
    pub(super) fn new(change: Change, batch: usize, line: usize, purpose: Purpose) -> Self {
        let encoded = EncodedChange::from(&change);
        Entry {
            change: encoded,
            place: 0,
            batch,
            line,
            purpose,
            id: change.id.unwrap_or_default(),
            sent: Vec::new(),
            revocation: None,
        }
    }

    pub(super) fn field(&self, name: &str) -> Option<&Value> {
        self.sent.iter().find(|(known, _)| &**known == name).map(|(_, value)| value)
    }

    pub(super) fn text(&self, name: &str) -> Option<&str> {
        self.field(name)?.as_text()
    }
}

impl Plan {
    pub(super) fn new(ctx: &RequestContext, names_kinds: bool) -> Result<Self, Problem> {
        Ok(Plan {
            dry_run: ctx.query.flag("dryRun")?,
            replace: ctx.query.flag("replace")?,
            restart: ctx.query.flag("restart")?,
            names_kinds,
            results: Vec::new(),
            entries: Vec::new(),
            pruned: Vec::new(),
            repeated: Vec::new(),
            reference_rows: Vec::new(),
            customers: Vec::new(),
            bad: BadLines::default(),
            change_set: None,
            revision: ctx.handle().revision_of(ctx.tenant()),
        })
    }

    /// Adds the batches of a request, each after the kinds that it may refer to.
    pub(super) fn add_batches(
        &mut self,
        ctx: &RequestContext,
        mut batches: Vec<Batch<'_>>,
        pace: &dyn Fn(),
    ) -> Result<(), Problem> {
        let publish = ctx.query.flag("publish")?;
        batches.sort_dyn_by_key(|batch| (batch.kind.place(), batch.name.clone()));

        for batch in batches {
            let place = self.add_result(&batch.name, batch.items.len());
            if let Kind::Entity(kind) = batch.kind {
                self.begin_catalog_batch(ctx, place)?;
                self.add_entities(ctx, place, kind, &batch.items, pace);
                if kind == EntityKind::Flow && publish {
                    self.add_publications(&ctx.view.catalog);
                }
                continue;
            }

            let lines = batch.lines(self.bad_of(place), pace);
            if batch.kind == Kind::Settings {
                self.begin_catalog_batch(ctx, place)?;
                lines.iter().try_for_each(|line| self.add_settings(ctx, place, line.members()))?;
            } else if let Some((schema, key_field)) = self.reference_schema(&ctx.view.catalog, &batch.kind) {
                self.begin_catalog_batch(ctx, place)?;
                self.add_reference_rows(&ctx.view.catalog, ReferenceRows { batch: place, schema }, &key_field, &lines);
            } else {
                self.add_customer_lines(ctx, place, batch.kind, lines)?;
            }
        }

        if ctx.query.flag("prune")? {
            self.check_author(ctx)?;
            self.add_deletions(&ctx.view.catalog, ctx.query.flag("discardData")?, pace);
        }
        Ok(())
    }

    /// Adds the result of a batch, and returns its place.
    pub(super) fn add_result(&mut self, kind: &str, lines: usize) -> usize {
        let kind = kind.to_owned();
        self.results.push(Imported { kind, dry_run: self.dry_run, lines, updated: lines, ..Imported::default() });
        self.results.len() - 1
    }

    /// Returns the invalid lines, ready for those of `batch`.
    pub(super) fn bad_of(&mut self, batch: usize) -> &mut BadLines {
        if self.names_kinds {
            self.bad.of_kind(&self.results[batch].kind);
        }
        &mut self.bad
    }

    /// Returns the entries for the lines of one kind of entity.
    pub(super) fn entities(&self, kind: EntityKind) -> impl Iterator<Item = &Entry> {
        self.entries.iter().filter(move |entry| entry.purpose == Purpose::Entity(kind))
    }

    /// Checks the caller's role, and counts the lines of a batch as unchanged until the trial shows otherwise.
    fn begin_catalog_batch(&mut self, ctx: &RequestContext, batch: usize) -> Result<(), Problem> {
        let result = &mut self.results[batch];
        result.unchanged = result.lines;
        self.check_author(ctx)
    }

    fn check_author(&self, ctx: &RequestContext) -> Result<(), Problem> {
        let may_draft = self.dry_run || ctx.view.catalog.settings().require_approval;
        if allows(if may_draft { DRAFT } else { WRITE }, &ctx.identity.roles) {
            return Ok(());
        }
        let message = "importing catalog entities, settings or reference rows needs the role editor or admin; \
                       a drafter can make a dry run, and can import if requireApproval is on";
        Err(Problem::Forbidden(message.to_owned()))
    }
}
