//! Numbers as spreadsheets write them.

use std::borrow::Cow;

/// Number of decimal digits that a 64-bit float always preserves.
pub(crate) const DIGITS_MAX: usize = 15;

/// The decimal separator of a column: point or comma. The other of the two characters separates thousands.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Decimal {
    Point,
    Comma,
}

pub(crate) fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// Returns the cell as a JSON number; `None` if it is not a number or would lose a digit, even a leading zero.
pub(crate) fn parse(cell: &str, decimal: Decimal) -> Option<Cow<'_, str>> {
    let (mark, group) = match decimal {
        Decimal::Point => ('.', ','),
        Decimal::Comma => (',', '.'),
    };
    let groups = [group, '\'', '’', '\u{a0}', '\u{202f}'];

    let unsigned = cell.strip_prefix('-').unwrap_or(cell);
    if decimal == Decimal::Point && is_plain(unsigned) {
        return Some(Cow::Borrowed(cell));
    }
    if !may_be_number(unsigned) {
        return None;
    }

    let (mantissa, exponent) = unsigned.split_once(['e', 'E']).unwrap_or((unsigned, "0"));
    let (whole, fraction) = mantissa.split_once(mark).unwrap_or((mantissa, "0"));
    let is_group = |(index, part): (usize, &str)| is_digits(part) && (part.len() == 3 || index == 0 && part.len() < 3);
    let is_number = (is_digits(whole) || whole.split(groups).enumerate().all(is_group))
        && (whole == "0" || !whole.starts_with('0'))
        && is_digits(fraction)
        && is_digits(exponent.strip_prefix(['+', '-']).unwrap_or(exponent));
    if !is_number {
        return None;
    }

    let is_json = is_digits(whole) && !cell.contains(',');
    let json = if is_json { Cow::Borrowed(cell) } else { Cow::Owned(cell.replace(groups, "").replace(',', ".")) };
    ((exponent == "0" && mantissa.len() <= DIGITS_MAX) || is_kept(&json)).then_some(json)
}

/// Returns false for most cells that are no numbers, such as dates, times and ids. It spares them the slower checks.
fn may_be_number(unsigned: &str) -> bool {
    let after_digits = unsigned.bytes().find(|byte| !byte.is_ascii_digit());
    unsigned.starts_with(|first: char| first.is_ascii_digit())
        && after_digits.is_none_or(|byte| matches!(byte, b'.' | b',' | b'\'' | b'e' | b'E') || !byte.is_ascii())
}

/// Returns true for the usual short number, such as `42` or `0.5`, which needs no further checks.
fn is_plain(unsigned: &str) -> bool {
    let (whole, rest) = unsigned.split_at(unsigned.bytes().take_while(u8::is_ascii_digit).count());
    unsigned.len() <= DIGITS_MAX
        && (whole.len() == 1 || whole.len() > 1 && !whole.starts_with('0'))
        && (rest.is_empty() || rest.strip_prefix('.').is_some_and(is_digits))
}

/// Returns true if a 64-bit float keeps the number to its last digit.
fn is_kept(number: &str) -> bool {
    let Some(read) = number.parse::<f64>().ok().filter(|read| read.is_finite()) else { return false };
    let written = significant(number);
    significant(&format!("{read:e}")) == written
        || significant(&format!("{read:.*e}", written.len().max(1) - 1)) == written
}

/// Returns the digits of a number without leading and trailing zeros.
fn significant(number: &str) -> String {
    let mantissa = number.split(['e', 'E']).next().unwrap_or_default();
    let digits: String = mantissa.chars().filter(char::is_ascii_digit).collect();
    digits.trim_matches('0').to_owned()
}

/// Returns true for a whole number that was saved as a float, such as `1001.0`.
pub(crate) fn is_whole_float(cell: &str) -> bool {
    cell.strip_suffix('0').and_then(|rest| rest.trim_end_matches('0').strip_suffix(['.', ','])).is_some_and(is_digits)
}

/// Returns true for a long id that a spreadsheet has rounded, such as `1.23E+15`.
pub(crate) fn is_rounded(cell: &str) -> bool {
    let Some((mantissa, exponent)) = cell.split_once('+') else { return false };
    is_digits(exponent)
        && mantissa.strip_suffix(['e', 'E']).is_some_and(|rest| rest.splitn(2, ['.', ',']).all(is_digits))
}
