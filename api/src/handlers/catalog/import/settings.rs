//! The field `settings` of `POST /import`.
//!
//! Entities and settings refer to each other: a site names a custom outcome, and a route names a flow. So the settings are written in parts.

use proffer_engine::catalog::{Command, FROM_EXPORT, LAST_NUMERIC_IDS, Op};
use proffer_engine::collections::CollectByInsert;
use proffer_engine::fields::record::{Field, Record};
use proffer_engine::model::settings::Settings;
use proffer_engine::value::{Members, Value};

use crate::auth::access::{ADMIN, allows};
use crate::handlers::catalog::import::{Batch, Change, DryRun, Imported, Kind, Plan, Writes};
use crate::problem::Problem;
use crate::wire::lines::{BadLines, Line};
use crate::wire::value::Json;

/// The name of the field that holds the settings.
pub const SETTINGS: &str = "settings";
/// The setting after which the catalog refuses direct writes.
const APPROVAL: &str = "requireApproval";
/// The settings that name entities.
const REFERRING: [&str; 3] = ["defaultFlowKey", "routes", "trainingData"];

/// The settings of an import, with the writes that are planned so far.
pub(super) struct SettingsImport {
    line: Line,
    first: Option<Command>,
    is_refused: bool,
}

impl SettingsImport {
    /// Takes the settings out of `batches`, and plans the part that entities may depend on.
    pub(super) fn begin(batches: &mut Vec<Batch>, scratch: &mut DryRun<'_>, bad: &mut BadLines) -> Option<Self> {
        let index = batches.iter().position(|batch| batch.kind == Kind::Settings)?;
        let mut import = SettingsImport { line: batches.remove(index).lines.pop()?, first: None, is_refused: false };
        let mut part = import.part(|name| name != APPROVAL && !REFERRING.contains(&name));
        // An outcome can be removed only after the entities have stopped counting it.
        if let Some(Value::List(outcomes)) = part.get_mut("outcomes") {
            let key = |outcome: &Value| outcome.as_map()?.get("key").cloned();
            let stored = scratch.tenant().settings().outcomes.iter().map(Field::write);
            let removed = stored.filter(|old| outcomes.iter().all(|new| key(new) != key(old)));
            *outcomes = outcomes.iter().cloned().chain(removed).collect::<Vec<_>>().into();
        } else if part.get("outcomes").is_some_and(Value::is_null) {
            part.remove("outcomes");
        }
        import.first = import.rehearse(part, scratch, bad);
        Some(import)
    }

    /// Plans the other settings, after all entities. Returns the write that turns approval on, which must be the import's last.
    ///
    /// # Errors
    /// The settings would change, and the caller is no admin or the tenant requires approval.
    pub(super) fn finish(
        mut self,
        plan: &mut Plan,
        scratch: &mut DryRun<'_>,
        bad: &mut BadLines,
    ) -> Result<Option<(Batch, Writes)>, Problem> {
        let ctx = scratch.ctx;
        let mut tried = Imported { dry_run: plan.dry_run, lines: 1, ..Imported::default() };
        let mut rest = self.part(|name| name != APPROVAL);
        let is_exported = Settings::MEMBERS.iter().all(|name| *name == APPROVAL || rest.contains_key(*name));
        if is_exported && scratch.tenant().settings().training_data.is_none() {
            rest.insert(FROM_EXPORT.into(), Value::Bool(true));
        }

        let mut approval = self.part(|name| name == APPROVAL);
        let is_off = |value: &Value| matches!(value, Value::Bool(false) | Value::Null);
        if ctx.view.catalog.settings().require_approval && approval.get(APPROVAL).is_some_and(is_off) {
            approval.clear();
            tried.warnings.push(format!(
                "{APPROVAL} was not changed, because an import cannot turn it off; use PUT /api/v1/settings"
            ));
        }
        let rest = self.rehearse(rest, scratch, bad);
        let approval = self.rehearse(approval, scratch, bad);
        let before = ctx.view.catalog.settings().write();
        let after = scratch.tenant().settings().write();
        (tried.kind, tried.updated, tried.unchanged) = (SETTINGS.to_owned(), 1, usize::from(before == after));
        if before != after {
            if !allows(ADMIN, &ctx.identity.roles) {
                let message = "changing the settings needs the role admin; use an admin key, or leave `settings` out \
                               of the import";
                return Err(Problem::Forbidden(message.to_owned()));
            }
            let checked = ctx.view.catalog.check_needs_no_approval(&update(after.clone()));
            tried.needs_approval = checked.is_err();
            if plan.dry_run {
                let old_values = differing(&before, &after);
                let new_values = differing(&after, &before);
                tried.changes.push(Change { line: 1, id: SETTINGS.to_owned(), before: old_values, after: new_values });
            } else {
                checked?;
            }
        }
        let skip = self.plan_skip(scratch, &mut tried);
        tried.warnings.extend(scratch.tenant().stale_settings_warning());
        plan.imported.push(tried);
        if let Some(first) = self.first.take() {
            plan.batches.insert(0, self.batch(first));
        }
        plan.batches.extend(rest.into_iter().chain(skip).map(|command| self.batch(command)));
        Ok(approval.map(|command| self.batch(command)))
    }

    /// Plans the write that skips the numeric ids of the source's deleted entities. An editor may make it, because a
    /// line of an entity can skip numbers too.
    fn plan_skip(&self, scratch: &mut DryRun<'_>, tried: &mut Imported) -> Option<Command> {
        let numbers = self.line.members().get(LAST_NUMERIC_IDS)?.clone();
        let patch = Value::map([(FROM_EXPORT, Value::Bool(true)), (LAST_NUMERIC_IDS, numbers)]);
        let command = scratch.ctx.command(update(patch));
        scratch.ctx.view.catalog.check_needs_no_approval(&command.op).ok()?;

        let before = scratch.tenant().last_numeric_ids();
        scratch.catalog.rehearse(scratch.revision, &command).ok()?;
        let after = scratch.tenant().last_numeric_ids();
        if before == after {
            return None;
        }

        tried.unchanged = 0;
        if tried.dry_run {
            let json = |numbers: Option<Value>| serde_json::json!({LAST_NUMERIC_IDS: numbers.as_ref().map(Json)});
            tried.changes.push(Change { line: 1, id: SETTINGS.to_owned(), before: json(before), after: json(after) });
        }
        Some(command)
    }

    fn part(&self, is_wanted: impl Fn(&str) -> bool) -> Members {
        let wanted = self.line.members().iter().filter(|(name, _)| ***name != *LAST_NUMERIC_IDS && is_wanted(name));
        wanted.map(|(name, value)| (name.clone(), value.clone())).collect_by_insert()
    }

    /// Applies some settings to the scratch catalog. Returns the command if it is valid and changes something.
    fn rehearse(&mut self, part: Members, scratch: &mut DryRun<'_>, bad: &mut BadLines) -> Option<Command> {
        if self.is_refused {
            return None;
        }
        let before = scratch.tenant().settings().clone();
        let command = scratch.ctx.command(update(Value::Map(part.into())));
        if let Err(refusal) = scratch.catalog.rehearse(scratch.revision, &command) {
            self.is_refused = true;
            bad.of_kind(SETTINGS);
            bad.add(self.line.number, Problem::from(refusal).into_faults());
        }
        (*scratch.tenant().settings() != before).then_some(command)
    }

    fn batch(&self, command: Command) -> (Batch, Writes) {
        (Batch::of_settings(self.line.value.clone()), Writes::Entities(vec![command]))
    }
}

impl Batch {
    /// Returns the batch whose only line is the object `settings`.
    pub(super) fn of_settings(value: Value) -> Batch {
        let lines = vec![Line { number: 1, value }];
        Batch { name: SETTINGS.to_owned(), kind: Kind::Settings, names_kind: true, lines, planned: None }
    }
}

fn update(patch: Value) -> Op {
    Op::UpdateSettings { patch, expected: None }
}

/// Returns the fields of `one` that have another value in `other`.
fn differing(one: &Value, other: &Value) -> serde_json::Value {
    let members = one.as_map().into_iter().flatten();
    let changed = members.filter(|(name, value)| other.as_map().and_then(|other| other.get(*name)) != Some(*value));
    changed.map(|(name, value)| (name.to_string(), serde_json::json!(Json(value)))).collect()
}
