//! Splits the body of an import into kinds and items. Items stay text, because a parsed catalog takes ten times the memory.

use proffer_engine::catalog::EntityKind;
use proffer_engine::fields::fault::{Fault, Faults};

use crate::limits::{BULK_LINES_MAX, IMPORT_KINDS_MAX, PARSED_BYTES_MAX, PARSED_CATALOG_BYTES_MAX};
use crate::problem::Problem;
use crate::wire::lines::{self, BadLines, Line};
use crate::wire::value::{fits_when_parsed, parsed_bytes, split};

/// The name of the field that holds the settings.
pub const SETTINGS: &str = "settings";

/// The kind of data in the lines of an import.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Entity(EntityKind),
    Profiles,
    OptOuts,
    History,
    /// Rows of the schema with this id or name.
    Rows(String),
    /// The object `settings`.
    Settings,
}

impl Kind {
    /// Parses the name of a kind, such as `offers`, `profiles` or `rows:customer`.
    pub(super) fn parse(word: &str) -> Option<Kind> {
        match word.strip_prefix("rows:") {
            Some("") => None,
            Some(schema) => Some(Kind::Rows(schema.to_owned())),
            None if word == "profiles" => Some(Kind::Profiles),
            None if word == "opt-outs" => Some(Kind::OptOuts),
            None if word == "history" => Some(Kind::History),
            None => EntityKind::parse(word).map(Kind::Entity),
        }
    }

    /// Returns the kind's position in the order in which an import plans and reports.
    pub(super) fn place(&self) -> usize {
        match self {
            Kind::Entity(kind) => kind.place(),
            Kind::Profiles | Kind::OptOuts => EntityKind::ALL.len(),
            Kind::Rows(_) => EntityKind::ALL.len() + 1,
            // A profile or a row has the customer's time zone.
            Kind::History => EntityKind::ALL.len() + 2,
            Kind::Settings => EntityKind::ALL.len() + 3,
        }
    }
}

/// The items of an import that have the same kind.
pub(crate) struct Batch<'b> {
    pub(crate) name: String,
    pub(super) kind: Kind,
    /// The line number and the text of each item.
    pub(super) items: Vec<(usize, &'b [u8])>,
}

impl Batch<'_> {
    /// Parses all items. Those that are not JSON objects go to `bad`.
    pub(crate) fn lines(&self, bad: &mut BadLines, pace: &dyn Fn()) -> Vec<Line> {
        let paced = self.items.iter().inspect(|_| pace());
        paced.filter_map(|(number, text)| lines::parse(*number, text, bad)).collect()
    }
}

/// Returns true if an import keeps the parsed lines of this kind of entity, because other lines depend on them.
pub(super) fn stays_parsed(kind: EntityKind) -> bool {
    matches!(kind, EntityKind::Flow | EntityKind::Schema)
}

/// Splits the body of `POST /import` into batches.
pub(crate) fn read_catalog(body: &[u8]) -> Result<Vec<Batch<'_>>, Problem> {
    let members = split(body, IMPORT_KINDS_MAX)?;
    if !body.trim_ascii_start().starts_with(b"{") {
        let message = "the body must be an object with one list for each kind of data, such as \"offers\"";
        return Err(Problem::invalid("", message));
    }

    let mut faults = Faults::new();
    if members.len() > IMPORT_KINDS_MAX {
        faults.add(format!("an import must have at most {IMPORT_KINDS_MAX} kinds; split it into several requests"));
    }

    let mut batches: Vec<Batch<'_>> = Vec::new();
    let mut count = 0;
    for (name, text) in members {
        match Kind::parse(&name) {
            _ if batches.iter().any(|batch| batch.name == name) => faults.add_at(&name, "must appear only once"),
            Some(kind) if text.starts_with(b"[") => {
                let parts = split(text, BULK_LINES_MAX.saturating_sub(count))?;
                count += parts.len();
                let items = (1..).zip(parts.into_iter().map(|(_, item)| item)).collect();
                batches.push(Batch { name, kind, items });
            }
            Some(_) => faults.add_at(&name, "must be a list"),
            None if name != SETTINGS => faults.add_at(&name, unknown_kind()),
            None if text.starts_with(b"{") => {
                batches.push(Batch { name, kind: Kind::Settings, items: vec![(1, text)] })
            }
            None => faults.add_at(&name, "must be an object"),
        }
    }

    if count > BULK_LINES_MAX {
        faults.add(format!("an import must have at most {BULK_LINES_MAX} lines; split it into several requests"));
    }
    Problem::check(faults)?;
    within_memory(batches)
}

/// Returns `batches`, unless parsing them would take too much memory.
pub(super) fn within_memory(batches: Vec<Batch<'_>>) -> Result<Vec<Batch<'_>>, Problem> {
    let message = "the body needs too much memory to parse; send it in parts, as `proffer import` does";
    if fits_in_memory(&batches) { Ok(batches) } else { Err(Problem::invalid("", message)) }
}

fn unknown_kind() -> String {
    let kinds: Vec<_> = EntityKind::ALL.iter().map(|kind| kind.as_str()).collect();
    format!(
        "is not a kind of data that can be imported; use one of profiles, opt-outs, history, rows:SCHEMA, {}",
        kinds.join(", ")
    )
}

/// Returns true if each item is small enough to parse, and so are all items together that stay parsed.
fn fits_in_memory(batches: &[Batch<'_>]) -> bool {
    let mut held = 0;
    for batch in batches {
        let mut texts = batch.items.iter().map(|(_, text)| *text);
        if !matches!(batch.kind, Kind::Entity(kind) if !stays_parsed(kind)) {
            held += texts.map(parsed_bytes).sum::<usize>();
        } else if !texts.all(|text| fits_when_parsed(text, PARSED_BYTES_MAX)) {
            return false;
        }
    }
    held <= PARSED_CATALOG_BYTES_MAX
}

/// Builds a fault that concerns a whole line instead of one field.
pub fn whole(message: &str) -> Fault {
    Fault { pointer: String::new(), message: message.to_owned() }
}
