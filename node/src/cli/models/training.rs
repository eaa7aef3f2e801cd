//! `proffer export training`: one CSV row for each shown proposition, with its features as they were served.

use std::collections::BTreeSet;
use std::io::{BufWriter, Write};
use std::path::PathBuf;

use anyhow::{Context, ensure};
use proffer_api::answers::models::ModelFile;
use proffer_engine::model::algorithm::{AlgorithmModel, ModelConfig};
use serde_json::Value;

use super::get_model;
use super::rewards::{self, Record, RewardArgs, Rewarded, Shown};
use crate::cli::backup::{PartialFile, create_private};
use crate::cli::table::cell;
use crate::client::{Client, UNEXPECTED_ANSWER, record, typed};

/// The columns before the features, and the columns after them.
const LEADING: [&str; 6] = ["time", "decisionId", "rank", "customerHash", "offerId", "probability"];
const TRAILING: [&str; 2] = ["label", "revenue"];

/// Arguments of `proffer export training`.
#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("columns").required(true).multiple(true))]
pub struct TrainingArgs {
    /// Feature to export, written as in the setting trainingData. NAME=EXPRESSION names its column. Repeatable.
    #[arg(long = "feature", value_name = "EXPRESSION", group = "columns")]
    features: Vec<String>,
    /// Export the features of this model, with the names and in the order that they have in the model.
    #[arg(long, value_name = "NAME", group = "columns")]
    model: Option<String>,
    /// File to write. It is replaced only once the export is complete. Default: standard output.
    #[arg(long, value_name = "FILE")]
    to: Option<PathBuf>,
    #[command(flatten)]
    reward: RewardArgs,
}

/// Returns the column's name and the expression of a `--feature`. The `=` of a comparison separates nothing.
fn column(feature: &str) -> (String, String) {
    let is_name = |name: &str| name.chars().all(|letter| letter.is_alphanumeric() || "_.".contains(letter));
    let named = feature.split_once('=').filter(|(name, expression)| is_name(name) && !expression.starts_with('='));
    let (name, expression) = named.unwrap_or((feature, feature));
    (name.to_owned(), expression.to_owned())
}

async fn columns_of(client: &Client, model: &str) -> anyhow::Result<Vec<(String, String)>> {
    Ok(match record::<AlgorithmModel>(get_model(client, model).await?)?.typed().context(UNEXPECTED_ANSWER)? {
        // A trainer that gets a bare array knows its columns only by their order.
        ModelConfig::BoostedTrees(mut config) => {
            let file: ModelFile = typed(&client.get(&format!("/model-files/{}", config.file)).await?)?;
            file.feature_names.iter().filter_map(|name| config.features.remove_entry(name)).collect()
        }
        other => BTreeSet::from_iter(other.expressions())
            .into_iter()
            .map(|text| (text.to_owned(), text.to_owned()))
            .collect(),
    })
}

/// Returns a proposition's cells up to the last feature; `None` if a feature was not logged.
fn cells(record: &Record, columns: &[(String, String)]) -> Option<csv::ByteRecord> {
    let Record { time, decision_id, rank, customer_hash, offer_id, probability, features, .. } = record;
    let leading = [
        time.clone(),
        cell(decision_id.as_ref()),
        cell(*rank),
        cell(customer_hash.as_ref()),
        cell(offer_id.as_ref()),
        cell(*probability),
    ];
    let features = columns.iter().map(|(_, expression)| {
        Some(match features.as_ref()?.get(expression)? {
            Value::Null => String::new(),
            Value::Bool(flag) => u8::from(*flag).to_string(),
            Value::String(text) => text.clone(),
            number => number.to_string(),
        })
    });
    leading.into_iter().map(Some).chain(features).collect()
}

/// Runs `proffer export training`.
pub(in crate::cli) async fn run(args: TrainingArgs, client: &Client) -> anyhow::Result<()> {
    let mut columns: Vec<_> = args.features.iter().map(|feature| column(feature)).collect();
    if let Some(model) = &args.model {
        columns.extend(columns_of(client, model).await?);
    }

    let header: Vec<&str> =
        LEADING.into_iter().chain(columns.iter().map(|(name, _)| name.as_str())).chain(TRAILING).collect();
    if let Some((_, duplicate)) = header.iter().enumerate().find(|(index, name)| header[..*index].contains(name)) {
        anyhow::bail!("two columns would be named {duplicate:?}; rename one with --feature NAME=EXPRESSION");
    }

    let mut logged = BTreeSet::new();
    let mut rewards = rewards::read(client, &args.reward, |record| {
        logged.extend(
            columns.iter().filter(|(_, own)| record.features.as_ref().is_some_and(|all| all.contains_key(own))),
        );
        Some(cells(record, &columns))
    })
    .await?;
    if let Some((_, expression)) = columns.iter().find(|column| !logged.contains(column)) {
        anyhow::bail!(
            "no decision has logged {expression:?} in the selected period. Decisions log the expressions in the \
             setting trainingData, from the time when it is set: PUT /api/v1/settings {{\"trainingData\": \
             {{\"features\": [...], \"modelKeys\": [...]}}}}"
        );
    }

    let mut leave_out = |reason, is_out: fn(&Rewarded<Option<csv::ByteRecord>>) -> bool| {
        rewards.left_out.insert(reason, rewards.rows.extract_if(.., |row| is_out(row)).count());
    };
    leave_out("they were not shown (no impression was reported)", |row| row.shown.is_none());
    leave_out("their features were not logged (the setting trainingData selects them)", |row| row.kept.is_none());
    rewards.report_left_out("propositions");

    let rows = &rewards.rows;
    let count = |test: fn(&&Rewarded<_>) -> bool| rewards.rows.iter().filter(test).count();
    ensure!(
        !rows.is_empty(),
        "no proposition is left to export, for the reasons above; use --from and --until to choose decisions that had \
         an impression and are older than --window"
    );
    if count(|row| row.shown == Some(Shown::ByOutcome)) * 2 > count(|row| row.is_success) {
        tracing::warn!(
            "most successes had no impression before them, so the data may lack rows with the label 0; \
             make every channel report impressions"
        );
    }

    let write = |to: &mut dyn Write| {
        let mut csv = csv::Writer::from_writer(BufWriter::new(to));
        csv.write_record(&header)?;
        for Rewarded { kept, is_success, revenue, .. } in rows {
            let trailing = [u8::from(*is_success).to_string(), ((revenue * 1e6).round() / 1e6).to_string()];
            csv.write_record(kept.iter().flatten().chain(trailing.iter().map(String::as_bytes)))?;
        }
        anyhow::Ok(csv.flush()?)
    };
    match &args.to {
        Some(file) => {
            let part = PartialFile::of(file);
            write(&mut create_private(&part.0)?)?;
            std::fs::rename(&part.0, file).with_context(|| format!("cannot write {}", file.display()))?;
        }
        None => write(&mut std::io::stdout())?,
    }

    eprintln!("rows exported: {}, with the label 1: {}", rows.len(), count(|row| row.is_success));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::column;

    #[test]
    fn only_a_plain_name_before_a_single_equals_sign_names_a_column() {
        assert_eq!(column("age=customer.age"), ("age".to_owned(), "customer.age".to_owned()));
        assert_eq!(column("adult=customer.age >= 18").1, "customer.age >= 18");
        for expression in ["customer.age", "customer.age==18", "customer.age>=18", "customer.age != 18"] {
            assert_eq!(column(expression), (expression.to_owned(), expression.to_owned()));
        }
    }
}
