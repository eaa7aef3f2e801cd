//! `POST /import` and `POST /import/{kind}`: bulk writes of entities, profiles, rows and history.
//!
//! An import first runs on a copy of the catalog, kind by kind in dependency order. A line whose id or name exists
//! updates that entity, so repeating an import is harmless.

mod history;
mod numeric_ids;
mod profile_lines;
mod publishing;
mod settings;

use std::collections::BTreeSet;
use std::sync::Arc;

use self::profile_lines::{read_profile, read_profiles};
pub use self::publishing::PUBLISHED_CONFIG;
pub use self::settings::SETTINGS;
use self::settings::SettingsImport;
use proffer_cluster::types::task::join_all;
use proffer_engine::catalog::write::probes::CustomerReads;
use proffer_engine::catalog::{Catalog, Command, EntityKind, Op, TenantCatalog, TrailEntry};
use proffer_engine::collections::SortDyn;
use proffer_engine::fields::fault::{Fault, Faults};
use proffer_engine::keys::{CustomerId, Revision};
use proffer_engine::model::algorithm::ModelType;
use proffer_engine::profile::command::patch::ProfilePatch;
use proffer_engine::value::Value;

use crate::auth::access::{WRITE, allows, check_imports_customers};
use crate::context::request::{Accepted, HandlerResult, RequestContext};
use crate::handlers::catalog::activation::Activation;
use crate::handlers::catalog::entities::new_id;
use crate::handlers::catalog::matching::{LineIds, check_spelling, existing};
use crate::handlers::catalog::patch::{as_copy, patch_of};
use crate::handlers::catalog::rows;
use crate::handlers::catalog::writing::{part_written, write_entities, write_opt_outs, write_rows};
use crate::handlers::customers::preferences;
use crate::handlers::pausing::run_with_pauses;
use crate::handlers::{schedules, warnings};
use crate::limits::{BULK_LINES_MAX, CATALOG_DEPTH_MAX, IMPORT_CHANGES_MAX};
use crate::problem::Problem;
use crate::response::{at_revision, json_ok};
use crate::wire::lines::{self, BadLines, Line};
use crate::wire::value::{self, Json};

/// The kind of data in the lines of an import.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Kind {
    Entity(EntityKind),
    Profiles,
    OptOuts,
    History,
    /// Rows of the schema with this id or name.
    Rows(String),
    /// The object `settings`. [`SettingsImport`] plans its writes.
    Settings,
}

impl Kind {
    /// Parses the name of a kind, such as `offers`, `profiles` or `rows:customer`.
    fn parse(word: &str) -> Option<Kind> {
        match word.strip_prefix("rows:") {
            Some("") => None,
            Some(schema) => Some(Kind::Rows(schema.to_owned())),
            None if word == "profiles" => Some(Kind::Profiles),
            None if word == "opt-outs" => Some(Kind::OptOuts),
            None if word == "history" => Some(Kind::History),
            None => EntityKind::parse(word).map(Kind::Entity),
        }
    }

    /// Returns the kind's position in the order in which an import writes.
    fn place(&self) -> usize {
        match self {
            Kind::Entity(kind) => kind.place(),
            Kind::Profiles | Kind::OptOuts | Kind::Settings => EntityKind::ALL.len(),
            Kind::Rows(_) => EntityKind::ALL.len() + 1,
            // A profile or a row has the customer's time zone.
            Kind::History => EntityKind::ALL.len() + 2,
        }
    }
}

/// The lines of an import that have the same kind.
pub(crate) struct Batch {
    pub(crate) name: String,
    kind: Kind,
    /// True if errors locate a line by kind and number, instead of by number alone.
    names_kind: bool,
    pub(crate) lines: Vec<Line>,
    /// The writes of profiles or history that were planned while their lines were parsed. Such lines keep only their numbers.
    planned: Option<Writes>,
}

/// The result of importing the lines of one kind.
#[derive(Debug, Default, schemars::JsonSchema, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Imported {
    /// The kind of data that was imported, such as `offers` or `profiles`.
    pub kind: String,
    dry_run: bool,
    lines: usize,
    created: usize,
    /// Number of lines that did not create a new entity.
    updated: usize,
    /// Number of lines in `updated` that equal the stored entity, and so are not written. For history, the lines that
    /// add nothing; a dry run finds only the events that no metric counts. For opt-outs, the lines whose customer was
    /// erased after `exportedAt`; a dry run does not find them.
    pub unchanged: usize,
    /// Dry runs only: true if the import would be refused, because the tenant requires approval for these changes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub needs_approval: bool,
    /// Dry runs only: the changes that the import would make. A very long list is truncated.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub changes: Vec<Change>,
    /// Warnings about lines that are valid, but likely mistakes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// All warnings found while planning. `warnings` is a truncated copy of this set.
    #[serde(skip)]
    all_warnings: BTreeSet<String>,
    /// The attributes and segments that the lines read.
    #[serde(skip)]
    reads: CustomerReads,
    /// Ids of the entities that the import changes.
    #[serde(skip)]
    ids: Vec<String>,
    /// True if a new entity has an id but no numeric id, or an existing entity has another numeric id than its line.
    #[serde(skip)]
    has_other_numbers: bool,
    /// Ids of the new entities and published flows that may come from an export, and so may be stale.
    #[serde(skip)]
    restored: Vec<String>,
}

/// The change that one line of an import would make to an entity.
#[derive(Debug, schemars::JsonSchema, serde::Serialize, serde::Deserialize)]
#[schemars(rename = "ImportedChange")]
pub struct Change {
    line: usize,
    /// Id of the entity.
    pub id: String,
    /// The current values of the fields that would change. Null if the entity does not exist yet.
    #[serde(deserialize_with = "crate::wire::value::read_opaque")]
    pub before: serde_json::Value,
    /// The new values of the fields that would change.
    #[serde(deserialize_with = "crate::wire::value::read_opaque")]
    pub after: serde_json::Value,
}

/// The result of importing several kinds.
#[derive(Debug, schemars::JsonSchema, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ImportedCatalog {
    dry_run: bool,
    /// The import's result for each kind of data.
    pub kinds: Vec<Imported>,
}

/// `POST /api/v1/import/{kind}`: imports one kind of data from NDJSON.
pub async fn import(ctx: Arc<RequestContext>) -> HandlerResult {
    let dry_run = ctx.query.flag("dryRun")?;
    let name = ctx.param("kind").to_owned();
    let kind = Kind::parse(&name).ok_or_else(|| {
        Problem::NotFound(format!(
            "import kind {name:?} does not exist; use profiles, opt-outs, history, rows:SCHEMA, or a kind of entity \
             such as offers"
        ))
    })?;
    check_role(&ctx, std::slice::from_ref(&kind))?;
    let plan = run_with_pauses(&ctx, move |ctx, pace| {
        let mut bad = BadLines::default();
        let body = ctx.bytes(Accepted::Lines)?;
        let (lines, planned) = if kind == Kind::Profiles {
            let (lines, patches) = read_profiles(ctx, body, dry_run, &mut bad, pace)?;
            (lines, Some(Writes::Profiles(patches)))
        } else if kind == Kind::History {
            let (lines, planned) = history::read(ctx, body, dry_run, &mut bad, pace);
            (lines, Some(Writes::History(planned)))
        } else {
            (lines::read(body, &mut bad, pace), None)
        };
        Plan::of(ctx, vec![Batch { name, kind, names_kind: false, lines, planned }], bad, dry_run, pace)
    })
    .await?;
    let (mut imported, revision) = plan.carry_out(&ctx).await?;
    let imported = imported.pop().expect("one batch has one result");
    Ok(at_revision(json_ok(&imported), revision))
}

/// `POST /api/v1/import`: imports several kinds of data from one JSON object, which has a list for each kind.
pub async fn import_catalog(ctx: Arc<RequestContext>) -> HandlerResult {
    let dry_run = ctx.query.flag("dryRun")?;
    let plan = run_with_pauses(&ctx, move |ctx, pace| {
        let mut bad = BadLines::default();
        let batches = read_catalog(ctx.bytes(Accepted::Json)?, &mut bad)?;
        check_role(ctx, batches.iter().map(|batch| &batch.kind))?;
        Plan::of(ctx, batches, bad, dry_run, pace)
    })
    .await?;
    let (kinds, revision) = plan.carry_out(&ctx).await?;
    Ok(at_revision(json_ok(&ImportedCatalog { dry_run, kinds }), revision))
}

fn check_role<'a>(ctx: &RequestContext, kinds: impl IntoIterator<Item = &'a Kind>) -> Result<(), Problem> {
    for kind in kinds {
        if matches!(kind, Kind::Entity(_) | Kind::Settings) && !allows(WRITE, &ctx.identity.roles) {
            return Err(Problem::Forbidden(
                "importing catalog entities or settings needs the role editor or admin".to_owned(),
            ));
        }
        if matches!(kind, Kind::Profiles | Kind::History) {
            check_imports_customers(&ctx.identity.roles)?;
        }
    }
    Ok(())
}

/// Splits the body of `POST /import` into batches, in the order in which they are written.
pub(crate) fn read_catalog(body: &[u8], bad: &mut BadLines) -> Result<Vec<Batch>, Problem> {
    let body = value::read_nested(body, CATALOG_DEPTH_MAX)?;
    let Value::Map(members) = &body else {
        return Err(Problem::invalid(
            "",
            format!(
                "the body must be an object with one list for each kind of data, such as \"offers\", not {}",
                body.kind()
            ),
        ));
    };
    let mut faults = Faults::new();
    let mut batches = Vec::with_capacity(members.len());
    for (name, items) in members.iter() {
        match (Kind::parse(name), items) {
            (None, Value::Map(_)) if **name == *SETTINGS => batches.push(Batch::of_settings(items.clone())),
            (None, other) if **name == *SETTINGS => {
                faults.add_at(name, format!("must be an object, not {}", other.kind()));
            }
            (Some(kind), Value::List(items)) => {
                bad.of_kind(name);
                batches.push(Batch {
                    name: name.to_string(),
                    kind,
                    names_kind: true,
                    lines: read_items(items, bad),
                    planned: None,
                });
            }
            (Some(_), other) => faults.add_at(name, format!("must be a list, not {}", other.kind())),
            (None, _) => {
                let kinds: Vec<_> = EntityKind::ALL.iter().map(|kind| kind.as_str()).collect();
                faults.add_at(
                    name,
                    format!(
                        "is not a kind of data that can be imported; use one of profiles, opt-outs, history, \
                         rows:SCHEMA, {}",
                        kinds.join(", ")
                    ),
                );
            }
        }
    }
    if batches.iter().map(|batch| batch.lines.len()).sum::<usize>() > BULK_LINES_MAX {
        faults.add(format!("an import must have at most {BULK_LINES_MAX} lines; split it into several requests"));
    }
    batches.sort_dyn_by_key(|batch| batch.kind.place());
    Problem::check(faults).map(|()| batches)
}

fn read_items(items: &[Value], bad: &mut BadLines) -> Vec<Line> {
    let mut lines = Vec::with_capacity(items.len());
    for (item, number) in items.iter().zip(1..) {
        if item.as_map().is_some() {
            lines.push(Line { number, value: item.clone() });
        } else {
            bad.add(number, vec![whole(&format!("must be an object, not {}", item.kind()))]);
        }
    }
    lines
}

/// The planned writes for one batch of an import.
enum Writes {
    Entities(Vec<Command>),
    Profiles(Vec<(CustomerId, ProfilePatch)>),
    /// Opt-outs. Entity names are resolved again when writing, because the same import may create the entities.
    OptOuts,
    History(history::Planned),
    /// Rows of the named schema. They are validated again when writing, because the same import may create the schema.
    Rows(String),
}

/// An import whose batches have passed validation and are ready to be written.
struct Plan {
    batches: Vec<(Batch, Writes)>,
    imported: Vec<Imported>,
    /// True if the import only reports its changes, and writes nothing.
    dry_run: bool,
    /// The catalog that a dry run would leave, if the tenant has scheduled change sets.
    rehearsed: Option<Arc<TenantCatalog>>,
}

impl Plan {
    /// Plans an import by running all its batches on a copy of the catalog.
    fn of(
        ctx: &RequestContext,
        mut batches: Vec<Batch>,
        mut bad: BadLines,
        dry_run: bool,
        pace: &dyn Fn(),
    ) -> Result<Plan, Problem> {
        let mut scratch = DryRun::of(ctx, pace)?;
        let mut plan =
            Plan { batches: Vec::with_capacity(batches.len()), imported: Vec::new(), dry_run, rehearsed: None };
        let settings = SettingsImport::begin(&mut batches, &mut scratch, &mut bad);
        for mut batch in batches {
            if batch.names_kind {
                bad.of_kind(&batch.name);
            }
            if batch.kind == Kind::Entity(EntityKind::Model) {
                batch.lines.sort_dyn_by_key(|line| scratch.leaves_scoring(line));
            }
            let mut tried =
                Imported { kind: batch.name.clone(), dry_run, lines: batch.lines.len(), ..Imported::default() };
            let writes = match scratch.plan(&mut batch, &mut tried, &mut bad) {
                // The schema of rows may be missing because its own line is invalid.
                Err(missing @ Problem::NotFound(_)) => return bad.into_result().and(Err(missing)),
                planned => planned?,
            };
            if let Writes::Entities(commands) = &writes {
                let checked =
                    commands.iter().try_for_each(|command| ctx.view.catalog.check_needs_no_approval(&command.op));
                tried.needs_approval = checked.is_err();
                // Otherwise the import would write its customer data, and then fail at its entities.
                checked.or_else(|refusal| if dry_run { Ok(()) } else { Err(refusal) })?;
            }
            tried.updated = tried.lines.saturating_sub(tried.created);
            tried.warnings = warnings::first_of(std::mem::take(&mut tried.all_warnings));
            plan.imported.push(tried);
            plan.batches.push((batch, writes));
        }
        let last = settings.map_or(Ok(None), |settings| settings.finish(&mut plan, &mut scratch, &mut bad))?;
        bad.into_result()?;
        for tried in &mut plan.imported {
            scratch.warn_of_other_numbers(tried);
            scratch.warn_of_stale(tried);
        }
        plan.activate_last(ctx, scratch.tenant());
        plan.batches.extend(last);
        plan.rehearsed = (dry_run && scratch.tenant().has_schedule()).then(|| Arc::new(scratch.tenant().clone()));
        Ok(plan)
    }

    /// Delays the activation of offers until rules and policies are written. `after` is the catalog after the import.
    fn activate_last(&mut self, ctx: &RequestContext, after: &TenantCatalog) {
        use EntityKind::{Flow, Guardrail, Policy, Rule};
        let restricts = |batch: &Batch| match batch.kind {
            Kind::Entity(kind) => matches!(kind, Rule | Policy | Guardrail | Flow),
            Kind::Profiles | Kind::OptOuts | Kind::History | Kind::Rows(_) | Kind::Settings => true,
        };
        if !self.batches.iter().any(|(batch, _)| restricts(batch) && !batch.lines.is_empty()) {
            return;
        }
        let activation = Activation::new(ctx, after);
        let mut last = Vec::new();
        for (batch, writes) in &mut self.batches {
            let Writes::Entities(commands) = writes else { continue };
            let held = commands.iter_mut().zip(&batch.lines);
            let held = held.filter_map(|(command, line)| Some((activation.hold(command)?, line.clone())));
            let (commands, lines) = held.unzip();
            let held = Batch { name: batch.name.clone(), kind: batch.kind.clone(), lines, planned: None, ..*batch };
            last.push((held, Writes::Entities(commands)));
        }
        self.batches.append(&mut last);
    }

    /// Performs the planned writes, unless the import is a dry run.
    async fn carry_out(mut self, ctx: &RequestContext) -> Result<(Vec<Imported>, Revision), Problem> {
        let rehearsed = self.rehearsed.take();
        let (mut imported, revision) = self.write(ctx).await?;
        let found = join_all(imported.iter().map(|kind| warnings::of_reads(ctx, &kind.reads))).await;
        for (kind, found) in imported.iter_mut().zip(found) {
            if let Some(written) = EntityKind::parse(&kind.kind).filter(|_| !kind.dry_run) {
                kind.warnings.extend(warnings::of_work(ctx, written, &kind.ids).await);
            }
            kind.warnings.extend(found);
        }

        let of_catalog =
            imported.iter_mut().find(|kind| kind.kind == SETTINGS || EntityKind::parse(&kind.kind).is_some());
        if let Some(kind) = of_catalog {
            let failing = match &rehearsed {
                Some(catalog) => schedules::failing_in(ctx, catalog).await,
                None => schedules::failing_after(ctx, revision).await,
            };
            kind.warnings.extend(schedules::warnings(failing));
        }
        Ok((imported, revision))
    }

    async fn write(self, ctx: &RequestContext) -> Result<(Vec<Imported>, Revision), Problem> {
        let Plan { batches, mut imported, dry_run, .. } = self;
        let mut revision = ctx.handle().revision_of(ctx.tenant());
        if dry_run {
            return Ok((imported, revision));
        }
        let asked_for = batches.iter().map(|(batch, _)| batch.lines.len()).sum();
        let mut applied = 0;
        for (Batch { name, names_kind, mut lines, .. }, writes) in batches {
            let kind = names_kind.then_some(name.as_str());
            let written = match writes {
                Writes::Entities(commands) => write_entities(ctx, commands, kind, &lines, &mut revision).await,
                Writes::Profiles(writes) => {
                    let written = ctx.handle().patch_profiles(ctx.tenant(), writes, ctx.deadline).await;
                    written.map_err(|error| part_written(error, kind, &lines))
                }
                Writes::OptOuts => write_opt_outs(ctx, kind, &lines).await.map(|skipped| {
                    let of_opt_outs = imported.iter_mut().filter(|result| result.kind == name);
                    of_opt_outs.for_each(|result| result.unchanged = skipped);
                    lines.len()
                }),
                Writes::History(planned) => history::write(ctx, planned, kind, &mut lines).await.map(|added| {
                    let of_history = imported.iter_mut().filter(|result| result.kind == name);
                    of_history.for_each(|result| result.unchanged = result.lines - added);
                    lines.len()
                }),
                Writes::Rows(schema) => write_rows(ctx, &schema, kind, &lines).await,
            };
            match written {
                Ok(count) => applied += count,
                Err(Problem::Partial { cause, applied: part, lines, .. }) => {
                    return Err(Problem::Partial { cause, applied: applied + part, asked: asked_for, lines });
                }
                Err(cause) if applied > 0 => {
                    let lines = Vec::new();
                    return Err(Problem::Partial { cause: Box::new(cause), applied, asked: asked_for, lines });
                }
                Err(problem) => return Err(problem),
            }
        }
        Ok((imported, revision))
    }
}

/// Builds a fault that concerns a whole line instead of one field.
pub fn whole(message: &str) -> Fault {
    Fault { pointer: String::new(), message: message.to_owned() }
}

/// A scratch copy of the catalog on which an import is validated, so that later lines can refer to earlier lines.
struct DryRun<'a> {
    ctx: &'a RequestContext,
    catalog: Catalog,
    revision: Revision,
    /// True if a line's nested objects replace the stored objects. By default they are merged.
    replace: bool,
    /// True if the import also publishes its flows.
    publish: bool,
    /// The valid lines of flows, changed or not, each with the id of its flow.
    flows: Vec<(String, Line)>,
    /// The ids in the batch that is being planned.
    line_ids: LineIds,
    pace: &'a dyn Fn(),
}

impl<'a> DryRun<'a> {
    fn of(ctx: &'a RequestContext, pace: &'a dyn Fn()) -> Result<Self, Problem> {
        let view = &ctx.view;
        let replace = ctx.query.flag("replace")?;
        let publish = ctx.query.flag("publish")?;
        let catalog = Catalog::of_tenant(view.tenant.clone(), TenantCatalog::clone(&view.catalog));
        Ok(DryRun {
            ctx,
            catalog,
            revision: Revision(view.revision.0 + 1),
            replace,
            publish,
            flows: Vec::new(),
            line_ids: LineIds::default(),
            pace,
        })
    }

    fn tenant(&self) -> &TenantCatalog {
        self.catalog.tenant(self.ctx.tenant()).expect("the copy is of this tenant")
    }

    /// Warns about stale entities. Runs after all kinds, because a creative may read rows that a later flow loads.
    fn warn_of_stale(&self, tried: &mut Imported) {
        let Some(kind) = EntityKind::parse(&tried.kind) else { return };
        let ids = tried.restored.iter().inspect(|_| (self.pace)());
        let found = ids.filter_map(|id| self.tenant().stale_warning(kind, id)).collect();
        tried.warnings.extend(warnings::first_of(found));
    }

    /// Returns true if the line is a `champion_challenger` model, which must be written after the models that it names.
    fn leaves_scoring(&self, line: &Line) -> bool {
        let text = |member: &str| line.members().get(member).and_then(|value| value.as_text());
        if let Some(word) = text("modelType") {
            return word == ModelType::ChampionChallenger.as_str();
        }
        let known = existing(self.tenant(), EntityKind::Model, text("id"), text("name"));
        let known = known.ok().flatten().and_then(|id| self.tenant().models().by_id(&id));
        known.is_some_and(|row| row.body.model_type == ModelType::ChampionChallenger)
    }

    /// Plans the writes of a batch, and reports them in `tried`. Removes lines that change nothing from the batch.
    fn plan(&mut self, batch: &mut Batch, tried: &mut Imported, bad: &mut BadLines) -> Result<Writes, Problem> {
        Ok(match &batch.kind {
            Kind::Entity(kind) => {
                self.line_ids = LineIds::of(*kind, &batch.lines);
                self.sort_by_numeric_id(*kind, &mut batch.lines);
                let mut commands = self.plan_entities(*kind, &mut batch.lines, tried, bad);
                if *kind == EntityKind::Flow && self.publish {
                    commands.extend(self.plan_publishing(&mut batch.lines, tried, bad));
                }
                Writes::Entities(commands)
            }
            Kind::Profiles => batch.planned.take().unwrap_or_else(|| {
                let paced = batch.lines.iter().inspect(|_| (self.pace)());
                Writes::Profiles(paced.filter_map(|line| read_profile(self.ctx, line, self.replace, bad)).collect())
            }),
            Kind::OptOuts if self.replace => {
                return Err(Problem::invalid(
                    "/query/replace",
                    "cannot be used for opt-outs, because an import never removes an opt-out; leave it out",
                ));
            }
            Kind::OptOuts => {
                plan_opt_outs(self.tenant(), &batch.lines, bad, self.pace);
                tried.all_warnings = preferences::warnings_of(&batch.lines);
                Writes::OptOuts
            }
            Kind::History if self.replace => {
                return Err(Problem::invalid(
                    "/query/replace",
                    "cannot be used for history, because an import only adds records; leave it out",
                ));
            }
            Kind::History => {
                let mut planned = if let Some(Writes::History(planned)) = batch.planned.take() {
                    tried.lines += planned.skipped;
                    planned
                } else {
                    history::plan(self.ctx, self.tenant(), &mut batch.lines, bad, self.pace)
                };
                (tried.unchanged, tried.all_warnings) = (planned.skipped, std::mem::take(&mut planned.warnings));
                Writes::History(planned)
            }
            Kind::Rows(schema) => {
                let found = rows::schema(self.ctx, self.tenant(), schema)?;
                rows::check(self.tenant(), &found, &batch.lines, self.replace, bad, self.pace)?;
                Writes::Rows(schema.clone())
            }
            Kind::Settings => unreachable!("the settings were taken out of the batches"),
        })
    }

    /// Plans one command for each line that changes an entity.
    fn plan_entities(
        &mut self,
        kind: EntityKind,
        lines: &mut Vec<Line>,
        tried: &mut Imported,
        bad: &mut BadLines,
    ) -> Vec<Command> {
        let mut commands = Vec::with_capacity(lines.len());
        let mut seen = BTreeSet::new();
        for line in std::mem::take(lines) {
            (self.pace)();
            match self.plan_entity(kind, &line, &mut seen, tried) {
                Ok(Some(command)) => {
                    commands.push(command);
                    lines.push(line);
                }
                Ok(None) => tried.unchanged += 1,
                Err(faults) => bad.add(line.number, faults),
            }
        }
        commands
    }

    /// Plans an update if an entity has the line's id or name, and otherwise a creation. Returns `None` if the line
    /// changes nothing. `seen` holds the ids (true) and names (false) of the earlier lines.
    fn plan_entity(
        &mut self,
        kind: EntityKind,
        given: &Line,
        seen: &mut BTreeSet<(bool, String)>,
        tried: &mut Imported,
    ) -> Result<Option<Command>, Vec<Fault>> {
        let line = &publishing::without_published_config(kind, given);
        let text = |member: &str| line.members().get(member).and_then(|value| value.as_text());
        let id = text("id");
        let name = text(if kind == EntityKind::Flow { "key" } else { "name" });
        if let Some(identity) = id.or(name)
            && !seen.insert((id.is_some(), identity.to_owned()))
        {
            return Err(vec![whole(&format!(
                "{identity:?} appears twice in the import; remove or rename one of the lines"
            ))]);
        }
        let existing =
            self.line_ids.existing(self.tenant(), kind, id, name).map_err(|message| vec![whole(&message)])?;
        let new_name = text("name").filter(|_| id.is_none() && existing.is_none() && kind != EntityKind::Flow);
        let twin = new_name.and_then(|name| check_spelling(self.tenant(), kind, "name", name));
        let category = || check_spelling(self.tenant(), EntityKind::Category, "category", text("category")?);
        if let Some(fault) = twin.or_else(category) {
            return Err(vec![fault]);
        }
        tried.all_warnings.extend(text("category").and_then(|name| warnings::of_category(self.tenant(), name)));
        let op = match existing {
            Some(id) => {
                tried.has_other_numbers |= self.has_other_number(kind, &id, line);
                Op::Update { kind, patch: patch_of(self.tenant(), kind, &id, line, self.replace), id, expected: None }
            }
            None => {
                tried.created += 1;
                tried.restored.extend(id.map(str::to_owned));
                let fresh = || new_id(self.ctx, kind);
                Op::Create { kind, id: id.map_or_else(fresh, str::to_owned), body: self.new_body(kind, line, tried) }
            }
        };
        let command = self.ctx.command(op);
        let applied = self.catalog.rehearse(self.revision, &command);
        let changed = applied.map_err(|refusal| Problem::from(refusal).into_faults())?;
        tried.all_warnings.extend(self.tenant().warnings(kind, &changed.id, &as_copy(&line.value), self.ctx.now()));
        tried.reads.add(self.tenant(), kind, &changed.id, &line.value);
        if kind == EntityKind::Flow {
            self.flows.push((changed.id.clone(), given.clone()));
        }
        let change = self.tenant().trail().last().expect("every change leaves an entry");
        if !tells_news(&change.before) && !tells_news(&change.after) {
            return Ok(None);
        }
        let moved = name.filter(|_| id.is_none()).and_then(|name| warnings::of_move(kind, name, &change.before));
        tried.all_warnings.extend(moved);
        if tried.dry_run && tried.changes.len() < IMPORT_CHANGES_MAX {
            tried.changes.push(Change::of(line.number, change));
        }
        tried.ids.push(changed.id);
        Ok(Some(command))
    }
}

impl Change {
    fn of(line: usize, entry: &TrailEntry) -> Self {
        let json = |value| serde_json::to_value(Json(value)).expect("a value is JSON");
        Change { line, id: entry.id.clone(), before: json(&entry.before), after: json(&entry.after) }
    }
}

/// Returns true if `members` has more than `revision` and `updatedAt`, which every write changes.
fn tells_news(members: &Value) -> bool {
    members.as_map().is_some_and(|members| members.keys().any(|name| !["revision", "updatedAt"].contains(&&**name)))
}

pub(super) fn plan_opt_outs(
    catalog: &TenantCatalog,
    lines: &[Line],
    bad: &mut BadLines,
    pace: &dyn Fn(),
) -> Vec<(CustomerId, ProfilePatch)> {
    lines
        .iter()
        .inspect(|_| pace())
        .filter_map(|line| bad.check(line.number, |faults| preferences::read_line(catalog, &line.value, faults)))
        .collect()
}
