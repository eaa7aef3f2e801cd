//! This node's copy of the evidence that all shards have counted, and the statistics learned from it (docs/adr/0020).
//!
//! A board holds the newest tallies of each shard, from local replicas and from other nodes. One task sums them into a
//! table per tenant and swaps it in; decisions read only these tables. No consensus is needed: each shard numbers its
//! changes, so the higher number wins. Tallies are in hundredths until they are summed (docs/adr/0056).

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use arc_swap::ArcSwap;
use bincode::{Decode, Encode};
use proffer_engine::collections::{CollectByInsert, SortDyn};
use proffer_engine::keys::{ShardId, TenantId};
use proffer_engine::learn::{Learned, Tallies};
use proffer_engine::profile::store::access::StateReader;
use proffer_engine::profile::store::shard::ShardState;
use proffer_engine::profile::tallies::counts::Counts;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::ports::offload::{self, Offload};
use crate::types::limits::{EVIDENCE_PUBLISH_MS, LEARN_BULK_BYTES_MAX, LEARN_MERGE_MS};

/// The version of a shard's tallies (its counts of impressions and outcomes). A later version compares as larger.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub(crate) struct Mark {
    /// Number of times the shard was recovered.
    pub(crate) generation: u64,
    /// Number of changes to the shard's learning evidence, over all tenants.
    pub(crate) changes: u64,
}

impl Mark {
    /// Returns the current version of a shard's tallies. O(tenants).
    fn of(state: &ShardState) -> Self {
        let changes = state.evidence_by_tenant().map(|(_, evidence)| evidence.changes());
        Mark { generation: state.generation(), changes: changes.fold(0, u64::saturating_add) }
    }
}

/// One shard's counts of impressions and outcomes, in the form that nodes exchange.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Counted {
    pub(crate) shard: ShardId,
    pub(crate) mark: Mark,
    /// The shard's tallies for each tenant.
    pub(crate) tenants: BTreeMap<TenantId, Tallies>,
}

/// Returns an upper bound, in bytes, on a tenant's encoded tallies of customer groups (uplift and online learners).
fn size_of_groups(tallies: &Tallies) -> usize {
    const STRATUM: usize = 6 + 5 + 1 + 10 * 9;
    const RECEPTION: usize = 5 + 5 + 9 + 2 * 9;
    STRATUM * tallies.strata.len() + RECEPTION * tallies.receptions.len()
}

impl Counted {
    /// Packs a replica's tallies into `room` bytes. If they do not fit, the tallies of customer groups are dropped tenant by tenant, largest first.
    /// Each offer's overall propensity thus still reaches every node. All replicas drop the same tallies. O(entries).
    fn new(shard: ShardId, mark: Mark, tenants: BTreeMap<TenantId, Tallies>, room: usize) -> Self {
        let mut counted = Counted { shard, mark, tenants };
        let mut size = counted.size();
        if size <= room {
            return counted;
        }

        let mut largest: Vec<&mut Tallies> = counted.tenants.values_mut().collect();
        largest.sort_dyn_by_key(|tallies| Reverse(size_of_groups(tallies)));
        for tallies in largest {
            if size <= room {
                break;
            }
            size -= size_of_groups(tallies);
            (tallies.strata, tallies.receptions) = (Vec::new(), Vec::new());
        }
        counted
    }

    /// Returns an upper bound on the encoded size of the tallies, in bytes.
    fn size(&self) -> usize {
        const AROUND: usize = 50;
        const ENTRY: usize = 5 + 2 * 9;
        let of_tenant = |(tenant, tallies): (&TenantId, &Tallies)| {
            let entries = tallies.offers.len() + tallies.categories.len();
            AROUND + tenant.0.len() + ENTRY * entries + size_of_groups(tallies)
        };
        AROUND + self.tenants.iter().map(of_tenant).sum::<usize>()
    }
}

/// A local replica's tallies before conversion to [`Counted`], which happens outside the replica's thread.
struct Fresh {
    mark: Mark,
    tenants: Vec<(TenantId, Arc<Counts>)>,
}

/// The newest known tallies of each shard.
struct Board {
    shards: Vec<Option<Arc<Counted>>>,
    fresh: BTreeMap<ShardId, Fresh>,
    /// Tenants whose tallies have changed since they were last summed.
    changed: BTreeSet<TenantId>,
}

impl Board {
    fn mark(&self, shard: ShardId) -> Option<Mark> {
        self.shards.get(usize::from(shard.0))?.as_ref().map(|counted| counted.mark)
    }

    /// Stores a shard's tallies if they are newer than the known ones. Returns true if they were stored.
    fn put(&mut self, counted: Counted) -> bool {
        let Some(place) = self.shards.get_mut(usize::from(counted.shard.0)) else { return false };
        let none = BTreeMap::new();
        let known = place.as_ref().map_or(&none, |known| &known.tenants);
        if place.as_ref().is_some_and(|known| known.mark >= counted.mark) {
            return false;
        }
        let all = known.keys().chain(counted.tenants.keys());
        let changed = all.filter(|tenant| known.get(*tenant) != counted.tenants.get(*tenant)).cloned();
        self.changed.extend(changed);
        *place = Some(Arc::new(counted));
        true
    }
}

/// This node's copy of all shards' tallies, and each tenant's statistics that are learned from the tallies.
pub(crate) struct Learning {
    board: Mutex<Board>,
    learned: ArcSwap<BTreeMap<TenantId, Arc<Learned>>>,
    nothing: Arc<Learned>,
    news: Notify,
}

impl Learning {
    /// Creates a `Learning` without tallies, for a cluster with `shards` shards.
    pub(crate) fn new(shards: u16) -> Self {
        let shards = (0..shards).map(|_| None).collect();
        Learning {
            board: Mutex::new(Board { shards, fresh: BTreeMap::new(), changed: BTreeSet::new() }),
            learned: ArcSwap::default(),
            nothing: Arc::default(),
            news: Notify::new(),
        }
    }

    fn board(&self) -> MutexGuard<'_, Board> {
        self.board.lock().expect("no holder panics")
    }

    /// Returns a tenant's current learned statistics. Later updates do not change the result. O(log tenants).
    pub(crate) fn of(&self, tenant: &TenantId) -> Arc<Learned> {
        Arc::clone(self.learned.load().get(tenant).unwrap_or(&self.nothing))
    }

    /// Hands a local replica's tallies to the task that sums the tallies of all shards. O(tenants).
    fn publish_tallies(&self, shard: ShardId, mark: Mark, state: &ShardState) {
        let tenants = state.evidence_by_tenant().filter(|(_, evidence)| evidence.changes() > 0);
        let tenants = tenants.map(|(tenant, evidence)| (tenant.clone(), Arc::clone(evidence.weighted())));
        let mut board = self.board();
        if board.mark(shard).is_none_or(|known| known < mark) {
            board.fresh.insert(shard, Fresh { mark, tenants: tenants.collect() });
            self.news.notify_one();
        }
    }

    /// Stores the tallies received from another node, if they are newer.
    pub(crate) fn hear(&self, counts: Vec<Counted>) {
        let mut board = self.board();
        let mut is_news = false;
        for counted in counts {
            is_news |= board.put(counted);
        }
        if is_news {
            self.news.notify_one();
        }
    }

    /// Returns the version of each shard's tallies on this node.
    pub(crate) fn marks(&self) -> Vec<(ShardId, Mark)> {
        self.board().shards.iter().flatten().map(|counted| (counted.shard, counted.mark)).collect()
    }

    /// Returns up to `room` bytes of tallies that are newer than `marks`, and true if more remain.
    pub(crate) fn later_than(&self, marks: &[(ShardId, Mark)], room: usize) -> (Vec<Counted>, bool) {
        let marks: BTreeMap<ShardId, Mark> = marks.iter().copied().collect_by_insert();
        let is_later = |counted: &&Arc<Counted>| marks.get(&counted.shard).is_none_or(|mark| *mark < counted.mark);
        let later: Vec<Arc<Counted>> = self.board().shards.iter().flatten().filter(is_later).cloned().collect();

        let mut left = room;
        let fitting: Vec<Counted> = later
            .iter()
            .filter(|counted| {
                let fits = counted.size() <= left;
                left -= if fits { counted.size() } else { 0 };
                fits
            })
            .map(|counted| Counted::clone(counted))
            .collect();

        let has_more = fitting.len() < later.len();
        (fitting, has_more)
    }

    /// Sums the changed tallies and replaces the learned statistics. Must not be called concurrently.
    fn merge(&self) {
        let fresh = std::mem::take(&mut self.board().fresh);
        for (shard, Fresh { mark, tenants }) in fresh {
            let tenants =
                tenants.into_iter().map(|(tenant, counts)| (tenant, Tallies::weighted(&counts))).collect_by_insert();
            let counted = Counted::new(shard, mark, tenants, LEARN_BULK_BYTES_MAX);
            self.board().put(counted);
        }

        let (changed, shards) = {
            let mut board = self.board();
            (std::mem::take(&mut board.changed), board.shards.clone())
        };
        if changed.is_empty() {
            return;
        }

        let mut learned = BTreeMap::clone(&self.learned.load());
        for tenant in changed {
            let of_tenant = shards.iter().flatten().filter_map(|counted| counted.tenants.get(&tenant));
            let sum = Tallies::sum(of_tenant).rounded();
            learned.insert(tenant, Arc::new(Learned::new(sum)));
        }
        self.learned.store(Arc::new(learned));
    }

    /// Recomputes the learned statistics whenever new tallies arrive. Runs until its task is dropped.
    pub(crate) async fn run(self: Arc<Self>, offload: Arc<dyn Offload>) {
        loop {
            self.news.notified().await;
            let started = Instant::now();
            let own = Arc::clone(&self);
            if offload::call(&*offload, offload::Pool::Bulk, move || own.merge()).await.is_err() {
                tracing::error!(
                    "merging the shards' learning data panicked, so decisions use the previous data; \
                     report this as a bug"
                );
            }
            // Where much is learned this takes a quarter of a thread's time, and not all of it.
            tokio::time::sleep(Duration::from_millis(LEARN_MERGE_MS).max(3 * started.elapsed())).await;
        }
    }
}

/// Publishes one replica's tallies to the node's [`Learning`] when they change, at a limited rate.
#[derive(Default)]
pub(crate) struct Posting {
    posted: Mark,
    posted_at: Option<Instant>,
    due: Option<Instant>,
}

impl Posting {
    /// Publishes the shard's changed tallies now, or schedules them for later. Call after applying entries. O(tenants).
    pub(crate) fn publish(&mut self, shard: ShardId, state: &ShardState, learning: &Learning) {
        let mark = Mark::of(state);
        if mark == self.posted {
            return;
        }
        let now = Instant::now();
        let due = self.posted_at.map_or(now, |at| at + Duration::from_millis(EVIDENCE_PUBLISH_MS));
        if due > now {
            self.due = Some(due);
            return;
        }
        learning.publish_tallies(shard, mark, state);
        *self = Posting { posted: mark, posted_at: Some(now), due: None };
    }

    /// Returns the time when new tallies are due to be published.
    pub(crate) fn due(&self) -> Option<Instant> {
        self.due
    }
}

#[cfg(test)]
mod tests {
    use proffer_engine::keys::{ModelKey, OfferKey};
    use proffer_engine::limits::STRATA_PER_TENANT;
    use proffer_engine::profile::tallies::evidence::Tally;
    use proffer_engine::profile::tallies::receptions::{Groups, Reception};
    use proffer_engine::profile::tallies::strata::{Cohort, Cohorts, StratumKey};

    use super::*;

    fn tenant() -> TenantId {
        TenantId::new("acme")
    }

    fn counted(shard: u16, generation: u64, shown: u64) -> Counted {
        let tally = Tally { shown: shown.saturating_mul(100), positive: 0 };
        let tallies = Tallies { all: tally, offers: vec![(OfferKey(1), tally)], ..Tallies::default() };
        let mark = Mark { generation, changes: shown };
        Counted { shard: ShardId(shard), mark, tenants: BTreeMap::from([(tenant(), tallies)]) }
    }

    fn known(learning: &Learning) -> u64 {
        learning.merge();
        learning.of(&tenant()).tallies().all.shown
    }

    #[test]
    fn each_shard_counts_once_however_often_and_in_whatever_order_it_is_told() {
        let learning = Learning::new(3);
        assert_eq!(known(&learning), 0);
        learning.hear(vec![counted(0, 0, 5), counted(1, 0, 7)]);
        assert_eq!(known(&learning), 12);
        learning.hear(vec![counted(1, 0, 7), counted(0, 0, 4), counted(0, 0, 5)]);
        assert_eq!(known(&learning), 12, "the same again, and older ones, change nothing");
        learning.hear(vec![counted(0, 0, 6)]);
        assert_eq!(known(&learning), 13);
        learning.hear(vec![counted(0, 1, 2)]);
        assert_eq!(known(&learning), 9, "a shard that was begun anew has what it has");
        learning.hear(vec![counted(0, 0, 60)]);
        assert_eq!(known(&learning), 9);
        learning.hear(vec![Counted { mark: Mark { generation: 0, changes: 8 }, ..counted(1, 0, 3) }, counted(1, 0, 7)]);
        assert_eq!(known(&learning), 5, "counts that fell replace the larger ones from before");
    }

    #[test]
    fn what_no_shard_of_ours_can_have_counted_is_left_out() {
        let learning = Learning::new(3);
        learning.hear(vec![counted(3, 0, 5), counted(u16::MAX, 0, 5)]);
        assert_eq!((known(&learning), learning.marks().len()), (0, 0));
        learning.hear(vec![counted(0, u64::MAX, u64::MAX), counted(1, u64::MAX, u64::MAX)]);
        assert_eq!(known(&learning), 0, "a total below 0 counts as none");
    }

    #[test]
    fn what_is_later_is_told_as_far_as_there_is_room() {
        let learning = Learning::new(4);
        learning.hear(vec![counted(0, 0, 5), counted(1, 0, 7), counted(2, 0, 9)]);
        let marks = [(ShardId(0), counted(0, 0, 5).mark), (ShardId(1), counted(1, 0, 6).mark)];
        let (counts, has_more) = learning.later_than(&marks, usize::MAX);
        assert_eq!((counts, has_more), (vec![counted(1, 0, 7), counted(2, 0, 9)], false));
        let one = counted(1, 0, 7).size();
        let (counts, has_more) = learning.later_than(&marks, one);
        assert_eq!((counts, has_more), (vec![counted(1, 0, 7)], true));
        assert_eq!(learning.later_than(&marks, 0), (Vec::new(), true));
        assert_eq!(learning.later_than(&learning.marks(), usize::MAX), (Vec::new(), false));
        let large = Tally { shown: u64::MAX, positive: u64::MAX };
        let cohort = Cohort::new(u64::MAX, u64::MAX, 1);
        let place = StratumKey { model: Some(ModelKey(u32::MAX)), offer: OfferKey(u32::MAX), stratum: u8::MAX };
        let strata = vec![(place, Cohorts { treated: cohort, control: cohort }); 9];
        let groups = Groups::of([u8::MAX - 1; 8]);
        let reception = Reception { model: ModelKey(u32::MAX), offer: OfferKey(u32::MAX), groups };
        let offers = vec![(OfferKey(u32::MAX), large); 9];
        let receptions = vec![(reception, large); 9];
        let tallies = Tallies { all: large, offers, categories: Vec::new(), strata, receptions };
        let largest = Counted {
            shard: ShardId(u16::MAX),
            mark: Mark { generation: u64::MAX, changes: u64::MAX },
            tenants: BTreeMap::from([(tenant(), tallies)]),
        };
        assert!(proffer_engine::codec::encode(&largest).len() <= largest.size());
    }

    #[test]
    fn however_many_tenants_are_full_of_strata_what_p_follows_from_goes_to_every_node() {
        let arm = Cohort::new(200, 100, 1);
        let full = |strata: usize| {
            let place = |offer| StratumKey { model: None, offer: OfferKey(offer as u32), stratum: 0 };
            let groups = Groups::of([1]);
            let reception = |offer| Reception { model: ModelKey(1), offer: OfferKey(offer as u32), groups };
            let receptions = (0..strata).map(|offer| (reception(offer), Tally { shown: 100, positive: 0 })).collect();
            let strata = (0..strata).map(|offer| (place(offer), Cohorts { treated: arm, control: arm })).collect();
            Tallies { all: Tally { shown: 900, positive: 100 }, strata, receptions, ..Tallies::default() }
        };
        let mut tenants: BTreeMap<TenantId, Tallies> =
            (0..40).map(|number| (TenantId::new(format!("t{number}")), full(STRATA_PER_TENANT))).collect();
        tenants.insert(tenant(), full(3));
        let mark = Mark { generation: 0, changes: 1 };
        let counted = Counted::new(ShardId(0), mark, tenants.clone(), LEARN_BULK_BYTES_MAX);
        let left = |tallies: &&Tallies| !tallies.strata.is_empty() && !tallies.receptions.is_empty();
        assert!((7..40).contains(&counted.tenants.values().filter(left).count()), "as many as find room");
        let here = Learning::new(1);
        let there = Learning::new(1);
        here.hear(vec![counted]);
        let (counts, has_more) = here.later_than(&[], LEARN_BULK_BYTES_MAX);
        assert_eq!((counts.len(), has_more), (1, false));
        there.hear(counts);
        there.merge();
        for tenant in tenants.keys() {
            assert_eq!(there.of(tenant).tallies().all, Tally { shown: 9, positive: 1 });
        }
        assert_eq!(there.of(&tenant()).tallies(), &tenants[&tenant()].clone().rounded(), "who has few loses none");
    }
}
