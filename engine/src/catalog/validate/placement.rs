//! Validates placements.

use std::collections::BTreeMap;

use crate::catalog::entity::{Authored, Context, Deletion, Findings, entity_ref_of, resolve};
use crate::catalog::kinds::EntityKind;
use crate::catalog::refusal::shown;
use crate::catalog::slug::slug;
use crate::catalog::tables::index::{EntityRef, rekey};
use crate::catalog::tenant::TenantCatalog;
use crate::catalog::validate::common::text;
use crate::catalog::validate::offer::fallback::Supply;
use crate::catalog::validate::{settings, site};
use crate::catalog::write::delete::id_of;
use crate::fields::fault::MAX_FAULTS;
use crate::keys::PlacementKey;
use crate::limits;
use crate::model::channel::Channel;
use crate::model::placement::Placement;
use crate::model::{Entity, Status};
use crate::value::Value;

impl Authored for Placement {
    const ROWS_MAX: usize = 10_000;
    const UNIQUE_NAME: bool = false;

    fn stand_in() -> Value {
        Value::map([("name", Value::text("-")), ("channelId", Value::text("-"))])
    }

    fn check(&mut self, context: &Context<'_, Self>, findings: &mut Findings) {
        let faults = &mut findings.faults;
        text::check_name("name", &self.name, faults);
        text::check_description(&self.description, faults);
        text::check_words("contentTypes", &self.content_types, limits::LIST_ITEMS_MAX, faults);
        let key = self.key.get_or_insert_with(|| slug(&self.name, '-')).clone();
        text::check_key("key", &key, faults);

        let channel = resolve::<Channel>(context.tenant, "channelId", &mut self.channel_id, faults);
        let Some(channel) = channel else { return };
        let taken = context.tenant.index.placement_keys.get(&(channel, key.clone()));
        if taken.is_some_and(|taken| Some(*taken) != context.key()) {
            findings.conflicts.add_at(
                "key",
                format!("another placement of the channel has the key {:?}; choose a different key", shown(&key)),
            );
        }

        if let Some(before) = context.before {
            if before.body.channel_id != self.channel_id {
                settings::check_unrouted(context.tenant, &before.id, &mut findings.conflicts);
                let this = EntityRef::new(EntityKind::Placement, before.key);
                findings.forbidden =
                    site::refuse_move(context, context.tenant.index.users_of_kind(this, EntityKind::Activity));
            }
            self.check_users(before.key, &before.body, context, findings);
        }
    }

    fn references(&self, tenant: &TenantCatalog) -> Vec<EntityRef> {
        entity_ref_of::<Channel>(tenant, &self.channel_id).into_iter().collect()
    }

    fn reindex(tenant: &mut TenantCatalog, key: PlacementKey, before: Option<&Self>, after: Option<&Self>) {
        let place = |body: &Self| Some((tenant.channels.key_of(&body.channel_id.0)?, body.key.clone()?));
        rekey(&mut tenant.index.placement_keys, key, [before, after].map(|body| body.and_then(place)));
    }

    fn check_deletion(row: &Entity<PlacementKey, Self>, deletion: &Deletion<'_>, findings: &mut Findings) {
        settings::check_unrouted(deletion.tenant, &row.id, &mut findings.conflicts);
    }
}

impl Placement {
    /// Returns true if the placement allows creatives with this content type.
    pub(crate) fn admits(&self, content_type: &str) -> bool {
        self.content_types.is_empty() || self.content_types.iter().any(|fits| fits == content_type)
    }

    /// Checks that a changed placement still suits its creatives and the fallback offers of its activities.
    /// O(users + creatives of fallback offers), plus O(content types) per distinct content type and fallback offer.
    fn check_users(&self, key: PlacementKey, before: &Placement, context: &Context<'_, Self>, findings: &mut Findings) {
        let tenant = context.tenant;
        let this = EntityRef::new(EntityKind::Placement, key);
        if before.channel_id != self.channel_id
            && let Some(user) = tenant.index.users(this).next()
        {
            findings.conflicts.add_at(
                "channelId",
                format!(
                    "the placement cannot move to another channel while the {} {} uses it; remove that reference \
                     first, or create a new placement",
                    user.kind.noun(),
                    id_of(tenant, user)
                ),
            );
        }

        if before.content_types == self.content_types {
            return;
        }

        let mut fits = BTreeMap::new();
        let incompatible = tenant
            .index
            .users_of_kind(this, EntityKind::Creative)
            .filter_map(|user| tenant.creatives.get(user.key()))
            .filter(|row| row.body.status != Status::Archived)
            .filter(|row| {
                !*fits.entry(row.body.content_type.clone()).or_insert_with(|| self.admits(&row.body.content_type))
            });
        for creative in incompatible.take(MAX_FAULTS) {
            let content_type = shown(&creative.body.content_type);
            let message = format!(
                "the creative {} uses this placement with the content type {content_type:?}; \
                 keep that type, or change or archive the creative first",
                creative.id
            );
            findings.conflicts.add_at("contentTypes", message);
        }

        let mut is_lost = BTreeMap::new();
        let unserved = tenant
            .index
            .users_of_kind(this, EntityKind::Activity)
            .filter_map(|user| tenant.activities.get(user.key()))
            .filter(|row| {
                let offer = tenant.offers.key_of(&row.body.fallback_offer_id.0);
                // Creatives made for the placement are checked above.
                offer.is_some_and(|offer| {
                    *is_lost.entry(offer).or_insert_with(|| {
                        let supply = Supply::of_offer(tenant, offer);
                        supply.serves(key, before) && !supply.serves(key, self)
                    })
                })
            });
        for activity in unserved {
            let message = format!(
                "the activity {} would have no creative for its fallback offer; \
                 first add a creative with one of the new content types",
                activity.id
            );
            findings.conflicts.add_at("contentTypes", message);
        }
    }
}
