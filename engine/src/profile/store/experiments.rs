//! Adds up the results of an experiment over a shard's customers.

use crate::keys::TenantId;
use crate::profile::records::dropped::Drops;
use crate::profile::store::access::StateReader;
use crate::profile::store::shard::ShardState;
use crate::profile::tallies::experiment_tally::PhasedTally;
use crate::profile::tallies::experiments::{ExperimentId, Participation, Slice};
use crate::profile::tallies::phases::Contest;
use crate::time::Day;

impl ShardState {
    /// Sums an experiment's results over this shard's customers, by phase, as of log time. With a `contest`, only
    /// treated customers count: those scored by the challenger form the treatment group, and the others the control
    /// group. Customers who were enrolled on a day of dropped evidence are left out, and so are the outcomes that
    /// `drops` covers. The sums are exact, so order does not matter. O(profiles).
    pub fn experiment(
        &self,
        tenant: &TenantId,
        experiment: ExperimentId,
        slice: Slice,
        contest: Option<Contest>,
        drops: &Drops,
    ) -> PhasedTally {
        let Some(number) = self.numbers.get(tenant) else { return PhasedTally::default() };
        let now = self.log_time();
        let own = &self.tenants[*number as usize];
        let is_counted =
            |source, day| slice.source.is_none_or(|asked| asked == source) && own.evidence.rules().counts(source, day);
        let counts = |part: &&Participation| part.began().is_some_and(|at| is_counted(part.source, Day::of(at)));
        let mut tally = own.departed.tally(experiment, slice, contest, is_counted, drops, now);
        for profile in self.unsorted_of(tenant) {
            let interactions = profile.interactions.as_ref();
            let part = interactions.and_then(|interactions| interactions.experiments.participation(experiment, now));
            if let Some(part) = part.filter(counts) {
                tally.count(&part.without(|origin| drops.covers(origin)), slice, contest, now);
            }
        }
        tally
    }
}
