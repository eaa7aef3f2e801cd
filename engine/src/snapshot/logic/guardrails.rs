//! Compiled guardrails. Hard guardrails act like filters; soft guardrails are evaluated for each scored offer.

use super::lower::lower_expression;
use super::predicate::Predicate;
use super::screens::Screen;
use crate::catalog::TenantCatalog;
use crate::collections::SortDyn;
use crate::keys::GuardrailKey;
use crate::model::Status;
use crate::model::guardrail::GuardrailMode;
use crate::profile::command::decision::RemovalReason;
use crate::snapshot::flows::Parts;
use crate::snapshot::slots::Names;

/// A tenant's active guardrails. Each list is sorted by priority (highest first), then first key.
#[derive(Clone, Debug, Default)]
pub struct Guardrails {
    /// The hard guardrails. An offer that fails one is removed.
    pub hard: Vec<Screen>,
    /// The soft guardrails, each with its condition and the factor by which a failure multiplies the score.
    pub soft: Vec<(GuardrailKey, Predicate, f64)>,
}

impl Guardrails {
    /// Compiles the active guardrails of `catalog`.
    pub(crate) fn new(catalog: &TenantCatalog, names: &mut Names, parts: &mut Parts) -> Self {
        let in_force = catalog.guardrails().iter().filter(|row| row.body.status == Status::Active);
        let mut rows: Vec<_> = in_force.collect();
        rows.sort_dyn_by_key(|row| (std::cmp::Reverse(row.body.priority), catalog.guardrails().first_key(row.key)));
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
