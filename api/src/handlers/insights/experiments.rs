//! `GET /experiments/{key}/results`: what came of treated and of held-out customers; or of the treated by the model that scores them.

use std::sync::Arc;

use axum::http::StatusCode;
use proffer_cluster::Outcome;
use proffer_cluster::requests::ExperimentReport;
use proffer_engine::catalog::TenantCatalog;
use proffer_engine::catalog::outcomes::IMPRESSION;
use proffer_engine::catalog::table::Resolved;
use proffer_engine::keys::{OfferKey, OutcomeKey};
use proffer_engine::learn::statistics::Interval;
use proffer_engine::learn::{ArmResult, EFFECT, ExperimentResult};
use proffer_engine::model::algorithm::{ChampionChallenger, ModelConfig};
use proffer_engine::model::flow::{ControlGroupAction, Experiment, FlowVersion};
use proffer_engine::model::offer::Offer;
use proffer_engine::model::settings::GLOBAL_HOLDOUT;
use proffer_engine::model::{Entity, Ref};
use proffer_engine::primitives::challenge::Versus;
use proffer_engine::profile::experiments::{ExperimentId, Slice};

use crate::context::request::{HandlerResult, RequestContext};
use crate::limits::LOST_RETRY_AFTER_MS;
use crate::problem::Problem;
use crate::response::json;
use crate::wire::value::{Number, round_significant};

/// Note on how to interpret p.
const FIXED_SAMPLE: &str = "p holds for one look at a sample whose size was fixed before; who looks again and again, and stops when it is small, \
                            is misled more often than p says. Then read sequential";
/// And of the one beside it.
const ANY_TIME: &str =
    "holds for looks at any time: for rates of 0.5 % and more with 5 % held out and more, by simulation";
/// Note for when control is shown nothing and every positive outcome counts.
const SHOWN: &str = "no_offers shows nothing to control, and whoever is shown nothing cannot click, share or save, which all counts: ask for an \
                     outcome that both arms can have, such as ?outcome=conversion";
/// Note for when windows count that the first decision did not open.
const LATER: &str = "outcomes of offers that were first proposed later count too, and what is proposed later follows from the treatment: the \
                     difference may be biased. offerId compares only customers who began with that offer, by what came of it";

/// Note for when two models are compared.
const BY_MODEL: &str = "only treated customers are compared, each with the model that scores them at the percent of now: of those whom a change of percent moved, some \
                        of what counts came of the other model. After a change, begin anew with another experiment.key";
/// And one offer is asked about.
const BY_MODEL_AND_OFFER: &str = "the models propose different offers: who began with this one are others with each";

#[derive(schemars::JsonSchema, serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Results<'a> {
    experiment_key: &'a str,
    /// Flows that run it, or are published with it turned off.
    flows: Vec<Flow<'a>>,
    /// The offer that customers were enrolled with; null: any.
    offer_id: Option<&'a str>,
    /// The outcome that counts; null: any positive one.
    outcome: Option<&'a str>,
    /// The model whose challenger and champion are compared. If null, treatment and control are compared.
    #[serde(skip_serializing_if = "Option::is_none")]
    model: Option<Split<'a>>,
    /// True if every shard is in it.
    complete: bool,
    unreachable_shards: Vec<u16>,
    arms: Arms,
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

/// Two models, and who is left to which.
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
    /// Wilson, 95 %.
    rate_interval: Option<Ends>,
    revenue: Number,
    revenue_per_customer: Option<Number>,
    /// Found in the other arm later; counted here.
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
    /// Standard deviation of the effects it looks out for.
    effect: Number,
    sequential_safe: bool,
    note: &'static str,
}

#[derive(schemars::JsonSchema, serde::Serialize)]
#[serde(rename_all = "camelCase")]
struct Difference {
    value: Number,
    /// Welch, 95 %; null where nothing varies or an arm has fewer than two customers.
    interval: Option<Ends>,
    degrees_of_freedom: Option<Number>,
}

/// The part of an experiment that the call asks about, as the call names it.
#[derive(Default)]
struct Wanted<'a> {
    offer: Option<&'a str>,
    outcome: Option<&'a str>,
    model: Option<Split<'a>>,
}

/// `GET /api/v1/experiments/{key}/results?offerId&outcome&model`.
pub async fn results(ctx: Arc<RequestContext>) -> HandlerResult {
    let catalog = &*ctx.view.catalog;
    let key = ctx.param("key");
    let outcome = ctx.query.get("outcome");
    let offer = ctx.query.get("offerId").map(|name| offer_of(catalog, name)).transpose()?;
    let counted = outcome.map(|word| outcome_of(catalog, word)).transpose()?;
    let slice = Slice { offer: offer.map(|offer| offer.key), outcome: counted };
    let model = ctx.query.get("model").map(|key| split_by(catalog, key)).transpose()?;
    let versus = model.as_ref().map(|split| Versus { model: split.key.to_owned(), percent: split.percent.0 });
    let (is_known, flows) = flows_of(catalog, key);
    let id = ExperimentId::of(key);
    let report = ctx.handle().experiment(ctx.tenant(), id, slice, versus, ctx.deadline).await?;
    // Nobody may have begun with the offer, or been treated, in an experiment that there was.
    let whole = if !is_known && (slice.offer.is_some() || model.is_some()) {
        &ctx.handle().experiment(ctx.tenant(), id, Slice::default(), None, ctx.deadline).await?
    } else {
        &report
    };
    if let Some(problem) = missing(is_known, key, whole) {
        return Err(problem);
    }
    let wanted = Wanted { offer: offer.map(|offer| offer.id.as_str()), outcome, model };
    Ok(json(StatusCode::OK, &answer(key, wanted, flows, &report)))
}

/// Returns the problem for an experiment that no flow was published with and in which no customer is found.
fn missing(is_known: bool, key: &str, report: &ExperimentReport) -> Option<Problem> {
    if is_known || !report.tally.is_empty() {
        return None;
    }
    if report.unreachable.is_empty() {
        return Some(Problem::NotFound(format!("experiment {key:?} does not exist: no flow was published with it")));
    }
    // A flow that is gone may have run it, and enrolled somebody where nobody could be asked.
    Some(Problem::Unavailable {
        message: "no flow has this experiment, and not every shard can say whether one had".to_owned(),
        retry_after_ms: LOST_RETRY_AFTER_MS,
        outcome: Outcome::NotApplied,
    })
}

fn offer_of<'a>(catalog: &'a TenantCatalog, name: &str) -> Result<&'a Entity<OfferKey, Offer>, Problem> {
    let found = match catalog.offers().resolve(&Ref(name.to_owned())) {
        Resolved::Found(offer) => catalog.offers().get(offer).map(Arc::as_ref),
        Resolved::Unknown | Resolved::Ambiguous => None,
    };
    found.ok_or_else(|| Problem::invalid("/query/offerId", format!("{name:?} does not exist")))
}

fn outcome_of(catalog: &TenantCatalog, word: &str) -> Result<OutcomeKey, Problem> {
    match catalog.outcomes().get(word).map(|outcome| outcome.key) {
        Some(IMPRESSION) => {
            Err(Problem::invalid("/query/outcome", "impressions do not count: only treated customers have them"))
        }
        Some(outcome) => Ok(outcome),
        None => Err(Problem::invalid("/query/outcome", catalog.outcomes().unknown(word))),
    }
}

/// The two models that this one leaves customers to.
fn split_by<'a>(catalog: &'a TenantCatalog, key: &str) -> Result<Split<'a>, Problem> {
    let invalid = |why: &str| Problem::invalid("/query/model", format!("{key:?} {why}"));
    let row = catalog.model_by_key(key).ok_or_else(|| invalid("does not exist"))?;
    let Some(ModelConfig::ChampionChallenger(config)) = row.body.typed() else {
        return Err(invalid("is no champion_challenger: only such a model leaves customers to two others"));
    };
    let ChampionChallenger { champion, challenger, percent } = config;
    Ok(Split { key: row.body.key.as_deref().unwrap_or_default(), challenger, champion, percent: Number(percent) })
}

/// Returns true if any version of any flow has the experiment, and the flows whose version in force has it.
fn flows_of<'a>(catalog: &'a TenantCatalog, key: &str) -> (bool, Vec<Flow<'a>>) {
    let (mut is_known, mut found) = (key == GLOBAL_HOLDOUT && catalog.settings().global_holdout.is_some(), Vec::new());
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
    Wanted { offer, outcome, model }: Wanted<'a>,
    flows: Vec<Flow<'a>>,
    report: &ExperimentReport,
) -> Results<'a> {
    let found = ExperimentResult::of(&report.tally);
    let test = found.test.map(|test| Test {
        method: "pooled two-proportion z, two-sided",
        z: number(test.z),
        p: number(test.p),
        sequential_safe: false,
        note: FIXED_SAMPLE,
    });
    let sequential = found.always_valid.map(|always| Sequential {
        method: "mixture likelihood ratio",
        p: number(always.p),
        lift_interval: always.interval.into(),
        effect: number(EFFECT),
        sequential_safe: true,
        note: ANY_TIME,
    });
    let incremental = found.incremental.map(|difference| Difference {
        value: number(difference.value),
        interval: difference.interval.map(|(interval, _)| interval.into()),
        degrees_of_freedom: difference.interval.map(|(_, degrees)| number(degrees)),
    });
    Results {
        experiment_key: key,
        notes: match &model {
            Some(_) => notes_on_models(&found, report, offer.is_some()),
            None => notes(key, &flows, &found, report, (offer.is_some(), outcome.is_some())),
        },
        flows,
        offer_id: offer,
        outcome,
        complete: report.unreachable.is_empty(),
        unreachable_shards: report.unreachable.iter().map(|shard| shard.0).collect(),
        arms: match &model {
            Some(_) => Arms::Models { challenger: (&found.treatment).into(), champion: (&found.control).into() },
            None => Arms::Holdout { treatment: (&found.treatment).into(), control: (&found.control).into() },
        },
        model,
        lift: Lift { absolute: found.absolute_lift.map(number), relative: found.relative_lift.map(number) },
        test,
        sequential,
        incremental_revenue_per_customer: incremental,
    }
}

/// Returns notes on missing data, for any kind of comparison.
fn gaps(found: &ExperimentResult, report: &ExperimentReport, arms: [&str; 2]) -> Vec<String> {
    let mut notes = Vec::new();
    if !report.unreachable.is_empty() {
        notes.push(format!(
            "{} shards cannot be reached: their customers are missing in both arms",
            report.unreachable.len()
        ));
    }
    for (arm, of) in arms.into_iter().zip([&found.treatment, &found.control]) {
        if of.tally.customers == 0 {
            notes.push(format!("nobody is enrolled in {arm}: there is nothing to compare"));
        }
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
    if found.treatment.tally.moved + found.control.tally.moved > 0 {
        notes.push(
            "some customers were found in the other arm later: they count in the arm that they began in".to_owned(),
        );
    }
    let are_compared = found.treatment.tally.customers > 0 && found.control.tally.customers > 0;
    if are_compared && !by_outcome && (key == GLOBAL_HOLDOUT || runs(ControlGroupAction::NoOffers)) {
        notes.push(SHOWN.to_owned());
    }
    if are_compared && !by_offer {
        notes.push(LATER.to_owned());
    }
    if by_offer && runs(ControlGroupAction::PriorityOnly) {
        notes.push(
            "priority_only proposes other offers to control: who began with this one are others in each arm".to_owned(),
        );
    }
    let differ = |of: fn(&Flow<'_>) -> f64| flows.windows(2).any(|pair| of(&pair[0]) != of(&pair[1]));
    if differ(|flow| flow.holdout_percent.0) || differ(|flow| f64::from(flow.window_days)) {
        notes.push("flows that share this experiment differ in holdoutPercent or windowDays".to_owned());
    }
    notes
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

fn number(number: f64) -> Number {
    Number(round_significant(number))
}

#[cfg(test)]
mod tests {
    use proffer_engine::keys::ShardId;
    use proffer_engine::profile::experiment_tally::{ArmTally, ExperimentTally};
    use serde_json::{Value, json};

    use super::*;

    fn report(treated: u64, held: u64, unreachable: Vec<ShardId>) -> ExperimentReport {
        let arm = |customers| ArmTally { customers, converted: customers / 10, ..ArmTally::default() };
        ExperimentReport { tally: ExperimentTally { treatment: arm(treated), control: arm(held) }, unreachable }
    }

    fn said(report: &ExperimentReport) -> Value {
        serde_json::to_value(answer("e", Wanted::default(), Vec::new(), report)).unwrap()
    }

    #[test]
    fn shards_that_are_missing_are_named_and_noted() {
        let whole = said(&report(900, 100, Vec::new()));
        assert_eq!(
            (&whole["complete"], &whole["unreachableShards"], &whole["notes"]),
            (&json!(true), &json!([]), &json!([LATER]))
        );
        let part = said(&report(900, 100, vec![ShardId(3), ShardId(7)]));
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
            let wanted = Wanted { offer, outcome, model: None };
            answer("e", wanted, vec![flow(action)], &report(900, held, Vec::new())).notes
        };
        let (none, by_priority) = (ControlGroupAction::NoOffers, ControlGroupAction::PriorityOnly);
        assert_eq!(noted(none, (None, None), 100), [SHOWN, LATER]);
        assert_eq!(noted(none, (None, Some("conversion")), 100), [LATER]);
        assert_eq!(noted(none, (Some("A"), None), 100), [SHOWN]);
        assert_eq!(noted(none, (Some("A"), Some("conversion")), 100), [""; 0]);
        assert_eq!(noted(by_priority, (None, None), 100), [LATER], "both are shown something");
        assert_eq!(noted(none, (None, None), 0).len(), 1, "nothing to compare");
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
        (one_sided.tally.treatment.revenue, one_sided.tally.treatment.squares) = (10_000_000, 50_000_000_000_000);
        let told = said(&one_sided);
        let arms = &told["arms"];
        assert_eq!(
            (&arms["treatment"]["revenue"], &arms["treatment"]["revenuePerCustomer"]),
            (&json!(10), &json!(2.5))
        );
        assert_eq!((&arms["control"]["rate"], &arms["control"]["rateInterval"]), (&Value::Null, &Value::Null));
        assert_eq!(told["notes"], json!(["nobody is enrolled in control: there is nothing to compare"]));
    }
}
