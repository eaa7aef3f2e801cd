//! Regular expressions of filters. Matching takes time linear in the text, whatever the pattern.

use regex::{Regex, RegexBuilder};
use regex_syntax::hir::{Hir, HirKind};

use super::compare::any_value;
use crate::value::Value;

/// Bytes that one compiled pattern may take.
const COMPILED_BYTES_MAX: usize = 256 * 1_024;
/// Bytes that its automaton may cache while matching.
const CACHE_BYTES_MAX: usize = 256 * 1_024;

/// A compiled regular expression; equal if its text is.
#[derive(Clone, Debug)]
pub struct Pattern {
    regex: Regex,
    positions: u64,
}

/// Counts characters and classes, with repetitions written out: `(ab){3}` has 6.
fn count_positions(hir: &Hir) -> u64 {
    match hir.kind() {
        HirKind::Literal(literal) => literal.0.len() as u64,
        HirKind::Repetition(repetition) => {
            count_positions(&repetition.sub).saturating_mul(repetition.max.unwrap_or(repetition.min).max(1).into())
        }
        HirKind::Empty | HirKind::Class(_) | HirKind::Look(_) => 1,
        HirKind::Capture(_) | HirKind::Concat(_) | HirKind::Alternation(_) => {
            hir.kind().subs().iter().map(count_positions).fold(0, u64::saturating_add)
        }
    }
}

impl Pattern {
    /// Compiles `text`, in the syntax of the crate `regex`: no look-around and no back-references.
    ///
    /// # Errors
    /// Why it is no pattern, or that it would be too large.
    pub fn new(text: &str) -> Result<Self, String> {
        let built = RegexBuilder::new(text).size_limit(COMPILED_BYTES_MAX).dfa_size_limit(CACHE_BYTES_MAX).build();
        let positions = || regex_syntax::parse(text).map_or(u64::MAX, |hir| count_positions(&hir));
        built.map(|regex| Pattern { regex, positions: positions() }).map_err(|error| {
            if matches!(error, regex::Error::CompiledTooBig(_)) {
                return "is too large a regular expression".to_owned();
            }
            // The message shows the pattern over several lines; the last one says what is wrong.
            let message = error.to_string();
            let what = message.lines().last().unwrap_or_default().trim_start_matches("error: ");
            format!("is no regular expression: {what}")
        })
    }

    pub(super) fn positions(&self) -> u64 {
        self.positions
    }

    /// Returns true if the pattern matches anywhere in `value`, or in any of its members.
    pub fn is_in(&self, value: &Value) -> bool {
        !value.is_missing() && any_value(value, |item| Some(self.regex.is_match(item.as_text()?))) == Some(true)
    }
}

impl PartialEq for Pattern {
    fn eq(&self, other: &Self) -> bool {
        self.regex.as_str() == other.regex.as_str()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_matches_anywhere_in_a_text_or_a_list_of_texts() {
        let pattern = Pattern::new("g.ld").unwrap();
        assert!(pattern.is_in(&Value::text("marigold card")));
        assert!(!pattern.is_in(&Value::text("silver")));
        assert!(pattern.is_in(&Value::list([Value::text("gold")])));
        assert!(!pattern.is_in(&Value::Null));
        assert!(!Pattern::new("^gold$").unwrap().is_in(&Value::text("marigold")));
    }

    #[test]
    fn what_is_no_pattern_or_too_large_is_refused_with_the_reason() {
        assert_eq!(Pattern::new("(").unwrap_err(), "is no regular expression: unclosed group");
        assert!(Pattern::new(r"(a)\1").unwrap_err().contains("backreferences"));
        assert!(Pattern::new(r"(\w{1000}){1000}").unwrap_err().contains("too large"));
    }

    #[test]
    fn a_pattern_that_others_backtrack_over_takes_linear_time() {
        let pattern = Pattern::new("(a+)+$").unwrap();
        let text: String = std::iter::repeat_n('a', 50_000).chain(['b']).collect();
        assert!(!pattern.is_in(&Value::text(&text)));
    }
}
