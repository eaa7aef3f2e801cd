//! Remembers the former names of channels, offers and categories, because opt-outs do not follow a name.
//! It also remembers the former channels of the keys by which requests ask for placements and activities.

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::catalog::kinds::{AnyEntity, EntityKind};
use crate::catalog::tables::history::Replaced;
use crate::catalog::tables::table::{SharedMap, SharedSet};
use crate::catalog::tenant::TenantCatalog;

/// Maximum number of former names of one id. The oldest is forgotten first.
const NAMES_MAX: usize = 8;
/// Maximum number of ids that one lookup reads.
const HOLDERS_READ_MAX: usize = 64;

impl EntityKind {
    /// The kinds that a customer can opt out of.
    pub const WITH_OPT_OUTS: [EntityKind; 3] = [EntityKind::Channel, EntityKind::Category, EntityKind::Offer];
}

impl AnyEntity {
    /// Returns the key by which requests ask for a placement or an activity.
    pub(crate) fn request_key(&self) -> Option<&str> {
        if let AnyEntity::Placement(row) = self {
            return row.body.key.as_deref();
        }

        let AnyEntity::Activity(row) = self else { return None };
        row.body.key.as_deref()
    }
}

/// The hashes of former names. Like opt-outs, they outlast a deletion, because the id may return.
#[derive(Clone, Debug, Default)]
pub(crate) struct Renames {
    /// The hashes of each renamed entity, newest first. The key of a placement or an activity has those of its channels' ids.
    pub(crate) by_id: SharedMap<(EntityKind, String), Vec<u64>>,
    by_hash: SharedSet<(u64, String)>,
}

fn hash_of(kind: EntityKind, name: &str) -> u64 {
    xxh3_64_with_seed(name.trim().to_lowercase().as_bytes(), kind as u64)
}

impl Renames {
    /// Replaces the hashes of one entity.
    pub(crate) fn set(&mut self, kind: EntityKind, id: &str, hashes: Vec<u64>) {
        let key = (kind, id.to_owned());
        for hash in self.by_id.remove_cow(&key).unwrap_or_default() {
            self.by_hash.remove_cow(&(hash, id.to_owned()));
        }

        for hash in &hashes {
            self.by_hash.insert_cow((*hash, id.to_owned()));
        }
        if !hashes.is_empty() {
            self.by_id.insert_cow(key, hashes);
        }
    }
}

impl TenantCatalog {
    /// Remembers the `old` name of an entity, if it differs from the `new` one, which is empty after a deletion.
    pub(crate) fn note_rename(&mut self, kind: EntityKind, id: &str, old: &str, new: &str) {
        if old == new || !EntityKind::WITH_OPT_OUTS.contains(&kind) {
            return;
        }

        self.remember_hash(kind, id, hash_of(kind, old), Some(hash_of(kind, new)));
    }

    /// Remembers the channel of a placement or an activity that gives up its key, for which requests may go on asking.
    pub(crate) fn note_freed_key(&mut self, old: &AnyEntity, new: Option<&AnyEntity>) {
        let Some(key) = old.request_key().filter(|key| new.and_then(AnyEntity::request_key) != Some(key)) else {
            return;
        };
        if let Some(hash) = self.channel_of_slot(old).map(|channel| hash_of(old.kind(), channel)) {
            self.remember_hash(old.kind(), key, hash, None);
        }
    }

    fn remember_hash(&mut self, kind: EntityKind, id: &str, former: u64, current: Option<u64>) {
        let known = self.renames.by_id.get(&(kind, id.to_owned())).cloned().unwrap_or_default();
        let mut hashes = vec![former];
        hashes.extend(known.iter().filter(|hash| **hash != former && Some(**hash) != current).take(NAMES_MAX - 1));

        self.renames.set(kind, id, hashes);
        self.history.replace(Replaced::Renames(kind, id.to_owned(), known));
    }

    /// Returns the id of the channel of a placement or an activity.
    pub(crate) fn channel_of_slot<'a>(&'a self, entity: &'a AnyEntity) -> Option<&'a str> {
        if let AnyEntity::Placement(row) = entity {
            return Some(&row.body.channel_id.0);
        }

        let AnyEntity::Activity(row) = entity else { return None };
        Some(&self.placements().by_id(&row.body.placement_id.0)?.body.channel_id.0)
    }

    /// Returns the id of the existing channel on which the key of a placement or an activity was last given up. O(channels).
    pub(crate) fn former_channel(&self, entity: &AnyEntity) -> Option<&str> {
        let kind = entity.kind();
        let hash = self.renames.by_id.get(&(kind, entity.request_key()?.to_owned()))?.first()?;
        self.channels().iter().map(|row| row.id.as_str()).find(|id| hash_of(kind, id) == *hash)
    }

    /// Returns the id of an existing channel, offer or category that once had `name`, in any case. O(log renames).
    pub fn former_holder(&self, kind: EntityKind, name: &str) -> Option<&str> {
        self.holders(hash_of(kind, name)).find(|id| self.has_id(kind, id))
    }

    /// Returns the id of a deleted channel that once had `name`. O(log renames).
    pub(crate) fn deleted_channel(&self, name: &str) -> Option<&str> {
        self.holders(hash_of(EntityKind::Channel, name)).find(|id| !self.has_id(EntityKind::Channel, id))
    }

    fn holders(&self, hash: u64) -> impl Iterator<Item = &str> {
        let holders = self.renames.by_hash.range((hash, String::new())..).take_while(move |(other, _)| *other == hash);
        holders.take(HOLDERS_READ_MAX).map(|(_, id)| id.as_str())
    }
}
