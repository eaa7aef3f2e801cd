//! A temporary copy of the catalog with simulated changes.

use std::sync::Arc;

use proffer_cluster::catalog::view::TenantView;
use proffer_engine::catalog::TenantCatalog;
use proffer_engine::catalog::change_sets::Change;
use proffer_engine::decide::analysis::what_if::{Comparison, Under};
use proffer_engine::decide::trace::Trace;
use proffer_engine::keys::{FlowKey, Revision};
use proffer_engine::snapshot::Snapshot;

use super::report::Report;
use crate::context::request::RequestContext;
use crate::problem::Problem;

pub(super) struct Variant {
    /// The current catalog, without the changes.
    view: Arc<TenantView>,
    /// The catalog with the changes applied.
    changed: TenantCatalog,
    snapshot: Snapshot,
    /// The flow that decides under the changed catalog. It overrides the flow that a request names.
    flow: Option<FlowKey>,
}

impl Variant {
    /// Applies the changes to a copy of the catalog. O(catalog).
    ///
    /// # Errors
    /// A change is invalid, or the requested flow does not exist or cannot decide after the changes.
    pub(super) fn new(ctx: &RequestContext, mut changes: Vec<Change>, flow: Option<&str>) -> Result<Self, Problem> {
        changes.iter_mut().for_each(Change::allow_restart);

        let view = Arc::clone(&ctx.view);
        let trial =
            view.catalog.try_changes(ctx.tenant(), (&ctx.actor(), ctx.cluster_time()), &changes.into(), None, &|| ());
        if let Some(failure) = trial.failures.listed.into_iter().next() {
            return Err(failure.refusal.into());
        }

        let changed = trial.after;
        let revision = Revision(view.revision.0 + 1);
        let flow = flow.map(|key| find_flow(&changed, key)).transpose()?;
        let snapshot = Snapshot::compile(ctx.tenant(), &changed, revision);
        Ok(Variant { view, changed, snapshot, flow })
    }

    /// Returns the current catalog and the changed catalog, in this order.
    pub(super) fn both(&self) -> [Under<'_>; 2] {
        [
            Under { catalog: &self.view.catalog, snapshot: &self.view.snapshot, flow: None },
            Under { catalog: &self.changed, snapshot: &self.snapshot, flow: self.flow },
        ]
    }

    /// Decides each trace under both catalogs, and adds the results to `found`. O(decisions).
    pub(super) fn compare(&self, traces: &[Trace], found: &mut Comparison) {
        let [before, after] = self.both();
        traces.iter().for_each(|trace| found.add(trace, before, after));
    }

    /// Builds the readable report of a comparison.
    pub(super) fn report(&self, found: &Comparison) -> Report {
        Report::new(found, &self.view.catalog, &self.changed)
    }
}

pub(super) fn find_flow(catalog: &TenantCatalog, key: &str) -> Result<FlowKey, Problem> {
    let fault = |message: String| Problem::invalid("/decisionFlowKey", message);
    let flow = catalog.flow_by_key(key).ok_or_else(|| fault(format!("decision flow {key:?} does not exist")))?;
    if catalog.current_version(flow.key).is_none() {
        return Err(fault(format!(
            "decision flow {key:?} was never published; publish it first or, in a what-if request, add a change to \
             the flow with \"publish\": true"
        )));
    }
    Ok(flow.key)
}
