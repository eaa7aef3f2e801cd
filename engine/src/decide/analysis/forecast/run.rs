//! One catalog's part of a forecast: its pools, its customers' histories and its results.

use std::collections::BTreeMap;

use super::pools::{Balance, Pools};
use super::visitor::Visitor;
use crate::catalog::outcomes::IMPRESSION;
use crate::collections::CollectByInsert;
use crate::decide::analysis::what_if::Under;
use crate::decide::context::Scratch;
use crate::decide::effects::{Taking, take_of};
use crate::decide::kernel::decide;
use crate::decide::request::{Explain, Request};
use crate::keys::{CapKey, OfferKey};
use crate::limits::EXPLANATION_BUDGETS;
use crate::model::settings::Sentiment;
use crate::profile::apply::apply;
use crate::profile::command::decision::{Proposition, PropositionKind, RemovalReason};
use crate::profile::command::planning::{Proposed, RespondRequest, plan_respond};
use crate::profile::command::{DecisionId, Idempotency, Position, ShardCommand, ShardOp, Take, TakeAccount};
use crate::profile::state::Profile;
use crate::profile::state::view::{Instant, Subject};
use crate::profile::store::access::{ProfileId, StateReader};
use crate::profile::store::shard::ShardState;
use crate::snapshot::Binding;
use crate::time::Timestamp;

/// The maximum number of decisions per visit. The last answer goes to all of the visit's remaining customers.
const PARTS_MAX: usize = 16;

/// One simulated decision.
pub(super) struct Visit<'a> {
    pub(super) visitor: &'a Visitor,
    /// The simulated customer's id. Many simulated customers can be copies of one recorded customer.
    pub(super) id: ProfileId,
    pub(super) now: Timestamp,
    /// The day of the forecast, from 0.
    pub(super) day: usize,
    /// The seed of the visit's random draws.
    pub(super) seed: u64,
}

impl Visit<'_> {
    /// Returns the recorded request with the simulated customer's id, so that ties and holdouts are drawn anew.
    fn request(&self) -> Request {
        Request { customer: self.id.customer.clone(), ..self.visitor.request.clone() }
    }
}

/// The forecast result for one offer. Counts are scaled up to real traffic.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Outcome {
    /// The offer's propositions on each day. Trailing days without any are omitted.
    pub by_day: Vec<u64>,
    /// The first time that one of the offer's global caps has no unit left.
    pub exhausted_at: Option<Timestamp>,
    /// For each removal reason, the number of simulated decisions that removed the offer for that reason. Only a sample
    /// of the decisions is explained and counted here.
    pub lost: BTreeMap<RemovalReason, u64>,
}

pub(super) struct Run {
    pub(super) pools: Pools,
    /// The simulated customers' impression histories. Attributes are read from the recorded profiles instead.
    histories: ShardState,
    scratch: Scratch,
    pub(super) offers: BTreeMap<OfferKey, Outcome>,
}

impl Run {
    pub(super) fn new(under: Under<'_>, balances: &BTreeMap<CapKey, Balance>, weight: u64, now: Timestamp) -> Self {
        let pools = Pools::new(under, balances, weight, now);
        let exhausted =
            pools.exhausted(under).map(|offer| (offer, Outcome { exhausted_at: Some(now), ..Outcome::default() }));
        Run { offers: exhausted.collect_by_insert(), pools, histories: ShardState::new(), scratch: Scratch::new() }
    }

    /// Clears a simulated customer's history, so that the next visit starts from the recorded profile.
    pub(super) fn forget(&mut self, id: &ProfileId) {
        self.histories.put_profile(id, Profile::default());
    }

    fn profile(&self, visit: &Visit<'_>) -> Profile {
        let mut profile = visit.visitor.profile.clone();
        if let Some(history) = self.histories.profile(&visit.id) {
            (profile.exposures, profile.interactions) = (history.exposures.clone(), history.interactions.clone());
        }
        profile
    }

    /// Counts the removal reason of each offer that a visit would not get. Uses no cap units. O(offers).
    pub(super) fn explain(&mut self, under: Under<'_>, visit: &Visit<'_>) {
        let Visitor { trace, symbols, .. } = visit.visitor;
        let profile = self.profile(visit);
        let request = Request { explain: Explain::Full { limit: u32::MAX }, ..visit.request() };
        let at = Instant { now: visit.now, frame: under.snapshot.calendar().frame(visit.now) };
        let subject = Subject { profile: Some(&profile), symbols };

        let mut scratch = Scratch::new();
        scratch.steps = Some(under.catalog.quotas().decision_steps.saturating_mul(EXPLANATION_BUDGETS));
        let binding = &mut Binding::new();
        let learned = trace.learned();
        let decision =
            decide(under.snapshot, subject, binding, &self.pools, learned, &request, &at, visit.seed, &mut scratch);

        for removed in decision.explanation.iter().flat_map(|explanation| &explanation.removed) {
            *self.offers.entry(removed.offer).or_default().lost.entry(removed.reason).or_default() += 1;
        }
    }

    /// Simulates a visit of `weight` real customers who see every proposition. Returns the propositions per offer.
    ///
    /// If an offer runs out of units partway, the remaining customers get a new decision.
    pub(super) fn visit(&mut self, under: Under<'_>, visit: &Visit<'_>, weight: u64) -> BTreeMap<OfferKey, u64> {
        let Visitor { trace, symbols, .. } = visit.visitor;
        let profile = self.profile(visit);
        let now = visit.now;
        let request = &visit.request();
        let snapshot = under.snapshot;
        let subject = Subject { profile: Some(&profile), symbols };
        let at = Instant { now, frame: snapshot.calendar().frame(now) };
        let binding = &mut Binding::new();

        let mut delivered = BTreeMap::new();
        let mut waiting = weight;
        let mut take = None;
        for parts_left in (0..PARTS_MAX).rev() {
            let decision = decide(
                snapshot,
                subject,
                binding,
                &self.pools,
                trace.learned(),
                request,
                &at,
                visit.seed,
                &mut self.scratch,
            );

            let is_control = decision.arm.as_ref().is_some_and(|arm| arm.control);
            let pays = |chosen: &Proposition| chosen.kind == PropositionKind::Regular && !is_control;
            let rooms = decision.propositions.iter().map(|chosen| self.pools.room(under, chosen, pays(chosen), now));
            let served = rooms.filter(|_| parts_left > 0).fold(waiting, u64::min).max(1);

            // The simulated customer gets the history of the last part. `must_record` makes a take of every answer, so that impressions find it.
            let id = DecisionId(visit.seed);
            let taking = Taking {
                decision: id,
                idempotency: None,
                supersedes: None,
                contended: false,
                must_record: true,
                page: None,
                provenance: Default::default(),
            };
            take = take_of(snapshot, subject, binding, &self.pools, request, &decision, &at, taking);
            for (chosen, taken) in decision.propositions.iter().zip(take.iter().flat_map(|take| &take.propositions)) {
                let count = served.min(self.pools.room(under, chosen, false, now));
                let were_last = self.pools.take(under, chosen, count, pays(chosen).then_some(taken.score), now);
                let outcome = self.offers.entry(chosen.offer).or_default();
                outcome.by_day.resize(visit.day + 1, 0);
                outcome.by_day[visit.day] += count;
                outcome.exhausted_at = outcome.exhausted_at.or(were_last.then_some(now));
                *delivered.entry(chosen.offer).or_default() += count;
            }

            waiting -= served;
            if waiting == 0 {
                break;
            }
        }

        let local = snapshot.customer_instant(subject, now).unwrap_or(at);
        if let Some(take) = take {
            self.record(under, visit, profile, take, &local);
        }
        delivered
    }

    /// Records a decision in the simulated customer's profile, with the impressions that a channel would report.
    fn record(&mut self, under: Under<'_>, visit: &Visit<'_>, profile: Profile, mut take: Take, at: &Instant) {
        let Profile { exposures, interactions, .. } = profile;
        let ProfileId { tenant, customer } = &visit.id;
        self.histories.put_profile(&visit.id, Profile { exposures, interactions, ..Profile::default() });

        let is_own = |account| matches!(account, TakeAccount::Profile { .. });
        take.propositions.iter_mut().for_each(|chosen| chosen.takes.retain(|unit| is_own(unit.account)));
        take.counts.retain(|(_, unit)| is_own(unit.account));
        let propositions = take.propositions.clone();
        let decision = take.decision;
        let answerable_until = take.answerable_until;
        self.apply(ShardOp::Take(Box::new(take)), at.now);

        for (chosen, rank) in propositions.iter().zip(1..).filter(|(chosen, _)| !chosen.implied_impression) {
            let request = RespondRequest {
                tenant: tenant.clone(),
                customer: customer.clone(),
                idempotency: Idempotency {
                    key: u128::from(visit.seed) << 16 | u128::from(rank),
                    body: 0,
                    until: at.now,
                },
                proposition: Some(Proposed { decision, rank, decided_at: at.now, answerable_until, evidence: false }),
                provenance: Default::default(),
                feature_bins: Vec::new(),
                offer: chosen.offer,
                creative: chosen.creative,
                channel: chosen.channel,
                placement: chosen.placement,
                outcome: IMPRESSION,
                sentiment: Sentiment::Neutral,
                value: None,
                order: None,
                client_time: None,
                opt_out: None,
                withheld: false,
            };
            let respond =
                plan_respond(under.catalog, self.histories.profile(&visit.id).as_deref(), &self.pools, request, at);
            self.apply(ShardOp::Respond(Box::new(respond)), at.now);
        }
    }

    fn apply(&mut self, op: ShardOp, now: Timestamp) {
        let position = Position::default();
        let revision = self.histories.fence();
        apply(
            &mut self.histories,
            position,
            &ShardCommand { now, leader: position.leader, revision, op, caller: Default::default() },
        );
    }
}
