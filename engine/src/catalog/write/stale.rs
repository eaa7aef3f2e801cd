//! Warnings about imported entities and settings that are [stale](Faults::allows_stale).

use crate::catalog::command::Actor;
use crate::catalog::entity::{Authored, Context, Findings};
use crate::catalog::kinds::{EntityKind, for_kind};
use crate::catalog::tenant::TenantCatalog;
use crate::catalog::validate::algorithm;
use crate::catalog::write::publish;
use crate::fields::fault::{Fault, Faults};

/// The field by which an import marks a patch of the settings as exported. Unlike an entity, the settings have no id.
pub const FROM_EXPORT: &str = "$fromExport";

impl TenantCatalog {
    /// Returns a warning if an entity, or a flow's published version, would be accepted only from an export.
    pub fn stale_warning(&self, kind: EntityKind, id: &str) -> Option<String> {
        if kind != EntityKind::Flow {
            return for_kind!(kind, Body => entity_warning::<Body>(self, id));
        }

        let flow = self.flows.by_id(id)?;
        let version = self.current_version(flow.key)?;
        let fault = first_stale(&|mut faults| {
            publish::check(self, &version.source, &mut faults);
            faults
        })?;
        Some(warning(kind.noun(), &flow.body.name, &fault))
    }

    /// Returns a warning if the settings would be accepted only from an export.
    pub fn stale_settings_warning(&self) -> Option<String> {
        let setting = self.settings().training_data.as_ref()?;
        let fault = first_stale(&|mut faults| {
            algorithm::check_training(self, setting, &mut faults);
            faults
        })?;
        Some(warning("setting", "trainingData", &fault))
    }
}

fn entity_warning<T: Authored>(tenant: &TenantCatalog, id: &str) -> Option<String> {
    let row = T::table(tenant).by_id(id)?;
    let actor = Actor::system("import");
    let context: Context<'_, T> = Context { tenant, actor: &actor, before: None, is_exported: true };
    let fault = first_stale(&|faults| {
        let mut findings = Findings { faults, ..Findings::default() };
        row.body.clone().check(&context, &mut findings);
        findings.faults
    })?;
    Some(warning(T::KIND.noun(), row.body.name(), &fault))
}

/// Returns the first error that `check` reports only if stale input is not allowed.
fn first_stale(check: &dyn Fn(Faults) -> Faults) -> Option<Fault> {
    let all = check(Faults::new());
    if all.is_empty() {
        return None;
    }

    let others = check(Faults::allowing_stale(true)).into_vec();
    all.into_vec().into_iter().find(|fault| !others.contains(fault))
}

fn warning(noun: &str, name: &str, fault: &Fault) -> String {
    format!(
        "the {noun} {name:?} is imported as it is, but does not match the rest of the catalog, so correct it after \
         the import: {fault}"
    )
}
