//! Boosted trees, in the one form to which LightGBM's and XGBoost's files are lowered (docs/adr/0067).

use std::sync::Arc;

use bincode::{Decode, Encode};

use crate::fields::record::choice;
use crate::limits::{MODEL_FEATURES_MAX, TREE_LEAVES_MAX, TREES_MAX};
use crate::value::Value;

/// The magnitude up to which LightGBM reads an input as 0: 1e-35 as a 32-bit float.
const LIGHTGBM_ZERO: f64 = 1e-35_f32 as f64;

/// A tree model. Its value is `link((base + Σ leaves) / divisor)`, with the leaves added in tree order.
#[derive(Clone, Debug, PartialEq)]
pub struct Forest {
    /// The features and the objective.
    pub head: Arc<Head>,
    /// The trees. During an upload there are fewer than [`Head::trees`].
    pub trees: Vec<Arc<Tree>>,
}

/// The part of a [`Forest`] that all trees share.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct Head {
    /// The library that trained the model.
    pub library: Library,
    /// The library's name of the objective, such as `binary:logistic`.
    pub objective: String,
    /// The function from the sum of the leaves to the model's value.
    pub link: Link,
    /// The number to which the leaves are added.
    pub base: f64,
    /// The number that divides the sum: 1, or the number of trees in a random forest.
    pub divisor: f64,
    /// The number that stood for a missing value in training, if it was not NaN.
    pub missing: Option<f64>,
    /// The features, in the order of the training data's columns.
    pub features: Vec<Feature>,
    /// The number of trees.
    pub trees: u32,
}

choice! {
    /// A library that trains boosted trees.
    pub enum Library {
        /// LightGBM, which compares 64-bit floats.
        LightGbm => "lightgbm",
        /// XGBoost, which compares 32-bit floats.
        XgBoost => "xgboost",
    }
}

/// The function from the sum `z` of the leaves to a model's value.
#[derive(Clone, Copy, Debug, PartialEq, Encode, Decode)]
pub enum Link {
    /// `z`.
    Identity,
    /// `1 / (1 + e^(−s·z))` with the given slope `s`. Only this link gives a probability.
    Logistic(f64),
    /// `e^z`.
    Exp,
    /// `ln(1 + e^z)`.
    Softplus,
    /// `z · |z|`.
    SignedSquare,
}

/// One input of a model.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct Feature {
    /// The name of the column in training.
    pub name: String,
    /// The names of the feature's categories; `None` if the trees read the value itself.
    pub categories: Option<Categories>,
    /// True if the value itself is the code of a category.
    pub is_coded: bool,
}

/// The names of a feature's categories. The trees read a category's *code*, its place in the trainer's list.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct Categories {
    /// Each name with its code, sorted by name. Numbers and booleans are written as [`Categories::name_of`] does.
    pub codes: Vec<(String, u32)>,
    /// True if the trainer's list had numbers or booleans. Then the text `007` finds the category 7.
    pub is_typed: bool,
}

/// The reason why the trees read a feature as missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Absence {
    /// The value is null or empty.
    Missing,
    /// The value is a category that training did not have.
    Unseen,
    /// The value is a list, an object, or text where the model needs a number.
    WrongType,
}

/// A binary tree in preorder. A subtree with `n` leaves has `n − 1` splits, so a split needs no pointers to its children.
#[derive(Clone, Debug, Default, PartialEq, Encode, Decode)]
pub struct Tree {
    /// The splits: the root, then its left subtree, then its right subtree.
    pub splits: Vec<Split>,
    /// The values of the leaves, from left to right.
    pub leaves: Vec<f64>,
    /// The linear model of each leaf. Empty if the leaves are constant.
    pub linear: Vec<LinearLeaf>,
}

/// An inner node of a [`Tree`].
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct Split {
    /// The test that sends an input to the left or to the right.
    pub test: Test,
    /// The number of leaves in the left subtree.
    pub left_leaves: u16,
    /// The mean of the leaves below the split, weighted by their training data. Only explanations read it.
    pub mean: f32,
}

/// The test of a [`Split`].
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct Test {
    /// The index of the feature.
    pub feature: u16,
    /// The inputs that go left.
    pub left: Inputs,
    /// True if a missing input goes left.
    pub is_missing_left: bool,
    /// True if 0 counts as missing.
    pub is_zero_missing: bool,
}

/// A set of inputs.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub enum Inputs {
    /// The numbers up to and including a threshold.
    AtMost(f64),
    /// The numbers whose whole part is one of these codes, which are sorted.
    OneOf(Arc<[u32]>),
}

/// A leaf whose value is `constant + Σ coefficient · input`, unless one of those inputs is missing.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct LinearLeaf {
    /// The intercept.
    pub constant: f64,
    /// Each term's feature index and coefficient.
    pub terms: Vec<(u16, f64)>,
}

/// The leaves below a split: `first..middle` on its left, and `middle..end` on its right.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Span {
    pub(crate) first: usize,
    pub(crate) middle: usize,
    pub(crate) end: usize,
}

impl Categories {
    /// Returns the name of a number, a boolean or a text; `None` for other values.
    pub fn name_of(value: &Value) -> Option<String> {
        match value {
            Value::Text(text) => Some(text.to_string()),
            // Adding 0 turns −0 into 0.
            Value::Number(number) => Some((number + 0.0).to_string()),
            Value::Bool(flag) => Some(flag.to_string()),
            Value::Null | Value::List(_) | Value::Map(_) => None,
        }
    }

    fn find(&self, name: &str) -> Option<u32> {
        self.codes.binary_search_by(|(own, _)| own.as_str().cmp(name)).ok().map(|index| self.codes[index].1)
    }

    fn code(&self, value: &Value) -> Result<u32, Absence> {
        let named = |value: &Value| Some(self.find(&Categories::name_of(value)?));
        let found = match value.as_text() {
            Some(text) => self.find(text).or_else(|| named(&parsed(text).filter(|_| self.is_typed)?)?),
            None if value.is_null() => None,
            // An export writes a boolean as 1 or 0.
            None => named(value).ok_or(Absence::WrongType)?.or_else(|| named(&Value::Number(number(value).ok()?))?),
        };
        found.ok_or(if value.is_missing() { Absence::Missing } else { Absence::Unseen })
    }
}

/// Reads text as a CSV reader does before training: as a boolean or a number, if it is one.
fn parsed(text: &str) -> Option<Value> {
    let flag = [true, false].into_iter().find(|flag| text.eq_ignore_ascii_case(if *flag { "true" } else { "false" }));
    flag.map(Value::Bool).or_else(|| text.trim().parse().ok().map(Value::Number))
}

fn number(value: &Value) -> Result<f64, Absence> {
    match value {
        Value::Number(number) if number.is_nan() => Err(Absence::Missing),
        Value::Number(number) => Ok(*number),
        Value::Bool(flag) => Ok(f64::from(u8::from(*flag))),
        _ if value.is_missing() => Err(Absence::Missing),
        Value::Text(text) => number(&parsed(text).ok_or(Absence::WrongType)?),
        Value::Null | Value::List(_) | Value::Map(_) => Err(Absence::WrongType),
    }
}

impl Head {
    /// Converts the value of a feature to the number that the trees read, rounded as the library rounds it.
    ///
    /// # Errors
    /// The reason why the trees must read the value as missing, which is NaN.
    pub fn input(&self, feature: usize, value: &Value) -> Result<f64, Absence> {
        let input = match &self.features[feature].categories {
            Some(categories) => f64::from(categories.code(value)?),
            None => number(value)?,
        };
        let input = match self.library {
            Library::LightGbm if input.abs() <= LIGHTGBM_ZERO => 0.0,
            Library::LightGbm => input,
            Library::XgBoost => f64::from(input as f32),
        };
        match self.library {
            _ if Some(input) == self.missing => Err(Absence::Missing),
            // Unlike LightGBM, XGBoost does not cut −0.5 to the code 0.
            Library::XgBoost if self.features[feature].is_coded && input < 0.0 => Ok(-1.0),
            Library::LightGbm | Library::XgBoost => Ok(input),
        }
    }

    /// Returns the model's value for a sum that began with [`Head::base`]. It is not finite if the sum overflows.
    #[inline]
    pub fn value(&self, sum: f64) -> f64 {
        let z = sum / self.divisor;
        match self.link {
            Link::Identity => z,
            Link::Logistic(slope) => 1.0 / (1.0 + libm::exp(-slope * z)),
            Link::Exp => libm::exp(z),
            Link::Softplus => z.max(0.0) + libm::log1p(libm::exp(-z.abs())),
            Link::SignedSquare => z * z.abs(),
        }
    }

    /// Returns true if the model's value is a probability.
    pub fn is_probability(&self) -> bool {
        matches!(self.link, Link::Logistic(_))
    }

    /// Returns true if the model is within the limits on features and trees.
    pub(crate) fn is_valid(&self) -> bool {
        (1..=MODEL_FEATURES_MAX).contains(&self.features.len()) && (1..=TREES_MAX).contains(&(self.trees as usize))
    }
}

impl Test {
    /// Returns true if `input`, from [`Head::input`], goes left. A missing input is NaN.
    #[inline]
    pub fn goes_left(&self, input: f64) -> bool {
        let is_missing = input.is_nan() | self.is_zero_missing & (input == 0.0);
        let is_left = match &self.left {
            Inputs::AtMost(threshold) => input <= *threshold,
            Inputs::OneOf(codes) => u32::try_from(input as i64).is_ok_and(|code| codes.binary_search(&code).is_ok()),
        };
        if is_missing { self.is_missing_left } else { is_left }
    }
}

impl Tree {
    /// Returns the index of the leaf that `inputs` reach. Calls `pass` with each split on the way.
    #[inline]
    fn walk(&self, inputs: &[f64], mut pass: impl FnMut(&Split)) -> usize {
        let mut node = 0;
        let mut first = 0;
        let mut leaves = self.leaves.len();
        while leaves > 1 {
            let split = &self.splits[node];
            pass(split);
            let left = usize::from(split.left_leaves);
            (node, first, leaves) = match split.test.goes_left(inputs[usize::from(split.test.feature)]) {
                true => (node + 1, first, left),
                false => (node + left, first + left, leaves - left),
            };
        }
        first
    }

    fn value(&self, inputs: &[f64]) -> f64 {
        let leaf = self.walk(inputs, |_| {});
        let linear = self.linear.get(leaf).and_then(|LinearLeaf { constant, terms }| {
            terms.iter().try_fold(*constant, |sum, (feature, coefficient)| {
                Some(inputs[usize::from(*feature)])
                    .filter(|input| !input.is_nan())
                    .map(|input| sum + coefficient * input)
            })
        });
        linear.unwrap_or(self.leaves[leaf])
    }

    /// Returns the leaves below each split. Ends early if the tree is malformed.
    pub(crate) fn spans(&self) -> impl Iterator<Item = Span> {
        let mut open = vec![(0, self.leaves.len())];
        self.splits.iter().map_while(move |split| {
            let (first, end) = open.pop()?;
            let middle = first + usize::from(split.left_leaves);
            open.extend([(middle, end), (first, middle)].into_iter().filter(|(first, end)| first + 1 < *end));
            (first < middle && middle < end).then_some(Span { first, middle, end })
        })
    }

    /// Returns true if the tree is well formed, and reads only the first `features` features.
    pub fn is_valid(&self, features: usize) -> bool {
        let linear = self.linear.iter().flat_map(|leaf| &leaf.terms).map(|(feature, _)| *feature);
        self.leaves.len() == self.splits.len() + 1
            && self.leaves.len() <= TREE_LEAVES_MAX
            && [0, self.leaves.len()].contains(&self.linear.len())
            && self.spans().count() == self.splits.len()
            && self.splits.iter().map(|split| split.test.feature).chain(linear).all(|read| usize::from(read) < features)
    }
}

impl Forest {
    /// Returns the model's value by walking every tree. `inputs` has one number from [`Head::input`] for each feature.
    pub fn value(&self, inputs: &[f64]) -> f64 {
        self.head.value(self.trees.iter().fold(self.head.base, |sum, tree| sum + tree.value(inputs)))
    }

    /// Returns how far each feature moves the sum of the leaves from its mean, before the link. Each split on a path is
    /// credited with the change of the mean leaf value (Saabas, *Interpreting random forests*, 2014).
    pub fn effects(&self, inputs: &[f64]) -> Vec<f64> {
        let mut effects = vec![0.0; inputs.len()];
        for tree in &self.trees {
            let mut above: Option<(u16, f64)> = None;
            let mut credit = |above: Option<(u16, f64)>, mean: f64| {
                if let Some((feature, before)) = above {
                    effects[usize::from(feature)] += (mean - before) / self.head.divisor;
                }
            };
            let leaf = tree.walk(inputs, |split| {
                credit(above.replace((split.test.feature, split.mean.into())), split.mean.into());
            });
            credit(above, tree.leaves[leaf]);
        }
        effects
    }
}
