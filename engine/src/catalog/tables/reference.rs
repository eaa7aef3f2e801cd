//! The rows of one reference schema, by key, in chunks that copies of the table share.

use std::sync::Arc;

use crate::codec;
use crate::value::Value;

/// A row's values, in the schema's column order. A row lacks the columns that were added after it was written.
pub type ReferenceRow = Arc<[Value]>;

/// Maximum number of rows in a chunk before it is split.
const CHUNK_ROWS_MAX: usize = 256;

/// The rows of a reference schema.
/// Cloning takes O(1). The next write copies the list of chunks and the changed chunks, but never a row.
#[derive(Clone, Debug, Default)]
pub struct ReferenceTable {
    /// Index of the column that holds each row's key.
    key: usize,
    /// The rows, sorted by key and divided into non-empty chunks.
    chunks: Arc<Vec<Arc<Vec<ReferenceRow>>>>,
    len: usize,
    bytes: usize,
}

impl PartialEq for ReferenceTable {
    fn eq(&self, other: &Self) -> bool {
        self.key == other.key && self.len == other.len && self.iter().eq(other.iter())
    }
}

impl ReferenceTable {
    /// Creates an empty table whose rows are keyed by the column at index `key`.
    pub(crate) fn new(key: usize) -> Self {
        ReferenceTable { key, ..ReferenceTable::default() }
    }

    /// Returns the number of rows. O(1).
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns true if there is no row.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the decoded size of all rows, in bytes. O(1).
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Index of the column that holds each row's key.
    pub(crate) fn key(&self) -> usize {
        self.key
    }

    /// Returns all rows, sorted by key.
    pub fn iter(&self) -> impl Iterator<Item = &ReferenceRow> {
        self.chunks.iter().flat_map(|chunk| chunk.iter())
    }

    /// Returns the keys of all rows, sorted.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.iter().map(|row| self.name(row))
    }

    /// Returns the row with this key. O(log n), without allocating.
    pub fn get(&self, name: &str) -> Option<&ReferenceRow> {
        let chunk = &self.chunks[self.chunk_of(name)?];
        let place = chunk.binary_search_by(|row| self.name(row).cmp(name)).ok()?;
        Some(&chunk[place])
    }

    /// Inserts a row, or replaces the row with the same key. A row without a key is ignored.
    pub(crate) fn put(&mut self, row: ReferenceRow) {
        let Some(name) = row.get(self.key).and_then(Value::as_text) else { return };
        self.bytes += codec::decoded_size(&row);

        // A row that sorts before all others goes into the first chunk.
        let number = self.chunk_of(name).unwrap_or(0);
        let chunks = Arc::make_mut(&mut self.chunks);
        if chunks.is_empty() {
            chunks.push(Arc::default());
        }

        let chunk = Arc::make_mut(&mut chunks[number]);
        match chunk.binary_search_by(|known| name_of(known, self.key).cmp(name)) {
            Ok(place) => {
                let before = std::mem::replace(&mut chunk[place], row);
                self.bytes -= codec::decoded_size(&before);
            }
            Err(place) => {
                chunk.insert(place, row);
                self.len += 1;
                part(chunks, number);
            }
        }
    }

    /// Removes the row with this key. Returns false if there was none.
    pub(crate) fn remove(&mut self, name: &str) -> bool {
        let Some(number) = self.chunk_of(name) else { return false };
        let Ok(place) = self.chunks[number].binary_search_by(|row| self.name(row).cmp(name)) else { return false };
        let chunks = Arc::make_mut(&mut self.chunks);
        let row = Arc::make_mut(&mut chunks[number]).remove(place);
        if chunks[number].is_empty() {
            chunks.remove(number);
        }
        self.bytes -= codec::decoded_size(&row);
        self.len -= 1;
        true
    }

    fn name<'r>(&self, row: &'r ReferenceRow) -> &'r str {
        name_of(row, self.key)
    }

    /// Returns the index of the chunk that would hold this key, or `None` if the key sorts before all rows.
    fn chunk_of(&self, name: &str) -> Option<usize> {
        self.chunks.partition_point(|chunk| self.name(&chunk[0]) <= name).checked_sub(1)
    }
}

fn name_of(row: &ReferenceRow, key: usize) -> &str {
    row[key].as_text().expect("only rows with a name are put")
}

/// Splits a chunk that has grown too long.
fn part(chunks: &mut Vec<Arc<Vec<ReferenceRow>>>, number: usize) {
    if chunks[number].len() > CHUNK_ROWS_MAX {
        let later = Arc::make_mut(&mut chunks[number]).split_off(CHUNK_ROWS_MAX / 2);
        chunks.insert(number + 1, Arc::new(later));
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    fn row(name: u16, value: u8) -> ReferenceRow {
        Arc::from([Value::Number(f64::from(value)), Value::text(format!("{name:03}"))])
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(40))]

        #[test]
        fn a_table_is_a_map_and_copies_of_it_stay_as_they_were(
            writes in prop::collection::vec((0u16..900, prop::option::weighted(0.8, any::<u8>())), 0..1_500),
        ) {
            let mut table = ReferenceTable::new(1);
            let mut map = BTreeMap::new();
            let mut copy = None;
            for (number, (name, value)) in writes.into_iter().enumerate() {
                if number == 700 {
                    copy = Some((table.clone(), map.clone()));
                }
                match value {
                    Some(value) => {
                        table.put(row(name, value));
                        map.insert(name, value);
                    }
                    None => prop_assert_eq!(table.remove(&format!("{name:03}")), map.remove(&name).is_some()),
                }
                let found = table.get(&format!("{name:03}")).cloned();
                prop_assert_eq!(found, map.get(&name).map(|value| row(name, *value)));
            }
            for (table, map) in copy.into_iter().chain([(table, map)]) {
                let rows: Vec<_> = map.iter().map(|(name, value)| row(*name, *value)).collect();
                prop_assert!(table.iter().eq(rows.iter()));
                prop_assert_eq!(table.len(), rows.len());
                prop_assert_eq!(table.bytes(), rows.iter().map(codec::decoded_size).sum::<usize>());
                prop_assert!(table.chunks.iter().all(|chunk| (1..=CHUNK_ROWS_MAX).contains(&chunk.len())));
            }
        }
    }

    #[test]
    fn a_changed_copy_shares_all_chunks_but_the_changed_one() {
        let mut table = ReferenceTable::new(1);
        (0..900).for_each(|name| table.put(row(name, 1)));
        let mut copy = table.clone();
        copy.put(row(450, 2));
        let pairs = table.chunks.iter().zip(copy.chunks.iter());
        assert!(table.chunks.len() > 4);
        assert_eq!(pairs.filter(|(one, other)| !Arc::ptr_eq(one, other)).count(), 1);
    }
}
