//! Decides a traced request again under a candidate policy, for off-policy evaluation (docs/adr/0067).

pub use crate::decide::context::Counterfactual;
use crate::decide::context::{Question, Scratch};
use crate::decide::request::Request;
use crate::decide::trace::Trace;
use crate::keys::{FlowKey, ModelKey};
use crate::primitives::stable_hash::mix;
use crate::profile::command::decision::{Decision, PropositionKind};
use crate::snapshot::Snapshot;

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
