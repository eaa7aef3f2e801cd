//! The routes under `/api/v1` and `/cluster`, `/metrics`, and the probes: thin handlers, one file a resource.

use axum::body::Body;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::Response;
use proffer_engine::catalog::EntityKind;
use proffer_engine::keys::Revision;
use proffer_engine::model::record::Field;
use proffer_engine::model::settings::Settings;
use proffer_engine::value::Value;
use serde::Serialize;

use crate::access::{
    ADMIN, Access, BATCH, CHANNEL, CUSTOMERS, Content, LOAD, MONITOR, OPERATE, READ, Repeat, Route, TENANT, Takes,
    WRITE, bulk, customer, route, update, write,
};
use crate::layers::CATALOG_REVISION;
use crate::openapi::looks;
use crate::routes::Routes;
use crate::v1::entities::{created, deleted, found, listed, updated};
use crate::wire::adobe::{AdobeAnswer, AdobeRequest};
use crate::wire::audit::{AuditPage, SignedHead};
use crate::wire::batch::BatchDecisions;
use crate::wire::erasures::Erasures;
use crate::wire::event::Event;
use crate::wire::field::NamedValues;
use crate::wire::profile::{MergeProfile, PatchPreferences, PatchProfile, PutPreferences, PutProfile};
use crate::wire::respond::{Release, Respond};
use crate::{metrics, openapi};

mod adobe;
mod api_keys;
mod attributes;
mod audit;
mod backup;
mod batch;
pub mod budget;
pub mod cluster;
mod crowd;
mod doctor;
mod entities;
mod events;
mod experiments;
mod export;
mod flow_diff;
mod flows;
pub(crate) mod import;
mod learned;
mod lines;
mod matching;
mod paced;
mod pages;
mod preferences;
pub mod probes;
mod profiles;
mod propensity;
mod quotas;
mod recommend;
mod respond;
mod rows;
mod settings;
mod sub_categories;
mod tenants;
mod traces;
mod uplift;
mod warnings;
mod what_if;
mod why_not;

macro_rules! kinds {
    ($($kind:ident $name:literal)+) => {
        [$((EntityKind::$kind, concat!("/api/v1/", $name), concat!("/api/v1/", $name, "/{id}"))),+]
    };
}
/// Kinds with plain routes of their own: where all are, and where one is.
const KINDS: [(EntityKind, &str, &str); 14] = kinds! {
    Category "categories"
    Offer "offers"
    Creative "creatives"
    Channel "channels"
    Placement "placements"
    Collection "collections"
    Activity "activities"
    Rule "qualification-rules"
    Policy "contact-policies"
    Schema "schemas"
    Flow "decision-flows"
    Guardrail "guardrails"
    Metric "behavioral-metrics"
    Model "algorithm-models"
};

/// Returns the kind of entity that `{id}` names in the pattern of a route.
pub(crate) fn kind_at(pattern: &str) -> Option<EntityKind> {
    KINDS.iter().find(|(_, _, one)| pattern.starts_with(one)).map(|(kind, ..)| *kind)
}

/// All routes, each with who may call it, and what its callers read of it.
pub fn routes() -> Routes {
    let open = |path| route("GET", path, Access::Open);
    let mut routes = Routes::new()
        .open(open("/livez").says("Whether the process answers").tells::<probes::Health>(), probes::live)
        .open(
            open("/readyz")
                .says("Whether the node decides")
                .query(&["verbose"])
                .answers(&[200, 503], Content::Json(looks::<probes::Health>)),
            probes::ready,
        )
        .open(
            open("/api/v1/openapi.json").says("This document").answers(&[200], Content::Read(Value::shape)),
            openapi::serve_document,
        )
        .open(
            open("/api/v1/docs").says("This document, for people").answers(&[200], Content::Page),
            openapi::serve_page,
        );
    for (kind, all, one) in KINDS {
        routes = entities::serve(routes, kind, all, one);
    }
    let (flow, below) = (EntityKind::Flow, EntityKind::SubCategory);
    let (subs, sub) = ("/api/v1/categories/{id}/sub-categories", "/api/v1/categories/{id}/sub-categories/{subId}");
    let routes = routes
        .on(listed(route("GET", subs, READ), below).query(&["status", "limit", "cursor"]), sub_categories::list)
        .on(created(write("POST", subs, WRITE), below), sub_categories::create)
        .on(updated(update(subs), below), sub_categories::update)
        .on(deleted(write("DELETE", subs, WRITE)).query(&["id", "force"]).needs(&["id"]), sub_categories::delete)
        .on(found(route("GET", sub, READ), below), sub_categories::get)
        .on(updated(update(sub), below), sub_categories::update)
        .on(deleted(write("DELETE", sub, WRITE)), sub_categories::delete)
        .on(
            route("GET", "/api/v1/offers/{id}/budget", READ)
                .says("The units of an offer's global caps, and where they are")
                .query(&["consistency"])
                .tells::<budget::Budget<'_>>(),
            budget::get,
        )
        .on(
            route("GET", "/api/v1/offers/{id}/propensity", READ)
                .says("How likely customers are to take an offer, and what that was learned from")
                .tells::<propensity::Estimate<'_>>(),
            propensity::get,
        )
        .on(
            route("GET", "/api/v1/experiments/{key}/results", READ)
                .says("What an experiment has changed, with how sure that is")
                .query(&["offerId", "outcome", "model"])
                .tells::<experiments::Results<'_>>(),
            experiments::results,
        )
        .on(
            route("GET", "/api/v1/algorithm-models/{id}/uplift", READ)
                .says("What offers change in customers, by kinds of customer")
                .query(&["offerId", "limit", "cursor"])
                .tells::<uplift::Answer<'_>>(),
            uplift::get,
        )
        .on(
            route("GET", "/api/v1/algorithm-models/{id}/learned", READ)
                .says("What a model that learns knows of each offer")
                .query(&["offerId", "limit", "cursor"])
                .tells::<learned::Answer<'_>>(),
            learned::get,
        )
        .on(
            bulk("POST", "/api/v1/schemas/{id}/rows", LOAD)
                .says("Writes rows of a schema, all or none")
                .query(&["dryRun", "replace"])
                .takes(Takes::Lines)
                .tells::<rows::Stored>(),
            rows::put,
        )
        .on(
            write("DELETE", "/api/v1/schemas/{id}/rows", WRITE).says("Removes all rows of a reference schema"),
            rows::delete_all,
        )
        .on(
            route("GET", "/api/v1/schemas/{id}/rows/{name}", READ)
                .says("One row of a reference schema")
                .answers(&[200], Content::Read(NamedValues::shape)),
            rows::get,
        )
        .on(write("DELETE", "/api/v1/schemas/{id}/rows/{name}", WRITE).says("Removes one of them"), rows::delete)
        .on(
            write("POST", "/api/v1/decision-flows/publish", WRITE)
                .says("Makes a flow's draft its next version")
                .takes(Takes::Whole(flows::Publish::shape))
                .answers(&[200], Content::Entity(flow)),
            flows::publish_named,
        )
        .on(
            write("POST", "/api/v1/decision-flows/{id}/publish", WRITE)
                .says("Makes a flow's draft its next version")
                .answers(&[200], Content::Entity(flow)),
            flows::publish,
        )
        .on(
            route("GET", "/api/v1/decision-flows/{id}/versions", READ)
                .says("The versions of a flow, oldest first")
                .tells::<flows::Versions<'_>>(),
            flows::versions,
        )
        .on(
            route("GET", "/api/v1/decision-flows/{id}/diff", READ)
                .says("What differs between two versions of a flow")
                .query(&["from", "to"])
                .needs(&["from", "to"])
                .tells::<flow_diff::Diff<'_>>(),
            flow_diff::diff,
        )
        .on(
            write("POST", "/api/v1/decision-flows/{id}/rollback", WRITE)
                .says("Makes an earlier version of a flow its newest")
                .takes(Takes::Whole(flows::RollBack::shape))
                .answers(&[200], Content::Entity(flow)),
            flows::roll_back,
        )
        .on(
            route("GET", "/api/v1/settings", READ)
                .says("The tenant's settings")
                .answers(&[200], Content::Revised(Settings::shape)),
            settings::get,
        )
        .on(
            Route { conditional: true, ..write("PUT", "/api/v1/settings", ADMIN) }
                .says("Replaces the settings given; null puts back a default")
                .takes(Takes::Members(Settings::shape))
                .answers(&[200], Content::Revised(Settings::shape)),
            settings::put,
        )
        .on(
            route("GET", "/api/v1/tags", READ)
                .says("The tags that offers carry")
                .query(&["limit", "cursor"])
                .tells::<settings::Tags<'_>>(),
            settings::tags,
        );
    let routes = routes
        .on(
            route("GET", "/api/v1/api-keys", ADMIN).says("The tenant's API keys").tells::<api_keys::List<'_>>(),
            api_keys::list,
        )
        .on(
            write("POST", "/api/v1/api-keys", ADMIN)
                .says("Makes an API key and tells it, once")
                .takes(Takes::Whole(api_keys::Create::shape))
                .answers(&[201], Content::Json(looks::<api_keys::Told<'_>>)),
            api_keys::create,
        )
        .on(
            route("GET", "/api/v1/api-keys/{id}", ADMIN).says("One of them").tells::<api_keys::Listed<'_>>(),
            api_keys::get,
        )
        .on(write("DELETE", "/api/v1/api-keys/{id}", ADMIN).says("Ends an API key, at every node"), api_keys::revoke)
        .on(
            write("POST", "/api/v1/api-keys/{id}/rotate", ADMIN)
                .says("Gives an API key another secret and tells it, once")
                .takes(Takes::Options(api_keys::Rotate::shape))
                .tells::<api_keys::Told<'_>>(),
            api_keys::rotate,
        )
        .on(
            route("GET", "/api/v1/audit", ADMIN)
                .says("Who changed what, when, and what it was before")
                .query(&["limit", "cursor"])
                .answers(&[200], Content::Read(AuditPage::shape)),
            audit::list,
        )
        .on(
            route("GET", "/api/v1/audit/head", ADMIN)
                .says("The last entry of that, signed")
                .answers(&[200], Content::Read(SignedHead::shape)),
            audit::head,
        );
    let routes = routes
        .on(recommend::RECOMMEND, recommend::recommend)
        .on(recommend::DECISIONS, recommend::decisions)
        .on(
            customer("POST", "/api/v1/adobe/decisions", CHANNEL, Repeat::Keyed)
                .says("The same as /decisions, in the words of Adobe's API")
                .takes(Takes::Whole(AdobeRequest::shape))
                .tells::<AdobeAnswer<'_>>(),
            adobe::decisions,
        )
        .on(
            route("POST", "/api/v1/batch-decisions", BATCH)
                .reading_customers()
                .says("Decides for a segment or everybody")
                .takes(Takes::Whole(BatchDecisions::shape))
                .answers(&[200], Content::Lines(batch::look))
                .keyed(),
            batch::decide,
        )
        .on(recommend::SIMULATE, recommend::simulate)
        .on(
            customer("GET", "/api/v1/why-not", READ, Repeat::Read)
                .reading_customers()
                .says("Why a customer is not offered something")
                .query(&why_not::ASKED)
                .needs(&["customerId", "offerId"])
                .tells::<why_not::WhyNot<'_>>(),
            why_not::why_not,
        )
        .on(
            bulk("POST", "/api/v1/replay", READ)
                .reading_customers()
                .says("Decides again what a trace holds, and says whether it comes to the same")
                .takes(Takes::Whole(traces::Replay::shape))
                .tells::<traces::Replayed<'_>>(),
            traces::replay,
        )
        .on(
            bulk("POST", "/api/v1/what-if", READ)
                .reading_customers()
                .says("What decisions would be after changes that are not made")
                .takes(Takes::Whole(what_if::WhatIf::shape))
                .answers(&[200], Content::JsonOrLines(looks::<what_if::Report>, what_if::look)),
            what_if::what_if,
        )
        .on(
            route("GET", "/api/v1/traces", CUSTOMERS).says("The last traces of this node").tells::<traces::List<'_>>(),
            traces::list,
        )
        .on(
            route("GET", "/api/v1/traces/{id}", CUSTOMERS).says("One of them, whole").tells::<traces::Entry<'_>>(),
            traces::get,
        )
        .on(
            customer("POST", "/api/v1/respond", CHANNEL, Repeat::Harmless)
                .says("Says what a customer did with an offer")
                .takes(Takes::Whole(Respond::shape))
                .tells::<respond::RespondAnswer>()
                .keyed(),
            respond::respond,
        )
        .on(
            customer("POST", "/api/v1/release", CHANNEL, Repeat::Harmless)
                .says("Gives back units of propositions that were not shown")
                .takes(Takes::Whole(Release::shape))
                .tells::<respond::Released>(),
            respond::release,
        )
        .on(
            customer("POST", "/api/v1/events", CHANNEL, Repeat::Harmless)
                .says("Says that something happened to a customer, for metrics to count")
                .takes(Takes::Whole(Event::shape))
                .tells::<events::EventAnswer>()
                .keyed(),
            events::event,
        )
        .on(
            customer("GET", "/api/v1/profiles/{customerId}", CUSTOMERS, Repeat::Read)
                .says("What is known of a customer")
                .tells::<profiles::Profile<'_>>(),
            profiles::get,
        )
        .on(
            customer("PUT", "/api/v1/profiles/{customerId}", CHANNEL, Repeat::Harmless)
                .says("Replaces the parts given of what is known")
                .takes(Takes::Whole(PutProfile::shape))
                .tells::<profiles::Profile<'_>>(),
            profiles::put,
        )
        .on(
            customer("PATCH", "/api/v1/profiles/{customerId}", CHANNEL, Repeat::Harmless)
                .says("Changes the attributes and segments given, as a JSON Merge Patch")
                .keyed()
                .takes(Takes::Whole(PatchProfile::shape))
                .tells::<profiles::Profile<'_>>(),
            profiles::patch,
        )
        .on(
            Route { access: CUSTOMERS, ..preferences::route("GET", Repeat::Read) }.says("A customer's opt-outs"),
            preferences::get,
        )
        .on(
            preferences::route("PUT", Repeat::Harmless)
                .says("Replaces a customer's opt-outs")
                .keyed()
                .takes(Takes::Whole(PutPreferences::shape)),
            preferences::put,
        )
        .on(
            preferences::route("PATCH", Repeat::Harmless)
                .says("Adds some opt-outs and lifts others")
                .keyed()
                .takes(Takes::Whole(PatchPreferences::shape)),
            preferences::patch,
        )
        .on(
            bulk("GET", "/api/v1/attributes", TENANT)
                .says("The attributes that profiles have, with their types")
                .query(&["cursor"])
                .tells::<attributes::Attributes>(),
            attributes::list,
        )
        .on(
            customer("DELETE", "/api/v1/profiles/{customerId}", CHANNEL, Repeat::Harmless).says("Forgets a customer"),
            profiles::delete,
        )
        .on(
            customer("DELETE", "/api/v1/profiles/{customerId}/opt-outs", CHANNEL, Repeat::Harmless)
                .says("Forgets what a customer opted out of"),
            preferences::clear,
        )
        .on(
            route("DELETE", "/api/v1/profiles/{customerId}/traces", CHANNEL).says("Forgets a customer's traces"),
            profiles::forget_traces,
        )
        .on(
            customer("GET", "/api/v1/profiles/{customerId}/export", CUSTOMERS, Repeat::Read)
                .says("Everything that is stored of a customer")
                .tells::<export::Export<'_>>(),
            export::export,
        )
        .on(
            customer("POST", "/api/v1/profiles/{customerId}/merge", CHANNEL, Repeat::Harmless)
                .says("Makes two profiles of one person one")
                .takes(Takes::Whole(MergeProfile::shape))
                .tells::<profiles::Profile<'_>>(),
            profiles::merge,
        )
        .on(
            Route { authors: true, ..bulk("POST", "/api/v1/import", LOAD) }
                .says("Writes entities of several kinds, all or none")
                .query(&["dryRun", "replace"])
                .takes(Takes::Catalogue)
                .tells::<import::ImportedCatalogue>(),
            import::import_catalogue,
        )
        .on(
            Route { authors: true, ..bulk("POST", "/api/v1/import/{kind}", LOAD) }
                .says("Writes entities of a kind, profiles or opt-outs, all or none")
                .query(&["dryRun", "replace"])
                .takes(Takes::Lines)
                .tells::<import::Imported>(),
            import::import,
        );
    quotas::serve(operating(routes))
}

/// Those for who operates the cluster.
fn operating(routes: Routes) -> Routes {
    let done = |path, summary| route("POST", path, OPERATE).says(summary).tells::<cluster::Done>();
    routes
        .on(
            Route { in_trouble: true, ..route("GET", "/metrics", MONITOR) }
                .says("What this node counts, in Prometheus' format")
                .answers(&[200], Content::Text),
            metrics::scrape,
        )
        .on(
            route("GET", "/cluster/status", MONITOR)
                .says("The nodes, and how many may be lost")
                .tells::<cluster::Status>(),
            cluster::status,
        )
        .on(
            route("GET", "/cluster/shards", MONITOR)
                .says("Where shards lie, and who leads them")
                .tells::<cluster::Shards>(),
            cluster::shards,
        )
        .on(
            route("GET", "/cluster/locate", OPERATE)
                .says("Where a customer lies")
                .query(&["customerId"])
                .needs(&["customerId"])
                .tells::<cluster::Location<'_>>(),
            cluster::locate,
        )
        .on(
            route("GET", "/cluster/backup", OPERATE)
                .says("Everything that the cluster holds, as one file")
                .answers(&[200], Content::File),
            backup::take,
        ).on(bulk("GET", "/cluster/erasures", OPERATE).says("Erased customers, as hashes: a restore leaves them out").tells::<Erasures>(), backup::erasures)
        .on(
            bulk("GET", "/cluster/doctor", OPERATE)
                .says("Whether the cluster is well: compares replicas, looks at clocks, disks and units that nobody can take")
                .tells::<doctor::Diagnosis>(),
            doctor::diagnose,
        )
        .on(done("/cluster/nodes/{node}/drain", "Moves everything off a node"), cluster::drain)
        .on(done("/cluster/nodes/{node}/undrain", "Lets it have something again"), cluster::undrain)
        .on(
            done("/cluster/nodes/{node}/remove", "Removes a node for good")
                .takes(Takes::Options(cluster::Remove::shape)),
            cluster::remove,
        )
        .on(
            done("/cluster/shards/{shard}/transfer", "Hands a shard's leadership to a node")
                .takes(Takes::Whole(cluster::Transfer::shape)),
            cluster::transfer,
        )
        .on(
            done("/cluster/shards/{shard}/recover", "Begins a shard anew whose majority is lost for good")
                .takes(Takes::Options(cluster::Recover::shape)),
            cluster::recover,
        )
        .on(done("/cluster/rebalance", "Levels replicas and leaderships now"), cluster::rebalance)
        .on(route("GET", "/cluster/tenants", OPERATE).says("The tenants").tells::<tenants::List>(), tenants::list)
        .on(
            write("POST", "/cluster/tenants", OPERATE)
                .says("Makes a tenant")
                .takes(Takes::Whole(tenants::Create::shape))
                .answers(&[201], Content::Json(looks::<tenants::Created<'_>>)),
            tenants::create,
        )
        .on(
            write("POST", "/cluster/tenants/{tenant}/api-keys", OPERATE)
                .says("Makes an operator's key, or the first administrator's of a tenant, and tells it, once")
                .takes(Takes::Whole(api_keys::Create::shape))
                .answers(&[201], Content::Json(looks::<api_keys::Told<'_>>)),
            tenants::create_key,
        )
}

/// A JSON response.
fn json(status: StatusCode, body: &impl Serialize) -> Response {
    let bytes = serde_json::to_vec(body).expect("answers can be written");
    let mut response = Response::new(Body::from(bytes));
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

/// 204.
fn no_content() -> Response {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::NO_CONTENT;
    response
}

/// Says which revision holds what was written.
fn at_revision(mut response: Response, revision: Revision) -> Response {
    response.headers_mut().insert(CATALOG_REVISION, HeaderValue::from(revision.0));
    response
}
