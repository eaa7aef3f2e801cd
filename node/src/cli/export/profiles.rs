//! `proffer export profiles`: attributes, segments, rows, opt-outs and history, as a folder of files that `proffer import` reads.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder, File};
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use jiff::{SignedDuration, Timestamp};
use proffer_api::answers::Opaque;
use proffer_api::answers::decision_log::Page;
use proffer_api::limits::LOG_PAGE_MAX;
use proffer_engine::model::schema::{Schema, SchemaEntity};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::cli::backup::create_private;
use crate::cli::import::call::{for_each, retry};
use crate::cli::import::segment;
use crate::client::{Client, UNEXPECTED_ANSWER, query_escaped, record, typed};

const PROFILES: &str = "profiles.ndjson";
const VISITORS: &str = "profiles.visitors.ndjson";
const HISTORY: &str = "history.ndjson";
const OPT_OUTS: &str = "opt-outs.ndjson";
/// Allowance for the difference between the clocks of nodes, and for the time that a merge takes.
const SLACK: SignedDuration = SignedDuration::from_secs(5);

/// An answer of `GET /profiles`.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ProfilePage {
    items: Vec<Profile>,
    next_cursor: Option<String>,
    read_at: String,
}

/// The fields that `GET /profiles` and `GET /profiles/{id}` share.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Profile {
    customer_id: String,
    #[serde(default)]
    visitor: bool,
    attributes: Opaque,
    segments: Vec<String>,
    rows: BTreeMap<String, Opaque>,
    /// Only `GET /profiles` has it.
    #[serde(default)]
    history: Vec<Opaque>,
    #[serde(default)]
    empty_histories: Vec<Opaque>,
    #[serde(default)]
    moved_orders: Vec<Opaque>,
}

/// The fields of a record of the decision log that an export reads.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct LogRecord<'a> {
    r#type: &'a str,
    time: &'a str,
    customer_id: Option<&'a str>,
    /// True for a gap in the shards' records, which include merges.
    affects_outcomes: Option<bool>,
}

/// The unfinished export: a private folder that is removed unless it was renamed.
struct Folder {
    path: PathBuf,
    /// The open files by name, each with its number of lines.
    files: BTreeMap<String, (BufWriter<File>, u64)>,
}

impl Folder {
    fn create(path: PathBuf) -> anyhow::Result<Self> {
        let created = DirBuilder::new().mode(0o700).create(&path);
        ensure!(
            !created.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::AlreadyExists),
            "{} already exists, from an export that has not finished; remove it, unless that export is still running",
            path.display()
        );
        created.with_context(|| format!("cannot create the folder {}", path.display()))?;
        Ok(Folder { path, files: BTreeMap::new() })
    }

    fn open(&mut self, name: &str) -> anyhow::Result<&mut (BufWriter<File>, u64)> {
        if !self.files.contains_key(name) {
            self.files.insert(name.to_owned(), (BufWriter::new(create_private(&self.path.join(name))?), 0));
        }
        Ok(self.files.get_mut(name).expect("the file was just opened"))
    }

    fn write(&mut self, name: &str, line: &Value) -> anyhow::Result<()> {
        let (file, lines) = self.open(name)?;
        *lines += 1;
        writeln!(file, "{line}").with_context(|| format!("cannot write {name}"))
    }

    /// Writes each item of a list route as a line.
    async fn copy(&mut self, client: &Client, path: &str, name: &str) -> anyhow::Result<()> {
        for_each(client, path, |Opaque(line)| self.write(name, &line).map_err(io::Error::other)).await
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        // After a success the folder has another name.
        let _ = fs::remove_dir_all(&self.path);
    }
}

/// The file for the rows of a customer schema, and the column that names the customer.
struct RowFile {
    name: String,
    key: String,
}

struct Export<'a> {
    client: &'a Client,
    folder: Folder,
    has_history: bool,
    /// The customer schemas, by name.
    schemas: BTreeMap<String, RowFile>,
}

/// Writes all files, and then gives their folder the name `directory`.
pub(super) async fn run(client: &Client, directory: &Path, has_history: bool) -> anyhow::Result<()> {
    // The files of an older export, such as the rows of a deleted schema, would be imported with the new ones.
    ensure!(!directory.exists(), "{} already exists; choose a new folder", directory.display());

    let folder = Folder::create(directory.with_added_extension("part"))?;
    let mut export = Export { client, folder, has_history, schemas: BTreeMap::new() };
    export.write_all().await.context("nothing was exported")?;

    for (file, _) in export.folder.files.values_mut() {
        file.flush()?;
        file.get_ref().sync_all()?;
    }
    fs::rename(&export.folder.path, directory).with_context(|| format!("cannot create {}", directory.display()))?;

    let mut out = io::stdout().lock();
    for (name, (_, lines)) in &export.folder.files {
        writeln!(out, "{}: lines written: {lines}", directory.join(name).display())?;
    }
    if !has_history {
        writeln!(
            out,
            "Caps and policies start at zero after an import. Export with --history to keep their counts, and aliases."
        )?;
    }
    Ok(writeln!(out, "Not exported: spent budgets, and the links of visitors. A backup has them.")?)
}

impl Export<'_> {
    async fn write_all(&mut self) -> anyhow::Result<()> {
        self.folder.open(PROFILES)?;
        self.write_schemas().await?;
        let position = end_of_log(self.client).await?;
        let until = self.write_profiles().await?;

        // A merge can move data from a page that is not read yet to a page that was. So its target must be read again.
        let changes = read_changes(self.client, position, until).await?;
        changes.warn();
        for customer in changes.merge_targets {
            let path = format!("/profiles?history={}&customerId={}", self.has_history, query_escaped(&customer));
            let page: ProfilePage = typed(&retry(|| self.client.get(&path)).await?)?;
            page.items.into_iter().try_for_each(|profile| self.write_profile(profile))?;
        }

        // Opt-outs come last, so that they are as new as possible.
        self.folder.copy(self.client, "/opt-outs", OPT_OUTS).await
    }

    /// Writes the rows of the reference schemas, and notes the customer schemas.
    async fn write_schemas(&mut self) -> anyhow::Result<()> {
        let mut listed = Vec::new();
        for_each(self.client, "/schemas", |Opaque(schema)| {
            listed.push(schema);
            Ok(())
        })
        .await?;
        for value in listed {
            let id = value["id"].as_str().context(UNEXPECTED_ANSWER)?.to_owned();
            let schema: Schema = record(value)?;
            // `import` takes the schema from the file's name up to its first dot.
            let stem = [&schema.name, &id].into_iter().find(|stem| stem.len() <= 200 && !stem.contains(['.', '/']));
            let stem = stem.with_context(|| {
                format!(
                    "the schema {:?} cannot be used as a file name; \
                     rename it to at most 200 bytes without dots or slashes",
                    schema.name
                )
            })?;
            let name = format!("rows:{stem}.ndjson");
            if schema.entity_type == SchemaEntity::Reference {
                self.folder.copy(self.client, &format!("/schemas/{}/rows", segment(&id)), &name).await?;
            } else {
                let key = schema.unique_field().context(UNEXPECTED_ANSWER)?.name.clone();
                self.schemas.insert(schema.name, RowFile { name, key });
            }
        }
        Ok(())
    }

    /// Writes all profiles, and returns the time at which the last page was read.
    async fn write_profiles(&mut self) -> anyhow::Result<Timestamp> {
        let start = format!("/profiles?history={}", self.has_history);
        let mut path = start.clone();
        loop {
            let page: ProfilePage = typed(&retry(|| self.client.get(&path)).await?)?;
            page.items.into_iter().try_for_each(|profile| self.write_profile(profile))?;
            let Some(cursor) = page.next_cursor else { return page.read_at.parse().context(UNEXPECTED_ANSWER) };
            path = format!("{start}&cursor={}", query_escaped(&cursor));
        }
    }

    fn write_profile(&mut self, profile: Profile) -> anyhow::Result<()> {
        let Profile {
            customer_id,
            visitor,
            attributes: Opaque(attributes),
            segments,
            rows,
            history,
            empty_histories,
            moved_orders,
        } = profile;
        empty_histories.iter().chain(&moved_orders).try_for_each(|Opaque(line)| self.folder.write(HISTORY, line))?;

        // With its number, a line counts once even if a page of profiles was read twice.
        let mut seen = BTreeMap::<String, u32>::new();
        for Opaque(mut line) in history {
            let position = line.as_object_mut().context(UNEXPECTED_ANSWER)?.remove("exportPosition");
            let occurrence = *seen.entry(line.to_string()).and_modify(|count| *count += 1).or_insert(1);

            let members = line.as_object_mut().context(UNEXPECTED_ANSWER)?;
            members.extend(position.map(|position| ("exportPosition".to_owned(), position)));
            members
                .extend([("customerId".to_owned(), json!(customer_id)), ("occurrence".to_owned(), json!(occurrence))]);
            self.folder.write(HISTORY, &line)?;
        }

        for (schema, Opaque(mut row)) in rows {
            let file = self.schemas.get(&schema);
            let file = file.with_context(|| {
                format!("the schema {schema:?} was created or renamed during the export; run the export again")
            })?;
            // A row that came with a merge still has the old id, and an import would file it under that id.
            row.as_object_mut().context(UNEXPECTED_ANSWER)?.insert(file.key.clone(), json!(customer_id));
            self.folder.write(&file.name, &row)?;
        }

        // Most visitors have only a history.
        if visitor && segments.is_empty() && attributes == json!({}) {
            return Ok(());
        }
        let line = Value::from_iter([
            ("customerId", json!(customer_id)),
            ("attributes", attributes),
            ("segments", json!(segments)),
        ]);
        self.folder.write(if visitor { VISITORS } else { PROFILES }, &line)
    }
}

/// The merges and erasures in a part of the decision log.
#[derive(Default)]
struct Changes {
    merge_targets: BTreeSet<String>,
    erasures: u64,
    /// True if merges may be missing from the log.
    has_gap: bool,
    /// The query parameter that continues after this part.
    next: String,
}

impl Changes {
    fn warn(&self) {
        if self.erasures > 0 {
            eprintln!(
                "warning: customers erased during the export: {}. The files may still have their data; \
                 delete the files, and export again",
                self.erasures
            );
        }
        if self.has_gap {
            eprintln!(
                "warning: the decision log has a gap, so a profile that was merged during the export may be missing; \
                 export again"
            );
        }
    }
}

/// Returns the query parameter that skips the decision log's present records. A time would also select some merges from
/// just before, whose customers would then be written twice.
async fn end_of_log(client: &Client) -> anyhow::Result<String> {
    // Any page has the time of the node's clock.
    let page: ProfilePage = typed(&retry(|| client.get("/profiles?customerId=any")).await?)?;
    let now: Timestamp = page.read_at.parse().context(UNEXPECTED_ANSWER)?;

    let position = format!("from={}", query_escaped(&(now - SLACK).to_string()));
    Ok(read_changes(client, position, now).await?.next)
}

/// Reads the decision log from `position`, a query parameter, to its end or until shortly after the time `until`.
async fn read_changes(client: &Client, position: String, until: Timestamp) -> anyhow::Result<Changes> {
    let mut changes = Changes { next: position, ..Changes::default() };
    let mut is_done = false;

    while !is_done {
        let path = format!("/decision-log?limit={LOG_PAGE_MAX}&{}", changes.next);
        let answer = retry(|| client.get(&path)).await?;
        let page: Page<Vec<LogRecord<'_>>> = typed(&answer)?;
        is_done = page.up_to_date || page.items.is_empty();

        for record in page.items {
            match record.r#type {
                "merge" => changes.merge_targets.extend(record.customer_id.map(str::to_owned)),
                "erasure" => changes.erasures += 1,
                "gap" => changes.has_gap |= record.affects_outcomes == Some(true),
                "watermark" => is_done |= record.time.parse::<Timestamp>().context(UNEXPECTED_ANSWER)? >= until + SLACK,
                _ => {}
            }
        }
        changes.next = format!("cursor={}", query_escaped(&page.next_cursor));
    }
    Ok(changes)
}
