//! Selects the model that scores a customer, and caches what is the same for all offers of one decision.

use std::cell::{Cell, OnceCell};

use super::trees::Scores;
use super::{Model, ModelKind};
use crate::keys::{CustomerId, ModelKey, TenantId};
use crate::learn::FeatureEffects;
use crate::primitives::challenge::is_challenged;
use crate::profile::tallies::receptions::Groups;
use crate::snapshot::Snapshot;

/// A tenant's models, with the cached values of one decision. A decision that uses no model allocates nothing.
#[derive(Debug, Default)]
pub struct Models<'a> {
    pub(super) all: &'a [Model],
    /// The tenant and the customer's bucketing ID.
    customer: Option<(&'a TenantId, &'a CustomerId)>,
    pub(super) seed: u64,
    /// The number of offers in the catalog, if the decision is a trial with less than the tenant's work budget; else 0.
    pub(super) trial_offers: u64,
    /// Cached values by model index, allocated when the first model is used.
    found: OnceCell<Box<[Found<'a>]>>,
    /// The decision's random number. An epsilon-greedy model explores if the number is below its `epsilon`.
    pub(super) explores: OnceCell<f64>,
    /// Replaces that number, and the propensity of every explored offer, while the probabilities of picks are computed.
    pub(crate) forced: Cell<Option<(f64, f64)>>,
}

/// Values that are the same for all offers of a decision, computed on first use.
#[derive(Clone, Debug, Default)]
pub(super) struct Found<'a> {
    /// The part of an estimator's sum that comes from the request.
    pub(super) head: OnceCell<Option<f64>>,
    /// True if the challenger scores this customer.
    is_challenged: OnceCell<bool>,
    /// An online learner's state for the customer. Few models are online learners.
    pub(super) known: OnceCell<Box<Known<'a>>>,
    /// A tree model's inputs and scores.
    pub(super) scores: OnceCell<Box<Scores>>,
}

/// A learner's state for the customer of a decision.
#[derive(Clone, Debug)]
pub(super) struct Known<'a> {
    pub(super) groups: Groups,
    pub(super) effects: FeatureEffects<'a>,
}

impl<'a> Models<'a> {
    /// Creates the view of the tenant's models for one decision, with an empty cache. `steps` is its work budget.
    pub(crate) fn new(snapshot: &'a Snapshot, steps: u32, seed: u64, customer: (&'a TenantId, &'a CustomerId)) -> Self {
        let shared = &snapshot.shared;
        let trial_offers = if steps < shared.decision_steps { 64 * snapshot.words() as u64 } else { 0 };
        Models { all: &shared.models, customer: Some(customer), seed, trial_offers, ..Models::default() }
    }

    pub(super) fn found(&self, place: usize) -> &Found<'a> {
        &self.found.get_or_init(|| vec![Found::default(); self.all.len()].into())[place]
    }

    /// Returns the indexes of the scoring model and the shadow model, for an active champion/challenger test.
    #[inline]
    fn scorer_and_shadow(&self, place: usize) -> Option<(usize, usize)> {
        let ModelKind::Versus { champion, challenger, percent } = self.all[place].kind else { return None };
        Some(if self.is_challenged(place, percent)? { (challenger, champion) } else { (champion, challenger) })
    }

    /// Returns true if the challenger scores this customer; `None` if the model is inactive. Rare, so not inlined.
    #[inline(never)]
    fn is_challenged(&self, place: usize, percent: f64) -> Option<bool> {
        let model = &self.all[place];
        let (tenant, customer) = self.customer.filter(|_| model.active)?;
        Some(*self.found(place).is_challenged.get_or_init(|| is_challenged(tenant, &model.name, customer, percent)))
    }

    /// Returns the index of the model with this key.
    pub(super) fn named_place(&self, model: ModelKey) -> Option<usize> {
        self.all.binary_search_by_key(&model, |model| model.key).ok()
    }

    /// Returns the index of the model that scores this customer when `model` is named.
    pub(super) fn place(&self, model: ModelKey) -> Option<usize> {
        let place = self.named_place(model)?;
        Some(self.scorer_and_shadow(place).map_or(place, |(scores, _)| scores))
    }

    /// Returns the key of the model that scores this customer when `model` is named.
    pub(crate) fn scoring(&self, model: ModelKey) -> ModelKey {
        self.place(model).map_or(model, |place| self.all[place].key)
    }

    /// Returns the kind of the model that scores this customer when `model` is named; `None` if that model is inactive.
    pub(crate) fn active_kind(&self, model: ModelKey) -> Option<&ModelKind> {
        Some(&self.all[self.place(model)?]).filter(|model| model.active).map(|model| &model.kind)
    }

    /// Returns the shadow model of a champion/challenger test: the side that does not score this customer.
    pub(crate) fn shadow(&self, model: ModelKey) -> Option<ModelKey> {
        let (_, shadow) = self.scorer_and_shadow(self.named_place(model)?)?;
        Some(self.all[shadow].key)
    }

    /// Returns the model with this key, without resolving a champion/challenger test.
    pub(super) fn get(&self, model: ModelKey) -> Option<&'a Model> {
        Some(&self.all[self.named_place(model)?])
    }

    /// Returns the model that scores this customer on behalf of the model called `name`.
    pub(crate) fn named(&self, name: &str) -> Option<&'a Model> {
        let named = self.all.iter().find(|model| model.name == name)?;
        Some(&self.all[self.place(named.key)?])
    }

    /// Returns the sorted keys of the online learners and calibrated models that this decision used.
    pub(crate) fn learners_used(&self) -> Vec<ModelKey> {
        let found = self.found.get().into_iter().flatten().zip(self.all);
        let found = found.filter(|(found, model)| {
            found.known.get().is_some()
                || model.calibrated.is_some() && (found.head.get().is_some() || found.scores.get().is_some())
        });
        found.map(|(_, model)| model.key).collect()
    }
}
