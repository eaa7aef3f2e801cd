//! Decides which column of a table gives which field, and finds the options that an unclear table needs.

use std::collections::BTreeSet;

use super::advice::{Flag, Question, Unclear, flag};
use super::columns::Column;
use super::declared::{Declared, Tenant, plain};
use super::kind::Kind;
use super::options::Options;
use super::quoted_few;
use super::subscribers::{self, Consents};
use super::survey::Survey;
use crate::cli::import::source::records::Header;

/// Column names that other tools use for the customer id, with the most likely name first.
const ID_NAMES: [&str; 8] = ["userid", "externalid", "contactid", "customer", "id", "emailaddress", "email", "mail"];
/// Maximum number of planning attempts. Settling one ambiguity can reveal another, such as a renamed column's type.
const ROUNDS_MAX: usize = 5;

/// A CSV table after the first pass, which surveys its columns.
pub(super) struct Table<'a> {
    pub header: &'a Header,
    pub surveys: &'a [Survey],
    pub kind: &'a Kind,
    pub tenant: &'a Tenant,
    /// True if the command has a table of profiles, whose new attributes `--skip-unknown` would skip too.
    pub has_profiles: bool,
}

/// The columns that are imported, and the names of the skipped columns.
pub(super) struct Plan {
    pub columns: Vec<Column>,
    pub skipped: Vec<String>,
}

/// A CSV column or a `--set` constant, and the name of the field that it is imported into.
pub(super) struct Mapped<'a> {
    pub index: usize,
    pub name: &'a str,
    pub target: &'a str,
    /// True if an option names the field that the column is imported as.
    is_explicit: bool,
}

impl Table<'_> {
    /// Chooses the field and type of each column. Fails with all ambiguities, including those behind suggested options.
    pub fn plan(&self, options: &Options) -> anyhow::Result<Plan> {
        let mut options = options.clone();
        let mut asked = Unclear::default();
        for _ in 0..ROUNDS_MAX {
            let unclear = match self.try_plan(&options) {
                Ok(plan) if asked.0.is_empty() => return Ok(plan),
                Ok(_) => break,
                Err(unclear) => unclear,
            };
            let answers = unclear.answers();
            asked.0.extend(unclear.0);
            let Some(answers) = answers else { break };
            options = Options::parse(&answers)?.over(options);
        }
        Err(asked.into())
    }

    fn try_plan(&self, options: &Options) -> Result<Plan, Unclear> {
        let mapped = self.mapped(options);
        let declared: Vec<_> = mapped.iter().map(|column| self.tenant.declare(self.kind, column.target)).collect();
        let all =
            || mapped.iter().zip(&declared).filter_map(|(column, declared)| Some((column, declared.as_ref().ok()?)));
        if let Some(question) = self.ask_for_identity(&all().collect::<Vec<_>>(), options) {
            return Err(Unclear(vec![question]));
        }

        let mut plan = Plan { columns: Vec::new(), skipped: Vec::new() };
        let mut questions = Vec::new();
        let is_choice =
            |column: &Mapped, its: &Declared| its.path == ["optedOut"] && column.index < self.header.names.len();
        let opts_all_out = *self.kind == Kind::OptOuts && !all().any(|(column, its)| is_choice(column, its));
        let mut unknown = Vec::new();
        let mut hints = BTreeSet::new();
        let mut ignored = Vec::new();

        for (column, declared) in mapped.iter().zip(declared.clone()) {
            let Mapped { name, target, is_explicit, .. } = *column;
            let is_tested = options.conditions.iter().any(|condition| condition.column == name);
            let mut ask =
                |message, answer| questions.push(Question { message: format!("column {name:?}: {message}"), answer });

            // A column that an option names has precedence. So has `customerId` over `customer_id`.
            let is_displaced = |own: &Declared| {
                let is_preferred =
                    |other: &Mapped| other.is_explicit || *self.kind == Kind::Profiles && own.path == [other.target];
                !is_explicit
                    && all().any(|(other, its)| other.name != name && its.path == own.path && is_preferred(other))
            };
            let declared = match declared {
                _ if target.is_empty() => None,
                Ok(own) if is_displaced(&own) => {
                    (*self.kind == Kind::Profiles && own.path.len() == 1).then(|| self.tenant.attribute(name))
                }
                Ok(own) => Some(own),
                Err(hint) if is_explicit => {
                    ask(format!("the field {target:?} is unknown; {hint}"), Vec::new());
                    continue;
                }
                Err(_) if is_tested => None,
                Err(hint) => {
                    unknown.push(name);
                    hints.insert(hint);
                    None
                }
            };

            let is_new = |own: &Declared| *self.kind == Kind::Profiles && own.claims.is_empty() && own.twin.is_none();
            let is_skipped =
                |own: &Declared| options.skip_unknown && is_new(own) && !is_explicit && !options.names(name);
            let Some(declared) = declared.filter(|own| !is_skipped(own)) else {
                if opts_all_out && !is_explicit && !is_tested {
                    ignored.push(Consents::of(name, &self.surveys[column.index]));
                }
                plan.skipped.push(name.to_owned());
                continue;
            };

            let overlaps = |other: &&Column| other.declared.path.iter().zip(&declared.path).all(|(a, b)| a == b);
            if let Some(other) = plan.columns.iter().find(overlaps) {
                ask(format!("sets the same value as {:?}; keep one of them", other.name), Vec::new());
                continue;
            }
            match Column::new(column, declared, &self.surveys[column.index], options) {
                Ok(column) => plan.columns.push(column),
                Err(Question { message, answer }) => ask(message, answer),
            }
        }

        let mut tested =
            mapped.iter().filter(|column| options.conditions.iter().any(|test| test.column == column.name));
        let is_chosen = tested.any(|column| Consents::of(column.name, &self.surveys[column.index]).is_about_consent());
        questions.extend(subscribers::ask(&ignored, is_chosen));
        if !unknown.is_empty() && !options.skip_unknown {
            questions.insert(0, self.ask_about_unknown(&unknown, &hints));
        }

        if questions.is_empty() { Ok(plan) } else { Err(Unclear(questions)) }
    }

    /// Returns each named column with its target field, followed by the `--set` constants.
    fn mapped<'a>(&'a self, options: &'a Options) -> Vec<Mapped<'a>> {
        let mut mapped = Vec::new();
        for (index, name) in self.header.names.iter().enumerate().filter(|(_, name)| !name.is_empty()) {
            let targets = options.columns.iter().filter(|(column, _)| column == name);
            let before = mapped.len();
            mapped.extend(targets.map(|(_, target)| Mapped { index, name, target, is_explicit: true }));
            if mapped.len() == before {
                mapped.push(Mapped { index, name, target: name, is_explicit: false });
            }
        }
        let constants = options.set.iter().zip(self.header.names.len()..);
        mapped.extend(constants.map(|((name, _), index)| Mapped { index, name, target: name, is_explicit: true }));
        mapped
    }

    /// Returns a question if no column identifies the customer or entity, or if rows seem to need `--group-by`.
    fn ask_for_identity(&self, columns: &[(&Mapped, &Declared)], options: &Options) -> Option<Question> {
        let names = &self.header.names;
        let giving =
            |field: &str| columns.iter().find(|(_, declared)| declared.path == [field]).map(|(column, _)| column);
        let (field, guess) = match self.kind {
            Kind::Profiles | Kind::OptOuts | Kind::History if giving("customerId").is_none() => {
                ("customerId", ID_NAMES.iter().find_map(|known| names.iter().find(|name| plain(name) == *known)))
            }
            Kind::Entity(_) if ["name", "id", "key"].into_iter().all(|field| giving(field).is_none()) => {
                ("name", names.iter().find(|name| plain(name) == "title" || plain(name).ends_with("name")))
            }
            Kind::Entity(_) if options.group_by.is_none() => {
                let named = self.surveys[giving("name")?.index].filled();
                let first = &self.surveys[0];
                let answer = Flag("group-by", Some(names[0].clone()));
                let message =
                    format!("rows without a name repeat the {:?} above them; add {answer} to join such rows", names[0]);
                return (first.runs == named && named < first.filled())
                    .then(|| Question { message, answer: vec![answer] });
            }
            Kind::Profiles | Kind::OptOuts | Kind::History | Kind::Entity(_) | Kind::Rows(_) => return None,
        };

        // With one column, the separator may be wrong.
        let first = names.first().filter(|name| !name.is_empty() && (names.len() > 1 || !name.contains(':')));
        let answer = guess.or(first).map(|name| flag("column", name, field));
        let example = answer.clone().unwrap_or_else(|| flag("column", "COLUMN", field));
        let message = format!("column {field:?} is missing; map one of the file's columns to it, as in {example}");
        Some(Question { message, answer: answer.into_iter().collect() })
    }

    fn ask_about_unknown(&self, unknown: &[&str], hints: &BTreeSet<String>) -> Question {
        let (answer, skipping) = if !self.has_profiles {
            (vec![Flag("skip-unknown", None)], "--skip-unknown")
        } else {
            (unknown.iter().map(|name| flag("column", name, "")).collect(), "--column COLUMN=")
        };
        let hints: String = hints.iter().take(2).map(|hint| format!("\n    {hint}")).collect();
        let names = quoted_few(unknown);
        let message = format!(
            "unknown columns: {names}; skip them with {skipping}, or map them with --column COLUMN=FIELD{hints}"
        );
        Question { message, answer }
    }
}
