//! The answer to a decision whose idempotency key was answered before.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use proffer_engine::decide::Situation;
use proffer_engine::decide::decision::{Decision, EmptyReason, RemovalReason};
use proffer_engine::decide::view::Instant;
use proffer_engine::profile::cells::{Look, ProfileId};
use proffer_engine::profile::command::{DecisionId, FirstAnswer};
use proffer_engine::profile::keyed::Keyed;
use proffer_engine::time::Timestamp;

use crate::calls::{CallKey, Decided, Degraded};
use crate::error::Error;
use crate::metrics::Times;
use crate::shard::ask::DecideAsk;
use crate::shard::deciding::{expiries, seed_of};
use crate::shard::leader::ShardLeader;
use crate::shard::trial::Raw;
use crate::view::TenantView;

impl ShardLeader {
    /// The answer to a call whose key was answered before; `None`: it was not.
    pub(super) fn repeat(
        &mut self,
        key: CallKey,
        ask: &DecideAsk,
        id: &ProfileId,
        view: &Arc<TenantView>,
        now: Timestamp,
    ) -> Option<Result<Box<Raw>, Error>> {
        let look = self.pending.view(&self.state);
        let known = |keyed: &&Keyed| keyed.key == key.key && now < keyed.until;
        let found = look.profile(id)?.dealings.as_ref()?.keyed.iter().find(known)?;
        let Keyed { body, decision, at, answer, .. } = found.clone();
        Some(if body == key.body {
            self.replay(ask, view, (decision, at), &answer, seed_of(id, key))
        } else {
            Err(Error::KeyReused)
        })
    }

    /// Repeats `first`, less what may not be shown now. All propositions keep their ranks, because outcomes name them.
    pub(super) fn replay(
        &mut self,
        ask: &DecideAsk,
        view: &Arc<TenantView>,
        (id, at): (DecisionId, Timestamp),
        first: &FirstAnswer,
        seed: u64,
    ) -> Result<Box<Raw>, Error> {
        let now = self.now();
        let (binding, scratch, frame) = self.frames.workbench(view, now);
        let look = self.pending.view(&self.state);
        let mut request = ask.request.clone();
        let subject = look.subject(&ProfileId { tenant: request.tenant.clone(), customer: request.customer.clone() });
        if let Some((profile, page)) = subject.profile.zip(ask.call.page) {
            request.exclude_offers.extend(profile.offers_beside(id, page));
        }
        let situation = Situation {
            snapshot: &view.snapshot,
            subject,
            escrow: &look.escrow(view.number),
            learned: &self.around.learning.of(&view.tenant),
            request: &request,
            at: &Instant { now, frame },
        };
        let Ok(withdrawn) = catch_unwind(AssertUnwindSafe(|| situation.withdrawn((id, at), first, binding, scratch)))
        else {
            self.panicked("checking a retry");
            return Err(Error::Poisonous);
        };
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
        Ok(Box::new(Raw { decided, inputs: None, request: None, took: Times::default() }))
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
