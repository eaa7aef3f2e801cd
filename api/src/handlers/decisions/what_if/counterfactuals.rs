//! `POST /counterfactuals`: what another model or flow would have chosen in traced decisions (docs/reference/evaluation.md).

use std::collections::BTreeSet;
use std::sync::Arc;

use proffer_engine::catalog::TenantCatalog;
use proffer_engine::collections::CollectByInsert;
use proffer_engine::decide::Scratch;
use proffer_engine::decide::analysis::counterfactual::Counterfactual;
use proffer_engine::decide::trace::Trace;
use proffer_engine::fields::fault::Faults;
use proffer_engine::keys::ModelKey;
use proffer_engine::record;
use proffer_engine::time::{Span, Timestamp};

use super::variant::find_flow;
use crate::context::request::{HandlerResult, RequestContext, typed};
use crate::handlers::decisions::traces::decision_id;
use crate::handlers::pausing::run_while_wanted;
use crate::limits::WHAT_IF_TRACES_MAX;
use crate::problem::Problem;
use crate::response::json_ok;
use crate::wire::field::Name;

record! {
    /// A candidate policy, and the traced decisions to make again under it.
    pub struct CounterfactualRequest {
        /// Up to 1,000 values of `traceId` from the decision log.
        pub trace_ids: Vec<String> => "traceIds",
        /// The time of the earliest of these decisions. It makes the search faster.
        pub from: Option<String> => "from" = None,
        /// The time of the latest of these decisions. It makes the search faster.
        pub until: Option<String> => "until" = None,
        /// The key of a model that gives the propensity in every flow, without exploration.
        pub model_key: Option<Name> => "modelKey" = None,
        /// The key of a published flow that decides every request.
        pub decision_flow_key: Option<Name> => "decisionFlowKey" = None,
        /// The key of a model that predicts the reward.
        pub reward_model_key: Option<Name> => "rewardModelKey" = None,
    }
}

/// The choices of a candidate policy.
#[derive(schemars::JsonSchema, serde::Serialize, serde::Deserialize)]
pub struct Counterfactuals {
    /// One item for each trace that a node still keeps.
    pub items: Vec<CounterfactualItem>,
}

/// The choice of a candidate policy in the slot where a traced decision made its first ranked pick.
#[derive(schemars::JsonSchema, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct CounterfactualItem {
    /// The id of the trace.
    pub trace_id: String,
    /// The chance that the candidate ranks the traced offer first. Null if the candidate ranks no offer there.
    pub probability: Option<f64>,
    /// The reward model's value for the traced offer; 0 without one.
    pub predicted_reward: f64,
    /// The reward model's value for the candidate's own pick; 0 without one.
    pub candidate_reward: f64,
    /// The features that the candidate's tree models read as missing, for all of its picks.
    pub missing_features: BTreeSet<String>,
    /// True if a model of the candidate could not score.
    pub degraded: bool,
}

/// Finds a model by its key. It must give a propensity, unless `may_be_any` allows any model that has a value.
fn find_model(
    catalog: &TenantCatalog,
    member: &str,
    key: Option<&Name>,
    may_be_any: bool,
) -> Result<Option<ModelKey>, Problem> {
    let Some(Name(key)) = key else { return Ok(None) };
    let mut faults = Faults::new();
    catalog.check_model_use(member, key, may_be_any, &mut faults);
    Problem::check(faults).map(|()| catalog.model_by_key(key).map(|row| row.key))
}

/// `POST /api/v1/counterfactuals`: decides traced requests again under the current catalog and a candidate.
pub async fn answer(ctx: Arc<RequestContext>) -> HandlerResult {
    let body: CounterfactualRequest = typed(&ctx.json()?)?;
    let catalog = &ctx.view.catalog;
    let model = find_model(catalog, "modelKey", body.model_key.as_ref(), false)?;
    let reward_model = find_model(catalog, "rewardModelKey", body.reward_model_key.as_ref(), true)?;
    let flow = body.decision_flow_key.map(|key| find_flow(catalog, &key.0)).transpose()?;

    let ids = body.trace_ids.iter().map(|id| decision_id(id)).collect::<Option<BTreeSet<_>>>();
    let ids = ids.filter(|ids| ids.len() <= WHAT_IF_TRACES_MAX);
    let ids = ids.ok_or_else(|| {
        Problem::invalid(
            "/traceIds",
            format!("must be a list of at most {WHAT_IF_TRACES_MAX} traceId values from the decision log"),
        )
    })?;

    let time = |pointer: &str, text: Option<&str>, default: Timestamp| {
        let time = text.map_or(Some(default), |text| ctx.view.snapshot.calendar().parse_relative(text, ctx.now()));
        time.ok_or_else(|| Problem::invalid(pointer, "must be a time, such as 2026-06-01T09:00:00Z"))
    };
    let from = time("/from", body.from.as_deref(), Timestamp(0))?;
    let span = Span { from, until: time("/until", body.until.as_deref(), Timestamp::FOREVER)? };

    let traces = ctx.handle().find_traces(ctx.tenant(), ids, span, ctx.deadline).await?;
    run_while_wanted(&ctx, move |ctx, proceed| {
        let snapshot = ctx.view.snapshot.candidate(&ctx.view.catalog, model, reward_model);
        let mut scratch = Scratch::new();
        let mut items = Vec::new();
        for (kept, trace) in traces.iter().filter_map(|kept| Some((kept, Trace::decode(&kept.record).ok()?))) {
            let (decision, found) = trace.counterfactual(&snapshot, flow, reward_model, &mut scratch);
            if let Some(spender) = decision.remarks.over_budget {
                return Err(ctx.view.over_budget(spender).into());
            } else if !proceed() {
                return Err(Problem::Timeout);
            }

            let scored = std::mem::take(&mut scratch.absent_features);
            let absent =
                scored.iter().flat_map(|one| one.features.iter().map(move |(feature, _)| (one.model, feature)));
            let is_always = |(model, feature): &(ModelKey, &Arc<str>)| {
                scored
                    .iter()
                    .filter(|one| one.model == *model)
                    .all(|one| one.features.iter().any(|(own, _)| own == *feature))
            };

            let [predicted_reward, candidate_reward] = found.map_or([0.0; 2], |found| found.predicted);
            items.push(CounterfactualItem {
                trace_id: kept.id(),
                probability: found.map(|Counterfactual { chance, .. }| chance),
                predicted_reward,
                candidate_reward,
                missing_features: absent
                    .collect_by_insert::<BTreeSet<_>>()
                    .into_iter()
                    .filter(is_always)
                    .map(|(_, text)| text.to_string())
                    .collect(),
                degraded: decision.remarks.degraded,
            });
        }

        Ok(json_ok(&Counterfactuals { items }))
    })
    .await
}
