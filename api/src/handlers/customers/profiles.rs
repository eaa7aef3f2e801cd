//! `/profiles/{customerId}`: reads, writes, merges and deletes profiles.

use axum::response::Response;
use proffer_cluster::Outcome;
use proffer_cluster::requests::{Call, CallKey, Found, ProfileView};
use proffer_engine::calendar::iso;
use proffer_engine::catalog::TenantCatalog;
use proffer_engine::collections::{CollectByInsert, SortDyn};
use proffer_engine::fields::fault::Faults;
use proffer_engine::fields::record::Field;
use proffer_engine::keys::{CustomerId, OptOut};
use proffer_engine::limits::ATTRIBUTE_BYTES;
use proffer_engine::profile::apply::are_segments_storable;
use proffer_engine::profile::command::measuring::values;
use proffer_engine::profile::command::patch::{PackedValues, ProfilePatch, SetPatch};
use proffer_engine::profile::command::{Idempotency, PutProfile as ProfileWrite};
use proffer_engine::profile::state::metrics;
use proffer_engine::profile::state::view;
use proffer_engine::value::{Members, Value};
use serde::ser::{Serialize, SerializeMap, Serializer};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::time::Instant;

use crate::context::request::{HandlerResult, RequestContext, typed};
use crate::handlers::customers::export::instant_of;
use crate::limits::{CUSTOMER_ID_BYTES_MAX, LOST_RETRY_AFTER_MS};
use crate::problem::{Problem, without_remedy};
use crate::response::{json_ok, no_content};
use crate::tokens::idempotency;
use crate::wire::field::{Names, PLACEHOLDER_ID, is_placeholder};
use crate::wire::profile::{MergeProfile, PatchProfile, PutProfile};
use crate::wire::value::{Json, looks_like};

/// Returns the customer id in the path.
pub(super) fn customer(ctx: &RequestContext) -> Result<CustomerId, Problem> {
    let id = ctx.param("customerId");
    if !(1..=CUSTOMER_ID_BYTES_MAX).contains(&id.len()) {
        let message = format!("must be 1 to {CUSTOMER_ID_BYTES_MAX} bytes long");
        return Err(Problem::invalid("/path/customerId", message));
    }
    let customer = CustomerId::new(id);
    ctx.note_customer(&customer);
    Ok(customer)
}

/// Returns the customer id in the path for a write. Refuses placeholder ids such as `undefined`.
pub(super) fn written_customer(ctx: &RequestContext) -> Result<CustomerId, Problem> {
    let customer = customer(ctx)?;
    if is_placeholder(&customer.0) { Err(Problem::invalid("/path/customerId", PLACEHOLDER_ID)) } else { Ok(customer) }
}

/// Replaces a profile's attributes, segments or both, depending on which the body has.
pub async fn put(ctx: Arc<RequestContext>) -> HandlerResult {
    let customer = written_customer(&ctx)?;
    let value = ctx.json()?;
    let body: PutProfile = typed(&value)?;
    if body.customer_id.as_ref().is_some_and(|given| *given.0 != *ctx.param("customerId")) {
        return Err(Problem::invalid("/customerId", "must match the customer id in the URL path, or be left out"));
    }

    let mut write = profile_write(&ctx, customer, &value, body)?;
    write.customer = ctx.handle().put_profile(&write, ctx.deadline).await?;

    // It is written: that it cannot be read now (a full shard, a deadline) makes that no failure.
    let remaining = ctx.deadline.saturating_duration_since(Instant::now());
    let read_deadline = Instant::now() + ctx.app.config.read_back_timeout.min(remaining / 2);
    Ok(match ctx.handle().find_profile(ctx.tenant(), &write.customer, read_deadline).await {
        // Nothing is stored of a customer of whom nothing is known, or it has been deleted since.
        Ok(found) => {
            describe(&ctx, Found { profile: found.profile.or_else(|| Some(profile_from_write(&write))), ..found })
        }
        Err(_) => json_ok(&WrittenProfile::of(&write)),
    })
}

/// Builds a profile from only the written data, as a fallback if no stored profile is found after the write.
fn profile_from_write(write: &ProfileWrite) -> ProfileView {
    let attributes = write.attributes.iter().flatten();
    ProfileView {
        attributes: attributes.map(|(name, value)| (Arc::from(name.as_str()), value.clone())).collect(),
        segments: write.segments.iter().flatten().map(|name| Arc::from(name.as_str())).collect(),
        ..ProfileView::default()
    }
}

/// The response to a profile write if the profile cannot be read afterward. It repeats the request's data.
#[derive(schemars::JsonSchema, serde::Serialize)]
#[serde(rename_all = "camelCase")]
struct WrittenProfile<'a> {
    customer_id: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    attributes: Option<BTreeMap<&'a str, Json<'a>>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    segments: Option<&'a [String]>,
}

impl<'a> WrittenProfile<'a> {
    fn of(write: &'a ProfileWrite) -> Self {
        let attributes = write.attributes.as_deref();
        WrittenProfile {
            customer_id: &write.customer.0,
            attributes: attributes
                .map(|of| of.iter().map(|(name, value)| (name.as_str(), Json(value))).collect_by_insert()),
            segments: write.segments.as_deref(),
        }
    }
}

/// Converts a body to a profile write. A null field empties its part, and an absent field leaves it unchanged.
fn profile_write(
    ctx: &RequestContext,
    customer: CustomerId,
    value: &Value,
    body: PutProfile,
) -> Result<ProfileWrite, Problem> {
    let mut faults = Faults::new();
    let given = |member: &str| value.as_map().is_some_and(|members| members.contains_key(member));
    let attributes = body.attributes.map(|attributes| attributes.0).unwrap_or_default();
    let segments = body.segments.map(|segments| segments.0).unwrap_or_default();
    let segments: Option<Vec<_>> = given("segments").then(|| segments.iter().map(ToString::to_string).collect());
    check_parts(ctx, &attributes, segments.as_deref().unwrap_or_default(), &mut faults);
    Problem::check(faults)?;

    let attributes =
        given("attributes").then(|| attributes.iter().map(|(name, value)| (name.to_string(), value.clone())).collect());
    Ok(ProfileWrite { tenant: ctx.tenant().clone(), customer, attributes, segments })
}

/// Validates the sizes of the attributes and segments, and the customer's time zone attribute. Returns the attributes packed.
fn check_parts(ctx: &RequestContext, attributes: &Members, segments: &[String], faults: &mut Faults) -> PackedValues {
    let packed = PackedValues::of_members(attributes);
    if packed.is_too_large() {
        faults.add_at("attributes", TOO_LARGE);
    }
    if !are_segments_storable(segments) {
        faults.add_at("segments", TOO_LARGE);
    }

    if let Some(name) = ctx.view.catalog.settings().zone_attribute()
        && let Some(zone) = attributes.get(&*name).filter(|zone| !zone.is_missing())
        && zone.as_text().and_then(|zone| ctx.view.snapshot.calendar().in_zone(zone)).is_none()
    {
        let message = "must be an IANA time zone such as Europe/Berlin, because the setting customerTimeZoneAttribute \
                       names this attribute";
        faults.within("attributes", |faults| faults.add_at(&name, message));
    }
    packed
}

/// Applies a JSON Merge Patch to a profile.
pub async fn patch(ctx: Arc<RequestContext>) -> HandlerResult {
    let customer = written_customer(&ctx)?;
    let mut faults = Faults::new();
    let (named, patch) = read_patch(&ctx, &ctx.json()?, Replaces::Segments, &mut faults).unwrap_or_default();
    if named.is_some_and(|named| *named.0 != *ctx.param("customerId")) {
        faults.add_at("customerId", "must match the customer id in the URL path, or be left out");
    }
    Problem::check(faults)?;
    Ok(describe(&ctx, patch_and_read(&ctx, &customer, patch).await?))
}

/// Applies a profile patch at most once per idempotency key. A retry must have the same `body`.
pub(super) async fn patch_once(
    ctx: &RequestContext,
    customer: &CustomerId,
    mut patch: ProfilePatch,
    body: impl FnOnce() -> Result<Value, Problem>,
) -> Result<(), Problem> {
    if let Some(key) = idempotency::header(&ctx.headers)? {
        let call = idempotency::call_key("patch", key, &body()?);
        let CallKey { key, body } = ctx.table_key_of(customer, call);
        patch.idempotency =
            Some(Idempotency { key, body, until: ctx.now().plus_ms(ctx.view.catalog.quotas().outcome_key_ms()) });
    }
    ctx.handle().patch_profile(ctx.tenant(), customer, patch, Call::until(ctx.deadline)).await?;
    Ok(())
}

/// Applies the patch in the request's body once for each idempotency key, and returns the profile.
pub(super) async fn patch_and_read(
    ctx: &RequestContext,
    customer: &CustomerId,
    patch: ProfilePatch,
) -> Result<Found, Problem> {
    patch_once(ctx, customer, patch, || ctx.json()).await?;
    ctx.handle().find_profile(ctx.tenant(), customer, ctx.deadline).await.map_err(|error| Problem::Unavailable {
        message: format!(
            "the change was saved and need not be sent again, but the profile cannot be read back now: {}; read it \
             later with GET",
            without_remedy(&error.to_string())
        ),
        retry_after_ms: LOST_RETRY_AFTER_MS,
        outcome: Outcome::Applied,
    })
}

/// The parts of a profile that a patch replaces entirely instead of merging.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Replaces {
    /// Attributes and segments are both merged, as in a default import.
    Nothing,
    /// Only the segments are replaced, as in a `PATCH` request.
    Segments,
    /// Attributes and segments are both replaced, as in an import with `?replace`.
    Both,
}

/// Parses a `PATCH` body or an import line. Returns its customer id, if any, and the profile patch.
pub fn read_patch(
    ctx: &RequestContext,
    value: &Value,
    replaces: Replaces,
    faults: &mut Faults,
) -> Option<(Option<CustomerId>, ProfilePatch)> {
    let body = PatchProfile::read(value, faults)?;
    let members = value.as_map()?;

    let clears =
        |member: &str, is_replaced: bool| members.get(member).is_some_and(|given| is_replaced || given.is_null());
    let owned = |names: Names| names.0.into_iter().map(|name| name.to_string());
    let segments = SetPatch {
        clear: clears("segments", replaces != Replaces::Nothing),
        remove: owned(body.remove_segments).collect(),
        add: owned(body.segments.unwrap_or_default()).chain(owned(body.add_segments)).collect(),
    };

    let attributes = check_parts(ctx, &body.attributes.unwrap_or_default().0, &segments.add, faults);
    if !are_segments_storable(&segments.remove) {
        faults.add_at("removeSegments", TOO_LARGE);
    }

    let clear_attributes = clears("attributes", replaces == Replaces::Both);
    // Taking an unknown id out of a segment must not add it to the audience of all customers.
    let creates = segments.remove.is_empty() || !segments.add.is_empty();
    let patch = ProfilePatch { clear_attributes, attributes, segments, creates, ..ProfilePatch::default() };
    Some((body.customer_id.map(|id| CustomerId(id.0)), patch))
}

/// The error message for attributes, segments or a row that a shard would reject as too large.
pub const TOO_LARGE: &str = "is larger than the limit of 64 KiB when stored; send fewer or shorter values";
const _: () = assert!(ATTRIBUTE_BYTES == 64 * 1024, "the sentence above says so");

/// Returns a customer's profile.
pub async fn get(ctx: Arc<RequestContext>) -> HandlerResult {
    let found = ctx.handle().find_profile(ctx.tenant(), &customer(&ctx)?, ctx.deadline).await?;
    if !found.exists() {
        return Err(Problem::not_found(format!("profile {:?}", found.customer.0)));
    }
    Ok(describe(&ctx, found))
}

/// Erases a person's data, except for the opt-outs. The call is idempotent.
pub async fn delete(ctx: Arc<RequestContext>) -> HandlerResult {
    ctx.handle().delete_profile(ctx.tenant(), &customer(&ctx)?, Call::until(ctx.deadline)).await?;
    Ok(no_content())
}

/// Unlinks an id from the profile that it was merged into. For any other id, it does nothing.
pub async fn end_alias(ctx: Arc<RequestContext>) -> HandlerResult {
    ctx.handle().end_alias(ctx.tenant(), &customer(&ctx)?, ctx.deadline).await?;
    Ok(no_content())
}

/// Deletes the traces of a customer and of the ids merged into that customer, on every reachable node.
pub async fn forget_traces(ctx: Arc<RequestContext>) -> HandlerResult {
    let named = CustomerId::new(ctx.param("customerId"));
    let found = ctx.handle().find_profile(ctx.tenant(), &named, ctx.deadline).await?;
    let histories = found.profile.iter().filter(|_| found.customer == named).flat_map(|profile| &profile.interactions);
    let merged = histories.flat_map(|history| history.merges.joined()).map(|joined| joined.from.clone());
    let ids: Vec<_> = merged.chain([named.clone()]).collect();
    ctx.handle().forget_traces(ctx.tenant(), &ids, ctx.deadline).await;
    Ok(no_content())
}

/// Merges the profile `from` into the profile that the path names.
pub async fn merge(ctx: Arc<RequestContext>) -> HandlerResult {
    let customer = written_customer(&ctx)?;
    let body: MergeProfile = typed(&ctx.json()?)?;
    let call = Call { is_distinct: body.distinct, ..Call::until(ctx.deadline) };
    ctx.handle().merge_profiles(ctx.tenant(), &customer, &CustomerId(body.from.0), call).await?;
    get(ctx).await
}

#[derive(schemars::JsonSchema, serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Profile<'a> {
    customer_id: &'a str,
    /// The profile's aliases, and the other ids that were merged into it in the last 30 days. Absent if there are none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    merged_ids: Vec<&'a str>,
    attributes: Values<'a>,
    segments: &'a [Arc<str>],
    rows: Rows<'a>,
    opt_outs: Vec<OptOutEntry<'a>>,
    exposures: Exposures,
    metrics: Metrics<'a>,
}

/// Current values of the behavioral metrics, by name. Each is a single value or a list of groups with their values.
pub(super) struct Metrics<'a> {
    pub(super) catalog: &'a TenantCatalog,
    pub(super) counted: Option<&'a metrics::Metrics>,
    pub(super) at: view::Instant,
}

#[derive(schemars::JsonSchema, serde::Serialize)]
#[serde(rename_all = "camelCase")]
struct MetricGroup<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    offer_id: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    category_id: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    channel_id: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    property: Option<&'a str>,
    value: Json<'a>,
}

looks_like! {
    Metrics<'_> => {"type": "object"},
    Values<'_> => {"type": "object"},
    Rows<'_> => {"type": "object", "additionalProperties": {"type": "object"}},
}

impl Serialize for Metrics<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(None)?;
        let catalog = self.catalog;
        for (metric, groups) in values(catalog, self.counted, &self.at) {
            if metric.group_by.is_empty() {
                let whole = groups.first().map(|(_, value)| Json(value));
                map.serialize_entry(&metric.name, &whole)?;
                continue;
            }
            let groups: Vec<MetricGroup<'_>> = groups
                .iter()
                .map(|(group, value)| MetricGroup {
                    offer_id: group.offer.and_then(|key| catalog.offers().id_of(key)),
                    category_id: group.category.and_then(|key| catalog.categories().id_of(key)),
                    channel_id: group.channel.and_then(|key| catalog.channels().id_of(key)),
                    property: group.property.as_deref(),
                    value: Json(value),
                })
                .collect();
            map.serialize_entry(&metric.name, &groups)?;
        }
        map.end()
    }
}

#[derive(schemars::JsonSchema, serde::Serialize)]
#[serde(rename_all = "camelCase")]
struct Exposures {
    count: usize,
    last_at: Option<String>,
}

#[derive(schemars::JsonSchema, serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct OptOutEntry<'a> {
    pub(super) scope: &'static str,
    pub(super) id: Option<&'a str>,
}

/// Serializes named values as a JSON object.
pub(super) struct Values<'a>(pub(super) &'a [(Arc<str>, Value)]);

impl Serialize for Values<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut named: Vec<_> = self.0.iter().map(|(name, value)| (name, Json(value))).collect();
        named.sort_dyn_by_key(|(name, _)| *name);
        serializer.collect_map(named)
    }
}

/// A customer's rows, by schema name.
pub(super) struct Rows<'a>(Vec<(&'a str, Values<'a>)>);

impl Serialize for Rows<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.iter().map(|(schema, row)| (schema, row)))
    }
}

pub(super) fn rows<'a>(catalog: &'a TenantCatalog, profile: &'a ProfileView) -> Rows<'a> {
    let named =
        |(schema, row): &'a (_, Vec<_>)| Some((catalog.schemas().get(*schema)?.body.name.as_str(), Values(row)));
    Rows(profile.rows.iter().filter_map(named).collect())
}

fn describe(ctx: &RequestContext, Found { customer, profile, view }: Found) -> Response {
    let catalog = &*view.catalog;
    let profile = &profile.unwrap_or_default();
    let opt_outs = profile.interactions.as_ref().map_or(&[][..], |interactions| &interactions.opt_outs);
    let merged = profile.interactions.iter().flat_map(|interactions| interactions.merges.joined());
    let described = Profile {
        customer_id: &customer.0,
        merged_ids: merged.map(|arrival| &*arrival.from.0).collect(),
        attributes: Values(&profile.attributes),
        segments: &profile.segments,
        rows: rows(catalog, profile),
        opt_outs: opt_outs.iter().map(|opt_out| describe_opt_out(*opt_out, catalog)).collect(),
        exposures: Exposures { count: profile.exposures.len(), last_at: profile.exposures.last_at().map(iso) },
        metrics: Metrics {
            catalog,
            counted: profile.interactions.as_ref().map(|interactions| &interactions.metrics),
            at: instant_of(catalog, profile, ctx.now()),
        },
    };
    json_ok(&described)
}

pub(super) fn describe_opt_out(opt_out: OptOut, catalog: &TenantCatalog) -> OptOutEntry<'_> {
    match catalog.successors().current(opt_out) {
        OptOut::Offer(key) => OptOutEntry { scope: "offer", id: catalog.offers().id_of(key) },
        OptOut::Category(key) => OptOutEntry { scope: "category", id: catalog.categories().id_of(key) },
        OptOut::Channel(key) => OptOutEntry { scope: "channel", id: catalog.channels().id_of(key) },
        OptOut::All => OptOutEntry { scope: "all", id: None },
    }
}

#[cfg(test)]
mod tests {
    use proffer_engine::keys::TenantId;

    use super::*;

    #[test]
    fn of_a_profile_that_cannot_be_read_back_only_what_was_given_is_told() {
        let write = ProfileWrite {
            tenant: TenantId::new("default"),
            customer: CustomerId::new("c"),
            attributes: Some(vec![("b".to_owned(), Value::Number(1.0)), ("a".to_owned(), Value::Null)]),
            segments: None,
        };
        let json = serde_json::to_string(&WrittenProfile::of(&write)).unwrap();
        assert_eq!(json, r#"{"customerId":"c","attributes":{"a":null,"b":1}}"#);
    }
}
