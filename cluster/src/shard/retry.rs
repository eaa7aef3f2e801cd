//! Idempotency keys, and the answer to a decision whose key was answered before.

use std::sync::Arc;

use proffer_engine::decide::Situation;
use proffer_engine::profile::command::decision::{Decision, EmptyReason, RemovalReason};
use proffer_engine::profile::command::{Idempotency, Leader};
use proffer_engine::profile::slots::Share;
use proffer_engine::profile::state::keyed::Keyed;
use proffer_engine::profile::store::access::{ProfileId, StateReader};
use proffer_engine::time::Timestamp;
use xxhash_rust::xxh3::xxh3_64;

use crate::inbox::dry_run::Draft;
use crate::requests::{Call, CallKey, Decided, Degraded};
use crate::shard::plan::{Params, Planner, expiries};
use crate::types::error::Error;
use crate::types::fault_injection::{InjectedFault, is};
use crate::types::metrics::Times;

/// Returns the stored form of an idempotency key: the key itself, unless a test has injected a fault.
pub(super) fn stored_key(key: CallKey, leader: Leader, share: &Share) -> CallKey {
    if is(InjectedFault::KeysForgottenOnFailover) {
        CallKey { key: key.key & !0xFFFF | u128::from(leader.term), ..key }
    } else if is(InjectedFault::KeysLostInHandover) {
        CallKey { key: key.key & !0xFFFF | u128::from(share.epoch), ..key }
    } else {
        key
    }
}

pub(super) fn idempotency(key: CallKey, until: Timestamp) -> Idempotency {
    Idempotency { key: key.key, body: key.body, until }
}

/// Returns the random seed of an idempotent call: XXH3-64 of `tenant NUL customer NUL key`. Retries get the same seed.
pub(super) fn seed_of(id: &ProfileId, key: CallKey) -> u64 {
    let tenant = id.tenant.0.as_bytes();
    let customer = id.customer.0.as_bytes();
    xxh3_64(&[tenant, &[0], customer, &[0], &key.key.to_le_bytes()].concat())
}

/// Returns the stored earlier call with the same idempotency key, unless it has expired.
pub(super) fn first_call(reader: &impl StateReader, id: &ProfileId, call: &Call, now: Timestamp) -> Option<Keyed> {
    let key = call.idempotency?.key;
    reader.profile(id)?.interactions.as_ref()?.keyed.iter().find(|keyed| keyed.key == key && now < keyed.until).cloned()
}

impl Planner<'_> {
    /// Returns the stored answer for the call's idempotency key; `None` if the key is new.
    pub(super) fn repeat(&mut self) -> Option<Result<Box<Draft>, Error>> {
        let Params { id, call, at, .. } = self.params;
        let first = first_call(&self.overlay.view(self.state), id, call, at.now)?;
        Some(if first.body == call.idempotency?.body { self.replay(first) } else { Err(Error::KeyReused) })
    }

    /// Repeats the first answer without the offers that may no longer be shown. Propositions keep their ranks, because
    /// outcomes refer to them.
    fn replay(&mut self, Keyed { decision: id, at, answer: first, .. }: Keyed) -> Result<Box<Draft>, Error> {
        let Planner { request, params, view, .. } = *self;
        let reader = self.overlay.view(self.state);
        let mut request = request.clone();
        let loaded = reader.load(&params.id);
        let subject = loaded.subject();
        if let Some((profile, page)) = subject.profile.zip(params.call.page) {
            request.exclude_offers.extend(profile.offers_beside(id, page));
        }

        let situation = Situation {
            snapshot: &view.snapshot,
            subject,
            escrow: &reader.escrow(view.number),
            learned: &params.learned,
            request: &request,
            at: &params.at,
        };
        let withdrawn = situation
            .withdrawn((id, at), &first, self.binding, self.scratch)
            .map_err(|spender| view.over_budget(spender))?;

        let mut decision = first.decision.clone();
        recount(&mut decision, &withdrawn);
        let decided = Decided {
            expires: expiries(view, &decision),
            duplicate: true,
            excluded: withdrawn.into_iter().collect(),
            degraded: first.contended.then_some(Degraded::Contention),
            ..Decided::new(decision, id, at, params.seed, Arc::clone(view))
        };

        Ok(Box::new(Draft {
            decided,
            inputs: None,
            trace: None,
            took: Times::default(),
            earned: None,
            absent_features: Vec::new(),
        }))
    }
}

/// Subtracts withdrawn propositions from their slots' counts, and marks the slots that become empty.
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
