//! LightGBM's text format, as `Booster.save_model` writes it.

use std::collections::BTreeMap;
use std::str::FromStr;

use proffer_engine::collections::CollectByInsert;
use proffer_engine::forest::{Categories, Head, Inputs, Library, LinearLeaf, Link, Test};
use proffer_engine::limits::{MODEL_FEATURES_MAX, TREE_LEAVES_MAX};
use proffer_engine::value::Value;

use super::{
    FileOptions, Node, Read, Trees, at, categories, check_outputs, damaged, features, find, reweighted, shown,
};
use crate::limits::MODEL_PART_BYTES_MAX;

/// The bits of a split's `decision_type`.
const CATEGORICAL: u8 = 1;
const DEFAULT_LEFT: u8 = 2;

const NAME_COLUMNS: &str = "name all columns of the type category with --category-columns (categoryColumns)";

/// The `key=value` lines of the header or of one tree.
struct Section<'a>(BTreeMap<&'a str, &'a str>);

impl<'a> Section<'a> {
    fn new(text: &'a str) -> Result<Self, String> {
        // A real section has about 20 lines.
        let mut lines = text.lines().filter(|line| !line.is_empty());
        let section =
            lines.by_ref().take(100).map(|line| line.split_once('=').unwrap_or((line, ""))).collect_by_insert();
        lines.next().map_or(Ok(Section(section)), |_| Err(damaged("a section has too many lines")))
    }

    fn text(&self, key: &str) -> Result<&'a str, String> {
        self.0.get(key).copied().ok_or_else(|| damaged(format!("the line {key} is missing")))
    }

    /// Returns the numbers on a line, or none if the line is missing.
    fn numbers<T: FromStr>(&self, key: &str) -> Result<Vec<T>, String> {
        let line = self.0.get(key).copied().unwrap_or_default();
        let mut numbers = Vec::new();
        for word in line.split_ascii_whitespace().take(MODEL_PART_BYTES_MAX) {
            let number = word.parse::<T>().map_err(|_| damaged(format!("the line {key} has an invalid number")))?;
            numbers.push(number);
        }
        Ok(numbers)
    }
}

pub(super) fn read(file: &[u8], options: &FileOptions) -> Result<Read, String> {
    if options.missing.is_some() || options.all_trees {
        return Err(
            "is a LightGBM model, and the options missing and allTrees are only for XGBoost; remove them".to_owned()
        );
    }

    let text = str::from_utf8(file).map_err(|_| damaged("the text is not UTF-8"))?;
    let (model, rest) = text.split_once("\nend of trees").ok_or_else(|| damaged("it ends before the last tree"))?;
    let (parameters, rest) =
        rest.split_once("\nend of parameters").ok_or_else(|| damaged("it ends before the last parameter"))?;
    let parameter = |name: &str| {
        parameters
            .lines()
            .find_map(|line| line.strip_prefix('[')?.strip_prefix(name)?.strip_prefix(": ")?.strip_suffix(']'))
    };

    let mut sections = model.split("\nTree=");
    let header = Section::new(sections.next().unwrap_or_default())?;
    check_outputs(header.text("num_class")?, "classes")?;
    check_outputs(header.text("num_tree_per_iteration")?, "trees in each iteration")?;
    let objective = header.text("objective").map_err(
        |_| "has a custom objective, which is not supported; train with a built-in objective, such as binary",
    )?;
    let link = link(objective)?;

    let features = features(header.text("feature_names")?.split(' '))?;
    if header.text("max_feature_idx")?.parse() != Ok(features.len() - 1) {
        return Err(damaged("the number of feature names is wrong"));
    }

    let mut trees = Trees::default();
    for section in sections {
        add_tree(&Section::new(section)?, features.len(), &mut trees)?;
    }
    let trees = trees.finish()?;
    if header.0.get("tree_sizes").is_some_and(|sizes| sizes.split_ascii_whitespace().count() != trees.len()) {
        return Err(damaged("the number of trees differs from that of tree_sizes"));
    }

    let has_names = features.iter().zip(0..).any(|(feature, number)| feature.name != format!("Column_{number}"));
    let mut head = Head {
        library: Library::LightGbm,
        objective: objective[..objective.floor_char_boundary(60)].to_owned(),
        link,
        base: 0.0,
        divisor: if header.0.contains_key("average_output") { trees.len() as f64 } else { 1.0 },
        missing: None,
        features,
        trees: trees.len() as u32,
    };

    name_categories(&mut head, rest, parameter("categorical_feature").unwrap_or_default(), options)?;
    check_codes(&head, header.text("feature_infos").unwrap_or_default())?;

    let reweighting = [("is_unbalance", "0"), ("scale_pos_weight", "1")];
    let reweighting =
        reweighting.into_iter().filter(|(name, neutral)| parameter(name).is_some_and(|value| value != *neutral));
    Ok(Read { head, trees, has_names, warnings: reweighting.map(|(name, _)| reweighted(name)).collect() })
}

fn link(objective: &str) -> Result<Link, String> {
    let (name, arguments) = objective.split_once(' ').unwrap_or((objective, ""));
    Ok(match name {
        "binary" => {
            let slope = arguments.strip_prefix("sigmoid:").and_then(|slope| slope.parse::<f64>().ok());
            Link::Logistic(
                slope
                    .filter(|slope| slope.is_normal() && *slope > 0.0)
                    .ok_or_else(|| damaged("the sigmoid is invalid"))?,
            )
        }
        "cross_entropy" => Link::Logistic(1.0),
        "cross_entropy_lambda" => Link::Softplus,
        "poisson" | "gamma" | "tweedie" => Link::Exp,
        "regression" | "regression_l1" | "huber" | "fair" | "quantile" | "mape" if arguments == "sqrt" => {
            Link::SignedSquare
        }
        "regression" | "regression_l1" | "huber" | "fair" | "quantile" | "mape" | "lambdarank" | "rank_xendcg" => {
            Link::Identity
        }
        _ => {
            return Err(format!(
                "has the objective {:?}, which is not supported; train with an objective such as binary, regression \
                 or lambdarank",
                shown(name)
            ));
        }
    })
}

fn add_tree(tree: &Section<'_>, features: usize, trees: &mut Trees) -> Result<(), String> {
    let values = tree.numbers::<f64>("leaf_value")?;
    let counts = tree.numbers::<f64>("leaf_count")?;
    let read = tree.numbers::<u16>("split_feature")?;
    let kinds = tree.numbers::<u8>("decision_type")?;
    let left = tree.numbers::<i64>("left_child")?;
    let right = tree.numbers::<i64>("right_child")?;
    let thresholds = tree.numbers::<f64>("threshold")?;
    let bounds = tree.numbers::<usize>("cat_boundaries")?;
    let words = tree.numbers::<u32>("cat_threshold")?;
    let linear = linear_leaves(tree)?;

    if tree.text("num_leaves")?.parse() != Ok(values.len()) || read.len() + 1 != values.len() {
        return Err(damaged(format!("tree {} has the wrong number of leaves", trees.all.len())));
    }

    let codes = |set: f64| {
        let set = words.get(at(&bounds, set as i64)?..at(&bounds, (set as i64).saturating_add(1))?);
        let set = set.ok_or_else(|| damaged("a set of categories is out of range"))?;
        let bits = set.iter().zip(0..).filter(|(word, _)| **word != 0);
        let codes = bits
            .flat_map(|(word, index)| (0..32).filter(move |bit| word >> bit & 1 == 1).map(move |bit| index * 32 + bit));
        Ok::<_, String>(codes.take(MODEL_PART_BYTES_MAX).collect())
    };

    // A negative child `c` is the leaf `!c`.
    trees.add(if values.len() == 1 { -1 } else { 0 }, features, |node| {
        if node < 0 {
            let linear = linear
                .as_ref()
                .map(|leaves| leaves.get(!node as usize).cloned().ok_or_else(|| damaged("a linear leaf is missing")));
            return Ok(Node::Leaf(at(&values, !node)?, at(&counts, !node).unwrap_or(1.0), linear.transpose()?));
        }

        let kind = at(&kinds, node)?;
        let threshold = at(&thresholds, node)?;
        let feature = at(&read, node)?;
        let (inputs, is_missing_left, is_zero_missing) = match kind >> 2 {
            0..=2 if kind & CATEGORICAL != 0 => (Inputs::OneOf(codes(threshold)?), false, false),
            // Training had no missing values, so a missing value is compared as 0.
            0 => (Inputs::AtMost(threshold), 0.0 <= threshold, false),
            missing @ (1 | 2) => (Inputs::AtMost(threshold), kind & DEFAULT_LEFT != 0, missing == 1),
            _ => return Err(damaged("a split has an unknown decision_type")),
        };
        Ok(Node::Split(
            Test { feature, left: inputs, is_missing_left, is_zero_missing },
            [at(&left, node)?, at(&right, node)?],
        ))
    })?;

    let reached = trees.all.last().map_or(0, |tree| tree.leaves.len());
    if reached == values.len() { Ok(()) } else { Err(damaged("a leaf cannot be reached")) }
}

/// Returns the linear models of a tree's leaves; `None` if the leaves are constant.
fn linear_leaves(tree: &Section<'_>) -> Result<Option<Vec<LinearLeaf>>, String> {
    if tree.0.get("is_linear").is_none_or(|flag| *flag == "0") {
        return Ok(None);
    }
    let mut terms = tree.numbers::<u16>("leaf_features")?.into_iter().zip(tree.numbers::<f64>("leaf_coeff")?);
    let leaves = tree.numbers::<f64>("leaf_const")?.into_iter().zip(tree.numbers::<usize>("num_features")?);
    let leaves = leaves.take(TREE_LEAVES_MAX).map(|(constant, count)| {
        let terms: Vec<_> = terms.by_ref().take(count.min(MODEL_FEATURES_MAX)).collect();
        if terms.len() == count {
            Ok(LinearLeaf { constant, terms })
        } else {
            Err(damaged("a linear leaf lacks a term"))
        }
    });
    leaves.collect::<Result<_, _>>().map(Some)
}

/// Refuses a feature that had a code in training for which its list has no name: the list belongs to another column.
/// `infos` has a word for each feature, which for a categorical one lists its codes, such as `-1:2:0`.
fn check_codes(head: &Head, infos: &str) -> Result<(), String> {
    for (feature, info) in head.features.iter().zip(infos.split(' ')).filter(|(_, info)| !info.starts_with('[')) {
        let highest = info.split(':').filter_map(|code| code.parse::<usize>().ok()).max();
        if feature.categories.as_ref().zip(highest).is_some_and(|(named, highest)| named.codes.len() <= highest) {
            return Err(format!("has too few category names for {:?}; {NAME_COLUMNS}", feature.name));
        }
    }
    Ok(())
}

/// Gives the name lists on the line `pandas_categorical` to their features. The lists do not name their columns.
fn name_categories(head: &mut Head, rest: &str, categorical: &str, options: &FileOptions) -> Result<(), String> {
    let json = match rest.trim() {
        // LightGBM writes the line only from Python.
        "" => "null",
        line => line
            .strip_prefix("pandas_categorical:")
            .ok_or_else(|| damaged("the last line is not pandas_categorical"))?,
    };
    if json.len() > MODEL_PART_BYTES_MAX {
        return Err(format!(
            "has more than {} MiB of category names; train with fewer categories",
            MODEL_PART_BYTES_MAX >> 20
        ));
    }

    let lists: Option<Vec<Vec<serde_json::Value>>> =
        serde_json::from_str(json).map_err(|error| damaged(format!("pandas_categorical: {error}")))?;
    let Some(lists) = lists.filter(|lists| !lists.is_empty()) else { return Ok(()) };

    let mut columns: Vec<usize> = match &options.category_columns {
        Some(names) => names.iter().map(|name| find(head, name)).collect::<Result<_, _>>()?,
        None => categorical.split(',').filter_map(|index| index.parse().ok()).take(MODEL_FEATURES_MAX + 1).collect(),
    };
    columns.sort_unstable();
    columns.dedup();
    if columns.len() != lists.len() || columns.last().is_some_and(|last| *last >= head.features.len()) {
        return Err(format!(
            "has {} lists of category names for {} categorical features, as happens with an ordered pandas category; \
             {NAME_COLUMNS}",
            lists.len(),
            columns.len()
        ));
    }

    for (column, list) in columns.into_iter().zip(lists) {
        let names = list.into_iter().map(|name| match name {
            serde_json::Value::String(text) => Some((text, false)),
            serde_json::Value::Number(number) if number.is_f64() => {
                Some((Categories::name_of(&Value::Number(number.as_f64()?))?, true))
            }
            // A whole number keeps all of its digits.
            serde_json::Value::Number(_) | serde_json::Value::Bool(_) => Some((name.to_string(), true)),
            _ => None,
        });
        let feature = &mut head.features[column];
        let names = names.collect::<Option<_>>().ok_or_else(|| {
            format!(
                "has a category of {:?} that is not a string, number or boolean; convert the column, and train again",
                feature.name
            )
        })?;
        feature.categories = Some(categories(&feature.name, names)?);
    }
    Ok(())
}
