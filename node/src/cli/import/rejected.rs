//! The file of `--rejected`: the bad lines as they were written, ready to be corrected and imported.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::Path;

use anyhow::{bail, ensure};
use flate2::Compression;
use flate2::write::GzEncoder;

use super::faults::Faults;
use super::source::{Format, Source};
use crate::cli::import::source::input::{Content, FilePart};

const ACTIVITY: &str = "copying the bad lines of";

pub(super) fn check_path(path: &Path, sources: &[Source]) -> anyhow::Result<()> {
    let [source] = sources else { bail!("--rejected works with only one input file; import the files one by one") };
    ensure!(!source.is_at(path), "--rejected would overwrite {source}; choose another file");
    let is_same_format = Format::of(path).is_ok_and(|format| format == source.format);
    ensure!(is_same_format, "--rejected needs the extension of {source}, so that the file can be imported later");
    Ok(())
}

/// Writes the rejected lines. Writes the file even if no line was rejected, to clear an earlier run's lines.
pub(super) fn write(path: &Path, source: &Source, parts: &[FilePart], faults: &Faults) -> anyhow::Result<()> {
    let mut file = BufWriter::new(File::create(path)?);
    if path.extension().is_some_and(|extension| extension.eq_ignore_ascii_case("gz")) {
        let mut packed = GzEncoder::new(&mut file, Compression::default());
        copy(source, parts, faults, &mut packed)?;
        packed.finish()?;
    } else {
        copy(source, parts, faults, &mut file)?;
    }
    Ok(file.flush()?)
}

fn copy(source: &Source, parts: &[FilePart], faults: &Faults, out: &mut dyn Write) -> anyhow::Result<()> {
    if source.encoding.is_some() {
        // The copy is UTF-8. The mark tells that to spreadsheets, and overrules `--encoding`.
        out.write_all("\u{feff}".as_bytes())?;
    }

    let mut by_kind = BTreeMap::new();
    for (index, part) in parts.iter().enumerate() {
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
                    if is_bad {
                        out.write_all(&records.raw)?;
                    }
                }
            }
            Content::Ndjson => {
                for line in part.content.lines(source, ACTIVITY)? {
                    let line = line?;
                    if faults.is_bad(index, line.number)
                        && let Ok(json) = line.json
                    {
                        out.write_all(&json)?;
                        writeln!(out)?;
                    }
                }
            }
            Content::Items(items) => {
                let bad = items.iter().zip(1..).filter(|(_, number)| faults.is_bad(index, *number));
                by_kind.insert(part.kind.to_string(), bad.map(|(item, _)| item).collect::<Vec<_>>());
            }
        }
    }

    if source.format == Format::Json {
        writeln!(out, "{}", serde_json::to_string_pretty(&by_kind)?)?;
    }
    Ok(())
}
