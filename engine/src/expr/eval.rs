//! Evaluates a [`Program`]. Evaluation never fails: a value that cannot be computed is null.

use std::borrow::Cow;
use std::cmp::Ordering;

use smallvec::SmallVec;

use super::ast::{BinaryOperator, UnaryOperator};
use super::compile::{Instruction, Program, Source, absorb};
use super::functions::Function;
use super::limits::{LIST_DEPTH_MAX, LIST_VALUES_MAX, TEXT_BYTES_MAX};
use super::meter::{Meter, comparison_steps, weight};
use super::{compare, numbers};
use crate::calendar::Calendar;
use crate::keys::Slot;
use crate::time::Timestamp;
use crate::value::Value;

/// Steps that a function call costs, in addition to the steps for reading its text arguments.
const CALL_STEPS: u64 = 2;

/// Supplies the inputs of a program. A missing input is null.
pub trait Environment {
    /// Returns a fact of the request or the profile.
    fn fact(&self, slot: Slot) -> &Value;

    /// Returns a field of the current offer, by the index that the resolver gave the field.
    fn offer(&self, field: u16) -> Value;

    /// Returns the time of the decision.
    fn now(&self) -> Timestamp;
    /// Returns the tenant's calendar, for dates without a zone.
    fn calendar(&self) -> &Calendar;
    /// Returns the work budget that evaluation is charged to, if there is one.
    fn meter(&self) -> Option<&Meter> {
        None
    }
}

/// A value on the evaluator's stack. It is cheap to copy, because texts, lists and maps are only referenced.
#[derive(Clone, Copy)]
enum Operand<'a> {
    Null,
    Bool(bool),
    Number(f64),
    /// A text, list or map borrowed from a constant or a fact.
    Lent(&'a Value),
    /// The index of a text, list or map that the evaluator owns.
    Kept(usize),
}

impl<'a> Operand<'a> {
    fn lent(value: &'a Value) -> Self {
        match value {
            Value::Null => Operand::Null,
            Value::Bool(flag) => Operand::Bool(*flag),
            Value::Number(number) => Operand::Number(*number),
            Value::Text(_) | Value::List(_) | Value::Map(_) => Operand::Lent(value),
        }
    }

    /// Converts a boolean or a number to an operand. Any other value gives null.
    fn scalar(value: &Value) -> Self {
        match value {
            Value::Bool(flag) => Operand::Bool(*flag),
            Value::Number(number) => Operand::Number(*number),
            Value::Null | Value::Text(_) | Value::List(_) | Value::Map(_) => Operand::Null,
        }
    }

    fn truth(self) -> Option<bool> {
        if let Operand::Bool(flag) = self { Some(flag) } else { None }
    }
}

/// The stack machine that evaluates a program. The stack moves to the heap only for rare, deep programs.
struct Machine<'a> {
    stack: SmallVec<Operand<'a>, 16>,
    kept: SmallVec<Value, 2>,
    meter: Option<&'a Meter>,
}

impl<'a> Machine<'a> {
    /// Charges `steps` to the work budget. Returns false if the budget is exceeded.
    fn pay(&self, steps: impl FnOnce() -> u64) -> bool {
        self.meter.is_none_or(|meter| !meter.is_exceeded() && meter.spend(steps()))
    }

    fn paid_binary(&self, operator: BinaryOperator, left: &Value, right: &Value, calendar: &Calendar) -> Value {
        if let (BinaryOperator::In, Value::List(list), Some(meter)) = (operator, right, self.meter) {
            return both(left, right, |left, _| meter.is_listed(left, list, calendar));
        }
        if self.pay(|| comparison_steps(left, right)) { binary(operator, left, right, calendar) } else { Value::Null }
    }

    fn paid_call(
        &self,
        function: Function,
        arguments: &[Cow<'_, Value>],
        now: Timestamp,
        calendar: &Calendar,
    ) -> Value {
        if let (Function::Contains, [whole, part], Some(meter)) = (function, arguments, self.meter)
            && let Value::List(list) = &**whole
        {
            return both(whole, part, |_, part| meter.has_member(list, part, calendar));
        }
        // No other function looks into a list or an object.
        let texts = arguments.iter().filter(|argument| argument.as_text().is_some());
        if self.pay(|| CALL_STEPS + texts.map(|text| weight(text)).sum::<u64>()) {
            function.apply(arguments, now, calendar)
        } else {
            Value::Null
        }
    }

    fn pop(&mut self) -> Operand<'a> {
        self.stack.pop().expect("compiled code pushes every operand before the operation that takes it")
    }

    #[inline(always)]
    fn push(&mut self, value: Value) {
        let operand = match value {
            Value::Null => Operand::Null,
            Value::Bool(flag) => Operand::Bool(flag),
            Value::Number(number) => Operand::Number(number),
            Value::Text(_) | Value::List(_) | Value::Map(_) => {
                self.kept.push(value);
                Operand::Kept(self.kept.len() - 1)
            }
        };
        self.stack.push(operand);
    }

    fn value(&self, operand: Operand<'a>) -> Cow<'_, Value> {
        match operand {
            Operand::Null => Cow::Owned(Value::Null),
            Operand::Bool(flag) => Cow::Owned(Value::Bool(flag)),
            Operand::Number(number) => Cow::Owned(Value::Number(number)),
            Operand::Lent(value) => Cow::Borrowed(value),
            Operand::Kept(index) => Cow::Borrowed(&self.kept[index]),
        }
    }

    fn unary(&mut self, operator: UnaryOperator) {
        let operand = self.pop();
        let result = unary(operator, &self.value(operand));
        self.push(result);
    }

    /// Applies a binary operator to the top two operands, with a fast path for two numbers.
    #[inline(always)]
    fn binary(&mut self, operator: BinaryOperator, calendar: &Calendar) {
        let right = self.pop();
        if let (Some(top), Operand::Number(right)) = (self.stack.last_mut(), right)
            && let Operand::Number(left) = *top
        {
            *top = Operand::scalar(&numeric(operator, left, right));
        } else {
            self.binary_of_others(operator, right, calendar);
        }
    }

    fn binary_of_others(&mut self, operator: BinaryOperator, right: Operand<'a>, calendar: &Calendar) {
        let left = self.pop();
        let result = match operator {
            BinaryOperator::Or => either(true, left.truth(), right.truth()),
            BinaryOperator::And => either(false, left.truth(), right.truth()),
            _ => self.paid_binary(operator, &self.value(left), &self.value(right), calendar),
        };
        self.push(result);
    }

    fn call(&mut self, function: Function, count: usize, now: Timestamp, calendar: &Calendar) {
        let base = self.stack.len() - count;
        let arguments: SmallVec<Cow<'_, Value>, 4> =
            self.stack[base..].iter().map(|operand| self.value(*operand)).collect();
        let result = self.paid_call(function, &arguments, now, calendar);
        drop(arguments);
        self.stack.truncate(base);
        self.push(result);
    }

    fn list(&mut self, count: usize) {
        let base = self.stack.len() - count;
        let items = self.stack[base..].iter().map(|operand| self.value(*operand).into_owned()).collect();
        self.stack.truncate(base);
        self.push(Value::List(items));
    }

    /// Pops the program's result. A result that exceeds the size limits of expressions becomes null.
    #[inline(always)]
    fn result(&mut self) -> Value {
        let value = match self.pop() {
            Operand::Null => return Value::Null,
            Operand::Bool(flag) => return Value::Bool(flag),
            Operand::Number(number) => return Value::Number(number),
            Operand::Lent(value) => value,
            Operand::Kept(index) => &self.kept[index],
        };
        let is_paid = value.as_text().is_some() || self.pay(|| weight(value));
        if is_paid && may_be_yielded(value) { value.clone() } else { Value::Null }
    }
}

impl Program {
    /// Evaluates the expression in time linear in its code. Allocates only to build a text or a list.
    pub fn eval<E: Environment + ?Sized>(&self, environment: &E) -> Value {
        let mut machine = Machine { stack: SmallVec::new(), kept: SmallVec::new(), meter: environment.meter() };
        if !machine.pay(|| self.code.len() as u64) {
            return Value::Null;
        }

        let mut next = 0;
        while let Some(instruction) = self.code.get(next) {
            next += 1;
            match *instruction {
                Instruction::Constant(index) => {
                    machine.stack.push(Operand::lent(&self.constants[usize::from(index)]));
                }
                Instruction::Fact(slot) => machine.stack.push(Operand::lent(environment.fact(slot))),
                Instruction::Offer(field) => machine.push(environment.offer(field)),
                Instruction::Unary(operator) => machine.unary(operator),
                Instruction::Binary(operator) => machine.binary(operator, environment.calendar()),
                Instruction::List(count) => machine.list(usize::from(count)),
                Instruction::Call(function, count) => {
                    machine.call(function, usize::from(count), environment.now(), environment.calendar())
                }
                Instruction::KeepIf(decided, target) => {
                    if machine.stack.last().and_then(|top| top.truth()) == Some(decided) {
                        next = usize::from(target);
                    }
                }
                Instruction::KeepIfPresent(target) => {
                    if matches!(machine.stack.last(), Some(Operand::Null)) {
                        machine.stack.pop();
                    } else {
                        next = usize::from(target);
                    }
                }
                Instruction::JumpUnlessTrue(target) => {
                    if machine.pop().truth() != Some(true) {
                        next = usize::from(target);
                    }
                }
                Instruction::Jump(target) => next = usize::from(target),
            }
        }

        machine.result()
    }

    /// Returns true if the program's value may depend on a hidden input. For example, `hidden || true` does not.
    pub fn depends_on(&self, environment: &dyn Environment, is_hidden: &dyn Fn(Source) -> bool) -> bool {
        let machine = Machine { stack: SmallVec::new(), kept: SmallVec::new(), meter: environment.meter() };
        if !machine.pay(|| self.code.len() as u64) {
            return true;
        }

        let calendar = environment.calendar();
        // `None` stands for a value that depends on a hidden input.
        let mut stack: Vec<Option<Value>> = Vec::new();
        let mut next = 0;
        while let Some(instruction) = self.code.get(next) {
            next += 1;
            let value = match *instruction {
                Instruction::Constant(index) => Some(self.constants[usize::from(index)].clone()),
                Instruction::Fact(slot) => (!is_hidden(Source::Fact(slot))).then(|| environment.fact(slot).clone()),
                Instruction::Offer(field) => (!is_hidden(Source::Offer(field))).then(|| environment.offer(field)),
                Instruction::Unary(operator) => stack.pop().flatten().map(|operand| unary(operator, &operand)),
                Instruction::Binary(operator) => match (stack.pop().flatten(), stack.pop().flatten()) {
                    (Some(right), Some(left)) => Some(machine.paid_binary(operator, &left, &right, calendar)),
                    (Some(known), None) | (None, Some(known)) => absorb(operator, &known),
                    (None, None) => None,
                },
                Instruction::List(count) => pop_known(&mut stack, usize::from(count)).map(Value::list),
                Instruction::Call(function, count) => pop_known(&mut stack, usize::from(count)).map(|known| {
                    let arguments: Vec<_> = known.iter().map(Cow::Borrowed).collect();
                    machine.paid_call(function, &arguments, environment.now(), calendar)
                }),
                Instruction::KeepIf(decided, target) => {
                    if stack.last() == Some(&Some(Value::Bool(decided))) {
                        next = usize::from(target);
                    }
                    continue;
                }
                Instruction::KeepIfPresent(target) => {
                    if stack.pop_if(|top| matches!(top, Some(Value::Null))).is_none() {
                        next = usize::from(target);
                    }
                    continue;
                }
                Instruction::JumpUnlessTrue(target) => {
                    if let Some(condition) = stack.pop().flatten() {
                        if truth(&condition) != Some(true) {
                            next = usize::from(target);
                        }
                        continue;
                    }
                    // Skips both branches: the first one ends with the jump over the second.
                    next = usize::from(target) - 1;
                    None
                }
                Instruction::Jump(target) => {
                    next = usize::from(target);
                    continue;
                }
            };
            stack.push(value);
        }

        stack.pop().flatten().is_none()
    }
}

/// Pops `count` values. Returns `None` if any of them is unknown.
fn pop_known(stack: &mut Vec<Option<Value>>, count: usize) -> Option<Vec<Value>> {
    let base = stack.len() - count;
    stack.drain(base..).collect()
}

/// Returns true if a value is within the size limits for an expression's result. O([`LIST_VALUES_MAX`]).
pub(super) fn may_be_yielded(value: &Value) -> bool {
    if let Value::Text(text) = value {
        return text.len() <= TEXT_BYTES_MAX;
    }
    takes_at_most(value, LIST_DEPTH_MAX, &mut { LIST_VALUES_MAX })
}

/// Returns true if `value` nests at most `depth` deep and contains at most `left` values.
/// Subtracts its values from `left`.
fn takes_at_most(value: &Value, depth: usize, left: &mut usize) -> bool {
    let mut fits = |inner: &Value| {
        *left = left.checked_sub(1)?;
        takes_at_most(inner, depth - 1, left).then_some(())
    };
    match value {
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::Text(_) => true,
        Value::List(_) | Value::Map(_) if depth == 0 => false,
        Value::List(items) => items.iter().try_for_each(&mut fits).is_some(),
        Value::Map(members) => members.values().try_for_each(fits).is_some(),
    }
}

/// Applies a unary operator.
pub(super) fn unary(operator: UnaryOperator, operand: &Value) -> Value {
    match (operator, operand) {
        (UnaryOperator::Not, Value::Bool(flag)) => Value::Bool(!flag),
        (UnaryOperator::Negate, Value::Number(number)) => numbers::value(-number),
        _ => Value::Null,
    }
}

/// Applies a binary operator to both its operands.
pub(super) fn binary(operator: BinaryOperator, left: &Value, right: &Value, calendar: &Calendar) -> Value {
    if let (Value::Number(left), Value::Number(right)) = (left, right) {
        return numeric(operator, *left, *right);
    }
    match operator {
        BinaryOperator::Or => either(true, truth(left), truth(right)),
        BinaryOperator::And => either(false, truth(left), truth(right)),
        BinaryOperator::Equal => both(left, right, |left, right| compare::equal(left, right, calendar)),
        BinaryOperator::NotEqual => {
            both(left, right, |left, right| compare::not(compare::equal(left, right, calendar)))
        }
        BinaryOperator::Less => ordered(left, right, calendar, Ordering::is_lt),
        BinaryOperator::LessOrEqual => ordered(left, right, calendar, Ordering::is_le),
        BinaryOperator::Greater => ordered(left, right, calendar, Ordering::is_gt),
        BinaryOperator::GreaterOrEqual => ordered(left, right, calendar, Ordering::is_ge),
        BinaryOperator::In => both(left, right, |left, right| compare::is_listed(left, right.as_list()?, calendar)),
        BinaryOperator::Add => match (left, right) {
            (Value::Text(left), Value::Text(right)) if left.len() + right.len() <= TEXT_BYTES_MAX => {
                Value::text([&**left, &**right].concat())
            }
            _ => Value::Null,
        },
        BinaryOperator::Subtract | BinaryOperator::Multiply | BinaryOperator::Divide | BinaryOperator::Remainder => {
            Value::Null
        }
    }
}

/// Applies a binary operator to two numbers. Division by zero gives null.
#[inline(always)]
fn numeric(operator: BinaryOperator, left: f64, right: f64) -> Value {
    match operator {
        BinaryOperator::Or | BinaryOperator::And | BinaryOperator::In => Value::Null,
        BinaryOperator::Equal => Value::Bool(left == right),
        BinaryOperator::NotEqual => Value::Bool(left != right),
        BinaryOperator::Less => Value::Bool(left < right),
        BinaryOperator::LessOrEqual => Value::Bool(left <= right),
        BinaryOperator::Greater => Value::Bool(left > right),
        BinaryOperator::GreaterOrEqual => Value::Bool(left >= right),
        BinaryOperator::Add => numbers::value(left + right),
        BinaryOperator::Subtract => numbers::value(left - right),
        BinaryOperator::Multiply => numbers::value(left * right),
        BinaryOperator::Divide => numbers::value(left / right),
        BinaryOperator::Remainder => numbers::value(left % right),
    }
}

fn truth(value: &Value) -> Option<bool> {
    if let Value::Bool(flag) = value { Some(*flag) } else { None }
}

/// Three-valued `||` and `&&`. Returns `decisive` if either side equals it, and otherwise null if a side is unknown.
fn either(decisive: bool, left: Option<bool>, right: Option<bool>) -> Value {
    match (left, right) {
        (Some(left), _) if left == decisive => Value::Bool(decisive),
        (_, Some(right)) if right == decisive => Value::Bool(decisive),
        (Some(_), Some(_)) => Value::Bool(!decisive),
        _ => Value::Null,
    }
}

fn both(left: &Value, right: &Value, holds: impl FnOnce(&Value, &Value) -> Option<bool>) -> Value {
    if left.is_null() || right.is_null() {
        return Value::Null;
    }
    holds(left, right).map_or(Value::Null, Value::Bool)
}

fn ordered(left: &Value, right: &Value, calendar: &Calendar, holds: fn(Ordering) -> bool) -> Value {
    compare::order(left, right, calendar).map_or(Value::Null, |order| Value::Bool(holds(order)))
}
