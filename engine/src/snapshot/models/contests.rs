//! The sides of `champion_challenger` models that an enrollment records (docs/adr/0053).

use super::{Model, ModelKind};
use crate::keys::{CustomerId, ModelKey, TenantId};
use crate::primitives::challenge::is_challenged;
use crate::profile::tallies::experiments::Participation;
use crate::profile::tallies::phases::{Contest, Phase, Side};
use crate::snapshot::flows::{BranchTarget, Flow, Fork, Plan};
use crate::snapshot::shared::Shared;

impl Shared {
    /// Assigns a customer to the champion or challenger of each active `champion_challenger` model that `flow` uses.
    /// An `enrolled` customer is reassigned only where the challenger's share changed. O(models) without such a model.
    pub(crate) fn sides<'a>(
        &self,
        flow: Option<&Flow>,
        tenant: &TenantId,
        bucketing_id: impl Fn() -> &'a CustomerId,
        enrolled: impl Fn() -> Option<&'a Participation>,
    ) -> Vec<Side> {
        let mut sides = Vec::new();
        for model in &self.models {
            let Model { active: true, kind: ModelKind::Versus { champion, challenger, percent }, .. } = *model else {
                continue;
            };

            let champion = self.models[champion].key;
            let challenger = self.models[challenger].key;
            let contest = Contest { model: model.key, champion, challenger };
            let phase = Phase::of(percent);

            let is_needed = match enrolled() {
                Some(part) => part.side(contest).is_some_and(|side| side.phase != phase),
                None => flow.is_some_and(|flow| self.scores_by(flow, model.key)),
            };
            if is_needed {
                let challenged = is_challenged(tenant, &model.name, bucketing_id(), percent);
                sides.push(Side { contest, phase, challenged, moved: false });
            }
        }
        sides
    }

    /// Returns true if `flow` names `model` for any channel, offer or branch.
    fn scores_by(&self, flow: &Flow, model: ModelKey) -> bool {
        let plans = [&flow.plan].into_iter().chain(flow.channel_plans.values());
        let plans = plans.map(|number| &self.parts.plans.values()[*number]);
        plans.flat_map(Plan::models).any(|named| named == model)
            || flow.fork.iter().any(|fork| self.branch_scores_by(fork, model))
    }

    fn branch_scores_by(&self, fork: &Fork, model: ModelKey) -> bool {
        fork.targets.iter().any(|target| match target {
            BranchTarget::Fork(next) => self.branch_scores_by(next, model),
            BranchTarget::Way(flow) => self.scores_by(flow, model),
        })
    }
}
