//! This node's view of which node leads which group. Each node announces the groups it leads on every change and a few times a second. It also relays
//! what it hears directly from others, for nodes that cannot reach each other. The view is only a hint: a node that gets a request for a group it
//! does not lead says so.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use bincode::{Decode, Encode};
use proffer_engine::collections::CollectByInsert;
use proffer_engine::keys::Revision;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::types::group::Group;
use crate::types::limits::{GOSSIP_SILENT_MS, GOSSIP_UNLINKED_MS, RUMORS_UNLINKED_MS};

/// The groups that a node claims to lead, each with the term.
pub(crate) type LedGroups = BTreeMap<Group, u64>;

/// A node's announcement about itself, passed from node to node.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct LeadershipGossip {
    /// The announcing node.
    pub(crate) node: u64,
    /// The node's boot count and the announcement's sequence number. A higher pair means a newer announcement.
    pub(crate) version: (u64, u64),
    /// All groups that the node leads, each with its term.
    pub(crate) leads: LedGroups,
    /// True if the node accepts more leaderships.
    pub(crate) takes_leads: bool,
    /// False while the node's disk is full.
    pub(crate) can_write: bool,
    /// The newest catalog revision in force on the node.
    pub(crate) in_force: Revision,
    /// Age of the announcement in milliseconds, excluding time in transit.
    pub(crate) age_ms: u64,
}

/// The newest announcement of one node.
struct ReceivedGossip {
    claim: LeadershipGossip,
    /// Time when the node made the announcement.
    at: Instant,
    /// The node that relayed the announcement, if it did not arrive directly.
    via: Option<u64>,
    /// Time when an announcement last arrived directly from the node, without a relay.
    itself_at: Option<Instant>,
}

/// The leader of each group, as far as this node has heard.
#[derive(Default)]
pub(crate) struct Directory {
    own: u64,
    claims: Mutex<BTreeMap<u64, ReceivedGossip>>,
    /// The boot count of each node when it was last heard.
    boots: Mutex<BTreeMap<u64, u64>>,
    /// True while this node accepts no leaderships, because it is not ready yet or is shutting down.
    leaving: AtomicBool,
    /// True if this node has been without a catalog lease for so long that other nodes should lead its groups.
    unfit: AtomicBool,
    /// A counter that rises with each change of the directory.
    changed: watch::Sender<u64>,
}

impl Directory {
    /// Creates the directory of the node `own`.
    pub(crate) fn new(own: u64) -> Self {
        Directory { own, leaving: AtomicBool::new(true), ..Directory::default() }
    }

    /// Returns this node's id.
    pub(crate) fn own(&self) -> u64 {
        self.own
    }

    /// Records an announcement received from the node `from`. Returns true if it is newer than the stored announcement.
    /// O(groups).
    pub(crate) fn hear(&self, from: u64, claim: LeadershipGossip) -> bool {
        let LeadershipGossip { node, version, age_ms, .. } = claim;
        let now = Instant::now();
        let is_itself = from == node;
        if (node == self.own && !is_itself) || age_ms >= GOSSIP_SILENT_MS {
            return false;
        }

        let mut known = self.lock_gossip();
        let before = known.get_mut(&node);
        if let Some(received) = before.filter(|received| received.claim.version >= version) {
            if is_itself && received.claim.version == version {
                (received.via, received.itself_at) = (None, Some(now));
            }
            return false;
        }

        let before = known.get(&node);
        let is_news = before.is_none_or(|received| received.claim.leads != claim.leads);
        let itself_at = if is_itself { Some(now) } else { before.and_then(|received| received.itself_at) };
        let at = now.checked_sub(Duration::from_millis(age_ms)).unwrap_or(now);
        let via = (!is_itself).then_some(from);
        known.insert(node, ReceivedGossip { claim, at, via, itself_at });
        drop(known);

        if is_news {
            self.changed.send_modify(|count| *count += 1);
        }
        true
    }

    /// Returns the announcements that this node received directly, for relaying to other nodes.
    pub(crate) fn gossip_to_relay(&self) -> Vec<LeadershipGossip> {
        let claims = self.lock_gossip();
        let received = claims.iter().filter(|(node, received)| **node != self.own && received.via.is_none());
        let age_ms = |received: &ReceivedGossip| u64::try_from(received.at.elapsed().as_millis()).unwrap_or(u64::MAX);
        received.map(|(_, received)| LeadershipGossip { age_ms: age_ms(received), ..received.claim.clone() }).collect()
    }

    /// Records a node's boot count. Returns true if the node has restarted, and so may have a new address.
    pub(crate) fn hear_start(&self, node: u64, boots: u64) -> bool {
        let mut known = self.boots.lock().expect("no holder panics");
        known.insert(node, boots) != Some(boots)
    }

    /// Returns a node's boot count when it was last heard; 0 if it was never heard.
    pub(crate) fn heard_boots(&self, node: u64) -> u64 {
        self.boots.lock().expect("no holder panics").get(&node).copied().unwrap_or(0)
    }

    /// Forgets nodes that have been silent for a long time.
    pub(crate) fn lose_silent(&self) {
        let mut known = self.lock_gossip();
        let before = known.len();
        known.retain(|_, received| received.at.elapsed() < Duration::from_millis(GOSSIP_SILENT_MS));
        let is_news = known.len() != before;
        drop(known);
        if is_news {
            self.changed.send_modify(|count| *count += 1);
        }
    }

    /// Sets whether this node accepts leaderships. It does from when it is ready until shutdown begins.
    pub(crate) fn take_leads(&self, takes: bool) {
        self.leaving.store(!takes, Ordering::Relaxed);
    }

    /// Returns true if this node accepts the leadership of more groups.
    pub(crate) fn takes_leads(&self) -> bool {
        !self.leaving.load(Ordering::Relaxed) && !self.unfit.load(Ordering::Relaxed)
    }

    /// Sets whether this node has been without a catalog lease for too long to lead anything.
    pub(crate) fn is_unfit(&self, is_unfit: bool) {
        self.unfit.store(is_unfit, Ordering::Relaxed);
    }

    /// Returns true if another node can take a leadership: it was recently heard directly, and accepts leaderships.
    pub(crate) fn can_lead(&self, node: u64) -> bool {
        let lately = Duration::from_millis(GOSSIP_SILENT_MS);
        let is_heard = |received: &ReceivedGossip| received.itself_at.is_some_and(|at| at.elapsed() < lately);
        self.lock_gossip()
            .get(&node)
            .is_some_and(|received| received.claim.takes_leads && received.claim.can_write && is_heard(received))
    }

    /// Returns false if a node has announced that its disk is full.
    pub(crate) fn can_write(&self, node: u64) -> bool {
        self.lock_gossip().get(&node).is_none_or(|received| received.claim.can_write)
    }

    /// Returns the node that relays the announcements of a node that is not heard directly. The relay may have a route to that node.
    pub(crate) fn way_to(&self, node: u64) -> Option<u64> {
        self.lock_gossip().get(&node).and_then(|received| received.via)
    }

    /// Returns true if a node's announcement is recent enough to trust even without a link to that node.
    pub(crate) fn is_fresh(&self, node: u64) -> bool {
        let within =
            |received: &ReceivedGossip| if received.via.is_some() { RUMORS_UNLINKED_MS } else { GOSSIP_UNLINKED_MS };
        let is_new = |received: &ReceivedGossip| received.at.elapsed() < Duration::from_millis(within(received));
        self.lock_gossip().get(&node).is_some_and(is_new)
    }

    /// Returns true if any other node has announced that this catalog revision, or a newer one, is in force.
    pub(crate) fn is_in_force_elsewhere(&self, revision: Revision) -> bool {
        self.lock_gossip().iter().any(|(node, received)| *node != self.own && received.claim.in_force >= revision)
    }

    /// Returns the nodes with a recent announcement.
    pub(crate) fn nodes(&self) -> Vec<u64> {
        self.lock_gossip().keys().copied().collect()
    }

    /// Returns the node that leads a group, and its term. Of several claims, the highest term wins. O(nodes).
    pub(crate) fn leader(&self, group: Group) -> Option<(u64, u64)> {
        let claims = self.lock_gossip();
        let of_group = claims.iter().filter_map(|(node, received)| Some((*received.claim.leads.get(&group)?, *node)));
        of_group.max().map(|(term, node)| (node, term))
    }

    /// Returns the number of groups that each node leads.
    pub(crate) fn counts(&self) -> BTreeMap<u64, usize> {
        self.lock_gossip().iter().map(|(node, received)| (*node, received.claim.leads.len())).collect_by_insert()
    }

    /// Returns a receiver that wakes at each change of the directory.
    pub(crate) fn watch(&self) -> watch::Receiver<u64> {
        self.changed.subscribe()
    }

    fn lock_gossip(&self) -> MutexGuard<'_, BTreeMap<u64, ReceivedGossip>> {
        self.claims.lock().expect("no holder panics")
    }
}

#[cfg(test)]
mod tests {
    use proffer_engine::keys::ShardId;

    use super::*;

    impl Directory {
        /// Returns the node that leads a group, unless it is this node.
        fn leader_elsewhere(&self, group: Group) -> Option<u64> {
            self.leader(group).map(|(node, _)| node).filter(|node| *node != self.own)
        }
    }

    const SHARD: Group = Group::Shard(ShardId(3));

    fn gossip_of(node: u64, count: u64, leads: &[(Group, u64)]) -> LeadershipGossip {
        let leads = leads.iter().copied().collect();
        LeadershipGossip {
            node,
            version: (1, count),
            leads,
            takes_leads: true,
            can_write: true,
            in_force: Revision(0),
            age_ms: 0,
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_latest_term_holds_until_its_node_says_otherwise_or_falls_silent() {
        let directory = Directory::new(1);
        let mut changes = directory.watch();
        assert_eq!(directory.leader(SHARD), None);
        directory.hear(2, gossip_of(2, 1, &[(SHARD, 7)]));
        directory.hear(3, gossip_of(3, 1, &[(SHARD, 9), (Group::Meta, 1)]));
        assert_eq!(directory.leader(SHARD), Some((3, 9)), "whatever came last");
        assert!(changes.has_changed().unwrap());
        changes.mark_unchanged();
        directory.hear(3, gossip_of(3, 2, &[(SHARD, 9), (Group::Meta, 1)]));
        assert!(!changes.has_changed().unwrap(), "the same again is no news");
        tokio::time::advance(Duration::from_millis(GOSSIP_SILENT_MS / 2)).await;
        directory.hear(2, gossip_of(2, 2, &[(SHARD, 7)]));
        tokio::time::advance(Duration::from_millis(GOSSIP_SILENT_MS / 2)).await;
        directory.lose_silent();
        assert_eq!(directory.leader(SHARD), Some((2, 7)), "the third has been silent for too long");
        assert_eq!(directory.leader(Group::Meta), None);
        directory.hear(1, gossip_of(1, 1, &[(SHARD, 10)]));
        assert_eq!((directory.leader(SHARD), directory.leader_elsewhere(SHARD)), (Some((1, 10)), None));
        directory.hear(1, gossip_of(1, 2, &[]));
        assert_eq!(directory.leader_elsewhere(SHARD), Some(2));
    }

    #[tokio::test(start_paused = true)]
    async fn of_two_words_of_a_node_the_later_one_holds_whichever_comes_last() {
        let directory = Directory::new(1);
        assert!(directory.hear(2, gossip_of(2, 5, &[])));
        assert!(!directory.hear(2, gossip_of(2, 4, &[(SHARD, 7)])), "it gave that up since");
        assert_eq!(directory.leader(SHARD), None);
        let restarted = LeadershipGossip { version: (2, 1), ..gossip_of(2, 0, &[(SHARD, 8)]) };
        assert!(directory.hear(2, restarted), "a later start begins to count anew");
        assert!(!directory.hear(2, gossip_of(2, 6, &[])));
        assert_eq!(directory.leader(SHARD), Some((2, 8)));
    }

    #[tokio::test(start_paused = true)]
    async fn what_others_tell_of_a_node_counts_until_it_is_too_old_and_says_by_whom_it_is_reached() {
        let directory = Directory::new(1);
        let between = Directory::new(2);
        between.hear(3, gossip_of(3, 1, &[(SHARD, 7)]));
        tokio::time::advance(Duration::from_millis(200)).await;
        let gossip_to_relay = between.gossip_to_relay();
        assert_eq!(gossip_to_relay[0].age_ms, 200);
        assert!(directory.hear(2, gossip_to_relay[0].clone()));
        assert_eq!((directory.leader(SHARD), directory.way_to(3)), (Some((3, 7)), Some(2)));
        assert!(!directory.can_lead(3), "there is no telling whether it would hear of it");
        assert!(directory.gossip_to_relay().is_empty(), "what was heard of others is not passed on");
        assert!(
            !directory.hear(2, LeadershipGossip { node: 1, version: (9, 9), ..gossip_to_relay[0].clone() }),
            "it knows better"
        );
        tokio::time::advance(Duration::from_millis(RUMORS_UNLINKED_MS - 201)).await;
        assert!(directory.is_fresh(3));
        tokio::time::advance(Duration::from_millis(1)).await;
        assert!(!directory.is_fresh(3));
        assert!(!directory.hear(2, gossip_to_relay[0].clone()), "the same again makes it no newer");
        tokio::time::advance(Duration::from_millis(GOSSIP_SILENT_MS)).await;
        directory.lose_silent();
        assert_eq!(directory.leader(SHARD), None);
        assert!(
            !directory.hear(2, LeadershipGossip { age_ms: GOSSIP_SILENT_MS, ..gossip_of(3, 2, &[(SHARD, 7)]) }),
            "too old"
        );
        // It comes itself, and by another way.
        directory.hear(2, gossip_of(3, 3, &[(SHARD, 7)]));
        assert_eq!(directory.way_to(3), Some(2));
        directory.hear(3, gossip_of(3, 3, &[(SHARD, 7)]));
        assert_eq!((directory.way_to(3), directory.can_lead(3)), (None, true));
    }
}
