//! Results of experiments: what the customers of all shards say together.

use std::time::Duration;

use futures_util::future::join_all;
use proffer_engine::keys::{ShardId, TenantId};
use proffer_engine::primitives::challenge::Versus;
use proffer_engine::profile::experiment_tally::ExperimentTally;
use proffer_engine::profile::trials::{ExperimentId, Slice};
use tokio::time::{Instant, sleep};

use crate::client::handle::Handle;
use crate::requests::ExperimentReport;
use crate::routing::{Answer, ToShard};
use crate::types::error::Error;
use crate::types::limits::BULK_WAIT_MS;

impl Handle {
    /// Returns the results of an experiment, or of a slice of it. With `versus`, it compares two groups among the treated: those scored by a
    /// challenger (treatment) and the others. All shard leaders are queried concurrently for committed state, so everything acknowledged earlier is
    /// counted exactly once. The report names any shard that is unreachable, or has not finished counting, within four fifths of the remaining time.
    /// O(profiles) of every shard. Each shard counts on a copy, outside its batches, and runs one such count at a time.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn experiment(
        &self,
        tenant: &TenantId,
        experiment: ExperimentId,
        slice: Slice,
        versus: Option<Versus>,
        deadline: Instant,
    ) -> Result<ExperimentReport, Error> {
        self.known(tenant)?;
        let now = Instant::now();
        let patience = now + deadline.saturating_duration_since(now) * 4 / 5;
        let request = ToShard::Experiment { tenant: tenant.clone(), experiment, slice, versus };
        let asks = self.inner.router.all().map(|shard| {
            let request = request.clone();
            async move { (shard, self.experiment_in(shard, request, patience).await) }
        });
        let mut report = ExperimentReport::default();
        for (shard, answer) in join_all(asks).await {
            match answer {
                Ok(tally) => report.tally.add(&tally),
                Err(error) if error.retryable() => report.unreachable.push(shard),
                Err(error) => return Err(error),
            }
        }
        Ok(report)
    }

    /// One shard's part. A busy one is asked again: it is a long way to O(profiles) for nothing.
    async fn experiment_in(
        &self,
        shard: ShardId,
        request: ToShard,
        patience: Instant,
    ) -> Result<ExperimentTally, Error> {
        loop {
            match self.inner.leader_client.shard(shard, request.clone(), patience).await {
                Ok(Answer::Experiment(tally)) => return Ok(tally),
                Ok(_) => return Err(Error::Unknown),
                Err(Error::Overloaded { .. }) if Instant::now() < patience => {
                    sleep(Duration::from_millis(BULK_WAIT_MS)).await
                }
                Err(error) => return Err(error),
            }
        }
    }
}
