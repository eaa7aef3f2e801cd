//! `proffer decide`: asks a node for a decision and prints it as a table.

use std::io::Write;

use hyper::StatusCode;
use proffer_api::answers::{RecommendAnswer, WhyNot};
use serde_json::{Map, Value, json};

use crate::cli::import::segment;
use crate::cli::table;
use crate::client::{Client, Target, has_status, typed};

/// Arguments of `proffer decide`.
#[derive(Debug, clap::Args)]
pub struct DecideArgs {
    /// Id of the customer to decide for.
    #[arg(long)]
    customer: String,
    /// Channel name.
    #[arg(long)]
    channel: Option<String>,
    /// Placements to fill, by key or id.
    #[arg(long = "placement", conflicts_with = "activities")]
    placements: Vec<String>,
    /// Activities to fill, by key or id.
    #[arg(long = "activity")]
    activities: Vec<String>,
    /// Key of the decision flow to use.
    #[arg(long)]
    flow: Option<String>,
    /// Maximum number of propositions.
    #[arg(long)]
    limit: Option<u32>,
    /// Request attribute, `name=value`. A value that is valid JSON is parsed as JSON.
    #[arg(long = "attribute", value_parser = name_value)]
    attributes: Vec<(String, Value)>,
    /// Request context, `name=value`.
    #[arg(long = "context", value_parser = name_value)]
    context: Vec<(String, Value)>,
    /// Segments to add to the customer's stored segments for this decision.
    #[arg(long = "segment")]
    segments: Vec<String>,
    /// Decide without recording the decision or counting it against caps.
    #[arg(long)]
    simulate: bool,
    /// Simulate at another instant: `tomorrow-09:00` or `2026-12-24T09:00`, in the tenant's time zone.
    #[arg(long, value_name = "WHEN")]
    at: Option<String>,
    /// Say why the customer would or would not get this offer, by name or id. Nothing is recorded.
    #[arg(long, value_name = "OFFER", conflicts_with_all = ["limit", "attributes", "context", "segments"])]
    why: Option<String>,
    /// Print the node's answer as JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    target: Target,
}

fn name_value(text: &str) -> Result<(String, Value), String> {
    let (name, value) = text.split_once('=').ok_or("must be name=value")?;
    Ok((name.to_owned(), serde_json::from_str(value).unwrap_or_else(|_| json!(value))))
}

impl DecideArgs {
    fn is_real(&self) -> bool {
        !self.simulate && self.at.is_none() && self.why.is_none()
    }

    /// Returns the path and query of the `/why-not` request that `--why` sends.
    fn why_not(&self) -> anyhow::Result<String> {
        anyhow::ensure!(
            self.placements.len() + self.activities.len() <= 1,
            "--why accepts at most one --placement or --activity"
        );
        let given = [
            ("customerId", Some(&self.customer)),
            ("offerId", self.why.as_ref()),
            ("at", self.at.as_ref()),
            ("channel", self.channel.as_ref()),
            ("placement", self.placements.first()),
            ("activity", self.activities.first()),
            ("decisionFlowKey", self.flow.as_ref()),
        ];
        let query: Vec<String> =
            given.into_iter().filter_map(|(name, value)| Some(format!("{name}={}", segment(value?)))).collect();
        Ok(format!("/why-not?{}", query.join("&")))
    }

    /// Returns the path and body of the decision request.
    fn call(&self) -> (&'static str, Value) {
        let mut body = Map::new();
        body.insert("customerId".into(), json!(self.customer));
        body.insert("explain".into(), json!(true));

        let given = [
            ("at", self.at.as_ref().map(|at| json!(at))),
            ("channel", self.channel.as_ref().map(|name| json!(name))),
            ("decisionFlowKey", self.flow.as_ref().map(|key| json!(key))),
            ("limit", self.limit.map(|limit| json!(limit))),
            ("placements", (!self.placements.is_empty()).then(|| json!(self.placements))),
            ("activities", (!self.activities.is_empty()).then(|| json!(self.activities))),
            ("segments", (!self.segments.is_empty()).then(|| json!(self.segments))),
            ("attributes", (!self.attributes.is_empty()).then(|| self.attributes.iter().cloned().collect())),
            ("context", (!self.context.is_empty()).then(|| self.context.iter().cloned().collect())),
        ];
        body.extend(given.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))));

        let path = match (!self.is_real(), self.activities.is_empty()) {
            (true, _) => "/simulate",
            (false, true) => "/recommend",
            (false, false) => "/decisions",
        };
        (path, Value::Object(body))
    }
}

/// Runs `proffer decide`.
///
/// # Errors
/// When the node refuses or cannot be reached.
pub async fn run(args: DecideArgs) -> anyhow::Result<()> {
    let client = Client::new(args.target.clone())?;
    let (path, body) = args.call();
    let is_unknown = !args.json && lacks_profile(&client, &args.customer).await;
    let answer =
        if args.why.is_some() { client.get(&args.why_not()?).await? } else { client.post(path, &body).await? };

    let mut out = std::io::stdout().lock();
    if args.json {
        writeln!(out, "{}", serde_json::to_string_pretty(&answer)?)?;
    } else {
        let warnings = if args.why.is_some() {
            let WhyNot { at, summary, warnings, .. } = typed(&answer)?;
            writeln!(out, "On {}:", at.replacen('T', " at ", 1))?;
            for sentence in summary {
                writeln!(out, "  {sentence}")?;
            }
            warnings
        } else {
            let answer: RecommendAnswer<'_> = typed(&answer)?;
            write!(out, "{}", table::decision(&answer))?;
            answer.explanation.map(|explanation| explanation.warnings).unwrap_or_default()
        };

        for warning in warnings {
            writeln!(out, "Warning: {warning}.")?;
        }
        if is_unknown {
            writeln!(out, "{} had no profile: this is the decision for an unknown customer.", args.customer)?;
        }
        if args.is_real() {
            writeln!(out, "This was a real decision: it counts against caps. Use --simulate for a dry run.")?;
        }
    }
    Ok(())
}

/// Returns true if the node has no profile for `customer`. Returns false if the API key may not read profiles.
async fn lacks_profile(client: &Client, customer: &str) -> bool {
    let profile = client.get(&format!("/profiles/{}", segment(customer))).await;
    profile.is_err_and(|error| has_status(&error, StatusCode::NOT_FOUND))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_json_where_they_look_like_it() {
        assert_eq!(name_value("a=1"), Ok(("a".to_owned(), json!(1))));
        assert_eq!(name_value("a=b=c"), Ok(("a".to_owned(), json!("b=c"))));
        assert!(name_value("a").is_err());
    }
}
