//! The flags that describe a file.

use std::collections::BTreeSet;

use anyhow::ensure;
use clap::ValueEnum;
use encoding_rs::Encoding;

use super::cell::Type;
use super::date::DateOrder;
use super::number::Decimal;
use super::quoted;

#[derive(Debug, clap::Args)]
pub(super) struct Options {
    /// Kind of the lines: profiles, opt-outs, rows:SCHEMA, offers, creatives, channels or another kind of the catalogue.
    /// Default: the file's name up to its first dot.
    #[arg(long)]
    pub kind: Option<String>,
    /// Replace the parts that the file gives: attributes, segments or rows. By default an import adds and changes.
    #[arg(long)]
    pub replace: bool,
    /// Type of a column: text, number, boolean, date, list, object or json. May be repeated.
    #[arg(long = "type", value_name = "COLUMN=TYPE", value_parser = parse_type)]
    pub types: Vec<Setting<Type>>,
    /// Decimal mark of all columns or of one: point or comma. Needed only if the cells are ambiguous.
    #[arg(long, value_name = "[COLUMN=]MARK", value_parser = parse_setting::<Decimal>)]
    pub decimal: Vec<Setting<Decimal>>,
    /// Order of day and month in all columns or in one: dmy or mdy. Needed only if the cells are ambiguous.
    #[arg(long, value_name = "[COLUMN=]ORDER", value_parser = parse_setting::<DateOrder>)]
    pub dates: Vec<Setting<DateOrder>>,
    /// Character between the columns, or `tab`. Default: found from the header.
    #[arg(long, value_name = "CHARACTER", value_parser = parse_separator)]
    pub separator: Option<u8>,
    /// Encoding of files without a byte order mark, such as windows-1252 or shift_jis. Default: utf-8.
    #[arg(long, value_parser = parse_encoding)]
    pub encoding: Option<&'static Encoding>,
}

/// A value for one column, or for all.
#[derive(Clone, Debug)]
pub(super) struct Setting<T> {
    column: Option<String>,
    value: T,
}

/// Returns the value for this column, else the one for all.
pub(super) fn setting<T: Copy>(settings: &[Setting<T>], column: &str) -> Option<T> {
    let find = |column| settings.iter().rfind(|setting| setting.column.as_deref() == column);
    find(Some(column)).or_else(|| find(None)).map(|setting| setting.value)
}

impl Options {
    /// Refuses flags that name a column which no file has.
    pub fn check_columns<'a>(&self, columns: impl Iterator<Item = &'a String>) -> anyhow::Result<()> {
        fn named<T>(settings: &[Setting<T>]) -> impl Iterator<Item = &String> {
            settings.iter().filter_map(|setting| setting.column.as_ref())
        }
        let columns: BTreeSet<_> = columns.filter(|name| !name.is_empty()).collect();
        for name in named(&self.types).chain(named(&self.decimal)).chain(named(&self.dates)) {
            ensure!(!columns.is_empty(), "there is no column {name:?}: only CSV files have columns");
            ensure!(columns.contains(name), "there is no column {name:?}; the columns are {}", quoted(&columns));
        }
        Ok(())
    }
}

/// Writes a flag for a column so that it can be pasted into a shell.
pub(super) fn flag(name: &str, column: &str, value: impl std::fmt::Display) -> String {
    if column.chars().all(|letter| letter.is_alphanumeric() || "._-".contains(letter)) {
        format!("--{name} {column}={value}")
    } else {
        format!("--{name} '{}={value}'", column.replace('\'', r"'\''"))
    }
}

fn parse_setting<T: ValueEnum>(text: &str) -> Result<Setting<T>, String> {
    let (column, word) = text.rsplit_once('=').map_or((None, text), |(column, word)| (Some(column.trim()), word));
    let value = T::from_str(word.trim(), true).map_err(|_| {
        let words = T::value_variants().iter().filter_map(T::to_possible_value);
        format!("{word:?} is none of {}", quoted(words.map(|word| word.get_name().to_owned())))
    })?;
    Ok(Setting { column: column.map(str::to_owned), value })
}

fn parse_type(text: &str) -> Result<Setting<Type>, String> {
    if text.contains('=') { parse_setting(text) } else { Err("name column and type, as in postcode=text".to_owned()) }
}

pub(super) fn parse_separator(text: &str) -> Result<u8, &'static str> {
    match text.as_bytes() {
        b"tab" | b"\\t" | b"\t" => Ok(b'\t'),
        [mark] if mark.is_ascii_punctuation() && *mark != b'"' => Ok(*mark),
        _ => Err("give one punctuation mark, or `tab`"),
    }
}

fn parse_encoding(label: &str) -> Result<&'static Encoding, &'static str> {
    Encoding::for_label_no_replacement(label.as_bytes())
        .ok_or("give a name such as windows-1252, shift_jis or utf-16le")
}
