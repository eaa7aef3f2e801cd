//! `proffer replay`: repeats the decision in a trace, and reports whether the result is the same.

use std::io::{Read, Write};
use std::path::PathBuf;

use anyhow::{Context, bail};
use proffer_api::answers::traces::{Difference, Entry, Replayed};
use serde_json::{Value, json};

use crate::cli::import::segment;
use crate::client::{Client, Target, typed};

/// Arguments of `proffer replay`.
#[derive(Debug, clap::Args)]
pub struct ReplayArgs {
    /// File with a trace or with a response that contains one, `-` for standard input, or the id of a trace that the node keeps.
    trace: String,
    #[command(flatten)]
    target: Target,
}

/// Extracts a trace from a text: a bare trace, a decision with `meta.trace.record`, or the answer of `GET
/// /traces/{id}`.
fn trace_in(text: &str) -> Option<String> {
    let Ok(value) = serde_json::from_str::<Value>(text) else { return Some(text.trim().to_owned()) };
    let found = value.pointer("/meta/trace/record").or_else(|| value.get("trace")).unwrap_or(&value);
    found.as_str().map(str::to_owned)
}

/// Runs `proffer replay`.
///
/// # Errors
/// When there is no such trace, the node refuses or cannot be reached, or the replay gives another result.
pub async fn run(args: ReplayArgs) -> anyhow::Result<()> {
    let client = Client::new(args.target.clone())?;
    let path = PathBuf::from(&args.trace);
    let trace = if args.trace == "-" {
        let mut text = String::new();
        std::io::stdin().read_to_string(&mut text)?;
        trace_in(&text)
    } else if path.exists() {
        trace_in(&std::fs::read_to_string(&path).with_context(|| args.trace.clone())?)
    } else {
        let kept = client.get(&format!("/traces/{}", segment(&args.trace))).await;
        let kept =
            kept.with_context(|| format!("{:?} is not a file, and looking it up as a trace id failed", args.trace))?;
        Some(typed::<Entry<'_>>(&kept)?.trace)
    };
    let Some(trace) = trace else {
        bail!(
            "{} contains no trace; use the response to a decision request with \"trace\": true, or a traceId from the \
             decision log",
            args.trace
        )
    };
    let answer = client.post("/replay", &json!({"trace": trace})).await?;
    print_result(&typed(&answer)?, &mut std::io::stdout().lock())
}

/// Prints the result of a replay. Fails if it differs from the recorded decision.
fn print_result(replay: &Replayed<'_>, out: &mut impl Write) -> anyhow::Result<()> {
    writeln!(out, "customer  {}", replay.customer_id)?;
    writeln!(out, "decided   {} under revision {}", replay.decided_at, replay.revision)?;
    writeln!(out, "recorded  {}", replay.recorded)?;
    writeln!(out, "replayed  {}", replay.replayed)?;
    if replay.same {
        return Ok(writeln!(out, "the replay is identical to the recorded decision")?);
    }
    let Difference { path, recorded, replayed } = replay
        .difference
        .as_ref()
        .context("the replay differs from the recorded decision, but the node did not say where; report this bug")?;
    bail!(
        "the replay differs at {path}: recorded {recorded}, replayed {replayed}; \
         report this bug, unless Proffer was upgraded since the decision"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_decision_that_comes_to_something_else_is_an_error_that_says_where_first() {
        let mut answer = json!({"same": false, "customerId": "ann", "recorded": "0a", "replayed": "0b",
            "decidedAt": "", "seed": "", "revision": 1, "offers": [],
            "difference": {"path": "Decision/funnel", "recorded": "a: 1", "replayed": "a: 2"}});
        let mut out = Vec::new();
        let error = print_result(&typed(&answer).unwrap(), &mut out).expect_err("it differs").to_string();
        assert_eq!(
            error,
            "the replay differs at Decision/funnel: recorded a: 1, replayed a: 2; \
             report this bug, unless Proffer was upgraded since the decision"
        );
        answer["same"] = json!(true);
        print_result(&typed(&answer).unwrap(), &mut out).expect("it is the same");
        assert!(String::from_utf8_lossy(&out).ends_with("the replay is identical to the recorded decision\n"));
    }

    #[test]
    fn a_trace_is_found_in_an_answer_in_a_listing_and_alone() {
        for text in ["abc\n", r#""abc""#, r#"{"trace": "abc"}"#, r#"{"meta": {"trace": {"record": "abc"}}}"#] {
            assert_eq!(trace_in(text).as_deref(), Some("abc"), "{text}");
        }
        assert_eq!(trace_in(r#"{"meta": {"trace": {"record": null}}}"#), None);
    }
}
