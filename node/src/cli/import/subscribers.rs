//! Finds an ignored column which says that some rows of a file of opt-outs are subscribers. The import would opt them out too.

use super::advice::{Question, flag};
use super::cell::answer;
use super::declared::plain;
use super::quoted_few;
use super::survey::Survey;

/// Substrings of column names in which yes means "opted out". They take precedence over [`NAMES_OF_IN`].
const NAMES_OF_OUT: [&str; 12] = [
    "unsub",
    "optout",
    "optedout",
    "donot",
    "suppress",
    "blacklist",
    "blocklist",
    "blocked",
    "revoked",
    "withdrawn",
    "abgemeldet",
    "désabonn",
];
/// Substrings of column names in which yes means "subscribed".
const NAMES_OF_IN: [&str; 10] =
    ["subscri", "optin", "optedin", "consent", "accept", "allow", "permission", "marketing", "newsletter", "mailable"];
/// Cells that mean "subscribed" in any column.
const CELLS_OF_IN: [&str; 10] = [
    "subscribed",
    "subscribe",
    "subscriber",
    "resubscribed",
    "optin",
    "optedin",
    "consented",
    "granted",
    "angemeldet",
    "abonné",
];
/// Cells that mean "opted out" in any column.
const CELLS_OF_OUT: [&str; 9] =
    ["unsubscribed", "unsubscribe", "unsub", "optout", "optedout", "denied", "revoked", "abgemeldet", "désabonné"];

/// The values of one column that indicate a subscription or an opt-out.
pub(super) struct Consents<'a> {
    name: &'a str,
    survey: &'a Survey,
    /// The cells that say "subscribed".
    subscribed: Vec<&'a str>,
    /// The cells that say "opted out".
    opted_out: Vec<&'a str>,
    /// True if the column's name shows whether yes means "subscribed" or "opted out".
    is_named: bool,
}

impl<'a> Consents<'a> {
    pub fn of(name: &'a str, survey: &'a Survey) -> Self {
        let has = |parts: &[&str]| parts.iter().any(|part| plain(name).contains(part));
        // "Double opt-in" tells how somebody once subscribed, and stays yes afterward.
        let is_of_in = has(&NAMES_OF_IN) && !has(&["doubleopt"]);
        let yes_is_in = if has(&NAMES_OF_OUT) { Some(false) } else { is_of_in.then_some(true) };

        // A column of counts, such as "Unsubscribes", holds 0 and 1 too.
        let is_boolean = survey.values.iter().all(|cell| cell.parse::<u64>().is_err() || answer(cell).is_some());
        let is_in = |cell: &str| match plain(cell).as_str() {
            word if CELLS_OF_IN.contains(&word) => Some(true),
            word if CELLS_OF_OUT.contains(&word) => Some(false),
            _ => Some(answer(cell).filter(|_| is_boolean)? == yes_is_in?),
        };

        let cells =
            |meaning| survey.values.iter().map(String::as_str).filter(|cell| is_in(cell) == Some(meaning)).collect();
        Consents { name, survey, subscribed: cells(true), opted_out: cells(false), is_named: yes_is_in.is_some() }
    }

    /// Returns true if the column is known to be about consent.
    pub fn is_about_consent(&self) -> bool {
        self.is_named || !self.subscribed.is_empty() || !self.opted_out.is_empty()
    }

    fn has_only_opt_outs(&self) -> bool {
        !self.opted_out.is_empty() && self.opted_out.len() == self.survey.values.len()
    }

    /// Returns the cells that suggest subscribers. A bare "yes" or "active" counts only if `confirms` is false.
    fn suspicious(&self, confirms: bool) -> Vec<&'a str> {
        let cells = || self.survey.values.iter().map(String::as_str);
        let is_yes = |cell: &&str| cell.len() > 1 && answer(cell) == Some(true) || matches!(*cell, "Y" | "y");
        let is_active = |cell: &&str| cell.eq_ignore_ascii_case("active");
        if !self.subscribed.is_empty() {
            self.subscribed.clone()
        } else if !self.opted_out.is_empty() {
            // Beside "unsubscribed", some tools write "active" or nothing for the others.
            cells().filter(|cell| cell.is_empty() || is_active(cell)).collect()
        } else if !confirms && cells().all(|cell| is_yes(&cell) || is_active(&cell)) {
            cells().collect()
        } else {
            Vec::new()
        }
    }

    /// Returns a question if this column suggests that some rows are subscribers. `suspicious` holds those rows' cells.
    fn question(&self, suspicious: &[&str]) -> Option<Question> {
        let name = self.name;
        let values = &self.survey.values;
        let answer = match (suspicious, &self.opted_out[..]) {
            ([], _) if !self.survey.has_mixed_booleans() => return None,
            ([], _) => Vec::new(),
            ([_], [only]) if values.len() == 2 => vec![flag("where", name, only)],
            _ => suspicious.iter().map(|cell| flag("where", &format!("{name}!"), cell)).collect(),
        };

        let choose = match &answer[..] {
            [] => flag("where", name, "VALUE").to_string(),
            flags => flags.iter().map(ToString::to_string).collect::<Vec<_>>().join(" "),
        };
        let none_left = if suspicious.len() == values.len() { " (no row is left then)" } else { "" };
        let message = format!(
            "column {name:?}: contains {}, which suggests that some customers are subscribed, but every row would \
             opt out; choose the rows with {choose}{none_left}, or ignore the column with {}",
            quoted_few(&Vec::from_iter(values)),
            flag("column", name, "")
        );
        Some(Question { message, answer })
    }
}

/// Returns questions about `ignored` columns that suggest subscribers. `is_chosen` means that `--where` tests consent.
pub(super) fn ask(ignored: &[Consents<'_>], is_chosen: bool) -> Vec<Question> {
    let confirms = ignored.iter().any(Consents::has_only_opt_outs);
    let ask =
        |column: &Consents<'_>| column.question(&if is_chosen { Vec::new() } else { column.suspicious(confirms) });
    let mut questions: Vec<_> = ignored.iter().filter_map(ask).collect();
    // Two conditions would both have to hold, and so would drop the customers who opted out of only one thing.
    if questions.len() > 1 {
        questions.iter_mut().for_each(|question| question.answer.clear());
    }
    questions
}
