//! The flags that describe a file, from the command line and from a mapping file.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{anyhow, bail, ensure};
use clap::{Args, FromArgMatches, ValueEnum};
use encoding_rs::Encoding;
use proffer_engine::collections::SortDyn;

use super::advice::Flag;
use super::cell::{Type, answer};
use super::declared::plain;
use super::{quoted, quoted_few};
use crate::cli::config::to_argument;
use crate::cli::import::cell::date::DateOrder;
use crate::cli::import::cell::number::Decimal;

#[derive(Clone, Debug, Args)]
pub(super) struct Options {
    /// Kind of the lines: profiles, opt-outs, history, rows:SCHEMA, offers, creatives, channels or another kind of the catalog.
    /// Default: the file's name up to its first dot.
    #[arg(long)]
    pub kind: Option<String>,
    /// Import a column as this field, as in "Email Address=customerId". Without a field, skip the column. May be repeated.
    #[arg(long = "column", value_name = "COLUMN=FIELD", value_parser = parse_column, allow_hyphen_values = true)]
    pub columns: Vec<(String, String)>,
    /// Skip the columns that match no field of the kind. For profiles, skip new attributes unless another option names them.
    #[arg(long)]
    pub skip_unknown: bool,
    /// Give a field the same value in every row, as in status=active. May be repeated.
    #[arg(long, value_name = "FIELD=VALUE", value_parser = parse_constant)]
    pub set: Vec<(String, String)>,
    /// Import only the rows whose COLUMN equals VALUE, ignoring upper and lower case. Write COLUMN!=VALUE to skip those
    /// rows instead. If you repeat the option, a row must meet every condition.
    #[arg(long = "where", value_name = "COLUMN=VALUE", value_parser = parse_condition, allow_hyphen_values = true)]
    pub conditions: Vec<Condition>,
    /// Join consecutive rows that have the same value in this column. The first row gives the values, and the others add to lists.
    #[arg(long, value_name = "COLUMN", allow_hyphen_values = true)]
    pub group_by: Option<String>,
    /// Replace the parts that the file gives: attributes, segments or rows. By default an import adds and changes.
    #[arg(long)]
    pub replace: bool,
    /// Type of a column: text, number, boolean, date, list, object or json. May be repeated.
    #[arg(long = "type", value_name = "COLUMN=TYPE", value_parser = parse_type, allow_hyphen_values = true)]
    pub types: Vec<Setting<Type>>,
    /// Decimal mark of all columns or of one: point or comma. Needed only if the cells are ambiguous.
    #[arg(long, value_name = "[COLUMN=]MARK", value_parser = parse_setting::<Decimal>, allow_hyphen_values = true)]
    pub decimal: Vec<Setting<Decimal>>,
    /// Order of day and month in all columns or in one: dmy or mdy. Needed only if the cells are ambiguous.
    #[arg(long, value_name = "[COLUMN=]ORDER", value_parser = parse_setting::<DateOrder>, allow_hyphen_values = true)]
    pub dates: Vec<Setting<DateOrder>>,
    /// Character between the columns, or `tab`. Default: found from the header.
    #[arg(long, value_name = "CHARACTER", value_parser = parse_separator)]
    pub separator: Option<u8>,
    /// Encoding of files without a byte order mark, such as windows-1252 or shift_jis. Default: utf-8.
    #[arg(long, value_parser = parse_encoding)]
    pub encoding: Option<&'static Encoding>,
}

/// The row filter of one `--where` option.
#[derive(Clone, Debug)]
pub(super) struct Condition {
    pub column: String,
    value: String,
    is_negated: bool,
}

impl Condition {
    /// Returns true if the cell satisfies the condition. A word such as `no` also matches `false` and `0`.
    pub fn admits(&self, cell: &str) -> bool {
        let meaning = answer(&self.value).filter(|_| self.value.len() > 1);
        let is_equal = cell.to_lowercase() == self.value || meaning.is_some() && meaning == answer(cell);
        is_equal != self.is_negated
    }
}

/// The value of an option, for one column or for all columns.
#[derive(Clone, Debug)]
pub(super) struct Setting<T> {
    column: Option<String>,
    value: T,
}

/// Returns an option's value for a column: the value set for one of its `names`, or else the value for all columns.
pub(super) fn setting<T: Copy>(settings: &[Setting<T>], names: [&str; 2]) -> Option<T> {
    let find = |column| settings.iter().rfind(|setting| setting.column.as_deref() == column);
    names.into_iter().map(Some).chain([None]).find_map(find).map(|setting| setting.value)
}

impl Options {
    /// Reads a mapping file: TOML whose keys are the names of these options.
    pub fn read(path: &Path) -> anyhow::Result<Options> {
        let table: toml::Table = std::fs::read_to_string(path)?.parse()?;
        let mut arguments = Vec::new();
        for (name, value) in table {
            let name = name.replace('_', "-");
            let word = |value: &toml::Value| {
                to_argument(value)
                    .filter(|_| !value.is_array())
                    .ok_or_else(|| anyhow!("{name}: put the value in quotes"))
            };
            let values = if let Some(is_on) = value.as_bool() {
                arguments.extend(is_on.then(|| format!("--{name}")));
                Vec::new()
            } else if let Some(pairs) = value.as_table() {
                pairs.iter().map(|(key, value)| Ok(format!("{key}={}", word(value)?))).collect()
            } else {
                value.as_array().map_or(std::slice::from_ref(&value), Vec::as_slice).iter().map(word).collect()
            };
            for value in values {
                arguments.push(format!("--{name}={}", value?));
            }
        }
        Options::from_arguments(arguments)
    }

    /// Parses command-line flags into options.
    pub fn parse(flags: &[Flag]) -> anyhow::Result<Options> {
        let word = |Flag(name, value): &Flag| {
            value.as_ref().map_or_else(|| format!("--{name}"), |value| format!("--{name}={value}"))
        };
        Options::from_arguments(flags.iter().map(word).collect())
    }

    fn from_arguments(arguments: Vec<String>) -> anyhow::Result<Options> {
        let command = Options::augment_args(clap::Command::new("import").no_binary_name(true).disable_help_flag(true));
        let options = command.try_get_matches_from(arguments).and_then(|matches| Options::from_arg_matches(&matches));
        options.map_err(|error| {
            anyhow!("{}", error.to_string().lines().next().unwrap_or_default().trim_start_matches("error: "))
        })
    }

    /// Merges these options into `base`. On a conflict, `self` takes precedence.
    pub fn over(self, mut base: Options) -> Options {
        let is_target = |field: &String| {
            self.columns.iter().any(|(_, target)| !field.is_empty() && target == field)
                || self.set.iter().any(|(name, _)| name == field)
        };
        base.columns
            .retain(|(column, field)| !is_target(field) && self.columns.iter().all(|(other, _)| other != column));
        base.set.retain(|(field, _)| !is_target(field));
        base.conditions.retain(|old| self.conditions.iter().all(|new| new.column != old.column));
        Options {
            conditions: [base.conditions, self.conditions].concat(),
            kind: self.kind.or(base.kind),
            columns: [base.columns, self.columns].concat(),
            skip_unknown: self.skip_unknown || base.skip_unknown,
            set: [base.set, self.set].concat(),
            group_by: self.group_by.or(base.group_by),
            replace: self.replace || base.replace,
            types: [base.types, self.types].concat(),
            decimal: [base.decimal, self.decimal].concat(),
            dates: [base.dates, self.dates].concat(),
            separator: self.separator.or(base.separator),
            encoding: self.encoding.or(base.encoding),
        }
    }

    /// Returns the columns that `--type`, `--decimal` and `--dates` name.
    fn described(&self) -> impl Iterator<Item = &String> {
        fn named<T>(settings: &[Setting<T>]) -> impl Iterator<Item = &String> {
            settings.iter().filter_map(|setting| setting.column.as_ref())
        }
        named(&self.types).chain(named(&self.decimal)).chain(named(&self.dates))
    }

    /// Returns true if `--type`, `--decimal` or `--dates` names the column.
    pub fn names(&self, column: &str) -> bool {
        self.described().any(|name| name == column)
    }

    /// Fails if an option names a column that none of the files has.
    pub fn check_columns<'a>(&self, columns: impl Iterator<Item = &'a String>) -> anyhow::Result<()> {
        let columns: BTreeSet<_> = columns.filter(|name| !name.is_empty()).collect();
        ensure!(
            !columns.is_empty() || self.set.is_empty(),
            "--set is only for CSV files; remove it, and put the field in each JSON object"
        );
        let fields: BTreeSet<_> =
            self.columns.iter().map(|(_, field)| field).chain(self.set.iter().map(|(field, _)| field)).collect();
        let sources = self.columns.iter().map(|(column, _)| column).chain(&self.group_by);
        for name in sources.chain(self.described().filter(|name| !fields.contains(name))) {
            ensure!(
                !columns.is_empty(),
                "an option names the column {name:?}, but only CSV files have columns; remove the option"
            );
            if !columns.contains(name) {
                let mut nearest: Vec<_> = columns.iter().collect();
                nearest.sort_dyn_by_key(|column| !plain(column).contains(&plain(name)));
                bail!("there is no column {name:?}; the columns are {}", quoted_few(&nearest));
            }
        }
        Ok(())
    }
}

fn parse_column(text: &str) -> Result<(String, String), &'static str> {
    let (column, field) = text.rsplit_once('=').ok_or("must be COLUMN=FIELD, as in \"Email Address=customerId\"")?;
    Ok((column.trim().to_owned(), field.trim().to_owned()))
}

fn parse_constant(text: &str) -> Result<(String, String), &'static str> {
    let pair = text.split_once('=').filter(|(field, _)| !field.trim().is_empty());
    let (field, value) = pair.ok_or("must be FIELD=VALUE, as in status=active")?;
    Ok((field.trim().to_owned(), value.trim().to_owned()))
}

fn parse_condition(text: &str) -> Result<Condition, &'static str> {
    let (column, value) =
        parse_constant(text).map_err(|_| "must be COLUMN=VALUE or COLUMN!=VALUE, as in Status=active")?;
    let is_negated = column.ends_with('!');
    Ok(Condition { column: column.trim_end_matches('!').trim().to_owned(), value: value.to_lowercase(), is_negated })
}

fn parse_setting<T: ValueEnum>(text: &str) -> Result<Setting<T>, String> {
    let (column, word) = text.rsplit_once('=').map_or((None, text), |(column, word)| (Some(column.trim()), word));
    let value = T::from_str(word.trim(), true).map_err(|_| {
        let words = T::value_variants().iter().filter_map(T::to_possible_value);
        format!("must be one of {}, but is {word:?}", quoted(words.map(|word| word.get_name().to_owned())))
    })?;
    Ok(Setting { column: column.map(str::to_owned), value })
}

fn parse_type(text: &str) -> Result<Setting<Type>, String> {
    if text.contains('=') { parse_setting(text) } else { Err("must be COLUMN=TYPE, as in postcode=text".to_owned()) }
}

pub(super) fn parse_separator(text: &str) -> Result<u8, &'static str> {
    match text.as_bytes() {
        b"tab" | b"\\t" | b"\t" => Ok(b'\t'),
        [mark] if mark.is_ascii_punctuation() && *mark != b'"' => Ok(*mark),
        _ => Err("must be `tab`, or one punctuation mark other than a double quote"),
    }
}

fn parse_encoding(label: &str) -> Result<&'static Encoding, &'static str> {
    Encoding::for_label_no_replacement(label.as_bytes())
        .ok_or("must be the name of an encoding, such as windows-1252, shift_jis or utf-16le")
}
