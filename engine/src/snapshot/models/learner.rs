//! Reads what was learned about the customer's groups: online learners (docs/adr/0026) and uplift (docs/adr/0024).

use super::selection::Known;
use super::{Model, ModelKind};
use crate::catalog::outcomes::CONVERSION;
use crate::keys::ModelKey;
use crate::learn::{FeatureEffects, Uplift};
use crate::model::algorithm::Learner;
use crate::profile::tallies::receptions::{FeatureBins, Groups};
use crate::profile::tallies::strata::Stratum;
use crate::snapshot::logic::facts::RequestFacts;

impl<'a> RequestFacts<'a> {
    /// Returns the customer's feature bins, and the effects learned for those bins, in the model with the index
    /// `place`. Returns `None` unless that model is an active online learner.
    fn known(&self, place: usize) -> Option<&Known<'a>> {
        let Model { active: true, key, kind: ModelKind::Learner(parting), .. } = &self.models.all[place] else {
            return None;
        };
        let known = self.models.found(place).known.get_or_init(|| {
            let groups = Groups::of(parting.groups(self).map(|(group, _)| group));
            Box::new(Known { groups, effects: self.learned.regressions().of(*key, groups) })
        });
        Some(known)
    }

    /// Returns the effects that the online learner with the index `place` has learned for the customer's feature bins.
    pub(super) fn feature_effects(&self, place: usize) -> Option<&FeatureEffects<'a>> {
        self.known(place).map(|known| &known.effects)
    }

    /// Returns the customer's feature bins for each active model in `learners`.
    pub(crate) fn feature_bins(&self, learners: &[ModelKey]) -> Vec<FeatureBins> {
        let seen = learners.iter().filter_map(|model| {
            let known = self.known(self.models.named_place(*model)?)?;
            Some(FeatureBins { model: *model, offer: None, groups: known.groups })
        });
        seen.collect()
    }

    /// Returns the customer's uplift stratum and the learning method; `None` if the uplift model is inactive.
    fn place_in_strata(&self) -> Option<(Stratum, Learner)> {
        let Some(key) = self.plan.and_then(|plan| plan.uplift) else {
            return Some((Stratum { model: None, number: 0, outcome: CONVERSION }, Learner::T));
        };
        let Model { active: true, kind: ModelKind::Uplift(strata), .. } = self.models.get(key)? else { return None };
        Some((Stratum { model: Some(key), number: strata.number(self), outcome: strata.outcome? }, strata.learner))
    }

    /// Returns the customer's uplift stratum.
    pub(crate) fn stratum(&self) -> Option<Stratum> {
        self.place_in_strata().map(|(stratum, _)| stratum)
    }

    /// Returns the uplift of offers for the customer, computed on first use.
    pub(crate) fn uplift(&self) -> &Uplift<'a> {
        self.uplift.get_or_init(|| {
            let uplifts = self.learned.uplifts();
            let place = if uplifts.is_empty() { None } else { self.place_in_strata() };
            place.map_or(Uplift::default(), |(Stratum { model, number, .. }, learner)| {
                uplifts.of(model, learner, number)
            })
        })
    }
}
