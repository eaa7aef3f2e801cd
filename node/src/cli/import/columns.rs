//! Chooses one type for each column: by `--type`, else the schema, else the tenant's attribute, else the cells.

use anyhow::ensure;

use super::cell::{Conversion, NULL, Type, is_formula_error};
use super::date::DateOrder;
use super::declared::{Declared, Tenant};
use super::kind::Kind;
use super::number::{self, Decimal};
use super::options::{Options, flag, setting};
use super::quoted;
use super::records::Header;
use super::survey::{Survey, shorten};
use crate::cli::table::new_table;

/// A named column with its type.
pub(super) struct Column {
    pub index: usize,
    pub name: String,
    pub declared: Declared,
    pub warning: Option<String>,
    conversion: Conversion,
    reason: String,
    example: Option<String>,
}

/// Plans all named columns. The error lists every column that needs a decision.
pub(super) fn plan(
    header: &Header,
    surveys: &[Survey],
    kind: &Kind,
    tenant: &Tenant,
    options: &Options,
) -> anyhow::Result<Vec<Column>> {
    let (mut columns, mut faults) = (Vec::<Column>::new(), Vec::new());
    let mut lacks_id = matches!(kind, Kind::Profiles | Kind::OptOuts);
    for (index, name) in header.names.iter().enumerate().filter(|(_, name)| !name.is_empty()) {
        let planned = tenant.declare(kind, name).and_then(|mut declared| {
            // Beside `customerId`, a column `customer_id` is an attribute.
            if *kind == Kind::Profiles
                && matches!(&declared.path[..], [exact] if exact != name && header.names.contains(exact))
            {
                declared = tenant.attribute(name);
            }
            lacks_id &= !declared.is_key;
            let overlaps = |other: &&Column| other.declared.path.iter().zip(&declared.path).all(|(a, b)| a == b);
            match columns.iter().find(overlaps) {
                Some(other) => Err(format!("sets the same value as {:?}; keep one of them", other.name)),
                None => Column::new(index, name, declared, &surveys[index], options),
            }
        });
        match planned {
            Ok(column) => columns.push(column),
            Err(fault) => faults.push(format!("column {name:?}: {fault}")),
        }
    }
    if lacks_id {
        faults.insert(0, format!("column \"customerId\" is missing; the header has {}", quoted(&header.names)));
    }
    ensure!(faults.is_empty(), "nothing of it was written; {}\n  {}", header.assumption(), faults.join("\n  "));
    Ok(columns)
}

/// Asks about a new attribute that rules would miss: `Consent` beside `consent`, or `vip|excluded` as one text.
fn check_new(name: &str, declared: &Declared, survey: &Survey, to: Type) -> Result<(), String> {
    if let Some(twin) = &declared.twin {
        return Err(format!(
            "is new, but profiles have {twin:?}; rename the column, or give {} to have both",
            flag("type", name, to)
        ));
    }
    match &survey.piped {
        Some(cell) if declared.claims.is_empty() && declared.path[0] == "attributes" => Err(format!(
            "{cell} may be a list; give {} or {}",
            flag("type", name, Type::List),
            flag("type", name, Type::Text)
        )),
        _ => Ok(()),
    }
}

/// Returns the table that a dry run prints.
pub(super) fn describe(columns: &[Column]) -> comfy_table::Table {
    let mut table = new_table(&["column", "type", "why", "example"]);
    for column in columns {
        let example = column.example.as_deref().map(|cell| {
            let mut json = Vec::new();
            let written = column.write(cell, &mut json).map_or("refused".into(), |()| String::from_utf8_lossy(&json));
            format!("{} → {}", shorten(cell), shorten(&written))
        });
        table.add_row([&column.name, &column.conversion.to.to_string(), &column.reason, &example.unwrap_or_default()]);
    }
    table
}

impl Column {
    fn new(index: usize, name: &str, declared: Declared, survey: &Survey, options: &Options) -> Result<Column, String> {
        let given = setting(&options.types, name);
        let (to, reason) = match given {
            Some(to) => (to, format!("--type says {to}")),
            None => declared.claims.first().cloned().unwrap_or_else(|| survey.infer()),
        };
        if given.is_none() {
            check_new(name, &declared, survey, to)?;
        }
        // A column of empty cells and nulls writes no value, so it conflicts with nothing.
        let conflict = declared.claims.iter().find(|(other, _)| !other.agrees_with(to) && !survey.types.is_empty());
        let warning = match (conflict, given) {
            (Some((_, other)), _) if declared.is_fixed => {
                return Err(format!("{reason}, but {other}; leave out --type"));
            }
            (Some((second, other)), None) => {
                let flags = [to, *second].map(|choice| flag("type", name, choice));
                return Err(format!("{reason}, but {other}; choose with {}", flags.join(" or ")));
            }
            (Some((_, other)), Some(_)) => {
                Some(format!("{reason}, but {other}; profiles outside this file keep their type"))
            }
            (None, None) if to == Type::Text && !declared.is_fixed => {
                // Digits in an attribute that is known as text are usual: postcodes.
                let is_odd = |most: &Type| *most != to && (*most != Type::Number || declared.claims.is_empty());
                let warn =
                    |most| format!("is text, because {reason}; if that is wrong, give {}", flag("type", name, most));
                let piped = || {
                    survey
                        .piped
                        .as_ref()
                        .map(|cell| format!("{cell} is one text; for a list give {}", flag("type", name, Type::List)))
                };
                let amount = || {
                    survey
                        .amount
                        .as_ref()
                        .map(|cell| format!("{cell} is text; for a number, save the column without the sign"))
                };
                survey.commonest().filter(is_odd).map(warn).or_else(piped).or_else(amount)
            }
            (None, _) => survey
                .repeated
                .as_ref()
                .map(|id| format!("{id} has an earlier row; where they disagree, the later one wins")),
        };
        let ask = |doubt: String, option: &str, choices: [(&str, &str); 2]| {
            let flags = choices.map(|(value, meaning)| format!("{} ({meaning})", flag(option, name, value)));
            let or_text =
                if declared.is_fixed { String::new() } else { format!(" or {}", flag("type", name, Type::Text)) };
            format!("{doubt}; give {}{or_text}", flags.join(" or "))
        };
        let (mut decimal, mut order) = (setting(&options.decimal, name), setting(&options.dates, name));
        if matches!(to, Type::Number | Type::Json) && decimal.is_none() {
            let choices = [("point", "as in 1,234.5"), ("comma", "as in 1.234,5")];
            decimal = survey.decimal.notation().map_err(|doubt| ask(doubt, "decimal", choices))?;
        }
        if matches!(to, Type::Date | Type::Json) && order.is_none() {
            let choices = [("dmy", "day first"), ("mdy", "month first")];
            order = survey.order.notation().map_err(|doubt| ask(doubt, "dates", choices))?;
        }
        let (decimal, order) = (decimal.unwrap_or(Decimal::Point), order.unwrap_or(DateOrder::Dmy));
        let conversion = Conversion { to, items: declared.items.unwrap_or(Type::Text), decimal, order };
        let example = survey.example().map(str::to_owned);
        Ok(Column { index, name: name.to_owned(), declared, warning, conversion, reason, example })
    }

    /// Appends the JSON of a cell, or returns its fault. An empty cell appends nothing.
    pub fn write(&self, cell: &str, out: &mut Vec<u8>) -> Result<(), String> {
        let Column { name, declared, reason, .. } = self;
        match cell {
            "" | NULL if declared.is_required => Err(format!("column {name:?}: needs a value")),
            "" | NULL => {
                out.extend_from_slice(cell.as_bytes());
                Ok(())
            }
            _ if is_formula_error(cell) => {
                Err(format!("column {name:?}: {cell} is the error of a formula; correct or empty the cell"))
            }
            _ if declared.is_key && number::is_rounded(cell) => Err(format!(
                "column {name:?}: a spreadsheet has rounded the id to {cell}; load the original ids there as text, and save again"
            )),
            _ => self.conversion.write(cell, out).map_err(|fault| {
                let or_text = if declared.is_fixed {
                    String::new()
                } else {
                    format!(", or give {}", flag("type", name, Type::Text))
                };
                format!("column {name:?}: {:?} {fault}, but {reason}; correct the cell{or_text}", shorten(cell))
            }),
        }
    }
}
