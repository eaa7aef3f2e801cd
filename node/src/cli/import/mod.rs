//! `proffer import FILE…`: entities, profiles, opt-outs, history and rows from CSV, NDJSON or JSON. `docs/guide/import.md` is the guide.
//!
//! A table is read three times, so memory stays bounded: to choose the types of its columns, to let the node check every line,
//! and to write. All files are checked before the first is written. A line that names an existing thing updates it, so a rerun is harmless.

mod advice;
mod by_customer;
pub(super) mod call;
mod cell;
mod columns;
mod declared;
mod defined;
mod faults;
mod guard;
mod kind;
mod list;
mod options;
mod plan;
mod rejected;
mod render;
mod source;
mod subscribers;
mod survey;
#[cfg(test)]
mod tests;
mod upload;

use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use proffer_api::answers::ChangeSetLink;
use proffer_engine::collections::SortDyn;

use self::advice::{Unclear, command_with};
use self::declared::Earlier;
use self::kind::Kind;
use self::options::Options;
use self::source::Source;
use self::source::input::{FilePart, Input};
use self::upload::Upload;
use crate::client::{Client, Target};

/// Arguments of `proffer import`.
#[derive(Debug, clap::Args)]
pub struct ImportArgs {
    /// Files: .csv, .tsv, .txt, .ndjson, .jsonl or .json, each also as .gz. All are checked before any is written. An empty
    /// cell changes nothing, the cell `null` removes a value, and `|` separates the items of a list.
    #[arg(required = true)]
    files: Vec<PathBuf>,
    /// Check the files and print the type of each column. Write nothing.
    #[arg(long)]
    dry_run: bool,
    /// Write the good lines and keep the others in FILE. By default one bad line stops the whole import.
    /// A bad rule, contact policy, guardrail or flow, or any bad line of a history with orders, stops the import even with this option.
    #[arg(long, value_name = "FILE")]
    rejected: Option<PathBuf>,
    /// Skip the exported opt-outs of erased customers, whose ids are hashed. By default they stop the import, because a
    /// new cluster would contact these customers again.
    #[arg(long)]
    skip_erased: bool,
    /// TOML file with the options that describe the files, from --kind to --encoding. The command line overrides it.
    #[arg(long, value_name = "FILE")]
    mapping: Option<PathBuf>,
    #[command(flatten)]
    options: Options,
    #[command(flatten)]
    target: Target,
}

/// Runs `proffer import`.
///
/// # Errors
/// When a file cannot be read, the node refuses a line, or cannot be reached. The error says if a part of the file was written.
pub async fn run(args: ImportArgs) -> anyhow::Result<()> {
    let client = Client::new(args.target.clone())?;
    let options = match &args.mapping {
        Some(path) => args
            .options
            .clone()
            .over(Options::read(path).with_context(|| format!("cannot use the --mapping file {}", path.display()))?),
        None => args.options.clone(),
    };

    if let [first, _, ..] = args.files.as_slice()
        && !first.exists()
        && let Ok(kind) = Kind::parse(&first.to_string_lossy())
    {
        bail!("there is no file named {kind}; to name the kind of the other files, write --kind {kind}");
    }

    let open =
        |file: &PathBuf| Source::new(file, &options).with_context(|| format!("cannot import {}", file.display()));
    let sources = args.files.iter().map(open).collect::<anyhow::Result<Vec<_>>>()?;
    options.check_columns(sources.iter().filter_map(Source::header).flat_map(|header| &header.names))?;
    if let Some(path) = &args.rejected {
        rejected::check_path(path, &sources)?;
    }

    let parts = read(&client, &sources, &options, args.dry_run).await?;
    let rejected = args.rejected.as_ref().filter(|_| !args.dry_run);
    let mut upload = Upload::new(&client, &parts, options.replace, rejected.is_some());
    upload.skips_erased = args.skip_erased;
    upload.validate().await.context("nothing was written")?;

    let has_entities = parts.iter().any(|part| matches!(part.kind, Kind::Entity(_)));
    let restricts = |kind: &Kind| kind.restricts() || has_entities && *kind == Kind::OptOuts;
    let restricting =
        parts.iter().enumerate().find(|(index, part)| restricts(&part.kind) && upload.faults.has_any(*index));
    if let Some((_, FilePart { kind, .. })) = restricting {
        bail!(
            "{}; nothing was written: correct the {kind}, because offers must not go live without them",
            upload.faults
        );
    }

    // A bad line may be a refund.
    ensure!(
        upload.faults.lines() == 0 || !upload.has_orders(),
        "{}; nothing was written: correct every line of a history with orders, because a rejected refund would leave its order too high",
        upload.faults
    );

    if let Some(path) = rejected {
        keep_rejected(&client, path, (&sources[0], &parts), &upload).await?;
    } else {
        let hint = if sources.len() == 1 {
            " (correct the lines above, or add --rejected FILE to import only the valid lines)"
        } else {
            " (correct the lines above)"
        };
        ensure!(upload.faults.lines() == 0, "{}; nothing was written{hint}", upload.faults);
    }
    upload.print_valid();

    let known = upload.faults.lines();
    if args.dry_run {
        defined::remove_warnings(&parts, &mut upload.warnings)?;
    } else {
        sources.iter().try_for_each(Source::check_unchanged)?;
    }

    let written = if args.dry_run { Ok(()) } else { upload.write().await };
    upload.print_warnings();
    written
        .context("the import stopped, and some lines may have been written (it is safe to run the command again)")?;

    if upload.faults.lines() > known && (rejected.is_some() || !upload.has_waiting_lines) {
        let path = rejected.with_context(|| {
            format!("{}; all other lines were written, so follow the advice above for those lines", upload.faults)
        })?;
        keep_rejected(&client, path, (&sources[0], &parts), &upload).await?;
    }

    ensure!(
        !upload.has_waiting_lines,
        "some customer data was NOT written, because the change set is a draft; \
         run this command again as soon as the set is published"
    );
    Ok(())
}

/// Returns true if the change set of an import is published, and false if it waits for approval.
pub(super) fn is_live(set: &ChangeSetLink) -> bool {
    set.status == "published"
}

/// Prints the address of an import's change set, and the way to revert or to publish it.
pub(super) fn print_change_set(client: &Client, set: &ChangeSetLink) {
    let id = &set.id;
    let address = format!("{}{}", client.target().url.trim_end_matches('/'), set.url);
    if is_live(set) {
        eprintln!("Published the change set {id}.");
        if set.revertible {
            eprintln!("To revert it, call POST /api/v1/change-sets/{id}/revert, or open {address}");
        } else {
            eprintln!("It CANNOT be reverted. To see its changes, open {address}");
        }
    } else {
        eprintln!(
            "Saved the change set {id} as a draft. Nothing in it is live yet, because this tenant requires approval."
        );
        eprintln!("To review, approve and publish it, open {address}");
    }
}

/// Returns the parts of all files, with those of the catalog first. Reports all ambiguous tables in one error.
async fn read<'a>(
    client: &'a Client,
    sources: &'a [Source],
    options: &'a Options,
    prints_columns: bool,
) -> anyhow::Result<Vec<FilePart<'a>>> {
    let has_profiles = sources
        .iter()
        .any(|source| source.header().is_some() && source.kind(options).is_ok_and(|kind| kind == Kind::Profiles));
    let mut input =
        Input { client, options, prints_columns, has_profiles, parts: Vec::new(), earlier: Earlier::default() };

    let mut refusal = String::new();
    let mut all = Unclear::default();
    for source in sources {
        // An invalid schema would give this file wrong types, and so errors that are not its own.
        if matches!(source.kind(options), Ok(Kind::Profiles | Kind::Rows(_))) {
            let mut upload = Upload::new(client, &input.parts, options.replace, false);
            upload.validate_schemas().await.context("nothing was written")?;
            ensure!(upload.faults.lines() == 0, "{}; nothing was written (correct the lines above)", upload.faults);
        }

        if let Err(error) = input.add(source).await {
            let unclear: Unclear = error.downcast().with_context(|| format!("cannot import {source}"))?;
            let assumption = source.header().map(|header| header.assumption()).unwrap_or_default();
            refusal.push_str(&format!("\n{source} ({assumption}):{unclear}"));
            all.0.extend(unclear.0);
        }
    }

    if !refusal.is_empty() {
        let advice =
            all.answers().map(|flags| format!("\nIf each first choice is right, run:\n  {}", command_with(&flags)));
        bail!("nothing was written{refusal}{}", advice.unwrap_or_default());
    }

    for part in &mut input.parts {
        part.is_catalog = declared::is_catalog(client, &part.kind, &input.earlier).await?;
    }
    input.parts.sort_dyn_by_key(|part| (!part.is_catalog, part.kind.place()));
    Ok(input.parts)
}

async fn keep_rejected(
    client: &Client,
    path: &Path,
    (source, parts): (&Source, &[FilePart<'_>]),
    upload: &Upload<'_>,
) -> anyhow::Result<()> {
    rejected::write(client, path, (source, parts), &upload.faults)
        .await
        .with_context(|| format!("cannot write {}", path.display()))?;

    let lines = upload.faults.lines();
    if lines > 0 {
        let path = path.display();
        eprintln!("{source}: {lines} lines rejected and kept in {path}; correct them there, and import that file");
    }
    Ok(())
}

/// Percent-encodes `text` as one segment of a URL path.
pub(crate) fn segment(text: &str) -> String {
    let unreserved = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~".contains(&byte);
    text.bytes()
        .map(|byte| if unreserved(byte) { char::from(byte).to_string() } else { format!("%{byte:02X}") })
        .collect()
}

/// Formats names as a comma-separated list in quotes, for a message.
fn quoted(names: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    names.into_iter().map(|name| format!("{:?}", name.as_ref())).collect::<Vec<_>>().join(", ")
}

/// Formats the first five names in quotes, followed by the number of remaining names.
fn quoted_few(names: &[impl AsRef<str>]) -> String {
    const LISTED_MAX: usize = 5;
    match names.split_at_checked(LISTED_MAX) {
        Some((first, others)) if !others.is_empty() => format!("{} and {} more", quoted(first), others.len()),
        _ => quoted(names),
    }
}
