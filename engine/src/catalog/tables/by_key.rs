//! A map from entity keys to values, stored as a chunked array. Keys count up from 0, so few slots are empty.

use std::marker::PhantomData;
use std::sync::Arc;

use crate::catalog::tables::table::TableKey;

/// Number of slots in one chunk.
const CHUNK: usize = 1_024;

/// A map ordered by key, stored in copy-on-write chunks that clones share. A removed key leaves an empty slot.
#[derive(Clone, Debug)]
pub(crate) struct ByKey<K, V> {
    chunks: Vec<Arc<Vec<Option<V>>>>,
    len: usize,
    keys: PhantomData<K>,
}

impl<K, V> Default for ByKey<K, V> {
    fn default() -> Self {
        ByKey { chunks: Vec::new(), len: 0, keys: PhantomData }
    }
}

impl<K: TableKey, V: Clone> ByKey<K, V> {
    /// Returns the number of values. O(1).
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Returns the value of `key`, O(1).
    pub(crate) fn get(&self, key: K) -> Option<&V> {
        let index = key.index() as usize;
        self.chunks.get(index / CHUNK)?.get(index % CHUNK)?.as_ref()
    }

    /// Sets the value of `key` and returns the previous value. Appending the next key takes amortized O(1).
    pub(crate) fn insert(&mut self, key: K, value: V) -> Option<V> {
        let old = self.place_mut(key).replace(value);
        self.len += usize::from(old.is_none());
        old
    }

    /// Removes and returns the value of `key`.
    pub(crate) fn remove(&mut self, key: K) -> Option<V> {
        self.get(key)?;
        self.len -= 1;
        self.place_mut(key).take()
    }

    fn place_mut(&mut self, key: K) -> &mut Option<V> {
        let number = key.index() as usize / CHUNK;
        let place = key.index() as usize % CHUNK;
        while self.chunks.len() <= number {
            self.chunks.push(Arc::new(Vec::new()));
        }
        let chunk = Arc::make_mut(&mut self.chunks[number]);
        while chunk.len() <= place {
            chunk.push(None);
        }
        &mut chunk[place]
    }

    /// Returns all values, sorted by key.
    pub(crate) fn values(&self) -> impl DoubleEndedIterator<Item = &V> {
        self.chunks.iter().flat_map(|chunk| chunk.iter().flatten())
    }

    /// Returns the values of keys after `after`.
    pub(crate) fn values_after(&self, after: Option<K>) -> impl DoubleEndedIterator<Item = &V> {
        let first = after.map_or(0, |key| key.index() as usize + 1);
        let end = self.chunks.last().map_or(0, |last| (self.chunks.len() - 1) * CHUNK + last.len());
        (first..end).filter_map(move |index| self.chunks[index / CHUNK].get(index % CHUNK)?.as_ref())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;
    use crate::keys::RuleKey;

    proptest! {
        #[test]
        fn an_array_by_key_is_a_map(writes in prop::collection::vec(((0u32..40).prop_map(|key| key * 256 - u32::from(key % 8 == 4)), prop::option::of(any::<u8>())), 0..80)) {
            let mut array = ByKey::<RuleKey, u8>::default();
            let mut map = BTreeMap::new();
            for (index, value) in writes {
                let key = RuleKey(index);
                match value {
                    Some(value) => prop_assert_eq!(array.insert(key, value), map.insert(key, value)),
                    None => prop_assert_eq!(array.remove(key), map.remove(&key)),
                }
                prop_assert_eq!(array.len(), map.len());
                prop_assert_eq!(array.get(key), map.get(&key));
                prop_assert!(array.values().eq(map.values()));
                let after = map.range((std::ops::Bound::Excluded(key), std::ops::Bound::Unbounded));
                prop_assert!(array.values_after(Some(key)).eq(after.map(|(_, value)| value)));
            }
        }
    }
}
