//! The state that all handlers share.

use std::sync::Arc;

use proffer_cluster::Handle;
use proffer_cluster::types::per_tenant::PerTenant;
use proffer_engine::catalog::change_sets::FailingSet;
use proffer_engine::keys::{Revision, TenantId};
use proffer_engine::model::settings::quotas::TableUse;
use tokio::sync::Mutex;

use crate::admission::evidence::EvidenceQuota;
use crate::admission::load::Load;
use crate::admission::rates::Throttle;
use crate::admission::shares::Shares;
use crate::admission::sites::{SiteMeters, SiteRates};
use crate::auth::access::Route;
use crate::auth::key::Pepper;
use crate::context::config::Config;
use crate::context::fairness::Fairness;
use crate::context::request_meters::{Meters, Requests};
use crate::context::unfinished::UnfinishedBatches;

/// State shared by all handlers.
pub struct App {
    pub(crate) handle: Handle,
    pub(crate) config: Config,
    pub(crate) pepper: Pepper,
    /// The limits that divide this node's capacity between tenants.
    pub(crate) fairness: Fairness,
    /// The limit on concurrent calls.
    pub(crate) load: Arc<Load>,
    /// The rate limiter for API clients.
    pub(crate) throttle: Throttle,
    /// The rate limiter for sites and their callers.
    pub(crate) site_rates: SiteRates,
    /// The outcomes whose ignored value this node has logged. They are apart from `site_rates`, which they could fill.
    pub(crate) ignored_values: SiteRates,
    /// The units of global caps that the callers of sites have taken.
    pub(crate) shares: Shares,
    /// The anonymous visitors that count as learning evidence today.
    pub(crate) evidence_quota: EvidenceQuota,
    /// Counts of the calls to sites.
    pub(crate) site_meters: SiteMeters,
    /// The tracking batches that wait for a retry.
    pub(crate) unfinished_batches: UnfinishedBatches,
    /// The last full projection of each tenant's schedule, with the revision that it holds for.
    pub(crate) failing_sets: PerTenant<Mutex<Option<(Revision, Vec<FailingSet>)>>>,
    /// Metrics for monitoring the node.
    pub(crate) meters: Meters,
}

impl App {
    pub(crate) fn new(handle: Handle, config: Config, routes: &'static [Route]) -> Self {
        let pepper = Pepper::of_cluster(&handle.secret());
        let fairness = Fairness::new(config.offload.processors());
        let (panics, accepted_events, rejected_events, backup_time) = Default::default();
        let meters = Meters { requests: Requests::new(routes), panics, accepted_events, rejected_events, backup_time };
        let throttle = Throttle::new(config.rates, &config.clock, config.issuer.clone());
        let (load, site_rates, ignored_values, shares, evidence_quota, site_meters, unfinished_batches) =
            Default::default();

        App {
            handle,
            config,
            pepper,
            fairness,
            load,
            throttle,
            site_rates,
            ignored_values,
            shares,
            evidence_quota,
            site_meters,
            unfinished_batches,
            failing_sets: PerTenant::default(),
            meters,
        }
    }

    /// Returns a tenant's use of the limits that each node enforces separately.
    pub(crate) fn usage(&self, tenant: &TenantId) -> impl Iterator<Item = TableUse> {
        self.fairness.usage(tenant).into_iter()
    }
}

impl std::fmt::Debug for App {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("App").finish_non_exhaustive()
    }
}
