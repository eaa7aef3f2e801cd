//! The results of experiments, summed over all shards.

use proffer_engine::keys::TenantId;
use proffer_engine::profile::records::dropped::Drops;
use proffer_engine::profile::tallies::experiments::{ExperimentId, Slice};
use proffer_engine::profile::tallies::phases::Contest;
use tokio::time::Instant;

use crate::client::handle::Handle;
use crate::inbox::shard_request::{Scan, ShardAnswer};
use crate::requests::ExperimentReport;
use crate::types::error::Error;

impl Handle {
    /// Returns the results of an experiment, or of a slice of it. With `contest`, it compares two groups among the treated: those scored by a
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
        contest: Option<Contest>,
        deadline: Instant,
    ) -> Result<ExperimentReport, Error> {
        let drops = Box::new(Drops::of(&self.known(tenant)?.catalog));
        let now = Instant::now();
        let patience = now + deadline.saturating_duration_since(now) * 4 / 5;
        let scan = Scan::Experiment { tenant: tenant.clone(), experiment, slice, contest, drops };

        let mut report = ExperimentReport::default();
        for (shard, answer) in self.scan_all(scan, patience).await {
            match answer {
                Ok(ShardAnswer::Experiment(tally)) => report.tally.add(&tally),
                Ok(_) => report.unreachable.push(shard),
                Err(error) if error.retryable() => report.unreachable.push(shard),
                Err(error) => return Err(error),
            }
        }

        report.unreachable.sort_unstable();
        report.unreachable.dedup();
        Ok(report)
    }
}
