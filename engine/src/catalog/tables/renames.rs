//! Remembers the former names of channels, offers and categories, because opt-outs do not follow a name.
//! It also remembers the categories of deleted offers.

use xxhash_rust::xxh3::xxh3_64;

use crate::catalog::kinds::{AnyEntity, EntityKind};
use crate::catalog::tables::history::Replaced;
use crate::catalog::tables::table::{SharedMap, SharedSet};
use crate::catalog::tenant::TenantCatalog;
use crate::codec;

/// Maximum number of former names of one id. The oldest is forgotten first.
const NAMES_MAX: usize = 8;
/// Maximum number of ids that one lookup reads.
const HOLDERS_READ_MAX: usize = 64;

impl EntityKind {
    /// The kinds that a customer can opt out of.
    pub const WITH_OPT_OUTS: [EntityKind; 3] = [EntityKind::Channel, EntityKind::Category, EntityKind::Offer];
}

/// The hashes of former names. Like opt-outs, they outlast a deletion, because the id may return.
#[derive(Clone, Debug, Default)]
pub(crate) struct Renames {
    /// The hashes of each renamed entity, newest first. The [`category_entry`] of a deleted offer has that of its
    /// category's id.
    pub(crate) by_id: SharedMap<(EntityKind, String), Vec<u64>>,
    by_hash: SharedSet<(u64, String)>,
}

fn hash_of(kind: EntityKind, name: &str) -> u64 {
    xxh3_64(&codec::encode(&(kind, name.trim().to_lowercase())))
}

/// Returns the entry that holds the category of a deleted offer. No offer has such an id.
fn category_entry(offer: &str) -> String {
    format!("category of {offer}")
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

    /// Remembers the category of a deleted offer, whose id may return.
    pub(crate) fn note_last_category(&mut self, deleted: &AnyEntity) {
        let AnyEntity::Offer(row) = deleted else { return };
        let category = row.body.category_id.as_ref().map_or("", |id| &id.0);
        self.remember_hash(EntityKind::Offer, &category_entry(&row.id), hash_of(EntityKind::Offer, category), None);
    }

    fn remember_hash(&mut self, kind: EntityKind, id: &str, former: u64, current: Option<u64>) {
        let known = self.renames.by_id.get(&(kind, id.to_owned())).cloned().unwrap_or_default();
        let mut hashes = vec![former];
        hashes.extend(known.iter().filter(|hash| **hash != former && Some(**hash) != current).take(NAMES_MAX - 1));

        self.renames.set(kind, id, hashes);
        self.history.replace(Replaced::Renames(kind, id.to_owned(), known));
    }

    /// Returns the id of the existing category that an offer had when it was last deleted. O(categories).
    pub(crate) fn former_category(&self, offer: &str) -> Option<&str> {
        let hash = self.renames.by_id.get(&(EntityKind::Offer, category_entry(offer)))?.first()?;
        self.categories().iter().map(|row| row.id.as_str()).find(|id| hash_of(EntityKind::Offer, id) == *hash)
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
