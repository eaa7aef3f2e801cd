//! Plans a decision: its answer and the units that it takes. A short decision is planned in the shard's batch, and a
//! long one on a copy of the state (docs/adr/0043).

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use proffer_engine::decide::analysis::certificate;
use proffer_engine::decide::request::{Explain, Request};
use proffer_engine::decide::trace::{Contention, Noting, Read, Trace};
use proffer_engine::decide::{Scratch, Taking, decide, enrollments_of, take_of};
use proffer_engine::keys::{Revision, TenantId};
use proffer_engine::learn::Learned;
use proffer_engine::model::channel::ImpressionMode;
use proffer_engine::profile::command::decision::{Decision, Proposition};
use proffer_engine::profile::command::{CapTake, CountEvent, DecisionId, Take};
use proffer_engine::profile::records::{DecisionFacts, LoggedDecision};
use proffer_engine::profile::state::view::{EscrowView, Instant as Moment};
use proffer_engine::profile::store::access::{ProfileId, StateReader};
use proffer_engine::profile::store::overlay::Overlay;
use proffer_engine::profile::store::shard::ShardState;
use proffer_engine::snapshot::Binding;
use proffer_engine::time::{CalendarFrame, Timestamp};
use xxhash_rust::xxh3::xxh3_64;

use crate::catalog::view::TenantView;
use crate::inbox::dry_run::{Draft, Inputs};
use crate::inbox::pending::Attempts;
use crate::inbox::planned::{Offloaded, Plan, Searched, offers_on_page};
use crate::inbox::shard_request::DecideRequest;
use crate::requests::{Call, Decided, Degraded};
use crate::shard::retry::idempotency;
use crate::types::error::Error;
use crate::types::limits::CONTENTION_TRIES;
use crate::types::metrics::Times;

/// A seed that makes the planner panic.
#[cfg(test)]
pub(crate) const PANICKING_SEED: u64 = u64::MAX;

/// Caches kept between decisions for speed. They never change an answer.
#[derive(Default)]
pub(super) struct Caches {
    by_tenant: BTreeMap<TenantId, TenantCache>,
    scratch: Scratch,
}

struct TenantCache {
    binding: Binding,
    /// The calendar periods at the last decision, with their catalog revision. They are reused while they are valid.
    frame: Option<(Revision, CalendarFrame)>,
}

impl Caches {
    /// Clears the cached lookups of attribute and segment names.
    pub(super) fn forget_names(&mut self) {
        self.by_tenant.clear();
    }

    /// Returns the cached name lookups, scratch buffers and calendar periods for a tenant's decision.
    pub(super) fn of(&mut self, view: &TenantView, now: Timestamp) -> (&mut Binding, &mut Scratch, CalendarFrame) {
        if !self.by_tenant.contains_key(&view.tenant) {
            self.by_tenant.insert(view.tenant.clone(), TenantCache { binding: Binding::new(), frame: None });
        }
        let cache = self.by_tenant.get_mut(&view.tenant).expect("inserted above");
        let frame = match cache.frame {
            Some((revision, frame)) if revision == view.revision && frame.valid.contains(now) => frame,
            Some(_) | None => view.snapshot.calendar().frame(now),
        };
        cache.frame = Some((view.revision, frame));
        (&mut cache.binding, &mut self.scratch, frame)
    }
}

/// The parameters of one attempt at a decision.
pub(super) struct Params {
    pub(super) id: ProfileId,
    pub(super) call: Call,
    pub(super) at: Moment,
    pub(super) seed: u64,
    pub(super) learned: Arc<Learned>,
    /// See [`DecideRequest::alias_hash`].
    pub(super) alias_hash: Option<u128>,
}

/// The inputs and scratch buffers for planning one decision.
pub(super) struct Planner<'a> {
    pub(super) request: &'a Request,
    pub(super) params: &'a Params,
    pub(super) attempts: &'a Attempts,
    pub(super) state: &'a ShardState,
    pub(super) overlay: &'a Overlay,
    pub(super) view: &'a Arc<TenantView>,
    pub(super) binding: &'a mut Binding,
    pub(super) scratch: &'a mut Scratch,
}

/// A decision that is too slow for the shard's actor, with a copy of its inputs for a background thread.
pub(crate) struct PlanJob {
    pub(super) decide: Arc<DecideRequest>,
    pub(super) params: Params,
    pub(super) attempts: Attempts,
    pub(super) state: ShardState,
    pub(super) overlay: Overlay,
    pub(super) view: Arc<TenantView>,
    pub(super) revision: Revision,
}

impl PlanJob {
    /// Returns the tenant that the decision is for.
    pub(crate) fn tenant(&self) -> &TenantId {
        &self.params.id.tenant
    }

    /// Plans the decision with the tenant's full work budget.
    pub(crate) fn run(&self) -> Offloaded {
        let PlanJob { decide, params, attempts, state, overlay, view, revision } = self;
        let request = &decide.request;
        let binding = &mut Binding::new();
        let scratch = &mut Scratch::new();
        let plan = guarded(|| Planner { request, params, attempts, state, overlay, view, binding, scratch }.plan());
        let profile = overlay.view(state).profile(&params.id).map(Cow::into_owned);
        Offloaded { plan, revision: *revision, profile, at: params.at.now }
    }
}

/// Runs `plan` and turns a panic into an error, so that it fails one call and not the shard.
pub(super) fn guarded<T>(plan: impl FnOnce() -> Result<T, Error>) -> Result<T, Error> {
    catch_unwind(AssertUnwindSafe(plan)).unwrap_or(Err(Error::Poisonous))
}

impl Planner<'_> {
    /// Repeats the stored answer for the call's idempotency key, or makes a new decision.
    ///
    /// # Errors
    /// If the idempotency key was used with another body, or the work budget is exceeded.
    pub(super) fn plan(mut self) -> Result<Plan, Error> {
        #[cfg(test)]
        assert_ne!(self.params.seed, PANICKING_SEED);
        let reader = self.overlay.view(self.state);
        let id = &self.params.id;
        let has_pools = !self.view.catalog.code_pools().is_empty();
        let mut plan = match self.repeat() {
            Some(draft) => Plan { draft: draft?, take: None, missed: Vec::new() },
            None => self.decide()?,
        };

        if has_pools && let Some(profile) = reader.profile(id) {
            let Decided { decision, codes, .. } = &mut plan.draft.decided;
            codes.extend(
                profile
                    .codes()
                    .iter()
                    .filter(|code| decision.propositions.iter().any(|shown| shown.offer == code.offer)),
            );
        }
        Ok(plan)
    }

    fn decide(self) -> Result<Plan, Error> {
        let Planner { request, params, attempts, state, overlay, view, binding, scratch } = self;
        let Params { ref id, ref call, at, seed, ref learned, alias_hash } = *params;
        let now = at.now;
        let is_contended = attempts.contended >= CONTENTION_TRIES;
        let hides_escrow = is_contended;
        let mut request = request.clone();
        let explain = std::mem::replace(&mut request.explain, Explain::Off);
        request.exclude_offers.extend(&attempts.masked);

        let reader = overlay.view(state);
        request.exclude_offers.extend(offers_on_page(&reader, id, call, now));

        let loaded = reader.load(id);
        let subject = loaded.subject();
        let escrow = Searched::new(&reader, view.number, hides_escrow);
        let noting = Noting::new(&escrow);
        let seen: &dyn EscrowView = if call.trace { &noting } else { &escrow };
        scratch.notes_selections = true;
        let mut decision = decide(&view.snapshot, subject, binding, seen, learned, &request, &at, seed, scratch);
        if let Some(spender) = decision.remarks.over_budget {
            return Err(view.over_budget(spender));
        }

        let noted = noting.into_seen();
        let missed = if hides_escrow { Vec::new() } else { escrow.missed.into_inner() };
        // After three refusals, offers that take units are left out. After one more, for a policy or the mandatory limit, so is every offer
        // that takes anything.
        let contention = match (is_contended, attempts.contended > CONTENTION_TRIES) {
            (false, _) => Contention::None,
            (true, false) => Contention::Units,
            (true, true) => Contention::Everything,
        };

        let mut selections = scratch.take_selections();
        let mut chosen = decision.propositions.iter();
        selections.retain(|_| chosen.next().is_some_and(|chosen| contention.keeps(chosen)));
        contention.withhold(&mut decision);
        if contention != Contention::None {
            // The chances were those of other ranks.
            selections.iter_mut().filter(|how| how.propensity.is_some()).for_each(|how| how.probability = None);
        }

        let trace = call.trace.then(|| {
            let refused = attempts.masked.clone();
            let learned = Arc::clone(learned);
            let rows = scratch.take_rows();
            let strata = scratch.strata();
            let read = Read { at, seed, escrow: noted, refused, contention, learned, rows, strata };
            Box::new(Trace::new(subject, &request, read, &decision))
        });

        let decision_id = decision_id(seed, now, attempts.proposed);
        let held = reader.escrow(view.number);
        let profile = subject.profile;
        let mut enrollments = enrollments_of(&view.snapshot, profile, &request, &decision, &at);
        // Such a caller is not enrolled. Its profile only notes the arm, once.
        if call.is_excess {
            enrollments.retain(|enrollment| !profile.is_some_and(|profile| profile.has_arm_in(enrollment.experiment)));
        }

        let is_tracked = view.keeps_propositions && !decision.propositions.is_empty();
        let taking = Taking {
            decision: decision_id,
            idempotency: call
                .idempotency
                .map(|key| idempotency(key, now.plus_ms(view.catalog.quotas().decision_key_ms()))),
            supersedes: call.supersedes,
            contended: is_contended,
            must_record: !enrollments.is_empty() || is_tracked,
            page: call.page,
            provenance: call.provenance(),
        };
        let take = take_of(&view.snapshot, subject, binding, &held, &request, &decision, &at, taking);

        let facts = DecisionFacts::new(&view.catalog, subject, &request, &decision);
        let facts = DecisionFacts { alias_hash, features: scratch.features.take(), is_traced: call.trace, ..facts };
        let (take, uncommitted) = match take {
            Some(mut take) => {
                take.propositions.iter_mut().zip(selections).for_each(|(taken, selection)| taken.selection = selection);
                (Some(Box::new(Take { enrollments, record: Some(facts), ..take })), None)
            }
            None => {
                (None, Some(Box::new(LoggedDecision::new(&view.snapshot, decision_id, &decision, &selections, facts))))
            }
        };

        let inputs = (explain != Explain::Off).then(|| {
            let state = state.excerpt(id);
            let overlay = overlay.excerpt(id);
            let request = Request { explain, ..request };
            let masked = attempts.masked.clone();
            let view = Arc::clone(view);
            let learned = Arc::clone(learned);
            Box::new(Inputs {
                state,
                overlay,
                view,
                learned,
                request,
                at,
                seed,
                masked,
                hides_escrow,
                present: None,
                expects_codes: false,
            })
        });

        let is_paced = view.snapshot.has_paced_caps();
        let draft = Draft {
            earned: if is_paced { certificate::earned(&view.snapshot, &held, &decision, now) } else { None },
            decided: Decided {
                expires: expiries(view, &decision),
                uncommitted,
                degraded: is_contended.then_some(Degraded::Contention),
                ..Decided::new(decision, decision_id, now, seed, Arc::clone(view))
            },
            trace,
            inputs,
            absent_features: std::mem::take(&mut scratch.absent_features),
            took: Times::default(),
        };

        Ok(Plan { draft: Box::new(draft), take, missed })
    }
}

/// Derives a decision's id from its seed, time and attempt. Reusing an expired idempotency key thus gives a new id.
fn decision_id(seed: u64, now: Timestamp, tries: u8) -> DecisionId {
    let mut bytes = [0; 17];
    bytes[..8].copy_from_slice(&seed.to_le_bytes());
    bytes[8..16].copy_from_slice(&now.0.to_le_bytes());
    bytes[16] = tries;
    DecisionId(xxh3_64(&bytes))
}

/// Returns the expiry time of each proposition's earliest reservation; `None` if it has no reservation. A cap that
/// is counted at once, on the decision or on its implicit impression, needs no reservation.
pub(super) fn expiries(view: &TenantView, decision: &Decision) -> Vec<Option<Timestamp>> {
    let of_one = |proposition: &Proposition| {
        let channel = view.catalog.channels().get(proposition.channel);
        let is_shown = channel.is_some_and(|channel| channel.body.impression_mode == ImpressionMode::Implicit);
        let is_held = |take: &&CapTake| match take.count_on {
            CountEvent::Decision => false,
            CountEvent::Impression => !is_shown,
            CountEvent::Outcome(_) => true,
        };
        proposition.takes.iter().filter(is_held).map(|take| take.expires_at).min()
    };
    decision.propositions.iter().map(of_one).collect()
}
