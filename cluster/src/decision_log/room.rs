//! Keeps the decision log within its age and size, and gives its disk space to the node's other files.

use std::sync::Arc;

use proffer_engine::time::Timestamp;

use super::{DecisionLog, Stream, StreamLog, lock};
use crate::ports::disk::{Disk, DiskError};

/// The size of one kind of stream, and its stream with the oldest segment.
#[derive(Default)]
struct KindUsage {
    bytes: u64,
    oldest: Option<(Timestamp, Arc<StreamLog>)>,
}

impl Stream {
    /// Returns the stream's place in [`DecisionLog::usage_by_kind`].
    fn kind(self) -> usize {
        usize::from(self >= Stream::Spool) + usize::from(self >= Stream::Traces)
    }
}

impl DecisionLog {
    /// Returns the use of the shards' streams, of the spool and of the traces. Blocks.
    fn usage_by_kind(&self) -> [KindUsage; 3] {
        let mut kinds: [KindUsage; 3] = Default::default();
        for (stream, log) in self.all_streams() {
            let kind = &mut kinds[stream.kind()];
            let (bytes, oldest) = lock(&log.segments).usage();
            kind.bytes += bytes;
            if let Some(oldest) =
                oldest.filter(|own| bytes > 0 && kind.oldest.as_ref().is_none_or(|(other, _)| own < other))
            {
                kind.oldest = Some((oldest, log));
            }
        }
        kinds
    }

    /// Drops the oldest segment of the largest kind of stream, so that no kind can push out another. Returns false if
    /// there is none. Blocks.
    pub(super) fn drop_oldest(&self) -> bool {
        let largest = self.usage_by_kind().into_iter().max_by_key(|kind| kind.bytes).and_then(|kind| kind.oldest);
        largest.is_some_and(|(_, stream)| lock(&stream.segments).drop_oldest().is_ok())
    }

    /// Returns the size that the log may have now: its limit, and at most half of the space that other files leave.
    fn bytes_max(&self) -> u64 {
        self.disk.free_bytes().map_or(u64::MAX, |free| free.midpoint(self.bytes())).min(self.retention.bytes)
    }

    /// Drops the segments that are too old, or that exceed the log's size. Blocks.
    pub(super) fn trim(&self, now: Option<Timestamp>) {
        if let Some(since) = now.map(|now| self.kept_since(now)) {
            for (_, stream) in self.all_streams() {
                let mut segments = lock(&stream.segments);
                while segments.usage().1.is_some_and(|oldest| oldest < since) && segments.drop_oldest().is_ok() {}
            }
        }
        while self.bytes() > self.bytes_max() && self.drop_oldest() {}
    }

    /// Returns the time that a segment from another node must reach, or else it would soon be dropped again. Blocks.
    pub(crate) fn copies_since(&self, stream: Stream, now: Timestamp) -> Timestamp {
        let KindUsage { bytes, oldest } = &self.usage_by_kind()[stream.kind()];
        if self.bytes() < self.bytes_max() / 8 * 7 || *bytes < self.bytes_max() / 4 {
            return self.kept_since(now);
        }
        oldest.as_ref().map_or(Timestamp::FOREVER, |(time, _)| time.plus_ms(1).max(self.kept_since(now)))
    }

    /// Returns the node's disk, which drops the oldest log instead of failing when it is full.
    pub(crate) fn yielding_disk(self: &Arc<Self>) -> Arc<dyn Disk> {
        Arc::new(YieldingDisk(Arc::clone(self)))
    }
}

struct YieldingDisk(Arc<DecisionLog>);

impl YieldingDisk {
    fn append_with(&self, name: &str, append: impl Fn(&dyn Disk) -> Result<(), DiskError>) -> Result<(), DiskError> {
        let length = self.len(name)?;
        loop {
            match append(&*self.0.disk) {
                Err(DiskError::Full { .. }) if self.0.drop_oldest() => self.truncate(name, length)?,
                result => return result,
            }
        }
    }
}

impl Disk for YieldingDisk {
    fn create(&self, name: &str) -> Result<(), DiskError> {
        loop {
            match self.0.disk.create(name) {
                Err(DiskError::Full { .. }) if self.0.drop_oldest() => {}
                result => return result,
            }
        }
    }

    fn append(&self, name: &str, bytes: &[u8]) -> Result<(), DiskError> {
        self.append_with(name, |disk| disk.append(name, bytes))
    }

    fn append_padded(&self, name: &str, bytes: &[u8]) -> Result<(), DiskError> {
        self.append_with(name, |disk| disk.append_padded(name, bytes))
    }

    fn len(&self, name: &str) -> Result<u64, DiskError> {
        self.0.disk.len(name)
    }

    fn read_at(&self, name: &str, offset: u64, buffer: &mut [u8]) -> Result<usize, DiskError> {
        self.0.disk.read_at(name, offset, buffer)
    }

    fn truncate(&self, name: &str, len: u64) -> Result<(), DiskError> {
        self.0.disk.truncate(name, len)
    }

    fn sync_data(&self, name: &str) -> Result<(), DiskError> {
        self.0.disk.sync_data(name)
    }

    fn rename(&self, from: &str, to: &str) -> Result<(), DiskError> {
        self.0.disk.rename(from, to)
    }

    fn remove(&self, name: &str) -> Result<(), DiskError> {
        self.0.disk.remove(name)
    }

    fn close(&self, name: &str) {
        self.0.disk.close(name);
    }

    fn sync_dir(&self) -> Result<(), DiskError> {
        self.0.disk.sync_dir()
    }

    fn list(&self) -> Result<Vec<String>, DiskError> {
        self.0.disk.list()
    }

    fn free_bytes(&self) -> Option<u64> {
        self.0.disk.free_bytes()
    }
}
