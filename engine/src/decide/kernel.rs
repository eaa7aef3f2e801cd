//! Runs a decision through its stages. Work that is the same for all offers or all slots is done once per
//! request, and the rest uses bitsets.
//!
//! The results are identical to those of the naive evaluator in `tests/oracle`.

use smallvec::SmallVec;

use crate::decide::compute::{compute, compute_without_profile};
use crate::decide::context::{DecisionContext, History, Scratch, StrataRead, TauRead, Unpacked, measured};
use crate::decide::degraded::is_degraded;
use crate::decide::explain::Reasons;
use crate::decide::filling::{Filled, Filling, Pick};
use crate::decide::holdout::is_held_out;
use crate::decide::logging::note_features;
use crate::decide::pools::Pools;
use crate::decide::qualify::{self, FlowEvaluation};
use crate::decide::request::{EarlierChoice, Explain, Request};
use crate::decide::slots::{self, OpenSlot};
use crate::decide::{contact, effects, screen};
use crate::keys::OfferKey;
use crate::learn::Learned;
use crate::model::flow::ControlGroupAction;
use crate::model::settings::GLOBAL_HOLDOUT;
use crate::profile::command::decision::{
    Arm, Decision, EmptyReason, Explanation, FlowChoice, Ghost, Proposition, PropositionKind, Remarks, RemovalReason,
};
use crate::profile::state::Profile;
use crate::profile::state::view::{EscrowView, Instant, Subject};
use crate::profile::tallies::experiments::ExperimentId;
use crate::profile::tallies::receptions::FeatureBins;
use crate::snapshot::flows::{CompiledExperiment, Flow, Plan};
use crate::snapshot::logic::facts::{OfferFacts, RequestFacts};
use crate::snapshot::{Binding, Part, Snapshot};

/// Decides `request` for `subject` at `at`. The same arguments give the same result, and `seed` drives random draws.
/// `binding` (one per shard and tenant) and `scratch` (one per thread) are caches that do not affect the result.
#[expect(
    clippy::too_many_arguments,
    reason = "each is another thing, and a struct for one function would only rename them"
)]
pub fn decide(
    snapshot: &Snapshot,
    subject: Subject<'_>,
    binding: &mut Binding,
    escrow: &dyn EscrowView,
    learned: &Learned,
    request: &Request,
    at: &Instant,
    seed: u64,
    scratch: &mut Scratch,
) -> Decision {
    let before = subject.profile.filter(|_| !request.earlier.is_empty());
    let before = before.map(|profile| before_answer(snapshot, profile, &request.earlier));
    let subject = Subject { profile: before.as_deref().or(subject.profile), ..subject };

    binding.follow(&snapshot.names, subject.symbols);
    binding.open.follow(snapshot.parts.iter().map(|part| &part.block.schedules), at);

    let measured = measured(snapshot, subject.profile, request, at);
    let local = snapshot.customer_instant(subject, at.now);
    let ctx = DecisionContext {
        snapshot,
        shared: &snapshot.shared,
        profile: subject.profile,
        escrow,
        request,
        at: local.as_ref().unwrap_or(at),
        tenant_frame: &at.frame,
        learned,
        seed,
        steps: scratch.steps.unwrap_or(snapshot.shared.decision_steps),
        history: History::of(subject.profile),
        measured: &measured,
        unpacked: &Unpacked::default(),
    };

    run_stages(&ctx, subject, binding, scratch)
}

/// Runs the stages of a decision in order.
fn run_stages<'a>(
    ctx: &DecisionContext<'a>,
    subject: Subject<'a>,
    binding: &Binding,
    scratch: &mut Scratch,
) -> Decision {
    // Route: choose the flow and the experiment group, load the facts, and open the slots.
    let routing = Routing::of(ctx);
    scratch.rows.clear();
    let flow = routing.flow.unwrap_or(&ctx.shared.flows[ctx.shared.base_flow]);
    let (flow, facts) = qualify::lead(ctx, flow, subject, binding, &mut scratch.rows);
    let arm = routing.arm(&facts);
    let lanes = slots::open(ctx, flow, flow.active && routing.flow.is_some());

    // Evaluate: find what rules, filters and contact policies remove from every slot.
    let mut evaluation = FlowEvaluation::bare(flow, facts);
    evaluation.by_priority = routing.control() == Some(ControlGroupAction::PriorityOnly);
    evaluate(ctx, &mut evaluation, &lanes, scratch);

    // Fill: rank the remaining offers and choose among them.
    let pools = Pools::new(ctx, &evaluation, lanes.len(), binding, scratch);
    let mut filling = Filling::new(ctx, &evaluation, pools, scratch);
    let mut outcomes: SmallVec<Filled, 1> = lanes.iter().map(|_| Filled::default()).collect();
    fill(&mut filling, &lanes, &mut outcomes, scratch);

    // Answer: turn the picks into propositions, and note what learning and traces need.
    let mut decision = assemble(&mut filling, routing, arm, &lanes, &mut outcomes);
    if ctx.request.hides_profile {
        compute_without_profile(ctx, &evaluation, subject, binding, &mut decision.propositions, &mut scratch.rows);
    }
    if routing.control().is_none() && decision.propositions.iter().any(|one| one.kind == PropositionKind::Regular) {
        decision.feature_bins = feature_bins(ctx, &evaluation, &lanes, &outcomes);
    }
    if evaluation.facts.meter.is_exceeded() {
        discard(&mut decision, &evaluation);
    }
    scratch.strata = StrataRead { tau: tau_read(ctx, &evaluation), learners: evaluation.facts.models.learners_used() };

    if scratch.notes_selections && decision.remarks.over_budget.is_none() {
        scratch.selections = filling.selections(&lanes, &outcomes);
        scratch.counterfactual =
            scratch.question.and_then(|question| filling.counterfactual(&lanes, &outcomes, question));
        if ctx.shared.training.is_some() || !ctx.shared.models.is_empty() {
            note_features(ctx, &evaluation, &lanes, &outcomes, scratch);
        }
    }
    outcomes.iter_mut().filter_map(|filled| filled.competitors.take()).for_each(|left| scratch.give(left));
    filling.recycle(scratch);
    evaluation.recycle(scratch);
    decision
}

/// The flow and the experiment that apply to a request.
#[derive(Clone, Copy)]
struct Routing<'a> {
    /// The flow that decides; `None` if the request names a flow that does not exist.
    flow: Option<&'a Flow>,
    /// The customer's experiment, with true if the customer is in its control group.
    experiment: Option<(&'a CompiledExperiment, bool)>,
}

impl<'a> Routing<'a> {
    /// Chooses the flow and draws the customer's group. A customer in the global holdout joins no other experiment.
    fn of(ctx: &DecisionContext<'a>) -> Self {
        let flow = slots::choose_flow(ctx.shared, ctx.request);
        let draw = |experiment: &'a CompiledExperiment| {
            let merged = ctx.profile.and_then(|profile| profile.bucketing_id_in(ExperimentId::of(&experiment.key)));
            let customer = merged.unwrap_or(&ctx.request.customer);
            (experiment, is_held_out(&ctx.request.tenant, &experiment.key, customer, experiment.percent))
        };
        let global = ctx.shared.global_holdout.as_ref().map(draw);
        let held_out = global.filter(|(_, control)| *control);
        Routing { flow, experiment: held_out.or_else(|| flow?.experiment.as_ref().map(draw)).or(global) }
    }

    /// Returns the action of the customer's control group, if the customer is in one.
    fn control(self) -> Option<ControlGroupAction> {
        self.experiment.filter(|(_, control)| *control).map(|(experiment, _)| experiment.action)
    }

    /// Returns the experiment group that the decision reports.
    fn arm(self, facts: &RequestFacts<'_>) -> Option<Arm> {
        let (experiment, control) = self.experiment?;
        // A holdout that is ranked by priority gets offers too, so it is no control for them.
        // The global holdout is left out too: customers of a flow's own experiment would count twice.
        let teaches_uplift = experiment.action == ControlGroupAction::NoOffers && experiment.key != GLOBAL_HOLDOUT;
        let stratum = if teaches_uplift { facts.stratum() } else { None };
        Some(Arm { experiment: experiment.key.clone(), control, stratum })
    }
}

/// Evaluates the rules, filters, guardrails and contact policies that are the same for all slots.
fn evaluate<'a>(
    ctx: &DecisionContext<'a>,
    evaluation: &mut FlowEvaluation<'a>,
    lanes: &[OpenSlot],
    scratch: &mut Scratch,
) {
    qualify::qualify(ctx, evaluation, scratch);
    screen::screen(ctx, evaluation);
    let max_picks = lanes.iter().map(|lane| lane.limit).sum::<usize>() + ctx.request.earlier.len();
    contact::evaluate_policies(ctx, evaluation, max_picks, scratch);
    recheck_excluded_creatives(ctx, evaluation);
}

/// Fills the slots: mandatory offers first, then ranked offers. Empties atomic channels that have an empty slot.
fn fill(filling: &mut Filling<'_, '_>, lanes: &[OpenSlot], outcomes: &mut [Filled], scratch: &mut Scratch) {
    let request = filling.ctx.request;
    request.earlier.iter().for_each(|earlier| filling.count_earlier(earlier));
    filling.prepend_mandatory(lanes, outcomes);
    filling.pools.fill(lanes, &filling.mandatory, scratch);
    if filling.is_shared(lanes) && !filling.explores() {
        filling.share(lanes, outcomes, scratch);
    } else {
        for (lane, filled) in lanes.iter().zip(outcomes.iter_mut()) {
            filling.fill(lane, filled, scratch);
        }
    }
    if !scratch.ignores_coupling {
        couple(lanes, outcomes, |offer_index| filling.note(offer_index, RemovalReason::Coupled));
    }
}

/// Builds the decision from the filled slots. A control group without offers gets ghosts instead of regular picks.
fn assemble(
    filling: &mut Filling<'_, '_>,
    routing: Routing<'_>,
    arm: Option<Arm>,
    lanes: &[OpenSlot],
    outcomes: &mut [Filled],
) -> Decision {
    let ctx = filling.ctx;
    let evaluation = filling.evaluation;
    let request = ctx.request;
    let flow = evaluation.flow;

    let degraded = is_degraded(ctx, evaluation, (&filling.pools.available, &filling.mandatory), lanes, outcomes);
    let is_withheld = routing.control() == Some(ControlGroupAction::NoOffers);
    let ghosts = if is_withheld { withhold(ctx, outcomes) } else { Vec::new() };
    let propositions = propositions(ctx, evaluation, lanes, outcomes);
    let explanation = filling.reasons.take().map(|reasons| explain(ctx, reasons, outcomes, &propositions, &ghosts));

    let budget_limited = filling.budget_limited || filling.pools.budget_limited;
    let slots = lanes.iter().zip(&*outcomes).filter(|(lane, _)| lane.number.is_some());
    Decision {
        revision: ctx.snapshot.revision,
        flow: match routing.flow {
            Some(_) => FlowChoice { key: flow.key, version: flow.version, compact: flow.compact },
            // Drafts and deleted flows are not in the snapshot.
            None => FlowChoice { key: request.flow, version: 0, compact: false },
        },
        slots: slots.map(|(_, filled)| filled.outcome()).collect(),
        empty: outcomes.first().filter(|_| request.slots.is_empty()).and_then(|filled| filled.empty),
        propositions,
        funnel: filling.pools.counters.funnel(),
        arm,
        ghosts,
        feature_bins: Vec::new(),
        currency: request.currency(),
        remarks: Remarks { budget_limited, degraded, over_budget: None },
        explanation,
    }
}

/// Returns the score factors of the picks, and the removal reasons of the other offers.
fn explain(
    ctx: &DecisionContext<'_>,
    reasons: Reasons,
    outcomes: &[Filled],
    propositions: &[Proposition],
    ghosts: &[Ghost],
) -> Box<Explanation> {
    let answered = |offer: OfferKey| {
        propositions.iter().any(|proposition| proposition.offer == offer)
            || ghosts.iter().any(|ghost| ghost.offer == offer)
            || ctx.request.earlier.iter().any(|choice| choice.offer == offer)
    };
    let limit = match ctx.request.explain {
        Explain::Off => 0,
        Explain::Full { limit } => limit as usize,
    };
    let picks = outcomes.iter().flat_map(|filled| &filled.picks);
    let factors = picks.filter_map(|pick| pick.factors.as_deref().cloned()).collect();
    Box::new(Explanation { factors, removed: reasons.removed(ctx, answered, limit) })
}

/// Copies the profile without the policy holds and implied impressions of `earlier`, so that no choice counts twice.
#[cold]
fn before_answer(snapshot: &Snapshot, profile: &Profile, earlier: &[EarlierChoice]) -> Box<Profile> {
    let mut before = Box::new(profile.clone());

    for choice in earlier {
        let is_implied = snapshot.shared.channels.get(&choice.channel).is_some_and(|channel| channel.implicit);
        let own = before.exposures.since(choice.at).filter(|seen| seen.offer == choice.offer).last();
        if let Some(own) = own.filter(|_| is_implied) {
            before.exposures.remove(own.at(), |seen| *seen == own);
        }
        if let Some(interactions) = &mut before.interactions {
            interactions.policy_holds.retain(|hold| hold.decision != choice.decision);
        }
    }

    before
}

/// Returns the groups that outcomes are counted in: the customer's for each online learner, and calibration groups.
fn feature_bins(
    ctx: &DecisionContext<'_>,
    evaluation: &FlowEvaluation<'_>,
    lanes: &[OpenSlot],
    outcomes: &[Filled],
) -> Vec<FeatureBins> {
    let mut all = evaluation.facts.feature_bins(&evaluation.flow.learners);
    if ctx.shared.models.iter().all(|model| model.calibrated.is_none()) {
        return all;
    }
    for (lane, filled) in lanes.iter().zip(outcomes) {
        let plan = &ctx.shared.parts.plans.values()[evaluation.plan_on(ctx, lane.slot_scope)];
        for pick in filled.picks.iter().filter(|pick| pick.kind == PropositionKind::Regular) {
            let (Part { block, .. }, position) = ctx.locate(pick.offer_index);
            let set = plan.weights(&block.offers[position as usize].body, block.categories[position as usize]);
            let at = OfferFacts::new(&evaluation.facts, ctx.shared, block, position);
            let bins = set.model.and_then(|model| at.calibration_bins(model));
            // An offer that is in several slots has one entry, so that each of its outcomes counts once.
            all.extend(bins.filter(|bins| !all.contains(bins)));
        }
    }
    all
}

/// Removes the offers from a decision that exceeded its work budget, and records the top spender.
#[cold]
fn discard(decision: &mut Decision, evaluation: &FlowEvaluation<'_>) {
    (decision.propositions, decision.ghosts, decision.explanation) = Default::default();
    decision.remarks.over_budget = evaluation.over_budget();
}

/// Returns the strata from which the decision read uplift (τ), if any channel's scoring uses uplift.
fn tau_read(ctx: &DecisionContext<'_>, evaluation: &FlowEvaluation<'_>) -> TauRead {
    let Some(plan) = evaluation.facts.plan.filter(|_| evaluation.facts.uplift.get().is_some()) else {
        return TauRead::None;
    };
    let plans = std::iter::once(&evaluation.flow.plan).chain(evaluation.flow.channel_plans.values());
    let mut plans = plans.map(|number| &ctx.shared.parts.plans.values()[*number]);
    if plans.any(Plan::reads_uplift) { TauRead::Of(plan.uplift) } else { TauRead::None }
}

/// Marks the offers whose creatives the request excludes, so that their content is checked again.
fn recheck_excluded_creatives(ctx: &DecisionContext<'_>, evaluation: &mut FlowEvaluation<'_>) {
    for creative in &ctx.request.exclude_creatives {
        for part in &ctx.snapshot.parts {
            if let Some((position, _)) = part.block.content(*creative) {
                evaluation.recheck.push(part.first() + position);
            }
        }
    }
    evaluation.recheck.sort_unstable();
    evaluation.recheck.dedup();
}

/// Empties all slots of an atomic channel that has an empty slot. Calls `note` for each removed non-fallback offer.
fn couple(lanes: &[OpenSlot], outcomes: &mut [Filled], mut note: impl FnMut(u32)) {
    let broken: Vec<_> = lanes
        .iter()
        .zip(outcomes.iter())
        .filter(|(lane, filled)| lane.atomic && filled.picks.is_empty())
        .map(|(lane, _)| lane.slot_scope.channel)
        .collect();
    for (lane, filled) in lanes.iter().zip(outcomes) {
        if broken.contains(&lane.slot_scope.channel) && !filled.picks.is_empty() {
            let competed = |pick: &Pick| pick.kind != PropositionKind::Fallback;
            filled.picks.drain(..).filter(competed).for_each(|pick| note(pick.offer_index));
            filled.empty = Some(EmptyReason::Coupling);
        }
    }
}

/// Removes the regular picks and returns them as ghosts: the offers that a control group would have received.
fn withhold(ctx: &DecisionContext<'_>, outcomes: &mut [Filled]) -> Vec<Ghost> {
    let mut ghosts = Vec::new();
    for filled in outcomes {
        let before = ghosts.len();
        filled.picks.retain(|pick| {
            let regular = pick.kind == PropositionKind::Regular;
            if regular {
                ghosts.push(Ghost { offer: ctx.offer(pick.offer_index), creative: pick.creative });
            }
            !regular
        });
        if filled.picks.is_empty() && ghosts.len() > before {
            filled.empty = Some(EmptyReason::Holdout);
        }
    }
    ghosts
}

fn propositions(
    ctx: &DecisionContext<'_>,
    evaluation: &FlowEvaluation<'_>,
    lanes: &[OpenSlot],
    outcomes: &[Filled],
) -> Vec<Proposition> {
    let mut propositions = Vec::with_capacity(outcomes.iter().map(|filled| filled.picks.len()).sum());
    for (lane, filled) in lanes.iter().zip(outcomes) {
        propositions.extend(filled.picks.iter().map(|pick| Proposition {
            offer: ctx.offer(pick.offer_index),
            creative: pick.creative,
            channel: lane.slot_scope.channel,
            placement: lane.slot_scope.placement,
            activity: lane.activity,
            slot: lane.number,
            score: pick.score,
            kind: pick.kind,
            takes: match pick.kind {
                PropositionKind::Regular | PropositionKind::Mandatory => {
                    effects::takes(ctx, pick.offer_index, lane.slot_scope)
                }
                PropositionKind::Fallback => Default::default(),
            },
            computed: match ctx.request.hides_profile {
                true => Vec::new(),
                false => compute(ctx, evaluation.flow, &evaluation.facts, pick.offer_index, pick.creative),
            },
        }));
    }
    propositions
}
