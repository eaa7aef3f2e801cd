//! Pure functions that the catalog, the snapshot, the kernel and the oracle share: scores, windows, opening hours and stable draws.

pub mod arrivals;
pub mod challenge;
pub mod counting;
pub mod schedule;
pub mod score;
pub mod stable_hash;
