//! Validates activities.

use std::sync::Arc;

use crate::catalog::entity::{Authored, Context, Findings, entity_ref_of, resolve};
use crate::catalog::kinds::EntityKind;
use crate::catalog::refusal::shown;
use crate::catalog::slug::slug;
use crate::catalog::tables::index::EntityRef;
use crate::catalog::tenant::TenantCatalog;
use crate::catalog::validate::common::text;
use crate::catalog::validate::flow;
use crate::catalog::validate::offer::fallback;
use crate::keys::{ActivityKey, PlacementKey};
use crate::model::activity::Activity;
use crate::model::collection::Collection;
use crate::model::offer::{Offer, OfferKind};
use crate::model::placement::Placement;
use crate::model::{Entity, Status};
use crate::value::Value;

impl Authored for Activity {
    const ROWS_MAX: usize = 10_000;
    const UNIQUE_NAME: bool = false;
    const DEPENDENT: &'static [(&'static str, &'static str)] = &[("placementId", "fallbackOfferId")];

    fn stand_in() -> Value {
        let word = || Value::text("-");
        Value::map([("name", word()), ("collectionId", word()), ("placementId", word()), ("fallbackOfferId", word())])
    }

    fn check(&mut self, context: &Context<'_, Self>, findings: &mut Findings) {
        let tenant = context.tenant;
        let faults = &mut findings.faults;
        text::check_name("name", &self.name, faults);
        text::check_description(&self.description, faults);

        let key = self.key.get_or_insert_with(|| slug(&self.name, '-')).clone();
        text::check_key("key", &key, faults);
        if tenant.index.activity_keys.other(&key, context.key()).is_some() {
            findings
                .dependent
                .add_at("key", format!("another activity has the key {:?}; choose a different key", shown(&key)));
        }

        resolve::<Collection>(tenant, "collectionId", &mut self.collection_id, faults);
        let placement = resolve::<Placement>(tenant, "placementId", &mut self.placement_id, faults);
        if let Some(before) = context.before.filter(|before| before.body.placement_id != self.placement_id) {
            findings.forbidden = refuse_move(context, before, placement).map(str::to_owned);
        }

        if let Some(offer) = resolve::<Offer>(tenant, "fallbackOfferId", &mut self.fallback_offer_id, faults) {
            let row = tenant.offers.get(offer).expect("a resolved key has a row");
            if row.body.kind != OfferKind::Fallback {
                faults.add_at("fallbackOfferId", "must be an offer of kind fallback");
            } else if row.body.status != Status::Active {
                faults.add_at("fallbackOfferId", "must be an active offer");
            }
            if placement.is_some_and(|placement| !fallback::is_served(tenant, offer, placement)) {
                faults.add_at(
                    "fallbackOfferId",
                    "has no active creative for the activity's placement; add one to the fallback offer first",
                );
            }
        }

        flow::check_named(tenant, "decisionFlowKey", self.decision_flow_key.as_deref(), faults);
    }

    fn references(&self, tenant: &TenantCatalog) -> Vec<EntityRef> {
        let flow = self.decision_flow_key.as_deref().and_then(|key| tenant.flow_by_key(key));
        [
            entity_ref_of::<Collection>(tenant, &self.collection_id),
            entity_ref_of::<Placement>(tenant, &self.placement_id),
            entity_ref_of::<Offer>(tenant, &self.fallback_offer_id),
            flow.map(|row| EntityRef::new(EntityKind::Flow, row.key)),
        ]
        .into_iter()
        .flatten()
        .collect()
    }

    fn reindex(tenant: &mut TenantCatalog, key: ActivityKey, before: Option<&Self>, after: Option<&Self>) {
        tenant.index.activity_keys.rename(key, [before, after].map(|body| body?.key.clone()));
    }

    fn find_by_key<'t>(tenant: &'t TenantCatalog, key: &str) -> Option<&'t Arc<Entity<ActivityKey, Self>>> {
        tenant.activity(key)
    }
}

/// Returns the reason why the actor may not move an activity to `placement`.
fn refuse_move(
    context: &Context<'_, Activity>,
    before: &Entity<ActivityKey, Activity>,
    placement: Option<PlacementKey>,
) -> Option<&'static str> {
    if context.actor.admin {
        return None;
    }

    // The site's pages would get other creatives, and its cookie banner could lift another channel's opt-outs.
    let tenant = context.tenant;
    let this = EntityRef::new(EntityKind::Activity, before.key);
    if tenant.index.users_of_kind(this, EntityKind::Site).next().is_some() {
        return Some("only an admin may change the placement or channel of an activity that a site uses");
    }

    let old_channel = tenant.placements.key_of(&before.body.placement_id.0).and_then(|old| tenant.channel_of(old));
    (tenant.channel_of(placement?) != old_channel).then_some(
        "only an admin may move an activity to another channel, because the old channel's opt-outs would no longer \
         apply to it",
    )
}
