//! Reads and writes of the catalog: entities, flows, rows, settings and imports.

mod activation;
mod entities;
mod flow_diff;
mod flows;
pub(crate) mod import;
mod matching;
mod patch;
mod rows;
mod settings;
mod sub_categories;
mod writing;

use proffer_engine::catalog::EntityKind;
use proffer_engine::fields::record::Field;
use proffer_engine::model::settings::Settings;

use crate::auth::access::{ADMIN, Content, KINDS, LOAD, READ, Route, Takes, WRITE, bulk, route, update, write};
use crate::gate::Routes;
use crate::handlers::catalog::entities::{created, deleted, found, listed, updated};
use crate::wire::field::NamedValues;

/// Adds the routes that list, read and write entities.
pub(crate) fn entity_routes(routes: Routes) -> Routes {
    let routes = KINDS.iter().fold(routes, |routes, (kind, all, one)| entities::serve(routes, *kind, all, one));
    let below = EntityKind::SubCategory;
    let (subs, sub) = ("/api/v1/categories/{id}/sub-categories", "/api/v1/categories/{id}/sub-categories/{subId}");
    routes
        .on(listed(route("GET", subs, READ), below).query(&["status", "limit", "cursor"]), sub_categories::list)
        .on(created(write("POST", subs, WRITE), below), sub_categories::create)
        .on(updated(update(subs), below), sub_categories::update)
        .on(
            deleted(write("DELETE", subs, WRITE)).query(&["id", "force", "dryRun"]).needs(&["id"]),
            sub_categories::delete,
        )
        .on(found(route("GET", sub, READ), below), sub_categories::get)
        .on(updated(update(sub), below), sub_categories::update)
        .on(deleted(write("DELETE", sub, WRITE)), sub_categories::delete)
}

/// Adds the routes of rows, versions of flows, settings and tags.
pub(crate) fn content_routes(routes: Routes) -> Routes {
    let flow = EntityKind::Flow;
    routes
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
        )
}

/// Adds the routes of imports.
pub(crate) fn import_routes(routes: Routes) -> Routes {
    routes
        .on(
            Route { writes_catalog: true, ..bulk("POST", "/api/v1/import", LOAD) }
                .says("Writes entities of several kinds, all or none")
                .query(&["dryRun", "replace", "publish"])
                .takes(Takes::Catalog)
                .tells::<import::ImportedCatalog>(),
            import::import_catalog,
        )
        .on(
            Route { writes_catalog: true, ..bulk("POST", "/api/v1/import/{kind}", LOAD) }
                .says("Writes entities of a kind, profiles or opt-outs, all or none")
                .query(&["dryRun", "replace"])
                .takes(Takes::Lines)
                .tells::<import::Imported>(),
            import::import,
        )
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, OnceLock};
    use std::time::Duration;

    use proffer_cluster::catalog::keyring::Identity;
    use proffer_engine::catalog::Role;
    use proffer_engine::keys::TenantId;
    use proffer_engine::time::Timestamp;

    use crate::context::request::{QueryParams, RequestContext};

    #[tokio::test]
    async fn an_import_passes_its_check_with_a_key_newer_than_the_view() {
        let (app, tenant) = (crate::gate::tests::app(Duration::from_secs(5)).await, TenantId::new("default"));
        let (view, key) = (app.handle.tenant(&tenant).unwrap(), Some("new".to_owned()));
        let identity =
            Identity { tenant, key, name: "new".to_owned(), roles: vec![Role::Admin], until: Timestamp::FOREVER };
        let ctx = RequestContext {
            app,
            identity: Arc::new(identity),
            view,
            deadline: tokio::time::Instant::now() + Duration::from_secs(5),
            path: Vec::new(),
            query: QueryParams::read(&"/?dryRun".parse().unwrap()).unwrap(),
            headers: axum::http::HeaderMap::new(),
            body: r#"{"channels": [{"name": "web"}]}"#.into(),
            ticket: None,
            customer: OnceLock::new(),
        };
        assert_eq!(super::import::import_catalog(Arc::new(ctx)).await.err(), None);
    }
}
