//! Bucketing ids: a visitor who signs in keeps the arms and variants that were drawn for the visitor's id.

use crate::keys::CustomerId;
use crate::limits::{EXPERIMENTS_PER_PROFILE, RETENTION_MS};
use crate::profile::state::{BucketingId, Profile};
use crate::profile::tallies::experiments::ExperimentId;
use crate::time::Timestamp;

const UNASSIGNED: (Timestamp, Timestamp) = (Timestamp::FOREVER, Timestamp::FOREVER);

impl Profile {
    /// Returns the customer's pre-merge id that seeds the choice of creatives and challengers, if there is one.
    pub fn bucketing_id(&self) -> Option<&CustomerId> {
        self.find_bucketing_id(None).map(|known| &known.id)
    }

    /// Returns the customer's pre-merge id that seeds the assignment to an arm of `experiment`, if there is one.
    pub fn bucketing_id_in(&self, experiment: ExperimentId) -> Option<&CustomerId> {
        self.find_bucketing_id(Some(experiment)).map(|known| &known.id)
    }

    fn bucketing_ids(&self) -> &[BucketingId] {
        self.interactions.as_ref().map_or(&[], |interactions| &interactions.bucketing_ids)
    }

    fn find_bucketing_id(&self, experiment: Option<ExperimentId>) -> Option<&BucketingId> {
        self.bucketing_ids().iter().find(|known| known.experiment == experiment)
    }

    /// Returns true if the customer has been assigned to an arm of `experiment`, with or without an enrollment.
    pub fn has_arm_in(&self, experiment: ExperimentId) -> bool {
        self.assigned_at(Some(experiment)) < UNASSIGNED
    }

    /// Records that visitor `id` was assigned an arm without being enrolled, so that signing in keeps the arm.
    pub(crate) fn note_arm(&mut self, experiment: ExperimentId, id: &CustomerId, now: Timestamp) {
        if !self.has_arm_in(experiment) && self.bucketing_ids().len() < EXPERIMENTS_PER_PROFILE {
            let ids = &mut self.interactions.get_or_insert_default().bucketing_ids;
            ids.push(BucketingId { experiment: Some(experiment), id: id.clone(), unenrolled_at: Some(now) });
        }
    }

    /// Copies each bucketing id from `other` (customer `id`) where `other` got its assignment first. Call this before
    /// the profiles are combined.
    pub(crate) fn inherit_buckets(&mut self, other: &Profile, id: &CustomerId) {
        let parts = other.experiments().into_iter().flat_map(|experiments| experiments.participations());
        let noted = other.bucketing_ids().iter().map(|known| known.experiment);
        for experiment in parts.map(|part| Some(part.experiment)).chain(noted).chain([None]) {
            if other.assigned_at(experiment) < self.assigned_at(experiment) {
                let own = BucketingId { experiment, id: id.clone(), unenrolled_at: None };
                let ids = &mut self.interactions.get_or_insert_default().bucketing_ids;
                ids.retain(|known| known.experiment != experiment);
                ids.push(other.find_bucketing_id(experiment).cloned().unwrap_or(own));
            }
        }
    }

    /// Forgets the expired visitor ids under which this customer's experiment arms and creative variants were drawn.
    pub(crate) fn prune_buckets(&mut self, now: Timestamp) {
        let Some(interactions) =
            self.interactions.as_mut().filter(|interactions| !interactions.bucketing_ids.is_empty())
        else {
            return;
        };
        let mut ids = std::mem::take(&mut interactions.bucketing_ids);
        // A merge can bring more ids than a profile may hold. Those without an enrollment go then.
        let has_room = ids.len() <= EXPERIMENTS_PER_PROFILE + 1;
        let is_recent = |at| has_room && now.since_ms(at) < RETENTION_MS;
        ids.retain(|known| {
            known.unenrolled_at.is_some_and(is_recent) || self.assigned_at(known.experiment) < UNASSIGNED
        });
        self.interactions.get_or_insert_default().bucketing_ids = ids;
    }

    /// Returns a sort key for when the profile was assigned: (first enrollment in `experiment`, time of an assignment
    /// without enrollment). Without `experiment`, the first proposition counts too. A missing time is `FOREVER`, so
    /// enrolled profiles sort first.
    fn assigned_at(&self, experiment: Option<ExperimentId>) -> (Timestamp, Timestamp) {
        let parts = self.experiments().into_iter().flat_map(|experiments| experiments.participations());
        let windows =
            parts.filter(|part| experiment.is_none_or(|id| id == part.experiment)).flat_map(|part| &part.windows);
        let decided = self.offer_facts().propositions().first().map(|first| first.shown.at());
        let proposed = decided.into_iter().chain(self.exposures.first_at()).filter(|_| experiment.is_none());
        let first = windows.map(|window| window.at).chain(proposed).min();
        let noted = self.find_bucketing_id(experiment).and_then(|known| known.unenrolled_at);
        (first.unwrap_or(Timestamp::FOREVER), noted.filter(|_| first.is_none()).unwrap_or(Timestamp::FOREVER))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arms_without_an_enrollment_stay_within_the_limit_of_a_profile() {
        let id = CustomerId::new("v");
        let now = Timestamp(0);
        let noted = |prefix: &str| {
            let mut profile = Profile::default();
            (0..100).for_each(|number| profile.note_arm(ExperimentId::of(&format!("{prefix}{number}")), &id, now));
            profile
        };
        let mut profile = noted("a");
        assert_eq!(profile.bucketing_ids().len(), EXPERIMENTS_PER_PROFILE);
        profile.inherit_buckets(&noted("b"), &id);
        profile.prune_buckets(now);
        assert!(profile.bucketing_ids().len() <= EXPERIMENTS_PER_PROFILE + 1);
    }
}
