//! Random forests, with thresholds on the values that the other generators give to features.

use std::sync::Arc;

use proffer_engine::catalog::{FilePiece, Op};
use proffer_engine::forest::{Categories, Feature, Forest, Head, Inputs, Library, LinearLeaf, Link, Split, Test, Tree};

use super::super::dice::Dice;

/// The hashes of the files, which the catalog does not verify. The last model gives no probability.
pub(super) const FILES: [&str; 3] = ["file_0", "file_1", "file_2"];
/// The names of the features. The last two are categorical.
pub(super) const NAMES: [&str; 6] = ["a", "b", "c", "d", "e", "f"];

fn add_splits(dice: &mut Dice, leaves: usize, splits: &mut Vec<Split>) {
    if leaves == 1 {
        return;
    }
    let feature = dice.below(NAMES.len());
    let left_leaves = 1 + dice.below(leaves - 1);
    let left = match dice.chance(if feature < 4 { 10 } else { 80 }) {
        true => Inputs::OneOf(dice.some_of(50, &[0, 1, 2, 3, 4, 5, 30, 50]).into()),
        false => Inputs::AtMost(dice.pick(&[-1.0, 0.0, 1.0, 2.5, 10.0, 25.0, 30.0, 50.0, f64::INFINITY])),
    };
    let test =
        Test { feature: feature as u16, left, is_missing_left: dice.chance(50), is_zero_missing: dice.chance(20) };
    splits.push(Split { test, left_leaves: left_leaves as u16, mean: dice.pick(&[-0.1, 0.0, 0.3]) });
    add_splits(dice, left_leaves, splits);
    add_splits(dice, leaves - left_leaves, splits);
}

fn tree(dice: &mut Dice, is_linear: bool) -> Arc<Tree> {
    let mut tree = Tree::default();
    let leaves = dice.pick(&[1, 2, 3, 5, 9, 9, 64, 65, 256]);
    add_splits(dice, leaves, &mut tree.splits);
    // Sums of such numbers depend on their order.
    tree.leaves = (0..leaves).map(|_| dice.below(2_000) as f64 / 997.0 - 1.0).collect();
    let linear = |_| LinearLeaf { constant: 0.1, terms: dice.some_of(40, &[(0, 0.01), (2, -0.03)]) };
    tree.linear = (0..leaves).filter(|_| is_linear).map(linear).collect();
    Arc::new(tree)
}

/// Returns the commands that store a random forest as the file `hash`.
pub(super) fn upload(dice: &mut Dice, hash: &str) -> Vec<Op> {
    let is_linear = dice.chance(10);
    let trees: Vec<_> = (0..1 + dice.below(4)).map(|_| tree(dice, is_linear)).collect();
    let names = ["Cards", "Loans", "gold", "red", "silver", "web"].map(str::to_owned);
    let categories = Categories { codes: names.into_iter().zip([3, 0, 5, 1, 2, 4]).collect(), is_typed: false };
    let feature = |(index, name): (usize, &str)| Feature {
        name: name.to_owned(),
        categories: (index >= 4).then(|| categories.clone()),
        is_coded: false,
    };
    let head = Head {
        library: dice.pick(Library::ALL),
        objective: String::new(),
        link: if hash == FILES[2] { dice.pick(&[Link::Identity, Link::Exp]) } else { Link::Logistic(1.0) },
        base: dice.pick(&[0.0, -0.7]),
        divisor: dice.pick(&[1.0, 3.0]),
        missing: dice.chance(10).then_some(30.0),
        features: NAMES.into_iter().enumerate().map(feature).collect(),
        trees: trees.len() as u32,
    };
    let (_, pieces) = FilePiece::with_hash(&Forest { head: Arc::new(head), trees });
    pieces.into_iter().map(|piece| Op::PutModelFile { hash: hash.to_owned(), piece }).collect()
}
