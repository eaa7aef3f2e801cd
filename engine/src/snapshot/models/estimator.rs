//! Estimators: models that turn `constant + request terms + offer terms` into a probability. Request terms are summed
//! once per request. Offer terms are summed once per snapshot if they depend only on stored offer fields.

use std::sync::Arc;

use crate::calendar::{Calendar, UTC};
use crate::catalog::{TenantCatalog, is_of_offer};
use crate::expr::{Environment, Program, compare};
use crate::model::algorithm::{Bayesian, Gaussian, LogisticRegression, Normal, Scorecard};
use crate::snapshot::logic::lower::program;
use crate::snapshot::slots::Names;
use crate::value::Value;

/// Lower bound of a model's output; the upper bound is 1 minus this value. A P of 0 would remove an offer.
pub(super) const LEAST: f64 = 1e-9;

/// A model that sums terms into a probability: `P = 1 / (1 + e^−z)`, where `z = (sum + offset) · slope + shift`.
#[derive(Clone, Debug, PartialEq)]
pub struct Estimator {
    constant: f64,
    /// Terms that are the same for all offers.
    of_request: Box<[Term]>,
    /// Terms that depend on the offer.
    of_offer: Box<[Term]>,
    offset: f64,
    slope: f64,
    shift: f64,
}

/// One feature of an estimator: an expression, and the mapping from its value to a contribution.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Term {
    /// The work budget steps that mapping one value costs.
    steps: u64,
    pub(super) program: Arc<Program>,
    measure: Measure,
    /// The term's contribution when it has no value; `None` if no estimate is possible in that case.
    missing: Option<f64>,
}

/// The mapping from a value to its contribution.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Measure {
    /// `coefficient · (x − mean) / scale`.
    Scaled { coefficient: f64, mean: f64, scale: f64 },
    /// The contribution of the first matching bin, or the given default if no bin matches.
    Bins(Box<[Bin]>, f64),
    /// The log-likelihood ratio of the value under two normal distributions.
    Normals { positive: Normal, negative: Normal, constant: f64 },
}

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Bin {
    pub(super) from: Option<f64>,
    pub(super) to: Option<f64>,
    pub(super) values: Vec<Value>,
    pub(super) adds: f64,
}

impl Bin {
    fn holds(&self, value: &Value, calendar: &Calendar) -> bool {
        let in_range = value.as_number().is_some_and(|number| {
            (self.from.is_some() || self.to.is_some())
                && self.from.is_none_or(|from| from <= number)
                && self.to.is_none_or(|to| number < to)
        });
        in_range || compare::has_member(&self.values, value, calendar) == Some(true)
    }
}

/// Converts a value to a number. Booleans become 0 or 1; other non-numeric values return `None`.
fn number(value: &Value) -> Option<f64> {
    match value {
        Value::Number(number) => Some(*number),
        Value::Bool(flag) => Some(f64::from(u8::from(*flag))),
        Value::Null | Value::Text(_) | Value::List(_) | Value::Map(_) => None,
    }
}

impl Measure {
    /// Returns the contribution of `value`; `None` if the value does not suit this measure.
    fn of(&self, value: &Value, calendar: &Calendar) -> Option<f64> {
        match self {
            Measure::Scaled { coefficient, mean, scale } => Some(coefficient * (number(value)? - mean) / scale),
            Measure::Bins(bins, otherwise) => match value {
                Value::Null | Value::List(_) | Value::Map(_) => None,
                Value::Number(_) | Value::Bool(_) | Value::Text(_) => {
                    Some(bins.iter().find(|bin| bin.holds(value, calendar)).map_or(*otherwise, |bin| bin.adds))
                }
            },
            Measure::Normals { positive, negative, constant } => {
                let x = number(value)?;
                let square = |normal: &Normal| {
                    let far = (x - normal.mean) / normal.deviation;
                    far * far
                };
                Some(constant + 0.5 * (square(negative) - square(positive)))
            }
        }
    }
}

impl Term {
    /// Compiles a term. Returns `None` if `expression` does not parse, which the catalog rules out.
    pub(super) fn new(names: &mut Names, expression: &str, measure: Measure, missing: Option<f64>) -> Option<Self> {
        let steps = if let Measure::Bins(bins, _) = &measure {
            bins.iter().map(|bin| 1 + bin.values.len() as u64).sum()
        } else {
            1
        };
        Some(Term { steps, program: Arc::new(program(names, expression)?), measure, missing })
    }

    /// Returns the term's contribution; `None` if a required value is missing or the work budget is exceeded.
    pub(super) fn contribution(&self, facts: &impl Environment) -> Option<f64> {
        let value = self.program.eval(facts);
        if facts.meter().is_some_and(|meter| !meter.spend(self.steps)) {
            return None;
        }
        self.measure.of(&value, facts.calendar()).or(self.missing)
    }
}

/// Returns the natural logarithm of `positive / negative`.
fn log_ratio(positive: f64, negative: f64) -> f64 {
    libm::log(positive) - libm::log(negative)
}

/// Collects an estimator's terms, separated by whether they read the offer.
struct Terms<'a> {
    catalog: &'a TenantCatalog,
    names: &'a mut Names,
    of_request: Vec<Term>,
    of_offer: Vec<Term>,
}

impl<'a> Terms<'a> {
    fn new(catalog: &'a TenantCatalog, names: &'a mut Names) -> Self {
        Terms { catalog, names, of_request: Vec::new(), of_offer: Vec::new() }
    }

    fn push(&mut self, expression: &str, measure: Measure, missing: Option<f64>) {
        let Some(term) = Term::new(self.names, expression, measure, missing) else { return };
        match is_of_offer(self.catalog, expression) {
            true => self.of_offer.push(term),
            false => self.of_request.push(term),
        }
    }

    fn into_estimator(self, constant: f64, (offset, slope, shift): (f64, f64, f64)) -> Estimator {
        let of_request = self.of_request.into();
        let of_offer = self.of_offer.into();
        Estimator { constant, of_request, of_offer, offset, slope, shift }
    }
}

/// The offset, slope and shift for a sum that is already the log-odds.
const AS_IT_IS: (f64, f64, f64) = (0.0, 1.0, 0.0);

/// Compiles a scorecard, which awards points by bin.
pub(super) fn scorecard(catalog: &TenantCatalog, names: &mut Names, config: &Scorecard) -> Estimator {
    let mut terms = Terms::new(catalog, names);
    for one in &config.characteristics {
        let bins =
            one.bins.iter().map(|bin| Bin { from: bin.from, to: bin.to, values: bin.values.clone(), adds: bin.points });
        terms.push(&one.expression, Measure::Bins(bins.collect(), one.otherwise), one.missing);
    }
    let slope = core::f64::consts::LN_2 / config.points_to_double_odds;
    terms.into_estimator(config.base_points, (-config.target_points, slope, libm::log(config.target_odds)))
}

/// Compiles a logistic regression, a weighted sum of features.
pub(super) fn regression(catalog: &TenantCatalog, names: &mut Names, config: &LogisticRegression) -> Estimator {
    let mut terms = Terms::new(catalog, names);
    for one in &config.features {
        let measure = Measure::Scaled { coefficient: one.coefficient, mean: one.mean, scale: one.scale };
        let missing = one.missing.and_then(|x| measure.of(&Value::Number(x), &UTC));
        terms.push(&one.expression, measure, missing);
    }
    terms.into_estimator(config.intercept, AS_IT_IS)
}

/// Compiles a naive Bayes model into a sum of log-likelihood ratios.
pub(super) fn bayesian(catalog: &TenantCatalog, names: &mut Names, config: &Bayesian) -> Estimator {
    let mut terms = Terms::new(catalog, names);
    for one in &config.predictors {
        let measure = match &one.gaussian {
            Some(Gaussian { positive, negative }) => Measure::Normals {
                positive: positive.clone(),
                negative: negative.clone(),
                constant: log_ratio(negative.deviation, positive.deviation),
            },
            None => {
                let bins = one.bins.iter().map(|bin| Bin {
                    from: bin.from,
                    to: bin.to,
                    values: bin.values.clone(),
                    adds: log_ratio(bin.positive, bin.negative),
                });
                let otherwise = one.otherwise.as_ref().map_or(0.0, |one| log_ratio(one.positive, one.negative));
                Measure::Bins(bins.collect(), otherwise)
            }
        };
        // A missing value is evidence for neither class.
        terms.push(&one.expression, measure, Some(0.0));
    }
    terms.into_estimator(log_ratio(config.prior, 1.0 - config.prior), AS_IT_IS)
}

impl Estimator {
    /// Returns the constant plus the terms that are the same for all offers; `None` if a value is missing.
    pub(super) fn head(&self, facts: &impl Environment) -> Option<f64> {
        self.of_request.iter().try_fold(self.constant, |sum, term| Some(sum + term.contribution(facts)?))
    }

    /// Returns the sum of the terms that depend on the offer; `None` if a value is missing.
    pub(super) fn tail(&self, at: &impl Environment) -> Option<f64> {
        self.of_offer.iter().try_fold(0.0, |sum, term| Some(sum + term.contribution(at)?))
    }

    /// Converts the total sum to a probability; `None` if the log-odds are not finite.
    pub(super) fn probability(&self, sum: f64) -> Option<f64> {
        let z = (sum + self.offset) * self.slope + self.shift;
        z.is_finite().then(|| (1.0 / (1.0 + libm::exp(-z))).clamp(LEAST, 1.0 - LEAST))
    }

    /// Returns true if any term depends on the offer.
    pub(super) fn looks_at_offers(&self) -> bool {
        !self.of_offer.is_empty()
    }

    /// Returns true if the offer terms read only offer fields, and neither request facts nor the time.
    pub(super) fn is_timeless(&self) -> bool {
        self.of_offer.iter().all(|term| term.program.facts().is_empty() && !term.program.reads_time())
    }

    /// Returns the expressions of all features.
    pub(super) fn programs(&self) -> impl Iterator<Item = &Program> {
        self.of_request.iter().chain(self.of_offer.iter()).map(|term| &*term.program)
    }

    /// Returns the offer fields that the estimator reads, possibly with duplicates.
    pub(super) fn offer_fields(&self) -> impl Iterator<Item = u16> {
        self.of_offer.iter().flat_map(|term| term.program.offer_fields()).copied()
    }

    /// Returns true if a term reads one of the offer `fields` directly, not through a computed field.
    pub(super) fn reads_any(&self, fields: &[u16]) -> bool {
        self.offer_fields().any(|field| fields.contains(&field))
    }
}
