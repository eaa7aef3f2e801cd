//! The order of tied offers, written out: every offer's arrival time is drawn from the first round on.

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::case::{Case, OfferRow};

impl Case<'_> {
    /// Returns the offer's arrival time divided by its split. The smallest of a tie ranks first.
    pub(super) fn turn(&self, offer: &OfferRow) -> f64 {
        let seed = xxh3_64_with_seed(self.bucketing_id().0.as_bytes(), xxh3_64(self.request.tenant.0.as_bytes()));
        arrival_time(seed, u64::from(offer.key.0)) / offer.body.split.max(1e-300)
    }
}

fn arrival_time(seed: u64, key: u64) -> f64 {
    let mut start = 0.0;
    let mut size = 16_384_u64;
    loop {
        let mut product = 1.0;
        for earlier in 0_u64.. {
            let random = wyrand(seed, u64::from(size.ilog2()) << 32 | earlier, key / size);
            product *= random as f64 / (1_u128 << 64) as f64;
            let wait = -libm::log(product);
            // The last round, with one key in each cell, never ends.
            if wait >= 1.0 && size > 1 {
                break;
            }
            if random % size == key % size {
                return start + wait / size as f64;
            }
        }
        start += 1.0 / size as f64;
        size /= 4;
    }
}

/// Returns the number at `position` of a wyrand sequence. `stream` moves the sequence's start away from `seed`.
fn wyrand(seed: u64, stream: u64, position: u64) -> u64 {
    let start = seed.wrapping_add(stream.wrapping_mul(0x9e37_79b9_7f4a_7c15));
    let state = start.wrapping_add(position.wrapping_mul(0xa076_1d64_78bd_642f));
    let product = u128::from(state) * u128::from(state ^ 0xe703_7ed1_a0b4_28db);
    (product >> 64) as u64 ^ product as u64
}
