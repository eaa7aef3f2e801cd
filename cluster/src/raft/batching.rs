//! Lets followers sync and apply entries in batches, as far as no commit waits for them (docs/adr/0062).

use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{Fuse, unfold};
use futures_util::{Stream, StreamExt};
use openraft::base::BoxStream;
use openraft::raft::AppendEntriesRequest;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout_at};

use super::store::Applied;
use super::types::{Entry, LogId, Payload, Types};
use crate::types::limits::{APPEND_BYTES_MAX, APPEND_ENTRIES_MAX, COMMIT_NEWS_MS, SPARE_FOLLOWER_PAUSE_MS};

type Request = AppendEntriesRequest<Types>;

const NEWS_WITHIN: Duration = Duration::from_millis(COMMIT_NEWS_MS);
const SPARE_PAUSE: Duration = Duration::from_millis(SPARE_FOLLOWER_PAUSE_MS);

/// A leader's policy for batching the append requests to its followers.
#[derive(Clone)]
pub(super) struct Batching {
    /// The progress of the leader's state machine.
    applied: Arc<Applied>,
    /// Held by the follower that pauses. Two followers can each find that the other was faster, and must not both pause.
    pause: Arc<Mutex<()>>,
    is_enabled: bool,
}

impl Batching {
    pub(super) fn new(applied: Arc<Applied>, is_enabled: bool) -> Self {
        Batching { applied, pause: Arc::default(), is_enabled }
    }

    /// Returns the requests to send to one follower. Poll the stream only after the follower has answered the last one.
    pub(super) fn apply_to(
        self,
        requests: impl Stream<Item = Request> + Send + Unpin + 'static,
    ) -> BoxStream<'static, Request> {
        if !self.is_enabled {
            return Box::pin(requests);
        }
        let follower = Follower {
            requests: requests.fuse(),
            applied: self.applied,
            pause: self.pause,
            sent: None,
            sent_commit: None,
            news_due: Instant::now(),
        };
        Box::pin(unfold(follower, |mut follower| async move { Some((follower.next().await?, follower)) }))
    }
}

/// The stream of requests to one follower.
struct Follower<S> {
    requests: Fuse<S>,
    applied: Arc<Applied>,
    pause: Arc<Mutex<()>>,
    /// The first index of the previous request, unless that request was empty or large enough to be part of a backlog.
    sent: Option<u64>,
    /// The commit index that the follower was last told.
    sent_commit: Option<LogId>,
    /// The time from which the follower is told a newer commit index.
    news_due: Instant,
}

impl<S: Stream<Item = Request> + Unpin> Follower<S> {
    async fn next(&mut self) -> Option<Request> {
        // Others formed the majority without this follower. It gets the next entries together, and syncs them once.
        if self.sent.is_some_and(|first| self.applied.includes(first))
            && let Ok(_only) = self.pause.try_lock()
        {
            sleep(SPARE_PAUSE).await;
        }

        let mut request = self.requests.next().await?;
        // A request without entries only carries the commit index, which the next entries carry too.
        let until = Instant::now() + NEWS_WITHIN;
        while request.entries.is_empty()
            && let Ok(Some(next)) = timeout_at(until, self.requests.next()).await
        {
            request = next;
        }

        // The follower applies the entries of one interval together. News waits only if a later commit will repeat it.
        let has_uncommitted = request.entries.last().is_some_and(|last| Some(last.log_id) > request.leader_commit);
        if !has_uncommitted || Instant::now() >= self.news_due {
            (self.sent_commit, self.news_due) = (request.leader_commit, Instant::now() + NEWS_WITHIN);
        }
        request.leader_commit = self.sent_commit;

        let bytes: usize = request.entries.iter().map(payload_bytes).sum();
        let is_backlog = bytes >= APPEND_BYTES_MAX / 4 || request.entries.len() >= APPEND_ENTRIES_MAX;
        self.sent = request.entries.first().filter(|_| !is_backlog).map(|first| first.log_id.index);
        Some(request)
    }
}

fn payload_bytes(entry: &Entry) -> usize {
    if let Payload::Normal(proposal) = &entry.payload { proposal.encoded().len() } else { 0 }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use futures_util::stream;
    use proffer_engine::profile::command::Leader;

    use super::super::types::{Vote, leader_id};
    use super::*;

    const LEADER: Leader = Leader { term: 1, replica: 1 };

    fn id(index: u64) -> LogId {
        LogId::new(leader_id(LEADER), index)
    }

    /// Takes requests as (entries, commit index), from a leader that has applied `applied`. Returns those that are sent, as
    /// (milliseconds since the start, number of entries, commit index).
    async fn sent(requests: &[(Range<u64>, u64)], applied: u64) -> Vec<(u64, usize, u64)> {
        sent_by(batching(applied), requests).await
    }

    fn batching(applied: u64) -> Batching {
        let progress = Arc::new(Applied::default());
        progress.note(Some(id(applied)));
        Batching::new(progress, true)
    }

    async fn sent_by(batching: Batching, requests: &[(Range<u64>, u64)]) -> Vec<(u64, usize, u64)> {
        let request = |(entries, committed): (Range<u64>, u64)| Request {
            vote: Vote { leader_id: leader_id(LEADER), committed: true },
            prev_log_id: None,
            entries: entries.map(|index| Entry { log_id: id(index), payload: Payload::Blank }).collect(),
            leader_commit: Some(id(committed)),
        };
        let started = Instant::now();
        let requests: Vec<_> = requests.iter().cloned().map(request).collect();
        let describe = |sent: Request| {
            (started.elapsed().as_millis() as u64, sent.entries.len(), sent.leader_commit.unwrap().index)
        };
        batching.apply_to(stream::iter(requests)).map(describe).collect().await
    }

    #[tokio::test(start_paused = true)]
    async fn a_needed_follower_gets_entries_at_once_and_learns_of_commits_together() {
        let requests = [(5..6, 4), (6..6, 5), (6..7, 5), (7..8, 6), (8..8, 7)];
        assert_eq!(sent(&requests, 4).await, [(0, 1, 4), (0, 1, 4), (0, 1, 4), (0, 0, 7)]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_spare_follower_pauses_until_a_commit_needs_it() {
        let requests = [(5..6, 4), (6..9, 8), (9..10, 8), (10..11, 9)];
        assert_eq!(sent(&requests, 8).await, [(0, 1, 4), (10, 3, 8), (20, 1, 8), (20, 1, 8)]);
    }

    #[tokio::test(start_paused = true)]
    async fn two_followers_never_pause_at_once() {
        let leader = batching(5);
        let requests = [(5..6, 4), (6..7, 5)];
        let (first, second) = tokio::join!(sent_by(leader.clone(), &requests), sent_by(leader, &requests));
        assert_eq!((first[1].0, second[1].0), (10, 0));
    }

    #[tokio::test(start_paused = true)]
    async fn a_backlog_is_sent_without_pauses() {
        let requests = [(1..301, 900), (301..601, 900), (601..602, 900)];
        assert_eq!(sent(&requests, 900).await, [(0, 300, 900), (0, 300, 900), (0, 1, 900)]);
    }
}
