//! The times at which attributes were written, so that a late `identify` overwrites no newer value (docs/adr/0070).
//!
//! Most profiles never get a dated write, and keep one time for all attributes.

use bincode::{Decode, Encode};
use xxhash_rust::xxh3::xxh3_64;

use crate::limits::WRITE_TIMES_PER_PROFILE;
use crate::profile::state::Profile;
use crate::profile::state::merges::Merges;
use crate::time::Timestamp;

/// The last write or removal of one attribute.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct WriteTime {
    /// XXH3-64 of the attribute's name.
    name: u64,
    at: Timestamp,
    is_from_page: bool,
}

impl WriteTime {
    /// Returns a write of the attribute `name`.
    pub(crate) fn new(name: &str, at: Timestamp, is_from_page: bool) -> Self {
        WriteTime { name: xxh3_64(name.as_bytes()), at, is_from_page }
    }

    /// Returns true if this write may replace the value that `last` wrote. Pages repeat old values under a new time, so a
    /// server's write wins over a page's, whatever their times.
    fn replaces(self, last: WriteTime) -> bool {
        (!self.is_from_page, self.at) >= (!last.is_from_page, last.at)
    }
}

impl Profile {
    /// Returns true if a call has written this profile, even if it gave no attributes.
    pub(crate) fn was_written(&self) -> bool {
        self.written_at != Timestamp::default()
    }

    /// Records the first write, which keeps a customer without any other data.
    pub(crate) fn note_creation(&mut self, now: Timestamp) {
        if !self.was_written() {
            self.written_at = now;
        }
    }

    /// Forgets that the end of its alias has created this customer, unless it has attributes or a later write.
    pub(crate) fn undo_creation_by_link_end(&mut self) {
        let link_end = self.merges().and_then(Merges::stored_link_end);
        if link_end == Some(self.written_at) && self.attributes.is_empty() {
            self.written_at = Timestamp::default();
        }
    }

    fn write_times(&self) -> &[WriteTime] {
        self.interactions.as_ref().map_or(&[], |history| &history.write_times)
    }

    /// Returns the last write of an attribute; `None` if it was never written. `is_stored` is true if it has a value.
    fn last_write(&self, name: u64, is_stored: bool) -> Option<WriteTime> {
        let own = self.write_times().binary_search_by_key(&name, |known| known.name);
        let shared = WriteTime { name, at: self.written_at, is_from_page: false };
        own.ok().map(|place| self.write_times()[place]).or(is_stored.then_some(shared))
    }

    fn put_write_time(&mut self, write: WriteTime) {
        let times = &mut self.interactions.get_or_insert_default().write_times;
        match times.binary_search_by_key(&write.name, |known| known.name) {
            Ok(place) => times[place] = write,
            Err(place) => times.insert(place, write),
        }
    }

    /// Records a dated write of an attribute. Returns false if the write must be skipped.
    pub(crate) fn admit_write(&mut self, write: WriteTime, is_stored: bool) -> bool {
        let is_admitted = self.last_write(write.name, is_stored).is_none_or(|last| write.replaces(last));
        if is_admitted {
            self.put_write_time(write);
        }
        is_admitted
    }

    /// Records that an undated call has written the attributes `names` at `now`.
    pub(crate) fn note_writes<'a>(&mut self, names: impl Iterator<Item = &'a str>, now: Timestamp) {
        for name in names {
            if self.write_times().is_empty() {
                self.written_at = now;
                return;
            }
            self.put_write_time(WriteTime::new(name, now, false));
        }
    }

    /// Records that a call has replaced all attributes at `now`.
    pub(crate) fn note_replacement(&mut self, now: Timestamp) {
        self.written_at = now;
        for write in self.interactions.iter_mut().flat_map(|history| &mut history.write_times) {
            (write.at, write.is_from_page) = (now, false);
        }
    }

    /// Adds the write times of the source of a merge. `stored` has the names of this profile's attributes, which keep
    /// their values and so their times.
    pub(crate) fn inherit_write_times(&mut self, source: &Profile, stored: &[&str]) {
        let stored: Vec<u64> = stored.iter().map(|name| xxh3_64(name.as_bytes())).collect();
        for write in source.write_times().iter().filter(|write| !stored.contains(&write.name)) {
            self.put_write_time(*write);
        }
        if !source.attributes.is_empty() || !self.was_written() {
            self.written_at = self.written_at.max(source.written_at);
        }
    }

    /// Drops the older half of the write times if there are too many. The shared time then covers their attributes.
    pub(crate) fn prune_write_times(&mut self) {
        let Some(history) = self.interactions.as_mut().filter(|of| of.write_times.len() > WRITE_TIMES_PER_PROFILE)
        else {
            return;
        };
        history.write_times.sort_by_key(|write| write.at);
        let dropped = history.write_times.drain(..history.write_times.len() - WRITE_TIMES_PER_PROFILE / 2);
        self.written_at = dropped.map(|write| write.at).fold(self.written_at, Ord::max);
        history.write_times.sort_by_key(|write| write.name);
    }
}
