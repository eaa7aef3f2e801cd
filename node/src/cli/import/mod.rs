//! `proffer import FILE…`: entities, profiles, opt-outs and rows from CSV, NDJSON or JSON. `docs/guide/import.md` is the guide.
//!
//! A table is read three times, so memory stays bounded: to choose the types of its columns, to let the node check every line,
//! and to write. A line that names an existing thing updates it, so a rerun is harmless.

mod call;
mod cell;
mod columns;
mod date;
mod declared;
mod faults;
mod input;
mod kind;
mod number;
mod options;
mod records;
mod rejected;
mod render;
mod source;
mod survey;
#[cfg(test)]
mod tests;
mod upload;

use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};

use self::input::Input;
use self::options::Options;
use self::source::Source;
use self::upload::Upload;
use crate::client::{Client, Target};

/// Arguments of `proffer import`.
#[derive(Debug, clap::Args)]
pub struct ImportArgs {
    /// Files, imported in this order: .csv, .tsv, .txt, .ndjson, .jsonl or .json, each also as .gz. An empty cell changes
    /// nothing, the cell `null` removes a value, and `|` separates the items of a list.
    #[arg(required = true)]
    files: Vec<PathBuf>,
    /// Check the files and print the type of each column. Write nothing.
    #[arg(long)]
    dry_run: bool,
    /// Write the good lines and keep the others in FILE. By default one bad line stops the whole file.
    #[arg(long, value_name = "FILE")]
    rejected: Option<PathBuf>,
    #[command(flatten)]
    options: Options,
    #[command(flatten)]
    target: Target,
}

/// Runs the command.
///
/// # Errors
/// When a file cannot be read, the node refuses a line, or cannot be reached. The error says if a part of the file was written.
pub async fn run(args: ImportArgs) -> anyhow::Result<()> {
    let client = Client::new(args.target.clone())?;
    let open =
        |file: &PathBuf| Source::new(file, &args.options).with_context(|| format!("cannot read {}", file.display()));
    let sources = args.files.iter().map(open).collect::<anyhow::Result<Vec<_>>>()?;
    args.options.check_columns(sources.iter().filter_map(Source::header).flat_map(|header| &header.names))?;
    if let Some(path) = &args.rejected {
        rejected::check_path(path, &sources)?;
    }
    for source in &sources {
        import(&client, source, &args).await.with_context(|| format!("cannot import {source}"))?;
    }
    Ok(())
}

async fn import(client: &Client, source: &Source, args: &ImportArgs) -> anyhow::Result<()> {
    let input = Input::read(client, source, &args.options, args.dry_run).await?;
    let rejected = args.rejected.as_ref().filter(|_| !args.dry_run);
    let mut upload = Upload::new(client, &input, args.options.replace, rejected.is_some());
    upload.validate().await?;
    if let Some(path) = rejected {
        keep_rejected(path, &input, &upload)?;
    } else {
        let faults = &upload.faults;
        ensure!(faults.lines() == 0, "{faults}; nothing of it was written (--rejected FILE writes the good lines)");
    }
    upload.print_valid();
    if !args.dry_run {
        let known = upload.faults.lines();
        source.check_unchanged()?;
        upload.write().await.context("a part may have been written, and it is safe to import the file again")?;
        if upload.faults.lines() > known {
            let path = rejected.with_context(|| format!("{}; all other lines were written", upload.faults))?;
            keep_rejected(path, &input, &upload)?;
        }
    }
    upload.print_warnings();
    Ok(())
}

fn keep_rejected(path: &Path, input: &Input, upload: &Upload) -> anyhow::Result<()> {
    rejected::write(path, input, &upload.faults).with_context(|| format!("cannot write {}", path.display()))?;
    eprintln!("{}: {} lines rejected and kept in {}", input.source, upload.faults.lines(), path.display());
    Ok(())
}

/// `text` as one segment of a path.
pub(crate) fn segment(text: &str) -> String {
    let unreserved = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~".contains(&byte);
    text.bytes()
        .map(|byte| if unreserved(byte) { char::from(byte).to_string() } else { format!("%{byte:02X}") })
        .collect()
}

/// Lists names in quotes, for a message.
fn quoted(names: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    names.into_iter().map(|name| format!("{:?}", name.as_ref())).collect::<Vec<_>>().join(", ")
}
