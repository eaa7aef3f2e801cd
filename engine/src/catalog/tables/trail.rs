//! The audit trail: the author, time, subject and previous value of each change. It is a chain in which every entry
//! seals all earlier entries (docs/adr/0031).

use std::collections::VecDeque;
use std::sync::Arc;

use bincode::{Decode, Encode};
use sha2::{Digest, Sha256};

use crate::catalog::kinds::EntityKind;
use crate::codec;
use crate::fields::record::choice;
use crate::keys::Revision;
use crate::limits::{TRAIL_BYTES_MAX, TRAIL_ENTRIES_MAX};
use crate::time::Timestamp;
use crate::value::Value;

choice! {
    /// The action that an audit entry records.
    pub enum Action {
        /// The subject was created.
        Create => "create",
        /// Fields of the subject were replaced.
        Update => "update",
        /// The subject was deleted.
        Delete => "delete",
        /// A flow's draft became its next version, or a change set was published.
        Publish => "publish",
        /// An earlier version of a flow became its newest.
        Rollback => "rollback",
        /// The secret of an API key was replaced.
        Rotate => "rotate",
    }
}

/// An entry of the audit trail, which records one accepted change to a catalog.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct TrailEntry {
    /// The entry's sequence number, from 1 and without gaps.
    pub number: u64,
    /// The catalog revision of the change. One revision may have several entries.
    pub revision: Revision,
    /// Time of the change, in cluster time.
    pub at: Timestamp,
    /// The author: the name of an API key, `jwt:` followed by the subject of a token, or a system component.
    pub actor: String,
    /// Id of the author's API key, if there was one.
    pub key: Option<String>,
    /// The action performed.
    pub action: Action,
    /// The kind of subject: the path segment of an entity kind, `rows`, `settings`, `quotas`, `api-keys`, `change-sets`,
    /// `suppressions` or `tenants`.
    pub kind: String,
    /// The subject's id.
    pub id: String,
    /// The kind and id of each other entity that the same command changed. Long lists are truncated.
    pub also: Vec<(EntityKind, String)>,
    /// The old values of the fields that changed.
    pub before: Value,
    /// The new values of the fields that changed.
    pub after: Value,
    /// The hash of the previous entry. All zeros for the first entry.
    pub previous: [u8; 32],
}

impl TrailEntry {
    /// Returns the SHA-256 hash of the entry, which includes the hash of the previous entry.
    pub fn hash(&self) -> [u8; 32] {
        Sha256::digest(codec::encode(self)).into()
    }
}

/// A tenant's audit trail: the count and hash chain of all changes, and the newest entries.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Trail {
    pub(crate) count: u64,
    pub(crate) head: [u8; 32],
    /// The number and encoded bytes of each retained entry. Decoded entries would take about 15 times the memory.
    entries: VecDeque<(u64, Arc<[u8]>)>,
    bytes: usize,
}

impl Trail {
    /// Returns the number of changes and the hash of the last one.
    pub fn head(&self) -> (u64, [u8; 32]) {
        (self.count, self.head)
    }

    /// Returns the retained entries with a number above `number`, oldest first. O(log n + entries taken).
    pub fn after(&self, number: u64) -> impl Iterator<Item = Arc<TrailEntry>> {
        let newer = self.entries.range(self.entries.partition_point(|(known, _)| *known <= number)..);
        newer.map(|(_, bytes)| codec::decode("an audit entry", bytes).expect("it was encoded here"))
    }

    /// Creates a trail with this count and last hash, but without entries.
    pub(crate) fn resumed(count: u64, head: [u8; 32]) -> Self {
        Trail { count, head, ..Trail::default() }
    }

    /// Appends a stored entry without changing the count or the last hash.
    pub(crate) fn restore(&mut self, entry: &TrailEntry) {
        let bytes = codec::encode(entry);
        self.bytes += bytes.len();
        self.entries.push_back((entry.number, bytes.into()));
    }

    /// Appends an entry, and drops the oldest entries if the trail is full.
    pub(crate) fn add(&mut self, entry: TrailEntry) {
        (self.count, self.head) = (entry.number, entry.hash());
        self.restore(&entry);
        // The newest stays, however large: whoever looks after each change misses none.
        while self.entries.len() > 1 && (self.entries.len() > TRAIL_ENTRIES_MAX || self.bytes > TRAIL_BYTES_MAX) {
            let Some((_, first)) = self.entries.pop_front() else { break };
            self.bytes -= first.len();
        }
    }
}
