//! Writes the cells of a record as one JSON object.

use serde_json::Value;

use super::cell::{NULL, Type, close, write_text};
use super::columns::Column;

/// The operators of a condition whose value is a list.
const LIST_OPERATORS: [&str; 5] = ["in", "not_in", "any_of", "all_of", "between"];

/// The layout of a JSON object whose field values come from CSV columns.
pub(super) struct Template {
    /// The name of each field as JSON, with its colon, and the field's content.
    members: Vec<(Vec<u8>, Content)>,
    /// True if `--replace` applies to profiles. Attributes or segments without values are then sent as empty.
    replaces: bool,
}

enum Content {
    Cell(Box<Column>),
    Object(Template),
}

impl Template {
    /// Builds nested objects from the columns' field paths. No path may be a prefix of another path.
    pub fn new(columns: Vec<Column>, replaces: bool) -> Template {
        Template::nest(columns, 0, replaces)
    }

    fn nest(mut columns: Vec<Column>, depth: usize, replaces: bool) -> Template {
        let mut members = Vec::new();
        while let Some(first) = columns.first() {
            let name = first.declared.path[depth].clone();
            let content = if first.declared.path.len() == depth + 1 {
                Content::Cell(Box::new(columns.remove(0)))
            } else {
                let inner = columns.extract_if(.., |column| column.declared.path[depth] == name).collect();
                Content::Object(Template::nest(inner, depth + 1, replaces))
            };

            let mut key = Vec::new();
            write_text(&name, &mut key);
            key.push(b':');
            members.push((key, content));
        }
        Template { members, replaces }
    }

    /// Returns a record as JSON, or all of its errors. The `following` rows of its group add items to its lists.
    pub fn render(&self, cells: &[&str], following: &[Vec<&str>]) -> Result<Vec<u8>, Vec<String>> {
        let mut out = Vec::with_capacity(256);
        let mut faults = Vec::new();
        self.write(cells, following, &mut out, &mut faults);
        if faults.is_empty() { Ok(out) } else { Err(faults) }
    }

    /// Returns true if this object is a condition whose operator takes a list.
    fn compares_with_list(&self, cells: &[&str]) -> bool {
        self.members.iter().any(|(_, content)| {
            matches!(content, Content::Cell(column)
                if column.declared.path == ["config", "operator"] && LIST_OPERATORS.contains(&cells[column.index].trim()))
        })
    }

    fn write(&self, cells: &[&str], following: &[Vec<&str>], out: &mut Vec<u8>, faults: &mut Vec<String>) {
        out.push(b'{');
        for (key, content) in &self.members {
            let member_start = out.len();
            out.extend_from_slice(key);
            let value_start = out.len();

            match content {
                Content::Cell(column) => {
                    let cell = match cells[column.index] {
                        "" | NULL if self.replaces && column.declared.path == ["segments"] => "[]",
                        NULL if self.replaces => "",
                        cell => cell,
                    };
                    let is_list = key == b"\"value\":" && self.compares_with_list(cells);
                    if let Err(fault) = column.write(cell, is_list, out) {
                        faults.push(fault);
                    }

                    if column.conversion.to == Type::List && !following.is_empty() {
                        let mut items: Vec<Value> = serde_json::from_slice(&out[value_start..]).unwrap_or_default();
                        following.iter().for_each(|row| faults.extend(add_items(column, row, &mut items).err()));
                        if !items.is_empty() {
                            out.truncate(value_start);
                            out.extend_from_slice(Value::Array(items).to_string().as_bytes());
                        }
                    }
                }
                Content::Object(inner) => {
                    inner.write(cells, following, out, faults);
                    if !self.replaces && &out[value_start..] == b"{}" {
                        out.truncate(value_start);
                    }
                }
            }

            if out.len() == value_start { out.truncate(member_start) } else { out.push(b',') }
        }
        close(b'}', out);
    }
}

/// Adds the new items of a row's cell to a list.
fn add_items(column: &Column, row: &[&str], items: &mut Vec<Value>) -> Result<(), String> {
    let mut json = Vec::new();
    column.write(row[column.index], false, &mut json)?;
    for item in serde_json::from_slice::<Vec<Value>>(&json).unwrap_or_default() {
        if !items.contains(&item) {
            items.push(item);
        }
    }
    Ok(())
}
