//! Validates guardrails.

use std::collections::BTreeSet;

use crate::catalog::entity::{Authored, Context, Findings};
use crate::catalog::tenant::TenantCatalog;
use crate::catalog::validate::common::{formula, text};
use crate::keys::GuardrailKey;
use crate::model::guardrail::Guardrail;
use crate::value::Value;

impl Authored for Guardrail {
    // Each is asked of every offer.
    const ROWS_MAX: usize = 100;
    const UNIQUE_NAME: bool = true;

    fn stand_in() -> Value {
        Value::map([("name", Value::text("-")), ("expression", Value::text("true"))])
    }

    fn check(&mut self, context: &Context<'_, Self>, findings: &mut Findings) {
        let faults = &mut findings.faults;
        text::check_name("name", &self.name, faults);
        text::check_description(&self.description, faults);
        text::check_range("multiplier", self.multiplier, 0.1, 1.0, faults);
        // Skip an unchanged expression, so that a guardrail whose field is gone by now can still be switched off.
        if context.checked_before(self.status).is_some_and(|old| old.expression == self.expression) {
            return;
        }
        formula::check_condition(context.tenant, "expression", &self.expression, faults);
        faults.within("expression", |faults| formula::check_reads(context.tenant, &names_read(self), faults));
    }

    fn reindex(tenant: &mut TenantCatalog, _key: GuardrailKey, before: Option<&Self>, after: Option<&Self>) {
        let reads = |body: Option<&Self>| body.map(names_read).unwrap_or_default();
        tenant.index.reread(&reads(before), reads(after));
    }
}

pub(crate) fn names_read(guardrail: &Guardrail) -> BTreeSet<String> {
    formula::names_read(&guardrail.expression).into_iter().collect()
}
