//! Templates: content with placeholders. `{{expression}}` inserts a value, and `{{expression|text}}` inserts `text` if
//! the value is blank.

use std::collections::BTreeSet;

use crate::expr;
use crate::value::Value;

/// A part of a template.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Piece<'a> {
    /// Literal text.
    Text(&'a str),
    /// A placeholder for a value.
    Slot {
        /// The placeholder's expression, such as `customer.firstName`.
        name: &'a str,
        /// The text used when the value is missing; empty unless given.
        fallback: &'a str,
    },
}

/// Splits a template into literal text and placeholders.
///
/// # Errors
/// Fails if a placeholder is empty or not closed.
pub fn pieces(text: &str) -> Result<Vec<Piece<'_>>, String> {
    let mut pieces = Vec::new();
    let mut rest = text;
    while let Some((before, after)) = rest.split_once("{{") {
        let (name, after) = after.split_at(expression_end(after));
        let Some((fallback, after)) = after.split_once("}}") else {
            return Err("a placeholder's {{ is not closed by }}".to_owned());
        };
        let name = name.trim();
        let fallback = fallback.strip_prefix('|').unwrap_or(fallback);
        if name.is_empty() {
            return Err(
                "a placeholder is empty; put a name between the braces, such as {{customer.firstName}}".to_owned()
            );
        }
        if !before.is_empty() {
            pieces.push(Piece::Text(before));
        }
        pieces.push(Piece::Slot { name, fallback });
        rest = after;
    }
    if !rest.is_empty() {
        pieces.push(Piece::Text(rest));
    }
    Ok(pieces)
}

/// Returns the offset of the first `}}` or single `|` outside quotes, or the length of `text` if there is none.
fn expression_end(text: &str) -> usize {
    let mut rest = text;
    while let Some(first) = rest.chars().next() {
        rest = match first {
            '|' if rest.starts_with("||") => &rest[2..],
            '|' => break,
            '}' if rest.starts_with("}}") => break,
            '"' | '\'' => expr::skip_string(rest).unwrap_or_default(),
            _ => &rest[first.len_utf8()..],
        };
    }
    text.len() - rest.len()
}

/// Returns the expressions of all placeholders in `content`, each once.
pub fn placeholders(content: &Value) -> BTreeSet<&str> {
    let expression = |piece| if let Piece::Slot { name, .. } = piece { Some(name) } else { None };
    match content {
        Value::Text(text) if text.contains("{{") => pieces(text).into_iter().flatten().filter_map(expression).collect(),
        Value::List(items) => items.iter().flat_map(placeholders).collect(),
        Value::Map(members) => members.values().flat_map(placeholders).collect(),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::Text(_) => BTreeSet::new(),
    }
}

/// Returns true if `content` has a placeholder. Allocates nothing for content without double braces.
pub fn has_placeholders(content: &Value) -> bool {
    match content {
        Value::Text(text) => text.contains("{{") && !placeholders(content).is_empty(),
        Value::List(items) => items.iter().any(has_placeholders),
        Value::Map(members) => members.values().any(has_placeholders),
        Value::Null | Value::Bool(_) | Value::Number(_) => false,
    }
}

/// The placeholder for the offer's promotion code. It is no expression, so no rule or trace can read a code.
pub const PROMOTION_CODE: &str = "promotion.code";

/// Returns true if a placeholder is just the name of a custom field, or [`PROMOTION_CODE`]. Its value is looked up, and
/// needs no program.
pub fn is_field(source: &str) -> bool {
    source == PROMOTION_CODE || source.chars().all(unicode_ident::is_xid_continue)
}

/// Returns true if `text` has only white space and invisible characters.
fn is_blank(text: &str) -> bool {
    let has_no_width = |letter| matches!(letter, '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}');
    text.chars().all(|letter| letter.is_whitespace() || letter.is_control() || has_no_width(letter))
}

/// The escaping that keeps values inserted into content from being read as markup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Escape {
    /// Inserts values unchanged.
    None,
    /// Escapes values for HTML and XML, including attributes.
    Html,
    /// Escapes values for use inside a JSON string.
    Json,
}

impl Escape {
    /// Returns the escaping that a content type needs.
    pub fn of(content_type: &str) -> Self {
        let content_type = content_type.to_ascii_lowercase();
        if content_type.contains("html") || content_type.contains("xml") {
            Escape::Html
        } else if content_type.contains("json") {
            Escape::Json
        } else {
            Escape::None
        }
    }

    /// Returns `text` escaped.
    pub fn apply(self, text: &str) -> String {
        let mut escaped = String::with_capacity(text.len());
        self.write(text, &mut escaped);
        escaped
    }

    fn write(self, text: &str, into: &mut String) {
        for letter in text.chars() {
            match (self, letter) {
                (Escape::Html, '&') => into.push_str("&amp;"),
                (Escape::Html, '<') => into.push_str("&lt;"),
                (Escape::Html, '>') => into.push_str("&gt;"),
                (Escape::Html, '"') => into.push_str("&quot;"),
                (Escape::Html, '\'') => into.push_str("&#39;"),
                (Escape::Json, '"' | '\\') => into.extend(['\\', letter]),
                (Escape::Json, control) if control < ' ' => into.push_str(&format!("\\u{:04x}", u32::from(control))),
                (Escape::None | Escape::Html | Escape::Json, letter) => into.push(letter),
            }
        }
    }
}

/// Returns the content with all placeholders filled in. Values are formatted as by `concat` and escaped; fallbacks are
/// inserted as written. A text that is not a valid template stays unchanged. O(content + values).
pub fn fill(content: &Value, escape: Escape, value: &dyn Fn(&str) -> Value) -> Value {
    // The texts inside an object or list are escaped when the answer is written as JSON.
    let escape = if escape == Escape::Json && content.as_text().is_none() { Escape::None } else { escape };
    match content {
        Value::Text(text) => match pieces(text) {
            Ok(pieces) if pieces.iter().any(|piece| matches!(piece, Piece::Slot { .. })) => {
                let mut filled = String::with_capacity(text.len());
                for piece in pieces {
                    match piece {
                        Piece::Text(text) => filled.push_str(text),
                        Piece::Slot { name, fallback } => match expr::readable(&value(name)) {
                            Some(text) if fallback.is_empty() || !is_blank(&text) => escape.write(&text, &mut filled),
                            Some(_) | None => filled.push_str(fallback),
                        },
                    }
                }
                Value::text(filled)
            }
            Ok(_) | Err(_) => content.clone(),
        },
        Value::List(items) => Value::list(items.iter().map(|item| fill(item, escape, value))),
        Value::Map(members) => Value::map(members.iter().map(|(name, item)| (name, fill(item, escape, value)))),
        Value::Null | Value::Bool(_) | Value::Number(_) => content.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_is_parted_at_its_slots() {
        let slot = |name, fallback| Piece::Slot { name, fallback };
        assert_eq!(
            pieces("Dear {{ name|you }}, {{rate}}%").unwrap(),
            [Piece::Text("Dear "), slot("name", "you "), Piece::Text(", "), slot("rate", ""), Piece::Text("%")]
        );
        assert_eq!(pieces("plain").unwrap(), [Piece::Text("plain")]);
        assert_eq!(pieces("").unwrap(), []);
        for faulty in ["{{", "a {{b", "{{}}", "{{ |x}}", "{{'a}}"] {
            assert!(pieces(faulty).is_err(), "{faulty}");
        }
    }

    #[test]
    fn values_are_escaped_by_content_type_and_fallbacks_are_not() {
        let value = |name: &str| match name {
            "who" => Value::text("<Ann \"A\" & 'B'>\n"),
            "rate" => Value::Number(2.5),
            _ => Value::Null,
        };
        let filled = |text: &str, content_type: &str| fill(&Value::text(text), Escape::of(content_type), &value);
        let text = "{{who}} {{rate}} {{none|<b>}}{{none}}";
        assert_eq!(filled(text, "text/html"), Value::text("&lt;Ann &quot;A&quot; &amp; &#39;B&#39;&gt;\n 2.5 <b>"));
        assert_eq!(filled(text, "application/json"), Value::text("<Ann \\\"A\\\" & 'B'>\\u000a 2.5 <b>"));
        assert_eq!(filled(text, "text"), Value::text("<Ann \"A\" & 'B'>\n 2.5 <b>"));
        let nested = Value::map([("a", Value::list([Value::text("{{rate}}"), Value::Bool(true)]))]);
        let expected = Value::map([("a", Value::list([Value::text("2.5"), Value::Bool(true)]))]);
        assert_eq!(fill(&nested, Escape::None, &value), expected);
    }
}
