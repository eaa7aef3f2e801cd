//! The file of `--rejected`: the bad lines as they were written, ready to be corrected and imported.
//!
//! A person's later profile lines follow a bad one there, under any of their ids. Otherwise the corrected line would overwrite them.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::path::Path;

use anyhow::{Context, bail, ensure};
use flate2::Compression;
use flate2::write::GzEncoder;
use futures_util::{StreamExt, TryStreamExt, stream};
use hyper::StatusCode;
use proffer_api::limits::CUSTOMER_ID_BYTES_MAX;
use serde::Deserialize;

use super::call::retry;
use super::faults::Faults;
use super::kind::Kind;
use super::source::{Format, Source};
use super::{guard, segment};
use crate::cli::import::source::input::{Content, FilePart};
use crate::cli::import::source::records::{Header, Records};
use crate::client::{Client, has_status, typed};

const ACTIVITY: &str = "copying the bad lines of";
const READS_AT_ONCE: usize = 16;

/// The ids of a stored profile.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Person {
    customer_id: String,
    #[serde(default)]
    merged_ids: Vec<String>,
}

pub(super) fn check_path(path: &Path, sources: &[Source]) -> anyhow::Result<()> {
    let [source] = sources else { bail!("--rejected works with only one input file; import the files one by one") };
    ensure!(!source.is_at(path), "--rejected would overwrite {source}; choose another file");
    let is_same_format = Format::of(path).is_ok_and(|format| format == source.format);
    ensure!(is_same_format, "--rejected needs the extension of {source}, so that the file can be imported later");
    Ok(())
}

/// Writes the rejected lines. Writes the file even if no line was rejected, to clear an earlier run's lines.
pub(super) async fn write(
    client: &Client,
    path: &Path,
    (source, parts): (&Source, &[FilePart<'_>]),
    faults: &Faults,
) -> anyhow::Result<()> {
    let mut trial = Selection::default();
    if parts.iter().enumerate().any(|(index, part)| part.kind == Kind::Profiles && faults.has_any(index)) {
        copy(source, parts, faults, &mut trial, &mut io::sink())?;
    }
    let persons = persons_of(client, trial.with_copied_line)
        .await
        .context("cannot read the merged ids of the rejected customers")?;
    let mut selection = Selection { persons, ..Selection::default() };

    let mut file = BufWriter::new(File::create(path)?);
    if path.extension().is_some_and(|extension| extension.eq_ignore_ascii_case("gz")) {
        let mut packed = GzEncoder::new(&mut file, Compression::default());
        copy(source, parts, faults, &mut selection, &mut packed)?;
        packed.finish()?;
    } else {
        copy(source, parts, faults, &mut selection, &mut file)?;
    }
    Ok(file.flush()?)
}

/// Returns the merged ids of the profiles that `ids` lead to, each with the id of its profile.
async fn persons_of(client: &Client, ids: HashSet<String>) -> anyhow::Result<HashMap<String, String>> {
    let read = async |id: String| {
        let path = format!("/profiles/{}", segment(&id));
        // A bad line may name an unknown customer, or have a text that is no id.
        let refusals = [StatusCode::NOT_FOUND, StatusCode::BAD_REQUEST];
        match retry(|| client.get(&path)).await {
            Err(error) if refusals.iter().any(|status| has_status(&error, *status)) => Ok(None),
            profile => typed::<Person>(&profile?).map(Some),
        }
    };
    let ids = ids.into_iter().filter(|id| (1..=CUSTOMER_ID_BYTES_MAX).contains(&id.len()));
    let mut reads = stream::iter(ids).map(read).buffer_unordered(READS_AT_ONCE);

    let mut persons = HashMap::new();
    while let Some(found) = reads.try_next().await? {
        let Some(Person { customer_id, merged_ids }) = found else { continue };
        persons.extend(merged_ids.into_iter().map(|id| (id, customer_id.clone())));
    }
    Ok(persons)
}

/// Selects the lines to copy, in the order of the file.
#[derive(Default)]
struct Selection {
    /// The customer that each merged id leads to.
    persons: HashMap<String, String>,
    with_copied_line: HashSet<String>,
}

impl Selection {
    /// `ids` has the line's customer. For a damaged line, it has each text that may be meant as the customer.
    fn has(&mut self, is_bad: bool, mut ids: Vec<String>) -> bool {
        let persons = Vec::from_iter(ids.iter().filter_map(|id| self.persons.get(id).cloned()));
        ids.extend(persons);

        let is_later = ids.iter().any(|id| self.with_copied_line.contains(id));
        if is_bad || is_later {
            self.with_copied_line.extend(ids);
        }
        is_bad || is_later
    }
}

/// Returns the id in the current record. If the record does not fit its header, the id may have shifted by the difference.
fn ids_in_record(header: &Header, records: &Records, column: usize) -> Vec<String> {
    let cells = header.cells(records).map(|cells| vec![cells[column].to_owned()]).unwrap_or_else(|_| {
        let text = String::from_utf8_lossy(&records.raw);
        let cells = Vec::from_iter(text.split(char::from(header.separator)));
        let shift = cells.len().abs_diff(header.names.len()).max(1);
        let near = cells.into_iter().take(column + shift + 1).skip(column.saturating_sub(shift));
        near.map(|cell| cell.trim().trim_matches('"').to_owned()).collect()
    });
    cells.iter().map(|cell| guard::code(cell).into_owned()).collect()
}

/// Returns the value of each member `customerId` in a line, which need not be valid JSON.
fn ids_in_json(json: &[u8]) -> Vec<String> {
    let text = String::from_utf8_lossy(json);
    let id_after = |rest: &str| {
        let rest = rest.trim_start_matches(['"', '\'', ':', ' ', '\t']);
        let quoted = serde_json::Deserializer::from_str(&format!("\"{rest}")).into_iter().next().and_then(Result::ok);
        let bare = rest.split(['"', '\'', ',', '}']).next().map(|bare| bare.trim().to_owned());
        quoted.into_iter().chain(bare)
    };
    text.split("customerId").skip(1).flat_map(id_after).collect()
}

fn copy(
    source: &Source,
    parts: &[FilePart],
    faults: &Faults,
    selection: &mut Selection,
    out: &mut dyn Write,
) -> anyhow::Result<()> {
    if source.encoding.is_some() {
        // The copy is UTF-8. The mark tells that to spreadsheets, and overrules `--encoding`.
        out.write_all("\u{feff}".as_bytes())?;
    }

    let mut by_kind = BTreeMap::new();
    for (index, part) in parts.iter().enumerate() {
        let ids_in = |json: &[u8]| if part.kind == Kind::Profiles { ids_in_json(json) } else { Vec::new() };

        match &part.content {
            Content::Table(header, _) => {
                out.write_all(&header.raw)?;
                let mut records = header.records(source.open(ACTIVITY)?)?;
                let mut above = None;
                let mut is_bad = false;
                while header.advance(&mut records)? {
                    let value = header.group_of(&records);
                    is_bad = faults.is_bad(index, records.line) || is_bad && value.is_some() && value == above;
                    above = value;

                    let ids = part.id_column.map(|column| ids_in_record(header, &records, column));
                    if selection.has(is_bad, ids.unwrap_or_default()) {
                        out.write_all(&records.raw)?;
                    }
                }
            }
            Content::Ndjson => {
                for line in part.content.lines(source, ACTIVITY)? {
                    let line = line?;
                    let Ok(json) = line.json else { continue };
                    if selection.has(faults.is_bad(index, line.number), ids_in(&json)) {
                        out.write_all(&json)?;
                        writeln!(out)?;
                    }
                }
            }
            Content::Items(items) => {
                let bad = items.iter().zip(1..).filter(|(item, number)| {
                    selection.has(faults.is_bad(index, *number), ids_in(item.to_string().as_bytes()))
                });
                by_kind.insert(part.kind.to_string(), bad.map(|(item, _)| item).collect::<Vec<_>>());
            }
        }
    }

    if source.format == Format::Json {
        writeln!(out, "{}", serde_json::to_string_pretty(&by_kind)?)?;
    }
    Ok(())
}
