//! The effects of a decision: units of caps, holds of strict policies, mandatory counts, ghosts, implied impressions.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::decide::contact::{self, Candidate};
use crate::decide::context::{DecisionContext, History, SlotScope, Unpacked, measured};
use crate::decide::qualify::{self, FlowEvaluation};
use crate::decide::rank::pacing::score_before;
use crate::decide::request::Request;
use crate::decide::slots;
use crate::decide::suppress::{backfill, cap_expiry, expiry, has_code, next_period};
use crate::keys::ChannelKey;
use crate::learn::NOTHING;
use crate::model::offer::CapScope;
use crate::primitives::counting::cap_window;
use crate::profile::command::cap_takes::CapTakes;
use crate::profile::command::decision::{Decision, Proposition, PropositionKind};
use crate::profile::command::{
    CapTake, CountEvent, Counted, DecisionId, FirstAnswer, Idempotency, PolicyTake, Take, TakeAccount, TakenProposition,
};
use crate::profile::records::LoggedSelection;
use crate::profile::state::Profile;
use crate::profile::state::metrics::Series;
use crate::profile::state::pages::PageKey;
use crate::profile::state::view::{EscrowView, Instant, Subject};
use crate::profile::tallies::evidence_rules::Provenance;
use crate::profile::tallies::experiments::{Enrollment, ExperimentId, Experiments};
use crate::profile::tallies::phases::Phase;
use crate::snapshot::flows::Flow;
use crate::snapshot::logic::policies::{Policy, PolicyCheck, Tally};
use crate::snapshot::{Binding, CapPlan, Snapshot};

/// Returns the cap units that proposing an offer reserves: one for each of the offer's strict caps that applies to the
/// slot's placement.
pub(crate) fn takes(ctx: &DecisionContext<'_>, offer_index: u32, slot_scope: SlotScope) -> CapTakes {
    units(ctx, offer_index, slot_scope, |cap| cap.strict && !has_code(ctx, cap))
}

/// Returns one unit of each of the offer's caps that `wanted` selects and that applies to the placement of
/// `slot_scope`.
fn units(
    ctx: &DecisionContext<'_>,
    offer_index: u32,
    slot_scope: SlotScope,
    wanted: impl Fn(&CapPlan) -> bool,
) -> CapTakes {
    let (part, position) = ctx.locate(offer_index);
    let mut units = CapTakes::default();
    for cap in part.block.caps.of(position).iter().filter(|cap| wanted(cap) && cap.counts_in(slot_scope.placement)) {
        let Some(count_on) = cap.count_on else { continue };
        let mut take = |account, expires_at| units.push(CapTake { cap: cap.cap, account, count_on, expires_at });
        let expires_at = cap_expiry(ctx, cap, slot_scope);
        if cap.scope == CapScope::Profile {
            let window = cap_window(cap.per, cap.window, &ctx.at.frame);
            take(
                TakeAccount::Profile { limit: cap.limit.saturating_sub(backfill(ctx, cap, window)), window },
                expires_at,
            );
        } else if let Some(free) = ctx.escrow.free(cap.cap, ctx.at.now) {
            let of = |account| TakeAccount::Global { account, amount: cap.cost };
            match next_period(ctx, cap, slot_scope, &free) {
                Some((next, _)) => [free.account, next].into_iter().for_each(|account| take(of(account), expires_at)),
                // A reservation never reaches into a period in which it holds no unit.
                None => take(of(free.account), expires_at.min(free.until)),
            }
        }
    }
    units
}

/// The caller's identifiers and options for recording a decision.
#[derive(Clone, Copy, Debug)]
pub struct Taking {
    /// Identifies the decision within its profile.
    pub decision: DecisionId,
    /// The idempotency key that identifies retries of the request.
    pub idempotency: Option<Idempotency>,
    /// An earlier decision that this one replaces.
    pub supersedes: Option<DecisionId>,
    /// True if other requests repeatedly took the cap units that this decision had chosen; see
    /// [`FirstAnswer::contended`].
    pub contended: bool,
    /// True if the decision must be recorded even if it takes nothing: to enroll its customer ([`enrollments_of`]), or
    /// because a page's outcomes need its propositions.
    pub must_record: bool,
    /// The page or visit for which the proposed offers are remembered.
    pub page: Option<PageKey>,
    /// The caller that requested the decision.
    pub provenance: Provenance,
}

/// Returns the customer's new enrollments in the global holdout and in the flow's experiment. `decision`
/// was made from the same snapshot, subject, request and instant. O(propositions and ghosts · log windows + windows).
pub fn enrollments_of(
    snapshot: &Snapshot,
    profile: Option<&Profile>,
    request: &Request,
    decision: &Decision,
    at: &Instant,
) -> Vec<Enrollment> {
    let Some(arm) = &decision.arm else { return Vec::new() };
    let proposed = decision.propositions.iter().filter(|proposition| proposition.kind == PropositionKind::Regular);
    let withheld = decision.ghosts.iter().map(|ghost| ghost.offer);
    let offers: BTreeSet<_> = proposed.map(|proposition| proposition.offer).chain(withheld).collect();
    if offers.is_empty() {
        return Vec::new();
    }

    let nothing = Experiments::default();
    let known = profile.and_then(Profile::experiments).unwrap_or(&nothing);
    let bucketing_id = || profile.and_then(Profile::bucketing_id).unwrap_or(&request.customer);
    let flow = slots::choose_flow(&snapshot.shared, request);
    let of_flow = flow.and_then(|flow| flow.experiment.as_ref());
    let experiments =
        snapshot.shared.global_holdout.iter().chain(of_flow.filter(|experiment| experiment.key == arm.experiment));

    let enrollments = experiments.map(|experiment| {
        // A customer in a flow's experiment is in the global treatment group.
        let (control, stratum) =
            if experiment.key == arm.experiment { (arm.control, arm.stratum) } else { (false, None) };
        let window_days = u16::try_from(experiment.window_days).unwrap_or(u16::MAX);
        let id = ExperimentId::of(&experiment.key);
        Enrollment {
            experiment: id,
            control,
            phase: Phase::of(experiment.percent),
            sides: snapshot.shared.sides(flow, &request.tenant, bucketing_id, || known.participation(id, at.now)),
            window_days,
            offers: offers.iter().copied().collect(),
            stratum,
        }
    });

    enrollments.filter_map(|enrollment| known.news(enrollment, at.now)).collect()
}

/// Builds the command that records `decision`, or `None` if there is nothing to write. `decision` must come from
/// the same snapshot, subject, escrow, request and instant. A decision that supersedes another is always recorded.
#[expect(clippy::too_many_arguments, reason = "what a decision reads, and what it decided")]
pub fn take_of(
    snapshot: &Snapshot,
    subject: Subject<'_>,
    binding: &mut Binding,
    escrow: &dyn EscrowView,
    request: &Request,
    decision: &Decision,
    at: &Instant,
    taking: Taking,
) -> Option<Take> {
    let forks = slots::choose_flow(&snapshot.shared, request).is_some_and(|flow| flow.fork.is_some());
    let measured = if forks { measured(snapshot, subject.profile, request, at) } else { Vec::new() };
    let local = snapshot.customer_instant(subject, at.now);
    let ctx = DecisionContext {
        snapshot,
        shared: &snapshot.shared,
        profile: subject.profile,
        escrow,
        request,
        at: local.as_ref().unwrap_or(at),
        tenant_frame: &at.frame,
        history: History::default(),
        // Conditions of a flow may look at metrics. Nothing that takes units looks at how well offers are received.
        measured: &measured,
        unpacked: &Unpacked::default(),
        learned: &NOTHING,
        seed: 0,
        steps: snapshot.shared.decision_steps,
    };

    let policies = policy_takes(&ctx, subject, binding, decision);
    let implied = |channel: ChannelKey| snapshot.shared.channels.get(&channel).is_some_and(|channel| channel.implicit);
    let counts_of = |(proposition, rank): (&Proposition, u16)| {
        counts_at_once(&ctx, proposition, implied(proposition.channel)).into_iter().map(move |unit| (rank, unit))
    };
    let counts: Vec<_> = decision.propositions.iter().zip(1..).flat_map(counts_of).collect();
    let is_control = decision.arm.as_ref().is_some_and(|arm| arm.control);

    // Proposing an offer ends its ghost, so that its outcomes count again.
    let history = subject.profile.and_then(|profile| profile.interactions.as_ref());
    let takes_anything = !policies.is_empty()
        || !counts.is_empty()
        || !decision.ghosts.is_empty()
        || taking.supersedes.is_some()
        || decision.propositions.iter().any(|proposition| {
            !proposition.takes.is_empty()
                || taking.page.is_some()
                || proposition.kind == PropositionKind::Mandatory
                || implied(proposition.channel)
                || history.is_some_and(|history| history.has_ghost(proposition.offer))
        });
    if !takes_anything && !taking.must_record {
        return None;
    }

    // Enrolling twice is enrolling once: a retry may decide anew, as it does where nothing is taken, and its answer need not be kept.
    // A batch over everybody would fill the table of keys with them, and outcomes find no place.
    let idempotency = taking.idempotency.filter(|_| takes_anything);
    let propositions = decision.propositions.iter().map(|proposition| {
        let evidence = proposition.kind == PropositionKind::Regular && !is_control;
        let score = if evidence { score_before(snapshot, escrow, proposition, at.now) } else { proposition.score };
        TakenProposition {
            offer: proposition.offer,
            creative: proposition.creative,
            channel: proposition.channel,
            placement: proposition.placement,
            category: snapshot.category_of(proposition.offer),
            score,
            paced_score: (score != proposition.score).then_some(proposition.score),
            selection: LoggedSelection::UNKNOWN,
            mandatory: proposition.kind == PropositionKind::Mandatory,
            fallback: proposition.kind == PropositionKind::Fallback,
            evidence,
            implied_impression: implied(proposition.channel),
            takes: proposition.takes.clone(),
        }
    });

    Some(Take {
        tenant: request.tenant.clone(),
        customer: request.customer.clone(),
        decision: taking.decision,
        idempotency,
        supersedes: taking.supersedes,
        page: taking.page,
        propositions: propositions.collect(),
        ghosts: decision.ghosts.clone(),
        mandatory: decision
            .propositions
            .iter()
            .any(|proposition| proposition.kind == PropositionKind::Mandatory)
            .then_some((ctx.at.frame.day, snapshot.shared.mandatory_per_day)),
        policies,
        counts,
        answerable_until: at.now.plus_ms(snapshot.shared.outcome_window_ms),
        provenance: taking.provenance,
        feature_bins: decision.feature_bins.clone(),
        answer: idempotency
            .map(|_| Arc::new(FirstAnswer::of(decision, taking.contended, impression_metrics(&ctx, decision)))),
        metrics: Default::default(),
        enrollments: Vec::new(),
        record: None,
    })
}

/// Returns the units of soft caps that a proposition uses at once: those of caps that count decisions and, if the
/// channel treats each proposition as an impression (`implied`), those of caps that count impressions. Skips global
/// caps for which the shard has no account.
fn counts_at_once(ctx: &DecisionContext<'_>, proposition: &Proposition, implied: bool) -> CapTakes {
    if proposition.kind == PropositionKind::Fallback {
        return CapTakes::default();
    }
    let Some(offer_index) = ctx.snapshot.offer_index(proposition.offer) else { return CapTakes::default() };
    let slot_scope = SlotScope { channel: proposition.channel, placement: proposition.placement };
    units(ctx, offer_index, slot_scope, |cap| {
        !cap.strict
            && match cap.count_on {
                Some(CountEvent::Decision) => true,
                Some(CountEvent::Impression) => implied,
                Some(CountEvent::Outcome(_)) | None => false,
            }
    })
}

/// Returns the reservations that the decision's propositions make against the limits of strict contact policies.
fn policy_takes(
    ctx: &DecisionContext<'_>,
    subject: Subject<'_>,
    binding: &mut Binding,
    decision: &Decision,
) -> Vec<PolicyTake> {
    let snapshot = ctx.snapshot;
    let request = ctx.request;
    let at = ctx.at;
    let mut found = Vec::new();
    let policies = &snapshot.policies[..];
    let selected = |flow: &Flow| {
        let selector = flow.policies.map(|number| &snapshot.shared.parts.policies.values()[number]);
        policies.iter().filter(move |policy| selector.is_some_and(|selector| selector.selects(&policy.key)))
    };

    let Some(flow) = slots::choose_flow(&snapshot.shared, request) else { return found };
    // A flow with conditions selects its policies only once its branch is known.
    let may_hold = match flow.fork {
        Some(_) => policies.iter().any(|policy| policy.strict),
        None => selected(flow).any(|policy| policy.strict),
    };
    if !may_hold {
        return found;
    }

    binding.follow(&snapshot.names, subject.symbols);
    let (flow, facts) = qualify::lead(ctx, flow, subject, binding, &mut Vec::new());
    let strict: Vec<&Policy> = selected(flow).filter(|policy| policy.strict).collect();
    let evaluation = FlowEvaluation::bare(flow, facts);
    let overrides: Vec<&Policy> = selected(flow).filter(|policy| contact::lifts(&evaluation, policy)).collect();

    for (proposition, rank) in decision.propositions.iter().zip(1..) {
        let Some(offer_index) = snapshot.offer_index(proposition.offer) else { continue };
        if proposition.kind == PropositionKind::Fallback {
            continue;
        }

        let slot_scope = SlotScope { channel: proposition.channel, placement: proposition.placement };
        let candidate = Candidate { offer_index, offer: proposition.offer, creative: proposition.creative, slot_scope };
        let expires_at = expiry(at.now, snapshot.reservation_seconds(slot_scope.channel));
        let is_mandatory = proposition.kind == PropositionKind::Mandatory;
        let is_lifted = overrides.iter().any(|policy| contact::is_bound(ctx, &evaluation, &policy.scopes, &candidate));

        for policy in &strict {
            let PolicyCheck::Impressions(counting) = &policy.check else { continue };
            // A proposition that bypasses a policy still counts toward it, but is not refused by it.
            let passes_by = is_lifted || is_mandatory && policy.bypassable;
            for counted in counted_by(ctx, &evaluation, policy, counting.tally, &candidate) {
                found.extend(counting.limits.iter().map(|limit| PolicyTake {
                    rank,
                    counted,
                    limit: if passes_by { u64::MAX } else { limit.max_count },
                    window: limit.window.at(at),
                    earlier_only: !counting.choices,
                    expires_at,
                }));
            }
        }
    }

    found
}

/// Returns the counters that a proposition of `candidate` adds to under `policy`. Sub-categories have no counter:
/// the catalog refuses strict policies that would need one.
fn counted_by(
    ctx: &DecisionContext<'_>,
    evaluation: &FlowEvaluation<'_>,
    policy: &Policy,
    tally: Tally,
    candidate: &Candidate,
) -> Vec<Counted> {
    let scopes = &policy.scopes;
    let slot_scope = candidate.slot_scope;
    let one = match tally {
        Tally::ByScope => {
            let category = ctx.category(candidate.offer_index).filter(|category| scopes.categories.contains(category));
            let offer = scopes.offers.binary_search(&candidate.offer).is_ok();
            let found = [
                evaluation.binds_everything(scopes).then_some(Counted::All),
                scopes.channels.contains(&slot_scope.channel).then_some(Counted::Channel(slot_scope.channel)),
                scopes.placements.contains(&slot_scope.placement).then_some(Counted::Placement(slot_scope.placement)),
                category.map(Counted::Category),
                offer.then_some(Counted::Offer(candidate.offer)),
                scopes.creatives.contains(&candidate.creative).then_some(Counted::Creative(candidate.creative)),
            ];
            return found.into_iter().flatten().collect();
        }
        Tally::All => Counted::All,
        Tally::Own => Counted::Offer(candidate.offer),
    };
    if contact::is_bound(ctx, evaluation, scopes, candidate) { vec![one] } else { Vec::new() }
}

/// Returns the customer's current values of the behavioral metrics that count only impressions, without the values for
/// offers that `decision` does not propose. The values are stored with the answer, for use when the request is retried.
fn impression_metrics(ctx: &DecisionContext<'_>, decision: &Decision) -> Vec<Series> {
    let was_given = |offer| decision.propositions.iter().any(|proposition| proposition.offer == offer);
    let is_read = |series: &Series| {
        ctx.shared.impression_metrics.contains(&series.metric) && series.group.offer.is_none_or(was_given)
    };
    let window_of = |key| Some(ctx.shared.metrics.iter().find(|metric| metric.key == key)?.window_in(&ctx.at.frame));
    ctx.profile.and_then(Profile::metrics).map_or(Vec::new(), |metrics| metrics.frozen(ctx.at.now, window_of, is_read))
}
