//! The tenants' use of their quotas, and the node's use of its memory (docs/reference/limits.md).

use std::sync::Arc;
use std::time::Duration;

use proffer_engine::keys::TenantId;
use proffer_engine::model::settings::quotas::{ShardTable, TableUse};
use proffer_engine::profile::slots::SLOTS;
use proffer_engine::profile::store::access::StateReader;
use proffer_engine::profile::store::usage::Usage;
use tokio::time::Instant;

use crate::catalog::view::TenantView;
use crate::client::handle::Handle;
use crate::inbox::shard_request::{Lookup, ShardAnswer, ShardRequest};
use crate::types::activity::Activity;
use crate::types::error::Error;
use crate::types::limits::HOLDINGS_WAIT_MS;
use crate::types::memory::Memory;
use crate::types::task::join_all;
use crate::types::throttle::Throttle;

impl Handle {
    /// Returns the record of which tenants are active on this node.
    pub fn activity(&self) -> &Activity {
        &self.local().background.activity
    }

    /// Returns the throttle that limits a tenant's share of this node.
    pub fn throttle(&self, tenant: &TenantId) -> Arc<Throttle> {
        self.local().background.throttle(tenant)
    }

    /// Returns a tenant's throttle if it applies now, because other tenants are active on this node.
    pub fn throttle_in_force(&self, tenant: &TenantId) -> Option<Arc<Throttle>> {
        let view = self.tenant(tenant)?;
        (view.catalog.quotas().throttled && self.activity().is_contended(view.number)).then(|| self.throttle(tenant))
    }

    /// Returns the node's memory gauge.
    pub fn memory(&self) -> &Memory {
        &self.local().memory
    }

    /// Returns a tenant's use of each quota, by table.
    ///
    /// # Errors
    /// A shard does not answer in time.
    pub async fn usage(&self, view: &TenantView, deadline: Instant) -> Result<Vec<TableUse>, Error> {
        let answers = self.ask_all(ShardRequest::Lookup(view.tenant.clone(), Lookup::Usage), deadline).await?;
        let usage = |answer| {
            if let ShardAnswer::Usage(usage, slots) = answer { Ok((usage, slots)) } else { Err(Error::Unknown) }
        };
        Ok(self.tables(view, &answers.into_iter().map(usage).collect::<Result<Vec<_>, _>>()?))
    }

    /// Returns every tenant's use of each quota, counting only the shards that this node leads.
    pub(crate) async fn local_usage(&self) -> Vec<(TenantId, Vec<TableUse>)> {
        let deadline = Instant::now() + Duration::from_millis(HOLDINGS_WAIT_MS);
        let states = join_all(self.local().shard_map().all().map(|shard| self.local().state(shard, deadline))).await;
        let in_force = self.local().views.load();
        let tenants = in_force.tenants.iter().map(|(tenant, view)| {
            let shards: Vec<_> =
                states.iter().flatten().map(|state| (state.usage(tenant), state.share().quota_slots())).collect();
            (tenant.clone(), self.tables(view, &shards))
        });
        tenants.collect()
    }

    /// Returns a tenant's use of each table. The fullest shard is the first to refuse writes, so its use is reported,
    /// scaled from its number of slots to all slots.
    fn tables(&self, view: &TenantView, shards: &[(Usage, u16)]) -> Vec<TableUse> {
        let sharded = ShardTable::ALL.iter().map(|&table| {
            let scaled = |(usage, slots): &(Usage, u16)| match table.is_divided() {
                true => usage[table].saturating_mul(SLOTS.into()) / u64::from(*slots).max(1),
                false => usage[table],
            };
            TableUse {
                table: table.as_str(),
                used: shards.iter().map(scaled).max().unwrap_or(0),
                limit: view.catalog.quotas().of(table),
            }
        });
        // Leaf masks take only the cells that are left, so they never make a write fail.
        let masks = |table: &TableUse| if table.table == "compiledCells" { view.snapshot.mask_cells() } else { 0 };
        let catalog =
            view.catalog.usage().into_iter().map(|table| TableUse { used: table.used + masks(&table), ..table });
        sharded.chain(catalog).collect()
    }
}
