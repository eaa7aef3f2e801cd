#!/usr/bin/env bash
# The first histogram of base2histogram 0.2.4 keeps 27 MB for the rest of the process. openraft 0.10 makes one for each group.
#
# Expected: the crate's README gives 2.0 KB for the counters of a histogram with the default width.
# Happens:  the first histogram builds the lookup tables of all 16 widths, although it uses one. Later histograms are small.
# Source:   our own run. The output is in seen.txt, below. The tables are `LOG_SCALES` in the crate's `log_scale.rs`.
# Matters:  every process that starts a Raft group pays this, also without openraft's feature `runtime-stats`.
#
# Needs cargo.
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"

cat > seen.txt <<'SEEN'
base2histogram 0.2.4
first histogram: 26807 KB while it lives, 26805 KB after its drop
second histogram: 2 KB while it lives, 0 KB after its drop
SEEN

mkdir src
cat > Cargo.toml <<'TOML'
[package]
name = "histograms"
edition = "2021"

[dependencies]
base2histogram = "=0.2.4"
cap = "=0.1.2"
TOML

cat > src/main.rs <<'RUST'
use std::alloc::System;

use base2histogram::Histogram;
use cap::Cap;

#[global_allocator]
static HEAP: Cap<System> = Cap::new(System, usize::MAX);

fn main() {
    println!("base2histogram 0.2.4");
    for name in ["first", "second"] {
        let before = HEAP.allocated();
        let histogram = Histogram::<()>::new();
        let alive = HEAP.allocated() - before;

        drop(histogram);
        let dropped = HEAP.allocated() - before;
        println!("{name} histogram: {} KB while it lives, {} KB after its drop", alive / 1_000, dropped / 1_000);
    }
}
RUST

cargo run --quiet | tee now.txt

diff -u seen.txt now.txt || { echo "The behavior has changed." >&2; exit 1; }
echo "The finding holds."
