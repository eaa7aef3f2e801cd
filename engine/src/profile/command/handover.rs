//! The commands that move hash slots from one shard to another (docs/adr/0061).

use bincode::{Decode, Encode};

use crate::budget::message::AccountId;
use crate::profile::slots::Slots;

/// A shard's step in a handover. A step that is repeated or comes too late changes nothing.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum HandoverStep {
    /// At the donor: stop serving its highest slots, and keep their data as a parcel.
    Pack {
        /// The epoch of the handover.
        epoch: u64,
        /// The number of slots to pack. The donor's leader lowers it before it proposes the step, if they hold much data.
        slots: u16,
    },
    /// At the recipient: add a part of the parcel. With the last part, the recipient starts to serve the slots.
    Receive(ParcelPart),
    /// At the donor: drop the parcel, because the recipient has it.
    Discard {
        /// The epoch of the handover.
        epoch: u64,
    },
}

/// The description of a parcel: the encoded data of the slots that one handover moves.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ParcelLabel {
    /// The epoch of the handover.
    pub epoch: u64,
    /// The slots in the parcel.
    pub slots: Slots,
    /// The units of rolling global caps that the parcel takes from its donor, by account.
    pub loans: Vec<(AccountId, u64)>,
    /// The size of the parcel, in bytes.
    pub length: u64,
    /// XXH3-64 of the parcel. A force-recovered donor packs other bytes under the same epoch.
    pub checksum: u64,
}

/// A range of a parcel's bytes.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ParcelPart {
    /// The parcel that the bytes belong to.
    pub label: ParcelLabel,
    /// The position of the first byte in the parcel.
    pub offset: u64,
    /// The bytes of this part.
    pub bytes: Vec<u8>,
}
