//! How the node stands now.

use std::time::Duration;

use proffer_engine::budget::holdings::Holdings;
use proffer_engine::keys::{ShardId, TenantId};
use proffer_engine::model::quotas::TableUse;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::{ShardMeter, Spread};
use crate::calls::Status;
use crate::group::Group;
use crate::handle::{Handle, answered};
use crate::limits::HOLDINGS_WAIT_MS;
use crate::log::LogStatus;
use crate::meta::ask::MetaAsk;

/// How a node stands.
#[derive(Clone, Debug)]
pub struct Figures {
    /// Whether it can decide, and under which catalogue.
    pub status: Status,
    /// Whether it holds a catalogue lease.
    pub is_leased: bool,
    /// Groups that nobody leads, as far as it knows.
    pub unled: usize,
    /// Tenants whose newest catalogue cannot be compiled.
    pub broken: usize,
    /// The shards that it leads.
    pub shards: Vec<ShardFigures>,
    /// Calls to the catalogue that are admitted here and not answered.
    pub catalogue_open: usize,
    /// Calls to the catalogue that were refused here because too much waited, since the node started.
    pub catalogue_shed: u64,
    /// Its replicas of groups.
    pub replicas: Vec<ReplicaFigures>,
    /// Its log, if it has one.
    pub log: Option<LogFigures>,
    /// The global accounts, if it leads the catalogue.
    pub holdings: Option<Holdings>,
    /// Each tenant's use of its tables.
    pub usage: Vec<(TenantId, Vec<TableUse>)>,
    /// Tenant, rule and number of calls that exceeded their work budget.
    pub over_budget: Vec<(TenantId, String, u64)>,
}

/// A shard that is led here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShardFigures {
    /// Which.
    pub shard: ShardId,
    /// Calls that wait for its turn.
    pub waiting: usize,
    /// Calls admitted and not answered, whatever they wait for.
    pub open: usize,
    /// Profiles in it.
    pub profiles: u64,
}

/// A replica that runs here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaFigures {
    /// Of which group.
    pub group: Group,
    /// Whether it leads.
    pub leads: bool,
    /// In which term it is.
    pub term: u64,
    /// Index of the last entry in its log.
    pub last: u64,
    /// Index of the last entry that it has applied.
    pub applied: u64,
    /// Index of the last entry in its newest snapshot.
    pub snapshot: u64,
}

/// The node's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogFigures {
    /// Its size, and whether it can be written.
    pub status: LogStatus,
    /// Bytes that wait to be written.
    pub waiting_bytes: usize,
    /// Bytes written since the node started.
    pub written_bytes: u64,
    /// How long it took to write and sync a batch.
    pub syncs: Spread,
}

impl Handle {
    /// What was counted of each shard's calls here, whoever leads them now.
    pub fn meters(&self) -> impl Iterator<Item = &ShardMeter> {
        self.inner.shards.iter().map(|door| &door.meter)
    }

    /// How the node stands. O(shards), and where the catalogue is led O(accounts × shards) once in a while.
    pub async fn figures(&self) -> Figures {
        let (inner, holdings) = (&self.inner, self.holdings().await);
        let usage = self.local_usage().await;
        let shards = inner.router.all().zip(&inner.shards).filter(|(_, door)| door.is_up());
        Figures {
            status: self.status(),
            is_leased: inner.tenure.is_held(),
            unled: inner.unled().len(),
            broken: inner.views.load().broken.len(),
            shards: shards.map(|(shard, door)| door.figures(shard)).collect(),
            catalogue_open: inner.meta.open_calls(),
            catalogue_shed: inner.meta.shed.get(),
            replicas: inner.groups.replicas(),
            log: inner.groups.log(),
            over_budget: inner.background.over_budget(),
            usage,
            holdings,
        }
    }

    /// The global accounts all together, if the catalogue is led here by somebody who answers soon: one who waits for the log does not.
    async fn holdings(&self) -> Option<Holdings> {
        let (reply, answer) = oneshot::channel();
        self.inner.meta.send(MetaAsk::Holdings(reply)).ok()?;
        answered(Instant::now() + Duration::from_millis(HOLDINGS_WAIT_MS), answer).await.ok()
    }
}
