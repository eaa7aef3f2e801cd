//! Delivers records one after another, and saves the cursor after each page. A restart repeats at most one page.

use std::fs;
use std::io::{BufWriter, ErrorKind, Write};
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use proffer_api::limits::PAGE_MAX;

use super::webhook::Webhook;
use super::{LogArgs, Record, Sink};
use crate::cli::backup::{PartialFile, create_private};

/// An export to a webhook, or else to standard output.
pub(super) struct Stream {
    webhook: Option<Webhook>,
    cursor_file: Option<PathBuf>,
    /// The selected types. The cursor file has them on its second line, because its cursor has passed all other records.
    types: String,
}

impl Stream {
    /// Returns the sink, and the cursor that an earlier run has saved.
    pub(super) fn open(webhook: Option<Webhook>, args: &LogArgs) -> anyhow::Result<(Self, Option<String>)> {
        let mut cursor = None;
        let types = args.types.join(",");
        if let Some(file) = &args.cursor_file {
            let text = match fs::read_to_string(file) {
                Err(error) if error.kind() == ErrorKind::NotFound => String::new(),
                read => read.with_context(|| format!("cannot read {}", file.display()))?,
            };
            let mut lines = text.split_whitespace();
            cursor = lines.next().map(str::to_owned);
            let saved = lines.next().unwrap_or(&types);
            ensure!(
                saved == types,
                "{} belongs to an export with --types {saved}; use the same types, or another --cursor-file",
                file.display()
            );
            // Fail before the first delivery if the cursor cannot be saved.
            create_private(&PartialFile::of(file).0)?;
        }
        Ok((Stream { webhook, cursor_file: args.cursor_file.clone(), types }, cursor))
    }
}

impl Sink for Stream {
    const PAGE_RECORDS: u64 = PAGE_MAX as u64;

    async fn write(&mut self, records: &[Record<'_>], cursor: &str) -> anyhow::Result<()> {
        if let Some(webhook) = &self.webhook {
            for record in records {
                webhook.deliver(record).await?;
            }
        } else {
            let mut out = BufWriter::with_capacity(1 << 16, std::io::stdout().lock());
            records.iter().try_for_each(|record| writeln!(out, "{}", record.json))?;
            out.flush()?;
        }
        self.cursor_file.as_deref().map_or(Ok(()), |file| save(file, &format!("{cursor}\n{}\n", self.types)))
    }

    async fn flush(&mut self, _is_due: bool) -> anyhow::Result<()> {
        Ok(())
    }
}

fn save(file: &Path, text: &str) -> anyhow::Result<()> {
    let part = PartialFile::of(file);
    let mut written = create_private(&part.0)?;
    written.write_all(text.as_bytes())?;
    written.sync_data()?;
    fs::rename(&part.0, file).with_context(|| format!("cannot write {}", file.display()))
}
