//! Builds the record of a decision for the decision log.

use std::sync::Arc;

use crate::catalog::tenant::TenantCatalog;
use crate::codec::encoded_len;
use crate::decide::context::{DecisionContext, Scratch};
use crate::decide::filling::{Filled, Pick};
use crate::decide::qualify::FlowEvaluation;
use crate::decide::request::Request;
use crate::decide::slots::OpenSlot;
use crate::expr::{Name, Namespace};
use crate::limits::{LOGGED_FEATURE_BYTES_MAX, LOGGED_VALUE_BYTES_MAX};
use crate::profile::command::DecisionId;
use crate::profile::command::decision::{Decision, Proposition, PropositionKind};
use crate::profile::records::{
    DecisionFacts, Dimensions, LoggedDecision, LoggedFeatures, LoggedProposition, LoggedSelection,
};
use crate::profile::state::view::Subject;
use crate::snapshot::logic::facts::OfferFacts;
use crate::snapshot::models::TrainingFeatures;
use crate::snapshot::{Part, Snapshot};
use crate::time::SECOND_MS;
use crate::value::Value;

impl DecisionFacts {
    /// Describes `decision`, which must come from the same catalog, subject and request.
    pub fn new(catalog: &TenantCatalog, subject: Subject<'_>, request: &Request, decision: &Decision) -> Self {
        let attribute = |name: &String| Some((Arc::from(name.as_str()), logged_value(name, subject, request)?));
        DecisionFacts {
            revision: decision.revision,
            flow: decision.flow.key.map(|key| (key, decision.flow.version)),
            arm: decision.arm.as_ref().map(|arm| (arm.experiment.clone(), arm.control)),
            window_seconds: (catalog.outcome_window_ms() / SECOND_MS) as u32,
            alias_hash: None,
            channel: request.channel,
            currency: decision.currency,
            empty: decision.slots.iter().find_map(|slot| slot.empty).or(decision.empty),
            attributes: catalog.settings().logged_attributes.iter().filter_map(attribute).collect(),
            features: None,
            is_traced: false,
        }
    }
}

impl LoggedDecision {
    /// Describes a decision that `snapshot` has made, and that takes nothing. `selections` has one entry for each
    /// proposition; see [`Scratch::take_selections`](crate::decide::context::Scratch::take_selections).
    pub fn new(
        snapshot: &Snapshot,
        id: DecisionId,
        decision: &Decision,
        selections: &[LoggedSelection],
        facts: DecisionFacts,
    ) -> Self {
        let propositions = decision.propositions.iter().zip(selections);
        LoggedDecision {
            id,
            propositions: propositions.map(|(chosen, how)| LoggedProposition::new(snapshot, chosen, *how)).collect(),
            ghosts: decision.ghosts.clone(),
            feature_bins: decision.feature_bins.clone(),
            facts,
        }
    }
}

impl LoggedProposition {
    /// Describes a proposition that `snapshot` has made.
    pub fn new(snapshot: &Snapshot, chosen: &Proposition, selection: LoggedSelection) -> Self {
        let Proposition { offer, creative, channel, placement, kind, score, .. } = *chosen;
        let dimensions = Dimensions { offer, category: snapshot.category_of(offer), creative, channel, placement };
        LoggedProposition { dimensions, kind, score, selection }
    }
}

/// Leaves in `scratch` the features that the decision logs, and those that its tree models read as missing.
#[inline(never)]
pub(super) fn note_features(
    ctx: &DecisionContext<'_>,
    evaluation: &FlowEvaluation<'_>,
    lanes: &[OpenSlot],
    outcomes: &[Filled],
    scratch: &mut Scratch,
) {
    let facts = &evaluation.facts;
    let at = |pick: &Pick| {
        let (Part { block, .. }, position) = ctx.locate(pick.offer_index);
        OfferFacts::new(facts, ctx.shared, block, position)
    };

    scratch.absent_features.clear();
    // This work has a budget of its own, so that logging never changes an answer.
    let logged = facts.meter.within(ctx.shared.decision_steps, || {
        for (lane, filled) in lanes.iter().zip(outcomes) {
            let plan = &ctx.shared.parts.plans.values()[evaluation.plan_on(ctx, lane.slot_scope)];
            for at in filled.picks.iter().filter(|pick| pick.kind == PropositionKind::Regular).map(at) {
                let set = plan.weights(&at.block.offers[at.position as usize].body, at.who().1);
                // A shadow model counts too, so that its gaps show before it scores anybody.
                let read = plan.models_read(set).flat_map(|model| [Some(model), facts.models.shadow(model)]).flatten();
                scratch.absent_features.extend(read.filter_map(|model| at.absent_features(model)));
            }
        }

        let TrainingFeatures { of_request, of_offer } = ctx.shared.training.as_ref()?;
        let mut logged = LoggedFeatures {
            of_request: of_request
                .iter()
                .map(|(text, program)| (Arc::clone(text), loggable(program.eval(facts))))
                .collect(),
            offer_expressions: of_offer.iter().map(|(text, _)| Arc::clone(text)).collect(),
            of_offers: Vec::new(),
        };

        let mut bytes = encoded_len(&logged);
        for at in outcomes.iter().flat_map(|filled| &filled.picks).map(at) {
            let values: Vec<Value> = of_offer.iter().map(|(_, program)| loggable(program.eval(&at))).collect();
            bytes += encoded_len(&values);
            if bytes > LOGGED_FEATURE_BYTES_MAX {
                break;
            }
            logged.of_offers.push((at.who().0, values));
        }
        (!logged.of_offers.is_empty()).then(|| Box::new(logged))
    });

    scratch.features = logged.flatten();
}

/// Returns null in place of a list, an object or a long text.
fn loggable(value: Value) -> Value {
    let is_scalar = !matches!(value, Value::List(_) | Value::Map(_));
    if is_scalar && encoded_len(&value) <= LOGGED_VALUE_BYTES_MAX { value } else { Value::Null }
}

/// Returns the value of one of the tenant's `loggedAttributes`, unless it is missing or too large to log.
fn logged_value(name: &str, subject: Subject<'_>, request: &Request) -> Option<Value> {
    let Name { namespace, path } = Name::from(name);
    let of_request =
        |values: &[(Arc<str>, Value)]| values.iter().find(|(own, _)| **own == path).map(|(_, value)| value.clone());
    let value = match namespace {
        Namespace::Attributes => of_request(&request.attributes),
        Namespace::Context => of_request(&request.context),
        _ => subject.profile?.attributes.get(subject.symbols.find(&path)?, &subject.symbols.words),
    };
    value.filter(|value| !value.is_null() && encoded_len(value) <= LOGGED_VALUE_BYTES_MAX)
}
