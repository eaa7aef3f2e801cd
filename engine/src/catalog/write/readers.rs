//! Finds the entities that read what a transaction changes, and the faults that the transaction gives them.
//!
//! Offers are not readers: their custom values and dates need to fit only when they are next changed.

use std::collections::BTreeSet;

use crate::calendar::Calendar;
use crate::catalog::change_sets::Subject;
use crate::catalog::command::Op;
use crate::catalog::kinds::{EntityKind, for_kind};
use crate::catalog::refusal::shown;
use crate::catalog::tables::index::EntityRef;
use crate::catalog::tenant::{Stored, TenantCatalog};
use crate::catalog::validate::common::condition;
use crate::catalog::validate::common::lookups::Lookups;
use crate::catalog::validate::offer::fallback;
use crate::catalog::validate::{algorithm, category, flow, guardrail, rule};
use crate::catalog::value_kind::Kind;
use crate::catalog::write::delete;
use crate::catalog::write::stale::Definition;
use crate::collections::CollectByInsert;
use crate::expr::{Name, Namespace};
use crate::fields::fault::Fault;
use crate::model::Status;
use crate::model::category::CustomFieldType;
use crate::model::creative::template;
use crate::model::filter::FilterCondition;
use crate::model::schema::SchemaEntity;
use crate::value::Value;

/// Maximum number of readers that one subject lists one by one.
const LISTED_MAX: usize = 1_000;

/// The pointer to a reader's conditions or formulas, and the names that they read.
type Reads = (&'static str, BTreeSet<String>);

/// Entities that must be validated again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Readers {
    /// Every entity of a kind.
    All(EntityKind),
    /// One entity.
    One(EntityRef),
}

/// Returns true if `op`, as a write of its own, can break a reader without being refused by its own validation.
pub(crate) fn may_have_readers(tenant: &TenantCatalog, op: &Op) -> bool {
    let sets = |patch: &Value, member: &str| patch.as_map().is_some_and(|members| members.contains_key(member));
    if let Op::Update { kind, id, patch, .. } = op {
        let read = [
            (EntityKind::Category, "customFields"),
            (EntityKind::Schema, "fields"),
            (EntityKind::Activity, "key"),
            (EntityKind::Channel, "name"),
        ];
        return read.iter().any(|(owner, member)| owner == kind && sets(patch, member))
            || (*kind == EntityKind::Metric && sets(patch, "status"))
            || (*kind == EntityKind::Offer && may_lose_fields(tenant, id, patch));
    }
    if let Op::UpdateSettings { patch, .. } = op {
        return sets(patch, "outcomes") && !tenant.settings().outcomes.is_empty();
    }
    if let Op::PublishFlow { id, .. }
    | Op::RestoreFlow { id, .. }
    | Op::RollbackFlow { id, .. }
    | Op::Delete { kind: EntityKind::Flow, id, .. } = op
    {
        return !prefixes(tenant, id).is_empty();
    }

    matches!(
        op,
        Op::Create { kind: EntityKind::Schema, .. }
            | Op::Delete { kind: EntityKind::Category | EntityKind::Schema | EntityKind::CodePool, .. }
    )
}

/// Returns true if `patch` may take an offer that has creatives out of a category that has custom fields.
fn may_lose_fields(tenant: &TenantCatalog, id: &str, patch: &Value) -> bool {
    let Some(offer) = tenant.offers.by_id(id) else { return false };
    let category = offer.body.category_id.as_ref().and_then(|id| tenant.categories.by_id(&id.0));
    let Some(category) = category.filter(|row| !row.body.custom_fields.is_empty()) else { return false };

    let changes = |member: &str, stored: &str| {
        patch.as_map().and_then(|members| members.get(member)).is_some_and(|sent| sent.as_text() != Some(stored))
    };
    (changes("categoryId", &category.id) || changes("category", &category.body.name))
        && tenant.creatives_of(offer.key).next().is_some()
}

/// Returns the readers of the parts of `subject` that differ between `before` and `after`.
pub(crate) fn readers_of(before: &TenantCatalog, after: &TenantCatalog, subject: &Subject) -> Vec<Readers> {
    if matches!(subject, Subject::Settings) {
        return of_settings(before, after);
    }

    let Subject::Entity(kind, id) = subject else { return Vec::new() };
    let readers = match kind {
        EntityKind::Category => of_category(before, after, id),
        EntityKind::Offer => of_offer(before, after, id),
        EntityKind::Creative => of_creative(before, after, id),
        EntityKind::Placement => of_placement(before, after, id),
        EntityKind::Activity => of_activity(before, after, id),
        EntityKind::Schema => Some(of_schema(before, after, id)),
        EntityKind::Flow => of_flow(before, after, id),
        EntityKind::CodePool => of_pool(before, after, id),
        EntityKind::Metric => of_metric(before, after, id),
        EntityKind::Channel => of_channel(before, after, id),
        EntityKind::SubCategory
        | EntityKind::Collection
        | EntityKind::Rule
        | EntityKind::Policy
        | EntityKind::Guardrail
        | EntityKind::Model
        | EntityKind::Site => None,
    };
    readers.unwrap_or_default()
}

/// Returns the readers of removed outcomes. The settings' own validation covers caps and contact policies.
fn of_settings(before: &TenantCatalog, after: &TenantCatalog) -> Vec<Readers> {
    if before.settings().outcomes.iter().all(|outcome| after.outcomes().get(&outcome.key).is_some()) {
        return Vec::new();
    }
    [EntityKind::Metric, EntityKind::Model, EntityKind::Site].map(Readers::All).to_vec()
}

/// Returns the readers of removed and retyped custom fields. Creatives never block the deletion of a category.
fn of_category(before: &TenantCatalog, after: &TenantCatalog, id: &str) -> Option<Vec<Readers>> {
    let category = EntityRef::new(EntityKind::Category, before.categories.key_of(id)?);
    let [old, new] = [before, after].map(|tenant| custom_fields(tenant, id));
    let lost: BTreeSet<&str> = old.difference(&new).map(|(name, ..)| *name).collect_by_insert();
    if lost.is_empty() {
        return None;
    }

    let offers = after.index.users_of_kind(category, EntityKind::Offer);
    let mut readers = listed(offers.flat_map(|offer| after.index.users_of_kind(offer, EntityKind::Creative)));
    readers.extend(of_names(after, &lost, &[EntityKind::Rule, EntityKind::Guardrail, EntityKind::Model]));
    Some(readers)
}

/// Returns the name and kind of each custom field of a category, and whether the field is computed.
fn custom_fields<'t>(tenant: &'t TenantCatalog, id: &str) -> BTreeSet<(&'t str, Kind, bool)> {
    let fields = tenant.categories.by_id(id).into_iter().flat_map(|row| &row.body.custom_fields);
    fields
        .map(|field| (field.name.as_str(), Kind::of_field(field), field.field_type == CustomFieldType::Computed))
        .collect_by_insert()
}

/// Returns the readers of new, removed and retyped columns. Each of these can change the type of an attribute.
fn of_schema(before: &TenantCatalog, after: &TenantCatalog, id: &str) -> Vec<Readers> {
    use EntityKind::{Category, Creative, Guardrail, Model, Rule};
    let [old, new] = [before, after].map(|tenant| columns(tenant, id));
    let changed: BTreeSet<&str> = old.symmetric_difference(&new).map(|(name, _)| *name).collect_by_insert();
    let kinds: &[EntityKind] =
        if old.is_subset(&new) { &[Rule] } else { &[Rule, Guardrail, Model, Category, Creative] };
    if changed.is_empty() { Vec::new() } else { of_names(after, &changed, kinds) }
}

fn columns<'t>(tenant: &'t TenantCatalog, id: &str) -> BTreeSet<(&'t str, Kind)> {
    let fields = tenant.schemas.by_id(id).into_iter().flat_map(|row| &row.body.fields);
    fields.map(|field| (field.name.as_str(), Kind::of_column(field.data_type))).collect_by_insert()
}

/// Returns `kinds` if the index knows a reader of one of `names`, and always the flows, whose reads are not indexed.
fn of_names(tenant: &TenantCatalog, names: &BTreeSet<&str>, kinds: &[EntityKind]) -> Vec<Readers> {
    let mut readers = vec![Readers::All(EntityKind::Flow)];
    if tenant.index.is_any_read(|name| names.contains(Name::from(name).path.as_str())) {
        readers.extend(kinds.iter().copied().map(Readers::All));
    }
    readers
}

/// Returns the readers of a metric that has been archived. The reads of policies and flows are not indexed.
fn of_metric(before: &TenantCatalog, after: &TenantCatalog, id: &str) -> Option<Vec<Readers>> {
    use EntityKind::{Category, Creative, Flow, Guardrail, Model, Policy, Rule};
    let old = before.metrics.by_id(id).filter(|row| row.body.is_counting())?;
    if after.metrics.get(old.key)?.body.is_counting() {
        return None;
    }

    let mut kinds = vec![Policy, Flow];
    if after.index.is_any_read(|name| old.body.is_read_as(name)) {
        kinds.extend([Rule, Guardrail, Model, Category, Creative]);
    }
    Some(kinds.into_iter().map(Readers::All).collect())
}

/// Returns the metrics if a channel was renamed, because their filters compare its name.
fn of_channel(before: &TenantCatalog, after: &TenantCatalog, id: &str) -> Option<Vec<Readers>> {
    let is_renamed = before.channels.by_id(id)?.body.name != after.channels.by_id(id)?.body.name;
    is_renamed.then(|| vec![Readers::All(EntityKind::Metric)])
}

/// Returns the creatives of an offer that left its category, unless the category's deletion unlinked the offer.
fn of_offer(before: &TenantCatalog, after: &TenantCatalog, id: &str) -> Option<Vec<Readers>> {
    let old = before.offers.by_id(id)?;
    let category = old.body.category_id.as_ref()?;
    let has_moved = match &after.offers.get(old.key)?.body.category_id {
        Some(new) => new != category,
        None => after.categories.key_of(&category.0).is_some(),
    };
    has_moved.then(|| users(after, EntityRef::new(EntityKind::Offer, old.key), EntityKind::Creative))
}

/// Returns the creatives of an offer that has lost its code pool.
fn of_pool(before: &TenantCatalog, after: &TenantCatalog, id: &str) -> Option<Vec<Readers>> {
    let offer = after.offers.key_of(&before.code_pools.by_id(id)?.body.offer_id.0)?;
    after.pool_of(offer).is_none().then(|| users(after, EntityRef::new(EntityKind::Offer, offer), EntityKind::Creative))
}

/// Returns the activities that may have lost the creative as their fallback.
fn of_creative(before: &TenantCatalog, after: &TenantCatalog, id: &str) -> Option<Vec<Readers>> {
    let row = before.creatives.by_id(id).filter(|row| row.body.status == Status::Active)?;
    let [old, new] = [Some(row), after.creatives.get(row.key)].map(|row| {
        let body = &row?.body;
        Some((body.status, &body.offer_id, &body.channel_id, &body.placement_id, &body.content_type))
    });
    if old == new {
        return None;
    }

    let offer = EntityRef::new(EntityKind::Offer, before.offers.key_of(&row.body.offer_id.0)?);
    Some(users(after, offer, EntityKind::Activity))
}

/// Returns the activities of a placement whose content types have changed.
fn of_placement(before: &TenantCatalog, after: &TenantCatalog, id: &str) -> Option<Vec<Readers>> {
    let old = before.placements.by_id(id)?;
    let has_changed = after.placements.get(old.key)?.body.content_types != old.body.content_types;
    has_changed.then(|| users(after, EntityRef::new(EntityKind::Placement, old.key), EntityKind::Activity))
}

/// Returns the sites of an activity whose key has changed. Also returns the activity if it needs another fallback
/// creative than before, because a later change of the set may have taken that creative away.
fn of_activity(before: &TenantCatalog, after: &TenantCatalog, id: &str) -> Option<Vec<Readers>> {
    let row = after.activities.by_id(id)?;
    let activity = EntityRef::new(EntityKind::Activity, row.key);
    let new = &row.body;
    let old = before.activities.get(row.key).map(|row| &row.body);

    let mut readers = Vec::new();
    if old.is_some_and(|old| old.key != new.key) {
        readers.extend(users(after, activity, EntityKind::Site));
    }
    if old.is_none_or(|old| old.placement_id != new.placement_id || old.fallback_offer_id != new.fallback_offer_id) {
        readers.push(Readers::One(activity));
    }
    Some(readers)
}

/// Returns all creatives if anything reads a prefix that the flow loaded, and that no flow loads any longer.
fn of_flow(before: &TenantCatalog, after: &TenantCatalog, id: &str) -> Option<Vec<Readers>> {
    let lookups = Lookups::new(after);
    let kept = prefixes(after, id);
    let mut lost = prefixes(before, id);
    lost.retain(|prefix| !kept.contains(prefix) && !lookups.is_loaded(prefix));

    let is_lost =
        |name: &str| matches!(&Name::from(name).namespace, Namespace::Other(prefix) if lost.contains(prefix.as_str()));
    (!lost.is_empty() && after.index.is_any_read(is_lost)).then(|| vec![Readers::All(EntityKind::Creative)])
}

/// Returns the prefixes under which the published flow with this id or key loads rows.
fn prefixes<'t>(tenant: &'t TenantCatalog, id: &str) -> BTreeSet<&'t str> {
    let flow = tenant.flows.by_id(id).or_else(|| tenant.flow_by_key(id));
    let Some(version) = flow.and_then(|row| tenant.current_version(row.key)) else { return BTreeSet::new() };
    version.config.enrich_sources().map(|source| source.prefix.as_str()).collect_by_insert()
}

fn users(tenant: &TenantCatalog, target: EntityRef, kind: EntityKind) -> Vec<Readers> {
    listed(tenant.index.users_of_kind(target, kind))
}

/// Lists entities of one kind, or returns the whole kind if they are too many.
fn listed(entities: impl Iterator<Item = EntityRef>) -> Vec<Readers> {
    let mut entities = entities.fuse();
    let first: Vec<Readers> = entities.by_ref().take(LISTED_MAX).map(Readers::One).collect();
    entities.next().map_or(first, |further| vec![Readers::All(further.kind)])
}

/// Describes a fault that `reader` has in `after`, but did not have in `before`.
///
/// A revert may remove a column that is read, because its readers can be older than the column.
pub(crate) fn new_fault(
    before: &TenantCatalog,
    after: &TenantCatalog,
    reader: EntityRef,
    is_revert: bool,
) -> Option<String> {
    let (id, name, status) = for_kind!(reader.kind, Body => {
        Body::table(after).get(reader.key()).map(|row| (&row.id, row.body.name(), row.body.status()))
    })?;

    let fault = if reader.kind == EntityKind::Activity {
        missing_fallback(after, reader)?
    } else if is_retired(after, reader, status) {
        return None;
    } else if !is_revert && let Some(fault) = lost_column(before, after, &|tenant| names_read(tenant, reader)) {
        fault
    } else if let Some(fault) = lost_pool(before, after, reader, is_revert) {
        fault
    } else if let Some(fault) = renamed_channel(before, after, reader) {
        fault
    } else if reader.kind == EntityKind::Creative && has_lost_category(before, after, reader) {
        return None;
    } else {
        first_new(before, after, Definition::of_entity(before, reader), &Definition::of_entity(after, reader)?)?
    };

    let noun = reader.kind.noun();
    let verb = if reader.kind == EntityKind::Flow { "change and publish" } else { "change" };
    Some(describe(&format!("{noun} {:?} ({id})", shown(name)), &fault, &format!("{verb} the {noun}")))
}

/// Like [`new_fault`], for the settings.
pub(crate) fn new_settings_fault(before: &TenantCatalog, after: &TenantCatalog, is_revert: bool) -> Option<String> {
    let setting = Definition::of_training_data(after)?;
    let reads = |tenant: &TenantCatalog| -> Option<Reads> {
        Some(("/features", algorithm::training_names(tenant.settings().training_data.as_ref())))
    };

    let fault = if !is_revert && let Some(fault) = lost_column(before, after, &reads) {
        fault
    } else {
        first_new(before, after, Definition::of_training_data(before), &setting)?
    };
    Some(describe("setting \"trainingData\"", &fault, "change the setting"))
}

/// Returns true for an archived reader, and for a creative of an archived offer. A called flow runs with any status.
fn is_retired(tenant: &TenantCatalog, reader: EntityRef, status: Status) -> bool {
    if reader.kind == EntityKind::Flow && tenant.index.users_of_kind(reader, EntityKind::Flow).next().is_some() {
        return false;
    }
    if reader.kind == EntityKind::Creative
        && let Some(row) = tenant.creatives.get(reader.key())
        && tenant.status(EntityKind::Offer, &row.body.offer_id.0) == Some(Status::Archived)
    {
        return true;
    }
    status == Status::Archived
}

/// Returns true if a creative's offer has no category because that was deleted. Creatives never block that deletion.
fn has_lost_category(before: &TenantCatalog, after: &TenantCatalog, creative: EntityRef) -> bool {
    let Some(row) = after.creatives.get(creative.key()) else { return false };
    let [old, new] = [before, after].map(|tenant| tenant.offers.by_id(&row.body.offer_id.0)?.body.category_id.as_ref());
    new.is_none() && old.is_some_and(|category| after.categories.key_of(&category.0).is_none())
}

/// Returns the fault of an activity without a fallback creative. No catalog and no export may have such an activity.
fn missing_fallback(tenant: &TenantCatalog, activity: EntityRef) -> Option<Fault> {
    let body = &tenant.activities.get(activity.key())?.body;
    let offer = tenant.offers.key_of(&body.fallback_offer_id.0)?;
    let placement = tenant.placements.key_of(&body.placement_id.0)?;
    (!fallback::is_served(tenant, offer, placement)).then(|| Fault {
        pointer: "/fallbackOfferId".to_owned(),
        message: "the fallback offer has no active creative for the activity's placement".to_owned(),
    })
}

/// Returns the fault of a creative that still shows the code of a deleted pool. Its own validation needs no pool.
/// A revert may delete the pool, unless the creative was written after it.
fn lost_pool(before: &TenantCatalog, after: &TenantCatalog, reader: EntityRef, is_revert: bool) -> Option<Fault> {
    if reader.kind != EntityKind::Creative {
        return None;
    }

    let creative = &after.creatives.get(reader.key())?.body;
    let offer = after.offers.key_of(&creative.offer_id.0)?;
    let pool = before.pool_of(offer)?;
    if is_revert && before.creatives.get(reader.key())?.revision <= pool.revision {
        return None;
    }

    (after.pool_of(offer).is_none() && template::placeholders(&creative.content).contains(template::PROMOTION_CODE))
        .then(|| Fault {
            pointer: "/content".to_owned(),
            message: "it shows {{promotion.code}}, but its offer has no code pool any longer".to_owned(),
        })
}

/// Returns the fault of a metric that keeps its counts, although its filter treats a channel's new name unlike the old.
fn renamed_channel(before: &TenantCatalog, after: &TenantCatalog, reader: EntityRef) -> Option<Fault> {
    if reader.kind != EntityKind::Metric {
        return None;
    }

    let metric = &after.metrics.get(reader.key())?.body;
    if before.metrics.get(reader.key())?.body.generation != metric.generation {
        return None;
    }

    let calendar = Calendar::of(after.settings());
    let conditions = metric.filters.as_ref()?.conditions().into_iter();
    let of_channel: Vec<_> =
        conditions.filter(|condition| condition.field == "channel").filter_map(FilterCondition::condition).collect();
    let results = |name: &str| -> Vec<bool> {
        of_channel.iter().map(|condition| condition.holds(&Value::text(name), &calendar)).collect()
    };

    let names =
        before.channels.iter().filter_map(|old| Some((&old.body.name, &after.channels.get(old.key)?.body.name)));
    let (old, new) = names.filter(|(old, new)| old != new).find(|(old, new)| results(old) != results(new))?;
    Some(Fault {
        pointer: "/filters".to_owned(),
        message: format!("it would count other events once the channel {:?} is named {:?}", shown(old), shown(new)),
    })
}

/// Returns the fault of a reader that still reads a removed column. Its own validation allows any attribute.
fn lost_column(
    before: &TenantCatalog,
    after: &TenantCatalog,
    reads: &dyn Fn(&TenantCatalog) -> Option<Reads>,
) -> Option<Fault> {
    let (pointer, names) = reads(after)?;
    let lost = names.iter().find(|text| {
        let name = Name::from(text.as_str());
        has_column(before, before, &name)
            && !has_column(after, before, &name)
            && !has_column(after, after, &name)
            && reads(before).is_some_and(|(_, known)| known.contains(*text))
    })?;
    Some(Fault {
        pointer: pointer.to_owned(),
        message: format!("no schema has the column {:?} any longer", shown(lost)),
    })
}

/// Returns a warning that names a reader of the inactive schema `id`. Checks the first [`LISTED_MAX`] entities of each kind.
pub(super) fn inactive_schema_warning(tenant: &TenantCatalog, id: &str) -> Option<String> {
    use EntityKind::{Category, Creative, Flow, Guardrail, Model, Rule};
    let schema = tenant.schemas.by_id(id).filter(|row| row.body.status != Status::Active)?;
    let is_column = |text: &str| {
        let name = Name::from(text);
        schema.body.fields.iter().any(|field| field.name == name.path) && has_column(tenant, tenant, &name)
    };
    let first_reader = |kind: EntityKind| {
        let end = for_kind!(kind, Body => Body::table(tenant).memory().0);
        let mut readers = (0..end).take(LISTED_MAX).map(|index| EntityRef { kind, index });
        readers.find(|reader| {
            names_read(tenant, *reader).is_some_and(|(_, names)| names.iter().any(|name| is_column(name)))
        })
    };

    let reader = if tenant.index.is_any_read(is_column) {
        [Rule, Guardrail, Model, Category, Creative].into_iter().find_map(first_reader)
    } else {
        Some(tenant.index.users_of_kind(EntityRef::new(EntityKind::Schema, schema.key), Flow).next()?)
    };
    let reader = reader.map_or_else(|| "a rule or formula".to_owned(), |reader| delete::describe(tenant, reader));
    Some(format!(
        "{reader} reads the schema {:?}, whose rows are NOT LOADED while it is not active, so a rule with \
         onMissing pass lets everyone through; activate the schema, or change its readers",
        schema.body.name
    ))
}

/// Returns true if `name` is a column of a schema in `tenant`, under the base flow or a published flow of `loader`.
fn has_column(tenant: &TenantCatalog, loader: &TenantCatalog, name: &Name) -> bool {
    let Some(prefix) = name.namespace.prefix() else { return false };
    let is_loaded = |id: &str| {
        let versions = loader.flows().iter().filter_map(|flow| loader.current_version(flow.key));
        let mut sources = versions.flat_map(|version| version.config.enrich_sources());
        sources.any(|source| source.prefix == prefix && source.schema_id.0 == id)
    };

    tenant.schemas().iter().any(|row| {
        let is_attribute = name.namespace == Namespace::Customer && row.body.entity_type == SchemaEntity::Customer;
        row.body.fields.iter().any(|field| field.name == name.path) && (is_attribute || is_loaded(&row.id))
    })
}

/// Returns the names that an entity reads.
#[expect(clippy::wildcard_enum_match_arm, reason = "the other kinds read no columns")]
fn names_read(tenant: &TenantCatalog, reader: EntityRef) -> Option<Reads> {
    Some(match reader.kind {
        EntityKind::Rule => ("/config", rule::names_read(tenant.rule_config(reader.key())?)),
        EntityKind::Guardrail => ("/expression", guardrail::names_read(&tenant.guardrails().get(reader.key())?.body)),
        EntityKind::Model => ("/config", algorithm::names_read(&tenant.models().get(reader.key())?.body.typed()?)),
        EntityKind::Category => ("/customFields", category::names_read(&tenant.categories.get(reader.key())?.body)),
        EntityKind::Creative => ("/content", tenant.creatives.get(reader.key())?.body.names_read()),
        EntityKind::Flow => ("/nodes", flow::names_read(&tenant.current_version(reader.key())?.config)),
        _ => return None,
    })
}

/// Returns the first fault that `new` has in `after`, and that `old` did not have in `before`.
fn first_new(
    before: &TenantCatalog,
    after: &TenantCatalog,
    old: Option<Definition<'_>>,
    new: &Definition<'_>,
) -> Option<Fault> {
    let mut faults = new.stale_faults(after).into_iter().peekable();
    faults.peek()?;

    // A new reader may come from a stale export. Its conditions fit any catalog that lacks their columns.
    let Some(old) = old else {
        return faults.next().filter(|_| new.faults(before).is_empty() && !has_new_columns(before, after));
    };

    let standing = old.faults(before);
    faults.find(|fault| !standing.iter().any(|known| known.pointer == fault.pointer && cause(known) == cause(fault)))
}

fn has_new_columns(before: &TenantCatalog, after: &TenantCatalog) -> bool {
    let known: BTreeSet<&str> = condition::columns(before).map(|(name, _)| name).collect_by_insert();
    condition::columns(after).any(|(name, _)| !known.contains(name))
}

/// Returns a fault's message without its remedy, which addresses the reader's author and may list the valid values.
fn cause(fault: &Fault) -> &str {
    fault.message.rsplit_once("; ").map_or(fault.message.as_str(), |(cause, _)| cause)
}

fn describe(reader: &str, fault: &Fault, remedy: &str) -> String {
    format!(
        "the {reader} would become invalid at {}: {}; {remedy} first, or in the same change set",
        fault.pointer,
        cause(fault)
    )
}
