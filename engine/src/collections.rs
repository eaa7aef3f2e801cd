//! Sorting and collecting that compile to little machine code, for use off the path of a decision.
//!
//! The standard library compiles its whole sort again for each closure. Collecting into a `BTreeMap`
//! also sorts, once for each type of iterator. These copies slow down every build (docs/adr/0074).

use std::cmp::Ordering;

/// Stable sorts that share one copy of the algorithm. They allocate one index per item, and compare through a `dyn` call.
pub trait SortDyn<T> {
    /// Gives the same order as [`slice::sort_by`].
    fn sort_dyn_by(&mut self, compare: impl FnMut(&T, &T) -> Ordering);

    /// Gives the same order as [`slice::sort_by_key`].
    fn sort_dyn_by_key<K: Ord>(&mut self, mut key: impl FnMut(&T) -> K) {
        self.sort_dyn_by(|left, right| key(left).cmp(&key(right)));
    }
}

impl<T> SortDyn<T> for [T] {
    fn sort_dyn_by(&mut self, mut compare: impl FnMut(&T, &T) -> Ordering) {
        let sources = sorted_indexes(self.len(), &mut |left, right| compare(&self[left], &self[right]));
        permute(sources, &mut |left, right| self.swap(left, right));
    }
}

fn sorted_indexes(length: usize, compare: &mut dyn FnMut(usize, usize) -> Ordering) -> Vec<usize> {
    let mut indexes: Vec<usize> = (0..length).collect();
    indexes.sort_by(|left, right| compare(*left, *right));
    indexes
}

/// Moves the item at `sources[index]` to `index`, for every index. It follows each cycle of the permutation once.
fn permute(mut sources: Vec<usize>, swap: &mut dyn FnMut(usize, usize)) {
    for start in 0..sources.len() {
        let mut index = start;
        loop {
            // An index that is its own source is finished.
            let source = std::mem::replace(&mut sources[index], index);
            if source == start {
                break;
            }
            swap(index, source);
            index = source;
        }
    }
}

/// Collects into a `BTreeMap` without a sort.
pub trait CollectByInsert: Iterator + Sized {
    /// Like [`Iterator::collect`], but inserts one item at a time. For equal keys, the last value wins.
    ///
    /// Use `collect` for a large collection that is kept: it fills the nodes of the tree, which saves memory.
    fn collect_by_insert<C: Default + Extend<Self::Item>>(self) -> C {
        let mut collection = C::default();
        collection.extend(self);
        collection
    }
}

impl<I: Iterator> CollectByInsert for I {}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn the_order_equals_that_of_the_standard_stable_sort(mut items in vec((0..8_u8, any::<u16>()), 0..60)) {
            let mut expected = items.clone();
            expected.sort_by_key(|(key, _)| *key);
            items.sort_dyn_by_key(|(key, _)| *key);
            prop_assert_eq!(items, expected);
        }
    }
}
