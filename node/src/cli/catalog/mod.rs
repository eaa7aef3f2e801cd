//! `proffer catalog …`: exports and applies the authored catalog as one file, for version control.

mod diff;
mod export;

use std::collections::BTreeMap;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use clap::Subcommand;
use hyper::Method;
use proffer_api::answers::{BadLine, Change, ImportedCatalog, SETTINGS};
use proffer_engine::catalog::EntityKind;
use serde::de::IgnoredAny;

use crate::cli::import::{is_live, print_change_set};
use crate::client::{Client, Problem, Target, describe, typed};

/// Arguments of `proffer catalog`.
#[derive(Debug, clap::Args)]
pub struct CatalogArgs {
    #[command(subcommand)]
    command: CatalogCommand,
    #[command(flatten)]
    target: Target,
}

#[derive(Debug, Subcommand)]
enum CatalogCommand {
    /// Print the whole catalog, with the settings.
    Export,
    /// Show what `apply` would change, without writing anything.
    Diff {
        /// File with the output of `export`, or a part of it.
        file: PathBuf,
        /// Also list the flows that `apply --publish` would publish.
        #[arg(long)]
        publish: bool,
        /// Also list the entities that are missing from the file.
        #[arg(long)]
        prune: bool,
        /// Let `--prune` delete schemas, metrics and models together with their data. A revert cannot restore it.
        #[arg(long, requires = "prune")]
        discard_data: bool,
        /// Accept that changed caps and metrics do not count all earlier events.
        #[arg(long)]
        restart: bool,
    },
    /// Publish a file as one change set, or save a draft if approval is required.
    Apply {
        /// File with the output of `export`, or a part of it.
        file: PathBuf,
        /// Publish each flow's `publishedConfig`, or else its `draftConfig`, unless that config is published already.
        #[arg(long)]
        publish: bool,
        /// Delete the entities that are missing from the file. Nothing is written if customers have a history with one of them.
        #[arg(long)]
        prune: bool,
        /// Let `--prune` delete schemas, metrics and models together with their data. A revert cannot restore it.
        #[arg(long, requires = "prune")]
        discard_data: bool,
        /// Accept that changed caps and metrics do not count all earlier events.
        #[arg(long)]
        restart: bool,
    },
}

/// Runs `proffer catalog`.
///
/// # Errors
/// When the file is not a catalog, or the node refuses its content.
pub async fn run(args: CatalogArgs) -> anyhow::Result<()> {
    let client = Client::new(args.target)?;
    match args.command {
        CatalogCommand::Export => {
            let catalog = export::read(&client).await?;
            writeln!(std::io::stdout().lock(), "{catalog}")?;
        }
        CatalogCommand::Diff { file, publish, prune, discard_data, restart } => {
            let query =
                format!("dryRun=true&publish={publish}&prune={prune}&discardData={discard_data}&restart={restart}");
            let dry_run = import(&client, &file, read(&file)?, &query).await?;
            diff::print(&client, &dry_run).await?;
            warn(&dry_run);
        }
        CatalogCommand::Apply { file, publish, prune, discard_data, restart } => {
            let body = read(&file)?;
            let query = format!("publish={publish}&prune={prune}&discardData={discard_data}&restart={restart}");
            let dry_run = import(&client, &file, body.clone(), &format!("dryRun=true&{query}")).await?;
            diff::print(&client, &dry_run).await?;

            let applied = import(&client, &file, body, &format!("wait=all&{query}")).await?;
            warn(&applied);

            let Some(set) = &applied.change_set else { return Ok(()) };
            let verb = if is_live(set) { "is" } else { "will be" };
            let flows = dry_run.kinds.iter().filter(|imported| !publish && imported.kind == EntityKind::Flow.as_str());
            let is_draft = |Change { after, .. }: &&Change| {
                !after.is_null() && (after["status"] != "active" || after.get("draftConfig").is_some())
            };
            for Change { id, .. } in flows.flat_map(|flows| &flows.changes).filter(is_draft) {
                eprintln!(
                    "warning: the flow {id} {verb} saved as a draft and is NOT LIVE; add --publish to publish it"
                );
            }
            print_change_set(&client, set);
        }
    }
    Ok(())
}

/// Returns a catalog file as the body of an import. The node checks its entities.
fn read(file: &Path) -> anyhow::Result<Vec<u8>> {
    let mut text = std::fs::read(file).with_context(|| format!("cannot read {}", file.display()))?;
    let kinds: BTreeMap<String, IgnoredAny> = serde_json::from_slice(&text).with_context(|| {
        format!(
            "{} is not a catalog file; it must be a JSON object with a list for each kind, as `proffer catalog \
             export` prints it",
            file.display()
        )
    })?;
    for kind in kinds.keys() {
        ensure!(
            kind == SETTINGS || EntityKind::parse(kind).is_some(),
            "{}: {kind:?} is not a kind of catalog object; use the names that `proffer catalog export` prints, \
             such as offers, or use `proffer import` for profiles and rows",
            file.display()
        );
    }

    // Indentation would count against the size limit of an import. No JSON string spans lines.
    let mut is_indent = false;
    text.retain(|byte| {
        let is_dropped = is_indent && matches!(byte, b' ' | b'\t');
        is_indent = is_dropped || *byte == b'\n';
        !is_dropped
    });
    Ok(text)
}

/// Sends the body that was read from `file` to the node, with these query parameters.
async fn import(client: &Client, file: &Path, body: Vec<u8>, query: &str) -> anyhow::Result<ImportedCatalog> {
    let path = format!("/api/v1/import?replace=true&{query}");
    let answer = client.send(Method::POST, &path, "application/json", body, &[]).await;
    typed(&answer.map_err(|error| with_line_faults(file, error))?)
}

/// Prints the warnings of an import.
fn warn(answer: &ImportedCatalog) {
    for warning in answer.kinds.iter().flat_map(|imported| &imported.warnings) {
        eprintln!("warning: {warning}");
    }
}

/// Adds the details of a refused file to the error, each with its kind and line.
fn with_line_faults(file: &Path, error: anyhow::Error) -> anyhow::Error {
    let Some(problem) = error.downcast_ref::<Problem>() else { return error };
    if problem.is_in_doubt() {
        return error.context(format!("the content of {} may be applied; run `proffer catalog diff`", file.display()));
    }

    let mut faults = String::new();
    for BadLine { kind, line, errors } in problem.bad_lines() {
        let place = format!("{}: {}/{line}", file.display(), kind.unwrap_or_default());
        faults.extend(errors.into_iter().map(|fault| format!("\n{place}: {}", describe(fault))));
    }
    faults.extend(problem.faults().iter().map(|fault| format!("\n{}: {fault}", file.display())));

    if faults.is_empty() {
        let outcome = if problem.status.is_client_error() { ", so nothing was written" } else { "" };
        return error.context(format!("the request with the content of {} failed{outcome}", file.display()));
    }
    anyhow::anyhow!("nothing was written:{faults}")
}
