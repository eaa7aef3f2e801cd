//! `/profiles/{customerId}/preferences` and `/opt-outs`: reads and writes the opt-outs of customers.

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::response::Response;
use proffer_cluster::client::opt_outs::ListedOptOuts;
use proffer_cluster::requests::{Found, Listing};
use proffer_engine::calendar::iso;
use proffer_engine::catalog::{EntityKind, Op, TenantCatalog};
use proffer_engine::fields::fault::Faults;
use proffer_engine::fields::record::Field;
use proffer_engine::keys::{CustomerId, OptOut};
use proffer_engine::profile::apply::visitors::visitor_key_of;
use proffer_engine::profile::command::patch::{ProfilePatch, SetPatch};
use proffer_engine::profile::state::suppression::parse_hashed_id;
use proffer_engine::value::Value;

use crate::auth::access::{self, CHANNEL, Route};
use crate::context::request::{HandlerResult, RequestContext, typed};
use crate::handlers::customers::profiles::{
    OptOutEntry, customer, describe_opt_out, patch_and_read, patch_once, written_customer,
};
use crate::handlers::pages::PageOf;
use crate::limits::EXCLUDES_MAX;
use crate::problem::Problem;
use crate::response::{json_ok, no_content};
use crate::wire::lines::Line;
use crate::wire::opt_outs::{ExportedLine, parse_time};
use crate::wire::profile::{OptOutLine, OptOutScope, PatchPreferences, Preference, PutPreferences};
use crate::wire::resolve::find;

#[derive(schemars::JsonSchema, serde::Serialize)]
#[serde(rename_all = "camelCase")]
struct Preferences<'a> {
    opt_outs: Vec<OptOutEntry<'a>>,
}

/// A page of a tenant's opt-outs. It may be empty although more pages follow.
#[derive(schemars::JsonSchema, serde::Serialize)]
pub(super) struct OptOutPage(PageOf<ExportedLine>);

/// `GET /opt-outs`: lists a page of all opt-outs, including those of entities that may go live or return.
pub async fn list(ctx: Arc<RequestContext>) -> HandlerResult {
    let handle = ctx.handle();
    let tenant = ctx.tenant();
    let at = ctx.query.get("cursor").map_or(Some(Listing::WHOLE), Listing::parse);
    let at = at.ok_or_else(|| Problem::invalid("/query/cursor", "must be the nextCursor of an earlier page"))?;

    let ListedOptOuts { opt_outs, exported_at, next } = handle.opt_outs(tenant, at, ctx.deadline).await?;
    let exported_at = iso(exported_at);

    // An entity without a name here is deleted, or newer than this node's view. Reading a profile waits for its shard's view.
    let mut of_profiles = opt_outs.iter().filter(|(customer, ..)| parse_hashed_id(&customer.0).is_none());
    let view = match of_profiles.find(|(_, opt_out, _)| !is_named(&describe_opt_out(*opt_out, &ctx.view.catalog))) {
        Some((customer, ..)) => handle.find_profile(tenant, customer, ctx.deadline).await?.view,
        None => Arc::clone(&ctx.view),
    };

    // A profile may store one opt-out under several keys of its entity.
    let mut listed = BTreeSet::new();
    let items = opt_outs.iter().filter_map(|(customer, opt_out, sharing)| {
        let entry = describe_opt_out(*opt_out, &view.catalog);
        let is_absent = !is_named(&entry);
        let scope = entry.scope;
        let id = if is_absent { Some(view.catalog.id_of_scope(*opt_out)?) } else { entry.id };

        listed.insert((&*customer.0, scope, id, sharing.inherited_from.is_some())).then(|| ExportedLine {
            customer_id: customer.0.to_string(),
            scope: scope.to_owned(),
            id: id.map(str::to_owned),
            absent: is_absent.then_some(true),
            given_to: sharing.given_to.iter().map(|person| person.0.to_string()).collect(),
            inherited_from: sharing.inherited_from.as_ref().map(|person| person.0.to_string()),
            exported_from: tenant.0.to_string(),
            exported_at: exported_at.clone(),
        })
    });
    Ok(json_ok(&OptOutPage(PageOf { items: items.collect(), next_cursor: next.map(Listing::cursor) })))
}

/// Declares the route of `/profiles/{customerId}/preferences` for `method`.
pub const fn route(method: &'static str) -> Route {
    access::customer(method, "/api/v1/profiles/{customerId}/preferences", CHANNEL).response::<Preferences<'static>>()
}

/// Returns a customer's opt-outs. An unknown customer has none.
pub async fn get(ctx: Arc<RequestContext>) -> HandlerResult {
    Ok(describe(&ctx.handle().find_profile(ctx.tenant(), &customer(&ctx)?, ctx.deadline).await?))
}

/// Replaces a customer's opt-outs. Keeps those that a `GET` omits, because their entity may go live or return.
pub async fn put(ctx: Arc<RequestContext>) -> HandlerResult {
    let [mut add] = read_lists::<PutPreferences, 1>(&ctx, ["optOuts"])?;
    let found = ctx.handle().find_profile(ctx.tenant(), &written_customer(&ctx)?, ctx.deadline).await?;
    add.extend(found.opt_outs().iter().filter(|opt_out| !is_named(&describe_opt_out(**opt_out, &found.view.catalog))));
    write(&ctx, SetPatch { clear: true, remove: Vec::new(), add }).await
}

/// Adds and removes individual opt-outs of a customer.
pub async fn patch(ctx: Arc<RequestContext>) -> HandlerResult {
    let [add, remove] = read_lists::<PatchPreferences, 2>(&ctx, ["optOut", "optIn"])?;
    let remove = ctx.view.catalog.with_earlier_scopes(&remove);
    write(&ctx, SetPatch { clear: false, remove, add }).await
}

/// Removes all opt-outs of a customer. An admin's removal of a suppression is audited first.
pub async fn clear(ctx: Arc<RequestContext>) -> HandlerResult {
    let customer = written_customer(&ctx)?;
    // A channel's key passes on opt-ins, and must not be able to push other entries out of the audit trail.
    if ctx.actor().admin {
        let found = ctx.handle().find_profile(ctx.tenant(), &customer, ctx.deadline).await?;
        if !found.opt_outs().is_empty() && !found.exists() {
            let revision = ctx.handle().change(ctx.command(Op::AuditSuppressionRemoval), ctx.deadline).await?.revision;
            ctx.handle().wait_for_revision(ctx.tenant(), revision, ctx.deadline).await?;
        }
    }

    let patch = ProfilePatch { opt_outs: SetPatch { clear: true, ..SetPatch::default() }, ..ProfilePatch::default() };
    patch_once(&ctx, &customer, patch, || Ok(Value::Null)).await?;
    Ok(no_content())
}

async fn write(ctx: &RequestContext, opt_outs: SetPatch<OptOut>) -> HandlerResult {
    let found =
        patch_and_read(ctx, &written_customer(ctx)?, ProfilePatch { opt_outs, ..ProfilePatch::default() }).await?;
    Ok(describe(&found))
}

/// Responds with a profile's opt-outs. Omits opt-outs of deleted entities, so that the body is valid for a `PUT`.
fn describe(found: &Found) -> Response {
    let entries = found.opt_outs().iter().map(|opt_out| describe_opt_out(*opt_out, &found.view.catalog));
    json_ok(&Preferences { opt_outs: entries.filter(is_named).collect() })
}

/// Returns false for an opt-out of an entity that the catalog does not have.
fn is_named(entry: &OptOutEntry<'_>) -> bool {
    entry.scope == "all" || entry.id.is_some()
}

/// Validates the body as a `T`, and returns the opt-outs in each list named in `members`. Reports all faults at once.
fn read_lists<T: Field, const N: usize>(ctx: &RequestContext, members: [&str; N]) -> Result<[Vec<OptOut>; N], Problem> {
    let body = ctx.json()?;
    let mut faults = Faults::new();
    T::read(&body, &mut faults);
    let lists = members.map(|member| {
        faults.within(member, |faults| {
            let items = body.as_map().and_then(|body| body.get(member)?.as_list()).unwrap_or_default();
            if items.len() > EXCLUDES_MAX {
                faults.add(format!("must have at most {EXCLUDES_MAX} items"));
            }
            let one = |(index, item): (usize, &Value)| {
                faults.within(&index.to_string(), |faults| resolve(&ctx.view.catalog, &typed(item).ok()?, faults))
            };
            items.iter().enumerate().filter_map(one).collect()
        })
    });
    Problem::check(faults).map(|()| lists)
}

fn resolve(catalog: &TenantCatalog, preference: &Preference, faults: &mut Faults) -> Option<OptOut> {
    let noun = preference.scope.as_str();
    match (preference.scope, &preference.id) {
        (OptOutScope::All, None) => Some(OptOut::All),
        (OptOutScope::Channel, Some(id)) => find(catalog.channels(), "id", noun, id, faults).map(OptOut::Channel),
        (OptOutScope::Category, Some(id)) => find(catalog.categories(), "id", noun, id, faults).map(OptOut::Category),
        (OptOutScope::Offer, Some(id)) => find(catalog.offers(), "id", noun, id, faults).map(OptOut::Offer),
        (OptOutScope::All, Some(_)) => {
            faults.add_at(
                "id",
                "cannot be used with the scope \"all\"; leave it out, or set scope to channel, category or offer",
            );
            None
        }
        (_, None) => {
            faults.add_at("id", format!("is required; give the id or name of the {noun}"));
            None
        }
    }
}

/// The target of an imported opt-out.
pub enum Target {
    /// A scope that the catalog has a key for.
    Known(OptOut),
    /// An id that needs a reserved key.
    Absent(EntityKind, String),
}

/// Parses one line of an opt-out import. `optedOut: false` changes nothing, because the file may predate an opt-out.
///
/// The line of an erased customer is a fault, unless the import `skips_erased`.
pub fn read_line(
    catalog: &TenantCatalog,
    line: &Value,
    skips_erased: bool,
    faults: &mut Faults,
) -> Option<(CustomerId, Option<Target>)> {
    let OptOutLine { customer_id, scope, id, absent, opted_out, exported_at, .. } = Field::read(line, faults)?;
    if exported_at.is_some_and(|text| parse_time(&text).is_none()) {
        faults.add_at("exportedAt", "must be a time with an offset, such as 2026-06-01T12:00:00Z");
        return None;
    }

    if opted_out && !skips_erased && parse_hashed_id(&customer_id.0).is_some() {
        faults.add_at(
            "customerId",
            "is the hash of an erased customer, whose opt-out an import cannot keep, so a new cluster would contact \
             that customer again; move with a backup instead, or import your own suppression list and then skip these \
             lines with --skip-erased (?skipErased=true)",
        );
        return None;
    }

    let target = match (scope, id) {
        (OptOutScope::Channel, Some(id)) if absent => resolve_id(catalog, EntityKind::Channel, &id.0, faults),
        (OptOutScope::Category, Some(id)) if absent => resolve_id(catalog, EntityKind::Category, &id.0, faults),
        (OptOutScope::Offer, Some(id)) if absent => resolve_id(catalog, EntityKind::Offer, &id.0, faults),
        (scope, id) => resolve(catalog, &Preference { scope, id }, faults).map(Target::Known),
    }?;
    Some((CustomerId(customer_id.0), opted_out.then_some(target)))
}

fn resolve_id(catalog: &TenantCatalog, kind: EntityKind, id: &str, faults: &mut Faults) -> Option<Target> {
    match catalog.scopes_of(kind, id).first() {
        Some(scope) => Some(Target::Known(*scope)),
        None if TenantCatalog::is_reservable(id) => Some(Target::Absent(kind, id.to_owned())),
        None => {
            faults.add_at("id", "is not a valid id; to give a name, leave out absent");
            None
        }
    }
}

/// Returns the `visitorKey` of each visitor of a site who opts out in the lines of an import.
pub fn visitor_keys(lines: &[Line]) -> BTreeSet<&str> {
    let opt_outs = lines.iter().filter(|line| line.members().get("optedOut") != Some(&Value::Bool(false)));
    let ids = opt_outs.filter_map(|line| line.members().get("customerId")?.as_text());
    ids.filter_map(visitor_key_of).filter(|key| !key.is_empty()).collect()
}

/// Returns the warnings about the lines of an import of opt-outs. `catalog` is the one that the import leaves.
pub fn warnings_of(catalog: &TenantCatalog, lines: &[Line]) -> BTreeSet<String> {
    let lifts = lines.iter().any(|line| line.members().get("optedOut") == Some(&Value::Bool(false)));
    let warning = "lines with optedOut false change nothing; to remove an opt-out, use PATCH \
                   /api/v1/profiles/{customerId}/preferences";
    let mut warnings = BTreeSet::from_iter(lifts.then(|| warning.to_owned()));

    let unknown = visitor_keys(lines).into_iter().filter(|key| catalog.sites_of_visitors(key).next().is_none());
    warnings.extend(unknown.map(|key| {
        format!(
            "no site has the visitorKey {key:?}, so its visitors who opted out CAN BE CONTACTED AGAIN; \
             create their site with that visitorKey"
        )
    }));
    warnings
}
