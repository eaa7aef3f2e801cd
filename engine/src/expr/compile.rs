//! Compiles a syntax tree to flat code. Names become slots, and constant subexpressions become values.

use std::borrow::Cow;

use super::ast::{Ast, BinaryOperator, NodeId, NodeKind, UnaryOperator};
use super::eval::{binary, unary};
use super::functions::Function;
use super::names::Name;
use crate::calendar::{IsoDate, UTC};
use crate::keys::Slot;
use crate::time::Timestamp;
use crate::value::Value;

/// The place from which a compiled expression reads the value of a name, such as `customer.age`: a fact, an offer's
/// field or a constant.
#[derive(Clone, Debug, PartialEq)]
pub enum Source {
    /// A fact of the request or the profile.
    Fact(Slot),
    /// A field of the offer, identified by an index that the resolver chooses.
    Offer(u16),
    /// A value that is the same in every decision; null for an unknown name.
    Constant(Value),
}

/// Resolves names while compiling.
pub trait Resolver {
    /// Resolves `name`. Called once per occurrence, in source order.
    fn resolve(&mut self, name: &Name) -> Source;
}

/// One instruction of a compiled expression. Jumps only go forward, so every program terminates.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Instruction {
    /// Pushes a constant onto the stack.
    Constant(u16),
    /// Pushes a fact of the request or the profile onto the stack.
    Fact(Slot),
    /// Pushes a field of the offer onto the stack.
    Offer(u16),
    /// Pops one operand, and pushes the operator's result.
    Unary(UnaryOperator),
    /// Pops two operands, and pushes the operator's result.
    Binary(BinaryOperator),
    /// Pops the given number of values, and pushes them as one list.
    List(u16),
    /// Pops the given number of arguments, and pushes the function's result.
    Call(Function, u16),
    /// Jumps if the top of the stack is the given boolean, and leaves the stack unchanged.
    KeepIf(bool, u16),
    /// Jumps if the top of the stack is not null. Otherwise pops the null.
    KeepIfPresent(u16),
    /// Pops a value, and jumps unless the value is true.
    JumpUnlessTrue(u16),
    /// Jumps to the given instruction.
    Jump(u16),
}

/// A compiled expression. Equal programs have equal values in equal environments.
#[derive(Clone, Debug, PartialEq)]
pub struct Program {
    pub(super) code: Vec<Instruction>,
    pub(super) constants: Vec<Value>,
    facts: Vec<Slot>,
    offer_fields: Vec<u16>,
    reads_time: bool,
}

impl Program {
    /// Returns true if the program reads a field of the offer, so that its value can differ between offers.
    pub fn reads_offer(&self) -> bool {
        !self.offer_fields.is_empty()
    }

    /// Returns true if the program's value depends on the time of the decision.
    pub fn reads_time(&self) -> bool {
        self.reads_time
    }

    /// Returns the facts that the program reads, sorted and without duplicates.
    pub fn facts(&self) -> &[Slot] {
        &self.facts
    }

    /// Returns the offer fields that the program reads, sorted and without duplicates.
    pub fn offer_fields(&self) -> &[u16] {
        &self.offer_fields
    }

    /// Returns the program's value, if it is a constant.
    pub fn constant(&self) -> Option<&Value> {
        match self.code[..] {
            [Instruction::Constant(index)] => self.constants.get(usize::from(index)),
            _ => None,
        }
    }
}

/// Compiles `ast`. This cannot fail: operations that [`check`](super::check()) would reject yield null.
pub fn compile(ast: &Ast, resolver: &mut dyn Resolver) -> Program {
    compile_with(ast, resolver, Folding::On)
}

/// The switch for constant folding. Tests turn folding off to compare the results.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Folding {
    On,
    #[cfg_attr(not(test), expect(dead_code, reason = "tests compare the two"))]
    Off,
}

pub(super) fn compile_with(ast: &Ast, resolver: &mut dyn Resolver, folding: Folding) -> Program {
    let mut node_values = Vec::with_capacity(ast.nodes().len());
    for node in ast.nodes() {
        let node_value = match &node.kind {
            NodeKind::Literal(value) => NodeValue::Known(value.clone()),
            NodeKind::Name(name) => match resolver.resolve(name) {
                Source::Constant(value) => NodeValue::Known(value),
                Source::Fact(slot) => NodeValue::Read(Instruction::Fact(slot)),
                Source::Offer(field) => NodeValue::Read(Instruction::Offer(field)),
            },
            operation => match folding {
                Folding::On => fold(operation, &node_values).map_or(NodeValue::Computed, NodeValue::Known),
                Folding::Off => NodeValue::Computed,
            },
        };
        node_values.push(node_value);
    }
    let mut emitter = Emitter { ast, node_values, code: Vec::new(), constants: Vec::new() };
    emitter.emit(ast.root());
    emitter.finish()
}

/// The information that the compiler has about the value of one node of the syntax tree.
enum NodeValue {
    /// The value is a constant.
    Known(Value),
    /// The value comes from a single read of a fact or an offer field.
    Read(Instruction),
    /// The value must be computed at run time.
    Computed,
}

/// Returns the value of an operation, if its constant operands determine it.
fn fold(operation: &NodeKind, node_values: &[NodeValue]) -> Option<Value> {
    let known = |id: NodeId| match &node_values[id.index()] {
        NodeValue::Known(value) => Some(value),
        NodeValue::Read(_) | NodeValue::Computed => None,
    };
    let all = |ids: &[NodeId]| ids.iter().map(|id| known(*id).map(Cow::Borrowed)).collect::<Option<Vec<_>>>();
    match operation {
        NodeKind::Literal(_) | NodeKind::Name(_) => None,
        NodeKind::List(items) => Some(Value::List(all(items)?.into_iter().map(Cow::into_owned).collect())),
        NodeKind::Unary(operator, operand) => Some(unary(*operator, known(*operand)?)),
        NodeKind::Binary(operator, left, right) => match (known(*left), known(*right)) {
            (Some(left), Some(right)) if has_date(left) && has_date(right) => None,
            (Some(left), Some(right)) => Some(binary(*operator, left, right, &UTC)),
            (Some(operand), None) | (None, Some(operand)) => absorb(*operator, operand),
            (None, None) => None,
        },
        NodeKind::Conditional(condition, then, otherwise) => {
            known(if *known(*condition)? == Value::Bool(true) { *then } else { *otherwise }).cloned()
        }
        NodeKind::Call(function, _) if function.reads_time() => None,
        NodeKind::Call(function, arguments) => {
            let arguments = all(arguments).filter(|known| !known.iter().any(|value| has_date(value)))?;
            Some(function.apply(&arguments, Timestamp::default(), &UTC))
        }
    }
}

/// Returns true if `value` holds a date. Its meaning depends on the tenant's zone, which the compiler does not know.
fn has_date(value: &Value) -> bool {
    match value {
        Value::Text(text) => IsoDate::parse(text).is_some(),
        Value::List(items) => items.iter().any(has_date),
        Value::Map(members) => members.values().any(has_date),
        Value::Null | Value::Bool(_) | Value::Number(_) => false,
    }
}

/// Returns the value of an operation if `operand` alone determines it, as in `true || x`.
pub(super) fn absorb(operator: BinaryOperator, operand: &Value) -> Option<Value> {
    let decides = match operator {
        BinaryOperator::Or => *operand == Value::Bool(true),
        BinaryOperator::And => *operand == Value::Bool(false),
        BinaryOperator::Equal
        | BinaryOperator::NotEqual
        | BinaryOperator::Less
        | BinaryOperator::LessOrEqual
        | BinaryOperator::Greater
        | BinaryOperator::GreaterOrEqual
        | BinaryOperator::In
        | BinaryOperator::Add
        | BinaryOperator::Subtract
        | BinaryOperator::Multiply
        | BinaryOperator::Divide
        | BinaryOperator::Remainder => operand.is_null(),
    };
    decides.then(|| operand.clone())
}

struct Emitter<'a> {
    ast: &'a Ast,
    node_values: Vec<NodeValue>,
    code: Vec<Instruction>,
    constants: Vec<Value>,
}

impl Emitter<'_> {
    fn emit(&mut self, id: NodeId) {
        match &self.node_values[id.index()] {
            NodeValue::Known(value) => {
                let value = value.clone();
                self.emit_constant(value);
            }
            NodeValue::Read(instruction) => self.code.push(*instruction),
            NodeValue::Computed => self.emit_operation(id),
        }
    }

    fn emit_constant(&mut self, value: Value) {
        let index = self.constants.iter().position(|constant| *constant == value).unwrap_or_else(|| {
            self.constants.push(value);
            self.constants.len() - 1
        });
        self.code.push(Instruction::Constant(small(index)));
    }

    fn emit_operation(&mut self, id: NodeId) {
        let ast = self.ast;
        match &ast.node(id).kind {
            // Both are parts that need no computing.
            NodeKind::Literal(_) | NodeKind::Name(_) => {}
            NodeKind::List(items) => {
                self.emit_all(items);
                self.code.push(Instruction::List(small(items.len())));
            }
            NodeKind::Unary(operator, operand) => {
                self.emit(*operand);
                self.code.push(Instruction::Unary(*operator));
            }
            NodeKind::Binary(operator, left, right) => {
                self.emit(*left);
                let decisive = match operator {
                    BinaryOperator::Or => Some(self.reserve(|target| Instruction::KeepIf(true, target))),
                    BinaryOperator::And => Some(self.reserve(|target| Instruction::KeepIf(false, target))),
                    _ => None,
                };
                self.emit(*right);
                self.code.push(Instruction::Binary(*operator));
                if let Some(jump) = decisive {
                    self.land(jump);
                }
            }
            NodeKind::Conditional(condition, then, otherwise) => self.emit_conditional(*condition, *then, *otherwise),
            NodeKind::Call(Function::Coalesce, arguments) => {
                let Some((last, others)) = arguments.split_last() else { return };
                let mut jumps = Vec::with_capacity(others.len());
                for argument in others {
                    self.emit(*argument);
                    jumps.push(self.reserve(Instruction::KeepIfPresent));
                }
                self.emit(*last);
                jumps.into_iter().for_each(|jump| self.land(jump));
            }
            NodeKind::Call(function, arguments) => {
                self.emit_all(arguments);
                self.code.push(Instruction::Call(*function, small(arguments.len())));
            }
        }
    }

    fn emit_all(&mut self, ids: &[NodeId]) {
        for id in ids {
            self.emit(*id);
        }
    }

    fn emit_conditional(&mut self, condition: NodeId, then: NodeId, otherwise: NodeId) {
        if let NodeValue::Known(value) = &self.node_values[condition.index()] {
            let taken = if *value == Value::Bool(true) { then } else { otherwise };
            return self.emit(taken);
        }
        self.emit(condition);
        let to_otherwise = self.reserve(Instruction::JumpUnlessTrue);
        self.emit(then);
        let to_end = self.reserve(Instruction::Jump);
        self.land(to_otherwise);
        self.emit(otherwise);
        self.land(to_end);
    }

    /// Emits a jump whose target [`land`](Self::land) will fill in.
    fn reserve(&mut self, jump: fn(u16) -> Instruction) -> Jump {
        let at = self.code.len();
        self.code.push(jump(0));
        Jump { at, to: jump }
    }

    fn land(&mut self, jump: Jump) {
        self.code[jump.at] = (jump.to)(small(self.code.len()));
    }

    fn finish(self) -> Program {
        let mut facts = Vec::new();
        let mut offer_fields = Vec::new();
        let mut reads_time = false;
        for instruction in &self.code {
            match *instruction {
                Instruction::Fact(slot) => facts.push(slot),
                Instruction::Offer(field) => offer_fields.push(field),
                Instruction::Call(function, _) => reads_time |= function.reads_time(),
                Instruction::Constant(_)
                | Instruction::Unary(_)
                | Instruction::Binary(_)
                | Instruction::List(_)
                | Instruction::KeepIf(..)
                | Instruction::KeepIfPresent(_)
                | Instruction::JumpUnlessTrue(_)
                | Instruction::Jump(_) => {}
            }
        }

        Program {
            code: self.code,
            constants: self.constants,
            facts: distinct(facts),
            offer_fields: distinct(offer_fields),
            reads_time,
        }
    }
}

/// An emitted jump whose target is not set yet.
struct Jump {
    at: usize,
    to: fn(u16) -> Instruction,
}

fn distinct<T: Ord>(mut items: Vec<T>) -> Vec<T> {
    items.sort_unstable();
    items.dedup();
    items
}

/// Converts an index or count to `u16`. A program has at most two instructions per node, so it always fits.
fn small(count: usize) -> u16 {
    u16::try_from(count).expect("a program is smaller than 2 × NODES_MAX")
}
