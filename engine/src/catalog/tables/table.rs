//! One kind of entity: rows by key, found by id and by name.

use std::collections::BTreeMap;
use std::sync::Arc;

use immutable_chunkmap::map::Map;
use immutable_chunkmap::set::Set;
use xxhash_rust::xxh3::xxh3_64;

use crate::catalog::tables::by_key::ByKey;
use crate::expr::compare::fold_case;
use crate::model::{Entity, Ref};

/// The key of an entity in its table: a number counted up from 0, never reused. An import may skip numbers.
pub trait TableKey: Copy + Ord + std::fmt::Debug {
    /// Returns the key with this number, or `None` if the key type has no room for it.
    fn from_index(index: u32) -> Option<Self>;

    /// Returns the key's number.
    fn index(self) -> u32;
}

impl TableKey for u32 {
    fn from_index(index: u32) -> Option<Self> {
        Some(index)
    }

    fn index(self) -> u32 {
        self
    }
}

/// The result of resolving a reference.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resolved<K> {
    /// The reference names exactly one entity.
    Found(K),
    /// No entity has this id or name.
    Unknown,
    /// Several entities have this name.
    Ambiguous,
}

/// An ordered map whose clone takes O(1). A write copies one chunk of 64 entries, if a clone shares it.
pub(crate) type SharedMap<K, V> = Map<K, V, 64>;
/// An ordered set whose clone takes O(1).
pub(crate) type SharedSet<K> = Set<K, 64>;

/// All entities of one kind. Each change of a catalog clones its tables, so clones share nearly all memory.
#[derive(Clone, Debug)]
pub struct Table<K: TableKey, T> {
    rows: ByKey<K, Arc<Entity<K, T>>>,
    /// Number of the next key.
    next: u32,
    /// Ids of deleted rows, by the number of their key. A revert or an export restores one under a new key.
    retired_by_key: SharedMap<u32, String>,
    /// Ids that got a key for their opt-outs before they had a row, by its number. No row ever has such a key.
    reserved: SharedMap<u32, String>,
    /// The retired and reserved keys, by id.
    earlier: SharedSet<(String, u32)>,
    /// The latest key of each id, by its earlier keys.
    successors: SharedMap<u32, u32>,
    /// The three indexes hold the numbers of keys, so that all tables share their compiled code.
    ids: SharedMap<String, u32>,
    names: SharedSet<(String, u32)>,
    /// Rows by the [`spelling`] of their name.
    spellings: SharedSet<(u64, u32)>,
}

/// Maximum number of rows that [`Table::other_spelling`] reads. Any number of rules may share a name.
const SPELLINGS_READ_MAX: usize = 64;

/// Returns a hash that is equal for names that differ only in case, or in the kind and amount of white space around
/// words.
pub(crate) fn spelling(name: &str) -> u64 {
    let folded = fold_case(name);
    if !folded.contains(char::is_whitespace) {
        return xxh3_64(folded.as_bytes());
    }
    xxh3_64(folded.split_whitespace().collect::<Vec<_>>().join(" ").as_bytes())
}

/// Returns the key numbers of the first rows whose names have the same [`spelling`] as `name`.
pub(crate) fn spelled_like(spellings: &SharedSet<(u64, u32)>, name: &str) -> Vec<u32> {
    let hash = spelling(name);
    let alike = spellings.range((hash, 0)..=(hash, u32::MAX));
    alike.take(SPELLINGS_READ_MAX).map(|(_, number)| *number).collect()
}

/// Returns the numbers of the retired and reserved keys of `id`.
fn earlier_keys(earlier: &SharedSet<(String, u32)>, id: &str) -> Vec<u32> {
    earlier.range((id.to_owned(), 0)..=(id.to_owned(), u32::MAX)).map(|(_, number)| *number).collect()
}

impl<K: TableKey, T> Default for Table<K, T> {
    fn default() -> Self {
        Table {
            rows: ByKey::default(),
            next: 0,
            retired_by_key: Map::new(),
            reserved: Map::new(),
            earlier: Set::new(),
            successors: Map::new(),
            ids: Map::new(),
            names: Set::new(),
            spellings: Set::new(),
        }
    }
}

impl<K: TableKey, T> Table<K, T> {
    /// Returns the number of rows. O(1).
    pub fn len(&self) -> usize {
        self.rows.len()
    }

    /// Returns true if there is no row.
    pub fn is_empty(&self) -> bool {
        self.rows.len() == 0
    }

    /// Returns all rows sorted by key, which is their order of creation.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &Arc<Entity<K, T>>> {
        self.rows.values()
    }

    /// Returns the rows with keys greater than `after`.
    pub fn iter_after(&self, after: Option<K>) -> impl Iterator<Item = &Arc<Entity<K, T>>> {
        self.rows.values_after(after)
    }

    /// Returns the row with this key, O(1).
    pub fn get(&self, key: K) -> Option<&Arc<Entity<K, T>>> {
        self.rows.get(key)
    }

    /// Returns the row with this id, O(log n).
    pub fn by_id(&self, id: &str) -> Option<&Arc<Entity<K, T>>> {
        self.rows.get(self.key_of(id)?)
    }

    /// Returns the key of the row with this id. O(log n).
    pub fn key_of(&self, id: &str) -> Option<K> {
        K::from_index(*self.ids.get(id)?)
    }

    /// Returns the id of the row with this key. O(1).
    pub fn id_of(&self, key: K) -> Option<&str> {
        Some(&self.get(key)?.id)
    }

    /// Returns the id that this key has or had: the row may be deleted. O(log n).
    pub fn id_ever(&self, key: K) -> Option<&str> {
        self.id_of(key).or_else(|| self.retired_by_key.get(&key.index()).map(String::as_str))
    }

    /// Returns the row with exactly this name, if there is exactly one.
    pub fn by_name(&self, name: &str) -> Option<&Arc<Entity<K, T>>> {
        match self.resolve_name(name) {
            Resolved::Found(key) => self.rows.get(key),
            Resolved::Unknown | Resolved::Ambiguous => None,
        }
    }

    /// Resolves an incoming reference as an id, or else as an exact name.
    pub fn resolve(&self, reference: &Ref) -> Resolved<K> {
        match self.key_of(&reference.0) {
            Some(key) => Resolved::Found(key),
            None => self.resolve_name(&reference.0),
        }
    }

    fn keys_named(&self, name: &str) -> impl Iterator<Item = K> {
        let named = self.names.range((name.to_owned(), 0)..).take_while(move |(known, _)| known == name);
        named.filter_map(|(_, key)| K::from_index(*key))
    }

    fn resolve_name(&self, name: &str) -> Resolved<K> {
        let mut named = self.keys_named(name);
        match (named.next(), named.next()) {
            (Some(key), None) => Resolved::Found(key),
            (None, _) => Resolved::Unknown,
            (Some(_), Some(_)) => Resolved::Ambiguous,
        }
    }

    /// Returns true if a row other than `except` has this name.
    pub(crate) fn is_name_taken(&self, name: &str, except: Option<K>) -> bool {
        self.keys_named(name).any(|key| Some(key) != except)
    }

    /// Returns true if a row whose key number is `first` or greater has this name. O(log n).
    pub(crate) fn is_name_taken_since(&self, name: &str, first: u32) -> bool {
        self.names.range((name.to_owned(), first)..=(name.to_owned(), u32::MAX)).next().is_some()
    }

    /// Returns the name of a row that differs from `name` only in case or white space.
    pub(crate) fn other_spelling(&self, name: &str, name_of: impl Fn(&T) -> &str) -> Option<&str> {
        for number in spelled_like(&self.spellings, name) {
            let Some(row) = self.rows.get(K::from_index(number)?) else { continue };
            let other = name_of(&row.body);
            if other != name {
                return Some(other);
            }
        }
        None
    }

    fn add_name(&mut self, name: &str, key: K) {
        self.names.insert_cow((name.to_owned(), key.index()));
        self.spellings.insert_cow((spelling(name), key.index()));
    }

    fn remove_name(&mut self, name: &str, key: K) {
        self.names.remove_cow(&(name.to_owned(), key.index()));
        self.spellings.remove_cow(&(spelling(name), key.index()));
    }

    /// Returns true if a row has or ever had this id.
    pub(crate) fn is_id_used(&self, id: &str) -> bool {
        self.ids.get(id).is_some()
            || earlier_keys(&self.earlier, id).iter().any(|number| self.retired_by_key.get(number).is_some())
    }

    /// Returns the number of rows, deleted rows and reserved keys. O(1).
    pub(crate) fn ids_used(&self) -> usize {
        self.rows.len() + self.retired_by_key.len() + self.reserved.len()
    }

    /// Returns true if this key's row was deleted, or the key was skipped. Returns false for a key that is yet to come.
    pub(crate) fn was_deleted(&self, key: K) -> bool {
        self.get(key).is_none() && self.next_key().is_none_or(|next| key < next)
    }

    /// Returns the key for the next new row, or `None` if the keys are used up.
    pub(crate) fn next_key(&self) -> Option<K> {
        K::from_index(self.next).filter(|_| self.reserved.get(&self.next).is_none())
    }

    /// Inserts a row and indexes it under `name`. Returns the previous row with the same key, if any.
    pub(crate) fn put(&mut self, row: Entity<K, T>, name: &str, old_name: Option<&str>) -> Option<Arc<Entity<K, T>>> {
        let key = row.key;
        self.next = self.next.max(key.index() + 1);
        if old_name != Some(name) {
            if let Some(old) = old_name {
                self.remove_name(old, key);
            }
            self.add_name(name, key);
        }
        if self.rows.get(key).is_none() {
            self.bind(&row.id, key.index());
        }
        self.rows.insert(key, Arc::new(row))
    }

    /// Restores a row that was replaced or removed.
    pub(crate) fn put_back(&mut self, row: Arc<Entity<K, T>>, name: impl Fn(&T) -> &str) {
        if let Some(gone) = self.rows.get(row.key).cloned() {
            self.remove_name(name(&gone.body), gone.key);
        }
        self.earlier.remove_cow(&(row.id.clone(), row.key.index()));
        self.successors.remove_cow(&row.key.index());
        self.retired_by_key.remove_cow(&row.key.index());
        self.bind(&row.id, row.key.index());
        self.add_name(name(&row.body), row.key);
        self.rows.insert(row.key, row);
    }

    /// Undoes the creation of all rows whose key number is `next` or greater. O(their number).
    pub(crate) fn cut_off(&mut self, next: u32, name: impl Fn(&T) -> &str) {
        for key in (next..self.next).filter_map(K::from_index) {
            let Some(row) = self.rows.remove(key) else { continue };
            // The id may already be back with the row that had it before a revert.
            if self.key_of(&row.id) == Some(key) {
                self.ids.remove_cow(&row.id);
            }
            self.remove_name(name(&row.body), row.key);
        }
        self.next = self.next.min(next);
    }

    /// Removes a row and retires its id.
    pub(crate) fn remove(&mut self, key: K, name: &str) -> Option<Arc<Entity<K, T>>> {
        let row = self.rows.remove(key)?;
        self.ids.remove_cow(&row.id);
        self.remove_name(name, key);
        self.retire(key.index(), row.id.clone());
        Some(row)
    }

    /// Skips all keys up to `last`, as if a row with that key had been created and deleted. `last` must be yet to come.
    pub(crate) fn skip_through(&mut self, last: u32) {
        // No real id has a space.
        self.retire(last, format!("skipped {last}"));
        self.next = last + 1;
    }

    fn retire(&mut self, number: u32, id: String) {
        self.earlier.insert_cow((id.clone(), number));
        self.retired_by_key.insert_cow(number, id);
    }

    /// Makes `id` and its earlier keys lead to the row with the key `number`.
    fn bind(&mut self, id: &str, number: u32) {
        self.ids.insert_cow(id.to_owned(), number);
        for earlier in earlier_keys(&self.earlier, id) {
            self.successors.insert_cow(earlier, number);
        }
    }

    /// Sets the unused key `number` aside for `id`.
    pub(crate) fn reserve(&mut self, number: u32, id: &str) {
        self.reserved.insert_cow(number, id.to_owned());
        self.earlier.insert_cow((id.to_owned(), number));
        if let Some(key) = self.key_of(id) {
            self.successors.insert_cow(number, key.index());
        }
    }

    /// Returns the current key of `id`, if any, followed by its retired and reserved keys.
    pub(crate) fn keys_of(&self, id: &str) -> impl Iterator<Item = K> {
        self.key_of(id).into_iter().chain(earlier_keys(&self.earlier, id).into_iter().filter_map(K::from_index))
    }

    /// Returns the key under which the id of the row `key` was first created. A deleted row that returns keeps its
    /// position in the order of these keys. O(log n + keys of the id).
    pub fn first_key(&self, key: K) -> K {
        let id = self.id_of(key).filter(|_| self.has_successors());
        // Reserved keys are above the keys of all rows.
        id.and_then(|id| self.keys_of(id).min()).unwrap_or(key)
    }

    /// Returns true if a row may have had an earlier key.
    pub(crate) fn has_successors(&self) -> bool {
        self.successors.into_iter().next().is_some()
    }

    /// Returns the id that a current, retired or reserved key belongs to.
    pub(crate) fn owner_of(&self, key: K) -> Option<&str> {
        self.id_ever(key).or_else(|| self.reserved.get(&key.index()).map(String::as_str))
    }

    pub(crate) fn reserved(&self) -> &SharedMap<u32, String> {
        &self.reserved
    }

    pub(crate) fn successors(&self) -> &SharedMap<u32, u32> {
        &self.successors
    }

    /// Returns the state that cannot be derived from the rows: the next key and the retired ids.
    pub(crate) fn memory(&self) -> (u32, &SharedMap<u32, String>) {
        (self.next, &self.retired_by_key)
    }

    /// Builds a table from decoded rows.
    ///
    /// # Errors
    /// Fails if a key is used twice, if two rows share an id, or if `next` is less than the number of rows and retired ids.
    pub(crate) fn rebuild(
        rows: Vec<Arc<Entity<K, T>>>,
        next: u32,
        retired: BTreeMap<u32, String>,
        name: impl Fn(&T) -> &str,
    ) -> Result<Self, String> {
        // Each key below `next` belongs to a row or a retired id, or was skipped by an import.
        if (next as usize) < rows.len() + retired.len() {
            return Err(format!(
                "a table has assigned {next} keys, but has {} rows and {} deleted rows",
                rows.len(),
                retired.len()
            ));
        }
        // Keys are skipped only before a new row.
        let highest = rows.iter().map(|row| row.key.index()).chain(retired.keys().copied()).max();
        if highest != next.checked_sub(1) {
            return Err(format!("the next key of a table is {next}, which does not follow its highest key"));
        }

        let mut table = Table { next, ..Self::default() };
        for (number, id) in retired {
            table.retire(number, id);
        }
        for row in rows {
            if row.key.index() >= next || table.id_ever(row.key).is_some() || table.key_of(&row.id).is_some() {
                return Err(format!("the row {:?} has a duplicate or invalid key or id", row.id));
            }
            table.bind(&row.id, row.key.index());
            table.add_name(name(&row.body), row.key);
            table.rows.insert(row.key, row);
        }
        Ok(table)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::ops::{Bound, RangeBounds};

    use super::*;
    use crate::keys::Revision;
    use crate::time::Timestamp;

    /// A range of one key that counts how often its start is read.
    struct CountingRange<'a>(u32, &'a Cell<usize>);

    impl RangeBounds<u32> for CountingRange<'_> {
        fn start_bound(&self) -> Bound<&u32> {
            self.1.set(self.1.get() + 1);
            Bound::Included(&self.0)
        }

        fn end_bound(&self) -> Bound<&u32> {
            Bound::Included(&self.0)
        }
    }

    #[test]
    fn a_search_by_range_skips_the_keys_before_it() {
        let set: SharedSet<u32> = (0..100_000).collect();
        let reads = Cell::new(0);
        assert_eq!(set.range(CountingRange(90_000, &reads)).count(), 1);
        assert!(reads.get() < 200, "{}", reads.get());
    }

    #[test]
    fn an_id_that_has_returned_survives_a_rebuild_and_a_rewind() {
        let at = Timestamp::default();
        let row = |key: u32| Entity {
            key,
            id: "a".to_owned(),
            created_at: at,
            updated_at: at,
            revision: Revision(1),
            body: "A".to_owned(),
        };
        let retired = BTreeMap::from([(0, "a".to_owned()), (1, "a".to_owned())]);
        let mut table = Table::rebuild(vec![Arc::new(row(2))], 3, retired, String::as_str).unwrap();
        assert_eq!((table.key_of("a"), table.id_ever(0), table.ids_used()), (Some(2), Some("a"), 3));
        assert_eq!(table.first_key(2), 0);

        table.put_back(Arc::new(row(1)), String::as_str);
        table.cut_off(2, String::as_str);
        assert_eq!((table.key_of("a"), table.len()), (Some(1), 1));
        assert_eq!(table.first_key(1), 0);
    }
}
