//! Writes each record once into files `day=DATE/NUMBER.EXTENSION`, whenever the job is interrupted.
//!
//! A batch has three steps. Its files are written under temporary names in `_staging`. A numbered manifest with the new
//! cursor is created in `_manifests`, which commits the batch. The files are then moved to their places. A restart
//! repeats the last step of the newest manifest. Of two jobs, only one can create a manifest.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::time::Duration;

use anyhow::{Context, ensure};
use proffer_api::limits::LOG_PAGE_MAX;
use proffer_engine::time::Day;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

#[cfg(feature = "warehouse")]
use super::parquet::Table;
use super::store::Store;
use super::{LogArgs, Record, Sink};

const STAGING: &str = "_staging";
const MANIFESTS: &str = "_manifests";

/// The format of exported files.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Format {
    /// One JSON object per line.
    Ndjson,
    /// Apache Parquet, with one column for each field of a record.
    Parquet,
}

impl Format {
    fn extension(self) -> &'static str {
        match self {
            Format::Ndjson => "ndjson",
            Format::Parquet => "parquet",
        }
    }

    /// Returns the size of a batch's records as JSON, in bytes, at which the batch is written. Its files then take some tens of MiB.
    fn batch_bytes(self) -> usize {
        match self {
            Format::Ndjson => 30 << 20,
            Format::Parquet => 384 << 20,
        }
    }
}

/// The content of a file that is being collected.
enum Buffer {
    Lines(Vec<u8>),
    #[cfg(feature = "warehouse")]
    Table(Box<Table>),
}

impl Buffer {
    fn new(format: Format) -> anyhow::Result<Self> {
        match format {
            Format::Ndjson => Ok(Buffer::Lines(Vec::new())),
            #[cfg(feature = "warehouse")]
            Format::Parquet => Ok(Buffer::Table(Box::new(Table::new()?))),
            #[cfg(not(feature = "warehouse"))]
            Format::Parquet => {
                anyhow::bail!(
                    "this build does not support Parquet; use --format ndjson, install a release package, or build \
                     with --features warehouse"
                )
            }
        }
    }

    fn push(&mut self, json: &str) -> anyhow::Result<()> {
        match self {
            Buffer::Lines(lines) => {
                lines.extend_from_slice(json.as_bytes());
                lines.push(b'\n');
                Ok(())
            }
            #[cfg(feature = "warehouse")]
            Buffer::Table(table) => table.push(json),
        }
    }

    fn finish(self) -> anyhow::Result<Vec<u8>> {
        match self {
            Buffer::Lines(lines) => anyhow::Ok(lines),
            #[cfg(feature = "warehouse")]
            Buffer::Table(table) => table.finish(),
        }
    }
}

/// The record of one committed batch.
#[derive(Serialize, Deserialize)]
struct Manifest {
    /// The position in the log after the batch.
    cursor: String,
    format: Format,
    types: Vec<String>,
    /// A random number in the names of the staged files, which tells them from those of an interrupted attempt.
    attempt: u32,
    /// The days that have a file, oldest first. A watermark therefore appears after the records before it.
    days: Vec<String>,
}

/// The records since the last manifest.
struct Batch {
    began: Instant,
    cursor: String,
    days: BTreeMap<String, Buffer>,
    bytes: usize,
}

/// An export to a directory or to S3.
pub(super) struct Files<S> {
    store: S,
    format: Format,
    types: Vec<String>,
    interval: Duration,
    /// The number of the newest manifest; 0 before the first.
    number: u64,
    batch: Option<Batch>,
}

impl<S: Store> Files<S> {
    /// Completes the last batch of an earlier run. Returns the sink, and the cursor after that batch.
    pub(super) async fn open(store: S, args: &LogArgs) -> anyhow::Result<(Self, Option<String>)> {
        let number = last_number(&store, MANIFESTS).await?;
        let format = args.format.unwrap_or(Format::Ndjson);
        for day in store.list("").await?.iter().filter(|name| name.starts_with("day=")) {
            let is_listed = last_number(&store, day).await? <= number;
            ensure!(
                is_listed,
                "{}/{day} has files without a manifest, so the export cannot resume; \
                 restore the folder {MANIFESTS}, or choose another target with --to",
                args.to
            );
        }

        let interval = Duration::from_secs(args.interval.into());
        let mut files = Files { store, format, types: args.types.clone(), interval, number, batch: None };
        let mut cursor = None;
        if number > 0 {
            let path = manifest_path(number);
            let last: Manifest = serde_json::from_slice(&files.store.get(&path).await?).with_context(|| {
                format!("the export's manifest {path} is damaged; restore it, or choose another target with --to")
            })?;
            ensure!(
                last.types == args.types && args.format.is_none_or(|format| format == last.format),
                "{} already contains an export with --format {} --types {}; \
                 use the same options, or choose another target with --to",
                args.to,
                last.format.extension(),
                last.types.join(",")
            );
            files.publish(&last).await?;
            (files.format, cursor) = (last.format, Some(last.cursor));
        }

        Buffer::new(files.format)?;
        Ok((files, cursor))
    }

    async fn commit(&mut self, Batch { cursor, days, .. }: Batch) -> anyhow::Result<()> {
        let format = self.format;
        let types = self.types.clone();
        let attempt = getrandom::u32()?;
        let manifest = Manifest { cursor, format, types, attempt, days: days.keys().cloned().collect() };

        self.number += 1;
        for (day, buffer) in days {
            self.store.put(&self.staged_path(&manifest, &day), buffer.finish()?).await?;
        }

        let path = manifest_path(self.number);
        let bytes = serde_json::to_vec(&manifest)?;
        self.store.put_if_absent(&path, &self.staged_path(&manifest, "manifest"), &bytes).await?;
        ensure!(
            self.store.get(&path).await? == bytes,
            "another job is exporting to the same target, so this job stops; run only one job per target"
        );

        self.publish(&manifest).await
    }

    /// Moves the files of the newest manifest to their places, and removes those of attempts that were not committed.
    async fn publish(&self, manifest: &Manifest) -> anyhow::Result<()> {
        for day in &manifest.days {
            let path = format!("day={day}/{:010}.{}", self.number, manifest.format.extension());
            self.store.move_if_present(&self.staged_path(manifest, day), &path).await?;
        }
        for name in self.store.list(STAGING).await? {
            if name
                .split('-')
                .next()
                .and_then(|number| number.parse().ok())
                .is_some_and(|number: u64| number <= self.number)
            {
                self.store.remove(&format!("{STAGING}/{name}")).await?;
            }
        }
        Ok(())
    }

    fn staged_path(&self, manifest: &Manifest, name: &str) -> String {
        format!("{STAGING}/{}-{:08x}-{name}", self.number, manifest.attempt)
    }
}

/// Returns the highest number of a folder's files; 0 if it has none.
async fn last_number(store: &impl Store, folder: &str) -> anyhow::Result<u64> {
    let numbers = store.list(folder).await?.into_iter().filter_map(|name| name.split_once('.')?.0.parse::<u32>().ok());
    Ok(numbers.max().unwrap_or(0).into())
}

fn manifest_path(number: u64) -> String {
    format!("{MANIFESTS}/{number:010}.json")
}

impl<S: Store> Sink for Files<S> {
    const PAGE_RECORDS: u64 = LOG_PAGE_MAX;

    async fn write(&mut self, records: &[Record<'_>], cursor: &str) -> anyhow::Result<()> {
        let empty = || Batch { began: Instant::now(), cursor: String::new(), days: BTreeMap::new(), bytes: 0 };
        let batch = self.batch.get_or_insert_with(empty);
        for of_day in records.chunk_by(|one, next| one.day == next.day) {
            let day = of_day[0].day;
            ensure!(
                Day::parse(day).is_some(),
                "the node sent a log record with the invalid date {day:?}; report this bug"
            );
            let buffer = match batch.days.entry(day.to_owned()) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(new) => new.insert(Buffer::new(self.format)?),
            };
            for record in of_day {
                buffer.push(record.json)?;
                batch.bytes += record.json.len();
            }
        }
        cursor.clone_into(&mut batch.cursor);
        Ok(())
    }

    async fn flush(&mut self, is_due: bool) -> anyhow::Result<()> {
        let bytes_max = self.format.batch_bytes();
        match self.batch.take_if(|batch| is_due || batch.bytes >= bytes_max || batch.began.elapsed() >= self.interval) {
            Some(batch) => self.commit(batch).await,
            None => Ok(()),
        }
    }
}
