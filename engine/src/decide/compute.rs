//! Computed fields of returned offers, evaluated for this customer.

use std::sync::Arc;

use crate::decide::case::Case;
use crate::decide::qualify::FlowEvaluation;
use crate::expr::Spender;
use crate::keys::CreativeKey;
use crate::profile::decision::{PLACEHOLDERS, PROPERTIES};
use crate::snapshot::facts::OfferFacts;
use crate::value::Value;

/// The computed fields of the offer at `global` that the flow asks for, by their index in the category's schema, the
/// properties that the flow sets, and the placeholders of `creative`.
pub(crate) fn compute(
    case: &Case<'_>,
    evaluation: &FlowEvaluation<'_>,
    global: u32,
    creative: CreativeKey,
) -> Vec<(u16, Value)> {
    let properties = &evaluation.flow.properties;
    let (part, position) = case.locate(global);
    let numbers =
        part.segment.categories[position as usize].and_then(|category| case.shared.computed_of.get(&category));
    let placeholders = part.segment.placeholders.get(&creative);
    if numbers.is_none() && placeholders.is_none() && properties.is_empty() {
        return Vec::new();
    }

    let at = OfferFacts::new(&evaluation.facts, case.shared, &part.segment, position);
    let wanted = &evaluation.flow.computed;
    let asked = numbers.into_iter().flatten().map(|number| (*number, &case.shared.computed[*number as usize]));
    let mut computed: Vec<(u16, Value)> = asked
        .filter(|(_, field)| wanted.is_empty() || wanted.contains(&field.name))
        .map(|(number, field)| {
            (field.index, evaluation.facts.meter.charge(Spender::Offer(at.who().0), || at.computed(number)))
        })
        .collect();
    if let Some(placeholders) = placeholders {
        let members = placeholders.iter().map(|(source, program)| {
            (source, evaluation.facts.meter.charge(Spender::Offer(at.who().0), || program.eval(&at)))
        });
        computed.push((PLACEHOLDERS, Value::map(members)));
    }
    if !properties.is_empty() {
        let members = properties.iter().map(|(name, program)| (Arc::clone(name), program.eval(&at)));
        computed.push((PROPERTIES, Value::Map(Arc::new(members.collect()))));
    }
    computed
}
