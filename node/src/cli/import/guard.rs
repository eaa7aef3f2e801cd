//! Text guards: the marks that exporters put around a value so that a spreadsheet does not take it for a number or a formula.

use std::borrow::Cow;

use super::cell::Type;
use crate::cli::import::cell::number::is_digits;

/// Invisible guard characters: tab, zero-width space, zero-width non-joiner, direction marks and byte order mark.
const INVISIBLE: [char; 8] = ['\t', '\u{200b}', '\u{200c}', '\u{200e}', '\u{202a}', '\u{202c}', '\u{202d}', '\u{feff}'];

/// Returns true if the cell starts and ends with an ASCII letter or digit, as most do. Such a cell has no guard.
pub(super) fn has_plain_ends(cell: &str) -> bool {
    let bytes = cell.as_bytes();
    [bytes.first(), bytes.last()].into_iter().all(|end| end.is_some_and(u8::is_ascii_alphanumeric))
}

/// Returns the value inside a spreadsheet's text guard, such as `="007"` or `'007`, or `None` if the cell has no guard.
#[inline]
pub(super) fn strip(cell: &str) -> Option<Cow<'_, str>> {
    if has_plain_ends(cell) { None } else { strip_marks(cell) }
}

fn strip_marks(cell: &str) -> Option<Cow<'_, str>> {
    if cell.starts_with(INVISIBLE) || cell.ends_with(INVISIBLE) {
        let inner = cell.trim_matches(|letter: char| letter.is_whitespace() || INVISIBLE.contains(&letter));
        return Some(value(inner));
    }

    if let Some(formula) = cell.strip_prefix('=') {
        let literal = formula.strip_prefix("T(").and_then(|rest| rest.strip_suffix(')')).unwrap_or(formula);
        let inner = literal.strip_prefix('"')?.strip_suffix('"')?;
        return (!inner.replace("\"\"", "").contains('"')).then(|| inner.replace("\"\"", "\"").into());
    }

    let rest = cell.strip_prefix(['\'', '`'])?;
    if let Some(quoted) = rest.strip_suffix(['\'', '`']) {
        return is_digits(quoted).then_some(quoted.into());
    }

    let is_code = !rest.contains(' ')
        || rest.starts_with(|first: char| first.is_ascii_digit())
        || !rest.contains(char::is_lowercase);
    let is_guard = rest.starts_with(['=', '+', '-', '@', '\'', '\t'])
        || Type::of(rest) != Type::Text
        || is_code && rest.contains(|letter: char| letter.is_ascii_digit() || letter == '@') && !is_elision(rest);
    is_guard.then(|| rest.trim().into())
}

/// Returns the cell without a spreadsheet's text guard, such as a leading apostrophe.
pub(super) fn value(cell: &str) -> Cow<'_, str> {
    strip(cell).unwrap_or(Cow::Borrowed(cell))
}

/// Returns the cell without its text guard, and also strips an apostrophe before letters. Used for ids, and for
/// columns that have other guarded cells.
pub(super) fn code(cell: &str) -> Cow<'_, str> {
    let unmarked = || cell.strip_prefix('\'').filter(|rest| !is_elision(rest) && !rest.ends_with('\'')).unwrap_or(cell);
    strip(cell).unwrap_or_else(|| unmarked().into())
}

/// Returns true if the apostrophe before `rest` stands for omitted letters: `'t Hart`, `'s-Hertogenbosch`, `'90s`, `'68 Mustang`.
fn is_elision(rest: &str) -> bool {
    match rest.as_bytes() {
        [b's' | b't' | b'n' | b'S' | b'T' | b'N', b' ' | b'-', next, ..] => !next.is_ascii_digit(),
        [b'0'..=b'9', b'0', b's'] | [b'0'..=b'9', b'0', b's', b' ', ..] => true,
        [b'0'..=b'9', b'0'..=b'9', b' ', next, ..] => !next.is_ascii_digit(),
        _ => false,
    }
}
