//! XGBoost's model document, as `save_model` writes it in JSON or UBJSON, from version 2.1 to 3.5.

use std::fmt;
use std::marker::PhantomData;
use std::ops::Deref;

use proffer_engine::fields::fault::abbreviate;
use proffer_engine::forest::{Categories, Head, Inputs, Library, Link, Test};
use proffer_engine::limits::MODEL_FEATURES_MAX;
use serde::Deserialize;
use serde::de::{Deserializer, Error, IgnoredAny, SeqAccess, Visitor};

use super::{FileOptions, Node, Read, Trees, at, categories, check_outputs, damaged, features, reweighted, shown};
use crate::limits::MODEL_PART_BYTES_MAX;

/// The first version whose offsets of category names count bytes. Earlier ones count characters.
const BYTE_OFFSETS: [u32; 2] = [3, 4];
/// The first version that keeps a starting probability away from 0 and 1.
const CLAMPED_BASE: [u32; 2] = [3, 2];
/// The values of an encoding's `type` for unsigned numbers of 16 and 32 bits. UBJSON has them in lists of signed numbers.
const UNSIGNED_16: u8 = 12;
const UNSIGNED_32: u8 = 14;
/// The least distance of a clamped probability from 0 and 1.
const PROBABILITY_MARGIN: f32 = 1e-6;

#[derive(Deserialize)]
pub(super) struct Document {
    learner: Option<Learner>,
    /// Only LightGBM's `dump_model` has this field.
    tree_info: Option<IgnoredAny>,
    #[serde(default)]
    version: Limited<u32, 3>,
}

#[derive(Deserialize)]
struct Learner {
    #[serde(default)]
    attributes: Attributes,
    #[serde(default)]
    feature_names: Limited<String, MODEL_FEATURES_MAX>,
    gradient_booster: Booster,
    learner_model_param: Parameters,
    objective: Objective,
}

#[derive(Default, Deserialize)]
struct Attributes {
    best_iteration: Option<String>,
}

#[derive(Deserialize)]
struct Parameters {
    base_score: String,
    num_class: String,
    num_feature: String,
    num_target: Option<String>,
}

#[derive(Deserialize)]
struct Objective {
    name: String,
    reg_loss_param: Option<LossParameters>,
}

#[derive(Deserialize)]
struct LossParameters {
    scale_pos_weight: Option<String>,
}

/// With dropout, the trees are in `gbtree` up to version 3.2, and the weights are here up to 3.3.
#[derive(Deserialize)]
struct Booster {
    name: String,
    model: Option<Model>,
    gbtree: Option<Box<Booster>>,
    weight_drop: Option<Vec<f32>>,
}

#[derive(Deserialize)]
struct Model {
    #[serde(default)]
    trees: Vec<Tree>,
    #[serde(default)]
    iteration_indptr: Vec<u32>,
    weight_drop: Option<Vec<f32>>,
    cats: Option<Encodings>,
    gbtree_model_param: Option<Counts>,
}

#[derive(Deserialize)]
struct Counts {
    num_trees: String,
}

#[derive(Deserialize)]
struct Encodings {
    enc: Limited<Encoding, MODEL_FEATURES_MAX>,
}

/// The category names of one feature: whole numbers in `values`, or texts that `offsets` cut out of the bytes.
#[derive(Deserialize)]
struct Encoding {
    r#type: Option<u8>,
    offsets: Option<Limited<usize, MODEL_PART_BYTES_MAX>>,
    #[serde(default, alias = "utf8_bytes")]
    values: Limited<i64, MODEL_PART_BYTES_MAX>,
}

#[derive(Deserialize)]
struct Tree {
    tree_param: TreeParameters,
    left_children: Vec<i32>,
    right_children: Vec<i32>,
    split_indices: Vec<u32>,
    /// A split's threshold, or a leaf's value. Null stands for NaN.
    split_conditions: Vec<Option<f32>>,
    split_type: Vec<u8>,
    default_left: Vec<u8>,
    #[serde(default)]
    sum_hessian: Vec<Option<f32>>,
    categories: Vec<u32>,
    categories_nodes: Vec<i32>,
    categories_segments: Vec<u32>,
    categories_sizes: Vec<u32>,
}

#[derive(Deserialize)]
struct TreeParameters {
    size_leaf_vector: String,
}

/// A list of at most `N` items. Without a limit, small items in a file could take many times their size in memory.
struct Limited<T, const N: usize>(Vec<T>);

impl<T, const N: usize> Default for Limited<T, N> {
    fn default() -> Self {
        Limited(Vec::new())
    }
}

impl<T, const N: usize> Deref for Limited<T, N> {
    type Target = [T];

    fn deref(&self) -> &[T] {
        &self.0
    }
}

impl<'de, T: Deserialize<'de>, const N: usize> Deserialize<'de> for Limited<T, N> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Items<T, const N: usize>(PhantomData<T>);
        impl<'de, T: Deserialize<'de>, const N: usize> Visitor<'de> for Items<T, N> {
            type Value = Limited<T, N>;

            fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
                formatter.write_str("a list")
            }

            fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Self::Value, A::Error> {
                let all = std::iter::from_fn(|| items.next_element().transpose())
                    .take(N + 1)
                    .collect::<Result<Vec<_>, _>>()?;
                let what = if N == MODEL_FEATURES_MAX { "features" } else { "items in a list" };
                if all.len() > N {
                    Err(Error::custom(format!("the model has more than {N} {what}")))
                } else {
                    Ok(Limited(all))
                }
            }
        }
        deserializer.deserialize_seq(Items(PhantomData))
    }
}

/// Describes an error of either format. The message of a wrong type quotes the value, which can be long.
pub(super) fn unreadable(error: impl ToString) -> String {
    let message = error.to_string();
    format!(
        "is not a supported XGBoost model: {}; upload an unmodified file from save_model(), \
         and train a smaller model if that file is refused too",
        abbreviate(&message, 200)
    )
}

/// Reads XGBoost's JSON, which may have the words `NaN` and `Infinity` for numbers.
pub(super) fn from_json(file: &[u8]) -> Result<Document, String> {
    let mut json = Vec::with_capacity(file.len());
    let mut rest = file;
    let mut is_quoted = false;
    while let [byte, after @ ..] = rest {
        let (taken, written): (usize, &[u8]) = match byte {
            b'\\' if !after.is_empty() => (2, &rest[..2]),
            b'N' if !is_quoted && rest.starts_with(b"NaN") => (3, b"null"),
            // No 32-bit input is larger.
            b'I' if !is_quoted && rest.starts_with(b"Infinity") => (8, b"3.4028235E38"),
            _ => (1, &rest[..1]),
        };
        is_quoted ^= *byte == b'"';
        json.extend_from_slice(written);
        rest = &rest[taken..];
    }
    serde_json::from_slice(&json).map_err(unreadable)
}

pub(super) fn lower(document: Document, options: &FileOptions) -> Result<Read, String> {
    let Some(Learner { attributes, feature_names, gradient_booster, learner_model_param: parameters, objective }) =
        document.learner
    else {
        let what = if document.tree_info.is_some() { "LightGBM's JSON dump" } else { "not an XGBoost model" };
        return Err(format!("is {what}; write the file with save_model()"));
    };
    if options.category_columns.is_some() {
        return Err(
            "is an XGBoost model, and the option categoryColumns is only for LightGBM; remove the option".to_owned()
        );
    }

    check_outputs(&parameters.num_class, "classes")?;
    check_outputs(parameters.num_target.as_deref().unwrap_or("1"), "targets")?;
    let link = link(&objective.name)?;

    let Booster { name, model, gbtree, weight_drop } = gradient_booster;
    let model = model.or(gbtree.and_then(|inner| inner.model)).filter(|_| name == "gbtree" || name == "dart");
    let model = model.ok_or_else(|| {
        format!("has the booster {:?}, and only trees are supported; train with gbtree or dart", shown(&name))
    })?;

    let count: usize = parameters.num_feature.parse().map_err(|_| damaged("num_feature is not a number"))?;
    let mut features = match feature_names.len() {
        0 => features((0..count).map(|number| format!("f{number}")))?,
        named if named == count => features(feature_names.iter())?,
        _ => return Err(damaged("the number of feature names is wrong")),
    };

    let version: [u32; 2] = document.version.first_chunk().copied().unwrap_or_default();
    for (feature, encoding) in features.iter_mut().zip(model.cats.iter().flat_map(|cats| cats.enc.iter())) {
        if !options.categories.contains_key(&feature.name) && !options.category_codes.contains(&feature.name) {
            feature.categories = encoding.categories(&feature.name, version >= BYTE_OFFSETS)?;
        }
    }

    let weights = weight_drop.as_ref().or(model.weight_drop.as_ref()).filter(|weights| !weights.is_empty());
    if model.gbtree_model_param.as_ref().is_none_or(|counts| counts.num_trees.parse() != Ok(model.trees.len()))
        || weights.map_or(name == "dart", |weights| weights.len() != model.trees.len())
    {
        return Err(damaged("the number of trees or of their weights is wrong"));
    }

    let mut kept = model.trees.len();
    let mut warnings = Vec::new();
    if let Some(best) = attributes.best_iteration.filter(|_| !options.all_trees) {
        let best: u32 = best.parse().map_err(|_| damaged("best_iteration is not a number"))?;
        kept = kept.min(at(&model.iteration_indptr, u64::from(best) + 1)? as usize);
    }
    if kept < model.trees.len() {
        warnings.push(format!(
            "Training stopped early, so the first {kept} of {} trees are used, as in predict_proba. Booster.predict uses \
             all trees: for that, set --all-trees (allTrees).",
            model.trees.len()
        ));
    }

    let mut trees = Trees::default();
    for (number, tree) in model.trees.iter().enumerate().take(kept) {
        check_outputs(&tree.tree_param.size_leaf_vector, "values in each leaf")?;
        trees.add(0, count, |node| tree.node(node, weights.map_or(1.0, |weights| weights[number])))?;
    }

    if objective
        .reg_loss_param
        .and_then(|loss| loss.scale_pos_weight?.parse::<f64>().ok())
        .is_some_and(|weight| weight != 1.0)
    {
        warnings.push(reweighted("scale_pos_weight"));
    }

    let trees = trees.finish()?;
    let head = Head {
        library: Library::XgBoost,
        objective: objective.name,
        link,
        base: base(&parameters.base_score, link, if version >= CLAMPED_BASE { PROBABILITY_MARGIN } else { 0.0 })?,
        divisor: 1.0,
        missing: options.missing.map(|missing| f64::from(missing as f32)),
        features,
        trees: trees.len() as u32,
    };
    Ok(Read { head, trees, has_names: !feature_names.is_empty(), warnings })
}

/// Returns the link of an objective. The list is closed, because a name does not tell: `reg:squaredlog1perror` has a link.
fn link(objective: &str) -> Result<Link, String> {
    Ok(match objective {
        "binary:logistic" | "reg:logistic" => Link::Logistic(1.0),
        "count:poisson" | "reg:gamma" | "reg:tweedie" => Link::Exp,
        "reg:squarederror"
        | "reg:absoluteerror"
        | "reg:pseudohubererror"
        | "reg:squaredlogerror"
        | "reg:quantileerror"
        | "reg:expectileerror"
        | "binary:logitraw"
        | "rank:ndcg"
        | "rank:pairwise"
        | "rank:map" => Link::Identity,
        _ => {
            return Err(format!(
                "has the objective {:?}, which is not supported; train with an objective such as binary:logistic or \
                 reg:squarederror",
                shown(objective)
            ));
        }
    })
}

/// Converts `base_score`, which is on the scale of the model's value, to the scale of the leaves. A probability first
/// gets a distance of `margin` from 0 and 1.
fn base(text: &str, link: Link, margin: f32) -> Result<f64, String> {
    let score = text.trim_start_matches('[').trim_end_matches(']').parse::<f32>().unwrap_or(f32::NAN);
    let base = match link {
        Link::Logistic(_) if (0.0..=1.0).contains(&score) => {
            // Near 1, the rounding of this quotient to 32 bits changes the result.
            -f64::from(1.0 / score.clamp(margin, 1.0 - margin) - 1.0).ln()
        }
        Link::Logistic(_) => f64::NAN,
        Link::Exp => f64::from(score).ln(),
        Link::Identity | Link::Softplus | Link::SignedSquare => score.into(),
    };
    // XGBoost keeps the base as a 32-bit float. Rounding also hides the last bit of this machine's logarithm.
    let base = f64::from(base as f32);
    // A count model that saw only zeros starts at ln 0.
    if base < f64::INFINITY { Ok(base) } else { Err(damaged(format!("base_score is {:?}", shown(text)))) }
}

impl Encoding {
    fn categories(&self, feature: &str, has_byte_offsets: bool) -> Result<Option<Categories>, String> {
        let names: Vec<(String, bool)> = match &self.offsets {
            None => {
                let bits = match self.r#type {
                    Some(UNSIGNED_16) => u16::MAX.into(),
                    Some(UNSIGNED_32) => u32::MAX.into(),
                    Some(_) | None => -1_i64,
                };
                self.values.iter().map(|number| ((number & bits).to_string(), true)).collect()
            }
            Some(offsets) => {
                // The bytes are signed up to version 3.4.
                let bytes: Vec<u8> = self.values.iter().map(|byte| *byte as u8).collect();
                if !has_byte_offsets && !bytes.is_ascii() {
                    return Err(format!(
                        "has category names of {feature:?} outside ASCII, which XGBoost saves wrongly before version \
                         3.4; train with a newer version, or give the names with --categories (categories)"
                    ));
                }
                let name =
                    |ends: &[usize]| Some((str::from_utf8(bytes.get(ends[0]..ends[1])?).ok()?.to_owned(), false));
                offsets
                    .windows(2)
                    .map(name)
                    .collect::<Option<_>>()
                    .ok_or_else(|| damaged("a category name is invalid"))?
            }
        };
        (!names.is_empty()).then(|| categories(feature, names)).transpose()
    }
}

impl Tree {
    /// Reads one node. `weight` is the tree's dropout weight.
    fn node(&self, node: i64, weight: f32) -> Result<Node, String> {
        let left = at(&self.left_children, node)?.into();
        let right = at(&self.right_children, node)?.into();
        let condition = at(&self.split_conditions, node)?.unwrap_or(f32::NAN);
        if left == -1 {
            let cover = at(&self.sum_hessian, node).ok().flatten().unwrap_or(1.0);
            return Ok(Node::Leaf(f64::from(condition * weight), cover.into(), None));
        }

        let feature = at(&self.split_indices, node)?;
        let is_missing_left = at(&self.default_left, node)? != 0;
        let test = |left, is_missing_left| Test {
            feature: feature.try_into().unwrap_or(u16::MAX),
            left,
            is_missing_left,
            is_zero_missing: false,
        };

        match at(&self.split_type, node)? {
            // XGBoost goes left if `x < threshold`, and `x` is a 32-bit float.
            0 => Ok(Node::Split(test(Inputs::AtMost(condition.next_down().into()), is_missing_left), [left, right])),
            // XGBoost sends the listed categories right, so the children change places.
            1 => Ok(Node::Split(test(Inputs::OneOf(self.codes(node)?.into()), !is_missing_left), [right, left])),
            _ => Err(damaged("a split has an unknown split_type")),
        }
    }

    fn codes(&self, node: i64) -> Result<Vec<u32>, String> {
        let set =
            self.categories_nodes.binary_search(&(node as i32)).map_err(|_| damaged("a split has no categories"))?;
        let start = at(&self.categories_segments, set)? as usize;
        let size = at(&self.categories_sizes, set)? as usize;
        let codes =
            self.categories.get(start..start + size).ok_or_else(|| damaged("a set of categories is out of range"))?;
        let mut codes = codes.to_vec();
        codes.sort_unstable();
        Ok(codes)
    }
}
