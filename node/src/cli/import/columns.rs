//! Chooses one type for each column: by `--type`, else the schema, else the tenant's attribute, else the cells.

use super::advice::{Question, flag};
use super::cell::{Conversion, NULL, Type, answer, is_formula_error};
use super::declared::Declared;
use super::guard;
use super::list::{Suspicion, names_list};
use super::options::{Options, setting};
use super::plan::Mapped;
use super::survey::{Survey, shorten};
use crate::cli::import::cell::date::DateOrder;
use crate::cli::import::cell::number::{self, Decimal};
use crate::cli::table::new_table;

/// A named column with its type.
pub(super) struct Column {
    pub index: usize,
    pub name: String,
    pub declared: Declared,
    pub warning: Option<String>,
    pub conversion: Conversion,
    is_renamed: bool,
    has_guards: bool,
    reason: String,
    example: Option<String>,
}

/// Fails for a column that rules would not match: a new `Consent` beside an existing `consent`, or a likely list such
/// as `vip|excluded` read as text. Returns a warning if a list is only possible, or the field cannot hold a list.
fn check_text(names: [&str; 2], declared: &Declared, survey: &Survey, to: Type) -> Result<Option<String>, Question> {
    let [_, name] = names;
    if let Some(twin) = &declared.twin {
        let rename = flag("column", name, twin);
        let keep = flag("type", name, to);
        let message = format!(
            "would create a new attribute, but profiles have {twin:?}; \
             add {rename} to use that attribute, or {keep} to keep both"
        );
        return Err(Question { message, answer: vec![rename] });
    }

    let [list, text] = [Type::List, Type::Text].map(|to| flag("type", name, to));
    let is_text = matches!(to, Type::Text | Type::Json) && !declared.is_key;
    match survey.lists.suspicion(names, survey.filled()).filter(|_| is_text) {
        // Such a column reads all notations as lists, except the one with commas.
        Some(Suspicion::Likely(cell) | Suspicion::Possible(cell)) if to == Type::Json => {
            let is_one_text = Type::of(&cell.cell) == Type::Text && !cell.cell.contains(['|', '"', '\'', '[', '{']);
            Ok(is_one_text
                .then(|| format!("{cell} is imported as a single text value; for a list, put | between its items")))
        }
        Some(Suspicion::Likely(cell)) if declared.is_fixed => Ok(Some(format!(
            "{cell} looks like a list, but is imported as a single text value, because the field does not accept lists"
        ))),
        Some(Suspicion::Likely(cell)) => {
            Err(Question { message: format!("{cell} may be a list; give {list} or {text}"), answer: vec![list] })
        }
        Some(Suspicion::Possible(cell)) if !declared.is_fixed => {
            Ok(Some(format!("{cell} is imported as a single text value; add {list} for a list, or {text} to confirm")))
        }
        Some(Suspicion::Possible(_)) | None => Ok(None),
    }
}

/// Returns the table of column types that a dry run prints.
pub(super) fn describe(columns: &[Column]) -> comfy_table::Table {
    let mut table = new_table(&["column", "type", "why", "example"]);
    for column in columns {
        let example = column.example.as_deref().map(|cell| {
            let mut json = Vec::new();
            let written =
                column.write(cell, false, &mut json).map_or("refused".into(), |()| String::from_utf8_lossy(&json));
            format!("{} → {}", shorten(cell), shorten(&written))
        });
        let field = column.declared.path.join(".");
        let name = if column.is_renamed { format!("{} → {field}", column.name) } else { column.name.clone() };
        table.add_row([&name, &column.conversion.to.to_string(), &column.reason, &example.unwrap_or_default()]);
    }
    table
}

impl Column {
    pub fn new(mapped: &Mapped, declared: Declared, survey: &Survey, options: &Options) -> Result<Column, Question> {
        let name = mapped.name;
        let names = [mapped.target, mapped.name];
        let given = setting(&options.types, names);
        let (to, reason) = match given {
            Some(to) => (to, format!("--type says {to}")),
            None => declared.claims.first().cloned().unwrap_or_else(|| survey.infer()),
        };

        if let Some(id) = survey.whole_float.as_ref().filter(|_| declared.is_key && to == Type::Text && given.is_none())
        {
            let message = format!(
                "the id {id} was saved as a float, so it would not match the whole number; \
                 save the ids as text or integers (in pandas: dtype=str or \"Int64\"), or give {} to keep them as they are",
                flag("type", name, Type::Text)
            );
            return Err(Question { message, answer: Vec::new() });
        }

        let list_warning = if given.is_none() { check_text(names, &declared, survey, to)? } else { None };
        let mark = if to == Type::List { survey.lists.mark() } else { '|' };

        // A column of empty cells and nulls writes no value, so it conflicts with nothing.
        let conflict = declared.claims.iter().find(|(other, _)| !other.agrees_with(to) && !survey.types.is_empty());
        let warning = match (conflict, given) {
            (Some((_, other)), _) if declared.is_fixed => {
                return Err(Question {
                    message: format!("{reason}, but {other}; leave out --type"),
                    answer: Vec::new(),
                });
            }
            (Some((second, other)), None) => {
                let [first, second] = [to, *second].map(|choice| flag("type", name, choice));
                let message = format!("{reason}, but {other}; choose with {first} or {second}");
                return Err(Question { message, answer: vec![first] });
            }
            (Some((_, other)), Some(_)) => Some(format!(
                "{reason}, but {other}; profiles outside this file keep their type, so import them with the same \
                 --type too"
            )),
            (None, None) if to == Type::Text && !declared.is_fixed => {
                // Digits in an attribute that is known as text are usual: postcodes.
                let is_odd = |common_type: &Type| {
                    *common_type != to && (*common_type != Type::Number || declared.claims.is_empty())
                };
                let warn = |common_type| {
                    format!("is text, because {reason}; if that is wrong, give {}", flag("type", name, common_type))
                };
                let amount = || {
                    survey.amount.as_ref().map(|cell| {
                        format!("{cell} is text; for a number, save the column without the currency or percent sign")
                    })
                };
                survey.commonest().filter(is_odd).map(warn).or_else(amount)
            }
            (None, None) if mark != '|' && !names_list(names) && !declared.is_fixed => Some(format!(
                "list items are split at {mark:?}; if an item can contain that character, separate the items with |"
            )),
            (None, _) => survey
                .repeated
                .as_ref()
                .filter(|_| options.group_by.is_none())
                .map(|id| format!("{id} has an earlier row; where they disagree, the later one wins")),
        };
        let warning = list_warning.or(warning);

        let ask = |doubt: String, option: &'static str, choices: [(&str, &str); 2]| {
            let flags = choices.map(|(value, meaning)| format!("{} ({meaning})", flag(option, name, value)));
            let or_text =
                if declared.is_fixed { String::new() } else { format!(" or {}", flag("type", name, Type::Text)) };
            let answer = vec![flag(option, name, choices[0].0)];
            Question { message: format!("{doubt}; give {}{or_text}", flags.join(" or ")), answer }
        };

        let mut decimal = setting(&options.decimal, names);
        let mut order = setting(&options.dates, names);
        if matches!(to, Type::Number | Type::Json) && decimal.is_none() {
            let choices = [("point", "as in 1,234.5"), ("comma", "as in 1.234,5")];
            decimal = survey.decimal.notation().map_err(|doubt| ask(doubt, "decimal", choices))?;
        }
        if matches!(to, Type::Date | Type::Json) && order.is_none() {
            let choices = [("dmy", "day first"), ("mdy", "month first")];
            order = survey.order.notation().map_err(|doubt| ask(doubt, "dates", choices))?;
        }

        let decimal = decimal.unwrap_or(Decimal::Point);
        let order = order.unwrap_or(DateOrder::Dmy);
        let conversion = Conversion { to, items: declared.items.unwrap_or(Type::Text), mark, decimal, order };

        let example = survey.example().map(str::to_owned);
        let index = mapped.index;
        let is_renamed = mapped.target != name;
        let has_guards = survey.has_guards;
        Ok(Column {
            index,
            name: name.to_owned(),
            declared,
            warning,
            conversion,
            is_renamed,
            has_guards,
            reason,
            example,
        })
    }

    /// Appends a non-empty cell to `out` as JSON, or returns its error. With `is_list`, a single value becomes a list.
    pub fn write(&self, cell: &str, is_list: bool, out: &mut Vec<u8>) -> Result<(), String> {
        let Column { name, declared, reason, .. } = self;
        let mut conversion = self.conversion;
        let (value, is_guarded) = match guard::strip(cell) {
            Some(value) => (value, true),
            None => (if declared.is_key || self.has_guards { guard::code(cell) } else { cell.into() }, false),
        };

        if is_guarded && conversion.to == Type::Json {
            conversion.to = Type::Text;
        }
        if is_list && conversion.to != Type::List {
            conversion = Conversion { to: Type::List, items: conversion.to, ..conversion };
        }

        let is_active = if declared.is_status { answer(&value) } else { None };
        let cell = is_active.map_or(&*value, |is_active| if is_active { "active" } else { "paused" });
        match cell {
            "" | NULL if declared.is_required => Err(format!("column {name:?}: needs a value")),
            "" => Ok(()),
            NULL if !is_guarded => {
                out.extend_from_slice(cell.as_bytes());
                Ok(())
            }
            _ if is_formula_error(cell) => {
                Err(format!("column {name:?}: {cell} is a spreadsheet formula error; correct or empty the cell"))
            }
            _ if declared.is_key && number::is_rounded(cell) => Err(format!(
                "column {name:?}: a spreadsheet has rounded the id to {cell}; load the original ids there as text, and save again"
            )),
            _ => conversion.write(cell, out).map_err(|fault| {
                let or_text = if declared.is_fixed || is_list {
                    String::new()
                } else {
                    format!(", or give {}", flag("type", name, Type::Text))
                };
                format!("column {name:?}: {:?} {fault}, but {reason}; correct the cell{or_text}", shorten(cell))
            }),
        }
    }
}
