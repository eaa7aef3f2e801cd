//! Functions that format values for content.

use std::borrow::Cow;

use num_format::{Locale, ToFormattedString};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use super::numbers;
use crate::value::Value;

/// The characters to percent-encode: all but the unreserved characters of RFC 3986.
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

pub(super) fn url_encode(value: &Value) -> Option<String> {
    Some(utf8_percent_encode(&numbers::readable(value)?, RESERVED).to_string())
}

/// Capitalizes each word. An apostrophe starts a word only after a single letter: `O'Neil`, but `Men's`.
pub(super) fn title_case(text: &str) -> String {
    let mut titled = String::with_capacity(text.len());
    let mut letters = 0;
    for letter in text.to_lowercase().chars() {
        if letters == 0 {
            titled.extend(letter.to_uppercase());
        } else {
            titled.push(letter);
        }
        let continues = unicode_ident::is_xid_continue(letter) || matches!(letter, '\'' | '’') && letters > 1;
        letters = if continues { letters + 1 } else { 0 };
    }
    titled
}

/// Implements `formatNumber(number, decimals, locale?)`. Returns `None` if an argument is invalid.
pub(super) fn format_number(arguments: &[Cow<'_, Value>]) -> Option<String> {
    let decimals = decimals(arguments.get(1)?)?;
    let locale = arguments.get(2).map_or(Some(Locale::en), |tag| locale(tag))?;
    let rounded = numbers::round(arguments.first()?.as_number()?, decimals.into());
    let digits = format!("{:.*}", usize::from(decimals), rounded.abs());
    let (whole, fraction) = digits.split_once('.').unwrap_or((&digits, ""));
    let sign = if rounded < 0.0 { locale.minus_sign() } else { "" };
    let point = if decimals > 0 { locale.decimal() } else { "" };
    Some(format!("{sign}{}{point}{fraction}", whole.parse::<u64>().ok()?.to_formatted_string(&locale)))
}

/// Returns `count` as a number of decimal places, or `None` unless it is an integer from 0 to 10.
pub(super) fn decimals(count: &Value) -> Option<u8> {
    (0..=10).find(|known| count.as_number() == Some(f64::from(*known)))
}

/// Returns the locale for a tag such as `de-CH` or `de_ch`. Falls back to the tag's language.
pub(super) fn locale(tag: &Value) -> Option<Locale> {
    let mut parts = tag.as_text()?.split(['-', '_']);
    let language = parts.next()?.to_ascii_lowercase();
    let region = parts.find(|part| part.len() <= 3).unwrap_or_default().to_ascii_uppercase();
    Locale::from_name(format!("{language}-{region}")).or_else(|_| Locale::from_name(language)).ok()
}
