//! Tenants and their settings.

use crate::catalog::Catalog;
use crate::catalog::command::Stamp;
use crate::catalog::refusal::{Changed, Refusal, Touched, shown};
use crate::catalog::tenant::{TenantCatalog, TenantState};
use crate::catalog::validate::algorithm::training_names;
use crate::catalog::validate::common::text;
use crate::catalog::validate::settings;
use crate::catalog::write::numeric_ids::LAST_NUMERIC_IDS;
use crate::catalog::write::stale::FROM_EXPORT;
use crate::fields::fault::Faults;
use crate::fields::record::Field;
use crate::keys::{Revision, TenantId};
use crate::limits;
use crate::model::rest::Rest;
use crate::model::settings::Settings;
use crate::value::{Members, Value};

impl Catalog {
    pub(crate) fn tenant_mut(&mut self, id: &TenantId) -> Result<&mut TenantCatalog, Refusal> {
        self.tenants.get_mut(id).ok_or_else(|| Refusal::NotFound(format!("tenant {:?}", shown(&id.0))))
    }

    pub(crate) fn create_tenant(&mut self, id: &TenantId, stamp: &Stamp<'_>) -> Result<(), Refusal> {
        let fits = (1..=limits::TENANT_ID_BYTES_MAX).contains(&id.0.len())
            && id.0.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"-_".contains(&byte));
        if !fits {
            let max = limits::TENANT_ID_BYTES_MAX;
            let message = format!("must be 1 to {max} lower-case letters, digits, dashes or underscores");
            return Err(Refusal::invalid("/tenant", message));
        }

        if self.tenants.contains_key(id) {
            return Err(Refusal::conflict(format!("the tenant {id} already exists; choose a different id")));
        }
        if self.tenants.len() >= limits::TENANTS_MAX {
            return Err(Refusal::conflict(format!(
                "the cluster has reached its limit of {} tenants; use an existing tenant or another cluster",
                limits::TENANTS_MAX
            )));
        }

        let state = TenantState {
            created_at: stamp.at,
            revision: stamp.revision,
            settings_revision: stamp.revision,
            settings_updated_at: stamp.at,
            ..TenantState::default()
        };
        self.tenants.insert(id.clone(), TenantCatalog { state, ..TenantCatalog::default() });
        Ok(())
    }
}

/// Updates the tenant's settings with the fields of `patch`.
pub(crate) fn update_settings(
    tenant: &mut TenantCatalog,
    patch: &Value,
    expected: Option<Revision>,
    stamp: &Stamp<'_>,
) -> Result<Changed, Refusal> {
    let actual = tenant.state.settings_revision;
    if let Some(expected) = expected.filter(|expected| *expected != actual) {
        return Err(Refusal::RevisionMismatch { expected, actual });
    }

    text::check_body(patch)?;
    let Value::Map(patch) = patch else {
        return Err(Refusal::invalid("", format!("must be an object, not {}", patch.kind())));
    };

    let Value::Map(stored) = tenant.settings().write() else { unreachable!("records write maps") };
    let mut members = Members::clone(&stored);
    members.extend(patch.iter().map(|(name, value)| (name.clone(), value.clone())));
    members.retain(|name, _| !["revision", "updatedAt", "warnings", FROM_EXPORT, LAST_NUMERIC_IDS].contains(&&**name));

    let mut faults = Faults::allowing_stale(stamp.is_revert || patch.contains_key(FROM_EXPORT));
    let mut conflicts = Faults::new();
    let read = Settings::read(&Value::Map(std::sync::Arc::new(members.clone())), &mut faults);
    let Some(mut after) = read else {
        let mut faults = faults.into_vec();
        let rest = Rest::of(&members, &faults, |_| false);
        if let Some(mut readable) = rest.read::<Settings>(&Members::new()) {
            let mut found = Faults::new();
            settings::check(&mut readable, tenant, &mut found);
            faults.extend(rest.relevant(found.into_vec()));
        }
        return Err(Refusal::Invalid(faults));
    };

    settings::check(&mut after, tenant, &mut faults);
    settings::check_removed_outcomes(&after, tenant, &mut conflicts);
    Refusal::from_findings(faults, conflicts)?;

    if let Some(numbers) = patch.get(LAST_NUMERIC_IDS).filter(|_| patch.contains_key(FROM_EXPORT)) {
        tenant.check_room()?;
        tenant.skip_numeric_ids(numbers);
    }

    let before = tenant.settings();
    let effect = if *before == after { Vec::new() } else { vec![Touched::Shared] };
    let [old, new] = [before, &after].map(|settings| training_names(settings.training_data.as_ref()));
    let [old_periods, new_periods] =
        [before, &after].map(|of| (&of.time_zone, of.week_start, &of.customer_time_zone_attribute));
    let shifts_periods = old_periods != new_periods && !tenant.offers.is_empty();
    tenant.index.reread(&old, new);
    tenant.state.has_shifted_periods |= shifts_periods;

    tenant.remember_settings();
    tenant.state.outcomes.set(&after.outcomes);
    tenant.state.settings = after;
    tenant.state.settings_revision = stamp.revision;
    tenant.state.settings_updated_at = stamp.at;
    Ok(Changed::plain("settings", effect))
}
