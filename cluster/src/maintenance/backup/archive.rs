//! The file of a backup.
//!
//! ```text
//! file   = magic "PROFBKUP", block*, footer
//! block  = length u32 (never 0), crc32c u32, bytes
//! footer = 0 u32, xxh3-128 of everything before it
//! ```
//!
//! The first block is the format number and the [`Manifest`]; then come the groups, the catalog's first: a [`GroupHead`], and as many pieces of state as
//! it says. All numbers are little endian. Written and read in one pass, so that it can come from a network and go into a pipe.

use std::io::Read;

use bincode::{Decode, Encode};
use proffer_engine::codec::{self, DecodeError};
use proffer_engine::level::Level;
use proffer_engine::profile::command::Position;
use proffer_engine::time::Timestamp;
use xxhash_rust::xxh3::Xxh3;

use crate::types::format::{FORMAT, MIGRATION};
use crate::types::founding::Founding;
use crate::types::group::Group;
use crate::types::limits::SNAPSHOT_CHUNK_BYTES_MAX;
use crate::types::remedy;

const MAGIC: [u8; 8] = *b"PROFBKUP";
const PREFIX_BYTES: usize = 8;
const HASH_BYTES: usize = 16;

/// Identifies the cluster and the time of a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(super) struct Manifest {
    pub(super) founding: Founding,
    /// Cluster time when the first group's snapshot was taken.
    pub(super) taken_at: Timestamp,
}

/// The header that precedes a group's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(super) struct GroupHead {
    pub(super) group: Group,
    /// The position of the last log entry that the group's state includes.
    pub(super) position: Position,
    /// Number of pieces that follow.
    pub(super) pieces: u64,
}

/// The reason why a file is not a valid backup.
#[derive(Debug, thiserror::Error)]
pub enum ArchiveError {
    /// The file cannot be read.
    #[error("cannot read the backup: {0}")]
    Io(#[from] std::io::Error),
    /// The file was damaged after it was written.
    #[error("the file is not a valid backup: {0}; use another copy, or take a new backup")]
    Corrupt(String),
    /// The groups' snapshots are inconsistent with each other: leaders changed, or a profile was being merged.
    #[error("the backup is inconsistent: {0}; take a new backup")]
    Torn(String),
    /// An older build wrote the file. Holds its format number.
    #[error(
        "this backup has format {0}, and this build reads format {FORMAT}. \
         Restore it with the older build that wrote it. {MIGRATION}"
    )]
    OlderFormat(u8),
    /// A newer build wrote the file. Holds its format number.
    #[error("this backup has format {0}, and this build reads format {FORMAT}: use the newer build that wrote it")]
    NewerFormat(u8),
    /// The cluster had a higher feature level than this release supports.
    #[error("this backup requires feature level {0}; restore it with the release that wrote it, or a newer one")]
    Newer(Level),
    /// A part cannot be decoded.
    #[error(
        "this backup cannot be read, perhaps because a newer release wrote it: {}; \
         use the release that wrote it; if that is this release, report this as a bug, and use another backup",
        remedy::cause_of(.0)
    )]
    Unreadable(#[from] DecodeError),
}

fn corrupt(what: &str) -> ArchiveError {
    ArchiveError::Corrupt(what.to_owned())
}

/// Encodes a backup file, block by block.
pub(super) struct Writer {
    hash: Xxh3,
}

impl Writer {
    /// Returns a new writer and the file's first bytes: the magic and the manifest.
    pub(super) fn begin(manifest: &Manifest) -> (Writer, Vec<u8>) {
        let mut writer = Writer { hash: Xxh3::new() };
        writer.hash.update(&MAGIC);
        let manifest = writer.block(&[&[FORMAT], &codec::encode(manifest)[..]].concat());
        (writer, [&MAGIC[..], &manifest].concat())
    }

    /// Returns `bytes` framed as the next block. `bytes` must not be empty.
    pub(super) fn block(&mut self, bytes: &[u8]) -> Vec<u8> {
        let length = u32::try_from(bytes.len()).expect("pieces are far smaller");
        let block = [&length.to_le_bytes()[..], &crc32c::crc32c(bytes).to_le_bytes(), bytes].concat();
        self.hash.update(&block);
        block
    }

    /// Returns the file's footer.
    pub(super) fn finish(mut self) -> Vec<u8> {
        let end = [0; 4];
        self.hash.update(&end);
        [&end[..], &self.hash.digest128().to_le_bytes()].concat()
    }
}

/// One group's state in a backup.
pub(super) struct GroupSnapshot {
    pub(crate) group: Group,
    pub(crate) position: Position,
    pub(crate) pieces: Vec<Vec<u8>>,
}

/// Reads a backup in one pass, holding one group's state in memory at a time.
pub(super) struct Reader<R> {
    from: R,
    hash: Xxh3,
    pub(super) manifest: Manifest,
}

impl<R: Read> Reader<R> {
    /// Opens a backup by reading its magic and manifest.
    pub(super) fn open(mut from: R) -> Result<Self, ArchiveError> {
        let mut magic = [0; MAGIC.len()];
        let is_whole = read_whole(&mut from, &mut magic)?;
        if !is_whole || magic != MAGIC {
            return Err(corrupt("the backup header is missing"));
        }

        let mut hash = Xxh3::new();
        hash.update(&magic);
        let block = next_block(&mut from, &mut hash)?.ok_or_else(|| corrupt("the backup's manifest is missing"))?;
        let manifest = match block.as_slice() {
            [FORMAT, manifest @ ..] => codec::decode("a backup's manifest", manifest)?,
            [format @ ..FORMAT, ..] => return Err(ArchiveError::OlderFormat(*format)),
            [format, ..] => return Err(ArchiveError::NewerFormat(*format)),
            [] => return Err(corrupt("the backup's manifest is empty")),
        };
        Ok(Reader { from, hash, manifest })
    }

    /// Returns the next group; `None` once the whole file is read and its checksum is verified.
    pub(super) fn next(&mut self) -> Result<Option<GroupSnapshot>, ArchiveError> {
        let Some(head) = next_block(&mut self.from, &mut self.hash)? else {
            let mut stated = [0; HASH_BYTES];
            if !read_whole(&mut self.from, &mut stated)? || stated != self.hash.digest128().to_le_bytes() {
                return Err(corrupt("the file's checksum does not match its data"));
            }
            if read_whole(&mut self.from, &mut [0])? {
                return Err(corrupt("the file has extra data after the end of the backup"));
            }
            return Ok(None);
        };
        let GroupHead { group, position, pieces: count } = codec::decode("a part of a backup", &head)?;
        let mut pieces = Vec::new();
        for _ in 0..count {
            let piece = next_block(&mut self.from, &mut self.hash)?;
            pieces.push(piece.ok_or_else(|| corrupt("blocks of a shard or of the catalog are missing"))?);
        }
        Ok(Some(GroupSnapshot { group, position, pieces }))
    }
}

/// Reads the next block and returns its bytes; `None` at the footer.
fn next_block(from: &mut impl Read, hash: &mut Xxh3) -> Result<Option<Vec<u8>>, ArchiveError> {
    let mut prefix = [0; PREFIX_BYTES];
    let (length, crc) = prefix.split_at_mut(PREFIX_BYTES / 2);
    if !read_whole(from, length)? {
        return Err(corrupt("the file is truncated"));
    }
    hash.update(length);

    let length = u32::from_le_bytes(length.try_into().expect("half of eight")) as usize;
    if length == 0 {
        return Ok(None);
    }
    if length > SNAPSHOT_CHUNK_BYTES_MAX {
        return Err(corrupt("a block exceeds the maximum size"));
    }

    let mut block = vec![0; length];
    if !read_whole(from, crc)? || !read_whole(from, &mut block)? {
        return Err(corrupt("the file is truncated"));
    }
    if crc != crc32c::crc32c(&block).to_le_bytes() {
        return Err(corrupt("a block has a wrong checksum"));
    }

    hash.update(crc);
    hash.update(&block);
    Ok(Some(block))
}

/// Fills `buffer`. Returns false if the input ends first.
fn read_whole(from: &mut impl Read, buffer: &mut [u8]) -> Result<bool, ArchiveError> {
    match from.read_exact(buffer) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == std::io::ErrorKind::UnexpectedEof => Ok(false),
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use proffer_engine::keys::ShardId;
    use proffer_engine::profile::command::Leader;

    use super::*;

    #[test]
    fn a_backup_of_another_format_is_refused_with_the_remedy() {
        for (format, remedy) in [(FORMAT - 1, MIGRATION), (FORMAT + 1, "use the newer build")] {
            let file = [&MAGIC[..], &Writer { hash: Xxh3::new() }.block(&[format, 1, 2])].concat();
            let error = Reader::open(&file[..]).err().unwrap().to_string();
            assert!(error.contains(remedy), "{error}");
        }
    }

    const POSITION: Position = Position { leader: Leader { term: 4, replica: 5 }, index: 300 };

    fn archive() -> Vec<u8> {
        let (mut writer, mut bytes) =
            Writer::begin(&Manifest { founding: Founding::new([9; 16], 1), taken_at: Timestamp(5) });
        for (group, pieces) in [(Group::Meta, vec![&b"one"[..], b"two"]), (Group::Shard(ShardId(0)), Vec::new())] {
            let head = GroupHead { group, position: POSITION, pieces: pieces.len() as u64 };
            bytes.extend(writer.block(&codec::encode(&head)));
            pieces.into_iter().for_each(|piece| bytes.extend(writer.block(piece)));
        }
        bytes.extend(writer.finish());
        bytes
    }

    fn read(bytes: &[u8]) -> Result<Vec<(Group, Vec<Vec<u8>>)>, ArchiveError> {
        let mut reader = Reader::open(bytes)?;
        let mut parts = Vec::new();
        while let Some(part) = reader.next()? {
            assert_eq!(part.position, POSITION);
            parts.push((part.group, part.pieces));
        }
        Ok(parts)
    }

    #[test]
    fn a_backup_keeps_its_bytes() {
        let hex: String = archive().iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(hex, GOLDEN.concat().replace(' ', ""));
    }

    const GOLDEN: [&str; 6] = [
        "50524f46424b5550 14000000 8dc77652 53 09090909090909090909090909090909 01 00 0a",
        "07000000 fcdcec37 00 04 05 fb2c01 02",
        "03000000 e9b2942a 6f6e65",
        "03000000 a3b3d852 74776f",
        "08000000 cb09fda8 01 00 04 05 fb2c01 00",
        "00000000 a56867ba224a036a6d6b44e791af8b91",
    ];

    #[test]
    fn what_was_written_is_read_and_no_other_byte_will_do() {
        let bytes = archive();
        let parts = [(Group::Meta, vec![b"one".to_vec(), b"two".to_vec()]), (Group::Shard(ShardId(0)), Vec::new())];
        assert_eq!(read(&bytes).unwrap(), parts);
        for at in 0..bytes.len() {
            for bit in 0..8 {
                let mut rotten = bytes.clone();
                rotten[at] ^= 1 << bit;
                assert!(read(&rotten).is_err(), "bit {bit} of byte {at}");
            }
            assert!(read(&bytes[..at]).is_err(), "cut after {at} bytes");
        }
        assert!(read(&[&bytes[..], &[0]].concat()).is_err());
    }
}
