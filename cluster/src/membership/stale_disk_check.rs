//! Tracks the durable progress that this node has seen of remote replicas. A disk whose replicas are behind that progress is an older copy, or has
//! lost the end of its log. It would vote against its earlier promises, so it is not admitted.
//!
//! Nodes exchange and store their synced progress about once a second. A copy older than the stored
//! progress is therefore detected, and a node that lost only unreported writes is never refused.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use proffer_engine::profile::command::Leader;
use tokio::sync::watch;

use crate::catalog::roster::Roster;
use crate::raft::groups::RaftGroups;
use crate::routing::{LeaderClient, Message};
use crate::storage::identity::Reach;
use crate::storage::identity_store::NodeIdentityStore;
use crate::types::fault_injection::{InjectedFault, is};
use crate::types::limits::{DELIVERY_MS, REACH_TELL_MS, REACHES_MAX};

impl Reach {
    /// Returns true if this progress is impossible for a replica that was at `before`. Votes and indices only rise,
    /// except that a later leader may truncate uncommitted entries.
    fn is_behind(&self, before: &Reach) -> bool {
        let is_shorter = self.last < before.last;
        self.vote < before.vote || is_shorter && before.last.is_some_and(|last| self.vote <= last.leader)
    }
}

/// Records the progress of other nodes' replicas, to detect a node that runs on an older copy of its disk.
#[derive(Default)]
pub(crate) struct StaleDiskCheck {
    seen: Mutex<BTreeMap<u64, Reach>>,
}

impl StaleDiskCheck {
    /// Creates the check from the progress that this node has stored.
    pub(crate) fn new(seen: BTreeMap<u64, Reach>) -> Self {
        StaleDiskCheck { seen: Mutex::new(seen) }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, Reach>> {
        self.seen.lock().expect("no holder panics")
    }

    /// Returns the recorded progress of all remote replicas.
    pub(crate) fn seen(&self) -> BTreeMap<u64, Reach> {
        self.lock().clone()
    }

    /// Checks the replica progress that a newly connected process of `node` reports against the recorded progress.
    ///
    /// # Errors
    /// The reason why the process's disk is stale.
    pub(crate) fn judge(&self, node: u64, reaches: &[(u64, Reach)]) -> Result<(), String> {
        if is(InjectedFault::ReplicaIdReused) {
            return Ok(());
        }
        let seen = self.lock();
        let behind = |(replica, reach): &&(u64, Reach)| seen.get(replica).is_some_and(|before| reach.is_behind(before));
        let Some((replica, reach)) = reaches.iter().find(behind) else { return Ok(()) };
        Err(format!(
            "node n{node} runs on an older copy of its disk, or has lost its latest writes: {} {} before; \
             start n{node}, and no other node, on an empty data directory, where it joins under a new name, \
             and then run `proffer cluster remove n{node}` if n{node} is still listed",
            refusal_prefix(*replica, reach),
            in_words(&seen[replica])
        ))
    }

    /// Records the progress that a node reports for its replicas.
    pub(crate) fn note(&self, reaches: &[(u64, Reach)]) {
        let mut seen = self.lock();
        for (replica, reach) in reaches {
            if seen.len() >= REACHES_MAX && !seen.contains_key(replica) {
                continue;
            }
            let before = seen.entry(*replica).or_default();
            if !reach.is_behind(before) {
                *before = *reach;
            }
        }
    }

    fn forget(&self, roster: &Roster) {
        self.lock().retain(|replica, _| !roster.has_left(*replica));
    }
}

/// Returns true if `reason` refuses one of this node's replicas at its present progress, given in `reaches`. A refusal of
/// earlier progress proves nothing, because a newer hello may have overtaken the refused one.
pub(crate) fn confirms_refusal(reaches: &[(u64, Reach)], reason: &str) -> bool {
    reaches.iter().any(|(replica, reach)| reason.contains(&refusal_prefix(*replica, reach)))
}

fn refusal_prefix(replica: u64, reach: &Reach) -> String {
    format!("replica {replica} there ends at {}, and had", in_words(reach))
}

fn in_words(reach: &Reach) -> String {
    let Leader { term, replica } = reach.vote;
    match reach.last {
        Some(last) => format!("entry {} of term {} (vote {term}/{replica})", last.index, last.leader.term),
        None => format!("no entry (vote {term}/{replica})"),
    }
}

/// Sends this node's replica progress to the other nodes, and stores theirs. Runs until the task is dropped.
pub(crate) async fn exchange_progress(
    leader_client: LeaderClient,
    groups: Arc<RaftGroups>,
    stale_disk_check: Arc<StaleDiskCheck>,
    identity_store: Arc<NodeIdentityStore>,
    roster: watch::Receiver<Arc<Roster>>,
) {
    let mut is_failing = false;
    let mut rounds = tokio::time::interval(Duration::from_millis(REACH_TELL_MS));
    rounds.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    rounds.reset();
    loop {
        rounds.tick().await;
        let reaches = groups.reaches();
        if !reaches.is_empty() {
            leader_client.tell_all(&Message::Reached(reaches), Duration::from_millis(DELIVERY_MS));
        }
        stale_disk_check.forget(&roster.borrow());
        let stored = identity_store.change(|identity| identity.notes.seen = stale_disk_check.seen()).await;
        if let Err(error) = &stored
            && !is_failing
        {
            tracing::warn!(
                %error,
                "could not save the progress of other nodes' replicas"
            );
        }
        is_failing = stored.is_err();
    }
}

#[cfg(test)]
mod tests {
    use proffer_engine::profile::command::Position;
    use proptest::prelude::*;

    use super::*;

    fn reach(term: u64, last: Option<(u64, u64)>) -> Reach {
        let leader = |term| Leader { term, replica: term % 3 };
        Reach { vote: leader(term), last: last.map(|(term, index)| Position { leader: leader(term), index }) }
    }

    #[test]
    fn an_older_copy_is_behind_and_one_whose_end_a_later_leader_took_back_is_not() {
        let stale_disk_check = StaleDiskCheck::default();
        stale_disk_check.note(&[(7, reach(3, Some((3, 150))))]);
        for (now, is_old) in [
            (reach(3, Some((3, 150))), false),
            (reach(3, Some((3, 151))), false),
            (reach(3, Some((3, 149))), true),
            (reach(3, None), true),
            (reach(2, Some((2, 400))), true),
            (reach(4, Some((3, 149))), false),
            (reach(4, Some((4, 120))), false),
        ] {
            assert_eq!(stale_disk_check.judge(3, &[(6, Reach::default()), (7, now)]).is_err(), is_old, "{now:?}");
        }
        let message = stale_disk_check.judge(3, &[(7, reach(3, Some((3, 149))))]).unwrap_err();
        assert!(message.contains("older copy") && message.contains("entry 150"), "{message}");
        assert!(message.contains("start n3, and no other node,"), "{message}");
        assert!(stale_disk_check.judge(3, &[(8, Reach::default())]).is_ok(), "nothing is known of it");
    }

    #[test]
    fn a_node_believes_only_a_refusal_of_its_own_present_progress() {
        let older = reach(3, Some((3, 149)));
        let newer = reach(3, Some((3, 150)));
        let reason = StaleDiskCheck::new([(17, newer)].into()).judge(3, &[(17, older)]).unwrap_err();
        assert!(confirms_refusal(&[(6, newer), (17, older)], &reason));
        assert!(!confirms_refusal(&[(17, newer)], &reason), "the refused hello was overtaken");
        assert!(!confirms_refusal(&[(1, older), (7, older)], &reason), "another node was refused");
    }

    #[test]
    fn what_is_noted_late_takes_nothing_back() {
        let stale_disk_check = StaleDiskCheck::default();
        stale_disk_check.note(&[(7, reach(3, Some((3, 150))))]);
        stale_disk_check.note(&[(7, reach(3, Some((3, 140))))]);
        assert!(stale_disk_check.judge(3, &[(7, reach(3, Some((3, 145))))]).is_err());
        stale_disk_check.note(&[(7, reach(5, Some((3, 140))))]);
        assert!(stale_disk_check.judge(3, &[(7, reach(5, Some((3, 140))))]).is_ok());
    }

    proptest! {
        /// A replica appends, votes, and lets a later leader take back what was not committed: whatever of that it told, and whatever
        /// got lost or came late, it is let in.
        #[test]
        fn nobody_is_refused_who_is_what_he_was(steps in prop::collection::vec((0..3_u8, 1..20_u64, any::<bool>()), 1..60)) {
            let mut now = reach(1, None);
            let stale_disk_check = StaleDiskCheck::default();
            let mut late = Vec::new();
            for (kind, by, is_reported) in steps {
                let index = now.last.map_or(0, |last| last.index);
                match kind {
                    0 => now = Reach { last: Some(Position { leader: now.vote, index: index + by }), ..now },
                    1 => now.vote = Leader { term: now.vote.term + by, replica: by % 3 },
                    _ => {
                        // A later leader truncates the log. Its term may be the same.
                        now.vote = Leader { term: now.vote.term + by % 2, replica: now.vote.replica + 1 };
                        let left = index.saturating_sub(by);
                        now.last = now.last.filter(|_| left > 0).map(|last| Position { index: left, ..last });
                    }
                }
                prop_assert!(stale_disk_check.judge(3, &[(1, now)]).is_ok());
                if is_reported { stale_disk_check.note(&[(1, now)]) } else { late.push((1, now)) }
                if by == 7 { stale_disk_check.note(&late) }
                prop_assert!(stale_disk_check.judge(3, &[(1, now)]).is_ok());
            }
        }
    }
}
