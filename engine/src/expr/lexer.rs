//! The lexer: splits an expression's source into tokens with their positions.

use unicode_ident::{is_xid_continue, is_xid_start};

use super::ast::{BinaryOperator, Position, SourceError};

/// A token of the expression language.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Token<'s> {
    /// An unsigned number literal, with an optional fraction and exponent.
    Number(&'s str),
    /// A string literal, including its quotes and escapes.
    Text(&'s str),
    /// A dotted name. Parts after the first may start with a digit.
    Name(&'s str),
    /// A binary operator. Before an operand, the parser reads `-` as negation.
    Binary(BinaryOperator),
    True,
    False,
    Null,
    ParenOpen,
    ParenClose,
    BracketOpen,
    BracketClose,
    Comma,
    Question,
    Colon,
    Not,
}

/// Operators and punctuation. The longer ones come first, so that `<=` is not read as `<`.
const SYMBOLS: [(&str, Token<'static>); 21] = [
    ("||", Token::Binary(BinaryOperator::Or)),
    ("&&", Token::Binary(BinaryOperator::And)),
    ("==", Token::Binary(BinaryOperator::Equal)),
    ("!=", Token::Binary(BinaryOperator::NotEqual)),
    ("<=", Token::Binary(BinaryOperator::LessOrEqual)),
    (">=", Token::Binary(BinaryOperator::GreaterOrEqual)),
    ("(", Token::ParenOpen),
    (")", Token::ParenClose),
    ("[", Token::BracketOpen),
    ("]", Token::BracketClose),
    (",", Token::Comma),
    ("?", Token::Question),
    (":", Token::Colon),
    ("!", Token::Not),
    ("<", Token::Binary(BinaryOperator::Less)),
    (">", Token::Binary(BinaryOperator::Greater)),
    ("+", Token::Binary(BinaryOperator::Add)),
    ("-", Token::Binary(BinaryOperator::Subtract)),
    ("*", Token::Binary(BinaryOperator::Multiply)),
    ("/", Token::Binary(BinaryOperator::Divide)),
    ("%", Token::Binary(BinaryOperator::Remainder)),
];

/// A token with its source text and position.
#[derive(Clone, Copy, Debug)]
pub(super) struct Lexeme<'s> {
    pub(super) token: Token<'s>,
    pub(super) text: &'s str,
    pub(super) position: Position,
}

/// Returns all tokens of `source`, and the position after the last character.
pub(super) fn tokenize(source: &str) -> Result<(Vec<Lexeme<'_>>, Position), SourceError> {
    let mut rest = source.trim_ascii_start();
    let mut lexemes = Vec::new();
    let mut cursor = Cursor { offset: 0, position: Position { line: 1, column: 1 } };
    while !rest.is_empty() {
        let position = cursor.advance(source, source.len() - rest.len());
        let (text, token) = first_token(rest).ok_or_else(|| SourceError::at(position, explain(rest)))?;
        lexemes.push(Lexeme { token, text, position });
        rest = rest[text.len()..].trim_ascii_start();
    }
    Ok((lexemes, cursor.advance(source, source.len())))
}

/// Returns the longest token at the start of `source`, with its text.
fn first_token(source: &str) -> Option<(&str, Token<'_>)> {
    let before = |rest: &str| &source[..source.len() - rest.len()];
    match source.chars().next()? {
        '0'..='9' => skip_number(source).map(before).map(|text| (text, Token::Number(text))),
        '"' | '\'' => skip_string(source).map(before).map(|text| (text, Token::Text(text))),
        first if first == '_' || is_xid_start(first) => skip_name(source).map(before).map(|text| (text, word(text))),
        _ => SYMBOLS.into_iter().find(|(symbol, _)| source.starts_with(symbol)),
    }
}

fn word(text: &str) -> Token<'_> {
    match text {
        "true" => Token::True,
        "false" => Token::False,
        "null" => Token::Null,
        "in" => Token::Binary(BinaryOperator::In),
        _ => Token::Name(text),
    }
}

/// Skips one or more characters that match `class`. Returns the remaining text, or `None` if none matches.
fn skip_run(source: &str, class: fn(char) -> bool) -> Option<&str> {
    Some(source.strip_prefix(class)?.trim_start_matches(class))
}

fn skip_number(source: &str) -> Option<&str> {
    let skip_digits = |rest| skip_run(rest, |character| character.is_ascii_digit());
    let rest = skip_digits(source)?;
    let rest = rest.strip_prefix('.').and_then(skip_digits).unwrap_or(rest);
    let exponent = rest.strip_prefix(['e', 'E']).map(|signed| signed.strip_prefix(['+', '-']).unwrap_or(signed));
    Some(exponent.and_then(skip_digits).unwrap_or(rest))
}

pub(crate) fn skip_string(source: &str) -> Option<&str> {
    let mut characters = source.chars();
    let quote = characters.next()?;
    while let Some(character) = characters.next() {
        if character == quote {
            return Some(characters.as_str());
        }
        if character == '\\' {
            characters.next();
        }
    }
    None
}

pub(super) fn skip_name(source: &str) -> Option<&str> {
    let mut rest = skip_run(source, is_xid_continue)?;
    while let Some(further) = rest.strip_prefix('.').and_then(|part| skip_run(part, is_xid_continue)) {
        rest = further;
    }
    Some(rest)
}

/// Counts lines and columns from one token to the next, so that the whole source is walked once.
struct Cursor {
    offset: usize,
    position: Position,
}

impl Cursor {
    fn advance(&mut self, source: &str, to: usize) -> Position {
        for character in source[self.offset..to].chars() {
            if character == '\n' {
                self.position.line += 1;
                self.position.column = 1;
            } else {
                self.position.column += 1;
            }
        }
        self.offset = to;
        self.position
    }
}

fn explain(rest: &str) -> String {
    match rest.chars().next() {
        Some('"' | '\'') => "the string has no closing quote".to_owned(),
        Some('=') => "unexpected '='; use '==' to compare".to_owned(),
        Some('&') => "unexpected '&'; use '&&' for a logical and".to_owned(),
        Some('|') => "unexpected '|'; use '||' for a logical or".to_owned(),
        Some(other) => format!("unexpected {other:?}"),
        None => "unexpected end of the expression".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use regex::Regex;

    use super::*;

    #[test]
    fn tokens_are_those_of_the_grammar() {
        let grammar = [
            r"[0-9]+(\.[0-9]+)?([eE][+-]?[0-9]+)?",
            r#""([^"\\]|\\.)*"|'([^'\\]|\\.)*'"#,
            r"[\p{XID_Start}_]\p{XID_Continue}*(\.\p{XID_Continue}+)*",
            r"\|\||&&|[=!<>]=|[-()\[\],?:!<>+*/%]",
        ];
        let token = Regex::new(&format!("(?s)^({})", grammar.join("|"))).unwrap();
        let sources = r#"[-+.eE07]{0,7}|["'\\é\n]{0,6}|[_.é7a€ ]{0,6}|[ -@\[\]|]{0,3}"#;
        proptest!(ProptestConfig::with_cases(5_000), |(source in sources)| {
            prop_assert_eq!(first_token(&source).map(|(text, _)| text), token.find(&source).map(|found| found.as_str()));
        });
    }
}
