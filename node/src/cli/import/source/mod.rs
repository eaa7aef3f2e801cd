//! A file that can be read several times as UTF-8, whatever its compression and encoding.

pub(super) mod input;
pub(super) mod records;

use std::fmt;
use std::fs::{File, Metadata};
use std::io::{BufRead, BufReader, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{anyhow, bail, ensure};
use encoding_rs::{Encoding, UTF_8};
use encoding_rs_io::DecodeReaderBytesBuilder;
use flate2::bufread::MultiGzDecoder;
use indicatif::{ProgressBar, ProgressStyle};

use super::advice::{Flag, command_with};
use super::kind::Kind;
use super::options::Options;
use crate::cli::import::source::records::Header;

const BUFFER_BYTES: usize = 64 * 1024;
const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];

pub(super) type Reader = BufReader<Box<dyn Read>>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Format {
    Csv,
    Ndjson,
    Json,
}

impl Format {
    pub fn of(path: &Path) -> anyhow::Result<Format> {
        let name = file_name(path).to_lowercase();
        match name.trim_end_matches(".gz").rsplit_once('.').map_or("", |(_, extension)| extension) {
            "csv" | "tsv" | "txt" => Ok(Format::Csv),
            "ndjson" | "jsonl" => Ok(Format::Ndjson),
            "json" => Ok(Format::Json),
            "xlsx" | "xls" | "ods" | "numbers" => {
                bail!("spreadsheet workbooks are not supported; save the sheet as CSV")
            }
            other => {
                bail!("unknown extension {other:?}: use .csv, .tsv, .txt, .ndjson, .jsonl or .json, each also as .gz")
            }
        }
    }
}

fn file_name(path: &Path) -> &str {
    path.file_name().and_then(|name| name.to_str()).unwrap_or_default()
}

pub(super) struct Source {
    path: PathBuf,
    metadata: Metadata,
    pub format: Format,
    /// The file's encoding, from its byte order mark or from `--encoding`. `None` means UTF-8.
    pub encoding: Option<&'static Encoding>,
    header: Option<Header>,
}

impl Source {
    pub fn new(path: &Path, options: &Options) -> anyhow::Result<Source> {
        let metadata = path.metadata()?;
        ensure!(!metadata.is_dir(), "the input must be a regular file, not a directory; name its files, as in DIR/*");
        ensure!(
            metadata.is_file(),
            "the input must be a regular file, because it is read more than once; save the data to a file first"
        );

        let mut start = Vec::new();
        unpack(File::open(path)?)?.take(4).read_to_end(&mut start)?;
        let encoding = Encoding::for_bom(&start).map(|(encoding, _)| encoding).or(options.encoding);
        ensure!(encoding.is_some() || !start.contains(&0), "the file is not UTF-8; try --encoding utf-16le");

        let mut source = Source { path: path.to_owned(), metadata, format: Format::of(path)?, encoding, header: None };
        if source.format == Format::Csv {
            let mut header = Header::find(|| source.decode(File::open(path)?), options.separator)?;
            header.apply(options)?;
            source.header = Some(header);
        }

        ensure!(
            source.header.is_some() || options.conditions.is_empty(),
            "--where is only for CSV files; remove it, and filter the file before the import"
        );
        if source.format != Format::Json {
            source.kind(options)?;
        }
        Ok(source)
    }

    /// Returns the header of a CSV file.
    pub fn header(&self) -> Option<&Header> {
        self.header.as_ref()
    }

    /// Returns the kind of the lines, from `--kind` or the file's name. Columns cannot tell opt-outs from profiles.
    pub fn kind(&self, options: &Options) -> anyhow::Result<Kind> {
        if let Some(word) = &options.kind {
            return Kind::parse(word);
        }
        let stem = file_name(&self.path).split('.').next().unwrap_or_default();
        let kind = Kind::parse(stem).or_else(|_| Kind::parse(&stem.to_lowercase()));
        kind.map_err(|_| {
            let command = |kind: &str| command_with(&[Flag("kind", Some(kind.to_owned()))]);
            let commands = ["profiles", "opt-outs", "offers"].map(command).join("\n  ");
            anyhow!(
                "the file's name does not identify the kind of data; \
                 add --kind. For example, run one of these:\n  {commands}"
            )
        })
    }

    /// Opens the file at its start. A progress bar shows on a terminal until the reader is dropped.
    pub fn open(&self, activity: &str) -> anyhow::Result<Reader> {
        let style = ProgressStyle::with_template("{msg} {bar:30} {percent}%, {eta} left")?;
        let bar = ProgressBar::new(self.metadata.len()).with_style(style).with_message(format!("{activity} {self}"));
        self.decode(bar.wrap_read(File::open(&self.path)?))
    }

    fn decode(&self, file: impl Read + 'static) -> anyhow::Result<Reader> {
        // UTF-8 passes as it is, so that a bad byte is an error of its line and is not replaced.
        let decoder = DecodeReaderBytesBuilder::new()
            .encoding(self.encoding.filter(|encoding| *encoding != UTF_8))
            .utf8_passthru(true)
            .strip_bom(true)
            .build(unpack(file)?);
        Ok(BufReader::with_capacity(BUFFER_BYTES, Box::new(decoder)))
    }

    /// Returns true if `path` refers to this file, directly or through a link.
    pub fn is_at(&self, path: &Path) -> bool {
        path.metadata().is_ok_and(|other| (other.dev(), other.ino()) == (self.metadata.dev(), self.metadata.ino()))
    }

    pub fn check_unchanged(&self) -> anyhow::Result<()> {
        let version = |metadata: &Metadata| (metadata.len(), metadata.modified().ok());
        let is_same = version(&self.path.metadata()?) == version(&self.metadata);
        ensure!(is_same, "{self} changed while it was checked, so nothing was written; run the command again");
        Ok(())
    }
}

fn unpack(file: impl Read + 'static) -> std::io::Result<Box<dyn Read>> {
    let mut file = BufReader::with_capacity(BUFFER_BYTES, file);
    Ok(if file.fill_buf()?.starts_with(&GZIP_MAGIC) { Box::new(MultiGzDecoder::new(file)) } else { Box::new(file) })
}

impl fmt::Display for Source {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.path.display().fmt(out)
    }
}
