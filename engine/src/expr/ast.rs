//! The syntax tree of an expression, stored as a list in post-order so that walking it needs no recursion.

use std::fmt::{self, Write};

use super::functions::Function;
use super::lexer::skip_name;
use super::names::Name;
use super::numbers;
use crate::value::Value;

/// A position in an expression's source text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    /// The line number, starting at 1.
    pub line: u32,
    /// The column in characters, starting at 1.
    pub column: u32,
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {}, column {}", self.line, self.column)
    }
}

/// A syntax error or a type error in an expression's source text.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{position}: {message}")]
pub struct SourceError {
    /// The position at which the error begins.
    pub position: Position,
    /// Description of the error, as a lower-case sentence without a full stop.
    pub message: String,
}

impl SourceError {
    pub(super) fn at(position: Position, message: impl Into<String>) -> Self {
        SourceError { position, message: message.into() }
    }
}

/// Index of a node in its tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct NodeId(u16);

impl NodeId {
    pub(super) fn new(index: usize) -> Self {
        NodeId(u16::try_from(index).expect("a tree has at most NODES_MAX nodes"))
    }

    pub(super) fn index(self) -> usize {
        usize::from(self.0)
    }
}

/// A node of the syntax tree, with its position in the source.
#[derive(Clone, Debug)]
pub struct Node {
    /// The kind of the node.
    pub kind: NodeKind,
    /// Position in the source: the operator of an operation, or the first character of any other node.
    pub position: Position,
}

/// The kind of a syntax tree node, with its operands.
#[derive(Clone, Debug, PartialEq)]
pub enum NodeKind {
    /// A literal number, string, boolean or null.
    Literal(Value),
    /// A reference to a value by name, such as `customer.age`.
    Name(Name),
    /// A list, such as `[a, b]`.
    List(Vec<NodeId>),
    /// A unary operation: `!a` or `-a`.
    Unary(UnaryOperator, NodeId),
    /// A binary operation, such as `a + b`.
    Binary(BinaryOperator, NodeId, NodeId),
    /// A conditional: `a ? b : c`.
    Conditional(NodeId, NodeId, NodeId),
    /// A function call, such as `f(a, b)`. The parser has checked the number of arguments.
    Call(Function, Vec<NodeId>),
}

/// A prefix operator with one operand.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnaryOperator {
    /// Logical not: `!`.
    Not,
    /// Arithmetic negation: `-`.
    Negate,
}

impl UnaryOperator {
    /// Returns the operator's symbol in source text.
    pub fn symbol(self) -> char {
        match self {
            UnaryOperator::Not => '!',
            UnaryOperator::Negate => '-',
        }
    }
}

/// Operators between two operands, all left-associative.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BinaryOperator {
    /// Logical or: `||`.
    Or,
    /// Logical and: `&&`.
    And,
    /// Equality: `==`.
    Equal,
    /// Inequality: `!=`.
    NotEqual,
    /// Less than: `<`.
    Less,
    /// Less than or equal: `<=`.
    LessOrEqual,
    /// Greater than: `>`.
    Greater,
    /// Greater than or equal: `>=`.
    GreaterOrEqual,
    /// Membership in a list: `in`.
    In,
    /// Addition of numbers, or concatenation of strings: `+`.
    Add,
    /// Subtraction: `-`.
    Subtract,
    /// Multiplication: `*`.
    Multiply,
    /// Division: `/`.
    Divide,
    /// Remainder of a division: `%`.
    Remainder,
}

impl BinaryOperator {
    /// Returns the operator's symbol in source text.
    pub fn symbol(self) -> &'static str {
        match self {
            BinaryOperator::Or => "||",
            BinaryOperator::And => "&&",
            BinaryOperator::Equal => "==",
            BinaryOperator::NotEqual => "!=",
            BinaryOperator::Less => "<",
            BinaryOperator::LessOrEqual => "<=",
            BinaryOperator::Greater => ">",
            BinaryOperator::GreaterOrEqual => ">=",
            BinaryOperator::In => "in",
            BinaryOperator::Add => "+",
            BinaryOperator::Subtract => "-",
            BinaryOperator::Multiply => "*",
            BinaryOperator::Divide => "/",
            BinaryOperator::Remainder => "%",
        }
    }

    /// Returns the operator's precedence: `||` is lowest, `* / %` are highest.
    pub fn precedence(self) -> u8 {
        match self {
            BinaryOperator::Or => LOOSEST,
            BinaryOperator::And => 2,
            BinaryOperator::Equal | BinaryOperator::NotEqual => 3,
            BinaryOperator::Less
            | BinaryOperator::LessOrEqual
            | BinaryOperator::Greater
            | BinaryOperator::GreaterOrEqual
            | BinaryOperator::In => 4,
            BinaryOperator::Add | BinaryOperator::Subtract => 5,
            BinaryOperator::Multiply | BinaryOperator::Divide | BinaryOperator::Remainder => 6,
        }
    }
}

/// Precedence of `?:`, which is lower than that of every binary operator.
const CONDITIONAL: u8 = 0;
/// The lowest precedence of a binary operator.
pub(super) const LOOSEST: u8 = 1;
/// Precedence of unary operators, which is higher than that of every binary operator.
const UNARY: u8 = 7;

/// A parsed expression. Two expressions are equal if they differ only in layout.
#[derive(Clone, Debug)]
pub struct Ast {
    nodes: Vec<Node>,
}

impl Ast {
    /// Creates a tree from `nodes` in post-order. The last node is the root.
    pub(super) fn new(nodes: Vec<Node>) -> Self {
        Ast { nodes }
    }

    /// Returns all nodes, children before their parents.
    pub fn nodes(&self) -> &[Node] {
        &self.nodes
    }

    /// Returns the root node's id.
    pub fn root(&self) -> NodeId {
        NodeId::new(self.nodes.len() - 1)
    }

    /// Returns the node with this id.
    pub fn node(&self, id: NodeId) -> &Node {
        &self.nodes[id.index()]
    }

    /// Returns every name in the expression, once per occurrence, in source order.
    pub fn names(&self) -> impl Iterator<Item = &Name> {
        self.nodes.iter().filter_map(|node| if let NodeKind::Name(name) = &node.kind { Some(name) } else { None })
    }

    /// Returns the source of one node, in canonical layout.
    pub fn source_of(&self, id: NodeId) -> String {
        fmt::from_fn(|out| self.write(id, CONDITIONAL, out)).to_string()
    }

    /// Writes the node `id`, in parentheses if its precedence is below `min`.
    fn write(&self, id: NodeId, min: u8, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = &self.node(id).kind;
        let binds = match kind {
            NodeKind::Conditional(..) => CONDITIONAL,
            NodeKind::Binary(operator, ..) => operator.precedence(),
            _ => UNARY,
        };

        if binds < min {
            out.write_char('(')?;
        }

        match kind {
            NodeKind::Literal(value) => write_literal(value, out)?,
            NodeKind::Name(name) => write_name(name, out)?,
            NodeKind::List(items) => {
                out.write_char('[')?;
                self.write_separated(items, out)?;
                out.write_char(']')?;
            }
            NodeKind::Unary(operator, operand) => {
                out.write_char(operator.symbol())?;
                self.write(*operand, UNARY, out)?;
            }
            NodeKind::Binary(operator, left, right) => {
                self.write(*left, binds, out)?;
                write!(out, " {} ", operator.symbol())?;
                self.write(*right, binds + 1, out)?;
            }
            NodeKind::Conditional(condition, then, otherwise) => {
                self.write(*condition, LOOSEST, out)?;
                out.write_str(" ? ")?;
                self.write(*then, CONDITIONAL, out)?;
                out.write_str(" : ")?;
                self.write(*otherwise, CONDITIONAL, out)?;
            }
            NodeKind::Call(function, arguments) => {
                write!(out, "{}(", function.as_str())?;
                self.write_separated(arguments, out)?;
                out.write_char(')')?;
            }
        }

        if binds < min {
            out.write_char(')')?;
        }
        Ok(())
    }

    fn write_separated(&self, ids: &[NodeId], out: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, id) in ids.iter().enumerate() {
            if index > 0 {
                out.write_str(", ")?;
            }
            self.write(*id, CONDITIONAL, out)?;
        }
        Ok(())
    }
}

impl PartialEq for Ast {
    fn eq(&self, other: &Self) -> bool {
        self.nodes.len() == other.nodes.len()
            && self.nodes.iter().zip(&other.nodes).all(|(mine, theirs)| mine.kind == theirs.kind)
    }
}

impl fmt::Display for Ast {
    /// Writes the expression in canonical layout, without needless parentheses. The text parses to an equal tree.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.write(self.root(), CONDITIONAL, f)
    }
}

fn write_name(name: &Name, out: &mut fmt::Formatter<'_>) -> fmt::Result {
    match name.namespace.prefix() {
        Some(prefix) if skip_name(&name.path) != Some("") => {
            write!(out, "{prefix}[")?;
            write_literal(&Value::text(&name.path), out)?;
            out.write_char(']')
        }
        Some(_) | None => write!(out, "{name}"),
    }
}

fn write_literal(value: &Value, out: &mut fmt::Formatter<'_>) -> fmt::Result {
    match value {
        Value::Bool(flag) => write!(out, "{flag}"),
        Value::Number(number) => numbers::write_exact(*number, out),
        Value::Text(text) => {
            out.write_char('"')?;
            for character in text.chars() {
                match character {
                    '"' => out.write_str("\\\"")?,
                    '\\' => out.write_str("\\\\")?,
                    '\n' => out.write_str("\\n")?,
                    '\r' => out.write_str("\\r")?,
                    '\t' => out.write_str("\\t")?,
                    other => out.write_char(other)?,
                }
            }
            out.write_char('"')
        }
        // Lists have nodes of their own, and there is no way to write a map.
        Value::Null | Value::List(_) | Value::Map(_) => out.write_str("null"),
    }
}
