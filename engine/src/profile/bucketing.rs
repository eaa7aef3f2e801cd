//! Bucketing ids: a visitor who signs in keeps the arms and variants that were drawn for the visitor's id.

use bincode::{Decode, Encode};

use crate::keys::CustomerId;
use crate::profile::experiments::ExperimentId;
use crate::profile::state::{Exposure, Profile};
use crate::time::Timestamp;

/// An earlier id of the customer, which draws use in place of the present one.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct BucketingId {
    /// The experiment that it holds for. `None`: creatives and challengers.
    pub experiment: Option<ExperimentId>,
    /// The id.
    pub id: CustomerId,
}

impl Profile {
    /// Returns the earlier id that creatives and challengers are drawn by, if a merge brought one.
    pub fn bucketing_id(&self) -> Option<&CustomerId> {
        self.find_bucketing_id(None)
    }

    /// Returns the earlier id that the arm of `experiment` is drawn by, if a merge brought one.
    pub fn bucketing_id_in(&self, experiment: ExperimentId) -> Option<&CustomerId> {
        self.find_bucketing_id(Some(experiment))
    }

    fn find_bucketing_id(&self, experiment: Option<ExperimentId>) -> Option<&CustomerId> {
        self.interactions
            .as_ref()?
            .bucketing_ids
            .iter()
            .find(|known| known.experiment == experiment)
            .map(|known| &known.id)
    }

    /// Takes over the id of `other`, which is called `id`, wherever that was assigned first. Call it before the two are combined.
    pub(crate) fn inherit_buckets(&mut self, other: &Profile, id: &CustomerId) {
        let parts = other.experiments().into_iter().flat_map(|experiments| experiments.participations());
        for experiment in parts.map(|part| Some(part.experiment)).chain([None]) {
            if other.assigned_at(experiment) < self.assigned_at(experiment) {
                let ids = &mut self.interactions.get_or_insert_default().bucketing_ids;
                ids.retain(|known| known.experiment != experiment);
                ids.push(BucketingId { experiment, id: other.find_bucketing_id(experiment).unwrap_or(id).clone() });
            }
        }
    }

    /// Forgets the ids of assignments that are forgotten.
    pub(crate) fn prune_buckets(&mut self) {
        let Some(interactions) =
            self.interactions.as_mut().filter(|interactions| !interactions.bucketing_ids.is_empty())
        else {
            return;
        };
        let mut ids = std::mem::take(&mut interactions.bucketing_ids);
        ids.retain(|known| self.assigned_at(known.experiment) < Timestamp::FOREVER);
        self.interactions.get_or_insert_default().bucketing_ids = ids;
    }

    /// Returns the first enrolment in an experiment, or without one the first known proposition. `FOREVER` if there was none.
    fn assigned_at(&self, experiment: Option<ExperimentId>) -> Timestamp {
        let parts = self.experiments().into_iter().flat_map(|experiments| experiments.participations());
        let windows =
            parts.filter(|part| experiment.is_none_or(|id| id == part.experiment)).flat_map(|part| &part.windows);
        let decided =
            self.interactions.as_ref().and_then(|interactions| interactions.decisions.first()).map(|record| record.at);
        let proposed =
            decided.into_iter().chain(self.exposures.first().map(Exposure::at)).filter(|_| experiment.is_none());
        windows.map(|window| window.at).chain(proposed).min().unwrap_or(Timestamp::FOREVER)
    }
}
