//! Online learners as decisions ask them (docs/adr/0026): a customer's groups, and their effects on each offer.

use super::scoring::Models;
use super::{Model, ModelKind};
use crate::keys::ModelKey;
use crate::learn::FeatureEffects;
use crate::profile::tallies::receptions::{FeatureBins, Groups};
use crate::snapshot::logic::facts::RequestFacts;

/// A learner's state for the customer of a decision.
#[derive(Clone, Debug)]
pub(super) struct Known<'a> {
    groups: Groups,
    effects: FeatureEffects<'a>,
}

impl<'a> RequestFacts<'a> {
    /// Returns the state that the model at `place` has for the customer; `None` if the model is not a learner or is inactive.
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

    /// Returns the customer's feature effects according to the learner at `place`.
    pub(super) fn feature_effects(&self, place: usize) -> Option<&FeatureEffects<'a>> {
        self.known(place).map(|known| &known.effects)
    }

    /// The customer as these learners see them, as far as they are in force.
    pub(crate) fn feature_bins(&self, learners: &[ModelKey]) -> Vec<FeatureBins> {
        let seen = learners.iter().filter_map(|model| {
            let known = self.known(self.models.named_place(*model)?)?;
            Some(FeatureBins { model: *model, offer: None, groups: known.groups })
        });
        seen.collect()
    }
}

impl Models<'_> {
    /// The learners and calibrated models that said something, ascending.
    pub(crate) fn learners_used(&self) -> Vec<ModelKey> {
        let found = self.found.get().into_iter().flatten().zip(self.all);
        let found = found.filter(|(found, model)| {
            found.known.get().is_some() || model.calibrated.is_some() && found.head.get().is_some()
        });
        found.map(|(_, model)| model.key).collect()
    }
}
