//! `proffer budgets`: the paced and the exhausted budgets of a running node, worst first.

use std::io::Write as _;

use proffer_api::answers::{BudgetState, Budgets};
use serde_json::{Value, json};

use crate::cli::table::{cell, fitted, new_table};
use crate::client::{Client, Target, typed};

/// Arguments of `proffer budgets`.
#[derive(Debug, clap::Args)]
pub struct BudgetsArgs {
    /// Maximum number of budgets to show.
    #[arg(long, default_value_t = 50, value_name = "NUMBER")]
    limit: u32,
    /// Print the node's answer as JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    target: Target,
}

/// Runs `proffer budgets`.
///
/// # Errors
/// When the node refuses the request or cannot be reached.
pub async fn run(args: BudgetsArgs) -> anyhow::Result<()> {
    let answer = Client::new(args.target)?.get(&format!("/budgets?limit={}", args.limit)).await?;
    let shown = if args.json { answer.to_string() } else { describe(typed(&answer)?, &answer["forecasts"]) };
    Ok(writeln!(std::io::stdout().lock(), "{shown}")?)
}

/// Describes a budget that is forecast to end early or to stay unused. The Studio warns about the same budgets.
fn warning(forecast: &Value) -> Option<String> {
    let offer = forecast["offerName"].as_str()?;
    let budget = &forecast["budget"];
    let outlook = match budget["pace"].as_str()? {
        "early" => "ends early",
        "late" => "stays partly unused",
        _ => return None,
    };
    Some(format!(
        "{offer}: {} of {} used ({}). At the current rate, the budget {outlook}.",
        budget["spent"],
        budget["limit"],
        budget["key"].as_str()?
    ))
}

fn describe(Budgets { items, total, yesterday, unreachable_nodes, .. }: Budgets<'_>, forecasts: &Value) -> String {
    let mut table = new_table(&["offer", "cap", "used", "plan", "state", "outlook"]);
    for item in &items {
        let used = format!("{} of {}", json!(item.used), json!(item.limit));
        let planned = cell(item.outlook.as_ref().map(|outlook| json!(outlook.planned)));
        let state = match item.state {
            BudgetState::EndsEarly => "ends early",
            BudgetState::Exhausted => "exhausted",
            BudgetState::StaysUnused => "stays unused",
            BudgetState::OnPlan => "on plan",
        };
        table.add_row([item.offer_name, item.key, &used, &planned, state, &item.summary]);
    }

    let is_listed = |forecast: &Value| {
        items.iter().any(|item| forecast["offerName"] == item.offer_name && forecast["budget"]["key"] == item.key)
    };
    let unlisted = forecasts.as_array().into_iter().flatten().filter(|forecast| !is_listed(forecast));
    let warnings: Vec<_> = unlisted.filter_map(warning).collect();

    let mut lines = Vec::new();
    if !items.is_empty() {
        lines.push(fitted(table).to_string());
    } else if warnings.is_empty() {
        lines.push("No active offer has a paced or an exhausted budget.".to_owned());
    }
    if total > items.len() {
        lines.push(format!("These are the worst {} of {total}. --limit shows more.", items.len()));
    }
    lines.extend(warnings);
    lines.extend(yesterday.map(|certificate| certificate.summary));
    for node in unreachable_nodes {
        lines.push(format!(
            "{node} did not answer, so yesterday's figure omits that node's decisions. Try again when it is back."
        ));
    }
    lines.join("\n")
}
