//! Computed fields of returned offers, evaluated for this customer.

use std::sync::Arc;

use crate::catalog::ReferenceRow;
use crate::decide::context::{DecisionContext, History, measured};
use crate::decide::qualify::{FlowEvaluation, gather_facts};
use crate::expr::Spender;
use crate::keys::{CreativeKey, SchemaKey};
use crate::profile::command::decision::{PLACEHOLDERS, PROPERTIES, Proposition};
use crate::profile::state::view::Subject;
use crate::snapshot::Binding;
use crate::snapshot::flows::Flow;
use crate::snapshot::logic::facts::{OfferFacts, RequestFacts};
use crate::value::Value;

/// Evaluates an offer's computed fields that the flow requests (keyed by index in the category's schema), the
/// properties that the flow sets, and the placeholders of `creative`.
pub(crate) fn compute(
    ctx: &DecisionContext<'_>,
    flow: &Flow,
    facts: &RequestFacts<'_>,
    offer_index: u32,
    creative: CreativeKey,
) -> Vec<(u16, Value)> {
    let properties = &flow.properties;
    let (part, position) = ctx.locate(offer_index);
    let numbers = part.block.categories[position as usize].and_then(|category| ctx.shared.computed_of.get(&category));
    let placeholders = part.block.placeholders.get(&creative);
    if numbers.is_none() && placeholders.is_none() && properties.is_empty() {
        return Vec::new();
    }

    let at = OfferFacts::new(facts, ctx.shared, &part.block, position);
    let wanted = &flow.computed;
    let asked = numbers.into_iter().flatten().map(|number| (*number, &ctx.shared.computed[*number as usize]));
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

/// Computes the values of `propositions` without the customer's profile. Adds the reference rows used to `read`.
#[cold]
pub(crate) fn compute_without_profile(
    ctx: &DecisionContext<'_>,
    evaluation: &FlowEvaluation<'_>,
    subject: Subject<'_>,
    binding: &Binding,
    propositions: &mut [Proposition],
    read: &mut Vec<(SchemaKey, ReferenceRow)>,
) {
    let measured = measured(ctx.snapshot, None, ctx.request, ctx.at);
    let stranger = DecisionContext { profile: None, history: History::default(), measured: &measured, ..*ctx };
    let facts = gather_facts(&stranger, evaluation.flow, Subject { profile: None, ..subject }, binding, read);
    facts.meter.swap(&evaluation.facts.meter);
    for proposition in propositions {
        let offer_index = ctx.snapshot.offer_index(proposition.offer).expect("a proposed offer is in the snapshot");
        proposition.computed = compute(&stranger, evaluation.flow, &facts, offer_index, proposition.creative);
    }
    facts.meter.swap(&evaluation.facts.meter);
}
