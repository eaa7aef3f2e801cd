//! Retries: a retry repeats the first answer, without the offers that may no longer be shown (docs/adr/0042).

use crate::decide::candidates::{Show, SlotContext};
use crate::decide::context::{DecisionContext, Scratch};
use crate::decide::filling::mandatory;
use crate::decide::pools::Pools;
use crate::decide::situation::Situation;
use crate::decide::slots::{self, OpenSlot};
use crate::decide::suppress::has_code;
use crate::decide::{contact, explain, qualify, suppress};
use crate::expr::Spender;
use crate::keys::{CapKey, CreativeKey};
use crate::model::offer::CapScope;
use crate::profile::command::decision::{Proposition, PropositionKind, RemovalReason};
use crate::profile::command::{DecisionId, FirstAnswer};
use crate::profile::ledger::offer_facts::OutcomeFact;
use crate::profile::state::Profile;
use crate::profile::state::view::{EscrowView, Free, Subject};
use crate::snapshot::Binding;
use crate::time::Timestamp;

/// An escrow with unlimited units, for retries: the first call has already taken the units that the answer needs.
pub(crate) struct PrepaidEscrow;

impl EscrowView for PrepaidEscrow {
    fn free(&self, cap: CapKey, _: Timestamp) -> Option<Free> {
        Some(Free::unlimited(cap))
    }
}

impl Situation<'_> {
    /// Returns the rank (from 1) and removal reason of each proposition in `first` that may no longer be shown.
    /// `first` is the answer of decision `id`, made at `decided_at`. O(profile + one qualification).
    ///
    /// # Errors
    /// Fails if the work budget is exceeded. The error names the top spender.
    pub fn withdrawn(
        &self,
        (id, decided_at): (DecisionId, Timestamp),
        first: &FirstAnswer,
        binding: &mut Binding,
        scratch: &mut Scratch,
    ) -> Result<Vec<(u16, RemovalReason)>, Spender> {
        let propositions = &first.decision.propositions;
        let mut reasons: Vec<Option<RemovalReason>> = self.examine(binding, scratch.steps, |ctx, _, _| {
            propositions
                .iter()
                .zip(1..)
                .map(|(proposition, rank)| {
                    lost_code(ctx, proposition).or_else(|| lost_unit(ctx, proposition, (id, rank)))
                })
                .collect()
        });

        let profile = self.subject.profile.map(|profile| self.before(profile, first, (id, decided_at)));
        let mut request = self.request.clone();
        request.exclude_creatives = self.other_creatives(propositions);
        // The first call has counted its units against the caller's share.
        request.spared_caps.clear();

        let subject = Subject { profile: profile.as_ref(), ..self.subject };
        Situation { subject, request: &request, escrow: &PrepaidEscrow, ..*self }.examine(
            binding,
            scratch.steps,
            |ctx, mut evaluation, binding| {
                qualify::qualify(ctx, &mut evaluation, scratch);
                contact::evaluate_policies(ctx, &mut evaluation, 0, scratch);
                let is_active = evaluation.flow.active && slots::choose_flow(ctx.shared, ctx.request).is_some();
                let lanes = slots::open(ctx, evaluation.flow, is_active);
                let pools = Pools::new(ctx, &evaluation, lanes.len(), binding, scratch);

                for (proposition, reason) in propositions.iter().zip(&mut reasons) {
                    let lane = lanes.iter().find(|lane| lane.number == proposition.slot && lane.active);
                    let slot = lane.map(|lane| SlotContext::new(ctx, &evaluation, lane.slot_scope, lane.candidate_set));
                    *reason = slot
                        .map_or(Some(RemovalReason::Status), |here| objection(&here, &pools.available, proposition))
                        .or(*reason);
                }
                couple(&lanes, propositions, &mut reasons);

                pools.recycle(scratch);
                let over_budget = evaluation.over_budget();
                evaluation.recycle(scratch);
                over_budget.map_or(Ok(()), Err)
            },
        )?;

        Ok((1..).zip(reasons).filter_map(|(rank, reason)| Some((rank, reason?))).collect())
    }

    /// Copies the profile without the first answer's propositions, impressions and policy holds, and without any cap counters.
    fn before(&self, profile: &Profile, first: &FirstAnswer, (id, decided_at): (DecisionId, Timestamp)) -> Profile {
        let mut before = profile.clone();
        let interactions = before.interactions.get_or_insert_default();

        let is_own = |outcome: &&OutcomeFact| outcome.proposition().is_some_and(|(decision, _)| decision == id);
        for shown in interactions.offers.outcomes().iter().filter(is_own).filter(|outcome| outcome.shows_offer()) {
            let offer = shown.shown.offer;
            let own = before.exposures.since(decided_at).find(|seen| seen.offer == offer);
            if let Some(own) = own {
                before.exposures.remove(own.at(), |seen| *seen == own);
            }
        }

        (interactions.cap_uses, interactions.reservations) = Default::default();
        interactions.offers.remove_propositions(id);
        interactions.policy_holds.retain(|hold| hold.decision != id);
        interactions.metrics.rewind(&self.snapshot.shared.impression_metrics, &first.metrics);
        before
    }

    /// Returns the proposed offers' other creatives. A retry must not substitute them for the original ones.
    fn other_creatives(&self, propositions: &[Proposition]) -> Vec<CreativeKey> {
        let with_content = propositions.iter().filter(|proposition| proposition.creative != CreativeKey::NONE);
        let contents = with_content.flat_map(|proposition| {
            let place = self.snapshot.place(proposition.offer);
            let all = place.map_or(&[][..], |place| self.snapshot.parts[place.part].block.contents.of(place.position));
            all.iter().filter(|content| content.channel == proposition.channel)
        });
        contents
            .map(|content| content.key)
            .filter(|key| propositions.iter().all(|proposition| proposition.creative != *key))
            .collect()
    }
}

/// Returns the pool's cap as the removal reason if the proposition needs a personal code, and the customer's is revoked.
fn lost_code(ctx: &DecisionContext<'_>, proposition: &Proposition) -> Option<RemovalReason> {
    let mut caps = ctx.snapshot.caps(proposition.offer).iter();
    caps.find(|cap| cap.gives_codes && !has_code(ctx, cap)).map(|cap| RemovalReason::GlobalCap(cap.cap))
}

/// Returns a cap as the removal reason if the proposition's reservation ended before the offer was shown.
fn lost_unit(ctx: &DecisionContext<'_>, proposition: &Proposition, which: (DecisionId, u16)) -> Option<RemovalReason> {
    let interactions = ctx.profile?.interactions.as_ref()?;
    if interactions.offers.outcomes().iter().any(|outcome| outcome.proposition() == Some(which)) {
        return None;
    }
    let expired = interactions
        .reservations
        .iter()
        .filter(|held| (held.decision, held.rank) == which && held.expires_at <= ctx.at.now);
    let lost: Vec<CapKey> = interactions.lapsed_caps(which).chain(expired.map(|held| held.cap)).collect();
    ctx.snapshot.caps(proposition.offer).iter().find(|cap| lost.contains(&cap.cap)).map(|cap| match cap.scope {
        CapScope::Profile => RemovalReason::ProfileCap(cap.cap),
        CapScope::Global => RemovalReason::GlobalCap(cap.cap),
    })
}

/// Returns the reason why a proposition may no longer be shown in its slot, or `None` if it may.
fn objection(slot: &SlotContext<'_, '_>, available: &[u64], proposition: &Proposition) -> Option<RemovalReason> {
    let ctx = slot.ctx;
    let Some(offer_index) = ctx.snapshot.offer_index(proposition.offer) else { return Some(RemovalReason::Status) };
    let (part, position) = ctx.locate(offer_index);

    let (reason, show) = match proposition.kind {
        PropositionKind::Fallback if !part.live.has(position) => return Some(RemovalReason::Status),
        PropositionKind::Fallback if part.excluded.has(position) => return Some(RemovalReason::EmergencyExcluded),
        PropositionKind::Fallback => (
            suppress::is_opted_out(ctx, offer_index, slot.slot_scope).then_some(RemovalReason::OptOut),
            slot.show_fallback(offer_index),
        ),
        PropositionKind::Mandatory if mandatory::now_mandatory(ctx).contains(&offer_index) => {
            (mandatory::admit(slot, available, offer_index, &[]).err(), slot.show_by(offer_index, false))
        }
        PropositionKind::Mandatory | PropositionKind::Regular => {
            // `ZeroFactor` is what is left when no stage objects.
            let reason = Some(explain::reason(slot, available, offer_index))
                .filter(|reason| *reason != RemovalReason::ZeroFactor);
            (reason, slot.show(offer_index))
        }
    };

    let has_content = proposition.creative == CreativeKey::NONE
        || matches!(show, Show::Creative(content) if content.key == proposition.creative);
    match reason {
        None | Some(RemovalReason::Excluded) if !has_content => Some(RemovalReason::Creative),
        reason => reason,
    }
}

/// Withdraws all propositions on an atomic channel if one of its slots has lost all of its propositions.
fn couple(lanes: &[OpenSlot], propositions: &[Proposition], reasons: &mut [Option<RemovalReason>]) {
    for lane in lanes.iter().filter(|lane| lane.atomic) {
        let mut its =
            propositions.iter().zip(&*reasons).filter(|(proposition, _)| proposition.slot == lane.number).peekable();
        if its.peek().is_some() && its.all(|(_, reason)| reason.is_some()) {
            let siblings = propositions
                .iter()
                .zip(&mut *reasons)
                .filter(|(proposition, _)| proposition.channel == lane.slot_scope.channel);
            siblings.for_each(|(_, reason)| _ = reason.get_or_insert(RemovalReason::Coupled));
        }
    }
}
