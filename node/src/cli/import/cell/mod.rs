//! The types of CSV cells, and their conversion to JSON.

pub(super) mod date;
pub(super) mod number;

use std::fmt;

use proffer_api::wire::value;

use super::{guard, list};
use crate::cli::import::cell::date::{DateOrder, WrittenDate};
use crate::cli::import::cell::number::{DIGITS_MAX, Decimal};

/// The cell text that removes a value.
pub(super) const NULL: &str = "null";

/// The words that spreadsheets save for true and false, in their languages.
const BOOLEANS: [(&str, &str); 14] = [
    ("true", "false"),
    ("wahr", "falsch"),
    ("vrai", "faux"),
    ("verdadero", "falso"),
    ("verdadeiro", "falso"),
    ("vero", "falso"),
    ("waar", "onwaar"),
    ("sant", "falskt"),
    ("sand", "falsk"),
    ("sann", "usann"),
    ("tosi", "epätosi"),
    ("prawda", "fałsz"),
    ("pravda", "nepravda"),
    ("истина", "ложь"),
];
/// The length of the longest of those words, in bytes.
const BOOLEAN_BYTES_MAX: usize = "истина".len();
/// The error values of failed spreadsheet formulas, without their trailing `!` or `?`.
const ERRORS: [&str; 12] =
    ["#N/A", "#NV", "#N/D", "#REF", "#BEZUG", "#VALUE", "#WERT", "#VALEUR", "#DIV/0", "#NAME", "#NUM", "#ZAHL"];
/// Words such as yes and no, which are read as booleans only in a boolean column.
const ANSWERS: [(&str, &str); 7] =
    [("yes", "no"), ("y", "n"), ("1", "0"), ("t", "f"), ("ja", "nein"), ("oui", "non"), ("sí", "no")];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub(super) enum Type {
    Text,
    Number,
    Boolean,
    Date,
    List,
    Object,
    /// The type is inferred for each cell separately. A cell may hold any JSON value.
    Json,
}

impl Type {
    /// Infers the type of a non-empty cell from its text alone.
    pub fn of(cell: &str) -> Type {
        let is_number = || {
            let has_exponent = cell.bytes().any(|byte| matches!(byte, b'e' | b'E'));
            let is_code = has_exponent || (cell.len() > DIGITS_MAX && number::is_digits(cell));
            !is_code && [Decimal::Point, Decimal::Comma].into_iter().any(|mark| number::parse(cell, mark).is_some())
        };
        match cell.as_bytes().first() {
            Some(b'0'..=b'9') if date::is_iso(cell) => Type::Date,
            Some(b'0'..=b'9' | b'-') if is_number() => Type::Number,
            Some(b'0'..=b'9') if WrittenDate::parse(cell).is_some() => Type::Date,
            Some(b'0'..=b'9') => Type::Text,
            Some(b'[') if is_json(cell) => Type::List,
            Some(b'{') if is_json(cell) => Type::Object,
            // Danish for true, and a color in English.
            _ if cell == "sand" || cell == "Sand" => Type::Text,
            _ if boolean(cell, &BOOLEANS).is_some() => Type::Boolean,
            _ => Type::Text,
        }
    }

    /// Returns true if one attribute can hold both types. Dates are stored as text.
    pub fn agrees_with(self, other: Type) -> bool {
        self == other || matches!((self.min(other), self.max(other)), (Type::Text, Type::Date) | (_, Type::Json))
    }
}

impl fmt::Display for Type {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&format!("{self:?}").to_lowercase())
    }
}

pub(super) fn is_formula_error(cell: &str) -> bool {
    cell.starts_with('#') && ERRORS.contains(&cell.trim_end_matches(['!', '?']))
}

fn is_json(cell: &str) -> bool {
    value::read(cell.as_bytes()).is_ok()
}

fn boolean(cell: &str, words: &[(&str, &str)]) -> Option<bool> {
    if cell.len() > BOOLEAN_BYTES_MAX {
        return None;
    }

    let lower = (!cell.is_ascii()).then(|| cell.to_lowercase());
    let cell = lower.as_deref().unwrap_or(cell);
    // The first letter rules out most words at once.
    let first = cell.bytes().next().map(|byte| byte.to_ascii_lowercase());
    let is = |word: &str| word.bytes().next() == first && cell.eq_ignore_ascii_case(word);
    words.iter().find(|(yes, no)| is(yes) || is(no)).map(|(yes, _)| is(yes))
}

/// Parses a cell of a boolean column. Also accepts words such as `yes`, `n` and `1`.
pub(super) fn answer(cell: &str) -> Option<bool> {
    boolean(cell, &BOOLEANS).or_else(|| boolean(cell, &ANSWERS))
}

/// The rules that turn the cells of one column into JSON.
#[derive(Clone, Copy, Debug)]
pub(super) struct Conversion {
    pub to: Type,
    /// The type of a list's items.
    pub items: Type,
    /// The separator between a list's items.
    pub mark: char,
    pub decimal: Decimal,
    pub order: DateOrder,
}

impl Conversion {
    /// Appends a non-empty cell to `out` as single-line JSON, or returns the reason why the cell is invalid.
    pub fn write(self, cell: &str, out: &mut Vec<u8>) -> Result<(), String> {
        let mismatch = || format!("is {}", Type::of(cell));
        match self.to {
            Type::Number => {
                let json = number::parse(cell, self.decimal).ok_or_else(|| match Type::of(cell) {
                    Type::Number => "uses a different decimal mark than its column (see --decimal)".to_owned(),
                    Type::Text if number::is_digits(cell) => "is text (as a number, it would lose digits)".to_owned(),
                    Type::Text | Type::Boolean | Type::Date | Type::List | Type::Object | Type::Json => mismatch(),
                })?;
                out.extend_from_slice(json.as_bytes());
            }
            Type::Boolean => {
                let is_true = answer(cell).ok_or_else(mismatch)?;
                out.extend_from_slice(if is_true { b"true" } else { b"false" });
            }
            Type::Date if date::is_iso(cell) => write_text(cell, out),
            Type::Date => write_text(&WrittenDate::parse(cell).ok_or_else(mismatch)?.to_iso(self.order)?, out),
            Type::List | Type::Object if Type::of(cell) == self.to => write_json(cell, out),
            Type::List => self.write_list(cell, out)?,
            Type::Object => return Err(mismatch()),
            Type::Json if matches!(Type::of(cell), Type::Number | Type::Boolean | Type::Date) => {
                Conversion { to: Type::of(cell), ..self }.write(cell, out)?
            }
            Type::Json if is_json(cell) => write_json(cell, out),
            Type::Json if list::is_piped(cell) || list::parse_enclosed(cell).is_some_and(|items| items.len() > 1) => {
                Conversion { items: Type::Json, mark: '|', ..self }.write_list(cell, out)?
            }
            Type::Text | Type::Json => write_text(cell, out),
        }
        Ok(())
    }

    fn write_list(self, cell: &str, out: &mut Vec<u8>) -> Result<(), String> {
        let items = match list::parse_enclosed(cell) {
            Some(items) => items,
            None if cell.starts_with(['[', '{']) && !cell.contains('|') => {
                return Err(format!("is {}", Type::of(cell)));
            }
            None if !cell.contains(self.mark) && cell.contains(list::MARKS) => {
                return Err(format!("needs {} between its items, or the form [\"a, b\"]", self.mark));
            }
            None => cell
                .split(self.mark)
                .map(str::trim)
                .map(|item| (guard::value(item).into_owned(), guard::strip(item).is_some()))
                .collect(),
        };
        let items: Vec<_> = items.into_iter().filter(|(item, _)| !item.is_empty()).collect();

        // The items of one list have one type: `10115|01067` are both text.
        let mut types = items.iter().map(|(item, is_text)| if *is_text { Type::Text } else { Type::of(item) });
        let shared = types.next().filter(|first| types.all(|other| other == *first)).unwrap_or(Type::Text);
        let to = if self.items == Type::Json { shared } else { self.items };

        out.push(b'[');
        for (item, _) in &items {
            Conversion { to, items: Type::Text, ..self }.write(item, out)?;
            out.push(b',');
        }
        close(b']', out);
        Ok(())
    }
}

pub(super) fn write_text(text: &str, out: &mut Vec<u8>) {
    let needs_escape = |byte: u8| byte < b' ' || byte == b'"' || byte == b'\\';
    if text.bytes().any(needs_escape) {
        return serde_json::to_writer(out, text).expect("text can be written to memory");
    }

    out.push(b'"');
    out.extend_from_slice(text.as_bytes());
    out.push(b'"');
}

fn write_json(json: &str, out: &mut Vec<u8>) {
    out.extend(json.bytes().filter(|byte| !matches!(byte, b'\r' | b'\n')));
}

/// Closes a JSON list or object in `out`: removes a trailing comma, and appends `bracket`.
pub(super) fn close(bracket: u8, out: &mut Vec<u8>) {
    out.pop_if(|last| *last == b',');
    out.push(bracket);
}
