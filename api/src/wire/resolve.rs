//! Resolves the names in a request to catalog keys, and reports every unknown name.

use std::sync::Arc;

use proffer_cluster::catalog::view::TenantView;
use proffer_engine::catalog::tables::table::{Resolved, Table, TableKey};
use proffer_engine::catalog::{EntityKind, TenantCatalog};
use proffer_engine::decide::request::{Duplicates, Explain, Request, SlotRequest, SlotTarget};
use proffer_engine::fields::fault::Faults;
use proffer_engine::keys::{ActivityKey, ChannelKey, CustomerId, PlacementKey};
use proffer_engine::model::Ref;
use proffer_engine::time::Timestamp;
use proffer_engine::value::Value;

use crate::limits::PROPOSITIONS_MAX;
use crate::problem::Problem;
use crate::wire::field::{Limit, Name, Names};
use crate::wire::recommend::{NameOr, Recommend};

/// The kinds of slots that a route accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Slots {
    /// The route accepts `placement` and `placements`.
    Placements,
    /// The route requires at least one entry in `activities`.
    Activities,
    /// The route accepts placements or activities.
    Any,
}

/// Converts `body` to the engine's decision request, with names resolved under `view`.
///
/// # Errors
/// [`Problem::Invalid`] with every unknown name, unsupported slot and exceeded limit.
pub fn resolve(body: &Recommend, slots: Slots, view: &TenantView) -> Result<Request, Problem> {
    let mut faults = Faults::new();
    let request = request(body, slots, view, &mut faults);
    if !body.assume.0.is_empty() && slots != Slots::Any {
        faults.add_at(
            "assume",
            "is supported only by simulate and why-not, because a real decision reads the stored profile; remove the \
             field",
        );
    }
    if body.at.is_some() && slots != Slots::Any {
        faults.add_at(
            "at",
            "is supported only by simulate and why-not, because a real decision uses the current time; remove the \
             field",
        );
    } else if body.at.is_some() && instant(body, view, Timestamp(0)).is_none() {
        faults.add_at(
            "at",
            "must be an ISO 8601 date or time such as 2026-12-24T09:00, or today-09:00, or tomorrow-09:00",
        );
    }
    if faults.is_empty() { Ok(request) } else { Err(Problem::Invalid(faults.into_vec())) }
}

/// Returns the time in the request's `at` field; `None` if it is absent or invalid.
pub fn instant(body: &Recommend, view: &TenantView, now: Timestamp) -> Option<Timestamp> {
    view.snapshot.calendar().parse_relative(&body.at.as_ref()?.0, now)
}

/// Returns the id of the entity whose id, key or name is `reference`. An unknown reference is returned unchanged.
///
/// # Errors
/// 400 if several entities have the name `reference`.
pub fn id_of(catalog: &TenantCatalog, kind: EntityKind, reference: &str) -> Result<String, Problem> {
    match catalog.find(kind, reference) {
        None if catalog.has_name(kind, reference) => {
            Err(Problem::invalid("/id", format!("more than one {} is named {reference:?}; use the id", kind.noun())))
        }
        found => Ok(found.unwrap_or_else(|| reference.to_owned())),
    }
}

/// Resolves the channel that a body names by name, by id or both.
pub fn channel(
    catalog: &TenantCatalog,
    name: Option<&Name>,
    id: Option<&Name>,
    faults: &mut Faults,
) -> Option<ChannelKey> {
    let named = name.and_then(|name| find(catalog.channels(), "channel", "channel", name, faults));
    let by_id = id.and_then(|id| find(catalog.channels(), "channelId", "channel", id, faults));
    match (named, by_id) {
        (Some(named), Some(by_id)) if named != by_id => {
            faults.add_at("channelId", "does not match the field channel; send only one of the two");
            None
        }
        (named, by_id) => named.or(by_id),
    }
}

/// Resolves the entity that `member` of a body names by id or exact name.
pub fn find<K: TableKey, T>(
    table: &Table<K, T>,
    member: &str,
    noun: &str,
    name: &Name,
    faults: &mut Faults,
) -> Option<K> {
    match table.resolve(&Ref(name.0.to_string())) {
        Resolved::Found(key) => Some(key),
        Resolved::Unknown => {
            faults.add_at(member, format!("{noun} {:?} does not exist", name.0));
            None
        }
        Resolved::Ambiguous => {
            faults.add_at(member, format!("more than one {noun} is named {:?}; use the id", name.0));
            None
        }
    }
}

fn request(body: &Recommend, slots: Slots, view: &TenantView, faults: &mut Faults) -> Request {
    let catalog = &view.catalog;
    let channel = channel(catalog, body.channel.as_ref(), body.channel_id.as_ref(), faults);
    let targets = targets(catalog, body, channel, faults);
    check_slot_kinds(body, slots, faults);
    check_size(catalog, &targets, body.limit, faults);

    let flow = body.decision_flow_key.as_ref().and_then(|key| {
        let found = catalog.flow_by_key(&key.0).or_else(|| catalog.flows().by_name(&key.0)).map(|flow| flow.key);
        if found.is_none() {
            faults.add_at("decisionFlowKey", format!("decision flow {:?} does not exist", key.0));
        }
        found
    });

    Request {
        channel,
        slots: targets,
        flow,
        limit: body.limit.map(|limit| limit.0),
        attributes: body.attributes.0.clone(),
        context: context(body),
        segments: body.segments.0.clone(),
        exclude_offers: find_all(catalog.offers(), "excludeOffers", "offer", &body.exclude_offers, faults),
        exclude_creatives: find_all(
            catalog.creatives(),
            "excludeCreatives",
            "creative",
            &body.exclude_creatives,
            faults,
        ),
        duplicates: if body.allow_duplicates { Duplicates::Anywhere } else { Duplicates::Never },
        arbitration: body.arbitration,
        explain: if body.explain { Explain::Full { limit: catalog.settings().explain_limit } } else { Explain::Off },
        ..Request::new(view.tenant.clone(), CustomerId(Arc::clone(&body.customer_id.0)))
    }
}

/// Resolves the placements and activities of a request to the slots that the decision fills.
fn targets(
    catalog: &TenantCatalog,
    body: &Recommend,
    channel: Option<ChannelKey>,
    faults: &mut Faults,
) -> Vec<SlotRequest> {
    let mut targets = Vec::new();
    if let Some(NameOr(slot)) = &body.placement {
        match placement(catalog, &slot.name.0, channel) {
            Ok(key) => targets.push(slot_request(SlotTarget::Placement(key), slot.limit)),
            Err(fault) => faults.add_at("placement", fault),
        }
    }
    for (index, NameOr(slot)) in body.placements.iter().enumerate() {
        match placement(catalog, &slot.name.0, channel) {
            Ok(key) => targets.push(slot_request(SlotTarget::Placement(key), slot.limit)),
            Err(fault) => faults.within("placements", |faults| faults.add_at(&index.to_string(), fault)),
        }
    }
    for (index, NameOr(slot)) in body.activities.iter().enumerate() {
        match catalog.activity(&slot.name.0) {
            Some(activity) => targets.push(slot_request(SlotTarget::Activity(activity.key), slot.limit)),
            None => faults.within("activities", |faults| {
                let is_shared = catalog.has_name(EntityKind::Activity, &slot.name.0);
                let fault = if is_shared { "is the name of several activities; use a key" } else { "does not exist" };
                faults.add_at(&index.to_string(), format!("activity {:?} {fault}", slot.name.0));
            }),
        }
    }
    targets
}

/// Checks that a request names only the kinds of slots that its route accepts.
fn check_slot_kinds(body: &Recommend, slots: Slots, faults: &mut Faults) {
    let takes_placements = matches!(slots, Slots::Placements | Slots::Any);
    let takes_activities = matches!(slots, Slots::Activities | Slots::Any);

    if body.placement.is_some() && !body.placements.is_empty() {
        faults.add_at("placement", "cannot be combined with placements; send only one of the two");
    }
    if !takes_placements && body.placement.is_some() {
        faults.add_at("placement", "is not supported by this route; send activities, or use POST /api/v1/recommend");
    }
    if !takes_placements && !body.placements.is_empty() {
        faults.add_at("placements", "is not supported by this route; send activities, or use POST /api/v1/recommend");
    }

    if !takes_activities && !body.activities.is_empty() {
        faults.add_at("activities", "is not supported by this route; send activities to POST /api/v1/decisions");
    }
    if slots == Slots::Activities && body.activities.is_empty() {
        faults.add_at("activities", "is required");
    }
    if slots == Slots::Any && !body.activities.is_empty() && (body.placement.is_some() || !body.placements.is_empty()) {
        faults.add_at("activities", "cannot be combined with placement or placements; send only one kind of slot");
    }
}

/// Checks that the requested slots and limits fit into one response.
fn check_size(catalog: &TenantCatalog, targets: &[SlotRequest], limit: Option<Limit>, faults: &mut Faults) {
    let member = match targets.first().map(|slot| slot.target) {
        Some(SlotTarget::Activity(_)) => "activities",
        Some(SlotTarget::Placement(_)) | None => "placements",
    };
    let max_slots = catalog.settings().max_slots as usize;
    if targets.len() > max_slots {
        faults.add_at(member, format!("must have at most {max_slots} slots"));
    }
    let asked: u32 = targets.iter().map(|slot| slot.limit).sum();
    if limit.is_none() && asked > PROPOSITIONS_MAX {
        faults.add_at(
            member,
            format!(
                "must request at most {PROPOSITIONS_MAX} propositions in total, not {asked}; lower the limits of the \
                 slots"
            ),
        );
    }
}

/// Resolves a placement by key, id or name. With a channel, the placement must belong to that channel.
fn placement(catalog: &TenantCatalog, name: &str, channel: Option<ChannelKey>) -> Result<PlacementKey, String> {
    let found = match channel.map(|channel| catalog.placement(channel, name)) {
        Some(Some(placement)) => Ok(placement.key),
        Some(None) if catalog.placements().by_id(name).is_some() => {
            Err("belongs to a different channel; correct the request's channel")
        }
        Some(None) => Err("does not exist"),
        None => placement_in_any_channel(catalog, name),
    };
    found.map_err(|fault| format!("placement {name:?} {fault}"))
}

/// Resolves a placement for a request that names no channel: by id, then by key, then by name. O(placements).
///
/// A reference that matches in several channels is refused, because the wrong channel's opt-outs could apply.
fn placement_in_any_channel(catalog: &TenantCatalog, reference: &str) -> Result<PlacementKey, &'static str> {
    let placements = catalog.placements();
    let mut channel = None;
    let mut keyed = None;
    for placement in placements.iter() {
        let is_key = placement.body.key.as_deref() == Some(reference);
        if is_key || placement.id == reference || placement.body.name == reference {
            if *channel.get_or_insert(&placement.body.channel_id) != &placement.body.channel_id {
                return Err("exists in several channels; add channel to the request");
            }
            keyed = keyed.or(is_key.then_some(placement));
        }
    }
    let found = placements.by_id(reference).or(keyed).or_else(|| placements.by_name(reference));
    found.map(|placement| placement.key).ok_or("does not exist")
}

/// Resolves the entities that the list `member` of a body names by id or exact name.
fn find_all<K: TableKey, T>(
    table: &Table<K, T>,
    member: &str,
    noun: &str,
    names: &Names,
    faults: &mut Faults,
) -> Vec<K> {
    let found = names.0.iter().enumerate().filter_map(|(index, name)| {
        faults.within(member, |faults| find(table, &index.to_string(), noun, &Name(Arc::clone(name)), faults))
    });
    found.collect()
}

fn slot_request(target: SlotTarget, limit: Option<Limit>) -> SlotRequest {
    SlotRequest { target, limit: limit.map_or(1, |limit| limit.0) }
}

/// Returns the values of `context.*`. The body's `sessionId`, `locale` and `currency` fill in missing ones.
fn context(body: &Recommend) -> Vec<(Arc<str>, Value)> {
    let mut context = body.context.0.clone();
    for (name, value) in [("sessionId", &body.session_id), ("locale", &body.locale), ("currency", &body.currency)] {
        if let Some(value) = value
            && !context.iter().any(|(known, _)| &**known == name)
        {
            context.push((Arc::from(name), Value::Text(Arc::clone(&value.0))));
        }
    }
    context
}

/// Returns a default decision request for `slots`. If all slots are on one channel, the request names that channel.
pub fn for_activities(view: &TenantView, customer: CustomerId, slots: Vec<SlotRequest>) -> Request {
    let mut channels = slots.iter().filter_map(|slot| match slot.target {
        SlotTarget::Activity(activity) => channel_of_activity(&view.catalog, activity),
        SlotTarget::Placement(placement) => view.catalog.channel_of(placement),
    });
    Request {
        channel: channels.next().filter(|first| channels.all(|other| other == *first)),
        slots,
        ..Request::new(view.tenant.clone(), customer)
    }
}

/// Returns the channel of an activity's placement.
pub fn channel_of_activity(catalog: &TenantCatalog, activity: ActivityKey) -> Option<ChannelKey> {
    catalog.channel_of(catalog.placements().key_of(&catalog.activities().get(activity)?.body.placement_id.0)?)
}
