//! Recovery at startup: rebuilds the index from the segment files, repairs a torn end, and refuses corruption.

use std::collections::BTreeMap;

use super::format::{self, Frame, Kind, RECORD_HEADER_BYTES, SegmentId};
use super::index::{Checkpoint, FramePosition, Index};
use super::scan::{Record, Scan, Unknown, Unreadable, scan};
use super::{Corruption, DroppedEnd, LogError, OnCorruption, OpenError};
use crate::ports::disk::{Disk, read_all_into};
use crate::types::limits::LOG_SEGMENT_BYTES_MAX;

/// The state recovered from disk.
pub(super) struct Recovered {
    pub(super) index: Index,
    /// Length of each segment.
    pub(super) segments: BTreeMap<u64, u64>,
    /// The log's id; `None` on an empty disk.
    pub(super) log_id: Option<u64>,
    /// Length of the last segment's header and checkpoint records, in bytes.
    pub(super) head_bytes: u64,
    pub(super) corruptions: Vec<Corruption>,
    pub(super) dropped: Option<DroppedEnd>,
}

pub(super) fn segment_name(segment: u64) -> String {
    format!("wal-{segment:020}.log")
}

fn segment_number(name: &str) -> Option<u64> {
    let number = name.strip_prefix("wal-")?.strip_suffix(".log")?.parse().ok()?;
    (segment_name(number) == name).then_some(number)
}

/// Reads all segments, cuts off a torn end and syncs the rest. Changes nothing if it refuses a corruption.
pub(super) fn recover(disk: &dyn Disk, on_corruption: OnCorruption) -> Result<Recovered, OpenError> {
    let numbers: Vec<u64> = disk.list()?.iter().filter_map(|name| segment_number(name)).collect();
    let mut found = Recovered {
        index: Index::default(),
        segments: BTreeMap::new(),
        log_id: None,
        head_bytes: 0,
        corruptions: Vec::new(),
        dropped: None,
    };
    let mut unfinished = None;
    let mut bytes = Vec::new();
    for (position, &segment) in numbers.iter().enumerate() {
        let sealed = position + 1 < numbers.len();
        read_all_into(disk, &segment_name(segment), LOG_SEGMENT_BYTES_MAX, &mut bytes)?;
        let scan = scan(&bytes, segment, sealed).map_err(|unknown| match unknown {
            Unknown::Version(version) => OpenError::Version { segment, version },
            Unknown::Kind(kind) => OpenError::Kind { segment, kind },
        })?;
        if let Some(Unreadable { offset, what }) = scan.unreadable {
            found.everyone(segment, offset, what);
        }
        found.check_sequence(segment, &scan);
        if scan.header.is_none() && scan.unreadable.is_none() {
            // A segment that was being begun. Alone it can only be the first: older ones go after a newer one's mark.
            if position == 0 && segment != 1 {
                found.everyone(segment, 0, "the only segment has no header");
            }
            unfinished = Some(segment);
        } else {
            found.replay(segment, &bytes, &scan);
            found.segments.insert(segment, scan.end);
            if let Some(end @ [_, ..]) = bytes.get(scan.end as usize..) {
                let is_padding = end.iter().all(|byte| *byte == 0);
                found.dropped = Some(DroppedEnd { segment, offset: scan.end, bytes: end.len() as u64, is_padding });
            }
        }
        if found.corruptions.iter().any(|corruption| corruption.group.is_none()) {
            break;
        }
    }
    found.corruptions.extend(found.index.corruptions());
    let acceptable = match on_corruption {
        OnCorruption::Refuse => found.corruptions.is_empty(),
        OnCorruption::Isolate => found.corruptions.iter().all(|corruption| corruption.group.is_some()),
    };
    if !acceptable {
        return Err(OpenError::Corrupt(found.corruptions));
    }
    found.repair(disk, unfinished)?;
    Ok(found)
}

impl Recovered {
    /// Records a corruption that cannot be attributed to a group, and so affects all groups.
    fn everyone(&mut self, segment: u64, offset: u64, what: &str) {
        self.corruptions.push(Corruption { segment, offset, group: None, what: what.to_owned() });
    }

    /// Checks that a segment belongs to the same log as the previous one, and follows it without a gap.
    fn check_sequence(&mut self, segment: u64, scan: &Scan) {
        let Some(header) = scan.header else { return };
        if self.log_id.is_some_and(|id| id != header.segment_id.log_id) {
            self.everyone(segment, 0, "the segment belongs to another log");
        }
        self.log_id = Some(header.segment_id.log_id);
        self.head_bytes = header.head_bytes;
        if let Some((&previous, &len)) = self.segments.last_key_value() {
            if previous + 1 != segment {
                self.everyone(segment, 0, &format!("the segments after {previous} are missing"));
            } else if len != header.previous_len {
                let what = format!("the segment has {len} bytes, but the next segment expects {}", header.previous_len);
                self.everyone(previous, len, &what);
            }
        }
    }

    fn replay(&mut self, segment: u64, bytes: &[u8], scan: &Scan) {
        for record in &scan.records {
            if let Err(reason) = self.replay_record(segment, bytes, record) {
                // Sound records that contradict each other: no byte is bad, and yet one of them is not ours.
                let group = Some(record.header.group);
                let corruption = Corruption { segment, offset: record.offset, group, what: reason.to_string() };
                self.index.note_rotten_checkpoint(record.header.group, corruption);
            }
        }
    }

    fn replay_record(&mut self, segment: u64, bytes: &[u8], record: &Record) -> Result<(), LogError> {
        let Record { offset, header, sound } = *record;
        let group = header.group;
        let index = header.index;
        let at = usize::try_from(offset).unwrap_or(usize::MAX);
        let payload = format::payload(bytes, at, &header).unwrap_or_default();
        let frame_bytes = u32::try_from(RECORD_HEADER_BYTES + header.payload_bytes).unwrap_or(u32::MAX);
        let place = FramePosition { segment, offset, frame_bytes };
        let corruption = |what: String| Corruption { segment, offset, group: Some(group), what };
        match header.kind {
            Kind::Entry if sound => self.index.append(group, index, place)?,
            Kind::Entry => {
                let corruption = corruption(format!("entry {index} has a wrong checksum"));
                self.index.note_rotten_entry(group, index, place, corruption)?;
            }
            Kind::State if sound => self.index.set_state(group, payload.to_vec()),
            Kind::State => self
                .index
                .note_rotten_state(group, corruption("a replica's state record has a wrong checksum".to_owned())),
            Kind::Truncate => self.index.truncate(group, index)?,
            Kind::Purge => self.index.purge(group, index),
            Kind::Destroy => self.index.destroy(group),
            Kind::Checkpoint if sound => match Checkpoint::read(payload) {
                Ok(checkpoint) => {
                    if !self.index.check_in(group, index, checkpoint) {
                        let what = "a checkpoint contradicts the earlier segments".to_owned();
                        self.index.note_rotten_checkpoint(group, corruption(what));
                    }
                }
                Err(error) => self.index.note_rotten_checkpoint(group, corruption(error.to_string())),
            },
            Kind::Checkpoint => {
                self.index.note_rotten_checkpoint(group, corruption("a checkpoint has a wrong checksum".to_owned()));
            }
        }
        Ok(())
    }

    /// Cuts off the torn end, removes an unfinished segment, and syncs the data, which may never have been synced.
    fn repair(&mut self, disk: &dyn Disk, unfinished: Option<u64>) -> Result<(), OpenError> {
        if let Some(dropped) = &self.dropped {
            disk.truncate(&segment_name(dropped.segment), dropped.offset)?;
        }
        if let Some((&last, _)) = self.segments.last_key_value() {
            disk.sync_data(&segment_name(last))?;
        }
        if let Some(segment) = unfinished {
            disk.remove(&segment_name(segment))?;
        }
        disk.sync_dir()?;
        Ok(())
    }
}

/// Reads one entry's payload and verifies its checksum.
pub(super) fn read_entry(
    disk: &dyn Disk,
    log_id: u64,
    place: FramePosition,
    expected: (super::GroupId, u64),
) -> Result<Vec<u8>, LogError> {
    let name = segment_name(place.segment);
    let mut frame = vec![0; place.frame_bytes as usize];
    let read = disk.read_at(&name, place.offset, &mut frame).map_err(LogError::Read)?;
    let segment_id = SegmentId { log_id, segment: place.segment };
    if let Frame::Record(header) = format::parse_frame(&frame[..read], segment_id, place.offset)
        && (header.group, header.index) == expected
    {
        return Ok(frame.split_off(RECORD_HEADER_BYTES));
    }
    let what = format!("entry {} is damaged", expected.1);
    let group = Some(expected.0);
    Err(LogError::Corrupt(Corruption { segment: place.segment, offset: place.offset, group, what }))
}
