//! Decisions outside a shard's batch, on a copy of their inputs: dry runs and explanations.

use std::collections::BTreeMap;
use std::sync::Arc;

use proffer_engine::collections::CollectByInsert;
use proffer_engine::decide::analysis::certificate::Missed;
use proffer_engine::decide::analysis::comparisons::Comparison;
use proffer_engine::decide::request::{Explain, Request};
use proffer_engine::decide::trace::{Contention, Noting, Read, Trace};
use proffer_engine::decide::{Scratch, Situation, Taking, decide, enrollments_of, take_of};
use proffer_engine::keys::OfferKey;
use proffer_engine::learn::Learned;
use proffer_engine::limits::EXPLANATION_BUDGETS;
use proffer_engine::profile::apply::usage::{Allowance, Pressure};
use proffer_engine::profile::apply::{Outcome, Refusal};
use proffer_engine::profile::command::decision::{Decision, Explanation, Proposition, PropositionKind};
use proffer_engine::profile::command::measuring::measure_take;
use proffer_engine::profile::command::patch::{PackedValues, ProfilePatch};
use proffer_engine::profile::command::trust::{Caller, Trust};
use proffer_engine::profile::command::{DecisionId, Leader, Position, ShardCommand, ShardOp, Take};
use proffer_engine::profile::state::view::{EscrowView, Instant as Moment};
use proffer_engine::profile::store::access::{ProfileId, StateReader};
use proffer_engine::profile::store::overlay::Overlay;
use proffer_engine::profile::store::shard::ShardState;
use proffer_engine::profile::tallies::evidence_rules::Provenance;
use proffer_engine::snapshot::Binding;
use proffer_engine::snapshot::models::AbsentFeatures;
use proffer_engine::time::Timestamp;
use proffer_engine::value::Value;
use tokio::time::Instant;

use crate::catalog::view::TenantView;
use crate::inbox::planned::{Searched, offers_on_page};
use crate::requests::{Call, Decided, Degraded};
use crate::types::error::Error;
use crate::types::limits::COMPARED_OFFERS_MAX;
use crate::types::metrics::{Stage, Times};

/// The place of a command that is applied only to a copy of the state.
const POSITION: Position = Position { leader: Leader { term: 0, replica: 0 }, index: 0 };

/// A copy of everything that a decision reads. Of the shard's profiles, it includes only the customer's.
#[derive(Clone, Debug)]
pub(crate) struct Inputs {
    pub(crate) state: ShardState,
    pub(crate) overlay: Overlay,
    pub(crate) view: Arc<TenantView>,
    pub(crate) learned: Arc<Learned>,
    pub(crate) request: Request,
    pub(crate) at: Moment,
    pub(crate) seed: u64,
    /// The offers whose remaining cap a concurrent decision used up. `request` excludes these offers too.
    pub(crate) masked: Vec<OfferKey>,
    /// True if the decision treated all global caps as used up, after repeated conflicts with other decisions.
    pub(crate) hides_escrow: bool,
    /// The actual current time, if the dry run decides for a different time.
    pub(crate) present: Option<Timestamp>,
    /// True for a dry run, in which personal codes count as free until they are sold out.
    pub(crate) expects_codes: bool,
}

/// A decision that is made but not yet explained or answered.
#[derive(Debug)]
pub(crate) struct Draft {
    pub(crate) decided: Decided,
    /// The inputs of the decision, if it still has to be explained or sampled.
    pub(crate) inputs: Option<Box<Inputs>>,
    /// The decision's trace, if one was requested. It is encoded later, outside the shard's actor.
    pub(crate) trace: Option<Box<Trace>>,
    /// The durations of the decision's stages, once it is answered.
    pub(crate) took: Times,
    /// The sum of the decision's scores before pacing, if the pacing certificate counts the decision.
    pub(crate) earned: Option<f64>,
    /// The features that tree models read as missing.
    pub(crate) absent_features: Vec<AbsentFeatures>,
}

impl Inputs {
    /// Runs the engine on this copy of the profile.
    fn run(&self, request: &Request, escrow: &dyn EscrowView, scratch: &mut Scratch) -> Decision {
        let Inputs { view, learned, at, seed, .. } = self;
        let reader = self.overlay.view(&self.state);
        let id = self.profile_id();
        decide(
            &view.snapshot,
            reader.load(&id).subject(),
            &mut Binding::new(),
            escrow,
            learned,
            request,
            at,
            *seed,
            scratch,
        )
    }

    /// Repeats the shard's decision, with the larger work budget of an explanation.
    fn decide_explained(&self) -> Decision {
        let reader = self.overlay.view(&self.state);
        let escrow = Searched::of(&reader, self);
        let mut scratch = Scratch::default();
        scratch.steps = Some(self.view.catalog.quotas().decision_steps.saturating_mul(EXPLANATION_BUDGETS));
        self.run(&self.request, &escrow, &mut scratch)
    }

    /// Decides without an explanation, within the work budget of a real call.
    fn decide(&self, is_traced: bool) -> Result<(Decision, Option<Box<Trace>>), Error> {
        let reader = self.overlay.view(&self.state);
        let escrow = Searched::of(&reader, self);
        let noting = Noting::new(&escrow);
        let mut scratch = Scratch::default();
        let decision = self.run(&Request { explain: Explain::Off, ..self.request.clone() }, &noting, &mut scratch);
        if let Some(spender) = decision.remarks.over_budget {
            return Err(self.view.over_budget(spender));
        }

        let read = Read {
            at: self.at,
            seed: self.seed,
            escrow: noting.into_seen(),
            refused: self.masked.clone(),
            contention: Contention::None,
            learned: Arc::clone(&self.learned),
            rows: scratch.take_rows(),
            strata: scratch.strata(),
        };
        let trace = is_traced
            .then(|| Box::new(Trace::new(reader.load(&self.profile_id()).subject(), &self.request, read, &decision)));
        Ok((decision, trace))
    }

    /// Explains the decision `answered`, which was made on these inputs. Propositions that were dropped after the
    /// decision are reported as removed.
    pub(crate) fn explain(&self, answered: &Decision) -> Option<Box<Explanation>> {
        let Decision { propositions, explanation, .. } = self.decide_explained();
        let mut explanation = explanation?;

        let mut lost = self.masked.clone();
        let mut left = answered.propositions.iter().peekable();
        let mut factors = std::mem::take(&mut explanation.factors).into_iter();
        for chosen in &propositions {
            let factors = factors.next();
            let is_same = |kept: &&Proposition| (kept.offer, kept.slot) == (chosen.offer, chosen.slot);
            if left.next_if(is_same).is_some() {
                explanation.factors.extend(factors);
            } else {
                lost.push(chosen.offer);
            }
        }

        let limit = match self.request.explain {
            Explain::Off => 0,
            Explain::Full { limit } => limit as usize,
        };
        let is_answered = |offer| answered.propositions.iter().any(|kept| kept.offer == offer);
        explanation.account_for(&lost, is_answered, limit);
        Some(explanation)
    }

    /// Ranks the offers again for the pacing certificate. `answered` must have been decided on these inputs.
    pub(crate) fn missed(&self, answered: &Decision) -> Option<Missed> {
        let mut request = self.request.clone();
        request.exclude_offers.retain(|offer| !self.masked.contains(offer));
        self.in_situation(|situation| Situation { request: &request, ..situation }.missed(answered, self.seed))
    }

    fn in_situation<T>(&self, ask: impl FnOnce(Situation<'_>) -> T) -> T {
        let reader = self.overlay.view(&self.state);
        ask(Situation {
            snapshot: &self.view.snapshot,
            subject: reader.load(&self.profile_id()).subject(),
            escrow: &reader.escrow(self.view.number),
            learned: &self.learned,
            request: &self.request,
            at: &self.at,
        })
    }

    fn profile_id(&self) -> ProfileId {
        ProfileId { tenant: self.request.tenant.clone(), customer: self.request.customer.clone() }
    }

    /// Returns the values that rules compared, for each removed offer in the decision's explanation.
    fn comparisons(&self, decision: &Decision) -> BTreeMap<OfferKey, Vec<Comparison>> {
        let Some(explanation) = &decision.explanation else { return BTreeMap::new() };
        let removed = &explanation.removed[..explanation.removed.len().min(COMPARED_OFFERS_MAX)];
        let compared = self.in_situation(|situation| situation.comparisons(&self.view.catalog, removed));
        removed.iter().map(|removed| removed.offer).zip(compared).collect_by_insert()
    }

    /// Sets attributes in this copy of the profile.
    fn assume(&mut self, attributes: Vec<(String, Value)>) -> Result<(), Error> {
        let ProfileId { tenant, customer } = self.profile_id();
        let op = ShardOp::PatchProfile {
            tenant,
            customer,
            patch: Box::new(ProfilePatch { attributes: PackedValues::of(&attributes), ..Default::default() }),
        };
        let command = self.command(op, Caller::default());
        match self.overlay.apply(&self.state, POSITION, &command) {
            (_, Outcome::Refused(_)) => Err(Error::Invalid(
                "the assumed attributes would exceed the profile's limits; send fewer or smaller attributes".to_owned(),
            )),
            _ => Ok(()),
        }
    }

    fn command(&self, op: ShardOp, caller: Caller) -> ShardCommand {
        ShardCommand { now: self.at.now, leader: POSITION.leader, revision: self.view.revision, op, caller }
    }

    /// Returns the callers for whom the profile has no room for `decision`.
    fn missing_room(&self, decision: &Decision) -> Option<Degraded> {
        if self.is_too_full(decision, Trust::Key) {
            return Some(Degraded::NoRoom);
        }

        let site = self.view.catalog.sites().iter().next()?;
        self.is_too_full(decision, Trust::Token(site.key)).then_some(Degraded::NoRoomForPages)
    }

    /// Returns true if the quota `factBytes` would refuse `decision` to a caller with this `trust`.
    fn is_too_full(&self, decision: &Decision, trust: Trust) -> bool {
        let quotas = self.view.catalog.quotas();
        let reader = self.overlay.view(&self.state);
        let slots = self.state.share().quota_slots();
        let allowance = Allowance::new(&self.view.catalog, None, 0, slots, Pressure::None);
        let room = allowance.check_room_for_impression(reader, &self.profile_id(), trust, self.at.now);
        let has_offer = decision.propositions.iter().any(|chosen| chosen.kind != PropositionKind::Fallback);
        if has_offer && room == Err(Refusal::ProfileFull) {
            return true;
        }

        // A profile that is just below its limit has no room for what the decision would write.
        let Some(op) = self.write_of(decision) else { return false };
        let command = self.command(op, Caller { trust, fact_bytes: Some(quotas.fact_bytes), ..Caller::default() });
        let (_, outcome) = self.overlay.clone().apply(&self.state, POSITION, &command);
        outcome == Outcome::Refused(Refusal::ProfileFull)
    }

    /// Returns the operation that a real call would propose for `decision`, if any.
    fn write_of(&self, decision: &Decision) -> Option<ShardOp> {
        let Inputs { view, request, at, .. } = self;
        let reader = self.overlay.view(&self.state);
        let loaded = reader.load(&self.profile_id());
        let subject = loaded.subject();

        let enrollments = enrollments_of(&view.snapshot, subject.profile, request, decision, at);
        let taking = Taking {
            decision: DecisionId(self.seed),
            idempotency: None,
            supersedes: None,
            contended: false,
            must_record: !enrollments.is_empty() || view.keeps_propositions && !decision.propositions.is_empty(),
            page: None,
            provenance: Provenance::default(),
        };

        let escrow = reader.escrow(view.number);
        let take = take_of(&view.snapshot, subject, &mut Binding::new(), &escrow, request, decision, at, taking)?;
        Some(measure_take(&view.catalog, subject.profile, Box::new(Take { enrollments, ..take })))
    }

    /// Performs a dry run, which reserves nothing. Records a trace if the call asks for one.
    pub(crate) fn try_out(mut self, call: &Call, assumed: Vec<(String, Value)>) -> Result<Box<Draft>, Error> {
        if !assumed.is_empty() {
            self.assume(assumed)?;
        }
        if let Some(now) = call.at {
            self.present = Some(self.at.now);
            self.at = Moment { now, frame: self.view.snapshot.calendar().frame(now) };
        }
        self.request.exclude_offers.extend(offers_on_page(&self.state, &self.profile_id(), call, self.at.now));
        if call.spares_budgets {
            self.request.exclude_offers.extend(self.view.snapshot.capped_offers());
        }

        let (mut decision, trace) = self.decide(call.trace)?;
        if self.request.explain != Explain::Off {
            decision = self.decide_explained();
            if let Some(spender) = decision.remarks.over_budget {
                return Err(self.view.over_budget(spender));
            }
        }
        if let Some((explanation, offer)) = decision.explanation.as_mut().zip(call.focus) {
            explanation.removed.retain(|removed| removed.offer == offer);
        }

        let decided = Decided {
            comparisons: self.comparisons(&decision),
            degraded: call.focus.and_then(|_| self.missing_room(&decision)),
            expires: vec![None; decision.propositions.len()],
            ..Decided::new(decision, DecisionId(self.seed), self.at.now, self.seed, self.view)
        };
        Ok(Box::new(Draft {
            decided,
            inputs: None,
            trace,
            took: Times::default(),
            earned: None,
            absent_features: Vec::new(),
        }))
    }
}

impl Draft {
    /// Adds the explanation to the decision, if the caller requested one.
    pub(crate) fn explain(mut self: Box<Self>) -> Box<Self> {
        if let Some(inputs) = self.inputs.take() {
            let started = Instant::now();
            let decided = &mut self.decided;
            decided.decision.explanation = inputs.explain(&decided.decision);
            decided.comparisons = inputs.comparisons(&decided.decision);
            self.took[Stage::Explain as usize] = Some(started.elapsed());
        }
        self
    }
}
