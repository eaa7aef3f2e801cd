//! Probes, API keys, the audit trail, tenants, quotas and the operation of the cluster.

mod api_keys;
mod audit;
mod backup;
pub mod cluster;
mod doctor;
pub mod probes;
mod quotas;
mod session;
mod tenants;

use proffer_engine::fields::record::Field;

use crate::auth::access::{ADMIN, ANY_ROLE, Access, Content, MONITOR, OPERATE, STAFF, Takes, bulk, route, write};
use crate::gate::Routes;
use crate::response::schema_of;
use crate::wire::audit::{AuditPage, SignedHead};
use crate::wire::erasures::Erasures;

/// Adds the probes.
pub(crate) fn probe_routes(routes: Routes) -> Routes {
    let open = |path| route("GET", path, Access::Open);
    routes.open(open("/livez").summary("Whether the process answers").response::<probes::Health>(), probes::live).open(
        open("/readyz")
            .summary("Whether the node decides")
            .query(&["verbose"])
            .answers(&[200, 503], Content::Json(schema_of::<probes::Health>)),
        probes::ready,
    )
}

/// Adds the routes of the caller, and of a tenant's API keys and audit trail.
pub(crate) fn tenant_routes(routes: Routes) -> Routes {
    routes
        .on(
            route("GET", "/api/v1/api-keys", ADMIN).summary("The tenant's API keys").response::<api_keys::List<'_>>(),
            api_keys::list,
        )
        .on(
            write("POST", "/api/v1/api-keys", ADMIN)
                .summary("Makes an API key and tells it, once")
                .request(Takes::Whole(api_keys::Create::shape))
                .answers(&[201], Content::Json(schema_of::<api_keys::IssuedKey<'_>>)),
            api_keys::create,
        )
        .on(
            route("GET", "/api/v1/api-keys/{id}", ADMIN).summary("One of them").response::<api_keys::Listed<'_>>(),
            api_keys::get,
        )
        .on(write("DELETE", "/api/v1/api-keys/{id}", ADMIN).summary("Ends an API key, at every node"), api_keys::revoke)
        .on(
            write("POST", "/api/v1/api-keys/{id}/rotate", ADMIN)
                .summary("Gives an API key another secret and tells it, once")
                .request(Takes::Options(api_keys::Rotate::shape))
                .response::<api_keys::IssuedKey<'_>>(),
            api_keys::rotate,
        )
        .on(
            route("GET", "/api/v1/audit", ADMIN)
                .summary("Who changed what, when, and what it was before")
                .query(&["limit", "cursor"])
                .answers(&[200], Content::Read(AuditPage::shape)),
            audit::list,
        )
        .on(
            route("GET", "/api/v1/audit/head", ADMIN)
                .summary("The last entry of that, signed")
                .answers(&[200], Content::Read(SignedHead::shape)),
            audit::head,
        )
        .on(
            route("GET", "/api/v1/whoami", ANY_ROLE)
                .summary("The caller's name, tenant and roles")
                .response::<session::Caller<'_>>(),
            session::whoami,
        )
        .on(
            route("GET", "/api/v1/consoles", STAFF)
                .summary("The address of each node's console")
                .response::<session::Consoles>(),
            session::consoles,
        )
}

/// Adds the routes for operators, and those of quotas.
pub(crate) fn cluster_routes(routes: Routes) -> Routes {
    let done = |path, summary| route("POST", path, OPERATE).summary(summary).response::<cluster::Done>();
    let routes = routes
        .on(
            route("GET", "/cluster/status", MONITOR)
                .summary("The nodes, and how many may be lost")
                .response::<cluster::Status>(),
            cluster::status,
        )
        .on(
            route("GET", "/cluster/shards", MONITOR)
                .summary("Where shards lie, and who leads them")
                .response::<cluster::Shards>(),
            cluster::shards,
        )
        .on(
            route("GET", "/cluster/locate", OPERATE)
                .summary("Where a customer lies")
                .query(&["customerId"])
                .needs(&["customerId"])
                .response::<cluster::Location<'_>>(),
            cluster::locate,
        )
        .on(
            route("GET", "/cluster/backup", OPERATE)
                .summary("Everything that the cluster holds, as one file")
                .answers(&[200], Content::File),
            backup::take,
        )
        .on(
            bulk("GET", "/cluster/erasures", OPERATE)
                .summary("Erased customers, as hashes: a restore leaves them out")
                .response::<Erasures>(),
            backup::erasures,
        )
        .on(
            bulk("GET", "/cluster/doctor", OPERATE)
                .summary("Checks the cluster: replicas, clocks, disks, memory and stranded units")
                .response::<doctor::Diagnosis>(),
            doctor::diagnose,
        )
        .on(done("/cluster/nodes/{node}/drain", "Moves everything off a node"), cluster::drain)
        .on(done("/cluster/nodes/{node}/undrain", "Lets it have something again"), cluster::undrain)
        .on(
            done("/cluster/nodes/{node}/remove", "Removes a node for good")
                .request(Takes::Options(cluster::Remove::shape)),
            cluster::remove,
        )
        .on(
            done("/cluster/shards/{shard}/transfer", "Hands a shard's leadership to a node")
                .request(Takes::Whole(cluster::Transfer::shape)),
            cluster::transfer,
        )
        .on(
            done("/cluster/shards/{shard}/recover", "Begins a shard anew whose majority is lost for good")
                .request(Takes::Options(cluster::Recover::shape)),
            cluster::recover,
        )
        .on(done("/cluster/rebalance", "Levels replicas and leaderships now"), cluster::rebalance)
        .on(route("GET", "/cluster/tenants", OPERATE).summary("The tenants").response::<tenants::List>(), tenants::list)
        .on(
            write("POST", "/cluster/tenants", OPERATE)
                .summary("Makes a tenant")
                .request(Takes::Whole(tenants::Create::shape))
                .answers(&[201], Content::Json(schema_of::<tenants::Created<'_>>)),
            tenants::create,
        )
        .on(
            write("POST", "/cluster/tenants/{tenant}/api-keys", OPERATE)
                .summary("Makes an operator's key, or the first administrator's of a tenant, and tells it, once")
                .request(Takes::Whole(api_keys::Create::shape))
                .answers(&[201], Content::Json(schema_of::<api_keys::IssuedKey<'_>>)),
            tenants::create_key,
        )
        .on(
            write("DELETE", "/cluster/tenants/{tenant}/admin-keys", OPERATE)
                .summary("Revokes a tenant's admin keys at once, except those with the role operator or monitor"),
            tenants::revoke_admin_keys,
        );
    quotas::serve(routes)
}
