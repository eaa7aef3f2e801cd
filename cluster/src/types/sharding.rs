//! The shard map, which gives each hash slot to a shard, and the moves that keep the shares even (docs/adr/0061).

use bincode::{Decode, Encode};
use proffer_engine::budget::message::AccountId;
use proffer_engine::keys::ShardId;
use proffer_engine::profile::slots::{SLOTS, Slot, Slots};
use proffer_engine::profile::store::handover::Expected;

use crate::types::limits::SHARDS_MAX;

const _: () = assert!(SHARDS_MAX <= 256, "the map stores a shard's number in one byte");

/// The owner of each hash slot. It is part of the meta group's state.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ShardMap {
    owners: Box<[u8; SLOTS as usize]>,
    /// The number of the last shard. A new shard has no slots yet.
    last: u8,
    /// The number of handovers that have changed `owners`.
    epoch: u64,
    handover: Option<Handover>,
}

/// A handover whose slots the map has given to the recipient, and that is not finished.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Handover {
    /// The shard that gives the slots.
    pub donor: ShardId,
    /// The shard that gets the slots.
    pub recipient: ShardId,
    /// The slots that move.
    pub slots: Slots,
    /// The units of rolling global caps that move with the slots, by account.
    pub loans: Vec<(AccountId, u64)>,
    /// True once the recipient has the slots' data, so that the donor may drop it.
    pub is_received: bool,
}

/// The next move toward even shares.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Move {
    /// The first shard with too many slots.
    pub donor: ShardId,
    /// The first shard with too few slots.
    pub recipient: ShardId,
    /// The number of slots that should move. This may take several handovers.
    pub slots: u16,
}

/// The meta group's step in a handover. A step that is repeated or comes too late is refused.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum MapStep {
    /// Give the slots that the donor has packed to the recipient.
    Assign {
        /// The slots in the donor's parcel.
        slots: Slots,
        /// The units of rolling global caps in the parcel, which the ledger records.
        loans: Vec<(AccountId, u64)>,
        /// The generation of the donor that packed them.
        generation: u64,
    },
    /// Record that the recipient has the parcel.
    Confirm {
        /// The generation of the recipient that has it.
        generation: u64,
    },
    /// Record that the donor has dropped the parcel.
    Finish,
}

impl ShardMap {
    /// Returns the map of a new cluster, in which each shard has one range of slots. `shards` is from 1 to 256.
    pub fn even(shards: u16) -> Self {
        let mut map = ShardMap { owners: Box::new([0; SLOTS as usize]), last: 0, epoch: 0, handover: None };
        map.grow(shards);
        let owners = map.all().flat_map(|shard| std::iter::repeat_n(shard.0 as u8, map.due_to(shard).into()));
        let owners: Vec<u8> = owners.collect();
        map.owners.copy_from_slice(&owners);
        map
    }

    /// Returns the number of shards, including new ones that have no slots yet.
    pub fn shards(&self) -> u16 {
        u16::from(self.last) + 1
    }

    /// Returns the ids of all shards.
    pub fn all(&self) -> impl Iterator<Item = ShardId> + use<> {
        (0..self.shards()).map(ShardId)
    }

    /// Returns the number of handovers so far.
    pub fn epoch(&self) -> u64 {
        self.epoch
    }

    /// Returns the unfinished handover, if there is one.
    pub fn handover(&self) -> Option<&Handover> {
        self.handover.as_ref()
    }

    /// Returns the shard that a slot belongs to.
    pub fn owner(&self, slot: Slot) -> ShardId {
        ShardId(self.owners[usize::from(slot.0 % SLOTS)].into())
    }

    /// Returns the slots of one shard. O(slots).
    pub fn slots_of(&self, shard: ShardId) -> Slots {
        (0..SLOTS).map(Slot).filter(|slot| self.owner(*slot) == shard).collect()
    }

    /// Returns the number of slots of each shard, in order. O(slots).
    pub fn counts(&self) -> Vec<u16> {
        let mut counts = [0; 256];
        self.owners.iter().for_each(|owner| counts[usize::from(*owner)] += 1);
        counts[..self.shards().into()].to_vec()
    }

    /// Returns the shards that have slots. Each search ends at the shard's first slot, which is much faster than [`Self::counts`].
    pub fn holders(&self) -> impl Iterator<Item = ShardId> + use<> {
        self.all().filter(|shard| self.owners.contains(&(shard.0 as u8))).collect::<Vec<_>>().into_iter()
    }

    /// Returns the number of slots that a shard has when the shares are even.
    fn due_to(&self, shard: ShardId) -> u16 {
        SLOTS / self.shards() + u16::from(shard.0 < SLOTS % self.shards())
    }

    /// Returns the next move; `None` if the shares are even. Slots move only from old shards to new ones. O(slots).
    pub fn next_move(&self) -> Option<Move> {
        let counts = self.counts();
        let shares = || self.all().zip(&counts).map(|(shard, has)| (shard, *has, self.due_to(shard)));
        let (donor, has, due) = shares().find(|(_, has, due)| has > due)?;
        let (recipient, got, wanted) = shares().find(|(_, has, due)| has < due)?;
        Some(Move { donor, recipient, slots: (has - due).min(wanted - got) })
    }

    /// Returns the number of slots that have yet to arrive at their shard. O(slots).
    pub fn slots_to_move(&self) -> u16 {
        let lacking = self.all().zip(self.counts()).map(|(shard, has)| self.due_to(shard).saturating_sub(has));
        lacking.chain(self.handover.iter().map(|handover| handover.slots.len())).sum()
    }

    /// Returns the slots that a force-recovered shard must hold.
    pub fn expected_of(&self, shard: ShardId) -> Expected {
        let open = self.handover.as_ref().filter(|handover| !handover.is_received);
        let given = open.filter(|handover| handover.donor == shard);
        Expected {
            epoch: self.epoch,
            slots: self.slots_of(shard),
            outgoing: given.map(|handover| handover.slots.clone()),
            loans: given.map(|handover| handover.loans.clone()).unwrap_or_default(),
            incoming: open.filter(|handover| handover.recipient == shard).map(|handover| handover.slots.clone()),
        }
    }

    /// Raises the number of shards. The new shards have no slots.
    pub fn grow(&mut self, shards: u16) {
        self.last = self.last.max((shards.clamp(1, SHARDS_MAX) - 1) as u8);
    }

    /// Ends the unfinished handover, because a forced recovery has put every slot where the map says.
    pub(crate) fn end_handover(&mut self) {
        self.handover = None;
    }

    /// Applies a step of the handover with the given `epoch`. `generation_of` gives a shard's current generation.
    ///
    /// # Errors
    /// The step is not the next one, or the shard that it relies on has been force-recovered since.
    pub fn advance(
        &mut self,
        epoch: u64,
        step: &MapStep,
        generation_of: impl Fn(ShardId) -> u64,
    ) -> Result<(), String> {
        let next = self.next_move();
        match (step, &mut self.handover, next) {
            (MapStep::Assign { slots, loans, generation }, None, Some(Move { donor, recipient, slots: max_slots }))
                if epoch == self.epoch + 1
                    && *generation == generation_of(donor)
                    && slots.len() <= max_slots
                    && slots.iter().all(|slot| u16::from(self.owners[usize::from(slot.0)]) == donor.0) =>
            {
                slots.iter().for_each(|slot| self.owners[usize::from(slot.0)] = recipient.0 as u8);
                let slots = slots.clone();
                let loans = loans.clone();
                self.handover = Some(Handover { donor, recipient, slots, loans, is_received: false });
                self.epoch = epoch;
            }
            (MapStep::Confirm { generation }, Some(handover), _)
                if epoch == self.epoch && *generation == generation_of(handover.recipient) =>
            {
                handover.is_received = true;
            }
            (MapStep::Finish, Some(Handover { is_received: true, .. }), _) if epoch == self.epoch => {
                self.handover = None
            }
            _ => {
                return Err(format!(
                    "a step of the hash slot move {epoch} is outdated or out of order; \
                     the node retries automatically, so no action is needed unless this persists"
                ));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Makes the next move as one handover.
    fn hand_over(map: &mut ShardMap) -> Option<Move> {
        let next = map.next_move()?;
        let epoch = map.epoch() + 1;
        let slots = map.slots_of(next.donor).iter().rev().take(next.slots.into()).collect();
        for step in [
            MapStep::Assign { slots, loans: Vec::new(), generation: 0 },
            MapStep::Confirm { generation: 0 },
            MapStep::Finish,
        ] {
            map.advance(epoch, &step, |_| 0).unwrap();
        }
        Some(next)
    }

    #[test]
    fn shares_end_even_and_slots_move_only_to_new_shards() {
        let mut map = ShardMap::even(1);
        for shards in [2, 3, 16, 17, 200, 201, 256] {
            let before = map.shards();
            map.grow(shards);
            let mut moved = map.slots_to_move();
            while let Some(Move { donor, recipient, slots }) = hand_over(&mut map) {
                assert!(donor.0 < before && recipient.0 >= before, "{donor:?} to {recipient:?}");
                moved -= slots;
            }
            assert_eq!((moved, map.counts()), (0, ShardMap::even(shards).counts()));
        }
    }

    #[test]
    fn a_step_out_of_turn_or_of_a_lost_generation_is_refused() {
        let mut map = ShardMap::even(1);
        map.grow(2);
        let assign =
            |generation| MapStep::Assign { slots: [Slot(9)].into_iter().collect(), loans: Vec::new(), generation };
        let confirm = |generation| MapStep::Confirm { generation };
        let steps = [
            (1, confirm(1), false),
            (2, assign(1), false),
            (1, assign(0), false),
            (1, assign(1), true),
            (2, assign(1), false),
            (1, MapStep::Finish, false),
            (1, confirm(0), false),
            (1, confirm(1), true),
            (1, MapStep::Finish, true),
            (2, assign(1), false),
        ];
        for (epoch, step, is_taken) in steps {
            assert_eq!(map.advance(epoch, &step, |_| 1).is_ok(), is_taken, "{epoch} {step:?}");
        }
        assert_eq!((map.owner(Slot(9)), map.owner(Slot(10)), map.epoch()), (ShardId(1), ShardId(0), 1));
    }
}
