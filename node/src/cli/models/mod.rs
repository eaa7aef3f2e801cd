//! The commands of data scientists: `proffer model import`, `proffer export training` and `proffer evaluate`.
//! The last two read the decision log through `rewards`.

pub mod evaluate;
mod rewards;
pub(super) mod training;

use std::collections::BTreeMap;
use std::io::Write;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use clap::Subcommand;
use hyper::{Method, StatusCode};
use proffer_api::answers::models::{Checked, Uploaded};
use proffer_api::limits::MODEL_FORM_BYTES_MAX;
use proffer_engine::collections::CollectByInsert;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use crate::cli::table::{cell, fitted, new_table};
use crate::client::{Client, Problem, Target, has_status, query_escaped, typed};

/// Arguments of `proffer model`.
#[derive(Debug, clap::Args)]
pub struct ModelArgs {
    #[command(subcommand)]
    command: ModelCommand,
    #[command(flatten)]
    target: Target,
}

#[derive(Debug, Subcommand)]
enum ModelCommand {
    /// Import a LightGBM or XGBoost model.
    ///
    /// If changes need approval, the command drafts a change set with the model.
    Import(ImportArgs),
}

#[derive(Debug, clap::Args)]
struct ImportArgs {
    /// File from save_model(): LightGBM text, or XGBoost JSON or UBJSON.
    file: PathBuf,
    /// Name of the model. Flows refer to the model by its key, which is derived from the name.
    #[arg(long)]
    name: String,
    /// CSV with a column for each feature, and the trainer's result in the column `score`. The model is refused if a score differs.
    #[arg(long, value_name = "ROWS.csv")]
    check: Option<PathBuf>,
    /// Expression of a feature whose name is not its expression, such as age=customer.age. Repeatable.
    #[arg(long = "feature", value_name = "NAME=EXPRESSION", value_parser = pair)]
    features: Vec<(String, String)>,
    /// Replace the file of the model with this name. Decisions that use the model change at once.
    #[arg(long)]
    replace: bool,
    /// Correct the model's propensities by each offer's observed outcomes.
    #[arg(long)]
    calibrate: bool,
    /// Category names of a feature for which the file has none, in the order of their codes. Repeatable.
    #[arg(long, value_name = "NAME=A,B,C", value_parser = pair)]
    categories: Vec<(String, String)>,
    /// Categorical features whose values are the codes themselves, separated by commas.
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    category_codes: Vec<String>,
    /// LightGBM: all features that were pandas columns of the type category, separated by commas.
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    category_columns: Option<Vec<String>>,
    /// XGBoost: the number that stood for a missing value in training, such as 0 for a sparse matrix.
    #[arg(long, value_name = "NUMBER", allow_negative_numbers = true, value_parser = finite)]
    missing: Option<f64>,
    /// XGBoost: use the trees after the best iteration too, as Booster.predict does.
    #[arg(long)]
    all_trees: bool,
}

fn pair(text: &str) -> anyhow::Result<(String, String)> {
    let (name, value) = text.split_once('=').context("must have the form NAME=VALUE")?;
    Ok((name.to_owned(), value.to_owned()))
}

fn finite(text: &str) -> anyhow::Result<f64> {
    text.parse().ok().filter(|number: &f64| number.is_finite()).context("must be a finite number; NaN is the default")
}

/// Returns the model with this name, key or id, if there is one.
async fn find_model(client: &Client, name: &str) -> anyhow::Result<Option<Value>> {
    match client.get(&format!("/algorithm-models/{}", query_escaped(name).replace('+', "%20"))).await {
        Err(error) if has_status(&error, StatusCode::NOT_FOUND) => Ok(None),
        found => found.map(Some),
    }
}

/// Like [`find_model`], for a model that must exist.
async fn get_model(client: &Client, name: &str) -> anyhow::Result<Value> {
    find_model(client, name)
        .await?
        .with_context(|| format!("no model is named {name:?}; GET /api/v1/algorithm-models lists the models"))
}

/// Runs `proffer model`.
///
/// # Errors
/// When a file cannot be read, or the node refuses the model or cannot be reached.
pub async fn run(ModelArgs { command: ModelCommand::Import(args), target }: ModelArgs) -> anyhow::Result<()> {
    let client = Client::new(target)?;
    let existing = find_model(&client, &args.name).await?;
    match (&existing, args.replace) {
        (Some(_), false) => bail!("a model is already named {:?}: choose another name, or give --replace", args.name),
        (None, true) => bail!("no model is named {:?}: leave out --replace", args.name),
        _ => {}
    }

    let old = existing.as_ref().map_or(&Value::Null, |model| &model["config"]);
    let given: BTreeMap<String, String> = args.features.iter().cloned().collect_by_insert();
    ensure!(given.len() == args.features.len(), "two --feature options have the same name; remove one");
    // A retrained model keeps the expressions that the command line does not give again.
    let mut kept: BTreeMap<String, String> = typed(&old["features"]).unwrap_or_default();
    kept.retain(|name, _| given.keys().all(|own| own != name && own.replace(' ', "_") != *name));

    let is_file_refused = |error: &anyhow::Error| {
        error
            .downcast_ref::<Problem>()
            .is_some_and(|problem| problem.faults().iter().any(|fault| fault.starts_with("/file")))
    };
    let mut uploaded = match upload(&client, &args, kept.iter().chain(&given).collect_by_insert()).await {
        // The new file may lack one of the old features.
        Err(error) if !kept.is_empty() && is_file_refused(&error) => {
            upload(&client, &args, given.iter().collect_by_insert()).await?
        }
        uploaded => uploaded?,
    };
    kept.retain(|name, _| uploaded.features.contains_key(name));
    uploaded.features.extend(kept);

    let calibrate = args.calibrate || old["calibrate"] == true;
    let config = json!({"file": uploaded.stored.file, "features": uploaded.features, "calibrate": calibrate});
    let mut body = json!({"modelType": "boosted_trees", "config": config});
    let id = existing.as_ref().and_then(|model| model["id"].as_str());
    let written = match id {
        Some(id) => client.put(&format!("/algorithm-models/{id}"), &body).await,
        None => {
            body["name"] = json!(args.name);
            client.post("/algorithm-models", &body).await
        }
    };

    let result = match written {
        Err(error) if has_status(&error, StatusCode::FORBIDDEN) => {
            let change = json!({"kind": "algorithm-models", "id": id, "set": body});
            let set = client
                .post("/change-sets", &json!({"name": format!("Import {}", args.name), "changes": [change]}))
                .await?;
            format!(
                "Not in use yet: the model is in the change set {}, which must be published. Open it in the Studio to \
                 continue.",
                cell(set["id"].as_str())
            )
        }
        written => {
            let model = written?;
            uploaded
                .warnings
                .extend(model["warnings"].as_array().into_iter().flatten().map(|warning| cell(warning.as_str())));
            format!(
                "{}. Flows refer to the model by the key {}.",
                if args.replace { "Replaced" } else { "Imported" },
                model["key"]
            )
        }
    };

    Ok(writeln!(std::io::stdout(), "{}{result}", describe(&uploaded))?)
}

async fn upload(client: &Client, args: &ImportArgs, features: BTreeMap<&String, &String>) -> anyhow::Result<Uploaded> {
    let read = |file: &Path, limit: &str| {
        let unreadable = || format!("cannot read {}", file.display());
        let is_small = std::fs::metadata(file).with_context(unreadable)?.len() <= MODEL_FORM_BYTES_MAX as u64;
        ensure!(is_small, "{} is too large: the limit is {limit}", file.display());
        std::fs::read(file).with_context(unreadable)
    };

    let categories: BTreeMap<_, Vec<_>> =
        args.categories.iter().map(|(name, list)| (name, list.split(',').collect())).collect_by_insert();
    let options = json!({
        "features": features, "categories": categories, "categoryCodes": args.category_codes,
        "categoryColumns": args.category_columns, "missing": args.missing, "allTrees": args.all_trees,
    });
    let model = read(&args.file, "32 MiB for a model; train with fewer or smaller trees")?;
    let check = args.check.as_deref().map(|file| read(file, "16 MiB for the --check file; keep fewer rows"));
    let mut fields = vec![("file", model), ("options", options.to_string().into_bytes())];
    fields.extend(check.transpose()?.map(|rows| ("check", rows)));

    // No field can contain the hash of all fields.
    let hash = fields.iter().fold(Sha256::new(), |hash, (_, bytes)| hash.chain_update(bytes)).finalize();
    let boundary: String = hash.iter().map(|byte| format!("{byte:02x}")).collect();
    let mut form = Vec::new();
    for (name, bytes) in fields {
        write!(form, "--{boundary}\r\nContent-Disposition: form-data; name=\"{name}\"\r\n\r\n")?;
        form.extend(bytes.into_iter().chain(*b"\r\n"));
    }
    write!(form, "--{boundary}--\r\n")?;

    let content_type = format!("multipart/form-data; boundary={boundary}");
    typed(&client.send(Method::POST, "/api/v1/model-files", &content_type, form, &[]).await?)
}

fn describe(Uploaded { stored, features, check, warnings }: &Uploaded) -> String {
    let mut table = new_table(&["feature", "expression", "categories"]);
    for name in &stored.feature_names {
        table.add_row([name.clone(), cell(features.get(name)), cell(stored.categories.get(name))]);
    }

    let value = if stored.is_probability { "a probability" } else { "not a probability" };
    let mut lines = vec![
        format!(
            "{} {} ({value}): {} trees of up to {} leaves",
            stored.library, stored.objective, stored.trees, stored.leaves
        ),
        fitted(table).to_string(),
    ];

    lines.extend(check.map(|Checked { rows, largest_difference, mean_score }| {
        format!("{rows} rows equal the trainer's scores (largest difference {largest_difference:.1e}). Mean score: {mean_score:.4}.")
    }));
    lines.extend(warnings.iter().map(|warning| format!("Warning: {warning}")));
    lines.join("\n") + "\n"
}
