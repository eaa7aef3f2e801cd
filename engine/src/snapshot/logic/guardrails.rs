//! Guardrails, compiled: hard ones are tests like those of filters, soft ones are asked of each offer that is scored.

use super::lower::lower_expression;
use super::predicate::Predicate;
use super::screens::Screen;
use crate::catalog::TenantCatalog;
use crate::keys::GuardrailKey;
use crate::model::Status;
use crate::model::guardrail::GuardrailMode;
use crate::profile::command::decision::RemovalReason;
use crate::snapshot::flows::Parts;
use crate::snapshot::slots::Names;

/// All that are in force, each kind by priority (highest first), then key.
#[derive(Clone, Debug, Default)]
pub struct Guardrails {
    /// An offer that fails one is removed.
    pub hard: Vec<Screen>,
    /// The soft guardrails, each with its condition and the factor by which a failure multiplies the score.
    pub soft: Vec<(GuardrailKey, Predicate, f64)>,
}

impl Guardrails {
    /// Compiles those of a catalog.
    pub(crate) fn new(catalog: &TenantCatalog, names: &mut Names, parts: &mut Parts) -> Self {
        let in_force = catalog.guardrails().iter().filter(|row| row.body.status == Status::Active);
        let mut rows: Vec<_> = in_force.collect();
        rows.sort_by_key(|row| (std::cmp::Reverse(row.body.priority), row.key));
        let mut found = Guardrails::default();
        for row in rows {
            let predicate = lower_expression(names, &row.body.expression);
            match row.body.mode {
                GuardrailMode::Hard => {
                    let test = parts.tests.number(predicate);
                    found.hard.push(Screen { test, reason: RemovalReason::Guardrail(row.key) });
                }
                GuardrailMode::Soft => found.soft.push((row.key, predicate, row.body.multiplier)),
            }
        }
        found
    }
}
