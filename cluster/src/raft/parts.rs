//! Packs the pieces of a snapshot into messages. Each message costs a round trip, so small pieces share one. A large piece is cut.

use std::iter::Peekable;

use bincode::{Decode, Encode};

use crate::types::limits::SNAPSHOT_CHUNK_BYTES_MAX;

/// The maximum encoded size of a fragment's length, in bytes.
const LENGTH_BYTES: usize = 5;

/// The snapshot data in one message.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub(super) struct Fragments {
    /// One fragment for each piece. The first may continue a piece of the previous message.
    pub(super) list: Vec<Vec<u8>>,
    /// True if the last fragment's piece continues in the next message.
    pub(super) is_cut: bool,
    /// True if this is the last message of the snapshot.
    pub(super) is_last: bool,
}

impl Fragments {
    /// Returns an upper bound of the encoded size of the list.
    pub(super) fn bytes(&self) -> usize {
        self.list.iter().map(|fragment| LENGTH_BYTES + fragment.len()).sum()
    }

    /// Returns the snapshot pieces that end in this message. `partial` carries an incomplete piece to the next message.
    ///
    /// # Errors
    /// A piece is larger than a snapshot file can hold, or the snapshot ends within a piece.
    pub(super) fn join(self, partial: &mut Vec<u8>) -> Result<Vec<Vec<u8>>, &'static str> {
        let mut pieces = self.list;
        if let Some(first) = pieces.first_mut() {
            if partial.len() + first.len() > SNAPSHOT_CHUNK_BYTES_MAX {
                return Err("a chunk of the received snapshot exceeds the maximum size; report this as a bug");
            }
            partial.append(first);
            std::mem::swap(partial, first);
        }
        if self.is_cut {
            *partial = pieces
                .pop()
                .ok_or("a part of the received snapshot is empty, but marked as continued; report this as a bug")?;
        }
        if self.is_last && !partial.is_empty() {
            return Err("the received snapshot ends in the middle of a chunk; report this as a bug");
        }
        Ok(pieces)
    }
}

/// The sender's position in the pieces of a snapshot. Memory: two pieces and one message.
pub(super) struct Packer<I: Iterator> {
    pieces: Peekable<I>,
    /// The piece that was cut, and the number of its bytes that were packed.
    cut: Option<(Vec<u8>, usize)>,
}

impl<E, I: Iterator<Item = Result<Vec<u8>, E>>> Packer<I> {
    pub(super) fn new(pieces: I) -> Self {
        Packer { pieces: pieces.peekable(), cut: None }
    }

    /// Returns the snapshot data for the next message, at most `bytes_max` bytes.
    ///
    /// # Errors
    /// If a piece of the snapshot cannot be read.
    pub(super) fn pack(&mut self, bytes_max: usize) -> Result<Fragments, E> {
        let mut list = Vec::new();
        let mut room = bytes_max;
        while room > LENGTH_BYTES {
            let (piece, from) = match self.cut.take() {
                Some(cut) => cut,
                None => match self.pieces.next() {
                    Some(piece) => (piece?, 0),
                    None => break,
                },
            };
            let until = piece.len().min(from + room - LENGTH_BYTES);
            list.push(piece[from..until].to_vec());
            room -= LENGTH_BYTES + until - from;
            self.cut = (until < piece.len()).then_some((piece, until));
        }
        let is_cut = self.cut.is_some();
        Ok(Fragments { list, is_cut, is_last: !is_cut && self.pieces.peek().is_none() })
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn pieces_arrive_whole_and_only_the_last_message_has_room(
            pieces in vec(vec(any::<u8>(), 1..200), 0..40),
            bytes_max in 6..300_usize,
        ) {
            let mut packer = Packer::new(pieces.iter().cloned().map(Ok::<_, ()>));
            let mut arrived = Vec::new();
            let mut partial = Vec::new();
            let mut is_last = false;
            while !is_last {
                let fragments = packer.pack(bytes_max).unwrap();
                is_last = fragments.is_last;
                prop_assert!(fragments.bytes() <= bytes_max);
                prop_assert!(is_last || fragments.bytes() + LENGTH_BYTES >= bytes_max);
                arrived.extend(fragments.join(&mut partial).unwrap());
            }
            prop_assert_eq!(arrived, pieces);
        }
    }

    #[test]
    fn an_unreadable_piece_does_not_end_the_snapshot() {
        let mut packer = Packer::new([Ok(vec![1; 5]), Err("rot")].into_iter());
        assert!(!packer.pack(LENGTH_BYTES + 5).unwrap().is_last);
        assert_eq!(packer.pack(100), Err("rot"));
    }

    #[test]
    fn a_piece_without_an_end_is_refused() {
        let cut = |is_last| Fragments { list: vec![vec![1]], is_cut: true, is_last };
        assert_eq!(
            cut(true).join(&mut Vec::new()),
            Err("the received snapshot ends in the middle of a chunk; report this as a bug")
        );
        assert_eq!(
            cut(false).join(&mut vec![1; SNAPSHOT_CHUNK_BYTES_MAX]),
            Err("a chunk of the received snapshot exceeds the maximum size; report this as a bug")
        );
    }
}
