//! The first pass over a table. It notes the types and notations that occur in each column.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use hashbrown::HashSet;
use xxhash_rust::xxh3::xxh3_64;

use super::cell::{NULL, Type, answer, is_formula_error};
use super::declared::plain;
use super::guard;
use super::list::{self, Signs};
use super::options::Options;
use super::source::Reader;
use crate::cli::import::cell::date::{self, DateOrder, WrittenDate};
use crate::cli::import::cell::number::{self, Decimal};
use crate::cli::import::source::records::Header;

/// Maximum number of ids that are checked for duplicates. It bounds the memory.
const IDS_MAX: usize = 1_000_000;
/// Maximum number of distinct values that a column may have and still be considered a column of booleans.
const VALUES_MAX: usize = 8;

/// An example cell with its line number, for messages.
pub(super) struct Sample {
    pub line: usize,
    pub cell: String,
}

impl fmt::Display for Sample {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{:?} on line {}", shorten(&self.cell), self.line)
    }
}

/// Truncates a cell to 40 characters, for a message.
pub(super) fn shorten(cell: &str) -> String {
    cell.char_indices().nth(40).map_or_else(|| cell.to_owned(), |(end, _)| format!("{}…", &cell[..end]))
}

/// The notations that occur in one CSV column, such as a decimal comma or a decimal point, each with the first cell
/// that uses it. The notation is `None` for a cell that can be read in more than one way.
pub(super) struct Evidence<T>(Vec<(Option<T>, Sample)>);

impl<T> Default for Evidence<T> {
    fn default() -> Self {
        Evidence(Vec::new())
    }
}

impl<T: Copy + PartialEq> Evidence<T> {
    fn add(&mut self, notation: Option<T>, sample: impl Fn() -> Sample) {
        if self.0.iter().all(|(known, _)| *known != notation) {
            self.0.push((notation, sample()));
        }
    }

    /// Returns the notation that the column uses, or `None` if no cell depends on one. Fails if cells use different
    /// notations, or if all such cells are ambiguous.
    pub fn notation(&self) -> Result<Option<T>, String> {
        let mut proofs = self.0.iter().filter(|(notation, _)| notation.is_some());
        match (proofs.next(), proofs.next(), self.0.first()) {
            (Some((_, one)), Some((_, other)), _) => Err(format!("{one} and {other} are written in different ways")),
            (Some((notation, _)), None, _) => Ok(*notation),
            (None, _, Some((_, open))) => Err(format!("{open} can be read in two ways")),
            (None, _, None) => Ok(None),
        }
    }
}

/// The types and notations that the first pass found in one CSV column.
#[derive(Default)]
pub(super) struct Survey {
    /// For each type, the number of cells and the first such cell.
    pub types: BTreeMap<Type, (usize, Sample)>,
    pub decimal: Evidence<Decimal>,
    pub order: Evidence<DateOrder>,
    /// The first duplicate customer id, if this column holds the customer ids.
    pub repeated: Option<Sample>,
    /// True if this is the column of ids, and no id occurs twice.
    pub is_distinct: bool,
    /// The number of groups of consecutive rows with the same value. Counted only for a file's first column.
    pub runs: usize,
    pub lists: Signs,
    /// True if a cell starts with an apostrophe that marks it as text for spreadsheets.
    pub has_guards: bool,
    /// The first cell that is a number with a currency or percent sign.
    pub amount: Option<Sample>,
    /// The first whole number that was saved as a float, such as `1001.0`.
    pub whole_float: Option<Sample>,
    /// The first few distinct cell values, including the empty value.
    pub values: BTreeSet<String>,
}

impl Survey {
    /// Surveys all columns. Records that cannot be read are skipped: the next pass reports them.
    pub fn of_table(header: &Header, reader: Reader, options: &Options) -> anyhow::Result<Vec<Survey>> {
        let mut surveys: Vec<Survey> =
            header.names.iter().chain(&header.constants).map(|_| Survey::default()).collect();
        let mut records = header.records(reader)?;

        let is_id = |name: &String| plain(name) == "customerid";
        let is_mapped_to_id =
            |name: &String| options.columns.iter().any(|(column, field)| column == name && is_id(field));
        let ids = header.names.iter().position(is_mapped_to_id).or_else(|| header.names.iter().position(is_id));

        // The set has only hashes, so that it copies no id.
        let mut seen = HashSet::new();
        let mut above = String::new();
        while header.advance(&mut records)? {
            let cells = header.cells(&records).unwrap_or_default();
            if let Some(index) = ids
                && let Some(id) = cells.get(index)
                && surveys[index].repeated.is_none()
                && seen.len() <= IDS_MAX
                && !seen.insert(xxh3_64(guard::code(id).as_bytes()))
            {
                surveys[index].repeated = Some(Sample { line: records.line, cell: (*id).to_owned() });
            }

            if let Some(first) = cells.first().filter(|first| **first != above) {
                surveys[0].runs += 1;
                (*first).clone_into(&mut above);
            }

            for (survey, cell) in surveys.iter_mut().zip(cells) {
                let guarded = guard::strip(cell);
                survey.has_guards |= guarded.is_some() && cell.starts_with('\'');
                let value = guarded.as_deref().unwrap_or(cell);
                if survey.values.len() <= VALUES_MAX && !survey.values.contains(value) {
                    survey.values.insert(value.to_owned());
                }
                if !value.is_empty() && cell != NULL && !is_formula_error(cell) {
                    survey.add(value, guarded.is_some(), records.line, header.separator);
                }
            }
        }

        if let Some(index) = ids {
            surveys[index].is_distinct = seen.len() <= IDS_MAX && surveys[index].repeated.is_none();
        }
        Ok(surveys)
    }

    fn add(&mut self, cell: &str, is_guarded: bool, line: usize, separator: u8) {
        let sample = || Sample { line, cell: cell.to_owned() };
        let found = Type::of(cell);
        self.types.entry(if is_guarded { Type::Text } else { found }).or_insert_with(|| (0, sample())).0 += 1;
        // Everything below is about punctuation that can have several meanings.
        if cell.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b' ') || date::is_iso(cell) {
            return;
        }

        self.lists.add(cell, matches!(found, Type::Number | Type::Date), sample);
        if number::is_whole_float(cell) {
            self.whole_float.get_or_insert_with(sample);
        }

        if list::is_piped(cell) {
            return cell
                .split('|')
                .map(str::trim)
                .for_each(|item| self.add_notation(item, Type::of(item), line, separator));
        }

        let bare = cell.trim_matches(['€', '$', '£', '¥', '%']);
        if bare.len() < cell.len() && Type::of(bare.trim()) == Type::Number {
            self.amount.get_or_insert_with(sample);
        }
        self.add_notation(cell, found, line, separator);
    }

    fn add_notation(&mut self, cell: &str, found: Type, line: usize, separator: u8) {
        let sample = || Sample { line, cell: cell.to_owned() };
        if found == Type::Date {
            let is_year_first = cell.as_bytes().get(..4).is_some_and(|year| year.iter().all(u8::is_ascii_digit));
            let shows_order = |date: &WrittenDate<'_>| date.needs_order() && !date.is_impossible();
            if !is_year_first && let Some(date) = WrittenDate::parse(cell).filter(shows_order) {
                self.order.add(date.order(), sample);
            }
        } else if cell.contains(['.', ',']) {
            // Only a fraction proves a mark: `10.100.200.250` may be an address. Between commas, "1,2" may be a list.
            let mark = match (number::parse(cell, Decimal::Point), number::parse(cell, Decimal::Comma)) {
                (None, None) => return,
                (Some(_), None) if cell.contains('.') => Some(Decimal::Point),
                (None, Some(_)) if cell.contains(',') && separator != b',' => Some(Decimal::Comma),
                _ => None,
            };
            self.decimal.add(mark, sample);
        }
    }

    /// Returns the common type of all non-empty cells, or text if they differ, with a sentence that gives the reason.
    pub fn infer(&self) -> (Type, String) {
        let mut types = self.types.iter();
        match (types.next(), types.next()) {
            (None, _) => (Type::Text, "no cell has a value".to_owned()),
            (Some((only, _)), None) => (*only, format!("every filled cell looks like {only}")),
            (Some((one, (_, first))), Some((other, (_, second)))) => {
                (Type::Text, format!("{first} is {one}, {second} is {other}"))
            }
        }
    }

    /// Returns true if the column says yes for some rows and no for others. An empty cell can stand for either answer.
    pub fn has_mixed_booleans(&self) -> bool {
        let has = |meaning| self.values.iter().any(|value| answer(value) == Some(meaning));
        let has_word = self.values.iter().any(|value| value.len() > 1 && answer(value).is_some());
        self.values.len() <= VALUES_MAX && (has(true) && has(false) || has_word && self.values.contains(""))
    }

    /// Counts the cells that have a value.
    pub fn filled(&self) -> usize {
        self.types.values().map(|(count, _)| count).sum()
    }

    /// Returns the type of most cells.
    pub fn commonest(&self) -> Option<Type> {
        self.types.iter().max_by_key(|(_, (count, _))| *count).map(|(found, _)| *found)
    }

    /// Returns the first filled cell.
    pub fn example(&self) -> Option<&str> {
        self.types.values().min_by_key(|(_, sample)| sample.line).map(|(_, sample)| sample.cell.as_str())
    }
}
