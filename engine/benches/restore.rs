//! The time to read a shard's snapshot whose tables of idempotency keys are full, at the default quotas and with 16 shards.
//! A node does that for each of its shards when it starts. Filling the tables through HTTP would take hours.

use std::hint::black_box;
use std::time::Instant;

use proffer_engine::keys::TenantId;
use proffer_engine::model::settings::quotas::Quotas;
use proffer_engine::profile::store::key_table::{KeyEntry, KeyKind};
use proffer_engine::profile::store::shard::ShardState;
use proffer_engine::time::{HOUR_MS, Timestamp};

const SHARDS: u64 = 16;
/// The keys of a day expire in about so many buckets.
const BUCKETS: u64 = 20;

#[expect(clippy::disallowed_methods, reason = "a bench measures real time")]
fn main() {
    let quotas = Quotas::default();
    let tenant = TenantId("bench".into());
    let mut state = ShardState::new();
    for (kind, quota) in [(KeyKind::Outcome, quotas.outcome_keys), (KeyKind::Event, quotas.event_keys)] {
        let keys = quota / SHARDS / BUCKETS;
        for bucket in 1..=BUCKETS {
            let until = Timestamp(bucket as i64 * HOUR_MS);
            for key in 0..keys {
                state.put_key(&tenant, kind, KeyEntry { digest: u64::MAX / keys * key + bucket, tag: 0, until });
            }
        }
    }
    let pieces: Vec<_> = state.encode_chunks().collect();
    let megabytes = pieces.iter().map(Vec::len).sum::<usize>() / 1_000_000;
    let begun = Instant::now();
    let restored = black_box(ShardState::decode_chunks(&pieces).expect("it was just written"));
    let seconds = begun.elapsed().as_secs_f64();
    assert_eq!(restored.hash(), state.hash());
    let keys = (quotas.outcome_keys + quotas.event_keys) / SHARDS;
    eprintln!(
        "one shard: {keys} keys, {megabytes} MB, decoded in {seconds:.2} s; {SHARDS} shards: {:.1} s",
        seconds * SHARDS as f64
    );
}
