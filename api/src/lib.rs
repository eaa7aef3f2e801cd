//! # proffer-api
//!
//! The HTTP face of a node: [`interface`] puts it before a [`proffer_cluster::Handle`]. It reads requests with every
//! fault reported, checks who may call what, puts keys for names and names for keys, and writes answers and problem
//! documents. It decides nothing and stores nothing.
//!
//! Invariant: no response of 400 or more without a problem document; no route without a declared role; no panic leaves a
//! handler; nothing here knows of actors, Raft or files.
//!
//! Map: [`Interface`] is what answers, [`access`] who may call what, [`key`] and [`jwt`] what callers show, [`routes`] the gate before each handler, [`connections`] who may be connected, [`rates`] how often one client may call, [`load`] how many calls are taken on, [`layers`] what surrounds all
//! responses, [`spans`] how calls are followed, [`forwarding`] the way to the node that answers,
//! [`starting`] what answers before there is a cluster, `v1` the handlers, `metrics` what Prometheus scrapes, [`openapi`] what callers read of all this, [`wire`] readers and writers, [`resolve`] names to keys, [`recommendation`] the signed
//! `recommendationId`, [`problem`] everything that can go wrong, [`limits`] every limit.

pub mod access;
mod asked;
pub mod config;
pub mod connections;
mod fairness;
pub mod forwarding;
#[cfg(test)]
mod fuzz;
pub mod idempotency;
pub mod ids;
mod interface;
pub mod jwt;
pub mod key;
mod layers;
pub mod limits;
mod load;
mod metrics;
pub mod openapi;
pub mod problem;
pub mod rates;
pub mod recommendation;
pub mod resolve;
mod routes;
pub mod spans;
pub mod starting;
mod traces;
mod v1;
pub mod wire;

use std::sync::Arc;

use axum::middleware::from_fn_with_state;
use proffer_cluster::Handle;
use proffer_engine::keys::TenantId;
use proffer_engine::model::quotas::TableUse;

pub use config::Config;
use forwarding::answering::Answering;
use forwarding::ways::Ways;
pub use interface::{Interface, Pause};

/// What all handlers share.
pub struct App {
    handle: Handle,
    /// To the nodes that lead what this one does not.
    ways: Arc<dyn Ways>,
    config: Config,
    request_ids: ids::RequestIds,
    pepper: key::Pepper,
    /// The tenants' shares of this node.
    fairness: fairness::Fairness,
    /// How many calls are taken on at a time.
    load: Arc<load::Load>,
    /// How often each client has called lately.
    throttle: rates::Throttle,
    /// What is counted for whoever watches the node.
    meters: metrics::Meters,
    /// Traces of decisions made here.
    traces: traces::Traces,
}

impl App {
    fn new(handle: Handle, config: Config) -> Self {
        let request_ids = ids::RequestIds::new(&*config.entropy);
        let pepper = key::Pepper::of_cluster(&handle.secret());
        let fairness = fairness::Fairness::new(config.offload.processors());
        let ways = Arc::new(handle.clone());
        let (meters, traces) = (metrics::Meters::default(), traces::Traces::default());
        let throttle = rates::Throttle::new(config.rates, &config.clock, config.issuer.clone());
        App { handle, ways, config, request_ids, pepper, fairness, load: Arc::default(), throttle, meters, traces }
    }

    /// Returns a tenant's use of the tables that each node has for itself.
    fn usage(&self, tenant: &TenantId) -> impl Iterator<Item = TableUse> {
        self.fairness.usage(tenant).into_iter().chain([self.traces.usage(tenant)])
    }

    fn into_interface(self: Arc<Self>) -> Interface {
        let surround = from_fn_with_state(Arc::clone(&self), layers::surround);
        let router = v1::routes().finish().layer(surround).with_state(Arc::clone(&self));
        let router = match &self.config.spans {
            Some(spans) => spans.around(self.handle.report().node, router),
            None => router,
        };
        Interface::new(self, router)
    }
}

impl std::fmt::Debug for App {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("App").field("config", &self.config).finish_non_exhaustive()
    }
}

/// The interface of a node. It answers what other nodes forward, too.
pub fn interface(handle: Handle, config: Config) -> Interface {
    let start = config.entropy.u64();
    let interface = Arc::new(App::new(handle.clone(), config)).into_interface();
    handle.on_forwarded(Arc::new(Answering::new(interface.clone(), start)));
    interface
}

/// The interface of a node that reaches others by `ways` of its own: for tests and simulations.
pub fn interface_with_ways(handle: Handle, ways: Arc<dyn Ways>, config: Config) -> Interface {
    Arc::new(App { ways, ..App::new(handle, config) }).into_interface()
}
