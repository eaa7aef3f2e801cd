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

impl DryRun<'_> {
    /// Plans the publishing of the flows. Adds a line to `lines` for each command, so that the two stay paired.
    pub(super) fn plan_publishing(
        &mut self,
        lines: &mut Vec<Line>,
        tried: &mut Imported,
        bad: &mut BadLines,
    ) -> Vec<Command> {
        let flows = std::mem::take(&mut self.flows);
        let mut waiting: Vec<_> = flows.iter().filter(|(id, line)| self.is_to_publish(id, line)).collect();
        let warnings = |plan: &Self| -> BTreeSet<String> {
            let of = |id| plan.tenant().warnings(EntityKind::Flow, id, &Value::Null, plan.ctx.now());
            flows.iter().flat_map(|(id, _)| of(id.as_str())).collect()
        };
        let (unpublished, mut commands) = (warnings(self), Vec::new());
        // A flow can be published only after the flows that it calls, so refused flows get another round.
        loop {
            let (mut refused, count) = (Vec::new(), waiting.len());
            waiting.retain(|(id, line)| match self.plan_publish(id) {
                Ok(planned) => {
                    self.report_version(id, line, tried);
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

    /// Returns true if the line holds a config that is not published yet, unless the flow is archived or an exported draft.
    fn is_to_publish(&self, id: &str, line: &Line) -> bool {
        let Some(flow) = self.tenant().flows().by_id(id) else { return false };
        let (members, published) = (line.members(), self.tenant().current_version(flow.key));
        let is_exported = members.contains_key("id");
        let is_wanted = if members.get("draftConfig").is_some_and(|draft| !draft.is_null()) {
            let is_draft = members.get("status").and_then(Value::as_text) == Some(Status::Draft.as_str());
            !(is_exported && is_draft) && published.is_none_or(|version| version.source != flow.body.draft_config)
        } else {
            // A hand-written flow without any config is a mistake, which the attempt to publish reports.
            !is_exported && published.is_none() && flow.body.draft_config.is_null()
        };
        is_wanted && flow.body.status != Status::Archived
    }

    /// Publishes a flow, and pauses it again if it was paused. Returns the commands.
    fn plan_publish(&mut self, id: &str) -> Result<Vec<Command>, Problem> {
        (self.pace)();
        let mut ops = vec![Op::PublishFlow { id: id.to_owned() }];
        if self.tenant().flows().by_id(id).is_some_and(|flow| flow.body.status == Status::Paused) {
            let patch = Value::map([("status", Value::text(Status::Paused.as_str()))]);
            ops.push(Op::Update { kind: EntityKind::Flow, id: id.to_owned(), patch, expected: None });
        }
        for op in &ops {
            self.catalog.rehearse(self.revision, &self.ctx.command(op.clone()))?;
        }
        Ok(ops.into_iter().map(|op| self.ctx.command(op)).collect())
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
