//! The header and the records of a CSV file.
//!
//! The crate `csv` accepts any quoting by design, so a stray quote there joins rows without an error. This reader refuses that.
//! It also counts lines that end in CR, and keeps each record as written.

use std::collections::BTreeSet;
use std::io::BufRead;
use std::ops::Range;

use anyhow::{anyhow, bail, ensure};
use proffer_engine::collections::SortDyn;

use crate::cli::import::cell::number::is_digits;
use crate::cli::import::options::{Condition, Options, parse_separator};
use crate::cli::import::source::Reader;
use crate::cli::import::{guard, quoted, quoted_few};

const SEPARATORS: [u8; 4] = *b",;\t|";
/// Maximum size of a record, in bytes. It bounds the memory that an unclosed quote takes.
const RECORD_BYTES_MAX: usize = 4 * 1024 * 1024;
const QUOTE_REMEDY: &str = "put the whole cell in quotes, and write a quote inside it twice";

#[derive(Default)]
pub(crate) struct Header {
    pub separator: u8,
    /// The names of the columns. A name may be empty.
    pub names: Vec<String>,
    /// The values of `--set`, which are appended to the cells of every record.
    pub constants: Vec<String>,
    /// Index of the column that `--group-by` names.
    pub group: Option<usize>,
    /// The `--where` conditions, each with the index of its column.
    conditions: Vec<(usize, Condition)>,
    skips_unknown: bool,
    /// The header's original bytes, including a preceding `sep=` line.
    pub raw: Vec<u8>,
    line: usize,
}

impl Header {
    /// Reads the header of a CSV file. The separator is `given`, or comes from a `sep=` line, or is detected.
    pub fn find(open: impl Fn() -> anyhow::Result<Reader>, given: Option<u8>) -> anyhow::Result<Header> {
        let mut start = Records::new(open()?, b',');
        start.read_line()?;
        let first = String::from_utf8_lossy(&start.raw).to_lowercase();
        let stated = first.trim_matches(['"', '\r', '\n']).strip_prefix("sep=");
        let stated = stated.and_then(|mark| parse_separator(mark).ok());
        let preamble = if stated.is_some() { start.raw.as_slice() } else { &[] };

        let read = |separator| Header::read(Records::new(open()?, separator), preamble);
        let mut found: Vec<Header> = match given.or(stated) {
            Some(separator) => vec![read(separator)?],
            None => SEPARATORS.into_iter().rev().filter_map(|separator| read(separator).ok()).collect(),
        };

        found.sort_dyn_by_key(Header::fit);
        let header = found.pop().map_or_else(|| read(b','), Ok)?;
        if let Some(other) = found.pop().filter(|other| other.fit() == header.fit() && other.names.len() > 1) {
            let marks = [header.separator, other.separator].map(char::from);
            bail!("the separator may be {:?} or {:?}; choose one with --separator", marks[0], marks[1]);
        }

        let mut seen = BTreeSet::new();
        let duplicates: BTreeSet<_> =
            header.names.iter().filter(|name| !name.is_empty() && !seen.insert(*name)).collect();
        ensure!(
            duplicates.is_empty(),
            "the header names columns more than once: {}; give each column a unique name",
            quoted(duplicates)
        );
        Ok(header)
    }

    fn read(mut records: Records, preamble: &[u8]) -> anyhow::Result<Header> {
        if !preamble.is_empty() {
            records.read_line()?;
        }
        loop {
            ensure!(records.advance()?, "the file is empty; the first line must name the columns");
            // An empty row is empty under every separator.
            if !records.raw.trim_ascii().iter().all(|byte| SEPARATORS.contains(byte)) {
                break;
            }
        }
        let names = records.cells().map_err(|fault| anyhow!("the header {fault}"))?;
        let names = names.into_iter().map(|name| guard::value(name).into_owned()).collect();
        let raw = [preamble, &records.raw].concat();
        Ok(Header { separator: records.separator, names, raw, line: records.lines, ..Header::default() })
    }

    /// Applies the options that affect how records are read.
    pub fn apply(&mut self, options: &Options) -> anyhow::Result<()> {
        let find = |column: &String| self.names.iter().position(|name| name == column);
        for condition in &options.conditions {
            let Some(index) = find(&condition.column) else {
                bail!(
                    "--where: there is no column {:?}; the columns are {}",
                    condition.column,
                    quoted_few(&self.names)
                );
            };
            self.conditions.push((index, condition.clone()));
        }
        self.group = options.group_by.as_ref().and_then(find);
        self.constants = options.set.iter().map(|(_, value)| value.clone()).collect();
        self.skips_unknown = options.skip_unknown;
        Ok(())
    }

    /// Scores the separator: first by whether it yields a `customerId` or `name` column, then by the column count.
    fn fit(&self) -> (bool, usize) {
        (self.names.iter().any(|name| ["customerId", "name"].contains(&name.as_str())), self.names.len())
    }

    /// Returns a phrase for error messages that names the assumed separator.
    pub fn assumption(&self) -> String {
        format!("the separator {:?} was assumed", char::from(self.separator))
    }

    /// Returns the records below the header.
    pub fn records(&self, reader: Reader) -> anyhow::Result<Records> {
        let mut records = Records::new(reader, self.separator);
        while records.lines < self.line && records.read_line()? {}
        Ok(records)
    }

    /// Moves to the next record that is malformed or matches `--where`. A group matches if its first record does.
    pub fn advance(&self, records: &mut Records) -> anyhow::Result<bool> {
        if self.conditions.is_empty() {
            return records.advance();
        }
        let taken = records.taken_group.take();
        let mut dropped = None;
        while records.advance()? {
            let Ok(cells) = self.cells(records) else { return Ok(true) };
            let group = self.group_of(records);
            let is_taken = match &group {
                Some(_) if group == dropped => false,
                Some(_) if dropped.is_none() && group == taken => true,
                Some(_) | None => self.conditions.iter().all(|(index, test)| test.admits(&guard::value(cells[*index]))),
            };
            if is_taken {
                records.taken_group = group;
                return Ok(true);
            }
            dropped = group;
        }
        Ok(false)
    }

    /// Returns the cells of the current record, one for each column, and then the constants.
    pub fn cells<'a>(&'a self, records: &'a Records) -> Result<Vec<&'a str>, String> {
        let mut cells = records.cells()?;
        if !self.names.get(cells.len()..).is_some_and(|missing| missing.iter().all(String::is_empty)) {
            let found = cells.len();
            let wanted = self.names.len();
            return Err(format!(
                "has {found} cells, but the header has {wanted} columns ({}); correct the row, or set --separator",
                self.assumption()
            ));
        }

        // pandas and R write row numbers into a first column without a name.
        if self.names[0].is_empty() && (self.skips_unknown || is_digits(cells[0])) {
            cells[0] = "";
        }
        if let Some(index) = self.names.iter().zip(&cells).position(|(name, cell)| name.is_empty() && !cell.is_empty())
        {
            return Err(format!(
                "column {} has no name, but contains {:?}; name it in the header",
                index + 1,
                cells[index]
            ));
        }

        cells.resize(self.names.len(), "");
        cells.extend(self.constants.iter().map(String::as_str));
        Ok(cells)
    }

    /// Returns the current record's value in the column of `--group-by`, if it has one.
    pub fn group_of(&self, records: &Records) -> Option<String> {
        let column = self.group?;
        Some(guard::value(self.cells(records).ok()?[column]).into_owned()).filter(|value| !value.is_empty())
    }
}

/// The CSV parser's state within a cell.
#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Start,
    Plain,
    Quoted,
    /// After a quote inside a quoted cell. The quote closes the cell, unless a second quote follows.
    Quote,
    Closed,
}

/// A cursor over the records of a CSV file.
pub(crate) struct Records {
    reader: Reader,
    separator: u8,
    /// The number of lines read.
    lines: usize,
    /// The line on which the current record starts, from 1.
    pub line: usize,
    /// The original bytes of the current record.
    pub raw: Vec<u8>,
    /// The unquoted cells of the current record, with a separator between each two.
    text: Vec<u8>,
    /// The offset in `text` at which each cell ends.
    ends: Vec<usize>,
    has_stray_quote: bool,
    /// The `--group-by` value of the last record that matched `--where`.
    taken_group: Option<String>,
}

impl Records {
    fn new(reader: Reader, separator: u8) -> Records {
        let (raw, text, ends) = Default::default();
        Records { reader, separator, lines: 0, line: 1, raw, text, ends, has_stray_quote: false, taken_group: None }
    }

    /// Moves to the next record that is not empty. Returns false at the end.
    pub fn advance(&mut self) -> anyhow::Result<bool> {
        while self.read_record()? {
            if self.has_stray_quote || self.ranges().any(|cell| !self.text[cell].trim_ascii().is_empty()) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn read_record(&mut self) -> anyhow::Result<bool> {
        self.raw.clear();
        self.text.clear();
        self.ends.clear();
        self.has_stray_quote = false;
        self.line = self.lines + 1;

        if !self.read_line()? {
            return Ok(false);
        }

        if !self.raw.contains(&b'"') {
            self.split_unquoted();
            return Ok(true);
        }

        let mut state = self.split(0, State::Start);
        while state == State::Quoted {
            let from = self.raw.len();
            let has_more = self.read_line()?;
            state = self.split(from, state);
            ensure!(has_more && !self.has_stray_quote, "line {}: a quote is not closed; {QUOTE_REMEDY}", self.line);
        }

        self.ends.push(self.text.len());
        Ok(true)
    }

    /// Splits a record without quotes into cells. Each cell keeps its surrounding spaces, which [`Records::cells`] trims.
    fn split_unquoted(&mut self) {
        self.text.extend_from_slice(&self.raw);
        self.ends.extend(memchr::memchr_iter(self.separator, &self.raw));
        self.ends.push(self.text.len());
    }

    /// Returns the place of each cell in `text`.
    fn ranges(&self) -> impl Iterator<Item = Range<usize>> {
        let mut start = 0;
        self.ends.iter().map(move |&end| std::mem::replace(&mut start, end + 1)..end)
    }

    /// Splits the raw bytes from this offset into cells.
    fn split(&mut self, from: usize, mut state: State) -> State {
        for &byte in &self.raw[from..] {
            state = match (state, byte) {
                (State::Quoted, b'"') => State::Quote,
                (State::Quoted, _) | (State::Quote, b'"') => {
                    self.text.push(byte);
                    State::Quoted
                }
                _ if byte == self.separator => {
                    self.ends.push(self.text.len());
                    self.text.push(byte);
                    State::Start
                }
                (State::Start, b'"') => State::Quoted,
                (State::Start, b' ') => State::Start,
                (State::Start, b'\t') => {
                    self.text.push(byte);
                    State::Start
                }
                (State::Quote | State::Closed, b' ' | b'\t' | b'\r' | b'\n') => State::Closed,
                (State::Quote | State::Closed, _) => {
                    self.has_stray_quote = true;
                    State::Plain
                }
                (State::Start | State::Plain, _) => {
                    self.text.push(byte);
                    State::Plain
                }
            };
        }
        state
    }

    /// Appends a line with its LF, CRLF or CR to the raw bytes. Returns false at the end.
    fn read_line(&mut self) -> anyhow::Result<bool> {
        let before = self.raw.len();
        loop {
            let buffer = self.reader.fill_buf()?;
            let end = memchr::memchr2(b'\r', b'\n', buffer);
            let taken = end.map_or(buffer.len(), |end| end + 1);
            self.raw.extend_from_slice(&buffer[..taken]);
            self.reader.consume(taken);
            let fits = self.raw.len() <= RECORD_BYTES_MAX;
            // Only an open quote continues a record on another line.
            ensure!(
                fits || before == 0,
                "line {}: a quote is not closed within the row limit of {RECORD_BYTES_MAX} bytes; close the quote, or \
                 shorten the row",
                self.line
            );
            ensure!(fits, "line {}: the row has over {RECORD_BYTES_MAX} bytes; shorten the row", self.line);
            if end.is_some() || taken == 0 {
                break;
            }
        }
        if self.raw.ends_with(b"\r") && self.reader.fill_buf()?.starts_with(b"\n") {
            self.raw.push(b'\n');
            self.reader.consume(1);
        }
        self.lines += 1;
        Ok(self.raw.len() > before)
    }

    fn cells(&self) -> Result<Vec<&str>, String> {
        if self.has_stray_quote {
            return Err(format!("has text after a closing quote; {QUOTE_REMEDY}"));
        }

        let fault = "is not UTF-8: save the file as \"CSV UTF-8\", or name its encoding, as in --encoding windows-1252";
        let text = str::from_utf8(&self.text).map_err(|_| fault)?;

        let mut cells = Vec::with_capacity(self.ends.len());
        for range in self.ranges() {
            cells.push(trim(text.get(range).ok_or(fault)?));
        }
        Ok(cells)
    }
}

/// Removes the spaces around a cell. A tab beside a value stays, because it is a text guard.
fn trim(cell: &str) -> &str {
    if guard::has_plain_ends(cell) {
        return cell;
    }

    let cell = cell.trim_matches(|letter: char| letter.is_whitespace() && letter != '\t');
    if cell.trim_start().is_empty() { "" } else { cell }
}
