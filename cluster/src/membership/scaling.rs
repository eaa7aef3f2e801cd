//! Moves hash slots to new shards, one handover at a time (docs/adr/0061).
//!
//! The next step follows from the shard map and the state of two shards, and every step is idempotent. So the driver
//! keeps nothing, may stop anywhere, and may run on several nodes at once.

use std::time::Duration;

use proffer_engine::keys::ShardId;
use proffer_engine::profile::command::ShardOp;
use proffer_engine::profile::command::handover::HandoverStep;
use tokio::time::sleep;

use crate::inbox::meta_request::{MetaAnswer, MetaRequest};
use crate::inbox::shard_request::{HandoverProgress, ShardAnswer, ShardRequest};
use crate::routing::{LeaderClient, soon};
use crate::types::error::Error;
use crate::types::limits::HANDOVER_RETRY_MS;
use crate::types::sharding::{Handover, MapStep, Move, ShardMap};

/// An offset past the end of any parcel, which reads a shard's progress without the parcel's bytes.
const NO_BYTES: u64 = u64::MAX;

/// Drives handovers whenever slots must move and this node leads the meta group. Runs until its task is dropped.
pub(crate) async fn drive_handovers(client: LeaderClient) {
    let mut roster = client.local.roster.clone();
    loop {
        let waited = roster.wait_for(|roster| roster.scaled().is_some_and(|map| map.slots_to_move() > 0));
        if waited.await.is_err() {
            return;
        }
        // A backup holds back the meta group's steps. Slots that were packed now would wait for it.
        let map = client.local.shard_map();
        let meta = &client.local.meta;
        let may_step = meta.is_up() && (map.handover().is_some() || !meta.is_held());
        let log = |error: &Error| {
            tracing::debug!(
                %error,
                "could not move hash slots to another shard; \
                 the node retries automatically, so no action is needed unless this persists"
            )
        };
        if !may_step || client.step_handover(&map).await.inspect_err(log).is_err() {
            sleep(Duration::from_millis(HANDOVER_RETRY_MS)).await;
        }
    }
}

impl LeaderClient {
    /// Takes the shards' next step, and records it in the shard map.
    async fn step_handover(&self, map: &ShardMap) -> Result<(), Error> {
        let (epoch, step) = match (map.handover(), map.next_move()) {
            (None, None) => return Ok(()),
            (None, Some(next)) => (map.epoch() + 1, self.pack(map.epoch() + 1, next).await?),
            (Some(handover), _) if !handover.is_received => (map.epoch(), self.carry(map.epoch(), handover).await?),
            (Some(handover), _) => {
                self.order(handover.donor, HandoverStep::Discard { epoch: map.epoch() }).await?;
                (map.epoch(), MapStep::Finish)
            }
        };
        let is_last = step == MapStep::Finish && map.next_move().is_none();
        match self.local.meta.call(MetaRequest::Handover(epoch, step), soon()).await? {
            MetaAnswer::Barred(reason) => Err(Error::unavailable(reason)),
            _ if is_last => {
                tracing::info!(shards = map.shards(), "the cluster is scaled");
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// Has the donor pack its next slots. Their calls wait from then on, so the recipient must first show that it can
    /// commit.
    async fn pack(&self, epoch: u64, Move { donor, recipient, slots }: Move) -> Result<MapStep, Error> {
        self.call(recipient, &ShardRequest::internal_write(vec![ShardOp::Tick]), soon()).await?;
        self.order(donor, HandoverStep::Pack { epoch, slots }).await?;
        let HandoverProgress { generation, part, lent, .. } = self.progress_of(donor, NO_BYTES).await?;
        let label = part.map(|part| part.label).filter(|label| label.epoch == epoch).ok_or(Error::Unknown)?;

        // The parcel may hold a sealed profile, whose merge can no longer read the donor's totals.
        self.book_loans(donor, &lent, soon()).await?;
        Ok(MapStep::Assign { slots: label.slots, loans: label.loans, generation })
    }

    /// Copies the donor's parcel to the recipient, part by part.
    async fn carry(&self, epoch: u64, handover: &Handover) -> Result<MapStep, Error> {
        let mut offset = 0;
        loop {
            let part = self.progress_of(handover.donor, offset).await?.part;
            let part = part.filter(|part| part.label.epoch == epoch && !part.bytes.is_empty()).ok_or(Error::Unknown)?;
            offset += part.bytes.len() as u64;
            let is_last = offset >= part.label.length;
            self.order(handover.recipient, HandoverStep::Receive(part)).await?;
            if is_last {
                let progress = self.progress_of(handover.recipient, NO_BYTES).await?;
                let confirm = MapStep::Confirm { generation: progress.generation };
                return (progress.epoch >= epoch).then_some(confirm).ok_or(Error::Unknown);
            }
        }
    }

    async fn order(&self, shard: ShardId, step: HandoverStep) -> Result<(), Error> {
        let write = ShardRequest::internal_write(vec![ShardOp::Handover(Box::new(step))]);
        self.call(shard, &write, soon()).await.map(drop)
    }

    async fn progress_of(&self, shard: ShardId, offset: u64) -> Result<HandoverProgress, Error> {
        let answer = self.call(shard, &ShardRequest::Handover(offset), soon()).await?;
        if let ShardAnswer::Handover(progress) = answer { Ok(*progress) } else { Err(Error::Unknown) }
    }
}
