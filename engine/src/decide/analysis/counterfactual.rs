//! Decides a traced request again under a candidate policy, for off-policy evaluation (docs/adr/0067).

use crate::decide::context::Scratch;
use crate::decide::request::Request;
use crate::decide::trace::Trace;
use crate::keys::{FlowKey, ModelKey, OfferKey};
use crate::primitives::stable_hash::mix;
use crate::profile::command::decision::{Decision, PropositionKind};
use crate::snapshot::Snapshot;

/// The offer whose chance a decision is to work out.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Question {
    /// The slot of the offer; `None` in a request without slots.
    pub(crate) slot: Option<u16>,
    pub(crate) offer: OfferKey,
    pub(crate) reward_model: Option<ModelKey>,
}

/// The choice of a candidate policy in the slot where a traced decision made its first ranked pick.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Counterfactual {
    /// The chance that the candidate ranks the traced offer first. Where that has no closed form, it is 1 or 0 by an
    /// independent draw, which has the same mean.
    pub chance: f64,
    /// The reward model's values of the traced offer, and of the candidate's own pick. A value is 0 if there is no
    /// reward model, or if it cannot score.
    pub predicted: [f64; 2],
}

impl Trace {
    /// Decides the traced request under `snapshot`, by `flow` if it is given. Offers that were created later
    /// do not compete. The second result is `None` if the traced decision or the candidate ranks no offer in that slot.
    pub fn counterfactual(
        &self,
        snapshot: &Snapshot,
        flow: Option<FlowKey>,
        reward_model: Option<ModelKey>,
        scratch: &mut Scratch,
    ) -> (Decision, Option<Counterfactual>) {
        let recorded = &self.recorded;
        let first = recorded.decision.propositions.iter().find(|one| one.kind == PropositionKind::Regular);
        let mut request = Request { flow: flow.or(recorded.request.flow), ..recorded.request.clone() };
        let offers = snapshot.parts.iter().flat_map(|part| part.block.offers.iter());
        request.exclude_offers.extend(offers.filter(|offer| offer.created_at > recorded.now).map(|offer| offer.key));

        scratch.notes_selections = true;
        scratch.question = first.map(|first| Question { slot: first.slot, offer: first.offer, reward_model });
        // With the traced seed, the candidate would explore exactly when the traced decision did.
        let decision = self.decide_with(snapshot, &request, mix(recorded.seed), scratch);
        (decision, scratch.counterfactual.take())
    }
}
