//! A concurrent map from tenants to their state on this node.

use std::fmt;
use std::sync::Arc;

use dashmap::DashMap;
use proffer_engine::collections::SortDyn;
use proffer_engine::keys::TenantId;

/// One shared `T` for each tenant, created on first use and kept until the node stops.
///
/// Every method releases the map's locks before it returns, and none runs the caller's code under a lock. A caller
/// therefore cannot deadlock the map, or hold it across an `await`. A `T` that changes needs a lock of its own.
pub struct PerTenant<T> {
    values: DashMap<TenantId, Arc<T>>,
}

impl<T> PerTenant<T> {
    /// Returns the tenant's value, if it has one.
    pub fn get(&self, tenant: &TenantId) -> Option<Arc<T>> {
        self.values.get(tenant).map(|entry| Arc::clone(entry.value()))
    }

    /// Returns the tenant's value, and creates it if needed. If callers race, all get the value that was stored first.
    pub fn get_or_insert_with(&self, tenant: &TenantId, create: impl FnOnce() -> T) -> Arc<T> {
        self.get(tenant).unwrap_or_else(|| {
            let created = Arc::new(create());
            Arc::clone(self.values.entry(tenant.clone()).or_insert_with(|| Arc::clone(&created)).value())
        })
    }

    /// Returns all values, sorted by tenant. The map's own order is random, and would keep simulations from repeating.
    pub fn sorted(&self) -> Vec<(TenantId, Arc<T>)> {
        let mut all: Vec<_> =
            self.values.iter().map(|entry| (entry.key().clone(), Arc::clone(entry.value()))).collect();
        all.sort_dyn_by(|(left, _), (right, _)| left.cmp(right));
        all
    }
}

impl<T> Default for PerTenant<T> {
    fn default() -> Self {
        PerTenant { values: DashMap::new() }
    }
}

impl<T: fmt::Debug> fmt::Debug for PerTenant<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.sorted()).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_listed_in_the_order_of_their_tenants() {
        let map = PerTenant::default();
        let tenant = |number: u32| TenantId::new(format!("t{number:03}").as_str());
        for number in (0..100).rev() {
            map.get_or_insert_with(&tenant(number), || number);
        }
        assert_eq!(map.sorted(), (0..100).map(|number| (tenant(number), Arc::new(number))).collect::<Vec<_>>());
        assert_eq!(map.get(&tenant(100)), None);
    }

    #[test]
    fn creation_holds_no_lock_and_the_first_value_stored_wins() {
        let map = PerTenant::default();
        let tenant = TenantId::new("acme");
        let value = map.get_or_insert_with(&tenant, || {
            map.get_or_insert_with(&tenant, || "first");
            "second"
        });
        assert_eq!(*value, "first");
        assert!(Arc::ptr_eq(&value, &map.get(&tenant).unwrap()));
    }
}
