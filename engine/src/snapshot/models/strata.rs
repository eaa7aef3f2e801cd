//! Uplift models as decisions ask them (docs/adr/0024): in which stratum a customer is, and what offers change there.

use super::parting::Parting;
use super::{Model, ModelKind};
use crate::catalog::TenantCatalog;
use crate::catalog::outcomes::CONVERSION;
use crate::keys::OutcomeKey;
use crate::learn::Uplift;
use crate::model::algorithm::{Learner, UpliftModel};
use crate::profile::tallies::strata::Stratum;
use crate::snapshot::logic::facts::RequestFacts;
use crate::snapshot::slots::Names;

/// The division of customers into strata, and the definition of what is learned for each stratum.
#[derive(Clone, Debug, PartialEq)]
pub struct Strata {
    learner: Learner,
    outcome: OutcomeKey,
    parting: Parting,
}

/// An uplift model.
pub(super) fn strata(catalog: &TenantCatalog, names: &mut Names, config: &UpliftModel) -> Option<Strata> {
    let parting = Parting::new(names, &config.features);
    Some(Strata { learner: config.learner, outcome: catalog.outcomes().ever(&config.outcome)?, parting })
}

impl Strata {
    /// A sum: each feature adds the customer's group, times how many strata the features before it make. O(features).
    fn number(&self, facts: &RequestFacts<'_>) -> u8 {
        let parted = self.parting.groups(facts);
        let (number, _) = parted.fold((0_u32, 1_u32), |(number, before), (group, ways)| {
            (number + u32::from(group) * before, before * u32::from(ways))
        });
        number as u8
    }
}

impl<'a> RequestFacts<'a> {
    /// Returns the customer's uplift stratum and the learner; `None` if the model is inactive, in which case the customer is not counted.
    fn place_in_strata(&self) -> Option<(Stratum, Learner)> {
        let Some(key) = self.plan.and_then(|plan| plan.uplift) else {
            return Some((Stratum { model: None, number: 0, outcome: CONVERSION }, Learner::T));
        };
        let Model { active: true, kind: ModelKind::Uplift(strata), .. } = self.models.get(key)? else { return None };
        Some((Stratum { model: Some(key), number: strata.number(self), outcome: strata.outcome }, strata.learner))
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
