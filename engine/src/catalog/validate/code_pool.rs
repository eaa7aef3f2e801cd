//! Validates code pools.

use crate::catalog::entity::{Authored, Context, Deletion, FORCE_REMEDY, Findings, entity_ref_of, resolve};
use crate::catalog::refusal::Touched;
use crate::catalog::tables::code_list::CodeCounts;
use crate::catalog::tables::index::EntityRef;
use crate::catalog::tenant::TenantCatalog;
use crate::catalog::validate::common::text;
use crate::fields::fault::Faults;
use crate::keys::{OfferKey, PoolKey};
use crate::model::Entity;
use crate::model::code_pool::{CodePool, CodeTerms, PoolKind, check_code};
use crate::model::offer::{Offer, OfferKind};
use crate::value::Value;

impl Authored for CodePool {
    const ROWS_MAX: usize = 10_000;
    const UNIQUE_NAME: bool = true;
    const READ_ONLY: &'static [&'static str] = &["importedCodes", "revokedCodes"];
    const MERGED: &'static [&'static str] = &["terms"];
    const DEPENDENT: &'static [(&'static str, &'static str)] = &[("kind", "code")];

    fn stand_in() -> Value {
        Value::map([("name", Value::text("-")), ("offerId", Value::text("-")), ("kind", Value::text("generated"))])
    }

    fn check(&mut self, context: &Context<'_, Self>, findings: &mut Findings) {
        let tenant = context.tenant;
        let faults = &mut findings.faults;
        text::check_name("name", &self.name, faults);
        text::check_description(&self.description, faults);
        faults.within("terms", |faults| check_terms(&self.terms, faults));

        let offer = resolve::<Offer>(tenant, "offerId", &mut self.offer_id, faults);
        if let Some(before) = context.before {
            let changes = [("offerId", before.body.offer_id != self.offer_id), ("kind", before.body.kind != self.kind)];
            for (member, _) in changes.into_iter().filter(|(_, is_changed)| *is_changed) {
                faults.add_at(member, "cannot be changed; create another pool");
            }
        } else if let Some(other) = offer.and_then(|offer| tenant.pool_of(offer)) {
            findings.conflicts.add_at(
                "offerId",
                format!(
                    "the offer already has the code pool {:?}, and can have only one; \
                     use that pool, or delete it first",
                    other.body.name
                ),
            );
        }
        if offer.and_then(|offer| tenant.offers.get(offer)).is_some_and(|row| row.body.kind == OfferKind::Fallback) {
            faults.add_at("offerId", "is a fallback offer, which cannot have codes; choose another offer");
        }

        match (self.kind, &self.code) {
            (PoolKind::Shared, None) => faults.add_at("code", "is required for a shared pool"),
            (PoolKind::Shared, Some(code)) => {
                check_code(code).unwrap_or_else(|reason| faults.add_at("code", reason));
                let other = tenant.index.shared_codes.other(&code.to_ascii_uppercase(), context.key());
                if let Some(other) = other.and_then(|key| tenant.code_pools.get(key)) {
                    findings.dependent.add_at(
                        "code",
                        format!("the code is already used by the pool {:?}; choose a different code", other.body.name),
                    );
                }

                let is_new = context.before.is_none_or(|before| before.body.code != self.code);
                if is_new && tenant.has_imported(code) {
                    findings
                        .conflicts
                        .add_at("code", "the code was imported as a personal code; choose a different code");
                }
            }
            (PoolKind::Generated | PoolKind::Imported, Some(_)) => {
                faults.add_at("code", "is allowed only for a shared pool; remove it, or set kind to shared")
            }
            (PoolKind::Generated | PoolKind::Imported, None) => {}
        }
    }

    fn references(&self, tenant: &TenantCatalog) -> Vec<EntityRef> {
        entity_ref_of::<Offer>(tenant, &self.offer_id).into_iter().collect()
    }

    fn reindex(tenant: &mut TenantCatalog, key: PoolKey, before: Option<&Self>, after: Option<&Self>) {
        let code = |body: Option<&Self>| Some(body?.code.as_ref()?.to_ascii_uppercase());
        tenant.index.shared_codes.rename(key, [code(before), code(after)]);
        offer_of(tenant, before).map(|offer| tenant.index.pools.remove_cow(&offer));
        offer_of(tenant, after).map(|offer| tenant.index.pools.insert_cow(offer, key));
    }

    fn update_dependents(tenant: &mut TenantCatalog, key: PoolKey, before: Option<&Self>, after: Option<&Self>) {
        if after.is_none() {
            tenant.code_lists.remove(&key);
        }
        if let Some(offer) = offer_of(tenant, before.or(after)) {
            tenant.follow_pool(offer);
        }
    }

    fn touched(tenant: &TenantCatalog, _: PoolKey, before: Option<&Self>, after: Option<&Self>) -> Vec<Touched> {
        offer_of(tenant, before.or(after)).map(Touched::Offer).into_iter().collect()
    }

    fn computed_members(row: &Entity<PoolKey, Self>, tenant: &TenantCatalog) -> Vec<(&'static str, Value)> {
        let CodeCounts { imported, revoked } = tenant.code_counts(row.key);
        vec![("importedCodes", Value::Number(imported as f64)), ("revokedCodes", Value::Number(revoked as f64))]
    }

    fn check_deletion(row: &Entity<PoolKey, Self>, deletion: &Deletion<'_>, findings: &mut Findings) {
        if row.body.kind != PoolKind::Shared && !deletion.force {
            let message = format!(
                "deleting the pool would permanently remove customers' personal codes; pause the pool, or {FORCE_REMEDY}"
            );
            findings.conflicts.add_at("force", message);
        }
    }
}

fn offer_of(tenant: &TenantCatalog, pool: Option<&CodePool>) -> Option<OfferKey> {
    tenant.offers.key_of(&pool?.offer_id.0)
}

fn check_terms(terms: &CodeTerms, faults: &mut Faults) {
    if let Some(percent) = terms.percent {
        text::check_positive("percent", percent, 100.0, faults);
        if terms.amount.is_some() {
            faults.add_at("amount", "cannot be combined with percent");
        }
    }
}
