//! The file of `--rejected`: the bad lines as they were written, ready to be corrected and imported.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::Path;

use anyhow::{bail, ensure};
use flate2::Compression;
use flate2::write::GzEncoder;

use super::faults::Faults;
use super::input::{Content, Input};
use super::source::{Format, Source};

const ACTIVITY: &str = "copying the bad lines of";

pub(super) fn check_path(path: &Path, sources: &[Source]) -> anyhow::Result<()> {
    let [source] = sources else { bail!("--rejected keeps the lines of one file: import the files one by one") };
    ensure!(!source.is_at(path), "--rejected would overwrite {source}: name another file");
    let is_same_format = Format::of(path).is_ok_and(|format| format == source.format);
    ensure!(is_same_format, "--rejected needs the extension of {source}, so that the file can be imported later");
    Ok(())
}

/// Writes the file, also without bad lines: those of an earlier run must not stay in it.
pub(super) fn write(path: &Path, input: &Input, faults: &Faults) -> anyhow::Result<()> {
    let mut file = BufWriter::new(File::create(path)?);
    if path.extension().is_some_and(|extension| extension.eq_ignore_ascii_case("gz")) {
        let mut packed = GzEncoder::new(&mut file, Compression::default());
        copy(input, faults, &mut packed)?;
        packed.finish()?;
    } else {
        copy(input, faults, &mut file)?;
    }
    Ok(file.flush()?)
}

fn copy(input: &Input, faults: &Faults, out: &mut dyn Write) -> anyhow::Result<()> {
    if input.source.encoding.is_some() {
        // The copy is UTF-8. The mark tells that to spreadsheets, and overrules `--encoding`.
        out.write_all("\u{feff}".as_bytes())?;
    }
    let mut by_kind = BTreeMap::new();
    for (index, part) in input.parts.iter().enumerate() {
        match &part.content {
            Content::Table(header, _) => {
                out.write_all(&header.raw)?;
                let mut records = header.records(input.source.open(ACTIVITY)?)?;
                while records.advance()? {
                    if faults.is_bad(index, records.line) {
                        out.write_all(&records.raw)?;
                    }
                }
            }
            Content::Ndjson => {
                for line in part.content.lines(input.source, ACTIVITY)? {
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
    if input.source.format == Format::Json {
        writeln!(out, "{}", serde_json::to_string_pretty(&by_kind)?)?;
    }
    Ok(())
}
