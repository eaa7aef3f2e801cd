//! Reads that cover many hash slots. Each reads every slot once, also while slots move between shards.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::try_join_all;
use proffer_engine::keys::ShardId;
use proffer_engine::profile::slots::{SLOTS, Slot, Slots};
use tokio::time::Instant;

use crate::client::handle::Handle;
use crate::inbox::shard_request::{Portion, Scan, ShardAnswer, ShardRequest};
use crate::requests::Listing;
use crate::routing::pause_before_rerouting;
use crate::types::error::Error;
use crate::types::task::join_all;

impl Handle {
    /// Sends a request to every shard that has slots.
    pub(crate) async fn ask_all(&self, request: ShardRequest, deadline: Instant) -> Result<Vec<ShardAnswer>, Error> {
        let shards = self.local().shard_map().holders();
        try_join_all(shards.map(|shard| self.inner.leader_client.call(shard, &request, deadline))).await
    }

    /// Scans all slots, on all shards at once. A shard that gains slots meanwhile can have several results.
    pub(crate) async fn scan_all(&self, scan: Scan, deadline: Instant) -> Vec<(ShardId, Result<ShardAnswer, Error>)> {
        let mut remaining = Slots::all();
        let mut answered = BTreeSet::new();
        let mut results = Vec::new();

        while !remaining.is_empty() {
            let map = self.local().shard_map();
            let mut by_shard = BTreeMap::<ShardId, Vec<Slot>>::new();
            remaining.iter().for_each(|slot| by_shard.entry(map.owner(slot)).or_default().push(slot));

            let asks = by_shard.into_iter().map(|(shard, slots)| {
                let slots: Slots = slots.into_iter().collect();
                let portion = Portion { slots: slots.clone(), with_departed: !answered.contains(&shard) };
                let request = ShardRequest::Scan(scan.clone(), portion);
                async move {
                    match self.inner.leader_client.call(shard, &request, deadline).await {
                        Err(refusal @ Error::WrongShard { .. }) => pause_before_rerouting(refusal, deadline)
                            .await
                            .err()
                            .map(|error| (shard, slots, Err(error))),
                        result => Some((shard, slots, result)),
                    }
                }
            });

            for (shard, slots, result) in join_all(asks).await.into_iter().flatten() {
                remaining = remaining.without(&slots);
                answered.insert(shard);
                results.push((shard, result));
            }
        }
        results
    }

    /// Reads the next page of a listing from one shard, and returns it with the rest of the listing. `read` takes an
    /// answer apart into its page and the first slot that the shard did not read.
    pub(crate) async fn scan_page<T>(
        &self,
        scan: Scan,
        at: Listing,
        read: fn(ShardAnswer) -> Option<(T, Option<Slot>)>,
        deadline: Instant,
    ) -> Result<(T, Option<Listing>), Error> {
        loop {
            let map = self.local().shard_map();
            let shard = map.owner(at.next);
            let slots: Slots = (at.next.0..at.end).map(Slot).take_while(|slot| map.owner(*slot) == shard).collect();
            let after = Slot(at.next.0 + slots.len());
            let request = ShardRequest::Scan(scan.clone(), Portion { slots, with_departed: false });
            match self.inner.leader_client.call(shard, &request, deadline).await {
                Err(refusal @ Error::WrongShard { .. }) => pause_before_rerouting(refusal, deadline).await?,
                answer => {
                    let (page, next) = read(answer?).ok_or(Error::Unknown)?;
                    return Ok((
                        page,
                        Some(Listing { next: next.unwrap_or(after), ..at }).filter(|rest| rest.next.0 < rest.end),
                    ));
                }
            }
        }
    }

    /// Returns listings that together cover all slots: one for each range of slots on the same shard.
    pub fn listings(&self) -> Vec<Listing> {
        let map = self.local().shard_map();
        let slots = (0..SLOTS).map(Slot).collect::<Vec<_>>();
        let ranges = slots.chunk_by(|left, right| map.owner(*left) == map.owner(*right));
        ranges.map(|range| Listing { next: range[0], end: range[0].0 + range.len() as u16 }).collect()
    }
}
