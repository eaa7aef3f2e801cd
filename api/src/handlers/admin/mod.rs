//! Probes, API keys, the audit trail, tenants, quotas and the operation of the cluster.

pub(crate) mod api_keys;
mod audit;
mod backup;
pub mod cluster;
pub(crate) mod doctor;
pub mod probes;
mod quotas;
mod session;
pub(crate) mod tenants;

use proffer_engine::fields::record::Field;

use crate::auth::access::{ADMIN, ANY_ROLE, Access, Content, MONITOR, OPERATE, STAFF, Takes, bulk, route, write};
use crate::auth::tags;
use crate::gate::Routes;
use crate::response::schema_of;
use crate::wire::audit::{AuditPage, SignedHead};
use crate::wire::erasures::Erasures;

/// Adds the liveness and readiness probes.
pub(crate) fn probe_routes(routes: Routes) -> Routes {
    let open = |path| route("GET", path, Access::Open);
    routes
        .tag(tags::MONITORING)
        .open(
            open("/livez")
                .summary("Check liveness")
                .description("Returns 200 as long as the process answers, even while the node starts.")
                .response::<probes::Health>(),
            probes::live,
        )
        .open(
            open("/readyz")
                .summary("Check readiness")
                .description("Returns 503 while this node starts or has a fault of its own, and 200 otherwise.")
                .query(&["verbose"])
                .answers(&[200, 503], Content::Json(schema_of::<probes::Health>)),
            probes::ready,
        )
}

/// Adds the routes for API keys, the audit trail, the caller's identity and Studio addresses.
pub(crate) fn tenant_routes(routes: Routes) -> Routes {
    routes
        .tag(tags::ACCESS)
        .on(
            route("GET", "/api/v1/api-keys", ADMIN)
                .summary("List API keys")
                .description("Returns your tenant's API keys, without their secrets.")
                .response::<api_keys::List<'_>>(),
            api_keys::list,
        )
        .on(
            write("POST", "/api/v1/api-keys", ADMIN)
                .summary("Create an API key")
                .description("Creates a key with the given roles. Only this response contains the secret.")
                .request(Takes::Whole(api_keys::Create::shape))
                .answers(&[201], Content::Json(schema_of::<api_keys::IssuedKey<'_>>)),
            api_keys::create,
        )
        .on(
            route("GET", "/api/v1/api-keys/{id}", ADMIN)
                .summary("Get an API key")
                .description("Returns a key's name, roles and expiry time, without its secret.")
                .response::<api_keys::Listed<'_>>(),
            api_keys::get,
        )
        .on(
            write("DELETE", "/api/v1/api-keys/{id}", ADMIN)
                .naming_failing_sets()
                .summary("Revoke an API key")
                .description("Revokes the key for good. Once the call returns, no node accepts the key."),
            api_keys::revoke,
        )
        .on(
            write("POST", "/api/v1/api-keys/{id}/rotate", ADMIN)
                .naming_failing_sets()
                .summary("Rotate an API key")
                .description(
                    "Gives the key a new secret, which only this response contains. Earlier secrets stay valid for at \
                     most `overlapSeconds`, one day by default.",
                )
                .request(Takes::Options(api_keys::Rotate::shape))
                .response::<api_keys::IssuedKey<'_>>(),
            api_keys::rotate,
        )
        .on(
            route("GET", "/api/v1/audit", ADMIN)
                .summary("List audit entries")
                .description("Returns your tenant's changes, oldest first, with their authors and old values.")
                .query(&["limit", "cursor"])
                .answers(&[200], Content::Read(AuditPage::shape)),
            audit::list,
        )
        .on(
            route("GET", "/api/v1/audit/head", ADMIN)
                .summary("Get the audit trail's head")
                .description("Returns the signed hash of the newest entry. Keep it to verify the trail later.")
                .answers(&[200], Content::Read(SignedHead::shape)),
            audit::head,
        )
        .on(
            route("GET", "/api/v1/whoami", ANY_ROLE)
                .summary("Get the caller's identity")
                .description("Returns the name, tenant and roles of the key or token that makes the call.")
                .response::<session::Caller<'_>>(),
            session::whoami,
        )
        .on(
            route("GET", "/api/v1/consoles", STAFF)
                .summary("List Studio addresses")
                .description("Returns the Studio's address on each reachable node that serves it.")
                .response::<session::Consoles>(),
            session::consoles,
        )
}

/// Adds the routes that operate the cluster and manage tenants and quotas.
pub(crate) fn cluster_routes(routes: Routes) -> Routes {
    let done = |path| route("POST", path, OPERATE).response::<cluster::Done>();
    let routes = routes
        .tag(tags::CLUSTER)
        .on(
            route("GET", "/cluster/status", MONITOR)
                .summary("Get the cluster's status")
                .description("Returns the state of each node, and the number of nodes that may fail.")
                .response::<cluster::Status>(),
            cluster::status,
        )
        .on(
            route("GET", "/cluster/shards", MONITOR)
                .summary("List shards")
                .description("Returns each shard's replicas and leader, and how far the replicas lag behind.")
                .response::<cluster::Shards>(),
            cluster::shards,
        )
        .on(
            route("GET", "/cluster/locate", OPERATE)
                .summary("Locate a customer")
                .description("Returns the shard that holds a customer of your tenant.")
                .query(&["customerId"])
                .needs(&["customerId"])
                .response::<cluster::Location<'_>>(),
            cluster::locate,
        )
        .on(
            bulk("GET", "/cluster/backup", OPERATE)
                .summary("Download a backup")
                .description("Streams all data of the cluster as one file. Check it with `proffer backup verify`.")
                .answers(&[200], Content::File),
            backup::take,
        )
        .on(
            bulk("GET", "/cluster/erasures", OPERATE)
                .summary("List erasures")
                .description("Returns the hashes of erased customers, so that a restore can leave them out.")
                .response::<Erasures>(),
            backup::erasures,
        )
        .on(
            bulk("GET", "/cluster/doctor", OPERATE)
                .summary("Diagnose the cluster")
                .description("Checks replicas, clocks, disks and memory, and looks for stranded cap units.")
                .response::<doctor::Diagnosis>(),
            doctor::diagnose,
        )
        .on(
            done("/cluster/nodes/{node}/drain")
                .summary("Drain a node")
                .description("Moves the node's leaderships and replicas to other nodes. The node keeps serving."),
            cluster::drain,
        )
        .on(
            done("/cluster/nodes/{node}/undrain")
                .summary("Undrain a node")
                .description("Lets a drained node hold replicas and lead shards again."),
            cluster::undrain,
        )
        .on(
            done("/cluster/nodes/{node}/remove")
                .summary("Remove a node")
                .description("Removes a node for good. Set `reduceRedundancy` to accept fewer replicas.")
                .request(Takes::Options(cluster::Remove::shape)),
            cluster::remove,
        )
        .on(
            done("/cluster/shards/{shard}/transfer")
                .summary("Transfer a shard's leadership")
                .description("Makes the given node the leader of a shard, or of the catalog (`meta`).")
                .request(Takes::Whole(cluster::Transfer::shape)),
            cluster::transfer,
        )
        .on(
            done("/cluster/shards/{shard}/recover")
                .summary("Recover a shard")
                .description(
                    "Restarts a shard that has permanently lost most of its replicas. Set `acceptLoss` to confirm \
                     that data held only by those replicas may be lost.",
                )
                .request(Takes::Options(cluster::Recover::shape)),
            cluster::recover,
        )
        .on(
            done("/cluster/rebalance")
                .summary("Rebalance the cluster")
                .description("Spreads the leaderships evenly over the nodes, including transferred ones."),
            cluster::rebalance,
        )
        .on(
            done("/cluster/scale")
                .summary("Scale the cluster")
                .description(
                    "Raises the number of shards while the cluster serves. Customers move to the new shards in the \
                     background, and `GET /cluster/shards` shows the progress.",
                )
                .request(Takes::Whole(cluster::Scale::shape)),
            cluster::scale,
        )
        .on(
            done("/cluster/autoscale")
                .summary("Configure automatic scaling")
                .description("Sets the number of shards up to which the cluster scales by itself. 0 switches that off.")
                .request(Takes::Whole(cluster::Autoscale::shape)),
            cluster::autoscale,
        )
        .tag(tags::TENANTS)
        .on(
            route("GET", "/cluster/tenants", OPERATE)
                .summary("List tenants")
                .description("Returns each tenant with its creation time and its number of API keys.")
                .response::<tenants::List>(),
            tenants::list,
        )
        .on(
            write("POST", "/cluster/tenants", OPERATE)
                .summary("Create a tenant")
                .description("Creates an empty tenant. Its name cannot be changed later.")
                .request(Takes::Whole(tenants::Create::shape))
                .answers(&[201], Content::Json(schema_of::<tenants::Created<'_>>)),
            tenants::create,
        )
        .on(
            write("POST", "/cluster/tenants/{tenant}/api-keys", OPERATE)
                .summary("Create an API key as an operator")
                .description(
                    "Creates an `operator` or `monitor` key, or a key for a tenant that has no valid admin key. Only \
                     this response contains the secret.",
                )
                .request(Takes::Whole(api_keys::Create::shape))
                .answers(&[201], Content::Json(schema_of::<api_keys::IssuedKey<'_>>)),
            tenants::create_key,
        )
        .on(
            write("DELETE", "/cluster/tenants/{tenant}/admin-keys", OPERATE)
                .summary("Revoke a tenant's admin keys")
                .description(
                    "Revokes all admin keys of the tenant at once, for example after a theft. Keys that also have the \
                     role `operator` or `monitor` stay valid.",
                ),
            tenants::revoke_admin_keys,
        );
    quotas::serve(routes)
}
