//! Reads the model files of LightGBM and XGBoost, and lowers them to a [`Forest`] (docs/reference/tree-models.md).
//!
//! Every error is a sentence for the person who trained the model. Time and memory are linear in the size of the file.

pub mod check;
#[cfg(test)]
mod fuzz;
mod lightgbm;
mod ubjson;
mod xgboost;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proffer_engine::codec::decoded_size;
use proffer_engine::fields::fault::abbreviate;
use proffer_engine::forest::{Categories, Feature, Forest, Head, Inputs, Library, LinearLeaf, Split, Test, Tree};
use proffer_engine::limits::{MODEL_FEATURES_MAX, TREE_LEAVES_MAX, TREES_MAX};
use proffer_engine::record;
use proffer_engine::value::Value;

use crate::limits::{MODEL_FILE_BYTES_MAX, MODEL_PART_BYTES_MAX, NAME_BYTES_MAX};

record! {
    /// The facts about a model that its file does not contain.
    pub struct FileOptions {
        /// The expression for each feature whose name is not its expression, by the feature's name.
        pub features: BTreeMap<String, String> => "features" = BTreeMap::new(),
        /// The category names of features for which the file has none, in the order of their codes.
        pub categories: BTreeMap<String, Vec<Value>> => "categories" = BTreeMap::new(),
        /// The categorical features whose values are the codes themselves, as in training on an array of numbers.
        pub category_codes: Vec<String> => "categoryCodes" = Vec::new(),
        /// LightGBM only: the features that were pandas `category` columns. Default: the file's `categorical_feature`.
        pub category_columns: Option<Vec<String>> => "categoryColumns" = None,
        /// XGBoost only: the parameter `missing` in training, such as 0 for a sparse matrix.
        pub missing: Option<f64> => "missing" = None,
        /// XGBoost only: uses the trees after `best_iteration` too, as `Booster.predict` does.
        pub all_trees: bool => "allTrees" = false,
    }
}

/// A model that was read from a file.
#[derive(Debug)]
pub struct Parsed {
    /// The model.
    pub forest: Forest,
    /// The expressions from [`FileOptions::features`], by the names that the features have in the file.
    pub expressions: BTreeMap<String, String>,
    /// Facts about the training that can make the scores surprising.
    pub warnings: Vec<String>,
}

/// The part of a [`Parsed`] that each library's reader provides.
struct Read {
    head: Head,
    trees: Vec<Arc<Tree>>,
    /// False if the library has numbered the features, because the training data had no names.
    has_names: bool,
    warnings: Vec<String>,
}

/// One node of a tree in a file. Its children are numbers that only the file's reader understands.
enum Node {
    Split(Test, [i64; 2]),
    /// A leaf's value, the weight of its training data, and its linear model if it has one.
    Leaf(f64, f64, Option<LinearLeaf>),
}

/// Reads a model file. The content determines the format.
///
/// # Errors
/// The reason why the file is damaged, is not supported, or needs further `options`.
pub fn parse(file: &[u8], options: &FileOptions) -> Result<Parsed, String> {
    if file.len() > MODEL_FILE_BYTES_MAX {
        return Err(format!("is larger than {} MiB; train with fewer or smaller trees", MODEL_FILE_BYTES_MAX >> 20));
    }

    let Read { mut head, trees, has_names, warnings } = match file.trim_ascii_start() {
        text if text.starts_with(b"tree\n") || text.starts_with(b"tree\r\n") => lightgbm::read(text, options)?,
        binary if binary.starts_with(b"{L") => xgboost::lower(ubjson::from_slice(binary)?, options)?,
        json if json.starts_with(b"{") => xgboost::lower(xgboost::from_json(json)?, options)?,
        _ => {
            return Err("is not a LightGBM text file or an XGBoost JSON or UBJSON file; write it with save_model(). \
                Pickles, dumps and compressed files are not supported"
                .to_owned());
        }
    };

    for (name, names) in &options.categories {
        let names = names.iter().map(|name| Some((Categories::name_of(name)?, name.as_text().is_none())));
        let names = names
            .collect::<Option<_>>()
            .ok_or("cannot use the option categories, whose names must be strings, numbers or booleans")?;
        let feature = find(&head, name)?;
        // A command line cannot tell the number 7 from the text.
        head.features[feature].categories = Some(Categories { is_typed: true, ..categories(name, names)? });
    }
    for name in &options.category_codes {
        let feature = find(&head, name)?;
        (head.features[feature].categories, head.features[feature].is_coded) = (None, true);
    }

    for Split { test, .. } in trees.iter().flat_map(|tree| &tree.splits) {
        let Feature { name, categories, is_coded } = &head.features[usize::from(test.feature)];
        if matches!(test.left, Inputs::OneOf(_)) && categories.is_none() && !is_coded {
            return Err(format!(
                "has no names for the categories of {name:?}; give them in the order of their codes with --categories \
                 (categories), or say that the values are the codes with --category-codes (categoryCodes)"
            ));
        }
    }

    let mut expressions = BTreeMap::new();
    for (name, expression) in &options.features {
        let own = &head.features[find(&head, name)?].name;
        if expressions.insert(own.clone(), expression.clone()).is_some() {
            return Err(format!(
                "has the feature {own:?}, which matches two names in the options because LightGBM turns spaces into \
                 _; remove one of them"
            ));
        }
    }

    if let Some(Feature { name, .. }) =
        head.features.iter().find(|one| !has_names && !expressions.contains_key(&one.name))
    {
        return Err(format!(
            "has no feature names; train on a data frame, or give each expression with --feature {name}=EXPRESSION \
             (features)"
        ));
    }

    if decoded_size(&head) > MODEL_PART_BYTES_MAX {
        return Err(format!(
            "has more than {} MiB of category names; train with fewer categories",
            MODEL_PART_BYTES_MAX >> 20
        ));
    }
    Ok(Parsed { forest: Forest { head: Arc::new(head), trees }, expressions, warnings })
}

/// Returns the index of the feature that had this name in training.
fn position(head: &Head, name: &str) -> Option<usize> {
    let saved = if head.library == Library::LightGbm { &name.replace(' ', "_") } else { name };
    head.features.iter().position(|feature| feature.name == saved)
}

fn find(head: &Head, name: &str) -> Result<usize, String> {
    position(head, name).ok_or_else(|| format!("has no feature {:?}; correct that name in the options", shown(name)))
}

/// Returns the start of a text from a file, for an error message.
fn shown(text: &str) -> Cow<'_, str> {
    abbreviate(text, 60)
}

fn damaged(reason: impl std::fmt::Display) -> String {
    format!("is damaged: {reason}; save the model again with save_model()")
}

/// Checks the names of a model's features, and returns the features without categories.
fn features<S: AsRef<str>>(names: impl Iterator<Item = S>) -> Result<Vec<Feature>, String> {
    let mut features: Vec<Feature> = Vec::new();
    for name in names {
        let name = name.as_ref();
        if features.len() == MODEL_FEATURES_MAX {
            return Err(format!("has more than {MODEL_FEATURES_MAX} features; train with fewer features"));
        } else if !(1..=NAME_BYTES_MAX).contains(&name.len()) {
            return Err(format!(
                "has the feature {:?}, whose name must be 1 to {NAME_BYTES_MAX} bytes long; rename the column, and \
                 train again",
                shown(name)
            ));
        } else if features.iter().any(|feature| feature.name == name) {
            return Err(format!("has two features named {name:?}; rename a column, and train again"));
        }
        features.push(Feature { name: name.to_owned(), categories: None, is_coded: false });
    }
    if features.is_empty() { Err(damaged("it has no features")) } else { Ok(features) }
}

/// Builds a feature's categories from their names in the order of the codes. A name's flag is true unless it was text.
fn categories(feature: &str, names: Vec<(String, bool)>) -> Result<Categories, String> {
    let is_typed = names.iter().any(|(_, is_typed)| *is_typed);
    let mut codes: Vec<(String, u32)> = names.into_iter().map(|(name, _)| name).zip(0..).collect();
    codes.sort_unstable();
    match codes.windows(2).find(|pair| pair[0].0 == pair[1].0) {
        Some(pair) => Err(format!(
            "has two categories of {:?} that are named {:?}; give each category a unique name",
            shown(feature),
            shown(&pair[0].0)
        )),
        None => Ok(Categories { codes, is_typed }),
    }
}

/// Refuses a model with several outputs.
fn check_outputs(count: &str, what: &str) -> Result<(), String> {
    match count {
        "0" | "1" => Ok(()),
        _ => Err(format!("has {} {what}, and only one output is supported; train one model for each", shown(count))),
    }
}

/// Collects the trees of a model, within the limits.
#[derive(Default)]
struct Trees {
    all: Vec<Arc<Tree>>,
    bytes: usize,
}

impl Trees {
    /// Adds the tree below the node `root`. `node` reads one node, and `features` is the model's number of features.
    fn add(&mut self, root: i64, features: usize, node: impl Fn(i64) -> Result<Node, String>) -> Result<(), String> {
        let number = self.all.len();
        if number == TREES_MAX {
            return Err(format!("has more than {TREES_MAX} trees; train with fewer boosting rounds"));
        }

        let mut builder = Builder { tree: Tree::default(), node: &node, visited: BTreeSet::new(), codes: 0 };
        builder.add(root).map_err(|reason| format!("{reason} (tree {number})"))?;
        let tree = builder.tree;

        let bytes = self.bytes;
        self.bytes += decoded_size(&tree);
        if !tree.is_valid(features) {
            return Err(damaged(format!("tree {number} reads a feature that the model lacks")));
        } else if self.bytes - bytes > MODEL_PART_BYTES_MAX || self.bytes > 2 * MODEL_FILE_BYTES_MAX {
            return Err(TOO_MANY_CATEGORIES.to_owned());
        }

        self.all.push(Arc::new(tree));
        Ok(())
    }

    fn finish(self) -> Result<Vec<Arc<Tree>>, String> {
        if self.all.is_empty() {
            Err("has no trees; train the model before you save it".to_owned())
        } else {
            Ok(self.all)
        }
    }
}

const TOO_MANY_CATEGORIES: &str = "has splits with too many categories; lower max_cat_threshold";

/// Lays out one tree in preorder.
struct Builder<'a> {
    tree: Tree,
    node: &'a dyn Fn(i64) -> Result<Node, String>,
    visited: BTreeSet<i64>,
    /// The number of category codes in the splits so far.
    codes: usize,
}

impl Builder<'_> {
    /// Adds a subtree, and returns the mean and the weight of its leaves. The limit on leaves bounds the recursion.
    fn add(&mut self, id: i64) -> Result<(f64, f64), String> {
        if !self.visited.insert(id) {
            return Err(damaged("a node has two parents"));
        }
        match (self.node)(id)? {
            Node::Leaf(value, weight, linear) => {
                let terms = linear.iter().flat_map(|leaf| leaf.terms.iter().map(|term| term.1).chain([leaf.constant]));
                if !terms.chain([value]).all(f64::is_finite) {
                    return Err("has a leaf that is not a finite number; check the training data for NaN or infinite \
                        labels, and train again"
                        .to_owned());
                }
                self.tree.leaves.push(value);
                self.tree.linear.extend(linear);
                Ok((value, if weight.is_normal() { weight.abs() } else { f64::EPSILON }))
            }
            Node::Split(..) if self.tree.splits.len() + 1 == TREE_LEAVES_MAX => Err(format!(
                "has a tree with more than {TREE_LEAVES_MAX} leaves; lower num_leaves, max_leaves or max_depth"
            )),
            Node::Split(test, [left, right]) => {
                match &test.left {
                    Inputs::AtMost(threshold) if threshold.is_nan() => return Err(damaged("a threshold is NaN")),
                    Inputs::AtMost(_) => {}
                    Inputs::OneOf(codes) => self.codes += codes.len(),
                }
                if self.codes * size_of::<u32>() > MODEL_PART_BYTES_MAX {
                    return Err(TOO_MANY_CATEGORIES.to_owned());
                }

                let index = self.tree.splits.len();
                let first = self.tree.leaves.len();
                self.tree.splits.push(Split { test, left_leaves: 0, mean: 0.0 });
                let (left_mean, left_weight) = self.add(left)?;
                self.tree.splits[index].left_leaves = (self.tree.leaves.len() - first) as u16;
                let (right_mean, right_weight) = self.add(right)?;

                let weight = left_weight + right_weight;
                let mean = left_mean * (left_weight / weight) + right_mean * (right_weight / weight);
                self.tree.splits[index].mean = mean as f32;
                Ok((mean, weight))
            }
        }
    }
}

/// Returns an entry of one of a tree's arrays.
fn at<T: Copy>(array: &[T], index: impl TryInto<usize>) -> Result<T, String> {
    index.try_into().ok().and_then(|index| array.get(index).copied()).ok_or_else(|| damaged("an index is out of range"))
}

/// The warning about a model whose positive rows had more weight in training.
fn reweighted(parameter: &str) -> String {
    format!(
        "The model was trained with {parameter}, so its values are not the real rates. Set calibrate, or train without it."
    )
}
