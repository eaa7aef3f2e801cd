//! Models, and the keys by which flows and offers name them.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::calendar::UTC;
use crate::catalog::entity::{Authored, Context, Deletion, Findings};
use crate::catalog::kinds::EntityKind;
use crate::catalog::outcomes::IMPRESSION;
use crate::catalog::refusal::shown;
use crate::catalog::slug::slug;
use crate::catalog::tables::index::{EntityRef, rekey};
use crate::catalog::tenant::TenantCatalog;
use crate::catalog::validate::common::{formula, text};
use crate::expr::{self, Name, Namespace, compare};
use crate::fields::fault::{Fault, Faults};
use crate::forest::Feature;
use crate::keys::ModelKey;
use crate::limits;
use crate::model::algorithm::{
    AlgorithmModel, Bayesian, BoostedTrees, Gaussian, LogisticRegression, ModelConfig, ModelType, Predictor, Scorecard,
    StratumFeature, UpliftModel, file_named_by, strata,
};
use crate::model::flow::scoring::{ExpressionScore, MODEL_PREFIX};
use crate::model::flow::{FlowConfig, Node};
use crate::model::settings::TrainingData;
use crate::model::{Entity, Status};
use crate::value::Value;

/// Maximum number of a model's dependents that a refused deletion lists.
const USERS_SHOWN: usize = 10;

/// Adds a fault for each null in `given` where `complete` has a number. JSON writers turn NaN into null, so using
/// the default would hide a broken parameter.
fn refuse_null_numbers(given: &Value, complete: &Value, faults: &mut Faults) {
    match (given, complete) {
        (Value::Null, Value::Number(_)) => faults.add("must be a number, not null; omit the field to use its default"),
        (Value::List(given), Value::List(complete)) => {
            let pairs = given.iter().zip(complete.iter());
            faults.each(pairs, |(given, complete), faults| refuse_null_numbers(given, complete, faults));
        }
        (Value::Map(given), Value::Map(complete)) => {
            for (name, given) in given.iter() {
                let complete = complete.get(name).unwrap_or(&Value::Null);
                faults.within(name, |faults| refuse_null_numbers(given, complete, faults));
            }
        }
        _ => {}
    }
}

impl Authored for AlgorithmModel {
    const ROWS_MAX: usize = limits::MODELS_MAX;
    const UNIQUE_NAME: bool = true;
    const DEPENDENT: &'static [(&'static str, &'static str)] = &[("modelType", "config")];

    fn stand_in() -> Value {
        Value::map([("name", Value::text("-")), ("modelType", Value::text("thompson_bandit"))])
    }

    fn check(&mut self, context: &Context<'_, Self>, findings: &mut Findings) {
        let tenant = context.tenant;
        let faults = &mut findings.faults;
        text::check_name("name", &self.name, faults);
        text::check_description(&self.description, faults);
        let key = self.key.get_or_insert_with(|| slug(&self.name, '-')).clone();
        text::check_key("key", &key, faults);

        // An unchanged config was checked when it was written.
        let is_unchanged = |old: &Self| old.model_type == self.model_type && old.config == self.config;
        let is_new = !context.checked_before(self.status).is_some_and(is_unchanged);
        faults.within("config", |faults| {
            let Some(mut config) = ModelConfig::read(self.model_type, &self.config, faults).filter(|_| is_new) else {
                return;
            };
            if let ModelConfig::BoostedTrees(config) = &mut config {
                complete_trees(tenant, config, faults);
            }

            check_config(tenant, &key, &config, faults);
            if config.members().is_some() && member_of(tenant, &key).next().is_some() {
                faults.add(
                    "cannot have a champion and a challenger, because this model is itself the champion or \
                     challenger of another model; create a separate model",
                );
            }
            formula::check_reads(tenant, &names_read(&config), faults);

            let complete = config.write();
            refuse_null_numbers(&self.config, &complete, faults);
            self.config = complete;
        });

        if tenant.index.model_keys.get(&key).is_some_and(|taken| Some(*taken) != context.key()) {
            findings.conflicts.add_at(
                "key",
                format!("another algorithm model has the key {:?}; choose a different key", shown(&key)),
            );
        }
        if context.before.is_some_and(|row| row.body.key.as_ref() != Some(&key)) {
            findings.conflicts.add_at(
                "key",
                "the key of a model cannot be changed, because flows and offers refer to it; create another model",
            );
        }

        if let Some(objective) = other_objective(tenant, self)
            && let Some(user) = users(tenant, &key, propensity_models).next()
        {
            let reason = format!(
                "{user} and needs a probability, but the objective {objective} does not produce one; \
                 create a separate model"
            );
            findings.conflicts.add_at("config", reason);
        } else if context
            .before
            .is_some_and(|row| other_objective(tenant, &row.body).is_some() != other_objective(tenant, self).is_some())
            && let Some(user) = users(tenant, &key, named_by).next()
        {
            let reason = format!(
                "{user}, so the model cannot switch between predicting a probability and predicting another value; \
                 create another model"
            );
            findings.conflicts.add_at("config", reason);
        }

        let learned_by = |body: &Self| match body.typed() {
            Some(ModelConfig::Uplift(config)) => Some((Some(config.outcome), config.features)),
            Some(ModelConfig::OnlineLearner(config)) => Some((None, config.features)),
            Some(_) | None => None,
        };
        if let (Some(before), Some(_)) = (context.before, self.typed())
            && learned_by(&before.body) != learned_by(self)
        {
            let reason = "the features and outcome of an uplift or online_learner model cannot be changed, and no \
                          model can change to or from those types, because the learned data would no longer apply; \
                          create another model";
            findings.conflicts.add_at("config", reason);
        }
    }

    fn reindex(tenant: &mut TenantCatalog, key: ModelKey, before: Option<&Self>, after: Option<&Self>) {
        let reads = |body: Option<&Self>| body.and_then(Self::typed).map(|config| names_read(&config));
        tenant.index.reread(&reads(before).unwrap_or_default(), reads(after).unwrap_or_default());
        rekey(&mut tenant.index.model_keys, key, [before, after].map(|body| body?.key.clone()));
    }

    fn find_by_key<'t>(tenant: &'t TenantCatalog, key: &str) -> Option<&'t Arc<Entity<ModelKey, Self>>> {
        tenant.model_by_key(key)
    }

    fn check_deletion(row: &Entity<ModelKey, Self>, deletion: &Deletion<'_>, findings: &mut Findings) {
        if let Some(key) = &row.body.key {
            let logging =
                deletion.tenant.settings().training_data.iter().filter(|setting| setting.model_keys.contains(key));
            let logging = logging.map(|_| "the setting trainingData logs the features of this model".to_owned());
            let all = users(deletion.tenant, key, named_by).chain(logging);
            all.take(USERS_SHOWN)
                .for_each(|user| findings.conflicts.add(format!("{user}; remove that reference first")));
        }
    }
}

pub(crate) fn names_read(config: &ModelConfig) -> BTreeSet<String> {
    config.expressions().into_iter().flat_map(formula::names_read).collect()
}

/// Checks that the model named by `member` exists and estimates a propensity.
pub(crate) fn check_named(tenant: &TenantCatalog, member: &str, key: Option<&str>, faults: &mut Faults) {
    if model_type(tenant, member, key, faults) == Some(ModelType::Uplift) {
        faults.add_at(
            member,
            "refers to an uplift model, which does not estimate a propensity; \
             choose another model, or use this one as the upliftModelKey of a score node",
        );
    }
    let row = key.filter(|_| !faults.skips_models).and_then(|key| tenant.model_by_key(key));
    if let Some(objective) = row.and_then(|row| other_objective(tenant, &row.body)) {
        let read = format!("model[{:?}]", key.unwrap_or_default());
        faults.add_at(
            member,
            format!(
                "refers to a model with the objective {objective}, which gives no probability; \
                 choose another model, or read this one in a score formula as {read}"
            ),
        );
    }
}

/// Returns the objective of a tree model whose value is not a probability.
pub(crate) fn other_objective<'t>(tenant: &'t TenantCatalog, model: &AlgorithmModel) -> Option<&'t str> {
    let head = &tenant.forest(file_named_by(&model.config)?)?.head;
    (!head.is_probability()).then_some(&head.objective)
}

/// Checks the models that a score formula reads as `model.KEY`.
pub(crate) fn check_read(tenant: &TenantCatalog, score: &ExpressionScore, faults: &mut Faults) {
    let keys = &score.models_read();
    if keys.len() > limits::FORMULA_MODELS_MAX {
        return faults.add_at("formula", format!("must read at most {} models", limits::FORMULA_MODELS_MAX));
    }
    for key in keys {
        let is_cut = |whole: &&String| whole.strip_prefix(key).is_some_and(|rest| rest.starts_with('-'));
        let is_written = |whole: &&String| score.formula.contains(&format!("{MODEL_PREFIX}.{whole}"));
        if let Some(whole) = tenant.index.model_keys.keys().filter(is_cut).find(is_written) {
            faults.add_at("formula", format!("reads the hyphen in a model's key as a minus; write model[{whole:?}]"));
        } else if model_type(tenant, "formula", Some(key), faults) == Some(ModelType::Uplift) {
            faults.add_at(
                "formula",
                format!(
                    "cannot read the uplift model {key:?} directly; \
                     set it as upliftModelKey, and use tau in the formula"
                ),
            );
        }
    }
}

/// Checks the setting `trainingData`.
pub(crate) fn check_training(tenant: &TenantCatalog, setting: &TrainingData, faults: &mut Faults) {
    text::check_count("features", &setting.features, limits::MODEL_FEATURES_MAX, faults);
    text::check_count("modelKeys", &setting.model_keys, limits::TRAINING_MODELS_MAX, faults);
    faults.within("features", |faults| {
        for (index, expression) in setting.features.iter().enumerate().take(limits::MODEL_FEATURES_MAX) {
            formula::check_feature(tenant, &index.to_string(), expression, true, faults);
        }
        formula::check_reads(tenant, &training_names(Some(setting)), faults);
    });
    faults.within("modelKeys", |faults| {
        for (index, key) in setting.model_keys.iter().enumerate().take(limits::TRAINING_MODELS_MAX) {
            model_type(tenant, &index.to_string(), Some(key), faults);
        }
    });
}

/// Returns the names that the expressions of the setting `trainingData` read.
pub(crate) fn training_names(setting: Option<&TrainingData>) -> BTreeSet<String> {
    let expressions = setting.into_iter().flat_map(|setting| &setting.features).take(limits::MODEL_FEATURES_MAX);
    expressions.flat_map(|expression| formula::names_read(expression)).collect()
}

/// Checks that the uplift model of a score node exists and estimates uplift.
pub(crate) fn check_uplift(tenant: &TenantCatalog, key: Option<&str>, faults: &mut Faults) {
    const MEMBER: &str = "upliftModelKey";
    if model_type(tenant, MEMBER, key, faults).is_some_and(|found| found != ModelType::Uplift) {
        faults.add_at(MEMBER, "must be the key of a model of type uplift");
    }
}

/// Returns the type of the model that `member` names, if there is one.
fn model_type(tenant: &TenantCatalog, member: &str, key: Option<&str>, faults: &mut Faults) -> Option<ModelType> {
    let key = key.filter(|_| !faults.skips_models)?;
    let found = tenant.model_by_key(key);
    if found.is_none() {
        faults.add_at(member, format!("no algorithm model has the key {:?}", shown(key)));
    }
    Some(found?.body.model_type)
}

/// Returns true if a stored model's config is readable, and its file and member models exist. O(models).
pub(crate) fn is_usable(tenant: &TenantCatalog, model: &AlgorithmModel) -> bool {
    let exists = |key: &str| tenant.models.iter().any(|row| row.body.key.as_deref() == Some(key));
    model.typed().is_some_and(|config| config.members().is_none_or(|members| members.into_iter().all(exists)))
        && file_named_by(&model.config).is_none_or(|hash| tenant.forest(hash).is_some())
}

/// Returns the ids of the models that have the model with this key as a member.
fn member_of<'a>(tenant: &'a TenantCatalog, key: &'a str) -> impl Iterator<Item = &'a str> {
    let names = move |row: &&Arc<Entity<ModelKey, AlgorithmModel>>| {
        row.body.typed().is_some_and(|config| config.members().is_some_and(|members| members.contains(&key)))
    };
    tenant.models.iter().filter(names).map(|row| row.id.as_str())
}

/// Returns the keys of the models that give a flow's propensities.
fn propensity_models(config: &FlowConfig) -> Vec<String> {
    let mut named = Vec::new();
    for node in config.all_nodes() {
        match &node.node {
            Node::Score(score) => named.extend(score.model_keys().map(str::to_owned)),
            Node::ScoreByExpression(score) => named.extend(score.model_key.clone()),
            _ => {}
        }
    }
    named
}

/// Returns the keys of all models that a flow scores with.
fn named_by(config: &FlowConfig) -> Vec<String> {
    let mut named = propensity_models(config);
    for node in config.all_nodes() {
        match &node.node {
            Node::Score(score) => named.extend(score.uplift_model_key.clone()),
            Node::ScoreByExpression(score) => {
                named.extend(score.models_read().into_iter().chain(score.uplift_model_key.clone()))
            }
            _ => {}
        }
    }
    named
}

/// Returns the key of the first model that a flow uses but that no longer exists, or that no longer fits its use.
pub(crate) fn missing(tenant: &TenantCatalog, config: &FlowConfig) -> Option<String> {
    let is_unfit =
        |key: &String| tenant.model_by_key(key).is_some_and(|row| other_objective(tenant, &row.body).is_some());
    let needs_uplift = |key: &String| {
        config.all_nodes().into_iter().any(|node| match &node.node {
            Node::Score(score) => score.uplift_model_key.as_ref() == Some(key),
            Node::ScoreByExpression(score) => score.uplift_model_key.as_ref() == Some(key),
            _ => false,
        })
    };

    let gone = named_by(config).into_iter().find(|key| {
        tenant.model_by_key(key).is_none_or(|row| (row.body.model_type == ModelType::Uplift) != needs_uplift(key))
    });
    gone.or_else(|| propensity_models(config).into_iter().find(is_unfit))
}

/// Describes each published flow, offer and model that uses the model. `named` gives the models of a flow. Archived
/// offers do not count, nor do archived flows that no flow calls. O(offers + flows), because these uses are not indexed.
fn users<'a>(
    tenant: &'a TenantCatalog,
    key: &'a str,
    named: fn(&FlowConfig) -> Vec<String>,
) -> impl Iterator<Item = String> + 'a {
    let flows = tenant.flows.iter().filter(move |row| {
        let flow = EntityRef::new(EntityKind::Flow, row.key);
        row.body.status != Status::Archived || tenant.index.users_of_kind(flow, EntityKind::Flow).next().is_some()
    });
    let flows = flows.filter(move |row| {
        let version = tenant.current_version(row.key);
        version.is_some_and(|version| named(&version.config).iter().any(|named| named == key))
    });
    let offers = tenant.offers.iter().filter(|row| row.body.status != Status::Archived);
    let offers = offers.filter(move |row| row.body.eligibility.model_reference.as_deref() == Some(key));
    let flows = flows.map(|row| format!("the decision flow {} scores with this model", row.id));
    let offers = offers.map(|row| format!("the eligibility of the offer {} uses this model", row.id));
    let models = member_of(tenant, key)
        .map(|id| format!("the algorithm model {id} uses this model as its champion or challenger"));
    flows.chain(offers).chain(models)
}

/// Checks a model's config. `own` is the model's key.
fn check_config(tenant: &TenantCatalog, own: &str, config: &ModelConfig, faults: &mut Faults) {
    match config {
        ModelConfig::Scorecard(config) => check_scorecard(tenant, config, faults),
        ModelConfig::LogisticRegression(config) => check_regression(tenant, config, faults),
        ModelConfig::Bayesian(config) => check_bayesian(tenant, config, faults),
        // `complete_trees` has checked it.
        ModelConfig::BoostedTrees(_) => {}
        ModelConfig::ThompsonBandit(config) => {
            text::check_range("priorWeight", config.prior_weight, 0.1, 1_000.0, faults);
        }
        ModelConfig::EpsilonGreedy(config) => text::check_range("epsilon", config.epsilon, 0.0, 1.0, faults),
        ModelConfig::OnlineLearner(config) => check_features(tenant, &config.features, faults),
        ModelConfig::Uplift(config) => check_uplift_model(tenant, config, faults),
        ModelConfig::ChampionChallenger(config) => {
            text::check_range("percent", config.percent, 0.0, 100.0, faults);
            for (member, key) in [("champion", &config.champion), ("challenger", &config.challenger)] {
                if key == own {
                    faults.add_at(member, "must not be this model itself; choose another model");
                    continue;
                }
                check_named(tenant, member, Some(key), faults);
                let row = tenant.model_by_key(key);
                if row.is_some_and(|row| row.body.model_type == ModelType::ChampionChallenger) {
                    faults.add_at(member, "must not be another champion_challenger model");
                }
            }
            if config.champion == config.challenger {
                faults.add_at("challenger", "must be a different model from the champion");
            }
        }
    }
}

impl TenantCatalog {
    /// Returns the config of a tree model as the catalog would store it, with an expression for every feature.
    ///
    /// # Errors
    /// The faults of the config.
    pub fn complete_trees(&self, mut config: BoostedTrees) -> Result<BoostedTrees, Vec<Fault>> {
        let mut faults = Faults::new();
        complete_trees(self, &mut config, &mut faults);
        if faults.is_empty() { Ok(config) } else { Err(faults.into_vec()) }
    }

    /// Adds a fault at `member` unless the model with this key gives a propensity or, with `may_be_any`, any value.
    pub fn check_model_use(&self, member: &str, key: &str, may_be_any: bool, faults: &mut Faults) {
        if !may_be_any || self.model_by_key(key).is_none_or(|row| other_objective(self, &row.body).is_none()) {
            check_named(self, member, Some(key), faults);
        }
    }
}

/// Returns true if a feature's name can be its expression: it is a single name that a decision can have a value for.
/// LightGBM turns `a + b` into `a_+_b`, which would parse and always be null.
fn is_own_expression(name: &str) -> bool {
    let is_known = |read: &Name| !matches!(read.namespace, Namespace::Other(_)) && read.to_string() == name;
    expr::parse(name).is_ok_and(|ast| ast.names().next().is_some_and(is_known))
}

/// Checks the config of a tree model, and adds the features whose name is their expression.
fn complete_trees(tenant: &TenantCatalog, config: &mut BoostedTrees, faults: &mut Faults) {
    let Some(forest) = tenant.forest(&config.file) else {
        let advice = "upload the file first, with proffer model import or POST /api/v1/model-files";
        return faults.add_at("file", format!("no model file has this hash; {advice}"));
    };
    if config.calibrate && !forest.head.is_probability() {
        faults.add_at(
            "calibrate",
            format!(
                "requires a model that predicts a probability, which the objective {} does not; \
                 set calibrate to false",
                forest.head.objective
            ),
        );
    }
    faults.within("features", |faults| {
        for Feature { name, .. } in
            forest.head.features.iter().filter(|one| !config.features.contains_key(&one.name)).collect::<Vec<_>>()
        {
            let mut own = Faults::new();
            formula::check_feature(tenant, name, name, true, &mut own);
            if is_own_expression(name) && own.is_empty() {
                config.features.insert(name.clone(), name.clone());
            } else {
                let reason = own.into_vec().pop().map_or(String::new(), |fault| format!(" ({})", fault.message));
                faults.add_at(
                    name,
                    format!(
                        "needs an expression, such as customer.age, because the feature's name is not a valid \
                         expression{reason}"
                    ),
                );
            }
        }
        for (name, expression) in config.features.iter().take(2 * limits::MODEL_FEATURES_MAX) {
            match forest.head.features.iter().any(|feature| feature.name == *name) {
                true => formula::check_feature(tenant, name, expression, true, faults),
                false => faults.add_at(name, "is not a feature of the model file; correct the name, or remove it"),
            }
        }
    });
}

fn check_uplift_model(tenant: &TenantCatalog, config: &UpliftModel, faults: &mut Faults) {
    if tenant.outcomes().get(&config.outcome).map_or(!faults.allows_stale(), |outcome| outcome.key == IMPRESSION) {
        faults.add_at(
            "outcome",
            "must be an existing outcome that can also happen without the offer, such as conversion",
        );
    }
    if !config.features.is_empty() {
        check_features(tenant, &config.features, faults);
    }
}

/// Checks the features that divide customers into strata.
fn check_features(tenant: &TenantCatalog, features: &[StratumFeature], faults: &mut Faults) {
    each("features", features, faults, |one, faults| {
        formula::check_feature(tenant, "expression", &one.expression, true, faults);
        if formula::is_of_offer(tenant, &one.expression) {
            faults.add_at(
                "expression",
                "must not depend on the offer, because this model groups customers; use only customer or request data",
            );
        }
        let bins: Vec<Bin<'_>> = one.bins.iter().map(|bin| Bin::new(bin.from, bin.to, &bin.values)).collect();
        check_bins(&bins, faults);
    });
    let strata = strata(features);
    let max = limits::MODEL_STRATA_MAX;
    if strata > max {
        faults.add_at(
            "features",
            format!(
                "split customers into {strata} groups (the product of bins + 1 over all features), but the limit is \
                 {max}; use fewer features or bins"
            ),
        );
    }
}

fn check_scorecard(tenant: &TenantCatalog, config: &Scorecard, faults: &mut Faults) {
    text::check_positive("targetOdds", config.target_odds, limits::MODEL_NUMBER_MAX, faults);
    if config.points_to_double_odds == 0.0 {
        faults.add_at("pointsToDoubleOdds", "must not be 0");
    }
    each("characteristics", &config.characteristics, faults, |one, faults| {
        formula::check_feature(tenant, "expression", &one.expression, true, faults);
        let bins: Vec<Bin<'_>> = one.bins.iter().map(|bin| Bin::new(bin.from, bin.to, &bin.values)).collect();
        check_bins(&bins, faults);
    });
}

fn check_regression(tenant: &TenantCatalog, config: &LogisticRegression, faults: &mut Faults) {
    each("features", &config.features, faults, |one, faults| {
        formula::check_feature(tenant, "expression", &one.expression, false, faults);
        text::check_positive("scale", one.scale, limits::MODEL_NUMBER_MAX, faults);
    });
}

fn check_bayesian(tenant: &TenantCatalog, config: &Bayesian, faults: &mut Faults) {
    check_likelihood("prior", config.prior, faults);
    if config.prior >= 1.0 {
        faults.add_at("prior", "must be less than 1");
    }
    each("predictors", &config.predictors, faults, |one, faults| check_predictor(tenant, one, faults));
}

fn check_predictor(tenant: &TenantCatalog, one: &Predictor, faults: &mut Faults) {
    let in_bins = one.gaussian.is_none();
    formula::check_feature(tenant, "expression", &one.expression, in_bins, faults);

    if let Some(Gaussian { positive, negative }) = &one.gaussian {
        if !one.bins.is_empty() || one.otherwise.is_some() {
            faults.add_at(
                "gaussian",
                "cannot be combined with \"bins\" or \"otherwise\"; remove gaussian or those fields",
            );
        }
        faults.within("gaussian", |faults| {
            for (member, normal) in [("positive", positive), ("negative", negative)] {
                faults.within(member, |faults| {
                    text::check_positive("deviation", normal.deviation, limits::MODEL_NUMBER_MAX, faults);
                });
            }
        });
        return;
    }

    let bins: Vec<Bin<'_>> = one.bins.iter().map(|bin| Bin::new(bin.from, bin.to, &bin.values)).collect();
    check_bins(&bins, faults);

    let check = |positive, negative, faults: &mut Faults| {
        check_likelihood("positive", positive, faults);
        check_likelihood("negative", negative, faults);
    };
    faults.each_in("bins", &one.bins, |bin, faults| check(bin.positive, bin.negative, faults));
    if let Some(otherwise) = &one.otherwise {
        faults.within("otherwise", |faults| check(otherwise.positive, otherwise.negative, faults));
    }
}

/// Checks that a list of features is neither empty nor too long, and checks each item.
fn each<T>(member: &str, items: &[T], faults: &mut Faults, check: impl Fn(&T, &mut Faults)) {
    text::check_count(member, items, limits::MODEL_FEATURES_MAX, faults);
    text::check_not_empty(member, items, faults);
    faults.each_in(member, items.iter().take(limits::MODEL_FEATURES_MAX), check);
}

/// Checks that a likelihood is a probability above 0, so that its logarithm exists.
fn check_likelihood(member: &str, likelihood: f64, faults: &mut Faults) {
    text::check_positive(member, likelihood, 1.0, faults);
}

/// A range or list of values that are treated alike.
struct Bin<'a> {
    from: f64,
    to: f64,
    values: &'a [Value],
}

impl<'a> Bin<'a> {
    /// Creates a bin. A bin with values but without bounds has an empty numeric range.
    fn new(from: Option<f64>, to: Option<f64>, values: &'a [Value]) -> Self {
        let is_range = from.is_some() || to.is_some();
        let (min, max) = if is_range { (f64::NEG_INFINITY, f64::INFINITY) } else { (0.0, 0.0) };
        Bin { from: from.unwrap_or(min), to: to.unwrap_or(max), values }
    }

    fn holds(&self, value: &Value) -> bool {
        value.as_number().is_some_and(|number| self.from <= number && number < self.to)
    }

    /// Returns true if the two bins overlap.
    fn meets(&self, other: &Bin<'_>) -> bool {
        let ranges = self.from < other.to && other.from < self.to && self.from < self.to && other.from < other.to;
        let listed = |value: &Value| other.holds(value) || compare::has_member(other.values, value, &UTC) == Some(true);
        ranges || self.values.iter().any(listed) || other.values.iter().any(|value| self.holds(value))
    }
}

/// Checks that no bin of a feature is empty, and that no two bins overlap.
fn check_bins(bins: &[Bin<'_>], faults: &mut Faults) {
    text::check_count("bins", bins, limits::MODEL_BINS_MAX, faults);
    text::check_not_empty("bins", bins, faults);
    if bins.iter().map(|bin| bin.values.len()).sum::<usize>() > limits::MODEL_VALUES_MAX {
        return faults.add_at("bins", format!("must list at most {} values", limits::MODEL_VALUES_MAX));
    }
    faults.each_in("bins", bins.iter().enumerate().take(limits::MODEL_BINS_MAX), |(index, bin), faults| {
        if bin.from >= bin.to && bin.values.is_empty() {
            faults.add("must have \"values\", or a range in which \"from\" is less than \"to\"");
        } else if bin.from > bin.to {
            faults.add_at("to", "must be greater than \"from\"");
        }
        let is_plain = |value: &Value| matches!(value, Value::Number(_) | Value::Bool(_) | Value::Text(_));
        if let Some(place) = bin.values.iter().position(|value| !is_plain(value)) {
            faults.within("values", |faults| {
                faults.add_at(&place.to_string(), "must be a number, boolean or string");
            });
        }
        if let Some(other) = bins[..index].iter().position(|other| bin.meets(other)) {
            faults.add(format!("overlaps bin {other}; make sure that each value falls into only one bin"));
        }
    });
}
