//! Lengths, ranges and sizes: checks that need nothing but the value.

use std::collections::BTreeSet;

use crate::catalog::refusal::Refusal;
use crate::fields::fault::Faults;
use crate::fields::record::Field;
use crate::limits;
use crate::model::offer::{CapPer, CapWindow};
use crate::model::settings::GLOBAL_HOLDOUT;
use crate::value::Value;

/// Checks a name: 1–255 characters, not only white space.
pub(crate) fn check_name(member: &str, text: &str, faults: &mut Faults) {
    if text.trim().is_empty() {
        faults.add_at(member, "must not be empty");
    } else if text.chars().any(is_display_control) {
        faults.add_at(member, "must not contain control characters");
    } else {
        check_length(member, text, limits::NAME_CHARS_MAX, faults);
    }
}

/// Returns true for a character that can hide or reorder other text in a terminal. Tabs and line feeds are allowed,
/// because spreadsheet cells contain them.
fn is_display_control(letter: char) -> bool {
    letter.is_control() && !matches!(letter, '\t' | '\n') || matches!(letter, '\u{202d}' | '\u{202e}')
}

/// Checks that a text has at most `max` characters.
pub(crate) fn check_length(member: &str, text: &str, max: usize, faults: &mut Faults) {
    // Bytes are at least as many as characters: counting is for texts near the limit only.
    if text.len() > max && text.chars().count() > max {
        faults.add_at(member, format!("must have at most {max} characters"));
    }
}

/// Checks the length of a description.
pub(crate) fn check_description(text: &str, faults: &mut Faults) {
    check_length("description", text, limits::DESCRIPTION_CHARS_MAX, faults);
}

/// Checks that the value of a column or custom field is a string, and no longer than a description may be.
pub(crate) fn check_text(value: &Value, faults: &mut Faults) {
    if String::read(value, faults).is_some_and(|text| text.chars().count() > limits::DESCRIPTION_CHARS_MAX) {
        faults.add(format!("must have at most {} characters", limits::DESCRIPTION_CHARS_MAX));
    }
}

/// Checks that a list has at most `max` items.
pub(crate) fn check_count<T>(member: &str, items: &[T], max: usize, faults: &mut Faults) {
    if items.len() > max {
        faults.add_at(member, format!("must have at most {max} items"));
    }
}

/// Checks that a list has at least one item.
pub(crate) fn check_not_empty<T>(member: &str, items: &[T], faults: &mut Faults) {
    if items.is_empty() {
        faults.add_at(member, "must not be empty");
    }
}

/// Checks a list of tags or segments: at most `max` words, none empty or too long.
pub(crate) fn check_words(member: &str, words: &[String], max: usize, faults: &mut Faults) {
    faults.within(member, |faults| {
        if words.len() > max {
            faults.add(format!("must have at most {max} items"));
            return;
        }
        for (index, word) in words.iter().enumerate() {
            check_name(&index.to_string(), word, faults);
        }
    });
}

/// Checks that a list has no duplicates.
pub(crate) fn check_distinct<T: Ord>(member: &str, items: &[T], faults: &mut Faults) {
    let mut seen = BTreeSet::new();
    faults.each_in(member, items, |item, faults| {
        if !seen.insert(item) {
            faults.add("is a duplicate; list each value only once");
        }
    });
}

/// Checks that a number is from `min` to `max`.
pub(crate) fn check_range(member: &str, number: f64, min: f64, max: f64, faults: &mut Faults) {
    if !(min..=max).contains(&number) {
        faults.add_at(member, format!("must be from {min} to {max}, but is {number}"));
    }
}

/// Checks that a number is above 0 and at most `max`.
pub(crate) fn check_positive(member: &str, number: f64, max: f64, faults: &mut Faults) {
    if !(number > 0.0 && number <= max) {
        faults.add_at(member, format!("must be greater than 0 and at most {max}, but is {number}"));
    }
}

/// Checks that a limit, if there is one, is at most `max`.
pub(crate) fn check_limit(member: &str, limit: Option<u64>, max: u64, faults: &mut Faults) {
    if limit.is_some_and(|limit| limit > max) {
        faults.add_at(member, format!("must be at most {max}"));
    }
}

/// Checks that the `window` of a cap or metric suits its period.
pub(crate) fn check_window(per: CapPer, window: Option<CapWindow>, faults: &mut Faults) {
    match (per, window) {
        (CapPer::Hours(_), Some(CapWindow::Calendar)) => {
            faults.add_at("window", "must be rolling when the period is a number of hours")
        }
        (CapPer::Lifetime, Some(CapWindow::Rolling)) => {
            faults.add_at("window", "cannot be rolling when the period is lifetime; omit window")
        }
        _ => {}
    }
}

/// Checks that the duration of a reservation is in range.
pub(crate) fn check_reservation_seconds(seconds: Option<u32>, faults: &mut Faults) {
    if let Some(seconds) = seconds {
        check_range("reservationSeconds", f64::from(seconds), 1.0, f64::from(limits::RESERVATION_SECONDS_MAX), faults);
    }
}

/// Checks a list of weekdays: each from 0 to 6, without duplicates.
pub(crate) fn check_weekdays(member: &str, days: &[u8], faults: &mut Faults) {
    check_distinct(member, days, faults);
    faults.each_in(member, days, |day, faults| {
        if *day > 6 {
            faults.add("must be a weekday from 0 (Sunday) to 6 (Saturday)");
        }
    });
}

/// Checks a key that requests and formulas use: 1–64 bytes of `[A-Za-z0-9_-]`.
pub(crate) fn check_key(member: &str, key: &str, faults: &mut Faults) {
    if key == GLOBAL_HOLDOUT {
        faults.add_at(member, "is reserved for settings.globalHoldout; choose another key");
    }
    let fits = (1..=64).contains(&key.len())
        && key.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_' || byte == b'-');
    if !fits {
        faults.add_at(member, "must be 1 to 64 letters, digits, - or _");
    }
}

/// Returns true if a text is `[A-Za-z_][A-Za-z0-9_]*` of at most 255 bytes.
pub(crate) fn is_identifier(text: &str) -> bool {
    text.len() <= limits::WORD_CHARS_MAX
        && text.starts_with(|first: char| first.is_ascii_alphabetic() || first == '_')
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
}

/// Checks the id of a new entity: 1–128 bytes of `[A-Za-z0-9._:-]`.
pub(crate) fn check_id(id: &str) -> Result<(), Refusal> {
    let fits = (1..=limits::ID_BYTES_MAX).contains(&id.len())
        && id.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._:-".contains(&byte));
    if fits {
        return Ok(());
    }
    let max = limits::ID_BYTES_MAX;
    Err(Refusal::invalid("/id", format!("must be 1 to {max} letters, digits, dots, colons, dashes or underscores")))
}

/// Checks a body's depth, number of values and amount of text, so that later checks can traverse it safely.
pub(crate) fn check_body(body: &Value) -> Result<(), Refusal> {
    let mut size = Size { values: 0, text_bytes: 0 };
    size.count(body, 0).map_err(|message| Refusal::invalid("", message))
}

struct Size {
    values: usize,
    text_bytes: usize,
}

impl Size {
    fn count(&mut self, value: &Value, depth: usize) -> Result<(), String> {
        if depth > limits::BODY_DEPTH_MAX {
            return Err(format!("the body must be nested at most {} levels deep", limits::BODY_DEPTH_MAX));
        }

        self.values += 1;
        match value {
            Value::Null | Value::Bool(_) => {}
            Value::Number(number) => {
                if !number.is_finite() {
                    return Err("all numbers in the body must be finite".to_owned());
                }
            }
            Value::Text(text) => self.text_bytes += text.len(),
            Value::List(items) => {
                for item in items.iter() {
                    self.count(item, depth + 1)?;
                }
            }
            Value::Map(members) => {
                for (name, member) in members.iter() {
                    self.text_bytes += name.len();
                    self.count(member, depth + 1)?;
                }
            }
        }

        if self.values > limits::BODY_VALUES_MAX {
            return Err(format!("the body must have at most {} JSON values", limits::BODY_VALUES_MAX));
        }
        if self.text_bytes > limits::BODY_TEXT_BYTES_MAX {
            return Err(format!("the body must have at most {} bytes of text", limits::BODY_TEXT_BYTES_MAX));
        }
        Ok(())
    }
}

/// Returns true for a name that a spreadsheet's column may have, such as `Postal Code`.
pub(crate) fn is_column_name(text: &str) -> bool {
    (1..=limits::WORD_CHARS_MAX).contains(&text.len()) && text.trim() == text && !text.contains(char::is_control)
}
