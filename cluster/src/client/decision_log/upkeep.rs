//! The tasks that each node runs for the decision log: it counts its spool in the reports, removes erased customers from
//! its disk, and copies the records that its replicas have missed or that a leaving node would take along.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::time::Duration;

use proffer_engine::keys::TenantId;
use proffer_engine::profile::command::ShardOp;
use proffer_engine::profile::records::dropped::Drops;
use proffer_engine::profile::records::report::{GroupedRows, Grouping};
use proffer_engine::profile::records::state::{Folded, LogUpdate, SpoolFold};
use proffer_engine::profile::records::{LogOffset, RecordBody};
use proffer_engine::time::{Span, Timestamp};
use tokio::time::{Instant, sleep, timeout};

use super::{ENDED, FIRST_SHARD, uncounted_end};
use crate::decision_log::frame::frames;
use crate::decision_log::reading::{Chunk, RecordFilter, StreamAnswer, StreamRead};
use crate::decision_log::{DecisionLog, Stream};
use crate::inbox::shard_request::ShardRequest;
use crate::routing::{LeaderClient, PeerAnswer, ToNode, soon};
use crate::types::error::Error;
use crate::types::limits::FIRST_SCRUB_S;

/// The interval at which a node counts its spool in the reports. A report also asks for that.
const FOLD_INTERVAL: Duration = Duration::from_secs(5);
/// The interval at which an idle node writes the time into its spool. A crash's gap begins at most this much too early.
pub(super) const MARK_INTERVAL: Duration = Duration::from_secs(600);
/// The number of items in one read of the spool, and the number of rows at which a fold ends.
const FOLD_ROWS: usize = 4_096;
/// The number of times per erasure period that a node scrubs its log. A copy from another node may need a second round.
const SCRUB_ROUNDS: u32 = 4;
/// The shortest and the longest pause between searches for the records of holes.
const COPY_PAUSES: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(60));

/// Runs all tasks of the decision log on this node, until the task is dropped.
pub(crate) async fn keep_up_log(client: LeaderClient, erase_within: Duration) {
    tokio::join!(biased; client.keep_folding(), client.keep_scrubbing(erase_within), client.keep_copying(), client.keep_alerting());
}

/// The sums of a range of the spool.
#[derive(Default)]
struct Fold {
    rows: BTreeMap<TenantId, GroupedRows>,
    gaps: Vec<Span>,
}

impl Fold {
    fn add(&mut self, chunk: &Chunk, from: LogOffset) {
        let mut tenant = TenantId::new("");
        // A chunk can end within a decision. That decision counts with the chunk that has its first item.
        for (frame, _) in frames(&chunk.frames).filter(|(frame, _)| frame.offset >= from) {
            let Some(record) = frame.record(&tenant) else { continue };
            if let RecordBody::Gap(span) = record.body {
                self.gaps.push(span);
                continue;
            }
            let rows = self
                .rows
                .entry(record.tenant.clone())
                .or_insert_with(|| GroupedRows::new(Grouping::ALL, Drops::default()));
            record.sum(|key, sums| rows.add(key, sums));
            tenant = record.tenant;
        }
    }
}

impl DecisionLog {
    /// Sums the spool from `from` on, up to its present end or to [`FOLD_ROWS`] rows. Blocks.
    fn fold(&self, from: Folded, now: Timestamp) -> (Fold, Folded) {
        let mut fold = Fold::default();
        let mut to = from;
        let end = self.spool_end();
        let filter = RecordFilter { tenant: None, customers: Vec::new(), since: Timestamp(0) };
        let mut request = StreamRead { stream: Stream::Spool, from: to.next, filter, items: FOLD_ROWS as u32 };

        while to.next < end && fold.rows.values().map(GroupedRows::count).sum::<usize>() < FOLD_ROWS {
            request.from = to.next;
            to = match self.read(&request, Some(now)) {
                StreamAnswer::Found(chunk) => {
                    fold.add(&chunk, to.next);
                    Folded { next: chunk.next, through: to.through.max(chunk.time) }
                }
                StreamAnswer::Missing(next, until) => {
                    fold.gaps.push(Span { from: to.through, until });
                    Folded { next, ..to }
                }
                StreamAnswer::NotYet => break,
            };
        }
        (fold, to)
    }
}

impl LeaderClient {
    async fn keep_folding(&self) {
        let log = &self.local.log;
        let mut marked = None::<Instant>;
        let mut ended = BTreeSet::new();
        loop {
            let _ = timeout(FOLD_INTERVAL, log.wants_fold.notified()).await;
            let Some(now) = self.local.time() else { continue };
            if marked.is_none_or(|at| at.elapsed() >= MARK_INTERVAL) {
                log.mark_time(now);
                marked = Some(Instant::now());
            }
            if let Err(error) = self.fold_spool(now).await {
                tracing::debug!(
                    %error,
                    "could not add this node's latest decisions to the reports; \
                     the node retries automatically, so no action is needed unless this persists"
                );
            }
            if self.local.meta.is_up()
                && let Err(error) = self.end_removed_spools(&mut ended, now).await
            {
                tracing::debug!(
                    %error,
                    "could not record where a removed node's decision log ends; \
                     the node retries automatically, so no action is needed unless this persists"
                );
            }
        }
    }

    /// Records the gap at the end of each removed node's spool, so that the gap has a fixed time. Skips the nodes in `ended`.
    async fn end_removed_spools(&self, ended: &mut BTreeSet<u64>, now: Timestamp) -> Result<(), Error> {
        let removed: Vec<u64> =
            self.local.roster.borrow().removed().map(|(node, _)| node).filter(|node| !ended.contains(node)).collect();
        for node in removed {
            let folded = self.log_head(FIRST_SHARD, false, soon()).await?.spools.folded.get(&node).copied();
            let from = folded.unwrap_or_default().next;
            let gap = uncounted_end(folded.as_ref(), now);
            if from == ENDED {
                ended.insert(node);
                continue;
            }
            let to = Folded { next: ENDED, through: gap.until };
            self.update_log(vec![LogUpdate::Fold(SpoolFold { node, from, to, rows: Vec::new(), gaps: vec![gap] })])
                .await?;
        }
        Ok(())
    }

    /// Counts the spool, up to its present end, in the first shard's report rows.
    async fn fold_spool(&self, now: Timestamp) -> Result<(), Error> {
        let log = &self.local.log;
        let node = self.directory.own();
        let end = log.spool_end();

        while *log.folded.borrow() < end {
            // The shard knows whether the last fold has counted.
            let from =
                self.log_head(FIRST_SHARD, false, soon()).await?.spools.folded.get(&node).copied().unwrap_or_default();
            log.folded.send_replace(from.next);
            if from.next >= end {
                break;
            }

            let (Fold { rows, gaps }, to) = log.run_blocking(move |log| log.fold(from, now)).await?;
            if to.next == from.next {
                return Err(Error::unavailable(
                    "this node's latest decisions cannot be written to the decision log; \
                     check the disk for free space and errors",
                ));
            }

            let rows = rows.into_iter().map(|(tenant, rows)| {
                let quota = self.local.views.tenant(&tenant).map(|view| view.catalog.quotas().report_bytes);
                (tenant, quota.unwrap_or(u64::MAX), rows.into_sorted())
            });
            self.update_log(vec![LogUpdate::Fold(SpoolFold { node, from: from.next, to, rows: rows.collect(), gaps })])
                .await?;
        }
        Ok(())
    }

    pub(super) async fn update_log(&self, updates: Vec<LogUpdate>) -> Result<(), Error> {
        let ops = updates.into_iter().map(|update| ShardOp::Log(Box::new(update))).collect();
        self.call(FIRST_SHARD, &ShardRequest::internal_write(ops), soon()).await.map(drop)
    }

    async fn keep_scrubbing(&self, erase_within: Duration) {
        let log = &self.local.log;
        let interval = erase_within / SCRUB_ROUNDS;
        let mut pause = interval.min(Duration::from_secs(FIRST_SCRUB_S));
        loop {
            sleep(pause).await;
            let is_current = self.fetch_erasures(soon()).await.is_empty();
            pause = if is_current { interval } else { interval.min(Duration::from_secs(FIRST_SCRUB_S)) };
            if log.erasures().version == 0 {
                continue;
            }
            // An erased customer's decisions stay in the sums.
            self.local.wait_for_fold(soon()).await.ok();
            if let Ok(Err(error)) = log.run_blocking(DecisionLog::scrub).await {
                tracing::error!(
                    %error,
                    "could not rewrite the decision log, so erased data may stay on the disk until a later attempt \
                     succeeds"
                );
            }
        }
    }

    async fn keep_copying(&self) {
        let log = &self.local.log;
        let mut pause = COPY_PAUSES.0;
        let mut holes_made = log.holes_made.subscribe();
        loop {
            let made = *holes_made.borrow_and_update();
            let shards: Vec<_> =
                self.local.shard_map().all().filter(|shard| self.local.groups.holds((*shard).into())).collect();
            if let Some(now) = self.local.time() {
                let nodes = self.peers.load().as_ref().map(|peers| peers.nodes()).unwrap_or_default();
                for stream in shards.into_iter().map(Stream::Shard) {
                    while self.copy_segment((stream, stream), &nodes, now).await == Ok(true) {}
                }
                log.holes_filled.store(made, Ordering::Relaxed);
            }
            let is_new = timeout(pause, holes_made.changed()).await.is_ok();
            pause = if is_new || log.is_copying() { COPY_PAUSES.0 } else { COPY_PAUSES.1.min(pause * 2) };
        }
    }

    /// Copies the streams that only `node` has. Returns false if it has used half of its time, and more is left.
    pub(crate) async fn inherit_log(&self, node: u64, deadline: Instant) -> Result<bool, Error> {
        let patience = Instant::now() + deadline.saturating_duration_since(Instant::now()) / 2;
        let PeerAnswer::UnreplicatedLog(streams) = self.call_node(node, ToNode::UnreplicatedLog, deadline).await?
        else {
            return Err(Error::Unknown);
        };
        let now = self.local.time().ok_or(Error::Unknown)?;
        for (theirs, end) in streams {
            let own = theirs.inherited_from(node);
            self.local.log.extend(own, end);
            while self.copy_segment((theirs, own), &[node], now).await? {
                if Instant::now() >= patience {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }

    /// Fills a hole in the stream `own` with one segment of the stream `theirs`. Returns false if none of `nodes` has one
    /// for which there is room.
    async fn copy_segment(
        &self,
        (theirs, own): (Stream, Stream),
        nodes: &[u64],
        now: Timestamp,
    ) -> Result<bool, Error> {
        let log = &self.local.log;
        let (holes, since) = log.run_blocking(move |log| (log.holes(own), log.copies_since(own, now))).await?;
        if holes.is_empty() {
            return Ok(false);
        }

        let request = ToNode::LogSegment { stream: theirs, holes, since };
        let mut result = Ok(false);
        for node in nodes {
            match self.call_node(*node, request.clone(), soon()).await {
                Ok(PeerAnswer::LogSegment(Some((from, bytes)))) => {
                    let stored = log.run_blocking(move |log| log.adopt(own, from, &bytes)).await?;
                    return stored.map(|()| true).map_err(|_| {
                        Error::unavailable(
                            "could not store a copied segment of the decision log; \
                             check the disk for free space and errors",
                        )
                    });
                }
                Ok(_) => {}
                Err(error) => result = Err(error),
            }
        }
        result
    }
}
