//! Computed fields of returned offers, evaluated for this customer.

use std::sync::Arc;

use crate::catalog::ReferenceRow;
use crate::decide::case::{Case, History, measured};
use crate::decide::qualify::{FlowEvaluation, gather_facts};
use crate::expr::Spender;
use crate::keys::{CreativeKey, SchemaKey};
use crate::profile::command::decision::{PLACEHOLDERS, PROPERTIES, Proposition};
use crate::profile::state::view::Subject;
use crate::snapshot::Binding;
use crate::snapshot::flows::Flow;
use crate::snapshot::logic::facts::{OfferFacts, RequestFacts};
use crate::value::Value;

/// The computed fields of the offer at `global` that the flow asks for, by their index in the category's schema, the
/// properties that the flow sets, and the placeholders of `creative`.
pub(crate) fn compute(
    case: &Case<'_>,
    flow: &Flow,
    facts: &RequestFacts<'_>,
    global: u32,
    creative: CreativeKey,
) -> Vec<(u16, Value)> {
    let properties = &flow.properties;
    let (part, position) = case.locate(global);
    let numbers =
        part.segment.categories[position as usize].and_then(|category| case.shared.computed_of.get(&category));
    let placeholders = part.segment.placeholders.get(&creative);
    if numbers.is_none() && placeholders.is_none() && properties.is_empty() {
        return Vec::new();
    }

    let at = OfferFacts::new(facts, case.shared, &part.segment, position);
    let wanted = &flow.computed;
    let asked = numbers.into_iter().flatten().map(|number| (*number, &case.shared.computed[*number as usize]));
    let mut computed: Vec<(u16, Value)> = asked
        .filter(|(_, field)| wanted.is_empty() || wanted.contains(&field.name))
        .map(|(number, field)| (field.index, facts.meter.charge(Spender::Offer(at.who().0), || at.computed(number))))
        .collect();
    if let Some(placeholders) = placeholders {
        let members = placeholders
            .iter()
            .map(|(source, program)| (source, facts.meter.charge(Spender::Offer(at.who().0), || program.eval(&at))));
        computed.push((PLACEHOLDERS, Value::map(members)));
    }
    if !properties.is_empty() {
        let members = properties.iter().map(|(name, program)| (Arc::clone(name), program.eval(&at)));
        computed.push((PROPERTIES, Value::Map(Arc::new(members.collect()))));
    }
    computed
}

/// Computes the values of `propositions` as for a customer of whom nothing is stored. The reference rows that it reads are noted in `read`.
#[cold]
pub(crate) fn compute_without_profile(
    case: &Case<'_>,
    evaluation: &FlowEvaluation<'_>,
    subject: Subject<'_>,
    binding: &Binding,
    propositions: &mut [Proposition],
    read: &mut Vec<(SchemaKey, ReferenceRow)>,
) {
    let measured = measured(case.snapshot, None, case.request, case.at);
    let stranger = Case { profile: None, history: History::default(), measured: &measured, ..*case };
    let facts = gather_facts(&stranger, evaluation.flow, Subject { profile: None, ..subject }, binding, read);
    facts.meter.swap(&evaluation.facts.meter);
    for proposition in propositions {
        let global = case.snapshot.global(proposition.offer).expect("a proposed offer is in the snapshot");
        proposition.computed = compute(&stranger, evaluation.flow, &facts, global, proposition.creative);
    }
    facts.meter.swap(&evaluation.facts.meter);
}
