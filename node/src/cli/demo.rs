//! `proffer demo`: starts a node with sample data, prints one decision, and keeps serving.

use std::io::Write;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, ensure};
use clap::ValueEnum;
use indicatif::{ProgressBar, ProgressStyle};
use proffer_api::answers::RecommendAnswer;
use proffer_cluster::types::task;
use serde_json::Value;

use crate::cli::{serve, table};
use crate::client::{Client, Target, typed};
use crate::compose::{Composition, Node};
use crate::demo::history::{self, LateClock};
use crate::demo::{coffee, open_bandit, propositions, shop, visitors};
use crate::first_key::DEV_KEY;
use crate::limits::DEMO_DAYS;

/// Arguments of `proffer demo`.
#[derive(Debug, clap::Args)]
pub struct DemoArgs {
    /// Address of the HTTP interface; port 0 picks a free one.
    #[arg(long, default_value = "127.0.0.1:7070", value_parser = super::parse_address)]
    listen: SocketAddr,
    /// Data set to load.
    #[arg(long, value_enum, default_value = "rewards")]
    data: Data,
    /// File with members to load instead of generated ones (rewards): one JSON object per line with age, gender, income, became_member_on, id.
    #[arg(long, value_name = "FILE")]
    members: Option<PathBuf>,
    /// Also print sample decisions in full, with each score's factors and the reason for each removed offer.
    #[arg(long)]
    explain: bool,
}

/// Sample data sets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Data {
    /// A coffee house's rewards program and shop: 13 offers, 1,000 members.
    Rewards,
    /// Open Bandit: 34 real items, ten thousand logged visits replayed.
    OpenBandit,
}

/// Number of rows in the Open Bandit log. The demo replays all rows.
const ROWS: usize = 10_000;

/// Runs `proffer demo`.
///
/// # Errors
/// When the node cannot start or refuses the sample data.
pub async fn run(args: DemoArgs) -> anyhow::Result<()> {
    let members = args.members.as_deref().map(read_members).transpose()?;
    let has_shop = args.data == Data::Rewards;
    let clock = Arc::new(LateClock::default());
    let mut composition = Composition::alone(args.listen);
    if has_shop {
        composition = Composition { has_shop, clock: clock.clone(), ..composition };
    }

    let node = Node::start(composition).await?;
    serve::announce(&node, true)?;
    let url = node.url.clone();
    let client = Client::new(Target::dev(url.clone()))?;

    writeln!(std::io::stdout(), "Loading sample data...")?;
    let visitors = match args.data {
        Data::Rewards => {
            // The history's visits run concurrently, so the models differ after it. Before it, every run prints the same.
            show_rewards(&client, &members.unwrap_or_else(coffee::members), args.explain).await?;
            let visits = add_history(&client, &clock).await?;
            shop::load(&client).await?;
            Some(task::spawn(history::keep_visiting(client, visits)))
        }
        Data::OpenBandit => {
            show_open_bandit(&client, args.explain).await?;
            None
        }
    };

    let stopped = serve::stop_signal();
    writeln!(std::io::stdout(), "The demo is ready. Press Ctrl-C to stop it.\n")?;
    if has_shop {
        writeln!(std::io::stdout(), "See the offers in a sample shop:\n{url}{}", proffer_console::SHOP_PATH)?;
    }
    invite(&url)?;

    stopped.await?;
    visitors.inspect(|visitors| visitors.abort());
    node.stop().await
}

/// Prints the URL of the Studio's demo page on a line of its own.
pub(super) fn invite(url: &str) -> std::io::Result<()> {
    writeln!(std::io::stdout(), "Open the Studio:\n{url}{}#/demo", proffer_console::PATH)
}

/// Reads the members of the rewards program from a file. Errors name the file and the line.
fn read_members(file: &Path) -> anyhow::Result<Vec<Value>> {
    let lines =
        std::fs::read_to_string(file).with_context(|| format!("cannot read the --members file {}", file.display()))?;
    let numbered = lines.lines().zip(1..).filter(|(line, _)| !line.trim().is_empty());
    let members = numbered
        .map(|(line, number)| coffee::recorded_member(line).with_context(|| format!("{}:{number}", file.display())));
    let members = members.collect::<anyhow::Result<Vec<_>>>()?;
    ensure!(!members.is_empty(), "the --members file {} has no members; add one JSON object per line", file.display());
    Ok(members)
}

/// Makes a decision, and prints its request and its offers. With `explain`, prints the whole explanation.
async fn show_decision(client: &Client, request: &Value, explain: bool) -> anyhow::Result<()> {
    let body = client.post("/recommend?explain=true", request).await?;
    let answer: RecommendAnswer<'_> = typed(&body)?;

    let url = &client.target().url;
    let mut out = std::io::stdout().lock();
    writeln!(out, "\nAsk for a customer's best offers:")?;
    writeln!(out, "  curl {url}/api/v1/recommend \\")?;
    writeln!(out, "    -H 'X-API-Key: {DEV_KEY}' -H 'Content-Type: application/json' \\")?;
    writeln!(out, "    -d '{request}'\n")?;
    if explain {
        write!(out, "{}", table::decision(&answer))?;
        return Ok(());
    }

    let funnel = answer.meta.funnel;
    writeln!(
        out,
        "{} candidates → {} qualified → {} proposed",
        funnel.total_candidates, funnel.after_qualification, answer.count
    )?;
    for entry in propositions(&answer) {
        writeln!(out, "  {}. {}", entry.rank, entry.offer_name)?;
    }

    let mut removed = answer.explanation.iter().flat_map(|explanation| &explanation.removed);
    if let Some(entry) = removed.find(|entry| entry.stage == "qualification") {
        writeln!(out, "  Ruled out: {} ({})", entry.offer_name, entry.detail)?;
    }
    Ok(())
}

/// Announces a slow step, and returns its progress bar. Only a terminal shows the bar.
fn start_step(title: &str, length: u64) -> anyhow::Result<ProgressBar> {
    writeln!(std::io::stdout(), "\n{title}...")?;
    Ok(ProgressBar::new(length).with_style(ProgressStyle::with_template("{bar:40} {percent}%")?))
}

/// Loads the rewards program, and prints one decision. With `explain`, prints one for each of three channels.
async fn show_rewards(client: &Client, members: &[Value], explain: bool) -> anyhow::Result<()> {
    coffee::load(client, members).await?;

    let count = if explain { 3 } else { 1 };
    for (member, channel) in members.iter().zip(["email", "web", "mobile"]).take(count) {
        let customer = member["customerId"].as_str().context("a sample customer has no id; report this bug")?;
        show_decision(client, &coffee::request(customer, channel), explain).await?;
    }
    Ok(())
}

/// Gives the rewards program its past visits and a change to approve. Returns the number of visits.
async fn add_history(client: &Client, clock: &LateClock) -> anyhow::Result<usize> {
    let progress =
        start_step("Simulating two weeks of visits. Proffer learns from them, so scores change", DEMO_DAYS as u64 + 1)?;
    visitors::prepare(client).await?;
    let visits = history::replay(client, clock, || progress.inc(1)).await?;
    history::ask_for_approval(client).await?;
    progress.finish_and_clear();
    Ok(visits)
}

/// Loads the Open Bandit data, prints one decision, and replays the log.
async fn show_open_bandit(client: &Client, explain: bool) -> anyhow::Result<()> {
    open_bandit::load(client).await?;
    let customer = open_bandit::first_customer()?;
    show_decision(client, &open_bandit::request(&customer), explain).await?;

    let progress = start_step(&format!("Replaying {ROWS} logged visits"), ROWS as u64)?;
    let replayed = open_bandit::replay(client, ROWS, |rows| progress.set_position(rows as u64)).await?;
    progress.finish_and_clear();

    writeln!(
        std::io::stdout(),
        "Of {} proposed offers, {} matched the log, with {} clicks.\n\
         These numbers give no click rate, because another system chose the logged items.",
        replayed.propositions,
        replayed.matches,
        replayed.clicks
    )?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bad_member_is_reported_with_file_and_line() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let good = r#"{"gender": "F", "age": 55, "id": "m1", "became_member_on": "20170715", "income": 112000}"#;
        for (bad, expected) in [
            ("{", "EOF"),
            ("[]", "became_member_on"),
            (&good.replace("20170715", "July"), "became_member_on"),
            (&good.replace("\"m1\"", "7"), "id"),
            (&good.replace("\"m1\"", "\"\""), "id"),
        ] {
            std::fs::write(file.path(), format!("{good}\n\n{bad}\n")).unwrap();
            let message = format!("{:#}", read_members(file.path()).unwrap_err());
            assert!(
                message.starts_with(&format!("{}:3: ", file.path().display())) && message.contains(expected),
                "{message}"
            );
        }
        std::fs::write(file.path(), format!("{good}\n")).unwrap();
        assert_eq!(read_members(file.path()).unwrap().len(), 1);
        std::fs::write(file.path(), "\n").unwrap();
        assert!(read_members(file.path()).unwrap_err().to_string().contains("has no members"));
    }
}
