//! Validates placements.

use std::collections::BTreeMap;

use crate::catalog::entity::{Authored, Context, Deletion, Findings, entity_ref_of, resolve};
use crate::catalog::kinds::EntityKind;
use crate::catalog::refusal::shown;
use crate::catalog::slug::slug;
use crate::catalog::tables::index::EntityRef;
use crate::catalog::tables::table::TableKey;
use crate::catalog::tenant::TenantCatalog;
use crate::catalog::validate::common::text;
use crate::catalog::validate::offer::fallback::Supply;
use crate::catalog::validate::settings;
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
        if context.tenant.index.placement_keys.other(&(channel.index(), key.clone()), context.key()).is_some() {
            findings.dependent.add_at(
                "key",
                format!("another placement of the channel has the key {:?}; choose a different key", shown(&key)),
            );
        }

        if let Some(before) = context.before {
            let has_moved = before.body.channel_id != self.channel_id;
            // Callers can ask for a placement without naming its channel.
            if has_moved && !context.actor.admin {
                let reason = "only an admin may move a placement to another channel, because the old channel's opt-outs \
                              would no longer apply to it";
                findings.forbidden = Some(reason.to_owned());
            }

            let is_stored = context.is_stored(self);
            if has_moved || is_stored {
                self.check_channel(before, context.tenant, findings);
            }
            if before.body.content_types != self.content_types || is_stored {
                self.check_content_types(before.key, &before.body, context.tenant, findings);
            }
        }
    }

    fn references(&self, tenant: &TenantCatalog) -> Vec<EntityRef> {
        entity_ref_of::<Channel>(tenant, &self.channel_id).into_iter().collect()
    }

    fn reindex(tenant: &mut TenantCatalog, key: PlacementKey, before: Option<&Self>, after: Option<&Self>) {
        let place = |body: &Self| Some((tenant.channels.key_of(&body.channel_id.0)?.index(), body.key.clone()?));
        tenant.index.placement_keys.rename(key, [before, after].map(|body| body.and_then(place)));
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

    /// Checks that the placement's routes and creatives have its channel, and that nothing else uses it if it moves.
    fn check_channel(&self, before: &Entity<PlacementKey, Self>, tenant: &TenantCatalog, findings: &mut Findings) {
        let mut elsewhere = tenant.settings().routes.iter().filter(|route| route.channel_id != self.channel_id);
        if elsewhere.any(|route| route.placement_id.as_ref().is_some_and(|id| id.0 == before.id)) {
            settings::check_unrouted(tenant, &before.id, &mut findings.dependent);
        }

        let stays_behind = |user: &EntityRef| match user.kind {
            EntityKind::Creative => {
                tenant.creatives.get(user.key()).is_some_and(|row| row.body.channel_id != self.channel_id)
            }
            _ => before.body.channel_id != self.channel_id,
        };
        if let Some(user) = tenant.index.users(EntityRef::new(EntityKind::Placement, before.key)).find(stays_behind) {
            findings.dependent.add_at(
                "channelId",
                format!(
                    "the placement cannot move to another channel while the {} {} uses it; remove that reference \
                     first, or create a new placement",
                    user.kind.noun(),
                    id_of(tenant, user)
                ),
            );
        }
    }

    /// Checks that the content types suit the placement's creatives and the fallback offers of its activities.
    /// O(users + creatives of fallback offers), plus O(content types) per distinct content type and fallback offer.
    fn check_content_types(&self, key: PlacementKey, before: &Self, tenant: &TenantCatalog, findings: &mut Findings) {
        let this = EntityRef::new(EntityKind::Placement, key);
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
            findings.dependent.add_at("contentTypes", message);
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
            findings.dependent.add_at("contentTypes", message);
        }
    }
}
