//! Filters of flows: conditions on offer, customer and request, joined by and/or to any depth.

use bincode::Decode;
use bincode::de::Decoder;
use bincode::error::{AllowedEnumVariants, DecodeError};

use crate::codec::Nesting;
use crate::expr::operator::Operator;
use crate::expr::{Condition, Name, Namespace, Pattern};
use crate::fields::fault::Faults;
use crate::fields::record::{Field, choice, record};
use crate::fields::shape::Shape;
use crate::value::Value;

record! {
    /// A group of conditions joined by `and` or `or`.
    pub struct FilterGroup {
        /// The combination of the conditions: all (`and`) or at least one (`or`) must be true.
        pub combinator: Combinator => "combinator" = Combinator::And,
        /// The conditions to test. An item can itself be a group of conditions.
        pub conditions: Vec<FilterTerm> => "conditions",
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

/// One of the conditions that a filter joins, or a group of them.
#[derive(Clone, Debug, PartialEq, bincode::Encode)]
pub enum FilterTerm {
    /// `{field, operator, value}`.
    Condition(FilterCondition),
    /// `{combinator, conditions}`.
    Group(FilterGroup),
}

record! {
    /// `field operator value`. A missing field fails every operator but `is_null`.
    pub struct FilterCondition {
        /// The field to test, such as `priority` or `customer.age`. In a flow, a name without a prefix is an offer
        /// field.
        pub field: String => "field",
        /// The comparison operator.
        pub operator: FilterOperator => "operator",
        /// With what; a list for in and not_in; absent for is_null and is_not_null.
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
    /// A regular expression matches somewhere in a string.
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
            faults.add(format!("must be one of {OPERATORS}"));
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
    /// The name it reads: a bare one is a field of the offer.
    pub fn name(&self) -> Name {
        Name::from(self.field.as_str()).or_in(Namespace::Offer)
    }

    /// Returns the condition on that name; `None` for `regex`.
    pub fn condition(&self) -> Option<Condition> {
        let FilterOperator::Compare(operator) = self.operator else { return None };
        Some(Condition { ignore_case: self.ignore_case, ..Condition::new(operator, &self.value) })
    }

    /// Compiles the value of a `regex` condition.
    ///
    /// # Errors
    /// The value is no pattern, or too large a one.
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
