//! Derives an import's counts, listed changes and warnings from its trial.

use std::collections::BTreeSet;
use std::sync::Arc;

use proffer_engine::catalog::change_sets::{ChangeSet, Subject, Trial, Write};
use proffer_engine::catalog::{EntityKind, LAST_NUMERIC_IDS, Op, TenantCatalog};
use proffer_engine::collections::CollectByInsert;
use proffer_engine::model::Status;
use proffer_engine::model::site::SiteKind;
use proffer_engine::value::{Members, Value};

use super::answer::{Change, Imported};
use super::body::SETTINGS;
use super::flows::PUBLISHED_CONFIG;
use super::plan::{Entry, Plan, Purpose};
use crate::auth::access::{ADMIN, WRITE, allows};
use crate::context::request::RequestContext;
use crate::handlers::warnings;
use crate::limits::IMPORT_CHANGES_MAX;
use crate::wire::value::Json;

impl Plan {
    /// Fills in the results after a successful trial. Returns the entries that change something, each with its write.
    pub(super) fn report<'a>(
        &mut self,
        ctx: &RequestContext,
        entries: &'a [Entry],
        trial: &'a Trial,
        pace: &dyn Fn(),
    ) -> Vec<(&'a Entry, &'a Write)> {
        let live = &*ctx.view.catalog;
        let after = &trial.after;
        let mut writes: Vec<Option<&Write>> = vec![None; entries.len()];
        for write in trial.content.writes() {
            write.changes.iter().for_each(|place| writes[*place as usize] = Some(write));
        }

        let mut effective = Vec::new();
        let mut imported = vec![Vec::<&Write>::new(); self.results.len()];
        let mut stale = vec![BTreeSet::<String>::new(); self.results.len()];
        for (entry, write) in entries.iter().zip(writes) {
            pace();
            let write = write.expect("every change of a successful trial has a write");
            let result = &mut self.results[entry.batch];
            result.warn_of_line(ctx, after, entry, write);
            stale[entry.batch].extend(stale_warning(after, entry, write));

            if entry.purpose == Purpose::NumberSkip {
                let numbers =
                    |of: &TenantCatalog| Value::map([(LAST_NUMERIC_IDS, of.last_numeric_ids().unwrap_or_default())]);
                result.count(entry, write, &|| (numbers(live), numbers(after)));
            } else if !write.is_change() {
                if let (Some(patch), Purpose::Entity(kind)) = (&entry.revocation, entry.purpose)
                    && may_revoke(ctx, kind, &entry.id)
                {
                    result.count(entry, write, &|| (patch.clone(), patch.clone()));
                    self.repeated.push(Op::Update { kind, id: entry.id.clone(), patch: patch.clone(), expected: None });
                } else if write.changes.first() == Some(&entry.place) {
                    imported[entry.batch].push(write);
                }
                continue;
            } else if write.changes.first() == Some(&entry.place) {
                result.count(entry, write, &|| shown_difference(after, write));
                imported[entry.batch].push(write);
            }
            effective.push((entry, write));
        }

        let scheduled = live.scheduled_sets();
        for ((result, stale), imported) in self.results.iter_mut().zip(stale).zip(imported) {
            result.warn_of_kind(live, trial);
            result.warnings.extend(warnings::first_of(stale));

            let of_schedule = scheduled.iter().filter_map(|set| schedule_warning(set, &imported, pace));
            result.warnings.extend(warnings::first_of(of_schedule.collect()));
        }
        effective
    }
}

impl Imported {
    /// Counts a write. A dry run also lists the old and new values that `difference` returns.
    fn count(&mut self, entry: &Entry, write: &Write, difference: &dyn Fn() -> (Value, Value)) {
        if write.is_deletion() {
            self.deleted += 1;
        } else {
            self.created += usize::from(write.is_creation());
            self.updated = self.lines.saturating_sub(self.created);
            self.unchanged = self.unchanged.saturating_sub(1);
        }

        let id = write.subject.kind_and_id().1.unwrap_or(SETTINGS).to_owned();
        if !self.dry_run {
            self.ids.push(id);
        } else if self.changes.len() < IMPORT_CHANGES_MAX {
            let (before, after) = difference();
            let [before, after] = [before, after].map(|side| serde_json::json!(Json(&side)));
            self.changes.push(Change { line: entry.line, id, name: write.name().to_owned(), before, after });
        }
    }

    fn warn_of_line(&mut self, ctx: &RequestContext, after: &TenantCatalog, entry: &Entry, write: &Write) {
        let (Purpose::Entity(kind), Subject::Entity(_, id)) = (entry.purpose, &write.subject) else { return };
        let mut sent: Members = entry.sent.iter().cloned().collect_by_insert();
        // The field marks a copy of an entity, which gets a warning for each revocation that it would undo.
        sent.insert("updatedAt".into(), Value::Null);
        let sent = Value::Map(Arc::new(sent));
        self.all_warnings.extend(after.warnings(kind, id, &sent, ctx.now()));
        self.reads.add(after, kind, id, &sent);

        if entry.text("status").is_none() && after.status(kind, id) == Some(Status::Paused) {
            let noun = kind.noun();
            self.all_warnings.insert(format!("a paused {noun} STAYS PAUSED unless its line sets the status to active"));
        }

        let may_move = kind != EntityKind::Offer && entry.text("id").is_none() && !write.is_creation();
        if may_move && write.is_change() {
            self.all_warnings.extend(warnings::of_move(kind, write.name(), &write.difference().0));
        }
    }

    fn warn_of_kind(&mut self, live: &TenantCatalog, trial: &Trial) {
        if let Some(kind) = EntityKind::parse(&self.kind).filter(|kind| EntityKind::AFFECTING_OPT_OUTS.contains(kind)) {
            // A category without a change is created by an offer's line.
            let is_own = |write: &Write| {
                if write.changes.is_empty() { kind == EntityKind::Offer } else { write.subject.kind() == Some(kind) }
            };
            self.warnings.extend(trial.content.opt_out_warnings(live, &trial.after, &is_own));
        }

        if self.kind == SETTINGS {
            self.warnings.extend(trial.after.stale_settings_warning());
        } else if self.kind == EntityKind::Offer.as_str() {
            let implied = trial.content.writes_of(EntityKind::Category).filter(|write| write.changes.is_empty());
            self.all_warnings.extend(implied.filter_map(|write| warnings::of_category(live, write.name())));
        }

        if let Some(kind) = EntityKind::parse(&self.kind).filter(|kind| kind.has_counts()) {
            // These are truncated separately, so that other warnings cannot hide a restarted budget.
            let mut of_counts = BTreeSet::new();
            for write in trial.content.writes_of(kind) {
                let id = write.subject.kind_and_id().1.unwrap_or_default();
                for warning in trial.after.restart_warnings(live, kind, id) {
                    of_counts.insert(format!("{}: {warning}", write.describe()));
                }
            }
            self.warnings.extend(warnings::first_of(of_counts));
        }

        if self.has_other_numbers && trial.after.sites().iter().any(|site| site.body.kind == SiteKind::Kevel) {
            self.warnings.push(format!(
                "some imported {} have no numericId, or already have another one here, so Kevel's SDKs may get other \
                 ids than from the source; update the ids that your pages have stored, such as blockedCreatives",
                self.kind
            ));
        }
    }
}

/// Returns true if the caller may exclude this offer, or revoke this site's trust, with a direct write.
fn may_revoke(ctx: &RequestContext, kind: EntityKind, id: &str) -> bool {
    let offer = ctx.view.catalog.offers().by_id(id).filter(|_| kind == EntityKind::Offer);
    let needs_admin = offer.is_none_or(|offer| offer.body.mandatory);
    allows(if needs_admin { ADMIN } else { WRITE }, &ctx.identity.roles)
}

/// Returns a warning if a scheduled set will change the subjects of imported lines.
fn schedule_warning(set: &ChangeSet, imported: &[&Write], pace: &dyn Fn()) -> Option<String> {
    let mut affected = imported.iter().filter(|write| {
        pace();
        set.content.write(&write.subject).is_some_and(Write::is_change)
    });
    let first = affected.next()?;
    let name = if first.subject == Subject::Settings { SETTINGS } else { first.name() };
    let others = affected.count();
    let more = if others == 0 { String::new() } else { format!(" and {others} more") };

    Some(format!(
        "{} is scheduled to change {name:?}{more} after this import; to return to the imported \
         values afterward, save them with POST /api/v1/change-sets, and schedule that set for a later time",
        set.describe()
    ))
}

/// Returns a warning if a new entity or flow version was accepted only because it comes from an export.
fn stale_warning(after: &TenantCatalog, entry: &Entry, write: &Write) -> Option<String> {
    let may_be_stale =
        matches!(entry.purpose, Purpose::Publication(_)) || write.is_creation() && entry.text("id").is_some();
    after.stale_warning(write.subject.kind().filter(|_| may_be_stale)?, &entry.id)
}

/// Returns the old and new values of a write, with the field names of the entity routes.
fn shown_difference(after: &TenantCatalog, write: &Write) -> (Value, Value) {
    let Subject::Entity(kind, id) = &write.subject else { return write.difference() };
    if write.is_creation() {
        return (Value::Null, after.get(*kind, id).unwrap_or_default());
    }

    let mut sides = write.difference();
    if let (Value::Map(old), Value::Map(new)) = &mut sides
        && new.contains_key("publishedVersion")
    {
        for fields in [Arc::make_mut(old), Arc::make_mut(new)] {
            let version = fields.remove("publishedVersion").unwrap_or_default();
            fields.insert("decisionFlowVersion".into(), version);
            fields.remove(PUBLISHED_CONFIG);
        }
    }
    sides
}
