//! Validates creatives.

use std::collections::BTreeSet;

use crate::catalog::entity::{Authored, Context, Deletion, Findings, entity_ref_of, resolve};
use crate::catalog::refusal::{Touched, shown};
use crate::catalog::tables::index::EntityRef;
use crate::catalog::tenant::TenantCatalog;
use crate::catalog::validate::common::lookups::Lookups;
use crate::catalog::validate::common::{formula, text};
use crate::catalog::validate::offer::fallback;
use crate::fields::fault::Faults;
use crate::keys::{CreativeKey, OfferKey};
use crate::limits;
use crate::model::channel::Channel;
use crate::model::creative::Creative;
use crate::model::creative::template::{self, Piece};
use crate::model::offer::Offer;
use crate::model::placement::Placement;
use crate::model::{Entity, Status};
use crate::value::Value;

impl Authored for Creative {
    const ROWS_MAX: usize = 5_000_000;
    const UNIQUE_NAME: bool = false;
    const DEPENDENT: &'static [(&'static str, &'static str)] = &[
        ("placementId", "contentType"),
        ("channelId", "placementId"),
        ("offerId", "personalization"),
        ("offerId", "content"),
    ];

    fn stand_in() -> Value {
        let word = || Value::text("-");
        Value::map([("name", word()), ("offerId", word()), ("channelId", word())])
    }

    fn check(&mut self, context: &Context<'_, Self>, findings: &mut Findings) {
        let tenant = context.tenant;
        let faults = &mut findings.faults;
        text::check_name("name", &self.name, faults);
        text::check_description(&self.description, faults);
        text::check_name("contentType", &self.content_type, faults);
        text::check_range("split", self.split, 0.0, limits::SPLIT_MAX, faults);
        text::check_words("personalization", &self.personalization, limits::LIST_ITEMS_MAX, faults);

        let offer = resolve::<Offer>(tenant, "offerId", &mut self.offer_id, faults);
        let channel = resolve::<Channel>(tenant, "channelId", &mut self.channel_id, faults);
        if let Some(reference) = &mut self.placement_id {
            let placement = resolve::<Placement>(tenant, "placementId", reference, faults);
            if let Some(slot) = placement.and_then(|key| tenant.placements.get(key)) {
                if channel.is_some() && slot.body.channel_id != self.channel_id {
                    faults.add_at(
                        "placementId",
                        "belongs to a different channel; choose a placement of the channel in channelId",
                    );
                }
                // A placement may drop the content type of an archived creative.
                if self.status != Status::Archived && !slot.body.admits(&self.content_type) {
                    let fits = slot.body.content_types.join(", ");
                    let message = format!(
                        "is not allowed in the placement {}; use one of its content types: {}",
                        slot.id,
                        shown(&fits)
                    );
                    faults.add_at("contentType", message);
                }
            }
        }

        if let Some(place) = self.inspect_markup().unprotected {
            faults.add_at("content", format!("has a placeholder that cannot be escaped safely in {place}"));
        }
        if let Some(offer) = offer {
            // A creative whose field is gone by now can still be paused, but it cannot leave the archive.
            let needs_check = context.before.is_none_or(|row| {
                row.body.content != self.content
                    || row.body.offer_id != self.offer_id
                    || row.body.status == Status::Archived && !context.is_revert
            });
            if needs_check {
                faults.within("content", |faults| self.check_content(tenant, offer, faults));
            }
            if !faults.allows_stale() {
                self.check_personalization(offer, context, findings);
            }
        }

        if let Some(before) = context.before
            && let Some(activity) = fallback::activity_unserved(tenant, before.key, &before.body, Some(self))
        {
            let message = format!(
                "the activity {activity} would have no creative for its fallback offer; \
                 first add another active creative for the activity's placement"
            );
            findings.dependent.add(message);
        }
    }

    fn references(&self, tenant: &TenantCatalog) -> Vec<EntityRef> {
        let placement = self.placement_id.as_ref();
        [
            entity_ref_of::<Offer>(tenant, &self.offer_id),
            entity_ref_of::<Channel>(tenant, &self.channel_id),
            placement.and_then(|placement| entity_ref_of::<Placement>(tenant, placement)),
        ]
        .into_iter()
        .flatten()
        .collect()
    }

    fn reindex(tenant: &mut TenantCatalog, _key: CreativeKey, before: Option<&Self>, after: Option<&Self>) {
        let reads = |body: Option<&Self>| body.map(Self::names_read).unwrap_or_default();
        tenant.index.reread(&reads(before), reads(after));
    }

    fn touched(tenant: &TenantCatalog, _: CreativeKey, before: Option<&Self>, after: Option<&Self>) -> Vec<Touched> {
        let offers = [before, after].into_iter().flatten().filter_map(|body| tenant.offers.key_of(&body.offer_id.0));
        offers.map(Touched::Offer).collect()
    }

    fn check_deletion(row: &Entity<CreativeKey, Self>, deletion: &Deletion<'_>, findings: &mut Findings) {
        if let Some(activity) = fallback::activity_unserved(deletion.tenant, row.key, &row.body, None) {
            findings.conflicts.add(format!(
                "the activity {activity} would have no creative for its fallback offer; \
                 first add another active creative for the activity's placement"
            ));
        }
    }
}

/// Checks the placeholders in every text of `content`. `fields` names the custom fields of the offer's category.
fn check_template(lookups: &Lookups<'_>, content: &Value, fields: &BTreeSet<&str>, faults: &mut Faults) {
    match content {
        Value::Text(text) => match template::pieces(text) {
            Err(reason) => faults.add(reason),
            Ok(pieces) => {
                for piece in pieces {
                    if let Piece::Slot { name, .. } = piece
                        && name != template::PROMOTION_CODE
                    {
                        formula::check_placeholder(lookups, name, fields, faults);
                    }
                }
            }
        },
        Value::List(items) => faults.each(items.iter(), |item, faults| check_template(lookups, item, fields, faults)),
        Value::Map(members) => {
            for (name, item) in members.iter() {
                faults.within(name, |faults| check_template(lookups, item, fields, faults));
            }
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}

/// Returns the names of the custom fields of the offer's category.
fn custom_fields(tenant: &TenantCatalog, offer: OfferKey) -> BTreeSet<&str> {
    let category = tenant.offers.get(offer).and_then(|row| row.body.category_id.as_ref());
    let category = category.and_then(|id| tenant.categories.by_id(&id.0));
    category.into_iter().flat_map(|row| &row.body.custom_fields).map(|field| field.name.as_str()).collect()
}

impl Creative {
    fn check_content(&self, tenant: &TenantCatalog, offer: OfferKey, faults: &mut Faults) {
        if template::placeholders(&self.content).len() > limits::PLACEHOLDERS_MAX {
            return faults.add(format!("must have at most {} different placeholders", limits::PLACEHOLDERS_MAX));
        }
        check_template(&Lookups::new(tenant), &self.content, &custom_fields(tenant, offer), faults);
        formula::check_reads(tenant, &self.names_read(), faults);
    }

    /// Returns the names that the creative's placeholders read.
    pub(crate) fn names_read(&self) -> BTreeSet<String> {
        let expressions =
            template::placeholders(&self.content).into_iter().filter(|name| *name != template::PROMOTION_CODE);
        expressions.flat_map(formula::names_read).collect()
    }

    /// Checks that each name in `personalization` is a custom field of the offer's category.
    fn check_personalization(&self, offer: OfferKey, context: &Context<'_, Self>, findings: &mut Findings) {
        let tenant = context.tenant;
        let before = context.before.map(|row| &row.body);
        if before.is_some_and(|old| old.personalization == self.personalization && old.offer_id == self.offer_id) {
            return;
        }
        let fields = custom_fields(tenant, offer);
        findings.faults.each_in("personalization", &self.personalization, |name, faults| {
            if !fields.contains(name.as_str()) {
                faults.add(format!(
                    "the offer's category has no custom field {:?}; \
                     check the spelling, or add the field to the category",
                    shown(name)
                ));
            }
        });
    }
}
