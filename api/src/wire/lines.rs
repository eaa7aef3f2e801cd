//! NDJSON: one JSON object a line, blank lines skipped, faults collected by line.

use proffer_engine::collections::SortDyn;
use proffer_engine::fields::fault::{Fault, Faults};
use proffer_engine::value::{Members, Value};

use crate::limits::{BAD_LINES_MAX, BULK_LINES_MAX};
use crate::problem::{BadLine, Problem};
use crate::wire::value;

/// One line of an NDJSON body, parsed as a JSON object.
#[derive(Clone, Debug, PartialEq)]
pub struct Line {
    /// The line number, counted from 1.
    pub number: usize,
    /// The content of the line.
    pub value: Value,
}

impl Line {
    /// Returns the fields of the line's object.
    pub fn members(&self) -> &Members {
        self.value.as_map().expect("lines are objects")
    }
}

/// Collects the invalid lines of a bulk body.
#[derive(Debug, Default)]
pub struct BadLines {
    kind: Option<String>,
    listed: Vec<BadLine>,
    count: usize,
    others: Vec<Fault>,
}

impl BadLines {
    /// Sets the entity kind that is reported with the invalid lines added from now on.
    pub fn of_kind(&mut self, kind: &str) {
        self.kind = Some(kind.to_owned());
    }

    /// Records an invalid line with its faults.
    pub fn add(&mut self, line: usize, faults: Vec<Fault>) {
        self.count += 1;
        if self.listed.len() < BAD_LINES_MAX {
            let errors = faults.into_iter().map(Into::into).collect();
            self.listed.push(BadLine { kind: self.kind.clone(), line, errors });
        }
    }

    /// Counts further invalid lines whose faults are not known.
    pub fn add_unlisted(&mut self, count: usize) {
        self.count += count;
    }

    /// Records faults that belong to no line. They are listed only beside an invalid line.
    pub fn add_others(&mut self, faults: &[Fault]) {
        self.others.extend_from_slice(faults);
    }

    /// Runs `check`, and returns its result. If it finds faults, records the line as invalid and returns `None`.
    pub fn check<T>(&mut self, line: usize, check: impl FnOnce(&mut Faults) -> Option<T>) -> Option<T> {
        let mut faults = Faults::new();
        let result = check(&mut faults);
        if faults.is_empty() {
            return result;
        }
        self.add(line, faults.into_vec());
        None
    }

    /// Returns the invalid lines that an error response lists.
    pub fn into_listed(mut self) -> Vec<BadLine> {
        self.listed.sort_dyn_by(|a, b| (&a.kind, a.line).cmp(&(&b.kind, b.line)));
        self.listed
    }

    /// Succeeds if no invalid line was recorded.
    ///
    /// # Errors
    /// [`Problem::InvalidLines`].
    pub fn into_result(mut self) -> Result<(), Problem> {
        let count = self.count;
        let others = std::mem::take(&mut self.others);
        if count == 0 { Ok(()) } else { Err(Problem::InvalidLines { lines: self.into_listed(), count, others }) }
    }
}

/// Parses an NDJSON body. Lines that are not JSON objects go to `bad`. Calls `pace` regularly. O(bytes).
pub fn read(body: &[u8], bad: &mut BadLines, pace: &dyn Fn()) -> Vec<Line> {
    let mut lines = Vec::new();
    split(body, bad, pace, |number, text, bad| lines.extend(parse(number, text, bad)));
    lines
}

/// The bytes between two checks for a pause. Each check reads the clock.
const PACE_BYTES: usize = 2_048;

/// Passes the number and the text of each line that is not blank to `take`. Calls `pace` regularly.
pub fn split<'b>(
    body: &'b [u8],
    bad: &mut BadLines,
    pace: &dyn Fn(),
    mut take: impl FnMut(usize, &'b [u8], &mut BadLines),
) {
    let mut count = 0;
    let mut start = 0;
    let mut next_pace = 0;
    for (end, number) in memchr::memchr_iter(b'\n', body).chain([body.len()]).zip(1..) {
        let text = &body[std::mem::replace(&mut start, end + 1)..end];
        if text.iter().all(u8::is_ascii_whitespace) {
            continue;
        }
        if count >= BULK_LINES_MAX {
            bad.add(
                number,
                vec![whole_line(format!(
                    "the body has more than {BULK_LINES_MAX} lines; split it into several requests"
                ))],
            );
            break;
        }
        if end >= next_pace {
            pace();
            next_pace = end + PACE_BYTES;
        }
        count += 1;
        take(number, text, bad);
    }
}

/// Parses one line. A line that is not a JSON object goes to `bad`.
pub fn parse(number: usize, text: &[u8], bad: &mut BadLines) -> Option<Line> {
    let message = match value::read(text) {
        Ok(value @ Value::Map(_)) => return Some(Line { number, value }),
        Ok(other) => format!("must be an object, not {}", other.kind()),
        Err(problem) => problem.detail(),
    };
    bad.add(number, vec![whole_line(message)]);
    None
}

fn whole_line(message: String) -> Fault {
    Fault { pointer: String::new(), message }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bad_lines_are_listed_by_number_and_good_ones_kept() {
        let mut bad = BadLines::default();
        let lines = read(b"{\"a\": 1}\n\n[1]\n{\"b\": }\r\n{\"c\": 2}\n", &mut bad, &|| ());
        assert_eq!(lines.iter().map(|line| line.number).collect::<Vec<_>>(), [1, 5]);
        let Err(Problem::InvalidLines { lines, count, .. }) = bad.into_result() else { panic!("two lines are bad") };
        assert_eq!((lines.iter().map(|line| line.line).collect::<Vec<_>>(), count), (vec![3, 4], 2));
    }

    #[test]
    fn no_more_bad_lines_are_listed_than_the_limit() {
        let mut bad = BadLines::default();
        read("1\n".repeat(BAD_LINES_MAX + 5).as_bytes(), &mut bad, &|| ());
        let Err(Problem::InvalidLines { lines, count, .. }) = bad.into_result() else { panic!("all lines are bad") };
        assert_eq!((lines.len(), count), (BAD_LINES_MAX, BAD_LINES_MAX + 5));
    }
}
