//! Writes the cells of a record as one JSON object.

use super::cell::{NULL, close, write_text};
use super::columns::Column;

/// An object whose members come from columns.
pub(super) struct Template {
    members: Vec<Member>,
    /// True if the lines replace parts of profiles. Then a part without values is sent empty.
    replaces: bool,
}

struct Member {
    name: String,
    content: Content,
}

enum Content {
    Cell(Box<Column>),
    Object(Template),
}

impl Template {
    /// Nests the columns by their paths. No path may begin with another.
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
            members.push(Member { name, content });
        }
        Template { members, replaces }
    }

    /// Returns the JSON of a record, or all of its faults.
    pub fn render(&self, cells: &[&str]) -> Result<Vec<u8>, Vec<String>> {
        let (mut out, mut faults) = (Vec::with_capacity(256), Vec::new());
        self.write(cells, &mut out, &mut faults);
        if faults.is_empty() { Ok(out) } else { Err(faults) }
    }

    fn write(&self, cells: &[&str], out: &mut Vec<u8>, faults: &mut Vec<String>) {
        out.push(b'{');
        for member in &self.members {
            let member_start = out.len();
            write_text(&member.name, out);
            out.push(b':');
            let value_start = out.len();
            match &member.content {
                Content::Cell(column) => {
                    let cell = match cells[column.index] {
                        "" | NULL if self.replaces && column.declared.path == ["segments"] => "[]",
                        NULL if self.replaces => "",
                        cell => cell,
                    };
                    faults.extend(column.write(cell, out).err());
                }
                Content::Object(inner) => {
                    inner.write(cells, out, faults);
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
