//! The parser: builds a syntax tree from tokens by operator precedence.
//! It limits size and nesting, so that hostile input cannot exhaust the stack.

use std::ops::RangeInclusive;
use std::str::Chars;

use super::ast::{Ast, BinaryOperator, LOOSEST, Node, NodeId, NodeKind, Position, SourceError, UnaryOperator};
use super::functions::Function;
use super::lexer::{Lexeme, Token, tokenize};
use super::limits::{DEPTH_MAX, NODES_MAX, SOURCE_BYTES_MAX, TEXT_BYTES_MAX};
use super::names::Name;
use crate::value::Value;

/// Parses one expression, in time and space linear in the source.
///
/// # Errors
/// Returns the first error: bad syntax, an exceeded [limit](super::limits), an unknown function, or a call with the
/// wrong number of arguments.
pub fn parse(source: &str) -> Result<Ast, SourceError> {
    if source.len() > SOURCE_BYTES_MAX {
        return Err(SourceError::at(
            START,
            format!("the expression is longer than {SOURCE_BYTES_MAX} bytes; shorten it"),
        ));
    }
    let (lexemes, end) = tokenize(source)?;
    let mut parser = Parser { lexemes: &lexemes, end, nodes: Vec::new(), depth: 0 };
    parser.expression()?;
    match parser.lexemes.first() {
        None => Ok(Ast::new(parser.nodes)),
        Some(lexeme) => Err(unexpected(lexeme)),
    }
}

const START: Position = Position { line: 1, column: 1 };

type Parsed<T = NodeId> = Result<T, SourceError>;

struct Parser<'t, 's> {
    /// The lexemes that remain to be read.
    lexemes: &'t [Lexeme<'s>],
    /// Position of the end of the source.
    end: Position,
    /// The nodes parsed so far, in post-order.
    nodes: Vec<Node>,
    /// The nesting depth at the next token.
    depth: usize,
}

impl<'t, 's> Parser<'t, 's> {
    fn expression(&mut self) -> Parsed {
        let condition = self.operation(LOOSEST)?;
        let Some(question) = self.accept(Token::Question) else { return Ok(condition) };
        self.nested(question.position, |parser| {
            let then = parser.expression()?;
            parser.expect(Token::Colon, "':'")?;
            let otherwise = parser.expression()?;
            parser.push(NodeKind::Conditional(condition, then, otherwise), question.position)
        })
    }

    /// Parses operands joined by operators whose precedence is at least `min`.
    fn operation(&mut self, min: u8) -> Parsed {
        let mut left = self.operand()?;
        while let Some(&Lexeme { token: Token::Binary(operator), position, .. }) = self.lexemes.first()
            && operator.precedence() >= min
        {
            self.advance();
            let right = self.operation(operator.precedence() + 1)?;
            left = self.push(NodeKind::Binary(operator, left, right), position)?;
        }
        Ok(left)
    }

    fn operand(&mut self) -> Parsed {
        let Some(lexeme) = self.advance() else {
            return Err(SourceError::at(self.end, "the expression ends where a value should follow"));
        };
        let position = lexeme.position;
        match lexeme.token {
            Token::Number(digits) => match digits.parse::<f64>() {
                Ok(number) if number.is_finite() => self.push(NodeKind::Literal(Value::Number(number)), position),
                Ok(_) | Err(_) => Err(SourceError::at(position, "the number is too large")),
            },
            Token::Text(quoted) => {
                let text = unescape(quoted).map_err(|message| SourceError::at(position, message))?;
                self.push(NodeKind::Literal(Value::text(text)), position)
            }
            Token::True => self.push(NodeKind::Literal(Value::Bool(true)), position),
            Token::False => self.push(NodeKind::Literal(Value::Bool(false)), position),
            Token::Null => self.push(NodeKind::Literal(Value::Null), position),
            Token::Name(name) => match self.accept(Token::ParenOpen) {
                None => self.name(name, position),
                Some(_) => self.call(name, position),
            },
            Token::Not => self.unary(UnaryOperator::Not, position),
            Token::Binary(BinaryOperator::Subtract) => self.unary(UnaryOperator::Negate, position),
            Token::ParenOpen => self.nested(position, |parser| {
                let inner = parser.expression()?;
                parser.expect(Token::ParenClose, "')'")?;
                Ok(inner)
            }),
            Token::BracketOpen => self.nested(position, |parser| {
                let items = parser.separated(Token::BracketClose, "',' or ']'")?;
                parser.push(NodeKind::List(items), position)
            }),
            _ => Err(unexpected(lexeme)),
        }
    }

    /// Parses the rest of a name, which may end with a part in brackets, as in `customer["Postal Code"]`.
    fn name(&mut self, start: &str, position: Position) -> Parsed {
        let Some(bracket) = self.accept(Token::BracketOpen) else {
            return self.push(NodeKind::Name(Name::split(start)), position);
        };
        let Some(Token::Text(quoted)) = self.advance().map(|lexeme| lexeme.token) else {
            return Err(SourceError::at(bracket.position, "expected a name in quotes after '['"));
        };
        let last = unescape(quoted).map_err(|message| SourceError::at(bracket.position, message))?;
        self.expect(Token::BracketClose, "']'")?;
        self.push(NodeKind::Name(Name::split(&format!("{start}.{last}"))), position)
    }

    fn unary(&mut self, operator: UnaryOperator, position: Position) -> Parsed {
        self.nested(position, |parser| {
            let operand = parser.operand()?;
            parser.push(NodeKind::Unary(operator, operand), position)
        })
    }

    /// Parses the rest of a function call, after its opening parenthesis.
    fn call(&mut self, name: &str, position: Position) -> Parsed {
        let Some(function) = Function::parse(name) else {
            let names: Vec<_> = Function::ALL.iter().map(|function| function.as_str()).collect();
            return Err(SourceError::at(position, format!("unknown function {name}; use one of {}", names.join(", "))));
        };
        self.nested(position, |parser| {
            let arguments = parser.separated(Token::ParenClose, "',' or ')'")?;
            let arity = function.arity();
            if !arity.contains(&arguments.len()) {
                let message = format!("{name} expects {}, not {}", describe(&arity), arguments.len());
                return Err(SourceError::at(position, message));
            }
            parser.push(NodeKind::Call(function, arguments), position)
        })
    }

    /// Parses comma-separated expressions, up to and including the token `close`.
    fn separated(&mut self, close: Token<'_>, expected: &str) -> Parsed<Vec<NodeId>> {
        let mut ids = Vec::new();
        if self.accept(close).is_some() {
            return Ok(ids);
        }
        loop {
            ids.push(self.expression()?);
            if self.accept(Token::Comma).is_none() {
                self.expect(close, expected)?;
                return Ok(ids);
            }
        }
    }

    fn nested<T>(&mut self, position: Position, inner: impl FnOnce(&mut Self) -> Parsed<T>) -> Parsed<T> {
        if self.depth == DEPTH_MAX {
            return Err(SourceError::at(
                position,
                format!("the expression is nested more than {DEPTH_MAX} levels deep; simplify it"),
            ));
        }
        self.depth += 1;
        let parsed = inner(self);
        self.depth -= 1;
        parsed
    }

    fn push(&mut self, kind: NodeKind, position: Position) -> Parsed {
        if self.nodes.len() == NODES_MAX {
            return Err(SourceError::at(
                position,
                format!("the expression has more than {NODES_MAX} values and operations; simplify it"),
            ));
        }
        self.nodes.push(Node { kind, position });
        Ok(NodeId::new(self.nodes.len() - 1))
    }

    fn advance(&mut self) -> Option<&'t Lexeme<'s>> {
        let (first, rest) = self.lexemes.split_first()?;
        self.lexemes = rest;
        Some(first)
    }

    fn accept(&mut self, token: Token<'_>) -> Option<&'t Lexeme<'s>> {
        if self.lexemes.first()?.token == token { self.advance() } else { None }
    }

    fn expect(&mut self, token: Token<'_>, expected: &str) -> Parsed<()> {
        match self.lexemes.first() {
            Some(lexeme) if lexeme.token == token => {
                self.advance();
                Ok(())
            }
            Some(lexeme) => {
                let message = format!("expected {expected}, not '{}'", lexeme.text);
                Err(SourceError::at(lexeme.position, message))
            }
            None => Err(SourceError::at(self.end, format!("the expression ends where {expected} should follow"))),
        }
    }
}

fn unexpected(lexeme: &Lexeme<'_>) -> SourceError {
    SourceError::at(lexeme.position, format!("unexpected '{}'", lexeme.text))
}

fn describe(arity: &RangeInclusive<usize>) -> String {
    let plural = |count: usize| if count == 1 { "argument" } else { "arguments" };
    match (*arity.start(), *arity.end()) {
        (min, max) if min == max => format!("{min} {}", plural(min)),
        (min, usize::MAX) => format!("at least {min} {}", plural(min)),
        (min, max) => format!("{min} to {max} arguments"),
    }
}

/// Returns the content of a string literal, without its quotes and with its escapes resolved.
fn unescape(quoted: &str) -> Result<String, String> {
    let inner = &quoted[1..quoted.len() - 1];
    let mut text = String::with_capacity(inner.len());
    let mut characters = inner.chars();
    while let Some(character) = characters.next() {
        if character != '\\' {
            text.push(character);
            continue;
        }
        match characters.next() {
            Some(same @ ('\\' | '\'' | '"' | '/')) => text.push(same),
            Some('n') => text.push('\n'),
            Some('r') => text.push('\r'),
            Some('t') => text.push('\t'),
            Some('u') => text.push(unicode(&mut characters)?),
            Some(other) => {
                return Err(format!("unknown escape '\\{other}'; write two backslashes for a literal backslash"));
            }
            None => return Err("the string has no closing quote".to_owned()),
        }
    }
    if text.len() > TEXT_BYTES_MAX {
        return Err(format!("the string is longer than {TEXT_BYTES_MAX} bytes"));
    }
    Ok(text)
}

/// Decodes the escape `uXXXX`, or the surrogate pair `uXXXX\uXXXX`, as in JSON.
fn unicode(characters: &mut Chars<'_>) -> Result<char, String> {
    let first = code_unit(characters)?;
    let followed = (0xD800..0xDC00).contains(&first).then(|| characters.as_str().strip_prefix("\\u")).flatten();
    let second = match followed {
        None => None,
        Some(rest) => {
            *characters = rest.chars();
            Some(code_unit(characters)?)
        }
    };
    match char::decode_utf16([first].into_iter().chain(second)).next() {
        Some(Ok(character)) => Ok(character),
        Some(Err(_)) | None => {
            Err("a '\\u' escape is only half of a surrogate pair; add the other half, or type the character itself"
                .to_owned())
        }
    }
}

fn code_unit(characters: &mut Chars<'_>) -> Result<u16, String> {
    let unit = characters
        .as_str()
        .get(..4)
        .filter(|digits| digits.bytes().all(|byte| byte.is_ascii_hexdigit()))
        .and_then(|digits| u16::from_str_radix(digits, 16).ok())
        .ok_or_else(|| "'\\u' must be followed by four hexadecimal digits".to_owned())?;
    *characters = characters.as_str()[4..].chars();
    Ok(unit)
}
