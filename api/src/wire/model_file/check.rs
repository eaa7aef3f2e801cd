//! Compares a model's scores with those of its trainer, on rows in CSV.

use std::collections::BTreeMap;
use std::io::Read;

use proffer_engine::forest::{Absence, Forest, Head, Library};
use proffer_engine::value::Value;

use super::{position, shown};
use crate::limits::{CHECK_LINE_BYTES_MAX, CHECK_ROWS_MAX};

/// The names under which the trainer's scores are found if the file has several columns besides the features.
const SCORE_COLUMNS: [&str; 3] = ["score", "prediction", "expected"];

/// The result of a check that passed.
#[derive(Clone, Copy, Debug, PartialEq, schemars::JsonSchema, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "ModelCheck")]
pub struct Checked {
    /// The number of rows that were compared.
    pub rows: usize,
    /// The largest difference between the trainer's score and Proffer's.
    pub largest_difference: f64,
    /// The mean score. Far from the real rate, it reveals swapped labels or class weights.
    pub mean_score: f64,
}

/// Returns the features that a column stands for: the one with this name, or else all with this expression.
pub fn features_named(head: &Head, expressions: &BTreeMap<String, String>, column: &str) -> Vec<usize> {
    let mapped = |feature: &usize| expressions.get(&head.features[*feature].name).is_some_and(|own| own == column);
    position(head, column).map_or_else(|| (0..head.features.len()).filter(mapped).collect(), |feature| vec![feature])
}

/// Returns the number that the trees read for a value in a row.
///
/// # Errors
/// The feature cannot have a value of this type. A decision would read it as missing.
pub fn input(head: &Head, feature: usize, value: &Value) -> Result<f64, &'static str> {
    match head.input(feature, value) {
        Ok(input) => Ok(input),
        Err(Absence::Missing | Absence::Unseen) => Ok(f64::NAN),
        Err(Absence::WrongType) if head.features[feature].categories.is_some() => Err("must be the name of a category"),
        Err(Absence::WrongType) => Err("must be a number"),
    }
}

/// Scores each row, and compares the result with the trainer's. Calls `proceed` before each row.
///
/// The tolerance is 1e-12 for LightGBM, and 1e-5 for XGBoost, which adds 32-bit floats. It is relative to the largest
/// score if that is above 1.
///
/// # Errors
/// The rows are malformed, a score differs, or `proceed` returns false.
pub fn check(
    forest: &Forest,
    expressions: &BTreeMap<String, String>,
    csv: &[u8],
    proceed: &dyn Fn() -> bool,
) -> Result<Checked, String> {
    let head = &*forest.head;
    let mut reader = csv::Reader::from_reader(csv.take(CHECK_LINE_BYTES_MAX));
    let unreadable = |error: csv::Error| format!("is not valid CSV: {error}");
    let (columns, score_column) = columns(head, expressions, reader.headers().map_err(unreadable)?)?;

    let mut rows = 0;
    let mut sum = 0.0;
    let mut scale = 1.0_f64;
    let mut worst = (0.0, 0, 0.0, 0.0);
    let mut record = csv::StringRecord::new();

    // Without a limit for each line, a line of commas would take 16 times its size in memory.
    while reader.get_ref().limit() > 0 {
        reader.get_mut().set_limit(CHECK_LINE_BYTES_MAX);
        let read = reader.read_record(&mut record);
        if reader.get_ref().limit() == 0 || !read.map_err(unreadable)? {
            break;
        }

        let line = record.position().map_or(0, csv::Position::line);
        if rows == CHECK_ROWS_MAX || !proceed() {
            return Err(format!("has too many rows: only {rows} could be checked; send a smaller sample"));
        }

        let inputs = columns.iter().enumerate().map(|(feature, column)| {
            let wrong = |reason| {
                format!("line {line}: {} {reason}, not {:?}", head.features[feature].name, shown(&record[*column]))
            };
            input(head, feature, &Value::text(&record[*column])).map_err(wrong)
        });
        let ours = forest.value(&inputs.collect::<Result<Vec<_>, _>>()?);
        let theirs = record[score_column].trim().parse().ok().filter(|score: &f64| score.is_finite());
        let theirs = theirs.ok_or_else(|| format!("line {line}: the score must be a number"))?;

        let difference = if ours.is_finite() { (ours - theirs).abs() } else { f64::INFINITY };
        if difference > worst.0 {
            worst = (difference, line, theirs, ours);
        }
        (rows, sum, scale) = (rows + 1, sum + ours, scale.max(theirs.abs()));
    }

    let (tolerance, causes) = match head.library {
        Library::LightGbm => (1e-12, "init_score or raw_score"),
        Library::XgBoost => (
            1e-5,
            "base_margin, a custom objective, a sparse matrix or missing (--missing), or Booster.predict (--all-trees)",
        ),
    };

    let (largest_difference, line, theirs, ours) = worst;
    if reader.get_ref().limit() == 0 {
        return Err(format!(
            "has a line of more than {} KiB; remove the columns that are not features or the score",
            CHECK_LINE_BYTES_MAX >> 10
        ));
    } else if rows == 0 {
        return Err("has no rows; add sample rows with their scores below the header".to_owned());
    } else if largest_difference > tolerance * scale {
        return Err(format!(
            "line {line}: the trainer's score is {theirs:?}, and Proffer's differs: {ours:?}. The model was not \
             stored. Usual causes are rounded numbers, scores other than predict_proba(X)[:, 1] of a classifier, \
             {causes}. Compute the check scores without these, or set the option that is named, and upload again"
        ));
    }

    Ok(Checked { rows, largest_difference, mean_score: sum / rows as f64 })
}

/// Returns the column of each feature, and the column of the trainer's scores.
fn columns(
    head: &Head,
    expressions: &BTreeMap<String, String>,
    header: &csv::StringRecord,
) -> Result<(Vec<usize>, usize), String> {
    let mut columns = vec![None; head.features.len()];
    let mut others = Vec::new();
    // pandas writes its index as a column without a name.
    for (column, name) in header.iter().enumerate().filter(|(_, name)| !name.is_empty()) {
        let features = features_named(head, expressions, name);
        others.extend(features.is_empty().then_some((column, name)));
        if let Some(twice) = features.into_iter().find(|feature| columns[*feature].replace(column).is_some()) {
            return Err(format!("has two columns for the feature {:?}; remove one of them", head.features[twice].name));
        }
    }

    let columns = columns.into_iter().zip(&head.features);
    let columns = columns.map(|(column, feature)| {
        column.ok_or_else(|| format!("has no column {:?}; add a column for each feature of the model", feature.name))
    });
    let columns = columns.collect::<Result<_, _>>()?;

    if let Some(wanted) = SCORE_COLUMNS.iter().find(|wanted| others.iter().any(|(_, name)| name == *wanted)) {
        others.retain(|(_, name)| name == wanted);
    }
    let [(score, _)] = others[..] else {
        return Err("must have the trainer's scores in one column named score".to_owned());
    };
    Ok((columns, score))
}
