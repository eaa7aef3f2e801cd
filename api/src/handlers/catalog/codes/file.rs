//! Reads a file of promotion codes: one code on each line, or CSV with a header. No error names a code.

use proffer_engine::fields::fault::Faults;
use proffer_engine::fields::record::Field;
use proffer_engine::keys::CustomerId;
use proffer_engine::limits::IMPORTED_CODES_MAX;
use proffer_engine::model::code_pool::{CodeState, check_code};
use proffer_engine::value::Value;

use crate::problem::Problem;
use crate::wire::field::Customer;

/// A valid line of a file.
pub(super) struct Line {
    /// The line's number in the file, from 1.
    pub(super) number: usize,
    pub(super) code: String,
    pub(super) owner: Option<CustomerId>,
    pub(super) state: CodeState,
}

/// The valid lines of a file, and the faults of the others.
pub(super) struct CodeFile {
    pub(super) lines: Vec<Line>,
    /// True if the file is CSV with a header.
    pub(super) has_columns: bool,
    pub(super) faults: Faults,
}

/// The places of the columns in a CSV file.
struct Columns {
    code: usize,
    owner: Option<usize>,
    state: Option<usize>,
    count: usize,
}

/// Adds a fault at `/lines/{line}`.
pub(super) fn add_fault(faults: &mut Faults, line: usize, message: impl FnOnce() -> String) {
    faults.within("lines", |faults| faults.add_at_with(&line.to_string(), message));
}

/// Returns an error with the `faults` in the order of their lines, if there are any.
pub(super) fn check_lines(faults: Faults) -> Result<(), Problem> {
    let mut faults = faults.into_vec();
    faults.sort_by_key(|fault| fault.pointer.strip_prefix("/lines/").and_then(|line| line.parse::<usize>().ok()));
    if faults.is_empty() { Ok(()) } else { Err(Problem::Invalid(faults)) }
}

impl CodeFile {
    /// Reads a request body. Skips blank lines, and usual headers such as `code`.
    pub(super) fn read(body: &[u8], pause: &dyn Fn()) -> Result<Self, Problem> {
        let text =
            std::str::from_utf8(body).map_err(|_| Problem::invalid("", "the list of codes must be UTF-8 text"))?;
        let text = text.trim_start_matches('\u{feff}');
        let delimiter = delimiter_of(text);
        let mut file = CodeFile { lines: Vec::new(), has_columns: delimiter.is_some(), faults: Faults::new() };

        if let Some(delimiter) = delimiter {
            file.read_csv(text, delimiter, pause)?;
        } else {
            for (code, number) in text.lines().map(str::trim).zip(1..) {
                pause();
                file.add(number, code, "", "")?;
            }
        }

        if file.lines.is_empty() && file.faults.is_empty() {
            file.faults.add("the request has no codes; send one code on each line");
        }
        Ok(file)
    }

    fn read_csv(&mut self, text: &str, delimiter: u8, pause: &dyn Fn()) -> Result<(), Problem> {
        let mut reader = csv::ReaderBuilder::new()
            .has_headers(false)
            .flexible(true)
            .delimiter(delimiter)
            .from_reader(text.as_bytes());
        let unreadable = |_| Problem::invalid("", "the list of codes is not valid CSV");
        let mut record = csv::StringRecord::new();
        let mut columns = None;
        let mut start = 0;
        let mut lines_before = 0;

        while reader.read_record(&mut record).map_err(unreadable)? {
            pause();

            // The reader's own line numbers are wrong after blank lines and carriage returns.
            let end = reader.position().byte() as usize;
            let raw = text.get(start..end).unwrap_or_default();
            let number = lines_before
                + raw.chars().take_while(|letter| "\r\n".contains(*letter)).filter(|letter| *letter == '\n').count()
                + 1;
            lines_before += raw.matches('\n').count();
            start = end;

            if record.iter().all(|cell| cell.trim().is_empty()) {
                continue;
            }
            let Some(Columns { code, owner, state, count }) = columns else {
                columns = Some(Columns::of(&record, number)?);
                continue;
            };

            // An unclosed quote would make the following lines part of an id.
            let is_unclosed = raw.matches('"').count() % 2 == 1 || record.iter().any(|cell| cell.contains('\n'));
            if record.len() > count || is_unclosed {
                add_fault(&mut self.faults, number, || {
                    format!("line {number} has more columns than the header, or an unclosed double quote")
                });
                continue;
            }

            let cell = |place: Option<usize>| place.and_then(|place| record.get(place)).unwrap_or_default();
            // Only quotes keep the spaces around an id.
            let is_quoted = raw.contains(&format!("\"{}\"", cell(owner).replace('"', "\"\"")));
            let owner = if is_quoted { cell(owner) } else { cell(owner).trim() };
            self.add(number, cell(Some(code)).trim(), owner, cell(state).trim())?;
        }
        Ok(())
    }

    /// Adds a line, or its fault. `owner` and `state` may be empty.
    fn add(&mut self, number: usize, code: &str, owner: &str, state: &str) -> Result<(), Problem> {
        if is_header(code) || code.is_empty() && owner.is_empty() && state.is_empty() {
            return Ok(());
        }
        if self.lines.len() as u64 == IMPORTED_CODES_MAX {
            return Err(Problem::invalid("", format!("the request has more than {IMPORTED_CODES_MAX} codes")));
        }

        match Line::parse(number, code, owner, state) {
            Ok(line) => self.lines.push(line),
            Err(message) => add_fault(&mut self.faults, number, || message),
        }
        Ok(())
    }
}

impl Line {
    fn parse(number: usize, code: &str, owner: &str, state: &str) -> Result<Self, String> {
        let checked = check_code(code).and_then(|()| check_spreadsheet_cell(code));
        checked.map_err(|reason| format!("the code on line {number} {reason}"))?;

        let owner = (!owner.is_empty()).then(|| parse_owner(owner)).transpose();
        let owner = owner.map_err(|reason| format!("the customerId on line {number} {reason}"))?;

        let state = match state {
            "" if owner.is_some() => CodeState::Given,
            "" => CodeState::Free,
            word => CodeState::parse(&word.to_ascii_lowercase())
                .ok_or_else(|| format!("the state on line {number} must be free, given, redeemed or revoked"))?,
        };

        match (state, &owner) {
            (CodeState::Free, Some(_)) => {
                Err(format!("the code on line {number} is free, but has a customerId; remove one of the two"))
            }
            (CodeState::Given, None) => Err(format!(
                "the code on line {number} is given, but has no customerId; add it, or set the state to revoked"
            )),
            _ => Ok(Line { number, code: code.to_owned(), owner, state }),
        }
    }
}

fn parse_owner(id: &str) -> Result<CustomerId, String> {
    // An id may be a decimal number, but not one that was rounded.
    if id.starts_with('#') || id.contains("E+") {
        check_spreadsheet_cell(id)?;
    }

    let mut faults = Faults::new();
    let customer = Customer::read(&Value::text(id), &mut faults);
    let reason = || faults.into_vec().pop().map(|fault| fault.message).unwrap_or_default();
    customer.map(|customer| CustomerId(customer.0)).ok_or_else(reason)
}

impl Columns {
    /// Reads the header on the line `number`. An unknown column is refused, because it could hold the owners or the states.
    fn of(header: &csv::StringRecord, number: usize) -> Result<Self, Problem> {
        let names: Vec<String> = header.iter().map(|name| name.to_ascii_lowercase().replace(['_', ' '], "")).collect();
        let [code, owner, state] =
            ["code", "customerid", "state"].map(|known| names.iter().position(|name| name == known));

        let known = [code, owner, state].iter().flatten().count();
        let code = code.filter(|_| known == names.len()).ok_or_else(|| {
            let message = format!(
                "the header on line {number} has an unknown or repeated column; use only code, customerId and state"
            );
            Problem::invalid(&format!("/lines/{number}"), message)
        })?;
        Ok(Columns { code, owner, state, count: names.len() })
    }
}

/// Returns the delimiter of a file whose first line has several columns, of which one is `code`.
fn delimiter_of(text: &str) -> Option<u8> {
    let first = text.lines().map(str::trim).find(|line| !line.is_empty())?;
    let is_code = |name: &str| name.trim().trim_matches('"').eq_ignore_ascii_case("code");
    let delimiter = b",;\t".iter().copied().find(|delimiter| first.contains(char::from(*delimiter)))?;
    first.split(char::from(delimiter)).any(is_code).then_some(delimiter)
}

fn is_header(code: &str) -> bool {
    ["code", "codes", "column1"].iter().any(|header| code.eq_ignore_ascii_case(header))
}

/// Refuses what a spreadsheet leaves of a cell: an error such as `#N/A`, or a rounded number such as `4.00638E+12`.
fn check_spreadsheet_cell(cell: &str) -> Result<(), String> {
    let cell = cell.to_ascii_uppercase();
    let is_error = ["#N/A", "#NV", "N/A", "NULL"].contains(&&*cell)
        || cell.starts_with('#') && cell.ends_with(['!', '?', '#'])
        || cell.starts_with("ERR:");
    let is_rounded = cell.contains(['.', '+']) && cell.parse::<f64>().is_ok();
    if is_error || is_rounded {
        Err("was damaged by a spreadsheet; format its column as text, and export the codes again".to_owned())
    } else {
        Ok(())
    }
}
