//! The expression language: one for computed fields, expression rules, filters and ranking formulas.
//!
//! [`parse`] makes an [`Ast`], [`check()`] finds the type errors that can be known, [`compile()`] resolves names to slots and
//! folds constants into a [`Program`], which evaluates against an [`Environment`] without hashing a name or reading text.
//! [`compare`] holds the comparisons that rule conditions share with the language.
//!
//! Invariant: nothing here panics, recurses without bound or throws at decision time; what can not be computed is null.

mod ast;
pub mod check;
pub mod compare;
pub mod compile;
mod condition;
mod eval;
mod formatting;
mod functions;
mod lexer;
pub mod limits;
pub(crate) mod meter;
mod names;
mod numbers;
pub mod operator;
mod parser;
mod pattern;
#[cfg(test)]
mod tests;

pub use ast::{Ast, BinaryOperator, Node, NodeId, NodeKind, Position, SourceError, UnaryOperator};
pub use check::{Type, check};
pub use compile::{Program, Resolver, Source, compile};
pub use condition::Condition;
pub use eval::Environment;
pub use functions::Function;
pub(crate) use lexer::skip_string;
pub use meter::{Meter, Spender};
pub use names::{Name, Namespace};
pub use numbers::readable;
pub use parser::parse;
pub use pattern::Pattern;
