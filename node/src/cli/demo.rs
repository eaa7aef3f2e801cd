//! `proffer demo`: starts a node with sample data, explains some decisions, and keeps serving.

use std::io::Write;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, ensure};
use clap::ValueEnum;
use indicatif::{ProgressBar, ProgressStyle};
use proffer_cluster::types::task;
use serde_json::Value;

use crate::cli::{serve, table};
use crate::client::{Client, Target, typed};
use crate::compose::{Composition, Node};
use crate::demo::history::{self, LateClock};
use crate::demo::{coffee, open_bandit, shop, visitors};
use crate::first_key::DEV_KEY;

/// Arguments of `proffer demo`.
#[derive(Debug, clap::Args)]
pub struct DemoArgs {
    /// Address of the HTTP interface; port 0 picks a free one.
    #[arg(long, default_value = "127.0.0.1:7070")]
    listen: SocketAddr,
    /// Data set to load.
    #[arg(long, value_enum, default_value = "rewards")]
    data: Data,
    /// File with members to load instead of generated ones (rewards): one JSON object per line with age, gender, income, became_member_on, id.
    #[arg(long, value_name = "FILE")]
    members: Option<PathBuf>,
}

/// Sample data sets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Data {
    /// A coffee house's rewards program: ten offers, a thousand members.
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
    let (example, visits) = match args.data {
        Data::Rewards => {
            let members = members.unwrap_or_else(coffee::members);
            coffee::load(&client, &members).await?;
            // The history's visits run concurrently, so the models differ after it. Before it, every run prints the same.
            let example = show_rewards(&client, &members).await?;
            visitors::prepare(&client).await?;
            let visits = history::replay(&client, &clock).await?;
            history::ask_for_approval(&client).await?;
            (example, visits)
        }
        Data::OpenBandit => (show_open_bandit(&client).await?, 0),
    };
    if has_shop {
        shop::load(&client).await?;
    }
    writeln!(
        std::io::stdout(),
        "Still serving. Ask it yourself (Ctrl-C ends it):\n\n  curl -s '{url}/api/v1/recommend?explain=true' -H 'X-API-Key: {DEV_KEY}' \\\n    -H 'Content-Type: application/json' \\\n    -d '{example}'\n"
    )?;
    let stopped = serve::stop_signal();
    if has_shop {
        writeln!(std::io::stdout(), "Click through a shop, and see caps work:\n{url}{}\n", proffer_console::SHOP_PATH)?;
    }
    invite(&url)?;
    let visitors = has_shop.then(|| task::spawn(visitors::run(vec![client], visits)));
    stopped.await?;
    visitors.inspect(|visitors| visitors.abort());
    node.stop().await
}

/// Prints the URL of the console's demo page on a line of its own.
pub(super) fn invite(url: &str) -> std::io::Result<()> {
    writeln!(std::io::stdout(), "Or open the console:\n{url}{}#/demo", proffer_console::PATH)
}

/// Reads the members of the rewards program from a file. Errors name the file and the line.
fn read_members(file: &Path) -> anyhow::Result<Vec<Value>> {
    let lines = std::fs::read_to_string(file).with_context(|| format!("cannot read {}", file.display()))?;
    let numbered = lines.lines().zip(1..).filter(|(line, _)| !line.trim().is_empty());
    let members = numbered
        .map(|(line, number)| coffee::recorded_member(line).with_context(|| format!("{}:{number}", file.display())));
    let members = members.collect::<anyhow::Result<Vec<_>>>()?;
    ensure!(!members.is_empty(), "{} has no members", file.display());
    Ok(members)
}

async fn show_rewards(client: &Client, members: &[Value]) -> anyhow::Result<String> {
    let mut out = std::io::stdout().lock();
    writeln!(out, "10 offers, {} members. The best offers for three of them, and why:\n", members.len())?;
    for (member, channel) in members.iter().zip(["web", "email", "mobile"]) {
        let customer = member["customerId"].as_str().context("a member has an id")?;
        let answer = client.post("/recommend?explain=true", &coffee::request(customer, channel)).await?;
        let known = member["attributes"].as_object().into_iter().flatten().filter(|(_, value)| !value.is_null());
        let known: Vec<_> =
            known.map(|(name, value)| format!("{name} {}", value.to_string().trim_matches('"'))).collect();
        writeln!(out, "{customer} on {channel}:\n{}", known.join(", "))?;
        writeln!(out, "{}", table::decision(&typed(&answer)?))?;
    }
    let customer = members.first().and_then(|member| member["customerId"].as_str()).context("there are members")?;
    let url = &client.target().url;
    writeln!(
        out,
        "For any member:\n\n  proffer decide --simulate --flow rewards --channel web \\\n    --url {url} --customer {customer}\n"
    )?;
    Ok(coffee::request(customer, "web").to_string())
}

async fn show_open_bandit(client: &Client) -> anyhow::Result<String> {
    open_bandit::load(client).await?;
    let customer = open_bandit::first_customer()?;
    let answer = client.post("/recommend?explain=true", &open_bandit::request(&customer)).await?;
    writeln!(std::io::stdout(), "{}", table::decision(&typed(&answer)?))?;
    let progress = ProgressBar::new(ROWS as u64)
        .with_style(ProgressStyle::with_template("replaying visits {bar:30} {pos}/{len} {per_sec}")?);
    let replayed = open_bandit::replay(client, ROWS, |rows| progress.set_position(rows as u64)).await?;
    progress.finish_and_clear();
    writeln!(
        std::io::stdout(),
        "{} logged visits replayed, {} propositions,\n{} of them the logged item at its position ({} clicks recorded).\n\
         No offer twice in an answer, none above its cap.\nA click rate could not be read off this log: it shows what another policy chose.\n",
        replayed.rows,
        replayed.propositions,
        replayed.matches,
        replayed.clicks
    )?;
    Ok(open_bandit::request(&customer).to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bad_member_is_told_by_file_and_line() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let good = r#"{"gender": "F", "age": 55, "id": "m1", "became_member_on": "20170715", "income": 112000}"#;
        for (bad, what) in [
            ("{", "EOF"),
            ("[]", "became_member_on"),
            (&good.replace("20170715", "July"), "became_member_on"),
            (&good.replace("\"m1\"", "7"), "id"),
            (&good.replace("\"m1\"", "\"\""), "id"),
        ] {
            std::fs::write(file.path(), format!("{good}\n\n{bad}\n")).unwrap();
            let said = format!("{:#}", read_members(file.path()).unwrap_err());
            assert!(said.starts_with(&format!("{}:3: ", file.path().display())) && said.contains(what), "{said}");
        }
        std::fs::write(file.path(), format!("{good}\n")).unwrap();
        assert_eq!(read_members(file.path()).unwrap().len(), 1);
        std::fs::write(file.path(), "\n").unwrap();
        assert!(read_members(file.path()).unwrap_err().to_string().contains("has no members"));
    }
}
