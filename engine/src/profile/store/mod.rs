//! A shard's storage: the committed state, the leader's overlay, and their encoding.

pub mod access;
pub mod attributes;
mod by_slot;
mod chunks;
pub(super) mod entry;
pub(super) mod escrow;
mod experiments;
pub mod handover;
pub mod key_table;
pub mod overlay;
mod parcel;
pub mod shard;
pub mod stored;
pub mod survey;
pub mod symbols;
pub mod usage;
mod writing;

/// Reads whole `parts` until there are `enough` items. Returns the items, and the first part that was not read.
pub(crate) fn read_page<P: Copy, I: Iterator>(
    parts: impl Iterator<Item = P>,
    enough: usize,
    read: impl Fn(P) -> I,
) -> (Vec<I::Item>, Option<P>) {
    let mut items = Vec::new();
    for part in parts {
        if items.len() >= enough {
            return (items, Some(part));
        }
        items.extend(read(part));
    }
    (items, None)
}
