//! Binned features that divide customers into groups. Uplift models and online learners use them.

use super::estimator::{Bin, Measure, Term};
use crate::expr::{Environment, Program};
use crate::model::algorithm::StratumFeature;
use crate::snapshot::slots::Names;

/// Binned features in order, each with its number of groups: one per bin, plus one for customers in no bin.
/// A term's contribution is the index of the customer's group.
#[derive(Clone, Debug, PartialEq)]
pub struct Parting(Box<[(Term, u8)]>);

impl Parting {
    /// Compiles `features`. Group counts fit a byte because [`MODEL_STRATA_MAX`](crate::limits::MODEL_STRATA_MAX) does.
    pub(super) fn new(names: &mut Names, features: &[StratumFeature]) -> Self {
        let terms = features.iter().filter_map(|feature| {
            let bins = feature.bins.iter().zip(0_u32..).map(|(bin, place)| Bin {
                from: bin.from,
                to: bin.to,
                values: bin.values.clone(),
                adds: f64::from(place),
            });
            let others = feature.bins.len() as f64;
            let measure = Measure::Bins(bins.collect(), others);
            Some((Term::new(names, &feature.expression, measure, Some(others))?, feature.bins.len() as u8 + 1))
        });
        Parting(terms.collect())
    }

    /// Returns the expressions of all features.
    pub(super) fn programs(&self) -> impl Iterator<Item = &Program> {
        self.0.iter().map(|(term, _)| &*term.program)
    }

    /// Returns, for each feature, the customer's group and the number of groups.
    pub(super) fn groups(&self, facts: &impl Environment) -> impl Iterator<Item = (u8, u8)> {
        self.0.iter().map(|(term, ways)| (term.contribution(facts).unwrap_or_default() as u8, *ways))
    }
}
