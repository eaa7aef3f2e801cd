//! The files of tree models, and the scores of rows (docs/reference/tree-models.md).

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::body::Bytes;
use axum::http::header::CONTENT_TYPE;
use proffer_cluster::Outcome;
use proffer_engine::catalog::{Catalog, EntityKind, FilePiece, Op, Refusal};
use proffer_engine::collections::CollectByInsert;
use proffer_engine::expr::{self, Ast, Namespace};
use proffer_engine::fields::fault::{Fault, Faults};
use proffer_engine::fields::record::Field;
use proffer_engine::forest::{Forest, Link};
use proffer_engine::keys::Revision;
use proffer_engine::model::algorithm::{BoostedTrees, ModelConfig};
use proffer_engine::record;
use proffer_engine::value::Value;

use crate::auth::access::{DRAFT, READ, Route, Takes, bulk, route};
use crate::auth::tags;
use crate::context::request::{HandlerResult, RequestContext, typed};
use crate::gate::Routes;
use crate::handlers::pausing::run_while_wanted;
use crate::limits::{BODY_BYTES_MAX, LOST_RETRY_AFTER_MS, SCORED_ROWS_MAX};
use crate::problem::Problem;
use crate::response::{at_revision, json_ok};
use crate::wire::model_file::check::{self, Checked};
use crate::wire::model_file::{self, FileOptions, Parsed};
use crate::wire::value;

pub(super) fn routes(routes: Routes) -> Routes {
    routes
        .tag(tags::entities(EntityKind::Model))
        .on(
            Route { writes_catalog: true, ..bulk("POST", "/api/v1/model-files", DRAFT) }
                .summary("Upload a model file")
                .description(
                    "Stores a LightGBM or XGBoost model, unless its scores differ from those in `check`. To use it, create \
                     or update a model of type `boosted_trees` with the `file` and `features` of the answer.",
                )
                .request(Takes::ModelForm)
                .response::<Uploaded>(),
            upload,
        )
        .on(
            route("GET", "/api/v1/model-files/{hash}", READ)
                .summary("Get a model file")
                .description("Returns the library, objective, size and features of an uploaded model.")
                .response::<ModelFile>(),
            get,
        )
        .on(
            bulk("POST", "/api/v1/algorithm-models/{id}/score", READ)
                .summary("Score rows")
                .description("Returns a `boosted_trees` model's own value for each row, without calibration.")
                .request(Takes::Whole(ScoreRequest::shape))
                .response::<Scores>(),
            score,
        )
}

/// An uploaded model file.
#[derive(schemars::JsonSchema, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ModelFile {
    /// The hash by which a model's `config` names the file.
    pub file: String,
    /// `lightgbm` or `xgboost`.
    pub library: String,
    /// The library's name of the objective, such as `binary:logistic`.
    pub objective: String,
    /// True if the model's value is a probability, so that it can be the propensity.
    pub is_probability: bool,
    /// The number of trees.
    pub trees: usize,
    /// The number of leaves in the largest tree.
    pub leaves: usize,
    /// The names of the features, in the order of training.
    pub feature_names: Vec<String>,
    /// The number of categories of each feature that has named categories.
    pub categories: BTreeMap<String, usize>,
}

/// The result of an upload.
#[derive(schemars::JsonSchema, serde::Serialize, serde::Deserialize)]
#[schemars(rename = "UploadedModelFile")]
pub struct Uploaded {
    /// The stored file.
    #[serde(flatten)]
    pub stored: ModelFile,
    /// The expression of each feature, by the feature's name.
    pub features: BTreeMap<String, String>,
    /// The result of the comparison with the trainer; null without check rows.
    pub check: Option<Checked>,
    /// Facts that can make the scores surprising.
    pub warnings: Vec<String>,
}

impl ModelFile {
    fn new(hash: &str, Forest { head, trees }: &Forest) -> Self {
        let categories =
            head.features.iter().filter_map(|one| Some((one.name.clone(), one.categories.as_ref()?.codes.len())));
        ModelFile {
            file: hash.to_owned(),
            library: head.library.as_str().to_owned(),
            objective: head.objective.clone(),
            is_probability: head.is_probability(),
            trees: trees.len(),
            leaves: trees.iter().map(|tree| tree.leaves.len()).max().unwrap_or(0),
            feature_names: head.features.iter().map(|feature| feature.name.clone()).collect(),
            categories: categories.collect_by_insert(),
        }
    }
}

async fn get(ctx: Arc<RequestContext>) -> HandlerResult {
    let hash = ctx.param("hash");
    let forest = ctx.view.catalog.forest(hash).ok_or_else(|| Problem::not_found(format!("model file {hash:?}")))?;
    Ok(json_ok(&ModelFile::new(hash, forest)))
}

/// Returns the form's fields `file`, `check` and `options`.
async fn read_form(ctx: &RequestContext) -> Result<[Option<Bytes>; 3], Problem> {
    const FIELDS: [&str; 3] = ["file", "check", "options"];
    let boundary = ctx.headers.get(CONTENT_TYPE).and_then(|given| multer::parse_boundary(given.to_str().ok()?).ok());
    let boundary =
        boundary.ok_or(Problem::UnsupportedMediaType { header: "Content-Type", accepted: "multipart/form-data" })?;

    let body = futures_util::stream::iter([Ok::<_, std::convert::Infallible>(ctx.body.clone())]);
    let mut form = multer::Multipart::new(body, boundary);
    let mut fields = [None, None, None];
    let malformed = |_| {
        Problem::invalid(
            "",
            "the body is not valid multipart/form-data; \
             send the model in the form field file, or use `proffer model import`",
        )
    };
    while let Some(field) = form.next_field().await.map_err(malformed)? {
        let known = FIELDS.iter().position(|name| field.name() == Some(name)).filter(|index| fields[*index].is_none());
        let index = known.ok_or_else(|| {
            Problem::invalid("", "the form may have only the fields file, check and options, each once")
        })?;
        fields[index] = Some(field.bytes().await.map_err(malformed)?);
    }

    Ok(fields)
}

/// Moves the faults of a problem below the pointer `to`, from below `from`.
fn moved(problem: Problem, from: &str, to: &str) -> Problem {
    let moved =
        |Fault { pointer, message }| Fault { pointer: format!("{to}{}", pointer.trim_start_matches(from)), message };
    Problem::Invalid(problem.into_faults().into_iter().map(moved).collect())
}

async fn upload(ctx: Arc<RequestContext>) -> HandlerResult {
    let [file, rows, options] = read_form(&ctx).await?;
    let file = file
        .ok_or_else(|| Problem::invalid("/file", "is required; send the file from save_model() in this form field"))?;
    let options = options.unwrap_or(Bytes::from_static(b"{}"));
    if options.len() > BODY_BYTES_MAX {
        return Err(Problem::TooLarge { limit: BODY_BYTES_MAX });
    }

    let (uploaded, ops) = run_while_wanted(&ctx, move |ctx, proceed| {
        let options: FileOptions =
            value::read(&options).and_then(|json| typed(&json)).map_err(|bad| moved(bad, "", "/options"))?;
        let Parsed { forest, expressions, mut warnings } =
            model_file::parse(&file, &options).map_err(|reason| Problem::invalid("/file", reason))?;
        let (hash, pieces) = FilePiece::with_hash(&forest);
        let ops: Vec<Op> = pieces.into_iter().map(|piece| Op::PutModelFile { hash: hash.clone(), piece }).collect();

        let check = rows.map(|rows| check::check(&forest, &expressions, &rows, proceed));
        let check = check.transpose().map_err(|reason| {
            Problem::invalid("/check", [reason].iter().chain(&warnings).cloned().collect::<Vec<_>>().join(". "))
        })?;

        let features =
            rehearse(ctx, &ops, BoostedTrees { file: hash.clone(), features: expressions, calibrate: false })?;
        for (name, expression) in &features {
            let read = expr::parse(expression).ok();
            if let Some(Namespace::Other(prefix)) = read
                .iter()
                .flat_map(Ast::names)
                .map(|name| &name.namespace)
                .find(|own| matches!(own, Namespace::Other(_)))
            {
                warnings.push(format!(
                    "The feature {name} is always missing, unless the flow loads rows under the prefix {prefix:?}."
                ));
            }
        }

        if check.is_none() {
            warnings.push(
                "The scores were not compared with the training library's. Upload check rows with the file \
                 to detect training settings that the file does not record."
                    .to_owned(),
            );
        }
        if matches!(forest.head.link, Link::Identity | Link::SignedSquare) {
            warnings.push(
                "The model's value can be negative, which a score formula counts as 0. To rank by it, \
                 use exp(model.KEY)."
                    .to_owned(),
            );
        }

        Ok((Uploaded { stored: ModelFile::new(&hash, &forest), features, check, warnings }, ops))
    })
    .await?;

    // The first piece of a known file renews the hour in which a model must name it.
    let needed = if ctx.view.catalog.forest(&uploaded.stored.file).is_some() { 1 } else { ops.len() };
    let mut revision = ctx.view.revision;
    // One piece at a time, so that an emergency exclusion waits for at most one.
    for op in ops.into_iter().take(needed) {
        revision = ctx.handle().change(ctx.command(op), ctx.deadline).await?.revision;
    }

    // A node with a stale view may have skipped the trees of a file that was removed since.
    if ctx.renewed()?.view.catalog.forest(&uploaded.stored.file).is_none() {
        let message = "the upload of the model file was interrupted; upload the file again".to_owned();
        return Err(Problem::Unavailable { message, retry_after_ms: LOST_RETRY_AFTER_MS, outcome: Outcome::Unknown });
    }

    Ok(at_revision(json_ok(&uploaded), revision))
}

/// Tries the upload and a model with this config on a copy of the catalog. Returns the expressions of all features.
fn rehearse(ctx: &RequestContext, ops: &[Op], config: BoostedTrees) -> Result<BTreeMap<String, String>, Problem> {
    let mut copy = Catalog::of_tenant(ctx.tenant().clone(), (*ctx.view.catalog).clone());
    for op in ops {
        copy.rehearse(Revision(ctx.view.revision.0 + 1), &ctx.command(op.clone()))?;
    }
    let completed = copy.tenant(ctx.tenant()).ok_or(Problem::Internal)?.complete_trees(config);
    completed.map(|config| config.features).map_err(|faults| moved(Refusal::Invalid(faults).into(), "", "/options"))
}

record! {
    /// The rows that a model is to score.
    pub struct ScoreRequest {
        /// Up to 10,000 rows. Each has the values of features, by name or expression. A null or absent value is missing.
        pub rows: Vec<BTreeMap<String, Value>> => "rows",
    }
}

#[derive(schemars::JsonSchema, serde::Serialize)]
#[schemars(rename = "ModelScores")]
struct Scores {
    /// The model's value for each row; null if it is not finite.
    scores: Vec<Option<f64>>,
}

async fn score(ctx: Arc<RequestContext>) -> HandlerResult {
    run_while_wanted(&ctx, |ctx, proceed| {
        let catalog = &ctx.view.catalog;
        let model = catalog.models().by_id(ctx.param("id")).ok_or_else(|| Problem::not_found("the algorithm model"))?;
        let Some(ModelConfig::BoostedTrees(config)) = model.body.typed() else {
            return Err(Problem::invalid("/path/id", "must name a model of type boosted_trees"));
        };
        let forest = catalog.forest(&config.file).ok_or(Problem::Internal)?;

        let ScoreRequest { rows } = typed(&ctx.json()?)?;
        if rows.len() > SCORED_ROWS_MAX {
            return Err(Problem::invalid("/rows", format!("must have at most {SCORED_ROWS_MAX} items")));
        }

        let mut faults = Faults::new();
        let mut scores = Vec::new();
        let mut columns = BTreeMap::new();
        faults.each_in("rows", rows.iter().take_while(|_| proceed()), |row, faults| {
            let mut inputs = vec![None; forest.head.features.len()];
            for (name, value) in row.iter().take(2 * inputs.len() + 1) {
                let features: &Vec<_> =
                    columns.entry(name).or_insert_with(|| check::features_named(&forest.head, &config.features, name));
                if features.is_empty() {
                    faults.add_at(name, "is not a feature of the model");
                }
                for feature in features {
                    match check::input(&forest.head, *feature, value) {
                        Ok(input) if inputs[*feature].replace(input).is_none() => {}
                        Ok(_) => faults.add_at(
                            name,
                            "sets a feature that the row already has under another name; remove one of the two",
                        ),
                        Err(reason) => faults.add_at(name, reason),
                    }
                }
            }

            let inputs: Vec<f64> = inputs.into_iter().map(|input| input.unwrap_or(f64::NAN)).collect();
            scores.push(Some(forest.value(&inputs)).filter(|score| score.is_finite()));
        });

        Problem::check(faults)?;
        if scores.len() < rows.len() { Err(Problem::Timeout) } else { Ok(json_ok(&Scores { scores })) }
    })
    .await
}
