//! Applies a decision's take: checks every unit again, and takes either all units or none.

use std::collections::BTreeMap;
use std::sync::Arc;

use smallvec::SmallVec;

use crate::catalog::outcomes::IMPRESSION;
use crate::keys::{CapKey, OfferKey};
use crate::limits::{
    INTERACTIONS_PER_PROFILE, KEYED_BYTES_PER_PROFILE, MANDATORY_PER_PROFILE, PAGE_MS, PROPOSITIONS_PER_TAKE,
};
use crate::primitives::counting::Window;
use crate::profile::apply::draft::{Charge, Draft};
use crate::profile::apply::{Outcome, Refusal, Took};
use crate::profile::command::decision::PropositionKind;
use crate::profile::command::{CapTake, CountEvent, Counted, Idempotency, Take, TakeAccount, TakenProposition};
use crate::profile::ledger::offer_facts::{Evidence, OutcomeFact, PropositionFact};
use crate::profile::records::{Dimensions, LoggedDecision, LoggedOutcome, LoggedProposition, OutcomeKind, RecordBody};
use crate::profile::state::codes::PersonalCode;
use crate::profile::state::keyed::Keyed;
use crate::profile::state::metrics::Trigger;
use crate::profile::state::pages::PageOffer;
use crate::profile::state::{PolicyHold, Profile, Reservation};
use crate::profile::store::access::{ProfileId, StateReader, TallyUpdate};
use crate::profile::tallies::evidence::Observation;
use crate::time::{Day, SECOND_MS, Timestamp};

/// The offers and caps of a decision that had no unit left.
#[derive(Default)]
struct Missing {
    offers: Vec<OfferKey>,
    caps: Vec<CapKey>,
}

impl Missing {
    fn note(&mut self, offer: OfferKey, cap: Option<CapKey>) {
        if !self.offers.contains(&offer) {
            self.offers.push(offer);
        }
        if let Some(cap) = cap.filter(|cap| !self.caps.contains(cap)) {
            self.caps.push(cap);
        }
    }
}

impl TakenProposition {
    /// Returns true if a unit needs no reservation: its cap counts decisions, or impressions and the channel implies one.
    fn uses_at_once(&self, unit: &CapTake) -> bool {
        match unit.count_on {
            CountEvent::Decision => true,
            CountEvent::Impression => self.implied_impression,
            CountEvent::Outcome(_) => false,
        }
    }

    fn dimensions(&self) -> Dimensions {
        let TakenProposition { offer, category, creative, channel, placement, .. } = *self;
        Dimensions { offer, category, creative, channel, placement }
    }

    fn fact(&self, take: &Take, rank: u16, now: Timestamp) -> PropositionFact {
        let of_caps =
            self.takes.iter().filter(|unit| unit.count_on == CountEvent::Impression).map(|unit| unit.expires_at);
        let of_policies = take.policies.iter().filter(|policy| policy.rank == rank).map(|policy| policy.expires_at);
        let pending_ms = of_caps.chain(of_policies).max().map_or(0, |until| until.since_ms(now));

        let fact = PropositionFact::new((take.decision, rank), self.dimensions().at(now), take.answerable_until);
        PropositionFact { pending_seconds: u32::try_from(pending_ms / SECOND_MS).unwrap_or(0), ..fact }
    }

    fn logged(&self) -> LoggedProposition {
        let kind = match (self.mandatory, self.fallback) {
            (true, _) => PropositionKind::Mandatory,
            (false, true) => PropositionKind::Fallback,
            (false, false) => PropositionKind::Regular,
        };
        let score = self.paced_score.unwrap_or(self.score);
        LoggedProposition { dimensions: self.dimensions(), kind, score, selection: self.selection }
    }
}

impl Profile {
    /// Returns the stored answer for an idempotency key, if the profile still has it.
    ///
    /// # Errors
    /// The key was used before with another request body.
    pub fn answered(&self, key: &Idempotency) -> Result<Option<&Keyed>, Refusal> {
        let keyed = self
            .interactions
            .iter()
            .flat_map(|interactions| interactions.keyed.iter())
            .find(|keyed| keyed.key == key.key);
        match keyed {
            Some(keyed) if keyed.body == key.body => Ok(Some(keyed)),
            Some(_) => Err(Refusal::IdempotencyConflict),
            None => Ok(None),
        }
    }

    fn has_room_for(&self, keyed: &Keyed) -> bool {
        self.interactions.as_ref().is_none_or(|interactions| interactions.keyed.len() < INTERACTIONS_PER_PROFILE)
            && self.keyed_bytes() + keyed.bytes() <= KEYED_BYTES_PER_PROFILE
    }

    /// Returns the bytes that the stored answers for retries count against the quota. O(1).
    pub fn keyed_bytes(&self) -> u64 {
        self.interactions.as_ref().map_or(0, |interactions| interactions.keyed.bytes())
    }
}

/// Returns the ranks of the propositions that exceed a strict policy. Propositions under the same limit count against
/// each other and against earlier impressions. Exempt propositions were counted when the decision was made.
fn past_policies(profile: &Profile, take: &Take, now: Timestamp) -> Vec<u16> {
    let mut past = Vec::new();
    // Per thing counted: limit, window, the last rank that they bind and how many there are up to that.
    let mut bound = BTreeMap::<Counted, Vec<(u64, Window, u16, u64)>>::new();
    for policy in take.policies.iter().filter(|policy| policy.limit != u64::MAX) {
        let earlier = profile.impressions(policy.counted, policy.window, now);
        let within = if policy.earlier_only {
            0
        } else {
            let limits = bound.entry(policy.counted).or_default();
            let same = |of: &(u64, Window, u16, u64)| (of.0, of.1) == (policy.limit, policy.window);
            let place = limits.iter().position(same).unwrap_or_else(|| {
                limits.push((policy.limit, policy.window, policy.rank, 1));
                limits.len() - 1
            });
            let (_, _, last, count) = &mut limits[place];
            if *last != policy.rank {
                (*last, *count) = (policy.rank, *count + 1);
            }
            *count - 1
        };
        if earlier.saturating_add(within) >= policy.limit {
            past.push(policy.rank);
        }
    }
    past
}

/// Records the offers on the decision's page. An offer that another decision put there is added to `missing`.
fn put_on_page(profile: &mut Profile, take: &Take, now: Timestamp, missing: &mut Missing) {
    let Some(page) = take.page else { return };
    let earlier: Vec<OfferKey> = profile.offers_on(page, now).collect();
    let proposed = take.propositions.iter().map(|proposition| (!proposition.fallback).then_some(proposition.offer));
    // Ghosts fill the page too, or the two arms of an experiment would be enrolled for different offers.
    for (offer, rank) in proposed.chain(take.ghosts.iter().map(|ghost| Some(ghost.offer))).zip(1..) {
        let Some(offer) = offer else { continue };
        if earlier.contains(&offer) {
            missing.note(offer, None);
        }
        let given = PageOffer { page, offer, decision: take.decision, rank, until: now.plus_ms(PAGE_MS) };
        profile.interactions.get_or_insert_default().pages.push(given);
    }
}

impl<L: StateReader> Draft<'_, L> {
    pub(crate) fn take(&mut self, take: &Take) -> Result<Outcome, Refusal> {
        if take.enrollments.iter().any(|enrollment| enrollment.offers.len() > PROPOSITIONS_PER_TAKE) {
            return Err(Refusal::Malformed(
                "an experiment lists too many offers for one decision; request fewer offers or slots".to_owned(),
            ));
        }
        let sizes = [take.propositions.len(), take.ghosts.len(), take.policies.len(), take.counts.len()];
        if sizes.into_iter().any(|len| len > PROPOSITIONS_PER_TAKE) {
            return Err(Refusal::Malformed(
                "the decision has too many propositions or policies to record; request fewer offers or slots"
                    .to_owned(),
            ));
        }
        if take.idempotency.is_some() != take.answer.is_some() {
            return Err(Refusal::Malformed(
                "an idempotency key and its stored response must be sent together; report this as a bug".to_owned(),
            ));
        }
        let id = ProfileId { tenant: take.tenant.clone(), customer: take.customer.clone() };
        let mut profile = self.open_active(&id)?;
        if let Some(key) = &take.idempotency
            && let Some(Keyed { decision, at, answer, .. }) = profile.answered(key)?
        {
            let took = Took { decision: *decision, at: *at, first_answer: Some(Arc::clone(answer)), codes: Vec::new() };
            self.store_profile(id, profile);
            return Ok(Outcome::Took(took));
        }

        let keyed = take.idempotency.zip(take.answer.as_ref()).map(|(key, answer)| Keyed {
            key: key.key,
            is_scoped: take.record.as_ref().is_some_and(|facts| facts.alias_hash.is_some()),
            body: key.body,
            until: key.until,
            decision: take.decision,
            at: self.now(),
            answer: Arc::clone(answer),
        });
        if keyed.as_ref().is_some_and(|keyed| !profile.has_room_for(keyed)) {
            return Err(Refusal::KeyTableFull);
        }
        let interactions = profile.interactions.get_or_insert_default();
        if interactions.offers.has_decision(take.decision) {
            return Err(Refusal::DecisionRepeated);
        }
        if let Some(superseded) = take.supersedes {
            self.release(&id, interactions, superseded, &[]);
        }
        // A stored profile has no spare capacity. Growing to the exact size saves a second copy when it is stored.
        interactions.reservations.reserve_exact(take.propositions.iter().map(|one| one.takes.len()).sum());
        let now = self.now();
        let propositions = take.propositions.iter().zip(1..take.propositions.len() as u16 + 1);
        interactions.offers.add_decision(propositions.map(|(taken, rank)| taken.fact(take, rank, now)), now);

        let missing = self.take_units(&id, &mut profile, take);
        if !missing.offers.is_empty() {
            return Err(Refusal::CapRefused { offers: missing.offers, caps: missing.caps });
        }
        let interactions = profile.interactions.get_or_insert_default();
        interactions.ghosts.retain(|(ghost, _)| !take.propositions.iter().any(|shown| shown.offer == ghost.offer));
        for ghost in &take.ghosts {
            if !interactions.has_ghost(ghost.offer) {
                interactions.ghosts.push((*ghost, self.now()));
            }
        }
        if let Some(keyed) = keyed {
            interactions.keyed.push(keyed);
        }
        self.enroll(&id, &mut profile, take);
        let is_proposed = |code: &&PersonalCode| take.propositions.iter().any(|shown| shown.offer == code.offer);
        let codes = profile.codes().iter().filter(is_proposed).copied().collect();
        self.store_profile(id, profile);
        Ok(Outcome::Took(Took { decision: take.decision, at: self.now(), first_answer: None, codes }))
    }

    /// Enrolls the customer in the decision's experiments. If the decision may not count, only the arms are recorded.
    fn enroll(&mut self, id: &ProfileId, profile: &mut Profile, take: &Take) {
        let now = self.now();
        let counts = !take.enrollments.is_empty() && self.may_count(id, take.provenance, Day::of(now));
        for enrollment in &take.enrollments {
            if counts {
                let experiments = &mut profile.interactions.get_or_insert_default().experiments;
                let joined = experiments.enroll(enrollment, take.provenance.source(), now);
                self.tally(&take.tenant, joined.into_iter().map(TallyUpdate::Contribution));
            } else {
                profile.note_arm(enrollment.experiment, &id.customer, now);
            }
        }

        if let Some(currency) = take.record.as_ref().and_then(|record| record.currency) {
            profile.interactions.get_or_insert_default().experiments.note_currency(currency);
        }
    }

    fn take_units(&mut self, id: &ProfileId, profile: &mut Profile, take: &Take) -> Missing {
        let mut missing = Missing::default();
        let now = self.now();
        // For each proposition: the units that the decision uses, and those that its implied impression uses.
        let mut charges: SmallVec<[Charge; 2], 4> = take.propositions.iter().map(|_| Default::default()).collect();
        put_on_page(profile, take, now, &mut missing);
        for rank in past_policies(profile, take, now) {
            if let Some(proposition) = take.propositions.get(usize::from(rank).wrapping_sub(1)) {
                missing.note(proposition.offer, None);
            }
        }
        for (index, proposition) in take.propositions.iter().enumerate() {
            let rank = u16::try_from(index + 1).expect("PROPOSITIONS_PER_TAKE fits 16 bits");
            let policies = || take.policies.iter().filter(move |policy| policy.rank == rank);
            for unit in &proposition.takes {
                if !self.take_unit(profile, take, rank, proposition, unit) {
                    missing.note(proposition.offer, Some(unit.cap));
                } else if proposition.uses_at_once(unit) {
                    charges[index][usize::from(unit.count_on == CountEvent::Impression)].add(unit.account);
                }
                if let (TakeAccount::Global { account, .. }, true) = (unit.account, proposition.evidence)
                    && let Some(held) = self.account(account).filter(|held| held.span().contains(now))
                {
                    held.note_score(proposition.score);
                }
            }
            self.take_mandatory(profile, take, proposition, &mut missing);
            if proposition.implied_impression {
                self.show(id, profile, take, rank, proposition);
            } else {
                let interactions = profile.interactions.get_or_insert_default();
                for policy in policies() {
                    let room = interactions.can_hold_for_policy();
                    let hold = interactions
                        .policy_holds
                        .iter_mut()
                        .find(|hold| (hold.decision, hold.rank, hold.counted) == (take.decision, rank, policy.counted));
                    match hold {
                        Some(hold) => hold.expires_at = hold.expires_at.max(policy.expires_at),
                        None if room => interactions.policy_holds.push(PolicyHold {
                            decision: take.decision,
                            rank,
                            counted: policy.counted,
                            expires_at: policy.expires_at,
                            is_suspended: false,
                        }),
                        None => missing.note(proposition.offer, None),
                    }
                }
            }
        }
        for (rank, unit) in &take.counts {
            let is_used = self.use_unit(profile, unit);
            let is_counted = is_used || self.count_past_limit(profile, unit);
            let Some(charges) = charges.get_mut(usize::from(*rank).wrapping_sub(1)) else { continue };
            let charge = &mut charges[usize::from(unit.count_on == CountEvent::Impression)];
            charge.is_over_cap |= !is_used;
            if is_counted {
                charge.add(unit.account);
            }
        }
        self.log_take(id, take, &charges);
        missing
    }

    /// Logs a decision, and each impression that it implies.
    fn log_take(&mut self, id: &ProfileId, take: &Take, charges: &[[Charge; 2]]) {
        let (Some(facts), day) = (&take.record, self.day) else { return };
        let decision = Box::new(LoggedDecision {
            id: take.decision,
            propositions: take.propositions.iter().map(TakenProposition::logged).collect(),
            ghosts: take.ghosts.clone(),
            feature_bins: take.feature_bins.clone(),
            facts: facts.clone(),
        });
        let spend =
            (1..).zip(charges).map(|(rank, [own, _])| (rank, own.spend)).filter(|(_, spend)| spend.0 != 0).collect();
        self.log(id, RecordBody::Decision { day, source: self.trust, decision, spend });
        for ((taken, [_, charge]), rank) in take.propositions.iter().zip(charges).zip(1..) {
            if taken.implied_impression {
                let shown = LoggedOutcome::new(
                    self.origin(),
                    OutcomeKind::Reported(IMPRESSION),
                    taken.dimensions(),
                    Some((take.decision, rank)),
                );
                self.log(id, RecordBody::Outcome(Box::new(charge.on(LoggedOutcome { is_implied: true, ..shown }))));
            }
        }
    }

    /// Reserves one cap unit for a proposition, or uses it at once. Returns false if the unit cannot be taken.
    fn take_unit(
        &mut self,
        profile: &mut Profile,
        take: &Take,
        rank: u16,
        proposition: &TakenProposition,
        unit: &CapTake,
    ) -> bool {
        let CapTake { cap, account, count_on, expires_at } = *unit;
        let TakenProposition { offer, placement, .. } = *proposition;
        match account {
            TakeAccount::Global { account, .. } if count_on == CountEvent::Decision && self.is_numbered(account) => {
                self.give_code(profile, offer, account)
            }
            TakeAccount::Global { .. } | TakeAccount::Profile { .. } if proposition.uses_at_once(unit) => {
                self.use_unit(profile, unit)
            }
            TakeAccount::Global { .. } | TakeAccount::Profile { .. } => {
                let decision = take.decision;
                self.reserve_unit(
                    profile,
                    Reservation { decision, rank, cap, offer, placement, account, count_on, expires_at },
                )
            }
        }
    }

    /// Reserves a unit. Returns false if the cap has none left, or if the profile has no room for the reservation.
    pub(super) fn reserve_unit(&mut self, profile: &mut Profile, unit: Reservation) -> bool {
        let now = self.now();
        if profile.interactions.as_ref().is_some_and(|interactions| !interactions.can_hold()) {
            return false;
        }
        let can = match unit.account {
            TakeAccount::Profile { limit, window } => profile.has_unit(unit.cap, limit, window, now),
            TakeAccount::Global { account, amount } => {
                self.account(account).is_some_and(|held| held.reserve(amount, now))
            }
        };
        if can {
            profile.interactions.get_or_insert_default().reservations.insert(unit);
        }
        can
    }

    /// Uses a unit without a reservation. Returns false if the cap has none left.
    pub(crate) fn use_unit(&mut self, profile: &mut Profile, unit: &CapTake) -> bool {
        let now = self.now();
        match unit.account {
            TakeAccount::Profile { limit, window } => {
                let can = profile.has_unit(unit.cap, limit, window, now);
                if can {
                    profile.interactions.get_or_insert_default().count_use(unit.cap, window, now);
                }
                can
            }
            TakeAccount::Global { account, amount } => {
                self.account(account).is_some_and(|held| held.spend(amount, now))
            }
        }
    }

    /// Counts an event for which its cap has no unit left. Returns false for a strict global cap, or a full profile.
    pub(super) fn count_past_limit(&mut self, profile: &mut Profile, unit: &CapTake) -> bool {
        let now = self.now();
        match unit.account {
            TakeAccount::Profile { window, .. } => {
                let account = TakeAccount::Profile { limit: u64::MAX, window };
                self.use_unit(profile, &CapTake { account, ..*unit })
            }
            TakeAccount::Global { account, amount } => {
                self.account(account).is_some_and(|held| held.overspend(amount, now))
            }
        }
    }

    fn take_mandatory(
        &self,
        profile: &mut Profile,
        take: &Take,
        proposition: &TakenProposition,
        missing: &mut Missing,
    ) {
        let Some((day, limit)) = take.mandatory.filter(|_| proposition.mandatory) else { return };
        let today = &mut profile.interactions.get_or_insert_default().mandatory;
        if today.as_ref().is_none_or(|(known, _)| known.until <= day.from) {
            *today = Some((day, Vec::new()));
        }
        let Some((_, offers)) = today else { return };
        if offers.contains(&proposition.offer) {
            return;
        }
        if offers.len() as u64 >= u64::from(limit.min(MANDATORY_PER_PROFILE)) {
            missing.note(proposition.offer, None);
        } else {
            offers.push(proposition.offer);
        }
    }

    /// Records the implied impression of a proposition, on a channel where a decision counts as shown.
    fn show(&mut self, id: &ProfileId, profile: &mut Profile, take: &Take, rank: u16, shown: &TakenProposition) {
        let exposure = shown.dimensions().at(self.now());
        profile.expose(exposure);
        profile.update_metrics(&take.metrics, Trigger::Impression(rank), self.now());

        // The proposition is newer than all outcomes, so its impression changes no other link.
        let proposition = (take.decision, rank);
        let mut impression = OutcomeFact::new(exposure, IMPRESSION, Some(proposition), take.answerable_until);
        impression.awaits_value = true;
        let facts = &mut profile.interactions.get_or_insert_default().offers;
        facts.add_outcome(impression);

        let offer = shown.offer;
        let day = Day::of(self.now());
        if shown.evidence && self.may_count(id, take.provenance, day) && facts.has_no_evidence(offer, day) {
            facts.note_evidence(offer, proposition, Evidence::Impression);
            let category = shown.category;
            let feature_bins = take.feature_bins.clone();
            let source = take.provenance.source();
            let seen = Observation { offer, category, feature_bins, source, day, shown: true, positive: false };
            self.tally(&id.tenant, [TallyUpdate::Observation(seen)]);
        }
    }
}
