//! Reads the decision log by cursor. A page takes records from the streams that are furthest behind.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bincode::{Decode, Encode};
use proffer_engine::calendar::iso;
use proffer_engine::collections::SortDyn;
use proffer_engine::keys::{Revision, ShardId, TenantId};
use proffer_engine::limits::ERASED_KEPT_MS;
use proffer_engine::profile::records::state::{ErasedSet, Folded};
use proffer_engine::profile::records::{LogOffset, LogRecord, RecordBody};
use proffer_engine::time::{DAY_MS, Span, Timestamp};
use tokio::time::{Instant, timeout_at};

use super::{ENDED, FIRST_SHARD, uncounted_end};
use crate::catalog::roster::Roster;
use crate::catalog::view::TenantView;
use crate::client::handle::Handle;
use crate::decision_log::Stream;
use crate::decision_log::frame::{Frame, frames};
use crate::decision_log::reading::{CHUNK_WEIGHT_MAX, Chunk, RecordFilter, StreamAnswer, StreamRead};
use crate::inbox::shard_request::LogHead;
use crate::requests::Found;
use crate::routing::{LeaderClient, PeerAnswer, ToNode};
use crate::types::error::Error;
use crate::types::group::Group;

/// The time that a node has to answer one read of a stream.
const READ_TIMEOUT: Duration = Duration::from_secs(3);
/// The time after which a page that has any item stops searching for more.
const SEARCH_TIME: Duration = Duration::from_secs(1);
/// The least step between two watermarks, in milliseconds. A reader that is up to date gets empty pages between them.
const WATERMARK_STEP_MS: i64 = 10_000;

/// A stream that readers of the log see.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
enum Source {
    Shard(ShardId),
    /// The spool of the node with this id.
    Spool(u64),
}

/// A reader's progress in one stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
struct Progress {
    next: LogOffset,
    /// All records before this time have been delivered.
    time: Timestamp,
    /// The number of the shard's forced recoveries that the reader has been told of.
    generation: u64,
}

/// A reader's position in the whole log. It does not depend on leaders, replicas or the number of shards.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct LogCursor {
    /// The tag of the cluster that gave the positions. A restored cluster has another.
    cluster: Option<u32>,
    since: Timestamp,
    watermark: Timestamp,
    streams: BTreeMap<Source, Progress>,
}

impl LogCursor {
    /// Returns the cursor of a new reader, who wants no record from before `since`.
    pub fn starting_at(since: Timestamp) -> Self {
        LogCursor { since, ..LogCursor::default() }
    }
}

/// One record of a page, or a watermark.
#[derive(Clone, Debug, PartialEq)]
pub struct LogEntry {
    /// An id that is the same in every delivery of the record, from any node.
    pub id: String,
    /// The record's time in the log. For a watermark, the time before which all records have been delivered.
    pub time: Timestamp,
    /// The [items](LogRecord::items) of the record that belong to this page.
    pub items: Range<u32>,
    /// The record; `None` for a watermark. A gap that begins at time 0 has no known start.
    pub record: Option<LogRecord>,
    /// True for a gap in records that a shard has committed, such as counted outcomes.
    pub is_committed_gap: bool,
}

/// A page of the decision log.
#[derive(Clone, Debug)]
pub struct LogPage {
    /// The records. Those of one stream are in order.
    pub entries: Vec<LogEntry>,
    /// The cursor of the next page.
    pub cursor: LogCursor,
    /// True if the reachable nodes had no further record.
    pub is_up_to_date: bool,
    /// The nodes that did not answer. Their spools, and all watermarks, come once they are back or removed.
    pub unreachable: Vec<u64>,
    /// A catalog that knows every key in the records.
    pub view: Arc<TenantView>,
}

/// The reason why a page takes no further record from a stream.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stop {
    End,
    /// The page is full, or its time is over.
    Page,
    /// No node can say what comes next.
    Blocked,
}

/// A page that is being read.
struct Reader<'a> {
    client: &'a LeaderClient,
    tenant: TenantId,
    roster: Arc<Roster>,
    filter: RecordFilter,
    erased: ErasedSet,
    cluster: u32,
    cursor: LogCursor,
    entries: Vec<LogEntry>,
    /// The number of items that the page can still take.
    room: u32,
    weight: usize,
    unreachable: BTreeSet<u64>,
    /// The unreachable voters of the shards whose other voters all lack the next records.
    awaited: BTreeSet<u64>,
    /// The latest time that those records can have.
    awaited_through: Timestamp,
    /// The newest catalog revision of the nodes that have answered.
    revision: Revision,
    began: Instant,
    deadline: Instant,
}

impl Handle {
    /// Returns the next page of a tenant's log, with at most `limit` items. With `customer`, it has only that customer's
    /// records. It leaves out every customer whose erasure was acknowledged before the call.
    ///
    /// # Errors
    /// A retryable error while a shard has no leader, because that shard's erasures are not known, and while only
    /// unreachable nodes may have a shard's next records.
    pub async fn read_log(
        &self,
        view: &Arc<TenantView>,
        (cursor, limit): (LogCursor, u32),
        customer: Option<&Found>,
        deadline: Instant,
    ) -> Result<LogPage, Error> {
        self.open()?;
        let client = &self.inner.leader_client;
        let tenant = view.tenant.clone();
        let now = self.time()?;
        let patience = deadline.min(Instant::now() + READ_TIMEOUT);

        let heads = loop {
            if let Some(heads) = client.log_heads_of(&self.local().shard_map(), true, patience).await? {
                break heads;
            }
        };

        let customers = customer.map_or_else(Vec::new, |found| self.logged_ids(found));
        // A node that was down for long may still have records whose erasure the shards have forgotten.
        let since = cursor.since.max(now.plus_ms(DAY_MS - ERASED_KEPT_MS));
        let erased = self.local().log.erasures().set.clone();
        let mut reader = Reader {
            client,
            filter: RecordFilter { tenant: Some(tenant.clone()), customers, since },
            tenant,
            roster: self.roster(),
            erased,
            cluster: self.inner.founding.cluster_id() as u32,
            cursor,
            entries: Vec::new(),
            room: limit,
            weight: 0,
            unreachable: BTreeSet::new(),
            awaited: BTreeSet::new(),
            awaited_through: Timestamp(0),
            revision: heads.values().map(|head| head.revision).max().unwrap_or_default(),
            began: Instant::now(),
            deadline,
        };

        let is_up_to_date = reader.read(&heads, self.lost_time(), now).await?;
        let Reader { entries, cursor, unreachable, revision, .. } = reader;
        let view = self.view_since(view, revision, deadline).await?;
        Ok(LogPage { entries, cursor, is_up_to_date, unreachable: unreachable.into_iter().collect(), view })
    }
}

impl Reader<'_> {
    /// Fills the page. Returns true if it has reached the end of every stream that a reachable node has. `lost` is the
    /// time between the backup that this cluster was restored from and the restore.
    async fn read(
        &mut self,
        heads: &BTreeMap<ShardId, LogHead>,
        lost: Option<Span>,
        now: Timestamp,
    ) -> Result<bool, Error> {
        if self.cursor.cluster.replace(self.cluster).is_some_and(|earlier| earlier != self.cluster) {
            self.cursor.streams.clear();
            let Span { from, until } = lost.unwrap_or(Span { from: now, until: now });
            // The reader may have records that the restore has undone, or may lack older ones.
            let from = from.min(self.cursor.watermark);
            self.add_gap("restored".to_owned(), Span { from, until: until.min(now) }, true);
        }

        let spools = &heads.get(&FIRST_SHARD).ok_or(Error::Unknown)?.spools.folded;
        let is_recent = |folded: &Folded| folded.through >= self.client.local.log.kept_since(now);
        let counted = spools.iter().filter(|(_, folded)| is_recent(folded)).map(|(node, _)| *node);
        let never_counted = self.roster.removed().map(|(node, _)| node).filter(|node| !spools.contains_key(node));
        let nodes: BTreeSet<u64> =
            self.roster.nodes().map(|(node, _)| node).chain(counted).chain(never_counted).collect();
        let live: BTreeSet<_> =
            heads.keys().copied().map(Source::Shard).chain(nodes.into_iter().map(Source::Spool)).collect();

        self.cursor.streams.retain(|source, progress| progress.next != ENDED || live.contains(source));
        // A stream that is new to the reader has nothing from before the last watermark.
        let start = Progress { time: self.cursor.watermark, ..Progress::default() };
        live.into_iter().for_each(|source| _ = self.cursor.streams.entry(source).or_insert(start));

        let mut sources: Vec<_> =
            self.cursor.streams.iter().map(|(source, progress)| (progress.time, *source)).collect();
        sources.sort_dyn_by(Ord::cmp);
        let mut is_up_to_date = true;
        let mut is_blocked = false;
        for (_, source) in sources {
            let stop = match source {
                Source::Shard(shard) => match heads.get(&shard) {
                    Some(head) => self.read_shard(shard, head, now).await?,
                    // The cursor comes from a node that knows a newer shard map.
                    None => Stop::Blocked,
                },
                Source::Spool(node) => self.read_spool(node, spools.get(&node), now).await?,
            };
            let is_of_shard = matches!(source, Source::Shard(_));
            is_up_to_date &= stop == Stop::End || stop == Stop::Blocked && !is_of_shard;
            is_blocked |= stop == Stop::Blocked && is_of_shard;
        }

        if is_blocked && self.entries.is_empty() {
            return Err(self.blocked());
        }

        let time = self.cursor.streams.values().map(|progress| progress.time).min().unwrap_or_default();
        let is_due = time.since_ms(self.cursor.watermark.max(self.cursor.since)) >= WATERMARK_STEP_MS;
        // An empty page means that the reader is up to date. A search that has found nothing yet ends with a watermark.
        if self.room > 0 && is_due && self.filter.customers.is_empty() || self.entries.is_empty() && !is_up_to_date {
            self.cursor.watermark = self.cursor.watermark.max(time);
            let id = self.id(format_args!("watermark-{}", self.cursor.watermark.0));
            let time = self.cursor.watermark;
            self.entries.push(LogEntry { id, time, items: 0..1, record: None, is_committed_gap: false });
        }
        Ok(is_up_to_date)
    }

    /// Returns the error of a page that no reachable node has the next records for.
    fn blocked(&self) -> Error {
        if self.awaited.is_empty() {
            return Error::unavailable("no node can read the next records of the decision log yet; retry shortly");
        }
        let nodes = self.awaited.iter().map(|node| format!("n{node}")).collect::<Vec<_>>().join(", ");
        let later = iso(self.awaited_through.plus_ms(1));
        Error::unavailable(format!(
            "only unreachable nodes ({nodes}) may have the next records: start or remove these nodes. \
             A new cursor or export from {later} need not wait, but skips all earlier records, including erasures"
        ))
    }

    fn id(&self, rest: impl Display) -> String {
        format!("{:08x}-{rest}", self.cluster)
    }

    fn progress(&mut self, source: Source) -> &mut Progress {
        self.cursor.streams.entry(source).or_default()
    }

    fn is_over(&self) -> bool {
        let patience = self.deadline.saturating_duration_since(self.began) / 2;
        let patience = if self.entries.is_empty() { patience } else { patience.min(SEARCH_TIME) };
        self.room == 0 || self.weight >= CHUNK_WEIGHT_MAX || self.began.elapsed() >= patience
    }

    /// Adds a gap, unless it ends before the time that the reader has asked for.
    fn add_gap(&mut self, name: String, span: Span, is_committed_gap: bool) {
        if span.until >= self.cursor.since {
            let span = Span { from: span.from.min(span.until), ..span };
            // The span depends on the reader's position, and one id must always mean one record.
            let id = self.id(format_args!("gap-{name}-{}-{}", span.from.0, span.until.0));
            let at = span.until;
            let body = RecordBody::Gap(span);
            let record = Some(LogRecord { tenant: self.tenant.clone(), customer: None, at, body });
            self.entries.push(LogEntry { id, time: at, items: 0..1, record, is_committed_gap });
            self.room = self.room.saturating_sub(1);
        }
    }

    /// Moves past records that no node has any more.
    fn skip(&mut self, source: Source, next: LogOffset, until: Timestamp) {
        let Progress { next: lost, time: from, .. } = *self.progress(source);
        self.add_gap(name_of(source, lost), Span { from, until: until.max(from) }, matches!(source, Source::Shard(_)));
        let progress = self.progress(source);
        (progress.next, progress.time) = (next, if next == ENDED { Timestamp::FOREVER } else { from });
    }

    async fn read_shard(&mut self, shard: ShardId, head: &LogHead, now: Timestamp) -> Result<Stop, Error> {
        let source = Source::Shard(shard);
        let group = Group::Shard(shard);
        let Progress { time: from, generation, .. } = *self.progress(source);
        if generation < head.generation {
            if self.is_over() {
                return Ok(Stop::Page);
            }
            let until = self.roster.recovery(group).map_or(head.time, |recovery| recovery.at).max(from);
            self.add_gap(format!("s{}-recovery-{}", shard.0, head.generation), Span { from, until }, true);
            self.progress(source).generation = head.generation;
        }

        let voters =
            self.roster.group(group).map(|record| self.roster.nodes_of(&record.now.voters)).unwrap_or_default();
        // A node that has lost its replica keeps the records, so it is asked too, after the likelier ones.
        let own = self.client.directory.own();
        let leader = self.client.leader(group).map(|(node, _)| node);
        let mut nodes: Vec<u64> = self.roster.nodes().map(|(node, _)| node).chain([own]).collect();
        nodes.sort_dyn_by_key(|node| (*node != own, Some(*node) != leader, !voters.contains(node), *node));
        nodes.dedup();

        // A voter that is down is not worth waiting for if the records have expired, or the reader does not want them.
        let wanted_since = self.filter.since.max(self.client.local.log.kept_since(now));
        while self.progress(source).next < head.end {
            if self.is_over() {
                return Ok(Stop::Page);
            }
            let Some(missing) = self.take_from_any(&nodes, source).await? else { continue };
            let may_have: BTreeSet<u64> = voters.iter().copied().filter(|voter| !missing.contains_key(voter)).collect();
            let Some((resumes, time)) = missing.into_values().min() else { return Ok(Stop::Blocked) };
            if !may_have.is_empty() && time >= wanted_since {
                if may_have.is_subset(&self.unreachable) {
                    self.awaited.extend(may_have);
                    self.awaited_through = self.awaited_through.max(time);
                }
                return Ok(Stop::Blocked);
            }
            self.skip(source, resumes, time);
        }

        let progress = self.progress(source);
        progress.time = progress.time.max(head.time);
        Ok(Stop::End)
    }

    async fn read_spool(&mut self, node: u64, folded: Option<&Folded>, now: Timestamp) -> Result<Stop, Error> {
        let source = Source::Spool(node);
        while self.progress(source).next != ENDED {
            if self.is_over() {
                return Ok(Stop::Page);
            }
            if self.roster.removed().any(|(removed, _)| removed == node) {
                // Any node may have inherited the spool.
                let nodes: Vec<u64> = self.roster.nodes().map(|(node, _)| node).collect();
                let Some(missing) = self.take_from_any(&nodes, source).await? else { continue };
                if !self.unreachable.is_empty() {
                    return Ok(Stop::Blocked);
                }
                let (resumes, time) = missing.into_values().min().unwrap_or((ENDED, uncounted_end(folded, now).until));
                self.skip(source, resumes, time);
                continue;
            }
            match self.ask(node, source).await {
                StreamAnswer::Found(chunk) => {
                    let is_end = chunk.is_end;
                    self.take(source, chunk).await?;
                    if is_end {
                        break;
                    }
                }
                StreamAnswer::Missing(resumes, time) => self.skip(source, resumes, time),
                StreamAnswer::NotYet => {
                    self.unreachable.insert(node);
                    return Ok(Stop::Blocked);
                }
            }
        }
        Ok(Stop::End)
    }

    /// Takes the next records of a stream from the first node that has them. If none has, returns the position and the
    /// time at which the stream continues on each node that lacks them.
    async fn take_from_any(
        &mut self,
        nodes: &[u64],
        source: Source,
    ) -> Result<Option<BTreeMap<u64, (LogOffset, Timestamp)>>, Error> {
        let mut missing = BTreeMap::new();
        for node in nodes.iter().copied() {
            match self.ask(node, source).await {
                StreamAnswer::Found(chunk) => return self.take(source, chunk).await.map(|()| None),
                StreamAnswer::Missing(resumes, time) => _ = missing.insert(node, (resumes, time)),
                StreamAnswer::NotYet => {}
            }
        }
        Ok(Some(missing))
    }

    /// Asks one node for the next records of a stream. A node that does not answer is not asked again for this page.
    async fn ask(&mut self, node: u64, source: Source) -> StreamAnswer {
        if self.unreachable.contains(&node) {
            return StreamAnswer::NotYet;
        }

        let stream = match source {
            Source::Shard(shard) => Stream::Shard(shard),
            Source::Spool(owner) if owner == node => Stream::Spool,
            Source::Spool(owner) => Stream::SpoolOf(owner),
        };
        let request =
            StreamRead { stream, from: self.progress(source).next, filter: self.filter.clone(), items: self.room };

        // This node's own threads may be busy, but they do answer.
        let is_own = node == self.client.directory.own();
        let patience = if is_own { self.deadline } else { self.deadline.min(Instant::now() + READ_TIMEOUT) };
        let asked = timeout_at(patience, self.client.call_node(node, ToNode::ReadLog(request), patience)).await;
        let Ok(Ok(PeerAnswer::Log(answer, revision))) = asked else {
            self.unreachable.insert(node);
            return StreamAnswer::NotYet;
        };

        self.revision = self.revision.max(revision);
        answer
    }

    /// Adds the records of a chunk, except those of erased customers.
    async fn take(
        &mut self,
        source: Source,
        Chunk { frames: bytes, weight, next, time, .. }: Chunk,
    ) -> Result<(), Error> {
        let progress = self.progress(source);
        let from = std::mem::replace(&mut progress.next, next);
        progress.time = progress.time.max(time);
        if bytes.is_empty() {
            return Ok(());
        }

        let tenant = self.tenant.clone();
        let erased = self.erased.clone();
        let cluster = self.cluster;
        let decode = move || {
            let entry = |frame: Frame| {
                let within = |at: LogOffset| at.clamp(frame.offset, frame.end()).item - frame.offset.item;
                let id = format!("{cluster:08x}-{}", name_of(source, frame.offset));
                Some(LogEntry {
                    is_committed_gap: false,
                    id,
                    time: frame.time,
                    items: within(from)..within(next),
                    record: Some(frame.record(&tenant)?),
                })
            };
            frames(&bytes).map(|(frame, _)| frame).filter(|frame| !frame.is_erased(&erased)).map(entry).collect()
        };

        let entries: Option<Vec<LogEntry>> = self.client.local.background.run(&self.tenant, decode).await?;
        let entries = entries.ok_or_else(|| {
            Error::unavailable(
                "a newer release wrote the next records of the decision log; ask an upgraded node, or upgrade this one",
            )
        })?;
        self.room = self.room.saturating_sub(entries.iter().map(|entry| entry.items.len() as u32).sum());
        self.weight += weight;
        self.entries.extend(entries);
        Ok(())
    }
}

/// Names a position of a stream.
fn name_of(source: Source, LogOffset { term, index, item }: LogOffset) -> String {
    match source {
        Source::Shard(shard) => format!("s{}-{term}-{index}-{item}", shard.0),
        Source::Spool(node) => format!("n{node}-{term}-{index}-{item}"),
    }
}
