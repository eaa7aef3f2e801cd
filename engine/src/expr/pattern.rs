//! Regular expressions of filters. Matching takes time linear in the text, whatever the pattern.

use std::sync::Arc;

use regex_automata::meta::{Config, Regex};
use regex_syntax::ast::{self, Ast, ClassSetItem, ClassUnicodeKind, Flag, GroupKind};
use regex_syntax::hir::{Class, Hir, HirKind};

use super::compare::any_value;
use crate::value::Value;

/// Maximum size in bytes of one compiled regular expression.
const COMPILED_BYTES_MAX: usize = 256 * 1_024;

/// Maximum number of characters in the classes of a case-insensitive pattern.
/// Compiling looks up the cases of each character, and `[\w.]` has about 145,000.
const FOLDED_CHARACTERS_MAX: u32 = 300_000;

const SMALLER: &str = r"write [A-Za-z0-9_] in place of \w";

/// Maximum number of named classes, such as `\w` and `\p{Greek}`, in one pattern. Each is slow to build.
const NAMED_CLASSES_MAX: usize = 24;

/// The width from which a character range counts as a named class. Ignoring case adds a range for each letter.
const NARROW_RANGE_MAX: u32 = 64;

/// Returns the distance from a range's first character to its last, in code points.
fn width(range: &ast::ClassSetRange) -> u32 {
    u32::from(range.end.c).saturating_sub(range.start.c.into())
}

/// Counts the named character classes (such as `\w`) of a pattern, before the pattern is compiled.
#[derive(Default)]
struct NamedClasses(usize);

impl NamedClasses {
    fn add(&mut self, unicode: Option<&ast::ClassUnicode>) -> Result<(), String> {
        // Some of these unite dozens of tables.
        if unicode.is_some_and(|class| matches!(class.kind, ClassUnicodeKind::NamedValue { .. })) {
            return Err("uses a Unicode property with a value, which is not supported; \
                        write \\p{Greek}, not \\p{script=Greek}"
                .to_owned());
        }
        self.0 += 1;
        if self.0 > NAMED_CLASSES_MAX {
            return Err(format!(
                "has more than {NAMED_CLASSES_MAX} character classes such as \\d, \\p{{L}} or a wide range; \
                 repeat a class, as in \\d{{4}}, or write [0-9]"
            ));
        }
        Ok(())
    }
}

impl ast::Visitor for NamedClasses {
    type Output = ();
    type Err = String;

    fn finish(self) -> Result<(), String> {
        Ok(())
    }

    fn visit_pre(&mut self, node: &Ast) -> Result<(), String> {
        match node {
            Ast::ClassUnicode(class) => self.add(Some(class)),
            Ast::ClassPerl(_) => self.add(None),
            _ => Ok(()),
        }
    }

    fn visit_class_set_item_pre(&mut self, item: &ClassSetItem) -> Result<(), String> {
        match item {
            ClassSetItem::Unicode(class) => self.add(Some(class)),
            // Each level of brackets copies all that it holds.
            ClassSetItem::Perl(_) | ClassSetItem::Bracketed(_) => self.add(None),
            ClassSetItem::Range(range) if width(range) >= NARROW_RANGE_MAX => self.add(None),
            _ => Ok(()),
        }
    }

    fn visit_class_set_binary_op_pre(&mut self, _: &ast::ClassSetBinaryOp) -> Result<(), String> {
        self.add(None)
    }
}

/// Counts the characters whose cases must be looked up to compile a case-insensitive pattern.
struct Folding<'a> {
    pattern: &'a str,
    ignores_case: bool,
    characters: u32,
}

impl Folding<'_> {
    /// Counts the characters of one item of a class. The item is parsed without flags, so no case folding happens here.
    fn add(&mut self, span: &ast::Span) {
        if self.characters > FOLDED_CHARACTERS_MAX {
            return;
        }
        let item = regex_syntax::parse(&format!("[{}]", &self.pattern[span.start.offset..span.end.offset]));
        let Ok(item) = item else { return self.add_all() };
        if let HirKind::Class(Class::Unicode(class)) = item.kind() {
            self.characters +=
                class.iter().map(|range| u32::from(range.end()) - u32::from(range.start()) + 1).sum::<u32>();
        }
    }

    /// Counts a Unicode class. A negated class counts as all characters, because case folding precedes negation.
    fn add_unicode(&mut self, class: &ast::ClassUnicode) {
        if class.is_negated() { self.add_all() } else { self.add(&class.span) }
    }

    fn add_all(&mut self) {
        self.characters = self.characters.saturating_add(char::MAX.into());
    }
}

impl ast::Visitor for Folding<'_> {
    type Output = bool;
    type Err = std::convert::Infallible;

    /// Returns true if the pattern ignores case and its classes have too many characters.
    fn finish(self) -> Result<bool, Self::Err> {
        Ok(self.ignores_case && self.characters > FOLDED_CHARACTERS_MAX)
    }

    fn visit_pre(&mut self, node: &Ast) -> Result<(), Self::Err> {
        let ignores_case = |flags: &ast::Flags| flags.flag_state(Flag::CaseInsensitive) == Some(true);
        if let Ast::Flags(set) = node {
            self.ignores_case |= ignores_case(&set.flags);
        } else if let Ast::Group(group) = node
            && let GroupKind::NonCapturing(flags) = &group.kind
        {
            self.ignores_case |= ignores_case(flags);
        } else if let Ast::ClassUnicode(class) = node {
            self.add_unicode(class);
        }
        Ok(())
    }

    fn visit_class_set_item_pre(&mut self, item: &ClassSetItem) -> Result<(), Self::Err> {
        match item {
            ClassSetItem::Empty(_) | ClassSetItem::Literal(_) | ClassSetItem::Union(_) => {}
            ClassSetItem::Range(range) => self.characters = self.characters.saturating_add(width(range)),
            ClassSetItem::Unicode(class) => self.add_unicode(class),
            ClassSetItem::Ascii(_) | ClassSetItem::Perl(_) | ClassSetItem::Bracketed(_) => self.add(item.span()),
        }
        Ok(())
    }
}

/// A compiled regular expression. Two patterns are equal if their source texts are equal.
#[derive(Clone, Debug)]
pub struct Pattern {
    text: Arc<str>,
    regex: Regex,
    positions: u64,
}

/// Returns the number of characters and classes in a pattern, with repetitions expanded: `(ab){3}` has 6.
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

/// Turns off every optional matching engine. Any other crate in the build can enable them through Cargo features,
/// and they change which patterns fit the size limit. All replicas must accept the same patterns.
fn compiler_config() -> Config {
    Config::new()
        .nfa_size_limit(Some(COMPILED_BYTES_MAX))
        .auto_prefilter(false)
        .backtrack(false)
        .dfa(false)
        .hybrid(false)
        .onepass(false)
}

fn describe_invalid(error: &dyn std::error::Error) -> String {
    // The message shows the pattern over several lines; the last one says what is wrong.
    let message = error.to_string();
    let what = message.lines().last().unwrap_or_default().trim_start_matches("error: ");
    format!("is not a valid regular expression: {what}")
}

impl Pattern {
    /// Compiles `text`, in the syntax of the crate `regex`: no look-around and no back-references.
    ///
    /// # Errors
    /// Returns a message if the pattern is invalid or too large.
    pub fn new(text: &str) -> Result<Self, String> {
        let folding = Folding { pattern: text, ignores_case: false, characters: 0 };
        if let Ok(tree) = ast::parse::Parser::new().parse(text) {
            ast::visit(&tree, NamedClasses::default())?;
            if ast::visit(&tree, folding) == Ok(true) {
                return Err(format!(
                    "has character classes that are too large to ignore case; \
                     {SMALLER}, or make the pattern case-sensitive"
                ));
            }
        }
        let hir = regex_syntax::parse(text).map_err(|error| describe_invalid(&error))?;
        let built = Regex::builder().configure(compiler_config()).build_from_hir(&hir);
        let regex = built.map_err(|error| match error.size_limit() {
            Some(_) => format!(
                "is too large when compiled as a regular expression; {SMALLER}, or use smaller repetition counts"
            ),
            None => describe_invalid(&error),
        })?;
        Ok(Pattern { text: text.into(), regex, positions: count_positions(&hir) })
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
        self.text == other.text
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
        assert_eq!(Pattern::new("(").unwrap_err(), "is not a valid regular expression: unclosed group");
        assert!(Pattern::new(r"(a)\1").unwrap_err().contains("backreferences"));
        assert!(Pattern::new(r"(\w{1000}){1000}").unwrap_err().contains("too large"));
    }

    #[test]
    fn the_size_limit_does_not_depend_on_cargo_features() {
        // Tests are built with the lazy DFA, whose reverse automaton for this pattern exceeds the limit.
        let pattern = r"\w{10}";
        assert!(regex::RegexBuilder::new(pattern).size_limit(COMPILED_BYTES_MAX).build().is_err());
        assert!(Pattern::new(pattern).is_ok());
    }

    #[test]
    fn classes_are_counted_before_they_are_built() {
        assert!(Pattern::new(&r"\s".repeat(NAMED_CLASSES_MAX)).is_ok());
        for part in [r"\s", r"\p{Greek}", r"[\s]", r"[a[b]]", r"[a&&a]", "[ -~]"] {
            assert!(Pattern::new(&part.repeat(NAMED_CLASSES_MAX + 1)).unwrap_err().contains("more than"), "{part}");
        }
        for valued in [r"\p{script=Greek}", r"[a\p{sc:Greek}]"] {
            assert!(Pattern::new(valued).unwrap_err().contains("with a value"), "{valued}");
        }
    }

    #[test]
    fn only_small_classes_ignore_case() {
        for small in [r"(?i)^[\w.-]+@[^@]+\.(de|com)$", r"(?i)\p{Greek}+.\w\S", r"\p{L}\p{L}\p{L}"] {
            assert!(!Pattern::new(small).is_err_and(|reason| reason.contains("ignore case")), "{small}");
        }
        for large in [r"(?i)\p{L}\p{L}\p{L}", r"a(?i:[\s\S])", r"(?i)[a[^b]]", r"(?i)[a-\x{60000}]", r"(?i)\PL"] {
            assert!(Pattern::new(large).unwrap_err().contains("ignore case"), "{large}");
        }
    }

    #[test]
    fn a_pattern_that_others_backtrack_over_takes_linear_time() {
        let pattern = Pattern::new("(a+)+$").unwrap();
        let text: String = std::iter::repeat_n('a', 50_000).chain(['b']).collect();
        assert!(!pattern.is_in(&Value::text(&text)));
    }
}
