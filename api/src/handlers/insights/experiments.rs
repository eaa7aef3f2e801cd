//! `GET /experiments/{key}/results`: compares treated with held-out customers, or a challenger model with its champion.

use std::collections::BTreeSet;
use std::sync::Arc;

use proffer_cluster::Outcome;
use proffer_cluster::requests::ExperimentReport;
use proffer_engine::calendar::iso;
use proffer_engine::catalog::TenantCatalog;
use proffer_engine::catalog::outcomes::IMPRESSION;
use proffer_engine::collections::SortDyn;
use proffer_engine::keys::OutcomeKey;
use proffer_engine::learn::statistics::Interval;
use proffer_engine::learn::{ArmResult, ExperimentResult};
use proffer_engine::model::algorithm::{ChampionChallenger, ModelConfig};
use proffer_engine::model::flow::{ControlGroupAction, Experiment, FlowVersion};
use proffer_engine::model::settings::GLOBAL_HOLDOUT;
use proffer_engine::profile::tallies::evidence_rules::Source;
use proffer_engine::profile::tallies::experiments::{ExperimentId, Slice};
use proffer_engine::profile::tallies::phases::{Contest, Phase};

use super::number;
use super::reports::currency_note;
use crate::context::request::{HandlerResult, RequestContext};
use crate::handlers::lookup::{key_named, offer_in_query};
use crate::limits::LOST_RETRY_AFTER_MS;
use crate::problem::Problem;
use crate::response::json_ok;
use crate::wire::value::Number;

/// The note that explains the fixed-sample p-value.
const FIXED_SAMPLE: &str = "p is valid only if you check it once, at a sample size that you fixed in advance; if you \
                            check the results repeatedly, use sequential.p instead";
/// The note that explains the sequential p-value.
const ANY_TIME: &str = "p is valid however often you check it: without a real difference, it reaches 0.05 in at most \
                        5 % of experiments";
/// The note for results in which the control arm is shown nothing and every positive outcome counts.
const SHOWN: &str = "no_offers shows nothing to the control group, so only treated customers can click, share or \
                     save, which inflates the lift; ask for an outcome that both arms can have, such as \
                     ?outcome=conversion";
/// The note for results that include outcomes of offers first proposed after enrollment.
const LATER: &str = "the difference may be biased, because it includes outcomes of offers that were first proposed \
                     after enrollment, and those offers depend on the treatment; use ?offerId to compare only \
                     customers who began with one offer";

/// The note for a comparison of two models.
const BY_MODEL: &str = "only treated customers are compared, and only those whom this champion or challenger scored when they were enrolled. To \
                        include customers who were enrolled earlier, start again with another experiment.key";
/// The note for a comparison of two models that is limited to one offer.
const BY_MODEL_AND_OFFER: &str = "the models propose different offers, so the customers who began with this offer are \
                                  not comparable between the arms; leave out offerId";
/// Maximum number of phases that the note on a changed holdout share names.
const PHASES_NAMED: usize = 5;
/// Maximum number of phases that a response lists. The statistics use all phases.
const PHASES_LISTED: usize = 100;

#[derive(schemars::JsonSchema, serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Results<'a> {
    experiment_key: &'a str,
    /// The flows whose published version has the experiment, enabled or not.
    flows: Vec<Flow<'a>>,
    /// The offer filter: only customers who were enrolled with this offer are counted. Null means any offer.
    offer_id: Option<&'a str>,
    /// The outcome that counts as a conversion. Null means any positive outcome.
    outcome: Option<&'a str>,
    /// The model whose challenger and champion are compared. If null, treatment and control are compared.
    #[serde(skip_serializing_if = "Option::is_none")]
    model: Option<Split<'a>>,
    /// True if the results include every shard.
    complete: bool,
    unreachable_shards: Vec<u16>,
    /// The results of both arms. Counts are totals. Rates and averages weight the phases equally in both arms.
    arms: Arms,
    /// The last 100 phases, oldest first. Each holdout or challenger percentage has its own phase. A current
    /// percentage without enrolled customers comes last.
    phases: Vec<PhaseResult>,
    lift: Lift,
    test: Option<Test>,
    sequential: Option<Sequential>,
    incremental_revenue_per_customer: Option<Difference>,
    /// Caveats for interpreting the result.
    notes: Vec<String>,
}

#[derive(schemars::JsonSchema, serde::Serialize)]
#[serde(rename_all = "camelCase")]
struct Flow<'a> {
    decision_flow_key: &'a str,
    decision_flow_version: u32,
    status: &'static str,
    enabled: bool,
    holdout_percent: Number,
    control_group_action: &'static str,
    window_days: u32,
}

/// The results of one phase: the customers who were enrolled under the same holdout or challenger share.
#[derive(schemars::JsonSchema, serde::Serialize)]
#[schemars(rename = "ExperimentPhase")]
#[serde(rename_all = "camelCase")]
struct PhaseResult {
    /// The phase's holdout percentage, from 0 to 100. With `model`, the challenger's percentage.
    percent: Number,
    /// The time of the phase's first enrollment. Null if the phase has no customers.
    first_enrolled_at: Option<String>,
    /// The time of the phase's last enrollment. Null if the phase has no customers.
    last_enrolled_at: Option<String>,
    /// The phase's weight in the overall result, from 0 to 1. The weight is 0 while an arm has no customers.
    weight: Number,
    arms: Arms,
}

/// A champion model and its challenger, with the challenger's percentage of customers.
#[derive(schemars::JsonSchema, serde::Serialize)]
#[serde(rename_all = "camelCase")]
struct Split<'a> {
    key: &'a str,
    challenger: String,
    champion: String,
    percent: Number,
}

#[derive(schemars::JsonSchema, serde::Serialize)]
#[serde(untagged)]
enum Arms {
    Holdout { treatment: Arm, control: Arm },
    Models { challenger: Arm, champion: Arm },
}

#[derive(schemars::JsonSchema, serde::Serialize)]
#[serde(rename_all = "camelCase")]
struct Arm {
    customers: u64,
    converted: u64,
    rate: Option<Number>,
    /// The 95 % Wilson confidence interval of the conversion rate.
    rate_interval: Option<Ends>,
    revenue: Number,
    revenue_per_customer: Option<Number>,
    /// Number of customers who were later found in the other arm. They still count in this arm.
    moved: u64,
}

#[derive(schemars::JsonSchema, serde::Serialize)]
struct Ends {
    lower: Number,
    upper: Number,
}

#[derive(schemars::JsonSchema, serde::Serialize)]
struct Lift {
    absolute: Option<Number>,
    relative: Option<Number>,
}

#[derive(schemars::JsonSchema, serde::Serialize)]
#[serde(rename_all = "camelCase")]
struct Test {
    method: &'static str,
    z: Number,
    p: Number,
    sequential_safe: bool,
    note: &'static str,
}

#[derive(schemars::JsonSchema, serde::Serialize)]
#[serde(rename_all = "camelCase")]
struct Sequential {
    method: &'static str,
    p: Number,
    /// The 95 % interval of the absolute lift.
    lift_interval: Ends,
    sequential_safe: bool,
    note: &'static str,
}

#[derive(schemars::JsonSchema, serde::Serialize)]
#[serde(rename_all = "camelCase")]
struct Difference {
    value: Number,
    /// The 95 % Welch confidence interval. Null if the values do not vary, or an arm has fewer than two customers.
    interval: Option<Ends>,
    degrees_of_freedom: Option<Number>,
}

/// The filters that a request applies to an experiment's results.
#[derive(Default)]
struct Filters<'a> {
    offer: Option<&'a str>,
    outcome: Option<&'a str>,
    model: Option<Split<'a>>,
    /// The phases that new customers are currently enrolled in.
    current: BTreeSet<Phase>,
}

/// `GET /api/v1/experiments/{key}/results?offerId&outcome&model&source`.
pub async fn results(ctx: Arc<RequestContext>) -> HandlerResult {
    let catalog = &*ctx.view.catalog;
    let key = ctx.param("key");
    let outcome = ctx.query.get("outcome");
    let offer = offer_in_query(&ctx, "offerId")?;
    let counted = outcome.map(|name| outcome_of(catalog, name)).transpose()?;
    let source = ctx.query.get("source").map(|name| source_of(catalog, name)).transpose()?;
    let slice = Slice { offer, outcome: counted, source };
    let (contest, model) = ctx.query.get("model").map(|key| split_by(catalog, key)).transpose()?.unzip();

    let (is_known, flows) = flows_of(catalog, key);
    let id = ExperimentId::of(key);
    let report = ctx.handle().experiment(ctx.tenant(), id, slice, contest, ctx.deadline).await?;
    // Nobody may have begun with the offer, or been treated, in an experiment that there was.
    let whole = if !is_known && (slice.offer.is_some() || source.is_some() || model.is_some()) {
        &ctx.handle().experiment(ctx.tenant(), id, Slice::default(), None, ctx.deadline).await?
    } else {
        &report
    };
    if let Some(problem) = missing(is_known, key, whole) {
        return Err(problem);
    }

    let global = catalog.settings().global_holdout.iter().filter(|_| key == GLOBAL_HOLDOUT).map(|of| of.percent);
    let holdouts = flows.iter().filter(|flow| flow.enabled).map(|flow| flow.holdout_percent.0).chain(global);
    let current = match &model {
        Some(split) => [Phase::of(split.percent.0)].into(),
        None => holdouts.map(Phase::of).collect(),
    };
    let filters = Filters { offer: offer.and_then(|offer| catalog.offers().id_of(offer)), outcome, model, current };
    let mut results = answer(key, filters, flows, &report);

    let phases = || report.tally.0.values();
    if phases().any(|phase| phase.arms.treatment.revenue != 0 || phase.arms.control.revenue != 0) {
        results.notes.extend(currency_note(catalog.settings(), phases().map(|phase| phase.currencies)));
    }
    Ok(json_ok(&results))
}

/// Returns an error if the experiment is unknown: no flow was published with it, and no customer is enrolled.
fn missing(is_known: bool, key: &str, report: &ExperimentReport) -> Option<Problem> {
    if is_known || !report.tally.0.is_empty() {
        return None;
    }
    if report.unreachable.is_empty() {
        return Some(Problem::NotFound(format!("experiment {key:?} does not exist: no flow was published with it")));
    }
    // A flow that is gone may have run it, and enrolled somebody where nobody could be asked.
    Some(Problem::Unavailable {
        message: "no flow has this experiment, and some shards cannot be reached to look for earlier results; check \
                  the experiment's key, or retry later"
            .to_owned(),
        retry_after_ms: LOST_RETRY_AFTER_MS,
        outcome: Outcome::NotApplied,
    })
}

fn source_of(catalog: &TenantCatalog, name: &str) -> Result<Source, Problem> {
    let source = if name == "known" { Some(Source::Known) } else { key_named(catalog.sites(), name).map(Source::Site) };
    source.ok_or_else(|| {
        Problem::invalid("/query/source", "must be \"known\" for known customers, or the id or name of a site")
    })
}

fn outcome_of(catalog: &TenantCatalog, name: &str) -> Result<OutcomeKey, Problem> {
    match catalog.outcomes().get(name).map(|outcome| outcome.key) {
        Some(IMPRESSION) => Err(Problem::invalid(
            "/query/outcome",
            "must not be impression, because only treated customers have impressions; use an outcome such as \
             conversion",
        )),
        Some(outcome) => Ok(outcome),
        None => Err(Problem::invalid("/query/outcome", catalog.outcomes().unknown(name))),
    }
}

/// Resolves the `champion_challenger` model with this key to its champion and its challenger.
fn split_by<'a>(catalog: &'a TenantCatalog, key: &str) -> Result<(Contest, Split<'a>), Problem> {
    let invalid = |why: &str| Problem::invalid("/query/model", format!("the model {key:?} {why}"));
    let row = catalog.model_by_key(key).ok_or_else(|| invalid("does not exist"))?;
    let Some(ModelConfig::ChampionChallenger(config)) = row.body.typed() else {
        return Err(invalid("must have the type champion_challenger, which splits customers between two models"));
    };

    let ChampionChallenger { champion, challenger, percent } = config;
    let key = row.body.key.as_deref().unwrap_or_default();
    let member = |key| {
        catalog
            .model_by_key(key)
            .map(|row| row.key)
            .ok_or_else(|| invalid("names a champion or challenger that does not exist; correct its config"))
    };
    let contest = Contest { model: row.key, champion: member(&champion)?, challenger: member(&challenger)? };
    Ok((contest, Split { key, challenger, champion, percent: Number(percent) }))
}

/// Returns a flag that is true if any flow version ever had the experiment, and the flows that have it now.
fn flows_of<'a>(catalog: &'a TenantCatalog, key: &str) -> (bool, Vec<Flow<'a>>) {
    let mut is_known = key == GLOBAL_HOLDOUT && catalog.settings().global_holdout.is_some();
    let mut found = Vec::new();
    for row in catalog.flows().iter() {
        let of = |version: &'a FlowVersion| {
            let experiment = version.config.flow_config.experiment.as_ref()?;
            (experiment.key.as_deref().unwrap_or(&row.body.key) == key).then_some(experiment)
        };
        let versions = catalog.flow_versions(row.key);
        is_known |= versions.iter().any(|version| of(version).is_some());
        if let Some((version, experiment)) = versions.last().and_then(|version| Some((version, of(version)?))) {
            let Experiment { enabled, holdout_percent, control_group_action, window_days, .. } = experiment;
            found.push(Flow {
                decision_flow_key: &row.body.key,
                decision_flow_version: version.number,
                status: row.body.status.as_str(),
                enabled: *enabled,
                holdout_percent: number(*holdout_percent),
                control_group_action: control_group_action.as_str(),
                window_days: *window_days,
            });
        }
    }
    (is_known, found)
}

fn answer<'a>(
    key: &'a str,
    Filters { offer, outcome, model, current }: Filters<'a>,
    flows: Vec<Flow<'a>>,
    report: &ExperimentReport,
) -> Results<'a> {
    let found = ExperimentResult::of(&report.tally.arms());
    let mut phases = phases(report, &current, model.is_some());

    let test = found.test.map(|test| Test {
        method: "two-proportion z, stratified by phase, two-sided",
        z: number(test.z),
        p: number(test.p),
        sequential_safe: false,
        note: FIXED_SAMPLE,
    });
    let sequential = found.always_valid.map(|always| Sequential {
        method: "normal mixture likelihood ratio, stratified by phase",
        p: number(always.p),
        lift_interval: always.interval.into(),
        sequential_safe: true,
        note: ANY_TIME,
    });
    let incremental = found.incremental.map(|difference| Difference {
        value: number(difference.value),
        interval: difference.interval.map(|(interval, _)| interval.into()),
        degrees_of_freedom: difference.interval.map(|(_, degrees)| number(degrees)),
    });

    let (share, others) = match &model {
        Some(_) => ("the challenger's share", notes_on_models(&found, report, offer.is_some())),
        None => ("the holdout share", notes(key, &flows, &found, report, (offer.is_some(), outcome.is_some()))),
    };
    let notes = note_on_phases(share, &phases).into_iter().chain(others).collect();
    phases.drain(..phases.len().saturating_sub(PHASES_LISTED));

    Results {
        experiment_key: key,
        notes,
        flows,
        offer_id: offer,
        outcome,
        complete: report.unreachable.is_empty(),
        unreachable_shards: report.unreachable.iter().map(|shard| shard.0).collect(),
        arms: Arms::new(&found.treatment, &found.control, model.is_some()),
        phases,
        model,
        lift: Lift { absolute: found.absolute_lift.map(number), relative: found.relative_lift.map(number) },
        test,
        sequential,
        incremental_revenue_per_customer: incremental,
    }
}

/// Returns the phases by time of first enrollment. If there are any, the `current` phases without customers follow.
fn phases(report: &ExperimentReport, current: &BTreeSet<Phase>, by_model: bool) -> Vec<PhaseResult> {
    let known = &report.tally.0;
    let total: f64 = known.values().map(|tally| tally.arms.weight()).sum();
    let mut phases: Vec<_> = known.iter().map(|(phase, tally)| (phase, Some(tally))).collect();
    phases.sort_dyn_by_key(|(phase, tally)| (tally.map(|tally| tally.first), current.contains(phase)));

    let unused = current.iter().filter(|phase| !known.is_empty() && !known.contains_key(phase));
    let results = phases.into_iter().chain(unused.map(|phase| (phase, None))).map(|(phase, tally)| {
        let arms = tally.map(|tally| tally.arms).unwrap_or_default();
        PhaseResult {
            percent: Number(phase.percent()),
            first_enrolled_at: tally.map(|tally| iso(tally.first)),
            last_enrolled_at: tally.map(|tally| iso(tally.last)),
            weight: number(if total > 0.0 { arms.weight() / total } else { 0.0 }),
            arms: Arms::new(&ArmResult::of(arms.treatment), &ArmResult::of(arms.control), by_model),
        }
    });
    results.collect()
}

/// Returns a note that lists the latest changes of the holdout or challenger share; `None` if it never changed.
fn note_on_phases(share: &str, phases: &[PhaseResult]) -> Option<String> {
    let earlier = phases.len().saturating_sub(PHASES_NAMED);
    let named = phases[earlier..].iter().map(|phase| match (&phase.first_enrolled_at, &phase.last_enrolled_at) {
        (Some(first), Some(last)) => format!("{} % (enrolled between {first} and {last})", phase.percent.0),
        _ => format!("{} % (no customers)", phase.percent.0),
    });
    let named = named.collect::<Vec<_>>().join(" to ");
    let before = if earlier > 0 { format!(", after {earlier} earlier phases") } else { String::new() };
    let method = "Arms are compared within each phase, and a phase with an empty arm does not count";
    (phases.len() > 1).then(|| format!("{share} changed from {named}{before}. {method}"))
}

/// Returns notes on missing data and moved customers, for any kind of comparison.
fn gaps(found: &ExperimentResult, report: &ExperimentReport, arms: [&str; 2]) -> Vec<String> {
    let mut notes = Vec::new();
    if !report.unreachable.is_empty() {
        notes.push(format!(
            "{} shards cannot be reached, so their customers are missing from both arms; retry later",
            report.unreachable.len()
        ));
    }
    for (arm, of) in arms.into_iter().zip([&found.treatment, &found.control]) {
        if of.tally.customers == 0 {
            notes.push(format!(
                "no customer is enrolled in the {arm} arm yet, so there is nothing to compare; \
                 check again after more customers have had decisions"
            ));
        }
    }
    if found.treatment.tally.moved + found.control.tally.moved > 0 {
        notes.push(
            "some customers moved to the other arm after enrollment; they count in their first arm, so a real effect \
             is understated; treat the measured effect as a cautious estimate"
                .to_owned(),
        );
    }
    notes
}

fn notes_on_models(found: &ExperimentResult, report: &ExperimentReport, by_offer: bool) -> Vec<String> {
    let mut notes = gaps(found, report, ["challenger", "champion"]);
    notes.push(BY_MODEL.to_owned());
    notes.extend(by_offer.then(|| BY_MODEL_AND_OFFER.to_owned()));
    notes
}

fn notes(
    key: &str,
    flows: &[Flow<'_>],
    found: &ExperimentResult,
    report: &ExperimentReport,
    (by_offer, by_outcome): (bool, bool),
) -> Vec<String> {
    let mut notes = gaps(found, report, ["treatment", "control"]);
    let runs = |action: ControlGroupAction| flows.iter().any(|flow| flow.control_group_action == action.as_str());
    let are_compared = found.absolute_lift.is_some();

    if are_compared && !by_outcome && (key == GLOBAL_HOLDOUT || runs(ControlGroupAction::NoOffers)) {
        notes.push(SHOWN.to_owned());
    }
    if are_compared && !by_offer {
        notes.push(LATER.to_owned());
    }
    if by_offer && runs(ControlGroupAction::PriorityOnly) {
        notes.push(
            "priority_only proposes other offers to the control group, so the customers who began with this offer are \
             not comparable between the arms; leave out offerId"
                .to_owned(),
        );
    }

    let differ = |of: fn(&Flow<'_>) -> f64| flows.windows(2).any(|pair| of(&pair[0]) != of(&pair[1]));
    if differ(|flow| flow.holdout_percent.0) || differ(|flow| f64::from(flow.window_days)) {
        notes.push(
            "flows that share this experiment differ in holdoutPercent or windowDays; give them the same values"
                .to_owned(),
        );
    }
    notes
}

impl Arms {
    fn new(first: &ArmResult, second: &ArmResult, by_model: bool) -> Self {
        match by_model {
            true => Arms::Models { challenger: first.into(), champion: second.into() },
            false => Arms::Holdout { treatment: first.into(), control: second.into() },
        }
    }
}

impl From<&ArmResult> for Arm {
    fn from(of: &ArmResult) -> Self {
        Arm {
            customers: of.tally.customers,
            converted: of.tally.converted,
            rate: of.rate.map(number),
            rate_interval: of.interval.map(Ends::from),
            revenue: number(of.tally.revenue as f64 / 1e6),
            revenue_per_customer: of.revenue.map(number),
            moved: of.tally.moved,
        }
    }
}

impl From<Interval> for Ends {
    fn from(Interval { lower, upper }: Interval) -> Self {
        Ends { lower: number(lower), upper: number(upper) }
    }
}

#[cfg(test)]
mod tests {
    use proffer_engine::keys::ShardId;
    use proffer_engine::profile::tallies::experiment_tally::{ArmTally, ExperimentTally, PhaseTally, PhasedTally};
    use proffer_engine::time::Timestamp;
    use serde_json::{Value, json};

    use super::*;

    fn report(treated: u64, held: u64, unreachable: Vec<ShardId>) -> ExperimentReport {
        let arm = |customers| ArmTally { customers, converted: customers / 10, ..ArmTally::default() };
        let arms = ExperimentTally { treatment: arm(treated), control: arm(held) };
        let phase = (
            Phase(1_000),
            PhaseTally { arms, first: Timestamp(0), last: Timestamp(0), currencies: Default::default() },
        );
        ExperimentReport {
            tally: PhasedTally((treated + held > 0).then_some(phase).into_iter().collect()),
            unreachable,
        }
    }

    fn results_json(report: &ExperimentReport) -> Value {
        serde_json::to_value(answer("e", Filters::default(), Vec::new(), report)).unwrap()
    }

    #[test]
    fn shards_that_are_missing_are_named_and_noted() {
        let whole = results_json(&report(900, 100, Vec::new()));
        assert_eq!(
            (&whole["complete"], &whole["unreachableShards"], &whole["notes"]),
            (&json!(true), &json!([]), &json!([LATER]))
        );
        let part = results_json(&report(900, 100, vec![ShardId(3), ShardId(7)]));
        assert_eq!((&part["complete"], &part["unreachableShards"]), (&json!(false), &json!([3, 7])));
        assert!(part["notes"][0].as_str().unwrap().starts_with("2 shards cannot be reached"), "{part}");
    }

    #[test]
    fn what_makes_the_arms_unlike_is_noted_where_they_are_compared() {
        let flow = |action: ControlGroupAction| Flow {
            decision_flow_key: "f",
            decision_flow_version: 1,
            status: "active",
            enabled: true,
            holdout_percent: number(10.0),
            control_group_action: action.as_str(),
            window_days: 7,
        };
        let noted = |action, (offer, outcome), held| {
            let filters = Filters { offer, outcome, ..Filters::default() };
            answer("e", filters, vec![flow(action)], &report(900, held, Vec::new())).notes
        };
        let none = ControlGroupAction::NoOffers;
        let by_priority = ControlGroupAction::PriorityOnly;
        assert_eq!(noted(none, (None, None), 100), [SHOWN, LATER]);
        assert_eq!(noted(none, (None, Some("conversion")), 100), [LATER]);
        assert_eq!(noted(none, (Some("A"), None), 100), [SHOWN]);
        assert_eq!(noted(none, (Some("A"), Some("conversion")), 100), [""; 0]);
        assert_eq!(noted(by_priority, (None, None), 100), [LATER], "both are shown something");
        assert_eq!(noted(none, (None, None), 0).len(), 1, "nothing to compare");
    }

    #[test]
    fn the_note_names_only_the_latest_of_the_most_phases_that_there_can_be() {
        let one = report(9, 1, Vec::new()).tally.0[&Phase(1_000)];
        let all = (0..=10_000).map(|share| (Phase(share), PhaseTally { first: Timestamp(-i64::from(share)), ..one }));
        let tally = PhasedTally(all.collect());
        assert!(proffer_engine::codec::decode::<PhasedTally>("phases", &proffer_engine::codec::encode(&tally)).is_ok());
        let response =
            answer("e", Filters::default(), Vec::new(), &ExperimentReport { tally, unreachable: Vec::new() });
        let note = &response.notes[0];
        assert!(note.starts_with("the holdout share changed from 0.04 % (enrolled between 19"), "{note}");
        assert!(note.contains("after 9996 earlier phases") && note.len() < 700, "{note}");
        assert_eq!((response.phases.len(), response.phases[99].percent.0), (100, 0.0));
    }

    #[test]
    fn an_unknown_experiment_is_not_found_only_if_every_shard_says_so() {
        let nobody = report(0, 0, Vec::new());
        let Some(Problem::NotFound(why)) = missing(false, "e", &nobody) else { panic!("nobody knows it") };
        assert_eq!(why, r#"experiment "e" does not exist: no flow was published with it"#);
        assert!(missing(true, "e", &nobody).is_none(), "a flow has it");
        assert!(missing(false, "e", &report(1, 0, Vec::new())).is_none(), "a flow had it");
        let unsure = report(0, 0, vec![ShardId(1)]);
        assert!(matches!(missing(false, "e", &unsure), Some(Problem::Unavailable { .. })));
    }

    #[test]
    fn money_is_in_units_and_an_empty_arm_has_no_rate() {
        let mut one_sided = report(4, 0, Vec::new());
        let treated = &mut one_sided.tally.0.get_mut(&Phase(1_000)).unwrap().arms.treatment;
        (treated.revenue, treated.squares) = (10_000_000, 50_000_000_000_000);
        let response = results_json(&one_sided);
        let arms = &response["arms"];
        assert_eq!(
            (&arms["treatment"]["revenue"], &arms["treatment"]["revenuePerCustomer"]),
            (&json!(10), &json!(2.5))
        );
        assert_eq!((&arms["control"]["rate"], &arms["control"]["rateInterval"]), (&Value::Null, &Value::Null));
        assert_eq!(
            response["notes"],
            json!(["no customer is enrolled in the control arm yet, so there is nothing to compare; \
                    check again after more customers have had decisions"])
        );
    }
}
