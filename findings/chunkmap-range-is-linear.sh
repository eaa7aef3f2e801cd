#!/usr/bin/env bash
# In immutable-chunkmap 2.1.5, a range that holds one key compares a number of keys that grows in step with the set.
#
# Expected: the documentation of `range` promises O(log(N) + M) time for N keys of which M are read, as for `contains` with M = 1.
# Happens:  with a million keys, 2.1.5 makes 13,747 comparisons for the middle key, and `contains` makes 35. Its iterator also walks
#           the chunks below the lower bound. Version 2.1.8 makes 66 comparisons. Both versions return the right keys.
# Source:   our own run. The output is in seen.txt, below. The promise is in the crate's documentation of `Map::range`.
# Matters:  an index of (name, key) pairs is searched with `range`. One search for each new row makes a large import quadratic.
#
# Needs cargo.
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"

cat > seen.txt <<'SEEN'
2.1.5
  10000 keys  contains 21  range   159
 100000 keys  contains 27  range  1409
1000000 keys  contains 35  range 13747
2.1.8
  10000 keys  contains 21  range    40
 100000 keys  contains 27  range    52
1000000 keys  contains 35  range    66
SEEN

mkdir src
cat > src/main.rs <<'RUST'
use std::cell::Cell;
use std::cmp::Ordering;

use immutable_chunkmap::set::Set;

thread_local!(static COMPARISONS: Cell<u32> = const { Cell::new(0) });

#[derive(Clone, Copy, PartialEq, Eq)]
struct Key(u32);

impl Ord for Key {
    fn cmp(&self, other: &Self) -> Ordering {
        COMPARISONS.set(COMPARISONS.get() + 1);
        self.0.cmp(&other.0)
    }
}

impl PartialOrd for Key {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

fn comparisons(finds: impl FnOnce() -> bool) -> u32 {
    COMPARISONS.set(0);
    assert!(finds());
    COMPARISONS.get()
}

fn main() {
    for size in [10_000, 100_000, 1_000_000] {
        let mut set = Set::<Key, 64>::new();
        (0..size).for_each(|number| _ = set.insert_cow(Key(number)));

        let key = Key(size / 2);
        let contains = comparisons(|| set.contains(&key));
        let range = comparisons(|| set.range(key..=key).count() == 1);
        println!("{size:>7} keys  contains {contains:>2}  range {range:>5}");
    }
}
RUST

for version in 2.1.5 2.1.8; do
    printf '[package]\nname = "ranges"\nedition = "2021"\n[dependencies]\nimmutable-chunkmap = "=%s"\n' "$version" > Cargo.toml
    rm -f Cargo.lock
    echo "$version"
    cargo run --quiet
done | tee now.txt

diff -u seen.txt now.txt || { echo "The behavior has changed." >&2; exit 1; }
echo "The finding holds."
