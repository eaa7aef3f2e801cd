//! Filters of flows: conditions on offer, customer and request, joined by and/or to any depth.

use bincode::Decode;
use bincode::de::Decoder;
use bincode::error::{AllowedEnumVariants, DecodeError};

use crate::codec::Nesting;
use crate::expr::operator::Operator;
use crate::expr::{Condition, Name, Namespace, Pattern};
use crate::fields::fault::Faults;
use crate::fields::record::{Field, choice, record};
use crate::fields::shape::Limit::Items;
use crate::fields::shape::Shape;
use crate::value::Value;

record! {
    /// A group of conditions joined by `and` or `or`.
    pub struct FilterGroup {
        /// The combination of the conditions: all (`and`) or at least one (`or`) must be true.
        pub combinator: Combinator => "combinator" = Combinator::And,
        /// The conditions to test. An item can itself be a group of conditions.
        pub conditions: Vec<FilterTerm> => "conditions"; Items(1, usize::MAX),
    }
}

choice! {
    /// The logical operator that joins conditions.
    pub enum Combinator {
        /// All conditions must be true.
        And => "and",
        /// At least one condition must be true.
        Or => "or",
    }
}

/// An item of a filter: a single condition, or a nested group of conditions.
#[derive(Clone, Debug, PartialEq, bincode::Encode)]
pub enum FilterTerm {
    /// A single condition, written as `{field, operator, value}`.
    Condition(FilterCondition),
    /// A nested group, written as `{combinator, conditions}`.
    Group(FilterGroup),
}

record! {
    /// A comparison of a field with a value. A missing field fails every operator except `is_null`.
    pub struct FilterCondition {
        /// The field to test, such as `priority` or `customer.age`. In a flow, a name without a prefix is an offer
        /// field.
        pub field: String => "field",
        /// The comparison operator.
        pub operator: FilterOperator => "operator",
        /// The value to compare with. `in` and `not_in` take a list. Omit it for `is_null` and `is_not_null`.
        pub value: Value => "value" = Value::Null,
        /// Compares text without regard to upper and lower case.
        pub ignore_case: bool => "ignoreCase" = false,
    }
}

/// The operator of a filter condition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bincode::Encode, bincode::Decode)]
pub enum FilterOperator {
    /// An operator of rules. Filters spell `not_exists` as `is_null`, and `exists` as `is_not_null`.
    Compare(Operator),
    /// Tests if a regular expression matches any part of a string.
    Regex,
}

/// The operators that filters accept.
const OPERATORS: &str = "eq neq gt gte lt lte in not_in contains starts_with regex is_null is_not_null \
    not_contains ends_with any_of all_of";

impl FilterOperator {
    /// Returns the operator as filters spell it.
    pub fn as_str(self) -> &'static str {
        match self {
            FilterOperator::Compare(Operator::NotExists) => "is_null",
            FilterOperator::Compare(Operator::Exists) => "is_not_null",
            FilterOperator::Compare(operator) => operator.as_str(),
            FilterOperator::Regex => "regex",
        }
    }
}

impl Field for FilterOperator {
    fn read(value: &Value, faults: &mut Faults) -> Option<Self> {
        let word = OPERATORS.split(' ').find(|word| value.as_text() == Some(*word));
        if word.is_none() {
            faults.add(format!("must be one of {}", OPERATORS.replace(' ', ", ")));
        }
        let mut all = Operator::ALL.iter().copied().map(FilterOperator::Compare).chain([FilterOperator::Regex]);
        all.find(|operator| Some(operator.as_str()) == word)
    }

    fn write(&self) -> Value {
        Value::text(self.as_str())
    }

    fn shape() -> Shape {
        Shape::Words(OPERATORS.split(' ').collect())
    }
}

impl FilterCondition {
    /// Returns the name of the tested field. A name without a prefix is an offer field.
    pub fn name(&self) -> Name {
        Name::from(self.field.as_str()).or_in(Namespace::Offer)
    }

    /// Returns the comparison as a [`Condition`], or `None` if the operator is `regex`.
    pub fn condition(&self) -> Option<Condition> {
        let FilterOperator::Compare(operator) = self.operator else { return None };
        Some(Condition { ignore_case: self.ignore_case, ..Condition::new(operator, &self.value) })
    }

    /// Compiles the value of a `regex` condition.
    ///
    /// # Errors
    /// Fails if the value is not a valid regular expression, or is too large.
    pub fn pattern(&self) -> Result<Pattern, String> {
        Pattern::new(&self.pattern_text())
    }

    /// Returns the regular expression of a `regex` condition, with its flags.
    pub(crate) fn pattern_text(&self) -> String {
        let flags = if self.ignore_case { "(?i)" } else { "" };
        format!("{flags}{}", self.value.as_text().unwrap_or_default())
    }
}

/// Decodes like the derived implementation, but limits the nesting so that a peer cannot overflow the stack.
impl<Context> Decode<Context> for FilterTerm {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        match u32::decode(decoder)? {
            0 => Decode::decode(decoder).map(FilterTerm::Condition),
            1 => {
                let _level = Nesting::enter()?;
                Decode::decode(decoder).map(FilterTerm::Group)
            }
            found => {
                let allowed = &AllowedEnumVariants::Range { min: 0, max: 1 };
                Err(DecodeError::UnexpectedVariant { type_name: "FilterTerm", allowed, found })
            }
        }
    }
}

bincode::impl_borrow_decode!(FilterTerm);

impl Field for FilterTerm {
    fn read(value: &Value, faults: &mut Faults) -> Option<Self> {
        let has = |name: &str| value.as_map().is_some_and(|members| members.contains_key(name));
        if has("conditions") || has("combinator") {
            Field::read(value, faults).map(FilterTerm::Group)
        } else {
            Field::read(value, faults).map(FilterTerm::Condition)
        }
    }

    fn write(&self) -> Value {
        match self {
            FilterTerm::Condition(condition) => condition.write(),
            FilterTerm::Group(group) => group.write(),
        }
    }

    fn shape() -> Shape {
        Shape::Either(vec![FilterCondition::shape(), FilterGroup::shape()])
    }
}

impl FilterGroup {
    /// Returns the conditions at all depths, in the order written.
    pub fn conditions(&self) -> Vec<&FilterCondition> {
        let mut found = Vec::new();
        let mut open: Vec<&FilterTerm> = self.conditions.iter().rev().collect();
        while let Some(term) = open.pop() {
            match term {
                FilterTerm::Condition(condition) => found.push(condition),
                FilterTerm::Group(group) => open.extend(group.conditions.iter().rev()),
            }
        }
        found
    }
}
