//! Compiled uplift models (docs/adr/0024), which assign each customer to a stratum.

use super::parting::Parting;
use crate::catalog::TenantCatalog;
use crate::expr::Environment;
use crate::keys::OutcomeKey;
use crate::model::algorithm::{Learner, UpliftModel};
use crate::snapshot::slots::Names;

/// A compiled uplift model: the features that divide customers into strata, the outcome to measure, and the estimation
/// method.
#[derive(Clone, Debug, PartialEq)]
pub struct Strata {
    pub(super) learner: Learner,
    /// `None` for an imported model whose outcome this tenant never had. Such a model acts as an inactive one.
    pub(super) outcome: Option<OutcomeKey>,
    parting: Parting,
}

/// Compiles an uplift model.
pub(super) fn strata(catalog: &TenantCatalog, names: &mut Names, config: &UpliftModel) -> Strata {
    let parting = Parting::new(names, &config.features);
    Strata { learner: config.learner, outcome: catalog.outcomes().ever(&config.outcome), parting }
}

impl Strata {
    /// Returns the number of the customer's stratum. Each combination of the model's feature bins has its own number:
    /// the bin indexes are the digits of a mixed-radix number. O(features).
    pub(super) fn number(&self, facts: &impl Environment) -> u8 {
        let parted = self.parting.groups(facts);
        let (number, _) = parted.fold((0_u32, 1_u32), |(number, before), (group, ways)| {
            (number + u32::from(group) * before, before * u32::from(ways))
        });
        number as u8
    }
}
