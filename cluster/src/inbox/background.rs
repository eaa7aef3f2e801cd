//! Runs long decisions, dry runs and explanations outside the shards' batches, and counts those that exceed their work budget.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, MutexGuard};

use proffer_engine::keys::TenantId;
use tokio::sync::Semaphore;

use crate::ports::offload::{self, Offload, Pool};
use crate::types::activity::Activity;
use crate::types::error::Error;
use crate::types::limits::OVER_BUDGET_RULES_MAX;
use crate::types::per_tenant::PerTenant;
use crate::types::throttle::{Throttle, Work};

/// Runs a node's slow work on background threads, with limits for each tenant.
pub(crate) struct Background {
    offload: Arc<dyn Offload>,
    tenants: PerTenant<Share>,
    /// The number of customer calls on the node, shared by all throttles.
    calls: Arc<AtomicU64>,
    pub(crate) activity: Activity,
}

struct Share {
    /// Limits the tenant's background threads to half of the processors.
    threads: Arc<Semaphore>,
    throttle: Arc<Throttle>,
    /// The number of calls that exceeded their work budget, by rule id.
    over_budget: Mutex<BTreeMap<String, u64>>,
}

impl Share {
    fn over_budget(&self) -> MutexGuard<'_, BTreeMap<String, u64>> {
        self.over_budget.lock().expect("no holder panics")
    }
}

impl Background {
    pub(crate) fn new(offload: Arc<dyn Offload>) -> Self {
        Background { offload, tenants: PerTenant::default(), calls: Arc::default(), activity: Activity::new() }
    }

    pub(crate) fn throttle(&self, tenant: &TenantId) -> Arc<Throttle> {
        Arc::clone(&self.share(tenant).throttle)
    }

    /// Runs `work` on a background thread, once the tenant's thread limit and throttle allow it.
    ///
    /// # Errors
    /// If `work` panicked.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        tenant: &TenantId,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Error> {
        let thread = Arc::clone(&self.share(tenant).threads).acquire_owned().await;
        let permit = self.throttle(tenant).acquire(Work::Background).await;
        // The places come back with the result, so the pause begins before the next job does.
        let done = offload::call(&*self.offload, Pool::Background, move || (work(), permit, thread)).await;
        done.map(|(result, ..)| result).map_err(|_lost| Error::Poisonous)
    }

    /// Counts `error` if it reports an exceeded work budget.
    pub(crate) fn count(&self, tenant: &TenantId, error: &Error) {
        let Error::OverBudget { rule, .. } = error else { return };
        let share = self.share(tenant);
        let mut over_budget = share.over_budget();
        let has_room = over_budget.len() < OVER_BUDGET_RULES_MAX || over_budget.contains_key(rule);
        *over_budget.entry(if has_room { rule.clone() } else { "other".to_owned() }).or_default() += 1;
    }

    /// Returns the number of calls that exceeded their work budget, by tenant and rule.
    pub(crate) fn over_budget(&self) -> Vec<(TenantId, String, u64)> {
        let mut refusals = Vec::new();
        for (tenant, share) in self.tenants.sorted() {
            refusals.extend(share.over_budget().iter().map(|(rule, count)| (tenant.clone(), rule.clone(), *count)));
        }
        refusals
    }

    fn share(&self, tenant: &TenantId) -> Arc<Share> {
        self.tenants.get_or_insert_with(tenant, || Share {
            threads: Arc::new(Semaphore::new(self.offload.processors().div_ceil(2))),
            over_budget: Mutex::default(),
            throttle: Throttle::new(Arc::clone(&self.calls), self.offload.processors()),
        })
    }
}
