//! A batch's commands that need the catalogue: decisions, outcomes, and what is read.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use proffer_engine::decide::Scratch;
use proffer_engine::keys::{Revision, TenantId};
use proffer_engine::model::channel::ImpressionMode;
use proffer_engine::profile::access::{ProfileId, StateReader};
use proffer_engine::profile::apply::{Outcome, Refusal, Took};
use proffer_engine::profile::command::{CapTake, CountEvent, DecisionId, Idempotency, Leader, Release, ShardOp, Take};
use proffer_engine::profile::decision::{Decision, Proposition};
use proffer_engine::profile::measuring::{self, measure_event, measure_respond};
use proffer_engine::profile::planning::{self, plan_respond};
use proffer_engine::profile::view::Instant as Moment;
use proffer_engine::snapshot::Binding;
use proffer_engine::time::{CalendarFrame, Timestamp};
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

use crate::catalogue::view::TenantView;
use crate::inbox::dry_run::{Draft, Inputs};
use crate::inbox::planned::Plan;
use crate::inbox::shard_request::{CustomerEvent, DecideRequest, Held, ReadRequest, RecordRequest, ShardRequest};
use crate::requests::{CallKey, ProfileView, Responded};
use crate::shard::leader::ShardLeader;
use crate::shard::plan::guarded;
use crate::shard::retry::first_call;
use crate::shard::work::{Origin, Work};
use crate::types::error::Error;
use crate::types::fault_injection::{InjectedFault, is};
use crate::types::limits::{BATCH_STEPS_MAX, ESCROW_WAIT_MS, RETRY_AFTER_START_MS};
use crate::types::metrics::Stage;

/// Caches kept between decisions for speed. They never change an answer.
#[derive(Default)]
pub(super) struct Frames {
    by_tenant: BTreeMap<TenantId, Workbench>,
    scratch: Scratch,
}

struct Workbench {
    binding: Binding,
    /// The calendar of a snapshot around the last decision, while it holds.
    frame: Option<(Revision, CalendarFrame)>,
}

impl Frames {
    /// Clears the cached meanings of symbols, so that they are looked up again.
    pub(super) fn forget_names(&mut self) {
        self.by_tenant.clear();
    }

    pub(super) fn workbench(
        &mut self,
        view: &TenantView,
        now: Timestamp,
    ) -> (&mut Binding, &mut Scratch, CalendarFrame) {
        if !self.by_tenant.contains_key(&view.tenant) {
            self.by_tenant.insert(view.tenant.clone(), Workbench { binding: Binding::new(), frame: None });
        }
        let bench = self.by_tenant.get_mut(&view.tenant).expect("inserted above");
        let frame = match bench.frame {
            Some((revision, frame)) if revision == view.revision && frame.valid.contains(now) => frame,
            Some(_) | None => view.snapshot.calendar().frame(now),
        };
        bench.frame = Some((view.revision, frame));
        (&mut bench.binding, &mut self.scratch, frame)
    }
}

impl ShardLeader {
    pub(super) fn decide(&mut self, mut request: Box<DecideRequest>, leader: Leader) {
        request.call.idempotency = request.call.idempotency.map(|key| known_under(key, leader));
        let begun = Instant::now();
        request.stage_timer.enter(Stage::Decide, begun);
        if request.call.deadline <= begun {
            request.reply.send(Err(Error::Expired));
            return;
        }
        let in_force = self.context.views.load();
        let Some(view) = in_force.tenants.get(&request.request.tenant).cloned() else {
            let error = Error::UnknownTenant(request.request.tenant.to_string());
            request.reply.send(Err(error));
            return;
        };
        let now = self.now();
        let id = ProfileId { tenant: request.request.tenant.clone(), customer: request.request.customer.clone() };
        if let Some(Err(refusal)) = self.overlay.view(&self.state).profile(&id).map(|profile| profile.is_home(now)) {
            let until = self.overlay.touched_profile(&id);
            self.refuse_when(until, Work::ShardRequest(ShardRequest::Decide(request)), refused(&refusal));
            return;
        }
        if let Some(earlier) = request.call.supersedes
            && first_call(&self.overlay.view(&self.state), &id, &request.call, now).is_none()
        {
            // Given back first, in the same batch: this decision reads the overlay, and so finds the units.
            let (tenant, customer) = (id.tenant.clone(), id.customer.clone());
            let op = ShardOp::Release(Release { tenant, customer, decision: earlier, ranks: Vec::new() });
            self.write(op, Origin::Own, leader);
        }
        let (budget, fenced) = (view.catalog.quotas().decision_steps, in_force.fenced_revision(&id.tenant));
        let (plan, revision) = match request.offloaded.take() {
            Some(done) if done.is_fresh(self.overlay.view(&self.state).profile(&id), now) => (done.plan, done.revision),
            Some(_) => return self.offload(request, id, view, fenced),
            None => match guarded(|| self.planner(&request, &id, &view, now, budget.min(BATCH_STEPS_MAX)).plan()) {
                Err(Error::OverBudget { .. }) if budget > BATCH_STEPS_MAX => {
                    return self.offload(request, id, view, fenced);
                }
                plan => (plan, fenced),
            },
        };
        match plan {
            Ok(plan) => self.carry_out(request, id, plan, revision, leader),
            Err(error) => {
                if error == Error::Poisonous {
                    self.panicked("deciding");
                }
                self.context.background.count(&id.tenant, &error);
                self.refuse_when(
                    self.overlay.touched_profile(&id),
                    Work::ShardRequest(ShardRequest::Decide(request)),
                    error,
                );
            }
        }
    }

    /// Answers with a plan, proposes what it takes, or waits for units.
    fn carry_out(
        &mut self,
        mut request: Box<DecideRequest>,
        id: ProfileId,
        plan: Plan,
        revision: Revision,
        leader: Leader,
    ) {
        let Plan { draft, take, enrolments, missed } = plan;
        if !missed.is_empty() {
            let waits = draft.decided.decision.remarks.budget_limited
                && !request.waited
                && self.escrow_client.may_have(&missed);
            self.escrow_client.want(&missed);
            if waits {
                self.escrow_client.send(&self.state, &self.context.meta);
                let now = Instant::now();
                request.stage_timer.enter(Stage::Units, now);
                let until = now + Duration::from_millis(ESCROW_WAIT_MS);
                return self.park(until.min(request.call.deadline), *request);
            }
        }
        let Some(take) = take else {
            // What takes nothing writes nothing; it waits only for what it has read.
            let until = self
                .overlay
                .touched_profile(&id)
                .max(self.overlay.touched_escrow().filter(|_| !draft.decided.duplicate));
            self.answer_decision(until, request, draft);
            return;
        };
        let supersedes = request.call.supersedes.is_some();
        let view = Arc::clone(&draft.decided.view);
        let op = self.measure_take(take, &id, &view, draft.decided.at);
        let op = enrolments.into_iter().fold(op, ShardOp::enrolling);
        let command = self.command(op, revision, leader);
        match self.apply_speculatively(&command, leader) {
            Ok((_, Outcome::Refused(refusal))) => self.reconsider(Origin::Decide(request, draft), &command, refusal),
            Ok((sequence, outcome)) => {
                if supersedes {
                    // The old units do not go without the new ones being taken.
                    self.join_last();
                }
                request.stage_timer.enter(Stage::Commit, Instant::now());
                self.enqueue(sequence, command, outcome, Origin::Decide(request, draft));
            }
            Err(error) => self.fail(Origin::Decide(request, draft), &error),
        }
        self.trim(id, &view, leader);
    }

    /// Logs a panic and resets the caches kept between decisions, which may be half written.
    pub(super) fn panicked(&mut self, what: &str) {
        tracing::error!(shard = self.context.shard.0, what, "a request makes this panic; it is refused");
        self.frames = Frames::default();
    }

    pub(super) fn answer_applied_decision(
        &mut self,
        request: Box<DecideRequest>,
        mut draft: Box<Draft>,
        outcome: Outcome,
    ) {
        match outcome {
            // Another call with its key came first. From the start, it is a retry.
            Outcome::Took(Took { first_answer: Some(_), .. }) => self.begin_again(ShardRequest::Decide(request)),
            Outcome::Took(Took { decision, at, first_answer: None }) => {
                (draft.decided.id, draft.decided.at) = (decision, at);
                request.answer(draft);
            }
            Outcome::Released { .. } | Outcome::Responded(_) | Outcome::Done => {
                request.answer(draft);
            }
            Outcome::Refused(refusal) => {
                let op = ShardOp::Tick;
                let command = self.command(op, draft.decided.view.revision, Leader::default());
                self.reconsider(Origin::Decide(request, draft), &command, refusal);
            }
        }
    }

    pub(super) fn respond(&mut self, mut request: Box<RecordRequest>, leader: Leader) {
        request.call.idempotency = request.call.idempotency.map(|key| known_under(key, leader));
        if request.call.deadline <= Instant::now() {
            request.reply.send(Err(Error::Expired));
            return;
        }
        let in_force = self.context.views.load();
        let Some(view) = in_force.tenants.get(request.told.tenant()).cloned() else {
            let error = Error::UnknownTenant(request.told.tenant().to_string());
            request.reply.send(Err(error));
            return;
        };
        let Some(key) = request.call.idempotency else {
            request.reply.send(Err(Error::Invalid("what happened needs an idempotency key".to_owned())));
            return;
        };
        self.trim(ProfileId { tenant: view.tenant.clone(), customer: request.told.customer().clone() }, &view, leader);
        // What makes this program panic costs its own answer, and not the shard.
        let op = match catch_unwind(AssertUnwindSafe(|| self.plan_event(&request.told, key, &view))) {
            Ok(Ok(op)) => op,
            Ok(Err(error)) => {
                request.reply.send(Err(error));
                return;
            }
            Err(_) => {
                self.panicked("planning what happened");
                request.reply.send(Err(Error::Poisonous));
                return;
            }
        };
        let command = self.command(op, in_force.revision, leader);
        match self.apply_speculatively(&command, leader) {
            Ok((_, Outcome::Refused(refusal))) => self.reconsider(Origin::Respond(request), &command, refusal),
            Ok((sequence, outcome)) => self.enqueue(sequence, command, outcome, Origin::Respond(request)),
            Err(error) => self.fail(Origin::Respond(request), &error),
        }
    }

    /// The command that records what happened, and what metrics make of it.
    fn plan_event(&mut self, told: &CustomerEvent, key: CallKey, view: &TenantView) -> Result<ShardOp, Error> {
        let now = self.now();
        let (_, _, frame) = self.frames.workbench(view, now);
        let at = Moment { now, frame };
        let look = self.overlay.view(&self.state);
        let id = ProfileId { tenant: told.tenant().clone(), customer: told.customer().clone() };
        let subject = look.subject(&id);
        let at = view.snapshot.customer_instant(subject, now).unwrap_or(at);
        let idempotency = idempotency(key, now.plus_ms(view.catalog.quotas().outcome_key_ms()));
        let request = match told {
            CustomerEvent::Event(request) => {
                return Ok(measure_event(&view.catalog, subject.profile, request, idempotency, &at));
            }
            CustomerEvent::Outcome(request) => request,
        };
        let word = view.catalog.outcomes().word(request.outcome);
        let Some(outcome) = word.and_then(|word| view.catalog.outcomes().get(word)) else {
            return Err(Error::NotFound(format!("outcome {}", request.outcome)));
        };
        let window_ms = view.catalog.outcome_window_ms();
        let proposition = request.proposition.zip(request.decided_at).map(|((decision, rank), decided_at)| {
            let answerable_until = decided_at.plus_ms(window_ms);
            planning::Proposed { decision, rank, decided_at, answerable_until, evidence: request.evidence }
        });
        let planned = planning::RespondRequest {
            tenant: request.tenant.clone(),
            customer: request.customer.clone(),
            idempotency,
            proposition,
            feature_bins: request.feature_bins.clone(),
            offer: request.offer,
            creative: request.creative,
            channel: request.channel,
            placement: request.placement,
            outcome: request.outcome,
            sentiment: outcome.sentiment,
            value: request.value,
            order: request.order.clone(),
            client_time: request.client_time,
            opt_out: request.opt_out,
            withheld: request.withheld,
        };
        let respond = plan_respond(&view.catalog, subject.profile, &look.escrow(view.number), planned, &at);
        Ok(measure_respond(&view.catalog, subject.profile, respond, &at))
    }

    /// The command that takes, with what metrics make of what it shows at once.
    fn measure_take(&mut self, take: Box<Take>, id: &ProfileId, view: &TenantView, now: Timestamp) -> ShardOp {
        if view.catalog.metrics().is_empty() {
            return ShardOp::Take(take);
        }
        let (_, _, frame) = self.frames.workbench(view, now);
        let look = self.overlay.view(&self.state);
        let at = view.snapshot.customer_instant(look.subject(id), now).unwrap_or(Moment { now, frame });
        measuring::measure_take(&view.catalog, look.profile(id), take, &at)
    }

    pub(super) fn answer_applied_outcome(&mut self, request: Box<RecordRequest>, outcome: Outcome) {
        let answer = match outcome {
            Outcome::Responded(responded) => Ok(Responded {
                recorded: true,
                duplicate: responded.duplicate,
                late: responded.late,
                repeat: responded.repeat,
                over_cap: responded.over_cap,
            }),
            Outcome::Refused(refusal) => {
                let command = self.command(ShardOp::Tick, self.context.views.revision(), Leader::default());
                self.reconsider(Origin::Respond(request), &command, refusal);
                return;
            }
            Outcome::Took(_) | Outcome::Released { .. } | Outcome::Done => Err(Error::Unknown),
        };
        request.reply.send(answer);
    }

    pub(super) fn read(&mut self, read: ReadRequest) {
        match read {
            ReadRequest::Profile { tenant, customer, reply } => {
                let id = ProfileId { tenant, customer };
                if let Some(until) = self.overlay.touched_profile(&id) {
                    let ProfileId { tenant, customer } = id;
                    self.answer_read_later(until, ReadRequest::Profile { tenant, customer, reply });
                    return;
                }
                let known = self.state.profile(&id).map_or(Ok(()), |profile| profile.is_home(self.now()));
                reply.send(known.map(|()| self.profile(&id)).map_err(|refusal| refused(&refusal)));
            }
            ReadRequest::Inputs { request, reply } => {
                let Some(view) = self.context.views.tenant(&request.tenant) else {
                    reply.send(Err(Error::UnknownTenant(request.tenant.to_string())));
                    return;
                };
                let now = self.context.clock.wall().max(self.state.log_time());
                let id = ProfileId { tenant: request.tenant.clone(), customer: request.customer.clone() };
                if let Some(Err(refusal)) = self.state.profile(&id).map(|profile| profile.is_home(now)) {
                    reply.send(Err(refused(&refusal)));
                    return;
                }
                let (_, _, frame) = self.frames.workbench(&view, now);
                let seed = self.context.entropy.u64();
                let overlay = proffer_engine::profile::overlay::Overlay::new();
                let at = Moment { now, frame };
                let (state, masked) = (self.state.excerpt(&id), Vec::new());
                let learned = self.context.learning.of(&view.tenant);
                reply.send(Ok(Inputs {
                    state,
                    overlay,
                    view,
                    learned,
                    request,
                    at,
                    seed,
                    masked,
                    barren: false,
                    present: None,
                }));
            }
            ReadRequest::State { reply } => {
                reply.send(Ok(self.share()));
            }
            ReadRequest::Escrow { accounts, reply } => {
                let as_of = self.state.log_time();
                let held = accounts.into_iter().filter_map(|account| {
                    let held = self.state.account(account)?;
                    Some(Held {
                        account,
                        granted_seen: held.granted_seen(),
                        returned: held.returned(),
                        minted: held.minted(),
                        free: held.free(),
                        reserved: held.reserved(),
                        spent: held.spent(),
                        as_of,
                    })
                });
                reply.send(Ok(held.collect()));
            }
        }
    }

    fn profile(&self, id: &ProfileId) -> Option<ProfileView> {
        let profile = self.state.profile(id)?;
        let symbols = self.state.symbols(&id.tenant)?;
        let named = |named: &[(proffer_engine::keys::Symbol, proffer_engine::value::Value)]| {
            named.iter().map(|(symbol, value)| (Arc::clone(symbols.name(*symbol)), value.clone())).collect::<Vec<_>>()
        };
        let mut segments: Vec<_> = profile.segments.iter().map(|symbol| Arc::clone(symbols.name(*symbol))).collect();
        segments.sort_unstable();
        Some(ProfileView {
            attributes: named(&profile.attributes),
            segments,
            rows: profile.rows.iter().map(|(schema, row)| (*schema, named(row))).collect(),
            exposures: profile.exposures.to_vec(),
            interactions: profile.interactions.clone(),
        })
    }
}

/// Returns the caller's error for a refusal that deciding again cannot fix.
pub(super) fn refused(refusal: &Refusal) -> Error {
    match refusal {
        Refusal::IdempotencyConflict => Error::KeyReused,
        Refusal::KeyTableFull => Error::KeysFull,
        Refusal::WrongLeader | Refusal::Fenced { .. } | Refusal::CapRefused { .. } | Refusal::DecisionRepeated => {
            Error::Unavailable {
                reason: refusal.to_string(),
                retry_after_ms: crate::types::limits::RETRY_AFTER_BUSY_MS,
            }
        }
        Refusal::QuotaExceeded(table) => Error::QuotaExceeded(*table),
        Refusal::MemoryLow => Error::Unavailable { reason: refusal.to_string(), retry_after_ms: RETRY_AFTER_START_MS },
        Refusal::ProfileTooLarge | Refusal::Malformed(_) => Error::Invalid(refusal.to_string()),
        // It is over in a moment: whoever waits for a leader waits for this.
        Refusal::Moving => Error::NotLed { reason: refusal.to_string() },
        Refusal::Moved { into } => Error::Moved { into: into.clone() },
        Refusal::Unmergeable(why) => Error::Unmergeable(why.to_string()),
    }
}

pub(super) fn idempotency(key: CallKey, until: Timestamp) -> Idempotency {
    Idempotency { key: key.key, body: key.body, until }
}

/// The seed of a call with a key: made again it draws the same, and another customer's call under the same key does not. XXH3-64 of
/// `tenant NUL customer NUL key`.
pub(super) fn seed_of(id: &ProfileId, key: CallKey) -> u64 {
    let (tenant, customer) = (id.tenant.0.as_bytes(), id.customer.0.as_bytes());
    xxh3_64(&[tenant, &[0], customer, &[0], &key.key.to_le_bytes()].concat())
}

/// The id of a decision: of its seed, but a key that is used again after it was forgotten names another decision.
pub(super) fn decision_id(seed: u64, now: Timestamp, tries: u8) -> DecisionId {
    let mut bytes = [0; 17];
    bytes[..8].copy_from_slice(&seed.to_le_bytes());
    bytes[8..16].copy_from_slice(&now.0.to_le_bytes());
    bytes[16] = tries;
    DecisionId(xxh3_64(&bytes))
}

/// Returns the expiry time of each proposition's earliest reservation. Units that the decision itself consumes are not reserved. If the decision also
/// counts as the impression, that is most of them.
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

/// Returns the form in which a key is stored. It is the same under every leader.
fn known_under(key: CallKey, leader: Leader) -> CallKey {
    if is(InjectedFault::KeysForgottenOnFailover) {
        CallKey { key: key.key & !0xFFFF | u128::from(leader.term), ..key }
    } else {
        key
    }
}
