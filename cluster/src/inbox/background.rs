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
use crate::types::throttle::{Throttle, Work};

/// The background work of one node.
pub(crate) struct Background {
    offload: Arc<dyn Offload>,
    tenants: Mutex<BTreeMap<TenantId, Share>>,
    /// Shared by all throttles.
    calls: Arc<AtomicU64>,
    pub(crate) activity: Activity,
}

struct Share {
    /// One for each of half the processors.
    threads: Arc<Semaphore>,
    throttle: Arc<Throttle>,
    /// Refusals, by the id of the rule.
    over_budget: BTreeMap<String, u64>,
}

impl Background {
    pub(crate) fn new(offload: Arc<dyn Offload>) -> Self {
        Background { offload, tenants: Mutex::default(), calls: Arc::default(), activity: Activity::new() }
    }

    pub(crate) fn throttle(&self, tenant: &TenantId) -> Arc<Throttle> {
        self.with_share(tenant, |share| Arc::clone(&share.throttle))
    }

    /// Runs `work` once the tenant has a free thread.
    ///
    /// # Errors
    /// It panicked.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        tenant: &TenantId,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Error> {
        let thread = self.with_share(tenant, |share| Arc::clone(&share.threads)).acquire_owned().await;
        let permit = self.throttle(tenant).acquire(Work::Background).await;
        // The places come back with the result, so the pause begins before the next job does.
        let done = offload::call(&*self.offload, Pool::Background, move || (work(), permit, thread)).await;
        done.map(|(result, ..)| result).map_err(|_lost| Error::Poisonous)
    }

    /// Counts `error` if it is an exceeded budget.
    pub(crate) fn count(&self, tenant: &TenantId, error: &Error) {
        let Error::OverBudget { rule, .. } = error else { return };
        self.with_share(tenant, |Share { over_budget, .. }| {
            let has_room = over_budget.len() < OVER_BUDGET_RULES_MAX || over_budget.contains_key(rule);
            *over_budget.entry(if has_room { rule.clone() } else { "other".to_owned() }).or_default() += 1;
        });
    }

    /// Returns tenant, rule and number of the refusals so far.
    pub(crate) fn over_budget(&self) -> Vec<(TenantId, String, u64)> {
        let tenants = self.lock();
        tenants
            .iter()
            .flat_map(|(tenant, share)| {
                share.over_budget.iter().map(|(rule, count)| (tenant.clone(), rule.clone(), *count))
            })
            .collect()
    }

    fn with_share<T>(&self, tenant: &TenantId, act: impl FnOnce(&mut Share) -> T) -> T {
        let fresh = || Share {
            threads: Arc::new(Semaphore::new(self.offload.processors().div_ceil(2))),
            over_budget: BTreeMap::new(),
            throttle: Throttle::new(Arc::clone(&self.calls), self.offload.processors()),
        };
        act(self.lock().entry(tenant.clone()).or_insert_with(fresh))
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<TenantId, Share>> {
        self.tenants.lock().expect("no holder panics")
    }
}
