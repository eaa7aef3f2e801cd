//! Tree models, written out: every feature is evaluated for every offer, and every tree is walked from its root.

use proffer_engine::forest::{Forest, Inputs, Split, Tree};
use proffer_engine::model::Status;
use proffer_engine::model::algorithm::ModelConfig;
use proffer_engine::profile::command::decision::FeatureEffect;

use super::case::{Case, OfferRow};
use super::models::ModelRow;

/// Returns the splits on the way to the leaf that `inputs` reach, and the index of that leaf.
fn path<'t>(splits: &'t [Split], inputs: &[Option<f64>]) -> (Vec<&'t Split>, usize) {
    let [root, below @ ..] = splits else { return (Vec::new(), 0) };
    let input = inputs[usize::from(root.test.feature)].filter(|input| !(root.test.is_zero_missing && *input == 0.0));
    let is_left = match (input, &root.test.left) {
        (None, _) => root.test.is_missing_left,
        (Some(input), Inputs::AtMost(threshold)) => input <= *threshold,
        (Some(input), Inputs::OneOf(codes)) => codes.iter().any(|code| f64::from(*code) == input.trunc()),
    };
    let (left, right) = below.split_at(usize::from(root.left_leaves) - 1);
    let (rest, leaf) = path(if is_left { left } else { right }, inputs);
    ([vec![root], rest].concat(), if is_left { leaf } else { usize::from(root.left_leaves) + leaf })
}

fn leaf_value(tree: &Tree, inputs: &[Option<f64>]) -> f64 {
    let (_, leaf) = path(&tree.splits, inputs);
    match tree.linear.get(leaf).filter(|linear| linear.terms.iter().all(|term| inputs[usize::from(term.0)].is_some())) {
        Some(linear) => linear.terms.iter().fold(linear.constant, |sum, (feature, coefficient)| {
            sum + coefficient * inputs[usize::from(*feature)].unwrap_or_default()
        }),
        None => tree.leaves[leaf],
    }
}

impl Case<'_> {
    /// Returns the forest of an active tree model, with the expression and the input of each feature.
    fn inputs(&self, model: &ModelRow, offer: &OfferRow) -> Option<(&Forest, Vec<String>, Vec<Option<f64>>)> {
        let Some(ModelConfig::BoostedTrees(config)) = model.body.typed() else { return None };
        let forest = self.catalog.forest(&config.file).filter(|_| model.body.status == Status::Active)?;
        let texts: Vec<String> = forest.head.features.iter().map(|one| config.features[&one.name].clone()).collect();
        let inputs =
            texts.iter().enumerate().map(|(index, text)| forest.head.input(index, &self.evaluate(text, offer)).ok());
        Some((forest, texts.clone(), inputs.collect()))
    }

    /// Returns the value of an active tree model, and true if the value is a probability.
    pub(super) fn tree_value(&self, model: &ModelRow, offer: &OfferRow) -> Option<(f64, bool)> {
        let (Forest { head, trees }, _, inputs) = self.inputs(model, offer)?;
        let value = head.value(trees.iter().fold(head.base, |sum, tree| sum + leaf_value(tree, &inputs)));
        value.is_finite().then_some((value, head.is_probability()))
    }

    /// Returns the five features that move a tree model's value most.
    pub(super) fn feature_effects(&self, model: &ModelRow, offer: &OfferRow) -> Vec<FeatureEffect> {
        let Some((forest, texts, inputs)) = self.inputs(model, offer) else { return Vec::new() };
        let blank = |text: String| FeatureEffect { model: model.key, expression: text.into(), effect: 0.0 };
        let mut effects: Vec<FeatureEffect> = texts.into_iter().map(blank).collect();
        for tree in &forest.trees {
            let (splits, leaf) = path(&tree.splits, &inputs);
            let means: Vec<f64> = splits.iter().map(|split| split.mean.into()).chain([tree.leaves[leaf]]).collect();
            for (split, pair) in splits.iter().zip(means.windows(2)) {
                effects[usize::from(split.test.feature)].effect += (pair[1] - pair[0]) / forest.head.divisor;
            }
        }
        effects.retain(|one| one.effect != 0.0);
        effects.sort_by(|left, right| right.effect.abs().total_cmp(&left.effect.abs()));
        effects.into_iter().take(5).collect()
    }
}
