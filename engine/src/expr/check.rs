//! The static type checker for expressions.

use std::fmt;

use super::ast::{Ast, BinaryOperator, Node, NodeId, NodeKind, Position, SourceError, UnaryOperator};
use super::formatting;
use super::functions::Function;
use super::names::Name;
use crate::value::Value;

/// The static type of a value. Null is a member of every type.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Type {
    /// The type is unknown until evaluation.
    Any,
    /// A number.
    Number,
    /// A string.
    Text,
    /// A boolean.
    Bool,
    /// A list.
    List,
    /// The value is always null.
    Null,
}

impl Type {
    /// Returns true if a value of this type can also have the type `other`.
    pub fn fits(self, other: Type) -> bool {
        self == other || matches!(self, Type::Any | Type::Null) || matches!(other, Type::Any | Type::Null)
    }

    /// Returns the type of a value that may have either type.
    fn join(self, other: Type) -> Type {
        match (self, other) {
            (Type::Null, known) | (known, Type::Null) => known,
            (left, right) if left == right => left,
            _ => Type::Any,
        }
    }

    /// Returns the type of a value.
    pub fn of(value: &Value) -> Type {
        match value {
            Value::Null => Type::Null,
            Value::Bool(_) => Type::Bool,
            Value::Number(_) => Type::Number,
            Value::Text(_) => Type::Text,
            Value::List(_) => Type::List,
            Value::Map(_) => Type::Any,
        }
    }
}

impl fmt::Display for Type {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Type::Any => "any value",
            Type::Number => "number",
            Type::Text => "string",
            Type::Bool => "boolean",
            Type::List => "list",
            Type::Null => "null",
        })
    }
}

/// Returns the type of `ast`, given the types of its names. Takes linear time.
///
/// # Errors
/// Lists every operation that could only yield null, in source order.
pub fn check(ast: &Ast, types: &dyn Fn(&Name) -> Type) -> Result<Type, Vec<SourceError>> {
    let mut checker = Checker { ast, known: Vec::with_capacity(ast.nodes().len()), errors: Vec::new() };
    for node in ast.nodes() {
        let found = checker.infer(node, types);
        checker.known.push(found);
    }
    if checker.errors.is_empty() { Ok(checker.known[ast.root().index()]) } else { Err(checker.errors) }
}

struct Checker<'a> {
    ast: &'a Ast,
    /// The types of the nodes checked so far, children before their parents.
    known: Vec<Type>,
    errors: Vec<SourceError>,
}

impl Checker<'_> {
    fn infer(&mut self, node: &Node, types: &dyn Fn(&Name) -> Type) -> Type {
        match &node.kind {
            NodeKind::Literal(value) => Type::of(value),
            NodeKind::Name(name) => types(name),
            NodeKind::List(_) => Type::List,
            NodeKind::Unary(UnaryOperator::Not, operand) => {
                self.require(*operand, &[Type::Bool], "'!'");
                Type::Bool
            }
            NodeKind::Unary(UnaryOperator::Negate, operand) => {
                self.require(*operand, &[Type::Number], "'-'");
                Type::Number
            }
            NodeKind::Binary(operator, left, right) => self.infer_binary(*operator, *left, *right, node.position),
            NodeKind::Conditional(condition, then, otherwise) => {
                self.require(*condition, &[Type::Bool], "'?:'");
                self.known(*then).join(self.known(*otherwise))
            }
            NodeKind::Call(function, arguments) => self.infer_call(*function, arguments),
        }
    }

    fn infer_binary(&mut self, operator: BinaryOperator, left: NodeId, right: NodeId, position: Position) -> Type {
        let quoted = format!("'{}'", operator.symbol());
        match operator {
            BinaryOperator::Or | BinaryOperator::And => {
                self.require(left, &[Type::Bool], &quoted);
                self.require(right, &[Type::Bool], &quoted);
                Type::Bool
            }
            BinaryOperator::Equal | BinaryOperator::NotEqual => {
                self.require_alike(left, right, &quoted, position);
                Type::Bool
            }
            BinaryOperator::Less
            | BinaryOperator::LessOrEqual
            | BinaryOperator::Greater
            | BinaryOperator::GreaterOrEqual => {
                if self.require(left, NUMBER_OR_TEXT, &quoted) && self.require(right, NUMBER_OR_TEXT, &quoted) {
                    self.require_alike(left, right, &quoted, position);
                }
                Type::Bool
            }
            BinaryOperator::In => {
                self.require(right, &[Type::List], "the right side of 'in'");
                Type::Bool
            }
            BinaryOperator::Add => {
                if self.require(left, NUMBER_OR_TEXT, &quoted) && self.require(right, NUMBER_OR_TEXT, &quoted) {
                    self.require_alike(left, right, &quoted, position);
                }
                match (self.known(left), self.known(right)) {
                    (Type::Number, _) | (_, Type::Number) => Type::Number,
                    (Type::Text, _) | (_, Type::Text) => Type::Text,
                    _ => Type::Any,
                }
            }
            BinaryOperator::Subtract
            | BinaryOperator::Multiply
            | BinaryOperator::Divide
            | BinaryOperator::Remainder => {
                self.require(left, &[Type::Number], &quoted);
                self.require(right, &[Type::Number], &quoted);
                Type::Number
            }
        }
    }

    fn infer_call(&mut self, function: Function, arguments: &[NodeId]) -> Type {
        for (index, argument) in arguments.iter().enumerate() {
            self.require(*argument, function.accepts(index), function.as_str());
        }
        if let (Function::Contains, [whole, part]) = (function, arguments)
            && self.known(*whole) == Type::Text
        {
            self.require(*part, &[Type::Text], "contains on a string");
        }
        if function == Function::FormatNumber {
            self.require_literal(arguments.get(1), |count| formatting::decimals(count).is_some(), "0 to 10 decimals");
            self.require_literal(
                arguments.get(2),
                |tag| formatting::locale(tag).is_some(),
                "a locale such as de or en-GB",
            );
        }
        function.result_type().unwrap_or_else(|| {
            arguments.iter().map(|argument| self.known(*argument)).reduce(Type::join).unwrap_or(Type::Null)
        })
    }

    /// Records an error if `argument` is a literal that `is_valid` rejects.
    fn require_literal(&mut self, argument: Option<&NodeId>, is_valid: fn(&Value) -> bool, expected: &str) {
        if let Some(Node { kind: NodeKind::Literal(value), position }) = argument.map(|id| self.ast.node(*id))
            && !is_valid(value)
        {
            self.note(*position, format!("expected {expected}"));
        }
    }

    fn known(&self, id: NodeId) -> Type {
        self.known[id.index()]
    }

    /// Records an error unless the node `id` can have one of the `accepted` types.
    fn require(&mut self, id: NodeId, accepted: &[Type], operator: &str) -> bool {
        let found = self.known(id);
        let fits = accepted.iter().any(|accepted| found.fits(*accepted));
        if !fits {
            let accepted: Vec<String> = accepted.iter().map(Type::to_string).collect();
            let message = format!("{operator} expects a {}, not a {found}", accepted.join(" or "));
            self.note(self.ast.node(id).position, message);
        }
        fits
    }

    /// Records an error unless both operands can have the same type.
    fn require_alike(&mut self, left: NodeId, right: NodeId, operator: &str, position: Position) {
        let left = self.known(left);
        let right = self.known(right);
        if !left.fits(right) {
            self.note(
                position,
                format!("cannot use {operator} between a {left} and a {right}; both sides must have the same type"),
            );
        }
    }

    fn note(&mut self, position: Position, message: String) {
        self.errors.push(SourceError::at(position, message));
    }
}

const NUMBER_OR_TEXT: &[Type] = &[Type::Number, Type::Text];
