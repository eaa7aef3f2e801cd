//! The field `settings` of `POST /import`.
//!
//! Entities and settings refer to each other: a site names a custom outcome, and a route names a flow. So one part of the
//! settings comes before the entities, and another after them.

use proffer_engine::catalog::change_sets::{Change, Subject};
use proffer_engine::catalog::{Catalog, EntityKind, FROM_EXPORT, LAST_NUMERIC_IDS, Op, TenantCatalog};
use proffer_engine::fields::record::{Field, Record};
use proffer_engine::keys::Revision;
use proffer_engine::model::settings::Settings;
use proffer_engine::value::{Members, Value};

use super::plan::{Entry, Plan, Purpose};
use crate::auth::access::{ADMIN, allows};
use crate::context::request::RequestContext;
use crate::problem::Problem;

const APPROVAL: &str = "requireApproval";
/// The settings that name entities.
const REFERRING: [&str; 3] = ["defaultFlowKey", "routes", "trainingData"];

impl Plan {
    /// Adds the changes of the settings around those of the entities. Fails if they need an admin, and the caller is none.
    pub(super) fn add_settings(&mut self, ctx: &RequestContext, batch: usize, sent: &Members) -> Result<(), Problem> {
        let live = &*ctx.view.catalog;
        let entry = |fields: Members, purpose: Purpose| {
            Entry::new(Change { set: Value::Map(fields.into()), ..Change::of(&Subject::Settings) }, batch, 1, purpose)
        };

        let stored = live.settings().write();
        let mut fields = sent.clone();
        fields.retain(|name, value| {
            ![FROM_EXPORT, LAST_NUMERIC_IDS].contains(&&**name)
                && stored.as_map().and_then(|stored| stored.get(name)) != Some(&*value)
        });
        if live.settings().require_approval && matches!(fields.get(APPROVAL), Some(Value::Bool(false) | Value::Null)) {
            fields.remove(APPROVAL);
            self.results[batch].warnings.push(format!(
                "{APPROVAL} was not changed, because an import cannot turn it off; use PUT /api/v1/settings"
            ));
        }

        if allows(ADMIN, &ctx.identity.roles) {
            self.entries.insert(0, entry(first_part(live, &fields), Purpose::Settings));
            let is_exported = Settings::MEMBERS.iter().all(|name| *name == APPROVAL || sent.contains_key(*name));
            if is_exported && live.settings().training_data.is_none() {
                fields.insert(FROM_EXPORT.into(), Value::Bool(true));
            }
            self.entries.push(entry(fields, Purpose::Settings));
        } else if !changes_nothing(ctx, fields) {
            let message =
                "changing the settings needs the role admin; use an admin key, or leave `settings` out of the import";
            return Err(Problem::Forbidden(message.to_owned()));
        }

        if let Some(numbers) = sent.get(LAST_NUMERIC_IDS).filter(|numbers| skips_any(live, numbers)) {
            let skip = [(FROM_EXPORT.into(), Value::Bool(true)), (LAST_NUMERIC_IDS.into(), numbers.clone())];
            self.entries.push(entry(Members::from(skip), Purpose::NumberSkip));
        }
        Ok(())
    }
}

/// Returns the settings that entities may depend on.
fn first_part(live: &TenantCatalog, fields: &Members) -> Members {
    let mut part = fields.clone();
    part.retain(|name, _| !REFERRING.contains(&&**name));

    // An outcome can be removed only after the entities have stopped counting it.
    if let Some(Value::List(outcomes)) = part.remove("outcomes") {
        let key = |outcome: &Value| outcome.as_map()?.get("key").cloned();
        let stored = live.settings().outcomes.iter().map(Field::write);
        let removed = stored.filter(|old| outcomes.iter().all(|new| key(new) != key(old)));
        part.insert("outcomes".into(), Value::list(outcomes.iter().cloned().chain(removed)));
    }
    part
}

/// Returns true if `fields` only restate the settings, such as with names in place of ids.
fn changes_nothing(ctx: &RequestContext, fields: Members) -> bool {
    let live = &*ctx.view.catalog;
    let mut copy = Catalog::of_tenant(ctx.tenant().clone(), live.clone());
    let command = ctx.command(Op::UpdateSettings { patch: Value::Map(fields.into()), expected: None });
    copy.rehearse(Revision(ctx.view.revision.0 + 1), &command).is_ok()
        && copy.tenant(ctx.tenant()).is_some_and(|after| after.settings() == live.settings())
}

/// Returns true if a value of `lastNumericIds` has a number that is still available.
fn skips_any(live: &TenantCatalog, numbers: &Value) -> bool {
    numbers.as_map().into_iter().flatten().any(|(kind, number)| {
        EntityKind::parse(kind).is_some_and(|kind| kind.has_numeric_id() && live.check_numeric_id(kind, number).is_ok())
    })
}
