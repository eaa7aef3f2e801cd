//! The factors that make up the score of a proposed offer.

use crate::decide::rank::Scorer;
use crate::keys::CreativeKey;
use crate::primitives::score::Modifiers;
use crate::profile::command::decision::Factors;
use crate::snapshot::logic::facts::OfferFacts;

/// Returns the score factors of a regular proposition.
pub(crate) fn factors(
    scorer: &Scorer<'_, '_, '_>,
    offer_index: u32,
    creative: CreativeKey,
    is_explored: bool,
) -> Factors {
    let (part, position) = scorer.slot.ctx.locate(offer_index);
    let block = &part.block;
    let weights = scorer.exponents(&block.offers[position as usize].body, block, position);
    let modifiers = if scorer.plan.priority_only {
        Modifiers::NONE
    } else {
        scorer.modifiers(block, offer_index, position, Some(creative))
    };

    let optimized = scorer.optimized(block, offer_index, position);
    let at = OfferFacts::new(&scorer.slot.evaluation.facts, scorer.slot.ctx.shared, block, position);
    let set = scorer.plan.weights(&block.offers[position as usize].body, block.categories[position as usize]);
    let features = scorer.plan.models_read(set).flat_map(|model| at.feature_effects(model)).collect();
    let model_values = scorer.plan.formula_models.iter().map(|model| (*model, at.model_value(*model))).collect();

    Factors {
        optimized,
        pacing: scorer.paced_score(offer_index),
        model_values,
        features,
        is_explored,
        ..assemble(scorer, offer_index, modifiers, weights)
    }
}

/// Returns the factors of a mandatory or fallback offer, which is not scored.
pub(crate) fn unscored(scorer: &Scorer<'_, '_, '_>, offer_index: u32) -> Factors {
    assemble(scorer, offer_index, Modifiers::NONE, [0.0; 5])
}

fn assemble(scorer: &Scorer<'_, '_, '_>, offer_index: u32, modifiers: Modifiers, weights: [f64; 5]) -> Factors {
    let (part, position) = scorer.slot.ctx.locate(offer_index);
    let block = &part.block;
    let offer = &block.offers[position as usize].body;
    let evaluation = scorer.slot.evaluation;

    // A control group ranked by priority is still told what the flow's own plan would see.
    let own = &scorer.slot.ctx.shared.parts.plans.values()[evaluation.flow.plan_on(scorer.slot.slot_scope.channel)];
    let set = own.weights(offer, block.categories[position as usize]);
    let seen = Scorer { plan: own, ..*scorer };

    let ctx = scorer.slot.ctx;
    let propensity = seen.propensity(block, position);
    let models = &evaluation.facts.models;
    let shadow = set.model.and_then(|model| models.shadow(model)).map(|shadow| {
        let at = OfferFacts::new(&evaluation.facts, ctx.shared, block, position);
        (shadow, at.propensity_by(Some(shadow)).value)
    });

    let prieu = own.factors(offer, set, seen.personal(block, offer_index, position), &ctx.shared.largest);
    Factors {
        propensity: prieu.propensity,
        source: propensity.source,
        model: set.model.map(|model| models.scoring(model)),
        shadow,
        relevance: prieu.relevance,
        impact: prieu.impact,
        emphasis: prieu.emphasis,
        tau: prieu.tau,
        uplift: prieu.uplift,
        matching: modifiers.matching,
        fatigue: modifiers.fatigue,
        boost: modifiers.boost,
        weights,
        optimized: None,
        pacing: None,
        model_values: Vec::new(),
        features: Vec::new(),
        is_explored: false,
    }
}
