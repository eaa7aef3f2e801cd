//! `proffer budgets`: the paced and the exhausted budgets of a running node, worst first.

use std::io::Write as _;

use serde_json::Value;

use crate::cli::table::{fitted, new_table, text};
use crate::client::{Client, Target};

/// Arguments of `proffer budgets`.
#[derive(Debug, clap::Args)]
pub struct BudgetsArgs {
    /// Most budgets to show.
    #[arg(long, default_value_t = 50, value_name = "NUMBER")]
    limit: u32,
    /// Print the node's answer as JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    target: Target,
}

/// Runs the command.
///
/// # Errors
/// When the node refuses.
pub async fn run(args: BudgetsArgs) -> anyhow::Result<()> {
    let answer = Client::new(args.target)?.get(&format!("/budgets?limit={}", args.limit)).await?;
    let shown = if args.json { answer.to_string() } else { describe(&answer) };
    Ok(writeln!(std::io::stdout().lock(), "{shown}")?)
}

fn describe(answer: &Value) -> String {
    let items = answer["items"].as_array().map_or(&[][..], Vec::as_slice);
    let mut table = new_table(&["offer", "cap", "used", "plan", "state", "outlook"]);
    for item in items {
        let used = format!("{} of {}", text(&item["used"]), text(&item["limit"]));
        let state = match item["state"].as_str() {
            Some("endsEarly") => "ends early".to_owned(),
            Some("staysUnused") => "stays unused".to_owned(),
            Some("onPlan") => "on plan".to_owned(),
            _ => text(&item["state"]),
        };
        let [offer, cap, planned, summary] = ["offerName", "key", "planned", "summary"].map(|name| text(&item[name]));
        table.add_row([offer, cap, used, planned, state, summary]);
    }
    let mut lines = vec![match items.len() {
        0 => "No active offer has a paced or an exhausted budget.".to_owned(),
        _ => fitted(table).to_string(),
    }];
    if let Some(total) = answer["total"].as_u64().filter(|total| *total > items.len() as u64) {
        lines.push(format!("These are the worst {} of {total}. --limit shows more.", items.len()));
    }
    lines.extend(answer["yesterday"]["summary"].as_str().map(str::to_owned));
    let unreachable = answer["unreachableNodes"].as_array().into_iter().flatten();
    lines.extend(
        unreachable.map(|node| format!("{} did not answer: yesterday's figure leaves its decisions out.", text(node))),
    );
    lines.join("\n")
}
