//! Reads and writes of the catalog: entities, flows, rows, settings and imports.

pub(crate) mod change_sets;
pub(crate) mod codes;
mod entities;
mod flow_diff;
mod flows;
mod history;
pub(crate) mod import;
mod lists;
pub(crate) mod models;
mod rows;
mod settings;
mod sub_categories;
mod writing;

use proffer_engine::catalog::EntityKind;
use proffer_engine::fields::record::Field;
use proffer_engine::model::settings::Settings;

use crate::auth::access::{ADMIN, Content, IMPORT, KINDS, LOAD, READ, Route, Takes, WRITE, bulk, route, update, write};
use crate::auth::tags;
use crate::gate::Routes;
use crate::handlers::catalog::entities::{created, deleted, found, id_in_body, id_in_query, listed, updated};
use crate::response::schema_of;
use crate::wire::field::NamedValues;

/// Adds the routes that list, read and write entities.
pub(crate) fn entity_routes(routes: Routes) -> Routes {
    let routes = KINDS.iter().fold(routes, |routes, (kind, all, one)| entities::serve(routes, *kind, all, one));
    let below = EntityKind::SubCategory;
    let subs = "/api/v1/categories/{id}/sub-categories";
    let sub = "/api/v1/categories/{id}/sub-categories/{subId}";
    routes
        .tag(tags::entities(below))
        .on(listed(route("GET", subs, READ), below), sub_categories::list)
        .on(created(write("POST", subs, WRITE), below), sub_categories::create)
        .on(id_in_body(updated(update(subs), below)), sub_categories::update)
        .on(id_in_query(deleted(write("DELETE", subs, WRITE))), sub_categories::delete)
        .on(found(route("GET", sub, READ), below), sub_categories::get)
        .on(updated(update(sub), below), sub_categories::update)
        .on(deleted(write("DELETE", sub, WRITE)), sub_categories::delete)
}

/// Adds the routes for schema rows, flow versions, settings, and the tags and history of offers.
pub(crate) fn content_routes(routes: Routes) -> Routes {
    let flow = EntityKind::Flow;
    codes::routes(models::routes(routes))
        .tag(tags::entities(EntityKind::Schema))
        .on(
            bulk("POST", "/api/v1/schemas/{id}/rows", LOAD)
                .summary("Write rows")
                .description(
                    "Adds or changes rows of a schema, one for each line of NDJSON. If a line is invalid, nothing is \
                     written. If reference rows need approval, the call returns 202 with a draft.",
                )
                .query(&["dryRun", "replace"])
                .request(Takes::Lines)
                .answers(&[200, 202], Content::Json(schema_of::<rows::Stored>)),
            rows::put,
        )
        .on(
            route("GET", "/api/v1/schemas/{id}/rows", READ)
                .summary("List reference rows")
                .description("Returns the rows of a reference schema in pages, sorted by their unique field.")
                .query(&["cursor"])
                .response::<rows::RowPage<'_>>(),
            rows::list,
        )
        .on(
            write("DELETE", "/api/v1/schemas/{id}/rows", WRITE)
                .summary("Delete all reference rows")
                .description("Deletes every row of a reference schema, and keeps the schema.")
                .answers(&[202, 204], Content::Json(schema_of::<rows::DraftedDeletion>)),
            rows::delete_all,
        )
        .on(
            route("GET", "/api/v1/schemas/{id}/rows/{name}", READ)
                .summary("Get a reference row")
                .description("Returns the row whose unique field has the value `name`.")
                .answers(&[200], Content::Read(NamedValues::shape)),
            rows::get,
        )
        .on(
            write("DELETE", "/api/v1/schemas/{id}/rows/{name}", WRITE)
                .summary("Delete a reference row")
                .description("Deletes the row whose unique field has the value `name`.")
                .answers(&[202, 204], Content::Json(schema_of::<rows::DraftedDeletion>)),
            rows::delete,
        )
        .tag(tags::entities(flow))
        .on(
            write("POST", "/api/v1/decision-flows/publish", WRITE)
                .summary("Publish a decision flow (id in body)")
                .description("Publishes the draft of the flow that the body names as its next version.")
                .request(Takes::Whole(flows::Publish::shape))
                .answers(&[200], Content::Entity(flow)),
            flows::publish_named,
        )
        .on(
            write("POST", "/api/v1/decision-flows/{id}/publish", WRITE)
                .summary("Publish a decision flow")
                .description("Publishes the flow's draft as its next version, which decisions then use.")
                .answers(&[200], Content::Entity(flow)),
            flows::publish,
        )
        .on(
            route("GET", "/api/v1/decision-flows/{id}/versions", READ)
                .summary("List a flow's versions")
                .description("Returns the published versions of the flow, oldest first.")
                .response::<flows::Versions<'_>>(),
            flows::versions,
        )
        .on(
            route("GET", "/api/v1/decision-flows/{id}/diff", READ)
                .summary("Compare two flow versions")
                .description("Lists the differences between two versions, or between a version and the draft.")
                .query(&["from", "to"])
                .needs(&["from", "to"])
                .response::<flow_diff::Diff<'_>>(),
            flow_diff::diff,
        )
        .on(
            write("POST", "/api/v1/decision-flows/{id}/rollback", WRITE)
                .summary("Roll back a decision flow")
                .description("Publishes an earlier version again as the newest. The draft does not change.")
                .request(Takes::Whole(flows::RollBack::shape))
                .answers(&[200], Content::Entity(flow)),
            flows::roll_back,
        )
        .tag(tags::SETTINGS)
        .on(
            route("GET", "/api/v1/settings", READ)
                .summary("Get the settings")
                .description("Returns your tenant's settings, such as its time zone and reporting currency.")
                .answers(&[200], Content::Revised(Settings::shape)),
            settings::get,
        )
        .on(
            Route { conditional: true, ..write("PUT", "/api/v1/settings", ADMIN) }
                .summary("Update the settings")
                .description("Replaces the settings that you send. `null` resets a setting to its default.")
                .request(Takes::Members(Settings::shape))
                .answers(&[200], Content::Revised(Settings::shape)),
            settings::put,
        )
        .tag(tags::entities(EntityKind::Offer))
        .on(
            route("GET", "/api/v1/tags", READ)
                .summary("List offer tags")
                .description("Returns the tags that offers have, sorted by name.")
                .query(&["limit", "cursor"])
                .response::<settings::Tags<'_>>(),
            settings::tags,
        )
        .on(
            route("GET", "/api/v1/offers/{id}/history", READ)
                .summary("List an offer's changes")
                .description(
                    "Returns the newest changes of the offer and of its creatives, rules and contact policies.",
                )
                .query(&["limit"])
                .answers(&[200], Content::Read(history::OfferHistory::shape)),
            history::get,
        )
}

/// Adds the routes of imports.
pub(crate) fn import_routes(routes: Routes) -> Routes {
    routes
        .tag(tags::IMPORTS)
        .on(
            Route { writes_catalog: true, ..bulk("POST", "/api/v1/import", IMPORT) }
                .summary("Import a catalog")
                .description(
                    "Creates or updates entities, profiles and rows from one object of lists by kind, which may refer \
                     to each other; the field `settings` is an object. All lines are validated first, and the \
                     entities, settings and reference rows are published as one change set. If the tenant requires \
                     approval, the set is saved as a draft, and the status is 202.",
                )
                .query(&["dryRun", "replace", "publish", "prune", "discardData", "restart", "skipErased"])
                .request(Takes::Catalog)
                .answers(&[200, 202], Content::Json(schema_of::<import::ImportedCatalog>)),
            import::import_catalog,
        )
        .on(
            Route { writes_catalog: true, ..bulk("POST", "/api/v1/import/{kind}", IMPORT) }
                .summary("Import one kind of data")
                .description(
                    "Creates or updates entities of one kind, profiles or opt-outs from NDJSON, or adds history. All \
                     lines are validated before the first write. Entities and reference rows are one change set, \
                     which is a draft with the status 202 if the tenant requires approval.",
                )
                .query(&["dryRun", "replace", "restart", "skipErased"])
                .request(Takes::Lines)
                .answers(&[200, 202], Content::Json(schema_of::<import::Imported>)),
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

    #[tokio::test(start_paused = true)]
    async fn an_import_passes_its_check_with_a_key_newer_than_the_view() {
        let app = crate::gate::tests::app(Duration::from_secs(5)).await;
        let tenant = TenantId::new("default");
        let view = app.handle.tenant(&tenant).unwrap();
        let key = Some("new".to_owned());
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
