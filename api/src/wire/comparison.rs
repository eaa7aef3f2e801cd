//! Compared values in explanations.

use proffer_engine::codec::decoded_size;
use proffer_engine::decide::analysis::comparisons::{Comparison, Test};
use proffer_engine::expr::Name;
use proffer_engine::profile::store::attributes::AttributeType;
use proffer_engine::value::Value;

use crate::limits::COMPARED_BYTES_MAX;
use crate::wire::value::Json;

/// One test of the rule, filter, guardrail or policy that removed an offer.
#[derive(Debug, schemars::JsonSchema, serde::Serialize)]
pub struct Compared<'a> {
    /// The tested condition, such as `customer.age gte 18`.
    condition: String,
    /// The result of the condition; null if it could not be evaluated.
    result: Option<bool>,
    /// The values that the condition read.
    inputs: Vec<ComparedInput<'a>>,
    /// The condition, its inputs and its result in one sentence.
    pub detail: String,
}

#[derive(Debug, schemars::JsonSchema, serde::Serialize)]
struct ComparedInput<'a> {
    name: String,
    /// The value's type: text, date, number, boolean, list, object or missing.
    #[serde(rename = "type")]
    of_type: &'static str,
    /// The value that the condition read. Omitted if it is missing or large.
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<Json<'a>>,
}

impl<'a> Compared<'a> {
    /// Describes a comparison.
    pub fn new(comparison: &'a Comparison) -> Self {
        let inputs: Vec<_> = comparison.inputs.iter().map(|(name, value)| ComparedInput::new(name, value)).collect();
        let name = inputs.first().map_or("", |input| &input.name);
        let condition = match &comparison.test {
            Test::Condition(operator, Value::Null) => format!("{name} {operator}"),
            Test::Condition(operator, expected) if is_small(expected) => {
                format!("{name} {operator} {}", to_json(expected))
            }
            Test::Condition(operator, _) => format!("{name} {operator} …"),
            Test::Expression(source) => source.clone(),
            Test::Segment(segment) => format!("in segment {segment}"),
        };
        let detail = sentence(comparison, &condition, &inputs);
        Compared { condition, result: comparison.result, inputs, detail }
    }
}

impl<'a> ComparedInput<'a> {
    fn new(name: &Name, value: &'a Value) -> Self {
        let of_type = AttributeType::of(value);
        ComparedInput {
            name: name.to_string(),
            of_type: of_type.map_or("missing", AttributeType::as_str),
            value: (of_type.is_some() && is_small(value)).then_some(Json(value)),
        }
    }
}

fn sentence(comparison: &Comparison, condition: &str, inputs: &[ComparedInput<'_>]) -> String {
    if let Test::Segment(segment) = &comparison.test {
        let not = if comparison.result == Some(true) { "" } else { "not " };
        return format!("The customer is {not}in the segment {segment:?}.");
    }

    let facts = inputs.iter().map(|ComparedInput { name, of_type, value }| match (value, *of_type) {
        (Some(Json(value)), _) => format!("{name} is {}", to_json(value)),
        (None, "missing") => format!("{name} is missing"),
        (None, _) => format!("{name} is of type {of_type}"),
    });
    let mismatch =
        comparison.mismatch.map(|(left, right)| format!("{} compared with {}", left.as_str(), right.as_str()));
    let reasons: Vec<String> = facts.chain(mismatch).collect();

    let verdict = match comparison.result {
        Some(true) => "is true",
        Some(false) => "is false",
        None => "cannot be checked",
    };
    let colon = if reasons.is_empty() { "" } else { ": " };
    format!("`{condition}` {verdict}{colon}{}.", reasons.join(", "))
}

fn is_small(value: &Value) -> bool {
    decoded_size(value) <= COMPARED_BYTES_MAX
}

fn to_json(value: &Value) -> String {
    serde_json::to_string(&Json(value)).expect("a value is JSON")
}
