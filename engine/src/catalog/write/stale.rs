//! Finds the faults of entities and settings that are [stale](Faults::allows_stale), and warns about imported ones.

use crate::catalog::command::Actor;
use crate::catalog::entity::{Authored, Context, Findings};
use crate::catalog::kinds::{EntityKind, for_kind};
use crate::catalog::tables::index::EntityRef;
use crate::catalog::tenant::{Stored, TenantCatalog};
use crate::catalog::validate::algorithm;
use crate::catalog::write::publish;
use crate::fields::fault::{Fault, Faults};

/// The field by which an import marks a patch of the settings or of an offer as exported.
pub const FROM_EXPORT: &str = "$fromExport";

impl TenantCatalog {
    /// Returns a warning if an entity, or a flow's published version, would be accepted only from an export.
    pub fn stale_warning(&self, kind: EntityKind, id: &str) -> Option<String> {
        self.first_stale_fault(kind, id).map(|(name, fault)| warning(kind.noun(), name, &fault))
    }

    /// Returns a warning if an entity that a revert has restored reads something that is gone by now.
    pub(crate) fn restored_stale_warning(&self, kind: EntityKind, id: &str) -> Option<String> {
        let (name, fault) = self.first_stale_fault(kind, id)?;
        let noun = kind.noun();
        Some(format!(
            "the {noun} {name:?} returns as it was, but DOES NOT MATCH THE CATALOG any more, so correct it: {fault}"
        ))
    }

    /// Returns the name of an entity, with the first fault that it has only if stale input is not allowed.
    fn first_stale_fault(&self, kind: EntityKind, id: &str) -> Option<(&str, Fault)> {
        let (entity, name) = for_kind!(kind, Body => {
            Body::table(self).by_id(id).map(|row| (EntityRef::new(kind, row.key), row.body.name()))
        })?;
        let faults = Definition::of_entity(self, entity)?.stale_faults(self);
        Some((name, faults.into_iter().next()?))
    }

    /// Returns a warning if the settings would be accepted only from an export.
    pub fn stale_settings_warning(&self) -> Option<String> {
        let faults = Definition::of_training_data(self)?.stale_faults(self);
        Some(warning("setting", "trainingData", faults.first()?))
    }
}

/// A stored body, flow version or setting, which can be validated against any state of the catalog.
pub(super) struct Definition<'a>(Box<dyn Fn(&TenantCatalog, Faults) -> Faults + 'a>);

impl<'a> Definition<'a> {
    /// Returns the body of an entity, or the published version of a flow.
    pub(super) fn of_entity(source: &'a TenantCatalog, entity: EntityRef) -> Option<Self> {
        if entity.kind != EntityKind::Flow {
            return for_kind!(entity.kind, Body => Self::of_body::<Body>(source, entity));
        }

        let version = source.current_version(entity.key())?;
        Some(Definition(Box::new(move |tenant: &TenantCatalog, mut faults: Faults| {
            publish::check(tenant, &version.source, &mut faults);
            faults
        })))
    }

    fn of_body<T: Authored>(source: &'a TenantCatalog, entity: EntityRef) -> Option<Self> {
        let body = &T::table(source).get(entity.key())?.body;
        Some(Definition(Box::new(move |tenant: &TenantCatalog, faults: Faults| {
            let actor = Actor::system("import");
            let context: Context<'_, T> =
                Context { tenant, actor: &actor, before: None, is_exported: true, is_revert: false };
            let mut findings = Findings { faults, ..Findings::default() };
            body.clone().check(&context, &mut findings);
            findings.faults
        })))
    }

    /// Returns the setting `trainingData`, if it is set.
    pub(super) fn of_training_data(source: &'a TenantCatalog) -> Option<Self> {
        let setting = source.settings().training_data.as_ref()?;
        Some(Definition(Box::new(move |tenant: &TenantCatalog, mut faults: Faults| {
            algorithm::check_training(tenant, setting, &mut faults);
            faults
        })))
    }

    /// Returns all faults that the definition has in `tenant`.
    pub(super) fn faults(&self, tenant: &TenantCatalog) -> Vec<Fault> {
        (self.0)(tenant, Faults::new()).into_vec()
    }

    /// Returns the faults that are reported only if stale input is not allowed.
    pub(super) fn stale_faults(&self, tenant: &TenantCatalog) -> Vec<Fault> {
        let mut faults = self.faults(tenant);
        if !faults.is_empty() {
            let others = (self.0)(tenant, Faults::allowing_stale(true)).into_vec();
            faults.retain(|fault| !others.contains(fault));
        }
        faults
    }
}

fn warning(noun: &str, name: &str, fault: &Fault) -> String {
    format!(
        "the {noun} {name:?} is imported as it is, but does not match the rest of the catalog, so correct it after \
         the import: {fault}"
    )
}
