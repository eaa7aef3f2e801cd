//! `GET /offers/{id}/history`: the part of the audit trail that concerns one offer.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proffer_engine::calendar::iso;
use proffer_engine::catalog::tables::trail::Action;
use proffer_engine::catalog::{EntityKind, TenantCatalog, TrailEntry};
use proffer_engine::collections::CollectByInsert;
use proffer_engine::fields::record::Field;
use proffer_engine::record;
use proffer_engine::value::Value;

use crate::context::request::{HandlerResult, RequestContext};
use crate::handlers::pages::limit;
use crate::handlers::pausing::offloaded;
use crate::problem::Problem;
use crate::response::json_ok;
use crate::wire::value::Json;

/// The kinds of entity that can belong to an offer.
const PARTS: [EntityKind; 3] = [EntityKind::Creative, EntityKind::Rule, EntityKind::Policy];

record! {
    /// One change of an offer, or of a creative, rule or contact policy that refers to the offer.
    pub struct OfferChange {
        /// The catalog revision that the change created. The changes of one change set share it.
        pub revision: u64 => "revision",
        /// Time of the change.
        pub at: String => "at",
        /// The author: an API key's name, `jwt:` followed by a token's subject, or a part of the system.
        pub actor: String => "actor",
        /// The kind of change, such as a creation or an update.
        pub action: Action => "action",
        /// The kind of the changed entity, as it appears in paths.
        pub kind: String => "kind",
        /// The id of the changed entity.
        pub id: String => "id",
        /// The entity's current name, or its last one.
        pub name: String => "name",
        /// The previous values of the changed fields. Null for a new entity.
        pub before: Value => "before" = Value::Null,
        /// The new values of the changed fields. Null for a deleted entity.
        pub after: Value => "after" = Value::Null,
        /// The id of the change set that made the change, while that set is kept.
        pub change_set_id: Option<String> => "changeSetId" = None,
    }
}

record! {
    /// The newest changes of an offer.
    pub struct OfferHistory {
        /// The changes, newest first.
        pub items: Vec<OfferChange> => "items",
    }
}

/// Lists the newest changes of an offer, as far back as the audit trail reaches. O(audit trail).
pub async fn get(ctx: Arc<RequestContext>) -> HandlerResult {
    let view = Arc::clone(&ctx.view);
    let limit = limit(&ctx)?;
    let id = ctx.param("id");
    let offer = view.catalog.find(EntityKind::Offer, id).ok_or_else(|| Problem::not_found(format!("offer {id:?}")))?;
    let items = offloaded(&ctx.app, move || changes_of(&view.catalog, &offer, limit)).await?;
    Ok(json_ok(&Json(&OfferHistory { items }.write())))
}

fn changes_of(catalog: &TenantCatalog, offer: &str, limit: usize) -> Vec<OfferChange> {
    let kind_of = |entry: &TrailEntry| EntityKind::parse(&entry.kind);
    let is_relevant = |kind| kind == EntityKind::Offer || PARTS.contains(&kind);
    let entries: Vec<_> = catalog.trail().after(0).filter(|entry| kind_of(entry).is_some_and(is_relevant)).collect();

    let mut own: BTreeSet<(EntityKind, String)> =
        catalog.users_of_offer(offer).filter(|(kind, _)| PARTS.contains(kind)).collect();
    own.insert((EntityKind::Offer, offer.to_owned()));

    // A part that was deleted or moved has the offer's id among its old values.
    let mut last_names = BTreeMap::new();
    for entry in entries.iter().filter(|entry| names_offer(&entry.before, offer)) {
        own.extend(kind_of(entry).map(|kind| (kind, entry.id.clone())));
        last_names.extend(name_in(&entry.before).map(|name| (&entry.id, name)));
    }

    let sets: BTreeMap<_, _> =
        catalog.change_sets().filter_map(|set| Some((set.publication.as_ref()?.1, &set.id))).collect_by_insert();
    let change = |entry: &Arc<TrailEntry>| {
        let kind = kind_of(entry).filter(|kind| own.contains(&(*kind, entry.id.clone())))?;
        let name =
            catalog.get(kind, &entry.id).as_ref().and_then(name_in).or_else(|| last_names.get(&entry.id).cloned());
        Some(OfferChange {
            revision: entry.revision.0,
            at: iso(entry.at),
            actor: entry.actor.clone(),
            action: entry.action,
            kind: entry.kind.clone(),
            id: entry.id.clone(),
            name: name.unwrap_or_default(),
            before: entry.before.clone(),
            after: entry.after.clone(),
            change_set_id: sets.get(&entry.revision).map(|id| (*id).clone()),
        })
    };

    entries.iter().rev().filter_map(change).take(limit).collect()
}

fn name_in(members: &Value) -> Option<String> {
    Some(members.as_map()?.get("name")?.as_text()?.to_owned())
}

/// Returns true if the fields of a creative, rule or policy refer to the offer with this id.
fn names_offer(members: &Value, offer: &str) -> bool {
    let member = |name: &str| members.as_map()?.get(name);
    let mut scopes = member("scopes").and_then(Value::as_list).into_iter().flatten();
    ["offerId", "scopeId"].into_iter().any(|name| member(name).and_then(Value::as_text) == Some(offer))
        || scopes.any(|scope| names_offer(scope, offer))
}
