//! `proffer export log`: a resumable job that copies the decision log to a sink (docs/adr/0064).
//!
//! `stream` delivers to standard output or a `webhook` at least once. `files` writes each record once into a `store`, which is a
//! directory or `s3`.

mod files;
#[cfg(feature = "warehouse")]
mod parquet;
#[cfg(feature = "warehouse")]
mod s3;
mod store;
mod stream;
mod webhook;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use clap::builder::PossibleValuesParser;
use indicatif::{ProgressBar, ProgressStyle};
use proffer_api::answers::decision_log::{Page, TYPES};
use tokio::time::{Instant, sleep};

use self::files::{Files, Format};
use self::store::{Directory, Store};
use self::stream::Stream;
use self::webhook::Webhook;
use crate::client::{Client, Problem, UNEXPECTED_ANSWER, query_escaped};

/// The pause between two requests of a job that follows the log and is up to date.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The first and the longest pause between two attempts. Each pause is twice as long as the one before.
const RETRY_PAUSES: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(15));
/// The time for which a job without `--follow` waits for a node that has stopped answering.
pub(in crate::cli) const NODE_PATIENCE: Duration = Duration::from_secs(120);

/// Arguments of `proffer export log`.
#[derive(Debug, clap::Args)]
pub struct LogArgs {
    /// Where to write: `-` for standard output, a directory, s3://BUCKET/PREFIX, or the http(s) URL of a webhook.
    #[arg(long, value_name = "TARGET", default_value = "-")]
    to: String,
    /// Keep running, and export new records as they arrive.
    #[arg(long)]
    follow: bool,
    /// Types of record to export, separated by commas. Default: all.
    #[arg(long, value_name = "TYPES", value_delimiter = ',', value_parser = PossibleValuesParser::new(TYPES))]
    types: Vec<String>,
    /// Date or time at which a new export starts, such as 2026-06-01. A resumed export ignores it. Default: the oldest record.
    #[arg(long, value_name = "TIME")]
    from: Option<String>,
    /// Format of the files in a directory or on S3. Default: the format of the files that are already there, or else ndjson.
    #[arg(long, value_enum)]
    format: Option<Format>,
    /// With --follow, the time for which records are collected before they are written to a directory or S3.
    #[arg(long, value_name = "SECONDS", default_value_t = 60)]
    interval: u32,
    /// File that keeps the position of an export to standard output or a webhook. Without it, each run starts again.
    #[arg(long, value_name = "FILE")]
    cursor_file: Option<PathBuf>,
    /// File with the webhook's signing secret, which begins with whsec_. Default: the variable PROFFER_WEBHOOK_SECRET.
    #[arg(long, value_name = "FILE")]
    secret_file: Option<PathBuf>,
}

/// One record: the fields that the job reads, and the whole JSON text.
struct Record<'a> {
    id: &'a str,
    time: &'a str,
    day: &'a str,
    kind: &'a str,
    json: &'a str,
}

impl<'a> Record<'a> {
    /// Reads the first four fields of a record, which have no escapes. Parsing the rest would take half of the job's time.
    fn new(json: &'a str) -> Option<Self> {
        let mut rest = json;
        let mut value_after = |before: &str| {
            let text = rest.strip_prefix(before)?;
            let value;
            (value, rest) = text.split_at(memchr::memchr(b'"', text.as_bytes())?);
            Some(value)
        };
        let id = value_after(r#"{"id":""#)?;
        let time = value_after(r#"","time":""#)?;
        let day = value_after(r#"","day":""#)?;
        let kind = value_after(r#"","type":""#)?;
        json.ends_with('}').then_some(Record { id, time, day, kind, json })
    }
}

/// Splits the body of a page, which has one record on each line but the first and the last. `None` for any other text.
fn split_page(body: &str) -> Option<(Page<[(); 0]>, Vec<Record<'_>>)> {
    let mut start = 0;
    let mut lines =
        memchr::memchr_iter(b'\n', body.as_bytes()).map(|end| &body[std::mem::replace(&mut start, end + 1)..end]);
    let first = lines.next()?;
    let records = lines.map(|line| Record::new(line.trim_end_matches(','))).collect::<Option<_>>()?;
    Some((serde_json::from_str(&[first, &body[start..]].concat()).ok()?, records))
}

/// The destination of an export.
trait Sink {
    /// The number of records to ask for at a time.
    const PAGE_RECORDS: u64;

    /// Takes the selected records of a page. `cursor` is the position after the page.
    async fn write(&mut self, records: &[Record<'_>], cursor: &str) -> anyhow::Result<()>;

    /// Delivers the records that are still buffered. Without `is_due`, it may wait for more.
    async fn flush(&mut self, is_due: bool) -> anyhow::Result<()>;
}

/// Runs `proffer export log`.
pub(super) async fn run(mut args: LogArgs, client: &Client) -> anyhow::Result<()> {
    args.types = TYPES
        .into_iter()
        .filter(|kind| args.types.is_empty() || args.types.iter().any(|own| own == kind))
        .map(Into::into)
        .collect();
    let is_webhook = args.to.starts_with("http://") || args.to.starts_with("https://");
    ensure!(
        is_webhook || args.secret_file.is_none(),
        "--secret-file applies only if --to is the URL of a webhook; remove the option, or correct --to"
    );
    if is_webhook || args.to == "-" {
        ensure!(args.format != Some(Format::Parquet), "--format parquet needs a directory or S3 in --to");
        let webhook = is_webhook.then(|| Webhook::new(&args.to, args.secret_file.as_deref())).transpose()?;
        let (stream, cursor) = Stream::open(webhook, &args)?;
        copy(&args, client, stream, cursor).await
    } else {
        ensure!(args.cursor_file.is_none(), "an export to {} stores its position there; remove --cursor-file", args.to);
        match args.to.strip_prefix("s3://") {
            #[cfg(feature = "warehouse")]
            Some(location) => copy_to_files(&args, client, s3::Bucket::open(location)?).await,
            #[cfg(not(feature = "warehouse"))]
            Some(_) => {
                bail!("this build does not support S3; install a release package, or build with --features warehouse")
            }
            None => copy_to_files(&args, client, Directory::open(&args.to)?).await,
        }
    }
}

async fn copy_to_files(args: &LogArgs, client: &Client, store: impl Store) -> anyhow::Result<()> {
    let (files, cursor) = Files::open(store, args).await?;
    copy(args, client, files, cursor).await
}

/// Copies the records after `cursor` to the sink, up to the end of the log or forever.
async fn copy<S: Sink>(args: &LogArgs, client: &Client, mut sink: S, mut cursor: Option<String>) -> anyhow::Result<()> {
    let mut progress = Progress::new(args)?;
    let mut body = Vec::new();
    // A job that has never reached its node most likely has the wrong address.
    let mut patience = if args.follow { Duration::MAX } else { Duration::ZERO };

    loop {
        let start = match (&cursor, &args.from) {
            (Some(cursor), _) => format!("cursor={}", query_escaped(cursor)),
            (None, from) => format!("from={}", query_escaped(from.as_deref().unwrap_or_default())),
        };
        fetch(client, &format!("/api/v1/decision-log?limit={}&{start}", S::PAGE_RECORDS), patience, &mut body).await?;
        patience = patience.max(NODE_PATIENCE);
        let (page, mut records) = split_page(str::from_utf8(&body)?).context(UNEXPECTED_ANSWER)?;

        for gap in records.iter().filter(|record| record.kind == "gap") {
            progress.bar.suspend(|| {
                tracing::warn!(
                    "the decision log has a gap, so records may be missing; treat this period as incomplete: {}",
                    gap.json
                )
            });
        }

        let reached = records.last().map(|record| record.time);
        let is_selected = |kind: &str| args.types.iter().any(|own| own == kind);
        let erasures = records.iter().filter(|record| record.kind == "erasure" && !is_selected("erasure")).count();
        if erasures > 0 && ["proposition", "outcome", "release", "merge"].into_iter().any(is_selected) {
            progress.bar.suspend(|| {
                tracing::warn!(
                    "--types leaves out {erasures} erasures, so the target may keep erased customers; start a new \
                     export with erasure in --types, and with a new target or --cursor-file"
                )
            });
        }

        records.retain(|record| is_selected(record.kind));
        // The first position is saved even without records, because a later `--from` could skip some.
        if reached.is_some() || cursor.is_none() {
            sink.write(&records, &page.next_cursor).await?;
        }
        reached.into_iter().for_each(|time| progress.advance(records.len(), time));

        let is_last = page.up_to_date && !args.follow;
        sink.flush(is_last || cursor.is_none()).await?;
        if is_last {
            progress.bar.finish_and_clear();
            for node in page.unreachable_nodes {
                tracing::warn!(
                    "{node} did not answer; a later run exports the decisions that only {node} has, so run the export \
                     again when {node} is back"
                );
            }
            eprintln!("records exported: {}", progress.records);
            return Ok(());
        }

        cursor = Some(page.next_cursor);
        if page.up_to_date {
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// Reads one page into `body`. It retries an unreachable node for `patience`, and an unavailable one for at least [`NODE_PATIENCE`].
pub(in crate::cli) async fn fetch(
    client: &Client,
    path: &str,
    patience: Duration,
    body: &mut Vec<u8>,
) -> anyhow::Result<()> {
    let began = Instant::now();
    let mut backoff = Backoff::default();
    loop {
        body.clear();
        let Err(error) = client.download(path, body).await else { return Ok(()) };
        let patience = match error.downcast_ref::<Problem>() {
            Some(problem) if problem.is_retryable() || problem.status.is_server_error() => patience.max(NODE_PATIENCE),
            Some(_) => Duration::ZERO,
            None => patience,
        };
        if began.elapsed() >= patience {
            bail!(error);
        }
        backoff.wait(&error, Duration::ZERO).await;
    }
}

/// The pauses between the attempts of one operation.
#[derive(Default)]
struct Backoff(Duration);

impl Backoff {
    /// Reports a failed attempt, and waits for the next one, for at least `least`.
    async fn wait(&mut self, error: &anyhow::Error, least: Duration) {
        self.0 = (self.0 * 2).clamp(RETRY_PAUSES.0, RETRY_PAUSES.1);
        tracing::warn!("the command is retrying in {:?}, after this error: {error:#}", self.0.max(least));
        sleep(self.0.max(least)).await;
    }
}

/// A progress bar from the time of the first exported page to the present. It is hidden unless stderr is a terminal.
struct Progress {
    bar: ProgressBar,
    first: Option<jiff::Timestamp>,
    records: usize,
}

impl Progress {
    fn new(args: &LogArgs) -> anyhow::Result<Self> {
        // A bar would mix with records on the same terminal.
        let is_mixed = args.to == "-" && std::io::IsTerminal::is_terminal(&std::io::stdout());
        let bar = if is_mixed { ProgressBar::hidden() } else { ProgressBar::new(1) };
        Ok(Progress {
            bar: bar.with_style(ProgressStyle::with_template("exporting {bar:30} {msg}")?),
            first: None,
            records: 0,
        })
    }

    fn advance(&mut self, records: usize, time: &str) {
        self.records += records;
        let Ok(reached) = time.parse::<jiff::Timestamp>() else { return };
        let first = *self.first.get_or_insert(reached);
        let since_first = |time: jiff::Timestamp| (time.as_second() - first.as_second()).max(0) as u64;
        self.bar.set_length(since_first(jiff::Timestamp::now()).max(1));
        self.bar.set_position(since_first(reached));
        self.bar.set_message(format!("{} records, up to {time}", self.records));
    }
}
