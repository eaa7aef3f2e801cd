//! Moves hash slots between shards: in a handover, a restore or a forced recovery (docs/adr/0061).
//!
//! The data in transit is itself a [`ShardState`] that holds only the moving slots. `ShardState::split_off` makes such
//! a state, and `ShardState::absorb` adds one to a shard.

use std::collections::BTreeMap;
use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_64;

use crate::budget::escrow::{EscrowAccount, units};
use crate::budget::ledger::Ledger;
use crate::budget::message::AccountId;
use crate::collections::CollectByInsert;
use crate::keys::{Revision, ShardId, Symbol};
use crate::limits::PARCEL_BYTES;
use crate::profile::command::TakeAccount;
use crate::profile::command::handover::{HandoverStep, ParcelLabel, ParcelPart};
use crate::profile::slots::{Slot, Slots};
use crate::profile::state::InteractionHistory;
use crate::profile::store::access::StateReader;
use crate::profile::store::entry::{Entry, StoredEntry};
use crate::profile::store::key_table::{KeyEntry, KeyKind};
use crate::profile::store::parcel::{Parcel, Parcels};
use crate::profile::store::shard::ShardState;
use crate::profile::store::symbols::Symbols;
use crate::profile::tallies::evidence::Evidence;
use crate::time::Timestamp;

/// The slots that the shard map expects of a force-recovered shard.
#[derive(Clone, Debug)]
pub struct Expected {
    /// The epoch of the shard map.
    pub epoch: u64,
    /// The slots that the map gives to the shard.
    pub slots: Slots,
    /// The slots that the map has taken from the shard, and that their recipient may not have yet.
    pub outgoing: Option<Slots>,
    /// The units of rolling global caps that the ledger has recorded as lent with `outgoing`, by account.
    pub loans: Vec<(AccountId, u64)>,
    /// The part of `slots` that is still on its way from its donor.
    pub incoming: Option<Slots>,
}

impl ShardState {
    /// Returns the part of the outgoing parcel that starts at the byte `offset`; `None` if there is no such parcel.
    pub fn outgoing_part(&self, offset: u64) -> Option<ParcelPart> {
        Some(self.parcels.outgoing.as_ref()?.part(offset))
    }

    /// Returns the contents of the outgoing parcel, if there is one.
    pub fn outgoing(&self) -> Option<ShardState> {
        unpack(self.parcels.outgoing.as_ref()?, 0)
    }

    /// Returns how many of the shard's highest slots fit into one parcel: at least one, and at most `most`. The result
    /// depends on the build's memory layout, so only the leader may use it. O(the data of those slots).
    pub fn slots_per_parcel(&self, most: u16) -> u16 {
        let mut bytes = 0;
        let fitting = self.share.slots.iter().rev().take(most.into()).take_while(|slot| {
            bytes += self.weight_of(*slot);
            bytes <= PARCEL_BYTES
        });
        (fitting.count() as u16).max(1)
    }

    /// Applies one step of a handover. O(the moving data + escrow accounts).
    pub(crate) fn hand_over(&mut self, step: &HandoverStep) {
        match step {
            HandoverStep::Pack { epoch, slots } if *epoch > self.share.epoch => {
                let slots = self.share.slots.iter().rev().take(usize::from(*slots)).collect();
                let part = self.split_off(&slots);
                self.pack(*epoch, &part);
            }
            HandoverStep::Receive(part) if part.label.epoch > self.share.epoch => {
                Parcel::collect(&mut self.parcels.incoming, part);
                let complete = self.parcels.incoming.take_if(|parcel| parcel.is_complete());
                let Some(arrived) = complete.and_then(|parcel| unpack(&parcel, self.parcels.forfeited_through)) else {
                    return;
                };
                self.absorb(&arrived);
                self.share.epoch = part.label.epoch;
            }
            HandoverStep::Discard { epoch } => {
                self.parcels.outgoing.take_if(|parcel| parcel.label.epoch <= *epoch);
            }
            HandoverStep::Pack { .. } | HandoverStep::Receive(_) => {}
        }
    }

    /// Returns the memory that a slot's profiles and keys take once they are decoded, in bytes.
    fn weight_of(&self, slot: Slot) -> usize {
        let weight = |entry: &StoredEntry| size_of::<Entry>() + entry.customer().len() + entry.profile().weight();
        let tables = self.tenants.iter().flat_map(|tenant| &tenant.keys);
        let keys: usize = tables.map(|table| table.in_slot(slot).count()).sum();
        self.sorted_chunk(slot).into_iter().map(weight).sum::<usize>() + keys * size_of::<KeyEntry>()
    }

    /// Makes `part` the outgoing parcel. Its bytes are the pieces of that state, each after its length.
    fn pack(&mut self, epoch: u64, part: &ShardState) {
        let slots = part.share.slots.clone();
        let mut bytes = Vec::new();
        let loans = part.accounts().map(|(id, account)| (id, units(-account.lent())));
        let loans = loans.filter(|(_, amount)| *amount > 0).collect();
        for piece in part.encode_chunks() {
            bytes.extend((piece.len() as u32).to_le_bytes());
            bytes.extend(piece);
        }
        let label = ParcelLabel { epoch, slots, loans, length: bytes.len() as u64, checksum: xxh3_64(&bytes) };
        self.parcels.outgoing = Some(Parcel { label, bytes: Arc::new(bytes) });
        self.share.epoch = epoch;
    }

    /// Removes `slots` from the shard, and returns their state. That state also has the units that its profiles have
    /// reserved, the terms of every escrow account, and the settings of its tenants' evidence.
    fn split_off(&mut self, slots: &Slots) -> ShardState {
        let mut part = ShardState::holding(self.share.key, Slots::none());
        part.copy_slots(self, slots);
        self.drop_slots(slots);
        for tenant in &mut part.tenants {
            tenant.evidence = Arc::new(self.evidence(&tenant.id).map(Evidence::without_counts).unwrap_or_default());
        }
        let mut borrowers: BTreeMap<AccountId, EscrowAccount> =
            self.accounts().map(|(id, account)| (id, account.for_another_shard())).collect_by_insert();
        part.change_holders(|history| {
            // The units of a sealed profile are lent already.
            if history.merges.sealed().is_some() {
                return;
            }

            for held in history.reservations.iter_mut() {
                if let TakeAccount::Global { account: id, amount } = &mut held.account
                    && let (Some(mut lender), Some(borrower)) = (self.account(*id).cloned(), borrowers.get_mut(id))
                {
                    *amount = lender.lend(*amount, borrower);
                    self.put_account(*id, lender);
                }
            }
            for (unit, spent_at) in history.returnable_units() {
                if let TakeAccount::Global { account: id, amount } = unit
                    && self.account(id).is_some_and(EscrowAccount::is_rolling)
                    && let (Some(mut lender), Some(borrower)) = (self.account(id).cloned(), borrowers.get_mut(&id))
                {
                    lender.lend_cooling(amount, spent_at, borrower);
                    self.put_account(id, lender);
                }
            }
        });
        borrowers.into_iter().for_each(|(id, account)| part.put_account(id, account));
        part
    }

    /// Adds the slots, escrow accounts, tallies and reports of `other`, which must hold none of this shard's slots.
    fn absorb(&mut self, other: &ShardState) {
        self.copy_slots(other, &other.share.slots);
        for tenant in &other.tenants {
            let number = self.number_of(&tenant.id) as usize;
            Arc::make_mut(&mut self.tenants[number].evidence).absorb(&tenant.evidence);
            self.tenants[number].departed.absorb(&tenant.departed);
            self.tenants[number].report.absorb(&tenant.report);
        }
        for (id, more) in other.accounts() {
            match self.account(id).cloned() {
                Some(own) => self.put_account(id, own.plus(more)),
                None if id.ordinal < self.closed_below(id.tenant, id.cap) => {
                    Arc::make_mut(&mut self.escrow).keep_past_of(id, more)
                }
                None => self.put_account(id, more.clone()),
            }
        }
    }

    /// Starts to hold `slots`, with the profiles and keys that `from` has in them. No quota applies. Log time, fence
    /// and feature level rise to those of `from`, so that they never go back for a customer.
    fn copy_slots(&mut self, from: &ShardState, slots: &Slots) {
        let mut renames = BTreeMap::new();
        for slot in slots.iter() {
            let entries = from.sorted_chunk(slot);
            self.reserve(slot, entries.len());
            for stored in entries {
                let mut entry = stored.entry().into_owned();
                let source = &from.tenants[entry.tenant as usize];
                let tenant = self.number_of(&source.id);
                let Symbols { names, words } = Arc::make_mut(&mut self.tenants[tenant as usize].symbols);
                let known = renames.entry(tenant).or_insert_with(|| vec![None; source.symbols.len()]);
                let rename = |symbol: Symbol| {
                    *known[symbol.0 as usize].get_or_insert_with(|| names.intern(source.symbols.name(symbol)))
                };
                entry.profile.rename(rename, |word| words.adopt(word, &source.symbols.words));
                self.put_entry(tenant, from.digest_of(&entry), &entry.customer, entry.profile);
            }
            for (tenant, kind) in from.tenants.iter().flat_map(|tenant| KeyKind::ALL.map(|kind| (tenant, kind))) {
                tenant.keys[kind as usize].in_slot(slot).for_each(|entry| self.put_key(&tenant.id, kind, entry));
            }
        }
        self.share.slots = self.share.slots.union(slots);
        self.advance(self.log_time.max(from.log_time));
        self.raise_fence(from.fence);
        self.raise_level(from.level);
    }

    /// Applies [`InteractionHistory::forfeit_units`] to every profile.
    pub(crate) fn forfeit_units(&mut self) {
        self.change_holders(InteractionHistory::forfeit_units);
    }

    /// Ends the shard's part in a handover. It takes back the slots of its outgoing parcel, unless `taken` has them.
    fn recall_parcel(&mut self, taken: &Slots, forfeited_through: u64) {
        let outgoing = std::mem::take(&mut self.parcels).outgoing;
        let wanted = outgoing.filter(|parcel| !taken.covers(&parcel.label.slots));
        if let Some(parcel) = wanted.and_then(|parcel| unpack(&parcel, forfeited_through)) {
            self.absorb(&parcel);
        }
    }

    /// Like [`ShardState::begin_generation`], for a survivor that may lag behind the shard map or a running handover.
    pub fn force_recover(
        &mut self,
        expected: &Expected,
        generation: u64,
        ledger: (&Ledger, ShardId),
        fence: Revision,
        spent_by: Timestamp,
    ) {
        self.conform(expected);
        self.begin_generation(generation, ledger, fence, spent_by);
        self.pack_again(expected, spent_by);
    }

    /// Makes the survivor of a forced recovery hold exactly the expected slots. The survivor may lag behind the shard
    /// map: it drops slots that the shard has given away, and takes slots that it lacks as empty.
    fn conform(&mut self, expected: &Expected) {
        let Expected { epoch, slots, outgoing, incoming, .. } = expected;
        self.recall_parcel(&Slots::none(), 0);
        let awaited = incoming.as_ref().filter(|_| self.share.epoch < *epoch);
        let none = Slots::none();
        let held = slots.union(outgoing.as_ref().unwrap_or(&none)).without(awaited.unwrap_or(&none));
        self.drop_slots(&self.share.slots.without(&held));
        self.share.slots = held;
        self.share.epoch = epoch - u64::from(awaited.is_some());
        self.parcels.forfeited_through = if awaited.is_some() { *epoch } else { 0 };
    }

    /// Packs the slots that a force-recovered donor still owes their recipient. The parcel has the loans of the lost one,
    /// as units that were spent at `spent_by`, so that a rolling cap gets them back after one window.
    fn pack_again(&mut self, expected: &Expected, spent_by: Timestamp) {
        let Some(outgoing) = &expected.outgoing else { return };
        let mut part = self.split_off(outgoing);
        for (id, amount) in &expected.loans {
            let Some(mut borrower) = part.account(*id).cloned() else { continue };
            borrower.borrow_spent(*amount, spent_by);
            part.put_account(*id, borrower);
        }
        self.pack(expected.epoch, &part);
    }
}

/// Divides the data of all shards of a stopped cluster anew, so that shard `i` holds `shares[i]` at `epoch`.
///
/// `states` are the shards in order. Slots move only to shards with higher numbers, so the last shard that has a slot
/// has its newest data. A slot that no shard has starts empty. If there are fewer shares than states, shard
/// `i % shares.len()` takes the escrow accounts and tallies of shard `i`, as in
/// [`Ledger::regroup`].
pub fn regroup(states: &mut Vec<ShardState>, shares: &[Slots], epoch: u64) {
    let forfeited_through = states.iter().map(|state| state.parcels.forfeited_through).max().unwrap_or(0);
    let mut taken = Slots::none();
    for state in states.iter_mut().rev() {
        state.recall_parcel(&taken, forfeited_through);
        state.drop_slots(&state.share.slots.intersection(&taken));
        taken = taken.union(&state.share.slots);
    }
    let key = states.first().map(|state| state.share.key).unwrap_or_default();
    states.resize_with(states.len().max(shares.len()), || ShardState::holding(key, Slots::none()));
    for donor in 0..states.len() {
        for (recipient, share) in shares.iter().enumerate().filter(|(recipient, _)| *recipient != donor) {
            let slots = states[donor].share.slots.intersection(share);
            if !slots.is_empty() {
                let part = states[donor].split_off(&slots);
                states[recipient].absorb(&part);
            }
        }
    }
    for (index, closed) in states.split_off(shares.len()).iter().enumerate() {
        states[index % shares.len()].absorb(closed);
    }
    for (state, share) in states.iter_mut().zip(shares) {
        (state.share.slots, state.share.epoch, state.parcels) = (share.clone(), epoch, Parcels::default());
    }
}

/// Decodes a complete parcel; `None` if it is damaged. Up to the epoch `forfeited_through`, it brings no units.
fn unpack(parcel: &Parcel, forfeited_through: u64) -> Option<ShardState> {
    let mut rest = &parcel.bytes[..];
    let pieces = std::iter::from_fn(|| {
        let (length, after) = rest.split_first_chunk()?;
        let piece;
        (piece, rest) = after.split_at_checked(u32::from_le_bytes(*length) as usize)?;
        Some(piece)
    });
    let mut state =
        (xxh3_64(&parcel.bytes) == parcel.label.checksum).then(|| ShardState::decode_chunks(pieces).ok())??;
    if parcel.label.epoch <= forfeited_through {
        state.forfeit_units();
        let emptied: Vec<_> = state.accounts().map(|(id, account)| (id, account.for_another_shard())).collect();
        emptied.into_iter().for_each(|(id, account)| state.put_account(id, account));
    }
    Some(state)
}
