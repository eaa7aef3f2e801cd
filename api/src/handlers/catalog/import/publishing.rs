//! `POST /import?publish=true`: plans the publishing of the flows in an import.

use std::collections::BTreeSet;

use proffer_engine::catalog::{Command, EntityKind, Op};
use proffer_engine::model::Status;
use proffer_engine::value::Value;
use serde_json::json;

use crate::handlers::catalog::import::{Change, DryRun, Imported};
use crate::limits::IMPORT_CHANGES_MAX;
use crate::problem::Problem;
use crate::wire::lines::{BadLines, Line};

/// The field of a flow's line that holds the config to publish, if that config is not the draft.
pub const PUBLISHED_CONFIG: &str = "publishedConfig";

/// Returns a line with only the fields that its entity stores.
pub(super) fn without_published_config(kind: EntityKind, line: &Line) -> Line {
    let mut line = line.clone();
    if kind == EntityKind::Flow {
        line.value = line.value.merge_patch(&Value::map([(PUBLISHED_CONFIG, Value::Null)]));
    }
    line
}

fn published_config(line: &Line) -> Option<&Value> {
    line.members().get(PUBLISHED_CONFIG).filter(|config| !config.is_null())
}

/// Adds the keys of the flows that a config calls to `keys`.
fn add_called_flows<'a>(config: &'a Value, keys: &mut BTreeSet<&'a str>) {
    keys.extend(config.as_map().and_then(|fields| fields.get("flowKey")?.as_text()));

    let fields = config.as_map().into_iter().flat_map(|fields| fields.values());
    for inner in fields.chain(config.as_list().unwrap_or_default()) {
        add_called_flows(inner, keys);
    }
}

impl DryRun<'_> {
    /// Plans the publishing of the flows. Adds a line to `lines` for each command, so that the two stay paired.
    pub(super) fn plan_publishing(
        &mut self,
        lines: &mut Vec<Line>,
        tried: &mut Imported,
        bad: &mut BadLines,
    ) -> Vec<Command> {
        let flows = std::mem::take(&mut self.flows);
        let mut waiting = self.flows_to_publish(&flows);
        let warnings = |plan: &Self| -> BTreeSet<String> {
            let of = |id| plan.tenant().warnings(EntityKind::Flow, id, &Value::Null, plan.ctx.now());
            flows.iter().flat_map(|(id, _)| of(id.as_str())).collect()
        };
        let unpublished = warnings(self);
        let mut commands = Vec::new();
        // A flow can be published only after the flows that it calls, so refused flows get another round.
        loop {
            let mut refused = Vec::new();
            let count = waiting.len();
            waiting.retain(|(id, line)| match self.plan_publish(id, line) {
                Ok(planned) => {
                    self.report_version(id, line, tried);
                    tried.restored.push(id.clone());
                    lines.extend(planned.iter().map(|_| line.clone()));
                    commands.extend(planned);
                    false
                }
                Err(problem) => {
                    refused.push((line.number, problem));
                    true
                }
            });
            if waiting.len() == count {
                refused.into_iter().for_each(|(number, problem)| bad.add(number, problem.into_faults()));
                break;
            }
        }
        tried.all_warnings.retain(|warning| !unpublished.contains(warning));
        tried.all_warnings.extend(warnings(self));
        commands
    }

    /// Returns the flows to publish. They include the archived flows and drafts that a restored flow calls, because a
    /// flow can be published only if the flows that it calls have a version.
    fn flows_to_publish<'f>(&self, flows: &'f [(String, Line)]) -> Vec<&'f (String, Line)> {
        let (mut chosen, mut skipped): (Vec<&(String, Line)>, Vec<&(String, Line)>) =
            flows.iter().partition(|(id, line)| self.is_to_publish(id, line));
        skipped.retain(|(id, line)| self.is_restored(id, line));

        let mut visited = 0;
        while let Some((id, line)) = chosen.get(visited).copied() {
            visited += 1;
            let config = published_config(line).or(line.members().get("draftConfig"));
            let Some(config) = config.filter(|_| self.is_restored(id, line)) else { continue };

            let mut keys = BTreeSet::new();
            add_called_flows(config, &mut keys);
            for called in keys.into_iter().filter_map(|key| self.tenant().flow_by_key(key)) {
                if let Some(place) = skipped.iter().position(|(id, _)| *id == called.id) {
                    chosen.push(skipped.remove(place));
                }
            }
        }
        chosen
    }

    /// Returns true if the line has the flow's id and every field, as in an export, and the flow has no version here.
    fn is_restored(&self, id: &str, line: &Line) -> bool {
        let tenant = self.tenant();
        let fields = line.members();
        // The export of an active flow has no status.
        let is_present = |name: &str| name == "status" || fields.contains_key(name);
        fields.get("id").and_then(Value::as_text) == Some(id)
            && EntityKind::Flow.authored_members().into_iter().all(is_present)
            && tenant.flows().key_of(id).is_some_and(|flow| tenant.current_version(flow).is_none())
    }

    /// Returns true if the line holds a config that is not published yet, unless the flow is archived or an exported draft.
    fn is_to_publish(&self, id: &str, line: &Line) -> bool {
        let Some(flow) = self.tenant().flows().by_id(id) else { return false };
        let members = line.members();
        let published = self.tenant().current_version(flow.key);
        let is_exported = members.contains_key("id");
        let has_draft = members.get("draftConfig").is_some_and(|draft| !draft.is_null());
        let is_wanted = if let Some(config) = published_config(line).or(has_draft.then_some(&flow.body.draft_config)) {
            let is_draft = members.get("status").and_then(Value::as_text) == Some(Status::Draft.as_str());
            !(is_exported && is_draft) && published.is_none_or(|version| version.source != *config)
        } else {
            // A hand-written flow without any config is a mistake, which the attempt to publish reports.
            !is_exported && published.is_none() && flow.body.draft_config.is_null()
        };
        is_wanted && flow.body.status != Status::Archived
    }

    /// Publishes the line's published config or else the flow's draft, and returns the commands. The draft stays, and
    /// so do a pause and the status of a flow that is published only for its callers.
    fn plan_publish(&mut self, id: &str, line: &Line) -> Result<Vec<Command>, Problem> {
        (self.pace)();
        let config = published_config(line);
        let set = |member: &str, value: Value| {
            let patch = Value::map([(member, value)]);
            self.ctx.command(Op::Update { kind: EntityKind::Flow, id: id.to_owned(), patch, expected: None })
        };
        let flow = self.tenant().flows().by_id(id).ok_or_else(|| Problem::not_found(format!("flow {id:?}")))?;
        // Only a draft can be published, so `config` is the draft for a moment.
        let mut commands = Vec::from_iter(config.map(|config| set("draftConfig", config.clone())));
        let publish = if self.is_restored(id, line) {
            Op::RestoreFlow { id: id.to_owned() }
        } else {
            Op::PublishFlow { id: id.to_owned() }
        };
        commands.push(self.ctx.command(publish));
        if flow.body.status == Status::Paused || !self.is_to_publish(id, line) {
            commands.push(set("status", Value::text(flow.body.status.as_str())));
        }
        let restore = config.map(|_| set("draftConfig", flow.body.draft_config.clone()));
        let published = commands.iter().try_for_each(|command| self.catalog.rehearse(self.revision, command).map(drop));
        // A refused flow gets another round, which must find the draft.
        if let Some(restore) = restore {
            self.catalog.rehearse(self.revision, &restore)?;
            commands.push(restore);
        }
        let locate = |pointer: &str| pointer.replacen("/draftConfig", &format!("/{PUBLISHED_CONFIG}"), 1);
        match published.map_err(Problem::from) {
            Ok(()) => Ok(commands),
            Err(problem) if config.is_some() => Err(problem.map_pointers(locate)),
            Err(problem) => Err(problem),
        }
    }

    /// Reports a flow's new version as a change, even if its line changes nothing else.
    fn report_version(&self, id: &str, line: &Line, tried: &mut Imported) {
        if !tried.ids.iter().any(|changed| changed == id) {
            tried.unchanged -= 1;
            tried.ids.push(id.to_owned());
            if tried.dry_run && tried.changes.len() < IMPORT_CHANGES_MAX {
                let change = Change { line: line.number, id: id.to_owned(), before: json!({}), after: json!({}) };
                tried.changes.push(change);
            }
        }
        if let Some(change) = tried.changes.iter_mut().find(|change| change.id == id && change.before.is_object()) {
            for (members, tenant) in [(&mut change.before, &*self.ctx.view.catalog), (&mut change.after, self.tenant())]
            {
                let version = tenant.flows().by_id(id).and_then(|flow| tenant.current_version(flow.key));
                members["decisionFlowVersion"] = json!(version.map(|version| version.number));
            }
        }
    }
}
