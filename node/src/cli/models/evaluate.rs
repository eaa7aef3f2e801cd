//! `proffer evaluate`: estimates from the decision log what a model or flow would have earned (docs/reference/evaluation.md).

use std::collections::{BTreeMap, HashMap, HashSet};
use std::io::Write;

use anyhow::{bail, ensure};
use proffer_api::answers::models::{CounterfactualItem, Counterfactuals};
use proffer_engine::learn::off_policy::{Estimate, Log, Row};
use serde_json::{Value, json};

use super::get_model;
use super::rewards::{self, RewardArgs, Rewarded};
use crate::cli::table::{fitted, new_table};
use crate::client::{Client, Target, typed};

/// The number of traces that one call decides again.
const BATCH: usize = 500;
/// The effective sample size below which a normal interval cannot be trusted.
const EFFECTIVE_SIZE_MIN: f64 = 30.0;
const EXPLORE: &str = "Set epsilon on the flow's score node, such as 0.1, and publish the flow. \
    Wait for new decisions and their outcomes, then evaluate again with --from set to the time of publishing";

/// Arguments of `proffer evaluate`.
#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("candidate").required(true).multiple(true))]
pub struct EvaluateArgs {
    /// Model that gives the propensity in every flow, without exploration. A flow that reads no propensity ranks by it alone.
    #[arg(long, value_name = "NAME", group = "candidate")]
    model: Option<String>,
    /// Key of a published flow that decides every request.
    #[arg(long, value_name = "KEY", group = "candidate")]
    flow: Option<String>,
    /// Model that predicts the reward: a probability, or with --revenue an amount. It adds a doubly robust estimate.
    #[arg(long, value_name = "NAME")]
    reward_model: Option<String>,
    /// Estimate the revenue of a decision instead of its rate of success.
    #[arg(long, conflicts_with = "outcomes")]
    revenue: bool,
    #[command(flatten)]
    reward: RewardArgs,
    /// Print JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    target: Target,
}

/// A ranked proposition of a traced decision.
struct Traced {
    id: String,
    probability: Option<f64>,
}

/// Runs `proffer evaluate`.
///
/// # Errors
/// When the log allows no estimate, or the node refuses or cannot be reached.
pub async fn run(args: EvaluateArgs) -> anyhow::Result<()> {
    let client = Client::new(args.target.clone())?;
    let mut request = json!({"decisionFlowKey": args.flow, "traceIds": []});
    for (member, name) in [("modelKey", &args.model), ("rewardModelKey", &args.reward_model)] {
        if let Some(name) = name {
            request[member] = get_model(&client, name).await?["key"].take();
        }
    }

    // A wrong candidate fails before the log is read.
    client.post("/counterfactuals", &request).await?;
    let decisions = random_decisions(&client, &args.reward).await?;

    let mut answers = HashMap::new();
    for batch in decisions.chunks(BATCH) {
        request["traceIds"] = batch.iter().map(|row| row.kept.id.as_str()).collect();
        [request["from"], request["until"]] = [0, batch.len() - 1].map(|index| json!(batch[index].time.to_string()));
        let Counterfactuals { items } = typed(&client.post("/counterfactuals", &request).await?)?;
        answers.extend(items.into_iter().map(|item| (item.trace_id.clone(), item)));
    }

    if answers.len() < decisions.len() {
        eprintln!(
            "{} decisions are left out, because no node keeps their trace; \
             to avoid this, evaluate more recent decisions with --from",
            decisions.len() - answers.len()
        );
    }
    warn_of_inputs(&answers);

    ensure!(
        args.revenue || answers.values().all(|answer| (-0.5..=1.5).contains(&answer.predicted_reward)),
        "the predictions of --reward-model are not probabilities; \
         choose a model that predicts a probability, or add --revenue"
    );
    let is_rate = |answer: &CounterfactualItem| (0.0..=1.0).contains(&answer.predicted_reward);
    let mean_revenue = decisions.iter().map(|decision| decision.revenue).sum::<f64>() / decisions.len() as f64;
    ensure!(
        !(args.revenue && args.reward_model.is_some() && mean_revenue > 1.0 && answers.values().all(is_rate)),
        "the reward model predicts a rate, but the mean revenue is {mean_revenue:.2}: choose a model that predicts revenue"
    );

    let mut logged = Vec::new();
    let mut candidate = Vec::new();
    for (decision, answer) in decisions.iter().filter_map(|decision| Some((decision, answers.get(&decision.kept.id)?)))
    {
        let reward = if args.revenue { decision.revenue } else { f64::from(u8::from(decision.is_success)) };
        logged.push(Row { reward, ..Row::default() });
        let predicted = answer.predicted_reward;
        let predicted_for_candidate = answer.candidate_reward;
        candidate.push(match answer.probability.zip(decision.kept.probability) {
            Some((chance, logged)) => Row { weight: chance / logged, reward, predicted, predicted_for_candidate },
            // A candidate that ranks no offer certainly earns nothing.
            None => Row { weight: 1.0, ..Row::default() },
        });
    }

    check_is_estimable(Log(&logged), Log(&candidate))?;
    Ok(writeln!(std::io::stdout(), "{}", render(&args, Log(&logged), Log(&candidate)))?)
}

/// Returns the first ranked proposition of each traced decision that chose it at random, oldest first.
async fn random_decisions(client: &Client, args: &RewardArgs) -> anyhow::Result<Vec<Rewarded<Traced>>> {
    let mut seen = HashSet::new();
    let mut rewards = rewards::read(client, args, |record| {
        let id = record.trace_id.clone().filter(|_| record.kind == "regular")?;
        // The log has a decision's propositions in the order of their ranks.
        let is_first = seen.insert(id.clone());
        is_first.then_some(Traced { id, probability: record.probability })
    })
    .await?;
    let traced = !seen.is_empty();
    let closed = rewards.rows.len();
    let is_open = rewards.left_out.contains_key(rewards::WINDOW_OPEN);
    let has_probability = rewards.rows.iter().any(|row| row.kept.probability.is_some());

    let mut leave_out = |reason, is_out: fn(Option<f64>) -> bool| {
        rewards.left_out.insert(reason, rewards.rows.extract_if(.., |row| is_out(row.kept.probability)).count());
    };
    leave_out("their probability is unknown, as under Thompson sampling", |probability| probability.is_none());
    leave_out("they did not explore", |probability| probability.is_some_and(|probability| probability > 1.0 - 1e-9));
    rewards.report_left_out("decisions");

    ensure!(
        traced,
        "no estimate is possible: no decision was traced. Set trainingData with PUT /api/v1/settings. {EXPLORE}"
    );
    ensure!(
        closed > 0 || !is_open,
        "no estimate is possible: no traced decision has a complete window. Wait, or shorten --window"
    );
    ensure!(
        closed > 0,
        "no estimate is possible: all traced decisions of this period are left out. Choose another period with --from \
         and --until"
    );
    ensure!(
        has_probability,
        "no estimate is possible: the decisions logged no probability, as with a thompson_bandit model or \
         optimal arbitration of several slots. Use a flow without these. \
         {EXPLORE}"
    );
    ensure!(!rewards.rows.is_empty(), "no estimate is possible: the decisions did not explore. {EXPLORE}");
    Ok(rewards.rows)
}

/// Warns of features that the traces lack, and of models that could not score.
fn warn_of_inputs(answers: &HashMap<String, CounterfactualItem>) {
    let mut missing = BTreeMap::<&str, usize>::new();
    answers
        .values()
        .flat_map(|answer| &answer.missing_features)
        .for_each(|name| *missing.entry(name).or_default() += 1);
    for (feature, count) in missing.into_iter().filter(|(_, count)| count * 2 > answers.len()) {
        eprintln!(
            "Warning: the feature {feature} was missing or unseen in {count} of {} decisions; \
             check the feature's expression and categories",
            answers.len()
        );
    }
    let degraded = answers.values().filter(|answer| answer.degraded).count();
    if degraded > 0 {
        eprintln!(
            "Warning: a model could not score in {degraded} decisions; activate the model, or if it is active, check \
             its features for missing or extreme values"
        );
    }
}

fn check_is_estimable(logged: Log<'_>, candidate: Log<'_>) -> anyhow::Result<()> {
    let overlap = candidate.overlap();
    let size = candidate.effective_size();
    if candidate.lacks_overlap() {
        bail!(
            "no estimate is possible: the candidate picks offers that the logged decisions could not show (the overlap is \
             {overlap:.2}, and must be near 1). {EXPLORE}. The candidate's rules must allow no other offers than the logged flow's"
        );
    } else if size < EFFECTIVE_SIZE_MIN {
        bail!(
            "no estimate is possible: the effective sample size is {size:.1}, and must be at least \
             {EFFECTIVE_SIZE_MIN}. Raise epsilon on the flow's score node or the setting trainingData.tracePercent, \
             or wait for more decisions"
        );
    }
    ensure!(
        logged.0.iter().any(|row| row.reward != 0.0),
        "no estimate is possible: no decision had a reward. Check that your channels report outcomes (`proffer \
         report` counts them), then choose another --outcome or a longer --window"
    );
    Ok(())
}

fn render(args: &EvaluateArgs, logged: Log<'_>, candidate: Log<'_>) -> String {
    let mut estimates = vec![
        ("logged", "As served", logged.logged()),
        ("selfNormalized", "Candidate, self-normalized IPS", candidate.self_normalized()),
    ];
    estimates.extend(
        args.reward_model.as_ref().map(|_| ("doublyRobust", "Candidate, doubly robust", candidate.doubly_robust())),
    );

    let decisions = logged.0.len();
    let size = candidate.effective_size();
    let overlap = candidate.overlap();

    if args.json {
        let mut all: Value = json!({"decisions": decisions, "effectiveSampleSize": size, "overlap": overlap});
        for (member, _, Estimate { value, interval }) in estimates {
            all[member] = json!({"value": value, "lower": interval.lower, "upper": interval.upper});
        }
        return format!("{all:#}");
    }

    let mut table = new_table(&[
        "first ranked offer",
        if args.revenue { "revenue per decision" } else { "successes per decision" },
        "95 % interval",
    ]);
    for (_, name, Estimate { value, interval }) in estimates {
        table.add_row([
            name.to_owned(),
            format!("{value:.4}"),
            format!("{:.4} to {:.4}", interval.lower, interval.upper),
        ]);
    }
    format!("{}\n{decisions} decisions, effective sample size {size:.0}, overlap {overlap:.2}", fitted(table))
}
