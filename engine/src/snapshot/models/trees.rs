//! Tree models in a decision: the values of their features, and their scores (docs/adr/0067).

use std::cell::{OnceCell, RefCell};
use std::sync::Arc;

use hashbrown::HashMap;

use super::masks::{GROUP, Masks, RequestMasks};
use super::{Model, ModelKind};
use crate::catalog::{TenantCatalog, is_of_offer};
use crate::expr::{Environment, Program, Spender};
use crate::forest::{Absence, Forest};
use crate::keys::ModelKey;
use crate::limits::{EXPLAINED_FEATURES_MAX, MASK_WORDS_PER_STEP, TREE_WALK_SLOWDOWN};
use crate::model::algorithm::BoostedTrees;
use crate::profile::command::decision::FeatureEffect;
use crate::snapshot::logic::facts::OfferFacts;
use crate::snapshot::logic::lower::program;
use crate::snapshot::shared::ComputedField;
use crate::snapshot::slots::Names;

/// A compiled `boosted_trees` model.
#[derive(Clone, Debug)]
pub struct Trees {
    pub(super) forest: Arc<Forest>,
    /// The expressions of the forest's features, in order.
    pub(super) features: Arc<[TreeFeature]>,
    /// The number of words in one offer's leaf masks.
    pub(super) words: u64,
}

/// The expression that gives one feature of a tree model.
#[derive(Debug, PartialEq)]
pub(super) struct TreeFeature {
    expression: Arc<str>,
    pub(super) program: Program,
    pub(super) owner: Owner,
}

/// The source of a feature's value, which determines when the splits on the feature are tested.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Owner {
    /// The value is the same for all offers of a decision.
    Request,
    /// The offer's stored fields determine the value.
    Offer,
    /// The value depends on the offer, and on the request or the time.
    Both,
}

/// The work of one decision with one tree model.
#[derive(Clone, Debug)]
pub(super) struct Scores {
    /// The inputs of the request's features. The other features are NaN.
    inputs: Vec<f64>,
    masks: OnceCell<RequestMasks>,
    /// The groups of offers that were scored, by the address of their block and by number.
    groups: RefCell<HashMap<(usize, u32), ScoredGroup>>,
}

/// The values of neighboring offers.
#[derive(Clone, Debug, Default)]
struct ScoredGroup {
    values: [Option<f64>; GROUP],
    /// True for the offers that the work budget has paid for.
    is_paid: [bool; GROUP],
}

impl PartialEq for Trees {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.forest, &other.forest) && self.features == other.features
    }
}

impl Trees {
    /// Compiles a model. Returns `None` if its file or an expression is missing, which the catalog rules out.
    pub(super) fn new(
        catalog: &TenantCatalog,
        names: &mut Names,
        computed: &[ComputedField],
        config: &BoostedTrees,
    ) -> Option<Self> {
        let forest = Arc::clone(catalog.forest(&config.file)?);
        let features = forest.head.features.iter().map(|feature| {
            let expression = config.features.get(&feature.name)?;
            let program = program(names, expression)?;
            let is_stored = |field: &u16| {
                let field = &names.fields()[usize::from(*field)];
                field.metric.is_none() && computed.iter().all(|computed| computed.name != field.name)
            };
            let is_fixed =
                program.facts().is_empty() && !program.reads_time() && program.offer_fields().iter().all(is_stored);
            let owner = match (is_of_offer(catalog, expression), is_fixed) {
                (false, _) => Owner::Request,
                (true, true) => Owner::Offer,
                (true, false) => Owner::Both,
            };
            Some(TreeFeature { expression: expression.as_str().into(), program, owner })
        });
        let words = forest.trees.iter().map(|tree| tree.leaves.len().div_ceil(64) as u64).sum();
        Some(Trees { features: features.collect::<Option<_>>()?, words, forest })
    }

    /// Returns the indexes of the features with this owner.
    pub(super) fn owned_by(&self, owner: Owner) -> impl Iterator<Item = usize> {
        (0..self.features.len()).filter(move |feature| self.features[*feature].owner == owner)
    }

    fn try_input(&self, feature: usize, facts: &impl Environment) -> Result<f64, Absence> {
        self.forest.head.input(feature, &self.features[feature].program.eval(facts))
    }

    /// Returns the number that the trees read for a feature; NaN if the feature is missing.
    pub(super) fn input(&self, feature: usize, facts: &impl Environment) -> f64 {
        self.try_input(feature, facts).unwrap_or(f64::NAN)
    }
}

impl<'a> OfferFacts<'a, '_> {
    /// Returns the offer's value under the tree model at `place`; `None` if it is not finite, or if the work budget is spent.
    ///
    /// An offer costs the same steps with and without masks. Otherwise a change that takes the masks' room in the quota
    /// could make decisions fail.
    #[inline(never)]
    pub(super) fn tree_value(&self, place: usize, trees: &Trees) -> Option<f64> {
        let models = &self.facts.models;
        let meter = &self.facts.meter;
        let spender = Spender::Model(models.all[place].key);
        let steps = trees.words.div_ceil(MASK_WORDS_PER_STEP);
        let masks = self.block.masks.get(place).and_then(Option::as_deref);

        let scores = models.found(place).scores.get_or_init(|| {
            let mut inputs = vec![f64::NAN; trees.features.len()];
            meter.charge(spender, || {
                // A trial pays for all offers now. If it cannot, it gives up at once, and a background thread decides.
                meter.spend(models.trial_offers * steps * masks.map_or(TREE_WALK_SLOWDOWN, |_| 1));
                trees.owned_by(Owner::Request).for_each(|feature| inputs[feature] = trees.input(feature, self.facts));
            });
            Box::new(Scores { inputs, masks: OnceCell::new(), groups: RefCell::default() })
        });

        let number = self.position / GROUP as u32;
        let lane = self.position as usize % GROUP;
        let mut groups = scores.groups.borrow_mut();
        let ScoredGroup { values, is_paid } =
            groups.entry((std::ptr::from_ref(self.block).addr(), number)).or_default();
        if !std::mem::replace(&mut is_paid[lane], true) {
            meter.charge(spender, || match masks {
                _ if !meter.spend(if models.trial_offers == 0 { steps } else { 0 }) || values[lane].is_some() => {}
                Some(masks) => *values = self.group_values(trees, scores, masks, number).map(Some),
                None => values[lane] = Some(self.walked_value(trees, scores)),
            });
        }
        values[lane].filter(|value| value.is_finite())
    }

    fn group_values(&self, trees: &Trees, scores: &Scores, masks: &Masks, group: u32) -> [f64; GROUP] {
        let request = scores.masks.get_or_init(|| masks.of_request(&scores.inputs));
        let mut inputs = Vec::new();
        for feature in trees.owned_by(Owner::Both) {
            inputs.resize(trees.features.len(), [f64::NAN; GROUP]);
            for (input, position) in inputs[feature].iter_mut().zip(group * GROUP as u32..self.block.len as u32) {
                *input = trees.input(feature, &OfferFacts::new(self.facts, self.shared, self.block, position));
            }
        }
        masks.sums(group as usize, request, &inputs).map(|sum| trees.forest.head.value(sum))
    }

    fn walked_value(&self, trees: &Trees, scores: &Scores) -> f64 {
        let mut inputs = scores.inputs.clone();
        for feature in trees.owned_by(Owner::Offer).chain(trees.owned_by(Owner::Both)) {
            inputs[feature] = trees.input(feature, self);
        }
        trees.forest.value(&inputs)
    }

    /// Returns the active tree model that scores this customer when `model` is named.
    fn trees(&self, model: ModelKey) -> Option<(ModelKey, &'a Trees)> {
        let models = &self.facts.models;
        let Model { key, active: true, kind: ModelKind::Trees(trees), .. } = &models.all[models.place(model)?] else {
            return None;
        };
        Some((*key, trees))
    }

    /// Returns the features that move the offer's value under `model` most, largest first. Empty unless it is a tree model.
    pub(crate) fn feature_effects(&self, model: ModelKey) -> Vec<FeatureEffect> {
        let Some((model, trees)) = self.trees(model) else { return Vec::new() };
        let inputs: Vec<f64> = (0..trees.features.len()).map(|feature| trees.input(feature, self)).collect();
        let mut effects: Vec<_> = trees.forest.effects(&inputs).into_iter().zip(&*trees.features).collect();
        effects.retain(|(effect, _)| *effect != 0.0 && effect.is_finite());
        effects.sort_by(|(left, _), (right, _)| right.abs().total_cmp(&left.abs()));
        let largest = effects.into_iter().take(EXPLAINED_FEATURES_MAX);
        largest
            .map(|(effect, feature)| FeatureEffect { model, expression: Arc::clone(&feature.expression), effect })
            .collect()
    }

    /// Reports the features that `model` reads as missing for this offer; `None` unless it is a tree model.
    pub(crate) fn absent_features(&self, model: ModelKey) -> Option<AbsentFeatures> {
        let (model, trees) = self.trees(model)?;
        let absent = trees.features.iter().enumerate().filter_map(|(index, feature)| {
            Some((Arc::clone(&feature.expression), trees.try_input(index, self).err()?))
        });
        Some(AbsentFeatures { model, features: absent.collect() })
    }
}

/// The features that a tree model read as missing when it scored one proposition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AbsentFeatures {
    /// The model that scored.
    pub model: ModelKey,
    /// The expression of each such feature, with the reason.
    pub features: Vec<(Arc<str>, Absence)>,
}
