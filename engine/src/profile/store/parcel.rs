//! The parcels that a shard keeps during a handover.

use std::sync::Arc;

use crate::limits::PARCEL_PART_BYTES;
use crate::profile::command::handover::{ParcelLabel, ParcelPart};

/// A shard's part in the current handover.
#[derive(Clone, Debug, Default)]
pub(crate) struct Parcels {
    /// The slots that the shard has given up, until the recipient has them.
    pub(crate) outgoing: Option<Parcel>,
    /// The parts of a parcel that have arrived so far.
    pub(crate) incoming: Option<Parcel>,
    /// A parcel up to this epoch brings no units of global caps, because a lost generation of the shard may have used
    /// them.
    pub(crate) forfeited_through: u64,
}

/// The encoded data of some slots, or its first parts.
#[derive(Clone, Debug)]
pub(crate) struct Parcel {
    pub(crate) label: ParcelLabel,
    pub(crate) bytes: Arc<Vec<u8>>,
}

impl Parcel {
    /// Returns the part that starts at `offset`. It is empty past the end.
    pub(crate) fn part(&self, offset: u64) -> ParcelPart {
        let rest = usize::try_from(offset).ok().and_then(|offset| self.bytes.get(offset..)).unwrap_or_default();
        ParcelPart { label: self.label.clone(), offset, bytes: rest[..rest.len().min(PARCEL_PART_BYTES)].to_vec() }
    }

    /// Returns all parts, in order.
    pub(crate) fn parts(&self) -> impl Iterator<Item = ParcelPart> {
        (0..self.bytes.len() as u64).step_by(PARCEL_PART_BYTES).map(|offset| self.part(offset))
    }

    /// Adds `part` if it is the next one. The first part of another parcel replaces the collected parts.
    pub(crate) fn collect(collected: &mut Option<Parcel>, part: &ParcelPart) {
        match collected {
            Some(parcel) if parcel.label == part.label => {
                if parcel.bytes.len() as u64 == part.offset {
                    Arc::make_mut(&mut parcel.bytes).extend(&part.bytes);
                }
            }
            _ if part.offset == 0 && !part.bytes.is_empty() => {
                *collected = Some(Parcel { label: part.label.clone(), bytes: Arc::new(part.bytes.clone()) });
            }
            Some(_) | None => {}
        }
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.bytes.len() as u64 >= self.label.length
    }
}
