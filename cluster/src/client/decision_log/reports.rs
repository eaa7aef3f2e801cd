//! Adds up the report rows of all shards.

use std::ops::RangeInclusive;
use std::sync::Arc;

use proffer_engine::keys::{ShardId, TenantId};
use proffer_engine::profile::records::dropped::Drops;
use proffer_engine::profile::records::report::{GroupedRows, Grouping, ReportKey, ReportPage, ReportSums};
use proffer_engine::profile::slots::Slots;
use proffer_engine::time::{Day, Span};
use tokio::time::Instant;

use super::{ENDED, FIRST_SHARD, uncounted_end};
use crate::catalog::view::TenantView;
use crate::client::handle::Handle;
use crate::inbox::shard_request::{Portion, Scan, ShardAnswer, ShardRequest};
use crate::routing::{PeerAnswer, ToNode};
use crate::types::error::Error;
use crate::types::group::Group;
use crate::types::limits::REPORT_ROWS_MAX;

/// The sums of a tenant's records.
#[derive(Clone, Debug)]
pub struct Report {
    /// The rows, sorted by key. Keys that the report does not group by have their default value.
    pub rows: Vec<(ReportKey, ReportSums)>,
    /// The days whose sums lack records that an admin has dropped, in ascending order.
    pub dropped_days: Vec<Day>,
    /// The times from which records may be missing in the sums.
    pub gaps: Vec<Span>,
    /// The first day of which no shard has dropped rows.
    pub complete_from: Day,
    /// The nodes that did not answer. Their newest decisions that took nothing are missing, and are among `gaps`.
    pub unreachable: Vec<u64>,
    /// A catalog that knows every key in the rows.
    pub view: Arc<TenantView>,
}

impl Handle {
    /// Returns a tenant's sums for some days. They include every call that a reachable node answered before this one.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the report has more than [`REPORT_ROWS_MAX`] rows; a retryable error if a shard does not answer.
    pub async fn sum_log(
        &self,
        view: &Arc<TenantView>,
        days: RangeInclusive<Day>,
        grouping: Grouping,
        deadline: Instant,
    ) -> Result<Report, Error> {
        self.open()?;
        let client = &self.inner.leader_client;
        let now = self.time()?;
        let unreachable = self.fold_spools(deadline).await;

        let (rows, complete_from, heads) = loop {
            let map = self.local().shard_map();
            let mut rows = GroupedRows::new(grouping, Drops::of(&view.catalog));
            let mut complete_from = Day(0);
            for shard in map.holders() {
                let mut next = Some(0);
                while let Some(first) = next {
                    let page = self.report_page(shard, &view.tenant, &days, first, deadline).await?;
                    (next, complete_from) = (page.next, complete_from.max(page.complete_from));
                    rows = self.local().background.run(&view.tenant, move || rows.plus(&page.blocks)).await?;
                    if rows.count() > REPORT_ROWS_MAX {
                        let advice = "ask for fewer days, or group by fewer columns";
                        return Err(Error::Invalid(format!(
                            "the report has more than {REPORT_ROWS_MAX} rows; {advice}"
                        )));
                    }
                }
            }

            if let Some(heads) = client.log_heads_of(&map, false, deadline).await? {
                break (rows, complete_from, heads);
            }
        };

        let roster = self.roster();
        let spools = &heads.get(&FIRST_SHARD).ok_or(Error::Unknown)?.spools;
        let silent = unreachable
            .iter()
            .map(|node| Span { from: spools.folded.get(node).map_or(now, |of| of.through), until: now });
        let removed = roster.removed().map(|(node, _)| spools.folded.get(&node));
        let removed = removed
            .filter(|folded| folded.is_none_or(|folded| folded.next != ENDED))
            .map(|folded| uncounted_end(folded, now));
        let recovered = roster.recoveries().filter(|(group, _)| *group != Group::Meta);
        let recovered = recovered.map(|(_, recovery)| Span { from: recovery.at, until: recovery.at });
        let gaps = spools.gaps.iter().copied().chain(silent).chain(removed).chain(recovered).chain(self.lost_time());
        let gaps = gaps.map(|gap| Span { until: gap.until.min(now), ..gap }).collect();

        let view =
            self.view_since(view, heads.values().map(|head| head.revision).max().unwrap_or_default(), deadline).await?;
        let dropped_days = rows.dropped_days().iter().copied().collect();
        let rows = self.local().background.run(&view.tenant, move || rows.into_sorted()).await?;
        Ok(Report { rows, dropped_days, gaps, complete_from, unreachable, view })
    }

    /// Has every node count its spool in the reports. Returns the nodes that have not done so.
    pub(crate) async fn fold_spools(&self, deadline: Instant) -> Vec<u64> {
        let is_heard = |answer| matches!(answer, PeerAnswer::Heard).then_some(());
        self.gather(ToNode::FoldSpool, is_heard, deadline).await.unreachable
    }

    async fn report_page(
        &self,
        shard: ShardId,
        tenant: &TenantId,
        days: &RangeInclusive<Day>,
        first: u64,
        deadline: Instant,
    ) -> Result<ReportPage, Error> {
        let scan = Scan::Report { tenant: tenant.clone(), days: days.clone(), first };
        let request = ShardRequest::Scan(scan, Portion { slots: Slots::none(), with_departed: false });
        let answer = self.inner.leader_client.call(shard, &request, deadline).await?;
        if let ShardAnswer::Report(page) = answer { Ok(page) } else { Err(Error::Unknown) }
    }
}
