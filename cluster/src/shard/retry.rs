//! The answer to a decision whose idempotency key was answered before.

use std::collections::BTreeMap;
use std::sync::Arc;

use proffer_engine::decide::Situation;
use proffer_engine::profile::access::{ProfileId, StateReader};
use proffer_engine::profile::decision::{Decision, EmptyReason, RemovalReason};
use proffer_engine::profile::keyed::Keyed;
use proffer_engine::time::Timestamp;

use crate::inbox::dry_run::Draft;
use crate::requests::{Call, Decided, Degraded};
use crate::shard::deciding::expiries;
use crate::shard::plan::Planner;
use crate::types::error::Error;
use crate::types::metrics::Times;

/// Returns the earlier call with the same key.
pub(super) fn first_call(look: &impl StateReader, id: &ProfileId, call: &Call, now: Timestamp) -> Option<Keyed> {
    let key = call.idempotency?.key;
    look.profile(id)?.interactions.as_ref()?.keyed.iter().find(|keyed| keyed.key == key && now < keyed.until).cloned()
}

impl Planner<'_> {
    /// The answer to a call whose key was answered before; `None`: it was not.
    pub(super) fn repeat(&mut self) -> Option<Result<Box<Draft>, Error>> {
        let first = first_call(&self.overlay.view(self.state), self.id, &self.incoming.call, self.at.now)?;
        Some(if first.body == self.incoming.call.idempotency?.body {
            self.replay(first)
        } else {
            Err(Error::KeyReused)
        })
    }

    /// Repeats the first answer, less what may not be shown now. All propositions keep their ranks, because outcomes name them.
    fn replay(&mut self, Keyed { decision: id, at, answer: first, .. }: Keyed) -> Result<Box<Draft>, Error> {
        let Planner { incoming, view, seed, .. } = *self;
        let look = self.overlay.view(self.state);
        let (mut request, subject) = (incoming.request.clone(), look.subject(self.id));
        if let Some((profile, page)) = subject.profile.zip(incoming.call.page) {
            request.exclude_offers.extend(profile.offers_beside(id, page));
        }
        let situation = Situation {
            snapshot: &view.snapshot,
            subject,
            escrow: &look.escrow(view.number),
            learned: &self.learned,
            request: &request,
            at: &self.at,
        };
        let withdrawn = situation
            .withdrawn((id, at), &first, self.binding, self.scratch)
            .map_err(|spender| view.over_budget(spender))?;
        let mut decision = first.decision.clone();
        recount(&mut decision, &withdrawn);
        let decided = Decided {
            expires: expiries(view, &decision),
            decision,
            id,
            at,
            seed,
            duplicate: true,
            excluded: withdrawn.into_iter().collect(),
            comparisons: BTreeMap::new(),
            degraded: first.contended.then_some(Degraded::Contention),
            view: Arc::clone(view),
            trace: None,
        };
        Ok(Box::new(Draft { decided, inputs: None, request: None, took: Times::default() }))
    }
}

/// Takes withdrawn propositions out of the counts of their slots.
fn recount(decision: &mut Decision, withdrawn: &[(u16, RemovalReason)]) {
    if decision.slots.is_empty() && withdrawn.len() == decision.propositions.len() {
        decision.empty.get_or_insert(EmptyReason::NoCandidate);
    }
    for (rank, reason) in withdrawn {
        let slot = decision.propositions[usize::from(*rank) - 1].slot;
        let Some(slot) = slot.and_then(|slot| decision.slots.get_mut(usize::from(slot))) else { continue };
        slot.count = slot.count.saturating_sub(1);
        if slot.count == 0 {
            let empty = match (reason, slot.fallback) {
                (RemovalReason::Coupled, _) => EmptyReason::Coupling,
                (_, true) => EmptyReason::FallbackUnavailable,
                (_, false) => EmptyReason::NoCandidate,
            };
            (slot.fallback, slot.empty) = (false, Some(empty));
        }
    }
}
